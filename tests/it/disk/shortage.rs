//! The process of a member runs out of file descriptors or threads. The member goes on, or waits until it has them.

use crate::bad_input::builder;
use crate::kit::alone::is_alone;
use crate::kit::os::{forbid_new_threads, limit_open_files};
use crate::kit::process::Group;
use crate::kit::{PATIENCE, addresses, wait_for};
use quorate::{Client, Error, ErrorKind, KeyRange, Node, Problem};
use std::fmt::Debug;
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use tracing::field::Field;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

/// A limit of open files that is enough for each test.
const ENOUGH: u64 = 1024;

/// The messages of the warnings and errors of this process.
#[derive(Clone, Default)]
struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    fn record() -> Self {
        let warnings = Self::default();
        let only = tracing_subscriber::filter::LevelFilter::WARN;
        let subscriber = tracing_subscriber::registry().with(only).with(warnings.clone());
        tracing::subscriber::set_global_default(subscriber).unwrap();
        warnings
    }

    fn count(&self, text: &str) -> usize {
        self.0.lock().unwrap().iter().filter(|message| message.contains(text)).count()
    }

    async fn wait_for(&self, text: &str, count: usize) {
        let logged = async {
            while self.count(text) < count {
                sleep(Duration::from_millis(5)).await;
            }
        };
        timeout(PATIENCE, logged).await.unwrap_or_else(|_| panic!("not logged: {text}"));
    }
}

impl<S: tracing::Subscriber> Layer<S> for Warnings {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        event.record(&mut |field: &Field, value: &dyn Debug| {
            if field.name() == "message" {
                self.0.lock().unwrap().push(format!("{value:?}"));
            }
        });
    }
}

const WAITS: &str = "the member waits for a file descriptor";

/// Three members whose logs have small files, and are purged often.
fn three_processes() -> Group {
    let mut group = Group::new(3);
    group.snapshot_every = 20;
    (0..3).for_each(|member| group.spawn(member));
    wait_for("all are ready", || (0..3).all(|member| group.is_ready(member)).then_some(()));
    group
}

/// Returns when the member has carried out the order.
fn order(group: &mut Group, member: usize, what: &str) {
    group.tell(member, what);
    group.status(member);
}

fn lead(group: &mut Group, member: usize) {
    wait_for("the member leads", || {
        group.tell(member, "lead");
        group.status(member).is_leader.then_some(())
    });
}

/// Writes enough for several files of the log, and for several purges.
async fn write_much(client: &Client) {
    for key in 0..80 {
        client.put(format!("k{key}"), vec![7; 2000]).timeout(PATIENCE).await.unwrap();
    }
}

#[track_caller]
fn check_turned_away(error: &Error) {
    assert!(error.is_retryable(), "{error}");
    assert!(error.to_string().contains("limit of connections"), "{error}");
}

