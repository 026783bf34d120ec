//! Memtables: the changes that were applied and are not in the tables yet, and those that were flushed recently.
//!
//! Applying an entry writes to the *active* memtable only, so it does not write to disk. At intervals the active
//! memtable is *frozen*, a new one replaces it, and another thread [flushes](super::store::Flush) the frozen one to the
//! tables in a single transaction.
//!
//! ```text
//! a reader searches from left to right, and the first hit has the newest state of the key:
//!
//! active ──▶ frozen ──▶ recent flushes ──▶ tables
//!    ▲         │       ┌──┬───┬─────╥─────────────────┐
//!  apply       └─────▶ │  │   │     ║ indexed │ … │ … │ ─▶ the oldest are dropped above cache_bytes
//!            flushed   └──┴───┴─────╨─────────────────┘
//!                       small ones    one hash index for all
//!                       are merged
//! ```
//!
//! A reader uses a *version* ([`StateVersion`](super::store::StateVersion)), which records the length of each memtable.
//! Changes that are added later stay invisible until the member publishes a new version.
//!
//! The *recent flushes* are flushed memtables that stay in memory as a read cache. Most lookups are for recently
//! written keys, and the cache saves them a transaction, a B-tree search and a checksum. Small memtables in the cache
//! are merged, as in an LSM tree, so that few remain and each entry is copied a logarithmic number of times. Large ones
//! are *indexed* instead: one hash index covers all of them, so that a lookup does not have to search each one.
//!
//! Rejected designs
//! - Persistent maps. They copy a path of nodes for each change.
//! - Concurrent maps. They cannot be read as of one version.
//! - A read cache that readers fill. It needs a lock or a copy for each miss.
//!
//! Invariants
//! - The memtables and the tables together contain the whole state. Each new version includes the frozen memtable until
//!   its flush is committed. Where a memtable and the tables overlap, their data is equal.
//! - A reader first gets its version and then begins its read transaction on the tables. The transaction therefore sees
//!   every change that is older than the memtables of the version. If it also sees changes that are newer than the
//!   version, the reader starts again with a newer version ([`View::open`](super::view::View::open)).
//! - The history in the memtables continues the history in the tables without a gap.
//! - If the cache of recent flushes contains any change of a key, it contains the newest one, even
//!   if that change is a delete. Otherwise a lookup could find an outdated state of the key.
//! - In the cache, every indexed memtable is older than every small memtable. All memtables use the same hash seed, so
//!   a lookup hashes its key only once.

use super::records::{Image, LeaseRow, Lifetime, StoredValue};
use super::tables::attachment_key;
use super::versioned_map::{
    Range, ScanOrder, VersionedEntry, VersionedMap, pack_slot, unpack_slot,
};
use crate::api::Position;
use crate::fault::{Mutant, mutant};
use crate::tuning::tuning;
use bytes::Bytes;
use std::cmp::Ordering;
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering as Memory};

/// The approximate memory that each memtable entry takes in addition to the bytes of its key and its values.
const ENTRY_BYTES: usize = size_of::<VersionedEntry<MemtableChange>>() + 32;
/// The same for a changed row of `lease_keys`.
const ATTACHMENT_BYTES: usize = size_of::<VersionedEntry<bool>>() + 32;

/// The changes that were applied since the last memtable was frozen.
#[derive(Debug)]
pub(super) struct Memtable {
    /// The changes by key. The map numbers its entries in the order in which they are added. This is the order of their
    /// revisions, except in a [`merged`] memtable.
    pub(super) changes: VersionedMap<MemtableChange>,
    /// The granted and ended leases, by their row key in the table `lease`. `None` stands for a lease that has ended.
    pub(super) leases: VersionedMap<Option<LeaseRow>>,
    /// Maps the key of each changed row of the table `lease_keys` to whether the row now exists.
    pub(super) attachments: VersionedMap<bool>,
    bytes: AtomicUsize,
}

