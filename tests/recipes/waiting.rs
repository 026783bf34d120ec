//! Tests of semaphores, read-write locks and barriers.

use crate::kit::*;
use quorate::recipes::{Permit, ReadGuard, WriteGuard};
use quorate::testing::Group;
use quorate::{Client, Op, Reason, Result, Session};
use std::time::Duration;
use tokio::task::JoinHandle;
use tokio::time::timeout;

const LONG_TTL: Duration = Duration::from_secs(60);

async fn acquire(group: &Group, process: usize) -> JoinHandle<Result<Permit>> {
    let semaphore = session(group, process, TTL).await.semaphore("gpu", 2);
    begin(group, process, async move { semaphore.acquire().await }).await
}

async fn read(group: &Group, process: usize) -> JoinHandle<Result<ReadGuard>> {
    let lock = session(group, process, TTL).await.rw_lock("index");
    begin(group, process, async move { lock.read().await }).await
}

async fn write(group: &Group, process: usize) -> JoinHandle<Result<WriteGuard>> {
    let lock = session(group, process, TTL).await.rw_lock("index");
    begin(group, process, async move { lock.write().await }).await
}

async fn arrive(group: &Group, process: usize, session: &Session) -> JoinHandle<Result<()>> {
    let (barrier, name) = (session.barrier("load", 2), session.key_suffix().to_string());
    begin(group, process, async move { barrier.wait(name).await }).await
}

#[tokio::test]
async fn permits_pass_on_in_order_when_any_holder_releases_or_dies() {
    let group = with_clients(1).await;
    let (first, second) = (acquire(&group, 1).await, acquire(&group, 0).await);
    let (third, fourth) = (acquire(&group, 0).await, acquire(&group, 0).await);
    assert!(first.is_finished() && second.is_finished() && !third.is_finished());
    group.on(0, async |_| drop(second)).await;
    group.run_for(MOMENT).await;
    assert!(third.is_finished() && !fourth.is_finished());

    group.pause(1).await;
    let _fourth = finish(&group, fourth).await.unwrap();
    let stale = first.await.unwrap().unwrap();
    let fenced = async |it: Client| it.txn().when(stale.held()).then(Op::put("k", "")).await;
    assert!(!group.on(0, fenced).await.unwrap().succeeded);
}

#[tokio::test]
async fn no_permit_leaks_after_a_cancelled_wait_or_a_broken_connection() {
    let group = with_clients(1).await;
    let semaphore = session(&group, 1, LONG_TTL).await.semaphore("gpu", 1);
    for millis in (0..10).map(Duration::from_millis) {
        group.on(1, async |_| drop(timeout(millis, semaphore.acquire()).await)).await;
        // The member ends before the request, before its answer, or after both.
        let mut acquiring = Box::pin(semaphore.acquire());
        let early = group.on(1, async |_| timeout(millis, &mut acquiring).await).await;
        group.restart(0).await.unwrap();
        let permit = match early {
            Ok(permit) => permit.unwrap(),
            Err(_) => group.on(1, async |_| acquiring.await).await.unwrap(),
        };
        assert!(group.on(1, async |_| semaphore.try_acquire().await).await.unwrap().is_none());
        group.on(1, async |_| permit.release().await).await.unwrap();
        assert_eq!(count(&group, "quorate/").await, 0);
    }
}

#[tokio::test]
async fn another_number_of_permits_or_parties_is_refused_while_the_name_is_in_use() {
    let group = with_clients(0).await;
    let session = session(&group, 0, TTL).await;
    let (permit, _party) = (acquire(&group, 0).await, arrive(&group, 0, &session).await);
    let before = revision(&group).await;
    for size in [0, 1, 3, 20] {
        let words = |unit| match size {
            0 => format!("cannot have 0 {unit}"),
            _ => format!("is in use with 2 {unit}, not {size}"),
        };
        let acquired = group.on(0, async |_| session.semaphore("gpu", size).acquire().await).await;
        assert_refused(&acquired.unwrap_err(), &words("permits"));
        let waited = group.on(0, async |_| session.barrier("load", size).wait("x").await).await;
        assert_refused(&waited.unwrap_err(), &words("parties"));
    }
    assert_eq!(revision(&group).await, before);
    group.on(0, async |_| drop(permit)).await;
    group.run_for(MOMENT).await;
    assert!(group.on(0, async |_| session.semaphore("gpu", 3).acquire().await).await.is_ok());
}

