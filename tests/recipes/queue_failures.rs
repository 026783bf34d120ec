//! A task of a queue is paused, counted and given up only for its own failures.

use crate::anchor::serve;
use crate::kit::*;
use futures::future::{pending, try_join_all};
use quorate::recipes::{QueueTask, WorkQueue};
use quorate::testing::{Group, MemoryAnchor};
use quorate::{Client, ErrorKind, KeyRange, Op, Result, Session};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const MINUTE: Duration = Duration::from_secs(60);

/// One replica with an anchor, and a remote client as process 1.
pub(crate) async fn with_anchor() -> Group {
    let anchor = MemoryAnchor::with_changes(1 << 20);
    let builder = Group::builder(1).anchor(anchor).timeout(10 * MINUTE);
    let group = builder.start_service(serve).await.unwrap();
    group.add_client().await.unwrap();
    group
}

async fn push_all(queue: &WorkQueue<u32>, count: u32) -> Result<()> {
    for value in 0..count {
        queue.push(&value).await?;
    }
    Ok(())
}

async fn take_batch(client: &Client, session: &Session, size: u32) -> Result<Vec<QueueTask<u32>>> {
    let mut batch = Vec::new();
    for _ in 0..size {
        batch.push(client.queue("mail").take(session).await?);
    }
    Ok(batch)
}

/// Lets process 1 take `count` tasks of "mail", and die with them.
async fn crash_with(group: &Group, count: u32) {
    let session = session(group, 1, TTL).await;
    let take = async move { take_batch(session.client(), &session, count).await };
    let _held = finish(group, begin(group, 1, take).await).await.unwrap();
    group.restart(1).await.unwrap();
    group.run_for(2 * TTL).await;
}

async fn dead(group: &Group, name: &str) -> Vec<u32> {
    let dead = group.on(0, async |client| client.queue::<u32>(name).dead().await).await.unwrap();
    dead.into_iter().map(|(_, value)| value.unwrap()).collect()
}

#[tokio::test]
async fn a_worker_that_waits_on_two_queues_gets_each_task_at_once_and_in_order() {
    let work = async |client: Client| {
        let session = client.session(TTL).await?;
        let [urgent, bulk] = ["urgent", "bulk"].map(|name| client.queue(name).deliveries_max(1));
        push_all(&urgent, 10).await?;
        push_all(&bulk, 10).await?;
        let (began, mut next) = (Instant::now(), [0, 0]);
        while next != [10, 10] {
            let (from, task) = tokio::select! {
                biased;
                task = urgent.take(&session) => (0, task?),
                task = bulk.take(&session) => (1, task?),
            };
            assert_eq!((*task.value(), task.delivery()), (next[from], 1));
            next[from] += 1;
            task.ack().await?;
        }
        assert!(began.elapsed() < SECOND);
        client.clear_up().await
    };
    let group = with_clients(1).await;
    group.on(1, work).await.unwrap();
    assert_eq!(count(&group, "quorate/").await, 2, "only the sequences stay");
}

#[tokio::test]
async fn a_take_that_is_cancelled_or_loses_its_session_leaves_the_key_of_a_suspect_as_it_was() {
    let group = with_clients(1).await;
    group.on(0, async |client| push_all(&client.queue("mail"), 1).await).await.unwrap();
    crash_with(&group, 1).await;
    crash_with(&group, 1).await;
    let work = async |client: Client, loses_session: bool| {
        let stored = async || client.range(KeyRange::prefix("quorate/queue/mail/task/")).await;
        let (queue, before) = (client.queue::<u32>("mail"), stored().await?.entries.remove(0));
        for polls in 1.. {
            let session = client.session(TTL).await?;
            let mut take = Box::pin(queue.take(&session));
            if let Some(task) = cancel_after(polls, &mut take).await {
                let task = task?;
                assert_eq!(task.delivery(), 3);
                let has_rewound = stored().await?.entries[0].create_revision > before.mod_revision;
                assert!(has_rewound, "no call has ended during its claim");
                task.ack().await?;
                break;
            }
            if loses_session {
                session.revoke_after(Duration::ZERO);
                take.as_mut().await.unwrap_err();
            }
            drop(take);
            sleep(MOMENT).await;
            let after = stored().await?.entries.remove(0);
            assert_eq!((after.key, after.version), (before.key.clone(), before.version));
        }
        push_all(&queue, 1).await
    };
    group.on(1, async |client| work(client, false).await).await.unwrap();
    crash_with(&group, 1).await;
    crash_with(&group, 1).await;
    group.on(1, async |client| work(client, true).await).await.unwrap();
}

