//! Gives the application the metrics of a client, and of the member that serves it in this process.

use super::Client;
use crate::util::meters::MetricStore;

#[cfg(feature = "metrics")]
impl Client {
    /// The [metrics](crate::_docs::metrics) in Prometheus' text format. They are those of the
    /// recipes, and of the member if this client belongs to an `App`, a replica or a node.
    ///
    /// The call needs no recorder, and sends no request. Append the text to your own `/metrics`.
    #[must_use]
    pub fn metrics(&self) -> String {
        self.metric_store().render()
    }
}

impl Client {
    pub(crate) fn metric_store(&self) -> MetricStore {
        // In a forked child, a thread of the parent may have held the lock of the store.
        match self.is_forked() {
            true => MetricStore::default(),
            false => self.sender().runtime().metric_store().clone(),
        }
    }
}
