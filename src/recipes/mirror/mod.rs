//! Mirrors: in-memory caches of all keys with a prefix, each kept current by one watch. Reads never
//! wait.
//!
//! ```text
//! read the range at 70 ─▶ all entries ─┐
//! watch from 71        ─▶ 73: k = v    ├─▶ the mirror ─▶ get, snapshot, changed, indexes
//!                      ─▶ 78: delete k ┘
//! history compacted    ─▶ read the range again, and report the differences as changes
//! ```
//!
//! Invariants
//! - The mirror always has the state of one revision, and never goes back to an older one.
//! - During an outage the mirror stays as it is, because stale entries serve an application better than no entries.
//! - After a transient failure the mirror resumes its watch.
//! - An entry that cannot be decoded keeps its key, and has an error in place of its value. It never
//!   keeps its earlier value, so two mirrors of one type agree at each revision.
//!
//! A mirror may be stale. If a write needs current data, use a transaction that compares the revisions of the keys.

mod index;
mod snapshot;
mod updates;

pub use index::Index;
pub use snapshot::{Difference, Snapshot};

use super::support::range_watch::{RangeUpdate, RangeWatch, end_of_copy, next_change, until_end};
use crate::client::{Client, Map, MapEntry, Task};
use crate::error::{Error, Reason, Result};
use crate::types::{Consistency, KeyRange, KeyValue, Revision};
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, select_biased};
use serde::de::DeserializeOwned;
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use updates::{MirrorState, MirrorWriter, SnapshotFollowers};

/// `wait_for` asks the member for the watch's progress after this time, and then ever more rarely.
/// A write of a mirrored key arrives sooner by itself.
const PROGRESS_PAUSE_MIN: Duration = Duration::from_millis(4);
const PROGRESS_PAUSE_MAX: Duration = Duration::from_millis(250);

/// An in-memory cache of all keys with a prefix and their typed values, which a watch keeps current. Made by
/// [`Client::mirror`] and [`Map::mirror`].
///
/// All clones share one copy and one watch, which end when the last clone is dropped.
/// [The typed store](crate::_docs::maps) shows a mirror that serves a handler.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// #[derive(serde::Deserialize)]
/// struct Worker {
///     address: String,
/// }
///
/// client.put("workers/7", r#"{"address":"10.0.0.7:80"}"#).await?;
/// let mut workers = client.mirror::<Worker>("workers/").await?;
/// assert_eq!(workers.get("7")?.expect("it is there").address, "10.0.0.7:80");
///
/// client.put("workers/8", r#"{"address":"10.0.0.8:80"}"#).await?;
/// workers.changed().await?;
/// for (name, worker) in workers.snapshot().iter() {
///     println!("{name} is at {}", worker.address);
/// }
/// # assert_eq!(workers.snapshot().len(), 2);
/// # Ok(()) }
/// ```
pub struct Mirror<T> {
    state: watch::Receiver<MirrorState<T>>,
    reached: watch::Receiver<Revision>,
    /// Makes the task ask for the progress of its watch.
    progress: Arc<Notify>,
    indexes: SnapshotFollowers<T>,
    client: Client,
    /// Owns the task that updates the state.
    _task: Arc<Task>,
}

// These impls let applications read a mirror within `catch_unwind`. That is safe: readers only clone an `Arc`, so a
// panic cannot leave a change half done. Without the impls, `Mirror` would have these traits only with some
// combinations of tokio's features.
impl<T> UnwindSafe for Mirror<T> {}
impl<T> RefUnwindSafe for Mirror<T> {}

impl<T> Clone for Mirror<T> {
    fn clone(&self) -> Self {
        let mut state = self.state.clone();
        // A new clone reports only changes from now on.
        state.mark_unchanged();
        Self {
            state,
            reached: self.reached.clone(),
            progress: Arc::clone(&self.progress),
            indexes: Arc::clone(&self.indexes),
            client: self.client.clone(),
            _task: Arc::clone(&self._task),
        }
    }
}

impl<T> fmt::Debug for Mirror<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let snapshot = self.snapshot();
        f.debug_struct("Mirror")
            .field("revision", &snapshot.revision())
            .field("entries", &snapshot.len())
            .finish_non_exhaustive()
    }
}

/// # Recipe: mirrors
impl Client {
    /// Opens a [`Mirror`]: an in-memory cache of all keys that begin with `prefix`, whose values are a `T` in JSON. For
    /// another [codec](crate::Codec) use [`Map::mirror`].
    ///
    /// Returns when the mirror is complete. An entry that does not decode as a `T` does not fail this
    /// call, only the [reads](Mirror::get) of that entry.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn mirror<T>(&self, prefix: impl AsRef<[u8]>) -> Result<Mirror<T>>
    where
        T: DeserializeOwned + Send + Sync + 'static,
    {
        self.map::<T>(prefix).mirror().await
    }
}

