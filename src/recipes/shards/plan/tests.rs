//! Properties of plans, for random numbers of shards, weights and histories.

use super::*;
use proptest::prelude::*;

/// Processes that join and leave, and how often each shard has moved.
struct Fleet {
    plan: ShardPlan,
    live: Weights,
    next_id: u64,
    moves: Vec<u32>,
}

impl Fleet {
    fn new(count: u32, weights: &[u32]) -> Self {
        let live: Weights = (0..).zip(weights.iter().copied()).collect();
        let plan = ShardPlan::first(count, &live);
        Self { plan, live, next_id: weights.len() as u64, moves: vec![0; count as usize] }
    }

    fn step(&mut self, is_settled: bool) {
        let count = self.moves.len() as u32;
        let next = self.plan.clone().next(count, &self.live, is_settled);
        assert!(next.is_whole(count) && next.shares.keys().all(|it| self.live.contains_key(it)));
        for (process, share) in &next.shares {
            let before: BTreeSet<_> = self.plan.shards_of(*process).iter().collect();
            let moved = share.shards.iter().filter(|it| !before.contains(it));
            moved.for_each(|it| self.moves[*it as usize] += 1);
        }
        self.plan = next;
    }

    fn join(&mut self, weight: u32, settles: bool) {
        self.live.insert(self.next_id, weight);
        self.next_id += 1;
        self.step(false);
        self.step(settles);
    }

    fn leave(&mut self, process: u64, settles: bool) {
        self.live.remove(&process);
        self.step(false);
        self.step(settles);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn rolling_updates_at_any_pace_move_each_shard_at_most_twice(
        count in 1..300u32,
        size in 2..12usize,
        updates: [(bool, [(usize, bool, bool); 12]); 3],
    ) {
        // With fewer shards than processes, a shard can move more often.
        let mut fleet = Fleet::new(count.max(size as u32), &vec![1; size]);
        for (starts_first, steps) in updates {
            let mut old: Vec<_> = fleet.live.keys().copied().collect();
            fleet.moves.fill(0);
            for (choice, first_settles, second_settles) in steps.into_iter().take(size) {
                let process = old.remove(choice % old.len());
                if starts_first {
                    fleet.join(1, first_settles);
                    fleet.leave(process, second_settles);
                } else {
                    fleet.leave(process, first_settles);
                    fleet.join(1, second_settles);
                }
            }
            fleet.step(true);
            prop_assert!(fleet.moves.iter().all(|it| *it <= 2), "{:?}", fleet.moves);
        }
    }

    #[test]
    fn a_settled_plan_follows_the_weights_and_changes_no_more(
        count in 1..300u32,
        steps in prop::collection::vec((any::<bool>(), 1..4u32, any::<usize>(), any::<bool>()), 0..30),
    ) {
        let mut fleet = Fleet::new(count, &[1, 2]);
        for (joins, weight, choice, settles) in steps {
            match joins || fleet.live.len() == 1 {
                true => fleet.join(weight, settles),
                false => fleet.leave(*fleet.live.keys().nth(choice % fleet.live.len()).unwrap(), settles),
            }
        }
        fleet.step(true);
        let total: u32 = fleet.live.values().sum();
        for (process, weight) in &fleet.live {
            let fair = f64::from(count * weight) / f64::from(total);
            prop_assert!((fleet.plan.shards_of(*process).len() as f64 - fair).abs() < 2.0);
        }
        prop_assert_eq!(fleet.plan.clone().next(count, &fleet.live, true), fleet.plan);
    }

    #[test]
    fn only_the_shards_of_the_process_that_joins_or_leaves_move(
        count in 1..300u32,
        weights in prop::collection::vec(prop_oneof![1..5u32, Just(u32::MAX)], 2..10),
    ) {
        let mut fleet = Fleet::new(count, &weights);
        fleet.join(2, true);
        let needed = fleet.plan.shards_of(fleet.next_id - 1).len() + fleet.plan.shards_of(0).len();
        fleet.leave(0, true);
        prop_assert_eq!(fleet.moves.iter().sum::<u32>() as usize, needed);
    }
}

#[test]
fn several_newcomers_share_the_shards_of_a_process_that_had_all() {
    let mut fleet = Fleet::new(100, &[1]);
    (0..4).for_each(|_| fleet.join(1, false));
    fleet.leave(0, false);
    assert!(fleet.live.keys().all(|it| fleet.plan.shards_of(*it).len() == 25));
}

#[test]
fn a_plan_has_its_stored_form_and_fits_into_a_value() {
    let encode = |plan: &ShardPlan| crate::client::Codec::Json.encode(plan).unwrap();
    let mut fleet = Fleet::new(3, &[2, 1]);
    fleet.leave(1, true);
    let stored =
        r#"{"shares":{"0":{"weight":2,"shards":[0,1,2]}},"vacancies":[{"weight":1,"shards":[2]}]}"#;
    assert_eq!(encode(&fleet.plan), stored);

    let mut fleet = Fleet::new(crate::types::limits::SHARDS_MAX, &[1; 4]);
    (0..3).for_each(|process| fleet.leave(process, false));
    assert!(encode(&fleet.plan).len() < crate::types::limits::VALUE_BYTES_MAX);
}

#[test]
fn small_sets_spread_over_processes_that_start_together_or_one_by_one() {
    for first_started in [1, 4] {
        let mut load = [0; 4];
        for set in 0..200 {
            let count = 1 + set as u32 % 2;
            let id = |process: usize| process as u64 * 200 + set;
            let live = |started| (0..started).map(|it| (id(it), 1)).collect::<Weights>();
            let first = ShardPlan::first(count, &live(first_started));
            let plan =
                (first_started..=4).fold(first, |plan, it| plan.next(count, &live(it), true));
            (0..4).for_each(|it| load[it] += plan.shards_of(id(it)).len());
        }
        assert!(load.iter().all(|it| (55..=95).contains(it)), "{load:?}");
    }
}
