//! The parameters of a run, which follow from its seed and from the variable `SCENARIO`.
//!
//! | `SCENARIO` | runs |
//! |---|---|
//! | not set | all kinds of clients under all faults |
//! | `versions` | the same for half as long, with about twice as many faults a second. Each group has members of two levels |
//! | `defragmentation` | as if not set, with three members that defragment all the time |
//! | `takeover` | shorter runs in which the clients only take locks, under the faults that concern sessions, in any combination |
//! | `auth` | very short runs in which users work on keys while the policy changes, under all faults |
//! | `transact` | very short runs in which the clients run transactions as closures, under all faults. A third of the groups have an old member |
//! | `recipes` | the same groups and faults, with clients that use shards, a job and the smaller recipes |
//! | `deadlines` | very short runs in which the clients use keys that expire, under all faults, and while one wall clock jumps |
//! | `replicas`, `anchor`, `slow` | have their own parameters: see [`crate::replicas`] |

use crate::check;
use crate::dice::Dice;
use crate::group::{History, NEWEST, OLDEST, Setup};
use crate::net::Weather;
use std::time::Duration;

pub fn setup(seed: u64) -> Setup {
    match std::env::var("SCENARIO").unwrap_or_default().trim() {
        "" | "general" => general(seed, &[1, 2, 3, 3, 3, 4, 5, 5, 7]),
        "versions" => versions(seed),
        "defragmentation" => general(seed, &[3]),
        "takeover" => takeover(seed),
        "auth" => auth(seed),
        "transact" => transact(seed),
        "recipes" => Setup { has_closures: false, has_recipes: true, workers: 1, ..transact(seed) },
        "deadlines" => deadlines(seed),
        other => panic!(
            "there is no scenario {other:?}: choose versions, takeover, auth, transact, recipes, deadlines, deadlines-anchor, defragmentation, replicas, anchor, saves, lasting, failover, rollouts, slow, settings, or none"
        ),
    }
}

fn versions(seed: u64) -> Setup {
    let mut setup = general(seed, &[2, 3, 3, 3, 3, 3, 4, 5]);
    let oldest = *setup.oldest.get_or_insert(seed as usize % setup.members);
    setup.levels[oldest] = OLDEST;
    setup.levels[(oldest + 1) % setup.members] = NEWEST;
    Setup { is_short: true, lasts: setup.lasts / 2, ..setup }
}

fn takeover(seed: u64) -> Setup {
    let setup = general(seed, &[1, 2, 3, 3, 3, 3, 3, 5]);
    Setup {
        is_takeover: true,
        is_short: true,
        history: History::All,
        is_tight: false,
        snapshot_every: 200,
        workers: 1,
        lasts: setup.lasts * 2 / 5,
        levels: vec![NEWEST; setup.members],
        oldest: None,
        ..setup
    }
}

fn auth(seed: u64) -> Setup {
    let setup = general(seed, &[1, 2, 3, 3, 3, 3, 3, 3, 3, 3, 3, 5]);
    let mut dice = Dice::new(seed).fork("auth");
    Setup {
        has_users: true,
        is_short: true,
        is_tight: false,
        step: Duration::from_millis(5),
        snapshot_every: *dice.pick(&[5, 20, 20, 100, 500]),
        workers: 2,
        lasts: Duration::from_millis(dice.within(2600, 4200)),
        levels: vec![NEWEST; setup.members],
        oldest: None,
        ..setup
    }
}

fn transact(seed: u64) -> Setup {
    let mut setup = Setup { has_users: false, has_closures: true, ..auth(seed) };
    let mut dice = Dice::new(seed).fork("transact");
    if dice.percent(33) {
        let oldest = dice.roll(setup.members as u64) as usize;
        (setup.oldest, setup.levels[oldest]) = (Some(oldest), OLDEST);
    }
    setup
}

fn deadlines(seed: u64) -> Setup {
    Setup { has_users: false, has_deadlines: true, workers: 1, history: History::All, ..auth(seed) }
}

/// A group that has one of these sizes.
fn general(seed: u64, sizes: &[usize]) -> Setup {
    let mut dice = Dice::new(seed).fork("setup");
    let millis = Duration::from_millis;
    let members = *dice.pick(sizes);
    let is_tight = Dice::new(seed).fork("room").percent(15);
    let mut history = history(&mut Dice::new(seed).fork("history"));
    if is_tight && matches!(history, History::All) {
        // Deleted data only frees space after a compaction.
        history = History::Revisions(dice.clone().within(20, 200));
    }
    let mut versions = Dice::new(seed).fork("versions");
    let oldest = versions.percent(50).then(|| versions.roll(members as u64) as usize);
    let is_upgraded = versions.percent(50);
    let mut level = |index| match oldest {
        Some(oldest) if oldest == index || versions.percent(50) => OLDEST,
        _ => NEWEST,
    };
    let levels = (0..members).map(&mut level).collect();
    Setup {
        seed,
        members,
        heartbeat: millis(50),
        step: millis(2),
        history,
        is_tight,
        is_takeover: false,
        has_users: false,
        has_closures: false,
        has_recipes: false,
        has_deadlines: false,
        begins_at_clock: Dice::new(seed).fork("clock").percent(50),
        is_short: false,
        snapshot_every: *dice.pick(&[1, 2, 5, 20, 100, 500, 2000]),
        weather: Weather {
            latency: (millis(1), millis(dice.within(1, 10))),
            loss: 0,
            twice: 0,
            again: millis(200),
        },
        rates: (0..=members).map(|_| rate(&mut dice)).collect(),
        sync_takes: (0..members).map(|_| millis(dice.within(0, 5))).collect(),
        workers: dice.within(1, 3) as usize,
        lasts: millis(50) * dice.within(200, 600) as u32,
        levels,
        oldest,
        is_upgraded,
        network: [0, 0],
    }
}

/// The deviation of a clock in parts per thousand. Half of all clocks are as fast or as slow as the guarantees allow.
fn rate(dice: &mut Dice) -> i64 {
    let limit = i64::from(check::leases::RATE_MAX);
    (dice.within(0, 4 * limit as u64) as i64 - 2 * limit).clamp(-limit, limit)
}

/// In some runs so little history is kept that watches find it compacted.
fn history(dice: &mut Dice) -> History {
    match dice.roll(4) {
        0 => History::Revisions(dice.within(20, 200)),
        1 => History::For(Duration::from_millis(dice.within(1000, 10_000))),
        _ => History::All,
    }
}
