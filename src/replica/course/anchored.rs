//! What a replica with an anchor concludes from a round. Only the record decides its group.
//!
//! A replica that also has a list of peers is *adopting* the anchor: other replicas may still run
//! without one, and serve without a permit. It follows such a leader too, and claims an expired or
//! closed record only while all listed replicas answer, and all members have the anchor.

use super::steps::{Awaiting, Conclusion, Departure, Ground, Observed, PilotStep};
use super::{Course, is_leader_for};
use crate::anchor::objects::{AnchorError, AnchorRecord, CopyPosition, RecordPhase};
use crate::anchor::rules::{AnchorRules, ClaimGround, Descent, Setback, is_needed};
use crate::api::locate::Presence;
use crate::error::{Error, Reason};
use crate::replica::round::Round;
use tokio::time::Instant;

/// One voter of two replaces its group when it has lacked a leader for this many heartbeats.
const ALONE_HEARTBEATS: u32 = 5;
/// It also does if the other voter has been silent for this many heartbeats, and then misses a
/// round. Both take 1.6 s by default, and a session of 5 s has at least 3 s left.
pub(crate) const SILENT_HEARTBEATS: u32 = 4;

impl Course {
    pub(crate) fn claim_failure(&self) -> Option<&(AnchorError, Instant)> {
        self.claim_failure.as_ref()
    }

    pub(crate) fn note_failed_claim(&mut self, now: Instant, error: AnchorError) {
        self.claim_failure = Some((error, now));
    }

    pub(crate) fn note_won_claim(&mut self) {
        self.claim_failure = None;
        self.unserved = None;
        self.leader = None;
        self.members.clear();
    }

    pub(super) fn obey_anchor(
        &mut self,
        seen: &Observed<'_>,
        rules: &mut AnchorRules,
    ) -> Vec<PilotStep> {
        let refusal = self.refusal(seen, rules);
        if let Some(error) =
            refusal.and_then(|it| start_error(seen.has_started || seen.has_been_ready, &it))
        {
            return vec![PilotStep::Fail(error)];
        }
        if let Some(why) = self.why_give_up_copy(seen, rules) {
            return vec![PilotStep::GiveUpCopy(why)];
        }
        // Replicas without the anchor may need the member. So an adopting replica keeps it until
        // the anchor's group takes over.
        let is_foreign =
            seen.own.member.is_some() && self.own_descent(seen, rules) == Descent::Foreign;
        let replacement = replacement(seen, rules);
        if is_foreign && (!self.options.has_list || replacement.is_some()) {
            return vec![PilotStep::LeaveGroup(Departure::Foreign)];
        }
        if let Some(departure) = replacement {
            return vec![PilotStep::LeaveGroup(departure)];
        }
        let admitted = self.admitted(seen, rules.record());
        for leader in admitted.nodes().filter(|it| it.leads() && !seen.own.leads()) {
            if let Some((group, report)) = leader.group.zip(leader.anchor()) {
                let left = report.permit_left.min(rules.permit());
                rules.note_permit(group.id, seen.asked + left);
                rules.note_leaders_permit(seen.now, report.permit_left);
            }
        }
        match self.claim_ground(seen, rules) {
            Some(_) if is_foreign => return vec![PilotStep::LeaveGroup(Departure::Foreign)],
            Some(ground) => return vec![PilotStep::Found(ground)],
            None => {}
        }
        let followed = self.follow_group(&Observed { round: &admitted, ..seen.clone() });
        let has_leader = followed.is_some();
        let mut steps = followed.unwrap_or_else(|| self.await_anchor(seen, rules));
        steps.splice(..0, self.while_unserved(seen, rules, has_leader));
        if seen.own.member.is_some() && !seen.has_joined && !self.may_serve(seen, rules) {
            for step in &mut steps {
                if matches!(step, PilotStep::ServeIfCaughtUp | PilotStep::ServeWithoutLeader) {
                    *step = PilotStep::Wait(Awaiting::Anchor);
                }
            }
        }
        let offered =
            leader_to_join(seen, rules).and_then(|it| it.anchor()?.nonces.first().copied());
        if offered.is_some() && offered != self.offered_nonce {
            self.offered_nonce = offered;
            steps.insert(0, PilotStep::ReadRecord);
        }
        steps
    }

    /// The steps of a replica that has no leader, and may not claim yet.
    fn await_anchor(&self, seen: &Observed<'_>, rules: &AnchorRules) -> Vec<PilotStep> {
        let awaiting =
            leader_to_join(seen, rules).map_or(Awaiting::Anchor, |_| Awaiting::LeadersWrite);
        let mut steps = vec![PilotStep::Report(Conclusion::NoLeader), PilotStep::Wait(awaiting)];
        // The permit may be longer than the patience, and a restart would begin the wait anew.
        if rules.current().is_some() {
            steps.push(PilotStep::RenewPatience);
        }
        if seen.leaderless_for() >= self.options.settled() && seen.served_by.is_none() {
            steps.push(PilotStep::ServeWithoutLeader);
        }
        steps
    }

    fn descent(&self, node: &Presence, rules: &AnchorRules) -> Descent {
        node.group.map_or(Descent::Unknown, |it| rules.descent(it.into(), self.options.has_list))
    }

