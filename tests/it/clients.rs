//! Remote clients: if their member fails, they continue through another one.

use crate::kit::group::Nodes;
use crate::kit::proxy::{Line, Proxy};
use crate::kit::{HEARTBEAT, PATIENCE, addresses, is_thorough};
use futures::future::{join_all, try_join_all};
use futures::{FutureExt, TryStreamExt};
use quorate::{Client, ErrorKind, Event, KeyRange, Node, Op, Reason};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// A client that knows one endpoint learns the others, and continues its calls through them. No write is lost or
/// applied twice, a watch delivers each event, and a session survives.
#[tokio::test(flavor = "multi_thread")]
async fn a_remote_client_continues_through_other_members_when_its_member_stops() {
    let mut group = Nodes::start(3).await;
    let client = Client::connect([group.addresses[0].clone()]).await.unwrap();
    let session = client.session(Duration::from_secs(20)).await.unwrap();
    let mut watch = client.watch(KeyRange::prefix("n/")).await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = JoinSet::new();
    for writer in 0..4 {
        let (client, stop) = (client.clone(), Arc::clone(&stop));
        writers.spawn(async move {
            let mut count = 0u64;
            while !stop.load(Ordering::Relaxed) {
                // The previous value shows whether a write was lost or applied twice.
                let put = client.put(format!("n/{writer}"), format!("{count}")).prev();
                let before = put.timeout(Duration::from_secs(30)).await.unwrap().1;
                let expected = count.checked_sub(1).map(|count: u64| format!("{count}"));
                assert_eq!(
                    before.map(|kv| String::from_utf8_lossy(&kv.value).into_owned()),
                    expected
                );
                count += 1;
            }
            count
        });
    }
    for away in 0..3 {
        group.stop(away).await;
        let other = group.client((away + 1) % 3);
        other.put("n/mark", format!("{away}")).timeout(Duration::from_secs(30)).await.unwrap();
        client.get("n/mark").timeout(Duration::from_secs(30)).await.unwrap();
        group.restart(away).await;
        group.node(away).ready().await.unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    let counts: Vec<u64> = writers.join_all().await;
    assert!(counts.iter().all(|count| *count > 0));
    let found = client.range(KeyRange::prefix("n/")).await.unwrap().entries;
    let versions: u64 = found.iter().filter(|kv| kv.key != "n/mark").map(|kv| kv.version).sum();
    assert_eq!(versions, counts.iter().sum::<u64>(), "a write was lost or applied twice");
    let mut seen = 0;
    while seen < versions + 3 {
        seen += watch.recv().await.unwrap().events.len() as u64;
    }
    assert_eq!(seen, versions + 3, "the watch has repeated an event");
    assert!(session.is_alive());
    session.close().await.unwrap();
    group.shutdown().await;
}

/// If a member hangs, the client switches to another one before the timeout of the call.
async fn a_call_leaves_an_endpoint_that_hangs() {
    let group = Nodes::start(3).await;
    let proxy = Proxy::to(&group.addresses[1]).await;
    let client = Client::connect([proxy.address.clone()]).await.unwrap();
    client.put("k", "1").await.unwrap();
    proxy.set(Line::Dead);
    let (_, before) = client.put("k", "2").prev().await.unwrap();
    assert_eq!(before.unwrap().value, "1");
    let kv = client.get("k").await.unwrap().unwrap();
    assert_eq!((kv.version, &kv.value[..]), (2, &b"2"[..]));
    group.shutdown().await;
}

/// Tests that mostly wait for timeouts. They run at the same time.
#[tokio::test(flavor = "multi_thread")]
async fn clients_fail_over_from_hung_or_unusable_endpoints_or_report_why_they_cannot() {
    join_all([
        watches_leave_an_endpoint_that_hangs().boxed(),
        calls_with_short_timeouts_leave_an_endpoint_that_hangs().boxed(),
        sessions_with_a_short_ttl_survive_an_endpoint_that_hangs().boxed(),
        a_watch_leaves_a_member_without_a_quorum().boxed(),
        dead_connections_are_replaced().boxed(),
        the_error_names_endpoints_that_never_reply().boxed(),
        calls_fail_if_the_group_was_replaced_by_another().boxed(),
        a_call_leaves_an_endpoint_that_hangs().boxed(),
        the_error_names_all_unreachable_endpoints().boxed(),
    ])
    .await;
}

/// Watches and lock requests move to another member if theirs hangs.
async fn watches_leave_an_endpoint_that_hangs() {
    let group = Nodes::start_steady(3).await;
    let proxy = Proxy::to(&group.addresses[1]).await;
    let client = Client::connect([proxy.address.clone()]).await.unwrap();
    let session = client.session(Duration::from_secs(60)).await.unwrap();
    let held = group.client(0).session(Duration::from_secs(60)).await.unwrap();
    let lock = held.lock("l").await.unwrap();
    let waits = tokio::spawn(async move { session.lock("l").await.map(|lock| lock.token()) });
    let line = KeyRange::prefix("quorate/lock/");
    let lined_up = async {
        while group.client(0).range(line.clone()).await.unwrap().count < 2 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, lined_up).await.expect("the second lock request is not in the queue");
    let mut watch = client.watch("k").await.unwrap();
    for _ in 0..20 {
        group.client(0).put("k", "v").await.unwrap();
        assert_eq!(watch.recv().await.unwrap().events.len(), 1);
    }
    // All replies have arrived, and the remaining calls wait for events.
    proxy.set(Line::Dead);
    group.client(0).put("k", "v").await.unwrap();
    lock.release().await.unwrap();
    // Only the router's check detects the failure. That takes up to 18 s: two pauses of 11 s and
    // 1 s, and three timeouts of 2 s. The waiting call itself fails after 20 to 30 s.
    let seen = timeout(Duration::from_secs(20), watch.recv())
        .await
        .expect("the watch stays with the member that hangs");
    assert_eq!(seen.unwrap().events.len(), 1);
    let token =
        timeout(PATIENCE, waits).await.expect("the lock request stays with the member that hangs");
    assert!(token.unwrap().is_ok());
    group.shutdown().await;
}

/// If all calls have short timeouts, the client still notices that a member hangs.
async fn calls_with_short_timeouts_leave_an_endpoint_that_hangs() {
    let group = Nodes::start_steady(3).await;
    let proxy = Proxy::to(&group.addresses[1]).await;
    let client = Client::connect([proxy.address.clone()]).await.unwrap();
    client.put("k", "1").await.unwrap();
    proxy.set(Line::Dead);
    let answered =
        async { while client.get("k").timeout(Duration::from_millis(200)).await.is_err() {} };
    timeout(PATIENCE / 2, answered).await.expect("the client stays with the member that hangs");
    group.shutdown().await;
}

/// A session with a short TTL has less time than the client needs to tell a slow member from one that hangs.
async fn sessions_with_a_short_ttl_survive_an_endpoint_that_hangs() {
    let group = Nodes::start(3).await;
    let proxy = Proxy::to(&group.addresses[1]).await;
    let client = Client::connect([proxy.address.clone()]).await.unwrap();
    let ttl = Duration::from_millis(2400);
    let session = client.session(ttl).await.unwrap();
    proxy.set(Line::Dead);
    assert!(
        timeout(ttl * 2, session.lost()).await.is_err(),
        "the session was lost although two members could renew it"
    );
    assert!(session.is_alive());
    group.shutdown().await;
}

/// A member that replies but is cut off from the group gets no new events. Its watches move to another member.
async fn a_watch_leaves_a_member_without_a_quorum() {
    let dir = tempfile::tempdir().unwrap();
    let listening = addresses(3);
    let proxies = join_all(listening.iter().map(|address| Proxy::to(address))).await;
    let advertised: Vec<String> = proxies.iter().map(|proxy| proxy.address.clone()).collect();
    let start = |node: usize| {
        let builder = Node::builder(dir.path().join(format!("{node}"))).heartbeat(HEARTBEAT);
        builder.listen(&listening[node]).advertise(&advertised[node]).form(advertised.clone())
    };
    let nodes = try_join_all((0..3).map(start)).await.unwrap();
    try_join_all(nodes.iter().map(Node::ready)).await.unwrap();
    let leader = nodes[0].client().status().await.unwrap().leader;
    let cut_off = nodes.iter().position(|node| Some(node.id()) != leader).unwrap();
    let client = Client::connect([listening[cut_off].clone()]).await.unwrap();
    let mut watch = client.watch("k").await.unwrap();
    // Only the connections between the members are cut. The client still reaches this one.
    proxies[cut_off].set(Line::Dead);
    nodes[(cut_off + 1) % 3].client().put("k", "v").await.unwrap();
    let seen = timeout(PATIENCE / 2, watch.recv())
        .await
        .expect("the watch stays with the member that is cut off");
    assert_eq!(seen.unwrap().events.len(), 1);
    assert_eq!(client.get("k").await.unwrap().unwrap().value, "v");
}

/// A device in the network drops open connections without closing them. The client opens new ones, though it knows only
/// one endpoint.
async fn dead_connections_are_replaced() {
    let (dir, address) = (tempfile::tempdir().unwrap(), addresses(1).remove(0));
    let proxy = Proxy::to(&address).await;
    let builder = Node::builder(dir.path()).heartbeat(HEARTBEAT).listen(&address);
    let node = builder.advertise(&proxy.address).solo().await.unwrap();
    let client = Client::connect([proxy.address.clone()]).await.unwrap();
    let mut watch = client.watch("k").await.unwrap();
    client.put("k", "1").await.unwrap();
    assert_eq!(watch.recv().await.unwrap().events.len(), 1);
    proxy.forget();
    let (_, before) = client.put("k", "2").prev().await.unwrap();
    assert_eq!(before.unwrap().version, 1, "the write was applied twice");
    assert_eq!(timeout(PATIENCE / 2, watch.recv()).await.unwrap().unwrap().events.len(), 1);
    proxy.forget();
    // There is no other call: the watch itself has to notice.
    node.client().put("k", "3").await.unwrap();
    let seen = timeout(PATIENCE / 2, watch.recv())
        .await
        .expect("the watch has not noticed its dead connection");
    assert_eq!(seen.unwrap().events.len(), 1);
    node.shutdown().await.unwrap();
}

/// A service may start before its group.
#[tokio::test(flavor = "multi_thread")]
async fn connecting_waits_until_the_group_starts() {
    let (dir, address) = (tempfile::tempdir().unwrap(), addresses(1).remove(0));
    let connecting = tokio::spawn(Client::connect([address.clone()]));
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!connecting.is_finished(), "the client has given up");
    let node = Node::builder(dir.path()).heartbeat(HEARTBEAT).listen(&address).solo();
    let node = node.await.unwrap();
    connecting.await.unwrap().unwrap().put("k", "v").await.unwrap();
    node.shutdown().await.unwrap();
}

