//! The tokio runtime and the process that a client depends on. Both can end before the client is dropped.
//!
//! The application can await a request on any executor, but the timers of the request belong to the runtime of the
//! node, or to the runtime on which a remote client was connected. tokio panics if a timer is created outside of a
//! runtime, or polled after its runtime has ended. So every future with timers is polled through
//! [`RuntimeHandle::poll_inside`].
//!
//! ```text
//! the application's executor ── polls ──▶ poll_inside ─┬─ runtime is alive ──▶ enter the runtime, poll the future
//!                                                      └─ runtime has ended ─▶ `None`, at once
//!
//! Node::shutdown ── end() ──▶ waits for the polls in progress ──▶ the runtime ends
//! any other end: the runtime drops its tasks ── `EndSignal` is dropped ──▶ the runtime fires its timers, which wakes all requests
//! ```
//!
//! A *session* is a lease that a client renews in the background. Through the handle, all clients of a node share the
//! generator of session lease ids. They also share the counts of live sessions and pending cleanups, for shutdown.
//!
//! After a fork the child process has a copy of the client, but none of the threads that serve it.
//!
//! ```text
//! parent   client ── tasks ── sockets ── group
//!    └ fork ─▶ child   a copy of the client, no tasks, the sockets of the parent
//! ```
//!
//! Invariants
//! - After [`RuntimeHandle::end`] has returned, nothing is polled inside the runtime. A node calls `end` before it ends
//!   its runtime. The runtime of a remote client belongs to the application, which does not call `end`. In that case a
//!   task's destructor (`EndSignal`) records that the runtime has ended.
//! - A request that waits is woken when the runtime ends, because the runtime fires all its timers.
//! - In a forked child every request, wait and session fails at once. It would otherwise wait for a thread that does
//!   not exist.
//! - A forked child leaks its copy of the client instead of running the destructors. They could wait forever for a lock
//!   that a thread of the parent held during the fork. They would also remove the parent's sockets from the epoll
//!   instance that both processes share.

use super::warnings::LastWarnings;
use crate::api::member_leases::{MemberLeases, ProcessLeases};
use crate::error::{Error, Reason};
use crate::types::LeaseId;
use crate::util::backoff::random;
use crate::util::erased::{SyncBoxFuture, Tasks};
use crate::util::metrics::MetricStore;
use crate::util::poison::IgnorePoison;
use std::collections::BTreeSet;
use std::fmt;
use std::future::{Future, pending, poll_fn};
use std::mem::ManuallyDrop;
use std::ops::{Deref, DerefMut, Range};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock, RwLockReadGuard};
use std::task::Poll;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::{Instant, timeout};

/// The range of the first id that a client chooses for a plain lease. It lies above the ids that a group counts from 1,
/// and below those of sessions. The ids stay below 2^53, so that they are exact as numbers in JSON.
const FIRST_PLAIN_LEASE: Range<u64> = 1 << 52..(1 << 53) - (1 << 40);
/// The limit of concurrent calls of `Client::run_blocking`. A node keeps each thread until it ends,
/// and needs threads of the same pool for its own work.
const BLOCKING_CALLS_MAX: usize = 8;

/// A tokio runtime handle that also tracks whether the runtime has ended. Clones share that state.
#[derive(Clone, Debug)]
pub(crate) struct RuntimeHandle(Arc<SharedRuntime>);

#[derive(Debug)]
struct SharedRuntime {
    tokio: Handle,
    /// A runtime without tasks, whose timers fire even while the threads of `tokio` are blocked.
    /// Not set for a remote client, and in a simulation.
    timer: OnceLock<RuntimeHandle>,
    blocking_calls: Arc<Semaphore>,
    warnings: LastWarnings,
    metric_store: MetricStore,
    process: ProcessId,
    ended: EndFlag,
    /// Set when a node shuts down. If the runtime has ended and this flag is not set, then the application has ended
    /// the runtime, and errors say so.
    was_shut_down: AtomicBool,
    /// The number of pending cleanups of all clients that share this handle. A cleanup is the revocation of a lease or
    /// the deletion of a key that a destructor has left to a background task.
    cleanups: Arc<watch::Sender<usize>>,
    sessions: Arc<SharedSessions>,
    /// Owns an idle task that holds the `EndSignal`. When the runtime ends, it drops the task, and the signal sets
    /// `ended`.
    _end_task: ForkSafe<Tasks>,
}

