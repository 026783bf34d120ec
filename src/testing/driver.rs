//! The thread that owns the processes of a test group, and moves their clocks forward.
//!
//! ```text
//! a step:  the network delivers ─▶ process 0 runs until the end of the step ─▶ process 1 does ─▶ …
//! ```
//!
//! A runtime with a paused clock runs until all its tasks wait, and then jumps to its next timer. The driver needs a
//! thread of its own, because tokio does not run one runtime inside another.
//!
//! Invariant: between two steps, all processes that are not paused show the same time.

use super::anchor::MemoryAnchor;
use super::clock::WallClock;
use super::network::{TestNetwork, address_of};
use super::process::{
    ServiceRole, ServiceStarter, TaskStarter, TestFailure, TestProcess, until_open,
};
use crate::app::{App, AppBuilder};
use crate::client::Client;
use crate::error::Result;
use crate::node::{Node, NodeBuilder};
use crate::replica::Autopilot;
use crate::util::poison::IgnorePoison;
use std::future::ready;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tempfile::TempDir;
use tokio::time::Instant;

/// The length of a step while messages are under way, and so their usual latency.
pub(super) const BUSY_STEP: Duration = Duration::from_millis(1);
/// The length of a step after one in which nothing was sent. It makes idle time cheap.
pub(super) const IDLE_STEP: Duration = Duration::from_millis(10);
/// How far the group's clock is ahead of the real one. A new runtime's clock begins at the real time, and can only be
/// moved forward to the group's.
const HEAD_START: Duration = Duration::from_secs(24 * 3600);
/// The default would exhaust the address space of a program that runs hundreds of groups.
pub(super) const MAP_BYTES: u64 = 1 << 30;

/// Changes the options of a member.
pub(super) type NodeSetup = Arc<dyn Fn(NodeBuilder) -> NodeBuilder + Send + Sync>;
pub(super) type DriverJob = Box<dyn FnOnce(&mut Driver) + Send>;

/// A place for a process, which stays when the process is killed.
pub(super) struct ProcessSlot {
    pub(super) clock: WallClock,
    pub(super) running: Option<TestProcess>,
    tasks: Vec<TaskStarter>,
    /// Set if the process runs an `App`.
    pub(super) service: Option<(ServiceRole, ServiceStarter)>,
    /// Whether the next start of the service returns before it is ready.
    pub(super) skips_wait: bool,
}

pub(super) struct Driver {
    /// The members come first. Declared before `dir`, so that they end before their files are removed.
    pub(super) slots: Vec<ProcessSlot>,
    members: usize,
    /// The addresses of the running replicas, as a name server would list them.
    peers: Arc<Mutex<Vec<String>>>,
    pub(super) anchor: Option<MemoryAnchor>,
    dir: TempDir,
    setup: NodeSetup,
    network: TestNetwork,
    began: Instant,
    /// The clock of a new process begins at the time of this one.
    pub(super) clock: WallClock,
    elapsed: Arc<Mutex<Duration>>,
    is_real_time: bool,
    /// The first failure of a task that the test has not been told of.
    pub(super) failure: Option<TestFailure>,
}

impl Driver {
    pub(super) fn new(
        (members, setup, is_real_time): (usize, NodeSetup, bool),
        dir: TempDir,
        network: TestNetwork,
        elapsed: Arc<Mutex<Duration>>,
    ) -> Self {
        let began = Instant::now() + HEAD_START;
        let (slots, clock) = (Vec::new(), WallClock::new(crate::util::world::system_time(), began));
        let mut driver = Self {
            slots,
            members,
            peers: Arc::default(),
            anchor: None,
            dir,
            setup,
            network,
            began,
            clock,
            elapsed,
            is_real_time,
            failure: None,
        };
        (0..members).for_each(|_| driver.add_slot(None));
        driver
    }

    pub(super) fn add_slot(&mut self, service: Option<(ServiceRole, ServiceStarter)>) {
        let clock = WallClock::new(self.clock.at(self.now()), self.now());
        self.slots.push(ProcessSlot {
            clock,
            running: None,
            tasks: Vec::new(),
            service,
            skips_wait: false,
        });
    }

    /// Runs jobs until the group is dropped. Returns a failure that no job has reported.
    pub(super) fn serve(mut self, jobs: &Receiver<DriverJob>) -> Option<TestFailure> {
        loop {
            let job = match self.is_real_time {
                true => jobs.recv_timeout(Duration::ZERO),
                false => jobs.recv().map_err(RecvTimeoutError::from),
            };
            match job {
                Ok(job) => job(&mut self),
                Err(RecvTimeoutError::Timeout) => self.step(IDLE_STEP),
                Err(RecvTimeoutError::Disconnected) => return self.failure.take(),
            }
        }
    }

    pub(super) fn elapsed(&self) -> Duration {
        *self.elapsed.lock().ignore_poison()
    }

    pub(super) fn now(&self) -> Instant {
        self.began + self.elapsed()
    }

