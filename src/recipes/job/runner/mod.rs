//! Waits for the slots of a job, races the other processes for each, and runs the application's work.
//!
//! No process leads. Each one whose clock has reached a slot sends the same transaction: if `state` is unchanged and no
//! run lasts, mark the slot as done and create the key below `running/`. The wall clock decides only when a process tries.

mod start;

use super::metrics::{FailuresGauge, JobMetrics};
use super::missed::{MissLog, StoredMisses};
use super::run_warnings::RunWarnings;
use super::schedule::{Missed, Schedule, from_millis, to_millis};
use super::state::{JobKeys, JobState, StoredRun, order_of_run};
use super::unused_start::UnusedStart;
use crate::client::{Codec, Session};
use crate::error::{AnyError, DefaultsTo, Reason, Result, Work, with_causes};
use crate::recipes::support::guard::guard_methods;
use crate::recipes::support::lost_session::{Recovery, unless_closed};
use crate::recipes::support::range_mirror::{RangeMirror, from_json};
use crate::recipes::support::retry::until_answered;
use crate::recipes::support::session_key::SessionKey;
use crate::recipes::work_reports::shortened;
use crate::types::{Compare, FencingToken, KeyValue, Op};
use crate::util::poison::{IgnorePoison, panic_text};
use futures::future::{BoxFuture, FusedFuture, select};
use futures::{FutureExt, select_biased};
use std::future::{pending, ready};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};
use tokio::sync::watch;
use tokio::time::Instant;

/// The longest sleep before a process reads the wall clock again. Timers do not notice when that clock is set.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// A process warns if a slot has started that is this many milliseconds ahead of its own clock.
const AHEAD_MS_MAX: u64 = 5 * 60_000;
/// A process logs at most one warning for a job in this time.
const WARN_EVERY: Duration = Duration::from_secs(60);
/// After the signal to shut down, a process waits this long for the answer to a start that it has sent.
const START_WAIT_MAX: Duration = Duration::from_secs(2);
/// The warning for a run whose session is lost waits this long. A log subscriber that blocks would
/// otherwise keep the thread from dropping the other work of that session.
const LOSS_WARNING_DELAY: Duration = Duration::from_millis(100);

/// A distributed scheduled job, with the options under which this process takes part. Made by [`Session::job`]. The
/// [module](super) has a program.
#[derive(Clone, Debug)]
#[must_use = "the process takes part only during `run` or `run_until`"]
pub struct Job {
    session: Session,
    name: String,
    keys: JobKeys,
    schedule: Schedule,
    missed: Missed,
    retries: u32,
    /// Set by `App`, which drops the job this long after the signal to shut down.
    stop_within: Option<Duration>,
    late_after_failure: Duration,
    label: String,
}

/// One run of a scheduled job, with its slot and its fencing token. The work of [`Job::run`] gets
/// it.
///
/// It counts as [lost](Self::lost) once that work has ended, also for tasks that the work has spawned.
#[derive(Debug)]
pub struct JobRun {
    key: SessionKey,
    record_key: String,
    record: StoredRun,
    is_stop_requested: watch::Sender<bool>,
    /// Whether `stop_requested` or `is_stop_requested` has told the application to stop.
    is_stop_seen: AtomicBool,
    is_complete: AtomicBool,
    overdue_after: Duration,
}

/// Ends the run when it is dropped, even if tasks of the application still have the [`JobRun`].
struct StartedRun(Arc<JobRun>);

/// The state of one call of [`Job::run_until`].
struct Runner<'a> {
    job: &'a Job,
    process: String,
    session: Session,
    /// Whether this call has stored its schedule, or found it stored. It then follows the schedule of later processes.
    has_set_schedule: bool,
    warned: Option<Instant>,
    recovery: Recovery,
    /// By how much this process tries each slot too late.
    delay: Duration,
    unused_start: Mutex<Option<UnusedStart>>,
    precondition: Option<Precondition>,
    failures: FailuresGauge,
    misses: Mutex<MissLog>,
    /// How long the last run has waited between its start and its work.
    last_begin_wait: Duration,
}

/// Makes a future that completes when the work of a run may begin.
type Precondition = Box<dyn Fn() -> BoxFuture<'static, ()> + Send + Sync>;

