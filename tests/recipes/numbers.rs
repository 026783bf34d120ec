//! Tests of counters, unique ids and worker ids.

use crate::kit::*;
use futures::FutureExt;
use futures::future::try_join_all;
use quorate::admin::Backup;
use quorate::{Client, ErrorKind, Node};
use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};
use tokio::time::timeout;

#[tokio::test]
async fn concurrent_additions_share_writes_and_each_gets_a_value_of_its_own() {
    let group = with_clients(1).await;
    let add = async |client: Client| {
        let counters = [client.counter("visits"), client.counter("visits")];
        try_join_all((0..1000).map(|it| counters[it % 2].add(1))).await
    };
    let before = revision(&group).await.get();
    assert_eq!(BTreeSet::from_iter(group.on(1, add).await.unwrap()), (1..=1000).collect());
    assert!(revision(&group).await.get() < before + 20);
}

#[tokio::test]
async fn an_addition_that_would_overflow_or_is_dropped_does_not_affect_the_others() {
    let group = with_clients(0).await;
    let add = async |client: Client| {
        let counter = client.counter("visits");
        let (mut first, mut second) = (counter.add(0).boxed(), counter.add(0).boxed());
        let mut third = counter.add(1).boxed();
        assert!(
            [&mut first, &mut second, &mut third].into_iter().all(|it| it.now_or_never().is_none())
        );
        drop(second); // `first` has its turn, and is not polled any more
        let (one, refused, two) = tokio::join!(third, counter.add(i64::MAX), counter.add(1));
        assert_eq!((one.unwrap(), two.unwrap()), (1, 2));
        assert_refused(&refused.unwrap_err(), "would overflow");

        let key = "quorate/counter/visits/value";
        let written = client.put(key, " -5\r\n").await.unwrap();
        assert_refused(&counter.add(i64::MIN).await.unwrap_err(), "is at -5");
        assert_eq!(client.get(key).await.unwrap().unwrap().mod_revision, written);
        client.put(key, "many").await.unwrap();
        assert_eq!(counter.add(1).await.unwrap_err().kind(), ErrorKind::Codec);
    };
    group.on(0, add).await;
}

#[tokio::test]
async fn a_lost_answer_neither_adds_twice_nor_repeats_an_id() {
    let (group, mut ids) = (with_clients(1).await, BTreeSet::new());
    let client = group.on(1, async |it| it).await;
    for round in 1..12 {
        let (counter, source) = (client.counter("visits"), client.ids("orders"));
        group.on(1, async |_| counter.get().await).await.unwrap();
        // The member ends at each step of the calls in turn.
        let both = async { tokio::try_join!(counter.add(1), source.next()) }.shared();
        drop(
            group.on(1, async |_| timeout(Duration::from_millis(round), both.clone()).await).await,
        );
        group.restart(0).await.unwrap();
        let (value, id) = group.on(1, async |_| both.await).await.unwrap();
        assert!(value == round as i64 && ids.insert(id));
    }
}

#[tokio::test]
async fn ids_do_not_repeat_across_names_blocks_and_a_restore() {
    let (dir, mut all) = (tempfile::tempdir().unwrap(), BTreeSet::new());
    let [old, new, file] = ["old", "new", "backup"].map(|it| dir.path().join(it));
    let mut take_ids = async |node: Node| {
        let sources = [node.client().ids("a"), node.client().ids("b")];
        for _ in 0..100 {
            let ids = try_join_all((0..50).map(|it| sources[it % 2].next())).await.unwrap();
            assert!(ids.into_iter().all(|id| id > 0 && all.insert(id)));
        }
        node.shutdown().await.unwrap();
    };
    let node = Node::builder(old).solo().await.unwrap();
    node.backup(tokio::fs::File::create(&file).await.unwrap()).await.unwrap();
    take_ids(node).await;
    Backup::restore(&file, &new).await.unwrap();
    take_ids(Node::builder(new).solo().await.unwrap()).await;
}

#[tokio::test]
async fn processes_that_start_together_get_the_lowest_worker_ids_and_a_further_one_waits() {
    let group = with_clients(1).await;
    let session = session(&group, 1, TTL).await;
    assert_refused(
        &group.on(1, async |_| session.worker_id("api", 0).await).await.unwrap_err(),
        "at least 1",
    );
    let take = async |_| try_join_all((0..12).map(|_| session.worker_id("api", 12))).await;
    let mut ids = group.on(1, take).await.unwrap();
    assert_eq!(BTreeSet::from_iter(ids.iter().map(|it| it.get())), (0..12).collect());

    let further = begin(&group, 1, async move { session.worker_id("api", 12).await }).await;
    assert!(!further.is_finished());
    ids.retain(|it| it.get() != 1);
    assert_eq!(finish(&group, further).await.unwrap().get(), 1);
}

#[tokio::test]
async fn ids_and_the_tokens_of_a_worker_id_rise_although_the_clock_goes_back_and_the_process_restarts()
 {
    let group = with_clients(1).await;
    let take = async |it: Client| {
        let worker = it.session(TTL).await.unwrap().worker_id("api", 1).await.unwrap();
        (worker, it.ids("orders").next().await.unwrap())
    };
    let (first, first_id) = group.on(1, take).await;
    group.set_clocks(UNIX_EPOCH).await;
    let second_id = group.on(1, async |it| it.ids("orders").next().await).await.unwrap();
    group.restart(1).await.unwrap();
    let (second, third_id) = group.on(1, take).await;
    assert!(
        first.get() == second.get() && first.token() < second.token() && group.elapsed() >= TTL
    );
    assert!(first_id < second_id && second_id < third_id);
}
