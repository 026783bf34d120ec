//! One mirror of a wait queue, for all its waiters in this process.
//!
//! If each waiter read and watched the queue, the work would grow with the square of their number.
//! So one task follows the queue while any of them waits, and wakes only those that a change
//! concerns. For a barrier, that task also writes the releases.

mod mirror;

pub(crate) use mirror::{Admits, QueueMirror, READER, ReleaseMark};

use super::range_watch::{RangeUpdate, RangeWatch};
use super::retry::repeat_until_answered;
use super::session_key::SessionKey;
use crate::client::{Client, Task};
use crate::error::{Error, Reason, Result};
use crate::types::{Compare, KeyRange, Op, Revision};
use crate::util::poison::IgnorePoison;
use futures::channel::oneshot;
use mirror::QueuePlace;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use tokio::sync::Notify;

/// Counts one waiter of this process, until it is dropped.
pub(crate) struct LocalWaiter {
    client: Client,
    prefix: String,
    admits: Admits,
    slot: Arc<QueueSlot>,
}

#[derive(Default)]
struct QueueSlot(Mutex<Weak<SharedQueue>>);

/// The task ends when the last waiter drops this.
pub(crate) struct SharedQueue {
    followed: Arc<FollowedQueue>,
    _task: Task,
}

struct FollowedQueue {
    state: Mutex<QueueState>,
    /// Tells the task that its first read has not satisfied all waiters.
    needs_watch: Notify,
}

/// Dropping a sender wakes its waiter.
struct QueueState {
    mirror: QueueMirror,
    /// Why the task has ended.
    failure: Option<Error>,
    /// By the create revision of the waiter's entry.
    waiters: BTreeMap<Revision, oneshot::Sender<!>>,
    waiters_for_any_change: Vec<oneshot::Sender<!>>,
}

/// When a waiter looks at the mirror again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wake {
    /// When its own entry has changed, or may go on.
    ForOwnEntry,
    ForAnyChange,
}

impl LocalWaiter {
    /// For the queue of all keys below `prefix`.
    pub(crate) fn new(client: &Client, prefix: &str, admits: Admits) -> Self {
        let slot = client.local_state(&format!("{prefix}{admits:?}"));
        Self { client: client.clone(), prefix: prefix.to_owned(), admits, slot }
    }

    /// The waiters of this queue in this process.
    pub(crate) fn count(&self) -> usize {
        // The client's table of states has the further reference.
        Arc::strong_count(&self.slot) - 1
    }

    pub(crate) fn queue(&self) -> Arc<SharedQueue> {
        let mut slot = self.slot.0.lock().ignore_poison();
        if let Some(queue) = slot.upgrade().filter(|queue| queue.followed.state().failure.is_none())
        {
            return queue;
        }
        let state = QueueState {
            mirror: QueueMirror::new(self.admits.clone()),
            failure: None,
            waiters: BTreeMap::new(),
            waiters_for_any_change: Vec::new(),
        };
        let followed =
            Arc::new(FollowedQueue { state: Mutex::new(state), needs_watch: Notify::new() });
        let (client, range) = (self.client.clone(), KeyRange::prefix(&self.prefix));
        let own = Arc::clone(&followed);
        let _task = self.client.spawn(async move {
            let Err(error) = own.follow(&client, range).await;
            let mut state = own.state();
            state.failure = Some(error);
            state.wake_all();
        });
        let queue = Arc::new(SharedQueue { followed, _task });
        *slot = Arc::downgrade(&queue);
        queue
    }

    /// Waits until `own` may go on.
    pub(crate) async fn until_admitted(&self, own: &SessionKey) -> Result<()> {
        self.queue().until_admitted(own).await
    }

    /// Whether `own` may go on now.
    pub(crate) async fn is_admitted(&self, own: &SessionKey) -> Result<bool> {
        self.queue().until(own, Wake::ForOwnEntry, |mirror| Some(mirror.has_admitted(own))).await
    }
}

