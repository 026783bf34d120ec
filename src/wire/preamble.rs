//! The handshake of a connection: the caller introduces itself, and the callee accepts it or says why not.
//!
//! ```text
//! caller                                              callee
//!   preamble, 41 bytes ───────────────────────────────▶
//!     0  magic "QRT\0"
//!     4  kind: 1 Rpc, 2 Raft, 3 Snapshot
//!     5  lowest, 7 highest level that it accepts (u16)
//!     9  feature bits (u64)
//!    17  group (u128), 0 = any: only kind Rpc
//!    33  node of the caller (u64), 0 = a client
//!   ◀───────────────────────────────── reply, 35 bytes
//!                     0  status
//!                     1  the level of the connection (u16); with status `NoCommonLevel` the accepted one that is closest
//!                        to those of the caller
//!                     3  feature bits (u64)
//!                    11  group of the callee (u128), 0 = none yet
//!                    27  node of the callee (u64), 0 = none yet; with status `Starting`
//!                        the incarnation of its directory, 0 = not told
//!   hello frame: from, to, incarnations, timing ──────▶     Raft and Snapshot only
//!   ◀────────────────────────── hello frame: status
//! ```
//!
//! The lengths of the preamble and its reply never change, so that any two versions can at least tell each other that
//! they are incompatible. The hello may grow: a receiver skips what follows the fields that it knows.
//!
//! A [level](crate::api::level) is a version number of the log, storage and message formats. The handshake agrees on a
//! level, and neither side then sends a format that a higher level adds.
//!
//! An *incarnation* is a random number that identifies a data directory. If a member loses its directory and starts
//! with an empty one, it has a new incarnation, and the other members refuse its connections.
//!
//! Invariants
//! - The callee keeps no state for a caller until it has read the preamble and checked the limit for this kind of
//!   connection.
//! - A refused caller gets a status with the reason, unless its bytes are not a preamble.
//! - If a newer callee sends a status that the caller does not know, the caller fails with `Reason::Unrecognized`.

use crate::api::level::{Level, Levels};
use crate::codec::layout::{Input, Layout, Malformed, layout};
use crate::error::{Error, Reason};
use crate::types::NodeId;
use bytes::{Buf, BufMut, Bytes};

/// The length of a preamble.
pub(super) const PREAMBLE_BYTES: usize = 41;
/// The length of the reply to a preamble.
pub(super) const PREAMBLE_REPLY_BYTES: usize = 35;

const MAGIC: [u8; 4] = *b"QRT\0";

/// The identity of one end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// The id of the group; 0 if this end accepts any group, or does not know its group yet.
    pub(crate) group: u128,
    /// The id of the node; 0 for a client.
    pub(crate) node: u64,
    /// The format levels that this end accepts. In the reply of a callee that accepts the connection, this is just the
    /// one agreed level.
    pub(crate) levels: Levels,
    /// The feature bits of this end, such as [`HOLDS_LEVEL`]. The receiver ignores unknown bits.
    pub(crate) features: u64,
}

/// A member sets this feature bit to keep the leader from raising the format level of the group.
pub(crate) const HOLDS_LEVEL: u64 = 1;
/// A caller sets this feature bit if it sends only `Locate`. A replica that is not a member accepts no other caller.
pub(crate) const LOCATES: u64 = 2;

/// What a connection carries: client requests (`Rpc`), or Raft messages or snapshots between members (`Peer`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionKind {
    Rpc,
    Peer(PeerKind),
}

/// The purpose of a connection between members. Snapshots have connections of their own, so that they never delay a
/// heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerKind {
    Raft,
    Snapshot,
}

/// The first message of the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Preamble {
    pub(crate) kind: ConnectionKind,
    pub(crate) caller: Endpoint,
}

/// The callee's answer to a preamble.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PreambleReply {
    pub(super) status: PreambleStatus,
    pub(super) callee: Endpoint,
}

