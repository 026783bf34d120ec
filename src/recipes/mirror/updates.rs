//! The task that keeps a mirror current.
//!
//! It applies changes to its own clone of the snapshot, brings the indexes up to that, and then
//! publishes the clone. So a reader waits for no decoding and no index function.

use super::snapshot::{MirroredValue, SharedKey, Snapshot};
use crate::client::Map;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::recipes::support::range_watch::{RangeUpdate, RangeWatch};
use crate::types::{Changes, Event, KeyValue, Moment, Revision};
use crate::util::poison::IgnorePoison;
use futures::future::join;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use serde::de::DeserializeOwned;
use std::collections::HashSet;
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::watch;

/// Waiting changes are applied together, up to about this many bytes.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// What an entry counts in addition to its value.
const ENTRY_BYTES: usize = 256;
/// A larger batch is applied on a blocking thread. This task may share its runtime with a member,
/// whose heartbeats must not be delayed.
const QUICK_BYTES_MAX: usize = 32 << 10;

/// What the readers of a mirror see.
pub(super) struct MirrorState<T> {
    pub(super) snapshot: Snapshot<T>,
    pub(super) end: Option<Error>,
}

/// An index, as the task sees it.
pub(super) trait SnapshotFollower<T>: Send + Sync {
    fn follow(&self, snapshot: &Snapshot<T>);
}

pub(super) type SnapshotFollowers<T> = Arc<Mutex<Vec<Weak<dyn SnapshotFollower<T>>>>>;

pub(super) struct MirrorWriter<T> {
    map: Map<T>,
    /// Wakes its receivers only if an entry has changed.
    pub(super) state: watch::Sender<MirrorState<T>>,
    /// The revision of the state. It also rises through writes of other keys.
    pub(super) reached: watch::Sender<Revision>,
    pub(super) indexes: SnapshotFollowers<T>,
}

