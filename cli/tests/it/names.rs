//! Tests of the names of groups, members and holders in the output.

use crate::kit::{Group, Running, quorate, run, wait_for};
use quorate::Node;

#[tokio::test(flavor = "multi_thread")]
async fn status_and_members_show_names_after_their_other_columns() {
    let group = Group::start(0);
    let founders = [group.free_address(), group.free_address()];
    let found = |name: &str, at: usize| {
        let node = Node::builder(group.path(name)).listen(&founders[at]).group_name("billing");
        node.display_name(name).form(&founders).into_future()
    };
    let (north, south) = tokio::try_join!(found("north", 0), found("south", 1)).unwrap();
    wait_for("the introduction", || (north.status().profiles.len() == 2).then_some(()));
    north.ready().await.unwrap();
    let ask = |args: &[&str]| run(quorate(args).args(["--endpoints", &founders[0]])).ok();
    let row = |table: &str| table.lines().find(|it| it.contains(&founders[1])).unwrap().to_owned();
    for command in ["status", "members"] {
        let listed = ask(&[command, "--json"]).json();
        let mut members = listed["members"].as_array().unwrap().iter();
        assert_eq!(members.find(|it| it["id"] == south.id().get()).unwrap()["name"], "south");
        assert_eq!(listed["group_name"], "billing");
    }
    let members = ask(&["members"]).stdout;
    assert!(row(&members).ends_with("south  billing") && members.lines().count() == 3, "{members}");

    south.shutdown().await.unwrap();
    let status = ask(&["status"]).stdout;
    assert!(row(&status).contains("no answer") && row(&status).ends_with("south"), "{status}");
    assert!(status.contains("the group is named \"billing\""), "{status}");
}

#[test]
fn holder_of_a_lock_shows_by_its_name_or_as_host_and_process() {
    let group = Group::start(1);
    let lock = |flags: &[&str]| {
        let command = ["--", "sh", "-c", "echo up; exec sleep 300"];
        Running::start(&mut group.command(&[&["lock", "a/b c"], flags, &command].concat()))
    };
    let first = lock(&["--as", "nightly report"]);
    first.stdout_line("up");
    lock(&["--wait", "0"]).finish().exits(124, "is held by \"nightly report\" (lease ");
    let second = lock(&[]);
    second.stderr_line("is held: waiting for \"nightly report\"");
    let process = format!(":{}", second.pid().as_raw_nonzero());
    let table = wait_for("the waiter", || {
        Some(group.run(&["leases"]).ok().stdout)
            .filter(|it| it.matches("quorate/lock").count() == 2)
    });
    assert!(table.contains("nightly report") && table.contains(&process), "{table}");
    assert!(!table.contains("remote client"), "{table}");
    let listed = group.run(&["leases", "--json"]).ok().json();
    let leases = listed["leases"].as_array().unwrap();
    assert!(leases.iter().any(|it| it["holders"][0] == "nightly report"), "{listed}");
}
