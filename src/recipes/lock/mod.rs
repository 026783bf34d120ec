//! Distributed locks with fencing tokens.
//!
//! ```text
//! session.lock("nightly") ──waits in the queue──▶ LockGuard { token 44 } ──release, drop, or session lost──▶ next contender
//! ```
//!
//! A lock belongs to a *session*: a lease that the client keeps renewing. If the holder's process dies or cannot reach
//! the group, the session is lost, and so is the lock. The holder tracks the lease with its own clock, and treats the
//! session as lost before the group gives the lock to the next contender.
//!
//! Each contender writes a key whose value identifies it to operators: `host:pid`, or a name that the program passes.
//!
//! A lock alone does not guarantee mutual exclusion. [`recipes`](super) explains why, and how fencing tokens solve
//! that.

use super::bad_option;
use super::support::process_name::process_name;
use super::support::session_key::SessionKey;
use super::support::wait_queue::WaitQueue;
use crate::client::{Client, Session};
use crate::error::{DefaultsTo, Error, Result, Work, WorkError};
use crate::types::{Compare, FencingToken, LeaseId};
use crate::util::metrics::{Metric, TimeMetric};
use bytes::Bytes;
use futures::future::BoxFuture;
use std::future::Future;
use std::sync::Arc;
use tokio::time::Instant;

const KIND: &str = "lock";

tokio::task_local! {
    /// The locks under which the work runs that is being polled, each with its session's lease.
    static HELD_BY_WORK: Vec<(LeaseId, String)>;
}

/// Whether the caller is work of `App::with_lock`.
pub(crate) fn is_under_lock() -> bool {
    HELD_BY_WORK.try_with(|_| ()).is_ok()
}

/// Fails if the caller is work of `App::with_lock` under this lock.
pub(crate) fn refuse_own_lock(session: &Session, name: &str) -> Result<()> {
    let is_same = |(lease, held): &(LeaseId, String)| *lease == session.lease_id() && held == name;
    if HELD_BY_WORK.try_with(|held| held.iter().any(is_same)) == Ok(true) {
        return Err(bad_option(format!(
            "this work holds the lock {name:?} already, and would wait for itself: pass its guard on"
        )));
    }
    Ok(())
}

const WAITED: Metric = Metric {
    name: "quorate_lock_wait_seconds",
    meaning: "The time that a contender has waited for a lock, until it got the lock or gave up",
};
const HELD: Metric = Metric {
    name: "quorate_lock_held_seconds",
    meaning: "The time from getting a lock to releasing or dropping its guard",
};

/// A guard of a distributed lock that this process holds, with a fencing token. Made by
/// [`Session::lock`] and [`Session::try_lock`].
///
/// Dropping the guard releases the lock in the background. The guard is not `Clone`, so a lock is released only once.
///
/// A lock alone does not guarantee mutual exclusion ([why](super#locks-need-fencing-tokens)). Send the
/// [`token`](Self::token) to the resource that the lock protects, or add [`held`](Self::held) to your transaction.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// # let session = client.session(std::time::Duration::from_secs(10)).await?;
/// use quorate::Op;
///
/// let lock = session.lock("billing/nightly").await?;
/// let mark = Op::put("billing/last-run", "2026-01-31");
/// let done = client.txn().when(lock.held()).then(mark).await?;
/// assert!(done.succeeded, "a stale holder cannot write");
/// lock.release().await?;
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "the lock is released when the guard is dropped"]
pub struct LockGuard {
    entry: SessionKey,
    _held: Stopwatch,
}

/// A lock that `App::with_lock` lends to its work. Dropping it gives the lock up, even if tasks of
/// the application still have the guard.
pub(crate) struct LentGuard(Option<Arc<LockGuard>>);

impl LentGuard {
    pub(crate) fn new(guard: LockGuard) -> Self {
        Self(Some(Arc::new(guard)))
    }

    /// Runs `work` until it ends or the lock `name` is lost.
    pub(crate) async fn run<T>(
        &self,
        name: String,
        work: impl FnOnce(Arc<LockGuard>) -> BoxFuture<'static, Result<T>>,
    ) -> Result<T> {
        let guard = self.0.as_ref().expect("only `release` takes the guard");
        let mut held = HELD_BY_WORK.try_with(Vec::clone).unwrap_or_default();
        held.push((guard.entry.session().lease_id(), name));
        guard.run(HELD_BY_WORK.scope(held, work(Arc::clone(guard)))).await?
    }

    /// Releases the lock, and waits a moment for the group.
    pub(crate) async fn release(mut self) {
        // The destructor deletes the key of a lost lock, so that the caller learns of the loss at once.
        let Some(guard) = self.0.take_if(|guard| guard.is_held()) else { return };
        match Arc::try_unwrap(guard) {
            Ok(guard) => guard.entry.release_after_work().await,
            Err(shared) => {
                // A task that still has the guard must stop before the next holder begins.
                shared.entry.set_lost();
                self.0.insert(shared).entry.remove_after_work().await;
            }
        }
    }
}

impl Drop for LentGuard {
    fn drop(&mut self) {
        if let Some(guard) = &self.0 {
            guard.entry.give_up();
        }
    }
}

/// Records the time from its start to its drop.
#[derive(Debug)]
struct Stopwatch {
    metric: TimeMetric,
    started: Instant,
    client: Client,
}

impl Stopwatch {
    fn start(metric: Metric, session: &Session) -> Self {
        let client = session.client().clone();
        let metric = TimeMetric::new(&client.metric_store(), metric, &[]);
        Self { metric, started: Instant::now(), client }
    }
}

