//! Kills or pauses this process at armed failpoints.
//!
//! Each failpoint is armed by a word of the environment, `FAILPOINT:PASSES:HOW`, and fires once, after that many
//! passes. Only the thread that reaches the failpoint is paused, for so many milliseconds; all others keep running.
//!
//! A group can also tell its members to defragment their files early, which otherwise happens after a month of writes.
//!
//! `MUTANTS=ReadWithoutIndex` enables mutants, as in the simulation, to test that the checks find them. Mutants that
//! depend on timing or on a power loss are only found reliably by the simulation.

use super::member::say;
use quorate::sim::{
    DefragmentTuning, Failpoint, Hook, Mutant, Tuning, install_hook, install_tuning,
};
use std::num::NonZeroU64;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// The action that kills the member. Any other action is a pause in milliseconds.
pub(crate) const KILL: &str = "kill";

struct Armed {
    failpoint: Failpoint,
    passes: u32,
    how: String,
}

struct Failpoints {
    armed: Mutex<Vec<Armed>>,
    mutants: Vec<Mutant>,
}

/// Defragments a file as soon as a few pages are free. A test lasts only seconds, and would never reach the shipped
/// thresholds.
const EARLY: DefragmentTuning = DefragmentTuning {
    free_percent: 5,
    free_bytes: 8 << 10,
    piece_bytes: 64 << 10,
    bytes_per_second: NonZeroU64::new(4 << 20).unwrap(),
    spare_bytes: 0,
    look_every: Duration::from_millis(25),
    rest: Duration::from_millis(500),
    rest_max: Duration::from_secs(2),
    ..Tuning::SHIPPED.defragmentation
};

/// Arms the failpoints of this process. To reach them, the member flushes at each check and has
/// small caches and short times, unlike in production. So it gets a hook and that tuning only if it
/// has failpoints or mutants, or if `make stress ONLY=crash` has set `HOOK`.
pub(super) fn arm(words: &str, shrinks_early: bool) {
    let is_set = |name| std::env::var_os(name).is_some();
    if words.is_empty() && !is_set("MUTANTS") && !is_set("HOOK") {
        return;
    }
    let armed = words.split(',').filter(|word| !word.is_empty()).map(|word| {
        let parts: Vec<&str> = word.split(':').collect();
        let failpoint = Failpoint::named(parts[0]).expect("a failpoint of that name");
        Armed { failpoint, passes: parts[1].parse().unwrap(), how: parts[2].to_owned() }
    });
    let mutants = std::env::var("MUTANTS").unwrap_or_default();
    let mutants = mutants.split(',').filter(|name| !name.is_empty());
    let mutants = mutants.map(|name| Mutant::named(name).expect("a mutant of that name")).collect();
    install_hook(Failpoints { armed: Mutex::new(armed.collect()), mutants });
    let mut tuning = Tuning::SHORT_RUNS;
    if shrinks_early {
        tuning.defragmentation = EARLY;
    }
    install_tuning(tuning);
}

impl Failpoints {
    /// The action for this pass of the failpoint, if it fires now.
    fn pass(&self, failpoint: Failpoint) -> Option<String> {
        let mut armed = self.armed.lock().unwrap_or_else(PoisonError::into_inner);
        let index = armed.iter().position(|armed| armed.failpoint == failpoint)?;
        if armed[index].passes > 0 {
            armed[index].passes -= 1;
            return None;
        }
        Some(armed.swap_remove(index).how)
    }
}

impl Hook for Failpoints {
    fn failpoint(&self, failpoint: Failpoint) {
        let Some(how) = self.pass(failpoint) else { return };
        say(&format!("fired {failpoint:?} {how}"));
        if how == KILL {
            signal_hook::low_level::raise(libc::SIGKILL).unwrap();
        }
        std::thread::sleep(Duration::from_millis(how.parse().unwrap()));
    }

    fn mutant(&self, mutant: Mutant) -> bool {
        self.mutants.contains(&mutant)
    }
}
