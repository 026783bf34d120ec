//! A recovered group replaces the old one: it stops the old members, and exceeds their tokens.

use crate::kit::damage::copy;
use crate::kit::group::Nodes;
use crate::kit::{HEARTBEAT, PATIENCE, free_address};
use quorate::admin::{Backup, RecoveryPurpose};
use quorate::{Error, Node, NodeBuilder, Reason, Result};
use std::path::Path;
use tokio::time::timeout;

/// Recovers the member in `old` into the directory `new`.
async fn recover(old: &Path, new: &Path, purpose: RecoveryPurpose) -> Result<()> {
    let (mut bytes, file) = (Vec::new(), new.with_extension("backup"));
    Backup::for_recovery(old, None, purpose, &mut bytes).await?;
    std::fs::write(&file, bytes).unwrap();
    Backup::restore(&file, new).await.map(drop)
}

fn builder(dir: &Path, address: &str) -> NodeBuilder {
    Node::builder(dir).listen(address).heartbeat(HEARTBEAT)
}

async fn found(dir: &Path, address: &str) -> Node {
    let node = builder(dir, address).form([address]).await.unwrap();
    node.client().put("group", "new").timeout(PATIENCE).await.unwrap();
    node
}

async fn stopped_group() -> Nodes {
    let mut group = Nodes::start(3).await;
    group.client(0).put("group", "old").await.unwrap();
    for member in 0..3 {
        group.stop(member).await;
    }
    group
}

#[track_caller]
fn assert_replaced(error: &Error) {
    assert!(matches!(error.reason(), Reason::GroupMismatch), "{error}");
    assert!(error.to_string().contains("was replaced by"), "{error}");
}

async fn assert_stops(node: &Node) {
    assert_replaced(&timeout(PATIENCE, node.failed()).await.expect("the old member stops"));
}

#[tokio::test]
async fn old_members_that_return_stop_for_good_unless_the_operator_goes_back() {
    let mut old = stopped_group().await;
    let dir = old.data(3);
    recover(&old.data(0), &dir, RecoveryPurpose::Unstated).await.unwrap();
    let new = found(&dir, &old.addresses[0]).await;
    for member in [1, 2] {
        old.restart(member).await;
    }
    for member in [1, 2] {
        assert_stops(old.node(member)).await;
        old.drop_node(member);
    }
    new.client().put("still", "works").await.unwrap();
    new.shutdown().await.unwrap();

    for member in [1, 2] {
        assert_replaced(&old.try_start(member).await.unwrap_err());
        std::fs::remove_file(old.data(member).join("REPLACED")).unwrap();
    }
    old.start_all().await;
    assert_eq!(old.client(1).get("group").await.unwrap().unwrap().value, "old");
}

#[tokio::test]
async fn a_running_old_group_stops_when_a_member_of_its_replacement_joins_at_an_old_address() {
    let mut old = Nodes::start(3).await;
    old.stop(0).await;
    let (dir, address) = (old.data(3), free_address());
    let asked = recover(&old.data(0), &dir, RecoveryPurpose::Unstated).await.unwrap_err();
    assert!(asked.to_string().contains("may still run at"), "{asked}");
    recover(&old.data(0), &dir, RecoveryPurpose::Replacement).await.unwrap();
    let _new = found(&dir, &address).await;
    old.client(1).put("no", "contact").timeout(PATIENCE).await.unwrap();

    let _joined = builder(&old.data(4), &old.addresses[0]).join([address]).await.unwrap();
    for member in [1, 2] {
        assert_stops(old.node(member)).await;
    }
}

#[tokio::test]
async fn a_recovery_from_a_copy_asks_and_a_trial_at_an_old_address_stops_no_member() {
    let mut old = stopped_group().await;
    let (copied, dir) = (old.data(3), old.data(4));
    copy(&old.data(0), &copied);
    let asked = recover(&copied, &dir, RecoveryPurpose::Unstated).await.unwrap_err();
    assert!(asked.to_string().contains("may be a copy"), "{asked}");
    recover(&copied, &dir, RecoveryPurpose::Trial).await.unwrap();
    let _trial = found(&dir, &old.addresses[0]).await;

    old.start_all_but(0).await;
    assert!(timeout(HEARTBEAT * 20, old.node(1).failed()).await.is_err());
    old.client(2).put("still", "works").timeout(PATIENCE).await.unwrap();
}

#[tokio::test]
async fn tokens_and_ids_keep_rising_if_snapshots_of_all_disks_are_recovered() {
    let take = async |group: &Nodes| {
        let client = group.client(0);
        let session = client.session(PATIENCE).await.unwrap();
        let token = session.lock("billing").await.unwrap().token();
        (token, client.ids("orders").next().await.unwrap())
    };
    let mut group = stopped_group().await;
    let attic = tempfile::tempdir().unwrap();
    let snapshot = |member: usize| attic.path().join(member.to_string());
    (0..3).for_each(|member| copy(&group.data(member), &snapshot(member)));
    group.start_all().await;
    let before = take(&group).await;

    let mut backups = Vec::new();
    for member in 0..3 {
        group.stop(member).await;
        group.wipe(member);
        let (mut bytes, purpose) = (Vec::new(), RecoveryPurpose::Replacement);
        let info = Backup::for_recovery(snapshot(member), None, purpose, &mut bytes).await.unwrap();
        backups.push((info.revision, bytes));
    }
    let file = attic.path().join("group.backup");
    std::fs::write(&file, backups.into_iter().max().unwrap().1).unwrap();
    for member in 0..3 {
        Backup::restore(&file, group.data(member)).await.unwrap();
    }
    group.start_all().await;
    let after = take(&group).await;
    assert!(after.0 > before.0 && after.1 > before.1, "{before:?} {after:?}");
    assert_eq!(group.client(1).get("group").await.unwrap().unwrap().value, "old");
}
