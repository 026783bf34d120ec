//! Supervises the work of an election's leader, of shards and of jobs.
//!
//! ```text
//! a session ─▶ the recipe runs the work ─ an error or a panic ─▶ the recipe lets go ─▶ a pause ─┐
//!     ▲─────────────────────────────────────────────────────────────────────────────────────────┘
//! ```

use super::handle::{App, KnownShards};
use super::work_states::{WorkRow, labels};
use crate::client::Session;
use crate::error::{AnyError, Error, ErrorKind, Reason, Result, with_causes};
use crate::recipes::config::IN_WORK;
use crate::recipes::job::register_job_metrics;
use crate::recipes::work_reports::WorkKind;
use crate::recipes::{Job, JobRun, Leadership, Schedule, Shard};
use crate::types::shown_name;
use crate::util::backoff::Backoff;
use crate::util::poison::{IgnorePoison, panic_text};
use futures::future::{BoxFuture, select};
use futures::{FutureExt, select_biased};
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

/// The first and the longest pause after work has ended. Jitter cuts both by up to half.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// The pauses begin anew after an attempt that has lasted this long.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// Shards that move within this time share one line of the log.
const MOVES_JOINED: Duration = Duration::from_millis(500);

/// The application's work for the guard `G`. An error or a panic has become text, so that the
/// supervisor cannot take an error of the work for one of the recipe.
struct WorkFn<G>(Box<dyn Fn(Arc<G>) -> WorkFuture + Send + Sync>);
type BoxedWork<G> = Arc<WorkFn<G>>;
type WorkFuture = BoxFuture<'static, Result<(), String>>;
type JobOptions = Arc<dyn Fn(Job) -> Job + Send + Sync>;

/// Restarts the work of one call such as `spawn_leader`.
#[derive(Clone)]
struct Supervisor {
    app: App,
    name: Arc<str>,
    is_ended: watch::Receiver<bool>,
    row: Arc<WorkRow>,
    /// Whether the application has spawned the work before the process served or worked.
    is_of_start: bool,
}

#[derive(Clone)]
enum Supervised {
    Leader(BoxedWork<Leadership>),
    Shards { count: u32, work: BoxedWork<Shard> },
    Job { schedule: Box<Schedule>, options: JobOptions, work: BoxedWork<JobRun> },
}

impl Supervised {
    fn kind(&self) -> WorkKind {
        match self {
            Self::Leader(_) => WorkKind::Election,
            Self::Shards { .. } => WorkKind::Shards,
            Self::Job { .. } => WorkKind::Job,
        }
    }
}

