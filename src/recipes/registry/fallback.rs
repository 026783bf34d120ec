//! The list of [`Client::discover_or_all`]: the instances that serve, or the others if none does.
//!
//! ```text
//! watch quorate/service/billing/        71: delete a ─┐
//!                                                     ├─▶ one step for revision 71 ─▶ changes of the list ─▶ Mirror
//! watch quorate/service-down/billing/   71: put a ────┘
//! ```
//!
//! Invariant: a revision is applied only when both watches have delivered it. Otherwise an instance that moves would be
//! missing for a moment.

use crate::client::Client;
use crate::error::Result;
use crate::recipes::support::range_mirror::by_key;
use crate::recipes::support::range_watch::{RangeUpdate, RangeWatch};
use crate::types::{Changes, Event, KeyRange, KeyValue, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;
use tokio::sync::Notify;

/// The positions of the two ranges in each pair.
const SERVING: usize = 0;
const DOWN: usize = 1;

/// Follows both ranges of a service. In the entries and events that it returns, the key is the id of the instance.
pub(super) struct FallbackWatch {
    watch: RangeWatch,
    ranges: [InstanceRange; 2],
    /// The revision of the entries.
    revision: Revision,
}

struct InstanceRange {
    prefix: String,
    entries: BTreeMap<Bytes, KeyValue>,
}

impl FallbackWatch {
    pub(super) async fn open(client: &Client, prefixes: [&str; 2]) -> Result<Self> {
        let ranges = prefixes.map(KeyRange::prefix).to_vec();
        let (watch, entries, revision) = RangeWatch::open_all(client, ranges).await?;
        let ranges = prefixes.map(|prefix| InstanceRange::of(prefix, &entries));
        Ok(Self { watch, ranges, revision })
    }

    /// The whole list, and its revision.
    pub(super) fn list(&self) -> (Vec<KeyValue>, Revision) {
        (self.ranges[self.listed()].entries.values().cloned().collect(), self.revision)
    }

    /// Which of the two ranges is the list.
    fn listed(&self) -> usize {
        if self.ranges[SERVING].entries.is_empty() { DOWN } else { SERVING }
    }

    /// Waits for the next update, and retries during outages and transient refusals. A returned error is permanent.
    /// After `progress` is notified, an update may only tell the revision.
    pub(super) async fn next(&mut self, progress: &Notify) -> Result<RangeUpdate> {
        match self.watch.next_or_progress(|| progress.notified()).await? {
            RangeUpdate::Changes(changes) => Ok(RangeUpdate::Changes(self.apply(&changes))),
            RangeUpdate::Reread(entries, revision) => {
                self.ranges =
                    self.ranges.each_ref().map(|it| InstanceRange::of(&it.prefix, &entries));
                self.revision = revision;
                Ok(RangeUpdate::Reread(self.list().0, revision))
            }
        }
    }

    /// Applies the changes of both ranges. Returns how the list has changed.
    fn apply(&mut self, changes: &Changes) -> Changes {
        let revision = changes.revision;
        let was_listed = self.listed();
        let value_in =
            |range: &InstanceRange, id: &Bytes| range.entries.get(id).map(|it| it.value.clone());
        let edits = self.ranges.each_ref().map(|range| range.edits(changes));
        // For each instance that may have changed, its description in the list before this revision.
        let mut before: BTreeMap<Bytes, Option<Bytes>> = (edits.iter().flatten())
            .map(|(id, _)| (id.clone(), value_in(&self.ranges[was_listed], id)))
            .collect();
        for (range, edits) in self.ranges.iter_mut().zip(edits) {
            for (id, entry) in edits {
                match entry {
                    Some(entry) => range.entries.insert(id, entry),
                    None => range.entries.remove(&id),
                };
            }
        }
        if self.listed() != was_listed {
            for id in self.ranges[DOWN].entries.keys() {
                before.entry(id.clone()).or_insert_with(|| value_in(&self.ranges[was_listed], id));
            }
        }
        // An instance that stays in the list with the same description causes no event. A load balancer would otherwise
        // replace its connection.
        let list = &self.ranges[self.listed()].entries;
        let events = before.into_iter().filter_map(|(key, old)| match list.get(&key) {
            Some(kv) if old.as_ref() == Some(&kv.value) => None,
            Some(kv) => Some(Event::Put { kv: kv.clone(), prev: None }),
            None => old.map(|_| Event::Delete { key, revision, prev: None }),
        });
        self.revision = revision;
        Changes { revision, events: events.collect() }
    }
}

impl InstanceRange {
    /// Takes the entries below `prefix`.
    fn of(prefix: &str, entries: &[KeyValue]) -> Self {
        let own = entries.iter().filter(|kv| kv.key.starts_with(prefix.as_bytes()));
        let entries = by_key(own.map(|kv| by_id(prefix, kv.clone())).collect());
        Self { prefix: prefix.to_owned(), entries }
    }

    /// Returns each id in this range that has changed, with its new entry if it has one.
    fn edits(&self, changes: &Changes) -> Vec<(Bytes, Option<KeyValue>)> {
        let edit = |event| match event {
            Event::Put { kv, .. } => {
                let kv = by_id(&self.prefix, kv);
                (kv.key.clone(), Some(kv))
            }
            Event::Delete { key, .. } => (id_in(&self.prefix, &key), None),
        };
        let own = changes.events.iter().filter(|it| it.key().starts_with(self.prefix.as_bytes()));
        own.cloned().map(edit).collect()
    }
}

fn by_id(prefix: &str, mut kv: KeyValue) -> KeyValue {
    kv.key = id_in(prefix, &kv.key);
    kv
}

fn id_in(prefix: &str, key: &Bytes) -> Bytes {
    key.slice(prefix.len().min(key.len())..)
}
