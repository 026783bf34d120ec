//! Snapshots: a whole state as a stream of bytes, for members that are new or too far behind the log.
//!
//! A snapshot is not a copy of the LMDB file, because the pages of this file depend on the platform and differ from
//! member to member. The stream contains the rows in order, encoded as in the tables. All members produce the same
//! stream at the same log position.
//!
//! ```text
//! header    "QSNP" ++ version: u8
//! row       table: u8 (1 to 9, ascending) ++ key length: u16 ++ key (ascending) ++ row length: u32 ++ row
//! trailer   0xff ++ number of rows: u64 ++ crc32c of everything before: u32
//! ```
//!
//! [`SnapshotReader`] produces the stream from a single [`View`], so that log position, members and data match. It
//! omits rows that are compacted but not deleted yet. It checks each row, and a damaged one is reported as a fault of
//! this member.
//!
//! [`SnapshotLoader`] writes a stream to a new directory and trusts nothing in it. [`SnapshotParser`] checks each row
//! and the trailer. At the end, the [hashes of the rows](super::totals) must add up to the hash in the *head*, the row
//! of the table `meta` that holds the state's counters. Only then does the loader return a [`Store`]. A directory that
//! is not complete is never opened ([`Generations`](super::Generations)).
//!
//! ```text
//! bytes in pieces of any size ──▶ SnapshotParser::push ──▶ next ──▶ row ──▶ row ──▶ … ──▶ finish
//!                                                            └─ refusal: the error, its byte offset, and its row
//! ```
//!
//! A [backup](super::backup) is such a stream with an additional header in front, and [without
//! history](SnapshotReader::without_history).
//!
//! Invariants
//! - The table `meta` is sent last, so that a partly loaded directory has no head and cannot be opened.
//! - The loader holds at most [`LOAD_BYTES`] and one row in memory. Each length is checked before memory is reserved
//!   for it.
//! - A row is returned only if its table is known, its checksum is right, its content is valid and its key is higher
//!   than the previous one.
//! - Once the parser has returned an error (a *refusal*), all later calls fail too.

use super::dead_values::DeadValues;
use super::dedup::ClientRow;
use super::head::Head;
use super::records::{
    DeferredSince, Image, KeyChange, MetaRow, StoredValue, Table, TableRow, Tombstone,
};
use super::store::{Store, open_environment};
use super::tables::{self, Tables, check_row};
use super::totals::StreamTotals;
use super::verify::{VERIFIED_BYTES, check_count, check_leases_exist};
use super::view::View;
use crate::api::Position;
use crate::codec::layout::Layout;
use crate::error::{Fault, Reason};
use crate::lmdb;
use crate::types::limits;
use bytes::{Buf, Bytes, BytesMut};
use std::ops::Bound;
use std::path::Path;

pub(super) const MAGIC: &[u8; 4] = b"QSNP";
pub(super) const VERSION: u8 = 4;
pub(super) const HEADER_BYTES: usize = MAGIC.len() + 1;
/// The first byte of the trailer. A row has its table number in this place, so the parser can tell the two apart.
pub(super) const TRAILER: u8 = 0xff;
pub(super) const TRAILER_BYTES: usize = 1 + 8 + 4;
pub(super) const ROW_HEADER_BYTES: usize = 1 + 2;
/// The maximum size of a row. The largest rows hold a user's value, or the answers kept for a client's retries.
pub(super) const ROW_BYTES_MAX: usize = 2 * limits::VALUE_BYTES_MAX;
/// The maximum size of the data that the loader writes in one transaction.
pub(super) const LOAD_BYTES: usize = 8 * 1024 * 1024;

/// Reads a state as a stream. The reader holds a [`View`], which keeps LMDB from reusing freed pages, so writes make
/// the LMDB file grow until the reader is dropped.
#[derive(Debug)]
pub(crate) struct SnapshotReader {
    view: View,
    /// The part of the stream to encode next, after the bytes that are buffered in `ready`.
    next: Next,
    ready: EncodedRows,
    dead_values: DeadValues,
    /// Set for a stream without history.
    reduced: Option<ReducedState>,
}

