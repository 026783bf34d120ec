//! Defers the overwrites in `latest`, so that each written page has several of them.
//!
//! With random keys in a large table, a flush has about one change for each page, and LMDB writes
//! the whole page. So a large flush writes an overwrite only to the history, and keeps the new row
//! of `latest` in memory. These *deferred rows* are sorted into *buckets* of neighbouring keys. When
//! they take too much memory, each flush also writes the buckets that have waited longest.
//!
//! ```text
//! buckets   │ a … f │ g … m │ n … s │ t … z │      a reader takes a key's row from its bucket, if that has one
//!                       ▼ the oldest
//! latest    │ a b c d e f g h i j k l m n o p … │
//! ```
//!
//! The row `deferred` of the table `meta` has a position in the history, and all earlier changes are
//! in `latest`. So opening the tables rebuilds the deferred rows from the end of `ev`.
//!
//! Rejected designs
//! - A second table for the recent rows. Its own pages would cost four times as much.
//! - Deferring new keys and deletes too. Scans and counts would have to merge two sets of keys.
//!
//! Invariants
//! - A deferred key has a row in `latest`, which is an earlier state of the key.
//! - Compaction removes no change from that position on.
//! - Rows are deferred only from [`Level::DEFERRED_WRITES`] on. A snapshot has none: it gives each
//!   key its current row.
//! - A reader takes its version, then the deferred rows, and then its transaction. The deferred rows
//!   may thus be older than the transaction, but only by flushes that the version's memtables have.

use super::head::Head;
use super::records::{DeferredSince, KeyChange, MetaRow, Table, TableRow};
use super::tables::{self, Tables};
use crate::api::Position;
use crate::api::level::Level;
use crate::error::Fault;
use crate::fault::{Mutant, mutant};
use crate::lmdb::ReadAhead;
use crate::tuning::tuning;
use bytes::Bytes;
use heed::{RoTxn, RwTxn};
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

/// The deferred rows take at most this part of the size of `latest`.
const PART_OF_TABLE: u64 = 8;
/// A flush may write this many buckets more than its own rows make necessary.
const SPARE_BUCKETS: usize = 4;
/// How many changes are sorted at once when the deferred rows are rebuilt.
const REBUILT_AT_ONCE: usize = 32 << 10;

/// The new row of a key, or `None` if its row in `latest` is the current one.
pub(super) type DeferredRow = Option<Vec<u8>>;

/// The deferred rows after one commit. A clone shares the buckets.
#[derive(Clone, Default)]
pub(super) struct DeferredRows {
    /// The index of the last log entry in the tables. It may be `None` until they are first flushed.
    pub(super) flushed: Option<u64>,
    /// In the order of their keys. The first one also takes all lower keys.
    buckets: Vec<Arc<RowBucket>>,
    /// The number of changes that were flushed so far.
    changes: u64,
}

impl std::fmt::Debug for DeferredRows {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeferredRows").field("bytes", &self.bytes()).finish_non_exhaustive()
    }
}

/// The start of a flush: the value of [`DeferredRows::changes`], and the position of its first change.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct FlushStart {
    changes: u64,
    at: Position,
}

/// The deferred rows from one key up to the next bucket.
struct RowBucket {
    start: Bytes,
    /// The keys and their rows, one after the other.
    content: Vec<u8>,
    /// For each key, in order: where it begins in `content`, and where its row does.
    offsets: Vec<(u32, u32)>,
    /// The flush that has deferred the oldest row. It means nothing in an empty bucket.
    since: FlushStart,
}

impl RowBucket {
    fn empty(start: Bytes, since: FlushStart) -> Self {
        Self { start, content: Vec::new(), offsets: Vec::new(), since }
    }

    fn is_empty(&self) -> bool {
        self.offsets.is_empty()
    }

    fn bytes(&self) -> usize {
        self.content.len() + size_of_val(&self.offsets[..])
    }

    fn key(&self, (key, row): (u32, u32)) -> &[u8] {
        &self.content[key as usize..row as usize]
    }

    fn entry(&self, index: usize) -> (&[u8], &[u8]) {
        let offsets = self.offsets[index];
        let end = self.offsets.get(index + 1).map_or(self.content.len(), |next| next.0 as usize);
        (self.key(offsets), &self.content[offsets.1 as usize..end])
    }