    /// Moves the time forward by one step of at most `longest`.
    pub(super) fn step(&mut self, longest: Duration) {
        let length = longest.min(if self.network.deliver() { BUSY_STEP } else { IDLE_STEP });
        if self.is_real_time {
            #[expect(
                clippy::disallowed_methods,
                reason = "this thread keeps pace with the real clock"
            )]
            std::thread::sleep(length);
        }
        let peers =
            self.running(ServiceRole::Replica).into_iter().map(|it| address_of(it).to_string());
        *self.peers.lock().ignore_poison() = peers.collect();
        let end = self.now() + length;
        for ProcessSlot { running, tasks, .. } in &mut self.slots {
            if let Some(Err(failure)) = running.as_mut().map(|it| it.run(end, tasks)) {
                self.failure.get_or_insert(failure);
            }
        }
        *self.elapsed.lock().ignore_poison() += length;
    }

    /// Moves the time forward until `check` returns a value. Returns `None` after `limit`, or if a task has failed.
    pub(super) fn run_until<T>(
        &mut self,
        limit: Duration,
        mut check: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<T> {
        let end = self.elapsed().saturating_add(limit);
        loop {
            let (found, left) = (check(self), end.saturating_sub(self.elapsed()));
            if found.is_some() || left.is_zero() || self.failure.is_some() {
                return found;
            }
            // The timers of tokio count whole milliseconds.
            self.step(if left < IDLE_STEP { BUSY_STEP } else { IDLE_STEP });
        }
    }

    pub(super) fn addresses(members: usize) -> Vec<String> {
        (0..members).map(|index| address_of(index).to_string()).collect()
    }

    /// Begins the start of a process that does not run.
    pub(super) fn launch(&mut self, index: usize) -> Result<()> {
        let mut addresses = self.peers.lock().ignore_poison().clone();
        if addresses.is_empty() {
            addresses = Self::addresses(self.members);
        }
        if let Some((role, service)) = self.slots[index].service.clone() {
            let builder = match role {
                ServiceRole::Replica => self.replica(index),
                ServiceRole::FixedMember => {
                    let mut options = self.builder(index, "").0;
                    options.form = Self::addresses(self.members);
                    App::from_options("test", options)?
                }
                ServiceRole::RemoteClient => {
                    App::from_client(Client::builder().endpoints(addresses))
                }
            };
            return self.launch_service(index, &service, builder);
        }
        let member = (index < self.members).then(|| self.builder(index, ""));
        // After a restart the member may have no majority, until the test restarts another member.
        let waits_until_ready = self.elapsed().is_zero();
        let start = async move {
            let Some(builder) = member else {
                return Ok((Client::connect(addresses).await?, None));
            };
            let node = builder.form(addresses).await?;
            if waits_until_ready {
                node.ready().await?;
            }
            Ok((node.client(), Some(node)))
        };
        let world = self.network.of_process(index, self.slots[index].clock.clone());
        let process = TestProcess::new(index, world, self.now(), start)?;
        self.slots[index].running = Some(process);
        Ok(())
    }

    fn builder(&self, index: usize, group_name: &str) -> NodeBuilder {
        let builder = Node::builder(self.dir.path().join(index.to_string()));
        let builder = (self.setup)(builder.map_size(MAP_BYTES).group_name(group_name));
        builder.listen(address_of(index).to_string())
    }

    fn replica(&self, index: usize) -> AppBuilder {
        let peers = Arc::clone(&self.peers);
        let list = move || ready(Ok::<_, !>(peers.lock().ignore_poison().clone()));
        let listed = Autopilot::from_fn(list, self.members);
        let autopilot = self.anchor.clone().map_or(listed, Autopilot::anchor);
        let mut builder = self.builder(index, "test");
        // An anchor in memory needs no key, but a test may have set up TLS.
        if self.anchor.is_some() && builder.0.security().is_loopback_only() {
            builder = builder.plaintext();
        }
        AppBuilder::of_test_replica(Box::pin(builder.open_replica(autopilot)))
    }

    fn launch_service(
        &mut self,
        index: usize,
        service: &ServiceStarter,
        builder: AppBuilder,
    ) -> Result<()> {
        let builder = builder.address(format!("process-{index}"));
        let now = self.now();
        let slot = &mut self.slots[index];
        let world = self.network.of_process(index, slot.clock.clone());
        // After a restart the replica may have no majority, until the test restarts another one.
        let waits_until_ready = !std::mem::replace(&mut slot.skips_wait, true);
        let mut process = TestProcess::new(
            index,
            world,
            now,
            until_open(Arc::clone(&builder.opened), waits_until_ready),
        )?;
        process.run_service(service, builder);
        slot.running = Some(process);
        Ok(())
    }

    /// The indexes of the processes that run a service in this role.
    pub(super) fn running(&self, role: ServiceRole) -> Vec<usize> {
        let runs = |index: &usize| {
            let ProcessSlot { service, running, .. } = &self.slots[*index];
            service.as_ref().is_some_and(|(own, _)| *own == role)
                && running.as_ref().is_some_and(TestProcess::has_service)
        };
        (0..self.slots.len()).filter(runs).collect()
    }

    /// Runs a task in a process now, and after each of its restarts.
    pub(super) fn add_task(&mut self, index: usize, task: TaskStarter) {
        let slot = &mut self.slots[index];
        slot.running.iter_mut().for_each(|process| process.spawn(&task));
        slot.tasks.push(task);
    }

    /// The member that leads, if it reaches a majority of members that run and follow it.
    pub(super) fn leader(&self) -> Option<usize> {
        let status = |(index, slot): (usize, &ProcessSlot)| {
            let process = slot.running.as_ref().filter(|it| !it.is_paused)?;
            let status =
                || process.node.as_ref().map(Node::status).or_else(|| process.app.get()?.status());
            Some((index, process.entry()?.enter(status)?))
        };
        let all: Vec<_> = self.slots.iter().enumerate().filter_map(status).collect();
        let leader = all.iter().find(|(leader, own)| {
            let followers = all.iter().filter(|(index, it)| {
                (it.leader, it.term) == (Some(own.id), own.term)
                    && own.voters.contains(&it.id)
                    && self.network.connects(*leader, *index)
            });
            own.leader == Some(own.id) && followers.count() > own.voters.len() / 2
        });
        leader.map(|(index, _)| *index)
    }
}