/// What a stream without history has learned from its rows so far.
#[derive(Debug)]
struct ReducedState {
    /// The head of the stream, which lacks the rows that were left out.
    head: Head,
    /// The keys in `val` of the current values. A scan of that table could pass gigabytes of history
    /// without producing a byte, and the call for the next chunk would time out.
    values: Vec<[u8; tables::POSITION_BYTES]>,
}

/// The encoded bytes that the caller has not taken yet, and the totals of the whole stream.
#[derive(Debug)]
struct EncodedRows {
    bytes: BytesMut,
    rows: u64,
    /// The checksum of all bytes so far.
    sum: u32,
}

impl EncodedRows {
    fn add(&mut self, table: Table, key: &[u8], row: &[u8]) {
        let begin = self.bytes.len();
        write_row(table, key, row, &mut self.bytes);
        self.sum = crc32c::crc32c_append(self.sum, &self.bytes[begin..]);
        self.rows += 1;
    }

    fn add_trailer(&mut self) {
        let mut trailer = vec![TRAILER];
        self.rows.write(&mut trailer);
        crc32c::crc32c_append(self.sum, &trailer).write(&mut trailer);
        self.bytes.extend_from_slice(&trailer);
    }
}

#[derive(Debug)]
enum Next {
    /// The remaining rows of a table. The fields are its index in `Table::ALL`, the last key that was read, and the
    /// number of its rows that were read.
    Rows(usize, Bound<Vec<u8>>, u64),
    /// The remaining current values, in place of the table with this index. The last one comes first.
    Values(usize, Vec<[u8; tables::POSITION_BYTES]>),
    Trailer,
    Nothing,
}

impl SnapshotReader {
    /// Creates a reader. All data of the view must be flushed to disk, because the reader ignores changes in memory.
    pub(crate) fn new(view: View) -> Self {
        assert!(view.is_flushed(), "a snapshot needs a view of flushed data");
        let mut bytes = BytesMut::from(&MAGIC[..]);
        bytes.extend_from_slice(&[VERSION]);
        let ready = EncodedRows { rows: 0, sum: crc32c::crc32c(&bytes), bytes };
        let (next, dead_values) = (Next::Rows(0, Bound::Unbounded, 0), DeadValues::new());
        Self { view, next, ready, dead_values, reduced: None }
    }

    /// Like [`new`](Self::new), for a stream in which no deleted or replaced value appears. It has
    /// the marker of a restored state in place of the history. It also lacks the answers that are
    /// kept for clients, because they can contain such values.
    pub(super) fn without_history(view: View) -> Self {
        let head = Head { compact_revision: view.revision(), clients: 0, ..*view.head() };
        Self { reduced: Some(ReducedState { head, values: Vec::new() }), ..Self::new(view) }
    }

    /// The store (the state on disk) from which the snapshot is read.
    pub(crate) fn store(&self) -> Store {
        self.view.store()
    }

    /// The next piece of the stream. It has `bytes_max` bytes unless it is the last one. `None` at the end.
    pub(crate) fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Fault> {
        assert!(bytes_max > 0, "a piece has at least one byte");
        while self.ready.bytes.len() < bytes_max {
            match std::mem::replace(&mut self.next, Next::Nothing) {
                Next::Rows(table, after, seen) => {
                    self.next = self.read_rows(table, &after, seen, bytes_max)?;
                }
                Next::Values(table, values) => {
                    self.next = self.read_values(table, values, bytes_max)?
                }
                Next::Trailer => self.ready.add_trailer(),
                Next::Nothing => break,
            }
        }
        let length = self.ready.bytes.len().min(bytes_max);
        Ok((length > 0).then(|| self.ready.bytes.split_to(length).freeze()))
    }

