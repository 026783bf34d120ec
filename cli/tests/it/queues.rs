//! Tests of `locks` and `elections`.

use crate::kit::{Group, Running, wait_for};
use quorate::Op;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

const TTL: Duration = Duration::from_secs(600);

fn rows(table: &str) -> Vec<Vec<&str>> {
    table.lines().map(|line| line.split_whitespace().collect()).collect()
}

/// The first entry of a listing, once it has a waiter.
fn with_waiter(group: &Group, command: &str, name: &str) -> Value {
    wait_for("the waiter", || {
        let queue = group.run(&[command, name, "--json"]).ok().json()[command][0].take();
        queue["waiters"][0].is_object().then_some(queue)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_lists_holders_and_waiters_by_their_real_names() {
    let group = Group::start(1);
    let session = group.client().await.session(TTL).await.unwrap();
    let held = session.lock_as("bill/ü", "first").await.unwrap();
    let _other = session.lock_as("bill", "\x1b[2J").await.unwrap();
    let _waiter =
        Running::start(&mut group.command(&["lock", "bill/ü", "--as", "next", "--", "true"]));

    let lock = with_waiter(&group, "locks", "bill/ü");
    let (token, lease) = (held.token().to_string(), session.lease_id().to_string());
    let holder =
        json!({ "token": token.parse::<u64>().unwrap(), "lease": lease, "value": "first" });
    assert_eq!((&lock["name"], &lock["holder"]), (&json!("bill/ü"), &holder));
    let table = group.run(&["locks"]).ok().stdout;
    let listed = rows(&table);
    assert_eq!(listed[1][..5], ["bill/ü", "holds", &token, &lease, "first"]);
    assert_eq!((listed[2][1], listed[2][4], listed[3][0]), ("waits", "next", "bill"));
    assert!(listed.len() == 4 && !table.contains('\x1b'), "{table}");
    assert_eq!(rows(&group.run(&["locks", "bill"]).ok().stdout).len(), 2);
    assert_eq!(group.run(&["locks", "free", "--json"]).ok().json()["locks"], json!([]));
}

#[tokio::test(flavor = "multi_thread")]
async fn elections_lists_the_leader_and_the_candidates_with_their_priorities() {
    let group = Group::start(1);
    let session = group.client().await.session(TTL).await.unwrap();
    let election = session.election("a b").priority(10);
    let leadership = election.campaign("one").await.unwrap();
    let _waiter =
        Running::start(&mut group.command(&["elect", "a b", "--as", "two", "--", "true"]));

    let listed = with_waiter(&group, "elections", "a b");
    let (leader, waiter) = (&listed["leader"], &listed["waiters"][0]);
    assert_eq!(leader["token"].to_string(), leadership.token().to_string());
    assert_eq!((&leader["value"], &leader["priority"]), (&json!("one"), &json!(10)));
    assert_eq!((&waiter["value"], &waiter["priority"]), (&json!("two"), &json!(0)));
    let table = group.run(&["elections"]).ok().stdout;
    assert!(table.contains("a b   leads") && table.contains("10        one"), "{table}");
}

#[tokio::test]
async fn a_queue_of_several_pages_is_listed_in_the_order_of_arrival() {
    let group = Group::start(1);
    let client = group.client().await.namespace("shop/");
    // Later contenders get smaller keys, so the holder is on the last page of its queue.
    for batch in (0..25).rev() {
        let key = |number| format!("quorate/lock/long/{batch:02}-{number:02}");
        let puts = (0..100).map(|number| Op::put(key(number), batch.to_string()));
        _ = puts.fold(client.txn(), |txn, put| txn.then(put)).await.unwrap();
    }
    client.put("quorate/lock/short/1", "").await.unwrap();
    client.put("quorate/lock/no-queue", "").await.unwrap();

    let locks = group.run(&["locks", "--namespace", "shop/", "--json"]).ok().json()["locks"].take();
    assert_eq!((locks.as_array().unwrap().len(), &locks[0]["holder"]["value"]), (2, &json!("24")));
    assert_eq!(locks[0]["waiters"].as_array().unwrap().len(), 2499);
    assert_eq!(group.run(&["locks", "--namespace", "shop/"]).ok().stdout.lines().count(), 2502);
    assert_eq!(group.run(&["locks"]).ok().stdout.lines().count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn step_down_waits_until_the_leader_has_resigned() {
    let group = Group::start(1);
    let session = group.client().await.session(TTL).await.unwrap();
    let leadership = session.election("a b").campaign("one").await.unwrap();
    let _work = session.client().spawn(async move { leadership.stop_requested().await });
    let command = ["elections", "a b", "--step-down", "--json"];
    assert_eq!(group.run(&command).ok().json(), json!({ "stepped_down": "one" }));
    assert!(group.run(&command[..3]).stderr.contains("has no leader") && session.is_alive());
}

/// The time of the first queue, and whether it is only a lower bound.
fn held(group: &Group, command: &str, name: &str) -> Option<(Duration, bool)> {
    let queue = group.run(&[command, name, "--json"]).ok().json()[command][0].take();
    let time = Duration::from_millis(queue["held_ms"].as_u64()?);
    Some((time, queue["is_held_lower_bound"] == true))
}

/// Waits until the holder has held it for `seconds`. Returns whether that is only a lower bound.
fn wait_until_held(group: &Group, command: &str, name: &str, seconds: u64) -> bool {
    let is_long = |(time, _): &(Duration, bool)| time.as_secs() >= seconds;
    wait_for("the time", || held(group, command, name).filter(is_long)).1
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_counts_from_the_release_of_the_predecessor_and_not_from_the_wait() {
    let group = Group::start(1);
    let client = group.client().await;
    // The request also makes the member note that it is ready.
    client.admin().revision_marks().await.unwrap();
    let session = client.session(TTL).await.unwrap();
    let _stuck = session.election("stuck").campaign("one").await.unwrap();
    let first = session.lock("busy").await.unwrap();
    let _next = Running::start(&mut group.command(&["lock", "busy", "--", "sleep", "300"]));
    with_waiter(&group, "locks", "busy");
    client.put("quorate/lock/busy/gives-up", "").await.unwrap();
    let _clock = session.lock("clock").await.unwrap();
    wait_until_held(&group, "locks", "clock", 3);

    let released = Instant::now();
    first.release().await.unwrap();
    wait_until_held(&group, "locks", "busy", 2);
    client.delete("quorate/lock/busy/gives-up").await.unwrap();
    let (busy, _) = held(&group, "locks", "busy").unwrap();
    assert!(busy.as_secs() >= 2 && busy <= released.elapsed(), "{busy:?}");
    assert!(held(&group, "elections", "stuck").unwrap().0 >= busy + Duration::from_secs(3));
    wait_for("an exact time", || !wait_until_held(&group, "locks", "busy", 2));
    let table = group.run(&["locks", "busy"]).ok().stdout;
    assert_eq!(rows(&table)[0][5], "HELD");
    assert!(rows(&table)[1][5].ends_with(['s', 'm']), "{table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hold_from_before_a_compaction_or_a_restart_has_only_a_lower_bound() {
    let mut group = Group::start(1);
    let client = group.client().await;
    client.put("quorate/lock/old/1", "").await.unwrap();
    wait_until_held(&group, "locks", "old", 1);
    client.put("other", "").await.unwrap();
    let revision = group.run(&["status", "--json"]).ok().json()["members"][0]["revision"].take();
    group.run(&["compact", &revision.to_string()]).ok();
    assert!(wait_until_held(&group, "locks", "old", 1));

    client.put("quorate/lock/new/1", "").await.unwrap();
    wait_until_held(&group, "locks", "new", 1);
    let restarted = Instant::now();
    group.restart(0);
    assert!(wait_until_held(&group, "locks", "new", 1));
    assert!(held(&group, "locks", "new").unwrap().0 <= restarted.elapsed());
    assert!(group.run(&["locks", "new"]).ok().stdout.contains("at least "));
}

#[tokio::test(flavor = "multi_thread")]
async fn force_out_takes_a_name_and_says_what_else_the_holder_loses() {
    let group = Group::start(1);
    let client = group.client().await;
    let other = client.session(TTL).await.unwrap();
    let _kept = other.lock("kept").await.unwrap();
    let session = client.session(TTL).await.unwrap();
    let lock = session.lock("customer/17").await.unwrap();
    let leadership = session.election("relay").campaign("one").await.unwrap();
    let lease = session.lease_id();
    for key in [
        "quorate/lock/kept/later",
        "quorate/shards/mail/owner/00001/a",
        "quorate/shards/mail/owner/00002/a",
        "quorate/shards/mail/plan/process/a",
        "shop/quorate/job/night%20ly/running/a",
        "plain",
    ] {
        client.put(key, "").lease(lease).await.unwrap();
    }
    let _holder = client.spawn(async move {
        let _leadership = leadership;
        lock.run(std::future::pending::<()>()).await.unwrap_err();
    });

    let forced = group.run(&["leases", "force-out", "customer/17", "--json"]).ok();
    let note: Value = serde_json::from_str(forced.stderr.lines().next().unwrap()).unwrap();
    assert_eq!(
        note["note"],
        "the holder loses the leadership of \"relay\", the lock \"customer/17\", 2 shards of \
         \"mail\", the run of the job \"night ly\", its place in the queue of the lock \"kept\", \
         1 plain key"
    );
    assert_eq!(forced.json()["forced_out"], lease.to_string());
    assert_eq!(forced.json()["lost"][2], json!({ "kind": "shards", "name": "mail", "count": 2 }));
    assert!(!session.is_alive() && other.is_alive());
    group.run(&["leases", "force-out", "relay"]).exits(3, "no lock or election \"relay\" is held");
}

#[tokio::test(flavor = "multi_thread")]
async fn force_out_refuses_a_name_with_two_meanings() {
    let group = Group::start(1);
    let client = group.client().await;
    let hold = async |queue: &str| {
        let lease = client.lease_grant(TTL).await.unwrap().id;
        client.put(format!("quorate/{queue}/a"), "").lease(lease).await.unwrap();
        lease
    };
    let first = hold("lock/both").await;
    hold("election/both").await;
    hold(&format!("lock/{first}")).await;
    hold("lock/999").await;
    let cafe = hold("election/cafe").await;
    let force_out = |text: &str| group.run(&["leases", "force-out", text]);
    force_out("both").exits(2, "for the holder of the lock, or");
    force_out(&first.to_string()).exits(2, &format!("for lease {first}"));
    force_out("999").exits(2, "ambiguous");
    assert_eq!(client.lease_list().await.unwrap().len(), 5);
    assert!(force_out("cafe").ok().stdout.contains(&format!("lease {cafe} ")));
    force_out(&format!("{:016x}-0", first.get())).exits(0, "the lock \"both\"");
}
