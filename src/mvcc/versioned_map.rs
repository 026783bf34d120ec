//! An ordered map in memory with one writer and any number of readers, which need no locks.
//!
//! Entries are only added. A version of the map is therefore a count of entries: a reader of version n sees, for each
//! key, the newest among the first n entries.
//!
//! ```text
//! entries   0: b=1   1: a=1   2: b=2   3: b=3           each links to older entries of its key
//! index     hash of the key ──▶ its newest entry        finds a key
//! order     [a b]                                       the keys in order, sorted when a range is read
//!
//! b in version 4: entry 3    b in version 3: entry 3 does not exist yet, so entry 2    b in version 0: none
//! ```
//!
//! An entry has two links: one to the previous entry of its key, and one that can skip many entries of that key. So a
//! reader finds an old entry in a logarithmic number of steps (Myers, An applicative random-access stack, 1983).
//!
//! The storage grows in chunks that never move, so references to entries stay valid.
//!
//! Invariants
//! - Only one thread adds entries. It publishes a version after adding the entries of that version.
//! - An entry is stored before the index refers to it.

use super::hash;
use crate::util::erased::sort_by_key;
use arc_swap::ArcSwap;
use bytes::Bytes;
use std::num::NonZeroU32;
use std::ops::Bound;
use std::sync::atomic::{AtomicU32, AtomicU64, AtomicUsize, Ordering as Memory};
use std::sync::{Arc, OnceLock};

/// The number of entries in a chunk of `ChunkedList`, and the minimum number of slots in a hash table.
const CHUNK: usize = 64;
/// How many sizes of chunk groups and of hash tables there are. Sizes double, so 27 suffice for `u32::MAX` entries.
const DOUBLINGS: usize = 27;

/// The order in which a scan visits keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScanOrder {
    Ascending,
    Descending,
}

impl ScanOrder {
    /// `Less` if the scan reaches `one` first.
    pub(super) fn compare(self, one: &[u8], other: &[u8]) -> std::cmp::Ordering {
        match self {
            Self::Ascending => one.cmp(other),
            Self::Descending => other.cmp(one),
        }
    }
}

/// An append-only ordered map whose older versions stay readable. A newer entry of a key hides its older entries.
#[derive(Debug)]
pub(super) struct VersionedMap<V> {
    entries: ChunkedList<VersionedEntry<V>>,
    index: HashIndex,
    order: ArcSwap<KeyOrder>,
}

#[derive(Debug)]
pub(super) struct VersionedEntry<V> {
    pub(super) key: Bytes,
    pub(super) value: V,
    back: Option<BackLinks>,
    /// The number of the key's newest entry, so that range scans need no lookup. Valid only in the key's first entry.
    newest: AtomicU32,
}

/// Links from an entry to older entries of the same key.
#[derive(Clone, Copy, Debug)]
struct BackLinks {
    /// `first` is the number of the key's first entry, and `before` is the number of its previous entry.
    first: u32,
    before: u32,
    /// The number of an older entry of the key. A search follows this link to skip the entries in between.
    far: u32,
    /// How many older entries the key has.
    count: NonZeroU32,
}

impl<V> VersionedMap<V> {
    /// Creates an empty map, whose hash table has room for `keys` keys. The seed randomizes the hash table, so that
    /// clients cannot choose keys that collide.
    pub(super) fn new(seed: u64, keys: usize) -> Self {
        let entries = ChunkedList::new();
        Self { entries, index: HashIndex::with_capacity(seed, keys), order: ArcSwap::default() }
    }

    /// Creates an empty map with the same seed, and with room for as many keys as this map has.
    pub(super) fn successor(&self) -> Self {
        Self::new(self.seed(), self.keys())
    }

    /// The seed that the map was created with.
    pub(super) fn seed(&self) -> u64 {
        self.index.seed
    }

    /// The number of entries.
    pub(super) fn len(&self) -> u32 {
        self.entries.length.load(Memory::Acquire)
    }

    /// Adds an entry that hides the older ones of its key. Only one thread may call this.
    pub(super) fn put(&self, key: Bytes, value: V) {
        let number = self.len();
        let key_hash = self.index.key_hash(&key);
        let (slot, before) = self.index.slot(&self.entries, key_hash, &key);
        let back = before.map(|before| self.back_to(before));
        self.entries.push(VersionedEntry { key, value, back, newest: number.into() });
        slot.store(pack_slot(key_hash, number), Memory::Release);
        match back.and_then(|back| self.entry(back.first)) {
            Some(first) => first.newest.store(number, Memory::Release),
            None => self.index.grow(),
        }
    }

