//! Finds LMDB's map of the reader table, so that a copy in memory can replace it.
//!
//! Each read transaction writes a slot of `lock.mdb` through a shared map. Once the kernel has
//! written such a page to the disk, the next write to the page waits for the file system. On a
//! frozen file system every read would block its thread, which may be the application's executor.
//! The table is in a file only for other processes, and the directory's lock keeps these out.
//!
//! Invariant: while the table is *detached* from its file, the file has a [`MARK`] in place of its
//! format. LMDB then refuses the environment to other processes, which would otherwise rely on an
//! outdated table. If no process has the environment open, LMDB of any version resets the file.

use super::errors::{cannot, lacks_descriptors};
use super::readers::TABLE;
use crate::error::Fault;
use std::fs;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The offset of LMDB's field `mtb_format` in the table.
pub(super) const FORMAT_AT: usize = 4;
pub(super) const MARK: [u8; 4] = [0xff; 4];

/// The addresses at which this process has mapped `file`, which is a canonical path, with an
/// `access` such as `rw-s`. `None` if the system does not tell, or if there is any doubt.
pub(super) fn find_map(file: &Path, access: &str) -> Result<Option<Range<usize>>, Fault> {
    match fs::read("/proc/self/maps").map_err(cannot("open", file)) {
        Ok(maps) => Ok(only_map_of(file, access, &maps)),
        Err(fault) if lacks_descriptors(&fault) => Err(fault),
        Err(_) => Ok(None),
    }
}

fn only_map_of(file: &Path, access: &str, maps: &[u8]) -> Option<Range<usize>> {
    let lines = maps.split(|byte| *byte == b'\n');
    let heads = lines.filter_map(|line| line.strip_suffix(file.as_os_str().as_bytes()));
    let mut heads = heads.filter(|head| !head.contains(&b'/'));
    // The kernel can repeat a line if other threads change their maps meanwhile.
    let head = heads.next().filter(|first| heads.all(|other| other == *first))?;
    let (range, _) = str::from_utf8(head).ok()?.split_once(&format!(" {access} 00000000 "))?;
    let (start, end) = range.split_once('-')?;
    Some(usize::from_str_radix(start, 16).ok()?..usize::from_str_radix(end, 16).ok()?)
}

/// Whether the table's file has the mark. This process must not have the environment open, because
/// closing the file releases LMDB's lock.
pub(super) fn is_marked(dir: &Path) -> bool {
    let has_mark = |table: Vec<u8>| table.get(FORMAT_AT..).is_some_and(|it| it.starts_with(&MARK));
    fs::read(dir.join(TABLE)).is_ok_and(has_mark)
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::super::{Options, Sync, open};
    use super::*;
    use crate::error::Reason;

    const OPTIONS: Options =
        Options { map_bytes: 16 << 20, tables: 1, readers: 8, sync: Sync::LastCommitMayBeLost };

    #[test]
    fn a_map_is_found_only_if_it_is_the_single_writable_map_of_the_file() {
        let find =
            |lines: &[&str]| only_map_of("/a b/t".as_ref(), "rw-s", lines.join("\n").as_bytes());
        let own = "1000-3000 rw-s 00000000 fe:00 7    /a b/t";
        let longer_path = "4000-5000 rw-s 00000000 fe:00 8    /c /a b/t";
        assert_eq!(find(&[own, own, longer_path]), Some(0x1000..0x3000));
        assert_eq!(find(&[own, "4000-5000 rw-s 00000000 fe:00 8    /a b/t"]), None);
        assert_eq!(find(&["1000-3000 r--s 00000000 fe:00 7    /a b/t"]), None);
        assert_eq!(find(&["1000-3000 rw-s 00000000 fe:00 7    /a b/t (deleted)"]), None);
    }

    #[test]
    fn a_read_transaction_does_not_write_to_the_file_of_the_reader_table() {
        let dir = tempfile::tempdir().unwrap();
        for _ in 0..2 {
            let env = open(dir.path(), OPTIONS).unwrap();
            let before = fs::read(dir.path().join(TABLE)).unwrap();
            let _txn = env.read_txn().unwrap();
            assert_eq!(env.info().number_of_readers, 1);
            assert!(fs::read(dir.path().join(TABLE)).unwrap() == before);
        }
    }

    #[test]
    fn another_process_cannot_open_an_environment_with_a_detached_table() {
        const DIRECTORY: &str = "QUORATE_TEST_DETACHED";
        if let Some(dir) = std::env::var_os(DIRECTORY) {
            let fault = open(dir.as_ref(), OPTIONS).unwrap_err();
            return assert!(matches!(fault.reason(), Reason::AlreadyOpen { .. }), "{fault}");
        }
        let dir = tempfile::tempdir().unwrap();
        let _env = open(dir.path(), OPTIONS).unwrap();
        let mut other = std::process::Command::new(std::env::current_exe().unwrap());
        other.arg("another_process_cannot_open_an_environment").env(DIRECTORY, dir.path());
        let output = String::from_utf8(other.output().unwrap().stdout).unwrap();
        assert!(output.contains("1 passed"), "{output}");
    }
}
