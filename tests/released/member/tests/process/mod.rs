//! Processes that answer each order with a line.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

pub const NEW: &str = env!("CARGO_BIN_EXE_released-member");
pub const PATIENCE: Duration = Duration::from_secs(60);

pub fn old() -> String {
    std::env::var("OLD_MEMBER").expect("`make upgrade` runs this")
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
        self.lines.recv_timeout(PATIENCE).unwrap()
    }

    pub fn ask(&mut self, order: &str) -> String {
        writeln!(self.child.stdin.as_mut().unwrap(), "{order}").unwrap();
        self.line()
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
    // Outgoing connections use another host on Linux, so they cannot take the port of a member that is down.
    let host = if cfg!(target_os = "linux") { "127.0.7.2" } else { "127.0.0.1" };
    let ports = [0; 3].map(|port| TcpListener::bind((host, port)).unwrap());
    let addresses = ports.map(|port| port.local_addr().unwrap().to_string());
    let members = [0, 1, 2].map(|at| Process::member(programs[at], mode, folder, &addresses, at));
    members.iter().for_each(|member| assert_eq!(member.line(), "ready"));
    (members, addresses)
}
