//! The phases of a replica with an anchor, and the order of its rules. The record in the anchor
//! (the external store) decides to which group the replica belongs, unless the replica is adopting
//! the anchor.
//!
//! A replica that also has a list of peers is *adopting* the anchor: other replicas may still run
//! without one, and serve without a permit. It follows such a leader too.

use super::following::change_group;
use super::observed::{Observed, has_permit, is_named, leads_with_same_store};
use super::phases::{ReplicaPhase, Unserved, take_turn};
use super::steps::{Awaiting, Conclusion, Departure, FoundingReason, ReplicaStep};
use super::{ReplicaMachine, directory, founding, readiness};
use crate::anchor::objects::{
    AnchorError, AnchorRecord, DataPosition, PERIODS, RecordNotes, RecordPhase,
};
use crate::anchor::rules::AnchorRules;
use crate::api::locate::Presence;
use crate::fault::{Mutant, mutant};
use crate::replica::probe::{Answer, Probe};

impl ReplicaMachine {
    pub(super) fn next_with_anchor(
        &mut self,
        seen: &Observed<'_>,
        rules: &mut AnchorRules,
    ) -> Vec<ReplicaStep> {
        if let Some(error) = wrong_setting(seen, rules).and_then(|error| seen.start_error(&error)) {
            return vec![ReplicaStep::Fail(error)];
        }
        if let Some(why) = self.disk.reason_to_stop(seen, rules) {
            return vec![ReplicaStep::GiveUpDisk(why)];
        }
        if let Some(departure) = directory::for_record(seen, rules) {
            return vec![ReplicaStep::LeaveGroup(departure)];
        }
        let is_foreign = directory::has_foreign_directory(seen, rules);
        let trusted = trusted_answers(seen, rules.record());
        let trusted = Observed { probe: &trusted, ..seen.clone() };
        take_leaders_permit(&trusted, rules);
        if seen.own.member.is_some() && seen.own.leader().is_none() {
            self.lacked_leader = Some(seen.now);
        }
        founding::delay_claim(seen, rules, self.lacked_leader);
        match founding::claim(seen, rules, &self.listed, self.claim_failure.as_ref()) {
            Some(_) if is_foreign => vec![ReplicaStep::LeaveGroup(Departure::Foreign)],
            Some(claim) => vec![ReplicaStep::Found(FoundingReason::Claim(Box::new(claim)))],
            None => self.follow_or_wait(seen, &trusted, rules),
        }
    }

    fn follow_or_wait(
        &mut self,
        seen: &Observed<'_>,
        trusted: &Observed<'_>,
        rules: &AnchorRules,
    ) -> Vec<ReplicaStep> {
        let mut steps = Vec::new();
        let leader_to_join = seen.leader_to_join(rules.record());
        let offered = leader_to_join.and_then(|leader| leader.anchor()?.nonces.first().copied());
        if offered.is_some() && offered != self.offered_nonce {
            self.offered_nonce = offered;
            steps.push(ReplicaStep::ReadRecord);
        }
        let may_serve = readiness::may_use_member(seen, rules);
        let serve = |step| if may_serve { step } else { ReplicaStep::Wait(Awaiting::Anchor) };
        let with_leader = match change_group(trusted) {
            Some(step) => Some(vec![step]),
            None => self.follow_leader(trusted, serve(ReplicaStep::ServeIfCaughtUp)),
        };
        let is_of_record = seen.own.group.is_none_or(|group| rules.names(group.id));
        steps.extend(self.change_phase(seen, rules, with_leader.is_some() && is_of_record));
        if let Some(with_leader) = with_leader {
            steps.extend(with_leader);
            return steps;
        }
        let awaiting = leader_to_join.map_or(Awaiting::Anchor, |_| Awaiting::LeadersWrite);
        steps.extend([ReplicaStep::Report(Conclusion::NoLeader), ReplicaStep::Wait(awaiting)]);
        // The permit may be longer than the patience, and a restart would begin the wait anew.
        if rules.current().is_some() {
            steps.push(ReplicaStep::RenewPatience);
        }
        if readiness::serves_without_leader(seen) {
            steps.push(serve(ReplicaStep::ServeWithoutLeader));
        }
        steps
    }

    /// Enters the phase that the probe shows, and returns the steps of that phase.
    fn change_phase(
        &mut self,
        seen: &Observed<'_>,
        rules: &AnchorRules,
        has_leader: bool,
    ) -> Vec<ReplicaStep> {
        if has_leader && seen.has_joined() {
            self.phase = ReplicaPhase::Following;
            return Vec::new();
        }
        let mut unserved = match std::mem::take(&mut self.phase) {
            ReplicaPhase::Unserved(unserved) => unserved,
            _ => Unserved::new(seen.now, rules.period()),
        };
        // For an adopting replica the record proves nothing, because a group may run without it.
        let steps = if seen.has_list {
            Vec::new()
        } else {
            while_unserved(&mut unserved, seen, rules, has_leader)
        };
        self.phase = ReplicaPhase::Unserved(unserved);
        steps
    }
}

