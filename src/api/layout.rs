//! The encoding of requests and answers between processes, and of commands in the log.
//!
//! Never change or reuse the number of a variant, method or reason: other versions and stored logs depend on it. The
//! tests at the end of this file check that the encoding of each command stays the same.
//!
//! A log entry with an unknown command does not decode, and stops the node. If the node skipped the entry instead, its
//! state would differ from that of the other members.

use super::command::PROPOSAL_VERSION;
use super::encoded::{EncodedProposal, WriteFlags};
use super::lifetime::{read_lifetime, write_lifetime};
use super::{
    Command, Cursor, CursorId, CursorUpdate, Join, LeaseTick, MembershipChange, Position, Proposal,
    QUERIES_MAX, Query, Request, RequestOrigin, Response, WatchRequest, WatchResponse,
};
use crate::codec::layout::{Input, Layout, Malformed, layout, read_list};
use crate::error::{Error, Reason};
use crate::types::{
    Changes, Compare, Consistency, DeleteOp, Event, GetOp, KeyRange, KeyValue, LeaseId,
    LeaseStatus, Member, Moment, NodeId, Op, OpKind, OpResult, Operand, Page, PutDeadline, PutOp,
    RangeOp, Relation, Revision, Shows, SortBy, TxnOp, TxnOutcome, limits,
};
use bytes::Bytes;

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Layout for $type {
            fn write(&self, out: &mut Vec<u8>) {
                self.get().write(out);
            }
            fn size_hint(&self) -> usize {
                8
            }
            fn read(input: &mut Input) -> Result<Self, Malformed> {
                u64::read(input).map(Self::from)
            }
        }
    )*};
}
numbers!(Revision, NodeId, LeaseId);

layout!(struct CursorId(number));
layout!(struct KeyRange { start, end });
layout!(enum Event { 1 => Put { kv, prev }, 2 => Delete { key, revision, prev } });
layout!(struct Changes { revision, events });
layout!(enum Consistency { 1 => Linearizable, 2 => Serializable });
layout!(enum SortBy { 1 => Key, 2 => Value, 3 => CreateRevision, 4 => ModRevision, 5 => Version });
layout!(enum Shows { 0 => Both, 1 => Count, 2 => Entries });
layout!(enum Relation { 1 => Equal, 2 => NotEqual, 3 => Less, 4 => Greater });
layout!(enum Operand {
    1 => Value(value), 2 => CreateRevision(revision), 3 => ModRevision(revision), 4 => Version(version),
    5 => Lease(lease), 6 => Count(keys),
});
layout!(struct Compare { range, relation, operand });
layout!(struct GetOp { key, at });
layout!(struct DeleteOp { range, prev });
layout!(struct RangeOp {
    range, at, limit, keys_only, shows, sort, descending,
    mod_revision_min, mod_revision_max, create_revision_min, create_revision_max,
});

impl Layout for Moment {
    fn write(&self, out: &mut Vec<u8>) {
        self.millis().write(out);
    }

    fn size_hint(&self) -> usize {
        8
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Self::from_millis(u64::read(input)?).ok_or(Malformed)
    }
}

impl Layout for KeyValue {
    fn write(&self, out: &mut Vec<u8>) {
        self.key.write(out);
        self.value.write(out);
        self.create_revision.write(out);
        self.mod_revision.write(out);
        self.version.write(out);
        write_lifetime(self.lease, self.expires_at.map(Moment::of).map(PutDeadline::At), out);
    }

    fn size_hint(&self) -> usize {
        let has_end = self.lease.is_some() || self.expires_at.is_some();
        self.key.size_hint() + self.value.size_hint() + 3 * 8 + 1 + 8 * usize::from(has_end)
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let mut entry = Self {
            key: Layout::read(input)?,
            value: Layout::read(input)?,
            create_revision: Layout::read(input)?,
            mod_revision: Layout::read(input)?,
            version: Layout::read(input)?,
            lease: None,
            expires_at: None,
        };
        match read_lifetime(input)? {
            (lease, None) => entry.lease = lease,
            (_, Some(PutDeadline::At(moment))) => entry.expires_at = Some(moment.system_time()),
            (_, Some(PutDeadline::After(_) | PutDeadline::Keep)) => return Err(Malformed),
        }
        Ok(entry)
    }
}

