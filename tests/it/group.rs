//! Groups of nodes in one process: requests to all members, leases, locks, snapshots and lost majorities.

use crate::kit::group::Nodes;
use crate::kit::proxy::Proxy;
use crate::kit::{CALM, HEARTBEAT, PATIENCE, addresses, is_thorough};
use futures::TryStreamExt;
use futures::future::join_all;
use quorate::{
    Client, Compare, Consistency, ErrorKind, Event, KeyRange, Node, Op, Reason, Revision, SortBy,
};
use std::time::{Duration, Instant};

/// Every member serves every request, whether it leads or not.
#[tokio::test(flavor = "multi_thread")]
async fn any_member_serves_reads_writes_watches_and_leases() {
    let group = Nodes::start(3).await;
    for node in 0..3 {
        let client = group.client(node);
        let key = format!("from-{node}");
        let written = client.put(&key, "v").await.unwrap();
        for reader in 0..3 {
            // Reads are linearizable: every member returns writes that another one has acknowledged.
            let read = group.client(reader).get(&key).await.unwrap().unwrap();
            assert_eq!(read.mod_revision, written);
        }
        let mut watch = client.watch(&key).from(written).await.unwrap();
        assert_eq!(watch.recv().await.unwrap().revision, written);
        let lease = client.lease_grant(Duration::from_secs(5)).await.unwrap();
        client.put("leased", "v").lease(lease.id).await.unwrap();
        client.lease_keep_alive(lease.id).await.unwrap();
        let status = client.lease_time_to_live(lease.id).await.unwrap().unwrap();
        assert_eq!(status.keys, ["leased"]);
        client.lease_revoke(lease.id).await.unwrap();
        assert_eq!(client.get("leased").await.unwrap(), None);
    }
    assert!(group.are_equal().await);
    group.shutdown().await;
}

/// The other members notice that its connections are closed and that its port refuses new ones. With this heartbeat an
/// election after a timeout would take most of a minute.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_process_ends_is_replaced_at_once() {
    let mut group = Nodes::with(3, 20_000, Duration::from_secs(6)).await;
    for _ in 0..2 {
        let leader = group.leader().await;
        let client = group.client((leader + 1) % 3);
        client.put("k", "before").await.unwrap();
        group.drop_node(leader);
        let write = client.put("k", "after").timeout(Duration::from_secs(20));
        write.await.expect("the group waits for the election timeout");
        group.restart(leader).await;
    }
}

/// A process that ends slowly closes its port later than its connections. Here a proxy keeps the port open.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_port_closes_late_is_replaced_before_the_election_timeout() {
    let (dir, ports) = (tempfile::tempdir().unwrap(), addresses(3));
    let mut proxies = join_all(ports.iter().map(|port| Proxy::to(port))).await;
    let advertised: Vec<_> = proxies.iter().map(|proxy| proxy.address.clone()).collect();
    let start = async |member: usize| {
        let builder = Node::builder(dir.path().join(member.to_string()));
        let builder = builder.listen(&ports[member]).advertise(&advertised[member]);
        let node = builder.heartbeat(Duration::from_secs(4)).form(&advertised).await.unwrap();
        node.ready().await.unwrap();
        node
    };
    let mut nodes = join_all((0..3).map(&start)).await;
    let leader = nodes.iter().position(|node| node.status().leader == Some(node.id())).unwrap();
    drop(nodes.remove(leader));
    tokio::time::sleep(Duration::from_millis(1500)).await;
    drop(proxies.remove(leader));
    let write = nodes[0].client().put("k", "v").timeout(Duration::from_secs(15)).await;
    write.expect("the group waits for the election timeout");
}

/// A small entry at the end of the order would fit into the page, unlike the large entries before it.
#[tokio::test]
async fn a_full_sorted_page_does_not_skip_large_entries_to_fit_a_later_small_one() {
    let group = Nodes::start(1).await;
    let client = group.client(0);
    for key in 0..9 {
        client.put(key.to_string(), vec![0; if key < 8 { 1 << 20 } else { 1 }]).await.unwrap();
    }
    let sorted = || client.range(KeyRange::all()).sort(SortBy::ModRevision);
    assert_eq!(sorted().await.unwrap().entries.len(), 9);
    let one_page = quorate::Op::range(KeyRange::all()).sort(SortBy::ModRevision);
    let results = client.txn().then(one_page).await.unwrap().results;
    let [quorate::OpResult::Range(page)] = &results[..] else { panic!("{results:?}") };
    let keys: Vec<_> = page.entries.iter().map(|entry| entry.key.clone()).collect();
    assert_eq!(keys, ["0", "1", "2"]);
    assert!(page.more);
    assert_eq!(sorted().count_only().stream().try_next().await.unwrap(), None);
    group.shutdown().await;
}

