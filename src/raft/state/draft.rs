//! A draft: a new state that is built beside the current state. It holds a received snapshot, a peer's state that is to
//! replace a faulty one (a *repair*), or a defragmented copy. The file `CURRENT` names the state in use.
//!
//! ```text
//! Draft: chunks ─▶ checked rows ─▶ Loaded: complete, verified, on the disk ─▶ CURRENT names it
//!   └ has a directory of its own, which is removed with it unless CURRENT names it
//! ```
//!
//! Invariant: `CURRENT` never names a state that is not complete and on the disk.

use crate::error::Fault;
use crate::lmdb;
use crate::mvcc::{Generations, LoadError, SnapshotLoader, Store, View};
use crate::raft::rate_limit::CountGuard;
use bytes::Bytes;
use std::path::PathBuf;
use std::time::Duration;

/// How many bytes of a snapshot are written and synced at once. The amount is small, because syncs of the Raft log on
/// the same disk may have to wait for such a sync.
const LOAD_BYTES: usize = 256 << 10;
/// The time limit for closing a state that has no readers.
pub(super) const CLOSING: Duration = Duration::from_secs(10);

/// A new state that is being loaded from chunks in the format of a snapshot.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(super) loader: SnapshotLoader,
    pub(super) dir: DraftDirectory,
}

impl Draft {
    pub(super) fn new(dir: DraftDirectory, map_bytes: usize) -> Result<Self, Fault> {
        let loader = SnapshotLoader::new(&dir.path, map_bytes)?.with_batch_bytes(LOAD_BYTES);
        Ok(Self { loader, dir })
    }

    /// Creates a draft while the current state is not open. A repair calls this before the node starts.
    pub(crate) fn beside(generations: &Generations, map_bytes: usize) -> Result<Self, Fault> {
        let dir = DraftDirectory { path: generations.draft(), _receiving: None };
        Self::new(dir, map_bytes)
    }

    pub(crate) fn push(&mut self, chunk: &Bytes) -> Result<(), LoadError> {
        self.loader.push(chunk)
    }

    /// Verifies the complete state and syncs it.
    pub(crate) fn finish(self) -> Result<Loaded, LoadError> {
        Ok(Loaded { store: self.loader.finish()?, dir: self.dir })
    }
}

/// A complete, verified and synced state that is not current yet.
#[derive(Debug)]
pub(crate) struct Loaded {
    pub(super) store: Store,
    pub(super) dir: DraftDirectory,
}

/// A guard that removes a draft's directory when it is dropped, unless [`keep`](Self::keep) was called.
#[derive(Debug)]
pub(super) struct DraftDirectory {
    pub(super) path: PathBuf,
    /// Set while a snapshot is received, so that no defragmentation begins.
    pub(super) _receiving: Option<CountGuard>,
}

impl DraftDirectory {
    pub(super) fn keep(mut self) -> PathBuf {
        std::mem::take(&mut self.path)
    }
}

impl Drop for DraftDirectory {
    fn drop(&mut self) {
        if !self.path.as_os_str().is_empty() {
            // If this fails, the next start removes the directory.
            let _ = lmdb::remove(&self.path);
        }
    }
}

impl Loaded {
    /// Closes the state and makes it the current one for the next start.
    pub(crate) fn become_current(self, generations: &Generations) -> Result<(), Fault> {
        let Self { store, dir } = self;
        if !store.close(CLOSING) {
            return Err(Fault::already_open(&dir.path));
        }
        generations.publish(&dir.keep())
    }

    pub(crate) fn view(&self) -> Result<View, Fault> {
        self.store.view()
    }
}
