//! The decisions of a replica, as a state machine without I/O and without a clock.
//!
//! The [driver](super::driver) regularly *probes* the other replicas: it asks them which group
//! (Raft cluster) they belong to, and who leads it. After each probe it passes what it has
//! [`observed`] to [`ReplicaMachine::next`], and carries out the returned [`steps`]. Only a new
//! group can cause split brain, so [`founding`] has the rules against it. ARCHITECTURE.md has the
//! diagram of the [`phases`].
//!
//! | question | file |
//! |---|---|
//! | When may the replica found a group, and from which data? | [`founding`] |
//! | When does it set its directory aside? | [`directory`] |
//! | When is it ready? | [`readiness`] |
//! | In which order do those rules apply? | [`with_list`], [`with_anchor`] |
//! | What does it do for a leader? | [`following`] |
//! | Which replicas does it ask, and when? | [`asking`] |
//! | When does it stop using its disk? | [`disk`] |
//! | When may its shutdown end? | [`leaving`] |

pub(super) mod asking;
pub(super) mod directory;
pub(super) mod disk;
mod following;
pub(super) mod founding;
pub(super) mod leaving;
mod list_history;
pub(super) mod observed;
mod phases;
pub(super) mod readiness;
pub(super) mod steps;
mod with_anchor;
mod with_list;

use crate::anchor::link::AnchorFailure;
use crate::anchor::rules::AnchorRules;
use crate::api::locate::{GroupOrigin, Instruction};
use crate::error::{Error, Reason, Result};
use disk::DiskFaults;
use list_history::ListHistory;
use observed::Observed;
use phases::{ReplicaPhase, note_condition};
use readiness::PortChecks;
use steps::{Departure, ReplicaStep};
use tokio::time::Instant;

/// The phase, and the state that is kept when the phase changes.
#[derive(Debug, Default)]
pub(super) struct ReplicaMachine {
    phase: ReplicaPhase,
    pub(super) disk: DiskFaults,
    pub(super) ports: PortChecks,
    /// The address of the leader according to the latest probe.
    leader: Option<String>,
    /// Whether the latest probe has shown a leader without an anchor.
    knows_unanchored_leader: bool,
    /// The addresses of the members according to the latest answer of a member.
    pub(super) members: Vec<String>,
    /// The addresses of the latest lookup.
    pub(super) listed: Vec<String>,
    pub(super) list_history: ListHistory,
    /// When the replica has last asked all listed replicas.
    pub(super) searched: Option<Instant>,
    /// Set while the replica's address is a guess: when the list has last lacked this replica.
    pub(super) address_guessed: Option<Instant>,
    /// The latest instruction of a leader.
    instruction: Option<Instruction>,
    /// The group that the application has used, while the replica has no group.
    forgotten: Option<GroupOrigin>,
    /// Why and when the latest claim of the anchor's record has failed.
    pub(super) claim_failure: Option<AnchorFailure>,
    /// The latest nonce that a leader has written for this joiner.
    offered_nonce: Option<u64>,
    /// With an anchor: when the replica's member has last been without a Raft leader.
    lacked_leader: Option<Instant>,
}

impl ReplicaMachine {
    /// The steps after a probe. `rules` is `None` if the replica has no anchor.
    pub(super) fn next(
        &mut self,
        seen: &Observed<'_>,
        rules: Option<&mut AnchorRules>,
    ) -> Vec<ReplicaStep> {
        note_condition(&mut self.disk.full_since, seen.leads_with_full_disk, seen.now);
        self.knows_unanchored_leader = seen.probe.unanchored_leader().is_some();
        if let Some(error) = founding::version_error(seen) {
            return vec![ReplicaStep::Fail(error)];
        }
        let steps = match rules {
            Some(rules) => self.next_with_anchor(seen, rules),
            None => self.next_with_list(seen),
        };
        if let Some(ReplicaStep::LeaveGroup(why)) = steps.last() {
            self.leader = None;
            match why {
                Departure::Lost(_) | Departure::Foreign | Departure::RemovedEarlier => {
                    self.forgotten = if seen.has_started { seen.own.group } else { None };
                }
                Departure::Replaced(..) => self.members.clear(),
                Departure::Removed | Departure::Unfounded | Departure::Refounded(_) => {}
            }
        }
        steps
    }

    /// Whether a group renews the anchor's record, and this replica reaches none of its members.
    pub(super) fn is_cut_off(&self) -> bool {
        matches!(&self.phase, ReplicaPhase::Unserved(unserved) if unserved.is_cut_off)
    }

    /// The driver has started a member, which needs time to find its leader.
    pub(super) fn note_new_member(&mut self) {
        self.searched = None;
        // `Unserved` stays, because its timers describe the anchor's record, and not the member.
        if !matches!(self.phase, ReplicaPhase::Unserved(_)) {
            self.phase = ReplicaPhase::Starting;
        }
    }

    pub(super) fn note_won_claim(&mut self) {
        self.phase = ReplicaPhase::Starting;
        self.claim_failure = None;
        self.leader = None;
        self.members.clear();
    }

    /// The driver founds a recovered group in place of `old`, or goes on in `old` if that fails.
    pub(super) fn note_refounding(&mut self, old: GroupOrigin) {
        self.forgotten = Some(old);
    }

    /// Whether `new` replaces a group that the application has used, and that the replica has given
    /// up. Fails if `new` has lower revisions, because the reads of a client never go back.
    pub(super) fn note_group(&mut self, new: GroupOrigin) -> Result<bool> {
        let Some(old) = self.forgotten.take().filter(|old| old.id != new.id) else {
            return Ok(false);
        };
        if new.revision < old.revision {
            let text = "the group of this replica is lost, and the other replicas have a group \
                        with lower revisions and fencing tokens: restart this process to join it";
            return Err(Error::from(Reason::GroupMismatch).worded(text.to_owned()));
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