/// A run that is due, by the keys in `mirror`.
struct DueRun {
    mirror: RangeMirror,
    state: JobState,
    slot_ms: u64,
    attempt: u32,
    cause: RunCause,
    missed: Option<StoredMisses>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum RunCause {
    Slot,
    Interruption,
    Request,
}

impl Session {
    /// Returns the scheduled [job](crate::recipes::job) with this name. If processes give different schedules, all
    /// follow that of the process that has started last.
    pub fn job(&self, name: impl AsRef<str>, schedule: Schedule) -> Job {
        let (name, keys) = (name.as_ref().to_owned(), JobKeys::new(name.as_ref()));
        Job {
            session: self.clone(),
            name,
            keys,
            schedule,
            missed: Missed::default(),
            retries: 0,
            stop_within: None,
            late_after_failure: Duration::ZERO,
            label: String::new(),
        }
    }
}

impl Job {
    /// Sets what this process does about missed slots. The default is [`Missed::RunLatest`].
    pub fn missed(self, missed: Missed) -> Self {
        Self { missed, ..self }
    }

    /// Starts a slot again, up to `retries` times, if its run was [interrupted](super::RunOutcome::Interrupted). The default
    /// is 0. The work must be safe to repeat, with [`JobRun::slot`] as its idempotency key. A run that fails is not repeated,
    /// except in an `App` after the request to stop.
    pub fn retry_interrupted(self, retries: u32) -> Self {
        Self { retries, ..self }
    }

    /// This also makes `retry_interrupted` cover a run that fails after it was asked to stop.
    pub(crate) fn of_service(self, stop_within: Duration) -> Self {
        Self { stop_within: Some(stop_within), ..self }
    }

    /// After a run of this process has failed, lets it try later slots this much too late, until
    /// one of its runs succeeds. Other processes then get the slots. The default is no delay.
    /// With [`Missed::SkipAfter`], the delay is at most half of that time.
    pub(crate) fn late_after_failure(self, delay: Duration) -> Self {
        Self { late_after_failure: delay, ..self }
    }

    /// Gives the [metrics](crate::_docs::metrics) of this job the label `job_name` with this value.
    /// By default it is empty, because a recorder keeps the series of each value for ever.
    pub fn metrics_label(self, label: &str) -> Self {
        Self { label: label.to_owned(), ..self }
    }

    /// Runs `work` for each slot that this process wins, like [`run_until`](Self::run_until) without a signal to shut
    /// down. It returns only with an error.
    ///
    /// # Errors
    ///
    /// As for `run_until`.
    ///
    /// # Cancel safety
    ///
    /// As for `run_until`.
    pub fn run<E: Into<AnyError>>(
        &self,
        name: impl Into<String>,
        work: impl AsyncFnMut(Arc<JobRun>) -> Result<(), E>,
    ) -> Work<impl Future<Output = Result<()>> + DefaultsTo<AnyError>, E> {
        self.run_until(name, pending::<()>(), work)
    }

    /// Runs `work` for each slot that this process wins. When `shutdown` completes,
    /// [asks a run to stop](JobRun::stop_requested), waits for it, and returns. The
    /// [record of the runs](crate::Client::job_status) shows the process as `name`. A slot whose
    /// work has not begun by then is left to another process. A run that returns early
    /// [is interrupted](JobRun::is_stop_requested).
    ///
    /// An error or a panic of `work` is recorded and logged, and the job goes on with its next slot.
    /// If the session is lost, `work` is
    /// dropped, and the job goes on with a new session. Inside `tokio::spawn`, write `async move` for `work` and capture
    /// no references.
    ///
    /// # Errors
    ///
    /// - [`BadOption`](Reason::BadOption) if the policy for missed slots is out of range. Nothing is changed.
    /// - [`SessionLost`](Reason::SessionLost) if the application has closed the session.
    /// - [`WrongType`](Reason::WrongType) if another program has overwritten the job's state.
    /// - The error of the group if it refuses the process permanently.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops `work`. Its run counts as interrupted.
    pub fn run_until<E: Into<AnyError>>(
        &self,
        name: impl Into<String>,
        shutdown: impl Future,
        work: impl AsyncFnMut(Arc<JobRun>) -> Result<(), E>,
    ) -> Work<impl Future<Output = Result<()>> + DefaultsTo<AnyError>, E> {
        self.run_when(name.into(), None, shutdown, work)
    }

