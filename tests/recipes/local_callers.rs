//! Many callers of one process want the same key, queue or lock.

use crate::anchor::serve;
use crate::kit::*;
use futures::future::{join_all, try_join_all};
use futures::{FutureExt, StreamExt, poll, stream};
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use quorate::{Client, ErrorKind, KeyRange, Reason};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const LONG_TTL: Duration = Duration::from_secs(600);

fn raised(count: Option<u32>) -> u32 {
    count.unwrap_or(0) + 1
}

/// Counts each attempt, whether its write succeeds or not.
async fn log_entries(client: &Client) -> u64 {
    client.status().await.unwrap().applied_index.unwrap()
}

#[tokio::test]
async fn updates_of_one_key_run_once_each_in_the_order_of_their_calls() {
    let (group, edits) = (with_clients(1).await, AtomicU32::new(0));
    let update_all = async |client: Client| {
        let counts = client.map::<u32>("counts/");
        let edit = |old| {
            edits.fetch_add(1, Ordering::Relaxed);
            Some(raised(old))
        };
        try_join_all((0..25).map(|_| counts.update("k", edit).into_future())).await
    };
    assert_eq!(group.on(1, update_all).await.unwrap(), Vec::from_iter((1..=25).map(Some)));
    assert_eq!(edits.into_inner(), 25);
}

#[tokio::test]
async fn transactions_on_one_key_or_range_run_at_most_twice_each() {
    let group = with_clients(1).await;
    let transact_all = async |client: Client| {
        let (counts, runs) = (client.map::<u32>("counts/"), Cell::new(0));
        let on_key = |_| {
            let raise = client.transact(async |tx| {
                runs.set(runs.get() + 1);
                let old = counts.get_in(tx, "k").await?;
                counts.put_in(tx, "k", &raised(old))
            });
            raise.into_future()
        };
        try_join_all((0..50).map(on_key)).await.unwrap();
        assert_eq!(counts.get("k").await.unwrap(), Some(50));
        assert!(runs.take() <= 101);
        let on_range = |_| {
            let append = client.transact(async |tx| {
                runs.set(runs.get() + 1);
                let length = tx.range(KeyRange::prefix("list/")).await?.len();
                tx.put(format!("list/{length}"), "");
                Ok(())
            });
            append.into_future()
        };
        try_join_all((0..50).map(on_range)).await.unwrap();
        assert!(runs.take() <= 101);
    };
    group.on(1, transact_all).await;
    assert_eq!(count(&group, "list/").await, 50);
}

#[tokio::test]
async fn calls_that_are_no_longer_polled_delay_an_update_only_once() {
    let update_beside = async |client: Client| {
        let counts = client.map::<u32>("counts/");
        let update = || counts.update("k", |old| Some(raised(old))).into_future().boxed();
        let mut stalled = Vec::from_iter((0..30).map(|_| update()));
        for call in &mut stalled {
            assert!(poll!(call).is_pending());
        }
        let began = Instant::now();
        for count in 1..=5 {
            assert_eq!(update().await.unwrap(), Some(count));
        }
        assert!(began.elapsed() < SECOND, "{:?}", began.elapsed());
        try_join_all(stalled).await.unwrap();
        assert_eq!(counts.get("k").await.unwrap(), Some(35));
    };
    with_clients(1).await.on(1, update_beside).await;
}

#[tokio::test]
async fn the_consumer_of_buffered_updates_can_update_the_same_key() {
    let consume = async |client: Client| {
        let (counts, began) = (client.map::<u32>("counts/"), Instant::now());
        let update = || counts.update("k", |old| Some(raised(old))).into_future();
        let mut updates = stream::iter(0..40).map(|_| update()).buffered(16);
        while let Some(updated) = updates.next().await {
            updated.unwrap();
            update().await.unwrap();
        }
        assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
        assert_eq!(counts.get("k").await.unwrap(), Some(80));
    };
    with_clients(1).await.on(1, consume).await;
}

#[tokio::test]
async fn a_slow_closure_keeps_its_turn() {
    let crowd = async |client: Client| {
        let (counts, runs) = (client.map::<u32>("counts/"), Cell::new(0));
        let slow = |_| {
            let raise = client.transact(async |tx| {
                runs.set(runs.get() + 1);
                let old = counts.get_in(tx, "k").await?;
                sleep(SECOND + MOMENT).await;
                counts.put_in(tx, "k", &raised(old))
            });
            raise.into_future()
        };
        try_join_all((0..6).map(slow)).await.unwrap();
        assert_eq!(runs.get(), 11);
    };
    with_clients(1).await.on(1, crowd).await;
}

