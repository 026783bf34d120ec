//! Tests of `quorate ui`: its HTTP answers, its load on a group, and its page in Chromium.

pub mod browser;
mod keys;

use crate::kit::{self, Group, PATIENCE, Running, wait_for};
use browser::Browser;
use quorate::recipes::Schedule;
use quorate::{Node, Op};
use quorate_test_kit::needs;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::runtime::Runtime;
use tokio::time::Instant;

/// The time to live of sessions and leases that have to outlast a test.
const TTL: Duration = Duration::from_secs(600);

/// A running `quorate ui`.
pub struct Ui {
    process: Running,
    address: String,
    /// The secret with a slash.
    prefix: String,
}

impl Ui {
    pub fn start(group: &Group) -> Self {
        Self::start_with(group, &group.addresses().join(","), "127.0.0.1:0")
    }

    fn start_with(group: &Group, endpoints: &str, listen: &str) -> Self {
        let mut command = group.command(&["ui", "--listen", listen]);
        Self::of(command.env("QUORATE_ENDPOINTS", endpoints))
    }

    pub fn of(command: &mut std::process::Command) -> Self {
        let process = Running::start(command);
        let line = process.stdout_line("http://");
        let (address, prefix) = line.split_once("http://").unwrap().1.split_once('/').unwrap();
        Self { process, address: address.to_owned(), prefix: prefix.to_owned() }
    }

    pub fn url(&self) -> String {
        format!("http://{}/{}", self.address, self.prefix)
    }

    pub fn get(&self, path: &str) -> String {
        self.send(&format!("GET {path}"), &self.address)
    }

    fn send(&self, method_and_path: &str, host: &str) -> String {
        kit::http(&self.address, method_and_path, host)
    }

    /// Asks for the state as a page does, until it is as expected.
    #[track_caller]
    pub fn state_with(&self, what: &str, is_expected: impl Fn(&Value) -> bool) -> Value {
        let began = Instant::now();
        wait_for(what, || {
            let response = self.get(&format!("/{}state.json", self.prefix));
            assert!(began.elapsed() < PATIENCE * 9 / 10, "waited in vain for {what}: {response}");
            let body = response.strip_prefix("HTTP/1.1 200")?.split_once("\r\n\r\n").unwrap().1;
            Some(serde_json::from_str(body).unwrap()).filter(&is_expected)
        })
    }

    #[track_caller]
    pub fn verdict(&self, words: &str) -> Value {
        self.state_with(words, |state| has(&state["verdict"]["text"], words))
    }
}

/// Whether the first line, or one of the findings and notes below it, has the words.
pub fn says(state: &Value, words: &str) -> bool {
    items(&state["problems"])
        .iter()
        .chain([&state["verdict"]])
        .any(|line| has(&line["text"], words))
}

fn has(text: &Value, words: &str) -> bool {
    text.as_str().is_some_and(|text| text.contains(words))
}

/// The state has ids as strings.
fn is_id(text: &Value, id: u64) -> bool {
    text.as_str().is_some_and(|text| text.parse() == Ok(id))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// The row of a member.
fn member(state: &Value, id: u64) -> &Value {
    let row = items(&state["members"]).iter().find(|it| is_id(&it["id"], id));
    row.unwrap_or(&Value::Null)
}

pub fn events<'a>(state: &'a Value, words: &str) -> Vec<&'a Value> {
    items(&state["events"]).iter().filter(|event| has(&event["text"], words)).collect()
}

/// The position of the leader among the members.
fn leader(group: &Group, state: &Value) -> usize {
    group.members.iter().position(|it| is_id(&state["leader"]["id"], it.id)).unwrap()
}

#[test]
fn a_wrong_address_or_a_missing_certificate_ends_the_command() {
    let group = Group::start_with(1, true, |_| {});
    let ui = |listen: &str| group.command(&["ui", "--listen", listen]);
    kit::run(&mut ui("0.0.0.0:0")).exits(2, "loopback only");
    kit::run(&mut ui(&group.members[0].address)).exits(1, "choose another address with --listen");
    kit::run(ui("0").env("QUORATE_ENDPOINTS", "127.0.0.1")).exits(2, "port");
    kit::run(ui("0").env_remove("QUORATE_CERT").env_remove("QUORATE_KEY")).exits(6, "not trusted");
}