/// # Mirrors
impl<T: DeserializeOwned + Send + Sync + 'static> Map<T> {
    /// Opens a [`Mirror`]: an in-memory cache of all entries of the map, which a watch keeps
    /// current.
    ///
    /// Returns when the mirror is complete. An entry that does not decode as a `T` does not fail this
    /// call, only the [reads](Mirror::get) of that entry.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the request.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let ports = client.map::<u16>("ports/").codec(quorate::Codec::Bincode);
    /// ports.put("http", &80).await?;
    /// assert_eq!(ports.mirror().await?.get("http")?.as_deref(), Some(&80));
    /// # Ok(()) }
    /// ```
    pub async fn mirror(&self) -> Result<Mirror<T>> {
        self.mirror_with(Consistency::Linearizable).await
    }

    /// Opens a mirror like [`mirror`](Self::mirror), with a choice of how fresh the first entries
    /// must be.
    ///
    /// With [`Consistency::Serializable`] the mirror opens from what one member has, which is the
    /// process's own if it has one. That needs no majority, so a process that restarts during an
    /// outage can serve reads. The mirror is then [stale](Mirror::is_stale) until the group is
    /// back.
    ///
    /// # Errors
    ///
    /// As for `mirror`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn mirror_with(&self, consistency: Consistency) -> Result<Mirror<T>> {
        let (client, prefix, _) = self.parts();
        let ranges = vec![KeyRange::prefix(prefix)];
        let mut range = RangeWatch::for_copy(client, ranges, consistency);
        let writer = MirrorWriter::new(self.clone());
        Box::pin(writer.fill(&mut range)).await?;
        let progress = Arc::new(Notify::new());
        let next = async |(mut range, asked): (RangeWatch, Arc<Notify>)| {
            Some((range.next_or_progress(|| asked.notified()).await, (range, asked)))
        };
        let updates = stream::unfold((range, Arc::clone(&progress)), next);
        Ok(Mirror::of(writer, client.clone(), updates.boxed(), progress))
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Mirror<T> {
    /// Makes a mirror of `map` that begins with these entries, and applies `updates` until the first
    /// error. `updates` has to report its position whenever `progress` is notified.
    pub(super) async fn follow(
        map: &Map<T>,
        (entries, revision): (Vec<KeyValue>, Revision),
        updates: BoxStream<'static, Result<RangeUpdate>>,
        progress: Arc<Notify>,
    ) -> Result<Self> {
        let writer = MirrorWriter::new(map.clone());
        writer.apply(vec![RangeUpdate::Reread(entries, revision)]).await?;
        Ok(Self::of(writer, map.parts().0.clone(), updates, progress))
    }

    fn of(
        writer: Arc<MirrorWriter<T>>,
        client: Client,
        updates: BoxStream<'static, Result<RangeUpdate>>,
        progress: Arc<Notify>,
    ) -> Self {
        let (state, reached) = (writer.state.subscribe(), writer.reached.subscribe());
        let indexes = Arc::clone(&writer.indexes);
        let task = client.spawn(async move {
            let error = until_end(writer.keep_current(updates)).await;
            writer.state.send_modify(|state| state.end = Some(error));
        });
        Self { state, reached, progress, indexes, client, _task: Arc::new(task) }
    }
}

impl<T> Mirror<T> {
    /// The value of a key, or `None` if the key does not exist. The key is given without the prefix
    /// of the mirror.
    ///
    /// # Errors
    ///
    /// [`WrongType`](Reason::WrongType) if the stored value is no `T`, as for [`Map::get`]. An
    /// outage causes no error.
    pub fn get(&self, key: &str) -> Result<Option<Arc<T>>> {
        Ok(self.state.borrow().snapshot.get(key)?.cloned())
    }

    /// The value of a key as from [`get`](Self::get), together with the revision of its last write.
    ///
    /// # Errors
    ///
    /// As for `get`.
    pub fn entry(&self, key: &str) -> Result<Option<MapEntry<Arc<T>>>> {
        self.state.borrow().snapshot.entry(key)
    }

