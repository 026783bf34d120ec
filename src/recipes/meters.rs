//! The metrics of the recipes. A remote client reports them too.
//!
//! With the feature `metrics`, each meter is a handle of the recorder that is installed when the meter is made. Without
//! the feature the methods are empty, so the recipes need no `cfg`. `docs/metrics.md` lists the names and meanings.
//!
//! Invariant: a label is empty unless the application or its `App` sets it. A recipe does not use
//! its own name: there may be a lock for each order, and a recorder keeps each series for ever.

#![cfg_attr(not(feature = "metrics"), allow(dead_code, unused_variables, clippy::unused_self))]

use std::time::Duration;

/// The name of a metric, and the sentence that an exporter shows as its help text.
#[derive(Clone, Copy, Debug)]
pub(super) struct Metric {
    pub(super) name: &'static str,
    pub(super) meaning: &'static str,
}

/// The key and the value of a metric's only label.
pub(super) type MeterLabel<'a> = Option<(&'static str, &'a str)>;

/// Declares the handle of one series. `new` describes the metric and registers the series, which then exists with 0.
macro_rules! meter {
    ($(#[$doc:meta])* $meter:ident($handle:ident, $describe:ident, $register:ident)) => {
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub(super) struct $meter {
            #[cfg(feature = "metrics")]
            handle: metrics::$handle,
        }

        impl $meter {
            pub(super) fn new(metric: Metric, label: MeterLabel<'_>) -> Self {
                Self {
                    #[cfg(feature = "metrics")]
                    handle: metrics::with_recorder(|recorder| {
                        recorder.$describe(metric.name.into(), None, metric.meaning.into());
                        recorder.$register(&key_of(metric, label), &METADATA)
                    }),
                }
            }
        }
    };
}

meter! {
    /// A series of a counter.
    CounterMeter(Counter, describe_counter, register_counter)
}
meter! {
    /// A series of a gauge.
    GaugeMeter(Gauge, describe_gauge, register_gauge)
}
meter! {
    /// A series of a histogram of seconds.
    TimeMeter(Histogram, describe_histogram, register_histogram)
}

#[cfg(feature = "metrics")]
static METADATA: metrics::Metadata<'static> =
    metrics::Metadata::new("quorate", metrics::Level::INFO, None);

#[cfg(feature = "metrics")]
fn key_of(metric: Metric, label: MeterLabel<'_>) -> metrics::Key {
    let labels = label.map(|(key, value)| metrics::Label::new(key, value.to_owned()));
    metrics::Key::from_parts(metric.name, Vec::from_iter(labels))
}

impl CounterMeter {
    pub(super) fn increment(&self) {
        #[cfg(feature = "metrics")]
        self.handle.increment(1);
    }
}

impl GaugeMeter {
    /// Sets the gauge. Use this only for a series with one owner: several owners would overwrite each other's values.
    pub(super) fn set(&self, value: f64) {
        #[cfg(feature = "metrics")]
        self.handle.set(value);
    }

    /// Adds 1 to the gauge until the result is dropped. Any number of owners can share such a series.
    pub(super) fn raise(&self) -> RaisedGauge {
        self.add(1.0);
        RaisedGauge(self.clone())
    }

    fn add(&self, amount: f64) {
        #[cfg(feature = "metrics")]
        self.handle.increment(amount);
    }
}

/// Keeps 1 added to a gauge until it is dropped.
#[derive(Debug)]
#[must_use = "the gauge falls again when this is dropped"]
pub(super) struct RaisedGauge(GaugeMeter);

impl Drop for RaisedGauge {
    fn drop(&mut self) {
        self.0.add(-1.0);
    }
}

impl TimeMeter {
    pub(super) fn record(&self, time: Duration) {
        #[cfg(feature = "metrics")]
        self.handle.record(time);
    }
}
