//! Tests of leader elections.

use super::Leader;
use crate::client::fake::{Fake, Fault, Kind};
use crate::client::fixtures::{
    TTL, group_with_client, group_with_sessions, open, still_pending_after,
};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::FencingToken;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

async fn name(leaders: &mut BoxStream<'static, Result<Option<Leader>>>) -> String {
    let leader = timeout(Duration::from_secs(60), leaders.next()).await.unwrap().unwrap();
    leader.unwrap().map_or("none".to_owned(), |leader| leader.name)
}

#[tokio::test(start_paused = true)]
async fn the_next_candidate_leads_after_the_first_resigns() {
    let (_fake, [one, other]) = group_with_sessions().await;
    let election = one.election("e");
    assert_eq!(election.leader().await.unwrap(), None);
    let leadership = election.campaign("one").await.unwrap();
    let leader = election.leader().await.unwrap().unwrap();
    assert_eq!((leader.name.as_str(), leader.token), ("one", leadership.token()));
    let election = other.election("e");
    let mut next = still_pending_after(Duration::from_secs(1), election.campaign("other")).await;
    leadership.proclaim("the one").await.unwrap();
    assert_eq!(election.leader().await.unwrap().unwrap().name, "the one");
    assert!(timeout(Duration::from_secs(1), next.as_mut()).await.is_err());
    let token = leadership.token();
    leadership.resign().await.unwrap();
    let leadership = next.await.unwrap();
    assert!(leadership.token() > token);
    assert_eq!(leadership.run(async { 42 }).await.unwrap(), 42);
}

/// An observer reports the oldest candidate as the leader, even if the latest change was to the key of another
/// candidate.
#[tokio::test(start_paused = true)]
async fn an_observer_sees_each_leader_once() {
    let (_fake, [one, other]) = group_with_sessions().await;
    let mut leaders = one.election("e").observe().await.unwrap();
    assert_eq!(name(&mut leaders).await, "none");
    let leadership = one.election("e").campaign("one").await.unwrap();
    assert_eq!(name(&mut leaders).await, "one");
    let election = other.election("e");
    let next = still_pending_after(Duration::from_secs(1), election.campaign("other")).await;
    assert!(timeout(Duration::from_secs(1), leaders.next()).await.is_err(), "a candidate is none");
    leadership.proclaim("the one").await.unwrap();
    assert_eq!(name(&mut leaders).await, "the one");
    // A new observer begins with the current leader.
    let mut late = other.election("e").observe().await.unwrap();
    assert_eq!(name(&mut late).await, "the one");
    drop(leadership);
    let second = next.await.unwrap();
    for leaders in [&mut leaders, &mut late] {
        assert_eq!(name(leaders).await, "other");
    }
    second.resign().await.unwrap();
    assert_eq!(name(&mut leaders).await, "none");
}

#[tokio::test(start_paused = true)]
async fn an_observer_continues_after_an_outage_and_a_compaction() {
    let fake = Fake::new();
    let (client, observer) = (fake.client(), fake.client());
    let one = open(&client).await;
    let leadership = one.election("e").campaign("one").await.unwrap();
    let mut leaders = open(&observer).await.election("e").observe().await.unwrap();
    assert_eq!(name(&mut leaders).await, "one");
    fake.down();
    assert!(timeout(TTL / 2, leaders.next()).await.is_err());
    fake.expire(one.lease_id());
    drop(leadership);
    let now = fake.put("x", "v");
    let now = fake.put("x", "v").max(now);
    fake.compact(now);
    fake.next(Kind::Query, Fault::Refuse(Reason::NoLeader));
    fake.outage(None);
    assert_eq!(name(&mut leaders).await, "none");
    fake.outage(Some(Reason::Closed));
    let end = leaders.next().await.unwrap().unwrap_err();
    assert_eq!(end.kind(), ErrorKind::Closed);
    assert!(leaders.next().await.is_none());
}

#[tokio::test(start_paused = true)]
async fn dropping_a_campaign_withdraws_the_candidate() {
    let (fake, [one, other]) = group_with_sessions().await;
    let leadership = one.election("e").campaign("one").await.unwrap();
    let waited = timeout(Duration::from_secs(1), other.election("e").campaign("other")).await;
    assert!(waited.is_err());
    sleep(Duration::from_secs(1)).await;
    assert_eq!(fake.keys().len(), 1);
    drop(leadership);
    sleep(Duration::from_secs(1)).await;
    assert!(fake.keys().is_empty());
}

