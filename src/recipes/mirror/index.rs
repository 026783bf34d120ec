//! [`Index`]: finds the entries of a mirror by a value that the program computes.
//!
//! An index is a persistent set of (value, key) pairs, together with the snapshot that it
//! describes. It reaches a newer snapshot by applying the differences between the two.
//!
//! Invariant: each answer is that of one snapshot, which is never older than the mirror's.

use super::Mirror;
use super::snapshot::{PersistentMap, SharedKey, Snapshot};
use super::updates::SnapshotFollower;
use crate::client::{Client, MapEntry};
use crate::util::poison::IgnorePoison;
use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, Weak};

/// A secondary index, which finds the entries of a [`Mirror`] by a value of type `K`. Made by
/// [`Mirror::index`].
///
/// Reads never wait, and are at least as new as those of the mirror. Entries come in the order of
/// their index values, and then of their keys. Clones share the index, and keep the mirror open.
/// An entry whose value is no `T` has no index value. [`Snapshot::unreadable`] lists those entries.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Tenant {
///     worker: String,
/// }
///
/// let tenants = client.map::<Tenant>("tenants/");
/// let view = tenants.mirror().await?;
/// let by_worker = view.index(|tenant| tenant.worker.clone());
///
/// let revision = tenants.put("acme", &Tenant { worker: "w1".into() }).await?;
/// view.wait_for(revision).await?;
/// assert_eq!(by_worker.get("w1")[0].key, "acme");
/// # Ok(()) }
/// ```
pub struct Index<K: Ord, T> {
    mirror: Mirror<T>,
    shared: Arc<SharedIndex<K, T>>,
}

type IndexValues<K, T> = Box<dyn Fn(&T) -> Vec<K> + Send + Sync>;

struct SharedIndex<K: Ord, T> {
    values: IndexValues<K, T>,
    client: Client,
    /// Locked only to clone or to swap the version.
    newest: Mutex<IndexVersion<K, T>>,
}

struct IndexVersion<K: Ord, T> {
    pairs: PersistentMap<(Arc<K>, SharedKey), ()>,
    snapshot: Snapshot<T>,
}

impl<T: Send + Sync + 'static> Mirror<T> {
    /// Returns an index by the result of `value`, which the mirror keeps current. [`Index`] has an
    /// example.
    ///
    /// `value` must depend only on the entry, and not on a clock or a setting. If it panics, the
    /// index lacks that entry. This call computes it for all entries, so make the index once, at
    /// the start.
    #[must_use]
    pub fn index<K>(&self, value: impl Fn(&T) -> K + Send + Sync + 'static) -> Index<K, T>
    where
        K: Ord + Send + Sync + 'static,
    {
        self.multi_index(move |entry| [value(entry)])
    }

    /// Returns an index like [`index`](Self::index), for entries that have no value or several.
    /// `values` can return an `Option` or a `Vec`, for example.
    #[must_use]
    pub fn multi_index<I>(
        &self,
        values: impl Fn(&T) -> I + Send + Sync + 'static,
    ) -> Index<I::Item, T>
    where
        I: IntoIterator<Item: Ord + Send + Sync + 'static>,
    {
        let empty = IndexVersion { pairs: PersistentMap::new(), snapshot: Snapshot::default() };
        let shared = Arc::new(SharedIndex {
            values: Box::new(move |entry| values(entry).into_iter().collect()),
            client: self.client.clone(),
            newest: Mutex::new(empty),
        });
        // Build it before the mirror's task knows it, or that task would build it too.
        shared.follow(&self.snapshot());
        let follower: Weak<SharedIndex<_, _>> = Arc::downgrade(&shared);
        let mut indexes = self.indexes.lock().ignore_poison();
        indexes.retain(|index| index.strong_count() > 0);
        indexes.push(follower);
        Index { mirror: self.clone(), shared }
    }
}

impl<K: Ord, T> Index<K, T> {
    /// The entries that have this value.
    #[must_use]
    pub fn get<Q: ToOwned<Owned = K> + ?Sized>(&self, value: &Q) -> Vec<MapEntry<Arc<T>>> {
        self.page(value, None, usize::MAX)
    }

    /// At most `limit` entries that have this value, and whose keys follow the key `after`.
    #[must_use]
    pub fn page<Q: ToOwned<Owned = K> + ?Sized>(
        &self,
        value: &Q,
        after: Option<&str>,
        limit: usize,
    ) -> Vec<MapEntry<Arc<T>>> {
        let version = self.current();
        let keys = version.keys_of(value.to_owned(), after);
        keys.filter_map(|key| version.snapshot.entry(&key.0).ok()?).take(limit).collect()
    }

    /// The number of entries that have this value. It visits each of them.
    #[must_use]
    pub fn count<Q: ToOwned<Owned = K> + ?Sized>(&self, value: &Q) -> usize {
        self.current().keys_of(value.to_owned(), None).count()
    }