async fn connect_briefly(address: &str) -> Result<Client, Error> {
    Client::builder().endpoints([address]).timeout(Duration::from_secs(2)).connect().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn near_its_open_file_limit_a_member_refuses_new_clients_but_accepts_peers() {
    let mut group = three_processes();
    order(&mut group, 0, "limit 128");
    let mut clients = Vec::new();
    let error = loop {
        match connect_briefly(&group.addresses[0]).await {
            Ok(client) => clients.push(client),
            Err(error) => break error,
        }
    };
    check_turned_away(&error);
    assert!((32..96).contains(&clients.len()), "{} clients", clients.len());
    let elsewhere = Client::connect(&group.addresses).await.unwrap();
    elsewhere.put("through", "another member").await.unwrap();

    // The member under the limit has to send a snapshot to this one, over new connections.
    group.shutdown(1);
    lead(&mut group, 0);
    write_much(&clients[0]).await;
    group.spawn(1);
    wait_for("it is ready", || group.is_ready(1).then_some(()));
    group.settle();

    drop(clients);
    let later = Client::connect([&group.addresses[0]]).await.unwrap();
    assert!(later.get("k79").await.unwrap().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_follower_out_of_file_descriptors_refuses_clients_and_installs_its_snapshot_later() {
    let mut group = three_processes();
    lead(&mut group, 0);
    let client = Client::connect([&group.addresses[0]]).await.unwrap();
    let data = group.data(2);
    // Without descriptors the follower would wait at the entry that raises the level, which needs a new file.
    wait_for("the format level has risen", || {
        let mut heads =
            ["2", "3"].iter().map(|it| fs::read(data.join(format!("raft/log-0000000{it}"))));
        heads
            .any(|head| head.is_ok_and(|bytes| bytes.get(5) == Some(&NEWEST_LOG_FORMAT)))
            .then_some(())
    });
    let changed = || fs::metadata(&data).unwrap().modified().unwrap();
    let before = changed();
    order(&mut group, 2, "take-descriptors");
    check_turned_away(&connect_briefly(&group.addresses[2]).await.unwrap_err());

    // A leader keeps the entries that it is sending, and the follower would find them in its socket. So another member
    // leads during the writes. Member 0 purges its log meanwhile, and then has to send a snapshot.
    group.stop(2);
    lead(&mut group, 1);
    write_much(&client).await;
    lead(&mut group, 0);
    group.resume(2);
    wait_for("the follower has tried to create a state", || (changed() > before).then_some(()));
    wait_for("it has removed that state", || (states(&data) == 1).then_some(()));

    order(&mut group, 2, "free-descriptors");
    // A new leader sends the snapshot at once. The old one would pause for ten seconds.
    lead(&mut group, 1);
    group.settle();
    group.shutdown(2);
}

/// The sixth byte of a log file of a group at the newest level.
const NEWEST_LOG_FORMAT: u8 = 8;

fn states(data: &Path) -> usize {
    let names = fs::read_dir(data).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().starts_with("state-")).count()
}

/// Writes large values until one of the writes waits for a descriptor. Returns the number of acknowledged ones.
async fn write_until_it_waits(node: &Node, warnings: &Warnings) -> usize {
    let (client, mut written) = (node.client(), 0);
    let writes = async {
        loop {
            client.put("large", vec![7; 1_000_000]).timeout(PATIENCE).await.unwrap();
            written += 1;
        }
    };
    tokio::select! {
        () = writes => {}
        () = warnings.wait_for(WAITS, warnings.count(WAITS) + 1) => {}
    }
    written
}

#[tokio::test]
async fn without_descriptors_writes_go_on_until_the_log_file_is_full_and_then_wait() {
    if !is_alone(
        "disk::shortage::without_descriptors_writes_go_on_until_the_log_file_is_full_and_then_wait",
    ) {
        return;
    }
    let (warnings, dir) = (Warnings::record(), tempfile::tempdir().unwrap());
    let start = || builder(dir.path()).snapshot_every(20).solo();
    let node = start().await.unwrap();
    let client = node.client();
    write_much(&client).await;

    limit_open_files(0);
    write_much(&client).await;
    assert_eq!(node.backup(&mut Vec::new()).await.unwrap().keys, 80);
    assert!(node.status().bytes_on_disk > 0);
    assert_eq!(warnings.count("the log cannot open a new file"), 1);
    let first = write_until_it_waits(&node, &warnings).await;
    assert!(first > 50, "{first} writes");
    let health = node.health();
    assert!(matches!(health.problems[..], [Problem::DiskStalled { .. }]), "{health:?}");

    limit_open_files(ENOUGH);
    client.put("after", "the shortage").timeout(PATIENCE).await.unwrap();
    assert_eq!(warnings.count("the node has failed"), 0);

    limit_open_files(0);
    let second = write_until_it_waits(&node, &warnings).await;
    node.shutdown().await.unwrap();
    limit_open_files(ENOUGH);
    let node = start().await.unwrap();
    // The first write that waited was carried out later, and the second one was given up.
    let large = node.client().get("large").await.unwrap().unwrap();
    assert_eq!(large.version as usize, first + 1 + second);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn the_installation_of_a_snapshot_waits_for_descriptors() {
    if !is_alone("disk::shortage::the_installation_of_a_snapshot_waits_for_descriptors") {
        return;
    }
    let (warnings, dir, at) = (Warnings::record(), tempfile::tempdir().unwrap(), addresses(2));
    let first = builder(&dir.path().join("a")).snapshot_every(20).snapshot_rate(1 << 20);
    let first = first.listen(&at[0]).form([&at[0]]).await.unwrap();
    // The snapshot of this state takes three seconds.
    for key in 0..80 {
        first.client().put(format!("k{key}"), vec![7; 40_000]).timeout(PATIENCE).await.unwrap();
    }
    let second = builder(&dir.path().join("b")).listen(&at[1]).join([&at[0]]).await.unwrap();
    let draft = dir.path().join("b/state-000002/data.mdb");
    let has_rows = || fs::metadata(&draft).is_ok_and(|file| file.len() > 100_000);
    wait_for("the snapshot arrives", || has_rows().then_some(()));
    limit_open_files(0);
    warnings.wait_for(WAITS, 1).await;

    limit_open_files(ENOUGH);
    second.ready().await.unwrap();
    assert_eq!(second.client().get("k0").await.unwrap().unwrap().value, vec![7; 40_000]);
    assert_eq!(warnings.count("the node has failed"), 0);
    for node in [second, first] {
        node.shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn without_new_threads_a_member_goes_on_and_a_start_or_a_lookup_fails_with_the_cause() {
    if !cfg!(target_os = "linux")
        || !is_alone(
            "disk::shortage::without_new_threads_a_member_goes_on_and_a_start_or_a_lookup_fails_with_the_cause",
        )
    {
        return;
    }
    crate::kit::os::give_up_root();
    let dir = tempfile::tempdir().unwrap();
    let node = builder(&dir.path().join("a")).listen("127.0.0.1:0").solo().await.unwrap();
    let address = node.local_address().unwrap();
    forbid_new_threads();

    let remote = Client::connect([address.to_string()]).await.unwrap();
    write_much(&remote).await;
    let reads = (0..8).map(|_| async {
        assert_eq!(node.backup(&mut Vec::new()).await.unwrap().keys, 80);
        remote.range(KeyRange::all()).await.unwrap();
    });
    futures::future::join_all(reads).await;

    let error = connect_briefly(&format!("localhost:{}", address.port())).await.unwrap_err();
    assert!(error.to_string().contains("no thread can be started"), "{error}");
    let error = builder(&dir.path().join("b")).solo().await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Storage, "{error}");
    assert!(error.to_string().contains("cannot start the node's threads"), "{error}");
    node.shutdown().await.unwrap();
}
