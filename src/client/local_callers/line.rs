//! Gives the callers of a key their turns, in the order of their arrival.

use crate::client::runtime::ForkSafe;
use crate::client::sender::RequestSender;
use crate::poison::IgnorePoison;
use futures::{FutureExt, select_biased};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

/// If no turn has begun or ended for this long, all callers go on without one. The application may
/// have stopped polling the call that has the turn, or that call may wait for one behind it.
const STALLED_AFTER: Duration = Duration::from_secs(1);

pub(super) struct Line {
    /// A new caller holds this while it waits for `turn`. So a caller that returns to the line has
    /// at most one new caller before it.
    door: Semaphore,
    turn: Arc<Semaphore>,
    /// When a turn has last begun or ended.
    moved: Arc<Mutex<Instant>>,
    arrivals: Notify,
}

/// Lets the next caller go on when it is dropped.
pub(super) struct Turn {
    _permit: ForkSafe<TurnPermit>,
}

struct TurnPermit {
    moved: Arc<Mutex<Instant>>,
    _permit: OwnedSemaphorePermit,
}

impl Drop for TurnPermit {
    fn drop(&mut self) {
        *self.moved.lock().ignore_poison() = Instant::now();
    }
}

impl Default for Line {
    fn default() -> Self {
        Self {
            door: Semaphore::new(1),
            turn: Arc::new(Semaphore::new(1)),
            moved: Arc::new(Mutex::new(Instant::now())),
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
        let mut granted = pin!(
            unconstrained(async {
                let _door = if returns { None } else { self.door.acquire().await.ok() };
                self.arrivals.notify_one();
                Arc::clone(&self.turn).acquire_owned().await.ok()
            })
            .fuse()
        );
        while !self.has_stalled(sender) && !sender.has_ended() {
            select_biased! {
                permit = granted => return Some(self.begin(permit?)),
                () = sender.sleep_until(self.stalls_at(sender)).fuse() => {}
            }
        }
        None
    }

    pub(super) fn has_stalled(&self, sender: &RequestSender) -> bool {
        self.stalls_at(sender) <= Instant::now()
    }

    /// Completes when a new caller waits for the turn.
    pub(super) async fn until_awaited(&self) {
        while self.door.available_permits() > 0 {
            self.arrivals.notified().await;
        }
    }

    /// A caller with a short timeout keeps most of it for its own attempts.
    fn stalls_at(&self, sender: &RequestSender) -> Instant {
        *self.moved.lock().ignore_poison() + STALLED_AFTER.min(sender.timeout() / 4)
    }

    fn begin(&self, _permit: OwnedSemaphorePermit) -> Turn {
        *self.moved.lock().ignore_poison() = Instant::now();
        Turn { _permit: ForkSafe::new(TurnPermit { moved: Arc::clone(&self.moved), _permit }) }
    }
}
