//! The error of a [defragmentation](super::defragmentation), which the apply thread and the flush thread pass on.

use crate::error::{Error, Fault};
use crate::mvcc::LoadError;
use std::fmt;

/// Why a defragmentation has failed. The old file stays in use.
#[derive(Clone, Debug)]
pub(crate) enum DefragmentError {
    /// The copy cannot catch up with the writes.
    Overtaken,
    /// Space is scarce, and compaction, which waits for the copy, would free much of it.
    CompactionNeeded,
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
            Self::Overtaken => write!(f, "the group writes faster than the copy can follow"),
            Self::CompactionNeeded => {
                write!(f, "space is scarce, so compacted history has to be removed first")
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
