//! Runs the worker threads of a simulated process in turns with its tasks.
//!
//! ```text
//! lmdb::Worker ── message ──▶ queue ··▶ pump (a task of the member) ── resume ─┐
//!                                        ▲  sleeps while the disk is busy      ▼
//!                                        └──────────── yields: idle, or a busy disk ────────── worker thread
//! ```
//!
//! Even in a simulation a worker runs on its own thread, because LMDB binds transactions to a thread. Each worker has a
//! *pump*: a task of the member that resumes the worker and blocks until the worker suspends itself. So only one thread
//! runs at any time, and the simulated clock stands still while a worker runs.
//!
//! Invariants
//! - When a worker is dropped, it first handles its queued messages, as it does outside a simulation.
//! - A worker is suspended in the middle of its work only at a sync or a `Failpoint`, where it holds no lock that
//!   another thread needs.
#![cfg_attr(not(feature = "sim"), allow(unreachable_pub))]

use super::network::{self, EnteredWorld, World};
use crate::util::poison::IgnorePoison;
use futures::FutureExt;
use std::cell::RefCell;
use std::sync::{Arc, Condvar, Mutex, Weak};
use std::time::Duration;
use tokio::runtime::{EnterGuard, Handle};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// How many times [`give_way`] resumes each worker. A flush of the state to disk needs several resumptions (write,
/// sync, publish), and this number is enough for a whole flush.
#[cfg(feature = "sim")]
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
    /// `None` outside a test group.
    world: Option<Arc<dyn World>>,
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
#[cfg(feature = "sim")]
pub fn give_way() {
    let Ok(runtime) = Handle::try_current() else { return };
    let workers = workers_where(|worker| worker.runtime.id() == runtime.id());
    for _ in 0..GIVE_WAY_ROUNDS {
        for worker in &workers {
            worker.resume();
        }
    }
}

/// Returns the `Baton` of each worker that was started on this thread and is wanted by `filter`.
fn workers_where(filter: impl Fn(&Baton) -> bool) -> Vec<Arc<Baton>> {
    WORKERS.with_borrow_mut(|workers| {
        workers.retain(|worker| worker.strong_count() > 0);
        let workers = workers.iter().filter_map(Weak::upgrade);
        workers.filter(|worker| filter(worker)).collect()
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
        Arc::new(Self { state, changed, runtime, world: network::entered(), wanted: Notify::new() })
    }

    fn is_of_same_process(&self, other: &Self) -> bool {
        match (&self.world, &other.world) {
            (Some(own), Some(other)) => Arc::ptr_eq(own, other),
            // The oldest supported tokio has no ids of runtimes, so only this repository's simulation uses them.
            #[cfg(feature = "sim")]
            (None, None) => self.runtime.id() == other.runtime.id(),
            _ => false,
        }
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
    pub(crate) fn hold(self: &Arc<Self>) -> (EnterGuard<'_>, EnteredWorld) {
        HELD.with_borrow_mut(|held| *held = Some(Arc::clone(self)));
        self.give(BatonState::Idle);
        (self.runtime.enter(), network::enter(self.world.clone()))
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
    /// Returns `None` outside a simulated process.
    pub(crate) fn new() -> Option<Self> {
        network::current()?;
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
            let mut others = workers_where(|other| self.0.is_of_same_process(other));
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
    use crate::util::world::network::{Io, Port};
    use futures::future::{BoxFuture, pending};
    use std::net::SocketAddr;
    use std::sync::mpsc;
    use std::thread;

    #[derive(Debug)]
    struct NoNetwork;

    impl World for NoNetwork {
        fn system_time(&self) -> std::time::SystemTime {
            std::time::UNIX_EPOCH
        }

        fn connect(&self, _: SocketAddr) -> BoxFuture<'static, std::io::Result<Box<dyn Io>>> {
            pending().boxed()
        }

        fn bind(&self, _: SocketAddr) -> std::io::Result<Box<dyn Port>> {
            Err(std::io::ErrorKind::Unsupported.into())
        }
    }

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
        let _process = network::enter(Some(Arc::new(NoNetwork)));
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
