//! The state on disk, the versions that readers see, and the flushes from memory to disk.
//!
//! A *memtable* collects applied changes in memory until it is *frozen*, which makes it read-only. The *head* is the
//! row with the counters and the log position of the state. A [`Flush`] writes a frozen memtable to the tables
//! (described in `tables.rs`) in one transaction:
//!
//! ```text
//! memtable  all changes, in the order of history ──▶ ev, val, kidx       appended
//!           the newest change of each key, in key order ──▶ latest or gone
//! leases, attachments, clients, head, membership, policy, tokens
//! ```
//!
//! A key that changed a thousand times gets a thousand rows of history and one row in `latest`. The rows of
//! `latest` are written in key order, so that each page is written once. In a large table, overwrites are
//! [deferred](super::deferred).
//!
//! Invariants
//! - After a flush, the log position in the tables is that of the last entry in the frozen memtable. The log must be on
//!   disk up to this entry before the flush begins.
//! - Only one thread writes to the tables.

use super::auth::AuthState;
use super::dedup::ChangedClients;
use super::deferred::{DeferredRow, DeferredRows};
use super::head::Head;
use super::memtable::{Memtable, MemtableChange, MemtableLengths, Memtables, RecentFlushes};
use super::records::{
    DeferredSince, Format, KeyChange, LargeValue, MembershipRow, Table, TableRow, Tombstone,
};
use super::sweep::Sweep;
use super::tables::{self, Tables};
use crate::api::Position;
use crate::error::{Fault, Reason};
use crate::fault::{Failpoint, failpoint};
use crate::lmdb::{self, OwnedReadTxn};
use crate::types::Moment;
use crate::util::poison::IgnorePoison;
use arc_swap::ArcSwap;
use bytes::Bytes;
use heed::RwTxn;
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

/// The maximum number of simultaneous views. Each `View` holds a read transaction of LMDB.
const VIEWS_MAX: u32 = 1024;
/// The number of read transactions that views cannot take. They are reserved for applying entries, opening the state
/// and checking it.
const READERS_SPARE: u32 = 16;

/// A state on disk. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Store {
    /// Declared before `env` so that it is dropped first: this handle must not outlive the LMDB environment.
    file: Arc<lmdb::DataFile>,
    pub(super) env: lmdb::Env,
    pub(super) tables: Tables,
    pub(super) newest: NewestHead,
    views: Arc<AtomicU32>,
    pub(super) pending: Arc<PendingWrites>,
}

/// The work on the tables that is left for later commits.
#[derive(Default)]
pub(super) struct PendingWrites {
    pub(super) deferred: ArcSwap<DeferredRows>,
    /// Held from a commit until `deferred` has the rows of that commit.
    pub(super) committing: Mutex<()>,
    pub(super) sweep: Mutex<Sweep>,
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Store").field("directory", &self.env.path()).finish_non_exhaustive()
    }
}

impl Store {
    /// Opens the state in a directory. Creates an empty state if there is none.
    pub(crate) fn open(dir: &Path, map_bytes: usize) -> Result<Self, Fault> {
        Self::open_with(dir, map_bytes, lmdb::Sync::LastCommitMayBeLost)
    }

    pub(crate) fn open_with(dir: &Path, map_bytes: usize, sync: lmdb::Sync) -> Result<Self, Fault> {
        let env = open_environment(dir, map_bytes, sync)?;
        let (file, tables) = (lmdb::DataFile::of(&env)?, Tables::open(&env)?);
        let store = Self::of(file, env, tables);
        store.rebuild_deferred()?;
        Ok(store)
    }

    fn rebuild_deferred(&self) -> Result<(), Fault> {
        let txn = self.writers_txn()?;
        let Some(since) = self.tables.find_meta::<DeferredSince>(&txn)? else { return Ok(()) };
        let _walk = self.walk();
        let deferred = DeferredRows::rebuild(&txn, self.tables, self.read_ahead(), since)?;
        self.pending.deferred.store(Arc::new(deferred));
        Ok(())
    }

