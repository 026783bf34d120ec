//! The life of a process that is a member of the group: a pod of the `StatefulSet`.

use crate::http::Phase;
use crate::{counter, learner};
use anyhow::{Context, Result};
use quorate::{GroupEvent, GroupEvents, Node, NodeOptions, Reason};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The defaults of `NodeBuilder`.
const DEFAULT_HEARTBEAT: Duration = Duration::from_millis(200);
const DEFAULT_PATIENCE: Duration = Duration::from_secs(300);
/// How long a founder without its data asks to join, before it checks again whether the group still exists.
const JOIN_TIME: Duration = Duration::from_secs(8);

/// Starts the node, and works until `stop` completes or the node fails.
pub async fn run(phase: &watch::Sender<Phase>, stop: impl Future<Output = ()>) -> Result<()> {
    let mut stop = pin!(stop);
    let options = NodeOptions::from_env().context("the member cannot start")?;
    let node = tokio::select! {
        node = start(&options, phase) => Arc::new(node.context("the member cannot start")?),
        () = &mut stop => return Ok(()),
    };
    let advice = watch::Sender::new(learner::UNKNOWN.to_owned());
    let heartbeat = options.heartbeat.unwrap_or(DEFAULT_HEARTBEAT);
    phase.send_replace(Phase::Member(Arc::clone(&node), advice.subscribe()));
    let mut logger = JoinSet::new();
    logger.spawn(log_events(node.events()));

    let outcome = tokio::select! {
        () = stop => Ok(()),
        cause = node.failed() => Err(cause).context("the member has failed"),
        ended = work(&node) => ended.context("the member cannot work"),
        never = learner::advise(&node, heartbeat, &advice) => match never {},
    };

    // `select!` has dropped the work, and with it the session. The shutdown waits until the group has released that
    // session and hands the Raft leadership over, so that no other process waits for a timeout.
    phase.send_replace(Phase::Stopping);
    let node = Arc::into_inner(node).expect("only the replaced phase has shared the node");
    let closed = node.shutdown().await.context("the member has not shut down cleanly");
    logger.join_next().await; // the events end with the node, and the last ones are not logged yet
    outcome.and(closed)
}

/// Starts the node as the options say. A founder that has lost its data folder joins as a new member.
async fn start(options: &NodeOptions, phase: &watch::Sender<Phase>) -> quorate::Result<Node> {
    let (started, patience) = (Instant::now(), options.patience.unwrap_or(DEFAULT_PATIENCE));
    loop {
        phase.send_replace(Phase::Starting(
            "the member is starting: it opens its data, or waits for the other founders or for a repair",
        ));
        // Only the first start after the loss is refused. From then on the folder belongs to the new member, and `form`
        // accepts it.
        match options.start().await {
            Err(error) if matches!(error.reason(), Reason::IncarnationRefused { .. }) => {}
            started => return started,
        }
        tracing::warn!("this founder has lost its data, so it joins as a new member");
        phase.send_replace(Phase::Starting("the member has lost its data, and is joining again"));
        // The other founders may lose their data too, and then wait for this one in `form`. So go back to `form` if the
        // group does not add this node. `form` founds a group only if every founder answers that its folder is empty.
        match options.builder()?.patience(JOIN_TIME.min(patience)).join(&options.form).await {
            Err(error) if may_pass(&error) && started.elapsed() < patience => {}
            joined => return joined,
        }
    }
}

/// Whether the group has no leader, or its leader cannot connect to this node. A new pod's name takes a while to resolve.
fn may_pass(error: &quorate::Error) -> bool {
    matches!(error.reason(), Reason::Unreachable { .. } | Reason::BadAddress { .. })
}

async fn work(node: &Node) -> quorate::Result<()> {
    node.ready().await?;
    let client = node.client();
    let settings = counter::settings(&client).await?;
    counter::run(&client, &format!("member-{}", node.id()), &settings).await
}

pub async fn log_events(mut events: GroupEvents) {
    while let Some(event) = events.recv().await {
        match event {
            GroupEvent::AlarmRaised { .. }
            | GroupEvent::Failed { .. }
            | GroupEvent::Refounded { .. } => tracing::warn!("{event}"),
            _ => tracing::info!("{event}"),
        }
    }
}