impl Layout for PutOp {
    fn write(&self, out: &mut Vec<u8>) {
        self.key.write(out);
        self.value.write(out);
        write_lifetime(self.lease, self.deadline, out);
        (self.ignore_value, (self.ignore_lease, self.prev)).write(out);
    }

    fn size_hint(&self) -> usize {
        let has_number = self.lease.is_some()
            || matches!(self.deadline, Some(PutDeadline::At(_) | PutDeadline::After(_)));
        self.key.size_hint() + self.value.size_hint() + 1 + 8 * usize::from(has_number) + 3
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let (key, value) = Layout::read(input)?;
        let (lease, deadline) = read_lifetime(input)?;
        let (ignore_value, (ignore_lease, prev)) = Layout::read(input)?;
        Ok(Self { key, value, lease, deadline, ignore_value, ignore_lease, prev })
    }
}

impl Layout for TxnOp {
    fn write(&self, out: &mut Vec<u8>) {
        self.when.write(out);
        self.then.write(out);
        self.otherwise.write(out);
    }

    fn size_hint(&self) -> usize {
        self.when.size_hint() + self.then.size_hint() + self.otherwise.size_hint()
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        // This loose limit only bounds the memory that a peer can make this process allocate. `rules::check` applies
        // the exact limits after decoding.
        let max = 4 * limits::TXN_OPERATIONS_MAX;
        Ok(Self {
            when: read_list(input, max)?,
            then: read_list(input, max)?,
            otherwise: read_list(input, max)?,
        })
    }
}

layout!(enum OpKind {
    1 => Put(put), 2 => Get(get), 3 => Delete(delete), 4 => Range(range), 5 => Txn(txn),
});
layout!(struct Op(kind));
layout!(enum OpResult {
    1 => Put { prev }, 2 => Get(kv), 3 => Deleted { count, prev }, 4 => Range(page), 5 => Txn(outcome),
});
layout!(struct TxnOutcome { succeeded, revision, results });
layout!(struct LeaseStatus { id, ttl, remaining, keys });

layout!(struct RequestOrigin { client, sequence, lowest_outstanding, again });
layout!(enum Command {
    1 => Txn(txn), 2 => Grant { id, ttl }, 3 => Revoke(lease), 4 => Expire { deciding_term, leases },
    5 => Compact(revision), 6 => HistoryTick { deciding_term }, 7 => SpaceAlarm { is_raised }, 8 => Register,
    9 => ClientTick { deciding_term }, 10 => RaiseLevel { level }, 11 => Policy(change), 12 => Tokens(change),
    13 => TokenTick { deciding_term }, 14 => LeaseTick(tick), 15 => ExpireKeys { time, keys_max },
});
layout!(struct LeaseTick { deciding_term, time, grants, deadlines });
layout!(struct Query { txn, consistency, revision_min });
layout!(struct Position { revision, sub });
layout!(struct Cursor { range, next, puts, deletes, prev });

impl Layout for WatchRequest {
    fn write(&self, out: &mut Vec<u8>) {
        self.stream.write(out);
        self.call.write(out);
        self.after.write(out);
        self.added.write(out);
        self.removed.write(out);
        self.wait.write(out);
        self.bytes_max.write(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Ok(Self {
            stream: u64::read(input)?,
            call: u64::read(input)?,
            after: u64::read(input)?,
            added: read_list(input, limits::BATCH_MAX)?,
            removed: read_list(input, limits::BATCH_MAX)?,
            wait: Layout::read(input)?,
            bytes_max: u32::read(input)?,
            pushes: None,
        })
    }
}

layout!(enum WatchResponse { 1 => Step { number, progress, updates }, 2 => UnknownStream });
layout!(enum CursorUpdate { 1 => Changes { changes, next, fragment }, 2 => Ended(reason) });

layout!(struct Member { id, address, is_voter, is_leader, behind, silent_for });
layout!(struct Join { address, incarnation, name, heartbeat });
layout!(enum MembershipChange { 1 => Promote(node), 2 => Remove(node), 3 => Replace { old, new } });

impl Layout for Proposal {
    fn write(&self, out: &mut Vec<u8>) {
        PROPOSAL_VERSION.write(out);
        self.origin.write(out);
        self.command.write(out);
    }

