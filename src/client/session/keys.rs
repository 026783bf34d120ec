//! Unique names and background deletion for the keys that locks, elections and similar code attach to a session.

use super::{KeyNumbers, Session};
use crate::api;
use crate::error::Result;
use crate::types::{LeaseId, Revision};
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A suffix that makes a key unique among the keys of all sessions. Made by [`Session::key_suffix`].
///
/// It is displayed as the id of the session's lease and a number, both in hexadecimal digits: `00000000000000a7-0`.
/// [`Client::force_out`](crate::Client::force_out) recognizes the keys that end in a slash and such a suffix.
///
/// ```
/// # fn f(session: quorate::Session) {
/// let key = format!("permits/{}", session.key_suffix());
/// # }
/// ```
#[derive(Debug)]
pub struct KeySuffix {
    lease: LeaseId,
    number: u64,
    numbers: Arc<KeyNumbers>,
}

impl KeySuffix {
    /// Returns this suffix to the session for reuse. Call it only if the key is deleted, and no write or deletion of
    /// the key is in flight.
    ///
    /// This is optional. A deleted key stays in the history until a compaction, and reads of its range have to skip it.
    /// So code that often creates and deletes keys, such as a lock, is faster if it reuses their names.
    pub(crate) fn reuse(self) {
        *self.numbers.free.lock().ignore_poison() = Some(self.number);
    }
}

impl fmt::Display for KeySuffix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:x}", self.lease.get(), self.number)
    }
}

impl Session {
    /// Returns a [suffix](KeySuffix) that makes a key unique among the keys of all sessions.
    #[must_use]
    pub fn key_suffix(&self) -> KeySuffix {
        let numbers = Arc::clone(&self.inner.key_numbers);
        let free = numbers.free.lock().ignore_poison().take();
        let number = free.unwrap_or_else(|| numbers.next.fetch_add(1, Ordering::Relaxed));
        KeySuffix { lease: self.lease_id(), number, numbers }
    }

    /// Deletes a key that is attached to this session, without waiting. A destructor can call it. The client retries
    /// until the key is deleted or the session is lost, and [`clear_up`](crate::Client::clear_up) waits until then.
    ///
    /// If `created` is set, the key is deleted only if that is its create revision. Pass `None` if the key's write got
    /// no answer and may still be applied. The client then looks for the key until any such write has timed out, so
    /// the key must have a [suffix](Self::key_suffix) that is never used again.
    ///
    /// ```
    /// # async fn f(session: quorate::Session) -> quorate::Result<()> {
    /// let key = format!("workers/{}", session.key_suffix());
    /// let created = session.client().put(&key, "idle").lease(session.lease_id()).await?;
    /// session.delete_in_background(&key, Some(created));
    /// # Ok(()) }
    /// ```
    pub fn delete_in_background(&self, key: impl AsRef<[u8]>, created: Option<Revision>) {
        let (client, key) = (self.client(), key.as_ref());
        let whole = client.sender().namespace().key(Bytes::copy_from_slice(key));
        // Skip an invalid key: it cannot exist, and its deletion would fail the whole batch of background deletions.
        if !client.is_forked() && api::check_key(key).and(api::check_key(&whole)).is_ok() {
            client.keep_alive().delete(&self.inner.state, whole, created);
        }
    }

    /// Makes [`wait_for_deletions`](Self::wait_for_deletions) wait until the result is dropped. That
    /// is for a destructor whose own background work deletes `key`.
    pub(crate) fn announce_deletion(&self, key: &[u8]) -> impl Send + use<> {
        let client = self.client();
        let whole = client.sender().namespace().key(Bytes::copy_from_slice(key));
        client.keep_alive().deletions.open(whole)
    }

    /// Waits until the group has answered this client's earlier
    /// [background deletions](Self::delete_in_background) below `prefix`. A recipe that does not
    /// wait for its turn calls this first, or a guard that was just dropped would make it fail.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the session is lost.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub(crate) async fn wait_for_deletions(&self, prefix: impl AsRef<[u8]>) -> Result<()> {
        let client = self.client();
        let prefix = client.sender().namespace().key(Bytes::copy_from_slice(prefix.as_ref()));
        let answered = async { client.keep_alive().deletions.until_answered(prefix).await };
        self.unless_lost(tokio::task::coop::unconstrained(answered)).await
    }
}
