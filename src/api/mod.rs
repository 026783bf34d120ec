//! The requests that clients send to nodes, the commands in the log, and the answers to both.
//!
//! One `Client` type works with a node in this process and with a connection to a remote node, because both implement
//! `tower::Service<Call>`. Inside a process a request is passed as it is. Between processes it is encoded by
//! [`layout`], under its [`Request::method`] number.
//!
//! ```text
//! client ── Call { request, timeout } ──▶ gateway of a node ──▶ check() ──▶ log, or local state ──▶ Response
//! ```
//!
//! Invariants
//! - A log entry holds a [`Proposal`], which is [encoded](EncodedProposal) once. The result of applying it depends only
//!   on the proposal and on the state before it.
//! - [`check`] refuses every command that a member could not apply. Otherwise one member could fail on an entry that
//!   others accept.
//! - One call can carry many writes, watches or lease renewals, so the number of calls need not grow with the load.

pub(crate) mod address;
mod applied;
pub(crate) mod auth;
mod auth_rules;
mod command;
mod command_rules;
mod encoded;
#[cfg(feature = "node")]
pub(crate) mod founding;
mod key;
pub(crate) mod key_set;
mod layout;
pub(crate) mod level;
mod lifetime;
mod load;
#[cfg(feature = "node")]
pub(crate) mod locate;
pub(crate) mod member_leases;
#[cfg(any(test, feature = "node"))]
mod older_callers;
mod older_members;
mod push;
mod rules;
mod saves;
mod status_layout;

pub(crate) use applied::Applied;
pub(crate) use auth_rules::{canonical_certificate_name, check_keys};
pub(crate) use command::{
    CLIENT_TICKS, Command, HISTORY_TICKS, LeaseTick, Proposal, RequestOrigin,
};
pub(crate) use command_rules::{check_command, check_deadline, check_range, check_txn};
pub(crate) use encoded::{CommandKind, DeadlineUse, EncodedProposal, WriteFlags};
pub(crate) use key::check_key;
pub(crate) use load::MemberLoad;
#[cfg(feature = "node")]
pub(crate) use older_callers::deadline_behind;
pub(crate) use older_members::ReducedCall;
pub(crate) use push::PushSink;
pub(crate) use rules::{check, check_outgoing};
pub(crate) use saves::{SavesAnswer, SavesQuestion};

use crate::error::{Error, Reason};
use crate::types::{
    AnchorStatus, AutopilotStatus, BackupInfo, Changes, Consistency, GetOp, KeyRange, LeaseId,
    LeaseStatus, Member, MemberProfile, Moment, NodeId, Op, OpKind, PutOp, RecentEvent, Revision,
    RevisionMark, Status, TxnOp, TxnOutcome,
};
use auth::{AuthRequest, AuthResponse};
use bytes::Bytes;
#[cfg(feature = "node")]
use locate::{Locate, Located};
use std::sync::Arc;
use std::time::Duration;

/// The maximum number of reads in one [`Request::Queries`].
pub(crate) const QUERIES_MAX: usize = 128;
/// A lease renewal request is batched with other requests only if it has at most this many leases.
const FEW_LEASES: usize = 16;

/// A request, and how long the caller waits for the answer.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) request: Request,
    pub(crate) timeout: Duration,
}

