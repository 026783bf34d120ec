//! Records flushes (writes of applied entries into the LMDB tables) during a defragmentation
//! ([`super::defragmentation`]). The defragmentation copies the tables into a new file, and has to write these flushes
//! into the copy as well.

use crate::error::{Error, Fault};
use crate::fault::{Mutant, mutant};
use crate::mvcc::{Flush, LoadError, Store};
use crate::raft::rate_limit::{CountGuard, TransferCounter};
use crate::util::poison::IgnorePoison;
use std::collections::VecDeque;
use std::fmt;
use std::sync::Mutex;

/// Why a defragmentation has failed. The old file stays in use.
#[derive(Clone, Debug)]
pub(crate) enum DefragmentError {
    /// The copy cannot catch up with the writes: the recorded flushes take too much memory, or new flushes keep
    /// arriving.
    Overtaken,
    /// A snapshot has replaced the tables, or is being received and needs the disk.
    Snapshot,
    /// The copy could not be written, because the disk is full, for example.
    Disk(Fault),
    /// The disk has no space for both files.
    NoDiskSpace,
    /// The copy differs from the tables.
    Differs(&'static str),
    /// The process has too little address space to give the copy as large a memory map as the tables have.
    NoAddressSpace,
    /// This member was shut down or has failed.
    Ended,
}

impl fmt::Display for DefragmentError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Overtaken => {
                write!(f, "the group wrote more during the copy than fits into memory")
            }
            Self::Snapshot => write!(f, "a snapshot arrived from another member"),
            Self::Disk(fault) => {
                write!(f, "the copy cannot be written: {}", Error::from(fault.clone()))
            }
            Self::NoDiskSpace => write!(f, "the disk has no space for the old and the new file"),
            Self::Differs(what) => write!(f, "the copy differs from the tables: {what}"),
            Self::NoAddressSpace => {
                write!(f, "there is no address space for the old and the new file")
            }
            Self::Ended => write!(f, "the member has ended"),
        }
    }
}

impl From<LoadError> for DefragmentError {
    fn from(error: LoadError) -> Self {
        match error {
            LoadError::Malformed(what) => Self::Differs(what),
            LoadError::Fault(fault) => Self::Disk(fault),
        }
    }
}

/// Tells a defragmentation what was flushed since it began, and whether a snapshot is being received.
#[derive(Debug, Default)]
pub(super) struct FlushRecorder {
    /// The flushes since the defragmentation began. `None` if none is running.
    tail: Mutex<Option<RecordedFlushes>>,
    /// Counts snapshots that are being received or installed.
    pub(super) receiving: TransferCounter,
}

#[derive(Debug)]
pub(super) struct RecordedFlushes {
    store: Store,
    pub(super) flushes: VecDeque<Box<Flush>>,
    bytes: usize,
    bytes_max: usize,
}

impl RecordedFlushes {
    pub(super) fn new(store: Store, bytes_max: usize) -> Self {
        Self { store, flushes: VecDeque::new(), bytes: 0, bytes_max }
    }

    pub(super) fn is_too_long(&self) -> bool {
        self.bytes > self.bytes_max
    }
}

impl FlushRecorder {
    /// Counts a snapshot as being received until the guard is dropped.
    pub(super) fn receiving(&self) -> CountGuard {
        self.receiving.begin()
    }

    pub(super) fn with_tail<T>(&self, look: impl FnOnce(&mut Option<RecordedFlushes>) -> T) -> T {
        look(&mut self.tail.lock().ignore_poison())
    }

    /// The part of their room that the recorded flushes take.
    pub(super) fn filled_part(&self) -> f64 {
        let part = |tail: &RecordedFlushes| tail.bytes as f64 / tail.bytes_max as f64;
        self.with_tail(|tail| tail.as_ref().map_or(0.0, part))
    }

    /// Records a flush if its tables are being copied. The flush thread calls this after each flush.
    pub(super) fn note(&self, flush: Box<Flush>) {
        // Flushes that are not recorded are dropped outside of the lock, because freeing them takes time.
        let _old = self.with_tail(|tail| {
            let Some(tail) = tail.as_mut().filter(|tail| flush.is_for(&tail.store)) else {
                return VecDeque::from([flush]);
            };
            tail.bytes += flush.bytes();
            if tail.is_too_long() {
                return std::mem::take(&mut tail.flushes);
            }
            tail.flushes.push_back(flush);
            VecDeque::new()
        });
    }

    /// Removes the oldest recorded flush, and returns it with the number of flushes that remain.
    pub(super) fn next(&self) -> Result<Option<(Box<Flush>, usize)>, DefragmentError> {
        self.with_tail(|tail| {
            let tail = tail.as_mut().ok_or(DefragmentError::Ended)?;
            if tail.is_too_long() {
                return Err(DefragmentError::Overtaken);
            }
            if mutant(Mutant::DefragmentLosesFlush) {
                // A flush is skipped if another one follows it.
                if tail.flushes.len() > 1 {
                    tail.flushes.pop_front();
                }
            }
            let Some(flush) = tail.flushes.pop_front() else { return Ok(None) };
            tail.bytes = tail.flushes.iter().map(|flush| flush.bytes()).sum();
            Ok(Some((flush, tail.flushes.len())))
        })
    }
}
