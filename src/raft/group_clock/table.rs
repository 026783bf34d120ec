//! What the leader knows about the wall clocks of the members, and the rules that make the group's
//! time from them. This file reads no clock.
//!
//! Each clock is kept as its *offset* from this member's monotonic clock, which is constant while
//! the wall clock runs as it should. A clock has two offsets: what it *shows*, and what *counts*.
//!
//! | what a clock shows | what counts |
//! |---|---|
//! | it is seen for the first time | what it shows |
//! | another voter shows the same time | what it shows |
//! | it has drifted a little | follows at no more than 5 % of the elapsed time |
//! | it has jumped | what counted before |
//! | it does not answer | what counted before, advanced like the slowest clock that answers |
//!
//! The group's time is the latest counted time that a majority of the voters has reached. For
//! example, if three voters count 12:00:01, 12:00:02 and 15:00:00, it is 12:00:02.

use crate::codec::layout::layout;
use crate::fault::{Mutant, mutant};
use crate::util::vec_map::VecMap;

/// A time or an offset in microseconds.
pub(crate) type Micros = i64;

/// Two clocks that differ by at most this much show the same time.
pub(super) const TOLERANCE: Micros = 1_000_000;
/// A wall clock may gain or lose this part of the elapsed time against the monotonic clock. Each
/// of the two may be off by 2 %.
const DRIFT_PART: Micros = 20;

/// The offset of a member's clock, as far as one call has shown it: the member has read its clock
/// at some time between the request and the answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    pub(crate) node: u64,
    pub(super) lowest: Micros,
    pub(super) highest: Micros,
}

#[derive(Clone, Copy, Debug)]
struct MemberClock {
    shown: Micros,
    counted: Micros,
    /// The monotonic time of the last reading.
    read_at: Micros,
    /// Whether the last round has had no reading of it.
    is_silent: bool,
}

/// A clock as the leader passes it on, in microseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SharedClock {
    node: u64,
    shown: u64,
    counted: u64,
    is_silent: bool,
}
layout!(struct SharedClock { node, shown, counted, is_silent });

#[derive(Debug, Default)]
pub(super) struct ClockTable(VecMap<u64, MemberClock>);

impl ClockTable {
    /// Takes the readings of one round, which ends at the monotonic time `now`. The first one is
    /// that of this member's own clock.
    pub(super) fn measure(
        &mut self,
        now: Micros,
        readings: &[ClockReading],
        is_voter: &dyn Fn(u64) -> bool,
    ) {
        let Some(own) = readings.first() else { return };
        // Within the bounds of a reading, assume that nothing has changed, or that a new clock is in
        // step with this member's. The delays of the network then add no error to clocks that are right.
        let shown_by = |reading: &ClockReading| {
            let expected = self.0.get(&reading.node).map_or(own.lowest, |clock| clock.shown);
            (reading.node, expected.clamp(reading.lowest, reading.highest))
        };
        let all_shown: Vec<(u64, Micros)> = readings.iter().map(shown_by).collect();
        self.0.values_mut().for_each(|clock| clock.is_silent = true);
        let mut slowest_step = None;
        for &(node, shown) in &all_shown {
            let confirms = |&(other, time): &(u64, Micros)| {
                other != node && is_voter(other) && (time - shown).abs() <= TOLERANCE
            };
            let before = self.0.get(&node);
            let counted = match before {
                Some(before) if !all_shown.iter().any(confirms) => before.follow(shown, now),
                _ => shown,
            };
            if let Some(before) = before
                && is_voter(node)
            {
                let step = counted - before.counted;
                slowest_step = Some(slowest_step.map_or(step, |slowest| step.min(slowest)));
            }
            self.0.insert(node, MemberClock { shown, counted, read_at: now, is_silent: false });
        }
        // A silent voter keeps its vote, or the restart of one voter would let a wrong clock decide.
        // It must not follow this member's monotonic clock alone, which would then have two votes.
        for clock in self.0.values_mut().filter(|clock| clock.is_silent) {
            clock.counted += slowest_step.unwrap_or(0);
            clock.shown += slowest_step.unwrap_or(0);
        }
    }

