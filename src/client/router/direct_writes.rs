//! Sends the small writes of a busy remote client directly to the leader.
//!
//! A client sends its requests to one member, its *endpoint*. If that is a follower, it forwards each call with writes
//! to the leader, which takes two more messages. A *route* is a connection to the leader that avoids them. Clients that
//! write rarely get none: followers join their many calls into few, and spare the leader a connection for each of them.
//!
//! ```text
//! small write ─┬─ the client is busy, and has a route ──▶ leader
//!              └─ else ──▶ endpoint ── forwards ─────────▶ leader
//!
//! background task, while the client is busy:   asks the endpoint which member leads ──▶ asks that member ──▶ route
//! ```
//!
//! Invariants
//! - A write never waits for a route. The task opens one only after the leader has answered over its connection.
//! - A direct write has a request id, and time for a second attempt. So the client can repeat it through the endpoint.
//! - The task closes the route if the endpoint names another leader, or if the endpoint or the leader does not answer.
//!   Calls on a closed route fail after [`GRACE`]. A leader that is only slow to write answers, and keeps its calls.
//! - A route that is out of date does no harm: a former leader forwards writes like any other member.

use crate::api::{Call, EncodedProposal, Request, Response};
use crate::client::backoff::Backoff;
use crate::client::sender::Service;
use crate::error::{Error, Reason};
use crate::types::{NodeId, Status};
use futures::future::{Either, select};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};
use tower::ServiceExt;

/// A client is *busy* once it has made this many calls with small writes within a [`PERIOD`], until the next period
/// ends. This also protects the leader: if it is overloaded, calls take longer, and clients stop being busy. The number
/// is low in tests, whose clients write rarely.
const BUSY_CALLS: u32 = if cfg!(any(test, feature = "sim")) { 3 } else { 32 };
/// The time over which calls are counted, and the pause between two checks of a route.
const PERIOD: Duration = Duration::from_millis(200);
/// How long a member may take to answer the status request of a check.
const STATUS_TIMEOUT: Duration = Duration::from_millis(400);
/// How long the calls on a closed route may still take. After an orderly change of the leader they succeed in this
/// time, and need no second attempt.
const GRACE: Duration = Duration::from_millis(200);
/// The shortest timeout of a direct call. If the leader hangs, the call fails after `PERIOD`, two `STATUS_TIMEOUT` and
/// `GRACE` at the latest, and the rest is left for the second attempt.
const TIMEOUT_MIN: Duration = Duration::from_millis(1500);
/// The longest pause between two attempts to open a route. A firewall may keep the client from the leader for good.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A connection to the leader.
#[derive(Debug)]
struct Route {
    address: String,
    stub: Service,
}

/// Decides which calls go directly to the leader, and sends them.
#[derive(Debug, Default)]
pub(super) struct DirectWrites {
    /// The open route. Each direct call holds a receiver, so their number is that of the direct calls in flight.
    route: watch::Sender<Option<Arc<Route>>>,
    rate: Mutex<CallRate>,
    became_busy: Notify,
}

/// Counts the calls that could be direct.
#[derive(Debug, Default)]
struct CallRate {
    period_end: Option<Instant>,
    calls_in_period: u32,
    busy_until: Option<Instant>,
}

/// The route that was chosen for one call.
pub(super) struct ChosenRoute {
    route: Arc<Route>,
    /// Reports a change when this route is closed.
    changes: watch::Receiver<Option<Arc<Route>>>,
}

impl DirectWrites {
    /// Returns a route if the call should go directly to the leader. Each call that could do so counts towards
    /// [`BUSY_CALLS`].
    pub(super) fn choose(&self, call: &Call) -> Option<ChosenRoute> {
        let Request::Propose { proposals, .. } = &call.request else { return None };
        // A repeated write gets the answer that the group has kept, and the group does not keep large answers.
        let can_be_repeated = |it: &EncodedProposal| it.origin().is_some() && it.is_small();
        if call.timeout < TIMEOUT_MIN || !proposals.iter().all(can_be_repeated) {
            return None;
        }
        if !self.count_call() {
            return None;
        }
        let mut changes = self.route.subscribe();
        let route = changes.borrow_and_update().clone()?;
        Some(ChosenRoute { route, changes })
    }

