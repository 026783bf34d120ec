//! Files of a running member are deleted, moved or replaced. The member fails, and says which file and what to do.

use crate::bad_input::builder;
use crate::kit::PATIENCE;
use crate::kit::alone::is_alone;
use futures::future::join_all;
use quorate::{Error, Reason};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;
use tokio::time::timeout;

#[track_caller]
fn check_lost(error: &Error, path: &Path, what: &str) {
    let text = error.to_string();
    assert!(matches!(error.reason(), Reason::DiskFailed { .. }), "{text}");
    assert!(
        text.contains(&format!("{} {what} while the member was running", path.display())),
        "{text}"
    );
    assert!(text.contains("start the member again"), "{text}");
}

#[tokio::test]
async fn an_idle_member_fails_if_a_data_file_is_moved_and_can_restart_once_it_is_moved_back() {
    let inside = [
        "data",
        "data/raft",
        "data/raft/log-00000001",
        "data/raft/log-00000002",
        "data/state-000001",
        "data/state-000001/data.mdb",
        "data/CURRENT",
        "data/LOCK",
    ];
    let outside = ["data", "data/raft", "log", "log/raft-log", "log/OWNER", "log/LOCK"];
    let inside = inside.into_iter().map(|name| (name, false));
    let cases = inside.chain(outside.map(|name| (name, true))).map(async |(name, has_log_dir)| {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        let start = || match builder(&root.join("data")) {
            builder if has_log_dir => builder.log_dir(root.join("log")).solo(),
            builder => builder.solo(),
        };
        let node = start().await.unwrap();
        node.client().put("k", "v").timeout(PATIENCE).await.unwrap();
        let (path, away) = (root.join(name), root.join("away"));
        fs::rename(&path, &away).unwrap();
        let failed = timeout(PATIENCE, node.failed()).await;
        check_lost(&failed.expect(name), &path, "was deleted or moved");
        assert!(!node.health().is_alive);
        node.shutdown().await.unwrap();

        fs::rename(&away, &path).unwrap();
        let node = start().await.unwrap();
        assert_eq!(node.client().get("k").await.unwrap().unwrap().value, "v");
        node.shutdown().await.unwrap();
    });
    join_all(cases).await;
}

#[tokio::test]
async fn no_write_is_acknowledged_after_the_directory_was_deleted_or_replaced_by_a_copy() {
    for is_replaced in [false, true] {
        let dir = tempfile::tempdir().unwrap();
        let (data, copy) = (dir.path().join("data"), dir.path().join("copy"));
        let node = builder(&data).solo().await.unwrap();
        node.client().put("k", "v").await.unwrap();
        assert!(Command::new("cp").arg("-R").args([&data, &copy]).status().unwrap().success());
        fs::remove_dir_all(&data).unwrap();
        if is_replaced {
            fs::rename(&copy, &data).unwrap();
        }
        node.client().put("lost", "v").timeout(Duration::from_secs(5)).await.unwrap_err();
        let text = timeout(PATIENCE, node.failed()).await.unwrap().to_string();
        assert!(text.contains(data.to_str().unwrap()), "{text}");
        assert!(text.contains("while the member was running"), "{text}");
        node.shutdown().await.unwrap();
        assert_eq!(data.exists(), is_replaced);
    }
}

#[tokio::test]
async fn a_member_keeps_its_relative_directory_when_the_working_directory_changes() {
    if !is_alone(
        "disk::lost::a_member_keeps_its_relative_directory_when_the_working_directory_changes",
    ) {
        return;
    }
    let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    std::env::set_current_dir(first.path()).unwrap();
    let node = builder(Path::new("data")).snapshot_every(20).solo().await.unwrap();
    std::env::set_current_dir(second.path()).unwrap();
    // These writes begin and remove files of the log.
    for key in 0..80 {
        node.client().put(format!("k{key}"), vec![7; 2000]).await.unwrap();
    }
    // The check that finds this loss has found all other files.
    let lock = first.path().canonicalize().unwrap().join("data/LOCK");
    fs::remove_file(&lock).unwrap();
    check_lost(&timeout(PATIENCE, node.failed()).await.unwrap(), &lock, "was deleted or moved");
    node.shutdown().await.unwrap();
    assert_eq!(fs::read_dir(second.path()).unwrap().count(), 0);
}
