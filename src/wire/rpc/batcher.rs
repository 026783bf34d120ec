//! Joins small requests of many callers into one call.
//!
//! The overhead of a call (bookkeeping, a frame, a task, and wake-ups) costs both sides far more than a small request
//! itself. So the batcher limits the calls in flight: each batched call needs one of a few semaphore permits, called
//! *slots*. Requests queue until a slot is free, and are then sent together. A request skips the queue if no other
//! request of its kind is in flight.
//!
//! ```text
//!                 ┌─ no other of its kind in flight ──▶ a call of its own
//! small request ──┤
//!                 └─ else ──▶ queue ── a slot is free ──▶ one call with all queued requests
//! ```
//!
//! Each [`BatchKind`] has a queue of its own: writes become one `Propose`, reads become one `Queries`,
//! and renewals of leases one `KeepAlive`.
//!
//! Invariants
//! - All requests of one call wait for the same step on the server, such as a round trip to a quorum. So a fast request
//!   never has to wait for a slow one in its batch. One rare step is shared: if a write names a lease that has just
//!   expired, its whole call waits until the leader has applied the expiry.
//! - A background task of the client sends the batches. If one caller's future sent a batch, and that caller stopped
//!   polling the future, all requests in the batch would hang.
//! - A request that is still queued when its caller's deadline passes, or when its caller drops the future, is never
//!   sent. In the first case the caller gets an error for which `may_have_applied` is false.
//! - If the server refuses a whole call, or if an answer does not fit into the common response, the affected requests
//!   are sent again, each in a call of its own.

use super::sender::{CallSender, unless};
use crate::api::{Call, QUERIES_MAX, Request, Response};
use crate::error::{Error, Reason};
use crate::poison::IgnorePoison;
use crate::types::limits::{BATCH_MAX, CALL_TIMEOUT_MAX};
use crate::types::{Consistency, KeyValue, OpResult, Revision, TxnOutcome};
use crate::wire::unsent::Unsent;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::{Either, join_all, select};
use futures::stream::FuturesUnordered;
use std::future::{Future, pending};
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The number of calls of one kind that may be in flight, not counting the [slow](SLOW) ones.
///
/// The number is small, so that more requests accumulate for each call. It is above one, so that queued writes can
/// still be sent while one call hangs.
const SLOTS: u32 = 2;
/// The number of calls with forwarded writes that may be in flight.
const FORWARDING_SLOTS: u32 = 4;
/// A call that takes longer than this releases its slot, so that the queued requests can be sent without waiting for
/// its answer. A call with forwarded writes is the exception: it keeps its slot until it ends.
const SLOW: Duration = Duration::from_millis(if cfg!(test) { 3000 } else { 20 });
/// The most calls of one kind that may be in flight, including calls that have taken longer than `SLOW`.
const CALLS_MAX: usize = 64;
/// The largest sum of request sizes in one call.
const CALL_BYTES: usize = 1 << 20;
/// If the keys and values in the response to a batch total fewer bytes than this, the callers share the buffer of the
/// response. Otherwise small values are copied out of it.
const SHARED_BYTES: usize = 64 * 1024;

/// Classifies small requests by the step that they wait for on the server. Only requests of the same kind share a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BatchKind {
    /// A serializable read, which the member answers at once.
    LocalRead,
    /// A linearizable read, which needs a round trip to a quorum.
    QuorumRead,
    /// A write, which waits until its log entry is committed and applied.
    Write,
    /// A write that a follower forwards to the leader. It cannot share a call with ordinary writes, because the flag
    /// `forwarded`, which forbids the receiver to forward it again, applies to the whole call.
    ForwardedWrite,
    /// A renewal of leases, which needs a round trip to a quorum.
    Renewal,
    /// A renewal that a follower forwards to the leader.
    ForwardedRenewal,
}

impl BatchKind {
    fn is_write(self) -> bool {
        matches!(self, Self::Write | Self::ForwardedWrite)
    }

    fn is_renewal(self) -> bool {
        matches!(self, Self::Renewal | Self::ForwardedRenewal)
    }

