//! Finds the remaining time of the keys that `get` prints.

use futures::{StreamExt, stream};
use quorate::{Client, LeaseId};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

const REQUESTS_AT_ONCE: usize = 32;

/// The remaining times of leases. Keys with a time to live share a few leases.
pub(crate) struct Expiries<'a> {
    /// `None` if the read has to work without a Raft leader, which alone measures the times.
    client: Option<&'a Client>,
    known: HashMap<LeaseId, Option<Duration>>,
}

impl<'a> Expiries<'a> {
    pub(crate) fn new(client: Option<&'a Client>) -> Self {
        Self { client, known: HashMap::new() }
    }

    /// Asks for the leases that are not known yet. A failure leaves a time unknown, because the
    /// keys are still worth printing.
    pub(crate) async fn fetch(&mut self, leases: impl Iterator<Item = LeaseId>) {
        let Some(client) = self.client else { return };
        let new = HashSet::<_>::from_iter(leases.filter(|lease| !self.known.contains_key(lease)));
        let ask = async |lease| (lease, client.lease_time_to_live(lease).without_keys().await);
        let mut answers = stream::iter(new).map(ask).buffer_unordered(REQUESTS_AT_ONCE);
        while let Some((lease, answer)) = answers.next().await {
            // Without a leader, each further request would also wait for its whole timeout.
            if answer.as_ref().is_err_and(quorate::Error::is_retryable) {
                self.client = None;
                return;
            }
            let left = |status: Option<quorate::LeaseStatus>| {
                status.map_or(Duration::ZERO, |status| status.remaining)
            };
            self.known.insert(lease, answer.ok().map(left));
        }
    }

    pub(crate) fn of(&self, lease: LeaseId) -> Option<Duration> {
        *self.known.get(&lease)?
    }
}
