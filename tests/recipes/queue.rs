//! Tests of the work queue.

use crate::kit::*;
use futures::future::try_join_all;
use quorate::recipes::QueueTask;
use quorate::testing::Group;
use quorate::{Client, ErrorKind, KeyRange, Op, Reason, Result};
use std::collections::BTreeSet;
use tokio::task::JoinHandle;
use tokio::time::timeout;

async fn push(group: &Group, value: u32) -> u64 {
    group.on(0, async |it| it.queue("mail").push(&value).await).await.unwrap()
}

async fn take(group: &Group, process: usize) -> JoinHandle<Result<QueueTask<u32>>> {
    let session = session(group, process, TTL).await;
    begin(group, process, async move { session.client().queue("mail").take(&session).await }).await
}

#[tokio::test]
async fn one_worker_gets_the_tasks_in_order_and_many_workers_get_each_once() {
    let group = with_clients(1).await;
    let work = async |client: Client| {
        let (queue, session) = (client.queue::<u32>("mail"), client.session(TTL).await?);
        for value in 0..50 {
            queue.push(&value).await?;
        }
        for value in 0..10 {
            let task = queue.take(&session).await?;
            assert_eq!((*task.value(), task.delivery()), (value, 1));
            task.ack().await?;
        }
        let tasks = try_join_all((0..40).map(|_| queue.take(&session))).await?;
        assert_eq!(BTreeSet::from_iter(tasks.iter().map(|it| *it.value())), (10..50).collect());
        try_join_all(tasks.into_iter().map(QueueTask::ack)).await
    };
    group.on(1, work).await.unwrap();
    assert_eq!(count(&group, "quorate/").await, 1, "only the sequence stays");
}

#[tokio::test]
async fn a_task_stays_with_a_slow_worker_and_returns_when_its_session_ends() {
    let group = with_clients(1).await;
    let slow = take(&group, 1).await;
    let id = push(&group, 7).await;
    let slow = finish(&group, slow).await.unwrap();
    let next = take(&group, 0).await;
    group.run_for(5 * TTL).await;
    assert!(!next.is_finished());

    group.pause(1).await;
    let next = finish(&group, next).await.unwrap();
    assert!((next.id(), next.delivery()) == (id, 2) && next.token() > slow.token());
    group.resume(1).await;
    let late = group.on(1, async |_| slow.ack_with([Op::put("sent/slow", "")]).await).await;
    assert_eq!(*late.unwrap_err().reason(), Reason::SessionLost);
    group.on(0, async |_| next.ack_with([Op::put("sent/next", "")]).await).await.unwrap();
    assert_eq!((count(&group, "sent/slow").await, count(&group, "sent/next").await), (0, 1));
}

#[tokio::test]
async fn a_busy_worker_holds_no_task_that_it_has_not_begun() {
    let group = with_clients(1).await;
    let (_, second) = (push(&group, 1).await, push(&group, 2).await);
    let (_busy, other) = (take(&group, 1).await, take(&group, 0).await);
    assert!(other.is_finished());
    let task = other.await.unwrap().unwrap();
    assert_eq!((task.id(), task.delivery()), (second, 1));
}

#[tokio::test]
async fn a_task_is_kept_as_dead_after_the_deliveries_that_the_worker_allows() {
    let group = with_clients(0).await;
    let work = async |client: Client| {
        let (queue, session) =
            (client.queue::<u32>("mail").deliveries_max(2), client.session(TTL).await?);
        let texts = client.queue::<String>("mail");
        assert_eq!(
            texts.push(&"x".repeat(1 << 20)).await.unwrap_err().kind(),
            ErrorKind::InvalidInput
        );
        let (foreign, failing) = (texts.push(&"text".to_owned()).await?, queue.push(&7).await?);
        let texts = texts.deliveries_max(1);
        texts.take(&session).await?.release().await?;
        assert!(texts.try_take(&session).await?.is_none());
        assert_refused(
            &queue.clone().deliveries_max(0).take(&session).await.unwrap_err(),
            "at least 1",
        );
        drop(queue.take(&session).await?);
        queue.take(&session).await?.release().await?;
        assert!(timeout(SECOND, queue.take(&session)).await.is_err());

        let dead =
            Vec::from_iter(queue.dead().await?.into_iter().map(|(id, value)| (id, value.ok())));
        assert_eq!((dead, queue.count().await?), (vec![(foreign, None), (failing, Some(7))], 0));
        assert!(queue.delete_dead(foreign).await? && !queue.retry_dead(foreign).await?);
        assert!(queue.retry_dead(failing).await? && queue.dead().await?.is_empty());
        let task = queue.take(&session).await?;
        assert_eq!((task.id(), task.delivery()), (failing, 1));
        task.ack().await
    };
    group.on(0, work).await.unwrap();
}

