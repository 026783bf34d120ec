//! `health`, `status`, `work` and the page show one verdict. `tests/alerts/run` adds Prometheus.

use crate::anchor::Service;
use crate::auth::{ask, command};
use crate::kit::{Group, Running, wait_for};
use crate::service_work::{await_health, relay, service, service_with};
use crate::ui::{Ui, events};
use quorate::{App, Op};
use quorate_test_kit::needs;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Waits until all tools say `word`, and name the cause with `words`.
#[track_caller]
fn agree(group: &Group, ui: &Ui, (code, level, word): (i32, &str, &str), words: &str) {
    await_health(group, code, words);
    wait_for("the status", || {
        let status = ask(group, "status").stdout;
        status.contains(&format!("health: {word}")) && status.contains(words)
    });
    ui.state_with(words, |state| {
        let line = state["verdict"]["text"].as_str().unwrap().to_lowercase();
        state["verdict"]["level"] == level && line.contains(word) && line.contains(words)
    });
}

const HEALTHY: (i32, &str, &str) = (0, "good", "healthy");

#[test]
fn the_tools_agree_from_a_refused_setting_to_a_lost_majority() {
    let mut group = Group::start(3);
    let ui = Ui::start(&group);
    let follower = crate::config::follower(&group, "north", 10);
    agree(&group, &ui, HEALTHY, "healthy");
    ask(&group, "put limit 50").ok();
    agree(&group, &ui, (7, "warning", "degraded"), "all processes refuse");
    ask(&group, "put limit 5").ok();
    agree(&group, &ui, HEALTHY, "healthy");
    drop(follower);

    group.kill(2);
    agree(&group, &ui, (7, "warning", "degraded"), "does not answer");
    let broken =
        service(&group, "south", |app| app.spawn_leader("relay", Arc::new(true.into()), relay));
    agree(&group, &ui, (7, "bad", "degraded"), "\"relay\" is failing");
    ask(&group, "work").exits(7, "");
    drop(broken);

    group.kill(1);
    ui.state_with("no leader", |state| state["leader"].is_null());
    agree(&group, &ui, (4, "bad", "unavailable"), "1 of 3 voters answers");
    ask(&group, "work").exits(4, "work waits for the group");
    assert!(ui.verdict("Unavailable")["work"]["last"].is_null());
}

#[test]
fn the_page_shows_a_move_of_work_as_an_event() {
    let group = Group::start(1);
    let ui = Ui::start(&group);
    let lead = |app: &App| app.spawn_leader("relay", Arc::default(), relay);
    let first = service_with(&group, "north", Duration::from_secs(5), lead);
    ui.state_with("the work", |state| state["work"]["last"]["listed"][0]["state"] == "running");
    let _second = service(&group, "south", lead);
    ui.state_with("both sessions", |state| state["leases"]["last"]["count"] == 2);
    drop(first);
    let moved = "the work \"relay\" has moved from north to south";
    ui.state_with(moved, |state| events(state, moved).len() == 1);
}

fn report(name: &str, kind: &str, state: &str, member: Option<&str>) -> String {
    let report = json!({
        "name": name, "kind": kind, "process": "north", "member": member, "state": state,
        "since_ms": 0, "failures": 0, "detail": null, "failing_shards": [],
    });
    report.to_string()
}

#[test]
fn the_work_of_a_process_is_not_running_once_its_member_or_its_renewals_are_missing() {
    let mut group = Group::start(3);
    let ui = Ui::start(&group);
    let of_member = report("relay", "election", "running", Some(&group.members[2].address));
    group.put_leased("quorate/work-report/relay/1", &of_member, "1h");
    assert!(ask(&group, "work").ok().stdout.contains("running"));
    let id = group.members[2].id;
    ui.state_with("the member of the process", |state| {
        state["members"][2]["process"] == "north"
            && state["work"]["last"]["listed"][0]["process"] == format!("north (member {id})")
    });
    group.kill(2);
    wait_for("the silence", || ask(&group, "work").stdout.contains("silent"));

    let of_client = report("sweep", "election", "running", None);
    group.put_leased("quorate/work-report/sweep/1", &of_client, "20s");
    wait_for("the missed renewal", || ask(&group, "work sweep").stdout.contains("silent"));
}

