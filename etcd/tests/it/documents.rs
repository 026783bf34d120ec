//! Runs the commands of `etcd/MANUAL.md`, with `etcdctl` against a group of three.
//!
//! In a `console` block, a line that begins with `$ ` is a command. The lines below it have to be in its output, in that
//! order, and `…` stands for any text. The first block starts the group.

use crate::kit::{PROGRAM, free_port};
use quorate_test_kit::needs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

const PAGE: &str = include_str!("../../MANUAL.md");
const PORTS: [&str; 6] = ["12379", "22379", "32379", "12380", "22380", "32380"];
const MARK: &str = "=== next command";
/// This command runs for a minute, so it has a test and a group of its own.
const SLOW: &str = "check perf";

struct Step {
    command: String,
    expected: Vec<String>,
}

fn blocks() -> Vec<Vec<Step>> {
    // Replace in two steps, because a free port may be one of the page.
    let page = PORTS.iter().enumerate().fold(PAGE.to_owned(), |page, (index, port)| {
        page.replace(port, &format!("<port {index}>"))
    });
    let page = (0..PORTS.len()).fold(page, |page, index| {
        page.replace(&format!("<port {index}>"), &free_port().to_string())
    });
    let steps = |block: &str| {
        let mut steps: Vec<Step> = Vec::new();
        for line in block.split("```").next().unwrap().lines() {
            match (line.strip_prefix("$ "), steps.last_mut()) {
                (Some(command), _) => {
                    steps.push(Step { command: command.to_owned(), expected: Vec::new() })
                }
                (None, Some(step)) if step.command.ends_with('\\') => {
                    step.command += &format!("\n{line}")
                }
                (None, step) => {
                    step.unwrap().expected.extend(line.split('…').map(|it| it.trim().to_owned()))
                }
            }
        }
        steps
    };
    page.split("```console\n").skip(1).map(steps).collect()
}

/// Runs the steps in one shell, and ends all processes that it has started.
fn run(steps: &[Step]) {
    let dir = tempfile::tempdir().unwrap();
    let commands = steps.iter().map(|step| format!("echo '{MARK}'\n{}\n", step.command));
    let script = format!("exec > output 2>&1\n{}", commands.collect::<String>());
    let programs = Path::new(PROGRAM).parent().unwrap().display();
    let mut shell = Command::new("timeout");
    shell.args(["300", "bash", "-c", &script]).current_dir(dir.path()).process_group(0);
    shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap()));
    // A busy machine must not run into the timeouts of etcdctl.
    let mut shell = shell
        .env("ETCDCTL_DIAL_TIMEOUT", "60s")
        .env("ETCDCTL_COMMAND_TIMEOUT", "60s")
        .spawn()
        .unwrap();
    shell.wait().unwrap();
    let _ = rustix::process::kill_process_group(
        rustix::process::Pid::from_child(&shell),
        rustix::process::Signal::KILL,
    );
    let all =
        String::from_utf8_lossy(&std::fs::read(dir.path().join("output")).unwrap()).into_owned();
    let outputs: Vec<&str> = all.split(MARK).skip(1).collect();
    assert_eq!(outputs.len(), steps.len(), "{all}");
    for (step, output) in steps.iter().zip(outputs) {
        let mut rest = output;
        for expected in &step.expected {
            let found = rest.split_once(expected.as_str());
            rest = found
                .unwrap_or_else(|| panic!("$ {}\nlacks {expected:?}:{output}", step.command))
                .1;
        }
        let has_error = |text: &str| text.contains("Error:") || text.contains("too many errors");
        assert!(
            !has_error(output) || step.expected.iter().any(|it| has_error(it)),
            "$ {}{output}",
            step.command
        );
    }
}

#[needs(bash, curl, etcdctl)]
#[test]
fn the_commands_of_the_page_work() {
    let steps: Vec<Step> =
        blocks().into_iter().flatten().filter(|step| !step.command.contains(SLOW)).collect();
    let commands = "put|get --prefix|watch|lease|txn|member|endpoint status|endpoint health|snapshot|compact|defrag|lock|elect";
    for command in commands.split('|') {
        assert!(
            steps.iter().any(|step| step.command.contains(&format!("etcdctl {command}"))),
            "{command}"
        );
    }
    run(&steps);
}

/// The verdict of the command depends on the machine. The test only demands that no request fails.
#[needs(bash, etcdctl)]
#[test]
fn check_perf_runs_to_its_end() {
    let mut blocks = blocks().into_iter();
    let mut steps = blocks.next().unwrap();
    steps.push(blocks.flatten().find(|step| step.command.contains(SLOW)).unwrap());
    run(&steps);
}