#[tokio::test]
async fn an_acknowledgement_that_is_applied_during_a_force_out_succeeds() {
    let group = with_clients(1).await;
    push(&group, 7).await;
    let session = session(&group, 1, TTL).await;
    let task = group.on(1, async |it| it.queue::<u32>("mail").take(&session).await).await.unwrap();
    let finish_late = async {
        task.lost().await;
        task.ack_with([Op::put("sent", "")]).await
    };
    group
        .on(1, async |it| tokio::try_join!(it.force_out(session.lease_id()), finish_late))
        .await
        .unwrap();
    assert_eq!(count(&group, "sent").await, 1);
}

#[tokio::test]
async fn tasks_that_a_worker_cannot_decode_stay_for_one_that_can() {
    warnings("");
    let work = async |client: Client| {
        let session = client.session(TTL).await?;
        let old = client.queue::<u32>("two-releases");
        let new = client.queue::<i32>("two-releases");
        for value in -100..=0 {
            new.push(&value).await?;
        }
        old.take(&session).await?.ack().await?;
        timeout(SECOND, old.take(&session)).await.unwrap_err();
        assert_eq!((warnings("two-releases").len(), new.count().await?), (1, 100));
        let task = new.take(&session).await?;
        assert_eq!((*task.value(), task.delivery()), (-100, 1));
        task.release().await?;
        let paused = client.range(KeyRange::prefix("quorate/queue/two-releases/retry/")).await?;
        let key = &paused.entries[0].key;
        client.put(key, "5").await?; // an operator's correction
        assert_eq!(*old.take(&session).await?.value(), 5);
        client.namespace("other/").queue::<u32>("mail").take(&session).await
    };
    assert_refused(&with_clients(0).await.on(0, work).await.unwrap_err(), "namespace \"other/\"");
}

#[tokio::test]
async fn a_push_does_not_overwrite_a_task_from_another_group() {
    let group = with_clients(0).await;
    let next = revision(&group).await.get() + 3;
    for (dir, id) in [("task", next), ("dead", next + 1)] {
        let key = format!("quorate/queue/mail/{dir}/{id:020}");
        group.on(0, async |it| it.put(key, "1").await).await.unwrap();
    }
    assert_eq!(push(&group, 2).await, next + 2);
}

#[tokio::test]
async fn a_dropped_task_returns_after_pauses_that_grow_and_is_never_given_up() {
    warnings("");
    let group = with_clients(0).await;
    let work = async |client: Client| {
        let (queue, session) = (client.queue::<u32>("dropped"), client.session(TTL).await?);
        let id = queue.push(&7).await?;
        drop(queue.take(&session).await?);
        for (earlier, pause) in (1..).zip([1, 2, 4, 8, 16, 32]) {
            let began = tokio::time::Instant::now();
            let task = queue.take(&session).await?;
            assert_eq!((task.id(), task.delivery()), (id, earlier + 1));
            assert_eq!((began.elapsed() + MOMENT).as_secs(), pause);
        }
        client.clear_up().await?;
        assert_eq!((queue.count().await?, queue.dead().await?.len()), (1, 0));
        queue.push(&8).await?;
        assert_eq!(
            *queue.try_take(&session).await?.unwrap().value(),
            8,
            "it does not block others"
        );
        Result::<()>::Ok(())
    };
    group.on(0, work).await.unwrap();
    assert!(!warnings("quorate/queue/dropped/retry/").is_empty());
}

#[tokio::test]
async fn a_task_whose_worker_has_died_five_times_is_dead_and_logged() {
    warnings("");
    let group = with_clients(6).await;
    let id = push(&group, 7).await;
    for process in 1..=6 {
        let task = finish(&group, take(&group, process).await).await.unwrap();
        assert_eq!(task.delivery(), process as u64);
        if process == 3 {
            group.on(process, async |_| task.release().await).await.unwrap();
            continue;
        }
        group.kill(process).await;
    }
    let worker = take(&group, 0).await;
    group.run_for(TTL * 3).await;
    let dead = group.on(0, async |client| client.queue::<u32>("mail").dead().await).await.unwrap();
    assert!(!worker.is_finished() && dead[0].0 == id);
    assert_eq!(warnings("its worker has died").len(), 1);
}

#[tokio::test]
async fn a_pause_of_a_worker_whose_clock_is_far_ahead_does_not_strand_the_task() {
    let group = with_clients(1).await;
    push(&group, 7).await;
    group.set_clock(1, std::time::SystemTime::now() + SECOND * 86_400).await;
    let task = finish(&group, take(&group, 1).await).await.unwrap();
    group.on(1, async |_| task.release().await).await.unwrap();
    assert_eq!(finish(&group, take(&group, 0).await).await.unwrap().delivery(), 2);
}
