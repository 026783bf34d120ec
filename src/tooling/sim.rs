//! Lets a simulation replace the sockets and the worker threads of members.
//!
//! This module needs the feature `sim`, is hidden, and is no part of the API. A simulation runs a whole group in one
//! thread. Each member has its own tokio runtime, and the simulation controls its clock. So timers and tasks need no
//! replacement. The simulation replaces random numbers and the disk by overriding functions of the C library. This
//! module covers what is left: sockets and worker threads.
//!
//! ```text
//! wire::socket ── connect, bind ──▶ World                            the simulation's thread
//!                                                    ┌────────────────────────────────────────────┐
//! lmdb::Worker ── message ──▶ queue ··▶ pump (a task of the member) ── resume ─┐                   │
//!                                        ▲  sleeps while the disk is busy      ▼                   │
//!                                        └──────────── yields: idle, or a busy disk ────────── worker thread
//! ```
//!
//! Even in a simulation a worker runs on its own thread, because LMDB binds transactions to a thread. Each worker has a
//! *pump*: a task of the member that resumes the worker and blocks until the worker suspends itself. So only one thread
//! runs at any time, and the outcome of a simulation depends only on its seed.
//!
//! Invariants
//! - If no [`World`] (simulated network) is installed, the code behaves as it does without the feature `sim`. So normal
//!   tests and simulations share one build.
//! - When a worker is dropped, it first handles its queued messages, as it does outside a simulation.
//! - A worker is suspended in the middle of its work only at a [`Point`], where it holds no lock that another thread
//!   needs.

use crate::api::{Command, Proposal, RequestOrigin};
use crate::client::Client;
use crate::error::Result;
pub use crate::fault::{Bug, Point};
use crate::poison::IgnorePoison;
pub use crate::raft::peek::{PolicyCopy, VersionPeek, WeakVersion};
use crate::types::TxnOp;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::cell::RefCell;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Condvar, Mutex, OnceLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{EnterGuard, Handle, Id};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// An open connection in the simulated network.
pub trait Io: AsyncRead + AsyncWrite + Send + Sync + Unpin + std::fmt::Debug {}

/// A listening port in the simulated network.
pub trait Port: Send + Sync + std::fmt::Debug {
    /// Accepts the next connection.
    fn poll_accept(&self, cx: &mut Context<'_>) -> Poll<io::Result<Box<dyn Io>>>;
    /// The address of the port.
    fn address(&self) -> SocketAddr;
}

/// The simulated network.
pub trait World: Send + Sync + 'static {
    /// Opens a connection from the member that is running now.
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn Io>>>;
    /// Opens a port for the member that is running now.
    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn Port>>;
}

/// The callbacks with which a test injects faults. The test can act at [points](Point), which are named places in the
/// code, and can enable deliberate [bugs](Bug).
pub trait Hook: Send + Sync + 'static {
    /// Called when the member that is running now reaches `point`.
    fn point(&self, point: Point);
    /// Whether to enable a known bug, to show that the checks of the test find it.
    fn bug(&self, bug: Bug) -> bool;
    /// Whether members defragment their files as soon as a few pages are free. Tests with real processes last only
    /// seconds, and would never reach the normal thresholds for defragmentation.
    fn shrinks_early(&self) -> bool {
        false
    }
    /// How long a simulated member waits between two defragmentations of its file. `None` selects the short default.
    fn defragmentation_pause(&self) -> Option<Duration> {
        None
    }
}

static HOOK: OnceLock<Box<dyn Hook>> = OnceLock::new();

/// Installs the hook of this process. Can be called once.
pub fn install_hook(hook: impl Hook) {
    assert!(HOOK.set(Box::new(hook)).is_ok(), "a process can have only one hook");
}

pub(crate) fn hook() -> Option<&'static dyn Hook> {
    HOOK.get().map(|hook| &**hook)
}

static WORLD: OnceLock<Box<dyn World>> = OnceLock::new();

/// Installs the simulated network for all members of this process. Can be called once, before the first member starts.
pub fn install(world: impl World) {
    assert!(WORLD.set(Box::new(world)).is_ok(), "a process can have only one world");
}

pub(crate) fn world() -> Option<&'static dyn World> {
    WORLD.get().map(|world| &**world)
}