#[test]
fn without_any_process_an_interrupted_or_overdue_job_counts_until_it_is_suspended() {
    let group = Group::start(1);
    let done_at = |done_ms: u64| {
        let state = json!({ "schedule": { "every_ms": 60_000 }, "done_ms": done_ms });
        ask(&group, &format!("put quorate/job/bill/state {state}")).ok();
    };
    done_at(10_000_000_000_000);
    ask(&group, "health").ok();
    let run = r#"{"slot_ms":0,"attempt":1,"process":"north","started_ms":0}"#;
    ask(&group, &format!("put quorate/job/bill/run/0 {run}")).ok();
    await_health(&group, 7, "\"bill\" is failing");
    done_at(0);
    await_health(&group, 7, "\"bill\" is overdue");

    // Beside a process that runs, the job is retired.
    let other = report("relay", "election", "running", None);
    group.put_leased("quorate/work-report/relay/1", &other, "1h");
    ask(&group, "health").ok();
    ask(&group, "delete quorate/work-report/relay/1").ok();
    await_health(&group, 7, "`quorate jobs bill --suspend`");
    ask(&group, "jobs bill --suspend").ok();
    ask(&group, "health").ok();
}

#[test]
fn replicas_without_an_anchor_are_degraded_after_one_has_left_in_order() {
    let group = Group::start(0);
    let addresses = [(); 3].map(|()| group.free_address());
    let peers = addresses.join(",");
    let serve = |address: &String| {
        let line = format!("serve --peers {peers} --expect 3 --group-name shop --listen {address}");
        let mut serve = command(&group, &format!("{line} --data-dir @{address}"));
        Running::start(serve.env_remove("QUORATE_ENDPOINTS"))
    };
    let [_first, _second, third] = addresses.each_ref().map(serve);
    let health = || ask(&group, &format!("health --endpoints {peers}"));
    wait_for("good health", || health().code == Some(0));
    crate::anchor::stop(third);
    wait_for("the missing voter", || health().stdout.contains("start another replica"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_elections_jobs_and_settings_need_few_requests() {
    let group = Group::start(1);
    let client = group.client().await;
    let lease = client.lease_grant(Duration::from_secs(3600)).await.unwrap().id;
    let state = r#"{"schedule":{"every_ms":60000},"done_ms":0}"#;
    let mut puts = Vec::new();
    for name in (0..1000).map(|number| format!("tenant-{number}")) {
        for (kind, state) in [("election", "standby"), ("job", "standby"), ("shards", "running")] {
            let key = format!("quorate/work-report/{name}/{kind}");
            puts.push(Op::put(key, report(&name, kind, state, None)).lease(lease));
        }
        puts.push(Op::put(format!("quorate/job/{name}/state"), state));
        puts.push(Op::put(format!("quorate/config-use/{name}/1"), "{}").lease(lease));
    }
    for puts in puts.chunks(100) {
        _ = puts.iter().cloned().fold(client.txn(), |txn, put| txn.then(put)).await.unwrap();
    }
    for line in ["health", "jobs", "config status"] {
        let before = client.status().await.unwrap().requests;
        ask(&group, line).ok();
        let requests = client.status().await.unwrap().requests - before;
        assert!(requests <= 30, "{line}: {requests} requests");
    }

    let last = report("tenant-999", "election", "failing", None);
    client.put("quorate/work-report/tenant-999/election", last).lease(lease).await.unwrap();
    tokio::task::block_in_place(|| Ui::start(&group).verdict("\"tenant-999\" is failing"));
}

#[needs(postgres)]
#[tokio::test]
async fn a_replica_that_was_replaced_is_no_fault_and_the_page_waits_for_a_first_group() {
    let mut service = Service::new().await;
    service.run("anchor end-wait").ok();
    let ui = Ui::of(&mut service.command("ui --listen 127.0.0.1:0"));
    ui.verdict("Unavailable");
    // The monitor falls asleep, and must not wake up with what it knew.
    tokio::time::sleep(Duration::from_secs(7)).await;
    let _kept = [service.start(), service.join()];
    let woken = ui.state_with("a verdict", |state| state["verdict"]["level"] != "neutral");
    assert!(!woken["group"].is_null(), "{woken}");
    let third = service.join();
    ui.verdict("all 3 members are ready");
    wait_for("three voters", || service.run("status").stdout.contains("3 of 3 voters"));
    drop(third);
    ui.verdict("Degraded");
    service.run("health").exits(7, "");
    let _fourth = service.join();
    // The leader removes the lost member only after a minute.
    ui.verdict("3 of 4 members are ready");
    wait_for("good health", || service.run("health").code == Some(0));
    service.store.stop().await;
}
