//! Tests of a whole node: failing disks, shutdowns, compaction, and changes of the members.

#[cfg(all(feature = "auth", feature = "tls"))]
mod auth;
mod backlogs;
mod direct_writes;
mod first_revision;
mod free_space;
mod group;
mod integrity;
mod large_values;
mod levels;
mod many_clients;
#[cfg(feature = "metrics")]
mod metrics;
mod operating;
mod profiles;
mod pushes;
mod reports;
#[cfg(feature = "tls")]
mod secure;
mod tracing_writes;

use self::free_space::{is_leader, three};
use self::group::Group;
use super::*;
use crate::api::{Call, Command, Query, Request, Response};
use crate::client::Session;
use crate::error::ErrorKind;
use crate::member::peer_server::PeerServer;
use crate::raft::identity::Identity;
use crate::raft::log::tests::seam::{self, Disk};
use crate::types::{Consistency, KeyRange, Op, Revision, TxnOp};
use crate::wire::{Endpoint, RpcClient, Security};
use bytes::Bytes;
use futures::FutureExt;
use quorate_test_kit::until;
use quorate_test_kit::{free_address, free_addresses};
use tokio::task::JoinSet;
use tower::ServiceExt;

const HEARTBEAT: Duration = Duration::from_millis(100);
const LONG: Duration = Duration::from_secs(60);

async fn solo(dir: &Path) -> Result<Node> {
    timeout(LONG, Node::builder(dir).heartbeat(HEARTBEAT).solo()).await.expect("it hangs")
}

fn disk(dir: &Path) -> std::sync::Arc<seam::Seam> {
    seam::of(&log_directory(dir))
}

fn is_the_disk(error: &Error) -> bool {
    matches!(error.reason(), Reason::DiskFailed { .. })
}

/// The future that starts a node becomes part of the application's own future, which is often on the stack of the main
/// thread. A large future could overflow that stack.
#[test]
fn the_future_that_starts_a_node_is_small() {
    let builder = || Node::builder("never-started");
    let sizes = [
        size_of_val(&builder().solo()),
        size_of_val(&builder().form(["a:1"])),
        size_of_val(&builder().join(["a:1"])),
    ];
    assert!(sizes.iter().all(|size| *size < 12 << 10), "{sizes:?}");
}

#[tokio::test]
async fn a_start_on_a_failed_disk_returns_the_error() {
    let dir = tempfile::tempdir().unwrap();
    solo(dir.path()).await.unwrap().shutdown().await.unwrap();
    disk(dir.path()).set(Disk::Fails);
    let error = solo(dir.path()).await.unwrap_err();
    assert!(is_the_disk(&error), "{error:?}");
}

#[tokio::test]
async fn a_disk_failure_fails_the_current_write_the_node_and_all_later_writes() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let client = node.client();
    client.put("k", "surely").await.unwrap();
    disk(dir.path()).set(Disk::Fails);
    let error = client.put("k", "perhaps").await.unwrap_err();
    assert!(error.may_have_applied(), "it was in the log: {error:?}");
    let cause = timeout(LONG, node.failed()).await.expect("it hangs");
    assert!(is_the_disk(&cause), "{cause:?}");
    // Once the log stops accepting entries, writes must fail with the disk error and be known not to have applied.
    let refused = async {
        loop {
            let error = client.put("k", "surely not").timeout(LONG / 2).await.unwrap_err();
            assert!(is_the_disk(&error), "{error:?}");
            if !error.may_have_applied() {
                return;
            }
        }
    };
    timeout(LONG, refused).await.expect("it never says so");
    assert!(is_the_disk(&node.ready().await.unwrap_err()));
}

