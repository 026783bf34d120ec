//! Backup files: writes one from a running member, and restores one into the directory of a new member.
//!
//! ```text
//! member: flush ─▶ view ─▶ BackupReader ─▶ chunks ····▶ the client              on a thread for blocking work
//!
//! file ─▶ BackupVerifier ─▶ its metadata                                        on the caller's thread
//!      └▶ Restorer ────────▶ directory/state-000002, CURRENT                    under the lock of the directory
//! ```
//!
//! A restore runs offline, in the directory of each founding member of the new group: see `DESIGN.md`. `inspect` and
//! `restore` need no async runtime. They do blocking disk I/O, and the caller passes a callback that can cancel them.
//!
//! Invariant: a cancelled restore leaves the directory empty or recognizably incomplete. A node refuses to open an
//! incomplete directory, but the restore can be repeated in it.

use crate::api::founding::{LeaseDeadlines, REVISION_GAP};
use crate::error::{Error, Fault, Reason};
use crate::lmdb::DirectoryLock;
use crate::member::local_member::LocalMember;
use crate::mvcc::{
    BackupOrigin, BackupReader, BackupVerifier, Generations, RestoreDirectory, RestoredState,
    Restorer,
};
use crate::raft::state::running_backups::Reading;
use crate::types::{BackupInfo, Restored};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Take};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How many bytes of a backup file are read at once. A restore writes them in one transaction.
const READ_BYTES: usize = 4 << 20;
/// The time limit for closing the restored state. Closing waits only for open readers, and there should be none.
const CLOSE_LIMIT: Duration = Duration::from_secs(10);
const PADDING_MARK: [u8; 8] = *b"QRTEPADS";

impl LocalMember {
    /// Begins a backup of the state, which includes every log entry that has been applied so far.
    ///
    /// # Cancel safety
    /// If the future is dropped, no backup was begun.
    pub(crate) fn backup(&self) -> BoxFuture<'_, Result<Arc<Reading>, Error>> {
        Box::pin(async move {
            let origin = BackupOrigin::new(self.identity.group, self.bootstrap.name());
            let view = self.state.flushed_view().await.map_err(|fault| self.state.fail(fault))?;
            let reader = BackupReader::new(view, &origin)?;
            let file_max = self.state.file_max(&reader.store())?;
            Ok(self.state.backups.begin(reader, file_max))
        })
    }

    /// Reads the next chunk of a backup, or its summary after the last chunk. Blocks.
    pub(crate) fn read_backup(&self, reading: &Reading, bytes_max: usize) -> Result<Piece, Error> {
        let piece = self.read_next(reading, bytes_max);
        if reading.is_over.load(Ordering::SeqCst) {
            drop(reading.reader().take());
        }
        piece
    }

    fn read_next(&self, reading: &Reading, bytes_max: usize) -> Result<Piece, Error> {
        let mut slot = reading.reader();
        drop(slot.take_if(|reader| reading.is_too_large(reader)));
        let Some(reader) = slot.as_mut() else { return Err(self.abandoned()) };
        let report = |fault| self.state.report_damage(fault, &[self.identity.node]);
        if let Some(chunk) = reader.next_chunk(bytes_max).map_err(report)? {
            return Ok(Piece::Chunk(chunk));
        }
        let info = slot.take().map(BackupReader::finish).transpose().map_err(report)?;
        info.map(Piece::End).ok_or_else(|| self.abandoned())
    }

    fn abandoned(&self) -> Error {
        if self.state.check().is_err() || self.state.view().is_err() {
            return self.stopped();
        }
        let detail = "it took so long that the file of the state has grown too much: write the backup to a faster disk";
        Fault::disk("cannot write the backup", io::Error::new(io::ErrorKind::TimedOut, detail))
            .into()
    }
}

/// The result of one read from a backup.
#[derive(Debug)]
pub(crate) enum Piece {
    Chunk(Bytes),
    /// The backup is complete, and all checksums were correct.
    End(BackupInfo),
}

/// Fails if a restore into `dir` was begun but not completed.
pub(crate) fn check_restored(dir: &Path) -> Result<(), Error> {
    Ok(Generations::check_restored(dir)?)
}

/// Verifies a backup and returns its metadata. Blocks, and ends early when `go_on` returns false.
pub(crate) fn inspect(path: &Path, go_on: &dyn Fn() -> bool) -> Result<BackupInfo, Error> {
    Ok(examine(path, go_on)?.0)
}

/// Like [`inspect`], and also returns whether the backup is stale.
pub(crate) fn examine(path: &Path, go_on: &dyn Fn() -> bool) -> Result<(BackupInfo, bool), Error> {
    let mut verifier = BackupVerifier::new();
    read(open(path)?, path, go_on, |chunk| verifier.inspect(chunk))?;
    Ok(verifier.info_with_staleness()?)
}

