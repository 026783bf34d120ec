//! The process that holds the session. It waits for the lock, runs the command, and kills it when the lock is lost.

use super::args::{Args, Contest, not_started};
use super::contender::{Contender, Held};
use super::descendants::{Descendants, parse_pid, process_group_of};
use super::relay::{Notice, Reach, Relay, TOGETHER};
use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::{Output, rounded};
use quorate::{Reason, Session};
use rustix::process::{self, Pid, Signal};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, io};
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// The name of the keeper in lists of processes. `killall quorate` must not kill the front and the keeper together.
const PROCESS_NAME: &str = "lock-keeper";
/// Tells this program that it is the keeper: the process id of its front, and the front's descriptor of their pipe.
const FRONT_VARIABLE: &str = "LOCK_KEEPER_OF";
/// How long descendants have between SIGTERM and SIGKILL without `--grace`. The lock is held meanwhile.
const GRACE_DEFAULT: Duration = Duration::from_secs(10);
/// How long a contender that has given up tries to close its session. The group may be down.
const LEAVE_MAX: Duration = Duration::from_secs(1);
/// How long the exit code of the command waits for the release. Nothing releases the lock after the exit, so this
/// outlasts an election of the Raft leader. After that, the key ends with its lease.
const RELEASE_MAX: Duration = Duration::from_secs(2);

/// The process that has started this keeper.
pub(super) struct Front {
    pid: Pid,
    /// The pipe through which the front reports its signals. The command would inherit an inherited descriptor too, so
    /// the keeper opens the pipe by this path.
    reports: PathBuf,
}

/// This program with the same arguments, as the keeper of this process.
pub(super) fn command(reports: &io::PipeReader) -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(PROCESS_NAME).args(env::args_os().skip(1));
    command.env(FRONT_VARIABLE, format!("{}:{}", std::process::id(), reports.as_raw_fd()));
    command
}

/// `None` if this process is not a keeper.
pub(super) fn front_of_this_process() -> Option<Front> {
    let variable = env::var(FRONT_VARIABLE).ok()?;
    let (pid, descriptor) = variable.split_once(':')?;
    Some(Front { pid: parse_pid(pid)?, reports: format!("/proc/{pid}/fd/{descriptor}").into() })
}

pub(super) async fn run(
    front: Front,
    contest: Contest,
    args: &Args,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let mut keeper = Keeper::new(&front, args, out).map_err(not_started)?;
    // Ask for a password before the time of `--wait` begins. Ctrl-C at the prompt keeps its exit code.
    let asked = connection.endpoints().and_then(|_| connection.login().credentials());
    asked
        .map_err(|failure| if failure.is(Exit::Usage) { not_started(failure) } else { failure })?;
    let contender = Contender::new(contest, args, connection, front.pid, out);
    let acquired = tokio::select! {
        biased;
        failure = keeper.interrupted() => Err(failure),
        acquired = contender.acquire() => acquired,
    };
    let session = contender.into_session();
    let held = match acquired {
        Ok(held) => held,
        Err(failure) => {
            close(session, LEAVE_MAX, out).await;
            return Err(failure);
        }
    };
    let result = keeper.run_command(&held).await;
    // The key of a holder that was forced out has another lease, so closing the session does not delete it.
    let _ = tokio::join!(timeout(RELEASE_MAX, held.release()), close(session, RELEASE_MAX, out));
    result
}

/// Releases the lock, or the place in its queue. A lost session ends by itself.
async fn close(session: Option<Session>, patience: Duration, out: Output) {
    let Some(session) = session.filter(Session::is_alive) else { return };
    let late = Reason::DeadlinePassed { waited: patience };
    if let Err(error) = timeout(patience, session.close()).await.unwrap_or(Err(late.into())) {
        out.note(format!("the session was not closed, and ends within its time to live: {error}"));
    }
}

struct Keeper<'a> {
    front: Pid,
    args: &'a Args,
    relay: Relay,
    descendants: Descendants,
    /// The process group of the front, in which the command starts.
    group: Option<Pid>,
    /// Which descendants have got SIGTERM from its sender.
    terminated: Reach,
    /// Why the processes that are left get SIGKILL, unless the failure says that.
    kill_cause: Option<String>,
    out: Output,
}

impl<'a> Keeper<'a> {
    fn new(front: &Front, args: &'a Args, out: Output) -> io::Result<Self> {
        // The name is a convenience, and /proc may be read-only.
        let _ = fs::write("/proc/self/comm", PROCESS_NAME);
        let (descendants, relay) = (Descendants::adopt()?, Relay::listen(&front.reports)?);
        // The end of the front wakes this process in the same way as the end of a child.
        process::set_parent_process_death_signal(Some(Signal::CHILD))?;
        Ok(Self {
            front: front.pid,
            args,
            relay,
            descendants,
            group: process_group_of(process::getpid()),
            terminated: Reach::None,
            kill_cause: None,
            out,
        })
    }

    fn check_front(&self) -> Result<(), Failure> {
        match process::getppid() == Some(self.front) {
            true => Ok(()),
            false => Err(Failure::of_signal(Signal::KILL.as_raw())),
        }
    }

    /// Completes when a signal or the end of the front ends the wait for the lock.
    async fn interrupted(&mut self) -> Failure {
        loop {
            if let Err(failure) = self.check_front() {
                return failure;
            }
            if let Notice::Arrived(signal) = self.relay.next().await {
                return Failure::of_signal(signal.as_raw());
            }
        }
    }

