//! Reads all keys of a range, and then watches the range, also after failures and compactions.
//! Each recipe that follows a range uses this. Some keep a *local copy* current in a task.
//!
//! ```text
//! read the range at revision 70 ─▶ entries ─▶ watch from 71 ─▶ changes, changes, …
//!                 ▲                              │
//!                 └── history was compacted ◀────┘
//! ```

use crate::client::{Client, Pages, Watch, first_after};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{Changes, Consistency, Event, KeyRange, KeyValue, Revision};
use crate::util::backoff::Backoff;
use bytes::Bytes;
use futures::future::{join_all, select_all, try_join_all};
use futures::{FutureExt, select_biased};
use std::collections::BTreeMap;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::sync::watch;

/// How often a read beside a watch begins, if a compaction overtakes that watch.
const READS_MAX: usize = 3;

/// Follows one or more disjoint ranges, as if they were one.
#[derive(Debug)]
pub(crate) struct RangeWatch {
    client: Client,
    ranges: Vec<KeyRange>,
    deletes_only: bool,
    consistency: Consistency,
    /// Whether a call of the application waits for the changes. Such a call fails after a refusal.
    /// A local copy waits for the refusal to end, for example through a renewed certificate.
    has_caller: bool,
    /// The position until the watches are opened.
    first: Revision,
    /// One for each range, or none.
    watches: Vec<OpenWatch>,
    pauses: Backoff,
}

#[derive(Debug)]
struct OpenWatch {
    watch: Watch,
    /// Changes that wait until the other watches have reached their revision.
    received: Option<Changes>,
}

#[derive(Debug)]
pub(crate) enum RangeUpdate {
    Changes(Changes),
    /// A compaction made the watch miss changes, so the range was read again. Holds all entries and the read's
    /// revision.
    Reread(Vec<KeyValue>, Revision),
}

impl RangeWatch {
    /// For a local copy: reads all entries, and watches for later changes. Also returns the
    /// revision of the read.
    pub(crate) async fn open(
        client: &Client,
        range: KeyRange,
    ) -> Result<(Self, Vec<KeyValue>, Revision)> {
        Self::open_all(client, vec![range]).await
    }

    pub(crate) async fn open_all(
        client: &Client,
        ranges: Vec<KeyRange>,
    ) -> Result<(Self, Vec<KeyValue>, Revision)> {
        let mut watch = Self::for_copy(client, ranges, Consistency::Linearizable);
        let (entries, revision) = watch.read_and_watch().await?;
        Ok((watch, entries, revision))
    }

    /// For a local copy. Reads nothing, and opens no watch yet.
    pub(crate) fn for_copy(
        client: &Client,
        ranges: Vec<KeyRange>,
        consistency: Consistency,
    ) -> Self {
        Self { has_caller: false, consistency, ..Self::for_caller(client, ranges, 0.into()) }
    }

    /// Reads the first page of the only range, and watches from its revision on. Also returns the
    /// other pages. If they are compacted, go on with [`read_and_watch`](Self::read_and_watch).
    pub(crate) async fn read_first_page(&mut self) -> Result<(Vec<KeyValue>, Pages)> {
        let read = self.client.range(self.ranges[0].clone()).consistency(self.consistency);
        let mut pages = read.pages();
        let first = pages.next().await?.unwrap_or_default();
        self.watch_from(pages.revision()?.next()).await?;
        if self.consistency != Consistency::Linearizable {
            // Only the member's first answer to the watch says whether these entries may be stale.
            match self.watches[0].watch.progress().await {
                Err(error) if error.kind() != ErrorKind::Compacted => return Err(error),
                _ => {}
            }
        }
        Ok((first, pages))
    }

    /// For a call that waits for the changes from revision `first` on. Opens no watch yet.
    pub(crate) fn for_caller(client: &Client, ranges: Vec<KeyRange>, first: Revision) -> Self {
        Self {
            client: client.clone(),
            ranges,
            deletes_only: false,
            consistency: Consistency::Linearizable,
            has_caller: true,
            first,
            watches: Vec::new(),
            pauses: Backoff::outage(),
        }
    }

    /// Opens the watches at once, and only for deletions.
    pub(crate) async fn of_deletions(mut self) -> Result<Self> {
        self.deletes_only = true;
        self.watch_from(self.first).await?;
        Ok(self)
    }

    /// The first revision whose changes have not been returned.
    pub(crate) fn position(&self) -> Revision {
        let position = |it: &OpenWatch| match &it.received {
            Some(changes) => changes.revision,
            None => it.watch.position(),
        };
        self.watches.iter().map(position).min().unwrap_or(self.first)
    }