/// Sends an empty transaction through the log, with a client id and a sequence number that need not be those of `client`.
///
/// # Errors
/// `ClientForgotten` if the id is unknown or belongs to another user, and the errors of any write.
pub async fn write_with_id(client: &Client, id: u64, sequence: u64) -> Result<()> {
    let origin = RequestOrigin { client: id, sequence, lowest_outstanding: 1, again: false };
    let proposal = Proposal { origin: Some(origin), command: Command::Txn(TxnOp::default()) };
    let outcomes = client.sender().propose_all(vec![proposal.into()], None).await?;
    outcomes.into_iter().try_for_each(|outcome| outcome.map(drop))
}

/// In a simulation, sleeps so that cancelled tasks can end and release their resources. Call this before a blocking
/// wait for such a resource. Without the sleep that wait could not succeed, because it blocks the only thread on which
/// those tasks run.
pub(crate) async fn let_others_end() {
    if world().is_some() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}

/// How many times [`give_way`] resumes each worker. A flush of the state to disk needs several resumptions (write,
/// sync, publish), and this number is enough for a whole flush.
const GIVE_WAY_ROUNDS: usize = 4;

/// Whether a worker thread is running, and if not, why it is suspended or that it has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BatonState {
    /// The worker runs, and its pump waits.
    Worker,
    /// The worker waits for messages.
    Idle,
    /// The worker is suspended for this time, to simulate a busy disk.
    Stalled(Duration),
    Ended,
}

/// Passes control back and forth between a worker thread and its pump task, so that only one of them runs.
#[derive(Debug)]
pub(crate) struct Baton {
    state: Mutex<BatonState>,
    changed: Condvar,
    runtime: Handle,
    wanted: Notify,
}

thread_local! {
    /// Set on a worker thread: the `Baton` with which this worker suspends itself.
    static HELD: RefCell<Option<Arc<Baton>>> = const { RefCell::new(None) };
    /// Set on the simulation's thread: the `Baton` of each worker, with which the simulation resumes that worker.
    static WORKERS: RefCell<Vec<Weak<Baton>>> = const { RefCell::new(Vec::new()) };
}

/// Runs the worker threads of the current member now, in the middle of the calling task, as a real scheduler might.
/// Simulated disk delays are skipped. Does nothing if it is called on a worker thread.
pub fn give_way() {
    let Ok(runtime) = Handle::try_current() else { return };
    let workers = workers_of(runtime.id());
    for _ in 0..GIVE_WAY_ROUNDS {
        for worker in &workers {
            worker.resume();
        }
    }
}

/// Returns the `Baton` of each worker of the member that runs on `runtime`.
fn workers_of(runtime: Id) -> Vec<Arc<Baton>> {
    WORKERS.with_borrow_mut(|workers| {
        workers.retain(|worker| worker.strong_count() > 0);
        let workers = workers.iter().filter_map(Weak::upgrade);
        workers.filter(|worker| worker.runtime.id() == runtime).collect()
    })
}

/// Suspends the current worker, as if its disk was busy. Has no effect on other threads.
pub fn stall(how_long: Duration) {
    if let Some(baton) = HELD.with_borrow(Clone::clone) {
        baton.give(BatonState::Stalled(how_long));
    }
}

impl Baton {
    fn new(runtime: Handle) -> Arc<Self> {
        let (state, changed) = (Mutex::new(BatonState::Worker), Condvar::new());
        Arc::new(Self { state, changed, runtime, wanted: Notify::new() })
    }

    /// On the worker's thread: suspends the worker until it is resumed.
    fn give(&self, why: BatonState) {
        let mut state = self.state.lock().ignore_poison();
        *state = why;
        self.changed.notify_all();
        while *state != BatonState::Worker {
            state = self.changed.wait(state).ignore_poison();
        }
    }

    /// Resumes the worker, and blocks until it suspends itself or ends. Returns its new state.
    fn resume(&self) -> BatonState {
        let mut state = self.state.lock().ignore_poison();
        if *state == BatonState::Ended {
            return BatonState::Ended;
        }
        *state = BatonState::Worker;
        self.changed.notify_all();
        while *state == BatonState::Worker {
            state = self.changed.wait(state).ignore_poison();
        }
        *state
    }

    /// Runs the worker until it has no messages. Simulated disk delays are skipped.
    fn drain(&self) -> BatonState {
        loop {
            match self.resume() {
                BatonState::Stalled(_) => {}
                why => return why,
            }
        }
    }

    /// Suspends the worker until its pump resumes it. The worker thread calls this before it reads its next messages.
    pub(crate) fn idle(&self) {
        self.give(BatonState::Idle);
    }

