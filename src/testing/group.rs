//! [`Group`] and its builder: the calls of a test, which the driver thread carries out.

use super::anchor::MemoryAnchor;
use super::driver::{BUSY_STEP, Driver, DriverJob, IDLE_STEP, NodeSetup};
use super::network::TestNetwork;
use super::process::{
    ProcessEntry, ServiceRole, ServiceStarter, TaskResult, TestFailure, TestProcess,
};
use super::turns::{GroupTurn, TURNS};
use crate::client::Client;
use crate::error::{Error, Fault, Reason, Result};
use crate::node::NodeBuilder;
use crate::util::poison::IgnorePoison;
use futures::FutureExt;
use futures::channel::oneshot;
use std::fmt;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, mpsc};
use std::task::Poll;
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};
use tracing::subscriber::NoSubscriber;

/// The default of [`GroupBuilder::timeout`].
const TIMEOUT: Duration = Duration::from_secs(120);
/// The time in which the Raft leader notices a skip, and deletes the expired keys.
const SKIP_SETTLES: Duration = Duration::from_millis(700);

/// A builder that sets the options of a test [`Group`], and starts it. Made by [`Group::builder`].
#[must_use = "a builder does nothing until `start` is called"]
pub struct GroupBuilder {
    members: usize,
    setup: NodeSetup,
    pub(super) anchor: Option<MemoryAnchor>,
    pub(super) role: ServiceRole,
    is_real_time: bool,
    timeout: Duration,
}

/// A test cluster of real members and clients, on a simulated network and clock. See the [module](super) for a first
/// test.
///
/// Each member or remote client is a *process*, and has an index. The members come first, from 0. Dropping the group
/// kills all processes, and removes their files.
///
/// # Panics
///
/// A method panics, and so fails the test,
/// - if a task of [`spawn`](Self::spawn) has panicked or returned an error;
/// - if it gets an index that no process has;
/// - if it waits longer than the [timeout](GroupBuilder::timeout), two minutes of simulated time.
///
/// # Cancel safety
///
/// If the future of a method is dropped after its first poll, the group still carries the call out. Only
/// [`on`](Self::on) and [`run_until`](Self::run_until) stop.
pub struct Group {
    /// `None` only in the destructor.
    driver: Option<(mpsc::Sender<DriverJob>, JoinHandle<Option<TestFailure>>)>,
    network: TestNetwork,
    elapsed: Arc<Mutex<Duration>>,
    members: usize,
    processes: Arc<AtomicUsize>,
    timeout: Duration,
    /// Ends after the destructor has closed the group's files.
    _turn: GroupTurn,
}

