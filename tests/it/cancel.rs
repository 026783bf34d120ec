//! Drops the futures of the API at each point where they wait, and checks what their "Cancel safety" sections promise.
//!
//! The first future is dropped where it first waits, the next one where it waits for the second time, and so on, until
//! one completes, or waits for something that never happens. Each test runs with a client in this process and with a
//! remote one.

use crate::kit::group::Nodes;
use crate::kit::{HEARTBEAT, PATIENCE, addresses};
use futures::future::{join, join3, try_join_all};
use futures::{StreamExt, TryStreamExt};
use quorate::admin::Backup;
use quorate::{Client, Error, Event, KeyRange, Node, Op, Reason};
use quorate_test_kit::eventually;
use std::future::{IntoFuture, poll_fn};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;
use tokio::time::timeout;

/// A future that waits more often than this makes no progress.
const POINTS_MAX: usize = 1000;
const TTL: Duration = Duration::from_secs(20);

/// Polls a future until it completes or is pending for the `point`-th time. Then it is dropped.
async fn until_point<F: Future>(future: F, point: usize) -> Option<F::Output> {
    let mut future = pin!(future);
    let mut polls = 0;
    let polled = poll_fn(|context| {
        polls += 1;
        match future.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Some(output)),
            Poll::Pending if polls >= point => Poll::Ready(None),
            Poll::Pending => Poll::Pending,
        }
    });
    polled.await
}

/// Starts a future again and again, and drops each one at its next point, until one completes. Returns its output.
/// `begin` gets the number of the point.
async fn at_each_point<F: IntoFuture>(mut begin: impl FnMut(usize) -> F) -> F::Output {
    for point in 1..POINTS_MAX {
        let ended = timeout(PATIENCE, until_point(begin(point).into_future(), point)).await;
        if let Some(output) = ended.expect("the future makes no progress") {
            return output;
        }
    }
    panic!("the future waits more than {POINTS_MAX} times");
}

/// The same for a future that never completes: drops it at its first points, and once when it makes no more progress.
async fn check_never_completes<F: IntoFuture>(mut begin: impl FnMut() -> F) {
    for point in (1..10).chain([POINTS_MAX]) {
        let wait = until_point(begin().into_future(), point);
        let ended = timeout(Duration::from_millis(100), wait).await;
        assert!(!matches!(ended, Ok(Some(_))), "a future has completed that should wait for ever");
    }
}

/// A group of one, with a client in this process and a remote client.
struct Setup {
    group: Nodes,
    clients: [Client; 2],
}

impl Setup {
    async fn start() -> Self {
        let group = Nodes::start(1).await;
        let outside = Client::connect([group.addresses[0].clone()]).await.unwrap();
        let clients = [group.client(0), outside];
        Self { group, clients }
    }

    async fn stop(self) {
        drop(self.clients);
        self.group.shutdown().await;
    }
}

/// Waits until no key with the prefix is left, because the recipes clean up in the background.
async fn until_empty(client: &Client, prefix: &str) {
    eventually(prefix, async || {
        client.range(KeyRange::prefix(prefix)).count_only().await.unwrap().count == 0
    })
    .await;
}

