//! The stream of a member's events. `App` returns it also in a build without the feature `node`.

use crate::types::GroupEvent;
use crate::util::poison::IgnorePoison;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt};
use std::fmt;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll};

/// A stream of the changes of a group's Raft leader, members and alarms. Returned by
/// [`Node::events`](crate::Node::events) and [`App::events`](crate::App::events).
///
/// The member never waits for the application. If more than 256 events are waiting, the oldest
/// ones are replaced by one [`GroupEvent::Missed`].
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
    pub(crate) fn new(events: BoxStream<'static, GroupEvent>) -> Self {
        Self(Mutex::new(events))
    }

    pub(crate) fn empty() -> Self {
        Self::new(stream::empty().boxed())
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
