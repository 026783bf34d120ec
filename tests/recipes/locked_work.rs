//! Tests of `App::with_lock`.

use crate::anchor::start;
use crate::kit::{MOMENT, SECOND, assert_refused, begin, count, finish, warnings};
use quorate::testing::{Group, MemoryAnchor};
use quorate::{App, Consistency, ErrorKind, KeyRange, Reason, Result};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tracing::instrument::WithSubscriber;
use tracing::{Instrument, Span};

type Steps = Arc<Mutex<Vec<&'static str>>>;

async fn group(count: usize) -> Group {
    start(count, &MemoryAnchor::default()).await.unwrap()
}

struct NoteEnd(Steps);

impl Drop for NoteEnd {
    fn drop(&mut self) {
        self.0.lock().unwrap().push("left");
    }
}

async fn charge(app: App, steps: Steps, takes: Duration) -> Result<()> {
    let work = app.with_lock("customer/7", async move |_| {
        steps.lock().unwrap().push("began");
        let _end = NoteEnd(Arc::clone(&steps));
        sleep(takes).await;
        steps.lock().unwrap().push("paid");
        Ok(())
    });
    work.await
}

async fn begin_charge(
    group: &Group,
    at: usize,
    steps: &Steps,
    seconds: u32,
) -> JoinHandle<Result<()>> {
    begin(group, at, charge(group.app(at).await, Arc::clone(steps), SECOND * seconds)).await
}

#[tokio::test]
async fn work_is_dropped_before_the_next_holder_begins() {
    let group = group(1).await;
    let (app, steps) = (group.app(0).await, Steps::default());
    let first = begin_charge(&group, 0, &steps, 8).await;
    let second = begin_charge(&group, 0, &steps, 1).await;
    let force_out =
        async |client: quorate::Client| client.force_out(app.session().await?.lease_id()).await;
    group.on(0, force_out).await.unwrap();
    assert_eq!(*finish(&group, first).await.unwrap_err().reason(), Reason::SessionLost);
    finish(&group, second).await.unwrap();
    assert_eq!(*steps.lock().unwrap(), ["began", "left", "began", "paid", "left"]);
    assert_eq!(count(&group, "quorate/lock/").await, 0);
}

#[tokio::test]
async fn work_outlasts_its_caller_but_a_waiter_that_hangs_up_never_begins() {
    let group = group(1).await;
    let steps = Steps::default();
    let holder = begin_charge(&group, 0, &steps, 2).await;
    begin_charge(&group, 0, &steps, 2).await.abort();
    holder.abort();
    group.run_for(SECOND * 6).await;
    assert_eq!(*steps.lock().unwrap(), ["began", "paid", "left"]);
    assert_eq!(count(&group, "quorate/lock/").await, 0);
}

#[tokio::test]
async fn the_wait_has_a_timeout_and_the_work_has_none() {
    let group = group(2).await;
    let (app, steps) = (group.app(1).await, Steps::default());
    let holder = begin_charge(&group, 0, &steps, 40).await;
    let error = group.on(1, async |_| charge(app.clone(), Steps::default(), SECOND).await).await;
    let text = error.unwrap_err().to_string();
    assert!(text.contains("\"customer/7\" is not taken after 10s, because it is"), "{text}");
    let patient = app.with_lock("customer/7", async |lock| Ok(lock.is_held()));
    assert!(group.on(1, async |_| patient.timeout(Duration::MAX).await).await.unwrap());
    finish(&group, holder).await.unwrap();
}

#[tokio::test]
async fn a_stop_waits_for_the_work_for_15_seconds() {
    warnings("");
    for (takes, expected) in [(12, &["began", "paid", "left"][..]), (60, &["began", "left"])] {
        let group = group(2).await;
        let steps = Steps::default();
        begin_charge(&group, 0, &steps, takes).await.abort();
        let began = group.elapsed();
        group.shutdown(0).await;
        assert_eq!(*steps.lock().unwrap(), expected);
        assert!(group.elapsed() - began < SECOND * 20);
    }
    assert_eq!(warnings("work under a lock is dropped").len(), 1);
}

#[tokio::test]
async fn work_that_asks_for_its_own_lock_fails_at_once_and_may_take_another() {
    let group = group(1).await;
    let app = group.app(0).await;
    let own = app.clone();
    let nested = app.with_lock("a", async move |_| {
        assert_refused(&own.lock("a").await.unwrap_err(), "holds the lock \"a\" already");
        assert!(own.try_lock("a").await?.is_none());
        let inner = own.clone();
        own.with_lock("b", async move |_| inner.with_lock("a", async |_| Ok(())).await).await
    });
    let began = group.elapsed();
    assert_refused(&group.on(0, async |_| nested.await).await.unwrap_err(), "\"a\" already");
    assert!(group.elapsed() - began < SECOND);

    // One task may queue twice, because neither call waits inside the other.
    let twice = || charge(app.clone(), Steps::default(), MOMENT);
    group.on(0, async |_| tokio::try_join!(twice(), twice())).await.unwrap();
}

#[tokio::test]
async fn inner_work_ends_with_the_outer_lock() {
    let group = group(1).await;
    let (app, steps) = (group.app(0).await, Steps::default());
    let inner = charge(app.clone(), Arc::clone(&steps), SECOND * 60);
    let outer = begin(&group, 0, app.with_lock("outer", |_| inner).into_future()).await;
    let keys = quorate::KeyRange::prefix("quorate/lock/outer/");
    group.on(0, async |client| client.delete(keys).await).await.unwrap();
    finish(&group, outer).await.unwrap_err();
    assert_eq!(*steps.lock().unwrap(), ["began", "left"]);
}

