//! Tests that broken, greedy and vanishing clients harm neither the member nor other clients.

use crate::kit::*;
use futures::{StreamExt, stream};
use quorate_etcd::ServeError;
use quorate_etcd::messages::watch_request::RequestUnion;
use quorate_etcd::messages::*;
use quorate_test_kit::needs;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tonic::Code;

const WATCHES: &str = "etcd_debugging_mvcc_watcher_total";

#[tokio::test]
async fn broken_frames_and_messages_end_only_their_own_connection_or_call() {
    let server = Embedded::start().await;
    let (etcd, mut rng) = (server.client().await, fastrand::Rng::with_seed(1));
    let mut noise = |most: usize| (0..rng.usize(..most)).map(|_| rng.u8(..)).collect::<Vec<u8>>();
    for start in [
        &b""[..],
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0",
        b"POST /v3/kv/put HTTP/1.1\r\n",
    ] {
        for _ in 0..30 {
            let mut stream = TcpStream::connect(("127.0.0.1", server.port)).await.unwrap();
            stream.write_all(&[start, &noise(300)].concat()).await.unwrap();
            stream.shutdown().await.unwrap();
            let _ = tokio::time::timeout(LONG, stream.read_to_end(&mut Vec::new()))
                .await
                .expect("it stays open");
        }
    }
    // A transaction that is nested 10,000 deep must not overflow the stack.
    let nested = (0..20_000).fold(Vec::new(), |inner: Vec<u8>, level| {
        let mut field = vec![[0x22, 0x12][level % 2]];
        prost::encode_length_delimiter(inner.len(), &mut field).unwrap();
        [field, inner].concat()
    });
    for (message, text) in [(vec![0xff; 9], "cannot decode"), (nested, "recursion limit")] {
        let error = etcd
            .0
            .encoded("/etcdserverpb.KV/Txn", stream::iter([message.into()]).boxed())
            .await
            .unwrap_err();
        assert!(error.code() == Code::Internal && error.message().contains(text), "{error}");
    }
    let no_message =
        etcd.0.encoded("/etcdserverpb.KV/Put", stream::empty().boxed()).await.unwrap_err();
    assert_eq!(no_message.code(), Code::InvalidArgument);
    assert_eq!(etcd.set("k", "v").await, 2);
}

#[tokio::test]
async fn keys_that_quorate_cannot_store_and_calls_that_it_lacks_are_refused_with_the_reason() {
    let server = Embedded::start().await;
    let etcd = server.client().await;
    for (key, text) in
        [(vec![b'k'; 1025], "etcdserver: request is too large"), (vec![0, b'k'], "zero")]
    {
        let error =
            etcd.put(PutRequest { key: key.into(), ..Default::default() }).await.unwrap_err();
        assert!(error.code() == Code::InvalidArgument && error.message().contains(text), "{error}");
    }
    for (path, text) in [
        ("/etcdserverpb.Maintenance/Downgrade", "cannot be downgraded"),
        ("/etcdserverpb.KV/RangeStream", "unknown call"),
    ] {
        let error = etcd.0.call::<()>(path, ()).await.unwrap_err();
        assert!(error.code() == Code::Unimplemented && error.message().contains(text), "{error}");
    }
}

