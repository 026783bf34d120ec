//! The buffered writes of a transaction's closure.
//!
//! A transaction may change each key only once, but a closure may write a key several times, or delete a range and then
//! put a key into it. So each write cuts its keys out of the earlier writes:
//!
//! ```text
//! delete a..z            a ──────────────── z
//! put m                  a ────── m ─────── z      delete a..m, put m, delete m\0..z
//! ```
//!
//! Invariant: no two writes of the buffer have a key in common.

use crate::types::{KeyRange, KeyValue, LeaseId, Op, OpKind, PutOp, Revision};
use crate::util::erased::sort_by;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::Duration;

/// The writes, by their first key.
#[derive(Default)]
pub(super) struct WriteSet(BTreeMap<Bytes, BufferedWrite>);

struct BufferedWrite {
    range: KeyRange,
    /// `None` if the range is deleted.
    put: Option<BufferedPut>,
}

pub(super) struct BufferedPut {
    pub(super) value: Bytes,
    pub(super) expiry: Expiry,
}

/// When a key expires after the commit.
#[derive(Clone, Copy, Debug)]
pub(super) enum Expiry {
    Never,
    With(LeaseId),
    /// The key keeps the lease that it has. Unlike `With`, that needs no right to use the lease.
    Kept(LeaseId),
    /// The commit finds a lease for this time to live.
    After(Duration),
}

impl Expiry {
    /// What an edit of a stored entry keeps.
    pub(super) fn of(stored: &KeyValue) -> Self {
        stored.lease.map_or(Self::Never, Self::Kept)
    }

    pub(super) fn after(time: Option<Duration>) -> Self {
        time.map_or(Self::Never, Self::After)
    }
}

impl WriteSet {
    pub(super) fn put(&mut self, key: &[u8], value: Bytes, expiry: Expiry) {
        let put = Some(BufferedPut { value, expiry });
        self.insert(BufferedWrite { range: KeyRange::key(key), put });
    }

    /// The range must not be empty.
    pub(super) fn delete(&mut self, range: KeyRange) {
        self.insert(BufferedWrite { range, put: None });
    }

    fn insert(&mut self, write: BufferedWrite) {
        let KeyRange { start, end } = &write.range;
        let first = self.covering(start).map(|old| &old.range.start);
        let later = self.starting_in(&write.range).map(|old| &old.range.start);
        let overlapping: Vec<_> = first.into_iter().chain(later).cloned().collect();
        for key in overlapping {
            let Some(old) = self.0.remove(&key) else { continue };
            // A put has only one key, so only a delete can leave a rest.
            let before = KeyRange { start: old.range.start, end: Some(start.clone()) };
            let after = end.clone().map(|start| KeyRange { start, end: old.range.end });
            for range in after.into_iter().chain([before]).filter(|rest| !rest.is_empty()) {
                self.0.insert(range.start.clone(), BufferedWrite { range, put: None });
            }
        }
        self.0.insert(start.clone(), write);
    }

    fn covering(&self, key: &[u8]) -> Option<&BufferedWrite> {
        let mut earlier = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        earlier.next_back().map(|(_, write)| write).filter(|write| write.range.contains(key))
    }

    fn starting_in(&self, range: &KeyRange) -> impl Iterator<Item = &BufferedWrite> {
        let later = self.0.range::<[u8], _>((Bound::Included(range.start()), Bound::Unbounded));
        later.map(|(_, write)| write).take_while(|write| range.contains(write.range.start()))
    }

    /// Whether a write concerns a key of `range`.
    pub(super) fn touches(&self, range: &KeyRange) -> bool {
        self.covering(range.start()).is_some() || self.starting_in(range).next().is_some()
    }

    /// The state in which the writes leave a key. `None` if they do not touch it.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<KeyValue>> {
        self.covering(key).map(BufferedWrite::entry)
    }

    /// Like [`get`](Self::get), with the expiry.
    pub(super) fn put_of(&self, key: &[u8]) -> Option<Option<&BufferedPut>> {
        self.covering(key).map(|write| write.put.as_ref())
    }

    /// Turns the entries that the group has in `range` into those that it would have after the writes, in key order.
    pub(super) fn apply_to(&self, range: &KeyRange, mut entries: Vec<KeyValue>) -> Vec<KeyValue> {
        entries.retain(|kv| self.covering(&kv.key).is_none());
        entries.extend(self.starting_in(range).filter_map(BufferedWrite::entry));
        sort_by(&mut entries, |one, other| one.key.cmp(&other.key));
        entries
    }

    pub(super) fn len(&self) -> usize {
        self.0.len()
    }

    /// The times to live that need a lease, in the order of their keys.
    pub(super) fn times(&self) -> Vec<Duration> {
        let time = |write: &BufferedWrite| match write.put.as_ref()?.expiry {
            Expiry::After(time) => Some(time),
            _ => None,
        };
        self.0.values().filter_map(time).collect()
    }

    /// The operations in key order. `leases` has a lease for each of [`times`](Self::times).
    pub(super) fn operations(&self, leases: &[LeaseId]) -> Vec<Op> {
        let mut leases = leases.iter().copied();
        let operation = |write: &BufferedWrite| {
            let Some(BufferedPut { value, expiry }) = &write.put else {
                return Op::delete(write.range.clone());
            };
            let mut put = PutOp::new(write.range.start.clone(), value.clone());
            match *expiry {
                Expiry::Never => {}
                Expiry::With(lease) => put.lease = Some(lease),
                Expiry::Kept(_) => put.ignore_lease = true,
                Expiry::After(_) => put.lease = leases.next(),
            }
            Op(OpKind::Put(put))
        };
        self.0.values().map(operation).collect()
    }
}

impl BufferedWrite {
    fn entry(&self) -> Option<KeyValue> {
        let BufferedPut { value, expiry } = self.put.as_ref()?;
        let lease = match *expiry {
            Expiry::With(lease) | Expiry::Kept(lease) => Some(lease),
            Expiry::Never | Expiry::After(_) => None,
        };
        Some(KeyValue {
            key: self.range.start.clone(),
            value: value.clone(),
            create_revision: Revision::from(0),
            mod_revision: Revision::from(0),
            version: 0,
            lease,
        })
    }
}
