//! Tests of `shards` and `jobs`, and of their lists in the page.

use crate::auth::{ask, ask_as, protect};
use crate::kit::{Group, wait_for};
use crate::ui::Ui;
use crate::ui::browser::Browser;
use quorate::recipes::{Schedule, shards::shard_of};
use quorate::{Client, Op};
use quorate_test_kit::needs;
use serde_json::json;
use std::io;
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

const TTL: Duration = Duration::from_secs(600);

/// Owns shards on a thread, until the returned sender is dropped.
pub fn own_shards(
    client: Client,
    name: &'static str,
    count: u32,
    process: String,
) -> oneshot::Sender<()> {
    let (running, dropped) = oneshot::channel();
    let own = async move || {
        let session = client.session(TTL).await.unwrap();
        let shards = session.shards(name, count).settle_after(Duration::from_millis(50));
        let owned = shards.own(process, async |_| std::future::pending::<io::Result<()>>().await);
        tokio::select! {
            biased;
            _ = dropped => {}
            ended = owned => ended.unwrap(),
        }
    };
    std::thread::spawn(move || Runtime::new().unwrap().block_on(own()));
    running
}

/// The first run fails, and the second one never ends.
async fn run_job(client: Client) {
    let session = client.session(TTL).await.unwrap();
    let job = session.job("mail/ü", Schedule::every(Duration::from_secs(1)).unwrap());
    let mut errors = vec![io::Error::other("no <b>relay")];
    let work = move |_| {
        let error = errors.pop();
        async move {
            match error {
                Some(error) => Err(error),
                None => std::future::pending().await,
            }
        }
    };
    job.run("sender", work).await.unwrap();
}

#[needs(chromium)]
#[tokio::test(flavor = "multi_thread")]
async fn the_page_lists_the_shards_and_jobs_of_running_processes() {
    let group = Group::start(1);
    let (client, mut tasks) = (group.client().await, JoinSet::new());
    let _owners = ["a", "b"].map(|it| own_shards(client.clone(), "orders/eu", 8, it.to_owned()));
    tasks.spawn(run_job(client.clone()));
    client.put("quorate/job/broken/state", "?").await.unwrap();

    let (mut browser, ui) = (Browser::start(), Ui::start(&group));
    browser.open(&ui.url());
    browser.wait_for_text("#shards", "orders/eu");
    browser.wait_for_text("#shards tr:nth-child(2) td:nth-child(2)", "b");
    for words in ["mail/ü", "running", "sender", "broken"] {
        browser.wait_for_text("#jobs", words);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shards_and_jobs_of_running_processes_are_listed() {
    let group = Group::start(1);
    let (client, mut tasks) = (group.client().await, JoinSet::new());
    let owners = ["a", "b"].map(|it| own_shards(client.clone(), "orders/eu", 8, it.to_owned()));
    tasks.spawn(run_job(client.clone()));
    let shown = |line| Some(ask(&group, line)).filter(|it| it.code == Some(0)).map(|it| it.json());

    let set = wait_for("four shards for each process", || {
        shown("shards orders/eu --json")
            .filter(|it| (0..2).all(|at| it["owners"][at]["shards"][3].is_object()))
    });
    assert_eq!((&set["owners"][1]["name"], &set["unowned"]), (&json!("b"), &json!([])));
    let listed = json!([{ "name": "orders/eu", "count": 8, "owned": 8, "processes": 2 }]);
    assert_eq!(ask(&group, "shards --json").ok().json()["shards"], listed);
    let found = ask(&group, "shards orders/eu --owner-of ann --json").ok().json();
    let owner = client.shard_owners("orders/eu").await.unwrap().owner_of("ann");
    assert_eq!((&found["shard"], &found["owner"]), (&json!(shard_of("ann", 8)), &json!(owner)));
    ask(&group, "shards orders").exits(3, "`quorate shards` lists");

    let job =
        wait_for("two runs", || shown("jobs mail/ü --json").filter(|it| it["runs"][1].is_object()));
    assert!(job["next_ms"].as_u64() > job["last"]["slot_ms"].as_u64(), "{job}");
    assert!(ask(&group, "jobs mail/ü").ok().stdout.contains("sender   failed: no <b>relay"));
    client.put("quorate/job/broken/state", "?").await.unwrap();
    let table = ask(&group, "jobs").exits(0, "\"broken\" is left out").stdout;
    assert!(table.contains("\nmail/ü") && table.contains("running  sender"), "{table}");
    ask(&group, "jobs mail").exits(3, "`quorate jobs` lists");

    drop(owners);
    tasks.shutdown().await;
    protect(&group);
    ask_as(&group, "app", "shards").exits(10, "");
    ask_as(&group, "root", "role grant app monitor").ok();
    for line in ["shards", "shards orders/eu", "jobs", "jobs mail/ü"] {
        ask_as(&group, "app", line).ok();
    }
}

#[tokio::test]
async fn a_large_set_is_listed_with_few_requests_and_shows_its_gaps() {
    let group = Group::start(1);
    let client = group.client().await.namespace("shop/");
    let owned: Vec<_> = (0..3000).filter(|index| *index != 7).collect();
    for part in owned.chunks(128) {
        let put = |index| Op::put(format!("quorate/shards/big/owner/{index:05}/0"), "\"a\"");
        _ = part.iter().fold(client.txn(), |txn, index| txn.then(put(index))).await.unwrap();
    }
    for (key, value) in [("big/owner/count", "3002"), ("big0/owner/count", "1"), ("stray", "")] {
        client.put(format!("quorate/shards/{key}"), value).await.unwrap();
    }
    let before = client.status().await.unwrap().requests;
    let table = ask(&group, "shards --namespace shop/").ok().stdout;
    assert!(table.ends_with("big   3002    2999   0\nbig0  1       0      0\n"), "{table}");
    assert!(client.status().await.unwrap().requests - before <= 6);
    let table = ask(&group, "shards big --namespace shop/").ok().stdout;
    assert!(table.contains(" 0-6,8-2999\n") && table.ends_with(" 7,3000-3001\n"), "{table}");
    ask(&group, "shards big0 --namespace shop/ --owner-of a")
        .exits(3, "shard 0, which has no owner");
    assert_eq!(ask(&group, "shards --json").ok().json()["shards"], json!([]));
}

#[test]
fn a_job_is_suspended_requested_and_resumed() {
    let group = Group::start(1);
    group.run(&["jobs", "a", "--suspend"]).exits(3, "there is no job");
    let state = r#"{"schedule":{"cron":{"expression":"*/90 * * * *","zone":"UTC"}},"done_ms":0}"#;
    group.run(&["put", "quorate/job/a/state", state]).ok();
    group.run(&["jobs", "a", "--suspend"]).ok();
    assert!(group.run(&["jobs"]).ok().stdout.contains("suspended"));
    group.run(&["jobs", "a", "--run-now"]).ok();
    group.run(&["jobs", "a", "--resume"]).ok();
    let job = group.run(&["jobs", "a", "--json"]).ok().json();
    assert!(job["is_suspended"] == false && job["is_requested"] == true);
}
