//! Tests of etcdctl's spellings, and of the completions.

use crate::auth::ask;
use crate::kit::{Group, quorate, run, run_with_input};
use quorate_test_kit::needs;
use std::process::Command;

#[test]
fn spellings_of_etcdctl_run_the_same_commands() {
    let group = Group::start(1);
    let json = |line: &str| ask(&group, &format!("{line} -w json")).ok().json();
    json("put a1 x");
    let revision = json("put a2 y")["revision"].take();
    assert_eq!(json("del a1")["deleted"], 1);
    let values = format!("get a --prefix --rev={revision} --print-value-only --consistency=s");
    assert_eq!(ask(&group, &values).ok().stdout, "x\ny\n");
    assert_eq!(ask(&group, "--write-out=simple get a --prefix --count-only").ok().stdout, "1\n");
    assert_eq!(json(&format!("compaction {revision}"))["compacted"], revision);
    for line in ["member list", "endpoint status --cluster"] {
        assert_eq!(json(line)["members"][0]["id"], group.members[0].id);
    }
    assert!(ask(&group, "endpoint health --command-timeout=30s").ok().stdout.contains("healthy"));
    let id = json("lease grant 600")["id"].take();
    assert_eq!(
        json(&format!("lease timetolive {} --keys", id.as_str().unwrap()))["ttl_ms"],
        600_000
    );
    json("snapshot save @state");
    assert_eq!(json("snapshot status @state"), json("inspect @state"));
    ask(&group, "member promote 9").exits(3, "");
    ask(&group, "member add b --peer-urls=x").exits(2, "`quorate serve --join");
    ask(&group, "snapshot restore a --data-dir b").exits(2, "`quorate restore");
    ask(&group, "get a -w protobuf").exits(2, "json, table");
}

#[needs(bash)]
#[test]
fn completions_know_commands_and_flags() {
    let script = |shell| run(&mut quorate(&["completions", shell])).ok().stdout;
    let typed = "COMP_WORDS=(quorate serve --data); COMP_CWORD=2; _quorate quorate --data serve; echo $COMPREPLY";
    let completed = run_with_input(&mut Command::new("bash"), (script("bash") + typed).as_bytes());
    assert_eq!(completed.ok().stdout, "--data-dir\n");
    for (shell, words) in [("zsh", "#compdef quorate"), ("fish", "complete -c quorate")] {
        let script = script(shell);
        assert!(script.contains(words) && script.contains("keep-alive"), "{shell}");
    }
}
