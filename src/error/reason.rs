//! The [`Reason`] of an error, and its class, the [`ErrorKind`].

use super::auth::{LoginRefusal, MissingRight, PolicyRefusal};
use crate::types::{LeaseId, NodeId, Revision};
use std::time::Duration;

/// The class of an [`Error`](crate::Error). Errors of one class need the same reaction from the application.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::ErrorKind;
///
/// let unknown = client.lease_revoke(7.into()).await.unwrap_err();
/// assert_eq!(unknown.kind(), ErrorKind::NotFound);
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// A key, a value, a transaction or an argument is invalid. Correct the call.
    InvalidInput,
    /// The call names something that does not exist.
    NotFound,
    /// The call would create something that exists already, or it lost a race with another client.
    Conflict,
    /// The requested revision is not in the group's history: it was compacted away, or does not exist yet.
    Compacted,
    /// A session (a lease that the client renews in the background) is lost, with all keys, locks and leaderships that
    /// depended on it. A call that names an expired lease fails with [`NotFound`](Self::NotFound) instead.
    LeaseExpired,
    /// There are too many requests at once. Call again later, or ask for less.
    Overloaded,
    /// The group has no space for more data. Delete keys, compact history, or give the group a larger quota.
    NoSpace,
    /// There is no quorum or no leader, or no endpoint answers.
    Unavailable,
    /// The deadline passed before an answer came. A write may have happened or not.
    Timeout,
    /// The peer belongs to another group, is not the expected member, or speaks another protocol version.
    WrongGroup,
    /// One side does not trust the certificate of the other, or the group does not know the caller's user. Correct the
    /// certificate, the trusted authorities or the credentials.
    Unauthenticated,
    /// A stored value does not decode as the requested type, or a value to be written could not be read back.
    Codec,
    /// The disk failed, the data directory is in use, or it holds data that this version cannot
    /// read.
    Storage,
    /// The node or client was shut down.
    Closed,
    /// A closure or future that the application passed to the call has returned an error.
    Work,
    /// The caller's user lacks a permission. The call has changed nothing.
    PermissionDenied,
    /// The change is in force, but it would not outlive the loss of all replicas.
    NotSaved,
}

