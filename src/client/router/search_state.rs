//! Whether the router needs a [search](super::search) for a member, and what the latest search has found.

use super::failures::is_permanent;
use crate::error::Reason;
use futures::future::BoxFuture;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::{Notify, watch};

/// Lists addresses at which members may listen now.
pub(crate) type Lookup = Arc<dyn Fn() -> BoxFuture<'static, Vec<String>> + Send + Sync>;

/// The state that the router shares with the task that searches.
#[derive(Default)]
pub(super) struct Search {
    pub(super) lookup: OnceLock<Lookup>,
    pub(super) wanted: Notify,
    /// True from the loss of an endpoint until a search has found a member.
    pub(super) is_pending: AtomicBool,
    /// The endpoint that the latest search has found.
    pub(super) found: watch::Sender<String>,
}

impl fmt::Debug for Search {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Search").field("is_pending", &self.is_pending).finish_non_exhaustive()
    }
}

impl Search {
    /// Starts a search if `reason` shows that no member serves the current endpoint any more.
    pub(super) fn start_if_gone(&self, reason: &Reason) {
        if matches!(reason, Reason::Unreachable { .. } | Reason::ConnectionLost | Reason::Starting)
            || is_permanent(reason)
        {
            self.is_pending.store(true, Ordering::SeqCst);
            self.wanted.notify_one();
        }
    }

    /// If a search is pending, returns a receiver of its result.
    pub(super) fn pending(&self) -> Option<watch::Receiver<String>> {
        self.is_pending.load(Ordering::SeqCst).then(|| self.found.subscribe())
    }
}
