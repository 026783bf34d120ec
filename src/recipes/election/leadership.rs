//! One leadership of a candidate, from its election to its end.
//!
//! ```text
//!           ineligible, yields, or the application asks         the work returns, or the grace time passes
//! Leading ───────────────────────────────────────────▶ Stopping ─────────────────────────────────────────▶ Over
//!    └──────────────────────── the work returns, or the guard is dropped ───────────────────────────────────┘
//! ```
//!
//! In each phase the leadership can also be lost together with its entry in the queue.
//!
//! Invariant: the candidate deletes its entry only after the phase is `Over` and the work is dropped. So the next leader
//! never begins while this one works, or tells a request handler that it leads.

use crate::client::Task;
use crate::error::{DefaultsTo, Error, Reason, Result, Work, WorkError};
use crate::recipes::support::session_key::SessionKey;
use crate::types::{Compare, FencingToken};
use crate::util::metrics::RaisedGauge;
use bytes::Bytes;
use futures::future::select;
use futures::{FutureExt, select_biased};
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// A guard that this candidate has while it leads an election, with a fencing token. Made by
/// [`Election::campaign`](super::Election::campaign) and
/// [`Election::run_as_leader`](super::Election::run_as_leader).
///
/// Dropping it resigns in the background. It is not `Clone`, so a candidate resigns only once.
///
/// An election alone does not guarantee that only one process acts as leader ([why](crate::recipes#locks-need-fencing-tokens)).
/// Send the [`token`](Self::token) to the resources that the leader writes to, or add [`held`](Self::held) to your
/// transaction.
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
/// let leadership = session.election("scheduler").campaign("node-1").await?;
/// let slot = Op::put("jobs/next-run", "04:00");
/// let outcome = client.txn().when(leadership.held()).then(slot).await?;
/// assert!(outcome.succeeded, "another candidate leads");
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "leadership is resigned when this is dropped"]
pub struct Leadership {
    term: Arc<LeaderTerm>,
    /// Asks for the stop, ends the leadership after the grace time, and keeps the gauge raised until the end.
    _task: Task,
}

/// The state of one leadership. A [`LeaderView`](super::LeaderView) refers to it weakly.
#[derive(Debug)]
pub(super) struct LeaderTerm {
    pub(super) entry: SessionKey,
    phase: watch::Sender<Phase>,
    /// Whether `stop_requested` or `is_stop_requested` has told the application to stop.
    is_stop_seen: AtomicBool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Leading,
    Stopping,
    Over,
}

/// How the work of one leadership has ended.
pub(super) enum WorkEnd<T> {
    /// The work has failed, or has returned without having seen a request to stop.
    Finished(Result<T>),
    /// The work has succeeded after it has seen a request to stop.
    Stopped(T),
    /// The leadership was lost, or the grace time has passed.
    Dropped,
}

impl LeaderTerm {
    /// Completes when the leadership has ended. The future does not keep the session alive.
    pub(super) fn until_over(&self) -> impl Future<Output = ()> + Send + use<> {
        let lost = self.entry.lost_owned();
        let phase = self.phase.clone();
        async move { _ = select(pin!(lost), pin!(until_phase(&phase, Phase::Over))).await }
    }

    /// Whether the leadership lasts at this moment. This compares the session's deadline with the clock.
    pub(super) fn is_current(&self) -> bool {
        self.entry.is_held() && *self.phase.borrow() != Phase::Over
    }
}

/// Moves to `next`, unless the leadership is already further.
fn advance(phase: &watch::Sender<Phase>, next: Phase) {
    phase.send_if_modified(|phase| std::mem::replace(phase, next.max(*phase)) < next);
}

async fn until_phase(phase: &watch::Sender<Phase>, least: Phase) {
    // `wait_for` fails only if all senders are dropped, and `phase` is one.
    let _ = phase.subscribe().wait_for(|phase| *phase >= least).await;
}

