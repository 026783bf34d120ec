//! The scenario `recipes`: what its clients record, and the checks.
//!
//! | recipe | rule |
//! |---|---|
//! | shard, job, worker id, task | no holder acts after one with a larger token, and no two holders have one token |
//! | semaphore, read-write lock | at no moment do more holders act than the recipe admits |
//! | job, counter, ids | no attempt of a slot, no value and no id is given twice |
//! | counter | its value counts each answered addition once, and no refused one |
//! | queue | each pushed task is acknowledged in the end, and the writes of its acknowledgement happen once |
//! | shards | after the faults have ended, each shard has an owner that acts |

use crate::check::agreement::Truth;
use crate::check::replay::State;
use crate::history::Moment;
use crate::transact::number;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub const SHARDS: u32 = 8;
pub const PERMITS: u32 = 2;
/// The acknowledgement of a task writes its id below this prefix.
pub const DONE: &str = "r/done/";
/// A holder acts at this interval.
pub const ACT_EVERY: Duration = Duration::from_millis(10);

/// What the clients of the scenario have done.
#[derive(Clone, Debug, Default)]
pub struct RecipeRecords {
    pub holdings: Vec<Holding>,
    /// What may be given only once, by its kind.
    pub given: BTreeSet<(&'static str, String)>,
    pub pushed: Vec<u64>,
    /// The additions to the counter that were begun and not refused, and those that were answered.
    pub additions: (u64, u64),
}

/// The time from the first to the last act of a holder.
#[derive(Clone, Debug)]
pub struct Holding {
    /// The kind of recipe, and the number of the shard, worker id or task.
    pub what: (&'static str, u64),
    pub mode: Sharing,
    pub first: Moment,
    pub last: Moment,
}

#[derive(Clone, Copy, Debug)]
pub enum Sharing {
    Alone { token: u64 },
    Among(u32),
}

impl RecipeRecords {
    /// The shards without an owner that acts, and the tasks that are not done.
    pub fn unfinished(&self, now: Moment, truth: &Truth) -> Vec<String> {
        let acts = |index: &u64| {
            self.holdings
                .iter()
                .any(|it| it.what == ("shard", *index) && it.last + 3 * ACT_EVERY >= now)
        };
        let shards = (0..SHARDS.into()).filter(|it| !acts(it)).map(|it| format!("shard {it}"));
        let state = last_state(truth);
        let tasks =
            self.pushed.iter().filter(|id| !state.keys.contains_key(&format!("{DONE}{id}")));
        shards.chain(tasks.map(|id| format!("task {id}"))).collect()
    }

    /// Runs the checks. Returns statistics.
    pub fn check(&self, truth: &Truth, violations: &mut Vec<String>) -> BTreeMap<String, u64> {
        for (position, holding) in self.holdings.iter().enumerate() {
            let earlier = self.holdings[..position].iter().filter(|it| it.what == holding.what);
            let beside: Vec<_> = earlier.clone().filter(|it| it.last > holding.first).collect();
            let admits_all = |it: &&Holding| matches!(it.mode, Sharing::Among(limit) if beside.len() < limit as usize);
            if !beside.is_empty() && !beside.iter().chain([&holding]).all(admits_all) {
                violations.push(format!("recipes: {holding:?} acts beside {beside:?}"));
            }
            if let Sharing::Alone { token: own } = holding.mode
                && let Some(other) = earlier
                    .clone()
                    .find(|it| matches!(it.mode, Sharing::Alone { token } if token >= own))
            {
                violations.push(format!("recipes: {holding:?} has no larger token than {other:?}"));
            }
        }
        let state = last_state(truth);
        let twice = state.keys.iter().filter(|(key, kv)| key.starts_with(DONE) && kv.version > 1);
        violations.extend(twice.map(|(key, _)| format!("recipes: {key} was acknowledged twice")));
        let (value, (begun, answered)) =
            (number(state.keys.get("quorate/counter/c/value"), 0), self.additions);
        if !(answered..=begun).contains(&value) {
            violations.push(format!(
                "recipes: the counter is at {value} after {answered} to {begun} additions"
            ));
        }
        let mut counts = BTreeMap::new();
        let held = self.holdings.iter().map(|it| format!("recipes: holders of a {}", it.what.0));
        for name in held.chain(self.given.iter().map(|it| format!("recipes: {}s given", it.0))) {
            *counts.entry(name).or_default() += 1;
        }
        counts
    }
}

fn last_state(truth: &Truth) -> State {
    let mut state = State { revision: 1, ..State::default() };
    state.advance(truth, truth.head().max(1));
    state
}