/// The reason of an [`Error`](crate::Error), with details.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::Reason;
///
/// let error = client.put("", "a value without a key").await.unwrap_err();
/// assert_eq!(*error.reason(), Reason::EmptyKey);
/// assert!(!error.is_retryable() && !error.may_have_applied());
/// assert_eq!(error.to_string(), "a key has at least one byte");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// The key is empty. A key must have at least one byte.
    EmptyKey,
    /// The key is too long.
    KeyTooLong {
        /// Its length in bytes.
        actual: u64,
        /// The length limit of a key, in bytes.
        limit: u64,
    },
    /// The key begins with a zero byte. Such keys are reserved for the group itself.
    ReservedKey,
    /// The key range is empty, because its end is not greater than its start.
    EmptyRange,
    /// The value is too large.
    ValueTooLarge {
        /// Its length in bytes.
        actual: u64,
        /// The size limit of a value, in bytes.
        limit: u64,
    },
    /// The request is too large.
    RequestTooLarge {
        /// Its size in bytes.
        actual: u64,
        /// The size limit of a request, in bytes.
        limit: u64,
    },
    /// The transaction would delete too many keys. Delete them in several steps.
    TooManyKeys {
        /// The maximum number of keys that a transaction may delete.
        limit: u64,
    },
    /// The comparisons and range reads of a writing transaction would examine too many keys. Read the keys in a
    /// separate request, and let the transaction compare only their revisions.
    TooManyKeysRead {
        /// The maximum number of keys that a write may examine.
        limit: u64,
    },
    /// The transaction has too many comparisons or operations.
    TooManyOperations {
        /// The number of comparisons or operations in the transaction.
        actual: u64,
        /// The maximum number that a transaction may have.
        limit: u64,
    },
    /// Two operations of the transaction would change the same key. A key can change only once per revision.
    DuplicateKey,
    /// A put has both the option `ignore_value` and a non-empty value.
    ValueProvided,
    /// A put has both the option `ignore_lease` and a lease.
    LeaseProvided,
    /// The time to live is too short: the lease would expire during a change of leader.
    TtlTooSmall {
        /// The shortest time to live that this group grants. It is shorter for a session than for a plain lease.
        floor: Duration,
    },
    /// The time to live is longer than 100 years.
    TtlTooLarge,
    /// The address is not `host:port`, or the node cannot listen on it.
    BadAddress {
        /// The address, and what is wrong with it.
        detail: String,
    },
    /// The list of members is not valid.
    BadMembers {
        /// What is wrong with it.
        detail: String,
    },
    /// An option has an invalid value.
    BadOption {
        /// The option, and what is wrong with it.
        detail: String,
    },
    /// The address is not loopback, and neither TLS nor [`plaintext`](crate::ClientBuilder::plaintext) was chosen.
    PlaintextRefused {
        /// The address.
        address: String,
    },
    /// One side of a connection does not trust the other. A certificate is missing, has expired or comes from an
    /// untrusted authority, or a client certificate was presented where a member certificate is required.
    Untrusted {
        /// The address, and what is wrong.
        detail: String,
    },
    /// A put has the option `ignore_value` or `ignore_lease`, but the key does not exist.
    KeyNotFound,
    /// The lease is unknown, revoked or expired.
    LeaseNotFound {
        /// The lease.
        lease: LeaseId,
    },
    /// The transaction would attach more keys to the lease than allowed. The count includes keys that the same
    /// transaction detaches from the lease or deletes.
    LeaseFull {
        /// The lease.
        lease: LeaseId,
        /// The maximum number of keys that can be attached to one lease.
        limit: u64,
    },
    /// A lease with this id exists already.
    LeaseExists {
        /// The lease.
        lease: LeaseId,
    },
    /// The requested revision was removed from the history by a compaction.
    Compacted {
        /// The oldest revision that is still available to reads and watches.
        at: Revision,
    },
    /// The group has not reached this revision yet.
    FutureRevision {
        /// The current revision.
        current: Revision,
    },
    /// The client could not renew the lease of its session in time, so the session counts as lost. Also returned if the
    /// session was closed or revoked, or if another client has deleted the key of a lock or of an election's leader.
    SessionLost,
    /// The group has used up its storage quota, or the disk of its leader is nearly full. Deletes, compactions and
    /// reads still work.
    NoSpace,
    /// The node has reached its limit of waiting requests.
    TooManyRequests,
    /// The answer is too large for one response. Ask for less in one call.
    ResultTooLarge {
        /// The size limit of one response, in bytes.
        limit: u64,
    },
    /// The group has no leader at the moment.
    NoLeader,
    /// The contacted member is not the leader, and may not forward this request to the leader.
    NotLeader {
        /// The leader, if the member knows it.
        leader: Option<NodeId>,
    },
    /// The leader changed while the request was being processed.
    LeaderChanged,
    /// The peer cannot be reached.
    Unreachable {
        /// Its address, and why it cannot be reached.
        detail: String,
    },
    /// The node is starting, and does not answer requests yet.
    Starting,
    /// The group registers each client in order to recognize its retried writes, and has dropped the registration of
    /// this client. Either the client has not written for an hour, or the group was restored from a backup. The client
    /// registers again with its next write. Earlier writes that got no answer may have been applied.
    ClientForgotten,
    /// A delayed duplicate of a write reached the group after the client had reported that it no longer waits for that
    /// write. The group does not apply the duplicate. The client handles this error itself.
    AlreadyAnswered,
    /// The write was applied, but its answer was lost on the way to the client. The group normally stores an answer so
    /// that a retry can get it, but this answer exceeded 16 KiB, or too many were stored already. Read the keys to see
    /// what the write did.
    AnswerNotKept {
        /// The revision of the write.
        revision: Revision,
    },
    /// This client, or all clients together, have too many writes in flight. The number is limited, because the group
    /// stores the answer to each of these writes in case the client retries.
    TooManyOutstanding {
        /// The maximum number of writes that one client may have in flight.
        limit: u64,
    },
    /// The group registers each client in order to recognize its retried writes, and has reached its limit of
    /// registered clients. An unregistered client can still write, but does not retry a write whose answer is lost.
    TooManyClients {
        /// The maximum number of registered clients.
        limit: u64,
    },
    /// The deadline passed before an answer came.
    DeadlinePassed {
        /// How long the call waited.
        waited: Duration,
    },
    /// The connection broke before the answer came.
    ConnectionLost,
    /// The peer or the data directory belongs to another group.
    GroupMismatch,
    /// The peer or the data directory has a different member id than expected.
    NodeMismatch {
        /// The member that was found.
        actual: NodeId,
        /// The member that was expected.
        expected: NodeId,
    },
    /// The node has the id of a member, but not the data directory with which that member joined: the data was lost or
    /// replaced. The node has to join as a new member.
    IncarnationRefused {
        /// The id of the member.
        node: NodeId,
    },
    /// The member was removed from the group. It can join again as a new member, with an empty directory.
    MemberRemoved {
        /// The id of the member.
        node: NodeId,
    },
    /// The group has no member with this id.
    MemberNotFound {
        /// The id.
        node: NodeId,
    },
    /// The member cannot become a voter yet, because it lacks too many log entries or does not answer. Call again
    /// later.
    NotCaughtUp {
        /// The id of the member.
        node: NodeId,
        /// How many entries it lacks; `None` if the leader has had no answer from it.
        behind: Option<u64>,
    },
    /// Another membership change is in progress. Call again when it is finished.
    MembersAreChanging,
    /// The leader refused a membership change, because the voters that are reachable now would not be a majority after
    /// the change, and the group would become unavailable.
    QuorumAtRisk {
        /// How many voters are reachable, and how many voters the group would have after the change.
        detail: String,
    },
    /// The nodes that form a new group do not agree about its initial members.
    FoundersDiffer {
        /// How the nodes disagree.
        detail: String,
    },
    /// Two members have different heartbeat intervals or election timeouts. They refuse to connect to each other,
    /// because they would disagree about when a lease expires.
    TimingDiffers,
    /// The bytes of a message or record cannot be decoded.
    Malformed {
        /// The kind of message or record that was expected.
        what: String,
    },
    /// A stored value does not decode as the requested type, or a value to be written could not be read back.
    WrongType {
        /// The key, and what is wrong.
        detail: String,
    },
    /// A disk operation failed. If the disk is full, the error message begins with "disk full", and names the file and
    /// the space that is left.
    DiskFailed {
        /// The operation that failed.
        detail: String,
    },
    /// Data on the disk has changed since it was written.
    ///
    /// The error message says whether the member can repair the damage. Repair is possible if only the state (the
    /// applied data) is damaged and the group has other members. In that case restart the member: it fetches the state
    /// from another member before it serves requests.
    ///
    /// If the log is damaged, or there is no other member, acknowledged writes may be lost.
    /// [Replace](crate::Client::replace_member) the member, or restore a backup.
    Corrupt {
        /// What is damaged, and where.
        detail: String,
    },
    /// The data has a format that this version cannot read. It was written by another version of quorate, or with
    /// another version of LMDB.
    UnreadableFormat {
        /// The format that was found.
        detail: String,
    },
    /// Another node has the data directory open, in this process or in another.
    AlreadyOpen {
        /// The directory.
        path: String,
    },
    /// The backup is damaged.
    BackupDamaged {
        /// The byte at which the damage begins.
        offset: u64,
        /// What is wrong, and where: the byte offset, and the table and row if the damage is inside a row.
        detail: String,
    },
    /// A backup cannot be restored into a directory that has data of a member. The error message names the member's
    /// file that was found. Unrelated files in the directory are allowed.
    FolderNotEmpty {
        /// The directory.
        path: String,
    },
    /// A restore into this directory was interrupted. Restore the backup again.
    RestoreInterrupted {
        /// The directory.
        path: String,
    },
    /// This member has stopped, because its state differs from that of a majority at the same log index. Its memory or
    /// disk has failed, or there is a bug. Restart the member: it then fetches the state from another member.
    StateDiffers {
        /// The log index at which the states were compared.
        index: u64,
        /// The hash of this member's state at that index.
        own: u128,
        /// The hash of the majority's state at that index.
        others: u128,
    },
    /// A member has aborted sending its state to another member (as a snapshot, or to repair damage), because the
    /// transfer took too long. The time is limited because the sender's state file and log keep growing during a
    /// transfer, and could fill its disk. The transfer starts again.
    ///
    /// There are two causes. Either the transfer ran at less than an eighth of the sender's
    /// [`snapshot_rate`](crate::NodeBuilder::snapshot_rate): lower that rate if the connection cannot carry more. Or
    /// the sender's state file grew by a quarter of the free space during the transfer: raise the rate, or give the
    /// file more space.
    TransferTooSlow {
        /// How many bytes had arrived.
        bytes: u64,
        /// How long the transfer had taken.
        took: Duration,
    },
    /// An internal check failed, and stopped the node. This is a bug in quorate: please report it.
    AssertionFailed {
        /// The message of the check that failed.
        detail: String,
    },
    /// The node or client was shut down.
    Closed,
    /// The peer has a newer version, and sent a reason that this version does not know.
    Unrecognized {
        /// The peer's error message.
        text: String,
    },
    /// Two nodes support no common version of the message and storage formats (format level). One of the nodes runs a
    /// version of quorate that is too old for the group.
    VersionsDiffer {
        /// The format levels of both nodes, and which node needs the upgrade.
        detail: String,
    },
    /// The application's [closure or future](crate::Work) failed. Its error is the [`source`](std::error::Error::source),
    /// and [`Error::downcast`](crate::Error::downcast) gives it back.
    WorkFailed,
    /// The caller lacks a right that the call needs. The call has changed nothing.
    PermissionDenied {
        /// The caller's user; `None` for an anonymous caller.
        user: Option<String>,
        /// What the user lacks.
        needs: MissingRight,
    },
    /// Authentication is on, and the group does not know the caller's user.
    Unauthenticated {
        /// Why not.
        cause: LoginRefusal,
    },
    /// A request about users and roles does not fit the present policy. It has changed nothing.
    PolicyRefused {
        /// Why not.
        cause: PolicyRefusal,
    },
    /// Authentication was switched on while the write was on its way, so the log entry did not name its caller, and had
    /// no effect. The client sends the write again by itself.
    CallerMissing,
    /// A condition that the closure of a transaction has [required](crate::client::Transaction::require) is false. The
    /// transaction has changed nothing.
    ConditionFailed,
    /// The application's [check](crate::recipes::config::ConfigBuilder::validate) of a configuration has refused a
    /// value, or a [derived value](crate::recipes::Config::map) cannot be built from it, or a
    /// [counter](crate::recipes::counter) would overflow. The value has no effect.
    ValueRefused {
        /// The key, and the application's explanation.
        detail: String,
    },
    /// The [history](crate::recipes::Config::history) of a configuration has no value of this revision. The revision
    /// did not write a good value of that key, or newer values have displaced it.
    NotInHistory {
        /// The revision that was asked for.
        revision: Revision,
    },
    /// With this write, the group's data would exceed the [limit](crate::admin::AnchorUsage) of its anchor.
    TooLargeToSave,
    /// A recovered group has replaced this one between a write and the request to
    /// [save](crate::Client::saved) it. Read whether the write is still there.
    GroupReplaced,
    /// The change is in force, but the group's [anchor](crate::_docs::anchor) does not have it. The
    /// Raft leader saves it as soon as the cause has ended.
    NotSaved {
        /// A revision with which [`Client::saved`](crate::Client::saved) waits for the change.
        revision: Revision,
        /// Whether the data exceeds the anchor's limit. Otherwise the store fails, or is slow.
        is_too_large: bool,
        /// The cause, with the next step.
        cause: String,
    },
    /// The group's [anchor](crate::_docs::anchor) could not save until the timeout. So the leader
    /// has not taken the write, or the read would have shown a change that is not saved.
    /// [`Client::unsaved`](crate::Client::unsaved) and serializable reads work nevertheless.
    AnchorAway {
        /// The cause, with the next step.
        cause: String,
    },
    /// The group cannot store a deadline yet, because a member runs 0.2, holds the format level, or
    /// has not answered since the upgrade. A [duration](crate::Expiry::After) works nevertheless.
    DeadlinesNotSupported,
    /// The stored setting expires, and the call was not told whether the new value expires too: see
    /// [`Config::with_expiry`](crate::recipes::Config::with_expiry).
    KeyExpires,
}

