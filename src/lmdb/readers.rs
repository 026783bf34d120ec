//! Allocates disk space for LMDB's reader table, the file `lock.mdb`, before LMDB opens it.
//!
//! LMDB maps this file writable, and creates it sparse: it sets the length and writes nothing. The first reader that
//! uses a new page of the table then needs disk space. If the disk is full, the kernel kills the process with SIGBUS.
//! So [`reserve`] writes the whole file first. If the existing file is long enough, LMDB uses it without resizing it,
//! and allows as many readers as fit into it.
//!
//! ```text
//! lock.mdb    head: locks, number of readers ++ one slot of 64 bytes for each reader
//! ```
//!
//! Invariants
//! - Before an environment is opened, the file is rewritten if it has *holes* (parts without disk space). A loss of
//!   power or an earlier version of quorate may have left holes.
//! - A file that is large enough and has no holes is not rewritten. A tool such as `mdb_stat` may have the file open,
//!   and a rewrite (read, then write back) could undo the tool's concurrent change of a reader slot.

use super::errors::disk_fault;
use crate::error::Fault;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;

/// The name that LMDB gives the file.
pub(super) const TABLE: &str = "lock.mdb";
const SLOT_BYTES: usize = 64;
/// The space that is reserved for the head of the file, counted in slots. The head takes three slots on Linux, and the
/// rest is a margin for other systems.
const HEAD_SLOTS: usize = 8;
/// The file size is a multiple of this, so that every page is written in full.
const STEP: usize = 4096;

/// The size, in bytes, of a `lock.mdb` file with slots for `readers` readers.
pub(super) fn table_bytes(readers: u32) -> usize {
    ((readers as usize + HEAD_SLOTS) * SLOT_BYTES).next_multiple_of(STEP)
}

/// Makes sure that no reader of the environment in `dir` needs new disk space.
///
/// This process must not have the environment open. This function opens and closes `lock.mdb`, and closing any
/// descriptor of a file releases all POSIX locks that the process holds on that file, including those of LMDB.
pub(super) fn reserve(dir: &Path, readers: u32) -> Result<(), Fault> {
    let (path, needed) = (dir.join(TABLE), table_bytes(readers));
    let write = || -> io::Result<()> {
        let mut options = File::options();
        // Only the owner may read and write the file, as when LMDB creates the file.
        options.read(true).write(true).create(true).truncate(false).mode(0o600);
        let mut file = options.open(&path)?;
        if is_allocated(&file, needed as u64)? {
            return Ok(());
        }
        let mut table = Vec::with_capacity(needed);
        file.read_to_end(&mut table)?;
        if table.is_empty() {
            overwrite_in_place(&file);
        }
        let before = table.len();
        table.resize(before.max(needed), 0);
        file.write_all_at(&table, 0).inspect_err(|_| {
            // Undo the partial write, so that the free disk space in the error message is not reduced by the bytes that
            // were just written.
            let _ = file.set_len(before as u64);
        })
    };
    let context = || format!("cannot write the {needed} bytes of {}", path.display());
    write().map_err(|error| disk_fault(context(), &path, error))
}

/// Whether a file has at least `bytes` bytes, and disk space for all of them.
fn is_allocated(file: &File, bytes: u64) -> io::Result<bool> {
    let found = file.metadata()?;
    let (len, on_disk) = (found.len(), found.blocks().saturating_mul(512));
    // Check both the block count and the holes: some file systems count more blocks than the content needs, and others
    // do not report holes.
    Ok(len >= bytes && on_disk >= len && has_no_hole(file, len))
}

#[cfg(target_os = "linux")]
fn has_no_hole(file: &File, len: u64) -> bool {
    use rustix::fs::{SeekFrom, seek};
    let hole = seek(file, SeekFrom::Hole(0));
    seek(file, SeekFrom::Start(0)).is_ok() && hole.is_ok_and(|hole| hole >= len)
}