/// The state that the sessions of all clients with the same `RuntimeHandle` share.
#[derive(Debug, Default)]
struct SharedSessions {
    /// Generates the lease ids by which the group recognizes sessions. `None` in a replica, and in tests without a group.
    leases: Option<Arc<ProcessLeases>>,
    /// Replaces `leases` in a replica, whose group can change. Holds the id of the current group too.
    replica_leases: Mutex<Option<(u128, Arc<ProcessLeases>)>>,
    /// The id of the next lease that is granted without an id and is not a session.
    plain_lease: OnceLock<AtomicU64>,
    /// How many sessions are alive.
    alive: watch::Sender<usize>,
    live_leases: Mutex<BTreeSet<LeaseId>>,
    /// Set when the node is being shut down, so that all sessions are lost.
    are_over: watch::Sender<bool>,
}

/// Keeps one session counted as alive until this guard is dropped.
#[derive(Debug)]
pub(super) struct CountedSession(Arc<SharedSessions>, LeaseId);

/// Keeps a shutdown waiting until this guard is dropped.
pub(super) struct PendingCleanup(Arc<watch::Sender<usize>>);

impl Drop for PendingCleanup {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl SharedSessions {
    fn count(&self, change: isize) {
        self.alive.send_modify(|alive| *alive = alive.saturating_add_signed(change));
    }
}

impl Drop for CountedSession {
    fn drop(&mut self) {
        self.0.live_leases.lock().ignore_poison().remove(&self.1);
        self.0.count(-1);
    }
}

/// Why a client is closed although its node was not shut down. Used as the source of a [`Reason::Closed`] [`Error`].
#[derive(Clone, Copy, Debug)]
enum Cause {
    RuntimeEnded,
    Forked,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::RuntimeEnded => {
                "the tokio runtime on which this client was connected has ended: \
                 connect on a runtime that lives as long as the client"
            }
            Self::Forked => {
                "this client was made in the parent process, and does not work in a forked child: \
                 connect a new client in the child"
            }
        })
    }
}

impl std::error::Error for Cause {}

/// Whether the runtime has ended. Each poll inside the runtime holds a read lock, so that `set` can wait for it.
///
/// A poll that begins while `set` waits does not block: `delay` returns `None` at once.
#[derive(Clone, Debug, Default)]
struct EndFlag(Arc<(AtomicBool, RwLock<()>)>);

/// Sets the `EndFlag` when it is dropped. An idle task owns it, and the runtime drops that task when it ends.
struct EndSignal(EndFlag);

impl Drop for EndSignal {
    fn drop(&mut self) {
        self.0.set();
    }
}

impl EndFlag {
    fn is_set(&self) -> bool {
        self.0.0.load(Ordering::SeqCst)
    }

    /// Returns a guard that makes `set` wait until the guard is dropped, or `None` if the runtime has ended or is
    /// ending.
    fn delay(&self) -> Option<RwLockReadGuard<'_, ()>> {
        if self.is_set() {
            return None;
        }
        // Fails only while `set` holds the lock or waits for it.
        let guard = self.0.1.try_read().ok()?;
        (!self.is_set()).then_some(guard)
    }

    fn set(&self) {
        self.0.0.store(true, Ordering::SeqCst);
        drop(self.0.1.write().ignore_poison());
    }
}

impl RuntimeHandle {
    #[cfg(test)]
    pub(crate) fn new(tokio: Handle) -> Self {
        Self::with_leases(tokio, None)
    }

    /// Creates the handle for the clients of a member. Session ids come from `leases`, so that the member finds its
    /// sessions after a restart.
    pub(crate) fn of_member(tokio: Handle, leases: MemberLeases) -> Self {
        Self::with_leases(tokio, Some(ProcessLeases::new(leases, random())))
    }

