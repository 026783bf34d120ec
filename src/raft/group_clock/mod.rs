//! The group's time: the wall clock by which keys expire. Only the leader tells it.
//!
//! The leader reads the clocks of all members in rounds (`member/deadlines/clocks.rs`), and [`table`] makes
//! one time from them. Between two rounds, that time runs with the leader's monotonic clock. The
//! leader also sends its table to the others, so the next leader knows what each clock showed before.
//!
//! Leases do not use this time. They have the monotonic clock of the [lessor](super::lessor).
//!
//! Invariant: a leader tells no time before a majority of the voters has answered it in its term.

mod table;

pub(crate) use table::{ClockReading, SharedClock};

use crate::fault::{Mutant, mutant};
use crate::types::Moment;
use crate::util::poison::IgnorePoison;
use crate::util::world::{clock_settings, system_time};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, UNIX_EPOCH};
use table::{ClockTable, Micros, TOLERANCE, wall_micros};
use tokio::sync::Notify;
use tokio::time::Instant;

/// This member's knowledge of the group's time.
#[derive(Debug)]
pub(crate) struct GroupClock {
    node: u64,
    /// The zero of the monotonic times in the table.
    began: Instant,
    known: Mutex<KnownClocks>,
    /// Asks the leader's task for a round before its time.
    pub(crate) round_wanted: Notify,
    /// Tells the task that expires keys that a round has ended.
    pub(crate) round_ended: Notify,
}

#[derive(Debug, Default)]
struct KnownClocks {
    table: ClockTable,
    /// The value of [`clock_settings`] since which the table is valid.
    settings: u64,
    /// While this member leads: its term, and the offset of the group's time.
    led: Option<(u64, Micros)>,
    /// The term in which this member has deleted all keys that were overdue when it began to lead.
    cleared_term: Option<u64>,
}

impl GroupClock {
    pub(crate) fn new(node: u64) -> Self {
        let (round_wanted, round_ended) = Default::default();
        Self { node, began: Instant::now(), known: Mutex::default(), round_wanted, round_ended }
    }

    fn monotonic(&self, at: Instant) -> Micros {
        Micros::try_from(at.duration_since(self.began).as_micros()).unwrap_or(Micros::MAX)
    }

