//! Notices a list of peers whose answers each have only some of the addresses.
//!
//! The result is only for messages. The union of such answers may still lack a replica, so no
//! founding relies on it.

use super::phases::Timed;
use crate::util::vec_map::VecMap;
use std::time::Duration;
use tokio::time::Instant;

/// For how long an answer is compared with later ones.
const REMEMBERED: Duration = Duration::from_secs(10);

/// The addresses of the recent lookups.
#[derive(Debug, Default)]
pub(crate) struct ListHistory {
    lookups: u64,
    /// For each address, the number and the time of the last lookup that had it.
    seen: VecMap<String, Timed<u64>>,
    /// When a lookup last had an address again that the lookup before it had left out.
    returned: Option<Instant>,
}

impl ListHistory {
    /// Records the answer of a lookup that has succeeded.
    pub(super) fn note(&mut self, now: Instant, listed: &[String]) {
        self.lookups += 1;
        self.seen.retain(|_, lookup| now - lookup.at < REMEMBERED);
        for address in listed {
            let before = self.seen.insert(address.clone(), Timed { value: self.lookups, at: now });
            if before.is_some_and(|lookup| lookup.value + 1 < self.lookups) {
                self.returned = Some(now);
            }
        }
    }

    /// If addresses leave the list and return, the number of all recent addresses.
    pub(crate) fn alternates_among(&self, now: Instant) -> Option<usize> {
        (now - self.returned? < REMEMBERED).then_some(self.seen.len())
    }
}
