//! Exponential backoff with jitter for the retries of a recipe, so that a group's clients do not all retry at once.

use crate::client::{Client, Session};
use crate::error::{ErrorKind, Result};
use std::time::Duration;

const SPAN_MIN: Duration = Duration::from_millis(50);
const SPAN_MAX: Duration = Duration::from_secs(2);

/// Each pause lasts a random time between `span / 2` and `span`. Then `span` doubles, up to `SPAN_MAX`.
pub(super) struct RetryPauses {
    span: Duration,
}

impl RetryPauses {
    pub(super) fn new() -> Self {
        Self { span: SPAN_MIN }
    }

    pub(super) async fn wait(&mut self, client: &Client) {
        let half = self.span / 2;
        self.span = (self.span * 2).min(SPAN_MAX);
        client.sleep(half + half * (getrandom::u32().unwrap_or(0) % 1024) / 1024).await;
    }
}

/// Repeats a read, or a write that is safe to repeat, until the group answers it or the session is lost.
pub(super) async fn until_answered<T, F: Future<Output = Result<T>>>(
    session: &Session,
    mut call: impl FnMut() -> F,
) -> Result<T> {
    let mut pauses = RetryPauses::new();
    loop {
        // Each enclosing future would hold copies of an unboxed request, which overflows the stack of a debug build.
        match session.run(Box::pin(call())).await? {
            // A compaction can remove the revision of a read between two of its pages.
            Err(error) if error.is_retryable() || error.kind() == ErrorKind::Compacted => {
                session.run(pauses.wait(session.client())).await?
            }
            answer => return answer,
        }
    }
}