/// A request of a client to a node, or of one node to another.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Request {
    /// Replicate commands and apply them. A follower that forwards a batch of commands to the leader sets `forwarded`,
    /// so that the receiver does not forward them again.
    Propose { proposals: Vec<EncodedProposal>, forwarded: bool },
    /// Read without a log entry.
    Query(Query),
    /// Several reads of one key each. The node runs all reads with the strictest consistency that any read asks for,
    /// and returns the results in order. A result that does not fit into the response is replaced by `ResultTooLarge`,
    /// and the client can repeat that read in a call of its own.
    Queries(Vec<Query>),
    /// Wait until any of the caller's watches has events, then return the events.
    Watch(WatchRequest),
    /// Renew leases. The leader answers from memory, after a quorum has confirmed that it leads.
    KeepAlive { leases: Vec<LeaseId>, forwarded: bool },
    /// Read the status of leases; `None` asks for all leases. The leader answers.
    Leases { only: Option<Vec<LeaseId>>, keys: bool, forwarded: bool },
    /// Ask for the log index that a member must have applied before it answers a linearizable read. Only the leader
    /// answers this request.
    ReadIndex,
    /// Read the status of the node that receives the request.
    Status,
    /// A message between nodes that are about to create a new group. Only the bootstrap code decodes it.
    Bootstrap(Bytes),
    /// Add the sender to the group. The leader answers when the change is committed.
    Join { join: Join, forwarded: bool },
    /// List the members. The leader answers, after a quorum has confirmed that it leads.
    Members { forwarded: bool },
    /// Promote, remove or replace a member. The leader answers when the change is committed.
    ChangeMembers { change: MembershipChange, forwarded: bool },
    /// Hand the leadership to a voter. The leader answers when that voter leads.
    MoveLeader { to: NodeId, forwarded: bool },
    /// List the latest changes of leader, members and alarms that the receiving node has seen.
    Events,
    /// Read one chunk of a backup of the receiving node, starting at byte `offset`. A request with `offset` 0 starts a
    /// new backup. All requests for one backup carry the same random number in `transfer`.
    Backup { transfer: u64, offset: u64 },
    /// A member sends its profile (id, name and client addresses) to another member. The answer is `Profiles`.
    Introduce(Arc<MemberProfile>),
    /// Ask for the name of the group.
    GroupName,
    /// Two nodes tell each other their addresses and their groups.
    #[cfg(feature = "node")]
    Locate(Arc<Locate>),
    /// Ask how a group of replicas manages itself. The leader answers.
    Autopilot { forwarded: bool },
    /// Tell the receiving replica that its group should be founded again.
    Refound,
    /// Log in, read the policy, or handle a password or a token.
    Auth(Arc<AuthRequest>),
    /// Ask how many clients the receiving member has.
    Load,
    /// Ask for the status of the group's anchor. With `save`, wait instead until the anchor has that
    /// revision and all earlier changes. Revision 0 fails, and makes the leader renew the record.
    /// The leader answers.
    Anchor { save: Option<Revision>, forwarded: bool },
    /// Ask when the receiving member has applied which revision.
    RevisionMarks,
    /// A follower asks its leader which changes the anchor has.
    Saves(SavesQuestion),
    /// Ask for the time by which keys expire.
    GroupTime,
}

/// The answer to the [`Request`] of the same name.
///
/// In both types, rare and complex contents are in an `Arc`. Its destructor is compiled once, unlike that of a `Box`.
#[derive(Clone, Debug)]
pub(crate) enum Response {
    /// One result for each proposal, in order.
    Propose(Vec<Result<Applied, Error>>),
    Query(TxnOutcome),
    Queries(Vec<Result<TxnOutcome, Error>>),
    Watch(WatchResponse),
    /// Like `Watch`, but warns that the answering member may lack committed changes, for example because it has no
    /// leader.
    StaleWatch(WatchResponse),
    /// For each lease, in order, its time to live or the reason why it could not be renewed.
    KeepAlive(Vec<Result<Duration, Reason>>),
    /// The status of each requested lease, in order, as of `revision`; `None` if it is unknown or has expired.
    Leases {
        leases: Vec<Option<LeaseStatus>>,
        revision: Revision,
    },
    ReadIndex(u64),
    /// Like `ReadIndex`, with the group's time. A leader sends this once it knows that time, and has
    /// deleted the keys whose deadlines passed before its term.
    TimedReadIndex(u64, Moment),
    Status(Arc<Status>),
    Bootstrap(Bytes),
    /// The id of the new member, and the encoded record of how the group was founded.
    Join {
        node: NodeId,
        bootstrap: Bytes,
    },
    Members(Vec<Member>),
    ChangeMembers,
    MoveLeader,
    Events(Vec<RecentEvent>),
    BackupChunk(Bytes),
    /// The answer to the `Backup` request after the last chunk.
    BackupEnd(Arc<BackupInfo>),
    /// The member profiles (id, name, client addresses) that the answering member knows, including its own.
    Profiles(Vec<MemberProfile>),
    GroupName(String),
    #[cfg(feature = "node")]
    Located(Arc<Located>),
    /// `None` if the leader is not a replica.
    Autopilot(Option<Arc<AutopilotStatus>>),
    Refound,
    Auth(Arc<AuthResponse>),
    Load(Arc<MemberLoad>),
    /// `None` if the group has no anchor, or the request had `save`.
    Anchor(Option<Arc<AnchorStatus>>),
    RevisionMarks(Vec<RevisionMark>),
    Saves(Arc<SavesAnswer>),
    GroupTime(Moment),
}

/// A transaction without writes, and how fresh its result must be.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Query {
    pub(crate) txn: TxnOp,
    pub(crate) consistency: Consistency,
    /// The read must see at least this revision, even if it is serializable. A client sets this to the newest revision
    /// that it has seen, so that its reads never go back in time.
    pub(crate) revision_min: Option<Revision>,
}

/// The id of a cursor (one watch) in a watch stream (all watches of a client). An id is never reused within a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct CursorId(pub(crate) u64);

