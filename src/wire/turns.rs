//! Keeps the tasks of thousands of clients from delaying the member's own tasks.
//!
//! tokio has no priorities. When the clients of a failed member arrive, each step of Raft would
//! wait behind all of them, and the group would lose its leader. So a woken task that serves a
//! client needs a *turn*, a permit to enter tokio's run queue. A server has only a few turns.
//! A semaphore cannot do this: a task has to pass through the run queue to ask for a permit.
//!
//! ```text
//! woken ─▶ waits for a turn ─▶ tokio's run queue ─▶ passes the turn on ─▶ is polled
//! ```
//!
//! Rejected designs
//! - Slowing the accepts only after a delay is measured. By then the member has accepted the crowd.
//! - Holding the first request of each new connection. Earlier clients open connections too.
//! - A second runtime for clients. Each write would pass between two more threads.
//! - Longer timeouts in the clients. The group still loses its leader.
//!
//! Invariants
//! - Tasks get their turns in the order in which they were woken, except in [`Turns::wait`].
//! - A task has a turn only while it is in the run queue, and not while it waits for I/O.
//! - The first poll of a task and its abort need no turn.

use crate::util::poison::IgnorePoison;
use futures::task::AtomicWaker;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Wake, Waker};

/// A number of turns, and the tasks that wait for one. Clones share them.
#[derive(Clone)]
pub(super) struct Turns(Arc<Mutex<TurnQueue>>);

struct TurnQueue {
    free: usize,
    /// Empty if a turn is free.
    waiting: VecDeque<Arc<TurnWaker>>,
}

/// Takes the place of a task's waker, and wakes the task when it has a turn.
struct TurnWaker {
    turns: Turns,
    task: AtomicWaker,
    /// Locked only while `turns` is locked.
    phase: Mutex<TurnPhase>,
}

#[derive(Clone, Copy, PartialEq)]
enum TurnPhase {
    Idle,
    Waiting,
    HasTurn,
    Ended,
}

impl Turns {
    pub(super) fn new(free: usize) -> Self {
        Self(Arc::new(Mutex::new(TurnQueue { free, waiting: VecDeque::new() })))
    }

    /// Runs `future`, whose wake-ups wait for a turn. Await the result directly: while it is not
    /// polled, it may keep a turn from the other tasks.
    pub(super) async fn run<F: Future + Unpin>(self, mut future: F) -> F::Output {
        let own = self.new_waker();
        let waker = Waker::from(Arc::clone(&own.0));
        poll_fn(|cx| {
            own.0.task.register(cx.waker());
            own.0.pass_turn(TurnPhase::Idle);
            Pin::new(&mut future).poll(&mut Context::from_waker(&waker))
        })
        .await
    }

