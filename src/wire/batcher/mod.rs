//! Combines the small requests of concurrent callers into one call.
//!
//! A call costs far more than a small request in it: futures, timers and bookkeeping in each layer, plus a frame and a
//! task if the call is remote. So a batcher keeps only a few calls in flight, and queues further requests meanwhile.
//!
//! ```text
//!                 ┌─ no other request is in flight ──▶ the caller sends it alone
//! small request ──┤
//!                 └─ else ──▶ queue ──▶ background task: one call with all queued requests ──▶ each caller gets its answer
//! ```
//!
//! A client has two batchers for its writes, so that those of sessions never wait for the save of others.
//! An [`RpcClient`](super::RpcClient) has a batcher for each kind of read,
//! lease renewal, and request that a follower forwards. A batcher never retries. If a batch was not sent, or the
//! receiver has refused the whole batch, each caller sends its request *alone*, which means in a call of its own.
//!
//! Invariants
//! - A request is never sent after its deadline, or after its caller has dropped the future. A call is cancelled when
//!   all its callers have dropped their futures.
//! - A background task sends the batches, so a caller that stops polling its future holds up no other caller.
//! - When the runtime ends, every waiting caller gets an answer.

use super::unsent::{CancelGuard, Unsent};
use crate::error::{Error, Result};
use crate::util::erased::Tasks;
use crate::util::poison::IgnorePoison;
use futures::future::{BoxFuture, ready};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, select_biased};
use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::ops::RangeInclusive;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::coop::{Unconstrained, unconstrained};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

/// The maximum total size in bytes of the requests in one call. A larger request gets a call of its own.
const CALL_BYTES: usize = 1 << 20;
/// After a call ends, the next call waits at most this long for its callers to receive their answers and queue more.
const TAKEN_WITHIN: Duration = Duration::from_millis(1);
/// The timeout of [`Batcher::drain`].
const DRAIN_MAX: Duration = Duration::from_secs(1);

/// The result of a request in a batch. `None` if the request had no effect, and the caller has to send it alone.
pub(crate) type BatchOutcome<T> = Option<Result<T>>;

/// The transport of a [`Batcher`]: it sends each batch of requests as one call.
pub(crate) trait BatchSender: Send + Sync + 'static {
    type Request: Send + 'static;
    type Answer: Send + 'static;

    /// The number of queries, proposals or leases in a request, and its size in bytes.
    fn size(request: &Self::Request) -> (usize, usize);

    /// Waits until a call can be sent without delay. During this wait, callers can still withdraw their requests.
    fn ready(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    /// Sends requests in one call, and returns the outcome of each in the same order. `deadlines` ranges from the
    /// earliest deadline of the requests to the latest.
    fn send(
        &self,
        requests: Vec<Self::Request>,
        deadlines: RangeInclusive<Instant>,
    ) -> BoxFuture<'_, Vec<BatchOutcome<Self::Answer>>>;

    /// Returns the error to report for a request whose call was in flight when the runtime shut down.
    fn closed(&self) -> Error;
}

/// How many calls a [`Batcher`] has in flight, and how large they are.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLimits {
    /// How many calls may be in flight, not counting calls that exceed `slow`. Fewer calls lead to larger batches. If
    /// the queue has enough requests to fill a call, one extra call is allowed.
    pub(crate) calls: usize,
    /// A call that takes longer than this no longer counts towards `calls`, so queued requests stop waiting for it.
    pub(crate) slow: Duration,
    /// If this many calls are in flight, the member or the connection probably hangs. Each caller then sends its queued
    /// request alone, because a caller can cancel its own call, but not its part of a batch.
    pub(crate) slow_calls: usize,
    /// How many queries, proposals or leases fit into one call.
    pub(crate) parts: usize,
}

/// A queue of requests, and the task that sends them in batches.
pub(crate) struct Batcher<S: BatchSender> {
    shared: Arc<Shared<S>>,
    runtime: Handle,
    /// The number of requests that have begun and not ended, whether or not they are batched.
    in_flight: AtomicUsize,
    /// The background task that sends the batches. It is spawned when the first request is queued.
    task: OnceLock<Tasks>,
}

/// The state that the callers share with the background task.
struct Shared<S: BatchSender> {
    sender: S,
    limits: BatchLimits,
    queue: Mutex<Queue<S>>,
}

struct Queue<S: BatchSender> {
    /// The queue is unbounded. A bounded channel reserves free capacity for the next waiting caller, so callers that
    /// stop polling their futures could block all others.
    requests: VecDeque<Queued<S>>,
    /// The waker of the background task. It is set while the task may send another call but the queue is empty.
    task: Option<Waker>,
    /// Whether callers must send new requests alone, because the task has ended or the node is shutting down.
    is_closed: bool,
}

