//! Starting and stopping nodes: no threads, files or ports are leaked, and a dropped node can be started again.

use crate::kit::{HEARTBEAT, free_address, is_thorough, wait_for};
use quorate::{Client, ErrorKind, KeyRange, Node, Op};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Each round starts a solo node, uses everything that has background tasks, and shuts the node down. In the end there
/// are as many threads, open files and ports as before.
///
/// The rounds run in a process of their own, because other tests have threads and files too.
#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "it counts in /proc")]
fn starts_and_stops_leak_no_threads_or_files() {
    let status = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "lifecycle::starts_and_stops", "--nocapture", "--quiet"])
        .env("QUORATE_TEST_LIFECYCLE", "1")
        .status()
        .unwrap();
    assert!(status.success());
}

/// Not a test: this runs in the separate process.
#[test]
fn starts_and_stops() {
    if std::env::var("QUORATE_TEST_LIFECYCLE").is_err() {
        return;
    }
    let (dir, address) = (tempfile::tempdir().unwrap(), free_address());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        // The first rounds create what stays for the life of the process, such as LMDB's table of environments.
        for _ in 0..3 {
            round(dir.path(), &address).await;
        }
        let before = at_rest();
        let rounds = if is_thorough() { 200 } else { 30 };
        for _ in 0..rounds {
            round(dir.path(), &address).await;
        }
        assert_eq!(before, at_rest(), "threads and files; the threads are {:?}", names());
    });
}

async fn round(dir: &Path, address: &str) {
    let node = Node::builder(dir).listen(address).heartbeat(HEARTBEAT).solo().await.unwrap();
    let client = node.client();
    let mut watch = client.watch(KeyRange::prefix("k")).await.unwrap();
    let session = client.session(Duration::from_secs(2)).await.unwrap();
    let lock = session.lock("round").await.unwrap();
    let remote = Client::connect([address]).await.unwrap();
    remote.put("k", "v").await.unwrap();
    watch.recv().await.unwrap();
    lock.release().await.unwrap();
    // Some clients are dropped before the node, and one after it.
    drop((watch, session, remote));
    node.shutdown().await.unwrap();
    assert_eq!(client.get("k").await.unwrap_err().kind(), quorate::ErrorKind::Closed);
    // The port is free again.
    std::net::TcpListener::bind(address).unwrap();
}

/// The numbers of threads and open files, once they no longer change. A thread may take a moment to exit.
fn at_rest() -> (usize, usize) {
    let count = |what: &str| fs::read_dir(Path::new("/proc/self").join(what)).unwrap().count();
    let mut seen = ((0, 0), 0);
    wait_for("threads and files are at rest", || {
        let now = (count("task"), count("fd"));
        seen = if seen.0 == now { (now, seen.1 + 1) } else { (now, 0) };
        (seen.1 == 100).then_some(now)
    })
}

fn names() -> Vec<String> {
    let tasks = fs::read_dir("/proc/self/task").unwrap();
    let name = |task: fs::DirEntry| fs::read_to_string(task.path().join("comm"));
    tasks.filter_map(|task| name(task.unwrap()).ok()).collect()
}

/// Dropping a node acts like a crash: no acknowledged write is lost, and the directory can be opened again as soon as
/// the threads of the node have ended.
#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_node_can_be_started_again() {
    let dir = tempfile::tempdir().unwrap();
    for round in 0..20 {
        let start = || Node::builder(dir.path()).heartbeat(HEARTBEAT).solo();
        let node = wait_for("the directory is free", || {
            let started =
                tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(start()));
            match started {
                Ok(node) => Some(node),
                Err(error) => {
                    let reason = error.reason();
                    assert!(matches!(reason, quorate::Reason::AlreadyOpen { .. }), "{error}");
                    None
                }
            }
        });
        let client = node.client();
        let count = client.range("k".."l").await.unwrap().count;
        assert_eq!(count, round, "an acknowledged write is lost");
        client.put(format!("k{round}"), "v").await.unwrap();
        // The node is dropped during a write, a watch and a session.
        let _write = client.put("other", "v");
        let _watch = client.watch("other").await.unwrap();
        let _session = client.session(Duration::from_secs(2)).await.unwrap();
        drop(node);
        // The client still exists, and its calls fail.
        assert!(client.get("k0").await.is_err());
    }
}

