//! Fuzz targets for the messages and log entries of members, used by [`mod@crate::fuzz`].
//!
//! They test only the encoding. The simulation tests how a member handles the messages.
//!
//! The inputs of the targets:
//!
//! ```text
//! entry       kind: u8 (0 entry, 1 vote, 2 membership, 3 stored membership, 4 log id) ++ bytes
//! peer_call   method number: u8 (plus 128 for the response) ++ body
//! founding    kind: u8 (0 request, 1 response, 2 record, 3 incarnation, 4 joined node, 5 link to the log) ++ bytes
//! ```

use crate::codec;
use crate::codec::layout::{Input, Layout};
use crate::member::bootstrap::{BootstrapAnswer, BootstrapRequest};
use crate::member::peer_server::speaks_for;
use crate::raft::format::{AppendAnswer, VoteCall};
use crate::raft::format::{entry_bytes, log_id, position};
use crate::raft::identity::{BootstrapRecord, Joined};
use crate::raft::replication::network::method;
use crate::raft::state::hash_checkpoints::{HashReport, Verdict, judge};
use crate::raft::{Entry, LogId, Membership, StoredMembership, Types, Vote};
use bytes::Bytes;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteResponse};
use std::fmt::Debug;

/// The node id of the member that sends the fuzzed messages.
const FROM: u64 = 1;

/// Decodes a log entry, a vote, a membership or a log id. The first byte selects the type.
pub(crate) fn entry(input: &[u8]) {
    let Some((what, bytes)) = input.split_first() else { return };
    let bytes = Bytes::copy_from_slice(bytes);
    match what {
        0 => {
            let Some(entry) = round_trips::<Entry>(bytes) else { return };
            let _ = entry_bytes(&entry);
            assert_eq!(log_id(position(&entry.log_id)), entry.log_id);
        }
        1 => drop(round_trips::<Vote>(bytes)),
        2 => drop(round_trips::<Membership>(bytes)),
        3 => drop(round_trips::<StoredMembership>(bytes)),
        4 => drop(round_trips::<LogId>(bytes)),
        _ => {}
    }
}

/// Decodes a request or a response of the protocol between members. The first byte selects the method and direction.
pub(crate) fn peer_call(input: &[u8]) {
    let Some((number, body)) = input.split_first() else { return };
    let (is_answer, number) = (number & 128 != 0, u16::from(number & 127));
    let body = Bytes::copy_from_slice(body);
    match (number, is_answer) {
        (method::APPEND, false) => check_vote::<AppendEntriesRequest<Types>>(body, |it| it.vote),
        (method::APPEND, true) => drop(round_trips::<AppendAnswer>(body)),
        (method::VOTE | method::PRE_VOTE, false) => {
            check_vote::<VoteCall>(body, |it| it.vote);
        }
        (method::VOTE | method::PRE_VOTE, true) => {
            check_vote::<VoteResponse<Types>>(body, |it| it.vote);
        }
        (method::TRANSFER, false) => {
            check_vote::<TransferLeaderRequest<Types>>(body, |it| *it.from_leader());
        }
        (method::TRANSFER, true) => drop(round_trips::<bool>(body)),
        (method::SNAPSHOT_BEGIN, false) => drop(round_trips::<(u64, u64)>(body)),
        (method::SNAPSHOT_RESUME, false) => drop(round_trips::<u64>(body)),
        (method::SNAPSHOT_RESUME, true) => drop(round_trips::<Option<u64>>(body)),
        (method::SNAPSHOT_CHUNK, false) => {
            let mut input = Input::new(body);
            let _ = (u64::read(&mut input), input.rest());
        }
        (method::SNAPSHOT_END, _) => check_vote::<Vote>(body, |vote| vote),
        (method::HASH_CHECKPOINTS, true) => {
            let Some(report) = round_trips::<HashReport>(body) else { return };
            let others = [(2, report.clone()), (3, report.clone())].into_iter().collect();
            let judged = judge(FROM, &[FROM, 2, 3].into(), &report, &others);
            assert!(matches!(judged, Verdict::Equal | Verdict::Unknown), "{judged:?}");
        }
        (method::REPAIR_BEGIN, false) => drop(round_trips::<u64>(body)),
        (method::REPAIR_BEGIN, true) => drop(round_trips::<LogId>(body)),
        (method::REPAIR_NEXT, false) => drop(round_trips::<(u64, u64)>(body)),
        _ => {}
    }
}

