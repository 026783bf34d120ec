//! An *excerpt*: a [backup](super::backup) in memory, with only the rows that a restore keeps.
//!
//! Its size and the time to make it depend on the current keys and leases, and not on the history.

mod changes;
mod growth;
mod selection;

pub(crate) use changes::{ChangedRows, merge_changes};
pub(crate) use growth::{LEASE_BYTES, TxnReach};

use super::backup::{BackupOrigin, BackupVerifier};
use super::head::Head;
use super::policy::PolicyRow;
use super::read::key_value;
use super::records::{
    Format, Image, KeyChange, LargeValue, LeaseRow, Lifetime, MetaRow, StoredValue, Table, TableRow,
};
use super::snapshot::{MAGIC, ROW_HEADER_BYTES, SnapshotRow, TRAILER, VERSION, write_row};
use super::tables;
use super::view::View;
use crate::api::Position;
use crate::api::level::Level;
use crate::error::Fault;
use crate::types::{AnchorUsage, KeyValue, LeaseId};
use bytes::{BufMut, Bytes, BytesMut};
use selection::{RowSelection, RowSizes};
use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

/// The count of the needed bytes ends at this multiple of the limit. A state can have gigabytes.
const COUNTED_LIMITS: usize = 4;

/// What the caller wants of an excerpt.
pub(crate) struct ExcerptOptions<'a> {
    pub(crate) is_session: &'a dyn Fn(LeaseId) -> bool,
    pub(crate) bytes_max: usize,
}

#[derive(Clone, Debug)]
pub(crate) struct Excerpt {
    /// `None` if the data does not fit.
    pub(crate) bytes: Option<Bytes>,
    pub(crate) usage: AnchorUsage,
    pub(crate) level: Level,
}

/// Encoded rows by table and key, which is their order in a snapshot, and the head that counts them.
struct SortedRows {
    rows: BTreeMap<(u8, Vec<u8>), BytesMut>,
    head: Head,
}

impl SortedRows {
    /// No rows yet, for the state that has the head `of_state`.
    fn new(of_state: &Head) -> Self {
        let compact_revision = of_state.revision;
        let head = Head { compact_revision, keys: 0, clients: 0, rows_hash: 0, ..*of_state };
        Self { rows: BTreeMap::new(), head }
    }

    fn add(&mut self, table: Table, key: &[u8], row: &[u8]) {
        let mut encoded = BytesMut::new();
        write_row(table, key, row, &mut encoded);
        self.rows.insert((table as u8, key.to_vec()), encoded);
    }

    fn encode<R: TableRow>(&mut self, key: &[u8], row: &R) {
        row.with_encoded(key, |bytes| self.add(R::TABLE, key, bytes));
    }

    /// `row` is the encoded `image`.
    fn add_key(&mut self, key: &[u8], image: &Image, row: &[u8]) {
        self.head.keys += 1;
        self.head.add(image.hash(key));
        self.add(Table::Latest, key, row);
        if let Some(row_key) = tables::attachment_key(image.lifetime, key) {
            self.add(Table::Attachments, &row_key, &[]);
        }
    }

    fn add_lease(&mut self, key: &[u8], row: &[u8]) -> Result<(), Fault> {
        self.head.add(LeaseRow::decode(key, row)?.hash(lease_in(key)?));
        self.add(Table::Leases, key, row);
        Ok(())
    }

    fn into_backup(
        mut self,
        policy: Option<PolicyRow>,
        origin: &BackupOrigin,
    ) -> Result<Bytes, Fault> {
        if let Some(policy) = policy {
            self.head.add(policy.hash());
            self.encode(PolicyRow::KEY, &policy);
        }
        let head = self.head;
        self.encode(
            &tables::position_key(Position::start_of(head.revision)),
            &KeyChange::restore(),
        );
        self.encode(Format::KEY, &Format::of(head.level));
        self.encode(Head::KEY, &head);
        let mut bytes = BytesMut::from(origin.header()?);
        let snapshot = bytes.len();
        bytes.put_slice(MAGIC);
        bytes.put_u8(VERSION);
        self.rows.values().for_each(|row| bytes.put_slice(row));
        bytes.put_u8(TRAILER);
        bytes.put_u64(self.rows.len() as u64);
        bytes.put_u32(crc32c::crc32c(&bytes[snapshot..]));
        // A damaged row must not replace a good saved state.
        let mut verifier = BackupVerifier::new();
        verifier.inspect(&bytes)?;
        verifier.info().map(|_| bytes.freeze())
    }
}

fn row_bytes(key: &[u8], row: &[u8]) -> usize {
    ROW_HEADER_BYTES + key.len() + size_of::<u32>() + row.len()
}

/// The lease in the key of a row of `Table::Leases`.
fn lease_in(key: &[u8]) -> Result<LeaseId, Fault> {
    tables::parse_lease_key(key).ok_or_else(|| Table::Leases.corrupt(key))
}

impl View {
    /// The view has to be flushed.
    pub(crate) fn excerpt(
        &self,
        origin: &BackupOrigin,
        options: &ExcerptOptions<'_>,
    ) -> Result<Excerpt, Fault> {
        let (selection, policy) = self.select_rows(options)?;
        let encode = || self.selected_rows(&selection, options)?.into_backup(policy, origin);
        let bytes = selection.usage.fits().then(encode).transpose()?;
        Ok(Excerpt { bytes, usage: selection.usage, level: self.head().level })
    }

