//! Keys that quorate's own API has given a deadline.

use crate::kit::*;
use quorate_etcd::messages::PutRequest;
use std::time::Duration;

#[tokio::test]
async fn a_key_with_a_deadline_has_no_lease_and_only_a_lease_replaces_the_deadline() {
    let server = Embedded::start().await;
    let etcd = server.client().await;
    let client = server.node.client();
    let deadline = async || client.get("trial").await.unwrap().unwrap().expires_at;
    client.put("trial", "1").ttl(Duration::from_secs(3600)).await.unwrap();
    let first = deadline().await;
    assert!(first.is_some() && etcd.list("trial").await[0].lease == 0);

    etcd.set("trial", "2").await;
    let put = PutRequest { key: bytes("trial"), value: bytes("3"), ..Default::default() };
    etcd.put(PutRequest { ignore_lease: true, ..put.clone() }).await.unwrap();
    assert_eq!(deadline().await, first);

    etcd.put(PutRequest { lease: etcd.lease(60).await, ..put }).await.unwrap();
    etcd.set("trial", "4").await;
    assert_eq!((deadline().await, etcd.list("trial").await[0].lease), (None, 0));
}
