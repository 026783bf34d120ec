//! Under constant writes, no acknowledged one is lost, and no counter gives a number twice.

use crate::slow::SlowProxy;
use futures::TryStreamExt;
use futures::future::join_all;
use quorate::admin::StoredGroup;
use quorate::{Autopilot, Client, KeyRange, KeyValue, Node, Replica};
use quorate_anchors::open;
use quorate_test_kit::{
    ChildProcess, Postgres, SECRET, Signal, eventually, free_address, needs, until,
};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::time::sleep;

pub(crate) const PERMIT: Duration = Duration::from_secs(6);
const REPLICAS: usize = 3;
const CALLERS: usize = 4;

/// A file with a line for each acknowledged write: a key, or a number of the counter.
struct Receipts(PathBuf);

impl Receipts {
    /// Writes keys below `prefix`, and counts, until the future is dropped.
    async fn write_forever(&self, client: &Client, prefix: &str) {
        let file = File::options().create(true).append(true).open(&self.0).unwrap();
        // One call writes the whole line, so a kill leaves no part of one.
        let note = |line: String| (&file).write_all((line + "\n").as_bytes()).unwrap();
        let callers = (0..CALLERS).map(async |caller| {
            for index in 0..u64::MAX {
                let key = format!("{prefix}/{caller}/{index}");
                if client.put(&key, key.clone()).await.is_ok() {
                    note(key);
                }
                match client.counter("invoices").add(1).await {
                    Ok(number) => note(number.to_string()),
                    Err(_) => sleep(Duration::from_millis(10)).await,
                }
            }
        });
        join_all(callers).await;
    }

    fn keys(&self, prefix: &str) -> Vec<String> {
        let text = fs::read_to_string(&self.0).unwrap_or_default();
        text.lines().filter(|line| line.starts_with(prefix)).map(str::to_owned).collect()
    }

    /// Fails unless the group has each key below `prefix`. Returns their number.
    async fn check_keys(&self, client: &Client, prefix: &str) -> usize {
        let keys = self.keys(prefix);
        let stored = entries(client, prefix).await;
        let values = BTreeSet::from_iter(stored.iter().map(|entry| &entry.value[..]));
        let lost = Vec::from_iter(keys.iter().filter(|key| !values.contains(key.as_bytes())));
        assert!(lost.is_empty(), "{} of {} keys are lost: {lost:?}", lost.len(), keys.len());
        keys.len()
    }

    /// Fails if the counter has given a number twice, or would do so. Returns how many it gave.
    async fn check_counter(&self, client: &Client) -> usize {
        let mut given = BTreeSet::new();
        for number in self.keys("").iter().filter_map(|line| line.parse::<i64>().ok()) {
            assert!(given.insert(number), "the counter has given {number} twice");
        }
        let next = eventually("a number", async || client.counter("invoices").add(1).await).await;
        assert!(given.last() < Some(&next), "{next} follows {:?}", given.last());
        given.len()
    }
}

/// Soon fills the limit of the changes, again and again. So some kills interrupt a whole save.
async fn cause_whole_saves(client: &Client) {
    loop {
        if client.put("ballast", vec![7; 900_000]).await.is_err() {
            sleep(Duration::from_millis(10)).await;
        }
    }
}

async fn entries(client: &Client, prefix: &str) -> Vec<KeyValue> {
    let read = async || client.range(KeyRange::prefix(prefix)).stream().try_collect().await;
    eventually("a read", read).await
}

pub(crate) async fn start_replica(url: &str, dir: &Path, address: &str) -> Replica {
    let anchor = Autopilot::anchor(open(url, "billing").unwrap()).permit(PERMIT).anchor_key(SECRET);
    Node::builder(dir).listen(address).group_name("billing").autopilot(anchor).await.unwrap()
}

