//! A message that waits to be sent, and that its caller can still withdraw.
//!
//! ```text
//! caller ─ CancelGuard ── cancelled, or dropped ──▶ the message is never sent, and its memory is free
//! sender ─ Unsent ─────── taken ──────────────────▶ the message was sent, and its outcome is unknown until the answer comes
//! ```
//!
//! The caller and the sending task race for the message, and exactly one of them gets it. So a caller that gives up
//! always knows whether its request was sent, however long the queue is.

use crate::util::poison::IgnorePoison;
use std::sync::{Arc, Mutex};

/// A queued message. The sending task takes the message out when it is ready to write it to the connection.
#[derive(Debug)]
pub(crate) struct Unsent<T>(Arc<Mutex<Option<T>>>);

/// Lets the caller cancel a queued message. Dropping the guard also cancels the message, unless it was already sent.
#[derive(Debug)]
pub(crate) struct CancelGuard<T>(Unsent<T>);

impl<T> Unsent<T> {
    pub(crate) fn new(message: T) -> (Self, CancelGuard<T>) {
        let shared = Arc::new(Mutex::new(Some(message)));
        (Self(Arc::clone(&shared)), CancelGuard(Self(shared)))
    }

    /// Takes the message to send it; `None` if it was cancelled.
    pub(crate) fn take(&self) -> Option<T> {
        self.0.lock().ignore_poison().take()
    }
}

impl<T> CancelGuard<T> {
    /// Cancels the message. Returns `true` if this call has withdrawn the message before the sending task took it.
    pub(crate) fn cancel(&self) -> bool {
        self.0.take().is_some()
    }
}

impl<T> Drop for CancelGuard<T> {
    fn drop(&mut self) {
        self.cancel();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queued_message_is_either_sent_or_cancelled_but_never_both() {
        let (unsent, guard) = Unsent::new(7);
        assert_eq!((unsent.take(), guard.cancel()), (Some(7), false));
        let (unsent, guard) = Unsent::new(7);
        assert_eq!((guard.cancel(), guard.cancel(), unsent.take()), (true, false, None));
        let (unsent, guard) = Unsent::new(7);
        drop(guard);
        assert_eq!(unsent.take(), None);
    }
}
