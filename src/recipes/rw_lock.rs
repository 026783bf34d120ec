//! A distributed read-write lock: many processes may read a resource together, but one that changes
//! it is alone.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(dir.path()).solo().await?;
//! # let client = node.client();
//! # let session = client.session(std::time::Duration::from_secs(10)).await?;
//! let index = session.rw_lock("index");
//! let writer = index.write().await?;
//! println!("rebuilding with token {}", writer.token());
//!
//! let first = writer.downgrade().await?; // no other writer comes in between
//! let second = index.read().await?;
//! first.release().await?;
//! second.release().await?;
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! - There is one writer, or any number of readers. A reader waits for all earlier writers, and a writer for all earlier
//!   contenders, so neither starves. The lock is not reentrant: a second `read` waits if a writer has asked in between.
//! - Without fencing, a holder that was paused can go on for a moment after the lock has passed on.
//! - `held()` fences transactions in this group. A resource outside of the group keeps the largest token of a writer, and
//!   refuses readers and writers with a smaller one. It also has to refuse a writer whose token is below that of a reader.
//!
//! Each contender has a key `quorate/rw-lock/<name>/<suffix>`, whose value begins with `read` or `write`.

use super::support::guard::guard_methods;
use super::support::process_name::process_name;
use super::support::retry::until_answered;
use super::support::session_key::SessionKey;
use super::support::shared_queue::{Admits, LocalWaiter, READER};
use crate::client::Session;
use crate::error::{Reason, Result};
use crate::types::{Compare, FencingToken, KeyRange, recipe_prefix};
use bytes::Bytes;

const READ: &[u8] = READER;
const WRITE: &[u8] = b"write ";

/// A distributed read-write lock, for one writer or many readers. Made by [`Session::rw_lock`]. The [module](self) has
/// a program.
#[derive(Clone, Debug)]
pub struct RwLock {
    session: Session,
    prefix: String,
}

/// A guard of shared access to an [`RwLock`]. Dropping the guard releases the lock in the background.
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct ReadGuard {
    key: SessionKey,
}

/// A guard of exclusive access to an [`RwLock`]. Dropping the guard releases the lock in the background.
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct WriteGuard {
    key: SessionKey,
}

impl Session {
    /// Returns the [read-write lock](crate::recipes::rw_lock) with this name. It is independent of the plain lock of
    /// that name.
    #[must_use]
    pub fn rw_lock(&self, name: impl AsRef<str>) -> RwLock {
        RwLock { session: self.clone(), prefix: recipe_prefix("rw-lock", name.as_ref()) }
    }
}

impl RwLock {
    /// Takes the lock as a reader, after all writers that have asked earlier are done.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](Reason::SessionLost) if the session was lost during the wait.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the request, and gives up its place in the queue.
    pub async fn read(&self) -> Result<ReadGuard> {
        Ok(ReadGuard { key: self.wait(READ).await? })
    }

    /// Takes the lock as a writer, after all readers and writers that have asked earlier are done.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read).
    ///
    /// # Cancel safety
    ///
    /// As for `read`.
    pub async fn write(&self) -> Result<WriteGuard> {
        Ok(WriteGuard { key: self.wait(WRITE).await? })
    }

    /// Takes the lock as a reader, unless a writer holds it or waits for it.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read).
    ///
    /// # Cancel safety
    ///
    /// As for `read`.
    pub async fn try_read(&self) -> Result<Option<ReadGuard>> {
        self.session.wait_for_deletions(&self.prefix).await?;
        let (key, is_alone) = self.join(READ).await?;
        match is_alone || self.waiter().is_admitted(&key).await? {
            true => Ok(Some(ReadGuard { key: key.watched()? })),
            false => key.release().await.map(|()| None),
        }
    }

    /// Takes the lock as a writer, unless another contender holds it or waits for it.
    ///
    /// # Errors
    ///
    /// As for [`read`](Self::read).
    ///
    /// # Cancel safety
    ///
    /// As for `read`.
    pub async fn try_write(&self) -> Result<Option<WriteGuard>> {
        self.session.wait_for_deletions(&self.prefix).await?;
        let is_empty = [Compare::absent(KeyRange::prefix(&self.prefix))];
        let entry = (&self.prefix[..], value(WRITE));
        let key = SessionKey::create(&self.session, entry, &is_empty).await?;
        key.map(|key| Ok(WriteGuard { key: key.watched()? })).transpose()
    }

    async fn wait(&self, mode: &[u8]) -> Result<SessionKey> {
        let (key, is_alone) = self.join(mode).await?;
        if !is_alone {
            self.waiter().until_admitted(&key).await?;
        }
        key.watched()
    }

    /// Also tells whether the new entry is the only one.
    async fn join(&self, mode: &[u8]) -> Result<(SessionKey, bool)> {
        let created = SessionKey::enqueue(&self.session, (&self.prefix, value(mode)), &[], 1);
        Ok(created.await?.ok_or(Reason::SessionLost)?)
    }

    fn waiter(&self) -> LocalWaiter {
        LocalWaiter::new(self.session.client(), &self.prefix, Admits::ReadersOrWriter)
    }
}

fn value(mode: &[u8]) -> Bytes {
    [mode, &process_name()].concat().into()
}

impl ReadGuard {
    /// The fencing token. It is at least that of every earlier writer, and smaller than that of every later writer.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.key.token()
    }

    guard_methods!("the lock", release);
}

impl WriteGuard {
    /// The fencing token. It is larger than that of every earlier reader and writer.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.key.token()
    }

    /// Turns the writer into a reader that keeps its place: readers right behind it enter, and writers go on waiting.
    ///
    /// The reader has the same token and the same condition `held()`. So wait for the outcome of all writes first.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](Reason::SessionLost) if the lock was lost. After any error the lock is released.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future releases the lock.
    pub async fn downgrade(self) -> Result<ReadGuard> {
        until_answered(self.key.session(), || self.key.set_value(value(READ))).await?;
        Ok(ReadGuard { key: self.key })
    }

    guard_methods!("the lock", release);
}
