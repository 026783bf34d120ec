//! Status reports of supervised work: what each process of a service says about its elections, jobs
//! and shards.
//!
//! ```text
//! quorate/work-report/relay/<lease>-<number> = {"kind":"election","state":"running",…}
//! ```
//!
//! The keys are on the session of the process. `quorate work` and `quorate health` sum them up.

use crate::client::Codec;
use crate::client::operator::Admin;
use crate::error::Result;
use crate::types::{KeyRange, KeyValue, LeaseId, limits, recipe_prefix, shown_name};
use serde::{Deserialize, Serialize};

/// The number of failures in a row from which work counts as failing.
pub const FAILING_AFTER: u32 = 2;
/// The characters of an error that a report, or the record of a job's run, keeps.
const ERROR_CHARS_MAX: usize = 500;
/// The lease and the number at the end of a report's key.
const KEY_END_BYTES_MAX: usize = 30;

/// The state of one election, job or set of shards in one process. Returned by
/// [`Admin::work_reports`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct WorkReport {
    /// The name of the election, the job or the set of shards.
    pub name: String,
    /// Which of these it is.
    pub kind: WorkKind,
    /// The address of the application, or the name of its process.
    pub process: String,
    /// The address of the process's replica or member. `None` for a remote client.
    pub member: Option<String>,
    /// What the process does about the work.
    pub state: WorkState,
    /// When that state began, in milliseconds since 1970 by the clock of the process.
    pub since_ms: u64,
    /// The failures in a row. While they go on, the process updates this number and the error only
    /// when the number has doubled, or after five minutes. The runs of a job are not counted here,
    /// but in its [status](super::job::JobStatus::failures_in_a_row).
    pub failures: u32,
    /// The last error, or why the work is blocked or waits.
    pub detail: Option<String>,
    /// Up to ten shards of this process that keep failing, while its other shards work.
    pub failing_shards: Vec<u32>,
    /// The lease of the session of the process.
    #[serde(skip)]
    pub lease: Option<LeaseId>,
}

/// The kind of work that a [`WorkReport`] describes: an election, a job or a set of shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WorkKind {
    /// `App::spawn_leader` or `App::campaign`.
    Election,
    /// `App::spawn_job`.
    Job,
    /// `App::spawn_shards`.
    Shards,
}

/// The state of a piece of supervised work in one process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum WorkState {
    /// It leads, or works on shards.
    Running,
    /// It is ready to take the work. The single runs of a job do not change this state.
    Standby,
    /// It waits for the group to confirm a configuration.
    Waiting,
    /// It refuses a stored configuration, and therefore does no work.
    Blocked,
    /// At least two attempts in a row have failed, or the process has started after a crash. No
    /// later attempt has lasted.
    Failing,
    /// A deadlock or a blocking call holds the thread of the work.
    Frozen,
    /// A run of a job has outlasted the next slot, two minutes, and twice the longest recorded
    /// run that has succeeded.
    Overdue,
}

impl WorkKind {
    /// The word that reports and metrics use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Election => "election",
            Self::Job => "job",
            Self::Shards => "shards",
        }
    }
}

/// # Supervised work
impl Admin<'_> {
    /// Lists what the processes of an `App` report about the work with this name, or about all
    /// work. A report is up to a second late. A process is missing while it has no session, and if it
    /// may not write below `quorate/work-report/`.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses the read.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn work_reports(self, name: Option<&str>) -> Result<Vec<WorkReport>> {
        let prefix = name.map_or("quorate/work-report/".to_owned(), work_reports_prefix);
        let (entries, _) = self.client.range(KeyRange::prefix(prefix)).read_all().await?;
        // A key without a lease comes from an import, so its process is gone.
        let of_sessions = entries.iter().filter(|entry| entry.lease.is_some());
        let report = |entry: &KeyValue| {
            Some(WorkReport { lease: entry.lease, ..Codec::Json.decode(b"", &entry.value).ok()? })
        };
        Ok(of_sessions.filter_map(report).collect())
    }
}

pub(crate) fn work_reports_prefix(name: &str) -> String {
    recipe_prefix("work-report", name)
}

/// A name that is too long for the key of a report is cut, so that its failure can be reported.
pub(crate) fn reported_name(name: &str) -> String {
    let fits = work_reports_prefix(name).len() + KEY_END_BYTES_MAX <= limits::KEY_BYTES_MAX;
    if fits { name.to_owned() } else { shown_name(name) }
}

/// Cuts the middle out of a long error, because its root cause comes last.
pub(crate) fn shortened(error: String) -> String {
    let chars = error.chars().count();
    if chars <= ERROR_CHARS_MAX {
        return error;
    }
    let end = error.chars().skip(chars - ERROR_CHARS_MAX / 2 + 1);
    error.chars().take(ERROR_CHARS_MAX / 2).chain(['…']).chain(end).collect()
}