/// If the future of a write is dropped, the write is applied completely and once, or not at all.
#[tokio::test(flavor = "multi_thread")]
async fn cancelled_writes_are_applied_once_or_not_at_all() {
    let setup = Setup::start().await;
    for client in &setup.clients {
        let client = client.namespace(format!("w/{}/", client.status().await.unwrap().revision));
        let key = |kind: &str, point: usize| format!("{kind}/{point}");
        at_each_point(|point| client.put(key("put", point), "v")).await.unwrap();
        at_each_point(|point| client.put(key("prev", point), "v").prev()).await.unwrap();
        at_each_point(|point| client.put_if_absent(key("new", point), "v")).await.unwrap();
        let both = |point| {
            let put = |kind: &str| Op::put(key(kind, point), "v");
            client.txn().then(put("left")).then(put("right"))
        };
        assert!(at_each_point(both).await.unwrap().succeeded);

        let born = client.put("swapped", "v").await.unwrap();
        at_each_point(|_| client.update_if("swapped", born, "w")).await.unwrap();
        let kept = client.put("kept", "v").await.unwrap();
        assert!(!at_each_point(|_| client.delete_if("kept", kept.next())).await.unwrap());
        client.put("gone", "v").await.unwrap();
        at_each_point(|_| client.delete("gone")).await.unwrap();
        at_each_point(|_| client.delete("gone").prev()).await.unwrap();

        let numbers = client.map::<u64>("numbers/");
        let mut begun = 0;
        let update = |_| {
            begun += 1;
            numbers.update("n", |number| Some(number.unwrap_or(0) + 1))
        };
        at_each_point(update).await.unwrap();
        at_each_point(|_| numbers.put("plain", &1)).await.unwrap();
        at_each_point(|_| numbers.delete("plain")).await.unwrap();

        let found = client.range(..).await.unwrap().entries;
        let of = |kind: &str| {
            let prefix = format!("{kind}/");
            let of_kind = found.iter().filter(|kv| kv.key.starts_with(prefix.as_bytes()));
            of_kind.map(|kv| (kv.key[prefix.len()..].to_vec(), kv.mod_revision)).collect::<Vec<_>>()
        };
        assert_eq!(of("left"), of("right"), "a transaction was applied in part");
        for kv in &found {
            let key = String::from_utf8_lossy(&kv.key);
            match &*key {
                "swapped" => assert_eq!((kv.version, &kv.value[..]), (2, &b"w"[..])),
                "kept" => assert_eq!(kv.mod_revision, kept),
                "gone" => panic!("a deleted key is back"),
                "numbers/n" => {
                    assert_eq!(kv.value, kv.version.to_string(), "an update was applied twice");
                    assert!((1..=begun).contains(&kv.version), "{} of {begun}", kv.version);
                }
                _ => assert_eq!(kv.version, 1, "{key} was written twice"),
            }
        }
        if let Err(error) = at_each_point(|_| client.compact(born)).await {
            // A dropped call has already compacted to this revision.
            assert!(matches!(error.reason(), Reason::Compacted { .. }), "{error}");
        }
        assert!(
            client.get("swapped").at(born).await.is_ok(),
            "the revision of the compaction cannot be read"
        );
    }
    setup.stop().await;
}

/// Dropped reads have no effect, not even on later reads that use the same connection.
#[tokio::test(flavor = "multi_thread")]
async fn cancelled_reads_do_not_affect_later_reads() {
    let setup = Setup::start().await;
    for client in &setup.clients {
        let revision = client.put("r/k", "5").await.unwrap();
        let lease = client.lease_grant(TTL).await.unwrap().id;
        let map = client.map::<u8>("r/");
        for _ in 0..10 {
            let get = at_each_point(|_| client.get("r/k")).await.unwrap();
            assert_eq!(get.unwrap().mod_revision, revision);
            let range = at_each_point(|_| client.range(KeyRange::prefix("r/"))).await.unwrap();
            assert_eq!(range.count, 1);
            let pages = |_| client.range(KeyRange::prefix("r/")).stream().try_collect::<Vec<_>>();
            assert_eq!(at_each_point(pages).await.unwrap().len(), 1);
            assert_eq!(at_each_point(|_| map.get("k")).await.unwrap(), Some(5));
            assert_eq!(at_each_point(|_| map.entries()).await.unwrap(), [("k".to_owned(), 5)]);
            assert_eq!(at_each_point(|_| client.status()).await.unwrap().revision, revision);
            assert_eq!(at_each_point(|_| client.members()).await.unwrap().len(), 1);
            at_each_point(|_| client.lease_time_to_live(lease)).await.unwrap().unwrap();
            at_each_point(|_| client.lease_keep_alive(lease)).await.unwrap();
            assert_eq!(at_each_point(|_| client.lease_list()).await.unwrap().len(), 1);
        }
        // Reads that are sent in one batch.
        for point in 1..6 {
            let gets = || try_join_all((0..9).map(|_| client.get("r/k").into_future()));
            let (_, found) = join(until_point(gets(), point), gets()).await;
            assert!(found.unwrap().iter().flatten().all(|kv| kv.mod_revision == revision));
        }
        if let Err(error) = at_each_point(|_| client.lease_revoke(lease)).await {
            // A dropped call has already revoked the lease.
            assert!(matches!(error.reason(), Reason::LeaseNotFound { .. }), "{error}");
        }
        assert_eq!(client.lease_list().await.unwrap().len(), 0);
        client.delete("r/k").await.unwrap();
    }
    setup.stop().await;
}

