//! Puts with a time to live. Each attaches its key to a lease that it shares with similar puts, and that no client renews.

use crate::client::Client;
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
    let with_lease =
        |leases: &[LeaseId], left| send(PutOp { lease: Some(leases[0]), ..put.clone() }, left);
    with_leases(client, &[ttl], timeout, with_lease).await
}

/// Calls `send` with a lease for each of `times`, and with the rest of the timeout. Calls it again
/// if the group refuses one of these leases.
pub(in crate::client) async fn with_leases<T, F: Future<Output = Result<T>>>(
    client: &Client,
    times: &[Duration],
    timeout: Option<Duration>,
    send: impl Fn(&[LeaseId], Option<Duration>) -> F,
) -> Result<T> {
    let sender = client.sender();
    sender.await_first_group(timeout).await?;
    let total = timeout.unwrap_or(sender.timeout()).min(limits::CALL_TIMEOUT_MAX);
    let deadline = Instant::now() + total;
    let left = || deadline.saturating_duration_since(Instant::now());
    let mut denials = 0;
    loop {
        let mut leases = Vec::new();
        for time in times {
            let lease = select_biased! {
                lease = find_lease(client, *time, total).fuse() => lease,
                () = sender.sleep_until(deadline).fuse() => Err(sender.late(total)),
            };
            // A grant with an unknown outcome has not written the key.
            let failed = |error| sender.final_error(error, total).unknown_outcome_if(false);
            leases.push(lease.map_err(failed)?);
        }
        let error = match send(&leases, Some(left())).await {
            Err(error) => error,
            written => return written,
        };
        let refused = match *error.reason() {
            Reason::LeaseNotFound { lease } | Reason::LeaseFull { lease, .. } => Some(lease),
            // The lease belongs to an earlier login of this client. A new lease belongs to the present one.
            Reason::PermissionDenied { needs: MissingRight::Lease(lease), .. }
                if denials < times.len() =>
            {
                denials += 1;
                Some(lease)
            }
            _ => None,
        };
        // A transaction can also name leases of the application.
        match refused {
            Some(lease) if leases.contains(&lease) && !error.may_have_applied() => {
                sender.shared_leases().forget(lease);
            }
            _ => return Err(sender.final_error(error, total)),
        }
        if left().is_zero() {
            return Err(sender.late(total));
        }
    }
}

/// Refuses a time to live that no key can have.
pub(in crate::client) fn check_time(ttl: Duration) -> Result<()> {
    if ttl.is_zero() {
        let detail = "the time to live of a key is zero: set a longer one, or delete the key";
        return Err(Reason::BadOption { detail: detail.to_owned() }.into());
    }
    if ttl > limits::TTL_MAX {
        return Err(Reason::TtlTooLarge.into());
    }
    Ok(())
}

/// Refuses an invalid put before a lease is granted for it.
fn check(client: &Client, put: &PutOp, ttl: Duration) -> Result<()> {
    let bad = |detail: &str| Err(Error::new(Reason::BadOption { detail: detail.to_owned() }));
    if put.lease.is_some() || put.ignore_lease {
        return bad(
            "`ttl` gives the key a lease of its own: leave out `lease` and `ignore_lease`, or `ttl`",
        );
    }
    check_time(ttl)?;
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
                _ if !is_own && error.is_retryable_soon() => {}
                _ => return Err(error),
            }
        }
    })
}
