//! Tests of locks. Each contender for a lock writes a key, its *entry* in the lock's queue. The contender with the
//! oldest entry holds the lock.

use super::LockGuard;
use crate::client::fake::{Fake, Fault, Kind};
use crate::client::fixtures::{
    TTL, group_with_client, group_with_sessions, open, still_pending_after,
};
use crate::client::{Client, Session};
use crate::error::{ErrorKind, Reason};
use crate::types::{LeaseId, Op, Revision};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

#[tokio::test(start_paused = true)]
async fn a_free_lock_is_acquired_in_one_call_and_each_new_holder_gets_a_larger_token() {
    let (fake, [session]) = group_with_sessions().await;
    session.client().put("k", "v").await.unwrap();
    let calls = fake.world().calls.len();
    let lock = session.lock("billing/nightly").await.unwrap();
    assert_eq!(fake.world().calls.len(), calls + 1);
    assert_eq!(fake.keys(), ["k", "quorate/lock/billing%2Fnightly/0000000000000001-0"]);
    let first = lock.token();
    assert_eq!(first.get(), fake.world().revision);
    lock.release().await.unwrap();
    assert_eq!(fake.keys(), ["k"]);
    let lock = session.lock("billing/nightly").await.unwrap();
    assert!(lock.token() > first);
}

#[tokio::test(start_paused = true)]
async fn a_lock_key_is_reused_after_a_confirmed_release_but_not_after_a_drop() {
    let (fake, [session]) = group_with_sessions().await;
    let first = session.lock("l").await.unwrap();
    let (keys, was_held) = (fake.keys(), first.held());
    first.release().await.unwrap();
    let second = session.lock("l").await.unwrap();
    assert_eq!(fake.keys(), keys);
    assert!(!session.client().txn().when(was_held).await.unwrap().succeeded);
    drop(second);
    let _third = session.lock("l").await.unwrap();
    assert_eq!(fake.keys(), ["quorate/lock/l/0000000000000001-1"]);
}

/// A release wakes only the next contender.
#[tokio::test(start_paused = true)]
async fn contenders_get_the_lock_in_order_and_are_woken_one_at_a_time() {
    check_hand_overs(7, 1).await;
}

#[tokio::test(start_paused = true)]
async fn many_contenders_of_one_client_get_the_lock_in_order_without_reading_the_queue_again() {
    // The last waiters are too few for a mirror of the queue, but they have joined it already.
    check_hand_overs(20, 0).await;
}

async fn check_hand_overs(contenders: usize, reads_of_each: usize) {
    let (fake, client) = group_with_client();
    let first = open(&client).await.lock("l").await.unwrap();
    let (sender, mut held) = mpsc::unbounded_channel();
    let mut tasks = JoinSet::new();
    for index in 0..contenders {
        let (session, sender) = (open(&client).await, sender.clone());
        tasks.spawn(async move {
            let lock = session.lock("l").await.unwrap();
            sender.send((index, lock)).unwrap();
            std::future::pending::<()>().await;
        });
        fake.settle().await;
    }
    let mut lock = first;
    for index in 0..contenders {
        assert!(held.try_recv().is_err(), "one at a time");
        let (token, queries) = (lock.token(), fake.count(Kind::Query));
        lock.release().await.unwrap();
        fake.settle().await;
        let (holder, guard) = held.try_recv().unwrap();
        assert_eq!(holder, index);
        assert!(guard.token() > token);
        assert_eq!(fake.count(Kind::Query), queries + reads_of_each, "only the next one looked");
        // The woken contender reads the queue from any member. That read must carry a minimum revision, so that the
        // member answers only after it has applied the release.
        let least = fake.world().revision_min.map(Revision::get);
        assert!(reads_of_each == 0 || least > Some(guard.token().get()), "{least:?}");
        lock = guard;
    }
}