/// Whether the callee accepts a connection, or why it refuses. The numbers are part of the protocol and are never
/// reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum PreambleStatus {
    Ok = 0,
    NoCommonLevel = 1,
    WrongGroup = 2,
    WrongTarget = 3,
    CallerRemoved = 4,
    IncarnationRefused = 5,
    TimingDiffers = 6,
    TooManyConnections = 7,
    Starting = 8,
    ShuttingDown = 9,
    NotAMember = 10,
    OtherUser = 11,
}

/// The caller's second handshake message on a connection between members. It has the ids of caller and callee, and the
/// settings that must be the same in the whole group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) from_incarnation: u64,
    /// The incarnation that the caller expects of the callee; 0 if the caller does not know it.
    pub(crate) to_incarnation: u64,
    pub(crate) heartbeat_ms: u64,
    pub(crate) election_min_ms: u64,
    pub(crate) election_max_ms: u64,
    pub(crate) lease_reads: bool,
}
layout!(struct Hello {
    from, to, from_incarnation, to_incarnation, heartbeat_ms, election_min_ms, election_max_ms, lease_reads,
});

impl Endpoint {
    /// The identity of a client: it has no node id, and accepts any group.
    pub(crate) fn client() -> Self {
        Self::new(0, 0)
    }

    /// The identity of a node that accepts all format levels that this version of quorate supports.
    pub(crate) fn new(group: u128, node: u64) -> Self {
        Self { group, node, levels: Levels::all(), features: 0 }
    }

    /// Like [`Self::new`] with the shipped tuning, for the constants of tests.
    #[cfg(test)]
    pub(crate) const fn of_test(group: u128, node: u64) -> Self {
        let levels = Levels { lowest: Level::CONNECTION_MIN, highest: Level::NEWEST };
        Self { group, node, levels, features: 0 }
    }
}

impl ConnectionKind {
    fn number(self) -> u8 {
        match self {
            Self::Rpc => 1,
            Self::Peer(PeerKind::Raft) => 2,
            Self::Peer(PeerKind::Snapshot) => 3,
        }
    }

    fn from_number(number: u8) -> Result<Self, Malformed> {
        match number {
            1 => Ok(Self::Rpc),
            2 => Ok(Self::Peer(PeerKind::Raft)),
            3 => Ok(Self::Peer(PeerKind::Snapshot)),
            _ => Err(Malformed),
        }
    }
}

impl Preamble {
    /// The preamble with which `caller` opens a connection of this kind.
    pub(super) fn new(kind: ConnectionKind, caller: Endpoint) -> Self {
        Self { kind, caller }
    }

    pub(super) fn encode(&self) -> [u8; PREAMBLE_BYTES] {
        let mut bytes = [0; PREAMBLE_BYTES];
        let mut rest = &mut bytes[..];
        rest.put_slice(&MAGIC);
        rest.put_u8(self.kind.number());
        rest.put_u16(self.caller.levels.lowest.get());
        rest.put_u16(self.caller.levels.highest.get());
        rest.put_u64(self.caller.features);
        rest.put_u128(self.caller.group);
        rest.put_u64(self.caller.node);
        bytes
    }

    pub(super) fn decode(bytes: &[u8; PREAMBLE_BYTES]) -> Result<Self, Malformed> {
        let mut rest = bytes.strip_prefix(&MAGIC).ok_or(Malformed)?;
        let kind = ConnectionKind::from_number(rest.get_u8())?;
        let [lowest, highest] = [rest.get_u16(), rest.get_u16()].map(Level::new);
        let (features, levels) = (rest.get_u64(), Levels { lowest, highest });
        let caller = Endpoint { group: rest.get_u128(), node: rest.get_u64(), levels, features };
        Ok(Self { kind, caller })
    }

    /// Checks that the caller has named `group`, the callee's group. On an Rpc connection, and only there, the caller
    /// may instead send 0, which means any group.
    pub(crate) fn check_group(&self, group: u128) -> PreambleStatus {
        let any = self.caller.group == 0 && self.kind == ConnectionKind::Rpc;
        if any || self.caller.group == group {
            PreambleStatus::Ok
        } else {
            PreambleStatus::WrongGroup
        }
    }
}