    /// Like [`read_rows`](Self::read_rows), for `values` from the last to the first.
    fn read_values(
        &mut self,
        index: usize,
        mut values: Vec<[u8; tables::POSITION_BYTES]>,
        bytes_max: usize,
    ) -> Result<Next, Fault> {
        let state = self.view.reader();
        let mut prefetch = state.read_ahead.prefetcher();
        while let Some(key) = values.pop() {
            let row = state.tables.raw(state.txn, Table::Values, &key)?;
            let row = row.ok_or_else(|| Table::Values.missing(&key))?;
            prefetch(row);
            check_row(Table::Values, &key, row)?;
            self.ready.add(Table::Values, &key, row);
            if self.ready.bytes.len() >= bytes_max {
                return Ok(Next::Values(index, values));
            }
        }
        Ok(Next::Rows(index + 1, Bound::Unbounded, 0))
    }

    /// Encodes rows until `ready` has `bytes_max` bytes or the table ends. Returns where the stream continues.
    fn read_rows(
        &mut self,
        index: usize,
        after: &Bound<Vec<u8>>,
        mut seen: u64,
        bytes_max: usize,
    ) -> Result<Next, Fault> {
        let Some(table) = Table::ALL.get(index).copied() else { return Ok(Next::Trailer) };
        let Self { view, ready, dead_values, reduced, .. } = self;
        if let (Some(ReducedState { values, .. }), Table::Values) = (&mut *reduced, table) {
            values.sort_unstable_by(|one, other| other.cmp(one));
            return Ok(Next::Values(index, std::mem::take(values)));
        }
        if let Some(ReducedState { head, .. }) = reduced
            && matches!(table, Table::Tombstones | Table::Events | Table::History)
        {
            if table == Table::Events {
                let at = tables::position_key(Position::start_of(head.revision));
                KeyChange::restore().with_encoded(&at, |marker| ready.add(table, &at, marker));
            }
            return Ok(Next::Rows(index + 1, Bound::Unbounded, 0));
        }
        let state = view.reader();
        let start = after.as_ref().map(|key| &key[..]);
        let mut prefetch = state.read_ahead.prefetcher();
        for row in state.tables.range(state.txn, table, start, Bound::Unbounded)? {
            let (key, row) = row?;
            prefetch(row);
            let row = state.deferred.current(table, key, row);
            seen += 1;
            let is_needed = match (&mut *reduced, table) {
                (_, Table::Meta) if key == DeferredSince::KEY => false,
                (None, _) => is_needed(view, dead_values, table, key, row)?,
                (Some(ReducedState { values, .. }), Table::Latest) => {
                    let image = Image::decode(key, row)?;
                    if matches!(image.value, StoredValue::Large { .. }) {
                        values.push(tables::position_key(image.modified));
                    }
                    true
                }
                (Some(ReducedState { head, .. }), Table::Dedup) => {
                    let id = tables::parse_client_key(key).ok_or_else(|| table.corrupt(key))?;
                    head.subtract(ClientRow::decode(key, row)?.hash(id));
                    false
                }
                (Some(ReducedState { head, .. }), Table::Meta) if key == Head::KEY => {
                    head.with_encoded(key, |row| ready.add(table, key, row));
                    false
                }
                (Some(_), _) => true,
            };
            if !is_needed {
                continue;
            }
            // Check before sending. Otherwise only the receiver would notice a damaged row, and this member would not
            // learn about its damaged disk.
            check_row(table, key, row)?;
            ready.add(table, key, row);
            if ready.bytes.len() >= bytes_max {
                return Ok(Next::Rows(index, Bound::Excluded(key.to_vec()), seen));
            }
        }
        // Compare the number of rows seen with LMDB's own count. A damaged page can hide rows from the scan.
        check_count(&state, table, seen)?;
        Ok(Next::Rows(index + 1, Bound::Unbounded, 0))
    }
}

