//! Decides which pages of LMDB's map the kernel reads before they are needed.
//!
//! For a page that is not in memory, the kernel by default also reads its neighbours, often a
//! megabyte of them. But the pages of a table are scattered over the file. If the file exceeds the
//! memory, the neighbours are evicted before their turn, and a scan reads the file a hundred times.
//!
//! | reader | what is read ahead |
//! |---|---|
//! | a lookup | nothing, except [the pages of a long row](ReadAhead::fetch) |
//! | a scan in the background | [the pages that follow](ReadAhead::prefetcher), while its rows lie one after the other |
//! | a scan for a caller | [all neighbours](ReadAhead::for_scan), until the file has proved too large for that |

use crate::util::poison::IgnorePoison;
use rustix::mm::Advice;
use std::ops::Range;
use std::sync::{Arc, Mutex};

/// A read of fewer rows touches only a few pages, and is not worth the system calls.
pub(crate) const SCAN_ROWS_MIN: usize = 128;
/// A longer row has at least three pages, which are worth a request of their own.
const LONG_ROW_BYTES: usize = 8 << 10;
/// A disk reads through a gap of this size about as fast as it answers a further request.
const GAP_BYTES_MAX: usize = 64 << 10;
const AHEAD_BYTES_MAX: usize = 1 << 20;
/// The kernel cuts a request down to the device's limit, which is rarely below this.
const REQUEST_BYTES_MAX: usize = 128 << 10;

/// The read-ahead of one environment.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    /// The addresses of the map. If they are unknown, the kernel always reads ahead.
    map: Option<Range<usize>>,
    file: Arc<std::fs::File>,
    advise: fn(Range<usize>, Advice),
    /// The bytes that this process has read from disks so far.
    disk_reads: fn() -> u64,
    scans: Mutex<CallerScans>,
}

#[derive(Debug, Default)]
struct CallerScans {
    running: usize,
    /// Set while the kernel reads ahead: the last value of [`ReadAhead::disk_reads`].
    reading_since: Option<u64>,
    /// What the process has read from disks while the kernel read ahead.
    read_bytes: u64,
}

/// Keeps the read-ahead on until it is dropped.
pub(crate) struct RunningScan<'a>(&'a ReadAhead);

impl ReadAhead {
    pub(super) fn new(
        map: Option<Range<usize>>,
        file: Arc<std::fs::File>,
        advise: fn(Range<usize>, Advice),
        disk_reads: fn() -> u64,
    ) -> Self {
        let read_ahead = Self { map, file, advise, disk_reads, scans: Mutex::default() };
        read_ahead.set(Advice::Random);
        read_ahead
    }

    fn set(&self, advice: Advice) {
        if let Some(map) = &self.map {
            (self.advise)(map.clone(), advice);
        }
    }

    /// Switches the kernel's read-ahead on for the whole map, including the lookups of other threads.
    pub(crate) fn for_scan(&self) -> RunningScan<'_> {
        let mut scans = self.scans.lock().ignore_poison();
        scans.running += 1;
        if self.map.is_some() && scans.reading_since.is_none() && !self.is_wasteful(&scans) {
            scans.reading_since = Some((self.disk_reads)());
            self.set(Advice::Normal);
        }
        RunningScan(self)
    }

    /// No page of a file that fits into memory is read twice. The factor allows for one eviction of
    /// the whole file, and for other reads of the process.
    fn is_wasteful(&self, scans: &CallerScans) -> bool {
        scans.read_bytes > 0
            && self.file.metadata().is_ok_and(|file| scans.read_bytes / 3 > file.len())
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

    /// Returns a function to call with each row of a scan, before the row is read. While the rows
    /// follow each other in the file, it requests as much ahead of them as lies behind.
    pub(crate) fn prefetcher(&self) -> impl FnMut(&[u8]) {
        let page = rustix::param::page_size();
        let (mut run, mut requested) = (0..0, 0);
        move |row| {
            let Range { start, end } = pages_of(row, page);
            if start < run.start || start > run.end + GAP_BYTES_MAX {
                // A single page needs no request: the first access reads it.
                (run, requested) = (start..end, start + page);
            }
            run.end = run.end.max(end);
            let ahead = (start - run.start).min(AHEAD_BYTES_MAX);
            if requested < run.end + ahead / 2 {
                self.request(requested.max(start)..run.end + ahead);
                requested = run.end + ahead;
            }
        }
    }

    /// Makes the kernel read all pages of a row together, and not one after the other.
    pub(crate) fn fetch(&self, row: &[u8]) {
        if row.len() > LONG_ROW_BYTES {
            self.request(pages_of(row, rustix::param::page_size()));
        }
    }

    fn request(&self, pages: Range<usize>) {
        let Some(map) = self.map.as_ref().filter(|map| map.contains(&pages.start)) else { return };
        let end = pages.end.min(map.end);
        for start in (pages.start..end).step_by(REQUEST_BYTES_MAX) {
            (self.advise)(start..end.min(start + REQUEST_BYTES_MAX), Advice::WillNeed);
        }
    }
}

