//! Takes part in a set of shards, and runs the application's work for each shard that this process gets.
//!
//! Invariant: the work for a shard is dropped before the deletion of its owner key is requested.

use super::claims::{ShardClaims, WorkChannels};
use super::failures::{STABLE_AFTER, ShardFailures};
use super::keys::{ProcessValue, ShardKeys};
use super::planner::Planner;
use super::shard::{ClaimedShard, Shard};
use crate::client::{Codec, Session};
use crate::error::{DefaultsTo, Error, Reason, Result, Work, WorkError};
use crate::recipes::bad_option;
use crate::recipes::support::lost_session::{Recovery, unless_closed};
use crate::recipes::support::range_mirror::from_json;
use crate::recipes::support::retry::until_answered;
use crate::recipes::support::session_key::{SessionKey, existing};
use crate::types::{Compare, KeyRange, Op, limits};
use crate::util::metrics::{CounterMetric, GaugeMetric, Metric};
use futures::channel::mpsc;
use futures::future::{select, try_join};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt, select_biased};
use std::collections::BTreeSet;
use std::future::{pending, poll_fn};
use std::iter;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const SETTLE_AFTER: Duration = Duration::from_secs(3);
const SETTLE_AFTER_MAX: Duration = Duration::from_secs(3600);
const STOP_WITHIN: Duration = Duration::from_secs(10);
/// Work that has returned without a request to stop starts again after this pause, so that it cannot flood the group.
const RESTART_AFTER: Duration = Duration::from_secs(1);

const OWNED: Metric =
    Metric { name: "quorate_shards_owned", meaning: "Shards whose work runs in this process" };
const STARTS: Metric = Metric {
    name: "quorate_shard_starts_total",
    meaning: "Times that this process has started the work for a shard",
};
const FAILURES: Metric = Metric {
    name: "quorate_shard_failures_total",
    meaning: "Times that the work for a shard has returned an error",
};

struct ShardMetrics {
    owned: GaugeMetric,
    starts: CounterMetric,
    failures: CounterMetric,
}

/// A set of shards that are spread over the processes, with the options under which this process takes part. Made by
/// [`Session::shards`]. The [module](super) has a program.
#[derive(Clone, Debug)]
#[must_use = "the process takes part only during `own` or `own_until`"]
pub struct Shards {
    session: Session,
    name: String,
    keys: ShardKeys,
    count: u32,
    weight: u32,
    settle_after: Duration,
    stop_within: Duration,
    label: String,
    restarts_failed: bool,
}

/// Once the process drains: the result of [`Shards::own_until`].
struct Draining(watch::Sender<Option<Result<()>>>);

impl Session {
    /// Returns the set of `count` [shards](crate::recipes::shards) with this name. The first process fixes the count
    /// for good, so choose several times as many shards as there will ever be processes.
    pub fn shards(&self, name: impl AsRef<str>, count: u32) -> Shards {
        let (session, name) = (self.clone(), name.as_ref().to_owned());
        let (keys, settle_after, stop_within) = (ShardKeys::new(&name), SETTLE_AFTER, STOP_WITHIN);
        Shards {
            session,
            name,
            keys,
            count,
            weight: 1,
            settle_after,
            stop_within,
            label: String::new(),
            restarts_failed: false,
        }
    }
}

impl Shards {
    /// Gives this process shards in proportion to `weight`. The default is 1.
    pub fn weight(self, weight: u32) -> Self {
        Self { weight, ..self }
    }

    /// Sets how long no process must have joined or left before the shards are first given out, or balanced. The
    /// default is 3 s, and the most is an hour. The shards of a process that leaves go to the others without this wait.
    pub fn settle_after(self, time: Duration) -> Self {
        Self { settle_after: time, ..self }
    }

    /// Sets how long work may go on after it was [asked to stop](Shard::stop_requested). It is then dropped. The
    /// default is 10 s.
    pub fn stop_within(self, time: Duration) -> Self {
        Self { stop_within: time, ..self }
    }

