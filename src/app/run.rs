//! Starts a service, and ends it in the same order on every path.
//!
//! ```text
//! `stop`, a signal, or a failed member ─▶ offers the vote to other replicas
//!     ─▶ asks the work to stop ─▶ drops it after `stop_within`
//! `shutdown` ─▶ the same ─▶ ends the sessions ─▶ leaves the group ─▶ returns the first error
//! ```
//!
//! These steps run [on their own thread](super::own_thread), and `run` is `start`, the application
//! and `shutdown`. But after `start` a task owns the steps, and the future of `run` owns them
//! itself, so that dropping it ends them. [`EntryPoint`] lists the other differences.

use super::builder::{AppBuilder, AppStart};
use super::handle::{App, ServiceStops, stop_error};
use super::lifecycle::{EntryPoint, RUN, START, Stage};
#[cfg(feature = "node")]
use super::member;
use super::own_thread::on_own_thread;
use super::participant::{AnyParticipant, RELEASE_TIME, connect};
use super::signals::{StopSignals, outlast_blocked_work};
use super::stop::ABORT_TIME;
use crate::client::Task;
use crate::client::relay::Relay;
use crate::error::{DefaultsTo, Error, Reason, Result, Work, WorkError, causes, with_causes};
use crate::logging::Awaited;
use crate::node::{NodeOptions, StartMode};
use crate::util::erased::Tasks;
use crate::util::poison::IgnorePoison;
use crate::wire::check_runtime;
use futures::future::{BoxFuture, join, select_all, try_join};
use futures::{FutureExt, TryFutureExt, select_biased};
use std::future::{pending, ready};
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::timeout;

/// An application that returns this soon after it has spawned work has probably forgotten to wait.
const EARLY_RETURN: Duration = Duration::from_millis(100);

/// Runs a service to its end. Dropping it ends the service at once.
type Life = BoxFuture<'static, Result<()>>;

/// Owns all parts of a running service, so that they end although clones of the handle remain.
struct RunningApp {
    app: App,
    /// The result of the start of a fixed member or a remote client, until it has arrived.
    starting: Option<oneshot::Receiver<Result<AnyParticipant>>>,
    /// The application's client, if it is needed before the participant has started.
    relay: Option<Relay>,
    background: Vec<Task>,
    _dir: Option<Box<dyn Send>>,
}

impl AppBuilder {
    /// Starts this process in its group, for a service that keeps its own `main`. Does not wait for
    /// the group. [An existing service](crate::_docs::existing) has an example.
    ///
    /// The service runs on the current runtime until [`App::shutdown`], also if all handles are
    /// dropped. A replica looks for its group without a time limit. After any other failure that
    /// would end [`run`](Self::run), the work stops, [`App::stopping`] completes, both probes fail,
    /// and `shutdown` returns the error.
    ///
    /// # Errors
    ///
    /// Why a replica or a solo process cannot start, such as a directory or a port that is in use.
    /// A fixed member and a remote client start in the background.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops the [`Replica`](crate::Replica) or the [`Node`](crate::Node).
    pub async fn start(self) -> Result<App> {
        let (app, life) = RunningApp::open(self, START).await?;
        let watchdog = Arc::clone(&app.0.watchdog);
        let mut task = Tasks::default();
        task.spawn(async move {
            _ = watchdog.watch("the runtime".to_owned(), life).await;
        });
        task.detach_all();
        Ok(app)
    }

    /// Starts this process in its group, and runs `main` without waiting for the group.
    ///
    /// The service stops when `main` returns or panics, when it is [asked to](App::stop), or when
    /// its member fails. `main` and the supervised work then have
    /// [some time](Self::stop_within) to return. After that the sessions end, and a replica hands
    /// its vote over. `main` may fail with [any error that is `Send`](Work). For other errors,
    /// an exit code, or a drain without a time limit, use [`start`](Self::start).
    ///
    /// # Errors
    ///
    /// The first of these:
    ///
    /// - The error of `main`, unless it only says that the service stops.
    /// - Why the process cannot start, or why its member has failed. That includes a replica that
    ///   has found no group within its [patience](crate::NodeBuilder::patience), unless it has
    ///   passed a [readiness probe](App::readiness).
    /// - Why work that `main` has spawned at its start can never run, such as a wrong number of
    ///   shards. Later work, and work whose name is too long, fails alone.
    /// - The error of [`Replica::shutdown`](crate::Replica::shutdown).
    ///
    /// # Panics
    ///
    /// If `main` has panicked, after the service has stopped.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future drops all work at once, and then the [`Replica`](crate::Replica) or
    /// the [`Node`](crate::Node). Prefer [`stop_on`](Self::stop_on).
    pub fn run<E: Into<WorkError>>(
        self,
        main: impl AsyncFnOnce(App) -> Result<(), E>,
    ) -> Work<impl Future<Output = Result<()>> + DefaultsTo<WorkError>, E> {
        Work::new(async move {
            let (app, life) = RunningApp::open(self, RUN).await?;
            let main = Box::pin(async { main(app.clone()).await.map_err(Error::of_work) });
            let main = app.0.watchdog.watch("the application".to_owned(), main);
            let application = async {
                let ended = select_biased! {
                    ended = AssertUnwindSafe(main).catch_unwind().fuse() => ended,
                    () = overdue(&app).fuse() => Ok(Ok(())),
                };
                let ended = ended.map(|result| note_result(&app, result));
                let outcome = app.shutdown().await;
                Ok(ended.map(|()| outcome))
            };
            let ((), ended) = try_join(life, application).await?;
            ended.unwrap_or_else(|panic| resume_unwind(panic))
        })
    }
}

