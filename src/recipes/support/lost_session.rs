//! Lets elections, shards and jobs go on with a new session, until the application closes the session that it gave them.

use crate::client::{Client, Session};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::util::backoff::Backoff;
use futures::{FutureExt, select_biased};
use std::time::Duration;
use tokio::time::Instant;

/// The minimum delay before a lost session's lease is revoked. The normal delay is a tenth of the lease's time to live.
const REVOKE_DELAY_MIN: Duration = Duration::from_millis(100);
/// A denial this soon after the start of a recipe shows wrong settings, and ends the recipe at
/// once.
const START_TIME: Duration = Duration::from_secs(3);
/// How long later denials may last, as while an administrator replaces a role or a certificate.
const DENIAL_TIME: Duration = Duration::from_secs(60);
/// Failures that are further apart than this are unrelated. It exceeds the pause between attempts.
const UNRELATED_AFTER: Duration = Duration::from_secs(20);

/// Runs `work`, but fails with `SessionLost` as soon as the application closes `session`. That holds even if this
/// session was lost earlier and `work` now uses a new one.
pub(crate) async fn unless_closed<T>(
    session: &Session,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    select_biased! {
        () = session.closed().fuse() => Err(Reason::SessionLost.into()),
        result = work.fuse() => result,
    }
}

/// Decides whether a running recipe tries again after an error.
pub(crate) struct Recovery {
    /// The name of the recipe, for the log.
    recipe: String,
    pauses: Backoff,
    started: Instant,
    last_failure: Instant,
    denied_since: Option<Instant>,
    client: Client,
}

impl Recovery {
    pub(crate) fn new(session: &Session, recipe: &str) -> Self {
        Self {
            recipe: recipe.to_owned(),
            pauses: Backoff::outage(),
            started: Instant::now(),
            last_failure: Instant::now(),
            denied_since: None,
            client: session.client().clone(),
        }
    }

    /// Waits before the next attempt, and replaces `session` if it is lost. Returns a permanent
    /// error.
    pub(crate) async fn after(&mut self, error: Error, session: &mut Session) -> Result<()> {
        session.client().sleep(self.pause_after(error)?).await;
        if !session.is_alive() {
            *session = self.replacement(session).boxed().await?;
            // Reset the backoff, or the pause would grow with each lost session.
            self.pauses.reset();
        }
        Ok(())
    }

    pub(crate) fn note_success(&mut self) {
        self.pauses.reset();
        self.denied_since = None;
    }

    pub(crate) fn pause_after(&mut self, error: Error) -> Result<Duration> {
        let now = Instant::now();
        if now - std::mem::replace(&mut self.last_failure, now) > UNRELATED_AFTER {
            self.note_success();
        }
        let can_pass = match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::Unauthenticated => {
                let since = *self.denied_since.get_or_insert(now);
                since - self.started > START_TIME && now - since < DENIAL_TIME
            }
            _ => error.is_retryable_after_recovery(),
        };
        if !can_pass {
            return Err(error);
        }
        // The client logs a lost session itself.
        if *error.reason() != Reason::SessionLost {
            let detail = format_args!("{:?}: {error}", self.recipe);
            self.client.warn("a recipe cannot go on, and keeps trying", detail);
        }
        Ok(self.pauses.next())
    }

    async fn replacement(&mut self, lost: &Session) -> Result<Session> {
        revoke_lost(lost);
        self.pauses.reset();
        // `Session::reopen` would link the two sessions. Closing the old one would then revoke the
        // new lease before the application's work is dropped.
        loop {
            match lost.client().session(lost.ttl()).await {
                Err(error) => lost.client().sleep(self.pause_after(error)?).await,
                opened => return opened,
            }
        }
    }
}

/// Revokes the lease of a lost session, or a new session would wait for its keys until it expires.
/// A delay lets other work under the lost session stop first.
pub(crate) fn revoke_lost(lost: &Session) {
    lost.revoke_after((lost.ttl() / 10).max(REVOKE_DELAY_MIN));
}
