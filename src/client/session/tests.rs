//! Tests of sessions: their renewal, their loss, and the cleanups after they are dropped.
//!
//! A *cleanup* is a lease revocation or key deletion that a destructor leaves to the client's background task.

use crate::client::Session;
use crate::client::fake::{Fake, Fault, Kind};
use crate::client::fixtures::{TTL, group_with_client, group_with_sessions, open};
use crate::error::{ErrorKind, Reason};
use crate::types::limits;
use futures::future::join_all;
use std::future::IntoFuture;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// A new group, and a session whose lease has the key `k`.
async fn session_with_key() -> (Fake, Session) {
    let (fake, [session]) = group_with_sessions().await;
    session.client().put("k", "v").lease(session.lease_id()).await.unwrap();
    (fake, session)
}

#[tokio::test(start_paused = true)]
async fn a_session_stays_alive_while_it_is_renewed() {
    let (fake, session) = session_with_key().await;
    sleep(TTL * 20).await;
    assert!(session.is_alive());
    assert_eq!(fake.keys(), ["k"]);
    let calls = fake.count(Kind::KeepAlive);
    assert!((55..=65).contains(&calls), "{calls} renewals in 20 lives");
}

/// The runtime has one thread, so the task that renews leases learns of the shutdown before it learns of the session.
#[tokio::test(start_paused = true)]
async fn a_shutdown_revokes_the_lease_of_a_session_that_has_just_opened() {
    let (_fake, client) = group_with_client();
    let session = client.session(TTL).await.unwrap();
    client.sender().runtime().end_sessions(TTL).await;
    assert!(!session.is_alive());
    assert!(client.lease_time_to_live(session.lease_id()).await.unwrap().is_none());
}

/// The session's deadline is measured from the time when the last successful renewal was sent.
#[tokio::test(start_paused = true)]
async fn in_an_outage_a_session_counts_as_lost_before_the_group_can_expire_its_lease() {
    for last_answer_takes in [0, 500, 1500].map(Duration::from_millis) {
        let (fake, [session]) = group_with_sessions().await;
        fake.next(Kind::KeepAlive, Fault::DelayAnswer(last_answer_takes));
        sleep(TTL / 3 + last_answer_takes + Duration::from_millis(1)).await;
        let sent = Instant::now() - last_answer_takes - Duration::from_millis(1);
        fake.down();
        session.lost().await;
        assert_eq!(sent.elapsed(), TTL - TTL / 10, "the margin is a tenth");
        assert!(!session.is_alive());
        // The session stays lost although the group still has the lease.
        fake.outage(None);
        sleep(TTL).await;
        assert!(!session.is_alive());
        assert_eq!(session.run(async {}).await.unwrap_err().kind(), ErrorKind::LeaseExpired);
    }
}

/// The test advances the clock past the session's deadline without letting the task that renews leases run.
#[tokio::test(start_paused = true)]
async fn a_session_is_lost_if_it_is_not_renewed_in_time() {
    let (fake, [session]) = group_with_sessions().await;
    tokio::time::advance(TTL).await;
    assert!(!session.is_alive(), "without any task having run");
    session.lost().await;
    fake.settle().await;
    assert!(!session.is_alive());
    assert_eq!(fake.count(Kind::KeepAlive), 0, "what is lost is not renewed");
}

#[tokio::test(start_paused = true)]
async fn a_session_is_lost_when_a_renewal_finds_no_lease() {
    let (fake, [session]) = group_with_sessions().await;
    fake.expire(session.lease_id());
    let began = Instant::now();
    session.lost().await;
    assert_eq!(began.elapsed(), TTL / 3);
}

#[tokio::test(start_paused = true)]
async fn a_session_survives_five_failed_renewals_in_a_row() {
    let (fake, [session]) = group_with_sessions().await;
    for _ in 0..3 {
        fake.next(Kind::KeepAlive, Fault::Refuse(Reason::NoLeader));
    }
    fake.next(Kind::KeepAlive, Fault::Hang);
    fake.next(Kind::KeepAlive, Fault::LoseAnswer);
    sleep(TTL * 2).await;
    assert!(session.is_alive());
}

#[tokio::test(start_paused = true)]
async fn the_renewals_of_a_thousand_sessions_are_batched_into_few_calls() {
    let (fake, client) = group_with_client();
    let sessions = join_all((0..1000).map(async |index: u64| {
        // Open the sessions at different times within a quarter of a second.
        sleep(Duration::from_micros(index * 250)).await;
        client.session(TTL).await.unwrap()
    }))
    .await;
    sleep(TTL * 10).await;
    assert!(sessions.iter().all(Session::is_alive));
    let calls = fake.count(Kind::KeepAlive);
    assert!(calls <= 32, "{calls} calls for 1,000 sessions in 10 lives");
    // A session with a much shorter time to live must not disturb the renewal of the other sessions.
    let short = client.session(Duration::from_secs(1)).await.unwrap();
    sleep(TTL).await;
    assert!(short.is_alive() && sessions.iter().all(Session::is_alive));
}

