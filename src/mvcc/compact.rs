//! Compaction removes old history in two steps, logical and physical.
//!
//! *Logical* compaction is a command that sets the compact revision C. No member reads or watches below C. *Physical*
//! compaction deletes the rows of the revisions below C. Each member deletes them in the background at its own pace, so
//! no answer may depend on whether they still exist.
//!
//! The table `ev` holds the history, `kidx` indexes the history by key, and `gone` holds the tombstones of deleted
//! keys. A *large value* is a value that has a row of its own.
//!
//! ```text
//!                 C = 5
//! ev     2  3  4 │5  6  7        row C stays: a watch can begin at C, and a read at C needs the changes after it
//!        └─────┘ deleted from the front, each with its row in `kidx`, with the large value that it replaced, and with
//!                its tombstone in `gone`, if the key was not created again
//! ```
//!
//! A read at revision R takes a key's state from the key's first change after R, which contains the state that it
//! replaced. If there is no such change, the read takes the current state. So no read at or above C needs a row of `ev`
//! below C.
//!
//! A large value can still be current when the put that wrote it is compacted. Its row is therefore deleted later,
//! together with the change that *replaced* the value.
//!
//! Physical compaction does not store its progress: it always continues with the first remaining row of `ev`.
//!
//! History can also be compacted by age, although the state machine has no clock. The leader proposes a
//! [`HistoryTick`](crate::api::Command::HistoryTick) command at regular intervals, and the state records which revision
//! was the newest at each of the last few ticks. Each tick compacts up to the oldest of these revisions. A new leader
//! restarts the timer for the next tick, so a change of leader delays compaction by at most one interval.

use super::apply::Writer;
use super::head::Head;
use super::read::OpError;
use super::records::{KeyChange, StoredValue, Table, TableRow, Tombstone};
use super::store::Store;
use super::tables::{self, Tables};
use crate::api::{Applied, Position};
use crate::error::{Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb;
use crate::types::Revision;
use heed::{RoTxn, RwTxn};
use std::ops::Bound;

impl Writer<'_> {
    /// Applies a `Compact` command: makes the history below revision `at` unreadable. Deletes no rows yet.
    pub(super) fn compact(&mut self, at: Revision) -> Result<Applied, OpError> {
        let (compacted, current) = (self.head.compact_revision, self.head.revision);
        if at <= compacted {
            return Err(Reason::Compacted { at: compacted }.into());
        }
        if at > current {
            return Err(Reason::FutureRevision { current }.into());
        }
        self.forget(at);
        Ok(Applied::Compacted { revision: current })
    }

    /// Applies a `HistoryTick` command: records the revision, and compacts up to that of `HISTORY_TICKS` ticks ago.
    pub(super) fn history_tick(
        &mut self,
        deciding_term: u64,
        term: u64,
    ) -> Result<Applied, OpError> {
        if term != deciding_term {
            return Err(Reason::LeaderChanged.into());
        }
        let revision = self.head.revision;
        let oldest = self.head.history_ticks.advance(revision);
        // Skip a compaction up to `Revision::FIRST`: that is the revision of the empty group, which has no history.
        if oldest > self.head.compact_revision.max(Revision::FIRST) {
            self.forget(oldest);
        }
        Ok(Applied::Acknowledged { revision })
    }

    fn forget(&mut self, before: Revision) {
        failpoint(Failpoint::CompactApplied);
        self.head.compact_revision = before;
        self.compacted = Some(before);
    }
}

/// Deletes up to `rows_max` compacted changes and their related rows. Returns true if no compacted change is left.
pub(super) fn step(env: &lmdb::Env, tables: Tables, rows_max: usize) -> Result<bool, Fault> {
    assert!(rows_max > 0, "a compaction step must delete at least one row");
    let mut txn = env.write_txn()?;
    let dead = dead_changes(&txn, tables, rows_max)?;
    for (at, change) in &dead {
        delete(&mut txn, tables, *at, change)?;
    }
    if !dead.is_empty() {
        failpoint(Failpoint::CompactStepWritten);
        txn.commit().map_err(lmdb::failed(env))?;
    }
    Ok(dead.len() < rows_max)
}

