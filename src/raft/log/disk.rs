//! The log's files. They are replayed when the log is opened, and only appended to after that.
//!
//! Each file is a *segment*, and consists of blocks of 512 bytes. A *batch* is the data of one write and one sync. A
//! batch is *torn* if only a part of it has reached the disk. The group's *level* is the version of the data formats
//! that its members may use. A `RaiseLevel` entry in the log raises it.
//!
//! ```text
//! log-00000003   begin: next entry 20 ++ vote, identity, … ++ 20 21 22 ++ truncate 22 ++ 22 23 …
//! log-00000004   begin: next entry 40, 812 valid blocks in the previous file ++ vote, identity, … ++ 40 41 …
//! ```
//!
//! Values such as the vote and the identity are written between the entries, in the order of their changes, and all of
//! them are repeated at the beginning of each file. So the oldest files can be removed once all their entries are
//! purged.
//!
//! Invariants
//! - A batch is on the disk before the next one is written, and before it is acknowledged.
//! - If the newest file ends with a torn batch, a new file is begun, which records how many blocks of the previous file
//!   are valid. A torn batch is never overwritten.
//! - A batch is acknowledged only if its file is still at its path after the sync, so that a restart finds the batch.
//! - If no file descriptor is free for a new file, the newest file grows beyond its usual size. The writer thread waits
//!   for a descriptor only if the file would exceed `OVERFULL_BLOCKS_MAX`, or if the batch raises the level.
//! - Only complete batches with correct checksums are used. Anything else is reported as damage, with its position.

use super::block::{self, BLOCK_BYTES, CONTENT_BYTES};
use super::index::{EntryPosition, IndexChange, LocatedEntry, LogIndex};
use super::record::{self, LogRecord, Meta};
use super::segment::{self, LogBatch, LogBatches, Segment, SegmentError, Window};
use crate::api::level::Level;
use crate::codec::layout::Layout;
use crate::error::Fault;
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb::{self, OpenDirectory};
use crate::logging::LoggedCondition;
use crate::raft::format::entry_bytes;
use crate::raft::shortage::wait_for_descriptors;
use crate::raft::{Entry, EntryPayload, LogId};
use crate::util::vec_map::VecMap;
use bytes::Bytes;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// How many blocks a new file grows by at a time, so that most writes need not extend it: 256 KiB.
const GROWTH_BLOCKS: u32 = 512;
/// The maximum number of entries that one read from a file fetches ahead.
const AHEAD_MAX: usize = 4096;
/// The minimum size of a file in blocks. Each file begins with a copy of all stored values, such as the vote, and must
/// have room for entries after them.
const SEGMENT_BLOCKS_MIN: u64 = 16;
/// The size limit, in blocks, of a full file that keeps growing because no new file can be opened. Even with
/// `GROWTH_BLOCKS` added, the file stays within `LOG_FILE_BYTES_MAX`, which was checked against the OS's size limit.
const OVERFULL_BLOCKS_MAX: u32 =
    (lmdb::LOG_FILE_BYTES_MAX / BLOCK_BYTES as u64) as u32 - GROWTH_BLOCKS;

/// The values that the log stores beside its entries, such as the vote and the commit index, by name.
pub(super) type StoredValues = VecMap<Meta, Bytes>;

/// The writer thread's handle to the log's files, with the state that it needs to append to them.
#[derive(Debug)]
pub(super) struct Disk {
    dir: OpenDirectory,
    /// The number of blocks after which a new file is begun.
    segment_blocks: u32,
    newest: Newest,
    values: StoredValues,
    /// The log index that the next appended entry must have.
    next: u64,
    /// The segments that no longer hold any entries, and whose files still exist. Oldest first.
    released: VecDeque<Arc<Segment>>,
    /// Whether an old file is waiting to be reused as the next segment.
    has_spare: bool,
    /// The highest level to which a log entry has raised the group. It decides the format number of new files.
    level: Level,
    /// Rate-limits the warning that no new file can be opened.
    overfull: LoggedCondition,
}

/// The file that batches are appended to.
#[derive(Debug)]
struct Newest {
    segment: Arc<Segment>,
    /// The block at which the next batch will begin. `batch` is the number that the next batch will get.
    block: u32,
    batch: u32,
    /// The size of the file in blocks, used or not.
    size: u32,
}

