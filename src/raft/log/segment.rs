//! A segment: one file of the log. It has a header, followed by batches. A batch is the data of one write, cut into
//! blocks of 512 bytes.
//!
//! ```text
//! file     header ++ blocks, numbered from 1
//! header   "QLOG" ++ format: u16 ++ segment: u32 ++ crc32c of these: u32, and zeros up to the first block
//! ```
//!
//! A batch is written only after the previous batch is on the disk, so only the last batch can be torn (written only in
//! part). The blocks after the last complete batch distinguish a torn batch from damage. Below, each block shows the
//! number of its batch, or a dot if it is unwritten:
//!
//! ```text
//! │ 1 │ 2 │ 2 │ 3 │ . │ . │      nothing more was written
//! │ 1 │ 2 │ 2 │ 3 │ . │ 4 │      the power was lost while batch 4 was written: it was never acknowledged
//! │ 1 │ 2 │ 2 │ 3 │ . │ 5 │      batch 4 was on the disk once, or batch 5 would not have been written: damage
//! │ 1 │ 2 │ 2 │ 3 │ ? │ . │      a block with a wrong checksum: damage
//! ```
//!
//! A new file is written under the name `draft`, and renamed when its header and its first batch are on the disk. The
//! draft can be an old segment that is no longer needed: overwriting existing blocks costs a file system less than
//! allocating new ones.

use super::block::{self, BLOCK_BYTES, Block, CONTENT_BYTES};
use crate::api::level::Level;
use crate::codec::buffers::with_scratch;
use crate::error::Fault;
use crate::fault::{Failpoint, failpoint};
use crate::lmdb::{self, KnownFile, OpenDirectory};
use bytes::Bytes;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 4] = b"QLOG";
/// The format number in the segment headers of a group that is still at the first level.
///
/// The group's *level* is the version of the data formats that its members may use. Each time the level is raised by
/// one, new segments get the next format number, although the layout of the header stays the same. A version of quorate
/// that is too old for the level does not know that number, and refuses to open the log.
const FIRST_FORMAT: u16 = 2;
const HEAD_BYTES: usize = 4 + 2 + 4 + 4;

/// The file name of a segment that is being created, or of an old segment that is kept for reuse.
const DRAFT: &str = "draft";
const PREFIX: &str = "log-";

/// The maximum number of blocks that a read fetches when it reads ahead.
const WINDOW_BLOCKS: u32 = 512;

/// An open file of the log.
#[derive(Debug)]
pub(super) struct Segment {
    number: u32,
    path: PathBuf,
    file: File,
    known: KnownFile,
}

impl Segment {
    pub(super) fn number(&self) -> u32 {
        self.number
    }

    pub(super) fn known_file(&self) -> &KnownFile {
        &self.known
    }

    /// Creates a segment with its first batch, atomically. Reuses the file `draft` if it exists. `level` decides the
    /// format number in the header (see `FIRST_FORMAT`). If no file descriptor is free, this fails and changes nothing.
    pub(super) fn make(
        dir: &OpenDirectory,
        number: u32,
        level: Level,
        content: &[u8],
    ) -> Result<Self, Fault> {
        let (draft, path) = (dir.path().join(DRAFT), dir.path().join(name(number)));
        let tried = lmdb::cannot("make", &path);
        let mut bytes = head(number, level).to_vec();
        block::write(number, 1, 1, content, &mut bytes);
        let mut options = lmdb::private_file();
        let file = options.read(true).write(true).create(true).truncate(false).open(&draft);
        let file = file.map_err(tried)?;
        file.write_all_at(&bytes, 0).map_err(tried)?;
        failpoint(Failpoint::SegmentDrafted);
        lmdb::sync_file(&file).map_err(tried)?;
        fs::rename(&draft, &path).map_err(tried)?;
        failpoint(Failpoint::SegmentRenamed);
        dir.sync()?;
        Ok(Self { number, known: KnownFile::at(&path), path, file })
    }

    /// Opens a segment and syncs it. The process that wrote the file may have ended before it could sync, and this
    /// process will treat everything in the file as durable.
    pub(super) fn open(dir: &Path, number: u32) -> Result<Self, Fault> {
        let path = dir.join(name(number));
        let tried = lmdb::cannot("open", &path);
        let file = File::options().read(true).write(true).open(&path).map_err(tried)?;
        lmdb::sync_file(&file).map_err(tried)?;
        Ok(Self { number, known: KnownFile::at(&path), path, file })
    }