/// Like `round_trips`, for a message with a vote. Also checks that the vote is accepted only if it names the sender.
fn check_vote<T: Layout + Debug>(body: Bytes, vote_of: impl FnOnce(T) -> Vote) {
    let Some(vote) = round_trips(body).map(vote_of) else { return };
    assert_eq!(speaks_for(FROM, &vote).is_ok(), vote.leader_id.node_id == FROM);
}

/// Decodes a record, and checks that encoding and decoding it again gives an equal record. The encoded bytes may differ
/// from the input, because the input can list the elements of a set in any order.
fn round_trips<T: Layout + Debug>(bytes: Bytes) -> Option<T> {
    let record = T::from_bytes(bytes).ok()?;
    let written = record.to_bytes();
    let again = T::from_bytes(written.clone()).expect("what was written can be read");
    assert_eq!(again.to_bytes(), written);
    assert_eq!(format!("{again:?}"), format!("{record:?}"));
    Some(record)
}

/// Decodes the messages and stored records with which nodes create a new group, join a group, or find their log.
pub(crate) fn founding(input: &[u8]) {
    let Some((what, bytes)) = input.split_first() else { return };
    match what {
        0 => cold::<BootstrapRequest>(bytes, |_| {}),
        1 => cold::<BootstrapAnswer>(bytes, |answer| {
            if let BootstrapAnswer::Founded(founding) = answer {
                use_record(founding);
            }
        }),
        2 => cold::<BootstrapRecord>(bytes, use_record),
        3 => cold::<u64>(bytes, |_| {}),
        4 => cold::<Joined>(bytes, |joined| use_record(&joined.founding)),
        5 => {
            // Prepend the correct checksum line. Otherwise the decoder would refuse nearly every input at once.
            let head = format!("crc32c {:08x}\n", crc32c::crc32c(bytes));
            drop(crate::raft::directories::log_link::LogLink::decode(
                &[head.as_bytes(), bytes].concat(),
            ));
        }
        _ => {}
    }
}

fn use_record(founding: &BootstrapRecord) {
    let _ = founding.check("group", &["a:1".to_owned()]);
    let _ = founding.identity("a:1", 1);
    assert_eq!(founding.members().count(), founding.addresses().count());
}

fn cold<T: serde::Serialize + serde::de::DeserializeOwned + Debug>(
    bytes: &[u8],
    with: impl FnOnce(&T),
) {
    let Ok(record) = codec::decode::<T>(bytes) else { return };
    let again: T = codec::decode(&codec::encode(&record)).expect("what was written can be read");
    assert_eq!(format!("{again:?}"), format!("{record:?}"));
    with(&record);
}

/// Named inputs for the initial corpus of these targets.
#[cfg(test)]
pub(crate) mod seeds {
    use super::*;
    use crate::api::{Command, Proposal};
    use crate::mvcc::{HASH_FORMAT, HashCheckpoint, LogPosition};
    use crate::raft::identity::{Base, Founder};
    use crate::raft::{EntryPayload, Peer};
    use crate::types::{LeaseId, Op, TxnOp};
    use std::collections::{BTreeMap, BTreeSet};

    fn at(index: u64) -> LogId {
        log_id(LogPosition { term: 3, node: FROM, index })
    }

    fn vote() -> Vote {
        Vote { leader_id: *at(0).committed_leader_id(), committed: true }
    }