fn overdue(app: &App) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let limit = app.0.settings.stop_within();
        let mut is_overdue = app.0.lifecycle.is_overdue.subscribe();
        app.stopping().await;
        // This timer stands still if work blocks the runtime. The steps of the stop have their own.
        _ = timeout(limit, is_overdue.wait_for(|is_overdue| *is_overdue)).await;
        tracing::warn!(
            ?limit,
            "the application is dropped: let it return after `App::stopping`, or raise QUORATE_STOP_WITHIN"
        );
    })
}

fn note_result(app: &App, result: Result<()>) {
    let work = app.0.work.added_within(EARLY_RETURN);
    if result.is_ok() && !app.is_stopping() && !work.is_empty() {
        tracing::warn!(
            ?work,
            "the application has returned, which ends its work: await `App::stopping` first"
        );
    }
    if let Err(error) = result
        && !causes(&error).any(|cause| cause.is::<ServiceStops>())
    {
        // The caller gets the error only after the hand-over, which can take many seconds.
        tracing::error!(error = with_causes(&error), "the application has failed");
        app.fail(error);
    }
}

fn warn_if_unspecified(address: &str) {
    let socket = address.rsplit("//").next().unwrap_or(address).parse::<SocketAddr>();
    if socket.is_ok_and(|socket| socket.ip().is_unspecified()) {
        tracing::warn!(address, "other processes cannot use this `address`: give the host's own");
    }
}

/// A fixed member and a remote client can wait for other processes, and tell `awaited` so.
#[cfg_attr(not(feature = "node"), expect(unused_variables, clippy::needless_pass_by_value))]
fn start_participant(
    start: AppStart,
    options: NodeOptions,
    awaited: &Awaited,
) -> BoxFuture<'_, Result<AnyParticipant>> {
    Box::pin(async move {
        match start {
            AppStart::Mode(StartMode::Remote(builder)) => connect(&builder, awaited).await,
            #[cfg(feature = "node")]
            AppStart::Mode(StartMode::Solo(default_directory)) => {
                if let Some(dir) = default_directory {
                    dir.claim().await?;
                }
                options.start().await.map(member::of_node)
            }
            #[cfg(feature = "node")]
            AppStart::Mode(StartMode::Member) => member::start(&options, awaited).await,
            #[cfg(feature = "node")]
            AppStart::Mode(StartMode::Replica) => {
                options.open_replica().await.map(member::of_replica)
            }
            #[cfg(feature = "testing")]
            AppStart::TestReplica(open) => open.await.map(member::of_replica),
        }
    })
}

/// Starts a fixed member or a remote client, unless the service no longer needs it.
async fn start_until_end(
    app: App,
    start: AppStart,
    options: NodeOptions,
    started: oneshot::Sender<Result<AnyParticipant>>,
) {
    let drains = app.0.settings.entry.drains_after_stop;
    let end = app.0.lifecycle.reached(if drains { Stage::Closing } else { Stage::Stopping });
    let result = select_biased! {
        () = end.fuse() => return,
        result = start_participant(start, options, &app.0.awaited).fuse() => result,
    };
    _ = started.send(result);
}

async fn stop_at_first(app: App, stops: Vec<BoxFuture<'static, ()>>) {
    select_all(stops.into_iter().chain([app.stopping().boxed()])).await;
    app.stop();
}

