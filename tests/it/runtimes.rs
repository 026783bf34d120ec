//! Clients on different runtimes, without a runtime, and in forked processes.

use crate::kit::os::{Ended, fork, wait};
use crate::kit::{HEARTBEAT, PATIENCE};
use quorate::recipes::Mirror;
use quorate::{Client, Error, ErrorKind, Node, Reason};
use quorate_test_kit::{ChildProcess, Signal};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;

/// Tells a process that was started from this binary what to run.
const TASK: &str = "QUORATE_TEST_RUNTIMES";
const ADDRESS: &str = "QUORATE_TEST_ADDRESS";

fn solo(runtime: &Runtime, dir: &tempfile::TempDir) -> (Node, String) {
    let builder = Node::builder(dir.path()).listen("127.0.0.1:0").heartbeat(HEARTBEAT);
    let node = runtime.block_on(builder.solo()).unwrap();
    let address = node.local_address().unwrap().to_string();
    (node, address)
}

fn full() -> Runtime {
    Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
}

#[test]
fn a_call_fails_if_the_runtime_of_the_client_has_ended() {
    let (dir, outer) = (tempfile::tempdir().unwrap(), full());
    let (node, address) = solo(&outer, &dir);
    let build = || Builder::new_current_thread().enable_all().build().unwrap();
    let (first, second) = (build(), build());
    let client = first.block_on(Client::connect([address])).unwrap();
    first.block_on(client.put("k", "v").into_future()).unwrap();
    drop(first);
    let error = second.block_on(client.put("k", "v").into_future()).unwrap_err();
    assert_eq!((error.kind(), error.may_have_applied()), (ErrorKind::Closed, false));
    assert!(error.to_string().contains("runtime"), "{error}");
    // After a shutdown of the node, the error says so.
    let local = node.client();
    outer.block_on(node.shutdown()).unwrap();
    let error = second.block_on(local.get("k").into_future()).unwrap_err();
    assert_eq!(error.to_string(), "shut down");
}

#[test]
fn connect_fails_outside_a_tokio_runtime_or_on_one_without_timers_or_io() {
    let is_refused = |error: Error, what: &str| {
        assert!(matches!(error.reason(), Reason::BadOption { .. }), "{error}");
        assert!(error.to_string().contains(what), "{error}");
    };
    let connect = || Client::connect(["127.0.0.1:1"]);
    let bare = Builder::new_current_thread().build().unwrap();
    is_refused(bare.block_on(connect()).unwrap_err(), "enable_time");
    let timers = Builder::new_current_thread().enable_time().build().unwrap();
    is_refused(timers.block_on(connect()).unwrap_err(), "enable_io");
    let sockets = Builder::new_current_thread().enable_io().build().unwrap();
    is_refused(sockets.block_on(connect()).unwrap_err(), "enable_time");
    is_refused(futures::executor::block_on(connect()).unwrap_err(), "runtime");
}

/// A node has its own runtime, so everything works on an application runtime without timers.
#[test]
fn a_node_works_on_a_runtime_without_timers() {
    let dir = tempfile::tempdir().unwrap();
    let bare = Builder::new_current_thread().build().unwrap();
    bare.block_on(async {
        let node = Node::builder(dir.path()).heartbeat(HEARTBEAT).solo().await.unwrap();
        node.ready().await.unwrap();
        let client = node.client();
        let session = client.session(Duration::from_secs(5)).await.unwrap();
        let registration = session.register("s", &"a").await.unwrap();
        let mut found: Mirror<String> = client.discover("s").await.unwrap();
        registration.update(&"b").await.unwrap();
        found.changed().await.unwrap();
        let led = session.election("e").run_as_leader("me", async |_| Ok(())).await;
        led.unwrap();
        session.lock("l").await.unwrap().run(async {}).await.unwrap();
        let config = client.config("c", 7).await.unwrap();
        config.set(&8).await.unwrap();
        client.map::<u32>("m").update("k", |n| Some(n.unwrap_or(0) + 1)).await.unwrap();
        node.backup(&mut Vec::new()).await.unwrap();
        registration.leave().await.unwrap();
        client.clear_up().await.unwrap();
        node.shutdown().await.unwrap();
    });
}

/// Runs `other_process` of this binary in a process of its own.
fn process(task: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "runtimes::other_process", "--nocapture", "--quiet"]).env(TASK, task);
    command.stdin(Stdio::null());
    command
}

/// Not a test: this runs in the separate processes.
#[test]
fn other_process() {
    match std::env::var(TASK).as_deref() {
        Ok("forks") => forks(),
        Ok("serves") => serves(),
        _ => {}
    }
}