    /// Creates the handle for a remote client of `group`.
    pub(super) fn of_remote_client(tokio: Handle, group: u128) -> Self {
        Self::of_member(tokio, MemberLeases::of_remote_clients(group))
    }

    /// Creates the handle for the client of a replica. Call [`set_group`](Self::set_group) before a session is opened.
    pub(crate) fn of_replica(tokio: Handle) -> Self {
        Self::with_leases(tokio, None)
    }

    /// Whether this is the handle of a replica that has not found a group yet.
    pub(super) fn awaits_group(&self) -> bool {
        matches!(*self.0.sessions.replica_leases.lock().ignore_poison(), Some((0, _)))
    }

    /// Makes the later sessions of a replica those of a remote client of `group`. The sessions then do not depend on
    /// the role of the replica. The id 0 means that the replica has no group.
    pub(crate) fn set_group(&self, group: u128) {
        let mut leases = self.0.sessions.replica_leases.lock().ignore_poison();
        if leases.as_ref().is_none_or(|(before, _)| *before != group) {
            let range = MemberLeases::of_remote_clients(group);
            *leases = Some((group, Arc::new(ProcessLeases::new(range, random()))));
        }
    }

    /// Like [`set_group`](Self::set_group), but takes the ids of later sessions from `other` if that
    /// has its own. A member then ends these sessions too after a restart.
    pub(super) fn set_group_of(&self, other: &Self, group: u128) {
        let Some(leases) = &other.0.sessions.leases else { return self.set_group(group) };
        *self.0.sessions.replica_leases.lock().ignore_poison() = Some((group, Arc::clone(leases)));
    }

    fn with_leases(tokio: Handle, leases: Option<ProcessLeases>) -> Self {
        let leases = leases.map(Arc::new);
        let sessions = Arc::new(SharedSessions { leases, ..SharedSessions::default() });
        let ended = EndFlag::default();
        // Create the signal outside of the task. A runtime that has already ended drops the task without running it,
        // and the signal must be dropped in that case too.
        let signal = EndSignal(ended.clone());
        let mut task = Tasks::default();
        let wait = async move {
            let _signal = signal;
            pending().await
        };
        task.spawn_on(wait, &tokio);
        let was_shut_down = AtomicBool::new(false);
        let (process, _end_task) = (ProcessId::current(), ForkSafe::new(task));
        let cleanups = Arc::default();
        let shared = SharedRuntime {
            tokio,
            timer: OnceLock::new(),
            blocking_calls: Arc::new(Semaphore::new(BLOCKING_CALLS_MAX)),
            warnings: LastWarnings::default(),
            metric_store: MetricStore::default(),
            process,
            ended,
            was_shut_down,
            cleanups,
            sessions,
            _end_task,
        };
        Self(Arc::new(shared))
    }

    /// Lets the deadlines of sessions fire on `timer`, a runtime that runs nothing else.
    pub(crate) fn with_timer(self, timer: Option<Handle>) -> Self {
        if let Some(timer) = timer {
            self.0.timer.get_or_init(|| Self::with_leases(timer, None));
        }
        self
    }

    pub(crate) fn metric_store(&self) -> &MetricStore {
        &self.0.metric_store
    }

    pub(super) fn warnings(&self) -> &LastWarnings {
        &self.0.warnings
    }

    /// Waits until a further blocking call of the application may run.
    pub(super) async fn admit_blocking_call(&self) -> Option<OwnedSemaphorePermit> {
        let permit = Arc::clone(&self.0.blocking_calls).acquire_owned();
        tokio::task::coop::unconstrained(permit).await.ok()
    }

    /// The runtime on which to wait for the deadline of a session.
    pub(super) fn timer(&self) -> &Self {
        self.0.timer.get().filter(|timer| !timer.has_ended()).unwrap_or(self)
    }

    pub(crate) fn tokio(&self) -> &Handle {
        &self.0.tokio
    }

    pub(super) fn cleanups(&self) -> &Arc<watch::Sender<usize>> {
        &self.0.cleanups
    }

