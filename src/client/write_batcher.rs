//! Joins the small writes of concurrent callers into one call.
//!
//! A call costs far more than a small write in it: boxed futures, timers and bookkeeping in each layer below the
//! client. A batched write needs only one channel for its answer. All other costs, and the timer, belong to its batch.
//!
//! ```text
//!               ┌─ no other write is in flight ──▶ a call of its own
//! small write ──┤
//!               └─ else ──▶ queue ──▶ background task: one call with all queued writes ──▶ each caller gets its answer
//! ```
//!
//! The batcher tries a write once. If that fails, the caller retries the write in calls of its own.
//!
//! Invariants
//! - A write whose future is dropped while it is queued is never sent. A call ends when all its futures are dropped.
//! - A call ends at the earliest deadline of its writes, so no write is sent or waits after its own deadline.
//! - The queue does not wait for slow calls, nor for callers that stop polling their futures.
//! - When the runtime ends, every waiting caller gets an answer.

use super::answers::is_transient;
use super::runtime::RuntimeHandle;
use crate::api::{Applied, EncodedProposal};
use crate::error::Result;
use crate::poison::IgnorePoison;
use crate::types::limits::BATCH_MAX;
use futures::future::{BoxFuture, Either, select};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep, timeout};

/// A write is batched only if it has this much time left. A batch has the deadline of its most urgent write.
pub(super) const TIME_MIN: Duration = Duration::from_secs(1);
/// How many calls may be in flight, not counting the slow ones. Few calls make large batches.
const SLOTS: usize = 2;
/// A call that takes longer than this is slow: the queued writes no longer wait for it.
const SLOW: Duration = Duration::from_millis(20);
/// If this many calls are in flight, the member or the connection probably hangs. The queued writes then go alone: a
/// write that waits alone can still be withdrawn, and one in a batch cannot.
const CALLS_MAX: usize = 16;
/// A call is full when the sum of [`EncodedProposal::call_bytes`] has reached this.
const CALL_BYTES: usize = 1 << 20;
/// For how long the next call waits until the callers of an answered call have taken their answers.
const TAKEN_WITHIN: Duration = Duration::from_millis(1);

/// Sends proposals in one call with a timeout, and returns the outcome of each.
type SendCall =
    dyn Fn(Vec<EncodedProposal>, Duration) -> BoxFuture<'static, Outcomes> + Send + Sync;
type Outcomes = Result<Vec<Result<Applied>>>;

/// Batches the small writes of a remote client, or of all clients of a node.
pub(super) struct WriteBatcher {
    runtime: RuntimeHandle,
    send: Arc<SendCall>,
    queue: Arc<Mutex<WriteQueue>>,
    /// The number of small writes that have begun and not ended, whether or not they are batched.
    in_flight: AtomicUsize,
    /// Started by the first queued write.
    task: OnceLock<JoinSet<()>>,
}

#[derive(Default)]
struct WriteQueue {
    writes: VecDeque<QueuedWrite>,
    /// Set while the task could send a call and has no write for it.
    task: Option<Waker>,
    /// Whether new writes have to go alone, because the task has ended or the node shuts down.
    is_closed: bool,
}

struct QueuedWrite {
    proposal: EncodedProposal,
    deadline: Instant,
    answer: oneshot::Sender<BatchAnswer>,
}

#[derive(Default)]
struct BatchAnswer {
    /// `None` if the write was certainly not applied, and has to be sent alone.
    outcome: Option<Result<Applied>>,
    /// Shared by all answers of a call. Its channel closes when the last caller has taken its answer.
    _untaken: Option<Arc<oneshot::Sender<Infallible>>>,
}

/// Adds one to a count until it is dropped.
pub(super) struct Counted<'a>(&'a AtomicUsize);

