//! The work of the service, which is the same in replicas, members and clients. Replace it with your own.
//!
//! All processes campaign in the election `counter`. Once a second its leader adds a step to the key `counter/value`.
//! The step is live configuration: `quorate put counter/settings '{"step":10}'` changes it in all processes.

use anyhow::{Context, Result, ensure};
use quorate::recipes::{Config, Leadership};
use quorate::{App, Client, Compare, Op, Revision};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const VALUE: &str = "counter/value";

#[derive(Debug, Serialize, Deserialize)]
pub struct Settings {
    step: u64,
}

/// Reads the settings, and keeps them current.
pub async fn settings(app: &App, step_max: u64) -> quorate::Result<Config<Settings>> {
    let check =
        move |it: &Settings| (it.step <= step_max).then_some(()).ok_or("step is above STEP_MAX");
    app.config("counter/settings", Settings { step: 1 }).validate(check).keep(0).await
}

/// The work of the leader. A step is one transaction, so the work can stop at any moment.
pub async fn count(
    (app, settings): (App, Config<Settings>),
    leadership: Arc<Leadership>,
) -> Result<()> {
    tracing::info!("{} counts now, with the fencing token {}", app.address(), leadership.token());
    let counting = async {
        loop {
            if let Err(error) = add(app.client(), &leadership, settings.get().step).await {
                tracing::warn!("a step of the counter has failed: {error:#}");
            }
            sleep(Duration::from_secs(1)).await;
        }
    };
    tokio::select! {
        never = counting => never,
        () = leadership.stop_requested() => Ok(()),
    }
}

async fn add(client: &Client, leadership: &Leadership, step: u64) -> Result<()> {
    let (value, revision) = match client.get(VALUE).await? {
        Some(read) => {
            let value = String::from_utf8_lossy(&read.value).trim().parse::<u64>();
            (value.with_context(|| format!("put a number into {VALUE}"))?, read.mod_revision)
        }
        None => (0, Revision::from(0)),
    };
    let sum = value.saturating_add(step);
    let outcome = client
        .txn()
        .when(leadership.held()) // the group compares the fencing token, and refuses a former leader
        .when(Compare::mod_revision(VALUE).equals(revision)) // a write that arrives late must not set the counter back
        .then(Op::put(VALUE, sum.to_string()))
        .await?;
    ensure!(outcome.succeeded, "another process leads, or has changed {VALUE}");
    tracing::info!("the counter is {sum} at revision {}", outcome.revision);
    Ok(())
}