    /// The id for the lease of a new session, or `None` if the group chooses the id.
    pub(super) fn next_lease(&self) -> Option<LeaseId> {
        self.0.sessions.leases.as_deref().map(ProcessLeases::next).or_else(|| {
            let leases = self.0.sessions.replica_leases.lock().ignore_poison();
            leases.as_ref().map(|(_, leases)| leases.next())
        })
    }

    /// The id for a new lease that is not a session.
    pub(super) fn next_plain_lease(&self) -> LeaseId {
        let Range { start, end } = FIRST_PLAIN_LEASE;
        let first = || AtomicU64::new(start + random() % (end - start));
        self.0.sessions.plain_lease.get_or_init(first).fetch_add(1, Ordering::Relaxed).into()
    }

    /// Whether a lease belongs to a session that this member opened before its process was restarted.
    pub(crate) fn is_of_earlier_process(&self, lease: LeaseId) -> bool {
        self.0.sessions.leases.as_ref().is_some_and(|leases| leases.is_of_earlier_process(lease))
    }

    /// Whether a client with this handle has opened the session of this lease.
    #[cfg(feature = "testing")]
    pub(crate) fn has_opened_session(&self, lease: LeaseId) -> bool {
        let sessions = &self.0.sessions;
        // A session of a replica can be older than the replica's current `ProcessLeases`.
        if sessions.live_leases.lock().ignore_poison().contains(&lease) {
            return true;
        }
        let of_replica = sessions.replica_leases.lock().ignore_poison();
        let leases = sessions.leases.as_ref().or(of_replica.as_ref().map(|(_, leases)| leases));
        leases.is_some_and(|leases| leases.has_allocated(lease))
    }

    /// Whether a session is alive, or a cleanup is pending.
    pub(crate) fn has_sessions_or_cleanups(&self) -> bool {
        // Read in this order: a session that ends is counted as a cleanup before it stops counting as alive.
        let has_sessions = *self.0.sessions.alive.borrow() > 0;
        has_sessions || *self.0.cleanups.borrow() > 0
    }

    pub(super) fn count_cleanup(&self) -> PendingCleanup {
        self.0.cleanups.send_modify(|count| *count += 1);
        PendingCleanup(Arc::clone(&self.0.cleanups))
    }

    pub(super) fn count_session(&self, lease: LeaseId) -> CountedSession {
        self.0.sessions.count(1);
        self.0.sessions.live_leases.lock().ignore_poison().insert(lease);
        CountedSession(Arc::clone(&self.0.sessions), lease)
    }

    /// The leases of up to `count` sessions that are alive.
    #[cfg(feature = "node")]
    pub(crate) fn live_leases(&self, count: usize) -> Vec<LeaseId> {
        self.0.sessions.live_leases.lock().ignore_poison().iter().take(count).copied().collect()
    }

    /// Returns a receiver whose value becomes true when the node shuts down, which ends all its sessions.
    pub(super) fn are_sessions_over(&self) -> watch::Receiver<bool> {
        self.0.sessions.are_over.subscribe()
    }