    /// Commits `txn`, after which the rows `deferred` are those that `latest` lacks.
    pub(super) fn commit(&self, mut txn: RwTxn<'_>, deferred: DeferredRows) -> Result<(), Fault> {
        deferred.note_since(&mut txn, self.tables)?;
        let _committing = self.pending.committing.lock().ignore_poison();
        txn.commit().map_err(lmdb::failed(&self.env))?;
        self.pending.deferred.store(Arc::new(deferred));
        Ok(())
    }

    /// Writes some deferred rows, and returns whether none is left. Only the thread that writes the
    /// tables may call this.
    pub(crate) fn write_deferred(&self) -> Result<bool, Fault> {
        let mut deferred = DeferredRows::clone(&self.pending.deferred.load());
        if deferred.is_empty() {
            return Ok(true);
        }
        let mut txn = self.env.write_txn()?;
        deferred.write_some(&mut txn, self.tables)?;
        let is_done = deferred.is_empty();
        failpoint(Failpoint::CompactStepWritten);
        self.commit(txn, deferred).map(|()| is_done)
    }

    pub(crate) fn has_deferred_rows(&self) -> bool {
        !self.pending.deferred.load().is_empty()
    }

    pub(super) fn of(file: lmdb::DataFile, env: lmdb::Env, tables: Tables) -> Self {
        let (newest, views) = (NewestHead::default(), Arc::default());
        Self { file: Arc::new(file), env, tables, newest, views, pending: Arc::default() }
    }

    /// Whether `self` and `other` are handles to the same tables. Comparing their paths is enough, because a node never
    /// reuses a directory name.
    pub(crate) fn is(&self, other: &Self) -> bool {
        self.env.path() == other.env.path()
    }

    /// Whether both stores contain the same state. Compares their heads, their members, the row counts of the tables
    /// with current data, and the positions of their newest changes. The rest of the history is not compared, because
    /// each store deletes compacted rows at its own pace.
    pub(crate) fn has_state_of(&self, other: &Self) -> Result<bool, Fault> {
        Ok(self.read_head()? == other.read_head()? && self.outline()? == other.outline()?)
    }

    fn outline(&self) -> Result<(Vec<u64>, Option<Position>), Fault> {
        const PRESENT: [Table; 4] =
            [Table::Latest, Table::Leases, Table::Attachments, Table::Dedup];
        let txn = self.writers_txn()?;
        let rows = PRESENT.into_iter().map(|table| self.tables.count(&txn, table));
        let rows = rows.collect::<Result<_, Fault>>()?;
        let head: Head = self.tables.meta(&txn)?;
        let newest = self.tables.last(&txn, Table::Events)?.and_then(tables::parse_position_key);
        Ok((rows, newest.filter(|at| at.revision >= head.compact_revision)))
    }

    /// The size of the file, and how many of its bytes are free. LMDB reuses free pages but never shrinks the file.
    pub(crate) fn free(&self) -> Result<(u64, u64), Fault> {
        let (bytes, used) = (self.bytes()?, self.bytes_of_rows(&self.env.read_txn()?)?);
        Ok((bytes, bytes.saturating_sub(used)))
    }

    pub(super) fn bytes_of_rows(&self, txn: &lmdb::ReadTxn<'_>) -> Result<u64, Fault> {
        Table::ALL.into_iter().map(|table| self.tables.bytes(txn, table)).sum()
    }

    /// Creates a marker file for a scan of all rows, and keeps it until the result is dropped. If a damaged page
    /// crashes the process during the scan, the next start finds the file and checks all pages.
    pub(crate) fn walk(&self) -> lmdb::ScanMarker {
        lmdb::mark_full_scan(&self.env, &self.file.scans)
    }

    pub(super) fn read_ahead(&self) -> &lmdb::ReadAhead {
        &self.file.read_ahead
    }

    /// Copies the file of the tables into the new directory `dir`, and opens the copy. No flush may run meanwhile.
    pub(crate) fn copy_to(&self, dir: &Path, map_bytes: usize) -> Result<Self, Fault> {
        lmdb::copy_file(&self.env, dir)?;
        Self::open(dir, map_bytes)
    }

    /// Makes all flushes durable.
    pub(crate) fn force_sync(&self) -> Result<(), Fault> {
        lmdb::force_sync(&self.env)
    }

    /// The size of the LMDB data file, in bytes.
    pub(crate) fn bytes(&self) -> Result<u64, Fault> {
        self.file.bytes()
    }

