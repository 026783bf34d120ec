//! Leader election: one of many candidates leads, and all processes can see which.
//!
//! An election is a queue of candidates. The one at the head leads. Each entry is a key whose value is the candidate's
//! name. The key is attached to the lease of the candidate's session, and is deleted when that lease ends.
//!
//! ```text
//! quorate/election/scheduler/…a7-0   created 41  "node-1"  ◀ leads, token 41
//! quorate/election/scheduler/…b2-0   created 44  "node-2"    waits
//! ```
//!
//! Invariants
//! - The group has at most one leader for an election. A leader that cannot reach the group times its lease with its
//!   own clock, and gives up the leadership before the group lets the next candidate lead.
//! - [`Election::observe`] reports the candidate whose key has the smallest create revision, not the candidate whose
//!   key was written last.
//! - When [`Election::run_as_leader`] loses the leadership, it drops the application's `work` future before it campaigns
//!   again, so that two instances of `work` never run at once.
//!
//! These elections are for your application. They have nothing to do with the leader of the Raft group.

use super::AnyError;
use super::backoff::RetryPauses;
use super::range_watch::{RangeUpdate, RangeWatch};
use super::wait_queue::{QueueEntry, WaitQueue};
use crate::client::Session;
use crate::error::{DefaultsTo, Error, Reason, Result, Work};
use crate::types::{Compare, Event, FencingToken, KeyValue, OpResult, Revision};
use bytes::Bytes;
use futures::future::select;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, StreamExt, select_biased};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const KIND: &str = "election";
/// The minimum delay before a lost session's lease is revoked. The normal delay is a tenth of the lease's time to live.
const REVOKE_DELAY_MIN: Duration = Duration::from_millis(100);

/// An election, for candidates and observers. Made by [`Session::election`].
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(folder.path()).solo().await?;
/// # let client = node.client();
/// # let session = client.session(std::time::Duration::from_secs(10)).await?;
/// let election = session.election("scheduler");
/// let leadership = election.campaign("node-1").await?; // waits until it leads
/// leadership.run(schedule_jobs()).await?; // stopped if the lead is lost
/// leadership.resign().await?;
/// # async fn schedule_jobs() {}
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    session: Session,
    name: String,
    queue: WaitQueue,
}

/// The leader of an election, as the group sees it.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(folder.path()).solo().await?;
/// # let client = node.client();
/// # let session = client.session(std::time::Duration::from_secs(10)).await?;
/// let election = session.election("scheduler");
/// assert_eq!(election.leader().await?, None);
/// let leadership = election.campaign("node-1").await?;
/// let leader = election.leader().await?.expect("node-1 leads");
/// assert_eq!((leader.name.as_str(), leader.token), ("node-1", leadership.token()));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Leader {
    /// The name that the leader passed to `campaign`, or has [proclaimed](Leadership::proclaim) since then.
    pub name: String,
    /// The leader's fencing token. A candidate gets a new token each time it becomes leader.
    pub token: FencingToken,
}

impl Session {
    /// Returns the election named `name`. If this session is lost, its candidates are removed and its leadership ends.
    pub fn election(&self, name: impl AsRef<str>) -> Election {
        let name = name.as_ref().to_owned();
        Election { session: self.clone(), queue: WaitQueue::new(KIND, &name), name }
    }
}

impl Election {
    /// Campaigns, and waits until this candidate leads. Candidates lead in the order in which they have campaigned.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the session was lost during the wait.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the candidate.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let election = session.election("scheduler");
    /// let first = election.campaign("node-1").await?;
    /// let earlier = first.token();
    /// first.resign().await?;
    /// let second = election.campaign("node-2").await?;
    /// assert!(second.token() > earlier);
    /// # Ok(()) }
    /// ```
    pub async fn campaign(&self, name: impl Into<String>) -> Result<Leadership> {
        let name = Bytes::from(name.into());
        let entry = self.queue.wait_for_head(&self.session, name).await?;
        Ok(Leadership { entry, is_over: watch::Sender::new(false) })
    }

