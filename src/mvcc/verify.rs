//! Checks that a stored state is complete and consistent.
//!
//! A [`FullScan`] reads all rows, a part at a time. It runs in the background of a node and finds damage on disk before
//! a client reads it:
//!
//! ```text
//! for each row     ─▶ its checksum
//!                  ─▶ a lookup of its key finds it      a damaged inner page can lead elsewhere
//! for each table   ─▶ the number of rows
//! at the end       ─▶ the hash of the state, computed from all rows
//! ```
//!
//! Only the row counts and the recomputed hash can detect a missing row. A checksum detects only a changed row, and a
//! lookup cannot tell a lost row from a key that never existed. The hashes that members compare with each other do not
//! change when a row is lost, because they are updated by writes and not computed from the rows on disk.
//!
//! [`View::verify`] also checks the references between the tables. It runs for small states at each start, and after
//! each step of the tests. `latest` has the current keys, `gone` the deleted keys, `ev` the history of changes, `kidx`
//! an index of the history by key, and `val` the large values (see `tables.rs`):
//!
//! ```text
//! latest ◀──▶ lease_keys ──▶ lease          latest ──▶ val      a key has the state of its last change, and each
//!    │                                         ▲                change replaced the state of the previous one
//!    └─▶ ev ──▶ ev ──▶ … ──────────────────────┘
//! gone ─▶ ┘     ▲
//!             kidx
//! ```
//!
//! Invariant: all rows are read through one `View` of the state on disk. Otherwise the computed hash and the row counts
//! would not match the stored ones.
//!
//! Keeping one view open has a cost: LMDB cannot reuse pages until the scan ends. The alternative is to store one hash
//! per range of rows, and to scan each range in a short-lived view. But then every flush would have to track which rows
//! of which range it changes.

use super::dedup::ClientRow;
use super::hash;
use super::head::Head;
use super::policy::PolicyRow;
use super::read::Reader;
use super::records::{
    FIRST_SEQUENCE, Format, Image, KeyChange, LeaseRow, MembershipRow, MetaRow, StoredValue, Table,
    TableRow, Tombstone, next_sequence,
};
use super::tables::{self, check_row};
use super::tokens::TokenRow;
use super::view::View;
use crate::api::Position;
use crate::error::Fault;
use crate::types::Revision;
use std::borrow::Borrow;
use std::ops::Bound;

/// States up to this size are verified completely when they are opened or received. For a larger state this would take
/// too long.
pub(crate) const VERIFIED_BYTES: u64 = 32 << 20;

/// The progress of a scan of all rows.
#[derive(Debug)]
pub(crate) struct FullScan<V> {
    view: V,
    /// The tables that are left to scan, beginning with the current table.
    tables: &'static [Table],
    /// The last key that was read in the current table, and the number of rows so far.
    last: Option<Vec<u8>>,
    rows: u64,
    /// A copy of the state's counters, in which the scan recomputes `rows_hash`, `keys` and `clients` from the rows.
    sum: Head,
}

impl<V: Borrow<View>> FullScan<V> {
    /// Starts a scan of all tables.
    pub(crate) fn new(view: V) -> Self {
        Self::of(view, &Table::ALL)
    }

    fn of(view: V, tables: &'static [Table]) -> Self {
        let sum = Head { rows_hash: 0, keys: 0, clients: 0, ..*view.borrow().head() };
        Self { view, tables, last: None, rows: 0, sum }
    }

    /// The view that is scanned.
    pub(crate) fn view(&self) -> &View {
        self.view.borrow()
    }

    /// Checks the next rows, about `bytes_max` bytes in total, and returns their size. Returns 0 when all rows were
    /// checked and are correct.
    pub(crate) fn step(&mut self, bytes_max: usize) -> Result<usize, Fault> {
        let bytes = self.scan_rows(bytes_max)?;
        if bytes == 0 && self.hash() != self.view().hash() {
            return Err(Fault::damaged("the hash of the state does not match its rows"));
        }
        Ok(bytes)
    }

    /// Like [`step`](Self::step), but does not compare the hash at the end.
    fn scan_rows(&mut self, bytes_max: usize) -> Result<usize, Fault> {
        let mut bytes = 0;
        while bytes < bytes_max {
            let Some((&table, rest)) = self.tables.split_first() else { break };
            match self.scan_table(table, bytes_max - bytes)? {
                0 => {
                    check_count(&self.view().reader(), table, self.rows)?;
                    (self.tables, self.last, self.rows) = (rest, None, 0);
                }
                read => bytes += read,
            }
        }
        Ok(bytes)
    }

