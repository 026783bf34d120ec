//! Deterministic simulation: runs whole groups in one thread, with random faults, and checks the results.
//!
//! ```text
//! seed ─▶ dice ─▶ setup, tuning, nemesis, work, net, disk, …      each seed has a process of its own, so
//!                      │                                          that runs cannot affect each other
//!                      ▼
//!                 group, step by step ──▶ book, truth ──▶ checks ──▶ report
//! ```
//!
//! `make sim SEEDS=200` runs 200 seeds. `make sim SEED=17` repeats one, and prints its events.
//!
//! The simulation uses the normal library. It replaces its sockets and threads (`quorate::sim`), and some functions of
//! the C library ([`system`]).
//!
//! Rejected designs
//! - turmoil. It moves the clocks of all hosts together. Leases fail when clocks differ, so each
//!   member has its own clock here.
//! - A storage trait with a test implementation. LMDB is C code, and would not use it.

#![allow(clippy::print_stdout, reason = "a simulation prints its results")]
#![allow(
    clippy::disallowed_methods,
    reason = "the duration of the runs is measured with a real clock"
)]
#![allow(unreachable_pub, reason = "a test has no interface")]

mod access;
mod book;
mod check;
mod deadlines;
mod dice;
mod disk;
mod failing;
mod failpoints;
mod group;
mod history;
mod log_printer;
mod many;
mod nemesis;
mod net;
mod power;
mod recipes;
mod replicas;
mod restoring;
mod run;
mod scenario;
mod system;
mod transact;
mod tuning;
mod work;

use std::sync::{Mutex, MutexGuard, Once, PoisonError};

/// Runs `SEEDS` seeds from `FROM` on, or only the seed `SEED`, in this process.
#[test]
fn seeds() {
    match number("SEED") {
        Some(seed) => many::one(seed),
        None => many::many(number("FROM").unwrap_or(0), number("SEEDS").unwrap_or(20)),
    }
}

/// Tests `IMAGES` power losses of recorded groups.
#[test]
fn power() {
    let images = number("IMAGES").unwrap_or(200);
    match number("RECORDING") {
        Some(seed) => many::one_recording(seed, images),
        None => many::recordings(images),
    }
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok().and_then(|it| it.parse().ok())
}

/// Cuts the power at each change of the disk that restoring a backup makes.
#[test]
fn restoring() {
    let _disk = take_disk();
    restoring::at_every_change();
}

/// Makes the disk fail at each change that a node makes.
#[test]
fn failing() {
    let _disk = take_disk();
    failing::at_every_change();
}

/// Waits for the simulated disk, of which a process can only have one. Also installs a tuning with
/// which the library flushes often enough for a fault to hit a flush, and a hook that hides the free
/// space of the host's disk.
fn take_disk() -> MutexGuard<'static, ()> {
    static DISK: Mutex<()> = Mutex::new(());
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        quorate::sim::install_tuning(quorate::sim::Tuning::SHORT_RUNS);
        quorate::sim::install_hook(NoFaults);
    });
    DISK.lock().unwrap_or_else(PoisonError::into_inner)
}

struct NoFaults;

impl quorate::sim::Hook for NoFaults {
    fn failpoint(&self, _: quorate::sim::Failpoint) {}

    fn mutant(&self, _: quorate::sim::Mutant) -> bool {
        false
    }

    fn free_space(&self, _: &std::path::Path) -> quorate::sim::FreeSpace {
        quorate::sim::FreeSpace::Unknown
    }
}

/// The seeds that have found the mutants, as `make mutants` prints them. They make the search short. After a change of
/// the library another seed may be the first one, and is searched for.
const FOUND: &str = include_str!("found.txt");

fn found_before(mutant: &str) -> u64 {
    let mut lines = FOUND.lines().filter_map(|line| line.split_once(' '));
    lines.find(|(name, _)| *name == mutant).and_then(|(_, seed)| seed.parse().ok()).unwrap_or(1)
}

/// Each mutant, when it is enabled, is found by a check within `MUTANT_SEEDS` seeds.
#[test]
fn mutants_are_found() {
    let Some(seeds) = number("MUTANT_SEEDS") else { return };
    let mut missed = Vec::new();
    let only = std::env::var("MUTANT").ok();
    let wanted = |mutant: &&quorate::sim::Mutant| {
        only.as_ref().is_none_or(|it| format!("{mutant:?}") == *it)
    };
    let wanted = quorate::sim::Mutant::ALL.iter().filter(wanted);
    let hints: Vec<_> =
        wanted.map(|mutant| (*mutant, found_before(&format!("{mutant:?}")))).collect();
    for ((mutant, seed), again) in hints.iter().zip(many::find_again(&hints)) {
        match again.map(|what| (*seed, what)).or_else(|| many::find(*mutant, seeds)) {
            Some((seed, what)) => {
                let what: String = what.chars().take(160).collect();
                println!("| {mutant:?} | {seed} | {what} |");
            }
            None => {
                println!("| {mutant:?} | - | not found in {seeds} seeds |");
                missed.push(mutant);
            }
        }
    }
    assert!(missed.is_empty(), "{missed:?}");
}

/// A repeated seed gives the same run, down to every byte that is sent.
#[test]
fn a_repeated_seed_gives_the_same_run() {
    if std::env::var_os("SEED").is_some() {
        return;
    }
    for seed in [3, 4] {
        let [one, other] = [many::child(seed), many::child(seed)];
        let trace = one["trace"].as_u64();
        assert!(trace.is_some_and(|trace| trace != 0), "{one}");
        assert_eq!(trace, other["trace"].as_u64(), "seed {seed}");
    }
}
