//! What a replica with an anchor concludes from a round. Only the record decides its group.
//!
//! A replica that also has a list of peers is *adopting* the anchor: other replicas may still run
//! without one, and serve without a permit. It follows such a leader too, and claims an expired or
//! closed record only while all listed replicas answer, and all members have the anchor.

use super::Pilot;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::{AnchorError, AnchorRecord, CopyPosition, RecordPhase};
use crate::anchor::rules::{ClaimGround, Sighting, is_needed};
use crate::api::locate::{GroupOrigin, Presence};
use crate::erased::boxed;
use crate::error::{Reason, Result};
use crate::node::autopilot::round::Round;
use crate::node::autopilot::route::CallRoute;
use crate::raft::folders::retire::Disposal;
use crate::types::GroupEvent;
use tokio::time::Instant;

/// One voter of two replaces its group when it has lacked a leader for this many heartbeats.
const ALONE_HEARTBEATS: u32 = 5;

impl Pilot {
    /// Whether the replica's leader, if any, may be unable to serve. It then asks all members.
    pub(super) fn doubts_group(&self) -> bool {
        let own = self.group().map_or(0, |it| it.id);
        self.roster.anchor.as_ref().is_some_and(|anchor| {
            let rules = anchor.rules();
            let is_named = rules.record().is_none_or(|it| it.names(own));
            (!is_named || rules.is_overdue()) && anchor.troubles().unanchored_leader.is_none()
        })
    }

    /// Whether `node` leads the group that the record names, and has a permit.
    pub(super) fn serves_record(anchor: Option<&AnchorLink>, node: &Presence) -> bool {
        anchor.is_some_and(|it| it.rules().record().is_some_and(|it| serves(it, node)))
    }

    /// Changes the replica's group if the record allows or demands that. Otherwise returns the
    /// answers of `round` that the replica may follow. The round has begun at `asked`.
    #[boxed]
    pub(super) async fn obey_anchor(
        &mut self,
        anchor: &AnchorLink,
        round: &Round,
        asked: Instant,
    ) -> Result<Option<Round>> {
        self.check_start(anchor)?;
        let own = self.presence();
        let unanchored = round.nodes().find(|it| it.leads() && it.anchor().is_none());
        anchor.troubles().unanchored_leader = unanchored.map(|it| it.address.clone());
        let record = anchor.rules().record().cloned();
        if let Some((record, old)) = record.as_ref().zip(own.group)
            && !record.names(old.id)
            && let Some(new) = round.nodes().find(|it| serves(record, it)).and_then(|it| it.group)
        {
            return self.move_to(new, record).await.map(|()| None);
        }
        let is_admitted = |node: &Presence| match (own.group, &record) {
            (Some(group), _) if node.is_in(group.id) => true,
            (_, Some(_)) if anchor.is_adopting && node.anchor().is_none() => true,
            (None, Some(record)) if node.leads() => leads(record, node),
            (None, Some(record)) => node.group.is_some_and(|it| record.names(it.id)),
            _ => false,
        };
        let mut admitted = Round { answers: round.answers.clone(), ..Round::default() };
        admitted.answers.retain(|_, (_, it)| is_admitted(&it.callee));
        for leader in admitted.nodes().filter(|it| it.leads()) {
            if let Some((group, report)) = leader.group.zip(leader.anchor()) {
                anchor.rules().note_permit(group.id, asked + report.permit_left.min(anchor.permit));
            }
        }
        match self.claim_ground(anchor, round) {
            Some((ground, old)) => self.claim(anchor, ground, &old).await.map(|()| None),
            None => Ok(Some(admitted)),
        }
    }

    /// Ends a start whose settings are wrong, and so halts its rollout.
    fn check_start(&self, anchor: &AnchorLink) -> Result<()> {
        let caller = self.roster.own().unanchored_caller.clone();
        if let Some(address) = caller.filter(|_| !anchor.is_adopting && self.group().is_none()) {
            return self.fail_start(&AnchorError::Refused(format!(
                "{address} leads a group of this name without an anchor, and this replica would \
                 found a second one: set both the peers and the anchor for one rolling update"
            )));
        }
        let error = anchor.troubles().record.clone();
        error.map_or(Ok(()), |(error, _)| self.fail_start(&error))
    }

    /// Fails if the replica is still starting, and `error` needs an operator.
    pub(super) fn fail_start(&self, error: &AnchorError) -> Result<()> {
        let is_starting = !*self.shared.has_started.borrow();
        match is_starting && !matches!(error, AnchorError::Away(_)) {
            true => Err(Reason::BadOption { detail: error.to_string() }.into()),
            false => Ok(()),
        }
    }

