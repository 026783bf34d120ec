//! Brings a copy of the tables up to date, while flushes go on in its source.
//!
//! The source's history has every change that the copy lacks, so nothing is kept in memory for the
//! copy, however long it has taken. A step reads the next changes into a memtable, and writes them as
//! a flush does. Leases, clients and the rows of `meta` have no history. So the step that
//! reaches the end of the history compares all of them with those of the source.
//!
//! Invariants
//! - The source must not delete compacted changes that the copy lacks. If it has, the step fails.
//! - The copy is a consistent state only after a step that has reached the end.

use super::deferred::DeferredRows;
use super::head::Head;
use super::memtable::{Memtable, MemtableChange};
use super::records::{KeyChange, LargeValue, Lifetime, StoredValue, Table, TableRow};
use super::store::{Store, write_memtable};
use super::tables::{self, check_row};
use crate::api::Position;
use crate::error::Fault;
use crate::fault::{Mutant, mutant};
use heed::{RoTxn, RwTxn};
use std::ops::Bound;

/// The parameters of [`Store::replay_step`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReplayStep {
    /// About how much memory the changes of one step may take.
    pub(crate) bytes_max: usize,
    /// The seed of the memtable. A client that knew it could choose keys that collide.
    pub(crate) seed: u64,
}

/// The result of [`Store::replay_step`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Replayed {
    /// The memory that the changes have taken.
    pub(crate) bytes: usize,
    /// Whether the copy now has the state that the source had when the step began.
    pub(crate) is_complete: bool,
}

impl Store {
    /// Writes the next changes that `source` has and this copy lacks, in one transaction.
    pub(crate) fn replay_step(&self, source: &Self, step: ReplayStep) -> Result<Replayed, Fault> {
        let (from, mut txn) = (source.writers_txn()?, self.env.write_txn()?);
        let own: Head = self.tables.meta(&txn)?;
        // The head lags behind the history until a step is complete, and a new state has no history.
        let last = self.tables.last(&txn, Table::Events)?.and_then(tables::parse_position_key);
        let start = Position::start_of(own.revision);
        let last = last.map_or(start, |last| last.max(start));

        let memtable = Memtable::new(step.seed, 0);
        let is_complete = source.read_changes(&from, last, &memtable, step.bytes_max)?;
        let head: Head = source.tables.meta(&from)?;
        let mut deferred = DeferredRows::clone(&self.pending.deferred.load());
        write_memtable(&mut txn, self.tables, &memtable, &head, &mut deferred)?;
        if is_complete {
            for table in [Table::Leases, Table::Dedup, Table::Meta] {
                self.make_equal(&mut txn, table, source, &from)?;
            }
        }
        // This also corrects the row `deferred` of `meta`, which is now the source's.
        self.commit(txn, deferred)?;
        Ok(Replayed { bytes: memtable.bytes(), is_complete })
    }

    /// Reads the changes after `last` until `into` has `bytes_max`. Returns whether none is left.
    fn read_changes(
        &self,
        txn: &RoTxn<'_>,
        mut last: Position,
        into: &Memtable,
        bytes_max: usize,
    ) -> Result<bool, Fault> {
        let after = tables::position_key(last);
        let mut prefetch_change = self.read_ahead().prefetcher();
        let mut prefetch_value = self.read_ahead().prefetcher();
        let mut is_lost = false;
        if mutant(Mutant::DefragmentLosesFlush) {
            is_lost = true;
        }
        for row in
            self.tables.range(txn, Table::Events, Bound::Excluded(&after), Bound::Unbounded)?
        {
            if into.bytes() >= bytes_max {
                return Ok(false);
            }
            let (row_key, row) = row?;
            prefetch_change(row);
            let successors =
                [Position { sub: last.sub + 1, ..last }, Position::start_of(last.revision.next())];
            let at = tables::parse_position_key(row_key).filter(|at| successors.contains(at));
            last = at.ok_or_else(|| Table::Events.corrupt(row_key))?;
            if std::mem::take(&mut is_lost) {
                continue;
            }
            let KeyChange { key, new, prev, deleted_at, sequence } =
                KeyChange::decode(row_key, row)?;
            let mut large = None;
            if new.as_ref().is_some_and(|new| matches!(new.value, StoredValue::Large { .. })) {
                let row = self.tables.raw(txn, Table::Values, row_key)?;
                let row = row.ok_or_else(|| Table::Values.missing(row_key))?;
                prefetch_value(row);
                large = Some(LargeValue::decode(row_key, row)?.value);
            }
            let [from, to] = [prev.as_ref(), new.as_ref()].map(Lifetime::of);
            into.move_key(&key, from, to);
            into.add_bytes(new.as_ref().map_or(0, |new| new.value.len()));
            into.put_change(
                key,
                MemtableChange { at: last, new, prev, deleted_at, sequence, large },
            );
        }
        Ok(true)
    }

    /// Gives `table` the rows that it has in the source, and writes only those that differ.
    fn make_equal(
        &self,
        txn: &mut RwTxn<'_>,
        table: Table,
        source: &Self,
        from: &RoTxn<'_>,
    ) -> Result<(), Fault> {
        let mut removed = Vec::new();
        for row in self.tables.range(txn, table, Bound::Unbounded, Bound::Unbounded)? {
            let (key, _) = row?;
            if source.tables.raw(from, table, key)?.is_none() {
                removed.push(key.to_vec());
            }
        }
        removed.iter().try_for_each(|key| self.tables.remove(txn, table, key))?;
        for row in source.tables.range(from, table, Bound::Unbounded, Bound::Unbounded)? {
            let (key, row) = row?;
            if self.tables.raw(txn, table, key)? != Some(row) {
                check_row(table, key, row)?;
                self.tables.put_raw(txn, table, key, row)?;
            }
        }
        Ok(())
    }
}