impl Drop for Stopwatch {
    fn drop(&mut self) {
        // The recorder may take a lock that a thread of the parent process has held during the fork.
        if !self.client.is_forked() {
            self.metric.record(self.started.elapsed());
        }
    }
}

impl Session {
    /// Waits for the lock with this name. Contenders get it in the order in which they have asked.
    ///
    /// An outage of the group does not end the wait, as long as the session is alive. The lock is not reentrant: each
    /// call is a separate contender, so a second call on the holder's session waits until the first guard is released.
    ///
    /// A lock alone does not guarantee mutual exclusion; see [`LockGuard`].
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the session was lost during the wait.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the request and gives up its place in the queue. A new call starts at the end of
    /// the queue.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let lock = session.lock("nightly").await?;
    /// let earlier = lock.token();
    /// lock.release().await?;
    /// assert!(session.lock("nightly").await?.token() > earlier);
    /// # Ok(()) }
    /// ```
    pub async fn lock(&self, name: impl AsRef<str>) -> Result<LockGuard> {
        LockGuard::wait(self, name.as_ref(), process_name()).await
    }

    /// Waits for a lock like [`lock`](Self::lock), but its key shows operators the text `holder` instead of this
    /// process's `host:pid`.
    ///
    /// # Cancel safety
    ///
    /// As for `lock`.
    ///
    /// ```
    /// # async fn f(session: quorate::Session) -> quorate::Result<()> {
    /// let lock = session.lock_as("nightly", "invoices of January").await?;
    /// # Ok(()) }
    /// ```
    pub async fn lock_as(
        &self,
        name: impl AsRef<str>,
        holder: impl Into<String>,
    ) -> Result<LockGuard> {
        LockGuard::wait(self, name.as_ref(), Bytes::from(holder.into())).await
    }

    /// Takes the lock with this name if no other contender holds it or waits for it.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the session was lost before an answer came.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped and the request has taken the lock, the client releases the lock in the background.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let lock = session.try_lock("nightly").await?.expect("it is free");
    /// assert!(session.try_lock("nightly").await?.is_none());
    /// lock.release().await?;
    /// # Ok(()) }
    /// ```
    pub async fn try_lock(&self, name: impl AsRef<str>) -> Result<Option<LockGuard>> {
        let queue = WaitQueue::new(KIND, name.as_ref());
        let entry = queue.insert_if_empty(self, process_name()).await?;
        Ok(entry.map(LockGuard::new))
    }

    /// Takes a free lock like [`try_lock`](Self::try_lock), but its key shows operators the text `holder` instead of
    /// this process's `host:pid`.
    ///
    /// # Cancel safety
    ///
    /// As for `try_lock`.
    ///
    /// ```
    /// # async fn f(session: quorate::Session) -> quorate::Result<()> {
    /// let lock = session.try_lock_as("nightly", "invoices of January").await?;
    /// # Ok(()) }
    /// ```
    pub async fn try_lock_as(
        &self,
        name: impl AsRef<str>,
        holder: impl Into<String>,
    ) -> Result<Option<LockGuard>> {
        let queue = WaitQueue::new(KIND, name.as_ref());
        let entry = queue.insert_if_empty(self, Bytes::from(holder.into())).await?;
        Ok(entry.map(LockGuard::new))
    }
}

impl LockGuard {
    fn new(entry: SessionKey) -> Self {
        Self { _held: Stopwatch::start(HELD, entry.session()), entry }
    }

    async fn wait(session: &Session, name: &str, holder: Bytes) -> Result<Self> {
        refuse_own_lock(session, name)?;
        let _waiting = Stopwatch::start(WAITED, session);
        WaitQueue::new(KIND, name).wait_for_head(session, holder).await.map(Self::new)
    }

    /// The fencing token of this lock. It is larger than that of every earlier holder. The protected resource should
    /// refuse any token that is smaller than the largest token it has seen.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.entry.token()
    }

    /// Returns a condition for your own transactions, which is true only while this guard holds the lock.
    pub fn held(&self) -> Compare {
        self.entry.held()
    }

    /// Whether the lock is not [lost](Self::lost) now. This sends no request.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.entry.is_held()
    }

    /// Completes when the lock is lost: its session is lost, or another client has deleted its key.
    ///
    /// If the holder can reach the group, it learns of a revoked lease or a deleted key within half a second.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn lost(&self) {
        self.entry.lost().await;
    }

    /// Runs `work` until it ends or the lock is lost. If `work` ends first, the lock is still held afterwards.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the lock was lost. `work` is then cancelled: its future is
    /// dropped at its current `await`. If it has begun, the error [says so](Error::may_have_applied).
    ///
    /// If `work` blocks its thread, it cannot be stopped. If it ends after the lock was lost, its result is discarded,
    /// because another client may have held the lock meanwhile.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`.
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output> {
        self.entry.run(work).await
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
    /// # async fn f(lock: quorate::recipes::LockGuard) -> quorate::Result<()> {
    /// lock
    ///     .try_run(async {
    ///         tokio::fs::write("report", "done").await?;
    ///         Ok(())
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn try_run<T, E: Into<WorkError>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Work<impl Future<Output = Result<T>> + DefaultsTo<WorkError>, E> {
        Work::new(async { self.run(work).await?.map_err(Error::of_work) })
    }

    /// Releases the lock, and waits for the group's confirmation. Dropping the guard also releases the lock, but in the
    /// background.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the lock had already been lost. Another client may then have held
    /// it meanwhile. After any other error the release continues in the background.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the release continues in the background.
    pub async fn release(self) -> Result<()> {
        self.entry.release().await
    }
}

#[cfg(test)]
mod tests;
