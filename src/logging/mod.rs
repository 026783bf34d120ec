//! Controls which log records reach the application's log, and how often.
//!
//! - [`LoggedCondition`] limits the records about a lasting condition, such as a member that is down. The condition is
//!   logged when it begins, when it ends, and once a minute in between. Code that retries ten times a second would
//!   otherwise write ten lines a second.
//! - openraft and tarpc log every message and every call. [`mod@quiet`] keeps these records from the application's
//!   subscriber, unless the application asks for them.

mod awaited;
mod quiet;

pub(crate) use awaited::{Awaited, IF_NO_MAJORITY};
pub(crate) use quiet::{Library, ScopedFuture, audible, quiet, quietly};

use std::time::Duration;
use tokio::time::Instant;

/// The time between two reminders of the same condition.
pub(crate) const REMIND_EVERY: Duration = Duration::from_secs(60);
/// How many times within [`REMIND_EVERY`] the beginning of a condition may be logged. Without this limit, a connection
/// that breaks every second would flood the log.
const BURST: usize = 3;

/// Rate-limits the log records about one lasting condition, such as a member that is down.
#[derive(Debug, Default)]
pub(crate) struct LoggedCondition {
    /// The minimum time that the condition must last before it is logged.
    patience: Duration,
    /// When the condition began. `None` while the condition does not hold.
    since: Option<Instant>,
    /// When the current occurrence of the condition was last logged. `None` if it was not logged yet, or has ended.
    logged: Option<Instant>,
    /// The last `BURST` times at which a beginning of the condition was logged, the oldest first.
    begun: [Option<Instant>; BURST],
    has_lasted: bool,
}

/// The kind of log record that the caller of `holds` must write now. `LoggedCondition` writes no records itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    /// The condition has begun.
    Begins,
    /// A reminder, with the time since the condition began.
    Lasts(Duration),
}

impl LoggedCondition {
    pub(crate) fn new(patience: Duration) -> Self {
        Self { patience, since: None, logged: None, begun: [None; BURST], has_lasted: false }
    }

    /// Call this whenever the condition is seen to hold. Returns the record to write, if one is due.
    pub(crate) fn holds(&mut self) -> Option<Due> {
        let now = Instant::now();
        let lasted = now - *self.since.get_or_insert(now);
        self.has_lasted = lasted >= self.patience;
        let is_recent = |at: Option<Instant>| at.is_some_and(|at| now - at < REMIND_EVERY);
        if lasted < self.patience || is_recent(self.logged) {
            return None;
        }
        if self.logged.is_none() {
            if is_recent(self.begun[0]) {
                return None;
            }
            self.begun.rotate_left(1);
            self.begun[BURST - 1] = Some(now);
        }
        match self.logged.replace(now) {
            None => Some(Due::Begins),
            Some(_) => Some(Due::Lasts(lasted)),
        }
    }

    /// Calls [`holds`](Self::holds) or [`ends`](Self::ends). Returns whether a record is due.
    pub(crate) fn is_due(&mut self, holds: bool) -> bool {
        if !holds {
            self.ends();
        }
        holds && self.holds().is_some()
    }

    /// Whether a call of `holds` has seen the condition last for at least `patience`, and it has not ended since.
    pub(crate) fn has_lasted(&self) -> bool {
        self.has_lasted
    }

    /// Call this whenever the condition is seen not to hold. If the condition was logged and is now over, returns how
    /// long it lasted.
    pub(crate) fn ends(&mut self) -> Option<Duration> {
        self.has_lasted = false;
        let since = self.since.take()?;
        self.logged.take().map(|_| since.elapsed())
    }
}

#[cfg(test)]
pub(crate) mod tests;