impl GroupBuilder {
    /// Changes the options of each member, for example to `|node| node.keep_revisions(10)`.
    ///
    /// The group chooses the directories and addresses. Its network does not carry TLS.
    pub fn node(
        mut self,
        setup: impl Fn(NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Self {
        self.setup = Arc::new(setup);
        self
    }

    /// Lets the group's time pass by itself, and no faster than real time.
    ///
    /// Use this if the tasks wait for something outside the group, such as a database. Simulated time would run ahead
    /// of its answers, so that their timeouts expire.
    pub fn real_time(mut self) -> Self {
        self.is_real_time = true;
        self
    }

    /// Sets how much of the group's time a call may wait before it panics. The default is two
    /// minutes.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Starts the members, and returns when all are ready. If the groups of other tests need most
    /// of the files that the program may open, it first waits until one of them ends.
    ///
    /// # Errors
    ///
    /// - [`BadMembers`](Reason::BadMembers) for a group without members.
    /// - The errors of [`NodeBuilder::form`], for example for a bad option, or if the program may open no more files.
    pub async fn start(self) -> Result<Group> {
        self.start_with(None).await
    }

    pub(super) async fn start_with(self, service: Option<ServiceStarter>) -> Result<Group> {
        let Self { members, setup, anchor, role, is_real_time, timeout } = self;
        if anchor.is_some() && (service.is_none() || role != ServiceRole::Replica) {
            let detail = "only replicas have an anchor: call start_service, without fixed_members"
                .to_owned();
            return Err(Reason::BadOption { detail }.into());
        }
        if members == 0 {
            let detail = "a test group needs at least one member".to_owned();
            return Err(Reason::BadMembers { detail }.into());
        }
        let cannot = |what: &'static str| move |error| Error::from(Fault::disk(what, error));
        let limit = crate::lmdb::open_files_limit().unwrap_or(u64::MAX);
        let turn = TURNS.take(members, limit).await;
        let turn = turn.map_err(cannot("cannot start the thread of a test group"))?;
        let dir =
            tempfile::tempdir().map_err(cannot("cannot make the directory of a test group"))?;
        let (network, elapsed) = (TestNetwork::default(), Arc::default());
        let (jobs, queue) = mpsc::channel();
        let shared = (network.clone(), Arc::clone(&elapsed));
        // The processes log to the subscriber of the test's thread, if it has one.
        let log =
            tracing::dispatcher::get_default(|it| (!it.is::<NoSubscriber>()).then(|| it.clone()));
        let serve = move || {
            let _log = log.as_ref().map(tracing::dispatcher::set_default);
            Driver::new((members, setup, is_real_time), dir, shared.0, shared.1).serve(&queue)
        };
        let thread = thread::Builder::new().name("quorate-testing".to_owned()).spawn(serve);
        let driver =
            Some((jobs, thread.map_err(cannot("cannot start the thread of a test group"))?));
        let processes = Arc::new(members.into());
        let group = Group { driver, network, elapsed, members, processes, timeout, _turn: turn };
        let launch = move |driver: &mut Driver| {
            driver.anchor = anchor;
            driver
                .slots
                .iter_mut()
                .for_each(|slot| slot.service = service.clone().map(|it| (role, it)));
            (0..members).try_for_each(|index| driver.launch(index))
        };
        group.ask(launch).await?;
        // One founder that fails would keep the others waiting, so look at all of them at once.
        let started = move |driver: &mut Driver| {
            let outcomes =
                driver.slots.iter().filter_map(|it| it.running.as_ref()?.outcome.clone());
            match outcomes.collect::<Result<Vec<()>>>() {
                Ok(started) => (started.len() == members).then_some(Ok(())),
                Err(error) => Some(Err(error)),
            }
        };
        group.wait("the start of the members", started).await?;
        Ok(group)
    }
}

impl Group {
    /// Starts a group with this many members, and returns when all are ready.
    ///
    /// # Errors
    ///
    /// As for [`GroupBuilder::start`].
    pub async fn start(members: usize) -> Result<Self> {
        Self::builder(members).start().await
    }

    /// Returns a builder for a group with this many members.
    pub fn builder(members: usize) -> GroupBuilder {
        GroupBuilder {
            members,
            setup: Arc::new(|it| it),
            anchor: None,
            role: ServiceRole::Replica,
            is_real_time: false,
            timeout: TIMEOUT,
        }
    }

    /// Starts a process that has a remote client and no member, and returns its index.
    ///
    /// # Errors
    ///
    /// The errors of [`Client::connect`].
    pub async fn add_client(&self) -> Result<usize> {
        self.add_process(None, false).await
    }

    pub(super) async fn add_process(
        &self,
        service: Option<(ServiceRole, ServiceStarter)>,
        skips_wait: bool,
    ) -> Result<usize> {
        let processes = Arc::clone(&self.processes);
        let add = move |driver: &mut Driver| {
            driver.add_slot(service);
            let index = processes.fetch_add(1, Ordering::Relaxed);
            driver.slots[index].skips_wait = skips_wait;
            index
        };
        let index = self.ask(add).await;
        self.restart(index).await.map(|()| index)
    }

    /// The addresses of the members, for a client with options of your own. They exist only for the group's processes,
    /// so connect inside [`on`](Self::on) or a task.
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        Driver::addresses(self.members)
    }

    /// Runs `work` as a part of a process, and moves the time on until it ends.
    ///
    /// `work` may borrow from the test. It may return sessions, guards and the like, for a later call on the same
    /// process. While the process is paused, `work` waits too.
    ///
    /// # Panics
    ///
    /// If the process does not run, or ends before `work`.
    pub async fn on<T>(&self, index: usize, work: impl AsyncFnOnce(Client) -> T) -> T {
        self.check(index);
        let look = move |driver: &mut Driver| {
            let process = driver.slots[index].running.as_ref()?;
            Some((process.entry()?, process.is_paused))
        };
        let Some((entry, mut is_paused)) = self.ask(look).await else {
            panic!("process {index} does not run: restart it first")
        };
        let (client, began) = (entry.client.clone(), self.elapsed());
        let mut work = pin!(async { work(client).await });
        loop {
            let poll = poll_fn(|context| Poll::Ready(entry.enter(|| work.as_mut().poll(context))));
            if !is_paused && let Poll::Ready(output) = poll.await {
                return output;
            }
            self.check_timeout(began, format_args!("the closure on process {index}"));
            let step = move |driver: &mut Driver| {
                driver.step(BUSY_STEP);
                look(driver)
            };
            match self.ask(step).await.filter(|(now, _)| ProcessEntry::is_same(now, &entry)) {
                Some((_, is_paused_now)) => is_paused = is_paused_now,
                None => panic!("process {index} has ended while `on` was running a closure in it"),
            }
        }
    }

    /// Runs `task` as a part of a process: it stops while the process is paused, dies with it, and starts again at each
    /// [`restart`](Self::restart). The same holds for the tasks that it spawns, except that they do not start again.
    ///
    /// If the task panics or returns an error, the test fails. The task need not be `Send`.
    pub async fn spawn(
        &self,
        index: usize,
        task: impl AsyncFnOnce(Client) -> Result<(), Box<dyn std::error::Error>>
        + Clone
        + Send
        + 'static,
    ) {
        self.check(index);
        let start = move |_, client| {
            let task = task.clone();
            async move { task(client).await }.boxed_local()
        };
        self.ask(move |driver| driver.add_task(index, Box::new(start))).await;
    }

    /// Runs `task` like [`spawn`](Self::spawn), in each process that the group has now. `task` gets the index of its
    /// process.
    pub async fn spawn_on_all(
        &self,
        task: impl AsyncFnOnce(usize, Client) -> Result<(), Box<dyn std::error::Error>>
        + Clone
        + Send
        + 'static,
    ) {
        for index in 0..self.processes.load(Ordering::Relaxed) {
            let task = task.clone();
            self.spawn(index, async move |client| -> TaskResult { task(index, client).await })
                .await;
        }
    }

    /// Advances the simulated time.
    pub async fn run_for(&self, time: Duration) {
        self.ask(move |driver| driver.run_until(time, |_| None::<()>)).await;
    }

    /// Jumps ahead in time, for example by days, but only for keys that expire, plain leases and the
    /// wall clocks. Keys whose time is up are gone when this returns.
    ///
    /// Sessions stay, and timers do not notice the jump. It also runs the group for a second or
    /// two, which is all that [`elapsed`](Self::elapsed) counts.
    ///
    /// # Panics
    ///
    /// If the group has no Raft leader.
    pub async fn skip(&self, time: Duration) {
        // A Raft leader answers this only when it measures the leases.
        let count = async |client: Client| client.lease_list().without_keys().await.map(drop);
        if let Err(error) = self.on(self.leader().await, count).await {
            panic!("cannot skip the time: {error}");
        }
        self.run_for(SKIP_SETTLES).await;
        self.network.skip(time);
        let network = self.network.clone();
        let set = move |driver: &mut Driver| {
            let (now, clocks) = (driver.now(), driver.slots.iter().map(|slot| &slot.clock));
            clocks.chain([&driver.clock]).for_each(|clock| clock.set(clock.at(now) + time, now));
            network.note_clocks_set();
        };
        self.ask(set).await;
        self.run_for(SKIP_SETTLES).await;
    }

    /// Advances the simulated time until `is_done` returns true. It is called at least every 10 ms of the group's time.
    pub async fn run_until(&self, mut is_done: impl FnMut() -> bool) {
        let began = self.elapsed();
        while !is_done() {
            self.check_timeout(began, format_args!("the condition of `run_until`"));
            self.ask(|driver| driver.step(IDLE_STEP)).await;
        }
    }

    /// The time that has passed in the group since its start.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        *self.elapsed.lock().ignore_poison()
    }

