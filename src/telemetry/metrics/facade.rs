//! Passes the metrics of a member to its store, and to the recorder of the `metrics` facade.

use super::names::{
    ALARM, Count, Described, FAILED_CALLS, Gauged, INFO, Labelled, REQUEST_TIME, REQUESTS,
    ROUND_TRIP, RequestKind, RequestOutcome, Timed,
};
use crate::util::metrics::{
    CounterMetric, GaugeMetric, Metric, MetricLabels, MetricStore, TimeMetric,
};
use metrics::with_recorder;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The metrics of one member. Clones share them. Values recorded before `register` is called are discarded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics(Arc<OnceLock<Handles>>);

/// The handles for the metrics of one member.
#[derive(Debug)]
struct Handles {
    labels: MemberLabels,
    counters: Vec<CounterMetric>,
    gauges: Vec<GaugeMetric>,
    histograms: Vec<TimeMetric>,
    /// One counter for each pair of request kind and outcome. Most pairs never occur, so each is registered at its
    /// first use.
    requests: Vec<OnceLock<CounterMetric>>,
    /// One histogram for each kind of request, registered at its first use.
    request_times: Vec<OnceLock<TimeMetric>>,
}

/// The labels `group` and `member`, which every metric has. They distinguish several members in one process.
#[derive(Debug)]
struct MemberLabels {
    store: MetricStore,
    group: String,
    member: String,
}

impl MemberLabels {
    fn with<'a>(&'a self, more: MetricLabels<'a>) -> Vec<(&'static str, &'a str)> {
        [&[("group", &*self.group), ("member", &*self.member)], more].concat()
    }

    fn counter(&self, (name, meaning): Described, more: MetricLabels<'_>) -> CounterMetric {
        CounterMetric::new(&self.store, Metric { name, meaning }, &self.with(more))
    }

    fn gauge(&self, (name, meaning): Described, more: MetricLabels<'_>) -> GaugeMetric {
        GaugeMetric::new(&self.store, Metric { name, meaning }, &self.with(more))
    }

    fn histogram(&self, (name, meaning): Described, more: MetricLabels<'_>) -> TimeMetric {
        TimeMetric::new(&self.store, Metric { name, meaning }, &self.with(more))
    }
}

/// Tells the recorder the meaning of each metric, including those that have no series yet.
fn describe() {
    with_recorder(|recorder| {
        for (name, meaning) in Count::ALL.iter().chain(&[REQUESTS, FAILED_CALLS]) {
            recorder.describe_counter((*name).into(), None, (*meaning).into());
        }
        for (name, meaning) in Gauged::ALL.iter().chain(&[INFO, ALARM]) {
            recorder.describe_gauge((*name).into(), None, (*meaning).into());
        }
        for (name, meaning) in Timed::ALL.iter().chain(&[REQUEST_TIME, ROUND_TRIP]) {
            recorder.describe_histogram((*name).into(), None, (*meaning).into());
        }
    });
}

impl Metrics {
    /// Whether the feature `metrics` is on. If not, callers can skip work that only metrics need.
    pub(crate) const ARE_ON: bool = true;

    /// Registers the metrics with the recorder, once the id of the member is known.
    pub(crate) fn register(&self, group: &str, member: u64) {
        describe();
        let store = MetricStore::default();
        let labels = MemberLabels { store, group: group.to_owned(), member: member.to_string() };
        labels.gauge(INFO, &[("version", env!("CARGO_PKG_VERSION"))]).set(1.0);
        let (kinds, outcomes) = (RequestKind::NAMES.len(), RequestOutcome::NAMES.len());
        let _ = self.0.set(Handles {
            counters: Count::ALL.iter().map(|it| labels.counter(*it, &[])).collect(),
            gauges: Gauged::ALL.iter().map(|it| labels.gauge(*it, &[])).collect(),
            histograms: Timed::ALL.iter().map(|it| labels.histogram(*it, &[])).collect(),
            requests: vec![OnceLock::new(); kinds * outcomes],
            request_times: vec![OnceLock::new(); kinds],
            labels,
        });
    }

    pub(crate) fn store(&self) -> Option<&MetricStore> {
        Some(&self.0.get()?.labels.store)
    }

    /// Sets an alarm of a replica, which may have no member. Its label `member` is 0.
    pub(crate) fn set_replica_alarm(
        store: &MetricStore,
        group: &str,
        name: &'static str,
        is_raised: bool,
    ) {
        let labels =
            MemberLabels { store: store.clone(), group: group.to_owned(), member: "0".to_owned() };
        labels.gauge(ALARM, &[("name", name)]).set(is_raised.into());
    }

    fn with(&self, record: impl FnOnce(&Handles)) {
        if let Some(handles) = self.0.get() {
            record(handles);
        }
    }

    /// Adds to a counter.
    pub(crate) fn count(&self, counter: Count, by: u64) {
        self.with(|handles| handles.counters[counter as usize].add(by));
    }

    /// Raises a counter to `total`.
    pub(crate) fn count_up_to(&self, counter: Count, total: u64) {
        self.with(|handles| handles.counters[counter as usize].raise_to(total));
    }

    pub(crate) fn set(&self, gauge: Gauged, value: u64) {
        self.with(|handles| handles.gauges[gauge as usize].set(value as f64));
    }

    /// Adds to a gauge. `by` may be negative.
    pub(crate) fn add(&self, gauge: Gauged, by: f64) {
        self.with(|handles| handles.gauges[gauge as usize].add(by));
    }

    pub(crate) fn time(&self, histogram: Timed, took: Duration) {
        self.with(|handles| handles.histograms[histogram as usize].record(took));
    }

    pub(crate) fn labelled(&self, value: Labelled) {
        self.with(|Handles { labels, .. }| match value {
            Labelled::Alarms { name, raised } => {
                labels.gauge(ALARM, &[("name", name)]).set(raised as f64);
            }
            Labelled::RoundTrip { peer, took } => {
                labels.histogram(ROUND_TRIP, &[("peer", &peer.to_string())]).record(took);
            }
            Labelled::FailedCall { peer } => {
                labels.counter(FAILED_CALLS, &[("peer", &peer.to_string())]).increment();
            }
        });
    }

    /// Records `count` requests that had the same kind, outcome and duration.
    pub(crate) fn requests(
        &self,
        kind: RequestKind,
        outcome: RequestOutcome,
        took: Duration,
        count: usize,
    ) {
        self.with(|Handles { labels, requests, request_times, .. }| {
            let of_kind = || ("kind", kind.name());
            let counter = &requests[kind as usize * RequestOutcome::NAMES.len() + outcome as usize];
            let register = || labels.counter(REQUESTS, &[of_kind(), ("outcome", outcome.name())]);
            counter.get_or_init(register).add(count as u64);
            let register = || labels.histogram(REQUEST_TIME, &[of_kind()]);
            request_times[kind as usize].get_or_init(register).record_many(took, count);
        });
    }
}
