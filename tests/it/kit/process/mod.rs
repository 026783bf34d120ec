//! Members in processes of their own, so that they can be killed and stopped.
//!
//! A member is this test binary, started again to run only the test `member_process`. It reads commands from its
//! standard input and writes events to its standard output, one per line, so that its output survives a kill.
//!
//! ```text
//! in:   write N      start N writers                          out:  @ack ID REVISION ANSWERED
//!       work N       the same, and one worker each for              @failed ID MAY_HAVE_APPLIED TEXT
//!                    the counter, reads and the lock
//!       pause        stop all workers                               @missed ID
//!       watch R      watch all keys from revision R                 @read BEGUN REVISION COUNTER
//!       compact R    compact to revision R                          @act AT TOKEN LIFE, @lost TOKEN
//!       leases       report the number of leases                    @event REVISION CHANGE,…
//!       status       report the status                              @leases N, @status APPLIED REVISION HASH LEADS
//!       shutdown     pause, then shut down                          @ready, @down, @fatal TEXT, @fired FAILPOINT HOW
//!       limit N      allow N open files
//!       take-descriptors, free-descriptors
//! ```
//!
//! A stopped process keeps its connections open. Data that is sent to it is queued, and its clock keeps running.

pub(crate) mod failpoints;
mod heard;
mod load;
mod member;

pub(crate) use heard::{Heard, SeenChanges, author};

use super::HEARTBEAT;
use quorate_test_kit::{ChildProcess, Signal};
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{ChildStdin, Command, ExitStatus, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

/// The key that all members increment.
pub(crate) const COUNTER: &str = "counter";
/// The key to which the lock holder writes its fencing token.
pub(crate) const FENCE: &str = "fence";
/// The TTL of the members' sessions.
pub(crate) const TTL: Duration = HEARTBEAT.saturating_mul(20);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) applied: u64,
    pub(crate) revision: u64,
    pub(crate) hash: String,
    pub(crate) is_leader: bool,
}

/// A member's process.
pub(crate) struct Process {
    child: ChildProcess,
    life: String,
    input: ChildStdin,
    lines: Arc<Lines>,
    reader: Option<thread::JoinHandle<()>>,
    is_stopped: bool,
}

/// The latest replies to commands. All other output is collected in [`Heard`].
#[derive(Default)]
struct Lines {
    ready: AtomicBool,
    down: AtomicBool,
    fatal: Mutex<Option<String>>,
    status: Mutex<Option<Status>>,
    leases: Mutex<Option<usize>>,
}

/// A group of processes with their directories.
pub(crate) struct Group {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) addresses: Vec<String>,
    pub(crate) snapshot_every: u64,
    /// Whether members defragment their files as soon as a little space is free. Only in a member with a hook.
    pub(crate) shrinks_early: bool,
    /// The command that starts the work of a member.
    pub(crate) order: &'static str,
    pub(crate) heard: Arc<Mutex<Heard>>,
    pub(crate) members: Vec<Option<Process>>,
    lives: usize,
}

