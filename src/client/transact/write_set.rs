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

use crate::erased::sort_by;
use crate::types::{KeyRange, KeyValue, Op, OpKind, PutOp, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The writes, by their first key.
#[derive(Default)]
pub(super) struct WriteSet(BTreeMap<Bytes, BufferedWrite>);

struct BufferedWrite {
    range: KeyRange,
    /// `None` if the range is deleted.
    put: Option<PutOp>,
}

impl WriteSet {
    pub(super) fn put(&mut self, put: PutOp) {
        self.insert(BufferedWrite { range: KeyRange::key(&put.key), put: Some(put) });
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

    /// The state in which the writes leave a key. `None` if they do not touch it.
    pub(super) fn get(&self, key: &[u8]) -> Option<Option<KeyValue>> {
        self.covering(key).map(|write| write.put.as_ref().map(entry))
    }

    /// Turns the entries that the group has in `range` into those that it would have after the writes, in key order.
    pub(super) fn apply_to(&self, range: &KeyRange, mut entries: Vec<KeyValue>) -> Vec<KeyValue> {
        entries.retain(|kv| self.covering(&kv.key).is_none());
        entries.extend(self.starting_in(range).filter_map(|write| write.put.as_ref().map(entry)));
        sort_by(&mut entries, |one, other| one.key.cmp(&other.key));
        entries
    }

    /// Empties the buffer, and returns its operations in key order.
    pub(super) fn take(&mut self) -> Vec<Op> {
        let op = |write: BufferedWrite| match write.put {
            Some(put) => Op(OpKind::Put(put)),
            None => Op::delete(write.range),
        };
        std::mem::take(&mut self.0).into_values().map(op).collect()
    }
}

fn entry(put: &PutOp) -> KeyValue {
    let (key, value, unknown) = (put.key.clone(), put.value.clone(), Revision::from(0));
    let lease = put.lease;
    KeyValue { key, value, create_revision: unknown, mod_revision: unknown, version: 0, lease }
}