/// The content of the log at the time when it was opened.
#[derive(Debug)]
pub(super) struct OpenedLog {
    pub(super) index: LogIndex,
    pub(super) last: Option<LogId>,
    pub(super) values: StoredValues,
    /// The highest level to which a log entry has raised the group. It decides the format number of new files.
    pub(super) level: Level,
}

impl OpenedLog {
    /// Decodes the stored value `name`, such as the vote. Returns `None` if the log has no such value.
    pub(super) fn value<T: Layout>(&self, name: Meta) -> Result<Option<T>, Fault> {
        value(&self.values, name)
    }
}

/// A batch that is being put together.
#[derive(Debug, Default)]
pub(super) struct Writing {
    content: Vec<u8>,
    steps: Vec<IndexChange>,
    values: StoredValues,
    /// The level to which an entry of the batch raises the group.
    level: Option<Level>,
}

impl Writing {
    pub(super) fn entries(&mut self, entries: &[Entry]) {
        self.content.reserve(entries.iter().map(|entry| record::HEAD + entry_bytes(entry)).sum());
        self.steps.reserve(entries.len() + 2);
        entries.iter().for_each(|entry| self.entry(entry));
    }

    pub(super) fn entry(&mut self, entry: &Entry) {
        if let EntryPayload::Normal(payload) = &entry.payload {
            self.level = self.level.max(payload.proposal.raised_level());
        }
        let (at, length) = record::write_entry(entry, &mut self.content);
        // The position is relative to the batch until the batch is written.
        let position = EntryPosition { segment: 0, at: at as u32, length: length as u32 };
        self.steps.push(IndexChange::Entry { index: entry.log_id.index, position });
    }

    pub(super) fn truncate(&mut self, from: u64) {
        record::write_truncate(from, &mut self.content);
        self.steps.push(IndexChange::Truncate { from });
    }

    pub(super) fn purge(&mut self, upto: &LogId) {
        self.value(Meta::Purged, upto.to_bytes());
        self.steps.push(IndexChange::Purge { upto: upto.index });
    }

    pub(super) fn value(&mut self, name: Meta, value: Bytes) {
        record::write_value(name, &value, &mut self.content);
        self.values.insert(name, value);
    }

    pub(super) fn values(&self) -> &StoredValues {
        &self.values
    }

    /// The size of the batch in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.content.len()
    }
}

impl Disk {
    /// Opens the log in `dir`, or creates an empty log. A new file is begun when the newest reaches `segment_bytes`.
    pub(super) fn open(dir: &Path, segment_bytes: u64) -> Result<(Self, OpenedLog), Fault> {
        lmdb::make_directory(dir)?;
        let numbers = segment::find(dir)?;
        check_names(dir, &numbers)?;
        lmdb::sync_existing_names(dir)?;
        let Replay { mut index, values, end, level } = Replay::of(dir, &numbers)?;
        // Remove a half-created file (`draft`) only after the replay: a log in an unsupported format must not change.
        segment::remove_draft(dir)?;
        let last = last_entry(&index, &values)?;
        let next = index.next();
        let mut tail = end.as_ref();
        if mutant(Mutant::TailNotRewritten) {
            tail = None;
        }
        if let Some(End { newest, last, .. }) = tail {
            // Write the last batch again and sync it. If the previous process failed to sync it, the batch may be in
            // the page cache only. A sync alone would not write it, because a failed sync marks the pages as clean.
            newest.segment.rewrite(*last..newest.block)?;
        }
        let dir = OpenDirectory::open(dir)?;
        let newest = match end {
            Some(End { newest, is_torn: false, .. }) => newest,
            end => {
                let before = end.as_ref().map(|end| &end.newest);
                let newest = begin(&dir, before, next, level, &values)?;
                index.take(IndexChange::Segment(Arc::clone(&newest.segment)));
                newest
            }
        };
        index.take(IndexChange::Blocks(newest.block));
        let blocks = (segment_bytes / BLOCK_BYTES as u64).max(SEGMENT_BLOCKS_MIN);
        let segment_blocks = u32::try_from(blocks).unwrap_or(u32::MAX);
        let overfull = LoggedCondition::new(Duration::ZERO);
        let mut disk = Self {
            dir,
            segment_blocks,
            newest,
            values,
            next,
            released: index.release().into(),
            has_spare: false,
            level,
            overfull,
        };
        while disk.remove_oldest_released()? {}
        let values = disk.values.clone();
        Ok((disk, OpenedLog { index, last, values, level }))
    }