impl Group {
    /// Creates directories and addresses for the members, and starts none of them.
    pub(crate) fn new(count: usize) -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            addresses: super::addresses(count),
            snapshot_every: 500,
            shrinks_early: false,
            order: "work 4",
            heard: Arc::default(),
            members: (0..count).map(|_| None).collect(),
            lives: 0,
        }
    }

    /// Starts all members, which found a group, and waits until all of them are ready and working.
    pub(crate) fn start(&mut self) {
        (0..self.members.len()).for_each(|member| self.spawn(member));
        (0..self.members.len()).for_each(|member| self.begin(member));
    }

    pub(crate) fn data(&self, member: usize) -> PathBuf {
        self.dir.path().join(format!("node-{member}"))
    }

    /// Starts a member's process.
    pub(crate) fn spawn(&mut self, member: usize) {
        self.spawn_armed(member, "");
    }

    /// The same, with armed failpoints at which the member is killed or paused.
    pub(crate) fn spawn_armed(&mut self, member: usize, failpoints: &str) {
        assert!(self.members[member].is_none(), "member {member} runs");
        self.lives += 1;
        self.members[member] = Some(Process::spawn(self, member, failpoints));
    }

    /// Waits until a member is ready, then starts its work and its watch.
    pub(crate) fn begin(&mut self, member: usize) {
        super::wait_for(&format!("member {member} is ready"), || {
            self.is_ready(member).then_some(())
        });
        self.work(member);
    }

    pub(crate) fn is_ready(&self, member: usize) -> bool {
        self.members[member].as_ref().unwrap().is_ready()
    }

    /// Starts the work of a member, and a watch from the first revision that it has not seen.
    pub(crate) fn work(&mut self, member: usize) {
        let next = self.seen(member) + 1;
        self.tell(member, &format!("watch {next}"));
        self.tell(member, self.order);
    }

    /// The newest revision that the watches of a member have delivered.
    pub(crate) fn seen(&self, member: usize) -> u64 {
        let heard = self.heard.lock().unwrap();
        let last = heard.events.get(&member).and_then(|events| events.last());
        last.map_or(1, |changes| changes.revision)
    }

    pub(crate) fn tell(&mut self, member: usize, what: &str) {
        self.members[member].as_mut().unwrap().tell(what);
    }

    /// Kills a member with SIGKILL. It may be stopped.
    pub(crate) fn kill(&mut self, member: usize) {
        self.members[member].as_mut().unwrap().child.kill().unwrap();
        self.wait_for_exit(member);
    }

    /// Whether the process of a member has ended without being told to.
    pub(crate) fn has_ended(&mut self, member: usize) -> bool {
        let process = self.members[member].as_mut();
        process.is_some_and(|process| process.child.try_wait().unwrap().is_some())
    }

    /// Waits for the end of a killed process, and returns its exit status.
    pub(crate) fn wait_for_exit(&mut self, member: usize) -> ExitStatus {
        let mut process = self.members[member].take().unwrap();
        let status = process.child.wait().unwrap();
        // Read the rest of its output.
        process.reader.take().unwrap().join().unwrap();
        if let Some(fatal) = process.fatal() {
            panic!("member {member} has failed: {fatal}");
        }
        self.heard.lock().unwrap().killed.insert(process.life.clone());
        status
    }

    /// Stops a member with SIGSTOP until it is resumed.
    pub(crate) fn stop(&mut self, member: usize) {
        let process = self.members[member].as_mut().unwrap();
        process.child.signal(Signal::STOP);
        process.is_stopped = true;
    }

    pub(crate) fn resume(&mut self, member: usize) {
        let process = self.members[member].as_mut().unwrap();
        process.child.signal(Signal::CONT);
        process.is_stopped = false;
    }

    /// Shuts a member down, and waits for its end.
    pub(crate) fn shutdown(&mut self, member: usize) {
        let mut process = self.members[member].take().unwrap();
        process.tell("shutdown");
        let status = process.child.wait().unwrap();
        process.reader.take().unwrap().join().unwrap();
        assert!(process.lines.down.load(Ordering::SeqCst), "member {member} did not end well");
        assert!(status.success(), "member {member} ended with {status}");
    }

    pub(crate) fn status(&mut self, member: usize) -> Status {
        let process = self.members[member].as_mut().unwrap();
        *process.lines.status.lock().unwrap() = None;
        process.tell("status");
        let lines = Arc::clone(&process.lines);
        super::wait_for("a status", || lines.status.lock().unwrap().take())
    }

    fn leases(&mut self, member: usize) -> usize {
        let process = self.members[member].as_mut().unwrap();
        *process.lines.leases.lock().unwrap() = None;
        process.tell("leases");
        let lines = Arc::clone(&process.lines);
        super::wait_for("leases", || lines.leases.lock().unwrap().take())
    }

    /// The leader, if a member that is ready reports within two seconds that it leads.
    pub(crate) fn leader(&mut self) -> Option<usize> {
        let started = Instant::now();
        while started.elapsed() < Duration::from_secs(2) {
            for process in self.members.iter_mut().flatten().filter(|it| it.is_responsive()) {
                process.tell("status");
            }
            thread::sleep(Duration::from_millis(10));
            let leads = |process: &Process| {
                let status = process.lines.status.lock().unwrap().take();
                process.is_responsive() && status.is_some_and(|status| status.is_leader)
            };
            let leader = self.members.iter().position(|it| it.as_ref().is_some_and(leads));
            if leader.is_some() {
                return leader;
            }
        }
        None
    }

    /// Waits until a member that is not in `without` does something under the lock, and returns that member.
    pub(crate) fn wait_act(&self, without: &[usize]) -> usize {
        let acts = || self.heard.lock().unwrap().acts.len();
        let before = acts();
        super::wait_for("the lock goes round", || {
            let heard = self.heard.lock().unwrap();
            let mut actors = heard.acts[before..].iter().map(|act| act.member);
            actors.find(|actor| !without.contains(actor))
        })
    }

    /// The number of acknowledged writes, except those of the members in `without`.
    pub(crate) fn acks(&self, without: &[usize]) -> usize {
        let heard = self.heard.lock().unwrap();
        heard.acks_of.iter().filter(|it| !without.contains(it.0)).map(|it| it.1).sum()
    }

    /// Waits for `more` acknowledged writes, not counting the members in `without`.
    pub(crate) fn wait_acks(&self, more: usize, without: &[usize]) {
        let target = self.acks(without) + more;
        super::wait_for("writes go on", || (self.acks(without) >= target).then_some(()));
    }

    /// Pauses all members, waits until no lease is left and all have applied the same index, and returns their status.
    pub(crate) fn settle(&mut self) -> Status {
        let running: Vec<usize> =
            (0..self.members.len()).filter(|member| self.members[*member].is_some()).collect();
        running.iter().for_each(|member| self.tell(*member, "pause"));
        super::wait_for("no lease is left", || (self.leases(running[0]) == 0).then_some(()));
        let mut last = None;
        super::wait_for("all members are equal and at rest", || {
            let all: Vec<Status> = running.iter().map(|member| self.status(*member)).collect();
            let first = (all[0].applied, all[0].revision);
            let is_equal = all.iter().all(|it| (it.applied, it.revision) == first);
            let at_rest = is_equal && last == Some(first);
            last = is_equal.then_some(first);
            if at_rest {
                let hashes: Vec<&String> = all.iter().map(|it| &it.hash).collect();
                assert!(
                    hashes.iter().all(|hash| *hash == hashes[0]),
                    "members at the same log index disagree: {all:?}"
                );
            }
            at_rest.then(|| all[0].clone())
        })
    }
}

