//! Switches the kernel's read-ahead for LMDB's map on while a scan runs, and off otherwise.
//!
//! For a page that is not in memory, the kernel by default also reads its neighbours, often a
//! megabyte of them. A lookup has no use for these, and under a memory limit they evict useful pages.
//! A scan does need them, and would otherwise wait for the disk at each page.
//!
//! The pages of a table are scattered over the file, so a scan cannot name the range that it needs.
//! The setting therefore applies to the whole map, including the lookups of other threads meanwhile.

use crate::util::poison::IgnorePoison;
use rustix::mm::Advice;
use std::ops::Range;
use std::sync::Mutex;

/// A read of fewer rows touches only a few pages, and is not worth two system calls.
pub(crate) const SCAN_ROWS_MIN: usize = 128;
/// A longer row has at least three pages, which are worth a request of their own.
const LONG_ROW_BYTES: usize = 8 << 10;

/// The read-ahead of one environment.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    /// The addresses of the map. If they are unknown, the kernel always reads ahead.
    map: Option<Range<usize>>,
    advise: fn(Range<usize>, Advice),
    scans: Mutex<usize>,
}

/// Keeps the read-ahead on until it is dropped.
pub(crate) struct RunningScan<'a>(&'a ReadAhead);

impl ReadAhead {
    pub(super) fn new(map: Option<Range<usize>>, advise: fn(Range<usize>, Advice)) -> Self {
        let read_ahead = Self { map, advise, scans: Mutex::new(0) };
        read_ahead.set(Advice::Random);
        read_ahead
    }

    fn set(&self, advice: Advice) {
        if let Some(map) = &self.map {
            (self.advise)(map.clone(), advice);
        }
    }

    pub(crate) fn for_scan(&self) -> RunningScan<'_> {
        let mut scans = self.scans.lock().ignore_poison();
        if *scans == 0 {
            self.set(Advice::Normal);
        }
        *scans += 1;
        RunningScan(self)
    }

    /// Returns a function to call for each row of a read whose length is unknown. It switches the
    /// read-ahead on once the read has proved to be a scan.
    pub(crate) fn row_counter(&self) -> impl FnMut() {
        let (mut rows, mut scan) = (0, None);
        move || {
            rows += 1;
            if rows >= SCAN_ROWS_MIN {
                scan.get_or_insert_with(|| self.for_scan());
            }
        }
    }

    /// Makes the kernel read all pages of a row together, and not one after the other.
    pub(crate) fn fetch(&self, row: &[u8]) {
        if row.len() > LONG_ROW_BYTES && self.map.is_some() {
            let (start, page) = (row.as_ptr().addr(), rustix::param::page_size());
            (self.advise)(start / page * page..start + row.len(), Advice::WillNeed);
        }
    }
}

impl Drop for RunningScan<'_> {
    fn drop(&mut self) {
        let mut scans = self.0.scans.lock().ignore_poison();
        *scans -= 1;
        if *scans == 0 {
            self.0.set(Advice::Random);
        }
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::super::{DataFile, Options, Sync, open};
    use super::*;

    #[test]
    fn the_kernel_reads_ahead_only_while_a_scan_runs() {
        let dir = tempfile::tempdir().unwrap();
        let options =
            Options { map_bytes: 16 << 20, tables: 1, readers: 8, sync: Sync::LastCommitMayBeLost };
        let env = open(dir.path(), options).unwrap();
        let file = DataFile::of(&env).unwrap();
        let reads_ahead = || {
            let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
            let (_, own) = maps.split_once(env.path().join("data.mdb").to_str().unwrap()).unwrap();
            !own.lines().find(|line| line.starts_with("VmFlags:")).unwrap().contains(" rr")
        };
        let mut count_row = file.read_ahead.row_counter();
        (1..SCAN_ROWS_MIN).for_each(|_| count_row());
        assert!(!reads_ahead());
        count_row();
        drop(file.read_ahead.for_scan());
        assert!(reads_ahead());
        drop(count_row);
        assert!(!reads_ahead());
    }
}