    /// Like `run_until`, but each run first waits for `precondition`. A shutdown during that wait
    /// gives the slot back.
    pub(crate) fn run_when<E: Into<AnyError>>(
        &self,
        process: String,
        precondition: Option<Precondition>,
        shutdown: impl Future,
        mut work: impl AsyncFnMut(Arc<JobRun>) -> Result<(), E>,
    ) -> Work<impl Future<Output = Result<()>> + DefaultsTo<AnyError>, E> {
        let session = self.session.clone();
        let mut runner = Runner {
            job: self,
            process,
            session,
            has_set_schedule: false,
            warned: None,
            recovery: Recovery::new(&self.session, &self.name),
            delay: Duration::ZERO,
            unused_start: Mutex::default(),
            precondition,
            failures: FailuresGauge::new(&self.session.client().metric_store(), &self.label),
            misses: Mutex::default(),
            last_begin_wait: Duration::ZERO,
        };
        Work::new(unless_closed(&self.session, async move {
            self.missed.check_bounds()?;
            let metrics = JobMetrics::new(&self.session.client().metric_store(), &self.label);
            let mut shutdown = pin!(async { drop(shutdown.await) }.fuse());
            while let Some(run) = runner.next_run(shutdown.as_mut()).await? {
                let began = Instant::now();
                let working = async {
                    let _running = metrics.count_start();
                    work(Arc::clone(&run.0)).await.err().map(|error| with_causes(&*error.into()))
                };
                let may_repeat = run.0.attempt() <= self.retries;
                let warnings = RunWarnings::new(&self.name, run.0.record.slot_ms, may_repeat);
                let client = self.session.client();
                let ran = select_biased! {
                    ran = run.0.supervise(Box::pin(working), shutdown.as_mut()).fuse() => ran,
                    never = warnings.while_slow(client, runner.next_slot_in()).fuse() => never,
                };
                let is_cut_short = run.0.is_cut_short();
                let has_succeeded = matches!(ran, Ok(None)) && !is_cut_short;
                metrics.count_end(began.elapsed(), has_succeeded, runner.now());
                let is_stopped = self.stop_within.is_some() && shutdown.is_terminated();
                match ran {
                    // A record without an end is an interrupted run, for every version that reads it.
                    Ok(None) if is_cut_short => {
                        run.0.key.set_lost();
                        run.0.key.remove_after_work().await;
                    }
                    Ok(Some(error)) if is_stopped && may_repeat => {
                        runner.warn(&format!("a run has stopped: {}", shortened(error)))
                    }
                    Ok(error) => {
                        warnings.end();
                        runner.finish(&run.0, began.elapsed(), error, shutdown.as_mut()).await?;
                    }
                    Err(_) if !runner.session.is_alive() => {
                        drop(run);
                        client.sleep(LOSS_WARNING_DELAY).await;
                    }
                    Err(loss) => runner.warn(&format!("a run is lost: {loss}")),
                }
            }
            runner.give_back_unused_start().await;
            runner.misses().flush(&self.name);
            Ok(())
        }))
    }
}

impl Runner<'_> {
    /// Waits until this process has won a slot. Returns `None` after `shutdown` has completed.
    async fn next_run(
        &mut self,
        mut shutdown: Pin<&mut impl FusedFuture<Output = ()>>,
    ) -> Result<Option<StartedRun>> {
        self.recovery.note_success();
        while !shutdown.is_terminated() {
            let due = select_biased! {
                () = shutdown => break,
                due = self.until_due().boxed().fuse() => due,
            };
            // Do not drop a start at once: it may win its slot, which no other process would then run.
            let overdue = async {
                shutdown.as_mut().await;
                // The other half of the time is for giving the start back.
                self.session.client().sleep(self.half_of_stop().min(START_WAIT_MAX)).await;
            };
            let began = Instant::now();
            let mut start: BoxFuture<'_, _> = async { self.start(due?).await }.boxed();
            let started = select_biased! {
                started = start.as_mut().fuse() => started,
                () = overdue.fuse() => Ok(None),
            };
            if shutdown.is_terminated() || shutdown.as_mut().now_or_never().is_some() {
                // `start` or `started` still has the key, so no later slot can start meanwhile.
                self.give_back_unused_start().await;
                break;
            }
            drop(start);
            match started {
                Ok(Some(run)) => {
                    *self.unused_start() = None;
                    self.last_begin_wait = began.elapsed();
                    return Ok(Some(run));
                }
                Err(error) => select_biased! {
                    () = shutdown => {}
                    recovered = self.recovery.after(error, &mut self.session).fuse() => recovered?,
                },
                Ok(None) => {}
            }
        }
        Ok(None)
    }

