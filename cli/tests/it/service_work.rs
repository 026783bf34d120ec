//! Tests of `work`, and of what `health`, `elections` and the page say about the work of an `App`.

use crate::auth::{ask, ask_as, protect};
use crate::kit::{Group, wait_for};
use crate::ui::Ui;
use crate::ui::browser::Browser;
use quorate::App;
use quorate::recipes::{Leadership, Schedule};
use quorate_test_kit::needs;
use std::future::pending;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Runs a service as a remote client, until the runtime is dropped. A starved test keeps its
/// session, and work counts as frozen after 20 s.
pub fn service(group: &Group, name: &str, spawn: impl FnOnce(&App)) -> Runtime {
    service_with(group, name, Duration::from_secs(20), spawn)
}

pub fn service_with(group: &Group, name: &str, ttl: Duration, spawn: impl FnOnce(&App)) -> Runtime {
    let runtime = Builder::new_multi_thread().worker_threads(3).enable_all().build().unwrap();
    let builder = App::from_vars("shop", [("QUORATE_ENDPOINTS", group.addresses().join(","))]);
    let app = runtime.block_on(builder.unwrap().address(name).time_to_live(ttl).start()).unwrap();
    let entered = runtime.enter();
    spawn(&app);
    drop(entered);
    runtime
}

/// Fails while `is_broken` is set.
pub async fn relay(is_broken: Arc<AtomicBool>, lead: Arc<Leadership>) -> io::Result<()> {
    if is_broken.load(Relaxed) {
        return Err(io::Error::other("cannot connect to db-1:5432: connection refused"));
    }
    lead.stop_requested().await;
    Ok(())
}

pub fn await_health(group: &Group, code: i32, words: &str) {
    wait_for(words, || {
        let health = ask(group, "health");
        health.code == Some(code) && health.stdout.contains(words)
    });
}

#[test]
fn all_tools_name_failing_work_until_it_runs_again() {
    let group = Group::start(1);
    ask(&group, "work").exits(3, "no process reports work");
    let is_broken = Arc::new(AtomicBool::new(true));
    let spawn = |app: &App| app.spawn_leader("relay", Arc::clone(&is_broken), relay);
    let _services = ["north", "south"].map(|name| service(&group, name, spawn));
    await_health(&group, 7, "the work of the election \"relay\" is failing in north, south");
    ask(&group, "elections").exits(0, "in a row, the last: cannot connect to db-1");
    let work = ask(&group, "work --json").exits(7, "").json();
    assert_eq!(work["work"][0]["state"], "failing");
    assert!(work["work"][0]["failures"].as_u64() >= Some(4), "{work}");
    assert!(ask(&group, "work relay").exits(7, "").stdout.contains("\nsouth    election  failing"));
    ask(&group, "work relai").exits(3, "with the name \"relai\"");

    is_broken.store(false, Relaxed);
    wait_for("work that runs", || ask(&group, "work").stdout.contains("relay  election  running"));
    ask(&group, "health").ok();
    Ui::start(&group).state_with("the age of the leadership", |state| {
        state["queues"]["last"]["listed"][0]["held"]["ms"].as_u64() >= Some(2000)
    });
}

#[needs(chromium)]
#[test]
fn the_page_names_failing_work_and_its_error() {
    let group = Group::start(1);
    let is_broken = Arc::new(AtomicBool::new(true));
    let _service = service(&group, "north", |app| app.spawn_leader("relay", is_broken, relay));
    let (mut browser, ui) = (Browser::start(), Ui::start(&group));
    browser.open(&ui.url());
    browser.wait_for_text("#verdict.bad", "\"relay\" is failing");
    browser.wait_for_text("main > :first-child #work", "connection refused");
}

#[test]
fn frozen_work_is_named_although_it_leads() {
    let group = Group::start(1);
    let (thaw, frozen) = std::sync::mpsc::channel::<()>();
    let frozen = Arc::new(std::sync::Mutex::new(frozen));
    let _service = service_with(&group, "north", Duration::from_secs(5), |app| {
        app.spawn_leader("relay", frozen, async |frozen, _| {
            // This keeps the runtime's other threads free for the session.
            tokio::task::block_in_place(|| _ = frozen.lock().unwrap().recv());
            pending::<io::Result<()>>().await
        });
    });
    // After a failed assertion, the runtime could not end before this is dropped.
    let thaw = thaw;
    await_health(&group, 7, "\"relay\" is frozen in north");
    drop(thaw);
    await_health(&group, 0, "healthy");
}

#[test]
fn a_failing_job_is_named_until_it_is_suspended_and_a_denied_check_is_noted() {
    let group = Group::start(1);
    let service = service(&group, "north", |app| {
        let schedule = Schedule::every(Duration::from_secs(1)).unwrap();
        app.spawn_job("mail", schedule, (), async |(), _| Err(io::Error::other("no relay")));
    });
    await_health(&group, 7, "the job \"mail\" is failing in north: at least");
    ask(&group, "jobs mail --suspend").ok();
    assert!(ask(&group, "work").ok().stdout.contains("suspended"));
    ask(&group, "health").ok();

    drop(service);
    protect(&group);
    assert!(ask_as(&group, "app", "health").stderr.contains("the work is not checked"));
    ask_as(&group, "root", "role grant app monitor").ok();
    assert_eq!(ask_as(&group, "app", "health").stderr, "");
    ask_as(&group, "app", "get quorate/config-default/ --prefix").exits(10, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_without_reports_is_shown_and_is_no_fault() {
    let group = Group::start(1);
    let session = group.client().await.session(Duration::from_secs(600)).await.unwrap();
    let _old = session.election("relay").campaign("old").await.unwrap();
    tokio::task::block_in_place(|| {
        let _new = service(&group, "new", |app| app.spawn_leader("relay", Arc::default(), relay));
        wait_for("the report", || ask(&group, "work").stdout.contains("not reporting  -    old"));
        ask(&group, "health").ok();
    });
}

#[test]
fn a_dropped_run_degrades_the_health_until_one_succeeds_and_missed_slots_are_listed() {
    let group = Group::start(1);
    let state = r#"{"schedule":{"every_ms":86400000},"done_ms":0}"#;
    group.run(&["put", "quorate/job/bill/state", state]).ok();
    let hangs = Arc::new(AtomicBool::new(true));
    let _service = service(&group, "north", |app| {
        let nightly = Schedule::every(Duration::from_secs(86_400)).unwrap();
        app.spawn_job("bill", nightly, Arc::clone(&hangs), async |hangs, _| {
            if hangs.swap(false, Relaxed) { pending().await } else { io::Result::Ok(()) }
        });
    });
    wait_for("the run", || !hangs.load(Relaxed));
    assert!(ask(&group, "jobs bill").ok().stdout.contains(" slots, up to 20"));
    ask(&group, "delete --prefix quorate/job/bill/running/").ok();
    await_health(&group, 7, "--run-now");
    ask(&group, "jobs bill --run-now").ok();
    await_health(&group, 0, "healthy");
}
