//! The changes of a [`Map`] as a typed stream, which resumes from a stored cursor.
//!
//! ```text
//! no cursor, or one that is not valid ─▶ [Reset, Put, Put, …] [Put, …, Synced] ─▶ [Put] [Delete] …
//!                  a valid cursor ──────────────────────────────────────────────▶ [Put] [Delete] …
//!                                        ▲                                          │
//!                                        └──────── the history was compacted ◀──────┘
//! ```
//!
//! Invariant: a consumer that applies each batch, and stores its cursor together with the result,
//! ends with the entries of the map, wherever it stops and resumes.
//!
//! That includes a consumer that resumes with a newer type, and can now read entries that it got as
//! `Unreadable`. A cursor cannot list them, because there may be a million. It has a digest of their
//! keys instead. A watch that resumes computes the digest again, from the entries at the cursor's
//! revision and with its own type. If the two differ, the watch begins afresh.

use super::support::range_watch::{RangeUpdate, RangeWatch};
use super::support::retry::{Repeats, repeat_while};
use crate::client::runtime::yield_now;
use crate::client::{Client, Map, MapEntry, Pages};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{Event, KeyRange, KeyValue, Revision};
use crate::util::backoff::SeededRandom;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;
use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::task::{Context, Poll};
use std::time::Duration;
use sync_wrapper::SyncWrapper;

/// The most existing entries in one batch.
const PART_ENTRIES: usize = 1000;
/// After this time without a change, a batch without changes advances the cursor. The default
/// history is far longer, so the stored cursor of a quiet map stays valid.
const QUIET_TIME: Duration = Duration::from_secs(10);
/// The digest of a map without unreadable entries. It is not 0, because 0.2.0 wrote the bare id of
/// the group into each cursor, also after an unreadable entry.
const DIGEST_OF_NONE: u64 = 0x9e37_79b9_7f4a_7c15;

/// A change that a [`MapWatch`] reports.
#[derive(Clone, Debug)]
pub enum MapChange<T> {
    /// The watch begins afresh. Forget all entries: those that exist follow as puts.
    Reset,
    /// An entry exists, or was written.
    Put(MapEntry<T>),
    /// The entry with this key was deleted, or has expired.
    Delete(String),
    /// This key exists, but its value is no `T`, as after a typo, or when a newer release has
    /// written a new variant. Its earlier value is outdated. A watch that
    /// [resumes](MapWatchBuilder::resume) with a type that can read the value delivers it.
    Unreadable(String, Error),
    /// All entries that existed at the last `Reset` have been delivered.
    Synced,
}

/// A batch of changes of a map: those of one revision, or a part of the existing entries. Yielded
/// by [`MapWatch`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MapBatch<T> {
    /// The changes, in order. There are none if the batch only advances the cursor.
    pub changes: Vec<MapChange<T>>,
    /// The revision of the changes, or at which the existing entries were read.
    pub revision: Revision,
    /// Store this together with what you have made of the changes.
    pub cursor: MapCursor,
}

/// A position in the changes of a map, from which a [`MapWatch`] can resume. It is valid only for
/// its group and its map.
///
/// serde, `Display` and `FromStr` write and read it as a text of 58 characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct MapCursor {
    /// The id of the group, XOR the digest of the unreadable keys. The digest has no field of its
    /// own, because 0.2.0 could not parse that after a rollback. It takes this for the cursor of
    /// another group, and begins afresh.
    fingerprint: u128,
    /// A hash of the map's prefix, with its namespace.
    map: u32,
    /// The first revision that was not delivered. It is 0 until all existing entries were.
    next: u64,
}

/// A request that opens a [`MapWatch`]. Returned by [`Map::watch`].
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct MapWatchBuilder<T> {
    map: Map<T>,
    cursor: Option<MapCursor>,
}

/// A stream of the entries of a map, and then of their changes. Made by [`Map::watch`].
///
/// It is also a [`Stream`], which ends after its first error.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::MapChange::{Delete, Put, Reset, Synced};
///
/// let ports = client.map::<u16>("ports/");
/// ports.put("http", &80).await?;
/// let existing = ports.watch().await?.recv().await?;
/// assert!(matches!(&existing.changes[..], [Reset, Put(entry), Synced] if entry.value == 80));
///
/// ports.delete("http").await?;
/// let later = ports.watch().resume(existing.cursor).await?.recv().await?;
/// assert!(matches!(&later.changes[..], [Delete(key)] if key == "http"));
/// # Ok(()) }
/// ```
#[must_use = "a watch that is dropped sees nothing"]
pub struct MapWatch<T> {
    batches: SyncWrapper<BoxStream<'static, Result<MapBatch<T>>>>,
    client: Client,
    end: Option<Error>,
}