    /// Campaigns in a loop, and runs `work` each time this candidate becomes leader.
    ///
    /// When the leadership is lost, `work` is dropped, and the next campaign begins. If the session was lost, the next
    /// campaign opens a new session with the same time to live. While the group is out of storage, the campaign waits.
    ///
    /// When `work` ends, this method resigns and returns the result of `work`. If the session of this election is
    /// closed, `work` is dropped, and this method returns at once.
    ///
    /// `work` is an `async` or `async move` closure. It may mutate the variables that it has captured, and may fail
    /// with [any error](Work). Inside `tokio::spawn`, write `async move` and capture no references. Otherwise the
    /// compiler cannot prove that the closure is `Send`, and reports that `Send` "is not general enough".
    ///
    /// # Errors
    ///
    /// - The error of `work`.
    /// - [`SessionLost`](crate::Reason::SessionLost) if the session was closed.
    /// - [`SessionLost`](crate::Reason::SessionLost) if `work` succeeded after the leadership was lost. That happens
    ///   only if `work` blocks its thread, so that it cannot be stopped. Another candidate may have led meanwhile.
    /// - The error of the group if it refuses the candidate permanently.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work` and withdraws the candidate. The [`Leadership`] then counts as
    /// [lost](Leadership::lost), also for tasks that `work` has spawned. The same holds after `work` has ended.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// # let report = folder.path().join("report");
    /// let election = session.election("scheduler");
    /// let mut terms = 0;
    /// election
    ///     .run_as_leader("node-1", async |leadership| {
    ///         terms += 1;
    ///         tokio::fs::write(&report, format!("token {}", leadership.token())).await?;
    ///         Ok(()) // the work is over: resign, and return
    ///     })
    ///     .await?;
    /// assert_eq!(terms, 1);
    /// # Ok(()) }
    /// ```
    pub fn run_as_leader<T, E: Into<AnyError>>(
        &self,
        name: impl Into<String>,
        mut work: impl AsyncFnMut(Arc<Leadership>) -> Result<T, E>,
    ) -> Work<impl Future<Output = Result<T>> + DefaultsTo<AnyError>, E> {
        let (name, mut election) = (name.into(), self.clone());
        Work::new(self.unless_closed(async move {
            loop {
                let held = election.campaign_until_elected(&name).await?;
                let working = async { work(held.0.clone()).await.map_err(Error::of_work) };
                if let Some(result) = held.run(working).await {
                    return result;
                }
            }
        }))
    }

    /// Like [`run_as_leader`](Self::run_as_leader), for a closure that returns a future. That future cannot borrow from
    /// the closure, and has to return this crate's `Result<()>`.
    ///
    /// # Cancel safety
    ///
    /// As for `run_as_leader`.
    ///
    /// ```
    /// # async fn f(election: quorate::recipes::Election) -> quorate::Result<()> {
    /// election.lead("node-1", |leadership| async move { leadership.proclaim("ready").await }).await?;
    /// # Ok(()) }
    /// ```
    pub async fn lead<F, Fut>(&self, name: impl Into<String>, mut work: F) -> Result<()>
    where
        F: FnMut(Arc<Leadership>) -> Fut,
        Fut: Future<Output = Result<()>>,
    {
        let (name, mut election) = (name.into(), self.clone());
        self.unless_closed(async {
            loop {
                let held = election.campaign_until_elected(&name).await?;
                let working = work(held.0.clone());
                if let Some(result) = held.run(working).await {
                    return result;
                }
            }
        })
        .await
    }

    /// Runs `campaigns`, but fails with `SessionLost` as soon as the application closes `self.session`. That holds even
    /// if this session was lost earlier and the candidate now campaigns with a new one.
    async fn unless_closed<T>(&self, campaigns: impl Future<Output = Result<T>>) -> Result<T> {
        select_biased! {
            () = self.session.closed().fuse() => Err(Reason::SessionLost.into()),
            result = campaigns.fuse() => result,
        }
    }

