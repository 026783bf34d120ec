//! Backpressure on new connections: makes new clients wait while the server is behind with the clients that it has.
//!
//! If a crowd of new clients delayed the renewals of the earlier ones, those would connect to
//! other members, and so add to the load until all sessions are lost.
//!
//! A client of any version begins by asking for the status. If a connection begins with that
//! request, the server answers only when a task gets its [turn](super::turns) without much delay.
//! Any other first request is of an earlier client or of a node, and does not wait. The server
//! sends no refusal, because the client would repeat its request at once.
//!
//! The handshakes of a crowd alone can overload the server. So each accept waits for a turn too,
//! and the crowd stays in the kernel's queue. New connections of members wait there as well.

use crate::logging::LoggedCondition;
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::{Notify, Semaphore};
use tokio::task::yield_now;
use tokio::time::Instant;

/// The server is *overloaded* while a task of a client waits longer than this for its turn.
const TURN_DELAY_MAX: Duration = Duration::from_millis(100);
/// How many new clients are admitted before the delay is measured again.
const ADMITTED_AT_ONCE: usize = 16;
/// A client that waits alone, such as an operator's command, is admitted after this time.
const LONE_WAIT_MAX: Duration = Duration::from_secs(2);

/// The queue of new clients. The newest goes first: in the order of arrival, a long queue would
/// admit only clients that are about to time out.
pub(super) struct NewClients {
    /// A client holds a permit while it measures the delay.
    measuring: Semaphore,
    permit_is_free: Notify,
    overloaded: Mutex<LoggedCondition>,
}

impl NewClients {
    pub(super) fn new() -> Self {
        Self {
            measuring: Semaphore::new(ADMITTED_AT_ONCE),
            permit_is_free: Notify::new(),
            overloaded: Mutex::new(LoggedCondition::new(Duration::ZERO)),
        }
    }

    fn measuring(&self) -> usize {
        ADMITTED_AT_ONCE - self.measuring.available_permits()
    }

    /// Waits until the server is not overloaded. The calling task must be one that waits for turns.
    pub(super) fn admit(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // Declared first, so that it is dropped after the permit.
            let _wake_next = WakeNext(self);
            let _permit = loop {
                match self.measuring.try_acquire() {
                    Ok(permit) => break permit,
                    Err(_) => self.permit_is_free.notified().await,
                }
            };
            // The server moves a waiting handler into a new task, whose first poll needs no turn.
            yield_now().await;
            let began = Instant::now();
            while turn_delay().await > TURN_DELAY_MAX {
                if began.elapsed() < LONE_WAIT_MAX {
                    continue;
                }
                if self.overloaded.lock().ignore_poison().holds().is_some() {
                    tracing::warn!(
                        "the member is overloaded, so new clients wait: give it more processor time"
                    );
                }
                if self.measuring() == 1 {
                    return;
                }
            }
        })
    }
}

async fn turn_delay() -> Duration {
    let began = Instant::now();
    yield_now().await;
    began.elapsed()
}

/// Wakes the newest waiting client when another one is admitted or has gone.
struct WakeNext<'a>(&'a NewClients);

impl Drop for WakeNext<'_> {
    fn drop(&mut self) {
        if self.0.measuring() < ADMITTED_AT_ONCE {
            self.0.permit_is_free.notify_last();
        }
    }
}

#[cfg(test)]
mod tests;
