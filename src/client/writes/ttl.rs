//! Puts with a time to live. Each attaches its key to a lease that it shares with similar puts, and that no client renews.

use crate::client::Client;
use crate::client::answers::is_transient;
use crate::client::sender::FoundLease;
use crate::error::{Error, MissingRight, Reason, Result};
use crate::types::{LeaseId, OpKind, PutOp, TxnOp, limits};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::time::Duration;
use tokio::time::Instant;

/// Calls `send` with the put and its timeout. If there is a `ttl`, the put gets a lease first, and `send` is called again
/// if the group refuses that lease.
pub(super) async fn put_for<T, F: Future<Output = Result<T>>>(
    client: &Client,
    (put, ttl): (PutOp, Option<Duration>),
    timeout: Option<Duration>,
    send: impl Fn(PutOp, Option<Duration>) -> F,
) -> Result<T> {
    let Some(ttl) = ttl else { return send(put, timeout).await };
    check(client, &put, ttl)?;
    let sender = client.sender();
    sender.await_first_group(timeout).await?;
    let total = timeout.unwrap_or(sender.timeout()).min(limits::CALL_TIMEOUT_MAX);
    let deadline = Instant::now() + total;
    let left = || deadline.saturating_duration_since(Instant::now());
    let mut was_denied = false;
    loop {
        let lease = select_biased! {
            lease = find_lease(client, ttl, total).fuse() => lease,
            () = sender.sleep_until(deadline).fuse() => Err(sender.late(total)),
        };
        // A grant with an unknown outcome has not written the key.
        let lease =
            lease.map_err(|error| sender.final_error(error, total).unknown_outcome_if(false))?;
        let error = match send(PutOp { lease: Some(lease), ..put.clone() }, Some(left())).await {
            Err(error) => error,
            written => return written,
        };
        let needs_new_lease = match error.reason() {
            Reason::LeaseNotFound { .. } | Reason::LeaseFull { .. } => true,
            // The lease belongs to an earlier login of this client. A new lease belongs to the present one.
            Reason::PermissionDenied { needs: MissingRight::Lease(_), .. } => {
                !std::mem::replace(&mut was_denied, true)
            }
            _ => false,
        };
        if !needs_new_lease || error.may_have_applied() {
            return Err(sender.final_error(error, total));
        }
        sender.shared_leases().forget(lease);
        if left().is_zero() {
            return Err(sender.late(total));
        }
    }
}

/// Refuses an invalid put before a lease is granted for it.
fn check(client: &Client, put: &PutOp, ttl: Duration) -> Result<()> {
    let bad = |detail: &str| Err(Error::new(Reason::BadOption { detail: detail.to_owned() }));
    if put.lease.is_some() || put.ignore_lease {
        return bad(
            "`ttl` gives the key a lease of its own: leave out `lease` and `ignore_lease`, or `ttl`",
        );
    }
    if ttl.is_zero() {
        return bad("the time to live of a key is zero: set a longer one, or delete the key");
    }
    if ttl > limits::TTL_MAX {
        return Err(Reason::TtlTooLarge.into());
    }
    let txn = client.sender().namespace().txn(TxnOp::single(OpKind::Put(put.clone())))?;
    Ok(crate::api::check_txn(&txn)?)
}

/// Returns a lease that lives at least `time` from now on. `timeout` is that of the put.
fn find_lease(
    client: &Client,
    time: Duration,
    timeout: Duration,
) -> BoxFuture<'_, Result<LeaseId>> {
    Box::pin(async move {
        let (sender, mut has_set_floor) = (client.sender(), false);
        let leases = sender.shared_leases();
        loop {
            let mut is_own = false;
            let found = leases.find(sender.caller(), time, |ttl| {
                is_own = true;
                let client = client.clone();
                async move { Ok(client.lease_grant(ttl).timeout(timeout).await?.id) }
            });
            let grant = match found {
                FoundLease::Granted(id) => return Ok(id),
                FoundLease::Pending(grant) => grant,
            };
            let error = match grant.clone().await {
                Ok(id) => return Ok(id),
                Err(error) => error,
            };
            leases.forget_grant(&grant);
            match *error.reason() {
                Reason::TtlTooSmall { floor } if !has_set_floor => {
                    leases.set_floor(floor);
                    has_set_floor = true;
                }
                // The grant had the timeout of another put. This put may have time left.
                _ if !is_own && is_transient(&error) => {}
                _ => return Err(error),
            }
        }
    })
}