/// Whether a row belongs in the snapshot. Returns false for a compacted row that this member has not deleted yet.
fn is_needed(
    view: &View,
    dead_values: &mut DeadValues,
    table: Table,
    key: &[u8],
    row: &[u8],
) -> Result<bool, Fault> {
    let kept = view.compact_revision();
    match table {
        Table::Events => {
            let at = tables::parse_position_key(key).ok_or_else(|| table.corrupt(key))?;
            Ok(at.revision >= kept)
        }
        Table::History => {
            let (_, at) = tables::parse_history_key(key).ok_or_else(|| table.corrupt(key))?;
            Ok(at.revision >= kept)
        }
        Table::Values => {
            let at = tables::parse_position_key(key).ok_or_else(|| table.corrupt(key))?;
            Ok(at.revision >= kept || !dead_values.contains(&view.reader(), at)?)
        }
        Table::Tombstones => Ok(Tombstone::decode(key, row)?.at.revision >= kept),
        Table::Latest | Table::Leases | Table::Attachments | Table::Dedup | Table::Meta => Ok(true),
    }
}

pub(super) fn write_row(table: Table, key: &[u8], row: &[u8], out: &mut BytesMut) {
    let key_length = u16::try_from(key.len()).expect("LMDB keys are short");
    let row_length = u32::try_from(row.len()).expect("limits keep rows below 4 GiB");
    out.reserve(ROW_HEADER_BYTES + key.len() + 4 + row.len());
    out.extend_from_slice(&[table as u8]);
    out.extend_from_slice(&key_length.to_be_bytes());
    out.extend_from_slice(key);
    out.extend_from_slice(&row_length.to_be_bytes());
    out.extend_from_slice(row);
}

/// The error message for a snapshot that is undamaged but has a format version that this program does not support.
pub(crate) const ANOTHER_VERSION: &str =
    "this program does not support the version of the snapshot";

/// Why a snapshot was not loaded.
#[derive(Clone, Debug)]
pub(crate) enum LoadError {
    /// The stream is invalid. The cause is the sender or the connection, and not the receiving member.
    Malformed(&'static str),
    /// The receiving member itself has failed, for example because of a disk error.
    Fault(Fault),
}

impl From<Fault> for LoadError {
    fn from(fault: Fault) -> Self {
        Self::Fault(fault)
    }
}

impl From<SnapshotRefusal> for LoadError {
    fn from(refused: SnapshotRefusal) -> Self {
        Self::Malformed(match refused {
            SnapshotRefusal::Version(_) => ANOTHER_VERSION,
            SnapshotRefusal::Damaged { what, .. } => what,
        })
    }
}

impl From<LoadError> for Fault {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Malformed(what) => {
                Self::from_reason(Reason::Malformed { what: what.into() })
            }
            LoadError::Fault(fault) => fault,
        }
    }
}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        Fault::from(self.clone()).fmt(f)
    }
}

impl std::error::Error for LoadError {}

/// Loads a stream into a new environment. After an error the directory must be deleted.
pub(crate) struct SnapshotLoader {
    file: lmdb::DataFile,
    env: lmdb::Env,
    tables: Tables,
    stream: SnapshotParser,
    totals: Box<StreamTotals>,
    /// The loader writes a transaction when it has buffered this many bytes of the stream.
    batch_bytes: usize,
}

impl std::fmt::Debug for SnapshotLoader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let rows = self.stream.rows();
        f.debug_struct("SnapshotLoader").field("rows", &rows).finish_non_exhaustive()
    }
}

impl SnapshotLoader {
    /// Creates a loader that writes to `dir`, which must not contain a state yet.
    pub(crate) fn new(dir: &Path, map_bytes: usize) -> Result<Self, Fault> {
        Self::new_with(dir, map_bytes, lmdb::Sync::LastCommitMayBeLost)
    }