/// A change of a key.
#[derive(Debug)]
pub(super) struct MemtableChange {
    pub(super) at: Position,
    pub(super) new: Option<Image>,
    pub(super) prev: Option<Image>,
    pub(super) deleted_at: Option<Position>,
    pub(super) sequence: u8,
    /// The bytes of the new value, if it is too long to be stored inline. `new` then has only its length and digest.
    pub(super) large: Option<Bytes>,
}

impl MemtableChange {
    /// The position of the previous change of the key. Compaction may have deleted the row at that position.
    pub(super) fn before(&self) -> Option<Position> {
        self.prev.as_ref().map(|prev| prev.modified).or(self.deleted_at)
    }
}

/// The number of entries that a reader sees in each map of a memtable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct MemtableLengths {
    changes: u32,
    leases: u32,
    attachments: u32,
}

impl MemtableLengths {
    /// Lengths that let a reader see all entries, including those that are added later.
    const ALL: Self = Self { changes: u32::MAX, leases: u32::MAX, attachments: u32::MAX };
}

impl Memtable {
    /// Creates a memtable whose hash table has room for changes of `keys` keys.
    pub(super) fn new(seed: u64, keys: usize) -> Self {
        Self {
            changes: VersionedMap::new(seed, keys),
            leases: VersionedMap::new(seed, 0),
            attachments: VersionedMap::new(seed, 0),
            bytes: AtomicUsize::new(0),
        }
    }

    /// Creates the empty memtable that replaces `self`, with capacity for as many keys as `self` has.
    pub(super) fn successor(&self) -> Self {
        let (changes, leases) = (self.changes.successor(), self.leases.successor());
        Self { changes, leases, attachments: self.attachments.successor(), bytes: 0.into() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.lengths() == MemtableLengths::default()
    }

    /// The approximate size in memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Memory::Relaxed)
    }

    /// Adds `bytes` to the memtable's estimate of its size in memory.
    pub(super) fn add_bytes(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Memory::Relaxed);
    }

    pub(super) fn put_change(&self, key: Bytes, change: MemtableChange) {
        // Count the size of the previous value, which can be a copy that was read from the tables. The new value is
        // already counted: it is a slice of its log entry, and `Core::charge` has added the size of the whole entry.
        let prev = match change.prev.as_ref().map(|image| &image.value) {
            Some(StoredValue::Inline(value)) => value.len(),
            _ => 0,
        };
        self.add_bytes(ENTRY_BYTES + key.len() + prev);
        self.changes.put(key, change);
    }

    pub(super) fn lease(&self, row_key: &[u8], lease: Option<LeaseRow>) {
        self.add_bytes(ENTRY_BYTES + row_key.len());
        self.leases.put(Bytes::copy_from_slice(row_key), lease);
    }

    /// Updates the table `lease_keys` for a key whose lifetime changes.
    pub(super) fn move_key(&self, key: &[u8], from: Lifetime, to: Lifetime) {
        if from == to {
            return;
        }
        if let Some(row_key) = attachment_key(from, key) {
            self.attach(row_key, false);
        }
        if let Some(row_key) = attachment_key(to, key) {
            self.attach(row_key, true);
        }
    }

    fn attach(&self, row_key: Vec<u8>, is_attached: bool) {
        self.add_bytes(ATTACHMENT_BYTES + row_key.len());
        self.attachments.put(row_key.into(), is_attached);
    }

    pub(super) fn lengths(&self) -> MemtableLengths {
        MemtableLengths {
            changes: self.changes.len(),
            leases: self.leases.len(),
            attachments: self.attachments.len(),
        }
    }

    /// The entry number of the first change at or after position `at`, among the first `upto` changes.
    pub(super) fn seek(&self, at: Position, upto: u32) -> u32 {
        let (mut low, mut high) = (0, upto.min(self.changes.len()));
        while low < high {
            let middle = low + (high - low) / 2;
            match self.changes.entry(middle) {
                Some(entry) if entry.value.at < at => low = middle + 1,
                _ => high = middle,
            }
        }
        low
    }
}

