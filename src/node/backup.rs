//! The backup API: writes backups of a running or stopped member, and restores them into the data directories of a new
//! group.
//!
//! ```text
//! node.backup(writer)  ────┬─▶  file  ─▶  Backup::inspect(file)
//! Backup::from_folder(…)  ─┘     │
//!                                └─▶  Backup::restore(file, dir)  on each founder  ─▶  Node::builder(dir).form(…)
//! ```
//!
//! The disk is never read on the caller's executor. `Node::backup` reads on the node's own runtime. `from_folder`,
//! `inspect` and `restore` each start their own thread, so they work with any executor.

use super::{Node, map_size, unless_failed};
use crate::error::{Error, Fault, Result};
use crate::lmdb;
use crate::member::backup::running_member::{self, Piece, RestoreOptions};
use crate::member::backup::stopped_member::StoppedMember;
use crate::raft::run_blocking;
use crate::types::{BackupInfo, Restored};
use futures::future::join;
use futures::{FutureExt, select_biased};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

pub use crate::member::backup::recovery::RecoveryPurpose;

/// A backup is read and written in chunks of this size, so only one or a few chunks are in memory at a time.
const CHUNK_BYTES: usize = 512 << 10;
/// How long the destination of a backup may take to accept one chunk. The time is limited because a backup keeps a read
/// transaction open. Meanwhile LMDB cannot reuse old pages, so the state's file grows.
const WRITE_PATIENCE: Duration = Duration::from_secs(60);

impl Node {
    /// Writes a backup of this member's state: all keys, leases and history of one revision.
    ///
    /// The backup contains at least everything that this member had applied before the call. No other member is asked,
    /// so you can also back up the last member of a group that has lost its majority. The state of a member may lag
    /// behind the group: call [`ready`](Self::ready) first if the backup has to contain every write that was
    /// acknowledged until now.
    ///
    /// A backup delays neither writes nor heartbeats. But while it runs, the state's file grows by what the group
    /// writes. So write the backup to a local file first, and not to a slow connection. A backup needs about a megabyte
    /// of memory plus the size of the largest value.
    ///
    /// All data is verified on the way, so a backup of damaged data fails. The writer is flushed at the end, but not
    /// synced: call `sync_all` if the file has to survive a loss of power.
    ///
    /// # Errors
    ///
    /// - If `writer` fails. Its error is the source of the returned error.
    /// - If `writer` takes more than a minute to accept one chunk of half a mebibyte.
    /// - If the state's file has grown by a quarter of the free disk space since the backup began.
    /// - If this member has failed, or fails now.
    /// - [`ErrorKind::Overloaded`](crate::ErrorKind::Overloaded) if a thousand read transactions are already open on
    ///   the state.
    ///
    /// After an error, the written backup is incomplete, and cannot be restored.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves an incomplete backup, which cannot be restored. (If the call was about to return, the
    /// backup may already be complete.)
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let path = dir.path().join("backup");
    /// # let node = quorate::Node::builder(dir.path().join("data")).solo().await?;
    /// node.client().put("greeting", "hello").await?;
    ///
    /// let mut file = tokio::fs::File::create(&path).await?;
    /// let info = node.backup(&mut file).await?;
    /// file.sync_all().await?;
    /// assert_eq!(info.keys, 1);
    /// # Ok(()) }
    /// ```
    pub async fn backup(&self, writer: impl AsyncWrite + Unpin + Send) -> Result<BackupInfo> {
        self.check_process()?;
        self.backup_within(WRITE_PATIENCE, writer).await
    }

    pub(super) async fn backup_within(
        &self,
        patience: Duration,
        mut writer: impl AsyncWrite + Unpin + Send,
    ) -> Result<BackupInfo> {
        let (shared, failed) = (Arc::clone(self.shared()), self.running().member.failed());
        let begun = async move { unless_failed(failed, shared.backup()).await };
        let reading = self.runtime.run(Box::pin(begun)).await?;
        let info = loop {
            // The caller's executor need not be tokio, so the read runs on the node's runtime.
            let (shared, reading) = (Arc::clone(self.shared()), Arc::clone(&reading));
            let read = run_blocking(move || shared.read_backup(&reading, CHUNK_BYTES));
            match self.runtime.run(Box::pin(async { read.await? })).await? {
                Piece::Chunk(chunk) => self.written(patience, writer.write_all(&chunk)).await?,
                Piece::End(info) => break info,
            }
        };
        writer.flush().await.map_err(not_written)?;
        Ok(info)
    }

