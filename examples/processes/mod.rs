//! The processes of the quickstart: starts the members, sends them commands, reads their replies, and kills them.
//!
//! Every wait has an end: the expected line arrives, a member ends unexpectedly, or the whole example takes too long.

use std::fmt::Display;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::Instant;

pub(crate) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

/// The most time that the whole example may take.
const TIME_MAX: Duration = Duration::from_secs(60);

/// The index of a member, and a line that it has written.
type Line = (usize, String);

/// The member processes and their files. Dropping it kills the processes and removes the files.
pub(crate) struct Group {
    members: Vec<Child>,
    addresses: Vec<String>,
    lines: (Sender<Line>, Receiver<Line>),
    /// Lines that arrived while another one was expected.
    unread: Vec<Line>,
    until: Instant,
    dir: TempDir,
}

/// The elected leader, and what its writes need.
pub(crate) struct Leader {
    pub(crate) index: usize,
    pub(crate) token: u64,
    entry: String,
}

impl Leader {
    pub(crate) fn others(&self) -> [usize; 2] {
        [(self.index + 1) % 3, (self.index + 2) % 3]
    }

    /// The command that makes a member send a write of this leader.
    pub(crate) fn write(&self, value: &str) -> String {
        format!("write {} {} {value}", self.entry, self.token)
    }
}

impl Group {
    /// Starts three members, each with its own port and directory, and waits until they have formed a group.
    pub(crate) fn form() -> Result<Self> {
        'ports: loop {
            let mut group = Self::start()?;
            for _ in 0..3 {
                if group.wait_for(None, "ready")?.1 == "no" {
                    continue 'ports; // another process has taken a port
                }
            }
            return Ok(group);
        }
    }

    fn start() -> Result<Self> {
        let mut addresses = vec![free_address()?, free_address()?, free_address()?];
        addresses.sort(); // member ids follow this command
        let dir = tempfile::Builder::new().prefix("quorate-").tempdir()?;
        let (lines, unread, until) = (channel(), Vec::new(), Instant::now() + TIME_MAX);
        let mut group = Self { members: Vec::new(), addresses, lines, unread, until, dir };
        for index in 0..3 {
            let member = group.spawn(index)?;
            group.members.push(member);
        }
        Ok(group)
    }

    /// Starts this program as a member, and reads its output.
    fn spawn(&self, index: usize) -> Result<Child> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["member", &name(index)]).arg(self.dir.path()).arg(&self.addresses[index]);
        command.args(&self.addresses).stdin(Stdio::piped()).stdout(Stdio::piped());
        #[cfg(unix)]
        // Ctrl-C then ends only the main process, and the members end when their stdin closes
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let mut member = command.spawn()?;
        let said = BufReader::new(member.stdout.take().ok_or("it is piped")?);
        let lines = self.lines.0.clone();
        std::thread::spawn(move || {
            for line in said.lines().map_while(std::io::Result::ok) {
                match line.strip_prefix("say ") {
                    Some(text) => println!("   {} │ {text}", name(index)),
                    None => drop(lines.send((index, line))),
                }
            }
            lines.send((index, "ended".to_owned()))
        });
        Ok(member)
    }

    /// Starts a member that has ended again, with the same port and directory.
    pub(crate) fn start_again(&mut self, index: usize) -> Result {
        loop {
            self.members[index] = self.spawn(index)?;
            if self.wait_for(Some(index), "ready")?.1 == "yes" {
                return Ok(());
            }
            self.wait_for(Some(index), "ended")?; // another process has its port, which may be free again soon
        }
    }

    pub(crate) fn kill(&mut self, index: usize) -> Result {
        self.members[index].kill()?; // SIGKILL, on Unix
        self.members[index].wait()?;
        self.wait_for(Some(index), "ended").map(drop)
    }

    /// Shuts all members down, and checks that no file is left.
    pub(crate) fn shut_down(mut self) -> Result {
        for index in 0..3 {
            self.send(index, "shutdown")?;
            self.wait_for(Some(index), "ended")?;
            assert!(self.members[index].wait()?.success(), "{} failed at its end", name(index));
        }
        let dir = self.dir.path().to_owned();
        drop(self);
        assert!(!dir.exists());
        Ok(())
    }

    pub(crate) fn send(&mut self, index: usize, command: &str) -> Result {
        let stdin = self.members[index].stdin.as_mut().ok_or("it is piped")?;
        Ok(writeln!(stdin, "{command}")?)
    }

    /// Sends a command to a member, and waits for the reply.
    pub(crate) fn ask(&mut self, index: usize, command: &str) -> Result<String> {
        self.send(index, command)?;
        Ok(self.wait_for(Some(index), first_word(command))?.1)
    }

    /// Waits for a line that begins with `topic`, from one member or from any. Returns the index of the member and the
    /// rest of the line.
    pub(crate) fn wait_for(&mut self, index: Option<usize>, topic: &str) -> Result<Line> {
        loop {
            let wanted = |(from, line): &Line| {
                index.is_none_or(|index| index == *from) && first_word(line) == topic
            };
            if let Some(at) = self.unread.iter().position(wanted) {
                let (from, line) = self.unread.remove(at);
                return Ok((from, line[topic.len()..].trim_start().to_owned()));
            }
            if let Some((from, _)) = self.unread.iter().find(|(_, line)| line == "ended") {
                return Err(format!("{} has ended unexpectedly", name(*from)).into());
            }
            let left = self.until.saturating_duration_since(Instant::now());
            let late = |_| format!("no line {topic:?} arrived within {TIME_MAX:?}");
            self.unread.push(self.lines.1.recv_timeout(left).map_err(late)?);
        }
    }

    /// Waits for a leader with a larger token than `token`.
    pub(crate) fn leader_after(&mut self, token: u64) -> Result<Leader> {
        loop {
            let (index, new) = self.wait_for(None, "leads")?;
            if new.parse::<u64>()? > token {
                let entry = self.ask(index, &format!("entry {new}"))?;
                return Ok(Leader { index, token: new.parse()?, entry });
            }
        }
    }

    /// The Raft leader, as far as the asked member knows.
    pub(crate) fn raft_leader(&mut self, asked: usize) -> Result<usize> {
        loop {
            let id: usize = self.ask(asked, "raft-leader")?.parse()?;
            if id > 0 {
                return Ok(id - 1);
            }
        }
    }

    /// The hash of the state. It must be equal on all members that have applied the same log index.
    pub(crate) fn common_hash(&mut self) -> Result<String> {
        loop {
            let states = [self.ask(0, "state")?, self.ask(1, "state")?, self.ask(2, "state")?];
            if states.iter().all(|state| first_word(state) == first_word(&states[0])) {
                assert!(states.iter().all(|state| *state == states[0]), "{states:?}");
                return Ok(states[0][first_word(&states[0]).len() + 1..].to_owned());
            }
        }
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        for member in &mut self.members {
            // This fails if the process has already ended.
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

/// In a member: receives the commands of the main process. If that process ends, removes the files and ends the member.
pub(crate) fn commands(dir: &Path) -> tokio::sync::mpsc::Receiver<String> {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::exit(101); // also after a panic in a background task
    }));
    let (heard, commands) = tokio::sync::mpsc::channel(1);
    let dir = dir.to_owned();
    std::thread::spawn(move || {
        for command in std::io::stdin().lines().map_while(std::io::Result::ok) {
            let _ = heard.blocking_send(command);
        }
        let _ = std::fs::remove_dir_all(dir);
        std::process::exit(1);
    });
    commands
}

