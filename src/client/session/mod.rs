//! A session is a lease that the client renews in the background, and that tells its holder when it is lost.
//!
//! Locks, leaderships and registrations must not outlive the process that holds them, so their keys are attached to the
//! lease of a session. The group deletes these keys when the process closes the session, dies, or cannot reach the
//! group for too long.
//!
//! ```text
//!            renewed in time                       the deadline has passed, or the group has ended the lease
//! alive ─────────┘   │ └──────────────────▶ lost, permanently
//!                    └ close(), or the last clone dropped ─▶ lease revoked, session lost
//! ```
//!
//! Invariants
//! - `lost()` completes before the group can let the lease expire (see `session/state.rs`). So a holder that is cut off
//!   from the group stops before another client can take its lock.
//! - A lost session never becomes alive again. Open a new one.
//! - Dropping the last clone revokes the lease in the background. The destructor does not panic. It waits only after
//!   the runtime of a remote client has ended (see `session/last_cleanups.rs`).
//!
//! A session cannot stop a process that does not check it. For example, a process that was paused past the deadline can
//! write once more before it notices the loss. So mutual exclusion requires that the protected resource checks fencing
//! tokens.

mod cleanup;
mod force_out;
pub(super) mod keep_alive;
mod key_watch;
pub(super) mod keys;
mod last_cleanups;
mod losses;
mod open_deletions;
pub(super) mod state;

use super::Client;
use super::answers::{malformed, with_total_wait};
use super::runtime::ForkSafe;
use crate::api::{self, Applied, Command};
use crate::error::{DefaultsTo, Error, Reason, Result, Work, WorkError};
use crate::types::LeaseId;
use crate::util::backoff::Backoff;
use crate::util::poison::IgnorePoison;
use futures::future::{join, join_all};
use futures::{FutureExt, select_biased};
use state::{SessionState, unless_lost};
use std::fmt;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The maximum number of generated lease ids that a client tries for a new session when the ids are already in use.
///
/// A generated id tells the group that the lease is a session, and which process owns it. After this many tries the
/// client lets the group choose the id, and the group then treats the session as a plain lease.
const LEASE_IDS_TRIED: usize = 8;
/// The timeout of one attempt to grant a session's lease is half the TTL, but at least this long. The session's
/// deadline counts from the start of the attempt, so a slower answer would leave no time for the first renewal.
const GRANT_ATTEMPT_MIN: Duration = Duration::from_millis(500);

/// A lease that is renewed in the background until the session is closed or its last clone is dropped.
///
/// A session counts as lost shortly before the group can let the lease expire. This margin is a tenth of the time to
/// live, and at least 100 ms.
///
/// A process need not close its sessions before it exits. When `main` returns or a panic unwinds, the destructors
/// revoke the leases, and wait up to half a second for the answer: see [Guarantees](crate::_docs::guarantees).
///
/// All clones see the loss at the same time. So if several tasks share a session, they lose their locks together.
///
/// Mutual exclusion requires that the protected resource checks a token: a process can be paused between the check of
/// its session and the write, for longer than any deadline. Pass the [`FencingToken`](crate::FencingToken) of a lock or
/// leadership to the resource that it protects.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// # use std::time::Duration;
/// let session = client.session(Duration::from_secs(10)).await?;
/// client.put("workers/7", "here").lease(session.lease_id()).await?;
/// session.run(work()).await?; // stopped if the session is lost
/// session.close().await?;
/// assert_eq!(client.get("workers/7").await?, None);
/// # async fn work() {}
/// # Ok(()) }
/// ```
#[derive(Clone)]
#[must_use = "the lease is revoked when the session is dropped"]
pub struct Session {
    inner: Arc<ForkSafe<Inner>>,
}

struct Inner {
    client: Client,
    state: Arc<SessionState>,
    key_numbers: Arc<KeyNumbers>,
    /// Whether `close` was called on any clone.
    closed: watch::Sender<bool>,
    /// True if the lease is known to have ended, or if the background task has been told to revoke it.
    revoked: AtomicBool,
    /// The sessions that `reopen` has opened to replace this one. Closing this session ends them as well.
    successors: Mutex<Vec<Weak<ForkSafe<Inner>>>>,
}

