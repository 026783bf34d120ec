//! Puts the page together.

use super::process;
use super::text::write_head;
use crate::connection::Connection;
use quorate::admin::{Role, Status};
use std::fmt::Write;
use std::sync::atomic::{AtomicU64, Ordering};

/// etcd reports the version of a cluster with a patch number of 0.
pub(crate) fn cluster_version(version: &str) -> String {
    version.split('.').take(2).chain(["0"]).collect::<Vec<_>>().join(".")
}

/// The metrics in Prometheus' text format, under etcd's names.
pub(crate) async fn metrics(connection: &Connection, status: &Status) -> String {
    let (shared, mut text) = (&connection.shared, String::new());
    let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
    let counters = &shared.counters;
    let (committed, applied) =
        (status.committed_index.unwrap_or(0), status.applied_index.unwrap_or(0));
    #[rustfmt::skip]
    let rows = [
        ("server_has_leader", "gauge", "Whether the member knows a leader", status.leader.is_some().into()),
        ("server_is_leader", "gauge", "Whether the member leads", (status.role == Some(Role::Leader)).into()),
        ("server_is_learner", "gauge", "Whether the member has no vote", (status.role == Some(Role::Learner)).into()),
        ("server_leader_changes_seen_total", "counter", "New leaders that the member has seen", count(&counters.leader_changes)),
        ("server_proposals_committed_total", "gauge", "The index of the last committed entry", committed),
        ("server_proposals_applied_total", "gauge", "The index of the last applied entry", applied),
        ("server_proposals_pending", "gauge", "Entries that are not applied yet", status.last_index.unwrap_or(0).saturating_sub(applied)),
        ("server_quota_backend_bytes", "gauge", "The quota", status.quota),
        ("mvcc_db_total_size_in_bytes", "gauge", "The size of the state's file", status.bytes_on_disk),
        ("mvcc_db_total_size_in_use_in_bytes", "gauge", "The bytes of that file that are in use", status.bytes_in_use),
        ("debugging_mvcc_current_revision", "gauge", "The revision of the member", status.revision.get()),
        ("debugging_mvcc_compact_revision", "gauge", "The oldest revision in the history", status.compact_revision.get()),
        ("debugging_mvcc_watcher_total", "gauge", "Open watches of etcd's clients", count(&counters.watches)),
        ("network_client_grpc_received_bytes_total", "counter", "Bytes of requests", count(&counters.received_bytes)),
        ("network_client_grpc_sent_bytes_total", "counter", "Bytes of answers", count(&counters.sent_bytes)),
    ];
    // Writing to a `String` cannot fail.
    for (name, kind, help, value) in rows {
        write_head(&mut text, &format!("etcd_{name}"), kind, help);
        let _ = writeln!(text, "etcd_{name} {value}");
    }
    for (name, label, value) in [
        ("server_version", "server_version", shared.version.clone()),
        ("cluster_version", "cluster_version", cluster_version(&shared.version)),
        ("server_id", "server_id", format!("{:x}", shared.member_id)),
    ] {
        let _ = writeln!(
            text,
            "# HELP etcd_{name} Always 1.\n# TYPE etcd_{name} gauge\netcd_{name}{{{label}={value:?}}} 1"
        );
    }
    counters.write_calls(&mut text);
    shared.member_metrics.write(&mut text);
    text + &tokio::task::spawn_blocking(process::metrics).await.unwrap_or_default()
}
