//! Hash checkpoints: the hashes of a member's state at certain log indexes, and the rule that finds a diverged member.
//!
//! ```text
//! applying ─▶ every 16th index ─▶ fine    the last 64: for members at almost the same log index
//!                              └▶ coarse  every 1024th index, the last 64: for a member that lags behind a busy group
//! now ─────────────────────────▶ report   both, and the current index and hash: for an idle group
//! ```
//!
//! Members that have applied the log up to the same index have applied the same entries, and must have the same hash.
//! If their hashes differ, a majority decides: a member whose hash differs from that of a majority has diverged.
//! Without a majority for one hash, nothing is decided. A majority is more than half of all voters, including those
//! that do not answer, so two hashes can never both have one.
//!
//! Invariants
//! - A hash checkpoint belongs to the current state: installing a snapshot clears all of them.
//! - Only hashes of the same format are compared.

use crate::codec::layout::{Input, Layout, Malformed, read_list};
use crate::mvcc::{HASH_CHECKPOINT_INTERVAL, HASH_FORMAT, HashCheckpoint};
use crate::util::vec_map::VecMap;
use std::collections::{BTreeSet, VecDeque};

/// How many fine checkpoints are kept, and how many coarse checkpoints.
const KEPT: usize = 64;
/// The distance between coarse checkpoints, in log entries.
const COARSE: u64 = 1024;
/// The maximum number of checkpoints in a report: all fine and coarse checkpoints, plus the current hash.
const REPORT_MAX: usize = 2 * KEPT + 1;
const _: () = assert!(COARSE.is_multiple_of(HASH_CHECKPOINT_INTERVAL));

/// The hash checkpoints of this member's state.
#[derive(Debug, Default)]
pub(crate) struct HashCheckpoints {
    fine: VecDeque<HashCheckpoint>,
    coarse: VecDeque<HashCheckpoint>,
}

impl HashCheckpoints {
    /// Appends checkpoints, which must be in ascending order of their indexes.
    pub(crate) fn note(&mut self, checkpoints: &[HashCheckpoint]) {
        for mark in checkpoints {
            keep(&mut self.fine, *mark);
            if mark.index.is_multiple_of(COARSE) {
                keep(&mut self.coarse, *mark);
            }
        }
    }

    /// Removes all checkpoints, because a snapshot has replaced the state.
    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// A report of all checkpoints and of `now`, the hash at the last applied index.
    pub(crate) fn report(&self, now: Option<HashCheckpoint>) -> HashReport {
        let checkpoints = self.coarse.iter().chain(&self.fine).copied().chain(now).collect();
        HashReport { format: HASH_FORMAT, checkpoints, quota: 0 }
    }
}

fn keep(ring: &mut VecDeque<HashCheckpoint>, mark: HashCheckpoint) {
    if ring.len() == KEPT {
        ring.pop_front();
    }
    ring.push_back(mark);
}

/// A member's checkpoints, to be compared with those of other members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HashReport {
    pub(crate) format: u8,
    /// The checkpoints, in no particular order. A log index can occur more than once.
    pub(crate) checkpoints: Vec<HashCheckpoint>,
    /// The storage quota in bytes that the reporting member is configured with, and enforces while it is the leader.
    pub(crate) quota: u64,
}

impl Layout for HashReport {
    fn write(&self, out: &mut Vec<u8>) {
        self.format.write(out);
        self.checkpoints.write(out);
        self.quota.write(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let (format, checkpoints) = (u8::read(input)?, read_list(input, REPORT_MAX)?);
        Ok(Self { format, checkpoints, quota: u64::read(input)? })
    }
}

/// The result of a comparison, in ascending order of severity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    /// Too few members have a hash for the same log index, so nothing can be concluded.
    Unknown,
    /// A majority has the same hash, and no member has a different hash.
    Equal,
    /// Members differ, and no hash has a majority.
    Undecided { index: u64 },
    /// This member has the same hash as a majority, and the members in `nodes` have different hashes.
    Others { index: u64, nodes: BTreeSet<u64> },
    /// This member's hash differs from that of a majority: this member has diverged.
    OwnFault { index: u64, own: u128, others: u128 },
}

