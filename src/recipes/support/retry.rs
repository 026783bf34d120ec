//! Repeats the calls that a recipe makes under a session.

use crate::client::{Client, Session};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::util::backoff::Backoff;

/// Repeats a read, or a write that is safe to repeat, until the group answers it or the session is lost.
pub(crate) async fn until_answered<T, F: Future<Output = Result<T>>>(
    session: &Session,
    call: impl FnMut() -> F,
) -> Result<T> {
    session.unless_lost(repeat_until_answered(session.client(), call)).await?
}

/// Like [`until_answered`], for work that belongs to no single session.
pub(crate) async fn repeat_until_answered<T, F: Future<Output = Result<T>>>(
    client: &Client,
    mut call: impl FnMut() -> F,
) -> Result<T> {
    let mut pauses = Backoff::outage();
    loop {
        // Each enclosing future would hold copies of an unboxed request, which overflows the stack of a debug build.
        match Box::pin(call()).await {
            Err(error) if error.is_retryable_after_reread() => {
                report_retry(client, &error);
                client.sleep(pauses.next()).await;
            }
            answer => return answer,
        }
    }
}

/// Logs why a request is repeated. The client logs a lost session itself, and a compaction is no
/// failure. A successor group does not know the client, which then registers again by itself.
pub(crate) fn report_retry(client: &Client, error: &Error) {
    let is_expected = matches!(error.kind(), ErrorKind::Compacted | ErrorKind::LeaseExpired)
        || *error.reason() == Reason::ClientForgotten;
    if !is_expected {
        client.warn("a request of a recipe has failed, and is repeated", error);
    }
}
