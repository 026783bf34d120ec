//! Forwards proposals from a follower to the leader. A member's *gateway* is its handler of client requests.
//!
//! [`RpcClient`] sends the small proposals of many callers in one call, because on both the follower and the leader,
//! the overhead of a call is about as large as the cost of one write.
//!
//! [`Admission`] limits how many bytes of writes a member handles at once, whether it leads or forwards them.
//!
//! Invariants
//! - If the leader has certainly not appended a proposal, the result is [`Attempt::NotAppended`], and the gateway tries
//!   again when it knows the next leader.
//! - If a proposal was sent and not answered, its outcome is unknown. The gateway never sends it a second time.

use crate::api::{Applied, Call, Request, Response};
use crate::erased::run_as_task;
use crate::error::{Error, Reason};
use crate::fault::{Point, point};
use crate::raft::Payload;
use crate::raft::leadership::tracker::{LeaderTracker, LeadershipTerm};
use crate::wire::RpcClient;
use futures::future::BoxFuture;
use std::panic::resume_unwind;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout, timeout_at};

/// The result of one attempt to have a proposal appended.
#[derive(Debug)]
pub(crate) enum Attempt {
    Answered(Result<Applied, Error>),
    /// The proposal is certainly in no log, so it can be tried again.
    NotAppended(Error),
}

/// Sends proposals to the gateway of the leader in one call, and returns the result of each. Stops waiting when another
/// member becomes the leader.
///
/// # Cancel safety
/// If this is dropped before the proposals were sent, they are never sent.
pub(crate) async fn forward(
    tracker: &LeaderTracker,
    (leadership, leader): (&LeadershipTerm, &RpcClient),
    batch: &[&Payload],
    deadline: Instant,
) -> Vec<Attempt> {
    let proposals = batch.iter().map(|payload| payload.proposal.clone()).collect();
    let started = Instant::now();
    let timeout = deadline.saturating_duration_since(started);
    let request = Request::Propose { proposals, forwarded: true };
    point(Point::ForwardProposals);
    let call = Call { request, timeout };
    let answer = leader.call_until(call, tracker.wait_until_replaced(leadership)).await;
    point(Point::ForwardAnswered);
    match answer {
        Ok(Response::Propose(outcomes)) if outcomes.len() == batch.len() => {
            outcomes.into_iter().map(classify).collect()
        }
        Ok(_) => {
            let malformed = Error::from(Reason::Malformed { what: "answer of the leader".into() });
            let unknown = || Attempt::Answered(Err(malformed.clone().unknown_outcome()));
            batch.iter().map(|_| unknown()).collect()
        }
        Err(error) => {
            let attempt = || match classify(Err(error.clone())) {
                Attempt::NotAppended(_) if Instant::now() >= deadline => {
                    let waited = started.elapsed();
                    Attempt::NotAppended(Reason::DeadlinePassed { waited }.into())
                }
                attempt => attempt,
            };
            batch.iter().map(|_| attempt()).collect()
        }
    }
}

/// Decides from its outcome whether a proposal may be retried. The result is [`Attempt::NotAppended`] only if the error
/// proves that the leader has not appended the proposal.
pub(crate) fn classify(outcome: Result<Applied, Error>) -> Attempt {
    match outcome {
        Err(error) if error.may_have_applied() || error.reason().is_of_clients() => {
            Attempt::Answered(Err(error))
        }
        // The leader has stopped, or there was no connection: the proposal did not reach its log.
        Err(error) if error.is_retryable() => Attempt::NotAppended(error),
        outcome => Attempt::Answered(outcome),
    }
}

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