    /// All entries, as of one revision. This copies none of them.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot<T> {
        self.state.borrow().snapshot.clone()
    }

    /// The revision whose entries the copy has. It can lag while only other keys are written.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.state.borrow().snapshot.revision
    }

    /// Why the first [unreadable](Snapshot::unreadable) entry is no `T`; `None` while there is
    /// none.
    #[must_use]
    pub fn last_error(&self) -> Option<Error> {
        self.snapshot().unreadable().next().map(|(_, error)| error.clone())
    }

    /// Returns the entries that differ from `seen`, in key order, and sets `seen` to the present
    /// snapshot. Its cost follows the number of these entries. With `Snapshot::default()`, the
    /// first call returns all entries.
    ///
    /// ```
    /// # async fn f(mut routes: quorate::recipes::Mirror<String>) -> quorate::Result<()> {
    /// let mut seen = Default::default();
    /// loop {
    ///     for route in routes.changes_since(&mut seen) {
    ///         println!("{} was {:?}, and is {:?}", route.key, route.old, route.new);
    ///     }
    ///     routes.changed().await?;
    /// }
    /// # }
    /// ```
    pub fn changes_since(&self, seen: &mut Snapshot<T>) -> Vec<Difference<T>> {
        let earlier = std::mem::replace(seen, self.snapshot());
        let mut differences = Vec::new();
        seen.compare(&earlier, |key, old, new| {
            let key = String::clone(&key.0);
            let [old, new] = [old, new].map(|value| Ok(value?.cloned()));
            differences.push(Difference { key, old, new });
        });
        differences
    }

    /// Waits until the copy and its indexes have each change up to `revision`. With the revision of
    /// a write, the process then reads that write. The write may also be one of other keys.
    ///
    /// # Errors
    ///
    /// [`DeadlinePassed`](Reason::DeadlinePassed) after the timeout of the client, and the errors
    /// of [`changed`](Self::changed).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn wait_for(&self, revision: Revision) -> Result<()> {
        let waited = self.client.sender().timeout();
        let deadline = Instant::now() + waited;
        let mut reached = self.reached.clone();
        let mut pause = PROGRESS_PAUSE_MIN;
        while *reached.borrow() < revision {
            if let Some(error) = self.ended().or_else(|| self.client.ended()) {
                return Err(error);
            }
            if Instant::now() >= deadline {
                return Err(Error::new(Reason::DeadlinePassed { waited }).worded(format!(
                    "the mirror has not reached revision {revision} within {waited:?}: it is at {}",
                    self.revision()
                )));
            }
            let arrives = async {
                // If the task has ended, the next iteration returns the cause.
                if reached.wait_for(|reached| *reached >= revision).await.is_err() {
                    std::future::pending().await
                }
            };
            select_biased! {
                () = arrives.fuse() => {}
                () = self.client.sleep(pause).fuse() => self.progress.notify_one(),
            }
            pause = (pause * 2).min(PROGRESS_PAUSE_MAX);
        }
        Ok(())
    }

    /// Why the copy gets no more updates; `None` while it is kept current. This is the error that
    /// [`changed`](Self::changed) returns. To get current data again, make a mirror with a new client.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// let mut counters = node.client().mirror::<u64>("counters/").await?;
    /// assert!(counters.ended().is_none());
    ///
    /// node.shutdown().await?;
    /// counters.changed().await.unwrap_err();
    /// assert!(counters.ended().is_some());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn ended(&self) -> Option<Error> {
        end_of_copy(&self.state, &self.client, |state| &state.end)
    }

    /// Whether the copy may be outdated. That is the case if the client reaches no member, if the member that serves it
    /// is not [ready](crate::Health::is_ready), or if the updates have [ended](Self::ended). This method never waits.
    /// The [page on health](crate::_docs::health) says how soon an outage is detected.
    ///
    /// ```
    /// # fn f(mirror: quorate::recipes::Mirror<u64>) {
    /// let status = if mirror.is_stale() { 503 } else { 200 };
    /// # }
    /// ```
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.ended().is_some() || self.client.has_stale_watches()
    }

    /// Waits until the copy has changed since the last call on this clone, or since the clone was made. Several changes
    /// may be reported as one.
    ///
    /// # Errors
    ///
    /// The mirror does not change any more after an error:
    ///
    /// - [`Closed`](crate::ErrorKind::Closed) if the node or client was shut down;
    /// - the cause, if the node in this process has failed or was removed from the group;
    /// - [`GroupMismatch`](crate::Reason::GroupMismatch) if another group now answers at the endpoints.
    ///
    /// Other failures may be transient, so the client retries and does not return them.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no change.
    pub async fn changed(&mut self) -> Result<()> {
        next_change(&mut self.state, &self.client, |state| &state.end, |_| ()).await
    }
}

#[cfg(test)]
mod tests;