impl Reason {
    /// Whether the leader has answered, and its anchor is the cause.
    pub(crate) fn is_of_anchor(&self) -> bool {
        matches!(self, Self::NotSaved { .. } | Self::AnchorAway { .. })
    }

    /// Whether this error concerns the client id or the caller of a write. The state machine returns these errors when
    /// it applies a command, so they prove that the command is in the log.
    pub(crate) fn is_of_clients(&self) -> bool {
        matches!(
            self,
            Self::ClientForgotten
                | Self::AlreadyAnswered
                | Self::AnswerNotKept { .. }
                | Self::TooManyOutstanding { .. }
                | Self::TooManyClients { .. }
                | Self::CallerMissing
        )
    }

    /// Whether the caller was refused because it is unknown, or lacks a right.
    pub(crate) fn is_denial(&self) -> bool {
        matches!(self, Self::PermissionDenied { .. } | Self::Unauthenticated { .. })
    }

    pub(super) fn kind(&self) -> ErrorKind {
        match self {
            Self::EmptyKey
            | Self::KeyTooLong { .. }
            | Self::ReservedKey
            | Self::EmptyRange
            | Self::ValueTooLarge { .. }
            | Self::RequestTooLarge { .. }
            | Self::TooManyOperations { .. }
            | Self::TooManyKeys { .. }
            | Self::TooManyKeysRead { .. }
            | Self::LeaseFull { .. }
            | Self::ResultTooLarge { .. }
            | Self::AnswerNotKept { .. }
            | Self::DuplicateKey
            | Self::ValueProvided
            | Self::LeaseProvided
            | Self::TtlTooSmall { .. }
            | Self::TtlTooLarge
            | Self::DeadlinesNotSupported
            | Self::KeyExpires
            | Self::BadAddress { .. }
            | Self::BadMembers { .. }
            | Self::BadOption { .. }
            | Self::QuorumAtRisk { .. }
            | Self::FolderNotEmpty { .. }
            | Self::ValueRefused { .. }
            | Self::PlaintextRefused { .. } => ErrorKind::InvalidInput,
            Self::KeyNotFound
            | Self::LeaseNotFound { .. }
            | Self::MemberNotFound { .. }
            | Self::NotInHistory { .. } => ErrorKind::NotFound,
            Self::LeaseExists { .. }
            | Self::AlreadyAnswered
            | Self::ConditionFailed
            | Self::GroupReplaced => ErrorKind::Conflict,
            Self::Compacted { .. } | Self::FutureRevision { .. } => ErrorKind::Compacted,
            Self::SessionLost => ErrorKind::LeaseExpired,
            Self::NoSpace | Self::TooLargeToSave => ErrorKind::NoSpace,
            Self::TooManyRequests
            | Self::TooManyOutstanding { .. }
            | Self::TooManyClients { .. } => ErrorKind::Overloaded,
            Self::NoLeader
            | Self::NotLeader { .. }
            | Self::LeaderChanged
            | Self::Unreachable { .. }
            | Self::Starting
            | Self::NotCaughtUp { .. }
            | Self::MembersAreChanging
            | Self::CallerMissing
            | Self::TransferTooSlow { .. }
            | Self::Unrecognized { .. } => ErrorKind::Unavailable,
            Self::DeadlinePassed { .. }
            | Self::ConnectionLost
            | Self::ClientForgotten
            | Self::AnchorAway { .. } => ErrorKind::Timeout,
            Self::GroupMismatch
            | Self::NodeMismatch { .. }
            | Self::IncarnationRefused { .. }
            | Self::MemberRemoved { .. }
            | Self::FoundersDiffer { .. }
            | Self::TimingDiffers
            | Self::VersionsDiffer { .. }
            | Self::Malformed { .. } => ErrorKind::WrongGroup,
            Self::Untrusted { .. } | Self::Unauthenticated { .. } => ErrorKind::Unauthenticated,
            Self::PermissionDenied { .. } => ErrorKind::PermissionDenied,
            Self::PolicyRefused { cause } => match cause {
                PolicyRefusal::UserNotFound
                | PolicyRefusal::RoleNotFound
                | PolicyRefusal::IssuerNotFound
                | PolicyRefusal::RoleNotGranted
                | PolicyRefusal::PermissionNotGranted => ErrorKind::NotFound,
                PolicyRefusal::UserExists
                | PolicyRefusal::RoleExists
                | PolicyRefusal::NameTaken => ErrorKind::Conflict,
                _ => ErrorKind::InvalidInput,
            },
            Self::WrongType { .. } => ErrorKind::Codec,
            Self::DiskFailed { .. }
            | Self::Corrupt { .. }
            | Self::UnreadableFormat { .. }
            | Self::BackupDamaged { .. }
            | Self::RestoreInterrupted { .. }
            | Self::AlreadyOpen { .. }
            | Self::StateDiffers { .. }
            | Self::AssertionFailed { .. } => ErrorKind::Storage,
            Self::NotSaved { .. } => ErrorKind::NotSaved,
            Self::Closed => ErrorKind::Closed,
            Self::WorkFailed => ErrorKind::Work,
        }
    }
}

impl From<LoginRefusal> for Reason {
    fn from(cause: LoginRefusal) -> Self {
        Self::Unauthenticated { cause }
    }
}

impl From<PolicyRefusal> for Reason {
    fn from(cause: PolicyRefusal) -> Self {
        Self::PolicyRefused { cause }
    }
}
