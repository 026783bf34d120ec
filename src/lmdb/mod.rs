//! Opens and closes LMDB environments, and provides supporting code for locks, files, disk space, and writer threads.
//!
//! ```text
//! any thread ── message ──▶ Worker: one OS thread per environment ──▶ one write transaction for all queued messages
//! any thread ── read transaction (short, `Send`) ──▶ the mapped pages, shared
//! ```
//!
//! All `unsafe` code of the crate is in this file. Opening an environment is unsafe because LMDB relies on three
//! conditions:
//! - no other program changes the file: [`DirectoryLock`] keeps other processes out;
//! - this process does not open the file twice: heed refuses a second opening;
//! - the file is on a local disk: the user must ensure this.
//!
//! Invariants
//! - A write transaction begins and ends on the [`Worker`] thread of its environment. Only the thread that took LMDB's
//!   writer lock can release it. If a transaction ended on another thread, the next writer would wait for ever.
//! - The linked LMDB is the one that was compiled with this crate ([`LMDB_VERSION`]). `open` checks this. If a program
//!   links a second copy of LMDB, the linker silently keeps only one copy, and it may keep a version with another file
//!   format.
//! - The pages of a file are checked before LMDB maps it ([`audit`]), because LMDB trusts every page number and offset
//!   in the file.
//! - A failed write is not retried: after a failed sync the content of the disk is unknown.
//! - LMDB writes its reader table through a memory map, so the disk space for that file is allocated in advance
//!   ([`readers`]). On a full disk, a write to an unallocated page would kill the process with a signal.
//! - On Linux the reader table of an open environment is in memory ([`detached`]), so that a read
//!   writes to no file.

mod audit;
mod detached;
mod errors;
mod files;
mod known_file;
mod lock;
mod modes;
mod read_ahead;
mod readers;
mod scan_marker;
mod worker;

pub(crate) use errors::{Failure, cannot, disk_fault, failed, lacks_descriptors};
pub(crate) use files::{
    DiskSpace, FileDraft, LOG_FILE_BYTES_MAX, MAP_STEP, OpenDirectory, disk_space, make_directory,
    open_files_limit, replace_file, sync_directory, sync_existing_names, sync_file,
};
pub(crate) use known_file::KnownFile;
pub(crate) use lock::DirectoryLock;
pub(crate) use modes::{create_file, is_mount_point, private_directory, private_file};
pub(crate) use read_ahead::{ReadAhead, SCAN_ROWS_MIN};
pub(crate) use scan_marker::{ScanCount, ScanMarker, mark_full_scan};
pub(crate) use worker::{Inbox, Worker};

use self::errors::DATA;
use crate::error::Fault;
use crate::fault::{Failpoint, failpoint};
use crate::tuning::tuning;
use heed::{EnvFlags, EnvOpenOptions, WithoutTls};
use rustix::io::{FdFlags, fcntl_setfd};
use std::os::fd::BorrowedFd;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
#[cfg(target_os = "linux")]
use std::sync::OnceLock;
use std::time::Duration;
use std::{fs, io};

/// An open environment. Clones are cheap. The environment closes when the last clone and the last read transaction are
/// dropped.
pub(crate) type Env = heed::Env<WithoutTls>;
/// A read transaction that borrows its environment.
pub(crate) type ReadTxn<'env> = heed::RoTxn<'env, WithoutTls>;
/// A read transaction that keeps its environment open.
pub(crate) type OwnedReadTxn = heed::RoTxn<'static, WithoutTls>;

/// The name of a temporary subdirectory. A new environment is created there, and then moved up to its final directory.
const DRAFT: &str = "draft";

/// The version of the bundled LMDB.
const LMDB_VERSION: (i32, i32, i32) = (0, 9, 70);

