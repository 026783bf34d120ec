//! The state of a replica that its driver, its member and its port share.
//!
//! Each field has one writer. If several events change a field, that writer is the file
//! [`writers`](super::writers), which has a function for each event.

use crate::api::locate::GroupOrigin;
use crate::types::LeaseId;
use std::time::Duration;
use tokio::time::Instant;

#[derive(Clone, Debug, Default)]
pub(crate) struct OwnState {
    // The driver writes these fields.
    /// The address at which others reach this replica, once it is known.
    pub(crate) address: Option<String>,
    /// The revision of the restored backup in the data directory, or 0.
    pub(crate) restored: u64,
    /// See [`ReplicaDetails::deleted`](crate::api::locate::ReplicaDetails::deleted).
    pub(crate) deleted: Option<Vec<String>>,
    /// Set while the replica has no member because of its disk.
    pub(crate) has_no_copy: bool,
    /// Set while a group renews the anchor's record, and the replica reaches no leader.
    pub(crate) is_cut_off: bool,

    // The destructor of the replica writes this field.
    /// Makes a replica that leaves report that its time is up, so the leader awaits no replacement.
    pub(crate) must_leave_now: bool,

    // The port of a replica that is no member writes this field.
    /// The address of a leader of this name without an anchor that has called this replica.
    pub(crate) unanchored_caller: Option<String>,

    // The task that renews the permit writes this field.
    /// When the record has last had the note of a replica that is cut off.
    pub(crate) read_cut_off: Option<Instant>,

    // The member writes these fields while it leads.
    /// When a replica has last joined this leader.
    pub(crate) gained_replica: Option<Instant>,
    /// When a replica whose disk has failed has last reported to this leader.
    pub(crate) heard_no_copy: Option<Instant>,

    // The functions in `writers` write these fields.
    /// The incarnation with which this replica would become a member.
    pub(crate) incarnation: u64,
    pub(crate) group: Option<GroupOrigin>,
    /// Since when the replica has known no leader that could serve it.
    pub(crate) leaderless_since: Option<Instant>,
    /// Set while this replica reaches no majority of the voters.
    pub(crate) lost_majority: Option<LostMajority>,
    /// When an operator has asked to found the present group again.
    pub(crate) told_to_refound: Option<Instant>,
    pub(crate) saw_split_brain: Option<Instant>,
    /// Since when the member has asked the leader to remove it.
    pub(crate) leaving_since: Option<Instant>,
    /// Set when the service has stopped its work. See [`is_draining`](super::is_draining).
    pub(crate) is_draining: bool,
    /// The longest time to live among the group's sessions, according to the latest leader.
    pub(crate) longest_session: Duration,
    /// When this replica's group has last lost a replica.
    pub(crate) lost_replica: Option<Instant>,
    /// The previous process on the directory, if that did not shut down.
    pub(crate) earlier_process: Option<CrashedProcess>,
}

#[derive(Clone, Debug)]
pub(crate) struct LostMajority {
    /// How many of the replicas that answer have the group's data.
    pub(crate) copies: u32,
    /// Why an operator's request to refound would have no effect.
    pub(crate) obstacle: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct CrashedProcess {
    /// When this process has found its note.
    pub(crate) found: Instant,
    /// The incarnation of its member.
    pub(crate) incarnation: u64,
    pub(crate) sessions: Vec<LeaseId>,
}

impl OwnState {
    /// Whether no replica has joined this leader since `time`. A join ends the alarm about a loss.
    pub(super) fn is_after_last_join(&self, time: Option<Instant>) -> bool {
        time > self.gained_replica
    }
}
