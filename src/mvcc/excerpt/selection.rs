//! Chooses the rows of an [excerpt](super) that has a size limit.
//!
//! | rows | are left out |
//! |---|---|
//! | sessions with their keys | first, and all together: a recovery ends them anyway |
//! | old values of configurations, old runs of jobs, plans of shards | next, the oldest first |
//! | all others, which are *needed* | never |

use crate::types::{AnchorUsage, Revision};
use crate::util::erased::sort_by_key;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

const PREFIXES_NAMED: usize = 3;
const PREFIX_BYTES_MAX: usize = 64;

/// Adds up the sizes of the rows of one state.
#[derive(Default)]
pub(super) struct RowSizes<'a> {
    pub(super) needed: usize,
    pub(super) of_sessions: usize,
    by_prefix: BTreeMap<&'a [u8], usize>,
    /// The keys that a recipe can do without, by the prefix that they share.
    series: BTreeMap<&'a [u8], Vec<SpareKey<'a>>>,
}

struct SpareKey<'a> {
    key: &'a [u8],
    /// Set for the run of a job. Other keys sort by their age.
    written: Option<Revision>,
    bytes: usize,
}

pub(super) struct RowSelection<'a> {
    pub(super) usage: AnchorUsage,
    pub(super) has_sessions: bool,
    pub(super) left_out: BTreeSet<&'a [u8]>,
}

/// The kinds of keys that a recipe can do without.
pub(super) enum SpareKind {
    Run,
    /// An old value of a configuration, or the plan of shards.
    Other,
}

impl SpareKind {
    /// A client's namespace can precede the keys of a recipe.
    pub(super) fn of(key: &[u8]) -> Option<Self> {
        let mut parts = key.rsplit(|it| *it == b'/');
        let [last, parents @ ..] = [(); 5].map(|()| parts.next().unwrap_or_default());
        let has_digits = |count| last.len() == count && last.iter().all(u8::is_ascii_digit);
        let is_root = |part: &[u8]| part.ends_with(b"quorate");
        match parents {
            [_, b"config", root, _] if is_root(root) && has_digits(20) => Some(Self::Other),
            [b"plan", _, b"shards", root] if is_root(root) && last == b"shards" => {
                Some(Self::Other)
            }
            [b"run", _, b"job", root] if is_root(root) && has_digits(2) => Some(Self::Run),
            _ => None,
        }
    }
}

impl<'a> RowSizes<'a> {
    pub(super) fn add_needed(&mut self, key: &'a [u8], bytes: usize) {
        self.needed += bytes;
        *self.by_prefix.entry(prefix_of(key)).or_default() += bytes;
    }

    /// Adds a key that has neither a lease nor a deadline.
    pub(super) fn add_permanent(&mut self, key: &'a [u8], written: Revision, bytes: usize) {
        let written = match SpareKind::of(key) {
            Some(SpareKind::Run) => Some(written),
            Some(SpareKind::Other) => None,
            None => return self.add_needed(key, bytes),
        };
        let prefix = &key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)];
        self.series.entry(prefix).or_default().push(SpareKey { key, written, bytes });
    }

    pub(super) fn select(mut self, bytes_max: usize) -> RowSelection<'a> {
        let mut spare = Vec::new();
        for (series, mut keys) in std::mem::take(&mut self.series) {
            sort_by_key(&mut keys, |it| Reverse((it.written, it.key)));
            let newest = keys[0].written;
            for (age, key) in keys.into_iter().enumerate() {
                // The newest run shows whether the job has to repeat it.
                match newest.is_some() && key.written == newest {
                    true => self.add_needed(key.key, key.bytes),
                    false => spare.push((age, series, key)),
                }
            }
        }
        sort_by_key(&mut spare, |(age, ..)| *age);
        let mut room = bytes_max.saturating_sub(self.needed);
        let mut left_out = BTreeSet::new();
        // With a gap in its history, a process would take an older value for the last known good
        // value.
        let mut ended = BTreeSet::new();
        for (_, series, SpareKey { key, bytes, .. }) in spare {
            if bytes <= room && !ended.contains(series) {
                room -= bytes;
            } else {
                ended.insert(series);
                left_out.insert(key);
            }
        }
        let has_sessions = left_out.is_empty() && self.of_sessions <= room;
        RowSelection { usage: self.usage(bytes_max), has_sessions, left_out }
    }

    fn usage(self, bytes_max: usize) -> AnchorUsage {
        let mut prefixes = Vec::from_iter(self.by_prefix);
        sort_by_key(&mut prefixes, |(_, bytes)| Reverse(*bytes));
        prefixes.truncate(PREFIXES_NAMED);
        let named = |(prefix, bytes)| (String::from_utf8_lossy(prefix).into_owned(), bytes as u64);
        let largest = prefixes.into_iter().map(named).collect();
        AnchorUsage { bytes: self.needed as u64, bytes_max: bytes_max as u64, largest }
    }
}

/// The first part of `key`. For the key of a recipe, also the recipe's kind and name.
fn prefix_of(key: &[u8]) -> &[u8] {
    let parts = if key.starts_with(b"quorate/") { 3 } else { 1 };
    let length: usize =
        key.split_inclusive(|it| b"/:".contains(it)).take(parts).map(<[u8]>::len).sum();
    &key[..length.min(PREFIX_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In the order of their writes.
    const KEYS: [(&str, usize); 7] = [
        ("a/quorate/config/x/00000000000000000001", 1),
        ("a/quorate/config/x/00000000000000000002", 20),
        ("a/quorate/config/x/00000000000000000003", 10),
        ("quorate/job/j/run/19", 10),
        ("quorate/job/j/run/00", 10),
        ("quorate/shards/s/plan/shards", 10),
        ("own/config/x/00000000000000000001", 30),
    ];

    fn select(bytes_max: usize) -> RowSelection<'static> {
        let mut sizes = RowSizes { of_sessions: 9, ..RowSizes::default() };
        for ((key, bytes), written) in KEYS.into_iter().zip(1..) {
            sizes.add_permanent(key.as_bytes(), Revision::from(written), bytes);
        }
        sizes.select(bytes_max)
    }

    #[test]
    fn sessions_give_way_first_and_then_the_oldest_spare_keys_without_a_gap() {
        assert!(select(100).has_sessions);
        for (bytes_max, left_out) in
            [(99, &[][..]), (90, &[0]), (79, &[0, 1]), (60, &[0, 1, 3]), (40, &[0, 1, 2, 3, 5])]
        {
            let selection = select(bytes_max);
            assert!(!selection.has_sessions && selection.usage.fits());
            assert_eq!(
                selection.left_out,
                left_out.iter().map(|at| KEYS[*at].0.as_bytes()).collect()
            );
        }
        let usage = select(39).usage;
        assert!(!usage.fits());
        assert_eq!(usage.largest, [("own/".into(), 30), ("quorate/job/j/".into(), 10)]);
    }
}