/// The memtables that a reader searches: the active one and the frozen one.
#[derive(Clone, Copy)]
pub(super) struct Memtables<'a>([Option<(&'a Memtable, MemtableLengths)>; 2]);

/// A reference to a change: its memtable (0 is active, 1 is frozen), and its entry number in that memtable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChangeRef {
    memtable: usize,
    number: u32,
}

impl<'a> Memtables<'a> {
    pub(super) fn new(
        active: Option<(&'a Memtable, MemtableLengths)>,
        frozen: Option<&'a Arc<Memtable>>,
    ) -> Self {
        Self([active, frozen.map(|memtable| (&**memtable, MemtableLengths::ALL))])
    }

    /// The memtables as the thread that applies entries sees them, including the changes of an unfinished revision.
    pub(super) fn of_writer(active: &'a Memtable, frozen: Option<&'a Arc<Memtable>>) -> Self {
        Self::new(Some((active, MemtableLengths::ALL)), frozen)
    }

    pub(super) fn is_empty(self) -> bool {
        self.memtables(0).next().is_none()
    }

    /// The approximate size in memory.
    pub(super) fn bytes(self) -> usize {
        self.memtables(0).map(|(_, memtable, _)| memtable.bytes()).sum()
    }

    fn memtables(
        self,
        newer_than: usize,
    ) -> impl Iterator<Item = (usize, &'a Memtable, MemtableLengths)> {
        let all = self.0.into_iter().enumerate().skip(newer_than);
        all.filter_map(|(which, it)| it.map(|(memtable, lengths)| (which, memtable, lengths)))
    }

    /// The newest change of a key in the memtables.
    pub(super) fn newest(self, key: &[u8]) -> Option<ChangeRef> {
        self.newest_in(key, 0)
    }

    fn newest_in(self, key: &[u8], from: usize) -> Option<ChangeRef> {
        self.memtables(from).find_map(|(memtable, it, lengths)| {
            let number = it.changes.newest(key, lengths.changes)?;
            Some(ChangeRef { memtable, number })
        })
    }

    /// The oldest change of a key in the memtables at or after a position.
    pub(super) fn oldest(self, key: &[u8], from: Position) -> Option<ChangeRef> {
        let oldest = self.memtables(0).filter_map(|(memtable, it, lengths)| {
            let newest = it.changes.newest(key, lengths.changes)?;
            let number = it.changes.oldest(newest, |_, change| change.at >= from)?;
            Some(ChangeRef { memtable, number })
        });
        oldest.last()
    }

    /// The previous change of the same key, if it is in the memtables.
    pub(super) fn before(self, key: &[u8], found: ChangeRef) -> Option<ChangeRef> {
        let (memtable, _) = self.0[found.memtable]?;
        match memtable.changes.before(found.number) {
            Some(number) => Some(ChangeRef { number, ..found }),
            None => self.newest_in(key, found.memtable + 1),
        }
    }

    pub(super) fn change_at(self, found: ChangeRef) -> &'a MemtableChange {
        let memtable = self.0[found.memtable].map(|(memtable, _)| memtable);
        let entry = memtable.and_then(|memtable| memtable.changes.entry(found.number));
        &entry.expect("the reference comes from this memtable").value
    }