impl<T: DeserializeOwned + Send + Sync + 'static> MirrorWriter<T> {
    pub(super) fn new(map: Map<T>) -> Arc<Self> {
        let state = watch::Sender::new(MirrorState { snapshot: Snapshot::default(), end: None });
        let reached = watch::Sender::new(Revision::from(0));
        Arc::new(Self { map, state, reached, indexes: Arc::default() })
    }

    /// Reads the first entries, and opens the watch of `range`. Each page is decoded and dropped
    /// while the next one is read, so the stored values are never all in memory.
    pub(super) async fn fill(self: &Arc<Self>, range: &mut RangeWatch) -> Result<()> {
        let (mut page, mut pages) = range.read_first_page().await?;
        let revision = pages.revision()?;
        loop {
            let events = page.into_iter().map(|kv| Event::Put { kv, prev: None }).collect();
            let puts = vec![RangeUpdate::Changes(Changes { revision, events })];
            let (applied, next) = join(self.apply(puts), pages.next()).await;
            applied?;
            page = match next {
                Ok(Some(page)) => page,
                Ok(None) => return Ok(()),
                Err(error) if error.kind() == ErrorKind::Compacted => break,
                Err(error) => return Err(error),
            };
        }
        let (entries, revision) = range.read_and_watch().await?;
        self.apply(vec![RangeUpdate::Reread(entries, revision)]).await
    }

    /// Applies each update, until the watch fails permanently. Returns that error.
    pub(super) async fn keep_current(
        self: &Arc<Self>,
        mut updates: BoxStream<'static, Result<RangeUpdate>>,
    ) -> Error {
        loop {
            let mut next = updates.next().await;
            let (mut batch, mut bytes, mut end) = (Vec::new(), 0, None);
            if next.is_none() {
                return Reason::Closed.into();
            }
            while let Some(update) = next.take() {
                match update {
                    Ok(update) => {
                        bytes += bytes_of(&update);
                        batch.push(update);
                    }
                    Err(error) => end = Some(error),
                }
                if end.is_none() && bytes < BATCH_BYTES_MAX {
                    next = updates.next().now_or_never().flatten();
                }
            }
            if let Some(error) = self.apply(batch).await.err().or(end) {
                return error;
            }
        }
    }

    pub(super) async fn apply(self: &Arc<Self>, batch: Vec<RangeUpdate>) -> Result<()> {
        let mut bytes = batch.iter().map(bytes_of).sum::<usize>();
        // A new read also visits each entry that the mirror has.
        if batch.iter().any(|update| matches!(update, RangeUpdate::Reread(..))) {
            bytes += self.state.borrow().snapshot.len() * ENTRY_BYTES;
        }
        if bytes <= QUICK_BYTES_MAX {
            self.publish(&batch);
            return Ok(());
        }
        let writer = Arc::clone(self);
        let publish = move || {
            writer.publish(&batch);
            // If this thread freed a page, glibc would reuse its pieces for entries, which then split
            // the room for the next page: a mirror would take 40 % more memory. But freeing a whole
            // range would hold the runtime for too long.
            (bytes <= 2 * BATCH_BYTES_MAX).then_some(batch)
        };
        self.map.parts().0.run_blocking(publish).await.map(drop)
    }

    fn publish(&self, batch: &[RangeUpdate]) {
        let mut snapshot = self.state.borrow().snapshot.clone();
        let before = snapshot.generation;
        for update in batch {
            match update {
                RangeUpdate::Changes(changes) => {
                    for event in &changes.events {
                        match event {
                            Event::Put { kv, .. } => self.put(&mut snapshot, kv),
                            Event::Delete { key, .. } => {
                                remove(&mut snapshot, &self.map.name_of(key));
                            }
                        }
                    }
                    snapshot.revision = snapshot.revision.max(changes.revision);
                }
                RangeUpdate::Reread(entries, revision) => {
                    self.replace(&mut snapshot, entries);
                    snapshot.revision = *revision;
                }
            }
        }
        let is_changed = snapshot.generation != before;
        if is_changed {
            let indexes = self.indexes.lock().ignore_poison().clone();
            indexes.iter().filter_map(Weak::upgrade).for_each(|index| index.follow(&snapshot));
        }
        let revision = snapshot.revision;
        // The swap lets the replaced values be dropped after the lock of the readers is released.
        self.state.send_if_modified(|state| {
            std::mem::swap(&mut state.snapshot, &mut snapshot);
            is_changed
        });
        self.reached.send_replace(revision);
    }

    /// Makes `snapshot` equal to `entries`. Unchanged entries keep their values, and are no change.
    fn replace(&self, snapshot: &mut Snapshot<T>, entries: &[KeyValue]) {
        let earlier = snapshot.clone();
        if earlier.generation > 0 {
            tracing::info!("a mirror has read all entries again, because history was compacted");
            let present: HashSet<_> = entries.iter().map(|kv| self.map.name_of(&kv.key)).collect();
            let keys = earlier.keys().chain(earlier.unreadable().map(|(key, _)| key));
            keys.filter(|key| !present.contains(*key)).for_each(|key| remove(snapshot, key));
        }
        for kv in entries {
            let known = earlier.entries.get(self.map.name_of(&kv.key).as_str());
            if known.is_none_or(|known| known.revision != kv.mod_revision) {
                self.put(snapshot, kv);
            }
        }
    }

    fn put(&self, snapshot: &mut Snapshot<T>, kv: &KeyValue) {
        let (client, _, codec) = self.map.parts();
        let key = self.map.name_of(&kv.key);
        snapshot.generation += 1;
        let value = match codec.decode(&kv.key, &kv.value) {
            Ok(value) => {
                snapshot.unreadable.remove_cow(key.as_str());
                Some(Arc::new(value))
            }
            // A mirror that opens later cannot know the earlier value, so no mirror may keep it.
            Err(error) => {
                client.warn("a mirror has an entry that cannot be read", &error);
                snapshot.unreadable.insert_cow(SharedKey(Arc::new(key.clone())), error);
                None
            }
        };
        let deadline = kv.expires_at.map(Moment::of);
        let value = MirroredValue { value, revision: kv.mod_revision, deadline };
        // An existing entry keeps its key, which the indexes share.
        match snapshot.entries.get_mut_cow(key.as_str()) {
            Some(stored) => *stored = value,
            None => drop(snapshot.entries.insert_cow(SharedKey(Arc::new(key)), value)),
        }
    }
}

fn remove<T>(snapshot: &mut Snapshot<T>, key: &str) {
    if snapshot.entries.remove_cow(key).is_some() {
        snapshot.unreadable.remove_cow(key);
        snapshot.generation += 1;
    }
}

fn bytes_of(update: &RangeUpdate) -> usize {
    let of_event = |event: &Event| match event {
        Event::Put { kv, .. } => ENTRY_BYTES + kv.value.len(),
        Event::Delete { .. } => ENTRY_BYTES,
    };
    match update {
        RangeUpdate::Changes(changes) => changes.events.iter().map(of_event).sum(),
        RangeUpdate::Reread(entries, _) => {
            entries.iter().map(|kv| ENTRY_BYTES + kv.value.len()).sum()
        }
    }
}