    /// Suspends a new worker until its pump first resumes it. The worker thread calls this at its start. The returned
    /// guard keeps the thread in the context of the member's runtime, so that the thread reads the simulated clock.
    pub(crate) fn hold(self: &Arc<Self>) -> EnterGuard<'_> {
        HELD.with_borrow_mut(|held| *held = Some(Arc::clone(self)));
        self.give(BatonState::Idle);
        self.runtime.enter()
    }

    /// Marks the worker as ended and unblocks its pump. The worker thread calls this before it exits.
    pub(crate) fn end(&self) {
        *self.state.lock().ignore_poison() = BatonState::Ended;
        self.changed.notify_all();
    }
}

/// Owns the task that resumes a worker. When the `Pump` is dropped, the worker handles its queued messages and ends.
#[derive(Debug)]
pub(crate) struct Pump {
    baton: Arc<Baton>,
    task: JoinSet<()>,
}

impl Pump {
    /// Returns `None` if no [`World`] is installed.
    pub(crate) fn new() -> Option<Self> {
        world()?;
        Some(Self { baton: Baton::new(Handle::current()), task: JoinSet::new() })
    }

    pub(crate) fn baton(&self) -> Arc<Baton> {
        Arc::clone(&self.baton)
    }

    /// Spawns the task that resumes the worker. Call this after spawning the worker thread.
    pub(crate) fn start(&mut self) {
        let worker = Drained::new(self.baton());
        self.task.spawn_on(pump(worker), &self.baton.runtime);
    }

    /// Tells the pump that the worker has a new message.
    pub(crate) fn wake(&self) {
        self.baton.wanted.notify_one();
    }
}

impl Drop for Pump {
    fn drop(&mut self) {
        let is_own = HELD
            .with_borrow(|held| held.as_ref().is_some_and(|held| Arc::ptr_eq(held, &self.baton)));
        // Run the worker until it ends, unless this is the worker's own thread, which cannot wait for itself. In that
        // case the worker ends when it looks for its next message.
        while !is_own && self.baton.resume() != BatonState::Ended {}
    }
}

/// A guard in the pump task. When the member's runtime drops that task, the guard lets the worker handle its queued
/// messages. Without the guard the worker thread might never end: it ends only when its `Worker` is dropped, and a
/// queued message may hold the last reference to that `Worker`.
struct Drained(Arc<Baton>);

impl Drained {
    /// Waits until the new worker thread has suspended itself in `Baton::hold`, and registers the worker.
    fn new(baton: Arc<Baton>) -> Self {
        let mut state = baton.state.lock().ignore_poison();
        while *state == BatonState::Worker {
            state = baton.changed.wait(state).ignore_poison();
        }
        drop(state);
        WORKERS.with_borrow_mut(|workers| workers.push(Arc::downgrade(&baton)));
        Self(baton)
    }
}

impl Drop for Drained {
    fn drop(&mut self) {
        if self.0.drain() == BatonState::Ended {
            return;
        }
        // While finishing its messages, this worker may have sent work to other workers whose pump tasks are already
        // dropped. Run those workers too.
        loop {
            let mut others = workers_of(self.0.runtime.id());
            others.retain(|other| other.wanted.notified().now_or_never().is_some());
            if others.is_empty() {
                return;
            }
            for other in others {
                other.drain();
            }
        }
    }
}

async fn pump(worker: Drained) {
    let Drained(baton) = &worker;
    loop {
        match baton.resume() {
            BatonState::Stalled(how_long) => tokio::time::sleep(how_long).await,
            BatonState::Ended => return,
            BatonState::Idle | BatonState::Worker => baton.wanted.notified().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::thread;

    /// Starts a worker that calls `act` each time that it runs, and ends after `times` runs.
    fn worker(runtime: &Handle, times: usize, act: impl Fn() + Send + 'static) -> Drained {
        let baton = Baton::new(runtime.clone());
        let own = Arc::clone(&baton);
        thread::spawn(move || {
            let _clock = own.hold();
            for _ in 0..times {
                act();
                own.idle();
            }
            own.end();
        });
        Drained::new(baton)
    }

    /// When a member ends, its workers must handle all their messages. An unprocessed message would keep the member's
    /// state and its files open.
    #[test]
    fn a_message_sent_to_a_worker_after_its_pump_was_dropped_is_still_handled() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (done, was_done) = mpsc::channel();
        let taker = worker(runtime.handle(), 2, move || done.send(()).unwrap());
        let theirs = Arc::clone(&taker.0);
        let giver = worker(runtime.handle(), 1, move || theirs.wanted.notify_one());
        drop(taker);
        assert_eq!(was_done.try_iter().count(), 1);
        drop(giver);
        assert_eq!(was_done.try_iter().count(), 1);
    }
}
