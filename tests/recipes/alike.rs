//! What all recipes have in common: guards, calls that do not wait, views, and warnings.

use crate::kit::*;
use anyhow::anyhow;
use quorate::testing::Group;
use quorate::{Client, Result};
use std::future::pending;
use tokio::time::{sleep, timeout};

#[tokio::test]
async fn each_guard_is_taken_without_a_wait_runs_work_that_fails_and_knows_of_its_loss() {
    let group = with_clients(1).await;
    let work = async |client: Client| -> Result<()> {
        macro_rules! check {
            ($session:ident, $take:expr, $rival:expr) => {
                let check = async {
                    let $session = client.session(TTL).await?;
                    let guard = $take.await?.unwrap();
                    assert!(guard.is_held() && $rival.await?.is_none());
                    let failing = async { Err::<(), _>(anyhow!("disk").context("report")) };
                    let error = guard.try_run(failing).await.unwrap_err();
                    assert_eq!(error.to_string(), "report: disk");
                    client.lease_revoke($session.lease_id()).await?;
                    let error = guard.try_run(pending::<Result<()>>()).await.unwrap_err();
                    assert!(error.to_string().contains("with a new session"), "{error}");
                    assert!(!guard.is_held());
                    Result::<()>::Ok(())
                };
                Box::pin(check).await?;
            };
        }
        let queue = client.queue("a");
        queue.push(&1).await?;
        check!(it, it.try_lock("a"), it.try_lock("a"));
        check!(it, it.election("a").try_campaign("1"), it.election("a").try_campaign("2"));
        check!(it, it.semaphore("a", 1).try_acquire(), it.semaphore("a", 1).try_acquire());
        check!(it, it.rw_lock("a").try_read(), it.rw_lock("a").try_write());
        check!(it, it.rw_lock("a").try_write(), it.rw_lock("a").try_read());
        check!(it, it.try_worker_id("a", 1), it.try_worker_id("a", 1));
        check!(it, queue.try_take(&it), queue.try_take(&it));
        Ok(())
    };
    group.on(1, work).await.unwrap();
}

#[tokio::test]
async fn only_the_last_party_passes_a_barrier_without_a_wait() {
    let group = with_clients(0).await;
    let barrier = session(&group, 0, TTL).await.barrier("a", 2);
    let try_wait = async || group.on(0, async |_| barrier.try_wait("second").await).await.unwrap();
    assert!(!try_wait().await);
    let first = barrier.clone();
    let first = begin(&group, 0, async move { first.wait("first").await }).await;
    assert!(!first.is_finished() && try_wait().await);
    finish(&group, first).await.unwrap();
}

#[tokio::test]
async fn a_party_that_does_not_wait_is_counted_only_if_it_passes() {
    let group = with_clients(1).await;
    let session = session(&group, 1, TTL).await;
    for delay in 0..30 {
        let barrier = session.barrier(delay.to_string(), 2);
        let late = async {
            tokio::time::sleep(SECOND / 1000 * delay).await;
            tokio::time::timeout(SECOND, barrier.wait("late")).await.is_ok()
        };
        let (early, late) =
            group.on(1, async |_| tokio::join!(barrier.try_wait("early"), late)).await;
        assert_eq!(early.unwrap(), late, "{delay} ms");
    }
}

#[tokio::test]
async fn views_report_changes_and_their_end() {
    let group = with_clients(1).await;
    let observed = session(&group, 0, TTL).await.election("a");
    let mut view = group.on(0, async |_| observed.view().await).await.unwrap();
    let owners = group.on(0, async |it| it.shard_owners("a").await).await.unwrap();
    let election = session(&group, 1, TTL).await.election("a");
    let mut own = group.on(1, async |_| election.view().await).await.unwrap();
    let _lead = group.on(1, async |_| election.campaign("one").await).await.unwrap();
    let leader = group.on(0, async |it| it.election_leader("a").await).await.unwrap();
    assert_eq!(leader.as_ref().unwrap().name, "one");
    assert_eq!(group.on(0, async |_| view.changed().await).await.unwrap(), leader);
    assert_eq!(group.on(1, async |_| own.changed().await).await.unwrap(), leader);
    group.on(1, async |_| timeout(SECOND, own.changed()).await).await.unwrap_err();

    group.isolate(1).await;
    assert_eq!(group.on(1, async |_| own.changed().await).await.unwrap(), None);
    assert!(view.ended().is_none() && owners.ended().is_none());
    group.shutdown(0).await;
    assert!(view.changed().await.is_err() && owners.ended().is_some());
}

#[tokio::test]
async fn many_candidates_in_a_full_group_say_why_once_a_minute() {
    warnings("");
    let group = Group::builder(1).node(|it| it.quota(1 << 20)).start().await.unwrap();
    let session = session(&group, 0, TTL).await;
    group.on(0, async |client| fill(&client).await).await;
    for number in 0..5 {
        let election = session.election(format!("in-full-group-{number}"));
        let work = async |_| pending::<quorate::Result<()>>().await;
        begin(&group, 0, async move { election.run_as_leader("me", work).await }).await;
    }
    for minutes in [1, 2] {
        group.run_for(40 * SECOND).await;
        let logged = warnings("in-full-group");
        assert!(logged.len() == minutes && logged[0].contains("quota"), "{logged:?}");
    }
}

#[tokio::test]
async fn a_transaction_that_an_outage_has_delayed_does_not_blame_other_clients() {
    let work = async |client: Client| {
        let delayed = client.transact(async |tx| {
            tx.get("key").await?;
            client.put("key", "").await?;
            sleep(6 * SECOND).await;
            tx.put("result", "");
            Ok(())
        });
        delayed.await.unwrap_err().to_string()
    };
    let error = with_clients(0).await.on(0, work).await;
    assert!(error.contains("unavailable") && !error.contains("other clients"), "{error}");
}
