//! A distributed counting semaphore: it admits a few processes to a resource at once, and lets the
//! others wait in order.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(dir.path()).solo().await?;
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

use super::support::guard::guard_methods;
use super::support::process_name::process_name;
use super::support::session_key::SessionKey;
use super::support::shared_queue::{Admits, LocalWaiter};
use super::support::sized_queue::SizedQueue;
use crate::client::Session;
use crate::error::Result;
use crate::fault::{Mutant, mutant};
use crate::types::{Compare, recipe_prefix};

/// A distributed counting semaphore, which has a limited number of permits. Made by [`Session::semaphore`]. The
/// [module](self) has a program.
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
    /// Returns the [semaphore](crate::recipes::semaphore) with this name. All its users must give the same number of
    /// permits.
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
        let (key, has_room) = self.queue.join(process_name(), self.permits()).await?;
        if !has_room {
            self.waiter().until_admitted(&key).await?;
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
        let (key, has_room) = self.queue.join(process_name(), self.permits()).await?;
        match has_room || self.waiter().is_admitted(&key).await? {
            true => Ok(Some(Permit { key: key.watched()? })),
            false => key.release().await.map(|()| None),
        }
    }

    fn waiter(&self) -> LocalWaiter {
        let admits = Admits::Oldest(self.permits());
        LocalWaiter::new(self.queue.session.client(), &self.queue.prefix, admits)
    }

    fn permits(&self) -> u32 {
        if mutant(Mutant::OnePermitTooMany) {
            return self.queue.size + 1;
        }
        self.queue.size
    }
}

impl Permit {
    guard_methods!("the permit", release);
}
