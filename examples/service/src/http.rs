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
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use quorate::App;
use quorate::recipes::Config;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// The upper bounds of the histograms of times, in seconds. Without them the exporter makes summaries, which cannot be
/// added up over members.
const BUCKETS: &[f64] = &[
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5,
    5.0, 10.0,
];

/// What the probes answer from.
pub struct Probed {
    app: App,
    pub settings: OnceLock<Config<Settings>>,
    /// While a fixed member is a learner: the command that makes it a voter.
    pub advice: watch::Sender<Option<String>>,
}

impl Probed {
    pub fn new(app: App) -> Self {
        Self { app, settings: OnceLock::new(), advice: watch::Sender::new(None) }
    }

    fn unreadiness(&self) -> Option<String> {
        let health = self.app.health();
        if let Err(why) = self.app.readiness() {
            let advice =
                self.advice.borrow().clone().filter(|_| health.is_some_and(|it| it.is_ready));
            return advice.or(Some(why.to_string()));
        }
        // Only a remote client has no health.
        let is_stale = health.is_none() && self.settings.get().is_none_or(Config::is_stale);
        is_stale.then(|| "not ready: the settings may be out of date".to_owned())
    }
}

/// Call this before the service starts: a member reports to the recorder that exists at its start.
pub fn install_recorder() -> anyhow::Result<PrometheusHandle> {
    let seconds = Matcher::Suffix("_seconds".to_owned());
    Ok(PrometheusBuilder::new().set_buckets_for_metric(seconds, BUCKETS)?.install_recorder()?)
}

pub async fn serve(listener: TcpListener, recorder: PrometheusHandle, probed: Arc<Probed>) {
    let rendered = recorder.clone();
    let router = Router::new()
        .route("/livez", get(livez))
        .route("/readyz", get(readyz))
        .route("/rolloutz", get(rolloutz))
        .route("/metrics", get(move || std::future::ready(rendered.render())))
        .with_state(probed);
    // The recorder keeps each sample until the next scrape or upkeep. Without a scraper it would
    // fill the memory.
    let upkeep = async {
        loop {
            tokio::time::sleep(Duration::from_secs(5)).await;
            recorder.run_upkeep();
        }
    };
    tokio::select! {
        () = upkeep => {}
        ended = axum::serve(listener, router) => tracing::error!(?ended, "the probes have ended"),
    }
}

async fn livez(State(probed): State<Arc<Probed>>) -> (StatusCode, String) {
    let ended = probed.settings.get().and_then(Config::ended).filter(|_| !probed.app.is_stopping());
    answer(probed.app.liveness().err().or(ended).map(|it| it.to_string()), "alive")
}

async fn readyz(State(probed): State<Arc<Probed>>) -> (StatusCode, String) {
    let why = probed.unreadiness();
    // A replica that has not joined says after its health what it waits for.
    let awaited =
        why.as_ref().and_then(|it| it.strip_prefix("not ready;")).map(|it| format!(";{it}"));
    let health = probed.app.health().filter(|it| !it.is_ready);
    answer(health.map(|it| format!("{it}{}", awaited.unwrap_or_default())).or(why), "ready")
}

/// The readiness probe of replicas. Unlike `/readyz`, it can succeed while the group is stopped.
async fn rolloutz(State(probed): State<Arc<Probed>>) -> (StatusCode, String) {
    answer(probed.unreadiness(), "ready")
}

fn answer(failure: Option<String>, success: &str) -> (StatusCode, String) {
    match failure {
        Some(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        None => (StatusCode::OK, format!("{success}\n")),
    }
}
