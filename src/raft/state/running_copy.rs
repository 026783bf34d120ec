//! What the rest of the state knows of a running [defragmentation](super::defragmentation).

use crate::error::{Error, Fault};
use crate::mvcc::LoadError;
use crate::types::Revision;
use crate::util::poison::IgnorePoison;
use std::fmt;
use std::sync::Mutex;

/// Why a defragmentation has failed. The old file stays in use.
#[derive(Clone, Debug)]
pub(crate) enum DefragmentError {
    /// The copy cannot catch up with the writes.
    Overtaken,
    /// Space is scarce, so compaction had to remove history that the copy still lacks.
    HistoryRemoved,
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
            Self::HistoryRemoved => {
                write!(f, "the quota is near, and the history that the copy needs was dropped")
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

/// The progress of the copy, while a defragmentation runs.
#[derive(Debug, Default)]
pub(super) struct RunningCopy(Mutex<CopyProgress>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CopyProgress {
    #[default]
    None,
    /// The copy takes the changes after this revision from the history of the tables.
    From(Revision),
    /// Compaction may have removed such changes.
    GivenUp,
}

/// How much the member needs the space of compacted history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SpaceNeed {
    None,
    /// The quota is near.
    Soon,
    /// Writes are refused.
    Now,
}

impl RunningCopy {
    fn get(&self) -> CopyProgress {
        *self.0.lock().ignore_poison()
    }

    pub(super) fn begin(&self, revision: Revision) {
        *self.0.lock().ignore_poison() = CopyProgress::From(revision);
    }

    pub(super) fn end(&self) {
        *self.0.lock().ignore_poison() = CopyProgress::None;
    }

    pub(super) fn exists(&self) -> bool {
        self.get() != CopyProgress::None
    }

    pub(super) fn check(&self) -> Result<(), DefragmentError> {
        match self.get() {
            CopyProgress::GivenUp => Err(DefragmentError::HistoryRemoved),
            CopyProgress::None | CopyProgress::From(_) => Ok(()),
        }
    }

    /// Whether the history below `compacted` may be removed now. Gives the copy up if that keeps
    /// writes from being refused.
    pub(super) fn admits_compaction(&self, compacted: Revision, need: SpaceNeed) -> bool {
        let mut progress = self.0.lock().ignore_poison();
        let CopyProgress::From(revision) = *progress else { return true };
        match need {
            // The work would be wasted on a file that is about to be replaced.
            SpaceNeed::None => false,
            _ if compacted <= revision => true,
            SpaceNeed::Soon => {
                *progress = CopyProgress::GivenUp;
                true
            }
            // The history grows little while writes are refused, and the copy may end the refusal.
            SpaceNeed::Now => false,
        }
    }
}
