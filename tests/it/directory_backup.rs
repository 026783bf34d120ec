//! `Backup::from_folder`: the backup has the whole log, and the directory stays right for its old group.

use crate::bad_input::{builder, refused};
use crate::kit::damage::{copy, flip, log_file, state_file};
use crate::kit::group::Nodes;
use crate::kit::{addresses, wait_for};
use crate::log_dir::contents;
use quorate::admin::{Backup, BackupInfo};
use quorate::{ErrorKind, Node, Result};
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::io::AsyncReadExt;

async fn back_up(data: &Path) -> Result<BackupInfo> {
    Backup::from_folder(data, None, tokio::io::sink()).await
}

/// Backs up a stopped member, and starts a group of one from the backup.
pub(crate) async fn recover(data: &Path, into: &Path) -> Node {
    let (mut bytes, file) = (Vec::new(), into.with_extension("backup"));
    let info = Backup::from_folder(data, None, &mut bytes).await.unwrap();
    fs::write(&file, bytes).unwrap();
    assert_eq!(Backup::restore(&file, into).await.unwrap().backup, info);
    builder(into).solo().await.unwrap()
}

fn states(data: &Path) -> usize {
    let names = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().starts_with("state-")).count()
}

/// Makes a stopped member whose log has `values` puts of a mebibyte more than its tables. Returns the summary of a
/// backup from the running member.
async fn with_tables_behind(data: &Path, values: u8) -> BackupInfo {
    // A group that begins at the clock would purge the entries that the old tables lack.
    let node = builder(data).group_name("jobs").revisions_without_clock().solo().await.unwrap();
    node.client().put("old", "in the tables").await.unwrap();
    node.shutdown().await.unwrap();
    let tables = fs::read(state_file(data)).unwrap();
    let node = builder(data).group_name("jobs").solo().await.unwrap();
    let lease = node.client().lease_grant(Duration::from_secs(600)).await.unwrap();
    node.client().put("leased", "in the log").lease(lease.id).await.unwrap();
    for value in 0..values {
        node.client().put(format!("large/{}", value % 7), vec![value; 1 << 20]).await.unwrap();
    }
    let info = node.backup(tokio::io::sink()).await.unwrap();
    node.shutdown().await.unwrap();
    fs::write(state_file(data), tables).unwrap();
    info
}

/// The entries take more memory than is used at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_backup_includes_log_entries_that_were_not_flushed_to_the_state() {
    let dir = tempfile::tempdir().unwrap();
    let expected = with_tables_behind(dir.path(), 18).await;
    let tables = fs::read(state_file(dir.path())).unwrap();
    let info = back_up(dir.path()).await.unwrap();
    assert_eq!((info.keys, info.leases, &info.group_name[..]), (9, 1, "jobs"));
    assert_eq!((info.group, info.revision), (expected.group, expected.revision));
    assert!(tables == fs::read(state_file(dir.path())).unwrap(), "the tables have changed");
    assert_eq!(states(dir.path()), 1, "the copy is left");
}

#[test]
fn a_member_that_was_shut_down_is_backed_up_without_a_tokio_runtime() {
    let dir = tempfile::tempdir().unwrap();
    futures::executor::block_on(async {
        let node = builder(dir.path()).solo().await.unwrap();
        let revision = node.client().put("key", "value").await.unwrap();
        node.shutdown().await.unwrap();
        let info = Backup::from_folder(dir.path(), None, Vec::new()).await.unwrap();
        assert_eq!((info.keys, info.revision), (1, revision));
    });
}

/// The leader has a write that no other member has. The backup contains it. But the old group goes on without the
/// write, and the member whose directory was backed up follows.
#[tokio::test(flavor = "multi_thread")]
async fn a_directory_backup_includes_an_uncommitted_write_that_the_old_group_later_discards() {
    let (mut group, dir) = (Nodes::start_steady(3).await, tempfile::tempdir().unwrap());
    let committed = group.client(0).put("committed", "").await.unwrap();
    // A second election can follow the first one of a group, so ask for the leader before each step.
    let first = (group.leader().await + 1) % 3;
    group.stop(first).await;
    let leader = group.leader().await;
    let others = [first, 3 - first - leader];
    group.stop(others[1]).await;
    let client = group.client(leader);
    let error = client.put("uncommitted", "").timeout(Duration::from_secs(1)).await.unwrap_err();
    assert!(error.may_have_applied(), "{error}: {:?}", client.recent_events().await);
    group.stop(leader).await;

    let recovered = recover(&group.data(leader), &dir.path().join("new")).await;
    let revision = async |key| recovered.client().get(key).await.unwrap().unwrap().mod_revision;
    assert_eq!(revision("committed").await, committed);
    // The old group gives the next revision to another write.
    assert!(revision("uncommitted").await > committed.next());
    recovered.shutdown().await.unwrap();

    for other in others {
        group.restart(other).await;
    }
    group.node(others[0]).ready().await.unwrap();
    group.restart(leader).await;
    group.node(leader).ready().await.unwrap();
    assert_eq!(group.client(leader).get("uncommitted").await.unwrap(), None);
    assert!(group.are_equal().await);
    group.shutdown().await;
}