    /// Writes a batch, and returns when it is on the disk. The caller must apply the returned changes to the `LogIndex`
    /// (the positions of the entries). If the write waits for a file descriptor, it fails once `is_closing()` is true.
    pub(super) fn write(
        &mut self,
        writing: Writing,
        is_closing: impl Fn() -> bool,
    ) -> Result<Vec<IndexChange>, Fault> {
        #[cfg(test)]
        super::tests::seam::before_write(self.dir.path())?;
        let Writing { content, mut steps, values, level } = writing;
        let blocks = block::count(content.len()) as u32;
        let is_full = self.newest.block + blocks > self.segment_blocks && self.newest.batch > 2;
        // If the batch raises the level, begin a new file with a higher format number. An older version of quorate
        // refuses that file, and so never reads entries of a level that it does not support.
        let rises = level > Some(self.level);
        self.level = self.level.max(level.unwrap_or(self.level));
        let is_needed = rises || (is_full && self.newest.block + blocks > OVERFULL_BLOCKS_MAX);
        let next_file = if is_needed {
            Some(wait_for_descriptors(is_closing, || self.next_file())?)
        } else if is_full {
            self.next_file_if_possible()?
        } else {
            None
        };
        if let Some(next_file) = next_file {
            if let Some(lasted) = self.overfull.ends() {
                tracing::warn!(?lasted, "the log can open new files again");
            }
            self.newest = next_file;
            self.has_spare = false;
            steps.insert(0, IndexChange::Segment(Arc::clone(&self.newest.segment)));
        }
        let Newest { segment, block, batch, size } = &mut self.newest;
        let end = *block + blocks;
        let zeros = if end <= *size {
            0
        } else {
            *size = end.next_multiple_of(GROWTH_BLOCKS.min(self.segment_blocks));
            *size - end
        };
        segment.write(*batch, *block, &content, zeros)?;
        failpoint(Failpoint::LogBeforeSync);
        segment.sync()?;
        segment.known_file().check()?;
        let begin = *block * CONTENT_BYTES as u32;
        for step in &mut steps {
            if let IndexChange::Entry { position, .. } = step {
                (position.segment, position.at) = (segment.number(), begin + position.at);
            }
        }
        *block += blocks;
        *batch += 1;
        steps.push(IndexChange::Blocks(*block));
        self.values.extend(values);
        for step in &steps {
            self.next = match step {
                IndexChange::Entry { index, .. } => index + 1,
                IndexChange::Truncate { from } => self.next.min(*from),
                IndexChange::Purge { upto } => self.next.max(upto + 1),
                IndexChange::Segment(_) | IndexChange::Blocks(_) => self.next,
            };
        }
        Ok(steps)
    }

    /// Creates the next segment file, which follows the currently newest file.
    fn next_file(&self) -> Result<Newest, Fault> {
        // Fail if the log's directory was replaced on the disk, so that no file is created in the other directory.
        self.newest.segment.known_file().check()?;
        begin(&self.dir, Some(&self.newest), self.next, self.level, &self.values)
    }

    /// Like `next_file`, but returns `None` while the process has no free file descriptor.
    fn next_file_if_possible(&mut self) -> Result<Option<Newest>, Fault> {
        match self.next_file() {
            Err(error) if lmdb::lacks_descriptors(&error) => {
                if self.overfull.holds().is_some() {
                    tracing::warn!(%error, "the log cannot open a new file, and continues its last one");
                }
                Ok(None)
            }
            next_file => next_file.map(Some),
        }
    }

    /// Takes segments that no longer hold any entries, for [`Self::remove_oldest_released`].
    pub(super) fn release(&mut self, segments: Vec<Arc<Segment>>) {
        self.released.extend(segments);
    }