    /// The newest change of a key in the memtables.
    pub(super) fn newest_change(self, key: &[u8]) -> Option<&'a MemtableChange> {
        self.newest(key).map(|found| self.change_at(found))
    }

    /// Looks up a lease by its row key. Returns `None` if it is in no memtable, and `Some(None)` if it has ended.
    pub(super) fn lease(self, row_key: &[u8]) -> Option<Option<LeaseRow>> {
        self.memtables(0)
            .find_map(|(_, it, lengths)| it.leases.get(row_key, lengths.leases).copied())
    }

    /// The position of the first change in the memtables.
    pub(super) fn first(self) -> Option<Position> {
        let oldest = self.memtables(0).filter_map(|(_, it, lengths)| {
            it.changes.entry(0).filter(|_| lengths.changes > 0).map(|entry| entry.value.at)
        });
        oldest.last()
    }

    /// The changes at or after position `from`, each with its key, from the oldest to the newest.
    pub(super) fn history(
        self,
        from: Position,
    ) -> impl Iterator<Item = (&'a Bytes, &'a MemtableChange)> {
        let oldest_first = self.0.into_iter().rev().flatten();
        oldest_first.flat_map(move |(memtable, lengths)| {
            let begin = memtable.seek(from, lengths.changes);
            let numbers = begin..lengths.changes.min(memtable.changes.len());
            let entries = numbers.map_while(|number| memtable.changes.entry(number));
            entries.map(|entry| (&entry.key, &entry.value))
        })
    }

    /// The newest change of each changed key of a range, in key order.
    pub(super) fn changes(
        self,
        bounds: Bounds<'_>,
        order: ScanOrder,
    ) -> MergedRange<'a, MemtableChange> {
        self.merge(order, |it, lengths| {
            it.changes.range(bounds, order, lengths.changes, |_, _| false)
        })
    }

    /// Like `changes`, but omits keys that were created and then deleted within one memtable, as lock keys often are.
    /// Such a key hides no older value, so a read of the newest revision does not need it.
    pub(super) fn lasting_changes(
        self,
        bounds: Bounds<'_>,
        order: ScanOrder,
    ) -> MergedRange<'a, MemtableChange> {
        let skips = |first: &MemtableChange, newest: &MemtableChange| {
            newest.new.is_none() && first.prev.is_none()
        };
        self.merge(order, |it, lengths| it.changes.range(bounds, order, lengths.changes, skips))
    }

    /// All changed leases, in ascending order.
    pub(super) fn leases(self) -> MergedRange<'a, Option<LeaseRow>> {
        let all = (Bound::Unbounded, Bound::Unbounded);
        let order = ScanOrder::Ascending;
        self.merge(order, |it, lengths| it.leases.range(all, order, lengths.leases, |_, _| false))
    }

    /// The changed (lease, key) pairs, in order, each with `true` if the key was attached to the lease and `false` if
    /// it was detached. `bounds` is a range of row keys of the table `lease_keys`.
    pub(super) fn attachments(self, bounds: Bounds<'_>) -> MergedRange<'a, bool> {
        let order = ScanOrder::Ascending;
        self.merge(order, |it, lengths| {
            it.attachments.range(bounds, order, lengths.attachments, |_, _| false)
        })
    }

    fn merge<V>(
        self,
        order: ScanOrder,
        range: impl Fn(&'a Memtable, MemtableLengths) -> Range<'a, V>,
    ) -> MergedRange<'a, V> {
        let of = |which: usize| {
            self.0[which].map(|(memtable, lengths)| range(memtable, lengths).peekable())
        };
        MergedRange([of(0), of(1)], order)
    }
}

type Bounds<'key> = (Bound<&'key [u8]>, Bound<&'key [u8]>);

/// The entries of both memtables in key order. If both contain a key, the newer entry is returned.
pub(super) struct MergedRange<'a, V>([Option<Peekable<Range<'a, V>>>; 2], ScanOrder);

impl<'a, V> Iterator for MergedRange<'a, V> {
    type Item = (&'a Bytes, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        let [newer, older] = &mut self.0;
        let key = |range: &mut Option<Peekable<Range<'a, V>>>| -> Option<&'a Bytes> {
            range.as_mut().and_then(|range| range.peek()).map(|(_, entry)| &entry.key)
        };
        let order = match (key(newer), key(older)) {
            (Some(one), Some(two)) => self.1.compare(one, two),
            (Some(_), None) => Ordering::Less,
            (None, _) => Ordering::Greater,
        };
        let take = |range: &mut Option<Peekable<Range<'a, V>>>| range.as_mut()?.next();
        let of_newer = if order.is_le() { take(newer) } else { None };
        let of_older = if order.is_ge() { take(older) } else { None };
        of_newer.or(of_older).map(|(_, entry)| (&entry.key, &entry.value))
    }
}