    /// Campaigns until this candidate leads, and replaces the session of `self` whenever it is lost.
    async fn campaign_until_elected(&mut self, name: &str) -> Result<ResignOnDrop> {
        let mut pauses = RetryPauses::new();
        loop {
            match self.campaign(name).await {
                Ok(leadership) => return Ok(ResignOnDrop(Arc::new(leadership))),
                Err(error) if matches!(error.reason(), Reason::SessionLost) => {
                    pauses.wait(self.session.client()).await;
                    if !self.session.is_alive() {
                        *self = self.with_new_session().await?;
                        // Reset the backoff, or the pause would grow with each session lost before the candidate leads.
                        pauses = RetryPauses::new();
                    }
                }
                // Deleting keys or compacting history can free space.
                Err(error) if *error.reason() == Reason::NoSpace => {
                    pauses.wait(self.session.client()).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the current leader, or `None` if no candidate leads. The read is linearizable.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn leader(&self) -> Result<Option<Leader>> {
        let outcome = self.session.client().txn().then(self.queue.head()).await?;
        Ok(match outcome.results.first() {
            Some(OpResult::Range(page)) => page.entries.first().map(Leader::of),
            _ => None,
        })
    }

    /// Returns a stream that yields the current leader, and then the new leader after each change. `None` means that no
    /// candidate leads.
    ///
    /// During an outage the stream yields nothing, so its latest item may be out of date. The stream ends after an
    /// error, which is [`Closed`](crate::ErrorKind::Closed) or a permanent refusal by the group. The stream goes on if
    /// the session of this election is lost.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing. Dropping a wait for the next item of the stream loses no change.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// use futures::TryStreamExt;
    ///
    /// let election = session.election("scheduler");
    /// let mut leaders = election.observe().await?;
    /// assert_eq!(leaders.try_next().await?, Some(None)); // no leader yet
    /// let leadership = election.campaign("node-1").await?;
    /// let leader = leaders.try_next().await?.flatten().expect("node-1 leads");
    /// assert_eq!(leader.token, leadership.token());
    /// # Ok(()) }
    /// ```
    pub async fn observe(&self) -> Result<BoxStream<'static, Result<Option<Leader>>>> {
        let (range, entries, _) =
            RangeWatch::open(self.session.client(), self.queue.keys()).await?;
        let observer = Observer { range, candidates: Candidates::of(&entries), last_yielded: None };
        Ok(stream::unfold(Some(observer), async |observer| {
            let mut observer = observer?;
            match observer.next().await {
                Ok(leader) => Some((Ok(leader), Some(observer))),
                Err(error) => Some((Err(error), None)),
            }
        })
        .boxed())
    }

    /// Returns the same election with a new session. Call this after its session was lost.
    async fn with_new_session(&self) -> Result<Self> {
        // Revoke the lost session's lease to delete this candidate's old queue entry. Otherwise the new entry would
        // wait behind it until that lease expires. The delay lets other work under the lost session stop first.
        self.session.revoke_after((self.session.ttl() / 10).max(REVOKE_DELAY_MIN));
        // Do not use `Session::reopen` here. It links the two sessions, so closing the old session would revoke the new
        // lease before the leader's work is dropped.
        let (client, mut pauses) = (self.session.client(), RetryPauses::new());
        let may_pass = |it: &Error| matches!(it.reason(), Reason::NoSpace | Reason::SessionLost);
        loop {
            match client.session(self.session.ttl()).await {
                Err(error) if error.is_retryable() || may_pass(&error) => pauses.wait(client).await,
                opened => return Ok(opened?.election(&self.name)),
            }
        }
    }
}

/// Holds the leadership during [`Election::run_as_leader`]. Dropping this guard ends the leadership, even if tasks of
/// the application still hold the [`Leadership`].
struct ResignOnDrop(Arc<Leadership>);

impl ResignOnDrop {
    /// Runs `work` and resigns. Returns `None` if the leadership was lost and `work` was dropped.
    async fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Option<Result<T>> {
        let Leadership { entry, is_over } = &*self.0;
        // Store the result here, because `entry.run` discards it if the work ends after the leadership is lost.
        let mut result = None;
        let ran = entry.run(async { result = Some(work.await) }).await;
        match ran {
            Ok(()) => {
                // Tasks of the application may still hold the `Leadership`. Notify them that the leadership has ended,
                // before the next leader begins.
                is_over.send_replace(true);
                // A failure to resign does not change the result of the work. The resignation then continues in the
                // background.
                let _ = entry.remove().await;
                result
            }
            // The work finished, but only after the leadership was lost. Another campaign would run it a second time.
            Err(lost) if result.is_some() => result.map(|result| result.and(Err(lost))),
            Err(error) => {
                // Warn only if the session is alive: a lost session has already logged its own loss.
                if entry.session().is_alive() {
                    tracing::warn!(%error, "a leadership is lost");
                }
                None
            }
        }
    }
}

impl Drop for ResignOnDrop {
    fn drop(&mut self) {
        self.0.is_over.send_replace(true);
        self.0.entry.remove_later();
    }
}

/// Proof that this candidate leads. Made by [`Election::campaign`] and [`Election::run_as_leader`].
///
/// Dropping it resigns in the background. It is not `Clone`, so a candidate resigns only once.
///
/// An election alone does not guarantee that only one process acts as leader ([why](super#locks-need-fencing-tokens)).
/// Send the [`token`](Self::token) to the resources that the leader writes to, or add [`held`](Self::held) to your
/// transaction.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(folder.path()).solo().await?;
/// # let client = node.client();
/// # let session = client.session(std::time::Duration::from_secs(10)).await?;
/// use quorate::Op;
///
/// let leadership = session.election("scheduler").campaign("node-1").await?;
/// let slot = Op::put("jobs/next-run", "04:00");
/// let outcome = client.txn().when(leadership.held()).then(slot).await?;
/// assert!(outcome.succeeded, "another candidate leads");
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "leadership is resigned when this is dropped"]
pub struct Leadership {
    entry: QueueEntry,
    /// Becomes true when the call of [`Election::run_as_leader`] that created this leadership resigns or is dropped.
    is_over: watch::Sender<bool>,
}

impl Leadership {
    /// The fencing token of this leadership. It is larger than that of every earlier leader. A protected resource
    /// should refuse any token that is smaller than the largest token it has seen.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.entry.token()
    }

    /// Returns a condition to add to your own transactions. It is true only while this leadership lasts.
    pub fn held(&self) -> Compare {
        self.entry.held()
    }

    /// Changes the name that other processes see.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the leadership is lost.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the name may still change.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let election = session.election("scheduler");
    /// let leadership = election.campaign("node-1").await?;
    /// leadership.proclaim("node-1, warmed up").await?;
    /// assert_eq!(election.leader().await?.expect("it leads").name, "node-1, warmed up");
    /// # Ok(()) }
    /// ```
    pub async fn proclaim(&self, name: impl Into<String>) -> Result<()> {
        self.entry.set_value(Bytes::from(name.into())).await
    }

    /// Completes when the leadership is lost: its session is lost, another client has deleted its key, or the call of
    /// [`run_as_leader`](Election::run_as_leader) or `lead` that created the leadership has ended.
    ///
    /// If the leader can reach the group, it learns of a revoked lease or a deleted key within half a second.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn lost(&self) {
        select(pin!(self.over()), pin!(self.entry.lost())).await;
    }