    fn entries(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        (0..self.offsets.len()).map(|index| self.entry(index))
    }

    fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let index = self.offsets.binary_search_by(|offsets| self.key(*offsets).cmp(key)).ok()?;
        Some(self.entry(index).1)
    }

    /// Appends to `out` the buckets that replace this one after the sorted `changes` of `flush`.
    fn changed(
        &self,
        changes: &[(&[u8], DeferredRow)],
        flush: FlushStart,
        out: &mut Vec<Arc<Self>>,
    ) {
        let (mut old, mut entries) = (self.entries().peekable(), Vec::new());
        for (key, row) in changes {
            entries.extend(std::iter::from_fn(|| old.next_if(|(next, _)| next < key)));
            old.next_if(|(next, _)| next == key);
            entries.extend(row.as_deref().map(|row| (*key, row)));
        }
        entries.extend(old);
        let since = if self.is_empty() { flush } else { self.since };
        let bytes_of = |entries: &[(&[u8], &[u8])]| -> usize {
            entries.iter().map(|(key, row)| key.len() + row.len()).sum()
        };
        let parts = bytes_of(&entries) / tuning().deferral.bucket_bytes + 1;
        let mut start = Some(self.start.clone());
        for part in entries.chunks(entries.len().div_ceil(parts).max(1)) {
            let start = start.take().unwrap_or_else(|| Bytes::copy_from_slice(part[0].0));
            let mut bucket = Self::empty(start, since);
            bucket.content.reserve_exact(bytes_of(part));
            bucket.offsets.reserve_exact(part.len());
            for (key, row) in part {
                let at = bucket.content.len() as u32;
                bucket.offsets.push((at, at + key.len() as u32));
                bucket.content.extend_from_slice(key);
                bucket.content.extend_from_slice(row);
            }
            out.push(Arc::new(bucket));
        }
    }
}

impl DeferredRows {
    /// Reads the rows that were deferred when the tables were last written. The result may also
    /// have rows that equal those in `latest`.
    pub(super) fn rebuild(
        txn: &RoTxn<'_>,
        tables: Tables,
        read_ahead: &ReadAhead,
        DeferredSince(since): DeferredSince,
    ) -> Result<Self, Fault> {
        let flushed = tables.meta::<Head>(txn)?.applied.map(|at| at.index);
        let mut deferred = Self { flushed, ..Self::default() };
        if mutant(Mutant::DeferredRowsAreNotRebuilt) {
            return Ok(deferred);
        }
        let first = tables::position_key(since);
        tables.raw(txn, Table::Events, &first)?.ok_or_else(|| Table::Events.missing(&first))?;
        let from = Bound::Included(&first[..]);
        let mut rows = tables.range(txn, Table::Events, from, Bound::Unbounded)?.peekable();
        let mut count_row = read_ahead.row_counter();
        while rows.peek().is_some() {
            let (mut newest, mut count) = (BTreeMap::new(), 0);
            for row in rows.by_ref().take(REBUILT_AT_ONCE) {
                let (at, row) = row?;
                count_row(at);
                let KeyChange { key, new, .. } = KeyChange::decode(at, row)?;
                let row = new.map(|image| image.with_encoded(&key, <[u8]>::to_vec));
                newest.insert(key, row);
                count += 1;
            }
            let changes =
                Vec::from_iter(newest.iter_mut().map(|(key, row)| (&key[..], row.take())));
            deferred.take(&changes, since, count);
        }
        Ok(deferred)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.buckets.iter().all(|bucket| bucket.is_empty())
    }

    fn bytes(&self) -> usize {
        self.buckets.iter().map(|bucket| bucket.bytes()).sum()
    }

    /// The deferred row of a key. Does not verify its checksum.
    pub(super) fn get(&self, key: &[u8]) -> Option<&[u8]> {
        let after = self.buckets.partition_point(|bucket| bucket.start <= key);
        self.buckets.get(after.saturating_sub(1))?.get(key)
    }

    /// The current row for a key and the `row` that a table has for it.
    pub(super) fn current<'a>(&'a self, table: Table, key: &[u8], row: &'a [u8]) -> &'a [u8] {
        if table == Table::Latest { self.get(key).unwrap_or(row) } else { row }
    }

    /// All changes before this position are in `latest`. `None` if all are.
    pub(super) fn since(&self) -> Option<Position> {
        Some(self.buckets[self.oldest()?].since.at)
    }

