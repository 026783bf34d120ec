//! Requests for the progress of a client's watches.
//!
//! A background task polls the member for all watches of a client, and the member delays its answer until a watch has
//! changes. So the client does not learn that other keys have changed. A *prompt* makes the task send a call that the
//! member answers at once. One call answers all prompts that were made before it was sent.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Gives each prompt a number, starting at 1, and keeps at most one wake-up message in the task's channel.
#[derive(Debug, Default)]
pub(super) struct Prompts {
    latest: AtomicU64,
    /// Whether a message that wakes the task is in the task's channel.
    is_signalled: AtomicBool,
}

impl Prompts {
    /// Adds a prompt. Returns its number, and whether the caller has to wake the task.
    pub(super) fn add(&self) -> (u64, bool) {
        let number = self.latest.fetch_add(1, Ordering::SeqCst) + 1;
        (number, !self.is_signalled.swap(true, Ordering::SeqCst))
    }

    /// Returns the number of the latest prompt. The task calls this when it is woken, which re-enables the wake-up.
    pub(super) fn take(&self) -> u64 {
        self.is_signalled.store(false, Ordering::SeqCst);
        self.latest.load(Ordering::SeqCst)
    }
}