    async fn until_due(&mut self) -> Result<DueRun> {
        let (keys, session) = (&self.job.keys, self.session.clone());
        let mut mirror = RangeMirror::read(&session, keys.all.clone()).await?;
        loop {
            let stored: Option<JobState> = mirror.get(&keys.state).map(from_json).transpose()?;
            self.has_set_schedule |=
                stored.as_ref().is_some_and(|it| it.schedule == self.job.schedule.text);
            let state = match stored {
                Some(state) if self.has_set_schedule => state,
                stored => {
                    self.set_schedule(&mirror, stored).await?;
                    mirror = RangeMirror::read(&session, keys.all.clone()).await?;
                    continue;
                }
            };
            let is_idle = mirror.below(&keys.running).all(|kv| kv.key == keys.suspended);
            let is_active = mirror.get(&keys.suspended).is_none();
            let is_requested = mirror.get(&keys.requested).is_some();
            self.failures.set(&if is_active { keys.runs_in(&mirror) } else { Vec::new() });
            let may_start = is_idle && (is_active || is_requested);
            let Some(schedule) = self.schedule_in(&state).filter(|_| may_start) else {
                mirror.changed().await?;
                continue;
            };
            if let Some((slot_ms, attempt)) = self.interrupted_run(&mirror) {
                // The slot may have been given back for an outage, which this start must not meet.
                self.until_work_can_begin().await?;
                let cause = RunCause::Interruption;
                return Ok(DueRun { mirror, state, slot_ms, attempt, cause, missed: None });
            }
            if is_requested {
                // The slot is an idempotency key, so it has to differ from those of the schedule.
                let now = self.now();
                let slot_ms = now + u64::from(schedule.at_or_before(now) == Some(now));
                let missed = self.abandoned_slot(&mirror);
                let cause = RunCause::Request;
                return Ok(DueRun { mirror, state, slot_ms, attempt: 1, cause, missed });
            }
            let slot_ms = select_biased! {
                changed = mirror.changed().fuse() => { changed?; continue }
                slot_ms = self.until_slot(&schedule, state.done_ms).fuse() => slot_ms?,
            };
            let passed = StoredMisses::between(&schedule, state.done_ms, slot_ms);
            let missed = StoredMisses::joined(self.abandoned_slot(&mirror), passed);
            return Ok(DueRun {
                mirror,
                state,
                slot_ms,
                attempt: 1,
                cause: RunCause::Slot,
                missed,
            });
        }
    }

    /// The slot of the newest record, if it was given back. The caller has found it too late.
    fn abandoned_slot(&self, mirror: &RangeMirror) -> Option<StoredMisses> {
        let (_, run) = self.newest_run(mirror)?;
        (run.attempt == 0).then(|| StoredMisses::one(run.slot_ms))
    }

