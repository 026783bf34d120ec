//! An *excerpt*: a [backup](super::backup) in memory, with only the rows that a restore keeps.
//!
//! Its size and the time to make it depend on the current keys and leases, and not on the history.

use super::backup::{BackupOrigin, BackupVerifier};
use super::hash;
use super::head::Head;
use super::policy::PolicyRow;
use super::records::{Format, Image, KeyChange, LeaseRow, MetaRow, StoredValue, Table, TableRow};
use super::snapshot::{MAGIC, TRAILER, VERSION, write_row};
use super::tables;
use super::view::View;
use crate::api::Position;
use crate::error::Fault;
use crate::types::LeaseId;
use bytes::{BufMut, Bytes, BytesMut};
use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;

#[derive(Clone, Debug)]
pub(crate) struct Excerpt {
    pub(crate) bytes: Bytes,
    /// Changes with the policy, and with any key that belongs to no session.
    pub(crate) digest: u128,
}

/// Encoded rows by table and key, which is their order in a snapshot.
#[derive(Default)]
struct SortedRows {
    rows: BTreeMap<(u8, Vec<u8>), BytesMut>,
    bytes: usize,
}

impl SortedRows {
    fn add(&mut self, table: Table, key: &[u8], row: &[u8]) {
        let mut encoded = BytesMut::new();
        write_row(table, key, row, &mut encoded);
        self.bytes += encoded.len();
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

impl View {
    /// Returns `None` if the rows take more than `bytes_max`. The view has to be flushed.
    pub(crate) fn excerpt(
        &self,
        origin: &BackupOrigin,
        is_session: &dyn Fn(LeaseId) -> bool,
        bytes_max: usize,
    ) -> Result<Option<Excerpt>, Fault> {
        let state = self.reader();
        let compact_revision = self.revision();
        let mut head = Head { compact_revision, clients: 0, rows_hash: 0, ..*self.head() };
        let mut rows = SortedRows::default();
        let mut digest = 0;
        for table in [Table::Latest, Table::Leases, Table::Attachments] {
            for row in state.tables.range(state.txn, table, Unbounded, Unbounded)? {
                let (key, row) = row?;
                rows.add(table, key, row);
                if table == Table::Leases {
                    let id = tables::parse_lease_key(key).ok_or_else(|| table.corrupt(key))?;
                    head.add(LeaseRow::decode(key, row)?.hash(id));
                } else if table == Table::Latest {
                    let image = Image::decode(key, row)?;
                    head.add(image.hash(key));
                    if !image.lease.is_some_and(is_session) {
                        digest ^= hash::digest(row);
                    }
                    if let StoredValue::Large { .. } = image.value {
                        let at = tables::position_key(image.modified);
                        let value = state.tables.raw(state.txn, Table::Values, &at)?;
                        rows.add(Table::Values, &at, value.ok_or_else(|| table.corrupt(key))?);
                    }
                }
                if rows.bytes > bytes_max {
                    return Ok(None);
                }
            }
        }
        if let Some(policy) = state.tables.find_meta::<PolicyRow>(state.txn)? {
            head.add(policy.hash());
            digest ^= policy.hash();
            rows.encode(PolicyRow::KEY, &policy);
        }
        rows.encode(
            &tables::position_key(Position::start_of(head.revision)),
            &KeyChange::restore(),
        );
        rows.encode(Format::KEY, &Format::of(head.level));
        rows.encode(Head::KEY, &head);
        if rows.bytes > bytes_max {
            return Ok(None);
        }
        Ok(Some(Excerpt { bytes: rows.into_backup(origin)?, digest }))
    }
}
