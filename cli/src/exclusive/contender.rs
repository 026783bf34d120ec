//! Waits for a lock or a leadership: for the group, and then for the holders that came earlier.
//!
//! `--wait` limits the whole wait. Until then, each error that can pass leads to another attempt with a new session.

use super::args::{Args, Contest, not_started};
use crate::anchor::locate::{Need, locate};
use crate::connection::{Connection, connect_checked};
use crate::failure::{Exit, Failure};
use crate::holders;
use crate::output::{Output, rounded};
use crate::ui::text::printable;
use quorate::recipes::{Leadership, LockGuard};
use quorate::{Client, ClientBuilder, FencingToken, Reason, Session};
use rustix::process::Pid;
use std::cell::RefCell;
use std::fs;
use std::future::pending;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The pause before another attempt.
const PAUSE: Duration = Duration::from_millis(500);
/// A shorter `--wait` could pass before a healthy group has granted a free lock.
const ANSWER_MIN: Duration = Duration::from_secs(1);
/// After this time without an answer, the operator is told what is awaited.
const NOTE_AFTER: Duration = Duration::from_secs(2);
/// Words of the library's error for a member that needs TLS. The library retries it, but waiting does not help.
const NEEDS_TLS: &str = "connections are encrypted there";

/// A lock or a leadership.
pub(super) struct Held {
    pub(super) session: Session,
    guard: Guard,
}

enum Guard {
    Lock(LockGuard),
    Leadership(Leadership),
}

impl Held {
    pub(super) fn token(&self) -> FencingToken {
        match &self.guard {
            Guard::Lock(guard) => guard.token(),
            Guard::Leadership(leadership) => leadership.token(),
        }
    }

    /// Completes with the cause when the command must stop.
    pub(super) async fn lost(&self) -> &'static str {
        match &self.guard {
            Guard::Lock(guard) => guard.lost().await,
            Guard::Leadership(leadership) => leadership.lost().await,
        }
        match self.session.is_alive() {
            true => "the lease was revoked, or its key was deleted",
            false => "the session is lost",
        }
    }

    /// Deletes the key, also after a loss. If this holder was forced out, the next one waits for that deletion.
    pub(super) async fn release(self) {
        // After a failure the key ends with its lease.
        let _ = match self.guard {
            Guard::Lock(guard) => guard.release().await,
            Guard::Leadership(leadership) => leadership.resign().await,
        };
    }
}

/// What keeps the contender waiting.
#[derive(Clone)]
enum Obstacle {
    /// The group has not answered yet.
    Silence,
    Outage(Failure),
    /// Says which process holds the lock, or leads.
    Rival(String),
}

pub(super) struct Contender<'a> {
    contest: Contest,
    args: &'a Args,
    connection: &'a Connection,
    holder: String,
    out: Output,
    began: Instant,
    obstacle: RefCell<Obstacle>,
    /// The latest session.
    session: RefCell<Option<Session>>,
}

impl<'a> Contender<'a> {
    pub(super) fn new(
        contest: Contest,
        args: &'a Args,
        connection: &'a Connection,
        front: Pid,
        out: Output,
    ) -> Self {
        let holder = args.holder.clone().unwrap_or_else(|| {
            let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
            format!("{}:{}", host.trim(), front.as_raw_nonzero())
        });
        let (obstacle, session) = (RefCell::new(Obstacle::Silence), RefCell::default());
        Self { contest, args, connection, holder, out, began: Instant::now(), obstacle, session }
    }

    pub(super) fn into_session(self) -> Option<Session> {
        self.session.into_inner()
    }

    /// With an anchor, waits until a member serves.
    async fn endpoints(&self) -> Result<Vec<String>, Failure> {
        let mut has_noted = false;
        loop {
            let located = locate(self.connection, Need::Majority, self.out).await;
            let failure = match located.and_then(|it| it.endpoints()) {
                Err(failure) if failure.is(Exit::Unavailable) && self.may_wait() => failure,
                found => return found.map_err(not_started),
            };
            if !std::mem::replace(&mut has_noted, true) {
                self.out.note(format!("waiting for the group: {failure}"));
            }
            sleep(self.wait_left().min(Duration::from_secs(1))).await;
            if self.wait_left().is_zero() {
                return Err(self.gave_up().hint(failure));
            }
        }
    }

    pub(super) async fn acquire(&self) -> Result<Held, Failure> {
        let endpoints = self.endpoints().await?;
        let builder = self.connection.builder().map_err(not_started)?;
        let builder = builder.endpoints(&endpoints);
        if !self.may_wait() {
            return self.attempt(&builder, &mut None).await.map_err(not_started)?;
        }
        let group = format!("the group at {}", endpoints.join(", "));
        tokio::select! {
            held = self.attempts(&builder, &group) => held,
            never = self.note_silence(&group) => never,
            () = self.passed(self.wait_left()) => Err(self.gave_up().hint(match &*self.obstacle.borrow() {
                Obstacle::Silence => format!("{group} has not answered"),
                Obstacle::Outage(failure) => failure.to_string(),
                Obstacle::Rival(text) => text.clone(),
            })),
        }
    }

    fn wait_left(&self) -> Duration {
        self.args.wait.unwrap_or(Duration::MAX).saturating_sub(self.began.elapsed())
    }

