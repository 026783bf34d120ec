//! The health and the events of a node, for the application that runs it.

use super::Node;
use crate::member::observation::event_log::EventLog;
use crate::poison::IgnorePoison;
use crate::types::{GroupEvent, Health, Problem};
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use std::fmt;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll};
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
    /// The first events describe the current situation: a `LeaderFound` if a leader is known, and an `AlarmRaised` for
    /// each alarm. The stream ends after the node was shut down or dropped.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// use quorate::{GroupEvent, Node};
    ///
    /// let node = Node::builder(folder.path()).solo().await?;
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

/// The changes of a group, as a [`Stream`]. Returned by [`Node::events`].
///
/// The member never waits for the application. If more than 256 events are waiting, the oldest ones are replaced by one
/// [`GroupEvent::Missed`].
///
/// ```
/// async fn log(mut events: quorate::GroupEvents) {
///     while let Some(event) = events.recv().await {
///         eprintln!("{event}");
///     }
/// }
/// ```
#[must_use = "events are dropped unless they are received"]
// The mutex is never locked. It only makes this type `Sync`.
pub struct GroupEvents(Mutex<BoxStream<'static, GroupEvent>>);

impl GroupEvents {
    /// Subscribes to `log`. The stream is empty if there is none, or if it is closed.
    pub(crate) fn of(log: Option<&EventLog>) -> Self {
        Self(Mutex::new(match log.and_then(EventLog::subscribe) {
            Some((present, later)) => {
                stream::iter(present).chain(stream::unfold(later, receive)).fuse().boxed()
            }
            None => stream::empty().boxed(),
        }))
    }

    /// Waits for the next event. Returns `None` after the node has ended.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no event.
    pub async fn recv(&mut self) -> Option<GroupEvent> {
        self.next().await
    }
}

impl Stream for GroupEvents {
    type Item = GroupEvent;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<GroupEvent>> {
        self.0.get_mut().ignore_poison().poll_next_unpin(context)
    }
}

impl fmt::Debug for GroupEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupEvents").finish_non_exhaustive()
    }
}