/// Compares this member's report with those of the other voters, index by index. Returns the most severe verdict, and
/// on a tie the verdict for the highest index. Older indexes are compared too, because too few members may have applied
/// the newest index to form a majority.
pub(crate) fn judge(
    own: u64,
    voters: &BTreeSet<u64>,
    own_report: &HashReport,
    others: &VecMap<u64, HashReport>,
) -> Verdict {
    let counts = |node: u64, report: &HashReport| {
        voters.contains(&node) && node != own && report.format == own_report.format
    };
    let others = others.iter().filter(|(node, report)| counts(**node, report));
    let others: Vec<(u64, VecMap<u64, u128>)> =
        others.map(|(node, report)| (*node, by_index(report))).collect();
    let mut worst = Verdict::Unknown;
    for (index, hash) in by_index(own_report).into_iter().rev() {
        let mut sides = VecMap::from_iter([(hash, BTreeSet::from([own]))]);
        for (node, checkpoints) in &others {
            if let Some(theirs) = checkpoints.get(&index) {
                sides.get_or_default(*theirs).insert(*node);
            }
        }
        let found = judge_at(index, hash, sides, voters);
        let is_worse = std::mem::discriminant(&found) != std::mem::discriminant(&worst);
        if is_worse && found > worst {
            worst = found;
        }
    }
    worst
}

/// Compares the hashes at one index. `sides` maps each hash to the members that have it.
fn judge_at(
    index: u64,
    own: u128,
    sides: VecMap<u128, BTreeSet<u64>>,
    voters: &BTreeSet<u64>,
) -> Verdict {
    let is_majority = |side: &BTreeSet<u64>| 2 * side.intersection(voters).count() > voters.len();
    match sides.iter().find(|(_, side)| is_majority(side)) {
        Some((theirs, _)) if *theirs != own => Verdict::OwnFault { index, own, others: *theirs },
        Some(_) if sides.len() == 1 => Verdict::Equal,
        Some(_) => {
            let others = sides.into_iter().filter(|(hash, _)| *hash != own);
            Verdict::Others { index, nodes: others.flat_map(|(_, nodes)| nodes).collect() }
        }
        None if sides.len() == 1 => Verdict::Unknown,
        None => Verdict::Undecided { index },
    }
}

