//! A database that answers late is used, and one that never answers is given up.

use crate::acknowledged::stored_group;
use crate::{create, read};
use quorate::admin::StoredGroup;
use quorate::anchor::AnchorSlot::{Backup, Record};
use quorate::{Autopilot, Node};
use quorate_anchors::open;
use quorate_test_kit::{Postgres, SECRET, free_address, needs};
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;
use tokio::time::timeout;

/// Delays each request, as a pooler does whose connections are all in use.
pub(crate) struct SlowProxy {
    pub(crate) url: String,
    connections: Arc<AtomicUsize>,
}

impl SlowProxy {
    pub(crate) fn new(server: &Postgres, delay: Duration) -> Self {
        Self::with_link(server, delay, Duration::ZERO)
    }

    /// Each byte of a request or an answer also takes the time `per_byte`.
    fn with_link(server: &Postgres, delay: Duration, per_byte: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("postgres://postgres@{}", listener.local_addr().unwrap());
        let connections = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&connections);
        let port = server.port();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                counter.fetch_add(1, Ordering::SeqCst);
                thread::spawn(move || relay(client, port, delay, per_byte));
            }
        });
        Self { url, connections }
    }
}

fn relay(client: TcpStream, port: u16, delay: Duration, per_byte: Duration) -> io::Result<()> {
    let server = TcpStream::connect(("127.0.0.1", port))?;
    let answers = server.try_clone()?;
    let receiver = client.try_clone()?;
    thread::spawn(move || forward(&answers, &receiver, Duration::ZERO, per_byte));
    forward(&client, &server, delay, per_byte)?;
    server.shutdown(Shutdown::Both)
}

#[allow(clippy::disallowed_methods, reason = "the delay is the fault that is tested")]
fn forward(
    mut from: &TcpStream,
    mut to: &TcpStream,
    delay: Duration,
    per_byte: Duration,
) -> io::Result<()> {
    let mut bytes = vec![0; 1 << 16];
    while let Ok(length @ 1..) = from.read(&mut bytes) {
        thread::sleep(delay + per_byte * length as u32);
        to.write_all(&bytes[..length])?;
    }
    Ok(())
}

#[needs(postgres)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn on_a_slow_link_small_writes_go_on_while_a_large_state_is_saved_and_it_can_be_read() {
    let mut server = Postgres::new().await;
    stored_group(&server.url()).end_wait().await.unwrap();
    // The state takes 7.6 s at these 8 Mbit/s, and the limit of a small call is 5 s.
    let proxy = SlowProxy::with_link(&server, Duration::ZERO, Duration::from_micros(1));
    let anchor = Autopilot::anchor(open(&proxy.url, "billing").unwrap()).anchor_key(SECRET);
    let node = Node::builder(server.dir().join("replica")).listen(&*free_address());
    let replica = node.group_name("billing").autopilot(anchor).await.unwrap();
    let client = replica.client();
    let changes = "SELECT sum(length(content)) FROM quorate_anchor WHERE slot ^@ 'change'";
    let bytes_of_changes = || server.value(changes).parse::<usize>().unwrap_or(0);
    // A rewrite begins at eight such changes. The leader's first whole save may take in a put,
    // which then leaves no change.
    for number in 0.. {
        if bytes_of_changes() >= 8 * 950_000 {
            break;
        }
        assert!(number < 16, "the puts are not saved as changes");
        let put = client.put(format!("large/{}", number % 8), vec![7; 950_000]);
        put.timeout(Duration::from_secs(60)).await.unwrap();
    }
    let mut small = 0;
    while bytes_of_changes() >= 1_000_000 {
        small += 1;
        client.put(format!("small/{small}"), "").timeout(Duration::from_secs(5)).await.unwrap();
        assert!(small < 1000, "the saved state is not rewritten");
    }
    assert!(small > 3, "only {small} writes were saved beside the whole state");
    drop(replica);

    let stored = stored_group(&proxy.url).timeout(Duration::from_secs(5));
    let contents = stored.contents().await.unwrap();
    assert!(contents.has_all_writes());
    assert_eq!(contents.backup.unwrap().keys, 8 + small);
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_replica_starts_and_saves_although_its_first_call_outlasts_the_limit_of_a_step() {
    let mut server = Postgres::new().await;
    stored_group(&server.url()).end_wait().await.unwrap();
    // The first read takes seven round trips, and the limit is 5 s.
    let proxy = SlowProxy::new(&server, Duration::from_secs(1));
    let anchor = Autopilot::anchor(open(&proxy.url, "billing").unwrap()).anchor_key(SECRET);
    let node = Node::builder(server.dir().join("replica")).listen(&*free_address());
    let replica = node.group_name("billing").autopilot(anchor).await.unwrap();
    let client = replica.client();
    let minute = Duration::from_secs(60);
    client.put("key", "").timeout(minute).await.unwrap();
    drop(replica);
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn calls_that_keep_overlapping_open_only_two_connections() {
    let mut server = Postgres::new().await;
    let proxy = SlowProxy::new(&server, Duration::ZERO);
    let anchor = open(&proxy.url, "billing").unwrap();
    for _ in 0..5 {
        tokio::try_join!(anchor.read(Record), anchor.read(Backup)).unwrap();
    }
    assert_eq!(proxy.connections.load(Ordering::SeqCst), 2);
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn slow_statements_of_other_replicas_do_not_count_as_a_stall() {
    let mut server = Postgres::new().await;
    create(&server.url(), "record").await.unwrap();
    let server_url = server.url();
    let shared = Arc::new(server);
    let others = [Arc::clone(&shared), Arc::clone(&shared)].map(|server| {
        thread::spawn(move || server.execute("/* quorate billing */ SELECT pg_sleep(2)"))
    });
    while !others.iter().all(thread::JoinHandle::is_finished) {
        read(&server_url).await.unwrap();
    }
    for other in others {
        other.join().unwrap();
    }
    server = Arc::into_inner(shared).unwrap();
    server.stop().await;
}

#[tokio::test]
async fn a_server_that_never_answers_is_given_up_after_one_step() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("postgres://postgres@{}", silent.local_addr().unwrap());
    let step = Duration::from_secs(3);
    let group = StoredGroup::new(open(&url, "billing").unwrap(), "billing").timeout(step);
    // A timer in the adapter would keep the call alive for twelve steps.
    let error = timeout(step * 11, group.record()).await.unwrap().unwrap_err();
    assert!(error.to_string().contains("timed out"), "{error}");
}
