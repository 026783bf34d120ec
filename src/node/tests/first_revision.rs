//! The revision at which a group of `solo` or `form` begins.

use super::*;
use crate::raft::identity::{Base, BootstrapRecord, Founder, Records, wall_clock};
use crate::raft::log::LogStore;
use futures::future::try_join_all;

/// The revision of a put, on which all `nodes` agree.
async fn put(nodes: &[Node]) -> u64 {
    let revision = nodes[0].client().put("key", "value").await.unwrap();
    for node in nodes {
        assert_eq!(node.client().get("key").await.unwrap().unwrap().mod_revision, revision);
    }
    revision.get()
}

/// Starts three founders, of which those at the places `without_clock` do not use the clock.
async fn form(folder: &Path, addresses: &[String], without_clock: &[usize]) -> Vec<Node> {
    let founder = |(place, address): (usize, &String)| {
        let mut builder = Node::builder(folder.join(place.to_string())).heartbeat(HEARTBEAT);
        if without_clock.contains(&place) {
            builder = builder.revisions_without_clock();
        }
        builder.listen(address).form(addresses.to_vec())
    };
    let nodes = try_join_all(addresses.iter().enumerate().map(founder)).await.unwrap();
    try_join_all(nodes.iter().map(Node::ready)).await.unwrap();
    nodes
}

/// Three addresses, with that of the first founder at the front.
fn sorted_addresses() -> Vec<String> {
    let mut addresses: Vec<String> = (0..3).map(|_| free_address().to_string()).collect();
    crate::api::address::sort(&mut addresses, |address| address);
    addresses
}

/// Leaves the folders as if the first founder had crashed just after it has stored the record.
async fn store_record_on_first(folder: &Path, addresses: &[String], base: Option<Base>) {
    let mut founders = Vec::new();
    for (place, address) in addresses.iter().enumerate().rev() {
        let files = log_folder(&folder.join(place.to_string()));
        std::fs::create_dir_all(&files).unwrap();
        let log = LogStore::open(&files, 16 << 20).unwrap();
        let mut records = Records::open(&log).await.unwrap();
        founders.push(Founder { address: address.clone(), incarnation: records.incarnation });
        if place == 0 {
            records.found(&log, BootstrapRecord::new("", founders.clone(), base)).await.unwrap();
        }
        assert!(log.close(LONG));
    }
}

#[tokio::test]
async fn a_solo_group_begins_at_the_clock_and_continues_its_revisions_after_a_restart() {
    let folder = tempfile::tempdir().unwrap();
    let before = wall_clock();
    let nodes = [solo(folder.path()).await.unwrap()];
    let first = put(&nodes).await;
    assert!((before..=wall_clock()).contains(&first), "{first}");
    try_join_all(nodes.map(Node::shutdown)).await.unwrap();
    assert_eq!(put(&[solo(folder.path()).await.unwrap()]).await, first + 1);
}

#[tokio::test]
async fn a_group_that_began_at_revision_1_keeps_its_revisions_even_without_a_write() {
    let folder = tempfile::tempdir().unwrap();
    let node = Node::builder(folder.path()).revisions_without_clock().solo().await.unwrap();
    node.shutdown().await.unwrap();
    assert_eq!(put(&[solo(folder.path()).await.unwrap()]).await, 2);
}

/// A founder of 0.1.5 without the option behaves like one without the clock.
#[tokio::test]
async fn the_first_founder_decides_whether_a_group_begins_at_the_clock() {
    for (without_clock, is_at_clock) in [(&[0][..], false), (&[1, 2], true)] {
        let folder = tempfile::tempdir().unwrap();
        let before = wall_clock();
        let revision = put(&form(folder.path(), &sorted_addresses(), without_clock).await).await;
        assert_eq!(revision > before, is_at_clock, "{revision}");
    }
}

/// The record stands for a first founder whose clock is far behind or ahead of the other clocks.
#[tokio::test]
async fn an_interrupted_founding_begins_at_the_revision_of_the_stored_record() {
    for first in [None, Some(5000), Some(1 << 52)] {
        let folder = tempfile::tempdir().unwrap();
        let addresses = sorted_addresses();
        store_record_on_first(folder.path(), &addresses, first.map(Base::empty_at)).await;
        let nodes = form(folder.path(), &addresses, &[]).await;
        assert_eq!(put(&nodes).await, first.unwrap_or(1) + 1);
    }
}

#[tokio::test]
async fn a_first_founder_that_is_wiped_before_its_record_has_spread_reads_the_clock_again() {
    let folder = tempfile::tempdir().unwrap();
    let addresses = sorted_addresses();
    store_record_on_first(folder.path(), &addresses, Some(Base::empty_at(5000))).await;
    std::fs::remove_dir_all(folder.path().join("0")).unwrap();
    let before = wall_clock();
    assert!(put(&form(folder.path(), &addresses, &[]).await).await > before);
}
