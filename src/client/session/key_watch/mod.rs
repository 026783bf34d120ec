//! Tells the holder of a lock, leadership or service registration that another client has taken its key away.
//!
//! Renewals alone would report a revoked lease only after a third of its time to live, and a deleted key never. So the
//! holder watches its own key.
//!
//! | what the holder sees | cause | what follows |
//! |---|---|---|
//! | the key is deleted | a client has deleted it, or has revoked the lease | the client renews the lease at once, to learn whether the session is lost too |
//! | the key has no lease | a client has overwritten it | the session goes on |
//! | the key is attached to another lease | [`Client::force_out`] | the session is lost |

use crate::client::{Client, Session};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{Event, KeyValue, LeaseId, Revision};
use crate::util::backoff::Backoff;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

/// The watch starts only after this delay, so that a briefly held lock does not cost the group a watch.
const WATCH_AFTER: Duration = Duration::from_millis(100);

/// How a key was taken away.
enum Taken {
    Deleted,
    Overwritten,
    Moved,
}

/// A key that is attached to the lease of a session.
struct OwnKey {
    key: Bytes,
    lease: LeaseId,
    /// The create revision, if it is known.
    created: Option<Revision>,
}

impl Session {
    /// Completes when another client has taken away `key`, which is attached to this session, and returns an error that
    /// says how. If the group is reachable, that takes at most half a second. No request is sent in the first 100 ms.
    ///
    /// The key is lost if it is deleted, has no lease, or its create revision differs from `created`. If it is moved to
    /// another lease, as by [`Client::force_out`], the whole session is lost. So pass `None` for `created` only if no
    /// other session writes this key.
    ///
    /// The future stays pending during an outage and after the client has ended, so also wait for [`lost`](Self::lost).
    /// The future does not keep the session alive. If the key is invalid, or the client may not read it, it returns that
    /// error.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    ///
    /// ```
    /// # async fn f(session: quorate::Session) -> quorate::Result<()> {
    /// let key = format!("workers/{}", session.key_suffix());
    /// let created = session.client().put(&key, "idle").lease(session.lease_id()).await?;
    /// let why = session.run(session.key_lost(&key, Some(created))).await?;
    /// # Ok(()) }
    /// ```
    #[must_use = "the key is not watched until this is awaited"]
    pub fn key_lost(
        &self,
        key: impl AsRef<[u8]>,
        created: Option<Revision>,
    ) -> BoxFuture<'static, Error> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let own = OwnKey { key, lease: self.lease_id(), created };
        // Hold the session weakly. Otherwise, after the application has dropped its last clone, the lease would not be
        // revoked until a background task has dropped this future.
        let (client, session) = (self.client().clone(), Arc::downgrade(&self.inner));
        Box::pin(async move {
            let taken = match own.until_taken(&client).await {
                Ok(taken) => taken,
                Err(refusal) => return refusal,
            };
            let (lost, key) = (Error::new(Reason::SessionLost), own.key.escape_ascii());
            match taken {
                Taken::Deleted => {
                    client.keep_alive().renew_now(own.lease);
                    lost.worded(format!("the key {key} was deleted, or its lease has ended"))
                }
                Taken::Overwritten => lost.worded(format!("the key {key} was overwritten")),
                Taken::Moved => {
                    let lost = lost.worded("an operator has forced the session out".to_owned());
                    session.upgrade().iter().for_each(|it| it.state.lose_to_group(lost.clone()));
                    // Otherwise the loss would be logged only when the next renewal is due.
                    client.keep_alive().renew_now(own.lease);
                    lost
                }
            }
        })
    }
}

impl OwnKey {
    /// Waits until the key is taken away, and retries after errors. Fails only if the key is invalid or may not be read.
    async fn until_taken(&self, client: &Client) -> Result<Taken> {
        client.sleep(WATCH_AFTER).await;
        let mut backoff = Backoff::outage();
        loop {
            // Boxed to keep the outer future small: most callers drop it during the first sleep, before this point.
            match Box::pin(self.watch(client)).await {
                Ok(taken) => return Ok(taken),
                Err(error) if error.kind() == ErrorKind::InvalidInput => return Err(error),
                // The holder would not notice that its key is deleted, and so has to stop.
                Err(error) if error.kind() == ErrorKind::PermissionDenied => return Err(error),
                Err(error) if client.is_final(&error) => pending().await,
                // `Compacted` shows that the group is reachable, so read the key again after a short pause.
                Err(error) if error.kind() == ErrorKind::Compacted => backoff.reset(),
                Err(error) => client.warn("a holder cannot watch its key yet", error),
            }
            client.sleep(backoff.next()).await;
        }
    }

    async fn watch(&self, client: &Client) -> Result<Taken> {
        let (entries, revision) = client.range(&self.key).read_all().await?;
        if let Some(taken) = self.check(entries.first()) {
            return Ok(taken);
        }
        let mut watch = client.watch(&self.key).from(revision.next()).await?;
        loop {
            let taken = match watch.recv().await?.events.first() {
                Some(Event::Put { kv, .. }) => self.check(Some(kv)),
                Some(Event::Delete { .. }) => Some(Taken::Deleted),
                None => None,
            };
            if let Some(taken) = taken {
                return Ok(taken);
            }
        }
    }

    fn check(&self, stored: Option<&KeyValue>) -> Option<Taken> {
        let is_same = |kv: &&KeyValue| self.created.is_none_or(|it| it == kv.create_revision);
        match stored.filter(is_same).map(|kv| kv.lease) {
            Some(Some(lease)) => (lease != self.lease).then_some(Taken::Moved),
            Some(None) => Some(Taken::Overwritten),
            None => Some(Taken::Deleted),
        }
    }
}

#[cfg(test)]
mod tests;
