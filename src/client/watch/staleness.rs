//! Tells whether the watches of a client may be missing changes that the group has committed.
//!
//! The watches of a client share one *waiting call* (a long poll) to a member. They may be stale in three cases:
//!
//! ```text
//! the member says so in its answer     it is not ready: it has no Raft leader, or is behind
//! the call has failed                  until a later call is answered
//! the answer is overdue                the network has dropped the connection without telling the client
//! ```

use super::buffer::lock;
use crate::api::{Response, WatchResponse};
use crate::error::Result;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How long the member may hold a waiting call before it answers without changes.
const WAIT: Duration = Duration::from_secs(20);
/// Replaces `WAIT` once the application has asked whether its watches are stale. With the shorter wait the client
/// notices a dropped connection sooner, at the cost of more calls.
const WAIT_IF_ASKED: Duration = Duration::from_secs(2);
/// The grace period after the long poll's wait has ended. An answer that has not arrived by then is overdue.
const LATE: Duration = Duration::from_secs(2);

/// Tells whether the watches of a client are stale. The task that makes the calls records their results here, and the
/// application asks `is_stale`.
#[derive(Debug, Default)]
pub(crate) struct Staleness(Mutex<Calls>);

#[derive(Debug, Default)]
struct Calls {
    was_asked: bool,
    is_member_stale: bool,
    has_failed: bool,
    /// The time at which the answer to the current call becomes overdue. `None` once the answer has arrived.
    overdue: Option<Instant>,
}

impl Staleness {
    pub(crate) fn is_stale(&self) -> bool {
        let mut calls = lock(&self.0);
        calls.was_asked = true;
        let is_overdue = calls.overdue.is_some_and(|overdue| Instant::now() > overdue);
        calls.is_member_stale || calls.has_failed || is_overdue
    }

    /// How long the member may hold the next waiting call. After a failed call this is zero: the watches count as stale
    /// until the next answer, so the member must not delay that answer.
    pub(super) fn wait(&self) -> Duration {
        match &*lock(&self.0) {
            Calls { has_failed: true, .. } => Duration::ZERO,
            Calls { was_asked: true, .. } => WAIT_IF_ASKED,
            Calls { .. } => WAIT,
        }
    }

    /// Records that a call was sent, whose answer the member may delay by up to `wait`.
    pub(super) fn sent(&self, wait: Duration) {
        let mut calls = lock(&self.0);
        // If the previous call was overdue, count it as failed. The watches then stay stale until an answer shows that
        // the connection works.
        calls.has_failed |= calls.overdue.is_some_and(|overdue| Instant::now() > overdue);
        calls.overdue = Some(Instant::now() + wait + LATE);
    }

    /// Records the result of a call.
    pub(super) fn note(&self, answer: &Result<Response>) {
        match answer {
            Ok(Response::Watch(WatchResponse::Step { .. })) => self.answered(false),
            Ok(Response::StaleWatch(WatchResponse::Step { .. })) => self.answered(true),
            _ => self.failed(),
        }
    }

    /// Records a pushed step. A stale member pushes none. The call goes on, so its answer can still become overdue.
    pub(super) fn note_push(&self) {
        let mut calls = lock(&self.0);
        (calls.is_member_stale, calls.has_failed) = (false, false);
    }

    fn answered(&self, is_member_stale: bool) {
        let mut calls = lock(&self.0);
        (calls.is_member_stale, calls.has_failed, calls.overdue) = (is_member_stale, false, None);
    }

    fn failed(&self) {
        lock(&self.0).has_failed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn watches_are_stale_if_a_call_fails_or_is_overdue_or_the_member_is_not_ready() {
        let staleness = Staleness::default();
        assert_eq!(staleness.wait(), WAIT);
        assert!(!staleness.is_stale());
        assert_eq!(staleness.wait(), WAIT_IF_ASKED);
        staleness.sent(WAIT_IF_ASKED);
        tokio::time::advance(WAIT_IF_ASKED + LATE).await;
        assert!(!staleness.is_stale());
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(staleness.is_stale());
        staleness.sent(WAIT_IF_ASKED);
        assert!(staleness.is_stale(), "a new call proves nothing");
        staleness.answered(true);
        assert!(staleness.is_stale());
        staleness.answered(false);
        assert!(!staleness.is_stale());
        staleness.failed();
        assert!(staleness.is_stale() && staleness.wait().is_zero());
    }
}
