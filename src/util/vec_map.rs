//! An ordered map and an ordered set in sorted vectors, for collections that stay small.
//!
//! Each pair of key and value types in a `BTreeMap` makes the compiler emit about a hundred
//! functions, in each service that links quorate. A [`VecMap`] needs a fifth of that.
//!
//! An insertion or a removal moves all later entries. That takes microseconds with 10,000 entries.
//! A collection that can grow further, such as one of keys, leases or watches, is a `BTreeMap`.
//!
//! The methods behave like those of `BTreeMap` and `BTreeSet`.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::{Deref, Index};
use std::{fmt, slice, vec};

/// Invariant: `keys` ascends without duplicates, and `values` has the same length.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct VecMap<K, V> {
    // With two vectors, all maps that have one type of keys share the code for the keys.
    keys: Vec<K>,
    values: Vec<V>,
}

/// The position of `key`, or else the position at which it has to be inserted.
fn search<K: Borrow<Q>, Q: Ord + ?Sized>(keys: &[K], key: &Q) -> Result<usize, usize> {
    let mut low = 0;
    let mut high = keys.len();
    while low < high {
        let middle = low.midpoint(high);
        match keys[middle].borrow().cmp(key) {
            Ordering::Less => low = middle + 1,
            Ordering::Equal => return Ok(middle),
            Ordering::Greater => high = middle,
        }
    }
    Err(low)
}

impl<K, V> VecMap<K, V> {
    pub(crate) const fn new() -> Self {
        Self { keys: Vec::new(), values: Vec::new() }
    }

    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        self.keys.clear();
        self.values.clear();
    }

    pub(crate) fn iter(&self) -> Pairs<slice::Iter<'_, K>, slice::Iter<'_, V>> {
        Pairs { keys: self.keys.iter(), values: self.values.iter() }
    }

    pub(crate) fn iter_mut(&mut self) -> Pairs<slice::Iter<'_, K>, slice::IterMut<'_, V>> {
        Pairs { keys: self.keys.iter(), values: self.values.iter_mut() }
    }

    pub(crate) fn keys(&self) -> slice::Iter<'_, K> {
        self.keys.iter()
    }

    pub(crate) fn values(&self) -> slice::Iter<'_, V> {
        self.values.iter()
    }

    pub(crate) fn values_mut(&mut self) -> slice::IterMut<'_, V> {
        self.values.iter_mut()
    }

    pub(crate) fn pop_first(&mut self) -> Option<(K, V)> {
        if self.is_empty() {
            return None;
        }
        Some((self.keys.remove(0), self.values.remove(0)))
    }

    pub(crate) fn retain(&mut self, mut keeps: impl FnMut(&K, &mut V) -> bool) {
        // If `keeps` panics, the map stays as it was.
        let mut verdicts = Vec::new();
        for (key, value) in self.iter_mut() {
            verdicts.push(keeps(key, value));
        }
        retain_marked(&mut self.keys, &verdicts);
        retain_marked(&mut self.values, &verdicts);
    }
}

/// Keeps the items that have `true` at their position in `marks`.
fn retain_marked<T>(items: &mut Vec<T>, marks: &[bool]) {
    let mut kept = 0;
    for (position, is_kept) in marks.iter().enumerate() {
        if *is_kept {
            items.swap(kept, position);
            kept += 1;
        }
    }
    items.truncate(kept);
}

impl<K: Ord, V> VecMap<K, V> {
    pub(crate) fn contains_key<Q: Ord + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        search(&self.keys, key).is_ok()
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let position = search(&self.keys, key).ok()?;
        Some(&self.values[position])
    }

    pub(crate) fn get_key_value<Q: Ord + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        let position = search(&self.keys, key).ok()?;
        Some((&self.keys[position], &self.values[position]))
    }

    /// Like `range(..key)` of a `BTreeMap`.
    pub(crate) fn before(&self, key: &K) -> Pairs<slice::Iter<'_, K>, slice::Iter<'_, V>> {
        let (Ok(end) | Err(end)) = search(&self.keys, key);
        Pairs { keys: self.keys[..end].iter(), values: self.values[..end].iter() }
    }

    pub(crate) fn get_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<&mut V>
    where
        K: Borrow<Q>,
    {
        let position = search(&self.keys, key).ok()?;
        Some(&mut self.values[position])
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let position = search(&self.keys, key).ok()?;
        self.keys.remove(position);
        Some(self.values.remove(position))
    }

    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        match search(&self.keys, &key) {
            Ok(position) => Some(std::mem::replace(&mut self.values[position], value)),
            Err(position) => {
                self.keys.insert(position, key);
                self.values.insert(position, value);
                None
            }
        }
    }

    /// Like `entry(key).or_insert_with(make)` of a `BTreeMap`.
    pub(crate) fn get_or_insert_with(&mut self, key: K, make: impl FnOnce() -> V) -> &mut V {
        let position = match search(&self.keys, &key) {
            Ok(position) => position,
            Err(position) => {
                self.values.insert(position, make());
                self.keys.insert(position, key);
                position
            }
        };
        &mut self.values[position]
    }

    /// Like `entry(key).or_default()` of a `BTreeMap`.
    pub(crate) fn get_or_default(&mut self, key: K) -> &mut V
    where
        V: Default,
    {
        self.get_or_insert_with(key, V::default)
    }
}

impl<K, V> Default for VecMap<K, V> {
    fn default() -> Self {
        Self::new()
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for VecMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self).finish()
    }
}

impl<K: Ord, V> Index<&K> for VecMap<K, V> {
    type Output = V;

