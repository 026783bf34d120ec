//! The buffers for the requests that one connection receives.
//!
//! Log entries and memtables are slices of the requests that have brought the writes. A member drops them in bursts,
//! after each flush of its state, and the next requests use the same buffers again.

use crate::codec::pool::Pool;
use bytes::Bytes;
use std::time::Duration;
use tokio::time::Instant;

/// A smaller request is not pooled: the allocator is as fast for it.
const POOLED_BYTES_MIN: usize = 2 << 10;
/// The most memory in spare buffers: about the requests behind a memtable of 8 MiB, which are dropped together.
const SPARE_BYTES_MAX: usize = 4 << 20;
/// How often a connection frees its spare buffers. After a silence of this length it drops the whole pool.
pub(super) const SPARE_TIME: Duration = Duration::from_secs(2);

/// A pool, and the time at which its spare buffers were last freed. `None` until a request needs the pool.
#[derive(Debug, Default)]
pub(super) struct RequestBuffers(Option<(Pool<u8>, Instant)>);

impl RequestBuffers {
    /// Frees the spare buffers, unless that was done less than [`SPARE_TIME`] before `now`.
    pub(super) fn free_spares_if_due(&mut self, now: Instant) {
        if let Some((pool, freed)) = &mut self.0
            && now >= *freed + SPARE_TIME
        {
            pool.keep_spares(false);
            pool.keep_spares(true);
            *freed = now;
        }
    }

    /// Copies the payload of a request into a buffer of its own.
    pub(super) fn copy(&mut self, payload: &[u8]) -> Bytes {
        if payload.len() < POOLED_BYTES_MIN {
            return Bytes::copy_from_slice(payload);
        }
        let (pool, _) = self.0.get_or_insert_with(|| (Pool::new(SPARE_BYTES_MAX), Instant::now()));
        let mut buffer = pool.take(payload.len());
        buffer.extend_from_slice(payload);
        Bytes::from_owner(buffer)
    }

    pub(super) fn has_pool(&self) -> bool {
        self.0.is_some()
    }

    /// The memory of the spare buffers.
    #[cfg(test)]
    pub(super) fn spare_bytes(&self) -> usize {
        self.0.as_ref().map_or(0, |(pool, _)| pool.spare_bytes())
    }
}
