//! A distributed atomic counter: processes add to one number without losing each other's updates.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(dir.path()).solo().await?;
//! # let client = node.client();
//! let visits = client.counter("visits");
//! assert_eq!(visits.add(5).await?, 5);
//! assert_eq!(visits.add(-2).await?, 3);
//! assert!(visits.add(i64::MAX).await.is_err()); // would overflow
//! assert_eq!(visits.get().await?, 3);
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! - All calls are linearizable. An addition is applied at most once, also if its answer is lost.
//! - **There is no fencing**, because a counter has no holder. To count only while you hold a lock, use
//!   [`Client::transact`] with the lock's `held()`.
//! - A restore or recovery can undo the last additions, so that a value repeats. [Ids](super::ids) never repeat.
//!
//! The value is a decimal number in `quorate/counter/<name>/value`. Writes of that key conflict with each other, so the
//! concurrent calls of one client share a write.

use crate::client::{Client, Map};
use crate::error::{Reason, Result};
use crate::types::{Revision, recipe_prefix};
use futures::FutureExt;
use std::fmt;

const KEY: &str = "value";

/// A distributed atomic counter, which begins at 0. Made by [`Client::counter`]. The [module](self)
/// has a program.
#[derive(Clone)]
pub struct Counter {
    name: String,
    prefix: String,
    map: Map<i64>,
}

/// What one addition of a batch learns.
struct Addition {
    before: i64,
    /// The revision of the counter's last write.
    written: Revision,
}

/// # Recipe: counters
impl Client {
    /// Returns the atomic [counter](crate::recipes::counter) with this name.
    #[must_use]
    pub fn counter(&self, name: impl AsRef<str>) -> Counter {
        let prefix = recipe_prefix("counter", name.as_ref());
        Counter { name: name.as_ref().to_owned(), map: self.map(&prefix), prefix }
    }
}

impl Counter {
    /// The current value.
    ///
    /// # Errors
    ///
    /// As for [`Map::get`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn get(&self) -> Result<i64> {
        Ok(self.map.get(KEY).await?.unwrap_or(0))
    }

    /// Adds `amount`, which may be negative, and returns the new value.
    ///
    /// # Errors
    ///
    /// - [`ValueRefused`](Reason::ValueRefused) if the sum does not fit into an `i64`. Nothing is added.
    /// - The errors of [`Map::update`]. [`may_have_applied`](crate::Error::may_have_applied) tells whether the
    ///   amount may have been added.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the amount may be added or not.
    pub async fn add(&self, amount: i64) -> Result<i64> {
        let (client, map) = (self.map.parts().0, self.map.clone());
        let added = client.in_batch(&self.prefix, amount, |amounts| add_all(map, amounts).boxed());
        let Addition { before, written } = added.await?;
        // Another client of the same node may have made the write.
        client.sender().observe_revision(written);
        before.checked_add(amount).ok_or_else(|| {
            let name = &self.name;
            let detail = format!(
                "the counter {name:?} is at {before}, and adding {amount} would overflow it: nothing was added"
            );
            Reason::ValueRefused { detail }.into()
        })
    }
}

/// Applies the additions in one write, except those that would overflow.
async fn add_all(map: Map<i64>, amounts: Vec<i64>) -> Result<Vec<Addition>> {
    let mut values = Vec::new();
    let update = map.update(KEY, |stored| {
        let mut value = stored.unwrap_or(0);
        values.clear();
        for amount in &amounts {
            values.push(value);
            value = value.checked_add(*amount).unwrap_or(value);
        }
        Some(value)
    });
    let (_, written) = update.with_revision().await?;
    Ok(values.into_iter().map(|before| Addition { before, written }).collect())
}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Counter").field("name", &self.name).finish_non_exhaustive()
    }
}
