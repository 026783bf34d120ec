//! The shortest call on keys and names gives the whole answer, and harms no other work.

use crate::anchor::start;
use crate::kit::{SECOND, TTL, assert_refused, warnings, with_clients};
use quorate::recipes::work_reports::WorkState;
use quorate::recipes::{Leadership, Schedule};
use quorate::testing::MemoryAnchor;
use quorate::{Client, KeyRange, Op, OpResult, Result, SortBy};
use std::sync::Arc;

#[tokio::test]
async fn a_range_has_all_its_entries_although_they_exceed_one_answer() {
    let reads = async |client: Client| -> Result<()> {
        for number in (0..100).rev() {
            client.put(format!("routes/{number:03}"), vec![b'x'; 100_000]).await?;
        }
        let before = client.put("routes/100", "").await?.get() - 1;
        let all = || client.range(KeyRange::prefix("routes/")).at(before.into());
        for (read, ends, count, more) in [
            (all(), ["000", "099"], 100, false),
            (all().descending(), ["099", "000"], 100, false),
            (all().sort(SortBy::CreateRevision), ["099", "000"], 100, false),
            (all().limit(90).with_count(), ["000", "089"], 90, true),
            (all().limit(100), ["000", "099"], 100, false),
            (all().sort(SortBy::ModRevision).descending().limit(60), ["000", "059"], 60, true),
        ] {
            let page = read.await?;
            let found = [0, page.entries.len() - 1].map(|at| page.entries[at].key.slice(7..));
            assert_eq!(found, ends);
            assert_eq!((page.entries.len(), page.more, page.count), (count, more, 100));
        }
        let uncounted = all().limit(90).await?;
        assert_eq!((uncounted.entries.len(), uncounted.more, uncounted.count), (90, true, 90));
        assert_eq!(client.range(KeyRange::prefix("routes/")).await?.entries.len(), 101);
        Ok(())
    };
    with_clients(1).await.on(1, reads).await.unwrap();
}

#[tokio::test]
async fn a_delete_removes_the_keys_of_recipes_only_if_it_names_them() {
    let deletes = async |root: Client| -> Result<()> {
        for client in [root.clone(), root.namespace("shop/")] {
            let lock = client.session(TTL).await?.lock("ledger").await?;
            let fill = async || {
                tokio::try_join!(async { client.put("q1", "").await }, async {
                    client.put("qz", "").await
                })
            };
            let wide = || KeyRange::prefix("q");
            fill().await?;
            assert_eq!(client.delete(wide()).await?, 2);
            fill().await?;
            let gone = client.delete("a".."r").prev().await?;
            assert_eq!(Vec::from_iter(gone.into_iter().map(|entry| entry.key)), ["q1", "qz"]);
            fill().await?;
            let outcome = client.txn().then(Op::txn([], [Op::delete(wide())], [])).await?;
            let [OpResult::Txn(nested)] = &outcome.results[..] else { panic!("{outcome:?}") };
            assert!(matches!(nested.results[..], [OpResult::Deleted { count: 2, .. }]));
            fill().await?;
            let transaction = client.transact(async |tx| {
                tx.delete(wide());
                tx.count(wide()).await
            });
            assert_eq!(transaction.await?, 1);
            assert_eq!(client.delete(KeyRange::prefix("quorate")).await?, 0);
            assert!(client.txn().when(lock.held()).await?.succeeded);

            assert_eq!(client.delete(KeyRange::prefix("quorate/lock/")).await?, 1);
            client.counter("visits").add(1).await?;
            _ = client.txn().delete_recipe_keys().then(Op::delete(wide())).await?;
            assert_eq!(client.range(wide()).await?.count, 0);
        }
        Ok(())
    };
    with_clients(0).await.on(0, deletes).await.unwrap();
}

async fn lead((): (), lead: Arc<Leadership>) -> Result<()> {
    lead.stop_requested().await;
    Ok(())
}

#[tokio::test]
async fn a_name_that_is_too_long_fails_only_its_work_and_the_error_counts_its_bytes() {
    warnings("");
    let group = start(1, &MemoryAnchor::default()).await.unwrap();
    let app = group.app(0).await;
    let name = "株".repeat(112);
    let spawn = async |client: Client| {
        app.spawn_leader("acme", (), lead);
        app.spawn_leader(&name, (), lead);
        app.spawn_shards(&name, 4, (), async |(), _| anyhow::Ok(()));
        app.spawn_job(&name, Schedule::every(SECOND).unwrap(), (), async |(), _| anyhow::Ok(()));
        let words = "株…\" has 336 bytes, and is too long";
        assert_refused(&app.lock(&name).await.unwrap_err(), words);
        assert_refused(&client.counter(&name).add(1).await.unwrap_err(), words);
        assert_refused(&client.queue(&name).push(&1).await.unwrap_err(), words);
        app.lock("株".repeat(100)).await.map(drop)
    };
    group.on(0, spawn).await.unwrap();
    group.run_for(SECOND * 40).await;
    assert!(app.leadership("acme").is_some() && !app.is_stopping());
    assert_eq!(warnings("has 336 bytes").len(), 3);
    let reports =
        group.on(0, async |client| client.admin().work_reports(None).await).await.unwrap();
    assert_eq!(reports.iter().filter(|report| report.state == WorkState::Failing).count(), 3);
}

#[tokio::test]
async fn invalid_work_that_is_spawned_after_the_start_fails_alone() {
    let group = start(1, &MemoryAnchor::default()).await.unwrap();
    let app = group.app(0).await;
    group.on(0, async |_| app.spawn_leader("acme", (), lead)).await;
    group.run_for(SECOND * 2).await;
    group.on(0, async |_| app.spawn_shards("none", 0, (), async |(), _| anyhow::Ok(()))).await;
    group.run_for(SECOND * 10).await;
    assert!(app.leadership("acme").is_some() && !app.is_stopping());
}

#[tokio::test]
async fn a_queue_accepts_no_task_that_a_worker_could_not_take_or_drop() {
    let pushes = async |client: quorate::Client| {
        client.queue("q".repeat(900)).push(&1).await.unwrap();
        let error = client.queue("q".repeat(975)).push(&1).await.unwrap_err();
        assert!(matches!(error.reason(), quorate::Reason::KeyTooLong { .. }), "{error}");
    };
    crate::kit::with_clients(0).await.on(0, pushes).await;
}