    /// Renames the file to `draft`, for reuse by a later segment. Returns when the rename is on the disk: otherwise a
    /// crash could leave the later segment's content under this segment's name.
    pub(super) fn recycle(&self, dir: &OpenDirectory) -> Result<(), Fault> {
        let tried = lmdb::cannot("rename", &self.path);
        fs::rename(&self.path, dir.path().join(DRAFT)).map_err(tried)?;
        failpoint(Failpoint::SegmentRecycled);
        dir.sync()
    }

    /// Removes the file. Readers that have it open can still read it.
    pub(super) fn remove(&self) -> Result<(), Fault> {
        let tried = lmdb::cannot("remove", &self.path);
        fs::remove_file(&self.path).map_err(tried)
    }

    /// Writes a batch at block `number`, then `zeros` empty blocks. Call [`sync`](Self::sync) to make them durable.
    pub(super) fn write(
        &self,
        batch: u32,
        number: u32,
        content: &[u8],
        zeros: u32,
    ) -> Result<(), Fault> {
        with_scratch(|bytes| {
            bytes.reserve_exact((block::count(content.len()) + zeros as usize) * BLOCK_BYTES);
            block::write(self.number, batch, number, content, bytes);
            bytes.resize(bytes.len() + zeros as usize * BLOCK_BYTES, 0);
            let begin = u64::from(number) * BLOCK_BYTES as u64;
            self.file.write_all_at(bytes, begin).map_err(lmdb::cannot("write", &self.path))
        })
    }

    /// Writes blocks again with their current bytes, and returns when they are on the disk. This is needed after a
    /// failed sync, which can leave the blocks in the page cache only.
    pub(super) fn rewrite(&self, blocks: Range<u32>) -> Result<(), Fault> {
        let mut bytes = vec![0; blocks.len() * BLOCK_BYTES];
        self.fill(&mut bytes, blocks.start)?;
        let begin = u64::from(blocks.start) * BLOCK_BYTES as u64;
        let tried = lmdb::cannot("write", &self.path);
        self.file.write_all_at(&bytes, begin).map_err(tried)?;
        self.sync()
    }

    /// Returns when all earlier writes are on the disk.
    pub(super) fn sync(&self) -> Result<(), Fault> {
        if crate::util::world::skips_syncs() {
            crate::util::world::take_time_of_sync();
            return Ok(());
        }
        let tried = lmdb::cannot("sync", &self.path);
        self.file.sync_data().map_err(tried)
    }

    /// Reads the whole file.
    pub(super) fn bytes(&self) -> Result<Vec<u8>, Fault> {
        let tried = lmdb::cannot("read", &self.path);
        fs::read(&self.path).map_err(tried)
    }

    /// The size of the file in blocks, used or not.
    pub(super) fn blocks(&self) -> Result<u32, Fault> {
        let tried = lmdb::cannot("read", &self.path);
        let bytes = self.file.metadata().map_err(tried)?.len();
        Ok(u32::try_from(bytes / BLOCK_BYTES as u64).unwrap_or(u32::MAX))
    }

    /// Fills `bytes` with consecutive blocks from the file, beginning with block number `first`.
    fn fill(&self, bytes: &mut [u8], first: u32) -> Result<(), Fault> {
        let at = first as usize * BLOCK_BYTES;
        self.file.read_exact_at(bytes, at as u64).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                self.fault(&SegmentError::Wrong { block: first, what: "the file is too short" })
            }
            _ => lmdb::cannot("read", &self.path)(error),
        })
    }

    /// Turns an error in this file's content into a `Fault` that names the path, and the byte offset of any damage.
    pub(super) fn fault(&self, no: &SegmentError) -> Fault {
        let path = self.path.display();
        match no {
            SegmentError::Wrong { block, what } => {
                Fault::corrupt(format!("{path}: byte {}: {what}", *block as usize * BLOCK_BYTES))
            }
            SegmentError::Format(format) => {
                let newest = format_of(Level::NEWEST);
                Fault::format(format!(
                    "{path}: the log has format {format}, and this version of quorate supports {FIRST_FORMAT} to \
                     {newest}: use the version that wrote it, or a newer one"
                ))
            }
        }
    }
}

