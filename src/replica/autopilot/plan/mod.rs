//! The rules by which the Raft leader changes the members. They are pure functions of a
//! [`Situation`].
//!
//! | situation, in the order of priority | change |
//! |---|---|
//! | a learner is leaving, or has been silent for a minute | removes it |
//! | the leader is leaving | hands the leadership to a voter that stays |
//! | the leader cannot renew its permit | hands the leadership to a voter that reaches the store |
//! | a voter is leaving, or has been silent for ten heartbeats | exchanges it for a learner, in one joint change |
//! | too few voters stay | promotes a learner |
//! | a voter is leaving, and no replacement is in sight | makes it a learner |
//! | with an anchor: a voter has been silent for 30 s, or for a shorter permit | makes it a learner |
//! | with an anchor: the next crash of voters that have just crashed would stop the others | makes one a learner |
//! | there are too many voters | makes one a learner |
//! | a learner's zone has two voters fewer than another zone | exchanges it for a voter of that zone |
//! | the same holds for hosts, and the zones stay as even | exchanges it for a voter of that host |
//!
//! A member that *drains* is leaving, but its process still needs the group. It gives up its vote
//! like any leaving member, and stays a learner until its shutdown. While no other replica can take
//! over, it counts as staying. So it gets a vote back if the other members shut down first.
//!
//! Invariants
//! - Without an anchor, silence never lowers the number of voters. A silent voter may have data
//!   that the group will need.
//! - Only a learner that answers and has caught up becomes a voter.
//! - A leaving member stays until a committed membership lacks it, and the leader never removes itself. So the last
//!   voter leaves only after another member has its data.
//! - A member that was started with `form` or `join` is never promoted. If it is silent, the rules apply to it too:
//!   a new leader cannot tell it from a dead replica.

use crate::api::locate::{Instruction, ReplicaFaults, ReplicaPresence};
use crate::fault::{Mutant, mutant};
use crate::replica::roster::place::{HOST, Place, ZONE};
use crate::replica::roster::{REPORT_HEARTBEATS, is_draining};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

/// A member counts as answering if it has answered within this many heartbeats.
const ANSWERS_HEARTBEATS: u32 = 3;
/// A voter that is silent for this many heartbeats loses its vote to a learner. That costs little if it was only paused:
/// it remains a learner.
pub(super) const SILENT_HEARTBEATS: u32 = 10;
/// A member that is silent for this many heartbeats no longer keeps a client replica from joining.
const ABSENT_HEARTBEATS: u32 = 50;
/// A learner that is silent for this many heartbeats is removed: a minute by default.
const REMOVED_HEARTBEATS: u32 = 300;
/// Crashes that are this many heartbeats apart count as separate events.
const SEPARATE_HEARTBEATS: u32 = 50;

/// What the leader knows about a member.
#[derive(Clone, Debug, Default)]
pub(super) struct Seat {
    pub(super) id: u64,
    pub(super) is_voter: bool,
    pub(super) silent_for: Duration,
    /// For how long this leader has known the member.
    pub(super) known_for: Duration,
    pub(super) has_caught_up: bool,
    /// `None` if the member has not reported to this leader: it is silent, or is not a replica.
    pub(super) report: Option<ReplicaPresence>,
}

/// What the leader knows about the group.
#[derive(Clone, Debug, Default)]
pub(super) struct Situation {
    pub(super) leader: u64,
    pub(super) heartbeat: Duration,
    /// Set if the group has an anchor.
    pub(super) permit: Option<Duration>,
    pub(super) permit_left: Duration,
    /// Whether the leader keeps failing to renew that permit.
    pub(super) lacks_store: bool,
    pub(super) seats: Vec<Seat>,
    /// Whether a change of the members has begun and is not committed to its end. The old voters still count then.
    pub(super) is_changing: bool,
    /// The number of replicas that are not members.
    pub(super) clients: usize,
    /// The places of the replicas that were told to join and are not members yet.
    pub(super) invited: Vec<Place>,
}

/// A change of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Sets the voters. Former voters become learners.
    SetVoters(BTreeSet<u64>),
    /// Removes a learner.
    Remove(u64),
    HandOver(u64),
}