    /// Computes the back links for a new entry. `before` is the number of the previous entry of its key.
    fn back_to(&self, before: u32) -> BackLinks {
        let back = |number: u32| self.entry(number).and_then(|entry| entry.back);
        let count = |number: u32| back(number).map_or(0, |back| back.count.get());
        // Follow the `far` link of `before`, and then the `far` link of the entry that it leads to. If both links skip
        // equally many entries, the new `far` link gets the second link's target. Otherwise it points to `before`.
        let long_links = back(before).and_then(|first| Some((first.far, back(first.far)?.far)));
        let have_equal_length = |(first, second): &(u32, u32)| {
            count(before) - count(*first) == count(*first) - count(*second)
        };
        let far = long_links.filter(have_equal_length).map_or(before, |(_, second)| second);
        let first = back(before).map_or(before, |back| back.first);
        BackLinks { first, before, far, count: NonZeroU32::MIN.saturating_add(count(before)) }
    }

    /// The entry with this number. Entries are numbered from 0 in the order in which they were added.
    pub(super) fn entry(&self, number: u32) -> Option<&VersionedEntry<V>> {
        self.entries.get(number)
    }

    /// The hash of a key. It is the same in all maps with the same seed.
    pub(super) fn key_hash(&self, key: &[u8]) -> u32 {
        self.index.key_hash(key)
    }

    /// The number of the newest entry of `key`, for a caller that has already computed `key_hash`.
    pub(super) fn newest_hashed(&self, key_hash: u32, key: &[u8]) -> Option<u32> {
        self.index.slot(&self.entries, key_hash, key).1
    }

    /// The hash of each key with the number of its newest entry. Call this only after the last `put`.
    pub(super) fn key_hashes(&self) -> impl Iterator<Item = (u32, u32)> {
        let table = self.index.table(self.index.current.load(Memory::Acquire));
        table.iter().filter_map(|slot| unpack_slot(slot.load(Memory::Acquire)))
    }

    /// The number of keys.
    pub(super) fn keys(&self) -> usize {
        self.index.keys.load(Memory::Acquire) as usize
    }

    /// The number of the newest entry of a key in a version.
    pub(super) fn newest(&self, key: &[u8], version: u32) -> Option<u32> {
        self.in_version(self.newest_hashed(self.key_hash(key), key)?, version)
    }

    /// Searches a key's entries backwards from entry `newest`, and returns the first one that `version` contains.
    fn in_version(&self, newest: u32, version: u32) -> Option<u32> {
        let later = self.oldest(newest, |number, _| number >= version);
        later.map_or(Some(newest), |later| self.before(later))
    }

    /// The previous entry of the same key.
    pub(super) fn before(&self, number: u32) -> Option<u32> {
        Some(self.entry(number)?.back?.before)
    }

    /// Searches the entries of a key backwards from `newest`, and returns the oldest entry for which `holds` is true.
    /// `holds` must be monotonic: if it is true for an entry, it must be true for all newer entries.
    pub(super) fn oldest(&self, newest: u32, holds: impl Fn(u32, &V) -> bool) -> Option<u32> {
        let at = |number: u32| self.entry(number).filter(|entry| holds(number, &entry.value));
        let mut oldest = None;
        let mut next = at(newest).map(|entry| (newest, entry));
        while let Some((number, entry)) = next {
            oldest = Some(number);
            let found = |number: u32| at(number).map(|entry| (number, entry));
            next = entry.back.and_then(|back| found(back.far).or_else(|| found(back.before)));
        }
        oldest
    }

    /// The value of a key in a version.
    pub(super) fn get(&self, key: &[u8], version: u32) -> Option<&V> {
        Some(&self.entry(self.newest(key, version)?)?.value)
    }

