//! Lets an operator ask the leader of an election to hand over.
//!
//! The request is the empty key `quorate/election-priority/<name>/step-down-<token>`, under a lease
//! of the operator. The permission for an election covers that prefix. The key counts as no
//! priority, because its value is no number.

use super::observer::Leader;
use super::priority::PRIORITY_KIND;
use crate::client::Client;
use crate::client::operator::Admin;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::recipes::support::range_watch::{RangeUpdate, RangeWatch};
use crate::recipes::support::retry::{Repeats, repeat_while};
use crate::types::{FencingToken, KeyRange, recipe_prefix};
use std::future::pending;
use std::time::Duration;
use tokio::time::Instant;

/// A shorter leadership costs the group no watch.
const WATCH_AFTER: Duration = Duration::from_secs(2);
const WAIT_MAX: Duration = Duration::from_secs(30);
const READ_EVERY: Duration = Duration::from_millis(100);

/// # Elections
impl Admin<'_> {
    /// [Asks](super::Leadership::stop_requested) the leader of the election `name` to stop, and
    /// waits until it has resigned. Its session and its other locks go on. Returns that leader, or
    /// `None` if no candidate leads.
    ///
    /// Supervised work and `run_as_leader` campaign again, and win if they are alone or have the
    /// highest priority. After a call of `campaign`, the application has to drop its leadership.
    ///
    /// # Errors
    ///
    /// The error of the group, or [`DeadlinePassed`](Reason::DeadlinePassed) after 30 s.
    /// [`force_out`](Client::force_out) ends any leader.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the leader may still step down.
    pub async fn ask_to_step_down(self, name: impl AsRef<str>) -> Result<Option<Leader>> {
        let name = name.as_ref();
        let Some(leader) = self.client.election_leader(name).await? else { return Ok(None) };
        let session = self.client.session(WAIT_MAX).await?;
        let began = Instant::now();
        self.client
            .for_sessions()
            .put(request_key(name, leader.token), "")
            .lease(session.lease_id())
            .await?;
        let mut has_resigned = false;
        while !has_resigned && began.elapsed() < WAIT_MAX {
            self.client.sleep(READ_EVERY).await;
            match self.client.election_leader(name).await {
                Err(error) if error.is_retryable() => {}
                read => has_resigned = read?.is_none_or(|it| it.token != leader.token),
            }
        }
        // If this fails, the request expires with the session.
        _ = session.close().await;
        has_resigned
            .then_some(Some(leader))
            .ok_or(Reason::DeadlinePassed { waited: WAIT_MAX }.into())
    }
}

pub(super) fn request_key(name: &str, token: FencingToken) -> String {
    format!("{}step-down-{token}", recipe_prefix(PRIORITY_KIND, name))
}

/// Completes when the key of a request is written.
pub(super) async fn until_asked(client: &Client, key: &str) {
    client.sleep(WATCH_AFTER).await;
    let may_retry =
        |error: &Error| !client.is_final(error) && error.kind() != ErrorKind::PermissionDenied;
    let watch = || until_written(client, key);
    if repeat_while(client, Repeats::Silent, may_retry, watch).await.is_err() {
        return pending().await;
    }
    tracing::info!(key, "an operator has asked this leader to step down");
}

async fn until_written(client: &Client, key: &str) -> Result<()> {
    let (mut watch, found, _) = RangeWatch::open(client, KeyRange::key(key)).await?;
    let mut is_written = !found.is_empty();
    while !is_written {
        is_written = match watch.next().await? {
            RangeUpdate::Reread(found, _) => !found.is_empty(),
            RangeUpdate::Changes(changes) => !changes.events.is_empty(),
        };
    }
    Ok(())
}