#[test]
fn calls_in_a_forked_child_fail_and_do_not_affect_the_parent() {
    assert!(process("forks").status().unwrap().success());
}

fn forks() {
    let (dir, runtime) = (tempfile::tempdir().unwrap(), full());
    let (node, address) = solo(&runtime, &dir);
    let ttl = Duration::from_secs(5);
    let (local, remote) = (node.client(), runtime.block_on(Client::connect([&address])).unwrap());
    let hold = async |client: &Client, name: &str| {
        let session = client.session(ttl).await.unwrap();
        let lock = session.lock(name).await.unwrap();
        let registration = session.register("s", &name).await.unwrap();
        let watch = client.watch("k").await.unwrap();
        let mirror = client.mirror::<String>("k").await.unwrap();
        (session, lock, registration, watch, mirror)
    };
    let held = async { [hold(&local, "local").await, hold(&remote, "remote").await] };
    let held = runtime.block_on(held);
    // After the fork, parent and child each take their own copy.
    let mut all = Some((node, local, remote, held));
    let child = fork(PATIENCE, || {
        let (node, local, remote, held) = all.take().unwrap();
        futures::executor::block_on(async {
            for client in [&local, &remote] {
                let errors = [
                    client.get("k").await.unwrap_err(),
                    client.put("k", "child").await.unwrap_err(),
                    client.watch("k").await.unwrap_err(),
                    client.session(ttl).await.unwrap_err(),
                    client.clear_up().await.unwrap_err(),
                ];
                errors.iter().for_each(is_of_fork);
            }
            for (session, lock, registration, mut watch, mut mirror) in held {
                assert!(!session.is_alive(), "the child believes that it has the session");
                session.lost().await;
                lock.lost().await;
                let lost = lock.run(async {}).await.unwrap_err();
                assert_eq!(*lost.reason(), Reason::SessionLost);
                is_of_fork(&watch.recv().await.unwrap_err());
                is_of_fork(&mirror.changed().await.unwrap_err());
                is_of_fork(&registration.update(&"child").await.unwrap_err());
                is_of_fork(&lock.release().await.unwrap_err());
                is_of_fork(&session.close().await.unwrap_err());
            }
            is_of_fork(&node.ready().await.unwrap_err());
            is_of_fork(&node.failed().await);
            is_of_fork(&node.shutdown().await.unwrap_err());
        });
        drop((local, remote));
        // A new client works in the child.
        let runtime = Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            Client::connect([&address]).await.unwrap().put("k", "child").await.unwrap();
        });
    });
    assert_eq!(wait(child), Ended::Well);
    let (node, _local, remote, mut held) = all.unwrap();
    runtime.block_on(async {
        // Longer than a lease lives without renewals.
        tokio::time::sleep(ttl + Duration::from_secs(2)).await;
        for (session, lock, _registration, watch, _mirror) in &mut held {
            assert!(session.is_alive());
            let held = session.client().txn().when(lock.held()).await.unwrap();
            assert!(held.succeeded, "the child has released a lock of the parent");
            let seen = timeout(PATIENCE, watch.recv()).await.unwrap().unwrap();
            assert_eq!(seen.events[0].key(), "k");
        }
        assert_eq!(remote.discover::<String>("s").await.unwrap().snapshot().len(), 2);
        node.shutdown().await.unwrap();
    });
}

fn is_of_fork(error: &Error) {
    assert_eq!(error.kind(), ErrorKind::Closed);
    assert!(error.to_string().contains("forked"), "{error}");
}

const TTL: Duration = Duration::from_secs(2);

/// A minimal service that registers itself.
fn serves() {
    full().block_on(async {
        let client = Client::connect([std::env::var(ADDRESS).unwrap()]).await.unwrap();
        let session = client.session(TTL).await.unwrap();
        let _registration = session.register("billing", &"10.0.0.7:80").await.unwrap();
        std::future::pending::<()>().await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_registers_again_after_a_pause_longer_than_its_lease() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).listen("127.0.0.1:0").heartbeat(HEARTBEAT).solo();
    let node = node.await.unwrap();
    let mut found = node.client().discover::<String>("billing").await.unwrap();
    let address = node.local_address().unwrap().to_string();
    let mut service = ChildProcess::spawn(process("serves").env(ADDRESS, address));
    let mut count = async |count: usize| {
        while found.snapshot().len() != count {
            timeout(PATIENCE, found.changed())
                .await
                .expect("the registration does not change")
                .unwrap();
        }
    };
    count(1).await;
    service.signal(Signal::STOP);
    count(0).await;
    service.signal(Signal::CONT);
    count(1).await;
    service.kill().unwrap();
    service.wait().unwrap();
    count(0).await;
    node.shutdown().await.unwrap();
}