    /// The path and identity of the LMDB file. A running node uses them to detect that it was deleted or replaced.
    pub(crate) fn known_file(&self) -> &lmdb::KnownFile {
        self.file.known_file()
    }

    /// The maximum size of the file. It can be lower than the `map_bytes` that was passed to `open`.
    pub(crate) fn map_bytes(&self) -> u64 {
        self.env.info().map_size as u64
    }

    /// Commits the unchanged state again, so that the next sync makes it durable. Only the thread that writes the
    /// tables may call this.
    ///
    /// A node calls this at startup, in case a sync failed in its previous run. After a failed sync the kernel marks
    /// the unwritten pages as clean and later syncs skip them, so the last commit may exist only in the page cache.
    pub(crate) fn commit_again(&self) -> Result<(), Fault> {
        let mut txn = self.env.write_txn()?;
        let head: Head = self.tables.meta(&txn)?;
        self.tables.put_meta(&mut txn, &head)?;
        txn.commit().map_err(lmdb::failed(&self.env))
    }

    /// The number of write transactions that were committed to this environment.
    #[cfg(test)]
    pub(crate) fn commits(&self) -> usize {
        self.env.info().last_txn_id
    }

    /// Reads the head and the group's membership from the tables, as of the last flush.
    pub(super) fn read_head(&self) -> Result<(Head, Option<MembershipRow>), Fault> {
        let txn = self.writers_txn()?;
        Ok((self.tables.meta(&txn)?, self.tables.find_meta(&txn)?))
    }

    /// Begins a read transaction that does not count as a view. It uses a reserved reader slot of LMDB, so it succeeds
    /// even when `VIEWS_MAX` views are open.
    pub(super) fn writers_txn(&self) -> Result<lmdb::ReadTxn<'_>, Fault> {
        Ok(self.env.read_txn()?)
    }

    pub(super) fn permit(&self) -> Result<ViewPermit, Fault> {
        let permit = ViewPermit(Arc::clone(&self.views));
        if self.views.fetch_add(1, Ordering::Relaxed) < VIEWS_MAX {
            return Ok(permit);
        }
        Err(Fault::from_reason(Reason::TooManyRequests))
    }

    /// Waits until all clones of the store and all views are dropped, so that the directory can be opened again.
    /// Returns whether that happened within `limit`.
    pub(crate) fn close(self, limit: Duration) -> bool {
        lmdb::close(self.env, limit)
    }
}

/// Counts as one view towards `VIEWS_MAX` until it is dropped.
pub(super) struct ViewPermit(Arc<AtomicU32>);

impl Drop for ViewPermit {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

pub(super) fn open_environment(
    dir: &Path,
    map_bytes: usize,
    sync: lmdb::Sync,
) -> Result<lmdb::Env, Fault> {
    let options = lmdb::Options {
        map_bytes,
        tables: Tables::COUNT,
        readers: VIEWS_MAX + READERS_SPARE,
        sync,
    };
    lmdb::open(dir, options)
}

/// Caches the head of the newest commit that a view has read, with the id of that commit. Reading the head for each
/// view would take a third of the time of a key lookup.
#[derive(Clone, Debug, Default)]
pub(super) struct NewestHead(Arc<RwLock<Option<(usize, Head)>>>);

impl NewestHead {
    /// The head that a read transaction sees.
    ///
    /// The cache is used only if the id of `txn` is still that of the newest commit. Otherwise the head is read from
    /// the tables, because `txn` may see a later commit than its id says: when LMDB begins a read transaction, it reads
    /// the id first and the root pages of the tables afterwards, and commits can happen in between. Apart from this
    /// race, an id always stands for the same rows while the environment is open.
    pub(super) fn of(
        &self,
        env: &lmdb::Env,
        txn: &OwnedReadTxn,
        tables: Tables,
    ) -> Result<Head, Fault> {
        let number = txn.id();
        if env.info().last_txn_id != number {
            return tables.meta(txn);
        }
        let known = *self.0.read().ignore_poison();
        if let Some((_, head)) = known.filter(|(known, _)| *known == number) {
            return Ok(head);
        }
        let head = tables.meta(txn)?;
        let mut newest = self.0.write().ignore_poison();
        if newest.is_none_or(|(known, _)| known < number) {
            *newest = Some((number, head));
        }
        Ok(head)
    }
}

/// A version of the state that readers see: the tables, the memtables with newer changes, and the head.
#[derive(Clone, Debug)]
pub(crate) struct StateVersion {
    pub(super) store: Store,
    pub(super) head: Head,
    pub(super) membership: Option<MembershipRow>,
    pub(super) auth: AuthState,
    /// No key has an earlier deadline. `None` if no key has one.
    pub(super) next_deadline: Option<Moment>,
    active: Option<(Arc<Memtable>, MemtableLengths)>,
    frozen: Option<Arc<Memtable>>,
    pub(super) recent: RecentFlushes,
}

impl StateVersion {
    /// Creates a version that has only the flushed data in the tables, and no memtables.
    pub(super) fn flushed(
        store: Store,
        head: Head,
        membership: Option<MembershipRow>,
        auth: AuthState,
        next_deadline: Option<Moment>,
    ) -> Self {
        let recent = RecentFlushes::default();
        Self { store, head, membership, auth, next_deadline, active: None, frozen: None, recent }
    }

