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
//! These values lie at random places in `val`, and each would cost a page. So from [`Level::DEFERRED_WRITES`] on, a
//! large compaction is a [`Sweep`]: it lists the values of up to millions of changes, deletes them in the order of
//! their pages, and only then deletes the changes.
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
use super::sweep::Sweep;
use super::tables::{self, Tables};
use crate::api::level::Level;
use crate::api::{Applied, Position};
use crate::error::{Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb;
use crate::types::Revision;
use crate::util::poison::IgnorePoison;
use heed::{RoTxn, RwTxn};
use std::ops::{Bound, Range};

/// The most values that a sweep lists. Each takes 16 bytes of memory.
const SWEPT_VALUES_MAX: usize = 1 << 21;
/// A step that only reads changes takes this many times as many rows as one that deletes them.
const READ_FACTOR: usize = 8;
/// In a smaller table of values, even a small sweep finds several values on each page.
const LARGE_TABLE_BYTES: u64 = 16 << 20;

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

/// The first position that is not compacted.
fn first_kept(head: &Head) -> Position {
    let mut first_kept = head.compact_revision;
    if mutant(Mutant::CompactionOneTooFar) {
        first_kept = first_kept.next().min(head.revision);
    }
    Position::start_of(first_kept)
}

/// Consecutive changes of the history, reduced to what their deletion needs.
struct DeadChanges {
    count: usize,
    /// The position after the last change.
    end: Position,
    /// The large values that the changes have replaced.
    values: Vec<Position>,
    /// The changes that have a row in `kidx`, and the deletes, which may have one in `gone`.
    with_more_rows: Vec<(Position, KeyChange)>,
}

impl DeadChanges {
    /// Reads up to `rows_max` of the first changes in a range of the history.
    fn read(store: &Store, range: Range<Position>, rows_max: usize) -> Result<Self, Fault> {
        let mut dead =
            Self { count: 0, end: range.end, values: Vec::new(), with_more_rows: Vec::new() };
        let [start, end] = [range.start, range.end].map(tables::position_key);
        let (start, end) = (Bound::Included(&start[..]), Bound::Excluded(&end[..]));
        let (txn, mut prefetch) = (store.writers_txn()?, store.read_ahead().prefetcher());
        for row in store.tables.range(&txn, Table::Events, start, end)?.take(rows_max) {
            let (key, row) = row?;
            prefetch(row);
            let at = tables::parse_position_key(key).ok_or_else(|| Table::Events.corrupt(key))?;
            let change = KeyChange::decode(key, row)?;
            dead.count += 1;
            dead.end = Position { sub: at.sub + 1, ..at };
            dead.values.extend(change.replaced_value());
            if !change.is_restore() && (change.sequence == 0 || change.new.is_none()) {
                dead.with_more_rows.push((at, change));
            }
        }
        Ok(dead)
    }

    /// Deletes the changes, which must be the first ones of the history. Leaves their values.
    fn delete(&self, txn: &mut RwTxn<'_>, tables: Tables) -> Result<(), Fault> {
        let end = tables::position_key(self.end);
        if tables.remove_below(txn, Table::Events, &end)? != self.count {
            return Err(Table::Events.corrupt(&end));
        }
        for (at, KeyChange { key, new, sequence, .. }) in &self.with_more_rows {
            if *sequence == 0 {
                tables.remove(txn, Table::History, &tables::history_key(key, *at))?;
            }
            if new.is_none()
                && tables.find::<Tombstone>(txn, key)?.is_some_and(|tombstone| tombstone.at == *at)
            {
                tables.remove(txn, Table::Tombstones, key)?;
            }
        }
        Ok(())
    }
}

impl Store {
    /// Deletes up to `rows_max` compacted changes, or prepares that. Returns true if none is left. Only the thread that writes the tables
    /// may call this. It does so in short steps, so that its flushes of new changes to disk never wait long.
    pub(crate) fn compact_step(&self, rows_max: usize) -> Result<bool, Fault> {
        assert!(rows_max > 0, "a compaction step must delete at least one row");
        let mut sweep = self.pending.sweep.lock().ignore_poison();
        *sweep = match std::mem::take(&mut *sweep) {
            Sweep::Idle => return self.begin_compacting(&mut sweep, rows_max),
            Sweep::Listing { next, end, values } => {
                self.list_values(next..end, values, rows_max)?
            }
            Sweep::Values { end, mut values } => {
                let step = values.split_off(values.len().saturating_sub(rows_max));
                self.delete_rows(None, step.iter().rev())?;
                if values.is_empty() {
                    Sweep::Changes { end }
                } else {
                    Sweep::Values { end, values }
                }
            }
            Sweep::Changes { end } => {
                let all = Position::start_of(0.into())..end;
                let dead = DeadChanges::read(self, all, rows_max)?;
                self.delete_rows(Some(&dead), [].iter())?;
                if dead.count < rows_max { Sweep::Idle } else { Sweep::Changes { end } }
            }
        };
        Ok(false)
    }

    /// A value that changes whenever the steps begin another kind of work.
    pub(crate) fn sweep_stage(&self) -> impl PartialEq + Send + use<> {
        std::mem::discriminant(&*self.pending.sweep.lock().ignore_poison())
    }

    /// The step while no sweep runs. It removes a small compaction at once, and begins a sweep for a large one.
    fn begin_compacting(&self, sweep: &mut Sweep, rows_max: usize) -> Result<bool, Fault> {
        let head: Head = self.read_head()?.0;
        let (start, kept) = (Position::start_of(0.into()), first_kept(&head));
        // The deferred rows are rebuilt from their changes after a crash, so these have to stay.
        let end = self.pending.deferred.load().since().map_or(kept, |since| since.min(kept));
        let dead = DeadChanges::read(self, start..end, rows_max)?;
        let is_all = dead.count < rows_max;
        if dead.count == 0 && end < kept {
            self.write_deferred()?;
        } else if is_all || head.level < Level::DEFERRED_WRITES {
            self.delete_rows(Some(&dead), dead.values.iter())?;
        } else {
            *sweep = Sweep::Listing { next: start, end, values: Vec::new() };
        }
        Ok(is_all && end == kept)
    }

    fn list_values(
        &self,
        range: Range<Position>,
        mut values: Vec<Position>,
        rows_max: usize,
    ) -> Result<Sweep, Fault> {
        let rows_max = rows_max.saturating_mul(READ_FACTOR);
        let DeadChanges { count, end: next, values: more, .. } =
            DeadChanges::read(self, range.clone(), rows_max)?;
        values.extend(more);
        if count == rows_max && values.len() < SWEPT_VALUES_MAX {
            return Ok(Sweep::Listing { next, end: range.end, values });
        }
        values.sort_unstable_by(|one, other| other.cmp(one));
        Ok(Sweep::Values { end: next, values })
    }

    /// Deletes changes and large values in one transaction.
    fn delete_rows<'a>(
        &self,
        changes: Option<&DeadChanges>,
        values: impl ExactSizeIterator<Item = &'a Position>,
    ) -> Result<(), Fault> {
        if changes.is_none_or(|changes| changes.count == 0) && values.len() == 0 {
            return Ok(());
        }
        let (mut txn, tables) = (self.env.write_txn()?, self.tables);
        if let Some(changes) = changes {
            changes.delete(&mut txn, tables)?;
        }
        for at in values {
            // A sweep before a restart may have deleted the value.
            tables.remove_if_exists(&mut txn, Table::Values, &tables::position_key(*at))?;
        }
        failpoint(Failpoint::CompactStepWritten);
        txn.commit().map_err(lmdb::failed(&self.env))
    }

    /// Whether the next sweep would write much less for each value if it had more of them. That
    /// holds until it has about one for each key.
    pub(crate) fn is_sweep_too_small(&self) -> Result<bool, Fault> {
        // A step holds this lock while it writes, and only the caller starts one.
        if !matches!(*self.pending.sweep.lock().ignore_poison(), Sweep::Idle) {
            return Ok(false);
        }
        let txn = self.writers_txn()?;
        let head: Head = self.tables.meta(&txn)?;
        let first = self.tables.seek(&txn, Table::Events, &[0])?;
        let Some(first) = first.and_then(|(key, _)| tables::parse_position_key(key)) else {
            return Ok(false);
        };
        let deferred = self.pending.deferred.load().since();
        let end =
            deferred.map_or(head.compact_revision, |at| at.revision.min(head.compact_revision));
        // A revision can have many changes, so count rows: those of the history, in proportion.
        let revisions = |end: Revision| u128::from(end.get().saturating_sub(first.revision.get()));
        let rows = u128::from(self.tables.count(&txn, Table::Events)?);
        let dead = rows * revisions(end) / revisions(head.revision.next()).max(1);
        Ok(head.level >= Level::DEFERRED_WRITES
            && first.revision < head.compact_revision
            && dead < u128::from(head.keys).min(SWEPT_VALUES_MAX as u128)
            && self.tables.bytes(&txn, Table::Values)? >= LARGE_TABLE_BYTES)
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