impl Drop for Group {
    /// If a test has failed, prints what is known about each member, and the latest errors of writes.
    fn drop(&mut self) {
        if !thread::panicking() {
            return;
        }
        for (member, process) in self.members.iter_mut().enumerate() {
            let Some(process) = process else { continue };
            let exit = process.child.try_wait();
            println!(
                "member {member}, life {}: exit {exit:?}, error {:?}",
                process.life,
                process.fatal()
            );
        }
        if let Ok(heard) = self.heard.lock() {
            for failure in heard.failures.iter().rev().take(12) {
                println!("write {} has failed: {}", failure.id, failure.text);
            }
        }
    }
}

impl Process {
    fn spawn(group: &Group, member: usize, failpoints: &str) -> Self {
        let life = group.lives.to_string();
        let mut command = Command::new(std::env::current_exe().unwrap());
        command
            .args(["--exact", "kit::process::member::member_process", "--nocapture", "--quiet"])
            .env(member::MEMBER, member.to_string())
            .env(member::LIFE, &life)
            .env(member::DATA, group.data(member))
            .env(member::ADDRESSES, group.addresses.join(","))
            .env(member::SNAPSHOT, group.snapshot_every.to_string())
            .env(member::FAILPOINTS, failpoints)
            .env(member::SHRINKS, group.shrinks_early.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut child = ChildProcess::spawn(&mut command);
        let input = child.stdin.take().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        let lines = Arc::new(Lines::default());
        let (sink, heard) = (Arc::clone(&lines), Arc::clone(&group.heard));
        let reader = thread::spawn(move || {
            for line in output.lines() {
                let Ok(line) = line else { return };
                if let Some(said) = line.strip_prefix('@') {
                    heard::hear(&heard, &sink, member, said);
                } else if line.contains("panicked") {
                    println!("member {member}: {line}");
                }
            }
        });
        Self { child, life, input, lines, reader: Some(reader), is_stopped: false }
    }

    fn tell(&mut self, what: &str) {
        // The process may have just been killed.
        let _ = writeln!(self.input, "{what}");
    }

    fn is_ready(&self) -> bool {
        if let Some(fatal) = self.fatal() {
            panic!("the member did not start: {fatal}");
        }
        self.lines.ready.load(Ordering::SeqCst)
    }

    /// Whether it replies to commands.
    fn is_responsive(&self) -> bool {
        !self.is_stopped && self.lines.ready.load(Ordering::SeqCst)
    }

    /// The error with which the member failed, or could not start.
    fn fatal(&self) -> Option<String> {
        self.lines.fatal.lock().unwrap().clone()
    }
}
