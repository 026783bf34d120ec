//! Mirrors: a local copy of all keys with a prefix, kept current by one watch. Reads never wait.
//!
//! ```text
//! read the range at 70 ─▶ all entries ─┐
//! watch from 71        ─▶ 73: k = v    ├─▶ the copy ─▶ get, snapshot, changed
//!                      ─▶ 78: delete k ┘
//! history compacted    ─▶ read the range again, and report the differences as changes
//! ```
//!
//! Invariants
//! - The copy always has the state of one revision, and never goes back to an older one.
//! - During an outage the copy stays as it is, because stale entries serve an application better than no entries.
//! - After a transient failure the mirror resumes its watch.
//! - An entry that cannot be decoded keeps its last valid value, and the error is reported.
//!
//! A copy may be stale. If a write depends on current data, use a transaction that compares the revisions of the keys.

use super::range_watch::{RangeUpdate, RangeWatch, end_of_copy, next_change, until_end};
use crate::client::{Client, Codec, Map, Task};
use crate::error::{Error, Reason, Result};
use crate::types::{Event, KeyRange, KeyValue, Revision};
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The task that updates the copy applies pending changes in batches. A batch ends once it has this many edits.
const EDITS_MAX: usize = 10_000;
/// A batch also ends when its values have this many bytes.
const BYTES_MAX: usize = 4 << 20;
/// If a batch has taken longer than this, the task sleeps afterwards, so that other tasks of the runtime can run.
const WORK_MAX: Duration = Duration::from_millis(1);
/// The sleep after a slow batch lasts the duration of the batch multiplied by this factor.
const REST: u32 = 4;
/// The longest sleep after a batch. Without it, suspending the process during a batch would cause a very long sleep.
const REST_MAX: Duration = Duration::from_secs(1);

/// A local copy of all keys with a prefix, whose values have one type. Made by [`Client::mirror`] and [`Map::mirror`].
///
/// All clones share one copy and one watch, which end when the last clone is dropped.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(folder.path()).solo().await?;
/// # let client = node.client();
/// #[derive(serde::Deserialize)]
/// struct Worker {
///     address: String,
/// }
///
/// client.put("workers/7", r#"{"address":"10.0.0.7:80"}"#).await?;
/// let mut workers = client.mirror::<Worker>("workers/").await?;
/// assert_eq!(workers.get("7").expect("it is there").address, "10.0.0.7:80");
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
    state: watch::Receiver<State<T>>,
    client: Client,
    /// Owns the task that updates the state.
    _task: Arc<Task>,
}

struct State<T> {
    entries: Arc<BTreeMap<String, Arc<T>>>,
    /// The revision at which each value was written.
    written: BTreeMap<String, Revision>,
    revision: Revision,
    last_error: Option<Error>,
    end: Option<Error>,
}

/// Decodes keys and values into edits of the copy.
struct EntryDecoder {
    prefix: Bytes,
    codec: Codec,
}

/// A decoded change of one entry.
enum Edit<T> {
    Put(String, Arc<T>, Revision),
    /// The new value cannot be decoded, so the old one stays.
    Invalid(String, Error),
    Remove(String),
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
        Self { state, client: self.client.clone(), _task: self._task.clone() }
    }
}

impl<T> fmt::Debug for Mirror<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.borrow();
        let (revision, entries) = (state.revision, state.entries.len());
        f.debug_struct("Mirror")
            .field("revision", &revision)
            .field("entries", &entries)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Keeps a local copy of all keys that begin with `prefix`, whose values are a `T` in JSON. For another
    /// [codec](crate::Codec) use [`Map::mirror`].
    ///
    /// Returns when the copy is complete. Entries that do not decode as a `T` are left out, and [`Mirror::last_error`]
    /// reports the last of them.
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

impl<T: DeserializeOwned + Send + Sync + 'static> Map<T> {
    /// Keeps a local copy of all keys of the map.
    ///
    /// Returns when the copy is complete. Entries that do not decode as a `T` are left out, and [`Mirror::last_error`]
    /// reports the last of them.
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
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// let ports = client.map::<u16>("ports/").codec(quorate::Codec::Bincode);
    /// ports.put("http", &80).await?;
    /// assert_eq!(ports.mirror().await?.get("http").as_deref(), Some(&80));
    /// # Ok(()) }
    /// ```
    pub async fn mirror(&self) -> Result<Mirror<T>> {
        let (client, prefix, _) = self.parts();
        let (range, entries, revision) = RangeWatch::open(client, KeyRange::prefix(prefix)).await?;
        let updates = stream::unfold(range, async |mut range| Some((range.next().await, range)));
        Ok(Mirror::follow(self, (&entries, revision), updates.boxed()))
    }
}