#[tokio::test]
async fn a_party_that_was_just_dropped_does_not_count_for_the_next_one() {
    let group = with_clients(1).await;
    let barrier = session(&group, 1, LONG_TTL).await.barrier("step", 2);
    let try_alone = async |_| {
        for _ in 0..10 {
            assert!(timeout(MOMENT, barrier.wait("first")).await.is_err());
            assert!(!barrier.try_wait("second").await.unwrap());
        }
    };
    group.on(1, try_alone).await;
}

#[tokio::test]
async fn a_call_behind_too_many_others_fails_with_a_known_outcome() {
    let crowd = async |client: Client| {
        let counts = client.map::<u32>("counts/");
        let slow = |_| {
            let raise = client.transact(async |tx| {
                let old = counts.get_in(tx, "k").await?;
                sleep(MOMENT).await;
                counts.put_in(tx, "k", &raised(old))
            });
            raise.into_future()
        };
        let outcomes = join_all((0..60).map(slow)).await;
        let errors = Vec::from_iter(outcomes.into_iter().filter_map(Result::err));
        assert!(errors.len() > 20 && errors.len() < 40, "{}", errors.len());
        for error in &errors {
            assert!(!error.may_have_applied() && error.kind() == ErrorKind::Timeout, "{error}");
            assert!(error.to_string().contains("change the same key"), "{error}");
        }
        assert_eq!(counts.get("k").await.unwrap(), Some(60 - errors.len() as u32));
    };
    with_clients(1).await.on(1, crowd).await;
}

#[tokio::test]
async fn updates_of_one_key_share_the_saves_of_a_slow_anchor() {
    let anchor = MemoryAnchor::default();
    let group = Group::builder(1).anchor(anchor.clone()).start_service(serve).await.unwrap();
    anchor.set_fault(Some(AnchorFault::Slow(MOMENT)));
    let update_all = async |client: Client| {
        let (counts, began) = (client.map::<u32>("counts/"), Instant::now());
        let update = |_| counts.update("k", |old| Some(raised(old))).into_future();
        try_join_all((0..100).map(update)).await.unwrap();
        assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
        assert_eq!(counts.get("k").await.unwrap(), Some(100));
    };
    group.on(0, update_all).await;
}

#[tokio::test]
async fn an_update_does_not_refuse_because_of_an_unsaved_write_of_the_update_before_it() {
    let anchor = MemoryAnchor::default();
    let group = Group::builder(1).anchor(anchor.clone()).start_service(serve).await.unwrap();
    let book_twice = async |client: Client| {
        let seats = client.map::<u32>("seats/");
        seats.put("free", &1).await.unwrap();
        anchor.set_fault(Some(AnchorFault::Away));
        let take_one = |free: Option<u32>| free.unwrap_or(0).checked_sub(1).ok_or("sold out");
        let book =
            |_| seats.try_update("free", move |free| Ok(Some(take_one(free)?))).into_future();
        for booked in join_all((0..2).map(book)).await {
            let error = booked.unwrap_err().to_string();
            assert!(error.contains("store is not reached"), "{error}");
        }
    };
    group.on(0, book_twice).await;
}

#[tokio::test]
async fn a_process_that_keeps_a_key_busy_lets_the_others_write() {
    let group = Group::builder(1).real_time().start().await.unwrap();
    group.add_client().await.unwrap();
    let update = async |client: &Client| {
        client.map::<u32>("counts/").update("k", |old| Some(raised(old))).await.unwrap()
    };
    let is_done = Cell::new(false);
    let keep_busy = async |client: Client| {
        let caller = async |_| {
            while !is_done.get() {
                update(&client).await;
            }
        };
        join_all((0..4).map(caller)).await;
    };
    let from_afar = async |client: Client| {
        join_all((0..20).map(|_| update(&client))).await;
        is_done.set(true);
    };
    tokio::join!(group.on(0, keep_busy), group.on(1, from_afar));
}

#[tokio::test]
async fn counters_that_are_made_for_each_call_share_their_writes() {
    let group = with_clients(1).await;
    let add_all = async |client: Client| {
        let before = log_entries(&client).await;
        let add = async |_| client.counter("visits").add(1).await;
        let values = try_join_all((0..1000).map(add)).await.unwrap();
        assert_eq!(BTreeSet::from_iter(values), (1..=1000).collect());
        assert!(log_entries(&client).await < before + 10);
    };
    group.on(1, add_all).await;
}

