//! Backpressure: limits the bytes of the writes that a member handles at once, whether it leads or forwards them.

use crate::error::{Error, Reason};
use crate::raft::Payload;
use crate::util::erased::run_as_task;
use futures::future::BoxFuture;
use std::panic::resume_unwind;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

/// The capacity of [`Admission`]: the total size of the writes that may run at once, in kilobytes.
const ADMISSION_UNITS: u32 = 64 << 10;

/// Limits the total size of the writes that a member handles at once. Each running write takes part of this capacity.
///
/// ```text
/// write ─┬─ more than half of the limit is free ─▶ runs as part of its caller's future
///        └─ less ─▶ waits for free capacity, and runs, in a task of its own
/// ```
///
/// Invariant: callers that stop polling their futures can block at most about half of the capacity. A write in a future
/// that is not polled never releases its capacity, so further writes get tasks of their own, which complete without
/// their callers.
#[derive(Debug)]
pub(crate) struct Admission(Semaphore);

impl Admission {
    pub(crate) fn new() -> Self {
        Self(Semaphore::new(ADMISSION_UNITS as usize))
    }

    /// Reserves capacity for a write without waiting. Returns `None` unless more than half of the capacity is free.
    pub(crate) fn at_once(&self, payloads: &[Payload]) -> Option<SemaphorePermit<'_>> {
        let is_quiet = self.0.available_permits() > ADMISSION_UNITS as usize / 2;
        is_quiet.then(|| self.0.try_acquire_many(units(payloads)).ok()).flatten()
    }

    /// Waits for free capacity, and admits a write. On an error, the write had no effect. Call this only [in a
    /// task](run_in_task): the semaphore assigns capacity even to a waiting future that is no longer polled, and other
    /// writes could not use that capacity.
    pub(crate) async fn wait(
        &self,
        payloads: &[Payload],
        deadline: Instant,
    ) -> Result<SemaphorePermit<'_>, Error> {
        match timeout_at(deadline, self.0.acquire_many(units(payloads))).await {
            Ok(Ok(admitted)) => Ok(admitted),
            Ok(Err(_)) => Err(Reason::Closed.into()),
            Err(_) => Err(Reason::TooManyRequests.into()),
        }
    }

    /// Waits until all admitted writes have ended, for at most `limit`, and admits no more.
    pub(crate) async fn end(&self, limit: Duration) {
        if let Ok(Ok(all)) = timeout(limit, self.0.acquire_many(ADMISSION_UNITS)).await {
            all.forget();
        }
        self.0.close();
    }
}

/// The capacity that a write takes: its size in kilobytes, but at most the whole limit.
fn units(payloads: &[Payload]) -> u32 {
    let bytes: usize = payloads.iter().map(|payload| payload.proposal.bytes().len()).sum();
    u32::try_from(bytes / 1024 + 1).unwrap_or(u32::MAX).min(ADMISSION_UNITS)
}

/// Runs a write in a task, so that it continues even if its caller does not poll this future. Dropping the future
/// aborts the task.
pub(crate) async fn run_in_task<T: Send + 'static>(
    write: BoxFuture<'static, Result<T, Error>>,
) -> Result<T, Error> {
    match run_as_task(write, &Handle::current()).await {
        Ok(done) => done,
        Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
        // The runtime has ended.
        Err(_) => Err(Error::from(Reason::Closed).unknown_outcome()),
    }
}