    fn index(&self, key: &K) -> &V {
        self.get(key).expect("the caller has inserted the key")
    }
}

impl<K: Ord, V> Extend<(K, V)> for VecMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord, V> FromIterator<(K, V)> for VecMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::new();
        map.extend(entries);
        map
    }
}

impl<K, V> IntoIterator for VecMap<K, V> {
    type Item = (K, V);
    type IntoIter = Pairs<vec::IntoIter<K>, vec::IntoIter<V>>;

    fn into_iter(self) -> Self::IntoIter {
        Pairs { keys: self.keys.into_iter(), values: self.values.into_iter() }
    }
}

impl<'a, K, V> IntoIterator for &'a VecMap<K, V> {
    type Item = (&'a K, &'a V);
    type IntoIter = Pairs<slice::Iter<'a, K>, slice::Iter<'a, V>>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// The entries of a [`VecMap`], in the order of their keys. `Zip` would need much more code.
#[derive(Clone)]
pub(crate) struct Pairs<Keys, Values> {
    keys: Keys,
    values: Values,
}

impl<Keys: Iterator, Values: Iterator> Iterator for Pairs<Keys, Values> {
    type Item = (Keys::Item, Values::Item);

    fn next(&mut self) -> Option<Self::Item> {
        match (self.keys.next(), self.values.next()) {
            (Some(key), Some(value)) => Some((key, value)),
            _ => None,
        }
    }
}

impl<Keys: DoubleEndedIterator, Values: DoubleEndedIterator> DoubleEndedIterator
    for Pairs<Keys, Values>
{
    fn next_back(&mut self) -> Option<Self::Item> {
        match (self.keys.next_back(), self.values.next_back()) {
            (Some(key), Some(value)) => Some((key, value)),
            _ => None,
        }
    }
}

/// Invariant: the items ascend without duplicates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct VecSet<T>(Vec<T>);

impl<T: Ord> VecSet<T> {
    pub(crate) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(crate) fn contains(&self, item: &T) -> bool {
        search(&self.0, item).is_ok()
    }

    /// Returns whether the item is new.
    pub(crate) fn insert(&mut self, item: T) -> bool {
        let Err(position) = search(&self.0, &item) else { return false };
        self.0.insert(position, item);
        true
    }

    /// Returns whether the set had the item.
    pub(crate) fn remove(&mut self, item: &T) -> bool {
        let Ok(position) = search(&self.0, item) else { return false };
        self.0.remove(position);
        true
    }

    pub(crate) fn clear(&mut self) {
        self.0.clear();
    }
}

/// A slice gives the length and the items in their order.
impl<T> Deref for VecSet<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T> Default for VecSet<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T: Ord> Extend<T> for VecSet<T> {
    fn extend<I: IntoIterator<Item = T>>(&mut self, items: I) {
        for item in items {
            self.insert(item);
        }
    }
}

impl<T: Ord> FromIterator<T> for VecSet<T> {
    fn from_iter<I: IntoIterator<Item = T>>(items: I) -> Self {
        let mut set = Self::new();
        set.extend(items);
        set
    }
}

impl<T> IntoIterator for VecSet<T> {
    type Item = T;
    type IntoIter = vec::IntoIter<T>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

#[cfg(test)]
mod tests {
    use super::{VecMap, VecSet};
    use proptest::prelude::*;
    use std::collections::{BTreeMap, BTreeSet};

    proptest! {
        #[test]
        fn a_map_gives_the_results_of_a_btree_map(
            first in prop::collection::vec((0..20u8, 0..100u32), 0..30),
            steps in prop::collection::vec((0..5u8, 0..20u8, 0..100u32), 0..100),
        ) {
            let mut map = VecMap::from_iter(first.clone());
            let mut model = BTreeMap::from_iter(first);
            for (operation, key, value) in steps {
                match operation {
                    0 => prop_assert_eq!(map.insert(key, value), model.insert(key, value)),
                    1 => prop_assert_eq!(map.remove(&key), model.remove(&key)),
                    2 => {
                        *map.get_or_default(key) += value;
                        *model.entry(key).or_default() += value;
                    }
                    3 => prop_assert_eq!(map.pop_first(), model.pop_first()),
                    _ => {
                        map.retain(|other, value| u32::from(other ^ key) != *value % 4);
                        model.retain(|other, value| u32::from(other ^ key) != *value % 4);
                    }
                }
                prop_assert_eq!(map.get(&key), model.get(&key));
                prop_assert_eq!(map.get_key_value(&key), model.get_key_value(&key));
                prop_assert!(map.before(&key).rev().eq(model.range(..key).rev()));
                prop_assert_eq!(map.len(), model.len());
                prop_assert!(map.iter().eq(&model), "{map:?} is not {model:?}");
            }
        }

        #[test]
        fn a_set_gives_the_results_of_a_btree_set(
            first in prop::collection::vec(0..20u8, 0..30),
            steps in prop::collection::vec((any::<bool>(), 0..20u8), 0..100),
        ) {
            let mut set = VecSet::from_iter(first.clone());
            let mut model = BTreeSet::from_iter(first);
            for (inserts, item) in steps {
                prop_assert_eq!(set.contains(&item), model.contains(&item));
                if inserts {
                    prop_assert_eq!(set.insert(item), model.insert(item));
                } else {
                    prop_assert_eq!(set.remove(&item), model.remove(&item));
                }
                prop_assert!(set.iter().eq(&model), "{set:?} is not {model:?}");
            }
        }
    }
}
