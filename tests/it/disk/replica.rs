//! A replica outlasts a fault of its disk.

use crate::bad_input::builder;
use crate::kit::PATIENCE;
use crate::kit::small_disk::enter;
use quorate::admin::{Alarm, StoredGroup};
use quorate::testing::MemoryAnchor;
use quorate::{Autopilot, Replica};
use quorate_test_kit::{free_address, needs};
use std::path::Path;
use std::time::Duration;
use tokio::time::{sleep, timeout};

async fn start(dir: &Path, anchor: &MemoryAnchor) -> Replica {
    let node = builder(dir).listen(&*free_address()).group_name("shop").plaintext();
    node.autopilot(Autopilot::anchor(anchor.clone())).await.unwrap()
}

async fn new_anchor() -> MemoryAnchor {
    let anchor = MemoryAnchor::default();
    StoredGroup::new(anchor.clone(), "shop").plaintext().end_wait().await.unwrap();
    anchor
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let wait = async {
        while !holds().await {
            sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(PATIENCE, wait).await.expect(what);
}

#[needs(mount_namespaces)]
#[tokio::test]
async fn a_replica_with_a_full_disk_works_as_a_client_until_there_is_space() {
    const NAME: &str =
        "disk::replica::a_replica_with_a_full_disk_works_as_a_client_until_there_is_space";
    let Some(disk) = enter(NAME, "64m") else { return };
    let anchor = new_anchor().await;
    let dir = tempfile::tempdir().unwrap();
    let leader = start(dir.path(), &anchor).await;
    let full = start(&disk.dir("data"), &anchor).await;
    let limit = full.client().config("limit", 1).await.unwrap();
    disk.fill_but(0);
    until("the leader reports the replica", async || {
        _ = leader.client().put("filler", vec![0; 100_000]).await;
        leader.status().is_some_and(|it| it.alarms.contains(&Alarm::NoCopy))
    })
    .await;
    leader.client().put("limit", "2").await.unwrap();
    until("the configuration follows", async || *limit.get() == 2).await;
    drop(full.client().session(PATIENCE).await.unwrap().lock("lock").await.unwrap());
    assert_eq!((full.member_id(), full.rollout_waits_for()), (None, None));
    disk.free();
    until("the replica has a copy", async || full.member_id().is_some()).await;
}

#[tokio::test]
async fn a_voter_whose_directory_is_deleted_returns_as_a_new_member() {
    let anchor = new_anchor().await;
    let root = tempfile::tempdir().unwrap();
    let mut replicas = Vec::new();
    for name in ["a", "b", "c"] {
        replicas.push(start(&root.path().join(name), &anchor).await);
    }
    let old = replicas[2].member_id();
    std::fs::rename(root.path().join("c"), root.path().join("deleted")).unwrap();
    until("the member stops", async || replicas[2].member_id().is_none()).await;
    until("a member starts", async || replicas[2].member_id().is_some()).await;
    assert_ne!(replicas[2].member_id(), old);
}
