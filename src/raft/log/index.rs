//! The index of the log: where each entry is on the disk. The index is kept in memory, and takes 12 bytes per entry.

use super::block::BLOCK_BYTES;
use super::segment::Segment;
use crate::error::Fault;
use crate::lmdb::KnownFile;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

/// The segments (the files of the log), and the position of each entry in them.
#[derive(Debug, Default)]
pub(super) struct LogIndex {
    /// The segments, oldest first. Their numbers are consecutive.
    segments: VecDeque<Held>,
    /// The log index of the first entry in `positions`, or of the next entry to be appended if `positions` is empty.
    first: u64,
    positions: VecDeque<EntryPosition>,
}

/// A segment that the log still uses. It can be removed once the log has no entry with an index below `end`.
#[derive(Debug)]
struct Held {
    segment: Arc<Segment>,
    /// The index after the last entry that was ever written to this segment.
    end: u64,
    blocks: u32,
}

/// The position of an entry in a segment. A segment consists of blocks, each with a header. `at` is a byte offset that
/// counts only the contents of the blocks, without their headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct EntryPosition {
    pub(super) segment: u32,
    pub(super) at: u32,
    pub(super) length: u32,
}

impl EntryPosition {
    pub(super) fn range(&self) -> Range<u32> {
        self.at..self.at.saturating_add(self.length)
    }
}

/// An entry's position, with a handle that keeps its segment open, so that the entry can still be read after the log is
/// truncated or purged.
#[derive(Debug)]
pub(super) struct LocatedEntry {
    pub(super) index: u64,
    pub(super) segment: Arc<Segment>,
    pub(super) position: EntryPosition,
}

/// A change of the `LogIndex`. Changes are applied in the order in which they were written to the disk.
#[derive(Debug)]
pub(super) enum IndexChange {
    /// A new segment was begun.
    Segment(Arc<Segment>),
    Entry {
        index: u64,
        position: EntryPosition,
    },
    Truncate {
        from: u64,
    },
    Purge {
        upto: u64,
    },
    /// The number of blocks in use in the newest segment.
    Blocks(u32),
}

impl LogIndex {
    /// The log index that the next appended entry must have.
    pub(super) fn next(&self) -> u64 {
        self.first + self.positions.len() as u64
    }

    /// The log index of the first entry, or of the next entry to be appended if the log is empty.
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    /// Removes all entries. The next appended entry must have the log index `next`.
    pub(super) fn begin(&mut self, next: u64) {
        self.first = next;
        self.positions.clear();
    }

    /// Applies a change. Returns false, and changes nothing, if it appends an entry whose index is not `self.next()`.
    pub(super) fn take(&mut self, step: IndexChange) -> bool {
        match step {
            IndexChange::Segment(segment) => {
                let end = self.next();
                self.segments.push_back(Held { segment, end, blocks: 0 });
            }
            IndexChange::Entry { index, position } => {
                if index != self.next() {
                    return false;
                }
                self.positions.push_back(position);
                if let Some(newest) = self.segments.back_mut() {
                    newest.end = newest.end.max(index + 1);
                }
            }
            IndexChange::Truncate { from } => {
                self.positions.truncate(
                    usize::try_from(from.saturating_sub(self.first)).unwrap_or(usize::MAX),
                );
                self.first = self.first.min(from);
            }
            IndexChange::Purge { upto } => {
                let gone = (upto + 1).saturating_sub(self.first).min(self.positions.len() as u64);
                self.positions.drain(..gone as usize);
                self.first = self.first.max(upto + 1);
            }
            IndexChange::Blocks(blocks) => {
                if let Some(newest) = self.segments.back_mut() {
                    newest.blocks = blocks;
                }
            }
        }
        true
    }

    /// Removes and returns the oldest segments whose entries are all purged or truncated.
    pub(super) fn release(&mut self) -> Vec<Arc<Segment>> {
        let mut released = Vec::new();
        while self.segments.len() > 1
            && self.segments.front().is_some_and(|oldest| oldest.end <= self.first)
        {
            released.extend(self.segments.pop_front().map(|oldest| oldest.segment));
        }
        released
    }

    /// The positions of the entries in `start..end`. Stops before the total size of the entries exceeds `bytes_max`,
    /// but always includes the first entry.
    pub(super) fn find(
        &self,
        start: u64,
        end: u64,
        bytes_max: usize,
    ) -> Result<Vec<LocatedEntry>, Fault> {
        let mut bytes = 0usize;
        let mut found = Vec::new();
        for index in start..end {
            let lacks = || Fault::corrupt(format!("the log lacks entry {index}"));
            let number = index.checked_sub(self.first).and_then(|it| usize::try_from(it).ok());
            let position =
                number.and_then(|number| self.positions.get(number)).ok_or_else(lacks)?;
            bytes = bytes.saturating_add(position.length as usize);
            if bytes > bytes_max && !found.is_empty() {
                break;
            }
            let segment = self.segment(position.segment).ok_or_else(lacks)?;
            found.push(LocatedEntry { index, segment, position: *position });
        }
        Ok(found)
    }

    fn segment(&self, number: u32) -> Option<Arc<Segment>> {
        let oldest = self.segments.front()?.segment.number();
        let held = self.segments.get(number.checked_sub(oldest)? as usize)?;
        Some(Arc::clone(&held.segment))
    }

    /// The files of all segments, the newest first.
    pub(super) fn known_files(&self) -> Vec<KnownFile> {
        self.segments.iter().rev().map(|held| held.segment.known_file().clone()).collect()
    }

    /// The size of the used blocks of all segments, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        let blocks = self.segments.iter().map(|held| u64::from(held.blocks));
        blocks.sum::<u64>() * BLOCK_BYTES as u64
    }
}