#[test]
fn a_founder_that_waits_for_the_others_is_shown_with_the_reason() {
    let (runtime, group) = (Runtime::new().unwrap(), Group::start(0));
    let founders = [group.free_address(), group.free_address()];
    let ui = Ui::start_with(&group, &founders[0], "127.0.0.1:0");
    let found = |at: usize| {
        let node = Node::builder(group.path(&at.to_string())).listen(&founders[at]);
        runtime.spawn(node.form(founders.clone()).into_future())
    };
    let _first = found(0);
    let state = ui.state_with("the founder", |state| says(state, "is starting"));
    assert!(has(&state["verdict"]["text"], "Unavailable: no endpoint answers"), "{state}");
    let _second = found(1);
    ui.state_with("the group", |state| says(state, "the group has two voters"));
}

#[test]
fn only_reads_with_a_loopback_host_are_answered() {
    let group = Group::start_with(1, true, |_| {});
    let ui = Ui::start(&group);
    ui.verdict("its only member is ready");
    for file in ["", "page.js", "page.css", "icon.svg", "state.json"] {
        let path = format!("/{}{file}", ui.prefix);
        let answer = ui.send(&format!("GET {path}"), "localhost:9");
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        assert!(answer.contains("content-security-policy: default-src 'none';"), "{answer}");
        let foreign = ui.send(&format!("GET {path}"), "rebound.example");
        assert!(foreign.starts_with("HTTP/1.1 403"), "{foreign}");
        assert!(foreign.ends_with("as localhost or 127.0.0.1\n"), "{foreign}");
        let write = ui.send(&format!("POST {path}"), &ui.address);
        assert!(write.starts_with("HTTP/1.1 405"), "{write}");
    }
    assert!(ui.get(&format!("/{}other", ui.prefix)).starts_with("HTTP/1.1 404"));
}

#[test]
fn a_group_that_starts_later_appears_and_so_does_the_one_that_replaces_it() {
    let mut group = Group::start(1);
    group.kill(0);
    let ui = Ui::start(&group);
    let state = ui.verdict("no endpoint answers");
    assert!(says(&state, &group.members[0].address), "{state}");

    group.restart(0);
    let first = ui.verdict("healthy");

    group.kill(0);
    let state = ui.verdict("no endpoint answers");
    assert_eq!(member(&state, group.members[0].id)["health"], "does not answer");
    std::fs::remove_dir_all(&group.members[0].data_dir).unwrap();
    group.restart(0);
    assert_ne!(ui.verdict("healthy")["group"], first["group"]);
}

#[test]
fn a_hanging_member_and_a_lost_majority_are_shown_with_the_last_locks() {
    let (runtime, mut group) = (Runtime::new().unwrap(), Group::start(3));
    let _lock = runtime.block_on(async {
        group.client().await.session(TTL).await.unwrap().lock("nightly").await.unwrap()
    });
    let ui = Ui::start(&group);
    ui.state_with("the session", |it| it["leases"]["last"]["listed"][0]["holds"][0] == "nightly");
    let hanging = leader(&group, &ui.verdict("healthy"));
    let (killed, left) = ((hanging + 1) % 3, (hanging + 2) % 3);

    group.signal(hanging, Signal::STOP);
    let id = group.members[hanging].id;
    let state = ui.verdict(&format!("Degraded: member {id} does not answer"));
    assert_ne!(leader(&group, &state), hanging);

    group.kill(killed);
    ui.verdict("Unavailable: 1 of 3 voters answers");
    let id = group.members[left].id;
    let state = ui.state_with("locks from the last member", |state| {
        is_id(&state["queues"]["last"]["leaderless_source"], id)
    });
    ui.state_with("the reason", |state| has(&member(state, id)["why"], "no leader is known"));
    assert_eq!(state["queues"]["last"]["listed"][0]["name"], "nightly");
    assert_eq!(state["leases"]["last"]["count"], 1);
    assert!(has(&state["leases"]["error"], "only a leader"), "{state}");
    ui.state_with("an alarm", |state| says(state, "not reached"));

    group.signal(hanging, Signal::CONT);
    group.restart(killed);
    ui.verdict("healthy");
}

