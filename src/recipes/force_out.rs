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
use crate::types::{Compare, LeaseId, Op, limits};
use bytes::Bytes;
use futures::future::try_join_all;
use std::time::Duration;
use tokio::time::Instant;

/// The temporary lease lives this much longer than the holder's, which leaves time for the steps before the revocation.
const EXTRA_TTL: Duration = Duration::from_secs(10);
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
    /// new session and queue up again, as [`run_as_leader`](super::Election::run_as_leader) does.
    ///
    /// The wait concerns the keys whose last part begins with the id of the lease in hexadecimal digits, as those of
    /// all recipes do. Other keys of the lease are deleted at once.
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
        let status = client.lease_time_to_live(lease).await?;
        let mut status = status.ok_or(Reason::LeaseNotFound { lease })?;
        status.keys.retain(|key| is_named_after(key, lease));
        if status.keys.is_empty() {
            return client.lease_revoke(lease).await;
        }
        let temporary = client.grant_at_least(status.ttl + EXTRA_TTL).await?;
        for keys in status.keys.chunks(MOVES_MAX) {
            let moves = keys.iter().map(|key| {
                let put = Op::put(key, Bytes::new()).ignore_value().lease(temporary);
                client.txn().when(Compare::lease(key).equals(lease)).then(put).into_future()
            });
            try_join_all(moves).await?;
        }
        client.revoke_if_present(lease).await?;
        let stopped_by = Instant::now() + status.ttl;
        // From here on the temporary lease outlives the holder's session, however long the steps above have taken.
        let _ = client.lease_keep_alive(temporary).await;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while Instant::now() < stopped_by {
            match client.lease_time_to_live(temporary).await {
                Ok(Some(status)) if status.keys.is_empty() => break,
                Err(error) if !error.is_retryable() => return Err(error),
                _ => client.sender().sleep(backoff.next()).await,
            }
        }
        client.revoke_if_present(temporary).await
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

/// Whether the last part of the key is the id of the lease, with or without leading zeros and a number after a dash.
/// etcd's locks and elections name their keys in this way too.
fn is_named_after(key: &[u8], lease: LeaseId) -> bool {
    let last = key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let id = last.split(|byte| *byte == b'-').next().unwrap_or_default();
    str::from_utf8(id).is_ok_and(|id| u64::from_str_radix(id, 16) == Ok(lease.get()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_recipes_and_of_etcds_locks_are_named_after_their_lease() {
        let is_named = |key: &str| is_named_after(key.as_bytes(), LeaseId::from(0xa7));
        assert!(is_named("team/quorate/lock/nightly/00000000000000a7-1f"));
        assert!(is_named("nightly/a7"));
        assert!(!is_named("quorate/lock/nightly/00000000000000a8-0"));
        assert!(!is_named("a7/worker") && !is_named("workers/"));
    }
}
