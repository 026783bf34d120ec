//! One running process of a test group: a runtime with a paused clock, a node or a remote client, and the test's tasks.
//!
//! Invariant: all code of the process, including its destructors, runs with its runtime and its network entered.

use crate::app::{App, AppBuilder};
use crate::client::Client;
use crate::error::{Error, Fault, Result};
use crate::node::Node;
use crate::util::poison::IgnorePoison;
use crate::util::world::network::{self, World};
use futures::FutureExt;
use futures::future::LocalBoxFuture;
use std::any::Any;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::Instant;

/// The result of a task that a test runs in a process.
pub(super) type TaskResult = Result<(), Box<dyn std::error::Error>>;
/// Starts a task of the test in the process with this index.
pub(super) type TaskStarter =
    Box<dyn Fn(usize, Client) -> LocalBoxFuture<'static, TaskResult> + Send>;
/// Runs the service of the process with this index. The mutex only makes the closure `Sync`.
pub(super) type ServiceStarter =
    Arc<Mutex<dyn Fn(usize, AppBuilder) -> LocalBoxFuture<'static, Result<()>> + Send>>;
/// How a service takes part in the group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServiceRole {
    Replica,
    FixedMember,
    RemoteClient,
}
/// The payload of a panic that has to fail the test.
pub(super) type TestFailure = Box<dyn Any + Send>;

/// What another thread needs to run code as a part of a process.
#[derive(Clone, Debug)]
pub(super) struct ProcessEntry {
    pub(super) client: Client,
    runtime: Handle,
    world: Arc<dyn World>,
}

impl ProcessEntry {
    pub(super) fn enter<T>(&self, run: impl FnOnce() -> T) -> T {
        let _entered = (self.runtime.enter(), network::enter(Some(Arc::clone(&self.world))));
        run()
    }

    /// Whether both are of one process, without a restart in between.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.world, &other.world)
    }
}

/// How a start or a shutdown has ended.
#[expect(clippy::large_enum_variant, reason = "a process has at most one at a time")]
enum Transition {
    Started(Result<(Client, Option<Node>)>),
    ShutDown(Result<()>),
}

pub(super) struct TestProcess {
    index: usize,
    world: Arc<dyn World>,
    /// `None` only in the destructor.
    parts: Option<(LocalSet, Runtime)>,
    transition: JoinSet<Transition>,
    tasks: JoinSet<TaskResult>,
    service: JoinSet<Result<()>>,
    pub(super) app: Arc<OnceLock<App>>,
    pub(super) node: Option<Node>,
    client: Option<Client>,
    /// The result of the latest start or shutdown, or `None` while it lasts.
    pub(super) outcome: Option<Result<()>>,
    pub(super) is_paused: bool,
}

impl TestProcess {
    /// Creates a process that first runs `start`.
    pub(super) fn new(
        index: usize,
        world: Arc<dyn World>,
        now: Instant,
        start: impl Future<Output = Result<(Client, Option<Node>)>> + 'static,
    ) -> Result<Self> {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build();
        let cannot =
            |error| Error::from(Fault::disk("cannot start a process of the test group", error));
        let (local, mut transition) = (LocalSet::new(), JoinSet::new());
        transition.spawn_local_on(start.map(Transition::Started), &local);
        let mut process = Self {
            index,
            world,
            parts: Some((local, runtime.map_err(cannot)?)),
            transition,
            tasks: JoinSet::new(),
            service: JoinSet::new(),
            app: Arc::default(),
            node: None,
            client: None,
            outcome: None,
            is_paused: true,
        };
        process.set_paused(false, now);
        Ok(process)
    }

    /// Pauses the process, or moves its clock to `now` and lets it continue.
    pub(super) fn set_paused(&mut self, is_paused: bool, now: Instant) {
        if std::mem::replace(&mut self.is_paused, is_paused) && !is_paused {
            let _runtime = self.parts().1.enter();
            // The first poll moves the clock, and runs no task. No task may see the time at which it was paused.
            tokio::time::advance(now.saturating_duration_since(Instant::now())).now_or_never();
        }
    }

    fn parts(&self) -> &(LocalSet, Runtime) {
        self.parts.as_ref().expect("only the destructor takes the parts")
    }

    /// `None` before the process has started, and after its shutdown has begun.
    pub(super) fn entry(&self) -> Option<ProcessEntry> {
        let (runtime, world) = (self.parts().1.handle().clone(), Arc::clone(&self.world));
        Some(ProcessEntry { client: self.client.clone()?, runtime, world })
    }

