//! The process that holds the session. It waits for the lock, runs the command, and kills it when the lock is lost.

use super::descendants::{Descendants, own_process_group, parse_pid};
use super::signals::{Received, Signals};
use super::{Args, Contest, not_started};
use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::{Output, rounded};
use quorate::recipes::LockGuard;
use quorate::{Client, Event, FencingToken, Reason, Session};
use rustix::process::{self, Pid, Signal};
use std::any::Any;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;
use std::{env, fs, io};
use tokio::time::{Instant, sleep, timeout};

/// The name of the keeper in lists of processes. `killall quorate` must not kill the front and the keeper together.
const PROCESS_NAME: &str = "lock-keeper";
/// Tells this program that it is the keeper, and which process is its front.
const FRONT_VARIABLE: &str = "LOCK_KEEPER_OF";
/// How long descendants have between SIGTERM and SIGKILL after the command has ended. The lock is held meanwhile.
const GRACE: Duration = Duration::from_secs(2);
/// The pause before another attempt to open a session.
const PAUSE: Duration = Duration::from_millis(500);

/// This program with the same arguments, as the keeper of this process.
pub(super) fn command() -> Command {
    let mut command = Command::new("/proc/self/exe");
    command.arg0(PROCESS_NAME).args(env::args_os().skip(1));
    command.env(FRONT_VARIABLE, std::process::id().to_string());
    command
}

/// `None` if this process is not a keeper.
pub(super) fn front_of_this_process() -> Option<Pid> {
    parse_pid(&env::var(FRONT_VARIABLE).ok()?)
}

pub(super) async fn run(
    front: Pid,
    contest: Contest,
    args: &Args,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let mut keeper = Keeper::new(front, out).map_err(not_started)?;
    let mut contender = Contender { contest, args, front, out, session: None };
    let acquired = tokio::select! {
        acquired = contender.acquire(connection) => acquired,
        failure = keeper.interrupted() => Err(failure),
    };
    let result = match &acquired {
        Ok(held) => keeper.run_command(args, held).await,
        Err(failure) => Err(failure.clone()),
    };
    // Closing the session releases the lock, or the place in its queue. A lost session ends by itself.
    if let Some(session) = contender.session.filter(Session::is_alive)
        && let Err(error) = session.close().await
    {
        out.note(format!("the session was not closed, and ends within its time to live: {error}"));
    }
    result
}

/// A lock or a leadership. Dropping it releases it.
struct Held {
    session: Session,
    token: FencingToken,
    _guard: Box<dyn Any>,
}

impl Held {
    /// Completes with the cause when the command must stop.
    async fn lost(&self) -> &'static str {
        // The session alone would notice a revocation only with its next renewal, and a deleted key never.
        let deleted = async {
            while self.key_deleted().await.is_err() {
                sleep(PAUSE).await;
            }
        };
        tokio::select! {
            () = self.session.lost() => "the session is lost",
            () = deleted => "the lease was revoked, or its key was deleted",
        }
    }

    /// Completes when the key in the queue is gone. The token is the revision at which that key was created.
    async fn key_deleted(&self) -> quorate::Result<()> {
        let client = self.session.client();
        let Some(lease) = client.lease_time_to_live(self.session.lease_id()).await? else {
            return Ok(());
        };
        // The command may have attached further keys to the lease.
        for key in lease.keys {
            let page = client.range(&key).keys_only().await?;
            if page.entries.iter().any(|entry| entry.create_revision.get() == self.token.get()) {
                let mut watch = client.watch(key).from(page.revision.next()).await?;
                let is_deletion = |event: &Event| matches!(event, Event::Delete { .. });
                while !watch.recv().await?.events.iter().any(is_deletion) {}
                break;
            }
        }
        Ok(())
    }
}

struct Contender<'a> {
    contest: Contest,
    args: &'a Args,
    front: Pid,
    out: Output,
    /// The latest session.
    session: Option<Session>,
}