/// One call of a watch stream. The stream carries all watches of a client, and each watch is a `Cursor`.
///
/// The node keeps the cursors of a stream as long as the connection lives, so that a call carries only the cursors that
/// have changed. These rules make sure that no event is lost when calls or answers are lost, late or repeated:
///
/// - Each answer has a number. `after` is the number of the last answer that the client has received. If the node has
///   sent a newer answer, that answer was lost, and the node resends the events in it.
/// - With `after` = 0 the client starts the stream again, with all its cursors. It has to do so if the node does not
///   know the stream.
/// - `call` numbers the calls, from 1. The node ignores a call that arrives after a later call, because its `after` is
///   outdated. Otherwise the node would assume that its latest answer was lost, and reuse that answer's number for
///   different events.
/// - The node may *push* steps to a call that changes no cursors, and keep the call waiting. They are
///   numbered and resent like answers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct WatchRequest {
    pub(crate) stream: u64,
    pub(crate) call: u64,
    pub(crate) after: u64,
    pub(crate) added: Vec<(CursorId, Cursor)>,
    pub(crate) removed: Vec<CursorId>,
    pub(crate) wait: Duration,
    pub(crate) bytes_max: u32,
    pub(crate) pushes: Option<PushSink>,
}

/// A watch: the range, and the position of the next event to deliver.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Cursor {
    pub(crate) range: KeyRange,
    pub(crate) next: Position,
    pub(crate) puts: bool,
    pub(crate) deletes: bool,
    pub(crate) prev: bool,
}

/// A position in history: a revision, and the number of a change within it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) revision: Revision,
    pub(crate) sub: u32,
}

/// The answer to a [`WatchRequest`].
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum WatchResponse {
    /// The updates of the cursors that have events. All other cursors have seen everything up to `progress`.
    Step { number: u64, progress: Revision, updates: Vec<(CursorId, CursorUpdate)> },
    /// The node does not know the stream. The client has to start it again.
    UnknownStream,
}

/// What a watch answer reports for one cursor (one watch): new events, or that the cursor has ended.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CursorUpdate {
    /// Events, oldest first, and the new position of the cursor. If `fragment` is set, the last revision is incomplete,
    /// and continues in the next answer.
    Changes { changes: Vec<Changes>, next: Position, fragment: bool },
    /// The cursor has ended, because history was compacted past it, or the caller may not read its range. The node has
    /// removed it.
    Ended(Reason),
}

impl Position {
    /// The position of the first change of a revision.
    pub(crate) const fn start_of(revision: Revision) -> Self {
        Self { revision, sub: 0 }
    }
}

impl Request {
    /// Whether the request may change the replicated state. Such a request may have taken effect even if it returns an
    /// error.
    pub(crate) fn is_write(&self) -> bool {
        match self {
            Self::Auth(request) => matches!(**request, AuthRequest::ChangePassword { .. }),
            _ => matches!(self, Self::Propose { .. } | Self::ChangeMembers { .. }),
        }
    }

    /// Whether the request and its answer are small enough to be batched with other requests in one call. That is true
    /// for a read of one key, a forwarded write that returns no values and few keys, or a renewal of a few leases.
    pub(crate) fn is_small(&self) -> bool {
        match self {
            Self::Query(query) => query.txn.as_get().is_some(),
            Self::KeepAlive { leases, .. } => leases.len() <= FEW_LEASES,
            // A client batches its own writes before they become a request.
            Self::Propose { proposals, forwarded: true } => {
                proposals.iter().all(EncodedProposal::has_small_answer)
            }
            _ => false,
        }
    }

    /// The approximate size of a [small](Self::is_small) request.
    pub(crate) fn small_bytes(&self) -> usize {
        match self {
            Self::Query(query) => query.txn.as_get().map_or(0, |get| get.key.len()),
            Self::KeepAlive { leases, .. } => leases.len() * size_of::<LeaseId>(),
            Self::Propose { proposals, .. } => {
                proposals.iter().map(EncodedProposal::call_bytes).sum()
            }
            _ => 0,
        }
    }

