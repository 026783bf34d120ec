//! Tests of holders whose key or lease another client takes away.

use crate::client::Session;
use crate::client::fake::{Fake, Fault, Kind};
use crate::error::{Reason, Result};
use std::future::pending;
use std::pin::pin;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const TTL: Duration = Duration::from_secs(30);
const PROMISED: Duration = Duration::from_millis(500);
/// How long a lock is held before a test takes it away: once before the holder watches its key, and once after.
const AGES: [Duration; 2] = [Duration::ZERO, Duration::from_secs(2)];

async fn open(fake: &Fake) -> Session {
    fake.client().session(TTL).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_revoked_lease_cancels_work_under_a_lock_and_ends_the_session_within_500_ms() {
    for age in AGES {
        let fake = Fake::new();
        let session = open(&fake).await;
        let lock = session.lock("l").await.unwrap();
        sleep(age).await;
        fake.expire(session.lease_id());
        let both = async { tokio::join!(lock.run(pending::<()>()), session.lost()).0 };
        let error = timeout(PROMISED, both).await.unwrap().unwrap_err();
        assert_eq!(*error.reason(), Reason::SessionLost);
    }
}

#[tokio::test(start_paused = true)]
async fn a_deleted_key_ends_its_lock_or_leadership_but_not_other_locks_of_the_session() {
    for age in AGES {
        let fake = Fake::new();
        let session = open(&fake).await;
        let leadership = session.election("e").campaign("a").await.unwrap();
        let (lock, other) = (session.lock("l").await.unwrap(), session.lock("m").await.unwrap());
        sleep(age).await;
        let keys = fake.keys();
        fake.delete(&keys[0]);
        fake.delete(&keys[1]);
        let both = async { tokio::join!(lock.run(pending::<()>()), leadership.lost()).0 };
        let error = timeout(PROMISED, both).await.unwrap().unwrap_err();
        assert_eq!(
            error.to_string().split_once("; stop the work").unwrap().0,
            format!("the key {} was deleted, or its lease has ended", keys[1])
        );
        assert_eq!(*lock.release().await.unwrap_err().reason(), Reason::SessionLost);
        assert!(timeout(TTL * 2, other.lost()).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_holder_notices_that_its_key_was_deleted_and_compacted_during_an_outage() {
    for age in AGES {
        let fake = Fake::new();
        let session = open(&fake).await;
        let lock = session.lock("l").await.unwrap();
        sleep(age).await;
        fake.down();
        sleep(Duration::from_secs(3)).await;
        fake.delete(&fake.keys()[0]);
        fake.compact(fake.put("x", "v"));
        fake.outage(None);
        timeout(TTL / 2, lock.lost()).await.unwrap();
        assert!(session.is_alive());
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_whose_key_is_deleted_stops_and_campaigns_again() {
    let fake = Fake::new();
    let election = open(&fake).await.election("e");
    let mut tokens = Vec::new();
    let led = election.run_as_leader("a", async |leadership| -> Result<()> {
        tokens.push(leadership.token());
        if tokens.len() == 1 {
            fake.delete(&fake.keys()[0]);
            pending::<()>().await;
        }
        Ok(())
    });
    timeout(PROMISED, led).await.unwrap().unwrap();
    assert!(tokens[0] < tokens[1]);
}

#[tokio::test(start_paused = true)]
async fn a_service_registration_recreates_its_deleted_key_until_the_registration_is_dropped() {
    let fake = Fake::new();
    let session = open(&fake).await;
    let registration = session.register("billing", &1).await.unwrap();
    let keys = fake.keys();
    for age in AGES {
        sleep(age).await;
        fake.delete(&keys[0]);
        sleep(PROMISED).await;
        assert_eq!(fake.keys(), keys);
        registration.update(&2).await.unwrap();
    }
    drop(registration);
    sleep(PROMISED).await;
    assert!(fake.keys().is_empty() && session.is_alive());
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_is_held_briefly_opens_no_watch() {
    let fake = Fake::new();
    let session = open(&fake).await;
    session.lock("l").await.unwrap().release().await.unwrap();
    sleep(PROMISED).await;
    assert_eq!((fake.count(Kind::Query), fake.count(Kind::Watch)), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn force_out_waits_until_the_holder_drops_its_guard_or_its_time_to_live_has_passed() {
    for (holds_on, wanted) in [(Duration::from_secs(3), Duration::from_secs(3)), (TTL * 9, TTL)] {
        let fake = Fake::new();
        let (holder, waiter, operator) = (open(&fake).await, open(&fake).await, fake.client());
        let lock = holder.lock("l").await.unwrap();
        let began = Instant::now();
        let holding = pin!(async {
            timeout(PROMISED, lock.lost()).await.unwrap();
            sleep(holds_on).await;
            drop(lock);
            pending::<()>().await;
        });
        let forced =
            async { operator.force_out(holder.lease_id()).await.map(|()| began.elapsed()) };
        let next = async { waiter.lock("l").await.map(|_| began.elapsed()) };
        let (forced, next) = tokio::select! {
            () = holding => unreachable!(),
            both = async { tokio::try_join!(forced, next) } => both.unwrap(),
        };
        for took in [forced, next] {
            assert!((wanted..wanted + PROMISED).contains(&took), "{took:?}, not {wanted:?}");
        }
    }
}

/// The holder keeps its guard. Two `force_out` calls target its lease; a third targets their temporary lease.
#[tokio::test(start_paused = true)]
async fn concurrent_calls_of_force_out_do_not_release_a_held_lock_before_its_ttl() {
    let fake = Fake::new();
    let (holder, waiter, operator) = (open(&fake).await, open(&fake).await, fake.client());
    let _lock = holder.lock("l").await.unwrap();
    let began = Instant::now();
    let force = async |lease| operator.force_out(lease).await.map(|()| began.elapsed());
    // The first call's read is answered late, so that both calls see the key.
    fake.next(Kind::Leases, Fault::DelayAnswer(Duration::from_millis(10)));
    let later = async {
        sleep(PROMISED).await;
        let temporary = fake.world().keys.values().next().unwrap().lease.unwrap();
        force(temporary).await
    };
    let next = async { waiter.lock("l").await.map(|_| began.elapsed()) };
    let took = tokio::try_join!(force(holder.lease_id()), force(holder.lease_id()), later, next);
    let took = <[Duration; 4]>::from(took.unwrap());
    assert!(took.iter().all(|took| *took >= TTL), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn force_out_also_waits_for_a_lock_that_the_holder_takes_during_the_call() {
    let fake = Fake::new();
    let (holder, operator) = (open(&fake).await, fake.client());
    let first = holder.lock("first").await.unwrap();
    fake.next(Kind::Leases, Fault::DelayAnswer(PROMISED));
    let began = Instant::now();
    let holding = async {
        sleep(PROMISED / 2).await;
        let second = holder.lock("second").await;
        first.release().await.and(second)
    };
    tokio::try_join!(operator.force_out(holder.lease_id()), holding).map(drop).unwrap();
    assert!(began.elapsed() >= TTL);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_is_overwritten_without_a_lease_does_not_end_the_session() {
    let fake = Fake::new();
    let session = open(&fake).await;
    let lock = session.lock("l").await.unwrap();
    fake.put(&fake.keys()[0], "edited");
    timeout(PROMISED, lock.lost()).await.unwrap();
    drop(lock);
    sleep(PROMISED).await;
    assert!(session.is_alive() && fake.keys().is_empty());
}

#[tokio::test(start_paused = true)]
async fn key_lost_returns_an_error_for_a_missing_or_invalid_key_and_the_session_stays_alive() {
    let session = open(&Fake::new()).await;
    assert_eq!(*session.key_lost("missing", None).await.reason(), Reason::SessionLost);
    assert_eq!(*session.key_lost("", None).await.reason(), Reason::EmptyKey);
    assert!(session.is_alive());
}