    /// How many calls of this kind may be in flight, not counting calls that have released their slot after `SLOW`.
    fn slots_max(self) -> u32 {
        if self == Self::ForwardedWrite { FORWARDING_SLOTS } else { SLOTS }
    }

    /// How many queries, proposals or leases fit into one call.
    fn requests_max(self) -> usize {
        match self {
            Self::LocalRead | Self::QuorumRead => QUERIES_MAX,
            Self::Write | Self::ForwardedWrite | Self::Renewal | Self::ForwardedRenewal => {
                BATCH_MAX
            }
        }
    }

    /// How many slots the next call takes. `queued` is the number of requests that wait for a call.
    ///
    /// A call with reads or renewals takes all slots, unless the queue holds enough requests to fill the call. Later
    /// requests then accumulate until it is answered, which does not take long.
    ///
    /// A call with writes takes only one slot, so that several such calls overlap. Otherwise the server's disk would be
    /// idle between them.
    fn slots(self, queued: usize) -> u32 {
        if self.is_write() || queued >= self.requests_max() { 1 } else { SLOTS }
    }
}

/// Batches the small requests of one client, with one queue for each `BatchKind`.
#[derive(Debug, Default)]
pub(super) struct RequestBatcher {
    queues: [BatchQueue; 6],
    /// The newest revision in the answers to reads and writes. A read with a higher `revision_min` is not batched: the
    /// server may have to wait for that revision, which would delay the whole batch.
    newest_revision: AtomicU64,
    tasks: Mutex<JoinSet<()>>,
}

/// The requests of one kind.
#[derive(Debug, Default)]
struct BatchQueue {
    /// How many requests are queued or sent.
    in_flight: AtomicUsize,
    /// The channel to the task that sends the batches. `None` until the first request is queued, which starts the task.
    queue: Mutex<Option<mpsc::UnboundedSender<PendingRequest>>>,
}

/// A queued request.
#[derive(Debug)]
struct PendingRequest {
    request: Unsent<Request>,
    /// The number of queries, proposals or leases in the request.
    parts: usize,
    bytes: usize,
    deadline: Instant,
    answer: oneshot::Sender<Result<Response, Error>>,
}

/// The result of one request of a batch.
#[derive(Debug)]
enum BatchOutcome {
    Answered(Result<Response, Error>),
    /// The request was not handled, and has to be sent again in a call of its own.
    Resend(Request),
}

/// A guard that counts one request as in flight until the guard is dropped.
struct InFlight<'a>(&'a AtomicUsize);