    pub(super) fn new_with(dir: &Path, map_bytes: usize, sync: lmdb::Sync) -> Result<Self, Fault> {
        let env = open_environment(dir, map_bytes, sync)?;
        let (file, tables) = (lmdb::DataFile::of(&env)?, Tables::make(&env)?);
        Ok(Self {
            file,
            env,
            tables,
            stream: SnapshotParser::new(),
            totals: Box::new(StreamTotals::new()),
            batch_bytes: LOAD_BYTES,
        })
    }

    /// Makes the loader commit after about `bytes` bytes. With smaller transactions, other users of the disk wait less.
    pub(crate) fn with_batch_bytes(self, bytes: usize) -> Self {
        assert!((1..=LOAD_BYTES).contains(&bytes), "the batch size must be within its limits");
        Self { batch_bytes: bytes, ..self }
    }

    /// Adds the next bytes of the stream.
    pub(crate) fn push(&mut self, chunk: &Bytes) -> Result<(), LoadError> {
        // Split the chunk, because it can be larger than the memory limit of the loader.
        for part in chunk.chunks(LOAD_BYTES) {
            self.stream.push(part);
            if self.stream.waiting() >= self.batch_bytes {
                self.load().map_err(of_draft)?;
            }
        }
        Ok(())
    }

    /// Checks that the stream was complete and consistent. The returned store is durable.
    pub(crate) fn finish(self) -> Result<Store, LoadError> {
        self.try_finish().map_err(of_draft)
    }

    fn try_finish(mut self) -> Result<Store, LoadError> {
        self.load()?;
        self.stream.finish()?;
        let Self { file, env, tables, totals, .. } = self;
        let store = Store::of(file, env, tables);
        let view = match store.view() {
            Ok(view) => view,
            Err(_) => return Err(LoadError::Malformed("the snapshot has no head")),
        };
        if totals.check().is_err() || !totals.is_history_indexed() {
            return Err(MISMATCH);
        }
        check_loaded(&view)?;
        drop(view);
        store.force_sync()?;
        Ok(store)
    }

    /// Writes all buffered rows that have arrived completely, in one transaction.
    pub(super) fn load(&mut self) -> Result<(), LoadError> {
        let mut txn = self.env.write_txn().map_err(Fault::from)?;
        while let Some(row) = self.stream.next()? {
            self.totals.count(row.table, &row.key, &row.row).map_err(LoadError::Malformed)?;
            self.tables.append_raw(&mut txn, row.table, &row.key, &row.row)?;
        }
        txn.commit().map_err(lmdb::failed(&self.env))?;
        Ok(())
    }
}

/// Marks a fault as coming from the new directory into which the snapshot is loaded. Without the mark, the member would
/// conclude that its current state is damaged.
fn of_draft(error: LoadError) -> LoadError {
    match error {
        LoadError::Fault(fault) => LoadError::Fault(fault.elsewhere()),
        malformed @ LoadError::Malformed(_) => malformed,
    }
}

const MISMATCH: LoadError =
    LoadError::Malformed("the rows of the snapshot do not match each other");

/// Checks what the [`StreamTotals`] of a newly loaded state cannot show: each lease that has keys must exist.
///
/// A small state gets the more thorough `View::verify` instead. A node runs that on a small state each time it starts,
/// so a weaker check here could accept a state that makes the next start fail.
pub(super) fn check_loaded(view: &View) -> Result<(), LoadError> {
    let is_small = view.store().bytes()? <= VERIFIED_BYTES;
    if is_small { view.verify() } else { check_leases_exist(&view.reader()) }.map_err(|_| MISMATCH)
}

/// Splits a stream into checked rows.
#[derive(Debug)]
pub(super) struct SnapshotParser {
    /// The bytes that are not parsed yet.
    pushed: BytesMut,
    progress: Progress,
    /// The number of parsed bytes.
    offset: u64,
    rows: u64,
    /// The checksum of all parsed bytes.
    sum: u32,
}