    fn known(&self) -> MutexGuard<'_, KnownClocks> {
        let mut known = self.known.lock().ignore_poison();
        // A test that sets all clocks means the new time, even in a group of one.
        let settings = clock_settings();
        if std::mem::replace(&mut known.settings, settings) != settings {
            known.table = ClockTable::default();
        }
        known
    }

    /// What this member's wall clock shows, in microseconds since 1970.
    pub(crate) fn own_time() -> u64 {
        let since_1970 = system_time().duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since_1970.as_micros()).unwrap_or(u64::MAX)
    }

    /// The reading from a call that was `sent` earlier, and to which `node` has just answered `time`.
    pub(crate) fn reading(&self, node: u64, sent: Instant, time: u64) -> ClockReading {
        let lowest = wall_micros(time) - self.monotonic(Instant::now());
        ClockReading { node, lowest, highest: wall_micros(time) - self.monotonic(sent) }
    }

    fn own_reading(&self) -> ClockReading {
        self.reading(self.node, Instant::now(), Self::own_time())
    }

    /// The group's time, if this member leads in `term` and knows it.
    pub(crate) fn now(&self, term: u64) -> Option<Moment> {
        let own = self.own_reading();
        let known = self.known();
        let (_, mut offset) = known.led.filter(|(led, _)| *led == term)?;
        // The monotonic clock may have stood still, as it does while a machine is suspended. Only the
        // other voters can tell that from a jump of this member's wall clock.
        let near = own.lowest - TOLERANCE..=own.highest + TOLERANCE;
        if !known.table.shown_by(self.node).is_some_and(|shown| near.contains(&shown)) {
            self.round_wanted.notify_one();
            return None;
        }
        if mutant(Mutant::LeadersClockDecides) {
            offset = own.lowest;
        }
        let micros = u64::try_from(self.monotonic(Instant::now()) + offset).unwrap_or(0);
        Some(Moment::since_1970(Duration::from_micros(micros)))
    }

    /// Like [`Self::now`], but `None` until the leader has called [`Self::note_cleared`].
    pub(crate) fn now_for_reads(&self, term: u64) -> Option<Moment> {
        let is_cleared = self.known().cleared_term == Some(term);
        if is_cleared { self.now(term) } else { None }
    }

    /// The keys that were overdue when this member began to lead in `term` are deleted.
    pub(crate) fn note_cleared(&self, term: u64) {
        self.known().cleared_term = Some(term);
    }

    /// Whether the voters that have not answered yet can hardly change the result of a round: their
    /// clocks are known from earlier rounds, or all that have answered show this member's time.
    pub(crate) fn is_conclusive(&self, others: &[ClockReading], voter_sets: &[Vec<u64>]) -> bool {
        let own = self.own_reading();
        let agrees = |other: &ClockReading| {
            other.lowest - TOLERANCE <= own.highest && own.lowest <= other.highest + TOLERANCE
        };
        let known = self.known();
        let is_known = |voter: &u64| known.table.shown_by(*voter).is_some();
        self.have_majority(others, voter_sets)
            && (others.iter().all(agrees) || voter_sets.iter().flatten().all(is_known))
    }

    fn have_majority(&self, others: &[ClockReading], voter_sets: &[Vec<u64>]) -> bool {
        let has_answered =
            |voter: &&u64| **voter == self.node || others.iter().any(|other| other.node == **voter);
        voter_sets
            .iter()
            .all(|voters| voters.iter().filter(has_answered).count() > voters.len() / 2)
    }

    /// Takes the readings of a round of the leader of `term`. Returns `false`, and changes nothing,
    /// unless a majority has answered.
    pub(crate) fn end_round(
        &self,
        term: u64,
        others: &[ClockReading],
        voter_sets: &[Vec<u64>],
        is_member: &dyn Fn(u64) -> bool,
    ) -> bool {
        if !self.have_majority(others, voter_sets) {
            return false;
        }
        let readings = [&[self.own_reading()], others].concat();
        let is_voter = |node| voter_sets.iter().any(|voters| voters.contains(&node));
        let mut known = self.known();
        known.table.retain(is_member);
        known.table.measure(self.monotonic(Instant::now()), &readings, &is_voter);
        known.led = known.table.majority_offset(voter_sets).map(|offset| (term, offset));
        self.round_ended.notify_one();
        known.led.is_some()
    }

    /// This member has stopped leading. It may lead again in the same term, after a majority was away.
    pub(crate) fn end_leading(&self) {
        let mut known = self.known();
        known.led = None;
        known.cleared_term = None;
    }

    /// The leader's table, for another member.
    pub(crate) fn to_shared(&self) -> Vec<SharedClock> {
        self.known().table.to_shared(self.monotonic(Instant::now()))
    }

    /// Takes over the leader's table, unless it seems to be older than `age_max`. That of a leader
    /// before its first round is empty, and is ignored too.
    pub(crate) fn take_shared(&self, clocks: &[SharedClock], age_max: Duration) {
        let table = ClockTable::from_shared(clocks, self.monotonic(Instant::now()));
        // A table that a partition has held up would set all clocks back. If this member's clock has
        // jumped instead, the next table knows that.
        let age = table.shown_by(self.node).map_or(0, |shown| self.own_reading().lowest - shown);
        let is_recent = i128::from(age) <= age_max.as_micros().cast_signed();
        let mut known = self.known();
        if known.led.is_none() && !clocks.is_empty() && is_recent {
            known.table = table;
        }
    }

    /// The voters whose clocks have jumped. If keys have deadlines, also those whose clocks only differ
    /// from the group's time.
    pub(crate) fn wrong_clocks(&self, voter_sets: &[Vec<u64>], has_deadlines: bool) -> Vec<u64> {
        let known = self.known();
        let offset = if has_deadlines { known.table.majority_offset(voter_sets) } else { None };
        let is_voter = |node: &u64| voter_sets.iter().any(|voters| voters.contains(node));
        known.table.wrong_clocks(offset).filter(is_voter).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_table_that_arrives_late_is_ignored() {
        let (leader, follower) = (GroupClock::new(1), GroupClock::new(2));
        let reading = leader.reading(2, Instant::now(), GroupClock::own_time());
        assert!(leader.end_round(1, &[reading], &[vec![1, 2]], &|_| true));
        let shared = leader.to_shared();
        tokio::time::sleep(Duration::from_millis(50)).await;
        follower.take_shared(&shared, Duration::from_millis(1));
        assert!(follower.to_shared().is_empty());
        follower.take_shared(&shared, Duration::from_secs(3600));
        assert_eq!(follower.to_shared().len(), 2);
    }
}