impl<'a> InFlight<'a> {
    /// Counts one more request. Returns its guard, and how many requests were in flight before.
    fn begin(count: &'a AtomicUsize) -> (Self, usize) {
        let before = count.fetch_add(1, Ordering::Relaxed);
        (Self(count), before)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl RequestBatcher {
    /// The kind of a request; `None` if it must not be batched.
    pub(super) fn kind(&self, request: &Request) -> Option<BatchKind> {
        if !request.is_small() {
            return None;
        }
        let query = match request {
            Request::Query(query) => query,
            Request::Propose { forwarded: true, .. } => return Some(BatchKind::ForwardedWrite),
            Request::KeepAlive { forwarded: true, .. } => return Some(BatchKind::ForwardedRenewal),
            Request::KeepAlive { forwarded: false, .. } => return Some(BatchKind::Renewal),
            _ => return Some(BatchKind::Write),
        };
        let newest = Revision::from(self.newest_revision.load(Ordering::Relaxed));
        let kind = match query.consistency {
            Consistency::Serializable => BatchKind::LocalRead,
            Consistency::Linearizable => BatchKind::QuorumRead,
        };
        query.revision_min.is_none_or(|revision| revision <= newest).then_some(kind)
    }

    /// Sends a small request, alone or in a batch, and waits for the answer. If `cancelled` completes first, fails with
    /// the reason that `cancelled` returns.
    ///
    /// # Cancel safety
    /// If this is dropped while the request is queued, the request is never sent.
    pub(super) async fn call(
        &self,
        sender: &Arc<CallSender>,
        kind: BatchKind,
        call: Call,
        cancelled: impl Future<Output = Reason>,
    ) -> Result<Response, Error> {
        let (_in_flight, others) = InFlight::begin(&self.queues[kind as usize].in_flight);
        match others {
            // Box this large future. Unboxed, it would also enlarge the future of every request that is queued.
            0 => Box::pin(sender.send_until(&call, cancelled)).await,
            _ => self.enqueue(sender, kind, call, cancelled).await,
        }
    }

    /// Raises `newest_revision` to the revision of a response.
    pub(super) fn observe(&self, response: &Response) {
        let revision = match response {
            Response::Query(outcome) => outcome.revision,
            Response::Propose(outcomes) => {
                let revisions = outcomes.iter().flatten().map(crate::api::Applied::revision);
                revisions.max().unwrap_or(Revision::from(0))
            }
            _ => return,
        };
        self.newest_revision.fetch_max(revision.get(), Ordering::Relaxed);
    }

    /// Queues a request for the next call, and waits for the answer.
    async fn enqueue(
        &self,
        sender: &Arc<CallSender>,
        kind: BatchKind,
        call: Call,
        cancelled: impl Future<Output = Reason>,
    ) -> Result<Response, Error> {
        let Call { request, timeout } = call;
        let started = Instant::now();
        let deadline = started + timeout.min(CALL_TIMEOUT_MAX);
        let (parts, bytes) = (parts_of(&request), request.small_bytes());
        let (answer, answered) = oneshot::channel();
        let (request, guard) = Unsent::new(request);
        // The queue is unbounded. A bounded channel reserves free capacity for the next waiting caller, so callers that
        // stop polling their futures could block all others.
        let pending = PendingRequest { request, parts, bytes, deadline, answer };
        // Ignore a failed `send`: the background task has then ended, and `answered` fails below.
        let _ = self.queue(sender, kind).send(pending);
        let (timer, cancelled) = (pin!(sender.timer(deadline)), pin!(cancelled));
        let cancelled = select(timer, cancelled);
        let answer = unless(pin!(cancelled), pin!(answered)).await;
        let is_sent = !guard.cancel();
        let error = match answer {
            Ok(Ok(answer)) => return answer,
            Ok(Err(_)) => Error::from(Reason::Closed),
            Err(Either::Right((reason, _))) => reason.into(),
            Err(Either::Left(_)) if is_sent => {
                Reason::DeadlinePassed { waited: started.elapsed() }.into()
            }
            Err(Either::Left(_)) => sender.timed_out(),
        };
        let is_unknown = is_sent && kind.is_write();
        Err(if is_unknown { error.unknown_outcome() } else { error })
    }

    /// The queue for requests of this kind. Starts the background task if it does not run.
    fn queue(
        &self,
        sender: &Arc<CallSender>,
        kind: BatchKind,
    ) -> mpsc::UnboundedSender<PendingRequest> {
        let mut queue = lock(&self.queues[kind as usize].queue);
        match &*queue {
            Some(queue) if !queue.is_closed() => queue.clone(),
            _ => {
                let (queued, requests) = mpsc::unbounded_channel();
                let task = send_batches(Arc::clone(sender), kind, requests);
                lock(&self.tasks).spawn_on(task, sender.runtime());
                *queue = Some(queued.clone());
                queued
            }
        }
    }
}

/// The background task: sends queued requests in batches until the queue closes.
async fn send_batches(
    sender: Arc<CallSender>,
    kind: BatchKind,
    mut queue: mpsc::UnboundedReceiver<PendingRequest>,
) {
    let slots = Arc::new(Semaphore::new(kind.slots_max() as usize));
    let mut calls = FuturesUnordered::new();
    let mut left_over = None;
    loop {
        while calls.len() >= CALLS_MAX {
            calls.next().await;
        }
        let first = {
            let mut next = pin!(async {
                let first = match left_over.take() {
                    Some(request) => Some(request),
                    None => queue.recv().await,
                };
                let count = kind.slots(queue.len() + 1);
                let slot = Arc::clone(&slots).acquire_many_owned(count).await;
                first.zip(slot.ok())
            });
            loop {
                let call_ended = async {
                    match calls.is_empty() {
                        true => pending().await,
                        false => calls.next().await,
                    }
                };
                if let Either::Left((first, _)) = select(next.as_mut(), pin!(call_ended)).await {
                    break first;
                }
            }
        };
        let Some((first, slot)) = first else { return };
        // The previous answer may have woken several callers. Yield, so that their next requests join this batch.
        tokio::task::yield_now().await;
        let batch;
        (batch, left_over) = fill_batch(kind, first, &mut queue);
        calls.push(send_batch(&sender, kind, batch, slot));
    }
}

/// Takes as many queued requests as fit into one call. Also returns the request that did not fit, which begins the next
/// batch.
fn fill_batch(
    kind: BatchKind,
    first: PendingRequest,
    queue: &mut mpsc::UnboundedReceiver<PendingRequest>,
) -> (Vec<PendingRequest>, Option<PendingRequest>) {
    let (mut parts, mut bytes) = (first.parts, first.bytes);
    let mut batch = vec![first];
    while parts < kind.requests_max() {
        let Ok(request) = queue.try_recv() else { break };
        parts += request.parts;
        bytes += request.bytes;
        if bytes > CALL_BYTES || parts > kind.requests_max() {
            return (batch, Some(request));
        }
        batch.push(request);
    }
    (batch, None)
}

/// Sends one batch, and passes each caller its answer. Ends early if all callers have stopped waiting.
async fn send_batch(
    sender: &Arc<CallSender>,
    kind: BatchKind,
    batch: Vec<PendingRequest>,
    slot: OwnedSemaphorePermit,
) {
    let latest = batch.iter().map(|request| request.deadline).max();
    let latest = latest.unwrap_or_else(Instant::now);
    // Connect before calling `request.take()`, which marks a request as sent. If connecting fails, each caller then
    // still knows that its request was not sent.
    let connected =
        unless(pin!(sender.timer(latest)), pin!(sender.connect(kind.is_renewal()))).await;
    let connected = connected.unwrap_or_else(|()| Err(sender.timed_out()));
    let now = Instant::now();
    let mut requests = Vec::with_capacity(batch.len());
    let mut callers = Vec::with_capacity(batch.len());
    for PendingRequest { request, deadline, answer, .. } in batch {
        match &connected {
            // Do not call `request.take()` here, so that the caller can tell that its request was not sent.
            Err(error) => drop(answer.send(Err(error.clone()))),
            Ok(()) if deadline <= now => drop(answer.send(Err(sender.timed_out()))),
            Ok(()) => {
                if let Some(request) = request.take() {
                    requests.push(request);
                    callers.push(answer);
                }
            }
        }
    }
    let answered = async {
        let call = pin!(sender.exchange(kind, requests, latest));
        if kind == BatchKind::ForwardedWrite {
            // Keep the slot even after `SLOW`, so that later writes stay in the queue if the leader hangs. Because they
            // were never sent, the follower can forward them to the next leader without the risk that they are applied
            // twice.
            let answers = call.await;
            drop(slot);
            return answers;
        }
        match select(call, pin!(sender.timer(now + SLOW))).await {
            Either::Left((answers, _)) => answers,
            Either::Right(((), call)) => {
                drop(slot);
                call.await
            }
        }
    };
    let all_gone = async {
        for caller in &mut callers {
            caller.closed().await;
        }
    };
    let outcomes = match select(Box::pin(answered), pin!(all_gone)).await {
        Either::Left((outcomes, _)) => outcomes,
        Either::Right(_) => return,
    };
    let mut resent = Vec::new();
    for (caller, outcome) in callers.into_iter().zip(outcomes) {
        match outcome {
            // `send` fails only if the caller has stopped waiting, so ignore the error.
            BatchOutcome::Answered(answer) => drop(caller.send(answer)),
            BatchOutcome::Resend(request) => resent.push(sender.send_for(caller, request, latest)),
        }
    }
    join_all(resent).await;
}

impl CallSender {
    /// Sends one request in a call of its own, and passes the answer to its caller. Ends early if the caller stops
    /// waiting.
    async fn send_for(
        self: &Arc<Self>,
        mut caller: oneshot::Sender<Result<Response, Error>>,
        request: Request,
        deadline: Instant,
    ) {
        let timeout = deadline.saturating_duration_since(Instant::now());
        let call = Call { request, timeout };
        let answer = match select(pin!(self.send(&call)), pin!(caller.closed())).await {
            Either::Left((answer, _)) => answer,
            Either::Right(_) => return,
        };
        drop(caller.send(answer));
    }

    /// Sends several requests in one call. Returns the outcome of each, in the same order.
    async fn exchange(
        self: &Arc<Self>,
        kind: BatchKind,
        mut requests: Vec<Request>,
        deadline: Instant,
    ) -> Vec<BatchOutcome> {
        let parts: Vec<usize> = requests.iter().map(parts_of).collect();
        let timeout = deadline.saturating_duration_since(Instant::now());
        if parts.len() < 2 {
            let mut outcomes = Vec::with_capacity(1);
            if let Some(request) = requests.pop() {
                let answer = self.send(&Call { request, timeout }).await;
                outcomes.push(BatchOutcome::Answered(answer));
            }
            return outcomes;
        }
        let call = Call { request: merge(kind, requests), timeout };
        let answer = self.send(&call).await;
        let answer = answer.and_then(|answer| split_response(kind, answer, &parts));
        let requests = split_request(call.request, &parts);
        match answer {
            Ok(answers) => {
                let outcomes =
                    answers.into_iter().zip(requests).map(|(answer, request)| match answer {
                        Err(error) if is_too_large(&error) => BatchOutcome::Resend(request),
                        answer => BatchOutcome::Answered(answer),
                    });
                outcomes.collect()
            }
            // The server has refused the whole call. One invalid request can cause that, so resend each one alone.
            Err(error) if !error.is_retryable() && !error.may_have_applied() => {
                requests.map(BatchOutcome::Resend).collect()
            }
            Err(error) => requests.map(|_| BatchOutcome::Answered(Err(error.clone()))).collect(),
        }
    }
}

/// The number of queries, proposals or leases in a request.
fn parts_of(request: &Request) -> usize {
    match request {
        Request::Propose { proposals, .. } => proposals.len(),
        Request::KeepAlive { leases, .. } => leases.len(),
        _ => 1,
    }
}

/// Splits `items` into one list for each request. `parts` has the lengths of the lists.
fn in_parts<T>(items: Vec<T>, parts: &[usize]) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    parts.iter().map(move |count| items.by_ref().take(*count).collect())
}

/// Merges requests of one kind into a single request.
fn merge(kind: BatchKind, requests: Vec<Request>) -> Request {
    if kind.is_write() {
        let proposals = requests.into_iter().filter_map(|request| match request {
            Request::Propose { proposals, .. } => Some(proposals),
            _ => None,
        });
        let forwarded = kind == BatchKind::ForwardedWrite;
        return Request::Propose { proposals: proposals.flatten().collect(), forwarded };
    }
    if kind.is_renewal() {
        let leases = requests.into_iter().filter_map(|request| match request {
            Request::KeepAlive { leases, .. } => Some(leases),
            _ => None,
        });
        let forwarded = kind == BatchKind::ForwardedRenewal;
        return Request::KeepAlive { leases: leases.flatten().collect(), forwarded };
    }
    let queries = requests.into_iter().filter_map(|request| match request {
        Request::Query(query) => Some(query),
        _ => None,
    });
    Request::Queries(queries.collect())
}

/// Undoes [`merge`]. `parts` has the number of queries, proposals or leases in each original request.
fn split_request(merged: Request, parts: &[usize]) -> impl Iterator<Item = Request> {
    let requests: Vec<Request> = match merged {
        Request::Propose { proposals, forwarded } => in_parts(proposals, parts)
            .map(|proposals| Request::Propose { proposals, forwarded })
            .collect(),
        Request::Queries(queries) => queries.into_iter().map(Request::Query).collect(),
        Request::KeepAlive { leases, forwarded } => {
            in_parts(leases, parts).map(|leases| Request::KeepAlive { leases, forwarded }).collect()
        }
        _ => Vec::new(),
    };
    requests.into_iter()
}

/// Splits the response to a merged request into the responses to the requests in it.
fn split_response(
    kind: BatchKind,
    answer: Response,
    parts: &[usize],
) -> Result<Vec<Result<Response, Error>>, Error> {
    let count: usize = parts.iter().sum();
    match answer {
        Response::Propose(outcomes) if outcomes.len() == count => {
            Ok(in_parts(outcomes, parts).map(|outcomes| Ok(Response::Propose(outcomes))).collect())
        }
        Response::KeepAlive(renewed) if renewed.len() == count => {
            Ok(in_parts(renewed, parts).map(|renewed| Ok(Response::KeepAlive(renewed))).collect())
        }
        Response::Queries(mut outcomes) if outcomes.len() == count => {
            copy_small_values(&mut outcomes);
            Ok(outcomes.into_iter().map(|outcome| outcome.map(Response::Query)).collect())
        }
        _ => {
            let error = Error::from(Reason::Malformed { what: "answer to several calls".into() });
            Err(if kind.is_write() { error.unknown_outcome() } else { error })
        }
    }
}

/// Copies small values out of a large response to a batch. All keys and values are slices of one buffer. Without the
/// copy, a caller that keeps a few bytes would keep the whole buffer in memory, with the values of all other callers.
fn copy_small_values(outcomes: &mut [Result<TxnOutcome, Error>]) {
    let bytes = |kv: &KeyValue| kv.key.len() + kv.value.len();
    let all: usize = key_values(outcomes).map(|kv| bytes(kv)).sum();
    if all < SHARED_BYTES {
        return;
    }
    for kv in key_values(outcomes).filter(|kv| bytes(kv) < all / 4) {
        kv.key = Bytes::copy_from_slice(&kv.key);
        kv.value = Bytes::copy_from_slice(&kv.value);
    }
}

fn key_values(outcomes: &mut [Result<TxnOutcome, Error>]) -> impl Iterator<Item = &mut KeyValue> {
    let results = outcomes.iter_mut().flatten().flat_map(|outcome| &mut outcome.results);
    results.filter_map(|result| match result {
        OpResult::Get(kv) => kv.as_mut(),
        _ => None,
    })
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().ignore_poison()
}

/// Whether the error says that an answer was too large for the response to the batch.
fn is_too_large(error: &Error) -> bool {
    matches!(error.reason(), Reason::ResultTooLarge { .. })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::Command;
    use crate::codec::layout::Layout;
    use crate::types::{Op, TxnOp};

    /// Splits a response with three values of these lengths. Returns for each value whether it still points into the
    /// buffer of the response.
    fn are_shared(lengths: [usize; 3]) -> [bool; 3] {
        let outcomes = lengths.map(|length| {
            let (key, value) = (Bytes::from_static(b"k"), vec![0; length].into());
            let (revision, lease) = (Revision::from(2), None);
            let (create_revision, mod_revision) = (revision, revision);
            let kv = KeyValue { key, value, create_revision, mod_revision, version: 1, lease };
            let results = vec![OpResult::Get(Some(kv))];
            Ok(TxnOutcome { succeeded: true, revision, results })
        });
        let frame = Response::Queries(outcomes.into()).to_bytes();
        let answer = Response::from_bytes(frame.clone()).unwrap();
        let answers = split_response(BatchKind::LocalRead, answer, &[1; 3]).unwrap();
        let is_shared = |answer: &Result<Response, Error>| match answer {
            Ok(Response::Query(TxnOutcome { results, .. })) => match &results[..] {
                [OpResult::Get(Some(kv))] => frame.as_ptr_range().contains(&kv.value.as_ptr()),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        [0, 1, 2].map(|at| is_shared(&answers[at]))
    }

    /// The values of a batched response are slices of one buffer. Small values are copied out of a large buffer, so
    /// that holding one of them does not keep the whole buffer in memory.
    #[test]
    fn small_values_of_a_large_common_response_are_copied() {
        assert_eq!(are_shared([32, 1 << 20, 1 << 10]), [false, true, false]);
        assert_eq!(are_shared([32, 1 << 10, 32]), [true; 3], "the response is small");
    }

    #[test]
    fn reads_use_a_second_call_only_if_one_is_full_and_writes_always_do() {
        for kind in [BatchKind::LocalRead, BatchKind::QuorumRead] {
            let slots = [1, QUERIES_MAX - 1, QUERIES_MAX, 4096].map(|queued| kind.slots(queued));
            assert_eq!(slots, [SLOTS, SLOTS, 1, 1]);
        }
        assert_eq!([1, 4096].map(|queued| BatchKind::Write.slots(queued)), [1, 1]);
    }

    #[test]
    fn renewals_share_a_call_and_get_their_own_answers() {
        let lease = |number: u64| crate::types::LeaseId::from(number);
        let renewal = |leases: &[u64]| Request::KeepAlive {
            leases: leases.iter().map(|number| lease(*number)).collect(),
            forwarded: true,
        };
        let requests = vec![renewal(&[1]), renewal(&[2, 3])];
        let kind = RequestBatcher::default().kind(&requests[1]).unwrap();
        assert_eq!(kind, BatchKind::ForwardedRenewal);
        let parts: Vec<usize> = requests.iter().map(parts_of).collect();
        let merged = merge(kind, requests.clone());
        assert_eq!(merged, renewal(&[1, 2, 3]));
        assert_eq!(split_request(merged, &parts).collect::<Vec<_>>(), requests);
        let gone = || Err(Reason::LeaseNotFound { lease: lease(3) });
        let renewed = vec![Ok(SLOW), Ok(SLOW), gone()];
        let answers = split_response(kind, Response::KeepAlive(renewed), &parts).unwrap();
        assert!(matches!(&answers[0], Ok(Response::KeepAlive(it)) if it[..] == [Ok(SLOW)]));
        assert!(matches!(&answers[1], Ok(Response::KeepAlive(it)) if it[..] == [Ok(SLOW), gone()]));
    }

    /// A forwarded request can contain several writes of a remote client, and a follower may merge several such
    /// requests into one call. Splitting the call and its response must restore the boundaries between the requests.
    #[test]
    fn a_batch_of_writes_is_split_into_the_requests_it_was_made_of() {
        let put = |key: &'static str| Command::Txn(TxnOp::single(Op::put(key, "v").0)).into();
        let write = |keys: &[&'static str], forwarded| {
            let proposals = keys.iter().map(|key| put(key)).collect();
            Request::Propose { proposals, forwarded }
        };
        let batcher = RequestBatcher::default();
        for (forwarded, kind, keys) in [
            (false, BatchKind::Write, [&["a"][..], &["b"], &["c"]]),
            (true, BatchKind::ForwardedWrite, [&["a", "b", "c"], &["d"], &["e", "f"]]),
        ] {
            let requests = keys.map(|keys| write(keys, forwarded)).to_vec();
            assert!(requests.iter().all(|request| batcher.kind(request) == Some(kind)));
            let parts: Vec<usize> = requests.iter().map(parts_of).collect();
            let merged = merge(kind, requests.clone());
            assert_eq!(merged, write(&keys.concat(), forwarded));
            assert_eq!(split_request(merged, &parts).collect::<Vec<_>>(), requests);

            let refused =
                |at: usize| Err(Error::from(Reason::Compacted { at: (at as u64).into() }));
            let outcomes: Vec<_> = (0..keys.concat().len()).map(refused).collect();
            let answers =
                split_response(kind, Response::Propose(outcomes.clone()), &parts).unwrap();
            let lengths = answers.iter().map(|answer| match answer {
                Ok(Response::Propose(outcomes)) => outcomes.len(),
                other => panic!("{other:?}"),
            });
            assert_eq!(lengths.collect::<Vec<_>>(), parts);
            let short = Response::Propose(outcomes[1..].to_vec());
            let error = split_response(kind, short, &parts).unwrap_err();
            assert!(error.may_have_applied());
        }
    }
}
