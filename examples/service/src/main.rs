//! A small service to copy: it starts from its environment, answers probes, exports metrics, and stops cleanly.
//! `docs/kubernetes.md` runs it in containers.
//!
//! | variable | meaning |
//! |---|---|
//! | `QUORATE_ANCHOR` or `QUORATE_PEERS`, and the others of `NodeOptions` | The process is a replica, and the group gives it its role |
//! | `QUORATE_DATA_DIR`, without these two | The process is a member of the group |
//! | `QUORATE_ENDPOINTS`, without `QUORATE_DATA_DIR` | The process is a remote client |
//! | `TIME_TO_LIVE_SECONDS` | When another process leads after the leader is killed; 5 by default |
//! | `STEP_MAX` | The process refuses settings with a larger step; no limit by default |
//! | `HTTP_LISTEN` | The address of the probes and of `/metrics`; `127.0.0.1:8080` by default |
//!
//! The exit code is 0 after SIGTERM or Ctrl-C, and 1 after a failure. A supervisor should then start it again.
//! A replica that could not give its vote back also ends with 1.

mod counter;
mod http;
mod learner;

use anyhow::{Context, Result};
use http::Probed;
use quorate::{App, GroupEvent, NodeOptions};
use std::ffi::OsString;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

#[tokio::main]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    match run().await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run() -> Result<()> {
    let seconds = variable("TIME_TO_LIVE_SECONDS").map_or(Ok(5), |it| it.parse());
    let seconds = seconds.context("set TIME_TO_LIVE_SECONDS to a whole number")?;
    let step_max = variable("STEP_MAX").map_or(Ok(u64::MAX), |it| it.parse());
    let step_max = step_max.context("set STEP_MAX to a whole number")?;
    let mut builder = App::from_vars("counter", variables())?
        .anchors(quorate_anchors::open)
        .stop_on_signals()
        .time_to_live(Duration::from_secs(seconds));
    let options = NodeOptions::from_vars("QUORATE_", variables())?;
    let is_fixed =
        options.data_dir.is_some() && options.peers.is_empty() && options.anchor.is_none();
    if let Some(host) = variable("HOSTNAME").filter(|_| !is_fixed) {
        builder = builder.address(host);
    }
    let address = variable("HTTP_LISTEN").unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let listener = TcpListener::bind(&address).await;
    let listener = listener.with_context(|| format!("cannot listen on HTTP_LISTEN={address}"))?;
    tracing::info!("probes and metrics are at http://{}", listener.local_addr()?);
    let recorder = http::install_recorder()?;

    // These tasks outlive the closure, so that probes and events go on during the hand-over.
    let mut tasks = JoinSet::new();
    let mut logger = JoinSet::new();
    let running = builder.run(async |app| {
        let probed = Arc::new(Probed::new(app.clone()));
        tasks.spawn(http::serve(listener, recorder, Arc::clone(&probed)));
        // Replicas change their group with each rollout, and log what needs an operator themselves.
        if is_fixed {
            logger.spawn(log_events(app.clone()));
            tasks.spawn(learner::advise(app.clone(), options.heartbeat, probed.advice.clone()));
        }
        let settings = counter::settings(&app, step_max).await?;
        probed.settings.get_or_init(|| settings.clone());
        app.spawn_leader("counter", (app.clone(), settings), counter::count);
        app.stopping().await;
        Ok(())
    });
    let outcome = running.await;
    logger.join_next().await;
    Ok(outcome?)
}

/// The environment. A client ignores the variables of members, so that all pods can share them.
fn variables() -> impl Iterator<Item = (OsString, OsString)> {
    let is_set = |name: &str| variable(&format!("QUORATE_{name}")).is_some();
    let is_client = is_set("ENDPOINTS") && !["ANCHOR", "PEERS", "DATA_DIR"].into_iter().any(is_set);
    std::env::vars_os().filter(move |(name, _)| {
        match name.to_str().and_then(|it| it.strip_prefix("QUORATE_")) {
            Some("ENDPOINTS" | "PLAINTEXT" | "CACERT" | "CERT" | "KEY") => true,
            Some("SECRET" | "SECRET_FILE" | "STRICT_IDENTITIES") => true,
            Some("TIME_TO_LIVE" | "STOP_WITHIN") => true,
            Some("MEMBER_NAMES") => !is_client || is_set("CACERT"),
            _ => !is_client,
        }
    })
}

async fn log_events(app: App) {
    let mut events = app.events().await;
    while let Some(event) = events.recv().await {
        match event {
            GroupEvent::AlarmRaised { .. }
            | GroupEvent::Failed { .. }
            | GroupEvent::Refounded { .. } => tracing::warn!("{event}"),
            _ => tracing::info!("{event}"),
        }
    }
}

/// The value of an environment variable, without white space and quotes around it. An empty variable counts as not set.
fn variable(name: &str) -> Option<String> {
    let is_around = |char: char| char.is_whitespace() || char == '"' || char == '\'';
    let value = std::env::var_os(name)?.to_string_lossy().trim_matches(is_around).to_owned();
    (!value.is_empty()).then_some(value)
}
