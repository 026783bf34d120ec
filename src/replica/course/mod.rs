//! The decisions of a replica, as a state machine without I/O and without a clock. After each
//! round the [pilot](super::pilot) passes what it has observed, and takes the returned [`steps`].
//!
//! ```text
//!              finds a leader, or founds                finds no leader
//! Seeking ────────────────────────────────▶ Following ─────────────────▶ Lost
//!    ▲                                          ▲── a leader, or refounds ─┤
//!    └───────────────────────────── gives its group up ────────────────────┘
//! ```
//!
//! Each phase owns its timers, so a change of the phase resets them. [`seeking`] and [`lost_group`]
//! have the two phases without a leader. With an anchor, [`anchored`] replaces both. [`leaving`]
//! has the decisions of a shutdown, [`unserved`] those while no group serves a replica with an
//! anchor, and [`bad_disk`] that about a disk which cannot be written.

mod anchored;
mod bad_disk;
pub(super) mod leaving;
mod lost_group;
mod options;
mod seeking;
pub(super) mod steps;
mod unserved;

pub(super) use anchored::{SILENT_HEARTBEATS, has_permit, start_error};
pub(super) use options::{CourseOptions, SETTLED_HEARTBEATS};

use super::round::Round;
use crate::anchor::objects::{AnchorError, CopyPosition};
use crate::anchor::rules::AnchorRules;
use crate::api::locate::{GroupOrigin, Instruction, Located, Presence};
use crate::error::{Error, Reason, Result};
use crate::raft::identity::BootstrapRecord;
use lost_group::LostGroup;
use seeking::{Seeking, Stability};
use steps::{
    Awaiting, Conclusion, Departure, Following, Ground, LeaderContact, Observed, PilotStep,
    ServedBy,
};
use tokio::time::Instant;

#[derive(Debug)]
enum CoursePhase {
    Seeking(Seeking),
    Following,
    Lost(LostGroup),
}

/// The timers of one stretch without a serving group.
#[derive(Debug)]
struct UnservedTime {
    /// Since when each read of the record has shown a group that serves.
    serving_since: Option<Instant>,
    is_cut_off: bool,
    followed: Option<CopyPosition>,
    next_following: Instant,
    next_notes: Instant,
    next_release: Instant,
}

#[derive(Debug)]
pub(super) struct Course {
    options: CourseOptions,
    phase: CoursePhase,
    /// The address of the leader according to the latest round.
    leader: Option<String>,
    /// The addresses of the members according to the latest answer of a member.
    members: Vec<String>,
    /// Whether the leader's latest instruction keeps the start from returning.
    is_told_to_wait: bool,
    /// The group that the application has used, while the replica has no group.
    forgotten: Option<GroupOrigin>,
    /// Why and when the latest claim of the anchor's record has failed.
    claim_failure: Option<(AnchorError, Instant)>,
    /// The latest nonce that a leader has written for this joiner.
    offered_nonce: Option<u64>,
    unserved: Option<UnservedTime>,
}

impl Course {
    pub(super) fn new(options: CourseOptions) -> Self {
        Self {
            options,
            phase: CoursePhase::Seeking(Seeking::default()),
            leader: None,
            members: Vec::new(),
            is_told_to_wait: false,
            forgotten: None,
            claim_failure: None,
            offered_nonce: None,
            unserved: None,
        }
    }

    pub(super) fn leader(&self) -> Option<&String> {
        self.leader.as_ref()
    }

    pub(super) fn members(&self) -> &[String] {
        &self.members
    }

    /// The steps after a round. `anchor` is `None` if the replica has none.
    pub(super) fn next(
        &mut self,
        seen: &Observed<'_>,
        anchor: Option<&mut AnchorRules>,
    ) -> Vec<PilotStep> {
        let steps = match anchor {
            Some(rules) => self.obey_anchor(seen, rules),
            None => self.follow_group(seen).unwrap_or_else(|| self.lack_leader(seen)),
        };
        if let Some(PilotStep::LeaveGroup(why)) = steps.last() {
            self.leader = None;
            match why {
                Departure::Lost(_) | Departure::Foreign | Departure::RemovedEarlier => {
                    self.forgotten = seen.own.group.filter(|_| seen.has_started);
                }
                Departure::Replaced(..) => self.members.clear(),
                Departure::Removed | Departure::Unfounded | Departure::Refounded(_) => {}
            }
        }
        steps
    }

    /// The pilot has started a member, which needs time to find its leader.
    pub(super) fn note_new_member(&mut self) {
        self.phase = CoursePhase::Following;
    }

    /// The pilot founds a successor of `old`, or goes on in `old` if that fails.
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

