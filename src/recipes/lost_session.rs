//! Lets elections, shards and jobs go on with a new session, until the application closes the session that it gave them.

use crate::backoff::Backoff;
use crate::client::Session;
use crate::error::{Error, Reason, Result};
use futures::{FutureExt, select_biased};
use std::time::Duration;

/// The minimum delay before a lost session's lease is revoked. The normal delay is a tenth of the lease's time to live.
const REVOKE_DELAY_MIN: Duration = Duration::from_millis(100);

/// Runs `work`, but fails with `SessionLost` as soon as the application closes `session`. That holds even if this
/// session was lost earlier and `work` now uses a new one.
pub(super) async fn unless_closed<T>(
    session: &Session,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    select_biased! {
        () = session.closed().fuse() => Err(Reason::SessionLost.into()),
        result = work.fuse() => result,
    }
}

/// Prepares another attempt after `error`: waits, and replaces `session` if it is lost. Returns a permanent error.
pub(super) async fn recover(
    session: &mut Session,
    error: Error,
    pauses: &mut Backoff,
) -> Result<()> {
    if !may_pass(&error) {
        return Err(error);
    }
    session.client().sleep(pauses.next()).await;
    if !session.is_alive() {
        *session = replacement(session).boxed().await?;
        // Reset the backoff, or the pause would grow with each lost session.
        pauses.reset();
    }
    Ok(())
}

/// Whether a later attempt can succeed. A full group gets space when keys are deleted or the history is compacted.
pub(crate) fn may_pass(error: &Error) -> bool {
    error.is_retryable() || matches!(error.reason(), Reason::NoSpace | Reason::SessionLost)
}

/// Revokes the lease of a lost session, or a new session would wait for its keys until it expires.
/// A delay lets other work under the lost session stop first.
pub(crate) fn revoke_lost(lost: &Session) {
    lost.revoke_after((lost.ttl() / 10).max(REVOKE_DELAY_MIN));
}

async fn replacement(lost: &Session) -> Result<Session> {
    revoke_lost(lost);
    // Do not use `Session::reopen` here. It links the two sessions, so closing the old session would revoke the new
    // lease before the application's work is dropped.
    let mut pauses = Backoff::outage();
    loop {
        match lost.client().session(lost.ttl()).await {
            Err(error) if may_pass(&error) => lost.client().sleep(pauses.next()).await,
            opened => return opened,
        }
    }
}