#[tokio::test]
async fn the_backup_of_a_directory_without_member_data_is_refused_and_creates_no_files() {
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    builder(&at("data")).log_dir(at("log")).solo().await.unwrap().shutdown().await.unwrap();
    let mut backup = Vec::new();
    Backup::from_folder(at("data"), Some(&at("log")), &mut backup).await.unwrap();
    fs::write(at("file"), backup).unwrap();
    Backup::restore(at("file"), at("restored")).await.unwrap();
    fs::create_dir(at("empty")).unwrap();
    let before = contents(dir.path());
    let wrong = [
        ("missing", None, "holds no member"),
        ("missing", Some("missing too"), "holds no member"),
        ("empty", None, "holds no member"),
        ("file", None, "holds no member"),
        ("", None, "holds no member"),
        ("restored", None, "as after a restore"),
        ("log", None, "is a log directory"),
        ("data", None, "set log_dir"),
        ("data", Some("missing"), "does not have the log"),
    ];
    for (data, log, text) in wrong {
        let mut written = Vec::new();
        let result = Backup::from_folder(at(data), log.map(at).as_deref(), &mut written).await;
        refused(result, ErrorKind::InvalidInput, text);
        assert!(written.is_empty() && before == contents(dir.path()), "{data} with {log:?}");
    }
}

#[tokio::test]
async fn the_directory_backup_of_a_founder_whose_group_never_formed_is_refused() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses(3));
    let alone = builder(dir.path()).listen(&addresses[0]).patience(Duration::ZERO);
    alone.form(addresses).await.unwrap_err();
    refused(back_up(dir.path()).await, ErrorKind::InvalidInput, "has not received the data");
}

#[tokio::test]
async fn the_directory_backup_of_a_running_member_is_refused_and_the_member_keeps_serving() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    refused(back_up(dir.path()).await, ErrorKind::Storage, "is open in another node");
    node.client().put("key", "value").await.unwrap();
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_backup_of_a_directory_that_is_damaged_or_marked_for_repair_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    with_tables_behind(&dir.path().join("whole"), 0).await;
    type Damage = fn(&Path);
    let damages: [(&str, Damage); 3] = [
        ("UNTRUSTED", |data| fs::write(data.join("UNTRUSTED"), "").unwrap()),
        ("log-00000002", |data| assert!(flip(&log_file(data), b"leased", 0) > 0)),
        ("old", |data| assert!(flip(&state_file(data), b"in the tables", 0) > 0)),
    ];
    for (number, (text, damage)) in damages.into_iter().enumerate() {
        let data = dir.path().join(number.to_string());
        copy(&dir.path().join("whole"), &data);
        damage(&data);
        refused(back_up(&data).await, ErrorKind::Storage, text);
        assert_eq!(states(&data), 1);
    }
}

#[tokio::test]
async fn a_directory_backup_is_refused_if_entries_between_the_state_and_the_log_are_missing() {
    let dir = tempfile::tempdir().unwrap();
    let start = || builder(dir.path()).snapshot_every(10).solo();
    start().await.unwrap().shutdown().await.unwrap();
    let tables = fs::read(state_file(dir.path())).unwrap();
    let node = start().await.unwrap();
    // The file begins when the level rises, which a write waits for.
    node.client().put("key", "").await.unwrap();
    let started = tokio::time::Instant::now();
    while log_file(dir.path()).exists() {
        assert!(started.elapsed() < crate::kit::PATIENCE, "the log is not purged");
        node.client().put("key", vec![0; 1000]).await.unwrap();
    }
    node.shutdown().await.unwrap();
    assert_eq!(back_up(dir.path()).await.unwrap().keys, 1);
    fs::write(state_file(dir.path()), tables).unwrap();
    refused(back_up(dir.path()).await, ErrorKind::Storage, "does not continue its state");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_or_cancelled_backup_deletes_its_temporary_copy_and_unlocks_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let expected = with_tables_behind(dir.path(), 3).await;
    let (writer, reader) = tokio::io::duplex(64);
    drop(reader);
    let failed = Backup::from_folder(dir.path(), None, writer).await;
    refused(failed, ErrorKind::Storage, "cannot write the backup");
    assert_eq!(states(dir.path()), 1);

    let (writer, mut reader) = tokio::io::duplex(64);
    tokio::select! {
        done = Backup::from_folder(dir.path(), None, writer) => panic!("{done:?}"),
        _ = reader.read_u8() => assert_eq!(states(dir.path()), 2),
    }
    wait_for("the copy is deleted", || (states(dir.path()) == 1).then_some(()));
    let node = builder(dir.path()).group_name("jobs").solo().await.unwrap();
    node.ready().await.unwrap();
    assert_eq!(node.status().revision, expected.revision);
    node.shutdown().await.unwrap();
}
