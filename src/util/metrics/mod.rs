//! The series of all metrics: of members, sessions and recipes. `docs/metrics.md` lists them.
//!
//! With the feature `metrics`, a metric records each value twice: in a [`MetricStore`], which
//! renders Prometheus text, and in the recorder that was installed when the metric was made.
//! Without the feature the methods are empty, so their callers need no `cfg`.
//!
//! Invariant: a label of a recipe is empty unless the application or its `App` sets it. There may
//! be a lock for each order, and a recorder keeps each series for ever.

#![cfg_attr(not(feature = "metrics"), allow(dead_code, unused_variables, clippy::unused_self))]

#[cfg(feature = "metrics")]
mod series;

#[cfg(feature = "metrics")]
use series::{Series, SeriesKind, SeriesTable};
#[cfg(feature = "metrics")]
use std::sync::Arc;
use std::time::Duration;

/// The name of a metric, and the sentence that an exporter shows as its help text.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Metric {
    pub(crate) name: &'static str,
    pub(crate) meaning: &'static str,
}

/// The keys and values of the labels of one series.
pub(crate) type MetricLabels<'a> = &'a [(&'static str, &'a str)];

/// The series of one member, or of the clients that share a runtime. Clones share them.
#[derive(Clone, Debug, Default)]
pub(crate) struct MetricStore {
    #[cfg(feature = "metrics")]
    table: Arc<SeriesTable>,
}

impl MetricStore {
    /// Makes `render` also show the series of `other`, in place of those of the previous call.
    pub(crate) fn include(&self, other: Option<&Self>) {
        #[cfg(feature = "metrics")]
        self.table.include(other.map(|it| Arc::clone(&it.table)));
    }

    /// Removes the series that have exactly these labels.
    pub(crate) fn forget(&self, labels: MetricLabels<'_>) {
        #[cfg(feature = "metrics")]
        self.table.forget(labels);
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn render(&self) -> String {
        self.table.render()
    }
}

/// Declares the handle of one series. `new` registers the series, which then exists with 0.
macro_rules! metric {
    ($(#[$doc:meta])* $name:ident($kind:ident, $describe:ident, $register:ident)) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub(crate) struct $name {
            #[cfg(feature = "metrics")]
            series: Arc<Series>,
            #[cfg(feature = "metrics")]
            handle: metrics::$kind,
        }

        impl $name {
            pub(crate) fn new(store: &MetricStore, metric: Metric, labels: MetricLabels<'_>) -> Self {
                Self {
                    #[cfg(feature = "metrics")]
                    series: store.table.register(SeriesKind::$kind, metric.name, metric.meaning, labels),
                    #[cfg(feature = "metrics")]
                    handle: metrics::with_recorder(|recorder| {
                        recorder.$describe(metric.name.into(), None, metric.meaning.into());
                        recorder.$register(&key_of(metric, labels), &METADATA)
                    }),
                }
            }
        }
    };
}

metric! {
    /// A series of a counter.
    CounterMetric(Counter, describe_counter, register_counter)
}
metric! {
    /// A series of a gauge.
    GaugeMetric(Gauge, describe_gauge, register_gauge)
}
metric! {
    /// A series of a histogram of seconds.
    TimeMetric(Histogram, describe_histogram, register_histogram)
}

#[cfg(feature = "metrics")]
static METADATA: metrics::Metadata<'static> =
    metrics::Metadata::new("quorate", metrics::Level::INFO, None);

#[cfg(feature = "metrics")]
fn key_of(metric: Metric, labels: MetricLabels<'_>) -> metrics::Key {
    let labels = labels.iter().map(|&(key, value)| metrics::Label::new(key, value.to_owned()));
    metrics::Key::from_parts(metric.name, Vec::from_iter(labels))
}

impl CounterMetric {
    pub(crate) fn increment(&self) {
        self.add(1);
    }

    pub(crate) fn add(&self, amount: u64) {
        #[cfg(feature = "metrics")]
        {
            self.series.update(|value| value + amount as f64);
            self.handle.increment(amount);
        }
    }

    #[cfg(feature = "metrics")]
    pub(crate) fn raise_to(&self, total: u64) {
        self.series.update(|value| value.max(total as f64));
        self.handle.absolute(total);
    }
}

impl GaugeMetric {
    /// Use this only for a series with one owner. Several would overwrite each other's values.
    pub(crate) fn set(&self, value: f64) {
        #[cfg(feature = "metrics")]
        {
            self.series.update(|_| value);
            self.handle.set(value);
        }
    }

    /// Adds 1 until the result is dropped. Any number of owners can share such a series.
    pub(crate) fn raise(&self) -> RaisedGauge {
        self.add(1.0);
        RaisedGauge(self.clone())
    }

    pub(crate) fn add(&self, amount: f64) {
        #[cfg(feature = "metrics")]
        {
            self.series.update(|value| value + amount);
            self.handle.increment(amount);
        }
    }
}

/// Keeps 1 added to a gauge until it is dropped.
#[derive(Debug)]
#[must_use = "the gauge falls again when this is dropped"]
pub(crate) struct RaisedGauge(GaugeMetric);

impl Drop for RaisedGauge {
    fn drop(&mut self) {
        self.0.add(-1.0);
    }
}

impl TimeMetric {
    pub(crate) fn record(&self, time: Duration) {
        self.record_many(time, 1);
    }

    pub(crate) fn record_many(&self, time: Duration, count: usize) {
        #[cfg(feature = "metrics")]
        {
            self.series.observe(time.as_secs_f64(), count as u64);
            self.handle.record_many(time, count);
        }
    }
}
