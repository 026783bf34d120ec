//! What a replica with an anchor concludes from a round. Only the record decides its group.
//!
//! A replica that also has a list of peers is *adopting* the anchor: other replicas may still run
//! without one, and serve without a permit. It follows such a leader too, and claims an expired or
//! closed record only while all listed replicas answer, and all members have the anchor.

use super::Course;
use super::steps::{Awaiting, Departure, Finding, Ground, Observed, PilotStep};
use crate::anchor::objects::{AnchorError, AnchorRecord, CopyPosition};
use crate::anchor::rules::{AnchorRules, ClaimGround, is_needed};
use crate::api::locate::Presence;
use crate::error::{Error, Reason};
use crate::node::autopilot::round::Round;
use tokio::time::Instant;

/// One voter of two replaces its group when it has lacked a leader for this many heartbeats.
const ALONE_HEARTBEATS: u32 = 5;

impl Course {
    pub(crate) fn claim_failure(&self) -> Option<&(AnchorError, Instant)> {
        self.claim_failure.as_ref()
    }

    pub(crate) fn note_failed_claim(&mut self, now: Instant, error: AnchorError) {
        self.claim_failure = Some((error, now));
    }

    pub(crate) fn note_won_claim(&mut self) {
        self.claim_failure = None;
        self.leader = None;
        self.members.clear();
    }

    pub(super) fn obey_anchor(
        &mut self,
        seen: &Observed<'_>,
        rules: &mut AnchorRules,
    ) -> Vec<PilotStep> {
        if let Some(error) = self.refusal(seen).and_then(|it| start_error(seen.has_started, &it)) {
            return vec![PilotStep::Fail(error)];
        }
        if let Some(departure) = replacement(seen, rules) {
            return vec![PilotStep::LeaveGroup(departure)];
        }
        let admitted = self.admitted(seen, rules.record());
        for leader in admitted.nodes().filter(|it| it.leads()) {
            if let Some((group, report)) = leader.group.zip(leader.anchor()) {
                let left = report.permit_left.min(rules.permit());
                rules.note_permit(group.id, seen.asked + left);
            }
        }
        if let Some(ground) = self.claim_ground(seen, rules) {
            return vec![PilotStep::Found(ground)];
        }
        if let Some(steps) = self.follow_group(&Observed { round: &admitted, ..seen.clone() }) {
            return steps;
        }
        let mut steps =
            vec![PilotStep::Report(Finding::NoLeader), PilotStep::Wait(Awaiting::Anchor)];
        // The permit may be longer than the patience, and a restart would begin the wait anew.
        if rules.current().is_some() {
            steps.push(PilotStep::RenewPatience);
        }
        if seen.leaderless_for() >= self.options.settled() && seen.served_by.is_none() {
            steps.push(PilotStep::ServeWithoutLeader);
        }
        steps
    }

    /// What is wrong with the store, or with the settings of this replica.
    fn refusal(&self, seen: &Observed<'_>) -> Option<AnchorError> {
        let would_found = !self.options.has_list && seen.own.group.is_none();
        if let Some(address) = seen.unanchored_caller.as_ref().filter(|_| would_found) {
            return Some(AnchorError::Refused(format!(
                "{address} leads a group of this name without an anchor, and this replica would \
                 found a second one: set both the peers and the anchor for one rolling update"
            )));
        }
        seen.record_error.clone()
    }

    /// The answers that the replica may follow.
    fn admitted(&self, seen: &Observed<'_>, record: Option<&AnchorRecord>) -> Round {
        let is_admitted = |node: &Presence| match (seen.own.group, record) {
            (Some(group), _) if node.is_in(group.id) => true,
            (_, Some(_)) if self.options.has_list && node.anchor().is_none() => true,
            (None, Some(record)) if node.leads() => leads(record, node),
            (None, Some(record)) => node.group.is_some_and(|it| record.names(it.id)),
            _ => false,
        };
        let mut admitted = Round { answers: seen.round.answers.clone(), ..Round::default() };
        admitted.answers.retain(|_, (_, it)| is_admitted(&it.callee));
        admitted
    }

    /// Why the replica may claim the record now.
    fn claim_ground(&self, seen: &Observed<'_>, rules: &mut AnchorRules) -> Option<Ground> {
        let Observed { now, round, ref own, .. } = *seen;
        let has_waited = seen.leaderless_for() >= self.options.heartbeats(ALONE_HEARTBEATS);
        let needed_in = own.group.filter(|_| has_waited && is_left_alone(seen));
        let is_list_whole = round.complete(own.process).is_some() && self.options.is_enough(round);
        let has_unanchored = round.nodes().any(|it| it.member.is_some() && it.anchor().is_none());
        let may_serve_unseen = has_unanchored || (self.options.has_list && !is_list_whole);
        let leads_named = own.leads() && rules.record()?.names(own.group?.id);
        if may_serve_unseen || leads_named {
            rules.restart_watch();
        }
        let usable = CopyPosition::of(own).max(rules.record()?.saved);
        if round.nodes().any(|it| CopyPosition::of(it) > usable) {
            rules.note_newer_copy(now);
        }
        let can_found = !own.address.is_empty() && !seen.is_stopping;
        let is_allowed = |it: &ClaimGround| !may_serve_unseen || *it == ClaimGround::NeededVoter;
        // If the member's files cannot be read, only rule 4 can use the backup instead.
        let falls_back = self.claim_failure.is_some() && rules.wait_left(now)?.is_zero();
        let needed_in = needed_in.filter(|_| !falls_back);
        let ground = rules.ground(now, needed_in.map(|it| it.id)).filter(is_allowed);
        let has_paused = self.claim_failure.as_ref().is_none_or(|it| now - it.1 >= rules.period());
        let ground = ground.filter(|_| can_found && has_paused)?;
        Some(Ground::Anchor(ground, Box::new(rules.current()?.clone())))
    }
}

/// Ends a start whose `error` needs an operator, and so halts its rollout.
pub(crate) fn start_error(has_started: bool, error: &AnchorError) -> Option<Error> {
    let is_fatal = !has_started && !matches!(error, AnchorError::Away(_));
    is_fatal.then(|| Reason::BadOption { detail: error.to_string() }.into())
}

/// The departure of a replica whose group the record has replaced by one that serves.
fn replacement(seen: &Observed<'_>, rules: &AnchorRules) -> Option<Departure> {
    let old = seen.own.group?;
    let record = rules.record().filter(|it| !it.names(old.id))?;
    let new = seen.round.nodes().find(|it| serves(record, it))?.group?;
    Some(Departure::Replaced(new, Box::new(record.clone())))
}

/// Whether `node` leads the group that `record` names, and uses the same store. A store that was
/// copied into another environment has the same addresses, but an old nonce.
fn leads(record: &AnchorRecord, node: &Presence) -> bool {
    let has_seen = node.anchor().is_some_and(|it| it.nonces.contains(&record.nonce));
    node.leads() && has_seen && node.group.is_some_and(|it| record.names(it.id))
}

pub(crate) fn serves(record: &AnchorRecord, node: &Presence) -> bool {
    leads(record, node) && node.anchor().is_some_and(|it| !it.permit_left.is_zero())
}

/// Whether every majority needs the replica's member, and no majority has answered.
pub(super) fn is_left_alone(seen: &Observed<'_>) -> bool {
    let Some((member, group)) = seen.own.member.as_ref().zip(seen.own.group) else { return false };
    seen.own.leader().is_none()
        && is_needed(member.id, &member.voters)
        && seen.with_own().lost_majority(group).is_some()
}