impl PreambleReply {
    pub(super) fn encode(&self) -> [u8; PREAMBLE_REPLY_BYTES] {
        let mut bytes = [0; PREAMBLE_REPLY_BYTES];
        let mut rest = &mut bytes[..];
        rest.put_u8(self.status as u8);
        rest.put_u16(self.callee.levels.highest.get());
        rest.put_u64(self.callee.features);
        rest.put_u128(self.callee.group);
        rest.put_u64(self.callee.node);
        bytes
    }

    pub(super) fn decode(bytes: &[u8; PREAMBLE_REPLY_BYTES]) -> Result<Self, Error> {
        let mut rest = &bytes[..];
        let status = PreambleStatus::from_number(rest.get_u8())?;
        let (levels, features) = (Levels::only(Level::new(rest.get_u16())), rest.get_u64());
        let callee = Endpoint { group: rest.get_u128(), node: rest.get_u64(), levels, features };
        Ok(Self { status, callee })
    }
}

impl PreambleStatus {
    const ALL: [Self; 12] = [
        Self::Ok,
        Self::NoCommonLevel,
        Self::WrongGroup,
        Self::WrongTarget,
        Self::CallerRemoved,
        Self::IncarnationRefused,
        Self::TimingDiffers,
        Self::TooManyConnections,
        Self::Starting,
        Self::ShuttingDown,
        Self::NotAMember,
        Self::OtherUser,
    ];

    fn from_number(number: u8) -> Result<Self, Error> {
        let known = Self::ALL.into_iter().find(|status| *status as u8 == number);
        known.ok_or_else(|| {
            let text = match number {
                // The first byte of `HTTP/1.1 400 Bad Request`.
                b'H' => "the peer answers with HTTP: use the address on which the members reach each other".to_owned(),
                _ => format!("the peer refuses with status {number}, which this version lacks"),
            };
            Reason::Unrecognized { text }.into()
        })
    }

    /// Returns the caller's error if this status is a refusal. `expected` is the id of the node that the caller wanted
    /// to reach, and `callee` is the node that answered at `address`.
    pub(super) fn check(
        self,
        address: &str,
        caller: Endpoint,
        expected: u64,
        callee: Endpoint,
    ) -> Result<(), Error> {
        let caller_id = NodeId::from(caller.node);
        let reason = match self {
            Self::Ok => return Ok(()),
            Self::NoCommonLevel => no_common_level(address, caller.levels, callee.levels.highest),
            Self::WrongGroup => Reason::GroupMismatch,
            Self::WrongTarget => Reason::NodeMismatch {
                actual: NodeId::from(callee.node),
                expected: NodeId::from(expected),
            },
            // The next two refusals are permanent: the calling node has to join the group again under a new id.
            Self::CallerRemoved => Reason::MemberRemoved { node: caller_id },
            Self::IncarnationRefused => Reason::IncarnationRefused { node: caller_id },
            Self::TimingDiffers => Reason::TimingDiffers,
            // Return `Unreachable` so that a client tries another member. After `TooManyRequests` it would not.
            Self::TooManyConnections => too_many_connections(address, caller),
            Self::Starting => Reason::Starting,
            // Return `Unreachable`, not `Closed`. A client takes `Closed` to mean that the client itself was closed,
            // and would end its sessions although it could still renew them through another member.
            Self::ShuttingDown => {
                Reason::Unreachable { detail: format!("{address}: it is shutting down") }
            }
            Self::NotAMember => {
                let detail = format!("{address}: the certificate is not that of a member");
                Reason::Untrusted { detail }
            }
            Self::OtherUser => other_user(address),
        };
        Err(reason.into())
    }

    /// Encodes this status as the payload of the callee's reply to a hello.
    pub(super) fn to_payload(self) -> Bytes {
        encode_extensible(|out| (self as u8).write(out))
    }

    pub(super) fn from_payload(payload: Bytes) -> Result<Self, Error> {
        let number = decode_extensible(payload, u8::read);
        Self::from_number(
            number.map_err(|_| Reason::Malformed { what: "answer to a hello".into() })?,
        )
    }
}

