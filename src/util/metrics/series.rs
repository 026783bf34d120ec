//! Keeps the values of series in atomics, and renders them in Prometheus' text format.

use crate::util::poison::IgnorePoison;
use std::collections::BTreeMap;
use std::fmt::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

/// The upper bounds of a histogram's buckets, in seconds. A last bucket has no bound.
const BOUNDS: [f64; 19] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0, 60.0, 600.0, 3600.0,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SeriesKind {
    Counter,
    Gauge,
    Histogram,
}

#[derive(Debug)]
pub(super) struct Series {
    kind: SeriesKind,
    name: &'static str,
    meaning: &'static str,
    /// The bits of an `f64`. For a histogram, this is the sum.
    value: AtomicU64,
    buckets: Vec<AtomicU64>,
}

#[derive(Default)]
pub(super) struct SeriesTable {
    /// The key is the text between the braces.
    by_labels: Mutex<BTreeMap<String, Vec<Arc<Series>>>>,
    included: Mutex<Option<Arc<Self>>>,
}

/// By name and labels. Two tables can have the same series, whose values are then added.
type SortedSeries = BTreeMap<(&'static str, String), Vec<Arc<Series>>>;

impl Series {
    pub(super) fn update(&self, change: impl Fn(f64) -> f64) {
        let changed = |bits| Some(change(f64::from_bits(bits)).to_bits());
        _ = self.value.try_update(Relaxed, Relaxed, changed);
    }

    pub(super) fn observe(&self, seconds: f64, count: u64) {
        self.buckets[BOUNDS.partition_point(|bound| *bound < seconds)].fetch_add(count, Relaxed);
        self.update(|sum| sum + seconds * count as f64);
    }
}

impl SeriesTable {
    pub(super) fn register(
        &self,
        kind: SeriesKind,
        name: &'static str,
        meaning: &'static str,
        labels: &[(&str, &str)],
    ) -> Arc<Series> {
        let mut by_labels = self.by_labels.lock().ignore_poison();
        let known = by_labels.entry(label_text(labels)).or_default();
        if let Some(series) = known.iter().find(|it| it.name == name) {
            return Arc::clone(series);
        }
        let count = if kind == SeriesKind::Histogram { BOUNDS.len() + 1 } else { 0 };
        let buckets = (0..count).map(|_| 0.into()).collect();
        let series = Arc::new(Series { kind, name, meaning, value: 0.into(), buckets });
        known.push(Arc::clone(&series));
        series
    }

    pub(super) fn include(&self, other: Option<Arc<Self>>) {
        *self.included.lock().ignore_poison() = other;
    }

    pub(super) fn forget(&self, labels: &[(&str, &str)]) {
        self.by_labels.lock().ignore_poison().remove(&label_text(labels));
    }

    pub(super) fn render(&self) -> String {
        let mut sorted = SortedSeries::new();
        self.add_to(&mut sorted);
        let mut text = String::new();
        let mut previous = "";
        for ((name, labels), parts) in sorted {
            if std::mem::replace(&mut previous, name) != name {
                let kind = format!("{:?}", parts[0].kind).to_ascii_lowercase();
                _ = writeln!(text, "# HELP {name} {}\n# TYPE {name} {kind}", parts[0].meaning);
            }
            _ = write_samples(&mut text, &labels, &parts);
        }
        text
    }

    fn add_to(&self, sorted: &mut SortedSeries) {
        let by_labels = self.by_labels.lock().ignore_poison().clone();
        for (labels, known) in by_labels {
            for series in known {
                sorted.entry((series.name, labels.clone())).or_default().push(series);
            }
        }
        let included = self.included.lock().ignore_poison().clone();
        included.inspect(|it| it.add_to(sorted));
    }
}

fn write_samples(text: &mut String, labels: &str, parts: &[Arc<Series>]) -> fmt::Result {
    let name = parts[0].name;
    let value: f64 = parts.iter().map(|it| f64::from_bits(it.value.load(Relaxed))).sum();
    let braced = if labels.is_empty() { String::new() } else { format!("{{{labels}}}") };
    if parts[0].kind != SeriesKind::Histogram {
        return writeln!(text, "{name}{braced} {value}");
    }
    let comma = if labels.is_empty() { "" } else { "," };
    let bounds = BOUNDS.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
    let mut count = 0;
    for (index, bound) in bounds.enumerate() {
        count += parts.iter().map(|it| it.buckets[index].load(Relaxed)).sum::<u64>();
        writeln!(text, "{name}_bucket{{{labels}{comma}le=\"{bound}\"}} {count}")?;
    }
    writeln!(text, "{name}_sum{braced} {value}\n{name}_count{braced} {count}")
}

fn label_text(labels: &[(&str, &str)]) -> String {
    let pairs = labels.iter().map(|(key, value)| {
        let escaped = value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        format!("{key}=\"{escaped}\"")
    });
    Vec::from_iter(pairs).join(",")
}

impl fmt::Debug for SeriesTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SeriesTable").finish_non_exhaustive()
    }
}