impl<T: DeserializeOwned + Send + Sync + 'static> Mirror<T> {
    /// Makes a copy of `map` that begins with these entries, and applies `updates` until the first error.
    pub(super) fn follow(
        map: &Map<T>,
        (entries, revision): (&[KeyValue], Revision),
        updates: BoxStream<'static, Result<RangeUpdate>>,
    ) -> Self {
        let (client, prefix, codec) = map.parts();
        let decoder = EntryDecoder { prefix: Bytes::copy_from_slice(prefix), codec };
        let mut first = State::empty(revision);
        first.replace(decoder.decode_all(entries), revision);
        let (sender, state) = watch::channel(first);
        let updates = async move {
            let error = until_end(keep_current(updates, decoder, &sender)).await;
            sender.send_modify(|state| state.end = Some(error));
        };
        Self { state, client: client.clone(), _task: Arc::new(client.spawn(updates)) }
    }
}

impl<T> Mirror<T> {
    /// The value of a key. The key is given without the prefix of the mirror.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<Arc<T>> {
        self.state.borrow().entries.get(key).cloned()
    }

    /// Returns all values by key, as of one revision. Later changes do not affect the returned map.
    #[must_use]
    pub fn snapshot(&self) -> Arc<BTreeMap<String, Arc<T>>> {
        self.state.borrow().entries.clone()
    }

    /// All values by key, and the revision of the copy. A [watch](Client::watch) from the next revision yields all
    /// later changes. Separate calls of [`snapshot`](Self::snapshot) and [`revision`](Self::revision) could return
    /// different states.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// let counters = client.map::<u64>("counters/");
    /// let (entries, revision) = counters.mirror().await?.current();
    /// assert!(entries.is_empty());
    ///
    /// let written = counters.put("visits", &1).await?;
    /// let mut watch = client.watch("counters/".."counters0").from(revision.next()).await?;
    /// assert_eq!(watch.recv().await?.revision, written);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn current(&self) -> (Arc<BTreeMap<String, Arc<T>>>, Revision) {
        let state = self.state.borrow();
        (state.entries.clone(), state.revision)
    }

    /// The revision of the newest change in the copy.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.state.borrow().revision
    }

    /// The latest error in decoding an entry; `None` if all entries could be decoded so far.
    #[must_use]
    pub fn last_error(&self) -> Option<Error> {
        self.state.borrow().last_error.clone()
    }

    /// Why the copy gets no more updates; `None` while it is kept current. This is the error that
    /// [`changed`](Self::changed) returns. To get current data again, make a mirror with a new client.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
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
    /// The copy does not change any more after an error:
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

/// Applies each change of the range to the copy, until the watch fails permanently. Returns that error.
async fn keep_current<T: DeserializeOwned>(
    mut updates: BoxStream<'static, Result<RangeUpdate>>,
    decoder: EntryDecoder,
    sender: &watch::Sender<State<T>>,
) -> Error {
    let mut next = None;
    loop {
        let update = match next.take() {
            Some(update) => update,
            None => updates.next().await.unwrap_or_else(|| Err(Reason::Closed.into())),
        };
        match update {
            Ok(RangeUpdate::Reread(entries, revision)) => {
                tracing::info!(%revision, "a mirror has read all entries again, because history was compacted");
                let edits = decoder.decode_all(&entries);
                sender.send_if_modified(|state| state.replace(edits, revision));
            }
            Ok(RangeUpdate::Changes(mut changes)) => {
                let (began, mut edits, mut bytes) = (Instant::now(), Vec::new(), 0);
                // Collect the waiting changes into one batch, to call `apply` less often: each call copies the whole
                // map if the application holds a `snapshot()` of it.
                loop {
                    edits.extend(changes.events.iter().map(|event| decoder.decode_event(event)));
                    bytes += changes.events.iter().map(value_bytes).sum::<usize>();
                    next = updates.next().now_or_never().flatten();
                    match next.take() {
                        Some(Ok(RangeUpdate::Changes(more)))
                            if edits.len() < EDITS_MAX && bytes < BYTES_MAX =>
                        {
                            changes = more
                        }
                        other => break next = other,
                    }
                }
                sender.send_if_modified(|state| state.apply(edits, changes.revision));
                // Sleep after a slow batch: this task may share its runtime with a member, whose heartbeats must not be
                // delayed.
                let took = began.elapsed();
                if took > WORK_MAX {
                    tokio::time::sleep((took * REST).min(REST_MAX)).await;
                }
            }
            Err(error) => return error,
        }
    }
}