/// The error for a caller that the member at `address` refuses as another user of its machine.
pub(super) fn other_user(address: &str) -> Reason {
    let detail = format!(
        "{address}: a member without a secret admits only its own user and root: connect as that \
         user, or give both sides the same QUORATE_SECRET. With QUORATE_PLAINTEXT=true, the member \
         admits all users"
    );
    Reason::Untrusted { detail }
}

/// The error for `caller` when the member at `address` has reached its limit of connections.
fn too_many_connections(address: &str, caller: Endpoint) -> Reason {
    let detail = match caller.node {
        0 => format!(
            "{address}: the member has reached its limit of connections from clients: raise its max_client_connections \
             or its limit of open files (ulimit -n), as its log says, or add a learner"
        ),
        _ => {
            format!("{address}: the member has reached its limit of connections from other members")
        }
    };
    Reason::Unreachable { detail }
}

/// The error for a handshake without a common format level. This side accepts the levels `own`, and the peer at
/// `address` has named the level `other`.
pub(super) fn no_common_level(address: &str, own: Levels, other: Level) -> Reason {
    let detail = if other < Level::CONNECTION_MIN {
        format!(
            "{address} runs a version of quorate that is too old for this one (format level \
             {other}): upgrade all processes to 0.2.0 first, or stop all of them before you start \
             this version"
        )
    } else if other < own.lowest {
        let lowest = own.lowest;
        format!(
            "{address} supports the formats up to level {other}, and the group uses level {lowest}: \
             start a newer version of quorate there"
        )
    } else {
        let highest = own.highest;
        format!(
            "{address} uses the formats of level {other}, and this version of quorate supports them up to {highest}: \
             start a newer version here"
        )
    };
    Reason::VersionsDiffer { detail }
}

impl Hello {
    pub(super) fn to_payload(&self) -> Bytes {
        encode_extensible(|out| self.write(out))
    }

    pub(super) fn from_payload(payload: Bytes) -> Result<Self, Malformed> {
        decode_extensible(payload, Self::read)
    }
}

/// Encodes a message that later versions may extend: its fields, the length of the extension (u16), the extension. This
/// version writes no extension.
fn encode_extensible(write: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut out = Vec::new();
    write(&mut out);
    0u16.write(&mut out);
    out.into()
}

