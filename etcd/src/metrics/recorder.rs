//! Receives the metrics that a member reports to the `metrics` facade, and gives them etcd's names.

use super::text::{Buckets, write_head, write_sample};
use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// The name of a metric in quorate, and in etcd.
type Names = (&'static str, &'static str);

const NAMES: &[Names] = &[
    ("quorate_log_sync_seconds", "etcd_disk_wal_fsync_duration_seconds"),
    ("quorate_table_flush_seconds", "etcd_disk_backend_commit_duration_seconds"),
    ("quorate_proposals_failed_total", "etcd_server_proposals_failed_total"),
    ("quorate_peer_received_bytes_total", "etcd_network_peer_received_bytes_total"),
    ("quorate_peer_sent_bytes_total", "etcd_network_peer_sent_bytes_total"),
    ("quorate_peer_round_trip_seconds", "etcd_network_peer_round_trip_time_seconds"),
    ("quorate_peer_failed_calls_total", "etcd_network_peer_sent_failures_total"),
    ("quorate_leases_granted_total", "etcd_debugging_lease_granted_total"),
    ("quorate_leases_renewed_total", "etcd_debugging_lease_renewed_total"),
    ("quorate_leases_expired_total", "etcd_debugging_server_lease_expired_total"),
];

/// A recorder for the `metrics` facade that keeps the metrics of a member's disk, peers, leases and failed writes, for
/// [`Server::member_metrics`](crate::Server::member_metrics). Clones share the values.
///
/// It needs quorate's feature `metrics`. Install it before the node starts, in a process with one node.
///
/// ```no_run
/// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
/// let recorder = quorate_etcd::MemberMetrics::default();
/// metrics::set_global_recorder(recorder.clone())?;
/// let node = quorate::Node::builder("data").solo().await?;
/// let server = quorate_etcd::Server::new(&node).member_metrics(recorder);
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
pub struct MemberMetrics {
    counters: Arc<Families<AtomicU64>>,
    histograms: Arc<Families<SharedBuckets>>,
}

/// The series of one metric, by their labels.
type Family<T> = BTreeMap<String, Arc<T>>;

#[derive(Debug, Default)]
struct Families<T>(Mutex<BTreeMap<Names, Family<T>>>);

impl<T: Default> Families<T> {
    /// `None` if etcd has no such metric.
    fn series(&self, key: &Key) -> Option<Arc<T>> {
        let names = NAMES.iter().find(|names| names.0 == key.name())?;
        let peer = key.labels().find(|label| label.key() == "peer");
        let peer = peer.and_then(|label| label.value().parse::<u64>().ok());
        let labels = peer.map(|id| format!("To=\"{id:x}\"")).unwrap_or_default();
        let mut families = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Some(Arc::clone(families.entry(*names).or_default().entry(labels).or_default()))
    }

    fn write(&self, text: &mut String, kind: &str, write: fn(&mut String, &str, &str, &T)) {
        let families = self.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for ((own, name), family) in families {
            write_head(text, name, kind, &format!("The same as {own}"));
            family.iter().for_each(|(labels, series)| write(text, name, labels, series));
        }
    }
}

#[derive(Debug, Default)]
struct SharedBuckets(Mutex<Buckets>);

impl HistogramFn for SharedBuckets {
    fn record(&self, seconds: f64) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).record(seconds);
    }
}

impl MemberMetrics {
    pub(super) fn write(&self, text: &mut String) {
        self.counters.write(text, "counter", |text, name, labels, count| {
            write_sample(text, name, labels, count.load(Ordering::Relaxed));
        });
        self.histograms.write(text, "histogram", |text, name, labels, shared| {
            let buckets = *shared.0.lock().unwrap_or_else(PoisonError::into_inner);
            buckets.write(text, name, labels);
        });
    }
}

impl Recorder for MemberMetrics {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        self.counters.series(key).map_or_else(Counter::noop, |it| Counter::from_arc(it))
    }

    /// The page takes its gauges from the status of the member.
    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> Histogram {
        self.histograms.series(key).map_or_else(Histogram::noop, |it| Histogram::from_arc(it))
    }
}
