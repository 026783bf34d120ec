//! Notices a list of peers whose answers each have only some of the addresses.
//!
//! The result is only for messages. The union of such answers may still lack a replica, so no
//! founding relies on it.

use crate::vec_map::VecMap;
use std::time::Duration;
use tokio::time::Instant;

/// For how long an answer is compared with later ones.
const REMEMBERED: Duration = Duration::from_secs(10);

/// The addresses of the recent lookups.
#[derive(Debug, Default)]
pub(super) struct ListHistory {
    lookups: u64,
    /// For each address, the number and the time of the last lookup that had it.
    seen: VecMap<String, (u64, Instant)>,
    /// When a lookup last had an address again that the lookup before it had left out.
    returned: Option<Instant>,
}

impl ListHistory {
    /// Records the answer of a lookup that has succeeded.
    pub(super) fn note(&mut self, listed: &[String]) {
        let now = Instant::now();
        self.lookups += 1;
        self.seen.retain(|_, (_, at)| now - *at < REMEMBERED);
        for address in listed {
            let before = self.seen.insert(address.clone(), (self.lookups, now));
            if before.is_some_and(|(lookup, _)| lookup + 1 < self.lookups) {
                self.returned = Some(now);
            }
        }
    }

    /// If addresses leave the list and return, the number of all recent addresses.
    pub(super) fn alternates_among(&self) -> Option<usize> {
        self.returned.filter(|at| at.elapsed() < REMEMBERED).map(|_| self.seen.len())
    }
}