    /// Sets the wall clocks of all processes, for example to just before the slot of a [job](crate::recipes::job). They
    /// begin at the real time, and move with the group's time. [`Client::system_time`] reads them. Timers and sessions do
    /// not depend on them, but the deadlines of keys do.
    pub async fn set_clocks(&self, time: SystemTime) {
        let network = self.network.clone();
        let set = move |driver: &mut Driver| {
            let clocks = driver.slots.iter().map(|it| &it.clock).chain([&driver.clock]);
            clocks.for_each(|clock| clock.set(time, driver.now()));
            network.note_clocks_set();
        };
        self.ask(set).await;
    }

    /// Sets the wall clock of one process, like [`set_clocks`](Self::set_clocks). Its clock keeps the difference after
    /// a restart. The group's time ignores such a jump, unless a second voter makes it too.
    pub async fn set_clock(&self, index: usize, time: SystemTime) {
        self.check(index);
        self.ask(move |driver| driver.slots[index].clock.set(time, driver.now())).await;
    }

    /// Moves the time on until a member leads the Raft group and reaches a majority, and returns its index. This is not
    /// the leader of one of your elections.
    pub async fn leader(&self) -> usize {
        self.wait("a leader of the Raft group", |driver| driver.leader()).await
    }

    /// Ends a process at once, like `kill -9`. Its connections close, and a member keeps its files.
    ///
    /// The destructors of its tasks run, but they reach no other process. So its sessions stay until they expire.
    pub async fn kill(&self, index: usize) {
        self.check(index);
        self.ask(move |driver| driver.slots[index].running = None).await;
    }

