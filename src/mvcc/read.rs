//! Reads the state of keys and leases, at the newest revision and at older ones.
//!
//! The current state of a key is in a [memtable](super::memtable) or in the table `latest`. Older states are not stored
//! separately. The first change *after* a revision contains the state at that revision, because each change contains
//! what it replaced:
//!
//! ```text
//!                 revision    2        3        4        5        6
//!                             put 1    put 2                      delete
//! changes of a    ────────────┬────────┬──────────────────────────┬──────▶   latest[a]: absent, gone[a]: 6
//!                 replaced:   none     "1"                        "2"
//!
//! a at 2: the first change after 2 is 3, which replaced "1"      a at 4: it is 6, which replaced "2"
//! a at 1: it is 2, which replaced nothing: absent                a at 6: no change after it: latest[a], absent
//! ```
//!
//! The changes of a key form a chain from the newest one backwards. Each change has the *position* of the previous
//! change: 6.2 is change 2 of revision 6. The table `ev` holds the changes, `gone` the tombstones of deleted keys, and
//! `kidx` an index into each chain:
//!
//! ```text
//! latest[a] or gone[a] ──▶ 9.0 ──▶ 7.0 ──▶ 6.2 ──▶ … ──▶ 2.0     first in the memtables, then in `ev`
//!                                           ▲
//! kidx[a, …]               every 64th change of the key: a search begins there and not at the newest change
//! ```
//!
//! The time to read the current state therefore does not depend on the length of the history.
//!
//! Invariants
//! - A [`Reader`] sees one version of the state, which consists of whole revisions. The thread that applies entries
//!   also sees the changes of the revision that it is creating.
//! - No answer depends on how far this member has flushed, or which compacted rows it has deleted. Rows of compacted
//!   revisions are ignored, and a chain ends at the compact revision.

use super::deferred::DeferredRows;
use super::memtable::{ChangeRef, MemtableChange, Memtables, RecentFlushes};
use super::records::{Image, KeyChange, LeaseRow, StoredValue, Table, TableRow, Tombstone};
use super::row_cursor::RowCursor;
use super::tables::{self, Tables};
use super::versioned_map::ScanOrder;
use crate::api::Position;
use crate::error::{Fault, Reason};
use crate::lmdb::ReadAhead;
use crate::tuning::tuning;
use crate::types::{KeyRange, KeyValue, LeaseId, Moment, Revision};
use bytes::Bytes;
use heed::RoTxn;
use std::cell::Cell;
use std::ops::{Bound, ControlFlow};
use std::time::Duration;

/// Reads one version of the state.
#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    pub(super) memtables: Memtables<'a>,
    pub(super) recent: &'a RecentFlushes,
    pub(super) deferred: &'a DeferredRows,
    pub(super) txn: &'a RoTxn<'a>,
    pub(super) tables: Tables,
    pub(super) read_ahead: &'a ReadAhead,
    /// Whether scans read the regions around their rows. The thread that applies entries does not:
    /// a region has 64 times the bytes of a page, and all later writes would wait for them.
    pub(super) reads_regions: bool,
    /// The newest visible revision. For the thread that applies entries, this revision can be unfinished.
    pub(super) revision: Revision,
    pub(super) compact_revision: Revision,
}

/// The state of a key that a scan has found: an encoded row, which is decoded only on demand, or a decoded `Image`.
pub(super) enum Scanned<'a> {
    /// A row of `latest`, and the rows that replace some of those.
    RawRow(&'a [u8], &'a DeferredRows),
    Image(Image),
}

impl Scanned<'_> {
    pub(super) fn image(self, key: &[u8]) -> Result<Image, Fault> {
        match self {
            Self::RawRow(row, deferred) => Image::decode(key, deferred.get(key).unwrap_or(row)),
            Self::Image(image) => Ok(image),
        }
    }
}