/// A load balancer closes idle connections. Calls, watches and sessions continue without an error.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_reconnects_without_an_error_after_its_connections_are_closed() {
    let group = Nodes::start(1).await;
    let proxy = Proxy::to(&group.addresses[0]).await;
    let client = Client::connect([proxy.address.clone()]).await.unwrap();
    let session = client.session(Duration::from_secs(20)).await.unwrap();
    let mut watch = client.watch("k").await.unwrap();
    // The watch pauses longer after each connection that breaks so soon.
    for round in 1..=if is_thorough() { 20 } else { 5 } {
        proxy.cut();
        client.put("k", "v").lease(session.lease_id()).await.unwrap();
        assert_eq!(client.get("k").await.unwrap().unwrap().version, round);
        let seen = watch.recv().await.unwrap().events.remove(0);
        assert!(matches!(seen, Event::Put { kv, .. } if kv.version == round));
    }
    assert!(session.is_alive());
    session.close().await.unwrap();
    group.shutdown().await;
}

/// Each message takes 100 ms in each direction. That is slow, but no call fails.
#[tokio::test(flavor = "multi_thread")]
async fn calls_to_a_slow_member_do_not_fail() {
    let group = Nodes::start(1).await;
    let proxy = Proxy::to(&group.addresses[0]).await;
    let client = Client::connect([proxy.address.clone()]).await.unwrap();
    proxy.set(Line::Slow(Duration::from_millis(100)));
    let mut watch = client.watch("k").await.unwrap();
    let puts = (0..50).map(|n| client.put(format!("n/{n}"), "v").into_future());
    futures::future::try_join_all(puts).await.unwrap();
    client.put("k", "v").await.unwrap();
    assert_eq!(watch.recv().await.unwrap().events.len(), 1);
    assert_eq!(client.range(KeyRange::prefix("n/")).await.unwrap().count, 50);
    group.shutdown().await;
}

