//! Reads data from the kernel: memory and processor time of processes, and the bytes written to a disk.
//!
//! The bytes written are not those of a process. That counter counts pages when they become dirty, and counts whole
//! folios: with large folios, a page that is written repeatedly counts as many pages each time. The counter of the
//! device counts what is really written, but for all processes, so the machine should do nothing else.

use crate::store::Result;
use rustix::fs::{major, minor};
use std::fs;
use std::path::Path;

/// The memory of a process in bytes.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Memory {
    /// All memory, including pages of mapped files.
    pub(crate) resident: u64,
    /// Only the memory of the process itself: heap and stacks.
    pub(crate) anonymous: u64,
}

pub(crate) fn memory(pid: u32) -> Memory {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let kilobytes = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse::<u64>().ok()
    };
    let bytes = |name| kilobytes(name).unwrap_or(0) * 1024;
    Memory { resident: bytes("VmRSS:"), anonymous: bytes("RssAnon:") }
}

/// The number of threads of a process.
pub(crate) fn threads(pid: u32) -> u64 {
    names(format!("/proc/{pid}/task"))
}

/// The number of open files and sockets of a process.
pub(crate) fn descriptors(pid: u32) -> u64 {
    names(format!("/proc/{pid}/fd"))
}

fn names(dir: String) -> u64 {
    fs::read_dir(dir).map_or(0, |names| names.count() as u64)
}

/// The processor time of all threads of a process, in nanoseconds.
pub(crate) fn processor_ns(pid: u32) -> u64 {
    scheduler_statistic(pid, 0)
}

/// How often the threads of a process have been scheduled.
pub(crate) fn wake_ups(pid: u32) -> u64 {
    scheduler_statistic(pid, 2)
}

/// The sum of one field of `schedstat` over all threads.
fn scheduler_statistic(pid: u32, field: usize) -> u64 {
    let Ok(threads) = fs::read_dir(format!("/proc/{pid}/task")) else { return 0 };
    let of_thread = |thread: fs::DirEntry| {
        let stat = fs::read_to_string(thread.path().join("schedstat")).ok()?;
        stat.split_whitespace().nth(field)?.parse::<u64>().ok()
    };
    threads.flatten().filter_map(of_thread).sum()
}

/// The bytes written to the disk of a directory since the start of the machine, by all processes.
pub(crate) fn disk_written_bytes(dir: &Path) -> Result<u64> {
    let device = rustix::fs::stat(dir)?.st_dev;
    let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let missing =
        |error| format!("{} is not on a disk with statistics: {path}: {error}", dir.display());
    let stat = fs::read_to_string(&path).map_err(missing)?;
    sectors_written(&stat)
        .map(|sectors| sectors * 512)
        .ok_or_else(|| format!("{path} has an unknown layout").into())
}

/// The bytes that this process has read from a disk so far.
pub(crate) fn disk_read_bytes() -> Result<u64> {
    let counts = fs::read_to_string("/proc/self/io")?;
    let bytes = counts.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    Ok(bytes.ok_or("the kernel does not count the bytes read")?.parse()?)
}

/// The seventh field. Its unit is always 512 bytes.
fn sectors_written(stat: &str) -> Option<u64> {
    stat.split_whitespace().nth(6)?.parse().ok()
}

/// The TCP packets with data that all processes of this machine have sent so far.
pub(crate) fn tcp_packets() -> Option<u64> {
    let text = std::fs::read_to_string("/proc/net/netstat").ok()?;
    let mut rows = text.lines().filter(|it| it.starts_with("TcpExt:")).map(|it| it.split(' '));
    rows.next()?.zip(rows.next()?).find(|it| it.0 == "TCPOrigDataSent")?.1.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    #[test]
    fn the_sectors_written_are_the_seventh_field() {
        let stat =
            "  297290 12485 13397250 622621 4420007 140275 77454072 3293661 0 176756 4026703";
        assert_eq!(sectors_written(stat), Some(77_454_072));
        assert_eq!(sectors_written("1 2 3"), None);
    }

    #[test]
    fn synced_bytes_are_counted() {
        let dir = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let before = match disk_written_bytes(dir.path()) {
            Ok(bytes) => bytes,
            // The file system has several disks, or none.
            Err(error) => return eprintln!("not tested: {error}"),
        };
        let mut file = tempfile::tempfile_in(dir.path()).unwrap();
        file.write_all(&vec![1; 1 << 20]).unwrap();
        file.sync_all().unwrap();
        assert!(disk_written_bytes(dir.path()).unwrap() - before >= 1 << 20);
    }
}