    pub(super) fn new(
        store: Store,
        (head, membership, auth, next_deadline): (
            Head,
            Option<MembershipRow>,
            AuthState,
            Option<Moment>,
        ),
        active: &Arc<Memtable>,
        frozen: Option<Arc<Memtable>>,
        recent: RecentFlushes,
    ) -> Self {
        let active = (!active.is_empty()).then(|| (Arc::clone(active), active.lengths()));
        Self { store, head, membership, auth, next_deadline, active, frozen, recent }
    }

    pub(super) fn memtables(&self) -> Memtables<'_> {
        let active = self.active.as_ref().map(|(memtable, lengths)| (&**memtable, *lengths));
        Memtables::new(active, self.frozen.as_ref())
    }
}

/// A frozen memtable, with the other data that is written to the tables in the same transaction.
#[derive(Debug)]
pub(crate) struct Flush {
    pub(super) store: Store,
    /// The head in the tables before this flush.
    pub(super) from: Head,
    pub(super) head: Head,
    pub(super) membership: Option<MembershipRow>,
    /// The policy and the tokens before and after this flush.
    pub(super) auth: (AuthState, AuthState),
    pub(super) memtable: Arc<Memtable>,
    pub(super) clients: ChangedClients,
    /// The read cache with the changes of earlier flushes.
    pub(super) recent: RecentFlushes,
}

impl Flush {
    /// The index of the last log entry whose effects are in the tables after this flush.
    pub(crate) fn index(&self) -> Option<u64> {
        self.head.applied.map(|at| at.index)
    }

    /// Returns the read cache of recent flushes, with this flush added.
    pub(crate) fn take_recent(&mut self) -> RecentFlushes {
        std::mem::take(&mut self.recent).followed_by(&self.memtable)
    }

    /// Writes the memtable to the tables. Only the thread that writes the tables may call this.
    ///
    /// A power failure can roll back the whole of the most recent flush, but not earlier flushes. [`Store::force_sync`]
    /// makes the most recent flush durable too.
    pub(crate) fn write(&self) -> Result<(), Fault> {
        let Self { store, head, membership, memtable, clients, .. } = self;
        let mut txn = store.env.write_txn()?;
        failpoint(Failpoint::FlushBegun);
        let tables = store.tables;
        let mut deferred = DeferredRows::clone(&store.pending.deferred.load());
        write_memtable(&mut txn, tables, memtable, head, &mut deferred)?;
        write_clients(&mut txn, tables, clients)?;
        if let Some(membership) = membership {
            tables.put_meta(&mut txn, membership)?;
        }
        self.auth.1.write(&self.auth.0, tables, &mut txn)?;
        if head.level != self.from.level {
            tables.put_meta(&mut txn, &Format::of(head.level))?;
        }
        tables.put_meta(&mut txn, head)?;
        failpoint(Failpoint::FlushWritten);
        store.commit(txn, deferred)?;
        failpoint(Failpoint::FlushCommitted);
        Ok(())
    }
}

