//! The state of each election, job and set of shards in this process.
//!
//! The supervisor notes each attempt in a [`WorkRow`]. Once a second a task beside the watchdog
//! takes a *sample* of each row, which sets the metrics and the report. That task runs also while
//! the work is frozen, and a state that lasts only a moment causes no write.

use super::attempts::{Attempts, RESTART_TIME};
use super::watchdog::WatchedTask;
use crate::recipes::work_reports::{WorkKind, WorkReport, WorkState, reported_name, shortened};
use crate::util::metrics::{GaugeMetric, Metric, MetricStore, RaisedGauge};
use crate::util::poison::IgnorePoison;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// While failures go on, the report is updated after this time, or when their number has doubled.
const FAILURES_REPORTED_EVERY: Duration = Duration::from_secs(300);
const FAILING_SHARDS_MAX: usize = 10;
const AFTER_CRASH: &str =
    "the process has started after a crash, and the work has not lasted since";

const DECLARED: Metric = Metric {
    name: "quorate_work_declared",
    meaning: "1 while this process takes part in the election, the job or the shards",
};
const RUNNING: Metric = Metric {
    name: "quorate_work_running",
    meaning: "1 if the work has lasted in this process; for a job, if the process waits for slots",
};
const STALLED: Metric = Metric {
    name: "quorate_work_stalled",
    meaning: "1 if this process holds work that is frozen or overdue, or a shard that keeps failing",
};

#[derive(Default)]
pub(super) struct WorkStates {
    /// The rows by their numbers.
    rows: Mutex<BTreeMap<u64, LocalWork>>,
    last_number: AtomicU64,
    has_any_begun: AtomicBool,
    /// Wakes the writer of the reports when a row is added or removed, or its report has changed.
    pub(super) changes: watch::Sender<()>,
}

/// What concerns all work of the process at the moment of a sample.
pub(super) struct WorkConditions {
    pub(super) now: Instant,
    /// The wall clock, in milliseconds since 1970.
    pub(super) now_ms: u64,
    pub(super) has_session: bool,
    pub(super) gives_up_when_frozen: bool,
    /// Whether the process has lately started after a crash, which its work may have caused.
    pub(super) follows_crash: bool,
    pub(super) obstacle: Option<Obstacle>,
}

/// Why the configurations keep all work from starting.
pub(super) struct Obstacle {
    /// `Blocked` or `Waiting`.
    pub(super) state: WorkState,
    pub(super) reason: String,
}

struct LocalWork {
    name: String,
    kind: WorkKind,
    /// The task that runs the work. A campaign has none, because the application runs its work.
    task: Option<Weak<WatchedTask>>,
    /// For a job, an attempt is one call of the recipe, and not one run.
    attempts: Attempts,
    /// Whether any attempt has been proven.
    has_lasted: bool,
    /// The shards whose latest attempts have failed.
    shards: BTreeMap<u32, Attempts>,
    /// When the present run of a job becomes overdue.
    overdue_at: Option<Instant>,
    sample: Option<WorkSample>,
    _declared: RaisedGauge,
    running: FlagGauge,
    stalled: FlagGauge,
}

struct WorkSample {
    /// The report lacks the names of the process.
    report: WorkReport,
    taken: Instant,
}

/// Adds 1 to a series while it is set. Two rows can share a series.
struct FlagGauge {
    metric: GaugeMetric,
    raised: Option<RaisedGauge>,
}

/// The row of one piece of work. Dropping it removes the row.
pub(super) struct WorkRow {
    states: Arc<WorkStates>,
    number: u64,
}

/// One call of the work. Dropping it ends the attempt.
pub(super) struct RunningAttempt<'a> {
    row: &'a WorkRow,
    shard: Option<u32>,
    began: Instant,
}

/// One run of a job. Dropping it ends the run.
pub(super) struct RunningJob<'a>(&'a WorkRow);

impl WorkStates {
    pub(super) fn add(self: Arc<Self>, store: &MetricStore, kind: WorkKind, name: &str) -> WorkRow {
        let gauge = |metric| GaugeMetric::new(store, metric, &labels(kind, name));
        let work = LocalWork {
            kind,
            task: None,
            attempts: Attempts::default(),
            has_lasted: false,
            shards: BTreeMap::new(),
            overdue_at: None,
            sample: None,
            _declared: gauge(DECLARED).raise(),
            running: FlagGauge { metric: gauge(RUNNING), raised: None },
            stalled: FlagGauge { metric: gauge(STALLED), raised: None },
            name: reported_name(name),
        };
        let number = self.last_number.fetch_add(1, Ordering::Relaxed) + 1;
        self.rows().insert(number, work);
        self.changes.send_replace(());
        WorkRow { states: self, number }
    }