impl Leadership {
    /// Begins a leadership. When `hand_over` completes, the leader is asked to stop, and has the time `grace` for that.
    pub(super) fn new(
        entry: SessionKey,
        hand_over: impl Future<Output = ()> + Send + 'static,
        grace: Duration,
        leading: RaisedGauge,
    ) -> Self {
        let (client, lost) = (entry.session().client().clone(), entry.lost_owned());
        let phase = watch::Sender::new(Phase::Leading);
        let term = LeaderTerm { entry, phase: phase.clone(), is_stop_seen: AtomicBool::new(false) };
        // The task must not own the term. Its session would else outlive the application's last clone.
        let task = term.entry.session().client().spawn(async move {
            let _leading = leading;
            let stopping = async {
                select(pin!(hand_over), pin!(until_phase(&phase, Phase::Stopping))).await;
                advance(&phase, Phase::Stopping);
                client.sleep(grace).await;
                advance(&phase, Phase::Over);
            };
            select(pin!(stopping), select(pin!(lost), pin!(until_phase(&phase, Phase::Over))))
                .await;
        });
        Self { term: Arc::new(term), _task: task }
    }

    pub(super) fn weak_term(&self) -> Weak<LeaderTerm> {
        Arc::downgrade(&self.term)
    }

    pub(crate) fn until_over(&self) -> impl Future<Output = ()> + Send + use<> {
        self.term.until_over()
    }

    pub(crate) fn request_stop(&self) {
        advance(&self.term.phase, Phase::Stopping);
    }

    /// Runs `work` until it ends or has to be dropped. Then the leadership is over, and the caller has to resign.
    pub(super) async fn run_to_end<T>(&self, work: impl Future<Output = Result<T>>) -> WorkEnd<T> {
        let LeaderTerm { entry, phase, is_stop_seen } = &*self.term;
        // Store the result here, because `unless_lost` discards it if the work ends after the leadership is lost.
        let mut result = None;
        let working = async {
            select_biased! {
                () = self.over().fuse() => {}
                ended = work.fuse() => result = Some(ended),
            }
        };
        let ran = entry.unless_lost(working).await;
        // Read this before the phase changes, which tells the application's other tasks to stop.
        let has_seen_stop = is_stop_seen.load(Ordering::Relaxed);
        // Tasks of the application may still hold the `Leadership`. Notify them before the next leader begins.
        advance(phase, Phase::Over);
        match &ran {
            Ok(()) if result.is_none() => {
                tracing::info!(
                    "a leader's work is dropped: it has not returned within `stop_within`"
                );
            }
            // Warn only if the session is alive: a lost session has already logged its own loss.
            Err(error) if result.is_none() && entry.session().is_alive() => {
                tracing::warn!(%error, "a leadership is lost");
            }
            _ => {}
        }
        match result {
            None => WorkEnd::Dropped,
            Some(Ok(value)) if has_seen_stop => {
                ran.map_or(WorkEnd::Dropped, |()| WorkEnd::Stopped(value))
            }
            // Work that has finished after the loss also ends the campaign. Another one would run it a second time.
            Some(Ok(value)) => {
                WorkEnd::Finished(ran.map(|()| value).map_err(Error::unknown_outcome))
            }
            Some(Err(error)) => WorkEnd::Finished(Err(error)),
        }
    }

    /// Resigns after [`run_to_end`](Self::run_to_end), and waits a moment for the group. The destructor resigns a lost
    /// leadership.
    pub(super) async fn resign_after_work(&self) {
        if self.term.entry.is_held() {
            self.term.entry.remove_after_work().await;
        }
    }

    /// Ends the leadership for all its users, and resigns in the background.
    pub(super) fn resign_later(&self) {
        if !self.term.entry.session().client().is_forked() {
            advance(&self.term.phase, Phase::Over);
            self.term.entry.remove_later();
        }
    }