#[tokio::test(start_paused = true)]
async fn session_run_returns_the_output_of_its_future_or_fails_when_the_session_is_lost() {
    let (fake, [session]) = group_with_sessions().await;
    assert_eq!(session.run(async { 42 }).await.unwrap(), 42);
    fake.down();
    let began = Instant::now();
    let error = session.run(std::future::pending::<()>()).await.unwrap_err();
    assert_eq!(error.reason(), &Reason::SessionLost);
    assert!(std::error::Error::source(&error).is_some(), "and why");
    assert!(began.elapsed() < TTL);
}

#[tokio::test(start_paused = true)]
async fn session_run_fails_if_its_future_blocks_the_thread_past_the_session_deadline() {
    let (_fake, [session]) = group_with_sessions().await;
    let in_time = TTL - TTL / 10 - Duration::from_millis(1);
    session.run(async { Fake::block_thread(in_time) }).await.unwrap();
    let error = session.run(async { Fake::block_thread(Duration::from_millis(1)) }).await;
    assert_eq!(error.unwrap_err().reason(), &Reason::SessionLost);
    assert!(!session.is_alive());
}

#[tokio::test(start_paused = true)]
async fn closing_a_session_revokes_its_lease_and_ends_all_clones() {
    let (fake, session) = session_with_key().await;
    let clone = session.clone();
    session.close().await.unwrap();
    assert!(fake.keys().is_empty());
    assert!(!clone.is_alive());
    let proposals = fake.count(Kind::Propose);
    clone.close().await.unwrap();
    sleep(TTL * 3).await;
    assert_eq!(fake.count(Kind::KeepAlive), 0);
    assert_eq!(fake.count(Kind::Propose), proposals + 1);
}

#[tokio::test(start_paused = true)]
async fn a_session_dropped_during_an_outage_is_revoked_when_the_outage_ends() {
    let (fake, session) = session_with_key().await;
    let client = session.client().clone();
    let clone = session.clone();
    drop(session);
    fake.settle().await;
    assert_eq!(fake.keys(), ["k"], "a clone is left");
    fake.down();
    // The client is dropped first. The background task ends after it has revoked the lease.
    drop(client);
    drop(clone);
    let metrics = tokio::runtime::Handle::current().metrics();
    sleep(Duration::from_secs(1)).await;
    assert!(metrics.num_alive_tasks() > 0);
    fake.outage(None);
    sleep(Duration::from_secs(3)).await;
    assert!(fake.keys().is_empty());
    assert_eq!(metrics.num_alive_tasks(), 0);
}

