//! Reads all keys of a range, and then watches the range for changes. Mirrors, shared configuration and observers of an
//! election are built on this.
//!
//! ```text
//! read the range at revision 70 ─▶ entries ─▶ watch from 71 ─▶ changes, changes, …
//!                 ▲                              │
//!                 └── history was compacted ◀────┘
//! ```

use crate::client::backoff::Backoff;
use crate::client::runtime::RuntimeHandle;
use crate::client::{Client, Watch};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{Changes, KeyRange, KeyValue, Revision};
use tokio::sync::watch;

#[derive(Debug)]
pub(super) struct RangeWatch {
    client: Client,
    range: KeyRange,
    watch: Watch,
}

#[derive(Debug)]
pub(super) enum RangeUpdate {
    Changes(Changes),
    /// Changes were missed, because history was compacted past them. These are all entries, as of this revision.
    Reread(Vec<KeyValue>, Revision),
}

impl RangeWatch {
    /// Reads all entries, and opens a watch for later changes. Also returns the revision of the read.
    pub(super) async fn open(
        client: &Client,
        range: KeyRange,
    ) -> Result<(Self, Vec<KeyValue>, Revision)> {
        let (entries, revision) = client.read_all(range.clone()).await?;
        let watch = client.watch(range.clone()).from(revision.next()).await?;
        Ok((Self { client: client.clone(), range, watch }, entries, revision))
    }

    /// Waits for the next update, and retries during outages and transient refusals. An error that this returns is
    /// final.
    ///
    /// Cancel safe: no update is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> Result<RangeUpdate> {
        let mut backoff = Backoff::outage();
        loop {
            let next = match self.watch.recv().await {
                Err(error) if error.kind() == ErrorKind::Compacted => self.read_again().await,
                next => next.map(RangeUpdate::Changes),
            };
            match next {
                Err(error) if !self.is_final(&error) => {
                    tracing::warn!(%error, "a watch has failed, and is started again");
                }
                next => return next,
            }
            self.client.sender().sleep(backoff.next()).await;
            let watch = self.client.watch(self.range.clone()).from(self.watch.position());
            // If a new watch is refused, the old one returns its error again, and the next round tries once more.
            if let Ok(watch) = watch.await {
                self.watch = watch;
            }
        }
    }

    async fn read_again(&mut self) -> Result<RangeUpdate> {
        let (watch, entries, revision) = Self::open(&self.client, self.range.clone()).await?;
        *self = watch;
        Ok(RangeUpdate::Reread(entries, revision))
    }

    /// Whether a later attempt cannot succeed. For a remote client a refusal may be transient: its certificate may be
    /// renewed, or the member that it asks may be replaced. A failed member in this process does not come back.
    fn is_final(&self, error: &Error) -> bool {
        match error.kind() {
            ErrorKind::Closed | ErrorKind::InvalidInput => true,
            // History was compacted again between two pages of the read.
            ErrorKind::Compacted => false,
            _ if *error.reason() == Reason::GroupMismatch => true,
            _ => !error.is_retryable() && !self.client.sender().is_remote(),
        }
    }
}

/// Logs that a local copy gets no changes any more. Its readers go on with old data, and may not notice.
pub(super) fn log_end(error: &Error) {
    match error.kind() {
        ErrorKind::Closed => tracing::info!("a local copy ends with its client"),
        _ => tracing::warn!(%error, "a local copy does not change any more"),
    }
}

/// Why a local copy gets no changes any more: the error that its task has stored in the state, or that its runtime has
/// ended.
pub(super) fn end_of_copy<S>(
    state: &watch::Receiver<S>,
    runtime: &RuntimeHandle,
    end: impl Fn(&S) -> &Option<Error>,
) -> Option<Error> {
    // Checked before the error is read: the task stores the error first, and then drops the sender.
    let has_ended = runtime.is_forked() || state.has_changed().is_err();
    let error = end(&state.borrow()).clone();
    error.or_else(|| has_ended.then(|| runtime.closed()))
}