struct Feed<T> {
    map: Map<T>,
    range: RangeWatch,
    group: u128,
    /// As in [`MapCursor`].
    map_hash: u32,
    /// As in [`MapCursor`].
    next: u64,
    unreadable: UnreadableKeys,
    existing: Option<ExistingEntries>,
}

/// The hashes of the keys whose last change the consumer has got as `Unreadable`.
#[derive(Default)]
struct UnreadableKeys {
    hashes: HashSet<u64>,
    /// The XOR of `hashes`.
    combined: u64,
}

/// The entries of a fresh start that have not been delivered.
struct ExistingEntries {
    entries: std::vec::IntoIter<KeyValue>,
    /// The pages that follow `entries`, if there are any.
    pages: Option<Box<Pages>>,
    revision: Revision,
    has_begun: bool,
}

/// # Watches
impl<T> Map<T> {
    /// Watches the map: yields the existing entries, and then each change, with decoded values and
    /// with keys without the prefix. [`MapWatch`] has an example.
    pub fn watch(&self) -> MapWatchBuilder<T> {
        MapWatchBuilder { map: self.clone(), cursor: None }
    }
}

impl<T> MapWatchBuilder<T> {
    /// Continues after the batch that had this cursor. The watch begins afresh if there is none, if
    /// the cursor belongs to another group or map, or if the history no longer reaches back to it.
    ///
    /// If entries were [unreadable](MapChange::Unreadable) at the cursor, opening the watch reads
    /// the map once. If `T` can read any of them now, as after an upgrade, the watch begins afresh,
    /// and so delivers them. Otherwise it continues. A cursor of quorate 0.2.0 does not tell whether
    /// there were any, so it leads to a fresh start.
    pub fn resume(mut self, cursor: impl Into<Option<MapCursor>>) -> Self {
        self.cursor = cursor.into();
        self
    }
}

impl<T: DeserializeOwned + Send + 'static> IntoFuture for MapWatchBuilder<T> {
    type Output = Result<MapWatch<T>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let client = self.map.parts().0.clone();
            let feed = Feed::open(self.map, self.cursor).await?;
            let batches = stream::unfold(feed, async |mut feed| Some((feed.next().await, feed)));
            Ok(MapWatch { batches: SyncWrapper::new(batches.boxed()), client, end: None })
        })
    }
}

impl<T> MapWatch<T> {
    /// Waits for the next batch. During an outage it waits, and returns no error.
    ///
    /// # Errors
    ///
    /// Those of [`Watch::recv`](crate::Watch::recv), except `Compacted`. Each is final.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no batch.
    pub async fn recv(&mut self) -> Result<MapBatch<T>> {
        match self.next().await {
            Some(batch) => batch,
            None => Err(self.end.clone().unwrap_or_else(|| Reason::Closed.into())),
        }
    }

    /// Whether changes may be missing at the moment, as for [`Watch`](crate::Watch::is_stale).
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.end.is_some() || self.client.has_stale_watches()
    }
}

impl<T> Stream for MapWatch<T> {
    type Item = Result<MapBatch<T>>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.end.is_some() {
            return Poll::Ready(None);
        }
        let item = self.batches.get_mut().poll_next_unpin(context);
        if let Poll::Ready(Some(Err(error))) = &item {
            self.end = Some(error.clone());
        }
        item
    }
}

impl<T> fmt::Debug for MapWatch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MapWatch").finish_non_exhaustive()
    }
}

impl<T: DeserializeOwned> Feed<T> {
    async fn open(map: Map<T>, stored: Option<MapCursor>) -> Result<Self> {
        let (client, prefix, _) = map.parts();
        let newest = client.txn().await?.revision;
        let group = client.status().await?.group;
        let map_hash = crc32c::crc32c(&[&client.namespace_prefix(), prefix].concat());
        let (mut next, mut unreadable) = (0, UnreadableKeys::default());
        // A cursor ahead of its own group means that all members were set back to a copy of their
        // files.
        if let Some(stored) = stored
            && stored.map == map_hash
            && (1..=newest.next().get()).contains(&stored.next)
            && let Some(keys) = UnreadableKeys::of_cursor(&map, group, stored).await?
        {
            next = stored.next;
            unreadable = keys;
        }
        let mut range = RangeWatch::for_caller(client, vec![KeyRange::prefix(prefix)], next.into());
        let mut existing = None;
        if next == 0 {
            let (entries, pages) = range.read_first_page().await?;
            let first = ExistingEntries::new(entries, pages.revision()?);
            let pages = (!pages.is_done()).then(|| Box::new(pages));
            existing = Some(ExistingEntries { pages, ..first });
        }
        Ok(Self { map, range, group, map_hash, next, unreadable, existing })
    }