/// A cached memtable absorbs the next older memtable if the older one is at most this many times its size.
const MERGED_RATIO: usize = 2;

/// A read cache of the memtables that were most recently flushed to the tables.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecentFlushes {
    /// The memtables that are smaller than `cache_indexed_bytes`, from the newest to the oldest.
    small: Arc<[Arc<Memtable>]>,
    indexed: Arc<IndexedFlushes>,
    /// The position of the oldest cached change. A key whose newest change is older is not in the cache.
    begin: Option<Position>,
}

impl RecentFlushes {
    /// The newest change of a key, if the cache has it.
    pub(super) fn newest_change(&self, key: &[u8]) -> Option<&MemtableChange> {
        let one = self.small.first().or(self.indexed.parts.last().map(|part| &part.memtable))?;
        let key_hash = one.changes.key_hash(key);
        let newest = |memtable: &'_ Arc<Memtable>| memtable.changes.newest_hashed(key_hash, key);
        if mutant(Mutant::CacheReturnsOlderValue) {
            let found = self.small.iter().rev().find_map(|it| Some((it, newest(it)?)));
            let small = || found.and_then(|(it, number)| Some(&it.changes.entry(number)?.value));
            return self.indexed.newest_change(key_hash, key).or_else(small);
        }
        let found = self.small.iter().find_map(|it| Some((it, newest(it)?)));
        match found {
            Some((it, number)) => Some(&it.changes.entry(number)?.value),
            None => self.indexed.newest_change(key_hash, key),
        }
    }

    /// Like `newest_change`, for a caller that only wants the change at `at`. Returns `None` without a lookup if `at`
    /// is older than all changes in this cache.
    pub(super) fn newest_change_since(&self, key: &[u8], at: Position) -> Option<&MemtableChange> {
        let may_be_here = self.begin.is_some_and(|begin| begin <= at);
        may_be_here.then(|| self.newest_change(key)).flatten()
    }

    fn new(small: Arc<[Arc<Memtable>]>, indexed: Arc<IndexedFlushes>) -> Self {
        // A memtable has no changes if it has only leases, or if a merge has dropped all of them.
        let first_indexed = indexed.parts.iter().find_map(|part| part.first);
        let begin = first_indexed.or_else(|| small.iter().rev().find_map(|it| first_of(it)));
        Self { small, indexed, begin }
    }

    /// Returns a copy of this cache that also contains the memtable `flushed`.
    pub(super) fn followed_by(&self, flushed: &Arc<Memtable>) -> Self {
        if flushed.bytes() >= tuning().cache_indexed_bytes {
            let indexed =
                Arc::new(self.indexed.followed_by(self.small.iter().rev().chain([flushed])));
            return Self::new(Arc::default(), indexed);
        }
        let (mut parts, mut bytes) = (vec![flushed], flushed.bytes());
        let mut older = self.small.iter().peekable();
        while let Some(part) = older.next_if(|it| it.bytes() <= MERGED_RATIO * bytes) {
            bytes += part.bytes();
            parts.push(part);
        }
        let is_in_older = |key_hash, key: &[u8]| {
            older.clone().any(|it| it.changes.newest_hashed(key_hash, key).is_some())
                || self.indexed.newest_change(key_hash, key).is_some()
        };
        let first = match parts.len() {
            1 => Arc::clone(flushed),
            _ => Arc::new(merged(&parts, is_in_older)),
        };
        let small = std::iter::once(first).chain(older.cloned()).collect::<Vec<_>>();
        // If the merged memtable has reached `cache_indexed_bytes`, move it to the index. It is then the
        // only element of `small`, because the loop above has merged all older small memtables into
        // it.
        if small[0].bytes() >= tuning().cache_indexed_bytes {
            let indexed = Arc::new(self.indexed.followed_by(small.iter().rev()));
            return Self::new(Arc::default(), indexed);
        }
        Self::new(small.into(), Arc::clone(&self.indexed))
    }
}