#[tokio::test]
async fn a_downgrade_admits_the_next_readers_and_neither_a_writer_nor_a_reader_behind_it() {
    let group = with_clients(0).await;
    let first = finish(&group, write(&group, 0).await).await.unwrap();
    let (reader, writer, late_reader) =
        (read(&group, 0).await, write(&group, 0).await, read(&group, 0).await);
    assert!(!reader.is_finished());
    let downgraded = group.on(0, async |_| first.downgrade().await).await.unwrap();
    let token = finish(&group, reader).await.unwrap().token();
    group.run_for(SECOND).await;
    assert!(!writer.is_finished() && !late_reader.is_finished());

    group.on(0, async |_| drop(downgraded)).await;
    let writer = finish(&group, writer).await.unwrap();
    group.run_for(SECOND).await;
    assert!(writer.token() > token && !late_reader.is_finished());
    group.on(0, async |_| drop(writer)).await;
    assert!(finish(&group, late_reader).await.is_ok());
}

#[tokio::test]
async fn a_waiter_whose_session_has_ended_gets_neither_the_lock_nor_a_permit() {
    for is_revoked in [true, false] {
        let group = with_clients(1).await;
        let holders = (write(&group, 0).await, acquire(&group, 0).await, acquire(&group, 0).await);
        let (reader, writer, permit) =
            (read(&group, 1).await, write(&group, 1).await, acquire(&group, 1).await);
        group.pause(1).await;
        if is_revoked {
            group.lose_sessions(1).await;
        }
        group.on(0, async |_| drop(holders)).await;
        group.run_for(if is_revoked { MOMENT } else { TTL + SECOND }).await;
        group.resume(1).await;
        let errors = [
            finish(&group, reader).await.err(),
            finish(&group, writer).await.err(),
            finish(&group, permit).await.err(),
        ];
        assert!(errors.into_iter().all(|it| *it.unwrap().reason() == Reason::SessionLost));
    }
}

#[tokio::test]
async fn a_barrier_releases_whole_rounds_and_leaves_no_key() {
    let group = with_clients(1).await;
    let barrier = session(&group, 1, TTL).await.barrier("load", 5);
    let mut parties = Vec::new();
    for (arrivals, released) in [(4, 0), (9, 10), (2, 15)] {
        for _ in 0..arrivals {
            let (barrier, name) = (barrier.clone(), parties.len().to_string());
            let wait = async move { barrier.wait(name).await };
            group.on(1, async |_| parties.push(tokio::spawn(wait))).await;
        }
        group.run_for(SECOND).await;
        assert_eq!(parties.iter().filter(|it| it.is_finished()).count(), released);
    }
    for party in parties {
        party.await.unwrap().unwrap();
    }
    assert_eq!(count(&group, "quorate/").await, 0);
}

#[tokio::test]
async fn a_party_learns_of_its_release_after_further_rounds_and_a_compaction() {
    let group = with_clients(1).await;
    let absent = arrive(&group, 1, &session(&group, 1, LONG_TTL).await).await;
    group.pause(1).await;
    group.restart(0).await.unwrap();
    let session = session(&group, 0, TTL).await;
    for party in [
        arrive(&group, 0, &session).await,
        arrive(&group, 0, &session).await,
        arrive(&group, 0, &session).await,
    ] {
        finish(&group, party).await.unwrap();
    }
    group.on(0, compact).await;
    group.resume(1).await;
    finish(&group, absent).await.unwrap();
}

#[tokio::test]
async fn a_party_that_has_given_up_or_lost_its_session_does_not_count() {
    let group = with_clients(1).await;
    let (own, other) = (session(&group, 0, TTL).await, session(&group, 1, TTL).await);
    arrive(&group, 0, &own).await.abort();
    group.run_for(MOMENT).await;
    let lost = arrive(&group, 1, &other).await;
    group.lose_sessions(1).await;
    assert!(!arrive(&group, 0, &own).await.is_finished());
    assert_eq!(*finish(&group, lost).await.unwrap_err().reason(), Reason::SessionLost);
}

#[tokio::test]
async fn a_party_that_restarts_counts_once() {
    let group = with_clients(1).await;
    for _ in 0..3 {
        let barrier = session(&group, 1, LONG_TTL).await.barrier("load", 2);
        assert!(!begin(&group, 1, async move { barrier.wait("a").await }).await.is_finished());
        group.restart(1).await.unwrap();
    }
}
