//! The health of one member, and the alarms that it reports.

use super::NodeId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The health of a member: whether it can serve requests, and if not, why. `Node::health` returns it, and so does
/// [`Status::health`](super::Status::health). Its `Display` form is one line, suitable as the response to a health
/// probe.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// node.ready().await?;
/// let health = node.health();
/// assert!(health.is_alive && health.is_ready);
/// assert_eq!(health.to_string(), "ready");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// `false` if the process should be restarted: the member has failed, or its threads have been blocked for fifty
    /// heartbeat intervals. It stays `true` if the member cannot reach a majority or its disk hangs, because a restart
    /// does not help then.
    pub is_alive: bool,
    /// Whether the member can serve writes and linearizable reads. This is the same as `problems.is_empty()`.
    pub is_ready: bool,
    /// Whether the member knows a leader: see [`Status::leader`](super::Status::leader).
    pub has_leader: bool,
    /// How many committed log entries the member has not applied yet. `None` if it knows no leader.
    pub behind: Option<u64>,
    /// The reasons why the member is not ready.
    pub problems: Vec<Problem>,
}

/// A reason why a member is not ready.
///
/// ```
/// # fn f(node: quorate::Node) {
/// if node.health().problems.contains(&quorate::Problem::NoLeader) {
///     eprintln!("start the members that are down");
/// }
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Problem {
    /// The member has stopped after a fault, or was removed from its group.
    Failed {
        /// The message of the error that `Node::failed` returns.
        cause: String,
    },
    /// The member's threads have not run for more than ten heartbeat intervals.
    Blocked {
        /// For how long the threads have not run.
        lasted: Duration,
    },
    /// The member knows no leader: an election is running, or the member cannot reach a majority.
    NoLeader,
    /// A write to the log has waited for the disk for more than five heartbeat intervals, or a write to the state's
    /// file has waited for more than fifty.
    DiskStalled {
        /// For how long the write has waited.
        lasted: Duration,
    },
    /// The member is too far behind to catch up from the log, and is receiving the state of the leader.
    ReceivingSnapshot,
    /// The member lags behind the leader: it has not caught up since it started, or it still lacks entries that were
    /// committed ten heartbeats ago.
    Behind {
        /// How many committed entries it lacks.
        entries: u64,
    },
    /// For five seconds this replica has found no leader and no majority of the voters. The group stays stopped until
    /// the voters are back, or until it is [founded again](crate::admin::Admin::refound).
    MajorityLost {
        /// How many of the replicas that this one reaches have a copy of the group's data.
        copies: u32,
    },
    /// The group has a leader, but its [anchor](crate::_docs::anchor) does not permit it to serve.
    NoPermit,
    /// A group renews the record of this replica's anchor, and the replica does not reach it.
    CutOff,
}

