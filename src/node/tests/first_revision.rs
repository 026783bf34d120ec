//! The revision at which a group of `solo` or `form` begins.

use super::*;
use crate::api::founding::REVISION_GAP as GAP;
use crate::member::backup::running_member::{RestoreOptions, restore};
use crate::member::bootstrap::RestoredBase;
use crate::node::Backup;
use crate::raft::identity::{Base, BootstrapRecord, Founder, Records, wall_clock};
use crate::raft::log::LogStore;
use futures::future::try_join_all;

const MAP_BYTES: usize = 64 << 20;

/// The revision of a put, on which all `nodes` agree.
async fn put(nodes: &[Node]) -> u64 {
    let revision = nodes[0].client().put("key", "value").await.unwrap();
    for node in nodes {
        assert_eq!(node.client().get("key").await.unwrap().unwrap().mod_revision, revision);
    }
    revision.get()
}

/// Starts three founders, of which those at the places `without_clock` do not use the clock.
async fn form(dir: &Path, addresses: &[String], without_clock: &[usize]) -> Vec<Node> {
    let founder = |(place, address): (usize, &String)| {
        let mut builder = Node::builder(dir.join(place.to_string())).heartbeat(HEARTBEAT);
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

/// Leaves the directories as if the first founder had crashed just after it has stored the record.
async fn store_record_on_first(dir: &Path, addresses: &[String], base: Option<Base>) {
    let mut founders = Vec::new();
    for (place, address) in addresses.iter().enumerate().rev() {
        let files = log_directory(&dir.join(place.to_string()));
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
    let dir = tempfile::tempdir().unwrap();
    let before = wall_clock();
    let nodes = [solo(dir.path()).await.unwrap()];
    let first = put(&nodes).await;
    assert!((before..=wall_clock()).contains(&first), "{first}");
    try_join_all(nodes.map(Node::shutdown)).await.unwrap();
    assert_eq!(put(&[solo(dir.path()).await.unwrap()]).await, first + 1);
}

#[tokio::test]
async fn a_group_that_began_at_revision_1_keeps_its_revisions_even_without_a_write() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).revisions_without_clock().solo().await.unwrap();
    node.shutdown().await.unwrap();
    assert_eq!(put(&[solo(dir.path()).await.unwrap()]).await, 2);
}

#[tokio::test]
async fn the_first_founder_decides_whether_a_group_begins_at_the_clock() {
    for (without_clock, is_at_clock) in [(&[0][..], false), (&[1, 2], true)] {
        let dir = tempfile::tempdir().unwrap();
        let before = wall_clock();
        let revision = put(&form(dir.path(), &sorted_addresses(), without_clock).await).await;
        assert_eq!(revision > before, is_at_clock, "{revision}");
    }
}

/// The record stands for a first founder whose clock is far behind or ahead of the other clocks.
#[tokio::test]
async fn an_interrupted_founding_begins_at_the_revision_of_the_stored_record() {
    for first in [None, Some(5000), Some(1 << 52)] {
        let dir = tempfile::tempdir().unwrap();
        let addresses = sorted_addresses();
        store_record_on_first(dir.path(), &addresses, first.map(Base::empty_at)).await;
        let nodes = form(dir.path(), &addresses, &[]).await;
        assert_eq!(put(&nodes).await, first.unwrap_or(1) + 1);
    }
}

#[tokio::test]
async fn a_first_founder_that_is_wiped_before_its_record_has_spread_reads_the_clock_again() {
    let dir = tempfile::tempdir().unwrap();
    let addresses = sorted_addresses();
    store_record_on_first(dir.path(), &addresses, Some(Base::empty_at(5000))).await;
    std::fs::remove_dir_all(dir.path().join("0")).unwrap();
    let before = wall_clock();
    assert!(put(&form(dir.path(), &addresses, &[]).await).await > before);
}

/// Writes a backup with the key `kept`. Returns the file and its revision.
async fn write_backup(dir: &Path) -> (std::path::PathBuf, u64) {
    let node = solo(&dir.join("old")).await.unwrap();
    node.client().put("kept", "value").await.unwrap();
    let file = dir.join("backup");
    let info = node.backup(tokio::fs::File::create(&file).await.unwrap()).await.unwrap();
    node.shutdown().await.unwrap();
    (file, info.revision.get())
}

/// A new directory in which three founders have restored `file`.
async fn restore_three(file: &Path) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    for place in 0..3 {
        Backup::restore(file, dir.path().join(place.to_string())).await.unwrap();
    }
    dir
}

