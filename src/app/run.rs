//! Runs the application, and ends it in the same order on every path.
//!
//! ```text
//! a return, an error, a panic, a signal, `stop`, or a failed member
//!   ─▶ asks the application and the work to stop ─▶ waits up to `stop_within`, and drops them
//!   ─▶ ends the sessions ─▶ hands the vote over ─▶ returns the first error, or resumes the panic
//! ```

use super::builder::AppBuilder;
use super::handle::{App, ServiceStops};
use super::participant::{Participant, RELEASE_TIME};
use crate::client::Task;
use crate::erased::boxed;
use crate::error::{AnyError, DefaultsTo, Error, Reason, Result, Work, causes, with_causes};
use crate::logging::Awaited;
use crate::node::{RelayClient, StartMode};
use crate::poison::IgnorePoison;
use crate::recipes::process_name;
use crate::wire::check_runtime;
use futures::future::{BoxFuture, join, select_all};
use futures::{FutureExt, select_biased};
use std::future::{pending, ready};
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};

/// How long the end waits for an aborted task. A task that blocks its thread cannot be dropped.
const ABORT_TIME: Duration = Duration::from_millis(500);

/// Owns all parts of a running service, so that they end although clones of the handle remain.
struct RunningApp {
    app: App,
    stops: Vec<BoxFuture<'static, ()>>,
    /// Set until the start of a fixed member or a remote client begins.
    unstarted: Option<StartMode>,
    /// The application's client, if it is needed before the participant has started.
    relay: Option<RelayClient>,
    background: Vec<Task>,
}

impl AppBuilder {
    /// Starts this process in its group, and runs `main` without waiting for the group.
    ///
    /// The service stops when `main` returns or panics, when it is [asked to](App::stop), or when
    /// its member fails. `main` and the supervised work then have
    /// [some time](Self::stop_within) to return. After that the sessions end, and a replica hands
    /// its vote over. `main` may fail with [any error](Work).
    ///
    /// # Errors
    ///
    /// The first of these:
    ///
    /// - The error of `main`, unless it only says that the service stops.
    /// - Why the process cannot start, or why its member has failed. That includes a replica that
    ///   has found no group within its [patience](crate::NodeBuilder::patience), unless it has
    ///   passed a [readiness probe](App::readiness).
    /// - Why supervised work can never run, such as a wrong number of shards.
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
    pub fn run<E: Into<AnyError>>(
        self,
        main: impl AsyncFnOnce(App) -> Result<(), E>,
    ) -> Work<impl Future<Output = Result<()>> + DefaultsTo<AnyError>, E> {
        Work::new(async move {
            let mut running = RunningApp::open(self).await?;
            let app = running.app.clone();
            let main = Box::pin(async { main(app.clone()).await.map_err(Error::of_work) });
            let main = app.0.watchdog.watch("the application".to_owned(), main);
            let application = async {
                let ended = select_biased! {
                    ended = AssertUnwindSafe(main).catch_unwind().fuse() => ended,
                    () = overdue(&app).fuse() => Ok(Ok(())),
                };
                let panic = ended.map(|result| note_result(&app, result)).err();
                app.stop();
                panic
            };
            let (panic, ()) = join(application, running.serve()).await;
            let result = running.close().await;
            panic.map_or(result, |panic| resume_unwind(panic))
        })
    }
}

#[boxed]
async fn overdue(app: &App) {
    let limit = app.0.settings.stop_within;
    app.stopping().await;
    sleep(limit).await;
    tracing::warn!(?limit, "the application is dropped: let it return after `App::stopping`");
}

fn note_result(app: &App, result: Result<()>) {
    if let Err(error) = result
        && !causes(&error).any(|it| it.is::<ServiceStops>())
    {
        // The caller gets the error only after the hand-over, which can take many seconds.
        tracing::error!(error = with_causes(&error), "the application has failed");
        app.fail(error);
    }
}

