//! Members: their options, their state, backups, and certificates.

use super::{TTL, spawnable};
use futures::FutureExt;
use quorate::{
    Backup, BackupInfo, Client, ErrorKind, Node, NodeBuilder, NodeId, Reason, Restored, Result,
    Revision, Status, Tls,
};
use std::fs;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// All options. Those that exclude each other have builders of their own.
fn builders(folder: &Path) -> [NodeBuilder; 3] {
    let builder = Node::builder(folder)
        .listen("127.0.0.1:0")
        .advertise(String::from("127.0.0.1:7401"))
        .plaintext()
        .group_name("billing")
        .heartbeat(Duration::from_millis(200))
        .map_size(1 << 30)
        .snapshot_every(1000)
        .snapshot_rate(16 << 20)
        .quota(1 << 29)
        .patience(Duration::from_secs(20));
    [
        builder.clone().keep_history(Duration::from_secs(3600)),
        builder.clone().keep_revisions(1000),
        builder.keep_all_history(),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_starts_with_each_option_and_keeps_its_data() -> Result<()> {
    let folder = tempfile::tempdir().unwrap();
    for builder in builders(folder.path()) {
        let node: Node = spawnable(builder.solo()).await?;
        spawnable(ready(node)).await?;
    }
    Ok(())
}

async fn ready(node: Node) -> Result<()> {
    node.ready().await?;
    let address: Option<SocketAddr> = node.local_address();
    assert!(address.unwrap().ip().is_loopback());
    assert!(node.failed().now_or_never().is_none());
    let client: Client = node.client();
    let before = client.get("starts").await?.map_or(0, |kv| kv.version);
    let written: Revision = client.put("starts", "1").await?;
    assert_eq!(client.get("starts").await?.unwrap().version, before + 1);

    let id: NodeId = node.id();
    let status: Status = node.status();
    assert_eq!((status.id, status.leader, status.quota), (id, Some(id), 1 << 29));
    assert!(status.revision >= written && !status.is_short_of_room);
    node.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn members_without_an_address_cannot_form_or_join_a_group() {
    let folder = tempfile::tempdir().unwrap();
    let builder = || Node::builder(folder.path());
    let others = ["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()];
    let refused: [Result<Node>; 4] = [
        builder().form(["127.0.0.1:1", "127.0.0.1:2"]).await,
        builder().form(&others).await,
        builder().join(others.iter().map(String::as_str)).await,
        builder().join(others.to_vec()).await,
    ];
    for refused in refused {
        let error = refused.unwrap_err();
        assert!(matches!(error.reason(), Reason::BadAddress { .. }), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_reports_its_contents_and_is_restored_at_a_higher_revision() -> Result<()> {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let node = Node::builder(path("data")).group_name("billing").solo().await?;
    let client = node.client();
    let written = client.put("k", "v").lease(client.lease_grant(TTL).await?.id).await?;
    let (mut bytes, status) = (Vec::new(), node.status());
    let made: BackupInfo = node.backup(&mut bytes).await?;
    node.shutdown().await?;

    fs::write(path("backup"), &bytes).unwrap();
    let inspected = spawnable(Backup::inspect(path("backup"))).await?;
    assert_eq!(inspected, made);
    let BackupInfo {
        group_name,
        group,
        revision,
        compact_revision,
        keys,
        leases,
        bytes: size,
        state_hash,
        ..
    } = made.clone();
    assert_eq!((&*group_name, group, revision), ("billing", status.group, written));
    assert!(compact_revision <= revision && (keys, leases) == (1, 1));
    assert!(size == bytes.len() as u64 && state_hash != 0);

    let restored = spawnable(Backup::restore(path("backup"), path("restored"))).await?;
    let bumped: Restored = Backup::restore_with(&path("backup"), &path("bumped"), 1000).await?;
    let Restored { backup, revision, state_hash: restored_hash, .. } = bumped;
    assert_eq!((backup, revision.get()), (made, written.get() + 1000));
    assert_eq!(restored.revision.get(), written.get() + Backup::REVISION_BUMP);
    let node = Node::builder(path("bumped")).solo().await?;
    assert_eq!(node.client().get("k").await?.unwrap().value, "v");
    assert_ne!(restored_hash, 0);
    node.shutdown().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_or_node_with_missing_certificate_files_fails_with_invalid_input() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let tls = Tls::new(path("ca.pem"))
        .identity(path("own.pem"), path("own.key"))
        .member_names(["members.example"])
        .anonymous_clients();
    let connected = Client::builder().endpoints(["127.0.0.1:1"]).tls(tls.clone()).connect().await;
    assert_eq!(connected.unwrap_err().kind(), ErrorKind::InvalidInput);
    let started = Node::builder(path("data")).listen("127.0.0.1:0").tls(tls).solo().await;
    assert_eq!(started.unwrap_err().kind(), ErrorKind::InvalidInput);
}

/// Other packages name these features in their manifests. The tests are compiled with all of them.
#[test]
fn cargo_features_node_tls_and_discover_exist_and_node_is_a_default() {
    let manifest = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"));
    let section = manifest.split("\n[").find_map(|section| section.strip_prefix("features]\n"));
    let features = |name: &str| section.unwrap().lines().find_map(|line| line.strip_prefix(name));
    assert!(features("default = ").unwrap().contains(r#""node""#));
    for feature in ["node = ", "tls = ", "discover = "] {
        assert!(features(feature).is_some(), "{feature}");
    }
}