    /// The fencing token of this leadership. It is larger than that of every earlier leader. A protected resource
    /// should refuse any token that is smaller than the largest token it has seen.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.term.entry.token()
    }

    /// Returns a condition for your own transactions, which is true only while this leadership lasts.
    pub fn held(&self) -> Compare {
        self.term.entry.held()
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
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let election = session.election("scheduler");
    /// let leadership = election.campaign("node-1").await?;
    /// leadership.proclaim("node-1, warmed up").await?;
    /// assert_eq!(election.leader().await?.expect("it leads").name, "node-1, warmed up");
    /// # Ok(()) }
    /// ```
    pub async fn proclaim(&self, name: impl Into<String>) -> Result<()> {
        self.term.entry.set_value(Bytes::from(name.into())).await
    }

    /// Completes when the leader's work should stop: before a planned hand-over, or when the leadership is lost. The
    /// work can then finish its step and return, whereas dropping it would leave that step half done.
    ///
    /// ```
    /// # async fn f(election: quorate::recipes::Election) -> quorate::Result<()> {
    /// # async fn next_job() {}
    /// # async fn run(_: ()) -> std::io::Result<()> { Ok(()) }
    /// election.run_as_leader("node-1", async |leadership| {
    ///     loop {
    ///         tokio::select! {
    ///             () = leadership.stop_requested() => return Ok(()),
    ///             job = next_job() => run(job).await?, // a planned hand-over waits for this job
    ///         }
    ///     }
    /// }).await
    /// # }
    /// ```
    ///
    /// The leader is asked to stop when it is no longer [eligible](super::Election::eligible), when it
    /// [yields](super::Election::yield_after), and at the shutdown of [`run_as_leader_until`](super::Election::run_as_leader_until).
    /// An [operator](crate::admin::Admin::ask_to_step_down) can ask too.
    /// The request is never taken back. The leadership lasts until the work returns, so no other candidate leads and
    /// [`held`](Self::held) is true. If the leadership is lost meanwhile, the work is still dropped at once.
    ///
    /// After the time [`stop_within`](super::Election::stop_within) the leadership counts as [lost](Self::lost), and the work
    /// is dropped. If you have called [`campaign`](super::Election::campaign), the next candidate leads only after you have
    /// resigned or dropped the `Leadership`.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn stop_requested(&self) {
        let LeaderTerm { entry, phase, is_stop_seen } = &*self.term;
        select(pin!(until_phase(phase, Phase::Stopping)), pin!(entry.lost())).await;
        is_stop_seen.store(true, Ordering::Relaxed);
    }

    /// Whether [`stop_requested`](Self::stop_requested) would complete at once.
    ///
    /// ```
    /// # async fn f(leadership: quorate::recipes::Leadership) {
    /// # async fn send_one_batch() {}
    /// while !leadership.is_stop_requested() {
    ///     send_one_batch().await;
    /// }
    /// # }
    /// ```
    #[must_use]
    pub fn is_stop_requested(&self) -> bool {
        let LeaderTerm { entry, phase, is_stop_seen } = &*self.term;
        let is_requested = !entry.is_held() || *phase.borrow() != Phase::Leading;
        is_stop_seen.fetch_or(is_requested, Ordering::Relaxed);
        is_requested
    }

    /// Whether the leadership is not [lost](Self::lost) now. This sends no request.
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.term.is_current()
    }

    /// Completes when the leadership is lost: its session is lost, another client has deleted its key, the time
    /// [to stop](super::Election::stop_within) has passed, or the work of the [`run_as_leader`](super::Election::run_as_leader)
    /// that created the leadership has ended.
    ///
    /// If the leader can reach the group, it learns of a revoked lease or a deleted key within half a second.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn lost(&self) {
        select(pin!(self.over()), pin!(self.term.entry.lost())).await;
    }

    /// Runs `work` until it ends or the leadership is lost. If `work` ends first, the leadership continues afterwards.
    ///
    /// # Errors
    ///
    /// [`SessionLost`](crate::Reason::SessionLost) if the leadership was lost. `work` is then cancelled: its future is
    /// dropped at its current `await`. If it has begun, the error [says so](Error::may_have_applied).
    ///
    /// If `work` blocks its thread, it cannot be stopped. If it ends after the leadership was lost, its result is
    /// discarded, because another candidate may have led meanwhile.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`.
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output> {
        let may_begin = self.is_held();
        let ran = select_biased! {
            () = self.over().fuse() => Err(Reason::SessionLost.into()),
            // Work that blocks its thread may finish after the leadership has ended. Its result is discarded.
            ran = self.term.entry.unless_lost(work).fuse() => match *self.term.phase.borrow() == Phase::Over {
                true => Err(Reason::SessionLost.into()),
                false => ran,
            },
        };
        ran.map_err(|loss| loss.unknown_outcome_if(may_begin))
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
    /// # async fn f(leadership: quorate::recipes::Leadership) -> quorate::Result<()> {
    /// leadership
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

    async fn over(&self) {
        until_phase(&self.term.phase, Phase::Over).await;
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
        if !self.term.entry.session().client().is_forked() {
            // Views must stop to report this leadership before the next candidate can lead.
            advance(&self.term.phase, Phase::Over);
        }
        self.term.entry.remove().await
    }
}

impl Drop for Leadership {
    fn drop(&mut self) {
        // The destructor of the entry is not enough: a view may have a reference to the term at this moment.
        self.resign_later();
    }
}
