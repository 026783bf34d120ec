//! Repeats the calls of a recipe through an outage, which can last much longer than the timeout of one call.
//!
//! `error/retryable.rs` says which errors are worth another attempt.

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
pub(crate) fn repeat_until_answered<T, F: Future<Output = Result<T>>>(
    client: &Client,
    call: impl FnMut() -> F,
) -> impl Future<Output = Result<T>> {
    repeat_while(client, Repeats::Logged, Error::is_retryable_after_reread, call)
}

/// Whether [`repeat_while`] logs each error after which it tries again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Repeats {
    Logged,
    Silent,
}

/// Repeats `call`, with growing pauses, while it fails with an error that `may_retry` accepts.
pub(crate) async fn repeat_while<T, F: Future<Output = Result<T>>>(
    client: &Client,
    repeats: Repeats,
    may_retry: impl Fn(&Error) -> bool,
    mut call: impl FnMut() -> F,
) -> Result<T> {
    let mut pauses = Backoff::outage();
    loop {
        // Each enclosing future would hold copies of an unboxed request, which overflows the stack of a debug build.
        let error = match Box::pin(call()).await {
            Err(error) if may_retry(&error) => error,
            answer => return answer,
        };
        if repeats == Repeats::Logged {
            report_retry(client, &error);
        }
        client.sleep(pauses.next()).await;
    }
}

/// Logs why a request is repeated. The client logs a lost session itself, and a compaction is no
/// failure. A recovered group does not know the client, which then registers again by itself.
pub(crate) fn report_retry(client: &Client, error: &Error) {
    let is_expected = matches!(error.kind(), ErrorKind::Compacted | ErrorKind::LeaseExpired)
        || *error.reason() == Reason::ClientForgotten;
    if !is_expected {
        client.warn("a request of a recipe has failed, and is repeated", error);
    }
}
