//! Sends the small writes of a busy remote client directly to the leader. A write is *small* if it may share a call
//! with others: neither its request nor its answer can be large.
//!
//! A client sends its requests to one member, its *endpoint*. If that is a follower, it forwards each call with writes
//! to the leader, which takes two more messages. A *route* is a connection to the leader that avoids them. Clients that
//! write rarely get none: followers join their many calls into few, and spare the leader a connection for each of them.
//!
//! ```text
//! small write ─┬─ the client is busy, and a route is open ──▶ leader
//!              └─ else ──▶ endpoint ── forwards ────────────▶ leader
//!
//! background task:   asks the endpoint which member leads ──▶ asks that member ──▶ opens, keeps or closes the route
//! ```
//!
//! Invariants
//! - A write never waits for a route. The task opens one only after the leader has answered over its connection.
//! - A direct write has a request id. If its answer is lost, the client repeats it through the endpoint.
//! - The route closes if a call fails, if a member does not answer the task, or if the endpoint knows no
//!   leader. A closed route takes no new calls, and its calls in flight continue.
//! - The client gives up a direct call before its timeout only if the endpoint knows the leader of a later term.

use crate::api::{Call, EncodedProposal, Request, Response};
use crate::backoff::Backoff;
use crate::client::sender::{ATTEMPT_MIN, Service, TIMEOUT_DEFAULT};
use crate::erased::boxed;
use crate::error::{Error, Reason};
use crate::poison::IgnorePoison;
use crate::types::{NodeId, Status};
use futures::{FutureExt, select_biased};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

/// A client is *busy* once it has made this many calls with small writes within a [`PERIOD`], until the next period
/// ends. The number is low in tests, whose clients write rarely.
const BUSY_CALLS: u32 = if cfg!(any(test, feature = "sim")) { 3 } else { 32 };
/// The time over which calls are counted, and the pause between two checks of the background task.
const PERIOD: Duration = Duration::from_millis(200);
/// How long a member may take to answer the status request of a check.
const STATUS_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a call may still take after its leader was replaced. After an orderly change of the leader it usually
/// succeeds in this time, and needs no second attempt.
const GRACE: Duration = Duration::from_millis(100);
/// A call is direct only if its timeout is longer than this. An attempt of a write gets more than `ATTEMPT_MIN` only
/// if that is a third of the write's timeout. So if a direct first attempt times out, time remains for a retry through
/// the endpoint. The limit is lower in a simulation, whose clients have short timeouts.
const TIMEOUT_FLOOR: Duration = if cfg!(feature = "sim") { STATUS_TIMEOUT } else { ATTEMPT_MIN };
/// The longest pause between two attempts to connect to the same leader, which a firewall may block permanently.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The leader, as the endpoint knows it.
#[derive(Debug, PartialEq, Eq)]
struct NamedLeader {
    id: NodeId,
    term: u64,
    address: String,
}

/// A connection to the leader.
#[derive(Debug)]
pub(super) struct Route {
    leader: NamedLeader,
    stub: Service,
}

/// Decides which calls go directly to the leader, and sends them.
#[derive(Debug, Default)]
pub(super) struct DirectWrites {
    state: Mutex<RouteState>,
    /// The latest term for which the endpoint has named a leader.
    term: watch::Sender<u64>,
    became_busy: Notify,
}

#[derive(Debug, Default)]
struct RouteState {
    open: Option<Arc<Route>>,
    period_end: Option<Instant>,
    calls_in_period: u32,
    busy_until: Option<Instant>,
    /// The latest deadline of the calls that the client has made while it was busy. The background task keeps checking
    /// the route until then, because such a call may still be in flight.
    checks_until: Option<Instant>,
}

impl DirectWrites {
    /// Returns a route if the call should go directly to the leader. Each call that could do so counts towards
    /// [`BUSY_CALLS`].
    pub(super) fn choose(&self, call: &Call) -> Option<Arc<Route>> {
        let Request::Propose { proposals, .. } = &call.request else { return None };
        // A large write would gain little, and would delay the task's checks, which use the same connection.
        let is_suited =
            |it: &EncodedProposal| it.is_small() && it.origin().is_some_and(|origin| !origin.again);
        if call.timeout <= TIMEOUT_FLOOR || !proposals.iter().all(is_suited) {
            return None;
        }
        // Read the clock under the lock. With an earlier time, `was_idle` could be false although the task has just
        // seen `checks_until` pass, and the task would not be woken.
        let (mut state, now) = (self.state(), Instant::now());
        let (end, calls) = match state.period_end {
            Some(end) if now < end => (end, state.calls_in_period.saturating_add(1)),
            _ => (now + PERIOD, 1),
        };
        (state.period_end, state.calls_in_period) = (Some(end), calls);
        if calls == BUSY_CALLS {
            state.busy_until = Some(end + PERIOD);
        }
        if state.busy_until <= Some(now) {
            return None;
        }
        let was_idle = state.checks_until <= Some(now);
        state.checks_until = state.checks_until.max(Some(now + call.timeout));
        let route = state.open.clone();
        drop(state);
        if was_idle {
            self.became_busy.notify_one();
        }
        route
    }