#[tokio::test(start_paused = true)]
async fn dropping_a_guard_releases_the_lock() {
    let (fake, [one, other]) = group_with_sessions().await;
    let lock = one.lock("l").await.unwrap();
    let next = still_pending_after(Duration::from_secs(1), other.lock("l")).await;
    drop(lock);
    let lock = timeout(Duration::from_secs(1), next).await.unwrap().unwrap();
    assert_eq!(fake.keys().len(), 1);
    // A guard that is dropped during a short outage releases its lock after the outage.
    fake.down();
    drop(lock);
    sleep(TTL / 2).await;
    fake.outage(None);
    sleep(Duration::from_secs(2)).await;
    assert!(fake.keys().is_empty());
    assert!(other.is_alive());
}

/// The first call that releases the lock hangs. The session stays alive, so the key does not expire, and the client has
/// to repeat the call.
#[tokio::test(start_paused = true)]
async fn the_release_of_a_dropped_guard_is_repeated_until_it_succeeds() {
    let (fake, [session]) = group_with_sessions().await;
    let lock = session.lock("l").await.unwrap();
    fake.next(Kind::Propose, Fault::Hang);
    drop(lock);
    sleep(TTL * 3).await;
    assert!(session.is_alive());
    assert!(fake.keys().is_empty(), "otherwise no other contender gets the lock");
}

