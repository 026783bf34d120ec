//! Decides whether a failure of work concerns one shard, or the whole process.
//!
//! | situation | the process |
//! |---|---|
//! | a shard fails | starts it again after a pause |
//! | it has been failing for a minute | passes it on, and usually gets another shard for it |
//! | most of its shards are failing | gives up all of them |
//!
//! Work that does not fail proves little, because its shard may have no traffic.

use crate::util::backoff::Backoff;
use crate::util::poison::IgnorePoison;
use futures::channel::mpsc::UnboundedSender;
use std::collections::{BTreeSet, HashMap};
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A shard counts as failing until its work has lasted this long, or has returned `Ok`.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(60);
/// A shard that fails in every process moves this rarely, because a sound shard moves with it.
const PASS_ON_AFTER: Duration = Duration::from_secs(60);
/// A process logs the failures of a set this rarely. For a shard's first one, `PAUSE_MIN` suffices.
const WARN_EVERY: Duration = Duration::from_secs(60);

pub(super) struct ShardFailures {
    count: u32,
    assigned: watch::Receiver<BTreeSet<u32>>,
    /// Tells the planner which shards another process should try.
    to_pass_on: UnboundedSender<u32>,
    failing: Mutex<HashMap<u32, FailingShard>>,
    warned: Mutex<Option<Instant>>,
}

struct FailingShard {
    pauses: Backoff,
    /// The time of the first failure, or of the latest request to pass the shard on.
    since: Instant,
}

impl ShardFailures {
    pub(super) fn new(
        count: u32,
        assigned: watch::Receiver<BTreeSet<u32>>,
        to_pass_on: UnboundedSender<u32>,
    ) -> Self {
        Self { count, assigned, to_pass_on, failing: Mutex::default(), warned: Mutex::default() }
    }

    pub(super) fn note_success(&self, index: u32) {
        self.failing.lock().ignore_poison().remove(&index);
    }

    /// Forgets a shard that has moved, so that it gets its whole time again if it returns.
    pub(super) fn note_end(&self, index: u32) {
        if !self.assigned.borrow().contains(&index) {
            self.note_success(index);
        }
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

    /// Returns the pause before the work starts again. `None` if most shards of the process are
    /// failing: the cause is then probably in the process, and other processes should get them.
    pub(super) fn note_failure(&self, index: u32) -> Option<Duration> {
        let assigned = self.assigned.borrow();
        let mut failing = self.failing.lock().ignore_poison();
        let shard = failing.entry(index).or_insert(FailingShard {
            pauses: Backoff::new(PAUSE_MIN, PAUSE_MAX),
            since: Instant::now(),
        });
        let pause = shard.pauses.next();
        if shard.since.elapsed() >= PASS_ON_AFTER {
            shard.since = Instant::now();
            _ = self.to_pass_on.unbounded_send(index);
        }
        // If this process has all shards, no other one may be there to run the sound ones.
        let is_alone = assigned.len() == self.count as usize;
        let tolerated = if is_alone { assigned.len() - 1 } else { assigned.len() / 2 };
        // Without this condition, the failure of all shards would take quadratic time.
        if failing.len() > tolerated {
            failing.retain(|index, _| assigned.contains(index));
        }
        (failing.len() <= tolerated).then_some(pause)
    }
}