    /// Gives the [metrics](crate::_docs::metrics) of this set the label `shards` with this value.
    /// By default it is empty, because a recorder keeps the series of each value for ever.
    pub fn metrics_label(self, label: &str) -> Self {
        Self { label: label.to_owned(), ..self }
    }

    /// Restarts failed work after a pause. The process then drains only if most of its shards fail.
    pub(crate) fn restart_failed(self) -> Self {
        Self { restarts_failed: true, ..self }
    }

    /// Runs `work` for each shard that this process gets, like [`own_until`](Self::own_until) for a process that never
    /// drains. It returns only with an error.
    ///
    /// # Errors
    ///
    /// As for `own_until`.
    ///
    /// # Cancel safety
    ///
    /// As for `own_until`.
    pub fn own<E: Into<WorkError>>(
        &self,
        name: impl Into<String>,
        work: impl AsyncFn(Arc<Shard>) -> Result<(), E>,
    ) -> Work<impl Future<Output = Result<()>> + DefaultsTo<WorkError>, E> {
        self.own_until(name, pending::<()>(), work)
    }

    /// Runs `work` for each shard that this process gets, until `drain` completes. [Lookups](super::ShardOwners) return
    /// `name`, so use the process's address if clients route by it.
    ///
    /// | event | this method |
    /// |---|---|
    /// | a shard is to move | [asks its work to stop](Shard::stop_requested), waits for it, and releases the shard |
    /// | `drain` completes | does so for all shards, and returns `Ok` |
    /// | the work for a shard fails | does so for all shards, and returns that error |
    /// | the work returns `Ok` unasked | starts it again after a second, with a new token |
    /// | the session is lost | drops all work at once, and takes part again with a new session |
    ///
    /// The work for all shards runs concurrently inside this future, so it must not block its thread. To use more cores,
    /// let it spawn a task that calls [`Shard::run`], and await that task. Inside `tokio::spawn`, write `async move` for
    /// `work` and capture no references.
    ///
    /// # Errors
    ///
    /// - The error of `work`.
    /// - [`BadOption`](Reason::BadOption) if the set has another count, or an option is out of range. Nothing is changed.
    /// - [`SessionLost`](Reason::SessionLost) if the application has closed the session.
    /// - The error of the group if it refuses the process permanently.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops all work, and releases the shards in the background.
    pub fn own_until<E: Into<WorkError>>(
        &self,
        name: impl Into<String>,
        drain: impl Future,
        work: impl AsyncFn(Arc<Shard>) -> Result<(), E>,
    ) -> Work<impl Future<Output = Result<()>> + DefaultsTo<WorkError>, E> {
        let name = name.into();
        Work::new(unless_closed(&self.session, async move {
            self.check_options(&name)?;
            let draining = Draining(watch::Sender::new(None));
            let mut owning = pin!(self.in_each_session(&name, &draining, &work).fuse());
            select_biased! {
                _ = drain.fuse() => draining.begin(Ok(())),
                result = owning => return result,
            }
            owning.await
        }))
    }

    fn check_options(&self, process: &str) -> Result<()> {
        let (shards_max, name_max) = (limits::SHARDS_MAX, limits::NAME_BYTES_MAX);
        let wrong = if !(1..=shards_max).contains(&self.count) {
            format!("the count is {}: give 1 to {shards_max}", self.count)
        } else if self.weight == 0 {
            "the weight is 0: give at least 1, or drain the process".to_owned()
        } else if self.settle_after > SETTLE_AFTER_MAX {
            format!("settle_after is {:?}: give at most an hour", self.settle_after)
        } else if process.len() > name_max {
            format!("the name of the process has {} bytes: give at most {name_max}", process.len())
        } else {
            return Ok(());
        };
        Err(bad_option(format!("for the shards {:?}, {wrong}", self.name)))
    }

