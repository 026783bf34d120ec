//! Limits the memory of the large answers of all connections of a server together.

use crate::errors::too_many_requests;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tonic::Status;

/// Holds the largest range, with some room for other answers.
pub(crate) const ANSWER_MEMORY: usize = 544 << 20;
/// Smaller answers are never refused, so that a full server still serves locks and leases.
pub(crate) const UNCOUNTED_BYTES: usize = 16 << 10;

/// A part of a server's memory for answers. Dropping it frees that part.
#[derive(Debug)]
pub(crate) struct AnswerMemory {
    own: usize,
    /// The sum of all parts.
    all: Arc<AtomicUsize>,
    limit: usize,
}

struct HeldAnswer {
    answer: Bytes,
    _memory: AnswerMemory,
}

impl AnswerMemory {
    pub(crate) fn new(limit: usize) -> Self {
        Self { own: 0, all: Arc::default(), limit }
    }

    /// Another part of the same memory. It may exceed the limit, as the answer to a write has to.
    pub(crate) fn part(&self, bytes: usize) -> Self {
        self.all.fetch_add(bytes, Ordering::Relaxed);
        Self { own: bytes, all: Arc::clone(&self.all), limit: self.limit }
    }

    /// Enlarges this part, and fails if all parts then exceed the limit.
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), Status> {
        self.own += bytes;
        let all = self.all.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if self.own < UNCOUNTED_BYTES || all <= self.limit {
            return Ok(());
        }
        if self.own < self.limit / 2 {
            return Err(too_many_requests());
        }
        Err(Status::resource_exhausted(format!(
            "quorate: the answer does not fit into the server's {} MiB for answers: read the range \
             in key order, with a limit, or raise --answer-memory-bytes",
            self.limit >> 20
        )))
    }

    /// Counts `answer` until the HTTP server has sent and dropped it.
    pub(crate) fn hold(&self, answer: Bytes) -> Bytes {
        if answer.len() < UNCOUNTED_BYTES {
            return answer;
        }
        Bytes::from_owner(HeldAnswer { _memory: self.part(answer.len()), answer })
    }
}

impl Drop for AnswerMemory {
    fn drop(&mut self) {
        self.all.fetch_sub(self.own, Ordering::Relaxed);
    }
}

impl AsRef<[u8]> for HeldAnswer {
    fn as_ref(&self) -> &[u8] {
        &self.answer
    }
}
