//! Decides which requests are slow, and limits how many of them are logged.
//!
//! The monitor task writes the warnings. A request of an embedded client ends on the application's
//! executor, for example while the work of a lost session is dropped. A log subscriber that blocks
//! there would keep the rest of that work running.

use crate::util::poison::IgnorePoison;
use std::fmt;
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
    /// When [`Self::is_excused`] has last begun to excuse requests.
    excused_since: Mutex<Option<Instant>>,
    /// At most `LOGGED_MAX` warnings that wait for the monitor task.
    queued: Mutex<Vec<QueuedWarning>>,
}

struct QueuedWarning(Box<dyn FnOnce() + Send>);

impl fmt::Debug for QueuedWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("QueuedWarning")
    }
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
        Self {
            from,
            period: Mutex::default(),
            excused_since: Mutex::default(),
            queued: Mutex::default(),
        }
    }

    /// Call this for a slow request that has waited for a change of the leader, which is logged
    /// itself. One change in each `PERIOD` excuses requests, if it takes at most `election`.
    pub(crate) fn is_excused(&self, took: Duration, election: Duration) -> bool {
        let mut since = self.excused_since.lock().ignore_poison();
        since.take_if(|since| since.elapsed() >= PERIOD);
        took <= election && since.get_or_insert_with(Instant::now).elapsed() <= election
    }

    /// Leaves `warn` to the next call of [`Self::log_queued`].
    pub(crate) fn queue(&self, warn: impl FnOnce() + Send + 'static) {
        let mut queued = self.queued.lock().ignore_poison();
        if queued.len() < LOGGED_MAX as usize {
            queued.push(QueuedWarning(Box::new(warn)));
        }
    }

    pub(crate) fn log_queued(&self) {
        let queued = std::mem::take(&mut *self.queued.lock().ignore_poison());
        queued.into_iter().for_each(|warning| warning.0());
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

    #[tokio::test(start_paused = true)]
    async fn only_one_quick_change_of_the_leader_in_a_minute_excuses_slow_requests() {
        let slow = SlowRequests::new(Duration::ZERO);
        let election = Duration::from_secs(2);
        assert!(!slow.is_excused(election * 2, election));
        assert!(slow.is_excused(election, election));
        tokio::time::advance(election * 2).await;
        assert!(!slow.is_excused(election, election));
        tokio::time::advance(PERIOD).await;
        assert!(slow.is_excused(election, election));
    }
}