impl SharedQueue {
    pub(crate) async fn until_admitted(&self, own: &SessionKey) -> Result<()> {
        self.until(own, Wake::ForOwnEntry, |mirror| mirror.has_admitted(own).then_some(())).await
    }

    /// Waits until the mirror has `own`, and `decide` returns a result for it. Fails with
    /// `SessionLost` if the session or the entry is lost.
    pub(crate) async fn until<T>(
        &self,
        own: &SessionKey,
        wake: Wake,
        decide: impl Fn(&QueueMirror) -> Option<T>,
    ) -> Result<T> {
        let decided = async {
            loop {
                let (waker, woken) = oneshot::channel();
                {
                    let mut state = self.followed.state();
                    state.failure.clone().map_or(Ok(()), Err)?;
                    let has_arrived = state.mirror.revision >= own.created();
                    if has_arrived && !state.mirror.has(own) {
                        return Err(Reason::SessionLost.into());
                    }
                    if has_arrived && let Some(decision) = decide(&state.mirror) {
                        return Ok(decision);
                    }
                    if has_arrived && wake == Wake::ForAnyChange {
                        state.waiters_for_any_change.push(waker);
                    } else {
                        state.waiters.insert(own.created(), waker);
                    }
                    if state.mirror.revision.get() > 0 {
                        self.followed.needs_watch.notify_one();
                    }
                }
                _ = woken.await;
            }
        };
        own.session().unless_lost(decided).await?
    }
}

impl QueueState {
    fn wake_all(&mut self) {
        self.waiters.clear();
        self.waiters_for_any_change.clear();
    }

    fn apply(&mut self, update: RangeUpdate) -> Result<()> {
        match update {
            RangeUpdate::Reread(entries, revision) => {
                self.mirror.replace(entries, revision)?;
                self.wake_all();
            }
            RangeUpdate::Changes(changes) => {
                for created in self.mirror.apply(changes.events, changes.revision)? {
                    self.waiters.remove(&created);
                }
                self.waiters_for_any_change.clear();
            }
        }
        Ok(())
    }
}

impl FollowedQueue {
    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock().ignore_poison()
    }

    async fn follow(&self, client: &Client, range: KeyRange) -> Result<!> {
        let read = || client.range(range.clone()).read_all();
        let (entries, revision) = repeat_until_answered(client, read).await?;
        self.state().apply(RangeUpdate::Reread(entries, revision))?;
        self.needs_watch.notified().await;
        let mut watch = RangeWatch::for_caller(client, vec![range], revision.next());
        let mut last_release = None;
        loop {
            self.release_if_due(client, &mut last_release).await?;
            let update = Box::pin(watch.next()).await?;
            self.state().apply(update)?;
        }
    }

    /// Lets the next parties of a barrier go on. Each process that waits tries this write, because
    /// any other one may have died. `last` has the conditions of this task's last attempt.
    async fn release_if_due(
        &self,
        client: &Client,
        last: &mut Option<(u64, QueuePlace)>,
    ) -> Result<()> {
        let (mark, party) = {
            let mirror = &self.state().mirror;
            let mark = match mirror.release_mark()? {
                Some(mark) if mirror.is_release_due() => mark,
                _ => return Ok(()),
            };
            // While those conditions hold in the mirror, it has yet to see the outcome.
            let is_behind =
                |(written, party): &_| *written == mark.written && mirror.has_place(party);
            if last.as_ref().is_some_and(is_behind) {
                return Ok(());
            }
            let Some(party) = mirror.last_to_release() else { return Ok(()) };
            (mark, party)
        };
        let writer = client.for_sessions();
        let release = || {
            // The mark is deleted only without parties. So while one exists, an absent mark has not
            // been written and deleted meanwhile.
            let is_there = Compare::create_revision(&party.1).equals(party.0);
            let txn = writer.txn().when(is_there).when(mark.is_unchanged());
            txn.then(Op::put(&mark.key, party.0.to_string())).into_future()
        };
        _ = repeat_until_answered(client, release).await?;
        *last = Some((mark.written, party));
        Ok(())
    }
}