/// Which part of the stream the parser expects next, or whether it has ended or failed.
#[derive(Debug)]
enum Progress {
    Header,
    /// The parser is reading rows. Holds the table and the key of the previous row.
    Rows(Option<(Table, Bytes)>),
    Done,
    Failed,
}

/// A row of the stream.
#[derive(Clone, Debug)]
pub(super) struct SnapshotRow {
    pub(super) table: Table,
    pub(super) key: Bytes,
    pub(super) row: Bytes,
}

/// Why a stream is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SnapshotRefusal {
    /// The stream or a row has an unsupported version. The string is the error message, which names the version.
    Version(String),
    /// The stream is damaged at byte `offset`. `row` is the table and key of the damaged row, if they are known.
    Damaged { what: &'static str, offset: u64, row: Option<(Table, Bytes)> },
}

/// One parsed element of the stream: the header, a row, or the trailer.
enum Piece {
    Header,
    Row { table: Table, key_length: usize },
    Trailer { rows: u64, sum: u32 },
}

impl SnapshotParser {
    pub(super) fn new() -> Self {
        let (pushed, progress) = (BytesMut::new(), Progress::Header);
        Self { pushed, progress, offset: 0, rows: 0, sum: 0 }
    }

    /// Adds the next bytes of the stream.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.pushed.extend_from_slice(bytes);
    }

    /// The number of bytes that are not parsed yet.
    pub(super) fn waiting(&self) -> usize {
        self.pushed.len()
    }

    /// The number of rows so far.
    pub(super) fn rows(&self) -> u64 {
        self.rows
    }

    /// The next row. `None` if it is not complete yet.
    pub(super) fn next(&mut self) -> Result<Option<SnapshotRow>, SnapshotRefusal> {
        let next = self.try_next();
        if next.is_err() {
            self.progress = Progress::Failed;
        }
        next
    }

    /// Checks that the stream was complete.
    pub(super) fn finish(&self) -> Result<(), SnapshotRefusal> {
        match self.progress {
            Progress::Done if self.pushed.is_empty() => Ok(()),
            Progress::Done => Err(self.damaged("bytes after the end of the snapshot", None)),
            Progress::Failed => Err(self.damaged("the snapshot was refused before", None)),
            Progress::Header | Progress::Rows(_) => {
                let offset = self.offset + self.pushed.len() as u64;
                Err(SnapshotRefusal::Damaged {
                    what: "the snapshot ends too early",
                    offset,
                    row: None,
                })
            }
        }
    }

    /// Creates the error for damage at the parser's current offset in the stream.
    pub(super) fn damaged(
        &self,
        what: &'static str,
        row: Option<(Table, Bytes)>,
    ) -> SnapshotRefusal {
        SnapshotRefusal::Damaged { what, offset: self.offset, row }
    }

    fn try_next(&mut self) -> Result<Option<SnapshotRow>, SnapshotRefusal> {
        while let Some((piece, length)) = self.next_piece()? {
            let bytes = self.pushed.split_to(length).freeze();
            let row = match piece {
                Piece::Header => {
                    self.progress = Progress::Rows(None);
                    None
                }
                Piece::Row { table, key_length } => {
                    let key_end = ROW_HEADER_BYTES + key_length;
                    let (key, row) =
                        (bytes.slice(ROW_HEADER_BYTES..key_end), bytes.slice(key_end + 4..));
                    let row = SnapshotRow { table, key, row };
                    self.check(&row)?;
                    self.progress = Progress::Rows(Some((row.table, row.key.clone())));
                    self.rows += 1;
                    Some(row)
                }
                Piece::Trailer { rows, sum } => {
                    let before = &bytes[..length - size_of::<u32>()];
                    if rows != self.rows || sum != crc32c::crc32c_append(self.sum, before) {
                        return Err(self.damaged("the checksum of the snapshot is wrong", None));
                    }
                    self.progress = Progress::Done;
                    None
                }
            };
            self.sum = crc32c::crc32c_append(self.sum, &bytes);
            self.offset += length as u64;
            if row.is_some() {
                return Ok(row);
            }
        }
        Ok(None)
    }

    /// Checks that a row has valid content, and that it sorts after the previous row.
    fn check(&self, row: &SnapshotRow) -> Result<(), SnapshotRefusal> {
        let SnapshotRow { table, key, row } = row;
        let row_id = || Some((*table, key.clone()));
        if let Progress::Rows(Some((last, last_key))) = &self.progress
            && (last, last_key) >= (table, key)
        {
            return Err(self.damaged("the rows of the snapshot are out of order", row_id()));
        }
        if *table == Table::Meta && key == DeferredSince::KEY {
            return Err(self.damaged("a row that only the tables of a member have", row_id()));
        }
        let Err(fault) = check_row(*table, key, row) else { return Ok(()) };
        match fault.reason() {
            // The checksum is right, so the row is not damaged: another version of quorate has written it.
            Reason::UnreadableFormat { detail } => Err(SnapshotRefusal::Version(detail.clone())),
            _ => Err(self.damaged("a row of the snapshot is damaged", row_id())),
        }
    }

    /// The next part of the stream and its length, if it is complete.
    fn next_piece(&self) -> Result<Option<(Piece, usize)>, SnapshotRefusal> {
        let pushed = &self.pushed[..];
        match self.progress {
            Progress::Failed => Err(self.damaged("the snapshot was refused before", None)),
            Progress::Done if pushed.is_empty() => Ok(None),
            Progress::Done => Err(self.damaged("bytes after the end of the snapshot", None)),
            Progress::Header if pushed.len() < HEADER_BYTES => Ok(None),
            Progress::Header => match pushed[..HEADER_BYTES].split_last() {
                Some((&VERSION, magic)) if magic == MAGIC => {
                    Ok(Some((Piece::Header, HEADER_BYTES)))
                }
                Some((version, magic)) if magic == MAGIC => Err(SnapshotRefusal::Version(format!(
                    "the snapshot has version {version}, but this program supports only version {VERSION}"
                ))),
                _ => Err(self.damaged("not a snapshot", None)),
            },
            Progress::Rows(_) if pushed.first() == Some(&TRAILER) => Ok(trailer(pushed)),
            Progress::Rows(_) => row(pushed).map_err(|what| self.damaged(what, None)),
        }
    }
}

