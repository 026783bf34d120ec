//! Faults at failpoints, and the mutants that are enabled.
//!
//! An armed failpoint fires when the first member reaches it. If it is a power loss, the disk of that member keeps its
//! contents of that moment. The member still runs until the end of the step, but nothing that it writes or sends in
//! that time counts.

use crate::book::Book;
use crate::dice::Dice;
use crate::disk;
use crate::group::{Setup, dir};
use crate::net::{CLIENT_HOSTS, HostId, Net, SIMULATION};
use quorate::sim::{Failpoint, FreeSpace, Hook, Mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// What happens to the member that reaches a failpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Happens {
    PowerLoss,
    /// The process is killed. Its machine still runs.
    Kill,
    /// The member is paused for a while.
    Stall,
}

/// The failpoints of a run. Clones share them.
#[derive(Clone)]
pub struct Failpoints(Arc<Inner>);

struct Inner {
    net: Net,
    book: Book,
    dirs: Vec<PathBuf>,
    mutants: Vec<Mutant>,
    state: Mutex<State>,
}

struct State {
    dice: Dice,
    armed: Vec<Armed>,
    happened: BTreeMap<usize, Happens>,
    passed: BTreeMap<Failpoint, u64>,
    fired: BTreeMap<(Failpoint, &'static str), u64>,
    /// Members that report a wrong state hash.
    differing: BTreeSet<usize>,
}

struct Armed {
    failpoint: Failpoint,
    happens: Happens,
    skip: u64,
}

/// How the counts of a run name what happened at a failpoint.
pub const ENDED: &str = "ended at";
pub const STALLED: &str = "stood still at";

/// The name of each simulated process. The real one has the host and the process id, which differ between runs.
pub const PROCESS_NAME: &str = "host:1";

/// The largest number of armed failpoints. A new one replaces the oldest.
const ARMED_MAX: usize = 8;

/// One of this many times, the thread at a failpoint is paused, so that others run first.
const PREEMPTED: u64 = 100;
/// The same at failpoints between two steps that other threads could interrupt.
const BETWEEN_PREEMPTED: u64 = 8;

impl Failpoints {
    /// Failpoints for members with directories in `root`. The variable `MUTANTS` names the mutants
    /// to enable.
    pub fn new(dice: Dice, net: Net, book: Book, root: &Path, setup: &Setup) -> Self {
        let dirs = (0..setup.members).map(|index| dir(root, index)).collect();
        let mutants = enabled_mutants();
        let state = State {
            dice,
            armed: Vec::new(),
            happened: BTreeMap::new(),
            passed: BTreeMap::new(),
            fired: BTreeMap::new(),
            differing: BTreeSet::new(),
        };
        Self(Arc::new(Inner { net, book, dirs, mutants, state: Mutex::new(state) }))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Arms a failpoint. It fires after `skip` passes.
    pub fn arm(&self, failpoint: Failpoint, happens: Happens, skip: u64) {
        let mut state = self.state();
        if state.armed.len() >= ARMED_MAX {
            state.armed.remove(0);
        }
        state.armed.push(Armed { failpoint, happens, skip });
    }

    /// Sets whether a member reports a wrong state hash.
    pub fn differ(&self, member: usize, differs: bool) {
        let mut state = self.state();
        match differs {
            true => state.differing.insert(member),
            false => state.differing.remove(&member),
        };
    }

    pub fn disarm(&self) {
        self.state().armed.clear();
    }

    /// What has happened to a member in its last step.
    pub fn happened(&self, member: usize) -> Option<Happens> {
        self.state().happened.remove(&member)
    }

    pub fn counts(&self) -> impl Iterator<Item = (String, u64)> + use<> {
        let state = self.state();
        let passed = Failpoint::ALL.iter().map(|failpoint| {
            (format!("passed: {failpoint:?}"), state.passed.get(failpoint).copied().unwrap_or(0))
        });
        let fired = state.fired.iter();
        let fired =
            fired.map(|((failpoint, how), count)| (format!("{how}: {failpoint:?}"), *count));
        passed.chain(fired).collect::<Vec<_>>().into_iter()
    }
}

/// The mutants that the variable `MUTANTS` names.
pub fn enabled_mutants() -> Vec<Mutant> {
    let names = std::env::var("MUTANTS").unwrap_or_default();
    let names = names.split(',').filter(|name| !name.is_empty());
    names.map(|name| Mutant::named(name).expect("a mutant of that name")).collect()
}

/// Pauses the thread that is at a failpoint, so that others run first.
fn preempt(failpoint: Failpoint, how_long: Duration) {
    match failpoint {
        Failpoint::ViewBegins => quorate::sim::give_way(),
        // The thread of the simulation must not wait for others, because they cannot continue without it.
        _ => quorate::sim::stall(how_long),
    }
}

impl Hook for Failpoints {
    fn failpoint(&self, failpoint: Failpoint) {
        let host: HostId = self.0.net.running();
        if host == SIMULATION || host >= CLIENT_HOSTS {
            return;
        }
        let member = usize::from(host) - 1;
        let mut state = self.state();
        *state.passed.entry(failpoint).or_default() += 1;
        if state.happened.contains_key(&member) {
            return;
        }
        let (is_preempted, for_millis) = (state.dice.roll(PREEMPTED) == 0, state.dice.within(1, 3));
        let is_between = matches!(failpoint, Failpoint::ViewBegins | Failpoint::StateBeforePublish);
        if is_preempted || (is_between && state.dice.roll(BETWEEN_PREEMPTED) == 0) {
            drop(state);
            return preempt(failpoint, Duration::from_millis(for_millis));
        }
        let Some(index) = state.armed.iter().position(|armed| armed.failpoint == failpoint) else {
            return;
        };
        if state.armed[index].skip > 0 {
            state.armed[index].skip -= 1;
            return;
        }
        let happens = state.armed.remove(index).happens;
        state.happened.insert(member, happens);
        let how = if happens == Happens::Stall { STALLED } else { ENDED };
        *state.fired.entry((failpoint, how)).or_default() += 1;
        drop(state);
        self.0.book.say(|| format!("m{member} {happens:?} at {failpoint:?}"));
        match happens {
            Happens::Stall => return,
            Happens::PowerLoss => disk::lose_power(&self.0.dirs[member]),
            Happens::Kill => disk::killed(&self.0.dirs[member]),
        }
        self.0.net.power_off(host);
        self.0.book.fall(host);
    }

    fn free_space(&self, _: &Path) -> FreeSpace {
        FreeSpace::Unknown
    }

    fn process_name(&self) -> Option<&'static str> {
        Some(PROCESS_NAME)
    }

    fn mutant(&self, mutant: Mutant) -> bool {
        let differs = |host: HostId| {
            host != SIMULATION && self.state().differing.contains(&(usize::from(host) - 1))
        };
        self.0.mutants.contains(&mutant)
            || (mutant == Mutant::ReportsAnotherHash && differs(self.0.net.running()))
    }
}