impl RunningApp {
    #[boxed]
    async fn open(builder: AppBuilder) -> Result<Self> {
        let AppBuilder { mode, settings, handles_signals, mut stops, opened } = builder;
        let cannot = |what: &str| Error::new(Reason::BadOption { detail: what.to_owned() });
        let runtime =
            Handle::try_current().map_err(|_| cannot("a service needs a tokio runtime"))?;
        check_runtime()?;
        if handles_signals && !crate::world::is_simulated() {
            for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
                let mut signals =
                    signal(kind).map_err(|it| cannot("cannot handle signals").because(it))?;
                stops.push(Box::pin(async move { _ = signals.recv().await }));
            }
        }
        let running = if matches!(mode, StartMode::Member(_) | StartMode::Remote(_)) {
            let relay = RelayClient::new(runtime.clone());
            let app = App::new(settings, runtime, relay.client.clone(), None);
            Self { app, stops, unstarted: Some(mode), relay: Some(relay), background: Vec::new() }
        } else {
            let participant = Participant::start(mode, &Awaited::default()).await?;
            let app = App::new(settings, runtime, participant.client(), participant.saved_keys());
            let mut running =
                Self { app, stops, unstarted: None, relay: None, background: Vec::new() };
            running.adopt(participant);
            running
        };
        opened.get_or_init(|| running.app.clone());
        Ok(running)
    }

    fn adopt(&mut self, participant: Participant) {
        let state = &self.app.0;
        state.settings.address.get_or_init(|| match &participant {
            Participant::Node(node, _) => format!("member-{}", node.id()),
            _ => String::from_utf8_lossy(&process_name()).into_owned(),
        });
        let client = participant.client();
        self.relay.iter().for_each(|relay| relay.pass_to(&client, participant.group()));
        let holders = match state.settings.gives_up_when_frozen {
            true => vec![client.clone(), state.client.clone()],
            false => Vec::new(),
        };
        let watchdog = Arc::clone(&state.watchdog).run(state.settings.time_to_live, holders);
        self.background.push(client.spawn(watchdog));
        state.participant.send_replace(Some(Arc::new(participant)));
        self.background.push(client.spawn(self.app.clone().log_blocking_configs()));
        self.background.push(client.spawn(self.app.clone().report_configs()));
    }

    /// Returns when the service stops and its supervised work has ended.
    #[boxed]
    async fn serve(&mut self) {
        let app = self.app.clone();
        let stops = std::mem::take(&mut self.stops).into_iter().chain([app.stopping().boxed()]);
        select_biased! {
            _ = select_all(stops).fuse() => app.stop(),
            error = self.failed().fuse() => app.fail(error),
        }
        self.save_in_background();
        let mut tasks = app.0.tasks.lock().ignore_poison().take().unwrap_or_default();
        let limit = app.0.settings.stop_within;
        if timeout(limit, async { while tasks.join_next().await.is_some() {} }).await.is_err() {
            tracing::warn!(
                ?limit,
                "supervised work is dropped, because it has not stopped in time"
            );
            _ = timeout(ABORT_TIME, tasks.shutdown()).await;
        }
    }

    /// A supervisor may kill the process before its work has stopped, and a busy group saves late.
    fn save_in_background(&mut self) {
        if let Some(Participant::Replica(replica)) = self.app.0.participant.borrow().as_deref() {
            let client = replica.client();
            let save = async move { _ = client.saving(ready(Result::<()>::Ok(()))).await };
            self.background.push(replica.client().spawn(save));
        }
    }

    /// Starts the participant if necessary, and waits for its failure.
    async fn failed(&mut self) -> Error {
        if let Some(mode) = self.unstarted.take() {
            let awaited = self.app.0.awaited.clone();
            match Participant::start(mode, &awaited).await {
                Ok(participant) => self.adopt(participant),
                Err(error) => return error,
            }
        }
        let Some(participant) = self.app.0.participant.borrow().clone() else {
            return pending().await;
        };
        participant.failed().await
    }

    #[boxed]
    async fn close(self) -> Result<()> {
        if let Some(relay) = &self.relay {
            relay.client.sender().runtime().end_sessions(RELEASE_TIME).await;
        }
        let closed = match self.take_participant().and_then(Arc::into_inner) {
            Some(participant) => participant.shutdown().await,
            None => Ok(()),
        };
        self.app.0.failure.get().cloned().map_or(closed, Err)
    }

    fn take_participant(&self) -> Option<Arc<Participant>> {
        let state = &self.app.0;
        drop(self.app.take_session());
        state.elections.lock().ignore_poison().clear();
        state.shards.lock().ignore_poison().clear();
        state.participant.send_replace(None)
    }
}

impl Drop for RunningApp {
    fn drop(&mut self) {
        self.app.0.is_stopping.send_replace(true);
        let tasks = self.app.0.tasks.lock().ignore_poison().take();
        drop(tasks);
        drop(self.take_participant());
    }
}