    async fn next(&mut self) -> Result<MapBatch<T>> {
        loop {
            if let Some(mut existing) = self.existing.take() {
                if existing.entries.len() == 0 {
                    Box::pin(self.read_page(&mut existing)).await?;
                }
                // A consumer that never waits would hold its thread until the last entry.
                yield_now().await;
                return Ok(self.next_part(existing));
            }
            let client = self.map.parts().0;
            match self.range.next_or_progress(|| client.sleep(QUIET_TIME)).await? {
                RangeUpdate::Changes(changes) if changes.revision.get() < self.next => {}
                RangeUpdate::Changes(changes) => {
                    self.next = changes.revision.next().get();
                    let decoded = Vec::from_iter(changes.events.iter().map(|event| match event {
                        Event::Put { kv, .. } => self.decode(kv),
                        Event::Delete { key, .. } => self.delete(key),
                    }));
                    return Ok(self.batch(decoded, changes.revision));
                }
                RangeUpdate::Reread(entries, revision) => {
                    // The client of a replica goes on with the group that replaces its own.
                    self.group = Box::pin(group_of(client)).await?;
                    self.existing = Some(ExistingEntries::new(entries, revision));
                }
            }
        }
    }

    /// Refills `existing`, if it has further pages. Waits through an outage.
    async fn read_page(&mut self, existing: &mut ExistingEntries) -> Result<()> {
        while let Some(pages) = &mut existing.pages {
            match pages.next().await {
                Ok(page) => {
                    existing.entries = page.unwrap_or_default().into_iter();
                    existing.pages.take_if(|pages| pages.is_done());
                    break;
                }
                // The consumer is slower than the history lasts, and would be so again. So the
                // watch begins afresh, with all entries in memory.
                Err(error) if error.kind() == ErrorKind::Compacted => {
                    if let Some((entries, revision)) = self.range.resume(error).await? {
                        self.group = group_of(self.map.parts().0).await?;
                        *existing = ExistingEntries::new(entries, revision);
                    }
                }
                Err(error) => self.range.pause_after(error).await?,
            }
        }
        Ok(())
    }

    fn next_part(&mut self, mut existing: ExistingEntries) -> MapBatch<T> {
        let mut changes = Vec::new();
        if !std::mem::replace(&mut existing.has_begun, true) {
            changes.push(MapChange::Reset);
            self.unreadable = UnreadableKeys::default();
        }
        changes.extend(existing.entries.by_ref().take(PART_ENTRIES).map(|kv| self.decode(&kv)));
        let revision = existing.revision;
        if existing.entries.len() == 0 && existing.pages.is_none() {
            changes.push(MapChange::Synced);
            self.next = revision.next().get();
        } else {
            // A consumer that stops here lacks entries, and has to begin afresh.
            self.next = 0;
            self.existing = Some(existing);
        }
        self.batch(changes, revision)
    }

    fn batch(&self, changes: Vec<MapChange<T>>, revision: Revision) -> MapBatch<T> {
        let fingerprint = self.group ^ u128::from(self.unreadable.digest());
        let cursor = MapCursor { fingerprint, map: self.map_hash, next: self.next };
        MapBatch { changes, revision, cursor }
    }

    fn decode(&mut self, kv: &KeyValue) -> MapChange<T> {
        let key = self.map.name_of(&kv.key);
        match self.map.parts().2.decode(&kv.key, &kv.value) {
            Ok(value) => {
                self.unreadable.remove(&self.map, &kv.key);
                MapChange::Put(MapEntry {
                    key,
                    value,
                    revision: kv.mod_revision,
                    expires_at: kv.expires_at,
                })
            }
            Err(error) => {
                self.unreadable.insert(&self.map, &kv.key);
                MapChange::Unreadable(key, error)
            }
        }
    }

    fn delete(&mut self, key: &[u8]) -> MapChange<T> {
        self.unreadable.remove(&self.map, key);
        MapChange::Delete(self.map.name_of(key))
    }
}

