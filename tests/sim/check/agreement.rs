//! **All members agree.** For each revision all members have the same changes in the same order, and at each log index
//! the same state hash. This also finds a member whose state goes back or has a gap.

use crate::book::Pages;
use crate::group::Group;
use quorate::{Changes, Node, Reason};
use std::collections::BTreeMap;

/// The history, collected from all members. The other checks compare with it.
#[derive(Debug)]
pub struct Truth {
    /// The revision of the empty state with which the group has begun.
    pub first: u64,
    pub history: BTreeMap<u64, Changes>,
    /// For each log index: the revision and the hash after it, and the first member that reported them.
    at_index: BTreeMap<u64, (u64, u128, usize)>,
    /// For each member: how often it was started, and the next revision to compare.
    next: Vec<(u32, u64)>,
}

impl Truth {
    pub fn new(members: usize) -> Self {
        Self {
            first: 1,
            history: BTreeMap::new(),
            at_index: BTreeMap::new(),
            next: vec![(0, 2); members],
        }
    }

    /// The history as it was known at the time of `pages`. No member has been compared yet.
    pub fn as_of(&self, pages: &Pages) -> Self {
        let shown = |revision: &u64| pages.seen_at.contains_key(revision);
        let history = self.history.iter().filter(|(revision, _)| shown(revision));
        let history = history.map(|(revision, changes)| (*revision, changes.clone())).collect();
        Self { first: self.first, history, ..Self::new(self.next.len()) }
    }

    /// The newest revision of any member.
    pub fn head(&self) -> u64 {
        self.history.last_key_value().map_or(self.first, |(revision, _)| *revision)
    }

    /// Compares what is new at each member.
    pub fn observe(&mut self, group: &Group, violations: &mut Vec<String>) {
        for member in &group.members {
            member.with(|node| self.look(member.index, member.starts, node, violations));
        }
    }

    /// Compares what is new at one member. `now` is how often it was started.
    pub fn look(&mut self, index: usize, now: u32, node: &Node, violations: &mut Vec<String>) {
        let peek = node.peek();
        if let Some(applied) = peek.applied {
            let said = (peek.revision, peek.hash, index);
            let first = *self.at_index.entry(applied).or_insert(said);
            if (first.0, first.1) != (said.0, said.1) {
                violations.push(format!(
                    "agreement: at log index {applied} m{index} has revision {} and hash {:x}, m{} had {} and {:x}",
                    said.0, said.1, first.2, first.0, first.1
                ));
            }
        }
        let (starts, mut next) = self.next[index];
        if starts != now {
            // After a restart the member must still have everything, so compare from the beginning.
            next = 2;
        }
        if starts == now && next == peek.revision + 1 {
            return;
        }
        match node.history(next) {
            Ok((changes, upto)) => {
                changes.into_iter().for_each(|changes| self.compare(index, changes, violations));
                next = upto;
            }
            Err(error) => {
                // Any other error means that the member is ending, or has failed. That is reported elsewhere.
                if let Reason::Compacted { at } = error.reason() {
                    next = at.get();
                }
            }
        }
        self.next[index] = (now, next);
    }

    fn compare(&mut self, index: usize, changes: Changes, violations: &mut Vec<String>) {
        let revision = changes.revision.get();
        match self.history.get(&revision) {
            Some(known) if *known == changes => {}
            Some(known) => violations.push(format!(
                "agreement: m{index} has different changes at revision {revision}: {changes:?}, others have {known:?}"
            )),
            None => {
                self.history.insert(revision, changes);
            }
        }
    }

    /// Checks that the history has no gap.
    pub fn check_whole(&self, violations: &mut Vec<String>) {
        let mut expected = self.first + 1;
        for revision in self.history.keys() {
            if *revision != expected {
                violations.push(format!("agreement: no member has shown revision {expected}"));
            }
            expected = revision + 1;
        }
    }
}