pub(crate) fn stored_group(url: &str) -> StoredGroup {
    StoredGroup::new(open(url, "billing").unwrap(), "billing").permit(PERMIT).key(SECRET).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
#[ignore = "another test runs it, and kills it"]
async fn writes_in_a_process_of_its_own() {
    let Ok(line) = std::env::var("REPLICA") else { return };
    let [url, dir, address, receipts, prefix] = Vec::from_iter(line.lines())[..] else { return };
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let replica = start_replica(url, dir.as_ref(), address).await;
    Receipts(receipts.into()).write_forever(&replica.client(), prefix).await;
}

/// `LOSSES` is the number of rounds.
#[needs(postgres)]
#[tokio::test]
async fn no_acknowledged_write_is_lost_when_all_processes_vanish_with_their_directories() {
    let losses = std::env::var("LOSSES").map_or(3, |text| text.parse().unwrap());
    let mut server = Postgres::new().await;
    stored_group(&server.url()).end_wait().await.unwrap();
    let receipts = Receipts(server.dir().join("receipts"));
    let mut keys = 0;
    for round in 0..=losses {
        let dir = server.dir().join(format!("round-{round}"));
        fs::create_dir(&dir).unwrap();
        let addresses = [(); REPLICAS].map(|()| free_address());
        let mut processes = Vec::new();
        for (index, address) in addresses.iter().enumerate() {
            let data = dir.join(index.to_string());
            let words = [
                &server.url(),
                data.to_str().unwrap(),
                address,
                receipts.0.to_str().unwrap(),
                &format!("{round}/{index}"),
            ];
            let mut command = Command::new(std::env::current_exe().unwrap());
            command.args(["--ignored", "--nocapture", "writes_in_a_process_of_its_own"]);
            command.env("REPLICA", words.join("\n")).stdout(Stdio::null());
            processes.push(ChildProcess::with_log(&mut command, &data.with_extension("log")));
        }
        let has_written = |caller: &str| !receipts.keys(&format!("{round}/{caller}/")).is_empty();
        until("each process writes", || (0..REPLICAS).all(|it| has_written(&it.to_string()))).await;

        let client = Client::connect(&addresses).await.unwrap();
        let numbers = receipts.check_counter(&client).await;
        if round > 0 {
            let earlier = format!("{}/", round - 1);
            keys += receipts.check_keys(&client, &earlier).await;
            eventually("a deletion", async || client.delete(KeyRange::prefix(&earlier)).await)
                .await;
        }
        if round > 1 {
            let deleted = format!("{}/", round - 2);
            assert!(entries(&client, &deleted).await.is_empty(), "a deletion is lost");
        }
        println!("after {round} losses: {keys} keys are kept, and {numbers} numbers differ");

        let kill = async {
            until("a remote client writes", || has_written("remote")).await;
            sleep(Duration::from_millis(round * 379 % 1000)).await;
            processes.iter().for_each(|process| process.signal(Signal::KILL));
        };
        let remote = format!("{round}/remote");
        tokio::select! {
            () = receipts.write_forever(&client, &remote) => {}
            () = cause_whole_saves(&client) => {}
            () = kill => {}
        }
        drop(processes);
        fs::remove_dir_all(&dir).unwrap();
    }
    server.stop().await;
}

#[needs(postgres)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_distant_tool_takes_the_anchor_over_beside_a_busy_writer_and_keeps_its_writes() {
    let mut server = Postgres::new().await;
    stored_group(&server.url()).end_wait().await.unwrap();
    let dir = server.dir();
    let replica = start_replica(&server.url(), &dir.join("old"), &free_address()).await;
    let receipts = Receipts(dir.join("receipts"));
    // Several appends fit between each read and swap of the tool.
    let proxy = SlowProxy::new(&server, Duration::from_millis(30));
    let take_over = async {
        until("the writes flow", || receipts.keys("key/").len() > 100).await;
        stored_group(&proxy.url).take_over(true).await.unwrap()
    };
    let client = replica.client();
    let takeover = tokio::select! {
        () = receipts.write_forever(&client, "key") => unreachable!(),
        takeover = take_over => takeover,
    };

    let file = dir.join("backup");
    fs::write(&file, takeover.contents().bytes.as_ref().unwrap()).unwrap();
    let draft = takeover.draft(Some(&file), &dir.join("draft")).await.unwrap();
    draft.node().client().put("mode", "new").await.unwrap();
    draft.commit().await.unwrap();
    eventually("the replica has the new data", async || client.get("mode").await.ok()?).await;
    receipts.check_keys(&client, "key/").await;
    receipts.check_counter(&client).await;
    drop(replica);
    server.stop().await;
}