/// The older part of the cache of recent flushes: memtables that are no longer merged, and share one hash index.
#[derive(Debug, Default)]
struct IndexedFlushes {
    /// From the oldest to the newest.
    parts: Vec<IndexedMemtable>,
    /// The hash table, encoded as in a [`VersionedMap`]. Each used slot holds a key's hash and the number of the key's
    /// newest entry. Entries are numbered consecutively through all of `parts`.
    slots: Box<[u64]>,
    keys: usize,
}

#[derive(Clone, Debug)]
struct IndexedMemtable {
    /// The total number of entries in the older indexed memtables.
    begin: u32,
    memtable: Arc<Memtable>,
    /// The position of the oldest change.
    first: Option<Position>,
}

impl IndexedMemtable {
    fn end(&self) -> u32 {
        self.begin + self.memtable.changes.len()
    }
}

impl IndexedFlushes {
    fn entry(&self, number: u32) -> Option<&VersionedEntry<MemtableChange>> {
        let part = self.parts.partition_point(|part| part.begin <= number).checked_sub(1)?;
        let part = self.parts.get(part)?;
        part.memtable.changes.entry(number - part.begin)
    }

    fn newest_change(&self, key_hash: u32, key: &[u8]) -> Option<&MemtableChange> {
        let (_, newest) = self.slot(key_hash, key)?;
        Some(&self.entry(newest?)?.value)
    }

    /// The key's slot (a free one if the key is absent) and the number of its newest entry. `None` if `slots` is empty.
    fn slot(&self, key_hash: u32, key: &[u8]) -> Option<(usize, Option<u32>)> {
        let mask = self.slots.len().checked_sub(1)?;
        let matches_key = |number: u32| self.entry(number).is_some_and(|entry| entry.key == key);
        let mut at = key_hash as usize & mask;
        loop {
            match unpack_slot(self.slots[at]) {
                None => return Some((at, None)),
                Some((of, number)) if of == key_hash && matches_key(number) => {
                    return Some((at, Some(number)));
                }
                Some(_) => at = (at + 1) & mask,
            }
        }
    }

    /// Returns a copy of this index with the memtables `newer` added, which are given from the oldest to the newest.
    /// The copy omits as many of the oldest memtables as needed to stay within `cache_bytes`.
    fn followed_by<'a>(&self, newer: impl IntoIterator<Item = &'a Arc<Memtable>>) -> Self {
        let newer: Vec<_> = newer.into_iter().collect();
        let all = self.parts.iter().map(|part| &part.memtable).chain(newer.iter().copied());
        let all: Vec<_> = all.collect();
        let mut left = tuning().cache_bytes;
        let fits = |it: &&&Arc<Memtable>| {
            let fits = it.bytes() <= left;
            left = left.saturating_sub(it.bytes());
            fits
        };
        let dropped = all.len() - all.iter().rev().take_while(fits).count();
        let before = self
            .parts
            .get(dropped)
            .map_or_else(|| self.parts.last().map_or(0, IndexedMemtable::end), |first| first.begin);
        let keys = self.keys + newer.iter().map(|it| it.changes.keys()).sum::<usize>();
        let mut indexed = Self {
            parts: Vec::with_capacity(all.len() - dropped),
            slots: vec![0; (2 * keys + 1).next_power_of_two()].into(),
            keys: 0,
        };
        let kept = self.parts.len().saturating_sub(dropped);
        for (at, memtable) in all.iter().copied().cloned().enumerate().skip(dropped) {
            let begin = indexed.parts.last().map_or(0, IndexedMemtable::end);
            let first = self.parts.get(at).map_or_else(|| first_of(&memtable), |part| part.first);
            indexed.parts.push(IndexedMemtable { begin, memtable, first });
        }
        indexed.take_over(self, before);
        for part in kept..indexed.parts.len() {
            indexed.index(part);
        }
        indexed
    }

    /// Fills this index from the old index `other`. Entries with a number below `before` are skipped, because their
    /// memtables were dropped, and the others are renumbered from 0. Each key occurs once in `other`, so inserting
    /// needs no comparison of keys.
    fn take_over(&mut self, other: &Self, before: u32) {
        let mask = self.slots.len() - 1;
        for (key_hash, number) in other.slots.iter().filter_map(|slot| unpack_slot(*slot)) {
            let Some(number) = number.checked_sub(before) else { continue };
            let mut at = key_hash as usize & mask;
            while self.slots[at] != 0 {
                at = (at + 1) & mask;
            }
            self.slots[at] = pack_slot(key_hash, number);
            self.keys += 1;
        }
    }

    /// Adds the keys of `self.parts[part]` to the index. If a key is already indexed, its slot gets the newer entry.
    fn index(&mut self, part: usize) {
        let IndexedMemtable { begin, memtable, .. } = self.parts[part].clone();
        for (key_hash, number) in memtable.changes.key_hashes() {
            let entry =
                memtable.changes.entry(number).expect("the index refers only to existing entries");
            let (at, older) =
                self.slot(key_hash, &entry.key).expect("the slots were allocated for all keys");
            self.slots[at] = pack_slot(key_hash, begin + number);
            self.keys += usize::from(older.is_none());
        }
    }
}

