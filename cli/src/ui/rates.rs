//! Turns the members' counts of requests into rates.

use quorate::NodeId;
use quorate::admin::Status;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// Two answers that are closer than this give no reliable rate.
const INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The time that the chart of requests covers.
pub(super) const CHART_SPAN: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct Rates {
    counters: BTreeMap<NodeId, Counter>,
    /// Requests a second of all members together, oldest first.
    pub(super) points: VecDeque<(Instant, f64)>,
}

/// The last value of [`Status::requests`] of a member, and the rate up to it.
#[derive(Clone, Copy, Debug)]
struct Counter {
    requests: u64,
    at: Instant,
    rate: Option<f64>,
}

impl Rates {
    /// Takes the answers of one survey, which has begun at the time `at`.
    pub(super) fn count<'a>(&mut self, statuses: impl Iterator<Item = &'a Status>, at: Instant) {
        let counter = |status: &Status| match self.counters.get(&status.id) {
            Some(before) if at - before.at < INTERVAL_MIN => *before,
            before => {
                // A restart sets the counter back. That gives no rate.
                let rate = before.and_then(|before| {
                    let requests = status.requests.checked_sub(before.requests)?;
                    Some(requests as f64 / (at - before.at).as_secs_f64())
                });
                Counter { requests: status.requests, at, rate }
            }
        };
        self.counters = statuses.map(|status| (status.id, counter(status))).collect();
        let rates = self.counters.values().filter_map(|counter| counter.rate);
        self.points.extend(rates.reduce(|sum, rate| sum + rate).map(|rate| (at, rate)));
        self.points.retain(|(earlier, _)| at - *earlier <= CHART_SPAN);
    }

    pub(super) fn of(&self, member: NodeId) -> Option<f64> {
        self.counters.get(&member)?.rate
    }

    /// After this, the next rate does not span a pause.
    pub(super) fn pause(&mut self) {
        self.counters.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkup::verdict::tests::status;

    #[test]
    fn a_counter_that_starts_again_gives_no_rate() {
        let mut rates = Rates::default();
        let start = Instant::now();
        let mut rate_after = |seconds, requests| {
            let mut status = status(1);
            status.requests = requests;
            rates.count([&status].into_iter(), start + Duration::from_secs(seconds));
            rates.of(status.id)
        };
        rate_after(1, 100);
        assert_eq!(rate_after(3, 300), Some(100.0));
        assert_eq!(rate_after(4, 5), None);
        assert_eq!(rate_after(5, 15), Some(10.0));
    }
}