/// The reason why a segment cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentError {
    /// The content is damaged.
    Wrong { block: u32, what: &'static str },
    /// The header has this format number, which this version of quorate does not support.
    Format(u16),
}

const CHANGED: &str = "a block has changed on the disk";

/// A read buffer over consecutive blocks of one file, for reading many entries in order.
#[derive(Debug, Default)]
pub(super) struct Window {
    segment: u32,
    /// The number of the first block in `bytes`.
    first: u32,
    bytes: Vec<u8>,
}

impl Window {
    /// Returns the bytes at `range`. Offsets count only the contents of the blocks, without their headers. If the range
    /// is not in the buffer, refills the buffer from the file, reading ahead no further than the offset `ahead()`.
    pub(super) fn read(
        &mut self,
        segment: &Segment,
        range: Range<u32>,
        ahead: impl FnOnce() -> u32,
    ) -> Result<Bytes, Fault> {
        let wanted = blocks(&range);
        let held = self.first..self.first + (self.bytes.len() / BLOCK_BYTES) as u32;
        if self.segment != segment.number || wanted.start < held.start || wanted.end > held.end {
            let end = blocks(&(range.start..ahead())).end.min(wanted.start + WINDOW_BLOCKS);
            let count = (end.max(wanted.end) - wanted.start) as usize;
            self.bytes.resize(count * BLOCK_BYTES, 0);
            segment.fill(&mut self.bytes, wanted.start)?;
            (self.segment, self.first) = (segment.number, wanted.start);
        }
        let begin = (wanted.start - self.first) as usize * BLOCK_BYTES;
        let bytes = &self.bytes[begin..begin + wanted.len() * BLOCK_BYTES];
        content(segment.number, wanted.start, bytes, &range).map_err(|no| segment.fault(&no))
    }
}

/// The numbers of the blocks that contain `range`.
fn blocks(range: &Range<u32>) -> Range<u32> {
    let first = range.start / CONTENT_BYTES as u32;
    first..range.end.div_ceil(CONTENT_BYTES as u32).max(first + 1)
}

/// Copies the content at `range` out of its blocks, and verifies each block.
fn content(
    segment: u32,
    first: u32,
    bytes: &[u8],
    range: &Range<u32>,
) -> Result<Bytes, SegmentError> {
    let mut content = Vec::with_capacity(range.len());
    let (start, end) = (range.start as usize, range.end as usize);
    for (number, block) in (first..).zip(bytes.as_chunks().0) {
        let begin = number as usize * CONTENT_BYTES;
        let piece = start.max(begin) - begin..end.min(begin + CONTENT_BYTES) - begin;
        let piece = match block::read(number, block) {
            Block::Written(it) if it.segment == segment => it.content.get(piece),
            _ => None,
        };
        content
            .extend_from_slice(piece.ok_or(SegmentError::Wrong { block: number, what: CHANGED })?);
    }
    Ok(content.into())
}

/// The format number in a segment's header when the group has reached the format level `level`.
fn format_of(level: Level) -> u16 {
    FIRST_FORMAT + level.get() - Level::FIRST.get()
}

/// The inverse of `format_of`. Returns `None` if this version of quorate does not support the format.
fn level_of(format: u16) -> Option<Level> {
    let level = Level::new(format.checked_sub(FIRST_FORMAT)? + Level::FIRST.get());
    (level <= Level::NEWEST).then_some(level)
}

pub(super) fn head(number: u32, level: Level) -> [u8; BLOCK_BYTES] {
    let mut block = [0; BLOCK_BYTES];
    block[..4].copy_from_slice(MAGIC);
    block[4..6].copy_from_slice(&format_of(level).to_be_bytes());
    block[6..10].copy_from_slice(&number.to_be_bytes());
    let sum = crc32c::crc32c(&block[..10]);
    block[10..HEAD_BYTES].copy_from_slice(&sum.to_be_bytes());
    block
}

/// A complete batch.
pub(super) struct LogBatch {
    /// The number of its first block in the file.
    pub(super) block: u32,
    pub(super) content: Bytes,
}

