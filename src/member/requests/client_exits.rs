//! Ends the sessions of remote clients whose processes have ended, without waiting for their time to live. A *session*
//! is a lease that a client keeps renewing, and under which it holds locks.
//!
//! A closed connection suggests that the client's process has ended. But the client may still be running, and releasing
//! its locks at once could let two clients hold the same lock. So this member first waits long enough for a running
//! client to either renew its sessions over another connection, or treat them as lost:
//!
//! ```text
//! closed here          the client notices it       its sessions are lost      EndSessions
//!  ├──── PING_EVERY at most ─┼────── RENEW_WITHIN ──────┼──────── margin ────────┤
//! ```

use super::gateway::Gateway;
use crate::api::{Call, Request, Response};
use crate::error::{Error, Reason};
use crate::fault::{Bug, Point, bug, point};
use crate::member::context::MemberContext;
use crate::raft::lessor::log_early_end;
use crate::types::limits::BATCH_MAX;
use crate::wire::{PING_EVERY, RENEW_WITHIN};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;
use tower::Service;

/// Extra time before sessions are ended. It allows for a TCP reset to reach the client, and for clocks that run at
/// different rates.
const MARGIN: Duration = Duration::from_millis(150);

/// The pause between two `EndSessions` requests. The leader scans all leases for each request, so the pause collects
/// several closed connections into one request.
const PAUSE: Duration = Duration::from_millis(50);

/// Runs for ever. When a client connection has been closed for the grace period, asks the leader to end its sessions.
pub(crate) fn end_client_sessions(context: Arc<MemberContext>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let grace = PING_EVERY + RENEW_WITHIN + MARGIN;
        let grace = if bug(Bug::ClientWithoutGrace) { Duration::ZERO } else { grace };
        let mut gateway = Gateway::new(Arc::clone(&context));
        loop {
            let connections = context.client_exits.closed_for(grace, BATCH_MAX).await;
            point(Point::SessionsEnd);
            let request = Request::EndSessions { connections, forwarded: false };
            // Do not retry if the call fails for lack of a leader: the next leader does not know
            // which sessions were renewed over these connections. The sessions then last until
            // their time to live has passed.
            let _ = gateway.call(Call { request, timeout: context.timing.patience() }).await;
            sleep(PAUSE).await;
        }
    })
}

impl Gateway {
    /// On the leader: ends the sessions that were last renewed over one of these connections.
    pub(crate) fn end_sessions(&self, connections: &[u64]) -> Result<Response, Error> {
        let connections = connections.iter().copied().collect();
        let ended = self.context.state.lessor.end_bound_to(&connections).ok_or(Reason::NoLeader)?;
        let why =
            "the connection of their client has closed, and the client has not renewed them since";
        log_early_end(self.context.identity.node, &ended, why);
        Ok(Response::EndSessions)
    }
}
