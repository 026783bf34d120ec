//! Takes a lock even if a thread has panicked while it held the lock.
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
