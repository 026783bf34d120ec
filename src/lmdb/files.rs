//! Creates directories and small files so that they survive a loss of power. Also reports the free disk space, and
//! checks the limit on file sizes.
//!
//! A process that writes beyond its file size limit (`ulimit -f`) is killed by the signal SIGXFSZ, unless it ignores
//! the signal. So no file of a member may reach the limit:
//! - a node refuses to open the data directory if a file of the Raft log could exceed the limit ([`check_log`]);
//! - LMDB's memory map is no larger than the limit ([`map_within`]), so LMDB reports a full map before its file exceeds
//!   the limit.

use super::errors::{cannot, disk_fault};
use super::modes::{create_file, private_directory};
use crate::error::Fault;
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// The total size of a file system and its free space, both in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSpace {
    pub(crate) all: u64,
    /// The free bytes that are available to this process.
    pub(crate) left: u64,
}

/// The total and free space of the file system that `dir` is on; `None` if the file system does not report them.
pub(crate) fn disk_space(dir: &Path) -> Option<DiskSpace> {
    #[cfg(feature = "sim")]
    match crate::sim::hook().map(|hook| hook.free_space(dir)) {
        Some(crate::sim::FreeSpace::Unknown) => return None,
        Some(crate::sim::FreeSpace::Exhausted) => return Some(DiskSpace { all: 1 << 30, left: 0 }),
        Some(crate::sim::FreeSpace::Real) | None => {}
    }
    let found = rustix::fs::statvfs(dir).ok().filter(|found| found.f_blocks > 0)?;
    let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
    Some(DiskSpace { all: bytes(found.f_blocks), left: bytes(found.f_bavail) })
}

/// Creates a directory and its missing parents, and syncs their entries, so that they survive a loss of
/// power.
pub(crate) fn make_directory(dir: &Path) -> Result<(), Fault> {
    let here = |above| if above == Path::new("") { Path::new(".") } else { above };
    let above = || dir.ancestors().skip(1).map(here);
    let was_there = dir.is_dir();
    let missing = above().take_while(|above| !above.is_dir()).count();
    private_directory().recursive(true).create(dir).map_err(cannot("make the directory", dir))?;
    let is_closed = |above: &&Path| {
        File::open(above).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied)
    };
    // Sync the parent even if the directory existed already: an earlier process may have created the directory and
    // ended before that sync. The exception is a parent that this process has no permission to open. In that case
    // quorate cannot have created the directory, so no sync is missing.
    let closed = above().next().filter(is_closed);
    if was_there && closed.is_some() {
        return Ok(());
    }
    above().take(missing + 1).try_for_each(sync_directory)
}

/// Syncs a directory that an earlier process has used. That process may have ended after it renamed a file and before
/// it synced the directory. Without this sync a loss of power could undo the rename.
pub(crate) fn sync_existing_names(dir: &Path) -> Result<(), Fault> {
    if mutant(Mutant::FoundNamesNotSynced) {
        return Ok(());
    }
    sync_directory(dir)
}

/// Syncs a directory, so that its entries survive a loss of power.
pub(crate) fn sync_directory(dir: &Path) -> Result<(), Fault> {
    OpenDirectory::open(dir)?.sync()
}

/// A directory that is kept open, so that it can be synced even while the process has no free file descriptor.
#[derive(Debug)]
pub(crate) struct OpenDirectory {
    path: PathBuf,
    file: File,
}

impl OpenDirectory {
    pub(crate) fn open(path: &Path) -> Result<Self, Fault> {
        let file = File::open(path).map_err(cannot("sync the directory", path))?;
        Ok(Self { path: path.to_owned(), file })
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Returns when the entries of the directory are on the disk.
    pub(crate) fn sync(&self) -> Result<(), Fault> {
        let synced = sync_file(&self.file);
        failpoint(Failpoint::DirectorySynced);
        synced.map_err(cannot("sync the directory", &self.path))
    }
}

/// Returns when the content and the metadata of a file are on the disk.
pub(crate) fn sync_file(file: &File) -> io::Result<()> {
    if crate::util::world::skips_syncs() { Ok(()) } else { file.sync_all() }
}

/// Replaces a small file atomically: after a loss of power it has either the old or the new content. If this fails for
/// a lack of file descriptors, the file is unchanged.
pub(crate) fn replace_file(path: &Path, content: &[u8]) -> Result<(), Fault> {
    FileDraft::write(path, content)?.publish()
}

fn draft_of(path: &Path) -> PathBuf {
    path.with_extension("draft")
}

/// A file's new content in a temporary file beside it. `write` and `publish` are the two steps of [`replace_file`].
#[derive(Debug)]
pub(crate) struct FileDraft {
    path: PathBuf,
    /// The parent directory. It is opened before the rename, so that the sync afterwards needs no new file descriptor.
    dir: Option<OpenDirectory>,
}

impl FileDraft {
    /// Writes and syncs the temporary file. This needs disk space, and does not change `path` yet.
    pub(crate) fn write(path: &Path, content: &[u8]) -> Result<Self, Fault> {
        let write = || -> io::Result<()> {
            let mut file = create_file(&draft_of(path))?;
            io::Write::write_all(&mut file, content)?;
            failpoint(Failpoint::FileDrafted);
            sync_file(&file)?;
            failpoint(Failpoint::FileSynced);
            Ok(())
        };
        write().map_err(cannot("write", path))?;
        Ok(Self { path: path.to_owned(), dir: path.parent().map(OpenDirectory::open).transpose()? })
    }

    /// Renames the temporary file to `path`, and syncs the directory. If this fails, the file may have either the old
    /// or the new content after a loss of power.
    pub(crate) fn publish(self) -> Result<(), Fault> {
        fs::rename(draft_of(&self.path), &self.path).map_err(cannot("write", &self.path))?;
        failpoint(Failpoint::FileRenamed);
        self.dir.map_or(Ok(()), |dir| dir.sync())
    }
}

/// The size of LMDB's memory map is a multiple of this many bytes, and therefore of every page size in use.
pub(crate) const MAP_STEP: usize = 1 << 20;
/// An upper bound for the size of one file of the Raft log.
pub(crate) const LOG_FILE_BYTES_MAX: u64 = 64 << 20;

/// How many files and sockets this process may have open. `None` if there is no limit.
pub(crate) fn open_files_limit() -> Option<u64> {
    getrlimit(Resource::Nofile).current
}

/// The size limit, in bytes, of a file that this process writes (`ulimit -f`).
fn file_size_limit() -> u64 {
    getrlimit(Resource::Fsize).current.unwrap_or(u64::MAX)
}

/// Fails if the file size limit of this process is below the maximum size of a Raft log file.
pub(super) fn check_log(dir: &Path) -> Result<(), Fault> {
    check(dir, LOG_FILE_BYTES_MAX, file_size_limit())
}

/// The size of the memory map for an LMDB file that has `in_file` bytes now: `map_bytes`, or less if the file size
/// limit of this process is lower.
pub(super) fn map_within(path: &Path, in_file: u64, map_bytes: usize) -> Result<usize, Fault> {
    let limit = file_size_limit();
    check(path, in_file, limit)?;
    let most = usize::try_from(limit).unwrap_or(usize::MAX) / MAP_STEP * MAP_STEP;
    Ok(map_bytes.min(most))
}

fn check(path: &Path, needed: u64, limit: u64) -> Result<(), Fault> {
    if needed <= limit {
        return Ok(());
    }
    let path_text = path.display();
    let context =
        format!("cannot write to {path_text}: {needed} bytes are needed, and {limit} allowed");
    Err(disk_fault(context, path, Errno::FBIG.into()))
}
