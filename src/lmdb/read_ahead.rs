//! Decides which pages of LMDB's map the kernel reads before they are needed.
//!
//! For a page that is not in memory, the kernel by default also reads its neighbours, often a
//! megabyte of them. But the pages of a table are scattered over the file. If the file exceeds the
//! memory, the neighbours are evicted before their turn, and a scan reads the file a hundred times.
//!
//! | reader | what is read ahead |
//! |---|---|
//! | a lookup, or a scan in a write | nothing, except [the pages of a long row](ReadAhead::fetch) |
//! | a scan in the background | [the pages that follow](ReadAhead::prefetcher), while its rows lie one after the other |
//! | a scan for a caller | [the region around each row](ReadAhead::for_scan), but each region of the file only once |
//!
//! If the file fits into memory, a region usually stays there after that one read. If it does not,
//! the scans of callers waste at most one read of the file, and then fetch only the pages that they need.

use rustix::mm::Advice;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// A read of fewer rows touches only a few pages, and is not worth the system calls.
pub(crate) const SCAN_ROWS_MIN: usize = 128;
/// A longer row has at least three pages, which are worth a request of their own.
const LONG_ROW_BYTES: usize = 8 << 10;
/// A disk reads through a gap of this size about as fast as it answers a further request.
const GAP_BYTES_MAX: usize = 64 << 10;
const AHEAD_BYTES_MAX: usize = 1 << 20;
/// The kernel cuts a request down to the device's limit, which is rarely below this.
const REQUEST_BYTES_MAX: usize = 128 << 10;
/// Smaller regions slow a cold scan down. With larger ones, a call that returns a thousand scattered
/// values, and so requests a thousand regions, could time out on a slow disk.
const REGION_BYTES: usize = 256 << 10;

/// The read-ahead of one environment.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    /// The addresses of the map. If they are unknown, the kernel always reads ahead.
    map: Option<Range<usize>>,
    advise: fn(Range<usize>, Advice),
    running_scans: AtomicUsize,
    /// A bit for each region of the map, which is set once the region has been requested.
    requested_regions: Box<[AtomicU64]>,
}

/// Keeps the read-ahead on until it is dropped.
pub(crate) struct RunningScan<'a>(&'a ReadAhead);

impl ReadAhead {
    pub(super) fn new(map: Option<Range<usize>>, advise: fn(Range<usize>, Advice)) -> Self {
        if let Some(map) = &map {
            advise(map.clone(), Advice::Random);
        }
        let regions = map.as_ref().map_or(0, |map| map.len().div_ceil(REGION_BYTES));
        let requested_regions = (0..regions.div_ceil(64)).map(|_| AtomicU64::new(0)).collect();
        Self { map, advise, running_scans: AtomicUsize::new(0), requested_regions }
    }