/// No matter when the future of `lock` is dropped, the contender's entry must be deleted. Otherwise the next contender
/// would wait for that entry.
#[tokio::test(start_paused = true)]
async fn a_cancelled_lock_call_removes_its_entry_from_the_queue() {
    let faults = [
        None,
        Some((Kind::Propose, Fault::Hang)),
        Some((Kind::Propose, Fault::DelayAnswer(Duration::from_secs(5)))),
        Some((Kind::Propose, Fault::LoseAnswer)),
        Some((Kind::Propose, Fault::Delay(Duration::from_secs(5)))),
    ];
    for fault in faults {
        let (fake, [holder, waiter, last]) = group_with_sessions().await;
        let lock = holder.lock("l").await.unwrap();
        if let Some((kind, fault)) = fault.clone() {
            fake.next(kind, fault);
        }
        drop(still_pending_after(Duration::from_secs(1), waiter.lock("l")).await);
        sleep(Duration::from_secs(3)).await;
        assert_eq!(fake.keys().len(), 1, "{fault:?}");
        let next = still_pending_after(Duration::from_secs(1), last.lock("l")).await;
        lock.release().await.unwrap();
        timeout(Duration::from_secs(1), next).await.unwrap().unwrap().release().await.unwrap();
        assert!(waiter.is_alive());
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_request_retried_after_a_lost_answer_creates_only_one_entry() {
    for fault in [Fault::LoseAnswer, Fault::DelayAnswer(Duration::from_secs(11)), Fault::Hang] {
        let fake = Fake::new();
        let session = fake.client().session(TTL * 10).await.unwrap();
        fake.next(Kind::Propose, fault);
        let lock = session.lock("l").await.unwrap();
        assert_eq!(fake.keys().len(), 1);
        lock.release().await.unwrap();
        assert!(fake.keys().is_empty());
    }
}

/// The answer to the insertion is lost, and the retry fails with `AnswerNotKept`, as it does if an answer was too large
/// for the group to store. That error tells the client that the insertion was applied, so the client reads its entry.
#[tokio::test(start_paused = true)]
async fn a_contender_reads_its_entry_if_the_retried_insertion_fails_with_answer_not_kept() {
    let (fake, [session]) = group_with_sessions().await;
    fake.next(Kind::Propose, Fault::LoseAnswer);
    let revision = Revision::from(2);
    fake.next(Kind::Propose, Fault::RefuseEach(Reason::AnswerNotKept { revision }));
    let lock = session.lock("l").await.unwrap();
    assert_eq!((lock.token().get(), fake.keys().len()), (2, 1));
    lock.release().await.unwrap();
    let calls = fake.count(Kind::Propose);
    sleep(TTL).await;
    assert_eq!(fake.count(Kind::Propose), calls, "the client does not search for it");
}

/// The first attempt to insert the entry times out. A retry takes the lock, and the lock is released. Only then is the
/// first attempt applied, which creates the key again. The client must delete that key.
///
/// A group normally ignores such a late duplicate, which it recognizes by the client's id. So the test makes the group
/// refuse to give the client an id.
#[tokio::test(start_paused = true)]
async fn an_entry_that_a_delayed_insertion_recreates_after_the_release_is_deleted() {
    let fake = Fake::new();
    let session = fake.client().session(TTL * 10).await.unwrap();
    fake.next(Kind::Register, Fault::Refuse(Reason::TooManyClients { limit: 1 }));
    fake.next(Kind::Propose, Fault::Hang);
    let lock = session.lock("l").await.unwrap();
    let [key] = &fake.keys()[..] else { panic!("one key") };
    lock.release().await.unwrap();
    fake.commit(vec![Op::put(key, "late").lease(session.lease_id())]);
    sleep(Duration::from_secs(5)).await;
    assert!(fake.keys().is_empty());
}

#[tokio::test(start_paused = true)]
async fn the_next_contender_gets_the_lock_when_the_session_of_the_holder_expires() {
    let fake = Fake::new();
    let (one, other) = (open(&fake.client()).await, open(&fake.client()).await);
    let lock = one.lock("l").await.unwrap();
    let began = Instant::now();
    let next = async {
        // Only the session `one` is cut off from the group. The session `other` renews its lease while it waits.
        let lock = other.lock("l").await.unwrap();
        (lock, began.elapsed())
    };
    let lost = async {
        lock.lost().await;
        began.elapsed()
    };
    fake.cut_off(one.lease_id());
    let ((next, taken), lost) = tokio::join!(next, lost);
    assert!(lost < taken, "{lost:?}, {taken:?}");
    assert!(next.token() > lock.token());
    let stale = one.client().txn().when(lock.held()).then(Op::put("k", "v")).await.unwrap();
    assert!(!stale.succeeded, "a stale holder cannot write");
    assert_eq!(lock.release().await.unwrap_err().reason(), &Reason::SessionLost);
    let held = other.client().txn().when(next.held()).then(Op::put("k", "v")).await.unwrap();
    assert!(held.succeeded);
}

#[tokio::test(start_paused = true)]
async fn a_contender_whose_session_expires_gets_an_error() {
    let (fake, [one, other]) = group_with_sessions().await;
    let lock = one.lock("l").await.unwrap();
    let next = still_pending_after(Duration::from_millis(1), other.lock("l")).await;
    // The waiting contender's entry expires, and then the holder releases the lock. The contender must not get the
    // lock.
    fake.expire(other.lease_id());
    lock.release().await.unwrap();
    let error = next.await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::LeaseExpired);
}

#[tokio::test(start_paused = true)]
async fn a_contender_keeps_waiting_for_the_holder_when_its_predecessor_cancels() {
    let (fake, sessions) = group_with_sessions::<3>().await;
    let lock = sessions[0].lock("l").await.unwrap();
    let second = still_pending_after(Duration::from_millis(1), sessions[1].lock("l")).await;
    let mut third = still_pending_after(Duration::from_millis(1), sessions[2].lock("l")).await;
    drop(second);
    assert!(timeout(Duration::from_secs(1), third.as_mut()).await.is_err());
    assert_eq!(fake.keys().len(), 2);
    drop(lock);
    let _lock = timeout(Duration::from_secs(1), third).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_failed_try_lock_leaves_no_key() {
    let (fake, [one, other]) = group_with_sessions().await;
    let lock = one.try_lock("l").await.unwrap().unwrap();
    assert!(other.try_lock("l").await.unwrap().is_none());
    assert!(one.try_lock("l").await.unwrap().is_none(), "not even the same session");
    assert_eq!(fake.keys().len(), 1);
    lock.release().await.unwrap();
    fake.next(Kind::Propose, Fault::LoseAnswer);
    let lock = other.try_lock("l").await.unwrap().expect("its own key is no other's");
    assert_eq!(fake.keys().len(), 1);
    drop(lock);
    sleep(Duration::from_secs(1)).await;
    assert!(fake.keys().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_waiting_contender_still_gets_the_lock_after_an_outage_and_a_compaction() {
    let (fake, [one, other]) = group_with_sessions().await;
    let lock = one.lock("l").await.unwrap();
    let mut next = still_pending_after(Duration::from_secs(1), other.lock("l")).await;
    fake.down();
    assert!(timeout(TTL / 2, next.as_mut()).await.is_err());
    fake.put("x", "v");
    let now = fake.put("x", "v");
    fake.compact(now);
    fake.outage(None);
    assert!(timeout(TTL / 2, next.as_mut()).await.is_err());
    lock.release().await.unwrap();
    let _lock = timeout(Duration::from_secs(1), next).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn an_overlong_lock_name_is_refused_and_the_client_sends_no_deletion() {
    let (fake, [session]) = group_with_sessions().await;
    let error = session.lock("n".repeat(2000)).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::InvalidInput);
    let calls = fake.count(Kind::Propose);
    sleep(TTL * 4).await;
    assert_eq!(fake.count(Kind::Propose), calls);
    assert!(session.is_alive());
}

/// Ten contenders each increment a counter with a separate read and write while they hold the lock.
#[tokio::test(start_paused = true)]
async fn updates_under_a_lock_are_not_lost() {
    let (_fake, client) = group_with_client();
    let mut tasks = JoinSet::new();
    for contender in 0..10u64 {
        let client = client.clone();
        tasks.spawn(async move {
            let session = open(&client).await;
            let sum = client.map::<u64>("sum");
            for round in 0..10 {
                let lock = session.lock("l").await.unwrap();
                let before = sum.get("").await.unwrap().unwrap_or(0);
                sleep(Duration::from_millis(contender + round)).await;
                sum.put("", &(before + 1)).await.unwrap();
                if round % 2 == 0 { lock.release().await.unwrap() } else { drop(lock) }
            }
        });
    }
    tasks.join_all().await;
    assert_eq!(client.map::<u64>("sum").get("").await.unwrap(), Some(100));
}

#[tokio::test(start_paused = true)]
async fn work_that_ends_after_the_lock_was_lost_returns_session_lost() {
    let (_fake, [session]) = group_with_sessions().await;
    let lock = session.lock("l").await.unwrap();
    let done = lock.run(async { Fake::block_thread(TTL) }).await;
    assert_eq!(done.unwrap_err().reason(), &Reason::SessionLost);
    let late = session.lock("l").await;
    assert_eq!(late.unwrap_err().reason(), &Reason::SessionLost);
}

#[test]
fn recipe_types_are_send_and_sync_and_their_futures_are_send() {
    fn check<T: Send + Sync + 'static>() {}
    check::<LockGuard>();
    check::<crate::recipes::Leadership>();
    check::<crate::recipes::Mirror<LeaseId>>();
    check::<crate::recipes::Config<LeaseId>>();
    fn send(_: impl Send) {}
    let _waits_can_too = |session: &Session, client: &Client| {
        send(session.lock("l"));
        send(session.try_lock("l"));
        send(session.lost());
        send(session.clone().close());
        send(client.config("k", 1u32));
        send(client.watch("k").into_future());
        send(client.map::<u32>("k").update("k", |n| n));
    };
}

#[tokio::test(start_paused = true)]
async fn a_lock_key_stores_the_given_holder_name_or_else_the_host_and_pid() {
    let (fake, [session]) = group_with_sessions().await;
    let _locks = (session.lock("a").await, session.lock_as("b", "backup").await);
    let _tried = (session.try_lock("c").await, session.try_lock_as("d", "report").await);
    let values: Vec<_> = fake.world().keys.values().map(|kv| kv.value.clone()).collect();
    let own = super::process_name();
    assert_eq!(values, [own.clone(), "backup".into(), own.clone(), "report".into()]);
    assert!(own.ends_with(format!(":{}", std::process::id()).as_bytes()));
}