/// Each outage ends the session and the leadership. The loop must drop the running work before it starts the work again
/// under a new session.
#[tokio::test(start_paused = true)]
async fn after_a_lost_session_run_as_leader_drops_its_work_before_it_starts_the_work_again() {
    let (fake, [session]) = group_with_sessions().await;
    let (running, terms) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
    struct Running(Arc<AtomicUsize>);
    impl Drop for Running {
        fn drop(&mut self) {
            self.0.fetch_sub(1, Ordering::Relaxed);
        }
    }
    let counts = (running.clone(), terms.clone());
    let mut tasks = JoinSet::new();
    tasks.spawn(async move {
        let mut last = FencingToken::from(0);
        session
            .election("e")
            .run_as_leader("me", async move |leadership| {
                assert_eq!(counts.0.fetch_add(1, Ordering::Relaxed), 0, "one at a time");
                let _alive = Running(counts.0.clone());
                let number = counts.1.fetch_add(1, Ordering::Relaxed) + 1;
                assert!(leadership.token() > last);
                last = leadership.token();
                if number < 3 {
                    std::future::pending::<()>().await;
                }
                Err::<(), _>(Error::new(Reason::KeyNotFound))
            })
            .await
    });
    fake.settle().await;
    for expected in 1..3 {
        assert_eq!((running.load(Ordering::Relaxed), terms.load(Ordering::Relaxed)), (1, expected));
        fake.down();
        sleep(TTL * 2).await;
        assert_eq!(running.load(Ordering::Relaxed), 0, "without a group there is no leader");
        fake.outage(None);
        sleep(TTL).await;
    }
    let end = tasks.join_next().await.unwrap().unwrap().unwrap_err();
    assert_eq!(end.reason(), &Reason::KeyNotFound, "the error of the work");
    assert!(fake.keys().is_empty(), "and it has resigned");
}

/// The session is lost during an outage, but the group still has its lease. Dropping the `Session` would revoke the
/// lease, but the test keeps the `Session`, as an application may. So the loop must revoke the lease itself, or the
/// candidate's new key would wait behind its old key until the lease expires.
#[tokio::test(start_paused = true)]
async fn after_a_lost_session_run_as_leader_does_not_wait_for_its_old_key_to_expire() {
    let (fake, [session]) = group_with_sessions().await;
    let terms = AtomicUsize::new(0);
    let election = session.election("e");
    let mut lead = Box::pin(election.run_as_leader("me", async |_| {
        terms.fetch_add(1, Ordering::Relaxed);
        std::future::pending::<crate::error::Result<()>>().await
    }));
    assert!(timeout(TTL, lead.as_mut()).await.is_err());
    fake.down();
    assert!(timeout(TTL * 2, lead.as_mut()).await.is_err());
    fake.change_leader();
    fake.outage(None);
    assert!(timeout(TTL / 2, lead.as_mut()).await.is_err());
    assert_eq!(terms.load(Ordering::Relaxed), 2, "it leads again");
    assert_eq!(fake.keys().len(), 1);
}

/// A lack of space is transient, and must not end the campaign.
#[tokio::test(start_paused = true)]
async fn run_as_leader_retries_its_campaign_while_the_group_is_out_of_space() {
    let (fake, [session]) = group_with_sessions().await;
    for _ in 0..5 {
        fake.next(Kind::Propose, Fault::Refuse(Reason::NoSpace));
    }
    session.election("e").run_as_leader("me", async |_| Ok(())).await.unwrap();
}