/// If a result is too large for a message, only that call fails, with an error that says what to do.
#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_result_fails_its_own_call_but_not_concurrent_calls() {
    let group = Nodes::start(1).await;
    let client = Client::connect(group.addresses.clone()).await.unwrap();
    for n in 0..4 {
        client.put(format!("n/{n}"), vec![b'v'; 1 << 20]).await.unwrap();
    }
    let mut reads = client.txn();
    for _ in 0..5 {
        reads = reads.then(Op::range(KeyRange::prefix("n/")));
    }
    let (read, other) =
        futures::future::join(reads.into_future(), client.get("n/0").into_future()).await;
    let error = read.unwrap_err();
    assert!(matches!(error.reason(), Reason::ResultTooLarge { .. }), "{error}");
    assert_eq!(other.unwrap().unwrap().value.len(), 1 << 20);
    let all: Vec<_> = client.range(KeyRange::prefix("n/")).stream().try_collect().await.unwrap();
    assert_eq!(all.len(), 4);
    // Reads that are sent in one batch, with results that are too large for one reply.
    let reads = (0..40).map(|n| client.get(format!("n/{}", n % 4)).into_future());
    let found = futures::future::try_join_all(reads).await.unwrap();
    assert!(found.iter().flatten().map(|kv| kv.value.len()).eq([1 << 20; 40]));
    group.shutdown().await;
}

