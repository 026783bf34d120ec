//! Processes that read a number, add to it and write it back lose each other's updates. A counter adds atomically.
//!
//! ```
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let folder = tempfile::tempdir()?;
//! # let node = quorate::Node::builder(folder.path()).solo().await?;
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
//! concurrent calls on one [`Counter`] and its clones share a write.

use crate::client::{Client, Map};
use crate::error::{Error, Reason, Result};
use crate::poison::IgnorePoison;
use crate::types::recipe_prefix;
use futures::future::{BoxFuture, Shared, WeakShared};
use futures::{FutureExt, select_biased};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const KEY: &str = "value";
/// A batch waits at most this long for the previous one, whose callers may have stopped polling it.
const TURN_WAIT_MAX: Duration = Duration::from_secs(1);

/// Applies a batch of additions. Gives the value before each of them, in the order of the batch.
type BatchWrite = BoxFuture<'static, Result<Arc<[i64]>>>;

/// A number that begins at 0. Made by [`Client::counter`]. The [module](self) has a program.
#[derive(Clone)]
pub struct Counter(Arc<CounterParts>);

struct CounterParts {
    name: String,
    map: Map<i64>,
    next: Mutex<NextBatch>,
    /// Has one permit, so that one batch is written at a time.
    turn: tokio::sync::Semaphore,
}

/// The additions that wait for the write in flight. Their callers own the future, and any of them can poll it.
#[derive(Default)]
struct NextBatch {
    amounts: Vec<i64>,
    write: Option<WeakShared<BatchWrite>>,
}

impl Client {
    /// The [counter](crate::recipes::counter) with this name. Make it once in a process, and clone it.
    #[must_use]
    pub fn counter(&self, name: impl AsRef<str>) -> Counter {
        let (name, turn) = (name.as_ref().to_owned(), tokio::sync::Semaphore::new(1));
        let map = self.map(recipe_prefix("counter", &name));
        Counter(Arc::new(CounterParts { name, map, next: Mutex::default(), turn }))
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
        Ok(self.0.map.get(KEY).await?.unwrap_or(0))
    }

    /// Adds `amount`, which may be negative, and returns the new value.
    ///
    /// # Errors
    ///
    /// - [`ValueRefused`](Reason::ValueRefused) if the sum does not fit into an `i64`. Nothing is added.
    /// - The errors of [`Map::update`]. [`Error::may_have_applied`] tells whether the amount may have been added.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the amount may be added or not.
    pub async fn add(&self, amount: i64) -> Result<i64> {
        // In a forked child, a thread of the parent may have held the mutex.
        self.0.map.parts().0.ended().map_or(Ok(()), Err)?;
        let (write, position) = self.enlist(amount);
        let before = write.await?[position];
        before.checked_add(amount).ok_or_else(|| {
            let name = &self.0.name;
            let detail = format!(
                "the counter {name:?} is at {before}, and adding {amount} would overflow it: nothing was added"
            );
            Reason::ValueRefused { detail }.into()
        })
    }

    /// Puts an addition into the next batch, and returns its position there.
    fn enlist(&self, amount: i64) -> (Shared<BatchWrite>, usize) {
        let mut next = self.0.next.lock().ignore_poison();
        let write = next.write.as_ref().and_then(WeakShared::upgrade).unwrap_or_else(|| {
            let write = self.clone().write_next().boxed().shared();
            *next = NextBatch { amounts: Vec::new(), write: write.downgrade() };
            write
        });
        next.amounts.push(amount);
        (write, next.amounts.len() - 1)
    }

    async fn write_next(self) -> Result<Arc<[i64]>> {
        let _turn = select_biased! {
            turn = self.0.turn.acquire().fuse() => turn.ok(),
            () = self.0.map.parts().0.sleep(TURN_WAIT_MAX).fuse() => None,
        };
        let amounts = std::mem::take(&mut *self.0.next.lock().ignore_poison()).amounts;
        let mut values = Vec::new();
        let update = self.0.map.try_update(KEY, |stored| {
            let mut value = stored.unwrap_or(0);
            values.clear();
            for amount in &amounts {
                values.push(value);
                value = value.checked_add(*amount).unwrap_or(value);
            }
            // An error is the only way to end an update without a write.
            if stored == Some(value) {
                Err(Error::from(Reason::ConditionFailed))
            } else {
                Ok(Some(value))
            }
        });
        match update.await {
            Err(error) if *error.reason() != Reason::ConditionFailed => Err(error),
            _ => Ok(values.into()),
        }
    }
}

impl fmt::Debug for Counter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Counter").field("name", &self.0.name).finish_non_exhaustive()
    }
}