    /// The name of the request in traces.
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Propose { .. } => "propose",
            Self::Query(_) => "query",
            Self::Queries(_) => "queries",
            Self::Watch(_) => "watch",
            Self::KeepAlive { .. } => "keep alive",
            Self::Leases { .. } => "leases",
            Self::ReadIndex => "read index",
            Self::Status => "status",
            Self::Bootstrap(_) => "bootstrap",
            Self::Join { .. } => "join",
            Self::Members { .. } => "members",
            Self::ChangeMembers { .. } => "change",
            Self::MoveLeader { .. } => "move leader",
            Self::Events => "events",
            Self::Backup { .. } => "backup",
            Self::Introduce(_) => "introduce",
            Self::GroupName => "group name",
            #[cfg(feature = "node")]
            Self::Locate(_) => "locate",
            Self::Autopilot { .. } => "autopilot",
            Self::Refound => "refound",
            Self::Load => "load",
            Self::Anchor { .. } => "anchor",
            Self::RevisionMarks => "revision marks",
            Self::Saves(_) => "saves",
            Self::GroupTime => "group time",
            Self::Auth(_) => "auth",
        }
    }

    /// The `origin` (write id) of the proposal, if the request consists of exactly one proposal.
    pub(crate) fn origin(&self) -> Option<RequestOrigin> {
        match self {
            Self::Propose { proposals, .. } if proposals.len() == 1 => proposals[0].origin(),
            _ => None,
        }
    }

    /// Whether only a member, or a node that is about to become one, may send the request.
    #[cfg(feature = "node")]
    pub(crate) fn is_members_only(&self) -> bool {
        if let Self::Auth(request) = self {
            return **request == AuthRequest::Login(auth::LoginRequest::Replica);
        }
        matches!(
            self,
            Self::Bootstrap(_)
                | Self::Join { .. }
                | Self::ReadIndex
                | Self::Saves(_)
                | Self::Introduce(_)
                | Self::Locate(_)
        )
    }
}

impl TxnOp {
    /// A transaction with a single operation and no conditions.
    pub(crate) fn single(op: OpKind) -> Self {
        Self { when: Vec::new(), then: vec![Op(op)], otherwise: Vec::new() }
    }

    /// Returns the `GetOp` if the transaction consists of a single get without conditions, otherwise `None`.
    pub(crate) fn as_get(&self) -> Option<&GetOp> {
        match (&self.when[..], &self.then[..], &self.otherwise[..]) {
            ([], [Op(OpKind::Get(get))], []) => Some(get),
            _ => None,
        }
    }

    /// Whether the transaction cannot change a key, whichever branch is carried out.
    pub(crate) fn is_read_only(&self) -> bool {
        self.operations().all(|op| match &op.0 {
            OpKind::Put(_) | OpKind::Delete(_) => false,
            OpKind::Get(_) | OpKind::Range(_) => true,
            OpKind::Txn(txn) => txn.is_read_only(),
        })
    }

    /// The operations of both branches, without those of nested transactions.
    pub(crate) fn operations(&self) -> impl Iterator<Item = &Op> {
        self.then.iter().chain(&self.otherwise)
    }

    /// Applies `edit` to the puts of all branches, nested ones too.
    pub(crate) fn edit_puts(&mut self, edit: &mut dyn FnMut(&mut PutOp)) {
        for op in self.then.iter_mut().chain(&mut self.otherwise) {
            match &mut op.0 {
                OpKind::Put(put) => edit(put),
                OpKind::Txn(nested) => nested.edit_puts(edit),
                OpKind::Get(_) | OpKind::Delete(_) | OpKind::Range(_) => {}
            }
        }
    }
}

/// The request of a node to join the group.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Join {
    /// The address at which the other members reach the node.
    pub(crate) address: String,
    /// A random number that identifies the node's data directory. If the node repeats its request, the group recognizes
    /// it by this number, and assigns the same member id as before.
    pub(crate) incarnation: u64,
    /// The expected name of the group; empty if any name is accepted.
    pub(crate) name: String,
    /// The node's heartbeat interval, which must equal the group's heartbeat interval.
    pub(crate) heartbeat: Duration,
}

/// A change of the group's members. If a client repeats the request, the group makes the change only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    /// Make a learner a voter.
    Promote(NodeId),
    /// Remove a voter or learner from the group.
    Remove(NodeId),
    /// Remove `old` and make `new` a voter, in one step. If `new` is `None`, the group's only learner becomes a voter.
    Replace { old: NodeId, new: Option<NodeId> },
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{LeaseId, Op, Revision};

    #[test]
    fn only_forwarded_writes_with_small_answers_can_be_batched() {
        let propose = |command: Command, forwarded| {
            Request::Propose { proposals: vec![command.into(); 3], forwarded }.is_small()
        };
        let txn = |op: Op| Command::Txn(TxnOp::single(op.0));
        let small = |op: Op| propose(txn(op), true);
        assert!(small(Op::put("k", vec![0; 16 << 10])) && small(Op::delete("k")));
        assert!(!small(Op::put("k", "v").prev()) && !small(Op::delete("k").prev()));
        assert!(!small(Op::get("k")) && !small(Op::range("a".."b")));
        assert!(small(Op::put("k", "v").lease(LeaseId::from(7))));
        assert!(!small(Op::txn([], [Op::get("k")], [])) && small(Op::txn([], [], [])));
        assert!(!propose(Command::Compact(Revision::from(1)), true));
        assert!(!propose(txn(Op::put("k", "v")), false), "the client has batched it");
    }
}
