//! The metrics of a member: their names and meanings, and the calls that record them.
//!
//! With the feature `metrics`, [`Metrics`] passes each value to the recorder of the `metrics` facade. Without the
//! feature its methods are empty, and the compiler removes the calls. `docs/metrics.md` lists the same names and
//! meanings, and a test compares the two.
//!
//! Invariant: recording a request takes no lock and allocates nothing, except for the first request with each
//! combination of labels.

#[cfg(feature = "metrics")]
mod facade;
pub(crate) mod names;

#[cfg(feature = "metrics")]
pub(crate) use facade::Metrics;
#[cfg(not(feature = "metrics"))]
pub(crate) use nothing::Metrics;

#[cfg(not(feature = "metrics"))]
mod nothing {
    use super::names::{Count, Gauged, Labelled, RequestKind, RequestOutcome, Timed};
    use crate::util::metrics::MetricStore;
    use std::time::Duration;

    /// A stub that replaces the real `Metrics` when the feature `metrics` is off. Its methods do nothing.
    #[derive(Clone, Debug, Default)]
    pub(crate) struct Metrics(());

    impl Metrics {
        pub(crate) const ARE_ON: bool = false;

        pub(crate) fn store(&self) -> Option<&MetricStore> {
            None
        }
        pub(crate) fn set_replica_alarm(_: &MetricStore, _: &str, _: &'static str, _: bool) {}
        pub(crate) fn register(&self, _: &str, _: u64) {}
        pub(crate) fn count(&self, _: Count, _: u64) {}
        pub(crate) fn count_up_to(&self, _: Count, _: u64) {}
        pub(crate) fn set(&self, _: Gauged, _: u64) {}
        pub(crate) fn add(&self, _: Gauged, _: f64) {}
        pub(crate) fn time(&self, _: Timed, _: Duration) {}
        pub(crate) fn labelled(&self, _: Labelled) {}
        pub(crate) fn requests(&self, _: RequestKind, _: RequestOutcome, _: Duration, _: usize) {}
    }
}