    /// Waits for the write of one chunk to the backup's destination. Fails if that takes longer than `patience`.
    async fn written(
        &self,
        patience: Duration,
        writing: impl Future<Output = io::Result<()>>,
    ) -> Result<()> {
        // Run the timer on the node's runtime, because the caller's executor may not support tokio's timers.
        let late = self.runtime.run(Box::pin(async move {
            sleep(patience).await;
            Ok(())
        }));
        let written = select_biased! {
            written = writing.fuse() => written,
            ended = late.fuse() => {
                ended?;
                Err(io::Error::new(io::ErrorKind::TimedOut, "its writer takes nothing"))
            }
        };
        written.map_err(not_written)
    }
}

fn not_written(error: io::Error) -> Error {
    // The error names no path, because the destination of the backup need not be a file.
    lmdb::disk_fault("cannot write the backup".to_owned(), Path::new(""), error).into()
}

/// Functions that inspect and restore the files which [`Node::backup`] writes, and that back up a stopped member.
///
/// A backup is restored offline, into the data directory of each founder of a new group:
///
/// 1. Call [`Backup::restore`] with the same file on each host, with a new directory.
/// 2. Start every founder with [`Node::builder`] on its directory, and [`form`](crate::NodeBuilder::form) as always.
///
/// The new group has an id and a log of its own. It has all keys with their values, revisions, versions and leases. The
/// leases get their full time to live when the group has its first Raft leader.
///
/// The new group has no history. Its first revision is the [clock](crate::_docs::backup) at its
/// founding, and so is above the revisions of all earlier groups. A read or watch from an earlier
/// revision fails with [`Compacted`](crate::Reason::Compacted).
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let in_directory = |name: &str| dir.path().join(name);
/// # let (path, old, new) = (in_directory("backup"), in_directory("old"), in_directory("new"));
/// use quorate::admin::Backup;
/// use quorate::Node;
///
/// let node = Node::builder(old).solo().await?;
/// let written = node.client().put("greeting", "hello").await?;
/// let mut file = tokio::fs::File::create(&path).await?;
/// node.backup(&mut file).await?;
/// node.shutdown().await?;
///
/// assert_eq!(Backup::inspect(&path).await?.keys, 1);
/// Backup::restore(&path, &new).await?;
///
/// let node = Node::builder(&new).solo().await?;
/// let read = node.client().get("greeting").await?.expect("it was restored");
/// assert_eq!(read.mod_revision, written);
/// assert!(node.client().put("greeting", "goodbye").await? > written);
/// # node.shutdown().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[non_exhaustive]
pub struct Backup;

impl Backup {
    /// Writes a backup from the directory of a member that is stopped. For a group that has lost its majority for good,
    /// use [`for_recovery`](Self::for_recovery), which also stops members that return. It needs no network, and no option of the member except its
    /// [`log_dir`](crate::NodeBuilder::log_dir), if it has one.
    ///
    /// The backup contains every write in the member's log, including writes that the member does not know to be
    /// committed, because the lost Raft leader may have acknowledged them. So a write whose [outcome was
    /// unknown](Error::may_have_applied) can take effect in the new group. A restore gives such
    /// writes new revisions, because a later leader may have used theirs for other writes.
    ///
    /// The member can still start in its old group afterwards, because the uncommitted writes are not applied to its
    /// own state. They are applied to a temporary copy in the data directory, which can need as much disk space as the
    /// state. The memory that is needed does not depend on the size of the state. The writer is flushed at the end, but
    /// not synced.
    ///
    /// # Errors
    ///
    /// - [`Reason::AlreadyOpen`](crate::Reason::AlreadyOpen) if the member runs.
    /// - [`Reason::BadOption`](crate::Reason::BadOption) if `data_dir` holds no member of a group, or `log_dir` is not
    ///   the directory of its log. A directory that does not exist is not created.
    /// - [`Reason::Corrupt`](crate::Reason::Corrupt) if the log or the state is damaged, or the member has marked its
    ///   state for a repair.
    /// - If a directory cannot be read or written, or `writer` fails.
    ///
    /// After an error, the written backup is incomplete, and cannot be restored.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves an incomplete backup. The temporary copy is deleted and the directory is released a
    /// moment later. If the process ends before that, the next start or backup deletes the copy.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let (data, path) = (dir.path().join("data"), dir.path().join("backup"));
    /// use quorate::admin::Backup;
    /// use quorate::Node;
    ///
    /// let node = Node::builder(&data).solo().await?;
    /// node.client().put("greeting", "hello").await?;
    /// node.shutdown().await?;
    ///
    /// let mut file = tokio::fs::File::create(&path).await?;
    /// let info = Backup::from_folder(&data, None, &mut file).await?;
    /// file.sync_all().await?;
    /// assert_eq!(info.keys, 1);
    /// # Ok(()) }
    /// ```
    pub async fn from_folder(
        data_dir: impl AsRef<Path>,
        log_dir: Option<&Path>,
        writer: impl AsyncWrite + Unpin + Send,
    ) -> Result<BackupInfo> {
        Self::for_recovery(data_dir, log_dir, RecoveryPurpose::Trial, writer).await
    }

