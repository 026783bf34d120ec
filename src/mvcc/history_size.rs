//! Measures how many bytes of the tables a compaction would free.

use super::records::{KeyChange, StoredValue, Table, TableRow};
use super::tables;
use super::view::View;
use crate::api::Position;
use crate::error::Fault;
use crate::types::Revision;
use std::ops::Bound;

/// What a row takes in a page of LMDB beside its key and its content.
const ROW_OVERHEAD: usize = 10;
/// What a row of `val` takes beside its user key and its value.
const VALUE_OVERHEAD: usize = ROW_OVERHEAD + tables::POSITION_BYTES + 13;

/// Consecutive revisions of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HistoryPiece {
    /// The revision after the last one.
    pub(crate) end: Revision,
    /// The size of their changes, and of the large values that these have replaced.
    pub(crate) bytes: u64,
}

impl View {
    /// The oldest revision that has rows in the tables. It may be compacted, and not removed yet.
    pub(crate) fn first_stored_revision(&self) -> Result<Option<Revision>, Fault> {
        Ok(super::verify::first_there(&self.reader())?.map(|at| at.revision))
    }

    /// Measures whole revisions in the tables, from `start` on, until they have `bytes_min` bytes or
    /// none is left. Returns `None` if there is no such revision.
    pub(crate) fn history_piece(
        &self,
        start: Revision,
        bytes_min: u64,
    ) -> Result<Option<HistoryPiece>, Fault> {
        let (state, first) = (self.reader(), tables::position_key(Position::start_of(start)));
        let mut piece = HistoryPiece { end: start, bytes: 0 };
        let from = Bound::Included(&first[..]);
        let mut prefetch = state.read_ahead.prefetcher();
        for row in state.tables.range(state.txn, Table::Events, from, Bound::Unbounded)? {
            let (key, row) = row?;
            prefetch(row);
            let at = tables::parse_position_key(key).ok_or_else(|| Table::Events.corrupt(key))?;
            if at.revision >= piece.end && piece.bytes >= bytes_min {
                break;
            }
            let change = KeyChange::decode(key, row)?;
            let replaced = match change.prev.map(|image| image.value) {
                Some(StoredValue::Large { length, .. }) => {
                    VALUE_OVERHEAD + change.key.len() + length as usize
                }
                Some(StoredValue::Inline(_)) | None => 0,
            };
            piece.bytes += (ROW_OVERHEAD + key.len() + row.len() + replaced) as u64;
            piece.end = at.revision.next();
        }
        Ok((piece.bytes > 0).then_some(piece))
    }
}