    fn newest_run<'c>(&'c self, mirror: &'c RangeMirror) -> Option<(&'c KeyValue, StoredRun)> {
        let newest = mirror.below(&self.job.keys.runs).max_by_key(|kv| order_of_run(kv))?;
        Some((newest, from_json(newest).ok()?))
    }

    async fn until_slot(&mut self, schedule: &Schedule, done_ms: u64) -> Result<u64> {
        loop {
            let now = self.now();
            if let Some(slot) = schedule.due(done_ms, now, self.job.missed) {
                if !self.delay.is_zero() {
                    self.session.unless_lost(self.session.client().sleep(self.delay)).await?;
                }
                return Ok(slot);
            }
            // With `Missed::SkipAfter`, the next start may be a day away.
            self.misses().note_skipped(&self.job.name, schedule, done_ms, now);
            if done_ms > now + AHEAD_MS_MAX {
                let (ahead, key) = ((done_ms - now) / 1000, &self.job.keys.state);
                self.warn(&format!(
                    "the slots of the next {ahead} s are used up: correct the clock of this or another process, and if that \
                     was ahead, delete the key {key}"
                ));
            }
            let left = schedule
                .after(now)
                .map_or(SLEEP_MAX, |it| Duration::from_millis(it.saturating_sub(now)));
            self.session.unless_lost(self.session.client().sleep(left.min(SLEEP_MAX))).await?;
        }
    }

    /// Stores this process's schedule. Its slots begin now, or a new job would at once run for a time before it existed.
    /// If a slot of the `old` schedule was missed, they begin at that slot, so that the change does not drop it.
    async fn set_schedule(&self, mirror: &RangeMirror, old: Option<JobState>) -> Result<()> {
        let old_next = old.as_ref().and_then(|it| it.schedule.parse().ok()?.after(it.done_ms));
        let begin = self.now().min(old_next.unwrap_or(u64::MAX).saturating_sub(1));
        let done_ms = old.map_or(begin, |it| it.done_ms.max(begin));
        let state = JobState { schedule: self.job.schedule.text.clone(), done_ms };
        let key = &self.job.keys.state;
        let put = Op::put(key, Codec::Json.encode(&state)?);
        let client = self.session.client().for_sessions();
        let write = || client.txn().when(mirror.unchanged(key)).then(put.clone()).into_future();
        until_answered(&self.session, write).await.map(drop)
    }

    /// The stored schedule. `None` if this program cannot parse it, and so leaves the job to the other processes.
    fn schedule_in(&mut self, state: &JobState) -> Option<Schedule> {
        if state.schedule == self.job.schedule.text {
            return Some(self.job.schedule.clone());
        }
        let parsed = state.schedule.parse();
        self.warn(&match &parsed {
            Ok(schedule) => format!(
                "this process follows the schedule {schedule} of a process that has started later"
            ),
            Err(error) => format!("this process cannot follow the stored schedule: {error}"),
        });
        parsed.ok()
    }

    /// The slot and the next attempt of the newest run, if it has no result and may start again.
    fn interrupted_run(&self, mirror: &RangeMirror) -> Option<(u64, u32)> {
        let (newest, run) = self.newest_run(mirror)?;
        let is_too_late = self.is_too_late(run.slot_ms);
        let unused = self.unused_start().as_ref().and_then(|start| start.revision);
        let has_begun = unused != Some(newest.mod_revision);
        let may_repeat = !has_begun || run.attempt <= self.job.retries;
        let next = (run.slot_ms, run.attempt.saturating_add(has_begun.into()));
        (run.took_ms.is_none() && may_repeat && !is_too_late).then_some(next)
    }

    fn misses(&self) -> MutexGuard<'_, MissLog> {
        self.misses.lock().ignore_poison()
    }

    /// Records the end of a run, and lets the next one start.
    async fn finish(
        &mut self,
        run: &JobRun,
        took: Duration,
        error: Option<String>,
        mut shutdown: Pin<&mut impl FusedFuture<Output = ()>>,
    ) -> Result<()> {
        run.key.set_lost();
        self.delay = match (&error, self.job.missed) {
            (None, _) => Duration::ZERO,
            (_, Missed::SkipAfter(limit)) => self.job.late_after_failure.min(limit / 2),
            _ => self.job.late_after_failure,
        };
        let error = error.map(shortened);
        error.iter().for_each(|error| self.warn(&format!("a run has failed: {error}")));
        let record =
            StoredRun { took_ms: Some(took.as_millis() as u64), error, ..run.record.clone() };
        let put = Op::put(&run.record_key, Codec::Json.encode(&record)?);
        // Without this record the run counts as interrupted, and may start again. So wait for
        // space or rights.
        while let Err(error) =
            until_answered(&self.session, || run.key.remove_with(vec![put.clone()])).await
        {
            self.warn(&format!("the end of a run may not be recorded: {error}"));
            let is_over = !self.session.is_alive() || *error.reason() == Reason::SessionLost;
            if is_over || shutdown.is_terminated() || self.recovery.pause_after(error).is_err() {
                break;
            }
            select(shutdown.as_mut(), pin!(self.session.client().sleep(SLEEP_MAX))).await;
        }
        // The record is written without waiting for an anchor. After a recovery that lacks it, the
        // run would count as interrupted, and start again.
        if run.attempt() <= self.job.retries && !shutdown.is_terminated() {
            let save = self.session.client().saving(ready(Result::<()>::Ok(())));
            select(shutdown, Box::pin(self.session.unless_lost(save))).await;
        }
        Ok(())
    }

    fn next_slot_in(&self) -> Duration {
        let now = self.now();
        self.job
            .schedule
            .after(now)
            .map_or(Duration::ZERO, |it| Duration::from_millis(it.saturating_sub(now)))
    }

    fn is_too_late(&self, slot_ms: u64) -> bool {
        let late = Duration::from_millis(self.now().saturating_sub(slot_ms));
        matches!(self.job.missed, Missed::SkipAfter(late_max) if late > late_max)
    }

    fn now(&self) -> u64 {
        to_millis(self.session.client().system_time())
    }

    fn warn(&mut self, what: &str) {
        if self.warned.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            self.warned = Some(Instant::now());
            tracing::warn!(job = self.job.name, "{what}");
        }
    }
}