/// Allocates the numbers that make the keys of one session unique: such a key ends in `<lease id>-<number>`.
#[derive(Debug, Default)]
struct KeyNumbers {
    next: AtomicU64,
    /// A number that is no longer in use, and can be given out again.
    free: Mutex<Option<u64>>,
}

impl Inner {
    /// Revokes the lease in the background, unless that was done before.
    fn revoke_later(&self) {
        self.revoke_after(Duration::ZERO);
    }

    fn revoke_after(&self, pause: Duration) {
        if self.client.sender().is_forked() {
            return;
        }
        if !self.revoked.swap(true, Ordering::Relaxed) {
            self.client.keep_alive().revoke(self.state.clone(), pause);
        }
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.revoke_later();
        self.client.keep_alive().note_dropped();
    }
}

/// Revokes the lease in the background if a `close` fails or is dropped. The destructor of `Inner` is not enough,
/// because it does not run while other clones of the session exist.
struct Closing<'a>(&'a Inner);

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.0.revoke_later();
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let lease = self.lease_id();
        f.debug_struct("Session").field("lease", &lease).field("alive", &self.is_alive()).finish()
    }
}

/// # Sessions
///
/// Locks, elections and the other recipes that need a lease are methods of [`Session`].
impl Client {
    /// Opens a session whose lease has the time to live `ttl`. If this process is killed, paused or cut off, the group
    /// deletes the keys of the session after that time. If `main` returns, the keys are deleted at once.
    ///
    /// The shortest `ttl` is five heartbeats, 1 s by default. A session with that `ttl` survives a crash, shutdown or
    /// transfer of the Raft leader. It is lost if the Raft leader hangs or is cut off, or if this process is paused for
    /// over 0.55 s. [Guarantees](crate::_docs::guarantees) has a table for choosing `ttl`.
    ///
    /// # Errors
    ///
    /// [`TtlTooSmall`](crate::Reason::TtlTooSmall), or the reason why the group did not answer in time.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, a lease may remain in the group. It is not renewed, and expires after `ttl`.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # use std::time::Duration;
    /// let session = client.session(Duration::from_secs(10)).await?;
    /// assert!(session.is_alive());
    /// # Ok(()) }
    /// ```
    pub async fn session(&self, ttl: Duration) -> Result<Session> {
        if *self.sender().runtime().are_sessions_over().borrow() {
            return Err(self.sender().closed());
        }
        self.sender().await_first_group(None).await?;
        let until = Instant::now() + self.sender().timeout();
        let granted = self.grant_for_session(ttl, until).await;
        let granted = granted.map_err(|error| with_total_wait(error, self.sender().timeout()))?;
        let (Applied::Granted { id, ttl: trusted, .. }, sent) = granted else {
            return Err(malformed("outcome of a grant"));
        };
        // A group with an anchor answers with the rest of its permit, if that is shorter.
        let ttl = trusted.max(Duration::from_millis(ttl.as_millis() as u64));
        let store = self.sender().runtime().metric_store();
        let state = Arc::new(SessionState::new(store, id, trusted, sent).with_ttl(ttl));
        let inner = Inner {
            client: self.clone(),
            state: state.clone(),
            key_numbers: Arc::default(),
            closed: watch::Sender::new(false),
            revoked: AtomicBool::new(false),
            successors: Mutex::default(),
        };
        let session = Session { inner: Arc::new(ForkSafe::new(inner)) };
        self.keep_alive().keep(state, sent)?;
        if session.is_alive() { Ok(session) } else { Err(session.loss()) }
    }