    /// Like [`from_folder`](Self::from_folder), for the [recovery](crate::_docs::backup) of a group that has lost its
    /// majority for good. Unless it is a trial, a group that is restored from this backup replaces the old one: a fixed
    /// member of the old group stops when it finds the new group at the address of another member.
    ///
    /// # Errors
    ///
    /// - [`Reason::BadMembers`](crate::Reason::BadMembers) if the purpose is [unstated](RecoveryPurpose::Unstated), and
    ///   the directory may be a copy, or the address of another member accepts a connection.
    /// - The errors of [`from_folder`](Self::from_folder).
    ///
    /// # Cancel safety
    ///
    /// As for [`from_folder`](Self::from_folder).
    ///
    /// ```no_run
    /// # async fn f() -> Result<(), Box<dyn std::error::Error>> {
    /// use quorate::admin::{Backup, RecoveryPurpose};
    ///
    /// let mut file = tokio::fs::File::create("group.backup").await?;
    /// Backup::for_recovery("data/1", None, RecoveryPurpose::Replacement, &mut file).await?;
    /// file.sync_all().await?;
    /// Backup::restore("group.backup", "data/new").await?;
    /// # Ok(()) }
    /// ```
    pub async fn for_recovery(
        data_dir: impl AsRef<Path>,
        log_dir: Option<&Path>,
        purpose: RecoveryPurpose,
        mut writer: impl AsyncWrite + Unpin + Send,
    ) -> Result<BackupInfo> {
        let (data_dir, log_dir) = (data_dir.as_ref().to_owned(), log_dir.map(Path::to_owned));
        let map_bytes = map_size::to_reserve(map_size::DEFAULT);
        let (sender, mut chunks) = mpsc::channel(1);
        let reading = on_a_thread(move |go_on| {
            let stopped = StoppedMember::open(&data_dir, log_dir.as_deref(), map_bytes)?;
            stopped
                .back_up(purpose, CHUNK_BYTES, go_on, &|chunk| sender.blocking_send(chunk).is_ok())
        });
        // If the writer fails, this drops `chunks`, which stops the thread.
        let writing = async move {
            while let Some(chunk) = chunks.recv().await {
                writer.write_all(&chunk).await?;
            }
            writer.flush().await
        };
        // Wait for the reading thread even if the writer fails, so that the directory is released when this function
        // returns.
        let (info, written) = join(reading, writing).await;
        written.map_err(not_written).and(info)
    }

    /// Verifies a backup, and returns a summary of its content.
    ///
    /// This reads the whole file. It checks that each row is intact and in the right place, that no row is missing, and
    /// that the hash of all rows is the recorded hash of the state. It takes a few megabytes of memory, however large
    /// the file is, and runs on a thread of its own.
    ///
    /// # Errors
    ///
    /// - [`Reason::BackupDamaged`](crate::Reason::BackupDamaged), with the position of the damage, if the file was
    ///   changed or is incomplete.
    /// - [`Reason::UnreadableFormat`](crate::Reason::UnreadableFormat) if it was written by a version with another
    ///   format.
    /// - If the file cannot be read.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let path = dir.path().join("backup");
    /// # let node = quorate::Node::builder(dir.path().join("data")).solo().await?;
    /// # let mut bytes = Vec::new();
    /// # let written = node.backup(&mut bytes).await?;
    /// # std::fs::write(&path, &bytes)?;
    /// use quorate::admin::Backup;
    /// use quorate::Reason;
    ///
    /// assert_eq!(Backup::inspect(&path).await?, written);
    ///
    /// bytes[100] ^= 1;
    /// std::fs::write(&path, &bytes)?;
    /// let error = Backup::inspect(&path).await.unwrap_err();
    /// assert!(matches!(error.reason(), Reason::BackupDamaged { .. }));
    /// println!("{error}"); // … at byte 66, in table meta, row head
    /// # Ok(()) }
    /// ```
    pub async fn inspect(path: impl AsRef<Path>) -> Result<BackupInfo> {
        let path = path.as_ref().to_owned();
        on_a_thread(move |go_on| running_member::inspect(&path, go_on)).await
    }