    /// Iterates in order over the keys between two bounds, as of `version`. Omits a key if `skips` returns true for the
    /// key's first value and its newest value in `version`.
    pub(super) fn range(
        &self,
        (start, end): (Bound<&[u8]>, Bound<&[u8]>),
        order: ScanOrder,
        version: u32,
        skips: fn(&V, &V) -> bool,
    ) -> Range<'_, V> {
        let version = version.min(self.len());
        let mut range = Range { map: self, order, version, skips, runs: Vec::new() };
        for run in &self.ordered(version).runs {
            let key = |number: &u32| &*self.entries.get(*number).expect("it was sorted").key;
            let begin = run.partition_point(|number| is_before(key(number), start));
            let length = run[begin..].partition_point(|number| !is_behind(key(number), end));
            range.add(Arc::clone(run), begin..begin + length);
        }
        range
    }

    /// All keys in order.
    pub(super) fn all(&self) -> Range<'_, V> {
        self.range((Bound::Unbounded, Bound::Unbounded), ScanOrder::Ascending, u32::MAX, |_, _| {
            false
        })
    }

    /// Returns the keys of `version` in sorted runs, after sorting any keys that are not in a run yet. The result can
    /// also include keys of later versions.
    fn ordered(&self, version: u32) -> Arc<KeyOrder> {
        let now = self.order.load_full();
        let sorted: usize = now.runs.iter().map(|run| run.len()).sum();
        if now.upto >= version || sorted == self.keys() {
            return now;
        }
        let extended = Arc::new(now.extended(self, version));
        // Another reader may have sorted more keys meanwhile. Keep the `KeyOrder` that covers more entries.
        self.order.rcu(|now| Arc::clone(if now.upto > extended.upto { now } else { &extended }));
        extended
    }
}

fn is_before(key: &[u8], start: Bound<&[u8]>) -> bool {
    match start {
        Bound::Unbounded => false,
        Bound::Included(start) => key < start,
        Bound::Excluded(start) => key <= start,
    }
}

fn is_behind(key: &[u8], end: Bound<&[u8]>) -> bool {
    match end {
        Bound::Unbounded => false,
        Bound::Included(end) => key > end,
        Bound::Excluded(end) => key >= end,
    }
}

/// Iterates over a range in key order. For each key, yields the key's first value and its newest entry in `version`.
pub(super) struct Range<'a, V> {
    map: &'a VersionedMap<V>,
    order: ScanOrder,
    version: u32,
    skips: fn(&V, &V) -> bool,
    /// One tuple for each sorted run that has keys left: its next item, the run, and the positions that remain in it.
    runs: Vec<(RangeItem<'a, V>, Arc<[u32]>, Positions)>,
}

type Positions = std::ops::Range<usize>;
type RangeItem<'a, V> = (&'a V, &'a VersionedEntry<V>);

impl<V> Range<'_, V> {
    /// Advances `left` to the next key of `run` that is in `version` and not skipped, and queues the run for merging.
    fn add(&mut self, run: Arc<[u32]>, mut left: Positions) {
        let Self { map, order, version, skips, .. } = *self;
        let item = |at: usize| {
            let first = map.entry(run[at])?;
            // Skip a key that was first added after `version`: that version has no entry for the key.
            let newest = map.entry(map.in_version(first.newest.load(Memory::Acquire), version)?)?;
            (!skips(&first.value, &newest.value)).then_some((&first.value, newest))
        };
        let next = match order {
            ScanOrder::Ascending => left.find_map(item),
            ScanOrder::Descending => left.by_ref().rev().find_map(item),
        };
        self.runs.extend(next.map(|next| (next, run, left)));
    }
}

impl<'a, V> Iterator for Range<'a, V> {
    type Item = RangeItem<'a, V>;

    fn next(&mut self) -> Option<Self::Item> {
        // Each key is in only one run, so there are no duplicates to skip.
        let key = |at: &usize| &self.runs[*at].0.1.key;
        let first =
            (0..self.runs.len()).min_by(|one, two| self.order.compare(key(one), key(two)))?;
        let (item, run, left) = self.runs.swap_remove(first);
        self.add(run, left);
        Some(item)
    }
}

/// The keys in sorted runs. Each run is at most about half as long as the one before it.
#[derive(Debug, Default)]
struct KeyOrder {
    /// `runs` contains the keys of the first `upto` entries of the map.
    upto: u32,
    /// Each run is sorted by key, and represents a key by the number of its first entry.
    runs: Vec<Arc<[u32]>>,
}

impl KeyOrder {
    fn extended<V>(&self, map: &VersionedMap<V>, upto: u32) -> Self {
        let key = |number: &u32| map.entries.get(*number).map(|entry| &*entry.key);
        let mut new: Vec<u32> = (self.upto..upto).filter(|it| map.before(*it).is_none()).collect();
        new.sort_by_cached_key(key);
        let mut runs = self.runs.clone();
        while let Some(last) = runs.pop_if(|last| last.len() <= 2 * new.len()) {
            // The stable sort finds the two sorted parts, and merges them in linear time.
            new.extend_from_slice(&last);
            sort_by_key(&mut new, key);
        }
        if !new.is_empty() {
            runs.push(new.into());
        }
        Self { upto, runs }
    }
}

/// A list that grows in chunks of [`CHUNK`] entries. Entries never move.
#[derive(Debug)]
struct ChunkedList<T> {
    /// The chunks, in groups that are allocated on demand. Group n has 2^n chunks.
    groups: [Slots<Slots<OnceLock<T>>>; DOUBLINGS],
    length: AtomicU32,
}

