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

use crate::backoff::Backoff;
use crate::client::{Client, Watch};
use crate::error::{ErrorKind, Result};
use crate::recipes::range_watch::RangeUpdate;
use crate::types::{Changes, Event, KeyRange, KeyValue, Revision};
use bytes::Bytes;
use futures::{FutureExt, select_biased};
use std::collections::BTreeMap;

/// The positions of the two ranges in each pair.
const SERVING: usize = 0;
const DOWN: usize = 1;
/// How often both ranges are read if a compaction comes between the two reads.
const READS_MAX: usize = 3;

/// Follows both ranges of a service. In the entries and events that it returns, the key is the id of the instance.
pub(super) struct FallbackWatch {
    client: Client,
    ranges: [InstanceRange; 2],
    /// The revision of the entries.
    revision: Revision,
}

struct InstanceRange {
    prefix: String,
    entries: BTreeMap<Bytes, KeyValue>,
    watch: Watch,
    /// The changes that the watch has delivered, and that are not applied yet.
    received: Option<Changes>,
}

impl FallbackWatch {
    /// Reads both ranges at one revision, and watches them from the next one.
    pub(super) async fn open(client: &Client, [serving, down]: [&str; 2]) -> Result<Self> {
        let mut reads = 1;
        loop {
            let (first, revision) = client.range(KeyRange::prefix(serving)).read_all().await?;
            match client.range(KeyRange::prefix(down)).at(revision).read_all().await {
                Err(error) if error.kind() == ErrorKind::Compacted && reads < READS_MAX => {
                    reads += 1
                }
                second => {
                    let ranges = [
                        InstanceRange::open(client, serving, first, revision).await?,
                        InstanceRange::open(client, down, second?.0, revision).await?,
                    ];
                    return Ok(Self { client: client.clone(), ranges, revision });
                }
            }
        }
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
    pub(super) async fn next(&mut self) -> Result<RangeUpdate> {
        let mut pauses = Backoff::outage();
        loop {
            let next = match self.next_revision().await {
                Ok(revision) => Ok(RangeUpdate::Changes(self.apply(revision))),
                Err(error) if error.kind() == ErrorKind::Compacted => self.read_again().await,
                Err(error) => Err(error),
            };
            match next {
                Err(error) if !self.client.is_final(&error) => {
                    tracing::warn!(%error, "a watch has failed, and is started again");
                }
                next => return next,
            }
            self.client.sleep(pauses.next()).await;
            for range in &mut self.ranges {
                let watch = self.client.watch(KeyRange::prefix(&range.prefix));
                // If the new watch cannot be opened, the failed one stays, and returns its error again.
                if let Ok(watch) = watch.from(range.watch.position()).await {
                    range.watch = watch;
                }
            }
        }
    }

    async fn read_again(&mut self) -> Result<RangeUpdate> {
        *self = Self::open(&self.client, self.ranges.each_ref().map(|it| &*it.prefix)).await?;
        let (entries, revision) = self.list();
        Ok(RangeUpdate::Reread(entries, revision))
    }

    /// Waits for the next revision that changes a range, until both watches have delivered all up to it.
    async fn next_revision(&mut self) -> Result<Revision> {
        let mut pauses = Backoff::outage();
        loop {
            for range in self.ranges.iter_mut().filter(|it| it.received.is_none()) {
                range.received = range.watch.recv().now_or_never().transpose()?;
            }
            let received = self.ranges.iter().filter_map(|it| it.received.as_ref());
            let Some(revision) = received.map(|it| it.revision).min() else {
                let [serving, down] = &mut self.ranges;
                select_biased! {
                    changes = serving.watch.recv().fuse() => serving.received = Some(changes?),
                    changes = down.watch.recv().fuse() => down.received = Some(changes?),
                }
                continue;
            };
            let lags =
                |it: &&InstanceRange| it.received.is_none() && it.watch.position() <= revision;
            let Some(lagging) = self.ranges.iter().find(lags) else { return Ok(revision) };
            // The position of a quiet watch can lag for many seconds. If the watch has ended, `recv` reports that next.
            if !lagging.watch.progress().await.is_ok_and(|reached| reached >= revision) {
                self.client.sleep(pauses.next()).await;
            }
        }
    }

    /// Applies the received changes of `revision`. Returns how the list has changed.
    fn apply(&mut self, revision: Revision) -> Changes {
        let was_listed = self.listed();
        let value_in =
            |range: &InstanceRange, id: &Bytes| range.entries.get(id).map(|it| it.value.clone());
        let edits = self.ranges.each_mut().map(|range| range.take_edits(revision));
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
    async fn open(
        client: &Client,
        prefix: &str,
        entries: Vec<KeyValue>,
        revision: Revision,
    ) -> Result<Self> {
        let watch = client.watch(KeyRange::prefix(prefix)).from(revision.next()).await?;
        let entries = entries.into_iter().map(|kv| by_id(prefix, kv));
        let entries = entries.map(|kv| (kv.key.clone(), kv)).collect();
        Ok(Self { prefix: prefix.to_owned(), entries, watch, received: None })
    }

    /// Takes the received changes if they are those of `revision`. Returns each id with its new entry, if it has one.
    fn take_edits(&mut self, revision: Revision) -> Vec<(Bytes, Option<KeyValue>)> {
        let changes = self.received.take_if(|it| it.revision == revision);
        let edit = |event| match event {
            Event::Put { kv, .. } => {
                let kv = by_id(&self.prefix, kv);
                (kv.key.clone(), Some(kv))
            }
            Event::Delete { key, .. } => (id_in(&self.prefix, &key), None),
        };
        changes.into_iter().flat_map(|it| it.events).map(edit).collect()
    }
}

fn by_id(prefix: &str, mut kv: KeyValue) -> KeyValue {
    kv.key = id_in(prefix, &kv.key);
    kv
}

fn id_in(prefix: &str, key: &Bytes) -> Bytes {
    key.slice(prefix.len().min(key.len())..)
}
