//! The paths for probes and monitoring: `/health`, `/livez`, `/readyz`, `/version` and `/metrics`.

use crate::connection::Connection;
use crate::metrics::page::{cluster_version, metrics};
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, Uri, header};
use http_body_util::Full;
use quorate::Health;
use quorate::admin::{Alarm, Role, Status};
use serde_json::json;
use tonic::body::Body;

const JSON: &str = "application/json";
const TEXT: &str = "text/plain; charset=utf-8";

/// The name of a check in etcd, and a function that says why the member fails it.
type Check = (&'static str, fn(&Status) -> Option<String>);

const ALIVE: Check = ("serializable_read", |status| failure(status, |health| health.is_alive));
const READY: &[Check] = &[
    ("data_corruption", corruption),
    ALIVE,
    ("linearizable_read", |status| failure(status, |health| health.is_ready)),
    ("non_learner", |status| {
        (status.role == Some(Role::Learner)).then(|| "the member is a learner: promote it".into())
    }),
];

pub(crate) async fn answer(connection: &Connection, uri: &Uri) -> Response<Body> {
    let (code, content_type, text) = match connection.status().await {
        Ok(status) => page(connection, &status, uri).await,
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, TEXT, format!("{}\n", error.message())),
    };
    let mut response = Response::new(Body::new(Full::new(Bytes::from(text))));
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

async fn page(
    connection: &Connection,
    status: &Status,
    uri: &Uri,
) -> (StatusCode, &'static str, String) {
    if let Some((is_ok, text)) = probe(status, uri) {
        return (code(is_ok), TEXT, text);
    }
    let has_option = |option| options(uri).any(|it| it == option);
    match uri.path() {
        "/health" => {
            let reason = match has_option("serializable=true") {
                _ if status.is_short_of_room && !has_option("exclude=NOSPACE") => {
                    Some("ALARM NOSPACE".into())
                }
                true => failure(status, |health| health.is_alive),
                false => failure(status, |health| health.is_ready),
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
        "/metrics" => {
            (StatusCode::OK, "text/plain; version=0.0.4", metrics(connection, status).await)
        }
        path if path == "/v2" || path.starts_with("/v2/") => {
            let text = "quorate has no v2 API, even with --enable-v2: switch this client to v3\n";
            (StatusCode::NOT_FOUND, TEXT, text.into())
        }
        _ => {
            let text = "not found. This port serves gRPC, /v3/…, /health, /livez, /readyz, /version and /metrics\n";
            (StatusCode::NOT_FOUND, TEXT, text.into())
        }
    }
}

fn code(is_ok: bool) -> StatusCode {
    if is_ok { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
}

fn options(uri: &Uri) -> impl Iterator<Item = &str> {
    uri.query().unwrap_or_default().split('&')
}

/// Why the member fails a check, or `None` if it passes. The status of a node in this process always has `health`.
fn failure(status: &Status, passes: fn(&Health) -> bool) -> Option<String> {
    status.health.as_ref().filter(|health| !passes(health)).map(Health::to_string)
}

/// `Alarm::Diverged` is about another member. It does not count, so that the sound members keep their clients.
fn corruption(status: &Status) -> Option<String> {
    status.alarms.iter().find(|alarm| **alarm == Alarm::StatesDiffer).map(Alarm::to_string)
}

/// Whether the member passes `/livez`, `/readyz` or one check below them, and the text. `None` for other paths.
fn probe(status: &Status, uri: &Uri) -> Option<(bool, String)> {
    let mut parts = uri.path().splitn(3, '/').skip(1);
    let mut checks = match parts.next()? {
        "livez" => &[ALIVE],
        "readyz" => READY,
        _ => return None,
    };
    if let Some(name) = parts.next() {
        checks = std::slice::from_ref(checks.iter().find(|check| check.0 == name)?);
    }
    let is_excluded = |name| options(uri).any(|it| it.strip_prefix("exclude=") == Some(name));
    let (mut is_ok, mut lines) = (true, String::new());
    for (name, check) in checks.iter().filter(|check| !is_excluded(check.0)) {
        let failure = check(status);
        is_ok &= failure.is_none();
        lines += &match failure {
            Some(cause) => format!("[-]{name} failed: {cause}\n"),
            None => format!("[+]{name} ok\n"),
        };
    }
    if is_ok && !options(uri).any(|it| it.split('=').next() == Some("verbose")) {
        lines.clear();
    }
    Some((is_ok, lines + if is_ok { "ok\n" } else { "" }))
}