#[test]
fn the_only_endpoint_can_be_replaced_and_events_outlast_restarts() {
    let (runtime, mut group) = (Runtime::new().unwrap(), Group::start(3));
    let ui = Ui::start_with(&group, &group.members[0].address, "127.0.0.1:0");
    ui.verdict("all 3 members are ready");

    group.kill(0);
    let new = group.join();
    let (old, new) = (group.members[0].id, group.members[new].id);
    ui.state_with("the learner", |state| member(state, new)["role"] == "learner");
    runtime.block_on(async { group.client().await.replace_member(old).with(new).await.unwrap() });
    let state = ui.verdict("all 3 members are ready");
    assert!(member(&state, old).is_null() && member(&state, new)["health"] == "ready", "{state}");
    ui.state_with("the lost endpoint", |state| says(state, &group.members[0].address));
    ui.verdict("healthy");

    let removal = format!("member {old} was removed");
    ui.state_with("several reports of the removal", |state| {
        events(state, &removal).iter().any(|event| has(&event["by"], " and "))
    });
    (1..4).for_each(|at| group.restart(at));
    let state = ui.verdict("healthy");
    let term = state["leader"]["term"].as_u64().unwrap();
    let state =
        ui.state_with("the last election", |it| !events(it, &format!("term {term}")).is_empty());
    assert_eq!(events(&state, &removal).len(), 1, "{state}");
    assert_eq!(events(&state, &format!("member {new} has joined")).len(), 1, "{state}");
}

#[test]
fn the_load_does_not_grow_with_pages_and_ends_with_the_last_one() {
    let (runtime, group) = (Runtime::new().unwrap(), Group::start(1));
    let client = runtime.block_on(group.client());
    let requests = || runtime.block_on(async { client.status().await.unwrap().requests });
    let ui = Ui::start(&group);

    let (before, began) = (requests(), Instant::now());
    for _ in 0..500 {
        ui.verdict("healthy");
    }
    ui.state_with("three rates", |state| items(&state["requests"]["points"]).len() >= 3);
    let (caused, seconds) = (requests() - before, began.elapsed().as_secs() + 1);
    assert!((3..=14 * seconds).contains(&caused), "{caused} requests in {seconds} s");

    let mut last = (requests(), Instant::now());
    wait_for("three seconds without a request", || {
        let now = requests();
        if now != last.0 {
            last = (now, Instant::now());
        }
        (last.1.elapsed() > Duration::from_secs(3)).then_some(())
    });

    // The first answer after the pause must not be the view from before it.
    drop(group);
    let state = ui.state_with("any state", |_| true);
    assert_ne!(state["verdict"]["level"], "good", "{state}");
}

#[test]
fn long_lists_are_cut_and_read_less_often_and_have_the_right_holder() {
    const WAITERS: u64 = 7_000;
    let (runtime, group) = (Runtime::new().unwrap(), Group::start(1));
    let (lease, token) = runtime.block_on(async {
        let client = group.client().await;
        let grants = (0..150).map(|_| client.lease_grant(TTL).into_future());
        let leases = futures::future::try_join_all(grants).await.unwrap();
        // The key of the holder comes after the keys of its waiters, and its lease after the other leases.
        let lease = leases.iter().map(|it| it.id).max().unwrap();
        client.put("quorate/lock/busy/z", "").lease(lease).await.unwrap();
        let token = client.get("quorate/lock/busy/z").await.unwrap().unwrap().create_revision;
        let waiters = (0..WAITERS).map(|number| format!("quorate/lock/busy/{number}"));
        let locks = (0..150).map(|number| format!("quorate/lock/job{number:03}/0"));
        let keys: Vec<_> = waiters.chain(locks).chain(["quorate/lock/alone".into()]).collect();
        for keys in keys.chunks(128) {
            let txn = keys.iter().fold(client.txn(), |txn, key| txn.then(Op::put(key, "")));
            _ = txn.await.unwrap();
        }
        (lease.to_string(), token.to_string())
    });
    let state =
        Ui::start(&group).state_with("the leases", |it| it["leases"]["last"]["count"] == 150);
    let (queues, leases) = (&state["queues"]["last"], &state["leases"]["last"]);
    let (busy, next) = (&queues["listed"][0], &queues["listed"][1]);
    assert_eq!((&busy["name"], &busy["length"]), (&json!("busy"), &json!(WAITERS + 1)));
    assert_eq!(
        (&busy["first"][0]["lease"], &busy["first"][0]["token"]),
        (&json!(lease), &json!(token))
    );
    assert_eq!(next["name"], "job000");
    assert_eq!((&queues["is_complete"], items(&queues["listed"]).len()), (&json!(false), 100));
    assert_eq!((&leases["listed"][0]["id"], items(&leases["listed"]).len()), (&json!(lease), 100));
    assert!(
        state["queues"]["pause_ms"].as_u64().unwrap() >= 5000,
        "{}",
        state["queues"]["pause_ms"]
    );
}

