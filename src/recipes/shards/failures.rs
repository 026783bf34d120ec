//! Decides whether a failure of work concerns one shard, or the whole process.

use crate::backoff::Backoff;
use crate::poison::IgnorePoison;
use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A shard counts as failing until its work has lasted this long, or has returned `Ok`.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(60);
/// A process logs the failures of a set this rarely. For a shard's first one, `PAUSE_MIN` suffices.
const WARN_EVERY: Duration = Duration::from_secs(60);

pub(super) struct ShardFailures {
    assigned: watch::Receiver<BTreeSet<u32>>,
    failing: Mutex<HashMap<u32, Backoff>>,
    warned: Mutex<Option<Instant>>,
}

impl ShardFailures {
    pub(super) fn new(assigned: watch::Receiver<BTreeSet<u32>>) -> Self {
        Self { assigned, failing: Mutex::default(), warned: Mutex::default() }
    }

    pub(super) fn note_success(&self, index: u32) {
        self.failing.lock().ignore_poison().remove(&index);
    }

    /// Whether a failure of this shard may be logged now. Call it before `note_failure`.
    pub(super) fn admit_warning(&self, index: u32) -> bool {
        let is_known = self.failing.lock().ignore_poison().contains_key(&index);
        let gap = if is_known { WARN_EVERY } else { PAUSE_MIN };
        let mut warned = self.warned.lock().ignore_poison();
        let is_due = warned.is_none_or(|at| at.elapsed() >= gap);
        if is_due {
            *warned = Some(Instant::now());
        }
        is_due
    }

    /// Returns the pause before the work starts again. `None` if all shards of the process are
    /// failing: the cause is then probably in the process, and other processes should get them.
    pub(super) fn note_failure(&self, index: u32) -> Option<Duration> {
        let assigned = self.assigned.borrow();
        let mut failing = self.failing.lock().ignore_poison();
        let pause = failing.entry(index).or_insert(Backoff::new(PAUSE_MIN, PAUSE_MAX)).next();
        // Without this condition, the failure of all shards would take quadratic time.
        if failing.len() >= assigned.len() {
            failing.retain(|index, _| assigned.contains(index));
        }
        (failing.len() < assigned.len()).then_some(pause)
    }
}