impl<'a> Counted<'a> {
    /// Also returns the count before.
    fn new(count: &'a AtomicUsize) -> (Self, usize) {
        (Self(count), count.fetch_add(1, Ordering::Relaxed))
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl WriteBatcher {
    pub(super) fn new(runtime: RuntimeHandle, send: Arc<SendCall>) -> Self {
        let (queue, in_flight, task) = Default::default();
        Self { runtime, send, queue, in_flight, task }
    }

    /// Counts a write as in flight. Also returns whether other writes are in flight, so that a batch is worthwhile.
    pub(super) fn begin(&self) -> (Counted<'_>, bool) {
        let (counted, others) = Counted::new(&self.in_flight);
        (counted, others > 0)
    }

    /// Queues a write at once. The future returns its outcome, or `None` if the write was certainly not applied and has
    /// to be sent alone. The future works on any executor.
    pub(super) fn submit(
        &self,
        proposal: EncodedProposal,
        deadline: Instant,
    ) -> impl Future<Output = Option<Result<Applied>>> {
        self.task.get_or_init(|| {
            // Create the guard outside of the task, because a runtime that has ended drops the task without running it.
            let (queue, mut task) = (CloseOnDrop(Arc::clone(&self.queue)), JoinSet::new());
            task.spawn_on(send_batches(queue, Arc::clone(&self.send)), self.runtime.tokio());
            task
        });
        let (answer, answered) = oneshot::channel();
        let mut queue = lock(&self.queue);
        let mut task = None;
        if queue.is_closed {
            drop(answer.send(BatchAnswer::default()));
        } else {
            queue.writes.push_back(QueuedWrite { proposal, deadline, answer });
            task = queue.task.take();
        }
        drop(queue);
        task.into_iter().for_each(Waker::wake);
        // Turn off tokio's cooperative budget, for the same reason as `RuntimeHandle::poll_inside`.
        unconstrained(answered).map(|answer| match answer {
            Ok(answer) => answer.outcome,
            // The runtime has ended during the call.
            Err(_) => Some(Err(self.runtime.closed().unknown_outcome())),
        })
    }

    /// Makes new writes go alone, and waits until the calls for all queued writes have begun, but at most `TIME_MIN`.
    pub(super) async fn drain(&self) {
        lock(&self.queue).is_closed = true;
        let until = Instant::now() + TIME_MIN;
        // The task leaves its waker only after it has polled its calls and found the queue empty.
        while self.task.get().is_some()
            && lock(&self.queue).task.is_none()
            && Instant::now() < until
        {
            sleep(TAKEN_WITHIN).await;
        }
    }
}

/// The task's handle of the queue. Dropping it returns all queued writes to their callers.
struct CloseOnDrop(Arc<Mutex<WriteQueue>>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        let closed = WriteQueue { is_closed: true, ..WriteQueue::default() };
        let queue = std::mem::replace(&mut *lock(&self.0), closed);
        queue.writes.into_iter().for_each(|write| drop(write.answer.send(BatchAnswer::default())));
    }
}

/// The writes of one call.
struct WriteBatch {
    proposals: Vec<EncodedProposal>,
    answers: Vec<oneshot::Sender<BatchAnswer>>,
    deadline: Instant,
}

impl WriteQueue {
    /// Takes as many writes as fit into one call, without those whose futures were dropped.
    fn poll_batch(&mut self, context: &Context<'_>) -> Poll<WriteBatch> {
        let Some(first) = self.writes.front() else {
            self.task = Some(context.waker().clone());
            return Poll::Pending;
        };
        let (count, mut bytes) = (self.writes.len().min(BATCH_MAX), 0);
        let (proposals, answers) = (Vec::with_capacity(count), Vec::with_capacity(count));
        let mut batch = WriteBatch { proposals, answers, deadline: first.deadline };
        while bytes < CALL_BYTES
            && batch.answers.len() < count
            && let Some(QueuedWrite { proposal, deadline, answer }) = self.writes.pop_front()
        {
            if answer.is_closed() {
                continue;
            }
            // The first write may have been dropped, and its deadline with it.
            batch.deadline = if bytes == 0 { deadline } else { batch.deadline.min(deadline) };
            bytes += proposal.call_bytes();
            batch.proposals.push(proposal);
            batch.answers.push(answer);
        }
        Poll::Ready(batch)
    }
}

/// The background task.
async fn send_batches(queue: CloseOnDrop, send: Arc<SendCall>) {
    // Only the futures in `calls` change these counts, so the task needs no wake-up when they fall.
    let (fast_calls, untaken_calls) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let mut calls = FuturesUnordered::new();
    loop {
        let batch = poll_fn(|context| {
            while let Poll::Ready(Some(())) = calls.poll_next_unpin(context) {}
            // Callers that have just got an answer often write again at once. Let their writes join the next call.
            let is_early = untaken_calls.load(Ordering::Relaxed) > 0;
            match is_early || fast_calls.load(Ordering::Relaxed) >= SLOTS {
                true => Poll::Pending,
                false => lock(&queue.0).poll_batch(context),
            }
        });
        let WriteBatch { proposals, answers, deadline } = batch.await;
        let left = deadline.saturating_duration_since(Instant::now());
        if answers.is_empty() || left.is_zero() || calls.len() >= CALLS_MAX {
            answers.into_iter().for_each(|answer| drop(answer.send(BatchAnswer::default())));
            continue;
        }
        let (slot, _) = Counted::new(&fast_calls);
        calls.push(finish_call(send(proposals, left), answers, slot, &untaken_calls));
    }
}

/// Waits for a call, and passes each caller its answer.
async fn finish_call(
    call: BoxFuture<'static, Outcomes>,
    mut answers: Vec<oneshot::Sender<BatchAnswer>>,
    slot: Counted<'_>,
    untaken_calls: &AtomicUsize,
) {
    let answered = async {
        let ended = select(call, Box::pin(sleep(SLOW))).await;
        drop(slot);
        match ended {
            Either::Left((outcomes, _)) => outcomes,
            Either::Right(((), call)) => call.await,
        }
    };
    let all_dropped = async {
        for answer in &mut answers {
            answer.closed().await;
        }
    };
    let outcomes = match select(pin!(answered), pin!(all_dropped)).await {
        Either::Left((outcomes, _)) => outcomes,
        Either::Right(_) => return,
    };
    let (untaken, all_taken) = oneshot::channel();
    let untaken = Arc::new(untaken);
    let (mut outcomes, failure) = match outcomes {
        Ok(outcomes) => (outcomes.into_iter(), None),
        Err(error) => (Vec::new().into_iter(), Some(error)),
    };
    // One invalid write can make the member refuse the whole call. Each write then gets its own answer by going alone.
    let failure = failure.filter(|error| error.may_have_applied() || is_transient(error));
    for answer in answers {
        let outcome = outcomes.next().or_else(|| failure.clone().map(Err));
        drop(answer.send(BatchAnswer { outcome, _untaken: Some(Arc::clone(&untaken)) }));
    }
    drop(untaken);
    let _waiting = Counted::new(untaken_calls);
    let _ = timeout(TAKEN_WITHIN, all_taken).await;
}

fn lock(queue: &Mutex<WriteQueue>) -> MutexGuard<'_, WriteQueue> {
    queue.lock().ignore_poison()
}

#[cfg(test)]
mod tests;
