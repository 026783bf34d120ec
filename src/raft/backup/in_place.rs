//! Turns the folder of a stopped member into the first state of a new group, for a refounding.
//!
//! ```text
//! the member's files ── backup ──▶ refounding.backup ── restore ──▶ a new state in the same folder
//!        └─ after the backup: retired, and kept
//! ```
//!
//! A refounding that a crash interrupts is not continued, because another replica may have refounded the group since.

use super::running_member::restore;
use super::stopped_member::StoppedMember;
use crate::error::{Error, Fault, Reason};
use crate::fault::{Point, point};
use crate::lmdb::{self, FolderLock};
use crate::mvcc::Generations;
use crate::raft::bootstrap::identity::Base;
use crate::raft::folders::retire::{Disposal, retire};
use std::cell::RefCell;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};

const BACKUP: &str = "refounding.backup";
const CHUNK_BYTES: usize = 512 << 10;

/// Replaces the member in `data` by a state with its keys and leases, which begins at `revision`. Returns that state,
/// and the folder in which the member's files are kept. Blocks.
pub(crate) fn recover(
    (data, log_dir): (&Path, Option<&Path>),
    map_bytes: usize,
    revision: u64,
) -> Result<(Base, Option<PathBuf>), Error> {
    let path = data.join(BACKUP);
    let file = File::create(&path).map_err(lmdb::cannot("make", &path))?;
    let failure = RefCell::new(None);
    let write = |chunk: bytes::Bytes| {
        (&file).write_all(&chunk).map_err(|it| failure.replace(Some(it))).is_ok()
    };
    let backup =
        StoppedMember::open(data, log_dir, map_bytes)?.back_up(CHUNK_BYTES, &|| true, &write);
    if let Some(error) = failure.into_inner() {
        return Err(lmdb::cannot("write", &path)(error).into());
    }
    let last = backup?.revision.get();
    let Some(bump) = revision.checked_sub(last).filter(|bump| *bump > 0) else {
        let detail = format!(
            "the group is not founded again, because fencing tokens would go back: its revision is {last}, and the \
             clock has only {revision} microseconds since 1970. Correct the clock"
        );
        return Err(Reason::BadOption { detail }.into());
    };
    let kept = FolderLock::take(data).and_then(|_lock| retire(data, log_dir, Disposal::Keep))?;
    point(Point::RefoundingRetired);
    let restored = restore(&path, data, bump, map_bytes, &|| true)?;
    fs::remove_file(&path).map_err(lmdb::cannot("remove", &path))?;
    Ok((Base { revision: restored.revision.get(), hash: restored.state_hash }, kept))
}

/// Removes what an interrupted refounding has left. The caller holds the lock of the data folder.
pub(crate) fn clear_up(data: &Path) -> Result<(), Fault> {
    let path = data.join(BACKUP);
    if !path.exists() {
        return Ok(());
    }
    tracing::warn!(
        folder = %data.display(),
        "a refounding was interrupted: if the member is gone from this folder, its data is in the subfolder retired-…"
    );
    let restored = Generations::check_restored(data);
    if restored.is_err_and(|fault| matches!(fault.reason(), Reason::RestoreInterrupted { .. })) {
        // The incomplete state is a copy. The member's own files were retired before the restore began.
        retire(data, None, Disposal::Delete)?;
    }
    fs::remove_file(&path).map_err(lmdb::cannot("remove", &path))
}