    /// Starts a task, unless the process is still starting. [`Self::run`] then starts it.
    pub(super) fn spawn(&mut self, start: &TaskStarter) {
        if let (Some(client), Some((local, _))) = (&self.client, &self.parts) {
            self.tasks.spawn_local_on(start(self.index, client.clone()), local);
        }
    }

    pub(super) fn run_service(&mut self, service: &ServiceStarter, builder: AppBuilder) {
        let Some((local, _)) = &self.parts else { return };
        self.app = Arc::clone(&builder.opened);
        self.service.spawn_local_on(service.lock().ignore_poison()(self.index, builder), local);
    }

    pub(super) fn has_service(&self) -> bool {
        !self.service.is_empty()
    }

    /// Drops the test's tasks, and then ends the node or the client in order.
    pub(super) fn begin_shutdown(&mut self) {
        let (Some(client), Some((local, _))) = (self.client.take(), &self.parts) else { return };
        let (mut tasks, node) = (std::mem::take(&mut self.tasks), self.node.take());
        let app = self.app.get().cloned();
        let shutdown = async move {
            tasks.shutdown().await;
            if let Some(app) = app {
                // The end of the service sets the outcome.
                app.stop();
                return std::future::pending().await;
            }
            let Some(node) = node else {
                // As at the return of `main`, an unreachable group does not keep the process from ending.
                drop(client.clear_up().await);
                return Ok(());
            };
            node.shutdown().await
        };
        self.outcome = None;
        self.transition.spawn_local_on(shutdown.map(Transition::ShutDown), local);
    }

    /// Runs the process until `end`. If it has just started, starts `tasks` in it.
    pub(super) fn run(&mut self, end: Instant, tasks: &[TaskStarter]) -> Result<(), TestFailure> {
        if self.is_paused {
            return Ok(());
        }
        let _world = network::enter(Some(Arc::clone(&self.world)));
        let (local, runtime) = self.parts();
        local.block_on(runtime, async { tokio::time::sleep_until(end).await });
        match self.transition.try_join_next().transpose().map_err(failure)? {
            Some(Transition::Started(Ok((client, node)))) => {
                (self.client, self.node, self.outcome) = (Some(client), node, Some(Ok(())));
                tasks.iter().for_each(|task| self.spawn(task));
            }
            Some(Transition::Started(Err(error))) => self.outcome = Some(Err(error)),
            Some(Transition::ShutDown(result)) => self.outcome = Some(result),
            None => {}
        }
        if let Some(result) = self.service.try_join_next().transpose().map_err(failure)? {
            self.client = None;
            // A start or a shutdown reports the result. No call waits for it at other times.
            if let (Some(_), Err(error)) = (self.outcome.replace(result.clone()), result) {
                return Err(Box::new(format!(
                    "the service of process {} has failed: {error}",
                    self.index
                )));
            }
        }
        while let Some(ended) = self.tasks.try_join_next() {
            if let Err(error) = ended.map_err(failure)? {
                return Err(Box::new(format!(
                    "a task of process {} has failed: {error}",
                    self.index
                )));
            }
        }
        Ok(())
    }
}

/// The start of a service. It never completes if the service stops first.
pub(super) async fn until_open(
    app: Arc<OnceLock<App>>,
    waits_until_ready: bool,
) -> Result<(Client, Option<Node>)> {
    loop {
        let is_ready =
            |app: &App| app.readiness().is_ok() && app.health().is_none_or(|it| it.is_ready);
        if let Some(app) =
            app.get().filter(|it| !it.is_stopping() && (!waits_until_ready || is_ready(it)))
        {
            return Ok((app.client().clone(), None));
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn failure(error: tokio::task::JoinError) -> TestFailure {
    error.try_into_panic().unwrap_or_else(|error| Box::new(error.to_string()))
}

impl Drop for TestProcess {
    /// Kills the process. Destructors run, but no task is polled again, so nothing more is sent.
    fn drop(&mut self) {
        let Some((local, runtime)) = self.parts.take() else { return };
        let _world = network::enter(Some(Arc::clone(&self.world)));
        {
            let _runtime = runtime.enter();
            let tasks = (std::mem::take(&mut self.tasks), std::mem::take(&mut self.transition));
            let service = (std::mem::take(&mut self.service), std::mem::take(&mut self.app));
            drop((tasks, service, local, self.client.take(), self.node.take()));
        }
        // Do not wait for blocking work of the test's tasks, which may never end.
        runtime.shutdown_background();
    }
}
