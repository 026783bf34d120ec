//! Lists, copies, compares and removes the files of a closed log, so that the log can move to another directory.
//!
//! Each function that changes files syncs the change to disk before it returns.

use super::log_link::is_absent;
use crate::error::Fault;
use crate::lmdb;
use std::ffi::OsString;
use std::fs::{self, File};
use std::path::Path;

/// The name of a file of the log is this prefix and a number.
const PREFIX: &str = "log-";

/// The names of the log's files in `dir`, which need not exist.
pub(super) fn names(dir: &Path) -> Result<Vec<OsString>, Fault> {
    let tried = lmdb::cannot("read", dir);
    let entries = match fs::read_dir(dir) {
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        entries => entries.map_err(tried)?,
    };
    let names = entries.map(|entry| entry.map(|entry| entry.file_name()));
    let mut names: Vec<OsString> = names.collect::<Result<_, _>>().map_err(tried)?;
    let is_number = |text: &str| text.parse::<u32>().is_ok();
    names
        .retain(|name| name.to_str().and_then(|it| it.strip_prefix(PREFIX)).is_some_and(is_number));
    Ok(names)
}

/// Whether `dir` has a file of a log.
pub(super) fn has_log(dir: &Path) -> Result<bool, Fault> {
    Ok(!names(dir)?.is_empty())
}

/// Copies the log in `from` into the directory `to`. Replaces what an interrupted copy has left
/// there.
pub(super) fn copy(from: &Path, to: &Path) -> Result<(), Fault> {
    remove(to)?;
    lmdb::make_directory(to)?;
    for name in names(from)? {
        let copy = to.join(&name);
        let copied = fs::copy(from.join(name), &copy).and_then(|_| File::open(&copy)?.sync_all());
        copied.map_err(lmdb::cannot("copy the log to", &copy))?;
    }
    lmdb::sync_directory(to)
}

/// Whether the log in `old` can be removed without losing data: `new` must be a different directory that contains a
/// log, with an identical copy of each log file in `old`.
pub(super) fn is_copied(old: &Path, new: &Path) -> Result<bool, Fault> {
    let copies = names(new)?;
    if copies.is_empty() || old.canonicalize().ok() == new.canonicalize().ok() {
        return Ok(false);
    }
    let read = |path: &Path| fs::read(path).map_err(lmdb::cannot("read", path));
    for name in names(old)? {
        if !copies.contains(&name) || read(&old.join(&name))? != read(&new.join(&name))? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Removes a file, or a directory with its content, if it exists.
pub(super) fn remove(path: &Path) -> Result<(), Fault> {
    match if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) } {
        Err(error) if is_absent(&error) => Ok(()),
        Err(error) => Err(lmdb::cannot("remove", path)(error)),
        Ok(()) => path.parent().map_or(Ok(()), lmdb::sync_directory),
    }
}

/// Renames a file or directory within its directory.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), Fault> {
    fs::rename(from, to).map_err(lmdb::cannot("make", to))?;
    to.parent().map_or(Ok(()), lmdb::sync_directory)
}