    /// For a node's shutdown: tells the background tasks to mark all sessions as lost and to revoke their leases.
    /// Completes when the group has confirmed all cleanups, including these, or after `patience` without progress.
    pub(crate) fn end_sessions(&self, patience: Duration) -> SyncBoxFuture<'_, ()> {
        Box::pin(async move {
            self.0.was_shut_down.store(true, Ordering::SeqCst);
            self.0.sessions.are_over.send_replace(true);
            let mut alive = self.0.sessions.alive.subscribe();
            drop(timeout(patience, alive.wait_for(|alive| *alive == 0)).await);
            self.cleanups_done_or_stalled(patience).await;
        })
    }

    /// Completes when no cleanup is pending: no lease revocation or key deletion that a destructor has requested.
    pub(crate) fn cleanups_done(&self) -> SyncBoxFuture<'_, ()> {
        Box::pin(async move {
            // Cannot fail: `self` holds the sender.
            let _ = self.0.cleanups.subscribe().wait_for(|cleanups| *cleanups == 0).await;
        })
    }

    /// Completes when no cleanup is pending, or when the number of pending cleanups has not fallen for `patience`.
    async fn cleanups_done_or_stalled(&self, patience: Duration) {
        let mut cleanups = self.0.cleanups.subscribe();
        let mut left = *cleanups.borrow_and_update();
        while left > 0 {
            // Restart the timeout only when the count reaches a new minimum. Otherwise clients that keep adding and
            // finishing cleanups could delay the shutdown of the node forever.
            match timeout(patience, cleanups.wait_for(move |now| *now < left)).await {
                Ok(Ok(fewer)) => left = *fewer,
                Ok(Err(_)) | Err(_) => return,
            }
        }
    }

    /// Prevents further polls inside the runtime, and waits for those in progress.
    pub(crate) fn end(&self) {
        self.0.was_shut_down.store(true, Ordering::SeqCst);
        self.0.ended.set();
        self.0.timer.get().into_iter().for_each(Self::end);
    }

    /// Whether the runtime has ended, or this is a forked child.
    pub(crate) fn has_ended(&self) -> bool {
        self.0.ended.is_set() || self.is_forked()
    }

    /// Whether this process is a forked child of the process that owns the runtime.
    pub(crate) fn is_forked(&self) -> bool {
        self.0.process.is_forked()
    }

    /// The error of requests after the runtime has ended, or in a forked child.
    pub(crate) fn closed(&self) -> Error {
        let closed = Error::new(Reason::Closed);
        if self.is_forked() {
            closed.because(Cause::Forked)
        } else if self.0.was_shut_down.load(Ordering::SeqCst) {
            closed
        } else {
            // The only cause left is that the runtime has ended. `ended` may not show that yet, because an ending
            // runtime drops its tasks one by one.
            closed.because(Cause::RuntimeEnded)
        }
    }

    /// Polls `future` inside the runtime. Returns its output, or `None` if the runtime has ended.
    ///
    /// Check [`has_ended`](Self::has_ended) first, because this does not detect a fork. Calls must not be nested.
    pub(crate) async fn poll_inside<F: Future>(&self, future: F) -> Option<F::Output> {
        // Turn off tokio's cooperative budget. The application may await the request with another executor's `block_on`
        // inside a tokio task. That task never yields to tokio, so its budget is never refilled, and the future would
        // hang once the budget is used up.
        let mut future = pin!(tokio::task::coop::unconstrained(future));
        poll_fn(|context| {
            let Some(_delay) = self.0.ended.delay() else { return Poll::Ready(None) };
            let _inside = self.0.tokio.enter();
            future.as_mut().poll(context).map(Some)
        })
        .await
    }

    /// Sleeps for `duration`, or until the runtime ends.
    pub(crate) fn sleep(&self, duration: Duration) -> SyncBoxFuture<'_, ()> {
        Box::pin(async move {
            if self.has_ended() {
                return;
            }
            self.poll_inside(async { tokio::time::sleep(duration).await }).await;
        })
    }

    /// Sleeps until `deadline`, or until the runtime ends.
    pub(crate) fn sleep_until(&self, deadline: Instant) -> SyncBoxFuture<'_, ()> {
        Box::pin(async move {
            if self.has_ended() {
                return;
            }
            self.poll_inside(async { tokio::time::sleep_until(deadline).await }).await;
        })
    }
}

/// Yields once to the executor that polls this future, which need not be tokio.
///
/// `tokio::task::yield_now` could hang here: it defers the wake-up until the worker thread returns to tokio's
/// scheduler, which never happens if that thread waits for this future in another executor's `block_on`.
pub(crate) async fn yield_now() {
    let mut has_yielded = false;
    poll_fn(|context| match std::mem::replace(&mut has_yielded, true) {
        true => Poll::Ready(()),
        false => {
            context.waker().wake_by_ref();
            Poll::Pending
        }
    })
    .await;
}

/// The id of a process. Shows whether the current process is a fork.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProcessId(u32);

impl ProcessId {
    /// Every request calls this to detect a fork. A system call would take as long as a whole read from an in-process
    /// member, so `lmdb::process_id` caches the id. That function is only available with the feature `node`.
    pub(crate) fn current() -> Self {
        #[cfg(all(feature = "node", unix))]
        return Self(crate::lmdb::process_id());
        #[cfg(not(all(feature = "node", unix)))]
        Self(std::process::id())
    }