/// If no member is reachable, the error names all endpoints, and comes at the timeout, not later.
async fn the_error_names_all_unreachable_endpoints() {
    let group = Nodes::start(3).await;
    let addresses = group.addresses.clone();
    let client = Client::connect(addresses.clone()).await.unwrap();
    client.put("k", "v").await.unwrap();
    group.shutdown().await;
    let wait = Duration::from_secs(3);
    let began = std::time::Instant::now();
    let read = client.get("k").timeout(wait).await.unwrap_err();
    assert_eq!(read.kind(), ErrorKind::Unavailable);
    let write = client.put("k", "v").timeout(wait).await.unwrap_err();
    assert!(!write.may_have_applied(), "the write reached no member: {write}");
    assert!(began.elapsed() < wait * 3);
    for error in [read, write] {
        assert!(matches!(error.reason(), Reason::Unreachable { .. }), "{error}");
        assert!(addresses.iter().all(|it| error.to_string().contains(it)), "{error}");
    }
    let nobody = Client::builder().endpoints(addresses.clone()).timeout(wait).connect();
    let error = nobody.await.unwrap_err();
    assert!(addresses.iter().all(|it| error.to_string().contains(it)), "{error}");
}

/// The error also names endpoints that accept calls and never reply.
async fn the_error_names_endpoints_that_never_reply() {
    let (dir, address) = (tempfile::tempdir().unwrap(), addresses(1).remove(0));
    let proxies = join_all((0..3).map(|_| Proxy::to(&address))).await;
    let advertised: Vec<String> = proxies.iter().map(|proxy| proxy.address.clone()).collect();
    let builder = Node::builder(dir.path()).heartbeat(HEARTBEAT).listen(&address);
    let node = builder.advertise(&advertised[0]).solo().await.unwrap();
    let client = Client::connect(advertised.clone()).await.unwrap();
    client.put("k", "v").await.unwrap();
    proxies.iter().for_each(|proxy| proxy.set(Line::Dead));
    let error = client.get("k").timeout(Duration::from_secs(15)).await.unwrap_err();
    let source = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
    let said = format!("{error}: {source}");
    assert!(advertised.iter().all(|it| said.contains(it)), "{said}");
    node.shutdown().await.unwrap();
}

/// A backup was restored at the addresses of the old group. Watches and calls of the old group's clients fail with that
/// reason.
async fn calls_fail_if_the_group_was_replaced_by_another() {
    let (old, new) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let address = addresses(1).remove(0);
    let proxies = join_all((0..3).map(|_| Proxy::to(&address))).await;
    let advertised: Vec<String> = proxies.iter().map(|proxy| proxy.address.clone()).collect();
    let start = async |dir: &tempfile::TempDir| {
        let builder = Node::builder(dir.path()).heartbeat(HEARTBEAT).listen(&address);
        builder.advertise(&advertised[0]).solo().await.unwrap()
    };
    let node = start(&old).await;
    let client = Client::connect(advertised.clone()).await.unwrap();
    let mut watch = client.watch("k").await.unwrap();
    client.put("k", "v").await.unwrap();
    watch.recv().await.unwrap();
    node.shutdown().await.unwrap();
    let node = start(&new).await;
    let end = tokio::time::timeout(Duration::from_secs(60), watch.recv()).await.unwrap();
    assert_eq!(*end.unwrap_err().reason(), Reason::GroupMismatch);
    assert_eq!(*client.put("k", "v").await.unwrap_err().reason(), Reason::GroupMismatch);
    node.shutdown().await.unwrap();
}

/// The endpoints include a member that is down, a member of another group, and a server that never replies.
#[tokio::test(flavor = "multi_thread")]
async fn connecting_succeeds_if_one_endpoint_is_a_running_member() {
    let (mut group, other) = (Nodes::start(3).await, Nodes::start(1).await);
    group.stop(2).await;
    let nobody = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let silent = nobody.local_addr().unwrap().to_string();
    let id = group.node(0).status().group;
    let mut endpoints = other.addresses.clone();
    endpoints.extend(group.addresses.clone());
    endpoints.push(silent);
    let client = Client::builder().endpoints(endpoints).group(id).connect().await.unwrap();
    client.put("k", "v").await.unwrap();
    assert_eq!(client.status().await.unwrap().group, id);
    let keys: Vec<_> = client.range(..).stream().try_collect().await.unwrap();
    assert_eq!(keys.len(), 1);
    // None of these endpoints belongs to the group.
    let wrong = Client::builder().endpoints(other.addresses.clone()).group(id).connect().await;
    assert_eq!(*wrong.unwrap_err().reason(), Reason::GroupMismatch);
    group.shutdown().await;
    other.shutdown().await;
}
