//! Campaigns again and again, and runs the application's work during each leadership.
//!
//! ```text
//! campaign ─▶ work ─┬─ finished or failed ─────────────────────▶ resign, and return
//!    ▲              ├─ stopped for a hand-over ─▶ resign ─┐
//!    │              └─ dropped: the leadership is lost ───┤
//!    └──────────── with a new session, if it is lost ─────┘
//! ```
//!
//! Invariant: the work is dropped before the next campaign begins, so two instances of it never run at once.

use super::Election;
use super::leadership::{Leadership, WorkEnd};
use crate::error::{DefaultsTo, Error, Reason, Result, Work, WorkError};
use crate::recipes::support::lost_session::{Recovery, unless_closed};
use futures::future::FusedFuture;
use futures::{FutureExt, select_biased};
use std::future::{Future, pending};
use std::pin::pin;
use std::sync::Arc;

impl Election {
    /// Campaigns in a loop, and runs `work` each time this candidate becomes leader.
    ///
    /// When the leadership is lost, `work` is dropped, and the next campaign begins. If the session was lost, the next
    /// campaign opens a new session with the same time to live. While the group is out of storage, the campaign waits.
    ///
    /// When `work` ends, this method resigns and returns the result of `work`. It waits at most half a second for the
    /// resignation, which then goes on in the background. If the session of this election is closed, `work` is dropped,
    /// and this method returns at once.
    ///
    /// A leader that [yields](Self::yield_after) or is no longer [eligible](Self::eligible) asks `work` to stop. If
    /// `work` has seen that [request](Leadership::stop_requested) and returns `Ok`, it counts as interrupted: its value
    /// is dropped, and the next campaign begins. The next campaign also begins if `work` is dropped after the time
    /// [`stop_within`](Self::stop_within). If `work` fails, or ends without having seen the request, this method returns.
    ///
    /// `work` is an `async` or `async move` closure. It may mutate the variables that it has captured, and may fail
    /// with [any error](Work). Inside `tokio::spawn`, write `async move` and capture no references. Otherwise the
    /// compiler cannot prove that the closure is `Send`, and reports that `Send` "is not general enough".
    ///
    /// # Errors
    ///
    /// Once `work` has begun, each error [says so](Error::may_have_applied).
    ///
    /// - The error of `work`.
    /// - [`SessionLost`](crate::Reason::SessionLost) if the session was closed.
    /// - [`SessionLost`](crate::Reason::SessionLost) if `work` succeeded after the leadership was lost. That happens
    ///   only if `work` blocks its thread, so that it cannot be stopped. Another candidate may have led meanwhile.
    /// - [`BadOption`](crate::Reason::BadOption) if the sender of the signal for `eligible` was dropped.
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
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// # let report = dir.path().join("report");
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
    pub fn run_as_leader<T, E: Into<WorkError>>(
        &self,
        name: impl Into<String>,
        work: impl AsyncFnMut(Arc<Leadership>) -> Result<T, E>,
    ) -> Work<impl Future<Output = Result<T>> + DefaultsTo<WorkError>, E> {
        Work::new(self.run_terms(name.into(), pending::<()>(), work).map(finished))
    }

