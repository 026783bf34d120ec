//! Reusable buffers, so that encoding a table row, a batch of log entries or the input of a hash allocates nothing.

use std::cell::Cell;

/// A buffer with a larger capacity is freed after use, so that one large value does not keep its memory.
const KEPT_BYTES_MAX: usize = 512 << 10;

thread_local! {
    static SCRATCH: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Calls `work` with an empty thread-local buffer. Calls can be nested; the inner call then gets a new buffer.
#[inline]
pub(crate) fn with_scratch<T>(work: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    // `try_with` fails only while the thread is exiting. A new buffer is used then.
    let mut buffer = SCRATCH.try_with(Cell::take).unwrap_or_default();
    let result = work(&mut buffer);
    if buffer.capacity() <= KEPT_BYTES_MAX {
        buffer.clear();
        let _ = SCRATCH.try_with(|scratch| scratch.set(buffer));
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scratch_buffer_is_reused_only_if_it_is_within_the_size_limit() {
        for (bytes, is_kept) in [(1000, true), (KEPT_BYTES_MAX + 1, false)] {
            with_scratch(|buffer| buffer.resize(bytes, 1));
            let (length, capacity) = with_scratch(|buffer| (buffer.len(), buffer.capacity()));
            assert_eq!((length, capacity >= bytes), (0, is_kept));
        }
    }
}
