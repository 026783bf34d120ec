//! A service changes its mode, its directory or its store, or is restored. It keeps its own data,
//! and its tokens rise.

use crate::kit::free_address;
use quorate::admin::Backup;
use quorate::anchor::AnchorSlot;
use quorate::testing::MemoryAnchor;
use quorate::{App, Autopilot, Client, Node, Replica, Result};
use std::path::{Path, PathBuf};
use std::time::Duration;

async fn anchored(anchor: &MemoryAnchor, dir: &Path) -> Replica {
    let autopilot = Autopilot::anchor(anchor.clone()).permit(Duration::from_secs(3));
    let builder = Node::builder(dir).listen(free_address()).group_name("shop").plaintext();
    builder.heartbeat(Duration::from_millis(100)).autopilot(autopilot).await.unwrap()
}

async fn solo(dir: &Path) -> Node {
    Node::builder(dir).solo().await.unwrap()
}

async fn save(client: Client, value: &'static str) -> u64 {
    let revision = client.put("setting", value).await.unwrap();
    client.saved(revision).await.unwrap();
    revision.get()
}

async fn setting(client: Client) -> bytes::Bytes {
    client.get("setting").await.unwrap().unwrap().value
}

fn foreign_directory(data: &Path) -> PathBuf {
    let mut entries = std::fs::read_dir(data).unwrap().map(|it| it.unwrap());
    entries.find(|it| it.file_name().to_string_lossy().starts_with("foreign-")).unwrap().path()
}

fn delete(anchor: &MemoryAnchor) {
    anchor.delete(AnchorSlot::Record);
    anchor.delete(AnchorSlot::Backup);
}

#[tokio::test]
async fn solo_data_moves_into_an_empty_anchor_and_is_set_aside_beside_a_used_one() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let anchor = MemoryAnchor::default();
    for value in ["first", "foreign"] {
        let node = solo(&data).await;
        node.client().put("setting", value).await.unwrap();
        node.shutdown().await.unwrap();
        let replica = anchored(&anchor, &data).await;
        assert_eq!(setting(replica.client()).await, "first");
        replica.shutdown().await.unwrap();
    }
    // Retired directories are deleted after three recoveries, and a foreign one is not.
    for _ in 0..4 {
        anchored(&anchor, &data).await.shutdown().await.unwrap();
    }
    assert_eq!(setting(solo(&foreign_directory(&data)).await.client()).await, "foreign");
}

#[tokio::test]
async fn a_replica_on_a_fresh_copy_of_the_store_founds_a_separate_group() {
    let dir = tempfile::tempdir().unwrap();
    let anchor = MemoryAnchor::default();
    let production = anchored(&anchor, &dir.path().join("production")).await;
    save(production.client(), "production").await;
    let copy = MemoryAnchor::default();
    for slot in [AnchorSlot::Record, AnchorSlot::Backup] {
        copy.put(slot, anchor.get(slot).unwrap());
    }
    let staging = anchored(&copy, &dir.path().join("staging")).await;
    assert_eq!(setting(staging.client()).await, "production");
    save(staging.client(), "staging").await;
    assert_eq!(setting(production.client()).await, "production");
    assert_eq!(production.client().members().await.unwrap().len(), 1);
}

#[tokio::test]
async fn each_restore_of_one_backup_has_higher_revisions_and_an_unused_one_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    let restored = async |name| {
        let data = dir.path().join(name);
        Backup::restore(&file, &data).await.unwrap();
        data
    };
    let anchor = MemoryAnchor::default();
    let replica = anchored(&anchor, &dir.path().join("first")).await;
    save(replica.client(), "good").await;
    replica.backup(tokio::fs::File::create(&file).await.unwrap()).await.unwrap();
    let mut revisions = vec![save(replica.client(), "bad").await];
    replica.shutdown().await.unwrap();

    let unused = restored("unused").await;
    anchored(&anchor, &unused).await.shutdown().await.unwrap();
    delete(&anchor);
    let replica = anchored(&anchor, &foreign_directory(&unused)).await;
    assert_eq!(setting(replica.client()).await, "good");
    revisions.push(save(replica.client(), "bad").await);
    replica.shutdown().await.unwrap();

    for name in ["solo", "solo again"] {
        let node = solo(&restored(name).await).await;
        assert_eq!(setting(node.client()).await, "good");
        revisions.push(node.client().put("setting", "bad").await.unwrap().get());
    }
    assert!(revisions.is_sorted_by(|earlier, later| earlier < later), "{revisions:?}");
}

#[tokio::test]
async fn fixed_members_of_an_app_begin_at_the_clock() {
    let dir = tempfile::tempdir().unwrap();
    let address = free_address();
    let variables = [
        ("QUORATE_DATA_DIR", dir.path().to_str().unwrap()),
        ("QUORATE_LISTEN", &address),
        ("QUORATE_FORM", &address),
    ];
    let clock = std::time::UNIX_EPOCH.elapsed().unwrap().as_micros() as u64;
    let run = App::from_vars("shop", variables).unwrap().run(async |app| {
        assert!(app.lock("a").await?.token().get() > clock);
        Result::<()>::Ok(())
    });
    run.await.unwrap();
}
