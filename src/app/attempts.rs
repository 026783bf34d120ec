//! Counts the failures in a row of one piece of work, and decides when the work has recovered.
//!
//! The work of an election's leader or of a shard never reports a success: it just goes on. So an attempt counts
//! as *proven* once it has lasted clearly longer than the attempts that have failed.

use crate::recipes::work_reports::{FAILING_AFTER, shortened};
use std::time::Duration;
use tokio::time::Instant;

/// An attempt is proven after twice the time of the longest failed one, within these limits.
const PROOF_MIN: Duration = Duration::from_secs(5);
const PROOF_MAX: Duration = Duration::from_secs(60);
/// Failures are forgotten after this many times of proof without an attempt. Other processes have
/// had the work meanwhile, so the cause may be gone.
const PROOFS_TO_FORGET: u32 = 12;
/// The supervisor starts work again within this time, unless another process has taken it.
pub(super) const RESTART_TIME: Duration = Duration::from_secs(15);

#[derive(Debug, Default)]
pub(super) struct Attempts {
    pub(super) failures: u32,
    pub(super) last_error: Option<String>,
    longest_failed: Duration,
    /// The calls of the work that run now. Only shards have more than one.
    calls: u32,
    began: Option<Instant>,
    ended: Option<Instant>,
    /// The length of the attempt that has ended last, until its failure is counted.
    last_length: Duration,
    /// Whether the work has returned `Ok` unasked. It then counts as running between its attempts.
    has_returned: bool,
}

impl Attempts {
    pub(super) fn begin(&mut self, now: Instant) {
        self.calls += 1;
        self.began.get_or_insert(now);
    }

    pub(super) fn end(&mut self, now: Instant) {
        self.advance(now);
        self.calls = self.calls.saturating_sub(1);
        if self.calls == 0 {
            self.last_length = self.began.take().map_or(Duration::ZERO, |began| now - began);
            self.ended = Some(now);
        }
    }

    pub(super) fn note_return(&mut self) {
        self.forget_failures();
        self.has_returned = true;
    }

    pub(super) fn note_failure(&mut self, error: String, now: Instant) {
        let length = std::mem::take(&mut self.last_length);
        if length < PROOF_MAX {
            self.longest_failed = self.longest_failed.max(length);
        }
        self.failures = self.failures.saturating_add(1);
        self.last_error = Some(shortened(error));
        self.has_returned = false;
        self.ended = Some(now);
    }

    /// Applies the rules that depend on time.
    pub(super) fn advance(&mut self, now: Instant) {
        let idle = self.idle_for(now);
        if idle >= RESTART_TIME {
            self.has_returned = false;
        }
        if self.is_proven(now) || idle >= self.proof() * PROOFS_TO_FORGET {
            self.forget_failures();
        }
    }

    pub(super) fn is_failing(&self) -> bool {
        self.failures >= FAILING_AFTER
    }

    pub(super) fn is_running(&self) -> bool {
        self.began.is_some() || self.has_returned
    }

    pub(super) fn is_proven(&self, now: Instant) -> bool {
        self.has_returned || self.began.is_some_and(|began| now - began >= self.proof())
    }

    /// The start of the present attempt, unless it only continues one that has returned `Ok`.
    pub(super) fn restarted_at(&self) -> Option<Instant> {
        if self.has_returned { None } else { self.began }
    }

    /// The time since the last attempt. It is zero during an attempt, and before the first one.
    pub(super) fn idle_for(&self, now: Instant) -> Duration {
        match (self.began, self.ended) {
            (None, Some(ended)) => now - ended,
            _ => Duration::ZERO,
        }
    }

    fn proof(&self) -> Duration {
        (self.longest_failed * 2).clamp(PROOF_MIN, PROOF_MAX)
    }

    fn forget_failures(&mut self) {
        self.failures = 0;
        self.longest_failed = Duration::ZERO;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the attempts after failures of these lengths in seconds, and the time.
    fn after_failures(lengths: &[u32]) -> (Attempts, Instant) {
        let mut attempts = Attempts::default();
        let mut now = Instant::now();
        for length in lengths {
            attempts.begin(now);
            now += SECOND * *length;
            attempts.end(now);
            attempts.note_failure("no database".to_owned(), now);
            now += SECOND;
        }
        (attempts, now)
    }

    #[test]
    fn work_is_failing_from_its_second_failure_in_a_row() {
        assert!(!after_failures(&[0]).0.is_failing());
        assert!(after_failures(&[0, 0]).0.is_failing());
        assert!(after_failures(&[30, 30]).0.is_failing(), "each attempt waits for a timeout");
        assert!(!after_failures(&[0, 3600]).0.is_failing(), "the second attempt has mended it");
        assert!(!after_failures(&[90, 90, 90]).0.is_failing());
    }

    #[test]
    fn an_attempt_has_to_outlast_the_failed_ones() {
        for (lengths, proof) in [([0, 0], 5), ([3600, 0], 5), ([20, 1], 40), ([50, 50], 60)] {
            let (mut attempts, now) = after_failures(&lengths);
            attempts.begin(now);
            attempts.advance(now + SECOND * (proof - 1));
            assert!(attempts.is_failing(), "{lengths:?}");
            attempts.advance(now + SECOND * proof);
            assert_eq!(attempts.failures, 0, "{lengths:?}");
        }
    }

    #[test]
    fn a_process_that_stands_by_forgets_its_failures_but_not_the_error() {
        let (mut attempts, now) = after_failures(&[0, 0]);
        attempts.advance(now + SECOND * 30);
        assert!(attempts.is_failing());
        attempts.advance(now + SECOND * 60);
        assert!(!attempts.is_failing() && attempts.last_error.is_some());
    }

    #[test]
    fn work_that_returns_counts_as_running_until_it_stays_away() {
        let (mut attempts, now) = after_failures(&[0, 0]);
        attempts.begin(now);
        attempts.note_return();
        attempts.end(now);
        attempts.advance(now + SECOND * 10);
        assert!(attempts.is_running() && !attempts.is_failing());
        attempts.advance(now + RESTART_TIME);
        assert!(!attempts.is_running());
    }
}