/// If the requests kept waiting, the server would cut their connection after the grace period.
#[tokio::test]
async fn a_shutdown_answers_the_remote_requests_that_wait_for_entries_or_for_a_leader() {
    let mut group = Group::start(2, HEARTBEAT).await;
    let follower = 1 - group.leader().await;
    // A shutdown would hand the leadership to the follower.
    group.nodes[1 - follower] = None;
    // Until then, a request can fail with the `ConnectionLost` of a call to the old leader.
    let status = || group.nodes[follower].as_ref().unwrap().status();
    until("the follower has no leader", || status().leader.is_none()).await;
    let (address, runtime) = (group.addresses[follower].clone(), Handle::current());
    let stub = RpcClient::new(address, Endpoint::client(), Security::Loopback, runtime);
    let call = |request| stub.call(Call { request, timeout: LONG });
    let revision_min = Some(Revision::from(1 << 60));
    let read =
        Query { txn: TxnOp::default(), consistency: Consistency::Serializable, revision_min };
    let stop = async {
        // The calls share a connection, so the other two have arrived when this one is answered.
        call(Request::Status).await.unwrap();
        group.stop(follower).await;
    };
    call(Request::Status).await.unwrap();
    let (read, members, ()) = futures::join!(
        call(Request::Query(read)),
        call(Request::Members { forwarded: false }),
        stop
    );
    let error = read.unwrap_err();
    assert!(error.to_string().contains("the node was shut down"), "{error}");
    assert_eq!(*members.unwrap_err().reason(), Reason::NoLeader);
}

/// The group stores a limited number of client ids. A program that creates a client per request must not use them up.
#[tokio::test]
async fn all_clients_of_a_node_share_one_client_id() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    node.client().put("k", "v").await.unwrap();
    // A new group raises its format level with one log entry. Wait for that entry, so that it is not counted below.
    let level = &node.shared().level;
    until("the level rises", || level.current() == level.highest()).await;
    let applied = node.status().applied_index.unwrap();
    for _ in 0..5 {
        node.client().put("k", "v").await.unwrap();
    }
    assert_eq!(node.status().applied_index, Some(applied + 5));
    node.shutdown().await.unwrap();
}

/// openraft records why it has stopped, unless the cause is a panic such as a failed assertion. So the node itself must
/// record the panic's message.
#[tokio::test]
async fn a_panic_in_openraft_is_reported_as_the_cause_of_the_failure() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let raft = node.running.as_ref().unwrap().member.context.raft.clone();
    raft.external_request(|_| panic!("this panic is part of the test")).await.unwrap();
    let cause = timeout(LONG, node.failed()).await.expect("it hangs");
    assert!(matches!(cause.reason(), Reason::AssertionFailed { .. }), "{cause:?}");
    assert!(cause.to_string().contains("this panic is part of the test"), "{cause}");
    assert_eq!(node.status().leader, None, "it hears of none any more");
    let error = node.client().put("k", "v").await.unwrap_err();
    assert!(matches!(error.reason(), Reason::AssertionFailed { .. }), "{error:?}");
    // If another member forwards a write to the failed node, it must get a retryable error, so that it looks for
    // another leader.
    let proposals = vec![Command::Register.into()];
    let request = Request::Propose { proposals, forwarded: true };
    let gateway = Gateway::remote(Arc::clone(node.shared()), 0, &crate::wire::Shown::Plain);
    let answer = gateway.oneshot(Call { request, timeout: LONG }).await.unwrap();
    let Response::Propose(outcomes) = answer else { panic!("{answer:?}") };
    let error = outcomes[0].as_ref().unwrap_err();
    assert_eq!(*error.reason(), Reason::NoLeader);
    node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pending_call_to_ready_returns_an_error_when_the_disk_fails() {
    let dir = tempfile::tempdir().unwrap();
    let nodes = three(dir.path(), |builder| builder.heartbeat(HEARTBEAT * 2)).await;
    let disk = |index: usize| disk(&dir.path().join(index.to_string()));
    // With the disks of both followers stalled there is no quorum. Later the disk of one follower fails.
    let leader = nodes.iter().position(is_leader).unwrap();
    let (slow, other) = ((leader + 1) % 3, (leader + 2) % 3);
    disk(slow).set(Disk::Holds);
    disk(other).set(Disk::Holds);
    let client = nodes[leader].client();
    let mut write = pin!(client.put("k", "v").into_future());
    assert!(timeout(HEARTBEAT, write.as_mut()).await.is_err(), "no majority has it");
    until("the followers count as silent", || nodes[leader].status().leader.is_none()).await;
    let ready = nodes[slow].ready();
    let mut ready = pin!(ready);
    assert!(timeout(HEARTBEAT * 10, ready.as_mut()).await.is_err(), "there is no quorum");
    disk(slow).set(Disk::Fails);
    let error = timeout(LONG, ready).await.expect("it hangs").unwrap_err();
    assert!(is_the_disk(&error), "{error:?}");
    disk(other).set(Disk::Works);
    write.await.unwrap();
}

