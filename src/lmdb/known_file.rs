//! Notices that a file of a running member was deleted, moved or replaced.
//!
//! An open file can still be written and synced after its name is gone, so no write fails. But a restart finds the
//! files by their names, so everything written to such a file would be lost. A [`KnownFile`] remembers a path and the
//! inode that the path referred to. The check needs no file descriptor.

use crate::error::{Fault, Reason};
use std::os::unix::fs::MetadataExt;
use std::path::{self, Path, PathBuf};
use std::{fs, io};

/// The name of the lock file of a directory.
pub(super) const LOCK: &str = "LOCK";

/// A path at which the member expects a file when it restarts, and the identity of that file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KnownFile {
    /// An absolute path, because the process may change its working directory.
    path: PathBuf,
    /// The device and the inode of the file. `None` if the check only requires that some file exists at the path.
    identity: Option<(u64, u64)>,
}

impl KnownFile {
    /// Remembers the file that is at `path` now. The caller keeps it open, so that no other file can get its inode.
    pub(crate) fn at(path: &Path) -> Self {
        Self { identity: identity(path).ok(), ..Self::any_at(path) }
    }

    /// The lock file of a directory that this process has locked.
    pub(crate) fn lock_of(dir: &Path) -> Self {
        Self::at(&dir.join(LOCK))
    }

    /// Remembers only the path, so `check` accepts any file at that path, even a replacement.
    pub(crate) fn any_at(path: &Path) -> Self {
        Self { path: path::absolute(path).unwrap_or_else(|_| path.to_owned()), identity: None }
    }

    /// Fails if the file at the path is missing or was replaced. Blocks while the disk stalls.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        use io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle};
        // Skip the check in a simulation, which itself replaces files in the directories of its members.
        if crate::util::world::is_simulated() {
            return Ok(());
        }
        match identity(&self.path).map_err(|error| error.kind()) {
            Ok(found) if self.identity.is_some_and(|known| known != found) => {
                Err(self.fault(&self.path, "was replaced by another file"))
            }
            Err(NotFound | NotADirectory | StaleNetworkFileHandle) => {
                let missing = self.path.ancestors().take_while(|above| !above.exists()).last();
                Err(self.fault(missing.unwrap_or(&self.path), "was deleted or moved"))
            }
            // Other errors, such as a lack of memory or of permissions, do not prove that the file is gone.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Builds the fault, with advice for the operator. `lost` is the file, or its topmost missing parent directory.
    fn fault(&self, lost: &Path, what: &str) -> Fault {
        let advice = if lost == self.path && lost.ends_with(LOCK) {
            "this file has no data, so if the other files are unchanged, start the member again"
        } else {
            "put the original back, not an older copy, and start the member again. If the original is lost, let a new \
             member with empty directories join and replace this one, or restore a backup if the group has no majority \
             without it"
        };
        let detail = format!("{} {what} while the member was running: {advice}", lost.display());
        Fault::from_reason(Reason::DiskFailed { detail })
    }
}

fn identity(path: &Path) -> io::Result<(u64, u64)> {
    fs::metadata(path).map(|found| (found.dev(), found.ino()))
}
