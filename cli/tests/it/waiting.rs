//! Tests of `lock` and `elect` that start while the group is down.

use crate::kit::{Group, Running, run};

#[test]
fn contenders_wait_for_a_group_that_is_down_for_as_long_as_they_are_told() {
    let mut group = Group::start(1);
    group.kill(0);
    let start = |command: &str, flags: &[&str]| {
        let args = [&[command, "job", "--timeout", "500ms"], flags, &["--", "echo", "ran"]];
        Running::start(&mut group.command(&args.concat()))
    };
    let patient = [start("lock", &[]), start("elect", &["--wait", "10m"])];
    let (limited, not_at_all) =
        (start("elect", &["--wait", "1s"]), start("lock", &["--wait", "0"]));
    let address = group.members[0].address.clone();
    for running in &patient {
        running.stderr_line(&format!("waiting for the group at {address}"));
    }
    limited.finish().exits(124, "gave up on \"job\"").exits(124, &address);
    not_at_all.finish().exits(125, &address);

    group.restart(0);
    for running in patient {
        assert_eq!(running.finish().ok().stdout, "ran\n");
    }
}

#[test]
fn errors_that_cannot_pass_end_the_wait() {
    let group = Group::start_with(1, true, |_| {});
    let lock = || group.command(&["lock", "job", "--timeout", "1s", "--", "true"]);
    run(lock().env("QUORATE_ENDPOINTS", "localhost")).exits(125, "has no port");
    let mut anonymous = lock();
    run(anonymous.env_remove("QUORATE_CERT").env_remove("QUORATE_KEY")).exits(125, "--cert");
    run(anonymous.env_remove("QUORATE_CACERT")).exits(125, "--cacert");
}