    /// The entries whose values lie in a range. An entry comes once for each such value.
    #[must_use]
    pub fn range(&self, values: impl RangeBounds<K>) -> Vec<MapEntry<Arc<T>>>
    where
        K: Clone,
    {
        let version = self.current();
        let start = match values.start_bound() {
            Bound::Included(value) | Bound::Excluded(value) => {
                Bound::Included((Arc::new(value.clone()), SharedKey::default()))
            }
            Bound::Unbounded => Bound::Unbounded,
        };
        let pairs = version.pairs.range((start, Bound::Unbounded)).map(|(pair, ())| pair);
        let pairs = pairs.skip_while(|(value, _)| values.start_bound() == Bound::Excluded(value));
        let pairs = pairs.take_while(|(value, _)| values.contains(&**value));
        pairs.filter_map(|(_, key)| version.snapshot.entry(&key.0).ok()?).collect()
    }

    /// The mirror's task is normally ahead. It only misses a change while the index is being made.
    fn current(&self) -> IndexVersion<K, T> {
        self.shared.reach(&self.mirror.snapshot())
    }
}

impl<K: Ord, T> SharedIndex<K, T> {
    /// Returns a version that describes `snapshot`, or a newer one.
    fn reach(&self, snapshot: &Snapshot<T>) -> IndexVersion<K, T> {
        let mut version = self.newest.lock().ignore_poison().clone();
        if version.snapshot.generation >= snapshot.generation {
            return version;
        }
        let earlier = std::mem::replace(&mut version.snapshot, snapshot.clone());
        snapshot.compare(&earlier, |key, old, new| {
            // An unreadable entry has no index values.
            let [old, new] = [old, new].map(|entry| self.values_of(key, entry.unwrap_or_default()));
            if old != new {
                old.into_iter().for_each(|value| version.remove(value, key));
                new.into_iter().for_each(|value| version.insert(value, key));
            }
        });
        // The replaced version is dropped after the lock is released.
        let mut replaced = version.clone();
        let mut newest = self.newest.lock().ignore_poison();
        if newest.snapshot.generation < snapshot.generation {
            std::mem::swap(&mut *newest, &mut replaced);
        }
        drop(newest);
        version
    }

    fn values_of(&self, key: &SharedKey, entry: Option<&Arc<T>>) -> Vec<K> {
        let Some(entry) = entry else { return Vec::new() };
        // One odd entry must not end the task that keeps the mirror current.
        catch_unwind(AssertUnwindSafe(|| (self.values)(entry))).unwrap_or_else(|_| {
            let key = key.0.escape_debug();
            self.client.warn("an index lacks an entry for which its function has panicked", key);
            Vec::new()
        })
    }
}

impl<K: Ord + Send + Sync, T: Send + Sync> SnapshotFollower<T> for SharedIndex<K, T> {
    fn follow(&self, snapshot: &Snapshot<T>) {
        self.reach(snapshot);
    }
}

impl<K: Ord, T> IndexVersion<K, T> {
    fn keys_of(&self, value: K, after: Option<&str>) -> impl Iterator<Item = &SharedKey> {
        let value = Arc::new(value);
        let pair = (Arc::clone(&value), SharedKey(Arc::new(after.unwrap_or("").to_owned())));
        let start = if after.is_some() { Bound::Excluded(pair) } else { Bound::Included(pair) };
        let pairs = self.pairs.range((start, Bound::Unbounded));
        pairs.take_while(move |((other, _), ())| *other == value).map(|((_, key), ())| key)
    }

    fn insert(&mut self, value: K, key: &SharedKey) {
        let mut pair = (Arc::new(value), SharedKey::default());
        // Entries with equal values share one copy of the value.
        let first = self.pairs.range(pair.clone()..).next();
        if let Some(((equal, _), ())) = first.filter(|((other, _), ())| *other == pair.0) {
            pair.0 = Arc::clone(equal);
        }
        self.pairs.insert_cow((pair.0, key.clone()), ());
    }

    fn remove(&mut self, value: K, key: &SharedKey) {
        self.pairs.remove_cow(&(Arc::new(value), key.clone()));
    }
}

impl<K: Ord, T> Clone for IndexVersion<K, T> {
    fn clone(&self) -> Self {
        Self { pairs: self.pairs.clone(), snapshot: self.snapshot.clone() }
    }
}

impl<K: Ord, T> Clone for Index<K, T> {
    fn clone(&self) -> Self {
        Self { mirror: self.mirror.clone(), shared: Arc::clone(&self.shared) }
    }
}

impl<K: Ord, T> fmt::Debug for Index<K, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Index").field("mirror", &self.mirror).finish_non_exhaustive()
    }
}