/// # Supervised work
///
/// The `App` runs the work whenever it is this process's turn, and logs its failures.
impl App {
    /// Campaigns in the election `name`, and calls `work` with a clone of `state` whenever this
    /// process leads. The work should run until it is [asked to stop](Leadership::stop_requested).
    /// It is dropped when the leadership is lost.
    ///
    /// If the work returns, fails or panics, another process leads. This one campaigns again after
    /// a pause, which grows from one second to ten. The causes of a failure are logged.
    ///
    /// ```
    /// use quorate::recipes::Leadership;
    /// use std::sync::Arc;
    ///
    /// async fn relay(url: String, lead: Arc<Leadership>) -> std::io::Result<()> {
    ///     println!("relaying to {url} with the token {}", lead.token());
    ///     lead.stop_requested().await;
    ///     Ok(())
    /// }
    /// # fn f(app: quorate::App, url: String) {
    /// app.spawn_leader("relay", url, relay);
    /// # }
    /// ```
    pub fn spawn_leader<S, F, E>(
        &self,
        name: impl Into<String>,
        state: S,
        work: impl Fn(S, Arc<Leadership>) -> F + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<AnyError>,
    {
        self.supervise(name.into(), Supervised::Leader(boxed_work(state, work)));
    }

    /// Takes part in the [set of `count` shards](crate::recipes::shards) with this name, and calls
    /// `work` for each shard that this process gets. The work should run until it is
    /// [asked to stop](Shard::stop_requested).
    ///
    /// If the work for one shard fails or panics, it starts again with a new token, after the pause
    /// of [`spawn_leader`](Self::spawn_leader). The other shards go on. After a minute of failures,
    /// another process gets the shard. If most shards of this process are failing, it gives all its
    /// shards to the other processes for the length of that pause.
    pub fn spawn_shards<S, F, E>(
        &self,
        name: impl Into<String>,
        count: u32,
        state: S,
        work: impl Fn(S, Arc<Shard>) -> F + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<AnyError>,
    {
        self.supervise(name.into(), Supervised::Shards { count, work: boxed_work(state, work) });
    }

    /// Runs `work` on a schedule, once for the whole service: one of the processes calls it for
    /// each scheduled time (*slot*) of the [job](crate::recipes::job).
    ///
    /// A run that fails or panics is logged and recorded with its causes. Its slot is not repeated.
    /// This process then tries for the next slot one second late, so that another process gets it.
    /// At a stop, a run that has begun [gets 15 s](super::AppBuilder::stop_within).
    pub fn spawn_job<S, F, E>(
        &self,
        name: impl Into<String>,
        schedule: Schedule,
        state: S,
        work: impl Fn(S, Arc<JobRun>) -> F + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<AnyError>,
    {
        self.spawn_job_with(name, schedule, |job| job, state, work);
    }

    /// Runs a scheduled job like [`spawn_job`](Self::spawn_job), with the options of a [`Job`].
    /// Here [`retry_interrupted`](Job::retry_interrupted) also repeats a run that returns an error
    /// after it was [asked to stop](JobRun::stop_requested).
    ///
    /// ```
    /// # use quorate::recipes::{JobRun, Schedule};
    /// # async fn bill(_: (), _: std::sync::Arc<JobRun>) -> std::io::Result<()> { Ok(()) }
    /// # fn f(app: quorate::App, nightly: Schedule) {
    /// app.spawn_job_with("invoices", nightly, |job| job.retry_interrupted(3), (), bill);
    /// # }
    /// ```
    pub fn spawn_job_with<S, F, E>(
        &self,
        name: impl Into<String>,
        schedule: Schedule,
        options: impl Fn(Job) -> Job + Send + Sync + 'static,
        state: S,
        work: impl Fn(S, Arc<JobRun>) -> F + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
        E: Into<AnyError>,
    {
        let work = boxed_work(state, work);
        let job = Supervised::Job { schedule: schedule.into(), options: Arc::new(options), work };
        self.supervise(name.into(), job);
    }

    /// Ends the spawned leader, shards or job with this name **in this process**. The work is asked
    /// to stop, and is dropped after [`stop_within`](super::AppBuilder::stop_within). The call
    /// waits for that, unless the caller is that work itself. Returns `false` if no work has the
    /// name.
    ///
    /// It also frees the metrics and watches of the name, including those of a finished `campaign`.
    ///
    /// # Cancel safety
    ///
    /// After the first poll, the work ends also if the future is dropped.
    pub async fn end_work(&self, name: &str) -> bool {
        let signals = self.0.work.end(name);
        if !IN_WORK.try_with(|own| **own == *name).unwrap_or(false) {
            for signal in &signals {
                signal.closed().await;
            }
            self.forget_ended(name);
        }
        !signals.is_empty()
    }

    /// Drops the views and the metrics of ended work, which would add up over many tenants.
    fn forget_ended(&self, name: &str) {
        self.0.work.remove_ended(name, || {
            if self.leadership(name).is_some() {
                return;
            }
            self.0.elections.lock().ignore_poison().remove(name);
            self.0.shards.lock().ignore_poison().remove(name);
            // The application's client has a store of its own if the participant starts later.
            let of_participant = self.look(|participant| participant.client().metric_store());
            for store in of_participant.into_iter().chain([self.client().metric_store()]) {
                for label in ["election", "shards", "job_name"] {
                    store.forget(&[(label, name)]);
                }
                for kind in [WorkKind::Election, WorkKind::Job, WorkKind::Shards] {
                    store.forget(&labels(kind, name));
                }
            }
        });
    }

    fn supervise(&self, name: String, work: Supervised) {
        let kind = work.kind();
        let is_ended = self.0.work.add(&name, kind);
        if kind == WorkKind::Job {
            register_job_metrics(&self.client().metric_store(), &name);
        }
        let row = Arc::new(self.add_work_row(kind, &name));
        let is_of_start = self.0.configs.is_starting() && !self.0.work_states.has_any_begun();
        let supervisor =
            Supervisor { app: self.clone(), name: name.into(), is_ended, row, is_of_start };
        self.spawn_work(kind, Box::pin(supervisor.run(work)));
    }

    pub(super) fn add_work_row(&self, kind: WorkKind, name: &str) -> WorkRow {
        Arc::clone(&self.0.work_states).add(&self.client().metric_store(), kind, name)
    }
}

impl Supervisor {
    async fn run(self, work: Supervised) {
        let task = self.app.0.watchdog.add(format!("the work {:?}", self.name));
        self.row.set_task(&task);
        let restarts = task.answer_during(self.restart_until_stop(&work));
        select_biased! {
            ended = restarts.fuse() => ended.unwrap_or_else(|error| self.app.fail(error)),
            () = self.overdue(work.kind()).fuse() => {}
        }
        let Self { app, name, is_ended, row, .. } = self;
        drop(row);
        if *is_ended.borrow() {
            drop(is_ended);
            app.forget_ended(&name);
        }
    }

    async fn overdue(&self, kind: WorkKind) {
        self.ended_or(std::future::pending()).await;
        sleep(self.app.0.settings.stop_time_of(kind)).await;
        let warning = "ended work is dropped, because it has not stopped in time";
        self.app.client().warn(warning, &self.name);
    }

    /// Completes at `App::end_work`, or when `other` does.
    fn ended_or(&self, other: impl Future<Output = ()> + Send + 'static) -> BoxFuture<'static, ()> {
        let mut is_ended = self.is_ended.clone();
        Box::pin(async move {
            _ = select(pin!(is_ended.wait_for(|is_ended| *is_ended).map(drop)), pin!(other)).await
        })
    }

    /// Whether `error` shows a mistake in the program or its deployment, which has to stop a
    /// rollout. The name of the work, and any later work, can come from one tenant's data.
    fn stops_service(&self, error: &Error) -> bool {
        match error.kind() {
            ErrorKind::WrongGroup => true,
            _ if matches!(error.reason(), Reason::KeyTooLong { .. }) => false,
            kind => kind == ErrorKind::InvalidInput && self.is_of_start,
        }
    }

    /// Fails only with an error that stops the service.
    async fn restart_until_stop(&self, work: &Supervised) -> Result<()> {
        let name = shown_name(&self.name);
        let mut logged_input = None;
        let mut pauses = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while !self.app.is_stopping() && !*self.is_ended.borrow() {
            let began = Instant::now();
            // The destructors of the work can panic too, when the recipe drops the work.
            let ended = AssertUnwindSafe(self.attempt(work.clone())).catch_unwind().await;
            if began.elapsed() >= STABLE_AFTER {
                pauses.reset();
            }
            let pause = pauses.next();
            let ended = ended.unwrap_or_else(|panic| Err(Error::of_work(panic_text(&*panic))));
            if let Err(error) = ended {
                match error.kind() {
                    ErrorKind::Closed => break,
                    _ if self.stops_service(&error) => return Err(error),
                    // Each attempt fails in the same way, so one line is enough.
                    ErrorKind::InvalidInput => {
                        let text = error.to_string();
                        if logged_input.as_ref() != Some(&text) {
                            tracing::error!(work = name, %error, "supervised work cannot run");
                        }
                        logged_input = Some(text);
                    }
                    _ => tracing::warn!(work = name, %error, ?pause, "supervised work has failed"),
                }
                self.row.note_failure(error.to_string());
            }
            _ = self.app.unless_stopping(self.ended_or(self.app.pause_of_work(pause))).await;
        }
        Ok(())
    }

    async fn attempt(&self, work: Supervised) -> Result<()> {
        let session = select_biased! {
            () = self.ended_or(self.app.stopping()).fuse() => return Ok(()),
            session = self.app.session_for_work().fuse() => session?,
        };
        match work {
            Supervised::Leader(work) => self.clone().lead(session, work).await,
            Supervised::Shards { count, work } => self.clone().own(session, count, work).await,
            Supervised::Job { schedule, options, work } => {
                let job = session.job(&*self.name, *schedule).metrics_label(&self.name);
                let job = job.of_service(self.app.0.settings.finish_within());
                let job = options(job.late_after_failure(PAUSE_MIN));
                self.clone().run_job(job, work).await
            }
        }
    }

    async fn call<G>(&self, work: &BoxedWork<G>, guard: Arc<G>) -> Result<(), String> {
        // The application may have opened a configuration since the start of the attempt.
        self.app.check_configs().await?;
        let work = IN_WORK.scope(Arc::clone(&self.name), async { work.0(guard).await });
        let ended = AssertUnwindSafe(work).catch_unwind().await;
        ended.unwrap_or_else(|panic| Err(format!("it has panicked: {}", panic_text(&*panic))))
    }

    async fn lead(self, session: Session, work: BoxedWork<Leadership>) -> Result<()> {
        let election = self.app.election(&session, &self.name);
        let address = self.app.address().to_owned();
        let stop = self.ended_or(self.app.work_stopping());
        let term = async move |lead: Arc<Leadership>| {
            self.app.note_leadership(&self.name, &lead);
            let attempt = self.row.begin_attempt(None);
            let result = self.call(&work, Arc::clone(&lead)).await;
            if !lead.is_stop_requested() {
                attempt.note_result(&result);
            }
            result
        };
        election.run_as_leader_until(address, stop, term).await.map(drop)
    }

    async fn own(self, session: Session, count: u32, work: BoxedWork<Shard>) -> Result<()> {
        let shards = session.shards(&*self.name, count).metrics_label(&self.name);
        let mut shards = shards.stop_within(self.app.0.settings.stop_within()).restart_failed();
        if self.app.0.settings.is_solo {
            // No other process is about to start, for which the first plan would have to wait.
            shards = shards.settle_after(Duration::ZERO);
        }
        let known = self.app.known_shards(&self.name);
        known.count.get_or_init(|| count);
        let _logger = session.client().spawn(log_moves(self.name.to_string(), Arc::clone(&known)));
        let address = self.app.address().to_owned();
        let stop = self.ended_or(self.app.work_stopping());
        let listed_work = async move |shard: Arc<Shard>| {
            known.own.send_modify(|own| drop(own.insert(shard.index(), Arc::clone(&shard))));
            let _listed = ListedShard { known: Arc::clone(&known), index: shard.index() };
            let attempt = self.row.begin_attempt(Some(shard.index()));
            let result = self.call(&work, Arc::clone(&shard)).await;
            if !shard.is_stop_requested() {
                attempt.note_result(&result);
            }
            result
        };
        shards.own_until(address, stop, listed_work).await
    }

    async fn run_job(self, job: Job, work: BoxedWork<JobRun>) -> Result<()> {
        let address = self.app.address().to_owned();
        let stop = self.ended_or(self.app.work_stopping());
        // A wait or a failure in `call` would use up the slot, although the work has not begun.
        let app = self.app.clone();
        let configs = Box::new(move || app.configs_allow_work());
        let row = Arc::clone(&self.row);
        let _attempt = row.begin_attempt(None);
        let noted_work = async move |run: Arc<JobRun>| {
            let _run = self.row.begin_run(run.overdue_after());
            self.call(&work, run).await
        };
        job.run_when(address, Some(configs), stop, noted_work).await
    }
}

fn boxed_work<S, G, F, E>(
    state: S,
    work: impl Fn(S, Arc<G>) -> F + Send + Sync + 'static,
) -> BoxedWork<G>
where
    S: Clone + Send + Sync + 'static,
    G: Send + Sync + 'static,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Into<AnyError>,
{
    Arc::new(WorkFn(Box::new(move |guard| -> WorkFuture {
        let working = work(state.clone(), guard);
        Box::pin(async move { working.await.map_err(|error| with_causes(&*error.into())) })
    })))
}

/// Takes a shard off the list when its work ends or is dropped.
struct ListedShard {
    known: Arc<KnownShards>,
    index: u32,
}

impl Drop for ListedShard {
    fn drop(&mut self) {
        self.known.own.send_modify(|own| drop(own.remove(&self.index)));
    }
}

async fn log_moves(name: String, known: Arc<KnownShards>) {
    let mut own = known.own.subscribe();
    own.mark_changed();
    let mut before = BTreeSet::new();
    while own.changed().await.is_ok() {
        sleep(MOVES_JOINED).await;
        let now: BTreeSet<u32> = own.borrow_and_update().keys().copied().collect();
        if now != before {
            let gained = now.difference(&before).count();
            let lost = before.difference(&now).count();
            tracing::info!(shards = name, owned = now.len(), gained, lost, "shards have moved");
        }
        before = now;
    }
}
