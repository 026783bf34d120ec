//! The health signal of an instance, and the limit on how often the registration follows it.

use std::future::pending;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The shortest time between two writes for changes of one signal. Without it, a signal that changes all the time would
/// fill the log, and wake every consumer each time.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct HealthSignal {
    /// `None` for an instance that always serves.
    receiver: Option<watch::Receiver<bool>>,
    /// When the next change may be written. `None` before the first change.
    next_write: Option<Instant>,
}

impl HealthSignal {
    pub(super) fn new(receiver: Option<watch::Receiver<bool>>) -> Self {
        Self { receiver, next_write: None }
    }

    /// Whether the instance serves now. Without a sender it does not: the task that checks the health may have panicked.
    pub(super) fn is_serving(&self) -> bool {
        self.receiver.as_ref().is_none_or(|it| it.has_changed().is_ok() && *it.borrow())
    }

    /// Waits until the signal differs from `written`, and the next write is allowed.
    pub(super) async fn until_differs(&mut self, written: bool) {
        if let Some(next_write) = self.next_write {
            sleep_until(next_write).await;
        }
        while self.is_serving() == written {
            let Some(receiver) = &mut self.receiver else { return pending().await };
            if receiver.changed().await.is_err() && !written {
                return pending().await;
            }
        }
    }

    /// Returns the state to write, and starts the interval before the next write.
    pub(super) fn begin_write(&mut self) -> bool {
        self.next_write = Some(Instant::now() + WRITE_INTERVAL);
        self.is_serving()
    }
}