/// Dropping `watch()` or `recv()` neither loses nor repeats an event.
#[tokio::test(flavor = "multi_thread")]
async fn cancelled_watch_calls_neither_lose_nor_repeat_an_event() {
    const CHANGES: usize = 200;
    let setup = Setup::start().await;
    for client in &setup.clients {
        let range = || KeyRange::prefix("n/");
        client.put("n/first", "0").await.unwrap();
        let mut watch = at_each_point(|_| client.watch(range()).with_existing()).await.unwrap();
        let writer = client.clone();
        let writes = tokio::spawn(async move {
            for number in 0..CHANGES {
                writer.put(format!("n/{number}"), "1").await.unwrap();
            }
        });
        let mut seen = Vec::new();
        let all = async {
            for point in 0.. {
                if let Some(changes) = until_point(watch.recv(), point % 3).await {
                    let keys = changes.unwrap().events;
                    seen.extend(keys.iter().map(|event: &Event| event.key().clone()));
                }
                if seen.len() > CHANGES {
                    return;
                }
                tokio::task::yield_now().await;
            }
        };
        timeout(PATIENCE, all).await.expect("events are missing");
        writes.await.unwrap();
        let numbers = (0..CHANGES).map(|number| format!("n/{number}"));
        assert_eq!(seen, ["n/first".to_owned()].into_iter().chain(numbers).collect::<Vec<_>>());
        check_never_completes(|| async { client.watch("n/none").await.unwrap().recv().await })
            .await;
        client.delete(range()).await.unwrap();
    }
    setup.stop().await;
}

/// Dropping `changed()` of a mirror or configuration does not lose a change.
#[tokio::test(flavor = "multi_thread")]
async fn dropping_the_changed_future_of_a_mirror_or_config_loses_no_change() {
    let setup = Setup::start().await;
    for client in &setup.clients {
        client.put("c/0", "1").await.unwrap();
        let mut mirror = at_each_point(|_| client.mirror::<u64>("c/")).await.unwrap();
        let mut config = at_each_point(|_| client.config("c/0", 7u64)).await.unwrap();
        assert_eq!((mirror.snapshot().len(), *config.get()), (1, 1));
        at_each_point(|_| config.set(&8)).await.unwrap();
        let revision = client.get("c/0").await.unwrap().unwrap().mod_revision;
        assert!(!at_each_point(|_| config.set_if(&9, revision.next())).await.unwrap());
        for value in 100..120 {
            config.set(&value).await.unwrap();
            eventually("the configuration has changed", async || {
                let _ = until_point(config.changed(), value as usize % 3).await;
                *config.get() == value
            })
            .await;
            eventually("the mirror has changed", async || {
                let _ = until_point(mirror.changed(), value as usize % 3).await;
                mirror.get("0").unwrap().as_deref() == Some(&value)
            })
            .await;
        }
        client.delete("c/0").await.unwrap();
    }
    setup.stop().await;
}