/// A node can be dropped outside of any runtime, and inside a runtime that must not be blocked.
#[test]
fn a_node_can_be_dropped_inside_and_outside_of_a_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let path = dir.path().join("outside");
    let node = runtime.block_on(Node::builder(&path).heartbeat(HEARTBEAT).solo()).unwrap();
    drop(runtime);
    drop(node);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let node = Node::builder(dir.path().join("inside")).heartbeat(HEARTBEAT).solo();
        drop(node.await.unwrap());
        // A cancelled start leaves the directory usable too.
        let path = dir.path().join("given-up");
        let start = Node::builder(&path).heartbeat(HEARTBEAT).solo();
        let _ = tokio::time::timeout(Duration::from_millis(1), start).await;
    });
    let path = dir.path().join("given-up");
    let node = wait_for("the directory is free", || {
        runtime.block_on(Node::builder(&path).heartbeat(HEARTBEAT).solo()).ok()
    });
    runtime.block_on(node.shutdown()).unwrap();
}

/// If a node ends while tasks of the application wait for it, their calls return an error and do not panic.
#[test]
fn waiting_calls_fail_when_their_node_ends() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        for orderly in [true, false] {
            let dir = tempfile::tempdir().unwrap();
            let node = Node::builder(dir.path()).heartbeat(HEARTBEAT).solo().await.unwrap();
            let client = node.client();
            let ttl = Duration::from_secs(30);
            let (one, other) =
                (client.session(ttl).await.unwrap(), client.session(ttl).await.unwrap());
            let lock = one.lock("l").await.unwrap();
            let mut waiting = tokio::task::JoinSet::new();
            waiting.spawn({
                let one = one.clone();
                async move { one.lost().await }
            });
            waiting.spawn(async move { assert!(other.lock("l").await.is_err()) });
            waiting.spawn({
                let client = client.clone();
                async move { while client.put("k", "v").await.is_ok() {} }
            });
            waiting.spawn({
                let mut watch = client.watch("other").await.unwrap();
                async move { assert_eq!(watch.recv().await.unwrap_err().kind(), ErrorKind::Closed) }
            });
            client.put("k", "v").await.unwrap();
            if orderly {
                node.shutdown().await.unwrap()
            } else {
                drop(node)
            }
            let all = async {
                while let Some(ended) = waiting.join_next().await {
                    ended.unwrap()
                }
            };
            tokio::time::timeout(ttl / 3, all).await.expect("a task still waits for the node");
            drop(lock);
            assert_eq!(client.put("k", "v").await.unwrap_err().kind(), ErrorKind::Closed);
            assert!(!one.is_alive());
        }
    });
}

/// Calls of a client run on the runtime of its node, so they can be awaited on any executor.
#[test]
fn a_client_works_on_any_executor() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let node = runtime.block_on(Node::builder(dir.path()).heartbeat(HEARTBEAT).solo()).unwrap();
    drop(runtime);
    let client = node.client();
    futures::executor::block_on(async {
        let session = client.session(Duration::from_secs(5)).await.unwrap();
        let lock = session.lock("l").await.unwrap();
        let mut watch = client.watch("k").await.unwrap();
        let written = client.txn().when(lock.held()).then(Op::put("k", "v")).await.unwrap();
        assert_eq!(watch.recv().await.unwrap().revision, written.revision);
        assert!(client.get("k").await.unwrap().is_some());
        lock.release().await.unwrap();
        session.close().await.unwrap();
    });
    drop(node);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_completes_the_writes_that_the_client_has_queued_for_batching() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).solo().await.unwrap();
    let client = node.client();
    client.put("registered", "v").await.unwrap();
    // This put goes alone, and makes the next ones go in batches.
    let mut first = client.put("first", "v").into_future();
    while futures::poll!(&mut first).is_ready() {
        first = client.put("first", "v").into_future();
    }
    let put = |n: u32| futures::future::maybe_done(client.put(n.to_string(), "v").into_future());
    let mut puts: Vec<_> = (0..1000).map(put).collect();
    for put in &mut puts {
        let _ = futures::poll!(put);
    }
    node.shutdown().await.unwrap();
    for mut put in puts {
        (&mut put).await;
        std::pin::Pin::new(&mut put).take_output().unwrap().unwrap();
    }
}