/// Otherwise the next holder would wait for the whole time to live.
#[tokio::test(flavor = "multi_thread")]
async fn the_lock_of_a_dropped_node_is_released_without_waiting_for_its_time_to_live() {
    let mut group = Nodes::start(3).await;
    let ttl = Duration::from_secs(300);
    let soon = Duration::from_secs(30);
    for round in 0..4 {
        let leader = group.leader().await;
        let holder = if round % 2 == 0 { leader } else { (leader + 1) % 3 };
        let session = group.client(holder).session(ttl).await.unwrap();
        let _guard = session.lock("job").await.unwrap();
        group.drop_node(holder);
        if round < 2 {
            // The next process on the same directory ends the sessions of this one.
            group.restart(holder).await;
        }
        let next = group.client((holder + 1) % 3).session(ttl).await.unwrap();
        let next_guard = tokio::time::timeout(soon, next.lock("job")).await;
        let next_guard = next_guard.expect("the lock waits for the time to live").unwrap();
        assert!(!session.is_alive());
        next_guard.release().await.unwrap();
        next.close().await.unwrap();
        if round >= 2 {
            group.restart(holder).await;
        }
    }
    group.shutdown().await;
}

/// Requests that were started but are not polled do not block later ones. This happens if the consumer of a stream of
/// writes writes itself.
#[tokio::test(flavor = "multi_thread")]
async fn requests_that_are_not_polled_do_not_block_others() {
    let group = Nodes::start(3).await;
    let follower = (group.leader().await + 1) % 3;
    let client = group.client(follower);
    // All timeouts begin at the first poll, and the writes then run one after the other.
    let begin = |n| client.put(format!("begun/{n}"), "v").timeout(PATIENCE).into_future();
    let mut begun: Vec<_> = (0..64).map(begin).collect();
    for write in &mut begun {
        // The answer can arrive during the first poll, if this thread is preempted.
        while let std::task::Poll::Ready(answer) = futures::poll!(&mut *write) {
            answer.unwrap();
            *write = begin(0);
        }
    }
    let inner = client.put("inner", "v").timeout(Duration::from_secs(5)).await;
    inner.expect("the write waits for requests that are not polled");
    for write in begun {
        write.await.unwrap();
    }
    group.shutdown().await;
}

/// Local reads complete immediately. A task that only reads must still yield to the runtime.
#[tokio::test]
async fn a_task_that_only_reads_yields_to_the_runtime() {
    let dir = tempfile::tempdir().unwrap();
    let node = quorate::Node::builder(dir.path()).solo().await.unwrap();
    let client = node.client();
    client.put("k", "v").await.unwrap();
    let reads = async {
        loop {
            client.get("k").consistency(Consistency::Serializable).await.unwrap();
        }
    };
    tokio::time::timeout(Duration::from_millis(50), reads).await.unwrap_err();
    node.shutdown().await.unwrap();
}

/// A remote client supports the same operations as a local one.
#[tokio::test(flavor = "multi_thread")]
async fn a_remote_client_supports_all_operations() {
    let group = Nodes::start(3).await;
    let follower = (group.leader().await + 1) % 3;
    let client = Client::connect([group.addresses[follower].clone()]).await.unwrap();
    let written = client.put("k", "1").await.unwrap();
    let mut watch = client.watch(KeyRange::prefix("k")).from(written).prev().await.unwrap();
    let outcome = client
        .txn()
        .when(Compare::mod_revision("k").equals(written))
        .then(Op::put("k", "2"))
        .otherwise(Op::get("k"))
        .await
        .unwrap();
    assert!(outcome.succeeded);
    assert_eq!(watch.recv().await.unwrap().revision, written);
    let changes = watch.recv().await.unwrap();
    assert!(matches!(&changes.events[..], [Event::Put { kv, prev: Some(prev) }]
        if kv.value == "2" && prev.value == "1"));
    let session = client.session(Duration::from_secs(2)).await.unwrap();
    let lock = session.lock("remote").await.unwrap();
    assert!(
        group.client(0).txn().when(lock.held()).then(Op::put("x", "y")).await.unwrap().succeeded
    );
    lock.release().await.unwrap();
    session.close().await.unwrap();
    group.shutdown().await;
}

