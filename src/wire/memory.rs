//! Limits the memory of the large messages of all clients of a server together.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// A message up to this size is handled even when memory is short. Renewals of leases are smaller.
pub(super) const SMALL_BYTES: usize = 4 * 1024;

/// A part of a server's memory for clients. Dropping it frees that part.
#[derive(Debug)]
pub(super) struct ClientMemory {
    own: usize,
    /// The sum of all parts.
    all: Arc<AtomicUsize>,
    limit: usize,
}

struct CountedMessage {
    message: Bytes,
    _memory: ClientMemory,
}

impl ClientMemory {
    pub(super) fn new(limit: usize) -> Self {
        Self { own: 0, all: Arc::default(), limit }
    }

    /// Another part of the same memory, which is empty.
    pub(super) fn part(&self) -> Self {
        Self { own: 0, all: Arc::clone(&self.all), limit: self.limit }
    }

    pub(super) fn resize(&mut self, bytes: usize) {
        let bytes = if bytes > SMALL_BYTES { bytes } else { 0 };
        if bytes != self.own {
            self.all.fetch_add(bytes.wrapping_sub(self.own), Ordering::Relaxed);
            self.own = bytes;
        }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.all.load(Ordering::Relaxed) > self.limit
    }

    /// A part for a message, unless three quarters of the memory are in use. The rest is for
    /// partly received requests, which the server can refuse only by closing their connections.
    pub(super) fn take(&self, bytes: usize) -> Option<Self> {
        let mut part = self.part();
        part.resize(bytes);
        (part.own == 0 || self.all.load(Ordering::Relaxed) <= self.limit / 4 * 3).then_some(part)
    }

    /// Like `take`. The part is freed with the returned message.
    pub(super) fn hold(&self, message: Bytes) -> Option<Bytes> {
        if message.len() <= SMALL_BYTES {
            return Some(message);
        }
        Some(Bytes::from_owner(CountedMessage { _memory: self.take(message.len())?, message }))
    }
}

impl Drop for ClientMemory {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl AsRef<[u8]> for CountedMessage {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}
