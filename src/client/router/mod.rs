//! Sends the requests of a remote client to one member, and decides when to change that member.
//!
//! Every member accepts every request. The client begins at the *endpoint* that answered first
//! during `connect`. An endpoint is an address: that of a member, a name or a load balancer.
//!
//! | the client changes its endpoint when | to | file |
//! |---|---|---|
//! | a call fails there, a renewal is late, or the member shuts down | a random one | [`machine`] |
//! | that failure shows that the member is gone | the first that is ready | [`search`] |
//! | a late renewal is answered before its repetition | its member again | [`machine`] |
//! | a call is slow, and the member is silent | the first that is ready | [`silence`] |
//! | a check finds no quorum there | the first that has one | [`check`] |
//! | a check finds that the watches' endpoint works again | that one | [`check`] |
//! | a check finds the member crowded | one with fewer clients | [`spreading`] |
//!
//! A renewal is *late* after about half of its timeout. A member is *gone* if its connection fails,
//! or if it refuses for good. A check runs every 5 to 11 s, and sooner after a weaker sign: a call
//! that is dropped or had a short timeout, a stale watch, or a lost connection.
//!
//! Watches move with the requests, but the first row leaves them behind: the random endpoint may
//! not work either, and all watches would be registered twice. They then follow only when their
//! own call fails, or when a check finds a quorum at another endpoint and none at theirs. A running
//! backup never moves.
//!
//! ```text
//! Router::send ─ a call begins or ends ─▶ Driver ─ event, time ─▶ Routing
//! members ◀───────── questions ──────────   ▲ ◀───── actions ───────┘
//!    └─────────── answers, goodbyes ────────┘
//! ```
//!
//! [`Routing`] makes all decisions, without I/O or a clock. That includes sending the small writes
//! of a busy client to the Raft leader ([`direct_writes`]).
//!
//! Invariants
//! - The router sends each request once. Its caller, the `RequestSender`, decides about retries.
//! - The client connects only to the group of the first endpoint that answered.
//! - Configured endpoints are never removed: a host name may lead to a member at any time.

mod check;
mod direct_writes;
mod driver;
mod endpoints;
mod events;
mod failures;
mod machine;
mod race;
mod search;
mod silence;
mod spreading;

pub(crate) use self::driver::{Connector, Lookup};
pub(super) use self::endpoints::Endpoints;
pub(super) use self::failures::describe_failures;
pub(super) use self::machine::Routing;

use self::driver::RouterDriver;
use self::events::{CallEnd, CallKind, Route};
use self::failures::is_endpoint_failure;
use super::outage::Diagnosis;
use crate::api::{Call, Request, Response};
use crate::error::{Error, Result};
use crate::wire::{RpcClient, Service, propose_blocking};
use futures::{FutureExt, select_biased};
use std::sync::Arc;
use std::time::Duration;

/// A service that sends each request to the current endpoint. Clones share the endpoints.
#[derive(Clone, Debug)]
pub(crate) struct Router(Arc<RouterDriver>);

impl Router {
    /// `stub` is connected to the first endpoint of `routing`, a member of the connector's group.
    pub(super) fn new(connector: Connector, routing: Routing, stub: RpcClient) -> Self {
        stub.expect_group(connector.group);
        Self(RouterDriver::start(connector, routing, stub))
    }

    pub(super) fn into_service(self) -> Service {
        Service::new(tower::service_fn(move |call| self.clone().send(call)))
    }

    pub(super) fn diagnosis(&self) -> Diagnosis {
        let driver = Arc::clone(&self.0);
        Arc::new(move || driver.handle(|it| it.endpoints.outage(it.cx.now)))
    }

    /// Sends `Propose` requests to all endpoints that the client may use. Blocks the thread, and
    /// so works after the client's runtime has ended. See [`propose_blocking`].
    pub(super) fn propose_blocking(&self, requests: Vec<Request>, limit: Duration) {
        // The addresses of a simulated network must not be tried with real sockets.
        if self.0.is_simulated {
            return;
        }
        let addresses =
            self.0.handle(|it| it.endpoints.usable().map(|it| it.address().into()).collect());
        let caller = (self.0.connector.caller(), self.0.connector.security.clone());
        propose_blocking(addresses, caller, requests, limit);
    }

    async fn send(self, call: Call) -> Result<Response> {
        let driver = &self.0;
        let route = driver.handle(|it| it.route(&call));
        let stub = driver.stub(&route.link);
        let has_effect = call.request.is_write()
            || matches!(call.request, Request::MoveLeader { .. } | Request::Refound);
        let backup = match call.request {
            Request::Backup { transfer, .. } => Some(transfer),
            _ => None,
        };
        let mut unanswered = UnansweredCall(driver, Some(&route));
        let mut answer = select_biased! {
            answer = stub.call(call).fuse() => answer,
            reason = driver.abandoned(&route).fuse() => {
                if let CallKind::Watch = route.kind {
                    stub.close_follows();
                    return Err(reason.into());
                }
                Err(Error::new(reason).unknown_outcome_if(has_effect))
            }
        };
        unanswered.1 = None;
        if let (CallKind::Direct { .. }, Ok(response)) = (route.kind, &answer) {
            // Later serializable reads require this revision, and should still be batched.
            driver.handle(|it| driver.stub(&it.current).observe(response));
        }
        let ended = |end: CallEnd<'_>| driver.handle(|it| it.end_call(&route, end));
        let address = route.link.address();
        let explain = |error| driver.handle(|it| it.endpoints.explain(it.cx.now, address, error));
        match &mut answer {
            Err(error) if is_endpoint_failure(error) => {
                ended(CallEnd::Failed(error));
                *error = explain(error.clone());
            }
            Ok(Response::Propose(outcomes)) => {
                let errors = outcomes.iter_mut().filter_map(|it| it.as_mut().err());
                for error in errors.filter(|it| is_endpoint_failure(it)) {
                    ended(CallEnd::WriteFailed(error));
                    *error = explain(error.clone());
                }
            }
            Ok(Response::StaleWatch(_)) => ended(CallEnd::Stale),
            Ok(Response::BackupChunk(_)) if let Some(transfer) = backup => {
                driver.handle(|it| it.note_backup(transfer, route.link.clone()));
            }
            _ if matches!(route.kind, CallKind::Renewal { .. }) => ended(CallEnd::Renewed),
            _ => {}
        }
        answer
    }
}

/// Reports a call whose future is dropped before the answer.
struct UnansweredCall<'a>(&'a Arc<RouterDriver>, Option<&'a Route>);

impl Drop for UnansweredCall<'_> {
    fn drop(&mut self) {
        self.1.inspect(|route| self.0.handle(|it| it.end_call(route, CallEnd::Dropped)));
    }
}

#[cfg(test)]
mod tests;