/// Merges memtables, given from the newest to the oldest. Only the newest change of each key remains.
///
/// A delete remains only if an older memtable of the cache has the key, which `is_in_older` tells
/// from the hash and the key. Each session has its own lock keys, so their deletes would otherwise
/// fill the cache.
fn merged(parts: &[&Arc<Memtable>], is_in_older: impl Fn(u32, &[u8]) -> bool) -> Memtable {
    let seed = parts.first().map_or(0, |it| it.changes.seed());
    // Reserve capacity for the keys of the largest part, which is the oldest. The result rarely has many more keys.
    let keys = parts.iter().map(|it| it.changes.keys()).max().unwrap_or(0);
    let merged = Memtable::new(seed, keys);
    let omitted = VersionedMap::new(seed, 0);
    for part in parts {
        let newest_first = (0..part.changes.len()).rev();
        for entry in newest_first.filter_map(|number| part.changes.entry(number)) {
            let key_hash = merged.changes.key_hash(&entry.key);
            let is_outdated = merged.changes.newest_hashed(key_hash, &entry.key).is_some()
                || omitted.newest_hashed(key_hash, &entry.key).is_some();
            if is_outdated {
                continue;
            }
            if entry.value.new.is_none() && !is_in_older(key_hash, &entry.key) {
                omitted.put(entry.key.clone(), ());
            } else {
                let change = copied(&entry.value);
                merged.add_bytes(value_bytes(&change));
                merged.put_change(Bytes::copy_from_slice(&entry.key), change);
            }
        }
    }
    merged
}

/// The position of the oldest change in a memtable. Searches all entries, because those of a [`merged`] memtable are
/// not sorted by position.
fn first_of(memtable: &Memtable) -> Option<Position> {
    let entries = (0..memtable.changes.len()).filter_map(|number| memtable.changes.entry(number));
    entries.map(|entry| entry.value.at).min()
}

fn value_bytes(change: &MemtableChange) -> usize {
    match change.new.as_ref().map(|image| &image.value) {
        Some(StoredValue::Inline(value)) => value.len(),
        _ => change.large.as_ref().map_or(0, Bytes::len),
    }
}

/// Deep-copies a change without its previous state. Sharing the value's bytes would keep the whole log entry in memory.
fn copied(change: &MemtableChange) -> MemtableChange {
    let new = change.new.as_ref().map(|image| {
        let value = match &image.value {
            StoredValue::Inline(value) => StoredValue::Inline(Bytes::copy_from_slice(value)),
            large @ StoredValue::Large { .. } => large.clone(),
        };
        Image { value, ..image.clone() }
    });
    let large = change.large.as_ref().map(|value| Bytes::copy_from_slice(value));
    MemtableChange {
        at: change.at,
        new,
        prev: None,
        deleted_at: None,
        sequence: change.sequence,
        large,
    }
}

#[cfg(test)]
mod tests;
