//! Tests of the batcher. A fake sender passes each batch to the test, which answers it by hand.

use super::*;
use crate::error::Reason;
use futures::future::join_all;
use tokio::sync::{mpsc, watch};

const LIMITS: BatchLimits =
    BatchLimits { calls: 2, slow: Duration::from_millis(20), slow_calls: 16, parts: 100 };

/// A batch that the batcher has sent, with the channel on which the test answers it.
struct Sent {
    requests: Vec<usize>,
    deadlines: RangeInclusive<Instant>,
    answer: oneshot::Sender<Vec<BatchOutcome<usize>>>,
}

impl Sent {
    /// Answers each request with its own number.
    fn succeed(self) {
        self.answer.send(self.requests.into_iter().map(|it| Some(Ok(it))).collect()).unwrap();
    }
}

/// A fake sender that passes each batch to the test. A request is a number, which is also its size in bytes.
struct Scripted {
    calls: mpsc::UnboundedSender<Sent>,
    is_ready: watch::Sender<bool>,
}

impl BatchSender for Scripted {
    type Request = usize;
    type Answer = usize;

    fn size(request: &usize) -> (usize, usize) {
        (1, *request)
    }

    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async { drop(self.is_ready.subscribe().wait_for(|is_ready| *is_ready).await) })
    }

    fn send(
        &self,
        requests: Vec<usize>,
        deadlines: RangeInclusive<Instant>,
    ) -> BoxFuture<'_, Vec<BatchOutcome<usize>>> {
        let (answer, answered) = oneshot::channel();
        drop(self.calls.send(Sent { requests, deadlines, answer }));
        answered.map(|outcomes| outcomes.unwrap()).boxed()
    }

    fn closed(&self) -> Error {
        Reason::Closed.into()
    }
}

fn batcher_on(runtime: Handle) -> (Batcher<Scripted>, mpsc::UnboundedReceiver<Sent>) {
    let (calls, sent) = mpsc::unbounded_channel();
    (Batcher::new(Scripted { calls, is_ready: watch::Sender::new(true) }, LIMITS, runtime), sent)
}

fn after(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

fn submit(batcher: &Batcher<Scripted>, number: usize) -> Submitted<'_, Scripted> {
    batcher.submit(number, after(10))
}

#[tokio::test(start_paused = true)]
async fn queued_requests_are_sent_in_one_call_unless_they_were_dropped_or_have_timed_out() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    let (dropped, late) = (batcher.submit(8, after(1)), batcher.submit(9, after(0)));
    let queued = [(1, 5), (2, 3), (3, 8)].map(|(it, seconds)| batcher.submit(it, after(seconds)));
    drop(dropped);
    let call = calls.recv().await.unwrap();
    assert_eq!((&call.requests[..], &call.deadlines), (&[1, 2, 3][..], &(after(3)..=after(8))));
    call.succeed();
    let answers = join_all(queued).await.into_iter().map(|it| it.unwrap().unwrap());
    assert_eq!(answers.collect::<Vec<_>>(), [1, 2, 3]);
    assert!(late.await.is_none());
}

#[tokio::test(start_paused = true)]
async fn a_request_can_be_withdrawn_until_the_sender_is_ready() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    batcher.shared.sender.is_ready.send_replace(false);
    let [first, second] = [1, 2].map(|number| submit(&batcher, number));
    sleep(LIMITS.slow * 2).await;
    assert!(first.withdraw());
    batcher.shared.sender.is_ready.send_replace(true);
    let call = calls.recv().await.unwrap();
    assert_eq!(call.requests, [2]);
    assert!(!second.withdraw());
}

#[tokio::test(start_paused = true)]
async fn batches_obey_their_size_limits_and_a_full_batch_is_sent_as_one_extra_call() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    let requests = [CALL_BYTES + 1].into_iter().chain([1; LIMITS.parts * 3]);
    let _queued: Vec<_> = requests.map(|number| submit(&batcher, number)).collect();
    sleep(LIMITS.slow / 2).await;
    let sent: Vec<_> = std::iter::from_fn(|| calls.try_recv().ok()).collect();
    let lengths: Vec<_> = sent.iter().map(|call| call.requests.len()).collect();
    assert_eq!(lengths, [1, LIMITS.parts, LIMITS.parts]);
}

#[tokio::test(start_paused = true)]
async fn a_batched_call_is_cancelled_only_when_all_its_callers_have_dropped_their_requests() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    let [first, second] = [1, 2].map(|number| submit(&batcher, number));
    let mut call = calls.recv().await.unwrap();
    drop(first);
    sleep(LIMITS.slow * 2).await;
    assert!(!call.answer.is_closed());
    drop(second);
    timeout(LIMITS.slow, call.answer.closed()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn hanging_calls_delay_new_requests_only_briefly_until_a_hard_call_limit_is_reached() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    let (began, mut hanging) = (Instant::now(), Vec::new());
    for number in 0..LIMITS.slow_calls {
        hanging.push((submit(&batcher, number), calls.recv().await.unwrap()));
        let waited = began.elapsed().as_millis() / LIMITS.slow.as_millis();
        assert_eq!(waited as usize, number / LIMITS.calls);
    }
    assert!(submit(&batcher, 99).await.is_none(), "too many calls are in flight");
    assert!(calls.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_next_call_waits_briefly_until_the_previous_callers_have_taken_their_answers() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    let [first, second] = [1, 2].map(|number| submit(&batcher, number));
    calls.recv().await.unwrap().succeed();
    first.await;
    let third = submit(&batcher, 3);
    yield_now().await;
    second.await;
    let _never_polled = submit(&batcher, 4);
    let call = calls.recv().await.unwrap();
    assert_eq!(call.requests, [3, 4]);
    call.succeed();
    third.await;
    let (began, _fifth) = (Instant::now(), submit(&batcher, 5));
    assert_eq!(calls.recv().await.unwrap().requests, [5]);
    assert!((TAKEN_WITHIN..LIMITS.slow).contains(&began.elapsed()));
}

#[test]
fn dropping_the_runtime_fails_sent_requests_and_returns_all_others_as_unsent() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let (batcher, mut calls) = batcher_on(runtime.handle().clone());
    let sent = submit(&batcher, 1);
    let _call = runtime.block_on(calls.recv());
    let queued = submit(&batcher, 2);
    drop(runtime);
    let error = sent.now_or_never().unwrap().unwrap().unwrap_err();
    assert_eq!(*error.reason(), Reason::Closed);
    assert!(queued.now_or_never().unwrap().is_none());
    assert!(submit(&batcher, 3).now_or_never().unwrap().is_none());
}