/// Reads the batches of a file in order.
pub(super) struct LogBatches<'a> {
    segment: u32,
    /// The group's format level, derived from the format number in this file's header (see `FIRST_FORMAT`).
    pub(super) level: Level,
    blocks: &'a [[u8; BLOCK_BYTES]],
    /// Whether the length of the file is not a multiple of the block size.
    is_cut: bool,
    /// The block at which the next batch begins. `batch` is the number that the next batch must have.
    pub(super) block: u32,
    pub(super) batch: u32,
}

impl<'a> LogBatches<'a> {
    pub(super) fn new(segment: u32, bytes: &'a [u8]) -> Result<Self, SegmentError> {
        let wrong = |what| SegmentError::Wrong { block: 0, what };
        let (blocks, rest) = bytes.as_chunks();
        let first = blocks.first().ok_or(wrong("the file is too short"))?;
        let sum = crc32c::crc32c(&first[..10]).to_be_bytes();
        if !first.starts_with(MAGIC) || first[10..HEAD_BYTES] != sum {
            return Err(wrong("this is not the header of a log file"));
        }
        let format = u16::from_be_bytes([first[4], first[5]]);
        let level = level_of(format).ok_or(SegmentError::Format(format))?;
        if *first != head(segment, level) {
            return Err(wrong("this is the header of another log file"));
        }
        Ok(Self { segment, level, blocks, is_cut: !rest.is_empty(), block: 1, batch: 1 })
    }

    /// Returns the next batch if it is complete.
    pub(super) fn next(&mut self) -> Option<LogBatch> {
        let begin = self.block;
        let mut content = Vec::new();
        for (number, block) in (begin..).zip(self.blocks.get(begin as usize..)?) {
            let Block::Written(written) = block::read(number, block) else { break };
            let is_next = written.segment == self.segment
                && written.batch == self.batch
                && written.is_first == (number == begin);
            if !is_next {
                break;
            }
            content.extend_from_slice(written.content);
            if written.is_last {
                self.block = number + 1;
                self.batch += 1;
                return Some(LogBatch { block: begin, content: content.into() });
            }
        }
        None
    }

    /// Checks the blocks after the last complete batch. Returns whether they hold a torn batch. Fails if they show that
    /// the file is damaged.
    pub(super) fn end(&self) -> Result<bool, SegmentError> {
        let mut is_torn = false;
        for (number, block) in (0..).zip(self.blocks).skip(self.block as usize) {
            match block::read(number, block) {
                Block::Written(it) if it.segment == self.segment && it.batch == self.batch => {
                    is_torn = true;
                }
                Block::Written(it) if it.segment == self.segment => {
                    return Err(SegmentError::Wrong {
                        block: self.block,
                        what: "a written block is missing",
                    });
                }
                Block::Written(_) | Block::Unwritten => {}
                Block::Damaged => return Err(SegmentError::Wrong { block: number, what: CHANGED }),
            }
        }
        if self.is_cut {
            let block = self.blocks.len() as u32;
            return Err(SegmentError::Wrong { block, what: "the file ends within a block" });
        }
        Ok(is_torn)
    }
}

pub(super) fn name(number: u32) -> String {
    format!("{PREFIX}{number:08}")
}

/// Removes the file `draft`, if an earlier process has left it behind.
pub(super) fn remove_draft(dir: &Path) -> Result<(), Fault> {
    let draft = dir.join(DRAFT);
    match fs::remove_file(&draft) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(lmdb::cannot("remove", &draft)(error))
        }
        _ => Ok(()),
    }
}

/// The numbers of the segments in a directory, in ascending order.
pub(super) fn find(dir: &Path) -> Result<Vec<u32>, Fault> {
    let tried = lmdb::cannot("read", dir);
    let mut numbers = Vec::new();
    for entry in fs::read_dir(dir).map_err(tried)? {
        let entry = entry.map_err(tried)?;
        let text = entry.file_name();
        let text = text.to_string_lossy();
        let number = text.strip_prefix(PREFIX).and_then(|number| number.parse().ok());
        numbers.extend(number.filter(|number| name(*number) == text));
    }
    numbers.sort_unstable();
    Ok(numbers)
}
