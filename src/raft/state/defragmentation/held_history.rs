//! Compaction waits for a defragmentation. This tells when it has to go first.

use crate::error::Fault;
use crate::mvcc::View;
use crate::types::Revision;

/// Compacted history is worth more than the copy if it is this part of all rows.
const PART_OF_ROWS: u64 = 32;
/// The history is measured in this many pieces, because the last one can end after the compacted part.
const PIECES: u64 = 8;

/// The size of the compacted history that is still in the tables. Each change is measured once.
#[derive(Clone, Copy, Debug)]
pub(super) struct HeldHistory {
    /// The first revision that is not measured.
    next: Revision,
    bytes: u64,
}

impl HeldHistory {
    pub(super) fn new() -> Self {
        Self { next: Revision::from(0), bytes: 0 }
    }

    /// Whether there is more to measure, now that the history below `compacted` is compacted.
    pub(super) fn is_outdated(&self, compacted: Revision) -> bool {
        self.next < compacted
    }

    /// Whether the history matters beside rows of `used` bytes.
    pub(super) fn is_large(&self, used: u64) -> bool {
        self.bytes > used / PART_OF_ROWS
    }

    pub(super) fn measured(mut self, tables: &View, used: u64) -> Result<Self, Fault> {
        let piece_bytes = (used / PART_OF_ROWS / PIECES).max(1);
        while self.is_outdated(tables.compact_revision())
            && !self.is_large(used)
            && let Some(piece) = tables.history_piece(self.next, piece_bytes)?
        {
            (self.next, self.bytes) = (piece.end, self.bytes + piece.bytes);
        }
        Ok(self)
    }
}