/// A dropped `lock()` or `campaign()` leaves the queue. So does a lock or leadership that is dropped without
/// `release()` or `resign()`.
#[tokio::test(flavor = "multi_thread")]
async fn cancelled_lock_and_campaign_calls_remove_their_keys_from_the_wait_queue() {
    let setup = Setup::start().await;
    for client in &setup.clients {
        let session = client.session(TTL).await.unwrap();
        let election = session.election("free");
        drop(at_each_point(|_| session.lock("free")).await.unwrap());
        drop(at_each_point(|_| session.try_lock("free")).await.unwrap());
        drop(at_each_point(|_| election.campaign("me")).await.unwrap());
        at_each_point(|_| election.run_as_leader("me", async |_| Ok(()))).await.unwrap();
        at_each_point(|_| session.register("free", &"here")).await.unwrap().leave().await.unwrap();
        until_empty(client, "quorate/").await;

        let (held, election) = (session.lock("held").await.unwrap(), session.election("held"));
        let leadership = election.campaign("the first").await.unwrap();
        check_never_completes(|| session.lock("held")).await;
        check_never_completes(|| election.campaign("me")).await;
        check_never_completes(|| election.run_as_leader("me", async |_| Ok(()))).await;
        check_never_completes(|| held.lost()).await;
        check_never_completes(|| leadership.run(std::future::pending::<()>())).await;
        check_never_completes(|| session.lost()).await;
        assert!(at_each_point(|_| session.try_lock("held")).await.unwrap().is_none());
        let leader = at_each_point(|_| election.leader()).await.unwrap().unwrap();
        assert_eq!(leader.token, leadership.token());
        let mut leaders = at_each_point(|_| election.observe()).await.unwrap();
        assert_eq!(leaders.next().await.unwrap().unwrap(), Some(leader));
        at_each_point(|_| leadership.proclaim("the same")).await.unwrap();
        let next = async {
            for point in 0.. {
                match until_point(leaders.next(), point % 3).await {
                    Some(leader) => return leader.unwrap().unwrap().unwrap().name,
                    None => tokio::task::yield_now().await,
                }
            }
            unreachable!()
        };
        assert_eq!(
            timeout(PATIENCE, next).await.expect("the observer does not see the new name"),
            "the same"
        );
        held.release().await.unwrap();
        leadership.resign().await.unwrap();
        until_empty(client, "quorate/").await;
    }
    setup.stop().await;
}

/// `release`, `resign`, `leave` and `close` complete in the background if their futures are dropped.
#[tokio::test(flavor = "multi_thread")]
async fn cancelled_release_and_close_calls_complete_in_the_background() {
    const SHORT: Duration = Duration::from_secs(2);
    let setup = Setup::start().await;
    for client in &setup.clients {
        // The dropped calls leave leases behind, which expire because no client renews them.
        drop(at_each_point(|_| client.session(SHORT)).await);
        let session = client.session(TTL).await.unwrap();
        for point in 1.. {
            let lock = session.lock("l").await.unwrap();
            let leadership = session.election("e").campaign("me").await.unwrap();
            let registration = session.register("s", &1).await.unwrap();
            let _ = until_point(registration.update(&2), point).await;
            let ended = [
                until_point(lock.release(), point).await.is_some(),
                until_point(leadership.resign(), point).await.is_some(),
                until_point(registration.leave(), point).await.is_some(),
            ];
            until_empty(client, "quorate/").await;
            let other = client.session(TTL).await.unwrap();
            let (lease, lock) = (other.lease_id(), other.lock("l").await.unwrap());
            let closed = until_point(other.close(), point).await;
            eventually("the lease of the closed session is revoked", async || {
                client.lease_time_to_live(lease).await.unwrap().is_none()
            })
            .await;
            drop(lock);
            if ended == [true; 3] && closed.is_some() {
                break;
            }
        }
        session.close().await.unwrap();
        eventually("the leases of dropped calls have expired", async || {
            client.lease_list().await.unwrap().is_empty()
        })
        .await;
    }
    setup.stop().await;
}

/// If the future of `Client::connect` is dropped, the client closes its connections.
#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_connect_call_closes_its_connections() {
    let setup = Setup::start().await;
    let address = setup.group.addresses[0].clone();
    let client = at_each_point(|_| Client::connect([address.clone()])).await.unwrap();
    client.put("k", "v").await.unwrap();
    drop(client);
    // A server that accepts connections and never replies.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = silent.local_addr().unwrap().to_string();
    check_never_completes(|| Client::connect([address.clone()])).await;
    let mut closed = 0;
    while let Ok(next) = timeout(Duration::from_millis(100), silent.accept()).await {
        let mut greeting = Vec::new();
        // The connection ends with a close or a reset.
        let end = timeout(PATIENCE, next.unwrap().0.read_to_end(&mut greeting)).await;
        let _ = end.expect("the client has left its connection open");
        closed += 1;
    }
    assert!(closed > 0, "the client has not tried to connect");
    setup.stop().await;
}

