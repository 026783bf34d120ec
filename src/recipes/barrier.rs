//! Several processes have to finish one step before any of them begins the next. A barrier holds them until all are there.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(folder.path()).solo().await?;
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
//!   many, the oldest first. Further parties wait for the next round, so a barrier can be used again and again.
//! - A party that is cut off during the release learns of it later, as long as its session is alive.
//! - **There is no fencing**, because a party holds nothing. A party that has died counts until its session ends, and any
//!   party can die or give up right after it was counted.
//!
//! Each party has a key below `quorate/barrier/<name>/party/`. The key `released` has the create revision of the newest
//! party that may go on. It only rises while a party waits, so a party cannot miss its release.

use super::range_copy::{RangeCopy, from_json};
use super::retry::until_answered;
use super::session_key::SessionKey;
use super::sized_queue::SizedQueue;
use crate::client::Session;
use crate::erased::sort_by_key;
use crate::error::Result;
use crate::types::{Compare, KeyRange, Op, recipe_prefix};
use std::collections::BTreeSet;

/// A point at which a number of parties wait for each other. Made by [`Session::barrier`]. The [module](self) has a program.
#[derive(Clone, Debug)]
pub struct Barrier {
    parties: SizedQueue,
    keys: KeyRange,
    released: String,
}

impl Session {
    /// The [barrier](crate::recipes::barrier) with this name. All its users must give the same number of parties.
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
        Barrier { parties, released: format!("{all}released"), keys: KeyRange::prefix(all) }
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
        let own = self.parties.join(name.into()).await?;
        let is_released = self.until_released(&own, may_wait).await?;
        // The last party deletes `released`. Errors do not matter here: the client deletes the party's key in the
        // background, and a `released` that stays is below the revisions of all later parties.
        if !is_released || own.release().await.is_ok() {
            let is_unused = Compare::absent(KeyRange::prefix(&self.parties.prefix));
            let client = self.parties.session.client().for_sessions();
            let txn = client.txn().when(is_unused);
            drop(txn.then(Op::delete(&self.released)).await);
        }
        Ok(is_released)
    }

    /// Deletes the party's key, unless `released` has changed since `copy`. Writes `released` again,
    /// so that a release fails if it has counted this party.
    async fn withdraw(&self, own: &SessionKey, copy: &RangeCopy, released: u64) -> Result<bool> {
        let client = self.parties.session.client().for_sessions();
        let txn = client.txn().when(own.held()).when(copy.unchanged(&self.released));
        let txn =
            txn.then(Op::delete(own.key())).then(Op::put(&self.released, released.to_string()));
        let is_withdrawn = txn.await?.succeeded;
        if is_withdrawn {
            own.set_removed();
        }
        Ok(is_withdrawn)
    }

    async fn until_released(&self, own: &SessionKey, may_wait: bool) -> Result<bool> {
        let SizedQueue { session, prefix, size, .. } = &self.parties;
        let mut copy = RangeCopy::read(session, self.keys.clone()).await?;
        loop {
            copy.require(own)?;
            let released: u64 = copy.get(&self.released).map_or(Ok(0), from_json)?;
            if own.created().get() <= released {
                return Ok(true);
            }
            let mut waiting: Vec<_> =
                copy.below(prefix).filter(|kv| kv.create_revision.get() > released).collect();
            sort_by_key(&mut waiting, |kv| kv.create_revision);
            let mut names = BTreeSet::new();
            waiting.retain(|kv| names.insert(kv.value.clone()));
            let Some(last) = waiting.get(*size as usize - 1).map(|kv| kv.create_revision) else {
                if may_wait {
                    copy.changed().await?;
                } else if self.withdraw(own, &copy, released).await? {
                    return Ok(false);
                } else {
                    copy = RangeCopy::read(session, self.keys.clone()).await?;
                }
                continue;
            };
            // Each waiter tries this write, because any other waiter may have died.
            let client = session.client().for_sessions();
            let release = || {
                let txn = client.txn().when(own.held()).when(copy.unchanged(&self.released));
                txn.then(Op::put(&self.released, last.to_string())).into_future()
            };
            _ = until_answered(session, release).await?;
            copy = RangeCopy::read(session, self.keys.clone()).await?;
        }
    }
}