/// A lasting condition that needs the attention of an operator. An alarm ends by itself when its cause ends.
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// for alarm in client.status().await?.alarms {
///     eprintln!("{}: {alarm}", alarm.name());
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Alarm {
    /// The group refuses writes that need space: see [`Status::is_short_of_room`](super::Status::is_short_of_room).
    NoSpace,
    /// This member's state uses at least `percent` of its quota. The alarm ends when the use falls two percentage
    /// points below `percent`.
    QuotaNearlyUsed {
        /// The threshold that was reached: 80 or 90. At 90 % or more, the member reports one alarm for each threshold.
        percent: u8,
    },
    /// Another member has a different storage quota. The group enforces the quota of its Raft leader, so a change of
    /// leader can change the limit.
    QuotasDiffer,
    /// This member's disk is nearly full.
    DiskNearlyFull,
    /// Within the last ten seconds, an fsync of this member's log has taken more than 2.5 heartbeat intervals.
    SlowDisk,
    /// The members have different states, and no majority has the same one: see
    /// [`Status::states_differ_at`](super::Status::states_differ_at).
    StatesDiffer,
    /// Another member's state differs from the majority's state. That member stops once it detects the difference.
    Diverged {
        /// The member with the wrong state.
        member: NodeId,
    },
    /// This member's calls to another member have failed for more than five heartbeats. The Raft leader calls each
    /// member once per heartbeat. A follower calls the other members about every twenty heartbeats.
    Unreachable {
        /// The member that does not answer.
        member: NodeId,
    },
    /// Another group of the same name has a leader among the listed replicas. This is a split brain: the two groups
    /// never merge, so each can grant the same lock. New replicas join neither while both have a leader. Stop all
    /// replicas of one group.
    TwoGroups,
    /// Replicas have different numbers of voters or learners in their options, or different times for a refounding.
    /// The largest numbers count. Only the Raft leader raises this alarm.
    OptionsDiffer,
    /// Authentication is on, and this member accepts connections without TLS. Any caller can then pose as a member, and so do
    /// everything. Permissions stop only mistakes, and passwords cross the network unencrypted.
    AuthWithoutTls,
    /// This replica cannot read or renew the record of its [anchor](crate::_docs::anchor). If it
    /// leads, the group stops serving when its permit ends. The log has the cause.
    AnchorFails,
    /// The anchor cannot save, so writes outside sessions fail: the store is away, or the data of an
    /// earlier version is too large.
    NotSaved,
    /// This member serves no client, because it requires authentication, which is off.
    AuthIsOff,
    /// An alarm that only a stored status of 0.1 can have: the member had accepted a caller that
    /// this version [refuses](crate::_docs::auth#strict-identities).
    LooseIdentity,
    /// The data takes three quarters of what the anchor keeps. The Raft leader's log and
    /// [`AnchorStatus::usage`](super::AnchorStatus::usage) name the largest prefixes.
    AnchorNearlyFull,
    /// A replica works without a copy of the data, because of its disk. Its log has the cause. That
    /// replica and the Raft leader raise this alarm.
    NoCopy,
    /// A replica of a group with an anchor has vanished without a shutdown, or is cut off. The
    /// alarm ends when a replica joins, ten minutes after a loss, or a minute after a partition.
    ReplicaLost,
    /// The leader renews its permit in another store than the one that this replica reads.
    StoresDiffer,
    /// This member runs with the option `solo`, or with `form` and only its own address, although its
    /// group has other voters. After a loss of its directory it would found a second group. Restart
    /// it with `join` in place of that option.
    StillSolo,
    /// The group's secret is easy to guess, or looks like a path. [Change it](crate::_docs::tls).
    WeakSecret,
    /// This member had applied writes that its group lacks, as after another member was started on an
    /// old copy of its directory. It has kept its earlier state aside, and its log says where.
    WritesDropped,
    /// The wall clock of a voter has jumped, and no second voter confirms the jump. Or keys have
    /// deadlines, and the clock is more than a second from the [group's time](crate::_docs::expiry#the-groups-time).
    WrongClock {
        /// The member with that clock.
        member: NodeId,
    },
}

impl Alarm {
    /// A short name that does not change between versions, such as `no_space`. Metrics use it as a label.
    ///
    /// ```
    /// assert_eq!(quorate::admin::Alarm::SlowDisk.name(), "slow_disk");
    /// ```
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::NoSpace => "no_space",
            Self::QuotaNearlyUsed { .. } => "quota_nearly_used",
            Self::QuotasDiffer => "quotas_differ",
            Self::DiskNearlyFull => "disk_nearly_full",
            Self::SlowDisk => "slow_disk",
            Self::StatesDiffer => "states_differ",
            Self::Diverged { .. } => "diverged",
            Self::Unreachable { .. } => "unreachable",
            Self::TwoGroups => "two_groups",
            Self::OptionsDiffer => "options_differ",
            Self::AuthWithoutTls => "auth_without_tls",
            Self::AnchorFails => "anchor_fails",
            Self::NotSaved => "not_saved",
            Self::AuthIsOff => "auth_is_off",
            Self::LooseIdentity => "loose_identity",
            Self::AnchorNearlyFull => "anchor_nearly_full",
            Self::NoCopy => "no_copy",
            Self::ReplicaLost => "replica_lost",
            Self::StoresDiffer => "stores_differ",
            Self::StillSolo => "still_solo",
            Self::WeakSecret => "weak_secret",
            Self::WritesDropped => "writes_dropped",
            Self::WrongClock { .. } => "wrong_clock",
        }
    }
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((first, others)) = self.problems.split_first() else {
            return f.write_str("ready");
        };
        write!(f, "not ready: {first}")?;
        others.iter().try_for_each(|problem| write!(f, "; {problem}"))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Failed { cause } => write!(f, "the member has failed: {cause}"),
            Self::Blocked { lasted } => {
                write!(f, "the member's threads have not run for {lasted:.1?}")
            }
            Self::NoLeader => f.write_str("no leader is known"),
            Self::NoPermit => f.write_str(
                "the group has no permit from its anchor: check that the leader reaches the store",
            ),
            Self::CutOff => f.write_str(
                "the replica is cut off from its group, which renews the anchor: check that replicas \
                 have the same secret, that no firewall or NetworkPolicy blocks their port, and \
                 that each announces an address that the others reach (QUORATE_ADVERTISE)",
            ),
            Self::DiskStalled { lasted } => {
                write!(f, "a write has waited for the disk for {lasted:.1?}")
            }
            Self::ReceivingSnapshot => f.write_str("a snapshot is being received"),
            Self::Behind { entries } => write!(f, "{entries} log entries are not applied yet"),
            Self::MajorityLost { copies: 0 } => f.write_str(
                "no replica with a copy of the data is reached: start the members with their directories. If \
                 they are no longer listed, the remaining replicas found an empty group. With \
                 durable_folder, restart them for that",
            ),
            Self::MajorityLost { .. } => f.write_str(
                "no majority of the voters is reached: start them with their directories, or if they are lost for good, \
                 run `quorate refound`, which can lose the latest writes",
            ),
        }
    }
}

