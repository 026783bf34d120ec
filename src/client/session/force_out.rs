//! Takes the locks and leaderships of a session away, and lets the next contenders begin only after the holder has
//! stopped.
//!
//! A plain revocation deletes the holder's keys at once, so the next contender begins before the holder knows. Instead
//! the keys are first attached to a *temporary lease*. They keep their create revisions, and so their places in the
//! queues.
//!
//! ```text
//! attach the keys to a temporary lease ─▶ revoke the holder's lease ─┬─ the holder stops, and deletes its keys ─▶ done
//!                                                                    └─ its time to live has passed ─▶ revoke the temporary lease
//! ```
//!
//! The second way needs nothing of the holder, which may be cut off, or run an older version: it cannot renew a revoked
//! lease, so it counts its session as lost within the time to live.

use crate::client::Client;
use crate::client::backoff::Backoff;
use crate::error::{Reason, Result};
use crate::types::{Compare, LeaseId, Op, OpResult, limits};
use bytes::Bytes;
use futures::future::try_join_all;
use std::time::Duration;
use tokio::time::Instant;

/// The temporary lease lives this much longer than the holder's, which leaves time for the steps before the revocation.
const EXTRA_TTL: Duration = Duration::from_secs(10);
/// How often the keys of the lease are read and moved.
const ROUNDS_MAX: usize = 8;
/// How many keys are moved at a time.
const MOVES_MAX: usize = 1024;
/// The shortest and the longest pause between two reads of the temporary lease.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);

impl Client {
    /// Ends the session with this lease, and waits until its holder has stopped. Only then do its locks and leaderships
    /// pass on. With [`lease_revoke`](Self::lease_revoke) they pass on before the holder knows it.
    ///
    /// A holder has stopped when it has dropped its guards, which usually takes a moment. If it is paused, is cut off,
    /// keeps a guard, or runs a version before 0.1.2, this takes the time to live of its session. The holder may open a
    /// new session and queue up again, as [`run_as_leader`](crate::recipes::Election::run_as_leader) does.
    ///
    /// The wait concerns the keys of recipes, and others whose last part is the id of the lease in hexadecimal digits, as
    /// those of etcd's locks. Further keys of the lease are deleted at once. So is a lock that the session takes during
    /// the last round trip before the revocation: its holder stops within half a second.
    ///
    /// # Errors
    ///
    /// [`LeaseNotFound`](Reason::LeaseNotFound) if the lease does not exist; the error of the group if it does not answer
    /// in time.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped or fails, the locks may still pass on, at the latest 10 s after the time to live. If the
    /// holder's lease still exists then, revoke it: a holder before version 0.1.2 does not notice that its key has gone.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let lease = session.lease_id();
    /// let lock = session.lock("nightly").await?;
    /// let holder = async move { lock.run(std::future::pending::<()>()).await };
    ///
    /// let (stopped, forced) = tokio::join!(holder, client.force_out(lease));
    /// assert!(stopped.is_err() && forced.is_ok());
    /// # Ok(()) }
    /// ```
    pub async fn force_out(&self, lease: LeaseId) -> Result<()> {
        // The session may have locks in any namespace.
        let client = self.root();
        let (ttl, mut keys) =
            client.held_keys(lease).await?.ok_or(Reason::LeaseNotFound { lease })?;
        if keys.is_empty() {
            return client.lease_revoke(lease).await;
        }
        let temporary = client.grant_at_least(ttl + EXTRA_TTL).await?;
        let mut has_all_keys = true;
        // The session may take further locks meanwhile. The number of rounds is limited, because it may do so for ever.
        for _ in 0..ROUNDS_MAX {
            has_all_keys &= client.move_keys(&keys, lease, temporary).await?;
            match client.held_keys(lease).await? {
                Some((_, later)) if !later.is_empty() => keys = later,
                _ => break,
            }
        }
        client.revoke_if_present(lease).await?;
        let stopped_by = Instant::now() + ttl;
        // From here on the temporary lease outlives the holder's session, however long the steps above have taken.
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

    /// The time to live of a lease, and those of its keys that other contenders may wait for.
    async fn held_keys(&self, lease: LeaseId) -> Result<Option<(Duration, Vec<Bytes>)>> {
        let Some(mut status) = self.lease_time_to_live(lease).await? else { return Ok(None) };
        status.keys.retain(|key| is_of_holder(key, lease));
        Ok(Some((status.ttl, status.keys)))
    }

    /// Returns `false` if a key has gone to a third lease, as that of another call of `force_out`. Then an empty lease
    /// `to` does not prove that the holder has stopped.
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

/// Whether the last part of the key has the form that recipes use, or is the id of the lease as in etcd's locks.
///
/// A recipe's key may name another lease: during `force_out`, tools show the temporary lease as that of the holder, and
/// an operator may force that one out too.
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
    fn the_keys_of_recipes_and_of_etcds_locks_are_recognized() {
        let is_held = |key: &str| is_of_holder(key.as_bytes(), LeaseId::from(0xa7));
        assert!(is_held("team/quorate/lock/nightly/00000000000000a8-1f") && is_held("nightly/a7"));
        assert!(!["a7/worker", "workers/", "workers/a8", "workers/a7-1"].into_iter().any(is_held));
    }
}