    fn size_hint(&self) -> usize {
        1 + self.origin.size_hint() + self.command.size_hint()
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        match u8::read(input)? {
            PROPOSAL_VERSION => {
                Ok(Self { origin: Option::read(input)?, command: Command::read(input)? })
            }
            _ => Err(Malformed),
        }
    }
}

impl Layout for Page {
    fn write(&self, out: &mut Vec<u8>) {
        self.entries.write(out);
        self.more.write(out);
        self.count.write(out);
        self.revision.write(out);
    }

    fn size_hint(&self) -> usize {
        self.entries.size_hint() + 1 + 8 + 8
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let (entries, more) = (Layout::read(input)?, bool::read(input)?);
        Ok(Self::new(entries, more, u64::read(input)?, Layout::read(input)?))
    }
}

impl Request {
    /// The method number of the request on the wire.
    pub(crate) fn method(&self) -> u16 {
        match self {
            Self::Propose { .. } => 1,
            Self::Query(_) => 2,
            Self::Watch(_) => 3,
            Self::KeepAlive { .. } => 4,
            Self::Leases { .. } => 5,
            Self::ReadIndex => 6,
            Self::Status => 7,
            Self::Bootstrap(_) => 8,
            Self::Join { .. } => 9,
            Self::Members { .. } => 10,
            Self::ChangeMembers { .. } => 11,
            Self::Queries(_) => 12,
            Self::MoveLeader { .. } => 15,
            Self::Events => 16,
            Self::Backup { .. } => 17,
            Self::Introduce(_) => 18,
            Self::GroupName => 19,
            #[cfg(feature = "node")]
            Self::Locate(_) => 20,
            Self::Autopilot { .. } => 21,
            Self::Refound => 22,
            Self::Auth(_) => 23,
            Self::Load => 24,
            Self::Anchor { .. } => 25,
            Self::RevisionMarks => 26,
            Self::Saves(_) => 27,
            Self::GroupTime => 28,
        }
    }

    /// The approximate size of the encoded request.
    pub(crate) fn size_hint(&self) -> usize {
        match self {
            Self::Propose { proposals, .. } => proposals.size_hint() + 1,
            Self::Query(query) => query.size_hint(),
            Self::Queries(queries) => queries.size_hint(),
            _ => 64,
        }
    }

    /// Encodes the request, without its method number.
    pub(crate) fn write_body(&self, out: &mut Vec<u8>) {
        match self {
            Self::Propose { proposals, forwarded } => {
                proposals.write(out);
                forwarded.write(out);
                if proposals.iter().any(|proposal| proposal.flags != WriteFlags::NONE) {
                    proposals.iter().for_each(|proposal| proposal.flags.write(out));
                }
            }
            Self::Query(query) => query.write(out),
            Self::Queries(queries) => queries.write(out),
            Self::Watch(follow) => follow.write(out),
            Self::KeepAlive { leases, forwarded } => {
                leases.write(out);
                forwarded.write(out);
            }
            Self::Leases { only, keys, forwarded } => {
                only.write(out);
                keys.write(out);
                forwarded.write(out);
            }
            Self::ReadIndex
            | Self::Status
            | Self::Events
            | Self::GroupName
            | Self::Refound
            | Self::RevisionMarks
            | Self::GroupTime
            | Self::Load => {}
            #[cfg(feature = "node")]
            Self::Locate(locate) => locate.write(out),
            Self::Auth(request) => request.write(out),
            Self::Saves(question) => question.write(out),
            Self::MoveLeader { to, forwarded } => (*to, *forwarded).write(out),
            Self::Backup { transfer, offset } => (*transfer, *offset).write(out),
            Self::Introduce(profile) => profile.write(out),
            Self::Bootstrap(message) => message.write(out),
            Self::Join { join, forwarded } => {
                join.write(out);
                forwarded.write(out);
            }
            Self::Members { forwarded } | Self::Autopilot { forwarded } => forwarded.write(out),
            Self::Anchor { save, forwarded } => (*save, *forwarded).write(out),
            Self::ChangeMembers { change, forwarded } => {
                change.write(out);
                forwarded.write(out);
            }
        }
    }