#[tokio::test]
async fn drops_in_a_full_anchor_do_not_count_and_leave_the_reserve_to_settings() {
    let work = async |client: Client| {
        // A save of the full anchor can take a second, which would blur the pauses.
        let (queue, session) = (client.queue::<u32>("mail"), client.unsaved().session(TTL).await?);
        push_all(&queue, 3).await?;
        fill_anchor(&client).await;
        let began = Instant::now();
        for due in [0, 1, 3, 7] {
            let batch = take_batch(&client, &session, 3).await?;
            assert!(batch.iter().all(|task| task.delivery() == 1));
            assert_eq!(began.elapsed().as_secs(), due);
        }
        let task = queue.take(&session).await?;
        let refused = task.ack_with([Op::put("sent", vec![0; 1000])]).await.unwrap_err();
        assert_eq!(refused.kind(), ErrorKind::NoSpace);
        sleep(11 * SECOND).await;
        let usage = client.anchor_status().await?.unwrap().usage.unwrap();
        assert!(usage.bytes <= usage.bytes_max / 16 * 15, "{usage:?}");
        queue.take(&session).await?.ack_with([Op::put("sent", "")]).await
    };
    with_anchor().await.on(1, work).await.unwrap();
}

#[tokio::test]
async fn workers_that_race_for_tasks_drain_a_queue_when_the_reserve_is_full_too() {
    let group = with_anchor().await;
    let fill_all = async |client: Client| {
        push_all(&client.queue("mail"), 2).await.unwrap();
        fill_anchor(&client.with_reserve()).await;
    };
    let (fast, slow) = (session(&group, 0, TTL).await, session(&group, 1, TTL).await);
    // The slow worker stops after its search, and claims a task that is gone by then.
    let queue = slow.client().queue::<u32>("mail");
    for polls in 1..=4 {
        group.on(0, fill_all).await;
        let mut take = Box::pin(queue.try_take(&slow));
        assert!(group.on(1, async |_| cancel_after(polls, &mut take).await).await.is_none());
        group.pause(1).await;
        let overtake = async |client: Client| {
            let queue = client.queue::<u32>("mail");
            queue.take(&fast).await?.ack().await?;
            fill_anchor(&client.with_reserve()).await;
            queue.count().await
        };
        group.on(0, overtake).await.unwrap();
        group.resume(1).await;
        let finish = async |client: Client| {
            take.await?.unwrap().ack().await?;
            client.delete(KeyRange::prefix("fill/")).await
        };
        group.on(1, finish).await.unwrap();
    }
}

#[tokio::test]
async fn a_drop_while_the_group_refuses_all_puts_does_not_count() {
    let group = Group::builder(1).node(|node| node.quota(1 << 20)).start().await.unwrap();
    let work = async |client: Client| {
        let (queue, session) = (client.queue::<u32>("mail"), client.session(TTL).await?);
        push_all(&queue, 1).await?;
        let task = queue.take(&session).await?;
        fill(&client).await;
        assert_eq!(task.release().await.unwrap_err().kind(), ErrorKind::NoSpace);
        client.delete(KeyRange::prefix("fill/")).await?;
        assert_eq!(queue.take(&session).await?.delivery(), 1);
        Result::<()>::Ok(())
    };
    group.on(0, work).await.unwrap();
}

#[tokio::test]
async fn of_the_tasks_that_a_process_has_from_two_queues_only_the_one_that_crashes_it_is_dead() {
    let group = with_clients(1).await;
    for name in ["images", "films"] {
        group.on(0, async |client| push_all(&client.queue(name), 3).await).await.unwrap();
    }
    let (has_crashed, done) = (Arc::new(AtomicBool::new(false)), Arc::new(Mutex::new(0)));
    let seen_by_process = (Arc::clone(&has_crashed), Arc::clone(&done));
    let process = async move |client: Client| {
        let (has_crashed, done) = seen_by_process;
        // The session of the previous process ends meanwhile.
        sleep(2 * TTL).await;
        let session = client.session(TTL).await?;
        let worker = async |name: &str| -> Result<()> {
            loop {
                let task = client.queue::<u32>(name).take(&session).await?;
                sleep(SECOND).await;
                if (name, *task.value()) == ("films", 0) {
                    has_crashed.store(true, Ordering::SeqCst);
                    pending::<()>().await;
                }
                sleep(SECOND).await;
                task.ack().await?;
                *done.lock().unwrap() += 1;
            }
        };
        try_join_all(["images", "films"].repeat(3).into_iter().map(worker)).await?;
        Ok(())
    };
    group.spawn(1, process).await;
    let mut crashes = 0;
    while count(&group, "quorate/queue/films/dead/").await == 0 || *done.lock().unwrap() < 5 {
        assert!(crashes < 10 && group.elapsed() < 3 * MINUTE, "{crashes} crashes");
        assert!(dead(&group, "images").await.is_empty());
        group.run_for(MOMENT).await;
        if has_crashed.swap(false, Ordering::SeqCst) {
            crashes += 1;
            group.restart(1).await.unwrap();
        }
    }
    assert_eq!((dead(&group, "films").await, crashes), (vec![0], 5));
}