/// If the log no longer has the entries that a member missed, the member gets a snapshot and then follows the log.
#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_misses_purged_entries_gets_a_snapshot() {
    let mut group = Nodes::start_with(3, 100).await;
    let behind = (group.leader().await + 1) % 3;
    let before = group.client(0).put("before", "v").await.unwrap();
    group.drop_node(behind);
    let writer = group.client((behind + 1) % 3);
    let lease = writer.lease_grant(Duration::from_secs(60)).await.unwrap();
    let (writes, compacted) = if is_thorough() { (600, 300) } else { (250, 120) };
    let compacted = before.get() + compacted;
    for number in 0..writes {
        writer.put(format!("k{}", number % 50), format!("{number}")).await.unwrap();
    }
    writer.put("leased", "v").lease(lease.id).await.unwrap();
    writer.compact(Revision::from(compacted)).await.unwrap();
    let newest = writer.put("last", "v").await.unwrap();

    group.restart(behind).await;
    group.node(behind).ready().await.unwrap();
    assert!(
        group.are_equal().await,
        "the members have different state hashes at the same log index"
    );
    let client = group.client(behind);
    let local = client.range("k".."l").consistency(Consistency::Serializable).await.unwrap();
    assert_eq!((local.count, local.revision), (50, newest));
    // The snapshot includes the history: previous values and the compaction revision.
    let mut watch = client.watch("k7").from(Revision::from(compacted + 30)).prev().await.unwrap();
    let changes = watch.recv().await.unwrap();
    assert!(matches!(&changes.events[..], [Event::Put { prev: Some(_), .. }]));
    let refused = client.get("k7").at(before).await.unwrap_err();
    assert_eq!(*refused.reason(), Reason::Compacted { at: Revision::from(compacted) });
    // The member follows the log after the snapshot, and survives a restart.
    client.put("after", "v").await.unwrap();
    group.stop(behind).await;
    group.restart(behind).await;
    group.node(behind).ready().await.unwrap();
    assert!(group.are_equal().await);
    group.shutdown().await;
}

/// A lease that is renewed survives a change of leader. One that is not renewed expires after its TTL, and all its keys
/// are deleted in one revision.
#[tokio::test(flavor = "multi_thread")]
async fn leases_survive_a_change_of_leader_and_expire_after_their_ttl() {
    let mut group = Nodes::with(3, 20_000, CALM).await;
    let leader = group.leader().await;
    let (here, there) = ((leader + 1) % 3, (leader + 2) % 3);
    let ttl = CALM * 20;
    let kept = group.client(here).session(ttl).await.unwrap();
    let silent = group.client(there).lease_grant(ttl).await.unwrap();
    let granted = Instant::now();
    let client = group.client(here);
    client.put("kept", "v").lease(kept.lease_id()).await.unwrap();
    let from = client.put("silent/1", "v").lease(silent.id).await.unwrap();
    client.put("silent/2", "v").lease(silent.id).await.unwrap();
    let mut watch =
        client.watch(KeyRange::prefix("silent/")).from(from.next().next()).await.unwrap();

    group.drop_node(leader);
    let ended = watch.recv().await.unwrap();
    assert_eq!(
        ended.events.len(),
        2,
        "the keys of the lease were not deleted in one revision: {ended:?}"
    );
    let lived = granted.elapsed();
    assert!(lived >= ttl, "the lease has expired early: {lived:?}");
    // The new leader grants the full TTL again plus an election timeout, after the time that the election took.
    assert!(lived < ttl * 5, "{lived:?}");
    assert!(kept.is_alive());
    assert!(client.get("kept").await.unwrap().is_some());
    let gone = client.lease_keep_alive(silent.id).await.unwrap_err();
    assert_eq!(*gone.reason(), Reason::LeaseNotFound { lease: silent.id });
    assert_eq!(client.lease_time_to_live(silent.id).await.unwrap(), None);
    let refused = client.put("x", "y").lease(silent.id).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::NotFound);
    drop(kept);
    group.shutdown().await;
}

/// Without a majority, writes and linearizable reads fail with a typed error. Serializable reads still succeed.
#[tokio::test(flavor = "multi_thread")]
async fn a_minority_refuses_writes_and_linearizable_reads() {
    let mut group = Nodes::start(3).await;
    group.client(0).put("k", "v").await.unwrap();
    let alone = group.leader().await;
    group.drop_node((alone + 1) % 3);
    group.drop_node((alone + 2) % 3);
    let client = group.client(alone);
    let short = Duration::from_millis(1500);
    let error = client.put("k", "lost").timeout(short).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");
    let error = client.get("k").timeout(short).await.unwrap_err();
    assert!(error.is_retryable() && !error.may_have_applied(), "{error}");
    let local = client.get("k").consistency(Consistency::Serializable).await.unwrap();
    assert_eq!(local.unwrap().value, "v");
    let error = client.lease_grant(Duration::from_secs(5)).timeout(short).await.unwrap_err();
    assert!(error.is_retryable(), "{error}");

    // With a majority the group accepts writes again.
    group.restart((alone + 1) % 3).await;
    client.put("k", "again").await.unwrap();
    group.shutdown().await;
}