/// The settings with which an LMDB environment is opened.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    /// The size of LMDB's memory map: the address space to reserve. The file grows only as it is used. The reservation
    /// cannot change while the environment is open.
    pub(crate) map_bytes: usize,
    /// The number of tables (LMDB's `max_dbs`). Do not add a margin: each transaction copies one record per allowed
    /// table, so a higher number costs time.
    pub(crate) tables: u32,
    /// The largest number of simultaneous read transactions.
    pub(crate) readers: u32,
    /// Which commits survive a loss of power.
    pub(crate) sync: Sync,
}

/// Which commits survive a loss of power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sync {
    /// The last commit may be lost as a whole, and all earlier commits survive. In return, a commit needs one disk sync
    /// instead of two.
    LastCommitMayBeLost,
    /// No commit is sure to survive, and the file may be damaged. For tests, which open thousands of environments and
    /// never lose power, and for benchmarks that should not measure the disk.
    #[cfg(any(test, feature = "bench"))]
    Never,
}

impl Sync {
    /// Whether the file survives a loss of power undamaged.
    fn is_durable(self) -> bool {
        match self {
            Self::LastCommitMayBeLost => true,
            #[cfg(any(test, feature = "bench"))]
            Self::Never => false,
        }
    }
}

/// An open handle of an environment's data file. heed duplicates LMDB's file descriptor for each query, such as the
/// file size, which fails when the process is out of descriptors. This handle avoids that failure.
#[derive(Debug)]
pub(crate) struct DataFile {
    file: fs::File,
    known: KnownFile,
    /// The number of running full scans, which read every page of the file.
    pub(crate) scans: ScanCount,
    pub(crate) read_ahead: ReadAhead,
}

impl DataFile {
    pub(crate) fn of(env: &Env) -> Result<Self, Fault> {
        let path = env.path().join(DATA);
        let file = duplicate_file(env)?;
        // A simulation opens thousands of environments, and each is in memory.
        let is_simulated = crate::util::world::is_simulated();
        let map = if is_simulated { None } else { detached::find_map(&path, "r--s")? };
        let read_ahead = ReadAhead::new(map, advise);
        Ok(Self { file, known: KnownFile::at(&path), scans: ScanCount::default(), read_ahead })
    }

    /// The size of the file.
    pub(crate) fn bytes(&self) -> Result<u64, Fault> {
        Ok(self.file.metadata().map_err(heed::Error::Io)?.len())
    }

    pub(crate) fn known_file(&self) -> &KnownFile {
        &self.known
    }
}

fn duplicate_file(env: &Env) -> Result<fs::File, Fault> {
    let fault = |error| errors::lmdb_fault("open", &env.path().join(DATA), error);
    env.try_clone_inner_file().map_err(fault)
}

/// Tells the kernel how the pages at these addresses will be read. A refusal costs only time.
#[expect(unsafe_code, reason = "heed has no call for this")]
fn advise(addresses: std::ops::Range<usize>, advice: rustix::mm::Advice) {
    let start = std::ptr::without_provenance_mut(addresses.start);
    // SAFETY: `ReadAhead` gives only advice on read-ahead, which changes no content of any map.
    _ = unsafe { rustix::mm::madvise(start, addresses.len(), advice) };
}

/// Opens the environment in `dir`, and creates it if there is none.
pub(crate) fn open(dir: &Path, options: Options) -> Result<Env, Fault> {
    let version = heed::lmdb_version();
    if (version.major, version.minor, version.patch) != LMDB_VERSION {
        return Err(Fault::format(format!(
            "another LMDB ({}.{}.{}) is linked into this program and replaces the bundled one, {LMDB_VERSION:?}",
            version.major, version.minor, version.patch
        )));
    }
    make_directory(dir)?;
    // A node of this process that has just shut down may still have the environment open, so wait for it to close.
    // Waiting is enough: no running node can have it open, because the node that calls `open` holds the lock of the
    // data directory.
    if !wait_until_closed(dir) {
        return Err(Fault::already_open(dir));
    }
    let file = dir.join(DATA);
    if !file.exists() && options.sync.is_durable() {
        make_empty(dir, options)?;
    } else if options.sync.is_durable() {
        sync_existing_names(dir)?;
    }
    scan_marker::check_pages(dir, &file)?;
    let env = open_mapped(dir, options)?;
    env.clear_stale_readers()?;
    // Tests without syncs and simulations open thousands of environments, and freeze no disk.
    let may_freeze = options.sync.is_durable() && !crate::util::world::is_simulated();
    if may_freeze { detach_reader_table(env) } else { Ok(env) }
}