impl Seat {
    pub(super) fn zone(&self) -> &str {
        self.report.as_ref().map_or("", |report| &report.options.zone)
    }

    fn place(&self) -> Place {
        Place::of(self.report.as_ref())
    }

    fn faults(&self) -> ReplicaFaults {
        self.report.as_ref().map(|it| it.details.faults).unwrap_or_default()
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.leaving_for.is_some())
    }

    pub(super) fn is_draining(&self) -> bool {
        self.report.as_ref().is_some_and(is_draining)
    }

    /// Whether the member is leaving and has used up three quarters of its time for that.
    fn must_leave_soon(&self) -> bool {
        let is_late =
            |it: &ReplicaPresence| it.leaving_for >= Some(it.options.leave_within / 4 * 3);
        self.report.as_ref().is_some_and(is_late)
    }
}

impl Situation {
    /// Whether a replica that stays has a vote, or can get one now.
    pub(super) fn has_staying_replica(&self) -> bool {
        self.working_voters().any(|seat| seat.report.is_some()) || self.successor().is_some()
    }

    /// The same situation, in which the members that drain count as staying.
    pub(super) fn without_drains(mut self) -> Self {
        for report in self.seats.iter_mut().filter_map(|seat| seat.report.as_mut()) {
            if is_draining(report) {
                report.leaving_for = None;
            }
        }
        self
    }

    /// The situation from which the next change follows.
    pub(super) fn for_changes(self) -> Self {
        if self.has_staying_replica() { self } else { self.without_drains() }
    }

    /// The wanted numbers of voters and learners: the largest that a staying replica asks for. So a rolling update can
    /// raise or lower them.
    pub(super) fn wanted(&self) -> (usize, usize) {
        let counts = |seat: &&Seat| seat.id == self.leader || self.stays(seat, ABSENT_HEARTBEATS);
        let options =
            self.seats.iter().filter(counts).filter_map(|it| Some(&it.report.as_ref()?.options));
        options.fold((0, 0), |(voters, learners), it| {
            (voters.max(it.voters as usize), learners.max(it.learners as usize))
        })
    }

    fn is_silent(&self, seat: &Seat, heartbeats: u32) -> bool {
        seat.silent_for >= self.heartbeat * heartbeats
    }

    /// Whether the member is not leaving, and has answered within this many heartbeats.
    fn stays(&self, seat: &Seat, heartbeats: u32) -> bool {
        !seat.is_leaving() && !self.is_silent(seat, heartbeats)
    }

    /// Whether the member stays, answers and has caught up.
    fn is_fit(&self, seat: &Seat) -> bool {
        self.stays(seat, ANSWERS_HEARTBEATS) && seat.has_caught_up
    }

    fn voters(&self) -> impl Iterator<Item = &Seat> + Clone {
        self.seats.iter().filter(|seat| seat.is_voter)
    }

    /// The learners that are replicas.
    fn learners(&self) -> impl Iterator<Item = &Seat> + Clone {
        self.seats.iter().filter(|seat| !seat.is_voter && seat.report.is_some())
    }

    /// The voters that are neither leaving nor silent.
    fn working_voters(&self) -> impl Iterator<Item = &Seat> + Clone {
        self.voters().filter(|seat| self.stays(seat, SILENT_HEARTBEATS))
    }

    fn places_of_voters(&self) -> Vec<Place> {
        self.working_voters().map(Seat::place).collect()
    }

    /// The numbers of working voters in the zone of `seat`, and on its host.
    fn voters_near(&self, seat: &Seat) -> [usize; 2] {
        seat.place().neighbours(&self.places_of_voters())
    }

    /// Whether the member has just crashed. Its crash no longer counts when it has kept running
    /// through later crashes of all other voters.
    fn has_crashed(&self, seat: &Seat) -> bool {
        if mutant(Mutant::CrashingVotersStay) {
            return false;
        }
        let Some(own) = seat.faults().crashed_ago else { return false };
        // Reports differ in age. With a single limit, a vote could be taken and given in turns.
        let apart =
            SEPARATE_HEARTBEATS / if self.voters().count() < self.wanted().0 { 2 } else { 1 };
        let later = own.saturating_sub(self.heartbeat * apart);
        let is_later = |it: &Seat| it.faults().crashed_ago.is_some_and(|ago| ago < later);
        !self.voters().all(|it| it.id == seat.id || is_later(it))
    }