    #[inline(never)]
    fn state(&self) -> MutexGuard<'_, RouteState> {
        self.state.lock().ignore_poison()
    }

    /// Sends a call over a route, and returns the address of the leader with the answer. Closes the route if
    /// `is_failure` holds for the error of the call or of one of its writes.
    pub(super) async fn send(
        &self,
        route: Arc<Route>,
        call: Call,
        is_failure: fn(&Error) -> bool,
    ) -> (String, Result<Response, Error>) {
        let replaced = async {
            // Cannot fail: `self` holds the sender.
            drop(self.term.subscribe().wait_for(|term| *term > route.leader.term).await);
            sleep(GRACE).await;
        };
        let answer = select_biased! {
            answer = route.stub.clone().oneshot(call).fuse() => answer,
            () = replaced.fuse() => Err(Error::new(Reason::LeaderChanged).unknown_outcome()),
        };
        let has_failed = match &answer {
            Ok(Response::Propose(all)) => all.iter().any(|it| it.as_ref().is_err_and(is_failure)),
            Ok(_) => false,
            Err(error) => is_failure(error),
        };
        if has_failed {
            self.close_if(&|open| Arc::ptr_eq(open, &route));
        }
        (route.leader.address.clone(), answer)
    }

    /// The background task. `endpoint` returns the stub of the client's current endpoint, and `connect` makes a stub
    /// for an address. Both return `None` when the client is gone, which ends the task.
    pub(super) async fn run(
        &self,
        endpoint: impl Fn() -> Option<Service>,
        connect: impl Fn(&str) -> Option<Service>,
    ) -> Option<()> {
        let mut backoff = Backoff::new(2 * PERIOD, PAUSE_MAX);
        // The term of the leader that the task last connected to, and the earliest time for connecting to it again.
        let (mut connected_term, mut next_attempt) = (0, Instant::now());
        loop {
            if self.state().checks_until <= Some(Instant::now()) {
                if self.state().open.is_some() {
                    // The route closes because the client is idle, so the next route may open without a backoff.
                    connected_term = 0;
                }
                self.close_if(&|_| true);
                self.became_busy.notified().await;
                continue;
            }
            let leader = self.other_leader(endpoint()?).await;
            self.close_if(&|open| leader.as_ref() != Some(&open.leader));
            let open = self.state().open.clone();
            if let Some(open) = open {
                let still_leads = leads(&open).await;
                self.close_if(&|_| !still_leads);
            } else if let Some(leader) = leader
                && (leader.term > connected_term || next_attempt <= Instant::now())
            {
                if leader.term > connected_term {
                    backoff.reset();
                }
                (connected_term, next_attempt) = (leader.term, Instant::now() + backoff.next());
                let route = Route { stub: connect(&leader.address)?, leader };
                if leads(&route).await {
                    tracing::debug!(to = route.leader.address, "writes go directly to the leader");
                    self.state().open = Some(Arc::new(route));
                }
            }
            sleep(PERIOD).await;
        }
    }

    /// Asks the endpoint for the leader, and records the leader's term. `None` if the endpoint does not answer, knows
    /// no leader or an outdated one, or is the leader itself.
    async fn other_leader(&self, endpoint: Service) -> Option<NamedLeader> {
        let status = status(endpoint).await?;
        let Status { id: own, leader, term, ref members, .. } = *status;
        let leader = leader.filter(|_| term >= *self.term.borrow())?;
        self.term.send_if_modified(|latest| std::mem::replace(latest, term) < term);
        let (id, address) = members.iter().find(|(id, _)| *id == leader && *id != own)?.clone();
        Some(NamedLeader { id, term, address })
    }

    /// Closes the open route if `is_meant` holds for it.
    fn close_if(&self, is_meant: &dyn Fn(&Arc<Route>) -> bool) {
        let closed = self.state().open.take_if(|open| is_meant(open));
        if let Some(closed) = closed {
            tracing::debug!(
                to = closed.leader.address,
                "writes no longer go directly to the leader"
            );
        }
    }
}

/// Whether the expected member answers over `route`, and considers itself the leader.
async fn leads(route: &Route) -> bool {
    let id = route.leader.id;
    status(route.stub.clone()).await.is_some_and(|it| it.id == id && it.leader == Some(id))
}

#[boxed]
async fn status(member: Service) -> Option<Arc<Status>> {
    // Drop the call instead of giving it the short timeout. A call that times out makes the stub test its connections,
    // and a short pause of the member could then cost the client the connection of its watches.
    let answer = member.oneshot(Call { request: Request::Status, timeout: TIMEOUT_DEFAULT });
    match timeout(STATUS_TIMEOUT, answer).await {
        Ok(Ok(Response::Status(status))) => Some(status),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