/// An applied compaction is only in memory until the next flush, so the file can still contain the compacted history. A
/// watch that starts in this history must fail anyway.
#[tokio::test]
async fn a_watch_from_before_an_acknowledged_compaction_fails_as_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let client = node.client();
    for round in 0..20 {
        let first = client.put("k", format!("{round}")).await.unwrap();
        let last = client.put("k", "last").await.unwrap();
        // Before the compaction, a watch can start at `first`.
        let mut watch = client.watch(KeyRange::key("k")).from(first).await.unwrap();
        watch.recv().await.unwrap();
        client.compact(last).await.unwrap();
        let late = client.watch(KeyRange::key("k")).from(first).await;
        let error = match late {
            Ok(mut watch) => watch.recv().await.unwrap_err(),
            Err(error) => error,
        };
        assert!(matches!(error.reason(), Reason::Compacted { .. }), "round {round}: {error:?}");
    }
}

/// The shutdown revokes the leases in several calls, and gives up only if no call completes within the timeout
/// `patience`. The test slows the disk so that each call takes less than `patience`, but all calls together take
/// longer.
#[tokio::test]
async fn a_shutdown_revokes_the_leases_of_dropped_sessions() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).solo().await.unwrap();
    let patience = node.shared().timing.patience();
    let client = node.client();
    let sessions = (0..1000).map(|_| client.session(10 * LONG));
    let sessions = futures::future::try_join_all(sessions).await.unwrap();
    let leases: Vec<_> = sessions.iter().map(Session::lease_id).collect();
    disk(dir.path()).set(Disk::Slow(patience * 3 / 10));
    drop(sessions);
    node.shutdown().await.unwrap();
    disk(dir.path()).set(Disk::Works);
    let node = solo(dir.path()).await.unwrap();
    let mut left = node.client().lease_list().await.unwrap();
    left.retain(|lease| leases.contains(&lease.id));
    assert_eq!(left.len(), 0);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_cancelled_shutdown_unlocks_the_data_directory_although_a_client_still_exists() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let client = node.client();
    {
        let mut shutdown = pin!(node.shutdown());
        assert!(futures::poll!(shutdown.as_mut()).is_pending());
    }
    let again = async {
        loop {
            match solo(dir.path()).await {
                Ok(node) => return node,
                Err(error) => {
                    assert!(matches!(error.reason(), Reason::AlreadyOpen { .. }), "{error:?}");
                    tokio::time::sleep(HEARTBEAT).await;
                }
            }
        }
    };
    let node = timeout(LONG, again).await.expect("the directory stays open");
    assert!(client.get("k").await.is_err());
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_node_starts_and_joins_with_the_maximum_timeout_and_snapshot_interval() {
    let dir = tempfile::tempdir().unwrap();
    let never = || Node::builder(dir.path()).heartbeat(HEARTBEAT).snapshot_every(u64::MAX);
    let node = never().patience(Duration::MAX).solo().await.unwrap();
    node.client().put("k", "v").await.unwrap();
    node.shutdown().await.unwrap();
    let address = free_address();
    let group =
        Node::builder(dir.path().join("group")).heartbeat(HEARTBEAT).patience(Duration::MAX);
    let node = group.listen(&address).form([&address]).await.unwrap();
    let joins = Node::builder(dir.path().join("joins")).heartbeat(HEARTBEAT);
    let own = free_address();
    let joins = joins.listen(own).patience(Duration::MAX).join([address]);
    timeout(LONG, joins).await.expect("it hangs").unwrap().shutdown().await.unwrap();
    node.shutdown().await.unwrap();
}

