//! The life of a process that is a member of the group: a pod of the `StatefulSet`.

use crate::counter;
use crate::http::Phase;
use anyhow::{Context, Result};
use quorate::{GroupEvent, GroupEvents, Node, NodeOptions, Reason};
use std::pin::pin;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Starts the node, and works until `stop` completes or the node fails.
pub async fn run(phase: &watch::Sender<Phase>, stop: impl Future<Output = ()>) -> Result<()> {
    let mut stop = pin!(stop);
    let node = tokio::select! {
        node = start(phase) => Arc::new(node.context("the member cannot start")?),
        () = &mut stop => return Ok(()),
    };
    phase.send_replace(Phase::Member(Arc::clone(&node)));
    let mut logger = JoinSet::new();
    logger.spawn(log_events(node.events()));

    let outcome = tokio::select! {
        () = stop => Ok(()),
        cause = node.failed() => Err(cause).context("the member has failed"),
        ended = work(&node) => ended.context("the member cannot work"),
    };

    // `select!` has dropped the work, and with it the session. The shutdown waits until the group has released that
    // session and hands the Raft leadership over, so that no other process waits for a timeout.
    phase.send_replace(Phase::Stopping);
    let node = Arc::into_inner(node).expect("only the replaced phase has shared the node");
    let closed = node.shutdown().await.context("the member has not shut down cleanly");
    logger.join_next().await; // the events end with the node, and the last ones are not logged yet
    outcome.and(closed)
}

/// Starts the node as the environment says. A founder that has lost its data folder joins as a new member.
async fn start(phase: &watch::Sender<Phase>) -> quorate::Result<Node> {
    let options = NodeOptions::from_env()?;
    phase.send_replace(Phase::Starting(
        "the member is starting: it opens its data, or waits for the other founders or for a repair",
    ));
    match options.start().await {
        // Only the first start after the loss gets here. From then on the folder belongs to the new member, and `form`
        // accepts it.
        Err(error) if matches!(error.reason(), Reason::IncarnationRefused { .. }) => {
            tracing::warn!("this founder has lost its data, so it joins as a new member");
            phase.send_replace(Phase::Starting(
                "the member has lost its data, and is joining again",
            ));
            options.builder()?.join(options.form).await
        }
        started => started,
    }
}

async fn work(node: &Node) -> quorate::Result<()> {
    node.ready().await?;
    let client = node.client();
    let settings = counter::settings(&client).await?;
    counter::run(&client, &format!("member-{}", node.id()), &settings).await
}

async fn log_events(mut events: GroupEvents) {
    while let Some(event) = events.recv().await {
        match event {
            GroupEvent::AlarmRaised { .. } | GroupEvent::Failed { .. } => tracing::warn!("{event}"),
            _ => tracing::info!("{event}"),
        }
    }
}
