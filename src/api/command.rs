//! The commands in the log, and the ids that identify the writes of clients.

use super::auth::{PolicyChange, TokenChange};
use super::level::Level;
use crate::types::{LeaseId, Moment, OpKind, Revision, TxnOp};
use std::time::Duration;

/// The version of the encoding of [`Proposal`]. To add a field, append it to the encoding and increase this number.
pub(super) const PROPOSAL_VERSION: u8 = 1;

/// A command for the log. If it has an `origin`, which identifies a client's write, the state machine applies it only
/// once, even if the client sends it again.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Proposal {
    pub(crate) origin: Option<RequestOrigin>,
    pub(crate) command: Command,
}

/// Identifies a write of a client. If the client sends it again, the group recognizes it, and applies it only once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestOrigin {
    /// The client's id, which the group has assigned in its answer to [`Command::Register`].
    pub(crate) client: u64,
    pub(crate) sequence: u64,
    /// The client no longer waits for any of its writes with a `sequence` below this number, so the group can discard
    /// the stored answers to those writes.
    pub(crate) lowest_outstanding: u64,
    /// Whether an earlier attempt of this write may have been applied. If so, the leader accepts this retry even while
    /// it refuses new writes for lack of storage space. The retry has to go through the log for the client to get the
    /// stored answer of the earlier attempt.
    pub(crate) again: bool,
}

impl RequestOrigin {
    /// The largest valid `sequence`. No correct client sends this many writes.
    const SEQUENCE_MAX: u64 = 1 << 62;

    /// Whether `sequence` and `lowest_outstanding` have values that a correct client can send.
    pub(crate) fn is_possible(&self) -> bool {
        let Self { sequence, lowest_outstanding, .. } = *self;
        (1..=sequence).contains(&lowest_outstanding) && sequence <= Self::SEQUENCE_MAX
    }
}

/// Formats the id of the write for traces. Every process that handles the write prints the same id.
impl std::fmt::Display for RequestOrigin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}-{}", self.client, self.sequence)
    }
}

/// A command in the log.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Command {
    /// A write of keys. A single put is a transaction without conditions.
    Txn(TxnOp),
    /// Create a lease. If `id` is `None`, the group chooses the id.
    Grant { id: Option<LeaseId>, ttl: Duration },
    /// End a lease, and delete its keys.
    Revoke(LeaseId),
    /// End leases that the leader of `deciding_term` has found expired. The command has no effect if it enters the log
    /// in another term: a leader that was paused after its decision must not end leases that its successor has renewed.
    /// A member never forwards this command.
    Expire { deciding_term: u64, leases: Vec<LeaseId> },
    /// Remove the history before a revision.
    Compact(Revision),
    /// A clock tick for automatic compaction. The leader proposes [`HISTORY_TICKS`] ticks per history retention period.
    /// Applying a tick removes the history that is more than `HISTORY_TICKS` ticks old.
    ///
    /// The tick has no effect unless it enters the log in `deciding_term`, the term of the proposing leader, because a
    /// new leader restarts the timer. A member never forwards this command.
    HistoryTick { deciding_term: u64 },
    /// Assign an id to a client, so that the group can deduplicate the client's retried writes.
    Register,
    /// A clock tick for forgetting idle clients. The leader proposes it ten times per `limits::CLIENT_IDLE`. Applying
    /// it removes the deduplication state of clients that have not written for more than `CLIENT_TICKS` ticks.
    ///
    /// The tick has no effect unless it enters the log in `deciding_term`, the term of the proposing leader. A member
    /// never forwards this command.
    ClientTick { deciding_term: u64 },
    /// Raise or clear the alarm that the group has no space left. While it is raised, commands that need space are
    /// refused. The leader raises the alarm when its stored data reaches the quota, or its disk is nearly full. A
    /// member never forwards this command.
    SpaceAlarm { is_raised: bool },
    /// From this entry on, the group uses the log, storage and message formats of this [level](super::level). The
    /// leader proposes the command when all members support the level. A member never forwards this command.
    RaiseLevel { level: Level },
    /// Change the users and roles, or switch authentication on or off.
    Policy(Box<PolicyChange>),
    /// Add a token, or note that tokens are in use.
    Tokens(Box<TokenChange>),
    /// A clock tick for ending idle tokens. It has no effect unless it enters the log in `deciding_term`, the term of
    /// the proposing leader. A member never forwards this command.
    TokenTick { deciding_term: u64 },
    /// Store the leader's clock of the leases, and deadlines on that clock. A member never forwards this command.
    LeaseTick(LeaseTick),
    /// Delete the keys whose deadlines are at or before `time`, which the group's time has reached. The command deletes
    /// at most `keys_max` of them, so that other writes get their turn. A member never forwards this command.
    ExpireKeys { time: Moment, keys_max: u32 },
}

