//! Tests of a server that stops.

use crate::kit::*;
use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use quorate_etcd::messages::*;
use quorate_test_kit::needs;
use tokio::net::TcpListener;

const STOPPED: &str = "etcdserver: server stopped";

#[tokio::test]
async fn a_call_in_flight_is_finished_while_streams_and_waiting_locks_end() {
    let other = Embedded::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (port, (stop, stopped)) = (listener.local_addr().unwrap().port(), oneshot::channel());
    let served = quorate_etcd::Server::new(&other.node).listen(listener).serve_until(stopped);
    let calls = async {
        let etcd = Etcd::connect(port).await;
        let mut watch = etcd.watch(watch_of("k")).await;
        assert!(watch.next().await.created);
        let lock = || etcd.lock(LockRequest { name: bytes("lock"), lease: 0 });
        lock().await.unwrap();
        // This put has begun before the server stops, and its request arrives afterwards.
        let (request, late) = mpsc::unbounded();
        let put = etcd.0.stream::<PutResponse>("/etcdserverpb.KV/Put", late);
        let (put, waiter, ()) = tokio::join!(put, lock(), async {
            eventually("the second caller waits", async || etcd.list("lock/").await.len() == 2)
                .await;
            stop.send(()).unwrap();
            assert_eq!(watch.answers.next().await.unwrap().unwrap_err().message(), STOPPED);
            request.unbounded_send(PutRequest { key: bytes("k"), ..Default::default() }).unwrap();
            request.close_channel();
        });
        put.unwrap().next().await.unwrap().unwrap();
        assert_eq!(waiter.unwrap_err().message(), STOPPED);
    };
    let (served, ()) =
        tokio::time::timeout(LONG, futures::future::join(served, calls)).await.unwrap();
    served.unwrap().unwrap();
    let etcd = other.client().await;
    assert_eq!([etcd.list("k").await.len(), etcd.list("lock/").await.len()], [1, 1]);
}

#[tokio::test]
async fn a_client_that_never_finishes_its_request_does_not_keep_the_server_running() {
    let other = Embedded::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let etcd = Etcd::connect(listener.local_addr().unwrap().port()).await;
    let put = etcd
        .0
        .stream::<PutResponse>("/etcdserverpb.KV/Put", futures::stream::pending::<PutRequest>());
    let served =
        quorate_etcd::Server::new(&other.node).listen(listener).serve_until(etcd.list("k"));
    let (put, served) =
        tokio::time::timeout(LONG, futures::future::join(put, served)).await.unwrap();
    assert!(put.is_err() && served.is_ok());
}

#[needs(etcdctl)]
#[tokio::test]
async fn a_replica_serves_from_when_it_is_a_member_and_adds_no_member() {
    let dir = tempfile::tempdir().unwrap();
    let address = quorate_test_kit::free_address();
    let builder = quorate::Node::builder(dir.path()).listen(&address).group_name("test");
    let replica = builder.open_replica(quorate::Autopilot::dns(address, 1)).await.unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let calls = async {
        replica.started().await.unwrap();
        replica.client().put("k", "v").await.unwrap();
        let endpoint = format!("127.0.0.1:{port}");
        let etcdctl = async |arguments: &[&str]| {
            let mut command = std::process::Command::new("etcdctl");
            command.args(["--endpoints", &endpoint]).args(arguments);
            let output =
                tokio::task::spawn_blocking(move || command.output()).await.unwrap().unwrap();
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
        };
        eventually("the member serves", async || etcdctl(&["get", "k"]).await == "k\nv\n").await;
        let refusal = etcdctl(&["member", "add", "b", "--peer-urls=http://127.0.0.1:1"]).await;
        assert!(refusal.contains("start another replica"), "{refusal}");
    };
    quorate_etcd::Server::for_replica(&replica).listen(listener).serve_until(calls).await.unwrap();
}