#[tokio::test]
async fn workers_of_one_process_lose_no_race_for_a_task_or_a_number() {
    let group = with_clients(1).await;
    let session = session(&group, 1, LONG_TTL).await;
    let work = async |client: Client| {
        let queue = client.queue::<u32>("tasks");
        try_join_all((0..300).map(async |task| queue.push(&task).await)).await.unwrap();
        let (before, done) = (log_entries(&client).await, RefCell::new(BTreeSet::new()));
        let worker = async |_| {
            while let Some(task) = queue.try_take(&session).await.unwrap() {
                assert!(done.borrow_mut().insert(*task.value()));
                task.ack().await.unwrap();
            }
        };
        join_all((0..64).map(worker)).await;
        assert_eq!(done.take().len(), 300);
        let ids = try_join_all((0..160).map(|_| session.worker_id("api", 1000))).await.unwrap();
        assert_eq!(BTreeSet::from_iter(ids.iter().map(|id| id.get())), (0..160).collect());
        let entries = log_entries(&client).await - before;
        assert!(entries < 2 * 300 + 160 + 10, "{entries}");
    };
    group.on(1, work).await;
}

#[tokio::test]
async fn a_task_that_was_found_for_a_stalled_worker_goes_to_another_one() {
    let group = with_clients(1).await;
    let session = session(&group, 1, LONG_TTL).await;
    let work = async |client: Client| {
        let queue = client.queue::<u32>("tasks");
        queue.push(&7).await.unwrap();
        let mut stalled = queue.take(&session).boxed();
        assert!(poll!(&mut stalled).is_pending());
        // The first search is under way, so the next two workers share the second one.
        let mut also_stalled = queue.take(&session).boxed();
        assert!(poll!(&mut also_stalled).is_pending());
        drop(stalled);
        let task = timeout(3 * SECOND, queue.take(&session)).await.unwrap().unwrap();
        assert_eq!((*task.value(), task.delivery()), (7, 1));
    };
    group.on(1, work).await;
}

#[tokio::test]
async fn many_waiters_of_two_processes_get_a_lock_one_by_one_in_order() {
    let group = with_clients(2).await;
    let holder = session(&group, 0, LONG_TTL).await;
    let held = group.on(0, async |_| holder.lock("hot").await).await.unwrap();
    let (tokens, mut received) = tokio::sync::mpsc::unbounded_channel();
    let mut waiters = Vec::new();
    for process in [1, 2, 1] {
        let (session, tokens) = (session(&group, process, LONG_TTL).await, tokens.clone());
        let wait_all = async move {
            let wait = async |_| {
                let lock = session.lock("hot").await?;
                tokens.send(lock.token()).unwrap();
                sleep(Duration::from_millis(2)).await;
                tokens.send(lock.token()).unwrap();
                lock.release().await
            };
            join_all((0..40).map(wait)).await
        };
        waiters.push(begin(&group, process, wait_all).await);
    }
    let take_one_away = async |client: Client| {
        let queue = client.range(KeyRange::prefix("quorate/lock/hot/"));
        let newest = queue.sort(quorate::SortBy::CreateRevision).descending().await.unwrap();
        assert_eq!(newest.entries.len(), 121);
        client.delete(&newest.entries[3].key).await.unwrap();
    };
    group.on(0, take_one_away).await;
    // The copies of the queue have to be read again.
    group.isolate(1).await;
    group.on(0, compact).await;
    group.heal().await;
    assert!(received.is_empty());
    group.on(0, async |_| held.release().await).await.unwrap();
    let mut errors = Vec::new();
    for waiter in waiters {
        errors.extend(finish(&group, waiter).await.into_iter().filter_map(Result::err));
    }
    assert!(matches!(&errors[..], [error] if *error.reason() == Reason::SessionLost), "{errors:?}");
    let mut order = Vec::new();
    received.recv_many(&mut order, 1000).await;
    assert!(order.len() == 2 * 119 && order.is_sorted());
    assert_eq!(count(&group, "quorate/").await, 0);
}

#[tokio::test]
async fn the_parties_of_one_process_write_each_release_once() {
    let group = with_clients(1).await;
    let session = session(&group, 1, LONG_TTL).await;
    let pass = async |client: Client| {
        let (before, barrier) = (log_entries(&client).await, session.barrier("step", 10));
        try_join_all((0..200).map(|party| barrier.wait(party.to_string()))).await.unwrap();
        let entries = log_entries(&client).await - before;
        assert!(entries < 2 * 200 + 20 + 10, "{entries}");
    };
    group.on(1, pass).await;
    assert_eq!(count(&group, "quorate/").await, 0);
}
