//! Serves `/livez`, `/readyz`, `/rolloutz` and `/metrics`. No handler waits for the group or the
//! disk.

use super::member::{Member, advice};
use crate::failure::{Exit, Failure};
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Router, routing::get};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// In seconds. Without buckets the exporter makes summaries, which the alert rules cannot use.
const BUCKETS: [f64; 16] = [
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];
const UPKEEP_EVERY: Duration = Duration::from_secs(5);

pub(super) enum Phase {
    Starting,
    Running(Arc<Member>),
    Stopping,
}

type Answer = Result<&'static str, (StatusCode, String)>;

/// Serves until the returned tasks are dropped. A member reports its metrics only if it starts after this call.
pub(super) async fn serve(
    address: &str,
    phase: watch::Receiver<Phase>,
) -> Result<JoinSet<()>, Failure> {
    let listener = TcpListener::bind(address).await.map_err(|error| {
        Failure::usage(format!("cannot serve the probes on {address}: {error}"))
            .hint("give --http-listen a free address, such as 127.0.0.1:8080")
    })?;
    let recorder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".to_owned()), &BUCKETS)
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|it| Failure::new(Exit::Failed, format!("cannot record metrics: {it}")))?;
    tracing::info!("probes and metrics are at http://{}", listener.local_addr()?);
    let metrics = recorder.clone();
    let router = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/rolloutz", get(rolloutz))
        .route("/metrics", get(move || std::future::ready(metrics.render())))
        .with_state(phase);
    let mut tasks = JoinSet::new();
    // axum retries a failed `accept`, and never returns.
    tasks.spawn(async { _ = axum::serve(listener, router).await });
    // Without a scraper, the samples of the histograms would fill the memory.
    tasks.spawn(async move {
        loop {
            tokio::time::sleep(UPKEEP_EVERY).await;
            recorder.run_upkeep();
        }
    });
    Ok(tasks)
}

async fn livez(State(phase): State<watch::Receiver<Phase>>) -> Answer {
    if let Phase::Running(member) = &*phase.borrow()
        && let health = member.health()
        && !health.is_alive
    {
        return unavailable(health);
    }
    Ok("alive\n")
}

async fn readyz(State(phase): State<watch::Receiver<Phase>>) -> Answer {
    match &*phase.borrow() {
        Phase::Starting => {
            unavailable("not ready: the member opens its data, or waits for the others")
        }
        Phase::Stopping => unavailable("not ready: the member is stopping"),
        Phase::Running(member) => match (member.health(), member.waiting_learner()) {
            (health, _) if !health.is_ready => unavailable(health),
            // If a learner counted as ready, a rolling update could stop a voter that the majority needs.
            (_, Some(learner)) => unavailable(format!("not ready: {}", advice(learner))),
            (_, None) => Ok("ready\n"),
        },
    }
}

/// The readiness probe of replicas. Unlike `/readyz`, it can succeed while the group is stopped.
async fn rolloutz(State(phase): State<watch::Receiver<Phase>>) -> Answer {
    if let Phase::Running(member) = &*phase.borrow()
        && let Member::Replica(replica) = &**member
    {
        return match replica.rollout_waits_for() {
            Some(what) => unavailable(format!("not ready: the replica waits for {what}")),
            None => Ok("ready\n"),
        };
    }
    readyz(State(phase)).await
}

fn unavailable(why: impl std::fmt::Display) -> Answer {
    Err((StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")))
}