/// The size in bytes of the value that an event writes; 0 for a deletion.
fn value_bytes(event: &Event) -> usize {
    match event {
        Event::Put { kv, .. } => kv.value.len(),
        Event::Delete { .. } => 0,
    }
}

impl<T> State<T> {
    fn empty(revision: Revision) -> Self {
        let (entries, written) = (Arc::default(), BTreeMap::new());
        Self { entries, written, revision, last_error: None, end: None }
    }

    /// Applies the edits. Returns whether an entry has changed.
    fn apply(&mut self, edits: Vec<Edit<T>>, revision: Revision) -> bool {
        let mut different = false;
        self.revision = revision;
        for edit in edits {
            match edit {
                // The copy already has this write. That happens when the mirror reads all keys again after a
                // compaction.
                Edit::Put(key, _, revision) if self.written.get(&key) == Some(&revision) => {}
                Edit::Put(key, value, revision) => {
                    self.written.insert(key.clone(), revision);
                    Arc::make_mut(&mut self.entries).insert(key, value);
                    different = true;
                }
                Edit::Remove(key) => {
                    self.written.remove(&key);
                    // Skip `make_mut` for a missing key: it copies the whole map if the application holds a snapshot.
                    if self.entries.contains_key(&key) {
                        Arc::make_mut(&mut self.entries).remove(&key);
                        different = true;
                    }
                }
                Edit::Invalid(key, error) => {
                    tracing::warn!(%key, %error, "a mirrored entry cannot be decoded; its last valid value stays");
                    self.last_error = Some(error);
                }
            }
        }
        different
    }

    /// Replaces the copy by the entries of a whole range. Returns whether an entry has changed.
    fn replace(&mut self, mut edits: Vec<Edit<T>>, revision: Revision) -> bool {
        let named = |edit: &Edit<T>| match edit {
            Edit::Put(key, ..) | Edit::Invalid(key, _) | Edit::Remove(key) => key.clone(),
        };
        let present: BTreeSet<_> = edits.iter().map(named).collect();
        let absent = self.entries.keys().filter(|key| !present.contains(*key));
        edits.extend(absent.cloned().map(Edit::Remove).collect::<Vec<_>>());
        self.apply(edits, revision)
    }
}

impl EntryDecoder {
    fn decode_all<T: DeserializeOwned>(&self, entries: &[KeyValue]) -> Vec<Edit<T>> {
        entries.iter().map(|kv| self.put(kv)).collect()
    }

    fn decode_event<T: DeserializeOwned>(&self, event: &Event) -> Edit<T> {
        match event {
            Event::Put { kv, .. } => self.put(kv),
            Event::Delete { key, .. } => Edit::Remove(name(&self.prefix, key)),
        }
    }

    fn put<T: DeserializeOwned>(&self, kv: &KeyValue) -> Edit<T> {
        let name = name(&self.prefix, &kv.key);
        match self.codec.decode(&kv.key, &kv.value) {
            Ok(value) => Edit::Put(name, Arc::new(value), kv.mod_revision),
            Err(error) => Edit::Invalid(name, error),
        }
    }
}

/// Returns the name of a key in the mirror: the key without the prefix. A key that is not UTF-8 is escaped, as in
/// `\xff`. So a key with the byte 0xff and a key with the four characters `\xff` can get the same name.
fn name(prefix: &[u8], key: &[u8]) -> String {
    let rest = &key[prefix.len().min(key.len())..];
    match std::str::from_utf8(rest) {
        Ok(name) => name.to_owned(),
        Err(_) => rest.escape_ascii().to_string(),
    }
}

#[cfg(test)]
mod tests;
