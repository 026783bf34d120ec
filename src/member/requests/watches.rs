//! Answers the watch calls of clients, and decides which steps are pushed instead.
//!
//! An answer ends its call, so the client sends the next one. If thousands of clients watch one key, these new calls
//! cost more than the answers, and delay them. So the gateway *pushes* a rare, small step, and the call goes on waiting.
//!
//! Any other step is an answer. The next call then shows that the client keeps up, and the events until then share a step.

use super::gateway::Gateway;
use crate::api::{CursorUpdate, PushSink, Response, WatchRequest, WatchResponse};
use crate::codec::layout::Layout;
use crate::error::Error;
use crate::tuning::tuning;
use tokio::time::Instant;

/// The limit for all pushes of one call. The client does not acknowledge them, and on a slow link they would delay the
/// lease renewals that share their connection.
const PUSHED_BYTES_MAX: usize = 16 * 1024;

impl Gateway {
    /// Answers a client that waits for the changes of its watches. The answer also says whether the watches are
    /// *stale*: this member is not ready, and so may lack committed changes.
    pub(super) async fn watch(
        &self,
        mut watch: WatchRequest,
        deadline: Instant,
    ) -> Result<Response, Error> {
        if self.is_served_elsewhere() {
            return self.watch_elsewhere(watch, deadline).await;
        }
        self.leader_connection.close();
        if !watch.added.is_empty() && !self.caller.is_trusted() {
            self.check_new_watches(&watch, deadline).await?;
        }
        let mut pusher = if self.caller.is_remote() { Pusher::of(&mut watch) } else { None };
        let mut push = |step: &WatchResponse| {
            pusher
                .as_mut()
                .is_some_and(|it| it.accepts(step) && self.check_login().is_ok() && it.push(step))
        };
        let step = self.unless_behind(self.watch_streams.follow_and_push(watch, &mut push)).await;
        // The client then begins a new stream, and the branch above takes that call.
        let response = step.unwrap_or(Ok(WatchResponse::UnknownStream))?;
        self.check_login()?;
        self.check_stale_denials(&response)?;
        // Clear the stale flag if this member has become ready. The monitor task does that only once per heartbeat, so
        // a watch that is opened right after `Node::ready` would otherwise be reported as stale.
        let watches = &self.context.state.watches;
        if watches.is_stale() && self.context.health().is_ready {
            watches.set_stale(false);
        }
        Ok(match self.watch_streams.tell_stale() {
            true => Response::StaleWatch(response),
            false => Response::Watch(response),
        })
    }
}

/// Pushes the steps of one call.
struct Pusher {
    sink: PushSink,
    quiet_since: Instant,
    bytes_left: usize,
}

impl Pusher {
    /// Returns `None` for a call that changes the stream: only an answer tells the client that the change is made.
    fn of(call: &mut WatchRequest) -> Option<Self> {
        let only_waits = call.after > 0 && call.added.is_empty() && call.removed.is_empty();
        let sink = call.pushes.take().filter(|_| only_waits && !call.wait.is_zero())?;
        Some(Self { sink, quiet_since: Instant::now(), bytes_left: PUSHED_BYTES_MAX })
    }

    fn accepts(&self, step: &WatchResponse) -> bool {
        let WatchResponse::Step { updates, .. } = step else { return false };
        self.quiet_since.elapsed() >= tuning().watch_quiet_time
            && step.size_hint() <= self.bytes_left
            // `Ended` may mean that the caller has lost a permission, and only answers reach the audit log.
            && updates.iter().all(|(_, update)| matches!(update, CursorUpdate::Changes { .. }))
    }

    fn push(&mut self, step: &WatchResponse) -> bool {
        let step = step.to_bytes();
        self.bytes_left = self.bytes_left.saturating_sub(step.len());
        self.quiet_since = Instant::now();
        self.sink.push(step)
    }
}