/// A stalled disk neither completes a write nor reports an error.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shutdown_gives_up_waiting_for_a_stalled_disk() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let client = node.client();
    client.put("k", "surely").await.unwrap();
    disk(dir.path()).set(Disk::Holds);
    let write = client.put("k", "stuck").timeout(Duration::from_millis(100)).await;
    assert!(write.unwrap_err().may_have_applied());
    let error = timeout(LONG, node.shutdown()).await.expect("it hangs").unwrap_err();
    assert_eq!(error.kind(), crate::error::ErrorKind::Storage);
    // The stalled thread may still write, so the directory stays locked.
    let again = solo(dir.path()).await.unwrap_err();
    assert!(matches!(again.reason(), Reason::AlreadyOpen { .. }), "{again}");
    disk(dir.path()).set(Disk::Works);
    let free = async {
        loop {
            if let Ok(node) = solo(dir.path()).await {
                return node;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, free).await.expect("it stays locked").shutdown().await.unwrap();
}

/// openraft limits only the number of entries in the log, so it would compact a log of large entries much too late.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_of_few_large_entries_is_compacted_when_it_exceeds_its_size_limit() {
    let dir = tempfile::tempdir().unwrap();
    let mut builder = Node::builder(dir.path()).heartbeat(HEARTBEAT);
    builder.0.code.retention.bytes = 8 << 20;
    let node = builder.solo().await.unwrap();
    let client = node.client();
    let value = vec![7; 512 << 10];
    for number in 0..64 {
        client.put(format!("k{number}"), value.clone()).await.unwrap();
    }
    until("the log is cut", || node.shared().purged() >= Some(30)).await;
    node.shutdown().await.unwrap();
    let node = solo(dir.path()).await.unwrap();
    assert_eq!(node.client().range("k".."l").keys_only().await.unwrap().count, 64);
    node.shutdown().await.unwrap();
}

/// Tests both ways to limit history: by age, and by number of revisions.
#[tokio::test]
async fn old_history_is_compacted_automatically() {
    let second = Duration::from_secs(1);
    let by = [
        |builder: NodeBuilder| builder.keep_history(Duration::from_secs(1)),
        |builder: NodeBuilder| builder.keep_revisions(20),
    ];
    for limit in by {
        let dir = tempfile::tempdir().unwrap();
        let builder = limit(Node::builder(dir.path()).heartbeat(HEARTBEAT));
        let node = timeout(LONG, builder.solo()).await.expect("it hangs").unwrap();
        let client = node.client();
        for number in 0..50 {
            client.put("k", number.to_string()).await.unwrap();
        }
        let is_gone = async {
            while client.range("k").at(10.into()).await.is_ok() {
                tokio::time::sleep(second / 100).await;
            }
        };
        timeout(LONG, is_gone).await.expect("it stays");
        let error = client.range("k").at(10.into()).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Compacted);
        assert_eq!(client.get("k").await.unwrap().unwrap().value, "49");
        node.shutdown().await.unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let builder = || Node::builder(dir.path());
    for senseless in [
        builder().max_client_connections(15),
        builder().snapshot_rate(0),
        builder().snapshot_rate((1 << 20) - 1),
        builder().keep_revisions(0),
        builder().keep_history(second / 2),
    ] {
        let error = senseless.solo().await.unwrap_err();
        assert!(matches!(error.reason(), Reason::BadOption { .. }), "{error:?}");
    }
}