    /// The offset that a majority of each set of voters has reached. `None` if too few clocks are known.
    pub(super) fn majority_offset(&self, voter_sets: &[Vec<u64>]) -> Option<Micros> {
        let of_set = |voters: &Vec<u64>| {
            let clocks = voters.iter().filter_map(|voter| self.0.get(voter));
            let mut offsets: Vec<Micros> = clocks.map(|clock| clock.counted).collect();
            offsets.sort_unstable();
            offsets.into_iter().rev().nth(voters.len() / 2)
        };
        // `None` is the lowest value.
        voter_sets.iter().map(of_set).min()?
    }

    pub(super) fn shown_by(&self, node: u64) -> Option<Micros> {
        self.0.get(&node).map(|clock| clock.shown)
    }

    /// The members whose clocks have jumped, or are not at `group_offset` if that is given.
    pub(super) fn wrong_clocks(&self, group_offset: Option<Micros>) -> impl Iterator<Item = u64> {
        let is_wrong = move |clock: &MemberClock| {
            let differs = |offset: Micros| (clock.shown - offset).abs() > TOLERANCE;
            !clock.is_silent && (differs(clock.counted) || group_offset.is_some_and(differs))
        };
        self.0.iter().filter(move |(_, clock)| is_wrong(clock)).map(|(node, _)| *node)
    }

    pub(super) fn retain(&mut self, is_member: &dyn Fn(u64) -> bool) {
        self.0.retain(|node, _| is_member(*node));
    }

    pub(super) fn to_shared(&self, now: Micros) -> Vec<SharedClock> {
        let time = |offset: Micros| u64::try_from(now + offset).unwrap_or(0);
        let share = |(node, clock): (&u64, &MemberClock)| SharedClock {
            node: *node,
            shown: time(clock.shown),
            counted: time(clock.counted),
            is_silent: clock.is_silent,
        };
        self.0.iter().map(share).collect()
    }

    /// The delay of the message makes each clock late by that much, until this member reads it itself.
    pub(super) fn from_shared(clocks: &[SharedClock], now: Micros) -> Self {
        let take = |shared: &SharedClock| {
            let shown = wall_micros(shared.shown) - now;
            let counted = wall_micros(shared.counted) - now;
            (shared.node, MemberClock { shown, counted, read_at: now, is_silent: shared.is_silent })
        };
        Self(clocks.iter().map(take).collect())
    }
}

impl MemberClock {
    /// What counts if the clock now shows `shown`, and no other voter confirms that.
    fn follow(&self, shown: Micros, now: Micros) -> Micros {
        if mutant(Mutant::LoneJumpCounts) {
            return shown;
        }
        let drift = (now - self.read_at).max(0) / DRIFT_PART;
        let gap = shown - self.counted;
        if gap.abs() > TOLERANCE + drift {
            return self.counted;
        }
        self.counted + gap.clamp(-drift, drift)
    }
}

