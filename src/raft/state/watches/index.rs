//! Finds the cursors whose range contains a changed key. A cursor is the key range of one watch, with the watch's
//! position in the history.
//!
//! ```text
//! key jobs/7 ─┬─ keys      jobs/7           one lookup
//!             ├─ prefixes  j, jobs/         one lookup for each length of prefix in the index
//!             └─ others    jobs/ ─ 5..8     the same, by the common prefix of a range's keys; then a comparison
//! ```
//!
//! Invariant: the cost of looking up a key depends on the number of different prefix lengths, and on the ranges that
//! share a prefix with the key. It does not depend on the number of cursors with other ranges.

use crate::api::CursorId;
use crate::types::KeyRange;
use crate::util::erased::Gather;
use crate::util::vec_map::VecMap;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// Identifies a cursor on this member: the number of its stream (one client's set of cursors), and its id in that
/// stream.
pub(super) type Waiter = (u64, CursorId);

#[derive(Debug, Default)]
pub(super) struct WatchIndex {
    keys: HashMap<Bytes, Waiters>,
    prefixes: ByPrefix<Waiters>,
    others: ByPrefix<BTreeMap<Waiter, KeyRange>>,
}

impl WatchIndex {
    pub(super) fn add(&mut self, waiter: Waiter, range: &KeyRange) {
        match RangeKind::of(range) {
            RangeKind::Key(key) => self.keys.entry(key.clone()).or_default().add(waiter),
            RangeKind::Prefix(prefix) => self.prefixes.entry(prefix).add(waiter),
            RangeKind::Other(common) => {
                self.others.entry(&common).insert(waiter, range.clone());
            }
        }
    }

    pub(super) fn remove(&mut self, waiter: Waiter, range: &KeyRange) {
        match RangeKind::of(range) {
            RangeKind::Key(key) => {
                if self.keys.get_mut(key).is_some_and(|waiters| waiters.remove(waiter)) {
                    self.keys.remove(key);
                }
            }
            RangeKind::Prefix(prefix) => self.prefixes.change(prefix, |it| it.remove(waiter)),
            RangeKind::Other(common) => self.others.change(&common, |ranges| {
                ranges.remove(&waiter);
                ranges.is_empty()
            }),
        }
    }

    /// Calls `wake` with each cursor whose range contains `key`.
    pub(super) fn for_each(&self, key: &[u8], mut wake: impl FnMut(Waiter)) {
        self.keys.get(key).into_iter().for_each(|waiters| waiters.for_each(&mut wake));
        self.prefixes.of(key).for_each(|waiters| waiters.for_each(&mut wake));
        let others = self.candidates(key).filter(|(_, range)| range.contains(key));
        others.for_each(|(waiter, _)| wake(*waiter));
    }

    /// The ranges in `others` that may contain `key`, because `key` begins with their common prefix.
    fn candidates<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = (&'a Waiter, &'a KeyRange)> {
        self.others.of(key).flatten()
    }
}