/// The addresses of the pages that hold `row`.
fn pages_of(row: &[u8], page: usize) -> Range<usize> {
    let (start, mask) = (row.as_ptr().addr(), page - 1);
    start & !mask..(start + row.len() + mask) & !mask
}

impl Drop for RunningScan<'_> {
    fn drop(&mut self) {
        let mut scans = self.0.scans.lock().ignore_poison();
        scans.running -= 1;
        let Some(since) = scans.reading_since else { return };
        let now = (self.0.disk_reads)();
        scans.read_bytes += now.saturating_sub(since);
        scans.reading_since = Some(now);
        // Scans that overlap may never all have ended.
        if scans.running == 0 || self.0.is_wasteful(&scans) {
            scans.reading_since = None;
            self.0.set(Advice::Random);
        }
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::super::{DataFile, Options, Sync, open};
    use super::*;
    use std::cell::{Cell, RefCell};

    thread_local! {
        static DISK_READS: Cell<u64> = const { Cell::new(0) };
        static REQUESTS: RefCell<Vec<Range<usize>>> = const { RefCell::new(Vec::new()) };
    }

    #[test]
    fn the_kernel_reads_ahead_only_while_a_scan_runs_and_the_file_fits_into_memory() {
        let dir = tempfile::tempdir().unwrap();
        let options =
            Options { map_bytes: 16 << 20, tables: 1, readers: 8, sync: Sync::LastCommitMayBeLost };
        let env = open(dir.path(), options).unwrap();
        let mut file = DataFile::of(&env).unwrap();
        file.read_ahead.disk_reads = || DISK_READS.get();
        let reads_ahead = || {
            let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
            let (_, own) = maps.split_once(env.path().join("data.mdb").to_str().unwrap()).unwrap();
            !own.lines().find(|line| line.starts_with("VmFlags:")).unwrap().contains(" rr")
        };
        let read_files = |count| DISK_READS.update(|bytes| bytes + count * file.bytes().unwrap());
        let mut count_row = file.read_ahead.row_counter();
        (1..SCAN_ROWS_MIN).for_each(|_| count_row());
        assert!(!reads_ahead());
        count_row();
        read_files(1);
        drop(file.read_ahead.for_scan());
        assert!(reads_ahead());
        drop(count_row);
        assert!(!reads_ahead());

        read_files(10);
        let long_scan = file.read_ahead.for_scan();
        drop(file.read_ahead.for_scan());
        assert!(reads_ahead(), "reads between the scans do not count");
        read_files(3);
        drop(file.read_ahead.for_scan());
        assert!(!reads_ahead());
        drop(long_scan);
        let _scan = file.read_ahead.for_scan();
        assert!(!reads_ahead());
    }

    /// The requests for a scan of short rows on these pages, as numbers of pages.
    fn requests_for(pages: impl Iterator<Item = usize>) -> Vec<Range<usize>> {
        let (memory, page) =
            (vec![0u8; 4097 * rustix::param::page_size()], rustix::param::page_size());
        let memory = &memory[memory.as_ptr().align_offset(page)..];
        let base = memory.as_ptr().addr();
        let note = |range, advice| {
            if advice == Advice::WillNeed {
                REQUESTS.with_borrow_mut(|requests| requests.push(range));
            }
        };
        let file = Arc::new(tempfile::tempfile().unwrap());
        let read_ahead = ReadAhead::new(Some(base..base + 4096 * page), file, note, || 0);
        let mut prefetch = read_ahead.prefetcher();
        for (number, offset) in pages.flat_map(|number| [(number, 900), (number, 100)]) {
            prefetch(&memory[number * page + offset..][..50]);
        }
        let number = |address: usize| (address - base) / page;
        Vec::from_iter(REQUESTS.take().iter().map(|it| number(it.start)..number(it.end)))
    }

    #[test]
    fn a_scan_requests_pages_that_follow_each_other_once_and_scattered_pages_not_at_all() {
        let requests = requests_for(0..4096);
        assert!(requests.len() < 4096 * rustix::param::page_size() / (64 << 10));
        assert!(requests.into_iter().flatten().eq(1..4096));
        assert_eq!(requests_for((0..4096).map(|number| number * 1021 % 4096)), []);
        let pairs = requests_for((0..40).flat_map(|number| [number * 100, number * 100 + 1]));
        assert_eq!(pairs.into_iter().flatten().count(), 80);
    }
}