/// A queued request. Dropping it tells its caller to send the request alone, outside of any batch.
struct Queued<S: BatchSender> {
    request: Unsent<S::Request>,
    size: (usize, usize),
    deadline: Instant,
    answer: oneshot::Sender<Answer<S>>,
}

struct Answer<S: BatchSender> {
    outcome: BatchOutcome<S::Answer>,
    /// Shared by all answers of a call. The channel closes once every caller has received its answer.
    _untaken: Arc<oneshot::Sender<!>>,
}

/// The future that yields the outcome of a queued request. It works on any executor.
pub(crate) struct Submitted<'a, S: BatchSender> {
    sender: &'a S,
    request: CancelGuard<S::Request>,
    /// Exempt from tokio's coop budget: another executor nested in a tokio task never resets it, and would hang.
    answer: Unconstrained<oneshot::Receiver<Answer<S>>>,
}

impl<S: BatchSender> Submitted<'_, S> {
    /// Stops waiting. Returns `true` if the request was not sent, and so never will be.
    pub(crate) fn withdraw(self) -> bool {
        self.request.cancel()
    }
}

impl<S: BatchSender> Future for Submitted<'_, S> {
    type Output = BatchOutcome<S::Answer>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.answer.poll_unpin(context).map(|answer| match answer {
            Ok(answer) => answer.outcome,
            Err(_) if self.request.cancel() => None,
            Err(_) => Some(Err(self.sender.closed())),
        })
    }
}

/// A guard that increments a counter when it is created, and decrements it when it is dropped.
pub(crate) struct Counted<'a>(&'a AtomicUsize);

impl<'a> Counted<'a> {
    /// Increments `count`. Returns the guard, and the value of `count` before the increment.
    fn new(count: &'a AtomicUsize) -> (Self, usize) {
        (Self(count), count.fetch_add(1, Ordering::Relaxed))
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl<S: BatchSender> fmt::Debug for Batcher<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Batcher").field("in_flight", &self.in_flight).finish_non_exhaustive()
    }
}

impl<S: BatchSender> Batcher<S> {
    pub(crate) fn new(sender: S, limits: BatchLimits, runtime: Handle) -> Self {
        let queue = Mutex::new(Queue { requests: VecDeque::new(), task: None, is_closed: false });
        let shared = Arc::new(Shared { sender, limits, queue });
        Self { shared, runtime, in_flight: AtomicUsize::new(0), task: OnceLock::new() }
    }

    /// Counts a request as in flight. Also returns whether other requests are in flight, which makes batching useful.
    pub(crate) fn begin(&self) -> (Counted<'_>, bool) {
        let (counted, others) = Counted::new(&self.in_flight);
        (counted, others > 0)
    }

    /// Queues a request at once. The future has no timer of its own: it ends when the call ends.
    pub(crate) fn submit(&self, request: S::Request, deadline: Instant) -> Submitted<'_, S> {
        self.task.get_or_init(|| {
            // Create the guard outside of the task, because a runtime that has ended drops the task without running it.
            let (shared, mut task) = (CloseOnDrop(Arc::clone(&self.shared)), Tasks::default());
            task.spawn_on(send_batches(shared), &self.runtime);
            task
        });
        let size = S::size(&request);
        let (request, guard) = Unsent::new(request);
        let (answer, answered) = oneshot::channel();
        let mut queue = self.shared.queue();
        let mut task = None;
        if !queue.is_closed {
            queue.requests.push_back(Queued { request, size, deadline, answer });
            task = queue.task.take();
        }
        drop(queue);
        task.into_iter().for_each(Waker::wake);
        Submitted { sender: &self.shared.sender, request: guard, answer: unconstrained(answered) }
    }

    /// Closes the queue, so that callers send new requests alone. Waits until all queued requests are being sent.
    pub(crate) async fn drain(&self) {
        self.shared.queue().is_closed = true;
        let until = Instant::now() + DRAIN_MAX;
        // Wait for the task to store its waker: it does so only after polling its calls and finding the queue empty.
        while self.task.get().is_some()
            && self.shared.queue().task.is_none()
            && Instant::now() < until
        {
            sleep(TAKEN_WITHIN).await;
        }
    }
}

/// The background task's handle to the queue. Dropping it closes the queue, so each caller sends its request alone.
struct CloseOnDrop<S: BatchSender>(Arc<Shared<S>>);

impl<S: BatchSender> Drop for CloseOnDrop<S> {
    fn drop(&mut self) {
        let closed = Queue { requests: VecDeque::new(), task: None, is_closed: true };
        // Drop the old queue only after the lock is released, because dropping its requests wakes their callers.
        let _queued = std::mem::replace(&mut *self.0.queue(), closed);
    }
}

