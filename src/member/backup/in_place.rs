//! Turns the folder of a stopped member into the first state of a new group, for a refounding.
//!
//! ```text
//! the member's files ── backup ──▶ refounding.backup ── restore ──▶ a new state in the same folder
//!        └─ after the backup: retired, and kept
//! ```
//!
//! After a crash, the next start finds either the member's files or a complete backup, which it restores. It does not
//! continue the refounding, because another replica may have refounded the group since.

use super::running_member::{inspect, restore};
use super::stopped_member::StoppedMember;
use crate::error::{Error, Fault, Reason};
use crate::fault::{Bug, Point, bug, point};
use crate::lmdb::{self, FolderLock};
use crate::mvcc::Generations;
use crate::raft::folders::retire::{self, Disposal, retire};
use crate::raft::identity::Base;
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
    let bump = bump(backup?.revision.get(), revision)?;
    file.sync_all().map_err(lmdb::cannot("write", &path))?;
    // `retire` syncs the folder, and with it the name of the backup, before it moves a file.
    let kept = FolderLock::take(data).and_then(|_lock| retire(data, log_dir, Disposal::Keep))?;
    point(Point::RefoundingRetired);
    let restored = restore(&path, data, (bump, false), map_bytes, &|| true)?;
    remove(&path)?;
    Ok((Base { revision: restored.revision.get(), hash: restored.state_hash }, kept))
}

/// The distance from the `last` revision of the old group to `clock`, at which the new group begins.
fn bump(last: u64, clock: u64) -> Result<u64, Error> {
    clock.checked_sub(last).filter(|bump| *bump > 0).ok_or_else(|| {
        let detail = format!(
            "the group is not founded again, because fencing tokens would go back: its revision is {last}, and the \
             clock has only {clock} microseconds since 1970. Correct the clock"
        );
        Reason::BadOption { detail }.into()
    })
}

/// If a refounding was interrupted after it had retired the member's files, restores their backup at the revision
/// `clock`. Otherwise the folder would look empty, and the replicas could found an empty group. Blocks.
pub(crate) fn clear_up(data: &Path, map_bytes: usize, clock: u64) -> Result<(), Error> {
    let path = data.join(BACKUP);
    if !path.exists() {
        return Ok(());
    }
    let lock = FolderLock::take(data)?;
    let restored = Generations::check_restored(data);
    if restored.is_err_and(|fault| matches!(fault.reason(), Reason::RestoreInterrupted { .. })) {
        // The incomplete state is a copy. The member's own files were retired before the restore began.
        retire(data, None, Disposal::Delete)?;
    }
    if retire::is_empty(data)? && !bug(Bug::InterruptedRefoundingIsEmpty) {
        tracing::warn!(folder = %data.display(), "a refounding was interrupted: the replica restores its copy");
        drop(lock);
        let bump = bump(inspect(&path, &|| true)?.revision.get(), clock)?;
        restore(&path, data, (bump, false), map_bytes, &|| true)?;
    }
    Ok(remove(&path)?)
}

/// Removes the backup durably. If it came back after a power loss, a folder that was emptied since would restore it.
fn remove(path: &Path) -> Result<(), Fault> {
    fs::remove_file(path).map_err(lmdb::cannot("remove", path))?;
    path.parent().map_or(Ok(()), lmdb::sync_folder)
}
