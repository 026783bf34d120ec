//! Turns the directory of a stopped member into the first state of a new group, for a refounding.
//!
//! ```text
//! the member's files ── backup ──▶ refounding.backup ── restore ──▶ a new state in the same directory
//!        └─ after the backup: retired, and kept
//! ```
//!
//! After a crash, the next start finds either the member's files or a complete backup, which it restores. It does not
//! continue the refounding, because another replica may have refounded the group since.

use crate::api::founding::{EarlierRevisions, LeaseDeadlines, Tail, first_revision};
use crate::api::level::Level;
use crate::api::locate::LastEntry;
use crate::error::{Error, Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb::{self, DirectoryLock};
use crate::member::backup::running_member::{RestoreOptions, inspect, restore};
use crate::member::backup::stopped_member::{StoppedMember, last_entry, send_backup, voters};
use crate::mvcc::{BackupOrigin, ExcerptOptions, Generations, RestoredState, View};
use crate::raft::directories::refusal;
use crate::raft::directories::retire::{self, Disposal, retire};
use crate::raft::identity::Base;
use crate::types::AnchorUsage;
use bytes::Bytes;
use std::cell::RefCell;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};

const BACKUP: &str = "refounding.backup";
const CHUNK_BYTES: usize = 512 << 10;

/// The directories of a replica whose member does not run. All methods block.
#[derive(Clone, Debug)]
pub(crate) struct ReplicaFiles {
    pub(crate) data: PathBuf,
    pub(crate) log_dir: Option<PathBuf>,
    pub(crate) map_bytes: usize,
}

/// Describes the data that was read from a stopped member.
#[derive(Clone, Debug)]
pub(crate) struct StoppedData {
    pub(crate) revision: u64,
    pub(crate) last_entry: LastEntry,
    /// There are two sets during joint consensus.
    pub(crate) voters: Vec<Vec<u64>>,
}

/// The saved state that the last replica leaves in its anchor.
#[derive(Debug)]
pub(crate) struct LastExcerpt {
    pub(crate) copy: StoppedData,
    pub(crate) data: Bytes,
    pub(crate) level: Level,
    pub(crate) has_sessions: bool,
}

impl StoppedData {
    fn of(view: &View) -> Result<Self, Fault> {
        let voters = voters(view)?;
        Ok(Self { revision: view.revision().get(), last_entry: last_entry(view.applied()), voters })
    }
}

impl ReplicaFiles {
    /// Gives `work` the member's data. Fails if its log lacks the entry `saved`.
    fn read<T>(
        &self,
        tail: Tail,
        saved: Option<LastEntry>,
        work: impl FnOnce(View, &BackupOrigin) -> Result<T, Fault>,
    ) -> Result<T, Error> {
        let member = StoppedMember::open(&self.data, self.log_dir.as_deref(), self.map_bytes)?;
        let has_saved = saved.map_or(Ok(true), |entry| member.has_entry(entry));
        member.read(tail, &|| true, |view, origin| {
            if has_saved? {
                return work(view, origin);
            }
            let dir = self.data.display();
            Err(refusal(format!(
                "{dir} lacks saved writes, so it is an older copy of the directory"
            )))
        })
    }

    /// What the restored state in the directory says about the revisions of earlier groups.
    pub(crate) fn restored_revisions(&self) -> Result<EarlierRevisions, Fault> {
        let found = RestoredState::in_directory(&self.data, self.map_bytes)?.earlier_revisions()?;
        let earlier =
            found.ok_or_else(|| Fault::assertion("the directory has a restored state"))?;
        if mutant(Mutant::RestoreIgnoresClock) {
            return Ok(EarlierRevisions { last: u64::MAX, ..earlier });
        }
        Ok(earlier)
    }

    /// The room that the restored state in the directory needs in an anchor of `bytes_max`.
    pub(crate) fn restored_usage(&self, bytes_max: usize) -> Result<AnchorUsage, Fault> {
        RestoredState::in_directory(&self.data, self.map_bytes)?.usage(bytes_max)
    }

    /// Makes the restored state in the directory begin at the revision `first`.
    pub(crate) fn renumber(&self, first: u64) -> Result<Base, Fault> {
        let _lock = DirectoryLock::take(&self.data)?;
        let hash = RestoredState::in_directory(&self.data, self.map_bytes)?.begin_at(first)?;
        failpoint(Failpoint::RestoreRenumbered);
        Ok(Base { revision: first, hash })
    }

    /// Writes the member's data to the backup file. The member can still be started again.
    pub(crate) fn stage_member(
        &self,
        tail: Tail,
        saved: Option<LastEntry>,
    ) -> Result<StoppedData, Error> {
        let path = self.data.join(BACKUP);
        let file = lmdb::create_file(&path).map_err(lmdb::cannot("make", &path))?;
        let failure = RefCell::new(None);
        let write = |chunk: Bytes| {
            (&file).write_all(&chunk).map_err(|it| failure.replace(Some(it))).is_ok()
        };
        let copy = self.read(tail, saved, |view, origin| {
            let copy = StoppedData::of(&view)?;
            send_backup(view, origin, CHUNK_BYTES, &write).map(|_| copy)
        });
        let synced = failure.into_inner().map_or_else(|| file.sync_all(), Err);
        synced.map_err(lmdb::cannot("write", &path))?;
        copy
    }