    /// Ends a process in order, as in a deployment: drops its tasks, and calls [`Node::shutdown`](crate::Node::shutdown)
    /// or [`Client::clear_up`]. Moves the time on until the process has ended.
    ///
    /// # Panics
    ///
    /// If the shutdown of the node fails.
    pub async fn shutdown(&self, index: usize) {
        self.resume(index).await;
        self.ask(move |it| it.slots[index].running.as_mut().map(TestProcess::begin_shutdown)).await;
        let ended = self.transition(index, "a shutdown").await;
        self.kill(index).await;
        if let Err(error) = ended {
            panic!("the shutdown of process {index} has failed: {error}");
        }
    }

    /// Starts a process again, with its tasks. If it still runs, it is killed first. Moves the time on until the
    /// process has its client. A member need not have found the others by then.
    ///
    /// # Errors
    ///
    /// The errors of [`NodeBuilder::form`] or [`Client::connect`]. The process then does not run.
    pub async fn restart(&self, index: usize) -> Result<()> {
        self.kill(index).await;
        self.ask(move |driver| driver.launch(index)).await?;
        let started = self.transition(index, "a start").await;
        if started.is_err() {
            self.kill(index).await;
        }
        started
    }

    /// Stops a process, like `SIGSTOP` or a long pause of its machine. Its connections stay open.
    pub async fn pause(&self, index: usize) {
        self.set_paused(index, true).await;
    }

    /// Lets a paused process continue. Its clock jumps to the group's time.
    pub async fn resume(&self, index: usize) {
        self.set_paused(index, false).await;
    }

    /// Cuts a process off from all others, like a firewall that drops its packets. That outlasts a restart.
    pub async fn isolate(&self, index: usize) {
        self.partition(&[index]).await;
    }

    /// Cuts these processes off from all others. They still reach each other.
    pub async fn partition(&self, indexes: &[usize]) {
        indexes.iter().for_each(|index| self.check(*index));
        self.network.partition(indexes);
    }

    /// Ends all partitions. Bytes that were held up arrive, unless their connection was closed meanwhile.
    pub async fn heal(&self) {
        self.network.heal();
    }

