//! Data directories that belong to another member, are open, or are not writable.

use super::{Kept, builder, refused};
use crate::kit::group::Nodes;
use crate::kit::opener::{open_elsewhere, open_without_rights};
use crate::kit::{CALM, PATIENCE};
use quorate::{ErrorKind, Node, NodeId, Reason};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;
use tokio::time::timeout;

fn directory_of(error: &quorate::Error) -> &Path {
    let Reason::AlreadyOpen { path } = error.reason() else { panic!("{error:?}") };
    Path::new(path)
}

#[tokio::test]
async fn a_directory_cannot_be_opened_twice_in_a_process() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    let kept = Kept::write(&node.client(), "k").await;
    for _ in 0..3 {
        let second = builder(dir.path()).solo().await;
        let error = refused(second, ErrorKind::Storage, "is open in another node");
        assert_eq!(directory_of(&error), dir.path());
    }
    kept.check(&node.client()).await;
    node.shutdown().await.unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    kept.check(&node.client()).await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_directory_cannot_be_opened_by_a_second_process() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    let kept = Kept::write(&node.client(), "k").await;
    let opened = open_elsewhere(dir.path());
    assert_eq!(opened.crash, None);
    let text = format!("Storage {} is open in another node", dir.path().display());
    assert_eq!(opened.said("refused"), Some(&text[..]), "{opened:?}");
    kept.check(&node.client()).await;
    node.shutdown().await.unwrap();
}

/// After a refused start, or after the node was dropped, the directory is free as soon as the node's threads have
/// ended.
#[tokio::test]
async fn a_directory_can_be_opened_after_its_node_was_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    let kept = Kept::write(&node.client(), "k").await;
    drop(node);
    for _ in 0..3 {
        // The start fails after everything was opened, because the group has another name.
        let started = builder(dir.path()).group_name("other").solo().await;
        refused(started, ErrorKind::WrongGroup, "");
        let node = builder(dir.path()).solo().await.unwrap();
        kept.is_there(&node.client()).await;
        drop(node);
    }
    // If a start is cancelled, its thread finishes a little later.
    for millis in [0, 2, 5, 10, 20] {
        let started = builder(dir.path()).solo();
        drop(timeout(Duration::from_millis(millis), started).await);
    }
    let again = async {
        loop {
            match builder(dir.path()).solo().await {
                Err(error) => assert_eq!(directory_of(&error), dir.path()),
                Ok(node) => break node,
            }
        }
    };
    let node = timeout(PATIENCE, again).await.expect("the directory stays open");
    kept.check(&node.client()).await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_start_fails_with_the_path_in_the_error_if_the_data_directory_cannot_be_created() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "not a directory").unwrap();
    // A path below a file, a file, and a path where not even root can create directories.
    for path in [file.join("data"), file.clone(), "/proc/quorate-data".into()] {
        let error = refused(builder(&path).solo().await, ErrorKind::Storage, "cannot ");
        assert!(matches!(error.reason(), Reason::DiskFailed { .. }), "{error:?}");
        let text = error.to_string();
        assert!(text.contains(path.to_str().unwrap()), "{text:?} does not name the directory");
        assert!(std::error::Error::source(&error).is_some(), "the error has no source");
    }
    assert_eq!(fs::read(&file).unwrap(), b"not a directory");
}

/// Root can write to read-only directories, so a process without root's rights opens the directory.
#[tokio::test]
async fn a_read_only_directory_is_refused_and_not_changed() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let node = builder(&data).solo().await.unwrap();
    let kept = Kept::write(&node.client(), "k").await;
    node.shutdown().await.unwrap();

    let allow = |dirs: u32, files: u32| {
        let mut left = vec![data.clone()];
        while let Some(path) = left.pop() {
            let mode = if path.is_dir() { dirs } else { files };
            if path.is_dir() {
                left.extend(fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path()));
            }
            fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
        }
    };
    fs::set_permissions(dir.path(), Permissions::from_mode(0o755)).unwrap();
    allow(0o555, 0o444);
    let opened = open_without_rights(&data);
    assert_eq!(opened.crash, None);
    let text = format!("Storage cannot write to {}: Permission denied", data.display());
    assert!(opened.said("refused").is_some_and(|it| it.starts_with(&text)), "{opened:?}");

    // The directory and its lock are writable, but a file of the log or of the state is not.
    for part in ["raft/log-00000001", "state-000001/data.mdb"] {
        allow(0o777, 0o666);
        fs::set_permissions(data.join(part), Permissions::from_mode(0o444)).unwrap();
        let opened = open_without_rights(&data);
        assert_eq!(opened.crash, None);
        let said = opened.said("refused").expect("the node has started");
        assert!(said.starts_with("Storage cannot open "), "{said}");
        assert!(said.contains("Permission denied"), "{said}");
    }
    allow(0o755, 0o644);
    let node = builder(&data).solo().await.unwrap();
    kept.check(&node.client()).await;
    node.shutdown().await.unwrap();
}