impl JobRun {
    /// The time for which this run was scheduled. It is the same in all processes, and can serve as an idempotency key.
    #[must_use]
    pub fn slot(&self) -> SystemTime {
        from_millis(self.record.slot_ms)
    }

    /// The number of this run among those of its slot. It is 1 unless [`Job::retry_interrupted`] is set.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.record.attempt
    }

    /// The fencing token. It is larger than that of every earlier run of this job.
    #[must_use]
    pub fn token(&self) -> FencingToken {
        self.key.token()
    }

    /// Whether the work should return, because its process shuts down or the run is lost.
    ///
    /// Work that has seen this request and then returns `Ok` is
    /// [interrupted](super::RunOutcome::Interrupted), unless it has called
    /// [`mark_complete`](Self::mark_complete).
    #[must_use]
    pub fn is_stop_requested(&self) -> bool {
        let is_requested = *self.is_stop_requested.borrow() || !self.key.is_held();
        self.is_stop_seen.fetch_or(is_requested, Ordering::Relaxed);
        is_requested
    }

    /// Completes when the work [should return](Self::is_stop_requested). The work has then seen
    /// the request.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn stop_requested(&self) {
        let mut signal = self.is_stop_requested.subscribe();
        select(pin!(async { drop(signal.wait_for(|it| *it).await) }), pin!(self.lost())).await;
        self.is_stop_seen.store(true, Ordering::Relaxed);
    }

    /// Says that the work of this slot is done, so that `Ok` is a success although the work has seen
    /// the [request to stop](Self::is_stop_requested). Work that fails or is dropped afterwards is
    /// still no success.
    ///
    /// ```
    /// # fn next_invoice() -> Option<u64> { None }
    /// # async fn write(_: u64) -> std::io::Result<()> { Ok(()) }
    /// # async fn f(run: &quorate::recipes::JobRun) -> std::io::Result<()> {
    /// while !run.is_stop_requested() {
    ///     let Some(invoice) = next_invoice() else { break };
    ///     write(invoice).await?;
    /// }
    /// if next_invoice().is_none() {
    ///     run.mark_complete(); // the request may have come during the last invoice
    /// }
    /// # Ok(()) }
    /// ```
    pub fn mark_complete(&self) {
        self.is_complete.store(true, Ordering::Relaxed);
    }

    /// Whether work that has returned may have left a part of its slot undone.
    fn is_cut_short(&self) -> bool {
        self.is_stop_seen.load(Ordering::Relaxed) && !self.is_complete.load(Ordering::Relaxed)
    }

    pub(crate) fn overdue_after(&self) -> Duration {
        self.overdue_after
    }

    /// Runs `work`, whose result is the text of its error. Fails if the run is lost.
    async fn supervise(
        &self,
        work: impl Future<Output = Option<String>>,
        mut shutdown: Pin<&mut impl FusedFuture<Output = ()>>,
    ) -> Result<Option<String>> {
        let mut running = pin!(self.key.unless_lost(AssertUnwindSafe(work).catch_unwind()).fuse());
        let ended = loop {
            self.is_stop_requested.send_replace(shutdown.is_terminated());
            select_biased! {
                () = shutdown => {}
                ended = running => break ended?,
            }
        };
        Ok(ended.unwrap_or_else(|panic| Some(format!("it has panicked: {}", panic_text(&*panic)))))
    }

    guard_methods!("the job");
}

impl Drop for StartedRun {
    fn drop(&mut self) {
        self.0.key.give_up();
    }
}