    /// Whether the id of the current process differs from `self`, which means that it is a forked child.
    pub(crate) fn is_forked(self) -> bool {
        self != Self::current()
    }
}

/// A value that is dropped only in the process that made it. A forked child leaks its copy.
pub(crate) struct ForkSafe<T> {
    process: ProcessId,
    /// `None` only after `drop` has taken the value in order to leak it.
    value: Option<T>,
}

impl<T> ForkSafe<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { process: ProcessId::current(), value: Some(value) }
    }
}

impl<T> Deref for ForkSafe<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("the value is there until it is dropped")
    }
}

impl<T> DerefMut for ForkSafe<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.value.as_mut().expect("the value is there until it is dropped")
    }
}

impl<T> Drop for ForkSafe<T> {
    fn drop(&mut self) {
        if self.process.is_forked() {
            let _leaked = ManuallyDrop::new(self.value.take());
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for ForkSafe<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.deref().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::executor::block_on;
    use futures::future::select;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn a_shutdown_stops_waiting_for_cleanups_once_their_count_stops_decreasing() {
        let runtime = RuntimeHandle::new(Handle::current());
        let (patience, step) = (Duration::from_secs(10), Duration::from_secs(6));
        runtime.cleanups().send_replace(3);
        let begun = Instant::now();
        let clients = async {
            // The number of cleanups falls from 3 to 1, and then alternates between 2 and 1 without a new minimum.
            for left in [2, 1].into_iter().chain([2, 1].into_iter().cycle()) {
                sleep(step).await;
                runtime.cleanups().send_replace(left);
            }
        };
        select(pin!(runtime.cleanups_done_or_stalled(patience)), pin!(clients)).await;
        assert_eq!(begun.elapsed(), 2 * step + patience);
        runtime.cleanups().send_replace(0);
        runtime.cleanups_done_or_stalled(patience).await;
        assert_eq!(begun.elapsed(), 2 * step + patience, "there is nothing to wait for");
    }

    /// `end` waits for a poll in progress, which may be a long read from the disk. Meanwhile new polls must return at
    /// once.
    #[test]
    fn a_poll_that_begins_while_the_runtime_ends_does_not_block() {
        let owner = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let runtime = RuntimeHandle::new(owner.handle().clone());
        let (enter, entered) = std::sync::mpsc::channel();
        let (leave, left) = std::sync::mpsc::channel::<()>();
        std::thread::scope(|scope| {
            scope.spawn(|| {
                let inside = async move {
                    enter.send(()).unwrap();
                    left.recv()
                };
                block_on(runtime.poll_inside(inside))
            });
            entered.recv().unwrap();
            scope.spawn(|| runtime.end());
            while !runtime.has_ended() {
                std::thread::yield_now();
            }
            assert_eq!(block_on(runtime.poll_inside(async { 7 })), None);
            leave.send(()).unwrap();
        });
    }

    /// The sleeping future must neither panic nor hang, whether the node or the application ends the runtime.
    #[test]
    fn a_sleeping_future_completes_when_its_runtime_ends() {
        let build = || tokio::runtime::Builder::new_multi_thread().enable_time().build().unwrap();
        for is_shut_down in [false, true] {
            let (one, other) = (build(), build());
            let runtime = RuntimeHandle::new(one.handle().clone());
            let hour = || async { tokio::time::sleep(Duration::from_secs(3600)).await };
            let mut before = Box::pin({
                let runtime = runtime.clone();
                async move { runtime.poll_inside(hour()).await }
            });
            assert!(other.block_on(async { futures::poll!(before.as_mut()) }).is_pending());
            let waiting = other.spawn(before);
            if is_shut_down {
                runtime.end();
            }
            drop(one);
            assert_eq!(other.block_on(waiting).unwrap(), None);
            assert_eq!(
                block_on(runtime.poll_inside(hour())),
                None,
                "also on an executor without tokio"
            );
            assert!(runtime.has_ended());
        }
    }
}
