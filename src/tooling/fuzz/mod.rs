//! The fuzz targets: one function for each decoder that reads untrusted bytes.
//!
//! This module needs the feature `fuzz`, is hidden, and is no part of the API. The bytes may come from an unknown
//! client, from a faulty member, or from a damaged disk. A [`Target`] processes them like a member or a client would,
//! and panics only if an invariant is violated. The fuzzers in `fuzz/` generate inputs for these functions, and the
//! unit tests replay the stored ones.

#[cfg(test)]
mod corpus;
mod directory;

use crate::api::{self, Proposal, Request, Response};
use crate::client::{Codec, Edit};
use crate::codec::layout::Layout;
use crate::error::Error;
use crate::mvcc;
use crate::types::TxnOutcome;
use crate::wire;
use crate::{member, raft};
use bytes::Bytes;
use directory::in_directory;
use std::collections::BTreeMap;
use std::time::Duration;

/// A fuzz target: a function that decodes untrusted bytes, with a limit on its heap use.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// The name of the target, and of its directory in the corpus.
    pub name: &'static str,
    run: fn(&[u8]),
    heap: Heap,
}

/// The heap that a target may use: `for_each_byte` times the length of the input, plus `constant`.
#[derive(Clone, Copy, Debug)]
struct Heap {
    for_each_byte: u64,
    constant: u64,
}

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// The heap limit for decoders of flat records. It is a multiple of the input size, because a small item is larger in
/// memory than in the input, and a growing list briefly holds both its old and its new buffer.
const RECORDS: Heap = Heap { for_each_byte: 64, constant: 64 * KIB };
/// The heap limit for decoders of responses. It is higher than `RECORDS`, because a response can list any number of
/// items that expand greatly when decoded: the status of an unknown lease is one byte on the wire, and 64 in memory.
const ANSWERS: Heap = Heap { for_each_byte: 256, constant: 64 * KIB };
/// The heap limit for structs that serde decodes. It allows 2 MiB, because a false length in the input can make the
/// decoder reserve 1 MiB for a list, and another 1 MiB for an item of that list.
const COLD: Heap = Heap { for_each_byte: 64, constant: 2 * MIB + 64 * KIB };
/// The heap limit for values in bincode. `codec::decode_value` lets a false length reserve up to
/// 1,024 times the input, because it has only three limits to choose from.
const BINCODE_VALUES: Heap = Heap { for_each_byte: KIB + COLD.for_each_byte, ..COLD };
/// The heap limit for targets that load a state or a log. It can be small, because the rows of a state are in LMDB's
/// pages and do not count. The heap holds only responses and a part of the snapshot or backup that is being loaded.
const STATE: Heap = Heap { for_each_byte: 64, constant: 256 * KIB };
/// The heap limit for targets that apply commands. It is high, because one input byte can generate a put or a read of a
/// value with thousands of bytes.
const COMMANDS: Heap = Heap { for_each_byte: 4 * KIB, constant: MIB };
/// The heap limit for targets whose input is a list of patches to a much larger file.
const FILE: Heap = Heap { for_each_byte: 64, constant: 4 * MIB };

/// All targets.
pub const TARGETS: &[Target] = &[
    Target { name: "preamble", run: wire::fuzz::preamble, heap: RECORDS },
    Target { name: "frames", run: wire::fuzz::frames, heap: ANSWERS },
    Target { name: "request", run: request, heap: RECORDS },
    Target { name: "response", run: response, heap: ANSWERS },
    Target { name: "command", run: command, heap: RECORDS },
    Target { name: "value", run: value, heap: RECORDS },
    Target { name: "value_bincode", run: value_bincode, heap: BINCODE_VALUES },
    Target { name: "entry", run: member::fuzz::entry, heap: RECORDS },
    Target { name: "peer_call", run: member::fuzz::peer_call, heap: RECORDS },
    Target { name: "founding", run: member::fuzz::founding, heap: COLD },
    Target { name: "log_record", run: raft::log::fuzz::record, heap: COLD },
    Target { name: "log", run: |input| in_directory(raft::log::fuzz::log, input), heap: STATE },
    Target { name: "tables", run: mvcc::fuzz::tables, heap: RECORDS },
    Target {
        name: "snapshot",
        run: |input| in_directory(mvcc::fuzz::snapshot, input),
        heap: STATE,
    },
    Target { name: "backup", run: |input| in_directory(mvcc::fuzz::backup, input), heap: STATE },
    Target { name: "apply", run: |input| in_directory(mvcc::fuzz::apply, input), heap: COMMANDS },
    Target {
        name: "lmdb_file",
        run: |input| in_directory(mvcc::fuzz::lmdb_file, input),
        heap: FILE,
    },
    Target { name: "token", run: member::credentials::fuzz::token, heap: ANSWERS },
    Target { name: "key_set", run: member::credentials::fuzz::key_set, heap: ANSWERS },
    Target { name: "anchor", run: crate::anchor::fuzz::objects, heap: RECORDS },
];

