//! Sends the calls of a replica's client to its own member, or to remote members, whichever it has now.
//!
//! The client treats the route as a remote group: it retries a call that has failed on the way. So its sessions and
//! watches go on when the replica becomes a member, or stops being one.

use crate::api::{Call, Request, Response};
use crate::client::Client;
use crate::client::runtime::RuntimeHandle;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::member::requests::gateway::Gateway;
use crate::node::TIMEOUT;
use crate::wire::Service;
use futures::{FutureExt, select_biased};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tower::ServiceExt;

/// Where the calls go.
#[derive(Clone, Debug)]
pub(super) enum CallRoute {
    /// The replica has no group now. Calls wait.
    None,
    Member(Service),
    Remote(Service),
    /// The replica has failed or was shut down.
    Ended(Error),
}

/// The service for the replica's client.
pub(super) fn service(routes: watch::Receiver<CallRoute>) -> Service {
    Service::new(tower::service_fn(move |call| send(routes.clone(), call)))
}

/// The route to the own member of a replica, which outlasts a fault of that member's disk.
pub(super) fn to_member(gateway: Gateway) -> CallRoute {
    CallRoute::Member(Service::new(gateway.map_result(|it| retryable_if(it, is_disk_fault))))
}

/// Whether the disk or the files of a member are the cause of `error`.
pub(super) fn is_disk_fault(error: &Error) -> bool {
    matches!(
        error.reason(),
        Reason::DiskFailed { .. } | Reason::Corrupt { .. } | Reason::StateDiffers { .. }
    )
}

/// A client that exists before the node or the remote client that is to serve it. Its calls wait
/// until then. Dropping this closes the client.
pub(crate) struct RelayClient {
    pub(crate) client: Client,
    route: watch::Sender<CallRoute>,
}

impl RelayClient {
    pub(crate) fn new(runtime: Handle) -> Self {
        let route = watch::Sender::new(CallRoute::None);
        let runtime = RuntimeHandle::of_replica(runtime);
        runtime.set_group(0);
        Self {
            client: Client::of_replica(service(route.subscribe()), runtime, TIMEOUT, None),
            route,
        }
    }

    pub(crate) fn pass_to(&self, other: &Client, group: u128) {
        let runtime = self.client.sender().runtime();
        runtime.set_group(group);
        runtime.metric_store().include(Some(other.sender().runtime().metric_store()));
        let route = if other.sender().is_remote() { CallRoute::Remote } else { CallRoute::Member };
        self.route.send_replace(route(other.sender().service()));
    }
}

impl Drop for RelayClient {
    fn drop(&mut self) {
        self.route.send_replace(CallRoute::Ended(Reason::Closed.into()));
        self.client.sender().runtime().end();
    }
}

async fn send(mut routes: watch::Receiver<CallRoute>, call: Call) -> Result<Response> {
    let (waited, deadline) = (call.timeout, Instant::now() + call.timeout);
    let route = routes.wait_for(|route| !matches!(route, CallRoute::None));
    let route = route.map(|route| route.map(|route| route.clone()).ok());
    let route = timeout_at(deadline, route).await.map_err(|_| Reason::NoLeader)?;
    let is_write = call.request.is_write();
    let follows_route = matches!(call.request, Request::Watch(_) | Request::KeepAlive { .. });
    let call = Call { timeout: deadline.saturating_duration_since(Instant::now()), ..call };
    let answer = async {
        match route {
            Some(CallRoute::Remote(members)) => retryable(members.oneshot(call).await),
            Some(CallRoute::Member(own)) => {
                let late = |_| {
                    Err(Error::from(Reason::DeadlinePassed { waited }).unknown_outcome_if(is_write))
                };
                retryable(timeout_at(deadline, own.oneshot(call)).await.unwrap_or_else(late))
            }
            Some(CallRoute::Ended(error)) => Err(error),
            Some(CallRoute::None) | None => Err(Reason::Closed.into()),
        }
    };
    if !follows_route {
        return answer.await;
    }
    // A watch or a renewal can wait for long at a member that has no leader.
    select_biased! {
        answer = answer.fuse() => answer,
        _ = routes.changed().fuse() => Err(Reason::ConnectionLost.into()),
    }
}

/// Makes errors retryable that concern only the present route: its member has stopped or was removed, or its group was
/// replaced. The replica then finds another route, or ends.
fn retryable(answer: Result<Response>) -> Result<Response> {
    retryable_if(answer, |it| matches!(it.kind(), ErrorKind::Closed | ErrorKind::WrongGroup))
}

fn retryable_if(answer: Result<Response>, may_pass: fn(&Error) -> bool) -> Result<Response> {
    let convert = |error: Error| match may_pass(&error) {
        true => {
            let unreachable =
                Error::from(Reason::Unreachable { detail: error.reason().to_string() });
            unreachable.unknown_outcome_if(error.may_have_applied())
        }
        false => error,
    };
    match answer.map_err(convert)? {
        Response::Propose(all) => {
            Ok(Response::Propose(all.into_iter().map(|it| it.map_err(convert)).collect()))
        }
        response => Ok(response),
    }
}