/// After a dropped start, backup or restore the directory can be used again.
#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_is_usable_after_a_cancelled_start_backup_or_restore() {
    let dir = tempfile::tempdir().unwrap();
    let (data, path) = (dir.path().join("data"), dir.path().join("backup"));
    let node = until_success(is_busy, || Node::builder(&data).heartbeat(HEARTBEAT).solo()).await;
    at_each_point(|_| node.ready()).await.unwrap();
    check_never_completes(|| node.failed()).await;
    let client = node.client();
    for number in 0..200 {
        client.put(format!("k{number:03}"), vec![7; 1000]).await.unwrap();
    }
    for point in 1.. {
        assert!(point < POINTS_MAX, "the backup waits more than {POINTS_MAX} times");
        let mut file = tokio::fs::File::create(&path).await.unwrap();
        let written = until_point(node.backup(&mut file), point).await;
        // Waits until the write that was in progress has reached the file.
        drop(file.into_std().await);
        match written {
            Some(written) => {
                written.unwrap();
                break;
            }
            // An incomplete backup is refused. It may also be complete, if the future was dropped just before it
            // returned.
            None => match Backup::inspect(&path).await {
                Ok(info) => assert_eq!(info.keys, 200),
                Err(error) => assert!(is_damaged(&error), "{error}"),
            },
        }
    }
    assert_eq!(at_each_point(|_| Backup::inspect(&path)).await.unwrap().keys, 200);
    node.shutdown().await.unwrap();

    let restored = dir.path().join("restored");
    let restore = async {
        let mut point = 1;
        loop {
            match until_point(Backup::restore(&path, &restored), point).await {
                Some(Ok(_)) => break,
                // The restore that was dropped last has completed.
                Some(Err(error)) if matches!(error.reason(), Reason::FolderNotEmpty { .. }) => {
                    break;
                }
                Some(Err(error)) => assert!(is_busy(&error), "{error}"),
                None => point += 1,
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, restore).await.expect("the directory stays open");
    let node =
        until_success(is_busy, || Node::builder(&restored).heartbeat(HEARTBEAT).solo()).await;
    assert_eq!(node.client().range(..).count_only().await.unwrap().count, 200);
    // Dropping the future of `shutdown` has the effect of dropping the node.
    let _ = until_point(node.shutdown(), 1).await;
    let node =
        until_success(is_busy, || Node::builder(&restored).heartbeat(HEARTBEAT).solo()).await;
    node.shutdown().await.unwrap();
}

/// Joining, promoting, replacing and removing a member each happen once, no matter how often the call was dropped
/// before.
#[tokio::test(flavor = "multi_thread")]
async fn membership_changes_that_are_cancelled_and_retried_take_effect_once() {
    let (dir, seeds) = (tempfile::tempdir().unwrap(), addresses(2));
    let seed = seeds[0].clone();
    let founder = || Node::builder(dir.path().join("founder")).heartbeat(HEARTBEAT).listen(&seed);
    founder().form([&seed]).await.unwrap().shutdown().await.unwrap();
    let founder = founder().join(&seeds).await.unwrap();
    let clients = [founder.client(), Client::connect([&seed]).await.unwrap()];
    let join = async |name: String| {
        let (data, address) = (dir.path().join(name), addresses(1).remove(0));
        let builder = || Node::builder(&data).heartbeat(HEARTBEAT).listen(&address);
        let node = until_success(is_busy, || builder().join([&seed])).await;
        node.ready().await.unwrap();
        node
    };
    for (turn, client) in clients.iter().enumerate() {
        let first = join(format!("first {turn}")).await;
        let members = client.members().await.unwrap();
        assert_eq!(members.len(), 2, "the repeated joins have added several members: {members:?}");
        until_success(is_changing, || client.promote_member(first.id())).await;
        let second = join(format!("second {turn}")).await;
        until_success(is_changing, || client.replace_member(first.id()).with(second.id())).await;
        timeout(PATIENCE, first.failed()).await.expect("the replaced member does not fail");
        let members = client.members().await.unwrap();
        assert!(members.len() == 2 && members.iter().all(|it| it.is_voter), "{members:?}");
        assert!(members.iter().any(|it| it.id == second.id()), "{members:?}");
        until_success(is_changing, || client.remove_member(second.id())).await;
        timeout(PATIENCE, second.failed()).await.expect("the removed member does not fail");
        assert_eq!(client.members().await.unwrap().len(), 1);
        client.put("k", "v").await.unwrap();
    }
    founder.shutdown().await.unwrap();
}

/// Founders whose `form` is dropped and repeated still found exactly one group.
#[tokio::test(flavor = "multi_thread")]
async fn cancelling_and_retrying_the_formation_of_a_group_creates_exactly_one_group() {
    let (dir, addresses) = (tempfile::tempdir().unwrap(), addresses(3));
    let form = async |founder: usize| {
        let data = dir.path().join(founder.to_string());
        let builder = || Node::builder(&data).heartbeat(HEARTBEAT).listen(&addresses[founder]);
        until_success(is_busy, || builder().form(addresses.clone())).await
    };
    let nodes = join3(form(0), form(1), form(2)).await;
    let nodes = [nodes.0, nodes.1, nodes.2];
    for node in &nodes {
        node.ready().await.unwrap();
        assert_eq!(node.status().group, nodes[0].status().group);
        node.client().put("k", "v").await.unwrap();
    }
    let members = nodes[0].client().members().await.unwrap();
    assert!(members.len() == 3 && members.iter().all(|it| it.is_voter), "{members:?}");
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

/// Starts a future again and again, drops each one at its next point, and retries while an earlier call still blocks
/// it.
async fn until_success<T, F: IntoFuture<Output = quorate::Result<T>>>(
    is_expected: fn(&Error) -> bool,
    mut begin: impl FnMut() -> F,
) -> T {
    let done = async {
        let mut point = 1;
        loop {
            match until_point(begin().into_future(), point).await {
                Some(Ok(done)) => return done,
                Some(Err(error)) => assert!(is_expected(&error), "{error}"),
                None => point += 1,
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, done).await.expect("the call never succeeds")
}

fn is_changing(error: &Error) -> bool {
    matches!(error.reason(), Reason::MembersAreChanging)
}

fn is_damaged(error: &Error) -> bool {
    matches!(error.reason(), Reason::BackupDamaged { .. })
}

fn is_busy(error: &Error) -> bool {
    matches!(error.reason(), Reason::AlreadyOpen { .. })
}

/// Concurrent writes share a call. That call must not keep a dropped write until there is a leader again, and must not
/// cost the other writes their own deadlines and errors.
#[tokio::test(flavor = "multi_thread")]
async fn batched_writes_cancelled_while_there_is_no_leader_are_never_applied() {
    let mut group = Nodes::start(3).await;
    let alone = (group.leader().await + 1) % 3;
    let client = group.client(alone);
    client.put("registered", "v").await.unwrap();
    let others = [(alone + 1) % 3, (alone + 2) % 3];
    others.into_iter().for_each(|node| group.drop_node(node));
    eventually("no leader is known", async || client.status().await.unwrap().leader.is_none())
        .await;

    let put = |key: String, time| client.put(key, "v").timeout(time).into_future();
    let kept = try_join_all((0..4).map(|n| put(format!("kept/{n}"), PATIENCE)));
    let dropped = try_join_all((0..4).map(|n| put(format!("dropped/{n}"), PATIENCE)));
    let outage = async {
        let late = put("late".to_owned(), Duration::from_millis(1100));
        let (late, dropped) = join(late, timeout(Duration::from_millis(200), dropped)).await;
        let late = late.unwrap_err();
        assert!(*late.reason() == Reason::NoLeader && !late.may_have_applied(), "{late}");
        assert!(dropped.is_err());
        for node in others {
            group.restart(node).await;
        }
    };
    join(kept, outage).await.0.unwrap();
    let keys = client.range(..).keys_only().await.unwrap().entries;
    let keys: Vec<_> = keys.iter().map(|kv| String::from_utf8_lossy(&kv.key)).collect();
    assert_eq!(keys, ["kept/0", "kept/1", "kept/2", "kept/3", "registered"]);
    drop(client);
    group.shutdown().await;
}