    /// Deletes the file of the oldest released segment, and returns whether others are left. If there is no spare file
    /// yet, keeps it as the spare, to be reused for the next segment, provided that no reader has it open.
    pub(super) fn remove_oldest_released(&mut self) -> Result<bool, Fault> {
        let Some(segment) = self.released.pop_front() else { return Ok(false) };
        segment.known_file().check()?;
        // The `LogIndex` no longer refers to this segment, so its reference count cannot grow after this check.
        if self.has_spare || Arc::strong_count(&segment) > 1 {
            segment.remove()?;
            // Sync after each removal, so that a crash never leaves a gap in the numbers of the files.
            self.dir.sync()?;
        } else {
            segment.recycle(&self.dir)?;
            self.has_spare = true;
            // That has freed no space, which the next batch may need on a full disk.
            return self.remove_oldest_released();
        }
        Ok(!self.released.is_empty())
    }
}

/// Creates the segment file that follows `before`. Its first batch repeats all stored values, such as the vote.
fn begin(
    dir: &OpenDirectory,
    before: Option<&Newest>,
    next: u64,
    level: Level,
    values: &StoredValues,
) -> Result<Newest, Fault> {
    let (number, blocks) = before.map_or((0, 0), |it| (it.segment.number(), it.block));
    let mut content = Vec::new();
    record::write_begin(next, blocks, &mut content);
    values.iter().for_each(|(name, value)| record::write_value(*name, value, &mut content));
    let number = number.checked_add(1).ok_or_else(|| {
        let dir = dir.path().display();
        Fault::corrupt(format!("{dir}: the numbers of the log files are used up"))
    })?;
    let segment = Arc::new(Segment::make(dir, number, level, &content)?);
    let size = segment.blocks()?;
    Ok(Newest { segment, block: 1 + block::count(content.len()) as u32, batch: 2, size })
}

/// Checks that the files are numbered without a gap. Refuses a log of format 1, which is an LMDB file.
fn check_names(dir: &Path, numbers: &[u32]) -> Result<(), Fault> {
    if dir.join("data.mdb").exists() {
        let dir = dir.display();
        return Err(Fault::format(format!(
            "{dir} has a log of format 1, and this version knows 2"
        )));
    }
    let gap = numbers.windows(2).find(|pair| pair[0].checked_add(1) != Some(pair[1]));
    gap.map_or(Ok(()), |pair| {
        let dir = dir.display();
        Err(Fault::corrupt(format!("{dir}: the log file after number {} is missing", pair[0])))
    })
}

/// The result of reading all files in order.
struct Replay {
    index: LogIndex,
    values: StoredValues,
    end: Option<End>,
    level: Level,
}

impl Default for Replay {
    fn default() -> Self {
        let (index, values) = (LogIndex::default(), StoredValues::default());
        Self { index, values, end: None, level: Level::FIRST }
    }
}

/// The end of the newest file.
struct End {
    newest: Newest,
    /// The first block of the last batch.
    last: u32,
    /// Whether a torn batch follows the last complete batch.
    is_torn: bool,
}

impl Replay {
    fn of(dir: &Path, numbers: &[u32]) -> Result<Self, Fault> {
        let mut replay = Self::default();
        for number in numbers {
            replay.segment(&Arc::new(Segment::open(dir, *number)?))?;
        }
        Ok(replay)
    }

    fn segment(&mut self, segment: &Arc<Segment>) -> Result<(), Fault> {
        let bytes = segment.bytes()?;
        let found = self.batches(segment, &bytes).map_err(|no| segment.fault(&no))?;
        self.end = Some(found);
        Ok(())
    }

    fn batches(&mut self, segment: &Arc<Segment>, bytes: &[u8]) -> Result<End, SegmentError> {
        let mut batches = LogBatches::new(segment.number(), bytes)?;
        self.level = self.level.max(batches.level);
        let wrong = |block, what| SegmentError::Wrong { block, what };
        let Some(first) = batches.next() else {
            batches.end()?;
            return Err(wrong(1, "the first batch is missing"));
        };
        let mut at = self.begin(&first.content).map_err(|what| wrong(1, what))?;
        self.index.take(IndexChange::Segment(Arc::clone(segment)));
        let mut batch = Some(first);
        let mut last = 1;
        while let Some(LogBatch { block, content }) = batch {
            let read = self.records(segment.number(), block, &content, at);
            read.map_err(|what| wrong(block, what))?;
            last = block;
            (batch, at) = (batches.next(), 0);
        }
        let is_torn = batches.end()?;
        self.index.take(IndexChange::Blocks(batches.block));
        let (segment, size) = (Arc::clone(segment), (bytes.len() / BLOCK_BYTES) as u32);
        let newest = Newest { segment, block: batches.block, batch: batches.batch, size };
        Ok(End { newest, last, is_torn })
    }