#[needs(chromium)]
#[test]
fn an_open_page_shows_a_killed_leader_and_says_when_its_data_is_old() {
    let mut browser = Browser::start();
    let mut group = Group::start(3);
    // No other test can take this port while the command is down.
    let (endpoints, listen) = (group.addresses().join(","), group.free_address());
    let ui = Ui::start_with(&group, &endpoints, &listen);
    browser.open(&ui.url());
    browser.wait_for_text("#verdict.good", "The group is healthy");
    browser.evaluate("window.wasNotReloaded = true");

    let killed = leader(&group, &ui.verdict("healthy"));
    let id = group.members[killed].id;
    browser.wait_for_text("#leader", &format!("Member {id}"));
    group.kill(killed);
    browser.wait_for_text("#verdict.warning", &format!("member {id} does not answer"));
    let successor = browser.text("#members tr:has(.leader) td");
    assert!(group.members.iter().any(|it| it.id != id && it.id.to_string() == successor.trim()));
    browser.wait_for_text("#members tr:has(.bad)", &group.members[killed].address);
    browser.wait_for_text("#events", &format!("Member {id} does not lead any more"));
    browser.wait_for_text("#problems", &format!("member {id} is not reached"));

    ui.process.signal(Signal::STOP);
    browser.wait_for_text("#verdict", "quorate ui does not answer. The data below is old");
    ui.process.signal(Signal::CONT);
    browser.wait_for_text("#verdict", "Degraded");
    drop(ui);
    browser.wait_for_text("#verdict", "The data below is old");
    browser.wait_for_text("main.old #members", &group.members[killed].address);
    let _ui = Ui::start_with(&group, &endpoints, &listen);
    // The new process has another secret.
    browser.wait_for_text("#verdict", "Open the address that quorate ui has printed");

    assert_eq!(browser.evaluate("window.wasNotReloaded"), true);
    assert_eq!(browser.events("Runtime.exceptionThrown"), [] as [&Value; 0]);
}

#[needs(chromium)]
#[test]
fn markup_of_users_stays_text_and_nothing_is_loaded_from_elsewhere() {
    const NAME: &str = "<img src=x onerror='window.hasRun=1'></td>";
    const VALUE: &str = "<script>window.hasRun=1</script><a href=y>&amp;";
    let mut browser = Browser::start();
    let (runtime, group) = (Runtime::new().unwrap(), Group::start(1));
    let (lock, _leadership) = runtime.block_on(async {
        let client = group.client().await;
        let session = client.session(TTL).await.unwrap();
        let lock = session.lock(NAME).await.unwrap();
        let keys = client.range(quorate::KeyRange::prefix("quorate/lock/")).await.unwrap();
        client.put(&keys.entries[0].key, VALUE).lease(session.lease_id()).await.unwrap();
        client.put(b"quorate/lock/raw\xff%FE/0", &b"\xc3\x28\n"[..]).await.unwrap();
        let election = session.election("n".repeat(900));
        (lock, election.campaign("v".repeat(1_000_000)).await.unwrap())
    });
    let ui = Ui::start(&group);
    browser.open(&ui.url());
    browser.wait_for_text("#queues", NAME);
    browser.wait_for_text("#leases", NAME);
    browser.wait_for_text("#leases", VALUE);
    let queues = browser.text("#queues");
    assert!(!queues.contains("remote client"), "{queues}");
    for text in [VALUE, r"raw\xff\xfe", r"\xc3(\n", "n… (900 bytes)", "v… (1000000 bytes)"] {
        assert!(queues.contains(text), "{text} is not in: {queues}");
    }
    assert_eq!(
        browser.text("#queues tbody tr:nth-child(2) .number").trim(),
        lock.token().to_string()
    );
    assert_eq!(browser.evaluate("document.querySelectorAll('main :is(img, script, a)').length"), 0);
    assert_eq!(browser.evaluate("window.hasRun"), Value::Null);

    for width in [1280, 800, 360] {
        browser.emulate(width, 800, "dark");
        let overflows = "[document.documentElement, ...document.querySelectorAll('.card, .list')]
            .filter((it) => it.scrollWidth > it.clientWidth).length";
        assert_eq!(browser.evaluate(overflows), 0, "at a width of {width}");
    }

    let requests = browser.events("Network.requestWillBeSent");
    let mut paths: Vec<_> = requests
        .iter()
        .map(|it| it["request"]["url"].as_str().unwrap().replace(&ui.url(), "/"))
        .collect();
    paths.sort();
    paths.dedup();
    assert_eq!(paths, ["/", "/icon.svg", "/page.css", "/page.js", "/state.json"]);
    // The browser logs each load and each script that the content security policy has blocked.
    let mut log = browser.events("Log.entryAdded");
    log.retain(|it| it["entry"]["source"] != "network");
    log.extend(browser.events("Runtime.exceptionThrown"));
    assert!(log.is_empty(), "{log:?}");
}

