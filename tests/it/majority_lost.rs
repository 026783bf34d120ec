//! The documented recovery of a group that has lost its majority permanently: `docs/backup.md`.

use crate::bad_input::builder;
use crate::directory_backup::recover;
use crate::kit::PATIENCE;
use crate::kit::process::Group;
use futures::{TryStreamExt, future::join_all};
use quorate::admin::Backup;
use quorate::{Client, KeyRange, KeyValue, Reason};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

/// Two of three members are killed during writes and never come back. The procedure founds a new group from the last
/// member. For each writer only the latest writes may be missing, without gaps, and no write that all members had
/// applied.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_group_restored_from_the_last_survivor_lacks_only_the_latest_writes() {
    let mut group = Group::new(3);
    group.order = "write 4";
    group.start();
    group.wait_acks(200, &[]);
    let before = group.settle().revision;
    (0..3).for_each(|member| group.tell(member, "write 4"));
    group.wait_acks(200, &[]);
    let survivor = (0..3).find(|member| !group.status(*member).is_leader).unwrap();
    for lost in (0..3).filter(|member| *member != survivor) {
        group.kill(lost);
    }
    // The operator stops the service on the last host.
    group.kill(survivor);

    // Back up the directory of the last member.
    let backup = group.dir.path().join("backup");
    let addresses = group.addresses.clone();
    let mut file = tokio::fs::File::create(&backup).await.unwrap();
    let info = Backup::from_folder(group.data(survivor), None, &mut file).await.unwrap();
    file.sync_all().await.unwrap();

    // The member still starts. Its own backup needs no majority, but has only the writes that it knows to be committed.
    let started = builder(&group.data(survivor)).listen(&addresses[survivor]);
    let node = timeout(PATIENCE, started.form(addresses.clone())).await.unwrap().unwrap();
    let committed = node.backup(tokio::io::sink()).await.unwrap();
    assert!(committed.group == info.group && committed.revision <= info.revision);
    let old_client = Client::connect([&addresses[survivor]]).await.unwrap();
    node.shutdown().await.unwrap();

    // Restore the backup on each host, and found the new group.
    let data = |member: usize| group.dir.path().join(format!("new-{member}"));
    for member in 0..3 {
        assert_eq!(Backup::restore(&backup, data(member)).await.unwrap().backup, info);
    }
    let form =
        |member: usize| builder(&data(member)).listen(&addresses[member]).form(addresses.clone());
    let nodes: Vec<_> = join_all((0..3).map(form)).await.into_iter().map(Result::unwrap).collect();
    nodes[0].ready().await.unwrap();

    let client = Client::connect(addresses.clone()).await.unwrap();
    check_missing(&group, &written(&client).await, before);
    // A client of the old group gets an error that this is another group.
    let error = timeout(PATIENCE, old_client.put("k", "v").timeout(Duration::from_secs(5)));
    let error = error.await.unwrap().unwrap_err();
    assert_eq!(*error.reason(), Reason::GroupMismatch, "{error}");
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

/// A write is acknowledged when a majority has it in its log. So two of three recovered directories have it, although a
/// follower learns only later that a write is committed.
#[tokio::test(flavor = "multi_thread")]
async fn every_acknowledged_write_is_recovered_from_a_majority_of_the_directories() {
    let mut group = Group::new(3);
    group.order = "write 4";
    group.start();
    group.wait_acks(200, &[]);
    (0..3).for_each(|member| group.kill(member));
    let mut found = Vec::new();
    for member in 0..3 {
        let node =
            recover(&group.data(member), &group.dir.path().join(format!("new-{member}"))).await;
        found.push(written(&node.client()).await);
        node.shutdown().await.unwrap();
    }
    for ack in &group.heard.lock().unwrap().acks {
        assert!(found.iter().filter(|ids| ids.contains(&ack.id)).count() >= 2, "{ack:?}");
    }
}

/// The ids of the writes that a group has.
async fn written(client: &Client) -> BTreeSet<String> {
    let keys: Vec<KeyValue> =
        client.range(KeyRange::prefix("w/")).keys_only().stream().try_collect().await.unwrap();
    keys.iter().map(|kv| String::from_utf8_lossy(&kv.key[2..]).into_owned()).collect()
}

/// Checks that each writer only misses its latest writes, and none up to revision `before`.
fn check_missing(group: &Group, found: &BTreeSet<String>, before: u64) {
    let heard = group.heard.lock().unwrap();
    let mut missing: BTreeMap<&str, bool> = BTreeMap::new();
    for ack in &heard.acks {
        let (writer, _) = ack.id.rsplit_once('.').unwrap();
        let is_missing = missing.entry(writer).or_default();
        let is_found = found.contains(&ack.id);
        assert!(is_found || ack.revision > before, "{ack:?} was on all members");
        assert!(!is_found || !*is_missing, "a write before {ack:?} is missing");
        *is_missing |= !is_found;
    }
    let lost = heard.acks.iter().filter(|ack| !found.contains(&ack.id)).count();
    println!("{} writes acknowledged, {lost} of them missing", heard.acks.len());
}
