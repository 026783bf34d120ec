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

use crate::api::check_deadline;
use crate::error::Result;
use crate::types::{
    Expiry, KeyRange, KeyValue, LeaseId, Moment, Op, OpKind, PutDeadline, PutOp, Revision,
};
use crate::util::erased::sort_by;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::time::SystemTime;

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
    pub(super) expiry: BufferedExpiry,
}

/// When a key expires after the commit.
#[derive(Clone, Copy, Debug)]
pub(super) enum BufferedExpiry {
    Never,
    With(LeaseId),
    /// The key keeps the lease or the deadline that it has. Unlike `With`, that needs no right to use the lease.
    Kept {
        lease: Option<LeaseId>,
        expires_at: Option<SystemTime>,
    },
    Deadline(PutDeadline),
}

impl BufferedExpiry {
    /// What an edit of a stored entry keeps.
    pub(super) fn of(stored: &KeyValue) -> Self {
        match (stored.lease, stored.expires_at) {
            (None, None) => Self::Never,
            (lease, expires_at) => Self::Kept { lease, expires_at },
        }
    }

    /// `stored` is the entry before the transaction, which only `Expiry::Keep` needs.
    pub(super) fn new(expiry: Expiry, stored: Option<&KeyValue>) -> Result<Self> {
        let deadline = match expiry {
            Expiry::Never => return Ok(Self::Never),
            Expiry::Keep => return Ok(stored.map_or(Self::Never, Self::of)),
            Expiry::After(time) => PutDeadline::after(time),
            Expiry::At(moment) => PutDeadline::At(Moment::of(moment)),
        };
        check_deadline(deadline)?;
        Ok(Self::Deadline(deadline))
    }
}

impl WriteSet {
    pub(super) fn put(&mut self, key: &[u8], value: Bytes, expiry: BufferedExpiry) {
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

    /// The operations in key order.
    pub(super) fn operations(&self) -> Vec<Op> {
        let operation = |write: &BufferedWrite| {
            let Some(BufferedPut { value, expiry }) = &write.put else {
                return Op::delete(write.range.clone());
            };
            let mut put = PutOp::new(write.range.start.clone(), value.clone());
            match *expiry {
                BufferedExpiry::Never => {}
                BufferedExpiry::With(lease) => put.lease = Some(lease),
                BufferedExpiry::Kept { .. } => put.ignore_lease = true,
                BufferedExpiry::Deadline(deadline) => put.deadline = Some(deadline),
            }
            Op(OpKind::Put(put))
        };
        self.0.values().map(operation).collect()
    }
}

impl BufferedWrite {
    fn entry(&self) -> Option<KeyValue> {
        let BufferedPut { value, expiry } = self.put.as_ref()?;
        let (lease, expires_at) = match *expiry {
            BufferedExpiry::With(lease) => (Some(lease), None),
            BufferedExpiry::Kept { lease, expires_at } => (lease, expires_at),
            BufferedExpiry::Deadline(PutDeadline::At(moment)) => (None, Some(moment.system_time())),
            BufferedExpiry::Never | BufferedExpiry::Deadline(_) => (None, None),
        };
        Some(KeyValue {
            key: self.range.start.clone(),
            value: value.clone(),
            create_revision: Revision::from(0),
            mod_revision: Revision::from(0),
            version: 0,
            lease,
            expires_at,
        })
    }
}