/// Replaces LMDB's map of the reader table with a copy in memory, if the map can be found. `env`
/// must have just been opened, so that it has no clone and no transaction.
#[expect(unsafe_code, reason = "LMDB has no option for a reader table in memory")]
fn detach_reader_table(env: Env) -> Result<Env, Fault> {
    use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous};
    // A reader of another process, such as `mdb_copy`, relies on the shared table.
    if env.info().number_of_readers > 0 {
        return Ok(env);
    }
    let Some(map) = detached::find_map(&env.path().join(readers::TABLE), "rw-s")? else {
        return Ok(env);
    };
    let start = std::ptr::with_exposed_provenance_mut::<u8>(map.start);
    let mut table = vec![0; map.len()];
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the range is the whole writable map that LMDB keeps until `env` closes, and no other
    // thread can use `env` yet. The copy has the same address, length and content, so LMDB's
    // pointers and unlocked mutexes stay valid, and LMDB's `munmap` frees the copy.
    let replaced = unsafe {
        start.copy_to_nonoverlapping(table.as_mut_ptr(), table.len());
        start.add(detached::FORMAT_AT).cast::<[u8; 4]>().write_volatile(detached::MARK);
        mmap_anonymous(start.cast(), table.len(), access, MapFlags::PRIVATE | MapFlags::FIXED)
            .map(|copy| copy.cast::<u8>().copy_from_nonoverlapping(table.as_ptr(), table.len()))
    };
    if let Err(error) = replaced {
        // The kernel may have removed the old map, so LMDB must not use or unmap that range again.
        let leaked = std::mem::ManuallyDrop::new(env);
        return Err(cannot("map the reader table of", leaked.path())(error.into()));
    }
    Ok(env)
}

/// Creates an empty environment in a temporary directory, and moves the complete file to `dir`. If LMDB created the
/// file in place, a loss of power could leave an incomplete file, which the next start could not tell from a damaged
/// file that held data.
fn make_empty(dir: &Path, options: Options) -> Result<(), Fault> {
    let draft = dir.join(DRAFT);
    let fault = cannot("make", &draft);
    // Remove the incomplete draft that an earlier, interrupted attempt may have left.
    remove_if_there(&draft).map_err(fault)?;
    modes::private_directory().create(&draft).map_err(fault)?;
    // The temporary environment has no readers, so the smallest reader table is enough.
    let env = open_mapped(&draft, Options { readers: 1, ..options })?;
    force_sync(&env)?;
    if !close(env, tuning().lmdb_close_timeout) {
        return Err(Fault::already_open(&draft));
    }
    failpoint(Failpoint::EnvDrafted);
    fs::rename(draft.join(DATA), dir.join(DATA)).map_err(fault)?;
    failpoint(Failpoint::EnvRenamed);
    remove_if_there(&draft).map_err(fault)?;
    sync_directory(dir)
}