/// One log entry deletes a limited number of keys, so the expiry of these leases needs several entries. The leader must
/// propose them all, although no other event wakes it.
#[tokio::test]
async fn all_keys_of_expired_leases_are_deleted_even_if_that_takes_several_log_entries() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let client = node.client();
    for _ in 0..4 {
        let lease = client.lease_grant(Duration::from_secs(3)).await.unwrap().id;
        for part in 0..6 {
            let mut puts = client.txn();
            for number in 0..100 {
                puts = puts.then(Op::put(format!("{lease}/{part}/{number}"), "v").lease(lease));
            }
            _ = puts.await.unwrap();
        }
    }
    assert_eq!(client.range(..).count_only().await.unwrap().count, 2400);
    let listed = client.lease_list().await.unwrap();
    assert!(listed.len() == 4 && listed.iter().all(|lease| lease.keys.len() == 600));
    let listed = client.lease_list().without_keys().await.unwrap();
    assert!(listed.len() == 4 && listed.iter().all(|lease| lease.keys.is_empty()));
    node.shutdown().await.unwrap();
    // After the restart the leader resets each lease to its full time to live, so all leases expire together.
    let node = solo(dir.path()).await.unwrap();
    let client = node.client();
    let all_gone = async {
        while client.range(..).count_only().await.unwrap().count > 0 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(LONG, all_gone).await.expect("some are left over");
    assert!(client.lease_list().await.unwrap().is_empty());
    node.shutdown().await.unwrap();
}

/// A member handles only a limited amount of writes and reads at once. The test starts many requests and then stops
/// polling them. They must not hold on to the member's capacity, or later requests would wait for ever.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn requests_that_are_never_polled_again_do_not_block_others() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let client = node.client();
    client.put("k", "v").await.unwrap();
    // Block the core of openraft, so that writes and reads queue up.
    let raft = node.shared().raft.clone();
    let (begun, has_begun) = tokio::sync::oneshot::channel();
    let (end, has_ended) = std::sync::mpsc::channel::<()>();
    let mut is_busy = JoinSet::new();
    is_busy.spawn(async move {
        let work = move |_: &_| {
            begun.send(()).unwrap();
            let _ = has_ended.recv();
        };
        raft.external_request(work).await
    });
    has_begun.await.unwrap();
    let value = Bytes::from(vec![7; 1_000_000]);
    let mut writes: Vec<_> =
        (0..70).map(|_| client.put("large", value.clone()).into_future()).collect();
    writes.iter_mut().for_each(|write| assert!(write.now_or_never().is_none()));
    let mut reads: Vec<_> = (0..10_000).map(|_| client.get("k").into_future()).collect();
    for some in reads.chunks_mut(50) {
        some.iter_mut().for_each(|read| assert!(read.now_or_never().is_none()));
        // Yield to reset tokio's cooperative budget. With the budget used up, further reads would make no progress.
        tokio::task::yield_now().await;
    }
    drop(end);
    is_busy.join_next().await.unwrap().unwrap().unwrap();
    for _ in 0..3 {
        client.put("k", "v").timeout(LONG).await.expect("the writes have released their permits");
        assert!(
            client
                .get("k")
                .timeout(LONG)
                .await
                .expect("the reads have released their permits")
                .is_some()
        );
    }
    drop((writes, reads));
    node.shutdown().await.unwrap();
}

/// A tokio task may call synchronous code that runs requests with the `block_on` of another executor.
#[test]
fn requests_complete_in_another_executors_block_on_inside_a_tokio_task() {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let node = runtime.block_on(solo(dir.path())).unwrap();
    let client = node.client();
    let (done, is_done) = std::sync::mpsc::channel();
    let rounds = if std::env::var_os("THOROUGH").is_some() { 500 } else { 200 };
    runtime.spawn(async move {
        for number in 0..rounds {
            futures::executor::block_on(async {
                client.put("k", number.to_string()).await.unwrap();
                client.get("k").await.unwrap();
                client.get("k").consistency(Consistency::Serializable).await.unwrap();
            });
        }
        done.send(()).unwrap();
    });
    let ended = is_done.recv_timeout(2 * LONG);
    runtime.shutdown_background();
    ended.expect("the nested executor never completes");
    drop(node);
}

