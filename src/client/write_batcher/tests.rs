//! Tests of the batcher with a service whose calls the test answers.

use super::*;
use crate::api::Command;
use crate::client::fake::Fake;
use crate::error::Reason;
use crate::types::{LeaseId, Revision};
use futures::future::join_all;
use futures::poll;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

/// A call that the batcher has made.
struct Sent {
    /// The number of each write.
    writes: Vec<u64>,
    timeout: Duration,
    answer: oneshot::Sender<Outcomes>,
}

impl Sent {
    /// Answers each write with its number as the revision.
    fn succeed(self) {
        let applied = |number: &u64| Ok(Applied::Revoked { revision: Revision::from(*number) });
        self.answer.send(Ok(self.writes.iter().map(applied).collect())).unwrap();
    }
}

fn batcher_on(runtime: Handle) -> (WriteBatcher, mpsc::UnboundedReceiver<Sent>) {
    let (sender, calls) = mpsc::unbounded_channel();
    let send = move |proposals: Vec<EncodedProposal>, timeout| {
        let number = |proposal: &EncodedProposal| match proposal.command() {
            Ok(Command::Revoke(lease)) => lease.get(),
            other => panic!("{other:?}"),
        };
        let (answer, answered) = oneshot::channel();
        drop(sender.send(Sent { writes: proposals.iter().map(number).collect(), timeout, answer }));
        answered.map(|outcomes| outcomes.unwrap()).boxed()
    };
    (WriteBatcher::new(RuntimeHandle::new(runtime), Arc::new(send)), calls)
}

fn submit_within(
    batcher: &WriteBatcher,
    number: u64,
    seconds: u64,
) -> BoxFuture<'_, Option<Result<Applied>>> {
    let proposal = Command::Revoke(LeaseId::from(number)).into();
    batcher.submit(proposal, Instant::now() + Duration::from_secs(seconds)).boxed()
}

fn submit(batcher: &WriteBatcher, number: u64) -> BoxFuture<'_, Option<Result<Applied>>> {
    submit_within(batcher, number, 10)
}

fn number(outcome: Option<Result<Applied>>) -> u64 {
    outcome.unwrap().unwrap().revision().get()
}

#[tokio::test(start_paused = true)]
async fn queued_writes_share_a_call_with_the_earliest_deadline() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    let dropped = submit_within(&batcher, 9, 1);
    let writes = [(1, 5), (2, 3), (3, 8)].map(|(it, seconds)| submit_within(&batcher, it, seconds));
    drop(dropped);
    let call = calls.recv().await.unwrap();
    assert_eq!((&call.writes[..], call.timeout), (&[1, 2, 3][..], Duration::from_secs(3)));
    call.succeed();
    assert_eq!(join_all(writes).await.into_iter().map(number).collect::<Vec<_>>(), [1, 2, 3]);
}

#[tokio::test(start_paused = true)]
async fn a_call_ends_when_all_its_futures_are_dropped() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    let [first, second] = [1, 2].map(|number| submit(&batcher, number));
    let mut call = calls.recv().await.unwrap();
    drop(first);
    sleep(SLOW * 2).await;
    assert!(!call.answer.is_closed());
    drop(second);
    timeout(SLOW, call.answer.closed()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn writes_wait_for_calls_that_hang_only_until_these_are_slow() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    let (began, mut hanging) = (Instant::now(), Vec::new());
    for number in 0..CALLS_MAX {
        hanging.push((submit(&batcher, number as u64), calls.recv().await.unwrap()));
        let waited = began.elapsed().as_millis() / SLOW.as_millis();
        assert_eq!(waited as usize, number / SLOTS);
    }
    assert!(submit(&batcher, 99).await.is_none(), "too many calls are in flight");
    assert!(calls.is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_next_call_waits_briefly_for_callers_that_have_an_answer() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    let [first, second] = [1, 2].map(|number| submit(&batcher, number));
    calls.recv().await.unwrap().succeed();
    first.await;
    let third = submit(&batcher, 3);
    tokio::task::yield_now().await;
    second.await;
    let _never_polled = submit(&batcher, 4);
    let call = calls.recv().await.unwrap();
    assert_eq!(call.writes, [3, 4]);
    call.succeed();
    third.await;
    let (began, _fifth) = (Instant::now(), submit(&batcher, 5));
    assert_eq!(calls.recv().await.unwrap().writes, [5]);
    assert!((TAKEN_WITHIN..SLOW).contains(&began.elapsed()));
}

#[tokio::test(start_paused = true)]
async fn only_a_refused_call_returns_its_writes_without_an_error() {
    let (batcher, mut calls) = batcher_on(Handle::current());
    let error = |reason| crate::error::Error::new(reason);
    for (error, is_passed_on) in [
        (error(Reason::TtlTooLarge), false),
        (error(Reason::NoLeader), true),
        (error(Reason::Malformed { what: "answer".into() }).unknown_outcome(), true),
    ] {
        let writes = [1, 2].map(|number| submit(&batcher, number));
        calls.recv().await.unwrap().answer.send(Err(error.clone())).unwrap();
        for outcome in join_all(writes).await {
            let reason = outcome.map(|outcome| outcome.unwrap_err().reason().clone());
            assert_eq!(reason.as_ref(), is_passed_on.then_some(error.reason()));
        }
    }
}

#[test]
fn the_end_of_the_runtime_answers_sent_queued_and_later_writes() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let (batcher, mut calls) = batcher_on(runtime.handle().clone());
    let sent = submit(&batcher, 1);
    let _call = runtime.block_on(calls.recv());
    let queued = submit(&batcher, 2);
    drop(runtime);
    let error = sent.now_or_never().unwrap().unwrap().unwrap_err();
    assert!(*error.reason() == Reason::Closed && error.may_have_applied());
    assert!(queued.now_or_never().unwrap().is_none());
    assert!(submit(&batcher, 3).now_or_never().unwrap().is_none());
}

#[tokio::test(start_paused = true)]
async fn a_batched_put_allocates_little() {
    let client = Fake::new().remote_client();
    client.put("registers", "the client").await.unwrap();
    let mut other = client.put("other", "in flight").into_future();
    let value = bytes::Bytes::from(vec![7; 256]);
    // Pretend that a write is in flight, so that `other` is batched and starts the task.
    let (_counted, _) = client.sender().batcher_for_test().begin();
    assert!(poll!(&mut other).is_pending());
    let mut put = None;
    let counted = allocation_counter::measure(|| {
        let started = put.insert(client.put("a-key", value).into_future());
        assert!(started.now_or_never().is_none());
    });
    assert!(counted.count_total <= 5 && counted.bytes_total <= 1024, "{counted:?}");
    assert!(other.await.unwrap() < put.unwrap().await.unwrap());
}
