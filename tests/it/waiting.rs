//! A start that waits logs for what, from which addresses, and what an operator can do.

use crate::kit::alone::is_alone;
use crate::kit::{HEARTBEAT, addresses, wait_for};
use crate::options::Warnings;
use futures::future::try_join_all;
use quorate::Node;
use std::time::Duration;
use tokio::task::JoinSet;

/// One test has all the waits, so that they run at the same time.
#[tokio::test(flavor = "multi_thread")]
async fn each_wait_is_logged_once_with_its_addresses_and_the_next_step() {
    if !is_alone("waiting::each_wait_is_logged_once_with_its_addresses_and_the_next_step") {
        return;
    }
    let (warnings, dir) = (Warnings::install(), tempfile::tempdir().unwrap());
    let all: [String; 7] = addresses(7).try_into().unwrap();
    let [founder, absent, joiner, damaged, source, left, lost] = all;
    let builder = |address: &String| {
        Node::builder(dir.path().join(address)).heartbeat(HEARTBEAT).listen(address)
    };
    let pairs = [[damaged.clone(), source.clone()], [left.clone(), lost.clone()]];
    for pair in &pairs {
        let nodes = try_join_all(pair.iter().map(|it| builder(it).form(pair))).await.unwrap();
        try_join_all(nodes.iter().map(Node::ready)).await.unwrap();
        try_join_all(nodes.into_iter().map(Node::shutdown)).await.unwrap();
    }
    std::fs::write(dir.path().join(&damaged).join("UNTRUSTED"), "").unwrap();
    warnings.take();

    let _ready = Node::builder(dir.path().join("ready")).solo().await.unwrap();
    // With this heartbeat the member reports a missing leader only after 100 s.
    let slow = builder(&left).heartbeat(Duration::from_secs(10));
    let _without_majority = slow.form(pairs[1].clone()).await.unwrap();
    let mut starts = JoinSet::new();
    starts.spawn(builder(&founder).form([founder.clone(), absent.clone()]));
    starts.spawn(builder(&joiner).join([absent.clone()]));
    starts.spawn(builder(&damaged).form(pairs[0].clone()));

    let mut logged = Vec::new();
    wait_for("four waits are logged", || {
        logged.extend(warnings.take().into_iter().filter(|it| it.contains("the start waits for")));
        (logged.len() >= 4).then_some(())
    });
    for words in [
        ["the other founders", &absent, "Start each of them"],
        ["to add this node", &absent, "`quorate recover`"],
        ["the state of another member", &source, "start one"],
        ["a leader", &lost, "Start the members that are down"],
    ] {
        let has_all = |line: &&String| words.iter().all(|it| line.contains(it));
        assert_eq!(logged.iter().filter(has_all).count(), 1, "{words:?} in {logged:#?}");
    }
    assert_eq!(logged.len(), 4, "{logged:#?}");
}
