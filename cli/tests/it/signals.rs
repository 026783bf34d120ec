//! Tests of how `lock` passes signals on, and of the time that a command has to stop.

use crate::kit::{Group, Running};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::os::unix::process::CommandExt;

/// Prints a line for each SIGTERM, and ends with SIGUSR2.
const COUNTER: &str =
    "trap 'echo term' TERM; trap exit USR2; echo up $PPID $$; while :; do sleep 0.1 & wait; done";

fn lock(group: &Group, flags: &[&str], command: &[&str]) -> Running {
    let mut command = group.command(&[&["lock"], flags, &["--"], command].concat());
    Running::start(command.process_group(0))
}

/// The parent of the process that has printed `up`, and that process.
fn pids(running: &Running) -> [Pid; 2] {
    let line = running.stdout_line("up");
    [1, 2].map(|at| Pid::from_raw(line.split(' ').nth(at).unwrap().parse().unwrap()).unwrap())
}

fn children(parent: Pid) -> Vec<Pid> {
    let parent = parent.as_raw_nonzero();
    let listed = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap();
    listed.split_whitespace().filter_map(|pid| Pid::from_raw(pid.parse().unwrap())).collect()
}

#[test]
fn command_gets_one_sigterm_whichever_processes_the_sender_chooses() {
    let group = Group::start(1);
    let targets = [
        "front",
        "keeper",
        "group",
        "group-that-the-command-has-left",
        "all",
        "all-that-are-known",
    ];
    let running = targets.map(|target| {
        let command = ["setsid", "sh", "-c", COUNTER];
        lock(&group, &[target], &command[usize::from(!target.ends_with("left"))..])
    });
    let started = running.each_ref().map(pids);
    for ((target, running), [keeper, command]) in targets.iter().zip(&running).zip(started) {
        let chosen = match *target {
            "front" => vec![running.pid()],
            "keeper" => vec![keeper],
            "all" => [children(keeper), vec![keeper, running.pid()]].concat(),
            "all-that-are-known" => vec![command, keeper, running.pid()],
            _ => {
                kill_process_group(running.pid(), Signal::TERM).unwrap();
                Vec::new()
            }
        };
        chosen.into_iter().for_each(|pid| kill_process(pid, Signal::TERM).unwrap());
    }
    for running in &running {
        running.stdout_line("term");
        // Signals are passed on in their order, so a second SIGTERM would come before this one.
        running.signal(Signal::USR2);
    }
    for (target, running) in targets.into_iter().zip(running) {
        assert_eq!(running.finish().stdout.matches("term").count(), 1, "{target}");
    }
}

#[test]
fn worker_of_a_script_gets_one_sigterm_and_more_than_two_seconds_to_stop() {
    let worker = "left=-1; trap 'echo term; left=25' TERM; echo up $PPID $$
        while [ $left != 0 ]; do sleep 0.1; left=$((left - 1)); done 2>/dev/null; echo finished";
    let group = Group::start(1);
    let script = ["sh", "-c", r#"sh -c "$0"; true"#, worker];
    let running = ["front", "group"].map(|name| lock(&group, &[name], &script));
    running.iter().for_each(|it| _ = pids(it));
    running[0].signal(Signal::TERM);
    kill_process_group(running[1].pid(), Signal::TERM).unwrap();
    for running in running {
        let ran = running.finish().exits(143, "");
        assert_eq!(ran.stdout.lines().skip(1).collect::<Vec<_>>(), ["term", "finished"]);
        assert!(!ran.stderr.contains("killed"), "{}", ran.stderr);
    }
}

#[test]
fn processes_that_outlast_the_grace_are_killed_and_reported() {
    let group = Group::start(1);
    let start = |name, script| lock(&group, &[name, "--grace", "100ms"], &["sh", "-c", script]);
    let leaves_one = start("left", "trap '' TERM; sleep 300 & exit 3");
    let ignores = start("ignores", "trap '' TERM; echo up; exec sleep 300");
    ignores.stdout_line("up");
    ignores.signal(Signal::TERM);
    let report = "killed 1 process of the command: the time to stop after SIGTERM is 100ms";
    ignores.finish().exits(137, report);
    leaves_one.finish().exits(3, report);
}