    /// Waits until the group has ended all sessions, locks, leaderships and service registrations that the application
    /// has dropped.
    ///
    /// Destructors hand their requests to a background task. Call this before [`std::process::exit`], which ends that
    /// task at once. Without the call, other clients would have to wait for a dropped lock until its session expires. A
    /// return from `main` needs no such call.
    ///
    /// # Errors
    ///
    /// - [`DeadlinePassed`](crate::Reason::DeadlinePassed) if it takes longer than the timeout of the client. Either
    ///   the group is unavailable, or the application has cancelled a lock request. Such a request may still create the
    ///   key of the lock, so the client looks for that key for a while. The work continues in the
    ///   background.
    /// - [`Closed`](crate::Reason::Closed) if the node was shut down or the runtime has ended.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let (client, other) = (node.client(), node.client());
    /// let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// drop((session.lock("nightly").await?, session));
    /// client.clear_up().await?;
    ///
    /// let session = other.session(std::time::Duration::from_secs(10)).await?;
    /// assert!(session.try_lock("nightly").await?.is_some());
    /// # Ok(()) }
    /// ```
    pub async fn clear_up(&self) -> Result<()> {
        let (sender, waited) = (self.sender(), self.sender().timeout());
        select_biased! {
            () = sender.runtime().cleanups_done().fuse() => {}
            () = sender.sleep(waited).fuse() => return Err(sender.late(waited)),
        }
        // Nothing is pending, but that need not mean success: if the node was shut down, the background task has
        // discarded its revocations and deletions. So request the status, which fails with `Closed` in that case.
        self.status().await.map(drop)
    }

    /// Ends the session with this lease, and waits until its holder has stopped. Only then do other clients get its
    /// locks and leaderships. By contrast, [`lease_revoke`](Self::lease_revoke) frees them before the holder notices.
    ///
    /// A holder has stopped when it has dropped its guards, which usually takes a moment. If it is
    /// paused, is cut off or keeps a guard, this takes the time to live of its session. The holder
    /// may open a new session and queue up again, as
    /// [`run_as_leader`](crate::recipes::Election::run_as_leader) does.
    ///
    /// Only two kinds of keys stay until the holder has stopped: those of recipes, and those whose last segment is the
    /// lease id in hexadecimal, as in etcd's locks. The lease's other keys are deleted at once. The same goes for a
    /// lock taken during the last round trip before the revocation: its holder stops within half a second.
    ///
    /// # Errors
    ///
    /// [`LeaseNotFound`](Reason::LeaseNotFound) if the lease does not exist; the error of the group if it does not answer
    /// in time.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped or fails, the locks may still be released, at most 10 s after the time to live.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let lease = session.lease_id();
    /// let lock = session.lock("nightly").await?;
    /// let holder = async move { lock.run(std::future::pending::<()>()).await };
    ///
    /// let (stopped, forced) = tokio::join!(holder, client.force_out(lease));
    /// assert!(stopped.is_err() && forced.is_ok());
    /// # Ok(()) }
    /// ```
    pub async fn force_out(&self, lease: LeaseId) -> Result<()> {
        self.revoke_and_wait(lease).await
    }

    /// Grants the lease of a new session. Also returns when the successful attempt was sent.
    async fn grant_for_session(&self, ttl: Duration, until: Instant) -> Result<(Applied, Instant)> {
        // The id of the lease depends on the group, so wait until the replica has one.
        if self.sender().runtime().awaits_group() {
            self.status().timeout(until.saturating_duration_since(Instant::now())).await?;
        }
        let mut ids = (0..LEASE_IDS_TRIED).map_while(|_| self.sender().runtime().next_lease());
        loop {
            let id = ids.next();
            let command = Command::Grant { id, ttl };
            api::check_command(&command)?;
            // The grant is sent without a request id, so the group does not deduplicate retries, and each attempt may
            // grant another lease. A deduplicated retry would return the lease of the first attempt, which could have
            // expired by the time the answer comes.
            let left = until.saturating_duration_since(Instant::now());
            let longest = (ttl / 2).max(GRANT_ATTEMPT_MIN);
            match self.sender().propose_idempotent(command.into(), left, longest).await {
                // The id is taken, perhaps by an earlier attempt that was not answered. Try the next id.
                Err(error)
                    if id.is_some() && matches!(error.reason(), Reason::LeaseExists { .. }) => {}
                granted => return granted,
            }
        }
    }
}