    /// Revokes the sessions that the client of a process has opened, as if they had expired. The process notices that
    /// when the time moves on. Clients that a task has connected by itself keep their sessions.
    ///
    /// # Panics
    ///
    /// If the process does not run, or the group has no Raft leader.
    pub async fn lose_sessions(&self, index: usize) {
        self.check(index);
        let look = move |driver: &mut Driver| driver.slots[index].running.as_ref()?.entry();
        let Some(holder) = self.ask(look).await else {
            panic!("process {index} does not run: restart it first")
        };
        let revoke = async |client: Client| {
            for lease in client.lease_list().without_keys().await? {
                if holder.client.sender().runtime().has_opened_session(lease.id) {
                    match client.lease_revoke(lease.id).await {
                        Err(error) if !matches!(error.reason(), Reason::LeaseNotFound { .. }) => {
                            return Err(error);
                        }
                        _ => {}
                    }
                }
            }
            Ok(())
        };
        if let Err(error) = self.on(self.leader().await, revoke).await {
            panic!("cannot revoke the sessions of process {index}: {error}");
        }
    }

    async fn set_paused(&self, index: usize, is_paused: bool) {
        self.check(index);
        let set = move |driver: &mut Driver| {
            let now = driver.now();
            driver.slots[index].running.iter_mut().for_each(|it| it.set_paused(is_paused, now));
        };
        self.ask(set).await;
    }

    /// Moves the time on until the start or the shutdown of a process has ended.
    async fn transition(&self, index: usize, what: &str) -> Result<()> {
        let outcome = move |driver: &mut Driver| match &driver.slots[index].running {
            Some(process) => process.outcome.clone(),
            None => Some(Ok(())),
        };
        self.wait(&format!("{what} of process {index}"), outcome).await
    }

    /// Moves the time on until `check` returns a value.
    async fn wait<T: Send + 'static>(
        &self,
        what: &str,
        check: impl FnMut(&mut Driver) -> Option<T> + Send + 'static,
    ) -> T {
        let timeout = self.timeout;
        let found = self.ask(move |driver| driver.run_until(timeout, check)).await;
        found.unwrap_or_else(|| self.time_out(format_args!("{what}")))
    }

    /// Runs `job` on the driver thread. Continues a panic of the job or of a task on the test's thread.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Driver) -> T + Send + 'static,
    ) -> T {
        let (answer, answered) = oneshot::channel();
        let job = move |driver: &mut Driver| {
            let done = catch_unwind(AssertUnwindSafe(|| job(driver)));
            // If the test has dropped the call, keep the failure for its next one.
            driver.failure =
                answer.send(driver.failure.take().map_or(done, Err)).err().and_then(Result::err);
        };
        if let Some((jobs, _)) = &self.driver {
            drop(jobs.send(Box::new(job)));
        }
        answered
            .await
            .expect("the thread of the test group has ended")
            .unwrap_or_else(|it| fail(it))
    }

    fn check(&self, index: usize) {
        let count = self.processes.load(Ordering::Relaxed);
        assert!(index < count, "there is no process {index}: the group has 0 to {}", count - 1);
    }

    fn check_timeout(&self, began: Duration, what: fmt::Arguments<'_>) {
        if self.elapsed() - began >= self.timeout {
            self.time_out(what);
        }
    }

    fn time_out(&self, what: fmt::Arguments<'_>) -> ! {
        let timeout = self.timeout;
        panic!(
            "the test group has waited {timeout:?} for {what}; GroupBuilder::timeout sets that limit"
        )
    }
}

/// Fails the test. Panics again with a task's message, because `resume_unwind` would not print it.
fn fail(failure: TestFailure) -> ! {
    match failure.downcast::<String>() {
        Ok(message) => panic!("{message}"),
        Err(other) => resume_unwind(other),
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let Some((jobs, thread)) = self.driver.take() else { return };
        drop(jobs);
        let failure = thread.join().unwrap_or_else(Some);
        if let Some(failure) = failure.filter(|_| !thread::panicking()) {
            fail(failure);
        }
    }
}

impl fmt::Debug for Group {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut group = f.debug_struct("Group");
        group
            .field("members", &self.members)
            .field("elapsed", &self.elapsed())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for GroupBuilder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupBuilder").field("members", &self.members).finish_non_exhaustive()
    }
}