fn remove_if_there(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Removes an environment's directory. If that fails (e.g. no free file descriptor), deletes its files by name.
pub(crate) fn remove(dir: &Path) -> io::Result<()> {
    fs::remove_dir_all(dir).or_else(|error| {
        let remove_by_names = |dir: &Path| {
            for name in [DATA, readers::TABLE, scan_marker::WALK] {
                let _ = fs::remove_file(dir.join(name));
            }
            fs::remove_dir(dir)
        };
        let _ = remove_by_names(&dir.join(DRAFT));
        remove_by_names(dir).map_err(|_| error)
    })
}

/// Opens an environment. If the process has too little address space, the map is smaller than `options.map_bytes`.
fn open_mapped(dir: &Path, options: Options) -> Result<Env, Fault> {
    readers::reserve(dir, options.readers)?;
    let file = dir.join(DATA);
    let in_file = fs::metadata(&file).map_or(0, |found| found.len());
    let mut map_bytes = files::map_within(&file, in_file, options.map_bytes)?;
    loop {
        match open_once(dir, Options { map_bytes, ..options }) {
            // The process has too little address space for the map, as may happen in a container or on a 32-bit system.
            // Retry with half the size.
            Err(heed::Error::Io(error))
                if error.kind() == io::ErrorKind::OutOfMemory && map_bytes > 64 << 20 =>
            {
                // Round down, so that the size stays a multiple of every page size.
                map_bytes = map_bytes / 2 / MAP_STEP * MAP_STEP;
            }
            Err(heed::Error::EnvAlreadyOpened) => return Err(Fault::already_open(dir)),
            Err(heed::Error::Mdb(heed::MdbError::VersionMismatch)) if detached::is_marked(dir) => {
                return Err(Fault::already_open(dir));
            }
            Err(error) => return Err(errors::open_fault(&file, error)),
            Ok(env) => {
                return match close_on_exec(&env) {
                    Err(fault) if lacks_descriptors(&fault) => Err(fault),
                    // Ignore other failures to set close-on-exec: the system may have no `/dev/fd`.
                    Ok(()) | Err(_) => Ok(env),
                };
            }
        }
    }
}

/// Waits until this process has no environment open in `dir`. Returns false if the time limit passes first.
fn wait_until_closed(dir: &Path) -> bool {
    closing_event(dir).is_none_or(|closing| closing.wait_timeout(tuning().lmdb_close_timeout))
}

/// The event that fires when the environment in `dir` closes; `None` if this process has none open there.
fn closing_event(dir: &Path) -> Option<heed::EnvClosingEvent> {
    // heed registers environments by their canonical path.
    dir.canonicalize().ok().and_then(heed::env_closing_event)
}

/// Returns when all commits are on the disk.
pub(crate) fn force_sync(env: &Env) -> Result<(), Fault> {
    if crate::util::world::skips_syncs() { Ok(()) } else { env.force_sync().map_err(failed(env)) }
}

/// Whether the environment has any table. All tables are created in one transaction. So if this returns true and a
/// table is missing, the file is damaged, and the caller must not create that table again.
pub(crate) fn has_tables(env: &Env) -> bool {
    env.unnamed_database_stat().entries > 0
}

#[expect(unsafe_code, reason = "the head of this file lists the conditions and how they are met")]
fn open_once(dir: &Path, options: Options) -> heed::Result<Env> {
    let mut open = EnvOpenOptions::new().read_txn_without_tls();
    open.map_size(options.map_bytes).max_dbs(options.tables).max_readers(options.readers);
    match options.sync {
        // SAFETY: with this flag only a loss of power can damage the file, and a test group's files end with its test.
        _ if crate::util::world::skips_syncs() => unsafe {
            open.flags(EnvFlags::NO_SYNC);
        },
        // SAFETY: with this flag a loss of power undoes at most the last commit, which the caller has accepted.
        Sync::LastCommitMayBeLost => unsafe {
            open.flags(EnvFlags::NO_META_SYNC);
        },
        // SAFETY: with this flag only a loss of power can damage the file, and tests and benchmarks never lose power.
        #[cfg(any(test, feature = "bench"))]
        Sync::Never => unsafe {
            open.flags(EnvFlags::NO_SYNC);
        },
    }
    // SAFETY: the three conditions at the head of this file hold.
    unsafe { open.open(dir) }
}

/// Sets the close-on-exec flag of LMDB's data file. Otherwise child processes would inherit the open file, and its disk
/// space would stay in use after the file is removed.
///
/// LMDB sets the flag on its other files, but not on the data file. heed does not expose the data file's descriptor, so
/// this function searches `/dev/fd` for the descriptor with the same inode. A child process that starts between LMDB's
/// `open` and this call still inherits the descriptor.
#[expect(unsafe_code, reason = "a descriptor can only be borrowed by its number")]
fn close_on_exec(env: &Env) -> Result<(), Fault> {
    // Skip the search in a simulation, which starts no child processes and opens thousands of environments.
    if crate::util::world::is_simulated() {
        return Ok(());
    }
    let identity = |found: fs::Metadata| (found.dev(), found.ino());
    let data = duplicate_file(env)?.metadata().ok().map(identity);
    let is_data = |path| data.is_some() && fs::metadata(path).ok().map(identity) == data;
    let open = fs::read_dir("/dev/fd").map_err(cannot("open", env.path()))?.flatten();
    for entry in open.filter(|entry| is_data(entry.path())) {
        let Some(Ok(number)) = entry.file_name().to_str().map(str::parse) else { continue };
        // SAFETY: the descriptor belongs to LMDB, which keeps it open as long as `env` lives.
        let descriptor = unsafe { BorrowedFd::borrow_raw(number) };
        let _ = fcntl_setfd(descriptor, FdFlags::CLOEXEC);
    }
    Ok(())
}

/// The id of this process, without a system call on each use. The id is cached on a page that the kernel clears in a
/// forked child, so the child does not see its parent's id.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "only a raw mapping can be cleared on fork")]
pub(crate) fn process_id() -> u32 {
    use rustix::mm::{Advice, MapFlags, ProtFlags, madvise, mmap_anonymous};
    use std::sync::atomic::{AtomicU32, Ordering};
    const LENGTH: usize = 4096;
    static PAGE: OnceLock<Option<&'static AtomicU32>> = OnceLock::new();
    let page = PAGE.get_or_init(|| {
        let (access, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE);
        // SAFETY: the mapping is new and replaces none. It is aligned, zeros are a valid `AtomicU32`, and it is never
        // unmapped.
        unsafe {
            let page = mmap_anonymous(std::ptr::null_mut(), LENGTH, access, flags).ok()?;
            madvise(page, LENGTH, Advice::LinuxWipeOnFork).ok()?;
            page.cast::<AtomicU32>().as_ref()
        }
    });
    let Some(page) = page else { return std::process::id() };
    match page.load(Ordering::Relaxed) {
        0 => {
            let id = std::process::id();
            page.store(id, Ordering::Relaxed);
            id
        }
        id => id,
    }
}

#[cfg(not(target_os = "linux"))]
pub(crate) fn process_id() -> u32 {
    std::process::id()
}

/// Copies the file of an environment into `dir`. No write transaction may run meanwhile. On a copy-on-write file
/// system the copy may share the blocks of the original, and then takes almost no time or space.
pub(crate) fn copy_file(env: &Env, dir: &Path) -> Result<(), Fault> {
    make_directory(dir)?;
    let copy = dir.join(DATA);
    fs::copy(env.path().join(DATA), &copy).map(drop).map_err(cannot("copy the state to", &copy))
}

/// Whether no environment is open in `dir`, in this process.
pub(crate) fn is_closed(dir: &Path) -> bool {
    closing_event(dir).is_none()
}

/// Waits until all clones of the environment and all read transactions are dropped, so that the directory can be opened
/// again. Returns whether that happened within `limit`.
pub(crate) fn close(env: Env, limit: Duration) -> bool {
    env.prepare_for_closing().wait_timeout(limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: Options =
        Options { map_bytes: 16 << 20, tables: 1, readers: 8, sync: Sync::LastCommitMayBeLost };

    #[test]
    fn opening_an_environment_twice_fails_with_an_error_that_names_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), SMALL).unwrap();
        let text = open(dir.path(), SMALL).unwrap_err().to_string();
        assert!(text.contains(&*dir.path().to_string_lossy()), "{text}");
        assert!(close(first, Duration::from_secs(5)));
        open(dir.path(), SMALL).unwrap();
    }
}
