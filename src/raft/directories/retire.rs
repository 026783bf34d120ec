//! Takes the files of a member out of its directories, so that a new member can start there.
//!
//! ```text
//! raft, CURRENT, state-… ── rename, one by one ──▶ retiring/ ── rename ─┬─▶ retired-<time>/   is kept
//!                                                                       ├─▶ foreign-<time>/   is kept
//!                                                                       └─▶ discarded/        is deleted
//! ```
//!
//! A log directory of its own is treated in the same way. A retired directory is a complete data directory, which
//! `quorate recover` can read.
//!
//! Invariant: `retiring` exists in the data directory from before the first rename until after the last. So the next
//! start recognizes an interrupted retirement, and completes it without deleting anything.

use super::log_files::{remove, rename};
use crate::error::Fault;
use crate::lmdb;
use crate::mvcc::Generations;
use crate::raft::identity::wall_clock;
use std::path::{Path, PathBuf};

const RETIRING: &str = "retiring";
/// A file in `retiring`, so that the next start does not take foreign files for the group's own.
const FOREIGN: &str = "FOREIGN";
const DISCARDED: &str = "discarded";
/// The files of a member in a log directory of its own.
const OF_LOG_DIRECTORY: [&str; 2] = ["OWNER", "raft-log"];

/// What becomes of the files of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Disposal {
    /// The files may have the last copy of an acknowledged write.
    Keep,
    /// The files are not those of the group, so no later copy makes them needless.
    KeepForeign,
    Delete,
}

/// Empties the directories of a stopped member. Returns the directory that has its files now, if they are kept. The
/// caller holds the lock of the data directory.
pub(crate) fn retire(
    data: &Path,
    log_dir: Option<&Path>,
    disposal: Disposal,
) -> Result<Option<PathBuf>, Fault> {
    let name = match disposal {
        Disposal::Keep => format!("retired-{}", wall_clock()),
        Disposal::KeepForeign => format!("foreign-{}", wall_clock()),
        Disposal::Delete => DISCARDED.to_owned(),
    };
    if disposal == Disposal::KeepForeign {
        lmdb::make_directory(&data.join(RETIRING))?;
        lmdb::replace_file(&data.join(RETIRING).join(FOREIGN), b"")?;
    }
    gather(data, Generations::files_of_member(data)?)?;
    if let Some(log_dir) = log_dir {
        let files = OF_LOG_DIRECTORY.iter().filter(|name| log_dir.join(name).exists());
        let files: Vec<String> = files.map(|name| (*name).to_owned()).collect();
        if !files.is_empty() || log_dir.join(RETIRING).exists() {
            gather(log_dir, files)?;
            rename(&log_dir.join(RETIRING), &log_dir.join(&name))?;
        }
    }
    rename(&data.join(RETIRING), &data.join(&name))?;
    delete_discarded(data, log_dir)?;
    Ok((disposal != Disposal::Delete).then(|| data.join(name)))
}

/// Deletes all but the newest `count` retired directories in `dir`.
pub(crate) fn keep_newest(dir: &Path, count: usize) -> Result<(), Fault> {
    let times = retirements(dir)?;
    times.iter().rev().skip(count).try_for_each(|it| remove(&dir.join(format!("retired-{it}"))))
}

/// The newest retired directory in `dir`, if that can be listed.
pub(crate) fn newest(dir: &Path) -> Option<PathBuf> {
    retirements(dir).ok()?.last().map(|time| dir.join(format!("retired-{time}")))
}

/// The times in the names of the retired directories in `dir`, the oldest first.
fn retirements(dir: &Path) -> Result<Vec<u64>, Fault> {
    let entries = std::fs::read_dir(dir).map_err(lmdb::cannot("list", dir))?.flatten();
    let time =
        |it: std::fs::DirEntry| it.file_name().to_str()?.strip_prefix("retired-")?.parse().ok();
    let mut times: Vec<u64> = entries.filter_map(time).collect();
    times.sort_unstable();
    Ok(times)
}

/// Whether `dir` has the name that [`retire`] gives to the files that it keeps.
pub(crate) fn is_set_aside(dir: &Path) -> bool {
    let name = dir.file_name().and_then(|name| name.to_str()?.split_once('-'));
    matches!(name, Some(("retired" | "foreign", time)) if time.parse::<u64>().is_ok())
}

/// Whether the data directory has no file of a member.
pub(crate) fn is_empty(data: &Path) -> Result<bool, Fault> {
    Ok(Generations::files_of_member(data)?.is_empty())
}

/// Completes a retirement that a crash has interrupted. The caller holds the lock of the data directory.
pub(crate) fn complete(data: &Path, log_dir: Option<&Path>) -> Result<(), Fault> {
    delete_discarded(data, log_dir)?;
    if data.join(RETIRING).join(FOREIGN).exists() {
        let dir = retire(data, log_dir, Disposal::KeepForeign)?.unwrap_or_default();
        tracing::error!("the data directory is not used, and is set aside in {}", dir.display());
    } else if data.join(RETIRING).exists() {
        retire(data, log_dir, Disposal::Keep)?;
    }
    Ok(())
}

/// Moves files of `dir` into its subdirectory `retiring`.
fn gather(dir: &Path, names: Vec<String>) -> Result<(), Fault> {
    let retiring = dir.join(RETIRING);
    lmdb::make_directory(&retiring)?;
    lmdb::sync_directory(dir)?;
    for name in names {
        rename(&dir.join(&name), &retiring.join(&name))?;
    }
    lmdb::sync_directory(dir)
}

fn delete_discarded(data: &Path, log_dir: Option<&Path>) -> Result<(), Fault> {
    log_dir.into_iter().chain([data]).try_for_each(|dir| remove(&dir.join(DISCARDED)))
}