    /// Waits for the next update. A returned error is permanent: no more updates follow.
    ///
    /// Cancel safe: no update is lost if the future is dropped.
    pub(crate) async fn next(&mut self) -> Result<RangeUpdate> {
        loop {
            let error = match self.receive().await {
                Ok(changes) => return Ok(RangeUpdate::Changes(changes)),
                Err(error) => error,
            };
            if let Some((entries, revision)) = Box::pin(self.resume(error)).await? {
                return Ok(RangeUpdate::Reread(entries, revision));
            }
        }
    }

    /// Like [`next`](Self::next). But if the future of `pause` completes first, asks the member how
    /// far the ranges are unchanged, and returns that revision without events.
    pub(crate) async fn next_or_progress<F: Future<Output = ()>>(
        &mut self,
        pause: impl Fn() -> F,
    ) -> Result<RangeUpdate> {
        loop {
            let received = match self.receive().now_or_never() {
                Some(received) => received,
                None => Box::pin(self.receive_or_progress(pause())).await,
            };
            let error = match received {
                Ok(changes) => return Ok(RangeUpdate::Changes(changes)),
                Err(error) => error,
            };
            // A pause must not interrupt this, or a long read would never end.
            if let Some((entries, revision)) = Box::pin(self.resume(error)).await? {
                return Ok(RangeUpdate::Reread(entries, revision));
            }
        }
    }

    async fn receive_or_progress(&mut self, pause: impl Future<Output = ()>) -> Result<Changes> {
        let reports = join_all(self.watches.iter().map(|open| open.watch.progress()));
        select_biased! {
            changes = self.receive().fuse() => return changes,
            // Without an answer the position stays, which is still true.
            _ = pause.then(|()| reports).fuse() => {}
        }
        let revision = self.position().get().saturating_sub(1).into();
        Ok(Changes { revision, events: Vec::new() })
    }

    /// Waits for the next revision that changes a range, and returns its changes in all ranges.
    /// After an error, call [`resume`](Self::resume). Cancel safe.
    pub(crate) async fn receive(&mut self) -> Result<Changes> {
        if self.watches.is_empty() {
            self.watch_from(self.first).await?;
        }
        let changes = match &mut self.watches[..] {
            [only] => only.watch.recv().await?,
            _ => Box::pin(self.receive_merged()).await?,
        };
        self.pauses.reset();
        Ok(changes)
    }

    async fn receive_merged(&mut self) -> Result<Changes> {
        let revision = loop {
            for open in self.watches.iter_mut().filter(|it| it.received.is_none()) {
                open.received = open.watch.recv().now_or_never().transpose()?;
            }
            let received = self.watches.iter().filter_map(|it| it.received.as_ref());
            let Some(revision) = received.map(|it| it.revision).min() else {
                let each = self.watches.iter_mut().map(|it| Box::pin(it.watch.recv()));
                let (changes, index, _) = select_all(each).await;
                self.watches[index].received = Some(changes?);
                continue;
            };
            let lags = |it: &&OpenWatch| it.received.is_none() && it.watch.position() <= revision;
            let Some(lagging) = self.watches.iter().find(lags) else { break revision };
            // The position of a quiet watch can lag for many seconds. If the watch has ended,
            // `recv` reports that next.
            if !lagging.watch.progress().await.is_ok_and(|reached| reached >= revision) {
                self.client.sleep(self.pauses.next()).await;
            }
        };
        let take = |open: &mut OpenWatch| open.received.take_if(|it| it.revision == revision);
        let events = self.watches.iter_mut().filter_map(take).flat_map(|it| it.events).collect();
        Ok(Changes { revision, events })
    }

    /// Opens new watches after `error`, and retries until that succeeds or an error is permanent.
    /// If a compaction has removed changes, reads the ranges again, and returns that read.
    ///
    /// Cancel safe: the failed watch stays, and returns its error again.
    pub(crate) async fn resume(
        &mut self,
        mut error: Error,
    ) -> Result<Option<(Vec<KeyValue>, Revision)>> {
        loop {
            if error.kind() == ErrorKind::Compacted {
                match self.read_and_watch().await {
                    Ok(read) => return Ok(Some(read)),
                    Err(failed) => self.pause_after(failed).await?,
                }
            } else {
                self.pause_after(error).await?;
                match self.watch_from(self.position()).await {
                    Ok(()) => return Ok(None),
                    Err(failed) => error = failed,
                }
            }
        }
    }

    /// Waits before the next attempt, or returns `error` if it is permanent.
    pub(crate) async fn pause_after(&mut self, error: Error) -> Result<()> {
        let is_refusal = !error.is_retryable_after_reread();
        if self.client.is_final(&error) || (self.has_caller && is_refusal) {
            return Err(error);
        }
        self.client.warn("a watch has failed, and is started again", error);
        self.client.sleep(self.pauses.next()).await;
        Ok(())
    }

