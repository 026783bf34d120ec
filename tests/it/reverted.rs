//! A follower's directory is put back to an older state, while its leader keeps running.

use crate::kit::damage::copy;
use crate::kit::group::Nodes;
use crate::kit::{HEARTBEAT, until};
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