impl RunningApp {
    /// Also returns the life of the service, which fails if the operator cuts the shutdown short.
    fn open(builder: AppBuilder, entry: EntryPoint) -> BoxFuture<'static, Result<(App, Life)>> {
        Box::pin(async move {
            let AppBuilder {
                start, options, settings, handles_signals, stops, opened, dir, ..
            } = builder.settled(entry);
            let detail = "a service needs a tokio runtime".to_owned();
            let runtime = Handle::try_current().map_err(|_| Reason::BadOption { detail })?;
            check_runtime()?;
            let handles_signals = handles_signals && !crate::util::world::is_simulated();
            let signals = handles_signals.then(StopSignals::listen).transpose()?;
            if let Some(address) = settings.address.get() {
                warn_if_unspecified(address);
            }
            let assemble = |app, starting, relay| Self {
                app,
                starting,
                relay,
                background: Vec::new(),
                _dir: dir,
            };
            let mut start_in_background = ready(()).boxed();
            let running = if matches!(&start, AppStart::Mode(mode) if mode.waits_for_others()) {
                let relay = Relay::new(runtime.clone());
                let app = App::new(settings, runtime, &relay.client, None);
                let (started, starting) = oneshot::channel();
                start_in_background = start_until_end(app.clone(), start, options, started).boxed();
                assemble(app, Some(starting), Some(relay))
            } else {
                let participant = start_participant(start, options, &Awaited::default()).await?;
                let app =
                    App::new(settings, runtime, &participant.client(), participant.saved_keys());
                let mut running = assemble(app, None, None);
                running.adopt(participant);
                running
            };
            let app = running.app.clone();
            opened.get_or_init(|| app.clone());
            let ended = app.clone();
            let afterwards = move |owner_gone| match handles_signals {
                true => outlast_blocked_work(ended, owner_gone).boxed(),
                false => ready(()).boxed(),
            };
            let steps = on_own_thread(running.live(signals), afterwards)?;
            // These may need the application's runtime.
            let beside = join(start_in_background, stop_at_first(app.clone(), stops));
            Ok((app, try_join(beside.map(Ok), steps).map_ok(drop).boxed()))
        })
    }

    fn adopt(&mut self, participant: AnyParticipant) {
        let state = &self.app.0;
        state.settings.address.get_or_init(|| participant.name());
        let client = participant.client();
        if let Some(relay) = &self.relay {
            participant.serve(relay);
        }
        let gives_up = state.settings.gives_up_when_frozen;
        let holders = if gives_up { vec![client.clone(), state.client.clone()] } else { vec![] };
        let watchdog = Arc::clone(&state.watchdog).run(state.settings.time_to_live, holders);
        self.background.push(client.spawn(watchdog));
        state.participant.send_replace(Some(participant));
        self.background.push(client.spawn(self.app.clone().log_blocking_configs()));
        self.background.push(client.spawn(self.app.clone().keep_reports()));
    }

    fn live(self, signals: Option<StopSignals>) -> Life {
        let Some(signals) = signals else { return self.run_to_end().map(Ok).boxed() };
        Box::pin(async move {
            select_biased! {
                error = signals.until_repeated(self.app.clone()).fuse() => Err(error),
                () = self.run_to_end().fuse() => Ok(()),
            }
        })
    }

    fn run_to_end(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let app = self.app.clone();
            select_biased! {
                () = app.end_work_at_stop().fuse() => {}
                never = self.supervise().fuse() => never,
            }
            // A start that goes on would still have the directory and the port after `shutdown`.
            if let Some(starting) = self.starting.take()
                && let Ok(Ok(Ok(participant))) = timeout(ABORT_TIME, starting).await
            {
                _ = participant.shutdown().await;
            }
            if let Some(relay) = &self.relay {
                relay.client.sender().runtime().end_sessions(RELEASE_TIME).await;
            }
            let closed = match self.take_participant() {
                Some(participant) => participant.shutdown().await,
                None => Ok(()),
            };
            app.0.lifecycle.closed.get_or_init(|| closed);
        })
    }

    /// Runs the participant, and stops the service if the participant fails.
    async fn supervise(&mut self) -> ! {
        let app = self.app.clone();
        if app.0.settings.entry.drains_after_stop {
            app.fail(self.failed().await);
        } else if let Ok(error) = app.unless_stopping(self.failed()).await {
            app.fail(error);
        }
        // The start has failed or was given up, so no group will answer. A call that went on
        // waiting would keep the application, and the error of the start, back for `stop_within`.
        if let Some(relay) = &self.relay
            && app.0.participant.borrow().is_none()
        {
            relay.refuse(stop_error());
        }
        pending().await
    }

    /// Waits for the start of the participant if necessary, and then for its failure.
    async fn failed(&mut self) -> Error {
        if let Some(starting) = &mut self.starting {
            let started = starting.await;
            self.starting = None;
            match started {
                Ok(Ok(participant)) => self.adopt(participant),
                Ok(Err(error)) => return error,
                // The service ends before the start does.
                Err(_) => {}
            }
        }
        let participant = self.app.0.participant.borrow().clone();
        let Some(participant) = participant else { return pending().await };
        participant.failed(self.app.0.settings.entry.has_patience_limit).await
    }

    fn take_participant(&self) -> Option<AnyParticipant> {
        let state = &self.app.0;
        drop(self.app.take_session());
        state.elections.lock().ignore_poison().clear();
        state.shards.lock().ignore_poison().clear();
        state.participant.send_replace(None)
    }
}

impl Drop for RunningApp {
    fn drop(&mut self) {
        self.app.0.lifecycle.advance(Stage::Stopping);
        let tasks = self.app.0.tasks.lock().ignore_poison().take();
        drop(tasks);
        self.app.0.locked_work.send_replace(true);
        drop(self.take_participant());
        self.relay = None;
        self.app.0.lifecycle.advance(Stage::Ended);
    }
}