impl Session {
    /// The client that opened the session.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.inner.client
    }

    /// The lease of the session. Keys that are attached to it are deleted when the session ends.
    #[must_use]
    pub fn lease_id(&self) -> LeaseId {
        self.inner.state.lease()
    }

    /// The time to live of the lease.
    #[must_use]
    pub fn ttl(&self) -> Duration {
        self.inner.state.ttl()
    }

    /// Whether the session is alive at this moment.
    #[must_use]
    pub fn is_alive(&self) -> bool {
        // After the client's runtime has ended, no task renews the lease, and the group may end the session at once.
        self.inner.state.is_alive() && !self.client().sender().has_ended()
    }

    /// Completes when the session is lost: before the group can let the lease expire, or as soon as the client learns
    /// that the lease has ended. If the process was paused past the deadline, this completes when the process
    /// continues.
    ///
    /// If another client revokes the lease, a session with a lock, a leadership or a registration learns that within half
    /// a second. Any other session learns it from its next renewal, within a third of the time to live.
    ///
    /// The clock stops while a machine is suspended, so the lease can expire unnoticed. This future then completes only
    /// when the next renewal is answered, up to about a third of the time to live after the machine resumes. Use a
    /// [fencing token](crate::FencingToken) for operations that must not happen twice even then.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let watchdog = session.clone();
    /// session.close().await?;
    /// watchdog.lost().await;
    /// assert!(!watchdog.is_alive());
    /// # Ok(()) }
    /// ```
    pub async fn lost(&self) {
        self.inner.state.lost(self.client().sender()).await;
    }

    /// Returns a future like [`lost`](Self::lost) for a background task: it borrows nothing, and does not keep the
    /// session alive. So it also completes when the last clone of the session is dropped.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    ///
    /// ```
    /// # async fn f(session: quorate::Session) {
    /// let lost = session.lost_owned();
    /// drop(session);
    /// lost.await;
    /// # }
    /// ```
    pub fn lost_owned(&self) -> impl Future<Output = ()> + Send + use<> {
        let (state, client) = (self.inner.state.clone(), self.client().clone());
        async move { state.lost(client.sender()).await }
    }

    /// Runs `work` until it ends or the session is lost, whichever comes first.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the session is lost first. `work` is dropped then. If `work`
    /// blocks its thread and ends after the loss, its output is dropped. If `work` has begun, the error
    /// [says so](Error::may_have_applied).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let sum = session.run(async { 40 + 2 }).await?;
    /// assert_eq!(sum, 42);
    /// # Ok(()) }
    /// ```
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output> {
        let may_begin = self.is_alive();
        self.unless_lost(work).await.map_err(|loss| loss.unknown_outcome_if(may_begin))
    }

    /// Like [`run`](Self::run), for a step of a recipe. The error does not say that anything may have been applied.
    pub(crate) fn unless_lost<F: Future>(
        &self,
        step: F,
    ) -> impl Future<Output = Result<F::Output>> {
        unless_lost(&self.inner.state, self.client().sender(), step)
    }

    /// Runs `work` like [`run`](Self::run), for work that can fail with [any error](Work).
    ///
    /// # Errors
    ///
    /// The error of `work`, and those of `run`.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let port = session.try_run(async { Ok("7401".parse::<u16>()?) }).await?;
    /// assert_eq!(port, 7401);
    /// # Ok(()) }
    /// ```
    pub fn try_run<T, E: Into<WorkError>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Work<impl Future<Output = Result<T>> + DefaultsTo<WorkError>, E> {
        Work::new(async { self.run(work).await?.map_err(Error::of_work) })
    }

    /// Ends the session for all its clones, and waits until the group has deleted the keys of the session.
    ///
    /// # Errors
    ///
    /// The reason why the group did not answer in time. The session is lost in any case, and the client goes on
    /// revoking the lease in the background.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the lease is revoked in the background.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let lease = session.lease_id();
    /// session.close().await?;
    /// assert_eq!(client.lease_time_to_live(lease).await?, None);
    /// # Ok(()) }
    /// ```
    pub async fn close(self) -> Result<()> {
        let sender = self.client().sender();
        if sender.is_forked() {
            return Err(sender.closed());
        }
        self.inner.closed.send_replace(true);
        self.inner.state.begin_revocation();
        let _closing = Closing(&self.inner);
        let successors = std::mem::take(&mut *self.inner.successors.lock().ignore_poison());
        let successors: Vec<_> =
            successors.iter().filter_map(|it| Some(Self { inner: it.upgrade()? })).collect();
        let successors = successors.iter().map(async |successor| {
            successor.inner.state.begin_revocation();
            let _closing = Closing(&successor.inner);
            successor.revoke().await
        });
        let (own, successors) = join(self.revoke(), join_all(successors)).await;
        successors.into_iter().fold(own, Result::and)
    }

    /// Asks the group to revoke the lease, and waits for the answer.
    async fn revoke(&self) -> Result<()> {
        let outcome = self.client().for_sessions().lease_revoke(self.lease_id()).await;
        self.inner.state.note_revocation(&outcome);
        match outcome {
            Err(error) if !matches!(error.reason(), Reason::LeaseNotFound { .. }) => Err(error),
            Ok(()) | Err(_) => {
                self.inner.revoked.store(true, Ordering::Relaxed);
                self.client().keep_alive().forget(self.lease_id());
                Ok(())
            }
        }
    }

    /// Opens a session with the same time to live, which replaces this one after its loss. Waits while the group is
    /// unavailable or has no space. Closing this session also ends the new session, but not sessions reopened from the
    /// new session. So after each loss, call `reopen` on the original session. Stop the work under
    /// the new session before you close this one, because its locks pass on at once.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if this session was closed; the error of the group if it refuses a
    /// session permanently.
    ///
    /// # Cancel safety
    ///
    /// As for [`Client::session`].
    ///
    /// ```
    /// # async fn f(session: quorate::Session) -> quorate::Result<()> {
    /// session.lost().await;
    /// let current = session.reopen().await?;
    /// # Ok(()) }
    /// ```
    pub async fn reopen(&self) -> Result<Self> {
        let mut backoff = Backoff::outage();
        while !self.is_closed() {
            match self.client().session(self.ttl()).await {
                Ok(successor) if self.add_successor(&successor) => return Ok(successor),
                Ok(_) => break,
                // Here `SessionLost` means that the answer to the grant came after the new session's deadline.
                Err(error) if error.is_retryable_after_recovery() => {
                    self.client().warn("a lost session cannot be replaced yet", error);
                    self.client().sleep(backoff.next()).await;
                }
                Err(error) => return Err(error),
            }
        }
        Err(Reason::SessionLost.into())
    }

    /// Records `successor`, so that `close` ends it as well. Returns `false` if this session has been closed already.
    fn add_successor(&self, successor: &Self) -> bool {
        let mut successors = self.inner.successors.lock().ignore_poison();
        // Remove the dropped successors only when the vector is at its capacity. There can be many successors, one for
        // each service registration, so doing it at every call would take quadratic time.
        if successors.len() == successors.capacity() {
            successors.retain(|it| it.strong_count() > 0);
            let more = successors.len().max(16);
            successors.reserve(more);
        }
        // The check is made under the lock, and `close` sets `closed` before it takes the list. So `close` cannot miss
        // a successor.
        let is_open = !self.is_closed();
        if is_open {
            successors.push(Arc::downgrade(&successor.inner));
        }
        is_open
    }

    /// Marks the session as lost for all its clones, and revokes the lease in the background after `delay`. A destructor
    /// can call it. Unlike after [`close`](Self::close), elections and registrations go on with a new session.
    ///
    /// The delay gives work under this session time to stop before other clients get the locks. The delay is capped at
    /// the time to live. Only the first call sets the delay.
    ///
    /// ```
    /// # fn f(session: quorate::Session) {
    /// session.revoke_after(std::time::Duration::ZERO);
    /// assert!(!session.is_alive() && !session.is_closed());
    /// # }
    /// ```
    pub fn revoke_after(&self, delay: Duration) {
        self.inner.revoke_after(delay.min(self.ttl()));
    }

    /// Completes when [`close`](Self::close) is called on any clone, even if the session is lost already. A task that
    /// [reopens](Self::reopen) lost sessions uses this to learn that the application wants the task to stop.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    ///
    /// ```
    /// # async fn f(session: quorate::Session) {
    /// session.closed().await;
    /// assert!(session.is_closed());
    /// # }
    /// ```
    pub async fn closed(&self) {
        // Cannot fail: the sender exists as long as the session.
        let _ = self.inner.closed.subscribe().wait_for(|closed| *closed).await;
    }

    /// Whether [`close`](Self::close) was called on any clone.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        *self.inner.closed.borrow()
    }

    /// The error to return once the session is lost. It includes the cause of the loss, if known.
    fn loss(&self) -> Error {
        self.inner.state.loss(self.client().sender())
    }
}

#[cfg(test)]
mod tests;