    /// Until the result is dropped, the other methods also request the region around the row that
    /// they get, on whichever thread they are called.
    pub(crate) fn for_scan(&self) -> RunningScan<'_> {
        self.running_scans.fetch_add(1, Relaxed);
        RunningScan(self)
    }

    /// Requests the region around `row`, if a scan runs and the region has never been requested.
    fn request_region(&self, row: &[u8]) {
        let address = row.as_ptr().addr();
        let Some(map) = self.map.as_ref().filter(|map| map.contains(&address)) else { return };
        if self.running_scans.load(Relaxed) == 0 {
            return;
        }
        let region = (address - map.start) / REGION_BYTES;
        let (bits, bit) = (&self.requested_regions[region / 64], 1 << (region % 64));
        // The load spares most rows a write to shared memory.
        if bits.load(Relaxed) & bit == 0 && bits.fetch_or(bit, Relaxed) & bit == 0 {
            let start = map.start + region * REGION_BYTES;
            self.request(start..start + REGION_BYTES);
        }
    }

    /// Returns a function to call with the key of each row of a read whose length is unknown. It
    /// switches the read-ahead on once the read has proved to be a scan.
    pub(crate) fn row_counter(&self) -> impl FnMut(&[u8]) {
        let (mut rows, mut scan) = (0, None);
        move |key| {
            rows += 1;
            if rows >= SCAN_ROWS_MIN {
                scan.get_or_insert_with(|| self.for_scan());
                self.request_region(key);
            }
        }
    }

    /// Returns a function to call with each row of a scan, before the row is read. While the rows
    /// follow each other in the file, it requests as much ahead of them as lies behind.
    pub(crate) fn prefetcher(&self) -> impl FnMut(&[u8]) {
        let page = rustix::param::page_size();
        let (mut run, mut requested) = (0..0, 0);
        move |row| {
            self.request_region(row);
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

    /// Makes the kernel read all pages of a row together, and during a scan also its region.
    pub(crate) fn fetch(&self, row: &[u8]) {
        self.request_region(row);
        if row.len() > LONG_ROW_BYTES {
            self.request(pages_of(row, rustix::param::page_size()));
        }
    }

    #[cfg(test)]
    pub(crate) fn has_requested_a_region(&self) -> bool {
        self.requested_regions.iter().any(|bits| bits.load(Relaxed) != 0)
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
        self.0.running_scans.fetch_sub(1, Relaxed);
    }
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    use super::super::{DataFile, Options, Sync, open};
    use super::*;
    use std::cell::RefCell;

    thread_local! {
        static REQUESTS: RefCell<Vec<Range<usize>>> = const { RefCell::new(Vec::new()) };
    }

    #[test]
    fn the_kernel_reads_nothing_ahead_by_itself() {
        let dir = tempfile::tempdir().unwrap();
        let options =
            Options { map_bytes: 16 << 20, tables: 1, readers: 8, sync: Sync::LastCommitMayBeLost };
        let env = open(dir.path(), options).unwrap();
        let file = DataFile::of(&env).unwrap();
        let _scan = file.read_ahead.for_scan();
        let maps = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let (_, own) = maps.split_once(env.path().join("data.mdb").to_str().unwrap()).unwrap();
        assert!(own.lines().find(|line| line.starts_with("VmFlags:")).unwrap().contains(" rr"));
    }

    /// The requests that `read` makes in a map of 4,096 pages, as numbers of pages.
    fn requests_of(read: impl FnOnce(&ReadAhead, &[u8])) -> Vec<Range<usize>> {
        let page = rustix::param::page_size();
        let memory = vec![0u8; 4097 * page];
        let memory = &memory[memory.as_ptr().align_offset(page)..][..4096 * page];
        let base = memory.as_ptr().addr();
        let note = |range, advice| {
            if advice == Advice::WillNeed {
                REQUESTS.with_borrow_mut(|requests| requests.push(range));
            }
        };
        read(&ReadAhead::new(Some(base..base + memory.len()), note), memory);
        let number = |address: usize| (address - base) / page;
        Vec::from_iter(REQUESTS.take().iter().map(|range| number(range.start)..number(range.end)))
    }

    #[test]
    fn the_scans_of_callers_request_the_file_once_and_lookups_request_nothing() {
        let page = rustix::param::page_size();
        let scattered = || (0..4096).map(|number| number * 1021 % 4096 * page);
        let requests = requests_of(|read_ahead, memory| {
            for _ in 0..3 {
                let _scan = read_ahead.for_scan();
                scattered().for_each(|offset| read_ahead.fetch(&memory[offset..][..3500]));
                read_ahead.fetch(b"a row of a memtable");
            }
        });
        let mut pages = Vec::from_iter(requests.into_iter().flatten());
        pages.sort_unstable();
        assert!(pages.into_iter().eq(0..4096));

        let requests = requests_of(|read_ahead, memory| {
            let mut count_row = read_ahead.row_counter();
            scattered().take(SCAN_ROWS_MIN - 1).for_each(|offset| count_row(&memory[offset..]));
            count_row(memory);
            drop(count_row);
            scattered().for_each(|offset| read_ahead.fetch(&memory[offset..][..3500]));
        });
        assert!(requests.into_iter().flatten().eq(0..REGION_BYTES / page));
    }

    /// The requests for a scan of short rows on these pages.
    fn requests_for(pages: impl Iterator<Item = usize>) -> Vec<Range<usize>> {
        requests_of(|read_ahead, memory| {
            let mut prefetch = read_ahead.prefetcher();
            for (number, offset) in pages.flat_map(|number| [(number, 900), (number, 100)]) {
                prefetch(&memory[number * rustix::param::page_size() + offset..][..50]);
            }
        })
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
