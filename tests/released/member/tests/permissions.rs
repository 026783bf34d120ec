//! Members and clients of a released version meet users and roles. `make upgrade` builds the programs and runs this.

#![expect(clippy::disallowed_methods, reason = "this test runs against real clocks and processes")]

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

const NEW: &str = env!("CARGO_BIN_EXE_released-member");
/// `make upgrade` copies this package to the same depth below the root of the repository.
const TLS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/outside/tls");
const PATIENCE: Duration = Duration::from_secs(60);
/// A tenth of the client's timeout.
const DENIAL_MS_MAX: u64 = 2000;

fn old() -> String {
    std::env::var("OLD_MEMBER").expect("`make upgrade` runs this")
}

/// A running program. Dropping it kills the process.
struct Process {
    child: Child,
    lines: Receiver<String>,
}

impl Process {
    fn start(command: &mut Command) -> Self {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (output, (sender, lines)) = (BufReader::new(child.stdout.take().unwrap()), channel());
        thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        Self { child, lines }
    }

    fn member(program: &str, folder: &Path, addresses: &[String], at: usize) -> Self {
        let others = addresses.iter().filter(|it| **it != addresses[at]);
        let mut command = Command::new(program);
        command.args(["secure", TLS]).arg(folder.join(at.to_string())).arg(&addresses[at]);
        Self::start(command.args(others))
    }

    fn line(&self) -> String {
        self.lines.recv_timeout(PATIENCE).unwrap()
    }

    fn ask(&mut self, order: &str) -> String {
        writeln!(self.child.stdin.as_mut().unwrap(), "{order}").unwrap();
        self.line()
    }

    /// Repeats an order until the group has noticed that all its members support users.
    fn enable(&mut self, order: &str) {
        let began = Instant::now();
        loop {
            match self.ask(order) {
                answer if answer == "enabled" => return,
                answer => assert!(began.elapsed() < PATIENCE, "{answer}"),
            }
            thread::sleep(Duration::from_millis(100));
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Forms a group with a member for each program, and returns the members and their addresses.
fn form(programs: [&str; 3], folder: &Path) -> ([Process; 3], [String; 3]) {
    // Outgoing connections use another host on Linux, so they cannot take the port of a member that is down.
    let host = if cfg!(target_os = "linux") { "127.0.7.2" } else { "127.0.0.1" };
    let ports = [0; 3].map(|port| TcpListener::bind((host, port)).unwrap());
    let addresses = ports.map(|port| port.local_addr().unwrap().to_string());
    let members = [0, 1, 2].map(|at| Process::member(programs[at], folder, &addresses, at));
    members.iter().for_each(|member| assert_eq!(member.line(), "ready"));
    (members, addresses)
}

/// Runs an old client, and checks that the group serves it as `user`.
fn check_old_client(address: &str, user: &str) {
    let client = Process::start(Command::new(old()).args(["limited", TLS, address]));
    for place in ["other", "own"] {
        for call in ["put", "get", "watch", "lock"] {
            let line = client.line();
            println!("{line}");
            let rest = line.strip_prefix(&format!("{call} {place} ")).expect(&line);
            let (ms, outcome) = rest.split_once(' ').unwrap();
            if place == "own" {
                assert_eq!(outcome, "ok");
            } else {
                assert!(outcome.contains(&format!("permission denied: user {user:?}")), "{line}");
                assert!(ms.parse::<u64>().unwrap() < DENIAL_MS_MAX, "{line}");
            }
        }
    }
    assert_eq!(client.line(), "ended");
}

#[test]
fn an_old_client_is_known_by_its_certificate_and_fails_at_once_when_denied() {
    let folder = tempfile::tempdir().unwrap();
    let (mut members, addresses) = form([NEW; 3], folder.path());
    // The certificate has the common name `client`, and the DNS name `client.example.com`.
    for (user, order) in
        [("client", "enable client"), ("billing", "enable billing client.example.com")]
    {
        members[0].enable(order);
        addresses.iter().for_each(|address| check_old_client(address, user));
    }
}

#[test]
fn switching_on_is_refused_until_the_last_old_member_is_upgraded() {
    let folder = tempfile::tempdir().unwrap();
    let ([mut first, mut second, last], addresses) = form([NEW, NEW, &old()], folder.path());
    for member in [&mut first, &mut second] {
        let answer = member.ask("enable client");
        println!("{answer}");
        assert!(answer.starts_with("refused") && answer.contains("0.1.2 or later"), "{answer}");
    }
    drop(last);
    let upgraded = Process::member(NEW, folder.path(), &addresses, 2);
    assert_eq!(upgraded.line(), "ready");
    first.enable("enable client");
    check_old_client(&addresses[2], "client");
}