    /// Why the replica may claim the record now, and the version that it may replace.
    fn claim_ground(&self, anchor: &AnchorLink, round: &Round) -> Option<(ClaimGround, Sighting)> {
        let now = Instant::now();
        let own = self.presence();
        let has_waited =
            self.roster.report().leaderless_for >= self.roster.heartbeats(ALONE_HEARTBEATS);
        let needed_in = own.group.filter(|_| has_waited && is_left_alone(&own, round));
        let is_list_whole = round.complete(own.process).is_some() && self.is_enough(round);
        let has_unanchored = round.nodes().any(|it| it.member.is_some() && it.anchor().is_none());
        let may_serve_unseen = has_unanchored || (anchor.is_adopting && !is_list_whole);
        let mut rules = anchor.rules();
        let leads_named = own.leads() && rules.record()?.names(own.group?.id);
        if may_serve_unseen || leads_named {
            rules.restart_watch();
        }
        let usable = CopyPosition::of(&own).max(rules.record()?.saved);
        if round.nodes().any(|it| CopyPosition::of(it) > usable) {
            rules.note_newer_copy(now);
        }
        let can_found = !own.address.is_empty() && !*self.shared.stops.borrow();
        let is_allowed = |it: &ClaimGround| !may_serve_unseen || *it == ClaimGround::NeededVoter;
        // If the member's files cannot be read, only rule 4 can use the backup instead.
        let falls_back = self.claim_failure.is_some() && rules.wait_left(now)?.is_zero();
        let needed_in = needed_in.filter(|_| !falls_back);
        let ground = rules.ground(now, needed_in.map(|it| it.id)).filter(is_allowed);
        let has_paused = self.claim_failure.as_ref().is_none_or(|it| now - it.1 >= anchor.period());
        Some((ground.filter(|_| can_found && has_paused)?, rules.current()?.clone()))
    }

    /// Sets this replica's copy aside, so that it can join the group `new`.
    async fn move_to(&mut self, new: GroupOrigin, record: &AnchorRecord) -> Result<()> {
        self.shared.route.send_replace(CallRoute::None);
        self.retire(Disposal::Keep).await?;
        self.announce(record);
        self.set_group(Some(new));
        self.roster.prompted.notify_one();
        self.vacate().await
    }

    /// Tells the application that the group of `record` replaces this replica's group.
    pub(super) fn announce(&mut self, record: &AnchorRecord) {
        self.leader = None;
        self.members.clear();
        let Some(new) = record.group else { return };
        let known = self.group().map(|it| it.revision);
        if known.is_some() {
            self.shared.events.push(GroupEvent::Refounded { group: new.id });
        }
        let is_news = |first: u64| known.map_or(first == new.first_revision, |it| it < first);
        if let Some(lost) = record.lost.filter(|it| is_news(it.before.get())) {
            tracing::warn!(group = self.roster.name, "{lost}");
            self.shared.events.push(GroupEvent::WritesLost { lost });
        }
    }

    /// Completes "the start waits for …".
    pub(super) fn awaited_of_anchor(&self, anchor: &AnchorLink) -> String {
        let failure = self.claim_failure.clone().filter(|it| it.1.elapsed() < anchor.permit);
        if let Some((error, _)) = anchor.troubles().record.clone().or(failure) {
            return format!("its anchor: {error}");
        }
        let rules = anchor.rules();
        let Some((record, left)) = rules.record().zip(rules.wait_left(Instant::now())) else {
            return "the first answer of its anchor".to_owned();
        };
        let unless = if anchor.is_adopting { " in which all listed replicas answer" } else { "" };
        let wait = format!("{} s{unless}", left.as_secs());
        match record.phase {
            RecordPhase::Blank => format!("{wait}, because a new anchor looks like a deleted one"),
            _ => format!(
                "a leader at {}, or for {wait} without a renewal of the anchor. If that time does \
                 not run out, check the network, and that no other environment uses this anchor",
                record.members.join(", ")
            ),
        }
    }
}

/// Whether `node` leads the group that `record` names, and uses the same store. A store that was
/// copied into another environment has the same addresses, but an old nonce.
fn leads(record: &AnchorRecord, node: &Presence) -> bool {
    let has_seen = node.anchor().is_some_and(|it| it.nonces.contains(&record.nonce));
    node.leads() && has_seen && node.group.is_some_and(|it| record.names(it.id))
}

fn serves(record: &AnchorRecord, node: &Presence) -> bool {
    leads(record, node) && node.anchor().is_some_and(|it| !it.permit_left.is_zero())
}

/// Whether every majority needs the member of `own`, and no majority has answered in `round`.
pub(super) fn is_left_alone(own: &Presence, round: &Round) -> bool {
    let Some((member, group)) = own.member.as_ref().zip(own.group) else { return false };
    let mut known = Round { answers: round.answers.clone(), ..Round::default() };
    known.answers.entry(own.process).or_default().1.callee = own.clone();
    own.leader().is_none()
        && is_needed(member.id, &member.voters)
        && known.lost_majority(group).is_some()
}