    async fn passed(&self, wait: Duration) {
        sleep(wait).await;
        if !matches!(*self.obstacle.borrow(), Obstacle::Rival(_)) {
            sleep(ANSWER_MIN.saturating_sub(wait)).await;
        }
    }

    /// An attempt reports its cause only after `--timeout`, which can be a minute.
    async fn note_silence(&self, group: &str) -> ! {
        sleep(NOTE_AFTER).await;
        if matches!(*self.obstacle.borrow(), Obstacle::Silence) {
            self.out.note(format!("waiting for an answer of {group}"));
        }
        pending().await
    }

    fn gave_up(&self) -> Failure {
        let (name, waited) = (&self.args.name, rounded(self.began.elapsed()));
        Failure::new(Exit::NotAcquired, format!("gave up on \"{name}\" after {waited}"))
    }

    async fn attempts(&self, builder: &ClientBuilder, group: &str) -> Result<Held, Failure> {
        let mut client = None;
        loop {
            let error = match self.attempt(builder, &mut client).await {
                Ok(done) => return done,
                Err(error) => error,
            };
            let can_pass = error.is_retryable() || *error.reason() == Reason::SessionLost;
            if !can_pass || error.to_string().contains(NEEDS_TLS) {
                return Err(not_started(error));
            }
            let failure = Failure::from(error);
            match self.obstacle.replace(Obstacle::Outage(failure.clone())) {
                Obstacle::Silence => self.out.note(format!("{failure}; waiting for {group}")),
                Obstacle::Rival(_) => {
                    self.out.note(format!("{failure}; waiting again with a new session"));
                }
                // One note for each outage is enough.
                Obstacle::Outage(_) => {}
            }
            sleep(PAUSE).await;
        }
    }

    /// Connects if there is no client yet, opens a session, and waits in the queue for as long as that session lives.
    /// The inner error is the refusal of `--wait 0`.
    async fn attempt(
        &self,
        builder: &ClientBuilder,
        client: &mut Option<Client>,
    ) -> quorate::Result<Result<Held, Failure>> {
        let client = match client {
            Some(client) => client,
            None => client.insert(connect_checked(builder.clone()).await?),
        };
        let namespace = self.args.namespace.as_deref().unwrap_or_default();
        let session = client.namespace(namespace.as_encoded_bytes()).session(self.args.ttl).await?;
        self.session.replace(Some(session.clone()));
        let guard = match self.contest {
            Contest::Lock => self.lock(&session).await?,
            Contest::Election => self.campaign(&session).await?,
        };
        Ok(guard.map(|guard| Held { session, guard }))
    }

    async fn lock(&self, session: &Session) -> quorate::Result<Result<Guard, Failure>> {
        let (name, waited) = (&self.args.name, self.connection.timeout());
        // The library's call alone would wait through an outage for as long as the session lives.
        let tried = timeout(waited, session.try_lock_as(name, &self.holder)).await;
        if let Some(guard) = tried.map_err(|_| Reason::DeadlinePassed { waited })?? {
            return Ok(Ok(Guard::Lock(guard)));
        }
        let holder = holders::of_lock(session.client(), name).await.ok().flatten();
        let holder = holder.and_then(|key| match (printable(&key.value), key.lease?) {
            (name, lease) if name.is_empty() => Some(format!("lease {lease}")),
            (name, lease) => Some(format!("\"{name}\" (lease {lease})")),
        });
        let held = format!("the lock \"{name}\" is held");
        let (rival, waiting) = match holder {
            Some(it) => (format!("{held} by {it}"), format!("{held}: waiting for {it}")),
            None => (held.clone(), format!("{held}: waiting")),
        };
        if let Err(refusal) = self.wait_behind(rival, &waiting) {
            return Ok(Err(refusal));
        }
        Ok(Ok(Guard::Lock(session.lock_as(name, &self.holder).await?)))
    }

    async fn campaign(&self, session: &Session) -> quorate::Result<Result<Guard, Failure>> {
        let name = &self.args.name;
        let election = session.election(name);
        if let Some(leader) = election.leader().await? {
            let leader = printable(leader.name.as_bytes());
            let rival = format!("\"{leader}\" leads the election \"{name}\"");
            if let Err(refusal) = self.wait_behind(rival.clone(), &format!("{rival}: waiting")) {
                return Ok(Err(refusal));
            }
        }
        // An election has no call that does not wait, so with `--wait 0` a campaign gets the time of a request.
        let limit = if self.may_wait() { Duration::MAX } else { self.connection.timeout() };
        match timeout(limit, election.campaign(&self.holder)).await {
            Ok(leadership) => Ok(Ok(Guard::Leadership(leadership?))),
            Err(_) => Ok(Err(self.gave_up())),
        }
    }

    fn may_wait(&self) -> bool {
        self.args.wait != Some(Duration::ZERO)
    }

    /// Fails if the time for waiting is over.
    fn wait_behind(&self, rival: String, note: &str) -> Result<(), Failure> {
        if self.args.wait.is_some_and(|wait| self.began.elapsed() >= wait) {
            return Err(Failure::new(Exit::NotAcquired, rival));
        }
        self.obstacle.replace(Obstacle::Rival(rival));
        self.out.note(note);
        Ok(())
    }
}
