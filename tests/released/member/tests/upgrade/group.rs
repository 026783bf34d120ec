//! The processes of the test, and the check of what they report.

use crate::process::{NEW, addresses, newest_level, old};
use quorate_test_kit::{ChildProcess, PATIENCE};
use std::io::{BufRead, BufReader, Write};
use std::ops::Range;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

/// The keys of the processes. The first three are members, the others remote clients.
const NAMES: [&str; 5] = ["member-0", "member-1", "member-2", "old-client", "new-client"];
pub const MEMBERS: Range<usize> = 0..3;
pub const CLIENTS: Range<usize> = 3..5;
/// How often each process writes before the next member is stopped or started.
const WRITES: u64 = 10;

/// The newest format level of the old version.
pub static OLD_LEVEL: LazyLock<u64> = LazyLock::new(|| newest_level(&old()));
/// The newest format level of the new version.
pub static NEW_LEVEL: LazyLock<u64> = LazyLock::new(|| newest_level(NEW));

/// What a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Version {
    Old,
    New,
    /// The new version, told not to let the group switch to new formats.
    NewThatHolds,
    /// The new version, started with `autopilot`.
    Replica,
    /// The old version, started with `autopilot`.
    OldReplica,
}

/// How a member is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    Shutdown,
    Kill,
}

pub struct Group {
    dir: tempfile::TempDir,
    addresses: [String; 3],
    processes: [Process; 5],
    lines: Receiver<(usize, String)>,
    sender: Sender<(usize, String)>,
    /// The process and the version that each revision has written, from revision 2 on.
    history: Vec<(usize, u64)>,
}

/// A process, over all its restarts.
#[derive(Default)]
struct Process {
    child: Option<ChildProcess>,
    /// The newest revision that it has seen.
    seen: u64,
    /// The version of its key. It counts its writes.
    version: u64,
    /// The versions and revisions of acknowledged writes.
    acknowledged: Vec<(u64, u64)>,
    /// The longest time between two acknowledgements. The time in which the process did not run is not included.
    longest_pause: Duration,
    /// The latest line that is not about writes and events.
    state: String,
    was_killed: bool,
    /// The format level of the group, as a member has last reported it.
    level: u64,
}

impl Version {
    fn program(self) -> PathBuf {
        match self {
            Self::Old | Self::OldReplica => old().into(),
            _ => NEW.into(),
        }
    }
}

impl Group {
    /// Starts three members of the old version, and a remote client of each version.
    pub fn start() -> Self {
        let mut group = Self::found();
        group.start_all(3..4, Version::Old);
        group.start_all(4..5, Version::New);
        group
    }

    /// Starts only the members.
    pub fn found() -> Self {
        let (sender, lines) = channel();
        let (dir, processes) = (tempfile::tempdir().unwrap(), Default::default());
        let (addresses, history) = (addresses(), Vec::new());
        let mut group = Self { dir, addresses, processes, lines, sender, history };
        group.start_all(MEMBERS, Version::Old);
        group.wait_for_level(*OLD_LEVEL);
        group
    }

    pub fn dir(&self, member: usize) -> PathBuf {
        self.dir.path().join(NAMES[member])
    }

    fn spawn_process(&mut self, number: usize, version: Version) {
        let seen = self.processes[number].seen.max(1).to_string();
        let mut command = Command::new(version.program());
        if CLIENTS.contains(&number) {
            command.args(["client", NAMES[number], &seen]).args(&self.addresses);
            return self.spawn(number, &mut command);
        }
        let is_replica = matches!(version, Version::Replica | Version::OldReplica);
        let mode = if is_replica { "replica" } else { "member" };
        command.args([mode, NAMES[number], &seen]).arg(self.dir(number));
        command.arg(&self.addresses[number]);
        command.args(self.addresses.iter().filter(|it| **it != self.addresses[number]));
        if version == Version::NewThatHolds {
            command.env("HOLD_LEVEL", "1");
        }
        self.spawn(number, &mut command);
    }

    fn spawn(&mut self, number: usize, command: &mut Command) {
        let mut child = ChildProcess::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
        let (output, lines) = (BufReader::new(child.stdout.take().unwrap()), self.sender.clone());
        thread::spawn(move || {
            let all = output.lines().map_while(Result::ok).chain(["exited".to_owned()]);
            // The test may have failed, and then does not listen any more.
            all.take_while(|line| lines.send((number, line.clone())).is_ok()).for_each(drop);
        });
        self.processes[number].child = Some(child);
        self.processes[number].state = "starting".to_owned();
    }

    /// Starts a member, and waits until it writes.
    pub fn start_member(&mut self, member: usize, version: Version) {
        self.start_all(member..member + 1, version);
    }

    /// Starts processes together, and waits until they write.
    pub fn start_all(&mut self, numbers: Range<usize>, version: Version) {
        numbers.clone().for_each(|number| self.spawn_process(number, version));
        self.until("the processes write", |group| group.are_writing(numbers.clone()));
    }

    /// Starts a process that has to fail. Returns the error.
    pub fn start_refused(&mut self, number: usize, version: Version) -> String {
        self.spawn_process(number, version);
        self.processes[number].state = "refused".to_owned();
        self.until("the process is refused", |group| group.processes[number].child.is_none());
        std::mem::take(&mut self.processes[number].state)
    }