/// What a later leader needs to continue the time of long leases, instead of starting it again.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LeaseTick {
    /// The tick has no effect if it enters the log in another term. A later leader may have renewed the leases.
    pub(crate) deciding_term: u64,
    /// The reading of the clock.
    pub(crate) time: Duration,
    /// How many grants the leader had applied. The tick does not change a lease of a later grant, which has only the
    /// same id as the lease that the leader meant.
    pub(crate) grants: u64,
    /// The new deadlines. `None` removes the deadline of a lease.
    pub(crate) deadlines: Vec<(LeaseId, Option<Duration>)>,
}

/// The number of `HistoryTick` commands that the leader proposes, evenly spaced, during the history's retention time.
pub(crate) const HISTORY_TICKS: usize = 10;
/// The group removes the deduplication state of a client after more than this many `ClientTick`s without a write.
pub(crate) const CLIENT_TICKS: u64 = 10;

impl Command {
    /// Calls `visit` for each lease that the command would attach keys to, or would grant with a caller-chosen id.
    pub(crate) fn each_named_lease(&self, visit: &mut impl FnMut(LeaseId)) {
        fn of_txn(txn: &TxnOp, visit: &mut impl FnMut(LeaseId)) {
            for op in txn.operations() {
                match &op.0 {
                    OpKind::Put(put) => put.lease.into_iter().for_each(&mut *visit),
                    OpKind::Txn(nested) => of_txn(nested, visit),
                    OpKind::Get(_) | OpKind::Delete(_) | OpKind::Range(_) => {}
                }
            }
        }
        match self {
            Self::Txn(txn) => of_txn(txn, visit),
            // Visit this id too: if an expired lease is granted again, its pending expiry must not end the new lease.
            Self::Grant { id: Some(id), .. } => visit(*id),
            _ => {}
        }
    }

    /// Whether the command may put a key or create a lease. The group refuses such commands while it has no space.
    pub(crate) fn needs_space(&self) -> bool {
        match self {
            Self::Txn(txn) => may_put(txn),
            Self::Grant { .. } => true,
            Self::Revoke(_)
            | Self::Expire { .. }
            | Self::Compact(_)
            | Self::Register
            | Self::HistoryTick { .. }
            | Self::ClientTick { .. }
            | Self::SpaceAlarm { .. }
            | Self::RaiseLevel { .. }
            | Self::Policy(_)
            | Self::Tokens(_)
            | Self::TokenTick { .. }
            | Self::LeaseTick(_)
            | Self::ExpireKeys { .. } => false,
        }
    }
}

/// Whether a branch of the transaction puts a key.
fn may_put(txn: &TxnOp) -> bool {
    txn.operations().any(|op| match &op.0 {
        OpKind::Put(_) => true,
        OpKind::Txn(nested) => may_put(nested),
        OpKind::Get(_) | OpKind::Delete(_) | OpKind::Range(_) => false,
    })
}

impl From<Command> for Proposal {
    fn from(command: Command) -> Self {
        Self { origin: None, command }
    }
}
