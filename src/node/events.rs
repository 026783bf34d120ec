//! The health and the events of a node, for the application that runs it.

use super::Node;
pub(super) use crate::client::group_events::GroupEvents;
use crate::member::observation::event_log::EventLog;
use crate::types::{GroupEvent, Health, Problem};
use futures::{StreamExt, stream};
use std::time::Duration;
use tokio::sync::broadcast::Receiver;
use tokio::sync::broadcast::error::RecvError;

impl Node {
    /// The [heartbeat](crate::NodeBuilder::heartbeat) of this member. The times in which it notices a problem are
    /// multiples of it.
    ///
    /// ```
    /// fn probe_interval(node: &quorate::Node) -> std::time::Duration {
    ///     node.heartbeat() * 10
    /// }
    /// ```
    #[must_use]
    pub fn heartbeat(&self) -> Duration {
        self.shared().timing.heartbeat
    }

    /// Whether this member can serve requests, and if not, why. Use it for the probes of an orchestrator: `is_alive`
    /// for liveness, and `is_ready` for readiness.
    ///
    /// The call never waits. It reads what the member has recorded, so it also answers without a majority, while the
    /// disk hangs, and while the member's threads are blocked. The [page on health](crate::_docs::health) says how soon
    /// the member notices each problem.
    ///
    /// ```
    /// fn readiness(node: &quorate::Node) -> (u16, String) {
    ///     let health = node.health();
    ///     (if health.is_ready { 200 } else { 503 }, health.to_string())
    /// }
    /// ```
    #[must_use]
    pub fn health(&self) -> Health {
        match self.check_process() {
            Ok(()) => self.shared().health(),
            Err(error) => Health {
                is_alive: false,
                is_ready: false,
                has_leader: false,
                behind: None,
                problems: vec![Problem::Failed { cause: error.to_string() }],
            },
        }
    }

    /// Subscribes to changes of the group's leader, members and alarms, as this member sees them.
    ///
    /// The first events describe the current situation: a `LeaderFound` if a Raft leader is known, and an `AlarmRaised`
    /// for each alarm. The stream ends after the node was shut down or dropped.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// use quorate::{GroupEvent, Node};
    ///
    /// let node = Node::builder(dir.path()).solo().await?;
    /// let mut events = node.events();
    /// assert!(matches!(events.recv().await, Some(GroupEvent::LeaderFound { .. })));
    ///
    /// node.shutdown().await?;
    /// while let Some(event) = events.recv().await {
    ///     println!("{event}");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn events(&self) -> GroupEvents {
        GroupEvents::of(self.check_process().ok().map(|()| &self.shared().observation.events))
    }
}

async fn receive(mut later: Receiver<GroupEvent>) -> Option<(GroupEvent, Receiver<GroupEvent>)> {
    // Turn off tokio's cooperative budget, which is never refilled if the application awaits this on another executor.
    let event = match tokio::task::coop::unconstrained(later.recv()).await {
        Ok(event) => event,
        Err(RecvError::Lagged(events)) => GroupEvent::Missed { events },
        Err(RecvError::Closed) => return None,
    };
    Some((event, later))
}

impl GroupEvents {
    /// Subscribes to `log`. The stream is empty if there is none, or if it is closed.
    pub(crate) fn of(log: Option<&EventLog>) -> Self {
        let Some((present, later)) = log.and_then(EventLog::subscribe) else {
            return Self::empty();
        };
        Self::new(stream::iter(present).chain(stream::unfold(later, receive)).fuse().boxed())
    }
}
