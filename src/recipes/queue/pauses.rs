//! How long a dropped task waits, and the pauses that the group has no room for.
//!
//! A pause is part of the task's key, and makes that key longer. If a full anchor refuses it, the
//! process keeps the pause in memory. Otherwise its workers would take the oldest task again and
//! again, and never reach one that succeeds and makes room.

use crate::util::poison::IgnorePoison;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// The pause after the first drop of a task. Each further drop doubles it.
const PAUSE_MIN: Duration = Duration::from_secs(1);
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(300);

pub(super) fn pause_after(earlier_drops: u64) -> Duration {
    PAUSE_MIN.saturating_mul(1 << earlier_drops.min(16)).min(PAUSE_MAX)
}

/// The pauses that only this process knows, by the id of the task.
#[derive(Debug, Default)]
pub(super) struct LocalPauses(Mutex<BTreeMap<u64, LocalPause>>);

#[derive(Debug)]
struct LocalPause {
    end: Instant,
    drops: u64,
}

impl LocalPauses {
    pub(super) fn begin(&self, id: u64, stored_drops: u64) {
        let mut pauses = self.0.lock().ignore_poison();
        let earlier = pauses.get(&id).map_or(0, |pause| pause.drops).max(stored_drops);
        let end = Instant::now() + pause_after(earlier);
        pauses.insert(id, LocalPause { end, drops: earlier.saturating_add(1) });
    }

    /// Adds the paused tasks to `ids`, and returns the time until the first of them is due.
    pub(super) fn list(&self, ids: &mut BTreeSet<u64>) -> Option<Duration> {
        let now = Instant::now();
        let mut pauses = self.0.lock().ignore_poison();
        // An entry outlasts its pause, so that the next drop doubles it.
        pauses.retain(|_, pause| now < pause.end + PAUSE_MAX);
        let running = pauses.iter().filter(|(_, pause)| now < pause.end);
        ids.extend(running.clone().map(|(id, _)| *id));
        running.map(|(_, pause)| pause.end - now).min()
    }
}