    /// Reads all ranges at one revision, and watches them from the next one.
    pub(crate) async fn read_and_watch(&mut self) -> Result<(Vec<KeyValue>, Revision)> {
        let mut read = Box::pin(self.read_at_one_revision()).await;
        for _ in 0..READS_MAX {
            if read.as_ref().is_err_and(|error| error.kind() == ErrorKind::Compacted) {
                read = Box::pin(self.read_beside_watch()).await;
            }
        }
        let (entries, revision) = read?;
        self.watch_from(revision.next()).await?;
        self.pauses.reset();
        Ok((entries, revision))
    }

    async fn read_at_one_revision(&self) -> Result<(Vec<KeyValue>, Revision)> {
        let first = self.client.range(self.ranges[0].clone()).consistency(self.consistency);
        let (mut pages, mut entries) = (first.pages(), Vec::new());
        while let Some(page) = pages.next().await? {
            entries.extend(page);
        }
        let revision = pages.revision()?;
        for range in &self.ranges[1..] {
            entries.extend(self.client.range(range.clone()).at(revision).read_all().await?.0);
        }
        Ok((entries, revision))
    }

    /// Reads ranges that take longer to read than the history lasts. Each page is of the newest
    /// revision, and a watch brings the earlier pages up to that revision.
    async fn read_beside_watch(&self) -> Result<(Vec<KeyValue>, Revision)> {
        let start = self.client.sender().revision(None).await?.next();
        let mut beside = Self::for_caller(&self.client, self.ranges.clone(), start);
        beside.watch_from(start).await?;
        let mut entries = BTreeMap::new();
        for range in &self.ranges {
            let mut rest = Some(range.clone());
            while let Some(range) = rest.take_if(|rest| !rest.is_empty()) {
                // A linearizable read, so that no page is older than a change that was applied.
                let mut pages = self.client.range(range.clone()).pages();
                let page = pages.next().await?.unwrap_or_default();
                if !pages.is_done()
                    && let Some(last) = page.last()
                {
                    rest = Some(KeyRange { start: first_after(&last.key), ..range });
                }
                entries.extend(page.into_iter().map(|kv| (kv.key.clone(), kv)));
                beside.apply_up_to(pages.revision()?, &mut entries).await?;
            }
        }
        let revision = beside.position().get().saturating_sub(1).into();
        Ok((entries.into_values().collect(), revision))
    }

    /// Applies all changes up to `revision`, and perhaps later ones. Fails in an outage.
    async fn apply_up_to(
        &mut self,
        revision: Revision,
        entries: &mut BTreeMap<Bytes, KeyValue>,
    ) -> Result<()> {
        while self.position() <= revision {
            let Some(changes) = self.receive().now_or_never() else {
                try_join_all(self.watches.iter().map(|open| open.watch.progress())).await?;
                continue;
            };
            for event in changes?.events {
                match event {
                    Event::Put { kv, .. } => entries.insert(kv.key.clone(), kv),
                    Event::Delete { key, .. } => entries.remove(&key),
                };
            }
        }
        Ok(())
    }

    async fn watch_from(&mut self, first: Revision) -> Result<()> {
        let mut watches = Vec::with_capacity(self.ranges.len());
        for range in &self.ranges {
            let watch = self.client.watch(range.clone()).from(first);
            let watch = if self.deletes_only { watch.deletes_only() } else { watch };
            watches.push(OpenWatch { watch: watch.await?, received: None });
        }
        self.watches = watches;
        Ok(())
    }
}

/// Runs `updates`, the future that keeps a local copy current, and returns the error that has ended it. Also logs that
/// the updates have ended. The application might not notice otherwise, because reads still return the old data.
pub(crate) async fn until_end(updates: impl Future<Output = Error>) -> Error {
    // A panic here must come from the destructor of an application's value: the codec catches panics in decoding.
    let error = AssertUnwindSafe(updates).catch_unwind().await.unwrap_or_else(|_| {
        let detail = "the destructor of a replaced value has panicked".to_owned();
        Reason::WrongType { detail }.into()
    });
    match error.kind() {
        ErrorKind::Closed => tracing::debug!("a local copy ends with its client"),
        _ => tracing::warn!(%error, "a local copy does not change any more"),
    }
    error
}

/// Returns why a local copy is no longer updated, or `None` while it is. The reason is the error that the updating task
/// has stored in `state`, or `Closed` if the task is gone without an error.
pub(crate) fn end_of_copy<S>(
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
pub(crate) async fn next_change<S, T>(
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
