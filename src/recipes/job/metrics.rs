//! The metrics of a job in one process.

use super::state::{RunRecord, failures_in_a_row, is_interrupted};
use crate::util::metrics::{
    CounterMetric, GaugeMetric, Metric, MetricStore, RaisedGauge, TimeMetric,
};
use std::time::Duration;

const RUNNING: Metric =
    Metric { name: "quorate_job_running", meaning: "Jobs that run in this process now" };
const RUNS: Metric =
    Metric { name: "quorate_job_runs_total", meaning: "Runs that this process has started" };
const FAILURES: Metric = Metric {
    name: "quorate_job_failures_total",
    meaning: "Runs that have failed, panicked, returned early at a stop, or lost their session",
};
const MISSED: Metric = Metric {
    name: "quorate_job_missed_slots_total",
    meaning: "Slots that have not run, counted by the process that starts the next one",
};
const TOOK: Metric = Metric { name: "quorate_job_run_seconds", meaning: "The time of a run" };
const LAST_SUCCESS: Metric = Metric {
    name: "quorate_job_last_success_timestamp_seconds",
    meaning: "When a run in this process has last succeeded, since 1970; or 0",
};

const FAILURES_IN_A_ROW: Metric = Metric {
    name: "quorate_job_failures_in_a_row",
    meaning: "The latest runs in any process that have not succeeded; 0 while the job is suspended",
};
const INTERRUPTED: Metric =
    Metric { name: "quorate_job_interrupted", meaning: "1 if one of those runs was interrupted" };

/// Makes the series of a job exist before the process takes part in it.
pub(crate) fn register_job_metrics(store: &MetricStore, label: &str) {
    JobMetrics::new(store, label);
    FailuresGauge::new(store, label);
}

/// This runner's share of the gauges. Jobs without a label share one series.
pub(super) struct FailuresGauge {
    metrics: [GaugeMetric; 2],
    added: [f64; 2],
}

impl FailuresGauge {
    pub(super) fn new(store: &MetricStore, label: &str) -> Self {
        let gauge = |metric| GaugeMetric::new(store, metric, &[("job_name", label)]);
        Self { metrics: [FAILURES_IN_A_ROW, INTERRUPTED].map(gauge), added: [0.0; 2] }
    }

    pub(super) fn set(&mut self, runs: &[RunRecord]) {
        let values = [failures_in_a_row(runs).into(), is_interrupted(runs).into()];
        for ((metric, added), value) in self.metrics.iter().zip(&mut self.added).zip(values) {
            metric.add(value - std::mem::replace(added, value));
        }
    }
}

impl Drop for FailuresGauge {
    fn drop(&mut self) {
        self.set(&[]);
    }
}

pub(super) struct JobMetrics {
    running: GaugeMetric,
    runs: CounterMetric,
    failures: CounterMetric,
    missed: CounterMetric,
    took: TimeMetric,
    last_success: GaugeMetric,
}

impl JobMetrics {
    pub(super) fn new(store: &MetricStore, label: &str) -> Self {
        // Prometheus gives each series the label `job` itself.
        let label = &[("job_name", label)];
        Self {
            running: GaugeMetric::new(store, RUNNING, label),
            runs: CounterMetric::new(store, RUNS, label),
            failures: CounterMetric::new(store, FAILURES, label),
            missed: CounterMetric::new(store, MISSED, label),
            took: TimeMetric::new(store, TOOK, label),
            last_success: GaugeMetric::new(store, LAST_SUCCESS, label),
        }
    }

    pub(super) fn count_start(&self) -> RaisedGauge {
        self.runs.increment();
        self.running.raise()
    }

    pub(super) fn count_missed(&self, slots: u64) {
        self.missed.add(slots);
    }

    pub(super) fn count_end(&self, took: Duration, has_succeeded: bool, now_ms: u64) {
        self.took.record(took);
        match has_succeeded {
            true => self.last_success.set(now_ms as f64 / 1000.0),
            false => self.failures.increment(),
        }
    }
}
