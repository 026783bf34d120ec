//! The phases of a replica without an anchor, and the order of its rules.

use super::following::change_group;
use super::founding::MajorityLoss;
use super::observed::Observed;
use super::phases::{LostGroup, ReplicaPhase, Seeking, StableAnswers};
use super::steps::{Awaiting, Conclusion, Departure, ReplicaStep};
use super::{ReplicaMachine, directory, founding, readiness};
use crate::api::locate::GroupOrigin;

impl ReplicaMachine {
    pub(super) fn next_with_list(&mut self, seen: &Observed<'_>) -> Vec<ReplicaStep> {
        if let Some(step) = change_group(seen) {
            return vec![step];
        }
        if let Some(steps) = self.follow_leader(seen, ReplicaStep::ServeIfCaughtUp) {
            self.phase = ReplicaPhase::Following;
            return steps;
        }
        let mut steps =
            vec![ReplicaStep::Report(Conclusion::NoLeader), ReplicaStep::Wait(Awaiting::Peers)];
        if seen.has_no_copy() {
            return steps;
        }
        self.phase = without_leader(std::mem::take(&mut self.phase), seen.own.group);
        match &mut self.phase {
            ReplicaPhase::Seeking(seeking) => {
                seeking.note(seen);
                steps.extend(founding::first_group(seeking, seen));
            }
            ReplicaPhase::Lost(lost) => while_lost(lost, seen, &mut steps),
            _ => {}
        }
        steps
    }
}

/// The phase of a replica that finds no leader. The time for which the answers have been stable
/// describes the other replicas, so it is kept when this replica gains or loses its group.
fn without_leader(phase: ReplicaPhase, group: Option<GroupOrigin>) -> ReplicaPhase {
    let answers = match phase {
        ReplicaPhase::Seeking(_) if group.is_none() => return phase,
        ReplicaPhase::Lost(ref lost) if group == Some(lost.group) => return phase,
        ReplicaPhase::Seeking(seeking) => seeking.answers,
        ReplicaPhase::Lost(lost) => lost.answers,
        _ => StableAnswers::default(),
    };
    match group {
        None => ReplicaPhase::Seeking(Seeking { answers, foreign_since: None }),
        Some(group) => ReplicaPhase::Lost(LostGroup::new(group, answers)),
    }
}

fn while_lost(lost: &mut LostGroup, seen: &Observed<'_>, steps: &mut Vec<ReplicaStep>) {
    lost.answers.note(seen);
    if seen.leaderless_for() < seen.settled() {
        return;
    }
    if directory::is_unfounded(lost, seen) {
        return steps.push(ReplicaStep::LeaveGroup(Departure::Unfounded));
    }
    if readiness::serves_without_leader(seen) {
        steps.push(ReplicaStep::ServeWithoutLeader);
    }
    let known = seen.with_own();
    let Some(copies) = founding::copies_without_majority(lost, seen, &known) else {
        lost.lost_since = None;
        return steps.push(ReplicaStep::Report(Conclusion::Majority));
    };
    lost.note_loss(seen);
    if directory::is_superseded(lost, seen, copies) {
        return steps.extend(directory::give_up("another group of its name has a leader"));
    }
    let is_survivor = lost.note_survivor(seen, &known);
    let loss = MajorityLoss { lost, known, is_survivor };
    let obstacle = loss.recovered_revision(seen).err();
    steps.push(ReplicaStep::Report(Conclusion::NoMajority { copies, obstacle }));
    if copies > 0 {
        steps.extend(loss.recovered_group(seen));
    } else {
        steps.extend(directory::without_copies(lost, seen, &loss.known));
    }
}
