//! The archived groups of three restart and gain members. All members have to reach one state,
//! whether they read it from old tables, replay the old log, or get a snapshot.

use super::data::{ADDRESSES, AFTER, member_of, start_three};
use super::{VERSIONS, check, noted, reserve_ports, unpack};
use crate::kit::{PATIENCE, free_address};
use quorate::admin::Status;
use quorate::{Client, Node};
use quorate_test_kit::eventually;
use std::collections::BTreeSet;
use std::path::Path;
use tokio::time::timeout;

/// The archive with the group `held`.
const WITH_FIRST_LEVEL: &str = "ed280927";
/// The archives with the group `raised`, and its levels before and after the rise.
const RISES: [(&str, u16, u16); 2] = [("ed280927", 1, 5), ("7a7f9811", 5, 6)];
/// The lowest format level at which a group serves.
const SERVED_LEVEL_MIN: u16 = 5;

/// How a new member gets the state.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Source {
    /// It applies the whole log to the empty state.
    Log,
    Snapshot,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_group_of_an_earlier_release_and_its_joiners_have_all_data_and_equal_states() {
    let _ports = reserve_ports().await;
    for version in VERSIONS {
        check_group(version, "three").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_was_held_at_level_1_rises_with_equal_states() {
    let _ports = reserve_ports().await;
    check_group(WITH_FIRST_LEVEL, "held").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_stopped_on_both_sides_of_a_rise_of_the_level_reach_equal_states() {
    let _ports = reserve_ports().await;
    for (version, ..) in RISES {
        check_group(version, "raised").await;
    }
}

/// Only the log may raise the level. Otherwise members would apply one entry at different levels.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_without_a_leader_keeps_the_level_at_which_it_stopped() {
    let _ports = reserve_ports().await;
    assert_eq!(level_without_leader(WITH_FIRST_LEVEL, "held", 0).await, 1);
    for (version, before, after) in RISES {
        assert_eq!(level_without_leader(version, "raised", 0).await, after, "{version}");
        assert_eq!(level_without_leader(version, "raised", 2).await, before, "{version}");
    }
}

/// Starts only the member at `position` of the group `name`, and returns its format level.
async fn level_without_leader(version: &str, name: &str, position: usize) -> u16 {
    let dir = unpack(version);
    let member = member_of(&dir.path().join(name), position);
    let node = timeout(PATIENCE, member.form(ADDRESSES)).await.unwrap().unwrap();
    let level = node.status().format_level;
    node.shutdown().await.unwrap();
    level
}

async fn check_group(version: &str, name: &str) {
    let dir = unpack(version);
    let group = dir.path().join(name);
    let expected = noted(&group.with_extension("json"));
    // The first state of a group that begins at the clock is not in its log.
    let (first_write, ..) = expected.events[0];
    let begins_at_clock = first_write > 2;
    // The second start also opens what this version has made of the directories.
    for (source, snapshot_every) in [(Source::Log, 20_000), (Source::Snapshot, 10)] {
        println!("{version}/{name}, with a joiner from the {source:?}");
        let member = |position| member_of(&group, position).snapshot_every(snapshot_every);
        let mut nodes = timeout(PATIENCE, start_three(member)).await.unwrap().unwrap();
        assert_equal_states(nodes.iter().map(Node::client)).await;
        let client = nodes[0].client();
        for _ in 0..100 {
            client.put(AFTER, "the upgrade").await.unwrap();
        }

        nodes.push(join(&group.join(format!("{source:?}")), ADDRESSES[0]).await);
        assert_equal_states(nodes.iter().map(Node::client)).await;
        for node in &nodes {
            check(&node.client(), &expected).await;
        }
        let joiner = nodes.remove(3);
        assert_eq!(has_received_a_snapshot(&joiner), source == Source::Snapshot || begins_at_clock);
        let id = joiner.id();
        joiner.shutdown().await.unwrap();
        client.remove_member(id).await.unwrap();
        for node in nodes {
            node.shutdown().await.unwrap();
        }
    }
}

/// Starts a new member in `dir`, which joins the member at `seed`.
pub(super) async fn join(dir: &Path, seed: &str) -> Node {
    let builder = Node::builder(dir).listen(free_address()).keep_all_history();
    let node = timeout(PATIENCE, builder.join([seed])).await.unwrap().unwrap();
    timeout(PATIENCE, node.ready()).await.unwrap().unwrap();
    node
}

fn has_received_a_snapshot(node: &Node) -> bool {
    let metrics = node.client().metrics();
    let count = metrics.lines().find(|line| line.starts_with("quorate_snapshots_received_total"));
    !count.expect(&metrics).ends_with(" 0")
}

/// Waits until the members of these clients have applied the same entry at a level that serves, and
/// compares their hashes.
pub(super) async fn assert_equal_states(clients: impl IntoIterator<Item = Client>) {
    let clients = Vec::from_iter(clients);
    let statuses = eventually("all members have applied the same entry", async || {
        let mut statuses: Vec<Status> = Vec::new();
        for client in &clients {
            statuses.push(client.status().await.unwrap());
        }
        // A replica that has no member yet reports the status of another one.
        let members = BTreeSet::from_iter(statuses.iter().map(|status| status.id));
        let has_settled = statuses.iter().all(|status| {
            status.applied_index == statuses[0].applied_index
                && status.format_level >= SERVED_LEVEL_MIN
        });
        if has_settled && members.len() == clients.len() {
            Ok(statuses)
        } else {
            Err(format!("{statuses:?}"))
        }
    })
    .await;
    for status in &statuses {
        assert_eq!(status.state_hash, statuses[0].state_hash, "{statuses:#?}");
    }
}