/// Decodes the fields that this version knows, and skips the extension.
fn decode_extensible<T>(
    payload: Bytes,
    read: impl FnOnce(&mut Input) -> Result<T, Malformed>,
) -> Result<T, Malformed> {
    let mut input = Input::new(payload);
    let record = read(&mut input)?;
    let extension = u16::read(&mut input)?;
    input.take(usize::from(extension))?;
    if input.remaining() == 0 { Ok(record) } else { Err(Malformed) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const CALLER: Endpoint = Endpoint::of_test(0x0102, 7);

    fn hello() -> Hello {
        Hello { from_incarnation: 3, lease_reads: true, ..crate::wire::tests::hello() }
    }

    #[test]
    fn a_preamble_has_the_golden_bytes() {
        let levels = Levels { lowest: Level::FIRST, highest: Level::new(2) };
        let caller = Endpoint { levels, features: 5, ..CALLER };
        let preamble = Preamble::new(ConnectionKind::Peer(PeerKind::Raft), caller);
        let golden: [u8; 41] = [
            b'Q', b'R', b'T', 0, 2, // magic, kind
            0, 1, 0, 2, // levels
            0, 0, 0, 0, 0, 0, 0, 5, // features
            0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, // group
            0, 0, 0, 0, 0, 0, 0, 7, // node
        ];
        assert_eq!(preamble.encode(), golden);
        assert_eq!(Preamble::decode(&golden).unwrap(), preamble);
    }

    #[test]
    fn a_reply_to_a_preamble_has_the_golden_bytes() {
        let callee = Endpoint { levels: Levels::only(Level::FIRST), features: 5, ..CALLER };
        let answer = PreambleReply { status: PreambleStatus::TimingDiffers, callee };
        let golden: [u8; 35] = [
            6, 0, 1, // status, level
            0, 0, 0, 0, 0, 0, 0, 5, // features
            0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, // group
            0, 0, 0, 0, 0, 0, 0, 7, // node
        ];
        assert_eq!(answer.encode(), golden);
        assert_eq!(PreambleReply::decode(&golden).unwrap(), answer);
    }

    #[test]
    fn a_hello_has_the_golden_bytes() {
        let golden: &[u8] = &[
            0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2, // from, to
            0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 0, // incarnations
            0, 0, 0, 0, 0, 0, 0, 100, // heartbeat
            0, 0, 0, 0, 0, 0, 1, 244, 0, 0, 0, 0, 0, 0, 3, 232, // election
            1, 0, 0, // lease reads, no extension
        ];
        assert_eq!(hello().to_payload(), golden);
        assert_eq!(Hello::from_payload(Bytes::from_static(golden)).unwrap(), hello());
        assert_eq!(PreambleStatus::Ok.to_payload(), &[0, 0, 0][..]);
    }

    #[test]
    fn fields_that_a_newer_version_adds_to_the_hello_message_are_skipped() {
        let mut longer = hello().to_payload().to_vec();
        longer.truncate(longer.len() - 2);
        longer.extend([0, 3, 9, 9, 9]);
        assert_eq!(Hello::from_payload(longer.clone().into()).unwrap(), hello());
        longer.push(9);
        assert_eq!(Hello::from_payload(longer.into()), Err(Malformed));
    }

    #[test]
    fn handshake_statuses_keep_their_wire_numbers_and_an_unknown_number_is_an_error() {
        for (number, status) in PreambleStatus::ALL.into_iter().enumerate() {
            assert_eq!(status as usize, number);
            assert_eq!(PreambleStatus::from_payload(status.to_payload()).unwrap(), status);
            let checked = status.check("a:1", CALLER, 2, CALLER);
            assert_eq!(checked.is_ok(), status == PreambleStatus::Ok);
        }
        let error = PreambleStatus::from_number(12).unwrap_err();
        assert!(matches!(error.reason(), Reason::Unrecognized { .. }));
    }

    #[test]
    fn a_version_mismatch_error_says_which_side_needs_an_upgrade() {
        let text = |own, other| no_common_level("a:1", own, other).to_string();
        let newer = Levels::only(Level::new(7));
        assert!(text(newer, Level::new(6)).ends_with("start a newer version of quorate there"));
        assert!(
            text(Levels::all(), Level::new(5)).contains("upgrade all processes to 0.2.0 first")
        );
        assert!(text(Levels::all(), Level::new(99)).ends_with("start a newer version here"));
    }

    #[test]
    fn only_an_rpc_connection_may_omit_the_group_id() {
        let without_group = Endpoint::client();
        let client = Preamble::new(ConnectionKind::Rpc, without_group);
        assert_eq!(client.check_group(9), PreambleStatus::Ok);
        let member = Preamble::new(ConnectionKind::Peer(PeerKind::Raft), without_group);
        assert_eq!(member.check_group(9), PreambleStatus::WrongGroup);
        assert_eq!(
            Preamble::new(ConnectionKind::Rpc, CALLER).check_group(9),
            PreambleStatus::WrongGroup
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(
            preamble: [u8; 32], rest: [u8; 9], answer in proptest::collection::vec(any::<u8>(), 35),
            payload in proptest::collection::vec(any::<u8>(), 0..80),
        ) {
            let mut bytes = [0; PREAMBLE_BYTES];
            bytes[..32].copy_from_slice(&preamble);
            bytes[32..].copy_from_slice(&rest);
            let _ = Preamble::decode(&bytes);
            bytes[..4].copy_from_slice(&MAGIC);
            let _ = Preamble::decode(&bytes);
            let _ = PreambleReply::decode(answer[..].try_into().unwrap());
            let _ = Hello::from_payload(payload.clone().into());
            let _ = PreambleStatus::from_payload(payload.into());
        }
    }
}
