//! Makes new clients wait while the server is behind with the clients that it has.
//!
//! If a crowd of new clients delayed the renewals of the earlier ones, those would connect to
//! other members, and so add to the load until all sessions are lost. So the server reads nothing
//! from a new connection until a task gets its [turn](super::turns) without much delay.
//!
//! The client has finished its handshake by then, because members probe each other with one. It
//! gets no refusal, because it would connect again at once, which costs more than its wait.
//!
//! Clients that time out connect again, and these handshakes alone can overload the server. As a
//! last resort it then accepts slowly, which also delays new connections of members.

use super::turns::Turns;
use crate::erased::boxed;
use crate::logging::LoggedCondition;
use crate::poison::IgnorePoison;
use futures::FutureExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout};

/// The server is *overloaded* while a task of a client waits longer than this for its turn.
const TURN_DELAY_MAX: Duration = Duration::from_millis(100);
/// Beyond this delay the server accepts slowly. A renewal needs three turns.
const SLOW_ACCEPTS_FROM: Duration = Duration::from_millis(250);
/// How many new clients are admitted before the delay is measured again.
const ADMITTED_AT_ONCE: usize = 16;
/// After this time, a client with the default timeout has given up its first request.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The queue of the new connections of clients. The newest connection goes first: in the order of
/// arrival, a long queue would admit only clients that have timed out and connected again.
pub(super) struct NewClients {
    /// A connection holds a permit while it measures the delay.
    measuring: Semaphore,
    permit_is_free: Notify,
    is_far_behind: AtomicBool,
    refusing: Mutex<LoggedCondition>,
}

impl NewClients {
    pub(super) fn new() -> Self {
        Self {
            measuring: Semaphore::new(ADMITTED_AT_ONCE),
            permit_is_free: Notify::new(),
            is_far_behind: AtomicBool::new(false),
            refusing: Mutex::new(LoggedCondition::new(Duration::ZERO)),
        }
    }

    pub(super) fn needs_slow_accepts(&self) -> bool {
        // Only waiting clients measure the delay, so the flag is outdated without them.
        self.measuring.available_permits() < ADMITTED_AT_ONCE / 2
            && self.is_far_behind.load(Relaxed)
    }

    /// Waits until the server is not overloaded. Returns `false` if that takes too long.
    ///
    /// # Cancel safety
    /// A dropped future wakes no other connection, so drop it only at the server's shutdown.
    #[boxed]
    pub(super) async fn admit(&self, turns: &Turns) -> bool {
        let is_admitted = timeout(WAIT_MAX, self.until_in_time(turns)).await.is_ok();
        if self.measuring.available_permits() > 0 {
            self.permit_is_free.notify_last();
        }
        if !is_admitted && self.refusing.lock().ignore_poison().holds().is_some() {
            let cause = "the member is overloaded: give it more processor time, or add learners";
            tracing::warn!(cause, "clients are turned away");
        }
        is_admitted
    }

    #[boxed]
    async fn until_in_time(&self, turns: &Turns) {
        let _permit = loop {
            match self.measuring.try_acquire() {
                Ok(permit) => break permit,
                Err(_) => self.permit_is_free.notified().await,
            }
        };
        loop {
            let began = Instant::now();
            _ = timeout(SLOW_ACCEPTS_FROM, turns.clone().run(yield_now().boxed()).boxed()).await;
            let delay = began.elapsed();
            self.is_far_behind.store(delay >= SLOW_ACCEPTS_FROM, Relaxed);
            if delay <= TURN_DELAY_MAX {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests;