/// If the directories of two members are swapped, each member has moved to the other's address.
#[tokio::test]
async fn members_whose_data_directories_are_exchanged_keep_the_ids_of_the_directories() {
    let mut trio = Nodes::start(3).await;
    let kept = Kept::write(&trio.client(0), "k").await;
    let group = trio.group();
    trio.stop(1).await;
    trio.stop(2).await;
    let aside = trio.data(9);
    let swap = || {
        fs::rename(trio.data(1), &aside).unwrap();
        fs::rename(trio.data(2), trio.data(1)).unwrap();
        fs::rename(&aside, trio.data(2)).unwrap();
    };
    swap();
    trio.start_all().await;
    assert_eq!(trio.group(), group);
    assert_eq!([1, 2].map(|member| trio.node(member).id()), [3, 2].map(NodeId::from));
    for member in 0..3 {
        kept.check(&trio.client(member)).await;
    }
    trio.shutdown().await;
}

/// The directory of a solo node can start with `form()`, but the directory of a group member cannot start with
/// `solo()`.
#[tokio::test]
async fn a_solo_data_directory_is_accepted_by_form_and_a_group_data_directory_is_refused_by_solo() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    let kept = Kept::write(&node.client(), "k").await;
    node.shutdown().await.unwrap();
    let address = &crate::kit::addresses(1)[0];
    let node = builder(dir.path()).listen(address).form([address]).await.unwrap();
    kept.check(&node.client()).await;
    node.shutdown().await.unwrap();

    let mut trio = Nodes::start(3).await;
    let kept = Kept::write(&trio.client(0), "k").await;
    trio.stop(2).await;
    let solo = trio.builder(2).solo().await;
    let text = format!("founded by {}: start it with form()", trio.addresses.join(", "));
    let error = refused(solo, ErrorKind::WrongGroup, &text);
    assert!(matches!(error.reason(), Reason::FoundersDiffer { .. }));
    trio.start_all().await;
    kept.check(&trio.client(2)).await;
    trio.shutdown().await;
}

/// The node checks this in its own directory, before it contacts another member.
#[tokio::test]
async fn a_restart_with_a_different_group_name_is_refused() {
    let mut trio = Nodes::start(3).await;
    let kept = Kept::write(&trio.client(0), "k").await;
    trio.stop(1).await;
    let named = trio.builder(1).group_name("other").form(trio.addresses.clone()).await;
    let error = refused(named, ErrorKind::WrongGroup, r#"the group is named "", not "other""#);
    assert!(matches!(error.reason(), Reason::FoundersDiffer { .. }));
    trio.start_all().await;
    kept.check(&trio.client(1)).await;
    trio.shutdown().await;
}

/// The directory belongs to an earlier group with the same addresses. The node cannot tell at its start, because the
/// others may be down. It learns it from the first member that answers, and the current group is not disturbed.
#[tokio::test]
async fn a_directory_of_an_earlier_group_at_the_same_addresses_is_refused() {
    let first = Nodes::start(3).await;
    let addresses = first.addresses.clone();
    let old = tempfile::tempdir().unwrap();
    let data = first.data(2);
    for node in first.nodes.into_iter().flatten() {
        node.shutdown().await.unwrap();
    }
    crate::kit::damage::copy(&data, old.path());

    let mut second = Nodes::start_at(addresses.clone(), CALM).await;
    let kept = Kept::write(&second.client(0), "k").await;
    let leader_and_term = second.leader_and_term().await;
    let was_leader = leader_and_term.0.get() == 3;
    second.stop(2).await;
    let stray = Node::builder(old.path())
        .heartbeat(CALM)
        .listen(&addresses[2])
        .form(addresses)
        .await
        .unwrap();
    let told = timeout(PATIENCE, stray.ready()).await;
    let error = refused(
        told.expect("the node does not learn that its group is another"),
        ErrorKind::WrongGroup,
        "another group",
    );
    assert_eq!(*error.reason(), Reason::GroupMismatch);
    stray.shutdown().await.unwrap();
    kept.check(&second.client(0)).await;
    if !was_leader {
        assert_eq!(second.leader_and_term().await, leader_and_term);
    }
    second.start_all().await;
    kept.check(&second.client(2)).await;
    second.shutdown().await;
}
