//! [`App`], the handle that the application clones into its tasks and handlers.

use super::lifecycle::{EntryPoint, Lifecycle, Stage};
use super::participant::{AnyParticipant, Participant, ReadParticipant};
use super::watchdog::Watchdog;
use super::work_list::{WorkList, WorkTasks};
use super::work_states::WorkStates;
use crate::client::group_events::GroupEvents;
use crate::client::{Client, Session, Task};
use crate::error::{Error, Reason, Result};
use crate::logging::{Awaited, LoggedCondition};
use crate::recipes::config::{OpenConfigs, SavedKeysReader};
use crate::recipes::work_reports::WorkKind;
use crate::recipes::{ConfigBuilder, LeaderView, Leadership, Shard, ShardOwners, revoke_lost};
use crate::types::{Health, Status};
use crate::util::backoff::Backoff;
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OnceCell, oneshot, watch};
use tokio::time::{Instant, sleep};

/// The pause between two looks at this process's memory, while a call waits for a change there.
pub(super) const POLL_PAUSE: Duration = Duration::from_millis(20);

/// How long a process that stops still tries to open a session, for the requests that it drains.
const LAST_SESSION_TIME: Duration = Duration::from_secs(3);
pub(super) const STOPPING: &str = "the process is stopping";

/// A handle to a running service: its client, locks, supervised work, probes and graceful shutdown.
/// Clone it into tasks and handlers.
/// [The tutorial](crate::_docs::tutorial) introduces it.
///
/// ```no_run
/// # async fn f() -> quorate::Result<()> {
/// quorate::App::from_env("billing")?.stop_on_signals().run(async |app| {
///     let limit = app.config("limit", 100).await?;
///     println!("serving with the limit {}", limit.get());
///     app.stopping().await;
///     Ok(())
/// }).await
/// # }
/// ```
///
/// # Methods by task
///
/// | task | methods |
/// |---|---|
/// | start the service | [`from_env`](Self::from_env), [`from_vars`](Self::from_vars), [`from_options`](Self::from_options), [`from_client`](Self::from_client) |
/// | read and write shared data | [`client`](Self::client), [`config`](Self::config) |
/// | stop the service | [`stop`](Self::stop), [`stopping`](Self::stopping), [`is_stopping`](Self::is_stopping), [`shutdown`](Self::shutdown) |
/// | answer probes | [`liveness`](Self::liveness), [`readiness`](Self::readiness), [`ready`](Self::ready) |
/// | monitor this process | [`health`](Self::health), [`status`](Self::status), [`events`](Self::events), [`address`](Self::address) |
/// | run work in one process at a time | [`spawn_leader`](Self::spawn_leader), [`campaign`](Self::campaign) |
/// | spread work over the processes | [`spawn_shards`](Self::spawn_shards) |
/// | run work on a schedule | [`spawn_job`](Self::spawn_job), [`spawn_job_with`](Self::spawn_job_with) |
/// | end spawned work | [`end_work`](Self::end_work) |
/// | take a lock | [`with_lock`](Self::with_lock), [`lock`](Self::lock), [`try_lock`](Self::try_lock) |
/// | use semaphores and other recipes | [`session`](Self::session) |
/// | find where work runs | [`leadership`](Self::leadership), [`shard`](Self::shard), [`find_leader`](Self::find_leader), [`find_shard`](Self::find_shard) |
#[derive(Clone)]
pub struct App(pub(super) Arc<AppState>);

#[derive(Debug)]
pub(super) struct AppSettings {
    /// The address gets its default when the participant has started.
    pub(super) address: OnceLock<String>,
    pub(super) time_to_live: Duration,
    /// `None` unless the program or the operator has chosen it.
    pub(super) stop_within: Option<Duration>,
    pub(super) gives_up_when_frozen: bool,
    pub(super) is_solo: bool,
    pub(super) entry: EntryPoint,
}

impl AppSettings {
    /// The time of the application, its leaders and its shards at a stop.
    pub(super) fn stop_within(&self) -> Duration {
        self.stop_within.unwrap_or(Duration::from_secs(5))
    }

    /// The time of work that ends by itself, and that no other process continues.
    pub(super) fn finish_within(&self) -> Duration {
        self.stop_within.unwrap_or(Duration::from_secs(15))
    }

    pub(super) fn stop_time_of(&self, kind: WorkKind) -> Duration {
        if kind == WorkKind::Job { self.finish_within() } else { self.stop_within() }
    }
}

