//! A full disk. Each test has a small disk of its own, in a separate process.

use crate::bad_input::builder;
use crate::kit::PATIENCE;
#[cfg(target_os = "linux")]
use crate::kit::alone::is_alone_by;
use crate::kit::small_disk::{Disk, enter};
use futures::future::{Either, join_all, select};
use quorate::admin::Backup;
use quorate::{Error, ErrorKind, Node, Reason};
use quorate_test_kit::needs;
use std::fs::{self, File};
use std::path::Path;
use std::pin::pin;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::Barrier;
use tokio::time::{sleep, timeout};

/// More readers than fit on the first two pages of LMDB's reader table.
const READERS: usize = 200;

/// The free space in bytes when a directory is created: from none to more than enough.
fn little() -> impl Iterator<Item = usize> {
    (0..6).chain(19..25).chain([32, 48, 64, 80, 256, 512]).map(|pages| pages * 4096)
}

/// Checks that the error says that the disk is full, and names a file of the directory and the free space.
#[track_caller]
fn check_full(error: &Error, dir: &Path) {
    let text = error.to_string();
    assert_eq!(error.kind(), ErrorKind::Storage, "{text}");
    assert!(matches!(error.reason(), Reason::DiskFailed { .. }), "{text}");
    assert!(text.starts_with("disk full: cannot "), "{text}");
    assert!(text.contains(dir.to_str().unwrap()), "{text}");
    assert!(text.contains(" bytes left: No space left on device"), "{text}");
}

/// Fills the disk after a backup, which has flushed everything, so that only readers need space.
async fn fill_when_flushed(disk: &Disk, node: &Node) {
    node.backup(&mut Vec::new()).await.unwrap();
    disk.fill_but(0);
}

/// Opens many read transactions at once: each backup holds one until it is complete.
async fn read_at_once(node: &Node) {
    let all_have_begun = Barrier::new(READERS);
    let backups = (0..READERS).map(|_| async {
        let (mut writer, mut reader) = tokio::io::duplex(1);
        let backup = pin!(node.backup(&mut writer));
        match select(backup, pin!(reader.read_u8())).await {
            Either::Left((ended, _)) => panic!("{ended:?}"),
            Either::Right((first, _backup)) => {
                first.unwrap();
                all_have_begun.wait().await;
            }
        }
    });
    join_all(backups).await;
}

#[needs(mount_namespaces)]
#[tokio::test]
async fn many_readers_on_a_full_disk_do_not_crash_the_process() {
    const NAME: &str = "disk::full::many_readers_on_a_full_disk_do_not_crash_the_process";
    let Some(disk) = enter(NAME, "16m") else { return };
    let data = disk.dir("data");
    let start = || builder(&data).solo();
    let node = start().await.unwrap();
    node.client().put("k", "v").await.unwrap();
    fill_when_flushed(&disk, &node).await;
    read_at_once(&node).await;
    disk.free();
    node.shutdown().await.unwrap();

    // LMDB creates the reader table as a sparse file, which needs disk space when it is written.
    let table = data.join("state-000001/lock.mdb");
    let length = fs::metadata(&table).unwrap().len();
    fs::remove_file(&table).unwrap();
    File::create(&table).unwrap().set_len(length).unwrap();
    let node = start().await.unwrap();
    fill_when_flushed(&disk, &node).await;
    read_at_once(&node).await;
    disk.free();
    node.shutdown().await.unwrap();
}

#[needs(mount_namespaces)]
#[tokio::test]
async fn a_start_fails_on_a_full_disk_and_succeeds_when_there_is_space() {
    const NAME: &str = "disk::full::a_start_fails_on_a_full_disk_and_succeeds_when_there_is_space";
    let Some(disk) = enter(NAME, "8m") else { return };
    let mut refused = 0;
    for left in little() {
        let data = disk.dir(&format!("with-{left}"));
        disk.fill_but(left);
        match timeout(PATIENCE, builder(&data).solo()).await.expect("the start hangs") {
            Ok(node) => drop(node.shutdown().await),
            Err(error) => {
                println!("{left} bytes: {error}");
                check_full(&error, &data);
                refused += 1;
            }
        }
        disk.free();
        let node = builder(&data).solo().await.unwrap();
        node.client().put("k", "v").await.unwrap();
        node.shutdown().await.unwrap();
        fs::remove_dir_all(&data).unwrap();
    }
    assert!((10..little().count()).contains(&refused), "{refused} starts were refused");
}