    /// Whether `voters` would have to wait for a permit if those crash again that have just
    /// crashed. One voter of two never waits.
    fn is_fragile<'a>(&self, voters: impl Iterator<Item = &'a Seat> + Clone) -> bool {
        let all = voters.clone().count();
        let crashed = voters.filter(|it| self.has_crashed(it)).count();
        all > 2 && crashed < all && crashed * 2 >= all
    }

    /// Whether a learner may get a vote beside the working voters.
    fn may_vote(&self, learner: &Seat) -> bool {
        !self.has_crashed(learner) || !self.is_fragile(self.working_voters().chain([learner]))
    }

    /// The learner that should get the next vote: one with the fewest voters in its zone, and then
    /// on its host. Of those it is the last to have joined, which a rolling update replaces last.
    fn successor(&self) -> Option<&Seat> {
        let fit = self.learners().filter(|seat| self.is_fit(seat) && self.may_vote(seat));
        fit.min_by_key(|seat| (self.has_crashed(seat), self.voters_near(seat), Reverse(seat.id)))
    }

    /// The voter that the group needs least: a silent one, or else the oldest with the most voters
    /// near it.
    fn spare_voter(&self) -> Option<&Seat> {
        self.voters().filter(|seat| seat.id != self.leader).max_by_key(|seat| {
            (self.is_silent(seat, SILENT_HEARTBEATS), self.voters_near(seat), Reverse(seat.id))
        })
    }

    /// The present voters with `added`, and without those for which `is_out` holds.
    fn set_voters(&self, added: Option<&Seat>, is_out: impl Fn(&Seat) -> bool) -> Step {
        let kept = self.voters().filter(|seat| !is_out(seat));
        Step::SetVoters(kept.chain(added).map(|seat| seat.id).collect())
    }

    /// Whether a fault may be the reason for `step`, rather than a start or a stop.
    pub(super) fn has_fault(&self, step: &Step) -> bool {
        let is_silent = |seat: &Seat| self.is_silent(seat, SILENT_HEARTBEATS);
        match step {
            Step::Remove(id) => self.seats.iter().any(|seat| seat.id == *id && is_silent(seat)),
            Step::HandOver(_) => self.lacks_store,
            Step::SetVoters(_) => {
                self.voters().any(|seat| is_silent(seat) || self.has_crashed(seat))
            }
        }
    }

    /// The next change, and a sentence that gives its reason.
    pub(super) fn next_step(&self) -> Option<(Step, String)> {
        self.remove_learner()
            .or_else(|| self.hand_over())
            .or_else(|| self.hand_over_for_store())
            .or_else(|| self.fill_vote())
            .or_else(|| self.shrink())
            .or_else(|| self.demote_dead_voter())
            .or_else(|| self.demote_crashed_voter())
            .or_else(|| self.balance())
    }

    fn remove_learner(&self) -> Option<(Step, String)> {
        let shuts_down = |seat: &&Seat| seat.is_leaving() && !seat.is_draining();
        if let Some(Seat { id, .. }) = self.learners().find(shuts_down) {
            return Some((Step::Remove(*id), format!("removes member {id}, which is leaving")));
        }
        // A learner without a report counts here, because a dead replica never reports to a new leader.
        let is_gone = |seat: &&Seat| !seat.is_voter && self.is_silent(seat, REMOVED_HEARTBEATS);
        let Seat { id, silent_for, .. } = self.seats.iter().find(is_gone)?;
        Some((
            Step::Remove(*id),
            format!("removes member {id}, which has been silent for {silent_for:.0?}"),
        ))
    }

    fn hand_over(&self) -> Option<(Step, String)> {
        self.seats.iter().find(|seat| seat.id == self.leader && seat.is_leaving())?;
        let id = self.voters().filter(|seat| self.is_fit(seat)).map(|seat| seat.id).max()?;
        Some((Step::HandOver(id), format!("is leaving, and hands the leadership to member {id}")))
    }

    fn hand_over_for_store(&self) -> Option<(Step, String)> {
        if mutant(Mutant::LeaderWithoutStoreStays) {
            return None;
        }
        if !self.lacks_store {
            return None;
        }
        let can_lead = |it: &&Seat| {
            let has_anchor = it.report.as_ref().is_some_and(|it| it.details.anchor.is_some());
            has_anchor && self.is_fit(it) && !it.faults().lacks_store && !it.faults().lacks_disk
        };
        // A new leader gives each session its whole time to live again. So first let the sessions
        // of a member end that has just died, unless the permit is running out.
        let permit = self.permit.unwrap_or_default();
        let recent = self.heartbeat * ANSWERS_HEARTBEATS..permit / 5;
        if self.permit_left > permit / 3
            && self.seats.iter().any(|it| recent.contains(&it.silent_for))
        {
            return None;
        }
        // Try the voters in turn, because one that only reads the store reports no fault.
        let ids = self.voters().filter(can_lead).map(|it| it.id).filter(|id| *id != self.leader);
        let id = ids.min_by_key(|id| id.wrapping_sub(self.leader))?;
        let why = format!("cannot renew its permit, and hands the leadership to member {id}");
        Some((Step::HandOver(id), why))
    }

    fn fill_vote(&self) -> Option<(Step, String)> {
        let (new, wanted) = (self.successor()?, self.wanted().0);
        let is_lost = |seat: &&Seat| seat.id != self.leader && !self.stays(seat, SILENT_HEARTBEATS);
        if let Some(old) = self.voters().filter(is_lost).max_by_key(|seat| seat.silent_for) {
            let why = match old.is_leaving() {
                true => "is leaving".to_owned(),
                false => format!("has been silent for {:.1?}", old.silent_for),
            };
            let why =
                format!("gives the vote of member {}, which {why}, to member {}", old.id, new.id);
            return Some((self.set_voters(Some(new), |seat| seat.id == old.id), why));
        }
        let staying = self.voters().filter(|seat| !seat.is_leaving()).count();
        let why = format!("promotes member {}: the group has {staying} of {wanted} voters", new.id);
        (staying < wanted).then(|| (self.set_voters(Some(new), |_| false), why))
    }

    fn shrink(&self) -> Option<(Step, String)> {
        // A new leader may not have the reports of the client replicas yet, nor that of a learner.
        let all_report = self.heartbeat * (REPORT_HEARTBEATS + 1);
        let is_successor_near = self.clients > 0
            || self.seats.iter().any(|seat| seat.id == self.leader && seat.known_for < all_report)
            || !self.invited.is_empty()
            || self.seats.iter().any(|seat| {
                !seat.is_voter && self.stays(seat, SILENT_HEARTBEATS) && self.may_vote(seat)
            });
        // Without an anchor, two voters survive no crash. So a voter that drains keeps its vote if
        // the others are a majority: its kill does no harm, and until then it helps.
        let others_suffice = self.working_voters().count() * 2 > self.voters().count();
        let keeps_draining = others_suffice && self.permit.is_none();
        let goes = |seat: &&Seat| {
            seat.id != self.leader
                && seat.is_leaving()
                && !(seat.is_draining() && keeps_draining)
                && (!is_successor_near || seat.must_leave_soon())
        };
        let id = self.voters().find(goes)?.id;
        let why = format!("takes the vote of member {id}, which is leaving without a successor");
        // If the remaining voters would have no majority that answers, the silent ones lose their votes too. Otherwise
        // the group would stop as soon as the leaving member ends.
        let is_silent = |seat: &Seat| self.is_silent(seat, SILENT_HEARTBEATS);
        let remaining = self.voters().filter(|seat| seat.id != id);
        let mut lacks_majority =
            remaining.clone().filter(|seat| is_silent(seat)).count() * 2 >= remaining.count();
        if mutant(Mutant::SilentVotersOutnumber) {
            lacks_majority = false;
        }
        if lacks_majority {
            let why = format!("{why}, and the votes of the silent members");
            return Some((self.set_voters(None, |seat| seat.id == id || is_silent(seat)), why));
        }
        Some((self.set_voters(None, |seat| seat.id == id), why))
    }

    /// Of two voters, each can replace the group at once. A dead third voter would prevent that.
    fn demote_dead_voter(&self) -> Option<(Step, String)> {
        let permit = self.permit?;
        let Seat { id, silent_for, .. } =
            self.voters().find(|it| it.id != self.leader && it.silent_for >= permit)?;
        let why =
            format!("takes the vote of member {id}, which has been silent for {silent_for:.0?}");
        Some((self.set_voters(None, |seat| seat.id == *id), why))
    }

    fn demote_crashed_voter(&self) -> Option<(Step, String)> {
        let crashed = self.voters().filter(|it| it.id != self.leader && self.has_crashed(it));
        let id = crashed.max_by_key(|it| (!self.is_fit(it), it.id))?.id;
        let others_work =
            self.voters().all(|it| it.id == id || (self.is_fit(it) && it.report.is_some()));
        let why = format!("takes the vote of member {id}: too many voters have just crashed");
        (others_work && self.is_fragile(self.voters()))
            .then(|| (self.set_voters(None, |seat| seat.id == id), why))
    }

    fn balance(&self) -> Option<(Step, String)> {
        // Leave the voters alone while one of them is leaving, or is not a replica yet.
        let is_settled = |seat: &Seat| match seat.report {
            Some(_) => !seat.is_leaving(),
            None => self.is_silent(seat, SILENT_HEARTBEATS),
        };
        let old = self.spare_voter().filter(|_| self.voters().all(is_settled))?;
        let (count, wanted) = (self.voters().count(), self.wanted().0);
        if count > wanted {
            let why = format!(
                "takes the vote of member {}: {count} voters are more than {wanted}",
                old.id
            );
            return Some((self.set_voters(None, |seat| seat.id == old.id), why));
        }
        self.spread(ZONE).or_else(|| self.spread(HOST))
    }

    /// Exchanges a voter for a learner whose zone or host (the `scope`) has two voters fewer.
    fn spread(&self, scope: usize) -> Option<(Step, String)> {
        let places = self.places_of_voters();
        let near = |seat: &Seat| seat.place().neighbours(&places);
        let is_better = |(old, new): &(&Seat, &Seat)| {
            // Otherwise the rule for zones would undo the exchange.
            let keeps_zones = new.zone() == old.zone() || near(new)[ZONE] < near(old)[ZONE];
            keeps_zones && near(new)[scope] + 2 <= near(old)[scope]
        };
        let fit = self.learners().filter(|seat| self.is_fit(seat) && !self.has_crashed(seat));
        let followers = self.voters().filter(|seat| seat.id != self.leader);
        let pairs = followers.flat_map(|old| fit.clone().map(move |new| (old, new)));
        let (old, new) = pairs
            .filter(is_better)
            .min_by_key(|(old, new)| (near(new), Reverse(near(old)), Reverse(new.id), old.id))?;
        let at = if scope == ZONE { "in zone" } else { "on host" };
        let show = |it: &Seat| format!("member {} {at} {:?}", it.id, it.place().name(scope));
        let why =
            format!("gives the vote of {} to {}, which has fewer voters", show(old), show(new));
        Some((self.set_voters(Some(new), |seat| seat.id == old.id), why))
    }

    /// The places of the members that count against the limit of members, and of the replicas that
    /// are about to join.
    fn occupied(&self) -> Vec<Place> {
        let counted = self.seats.iter().filter(|seat| self.stays(seat, ABSENT_HEARTBEATS));
        counted.map(Seat::place).chain(self.invited.iter().cloned()).collect()
    }

    /// The instruction for a replica at `place` that is not a member, and that the leader has known
    /// for `known_for`. It waits for the reason that [`Self::instruct_member`] gives.
    pub(super) fn instruct_client(
        &self,
        place: &Place,
        known_for: Duration,
    ) -> Option<Instruction> {
        let (voters, learners) = self.wanted();
        let occupied = self.occupied();
        let is_missing = |scope: usize| {
            Place::distinct(&occupied)[scope] < voters && place.neighbours(&occupied)[scope] == 0
        };
        let working = self.seats.iter().filter(|seat| self.stays(seat, SILENT_HEARTBEATS)).count();
        if occupied.len() < voters + learners
            || working + self.invited.len() < voters
            || is_missing(ZONE)
            || is_missing(HOST)
        {
            return Some(Instruction::Join);
        }
        let fit = self.seats.iter().filter(|seat| self.is_fit(seat)).count();
        let may_be_dead =
            |it: &Seat| it.silent_for > known_for && self.stays(it, ABSENT_HEARTBEATS);
        let waits = fit < voters || self.is_changing || self.voters().any(may_be_dead);
        if mutant(Mutant::ReadyWithoutVote) {
            return None;
        }
        waits.then_some(Instruction::Wait)
    }

    /// The instruction for a replica whose disk has no room for the data. If it were always ready,
    /// a rollout could replace all members by such replicas.
    pub(super) fn instruct_without_disk(&self) -> Option<Instruction> {
        (self.working_voters().count() < self.wanted().0).then_some(Instruction::Wait)
    }

    /// The instruction for the member `id`.
    ///
    /// An orchestrator ends the next replica as soon as a new one is ready. So a learner waits while the group may need
    /// it as a voter. Only voters that have answered since the learner joined count, because it may replace one that
    /// was killed a moment before.
    pub(super) fn instruct_member(&self, id: u64) -> Option<Instruction> {
        if self.surplus() == Some(id) {
            return Some(Instruction::Leave);
        }
        let is_needed = |learner: &Seat| {
            let answers = |it: &&Seat| !it.is_leaving() && it.silent_for <= learner.known_for;
            let lacks_voters = self.voters().filter(answers).count() < self.wanted().0;
            lacks_voters && !learner.is_leaving() && self.may_vote(learner)
        };
        let waits = self.is_changing || self.learners().any(|it| it.id == id && is_needed(it));
        if mutant(Mutant::ReadyWithoutVote) {
            return None;
        }
        waits.then_some(Instruction::Wait)
    }

    /// The learner that should become a client, if the group has too many members.
    fn surplus(&self) -> Option<u64> {
        let (voters, learners) = self.wanted();
        let staying = self.seats.iter().filter(|seat| {
            (seat.is_voter || seat.report.is_some()) && self.stays(seat, SILENT_HEARTBEATS)
        });
        if staying.clone().count() <= voters + learners || self.working_voters().count() < voters {
            return None;
        }
        let places: Vec<Place> = staying.clone().map(Seat::place).collect();
        let members_near = |seat: &Seat| seat.place().neighbours(&places);
        // Keep the only member of a zone or a host that the voters lack. It would join again.
        let spread = Place::distinct(&self.places_of_voters());
        let is_spare =
            |seat: &Seat, scope: usize| members_near(seat)[scope] > 1 || spread[scope] >= voters;
        let spare = staying.filter(|it| !it.is_voter && is_spare(it, ZONE) && is_spare(it, HOST));
        spare.max_by_key(|seat| (members_near(seat), seat.id)).map(|seat| seat.id)
    }

    /// Says whether the group has the voters that it wants, and if not, what it waits for.
    pub(super) fn summary(&self) -> String {
        let (working, wanted) = (self.working_voters().count(), self.wanted().0);
        let count = format!("{working} of {wanted} wanted voters work");
        if working >= wanted {
            let places = self.places_of_voters();
            let crowded = places.iter().find(|it| it.neighbours(&places)[HOST] * 2 > working);
            return match crowded.map_or("", |place| place.name(HOST)) {
                "" => count,
                host => format!("{count}, most on host {host:?}: start a replica on another host"),
            };
        }
        match self.learners().find(|seat| self.stays(seat, SILENT_HEARTBEATS)) {
            Some(seat) if !self.may_vote(seat) => {
                format!("{count}: member {} gets no vote yet, because it has crashed", seat.id)
            }
            Some(Seat { id, .. }) => {
                format!("{count}: member {id} gets a vote when it has caught up")
            }
            None if self.clients > 0 || !self.invited.is_empty() => {
                format!("{count}: a replica is joining")
            }
            None if self.permit.is_some() => format!("{count}, which is enough with an anchor"),
            None => format!("{count}: start another replica"),
        }
    }
}

#[cfg(test)]
mod tests;