/// Copies a backup into the file `to`, as a stale one, and syncs that. Blocks.
pub(crate) fn copy_as_stale(from: &Path, to: &Path, go_on: &dyn Fn() -> bool) -> Result<(), Error> {
    let (info, is_stale) = examine(from, go_on)?;
    let (skipped, header) =
        if is_stale { (0, Bytes::new()) } else { BackupOrigin::stale_header(&info)? };
    let mut source = open(from)?;
    let copy = || {
        source.read_exact(&mut vec![0; skipped])?;
        let mut target = crate::lmdb::create_file(to)?;
        io::copy(&mut header.as_ref().chain(source), &mut target)?;
        target.sync_all()
    };
    Ok(copy().map_err(crate::lmdb::cannot("write", to))?)
}

/// How a restored state differs from its backup.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RestoreOptions {
    /// The distance from the backup's revision to the first one of the new group. `None` if the
    /// founders choose that revision later.
    pub(crate) gap: Option<u64>,
    pub(crate) disables_auth: bool,
    pub(crate) deadlines: LeaseDeadlines,
}

/// Restores a backup into a directory. Blocks, and ends early when `go_on` returns false.
pub(crate) fn restore(
    path: &Path,
    dir: &Path,
    options: RestoreOptions,
    map_bytes: usize,
    go_on: &dyn Fn() -> bool,
) -> Result<Restored, Error> {
    let file = open(path)?;
    let _lock = DirectoryLock::take(dir)?;
    let restoring = RestoreDirectory::begin(dir)?;
    let state = restoring.state();
    let restorer = Restorer::new(&state, map_bytes, options.gap.unwrap_or(REVISION_GAP));
    let loaded = restorer.and_then(|restorer| {
        let mut restorer =
            restorer.disabling_auth(options.disables_auth).with_deadlines(options.deadlines);
        read(file, path, go_on, |chunk| restorer.push(chunk))?;
        let replaced = restorer.replaced_group();
        let restored = finish(restorer, &state)?;
        if let Some(group) = replaced {
            RestoredState::note_replaced_group(&state, group)?;
        }
        if options.gap.is_none() {
            RestoredState::note_backup(&state, restored.backup.revision)?;
        }
        Ok(restored)
    });
    match loaded {
        Ok(restored) => {
            restoring.publish()?;
            Ok(restored)
        }
        Err(fault) => {
            restoring.abandon();
            Err(fault.into())
        }
    }
}

/// Completes the restored state, and closes it.
fn finish(restorer: Restorer, state: &Path) -> Result<Restored, Fault> {
    let (store, backup) = restorer.finish()?;
    let view = store.view()?;
    let restored = Restored { backup, state_hash: view.hash() };
    drop(view);
    if store.close(CLOSE_LIMIT) { Ok(restored) } else { Err(Fault::already_open(state)) }
}

fn unreadable(path: &Path, error: io::Error) -> Fault {
    Fault::disk(format!("cannot read {}", path.display()), error)
}

/// Opens a backup file. The returned reader stops before any padding (see `bytes_before_padding`).
fn open(path: &Path) -> Result<Take<File>, Fault> {
    let opened = File::open(path).and_then(|mut file| {
        let bytes = bytes_before_padding(&mut file)?;
        Ok(file.take(bytes.unwrap_or(u64::MAX)))
    });
    opened.map_err(|error| unreadable(path, error))
}

/// The length of the backup if the file ends with *padding*, otherwise `None`. `etcdctl snapshot save` accepts only
/// whole blocks of 512 bytes followed by their SHA-256, so `quorate-etcd` pads the backup like this:
///
/// ```text
/// backup │ less than a block of zeros │ PADDING_MARK │ length of the backup, 8 bytes │ SHA-256, 32 bytes
/// ```
///
/// The SHA-256 is not checked here, because the backup has checksums of its own.
fn bytes_before_padding(file: &mut File) -> io::Result<Option<u64>> {
    let metadata = file.metadata()?;
    let length = metadata.len();
    if !metadata.is_file() || length < 512 || length % 512 != 32 {
        return Ok(None);
    }
    let (mut mark, mut bytes) = ([0; 8], [0; 8]);
    let mark_at = file.seek(SeekFrom::Start(length - 48))?;
    file.read_exact(&mut mark)?;
    file.read_exact(&mut bytes)?;
    file.rewind()?;
    let bytes = u64::from_be_bytes(bytes);
    let fits = mark_at.checked_sub(bytes).is_some_and(|zeros| zeros < 512);
    Ok((mark == PADDING_MARK && fits).then_some(bytes))
}

/// Reads `file` in chunks, and passes each chunk to the callback `take`. Fails as soon as `go_on` returns false.
fn read(
    mut file: Take<File>,
    path: &Path,
    go_on: &dyn Fn() -> bool,
    mut take: impl FnMut(&[u8]) -> Result<(), Fault>,
) -> Result<(), Fault> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        if !go_on() {
            return Err(Fault::from_reason(Reason::Closed));
        }
        match file.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(length) => take(&buffer[..length])?,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(unreadable(path, error)),
        }
    }
}
