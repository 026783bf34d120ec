//! The writers of those fields of [`OwnState`] that several events change.

use super::Roster;
use super::own_state::{CrashedProcess, LostMajority, OwnState};
use crate::api::locate::{GroupOrigin, ReplicaDetails};
use crate::raft::identity::random_incarnation;
use crate::types::LeaseId;
use std::time::Duration;
use tokio::time::Instant;

impl OwnState {
    fn end_loss(&mut self) {
        self.lost_majority = None;
        self.told_to_refound = None;
    }
}

impl Roster {
    pub(crate) fn renew_incarnation(&self) {
        self.own().incarnation = random_incarnation();
    }

    /// Takes the incarnation `new`, if this replica has no group and has the incarnation `old`.
    pub(crate) fn reserve(&self, (old, new): (u64, u64)) {
        let mut own = self.own();
        if own.group.is_none() && own.incarnation == old {
            own.incarnation = new;
        }
    }

    /// Makes this replica a founder of `group`, if it has no group and still has `incarnation`.
    pub(crate) fn commit_to(&self, group: GroupOrigin, incarnation: u64) -> bool {
        let mut own = self.own();
        let is_reserved = own.group.is_none() && own.incarnation == incarnation;
        if is_reserved {
            own.group = Some(group);
        }
        is_reserved
    }

    pub(crate) fn set_group(&self, group: Option<GroupOrigin>) {
        let mut own = self.own();
        own.group = group;
        own.end_loss();
    }

    /// The group has a leader. `report` is set if that is another replica. This one keeps the parts
    /// that it needs when that leader is gone.
    pub(crate) fn note_leader(&self, report: Option<&ReplicaDetails>) {
        if let Some(report) = report {
            self.set_longest_session(report.longest_session);
            self.set_protected(report.is_protected);
            self.reports().set_silences(&report.silent);
        }
        let mut own = self.own();
        note_beginning(&mut own.leaderless_since, false);
        own.end_loss();
    }

    pub(crate) fn set_leaderless(&self, is_leaderless: bool) {
        note_beginning(&mut self.own().leaderless_since, is_leaderless);
    }

    pub(crate) fn set_lost_majority(&self, lost: Option<LostMajority>) {
        self.own().lost_majority = lost;
    }

    /// Takes an operator's request to refound, if the majority is lost and nothing is in the way.
    /// Returns the loss. One lock covers both steps, so the request cannot outlast that loss.
    pub(crate) fn request_refounding(&self) -> Option<LostMajority> {
        let mut own = self.own();
        let lost = own.lost_majority.clone()?;
        if lost.obstacle.is_none() {
            own.told_to_refound = Some(Instant::now());
        }
        Some(lost)
    }

    pub(crate) fn set_split_brain(&self, sees_two: bool) {
        self.own().saw_split_brain = sees_two.then(Instant::now);
    }

    pub(crate) fn set_longest_session(&self, time_to_live: Duration) {
        self.own().longest_session = time_to_live;
    }

    /// Marks this replica as leaving the group, or as staying.
    pub(crate) fn set_leaving(&self, is_leaving: bool) {
        note_beginning(&mut self.own().leaving_since, is_leaving);
        self.reported.notify_one();
    }

    /// Tells the leader that this replica [drains](super::is_draining).
    pub(crate) fn begin_drain(&self) {
        self.own().is_draining = true;
        self.reported.notify_one();
        self.prompted.notify_one();
    }

    pub(crate) fn note_lost_replica(&self) {
        self.own().lost_replica = Some(Instant::now());
    }

    pub(crate) fn note_crash(&self, incarnation: u64, sessions: Vec<LeaseId>) {
        let found = Instant::now();
        self.own().earlier_process = Some(CrashedProcess { found, incarnation, sessions });
    }
}

/// Keeps `since` at the beginning of the time in which a condition `holds`.
fn note_beginning(since: &mut Option<Instant>, holds: bool) {
    *since = holds.then(|| since.unwrap_or_else(Instant::now));
}