impl Contender<'_> {
    /// Waits for the lock or the leadership. Once it waits, an outage of the group does not end the wait.
    async fn acquire(&mut self, connection: &Connection) -> Result<Held, Failure> {
        let began = Instant::now();
        let (client, session) = self.connect(connection).await.map_err(not_started)?;
        let name = &self.args.name;
        let mut left = self.args.wait.map(|wait| wait.saturating_sub(began.elapsed()));
        let obstacle = match self.contest {
            Contest::Lock => match try_lock(&session, name, connection.timeout()).await? {
                Some(guard) => {
                    return Ok(Held { session, token: guard.token(), _guard: Box::new(guard) });
                }
                None => Some(format!("the lock \"{name}\" is held")),
            },
            Contest::Election { .. } => {
                let leader = session.election(name).leader().await.map_err(not_started)?;
                leader.map(|leader| format!("\"{}\" leads the election \"{name}\"", leader.name))
            }
        };
        match &obstacle {
            // An election has no call that does not wait, so a campaign without a rival gets the time of a request.
            None => left = left.map(|left| left.max(connection.timeout())),
            Some(text) if left == Some(Duration::ZERO) => {
                return Err(Failure::new(Exit::NotAcquired, text));
            }
            Some(text) => self.out.note(format!("{text}: waiting")),
        }
        let left = left.unwrap_or(Duration::MAX);
        match timeout(left, self.wait_in_queue(&client, session)).await {
            Ok(held) => held.map_err(not_started),
            Err(_) => {
                let waited = rounded(began.elapsed());
                Err(Failure::new(
                    Exit::NotAcquired,
                    format!("gave up on \"{name}\" after {waited}"),
                ))
            }
        }
    }

    async fn connect(&mut self, connection: &Connection) -> Result<(Client, Session), Failure> {
        let builder = connection.builder()?.endpoints(connection.endpoints()?);
        let client = builder.detect_exits(self.args.detect_exits).connect().await?;
        let session = self.open_session(&client).await?;
        Ok((client, session))
    }

    async fn open_session(&mut self, client: &Client) -> quorate::Result<Session> {
        Ok(self.session.insert(client.session(self.args.ttl).await?).clone())
    }

    async fn wait_in_queue(&mut self, client: &Client, first: Session) -> quorate::Result<Held> {
        let mut session = Ok(first);
        loop {
            let had_session = session.is_ok();
            let error = match async { self.contend(session?).await }.await {
                Err(error) if error.is_retryable() || *error.reason() == Reason::SessionLost => {
                    error
                }
                done => return done,
            };
            if had_session {
                self.out.note(format!("{error}; waiting again with a new session"));
            }
            sleep(PAUSE).await;
            session = self.open_session(client).await;
        }
    }

    async fn contend(&self, session: Session) -> quorate::Result<Held> {
        let Contest::Election { candidate } = &self.contest else {
            let guard = session.lock(&self.args.name).await?;
            return Ok(Held { session, token: guard.token(), _guard: Box::new(guard) });
        };
        let candidate = candidate.clone().unwrap_or_else(|| {
            let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
            format!("{}:{}", host.trim(), self.front.as_raw_nonzero())
        });
        let leadership = session.election(&self.args.name).campaign(candidate).await?;
        Ok(Held { session, token: leadership.token(), _guard: Box::new(leadership) })
    }
}

/// The library's call alone would wait through an outage for as long as the session lives.
async fn try_lock(
    session: &Session,
    name: &str,
    waited: Duration,
) -> Result<Option<LockGuard>, Failure> {
    let answer = timeout(waited, session.try_lock(name)).await;
    answer.unwrap_or_else(|_| Err(Reason::DeadlinePassed { waited }.into())).map_err(not_started)
}

struct Keeper {
    front: Pid,
    signals: Signals,
    descendants: Descendants,
    out: Output,
}

impl Keeper {
    fn new(front: Pid, out: Output) -> io::Result<Self> {
        // The name is a convenience, and /proc may be read-only.
        let _ = fs::write("/proc/self/comm", PROCESS_NAME);
        let (descendants, signals) = (Descendants::adopt()?, Signals::listen()?);
        // The end of the front wakes this process in the same way as the end of a child.
        process::set_parent_process_death_signal(Some(Signal::CHILD))?;
        Ok(Self { front, signals, descendants, out })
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
            if let Received::FromKeyboard(signal) | Received::Other(signal) =
                self.signals.next().await
            {
                return Failure::of_signal(signal.as_raw());
            }
        }
    }

    /// Returns only when no descendant is left.
    async fn run_command(&mut self, args: &Args, held: &Held) -> Result<(), Failure> {
        // The command joins the process group of the front, so that it can use the terminal. The keeper leaves that
        // group, so that it goes on when the group is stopped or killed.
        let group = own_process_group().filter(|_| process::setpgid(None, None).is_ok());
        let result = match self.spawn(args, held, group) {
            Ok(child) => self.run_until_lost(child, held).await,
            Err(failure) => Err(failure),
        };
        self.descendants.kill(self.out).await;
        if group.is_some() {
            // A terminal can stop a process of another group when it writes its last message.
            let _ = process::setpgid(None, group);
        }
        result
    }

    async fn run_until_lost(&mut self, child: Pid, held: &Held) -> Result<(), Failure> {
        let mut lost = std::pin::pin!(held.lost());
        tokio::select! {
            biased;
            cause = &mut lost => {
                Err(Failure::new(Exit::SessionLost, format!("{cause}, so the command was killed")))
            }
            result = self.supervise(child) => {
                if self.check_front().is_ok() {
                    self.descendants.signal(Signal::TERM);
                    tokio::select! {
                        _ = lost => {}
                        _ = timeout(GRACE, self.descendants.ended()) => {}
                    }
                }
                result
            }
        }
    }

    fn spawn(&self, args: &Args, held: &Held, group: Option<Pid>) -> Result<Pid, Failure> {
        self.check_front()?;
        if !held.session.is_alive() {
            return Err(not_started(quorate::Error::from(Reason::SessionLost)));
        }
        let (program, arguments) = args.command.split_first().expect("clap requires a command");
        let mut command = Command::new(program);
        command.args(arguments).env_remove(FRONT_VARIABLE);
        command.env("QUORATE_FENCING_TOKEN", held.token.to_string());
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

    /// Passes signals on until the command or the front ends.
    async fn supervise(&mut self, child: Pid) -> Result<(), Failure> {
        loop {
            match self.signals.next().await {
                Received::Child => self.check_front()?,
                // The child is not reaped yet, so its id is still its own.
                Received::FromKeyboard(signal) | Received::Other(signal) => {
                    let _ = process::kill_process(child, signal);
                }
            }
            let Some(status) = self.descendants.reap(Some(child)) else { continue };
            return match (status.exit_status(), status.terminating_signal()) {
                (Some(0), _) => Ok(()),
                (Some(code), _) => Err(Failure::silent(code as u8)),
                (None, signal) => Err(Failure::of_signal(signal.unwrap_or(0))),
            };
        }
    }
}