    /// Decodes a request with this method number.
    pub(crate) fn read_body(method: u16, body: Bytes) -> Result<Self, Malformed> {
        let input = &mut Input::new(body);
        let request = match method {
            1 => {
                let mut proposals: Vec<EncodedProposal> = read_list(input, limits::BATCH_MAX)?;
                let forwarded = bool::read(input)?;
                if input.remaining() > 0 {
                    for proposal in &mut proposals {
                        proposal.flags = Layout::read(input)?;
                    }
                }
                Self::Propose { proposals, forwarded }
            }
            2 => Self::Query(Query::read(input)?),
            3 => Self::Watch(WatchRequest::read(input)?),
            4 => Self::KeepAlive {
                leases: read_list(input, limits::BATCH_MAX)?,
                forwarded: bool::read(input)?,
            },
            5 => Self::Leases {
                only: Option::read(input)?,
                keys: bool::read(input)?,
                forwarded: bool::read(input)?,
            },
            6 => Self::ReadIndex,
            7 => Self::Status,
            8 => Self::Bootstrap(Bytes::read(input)?),
            9 => Self::Join { join: Join::read(input)?, forwarded: bool::read(input)? },
            10 => Self::Members { forwarded: bool::read(input)? },
            12 => Self::Queries(read_list(input, QUERIES_MAX)?),
            11 => Self::ChangeMembers {
                change: MembershipChange::read(input)?,
                forwarded: bool::read(input)?,
            },
            // The methods 13 and 14 are retired.
            15 => Self::MoveLeader { to: NodeId::read(input)?, forwarded: bool::read(input)? },
            16 => Self::Events,
            17 => Self::Backup { transfer: u64::read(input)?, offset: u64::read(input)? },
            18 => Self::Introduce(Layout::read(input)?),
            19 => Self::GroupName,
            #[cfg(feature = "node")]
            20 => Self::Locate(Layout::read(input)?),
            21 => Self::Autopilot { forwarded: bool::read(input)? },
            22 => Self::Refound,
            23 => Self::Auth(Layout::read(input)?),
            24 => Self::Load,
            25 => Self::Anchor { save: Layout::read(input)?, forwarded: bool::read(input)? },
            26 => Self::RevisionMarks,
            27 => Self::Saves(Layout::read(input)?),
            28 => Self::GroupTime,
            _ => return Err(Malformed),
        };
        if input.remaining() == 0 { Ok(request) } else { Err(Malformed) }
    }
}

layout!(enum Response {
    1 => Propose(outcomes), 2 => Query(outcome), 3 => Watch(response), 4 => KeepAlive(leases),
    5 => Leases { leases, revision }, 6 => ReadIndex(index), 7 => Status(status), 8 => Bootstrap(message),
    9 => Join { node, bootstrap }, 10 => Members(members), 11 => ChangeMembers,
    12 => Queries(outcomes), // 13 and 14 are retired
    15 => StaleWatch(response), 16 => MoveLeader, 17 => Events(events), 18 => BackupChunk(chunk),
    19 => BackupEnd(info), 20 => Profiles(profiles), 21 => GroupName(name),
    #[cfg(feature = "node")] 22 => Located(located),
    23 => Autopilot(status), 24 => Refound, 25 => Auth(response), 26 => Load(load), 27 => Anchor(status),
    28 => RevisionMarks(marks), 29 => Saves(answer), 30 => TimedReadIndex(index, time), 31 => GroupTime(time),
});

/// An error is encoded as the flag `may_have_applied`, followed by the reason.
impl Layout for Error {
    fn write(&self, out: &mut Vec<u8>) {
        self.may_have_applied().write(out);
        self.reason().write(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let may_have_applied = bool::read(input)?;
        let error = Self::from(Reason::read(input)?);
        Ok(if may_have_applied { error.unknown_outcome() } else { error })
    }
}

/// A reason is encoded as its message text, followed by a byte string with its variant number and fields. A decoder
/// that does not know the number returns `Unrecognized` with the message text.
impl Layout for Reason {
    fn write(&self, out: &mut Vec<u8>) {
        self.to_string().write(out);
        Numbered::to_bytes(&Numbered(self.clone())).write(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let text = String::read(input)?;
        let numbered = Numbered::from_bytes(Bytes::read(input)?);
        Ok(numbered.map_or(Self::Unrecognized { text }, |Numbered(reason)| reason))
    }
}

impl Reason {
    /// Encodes the reason with an empty message text, for storing it in the replicated state. All members must store
    /// the same bytes, and the wording of the message may differ between their versions.
    pub(crate) fn write_number(&self, out: &mut Vec<u8>) {
        String::new().write(out);
        Numbered::to_bytes(&Numbered(self.clone())).write(out);
    }
}

/// A reason that is encoded as its variant number and fields, without the message text.
struct Numbered(Reason);

macro_rules! reasons {
    ($($number:literal => $variant:ident $({$($field:ident),*})?),* $(,)?) => {
        impl Layout for Numbered {
            fn write(&self, out: &mut Vec<u8>) {
                match &self.0 {
                    $(Reason::$variant $({$($field),*})? => {
                        out.push($number);
                        $($($field.write(out);)*)?
                    })*
                }
            }
            fn read(input: &mut Input) -> Result<Self, Malformed> {
                match u8::read(input)? {
                    $($number => Ok(Self(Reason::$variant $({$($field: Layout::read(input)?),*})?)),)*
                    _ => Err(Malformed),
                }
            }
        }
    };
}
reasons! {
    1 => EmptyKey,
    2 => KeyTooLong { actual, limit },
    3 => ReservedKey,
    4 => EmptyRange,
    5 => ValueTooLarge { actual, limit },
    6 => RequestTooLarge { actual, limit },
    7 => TooManyOperations { actual, limit },
    8 => DuplicateKey,
    9 => ValueProvided,
    10 => LeaseProvided,
    11 => TtlTooSmall { floor },
    12 => TtlTooLarge,
    13 => BadAddress { detail },
    14 => BadMembers { detail },
    15 => BadOption { detail },
    16 => PlaintextRefused { address },
    17 => KeyNotFound,
    18 => LeaseNotFound { lease },
    19 => LeaseExists { lease },
    20 => Compacted { at },
    21 => FutureRevision { current },
    22 => SessionLost,
    23 => TooManyRequests,
    24 => ResultTooLarge { limit },
    25 => NoLeader,
    26 => NotLeader { leader },
    27 => LeaderChanged,
    28 => Unreachable { detail },
    29 => Starting,
    30 => DeadlinePassed { waited },
    31 => ConnectionLost,
    32 => GroupMismatch,
    33 => NodeMismatch { actual, expected },
    34 => IncarnationRefused { node },
    35 => FoundersDiffer { detail },
    36 => TimingDiffers,
    // 37 is retired.
    38 => Malformed { what },
    39 => WrongType { detail },
    40 => DiskFailed { detail },
    41 => Corrupt { detail },
    42 => UnreadableFormat { detail },
    43 => AlreadyOpen { path },
    44 => Closed,
    45 => Unrecognized { text },
    46 => AssertionFailed { detail },
    47 => TooManyKeys { limit },
    48 => NoSpace,
    49 => BackupDamaged { offset, detail },
    50 => FolderNotEmpty { path },
    51 => RestoreInterrupted { path },
    52 => StateDiffers { index, own, others },
    53 => MemberRemoved { node },
    54 => MemberNotFound { node },
    55 => NotCaughtUp { node, behind },
    56 => MembersAreChanging,
    57 => QuorumAtRisk { detail },
    58 => TransferTooSlow { bytes, took },
    59 => ClientForgotten,
    60 => AlreadyAnswered,
    61 => AnswerNotKept { revision },
    62 => TooManyClients { limit },
    63 => TooManyOutstanding { limit },
    64 => Untrusted { detail },
    65 => LeaseFull { lease, limit },
    66 => TooManyKeysRead { limit },
    67 => VersionsDiffer { detail },
    68 => WorkFailed,
    69 => PermissionDenied { user, needs },
    70 => Unauthenticated { cause },
    71 => PolicyRefused { cause },
    72 => CallerMissing,
    73 => ConditionFailed,
    74 => ValueRefused { detail },
    75 => NotInHistory { revision },
    76 => TooLargeToSave,
    77 => GroupReplaced,
    78 => NotSaved { revision, is_too_large, cause },
    79 => AnchorAway { cause },
    80 => DeadlinesNotSupported,
    81 => KeyExpires,
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::api::level::Level;
    use std::time::Duration;

    /// Checks that `request` is encoded as `method` and `golden`, and that decoding returns `request`.
    #[track_caller]
    pub(in crate::api) fn assert_encoding(request: &Request, method: u16, golden: &[u8]) {
        let mut body = Vec::new();
        request.write_body(&mut body);
        assert_eq!((request.method(), &body[..]), (method, golden));
        assert_eq!(&Request::read_body(method, body.into()).unwrap(), request);
    }

    #[test]
    fn a_put_proposal_keeps_its_byte_encoding() {
        let txn = TxnOp::single(Op::put("k", "v").lease(LeaseId::from(3)).0);
        let proposal = Proposal::from(Command::Txn(txn));
        let golden: &[u8] = &[
            1, 0, 1, // version, no origin, a transaction
            0, 0, 0, 0, // no comparison
            0, 0, 0, 1, 1, // one operation, a put
            0, 0, 0, 1, b'k', 0, 0, 0, 1, b'v', // key, value
            1, 0, 0, 0, 0, 0, 0, 0, 3, // lease
            0, 0, 0, // ignore value, ignore lease, prev
            0, 0, 0, 0, // no operation in `otherwise`
        ];
        assert_eq!(proposal.to_bytes(), golden);
        assert_eq!(Proposal::from_bytes(Bytes::from_static(golden)).unwrap(), proposal);
    }

    #[test]
    fn a_comparison_of_a_count_keeps_its_byte_encoding() {
        let golden: &[u8] = &[
            0, 0, 0, 1, b'a', 1, 0, 0, 0, 1, b'b', // the range
            3, 6, 0, 0, 0, 0, 0, 0, 0, 9, // less, a count, 9
        ];
        assert_eq!(Compare::count("a".."b").below(9u64).to_bytes(), golden);
    }

    #[test]
    fn commands_other_than_transactions_keep_their_byte_encoding() {
        let origin =
            Some(RequestOrigin { client: 1, sequence: 2, lowest_outstanding: 2, again: true });
        let expire = Command::Expire { deciding_term: 5, leases: vec![LeaseId::from(9)] };
        let golden: &[u8] = &[
            1, 1, // version, an origin
            0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 2, 1, //
            4, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 9,
        ];
        assert_eq!(Proposal { origin, command: expire }.to_bytes(), golden);
        let grant = Command::Grant { id: None, ttl: Duration::from_millis(258) };
        let without_origin: [(Command, &[u8]); 8] = [
            (grant, &[1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 2]),
            (Command::Revoke(LeaseId::from(1)), &[1, 0, 3, 0, 0, 0, 0, 0, 0, 0, 1]),
            (Command::Compact(Revision::from(7)), &[1, 0, 5, 0, 0, 0, 0, 0, 0, 0, 7]),
            (Command::HistoryTick { deciding_term: 5 }, &[1, 0, 6, 0, 0, 0, 0, 0, 0, 0, 5]),
            (Command::SpaceAlarm { is_raised: true }, &[1, 0, 7, 1]),
            (Command::Register, &[1, 0, 8]),
            (Command::ClientTick { deciding_term: 5 }, &[1, 0, 9, 0, 0, 0, 0, 0, 0, 0, 5]),
            (Command::RaiseLevel { level: Level::new(2) }, &[1, 0, 10, 0, 2]),
        ];
        for (command, golden) in without_origin {
            assert_eq!(Proposal::from(command).to_bytes(), golden);
        }
    }

    #[test]
    fn a_tick_of_the_leases_keeps_its_byte_encoding() {
        let (number, millis) = (u64::to_be_bytes, Duration::from_millis);
        let deadlines = vec![(LeaseId::from(8), Some(millis(9))), (LeaseId::from(4), None)];
        let tick = LeaseTick { deciding_term: 5, time: millis(6), grants: 7, deadlines };
        let head = [&[14][..], &number(5), &number(6), &number(7), &[0, 0, 0, 2]].concat();
        let golden = [&head[..], &number(8), &[1], &number(9), &number(4), &[0]].concat();
        assert_eq!(Command::LeaseTick(tick).to_bytes(), golden);
    }

    #[test]
    fn the_retired_renewal_with_a_binding_to_its_connection_is_refused() {
        let number = u64::to_be_bytes;
        let body = [&[0, 0, 0, 1][..], &number(9), &number(3), &number(2), &[0]].concat();
        assert_eq!(Request::read_body(13, body.into()), Err(Malformed));
    }

    #[test]
    fn membership_requests_keep_their_byte_encoding() {
        let join = Join {
            address: "d:1".into(),
            incarnation: 7,
            name: "x".into(),
            heartbeat: Duration::from_millis(258),
        };
        let golden: &[u8] = &[
            0, 0, 0, 3, b'd', b':', b'1', 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 1, b'x', //
            0, 0, 0, 0, 0, 0, 1, 2, 1,
        ];
        assert_encoding(&Request::Join { join, forwarded: true }, 9, golden);
        assert_encoding(&Request::Members { forwarded: false }, 10, &[0]);
        let replace =
            MembershipChange::Replace { old: NodeId::from(2), new: Some(NodeId::from(9)) };
        let changes: [(MembershipChange, bool, &[u8]); 3] = [
            (MembershipChange::Promote(NodeId::from(9)), false, &[1, 0, 0, 0, 0, 0, 0, 0, 9, 0]),
            (MembershipChange::Remove(NodeId::from(9)), false, &[2, 0, 0, 0, 0, 0, 0, 0, 9, 0]),
            (replace, true, &[3, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0, 0, 9, 1]),
        ];
        for (change, forwarded, golden) in changes {
            assert_encoding(&Request::ChangeMembers { change, forwarded }, 11, golden);
        }
    }

    #[test]
    fn an_unknown_version_or_command_is_a_decoding_error() {
        assert!(Proposal::from_bytes(Bytes::from_static(&[2, 0, 1, 0, 0])).is_err());
        assert!(Proposal::from_bytes(Bytes::from_static(&[1, 0, 99])).is_err());
    }

    #[test]
    fn a_request_with_more_proposals_than_the_batch_limit_fails_to_decode() {
        let revoke = Proposal::from(Command::Revoke(LeaseId::from(1)));
        let body = |count: usize| {
            let mut body = Vec::new();
            vec![revoke.clone(); count].write(&mut body);
            false.write(&mut body);
            Bytes::from(body)
        };
        assert!(Request::read_body(1, body(limits::BATCH_MAX)).is_ok());
        assert!(Request::read_body(1, body(limits::BATCH_MAX + 1)).is_err());
    }

    #[test]
    fn a_decoded_error_keeps_its_reason_and_its_may_have_applied_flag() {
        let error = Error::from(Reason::Compacted { at: Revision::from(7) }).unknown_outcome();
        let back = Error::from_bytes(error.to_bytes()).unwrap();
        assert_eq!(back.reason(), error.reason());
        assert!(back.may_have_applied());
    }

    #[test]
    fn a_reason_with_an_unknown_number_decodes_as_unrecognized_with_its_text() {
        let mut bytes = Vec::new();
        "the moon is full".to_owned().write(&mut bytes);
        Bytes::from_static(&[200, 1, 2]).write(&mut bytes);
        let reason = Reason::from_bytes(bytes.into()).unwrap();
        assert_eq!(reason, Reason::Unrecognized { text: "the moon is full".into() });
    }
}
