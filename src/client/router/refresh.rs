//! The background task that checks the current endpoint, and keeps the list of members up to date.
//!
//! A member that is cut off from the others still answers, but it can neither carry out writes nor learn of changes. So
//! a *full check* tests whether the endpoint *has a quorum*: whether it can serve a linearizable read. If it cannot,
//! and another endpoint can, the client switches. If no endpoint can, switching would not help.
//!
//! Full checks of thousands of idle clients would keep the group busy. So the task normally only
//! asks the endpoint for its load, until a request fails, the members change, or the endpoint reports that it is not
//! ready or reaches the leader only through another member.

use super::Inner;
use super::endpoints::{
    KnownEndpoint, REFRESH_EVERY, REFRESH_PAUSE, check_quorum, request_load, request_status,
};
use super::failures::is_endpoint_failure;
use super::spreading::Spreading;
use crate::backoff::jitter;
use crate::erased::{Unordered, boxed};
use crate::error::{Error, Reason};
use crate::types::NodeId;
use crate::wire::RpcClient;
use futures::StreamExt;
use futures::future::ready;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// How long the task waits if no endpoint has a quorum.
const OUTAGE_PAUSE: Duration = Duration::from_secs(5);
/// A member with this many connections is asked only in each third round by a client whose renewals succeed: they
/// show that the member answers, and that the group has a quorum.
const MANY_CONNECTIONS: u64 = 256;
/// The clients of a failed member keep the others busy, so a client waits longer for answers: by this time for each
/// connection of the fullest member, up to `RUSH_CONNECTIONS_MAX` connections.
const RUSH_PER_CONNECTION: Duration = Duration::from_millis(1);
const RUSH_CONNECTIONS_MAX: u64 = 5000;

impl Inner {
    /// Runs while the router exists, and does not keep it alive. `failed` is notified when a request has failed.
    pub(super) async fn refresh(
        router: Weak<Self>,
        failed: Arc<Notify>,
        members: Vec<(NodeId, String)>,
    ) {
        let (mut checked_members, mut spreading, mut skips) = (Some(members), Spreading::new(), 0);
        loop {
            sleep(jitter(REFRESH_PAUSE)).await;
            if timeout(jitter(REFRESH_EVERY), failed.notified()).await.is_ok() {
                (checked_members, skips) = (None, 0);
                let delay = router.upgrade().map(|it| it.endpoints().delay()).unwrap_or_default();
                sleep(jitter(2 * delay)).await;
            }
            let Some(inner) = router.upgrade() else { return };
            if inner.has_renewed.swap(false, Ordering::Relaxed) && skips > 0 {
                skips -= 1;
                continue;
            }
            let (address, stub) = inner.current();
            let timeout = inner.endpoints().status_timeout();
            drop(inner);
            // Any error leads to the full check. A member of an older version refuses this request, and on a slow link
            // the answer can wait behind large events.
            if let Some(members) = &checked_members
                && let Some(load) = request_load(&stub, timeout).await
                && load.is_ready
                && !load.relays
                && load.members == *members
            {
                // A member that has just restarted will soon have as many clients as the others.
                let most = load.others.iter().map(|it| it.1).fold(load.connections, u64::max);
                let rush = RUSH_PER_CONNECTION * most.min(RUSH_CONNECTIONS_MAX) as u32;
                router.upgrade().inspect(|inner| inner.endpoints().rush = rush);
                skips = if load.connections >= MANY_CONNECTIONS { 2 } else { 0 };
                spreading.consider(&router, &address, &load).await;
            } else {
                checked_members = check_fully(&router, &address, &stub).await;
            }
        }
    }
}

/// Updates the members, and leaves the endpoint if it has no quorum. Returns the members if the endpoint has a quorum
/// and serves the watches too.
#[boxed]
async fn check_fully(
    router: &Weak<Inner>,
    address: &str,
    stub: &RpcClient,
) -> Option<Vec<(NodeId, String)>> {
    let timeout = router.upgrade()?.endpoints().status_timeout();
    let status = || request_status(stub, timeout);
    match status().await {
        Ok(status) => {
            router.upgrade()?.update_members(&status, false);
            router.upgrade()?.clear_failure(address);
        }
        // Record the failure here. `Router::send` may never see it, if the application drops its requests before they
        // fail.
        Err(error) if is_endpoint_failure(&error) => {
            router.upgrade()?.mark_failed(address, &error);
            return None;
        }
        _ => {}
    }
    match check_quorum(stub).await {
        Ok(()) => {}
        quorum if is_usable(&quorum) => return None,
        Err(error) => {
            leave(router, address, stub, &error).await;
            return None;
        }
    }
    // Request the status again: only a list of members read after the quorum check is known to be up to date.
    let mut members = None;
    if let Ok(status) = status().await {
        router.upgrade()?.update_members(&status, true);
        members = Some(status.members.clone());
    }
    let watch_endpoint = router.upgrade()?.watch_endpoint.borrow().clone();
    let before = router.upgrade()?.known(&watch_endpoint).filter(|_| watch_endpoint != address);
    // If the router has switched but the watches have not moved yet, `before` is the old endpoint, which the watches
    // still use. If that endpoint has a quorum again, its failure was probably an outage of the whole group. Then leave
    // the watches there, and return to it, so that the client needs one connection again.
    if let Some((old, stub)) = before {
        let quorum = check_quorum(&stub).await;
        if quorum.is_ok() {
            router.upgrade()?.move_to(address, KnownEndpoint { address: old, stub, failed: None });
        }
        if is_usable(&quorum) {
            return None;
        }
    }
    router.upgrade()?.move_watches_to(address);
    members
}

/// Switches from an endpoint whose quorum check has failed with `error`, if another endpoint has a quorum.
async fn leave(router: &Weak<Inner>, address: &str, stub: &RpcClient, error: &Error) {
    let Some(others) = router.upgrade().map(|inner| inner.others(address)) else { return };
    let Some(other) = first_with_quorum(others).await else {
        return sleep(jitter(OUTAGE_PAUSE)).await;
    };
    // Check the current endpoint again before leaving it. Its first check may have failed only because the whole group
    // was unavailable for a moment.
    if !is_usable(&check_quorum(stub).await)
        && let Some(inner) = router.upgrade()
    {
        inner.switch(address, &other, error);
    }
}

/// Whether the client can keep using an endpoint, given the result of its quorum check. That is the case if the check
/// succeeded, or failed only because the member was overloaded.
fn is_usable(quorum: &Result<(), Error>) -> bool {
    quorum.as_ref().err().is_none_or(|error| *error.reason() == Reason::TooManyRequests)
}

async fn first_with_quorum(endpoints: Vec<KnownEndpoint>) -> Option<String> {
    let ask =
        |it: KnownEndpoint| async move { check_quorum(&it.stub).await.ok().map(|()| it.address) };
    let asked: Unordered<'_, _> = endpoints.into_iter().map(ask).collect();
    asked.filter_map(ready).next().await
}
