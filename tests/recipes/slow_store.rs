//! A store that answers each step late, and never fails, stops no group.

use crate::anchor::{alarms, serve};
use crate::kit::{SECOND, session};
use quorate::admin::StoredGroup;
use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject, SwapOutcome};
use quorate::recipes::Schedule;
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest step that the manual allows.
const STEP: Duration = Duration::from_secs(3);

async fn start(count: usize) -> Group {
    let anchor = MemoryAnchor::default();
    anchor.set_fault(Some(AnchorFault::Slow(STEP)));
    Group::builder(count).anchor(anchor).start_service(serve).await.unwrap()
}

async fn has(group: &Group, process: usize, key: &str) -> bool {
    group.on(process, async |client| client.get(key).await).await.unwrap().is_some()
}

async fn has_lost_writes(group: &Group, process: usize) -> bool {
    let status = group.on(process, async |client| client.anchor_status().await).await;
    status.unwrap().unwrap().lost.is_some()
}

#[tokio::test]
async fn a_group_with_a_slow_store_keeps_its_permit_and_admits_replicas() {
    let group = start(3).await;
    let outside = group.add_client().await.unwrap();
    let session = session(&group, outside, SECOND * 5).await;
    group.run_for(SECOND * 60).await;
    assert_eq!(alarms(&group).await, []);
    group.rolling_update(serve).await.unwrap();
    assert!(group.on(outside, async |_| session.is_alive()).await);
    assert!(!has_lost_writes(&group, outside).await);
}

#[tokio::test]
async fn writes_that_a_slow_store_has_saved_outlive_all_replicas() {
    let group = start(2).await;
    // The first save of a leader takes five steps, and waits for renewals.
    group.run_for(STEP * 10).await;
    for key in ["first", "second", "third"] {
        let save = group.on(0, async |client| client.put(key, "").timeout(STEP * 8).await);
        save.await.unwrap();
    }
    group.kill(0).await;
    group.kill(1).await;
    let next = [group.open_replica(serve).await.unwrap(), group.open_replica(serve).await.unwrap()];
    group.run_for(SECOND * 75).await;
    for process in next {
        assert!(has(&group, process, "third").await);
    }
}

#[tokio::test]
async fn the_survivor_of_two_goes_on_and_leaves_all_data_in_a_slow_store() {
    let group = start(2).await;
    group.run_for(SECOND * 10).await;
    let dead = group.leader().await;
    group.kill(dead).await;
    let put = group.on(1 - dead, async |client| client.put("key", "").timeout(SECOND * 45).await);
    put.await.unwrap();
    group.shutdown(1 - dead).await;
    let next = group.add_replica(serve).await.unwrap();
    group.run_for(STEP * 4).await;
    assert!(has(&group, next, "key").await);
    assert!(!has_lost_writes(&group, next).await);
}

#[tokio::test]
async fn a_job_starts_in_a_busy_group_with_a_slow_store() {
    let group = start(1).await;
    let app = group.app(0).await;
    let has_run = Arc::new(AtomicBool::new(false));
    let work = group.on(0, async |client| {
        let schedule = Schedule::every(SECOND * 10).unwrap();
        app.spawn_job("report", schedule, Arc::clone(&has_run), |has_run, _| async move {
            has_run.store(true, Ordering::SeqCst);
            Ok::<_, String>(())
        });
        while !has_run.load(Ordering::SeqCst) {
            client.unsaved().counter("steps").add(1).await.unwrap();
            sleep(SECOND / 2).await;
        }
    });
    work.await;
}

/// An empty store. Each read takes `count` round trips.
struct SteppingStore {
    count: u32,
    step: Duration,
}

impl Anchor for SteppingStore {
    fn read(&self, _: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        Box::pin(async move {
            for _ in 0..self.count {
                sleep(self.step).await;
            }
            Ok(None)
        })
    }

    fn swap(&self, _: AnchorSlot, _: Option<String>, _: Vec<u8>) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(async { Ok(SwapOutcome::Refused) })
    }
}

#[tokio::test(start_paused = true)]
async fn a_call_may_take_many_slow_steps_but_ends_if_it_hangs_or_never_completes() {
    let read = async |store| StoredGroup::new(store, "billing").timeout(SECOND * 5).record().await;
    assert_eq!(read(SteppingStore { count: 15, step: STEP }).await.unwrap(), None);

    let began = Instant::now();
    // Another future's timers wake the same task. They must not extend the limit of the read.
    let other_work = SteppingStore { count: u32::MAX, step: SECOND };
    tokio::select! {
        hanging = read(SteppingStore { count: 1, step: SECOND * 3600 }) => hanging.unwrap_err(),
        _ = other_work.read(AnchorSlot::Record) => unreachable!(),
    };
    assert_eq!(began.elapsed().as_secs(), 5);

    let began = Instant::now();
    read(SteppingStore { count: u32::MAX, step: STEP }).await.unwrap_err();
    assert_eq!(began.elapsed().as_secs(), 60);
}
