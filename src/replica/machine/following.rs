//! What a replica does when a probe shows its leader. That is the same with and without an anchor.

use super::observed::{Observed, ServedBy, is_of_group};
use super::steps::{Awaiting, Conclusion, Departure, Following, ReplicaStep};
use super::{ReplicaMachine, directory, founding, readiness};
use crate::api::locate::{Instruction, Presence};
use crate::error::Reason;
use crate::replica::probe::Answer;

/// The step of a replica for which the probe has a new group: a recovered one, or a founding.
pub(super) fn change_group(seen: &Observed<'_>) -> Option<ReplicaStep> {
    let departure = directory::for_recovered_group(seen).map(ReplicaStep::LeaveGroup);
    departure.or_else(|| founding::as_named(seen).map(ReplicaStep::Found))
}

impl ReplicaMachine {
    /// Returns `None` if neither the probe nor the member knows a leader. `serve` is the last step
    /// of a replica that the leader does not keep waiting.
    pub(super) fn follow_leader(
        &mut self,
        seen: &Observed<'_>,
        serve: ReplicaStep,
    ) -> Option<Vec<ReplicaStep>> {
        self.note_addresses(seen);
        if directory::was_removed_earlier(seen) {
            return Some(vec![ReplicaStep::LeaveGroup(Departure::RemovedEarlier)]);
        }
        let mut steps = match seen.leader() {
            Some(leader) if !seen.own.leads() => self.follow_instruction(seen, leader),
            None if seen.own.leader().is_none() => return None,
            _ => vec![ReplicaStep::Report(Conclusion::Leader(None))],
        };
        if !readiness::is_awaiting_vote(seen, self.instruction) {
            steps.push(serve);
        }
        Some(steps)
    }

    fn note_addresses(&mut self, seen: &Observed<'_>) {
        let is_ours = |node: &Presence| is_of_group(&seen.own, node);
        let leader = seen.leader();
        let named = seen.probe.nodes().filter(|node| is_ours(node)).find_map(Presence::leader);
        let named = named.map(|(_, address)| address);
        self.leader = leader.map(|leader| &leader.address).or(named).cloned();
        let names_members = |answer: &&Answer| {
            !answer.located.members.is_empty() && is_ours(&answer.located.callee)
        };
        if let Some(Answer { located, .. }) =
            leader.or(seen.probe.answers.values().find(names_members))
        {
            self.members = located.members.iter().map(|(_, address)| address.clone()).collect();
        }
    }

    fn follow_instruction(&mut self, seen: &Observed<'_>, leader: &Answer) -> Vec<ReplicaStep> {
        let located = &leader.located;
        let report = located.callee.replica.as_ref();
        let mut steps = Vec::new();
        if seen.own.group.is_none() {
            if report.is_some_and(|report| report.options.heartbeat != seen.options.heartbeat) {
                return vec![ReplicaStep::Fail(Reason::TimingDiffers.into())];
            }
            if report.is_some_and(|report| report.sees_split_brain) {
                let wait = ReplicaStep::Wait(Awaiting::OneGroup);
                return vec![ReplicaStep::Report(Conclusion::Leader(None)), wait];
            }
            steps.extend(located.callee.group.map(ReplicaStep::Enter));
        }
        let details = report.map(|report| report.details.clone());
        steps.push(ReplicaStep::Report(Conclusion::Leader(details)));
        self.instruction = located.instruction;
        let is_member = seen.own.member.is_some();
        let can_join = !seen.has_no_copy();
        // A replica whose disk has failed waits only if no anchor has the data.
        let can_wait = !seen.has_started && (can_join || seen.own.anchor().is_none());
        let following = match located.instruction {
            Some(Instruction::Stop) if is_member => Following::DeleteMember,
            Some(Instruction::Leave) if is_member => Following::AskForRemoval,
            _ if is_member => Following::Stay,
            Some(Instruction::Join) if can_join => Following::Join,
            Some(Instruction::Wait) if can_wait => {
                let lacks_address = can_join && seen.own.address.is_empty();
                let awaiting = if lacks_address { Awaiting::OwnAddress } else { Awaiting::Voters };
                steps.push(ReplicaStep::Wait(awaiting));
                Following::Stay
            }
            _ if seen.served_by == Some(ServedBy::RemoteMembers) => Following::Stay,
            _ => Following::Connect,
        };
        steps.push(ReplicaStep::Follow(Box::new(leader.clone()), following));
        steps
    }
}