pub(super) struct AppState {
    pub(super) settings: AppSettings,
    pub(super) runtime: Handle,
    pub(super) client: Client,
    /// The participant, from its start until its shutdown. Only `RunningApp` may clone the `Arc`,
    /// because `shutdown` does nothing while another clone exists.
    pub(super) participant: watch::Sender<Option<AnyParticipant>>,
    pub(super) awaited: Awaited,
    pub(super) lifecycle: Lifecycle,
    pub(super) work: WorkList,
    pub(super) work_states: Arc<WorkStates>,
    /// The supervised work. `None` once the service stops.
    pub(super) tasks: Mutex<Option<WorkTasks>>,
    /// Each task of `with_lock` has a receiver, and drops its work at `true`.
    pub(super) locked_work: watch::Sender<bool>,
    pub(super) watchdog: Arc<Watchdog>,
    pub(super) elections: Mutex<HashMap<String, Arc<KnownElection>>>,
    pub(super) shards: Mutex<HashMap<String, Arc<KnownShards>>>,
    pub(super) configs: Arc<OpenConfigs>,
    /// Ends the wait of the client's requests for the first group.
    first_group: OnceLock<Task>,
    session: Mutex<Option<Session>>,
    /// Locked by the caller that opens a session, so that all share one attempt and one warning.
    opening: tokio::sync::Mutex<LoggedCondition>,
}

/// The latest leadership of this process, and a view that opens when it is first needed.
#[derive(Default)]
pub(super) struct KnownElection {
    pub(super) own: Mutex<Weak<Leadership>>,
    pub(super) view: OnceCell<LeaderView>,
}

/// The shards whose work runs in this process, and a view that opens when it is first needed.
#[derive(Default)]
pub(super) struct KnownShards {
    pub(super) count: OnceLock<u32>,
    pub(super) own: watch::Sender<BTreeMap<u32, Arc<Shard>>>,
    pub(super) view: OnceCell<ShardOwners>,
}

/// The source of the error with which a wait for the group ends when the service stops.
/// `run` looks for this source, because the application may have wrapped the error.
#[derive(Debug)]
pub(super) struct ServiceStops;

impl fmt::Display for ServiceStops {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("it no longer waits for the group")
    }
}

impl std::error::Error for ServiceStops {}

/// # Data, sessions and configuration
impl App {
    pub(super) fn new(
        settings: AppSettings,
        runtime: Handle,
        client: &Client,
        read_saved: Option<SavedKeysReader>,
    ) -> Self {
        let awaited = Awaited::default();
        awaited.set("the process is starting".to_owned());
        let (served, first_group) = oneshot::channel();
        let first_group = first_group.map(|ended| ended.unwrap_or_else(|_| Err(stop_error())));
        let app = Self(Arc::new(AppState {
            settings,
            runtime,
            client: client.awaiting(first_group.boxed().shared()),
            participant: watch::Sender::new(None),
            awaited,
            lifecycle: Lifecycle::default(),
            work: WorkList::default(),
            work_states: Arc::default(),
            tasks: Mutex::new(Some(WorkTasks::default())),
            locked_work: watch::Sender::new(false),
            watchdog: Arc::default(),
            elections: Mutex::default(),
            shards: Mutex::default(),
            configs: Arc::new(OpenConfigs { read_saved, ..OpenConfigs::default() }),
            first_group: OnceLock::new(),
            session: Mutex::default(),
            opening: LoggedCondition::new(Duration::from_secs(30)).into(),
        }));
        let waiting = app.clone();
        let task = client.spawn(async move {
            let ready = waiting.ready().await;
            waiting.0.configs.first_served.get_or_init(Instant::now);
            _ = served.send(ready);
        });
        app.0.first_group.get_or_init(|| task);
        app
    }