/// Writes the changes of keys and leases. `head` is that of the state to which they lead.
pub(super) fn write_memtable(
    txn: &mut RwTxn<'_>,
    tables: Tables,
    memtable: &Memtable,
    head: &Head,
    deferred: &mut DeferredRows,
) -> Result<(), Fault> {
    write_history(txn, tables, memtable)?;
    write_latest(txn, tables, memtable, head, deferred)?;
    write_leases(txn, tables, memtable)
}

fn write_history(txn: &mut RwTxn<'_>, tables: Tables, memtable: &Memtable) -> Result<(), Fault> {
    for number in 0..memtable.changes.len() {
        let entry = memtable.changes.entry(number).expect("the number is below the length");
        let (key, change) = (&entry.key, &entry.value);
        let row_key = tables::position_key(change.at);
        if let Some(value) = &change.large {
            let row = LargeValue { key: key.clone(), value: value.clone() };
            tables.append(txn, &row_key, &row)?;
        }
        tables.append(txn, &row_key, &key_change(key.clone(), change))?;
        if change.sequence == 0 {
            tables.put_raw(txn, Table::History, &tables::history_key(key, change.at), &[])?;
        }
    }
    Ok(())
}

fn key_change(key: Bytes, change: &MemtableChange) -> KeyChange {
    let MemtableChange { new, prev, deleted_at, sequence, .. } = change;
    KeyChange {
        key,
        new: new.clone(),
        prev: prev.clone(),
        deleted_at: *deleted_at,
        sequence: *sequence,
    }
}

fn write_latest(
    txn: &mut RwTxn<'_>,
    tables: Tables,
    memtable: &Memtable,
    head: &Head,
    deferred: &mut DeferredRows,
) -> Result<(), Fault> {
    let changes = &memtable.changes;
    let room = DeferredRows::room(txn, tables, head, changes.len())?;
    let has_deferred = !deferred.is_empty();
    let (mut rows, mut added) = (Vec::<(&[u8], DeferredRow)>::new(), 0);
    for (first, entry) in changes.all() {
        let (key, change, was_there) = (&entry.key, &entry.value, first.prev.is_some());
        if let Some(image) = &change.new
            && was_there
            && room > 0
        {
            let row = image.with_encoded(key, <[u8]>::to_vec);
            added += key.len() + row.len();
            rows.push((key, Some(row)));
            continue;
        }
        if was_there && has_deferred {
            rows.push((key, None));
        }
        match &change.new {
            Some(image) => tables.put(txn, key, image)?,
            None if was_there => tables.remove(txn, Table::Latest, key)?,
            None => {}
        }
        match change.new {
            None => {
                tables.put(txn, key, &Tombstone { at: change.at, sequence: change.sequence })?
            }
            // The key was newly created. Remove the tombstone of an earlier delete, unless compaction has done so.
            Some(_) if !was_there => tables.remove_if_exists(txn, Table::Tombstones, key)?,
            Some(_) => {}
        }
    }
    deferred.flushed = head.applied.map(|at| at.index);
    if let Some(first) = changes.entry(0) {
        deferred.take(&rows, first.value.at, changes.len());
    }
    deferred.write_due(txn, tables, added, room)
}

fn write_leases(txn: &mut RwTxn<'_>, tables: Tables, memtable: &Memtable) -> Result<(), Fault> {
    for (_, entry) in memtable.leases.all() {
        match &entry.value {
            Some(lease) => tables.put(txn, &entry.key, lease)?,
            // The lease may have been granted after the last flush, and then it has no row.
            None => tables.remove_if_exists(txn, Table::Leases, &entry.key)?,
        }
    }
    for (_, entry) in memtable.attachments.all() {
        match entry.value {
            true => tables.put_raw(txn, Table::Attachments, &entry.key, &[])?,
            false => tables.remove_if_exists(txn, Table::Attachments, &entry.key)?,
        }
    }
    Ok(())
}

fn write_clients(
    txn: &mut RwTxn<'_>,
    tables: Tables,
    clients: &ChangedClients,
) -> Result<(), Fault> {
    for (id, row) in clients {
        match row {
            Some(row) => tables.put(txn, &tables::client_key(*id), row)?,
            // The client may have registered after the last flush, and then it has no row.
            None => tables.remove_if_exists(txn, Table::Dedup, &tables::client_key(*id))?,
        }
    }
    Ok(())
}
