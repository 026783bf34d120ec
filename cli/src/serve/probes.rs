//! Serves `/livez`, `/readyz`, `/rolloutz` and `/metrics`. No handler waits for the group or the
//! disk.

use super::member::{Member, advice};
use crate::failure::Failure;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Router, routing::get};
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinSet;

pub(super) enum Phase {
    Starting,
    Running(Arc<Member>),
    Stopping,
}

type Answer = Result<&'static str, (StatusCode, String)>;

/// Serves until the returned tasks are dropped.
pub(super) async fn serve(
    address: &str,
    phase: watch::Receiver<Phase>,
) -> Result<JoinSet<()>, Failure> {
    let listener = TcpListener::bind(address).await.map_err(|error| {
        Failure::usage(format!("cannot serve the probes on {address}: {error}"))
            .hint("give --http-listen a free address, such as 127.0.0.1:8080")
    })?;
    tracing::info!("probes and metrics are at http://{}", listener.local_addr()?);
    let router = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/rolloutz", get(rolloutz))
        .route("/metrics", get(metrics))
        .with_state(phase);
    let mut tasks = JoinSet::new();
    // axum retries a failed `accept`, and never returns.
    tasks.spawn(async { _ = axum::serve(listener, router).await });
    Ok(tasks)
}

async fn metrics(State(phase): State<watch::Receiver<Phase>>) -> String {
    match &*phase.borrow() {
        Phase::Running(member) => member.metrics(),
        // An error would make Prometheus report the process as down.
        Phase::Starting | Phase::Stopping => String::new(),
    }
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
