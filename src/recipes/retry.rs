//! Repeats the calls that a recipe makes under a session.

use crate::backoff::Backoff;
use crate::client::Session;
use crate::error::{ErrorKind, Result};

/// Repeats a read, or a write that is safe to repeat, until the group answers it or the session is lost.
pub(super) async fn until_answered<T, F: Future<Output = Result<T>>>(
    session: &Session,
    mut call: impl FnMut() -> F,
) -> Result<T> {
    let mut pauses = Backoff::outage();
    loop {
        // Each enclosing future would hold copies of an unboxed request, which overflows the stack of a debug build.
        match session.run(Box::pin(call())).await? {
            // A compaction can remove the revision of a read between two of its pages.
            Err(error) if error.is_retryable() || error.kind() == ErrorKind::Compacted => {
                session.run(session.client().sleep(pauses.next())).await?
            }
            answer => return answer,
        }
    }
}