/// Besides its readiness, an unserved replica keeps the service's configurations current, and
/// leaves notes in the record: its address, how long it has waited, and that it is cut off.
fn while_unserved(
    unserved: &mut Unserved,
    seen: &Observed<'_>,
    rules: &AnchorRules,
    has_leader: bool,
) -> Vec<ReplicaStep> {
    let Some(read) = rules.current() else {
        return Vec::from_iter(readiness::by_record(unserved, seen, rules));
    };
    let record = &read.record;
    let period = rules.period();
    let leads = |node: &Presence| node.leads() && is_named(record, node.group);
    let hears_leader = has_leader || seen.others().any(leads);
    unserved.note(seen, rules, hears_leader);
    let mut steps = Vec::new();
    let has_new_saved_state = !has_leader && record.saved != unserved.followed;
    if has_new_saved_state && take_turn(&mut unserved.next_following, seen.now, period / 2) {
        unserved.followed = record.saved;
        steps.push(ReplicaStep::FollowSavedState);
    }
    let rollout = readiness::by_record(unserved, seen, rules);
    // A group that renews the record would drop the address with each of its writes.
    let may_be_stopped = !hears_leader && (unserved.is_abandoned || !unserved.is_renewed);
    if may_be_stopped
        && is_data_hidden(seen, record, rules)
        && let Some(swap) = read.with_waiting(&seen.own.address)
        && take_turn(&mut unserved.next_address, seen.now, period / 5)
    {
        steps.push(ReplicaStep::WriteNotes(swap.into()));
    } else if unserved.is_abandoned {
        if let Some(swap) = rules.wait_to_note()
            && take_turn(&mut unserved.next_notes, seen.now, period / 2)
        {
            steps.push(ReplicaStep::WriteNotes(swap.into()));
        }
    } else if unserved.is_cut_off
        && rollout.is_none()
        && !record.notes.has_cut_off_replica
        && take_turn(&mut unserved.next_notes, seen.now, period * PERIODS)
    {
        let notes = RecordNotes { has_cut_off_replica: true, ..record.notes };
        steps.push(ReplicaStep::WriteNotes(read.with_notes(notes).into()));
    }
    steps.extend(rollout);
    steps
}

/// Rule 15: whether the record leads neither to this replica, nor to one whose data is as new.
fn is_data_hidden(seen: &Observed<'_>, record: &AnchorRecord, rules: &AnchorRules) -> bool {
    if mutant(Mutant::MovedDataStaysHidden) {
        return false;
    }
    let Some(own) = DataPosition::of(&seen.own) else { return false };
    let is_recorded = |address: &String| record.addresses().any(|known| known == address);
    if seen.own.address.is_empty() || is_recorded(&seen.own.address) {
        return false;
    }
    // A probe ends early if an answer leads to a leader. A closed group has no unsaved writes.
    if !seen.probe.has_asked_all || record.phase == RecordPhase::Closed {
        return false;
    }
    // A recorded replica whose data is as new stands in for this one. It has learned this replica's
    // address from the probe, and tells it to other members. So one noted address is enough for a
    // group of any size.
    let stands_in = |answer: &Answer| {
        let node = &answer.located.callee;
        let is_as_new = DataPosition::of(node) >= Some(own) && !directory::is_foreign(node, rules);
        is_as_new && node.process != seen.own.process && is_recorded(&answer.address)
    };
    !seen.probe.answers.values().any(stands_in)
}

/// What is wrong with the store, or with the settings of this replica.
fn wrong_setting(seen: &Observed<'_>, rules: &AnchorRules) -> Option<AnchorError> {
    let would_found = !seen.has_list && seen.own.group.is_none();
    if would_found && let Some(address) = &seen.state.unanchored_caller {
        return Some(AnchorError::Refused(format!(
            "{address} leads a group of this name without an anchor, and this replica would found \
             a second one: set both the peers and the anchor for one rolling update"
        )));
    }
    let adopter = seen.probe.unanchored_leader().unwrap_or(&seen.own);
    let serves = |node: &Presence| rules.record().is_some_and(|record| has_permit(record, node));
    if seen.has_list && directory::is_foreign(adopter, rules) && !seen.probe.nodes().any(serves) {
        return Some(AnchorError::Refused(format!(
            "the anchor has the data of another group than the one at {}, and that group may \
             still run: choose an unused anchor to keep the data of the peers, or stop all \
             replicas and unset the peers to keep that of the anchor",
            adopter.address
        )));
    }
    // A claim would fail too, but only after a permit.
    let has_data = |node: &Presence| {
        node.member.is_some() || node.replica.as_ref().is_some_and(|report| report.restored > 0)
    };
    if rules.is_left_empty()
        && !has_data(&seen.own)
        && !seen.others().any(has_data)
        && let Err(error) = rules.check_empty_start()
    {
        return Some(error);
    }
    seen.record_error.clone()
}

/// The answers that the replica may follow: those of its own group, or of the recorded group if it
/// has none yet. An adopting replica also follows peers without an anchor.
fn trusted_answers(seen: &Observed<'_>, record: Option<&AnchorRecord>) -> Probe {
    let is_trusted = |node: &Presence| match (seen.own.group, record) {
        (Some(group), _) if node.is_in(group.id) => true,
        (_, Some(_)) if seen.has_list && node.anchor().is_none() => true,
        (None, Some(record)) if node.leads() => leads_with_same_store(record, node),
        (None, Some(record)) => is_named(record, node.group),
        _ => false,
    };
    let mut answers = seen.probe.answers.clone();
    answers.retain(|_, answer| is_trusted(&answer.located.callee));
    Probe { answers, ..Probe::default() }
}

/// A permit belongs to the group, so a replica takes over the rest of its leader's. It counts from
/// before its own request, so that it never ends later here: if the probe began at second 10 and
/// the leader reports 25 s, it ends at second 35, however late that answer arrives.
fn take_leaders_permit(trusted: &Observed<'_>, rules: &mut AnchorRules) {
    for leader in trusted.probe.nodes().filter(|node| node.leads() && !trusted.own.leads()) {
        if let (Some(group), Some(report)) = (leader.group, leader.anchor()) {
            rules.note_permit(group.id, trusted.asked + report.permit_left.min(rules.permit()));
            rules.note_leaders_permit(trusted.now, report.permit_left);
        }
    }
}
