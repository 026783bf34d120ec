//! The work of the service, which is the same in replicas, members and clients. Replace it with your own.
//!
//! All processes campaign in the election `counter`. Once a second its leader adds a step to the key `counter/value`.
//! The step is live configuration: `quorate put counter/settings '{"step":10}'` changes it in all processes.

use anyhow::{Context, Result, ensure};
use quorate::recipes::{Config, Leadership};
use quorate::{Client, Compare, Op, Reason, Revision, Session};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::sleep;

const VALUE: &str = "counter/value";
/// If the leader of the election is killed or cut off, another process leads after this time. A heartbeat above
/// 2 s needs a longer one.
const TTL: Duration = Duration::from_secs(10);

#[derive(Debug, Serialize, Deserialize)]
pub struct Settings {
    step: u64,
}

/// Reads the settings, and keeps them current.
pub async fn settings(client: &Client) -> quorate::Result<Config<Settings>> {
    patiently(|| client.config("counter/settings", Settings { step: 1 })).await
}

/// Campaigns under `name`, and counts whenever this process leads. Returns only after a permanent error.
pub async fn run(client: &Client, name: &str, settings: &Config<Settings>) -> quorate::Result<()> {
    let session = patiently(|| open_session(client)).await?;
    let election = session.election("counter");
    let counting = election.run_as_leader(name, async |leadership| {
        tracing::info!("{name} counts now, with the fencing token {}", leadership.token());
        loop {
            if let Err(error) = add(client, &leadership, settings.get().step).await {
                tracing::warn!("a step of the counter has failed: {error:#}");
            }
            sleep(Duration::from_secs(1)).await;
        }
    });
    counting.await
}

/// Opens a session for [`TTL`], or for the shortest time that the heartbeat of the group allows.
async fn open_session(client: &Client) -> quorate::Result<Session> {
    match client.session(TTL).await {
        Err(error) => match error.reason() {
            Reason::TtlTooSmall { floor, .. } => client.session(*floor).await,
            _ => Err(error),
        },
        opened => opened,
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
    let outcome = client
        .txn()
        .when(leadership.held()) // the group compares the fencing token, and refuses a former leader
        .when(Compare::mod_revision(VALUE).equals(revision)) // a write that arrives late must not set the counter back
        .then(Op::put(VALUE, value.saturating_add(step).to_string()))
        .await?;
    ensure!(outcome.succeeded, "another process leads, or has changed {VALUE}");
    Ok(())
}

/// Repeats `call` while the group is unavailable. A restart of this process would not bring the group back.
pub async fn patiently<T, F>(call: impl Fn() -> F) -> quorate::Result<T>
where
    F: Future<Output = quorate::Result<T>>,
{
    loop {
        match call().await {
            Err(error) if error.is_retryable() => tracing::warn!("waiting for the group: {error}"),
            done => return done,
        }
        sleep(Duration::from_secs(1)).await;
    }
}
