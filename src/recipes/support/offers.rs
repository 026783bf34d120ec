//! Remembers the tasks or worker ids that callers of this process are about to claim.
//!
//! A search does not see a claim that is on its way. Without this record it would give the same
//! task to the next caller, whose claim would fail.

use crate::util::poison::IgnorePoison;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// An offer ends after this time, because the application may have stopped polling its caller.
const OFFER_TIME: Duration = Duration::from_secs(1);

/// The open offers, by the number of what they offer.
#[derive(Default)]
pub(crate) struct Offers(Mutex<BTreeMap<u64, (Weak<()>, Instant)>>);

/// Drop it when the claim is answered.
pub(crate) struct Offer {
    _open: Arc<()>,
}

impl Offers {
    /// Call this before the read of a search: that read sees the claims of all other offers.
    pub(crate) fn open(&self) -> BTreeSet<u64> {
        let mut offers = self.0.lock().ignore_poison();
        offers.retain(|_, (offer, made)| offer.strong_count() > 0 && made.elapsed() < OFFER_TIME);
        offers.keys().copied().collect()
    }

    pub(crate) fn make(&self, number: u64) -> Offer {
        let _open = Arc::new(());
        self.0.lock().ignore_poison().insert(number, (Arc::downgrade(&_open), Instant::now()));
        Offer { _open }
    }
}
