//! Faults at the failpoints of founding and replacement.
//!
//! A process that is killed at a failpoint still runs until the end of the step. Its network is cut at the failpoint,
//! and its directory is copied there, so that nothing counts that it does later.

use crate::book::Book;
use crate::dice::{Delay, Dice};
use crate::failpoints::{ENDED, PROCESS_NAME, STALLED, enabled_mutants};
use crate::net::{HostId, Net};
use quorate::sim::{Failpoint, FreeSpace, Hook, Mutant};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// What happens to the replica that reaches a failpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It is killed, and starts again with its directory.
    Restart,
    /// It is killed, and a replica with an empty directory starts.
    Replace,
    Pause,
    /// It is cut off from all others.
    Isolate,
    /// This other replica is cut off from all others, and gets no message sent after the failpoint.
    IsolateOther(HostId),
}

/// The armed failpoints of a run. Clones share them.
#[derive(Clone)]
pub struct Traps {
    net: Net,
    book: Book,
    mutants: Vec<Mutant>,
    state: Arc<Mutex<TrapState>>,
}

#[derive(Default)]
pub struct TrapState {
    pub armed: Vec<(Failpoint, Effect)>,
    pub fired: BTreeMap<HostId, Effect>,
    pub dirs: BTreeMap<HostId, PathBuf>,
    /// The hosts on which a sync of the log hangs, and those whose disk reports no free space.
    pub stalled: BTreeSet<HostId>,
    pub full: BTreeSet<HostId>,
    /// How long each sync of a log and each flush of a state takes, on all hosts.
    pub slow_disk: Option<(Delay, Dice)>,
    pub counts: BTreeMap<String, u64>,
}

impl Traps {
    pub fn new(net: Net, book: Book) -> Self {
        Self { net, book, mutants: enabled_mutants(), state: Arc::default() }
    }

    pub fn state(&self) -> MutexGuard<'_, TrapState> {
        self.state.lock().unwrap()
    }

    pub fn arm(&self, failpoint: Failpoint, effect: Effect) {
        self.state().armed.push((failpoint, effect));
    }
}

impl Hook for Traps {
    fn failpoint(&self, failpoint: Failpoint) {
        // The loop is limited, because the end of a member skips these pauses.
        for _ in 0..if failpoint == Failpoint::LogBeforeSync { 100 } else { 0 } {
            if !self.state().stalled.contains(&self.net.running()) {
                break;
            }
            quorate::sim::stall(Duration::from_secs(1));
        }
        if matches!(failpoint, Failpoint::LogBeforeSync | Failpoint::FlushWritten) {
            let time = self.state().slow_disk.as_mut().map(|(delay, dice)| delay.draw(dice));
            time.into_iter().for_each(quorate::sim::stall);
        }
        let mut state = self.state();
        let Some(index) = state.armed.iter().position(|it| it.0 == failpoint) else { return };
        let host = self.net.running();
        if state.fired.contains_key(&host) {
            return;
        }
        let (_, effect) = state.armed.remove(index);
        state.fired.insert(host, effect);
        self.book.say(|| format!("h{host}: {effect:?} at {failpoint:?}"));
        let is_killed = matches!(effect, Effect::Restart | Effect::Replace);
        let how = if is_killed { ENDED } else { STALLED };
        *state.counts.entry(format!("{how}: {failpoint:?}")).or_default() += 1;
        if effect == Effect::Restart {
            copy_directory(&state.dirs[&host], &image_of(&state.dirs[&host]));
        }
        if let Effect::IsolateOther(other) = effect {
            self.net.cut(host, other);
        }
        if is_killed {
            self.net.power_off(host);
            self.book.fall(host);
        }
    }

    fn free_space(&self, dir: &Path) -> FreeSpace {
        let state = self.state();
        let is_full = state.full.iter().any(|host| dir.starts_with(&state.dirs[host]));
        if is_full { FreeSpace::Exhausted } else { FreeSpace::Unknown }
    }

    fn process_name(&self) -> Option<&'static str> {
        Some(PROCESS_NAME)
    }

    fn mutant(&self, mutant: Mutant) -> bool {
        self.mutants.contains(&mutant)
    }
}

/// The place of the copy that is made of `dir` at a failpoint.
pub fn image_of(dir: &Path) -> PathBuf {
    dir.with_extension("image")
}

pub fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).expect("a directory can be made");
    for entry in std::fs::read_dir(from).into_iter().flatten().flatten() {
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if from.is_dir() {
            copy_directory(&from, &to);
        } else {
            std::fs::copy(from, to).expect("a file can be copied");
        }
    }
}
