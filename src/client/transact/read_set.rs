//! What the closure of a transaction has read, and the comparisons that prove that it is unchanged.
//!
//! ```text
//! a key                 its mod revision is the same; that of a missing key is 0
//! a range, read at R    1. no key of the range has a mod revision above R      finds inserts and updates
//!                       2. the range has as many keys as were read             finds deletes
//! ```
//!
//! A key that passes (1) has existed since R without a change, so the present keys are a subset of those that were read.
//! With (2) the two sets are equal. A key that was deleted and created again fails (1). A key that was
//! created and deleted again leaves the range as it was read, and is no conflict. If the closure has only counted the
//! range, (2) is enough. If that count included its own writes, (1) compares create revisions.

use super::write_set::WriteSet;
use crate::fault::{Mutant, mutant};
use crate::types::{Compare, KeyRange, KeyValue, Op, Revision};
use bytes::Bytes;
use std::collections::BTreeMap;

/// What the closure has learned about a range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Seen {
    Count,
    Keys,
    Entries,
}

#[derive(Default)]
pub(super) struct ReadSet {
    /// The mod revision of each key that was read by name.
    keys: BTreeMap<Bytes, Revision>,
    /// The ranges that were read, by their bounds.
    ranges: BTreeMap<(Bytes, Option<Bytes>), ReadRange>,
}

struct ReadRange {
    range: KeyRange,
    seen: Seen,
    count: u64,
}

impl ReadSet {
    pub(super) fn add_key(&mut self, key: Bytes, found: Option<&KeyValue>) {
        self.keys.insert(key, found.map_or(Revision::from(0), |kv| kv.mod_revision));
    }

    /// Records a range with the number of keys that the group has in it.
    pub(super) fn add_range(&mut self, range: &KeyRange, seen: Seen, count: u64) {
        let read = ReadRange { range: range.clone(), seen, count };
        let read = self.ranges.entry((range.start.clone(), range.end.clone())).or_insert(read);
        read.seen = read.seen.max(seen);
    }

    /// The first key that the closure has both read and written, or the start of such a range. Two
    /// calls with the same one conflict. A write into a range that was only counted may be an
    /// update, which is no conflict. So such a range counts only if the call `has_lost` a race.
    pub(super) fn contended_key(&self, writes: &WriteSet, has_lost: bool) -> Option<&Bytes> {
        let is_contended = |read: &&ReadRange| {
            (read.seen == Seen::Entries || has_lost) && writes.touches(&read.range)
        };
        let range = || Some(&self.ranges.values().find(is_contended)?.range.start);
        self.keys.keys().find(|key| writes.put_of(key).is_some()).or_else(range)
    }

    /// The comparisons that hold if all reads, which were made at `revision`, would still return
    /// the same. The caller has to check that they fit into a transaction.
    pub(super) fn comparisons(&self, revision: Revision) -> Vec<Compare> {
        let keys = self.keys.iter().map(|(key, read)| Compare::mod_revision(key).equals(*read));
        let nothing_newer = self.ranges.values().filter_map(|read| match read.seen {
            Seen::Count if read.count > 0 => None,
            Seen::Count | Seen::Keys => {
                Some(Compare::create_revision(read.range.clone()).below(revision.next()))
            }
            Seen::Entries => Some(Compare::mod_revision(read.range.clone()).below(revision.next())),
        });
        let mut all: Vec<_> = keys.chain(nothing_newer).collect();
        if mutant(Mutant::RangeMissesDeletes) {
            return all;
        }
        let filled = self.ranges.values().filter(|read| read.count > 0);
        all.extend(filled.map(|read| Compare::count(read.range.clone()).equals(read.count)));
        all
    }

    /// A read that makes the commit fail if the history no longer has `revision`. `None` if no range was read.
    ///
    /// A restore or a refounding can bring back keys with old revisions, which the comparisons of a range would take for
    /// unchanged. Both compact the whole history.
    pub(super) fn history_check(&self, revision: Revision) -> Option<Op> {
        let range = self.ranges.values().next()?.range.clone();
        Some(Op::range(range).at(revision).limit(1).keys_only().without_count())
    }
}
