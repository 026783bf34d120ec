//! A resource can serve only a few processes at once. A semaphore admits that many, and lets the others wait in order.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(folder.path()).solo().await?;
//! # let client = node.client();
//! # let session = client.session(std::time::Duration::from_secs(10)).await?;
//! let gpus = session.semaphore("gpu", 2);
//! let (first, second) = (gpus.acquire().await?, gpus.acquire().await?);
//! assert!(gpus.try_acquire().await?.is_none());
//!
//! first.run(async { println!("rendering") }).await?; // is dropped if the permit is lost
//! first.release().await?;
//! assert!(gpus.try_acquire().await?.is_some());
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! - At most the given number of permits is held at once, and they are granted in the order of the requests. A permit
//!   passes on only after its holder has released it or lost its session.
//! - Without fencing, a holder that was paused can go on for a moment after its permit has passed on.
//! - [`Permit::held`] fences writes to this group. **A resource outside of the group cannot be fenced**: several permits
//!   are valid at once, so they have no token. If the resource has numbered units, use [worker ids](super::worker_id).
//!
//! Each contender has a key `quorate/semaphore/<name>/<permits>/<suffix>`. The oldest keys hold the permits.

use super::guard::guard_methods;
use super::process_name::process_name;
use super::range_copy::RangeCopy;
use super::session_key::SessionKey;
use super::sized_queue::SizedQueue;
use crate::client::Session;
use crate::error::Result;
use crate::fault::{Bug, bug};
use crate::types::{Compare, KeyRange, recipe_prefix};

/// A limited number of permits under one name. Made by [`Session::semaphore`]. The [module](self) has a program.
#[derive(Clone, Debug)]
pub struct Semaphore {
    queue: SizedQueue,
}

/// One permit of a [`Semaphore`]. Dropping it releases the permit in the background.
#[derive(Debug)]
#[must_use = "the permit is released when it is dropped"]
pub struct Permit {
    key: SessionKey,
}

impl Session {
    /// The [semaphore](crate::recipes::semaphore) with this name. All its users must give the same number of permits.
    #[must_use]
    pub fn semaphore(&self, name: impl AsRef<str>, permits: u32) -> Semaphore {
        let prefix = recipe_prefix("semaphore", name.as_ref());
        let words = (format!("the semaphore {:?}", name.as_ref()), "permits");
        Semaphore { queue: SizedQueue { session: self.clone(), prefix, size: permits, words } }
    }
}

impl Semaphore {
    /// Waits for a permit. An outage of the group does not end the wait, as long as the session is alive.
    ///
    /// # Errors
    ///
    /// - [`BadOption`](crate::Reason::BadOption) for 0 permits, or if the name is in use with another number of permits.
    /// - [`SessionLost`](crate::Reason::SessionLost) if the session was lost during the wait.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the request, and gives up its place in the queue.
    pub async fn acquire(&self) -> Result<Permit> {
        let (key, mut queue) = self.join().await?;
        while !self.admits(&key, &queue)? {
            queue.changed().await?;
        }
        Ok(Permit { key: key.watched()? })
    }

    /// Takes a permit if one is free, and no earlier request waits for it. The call is itself a request for a moment, so
    /// it can make a concurrent call return `None`.
    ///
    /// # Errors
    ///
    /// As for [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the request.
    pub async fn try_acquire(&self) -> Result<Option<Permit>> {
        self.queue.session.wait_for_deletions(&self.queue.prefix).await?;
        let (key, queue) = self.join().await?;
        match self.admits(&key, &queue)? {
            true => Ok(Some(Permit { key: key.watched()? })),
            false => key.release().await.map(|()| None),
        }
    }

    async fn join(&self) -> Result<(SessionKey, RangeCopy)> {
        let key = self.queue.join(process_name()).await?;
        Ok((key, RangeCopy::read(&self.queue.session, KeyRange::prefix(&self.queue.prefix)).await?))
    }

    /// A stale copy is safe here: it can list older entries that are gone, but cannot miss one.
    fn admits(&self, key: &SessionKey, queue: &RangeCopy) -> Result<bool> {
        queue.require(key)?;
        let mut permits = self.queue.size as usize;
        if bug(Bug::OnePermitTooMany) {
            permits += 1;
        }
        let older = queue.below(&self.queue.prefix).filter(|kv| kv.create_revision < key.created());
        Ok(older.take(permits).count() < permits)
    }
}

impl Permit {
    guard_methods!("the permit", release);
}
