//! When a replica stops a member that cannot write, and when it tests the disk again.
//!
//! A leader needs no disk to send heartbeats and to renew its permit, so it would keep its group
//! for ever. Of two voters, it cannot even hand over, because it has to write its vote. After it
//! has stopped, the others go on as after its crash.

use super::directory;
use super::observed::Observed;
use crate::anchor::objects::PERIODS;
use crate::anchor::rules::AnchorRules;
use crate::api::locate::{GroupOrigin, Presence};
use crate::error::Error;
use crate::fault::{Mutant, mutant};
use crate::raft::directories::retire::Disposal;
use std::time::Duration;
use tokio::time::Instant;

/// The pause before each test write.
pub(crate) const TEST_HEARTBEATS: u32 = 10;
/// The first pause doubles whenever the disk fails again soon after a test, at most this often.
const DOUBLINGS_MAX: u32 = 7;

#[derive(Debug, Default)]
pub(crate) struct DiskFaults {
    /// Since when the member has led with a nearly full disk.
    pub(super) full_since: Option<Instant>,
    /// The group of the files in the directory, as far as the replica knows.
    group: Option<GroupOrigin>,
    /// How many faults have followed the first one.
    repeats: u32,
    /// When the disk has last passed its test.
    tested: Option<Instant>,
}

impl DiskFaults {
    /// Whether the replica may have to stop its member, and needs all reports to decide that.
    pub(super) fn is_suspect(&self, seen: &Observed<'_>) -> bool {
        seen.own.anchor().is_some() && (self.full_since.is_some() || seen.stalled_for.is_some())
    }

    /// Why a replica with an anchor has to stop its member now.
    pub(super) fn reason_to_stop(
        &self,
        seen: &Observed<'_>,
        rules: &AnchorRules,
    ) -> Option<&'static str> {
        let member = seen.own.member.as_ref()?;
        let group = seen.own.group?;
        let has_disk = |node: &&Presence| node.is_in(group.id) && !node.faults().lacks_disk;
        let others_go_on = |voters: &Vec<u64>| {
            let is_voter =
                |node: &&Presence| node.member_id().is_some_and(|id| voters.contains(&id));
            let mut able = seen.others().filter(has_disk).filter(is_voter);
            let can_claim = |node: &Presence| node.anchor().is_some() && !node.faults().lacks_store;
            able.clone().count() * 2 > voters.len() || (voters.len() == 2 && able.any(can_claim))
        };
        // If the others would have to wait for a permit, the disk gets more time to recover.
        let are_others_able = member.voters.iter().all(others_go_on);
        let limit = if are_others_able { seen.settled() } else { rules.period() * PERIODS };
        let mut has_stalled = seen.stalled_for >= Some(limit);
        if mutant(Mutant::StalledMemberStays) {
            has_stalled = false;
        }
        if has_stalled {
            return Some("a write to the disk does not return");
        }
        // A leader with a full disk still serves reads and deletions, so a lone one stays.
        let is_full = self.full_since.is_some_and(|since| seen.now - since >= limit);
        (is_full && seen.others().any(|node| has_disk(&node)))
            .then_some("disk full: the leader has used its reserve")
    }

    /// The member of `group` has stopped for its disk.
    pub(crate) fn note_stop(&mut self, group: Option<GroupOrigin>) {
        self.group = group;
    }

    /// Counts a fault, and returns the pause before the first test write.
    pub(crate) fn count_fault(&mut self, seen: &Observed<'_>) -> Duration {
        let pause = seen.heartbeats(TEST_HEARTBEATS);
        let is_repeated =
            self.tested.is_some_and(|at| seen.now - at < pause * (1 << DOUBLINGS_MAX));
        self.repeats = if is_repeated { (self.repeats + 1).min(DOUBLINGS_MAX) } else { 0 };
        pause * (1 << self.repeats)
    }

    /// The disk has passed its test. Returns `None` if the member restarts on its files.
    pub(crate) fn note_test(&mut self, seen: &Observed<'_>, fault: &Error) -> Option<Disposal> {
        self.tested = Some(seen.now);
        directory::after_disk_fault(seen, self.group, fault, self.repeats > 0)
    }
}

/// Whether the replica goes on without a member after `error`. Other faults than a full disk end a
/// start, because they usually mean a wrong setting.
pub(crate) fn outlasts(error: &Error, has_been_ready: bool) -> bool {
    error.is_disk_full() || (error.is_disk_fault() && has_been_ready)
}