fn by_index(report: &HashReport) -> VecMap<u64, u128> {
    report.checkpoints.iter().map(|mark| (mark.index, mark.hash)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn report(checkpoints: &[(u64, u128)]) -> HashReport {
        let checkpoints =
            checkpoints.iter().map(|(index, hash)| HashCheckpoint { index: *index, hash: *hash });
        HashReport { format: HASH_FORMAT, checkpoints: checkpoints.collect(), quota: 0 }
    }

    /// The verdict of node 1 in a group with the voters 1 to `voters`. `others` holds the reports of the members that
    /// answer.
    fn compared(voters: u64, own: &[(u64, u128)], others: &[(u64, &[(u64, u128)])]) -> Verdict {
        let others =
            others.iter().map(|(node, checkpoints)| (*node, report(checkpoints))).collect();
        judge(1, &(1..=voters).collect(), &report(own), &others)
    }

    fn others(index: u64, nodes: &[u64]) -> Verdict {
        Verdict::Others { index, nodes: nodes.iter().copied().collect() }
    }

    #[test]
    fn a_member_whose_hash_differs_from_the_majority_has_diverged() {
        let fault = Verdict::OwnFault { index: 16, own: 1, others: 2 };
        assert_eq!(compared(3, &[(16, 1)], &[(2, &[(16, 2)]), (3, &[(16, 2)])]), fault);
        let five = [(2, &[(16, 2)][..]), (3, &[(16, 2)]), (4, &[(16, 2)]), (5, &[(16, 1)])];
        assert_eq!(
            compared(5, &[(16, 1)], &five),
            fault,
            "a second member with the same hash makes no majority"
        );
        assert_eq!(compared(3, &[(16, 2)], &[(2, &[(16, 2)]), (3, &[(16, 1)])]), others(16, &[3]));
        let all = [(2, &[(16, 1)][..]), (3, &[(16, 1)])];
        assert_eq!(compared(3, &[(16, 1)], &all), Verdict::Equal);
    }

    #[test]
    fn a_hash_needs_a_majority_of_all_voters_including_those_that_do_not_answer() {
        let undecided = Verdict::Undecided { index: 16 };
        assert_eq!(compared(2, &[(16, 1)], &[(2, &[(16, 2)])]), undecided);
        assert_eq!(
            compared(3, &[(16, 1)], &[(2, &[(16, 2)])]),
            undecided,
            "one member does not answer"
        );
        assert_eq!(compared(4, &[(16, 1)], &[(2, &[(16, 2)]), (3, &[(16, 2)])]), undecided);
        let three = [(2, &[(16, 2)][..]), (3, &[(16, 2)]), (4, &[(16, 2)])];
        assert!(matches!(compared(4, &[(16, 1)], &three), Verdict::OwnFault { .. }));
        assert_eq!(compared(5, &[(16, 1)], &three[..2]), undecided);
        assert_eq!(compared(3, &[(16, 1)], &[(2, &[(16, 2)]), (3, &[(16, 3)])]), undecided);
        // Members that are not voters do not count.
        assert_eq!(compared(3, &[(16, 1)], &[(8, &[(16, 2)]), (9, &[(16, 2)])]), Verdict::Unknown);
        let theirs = VecMap::from_iter([2, 3].map(|node| (node, report(&[(16, 2)]))));
        let learner = judge(9, &[1, 2, 3].into(), &report(&[(16, 1)]), &theirs);
        assert!(
            matches!(learner, Verdict::OwnFault { .. }),
            "a learner is compared with the voters"
        );
    }

    #[test]
    fn an_older_checkpoint_gives_the_verdict_if_no_newer_one_has_a_majority() {
        let own = [(16, 1), (32, 5), (48, 6)];
        let found = compared(3, &own, &[(2, &[(16, 2), (32, 7)]), (3, &[(16, 2)])]);
        assert_eq!(found, Verdict::OwnFault { index: 16, own: 1, others: 2 });
        let found = compared(3, &own, &[(2, &[(32, 5), (64, 9)]), (3, &[(32, 4), (16, 3)])]);
        assert_eq!(found, others(32, &[3]));
        // Without a common index there is nothing to compare.
        assert_eq!(compared(3, &own, &[(2, &[(17, 2)]), (3, &[])]), Verdict::Unknown);
    }

    #[test]
    fn hashes_with_a_different_format_version_are_not_compared() {
        let newer = HashReport { format: HASH_FORMAT + 1, ..report(&[(16, 2)]) };
        let others = VecMap::from_iter([(2, newer.clone()), (3, newer)]);
        let found = judge(1, &[1, 2, 3].into(), &report(&[(16, 1)]), &others);
        assert_eq!(found, Verdict::Unknown);
    }

    #[test]
    fn a_report_has_the_last_64_fine_and_coarse_checkpoints_and_the_current_hash() {
        let mut checkpoints = HashCheckpoints::default();
        let mark = |index: u64| HashCheckpoint { index, hash: u128::from(index) };
        let all: Vec<_> =
            (0..200 * COARSE).step_by(HASH_CHECKPOINT_INTERVAL as usize).map(mark).collect();
        all.chunks(100).for_each(|some| checkpoints.note(some));
        let now = mark(200 * COARSE + 1);
        let report = checkpoints.report(Some(now));
        assert_eq!(report.checkpoints.len(), REPORT_MAX);
        let indexes: BTreeSet<u64> = report.checkpoints.iter().map(|mark| mark.index).collect();
        assert_eq!(indexes.first(), Some(&(136 * COARSE)));
        assert!(indexes.contains(&(200 * COARSE - 64 * HASH_CHECKPOINT_INTERVAL)));
        assert_eq!(indexes.last(), Some(&now.index));
        checkpoints.clear();
        assert_eq!(checkpoints.report(None).checkpoints, []);
    }

    #[test]
    fn a_report_encodes_to_the_expected_bytes() {
        let golden: &[u8] = &[
            4, 0, 0, 0, 1, // format, one checkpoint
            0, 0, 0, 0, 0, 0, 0, 16, // index
            0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, // hash
            0, 0, 0, 0, 0, 0, 0, 3, // quota
        ];
        let report = HashReport { quota: 3, ..report(&[(16, 258)]) };
        assert_eq!(report.to_bytes(), golden);
        assert_eq!(HashReport::from_bytes(Bytes::from_static(golden)).unwrap(), report);
        for length in 0..golden.len() {
            assert!(HashReport::from_bytes(golden[..length].to_vec().into()).is_err());
        }
        let many =
            HashReport { checkpoints: vec![report.checkpoints[0]; REPORT_MAX + 1], ..report };
        assert!(HashReport::from_bytes(many.to_bytes()).is_err());
    }
}
