//! Tests of `status`, `health`, `events`, and of the commands that change the members.

use crate::kit::{Group, Running, run, wait_for};
use rustix::process::Signal;
use serde_json::{Value, json};

fn ids_with(group: &Group, field: &str) -> Vec<u64> {
    let listed = group.run(&["members", "--json"]).ok().json();
    let members = listed["members"].as_array().unwrap().iter();
    members.filter(|it| it[field] == true).map(|it| it["id"].as_u64().unwrap()).collect()
}

fn wait_for_health(group: &Group, code: i32) -> Value {
    wait_for("the health", || {
        let ran = group.run(&["health", "--json", "--timeout", "3s"]);
        (ran.code == Some(code)).then(|| ran.json())
    })
}

fn row(status: &Value, id: u64) -> &Value {
    status["members"].as_array().unwrap().iter().find(|it| it["id"] == id).unwrap()
}

#[test]
fn status_and_health_follow_the_loss_of_one_member_and_of_the_majority() {
    let mut group = Group::start(3);
    group.run(&["put", "a", "1"]).ok();
    assert_eq!(wait_for_health(&group, 0), json!({ "health": "healthy", "problems": [] }));
    let (first, ids) = (group.addresses().remove(0), [0, 1, 2].map(|at| group.members[at].id));
    let status = group.run(&["status", "--json", "--endpoints", &first]).ok().json();
    assert!(ids.iter().all(|id| row(&status, *id)["answers"] == true), "{status}");
    assert_eq!(status["quorum"], 2);

    // The address of a member that was replaced stays in lists of endpoints.
    let stray = group.free_address();
    let health = group.run(&["health", "--endpoints", &format!("{first},{stray}")]).ok();
    assert!(health.stderr.contains(&format!("{stray} refuses")), "{}", health.stderr);

    group.kill(2);
    assert_eq!(wait_for_health(&group, 7)["health"], "degraded");
    let table = wait_for("the alarm", || {
        Some(group.run(&["status"]).ok().stdout).filter(|it| it.contains("alarm of member"))
    });
    assert!(
        table.lines().any(|it| it.starts_with(&ids[2].to_string()) && it.ends_with("no answer"))
    );
    assert!(table.contains("2 of 3 voters answer"), "{table}");

    // A paused member accepts connections, and so has to time out.
    group.signal(1, Signal::STOP);
    assert_eq!(wait_for_health(&group, 4)["health"], "unavailable");
    let status = wait_for("the loss of the leader", || {
        let ran = group.run(&["status", "--json", "--timeout", "1s"]);
        (ran.code == Some(0)).then(|| ran.json()).filter(|it| it["leader"].is_null())
    });
    assert_eq!(ids.map(|id| row(&status, id)["answers"] == true), [true, false, false]);
    assert_eq!(row(&status, ids[0])["is_ready"], false);
    wait_for("the advice for a group without an anchor", || {
        group.run(&["health", "--timeout", "1s"]).stderr.contains("quorate recover")
    });
    assert_eq!(group.run(&["get", "a", "--serializable", "--value-only"]).ok().stdout, "1");
    group.run(&["members", "--timeout", "1s"]).exits(4, "");
    assert!(group.run(&["events"]).ok().stdout.contains("does not lead any more"));

    group.kill(0);
    group.kill(1);
    group.run(&["status"]).exits(4, "no endpoint answers");
    assert_eq!(group.run(&["health", "--json"]).exits(4, "").json()["health"], "unavailable");
}

#[test]
fn leadership_moves_to_a_member_named_by_address_and_events_tell() {
    let group = Group::start(3);
    let leader = ids_with(&group, "is_leader")[0];
    let next = group.members.iter().find(|it| it.id != leader).unwrap();
    let typed = format!(" http://{}/", next.address);
    assert_eq!(group.run(&["move-leader", &typed, "--json"]).ok().json()["leader"], next.id);
    assert_eq!(ids_with(&group, "is_leader"), [next.id]);
    let table = group.run(&["members"]).ok().stdout;
    assert!(table.lines().any(|it| it.contains(&next.address) && it.contains("leader")), "{table}");
    wait_for("the event", || {
        let events = group.run(&["events", "--json"]).ok().json();
        let is_found = |it: &Value| it["event"]["leader_found"]["leader"] == next.id;
        events["events"].as_array().unwrap().iter().any(is_found).then_some(())
    });

    group.run(&["move-leader", "999999"]).exits(3, "999999");
    group.run(&["move-leader", &group.free_address()]).exits(3, &next.address);
    group.run(&["move-leader", "second"]).exits(2, "an id or a host:port");
}

#[test]
fn lost_member_is_replaced_at_its_own_address() {
    let mut group = Group::start(3);
    let (lost, address) = (group.members[2].id, group.members[2].address.clone());
    group.run(&["replace", &address]).exits(2, "no learner");
    group
        .run(&["replace", &address, "--with", &group.members[0].address])
        .exits(2, "voter already");
    group.kill(2);
    let new = group.join_at(address.clone());
    let new = group.members[new].id;

    let status = group.run(&["status", "--json"]).ok().json();
    assert_eq!([lost, new].map(|id| row(&status, id)["answers"] == true), [false, true]);
    group.run(&["remove", &address]).exits(2, "several members have this address");
    let replaced = group.run(&["replace", &address, "--json"]).ok().json();
    assert_eq!(replaced, json!({ "removed": lost, "promoted": new }));
    let mut voters = [group.members[0].id, group.members[1].id, new];
    voters.sort();
    assert_eq!(ids_with(&group, "is_voter"), voters);
    group.run(&["replace", &lost.to_string(), "--with", &new.to_string()]).ok();
    wait_for_health(&group, 0);
}

#[test]
fn two_voters_are_degraded_and_the_step_that_health_names_ends_that() {
    let mut group = Group::start(2);
    group.run(&["health"]).exits(7, "");
    assert!(group.run(&["health"]).stdout.contains("two voters"));
    let learner = group.join();
    let learner = group.members[learner].id.to_string();
    let step = format!("`quorate promote {learner}`");
    wait_for("the step", || group.run(&["health"]).stdout.contains(&step));
    group.run(&["promote", &learner]).ok();
    wait_for_health(&group, 0);
}

#[test]
fn promote_waits_for_a_learner_and_remove_keeps_the_last_voter() {
    let mut group = Group::start(1);
    let at = group.join();
    let (founder, learner) = (group.members[0].id, group.members[at].id.to_string());
    group.run(&["promote", &learner]).exits(6, "QUORATE_JOIN=");
    group.restart_with_join(0);
    group.kill(at);
    wait_for("the silence of the learner", || {
        let members = group.run(&["members", "--json"]).ok().json();
        (members["members"][1]["silent_for_ms"].as_u64() > Some(2500)).then_some(())
    });
    let gave_up = run(&mut group.command(&["promote", &learner, "--wait", "0"]));
    assert!(matches!(gave_up.code, Some(4 | 5)), "{gave_up:?}");
    assert!(gave_up.stderr.contains("run the command again"), "{gave_up:?}");

    let promote = Running::start(&mut group.command(&["promote", &learner, "--timeout", "2s"]));
    promote.stderr_line("waiting for up to 10m");
    group.restart(at);
    assert_eq!(promote.finish().ok().stdout, format!("member {learner} is a voter\n"));
    assert_eq!(ids_with(&group, "is_voter").len(), 2);

    group.run(&["remove", &learner]).ok();
    assert_eq!(ids_with(&group, "is_voter"), [founder]);
    group.run(&["remove", &founder.to_string()]).exits(6, "");
}