#[needs(chromium)]
#[test]
fn the_page_shows_the_names_of_the_group_and_its_members() {
    let mut browser = Browser::start();
    let (runtime, group) = (Runtime::new().unwrap(), Group::start(0));
    let address = group.free_address();
    let node = Node::builder(group.path("data")).listen(&address).group_name("billing");
    let _node =
        runtime.block_on(node.display_name("north").form([&address]).into_future()).unwrap();
    let ui = Ui::start_with(&group, &address, "127.0.0.1:0");
    browser.open(&ui.url());
    browser.wait_for_text("#group", "billing");
    browser.wait_for_text("#members", "1 north");
    browser.wait_for_text("#leader", "Member 1 north");
}

#[test]
fn a_configuration_shows_whether_a_process_has_accepted_its_value() {
    let runtime = Runtime::new().unwrap();
    let group = Group::start(1);
    let client = runtime.block_on(group.client());
    let _limit = runtime.block_on(client.config_with("limit", 1u32).into_future()).unwrap();
    let ui = Ui::start(&group);
    for (value, is_accepted) in [("2", true), ("many", false)] {
        group.run(&["put", "limit", value]).ok();
        ui.state_with(value, |it| it["configs"]["last"]["listed"][0]["is_accepted"] == is_accepted);
    }
}

#[needs(chromium)]
#[test]
fn the_page_names_a_process_that_refuses_a_configuration() {
    let mut browser = Browser::start();
    let group = Group::start(1);
    group.run(&["put", "limit", "50"]).ok();
    let _services =
        [("north", 100), ("south", 10)].map(|it| crate::config::follower(&group, it.0, it.1));
    let ui = Ui::start(&group);
    browser.open(&ui.url());
    for words in ["50", "used by 1 of 2", "south", "does no work", "it is too high"] {
        browser.wait_for_text("#configs", words);
    }
}

/// Writes `docs/ui.png`. The dark and the narrow page go to cargo's directory for temporary files of tests.
#[test]
#[ignore = "not a test: it makes the picture in the documentation"]
fn picture() {
    let mut browser = Browser::start();
    let (runtime, group) = (Runtime::new().unwrap(), Group::start(3));
    let ui = Ui::start(&group);
    browser.open(&ui.url());
    group.run(&["put", "config/limits", "{\n  \"rate\": 100,\n  \"burst\": 20\n}"]).ok();
    let services = (1..=2).map(|worker| {
        crate::service_work::service(&group, &format!("worker-{worker}"), |app| {
            runtime.spawn(work(app.clone(), worker));
        })
    });
    let _services = Vec::from_iter(services);
    let after_seconds = |seconds| {
        ui.state_with("the chart", |it| items(&it["requests"]["points"]).len() >= seconds)
    };
    after_seconds(28);
    browser.wait_for_text("#verdict.bad", "is failing");

    let mut write = |path: String, width, scheme| {
        std::fs::write(path, browser.screenshot(width, scheme)).unwrap()
    };
    write(format!("{}/../docs/ui.png", env!("CARGO_MANIFEST_DIR")), 1200, "light");
    write(format!("{}/ui-dark.png", env!("CARGO_TARGET_TMPDIR")), 1200, "dark");
    write(format!("{}/ui-narrow.png", env!("CARGO_TARGET_TMPDIR")), 400, "light");
}

/// A process of an application, whose relay fails. It also wants a lock, and reads and writes.
async fn work(app: quorate::App, worker: u64) {
    let _limits = app.config("config/limits", Value::Null).await.unwrap();
    app.spawn_leader("relay", std::sync::Arc::new(true.into()), crate::service_work::relay);
    app.spawn_leader("scheduler", std::sync::Arc::default(), crate::service_work::relay);
    app.spawn_shards("orders", 64, (), async |(), shard| {
        shard.stop_requested().await;
        std::io::Result::Ok(())
    });
    let schedule = Schedule::every(Duration::from_secs(15)).unwrap();
    app.spawn_job("clean-up", schedule, (), async |(), _| {
        tokio::time::sleep(Duration::from_millis(300)).await;
        std::io::Result::Ok(())
    });
    let load = async {
        let mut ticks = tokio::time::interval(Duration::from_millis(10));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        for number in 0..u64::MAX {
            ticks.tick().await;
            let key = format!("orders/{worker}/{number}");
            let _ = tokio::join!(app.client().put(&key, vec![0; 1000]), app.client().get(&key));
        }
    };
    let _held = tokio::join!(app.lock("billing/nightly"), load);
}