impl UnreadableKeys {
    /// The keys that were unreadable for the consumer that has stored `cursor`. Returns `None` if
    /// the watch has to begin afresh: `T` fails on a different set of keys, or there is no way to
    /// tell.
    async fn of_cursor<T: DeserializeOwned>(
        map: &Map<T>,
        group: u128,
        cursor: MapCursor,
    ) -> Result<Option<Self>> {
        let digest = match u64::try_from(cursor.fingerprint ^ group) {
            Ok(DIGEST_OF_NONE) => return Ok(Some(Self::default())),
            // The cursor is of 0.2.0, or of another group, whose revisions can look valid.
            Ok(0) | Err(_) => return Ok(None),
            Ok(digest) => digest,
        };
        match Self::at(map, (cursor.next - 1).into()).await {
            Ok(keys) => Ok((keys.digest() == digest).then_some(keys)),
            Err(error) if error.kind() == ErrorKind::Compacted => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// The keys whose values at `revision` are no `T`.
    async fn at<T: DeserializeOwned>(map: &Map<T>, revision: Revision) -> Result<Self> {
        let (client, prefix, codec) = map.parts();
        let entries = client.range(KeyRange::prefix(prefix)).at(revision).stream();
        let mut parts = entries.try_chunks(PART_ENTRIES);
        let mut keys = Self::default();
        while let Some(part) = parts.try_next().await.map_err(|failed| failed.1)? {
            for kv in part {
                if codec.decode::<T>(&kv.key, &kv.value).is_err() {
                    keys.insert(map, &kv.key);
                }
            }
            // A page can have many parts, and the other tasks of this thread must not wait for all.
            yield_now().await;
        }
        Ok(keys)
    }

    fn insert<T>(&mut self, map: &Map<T>, key: &[u8]) {
        let hash = hash_of(map, key);
        if self.hashes.insert(hash) {
            self.combined ^= hash;
        }
    }

    fn remove<T>(&mut self, map: &Map<T>, key: &[u8]) {
        // This runs for each change, and most maps have no unreadable entry.
        if self.hashes.is_empty() {
            return;
        }
        let hash = hash_of(map, key);
        if self.hashes.remove(&hash) {
            self.combined ^= hash;
        }
    }

    fn digest(&self) -> u64 {
        DIGEST_OF_NONE ^ self.combined
    }
}

/// Hashes a key without the prefix of its map, which depends on the namespace of the client.
///
/// Stored cursors need the same hash in each process, which the standard library does not promise.
/// A CRC would not do either: it is linear, so `a1`, `a2`, `b1` and `b2` would cancel out.
fn hash_of<T>(map: &Map<T>, key: &[u8]) -> u64 {
    let mix = |hash: u64, byte: &u8| SeededRandom::new(hash ^ u64::from(*byte)).next();
    // With a start of 0, the empty key would leave no trace in a digest.
    key.iter().skip(map.parts().1.len()).fold(1, mix)
}

impl ExistingEntries {
    fn new(entries: Vec<KeyValue>, revision: Revision) -> Self {
        Self { entries: entries.into_iter(), pages: None, revision, has_begun: false }
    }
}

/// Waits through an outage, as the watch does.
async fn group_of(client: &Client) -> Result<u128> {
    let status = || client.status().into_future();
    Ok(repeat_while(client, Repeats::Silent, Error::is_retryable, status).await?.group)
}

impl fmt::Display for MapCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}-{:08x}-{:016x}", self.fingerprint, self.map, self.next)
    }
}

impl FromStr for MapCursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        let parse = || {
            let [fingerprint, map, next] = text.trim().split('-').collect::<Vec<_>>()[..] else {
                return None;
            };
            // A text that was cut off must not stand for an earlier revision.
            if [fingerprint.len(), map.len(), next.len()] != [32, 8, 16] {
                return None;
            }
            Some(Self {
                fingerprint: u128::from_str_radix(fingerprint, 16).ok()?,
                map: u32::from_str_radix(map, 16).ok()?,
                next: u64::from_str_radix(next, 16).ok()?,
            })
        };
        let advice = "the text is no cursor of a map: pass `None` to begin afresh";
        parse().ok_or_else(|| super::bad_option(advice.to_owned()))
    }
}

impl From<MapCursor> for String {
    fn from(cursor: MapCursor) -> Self {
        cursor.to_string()
    }
}

impl TryFrom<String> for MapCursor {
    type Error = Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}