    /// Runs `work` until it ends or the leadership is lost. If `work` ends first, the leadership continues afterwards.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the leadership was lost. `work` is then cancelled: its future is
    /// dropped at its current `await`.
    ///
    /// If `work` blocks its thread, it cannot be stopped. If it ends after the leadership was lost, its result is
    /// discarded, because another candidate may have led meanwhile.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`.
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output> {
        select_biased! {
            () = self.over().fuse() => Err(Reason::SessionLost.into()),
            // Work that blocks its thread may finish after the leadership has ended. Its result is discarded.
            ran = self.entry.run(work).fuse() => match *self.is_over.borrow() {
                true => Err(Reason::SessionLost.into()),
                false => ran,
            },
        }
    }

    /// Like [`run`](Self::run), for work that can fail with [any error](Work).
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
    /// # async fn f(leadership: quorate::recipes::Leadership) -> quorate::Result<()> {
    /// leadership
    ///     .try_run(async {
    ///         tokio::fs::write("report", "done").await?;
    ///         Ok(())
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn try_run<T, E: Into<AnyError>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Work<impl Future<Output = Result<T>> + DefaultsTo<AnyError>, E> {
        Work::new(async { self.run(work).await?.map_err(Error::of_work) })
    }

    async fn over(&self) {
        // `wait_for` fails only if the channel's sender is dropped, and `self` owns that sender.
        let _ = self.is_over.subscribe().wait_for(|is_over| *is_over).await;
    }