fn trailer(pushed: &[u8]) -> Option<(Piece, usize)> {
    let mut rest = pushed.get(1..TRAILER_BYTES)?;
    let (rows, sum) = (rest.get_u64(), rest.get_u32());
    Some((Piece::Trailer { rows, sum }, TRAILER_BYTES))
}

fn row(pushed: &[u8]) -> Result<Option<(Piece, usize)>, &'static str> {
    // Check each length before waiting for its bytes. Otherwise a damaged length could make the parser buffer the rest
    // of the stream.
    let Some((header, rest)) = pushed.split_first_chunk::<ROW_HEADER_BYTES>() else {
        return Ok(None);
    };
    let [number, high, low] = *header;
    let key_length = usize::from(u16::from_be_bytes([high, low]));
    let table = Table::ALL.into_iter().find(|table| *table as u8 == number);
    let table = table.ok_or("a row of an unknown table")?;
    if key_length == 0 || key_length > tables::TABLE_KEY_BYTES_MAX {
        return Err("a row with an impossible key");
    }
    let Some(rest) = rest.get(key_length..) else { return Ok(None) };
    let Some((length, rest)) = rest.split_first_chunk::<4>() else { return Ok(None) };
    let row_length = u32::from_be_bytes(*length) as usize;
    if row_length > ROW_BYTES_MAX {
        return Err("a row that is too long");
    }
    let length = ROW_HEADER_BYTES + key_length + 4 + row_length;
    Ok((rest.len() >= row_length).then_some((Piece::Row { table, key_length }, length)))
}