#[tokio::test]
async fn a_process_holds_one_suspect_beside_other_tasks_and_gets_the_next_when_that_is_done() {
    let group = with_clients(1).await;
    group.on(0, async |client| push_all(&client.queue("mail"), 5).await).await.unwrap();
    crash_with(&group, 3).await;
    let work = async |client: Client| {
        let (queue, session) = (client.queue::<u32>("mail"), client.session(TTL).await?);
        let mut batch = take_batch(&client, &session, 3).await?;
        assert_eq!(Vec::from_iter(batch.iter().map(|task| *task.value())), [0, 3, 4]);
        let other_session = client.unsaved().session(TTL).await?;
        assert!(queue.try_take(&other_session).await?.is_none());
        drop(batch.remove(0));
        let second = queue.try_take(&session).await?.unwrap();
        assert_eq!(*second.value(), 1);
        let ack_later = async {
            sleep(MOMENT).await;
            second.ack().await
        };
        let (third, acked) = tokio::join!(timeout(2 * MOMENT, queue.take(&session)), ack_later);
        assert_eq!(*third.unwrap()?.value(), 2);
        acked
    };
    group.on(1, work).await.unwrap();
}

#[tokio::test]
async fn a_batch_of_only_suspects_is_filled_and_its_crashes_count_for_none_of_them() {
    for is_full in [false, true] {
        let group = with_anchor().await;
        group.on(0, async |client| push_all(&client.queue("mail"), 3).await).await.unwrap();
        if is_full {
            group.on(0, async |client| fill_anchor(&client).await).await;
        }
        crash_with(&group, 3).await;
        crash_with(&group, 3).await;
        let session = session(&group, 1, TTL).await;
        let work = async move {
            let began = Instant::now();
            let batch = take_batch(session.client(), &session, 3).await?;
            // A full anchor has no room for the counts of shared turns.
            let (minutes, delivery) = if is_full { (1, 2) } else { (2, 3) };
            assert_eq!(began.elapsed().as_secs() / 60, minutes);
            assert!(batch.iter().all(|task| task.delivery() == delivery));
            try_join_all(batch.into_iter().map(QueueTask::ack)).await
        };
        finish(&group, begin(&group, 1, work).await).await.unwrap();
        assert_eq!(count(&group, "quorate/queue/").await, 1, "only the sequence stays");
    }
}

#[tokio::test]
async fn a_task_whose_worker_has_died_while_it_gave_the_task_back_is_delivered() {
    let group = with_clients(1).await;
    let mut keys = std::collections::BTreeSet::new();
    for polls in 1..12 {
        let id = group.on(0, async |client| client.queue("mail").push(&7).await).await.unwrap();
        let worker = session(&group, 1, TTL).await;
        let give_back = async |client: Client| {
            let queue = client.queue::<u32>("mail");
            let mut take = Box::pin(queue.take(&worker));
            let claims = || client.range(KeyRange::prefix("quorate/queue/mail/claim/"));
            while claims().await.unwrap().count == 0 {
                assert!(futures::poll!(&mut take).is_pending());
                sleep(MOMENT).await;
            }
            drop(take);
            cancel_after(polls, pending::<()>()).await
        };
        group.on(1, give_back).await;
        group.restart(1).await.unwrap();
        let next = async |client: Client| {
            let session = client.session(TTL).await?;
            let task = client.queue::<u32>("mail").take(&session).await?;
            let stored = client.range(KeyRange::prefix("quorate/queue/mail/task/")).await?.entries;
            assert_eq!((task.id(), stored.len()), (id, 1));
            keys.insert(stored[0].key.ends_with(b"/"));
            task.ack().await
        };
        group.on(0, next).await.unwrap();
    }
    assert_eq!(keys.len(), 2, "no crash has left the task under its other key");
    assert_eq!(count(&group, "quorate/").await, 1, "only the sequence stays");
}
