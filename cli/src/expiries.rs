//! Finds the remaining time of the keys that `get` prints.

use futures::{StreamExt, stream};
use quorate::{Client, KeyValue, LeaseId};
use std::collections::{HashMap, HashSet};
use std::time::{Duration, SystemTime};

const REQUESTS_AT_ONCE: usize = 32;

/// The group's time, and the remaining times of leases.
pub(crate) struct Expiries<'a> {
    /// `None` if the read has to work without a Raft leader, which alone measures the times.
    client: Option<&'a Client>,
    now: Option<SystemTime>,
    known: HashMap<LeaseId, Option<Duration>>,
}

impl<'a> Expiries<'a> {
    pub(crate) fn new(client: Option<&'a Client>) -> Self {
        Self { client, now: None, known: HashMap::new() }
    }

    /// Asks for what these entries need. A failure leaves a time unknown, because the keys are
    /// still worth printing.
    pub(crate) async fn fetch(&mut self, entries: impl Iterator<Item = &KeyValue> + Clone) {
        let Some(client) = self.client else { return };
        if entries.clone().any(|entry| entry.expires_at.is_some()) {
            self.now = client.group_time().await.ok();
            if self.now.is_none() {
                self.client = None;
                return;
            }
        }
        let leases = entries.filter_map(|entry| entry.lease);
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

    /// `None` if the key does not expire, or its time is unknown.
    pub(crate) fn of(&self, entry: &KeyValue) -> Option<Duration> {
        match entry.expires_at {
            Some(deadline) => Some(deadline.duration_since(self.now?).unwrap_or_default()),
            None => *self.known.get(&entry.lease?)?,
        }
    }
}
