//! Options with invalid values, and addresses that cannot be bound.

use super::{Kept, builder, refused};
use quorate::{ErrorKind, NodeBuilder, Reason};
use std::fs;
use std::net::TcpListener;
use std::time::Duration;

/// Invalid options are refused before the data directory is created.
#[tokio::test]
async fn an_invalid_option_is_refused_before_the_data_directory_is_created() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let node = || builder(&data);
    let heartbeat = "is outside of 20ms to 10s";
    let wrong: [(NodeBuilder, &str); 6] = [
        (node().heartbeat(Duration::ZERO), heartbeat),
        (node().heartbeat(Duration::from_millis(19)), heartbeat),
        (node().heartbeat(Duration::MAX), heartbeat),
        (node().map_size(0), "the minimum is 16777216 bytes"),
        (node().map_size((16 << 20) - 1), "the minimum is 16777216 bytes"),
        (node().snapshot_every(0), r#"`snapshot_every` is "0": the minimum is 1"#),
    ];
    for (node, text) in wrong {
        let error = refused(node.clone().solo().await, ErrorKind::InvalidInput, text);
        assert!(matches!(error.reason(), Reason::BadOption { .. }));
        let member = node.listen("127.0.0.1:7401").form(["127.0.0.1:7401"]).await;
        refused(member, ErrorKind::InvalidInput, text);
    }
    for nowhere in ["127.0.0.1:0", "0.0.0.0:7401"] {
        let member = node().listen(nowhere).plaintext().form([nowhere]).await;
        let error = refused(member, ErrorKind::InvalidInput, "others cannot connect to it");
        assert!(matches!(error.reason(), Reason::BadAddress { .. }));
    }
    assert!(!data.exists(), "the data directory was created");
}

/// The maximum values mean "no limit" and "never", and must not overflow.
#[tokio::test]
async fn a_node_works_with_the_maximum_values_of_its_options() {
    let dir = tempfile::tempdir().unwrap();
    let address = &crate::kit::addresses(1)[0];
    let node = builder(dir.path())
        .map_size(u64::MAX)
        .snapshot_every(u64::MAX)
        .patience(Duration::MAX)
        .listen(address)
        .form([address])
        .await
        .unwrap();
    node.ready().await.unwrap();
    let kept = Kept::write(&node.client(), "k").await;
    kept.check(&node.client()).await;
    node.shutdown().await.unwrap();
}

/// With `snapshot_every(1)` each entry leads to a snapshot, and the log keeps no entries before it.
#[tokio::test]
async fn a_node_with_the_minimum_map_size_and_snapshot_interval_restarts_with_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let node = || builder(dir.path()).map_size(16 << 20).snapshot_every(1);
    let first = node().solo().await.unwrap();
    let kept = Kept::write(&first.client(), "k").await;
    for number in 0..20 {
        first.client().put(format!("{number}"), "v").await.unwrap();
    }
    first.shutdown().await.unwrap();
    let again = node().solo().await.unwrap();
    kept.check(&again.client()).await;
    again.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_port_in_use_is_refused_and_the_directory_stays_usable() {
    let dir = tempfile::tempdir().unwrap();
    let node = builder(dir.path()).solo().await.unwrap();
    let kept = Kept::write(&node.client(), "k").await;
    node.shutdown().await.unwrap();

    let taken = TcpListener::bind(crate::kit::free_address()).unwrap();
    let address = taken.local_addr().unwrap().to_string();
    let text = format!("cannot listen on {address}: Address already in use");
    let started = builder(dir.path()).listen(&address).solo().await;
    let error = refused(started, ErrorKind::InvalidInput, &text);
    assert!(matches!(error.reason(), Reason::BadAddress { .. }));

    // The refused start has released the directory, and the port can be bound once it is free.
    // A start waits a moment for that, as after the drop of a node.
    let free = async {
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        drop(taken);
    };
    let (node, ()) = tokio::join!(builder(dir.path()).listen(&address).solo(), free);
    let node = node.unwrap();
    assert_eq!(node.local_address().unwrap().to_string(), address);
    kept.check(&node.client()).await;

    // A second node on the same port is refused, and the first one keeps serving.
    let other = tempfile::tempdir().unwrap();
    let second = builder(other.path()).listen(&address).solo().await;
    refused(second, ErrorKind::InvalidInput, &text);
    kept.check(&node.client()).await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn an_invalid_listen_address_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    for address in ["", "7401", "localhost", "127.0.0.1", "127.0.0.1:", "127.0.0.1:99999", ":::"] {
        let started = builder(dir.path()).listen(address).solo().await;
        let error = refused(started, ErrorKind::InvalidInput, address);
        assert!(matches!(error.reason(), Reason::BadAddress { .. }), "{address}: {error}");
        let formed = builder(dir.path()).listen(address).form([address]).await;
        let error = refused(formed, ErrorKind::InvalidInput, address);
        assert!(matches!(error.reason(), Reason::BadAddress { .. }), "{address}: {error}");
    }
    let formed = builder(dir.path()).form(["127.0.0.1:7401"]).await;
    let error = refused(formed, ErrorKind::InvalidInput, "a member of a group needs an address");
    assert!(matches!(error.reason(), Reason::BadAddress { .. }));
}

#[tokio::test]
async fn listening_on_a_public_address_without_tls_needs_the_plaintext_option() {
    let dir = tempfile::tempdir().unwrap();
    let text = "0.0.0.0:0 is not loopback: give it a secret or certificates with tls() (with from_env: QUORATE_SECRET), or allow unencrypted traffic with plaintext()";
    let started = builder(dir.path()).listen("0.0.0.0:0").solo().await;
    let error = refused(started, ErrorKind::InvalidInput, text);
    assert_eq!(*error.reason(), Reason::PlaintextRefused { address: "0.0.0.0:0".into() });
    let node = builder(dir.path()).listen("0.0.0.0:0").plaintext().solo().await.unwrap();
    node.shutdown().await.unwrap();
    assert!(fs::metadata(dir.path().join("CURRENT")).is_ok());
}