/// Limits a time since 1970 to about 18,000 years, so that no sum of offsets overflows.
pub(super) fn wall_micros(micros: u64) -> Micros {
    micros.min(1 << 59).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Micros = 1_000_000;
    const HOUR: Micros = 3600 * SECOND;
    const SILENT: Option<Micros> = None;

    /// Runs one round a second. Each has the offsets that the voters show. Returns the group's offset
    /// after each round, and the clocks that are wrong at the end.
    fn run<const N: usize>(rounds: &[[Option<Micros>; N]]) -> (Vec<Micros>, Vec<u64>) {
        let voters = [Vec::from_iter(0..N as u64)];
        let mut table = ClockTable::default();
        let mut offsets = Vec::new();
        for (second, round) in (0..).zip(rounds) {
            let exact = |(node, offset): (u64, &Option<Micros>)| {
                Some(ClockReading { node, lowest: (*offset)?, highest: (*offset)? })
            };
            let readings: Vec<_> = (0..).zip(round).filter_map(exact).collect();
            table.measure(second * SECOND, &readings, &|_| true);
            offsets.push(table.majority_offset(&voters).unwrap());
        }
        let wrong = table.wrong_clocks(offsets.last().copied()).collect();
        (offsets, wrong)
    }

    #[test]
    fn the_group_has_the_latest_time_that_a_majority_has_reached() {
        assert_eq!(run(&[[HOUR, 1, 2].map(Some)]), (vec![2], vec![0]));
        assert_eq!(run(&[[1, 2, -HOUR].map(Some)]), (vec![1], vec![2]));
        assert_eq!(run(&[[HOUR, 0].map(Some)]), (vec![0], vec![0]));
        assert_eq!(run(&[[Some(HOUR), Some(0), SILENT]]), (vec![0], vec![0]));
        assert_eq!(run(&[[5, 4, 3, 2].map(Some)]), (vec![3], vec![]));
    }

    #[test]
    fn a_jump_of_one_clock_does_not_count_with_any_number_of_voters() {
        for jump in [HOUR, -HOUR, 2 * SECOND] {
            let expected = (vec![0, 0, 0], vec![0]);
            assert_eq!(run(&[[0], [jump], [jump]].map(|round| round.map(Some))), expected);
            assert_eq!(run(&[[0, 0], [jump, 0], [jump, 0]].map(|round| round.map(Some))), expected);
            let with_third_away = [Some(jump), Some(0), SILENT];
            assert_eq!(run(&[[Some(0); 3], with_third_away, with_third_away]), expected);
        }
        assert_eq!(run(&[[Some(0)], [Some(HOUR)], [Some(0)]]), (vec![0, 0, 0], vec![]));
    }

    #[test]
    fn a_jump_counts_once_a_second_voter_confirms_it() {
        let rounds = [[0, 0, 0], [HOUR, 0, 0], [HOUR, HOUR, 0]].map(|round| round.map(Some));
        assert_eq!(run(&rounds), (vec![0, 0, HOUR], vec![2]));
    }

    #[test]
    fn a_clock_that_was_always_wrong_decides_nothing_while_a_voter_restarts() {
        for wrong in [HOUR, -HOUR] {
            let (all, two) = ([Some(0), Some(wrong), Some(0)], [Some(0), Some(wrong), SILENT]);
            let corrected = [Some(0), Some(0), SILENT];
            assert_eq!(run(&[all, two, two, corrected, [Some(0); 3]]), (vec![0; 5], vec![]));
        }
    }

    #[test]
    fn a_single_voter_follows_a_small_step_slowly() {
        let (offsets, wrong) = run(&[0, 120_000, 120_000, 120_000].map(|offset| [Some(offset)]));
        assert_eq!((offsets, wrong), (vec![0, 50_000, 100_000, 120_000], vec![]));
    }

    #[test]
    fn a_leader_whose_clocks_run_fast_does_not_also_vote_for_a_silent_member() {
        // Against the leader's monotonic clock, the right clock loses 20 ms a second.
        let mut rounds = vec![[Some(0); 3]];
        rounds.extend((1..=200).map(|second| [Some(0), Some(second * -20_000), SILENT]));
        assert_eq!(run(&rounds).0.last(), Some(&(-4 * SECOND)));
    }

    #[test]
    fn a_slow_answer_moves_no_clock_and_a_learner_confirms_no_jump() {
        let reading = |node, lowest, highest| ClockReading { node, lowest, highest };
        let voters = [vec![0, 1]];
        let mut table = ClockTable::default();
        table.measure(0, &[reading(0, 7, 7), reading(1, -HOUR, HOUR)], &|_| true);
        assert_eq!(table.majority_offset(&voters), Some(7));
        let jumped = [reading(0, HOUR, HOUR), reading(2, HOUR, HOUR)];
        table.measure(SECOND, &jumped, &|node| node != 2);
        assert_eq!(table.majority_offset(&[vec![0]]), Some(7));
        assert_eq!(table.majority_offset(&[vec![0], vec![3, 4, 0]]), None);
    }

    #[test]
    fn the_next_leader_knows_of_a_jump_under_the_one_before() {
        let reading = |node, offset| ClockReading { node, lowest: offset, highest: offset };
        let mut table = ClockTable::default();
        table.measure(0, &[reading(0, 2 * HOUR), reading(1, 2 * HOUR)], &|_| true);
        // The monotonic clock of member 1 is an hour ahead, and its wall clock jumps back.
        let mut next = ClockTable::from_shared(&table.to_shared(SECOND), HOUR + SECOND);
        next.measure(HOUR + 2 * SECOND, &[reading(1, 0), reading(0, HOUR)], &|_| true);
        assert_eq!(next.majority_offset(&[vec![0, 1]]), Some(HOUR));
    }
}
