//! The stored form of a job, and the record of its runs.
//!
//! | key below `quorate/job/<name>/` | value |
//! |---|---|
//! | `state` | a [`JobState`] in JSON. Each start of a run compares and writes it |
//! | `running/<suffix>` | the name of the process that runs the job now, under the lease of its session |
//! | `running/suspended` | nothing. While it exists, only a requested run starts |
//! | `requested` | nothing. An operator asks for a run, whose start deletes the key |
//! | `run/<0 to 19>` | a [`StoredRun`] in JSON. A new run replaces the oldest |

use super::missed::StoredMisses;
use super::schedule::{ScheduleText, from_millis};
use crate::client::operator::Admin;
use crate::error::Result;
use crate::recipes::support::range_mirror::{RangeMirror, from_json};
use crate::types::{KeyRange, KeyValue, LeaseId, Revision, recipe_of, recipe_prefix};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

pub(super) const RUNS_KEPT: usize = 20;
const OVERDUE_MIN: Duration = Duration::from_secs(120);

#[derive(Clone, Debug)]
pub(super) struct JobKeys {
    pub(super) all: KeyRange,
    pub(super) state: String,
    pub(super) running: String,
    pub(super) runs: String,
    /// Sorts after all other keys below `running`, whose suffixes are hexadecimal.
    pub(super) suspended: String,
    pub(super) requested: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct JobState {
    pub(super) schedule: ScheduleText,
    /// No slot up to this time may start any more. It never falls.
    pub(super) done_ms: u64,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct StoredRun {
    pub(super) slot_ms: u64,
    /// 0 if the process has stopped before the work began. All versions then start the slot again.
    pub(super) attempt: u32,
    pub(super) process: String,
    pub(super) started_ms: u64,
    /// `None` while the run lasts, and for ever if it was interrupted.
    pub(super) took_ms: Option<u64>,
    pub(super) error: Option<String>,
    /// The slots that the start of this run has passed over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) missed: Option<StoredMisses>,
}

/// The schedule and the latest runs of a job, read at one revision. Returned by
/// [`Client::job_status`](crate::Client::job_status).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct JobStatus {
    /// The schedule that all processes follow, as text.
    pub schedule: String,
    /// The first slot after the last one that has started. It is in the past if slots were missed since. `None` for a cron
    /// expression if this program lacks the feature `cron`.
    pub next: Option<SystemTime>,
    /// The lease of the session that runs the job now, for [`Client::force_out`](crate::Client::force_out).
    pub lease: Option<LeaseId>,
    /// The last 20 runs, the newest first.
    pub runs: Vec<RunRecord>,
    /// The slots between those runs that have not run, the newest first.
    pub missed: Vec<MissedSlots>,
    /// Whether the job is [suspended](crate::Client::suspend_job).
    pub is_suspended: bool,
    /// Whether a [requested run](crate::Client::run_job_now) has yet to start.
    pub is_requested: bool,
}

/// Consecutive slots in a [`JobStatus`] that have not run.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissedSlots {
    /// The first of them.
    pub first: SystemTime,
    /// The last of them.
    pub last: SystemTime,
    /// Their number. The slots of a cron expression are counted up to 1,000.
    pub count: u64,
}

/// The record of one run in a [`JobStatus`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RunRecord {
    /// The slot.
    pub slot: SystemTime,
    /// The number of this run among those of its slot, from 1.
    pub attempt: u32,
    /// The name of the process.
    pub process: String,
    /// When the run started, by the clock of that process.
    pub started: SystemTime,
    /// How long it took, if it has succeeded or failed.
    pub took: Option<Duration>,
    /// How it has ended.
    pub outcome: RunOutcome,
}

/// The outcome of a run of a job.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RunOutcome {
    /// It has not ended yet.
    Running,
    /// The work has returned `Ok`, and was not cut short by a request to stop.
    Succeeded,
    /// The work has returned this error, or has panicked. A long text lacks its middle.
    Failed(String),
    /// The work has returned after it [saw the request to stop](super::JobRun::is_stop_requested), or the process has stopped
    /// or lost its session before it could record the end. The work may be done, in part or whole.
    Interrupted,
}

impl JobKeys {
    pub(super) fn new(name: &str) -> Self {
        let all = recipe_prefix("job", name);
        let [state, running, runs] = ["state", "running/", "run/"].map(|it| format!("{all}{it}"));
        let suspended = format!("{running}suspended");
        let requested = format!("{all}requested");
        Self { all: KeyRange::prefix(all), state, running, runs, suspended, requested }
    }

    fn is_of_running(&self, kv: &KeyValue) -> bool {
        kv.key.starts_with(self.running.as_bytes()) && kv.key != self.suspended
    }

    /// The recorded runs, the newest first. Empty if another program has overwritten one.
    pub(super) fn runs_in(&self, mirror: &RangeMirror) -> Vec<RunRecord> {
        let running = mirror.below(&self.running).find(|kv| self.is_of_running(kv));
        newest_first(mirror.below(&self.runs).collect(), running).unwrap_or_default()
    }
}

impl JobStatus {
    /// How many of the latest runs have failed or were interrupted. A run that lasts is left out.
    #[must_use]
    pub fn failures_in_a_row(&self) -> u32 {
        failures_in_a_row(&self.runs)
    }