/// If the process of a lock holder ends, the next client gets the lock with a higher token, and guarded writes of the
/// old holder fail.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_conditional_on_holding_a_lock_fails_after_the_holder_has_crashed() {
    let mut group = Nodes::start(3).await;
    let holder = group.leader().await;
    let waiter = (holder + 1) % 3;
    let first = group.client(holder).session(HEARTBEAT * 20).await.unwrap();
    let lock = first.lock("job").await.unwrap();
    let (old_token, old_held) = (lock.token(), lock.held());
    // Long enough to survive a change of leader.
    let second = group.client(waiter).session(HEARTBEAT * 80).await.unwrap();
    assert!(second.try_lock("job").await.unwrap().is_none());
    group.drop_node(holder);
    let next = second.lock("job").await.unwrap();
    assert!(next.token() > old_token);
    let client = group.client(waiter);
    let stale = client.txn().when(old_held).then(Op::put("result", "stale")).await.unwrap();
    assert!(!stale.succeeded);
    let fresh = client.txn().when(next.held()).then(Op::put("result", "fresh")).await.unwrap();
    assert!(fresh.succeeded);
    assert!(tokio::time::timeout(Duration::from_secs(10), lock.lost()).await.is_ok());
    next.release().await.unwrap();
    drop(second);
    group.shutdown().await;
}

/// A node that shuts down ends the waiting watch requests of remote clients at once.
#[tokio::test(flavor = "multi_thread")]
async fn a_shutdown_does_not_wait_for_remote_watches() {
    let mut group = Nodes::start(3).await;
    let node = (group.leader().await + 1) % 3;
    let client = Client::connect([group.addresses[node].clone()]).await.unwrap();
    let mut watch = client.watch("k").await.unwrap();
    let written = client.put("k", "v").await.unwrap();
    assert_eq!(watch.recv().await.unwrap().revision, written);
    let started = Instant::now();
    group.stop(node).await;
    assert!(started.elapsed() < Duration::from_secs(3), "{:?}", started.elapsed());
    // The watch continues when the node is back.
    group.client((node + 1) % 3).put("k", "w").await.unwrap();
    group.restart(node).await;
    assert_eq!(watch.recv().await.unwrap().revision, written.next());
    drop(watch);
    group.shutdown().await;
}

/// A new leader renews all leases at once, so they all expire at the same time. They are deleted in batches
/// with their keys, the leader keeps its leadership, and other writes go on.
#[tokio::test(flavor = "multi_thread")]
async fn the_leader_keeps_its_leadership_when_thousands_of_leases_expire_at_once() {
    let count = if is_thorough() { 10_000 } else { 2000 };
    let mut group = Nodes::start_steady(3).await;
    let client = group.client(0);
    // Long enough that no lease expires before the change of leader, also on a busy machine.
    let ttl = Duration::from_secs(if is_thorough() { 15 } else { 10 });
    let grants = (0..count).map(|_| client.lease_grant(ttl).into_future());
    let grants = futures::future::try_join_all(grants).await.unwrap();
    let puts = grants.chunks(100).enumerate().map(|(chunk, leases)| {
        let txn = leases.iter().enumerate().fold(client.txn(), |txn, (n, lease)| {
            txn.then(Op::put(format!("leased/{chunk}/{n}"), "v").lease(lease.id))
        });
        txn.into_future()
    });
    futures::future::try_join_all(puts).await.unwrap();
    let old = group.leader().await;
    group.stop(old).await;
    let leader = group.leader().await;
    let client = group.client(leader);
    let term = group.node(leader).status().term;
    let all = KeyRange::prefix("leased/");
    assert_eq!(client.range(all.clone()).count_only().await.unwrap().count, count as u64);

    let mut ends = client.watch(all.clone()).deletes_only().await.unwrap();
    let before = group.node(leader).status().applied_index.unwrap();
    let mut gone = ends.recv().await.unwrap().events.len();
    client.put("others", "v").await.unwrap();
    while gone < count {
        tokio::select! {
            changes = ends.recv() => {
                gone += changes.unwrap().events.len();
            }
            put = client.put("others", "v").into_future() => drop(put.unwrap()),
        }
    }
    // Writes whose futures were dropped are still being applied, so both counts are of one moment.
    let after = group.node(leader).status();
    let others = client.get("others").at(after.revision).await.unwrap();
    let writes = others.expect("no other write was applied").version;
    let entries = after.applied_index.unwrap() - before - writes;
    assert!(entries < 100, "the leases took {entries} log entries");
    assert_eq!(client.range(all).count_only().await.unwrap().count, 0);
    let status = group.node(leader).status();
    assert_eq!((status.term, status.leader), (term, Some(group.node(leader).id())));
    group.shutdown().await;
}
