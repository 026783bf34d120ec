//! The probes and the metrics. No handler waits for the group or the disk, so each answers at once during any outage.
//!
//! | path | 200 | 503, with the reason as text |
//! |---|---|---|
//! | `/livez` | a restart would not help | restart the process |
//! | `/readyz` | the process serves requests, and a member counts for the majority | send no requests, and stop no other member |
//! | `/rolloutz` | a rolling update need not wait for this process | stop no other replica |
//! | `/metrics` | Prometheus' text format | |

use crate::counter::Settings;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Router, routing::get};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};
use quorate::recipes::Config;
use quorate::{Node, Replica, Status};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The upper bounds of the histograms of times, in seconds. Without them the exporter makes summaries, which cannot be
/// added up over members.
const BUCKETS: &[f64] = &[
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// What the process is doing. The probes answer from this.
pub enum Phase {
    /// There is no node or client yet, for this reason.
    Starting(&'static str),
    /// The node, and what to do while it is a learner.
    Member(Arc<Node>, watch::Receiver<String>),
    Replica(Arc<Replica>),
    Client(Config<Settings>),
    Stopping,
}

/// Installs the recorder of metrics, and serves until the returned tasks are dropped. Call this before the node starts:
/// a node reports to the recorder that exists at its start.
pub fn serve(listener: TcpListener, phase: watch::Receiver<Phase>) -> anyhow::Result<JoinSet<()>> {
    let recorder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), BUCKETS)?
        .install_recorder()?;
    let rendered = recorder.clone();
    let router = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/rolloutz", get(rolloutz))
        .route("/metrics", get(move || std::future::ready(rendered.render())))
        .with_state(phase);

    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        if let Err(error) = axum::serve(listener, router).await {
            tracing::error!("the probes are not served any more: {error}");
        }
    });
    // The recorder keeps each sample of a histogram until the next scrape or upkeep. Without a scraper it would fill
    // the memory.
    tasks.spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            recorder.run_upkeep();
        }
    });
    Ok(tasks)
}

async fn livez(State(phase): State<watch::Receiver<Phase>>) -> (StatusCode, String) {
    let failure = match &*phase.borrow() {
        Phase::Member(node, _) => {
            Some(node.health()).filter(|it| !it.is_alive).map(|it| it.to_string())
        }
        Phase::Replica(replica) => {
            Some(replica.health()).filter(|it| !it.is_alive).map(|it| it.to_string())
        }
        Phase::Client(settings) => settings.ended().map(|error| error.to_string()),
        Phase::Starting(_) | Phase::Stopping => None,
    };
    answer(failure, "alive")
}

async fn readyz(State(phase): State<watch::Receiver<Phase>>) -> (StatusCode, String) {
    let failure = match &*phase.borrow() {
        Phase::Starting(reason) => Some(format!("not ready: {reason}")),
        Phase::Member(node, advice) => match node.health() {
            health if health.is_ready => missing_vote(&node.status(), &advice.borrow()),
            health => Some(health.to_string()),
        },
        // A learner or a client is ready too, because a voter that stops hands its vote over.
        Phase::Replica(replica) => {
            let health = Some(replica.health()).filter(|it| !it.is_ready);
            health.map(|it| format!("{it}{}", awaited(replica).unwrap_or_default()))
        }
        Phase::Client(settings) => {
            settings.is_stale().then(|| "not ready: the settings may be out of date".to_owned())
        }
        Phase::Stopping => Some("not ready: the process is stopping".to_owned()),
    };
    answer(failure, "ready")
}

/// The readiness probe of replicas. Unlike `/readyz`, it can succeed while the group is stopped.
async fn rolloutz(State(phase): State<watch::Receiver<Phase>>) -> (StatusCode, String) {
    if let Phase::Replica(replica) = &*phase.borrow() {
        return answer(awaited(replica).map(|why| format!("not ready{why}")), "ready");
    }
    readyz(State(phase)).await
}

/// The end of a probe's answer while a rollout has to wait for the replica.
fn awaited(replica: &Replica) -> Option<String> {
    replica.rollout_waits_for().map(|it| format!("; the replica waits for its peers: for {it}"))
}

/// If this member is a learner, says so, with the `advice` that makes it a voter.
///
/// A learner can serve requests, but must not count as ready. The disruption budget counts ready pods, so it would
/// allow the eviction of one of the two voters that are left, and the group would lose its majority.
fn missing_vote(Status { id, voters, .. }: &Status, advice: &str) -> Option<String> {
    (!voters.contains(id)).then(|| format!("not ready: member {id} is a learner; {advice}"))
}

fn answer(failure: Option<String>, success: &str) -> (StatusCode, String) {
    match failure {
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        None => (StatusCode::OK, format!("{success}\n")),
    }
}