#[cfg(not(target_os = "linux"))]
fn has_no_hole(_: &File, _: u64) -> bool {
    false
}

/// Makes Btrfs overwrite the pages of a file in place. By default it writes a changed page to a new place, which needs
/// free space. Other file systems refuse this flag, and do not need it.
#[cfg(target_os = "linux")]
fn overwrite_in_place(file: &File) {
    use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
    let _ = ioctl_getflags(file).and_then(|flags| ioctl_setflags(file, flags | IFlags::NOCOW));
}

#[cfg(not(target_os = "linux"))]
fn overwrite_in_place(_: &File) {}

#[cfg(test)]
mod tests {
    use super::super::{Options, Sync, close, open};
    use super::*;
    use std::fs;
    use std::time::Duration;

    const OPTIONS: Options =
        Options { map_bytes: 16 << 20, tables: 1, readers: 1000, sync: Sync::LastCommitMayBeLost };

    /// Opens and closes the environment; returns the number of readers that it allowed.
    fn open_and_close(dir: &Path, options: Options) -> u32 {
        let env = open(dir, options).unwrap();
        let readers = env.max_readers();
        assert!(close(env, Duration::from_secs(5)));
        readers
    }

    #[track_caller]
    fn assert_no_holes(dir: &Path, readers: u32) {
        let found = fs::metadata(dir.join(TABLE)).unwrap();
        assert!(found.len() >= table_bytes(readers) as u64, "LMDB has made it shorter");
        assert!(found.blocks() * 512 >= found.len(), "{} blocks", found.blocks());
    }

    #[test]
    fn opening_an_environment_allocates_disk_space_for_the_whole_reader_table() {
        let dir = tempfile::tempdir().unwrap();
        assert!(open_and_close(dir.path(), OPTIONS) >= OPTIONS.readers);
        assert_no_holes(dir.path(), OPTIONS.readers);
        // The table grows with the number of readers.
        let more = Options { readers: 3000, ..OPTIONS };
        assert!(open_and_close(dir.path(), more) >= more.readers);
        assert_no_holes(dir.path(), more.readers);
        // Replace the table with a sparse file, such as LMDB creates on its own.
        let table = dir.path().join(TABLE);
        fs::remove_file(&table).unwrap();
        File::create(&table).unwrap().set_len(1 << 16).unwrap();
        assert_eq!(fs::metadata(&table).unwrap().blocks(), 0, "the file is sparse");
        assert!(open_and_close(dir.path(), OPTIONS) >= OPTIONS.readers);
        assert_no_holes(dir.path(), OPTIONS.readers);
    }

    /// Another process may be changing the table, and a rewrite could undo that change.
    #[test]
    #[cfg(target_os = "linux")]
    fn a_fully_allocated_reader_table_file_is_not_rewritten() {
        let dir = tempfile::tempdir().unwrap();
        open_and_close(dir.path(), OPTIONS);
        let table = dir.path().join(TABLE);
        let changed = || fs::metadata(&table).unwrap().modified().unwrap();
        let long_ago = std::time::UNIX_EPOCH + Duration::from_secs(1);
        File::options().write(true).open(&table).unwrap().set_modified(long_ago).unwrap();
        reserve(dir.path(), OPTIONS.readers).unwrap();
        assert_eq!(changed(), long_ago);
        reserve(dir.path(), 2 * OPTIONS.readers).unwrap();
        assert!(changed() > long_ago, "it grows");
    }

    #[test]
    fn allocating_disk_space_for_the_reader_table_keeps_its_content() {
        let dir = tempfile::tempdir().unwrap();
        let table = dir.path().join(TABLE);
        fs::write(&table, [7; 5000]).unwrap();
        reserve(dir.path(), 1000).unwrap();
        let written = fs::read(&table).unwrap();
        assert_eq!(written.len(), table_bytes(1000));
        assert!(written[..5000].iter().all(|byte| *byte == 7));
        assert!(written[5000..].iter().all(|byte| *byte == 0));
    }
}