#[needs(mount_namespaces)]
#[tokio::test]
async fn a_restore_fails_on_a_full_disk_and_succeeds_when_there_is_space() {
    const NAME: &str =
        "disk::full::a_restore_fails_on_a_full_disk_and_succeeds_when_there_is_space";
    let Some(disk) = enter(NAME, "8m") else { return };
    let (path, old) = (disk.dir("backup"), disk.dir("old"));
    let node = builder(&old).solo().await.unwrap();
    for number in 0..10 {
        node.client().put(format!("k{number}"), vec![7; 20_000]).await.unwrap();
    }
    node.backup(&mut tokio::fs::File::create(&path).await.unwrap()).await.unwrap();
    node.shutdown().await.unwrap();
    fs::remove_dir_all(&old).unwrap();
    let mut refused = 0;
    for left in little() {
        let data = disk.dir(&format!("with-{left}"));
        disk.fill_but(left);
        let is_restored = match Backup::restore(&path, &data).await {
            Ok(_) => true,
            Err(error) => {
                println!("{left} bytes: {error}");
                check_full(&error, &data);
                refused += 1;
                false
            }
        };
        disk.free();
        if !is_restored {
            Backup::restore(&path, &data).await.unwrap();
        }
        let node = builder(&data).solo().await.unwrap();
        assert_eq!(node.client().get("k9").await.unwrap().unwrap().value, vec![7; 20_000]);
        node.shutdown().await.unwrap();
        fs::remove_dir_all(&data).unwrap();
    }
    assert!((10..little().count()).contains(&refused), "{refused} restores were refused");
}

/// A member refuses writes before its disk is full. Another process can still fill the disk faster than that.
#[needs(mount_namespaces)]
#[tokio::test]
async fn a_member_fails_if_another_process_fills_its_disk() {
    const NAME: &str = "disk::full::a_member_fails_if_another_process_fills_its_disk";
    let Some(disk) = enter(NAME, "24m") else { return };
    let data = disk.dir("data");
    let node = builder(&data).solo().await.unwrap();
    let client = node.client();
    let kept = client.put("kept", "v").await.unwrap();
    let fails = async {
        loop {
            disk.fill_but(0);
            let _ = client.put("large", vec![7; 1_000_000]).await;
            disk.free();
            if let Ok(cause) = timeout(Duration::from_millis(200), node.failed()).await {
                break cause;
            }
            // The member has noticed the full disk in time and refused the write. Try again once it accepts writes.
            while client.put("small", "v").await.is_err() {
                sleep(Duration::from_millis(20)).await;
            }
        }
    };
    let cause = timeout(PATIENCE, fails).await.expect("the member does not fail");
    check_full(&cause, &data);
    let _ = node.shutdown().await;
    let node = builder(&data).solo().await.unwrap();
    assert_eq!(node.client().get("kept").await.unwrap().unwrap().mod_revision, kept);
    node.shutdown().await.unwrap();
}

/// Runs `test` in a process that may write no file above `bytes`, a multiple of 512.
#[cfg(target_os = "linux")]
fn is_alone_with_file_limit(bytes: u64, test: &str) -> bool {
    let script = format!(r#"ulimit -f {} && exec "$@""#, bytes / 512);
    is_alone_by("sh", &["-c", &script, "sh"], test)
}

/// If a process writes beyond its file size limit, the operating system kills it.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn writes_are_refused_before_a_file_reaches_the_size_limit_of_the_process() {
    const NAME: &str =
        "disk::full::writes_are_refused_before_a_file_reaches_the_size_limit_of_the_process";
    let limit = 64 << 20;
    if !is_alone_with_file_limit(limit, NAME) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    assert!(node.status().quota < limit);
    for number in 0..80 {
        match node.client().put(format!("k{number}"), vec![7; 1_000_000]).await {
            Ok(_) => assert!(number < 79, "the member has not refused any write"),
            Err(error) => {
                assert_eq!(error.kind(), ErrorKind::NoSpace, "{error}");
                break;
            }
        }
    }
    node.shutdown().await.unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_start_is_refused_if_the_file_size_limit_is_below_the_log_size() {
    const NAME: &str =
        "disk::full::a_start_is_refused_if_the_file_size_limit_is_below_the_log_size";
    if !is_alone_with_file_limit(1_024_000, NAME) {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let error = builder(&data).solo().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Storage);
    let text = "disk full by the limit to the size of files (ulimit -f): cannot write to ";
    assert!(error.to_string().starts_with(text), "{error}");
    assert!(error.to_string().contains("and 1024000 allowed"), "{error}");
    assert!(!data.exists(), "the data directory was created");
}

#[needs(mount_namespaces)]
#[tokio::test]
async fn a_nearly_full_disk_of_the_log_stops_writes_before_the_member_fails() {
    let test = "disk::full::a_nearly_full_disk_of_the_log_stops_writes_before_the_member_fails";
    let Some(disk) = enter(test, "64m") else { return };
    let data = tempfile::tempdir().unwrap();
    let node = builder(data.path()).snapshot_every(1000).log_dir(disk.dir("log"));
    let node = node.solo().await.unwrap();
    node.client().put("k", "v").await.unwrap();
    let is_short = async |expected: bool| {
        while node.status().alarms.contains(&quorate::admin::Alarm::DiskNearlyFull) != expected
            || node.status().is_short_of_room != expected
        {
            sleep(Duration::from_millis(10)).await;
        }
    };
    fs::write(disk.dir("other"), vec![1; 56 << 20]).unwrap();
    timeout(PATIENCE, is_short(true)).await.unwrap();
    assert_eq!(node.client().put("k", "v").await.unwrap_err().kind(), ErrorKind::NoSpace);
    fs::remove_file(disk.dir("other")).unwrap();
    timeout(PATIENCE, is_short(false)).await.unwrap();
    node.client().put("k", "v").await.unwrap();
}
