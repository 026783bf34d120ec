//! [`Snapshot`]: the entries of a mirror at one revision, and the differences between two of them.
//!
//! The entries are a persistent tree. A change copies one path of it, and shares all other nodes
//! with the earlier snapshots. So a comparison skips each subtree that two snapshots share.

use crate::client::MapEntry;
use crate::error::{Error, Result};
use crate::types::{Moment, Revision};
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
    /// `None` if the value is no `T`. A `Result` would make each entry of the mirror larger.
    pub(super) value: Option<Arc<T>>,
    pub(super) revision: Revision,
    pub(super) deadline: Option<Moment>,
}

impl<T> Clone for MirroredValue<T> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), ..*self }
    }
}

impl<T> MirroredValue<T> {
    fn is_same_write(&self, other: &Self) -> bool {
        match (&self.value, &other.value) {
            (Some(one), Some(other)) => Arc::ptr_eq(one, other),
            (None, None) => self.revision == other.revision,
            _ => false,
        }
    }
}

/// An immutable view of the entries of a [`Mirror`](super::Mirror) at one revision, in the order of
/// their keys.
///
/// It never changes. Taking, cloning or holding it copies no entry, and delays nothing.
///
/// A read of one key fails if its value is no `T`. The iterators and serde, which writes a map, have
/// only the readable entries, and [`unreadable`](Self::unreadable) has the others.
pub struct Snapshot<T> {
    pub(super) entries: PersistentMap<SharedKey, MirroredValue<T>>,
    /// The error of each key that has no value in `entries`.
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
    /// The earlier value, `None` if the entry is new, or the error if it was no `T`.
    pub old: Result<Option<Arc<T>>>,
    /// The present value, `None` if the entry is gone, or the error if it is no `T`.
    pub new: Result<Option<Arc<T>>>,
}

impl<T> Snapshot<T> {
    /// The value of a key, or `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// [`WrongType`](crate::Reason::WrongType) if the value is no `T`.
    pub fn get(&self, key: &str) -> Result<Option<&Arc<T>>> {
        self.entries.get(key).map(|stored| self.value_of(key, stored)).transpose()
    }

    /// The value of a key as from [`get`](Self::get), together with the revision of its last write.
    ///
    /// # Errors
    ///
    /// As for `get`.
    pub fn entry(&self, key: &str) -> Result<Option<MapEntry<Arc<T>>>> {
        let Some(stored) = self.entries.get(key) else { return Ok(None) };
        let value = Arc::clone(self.value_of(key, stored)?);
        let expires_at = stored.deadline.map(Moment::system_time);
        Ok(Some(MapEntry { key: key.to_owned(), value, revision: stored.revision, expires_at }))
    }

    /// Whether the key exists, also with a value that is no `T`.
    #[must_use]
    pub fn contains_key(&self, key: &str) -> bool {
        self.entries.get(key).is_some()
    }

    /// The number of readable entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len() - self.unreadable.len()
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

    /// The readable keys and values.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&String, &Arc<T>)> {
        self.range(..)
    }

    /// The keys of the readable entries.
    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &String> {
        self.iter().map(|(key, _)| key)
    }

    /// The readable values.
    pub fn values(&self) -> impl DoubleEndedIterator<Item = &Arc<T>> {
        self.iter().map(|(_, value)| value)
    }

    /// The readable keys and values of a range, such as `"a".."m"`.
    pub fn range<'a>(
        &'a self,
        keys: impl RangeBounds<&'a str>,
    ) -> impl DoubleEndedIterator<Item = (&'a String, &'a Arc<T>)> {
        let bounds: (Bound<&str>, Bound<&str>) =
            (keys.start_bound().cloned(), keys.end_bound().cloned());
        let entries = self.entries.range::<str, _>(bounds);
        entries.filter_map(|(key, stored)| Some((&*key.0, stored.value.as_ref()?)))
    }

    /// The keys whose values are no `T`, each with the error. This visits no other entry.
    pub fn unreadable(&self) -> impl Iterator<Item = (&String, &Error)> {
        self.unreadable.into_iter().map(|(key, error)| (&*key.0, error))
    }

    fn value_of<'a>(&'a self, key: &str, stored: &'a MirroredValue<T>) -> Result<&'a Arc<T>> {
        stored.value.as_ref().ok_or_else(|| self.error_of(key))
    }

    #[cold]
    fn error_of(&self, key: &str) -> Error {
        self.unreadable.get(key).expect("an entry without a value is stored with its error").clone()
    }

    /// Calls `visit` with the old and the new value of each key that differs, in key order.
    pub(super) fn compare(
        &self,
        earlier: &Self,
        mut visit: impl FnMut(&SharedKey, Result<Option<&Arc<T>>>, Result<Option<&Arc<T>>>),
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
            let (key, old, new) =
                match (old.pop_if(|_| order.is_le()), new.pop_if(|_| order.is_ge())) {
                    (Some(Entry(_, old)), Some(Entry(_, new))) if old.is_same_write(new) => {
                        continue;
                    }
                    (Some(Entry(_, old)), Some(Entry(key, new))) => (key, Some(old), Some(new)),
                    (Some(Entry(key, old)), _) => (key, Some(old), None),
                    (_, Some(Entry(key, new))) => (key, None, Some(new)),
                    _ => continue,
                };
            let old = old.map(|stored| earlier.value_of(&key.0, stored)).transpose();
            visit(key, old, new.map(|stored| self.value_of(&key.0, stored)).transpose());
        }
    }
}

/// An item of the stack of a traversal in key order. The lowest keys are on top.
enum Unvisited<'a, T> {
    Subtree(NodeRef<'a, SharedKey, MirroredValue<T>, NODE_ENTRIES>),
    Entry(&'a SharedKey, &'a MirroredValue<T>),
}

/// If a subtree is on top, replaces it by its parts.
fn open_subtree<T>(stack: &mut Vec<Unvisited<'_, T>>) {
    let top = stack.pop_if(|top| matches!(top, Unvisited::Subtree(_)));
    let Some(Unvisited::Subtree(node)) = top else { return };
    stack.extend(node.right().map(Unvisited::Subtree));
    let first = stack.len();
    stack.extend(node.pairs().map(|(key, stored)| Unvisited::Entry(key, stored)));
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
        self.get(key).expect("the entry is unreadable").expect("the snapshot lacks the key")
    }
}

/// Compares the readable keys and values, and the unreadable keys.
impl<T: PartialEq> PartialEq for Snapshot<T> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
            && self.unreadable().map(|(key, _)| key).eq(other.unreadable().map(|(key, _)| key))
    }
}

impl<T: fmt::Debug> fmt::Debug for Snapshot<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).entries(self.unreadable()).finish()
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