fn restored_on(dir: &Path, place: &str) -> RestoredBase {
    RestoredBase::read(&dir.join(place), MAP_BYTES, Base { revision: 0, hash: 0 }).unwrap()
}

/// Founds the restored group, and returns its first revision.
async fn first_of_restored(dir: &Path, addresses: &[String], without_clock: &[usize]) -> u64 {
    let nodes = form(dir, addresses, without_clock).await;
    let revision = put(&nodes).await;
    for node in &nodes {
        assert!(node.client().get("kept").await.unwrap().is_some());
    }
    try_join_all(nodes.into_iter().map(Node::shutdown)).await.unwrap();
    revision - 1
}

#[tokio::test]
async fn a_restored_group_begins_at_the_clock_unless_its_first_founder_reads_none() {
    let old = tempfile::tempdir().unwrap();
    let (file, last) = write_backup(old.path()).await;
    for without_clock in [&[][..], &[1, 2]] {
        let (dir, addresses) = (restore_three(&file).await, sorted_addresses());
        let before = wall_clock();
        let first = first_of_restored(dir.path(), &addresses, without_clock).await;
        assert!((before..=wall_clock()).contains(&first), "{first}");
        assert_eq!(first_of_restored(dir.path(), &addresses, &[]).await, first + 1);
    }
    let dir = restore_three(&file).await;
    assert_eq!(first_of_restored(dir.path(), &sorted_addresses(), &[0]).await, last + GAP);
}

#[tokio::test]
async fn a_restored_group_begins_above_its_backup_if_the_clock_is_behind() {
    let old = tempfile::tempdir().unwrap();
    let (file, last) = write_backup(old.path()).await;
    for (clock, first) in [(5000, last + GAP), (last, last + GAP), (last + 1, last + 1)] {
        let dir = tempfile::tempdir().unwrap();
        Backup::restore(&file, dir.path()).await.unwrap();
        let node = Node::builder(dir.path()).revisions_from(clock).solo().await.unwrap();
        assert_eq!(put(&[node]).await, first + 1);
    }
}

/// With `--bump`, 0.1 has written no file `BACKUP_REVISION`.
#[tokio::test]
async fn directories_that_were_restored_with_a_bump_begin_at_the_clock_or_at_their_higher_revision()
{
    let old = tempfile::tempdir().unwrap();
    let (file, last) = write_backup(old.path()).await;
    for gap in [1, 1 << 50] {
        let dir = tempfile::tempdir().unwrap();
        let options = RestoreOptions { gap: Some(gap), ..Default::default() };
        for place in 0..3 {
            let data = dir.path().join(place.to_string());
            restore(&file, &data, options, MAP_BYTES, &|| true).unwrap();
        }
        let least = wall_clock().max(last + gap);
        let first = first_of_restored(dir.path(), &sorted_addresses(), &[]).await;
        assert!((least..=wall_clock().max(least)).contains(&first), "{first}");
    }
}

/// The first founder has stored the record, and the others have neither it nor the first state.
#[tokio::test]
async fn an_interrupted_founding_of_a_restored_group_begins_at_the_revision_of_the_record() {
    let old = tempfile::tempdir().unwrap();
    let (file, last) = write_backup(old.path()).await;
    for revision in [last + 7, 1 << 52] {
        let (dir, addresses) = (restore_three(&file).await, sorted_addresses());
        let base = restored_on(dir.path(), "0").at_clock(revision);
        store_record_on_first(dir.path(), &addresses, Some(base)).await;
        assert_eq!(first_of_restored(dir.path(), &addresses, &[]).await, revision);
    }
}

#[tokio::test]
async fn a_founder_that_has_stopped_before_or_after_it_renumbered_its_state_starts_again() {
    let old = tempfile::tempdir().unwrap();
    let (file, last) = write_backup(old.path()).await;
    let (dir, addresses) = (restore_three(&file).await, sorted_addresses());
    let revision = last + 7;
    let base = restored_on(dir.path(), "0").at_clock(revision);
    for place in ["0", "1"] {
        restored_on(dir.path(), place).begin_with(base).unwrap();
    }
    store_record_on_first(dir.path(), &addresses, Some(base)).await;
    let mut record = None;
    for place in ["0", "1", "2"] {
        let log = LogStore::open(&log_directory(&dir.path().join(place)), 16 << 20).unwrap();
        let mut records = Records::open(&log).await.unwrap();
        match record.clone() {
            Some(record) => records.found(&log, record).await.unwrap(),
            None => record = records.founding,
        }
        assert!(log.close(LONG));
    }
    assert_eq!(first_of_restored(dir.path(), &addresses, &[]).await, revision);
}