/// Looks up a target by its name.
#[must_use]
pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}

impl Target {
    /// Runs the target once, and panics if an invariant is violated. `measure` must call its argument and return the
    /// highest number of heap bytes in use during the call.
    pub fn check(&self, input: &[u8], measure: impl FnOnce(&mut dyn FnMut()) -> u64) {
        let taken = measure(&mut || (self.run)(input));
        let allowed = self.heap_max(input.len());
        assert!(
            taken <= allowed,
            "{}: {taken} bytes of heap for {} of input, and {allowed} are declared",
            self.name,
            input.len()
        );
    }

    /// The most heap memory, in bytes, that this target may use for an input of `length` bytes.
    #[must_use]
    pub fn heap_max(&self, length: usize) -> u64 {
        self.heap.constant + self.heap.for_each_byte * length as u64
    }
}

/// Decodes a request as a server does. The input is the method number followed by the body.
fn request(input: &[u8]) {
    let Some((method, body)) = input.split_first() else { return };
    let method = u16::from(*method);
    let Ok(request) = Request::read_body(method, Bytes::copy_from_slice(body)) else { return };
    let mut again = Vec::new();
    request.write_body(&mut again);
    assert_eq!(request.method(), method);
    assert_eq!(again, body, "the encoded body differs: {request:?}");
    let _ = api::check(&request);
}

/// Decodes a response as a client does.
fn response(input: &[u8]) {
    type Answer = Result<Response, Error>;
    let Ok(answer) = Answer::from_bytes(Bytes::copy_from_slice(input)) else { return };
    if let Err(error) = &answer {
        let _ = (error.to_string(), error.kind(), error.is_retryable());
    }
    // Check that the encoded response survives a round trip unchanged. It cannot be compared with the input itself,
    // because decoding drops the message of an error with a known `Reason`.
    let written = answer.to_bytes();
    let again = Answer::from_bytes(written.clone()).expect("what was written can be read");
    assert_eq!(again.to_bytes(), written, "the encoded response differs: {answer:?}");
}

/// Decodes the input as a proposal (a command with its request id, as in the log), and as the outcome of a transaction.
fn command(input: &[u8]) {
    let bytes = Bytes::copy_from_slice(input);
    let encoded = api::EncodedProposal::from_bytes(bytes.clone());
    // `EncodedProposal` also accepts a prefix that names the user. `Proposal` does not.
    let caller = encoded.as_ref().ok().and_then(|it| it.caller);
    let rest = bytes.slice(caller.map_or(0, |it| 1 + it.to_bytes().len())..);
    let decoded = Proposal::from_bytes(rest.clone());
    assert_eq!(encoded.is_ok(), decoded.is_ok(), "only one form of a proposal is refused");
    if let (Ok(encoded), Ok(proposal)) = (encoded, decoded) {
        assert_eq!(proposal.to_bytes(), rest, "the encoded proposal differs: {proposal:?}");
        let proposals = vec![encoded];
        let _ = api::check(&Request::Propose { proposals, forwarded: false });
    }
    if let Ok(outcome) = TxnOutcome::from_bytes(bytes.clone()) {
        assert_eq!(outcome.to_bytes(), bytes, "the encoded outcome differs: {outcome:?}");
    }
}

/// Decodes the input as the JSON value of a key. Tries several Rust types, because an application can decode its values
/// as any type.
fn value(input: &[u8]) {
    values(Codec::Json, input);
    #[derive(Debug, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Nested {
        #[serde(default, alias = "b", skip_serializing_if = "Vec::is_empty")]
        a: Vec<Nested>,
    }
    if let Ok(mut value) = Codec::Json.decode::<Nested>(b"key", input) {
        value.a.reverse();
        if let Ok(merged) = Edit::of_stored::<Nested>(Codec::Json, input).encode(&value) {
            assert_eq!(Codec::Json.decode::<Nested>(b"key", &merged).ok(), Some(value));
        }
    }
}

/// Like `value`, for values that are encoded with bincode.
fn value_bincode(input: &[u8]) {
    values(Codec::Bincode, input);
}

fn values(codec: Codec, input: &[u8]) {
    type Table = BTreeMap<String, Vec<Option<(u64, String)>>>;
    round_trips::<Table>(codec, input);
    round_trips::<Vec<Result<i8, char>>>(codec, input);
    round_trips::<Option<Duration>>(codec, input);
    let _ = codec.decode::<f64>(b"key", input);
    let _ = codec.decode::<()>(input, input);
}

fn round_trips<T>(codec: Codec, input: &[u8])
where
    T: serde::Serialize + serde::de::DeserializeOwned + PartialEq + std::fmt::Debug,
{
    match codec.decode::<T>(b"key", input) {
        Ok(value) => {
            let bytes = codec.encode(&value).expect("what was decoded can be encoded");
            let again = codec.decode::<T>(b"key", &bytes).expect("what was written can be read");
            assert_eq!(again, value);
        }
        Err(error) => drop(error.to_string()),
    }
}
