//! Computes which process should own which shards. This file has no I/O and no clock.
//!
//! | event | the next plan |
//! |---|---|
//! | a process leaves | spreads its shards over the others, and remembers them as a *vacancy* |
//! | a process joins, and the newest vacancy suits it | gives it exactly the shards of that vacancy |
//! | no process has joined or left for a while | moves the fewest shards that make the shares follow the weights |
//! | a shard keeps failing in a process | gives it to the next process, and then balances |
//!
//! So in a rolling update a shard moves from the old process to a stand-in, and from there to the new process. The
//! stand-in has none of these shards left when it is replaced itself.
//!
//! Invariants
//! - A plan has each shard exactly once.
//! - Any process may write the next plan. So all versions must agree on whether a plan is balanced, or they would undo
//!   each other's moves for ever.

use crate::util::vec_map::VecMap;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

/// The weight of each live process, by its id. No weight is 0.
pub(super) type Weights = VecMap<u64, u32>;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ShardPlan {
    /// By the id of the process. A live process that is missing here is a *newcomer*.
    shares: BTreeMap<u64, Share>,
    /// The shares of the processes that have left, the newest last. Together they have at most as many shards as the plan.
    vacancies: Vec<Share>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Share {
    weight: u32,
    shards: Vec<u32>,
}

impl ShardPlan {
    pub(super) fn shards_of(&self, process: u64) -> &[u32] {
        self.shares.get(&process).map_or(&[], |it| &it.shards)
    }

    pub(super) fn has_process(&self, process: u64) -> bool {
        self.shares.contains_key(&process)
    }

    /// Whether the plan has each of `count` shards exactly once.
    pub(super) fn is_whole(&self, count: u32) -> bool {
        let mut all: Vec<_> = self.shares.values().flat_map(|it| &it.shards).copied().collect();
        all.sort_unstable();
        all.into_iter().eq(0..count)
    }

    /// A balanced plan that follows no earlier one. `live` is not empty.
    pub(super) fn first(count: u32, live: &Weights) -> Self {
        let mut plan = Self::default();
        plan.spread((0..count).rev().collect(), live);
        plan.next(count, live, true)
    }

    /// The plan that follows this one. `live` is not empty.
    pub(super) fn next(mut self, count: u32, live: &Weights, is_settled: bool) -> Self {
        let gone: Vec<_> =
            self.shares.keys().filter(|it| !live.contains_key(it)).copied().collect();
        let mut free = BTreeSet::new();
        for share in gone.iter().filter_map(|it| self.shares.remove(it)) {
            free.extend(&share.shards);
            self.vacancies.push(share);
        }
        self.fill_vacancies(count, live, &mut free);
        self.spread(free.into_iter().rev().collect(), live);
        if is_settled {
            self.balance(count, live);
        }
        // An empty vacancy counts as one shard, so that their number is limited too.
        let mut remembered: usize = self.vacancies.iter().map(|it| it.shards.len().max(1)).sum();
        while remembered > count as usize {
            remembered -= self.vacancies.remove(0).shards.len().max(1);
        }
        self
    }

    /// Gives those of `shards` that `process` has to the next live process, in a circle. They come
    /// first in its share, so that `balance` takes other shards from it.
    pub(super) fn pass_on(&mut self, process: u64, shards: &BTreeSet<u32>, live: &Weights) {
        let others = self.shares.keys().filter(|id| **id != process && live.contains_key(id));
        let Some(&next) = others.min_by_key(|id| id.wrapping_sub(process)) else { return };
        let Some(own) = self.shares.get_mut(&process) else { return };
        let (passed, kept): (Vec<u32>, _) =
            own.shards.iter().partition(|shard| shards.contains(shard));
        own.shards = kept;
        self.share(next, live).shards.splice(..0, passed);
    }

    /// Gives each newcomer the shards of the newest vacancy. They come from `free`, or from their stand-ins.
    fn fill_vacancies(&mut self, count: u32, live: &Weights, free: &mut BTreeSet<u32>) {
        let total: u64 = live.values().map(|it| u64::from(*it)).sum();
        for (&process, &weight) in live {
            // If all replicas are replaced at once, twice as many run for a while, so a vacancy has twice the fair share.
            // A larger vacancy would overload the newcomer while other processes are idle.
            let largest = 2 * (u64::from(count) * u64::from(weight)).div_ceil(total);
            let suits = |it: &mut Share| it.weight == weight && it.shards.len() as u64 <= largest;
            if !self.has_process(process)
                && let Some(vacancy) = self.vacancies.pop_if(suits)
            {
                let taken: BTreeSet<_> =
                    vacancy.shards.into_iter().filter(|it| *it < count).collect();
                free.retain(|it| !taken.contains(it));
                self.shares.values_mut().for_each(|it| it.shards.retain(|it| !taken.contains(it)));
                self.shares.insert(process, Share { weight, shards: taken.into_iter().collect() });
            }
        }
    }

    /// Gives the shards to the least loaded processes. Each process gets adjacent elements of `free`. These tend to come
    /// from one owner, so that one transaction can claim them.
    fn spread(&mut self, mut free: Vec<u32>, live: &Weights) {
        for (process, quota) in self.quotas(live, |held| held, free.len()) {
            let added = quota - self.shards_of(process).len();
            if added > 0 {
                self.share(process, live).shards.extend(free.drain(free.len() - added..).rev());
            }
        }
    }

    fn balance(&mut self, count: u32, live: &Weights) {
        let mut free = Vec::new();
        for (process, quota) in self.quotas(live, |_| 0, count as usize) {
            let shards = &mut self.share(process, live).shards;
            free.extend(shards.drain(quota.min(shards.len())..));
        }
        if !free.is_empty() {
            // After these moves, taking the shards of a vacancy back would no longer leave the others balanced.
            self.vacancies.clear();
            self.spread(free, live);
        }
    }

    fn share(&mut self, process: u64, live: &Weights) -> &mut Share {
        self.shares.entry(process).or_insert(Share { weight: live[&process], shards: Vec::new() })
    }

    /// Deals `further` shards one by one by the Sainte-Laguë method, and returns how many each process then has. `start`
    /// gives a process's initial number from the number that it holds. A tie goes to a process that holds such a shard
    /// already, so that no shard moves without need.
    ///
    /// A newcomer competes with the holders for its first shard, and the rank decides. Otherwise the
    /// oldest processes would have all shards of each small set. The newcomer is in the plan
    /// afterwards, so this does not change which plans are balanced.
    fn quotas(
        &self,
        live: &Weights,
        start: fn(usize) -> usize,
        further: usize,
    ) -> VecMap<u64, usize> {
        let bid = |process: u64, weight: u32, held: usize, quota: usize| {
            let load = ((2 * quota as u64 + 1) << 32) / u64::from(weight);
            let is_preferred = quota < held || (quota == 0 && !self.has_process(process));
            Reverse((load, (!is_preferred, rank(process)), process, weight, held, quota))
        };
        let first_bids = live.iter().map(|(&process, &weight)| {
            let held = self.shards_of(process).len();
            bid(process, weight, held, start(held))
        });
        let mut bids: BinaryHeap<_> = first_bids.collect();
        for _ in 0..further {
            if let Some(mut lowest) = bids.peek_mut() {
                let Reverse((_, _, process, weight, held, quota)) = *lowest;
                *lowest = bid(process, weight, held, quota + 1);
            }
        }
        bids.into_iter().map(|Reverse((_, _, process, _, _, quota))| (process, quota)).collect()
    }
}

/// Orders the processes as if by chance. A process has another id in each set of shards.
fn rank(process: u64) -> u64 {
    (0..3).fold(process, |bits, _| (bits ^ (bits >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

#[cfg(test)]
mod tests;
