//! Reads all keys of a range, and then watches the range for changes. Mirrors, shared configuration and observers of an
//! election use this to keep a *local copy* of the range current.
//!
//! ```text
//! read the range at revision 70 ─▶ entries ─▶ watch from 71 ─▶ changes, changes, …
//!                 ▲                              │
//!                 └── history was compacted ◀────┘
//! ```

use crate::backoff::Backoff;
use crate::client::{Client, Watch};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{Changes, KeyRange, KeyValue, Revision};
use futures::FutureExt;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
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
    /// A compaction made the watch miss changes, so the range was read again. Holds all entries and the read's
    /// revision.
    Reread(Vec<KeyValue>, Revision),
}

impl RangeWatch {
    /// Reads all entries, and opens a watch for later changes. Also returns the revision of the read.
    pub(super) async fn open(
        client: &Client,
        range: KeyRange,
    ) -> Result<(Self, Vec<KeyValue>, Revision)> {
        let (entries, revision) = client.range(range.clone()).read_all().await?;
        let watch = client.watch(range.clone()).from(revision.next()).await?;
        Ok((Self { client: client.clone(), range, watch }, entries, revision))
    }

    /// Waits for the next update, and retries during outages and transient refusals. A returned error is permanent: no
    /// more updates follow.
    ///
    /// Cancel safe: no update is lost if the future is dropped.
    pub(super) async fn next(&mut self) -> Result<RangeUpdate> {
        let mut pauses = Backoff::outage();
        loop {
            let next = match self.watch.recv().await {
                Err(error) if error.kind() == ErrorKind::Compacted => self.read_again().await,
                next => next.map(RangeUpdate::Changes),
            };
            match next {
                Err(error) if !self.client.is_final(&error) => {
                    tracing::warn!(%error, "a watch has failed, and is started again");
                }
                next => return next,
            }
            self.client.sleep(pauses.next()).await;
            let watch = self.client.watch(self.range.clone()).from(self.watch.position());
            // If the new watch cannot be opened, keep the failed watch. Its `recv` returns the same error in the next
            // iteration, which leads to another attempt to open a watch.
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
}

/// Runs `updates`, the future that keeps a local copy current, and returns the error that has ended it. Also logs that
/// the updates have ended. The application might not notice otherwise, because reads still return the old data.
pub(super) async fn until_end(updates: impl Future<Output = Error>) -> Error {
    // A panic here must come from the destructor of an application's value: the codec catches panics in decoding.
    let error = AssertUnwindSafe(updates).catch_unwind().await.unwrap_or_else(|_| {
        let detail = "the destructor of a replaced value has panicked".to_owned();
        Reason::WrongType { detail }.into()
    });
    match error.kind() {
        ErrorKind::Closed => tracing::info!("a local copy ends with its client"),
        _ => tracing::warn!(%error, "a local copy does not change any more"),
    }
    error
}

/// Returns why a local copy is no longer updated, or `None` while it is. The reason is the error that the updating task
/// has stored in `state`, or `Closed` if the task is gone without an error.
pub(super) fn end_of_copy<S>(
    state: &watch::Receiver<S>,
    client: &Client,
    end: impl Fn(&S) -> &Option<Error>,
) -> Option<Error> {
    // Check for the end of the task before reading the error. In the other order, the task could store its error and
    // end between the two steps, and this function would report `Closed` instead of that error.
    let has_ended = client.is_forked() || state.has_changed().is_err();
    let error = end(&state.borrow()).clone();
    error.or_else(|| has_ended.then(|| closed(client)))
}

/// Waits until the updating task has changed `state`, and marks the change as seen. Returns the result of `read`, or
/// the error that has ended the updates.
pub(super) async fn next_change<S, T>(
    state: &mut watch::Receiver<S>,
    client: &Client,
    end: fn(&S) -> &Option<Error>,
    read: fn(&S) -> T,
) -> Result<T> {
    if client.is_forked() {
        return Err(closed(client));
    }
    if state.changed().await.is_err() && end(&state.borrow()).is_none() {
        // The runtime is shutting down and has dropped the updating task. It drops tasks one by one, so the client may
        // not have noticed the shutdown yet. This sleep ends early as soon as the client notices.
        client.sleep(Duration::from_secs(1)).await;
        return Err(closed(client));
    }
    // The copy may have changed again since the wait ended. Mark the state that is read here as seen, so that the next
    // call does not report that change a second time.
    let state = state.borrow_and_update();
    end(&state).clone().map_or_else(|| Ok(read(&state)), Err)
}

fn closed(client: &Client) -> Error {
    client.ended().unwrap_or_else(|| Reason::Closed.into())
}