impl fmt::Display for Alarm {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoSpace => f.write_str(
                "writes that need space are refused: free a tenth of the quota, \
                 or space on the Raft leader's disk",
            ),
            Self::QuotaNearlyUsed { percent } => write!(
                f,
                "{percent} % of the quota are used: delete keys, keep less history, \
                 or raise the quota"
            ),
            Self::QuotasDiffer => f.write_str("members have different quotas"),
            Self::DiskNearlyFull => f.write_str("the disk is nearly full"),
            Self::SlowDisk => f.write_str("the disk is slow"),
            Self::StatesDiffer => {
                f.write_str("members have different states, and no majority has one")
            }
            Self::Diverged { member } => {
                write!(f, "member {member} has another state than a majority")
            }
            Self::Unreachable { member } => write!(f, "member {member} is not reached"),
            Self::TwoGroups => f.write_str(
                "another group of the same name runs: stop all replicas of one of the two",
            ),
            Self::AuthWithoutTls => f.write_str(
                "authentication is on without TLS, so any caller can pose as a member: give the members certificates",
            ),
            Self::AnchorFails => f.write_str("the anchor's record cannot be used: the log says why"),
            Self::AuthIsOff => f.write_str("authentication is required and off, so clients are refused"),
            Self::LooseIdentity => {
                f.write_str("a caller was accepted that quorate 0.2 refuses: the log says why")
            }
            Self::NotSaved => f.write_str("the anchor has no current saved state: `quorate status` says why"),
            Self::AnchorNearlyFull => {
                f.write_str("the anchor is nearly full: `quorate status` names what takes the room")
            }
            Self::NoCopy => {
                f.write_str("a replica has no copy of the data, because of its disk: its log says why")
            }
            Self::ReplicaLost => f.write_str(
                "a replica has vanished or is cut off: replace it, or check the network between the \
                 replicas",
            ),
            Self::StoresDiffer => f.write_str(
                "replicas use different stores, or two primaries of one, as after a failover: stop \
                 the old primary. If the failover was called off, stop the promoted server for \
                 good instead, wait for one permit, and run `quorate anchor end-wait`",
            ),
            Self::StillSolo => f.write_str(
                "the member runs with `solo`, or with `form` and only its own address, in a group of \
                 several voters, and would found a second group after a loss of its disk: restart \
                 it with `join` and the other members' addresses in place of that option",
            ),
            Self::WeakSecret => f.write_str(
                "the group's secret is easy to guess, or looks like a path: change it to the output \
                 of `quorate secret`",
            ),
            Self::WritesDropped => f.write_str(
                "the member had applied writes that the group lacks: its log says where it has kept them",
            ),
            Self::WrongClock { member } => write!(
                f,
                "the clock of member {member} differs from the group's time, by which keys expire: \
                 set the members' clocks right. A single voter follows its clock again after a restart"
            ),
            Self::OptionsDiffer => {
                f.write_str("replicas differ in the options voters or learners")
            }
        }
    }
}
