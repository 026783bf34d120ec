//! The entries of a wait queue at one revision, and which of them may go on.
//!
//! Each rule admits the entries in the order of their create revisions. So a change needs only a
//! look at the oldest entry that waits, however long the queue is.
//!
//! Invariant: a stale mirror admits no entry too early. It can list older entries that are gone, or a
//! writer that has become a reader, but it cannot miss an older entry.

use crate::error::Result;
use crate::recipes::support::range_mirror::{from_json, is_stored};
use crate::recipes::support::session_key::SessionKey;
use crate::types::{Compare, Event, KeyValue, Revision};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};

/// How the value of a reader's entry begins.
pub(crate) const READER: &[u8] = b"read ";

/// Which entries of a queue may go on.
#[derive(Clone, Debug)]
pub(crate) enum Admits {
    /// This many of the oldest ones.
    Oldest(u32),
    /// The oldest one, and if that is a reader, all readers before the next writer.
    ReadersOrWriter,
    /// Those up to the create revision in the key `released`. A release is due when `count`
    /// entries with different values wait. Only the keys below `prefix` are entries, because the
    /// name may be in use with another count as soon as they are gone.
    Parties { count: u32, prefix: Bytes, released: Bytes },
}

/// The create revision and the key of an entry.
pub(super) type QueuePlace = (Revision, Bytes);

pub(crate) struct QueueMirror {
    admits: Admits,
    /// 0 until the queue has been read.
    pub(crate) revision: Revision,
    entries: BTreeMap<Bytes, KeyValue>,
    admitted: BTreeSet<QueuePlace>,
    waiting: BTreeSet<QueuePlace>,
    /// How many of the waiting entries have each value.
    waiting_values: BTreeMap<Bytes, usize>,
}

/// The key `released` of a barrier, as a mirror has it.
pub(crate) struct ReleaseMark {
    pub(crate) key: Bytes,
    /// The create revision of the newest party that may go on.
    pub(crate) up_to: u64,
    pub(super) written: u64,
}

impl ReleaseMark {
    pub(crate) fn is_unchanged(&self) -> Compare {
        Compare::mod_revision(&self.key).equals(self.written)
    }
}

impl QueueMirror {
    pub(super) fn new(admits: Admits) -> Self {
        let (entries, admitted, waiting, waiting_values) = Default::default();
        Self { admits, revision: 0.into(), entries, admitted, waiting, waiting_values }
    }

    pub(super) fn replace(&mut self, entries: Vec<KeyValue>, revision: Revision) -> Result<()> {
        *self = Self::new(self.admits.clone());
        entries.into_iter().for_each(|entry| self.insert(entry));
        self.revision = revision;
        self.admit().map(drop)
    }

    /// Returns the create revisions of the entries that have changed, or may go on now.
    pub(super) fn apply(&mut self, events: Vec<Event>, at: Revision) -> Result<Vec<Revision>> {
        let mut concerned = Vec::new();
        for event in events {
            match event {
                Event::Put { kv, .. } => {
                    self.remove(&kv.key);
                    concerned.push(kv.create_revision);
                    self.insert(kv);
                }
                Event::Delete { key, .. } => concerned.extend(self.remove(&key)),
            }
        }
        self.revision = at;
        concerned.extend(self.admit()?);
        Ok(concerned)
    }

    pub(super) fn has(&self, own: &SessionKey) -> bool {
        is_stored(own, &self.entries)
    }

    pub(super) fn has_place(&self, place: &QueuePlace) -> bool {
        self.admitted.contains(place) || self.waiting.contains(place)
    }

    pub(crate) fn has_admitted(&self, own: &SessionKey) -> bool {
        self.admitted.contains(&(own.created(), own.key().clone()))
    }

    /// `None` unless this is the queue of a barrier.
    pub(crate) fn release_mark(&self) -> Result<Option<ReleaseMark>> {
        let Admits::Parties { released: key, .. } = &self.admits else { return Ok(None) };
        let stored = self.entries.get(key);
        let written = stored.map_or(0, |kv| kv.mod_revision.get());
        Ok(Some(ReleaseMark { key: key.clone(), up_to: stored.map_or(Ok(0), from_json)?, written }))
    }

    pub(crate) fn is_release_due(&self) -> bool {
        let waiting = self.waiting_values.len();
        matches!(self.admits, Admits::Parties { count, .. } if waiting >= count as usize)
    }