    // No closure that returns a future may live across an `await` here. The compiler could then not prove that the
    // application's future is `Send`.
    async fn in_each_session<E: Into<WorkError>>(
        &self,
        name: &str,
        draining: &Draining,
        work: &impl AsyncFn(Arc<Shard>) -> Result<(), E>,
    ) -> Result<()> {
        let mut session = self.session.clone();
        let store = &self.session.client().metric_store();
        let label = &[("shards", &*self.label)];
        let metrics = ShardMetrics {
            owned: GaugeMetric::new(store, OWNED, label),
            starts: CounterMetric::new(store, STARTS, label),
            failures: CounterMetric::new(store, FAILURES, label),
        };
        let mut recovery = Recovery::new(&self.session, &self.name);
        loop {
            let result = {
                let ((claimed, mut to_start), (has_ended, ended)) =
                    (mpsc::unbounded(), mpsc::unbounded());
                let (assign, assigned) = watch::channel(BTreeSet::new());
                let (pass_on, to_pass_on) = mpsc::unbounded();
                let taking_part = self.take_part(
                    &session,
                    name,
                    draining,
                    assign,
                    to_pass_on,
                    WorkChannels { claimed, ended },
                );
                let mut taking_part = session.unless_lost(taking_part.boxed()).boxed().fuse();
                let failures = ShardFailures::new(self.count, assigned, pass_on);
                let mut working = FuturesUnordered::new();
                loop {
                    // The work comes last. If it is always ready, it uses up tokio's budget for this task, and the
                    // futures after it would make no progress.
                    select_biased! {
                        shard = to_start.select_next_some() => {
                            let supervised = self.supervise(shard, draining, &metrics, &failures, work);
                            working.push(within_budget(Box::pin(supervised)));
                        }
                        result = taking_part => break result.flatten(),
                        first = working.select_next_some() => {
                            // Pass on all shards whose work has ended, so that one transaction releases them.
                            let others = iter::from_fn(|| working.next().now_or_never().flatten());
                            iter::once(first).chain(others).for_each(|it| drop(has_ended.unbounded_send(it)));
                        }
                    }
                }
            };
            let Err(error) = result else { return draining.begun().await };
            select_biased! {
                result = draining.begun().fuse() => return result,
                recovered = recovery.after(error, &mut session).fuse() => recovered?,
            }
        }
    }

    /// Runs the work for one shard until it returns, the shard is lost, or the work has not stopped in time.
    async fn supervise<E: Into<WorkError>>(
        &self,
        claimed: ClaimedShard,
        draining: &Draining,
        metrics: &ShardMetrics,
        failures: &ShardFailures,
        work: &impl AsyncFn(Arc<Shard>) -> Result<(), E>,
    ) -> ClaimedShard {
        let (shard, client) = (&claimed.0, self.session.client());
        let work = async {
            metrics.starts.increment();
            let _owned = metrics.owned.raise();
            work(Arc::clone(shard)).await.map_err(Error::of_work)
        };
        let overdue = async {
            select(pin!(shard.stop_requested()), pin!(draining.begun())).await;
            shard.request_stop();
            client.sleep(self.stop_within).await;
        };
        let stable = async {
            client.sleep(STABLE_AFTER).await;
            failures.note_success(shard.index());
            pending().await
        };
        let returned = select_biased! {
            never = stable.fuse() => never,
            () = overdue.fuse() => None,
            ran = shard.run(Box::pin(work)).fuse() => ran.ok(),
        };
        let was_asked = shard.is_stop_requested();
        shard.key.set_lost();
        match returned {
            Some(Err(error)) => {
                metrics.failures.increment();
                let may_warn = failures.admit_warning(shard.index());
                let pause = if was_asked {
                    Some(Duration::ZERO)
                } else {
                    failures.note_failure(shard.index())
                };
                match pause.filter(|_| self.restarts_failed) {
                    Some(pause) => {
                        if may_warn {
                            let shard = shard.index();
                            tracing::warn!(shards = self.name, shard, %error, "a shard has failed");
                        }
                        select(pin!(client.sleep(pause)), pin!(shard.move_requested())).await;
                    }
                    None => draining.begin(Err(error)),
                }
            }
            Some(Ok(())) if !was_asked => {
                failures.note_success(shard.index());
                client.sleep(RESTART_AFTER).await;
            }
            _ => {}
        }
        failures.note_end(shard.index());
        claimed
    }

