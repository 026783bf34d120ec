//! An *excerpt*: a [backup](super::backup) in memory, with only the rows that a restore keeps.
//!
//! Its size and the time to make it depend on the current keys and leases, and not on the history.

mod selection;

use super::backup::{BackupOrigin, BackupVerifier};
use super::hash;
use super::head::Head;
use super::policy::PolicyRow;
use super::read::key_value;
use super::records::{
    Format, Image, KeyChange, LargeValue, LeaseRow, MetaRow, StoredValue, Table, TableRow,
};
use super::snapshot::{MAGIC, ROW_HEADER_BYTES, SnapshotRow, TRAILER, VERSION, write_row};
use super::tables;
use super::view::View;
use crate::api::Position;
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
    /// The caller needs no bytes if the data still has these digests.
    pub(crate) known_digest: Option<KnownData>,
}

/// The digests of an earlier [`Excerpt`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownData {
    pub(crate) digest: u128,
    /// `None` if the records of runs may differ.
    pub(crate) runs_digest: Option<u128>,
}

#[derive(Clone, Debug)]
pub(crate) struct Excerpt {
    /// `None` if the data does not fit, or has the known digest.
    pub(crate) bytes: Option<Bytes>,
    pub(crate) usage: AnchorUsage,
    /// Changes with the policy, and with any key that belongs to no session and records no run.
    pub(crate) digest: u128,
    /// Changes with the records of the runs of jobs.
    pub(crate) runs_digest: u128,
}

/// Encoded rows by table and key, which is their order in a snapshot.
#[derive(Default)]
struct SortedRows {
    rows: BTreeMap<(u8, Vec<u8>), BytesMut>,
}

impl SortedRows {
    fn add(&mut self, table: Table, key: &[u8], row: &[u8]) {
        let mut encoded = BytesMut::new();
        write_row(table, key, row, &mut encoded);
        self.rows.insert((table as u8, key.to_vec()), encoded);
    }

    fn encode<R: TableRow>(&mut self, key: &[u8], row: &R) {
        row.with_encoded(key, |bytes| self.add(R::TABLE, key, bytes));
    }

    fn into_backup(self, origin: &BackupOrigin) -> Result<Bytes, Fault> {
        let mut bytes = BytesMut::from(origin.header()?);
        let snapshot = bytes.len();
        bytes.put_slice(MAGIC);
        bytes.put_u8(VERSION);
        self.rows.values().for_each(|row| bytes.put_slice(row));
        bytes.put_u8(TRAILER);
        bytes.put_u64(self.rows.len() as u64);
        bytes.put_u32(crc32c::crc32c(&bytes[snapshot..]));
        // A damaged row must not replace a good backup.
        let mut verifier = BackupVerifier::new();
        verifier.inspect(&bytes)?;
        verifier.info().map(|_| bytes.freeze())
    }
}

fn row_bytes(key: &[u8], row: &[u8]) -> usize {
    ROW_HEADER_BYTES + key.len() + size_of::<u32>() + row.len()
}

/// Whether `key` ends with `quorate/job/<name>/run/<number>`. A namespace can precede that.
fn is_record_of_run(key: &[u8]) -> bool {
    let mut parts = key.rsplit(|byte| *byte == b'/');
    parts.nth(1) == Some(b"run")
        && parts.nth(1) == Some(b"job")
        && parts.next().is_some_and(|part| part.ends_with(b"quorate"))
}

/// The lease in the key of a row of `Table::Leases` or `Table::Attachments`.
fn lease_in(table: Table, key: &[u8]) -> Result<LeaseId, Fault> {
    tables::parse_attachment_key(key).map(|(lease, _)| lease).ok_or_else(|| table.corrupt(key))
}

impl View {
    /// The view has to be flushed.
    pub(crate) fn excerpt(
        &self,
        origin: &BackupOrigin,
        options: &ExcerptOptions<'_>,
    ) -> Result<Excerpt, Fault> {
        let state = self.reader();
        let mut sizes = RowSizes::default();
        let mut digest = 0;
        let mut runs_digest = 0;
        'tables: for table in [Table::Latest, Table::Leases, Table::Attachments] {
            for row in state.tables.range(state.txn, table, Unbounded, Unbounded)? {
                let (key, row) = row?;
                let mut bytes = row_bytes(key, row);
                if sizes.needed / COUNTED_LIMITS > options.bytes_max {
                    break 'tables;
                } else if table != Table::Latest {
                    match (options.is_session)(lease_in(table, key)?) {
                        true => sizes.of_sessions += bytes,
                        false => sizes.needed += bytes,
                    }
                    continue;
                }
                let image = Image::decode(key, row)?;
                self.visit_large_value(key, &image, &mut |at, value| {
                    bytes += row_bytes(at, value)
                })?;
                match image.lease {
                    Some(lease) if (options.is_session)(lease) => {
                        sizes.of_sessions += bytes;
                        continue;
                    }
                    Some(_) => sizes.add_needed(key, bytes),
                    None => sizes.add_unleased(key, image.modified.revision, bytes),
                }
                match is_record_of_run(key) {
                    true => runs_digest ^= hash::digest(row),
                    false => digest ^= hash::digest(row),
                }
            }
        }
        let policy = state.tables.find_meta::<PolicyRow>(state.txn)?;
        if let Some(policy) = &policy {
            digest ^= policy.hash();
            let key = PolicyRow::KEY;
            policy.with_encoded(key, |row| {
                sizes.add_needed(b"(users and roles)", row_bytes(key, row))
            });
        }
        let selection = sizes.select(options.bytes_max);
        let is_known = options.known_digest.is_some_and(|known| {
            known.digest == digest && known.runs_digest.is_none_or(|known| known == runs_digest)
        });
        let is_wanted = selection.usage.fits() && !is_known;
        let encode = || self.selected_rows(&selection, options, policy)?.into_backup(origin);
        let bytes = is_wanted.then(encode).transpose()?;
        Ok(Excerpt { bytes, usage: selection.usage, digest, runs_digest })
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
        policy: Option<PolicyRow>,
    ) -> Result<SortedRows, Fault> {
        let state = self.reader();
        let compact_revision = self.revision();
        let mut head = Head { compact_revision, clients: 0, rows_hash: 0, ..*self.head() };
        let mut rows = SortedRows::default();
        let is_left_out = |lease| !selection.has_sessions && (options.is_session)(lease);
        for table in [Table::Latest, Table::Leases, Table::Attachments] {
            for row in state.tables.range(state.txn, table, Unbounded, Unbounded)? {
                let (key, row) = row?;
                if table == Table::Latest {
                    let image = Image::decode(key, row)?;
                    if image.lease.is_some_and(is_left_out) || selection.left_out.contains(key) {
                        head.keys = head.keys.saturating_sub(1);
                        continue;
                    }
                    head.add(image.hash(key));
                    let mut add = |at: &[u8], value: &[u8]| rows.add(Table::Values, at, value);
                    self.visit_large_value(key, &image, &mut add)?;
                } else if is_left_out(lease_in(table, key)?) {
                    continue;
                } else if table == Table::Leases {
                    head.add(LeaseRow::decode(key, row)?.hash(lease_in(table, key)?));
                }
                rows.add(table, key, row);
            }
        }
        if let Some(policy) = policy {
            head.add(policy.hash());
            rows.encode(PolicyRow::KEY, &policy);
        }
        let start = tables::position_key(Position::start_of(head.revision));
        rows.encode(&start, &KeyChange::restore());
        rows.encode(Format::KEY, &Format::of(head.level));
        rows.encode(Head::KEY, &head);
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