#[tokio::test]
async fn the_lock_is_free_after_an_error_and_after_a_guard_has_left_the_work() {
    let group = group(1).await;
    let app = group.app(0).await;
    let calls = async |_| {
        let failing = app.with_lock("a", async |_| Err::<(), _>(std::io::Error::other("declined")));
        assert!(failing.await.unwrap_err().to_string().contains("declined"));
        let kept = app.with_lock("a", async |lock| Ok(lock)).await?;
        assert!(!kept.is_held());
        app.try_lock("a").await
    };
    assert!(group.on(0, calls).await.unwrap().is_some());
}

#[tokio::test]
async fn a_timeout_says_whether_the_work_has_begun() {
    let group = group(1).await;
    let app = group.app(0).await;
    let calls = async |_| {
        let _held = app.lock("held").await.unwrap();
        let waits = async |app: App| app.with_lock("held", async |_| Ok(())).timeout(SECOND).await;
        let inner = app.clone();
        let worked = app.with_lock("outer", async move |_| waits(inner).await).await.unwrap_err();
        assert!(worked.may_have_applied(), "{worked}");
        assert!(!waits(app.clone()).await.unwrap_err().may_have_applied());
    };
    group.on(0, calls).await;
}

#[tokio::test]
async fn the_lock_is_free_at_the_return_however_the_work_has_ended() {
    let group = group(3).await;
    let follower = (group.leader().await + 1) % 3;
    let app = group.app(follower).await;
    let calls = async |client: quorate::Client| {
        // A read of the own member cannot wait for a deletion that is still under way.
        let locks = || client.range(KeyRange::prefix("quorate/lock/"));
        let held = async || locks().consistency(Consistency::Serializable).await.unwrap().count;
        app.with_lock("a", async |_| Ok(())).await.unwrap();
        assert_eq!(held().await, 0);
        app.with_lock("a", async |_| Err::<(), _>("declined")).await.unwrap_err();
        assert_eq!(held().await, 0);
        let _kept = app.with_lock("a", async |lock| Ok(lock)).await.unwrap();
        assert_eq!(held().await, 0);
    };
    group.on(follower, calls).await;
}

#[tokio::test]
async fn finished_work_returns_its_result_soon_although_the_release_hangs() {
    let group = group(3).await;
    let cut_off = (group.leader().await + 1) % 3;
    let app = group.app(cut_off).await;
    let locked = begin_charge(&group, cut_off, &Steps::default(), 2).await;
    let led = begin(&group, cut_off, async move {
        let election = app.session().await?.election("e");
        let work = async |_| {
            sleep(SECOND).await;
            Ok(7)
        };
        election.run_as_leader("me", work).await
    })
    .await;
    group.isolate(cut_off).await;
    group.run_for(SECOND * 3).await;
    assert!(locked.is_finished() && led.is_finished());
    locked.await.unwrap().unwrap();
    assert_eq!(led.await.unwrap().unwrap(), 7);
    group.heal().await;
    group.run_for(SECOND * 5).await;
    assert_eq!(count(&group, "quorate/lock/").await + count(&group, "quorate/election/").await, 0);
}

#[tokio::test]
async fn work_that_a_stop_drops_fails_with_an_error_that_says_it_has_begun() {
    let group = group(2).await;
    let app = group.app(0).await;
    let mut call = app.with_lock("a", |_| std::future::pending::<Result<()>>()).into_future();
    // The caller is the test, which outlives the process.
    group.on(0, async |_| tokio::time::timeout(SECOND, &mut call).await).await.unwrap_err();
    group.shutdown(0).await;
    let error = call.await.unwrap_err();
    assert!(error.kind() == ErrorKind::Closed && error.may_have_applied(), "{error}");
}

#[tokio::test]
async fn a_wait_of_zero_takes_a_free_lock_and_does_not_queue_for_a_held_one() {
    let group = group(2).await;
    let app = group.app(1).await;
    let at_once = || app.with_lock("a", async |_| Ok(())).timeout(Duration::ZERO);
    let calls = async |_| {
        at_once().await.unwrap();
        let guard = app.lock("a").await.unwrap();
        let began = tokio::time::Instant::now();
        let error = at_once().await.unwrap_err();
        assert_eq!(*error.reason(), Reason::DeadlinePassed { waited: Duration::ZERO });
        assert!(error.to_string().contains("\"a\" is held") && !error.may_have_applied());
        assert!(began.elapsed() < MOMENT);
        // The release of a dropped guard is still under way.
        drop(guard);
        at_once().await.unwrap();
        let inner = at_once().into_future();
        assert_refused(&app.with_lock("a", |_| inner).await.unwrap_err(), "\"a\" already");
    };
    group.on(1, calls).await;
}

#[tokio::test]
async fn work_runs_in_the_span_of_its_caller() {
    let app = quorate::testing::app().await.unwrap();
    let request = async {
        let span = tracing::info_span!("request");
        let expected = span.id().expect("the subscriber wants each span");
        let work = app.with_lock("a", async |_| {
            tokio::task::yield_now().await;
            Ok(Span::current().id())
        });
        assert_eq!(work.into_future().instrument(span).await.unwrap(), Some(expected));
    };
    request.with_subscriber(tracing_subscriber::registry()).await;
    app.shutdown().await.unwrap();
}