    fn own_descent(&self, seen: &Observed<'_>, rules: &AnchorRules) -> Descent {
        match rules.setback {
            Some(Setback::SavedWrites) => Descent::Foreign,
            Some(Setback::Revisions) | None => self.descent(&seen.own, rules),
        }
    }

    /// Whether the application may read from the replica's member. It would otherwise open its
    /// configurations from a foreign or outdated folder. In an outage, no check is possible.
    fn may_serve(&self, seen: &Observed<'_>, rules: &AnchorRules) -> bool {
        if seen.record_error.is_some() || seen.round.unanchored_leader().is_some() {
            return true;
        }
        let Some((record, group)) = rules.record().zip(seen.own.group) else { return false };
        if record.phase == RecordPhase::Blank {
            return self.own_descent(seen, rules) == Descent::Counts;
        }
        let has_saved_writes = match seen.own.leader() {
            // A leader compares its log with the record before it takes a permit.
            Some(_) => !rules.permit_left(seen.now, group.id).is_zero(),
            None => CopyPosition::of(&seen.own) >= record.saved,
        };
        record.names(group.id) && has_saved_writes
    }

    /// What is wrong with the store, or with the settings of this replica.
    fn refusal(&self, seen: &Observed<'_>, rules: &AnchorRules) -> Option<AnchorError> {
        let would_found = !self.options.has_list && seen.own.group.is_none();
        if let Some(address) = seen.unanchored_caller.as_ref().filter(|_| would_found) {
            return Some(AnchorError::Refused(format!(
                "{address} leads a group of this name without an anchor, and this replica would \
                 found a second one: set both the peers and the anchor for one rolling update"
            )));
        }
        let adopter = seen.round.unanchored_leader().unwrap_or(&seen.own);
        let serves = |node: &Presence| rules.record().is_some_and(|it| has_permit(it, node));
        if self.options.has_list
            && !seen.round.nodes().any(serves)
            && self.descent(adopter, rules) == Descent::Foreign
        {
            return Some(AnchorError::Refused(format!(
                "the anchor has the data of another group than the one at {}, and that group may \
                 still run: choose an unused anchor to keep the data of the peers, or stop all \
                 replicas and unset the peers to keep that of the anchor",
                adopter.address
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
        let was_silent =
            seen.silent_for >= self.options.heartbeats(SILENT_HEARTBEATS) + (now - seen.asked);
        let is_alone =
            (has_waited && is_left_alone(seen)) || (was_silent && lacks_other_voter(seen));
        let needed_in = own.group.filter(|_| is_alone);
        let is_list_whole = round.complete(own.process).is_some() && self.options.is_enough(round);
        let has_unanchored = round.nodes().any(|it| it.member.is_some() && it.anchor().is_none());
        let may_serve_unseen = has_unanchored || (self.options.has_list && !is_list_whole);
        let leads_named = own.leads() && rules.record()?.names(own.group?.id);
        if may_serve_unseen || (leads_named && rules.setback.is_none()) {
            rules.restart_watch();
        }
        let usable = CopyPosition::of(own).max(rules.record()?.saved);
        let is_newer = |it: &Presence| {
            CopyPosition::of(it) > usable && self.descent(it, rules) != Descent::Foreign
        };
        // If a leader keeps its permit while this record expires, its group uses another store.
        if round.nodes().any(is_newer) && leader_to_join(seen, rules).is_none() {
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
    let new = seen.round.nodes().find(|it| leads(record, it) && has_permit(record, it))?.group?;
    Some(Departure::Replaced(new, Box::new(record.clone())))
}

/// Whether `node` leads the group that `record` names, and uses the same store. A leader tells
/// a joiner only new nonces, which a copy of the store lacks.
fn leads(record: &AnchorRecord, node: &Presence) -> bool {
    let has_seen = node.anchor().is_some_and(|it| it.nonces.contains(&record.nonce));
    node.leads() && has_seen && node.group.is_some_and(|it| record.names(it.id))
}

/// Whether `node` leads the group that `record` names, with a permit from any store.
pub(crate) fn has_permit(record: &AnchorRecord, node: &Presence) -> bool {
    let is_named = node.group.is_some_and(|it| record.names(it.id));
    node.leads() && is_named && node.anchor().is_some_and(|it| !it.permit_left.is_zero())
}

/// The serving leader of the record's group, if this replica has yet to read a write of it.
fn leader_to_join<'a>(seen: &Observed<'a>, rules: &AnchorRules) -> Option<&'a Presence> {
    let record = rules.record()?;
    let mut others = seen.round.nodes().filter(|it| it.group != seen.own.group);
    others.find(|it| has_permit(record, it) && !leads(record, it))
}

/// Whether every majority needs the replica's member, and no majority has answered. A leader asks
/// no other replica, so its round proves nothing after it has handed the leadership over.
pub(super) fn is_left_alone(seen: &Observed<'_>) -> bool {
    seen.own.leader().is_none() && lacks_other_voter(seen)
}

fn lacks_other_voter(seen: &Observed<'_>) -> bool {
    let Some((member, group)) = seen.own.member.as_ref().zip(seen.own.group) else { return false };
    seen.round.has_asked_all
        && !seen.others().any(|it| is_leader_for(&seen.own, it))
        && is_needed(member.id, &member.voters)
        && seen.with_own().lost_majority(group).is_some()
}