/// The part of the index that a range belongs to.
enum RangeKind<'a> {
    Key(&'a Bytes),
    Prefix(&'a Bytes),
    /// Any other range, with the common prefix of all its keys.
    Other(Bytes),
}

impl<'a> RangeKind<'a> {
    fn of(range: &'a KeyRange) -> Self {
        if let Some(key) = range.as_key() {
            return Self::Key(key);
        }
        let start = &range.start;
        if *range == KeyRange::prefix(start) {
            return Self::Prefix(start);
        }
        // All keys of the range begin with the common prefix of its two bounds. A range without an end has no common
        // prefix.
        let end = range.end.as_deref().unwrap_or_default();
        let common = start.iter().zip(end).take_while(|(start, end)| start == end).count();
        Self::Other(start.slice(..common))
    }
}

/// A map from prefixes to values. For a given key, it finds the values of all prefixes of that key.
#[derive(Debug)]
struct ByPrefix<T> {
    entries: HashMap<Bytes, T>,
    /// The number of entries for each length of prefix.
    lengths: VecMap<usize, usize>,
}

impl<T> Default for ByPrefix<T> {
    fn default() -> Self {
        Self { entries: HashMap::new(), lengths: VecMap::new() }
    }
}

impl<T: Default> ByPrefix<T> {
    fn entry(&mut self, prefix: &Bytes) -> &mut T {
        self.entries.entry(prefix.clone()).or_insert_with(|| {
            *self.lengths.get_or_default(prefix.len()) += 1;
            T::default()
        })
    }

    /// Changes an entry, and removes it if `change` returns true.
    fn change(&mut self, prefix: &Bytes, change: impl FnOnce(&mut T) -> bool) {
        if self.entries.get_mut(prefix).is_some_and(change) {
            self.entries.remove(prefix);
            if let Some(count) = self.lengths.get_mut(&prefix.len()) {
                *count -= 1;
                if *count == 0 {
                    self.lengths.remove(&prefix.len());
                }
            }
        }
    }

    fn of<'a>(&'a self, key: &'a [u8]) -> impl Iterator<Item = &'a T> {
        let lengths = self.lengths.keys().copied().take_while(|length| *length <= key.len());
        lengths.filter_map(|length| self.entries.get(&key[..length]))
    }
}

/// The cursors of one key or prefix. Usually there is only one cursor, which is stored without an allocation.
#[derive(Debug)]
enum Waiters {
    One(Waiter),
    Many(BTreeSet<Waiter>),
}

impl Default for Waiters {
    fn default() -> Self {
        Self::Many(BTreeSet::new())
    }
}

impl Waiters {
    fn add(&mut self, waiter: Waiter) {
        match self {
            Self::One(one) if *one == waiter => {}
            Self::One(one) => *self = Self::Many([*one, waiter].gather()),
            Self::Many(many) if many.is_empty() => *self = Self::One(waiter),
            Self::Many(many) => drop(many.insert(waiter)),
        }
    }

    /// Removes a cursor. Returns whether none is left.
    fn remove(&mut self, waiter: Waiter) -> bool {
        match self {
            Self::One(one) => *one == waiter,
            Self::Many(many) => {
                many.remove(&waiter);
                many.is_empty()
            }
        }
    }

    fn for_each(&self, mut wake: impl FnMut(Waiter)) {
        match self {
            Self::One(one) => wake(*one),
            Self::Many(many) => many.iter().for_each(|waiter| wake(*waiter)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    impl<T> ByPrefix<T> {
        fn is_empty(&self) -> bool {
            self.entries.is_empty() && self.lengths.is_empty()
        }
    }

    impl WatchIndex {
        pub(crate) fn is_empty(&self) -> bool {
            self.keys.is_empty() && self.prefixes.is_empty() && self.others.is_empty()
        }

        /// The largest number of cursors for one key or prefix.
        pub(crate) fn largest(&self) -> usize {
            let count = |waiters: &Waiters| match waiters {
                Waiters::One(_) => 1,
                Waiters::Many(many) => many.len(),
            };
            self.keys.values().chain(self.prefixes.entries.values()).map(count).max().unwrap_or(0)
        }
    }

    fn woken(index: &WatchIndex, key: &[u8]) -> Vec<u64> {
        let mut woken = Vec::new();
        index.for_each(key, |(_, id)| woken.push(id.0));
        woken.sort_unstable();
        woken
    }

    /// The index holds 50,000 adjacent ranges. A lookup must check fewer than 100 of them.
    #[test]
    fn a_lookup_among_many_adjacent_watch_ranges_checks_only_a_few_of_them() {
        let mut index = WatchIndex::default();
        let key = |number: u64| Bytes::from(format!("jobs/{number:06}"));
        for number in (0..100_000).step_by(2) {
            index.add((1, CursorId(number)), &KeyRange::from(key(number)..key(number + 2)));
        }
        for number in [0, 1, 47_110, 99_999] {
            assert_eq!(woken(&index, &key(number)), [number / 2 * 2]);
            let compared = index.candidates(&key(number)).count();
            assert!(compared < 100, "{compared} ranges");
        }
    }

    fn ranges() -> impl Strategy<Value = KeyRange> {
        let key = || proptest::collection::vec(0u8..3, 0..4).prop_map(Bytes::from);
        prop_oneof![
            key().prop_map(KeyRange::key),
            key().prop_map(KeyRange::prefix),
            (key(), key()).prop_map(|(start, end)| KeyRange::from(start..end)),
            key().prop_map(|start| KeyRange::from(start..)),
        ]
    }

    proptest! {
        /// Exactly the cursors whose range contains the key are woken, once each. The index is empty after all cursors
        /// are removed.
        #[test]
        fn exactly_the_cursors_whose_range_contains_the_key_are_woken(
            ranges in proptest::collection::vec(ranges(), 0..20),
            removed in proptest::collection::vec(any::<bool>(), 20),
            keys in proptest::collection::vec(proptest::collection::vec(0u8..3, 0..4), 1..20),
        ) {
            let mut index = WatchIndex::default();
            let waiter = |number: usize| (1, CursorId(number as u64));
            ranges.iter().enumerate().for_each(|(number, it)| index.add(waiter(number), it));
            let all = || ranges.iter().enumerate();
            all().filter(|(at, _)| removed[*at]).for_each(|(at, it)| index.remove(waiter(at), it));
            for key in keys {
                let expected = all().filter(|(at, it)| !removed[*at] && it.contains(&key));
                let expected: Vec<u64> = expected.map(|(number, _)| number as u64).collect();
                prop_assert_eq!(woken(&index, &key), expected);
            }
            all().for_each(|(number, range)| index.remove(waiter(number), range));
            prop_assert!(index.is_empty());
        }
    }
}
