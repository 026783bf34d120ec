//! Reads the keys that are attached to a lease.

use super::read::{LISTED_KEY_BYTES, Reader};
use super::records::Table;
use super::row_cursor::RowCursor;
use super::tables;
use crate::error::Fault;
use crate::types::LeaseId;
use bytes::Bytes;
use std::ops::Bound;

impl Reader<'_> {
    pub(super) fn lease_keys(&self, id: LeaseId) -> Result<Vec<Bytes>, Fault> {
        Ok(self.lease_keys_within(id, usize::MAX)?.unwrap_or_default())
    }

    /// The keys of a lease, or `None` if they take more than `bytes_max` bytes. The size of a key is its length plus
    /// [`LISTED_KEY_BYTES`].
    pub(super) fn lease_keys_within(
        &self,
        id: LeaseId,
        bytes_max: usize,
    ) -> Result<Option<Vec<Bytes>>, Fault> {
        let (mut keys, mut left) = (Vec::new(), Some(bytes_max));
        self.each_lease_key(id, &mut |key| {
            left = left.and_then(|left| left.checked_sub(LISTED_KEY_BYTES + key.len()));
            keys.push(Bytes::copy_from_slice(key));
            left.is_some()
        })?;
        Ok(left.map(|_| keys))
    }

    /// Calls `visit` for the keys of a lease in ascending order, until it returns `false`.
    pub(super) fn each_lease_key(
        &self,
        id: LeaseId,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> Result<(), Fault> {
        let start = tables::lease_key(id);
        let end = id.get().checked_add(1).map(|next| tables::lease_key(LeaseId::from(next)));
        let start = Bound::Included(&start[..]);
        let end = end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        self.each_attachment((start, end), &mut |row_key| {
            let key = row_key.strip_prefix(&tables::lease_key(id));
            let key = key.ok_or_else(|| Table::Attachments.corrupt(row_key))?;
            Ok(visit(key))
        })
    }

    /// Calls `add` for the keys of the table `lease_keys` within the bounds, until it returns `false`.
    pub(super) fn each_attachment(
        &self,
        (start, end): (Bound<&[u8]>, Bound<&[u8]>),
        add: &mut dyn FnMut(&[u8]) -> Result<bool, Fault>,
    ) -> Result<(), Fault> {
        let mut rows =
            RowCursor::new(self.tables.range(self.txn, Table::Attachments, start, end)?)?;
        for (row_key, is_attached) in self.memtables.attachments((start, end)) {
            while let Some((below, _)) = rows.take_below(row_key)? {
                if !add(below)? {
                    return Ok(());
                }
            }
            rows.skip(row_key)?;
            if *is_attached && !add(row_key)? {
                return Ok(());
            }
        }
        while let Some((row_key, _)) = rows.take()? {
            if !add(row_key)? {
                break;
            }
        }
        Ok(())
    }
}
