//! Processes that answer each order with a line.

#![allow(dead_code, reason = "each test program uses a part of this module")]

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

pub const NEW: &str = env!("CARGO_BIN_EXE_released-member");
pub const PATIENCE: Duration = Duration::from_secs(60);

pub fn old() -> String {
    std::env::var("OLD_MEMBER").expect("`make upgrade` runs this")
}

/// The newest format level that a program supports.
pub fn newest_level(program: &str) -> u64 {
    let folder = tempfile::tempdir().unwrap();
    let process = Process::start(Command::new(program).arg("level").arg(folder.path()));
    process.line().parse().unwrap()
}

/// The name and the token of each leader that has worked, the first one first.
pub fn leaders(folder: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(folder.join("leaders")).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

pub fn until<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(state) => assert!(began.elapsed() < PATIENCE, "{state}"),
        }
        thread::sleep(Duration::from_millis(20));
    }
}

/// Loopback addresses with ports that were free a moment ago.
///
/// On Linux they have another host than outgoing connections, which could otherwise take the port
/// of a member that is down.
pub fn addresses<const COUNT: usize>() -> [String; COUNT] {
    let host = if cfg!(target_os = "linux") { "127.0.7.2" } else { "127.0.0.1" };
    let ports = [0; COUNT].map(|port| TcpListener::bind((host, port)).unwrap());
    ports.map(|port| port.local_addr().unwrap().to_string())
}

/// A running program. Dropping it kills the process.
pub struct Process {
    child: Child,
    lines: Receiver<String>,
}

impl Process {
    pub fn start(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (output, (sender, lines)) = (BufReader::new(child.stdout.take().unwrap()), channel());
        thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    pub fn member(
        program: &str,
        mode: [&str; 2],
        folder: &Path,
        addresses: &[String],
        at: usize,
    ) -> Self {
        let others = addresses.iter().filter(|it| **it != addresses[at]);
        let mut command = Command::new(program);
        command.args(mode).arg(folder.join(at.to_string())).arg(&addresses[at]);
        Self::start(command.args(others))
    }

    pub fn line(&self) -> String {
        let line = self.lines.recv_timeout(PATIENCE).unwrap();
        assert!(!line.starts_with("failed"), "a process has {line}");
        line
    }

    pub fn ask(&mut self, order: &str) -> String {
        let sent = writeln!(self.child.stdin.as_mut().unwrap(), "{order}");
        // If the process has ended, its last line says more than the broken pipe.
        let line = self.line();
        sent.expect(&line);
        line
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Forms a group with a member for each program, and returns the members and their addresses. `mode` has the
/// first two arguments of the programs.
pub fn form(programs: [&str; 3], mode: [&str; 2], folder: &Path) -> ([Process; 3], [String; 3]) {
    let addresses = addresses();
    let members = [0, 1, 2].map(|at| Process::member(programs[at], mode, folder, &addresses, at));
    members.iter().for_each(|member| assert_eq!(member.line(), "ready"));
    (members, addresses)
}