    /// Whether one of those runs was interrupted, and so may have left its slot half done.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        is_interrupted(&self.runs)
    }
}

pub(super) fn is_interrupted(runs: &[RunRecord]) -> bool {
    let mut since_success = runs.iter().take_while(|run| run.outcome != RunOutcome::Succeeded);
    since_success.any(|run| run.outcome == RunOutcome::Interrupted)
}

pub(super) fn failures_in_a_row(runs: &[RunRecord]) -> u32 {
    let ended = runs.iter().filter(|run| run.outcome != RunOutcome::Running);
    ended.take_while(|run| run.outcome != RunOutcome::Succeeded).count() as u32
}

/// After this time a run is [overdue](crate::recipes::work_reports::WorkState::Overdue).
pub(super) fn overdue_after(runs: &[RunRecord], next_slot_in: Duration) -> Duration {
    let succeeded = runs.iter().filter(|run| run.outcome == RunOutcome::Succeeded);
    let longest = succeeded.filter_map(|run| run.took).max().unwrap_or_default();
    longest.saturating_mul(2).max(next_slot_in).max(OVERDUE_MIN)
}

fn newest_first(mut records: Vec<&KeyValue>, running: Option<&KeyValue>) -> Result<Vec<RunRecord>> {
    records.sort_by_cached_key(|kv| Reverse(order_of_run(kv)));
    let mut runs = records.into_iter().map(|kv| record(kv, running)).collect::<Result<Vec<_>>>()?;
    runs.retain(|run| run.attempt > 0);
    Ok(runs)
}

fn missed_slots(records: &[&KeyValue]) -> Result<Vec<MissedSlots>> {
    let mut all = Vec::new();
    for record in records {
        all.extend(from_json::<StoredRun>(record)?.missed);
    }
    all.sort_by_key(|slots| Reverse(slots.first_ms));
    let public = |StoredMisses { first_ms, last_ms, count }| MissedSlots {
        first: from_millis(first_ms),
        last: from_millis(last_ms),
        count,
    };
    Ok(all.into_iter().map(public).collect())
}

/// # Jobs
impl Admin<'_> {
    /// Reads all jobs at one revision, in the order of their keys. A job of which another program
    /// has overwritten a key has its error in place of its status.
    ///
    /// # Errors
    ///
    /// The error of the group.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    pub async fn job_statuses(self) -> Result<Vec<(String, Result<JobStatus>)>> {
        const JOBS: &str = "quorate/job/";
        fn escaped_name(kv: &KeyValue) -> Option<&[u8]> {
            kv.key[JOBS.len()..].split(|byte| *byte == b'/').next()
        }
        let (entries, _) = self.client.range(KeyRange::prefix(JOBS)).read_all().await?;
        let job = |entries: &[KeyValue]| {
            let (_, name) = recipe_of(&entries[0].key)?;
            let status = JobKeys::new(&name).status_in(entries).transpose()?;
            Some((name, status))
        };
        let by_name = entries.chunk_by(|one, next| escaped_name(one) == escaped_name(next));
        Ok(by_name.filter_map(job).collect())
    }
}

impl JobKeys {
    pub(super) fn status_in(&self, entries: &[KeyValue]) -> Result<Option<JobStatus>> {
        let is_suspended = entries.iter().any(|kv| kv.key == self.suspended);
        let Some(state) = entries.iter().find(|kv| kv.key == self.state) else { return Ok(None) };
        let JobState { schedule, done_ms } = from_json(state)?;
        let running = entries.iter().find(|kv| self.is_of_running(kv));
        let records = entries.iter().filter(|kv| kv.key.starts_with(self.runs.as_bytes()));
        let records = Vec::from_iter(records);
        let missed = missed_slots(&records)?;
        let runs = newest_first(records, running)?;
        Ok(Some(JobStatus {
            schedule: schedule.to_string(),
            next: schedule.parse().ok().and_then(|it| it.after(done_ms)).map(from_millis),
            is_suspended,
            is_requested: entries.iter().any(|kv| kv.key == self.requested),
            lease: running.and_then(|kv| kv.lease),
            runs,
            missed,
        }))
    }
}

/// Sorts the records, the oldest first. After an import they all have one revision.
pub(super) fn order_of_run(kv: &KeyValue) -> (Revision, u64) {
    (kv.mod_revision, from_json(kv).map_or(0, |run: StoredRun| run.started_ms))
}

fn record(kv: &KeyValue, running: Option<&KeyValue>) -> Result<RunRecord> {
    let StoredRun { slot_ms, attempt, process, started_ms, took_ms, error, .. } = from_json(kv)?;
    let outcome = match took_ms {
        Some(_) => error.map_or(RunOutcome::Succeeded, RunOutcome::Failed),
        // One transaction writes the record of a run and creates its key below `running/`.
        None if running.is_some_and(|it| it.create_revision == kv.mod_revision) => {
            RunOutcome::Running
        }
        None => RunOutcome::Interrupted,
    };
    let (slot, started) = (from_millis(slot_ms), from_millis(started_ms));
    Ok(RunRecord {
        slot,
        attempt,
        process,
        started,
        took: took_ms.map(Duration::from_millis),
        outcome,
    })
}
