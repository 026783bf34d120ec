//! [`Snapshot`]: the entries of a mirror at one revision, and the differences between two of them.
//!
//! The entries are a persistent tree. A change copies one path of it, and shares all other nodes
//! with the earlier snapshots. So a comparison skips each subtree that two snapshots share.

use crate::client::MapEntry;
use crate::error::Error;
use crate::types::Revision;
use immutable_chunkmap::map::NodeRef;
use serde::{Serialize, Serializer};
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

/// The most entries in one node. A change copies a node, and each node costs about 100 bytes.
const NODE_ENTRIES: usize = 16;

pub(super) type PersistentMap<K, V> = immutable_chunkmap::map::Map<K, V, NODE_ENTRIES>;

/// A key that the snapshots and the indexes of a mirror share.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SharedKey(pub(super) Arc<String>);

impl Borrow<str> for SharedKey {
    fn borrow(&self) -> &str {
        &self.0
    }
}

pub(super) struct MirroredValue<T> {
    pub(super) value: Arc<T>,
    pub(super) revision: Revision,
}

impl<T> Clone for MirroredValue<T> {
    fn clone(&self) -> Self {
        Self { value: Arc::clone(&self.value), revision: self.revision }
    }
}

/// The entries of a [`Mirror`](super::Mirror) at one revision, in the order of their keys.
///
/// It never changes. Taking, cloning or holding it copies no entry, and delays nothing. serde
/// writes it as a map.
pub struct Snapshot<T> {
    pub(super) entries: PersistentMap<SharedKey, MirroredValue<T>>,
    pub(super) unreadable: PersistentMap<SharedKey, Error>,
    pub(super) revision: Revision,
    /// Counts the changes of the mirror. Unlike the revision, it also rises through a restore.
    pub(super) generation: u64,
}

/// An entry that differs between two snapshots.
/// Returned by [`Mirror::changes_since`](super::Mirror::changes_since).
#[derive(Debug)]
#[non_exhaustive]
pub struct Difference<T> {
    /// The key, without the prefix of the mirror.
    pub key: String,
    /// The earlier value, or `None` if the entry is new.
    pub old: Option<Arc<T>>,
    /// The present value, or `None` if the entry is gone or no longer readable.
    pub new: Option<Arc<T>>,
}

impl<T> Snapshot<T> {
    /// The value of a key.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&Arc<T>> {
        self.entries.get(key).map(|stored| &stored.value)
    }

    /// Like [`get`](Self::get), with the revision of the entry.
    #[must_use]
    pub fn entry(&self, key: &str) -> Option<MapEntry<Arc<T>>> {
        let MirroredValue { value, revision } = self.entries.get(key)?.clone();
        Some(MapEntry { key: key.to_owned(), value, revision })
    }

    /// Whether the key has a readable value.
    #[must_use]
    pub fn contains_key(&self, key: &str) -> bool {
        self.get(key).is_some()
    }

    /// The number of readable entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there is no readable entry.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The revision whose entries these are.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// The keys and values.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&String, &Arc<T>)> {
        self.range(..)
    }

    /// The keys.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &String> {
        self.iter().map(|(key, _)| key)
    }

    /// The values.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Arc<T>> {
        self.iter().map(|(_, value)| value)
    }

    /// The keys and values of a range, such as `"a".."m"`.
    pub fn range<'a>(
        &'a self,
        keys: impl RangeBounds<&'a str>,
    ) -> impl DoubleEndedIterator<Item = (&'a String, &'a Arc<T>)> {
        let bounds: (Bound<&str>, Bound<&str>) =
            (keys.start_bound().cloned(), keys.end_bound().cloned());
        self.entries.range::<str, _>(bounds).map(|(key, stored)| (&*key.0, &stored.value))
    }

    /// The keys whose values are no `T`, each with the reason. All other methods leave them out.
    pub fn unreadable(&self) -> impl Iterator<Item = (&String, &Error)> {
        self.unreadable.into_iter().map(|(key, error)| (&*key.0, error))
    }

    /// Calls `visit` with the old and the new value of each key that differs, in key order.
    pub(super) fn compare(
        &self,
        earlier: &Self,
        mut visit: impl FnMut(&SharedKey, Option<&Arc<T>>, Option<&Arc<T>>),
    ) {
        use Unvisited::{Entry, Subtree};
        let mut old = Vec::from_iter(earlier.entries.root().map(Subtree));
        let mut new = Vec::from_iter(self.entries.root().map(Subtree));
        loop {
            let order = match (old.last(), new.last()) {
                (None, None) => return,
                (Some(Subtree(one)), Some(Subtree(other)))
                    if one.identity() == other.identity() =>
                {
                    old.pop();
                    new.pop();
                    continue;
                }
                (Some(Subtree(_)), _) | (_, Some(Subtree(_))) => {
                    open_subtree(&mut old);
                    open_subtree(&mut new);
                    continue;
                }
                // Most pairs are the same entry. Comparing their texts would miss the cache.
                (Some(Entry(one, _)), Some(Entry(other, _))) if Arc::ptr_eq(&one.0, &other.0) => {
                    Ordering::Equal
                }
                (Some(Entry(one, _)), Some(Entry(other, _))) => one.cmp(other),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
            };
            match (old.pop_if(|_| order.is_le()), new.pop_if(|_| order.is_ge())) {
                (Some(Entry(_, old)), Some(Entry(_, new))) if Arc::ptr_eq(old, new) => {}
                (Some(Entry(_, old)), Some(Entry(key, new))) => visit(key, Some(old), Some(new)),
                (Some(Entry(key, old)), _) => visit(key, Some(old), None),
                (_, Some(Entry(key, new))) => visit(key, None, Some(new)),
                _ => {}
            }
        }
    }
}

/// An item of the stack of a traversal in key order. The lowest keys are on top.
enum Unvisited<'a, T> {
    Subtree(NodeRef<'a, SharedKey, MirroredValue<T>, NODE_ENTRIES>),
    Entry(&'a SharedKey, &'a Arc<T>),
}

/// If a subtree is on top, replaces it by its parts.
fn open_subtree<T>(stack: &mut Vec<Unvisited<'_, T>>) {
    let top = stack.pop_if(|top| matches!(top, Unvisited::Subtree(_)));
    let Some(Unvisited::Subtree(node)) = top else { return };
    stack.extend(node.right().map(Unvisited::Subtree));
    let first = stack.len();
    stack.extend(node.pairs().map(|(key, stored)| Unvisited::Entry(key, &stored.value)));
    stack[first..].reverse();
    stack.extend(node.left().map(Unvisited::Subtree));
}

/// A snapshot without entries, from which each entry of a mirror is a change.
impl<T> Default for Snapshot<T> {
    fn default() -> Self {
        let (entries, unreadable) = Default::default();
        Self { entries, unreadable, revision: Revision::from(0), generation: 0 }
    }
}

impl<T> Clone for Snapshot<T> {
    fn clone(&self) -> Self {
        Self { entries: self.entries.clone(), unreadable: self.unreadable.clone(), ..*self }
    }
}

impl<T> std::ops::Index<&str> for Snapshot<T> {
    type Output = Arc<T>;

    fn index(&self, key: &str) -> &Arc<T> {
        self.get(key).expect("the snapshot lacks the key")
    }
}

/// Compares the readable keys and values.
impl<T: PartialEq> PartialEq for Snapshot<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: fmt::Debug> fmt::Debug for Snapshot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<T: Serialize> Serialize for Snapshot<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeMap;
        let mut map = serializer.serialize_map(Some(self.len()))?;
        self.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.end()
    }
}
