//! Takes the locks and leaderships away from a session (the *holder*). Waiting clients acquire them only after the
//! holder has stopped its work.
//!
//! A plain revocation deletes the holder's keys at once, so the next client would get a lock while the holder still
//! works. So the keys are first attached to a *temporary lease*. They keep their create revisions, and with them their
//! places in the queues of the locks and elections.
//!
//! ```text
//! attach the keys to a temporary lease ─▶ revoke the holder's lease ─┬─ the holder stops, and deletes its keys ─▶ done
//!                                                                    └─ its time to live has passed ─▶ revoke the temporary lease
//! ```
//!
//! The diagram's lower branch works even if the holder is cut off: the holder cannot renew a
//! revoked lease, so it counts its session as lost within the time to live.

use crate::client::Client;
use crate::error::{Reason, Result};
use crate::types::{Compare, LeaseId, Op, OpResult, limits};
use crate::util::backoff::Backoff;
use bytes::Bytes;
use futures::future::try_join_all;
use std::time::Duration;
use tokio::time::Instant;

/// The temporary lease's TTL exceeds the holder's by this much, to cover the steps before the revocation.
const EXTRA_TTL: Duration = Duration::from_secs(10);
/// The maximum number of passes in which `force_out` reads the holder's keys and moves them to the temporary lease.
const PASSES_MAX: usize = 8;
/// The maximum number of keys that are moved to the temporary lease concurrently.
const MOVES_MAX: usize = 1024;
/// The shortest and the longest pause between two reads of the temporary lease.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

impl Client {
    /// Carries out [`force_out`](Self::force_out).
    pub(super) async fn revoke_and_wait(&self, lease: LeaseId) -> Result<()> {
        // The session may have locks in any namespace.
        self.sender().await_first_group(None).await?;
        let client = self.root().for_sessions();
        let (ttl, mut keys) =
            client.held_keys(lease).await?.ok_or(Reason::LeaseNotFound { lease })?;
        if keys.is_empty() {
            return client.lease_revoke(lease).await;
        }
        let temporary = client.grant_at_least(ttl + EXTRA_TTL).await?;
        let mut has_all_keys = true;
        // The session may take further locks meanwhile. The number of passes is limited, because it may do so for ever.
        for _ in 0..PASSES_MAX {
            has_all_keys &= client.move_keys(&keys, lease, temporary).await?;
            match client.held_keys(lease).await? {
                Some((_, later)) if !later.is_empty() => keys = later,
                _ => break,
            }
        }
        client.revoke_if_present(lease).await?;
        let stopped_by = Instant::now() + ttl;
        // Renew the temporary lease, so that it outlives the holder's session however long the steps above took.
        let _ = client.lease_keep_alive(temporary).await;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while Instant::now() < stopped_by {
            match client.lease_time_to_live(temporary).await {
                Ok(Some(status)) if has_all_keys && status.keys.is_empty() => break,
                Err(error) if !error.is_retryable() => return Err(error),
                _ => client.sleep(backoff.next()).await,
            }
        }
        client.revoke_if_present(temporary).await
    }

    /// Returns a lease's time to live, and its keys that may be locks or leaderships. `None` if the lease has ended.
    async fn held_keys(&self, lease: LeaseId) -> Result<Option<(Duration, Vec<Bytes>)>> {
        let Some(mut status) = self.lease_time_to_live(lease).await? else { return Ok(None) };
        status.keys.retain(|key| is_of_holder(key, lease));
        Ok(Some((status.ttl, status.keys)))
    }

    /// Moves the keys from the lease `from` to `to`. Returns `false` if a key is attached to a third lease, for example
    /// by another `force_out`. If `to` then has no keys left, that does not prove that the holder has stopped.
    async fn move_keys(&self, keys: &[Bytes], from: LeaseId, to: LeaseId) -> Result<bool> {
        let mut has_all = true;
        for keys in keys.chunks(MOVES_MAX) {
            let moves = keys.iter().map(|key| {
                let put = Op::put(key, Bytes::new()).ignore_value().lease(to);
                let txn = self.txn().when(Compare::lease(key).equals(from)).then(put);
                txn.otherwise(Op::range(key).keys_only().limit(1)).into_future()
            });
            let is_there =
                |it: &OpResult| matches!(it, OpResult::Range(page) if !page.entries.is_empty());
            has_all &= !try_join_all(moves).await?.iter().flat_map(|it| &it.results).any(is_there);
        }
        Ok(has_all)
    }

    async fn grant_at_least(&self, ttl: Duration) -> Result<LeaseId> {
        let granted = match self.lease_grant(ttl.min(limits::TTL_MAX)).await {
            Err(error) => match error.reason() {
                Reason::TtlTooSmall { floor } => self.lease_grant(*floor).await,
                _ => Err(error),
            },
            granted => granted,
        };
        Ok(granted?.id)
    }

    async fn revoke_if_present(&self, lease: LeaseId) -> Result<()> {
        match self.lease_revoke(lease).await {
            Err(error) if matches!(error.reason(), Reason::LeaseNotFound { .. }) => Ok(()),
            revoked => revoked,
        }
    }
}

/// Whether the key's last segment is `<any lease id>-<number>` (recipes), or the id of `lease` (etcd's locks).
///
/// The id in a recipe's key need not be `lease`. During `force_out`, tools show the temporary lease as the holder's
/// lease. An operator may then force out the temporary lease, whose keys still contain the original id.
fn is_of_holder(key: &[u8], lease: LeaseId) -> bool {
    let last = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let hexadecimal = |digits: &str| u64::from_str_radix(digits, 16).ok();
    let last = str::from_utf8(last).unwrap_or_default();
    match last.split_once('-') {
        Some((id, number)) => id.len() == 16 && hexadecimal(id).and(hexadecimal(number)).is_some(),
        None => hexadecimal(last) == Some(lease.get()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recipe_keys_and_etcd_lock_keys_count_as_keys_of_a_lock_holder() {
        let is_held = |key: &str| is_of_holder(key.as_bytes(), LeaseId::from(0xa7));
        assert!(is_held("team/quorate/lock/nightly/00000000000000a8-1f") && is_held("nightly/a7"));
        assert!(!["a7/worker", "workers/", "workers/a8", "workers/a7-1"].into_iter().any(is_held));
    }
}