    /// The hash of the state, computed from the rows that were scanned so far.
    fn hash(&self) -> u128 {
        self.sum.state_hash()
    }

    /// Checks the next rows of a table and returns their size.
    fn scan_table(&mut self, table: Table, bytes_max: usize) -> Result<usize, Fault> {
        let state = self.view.borrow().reader();
        let start = self.last.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
        let (mut bytes, mut last) = (0, None);
        let mut prefetch = state.read_ahead.prefetcher();
        for row in state.tables.range(state.txn, table, start, Bound::Unbounded)? {
            let (key, row) = row?;
            prefetch(row);
            // Keys must ascend. A damaged page that points to earlier rows would otherwise cause an endless loop.
            if last.or(self.last.as_deref()).is_some_and(|last| last >= key) {
                return Err(table.corrupt(key));
            }
            check_row(table, key, row)?;
            if state.tables.raw(state.txn, table, key)? != Some(row) {
                return Err(table.missing(key));
            }
            let row = state.deferred.current(table, key, row);
            bytes += key.len() + row.len() + add(&mut self.sum, &state, table, key, row)?;
            self.rows += 1;
            last = Some(key);
            if bytes >= bytes_max {
                break;
            }
        }
        if let Some(key) = last {
            let kept = self.last.get_or_insert_default();
            kept.clear();
            kept.extend_from_slice(key);
        }
        Ok(bytes)
    }
}

/// Checks that `found`, the number of rows that a scan has seen, equals LMDB's own row count for the table.
pub(super) fn check_count(state: &Reader<'_>, table: Table, found: u64) -> Result<(), Fault> {
    let all = state.tables.count(state.txn, table)?;
    if found == all {
        return Ok(());
    }
    let name = table.name();
    Err(Fault::damaged(format!("table {name} has {found} rows, and should have {all}")))
}

/// Adds a row to the hash and the counters in `sum`, if its table is part of the hash. If the row refers to a value in
/// the table `val`, checks this value and returns its size. Otherwise returns 0.
fn add(
    sum: &mut Head,
    state: &Reader<'_>,
    table: Table,
    key: &[u8],
    row: &[u8],
) -> Result<usize, Fault> {
    match table {
        Table::Latest => {
            let image = Image::decode(key, row)?;
            let value = check_digest(state, key, &image)?;
            sum.add(image.hash(key));
            sum.keys += 1;
            return Ok(value);
        }
        Table::Leases => {
            let id = tables::parse_lease_key(key).ok_or_else(|| table.corrupt(key))?;
            sum.add(LeaseRow::decode(key, row)?.hash(id));
        }
        Table::Dedup => {
            let id = tables::parse_client_key(key).ok_or_else(|| table.corrupt(key))?;
            sum.add(ClientRow::decode(key, row)?.hash(id));
            sum.clients += 1;
        }
        Table::Meta if key == MembershipRow::KEY => {
            sum.add(MembershipRow::decode(key, row)?.hash());
        }
        Table::Meta if key == PolicyRow::KEY => sum.add(PolicyRow::decode(key, row)?.hash()),
        Table::Meta if key == TokenRow::KEY => sum.add(TokenRow::decode(key, row)?.hash()),
        Table::Meta
        | Table::Tombstones
        | Table::Values
        | Table::Events
        | Table::History
        | Table::Attachments => {}
    }
    Ok(0)
}

/// Checks the value of a key against the digest in `image`. Returns the size of the value, or 0 if it is stored inline.
pub(super) fn check_digest(state: &Reader<'_>, key: &[u8], image: &Image) -> Result<usize, Fault> {
    let value = state.value(key, image)?;
    if StoredValue::of(&value) == image.value {
        return Ok(if matches!(image.value, StoredValue::Large { .. }) { value.len() } else { 0 });
    }
    Err(Table::Values.corrupt(&tables::position_key(image.modified)))
}

impl View {
    /// Computes the hash of the state again from all rows. The view must contain only flushed data.
    #[cfg(test)]
    pub(crate) fn recompute_hash(&self) -> Result<u128, Fault> {
        // The other tables contain the history and indexes, which are not part of the hash.
        const HASHED: [Table; 4] = [Table::Latest, Table::Leases, Table::Dedup, Table::Meta];
        let mut scan = FullScan::of(self, &HASHED);
        while scan.scan_rows(usize::MAX)? > 0 {}
        Ok(scan.hash())
    }

