//! Takes a lock even if a thread has panicked while it held the lock.
//!
//! Unwrapping a poisoned lock would spread the panic to application threads, or abort the process in a destructor.

use std::sync::{LockResult, PoisonError};

/// The result of a call on a lock or a condition variable of the standard library.
pub(crate) trait IgnorePoison<T> {
    /// Returns the guard or the value, whether or not the lock is poisoned.
    fn ignore_poison(self) -> T;
}

impl<T> IgnorePoison<T> for LockResult<T> {
    fn ignore_poison(self) -> T {
        self.unwrap_or_else(PoisonError::into_inner)
    }
}
