//! Passes the calls of a client on to a service that comes later, or that changes.
//!
//! The client treats the route as a remote group: it retries a call that has failed on the way. So
//! its sessions and watches go on when a replica becomes a member, or stops being one.

use super::Client;
use super::runtime::RuntimeHandle;
use super::sender::CallTarget;
use crate::api::{Call, Request, Response};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::wire::Service;
use futures::{FutureExt, select_biased};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tower::ServiceExt;

/// The default timeout of the calls of a [`Relay`].
const TIMEOUT: Duration = Duration::from_secs(10);

/// Where the calls go.
#[derive(Clone, Debug, Default)]
pub(crate) enum RelayRoute {
    /// The process has no group now. Calls wait.
    #[default]
    None,
    Member(Service),
    Remote(Service),
    /// The process has failed or was shut down.
    Ended(Error),
}

/// The service that sends each call along the latest of `routes`.
pub(crate) fn service(routes: watch::Receiver<RelayRoute>) -> Service {
    Service::new(tower::service_fn(move |call| send(routes.clone(), call)))
}

/// A client that exists before the node or the remote client that is to serve it. Its calls wait
/// until then. Dropping this closes the client.
pub(crate) struct Relay {
    pub(crate) client: Client,
    route: watch::Sender<RelayRoute>,
}

impl Relay {
    pub(crate) fn new(runtime: Handle) -> Self {
        let route = watch::Sender::new(RelayRoute::None);
        let runtime = RuntimeHandle::of_replica(runtime);
        runtime.set_group(0);
        let client = Client::of_replica(service(route.subscribe()), runtime, TIMEOUT, None);
        Self { client, route }
    }

    /// `other` must not fetch watches by itself, because its member keeps one stream for both.
    pub(crate) fn pass_to(&self, other: &Client, group: u128) {
        let runtime = self.client.sender().runtime();
        let sender = other.sender();
        runtime.set_group_of(sender.runtime(), group);
        runtime.metric_store().include(Some(sender.runtime().metric_store()));
        let route = match sender.target() {
            CallTarget::Local => RelayRoute::Member,
            CallTarget::Remote => RelayRoute::Remote,
        };
        self.route.send_replace(route(sender.service()));
    }

    /// Fails the calls that wait, and all later ones.
    pub(crate) fn refuse(&self, error: Error) {
        self.route.send_replace(RelayRoute::Ended(error));
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.refuse(Reason::Closed.into());
        self.client.sender().runtime().end();
    }
}

async fn send(mut routes: watch::Receiver<RelayRoute>, call: Call) -> Result<Response> {
    let waited = call.timeout;
    let deadline = Instant::now() + waited;
    let route = routes.wait_for(|route| !matches!(route, RelayRoute::None));
    let route = route.map(|route| route.map(|route| route.clone()).ok());
    let route = timeout_at(deadline, route).await.map_err(|_| Reason::NoLeader)?;
    let is_write = call.request.is_write();
    let follows_route = matches!(call.request, Request::Watch(_) | Request::KeepAlive { .. });
    let call = Call { timeout: deadline.saturating_duration_since(Instant::now()), ..call };
    let answer = async {
        match route {
            Some(RelayRoute::Remote(members)) => retryable(members.oneshot(call).await),
            Some(RelayRoute::Member(own)) => {
                let late = |_| {
                    Err(Error::from(Reason::DeadlinePassed { waited }).unknown_outcome_if(is_write))
                };
                retryable(timeout_at(deadline, own.oneshot(call)).await.unwrap_or_else(late))
            }
            Some(RelayRoute::Ended(error)) => Err(error),
            Some(RelayRoute::None) | None => Err(Reason::Closed.into()),
        }
    };
    if !follows_route {
        return answer.await;
    }
    // A watch or a renewal can wait for long at a member that has no Raft leader.
    select_biased! {
        answer = answer.fuse() => answer,
        _ = routes.changed().fuse() => Err(Reason::ConnectionLost.into()),
    }
}

/// Makes errors retryable that concern only the present route: its member has stopped or was
/// removed, or its group was replaced. A replica then finds another route, or ends.
fn retryable(answer: Result<Response>) -> Result<Response> {
    retryable_if(answer, |error| matches!(error.kind(), ErrorKind::Closed | ErrorKind::WrongGroup))
}

pub(crate) fn retryable_if(
    answer: Result<Response>,
    concerns_route: fn(&Error) -> bool,
) -> Result<Response> {
    let convert = |error: Error| {
        if !concerns_route(&error) {
            return error;
        }
        let unreachable = Error::from(Reason::Unreachable { detail: error.reason().to_string() });
        unreachable.unknown_outcome_if(error.may_have_applied())
    };
    match answer.map_err(convert)? {
        Response::Propose(all) => {
            Ok(Response::Propose(all.into_iter().map(|one| one.map_err(convert)).collect()))
        }
        response => Ok(response),
    }
}