    /// Resigns, and waits for the group's confirmation. Dropping the `Leadership` resigns without waiting.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the leadership was lost before. After any other error the
    /// resignation continues in the background.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the resignation continues in the background.
    pub async fn resign(self) -> Result<()> {
        self.entry.remove().await
    }
}

impl Leader {
    fn of(kv: &KeyValue) -> Self {
        let name = String::from_utf8_lossy(&kv.value).into_owned();
        Self { name, token: FencingToken::from(kv.create_revision.get()) }
    }
}

/// The candidates in the queue, oldest first.
#[derive(Default)]
struct Candidates {
    by_revision: BTreeMap<Revision, (Bytes, Leader)>,
    revisions: BTreeMap<Bytes, Revision>,
}

impl Candidates {
    fn of(entries: &[KeyValue]) -> Self {
        let mut candidates = Self::default();
        entries.iter().for_each(|kv| candidates.put(kv));
        candidates
    }

    fn put(&mut self, kv: &KeyValue) {
        self.remove(&kv.key);
        self.revisions.insert(kv.key.clone(), kv.create_revision);
        self.by_revision.insert(kv.create_revision, (kv.key.clone(), Leader::of(kv)));
    }

    fn remove(&mut self, key: &Bytes) {
        if let Some(created) = self.revisions.remove(key) {
            self.by_revision.remove(&created);
        }
    }

    fn head(&self) -> Option<Leader> {
        self.by_revision.first_key_value().map(|(_, (_, leader))| leader.clone())
    }
}

/// Derives the current leader from changes of the queue.
struct Observer {
    range: RangeWatch,
    candidates: Candidates,
    /// The leader that was yielded last; `None` until the first item is yielded.
    last_yielded: Option<Option<Leader>>,
}

impl Observer {
    /// Returns the leader as soon as it differs from `last_yielded`. Cancel safe, because the only await is
    /// `RangeWatch::next`, which is cancel safe.
    async fn next(&mut self) -> Result<Option<Leader>> {
        loop {
            let head = self.candidates.head();
            if self.last_yielded.as_ref() != Some(&head) {
                self.last_yielded = Some(head.clone());
                return Ok(head);
            }
            match self.range.next().await? {
                RangeUpdate::Reread(entries, _) => self.candidates = Candidates::of(&entries),
                RangeUpdate::Changes(changes) => {
                    for event in changes.events {
                        match event {
                            Event::Put { kv, .. } => self.candidates.put(&kv),
                            Event::Delete { key, .. } => self.candidates.remove(&key),
                        }
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
