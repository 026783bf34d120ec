//! Runs the service as real processes, in the way that the manifests in `examples/kubernetes` describe.

#![cfg(target_os = "linux")] // for LD_PRELOAD, and for the way in which ports are reserved

mod cluster;
mod manifest;
mod monitoring;
mod operations;
mod pod;
mod probes;
mod replicas;

use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a test waits for a state, on a busy machine.
const PATIENCE: Duration = Duration::from_secs(60);

/// Calls `check` until it succeeds. If it never does, the panic shows its last error.
async fn eventually<T>(what: &str, mut check: impl AsyncFnMut() -> Result<T, String>) -> T {
    let until = Instant::now() + PATIENCE;
    loop {
        match check().await {
            Ok(value) => return value,
            Err(last) => assert!(Instant::now() < until, "never happened: {what}; last: {last}"),
        }
        sleep(Duration::from_millis(50)).await;
    }
}
