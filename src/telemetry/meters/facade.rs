//! Passes the metrics of a member to the recorder that the application has installed for the `metrics` facade.

use super::names::{
    ALARM, Count, Described, FAILED_CALLS, Gauged, INFO, Labelled, REQUEST_TIME, REQUESTS,
    ROUND_TRIP, RequestKind, RequestOutcome, Timed,
};
use metrics::{Counter, Gauge, Histogram, Key, Label, Level, Metadata, with_recorder};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

static METADATA: Metadata<'static> = Metadata::new("quorate", Level::INFO, None);

/// The metrics of one member. Clones share them. Values recorded before `register` is called are discarded.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meters(Arc<OnceLock<Handles>>);

/// The recorder's handles for the metrics of one member.
#[derive(Debug)]
struct Handles {
    labels: MemberLabels,
    counters: Vec<Counter>,
    gauges: Vec<Gauge>,
    histograms: Vec<Histogram>,
    /// One counter for each pair of request kind and outcome. Most pairs never occur, so each is registered at its
    /// first use.
    requests: Vec<OnceLock<Counter>>,
    /// One histogram for each kind of request, registered at its first use.
    request_times: Vec<OnceLock<Histogram>>,
}

/// The labels `group` and `member`, which every metric has. They distinguish several members in one process.
#[derive(Debug)]
struct MemberLabels([Label; 2]);

impl MemberLabels {
    fn key(&self, name: &'static str, more: &[Label]) -> Key {
        Key::from_parts(name, [&self.0[..], more].concat())
    }

    fn counter(&self, (name, _): Described, more: &[Label]) -> Counter {
        with_recorder(|recorder| recorder.register_counter(&self.key(name, more), &METADATA))
    }

    fn gauge(&self, (name, _): Described, more: &[Label]) -> Gauge {
        with_recorder(|recorder| recorder.register_gauge(&self.key(name, more), &METADATA))
    }

    fn histogram(&self, (name, _): Described, more: &[Label]) -> Histogram {
        with_recorder(|recorder| recorder.register_histogram(&self.key(name, more), &METADATA))
    }
}

/// Tells the recorder the meaning of each metric.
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

impl Meters {
    /// Whether the feature `metrics` is on. If not, callers can skip work that only metrics need.
    pub(crate) const ARE_ON: bool = true;

    /// Registers the metrics with the recorder, once the id of the member is known.
    pub(crate) fn register(&self, group: &str, member: u64) {
        describe();
        let group = Label::new("group", group.to_owned());
        let labels = MemberLabels([group, Label::new("member", member.to_string())]);
        labels.gauge(INFO, &[Label::new("version", env!("CARGO_PKG_VERSION"))]).set(1);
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

    /// Sets an alarm of a replica, which may have no member. Its label `member` is 0.
    pub(crate) fn set_replica_alarm(group: &str, name: &'static str, is_raised: bool) {
        let labels =
            MemberLabels([Label::new("group", group.to_owned()), Label::new("member", "0")]);
        labels.gauge(ALARM, &[Label::new("name", name)]).set(u8::from(is_raised));
    }

    fn with(&self, record: impl FnOnce(&Handles)) {
        if let Some(handles) = self.0.get() {
            record(handles);
        }
    }

    /// Adds to a counter.
    pub(crate) fn count(&self, counter: Count, by: u64) {
        self.with(|handles| handles.counters[counter as usize].increment(by));
    }

    /// Raises a counter to `total`.
    pub(crate) fn count_up_to(&self, counter: Count, total: u64) {
        self.with(|handles| handles.counters[counter as usize].absolute(total));
    }

    pub(crate) fn set(&self, gauge: Gauged, value: u64) {
        self.with(|handles| handles.gauges[gauge as usize].set(value as f64));
    }

    /// Adds to a gauge. `by` may be negative.
    pub(crate) fn add(&self, gauge: Gauged, by: f64) {
        self.with(|handles| handles.gauges[gauge as usize].increment(by));
    }

    pub(crate) fn time(&self, histogram: Timed, took: Duration) {
        self.with(|handles| handles.histograms[histogram as usize].record(took));
    }

    pub(crate) fn labelled(&self, value: Labelled) {
        let of_peer = |peer: u64| [Label::new("peer", peer.to_string())];
        self.with(|Handles { labels, .. }| match value {
            Labelled::Alarms { name, raised } => {
                labels.gauge(ALARM, &[Label::new("name", name)]).set(raised as f64);
            }
            Labelled::RoundTrip { peer, took } => {
                labels.histogram(ROUND_TRIP, &of_peer(peer)).record(took);
            }
            Labelled::FailedCall { peer } => {
                labels.counter(FAILED_CALLS, &of_peer(peer)).increment(1);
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
            let of_kind = || Label::new("kind", kind.name());
            let counter = &requests[kind as usize * RequestOutcome::NAMES.len() + outcome as usize];
            let register =
                || labels.counter(REQUESTS, &[of_kind(), Label::new("outcome", outcome.name())]);
            counter.get_or_init(register).increment(count as u64);
            let register = || labels.histogram(REQUEST_TIME, &[of_kind()]);
            request_times[kind as usize].get_or_init(register).record_many(took, count);
        });
    }
}