    /// Whether the process has ever begun an attempt.
    pub(super) fn has_any_begun(&self) -> bool {
        self.has_any_begun.load(Ordering::Relaxed)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rows().is_empty()
    }

    pub(super) fn take_samples(&self, conditions: &WorkConditions) {
        let mut has_changed = false;
        for work in self.rows().values_mut() {
            has_changed |= work.take_sample(conditions);
        }
        if has_changed {
            self.changes.send_replace(());
        }
    }

    /// The reports of the latest samples, by the numbers of their rows.
    pub(super) fn reports(&self) -> BTreeMap<u64, WorkReport> {
        let report = |work: &LocalWork| Some(work.sample.as_ref()?.report.clone());
        self.rows().iter().filter_map(|(number, work)| Some((*number, report(work)?))).collect()
    }

    fn rows(&self) -> MutexGuard<'_, BTreeMap<u64, LocalWork>> {
        self.rows.lock().ignore_poison()
    }
}

pub(super) fn labels(kind: WorkKind, name: &str) -> [(&'static str, &str); 2] {
    [("kind", kind.name()), ("work", name)]
}

impl LocalWork {
    /// Returns whether the report has changed.
    fn take_sample(&mut self, conditions: &WorkConditions) -> bool {
        let now = conditions.now;
        self.attempts.advance(now);
        self.has_lasted |= self.attempts.is_proven(now);
        self.shards.retain(|_, attempts| {
            attempts.advance(now);
            attempts.failures > 0 && attempts.idle_for(now) < RESTART_TIME
        });
        let report = self.report(conditions);
        self.set_gauges(&report, conditions);
        let is_news = self.sample.as_ref().is_none_or(|old| old.is_outdated_by(&report, now));
        if is_news {
            self.sample = Some(WorkSample { report, taken: now });
        }
        is_news
    }

    fn report(&self, conditions: &WorkConditions) -> WorkReport {
        let (state, obstacle) = self.state(conditions);
        let failing = self.shards.iter().filter(|(_, attempts)| attempts.is_failing());
        let failing = Vec::from_iter(failing.take(FAILING_SHARDS_MAX));
        let failed = failing.first().map_or(&self.attempts, |(_, attempts)| *attempts);
        WorkReport {
            name: self.name.clone(),
            kind: self.kind,
            process: String::new(),
            member: None,
            state,
            since_ms: self.since_ms(state, conditions),
            failures: failed.failures,
            detail: obstacle.or_else(|| failed.last_error.clone()),
            failing_shards: failing.iter().map(|(index, _)| **index).collect(),
            lease: None,
        }
    }

    /// Also returns the reason for the state, unless that is the last error.
    fn state(&self, conditions: &WorkConditions) -> (WorkState, Option<String>) {
        let task = self.task.as_ref().and_then(Weak::upgrade);
        if task.is_some_and(|task| task.is_frozen()) {
            return (WorkState::Frozen, None);
        }
        if self.overdue_at.is_some_and(|at| at <= conditions.now) {
            return (WorkState::Overdue, None);
        }
        let is_running = self.attempts.is_running() && self.kind != WorkKind::Job;
        // A job records the runs that a crash has interrupted.
        let may_crash_again =
            conditions.follows_crash && !self.has_lasted && self.kind != WorkKind::Job;
        if !is_running && let Some(obstacle) = &conditions.obstacle {
            return (obstacle.state, Some(shortened(obstacle.reason.clone())));
        }
        if self.attempts.is_failing() {
            return (WorkState::Failing, None);
        }
        if may_crash_again {
            return (WorkState::Failing, Some(AFTER_CRASH.to_owned()));
        }
        (if is_running { WorkState::Running } else { WorkState::Standby }, None)
    }

    fn since_ms(&self, state: WorkState, conditions: &WorkConditions) -> u64 {
        let restart = if state == WorkState::Running { self.attempts.restarted_at() } else { None };
        if let Some(old) = &self.sample
            && old.report.state == state
            && restart.is_none_or(|restart| restart <= old.taken)
        {
            return old.report.since_ms;
        }
        let age = restart.map_or(Duration::ZERO, |restart| conditions.now - restart);
        conditions.now_ms.saturating_sub(age.as_millis() as u64)
    }

    fn set_gauges(&mut self, report: &WorkReport, conditions: &WorkConditions) {
        // Work counts only when its attempt has lasted, so that a crash loop does not count.
        // `App::campaign` is exempt, because the application may lead briefly on purpose.
        let is_campaign = self.task.is_none();
        let has_lasted = self.attempts.is_proven(conditions.now) || is_campaign;
        let does_work = match report.state {
            WorkState::Running => true,
            WorkState::Standby => self.kind == WorkKind::Job,
            _ => false,
        };
        self.running.set(does_work && has_lasted && conditions.has_session);
        let holds_work = match self.kind {
            WorkKind::Election => self.attempts.is_running(),
            WorkKind::Job => self.overdue_at.is_some(),
            WorkKind::Shards => true,
        };
        let is_stalled = match report.state {
            WorkState::Frozen => holds_work && !conditions.gives_up_when_frozen,
            WorkState::Overdue => true,
            _ => !report.failing_shards.is_empty(),
        };
        self.stalled.set(is_stalled);
    }
}

impl WorkSample {
    /// Further failures alone outdate a report rarely, so that they do not each cause a write.
    fn is_outdated_by(&self, new: &WorkReport, now: Instant) -> bool {
        let old = &self.report;
        if old.state != new.state || old.since_ms != new.since_ms {
            return true;
        }
        let go_on = |report: &WorkReport| {
            report.state == WorkState::Failing || !report.failing_shards.is_empty()
        };
        if !go_on(old) || !go_on(new) {
            return old != new;
        }
        let is_due =
            new.failures / 2 >= old.failures || now - self.taken >= FAILURES_REPORTED_EVERY;
        is_due && old != new
    }
}

impl FlagGauge {
    fn set(&mut self, is_set: bool) {
        if is_set != self.raised.is_some() {
            self.raised = is_set.then(|| self.metric.raise());
        }
    }
}

impl WorkRow {
    /// Names the task that runs the work, so that the row can tell when it is frozen.
    pub(super) fn set_task(&self, task: &Arc<WatchedTask>) {
        self.edit(|work| work.task = Some(Arc::downgrade(task)));
    }

    pub(super) fn begin_attempt(&self, shard: Option<u32>) -> RunningAttempt<'_> {
        let began = Instant::now();
        self.states.has_any_begun.store(true, Ordering::Relaxed);
        self.edit(|work| {
            work.attempts.begin(began);
            if let Some(failed) = shard.and_then(|index| work.shards.get_mut(&index)) {
                failed.begin(began);
            }
        });
        RunningAttempt { row: self, shard, began }
    }

    pub(super) fn begin_run(&self, overdue_after: Duration) -> RunningJob<'_> {
        self.edit(|work| work.overdue_at = Instant::now().checked_add(overdue_after));
        RunningJob(self)
    }

    /// Notes that the process has let go of all the work, because of `error`.
    pub(super) fn note_failure(&self, error: String) {
        self.edit(|work| {
            work.shards.clear();
            work.attempts.note_failure(error, Instant::now());
        });
    }

    fn edit(&self, edit: impl FnOnce(&mut LocalWork)) {
        if let Some(work) = self.states.rows().get_mut(&self.number) {
            edit(work);
        }
    }
}

