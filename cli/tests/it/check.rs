//! Tests of `check`.

use crate::kit::{Group, quorate, run};
use rustix::process::Signal;

/// With the longest heartbeat, a busy machine is good enough too.
const CHECK: [&str; 5] = ["check", "--heartbeat", "10s", "--duration", "300ms"];

#[test]
fn disk_is_measured_and_nothing_is_left_on_it() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let ran = run(quorate(&CHECK).arg("--json").arg("--dir").arg(dir.path()));
    let disk = &ran.json()["checks"][0];
    let is_in_memory = disk["problem"].as_str().is_some_and(|it| it.contains("in memory"));
    ran.exits(if is_in_memory { 7 } else { 0 }, "");
    assert!(disk["kind"] == "disk" && disk["max_ms"].as_f64() > Some(0.0), "{disk}");
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);

    run(quorate(&CHECK).arg("--dir").arg(dir.path().join("missing")))
        .exits(2, "writable directory");
    run(&mut quorate(&CHECK)).exits(2, "--dir");
    run(quorate(&["check"]).env("QUORATE_HEARTBEAT", "1ms")).exits(2, "20ms");
}

#[test]
fn members_and_hosts_without_one_are_measured_and_silence_is_bad() {
    let group = Group::start(1);
    let endpoints = format!("{},{}", group.members[0].address, group.free_address());
    let checked =
        run(group.command(&CHECK).args(["--json", "--endpoints", &endpoints])).ok().json();
    assert_eq!([0, 1].map(|at| &checked["checks"][at]["kind"]), ["member", "host"]);
    assert!([0, 1].iter().all(|at| checked["checks"][at]["samples"].as_u64() > Some(0)));

    group.signal(0, Signal::STOP);
    let table = run(group.command(&CHECK).args(["--timeout", "1s"])).exits(7, "").stdout;
    assert!(
        table.contains("no member answers") && table.contains("bad for a heartbeat"),
        "{table}"
    );
    run(quorate(&CHECK).args(["--endpoints", "localhost"])).exits(2, "has no port");
}