/// The function that a scan calls for each key.
pub(super) type Visit<'visit> =
    dyn FnMut(&[u8], Scanned<'_>) -> Result<ControlFlow<()>, Fault> + 'visit;

impl<'a> Reader<'a> {
    /// Rejects revisions that are compacted or in the future.
    pub(super) fn check_revision(&self, at: Option<Revision>) -> Result<(), Reason> {
        match at {
            Some(at) if at > self.revision => {
                Err(Reason::FutureRevision { current: self.revision })
            }
            Some(at) if at < self.compact_revision => {
                Err(Reason::Compacted { at: self.compact_revision })
            }
            _ => Ok(()),
        }
    }

    /// Reads a key at revision `at`, or at the newest revision if `at` is `None`.
    pub(super) fn get(&self, key: &Bytes, at: Option<Revision>) -> Result<Option<KeyValue>, Fault> {
        let image = match self.past(at) {
            None => self.image(key)?,
            Some(at) => self.image_at(key, at)?,
        };
        image.map(|image| self.key_value(key.clone(), &image)).transpose()
    }

    /// The current state of a key.
    pub(super) fn image(&self, key: &[u8]) -> Result<Option<Image>, Fault> {
        match self.memtables.newest_change(key).or_else(|| self.recent.newest_change(key)) {
            Some(made) => Ok(made.new.clone()),
            None => self.flushed_image(key),
        }
    }

    /// The state of a key after the last flush.
    fn flushed_image(&self, key: &[u8]) -> Result<Option<Image>, Fault> {
        match self.deferred.get(key) {
            Some(row) => Image::decode(key, row).map(Some),
            None => self.tables.find(self.txn, key),
        }
    }

    /// The tombstone of a deleted key. `None` if the key has no tombstone or its delete is compacted.
    pub(super) fn tombstone(&self, key: &[u8]) -> Result<Option<Tombstone>, Fault> {
        let tombstone = match self.memtables.newest_change(key) {
            Some(MemtableChange { new: None, at, sequence, .. }) => {
                Some(Tombstone { at: *at, sequence: *sequence })
            }
            Some(_) => None,
            None => self.tables.find(self.txn, key)?,
        };
        Ok(tombstone.filter(|tombstone| self.is_kept(tombstone.at)))
    }

    /// Whether the change at `at` is still part of the history: its revision is at least the compact revision.
    pub(super) fn is_kept(&self, at: Position) -> bool {
        at.revision >= self.compact_revision
    }

    /// The lease with this id.
    pub(super) fn lease(&self, id: LeaseId) -> Result<Option<LeaseRow>, Fault> {
        let row_key = tables::lease_key(id);
        match self.memtables.lease(&row_key) {
            Some(lease) => Ok(lease),
            None => self.tables.find(self.txn, &row_key),
        }
    }

    /// The bytes of the value that `image` describes. A value that is not inline is fetched from memory or from disk.
    pub(super) fn value(&self, key: &[u8], image: &Image) -> Result<Bytes, Fault> {
        let length = match &image.value {
            StoredValue::Inline(value) => return Ok(value.clone()),
            StoredValue::Large { length, .. } => *length as usize,
        };
        if let Some(value) = self.large_in_memory(key, image.modified) {
            return Ok(value);
        }
        let value = self.tables.large_value(self.txn, self.read_ahead, key, image.modified)?;
        if value.len() == length { Ok(value) } else { Err(Table::Values.corrupt(key)) }
    }

    /// Looks in memory for the large (not inline) value of the put at `at`. The tables may not have the value yet.
    fn large_in_memory(&self, key: &[u8], at: Position) -> Option<Bytes> {
        let in_front = self.memtables.oldest(key, at).map(|found| self.memtables.change_at(found));
        let made = in_front.or_else(|| self.recent.newest_change_since(key, at))?;
        made.large.clone().filter(|_| made.at == at)
    }

    /// Builds the public `KeyValue` for a stored state of a key, and loads its value.
    pub(super) fn key_value(&self, key: Bytes, image: &Image) -> Result<KeyValue, Fault> {
        let value = self.value(&key, image)?;
        Ok(key_value(key, image, value))
    }

    /// Returns `at` if it is older than the newest revision. `None` means that the current state is read.
    pub(super) fn past(&self, at: Option<Revision>) -> Option<Revision> {
        at.filter(|at| *at < self.revision)
    }

    /// The state of a key at an older revision.
    pub(super) fn image_at(&self, key: &[u8], at: Revision) -> Result<Option<Image>, Fault> {
        let image = match self.first_change_after(key, at)? {
            Some(change) => change.prev().cloned(),
            None => self.image(key)?,
        };
        match image {
            // The state found is newer than `at`. This means that the history has lost a change of the key.
            Some(image) if image.modified.revision > at => Err(Table::Events.missing(key)),
            image => Ok(image),
        }
    }

    /// Visits the keys of a range in order until `visit` breaks.
    pub(super) fn scan(
        &self,
        range: &KeyRange,
        at: Option<Revision>,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fault> {
        self.scan_within(range, at, &ScanLimit::for_read(), visit)
    }

    /// Like [`scan`](Self::scan), but stops when `scan_limit` is used up. In a scan of an old revision, each current
    /// key and each uncompacted tombstone counts towards the limit, even if the key did not exist at that revision.
    /// All members get the same count, no matter what each has flushed or which compacted rows it has deleted.
    pub(super) fn scan_within(
        &self,
        range: &KeyRange,
        at: Option<Revision>,
        scan_limit: &ScanLimit,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fault> {
        self.scan_in_order(range, ScanOrder::Ascending, at, scan_limit, visit)
    }

    /// Like [`scan_within`](Self::scan_within), in either direction.
    pub(super) fn scan_in_order(
        &self,
        range: &KeyRange,
        order: ScanOrder,
        at: Option<Revision>,
        scan_limit: &ScanLimit,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fault> {
        if let Some(at) = self.past(at) {
            return self.scan_past(range, order, at, scan_limit, visit);
        }
        let mut count_row = self.row_counter();
        self.scan_latest(range, order, &mut |key, found| {
            count_row(key);
            match scan_limit.count_key() {
                ControlFlow::Continue(()) => visit(key, found),
                enough @ ControlFlow::Break(()) => Ok(enough),
            }
        })
    }

    /// See [`ReadAhead::row_counter`].
    fn row_counter(&self) -> impl FnMut(&[u8]) {
        let mut count_row = self.reads_regions.then(|| self.read_ahead.row_counter());
        move |key| count_row.iter_mut().for_each(|count_row| count_row(key))
    }

    /// Scans the newest revision: the rows of `latest`, overridden by the changes in the memtables.
    fn scan_latest(
        &self,
        range: &KeyRange,
        order: ScanOrder,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fault> {
        let mut rows = self.cursor(Table::Latest, range, order)?;
        for (key, made) in self.memtables.lasting_changes(tables::bounds(range), order) {
            while let Some((row_key, row)) = rows.take_below(key)? {
                if visit(row_key, Scanned::RawRow(row, self.deferred))?.is_break() {
                    return Ok(());
                }
            }
            rows.skip(key)?;
            if let Some(image) = &made.new
                && visit(key, Scanned::Image(image.clone()))?.is_break()
            {
                return Ok(());
            }
        }
        while let Some((row_key, row)) = rows.take()? {
            if visit(row_key, Scanned::RawRow(row, self.deferred))?.is_break() {
                return Ok(());
            }
        }
        Ok(())
    }

    fn cursor(
        &self,
        table: Table,
        range: &KeyRange,
        order: ScanOrder,
    ) -> Result<RowCursor<'a>, Fault> {
        let (start, end) = tables::bounds(range);
        match order {
            ScanOrder::Ascending => RowCursor::new(self.tables.range(self.txn, table, start, end)?),
            ScanOrder::Descending => {
                let rows = self.tables.reverse_range(self.txn, table, (start, end))?;
                RowCursor::reversed(rows)
            }
        }
    }

    /// Whether a key counts towards the limit in a scan of an old revision: it exists now, or its tombstone is not
    /// compacted. Compacted tombstones do not count, because members delete their rows at different times.
    fn is_counted(
        &self,
        key: &[u8],
        is_in_memtable: bool,
        is_current: bool,
        tombstone_row: Option<&[u8]>,
    ) -> Result<bool, Fault> {
        if is_in_memtable {
            return Ok(self.image(key)?.is_some() || self.tombstone(key)?.is_some());
        }
        match tombstone_row {
            _ if is_current => Ok(true),
            Some(row) => Ok(self.is_kept(Tombstone::decode(key, row)?.at)),
            None => Ok(false),
        }
    }

    /// Scans an older revision. Every key of that revision is in `latest`, in the tombstones, or in the memtables. All
    /// three sources are in key order, so one pass merges them.
    fn scan_past(
        &self,
        range: &KeyRange,
        order: ScanOrder,
        at: Revision,
        scan_limit: &ScanLimit,
        visit: &mut Visit<'_>,
    ) -> Result<(), Fault> {
        let mut now = self.cursor(Table::Latest, range, order)?;
        let mut tombstones = self.cursor(Table::Tombstones, range, order)?;
        let changes = self.memtables.changes(tables::bounds(range), order);
        let mut here = changes.map(|(key, _)| key).peekable();
        let mut count_row = self.row_counter();
        loop {
            let heads = [now.key(), tombstones.key(), here.peek().map(|key| &***key)];
            let first = heads.into_iter().flatten().min_by(|one, two| order.compare(one, two));
            let Some(key) = first else { return Ok(()) };
            count_row(key);
            let key = Bytes::copy_from_slice(key);
            let is_in_memtable = here.next_if(|next| **next == key).is_some();
            let tombstone_row = tombstones.take_at(&key)?;
            let is_current = now.take_at(&key)?;
            if !scan_limit.is_unlimited()
                && self.is_counted(&key, is_in_memtable, is_current.is_some(), tombstone_row)?
                && scan_limit.count_key().is_break()
            {
                return Ok(());
            }
            let image = match is_current {
                // No memtable has a change of this key, so its row in `latest` is its current state.
                Some(row) if !is_in_memtable => {
                    let row = self.deferred.current(Table::Latest, &key, row);
                    Some(Image::decode(&key, row)?).filter(|image| image.modified.revision <= at)
                }
                _ => None,
            };
            // Whether the tables alone show that the last change of the key is a delete at or before revision `at`.
            let was_deleted = match tombstone_row {
                Some(row) if !is_in_memtable => Tombstone::decode(&key, row)?.at.revision <= at,
                _ => false,
            };
            let image = match image {
                None if !was_deleted => self.image_at(&key, at)?,
                image => image,
            };
            if let Some(image) = image
                && visit(&key, Scanned::Image(image))?.is_break()
            {
                return Ok(());
            }
        }
    }
}

/// Builds the public `KeyValue` from a stored state of a key and its already loaded value.
pub(super) fn key_value(key: Bytes, image: &Image, value: Bytes) -> KeyValue {
    KeyValue {
        key,
        value,
        create_revision: image.create_revision,
        mod_revision: image.modified.revision,
        version: image.version,
        lease: image.lease(),
        expires_at: image.deadline().map(Moment::system_time),
    }
}

/// A value that a transaction compares or sorts counts towards the `ScanLimit` as one key per this many bytes.
const VALUE_BYTES: usize = 4096;

/// The number of keys that a transaction can still scan. A transaction that writes has a limit, because every member
/// runs its scans on the thread that applies entries, and later entries have to wait. All members must count the same
/// number of keys, or only some of them would reject the transaction.
pub(super) struct ScanLimit {
    left: Cell<Option<u64>>,
}

impl ScanLimit {
    pub(super) fn for_write() -> Self {
        Self { left: Cell::new(Some(tuning().read_keys_max)) }
    }

    /// The limit for read-only transactions, which is unlimited in effect: they do not block other transactions.
    pub(super) fn for_read() -> Self {
        Self { left: Cell::new(Some(u64::MAX)) }
    }

    pub(super) fn is_unlimited(&self) -> bool {
        self.allows(tuning().read_keys_max + 1)
    }

    pub(super) fn allows(&self, keys: u64) -> bool {
        self.left.get().is_some_and(|left| left >= keys)
    }

    /// Counts one key. Breaks if the limit is exceeded.
    pub(super) fn count_key(&self) -> ControlFlow<()> {
        self.spend(1)
    }

    /// Counts a value of `bytes` bytes as one key per `VALUE_BYTES`. Breaks if the limit is exceeded.
    pub(super) fn value(&self, bytes: usize) -> ControlFlow<()> {
        self.spend((bytes / VALUE_BYTES) as u64)
    }

    fn spend(&self, keys: u64) -> ControlFlow<()> {
        self.left.set(self.left.get().and_then(|left| left.checked_sub(keys)));
        match self.left.get() {
            Some(_) => ControlFlow::Continue(()),
            None => ControlFlow::Break(()),
        }
    }

    pub(super) fn check(&self) -> Result<(), Reason> {
        let limit = tuning().read_keys_max;
        self.left.get().map(drop).ok_or(Reason::TooManyKeysRead { limit })
    }
}

/// The approximate overhead of each key in the list of a lease's keys, in addition to the length of the key.
pub(crate) const LISTED_KEY_BYTES: usize = 8;

/// What a new leader needs to know about a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StoredLease {
    pub(crate) id: LeaseId,
    pub(crate) ttl: Duration,
    /// The logged deadline, on the clock of the leases.
    pub(crate) deadline: Option<Duration>,
}

/// A lease with its keys.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg(any(test, feature = "fuzz"))]
pub(crate) struct Lease {
    pub(crate) id: LeaseId,
    pub(crate) ttl: Duration,
    /// In ascending order.
    pub(crate) keys: Vec<Bytes>,
}

impl Reader<'_> {
    /// The lease with this id and its keys.
    #[cfg(any(test, feature = "fuzz"))]
    pub(super) fn lease_with_keys(&self, id: LeaseId) -> Result<Option<Lease>, Fault> {
        let Some(LeaseRow { ttl, .. }) = self.lease(id)? else { return Ok(None) };
        Ok(Some(Lease { id, ttl, keys: self.lease_keys(id)? }))
    }

    /// All leases, in ascending order of ids.
    pub(super) fn leases(&self) -> Result<Vec<StoredLease>, Fault> {
        let all = Bound::Unbounded;
        let mut rows = RowCursor::new(self.tables.range(self.txn, Table::Leases, all, all)?)?;
        let mut leases = Vec::new();
        let mut add = |key: &[u8], lease: LeaseRow| {
            let id = tables::parse_lease_key(key).ok_or_else(|| Table::Leases.corrupt(key))?;
            leases.push(StoredLease { id, ttl: lease.ttl, deadline: lease.deadline });
            Ok::<_, Fault>(())
        };
        for (key, lease) in self.memtables.leases() {
            while let Some((row_key, row)) = rows.take_below(key)? {
                add(row_key, LeaseRow::decode(row_key, row)?)?;
            }
            rows.skip(key)?;
            lease.map_or(Ok(()), |lease| add(key, lease))?;
        }
        while let Some((row_key, row)) = rows.take()? {
            add(row_key, LeaseRow::decode(row_key, row)?)?;
        }
        Ok(leases)
    }
}

/// Where a change of a key is stored.
#[derive(Clone, Copy, Debug)]
enum ChangeLocation {
    Memory(ChangeRef),
    Table(Position),
}

/// A change of a key, from memory or from a row.
#[derive(Debug)]
pub(super) enum LoadedChange<'a> {
    Memory(&'a MemtableChange),
    Table(Position, Box<KeyChange>),
}

impl LoadedChange<'_> {
    pub(super) fn at(&self) -> Position {
        match self {
            Self::Memory(change) => change.at,
            Self::Table(at, _) => *at,
        }
    }

    /// The new state, if the change is a put.
    pub(super) fn made(&self) -> Option<&Image> {
        match self {
            Self::Memory(change) => change.new.as_ref(),
            Self::Table(_, change) => change.new.as_ref(),
        }
    }

    /// The state that the change replaced, if the key existed.
    pub(super) fn prev(&self) -> Option<&Image> {
        match self {
            Self::Memory(change) => change.prev.as_ref(),
            Self::Table(_, change) => change.prev.as_ref(),
        }
    }

    fn before(&self) -> Option<Position> {
        match self {
            Self::Memory(change) => change.before(),
            Self::Table(_, change) => change.before(),
        }
    }
}

impl<'a> Reader<'a> {
    /// The first change of a key after a revision.
    pub(super) fn first_change_after(
        &self,
        key: &[u8],
        after: Revision,
    ) -> Result<Option<LoadedChange<'a>>, Fault> {
        let from = Position::start_of(after.next());
        let Some(newest) = self.newest_in_tables(key)?.filter(|newest| *newest >= from) else {
            let found = self.memtables.oldest(key, from);
            return Ok(found.map(|found| LoadedChange::Memory(self.memtables.change_at(found))));
        };
        let mut first = None;
        let mut next = Some(ChangeLocation::Table(self.nearest(key, from, newest)?));
        while let Some(location) = next {
            let loaded = self.loaded(key, location)?;
            if loaded.at() < from {
                break;
            }
            next = self.location_before(key, location, &loaded);
            first = Some(loaded);
        }
        Ok(first)
    }

    /// Changes of a key from position `from` up to and excluding `to`, in order. The result may contain only the
    /// earliest few of these changes, and the caller then asks again for the rest. The result is empty only if there
    /// are no such changes.
    pub(super) fn changes_of_key(
        &self,
        key: &[u8],
        from: Position,
        to: Position,
    ) -> Result<Vec<LoadedChange<'a>>, Fault> {
        let mut next = match self.newest_in_tables(key)?.filter(|newest| *newest >= from) {
            Some(newest) => Some(ChangeLocation::Table(self.nearest(key, from, newest)?)),
            None => self.newest_in_memtables(key, to).map(ChangeLocation::Memory),
        };
        let mut found = Vec::new();
        while let Some(location) = next {
            let loaded = self.loaded(key, location)?;
            if loaded.at() < from {
                break;
            }
            next = self.location_before(key, location, &loaded);
            if loaded.at() < to {
                found.push(loaded);
            }
        }
        found.reverse();
        Ok(found)
    }

    /// The newest change of a key in the memtables before a position.
    fn newest_in_memtables(&self, key: &[u8], to: Position) -> Option<ChangeRef> {
        match self.memtables.oldest(key, to) {
            Some(behind) => self.memtables.before(key, behind),
            None => self.memtables.newest(key),
        }
    }

    /// The position of the key's newest change in the tables, ignoring changes that are also in the memtables.
    fn newest_in_tables(&self, key: &[u8]) -> Result<Option<Position>, Fault> {
        let newest = match self.memtables.oldest(key, Position::start_of(Revision::FIRST)) {
            Some(oldest) => self.memtables.change_at(oldest).before(),
            None => match self.flushed_image(key)? {
                Some(image) => Some(image.modified),
                None => self.tables.find::<Tombstone>(self.txn, key)?.map(|tombstone| tombstone.at),
            },
        };
        Ok(newest.filter(|at| self.is_kept(*at)))
    }

    /// Chooses where a backward search for position `from` starts in the key's chain of changes. Returns the key's
    /// first change at or after `from` that is in the index `kidx`. If there is no such change, returns `newest`, the
    /// key's newest change in the tables.
    fn nearest(&self, key: &[u8], from: Position, newest: Position) -> Result<Position, Fault> {
        let bound = tables::history_key(key, from);
        let Some((row_key, _)) = self.tables.seek(self.txn, Table::History, &bound)? else {
            return Ok(newest);
        };
        self.read_ahead.fetch(row_key);
        let parsed = tables::parse_history_key(row_key);
        let (found, at) = parsed.ok_or_else(|| Table::History.corrupt(row_key))?;
        Ok(if found == key { at.min(newest) } else { newest })
    }

    fn loaded(&self, key: &[u8], location: ChangeLocation) -> Result<LoadedChange<'a>, Fault> {
        Ok(match location {
            ChangeLocation::Memory(found) => LoadedChange::Memory(self.memtables.change_at(found)),
            ChangeLocation::Table(at) => {
                let change = self.tables.change(self.txn, self.read_ahead, key, at)?;
                LoadedChange::Table(at, Box::new(change))
            }
        })
    }

    fn location_before(
        &self,
        key: &[u8],
        location: ChangeLocation,
        loaded: &LoadedChange<'_>,
    ) -> Option<ChangeLocation> {
        if let ChangeLocation::Memory(found) = location
            && let Some(before) = self.memtables.before(key, found)
        {
            return Some(ChangeLocation::Memory(before));
        }
        loaded.before().filter(|at| self.is_kept(*at)).map(ChangeLocation::Table)
    }
}

/// Why an operation failed. [`split_rejection`] separates the two cases before a result leaves `mvcc`.
pub(super) enum OpError {
    Rejected(Reason),
    Failed(Fault),
}

impl From<Reason> for OpError {
    fn from(reason: Reason) -> Self {
        Self::Rejected(reason)
    }
}

impl From<Fault> for OpError {
    fn from(fault: Fault) -> Self {
        Self::Failed(fault)
    }
}

/// Separates a rejection, which is an answer of the group, from a fault of this member.
pub(super) fn split_rejection<T>(result: Result<T, OpError>) -> Result<Result<T, Reason>, Fault> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(OpError::Rejected(reason)) => Ok(Err(reason)),
        Err(OpError::Failed(fault)) => Err(fault),
    }
}
