//! A removed flag fails with what replaces it, unless it asks for what always happens.

use crate::kit::{Group, quorate, run};
use std::fs;

#[test]
fn serve_refuses_a_removed_flag_or_field_before_it_makes_a_directory() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("a.toml"), "refound_after = '2m'").unwrap();
    let serve = |flags: &str| {
        let mut command = quorate(&["serve", "--solo", "--data-dir", "data"]);
        run(command.args(flags.split(' ')).current_dir(&dir))
    };
    serve("--detect-exits").exits(2, "--detect-exits is no longer an option");
    serve("--refound-after 2m").exits(2, "run `quorate refound`");
    serve("--config a.toml").exits(2, "run `quorate refound`");
    serve("--revisions-from-clock=false").exits(2, "begins its revisions at the clock");
    // Only the heartbeat is wrong, and its range is checked after all other values are read.
    serve("--detect-exits=false --refound-after never --revisions-from-clock --heartbeat 1ms")
        .exits(2, "--heartbeat is");
    assert!(!dir.path().join("data").exists());
}

#[test]
fn lock_and_elect_refuse_detect_exits_and_accept_its_opposite() {
    let group = Group::start(1);
    for contest in ["lock", "elect"] {
        let contend = |flag| run(&mut group.command(&[contest, "name", flag, "--", "true"]));
        contend("--detect-exits").exits(125, "use --ttl 1s");
        contend("--no-detect-exits").ok();
    }
}
