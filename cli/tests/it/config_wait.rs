//! Tests of the wait of `config set` with ignored fields, and with processes that have ended.

use crate::kit::{Group, Running, wait_for};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeMap;
use tokio::runtime::Runtime;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct OldSettings {
    payouts: bool,
    tenants: BTreeMap<String, Rate>,
    rules: Vec<Rate>,
    retry: Option<Retry>,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct NewSettings {
    payouts: bool,
    burst: Rate,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Rate {
    rate: u32,
}

#[derive(Serialize, Deserialize)]
enum Retry {
    Steady(Rate),
}

/// Runs a service that follows the key `k`, until the runtime is dropped.
fn follower<T>(group: &Group, name: &str) -> Runtime
where
    T: Default + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    let runtime = Runtime::new().unwrap();
    let builder = quorate::App::from_vars("shop", [("QUORATE_ENDPOINTS", &group.addresses()[0])]);
    runtime.spawn(builder.unwrap().address(name).run(async move |app| {
        let _settings = app.config("k", T::default()).await?;
        std::future::pending::<quorate::Result<()>>().await
    }));
    wait_for(name, || group.run(&["config", "status"]).stdout.contains(name));
    runtime
}

#[test]
fn a_wait_fails_if_the_write_adds_a_field_that_all_processes_ignore() {
    let group = Group::start(1);
    let set = |yaml: &str| group.run(&["config", "set", "k", yaml, "--format=yaml"]);
    let _old = follower::<OldSettings>(&group, "north");
    for (yaml, field) in [
        ("payout: false", "payout"),
        ("tenants: {shop1: {rat: 1}}", "tenants.shop1.rat"),
        ("tenants: {shop1: {rat: 1}, shop2: {rat: 1}}", "tenants.shop1.rat, tenants.shop2.rat"),
        ("retry: !Steady {rat: 1}", "retry.Steady.rat"),
        ("rules: [{note: a}]", "rules.note"),
    ] {
        set(yaml).exits(13, &format!("all processes ignore: {field};"));
    }
    group.run(&["get", "k"]).exits(3, "");
    group.run(&["config", "set", "k", r#"{"rules":[{"note":"a"}]}"#, "--no-wait"]).ok();
    set("rules: [{rate: 1}, {note: b}]").exits(0, "ignores the unknown fields rules.1.note");
    set("{payouts: 5, payout: true}").exits(13, "north refuses it");
    set("{payouts: true, payout: true}").exits(13, "all processes ignore: payout;");

    let _new = follower::<NewSettings>(&group, "south");
    set("{burst: {rate: 1}, rules: []}").exits(0, "ignores the unknown fields burst");
    set("{burst: {rat: 1}, rules: []}").exits(13, "all processes ignore: burst.rat;");
}

#[test]
fn a_temporary_value_keeps_its_end_when_the_service_refuses_the_next_one() {
    let group = Group::start(1);
    let _service = follower::<Rate>(&group, "north");
    let set = |value: &str, flag: &str| group.run(&["config", "set", "k", value, flag]);
    let stored = || {
        let entry = group.run(&["get", "k", "--json"]).ok().json()["entries"][0].take();
        ["value", "expires_at", "lease"].map(|field| entry[field].clone())
    };
    let refuses_and_puts_back = || {
        let before = stored();
        set(r#"{"rate":6}"#, "--wait").exits(6, "--keep-ttl");
        set(r#"{"rate":6}"#, "--dry-run").exits(6, "--keep-ttl");
        for flag in ["--keep-ttl", "--no-ttl", "--ttl=2h"] {
            set(r#"{"rate":-1}"#, flag).exits(13, "the earlier value is stored again");
            assert_eq!(stored(), before, "{flag}");
        }
    };
    let revision = group.run(&["config", "set", "k", r#"{"rate":5}"#, "--ttl=1h", "--json"]);
    let revision = revision.ok().json()["revision"].to_string();
    wait_for("the history", || group.run(&["config", "history", "k"]).stdout.contains(&revision));
    refuses_and_puts_back();
    group.put_leased("k", r#"{"rate":4}"#, "1h");
    refuses_and_puts_back();
    group.run(&["config", "rollback", "k", &revision]).exits(6, "--no-ttl");
    group.run(&["config", "rollback", "k", &revision, "--no-ttl"]).ok();
    assert_eq!(stored(), [json!(r#"{"rate":5}"#), json!(null), json!(null)]);
}

/// Writes the report of a process that has seen every revision, or none.
fn report(group: &Group, id: usize, member: Option<&str>, has_seen: bool) {
    let revision = if has_seen { 1_u64 << 62 } else { 0 };
    let report = json!({ "process": format!("p{id}"), "member": member, "revision": revision });
    let key = format!("quorate/config-use/k/{id}");
    group.put_leased(&key, &report.to_string(), "1h");
}

#[test]
fn a_wait_skips_a_dead_replica_only_after_another_has_replaced_it() {
    let mut group = Group::of_replicas(4);
    let voters = wait_for("three voters", || {
        let status =
            Runtime::new().unwrap().block_on(async { group.client().await.status().await });
        let status = status.ok().filter(|status| status.members.len() == 4)?;
        let voters = status.members.iter().filter(|(id, _)| status.voters.contains(id));
        let voters = Vec::from_iter(voters.map(|(_, address)| address.clone()));
        (voters.len() == 3).then_some(voters)
    });
    let addresses = group.addresses();
    let dead = addresses.iter().position(|address| *address == voters[0]).unwrap();
    for (id, address) in addresses.iter().enumerate().filter(|(id, _)| *id != dead) {
        report(&group, id, Some(address), true);
    }
    let set = |group: &Group, limit| group.run(&["config", "set", "k", "1", "--wait", limit]);
    set(&group, "--timeout=3s").exits(13, &format!("the member {} is silent", addresses[dead]));

    group.kill(dead);
    let survivors = Vec::from_iter(addresses.iter().filter(|it| **it != addresses[dead]));
    let is_replaced = |endpoint: &String| {
        let status = group.run(&["config", "status", "--endpoints", endpoint]).stdout;
        status.contains("PROCESS") && !status.contains("silent")
    };
    wait_for("the replacement", || survivors.iter().any(|endpoint| is_replaced(endpoint)));
    // The result does not depend on the member that the command happens to use.
    for endpoint in survivors {
        assert!(is_replaced(endpoint), "{endpoint} still counts the dead replica");
    }
    assert!(set(&group, "--timeout=60s").ok().stdout.contains("taken by 3 processes"));
    report(&group, dead, Some(&addresses[dead]), false);
    set(&group, "--timeout=5s").exits(0, &format!("p{dead} does not count"));
}

#[test]
fn a_process_that_vanishes_during_a_wait_fails_it_unless_another_replaces_it() {
    let group = Group::start(1);
    report(&group, 1, None, true);
    let vanish = |value: &str, limit| {
        report(&group, 2, None, false);
        let set =
            Running::start(&mut group.command(&["config", "set", "k", value, "--wait", limit]));
        set.stderr_line("the write");
        group.run(&["del", "quorate/config-use/k/2"]).ok();
        set
    };
    vanish("1", "--timeout=3s").finish().exits(13, "p2 is silent");
    let set = vanish("2", "--timeout=60s");
    report(&group, 3, None, true);
    assert!(set.finish().ok().stdout.contains("taken by 2 processes"));
}
