//! The status of leases, members and nodes.

mod form;

pub(crate) use form::read_in_any_form;

use self::form::{first_level, first_version, no_revision};
use super::{Alarm, Health, LeaseId, MemberProfile, NodeId, Revision};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The status of a lease.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// let id = client.lease_grant(std::time::Duration::from_secs(30)).await?.id;
/// let status = client.lease_time_to_live(id).await?.expect("it exists");
/// assert!(status.remaining <= status.ttl && status.keys.is_empty());
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The id of the lease.
    pub id: LeaseId,
    /// The time to live that the group granted. Each renewal resets `remaining` to this value.
    pub ttl: Duration,
    /// The part of the time to live that is left, by the clock of the leader.
    pub remaining: Duration,
    /// The keys that are attached to the lease, in order.
    pub keys: Vec<Bytes>,
}

/// The status of a node, as far as the node itself knows.
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// let status = client.status().await?;
/// println!("node {} at revision {}, leader {:?}", status.id, status.revision, status.leader);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Status {
    /// The id of the node in its group.
    pub id: NodeId,
    /// The id of the group. It is the same on all members.
    pub group: u128,
    /// The leader of the Raft group, as far as this node knows. It is `None` if a follower has not heard from the
    /// leader for ten heartbeats, or if this node is the leader and has not heard from a majority for that long.
    ///
    /// To choose a leader among the processes of your application, use an [election](crate::recipes::Election) instead
    /// of this field. An election gives its leader a fencing token.
    pub leader: Option<NodeId>,
    /// The current Raft term.
    pub term: u64,
    /// The revision of the state that this node has applied.
    pub revision: Revision,
    /// The index of the last log entry that this node has applied.
    pub applied_index: Option<u64>,
    /// A hash of the whole state at `applied_index`. Members that have applied the same index have the same hash.
    pub state_hash: u128,
    /// How many bytes of the state's file are in use for keys, history and leases.
    pub bytes_in_use: u64,
    /// The size of the state's file. If more than half of the file, and more than 64 MiB, is free, the node eventually
    /// defragments the file.
    pub bytes_on_disk: u64,
    /// The limit for `bytes_in_use`. If the Raft leader exceeds it, or the leader's disk is nearly full, the group
    /// refuses writes that need space.
    pub quota: u64,
    /// Whether the group refuses writes that need space now, because its quota is used up or the disk of the leader is
    /// nearly full.
    pub is_short_of_room: bool,
    /// The members of the group with their addresses.
    pub members: Vec<(NodeId, String)>,
    /// Set if the members have compared their states, found them different, and no majority had the same state. The
    /// value is the log index of that comparison. quorate cannot tell which state is right, so all members keep
    /// running. Do not trust the group until you have compared the members' answers and rebuilt the members that are
    /// wrong.
    pub states_differ_at: Option<u64>,
    /// The group's *format level*: the version of its log, storage and message formats, according to the log entries
    /// that this node has applied. [Upgrading](crate::_docs::upgrading) says when it rises.
    #[serde(default = "first_level", deserialize_with = "form::format_level")]
    pub format_level: u16,
    /// The version of quorate that the node runs. A stored status of version 0.1.0 lacks the fields
    /// that follow: they are then `None`, 0 or empty.
    #[serde(default = "first_version", deserialize_with = "form::version")]
    pub version: String,
    /// The role of the node in Raft.
    #[serde(default, deserialize_with = "form::later")]
    pub role: Option<Role>,
    /// The members that have a vote. During a membership change, the list has both the old and the new voters.
    #[serde(default, deserialize_with = "form::later")]
    pub voters: Vec<NodeId>,
    /// How many voters make a majority. During a membership change, this is the majority of the new voters.
    #[serde(default, deserialize_with = "form::later")]
    pub quorum: u32,
    /// The index of the last entry in this node's log.
    #[serde(default, deserialize_with = "form::later")]
    pub last_index: Option<u64>,
    /// The highest log index that this node knows to be committed.
    #[serde(default, deserialize_with = "form::later")]
    pub committed_index: Option<u64>,
    /// The oldest revision that can be read and watched; 0 if the history was never compacted.
    #[serde(default = "no_revision", deserialize_with = "form::compact_revision")]
    pub compact_revision: Revision,
    /// How many client requests this node has handled since it started, not counting watches and status requests.
    #[serde(default, deserialize_with = "form::later")]
    pub requests: u64,
    /// The alarms that are raised on this node. The node updates the list once per heartbeat interval.
    #[serde(default, deserialize_with = "form::later")]
    pub alarms: Vec<Alarm>,
    /// Whether the node can serve requests, and if not, why.
    #[serde(default, deserialize_with = "form::later")]
    pub health: Option<Health>,
    /// The names and client addresses of the members that have set any, in the order of their ids. Members exchange
    /// these profiles when they start, and keep them only in memory. So a member that is down disappears from this list
    /// only after all the other members have been down at the same time.
    #[serde(default, deserialize_with = "form::later")]
    pub profiles: Vec<MemberProfile>,
}

