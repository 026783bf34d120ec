//! Tests of what differs on a terminal. `script`, of util-linux, provides one.

use crate::kit::{Group, Running, copy_environment, run_with_input};
use quorate_test_kit::needs;
use std::process::Command;

/// Runs the built command on a terminal. A shell splits `arguments`.
pub fn on_terminal(group: &Group, arguments: &str) -> Running {
    // If a shell has started the tests in the background, they ignore SIGINT, and so would the command.
    let program = env!("CARGO_BIN_EXE_quorate");
    let line = format!("exec env --default-signal=INT '{program}' {arguments}");
    let mut script = Command::new("script");
    script.args(["--quiet", "--return", "--command", &line, "/dev/null"]);
    script.envs([("SHELL", "/bin/sh"), ("TERM", "xterm")]).env_remove("NO_COLOR");
    Running::start(copy_environment(&group.command(&[]), &mut script))
}

#[needs(script)]
#[test]
fn terminal_gets_progress_and_escaped_values_and_a_pipe_does_not() {
    let group = Group::start(1);
    run_with_input(&mut group.command(&["put", "a"]), b"\x1b[2J").ok();
    assert_eq!(on_terminal(&group, "get a --value-only").finish().ok().stdout, "\\x1b[2J\r\n");

    let check = "check --heartbeat 10s --duration 500ms";
    assert!(on_terminal(&group, check).finish().ok().stdout.contains("measuring ["));
    assert_eq!(group.run(&check.split(' ').collect::<Vec<_>>()).ok().stderr, "");
}

#[needs(script)]
#[test]
fn command_under_a_lock_reads_the_terminal_and_ends_with_ctrl_c() {
    let group = Group::start(1);
    let script = "read word; echo read $word; read word";
    let mut running = on_terminal(&group, &format!("lock job -- sh -c '{script}'"));
    running.type_in("this\n");
    running.stdout_line("read this");
    running.type_in("\x03");
    running.finish().exits(130, "");
    group.run(&["lock", "job", "--wait", "0", "--", "true"]).ok();
}
