//! What a replica with an anchor leaves for the next process on its directory, in case it crashes.
//!
//! The file `PROCESS` has a CRC-32C, and then the fields. A shutdown removes it. It is not synced,
//! because a missing note only makes the next start slower.
//!
//! Invariant: the sessions in a note that can be read have no holder. A process locks the file
//! until it ends, and the checksum covers the file's inode, which differs in a copy of the file.

use crate::client::runtime::RuntimeHandle;
use crate::codec::layout::{Layout, layout};
use crate::error::Result;
use crate::lmdb;
use crate::raft::run_blocking;
use crate::types::LeaseId;
use crate::util::erased::Tasks;
use crate::util::poison::IgnorePoison;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::process;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::timeout;

/// Further sessions end after their time to live.
const SESSIONS_MAX: usize = 256;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DirectoryNote {
    /// The incarnation of the member. The other fields do not hold for another one.
    pub(super) incarnation: u64,
    /// The checksum of the address at which the process has reached the store.
    store: u32,
    pub(super) sessions: Vec<LeaseId>,
}

layout!(struct DirectoryNote { incarnation, store, sessions });

/// Reads the note of the previous process, and keeps this one's current.
pub(super) struct NoteWriter {
    file: Arc<Mutex<NoteFile>>,
    store: u32,
    /// Whether an earlier process of the member has been ready with the same address of the store.
    /// An outage is then no sign of a wrong address.
    pub(super) knows_store: bool,
    written: Option<DirectoryNote>,
    /// At most one write. The driver does not wait for it, because the disk may hang.
    writing: Tasks,
}

impl NoteWriter {
    pub(super) fn new(dir: &Path, store: u32) -> Self {
        let file = Arc::new(Mutex::new(NoteFile::in_directory(dir)));
        Self { file, store, knows_store: false, written: None, writing: Tasks::default() }
    }

    pub(super) async fn read(&self) -> Result<Option<DirectoryNote>> {
        let file = Arc::clone(&self.file);
        run_blocking(move || file.lock().ignore_poison().read()).await
    }

    /// The directory has had `note`, and its member has started with this `incarnation`.
    pub(super) fn resume(&mut self, note: Option<DirectoryNote>, incarnation: Option<u64>) {
        let fits = |note: &DirectoryNote| {
            note.store == self.store && Some(note.incarnation) == incarnation
        };
        self.knows_store = note.as_ref().is_some_and(fits);
        self.written = note;
    }

    pub(super) fn update(&mut self, incarnation: u64, clients: &RuntimeHandle) {
        let sessions = clients.live_leases(SESSIONS_MAX);
        self.write(Some(DirectoryNote { incarnation, store: self.store, sessions }));
    }

    /// Tells the next process that this one has shut down. Waits for `limit` for each write.
    pub(super) async fn clear(&mut self, limit: Duration) {
        _ = timeout(limit, self.writing.join_next()).await;
        self.write(None);
        _ = timeout(limit, self.writing.join_next()).await;
    }

    fn write(&mut self, note: Option<DirectoryNote>) {
        self.writing.try_join_next();
        if self.writing.is_empty() && self.written != note {
            self.written.clone_from(&note);
            let file = Arc::clone(&self.file);
            let write = move || file.lock().ignore_poison().write(note.as_ref());
            self.writing.spawn(async { _ = run_blocking(write).await });
        }
    }
}

/// All its functions block.
#[derive(Debug)]
struct NoteFile {
    path: PathBuf,
    locked: Option<File>,
    /// The id of the process that runs the replica.
    owner: u32,
}

impl NoteFile {
    fn in_directory(dir: &Path) -> Self {
        Self { path: dir.join("PROCESS"), locked: None, owner: process::id() }
    }

    fn lock(&mut self, creates: bool) -> Option<&File> {
        if self.locked.is_none() {
            let file = lmdb::private_file().read(true).write(true).create(creates).open(&self.path);
            self.locked = file.ok().filter(|file| file.try_lock().is_ok());
        }
        self.locked.as_ref()
    }

    fn read(&mut self) -> Option<DirectoryNote> {
        let mut file = self.lock(false)?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes).ok()?;
        let (found, fields) = bytes.split_first_chunk()?;
        if checksum(file, fields)? != *found {
            return None;
        }
        DirectoryNote::from_bytes(fields.to_vec().into()).ok()
    }

    /// Removes the file if there is no `note`. Returns `None` after a failure.
    fn write(&mut self, note: Option<&DirectoryNote>) -> Option<()> {
        let file = self.lock(note.is_some())?;
        let Some(fields) = note.map(Layout::to_bytes) else {
            return std::fs::remove_file(&self.path).ok();
        };
        let bytes = [&checksum(file, &fields)?[..], &fields].concat();
        file.write_all_at(&bytes, 0).and_then(|()| file.set_len(bytes.len() as u64)).ok()
    }
}

/// A child process shares the lock until it calls `exec`, so closing the file may not release it.
impl Drop for NoteFile {
    fn drop(&mut self) {
        // A forked child must not release the lock of its parent.
        if let Some(file) = &self.locked
            && self.owner == process::id()
        {
            let _ = file.unlock();
        }
    }
}

fn checksum(file: &File, fields: &[u8]) -> Option<[u8; 4]> {
    let metadata = file.metadata().ok()?;
    let identity = [metadata.dev(), metadata.ino()].map(u64::to_be_bytes);
    Some(crc32c::crc32c(&[identity.as_flattened(), fields].concat()).to_be_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_note_of_a_running_process_and_a_copied_note_are_not_read() {
        let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let [mut own, mut copy] = dirs.each_ref().map(|it| NoteFile::in_directory(it.path()));
        let note = DirectoryNote { incarnation: 1, store: 2, sessions: vec![3.into()] };
        own.write(Some(&note)).unwrap();
        std::fs::copy(&own.path, &copy.path).unwrap();
        let mut next = NoteFile::in_directory(dirs[0].path());
        assert_eq!([next.read(), copy.read()], [None, None]);

        // A cloned file shares its lock in the same way as that of a forked child.
        let of_child = || own.locked.as_ref().map(|it| it.try_clone().unwrap());
        drop(NoteFile { path: own.path.clone(), locked: of_child(), owner: own.owner + 1 });
        assert_eq!(next.read(), None);
        let _of_child = of_child();
        drop(own);
        assert_eq!(next.read(), Some(note));
    }
}