    /// Like [`inspect`](Self::inspect), and also returns whether the file is *stale*: whether its
    /// writer has noted that it may lack acknowledged writes. `quorate backup --allow-stale` notes
    /// that, and so does [`from_folder`](Self::from_folder) if it keeps unconfirmed writes.
    ///
    /// # Errors
    ///
    /// As for `inspect`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn inspect_with_staleness(path: impl AsRef<Path>) -> Result<(BackupInfo, bool)> {
        let path = path.as_ref().to_owned();
        on_a_thread(move |go_on| running_member::examine(&path, go_on)).await
    }

    /// Copies the backup `from` into another file `to`, and notes there that it is
    /// [stale](Self::inspect_with_staleness). Both restore to the same state.
    ///
    /// # Errors
    ///
    /// As for [`inspect`](Self::inspect), and if `to` cannot be written.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, `to` may still be written.
    pub async fn copy_as_stale(from: impl AsRef<Path>, to: impl AsRef<Path>) -> Result<()> {
        let from = from.as_ref().to_owned();
        let to = to.as_ref().to_owned();
        on_a_thread(move |go_on| running_member::copy_as_stale(&from, &to, go_on)).await
    }

    /// Restores a backup into the data directory of a founder.
    ///
    /// The directory must not contain data of a member. It is created if it does not exist. Other files in it, such as
    /// the `lost+found` of a new volume, stay as they are.
    ///
    /// When this call returns, the restored data survives a loss of power. If the restore is interrupted, a node
    /// refuses to start on the directory, and you can restore into the same directory again.
    ///
    /// # Errors
    ///
    /// - [`Reason::FolderNotEmpty`](crate::Reason::FolderNotEmpty) if the directory contains a member's data. The error
    ///   message names the file.
    /// - [`Reason::BackupDamaged`](crate::Reason::BackupDamaged) or
    ///   [`Reason::UnreadableFormat`](crate::Reason::UnreadableFormat), as for [`inspect`](Self::inspect).
    /// - [`Reason::AlreadyOpen`](crate::Reason::AlreadyOpen) if a node or another restore uses the directory.
    /// - If the file cannot be read, or the directory cannot be written.
    ///
    /// After an error the restored part is deleted from the directory, if the disk allows it.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future stops the restore a moment later, with the same effect as an error. If it was nearly
    /// finished, it may still complete.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let path = dir.path().join("backup");
    /// # let node = quorate::Node::builder(dir.path().join("data")).solo().await?;
    /// # node.backup(&mut tokio::fs::File::create(&path).await?).await?;
    /// use quorate::admin::Backup;
    /// use quorate::Reason;
    ///
    /// let data = dir.path().join("new");
    /// Backup::restore(&path, &data).await?;
    ///
    /// let twice = Backup::restore(&path, &data).await.unwrap_err();
    /// assert!(matches!(twice.reason(), Reason::FolderNotEmpty { .. }));
    /// # Ok(()) }
    /// ```
    pub async fn restore(path: impl AsRef<Path>, dir: impl AsRef<Path>) -> Result<Restored> {
        restore(path.as_ref(), dir.as_ref(), RestoreOptions::default()).await
    }

    /// Like [`restore`](Self::restore), but switches authentication off in the restored state. Users and roles
    /// stay. This is the last way back in after the password of root was lost. All founders must be restored in this way.
    ///
    /// # Errors
    ///
    /// As for [`restore`](Self::restore).
    ///
    /// ```no_run
    /// # async fn f() -> quorate::Result<()> {
    /// use quorate::admin::Backup;
    ///
    /// Backup::restore_without_auth("group.backup", "data").await?;
    /// # Ok(()) }
    /// ```
    pub async fn restore_without_auth(
        path: impl AsRef<Path>,
        dir: impl AsRef<Path>,
    ) -> Result<Restored> {
        let options = RestoreOptions { disables_auth: true, ..Default::default() };
        restore(path.as_ref(), dir.as_ref(), options).await
    }
}

async fn restore(path: &Path, dir: &Path, options: RestoreOptions) -> Result<Restored> {
    let (path, dir) = (path.to_owned(), dir.to_owned());
    let map_bytes = map_size::to_reserve(map_size::DEFAULT);
    on_a_thread(move |go_on| running_member::restore(&path, &dir, options, map_bytes, go_on)).await
}

/// Runs blocking work on a thread of its own. `work` can call its argument to ask whether it should continue: the
/// answer is `false` once the caller has dropped the future.
async fn on_a_thread<T: Send + 'static>(
    work: impl FnOnce(&dyn Fn() -> bool) -> Result<T> + Send + 'static,
) -> Result<T> {
    let (done, result) = oneshot::channel();
    let run = move || {
        let worked = work(&|| !done.is_closed());
        // The send fails only if the caller has dropped the future, and then the result is not needed.
        let _ = done.send(worked);
    };
    let started = std::thread::Builder::new().name("quorate-backup".to_owned()).spawn(run);
    started.map_err(|error| Fault::disk("cannot start a thread", error))?;
    result.await.unwrap_or_else(|_| Err(Fault::assertion("the thread of a backup panicked").into()))
}
