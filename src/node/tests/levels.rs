//! Tests of a group's format level: the number that says which formats of log entries, rows and messages it uses.

use super::*;
use crate::api::level::{Level, Levels};
use std::collections::BTreeMap;

/// Enough time for the group to raise its format level, unless a member holds it.
const SETTLED: Duration = Duration::from_secs(3);
const NEWEST: u16 = Level::NEWEST.get();

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_that_holds_its_level_has_the_lowest_served_one_before_its_first_write() {
    let mut group = Group::start_with(3, |_, builder| builder.hold_format_level()).await;
    let client = group.node(0).client();
    client.auth().add_user(crate::types::User::root()).await.unwrap();
    client.put("large", vec![0; crate::types::limits::VALUE_BYTES_MAX + 1]).await.unwrap();
    client.get("large").await.unwrap();
    assert_eq!(group.node(0).status().format_level, Level::SERVED_MIN.get());
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_of_a_group_at_level_5_accepts_version_0_2_0_and_refuses_0_1_5() {
    let mut group = Group::start_with(1, |_, builder| builder.hold_format_level()).await;
    group.node(0).client().put("k", "v").await.unwrap();
    assert_eq!(group.node(0).status().format_level, 5);
    let of_0_1_5 = Levels { lowest: Level::new(5), highest: Level::new(5) };
    let of_0_2_0 = Levels { lowest: Level::new(5), highest: Level::new(6) };
    let of_members = group.node(0).shared().level.accepted();
    for accepted in [of_members, Levels::all()] {
        assert_eq!(accepted.common(of_0_1_5), None);
        assert_eq!(accepted.common(of_0_2_0), Some(Level::new(6)));
    }
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_format_level_rises_once_no_member_sets_hold_format_level_and_never_falls() {
    let free = |_, builder: NodeBuilder| builder.highest_format_level(NEWEST);
    let held = move |member, builder| free(member, builder).hold_format_level();
    let mut group = Group::start_with(3, held).await;
    group.node(0).client().put("k", "v").await.unwrap();
    tokio::time::sleep(SETTLED).await;
    assert_eq!(
        group.running().map(|it| it.status().format_level).max(),
        Some(Level::SERVED_MIN.get())
    );
    group.shutdown().await;

    group.options = Box::new(free);
    group.start_all().await;
    until("the level stays", || group.running().all(|it| it.status().format_level == NEWEST)).await;
    let remote =
        Client::connect([group.node(1).local_address().unwrap().to_string()]).await.unwrap();
    assert_eq!(remote.status().await.unwrap().format_level, NEWEST);
    group.node(0).client().put("k", "w").await.unwrap();
    let hashes = || -> Vec<_> {
        group.running().map(Node::status).map(|it| (it.applied_index, it.state_hash)).collect()
    };
    until("the states differ", || hashes().iter().all(|it| *it == hashes()[0])).await;
    group.shutdown().await;

    // Once the level has risen, `hold_format_level` does not lower it.
    group.options = Box::new(held);
    group.start_all().await;
    assert!(group.running().all(|it| it.status().format_level == NEWEST));
    // A new member begins with an empty state at the first level, and must reach the level of the group.
    group.addresses.push(free_address());
    let joins = group.builder(3).join(&group.addresses[..3]);
    let joins = timeout(LONG, joins).await.expect("it hangs").unwrap();
    timeout(LONG, joins.ready()).await.expect("it hangs").unwrap();
    assert_eq!(joins.status().format_level, NEWEST);
    joins.shutdown().await.unwrap();
    group.shutdown().await;
}

/// The names and contents of all files below a directory.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => drop(found.insert(path.clone(), std::fs::read(&path).unwrap())),
        }
    }
    found
}

#[tokio::test]
async fn a_data_directory_in_a_newer_format_is_refused_and_left_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    node.client().put("k", "v").await.unwrap();
    node.shutdown().await.unwrap();
    let log = log_directory(dir.path());
    // Add a file named `draft`, the name under which the log keeps a purged file for reuse. The refused start below
    // must not delete or change this file, or any other file.
    std::fs::write(log.join("draft"), "old").unwrap();
    let newest = std::fs::read_dir(&log).unwrap().map(|it| it.unwrap().path());
    let newest = newest.filter(|path| !path.ends_with("draft")).max().unwrap();
    let before = std::fs::read(&newest).unwrap();
    let mut later = before.clone();
    crate::raft::log::tests::set_format(&mut later, 99);
    std::fs::write(&newest, &later).unwrap();
    let found = files(dir.path());

    let error = solo(dir.path()).await.unwrap_err();
    assert!(matches!(error.reason(), Reason::UnreadableFormat { .. }), "{error}");
    assert!(error.to_string().contains("use the version that wrote it, or a newer one"), "{error}");
    assert!(files(dir.path()) == found, "the directory was changed");

    std::fs::write(&newest, before).unwrap();
    let node = solo(dir.path()).await.unwrap();
    assert_eq!(node.client().get("k").await.unwrap().unwrap().value, "v");
    node.shutdown().await.unwrap();
}