    /// Returns only when no descendant is left.
    async fn run_command(&mut self, held: &Held) -> Result<(), Failure> {
        // The command joins the process group of the front, so that it can use the terminal. The keeper leaves that
        // group, so that it goes on when the group is stopped or killed.
        let group = self.group.filter(|_| process::setpgid(None, None).is_ok());
        if let Some(witness) = self.relay.start_witness(group).await {
            self.descendants.spare(witness);
        }
        // A signal that has arrived while the witness started would count as having reached the command.
        let interrupted = timeout(Duration::ZERO, self.interrupted()).await;
        let result = match interrupted.map_or_else(|_| self.spawn(held, group), Err) {
            Ok(child) => self.run_until_lost(child, held).await,
            Err(failure) => Err(failure),
        };
        let killed = self.descendants.kill(self.out).await;
        if group.is_some() {
            // A terminal can stop a process of another group when it writes its last message.
            let _ = process::setpgid(None, group);
        }
        if let Some(cause) = self.kill_cause.as_ref().filter(|_| killed > 0) {
            let processes = if killed == 1 { "process" } else { "processes" };
            self.out.note(format!("killed {killed} {processes} of the command: {cause}"));
        }
        result
    }

    async fn run_until_lost(&mut self, child: Pid, held: &Held) -> Result<(), Failure> {
        let mut lost = std::pin::pin!(held.lost());
        let result = tokio::select! {
            biased;
            cause = &mut lost => {
                return Err(Failure::new(Exit::SessionLost, format!("{cause}, so the command was killed")));
            }
            result = self.supervise(child) => result,
        };
        if self.kill_cause.is_none() {
            tokio::select! {
                cause = lost => self.kill_cause = Some(cause.to_owned()),
                () = self.stop_descendants() => {}
            }
        }
        result
    }

    fn spawn(&self, held: &Held, group: Option<Pid>) -> Result<Pid, Failure> {
        self.check_front()?;
        if !held.session.is_alive() {
            return Err(not_started(quorate::Error::from(Reason::SessionLost)));
        }
        let (program, arguments) =
            self.args.command.split_first().expect("clap requires a command");
        let mut command = Command::new(program);
        command.args(arguments).env_remove(FRONT_VARIABLE);
        command.env("QUORATE_FENCING_TOKEN", held.token().to_string());
        command.env("QUORATE_LEASE", held.session.lease_id().to_string());
        if let Some(group) = group {
            command.process_group(group.as_raw_nonzero().get());
        }
        command.spawn().map(|child| Pid::from_child(&child)).map_err(|error| {
            let is_missing = error.kind() == io::ErrorKind::NotFound;
            let exit = if is_missing { Exit::NoSuchCommand } else { Exit::NotExecutable };
            Failure::new(exit, format!("cannot run {}: {error}", program.display()))
        })
    }

    /// Passes signals on until the command or the front ends, or the time after SIGTERM has passed.
    async fn supervise(&mut self, child: Pid) -> Result<(), Failure> {
        let mut deadline = None;
        loop {
            let notice = tokio::select! {
                notice = self.relay.next() => notice,
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    self.kill_cause = self.args.grace.map(overdue);
                    return Err(Failure::of_signal(Signal::KILL.as_raw()));
                }
            };
            self.take(notice)?;
            if let Notice::Settled(signal, reach) = notice {
                if !has_reached(reach, child, self.group) {
                    // The child is not reaped yet, so its id is still its own.
                    let _ = process::kill_process(child, signal);
                }
                let grace = self.args.grace.filter(|_| signal == Signal::TERM);
                deadline = deadline.or(grace.and_then(|grace| Instant::now().checked_add(grace)));
            }
            let Some(status) = self.descendants.reap(Some(child)) else { continue };
            return match (status.exit_status(), status.terminating_signal()) {
                (Some(0), _) => Ok(()),
                (Some(code), _) => Err(Failure::silent(code as u8)),
                (None, signal) => Err(Failure::of_signal(signal.unwrap_or(0))),
            };
        }
    }

    /// Fails if the front has ended.
    fn take(&mut self, notice: Notice) -> Result<(), Failure> {
        if let Notice::Settled(Signal::TERM, reach) = notice {
            self.terminated = self.terminated.max(reach);
        }
        self.check_front().inspect_err(|_| self.kill_cause = Some("quorate was killed".to_owned()))
    }

    /// Gives the processes that the command has left one SIGTERM, and their time to stop.
    async fn stop_descendants(&mut self) {
        // The SIGTERM that has ended the command may not be reported yet, and may have reached these processes too.
        let mut is_waiting = self.wait_for_descendants(TOGETHER).await;
        if is_waiting && self.relay.is_settling() {
            is_waiting = self.wait_for_descendants(TOGETHER).await;
        }
        if !is_waiting {
            return;
        }
        let (terminated, group) = (self.terminated, self.group);
        self.descendants.signal(Signal::TERM, |pid| !has_reached(terminated, pid, group));
        let grace = self.args.grace.unwrap_or(GRACE_DEFAULT);
        if self.wait_for_descendants(grace).await {
            self.kill_cause = Some(overdue(grace));
        }
    }

    /// Returns `true` if `time` has passed, and `false` if the descendants or the front have ended before.
    async fn wait_for_descendants(&mut self, time: Duration) -> bool {
        let mut passed = std::pin::pin!(sleep(time));
        loop {
            let notice = tokio::select! {
                biased;
                () = self.descendants.ended() => return false,
                notice = self.relay.next() => notice,
                () = &mut passed => return true,
            };
            if self.take(notice).is_err() {
                return false;
            }
        }
    }
}

/// Whether a signal with this reach has reached the process. `group` is the process group of the front.
fn has_reached(reach: Reach, pid: Pid, group: Option<Pid>) -> bool {
    reach == Reach::All || (reach == Reach::ProcessGroup && process_group_of(pid) == group)
}

fn overdue(grace: Duration) -> String {
    format!("the time to stop after SIGTERM is {}, and --grace changes it", rounded(grace))
}