/// The background task: takes batches from the queue, and drives the calls that send them.
async fn send_batches<S: BatchSender>(shared: CloseOnDrop<S>) {
    // Only the futures in `calls` change these counters. This task polls them, so a decrement needs no wake-up.
    let (fast_calls, untaken_calls) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let mut calls = FuturesUnordered::new();
    loop {
        let is_due = poll_fn(|context| {
            while let Poll::Ready(Some(())) = calls.poll_next_unpin(context) {}
            // Callers that have just got an answer often send again at once. Let their requests join the next call.
            match untaken_calls.load(Ordering::Relaxed) {
                0 => shared.0.poll_due(fast_calls.load(Ordering::Relaxed), context),
                _ => Poll::Pending,
            }
        });
        is_due.await;
        // Let the tasks that are ready run first, so that their requests join this batch.
        yield_now().await;
        let batch = shared.0.take_batch();
        if !batch.is_empty() && calls.len() < shared.0.limits.slow_calls {
            calls.push(shared.0.call(batch, Counted::new(&fast_calls).0, &untaken_calls).boxed());
        }
    }
}

impl<S: BatchSender> Shared<S> {
    fn queue(&self) -> MutexGuard<'_, Queue<S>> {
        self.queue.lock().ignore_poison()
    }

    /// Returns `Ready` if the limits allow another call and the queue has a request.
    fn poll_due(&self, fast_calls: usize, context: &Context<'_>) -> Poll<()> {
        let (mut queue, limits) = (self.queue(), self.limits);
        if fast_calls >= limits.calls + usize::from(queue.requests.len() >= limits.parts) {
            return Poll::Pending;
        }
        if queue.requests.is_empty() {
            queue.task = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Removes as many requests from the queue as fit into one call. Discards requests whose futures were dropped.
    fn take_batch(&self) -> Vec<Queued<S>> {
        let (mut queue, limits) = (self.queue(), self.limits);
        let mut batch = Vec::with_capacity(queue.requests.len().min(limits.parts));
        let (mut parts, mut bytes) = (0, 0);
        while let Some(request) = queue.requests.pop_front() {
            if request.answer.is_closed() {
                continue;
            }
            (parts, bytes) = (parts + request.size.0, bytes + request.size.1);
            if !batch.is_empty() && (parts > limits.parts || bytes > CALL_BYTES) {
                queue.requests.push_front(request);
                break;
            }
            batch.push(request);
        }
        batch
    }

    /// Sends one batch, and passes each caller its answer. Holds the guard `fast` until the call ends or becomes slow.
    async fn call(&self, batch: Vec<Queued<S>>, fast: Counted<'_>, untaken_calls: &AtomicUsize) {
        let mut exchange = pin!(self.exchange(batch).fuse());
        let early = select_biased! {
            answers = exchange => Some(answers),
            () = sleep(self.limits.slow).fuse() => None,
        };
        drop(fast);
        let answers = match early {
            Some(answers) => answers,
            None => exchange.await,
        };
        let (untaken, all_taken) = oneshot::channel();
        let untaken = Arc::new(untaken);
        for (caller, outcome) in answers.into_iter().flatten() {
            drop(caller.send(Answer { outcome, _untaken: Arc::clone(&untaken) }));
        }
        drop(untaken);
        let _waiting = Counted::new(untaken_calls);
        let _ = timeout(TAKEN_WITHIN, all_taken).await;
    }

    /// Sends the requests that are neither cancelled nor past their deadline. Returns each caller's answer channel with
    /// its outcome, or `None` if all callers have stopped waiting.
    async fn exchange(
        &self,
        mut batch: Vec<Queued<S>>,
    ) -> Option<impl Iterator<Item = (oneshot::Sender<Answer<S>>, BatchOutcome<S::Answer>)>> {
        unless_all_gone(&mut batch, self.sender.ready()).await?;
        let (now, mut requests) = (Instant::now(), Vec::with_capacity(batch.len()));
        batch.retain(|queued| {
            let request = (queued.deadline > now).then(|| queued.request.take()).flatten();
            request.map(|request| requests.push(request)).is_some()
        });
        let deadlines = || batch.iter().map(|queued| queued.deadline);
        let answer = self.sender.send(requests, deadlines().min()?..=deadlines().max()?);
        let outcomes = unless_all_gone(&mut batch, answer).await?;
        Some(batch.into_iter().map(|queued| queued.answer).zip(outcomes))
    }
}

/// Runs `step` and returns its output, or `None` if all callers of the batch drop their futures first.
async fn unless_all_gone<S: BatchSender, T>(
    batch: &mut [Queued<S>],
    step: BoxFuture<'_, T>,
) -> Option<T> {
    let all_gone = async {
        for queued in batch {
            queued.answer.closed().await;
        }
    };
    select_biased! {
        output = step.fuse() => Some(output),
        () = all_gone.fuse() => None,
    }
}

#[cfg(test)]
mod tests;