    /// The size of an excerpt. The view has to be flushed.
    pub(crate) fn usage(&self, options: &ExcerptOptions<'_>) -> Result<AnchorUsage, Fault> {
        Ok(self.select_rows(options)?.0.usage)
    }

    fn select_rows(
        &self,
        options: &ExcerptOptions<'_>,
    ) -> Result<(RowSelection<'_>, Option<PolicyRow>), Fault> {
        let state = self.reader();
        let mut sizes = RowSizes::default();
        'tables: for table in [Table::Latest, Table::Leases] {
            for row in state.tables.range(state.txn, table, Unbounded, Unbounded)? {
                let (key, row) = row?;
                let row = state.deferred.current(table, key, row);
                let mut bytes = row_bytes(key, row);
                if sizes.needed / COUNTED_LIMITS > options.bytes_max {
                    break 'tables;
                } else if table == Table::Leases {
                    match (options.is_session)(lease_in(key)?) {
                        true => sizes.of_sessions += bytes,
                        false => sizes.add_needed(AnchorUsage::LEASES.as_bytes(), bytes),
                    }
                    continue;
                }
                let image = Image::decode(key, row)?;
                self.visit_large_value(key, &image, &mut |at, value| {
                    bytes += row_bytes(at, value)
                })?;
                if let Some(row_key) = tables::attachment_key(image.lifetime, key) {
                    bytes += row_bytes(&row_key, &[]);
                }
                match image.lifetime {
                    Lifetime::Lease(lease) if (options.is_session)(lease) => {
                        sizes.of_sessions += bytes;
                    }
                    Lifetime::Lease(_) | Lifetime::Until(_) => sizes.add_needed(key, bytes),
                    Lifetime::Permanent => sizes.add_permanent(key, image.modified.revision, bytes),
                }
            }
        }
        let policy = state.tables.find_meta::<PolicyRow>(state.txn)?;
        if let Some(policy) = &policy {
            let key = PolicyRow::KEY;
            policy.with_encoded(key, |row| {
                sizes.add_needed(b"(users and roles)", row_bytes(key, row))
            });
        }
        Ok((sizes.select(options.bytes_max), policy))
    }

    /// If the value of `key` has a row of its own, gives `visit` the key and the bytes of that row.
    fn visit_large_value(
        &self,
        key: &[u8],
        image: &Image,
        visit: &mut dyn FnMut(&[u8], &[u8]),
    ) -> Result<(), Fault> {
        if let StoredValue::Large { .. } = image.value {
            let state = self.reader();
            let at = tables::position_key(image.modified);
            let value = state.tables.raw(state.txn, Table::Values, &at)?;
            visit(&at, value.ok_or_else(|| Table::Latest.corrupt(key))?);
        }
        Ok(())
    }

    fn selected_rows(
        &self,
        selection: &RowSelection<'_>,
        options: &ExcerptOptions<'_>,
    ) -> Result<SortedRows, Fault> {
        let state = self.reader();
        let mut rows = SortedRows::new(self.head());
        let is_left_out = |lease| !selection.has_sessions && (options.is_session)(lease);
        for row in state.tables.range(state.txn, Table::Latest, Unbounded, Unbounded)? {
            let (key, row) = row?;
            let row = state.deferred.current(Table::Latest, key, row);
            let image = Image::decode(key, row)?;
            if image.lease().is_some_and(is_left_out) || selection.left_out.contains(key) {
                continue;
            }
            rows.add_key(key, &image, row);
            self.visit_large_value(key, &image, &mut |at, value| {
                rows.add(Table::Values, at, value)
            })?;
        }
        for row in state.tables.range(state.txn, Table::Leases, Unbounded, Unbounded)? {
            let (key, row) = row?;
            if !is_left_out(lease_in(key)?) {
                rows.add_lease(key, row)?;
            }
        }
        Ok(rows)
    }
}

/// The current keys in a backup.
pub(crate) fn keys_of_backup(
    backup: &[u8],
) -> Result<(crate::types::Revision, BTreeMap<Bytes, KeyValue>), Fault> {
    let mut keys = BTreeMap::new();
    let mut verifier = BackupVerifier::new();
    verifier.push(backup, |SnapshotRow { table, key, row }| {
        if *table == Table::Latest {
            let image = Image::decode(key, row)?;
            let value = match &image.value {
                StoredValue::Inline(value) => value.clone(),
                StoredValue::Large { .. } => Bytes::new(),
            };
            keys.insert(key.clone(), key_value(key.clone(), &image, value));
        } else if *table == Table::Values {
            let large = LargeValue::decode(key, row)?;
            let written = tables::parse_position_key(key).map(|it| it.revision);
            if let Some(entry) =
                keys.get_mut(&large.key).filter(|it| Some(it.mod_revision) == written)
            {
                entry.value = large.value;
            }
        }
        Ok(())
    })?;
    verifier.info().map(|info| (info.revision, keys))
}