/// After the first session is lost, the loop opens a new session. The test delays the answer to its lease grant by a
/// whole time to live, as an outage might, so the new session is lost before it is used.
#[tokio::test(start_paused = true)]
async fn run_as_leader_opens_another_session_if_the_new_one_is_lost_at_once() {
    let fake = Fake::new();
    let ttl = Duration::from_secs(2);
    let session = fake.client().session(ttl).await.unwrap();
    fake.expire(session.lease_id());
    session.lost().await;
    fake.next(Kind::Propose, Fault::DelayAnswer(ttl));
    session.election("e").run_as_leader("me", async |_| Ok(())).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn run_as_leader_returns_when_its_work_ends_or_its_session_is_closed() {
    let (fake, [session]) = group_with_sessions().await;
    session.election("e").run_as_leader("me", async |_| Ok(())).await.unwrap();
    assert!(fake.keys().is_empty());
    let election = session.election("e");
    let mut lead =
        Box::pin(election.run_as_leader("me", async |_| {
            std::future::pending::<crate::error::Result<()>>().await
        }));
    assert!(timeout(Duration::from_secs(1), lead.as_mut()).await.is_err());
    session.clone().close().await.unwrap();
    assert_eq!(lead.await.unwrap_err().reason(), &Reason::SessionLost);
}

/// The work may spawn a task that outlives the call and still holds the `Leadership`.
#[tokio::test(start_paused = true)]
async fn a_leadership_counts_as_lost_after_run_as_leader_was_dropped_or_has_returned() {
    let (fake, [session]) = group_with_sessions().await;
    let election = session.election("e");
    for is_dropped in [true, false] {
        let mut kept = None;
        let lead = election.run_as_leader("me", async |leadership| {
            kept = Some(leadership);
            if is_dropped { std::future::pending().await } else { Ok(()) }
        });
        assert_eq!(timeout(Duration::from_secs(1), lead).await.is_err(), is_dropped);
        let kept = kept.unwrap();
        timeout(Duration::from_secs(1), kept.lost()).await.expect("it is told");
        assert_eq!(kept.run(async {}).await.unwrap_err().reason(), &Reason::SessionLost);
        sleep(Duration::from_secs(1)).await;
        assert!(fake.keys().is_empty(), "the candidate has withdrawn");
    }
    assert!(session.is_alive());
}

/// Closing the original session ends the loop, even after that session was lost and the loop has opened a new one.
#[tokio::test(start_paused = true)]
async fn run_as_leader_with_a_new_session_returns_when_the_first_session_is_closed() {
    let (fake, [session]) = group_with_sessions().await;
    let first = session.lease_id();
    let election = session.election("e");
    let mut lead =
        Box::pin(election.run_as_leader("me", async |_| {
            std::future::pending::<crate::error::Result<()>>().await
        }));
    assert!(timeout(Duration::from_secs(1), lead.as_mut()).await.is_err());
    fake.expire(first);
    assert!(timeout(TTL, lead.as_mut()).await.is_err());
    assert_eq!(fake.keys().len(), 1, "it leads again");
    session.clone().close().await.unwrap();
    assert_eq!(fake.keys().len(), 1, "no other candidate may lead before the work is dropped");
    assert_eq!(timeout(TTL, lead).await.expect("ends").unwrap_err().reason(), &Reason::SessionLost);
    sleep(Duration::from_secs(1)).await;
    assert!(fake.keys().is_empty(), "and has withdrawn");
}

#[tokio::test(start_paused = true)]
async fn work_that_ends_after_the_leadership_was_lost_returns_session_lost() {
    let (_fake, client) = group_with_client();
    let leadership = open(&client).await.election("e").campaign("me").await.unwrap();
    let done = leadership.run(async { Fake::block_thread(TTL) }).await;
    assert_eq!(done.unwrap_err().reason(), &Reason::SessionLost);
    drop(leadership);
    // If the work finishes after the session was lost, the loop must return and not run the work a second time.
    let runs = AtomicUsize::new(0);
    for result in [Ok(()), Err(Error::new(Reason::EmptyKey))] {
        let election = open(&client).await.election("e");
        let lead = election.run_as_leader("me", async |_| {
            runs.fetch_add(1, Ordering::Relaxed);
            Fake::block_thread(TTL);
            result.clone()
        });
        let error = timeout(TTL * 2, lead).await.expect("it ends").unwrap_err();
        let own = result.clone().err();
        let expected = own.as_ref().map_or(&Reason::SessionLost, Error::reason);
        assert_eq!(error.reason(), expected);
    }
    assert_eq!(runs.load(Ordering::Relaxed), 2);
}

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn a_short_leadership_sends_as_many_requests_as_a_lock() {
    let (fake, [one, other]) = group_with_sessions().await;
    let requests = || [Kind::Propose, Kind::Query].map(|kind| fake.count(kind));
    let since = |before: [usize; 2]| [0, 1].map(|kind| requests()[kind] - before[kind]);
    one.lock("warm-up").await.unwrap().release().await.unwrap();
    other.lock("warm-up").await.unwrap().release().await.unwrap();

    let (before, first) = (requests(), one.lock("l").await.unwrap());
    let next = still_pending_after(SECOND, other.lock("l")).await;
    first.release().await.unwrap();
    next.await.unwrap().release().await.unwrap();
    let of_lock = since(before);

    let (before, first) = (requests(), one.election("e").campaign("one").await.unwrap());
    let election = other.election("e");
    let next = still_pending_after(SECOND, election.campaign("other")).await;
    first.resign().await.unwrap();
    next.await.unwrap().resign().await.unwrap();
    assert_eq!(since(before), of_lock);
}

#[tokio::test(start_paused = true)]
async fn a_head_makes_way_for_a_higher_priority_only_while_its_entry_exists() {
    let (fake, [one, other]) = group_with_sessions().await;
    fake.put("quorate/election-priority/e/gone", "99");
    let (low, high) = (one.election("e"), other.election("e").priority(10));
    let first = low.campaign("first").await.unwrap();
    let mut second = still_pending_after(SECOND, low.campaign("second")).await;
    let third = still_pending_after(SECOND, high.campaign("third")).await;
    first.resign().await.unwrap();
    assert!(timeout(SECOND, second.as_mut()).await.is_err());
    let third = third.await.unwrap();
    let token = third.token();
    fake.delete(
        fake.keys()
            .iter()
            .find(|it| {
                it.starts_with("quorate/election/e/")
                    && it.contains(&format!("{:016x}", other.lease_id().get()))
            })
            .unwrap(),
    );
    assert!(second.await.unwrap().token() > token);
    third.resign().await.unwrap_err();
    sleep(SECOND).await;
    assert_eq!(fake.keys(), ["quorate/election-priority/e/gone"]);
}

#[tokio::test(start_paused = true)]
async fn the_time_to_yield_begins_again_when_the_rival_returns_and_the_key_outlasts_the_grace_time()
{
    let (_fake, [one, other]) = group_with_sessions().await;
    let low = one.election("e").yield_after(SECOND * 5).stop_within(SECOND * 2);
    let (view, leadership) = (low.view().await.unwrap(), low.campaign("low").await.unwrap());
    let high = other.election("e").priority(1);
    assert!(timeout(SECOND * 4, high.campaign("high")).await.is_err());
    let mut next = still_pending_after(SECOND * 4, high.campaign("high")).await;
    assert!(!leadership.is_stop_requested());
    timeout(SECOND * 2, leadership.stop_requested()).await.unwrap();
    assert!(view.is_leader());
    timeout(SECOND * 3, leadership.lost()).await.unwrap();
    assert_eq!((view.is_leader(), view.leader()), (false, None));
    assert!(timeout(SECOND, next.as_mut()).await.is_err(), "the guard still exists");
    drop(leadership);
    let _next = next.await.unwrap();
    sleep(SECOND).await;
    assert_eq!(view.leader().unwrap().name, "high");
}

#[tokio::test(start_paused = true)]
async fn each_way_to_end_a_term_but_the_shutdown_leads_to_another_campaign() {
    let (fake, [session]) = group_with_sessions().await;
    let (health, signal) = tokio::sync::watch::channel(true);
    let election = session.election("e").priority(1).eligible(signal);
    let (view, mut terms) = (election.view().await.unwrap(), 0);
    let running = election.run_as_leader_until("me", sleep(TTL * 10), async |leadership| {
        terms += 1;
        assert_eq!(view.token(), Some(leadership.token()));
        match terms {
            1 => fake.expire(session.lease_id()),
            2 | 3 => drop(health.send_replace(false)),
            _ => {}
        }
        leadership.stop_requested().await;
        health.send_replace(true);
        if terms == 3 {
            std::future::pending::<()>().await;
        }
        Ok(terms)
    });
    assert_eq!(running.await.unwrap(), Some(4));
    assert!(!view.is_leader() && fake.keys().is_empty());
    drop(health);
    let error = election.run_as_leader("me", async |_| Ok(())).await.unwrap_err();
    assert!(matches!(error.reason(), Reason::BadOption { .. }), "{error}");
}
