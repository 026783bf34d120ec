//! Goes on after a panic: takes a lock that the panic has poisoned, and reads its message.
//!
//! Unwrapping a poisoned lock would spread the panic to application threads, or abort the process in a destructor.

use std::sync::{LockResult, PoisonError};

/// Extends the `LockResult` that the standard library's locks and condition variables return.
pub(crate) trait IgnorePoison<T> {
    /// Returns the guard or the value, whether or not the lock is poisoned.
    fn ignore_poison(self) -> T;
}

impl<T> IgnorePoison<T> for LockResult<T> {
    fn ignore_poison(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}

/// The message of a panic.
pub(crate) fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("a panic without a message").to_owned()
}