    /// Campaigns and runs `work` like [`run_as_leader`](Self::run_as_leader), until the future `shutdown` completes.
    /// With it, a process that is told to end, for example by SIGTERM, can finish its current job and then hand over.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// # let sigterm = tokio::time::sleep(std::time::Duration::from_millis(100));
    /// # async fn run_one_job() -> std::io::Result<()> { Ok(tokio::task::yield_now().await) }
    /// let election = session.election("scheduler");
    /// election.run_as_leader_until("node-1", sigterm, async |leadership| {
    ///     while !leadership.is_stop_requested() {
    ///         run_one_job().await?;
    ///     }
    ///     Ok(())
    /// }).await?;
    /// node.shutdown().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// | when `shutdown` completes | this method | and returns |
    /// |---|---|---|
    /// | the candidate waits | withdraws it | `None` at once |
    /// | the candidate leads | [asks `work` to stop](Leadership::stop_requested), waits for it, and resigns | the result of `work` |
    /// | the candidate leads, and `work` goes on | drops `work` after the time [`stop_within`](Self::stop_within), or when the leadership is lost | `None` |
    ///
    /// # Errors
    ///
    /// As for `run_as_leader`.
    ///
    /// # Cancel safety
    ///
    /// As for `run_as_leader`.
    pub fn run_as_leader_until<T, E: Into<WorkError>>(
        &self,
        name: impl Into<String>,
        shutdown: impl Future,
        work: impl AsyncFnMut(Arc<Leadership>) -> Result<T, E>,
    ) -> Work<impl Future<Output = Result<Option<T>>> + DefaultsTo<WorkError>, E> {
        Work::new(self.run_terms(name.into(), shutdown, work))
    }

    /// The loop in the head of this file. Its result is `None` only after `shutdown`.
    fn run_terms<T, E: Into<WorkError>>(
        &self,
        name: String,
        shutdown: impl Future,
        mut work: impl AsyncFnMut(Arc<Leadership>) -> Result<T, E>,
    ) -> impl Future<Output = Result<Option<T>>> {
        let mut election = self.clone();
        async move {
            let mut shutdown = pin!(async { _ = shutdown.await }.fuse());
            let mut recovery = Recovery::new(&self.session, &self.name);
            let mut has_begun = false;
            while !shutdown.is_terminated() {
                let term = unless_closed(&self.session, async {
                    let held = select_biased! {
                        () = shutdown => return Ok(None),
                        held = election.campaign_until_elected(&name, &mut recovery).fuse() => held?,
                    };
                    has_begun = true;
                    let leadership = Arc::clone(&held.0);
                    let working =
                        async { work(Arc::clone(&leadership)).await.map_err(Error::of_work) };
                    let mut running = pin!(leadership.run_to_end(working).fuse());
                    loop {
                        select_biased! {
                            () = shutdown => leadership.request_stop(),
                            end = running => return Ok(Some((held, end))),
                        }
                    }
                });
                let (held, end) = match term.await {
                    Ok(Some(term)) => term,
                    Ok(None) => break,
                    Err(error) if has_begun => return Err(error.unknown_outcome()),
                    Err(error) => return Err(error),
                };
                // This is outside of `unless_closed`, which would replace the result of the work.
                held.0.resign_after_work().await;
                match end {
                    WorkEnd::Finished(result) => return result.map(Some),
                    WorkEnd::Stopped(value) if shutdown.is_terminated() => return Ok(Some(value)),
                    WorkEnd::Stopped(_) | WorkEnd::Dropped => {}
                }
            }
            Ok(None)
        }
    }

    /// Campaigns until this candidate leads, and replaces the session of `self` whenever it is lost.
    async fn campaign_until_elected(
        &mut self,
        name: &str,
        recovery: &mut Recovery,
    ) -> Result<ResignOnDrop> {
        recovery.note_success();
        loop {
            match self.campaign(name).await {
                Ok(leadership) => return Ok(ResignOnDrop(Arc::new(leadership))),
                Err(error) => recovery.after(error, &mut self.session).await?,
            }
        }
    }
}

/// The result of a loop whose `shutdown` never completes.
fn finished<T>(result: Result<Option<T>>) -> Result<T> {
    result?.ok_or_else(|| Reason::Closed.into())
}

/// Holds the leadership during [`Election::run_as_leader`]. Dropping this guard ends the leadership, even if tasks of
/// the application still hold the [`Leadership`].
struct ResignOnDrop(Arc<Leadership>);

impl Drop for ResignOnDrop {
    fn drop(&mut self) {
        self.0.resign_later();
    }
}
