//! A distributed barrier: it holds several processes until all have finished one step, so that none
//! begins the next step early.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(dir.path()).solo().await?;
//! # let client = node.client();
//! # let session = client.session(std::time::Duration::from_secs(10)).await?;
//! let loaded = session.barrier("loaded", 2);
//! let party = async |name: &str| {
//!     println!("{name} has loaded its data");
//!     loaded.wait(name).await
//! };
//! tokio::try_join!(party("first"), party("second"))?; // usually in two processes
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! - A wait succeeds only after the given number of parties has waited at the same time. One write releases exactly that
//!   many, the oldest first. Further parties wait for the next release, so a barrier can be used again and again.
//! - A party that is cut off during the release learns of it later, as long as its session is alive.
//! - **There is no fencing**, because a party holds nothing. A party that has died counts until its session ends, and any
//!   party can die or give up right after it was counted.
//!
//! Each party has a key below `quorate/barrier/<name>/party/`. The key `released` has the create revision of the newest
//! party that may go on. It only rises while a party waits, so a party cannot miss its release.

use super::support::session_key::SessionKey;
use super::support::shared_queue::{
    Admits, LocalWaiter, QueueMirror, ReleaseMark, SharedQueue, Wake,
};
use super::support::sized_queue::SizedQueue;
use crate::client::Session;
use crate::error::Result;
use crate::types::{Compare, KeyRange, Op, recipe_prefix};
use std::sync::Arc;

/// A distributed barrier, at which a number of parties wait for each other. Made by [`Session::barrier`]. The
/// [module](self) has a program.
#[derive(Clone, Debug)]
pub struct Barrier {
    parties: SizedQueue,
    prefix: String,
    released: String,
}

impl Session {
    /// Returns the [barrier](crate::recipes::barrier) with this name. All its users must give the same number of
    /// parties.
    #[must_use]
    pub fn barrier(&self, name: impl AsRef<str>, parties: u32) -> Barrier {
        let all = recipe_prefix("barrier", name.as_ref());
        let words = (format!("the barrier {:?}", name.as_ref()), "parties");
        let parties = SizedQueue {
            session: self.clone(),
            prefix: format!("{all}party/"),
            size: parties,
            words,
        };
        Barrier { parties, released: format!("{all}released"), prefix: all }
    }
}

impl Barrier {
    /// Waits until enough parties wait. Calls with the same `name` count as one party, so a process that calls again after
    /// a timeout or a restart is not counted twice.
    ///
    /// # Errors
    ///
    /// - [`BadOption`](crate::Reason::BadOption) for 0 parties, or if the name is in use with another number of parties.
    /// - [`SessionLost`](crate::Reason::SessionLost) if the session was lost. The other parties may have been released.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the party, unless it was counted already.
    pub async fn wait(&self, name: impl Into<String>) -> Result<()> {
        self.arrive(name.into(), true).await.map(drop)
    }

    /// Passes the barrier if this party is the last one that is missing. Otherwise returns `false`,
    /// and the party is not counted.
    ///
    /// # Errors
    ///
    /// As for [`wait`](Self::wait), and the error of the group if it does not answer in time.
    ///
    /// # Cancel safety
    ///
    /// As for `wait`.
    pub async fn try_wait(&self, name: impl Into<String>) -> Result<bool> {
        self.arrive(name.into(), false).await
    }

    async fn arrive(&self, name: String, may_wait: bool) -> Result<bool> {
        // A party that this process has just dropped must not count.
        self.parties.session.wait_for_deletions(&self.parties.prefix).await?;
        let (own, _) = self.parties.join(name.into(), 0).await?;
        // Later parties find the queue only while a waiter exists.
        let waiter = self.waiter();
        let queue = waiter.queue();
        let is_released = match may_wait {
            true => queue.until_admitted(&own).await.map(|()| true)?,
            false => self.pass_or_withdraw(&own, &queue).await?,
        };
        // The last party deletes `released`. Errors do not matter here: the client deletes the party's key in the
        // background, and a `released` that stays is below the revisions of all later parties.
        let has_left = !is_released || own.release().await.is_ok();
        // A party cannot be the last one while others of this process still have the queue.
        if Arc::into_inner(queue).is_some() && has_left {
            let is_unused = Compare::absent(KeyRange::prefix(&self.parties.prefix));
            let client = self.parties.session.client().for_sessions();
            let txn = client.txn().when(is_unused);
            drop(txn.then(Op::delete(&self.released)).await);
        }
        Ok(is_released)
    }

    fn waiter(&self) -> LocalWaiter {
        let admits = Admits::Parties {
            count: self.parties.size,
            prefix: self.parties.prefix_of_size().into(),
            released: self.released.clone().into(),
        };
        LocalWaiter::new(self.parties.session.client(), &self.prefix, admits)
    }

    /// Returns whether the party was released.
    async fn pass_or_withdraw(&self, own: &SessionKey, queue: &SharedQueue) -> Result<bool> {
        let mut outdated = None;
        loop {
            let decide = |mirror: &QueueMirror| {
                let is_decided = !mirror.is_release_due() && outdated != Some(mirror.revision);
                match mirror.has_admitted(own) {
                    true => Some((Ok(None), mirror.revision)),
                    false => is_decided.then(|| (mirror.release_mark(), mirror.revision)),
                }
            };
            let (mark, revision) = queue.until(own, Wake::ForAnyChange, decide).await?;
            let Some(mark) = mark? else { return Ok(true) };
            if self.withdraw(own, &mark).await? {
                return Ok(false);
            }
            outdated = Some(revision);
        }
    }

    /// Deletes the party's key, unless `released` has changed since `mark`. Writes `released`
    /// again, so that a release fails if it has counted this party.
    async fn withdraw(&self, own: &SessionKey, mark: &ReleaseMark) -> Result<bool> {
        let client = self.parties.session.client().for_sessions();
        let txn = client.txn().when(own.held()).when(mark.is_unchanged());
        let txn = txn.then(Op::delete(own.key())).then(Op::put(&mark.key, mark.up_to.to_string()));
        let is_withdrawn = txn.await?.succeeded;
        if is_withdrawn {
            own.set_removed();
        }
        Ok(is_withdrawn)
    }
}