    /// The index of the bucket that has waited longest.
    fn oldest(&self) -> Option<usize> {
        let waiting = self.buckets.iter().enumerate().filter(|(_, bucket)| !bucket.is_empty());
        waiting.min_by_key(|(_, bucket)| bucket.since).map(|(index, _)| index)
    }

    /// How many bytes of rows may wait after a flush of `changes` changes that leads to `head`. With
    /// 0, that flush defers nothing.
    pub(super) fn room(
        txn: &RoTxn<'_>,
        tables: Tables,
        head: &Head,
        changes: u32,
    ) -> Result<usize, Fault> {
        let (limits, table) = (tuning().deferral, tables.bytes(txn, Table::Latest)?);
        let is_worth_it = changes as usize >= limits.changes_min && table >= limits.table_bytes_min;
        if !is_worth_it || head.level < Level::DEFERRED_WRITES {
            return Ok(0);
        }
        Ok(usize::try_from(table / PART_OF_TABLE).unwrap_or(usize::MAX).min(limits.bytes_max))
    }

    /// Takes the sorted `changes` of a flush, which has `count` changes from the position `first` on.
    pub(super) fn take(
        &mut self,
        mut changes: &[(&[u8], DeferredRow)],
        first: Position,
        count: u32,
    ) {
        let flush = FlushStart { changes: self.changes, at: first };
        self.changes += u64::from(count);
        if self.buckets.is_empty() {
            self.buckets.push(Arc::new(RowBucket::empty(Bytes::new(), flush)));
        }
        let old = std::mem::take(&mut self.buckets);
        for (index, bucket) in old.iter().enumerate() {
            let count = old.get(index + 1).map_or(changes.len(), |next| {
                changes.partition_point(|(key, _)| next.start > *key)
            });
            let own;
            (own, changes) = changes.split_at(count);
            if own.iter().any(|(key, row)| row.is_some() || bucket.get(key).is_some()) {
                bucket.changed(own, flush, &mut self.buckets);
            } else if !bucket.is_empty() {
                self.buckets.push(Arc::clone(bucket));
            }
        }
    }

    /// Writes the buckets that are due after a flush, which has added `added` bytes and has `room`.
    pub(super) fn write_due(
        &mut self,
        txn: &mut RwTxn<'_>,
        tables: Tables,
        added: usize,
        room: usize,
    ) -> Result<(), Fault> {
        let limits = tuning().deferral;
        let mut bytes = self.bytes();
        // Many buckets can become due together, and must not all delay one flush.
        let bytes_min = bytes.saturating_sub(2 * added + SPARE_BUCKETS * limits.bucket_bytes);
        while let Some(oldest) = self.oldest()
            && bytes > bytes_min
        {
            // The age bounds how much of the history a start has to read.
            let age = self.changes - self.buckets[oldest].since.changes;
            if bytes <= room && age <= limits.changes_max {
                break;
            }
            bytes -= self.write_bucket(txn, tables, oldest)?;
        }
        Ok(())
    }

    /// Writes a few of the buckets that have waited longest.
    pub(super) fn write_some(&mut self, txn: &mut RwTxn<'_>, tables: Tables) -> Result<(), Fault> {
        self.write_due(txn, tables, 0, 0)
    }

    /// Returns the size that the bucket had.
    fn write_bucket(
        &mut self,
        txn: &mut RwTxn<'_>,
        tables: Tables,
        index: usize,
    ) -> Result<usize, Fault> {
        // The empty bucket stays, so that new rows of its keys do not join an older neighbour.
        let empty = RowBucket::empty(self.buckets[index].start.clone(), self.buckets[index].since);
        let bucket = std::mem::replace(&mut self.buckets[index], Arc::new(empty));
        for (key, row) in bucket.entries() {
            tables.put_raw(txn, Table::Latest, key, row)?;
        }
        Ok(bucket.bytes())
    }

    /// Makes the row in `meta` say from where these rows can be rebuilt.
    pub(super) fn note_since(&self, txn: &mut RwTxn<'_>, tables: Tables) -> Result<(), Fault> {
        match self.since() {
            Some(since) => tables.put_meta(txn, &DeferredSince(since)),
            None => tables.remove_if_exists(txn, Table::Meta, DeferredSince::KEY),
        }
    }
}