/// The size of the history that remains after a compaction up to revision `newest`: the changes of this revision and
/// the values that they replaced. Compaction can delete them only after a later revision exists.
///
/// Returns 0 while the history still has rows of older revisions.
pub(super) fn bytes_held(txn: &RoTxn<'_>, tables: Tables, newest: Revision) -> Result<u64, Fault> {
    let start = tables::position_key(Position::start_of(newest));
    let (all, start) = (Bound::Unbounded, &start[..]);
    if tables.range(txn, Table::Events, all, Bound::Excluded(start))?.next().is_some() {
        return Ok(0);
    }
    // The three history tables contain only revision `newest` now, so their whole size counts. The large values that
    // this revision replaced are in another table and are added below.
    let history = [Table::Events, Table::History, Table::Tombstones];
    let pages: u64 =
        history.into_iter().map(|table| tables.bytes(txn, table)).sum::<Result<_, _>>()?;
    let rows = tables.range(txn, Table::Events, Bound::Included(start), all)?;
    let large = rows.map(|row| {
        let (key, row) = row?;
        let prev = KeyChange::decode(key, row)?.prev;
        let large = prev.filter(|prev| matches!(prev.value, StoredValue::Large { .. }));
        Ok(large.map_or(0, |prev| prev.value.len()) as u64)
    });
    Ok(pages + large.sum::<Result<u64, Fault>>()?)
}

/// Up to `rows_max` of the oldest changes below the compact revision.
fn dead_changes(
    txn: &RoTxn<'_>,
    tables: Tables,
    rows_max: usize,
) -> Result<Vec<(Position, KeyChange)>, Fault> {
    let head: Head = tables.meta(txn)?;
    let mut first_kept = head.compact_revision;
    if mutant(Mutant::CompactionOneTooFar) {
        first_kept = first_kept.next().min(head.revision);
    }
    let end = tables::position_key(Position::start_of(first_kept));
    let rows = tables.range(txn, Table::Events, Bound::Unbounded, Bound::Excluded(&end))?;
    let dead = rows.take(rows_max).map(|row| {
        let (key, row) = row?;
        let at = tables::parse_position_key(key).ok_or_else(|| Table::Events.corrupt(key))?;
        Ok((at, KeyChange::decode(key, row)?))
    });
    dead.collect()
}

fn delete(
    txn: &mut RwTxn<'_>,
    tables: Tables,
    at: Position,
    change: &KeyChange,
) -> Result<(), Fault> {
    tables.remove(txn, Table::Events, &tables::position_key(at))?;
    if change.is_restore() {
        return Ok(());
    }
    if change.sequence == 0 {
        tables.remove(txn, Table::History, &tables::history_key(&change.key, at))?;
    }
    if change.new.is_none()
        && tables.find::<Tombstone>(txn, &change.key)?.is_some_and(|tombstone| tombstone.at == at)
    {
        tables.remove(txn, Table::Tombstones, &change.key)?;
    }
    if let Some(prev) = &change.prev
        && let StoredValue::Large { .. } = prev.value
    {
        tables.remove(txn, Table::Values, &tables::position_key(prev.modified))?;
    }
    Ok(())
}

impl Store {
    /// Deletes up to `rows_max` compacted changes. Returns true if none is left. Only the thread that writes the tables
    /// may call this. It does so in short steps, so that its flushes of new changes to disk never wait long.
    pub(crate) fn compact_step(&self, rows_max: usize) -> Result<bool, Fault> {
        step(&self.env, self.tables, rows_max)
    }

    /// The approximate size of all rows. LMDB reuses the space of deleted rows before the file grows.
    ///
    /// If the history is compacted up to the newest revision, the data that this revision replaced does not count.
    /// Compaction can delete that data only after one more write has created a newer revision. If the data counted, the
    /// storage quota could stay exceeded and block exactly this write, so the space would never be freed.
    pub(crate) fn bytes_in_use(&self) -> Result<u64, Fault> {
        let txn = self.env.read_txn()?;
        let pages = self.bytes_of_rows(&txn)?;
        let head: Head = self.tables.meta(&txn)?;
        let held = match head.compact_revision == head.revision {
            true => bytes_held(&txn, self.tables, head.revision)?,
            false => 0,
        };
        Ok(pages.saturating_sub(held))
    }
}
