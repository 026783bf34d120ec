//! The paths for probes and monitoring: `/health`, `/livez`, `/readyz`, `/version` and `/metrics`.

use crate::connection::Connection;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, Uri, header};
use http_body_util::Full;
use quorate::{Health, Role, Status};
use serde_json::json;
use std::fmt::Write;
use std::sync::PoisonError;
use std::sync::atomic::{AtomicU64, Ordering};
use tonic::Code;
use tonic::body::Body;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

pub(crate) async fn answer(connection: &Connection, uri: &Uri) -> Response<Body> {
    let (code, content_type, text) = match connection.status().await {
        Ok(status) => page(connection, &status, uri),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{}\n", error.message())),
    };
    let mut response = Response::new(Body::new(Full::new(Bytes::from(text))));
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

fn page(connection: &Connection, status: &Status, uri: &Uri) -> (StatusCode, &'static str, String) {
    let code = |is_ok| if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    // Why the member fails a check, or `None` if it passes. The status of a node in this process always has `health`.
    let failure = |passes: fn(&Health) -> bool| {
        status.health.as_ref().filter(|health| !passes(health)).map(Health::to_string)
    };
    let probe = |failure: Option<String>| {
        (code(failure.is_none()), TEXT, failure.unwrap_or("ok".into()) + "\n")
    };
    let has_option =
        |option| uri.query().is_some_and(|query| query.split('&').any(|it| it == option));
    match uri.path() {
        "/livez" => probe(failure(|health| health.is_alive)),
        "/readyz" => probe(failure(|health| health.is_ready)),
        "/health" => {
            let reason = match has_option("serializable=true") {
                _ if status.is_short_of_room && !has_option("exclude=NOSPACE") => {
                    Some("ALARM NOSPACE".into())
                }
                true => failure(|health| health.is_alive),
                false => failure(|health| health.is_ready),
            };
            let is_ok = reason.is_none();
            let health =
                json!({ "health": is_ok.to_string(), "reason": reason.unwrap_or_default() });
            (code(is_ok), JSON, health.to_string())
        }
        "/version" => {
            let version = &connection.shared.version;
            (
                StatusCode::OK,
                JSON,
                json!({ "etcdserver": version, "etcdcluster": cluster_version(version) })
                    .to_string(),
            )
        }
        "/metrics" => (StatusCode::OK, "text/plain; version=0.0.4", metrics(connection, status)),
        _ => {
            let text = "not found. This port serves gRPC, /v3/…, /health, /livez, /readyz, /version and /metrics\n";
            (StatusCode::NOT_FOUND, TEXT, text.into())
        }
    }
}

/// etcd reports the version of a cluster with a patch number of 0.
fn cluster_version(version: &str) -> String {
    version.split('.').take(2).chain(["0"]).collect::<Vec<_>>().join(".")
}

/// The metrics in Prometheus' text format, under etcd's names.
fn metrics(connection: &Connection, status: &Status) -> String {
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
        let _ = writeln!(
            text,
            "# HELP etcd_{name} {help}.\n# TYPE etcd_{name} {kind}\netcd_{name} {value}"
        );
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
    text += "# HELP grpc_server_handled_total Finished calls.\n# TYPE grpc_server_handled_total counter\n";
    let handled = counters.handled.lock().unwrap_or_else(PoisonError::into_inner).clone();
    for ((path, code), calls) in handled {
        let (service, method) = path[1..].split_once('/').unwrap_or_default();
        let code = match Code::from(code) {
            Code::Ok => "OK".to_owned(),
            Code::Cancelled => "Canceled".to_owned(),
            code => format!("{code:?}"),
        };
        let labels = format!("grpc_code={code:?},grpc_method={method:?},grpc_service={service:?}");
        let _ = writeln!(text, "grpc_server_handled_total{{{labels}}} {calls}");
    }
    text
}
