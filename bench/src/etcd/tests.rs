//! Tests all operations of the adapter with a real etcd.
//!
//! Each test starts a member in a temporary directory. `server::find` says which etcd that is.

use super::server::{self, Start, Status};
use super::{Etcd, Session, Watch};
use crate::store::{Change, Fresh, Held, Session as _, Store, Watch as _};
use bytes::Bytes;
use futures::future::{FutureExt, join_all, try_join_all};
use quorate_test_kit::{ChildProcess, needs};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::{sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(20);
const TTL: Duration = Duration::from_secs(5);

/// A group with one member. Dropping it ends the process.
struct Member {
    process: ChildProcess,
    binary: PathBuf,
    dir: TempDir,
    ports: [u16; 2],
    endpoint: String,
}

impl Member {
    async fn start() -> Self {
        let binary = server::find().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let ports = free_ports();
        let process = spawn(&binary, dir.path(), ports);
        let endpoint = format!("127.0.0.1:{}", ports[1]);
        let member = Self { process, binary, dir, ports, endpoint };
        let status = timeout(PATIENCE, member.led()).await.expect("a leader");
        assert!(status.is_leader);
        assert!(
            server::version(&member.binary).unwrap().starts_with(|it: char| it.is_ascii_digit())
        );
        member
    }

    fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    async fn restart(&mut self) {
        self.process = spawn(&self.binary, self.dir.path(), self.ports);
        timeout(PATIENCE, self.led()).await.expect("a leader");
    }

    async fn led(&self) -> Status {
        loop {
            match server::status(&self.endpoint).await {
                Ok(status) if status.has_leader => return status,
                Ok(_) | Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    }

    async fn connect(&self) -> Etcd {
        Etcd::connect(&self.endpoint).await.unwrap()
    }
}

fn spawn(binary: &Path, dir: &Path, [peer, client]: [u16; 2]) -> ChildProcess {
    let start = Start {
        index: 0,
        dir,
        peer_ports: &[peer],
        client_ports: &[client],
        heartbeat_ms: 100,
        election_ms: 1000,
        history: None,
        joins: false,
    };
    ChildProcess::with_log(&mut server::command(binary, &start).unwrap(), &dir.join("etcd.log"))
}

/// A port for other members, which is not used, and one for clients.
fn free_ports() -> [u16; 2] {
    [(); 2].map(|()| quorate_test_kit::free_port())
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Waits for `count` changes, in batches of any size.
async fn changes(watch: &mut Watch, count: usize) -> Vec<Change> {
    let mut seen = Vec::new();
    while seen.len() < count {
        seen.extend(timeout(PATIENCE, watch.next()).await.expect("changes").unwrap());
    }
    assert_eq!(seen.len(), count);
    seen
}

#[needs(etcd)]
#[tokio::test]
async fn keys_are_put_and_read() {
    let member = Member::start().await;
    let etcd = member.connect().await;
    let value = Bytes::from(vec![7; 256]);
    etcd.put(&bytes("a/1"), &value).await.unwrap();
    for fresh in [Fresh::Linearizable, Fresh::Serializable] {
        assert_eq!(etcd.get(&bytes("a/1"), fresh).await.unwrap(), 256);
        assert!(etcd.get(&bytes("a/2"), fresh).await.is_err());
    }

    let puts = [&bytes("a/2"), &bytes("a/3")];
    etcd.txn(&bytes("a/1"), puts, &value).await.unwrap();
    assert!(etcd.txn(&bytes("nothing"), puts, &value).await.is_err());
    assert_eq!(etcd.count(&bytes("a/")).await.unwrap(), 3);

    etcd.put(&bytes("a0"), &value).await.unwrap();
    assert_eq!(etcd.range(&bytes("a/")).await.unwrap(), 3);
}

#[needs(etcd)]
#[tokio::test]
async fn a_range_returns_ten_thousand_keys_in_one_reply() {
    let member = Member::start().await;
    let etcd = member.connect().await;
    let value = Bytes::from(vec![7; 512]);
    for hundred in 0..100 {
        let key = |each| bytes(&format!("many/{hundred:02}{each:02}"));
        etcd.put_all((0..100).map(|each| (key(each), value.clone())).collect()).await.unwrap();
    }
    assert_eq!(etcd.count(&bytes("many/")).await.unwrap(), 10_000);
    assert_eq!(etcd.range(&bytes("many/")).await.unwrap(), 10_000);
}

#[needs(etcd)]
#[tokio::test]
async fn watches_deliver_all_matching_changes_after_their_creation() {
    let member = Member::start().await;
    let etcd = member.connect().await;
    let prefixes = (0..50).map(|each| bytes(&format!("w/{each:02}/"))).collect::<Vec<_>>();
    let watches = prefixes.iter().map(|prefix| etcd.watch(prefix));
    let mut watches = try_join_all(watches).await.unwrap();
    let mut all = etcd.watch(&bytes("w/")).await.unwrap();

    let key = |prefix: &Bytes| [prefix, &b"key"[..]].concat().into();
    let lease = etcd.grant(TTL).await.unwrap();
    etcd.put_leased(&key(&prefixes[0]), &prefixes[0], lease).await.unwrap();
    for prefix in &prefixes[1..] {
        etcd.put(&key(prefix), prefix).await.unwrap();
    }
    etcd.revoke(lease).await.unwrap();
    for (watch, prefix) in watches.iter_mut().zip(&prefixes).skip(1) {
        let seen = changes(watch, 1).await;
        assert_eq!((&seen[0].key, seen[0].value.as_ref()), (&key(prefix), Some(prefix)));
    }
    let seen = changes(&mut watches[0], 2).await;
    assert_eq!(seen[0].value.as_ref(), Some(&prefixes[0]));
    assert_eq!((&seen[1].key, &seen[1].value), (&key(&prefixes[0]), &None));
    assert_eq!(changes(&mut all, 51).await.last().unwrap().value, None);
}

#[needs(etcd)]
#[tokio::test]
async fn dropping_a_watch_does_not_affect_others() {
    let member = Member::start().await;
    let etcd = member.connect().await;
    let prefix = bytes("w/");
    let dropped = etcd.watch(&prefix).await.unwrap();
    let mut kept = etcd.watch(&prefix).await.unwrap();
    // A watch that is dropped before etcd's reply leaves its entry in the queue.
    assert!(etcd.watch(&prefix).now_or_never().is_none());
    drop(dropped);
    let mut later = etcd.watch(&prefix).await.unwrap();
    drop(etcd);

    let other = member.connect().await;
    other.put(&bytes("w/1"), &prefix).await.unwrap();
    assert_eq!(changes(&mut kept, 1).await[0].key, bytes("w/1"));
    assert_eq!(changes(&mut later, 1).await[0].key, bytes("w/1"));
    timeout(PATIENCE, async {
        // Two of the four watches are cancelled, which the metrics of etcd confirm.
        while watchers(&member).await != 2 {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await
    .expect("two watches");
}

/// The number of watches, from the metrics that the member serves over HTTP.
async fn watchers(member: &Member) -> u64 {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut stream = tokio::net::TcpStream::connect(&member.endpoint).await.unwrap();
    let request = b"GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n";
    stream.write_all(request).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    let name = "etcd_debugging_mvcc_watcher_total ";
    text.lines().find_map(|line| line.strip_prefix(name)).unwrap().parse().unwrap()
}

#[needs(etcd)]
#[tokio::test]
async fn watches_and_renewals_fail_with_their_member_and_work_after_its_restart() {
    let mut member = Member::start().await;
    let etcd = member.connect().await;
    let mut watch = etcd.watch(&bytes("w/")).await.unwrap();
    let lease = etcd.grant(TTL).await.unwrap();
    etcd.keep_alive(lease).await.unwrap();

    member.kill();
    assert!(timeout(PATIENCE, watch.next()).await.expect("an end").is_err());
    assert!(timeout(PATIENCE, etcd.keep_alive(lease)).await.expect("an end").is_err());

    member.restart().await;
    etcd.keep_alive(lease).await.unwrap();
    let mut watch = etcd.watch(&bytes("w/")).await.unwrap();
    etcd.put(&bytes("w/1"), &bytes("v")).await.unwrap();
    assert_eq!(changes(&mut watch, 1).await[0].key, bytes("w/1"));
}

#[needs(etcd)]
#[tokio::test]
async fn leases_are_granted_renewed_and_revoked() {
    let member = Member::start().await;
    let etcd = member.connect().await;
    let leases = try_join_all((0..50).map(|_| etcd.grant(TTL))).await.unwrap();
    for lease in &leases {
        etcd.put_leased(&bytes(&format!("l/{lease}")), &bytes("v"), *lease).await.unwrap();
    }
    let (gone, kept) = leases.split_first().unwrap();
    etcd.revoke(*gone).await.unwrap();
    assert_eq!(etcd.count(&bytes("l/")).await.unwrap(), 49);

    // Each lease is renewed twice at the same time, among them a revoked one. Each caller must get its own reply.
    let twice = || [*gone].into_iter().chain(kept.iter().copied());
    let answers = join_all(twice().chain(twice()).map(|lease| etcd.keep_alive(lease))).await;
    for (answer, lease) in answers.iter().zip(twice().chain(twice())) {
        assert_eq!(answer.is_ok(), lease != *gone);
    }
    // A caller that stops waiting leaves its entry in the queue.
    assert!(etcd.keep_alive(*gone).now_or_never().is_none());
    etcd.keep_alive(kept[0]).await.unwrap();
}

#[needs(etcd)]
#[tokio::test]
async fn a_session_outlives_its_ttl_until_it_is_closed_or_dropped() {
    let member = Member::start().await;
    let etcd = member.connect().await;
    // The shortest TTL that etcd grants with its default election timeout.
    let ttl = Duration::from_secs(2);
    let [closed, dropped] = [etcd.session(ttl).await.unwrap(), etcd.session(ttl).await.unwrap()];
    for (session, name) in [(&closed, "s/closed"), (&dropped, "s/dropped")] {
        etcd.put_leased(&bytes(name), &bytes("v"), session.lease).await.unwrap();
    }
    sleep(ttl * 3).await;
    assert_eq!(etcd.count(&bytes("s/")).await.unwrap(), 2);

    closed.close().await.unwrap();
    assert_eq!(etcd.count(&bytes("s/")).await.unwrap(), 1);
    drop(dropped);
    timeout(PATIENCE, async {
        while etcd.count(&bytes("s/")).await.unwrap() > 0 {
            sleep(Duration::from_millis(100)).await;
        }
    })
    .await
    .expect("the lease does not expire");
}

#[needs(etcd)]
#[tokio::test]
async fn a_lock_has_one_holder_and_passes_to_the_next() {
    let member = Member::start().await;
    let etcd = member.connect().await;
    let [first, second] = sessions(&etcd).await;
    let held = first.lock("lock").await.unwrap();
    // Other calls continue on a connection on which a lock request waits.
    let waits = async { second.lock("lock").await.unwrap() };
    let mut waits = std::pin::pin!(waits);
    assert!(timeout(Duration::from_millis(300), &mut waits).await.is_err());
    etcd.put(&bytes("meanwhile"), &bytes("v")).await.unwrap();
    let (released, held) = tokio::join!(held.release(), timeout(PATIENCE, waits));
    released.unwrap();
    held.expect("the lock").release().await.unwrap();
    assert_eq!(etcd.count(&bytes("lock/")).await.unwrap(), 0);
}

#[needs(etcd)]
#[tokio::test]
async fn an_election_has_one_leader_and_passes_to_the_next() {
    let member = Member::start().await;
    let etcd = member.connect().await;
    let [first, second] = sessions(&etcd).await;
    let lead = first.campaign("lead", "first").await.unwrap();
    let waits = async { second.campaign("lead", "second").await.unwrap() };
    let mut waits = std::pin::pin!(waits);
    assert!(timeout(Duration::from_millis(300), &mut waits).await.is_err());
    // The leadership also passes on when its session ends without a resignation.
    let (closed, next) = tokio::join!(first.close(), timeout(PATIENCE, &mut waits));
    closed.unwrap();
    next.expect("the lead").release().await.unwrap();
    assert_eq!(etcd.count(&bytes("lead/")).await.unwrap(), 0);
    lead.release().await.unwrap_or_else(|why| eprintln!("a lead that has passed on: {why}"));
}

async fn sessions(etcd: &Etcd) -> [Session; 2] {
    [etcd.session(TTL).await.unwrap(), etcd.session(TTL).await.unwrap()]
}