/// In a member: prints a line for the user.
pub(crate) fn say(text: impl Display) {
    println!("say {text}");
}

/// In a member: sends a line to the main process.
pub(crate) fn report(text: impl Display) {
    println!("{text}");
}

pub(crate) fn headline(title: &str) {
    println!("\n{:─<80}", format!("── {title} "));
}

pub(crate) fn explain(text: impl Display) {
    println!("   {text}");
}

/// The time since `began`, as text.
pub(crate) fn since(began: Instant) -> String {
    let took = began.elapsed();
    match took.as_millis() {
        ms @ 0..1000 => format!("{ms} ms"),
        _ => format!("{:.1} s", took.as_secs_f64()),
    }
}

pub(crate) fn name(index: usize) -> String {
    format!("node-{}", index + 1)
}

fn first_word(line: &str) -> &str {
    line.split(' ').next().unwrap_or(line)
}

/// A free address on this machine. The closed connection leaves the port in TIME_WAIT: for a minute the system does not choose it for
/// another socket, but a member can listen on it.
fn free_address() -> std::io::Result<String> {
    let port = std::net::TcpListener::bind("127.0.0.1:0")?;
    let _caller = std::net::TcpStream::connect(port.local_addr()?)?;
    Ok(port.accept()?.0.local_addr()?.to_string())
}