/// A slice that is allocated at its first use.
type Slots<T> = OnceLock<Box<[T]>>;

fn allocated<T: Default>(slots: &Slots<T>, length: usize) -> &[T] {
    slots.get_or_init(|| std::iter::repeat_with(T::default).take(length).collect())
}

impl<T> ChunkedList<T> {
    fn new() -> Self {
        Self { groups: [const { OnceLock::new() }; DOUBLINGS], length: AtomicU32::new(0) }
    }

    /// The group of an entry, its chunk in the group, and its index in the chunk.
    fn locate(number: u32) -> (usize, usize, usize) {
        let chunk = number as usize / CHUNK + 1;
        let group = chunk.ilog2() as usize;
        (group, chunk - (1 << group), number as usize % CHUNK)
    }

    fn get(&self, number: u32) -> Option<&T> {
        let (group, chunk, at) = Self::locate(number);
        self.groups[group].get()?[chunk].get()?[at].get()
    }

    /// Adds an entry. Only one thread may call this.
    fn push(&self, item: T) {
        let number = self.length.load(Memory::Relaxed);
        let (group, chunk, at) = Self::locate(number);
        let chunk = allocated(&allocated(&self.groups[group], 1 << group)[chunk], CHUNK);
        assert!(chunk[at].set(item).is_ok(), "the map has one writer");
        self.length.store(number + 1, Memory::Release);
    }
}

/// A hash table from keys to their newest entries.
///
/// A slot contains the hash of its key and the number of the entry. A lookup compares the hashes first, and so rarely
/// reads an entry of another key. Most lookups are for keys that are not in the map, and these usually read no entry at
/// all.
#[derive(Debug)]
struct HashIndex {
    seed: u64,
    /// One lazily allocated table per size, each twice as large as the previous. `current` indexes the table in use.
    tables: [Slots<AtomicU64>; DOUBLINGS],
    current: AtomicUsize,
    keys: AtomicU32,
}

/// The content of a used slot: the hash of the key, and the number of its newest entry plus one. An empty slot is 0.
pub(super) fn pack_slot(key_hash: u32, number: u32) -> u64 {
    u64::from(key_hash) << 32 | (u64::from(number) + 1)
}

/// The hash and the entry number in a slot. `None` if the slot is empty.
pub(super) fn unpack_slot(slot: u64) -> Option<(u32, u32)> {
    let number = (slot as u32).checked_sub(1)?;
    Some(((slot >> 32) as u32, number))
}

impl HashIndex {
    fn with_capacity(seed: u64, keys: usize) -> Self {
        let first = ((2 * keys + 1).next_power_of_two().max(CHUNK) / CHUNK).ilog2() as usize;
        let tables = [const { OnceLock::new() }; DOUBLINGS];
        Self { seed, tables, current: first.into(), keys: AtomicU32::new(0) }
    }

    fn table(&self, number: usize) -> &[AtomicU64] {
        allocated(&self.tables[number], CHUNK << number)
    }

    /// The hash of a key. It does not depend on the size of the table, so `grow` does not have to hash keys again.
    fn key_hash(&self, key: &[u8]) -> u32 {
        hash::seeded(self.seed, key) as u32
    }

    /// The slot of a key, and the number of its newest entry if the key exists.
    fn slot<V>(
        &self,
        entries: &ChunkedList<VersionedEntry<V>>,
        key_hash: u32,
        key: &[u8],
    ) -> (&AtomicU64, Option<u32>) {
        let table = self.table(self.current.load(Memory::Acquire));
        let matches_key = |number: u32| entries.get(number).is_some_and(|entry| entry.key == key);
        let mut at = key_hash as usize;
        loop {
            let slot = &table[at & (table.len() - 1)];
            match unpack_slot(slot.load(Memory::Acquire)) {
                None => return (slot, None),
                Some((of, number)) if of == key_hash && matches_key(number) => {
                    return (slot, Some(number));
                }
                Some(_) => at += 1,
            }
        }
    }

