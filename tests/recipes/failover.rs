//! Tests of when Raft's leader is replaced, with default options and in the group's virtual time.

use quorate::testing::Group;
use std::time::Duration;

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

async fn start(members: usize) -> Group {
    let group = Group::start(members).await.unwrap();
    group.run_for(millis(3000)).await;
    group
}

async fn term(group: &Group, index: usize) -> u64 {
    group.on(index, async |client| client.status().await.unwrap().term).await
}

/// How long a put at this member takes.
async fn put(group: &Group, index: usize) -> Duration {
    let began = group.elapsed();
    group.on(index, async |client| client.put("key", "value").await.unwrap()).await;
    group.elapsed() - began
}

#[tokio::test]
async fn a_silent_leader_is_replaced_after_one_second() {
    for members in [3, 5] {
        let group = start(members).await;
        for round in 0..4 {
            let leader = group.leader().await;
            group.pause(leader).await;
            group.run_for(millis(1100)).await;
            let took = put(&group, (leader + 1) % members).await;
            assert!(took < millis(100), "{members} members, round {round}: {took:?}");
            group.resume(leader).await;
            group.run_for(millis(2050)).await;
        }
    }
}

#[tokio::test]
async fn a_short_pause_of_the_leader_and_any_absence_of_a_follower_cause_no_election() {
    let group = start(3).await;
    let leader = group.leader().await;
    let (before, follower) = (term(&group, leader).await, (leader + 1) % 3);
    for (index, pause) in [(leader, 700), (follower, 1100), (follower, 5000)] {
        group.pause(index).await;
        group.run_for(millis(pause)).await;
        group.resume(index).await;
        group.run_for(millis(3000)).await;
    }
    group.isolate(follower).await;
    group.run_for(millis(1100)).await;
    group.heal().await;
    group.run_for(millis(3000)).await;
    assert_eq!(term(&group, leader).await, before);
}

/// A restarted follower refuses votes for one second, unless its leader has restarted too.
#[tokio::test]
async fn a_group_that_restarts_as_a_whole_does_not_wait_for_the_lease_of_its_leader() {
    let group = start(3).await;
    for index in 0..3 {
        group.pause(index).await;
    }
    for index in 0..3 {
        group.kill(index).await;
    }
    let began = group.elapsed();
    for index in 0..3 {
        group.restart(index).await.unwrap();
    }
    put(&group, 0).await;
    assert!(group.elapsed() - began < millis(700), "{:?}", group.elapsed() - began);
}

#[tokio::test]
async fn no_read_or_write_of_a_remote_client_waits_long_for_a_paused_member() {
    for (paused, is_write) in (0..3).flat_map(|it| [(it, true), (it, false)]) {
        let group = Group::start(3).await.unwrap();
        let remote = group.add_client().await.unwrap();
        group.on(remote, async |client| client.put("key", "").await).await.unwrap();
        group.run_for(Duration::from_secs(3)).await;
        group.pause(paused).await;
        let began = group.elapsed();
        let read = group.on(remote, async |client| {
            if is_write {
                client.put("key", "").await?;
            }
            client.get("key").await
        });
        assert_eq!(read.await.unwrap().unwrap().version, if is_write { 2 } else { 1 });
        let took = group.elapsed() - began;
        assert!(took < Duration::from_millis(1500), "member {paused}: {took:?}");
    }
}
