//! The clock by which the leader measures leases. It runs only while a majority answers the leader.
//!
//! No lease can be renewed without a majority. If that time counted, all leases would expire at once when the majority
//! returns, before their holders could renew or replace them.
//!
//! Invariant: this clock never runs faster than the monotonic clock, and never jumps. So no lease expires early.

use std::time::Duration;
use tokio::time::Instant;

/// A clock that stops unless [`run_for`](Self::run_for) is called regularly. A new leader continues from a logged reading.
#[derive(Debug)]
pub(super) struct LeaseClock {
    /// The time that the clock showed at the instant `since`.
    reading: Duration,
    since: Instant,
    /// For how long the clock runs after `since`.
    runs_for: Duration,
}

impl LeaseClock {
    /// Creates a clock that shows `reading` and is not running.
    pub(super) fn new(reading: Duration) -> Self {
        Self { reading, since: Instant::now(), runs_for: Duration::ZERO }
    }

    pub(super) fn now(&self) -> Duration {
        self.reading_at(Instant::now())
    }

    fn reading_at(&self, at: Instant) -> Duration {
        self.reading + at.saturating_duration_since(self.since).min(self.runs_for)
    }

    /// Lets the clock run for `span` from now on.
    pub(super) fn run_for(&mut self, span: Duration) {
        let since = Instant::now();
        *self = Self { reading: self.reading_at(since), since, runs_for: span };
    }

    /// Only a test group lets the clock jump.
    pub(super) fn skip(&mut self, time: Duration) {
        self.reading += time;
    }

    /// When the clock will show `reading`, or `None` if it stops before that.
    pub(super) fn instant_of(&self, reading: Duration) -> Option<Instant> {
        let ahead = reading.saturating_sub(self.reading);
        (ahead <= self.runs_for).then(|| self.since + ahead)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn a_stopped_lease_clock_resumes_without_counting_the_time_it_was_stopped() {
        let (mut clock, second) = (LeaseClock::new(Duration::ZERO), Duration::from_secs(1));
        clock.run_for(second * 2);
        advance(second).await;
        assert_eq!(clock.now(), second);
        assert_eq!(clock.instant_of(second * 2), Some(Instant::now() + second));
        assert_eq!(clock.instant_of(second * 3), None);
        advance(second * 60).await;
        clock.run_for(second * 2);
        assert_eq!(clock.now(), second * 2);
        assert_eq!(clock.instant_of(second * 3), Some(Instant::now() + second));
    }
}
