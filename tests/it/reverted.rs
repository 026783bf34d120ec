//! A member's directory is put back to an older state.

use crate::kit::damage::copy;
use crate::kit::group::Nodes;
use crate::kit::{HEARTBEAT, PATIENCE, until};
use quorate::admin::{Alarm, Backup};
use quorate::{Node, Reason};
use std::path::PathBuf;
use std::time::Duration;

const STEADY: Duration = HEARTBEAT.saturating_mul(4);

/// Leaves `followers` stopped, with directories that lack entries which they have acknowledged.
async fn revert(group: &mut Nodes, followers: &[usize]) {
    let attic = tempfile::tempdir().unwrap();
    for follower in followers {
        group.stop(*follower).await;
        copy(&group.data(*follower), &attic.path().join(follower.to_string()));
        group.start_all().await;
    }
    let client = group.client(group.leader().await);
    for count in 0..100 {
        client.put("key", count.to_string()).await.unwrap();
    }
    assert!(group.are_equal().await);
    for follower in followers {
        group.stop(*follower).await;
        group.wipe(*follower);
        copy(&attic.path().join(follower.to_string()), &group.data(*follower));
    }
}

#[tokio::test]
async fn two_reverted_followers_catch_up_from_the_log_or_from_a_snapshot() {
    for snapshot_every in [20_000, 10] {
        let mut group = Nodes::with(5, snapshot_every, STEADY).await;
        let leader = group.leader().await;
        let followers = [1, 2].map(|it| (leader + it) % 5);
        revert(&mut group, &followers).await;
        let before = group.leader_and_term().await;
        for follower in followers {
            group.restart(follower).await;
        }
        assert!(group.are_equal().await);
        assert_eq!(group.leader_and_term().await, before);
        group.shutdown().await;
    }
}

#[tokio::test]
async fn a_reverted_follower_catches_up_only_after_all_other_voters_have_answered() {
    let mut group = Nodes::with(5, 20_000, STEADY).await;
    let leader = group.leader().await;
    let [reverted, absent] = [1, 2].map(|it| (leader + it) % 5);
    revert(&mut group, &[reverted]).await;
    let before = group.leader_and_term().await;
    group.stop(absent).await;
    group.restart(reverted).await;
    let written = group.client(leader).put("key", "later").await.unwrap();
    let committed = |member| group.node(member).status().committed_index;
    until("a heartbeat arrives", || (committed(reverted) >= committed(leader)).then_some(())).await;
    tokio::time::sleep(STEADY * 5).await;
    assert!(group.node(reverted).status().revision < written);

    group.restart(absent).await;
    assert!(group.are_equal().await);
    assert_eq!(group.leader_and_term().await, before);
    group.shutdown().await;
}

fn has_dropped_writes(node: &Node) -> bool {
    node.status().alarms.contains(&Alarm::WritesDropped)
}

fn kept_files(group: &Nodes, member: usize) -> Vec<PathBuf> {
    let paths = std::fs::read_dir(group.data(member)).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|ending| ending == "backup")).collect()
}

/// Leaves a stopped member, which it returns, with 100 acknowledged writes. The other two run
/// without them.
async fn outvote(group: &mut Nodes) -> usize {
    let leader = group.leader().await;
    let [reverted, absent] = [1, 2].map(|offset| (leader + offset) % 3);
    let attic = tempfile::tempdir().unwrap();
    group.stop(absent).await;
    group.stop(reverted).await;
    copy(&group.data(reverted), attic.path());
    group.start_all_but(absent).await;
    for count in 0..100 {
        group.client(leader).put("lost", count.to_string()).timeout(PATIENCE).await.unwrap();
    }
    group.stop(reverted).await;
    group.stop(leader).await;
    group.wipe(reverted);
    copy(attic.path(), &group.data(reverted));
    group.start_all_but(leader).await;
    // A leader with an earlier term than the lost one would be deposed by the returning member.
    let last_term = group.leader_and_term().await.1 + 5;
    while group.leader_and_term().await.1 < last_term {
        let next = if group.leader().await == absent { reverted } else { absent };
        let client = group.client(next);
        client.admin().move_leader(group.node(next).id()).timeout(PATIENCE).await.unwrap();
    }
    group.client(absent).put("later", "").timeout(PATIENCE).await.unwrap();
    leader
}

#[tokio::test]
async fn an_outvoted_member_keeps_its_writes_in_a_file_and_has_an_alarm_until_that_is_moved() {
    // With frequent snapshots, the member has purged its log beyond the end of the group's.
    for snapshot_every in [20_000, 10] {
        let mut group = Nodes::with(3, snapshot_every, STEADY).await;
        let outvoted = outvote(&mut group).await;
        group.restart(outvoted).await;
        let cause = tokio::time::timeout(PATIENCE, group.node(outvoted).failed()).await.unwrap();
        assert!(matches!(cause.reason(), Reason::StateDiffers { .. }), "{cause}");
        assert!(cause.to_string().contains("the group lacks entry"), "{cause}");

        for round in ["repaired", "restarted"] {
            group.drop_node(outvoted);
            group.restart(outvoted).await;
            let client = group.client(outvoted);
            client.put(round, "").timeout(PATIENCE).await.unwrap();
            assert!(client.get("lost").await.unwrap().is_none());
            assert!(group.are_equal().await);
            until("the alarm is raised", || has_dropped_writes(group.node(outvoted))).await;
        }

        let [kept] = &kept_files(&group, outvoted)[..] else { panic!("one file is kept") };
        Backup::restore(kept, group.data(3)).await.unwrap();
        let reader = Node::builder(group.data(3)).solo().await.unwrap();
        assert_eq!(reader.client().get("lost").await.unwrap().unwrap().value, "99");
        std::fs::remove_file(kept).unwrap();
        until("the alarm ends", || !has_dropped_writes(group.node(outvoted))).await;
        group.shutdown().await;
    }
}

#[tokio::test]
async fn a_leader_that_returns_with_uncommitted_entries_keeps_nothing_and_has_no_alarm() {
    let mut group = Nodes::with(3, 20_000, STEADY).await;
    let leader = group.leader().await;
    let client = group.client(leader);
    client.put("key", "committed").await.unwrap();
    for offset in [1, 2] {
        group.stop((leader + offset) % 3).await;
    }
    client.put("key", "uncommitted").timeout(STEADY).await.unwrap_err();
    group.drop_node(leader);
    group.start_all_but(leader).await;
    group.restart(leader).await;
    group.client(leader).put("later", "").timeout(PATIENCE).await.unwrap();
    assert!(group.are_equal().await);
    assert!(kept_files(&group, leader).is_empty() && !has_dropped_writes(group.node(leader)));
    group.shutdown().await;
}