    /// Writes an anchor's saved state to the backup file.
    pub(crate) fn stage(&self, backup: &[u8]) -> Result<(), Error> {
        Ok(lmdb::replace_file(&self.data.join(BACKUP), backup)?)
    }

    /// Replaces the member by the data of the backup file, which has the revision `last`. Returns
    /// the new state, which begins at `first`, and the directory in which the member's files are
    /// kept.
    pub(crate) fn replace(
        &self,
        last: u64,
        first: u64,
        deadlines: LeaseDeadlines,
    ) -> Result<(Base, Option<PathBuf>), Error> {
        let Self { data, map_bytes, .. } = self;
        let path = data.join(BACKUP);
        let options =
            RestoreOptions { gap: Some(gap(last, first)?), disables_auth: false, deadlines };
        // This syncs the directory, and with it the name of the backup, before it moves a file.
        let kept = self.set_aside()?;
        failpoint(Failpoint::RefoundingRetired);
        let restored = restore(&path, data, options, *map_bytes, &|| true)?;
        remove(&path)?;
        Ok((Base { revision: first, hash: restored.state_hash }, kept))
    }

    /// Retires the member's files, if there are any, and returns their new directory.
    pub(crate) fn set_aside(&self) -> Result<Option<PathBuf>, Fault> {
        let _lock = DirectoryLock::take(&self.data)?;
        match retire::is_empty(&self.data)? {
            true => Ok(None),
            false => retire(&self.data, self.log_dir.as_deref(), Disposal::Keep),
        }
    }

    /// Takes all files of a member out of the directory, also those of an interrupted refounding.
    pub(crate) fn empty(&self, disposal: Disposal) -> Result<Option<PathBuf>, Fault> {
        let _lock = DirectoryLock::take(&self.data)?;
        retire::complete(&self.data, self.log_dir.as_deref())?;
        if self.data.join(BACKUP).exists() {
            remove(&self.data.join(BACKUP))?;
        }
        match retire::is_empty(&self.data)? {
            true => Ok(None),
            false => retire(&self.data, self.log_dir.as_deref(), disposal),
        }
    }

    /// The member's data as a saved state for an anchor. Leaves the sessions out only if they do not fit
    /// beside the needed data.
    pub(crate) fn excerpt(
        &self,
        saved: Option<LastEntry>,
        options: &ExcerptOptions<'_>,
    ) -> Result<LastExcerpt, Error> {
        self.read(Tail::Keep, saved, |view, origin| {
            let whole =
                view.excerpt(origin, &ExcerptOptions { is_session: &|_| false, ..*options })?;
            let has_sessions = whole.usage.fits();
            let excerpt = if has_sessions { whole } else { view.excerpt(origin, options)? };
            let data = excerpt.bytes.ok_or_else(|| Fault::from_reason(Reason::TooLargeToSave))?;
            Ok(LastExcerpt {
                copy: StoppedData::of(&view)?,
                data,
                level: excerpt.level,
                has_sessions,
            })
        })
    }
}

/// The distance from the `last` revision of the old group to `clock`, at which the new group begins.
fn gap(last: u64, clock: u64) -> Result<u64, Error> {
    Ok(first_revision(last, clock)? - last)
}

/// If a refounding was interrupted after it had retired the member's files, restores their backup at the revision
/// `clock`. Otherwise the directory would look empty, and the replicas could found an empty group. A replica with
/// an anchor passes no `clock`, because its next claim chooses the revision. That claim uses the
/// restored state only if the anchor has no data. Blocks.
pub(crate) fn clear_up(data: &Path, map_bytes: usize, clock: Option<u64>) -> Result<(), Error> {
    let path = data.join(BACKUP);
    if !path.exists() {
        return Ok(());
    }
    let lock = DirectoryLock::take(data)?;
    let restored = Generations::check_restored(data);
    if restored.is_err_and(|fault| matches!(fault.reason(), Reason::RestoreInterrupted { .. })) {
        // The incomplete state is a copy. The member's own files were retired before the restore began.
        retire(data, None, Disposal::Delete)?;
    }
    // A claim can go on without the member's data, and leave an incomplete file.
    let mut is_interrupted =
        retire::is_empty(data)? && (clock.is_some() || inspect(&path, &|| true).is_ok());
    if mutant(Mutant::InterruptedRefoundingIsEmpty) {
        is_interrupted = false;
    }
    if is_interrupted {
        tracing::warn!(dir = %data.display(), "a refounding was interrupted: the replica restores its data");
        drop(lock);
        let gap = match clock {
            Some(clock) => gap(inspect(&path, &|| true)?.revision.get(), clock)?,
            None => 1,
        };
        let options = RestoreOptions { gap: Some(gap), ..Default::default() };
        restore(&path, data, options, map_bytes, &|| true)?;
    }
    Ok(remove(&path)?)
}

/// Removes the backup durably. If it came back after a power loss, a directory that was emptied since would restore it.
fn remove(path: &Path) -> Result<(), Fault> {
    fs::remove_file(path).map_err(lmdb::cannot("remove", path))?;
    path.parent().map_or(Ok(()), lmdb::sync_directory)
}