    /// Checks every row and its references. Reads all rows, many of them several times. The view must contain only
    /// flushed data.
    pub(crate) fn verify(&self) -> Result<(), Fault> {
        let state = self.reader();
        let _scan = state.read_ahead.for_scan();
        let mut scan = FullScan::new(self);
        while scan.step(usize::MAX)? > 0 {}
        let format: Format = state.tables.meta(state.txn)?;
        ensure(format == Format::of(self.head().level), || {
            Fault::damaged("the format of the state is not that of the group's level")
        })?;
        check_attachments(&state)?;
        check_leases_exist(&state)?;
        check_events(&state)?;
        check_chains(&state)?;
        check_values(&state)
    }
}

impl Reader<'_> {
    /// Calls `visit` for each row of a table.
    pub(super) fn each(
        &self,
        table: Table,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let mut prefetch = self.read_ahead.prefetcher();
        for row in self.tables.range(self.txn, table, Bound::Unbounded, Bound::Unbounded)? {
            let (key, row) = row?;
            prefetch(row);
            visit(key, self.deferred.current(table, key, row))?;
        }
        Ok(())
    }
}

fn ensure(is_right: bool, fault: impl FnOnce() -> Fault) -> Result<(), Fault> {
    if is_right { Ok(()) } else { Err(fault()) }
}

/// Checks that `latest` and `lease_keys` agree on the lease or the deadline of each key.
fn check_attachments(state: &Reader<'_>) -> Result<(), Fault> {
    state.each(Table::Latest, |key, row| {
        let lifetime = Image::decode(key, row)?.lifetime;
        let Some(row_key) = tables::attachment_key(lifetime, key) else { return Ok(()) };
        let attached = state.tables.raw(state.txn, Table::Attachments, &row_key)?;
        ensure(attached.is_some(), || Table::Attachments.missing(&row_key))
    })?;
    state.each(Table::Attachments, |row_key, _| {
        let pair = tables::parse_attachment_key(row_key);
        let (lifetime, key) = pair.ok_or_else(|| Table::Attachments.corrupt(row_key))?;
        match state.image(key)? {
            Some(image) if image.lifetime == lifetime => Ok(()),
            _ => Err(Table::Attachments.corrupt(row_key)),
        }
    })
}

/// Checks that each lease in `lease_keys` exists. Both tables have the same order.
pub(super) fn check_leases_exist(state: &Reader<'_>) -> Result<(), Fault> {
    state.each(Table::Attachments, |row_key, _| {
        let pair = tables::parse_attachment_key(row_key);
        let (lifetime, _) = pair.ok_or_else(|| Table::Attachments.corrupt(row_key))?;
        let Some(lease) = lifetime.lease() else { return Ok(()) };
        ensure(state.lease(lease)?.is_some(), || Table::Leases.missing(&tables::lease_key(lease)))
    })
}

/// Checks that no change is missing in the history, and that the index `kidx` contains exactly the changes with
/// `sequence` 0, which is every 64th change of a key.
fn check_events(state: &Reader<'_>) -> Result<(), Fault> {
    let mut last: Option<Position> = None;
    let mut restored = None;
    let mut indexed = 0;
    state.each(Table::Events, |row_key, row| {
        let at =
            tables::parse_position_key(row_key).ok_or_else(|| Table::Events.corrupt(row_key))?;
        let change = KeyChange::decode(row_key, row)?;
        let follows = match last {
            // In a state that was restored from a backup, the history begins with a marker row that changes no key.
            None if change.is_restore() => {
                restored = Some(at.revision);
                at.sub == 0 && at.revision <= state.compact_revision
            }
            Some(_) if change.is_restore() => false,
            // The first row may be any compacted change, even one in the middle of a revision, because compacted rows
            // are deleted a few at a time.
            None => at.revision <= first_kept(state),
            Some(last) if at.revision == last.revision => {
                at.sub == last.sub + 1 && restored != Some(at.revision)
            }
            Some(last) => at == Position::start_of(last.revision.next()),
        };
        let is_indexed = change.sequence != 0 || {
            indexed += 1;
            let history = tables::history_key(&change.key, at);
            state.tables.raw(state.txn, Table::History, &history)?.is_some()
        };
        last = Some(at);
        ensure(follows && is_indexed, || Table::Events.corrupt(row_key))
    })?;
    let newest = last.map_or(Revision::FIRST, |last| last.revision);
    let rows = state.tables.count(state.txn, Table::History)?;
    ensure(newest == state.revision && rows == indexed, || {
        Fault::damaged("the history does not end at the newest revision")
    })
}