    /// Waits for one turn, behind at most `ahead_max` of the waiting tasks. Unlike in `run`, other
    /// wake-ups of the calling task do not end the wait. Await the result directly, as for `run`.
    pub(super) async fn wait(self, ahead_max: usize) {
        // Yield first, so that tokio polls the sockets, and clients with requests get in line.
        tokio::task::yield_now().await;
        let own = self.new_waker();
        own.0.ask_for_turn(ahead_max);
        poll_fn(|cx| {
            own.0.task.register(cx.waker());
            let _queue = own.0.turns.0.lock().ignore_poison();
            let has_turn = *own.0.phase.lock().ignore_poison() == TurnPhase::HasTurn;
            if has_turn { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    fn new_waker(self) -> EndOnDrop {
        let phase = Mutex::new(TurnPhase::Idle);
        EndOnDrop(Arc::new(TurnWaker { turns: self, task: AtomicWaker::new(), phase }))
    }
}

impl TurnWaker {
    /// Enters the phase `to` if the phase is `from`. Returns whether it was.
    fn advance(&self, from: TurnPhase, to: TurnPhase) -> bool {
        let mut phase = self.phase.lock().ignore_poison();
        let matches = *phase == from;
        if matches {
            *phase = to;
        }
        matches
    }

    /// Enters `phase`. If this task had a turn, the first waiting task gets it.
    fn pass_turn(&self, phase: TurnPhase) {
        let mut queue = self.turns.0.lock().ignore_poison();
        let before = std::mem::replace(&mut *self.phase.lock().ignore_poison(), phase);
        if before != TurnPhase::HasTurn {
            return;
        }
        while let Some(next) = queue.waiting.pop_front() {
            if next.advance(TurnPhase::Waiting, TurnPhase::HasTurn) {
                drop(queue);
                return next.task.wake();
            }
        }
        queue.free += 1;
    }

    /// Takes a free turn, or else a place behind at most `ahead_max` waiting tasks.
    fn ask_for_turn(self: &Arc<Self>, ahead_max: usize) {
        let mut queue = self.turns.0.lock().ignore_poison();
        if queue.free > 0 && self.advance(TurnPhase::Idle, TurnPhase::HasTurn) {
            queue.free -= 1;
            drop(queue);
            self.task.wake();
        } else if self.advance(TurnPhase::Idle, TurnPhase::Waiting) {
            let place = queue.waiting.len().min(ahead_max);
            queue.waiting.insert(place, Arc::clone(self));
        }
    }
}

impl Wake for TurnWaker {
    fn wake(self: Arc<Self>) {
        self.ask_for_turn(usize::MAX);
    }
}

/// Passes on the turn of a task that ends or is aborted.
struct EndOnDrop(Arc<TurnWaker>);

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.pass_turn(TurnPhase::Ended);
        // `waiting` may still hold this `TurnWaker`. tokio's waker would keep the task's memory.
        self.0.task.take();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::erased::Tasks;
    use futures::FutureExt;
    use futures::channel::oneshot;
    use std::time::Duration;
    use tokio::task::yield_now;
    use tokio::time::{sleep, timeout};

    fn free_and_waiting(turns: &Turns) -> (usize, usize) {
        let queue = turns.0.lock().unwrap();
        (queue.free, queue.waiting.len())
    }

    #[tokio::test(start_paused = true)]
    async fn tasks_run_in_the_order_of_their_wake_ups_and_another_task_overtakes_them() {
        let turns = Turns::new(2);
        let order = Arc::new(Mutex::new(String::new()));
        let mut tasks = Tasks::default();
        let mut wake_ups = Vec::new();
        for name in "abcdeR".chars() {
            let (wake_up, woken) = oneshot::channel::<()>();
            let order = Arc::clone(&order);
            let task = woken.map(move |_| order.lock().unwrap().push(name));
            match name {
                'R' => tasks.spawn(task),
                _ => tasks.spawn(turns.clone().run(task)),
            }
            wake_ups.push(wake_up);
        }
        sleep(Duration::from_secs(1)).await;
        drop(wake_ups);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(*order.lock().unwrap(), "abRcde");
    }

    #[test]
    fn no_turn_is_lost_if_a_task_is_dropped_or_polled_while_it_waits_or_has_a_turn() {
        let turns = Turns::new(1);
        let wakers = Mutex::new(Vec::new());
        let wake_all = || wakers.lock().unwrap().iter().for_each(Waker::wake_by_ref);
        let [first, second, mut third] = [(); 3].map(|()| {
            let mut task = Box::pin(turns.clone().run(poll_fn(|cx| {
                wakers.lock().unwrap().push(cx.waker().clone());
                std::task::Poll::<()>::Pending
            })));
            assert!(task.as_mut().now_or_never().is_none());
            task
        });
        wake_all();
        wake_all();
        assert_eq!(free_and_waiting(&turns), (0, 2));
        assert!(third.as_mut().now_or_never().is_none());
        wake_all();
        drop(second);
        drop(first);
        assert_eq!(free_and_waiting(&turns).0, 0, "the third task has the turn");
        drop(third);
        wake_all();
        assert_eq!(free_and_waiting(&turns), (1, 0));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
    async fn no_wake_up_is_lost_between_threads() {
        let turns = Turns::new(2);
        let permits = Arc::new(tokio::sync::Semaphore::new(8));
        let mut tasks = Tasks::default();
        for _ in 0..100 {
            let permits = Arc::clone(&permits);
            tasks.spawn(turns.clone().run(Box::pin(async move {
                for _ in 0..200 {
                    let _permit = permits.acquire().await.unwrap();
                    yield_now().await;
                }
            })));
        }
        while let Some(ended) = timeout(Duration::from_secs(60), tasks.join_next()).await.unwrap() {
            ended.unwrap();
        }
        assert_eq!(free_and_waiting(&turns), (2, 0));
    }

    #[tokio::test]
    async fn a_wait_ends_after_the_given_number_of_tasks_however_often_it_is_polled() {
        let turns = Turns::new(1);
        let [running, ahead, behind] = [(); 3].map(|()| turns.clone().new_waker());
        for task in [&running, &ahead, &behind] {
            task.0.wake_by_ref();
        }
        let mut wait = Box::pin(turns.clone().wait(1));
        for task in [running, ahead] {
            for _ in 0..10 {
                assert!(futures::poll!(&mut wait).is_pending());
            }
            drop(task);
        }
        assert!(futures::poll!(&mut wait).is_ready());
        drop(behind);
        assert_eq!(free_and_waiting(&turns), (1, 0));
    }
}