    /// Returns the client for reads, writes and watches. Its requests wait for the group until
    /// their timeout, which is ten seconds by default.
    ///
    /// During the start, until the process is [ready](Self::ready) for the first time, a request
    /// waits without a time limit unless you give it a timeout of its own. If the service stops
    /// first, the request fails with [`Closed`](Reason::Closed).
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.0.client
    }

    /// Returns the session that all tasks of this process share, and first opens a new one if it is
    /// lost. That waits for the group without a time limit. Call this for each use of a recipe,
    /// because a session that you keep may be lost meanwhile. Do not close the session: that would
    /// end the locks and the work of all other tasks too.
    ///
    /// # Errors
    ///
    /// [`Closed`](Reason::Closed) if the service stops and cannot open a session, or the error
    /// of the group if it refuses this process permanently.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn session(&self) -> Result<Session> {
        if let Some(session) = self.live_session() {
            return Ok(session);
        }
        select_biased! {
            () = self.until_sessions_are_refused().fuse() => Err(stop_error()),
            session = self.open_session().fuse() => session,
        }
    }

    fn until_sessions_are_refused(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.stopping().await;
            let has_failed = self.0.lifecycle.failure.get().is_some();
            let is_over = has_failed || self.0.lifecycle.has_reached(Stage::Closing);
            let drains = self.0.settings.entry.drains_after_stop && !is_over;
            if drains || self.is_served() {
                self.client().sleep(LAST_SESSION_TIME).await;
            }
        })
    }

    fn is_served(&self) -> bool {
        let Some(health) = self.look(Participant::health) else { return false };
        health.is_none_or(|health| health.is_ready)
    }

    pub(super) fn live_session(&self) -> Option<Session> {
        self.0.session.lock().ignore_poison().clone().filter(Session::is_alive)
    }

    pub(super) fn take_session(&self) -> Option<Session> {
        self.0.session.lock().ignore_poison().take()
    }

    fn open_session(&self) -> BoxFuture<'_, Result<Session>> {
        Box::pin(async move {
            let mut waiting = self.0.opening.lock().await;
            if let Some(session) = self.live_session() {
                return Ok(session);
            }
            if let Some(lost) = self.take_session() {
                revoke_lost(&lost);
            }
            let client = self.when_started(Participant::client).await;
            let mut time_to_live = self.0.settings.time_to_live;
            let mut pauses = Backoff::outage();
            loop {
                let error = match client.session(time_to_live).await {
                    Ok(session) => {
                        waiting.ends();
                        return Ok(self.0.session.lock().ignore_poison().insert(session).clone());
                    }
                    Err(error) => error,
                };
                match error.reason() {
                    Reason::TtlTooSmall { floor, .. } if *floor > time_to_live => {
                        tracing::info!(
                            ?floor,
                            "the time to live is raised to the minimum of the group"
                        );
                        time_to_live = *floor;
                    }
                    _ if !error.is_retryable_after_recovery() => return Err(error),
                    _ => client.sleep(pauses.next()).await,
                }
                if waiting.holds().is_some() {
                    tracing::warn!(%error, "locks and work wait, because no session can be opened");
                }
            }
        })
    }

    /// Opens a shared configuration: a value that every process reads locally, and that any process
    /// can change. This is [`Client::config_with`] with
    /// [`open_in_outage`](ConfigBuilder::open_in_outage). If the service stops first, opening fails
    /// with [`Closed`](Reason::Closed).
    ///
    /// - While no group runs, the configuration opens from the state that is saved in the anchor.
    ///   Supervised work still waits until the group has confirmed the value.
    /// - If the stored value is invalid and there is no last known good value, a process that is
    ///   still starting does no work and does not become ready. After the start, and inside of
    ///   supervised work, only this call fails, with [`ValueRefused`](Reason::ValueRefused).
    ///   [`allow_fallback`](ConfigBuilder::allow_fallback) prevents both.
    /// - [`Admin::config_uses`](crate::admin::Admin::config_uses) shows which value the process uses.
    pub fn config<T>(&self, key: impl AsRef<str>, default: T) -> ConfigBuilder<T>
    where
        T: Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        let builder = self.client().config_with(key, default).open_in_outage();
        let stopped = self.stopping().map(|()| stop_error());
        builder.of_service(Arc::clone(&self.0.configs)).unless(stopped.boxed())
    }
}

/// # Stopping
impl App {
    /// Begins a graceful stop of the service, and returns at once. In a service that was started
    /// with [`start`](super::AppBuilder::start), this ends only the supervised work, and locks stay
    /// usable until [`shutdown`](Self::shutdown). A replica gives up its vote as soon as other
    /// replicas can take it.
    pub fn stop(&self) {
        if self.0.lifecycle.advance(Stage::Stopping) {
            tracing::info!("stopping");
        }
    }

    /// Completes when the service has begun to stop. The future borrows nothing, so a server can
    /// take it for its graceful shutdown.
    pub fn stopping(&self) -> impl Future<Output = ()> + Send + use<> {
        self.0.lifecycle.reached(Stage::Stopping)
    }

    /// Whether the service has begun to stop.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.lifecycle.has_reached(Stage::Stopping)
    }

    /// Shuts the service down: [stops](Self::stop) the work, ends the sessions, and hands the vote
    /// of a replica over. Call it after the service has drained its requests. Repeated calls return
    /// the same result.
    ///
    /// The call waits for all supervised work, so such work has to call `stop` instead, or it would
    /// wait for itself. If you have a leadership from [`campaign`](Self::campaign), drop it first.
    ///
    /// # Errors
    ///
    /// As for [`run`](super::AppBuilder::run).
    ///
    /// # Cancel safety
    ///
    /// After the first poll, the shutdown goes on also if the future is dropped.
    pub async fn shutdown(&self) -> Result<()> {
        self.stop();
        self.0.lifecycle.advance(Stage::Closing);
        self.0.lifecycle.reached(Stage::Ended).await;
        self.0.lifecycle.outcome()
    }
}