    /// Returns `None` if the round shows no leader, no successor and no founding for this replica.
    fn follow_group(&mut self, seen: &Observed<'_>) -> Option<Vec<PilotStep>> {
        let Observed { round, own, .. } = seen;
        if let Some(successor) = own.group.and_then(|group| round.successor_of(group)) {
            return Some(vec![PilotStep::LeaveGroup(Departure::Refounded(successor))]);
        }
        if let Some(record) = founding_for(own, round).filter(|_| !seen.has_no_copy()) {
            return Some(vec![PilotStep::Found(Ground::Named(record))]);
        }
        let leader = round.answers.values().find(|(_, it)| is_leader_for(own, &it.callee));
        let named = || round.nodes().filter(|it| is_of_group(own, it)).find_map(Presence::leader);
        self.leader = leader.map(|it| &it.0).or_else(|| named().map(|it| &it.1)).cloned();
        let names_members = |it: &Located| !it.members.is_empty() && is_of_group(own, &it.callee);
        if let Some((_, it)) = leader.or(round.answers.values().find(|(_, it)| names_members(it))) {
            self.members = it.members.iter().map(|(_, address)| address.clone()).collect();
        }
        if leader.is_none() && own.leader().is_none() {
            return None;
        }
        self.phase = CoursePhase::Following;
        let is_removed = leader.is_some_and(|(_, it)| it.instruction == Some(Instruction::Stop));
        if is_removed && own.anchor().is_some() && !seen.has_joined {
            return Some(vec![PilotStep::LeaveGroup(Departure::RemovedEarlier)]);
        }
        let mut steps = match leader.filter(|_| !own.leads()) {
            Some((address, located)) => self.follow(seen, address, located),
            None => vec![PilotStep::Report(Conclusion::Leader(None))],
        };
        if !self.is_told_to_wait || own.leads() || seen.has_started {
            steps.push(PilotStep::ServeIfCaughtUp);
        }
        Some(steps)
    }

    /// The steps for the answer of the leader at `address`.
    fn follow(&mut self, seen: &Observed<'_>, address: &str, leader: &Located) -> Vec<PilotStep> {
        let report = leader.callee.replica.as_ref();
        let mut steps = Vec::new();
        if seen.own.group.is_none() {
            if report.is_some_and(|it| it.options.heartbeat != self.options.replica.heartbeat) {
                return vec![PilotStep::Fail(Reason::TimingDiffers.into())];
            }
            if report.is_some_and(|it| it.sees_two_groups) {
                let wait = PilotStep::Wait(Awaiting::OneGroup);
                return vec![PilotStep::Report(Conclusion::Leader(None)), wait];
            }
            steps.extend(leader.callee.group.map(PilotStep::Enter));
        }
        steps.push(PilotStep::Report(Conclusion::Leader(report.map(|it| it.details.clone()))));
        self.is_told_to_wait =
            matches!(leader.instruction, Some(Instruction::Join | Instruction::Wait));
        // A replica without a copy cannot join. It waits only if no anchor has the data.
        let applies = |it: &Instruction| {
            !seen.has_no_copy() || (*it == Instruction::Wait && seen.own.anchor().is_none())
        };
        let instruction = leader.instruction.filter(applies);
        let following = match (instruction, seen.own.member.is_some()) {
            (Some(Instruction::Stop), true) => Following::DeleteMember,
            (Some(Instruction::Leave), true) => Following::AskForRemoval,
            (_, true) => Following::Stay,
            (Some(Instruction::Join), false) => Following::Join,
            (Some(Instruction::Wait), false) if !seen.has_started => {
                steps.push(PilotStep::Wait(
                    match seen.own.address.is_empty() && !seen.has_no_copy() {
                        true => Awaiting::OwnAddress,
                        false => Awaiting::Voters,
                    },
                ));
                Following::Stay
            }
            (_, false) if seen.served_by == Some(ServedBy::RemoteMembers) => Following::Stay,
            (_, false) => Following::Connect,
        };
        let contact =
            LeaderContact { address: address.to_owned(), members: leader.members.clone() };
        steps.push(PilotStep::Follow(contact, following));
        steps
    }

    /// The steps of a replica that has neither a leader nor an anchor.
    fn lack_leader(&mut self, seen: &Observed<'_>) -> Vec<PilotStep> {
        let mut steps =
            vec![PilotStep::Report(Conclusion::NoLeader), PilotStep::Wait(Awaiting::Peers)];
        if seen.has_no_copy() {
            return steps;
        }
        self.enter_phase_without_leader(seen.own.group);
        match &mut self.phase {
            CoursePhase::Seeking(seeking) => steps.extend(seeking.next(&self.options, seen)),
            CoursePhase::Lost(lost) => lost.next(&self.options, seen, &mut steps),
            CoursePhase::Following => {}
        }
        steps
    }

    /// The stability of the answers describes the other replicas, so it outlasts the own group.
    fn enter_phase_without_leader(&mut self, group: Option<GroupOrigin>) {
        let answers = match &self.phase {
            CoursePhase::Seeking(_) if group.is_none() => return,
            CoursePhase::Lost(lost) if group == Some(lost.group) => return,
            CoursePhase::Seeking(seeking) => seeking.answers.clone(),
            CoursePhase::Lost(lost) => lost.answers.clone(),
            CoursePhase::Following => Stability::default(),
        };
        self.phase = match group {
            None => CoursePhase::Seeking(Seeking::new(answers)),
            Some(group) => CoursePhase::Lost(LostGroup::new(group, answers)),
        };
    }
}

/// A founding record that names the present incarnation of `own`, if that has no group.
fn founding_for(own: &Presence, round: &Round) -> Option<BootstrapRecord> {
    let encoded = round.answers.values().filter_map(|(_, it)| it.founding.as_deref());
    let mut records = encoded.filter_map(BootstrapRecord::decode);
    records.find(|it| own.group.is_none() && it.id_by_incarnation(own.incarnation).is_some())
}

/// Whether `node` is in the group of `own`, or in any group of that name if `own` has none yet.
pub(super) fn is_of_group(own: &Presence, node: &Presence) -> bool {
    node.name == own.name && own.group.is_none_or(|group| node.is_in(group.id))
}

pub(super) fn is_leader_for(own: &Presence, node: &Presence) -> bool {
    node.leads() && is_of_group(own, node)
}

#[cfg(test)]
mod tests;
