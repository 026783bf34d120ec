//! Tests of a group with TLS.

use super::*;
use crate::client::Client;
use crate::types::Consistency;
use crate::wire::Tls;
use crate::wire::tests::authority::{Authority, MEMBER};

/// Raft messages, forwarded writes, snapshots and requests of clients are all encrypted.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_with_tls_accepts_trusted_clients_and_members_and_refuses_the_others() {
    let authority = Authority::new();
    let tls: Vec<Tls> = ["a", "b", "c", "d"].map(|file| authority.as_new(file, &[MEMBER])).into();
    let options = move |index: usize, builder: NodeBuilder| {
        builder.map_size(64 << 20).snapshot_every(50).tls(tls[index].clone())
    };
    let mut group = Group::start_with(3, options).await;
    let worker = authority.as_new("worker", &["worker.example.com"]);
    let connect =
        |tls: Tls| Client::builder().endpoints(group.addresses.clone()).tls(tls).connect();
    let client = connect(worker).await.unwrap();
    let mut watch = client.watch("k").await.unwrap();
    for node in group.running() {
        node.client().put("k", "v").await.unwrap();
        watch.recv().await.unwrap();
    }
    let kv = client.get("k").await.unwrap().unwrap();
    assert_eq!(kv.version, 3);

    // A client without a trusted certificate is refused when it connects, before any of its requests is carried out.
    let others = Authority::new();
    others.issue("worker", &["worker.example.com"]);
    for tls in [authority.anonymous(), others.as_one("worker")] {
        let error = connect(tls).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unauthenticated, "{error}");
    }
    let plain = Client::connect(group.addresses.clone()).await.unwrap_err();
    assert_eq!(plain.kind(), ErrorKind::Unavailable, "{plain}");

    // Another member joins and gets a snapshot. It needs the certificate of a member.
    for n in 0..120 {
        client.put(format!("n/{n}"), vec![7; 1000]).await.unwrap();
    }
    group.addresses.push(free_address());
    let seeds = &group.addresses[..3];
    let plain = Node::builder(group.dir.path().join("plain"))
        .listen(&*group.addresses[3])
        .heartbeat(HEARTBEAT)
        .patience(Duration::from_millis(300));
    let error = timeout(LONG, plain.join(seeds)).await.expect("it hangs").unwrap_err();
    assert!(matches!(error.reason(), Reason::Unreachable { .. }), "{error:?}");
    let joining = group.builder(3).join(seeds);
    let joined = timeout(LONG, joining).await.expect("it hangs").unwrap();
    timeout(LONG, joined.ready()).await.expect("it hangs").unwrap();
    let local = joined.client().range(..).consistency(Consistency::Serializable).await.unwrap();
    assert_eq!(local.count, 121);
    group.nodes.push(Some(joined));
    group.shutdown().await;
}

/// The start fails immediately, because the other members would later reject this certificate, which is for a client.
#[tokio::test]
async fn a_node_with_a_client_certificate_does_not_start() {
    let authority = Authority::new();
    let dir = tempfile::tempdir().unwrap();
    let worker = authority.as_new("worker", &["worker.example.com"]);
    let node = Node::builder(dir.path()).listen("127.0.0.1:0").tls(worker).solo().await;
    let error = node.unwrap_err();
    assert!(matches!(error.reason(), Reason::BadOption { .. }), "{error:?}");
    assert!(error.to_string().contains(MEMBER), "{error}");
}

/// The result must not depend on the order in which the options are set.
#[tokio::test]
async fn tls_and_plaintext_exclude_each_other() {
    let dir = tempfile::tempdir().unwrap();
    let tls = || crate::wire::Tls::new(dir.path().join("ca.pem"));
    let builder = || Node::builder(dir.path().join("data")).listen("127.0.0.1:0");
    for both in [builder().tls(tls()).plaintext(), builder().plaintext().tls(tls()).plaintext()] {
        let error = both.solo().await.unwrap_err();
        assert!(matches!(error.reason(), Reason::BadOption { .. }), "{error}");
    }
    let client = || Client::builder().endpoints(["127.0.0.1:1"]);
    for both in [client().tls(tls()).plaintext(), client().plaintext().tls(tls())] {
        let error = both.connect().await.unwrap_err();
        assert!(matches!(error.reason(), Reason::BadOption { .. }), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_moves_from_plain_text_to_tls_one_member_at_a_time() {
    let authority = Authority::new();
    let (member, worker) =
        (authority.as_new("member", &[MEMBER]), authority.as_new("worker", &["worker"]));
    let mut group = Group::start_with(3, |_, builder| builder.map_size(64 << 20)).await;
    let builder = Client::builder().endpoints(group.addresses.clone());
    let mut client = builder.clone().connect().await.unwrap();
    for tls in [member.clone().optional(), member] {
        group.options = Box::new(move |_, builder| builder.map_size(64 << 20).tls(tls.clone()));
        for index in 0..3 {
            group.stop(index).await;
            client.put("k", "one member is down").await.unwrap();
            group.restart(index).await;
            timeout(LONG, group.node(index).ready()).await.expect("it hangs").unwrap();
            for node in group.running() {
                node.client().put("k", "each member reaches the leader").await.unwrap();
            }
        }
        client = builder.clone().tls(worker.clone()).connect().await.unwrap();
    }
    assert_eq!(client.get("k").await.unwrap().unwrap().version, 24);
    assert!(builder.timeout(Duration::from_millis(300)).connect().await.is_err());
    group.shutdown().await;
}