/// An uncommitted membership entry may be replaced by an entry that gives the same member id to another node. So the
/// leader must not refuse a node because an uncommitted entry has its id for a different node.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_not_refused_because_an_uncommitted_membership_gives_its_id_to_another() {
    let dir = tempfile::tempdir().unwrap();
    let slow = |builder: NodeBuilder| builder.heartbeat(HEARTBEAT * 10);
    let mut nodes = three(dir.path(), slow).await;
    let leader = nodes.iter().position(is_leader).unwrap();
    let node = nodes.swap_remove(leader);
    drop(nodes);
    let shared = Arc::clone(node.shared());
    let (raft, other) = (shared.raft.clone(), crate::raft::Peer::default());
    let mut adding = JoinSet::new();
    adding.spawn(async move { raft.add_learner(2000, other, false).await.is_ok() });
    until("it is not appended", || shared.membership().get_node(&2000).is_some()).await;
    let joining = Identity { group: 1, node: 2000, incarnation: 7 };
    let own = shared.identity;
    let hello =
        crate::raft::replication::network::hello(joining, shared.timing, own.node, own.incarnation);
    assert_eq!(PeerServer::new(shared).hello(&hello), crate::wire::PreambleStatus::Ok);
}

/// A write may scan only a limited number of keys, so adding a waiter to a lock must not read the whole wait queue.
#[tokio::test]
async fn a_lock_with_twenty_thousand_waiters_accepts_one_more_waiter() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    let client = node.client();
    for some in 0..=200 {
        let entries = (0..100).map(|n| Op::put(format!("quorate/lock/l/x{some:03}-{n:02}"), ""));
        let all = entries.fold(client.txn(), |txn, entry| txn.then(entry));
        _ = all.await.unwrap();
    }
    let session = client.session(Duration::from_secs(30)).await.unwrap();
    let mut lock = Box::pin(session.lock("l").into_future());
    let waits = timeout(HEARTBEAT, lock.as_mut()).await;
    assert!(waits.is_err(), "{waits:?}");
    assert_eq!(client.delete(KeyRange::prefix("quorate/lock/l/x")).await.unwrap(), 20_100);
    drop(timeout(LONG, lock).await.expect("it waits for ever").unwrap());
    node.shutdown().await.unwrap();
}

/// While openraft's core task waits for the disk, its timers must not fill its bounded notification
/// channel. The core also sends to that channel, and would deadlock.
#[tokio::test]
async fn a_follower_catches_up_after_a_long_disk_stall_during_a_leader_change() {
    let dir = tempfile::tempdir().unwrap();
    let hasty = |mut builder: NodeBuilder| {
        builder.0.code.retention.notifications = 16;
        builder
    };
    let nodes = three(dir.path(), hasty).await;
    let slow = nodes.iter().position(|node| !is_leader(node)).unwrap();
    let disk = disk(&dir.path().join(slow.to_string()));
    disk.set(Disk::Holds);
    let other = nodes.iter().position(|node| node.id() != nodes[slow].id() && !is_leader(node));
    let other = &nodes[other.unwrap()];
    let leader = nodes.iter().find(|node| is_leader(node)).unwrap();
    leader.shared().raft.trigger().transfer_leader(other.id().get()).await.unwrap();
    until("another leads", || is_leader(other)).await;
    // One notification for each election timeout would fill the channel in this time.
    tokio::time::sleep(HEARTBEAT * 130).await;
    disk.set(Disk::Works);
    let revision = other.client().put("k", "v").await.unwrap();
    until("it comes as far", || nodes[slow].status().revision >= revision).await;
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

/// The state's file grows while a backup runs, so a stalled destination must not keep the backup running.
#[tokio::test]
async fn a_backup_fails_when_its_writer_stalls_and_the_next_backup_succeeds() {
    let dir = tempfile::tempdir().unwrap();
    let node = solo(dir.path()).await.unwrap();
    node.client().put("k", vec![7; 10_000]).await.unwrap();
    let (writer, reader) = tokio::io::duplex(100);
    let written = node.backup_within(Duration::from_millis(50), writer);
    let error = timeout(LONG, written).await.expect("it hangs").unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Storage);
    assert!(error.to_string().contains("takes nothing"), "{error}");
    drop(reader);
    // Only the backup has failed, not the member.
    let info = node.backup_within(Duration::from_secs(5), &mut Vec::new()).await.unwrap();
    assert_eq!(info.keys, 1);
    node.shutdown().await.unwrap();
}