    /// Counts a call, and returns whether the client is busy.
    fn count_call(&self) -> bool {
        let (now, mut rate) = (Instant::now(), self.rate());
        let (end, calls) = match rate.period_end {
            Some(end) if now < end => (end, rate.calls_in_period.saturating_add(1)),
            _ => (now + PERIOD, 1),
        };
        (rate.period_end, rate.calls_in_period) = (Some(end), calls);
        if calls == BUSY_CALLS {
            rate.busy_until = Some(end + PERIOD);
            self.became_busy.notify_one();
        }
        rate.busy_until > Some(now)
    }

    fn rate(&self) -> MutexGuard<'_, CallRate> {
        self.rate.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends a call over its route, and returns the address of the leader with the answer. If `is_failure` holds for
    /// the error of the call or of one of its writes, closes the route, so that the next attempt goes to the endpoint.
    pub(super) async fn send(
        &self,
        ChosenRoute { route, mut changes }: ChosenRoute,
        call: Call,
        is_failure: fn(&Error) -> bool,
    ) -> (String, Result<Response, Error>) {
        let closed = async {
            // Cannot fail: `self` holds the sender.
            let _ = changes.changed().await;
            sleep(GRACE).await;
        };
        let answer = match select(route.stub.clone().oneshot(call), pin!(closed)).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => Err(Error::new(Reason::ConnectionLost).unknown_outcome()),
        };
        let has_failed = match &answer {
            Ok(Response::Propose(all)) => all.iter().any(|it| it.as_ref().is_err_and(is_failure)),
            Ok(_) => false,
            Err(error) => is_failure(error),
        };
        if has_failed {
            self.close(&route);
        }
        (route.address.clone(), answer)
    }

    /// The background task: keeps a route open while the client is busy or has direct calls in flight. `endpoint`
    /// returns the stub of the client's current endpoint, and `connect` makes a stub for an address. Both return `None`
    /// when the client is gone.
    pub(super) async fn run(
        &self,
        endpoint: impl Fn() -> Option<Service>,
        connect: impl Fn(&str) -> Option<Service>,
    ) -> Option<()> {
        let mut backoff = Backoff::new(2 * PERIOD, PAUSE_MAX);
        loop {
            if !self.needs_route() {
                self.became_busy.notified().await;
                continue;
            }
            let mut pause = PERIOD;
            if let Some((id, address)) = other_leader(endpoint()?).await {
                let route = Arc::new(Route { stub: connect(&address)?, address });
                if leads(id, &route).await {
                    backoff.reset();
                    self.keep_open(id, route, &endpoint).await;
                    continue;
                }
                pause = backoff.next();
            }
            sleep(pause).await;
        }
    }

    /// Opens a route to the leader `id`, and returns when it is closed. That takes at least a [`PERIOD`].
    async fn keep_open(
        &self,
        id: NodeId,
        route: Arc<Route>,
        endpoint: &impl Fn() -> Option<Service>,
    ) {
        tracing::debug!(to = route.address, "small writes go directly to the leader");
        self.route.send_replace(Some(Arc::clone(&route)));
        loop {
            sleep(PERIOD).await;
            let is_wanted = self.route.borrow().is_some() && self.needs_route();
            let Some(endpoint) = endpoint().filter(|_| is_wanted) else { break };
            let is_named = other_leader(endpoint).await.is_some_and(|(named, _)| named == id);
            if !is_named || !leads(id, &route).await {
                break;
            }
        }
        self.close(&route);
    }

    fn needs_route(&self) -> bool {
        self.rate().busy_until > Some(Instant::now()) || self.route.receiver_count() > 0
    }

    /// Closes `route`, unless another one has replaced it already.
    fn close(&self, route: &Arc<Route>) {
        if self.route.send_if_modified(|open| open.take_if(|it| Arc::ptr_eq(it, route)).is_some()) {
            tracing::debug!(to = route.address, "writes no longer go directly to the leader");
        }
    }
}

/// Asks a member for the id and the advertised address of the leader. `None` if the member does not answer, knows no
/// leader, or is the leader itself.
async fn other_leader(member: Service) -> Option<(NodeId, String)> {
    let status = status(member).await?;
    let leader = status.leader.filter(|leader| *leader != status.id)?;
    status.members.into_iter().find(|(id, address)| *id == leader && !address.is_empty())
}

/// Whether the member `id` answers over `route`, and considers itself the leader.
async fn leads(id: NodeId, route: &Route) -> bool {
    status(route.stub.clone()).await.is_some_and(|it| it.id == id && it.leader == Some(id))
}

async fn status(member: Service) -> Option<Box<Status>> {
    match member.oneshot(Call { request: Request::Status, timeout: STATUS_TIMEOUT }).await {
        Ok(Response::Status(status)) => Some(status),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
