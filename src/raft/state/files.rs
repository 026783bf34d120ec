//! Guards the files `CURRENT`, which names the state in use, and `UNTRUSTED`, which marks it as damaged or diverged.
//!
//! Invariant: a member changes these two files only while its state is open and it holds the data directory's lock.

use super::State;
use crate::error::{Fault, Reason};
use crate::lmdb::{DirectoryLock, KnownFile};
use crate::raft::shortage::wait_for_descriptors;
use crate::util::poison::IgnorePoison;
use std::path::Path;
use std::sync::Arc;

impl State {
    /// The data directory.
    pub(crate) fn dir(&self) -> &Path {
        self.generations.dir()
    }

    /// The files that the next start needs to find this state, and the lock file. Empty after the shutdown.
    pub(crate) fn known_files(&self) -> Vec<KnownFile> {
        let Some(store) = self.version.load_full().map(|version| version.store()) else {
            return Vec::new();
        };
        let lock = self.directory_lock().map(|lock| lock.known_file().clone());
        [store.known_file().clone(), self.generations.known_file()]
            .into_iter()
            .chain(lock)
            .collect()
    }

    fn directory_lock(&self) -> Option<Arc<DirectoryLock>> {
        self.held.lock().ignore_poison().clone()
    }

    /// Returns the directory's lock, which the caller keeps while it changes `CURRENT` or `UNTRUSTED`. Without the
    /// lock, a thread of a dropped node could change them after another node has opened the directory.
    pub(super) fn lock_for_change(&self) -> Result<Option<Arc<DirectoryLock>>, Fault> {
        // Clone the lock first, and check afterwards that the state is open. `take_apart` works in the opposite order:
        // it closes the state, then empties `self.held`. So if the check passes, the clone holds the lock.
        let held = self.directory_lock();
        if self.version.load().is_none() {
            return Err(Fault::from_reason(Reason::Closed));
        }
        // If the lock file was removed or replaced, this path may now be another node's directory. Do not write to it.
        if held.as_ref().is_some_and(|lock| lock.known_file().check().is_err()) {
            self.known_files().iter().try_for_each(KnownFile::check)?;
        }
        Ok(held)
    }

    /// Runs `change` with the directory's lock. Retries while no file descriptor is free, unless the state is closed.
    pub(super) fn change_directory(
        &self,
        change: impl Fn() -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        let attempt = || self.lock_for_change().and_then(|_lock| change());
        wait_for_descriptors(|| self.version.load().is_none(), attempt)
    }
}