/// # Probes and status
impl App {
    /// Waits until the group serves this process. The call has no time limit.
    ///
    /// # Errors
    ///
    /// [`Closed`](Reason::Closed) if the service stops first.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn ready(&self) -> Result<()> {
        while !self.is_served() {
            self.unless_stopping(sleep(POLL_PAUSE)).await?;
        }
        Ok(())
    }

    /// Answers a liveness probe: `Ok` unless the process should be restarted. Never waits.
    ///
    /// # Errors
    ///
    /// The reason why the process should be restarted: its member has failed, an error has stopped
    /// a service that was started with `start`, or the application is *frozen*. It is frozen if the
    /// closure of `run`, or supervised work, has not been able to run for the [time to
    /// live](super::AppBuilder::time_to_live). An outage of the group does not fail the probe.
    pub fn liveness(&self) -> Result<()> {
        let failed = self.health().filter(|health| !health.is_alive);
        let failure = failed.map(|health| health.to_string());
        let failure = failure.or_else(|| self.outlasted_failure().map(Error::to_string));
        answer(failure.or_else(|| self.0.watchdog.frozen()))
    }

    /// Answers a readiness probe: `Ok` unless a rolling update has to wait for this process. Never
    /// waits.
    ///
    /// # Errors
    ///
    /// The reason why a rolling update has to wait for this process. A replica or a remote client
    /// that has once been served stays ready in an outage, until it stops. A fixed member is ready
    /// while it votes in a group that works. A [configuration](Self::config) can be a reason too,
    /// but only until the process has been ready once.
    pub fn readiness(&self) -> Result<()> {
        answer(self.unreadiness())
    }

    /// The health of this process's replica or member, if it has one now. Never waits.
    #[must_use]
    pub fn health(&self) -> Option<Health> {
        self.look(Participant::health)?
    }

    /// The status of this process's member, if it has one now. Never waits.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        self.look(Participant::status)?
    }

    /// Waits until this process's replica or member has started, and subscribes to its events.
    /// The stream is empty for a remote client, and if the service stops first.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn events(&self) -> GroupEvents {
        let events = self.unless_stopping(self.when_started(Participant::events)).await;
        events.unwrap_or_else(|_| GroupEvents::empty())
    }

    /// The [address](super::AppBuilder::address) that other processes see as the owner of this
    /// process's locks and work. If none was set, it is empty while a fixed member or a remote
    /// client is still starting.
    #[must_use]
    pub fn address(&self) -> &str {
        self.0.settings.address.get().map_or("", String::as_str)
    }

    /// Spawns a task for which the stop of the service waits. Does nothing after that stop.
    pub(super) fn spawn_work(&self, kind: WorkKind, task: BoxFuture<'static, ()>) {
        if let Some(tasks) = &mut *self.0.tasks.lock().ignore_poison() {
            let tasks = tasks.of(kind);
            while tasks.try_join_next().is_some() {}
            tasks.spawn_boxed(task, Some(&self.0.runtime));
        }
    }

    /// Stops the service, so that `shutdown` returns `error`.
    pub(super) fn fail(&self, error: Error) {
        self.0.lifecycle.failure.get_or_init(|| error);
        self.stop();
    }

    /// The error that has stopped the service, if the process goes on without it.
    pub(super) fn outlasted_failure(&self) -> Option<&Error> {
        if self.0.settings.entry.outlasts_failure { self.0.lifecycle.failure.get() } else { None }
    }

    pub(super) async fn unless_stopping<F: Future>(&self, wait: F) -> Result<F::Output> {
        select_biased! {
            () = self.stopping().fuse() => Err(stop_error()),
            output = wait.fuse() => Ok(output),
        }
    }

    pub(super) fn look<T>(&self, read: ReadParticipant<T>) -> Option<T> {
        self.0.participant.borrow().as_deref().map(read)
    }

    async fn when_started<T>(&self, read: ReadParticipant<T>) -> T {
        let mut participant = self.0.participant.subscribe();
        loop {
            if let Some(value) = self.look(read) {
                return value;
            }
            // Cannot fail: `self` holds the sender.
            _ = participant.changed().await;
        }
    }
}

pub(super) fn stop_error() -> Error {
    Error::new(Reason::Closed).worded(STOPPING.to_owned()).because(ServiceStops)
}

fn answer(failure: Option<String>) -> Result<()> {
    let Some(text) = failure else { return Ok(()) };
    Err(Error::new(Reason::Unreachable { detail: text.clone() }).worded(text))
}

impl fmt::Debug for App {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("App").field("settings", &self.0.settings).finish_non_exhaustive()
    }
}
