//! Tests the operations that the rows use with three members of hiqlite in this process.

use super::{Hiqlite, VERSION};
use crate::role::{HiqliteMember, Part};
use crate::store::{Fresh, Held, Session, Store};
use bytes::Bytes;
use futures::future::try_join_all;
use quorate_test_kit::free_port;
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(20);

/// Starts three members. Their files are deleted with the folder, and they end with the runtime of the test.
async fn start(part: Part) -> (TempDir, Vec<Hiqlite>) {
    let folder = tempfile::tempdir().unwrap();
    let ports: Vec<_> = (0..3).map(|_| (free_port(), free_port())).collect();
    let members: Vec<_> = (0..3)
        .map(|index| {
            let folder = folder.path().join(index.to_string());
            std::fs::create_dir(&folder).unwrap();
            let ports = ports.clone();
            HiqliteMember { folder, index, ports, part }
        })
        .collect();
    let started = try_join_all(members.iter().map(Hiqlite::start)).await.unwrap();
    (folder, started)
}

/// Waits until the state of a member has a key, and returns the length of the value.
async fn arrived(member: &Hiqlite, key: &Bytes) -> usize {
    let arrives = async {
        loop {
            match member.get(key, Fresh::Serializable).await {
                Ok(length) => return length,
                Err(_) => sleep(Duration::from_millis(10)).await,
            }
        }
    };
    timeout(PATIENCE, arrives).await.expect("a value that was put arrives")
}

/// Checks that all members can put, one by one and in batches, and that all see all values.
async fn check_that_all_members_see_all_puts(members: &[Hiqlite]) {
    let key = |index: usize| Bytes::from(format!("k/{index}"));
    for (index, member) in members.iter().enumerate() {
        member.put(&key(index), &Bytes::from(vec![1; 10 + index])).await.unwrap();
    }
    let many = (10..20).map(|index| (key(index), Bytes::from(vec![2; index]))).collect();
    members[1].put_all(many).await.unwrap();
    for member in members {
        for index in 0..3 {
            assert_eq!(arrived(member, &key(index)).await, 10 + index);
        }
        for index in 10..20 {
            assert_eq!(arrived(member, &key(index)).await, index);
        }
    }
    let mut leaders = 0;
    for member in members {
        leaders += usize::from(member.leads().await.unwrap());
    }
    assert_eq!(leaders, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_see_the_cache_and_a_lock_has_one_holder() {
    let (_folder, members) = start(Part::Cache).await;
    check_that_all_members_see_all_puts(&members).await;
    members[0].get(&Bytes::from_static(b"k/0"), Fresh::Linearizable).await.unwrap_err();

    let (one, other) = (members[0].session(PATIENCE).await, members[1].session(PATIENCE).await);
    let (one, other) = (one.unwrap(), other.unwrap());
    let held = timeout(PATIENCE, one.lock("name")).await.unwrap().unwrap();
    let second = other.lock("name");
    tokio::pin!(second);
    assert!(
        timeout(Duration::from_millis(300), &mut second).await.is_err(),
        "two holders have the lock"
    );
    held.release().await.unwrap();
    timeout(PATIENCE, second).await.unwrap().unwrap().release().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn all_members_see_sqlite_and_consistent_reads_are_current() {
    let (_folder, members) = start(Part::Sql).await;
    check_that_all_members_see_all_puts(&members).await;
    let key = Bytes::from_static(b"k/again");
    for length in 1..10 {
        members[length % 3].put(&key, &Bytes::from(vec![3; length])).await.unwrap();
        let read = members[(length + 1) % 3].get(&key, Fresh::Linearizable).await;
        assert_eq!(read.unwrap(), length);
    }
    assert!(members[0].session(PATIENCE).await.is_err());
}

#[test]
fn the_version_matches_the_manifest() {
    let pinned = format!("hiqlite = {{ version = \"={VERSION}\"");
    assert!(include_str!("../../Cargo.toml").contains(&pinned));
}