    /// Lists this process under `session`, and follows the plan. Returns `Ok` when the process has drained.
    async fn take_part(
        &self,
        session: &Session,
        name: &str,
        draining: &Draining,
        assign: watch::Sender<BTreeSet<u32>>,
        to_pass_on: mpsc::UnboundedReceiver<u32>,
        work: WorkChannels,
    ) -> Result<()> {
        let own = &select_biased! {
            _ = draining.begun().fuse() => return Ok(()),
            own = self.join(session, name).fuse() => own?,
        };
        let assigned = assign.subscribe();
        let planning = async move {
            let follow = async {
                Planner::new(&self.keys, self.count, self.settle_after, own, to_pass_on)
                    .await?
                    .follow(&assign)
                    .await
            };
            select_biased! {
                _ = draining.begun().fuse() => {}
                ended = own.unless_lost(follow.boxed()).fuse() => match ended?? {},
            }
            drop(assign);
            // The others now plan without this process, and take each shard as soon as its work has stopped. After an
            // error the destructor deletes the key.
            drop(own.remove().await);
            Ok(())
        };
        let claims = ShardClaims::new(&self.keys, self.count, own, Codec::Json.encode(&name)?);
        try_join(planning.boxed(), claims.follow(assigned, work).boxed()).await.map(drop)
    }

    /// Stores or checks the count, and creates the key that lists this process.
    async fn join(&self, session: &Session, name: &str) -> Result<SessionKey> {
        let Self { keys, count, .. } = self;
        let client = session.client().for_sessions();
        let store = || {
            let txn = client.txn().when(Compare::absent(KeyRange::prefix(&keys.all)));
            txn.then(Op::put(&keys.count, count.to_string()))
                .otherwise(Op::get(&keys.count))
                .into_future()
        };
        let outcome = until_answered(session, store).await?;
        let stored = existing(outcome.results.first()).and_then(from_json::<u32>).ok();
        if !outcome.succeeded && stored != Some(*count) {
            let has = stored.map_or("no valid count".to_owned(), |it| format!("the count {it}"));
            return Err(bad_option(format!(
                "the shards {:?} have {has}, and this process asks for {count}: use the same count or another name, or \
                 stop all their processes and delete the prefix {}",
                self.name, keys.all
            )));
        }
        let is_unchanged = [
            Compare::exists(&keys.count),
            Compare::mod_revision(&keys.count).below(outcome.revision.next()),
        ];
        let value =
            Codec::Json.encode(&ProcessValue { name: name.to_owned(), weight: self.weight })?;
        let own = SessionKey::create(session, (&keys.processes, value), &is_unchanged).await?;
        // If an operator has deleted the count meanwhile, this error makes the caller join again.
        own.ok_or(Reason::SessionLost)?.watched()
    }
}

/// Makes a `FuturesUnordered` yield once tokio's budget for the task is used up. It would otherwise poll all its woken
/// futures in vain, so that waking thousands of them takes quadratic time. It yields when its futures wake themselves.
async fn within_budget<F: Future + Unpin>(mut future: F) -> F::Output {
    poll_fn(|context| {
        let poll = future.poll_unpin(context);
        if poll.is_pending() && !tokio::task::coop::has_budget_remaining() {
            context.waker().wake_by_ref();
        }
        poll
    })
    .await
}

impl Draining {
    /// The first error stays the result.
    fn begin(&self, result: Result<()>) {
        self.0.send_modify(|it| *it = Some(it.take().unwrap_or(Ok(())).and(result)));
    }

    async fn begun(&self) -> Result<()> {
        let mut state = self.0.subscribe();
        state.wait_for(Option::is_some).await.ok().and_then(|it| it.clone()).unwrap_or(Ok(()))
    }
}
