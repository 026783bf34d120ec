//! Finds and logs the slots that do not run. The start of the next run records them.

use super::run_warnings::slot_text;
use super::schedule::Schedule;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::Instant;

/// A job whose runs outlast its period misses slots all the time. They share a line for this long.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Consecutive slots that have not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StoredMisses {
    pub(super) first_ms: u64,
    pub(super) last_ms: u64,
    pub(super) count: u64,
}

impl StoredMisses {
    /// The slots after `done_ms` and before `until_ms`.
    pub(super) fn between(schedule: &Schedule, done_ms: u64, until_ms: u64) -> Option<Self> {
        let first_ms = schedule.after(done_ms).filter(|first| *first < until_ms)?;
        let last_ms = schedule.at_or_before(until_ms - 1)?.max(first_ms);
        Some(Self { first_ms, last_ms, count: schedule.count(first_ms, last_ms) })
    }

    pub(super) fn one(slot_ms: u64) -> Self {
        Self { first_ms: slot_ms, last_ms: slot_ms, count: 1 }
    }

    pub(super) fn joined(earlier: Option<Self>, later: Option<Self>) -> Option<Self> {
        let (Some(earlier), Some(later)) = (earlier, later) else { return earlier.or(later) };
        Some(Self {
            first_ms: earlier.first_ms.min(later.first_ms),
            last_ms: earlier.last_ms.max(later.last_ms),
            count: earlier.count + later.count,
        })
    }
}

#[derive(Default)]
pub(super) struct MissLog {
    logged_at: Option<Instant>,
    unlogged: Option<StoredMisses>,
    /// The latest slot that was noted.
    noted_ms: u64,
}

impl MissLog {
    /// Notes the slots up to `now` that are too late to start, before a start records them.
    pub(super) fn note_skipped(&mut self, job: &str, schedule: &Schedule, done_ms: u64, now: u64) {
        self.note(job, StoredMisses::between(schedule, done_ms.max(self.noted_ms), now + 1));
    }

    /// Notes the slots that a start has recorded, unless the log has them all.
    pub(super) fn note_recorded(&mut self, job: &str, missed: Option<StoredMisses>) {
        self.note(job, missed.filter(|missed| missed.last_ms > self.noted_ms));
    }

    fn note(&mut self, job: &str, new: Option<StoredMisses>) {
        self.noted_ms = new.map_or(self.noted_ms, |new| new.last_ms);
        self.unlogged = StoredMisses::joined(self.unlogged, new);
        if self.logged_at.is_none_or(|at| at.elapsed() >= LOG_EVERY) {
            self.flush(job);
        }
    }

    pub(super) fn flush(&mut self, job: &str) {
        let Some(StoredMisses { first_ms, last_ms, count }) = self.unlogged.take() else { return };
        self.logged_at = Some(Instant::now());
        let first = slot_text(first_ms);
        let last = slot_text(last_ms);
        tracing::warn!(
            job,
            count,
            first,
            last,
            "slots are missed, and do not run: see `Job::missed`"
        );
    }
}
