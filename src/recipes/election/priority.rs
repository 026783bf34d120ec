//! The queue of an election, with the priorities of its candidates.
//!
//! Released versions take every key of the queue for a candidate, and its value for a name. So a priority is a *note*
//! of the wait queue: a separate key with the same last part and lease as the entry.
//!
//! ```text
//! quorate/election/scheduler/…a7-0            created 41  "node-1"  ◀ at the head: sees a higher priority, and queues again
//! quorate/election/scheduler/…b2-0            created 44  "node-2"
//! quorate/election-priority/scheduler/…b2-0   created 44  "10"
//! ```
//!
//! Invariants
//! - A candidate makes way by leaving the queue, and no candidate moves forward. So tokens still rise.
//! - A candidate makes way only for a *rival*: a candidate with a higher priority whose entry exists. A priority can
//!   outlive its entry, for example if an operator deletes the entry. All candidates would else make way for ever.
//! - A candidate with the highest priority never makes way, so one pass through the queue finds the leader.

use crate::client::{Client, Session};
use crate::error::{Error, ErrorKind, Result};
use crate::recipes::support::range_watch::{RangeUpdate, RangeWatch};
use crate::recipes::support::retry::{Repeats, repeat_while};
use crate::recipes::support::session_key::SessionKey;
use crate::recipes::support::wait_queue::WaitQueue;
use crate::types::{Event, KeyValue};
use crate::util::vec_map::VecMap;
use bytes::Bytes;
use futures::future::Either;
use futures::{FutureExt, select_biased};
use std::collections::BTreeSet;
use std::future::pending;
use std::time::Duration;
use tokio::time::Instant;

const KIND: &str = "election";
pub(super) const PRIORITY_KIND: &str = "election-priority";

#[derive(Clone, Debug)]
pub(super) struct PriorityQueue {
    pub(super) entries: WaitQueue,
    /// The priority of this candidate. A priority of 0 is not written.
    pub(super) priority: u32,
}

impl PriorityQueue {
    pub(super) fn new(name: &str) -> Self {
        Self { entries: WaitQueue::new(KIND, name).with_notes(PRIORITY_KIND, name), priority: 0 }
    }

    /// Waits until this candidate is at the head of the queue, and no rival waits behind it.
    pub(super) async fn wait_for_lead(
        &self,
        session: &Session,
        name: &Bytes,
    ) -> Result<SessionKey> {
        let note = (self.priority > 0).then(|| Bytes::from(self.priority.to_string()));
        loop {
            let waiting = self.entries.wait_with_note(session, name.clone(), note.clone());
            let (entry, priorities) = waiting.await?;
            let higher = priorities.iter().filter(|it| self.is_below(it));
            let rivals: BTreeSet<Bytes> = higher.map(|it| self.entries.entry_of(&it.key)).collect();
            if rivals.is_empty() || !self.entries.has_any(&entry, &rivals).await? {
                return Ok(entry);
            }
            // The destructor removes the entry in the background.
            drop(entry);
        }
    }

    /// Completes when one rival has waited for `time`, counted from this call at the earliest.
    pub(super) async fn until_outranked_for(&self, client: &Client, time: Duration) {
        let may_retry =
            |error: &Error| !client.is_final(error) && error.kind() != ErrorKind::PermissionDenied;
        let watch = || self.watch_rivals(client, time);
        if let Err(error) = repeat_while(client, Repeats::Logged, may_retry, watch).await {
            warn_unless_closed(&error);
            pending().await
        }
    }

    async fn watch_rivals(&self, client: &Client, time: Duration) -> Result<()> {
        let Some(range) = self.entries.notes() else { return pending().await };
        let (mut watch, priorities, _) = RangeWatch::open(client, range).await?;
        let mut rivals = self.rivals_among(&priorities, &VecMap::new());
        loop {
            let longest = rivals.iter().min_by_key(|(_, since)| **since);
            let has_waited = async {
                let Some((key, since)) = longest else { return pending().await };
                client.sleep(time.saturating_sub(since.elapsed())).await;
                key.clone()
            };
            let next = select_biased! {
                key = has_waited.fuse() => Either::Left(key),
                update = watch.next().fuse() => Either::Right(update?),
            };
            match next {
                Either::Left(key) => {
                    if client.get(self.entries.entry_of(&key)).await?.is_some() {
                        return Ok(());
                    }
                    rivals.remove(&key);
                }
                Either::Right(RangeUpdate::Reread(all, _)) => {
                    rivals = self.rivals_among(&all, &rivals);
                }
                Either::Right(RangeUpdate::Changes(changes)) => {
                    changes.events.into_iter().for_each(|event| self.apply(event, &mut rivals));
                }
            }
        }
    }

    /// For each higher priority, its key and the time at which the leader has first seen it.
    fn rivals_among(
        &self,
        priorities: &[KeyValue],
        known: &VecMap<Bytes, Instant>,
    ) -> VecMap<Bytes, Instant> {
        let since = |key| known.get(key).copied().unwrap_or_else(Instant::now);
        let higher = priorities.iter().filter(|it| self.is_below(it));
        higher.map(|it| (it.key.clone(), since(&it.key))).collect()
    }

    fn apply(&self, event: Event, rivals: &mut VecMap<Bytes, Instant>) {
        match event {
            Event::Put { kv, .. } if self.is_below(&kv) => {
                rivals.get_or_insert_with(kv.key, Instant::now);
            }
            Event::Put { kv, .. } => drop(rivals.remove(&kv.key)),
            Event::Delete { key, .. } => drop(rivals.remove(&key)),
        }
    }

    /// Whether this candidate's priority is below the stored one. A value that is not a number counts as 0.
    fn is_below(&self, stored: &KeyValue) -> bool {
        let priority = str::from_utf8(&stored.value).ok().and_then(|it| it.parse::<u32>().ok());
        priority.is_some_and(|it| it > self.priority)
    }
}

fn warn_unless_closed(error: &Error) {
    if error.kind() != ErrorKind::Closed {
        tracing::warn!(%error, "a leader cannot read the priorities of its election, and will not yield");
    }
}