/// The lease does not expire during the outage: afterwards the group gives each lease its full time to live again.
/// So only the revocation can delete the key.
#[tokio::test(start_paused = true)]
async fn a_dropped_session_is_revoked_after_an_outage_longer_than_its_ttl() {
    let (fake, session) = session_with_key().await;
    fake.down();
    drop(session);
    sleep(TTL * 2).await;
    fake.change_leader();
    fake.outage(None);
    sleep(TTL / 3).await;
    assert!(fake.keys().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_task_that_revokes_a_dropped_session_ends_if_the_group_stays_unavailable() {
    let (fake, [session]) = group_with_sessions().await;
    fake.down();
    drop(session);
    sleep(limits::CALL_TIMEOUT_MAX * 2).await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}

#[tokio::test(start_paused = true)]
async fn sessions_are_lost_when_the_node_is_shut_down() {
    let (fake, [session]) = group_with_sessions().await;
    fake.outage(Some(Reason::Closed));
    let began = Instant::now();
    session.lost().await;
    assert_eq!(began.elapsed(), TTL / 3);
    drop(session);
    fake.settle().await;
    assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 0);
}

/// The first revocation fails with `Closed`. The client must retry, because another member can still revoke the lease.
#[tokio::test(start_paused = true)]
async fn a_background_revocation_is_retried_if_its_member_has_shut_down() {
    let (fake, session) = session_with_key().await;
    fake.next(Kind::Propose, Fault::RefuseEach(Reason::Closed));
    drop(session);
    sleep(Duration::from_secs(1)).await;
    assert!(fake.keys().is_empty());
}

/// The first renewal is due a third of the time to live after the grant was *sent*, not after it was answered.
#[tokio::test(start_paused = true)]
async fn a_session_is_renewed_in_time_even_if_its_grant_was_slow() {
    let fake = Fake::new();
    fake.next(Kind::Propose, Fault::DelayAnswer(TTL * 2 / 3));
    let session = open(&fake.client()).await;
    sleep(TTL * 2).await;
    assert!(session.is_alive());
}

/// A lock guard or a task may still hold a clone of the session, so `close` cannot leave the revocation to the
/// destructor.
#[tokio::test(start_paused = true)]
async fn a_failed_close_revokes_the_lease_in_the_background_even_if_a_clone_remains() {
    let faults = || [Fault::Hang, Fault::Refuse(Reason::NoLeader), Fault::LoseAnswer];
    for (has_clone, fault) in
        [false, true].into_iter().flat_map(|it| faults().map(|fault| (it, fault)))
    {
        let (fake, session) = session_with_key().await;
        let _clone = has_clone.then(|| session.clone());
        fake.next(Kind::Propose, fault);
        let _ = timeout(Duration::from_secs(1), session.close()).await;
        sleep(Duration::from_secs(1)).await;
        assert!(fake.keys().is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn opening_a_session_retries_a_lease_grant_that_takes_longer_than_the_ttl() {
    let fake = Fake::new();
    let ttl = Duration::from_secs(1);
    for fault in [Fault::DelayAnswer(ttl), Fault::Hang] {
        fake.next(Kind::Propose, fault);
        let session = fake.client().session(ttl).await.unwrap();
        sleep(ttl * 3).await;
        assert!(session.is_alive());
    }
}

/// The answer to each renewal comes after the next renewal was sent, but before the session's deadline.
#[tokio::test(start_paused = true)]
async fn a_session_survives_renewals_that_take_most_of_the_time_until_its_deadline() {
    let (fake, [session]) = group_with_sessions().await;
    (0..20).for_each(|_| fake.next(Kind::KeepAlive, Fault::DelayAnswer(TTL * 2 / 5)));
    sleep(TTL * 3).await;
    assert!(session.is_alive());
}

/// The destructor of a lock guard deletes its key with `delete_in_background`, so many such calls can come at once.
#[tokio::test(start_paused = true)]
async fn background_deletions_are_batched_and_stop_when_the_session_is_lost() {
    let (fake, [session]) = group_with_sessions().await;
    let mut created = Vec::new();
    for index in 0..100 {
        created.push(session.client().put(format!("k{index}"), "v").await.unwrap());
    }
    let calls = fake.count(Kind::Propose);
    for (index, created) in created.iter().enumerate() {
        session.delete_in_background(format!("k{index}"), Some(*created));
    }
    session.delete_in_background("k-changed", Some(created[0]));
    for invalid in [String::new(), "k".repeat(5000)] {
        session.delete_in_background(invalid, None);
    }
    sleep(Duration::from_secs(1)).await;
    assert!(fake.keys().is_empty());
    assert_eq!(fake.count(Kind::Propose), calls + 1);
    fake.down();
    session.delete_in_background("k", Some(created[0]));
    session.lost().await;
    fake.outage(None);
    sleep(TTL).await;
    let calls = fake.count(Kind::Propose);
    sleep(TTL).await;
    assert_eq!(fake.count(Kind::Propose), calls);
}

/// The test calls `delete_in_background` while the write that creates the key is still in flight.
#[tokio::test(start_paused = true)]
async fn a_background_deletion_also_deletes_a_key_whose_write_arrives_late() {
    let (fake, [session]) = group_with_sessions().await;
    session.delete_in_background("late", None);
    // Wait for the maximum timeout of a call, so that the write arrives as late as it can.
    sleep(limits::CALL_TIMEOUT_MAX).await;
    // The test writes the key twice, as if two delayed attempts of the write arrived one after the other.
    for _ in 0..2 {
        fake.put("late", "v");
        sleep(Duration::from_secs(4)).await;
        assert!(fake.keys().is_empty());
    }
    sleep(Duration::from_secs(60)).await;
    let calls = fake.count(Kind::Propose);
    sleep(Duration::from_secs(60)).await;
    assert_eq!(fake.count(Kind::Propose), calls);
}

/// A request that is waiting when the runtime ends must neither panic nor hang.
#[test]
fn waiting_requests_fail_when_the_runtime_ends() {
    let build = || tokio::runtime::Builder::new_multi_thread().enable_time().build().unwrap();
    let (one, other) = (build(), build());
    let (fake, [session]) = one.block_on(group_with_sessions());
    let (lost, client) = (session.clone(), session.client().clone());
    fake.next(Kind::Propose, Fault::Hang);
    let lost = other.spawn(async move { lost.lost().await });
    let write = other.spawn(async move { client.put("k", "v").await.unwrap_err() });
    while fake.count(Kind::Propose) < 2 {
        std::thread::yield_now();
    }
    drop(one);
    other.block_on(lost).unwrap();
    let error = other.block_on(write).unwrap();
    assert_eq!(error.kind(), ErrorKind::Closed);
    assert!(error.may_have_applied());
    assert!(!session.is_alive());
    let after = other.block_on(session.client().put("k", "v").into_future()).unwrap_err();
    assert!(!after.may_have_applied(), "it was never sent");
}

/// The session is lost at once, and no timer of the ended runtime is polled.
#[test]
fn a_session_is_lost_when_the_runtime_of_its_client_ends() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let (one, other) = (runtime(), runtime());
    let (_fake, [session]) = one.block_on(group_with_sessions());
    let waiting = session.clone();
    let mut lost = Box::pin(async move { waiting.lost().await });
    let moment = Duration::from_millis(1);
    assert!(other.block_on(async { timeout(moment, lost.as_mut()).await }).is_err());
    drop(one);
    other.block_on(lost);
    assert!(!session.is_alive());
}

/// A process calls `clear_up` before it exits, so the group must have released the keys when the call returns.
#[tokio::test(start_paused = true)]
async fn the_clear_up_method_waits_until_the_lease_of_a_dropped_session_is_revoked() {
    let (fake, session) = session_with_key().await;
    let client = session.client().clone();
    drop(session);
    client.clear_up().await.unwrap();
    assert!(fake.keys().is_empty());
    for (outage, is_told) in [(Reason::NoLeader, false), (Reason::Closed, true)] {
        let session = client.session(TTL).await.unwrap();
        fake.outage(Some(outage.clone()));
        drop(session);
        let error = client.clear_up().await.unwrap_err();
        assert_eq!(*error.reason() == outage, is_told, "{error}");
        fake.outage(None);
    }
}

/// The application goes on using a client after the client's runtime has ended. This happens with a static client in
/// tests, where each test has its own runtime.
#[test]
fn after_the_runtime_of_a_client_has_ended_every_error_names_that_cause() {
    let build = || tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let (one, other) = (build(), build());
    let fake = Fake::new();
    let (client, session, mut watch, mut mirror, mut config) = one.block_on(async {
        let client = fake.remote_client();
        let session = client.session(TTL).await.unwrap();
        let watch = client.watch("k").await.unwrap();
        let mirror = client.mirror::<String>("k").await.unwrap();
        let config = client.config("c", 7).await.unwrap();
        (client, session, watch, mirror, config)
    });
    drop(one);
    other.block_on(async {
        let lost = session.run(std::future::pending::<()>()).await.unwrap_err();
        assert_eq!(*lost.reason(), Reason::SessionLost);
        assert!(lost.to_string().contains("runtime"), "{lost}");
        let errors = [
            client.put("k", "v").await.unwrap_err(),
            client.get("k").await.unwrap_err(),
            client.session(TTL).await.unwrap_err(),
            client.watch("k").await.unwrap_err(),
            client.clear_up().await.unwrap_err(),
            watch.recv().await.unwrap_err(),
            mirror.changed().await.unwrap_err(),
            mirror.ended().unwrap(),
            config.changed().await.unwrap_err(),
            config.ended().unwrap(),
        ];
        for error in errors {
            assert_eq!(*error.reason(), Reason::Closed);
            let text = error.to_string();
            assert!(text.contains("runtime") && text.contains("has ended"), "{text}");
            assert!(!text.contains("shut down"), "{text}");
        }
    });
}

#[tokio::test(start_paused = true)]
async fn a_reopened_session_ends_when_it_is_dropped_or_the_original_session_is_closed() {
    let (fake, [session]) = group_with_sessions().await;
    session.revoke_after(Duration::MAX);
    assert!(!session.is_alive() && !session.is_closed());
    let lasting = session.reopen().await.unwrap();
    for _ in 0..200 {
        let successor = session.reopen().await.unwrap();
        successor.client().put("k", "v").lease(successor.lease_id()).await.unwrap();
    }
    fake.settle().await;
    assert!(fake.keys().is_empty() && lasting.is_alive());
    assert!(session.inner.successors.lock().unwrap().len() < 50);
    session.clone().close().await.unwrap();
    assert!(!lasting.is_alive());
    assert_eq!(*session.reopen().await.unwrap_err().reason(), Reason::SessionLost);
}
