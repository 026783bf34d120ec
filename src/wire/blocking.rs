//! Lets a destructor send writes to the group, even after the client's tokio runtime has shut down.

use super::preamble::Endpoint;
use super::rpc::RpcClient;
use super::security::Security;
use crate::api::{Call, Request, Response};
use crate::error::{Error, Reason};
use crate::util::erased::Unordered;
use crate::wire::login::ClientLogin;
use futures::future::BoxFuture;
use futures::future::ready;
use futures::stream::StreamExt;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle};
use tokio::time::timeout;

/// Sends `Propose` requests to all `addresses` at once, so the requests must be idempotent. Blocks until they have
/// succeeded at one address, all addresses have failed, or the timeout `limit` has expired. Never panics.
pub(crate) fn propose_blocking(
    addresses: Vec<String>,
    (caller, security): (Endpoint, (Security, Option<Arc<ClientLogin>>)),
    requests: Vec<Request>,
    limit: Duration,
) {
    let (done, is_done) = std::sync::mpsc::channel::<()>();
    let send = async move {
        let client =
            |address| RpcClient::with_login(address, caller, security.clone(), Handle::current());
        let calls: Unordered<'_, _> =
            addresses.into_iter().map(|it| propose(client(it), &requests, limit)).collect();
        let _ = timeout(limit, calls.any(ready)).await;
        drop(done);
    };
    // A thread is needed because the caller may be inside a runtime, where `block_on` would panic.
    let thread = std::thread::Builder::new().name("quorate-end".to_owned()).spawn(move || {
        if let Ok(runtime) = Builder::new_current_thread().enable_all().build() {
            runtime.block_on(send);
            // Shut down without waiting for a DNS lookup that may still be running.
            runtime.shutdown_background();
        }
    });
    if thread.is_ok() {
        let _ = is_done.recv_timeout(limit);
    }
}

/// Sends the requests to one member, one after the other. Returns `false` as soon as a request fails.
fn propose(client: RpcClient, requests: &[Request], timeout: Duration) -> BoxFuture<'_, bool> {
    Box::pin(async move {
        // `LeaseNotFound` is not a failure: the lease was already revoked through another address,
        // or has expired.
        let has_failed = |error: &Error| !matches!(error.reason(), Reason::LeaseNotFound { .. });
        for request in requests {
            match client.call(Call { request: request.clone(), timeout }).await {
                Ok(Response::Propose(outcomes))
                    if !outcomes.iter().any(|outcome| outcome.as_ref().is_err_and(has_failed)) => {}
                _ => return false,
            }
        }
        true
    })
}