/// The oldest revision whose changes must all exist.
fn first_kept(state: &Reader<'_>) -> Revision {
    state.compact_revision.max(Revision::FIRST.next())
}

/// Checks the history of each key: each change replaced the state that the previous change wrote, and the last change
/// wrote the current state. Each change that is not compacted must be referred to exactly once: by the key's next
/// change, or by its row in `latest` or `gone`.
fn check_chains(state: &Reader<'_>) -> Result<(), Fault> {
    // Two sums of hashed positions must be equal: `all` covers every change, and `known` every reference to a change.
    let (mut all, mut known) = (0u128, 0u128);
    let sum = |sum: &mut u128, at: Position| {
        if state.is_kept(at) {
            *sum = sum.wrapping_add(hash::digest(&tables::position_key(at)));
        }
    };
    let begin = first_there(state)?;
    let is_there = |at: Position| begin.is_some_and(|begin| at >= begin);
    state.each(Table::Events, |row_key, row| {
        let at =
            tables::parse_position_key(row_key).ok_or_else(|| Table::Events.corrupt(row_key))?;
        let change = KeyChange::decode(row_key, row)?;
        if change.is_restore() {
            return Ok(());
        }
        // Compaction removes the values of a compacted change before its row.
        if state.is_kept(at) {
            for image in change.prev.iter().chain(&change.new) {
                check_digest(state, &change.key, image)?;
            }
        }
        sum(&mut all, at);
        let right = match change.before() {
            Some(before) if is_there(before) => {
                sum(&mut known, before);
                let before =
                    state.tables.change(state.txn, state.read_ahead, &change.key, before)?;
                before.new == change.prev && change.sequence == next_sequence(before.sequence)
            }
            _ => match &change.prev {
                Some(prev) => change.sequence == next_sequence(prev.sequence),
                None => change.deleted_at.is_some() || change.sequence == FIRST_SEQUENCE,
            },
        };
        ensure(right, || Table::Events.corrupt(row_key))
    })?;
    state.each(Table::Latest, |key, row| {
        let image = Image::decode(key, row)?;
        if !is_there(image.modified) {
            return Ok(());
        }
        sum(&mut known, image.modified);
        let change = state.tables.change(state.txn, state.read_ahead, key, image.modified)?;
        ensure(change.new == Some(image), || Table::Latest.corrupt(key))
    })?;
    state.each(Table::Tombstones, |key, row| {
        let tombstone = Tombstone::decode(key, row)?;
        ensure(is_there(tombstone.at), || Table::Tombstones.corrupt(key))?;
        sum(&mut known, tombstone.at);
        let change = state.tables.change(state.txn, state.read_ahead, key, tombstone.at)?;
        ensure(change.new.is_none() && change.sequence == tombstone.sequence, || {
            Table::Tombstones.corrupt(key)
        })
    })?;
    ensure(all == known, || Fault::damaged("the history contains a change that no key refers to"))
}

/// The position of the first row of the history. It can be below the compact revision, if not yet deleted.
pub(super) fn first_there(state: &Reader<'_>) -> Result<Option<Position>, Fault> {
    let first = state.tables.seek(state.txn, Table::Events, &[0])?;
    let parse =
        |(key, _)| tables::parse_position_key(key).ok_or_else(|| Table::Events.corrupt(key));
    first.map(parse).transpose()
}

/// Checks that the table `val` has no unreferenced value. It is enough to compare the numbers of references and values,
/// because earlier checks have shown that each reference finds its value and that no value is referred to twice.
fn check_values(state: &Reader<'_>) -> Result<(), Fault> {
    let mut needed = 0;
    let mut need = |image: Option<&Image>| {
        needed += u64::from(image.is_some_and(|it| matches!(it.value, StoredValue::Large { .. })));
    };
    state.each(Table::Latest, |key, row| {
        need(Some(&Image::decode(key, row)?));
        Ok(())
    })?;
    state.each(Table::Events, |row_key, row| {
        let prev = KeyChange::decode(row_key, row)?.prev;
        let is_compacted = tables::parse_position_key(row_key).is_some_and(|at| !state.is_kept(at));
        if let Some(prev) = &prev
            && is_compacted
            && state
                .tables
                .raw(state.txn, Table::Values, &tables::position_key(prev.modified))?
                .is_none()
        {
            return Ok(());
        }
        need(prev.as_ref());
        Ok(())
    })?;
    let there = state.tables.count(state.txn, Table::Values)?;
    ensure(there == needed, || Fault::damaged("table val: there are values that no key refers to"))
}