impl Drop for WorkRow {
    fn drop(&mut self) {
        let work = self.states.rows().remove(&self.number);
        drop(work);
        self.states.changes.send_replace(());
    }
}

impl RunningAttempt<'_> {
    /// Notes the result of work that was not asked to stop. The failure of an election's leader is left to
    /// [`WorkRow::note_failure`].
    pub(super) fn note_result(&self, result: &Result<(), String>) {
        let now = Instant::now();
        self.row.edit(|work| match (result, self.shard) {
            (Ok(()), shard) => {
                work.attempts.note_return();
                if let Some(index) = shard {
                    work.shards.remove(&index);
                }
            }
            (Err(error), Some(index)) => {
                let failed = work.shards.entry(index).or_default();
                if !failed.is_running() {
                    failed.begin(self.began);
                }
                failed.end(now);
                failed.note_failure(error.clone(), now);
            }
            (Err(_), None) => {}
        });
    }
}

impl Drop for RunningAttempt<'_> {
    fn drop(&mut self) {
        let now = Instant::now();
        self.row.edit(|work| {
            work.attempts.end(now);
            if let Some(failed) = self.shard.and_then(|index| work.shards.get_mut(&index)) {
                failed.end(now);
            }
        });
    }
}

impl Drop for RunningJob<'_> {
    fn drop(&mut self) {
        self.0.edit(|work| work.overdue_at = None);
    }
}
