//! The phases of a replica, each with its data and timers. A change of the phase resets them.
//!
//! This file only measures. The rules that use the measurements are in
//! [`founding`](super::founding), [`directory`](super::directory) and
//! [`readiness`](super::readiness).

use super::observed::Observed;
use crate::anchor::objects::{DataPosition, RecordPhase};
use crate::anchor::rules::{AnchorRules, SeenRecord};
use crate::api::locate::GroupOrigin;
use crate::fault::{Mutant, mutant};
use crate::replica::probe::{Probe, Survivor};
use crate::replica::roster::REMEMBERED_HEARTBEATS;
use crate::util::vec_map::VecMap;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// For how many heartbeats a replica leaves the refounding to a better survivor that no longer
/// answers. An operator's request counts for only `REMEMBERED_HEARTBEATS`, so one request cannot
/// make two replicas refound.
const SURVIVOR_HEARTBEATS: u32 = 2 * REMEMBERED_HEARTBEATS;
/// The time that the restart of a process is assumed to take at most.
const RESTART: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) enum ReplicaPhase {
    /// The replica or its member is new, and has not had a probe yet.
    #[default]
    Starting,
    /// The replica has a leader. With an anchor, the record also names that leader's group, and the
    /// replica has been served by a group before.
    Following,
    /// Without an anchor: the replica has no group, and finds no leader.
    Seeking(Seeking),
    /// Without an anchor: the replica has a group, and finds no leader.
    Lost(LostGroup),
    /// With an anchor: any other time after the first probe.
    Unserved(Unserved),
}

/// A value, and since when it has been seen, or when it was last seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Timed<T> {
    pub(super) value: T,
    pub(super) at: Instant,
}

/// Keeps `since` at the beginning of the time in which a condition `holds`.
pub(super) fn note_condition(since: &mut Option<Instant>, holds: bool, now: Instant) {
    *since = holds.then(|| since.unwrap_or(now));
}

/// Whether the time `next` has come. If so, sets it to one `pause` later.
pub(super) fn take_turn(next: &mut Instant, now: Instant, pause: Duration) -> bool {
    let is_due = *next <= now;
    if is_due {
        *next = now + pause;
    }
    is_due
}

/// The processes that have answered, and since when each probe has been complete and has had
/// exactly these.
#[derive(Clone, Debug, Default)]
pub(super) struct StableAnswers(Option<Timed<BTreeSet<u64>>>);

impl StableAnswers {
    pub(super) fn note(&mut self, seen: &Observed<'_>) {
        let processes = seen.probe.complete(seen.own.process);
        if processes.as_ref() != self.0.as_ref().map(|before| &before.value) {
            self.0 = processes.map(|value| Timed { value, at: seen.now });
        }
    }

    pub(super) fn since(&self) -> Option<Instant> {
        self.0.as_ref().map(|processes| processes.at)
    }

    /// Whether all listed replicas, including this one, have answered unchanged for a while.
    pub(super) fn are_settled(&self, seen: &Observed<'_>) -> bool {
        self.since().is_some_and(|since| seen.now - since >= seen.settled())
    }
}

#[derive(Debug, Default)]
pub(super) struct Seeking {
    pub(super) answers: StableAnswers,
    /// Since when only nodes with other group names have answered.
    pub(super) foreign_since: Option<Instant>,
}

impl Seeking {
    pub(super) fn note(&mut self, seen: &Observed<'_>) {
        let probe = seen.probe;
        self.answers.note(seen);
        let are_foreign = probe.foreign > 0 && probe.foreign == probe.gaps.len();
        note_condition(
            &mut self.foreign_since,
            are_foreign && seen.others().count() == 0,
            seen.now,
        );
    }
}

#[derive(Debug, Default)]
pub(super) struct LostGroup {
    pub(super) group: GroupOrigin,
    pub(super) answers: StableAnswers,
    /// The best recent survivor, and when it has last answered.
    best_survivor: Option<Timed<Survivor>>,
    /// Since when the answers of all listed replicas have shown that the majority is lost.
    pub(super) lost_since: Option<Instant>,
    /// When a probe with the whole list has last shown that the majority is lost.
    loss_seen: Option<Instant>,
    /// The listed addresses whose latest answer since `lost_since` came from no member, and when.
    without_member: VecMap<String, Instant>,
}

impl LostGroup {
    pub(super) fn new(group: GroupOrigin, answers: StableAnswers) -> Self {
        Self { group, answers, ..Self::default() }
    }

    /// Whether enough replicas, and all that are listed, have answered unchanged for a while.
    pub(super) fn is_list_settled(&self, seen: &Observed<'_>) -> bool {
        self.answers.are_settled(seen) && seen.are_enough_listed()
    }

