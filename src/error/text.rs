//! The error message for each `Reason`: what happened, the relevant numbers, and what the user can do about it.

use super::auth::write_denial;
use super::reason::Reason;
use crate::types::limits::TXN_DEPTH_MAX;
use std::fmt;
use std::time::Duration;

pub(super) const SESSION_LOST: &str = "the session is lost: its lease could not be kept alive";
/// An `Error` puts its cause between the two parts.
pub(super) const AFTER_SESSION_LOST: &str =
    "; stop the work under it, and begin again with a new session";

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::EmptyKey => f.write_str("a key has at least one byte"),
            Self::KeyTooLong { actual, limit } => {
                write!(f, "the key has {actual} bytes, more than the {limit} allowed")
            }
            Self::ReservedKey => {
                f.write_str("keys that begin with a zero byte are reserved for the group itself")
            }
            Self::EmptyRange => f.write_str("the range is empty: its end is not above its start"),
            Self::ValueTooLarge { actual, limit } => {
                write!(f, "the value has {actual} bytes, more than the {limit} allowed")
            }
            Self::RequestTooLarge { actual, limit } => {
                write!(f, "the request has {actual} bytes, more than the {limit} allowed")
            }
            Self::TooManyOperations { limit, .. } if *limit == TXN_DEPTH_MAX as u64 => {
                write!(f, "the transaction is nested too deep: use at most {limit} levels")
            }
            Self::TooManyOperations { actual, limit } => {
                write!(f, "the transaction has {actual} operations, more than the {limit} allowed")
            }
            Self::TooManyKeys { limit } => {
                write!(
                    f,
                    "the transaction would delete more than {limit} keys: delete them in pieces"
                )
            }
            Self::TooManyKeysRead { limit } => {
                write!(
                    f,
                    "the write would examine more than {limit} keys: read them first, and compare their revisions"
                )
            }
            Self::DuplicateKey => {
                f.write_str("two operations of the transaction would change the same key")
            }
            Self::ValueProvided => f.write_str("a put that keeps the old value was given a value"),
            Self::LeaseProvided => f.write_str("a put that keeps the old lease was given a lease"),
            Self::TtlTooSmall { floor } => {
                write!(f, "the time to live is too short: a change of leader needs {floor:?}")
            }
            Self::TtlTooLarge => f.write_str("the time to live is longer than 100 years"),
            Self::DeadlinesNotSupported => f.write_str(
                "the group stores deadlines only from format level 7 on: upgrade and start all \
                 members, and let none hold the level. Until then, give the key a duration",
            ),
            Self::KeyExpires => f.write_str(
                "the stored value expires: say with `with_expiry` whether the new one keeps that \
                 deadline, gets another, or stays",
            ),
            Self::BadAddress { detail }
            | Self::BadMembers { detail }
            | Self::BadOption { detail }
            | Self::FoundersDiffer { detail }
            | Self::VersionsDiffer { detail }
            | Self::QuorumAtRisk { detail }
            | Self::WrongType { detail }
            | Self::DiskFailed { detail }
            | Self::Corrupt { detail }
            | Self::BackupDamaged { detail, .. }
            | Self::UnreadableFormat { detail } => f.write_str(detail),
            Self::PlaintextRefused { address } => {
                write!(f, "{address} is not loopback: give it a secret or certificates with tls() (with from_env: QUORATE_SECRET), or allow unencrypted traffic with plaintext()")
            }
            Self::KeyNotFound => {
                f.write_str("the key, whose value or lease is to be kept, does not exist")
            }
            Self::LeaseNotFound { lease } => write!(f, "lease {lease} is unknown or has expired"),
            Self::LeaseFull { lease, limit } => {
                write!(f, "lease {lease} would have more than {limit} keys: take another")
            }
            Self::LeaseExists { lease } => write!(f, "lease {lease} exists already"),
            Self::Compacted { at } => {
                write!(f, "the revision was compacted away: history begins at {at}")
            }
            Self::FutureRevision { current } => {
                write!(f, "the revision has not happened yet: the group is at {current}")
            }
            Self::SessionLost => write!(f, "{SESSION_LOST}{AFTER_SESSION_LOST}"),
            Self::NoSpace => f.write_str(
                "the group's quota is used up, or its leader's disk: delete keys, compact history, or give it more. \
                 After a full quota, writes resume once a tenth of it is free",
            ),
            Self::TooManyRequests => f.write_str("too many requests are waiting"),
            Self::ResultTooLarge { limit } => {
                write!(f, "the answer is larger than the {limit} bytes that fit: ask for less")
            }
            Self::NoLeader => f.write_str("the group has no leader now"),
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "node {leader} leads, not this one")
            }
            Self::NotLeader { leader: None } => f.write_str("this node does not lead"),
            Self::LeaderChanged => f.write_str("the leader changed meanwhile"),
            Self::Unreachable { detail } => write!(f, "unreachable: {detail}"),
            Self::Untrusted { detail } => write!(f, "not trusted: {detail}"),
            Self::Starting => f.write_str("the node is starting and does not serve yet"),
            Self::DeadlinePassed { waited } => write!(f, "no answer within {:?}", rounded(*waited)),
            Self::ConnectionLost => f.write_str("the connection broke before the answer came"),
            Self::GroupMismatch => {
                f.write_str("the peer, or the data directory, belongs to another group")
            }
            Self::NodeMismatch { actual, expected } => {
                write!(f, "the peer, or the data directory, is node {actual}, not node {expected}")
            }
            Self::IncarnationRefused { node } => {
                write!(
                    f,
                    "node {node} has other data than the member of that id: it has to join as a new member, with an \
                     empty directory, and then replace member {node}"
                )
            }
            Self::MemberRemoved { node } => {
                write!(f, "member {node} was removed from the group: it can join as a new member, with an empty directory")
            }
            Self::MemberNotFound { node } => write!(f, "the group has no member {node}"),
            Self::NotCaughtUp { node, behind: Some(behind) } => {
                write!(f, "member {node} has not caught up yet: it lacks {behind} entries")
            }
            Self::NotCaughtUp { node, .. } => write!(f, "member {node} does not answer"),
            Self::MembersAreChanging => {
                f.write_str("another change of the members is not finished yet")
            }
            Self::TimingDiffers => {
                f.write_str("heartbeat or election timeouts differ between the members")
            }
            Self::Malformed { what } => write!(f, "malformed {what}"),
            Self::AssertionFailed { detail } => {
                write!(f, "an assertion failed, which is a bug of quorate: {detail}")
            }
            Self::AlreadyOpen { path } => write!(f, "{path} is open in another node"),
            Self::FolderNotEmpty { path } => {
                write!(f, "{path} is not empty: a backup is restored into a directory of its own")
            }
            Self::RestoreInterrupted { path } => {
                write!(f, "restoring a backup into {path} was interrupted: restore it again")
            }
            Self::StateDiffers { index, own, others } => {
                write!(
                    f,
                    "the state at log index {index} has hash {own:032x} and that of a majority {others:032x}: \
                     start this member again, and it gets the state of another"
                )
            }
            Self::TransferTooSlow { bytes, took } => write!(
                f,
                "a transfer was given up, because only {bytes} bytes of a state had arrived after {took:?}: if the connection \
                 carries no more, lower snapshot_rate; if the group writes much meanwhile, raise it"
            ),
            Self::ClientForgotten => f.write_str("the group does not know this client any more"),
            Self::AlreadyAnswered => f.write_str("this write was already answered"),
            Self::AnswerNotKept { revision } => write!(
                f,
                "applied at revision {revision}, but its answer was lost, and too large to be kept: read what is there now"
            ),
            Self::TooManyOutstanding { limit } => {
                write!(f, "too many writes are under way: more than {limit} of this client, or too many of all clients")
            }
            Self::TooManyClients { limit } => {
                write!(f, "the group cannot remember more than {limit} clients")
            }
            Self::WorkFailed => f.write_str("the work has failed"),
            Self::PermissionDenied { user, needs } => write_denial(f, user.as_deref(), needs),
            Self::Unauthenticated { cause } => cause.fmt(f),
            Self::PolicyRefused { cause } => cause.fmt(f),
            Self::CallerMissing => {
                f.write_str("authentication was switched on while the write was on its way: send it again")
            }
            Self::ConditionFailed => f.write_str(
                "a condition that the transaction requires is false, so nothing was written: if it is that of a lock \
                 or a leadership, acquire that again",
            ),
            Self::ValueRefused { detail } => f.write_str(detail),
            Self::NotInHistory { revision } => write!(
                f,
                "the history of this configuration has no value of revision {revision}, so nothing was written: \
                 choose a revision that the history lists"
            ),
            Self::TooLargeToSave => f.write_str(
                "the anchor has no room for this data: delete keys, or use volumes in place of \
                 the anchor. `quorate status` names what takes the room",
            ),
            Self::NotSaved { cause, .. } => write!(
                f,
                "the change is in force, but not saved, so the loss of all replicas would undo it: \
                 {cause}. The leader saves it as soon as it can"
            ),
            Self::AnchorAway { cause } => {
                write!(f, "the request has to wait until the anchor can save: {cause}")
            }
            Self::GroupReplaced => f.write_str(
                "the group was replaced before the write was saved: read it, and write it again",
            ),
            Self::Closed => f.write_str("shut down"),
            Self::Unrecognized { text } => f.write_str(text),
        }
    }
}

/// Rounds a time of 1 ms or more to whole milliseconds, so that a message shows a 5 s timeout as 5s, not 4.999997s.
fn rounded(time: Duration) -> Duration {
    match u64::try_from(time.as_micros()) {
        Ok(micros @ 1000..) => Duration::from_millis(micros.saturating_add(500) / 1000),
        _ => time,
    }
}
