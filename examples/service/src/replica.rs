//! The life of a process that is one of the identical replicas of a service: a pod of `replicas.yaml`.

use crate::http::Phase;
use crate::member::log_events;
use crate::{counter, variable};
use anyhow::{Context, Result};
use quorate::{NodeOptions, Replica};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Starts the replica, and works until `stop` completes or the replica fails.
pub async fn run(phase: &watch::Sender<Phase>, stop: impl Future<Output = ()>) -> Result<()> {
    let mut stop = pin!(stop);
    let options = NodeOptions::from_env().context("the replica cannot start")?;
    phase.send_replace(Phase::Starting("the replica opens its folder"));
    // This does not wait for the group, which may need a rollout that waits for this pod's probe.
    let replica = tokio::select! {
        replica = options.open_replica() => Arc::new(replica.context("the replica cannot start")?),
        () = &mut stop => return Ok(()),
    };
    phase.send_replace(Phase::Replica(Arc::clone(&replica)));
    let mut logger = JoinSet::new();
    logger.spawn(log_events(replica.events()));

    let outcome = tokio::select! {
        () = stop => Ok(()),
        cause = replica.failed() => Err(cause).context("the replica has failed"),
        ended = work(&replica) => ended,
    };

    // Without the shutdown the group would count this voter as crashed, and a rolling update could take its majority.
    phase.send_replace(Phase::Stopping);
    let replica = Arc::into_inner(replica).expect("only the replaced phase has shared the replica");
    let closed = replica.shutdown().await.context("the replica has not shut down cleanly");
    logger.join_next().await; // the events end with the replica, and the last ones are not logged yet
    outcome.and(closed)
}

async fn work(replica: &Replica) -> Result<()> {
    replica.started().await.context("the replica cannot start")?;
    let client = replica.client();
    let settings = counter::settings(&client).await.context("the replica cannot work")?;
    let name = variable("HOSTNAME").unwrap_or_else(|| format!("replica-{}", std::process::id()));
    counter::run(&client, &name, &settings).await.context("the replica cannot work")
}