    /// Starts the wait for the lost group's sessions, or starts it anew.
    ///
    /// Voters could be renewing sessions at a listed address that does not answer. So such silence
    /// starts the wait again. There are two exceptions, each for [`RESTART`] (15 s):
    /// - The latest answer at that address came from a replica without a member. Otherwise each
    ///   lost answer, and each replica that reopens its port after it has forgotten the group,
    ///   would add a wait.
    /// - The lookup of the list has failed. The replica then asks the former members in place of
    ///   the list, and those never answer.
    pub(super) fn note_loss(&mut self, seen: &Observed<'_>) {
        let Observed { probe, now, .. } = *seen;
        if mutant(Mutant::FailedLookupRestartsWait) {
            self.loss_seen = None;
        }
        if !probe.lacks_list {
            self.loss_seen = Some(now);
        } else if self.loss_seen.is_some_and(|at| now - at < RESTART) {
            return;
        }
        self.without_member.retain(|_, at| self.lost_since.is_some() && now - *at < RESTART);
        let may_hide_voter = |address| !self.without_member.contains_key(address);
        if self.lost_since.is_none() || probe.unanswered.iter().any(may_hide_voter) {
            self.lost_since = self.answers.since();
        }
        self.without_member.retain(|address, _| probe.unanswered.contains(address));
        for answer in probe.answers.values() {
            if answer.located.callee.member.is_none() {
                self.without_member.insert(answer.address.clone(), now);
            }
        }
    }

    /// How long sessions of the lost group may still run. `known` includes this replica.
    pub(super) fn sessions_left(&self, now: Instant, known: &Probe) -> Duration {
        if mutant(Mutant::SessionsAreNotAwaited) {
            return Duration::ZERO;
        }
        let waited = self.lost_since.map_or(Duration::ZERO, |since| now - since);
        known.session_wait(self.group).saturating_sub(waited)
    }

    /// Returns whether this replica has the most recent log, also compared with replicas that have
    /// stopped answering a short time ago. The survivor closes its port while it refounds, and
    /// another replica must not refound meanwhile.
    pub(super) fn note_survivor(&mut self, seen: &Observed<'_>, known: &Probe) -> bool {
        if mutant(Mutant::SurvivorIsForgotten) {
            self.best_survivor = None;
        }
        let remembered = seen.heartbeats(SURVIVOR_HEARTBEATS);
        let recent = self.best_survivor.filter(|best| seen.now - best.at < remembered);
        let present = known.survivor(self.group).map(|value| Timed { value, at: seen.now });
        self.best_survivor = recent.max(present);
        self.best_survivor.is_some_and(|best| best.value.process == seen.own.process)
    }
}

#[derive(Debug)]
pub(super) struct Unserved {
    /// Since when each read of the record has shown a group that serves.
    serving_since: Option<Instant>,
    /// Whether a group has renewed the record since then.
    pub(super) is_renewed: bool,
    /// Whether the record is renewed, and no leader answers.
    pub(super) is_cut_off: bool,
    /// Whether the record has missed a renewal, and no leader answers.
    pub(super) is_abandoned: bool,
    /// The position of the saved state from which the service has last read its configurations.
    pub(super) followed: Option<DataPosition>,
    /// The earliest times for the next steps that call the store.
    pub(super) next_following: Instant,
    pub(super) next_notes: Instant,
    pub(super) next_address: Instant,
    pub(super) next_release: Instant,
}

impl Unserved {
    pub(super) fn new(now: Instant, period: Duration) -> Self {
        Self {
            serving_since: None,
            is_renewed: false,
            is_cut_off: false,
            is_abandoned: false,
            followed: None,
            next_following: now + period,
            next_notes: now,
            next_address: now,
            next_release: now,
        }
    }

    pub(super) fn note(&mut self, seen: &Observed<'_>, rules: &AnchorRules, hears_leader: bool) {
        let Some(read @ SeenRecord { record, .. }) = rules.current() else { return };
        let is_serving = record.phase == RecordPhase::Serving && !rules.is_overdue();
        note_condition(&mut self.serving_since, is_serving, seen.now);
        // Earlier renewals do not count, because joining a new group takes a moment.
        self.is_renewed = self.serving_since.is_some_and(|at| read.since > at + rules.period() / 2);
        // A probe ends early if a member names a new leader, as it does during a rollout.
        let is_proven = self.is_cut_off || seen.probe.has_asked_all;
        self.is_cut_off = self.is_renewed && !hears_leader && is_proven;
        self.is_abandoned = read.is_unrenewed() && !hears_leader;
    }
}