    /// The newest party of the release that is due.
    pub(super) fn last_to_release(&self) -> Option<QueuePlace> {
        let Admits::Parties { count, .. } = self.admits else { return None };
        let mut values = BTreeSet::new();
        let is_new = |(_, key): &&QueuePlace| values.insert(&self.entries[key].value);
        self.waiting.iter().filter(is_new).nth((count as usize).checked_sub(1)?).cloned()
    }

    fn insert(&mut self, entry: KeyValue) {
        let is_entry = match &self.admits {
            Admits::Parties { prefix, .. } => entry.key.starts_with(prefix),
            _ => true,
        };
        if is_entry {
            self.waiting.insert((entry.create_revision, entry.key.clone()));
            *self.waiting_values.entry(entry.value.clone()).or_default() += 1;
        }
        self.entries.insert(entry.key.clone(), entry);
    }

    /// Returns the create revision of the key.
    fn remove(&mut self, key: &Bytes) -> Option<Revision> {
        let place = (self.entries.get(key)?.create_revision, key.clone());
        self.end_wait(&place);
        self.admitted.remove(&place);
        self.entries.remove(key);
        Some(place.0)
    }

    fn end_wait(&mut self, place: &QueuePlace) {
        let value = &self.entries[&place.1].value;
        if self.waiting.remove(place)
            && let Some(count) = self.waiting_values.get_mut(value)
        {
            *count -= 1;
            if *count == 0 {
                self.waiting_values.remove(value);
            }
        }
    }

    /// Returns the create revisions of the entries that it has admitted.
    fn admit(&mut self) -> Result<Vec<Revision>> {
        let released = self.release_mark()?.map_or(0, |mark| mark.up_to);
        let mut newly_admitted = Vec::new();
        while let Some(next) = self.waiting.first().cloned() {
            let is_reader = |(_, key): &QueuePlace| self.entries[key].value.starts_with(READER);
            let may_go_on = match self.admits {
                Admits::Oldest(count) => self.admitted.len() < count as usize,
                Admits::ReadersOrWriter => {
                    self.admitted.first().is_none_or(|holder| is_reader(holder) && is_reader(&next))
                }
                Admits::Parties { .. } => next.0.get() <= released,
            };
            if !may_go_on {
                break;
            }
            self.end_wait(&next);
            newly_admitted.push(next.0);
            self.admitted.insert(next);
        }
        Ok(newly_admitted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The rules as the recipes state them, for one entry.
    fn may_go_on(admits: &Admits, entry: &KeyValue, all: &BTreeMap<Bytes, KeyValue>) -> bool {
        let mut older = all.values().filter(|kv| kv.create_revision < entry.create_revision);
        let reads = |kv: &KeyValue| kv.value.starts_with(READER);
        match admits {
            Admits::Oldest(count) => older.count() < *count as usize,
            _ => older.all(|kv| reads(kv) && reads(entry)),
        }
    }

    proptest! {
        /// A step creates a reader or a writer, downgrades an entry, or deletes kv.
        #[test]
        fn a_mirror_admits_the_entries_that_the_rule_allows_and_reports_each_one(
            permits in 0u32..4,
            steps in prop::collection::vec((0u8..8, any::<bool>()), 0..80),
        ) {
            let admits = match permits {
                0 => Admits::ReadersOrWriter,
                _ => Admits::Oldest(permits),
            };
            let mut mirror = QueueMirror::new(admits.clone());
            let mut all = BTreeMap::<Bytes, KeyValue>::new();
            for (revision, (key, reads)) in (1u64..).map(Revision::from).zip(steps) {
                let key = Bytes::from(vec![key]);
                let old = all.remove(&key);
                let event = if old.is_some() && !reads {
                    Event::Delete { key, revision, prev: None }
                } else {
                    let kv = KeyValue {
                        key: key.clone(),
                        value: if reads { READER.into() } else { "write ".into() },
                        create_revision: old.map_or(revision, |kv| kv.create_revision),
                        mod_revision: revision,
                        version: 1,
                        lease: None,
                        expires_at: None,
                    };
                    all.insert(key, kv.clone());
                    Event::Put { kv, prev: None }
                };
                let before = mirror.admitted.clone();
                let concerned = mirror.apply(vec![event], revision).unwrap();
                let allowed = all.values().filter(|kv| may_go_on(&admits, kv, &all));
                let places = allowed.map(|kv| (kv.create_revision, kv.key.clone()));
                let allowed = BTreeSet::from_iter(places);
                prop_assert_eq!(&mirror.admitted, &allowed);
                prop_assert!(allowed.difference(&before).all(|new| concerned.contains(&new.0)));
                prop_assert_eq!(mirror.waiting_values.values().sum::<usize>(), mirror.waiting.len());
            }
        }
    }
}
