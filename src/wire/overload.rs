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
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::Instant;

/// The server is *overloaded* while a task of a client waits longer than this for its turn.
const TURN_DELAY_MAX: Duration = Duration::from_millis(100);
/// Beyond this delay the server accepts slowly. A renewal needs three turns.
const SLOW_ACCEPTS_FROM: Duration = Duration::from_millis(250);
/// How many new clients are admitted before the delay is measured again.
const ADMITTED_AT_ONCE: usize = 16;
/// After this time, a client with the default timeout has given up its first request.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The queue of the new connections of clients.
pub(super) struct NewClients {
    first_in_line: Semaphore,
    latest_delay: Mutex<Duration>,
    refusing: Mutex<LoggedCondition>,
}

impl NewClients {
    pub(super) fn new() -> Self {
        Self {
            first_in_line: Semaphore::new(ADMITTED_AT_ONCE),
            latest_delay: Mutex::default(),
            refusing: Mutex::new(LoggedCondition::new(Duration::ZERO)),
        }
    }

    pub(super) fn needs_slow_accepts(&self) -> bool {
        // Only waiting clients measure the delay, so it is outdated without them.
        self.first_in_line.available_permits() == 0
            && *self.latest_delay.lock().ignore_poison() > SLOW_ACCEPTS_FROM
    }

    /// Waits until the server is not overloaded. Returns `false` if that takes too long.
    #[boxed]
    pub(super) async fn admit(&self, turns: &Turns) -> bool {
        let until = Instant::now() + WAIT_MAX;
        // The wait has no timer: it would cancel the measurements of a queue that is `WAIT_MAX`
        // long. Each client ahead gives up in time, because it has arrived earlier.
        let _first = self.first_in_line.acquire().await;
        while Instant::now() < until {
            let began = Instant::now();
            turns.clone().run(yield_now().boxed()).await;
            let delay = began.elapsed();
            *self.latest_delay.lock().ignore_poison() = delay;
            if delay <= TURN_DELAY_MAX {
                return true;
            }
        }
        if self.refusing.lock().ignore_poison().holds().is_some() {
            let cause = "the member is overloaded: give it more processor time, or add learners";
            tracing::warn!(cause, "clients are turned away");
        }
        false
    }
}

#[cfg(test)]
mod tests;
