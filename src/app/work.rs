//! Supervises the work of a leader, of shards and of jobs.
//!
//! ```text
//! a session ─▶ the recipe runs the work ─ an error or a panic ─▶ the recipe lets go ─▶ a pause ─┐
//!     ▲─────────────────────────────────────────────────────────────────────────────────────────┘
//! ```

use super::handle::{App, IN_WORK, KnownShards};
use crate::backoff::Backoff;
use crate::client::Session;
use crate::error::{AnyError, Error, ErrorKind, Result, with_causes};
use crate::poison::{IgnorePoison, panic_text};
use crate::recipes::{JobRun, Leadership, Schedule, Shard};
use futures::FutureExt;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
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
struct BoxedWork<G>(Arc<dyn Fn(Arc<G>) -> WorkFuture + Send + Sync>, App);
type WorkFuture = BoxFuture<'static, Result<(), String>>;

impl<G> Clone for BoxedWork<G> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0), self.1.clone())
    }
}

#[derive(Clone)]
enum Supervised {
    Leader(BoxedWork<Leadership>),
    Shards(u32, BoxedWork<Shard>),
    Job(Box<Schedule>, BoxedWork<JobRun>),
}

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
        self.supervise(name.into(), Supervised::Leader(boxed_work(self, state, work)));
    }

    /// Takes part in the [set of `count` shards](crate::recipes::shards) with this name, and calls
    /// `work` for each shard that this process gets. The work should run until it is
    /// [asked to stop](Shard::stop_requested).
    ///
    /// If the work for one shard fails or panics, all shards of this process go to the others. It
    /// takes part again after the pause of [`spawn_leader`](Self::spawn_leader).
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
        self.supervise(name.into(), Supervised::Shards(count, boxed_work(self, state, work)));
    }

    /// Calls `work` for each slot of the [job](crate::recipes::job), in one of the processes.
    ///
    /// A run that fails or panics is logged and recorded with its causes. Its slot is not repeated.
    /// This process then starts a second late, so that another one gets the next slot.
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
        self.supervise(
            name.into(),
            Supervised::Job(Box::new(schedule), boxed_work(self, state, work)),
        );
    }

    fn supervise(&self, name: String, work: Supervised) {
        let app = self.clone();
        let task = async move {
            let restarts = app.restart_until_stop(&name, &work);
            if let Err(error) = app.0.watchdog.watch(format!("the work {name:?}"), restarts).await {
                app.fail(error);
            }
        };
        if let Some(tasks) = &mut *self.0.tasks.lock().ignore_poison() {
            tasks.spawn_on(task, &self.0.runtime);
        }
    }

    /// Fails only if the recipe can never run.
    async fn restart_until_stop(&self, name: &str, work: &Supervised) -> Result<()> {
        let mut pauses = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        while !self.is_stopping() {
            let began = Instant::now();
            // The destructors of the work can panic too, when the recipe drops the work.
            let ended = AssertUnwindSafe(self.attempt(name, work.clone())).catch_unwind().await;
            if began.elapsed() >= STABLE_AFTER {
                pauses.reset();
            }
            let pause = pauses.next();
            if let Err(error) = ended.unwrap_or_else(|it| Err(Error::of_work(panic_text(&*it)))) {
                match error.kind() {
                    ErrorKind::Closed => break,
                    ErrorKind::InvalidInput | ErrorKind::WrongGroup => return Err(error),
                    _ => tracing::warn!(work = name, %error, ?pause, "supervised work has failed"),
                }
            }
            _ = self.unless_stopping(sleep(pause)).await;
        }
        Ok(())
    }

    async fn attempt(&self, name: &str, work: Supervised) -> Result<()> {
        self.unless_stopping(self.until_configured()).await?;
        let session = self.session().await?;
        match work {
            Supervised::Leader(work) => lead(self.clone(), session, name.to_owned(), work).await,
            Supervised::Shards(count, work) => {
                own(self.clone(), session, name.to_owned(), count, work).await
            }
            Supervised::Job(schedule, work) => {
                let job =
                    session.job(name, *schedule).metrics_label(name).late_after_failure(PAUSE_MIN);
                job.run_until(self.address().to_owned(), self.work_stopping(), async move |run| {
                    work.call(run).await
                })
                .await
            }
        }
    }
}

fn boxed_work<S, G, F, E>(
    app: &App,
    state: S,
    work: impl Fn(S, Arc<G>) -> F + Send + Sync + 'static,
) -> BoxedWork<G>
where
    S: Clone + Send + Sync + 'static,
    G: Send + Sync + 'static,
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Into<AnyError>,
{
    let boxed = move |guard| -> WorkFuture {
        let working = work(state.clone(), guard);
        Box::pin(async move { working.await.map_err(|error| with_causes(&*error.into())) })
    };
    BoxedWork(Arc::new(boxed), app.clone())
}

impl<G> BoxedWork<G> {
    async fn call(&self, guard: Arc<G>) -> Result<(), String> {
        // The application may have opened a configuration since the start of the attempt.
        self.1.check_configs().await?;
        let work = IN_WORK.scope((), async { self.0(guard).await });
        let ended = AssertUnwindSafe(work).catch_unwind().await;
        ended.unwrap_or_else(|panic| Err(format!("it has panicked: {}", panic_text(&*panic))))
    }
}

async fn lead(app: App, session: Session, name: String, work: BoxedWork<Leadership>) -> Result<()> {
    let election =
        session.election(&name).metrics_label(&name).stop_within(app.0.settings.stop_within);
    let known = app.known_election(&name);
    let term = async move |lead: Arc<Leadership>| {
        tracing::info!(election = name, token = %lead.token(), "this process leads");
        *known.own.lock().ignore_poison() = Arc::downgrade(&lead);
        work.call(lead).await
    };
    election
        .run_as_leader_until(app.address().to_owned(), app.work_stopping(), term)
        .await
        .map(drop)
}

async fn own(
    app: App,
    session: Session,
    name: String,
    count: u32,
    work: BoxedWork<Shard>,
) -> Result<()> {
    let shards =
        session.shards(&name, count).metrics_label(&name).stop_within(app.0.settings.stop_within);
    let known = app.known_shards(&name);
    known.count.get_or_init(|| count);
    let _logger = session.client().spawn(log_moves(name, Arc::clone(&known)));
    let listed_work = async move |shard: Arc<Shard>| {
        known.own.send_modify(|own| drop(own.insert(shard.index(), Arc::clone(&shard))));
        let _listed = ListedShard(Arc::clone(&known), shard.index());
        work.call(shard).await
    };
    shards.own_until(app.address().to_owned(), app.work_stopping(), listed_work).await
}

/// Takes a shard off the list when its work ends or is dropped.
struct ListedShard(Arc<KnownShards>, u32);

impl Drop for ListedShard {
    fn drop(&mut self) {
        self.0.own.send_modify(|own| drop(own.remove(&self.1)));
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