    /// Checks that the first record of a segment matches the end of the previous segment. Returns the byte offset of
    /// the second record.
    fn begin(&mut self, content: &Bytes) -> Result<usize, &'static str> {
        let Ok((LogRecord::Begin { next, blocks }, at)) = record::read(content, 0) else {
            return Err("the file does not begin with a `begin` record");
        };
        match &self.end {
            None => self.index.begin(next),
            Some(before) if before.newest.block != blocks => {
                return Err(
                    "the previous file has another number of valid blocks than this file says",
                );
            }
            Some(_) if self.index.next() != next => {
                return Err("the previous file ends with another entry than this file says");
            }
            Some(_) => {}
        }
        Ok(at)
    }

    fn records(
        &mut self,
        segment: u32,
        block: u32,
        content: &Bytes,
        mut at: usize,
    ) -> Result<(), &'static str> {
        let begin = block as usize * CONTENT_BYTES;
        while at < content.len() {
            let (record, next) = record::read(content, at).map_err(|_| "a malformed record")?;
            let is_taken = match record {
                LogRecord::Entry { index, at, length } => {
                    let position =
                        position(segment, begin + at, length).ok_or("the file is too large")?;
                    self.index.take(IndexChange::Entry { index, position })
                }
                LogRecord::Truncate { from } => self.index.take(IndexChange::Truncate { from }),
                LogRecord::Value { name, value } => {
                    if name == Meta::Purged {
                        let purged =
                            LogId::from_bytes(value.clone()).map_err(|_| "a malformed log id")?;
                        self.index.take(IndexChange::Purge { upto: purged.index });
                    }
                    self.values.insert(name, value);
                    true
                }
                LogRecord::Begin { .. } => false,
            };
            if !is_taken {
                return Err("an unexpected record");
            }
            at = next;
        }
        Ok(())
    }
}

fn position(segment: u32, at: usize, length: usize) -> Option<EntryPosition> {
    Some(EntryPosition {
        segment,
        at: u32::try_from(at).ok()?,
        length: u32::try_from(length).ok()?,
    })
}

fn value<T: Layout>(values: &StoredValues, name: Meta) -> Result<Option<T>, Fault> {
    let unreadable = |_| Fault::format(format!("this version cannot read the log's {name:?}"));
    values.get(&name).map(|value| T::from_bytes(value.clone())).transpose().map_err(unreadable)
}

/// The id of the last entry or, if the log is empty, of the last purged entry. Fails if there is a gap between the last
/// purged entry and the first entry.
fn last_entry(index: &LogIndex, values: &StoredValues) -> Result<Option<LogId>, Fault> {
    let purged: Option<LogId> = value(values, Meta::Purged)?;
    let first = purged.map_or(0, |id| id.index + 1);
    if index.first() > first {
        return Err(Fault::corrupt(format!("the log lacks entry {first}")));
    }
    let mut last = purged;
    let end = index.next();
    read(&index.find(index.first().max(end.saturating_sub(1)), end, usize::MAX)?, |entry| {
        last = Some(entry.log_id);
        true
    })?;
    Ok(last)
}

/// Reads the entries in `found` from the disk, and passes each to `take` until `take` returns false.
pub(super) fn read(
    found: &[LocatedEntry],
    mut take: impl FnMut(Entry) -> bool,
) -> Result<(), Fault> {
    let mut window = Window::default();
    for (number, LocatedEntry { index, segment, position }) in found.iter().enumerate() {
        let ahead = || {
            let is_near = |next: &&LocatedEntry| next.position.segment == position.segment;
            let last = found[number..].iter().take(AHEAD_MAX).take_while(is_near).last();
            last.map_or(0, |last| last.position.range().end)
        };
        let bytes = window.read(segment, position.range(), ahead)?;
        let unreadable = |_| Fault::format(format!("this version cannot read log entry {index}"));
        let entry = Entry::from_bytes(bytes).map_err(unreadable)?;
        if entry.log_id.index != *index {
            let other = entry.log_id.index;
            return Err(Fault::corrupt(format!("log entry {index} is entry {other}")));
        }
        if !take(entry) {
            break;
        }
    }
    Ok(())
}
