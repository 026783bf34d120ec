//! **The invariants of Raft, checked after each step.** Committed entries stay, and are the same on all members. Terms,
//! votes, the commit index and the purged index never go back, and `purged <= snapshot <= committed <= log`.

use crate::book::Book;
use crate::group::Member;
use quorate::Peek;
use std::collections::BTreeMap;

/// What was seen until now.
#[derive(Debug, Default)]
pub struct Consensus {
    /// The leaders, by term and node id. In openraft a term can have several leaders, one after the other.
    led: BTreeMap<(u64, u64), usize>,
    /// The entry at each index that any member knew to be committed.
    committed: BTreeMap<u64, (u64, u64)>,
    /// By node id, because a member that joins again with an empty disk gets a new id and a new vote.
    members: BTreeMap<u64, Seen>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Seen {
    starts: u32,
    vote: (u64, u64),
    committed: Option<u64>,
    purged: Option<u64>,
    applied: Option<u64>,
    revision: u64,
    /// An applied index that openraft has not reported as committed yet, with its report at that time.
    owed: Option<(Option<u64>, LogPrinter)>,
}

/// The last report of openraft about a member: its vote, and its last, committed and purged log index.
type LogPrinter = ((u64, u64), Option<u64>, Option<u64>, Option<u64>);

impl Consensus {
    pub fn observe(
        &mut self,
        book: &Book,
        peeks: &[(&Member, Peek)],
        violations: &mut Vec<String>,
    ) {
        for (member, peek) in peeks {
            let (term, candidate, _) = peek.vote;
            if peek.is_leader && !self.led.contains_key(&(term, candidate)) {
                book.say(|| format!("m{} leads in term {term}", member.index));
            }
            self.check(member.index, member.starts, peek, violations);
        }
    }

    fn check(&mut self, index: usize, starts: u32, peek: &Peek, violations: &mut Vec<String>) {
        let mut must = |holds: bool, what: &str| {
            if !holds {
                violations.push(format!("consensus: m{index}: {what}: {peek:?}"));
            }
        };
        let (term, candidate, _) = peek.vote;
        // A stopped member keeps its last role, and shows a vote that it has failed to store.
        if peek.is_leader && peek.failed.is_none() {
            must(candidate == peek.node, "a leader has voted for another node");
            must(
                self.led.insert((term, candidate), index).is_none_or(|it| it == index),
                "two members lead with the same node id and term",
            );
        }
        for (term, node, at) in [peek.committed, peek.snapshot, peek.purged].into_iter().flatten() {
            let known = *self.committed.entry(at).or_insert((term, node));
            must(known == (term, node), "a different entry was committed at an index");
        }
        let index_of = |id: Option<(u64, u64, u64)>| id.map(|(_, _, index)| index);
        let (committed, purged) = (index_of(peek.committed), index_of(peek.purged));
        must(committed <= peek.last, "committed beyond the log");
        // openraft learns of an installed snapshot, and purges the log, only after the state was replaced.
        let covered = index_of(peek.snapshot).max(peek.durable).max(peek.installed);
        must(peek.durable_state <= covered, "the state on the disk is ahead of the log");
        must(purged <= index_of(peek.snapshot), "the log was purged beyond the snapshot");
        let seen = self.members.entry(peek.node).or_default();
        if seen.starts != starts {
            // The vote survives a restart. The committed and applied indexes may start lower again.
            *seen = Seen { starts, vote: seen.vote, ..Seen::default() };
        }
        // openraft reports at the end of its work, some of which waits for the disk. So the commit index is compared
        // with the applied index at the next report.
        let said: LogPrinter = ((term, candidate), peek.last, committed, purged);
        let mut owed = seen.owed;
        if let Some((applied, before)) = owed
            && before != said
        {
            must(applied <= committed, "applied an entry that is not committed");
            owed = None;
        }
        if peek.applied > committed {
            owed = owed.or(Some((peek.applied, said)));
        }
        must(seen.vote <= (term, candidate), "the vote has gone back");
        must(seen.committed <= committed, "the commit index has gone back");
        must(seen.purged <= purged, "the purged index has gone back");
        must(seen.applied <= peek.applied, "the applied index has gone back");
        must(seen.revision <= peek.revision, "the revision has gone back");
        *seen = Seen {
            starts,
            vote: (term, candidate),
            committed,
            purged,
            applied: peek.applied,
            revision: peek.revision,
            owed,
        };
    }
}