    pub fn stop(&mut self, member: usize, stop: Stop) {
        match stop {
            Stop::Shutdown => self.order(member, "end"),
            Stop::Kill => {
                let process = &mut self.processes[member];
                (process.state, process.was_killed) = ("killed".to_owned(), true);
                process.child.as_mut().unwrap().kill().unwrap();
            }
        }
        self.until("the member has ended", |group| group.processes[member].child.is_none());
    }

    fn order(&mut self, number: usize, order: &str) {
        let child = self.processes[number].child.as_mut().unwrap();
        writeln!(child.stdin.as_mut().unwrap(), "{order}").unwrap();
    }

    fn are_writing(&self, mut numbers: Range<usize>) -> bool {
        numbers.all(|number| self.processes[number].state == "began")
    }

    /// Waits until each process that runs has written some more.
    pub fn all_write(&mut self) {
        let target = self.processes.each_ref().map(|it| it.version + WRITES);
        self.until("all processes write", |group| {
            let mut running =
                group.processes.iter().zip(target).filter(|(it, _)| it.child.is_some());
            running.all(|(process, target)| process.version >= target)
        });
    }

    /// Waits until all members know that the group uses this format level.
    pub fn wait_for_level(&mut self, level: u64) {
        self.until("the group uses the expected level", |group| {
            group.processes[..3].iter().all(|member| member.level == level)
        });
    }

    /// Stops all writers, and checks that every process has seen the whole history, with each acknowledged write.
    pub fn finish(mut self) {
        (0..5).for_each(|number| self.order(number, "stop"));
        let has_stopped = |it: &Process| it.state == "stopped";
        self.until("all writers have stopped", |group| group.processes.iter().all(has_stopped));
        let writes: u64 = self.processes.iter().map(|it| it.version).sum();
        self.until("all watches have delivered the last write", |group| {
            group.processes.iter().all(|it| it.seen == writes + 1)
        });
        for (number, process) in self.processes.iter().enumerate() {
            for (version, revision) in &process.acknowledged {
                let found = self.history.get(*revision as usize - 2);
                assert_eq!(found, Some(&(number, *version)), "a write is lost");
            }
        }
        (0..5).for_each(|number| self.stop(number, Stop::Shutdown));
    }

    fn until(&mut self, what: &str, is_so: impl Fn(&Self) -> bool) {
        let end = Instant::now() + PATIENCE;
        while !is_so(self) {
            let left = end.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "still waiting: {what}");
            if let Ok((number, line)) = self.lines.recv_timeout(left) {
                self.hear(number, &line);
            }
        }
    }

    /// Checks a line of a process.
    fn hear(&mut self, number: usize, line: &str) {
        let (process, name) = (&mut self.processes[number], NAMES[number]);
        let words: Vec<&str> = line.split(' ').collect();
        let word = |index: usize| words[index].parse::<u64>().unwrap();
        match words[0] {
            "began" => {
                // A write that was under way during a kill may have been applied.
                let unreported = word(1).checked_sub(process.version);
                let most = u64::from(std::mem::take(&mut process.was_killed));
                assert!(
                    unreported.is_some_and(|it| it <= most),
                    "{name}: {line}, not {}",
                    process.version
                );
                (process.version, process.state) = (word(1), "began".to_owned());
            }
            "ack" => {
                process.version += 1;
                assert_eq!(word(1), process.version, "{name}");
                process.acknowledged.push((word(1), word(2)));
                process.longest_pause = process.longest_pause.max(Duration::from_micros(word(3)));
            }
            "event" => {
                let author = NAMES.iter().position(|it| *it == words[2]).unwrap();
                process.seen = process.seen.max(1) + 1;
                assert_eq!(word(1), process.seen, "{name} has missed an event, or seen one twice");
                self.add_to_history(number, (author, word(3)));
            }
            "level" => process.level = word(1),
            "failed" if process.state == "refused" => process.state = line.to_owned(),
            "failed" => panic!("{name} has {line}"),
            "exited" => process.exit(name),
            _ => process.state = line.to_owned(),
        }
    }

    fn add_to_history(&mut self, number: usize, write: (usize, u64)) {
        let index = self.processes[number].seen as usize - 2;
        if let Some(known) = self.history.get(index) {
            assert_eq!(write, *known, "{} has seen another history", NAMES[number]);
            return;
        }
        let last = self.history.iter().rev().find(|(author, _)| *author == write.0);
        let next = last.map_or(1, |(_, version)| version + 1);
        assert_eq!(write.1, next, "a write of {} is lost or was repeated", NAMES[write.0]);
        self.history.push(write);
    }

    /// The number of writes, and the longest pause of each kind of writer.
    pub fn summary(&self) -> String {
        let [members @ .., old, new] = &self.processes;
        let inside = members.iter().map(|it| it.longest_pause).max().unwrap();
        let [old, new] = [old, new].map(|it| it.longest_pause);
        let writes: usize = self.processes.iter().map(|it| it.acknowledged.len()).sum();
        format!(
            "{writes} writes, none failed; longest pause of a member {inside:.1?}, of the old client {old:.1?}, of the \
             new client {new:.1?}"
        )
    }
}

impl Process {
    /// Called when the process has closed its output.
    fn exit(&mut self, name: &str) {
        let status = self.child.take().unwrap().wait().unwrap();
        let is_expected = match &*self.state {
            "ended" => status.success(),
            "killed" => true,
            state => state.starts_with("failed"),
        };
        assert!(is_expected, "{name} has ended with {status}, while {}", self.state);
    }
}
