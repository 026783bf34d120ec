//! Counts the allocations of this process.
//!
//! The allocator is the system's. It counts only while a row asks for that, because all threads share the counters,
//! which would slow the other rows down. Memory that LMDB takes with `malloc` is not counted.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::Relaxed};

#[global_allocator]
static ALLOCATOR: Counting = Counting;

static IS_COUNTING: AtomicBool = AtomicBool::new(false);
static CALLS: AtomicU64 = AtomicU64::new(0);
static BYTES: AtomicU64 = AtomicU64::new(0);
static LIVE_BYTES: AtomicI64 = AtomicI64::new(0);

/// Starts or stops counting. Returns the number of allocations since the last call, and their bytes. A reallocation
/// counts as an allocation, with the bytes by which it grows.
pub(crate) fn switch(on: bool) -> (u64, u64) {
    IS_COUNTING.store(on, Relaxed);
    (CALLS.swap(0, Relaxed), BYTES.swap(0, Relaxed))
}

/// The bytes that were allocated while counting, less those that were freed while counting.
pub(crate) fn live_bytes() -> i64 {
    LIVE_BYTES.load(Relaxed)
}

/// Counts a block whose size changes. A size of 0 means that the block does not exist.
fn count(before: usize, after: usize) {
    if IS_COUNTING.load(Relaxed) {
        CALLS.fetch_add(u64::from(after > 0), Relaxed);
        BYTES.fetch_add(after.saturating_sub(before) as u64, Relaxed);
        LIVE_BYTES.fetch_add(after as i64 - before as i64, Relaxed);
    }
}

struct Counting;

// SAFETY: each method passes its arguments to the system's allocator unchanged, and `count` does not allocate.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(0, layout.size());
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, memory: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(layout.size(), size);
        unsafe { System.realloc(memory, layout, size) }
    }

    unsafe fn dealloc(&self, memory: *mut u8, layout: Layout) {
        count(layout.size(), 0);
        unsafe { System.dealloc(memory, layout) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::hint::black_box;

    /// Other tests allocate at the same time, so the counts have only lower bounds.
    #[test]
    fn allocations_and_growth_are_counted_only_while_the_switch_is_on() {
        const LARGE: usize = 1 << 28;
        drop(black_box(Vec::<u8>::with_capacity(LARGE)));
        assert_eq!(switch(true), (0, 0));
        let mut bytes = black_box(Vec::<u8>::with_capacity(LARGE));
        bytes.reserve_exact(2 * LARGE);
        drop(black_box(bytes));
        let (calls, bytes) = switch(false);
        assert!(calls >= 2 && (2..3).contains(&(bytes / LARGE as u64)), "{calls}, {bytes}");
    }
}