    fn membership() -> Membership {
        let peer = |id: u64| (id, Peer { address: format!("host{id}:2380"), incarnation: id * 77 });
        let voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([2, 3, 4])];
        Membership::new(voters.into(), BTreeMap::from([1, 2, 3, 4].map(peer))).unwrap()
    }

    pub(crate) fn entries() -> [Entry; 4] {
        let put = Command::Txn(TxnOp::single(Op::put("key", "value").lease(LeaseId::from(7)).0));
        let expire = Command::Expire { deciding_term: 3, leases: vec![LeaseId::from(7)] };
        let normal = |command: Command| EntryPayload::Normal(Proposal::from(command).into());
        [
            Entry::new(at(1), EntryPayload::Membership(membership())),
            Entry::new(at(2), EntryPayload::Blank),
            Entry::new(at(3), normal(put)),
            Entry::new(at(4), normal(expire)),
        ]
    }

    fn seed(what: u8, name: &str, bytes: &[u8]) -> (String, Vec<u8>) {
        (name.to_owned(), [&[what], bytes].concat())
    }

    pub(crate) fn entry() -> Vec<(String, Vec<u8>)> {
        let [members, blank, put, expire] = entries().map(|entry| entry.to_bytes());
        let stored = StoredMembership::new(Some(at(1)), membership());
        vec![
            seed(0, "entry-membership", &members),
            seed(0, "entry-blank", &blank),
            seed(0, "entry-put", &put),
            seed(0, "entry-expire", &expire),
            seed(0, "entry-cut-off", &put[..put.len() - 1]),
            seed(1, "vote", &vote().to_bytes()),
            seed(2, "membership", &membership().to_bytes()),
            seed(2, "membership-empty", &Membership::default().to_bytes()),
            seed(3, "membership-stored", &stored.to_bytes()),
            seed(4, "log-id", &at(u64::MAX).to_bytes()),
        ]
    }

    pub(crate) fn peer_call() -> Vec<(String, Vec<u8>)> {
        let append = AppendEntriesRequest::<Types> {
            vote: vote(),
            prev_log_id: Some(at(0)),
            entries: entries().into(),
            leader_commit: Some(at(2)),
        };
        let asked = VoteCall { vote: vote(), last_log_id: Some(at(4)), is_hand_over: true };
        let transfer = TransferLeaderRequest::<Types>::new(vote(), 2, Some(at(4)));
        let partly = AppendAnswer::PartialSuccess(Some(at(2)));
        let higher = AppendAnswer::HigherVote(vote());
        let granted = VoteResponse::<Types>::new(vote(), Some(at(4)), true);
        let chunk = [&[0; 8], &b"QSNP\x03"[..]].concat();
        let mark = |index: u64| HashCheckpoint { index, hash: u128::from(index) << 64 };
        let report = HashReport {
            format: HASH_FORMAT,
            checkpoints: vec![mark(1024), mark(1040)],
            quota: 8 << 30,
        };
        vec![
            seed(1, "append", &append.to_bytes()),
            seed(129, "append-partly", &partly.to_bytes()),
            seed(129, "append-higher-vote", &higher.to_bytes()),
            seed(2, "vote", &asked.to_bytes()),
            seed(130, "vote-granted", &granted.to_bytes()),
            seed(3, "pre-vote", &asked.to_bytes()),
            seed(4, "transfer", &transfer.to_bytes()),
            seed(132, "transfer-accepted", &[1]),
            seed(5, "snapshot-begin", &[]),
            seed(5, "snapshot-begin-named", &7u64.to_bytes()),
            seed(11, "snapshot-resume", &7u64.to_bytes()),
            seed(139, "snapshot-resume-answered", &Some(512u64 << 10).to_bytes()),
            seed(6, "snapshot-chunk", &chunk),
            seed(7, "snapshot-end", &vote().to_bytes()),
            seed(8, "marks", &[]),
            seed(136, "marks-answered", &report.to_bytes()),
            seed(9, "seed-begin", &7u64.to_bytes()),
            seed(137, "seed-begun", &at(4).to_bytes()),
            seed(10, "seed-next", &(7u64, 512u64 << 10).to_bytes()),
        ]
    }

    pub(crate) fn founding() -> Vec<(String, Vec<u8>)> {
        let founder = |address: &str| Founder { address: address.into(), incarnation: 1 };
        let founders = vec![founder("a:1"), founder("b:1")];
        let record =
            BootstrapRecord { group: 1 << 100, name: "group".into(), founders, base: None };
        let base = Some(Base { revision: 1 << 30, hash: 1 << 99 });
        let restored = BootstrapRecord { base, ..record.clone() };
        let address = "d:1".to_owned();
        let joined = Joined { node: 1030, address, founding: restored.clone() };
        let addresses = vec!["a:1".to_owned(), "b:1".to_owned()];
        let name = String::from("group");
        let (own, list) = ("b:1".to_owned(), addresses.clone());
        let ask = BootstrapRequest { own, name: name.clone(), addresses: list, base };
        let empty = BootstrapAnswer::Empty { name, addresses, incarnation: 1, base };
        vec![
            seed(0, "question", &codec::encode(&ask)),
            seed(1, "answer-empty", &codec::encode(&empty)),
            seed(1, "answer-founded", &codec::encode(&BootstrapAnswer::Founded(record.clone()))),
            seed(2, "record", &codec::encode(&record)),
            seed(2, "record-restored", &codec::encode(&restored)),
            seed(2, "record-of-a-wild-length", &[1, 0, 253, 255, 255, 255, 255, 255, 255, 255, 1]),
            seed(3, "incarnation", &codec::encode(&u64::MAX)),
            seed(4, "joined", &codec::encode(&joined)),
        ]
    }
}