#[cfg(test)]
impl Status {
    /// The status of a healthy node in which all else is 0 or empty.
    pub(crate) fn blank() -> Self {
        let problems = Vec::new();
        let health =
            Health { is_alive: true, is_ready: true, has_leader: true, behind: None, problems };
        Self {
            id: NodeId::from(0),
            group: 0,
            leader: None,
            term: 0,
            revision: no_revision(),
            applied_index: None,
            state_hash: 0,
            bytes_in_use: 0,
            bytes_on_disk: 0,
            quota: 0,
            is_short_of_room: false,
            members: Vec::new(),
            states_differ_at: None,
            format_level: 5,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: None,
            voters: Vec::new(),
            quorum: 0,
            last_index: None,
            committed_index: None,
            compact_revision: no_revision(),
            requests: 0,
            alarms: Vec::new(),
            health: Some(health),
            profiles: Vec::new(),
        }
    }
}

/// The role of a member in Raft.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// let node = quorate::Node::builder(dir.path()).solo().await?;
/// assert_eq!(node.status().role, Some(quorate::admin::Role::Leader));
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Role {
    /// The member leads, and a majority answers it.
    Leader,
    /// The member is a voter that follows a leader.
    Follower,
    /// The member is a voter that knows no leader.
    Candidate,
    /// The member has no vote.
    Learner,
}

impl std::fmt::Display for Role {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        })
    }
}

/// The process that has opened a session. Returned by [`Status::session_owner`].
///
/// ```
/// # fn f(status: quorate::admin::Status, lease: quorate::LeaseId) {
/// if let Some(quorate::admin::SessionOwner::Member(member)) = status.session_owner(lease) {
///     println!("the process of member {member} renews lease {lease}");
/// }
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum SessionOwner {
    /// The process in which the given member runs.
    Member(NodeId),
    /// A client in another process.
    RemoteClient,
}

/// A member of the group, as the leader sees it. [`Client::members`](crate::Client::members) lists all members.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// for member in node.client().members().await? {
///     println!("{} at {}: voter {}, lacks {:?}", member.id, member.address, member.is_voter, member.behind);
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Member {
    /// The id of the member. It is not used again after the member was removed.
    pub id: NodeId,
    /// The address at which the other members reach it.
    pub address: String,
    /// Whether the member has a vote. A member that has joined and was not promoted yet is a learner: it follows the
    /// log and answers clients, but does not count for a majority.
    pub is_voter: bool,
    /// Whether the member is the leader.
    pub is_leader: bool,
    /// How many entries of the leader's log the member lacks; `None` if it has not answered this leader yet.
    pub behind: Option<u64>,
    /// The time since the member last answered the leader; `None` if it has not answered this leader yet.
    pub silent_for: Option<Duration>,
}
