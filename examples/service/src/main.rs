//! A small service to copy: it starts from its environment, answers probes, exports metrics, and stops cleanly.
//! `docs/getting-started.md` runs it on one machine, and `docs/kubernetes.md` in containers.
//!
//! | variable | meaning |
//! |---|---|
//! | `QUORATE_PEERS`, and the others of `NodeOptions` | The process is a replica, and the group gives it its role |
//! | `QUORATE_DATA_DIR`, without `QUORATE_PEERS` | The process is a member of the group |
//! | `QUORATE_ENDPOINTS`, without `QUORATE_DATA_DIR` | The process is a remote client |
//! | `HTTP_LISTEN` | The address of the probes and of `/metrics`; `127.0.0.1:8080` by default |
//!
//! The exit code is 0 after SIGTERM or Ctrl-C, and 1 after a failure. A supervisor should then start it again.
//! A replica that could not give its vote back also ends with 1.

mod client;
mod counter;
mod http;
mod learner;
mod member;
mod replica;

use anyhow::{Context, Result, bail};
use http::Phase;
use std::process::ExitCode;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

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
    let stop = stop_signal()?;
    let endpoints = variable("QUORATE_ENDPOINTS");
    // A member may have `QUORATE_ENDPOINTS` too, for the command line in its container.
    let is_member = variable("QUORATE_DATA_DIR").is_some();
    let is_replica = variable("QUORATE_PEERS").is_some();
    if !is_replica && !is_member && endpoints.is_none() {
        bail!(
            "set QUORATE_PEERS to start a replica, or set QUORATE_DATA_DIR to start a member, or \
             QUORATE_ENDPOINTS to start a client"
        );
    }

    // Serve before the node starts. A start can wait for minutes, and a liveness probe without an answer would end it.
    let address = variable("HTTP_LISTEN").unwrap_or_else(|| "127.0.0.1:8080".to_owned());
    let listener = TcpListener::bind(&address).await;
    let listener = listener.with_context(|| format!("cannot listen on HTTP_LISTEN={address}"))?;
    tracing::info!("probes and metrics are at http://{}", listener.local_addr()?);
    let phase = watch::Sender::new(Phase::Starting("the process is starting"));
    let _server = http::serve(listener, phase.subscribe())?;

    match endpoints {
        _ if is_replica => replica::run(&phase, stop).await,
        Some(endpoints) if !is_member => client::run(endpoints, &phase, stop).await,
        _ => member::run(&phase, stop).await,
    }
}

/// Returns a future that completes at SIGTERM or Ctrl-C. The signals are caught from this call on.
fn stop_signal() -> Result<impl Future<Output = ()>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
        tracing::info!("stopping");
    })
}

/// The value of an environment variable, without white space and quotes around it. An empty variable counts as not set.
fn variable(name: &str) -> Option<String> {
    let is_around = |char: char| char.is_whitespace() || char == '"' || char == '\'';
    let value = std::env::var_os(name)?.to_string_lossy().trim_matches(is_around).to_owned();
    (!value.is_empty()).then_some(value)
}
