//! The lock of a data directory. It keeps out other processes, and other nodes of this process.
//!
//! It is an operating system lock on the file `LOCK`. A forked child process shares the open file, and with it the
//! lock, until the child calls `exec`. So:
//! - the parent unlocks the file explicitly. If it only closed the file, the child's copy would keep the directory
//!   locked;
//! - the child never unlocks the file, because that would release the lock of the parent.
//!
//! The file also says where a member has last run on the directory. A copy has the same note, in another place.

use super::errors::{cannot, disk_fault};
use super::files::{check_log, make_directory};
use super::known_file::{KnownFile, LOCK};
use super::modes::private_file;
use crate::error::Fault;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::process;

/// Keeps other processes, and other nodes of this process, out of a data directory until it is dropped.
#[derive(Debug)]
pub(crate) struct DirectoryLock {
    file: File,
    known: KnownFile,
    /// The id of the process that took the lock.
    owner: u32,
}

impl DirectoryLock {
    /// Takes the lock. Fails if another node has the directory open.
    pub(crate) fn take(dir: &Path) -> Result<Self, Fault> {
        check_log(dir)?;
        make_directory(dir)?;
        let path = dir.join(LOCK);
        let opened = private_file().create(true).truncate(false).write(true).open(&path);
        let context = || format!("cannot write to {}", dir.display());
        let file = opened.map_err(|error| disk_fault(context(), dir, error))?;
        match file.try_lock() {
            Ok(()) => Ok(Self { file, known: KnownFile::lock_of(dir), owner: process::id() }),
            Err(TryLockError::WouldBlock) => Err(Fault::already_open(dir)),
            Err(TryLockError::Error(error)) => Err(cannot("lock", &path)(error)),
        }
    }

    /// Notes that a member runs on `dir`, which is the locked directory. The note is not synced, and errors are
    /// ignored: without a note the directory only counts as a possible copy.
    pub(crate) fn note_place(&self, dir: &Path) {
        let Ok(place) = place_of(dir) else { return };
        _ = self.file.write_all_at(place.as_bytes(), 0);
        _ = self.file.set_len(place.len() as u64);
    }

    /// Whether `dir` is the very directory on which a member has last run, and no copy of it.
    pub(crate) fn is_in_place(dir: &Path) -> bool {
        let noted = fs::read_to_string(dir.join(LOCK));
        matches!((noted, place_of(dir)), (Ok(noted), Ok(place)) if noted == place)
    }

    /// The lock file. The lock keeps other nodes out only as long as this file is not deleted, moved or replaced.
    pub(crate) fn known_file(&self) -> &KnownFile {
        &self.known
    }
}

/// A copy of the files has another inode, and a mounted snapshot of the volume another path. The number of the device
/// is left out, because it can change at a reboot.
fn place_of(dir: &Path) -> io::Result<String> {
    Ok(format!("{} {}\n", fs::metadata(dir.join(LOCK))?.ino(), dir.canonicalize()?.display()))
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        if self.owner == process::id() {
            // Ignore an error: closing the file also releases the lock, unless a forked child shares the file.
            let _ = self.file.unlock();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_directory_cannot_be_locked_again_until_the_lock_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let lock = DirectoryLock::take(dir.path()).unwrap();
        assert!(DirectoryLock::take(dir.path()).is_err());
        drop(lock);
        DirectoryLock::take(dir.path()).unwrap();
    }

    /// The test simulates a forked child with a cloned file handle, which also shares the open file and its lock.
    #[test]
    fn a_forked_child_neither_keeps_a_directory_locked_nor_unlocks_it() {
        let dir = tempfile::tempdir().unwrap();
        let lock = DirectoryLock::take(dir.path()).unwrap();
        let file_of_child = || lock.file.try_clone().unwrap();
        drop(DirectoryLock {
            file: file_of_child(),
            known: lock.known.clone(),
            owner: lock.owner + 1,
        });
        assert!(DirectoryLock::take(dir.path()).is_err(), "the parent still has the directory");
        let _child = file_of_child();
        drop(lock);
        DirectoryLock::take(dir.path()).unwrap();
    }
}
