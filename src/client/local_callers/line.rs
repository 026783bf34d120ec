//! Gives the callers of a key their turns, in the order of their arrival.
//!
//! The application may stop polling the call that has the turn, as a buffered stream does while its
//! consumer works. So that call shows signs of life while others wait. Without them the line counts
//! as *stalled*, and all callers go on without a turn for a while.

use crate::client::runtime::ForkSafe;
use crate::client::sender::RequestSender;
use crate::util::poison::IgnorePoison;
use futures::{FutureExt, select_biased};
use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

const SIGN_EVERY: Duration = Duration::from_millis(10);
/// A waiter looks for a sign after this time, and less often the longer the line keeps moving.
const CHECK_MIN: Duration = Duration::from_millis(25);
const CHECK_MAX: Duration = Duration::from_secs(1);
/// How long a stall lasts. A program that has caused one would cause the next one at once.
const STALL_TIME: Duration = Duration::from_secs(1);

pub(super) struct Line {
    /// A new caller holds this while it waits for `turn`. So a caller that returns to the line has
    /// at most one new caller before it.
    door: Semaphore,
    turn: Arc<Semaphore>,
    signs_of_life: AtomicU64,
    stalled_until: Mutex<Option<Instant>>,
    waiters: AtomicUsize,
    arrivals: Notify,
}

/// Lets the next caller go on when it is dropped.
pub(super) struct Turn {
    _permit: ForkSafe<OwnedSemaphorePermit>,
}

struct CountedWaiter<'a>(&'a Line);

impl Drop for CountedWaiter<'_> {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Default for Line {
    fn default() -> Self {
        Self {
            door: Semaphore::new(1),
            turn: Arc::new(Semaphore::new(1)),
            signs_of_life: AtomicU64::new(0),
            stalled_until: Mutex::default(),
            waiters: AtomicUsize::new(0),
            arrivals: Notify::new(),
        }
    }
}

impl Line {
    /// Takes the turn if no caller has it or waits for it.
    pub(super) fn try_enter(&self) -> Option<Turn> {
        let _door = self.door.try_acquire().ok()?;
        Some(self.begin(Arc::clone(&self.turn).try_acquire_owned().ok()?))
    }

    /// Waits for the turn. Returns `None` if the line stalls, or the client ends.
    pub(super) async fn enter(&self, sender: &RequestSender, returns: bool) -> Option<Turn> {
        if let Some(turn) = self.try_enter() {
            return Some(turn);
        }
        self.waiters.fetch_add(1, Ordering::SeqCst);
        let _counted = CountedWaiter(self);
        self.arrivals.notify_waiters();
        let granted = unconstrained(async {
            let _door = if returns { None } else { self.door.acquire().await.ok() };
            Arc::clone(&self.turn).acquire_owned().await.ok()
        });
        let mut granted = pin!(granted.fuse());
        let mut pause = CHECK_MIN;
        let mut was_still = false;
        while !self.has_stalled() && !sender.has_ended() {
            let signs = self.signs_of_life.load(Ordering::Relaxed);
            select_biased! {
                permit = granted => return Some(self.begin(permit?)),
                () = sender.sleep(if was_still { CHECK_MIN } else { pause }).fuse() => {}
            }
            let is_still = self.signs_of_life.load(Ordering::Relaxed) == signs;
            // One check is not enough, because the whole process may have been paused.
            if is_still && was_still {
                *self.stalled_until.lock().ignore_poison() = Some(Instant::now() + STALL_TIME);
            }
            was_still = is_still;
            pause = (pause * 2).min(CHECK_MAX);
        }
        None
    }

    /// Awaits `work` of the caller that has the turn. The signs of life end at `until`, because
    /// the work may hang, or wait for a caller behind it.
    pub(super) async fn alive_during<T>(
        &self,
        sender: &RequestSender,
        until: Instant,
        work: impl Future<Output = T>,
    ) -> T {
        let signs = async {
            self.until_awaited().await;
            while Instant::now() < until && !sender.has_ended() {
                self.signs_of_life.fetch_add(1, Ordering::Relaxed);
                sender.sleep(SIGN_EVERY).await;
            }
            pending().await
        };
        select_biased! {
            output = work.fuse() => output,
            never = signs.fuse() => never,
        }
    }

    pub(super) fn has_stalled(&self) -> bool {
        self.stalled_until.lock().ignore_poison().is_some_and(|until| Instant::now() < until)
    }

    /// Completes when a caller waits for the turn.
    pub(super) async fn until_awaited(&self) {
        let arrival = self.arrivals.notified();
        if self.waiters.load(Ordering::SeqCst) == 0 {
            arrival.await;
        }
    }

    fn begin(&self, permit: OwnedSemaphorePermit) -> Turn {
        self.signs_of_life.fetch_add(1, Ordering::Relaxed);
        Turn { _permit: ForkSafe::new(permit) }
    }
}
