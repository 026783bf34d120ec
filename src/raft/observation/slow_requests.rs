//! Decides which requests are slow, and limits how many of them are logged.

use crate::poison::IgnorePoison;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// At most `LOGGED_MAX` slow requests are logged in each `PERIOD`. Otherwise a stalled disk, which makes all requests
/// slow, would flood the application's log.
const LOGGED_MAX: u32 = 5;
const PERIOD: Duration = Duration::from_secs(60);

/// The threshold for slow requests, and the counters that limit how many are logged.
#[derive(Debug)]
pub(crate) struct SlowRequests {
    /// A request is slow if it takes at least this long.
    pub(crate) from: Duration,
    period: Mutex<Period>,
}

#[derive(Debug, Default)]
struct Period {
    began: Option<Instant>,
    logged: u32,
    /// The number of slow requests that were not logged since the last logged one.
    skipped: u64,
}

impl SlowRequests {
    pub(crate) fn new(from: Duration) -> Self {
        Self { from, period: Mutex::default() }
    }

    /// Call this for each slow request. If it may be logged, returns how many were skipped since the last logged one.
    pub(crate) fn may_log(&self) -> Option<u64> {
        let mut period = self.period.lock().ignore_poison();
        if period.began.is_none_or(|began| began.elapsed() >= PERIOD) {
            (period.began, period.logged) = (Some(Instant::now()), 0);
        }
        if period.logged == LOGGED_MAX {
            period.skipped += 1;
            return None;
        }
        period.logged += 1;
        Some(std::mem::take(&mut period.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn five_slow_requests_a_minute_are_logged_and_skipped_ones_are_counted() {
        let slow = SlowRequests::new(Duration::ZERO);
        assert_eq!((0..100_000).filter_map(|_| slow.may_log()).collect::<Vec<_>>(), [0; 5]);
        tokio::time::advance(PERIOD).await;
        assert_eq!([slow.may_log(), slow.may_log()], [Some(99_995), Some(0)]);
    }
}