/// The member defragments the state's file in the background. After a restart the file must still be small.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_file_with_mostly_free_pages_is_defragmented_automatically() {
    let dir = tempfile::tempdir().unwrap();
    let builder = || Node::builder(dir.path()).heartbeat(HEARTBEAT).keep_revisions(1);
    let node = builder().solo().await.unwrap();
    let client = node.client();
    client.put("stays", "here").await.unwrap();
    let value = vec![7; 1 << 20];
    for number in 0..90 {
        client.put(format!("k{number}"), value.clone()).await.unwrap();
    }
    node.shared().state.flush().await.unwrap();
    let before = node.status().bytes_on_disk;
    assert!(before > 90 << 20, "{before}");
    client.delete("k".."l").await.unwrap();
    let is_smaller = async {
        // Keep writing: the node keeps only the latest revision, so new revisions make it compact the deleted keys.
        while node.status().bytes_on_disk > 8 << 20 {
            client.put("stays", "here").await.unwrap();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(3 * LONG, is_smaller).await.expect("it stays as large");
    // Wait for the last compaction, because it changes the hash of the state.
    let state = &node.shared().state;
    let mut head = state.progress_changes();
    let is_compacted = head.wait_for(|_| {
        let version = state.version().unwrap();
        version.compact_revision().next() >= version.revision()
    });
    timeout(LONG, is_compacted).await.expect("history goes").unwrap();
    let (hash, revision) = (node.status().state_hash, node.status().revision);
    node.shutdown().await.unwrap();

    let node = builder().solo().await.unwrap();
    let status = node.status();
    assert_eq!((status.state_hash, status.revision), (hash, revision));
    assert!(status.bytes_on_disk < 8 << 20);
    assert_eq!(node.client().get("stays").await.unwrap().unwrap().value, "here");
    node.shutdown().await.unwrap();
}

/// During joint consensus the group needs majorities of the old and of the new voters. If the leader fails in that
/// phase, the next leader has to complete the change.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_completes_an_interrupted_change_of_the_members() {
    let dirs: Vec<_> = (0..4).map(|_| tempfile::tempdir().unwrap()).collect();
    let addresses = free_addresses(4);
    let builder = |node: usize| {
        Node::builder(dirs[node].path()).listen(&addresses[node]).heartbeat(HEARTBEAT)
    };
    let founders = (0..3).map(|node| builder(node).form(&addresses[..3]));
    let mut nodes: Vec<Node> = futures::future::try_join_all(founders).await.unwrap();
    let new = builder(3).join(&addresses[..3]).await.unwrap();
    timeout(LONG, new.ready()).await.unwrap().unwrap();
    let leader = nodes.remove(nodes.iter().position(is_leader).unwrap());
    let [goes, stays] = <[Node; 2]>::try_from(nodes).unwrap();

    // Stall the disks of the two other voters. The joint membership cannot be committed, so the leader does not begin
    // the second step of the change.
    let disk_of = |id: NodeId| {
        let members = leader.status().members;
        let address = members.into_iter().find(|(it, _)| *it == id).unwrap().1;
        let index = addresses.iter().position(|it| *it == address).unwrap();
        disk(dirs[index].path())
    };
    let disks = [disk_of(goes.id()), disk_of(stays.id())];
    disks.iter().for_each(|disk| disk.set(Disk::Holds));
    let voters = [&leader, &stays, &new].map(|node| node.id().get());
    let shared = Arc::clone(leader.shared());
    timeout(LONG, shared.begin_change_for_test(voters)).await.expect("it hangs");
    disks.iter().for_each(|disk| disk.set(Disk::Works));
    timeout(LONG, shared.has_begun_change_for_test()).await.expect("the first step is lost");
    drop((shared, leader));

    let removed = timeout(LONG, goes.failed()).await.expect("the change is not completed");
    assert_eq!(*removed.reason(), Reason::MemberRemoved { node: goes.id() });
    let members = stays.client().members().await.unwrap();
    let now: Vec<u64> = members.iter().map(|member| member.id.get()).collect();
    assert!(members.iter().all(|member| member.is_voter), "{members:?}");
    let mut expected = voters;
    expected.sort_unstable();
    assert_eq!(now, expected);
    timeout(LONG, new.client().put("k", "v").into_future()).await.unwrap().unwrap();
}
