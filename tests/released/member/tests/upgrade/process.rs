//! Processes that answer each order with a line.

use quorate_test_kit::{ChildProcess, PATIENCE, free_address};
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::Duration;

pub const NEW: &str = env!("CARGO_BIN_EXE_released-member");

pub fn old() -> String {
    std::env::var("OLD_MEMBER").expect("`make upgrade` runs this")
}

/// The newest format level that a program supports.
pub fn newest_level(program: &str) -> u64 {
    let dir = tempfile::tempdir().unwrap();
    let process = Process::start(Command::new(program).arg("level").arg(dir.path()));
    process.line().parse().unwrap()
}

/// The name and the token of each leader that has worked, the first one first.
pub fn leaders(dir: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(dir.join("leaders")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

pub fn addresses<const COUNT: usize>() -> [String; COUNT] {
    [(); COUNT].map(|()| free_address())
}

/// A running program. Dropping it kills the process.
pub struct Process {
    child: ChildProcess,
    lines: Receiver<String>,
}

impl Process {
    pub fn start(command: &mut Command) -> Self {
        let mut child = ChildProcess::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let (output, (sender, lines)) = (BufReader::new(child.stdout.take().unwrap()), channel());
        thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    pub fn member(
        program: &str,
        mode: [&str; 2],
        dir: &Path,
        addresses: &[String],
        at: usize,
    ) -> Self {
        let others = addresses.iter().filter(|it| **it != addresses[at]);
        let mut command = Command::new(program);
        command.args(mode).arg(dir.join(at.to_string())).arg(&addresses[at]);
        Self::start(command.args(others))
    }

    pub fn line(&self) -> String {
        let line = self.lines.recv_timeout(PATIENCE).unwrap();
        assert!(!line.starts_with("failed"), "a process has {line}");
        line
    }

    /// Waits for the error of a process that must not start.
    pub fn refusal(&self) -> String {
        let line = self.lines.recv_timeout(PATIENCE).unwrap();
        assert!(line.starts_with("failed"), "a process has started, and says {line}");
        line
    }

    /// Checks that the process says nothing for this long.
    pub fn assert_silent(&self, time: Duration) {
        assert_eq!(self.lines.recv_timeout(time), Err(RecvTimeoutError::Timeout));
    }

    pub fn ask(&mut self, order: &str) -> String {
        let sent = writeln!(self.child.stdin.as_mut().unwrap(), "{order}");
        // If the process has ended, its last line says more than the broken pipe.
        let line = self.line();
        sent.expect(&line);
        line
    }
}

/// Forms a group with a member for each program, and returns the members and their addresses. `mode` has the
/// first two arguments of the programs.
pub fn form(programs: [&str; 3], mode: [&str; 2], dir: &Path) -> ([Process; 3], [String; 3]) {
    let addresses = addresses();
    let members = [0, 1, 2].map(|at| Process::member(programs[at], mode, dir, &addresses, at));
    members.iter().for_each(|member| assert_eq!(member.line(), "ready"));
    (members, addresses)
}
