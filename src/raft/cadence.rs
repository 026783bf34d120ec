//! The common timer of a member's periodic checks.
//!
//! Waking a thread costs more than most checks. So all periods count from one instant, and checks
//! whose periods are multiples of each other run in the same wake-up.

use std::time::Duration;
use tokio::time::{Instant, Sleep, sleep_until};

/// The instant from which the periods of a member's checks count.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cadence(Instant);

impl Cadence {
    pub(crate) fn new() -> Self {
        Self(Instant::now())
    }

    /// The time of the next multiple of `period`. It is at most `period` away, but can be close.
    pub(crate) fn next_at(self, period: Duration) -> Instant {
        let now = Instant::now();
        let passed = (now - self.0).as_nanos().checked_rem(period.as_nanos()).unwrap_or(0);
        now + period - Duration::from_nanos(u64::try_from(passed).unwrap_or(0))
    }

    /// Sleeps until [`Self::next_at`].
    pub(crate) fn next(self, period: Duration) -> Sleep {
        sleep_until(self.next_at(period))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::advance;

    #[tokio::test(start_paused = true)]
    async fn checks_meet_at_multiples_of_their_periods_and_skip_missed_ones() {
        let (cadence, start, ms) = (Cadence::new(), Instant::now(), Duration::from_millis);
        assert_eq!(cadence.next_at(ms(200)), start + ms(200));
        advance(ms(2870)).await;
        assert_eq!([200, 1000].map(|period| cadence.next_at(ms(period))), [start + ms(3000); 2]);
    }
}
