//! Checks that a history is linearizable: each operation takes effect at one moment between its start and its end, and
//! its reply is right at that moment. The store is empty at first.
//!
//! ```text
//! client 1   ├── put a=1 ───┤
//! client 2         ├──────── put a=2 ────────┤
//! client 3               ├── get a: 1 ─┤        ├── get a: 2 ─┤   ├── get a: 1 ─┤
//! effect        a := 1        1       a := 2           2                 ✗
//! ```
//!
//! The algorithm is that of Wing & Gong (Testing and verifying concurrent objects, 1993) with the refinements of Lowe
//! (Testing for linearizability, 2017). It tries the operations in every order that their times allow, and visits no
//! configuration twice. `search` explains which orders are skipped, and why no valid order is missed.
//!
//! ```text
//!   operations ── names ──▶ calls ── part ──▶ calls about the same keys ── search ──▶ an order, or a report
//! ```
//!
//! Only values are compared. Revisions are covered by other checks.
//!
//! Invariants
//! - an operation that does not restrict the order is left out: a serializable read may be old, a refused operation had
//!   no effect, and a read without a reply could be at any place;
//! - an operation without a reply has no end, and may have had no effect;
//! - no operation uses keys of two parts, so a history is linearizable if and only if each part is;
//! - if the search gives up, it returns [`Violation::TooHard`], which is not a success.
//!
//! Two operations that start or end at the same moment overlap, unless they are of one client, which does one thing at
//! a time. This is only tracked within each part, where it matters.

mod call;
mod events;
mod memo;
mod names;
mod part;
mod report;
mod search;
mod tests;

use crate::history::{Key, Mode, Operation, Outcome};
use part::{Part, View};
pub use report::Report;
use search::{Search, Verdict};
use std::collections::{BTreeMap, HashMap};
use std::fmt;

/// The number of configurations after which a check gives up. A valid history needs about one for each write.
const CONFIGURATIONS_MAX: usize = 1_000_000;

/// The size of a history that was checked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Operations that restrict the order.
    pub operations: usize,
    /// Parts of the history that have no key in common.
    pub parts: usize,
    /// Visited configurations, without those of single keys.
    pub configurations: usize,
}

/// Why a history was not shown to be linearizable.
#[derive(Clone, Debug)]
pub enum Violation {
    /// No order makes all replies right.
    NotLinearizable(Box<Report>),
    /// The search gave up. The history may be linearizable or not.
    TooHard(Box<Report>),
}

/// Searches for an order of all operations, each between its start and its end, in which all replies are right.
pub fn check(operations: &[Operation]) -> Result<Stats, Violation> {
    check_within(operations, CONFIGURATIONS_MAX)
}

fn check_within(operations: &[Operation], configurations_max: usize) -> Result<Stats, Violation> {
    let mut stats = Stats::default();
    for operations in parts(operations) {
        stats.parts += 1;
        stats.operations += operations.len();
        let left = configurations_max - stats.configurations;
        stats.configurations += check_part(operations, left)?;
    }
    Ok(stats)
}

/// Checks operations on the same keys. Returns the number of visited configurations.
fn check_part(operations: Vec<&Operation>, configurations_max: usize) -> Result<usize, Violation> {
    let part = Part::new(operations);
    let keys = 0..part.names.keys.len();
    let views: Vec<View<'_>> =
        if keys.len() > 1 { keys.map(|key| part.view(key)).collect() } else { Vec::new() };
    let mut search = Search::new(&part, &views);
    let (verdict, search) = search.start(configurations_max);
    match verdict {
        Verdict::Found => Ok(search.configurations),
        Verdict::NotFound => Err(Violation::NotLinearizable(Box::new(Report::new(search)))),
        Verdict::TooHard => Err(Violation::TooHard(Box::new(Report::new(search)))),
    }
}

/// Whether an operation restricts the order.
fn counts(operation: &Operation) -> bool {
    match operation.outcome {
        Outcome::Refused => false,
        Outcome::Unknown => operation.txn.may_write(),
        Outcome::Done { end, .. } => {
            assert!(operation.start <= end, "the operation ends before its start: {operation:?}");
            operation.mode == Mode::Linearizable || operation.txn.may_write()
        }
    }
}

/// Groups the operations that count, so that operations with a common key are together, directly or through others.
fn parts(operations: &[Operation]) -> Vec<Vec<&Operation>> {
    let mut groups = Groups::default();
    let counted: Vec<_> = operations.iter().filter(|operation| counts(operation)).collect();
    let mut first_keys = Vec::new();
    for operation in &counted {
        let keys = operation.txn.keys();
        let keys: Vec<usize> = keys.into_iter().map(|key| groups.number(key)).collect();
        keys.windows(2).for_each(|pair| groups.join(pair[0], pair[1]));
        first_keys.push(keys.first().copied());
    }
    // Operations without a key are a part too.
    let mut parts: BTreeMap<Option<usize>, Vec<&Operation>> = BTreeMap::new();
    for (operation, key) in counted.into_iter().zip(first_keys) {
        parts.entry(key.map(|key| groups.root(key))).or_default().push(operation);
    }
    parts.into_values().collect()
}

/// A union-find structure of keys: each key points to another one of its group, and the root to itself.
#[derive(Default)]
struct Groups<'a> {
    numbers: HashMap<&'a Key, usize>,
    points_to: Vec<usize>,
}

impl<'a> Groups<'a> {
    fn number(&mut self, key: &'a Key) -> usize {
        *self.numbers.entry(key).or_insert_with(|| {
            self.points_to.push(self.points_to.len());
            self.points_to.len() - 1
        })
    }

    fn root(&mut self, mut key: usize) -> usize {
        while self.points_to[key] != key {
            self.points_to[key] = self.points_to[self.points_to[key]];
            key = self.points_to[key];
        }
        key
    }

    fn join(&mut self, one: usize, other: usize) {
        let (one, other) = (self.root(one), self.root(other));
        self.points_to[one.max(other)] = one.min(other);
    }
}

impl Violation {
    pub fn report(&self) -> &Report {
        let (Self::NotLinearizable(report) | Self::TooHard(report)) = self;
        report
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let what = match self {
            Self::NotLinearizable(_) => "not linearizable: no order explains all answers",
            Self::TooHard(_) => "too hard: the search for an order was given up",
        };
        write!(f, "{what}\n{}", self.report())
    }
}

impl std::error::Error for Violation {}