#[tokio::test]
async fn plain_text_is_refused_on_an_address_that_is_not_loopback() {
    let server = Embedded::start().await;
    let error = quorate_etcd::serve(&server.node, TcpListener::bind("0.0.0.0:0").await.unwrap())
        .await
        .unwrap_err();
    assert!(matches!(error, ServeError::PlaintextRefused(_)), "{error}");
    assert_eq!(format!("{error:?}"), error.to_string(), "`main` prints a sentence");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ten_thousand_watches_of_one_connection_get_their_events_and_end_with_it() {
    let server = Embedded::start().await;
    let (writer, reader) = (server.client().await, server.client().await);
    // Half of them watch one key, and the others a key each.
    let key = |index: i64| if index % 2 == 0 { "all".to_owned() } else { format!("own/{index}") };
    let mut watches = reader.watch(watch_of(&key(0))).await;
    (1..10_000).for_each(|index| watches.send(RequestUnion::CreateRequest(watch_of(&key(index)))));
    for index in 0..10_000 {
        assert_eq!(watches.next().await.watch_id, index);
    }
    assert_eq!(server.metric(WATCHES).await, 10_000);
    writer.set("own/9999", "v").await;
    let written = writer.set("all", "v").await;
    watches.ask_for_progress();
    let mut seen = Vec::new();
    while let answer = watches.next().await
        && answer.watch_id != -1
    {
        assert!(answer.header.unwrap().revision <= written);
        seen.push(answer.watch_id);
    }
    seen.sort_unstable();
    assert!(seen.into_iter().eq((0..10_000).step_by(2).chain([9999])));
    drop((watches, reader));
    eventually("the watches are closed", async || server.metric(WATCHES).await == 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn streams_that_are_not_read_hold_little_memory_and_lose_nothing() {
    const VALUES: i64 = 64;
    let server = Embedded::start().await;
    let (writer, reader) = (server.client().await, server.client().await);
    let mut watches = reader.watch(watch_of("k")).await;
    assert!(watches.next().await.created);
    for _ in 0..VALUES {
        writer.set("k", vec![0; 500_000]).await;
    }
    let request = stream::iter([SnapshotRequest {}]);
    let snapshot = server
        .client()
        .await
        .0
        .stream::<SnapshotResponse>("/etcdserverpb.Maintenance/Snapshot", request)
        .await;
    let sent = async || server.metric("etcd_network_client_grpc_sent_bytes_total").await;
    eventually("both windows are full", async || sent().await > 3_500_000).await;
    writer.set("other", "v").await;
    assert!(sent().await < 12 << 20, "the server has produced {} bytes of 64 MB", sent().await);
    drop(snapshot);
    for revision in 2..2 + VALUES {
        assert_eq!(watches.next().await.events[0].kv.as_ref().unwrap().mod_revision, revision);
    }
}

#[tokio::test]
async fn a_client_that_vanishes_leaves_no_watch_and_no_place_in_a_queue() {
    let server = Embedded::start().await;
    let etcd = server.client().await;
    etcd.lock(LockRequest { name: bytes("lock"), lease: 0 }).await.unwrap();
    // Aborting the proxy cuts the connection, without any message of HTTP/2.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, target) = (listener.local_addr().unwrap().port(), server.port);
    let proxy = tokio::spawn(async move {
        let mut to = TcpStream::connect(("127.0.0.1", target)).await.unwrap();
        tokio::io::copy_bidirectional(&mut listener.accept().await.unwrap().0, &mut to).await
    });
    let vanishing = Etcd::connect(port).await;
    let _watches = vanishing.watch(watch_of("k")).await;
    let request = LockRequest { name: bytes("lock"), lease: etcd.lease(600).await };
    tokio::spawn(async move { vanishing.lock(request).await });
    let held = async || (etcd.list("lock/").await.len(), server.metric(WATCHES).await);
    eventually("it waits and watches", async || held().await == (2, 1)).await;
    proxy.abort();
    eventually("it has left", async || held().await == (1, 0)).await;
}

#[needs(etcd, etcdctl)]
#[tokio::test]
async fn a_snapshot_of_etcd_is_refused_with_the_way_to_move_its_keys() {
    let dir = tempfile::tempdir().unwrap();
    let (etcd, file) = (Process::etcd(dir.path()).await, dir.path().join("etcd.db"));
    succeeded(etcdctl(&etcd.url(), &["snapshot", "save", file.to_str().unwrap()]).await);
    let restored = quorate::admin::Backup::restore(&file, dir.path().join("restored")).await;
    for error in [restored.unwrap_err(), quorate::admin::Backup::inspect(&file).await.unwrap_err()]
    {
        assert!(error.to_string().contains("quorate-etcd copy --from"), "{error}");
    }
}