    /// Counts a new key, and doubles the table when it is half full. Only one thread may call this.
    fn grow(&self) {
        let keys = self.keys.load(Memory::Relaxed) + 1;
        self.keys.store(keys, Memory::Relaxed);
        let current = self.current.load(Memory::Relaxed);
        let now = self.table(current);
        if (keys as usize) < now.len() / 2 {
            return;
        }
        let larger = self.table(current + 1);
        for slot in now.iter().map(|slot| slot.load(Memory::Relaxed)) {
            let Some((key_hash, _)) = unpack_slot(slot) else { continue };
            let probed = (key_hash as usize..).map(|at| &larger[at & (larger.len() - 1)]);
            let mut free = probed.skip_while(|it| it.load(Memory::Relaxed) != 0);
            free.next().expect("the table is half empty").store(slot, Memory::Release);
        }
        self.current.store(current + 1, Memory::Release);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    const ALL: (Bound<&[u8]>, Bound<&[u8]>) = (Bound::Unbounded, Bound::Unbounded);

    fn all(map: &VersionedMap<u32>, version: u32) -> Vec<(Bytes, u32)> {
        let all = map.range(ALL, ScanOrder::Ascending, version, |_, _| false);
        all.map(|(_, entry)| (entry.key.clone(), entry.value)).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        /// The test reads the versions in random order, and compares each with a `BTreeMap`.
        #[test]
        fn each_version_reads_the_same_as_a_btree_map_with_the_same_puts(
            puts in vec((0u8..40, any::<u32>()), 0..300),
            looks in vec((any::<prop::sample::Index>(), 0u8..40, 0u8..40), 0..20),
            capacity in 0usize..300,
        ) {
            let map = VersionedMap::new(7, capacity);
            let mut models = vec![BTreeMap::new()];
            for (key, value) in &puts {
                let key = Bytes::from(vec![*key]);
                map.put(key.clone(), *value);
                let mut model = models.last().unwrap().clone();
                model.insert(key, *value);
                models.push(model);
            }
            for (version, one, two) in looks {
                let version = version.index(models.len());
                let model = &models[version];
                let version = version as u32;
                let range = [one.min(two)].to_vec()..[one.max(two)].to_vec();
                let (start, end) = (Bound::Included(&*range.start), Bound::Excluded(&*range.end));
                let scan = |order| -> Vec<_> {
                    let found = map.range((start, end), order, version, |_, _| false);
                    found.map(|(_, it)| (it.key.clone(), it.value)).collect()
                };
                let found = scan(ScanOrder::Ascending);
                prop_assert!(scan(ScanOrder::Descending).iter().rev().eq(&found));
                let expected = model.iter().filter(|(key, _)| range.contains(&key.to_vec()));
                let expected: Vec<_> = expected.map(|(key, value)| (key.clone(), *value)).collect();
                prop_assert_eq!(found, expected);
                prop_assert_eq!(map.get(&[one], version), model.get(&[one][..]));
                let expected: Vec<_> = model.iter().map(|(key, value)| (key.clone(), *value)).collect();
                prop_assert_eq!(all(&map, version), expected);
            }
        }
    }

    /// With a linear search, a read of an old revision would take one step for each later change of the key.
    #[test]
    fn an_old_entry_among_many_is_found_in_few_steps() {
        const PUTS: u32 = 100_000;
        let map = VersionedMap::new(1, 0);
        (0..PUTS).for_each(|number| map.put(Bytes::from_static(b"hot"), number));
        for wanted in [0, 1, 2, 3, 4711, PUTS / 2, PUTS - 2, PUTS - 1] {
            let steps = std::cell::Cell::new(0);
            let found = map.oldest(PUTS - 1, |number, value| {
                steps.set(steps.get() + 1);
                assert_eq!(number, *value);
                number >= wanted
            });
            assert_eq!(found, Some(wanted));
            assert!(steps.get() <= 100, "{} steps to {wanted}", steps.get());
        }
        assert_eq!(map.oldest(PUTS - 1, |_, _| false), None);
    }

    #[test]
    fn readers_see_consistent_versions_while_the_map_grows() {
        const PUTS: u32 = 20_000;
        let map = VersionedMap::new(1, 0);
        let told = AtomicU32::new(0);
        std::thread::scope(|scope| {
            for _ in 0..2 {
                scope.spawn(|| {
                    loop {
                        let version = told.load(Memory::Acquire);
                        for number in [0, version / 2, version.saturating_sub(1)] {
                            let key = (number % 5000).to_be_bytes();
                            let expected =
                                (0..version).rev().find(|put| put % 5000 == number % 5000);
                            assert_eq!(map.get(&key, version).copied(), expected);
                        }
                        let first =
                            map.range(ALL, ScanOrder::Ascending, version, |_, _| false).count();
                        assert_eq!(first as u32, version.min(5000));
                        if version == PUTS {
                            return;
                        }
                    }
                });
            }
            for number in 0..PUTS {
                map.put(Bytes::copy_from_slice(&(number % 5000).to_be_bytes()), number);
                told.store(number + 1, Memory::Release);
            }
        });
    }
}
