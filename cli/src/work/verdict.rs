//! Sums up the reports of all processes on one election, job or set of shards.
//!
//! The work is at fault only if no process can do it, or if the process that has it makes no
//! progress. A hand-over is no fault, and neither is one broken process beside a sound one.

use crate::escape::argument;
use crate::jobs::{outcome, unix_ms};
use crate::output::counted;
use quorate::recipes::job::{JobStatus, RunOutcome};
use quorate::recipes::work_reports::{FAILING_AFTER, WorkKind, WorkReport, WorkState};
use std::time::{Duration, SystemTime};

/// How many processes a row names.
const PROCESSES_NAMED: usize = 3;
/// A restart of the only process of a service takes less.
const UNSTARTED_MAX: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    Running,
    /// A job between its runs.
    Scheduled,
    Suspended,
    /// A process is ready to take the work.
    Standby,
    /// The process that has the work sends no report.
    NotReporting,
    /// The process that has the work seems to have ended, and its session has not.
    Silent,
    Waiting,
    Blocked,
    Failing,
    Frozen,
    Overdue,
}

#[derive(Debug)]
pub(crate) struct ServiceWork {
    pub(crate) name: String,
    pub(crate) kind: WorkKind,
    pub(crate) standing: Standing,
    /// The processes that have this standing.
    pub(crate) processes: Vec<String>,
    pub(crate) since_ms: Option<u64>,
    pub(crate) failures: u32,
    pub(crate) detail: Option<String>,
    pub(crate) reports: Vec<WorkReport>,
    /// Whether the only fault is one interrupted run of a job, whose next slot still starts.
    is_one_run: bool,
    /// Those of `reports` whose processes seem to have ended.
    lost: Vec<WorkReport>,
}

impl Standing {
    fn of(report: &WorkReport) -> Self {
        match report.state {
            WorkState::Frozen => Self::Frozen,
            _ if !report.failing_shards.is_empty() => Self::Failing,
            WorkState::Running => Self::Running,
            WorkState::Waiting => Self::Waiting,
            WorkState::Blocked => Self::Blocked,
            WorkState::Failing => Self::Failing,
            WorkState::Overdue => Self::Overdue,
            _ => Self::Standby,
        }
    }

    pub(crate) fn is_fault(self) -> bool {
        matches!(self, Self::Waiting | Self::Blocked | Self::Failing | Self::Frozen | Self::Overdue)
    }

    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Scheduled => "scheduled",
            Self::Suspended => "suspended",
            Self::Standby => "standby",
            Self::NotReporting => "not reporting",
            Self::Silent => "silent",
            Self::Waiting => "waiting",
            Self::Blocked => "blocked",
            Self::Failing => "failing",
            Self::Frozen => "frozen",
            Self::Overdue => "overdue",
        }
    }
}

impl ServiceWork {
    fn new(name: String, kind: WorkKind) -> Self {
        Self {
            name,
            kind,
            standing: Standing::Standby,
            processes: Vec::new(),
            since_ms: None,
            failures: 0,
            detail: None,
            reports: Vec::new(),
            is_one_run: false,
            lost: Vec::new(),
        }
    }

    /// `None` unless the job is failing or overdue. It may run outside of an `App`.
    pub(super) fn of_unreported_job(
        name: String,
        job: &JobStatus,
        now: SystemTime,
    ) -> Option<Self> {
        let mut work = Self::new(name, WorkKind::Job);
        work.describe_job(job);
        let late = job.next.and_then(|next| now.duration_since(next).ok()).unwrap_or_default();
        if late > UNSTARTED_MAX && job.lease.is_none() && !job.is_suspended {
            work.standing = Standing::Overdue;
            work.is_one_run = false;
            work.processes.clear();
            work.since_ms = job.next.map(unix_ms);
            work.detail = Some("its slots do not start".to_owned());
        }
        let name = argument(&work.name);
        *work.detail.as_mut()? += &format!(
            "; no process reports the job: if it is retired, run `quorate jobs {name} --suspend`"
        );
        work.standing.is_fault().then_some(work)
    }

    /// Takes the processes that seem to have ended out of those that do the work. A fault stays.
    pub(super) fn without(mut self, is_lost: impl Fn(&WorkReport) -> bool) -> Self {
        self.lost = self.reports.iter().filter(|report| is_lost(report)).cloned().collect();
        if self.lost.is_empty() || !matches!(self.standing, Standing::Running | Standing::Standby) {
            return self;
        }
        // A process that has started again has the name of its lost predecessor, and new reports.
        let is_alive = |process: &String| {
            let mut own = self.reports.iter().filter(|report| report.process == *process);
            let has_part = |report: &WorkReport| {
                self.kind == WorkKind::Job || Standing::of(report) == self.standing
            };
            own.clone().next().is_none() || own.any(|one| has_part(one) && !is_lost(one))
        };
        let alive = Vec::from_iter(self.processes.iter().filter(|one| is_alive(one)).cloned());
        if !alive.is_empty() {
            return Self { processes: alive, ..self };
        }
        let detail = "the process does not answer: the work passes on when its session ends";
        Self { standing: Standing::Silent, since_ms: None, detail: Some(detail.to_owned()), ..self }
    }

    pub(super) fn is_urgent(&self) -> bool {
        self.standing.is_fault() && !self.is_one_run
    }

    /// The standing of the process that has made `report`.
    pub(super) fn standing_of(&self, report: &WorkReport) -> Standing {
        if self.lost.contains(report) { Standing::Silent } else { Standing::of(report) }
    }

    /// `holders` has the leader of an election, or the processes that take part in a set of shards.
    pub(super) fn judge(
        name: String,
        kind: WorkKind,
        mut reports: Vec<WorkReport>,
        mut holders: Vec<String>,
        job: Option<&JobStatus>,
    ) -> Self {
        reports.sort_by(|one, other| one.process.cmp(&other.process));
        let run = job.and_then(|job| job.runs.first());
        let lasting_run = run.filter(|run| run.outcome == RunOutcome::Running);
        holders.extend(lasting_run.map(|run| run.process.clone()));
        let mut work = Self::new(name, kind);
        let is_stalled = |report: &WorkReport| {
            let holds_on = matches!(report.state, WorkState::Frozen | WorkState::Overdue);
            let has_failed = kind == WorkKind::Election && report.state == WorkState::Failing;
            let has_fault = holds_on || has_failed || !report.failing_shards.is_empty();
            has_fault && holders.contains(&report.process)
        };
        let is_unreported = |holder: &&String| reports.iter().all(|one| one.process != **holder);
        let unreported = Vec::from_iter(holders.iter().filter(is_unreported).cloned());
        let has = |standing| reports.iter().any(|report| Standing::of(report) == standing);

        if let Some(stalled) = reports.iter().find(|report| is_stalled(report)) {
            // Failing work passes from one process to the next, so all their failures count.
            let is_among =
                |report: &WorkReport| is_stalled(report) || stalled.state == WorkState::Failing;
            work.describe(Standing::of(stalled), reports.iter().filter(|one| is_among(one)));
        } else if let Some(job) = job
            && (has(Standing::Standby) || lasting_run.is_some() || job.is_suspended)
        {
            work.describe_job(job);
        } else if has(Standing::Running) {
            work.describe(Standing::Running, reports.iter());
        } else if !unreported.is_empty() {
            work.standing = Standing::NotReporting;
            work.processes = unreported;
        } else {
            let by_hope =
                [Standing::Standby, Standing::Failing, Standing::Frozen, Standing::Blocked];
            let standing = by_hope.into_iter().find(|standing| has(*standing));
            work.describe(standing.unwrap_or(Standing::of(&reports[0])), reports.iter());
        }
        Self { reports, ..work }
    }

    /// Takes the facts from those of `reports` that have this standing.
    fn describe<'a>(&mut self, standing: Standing, reports: impl Iterator<Item = &'a WorkReport>) {
        let chosen = Vec::from_iter(reports.filter(|report| Standing::of(report) == standing));
        self.standing = standing;
        self.processes = chosen.iter().map(|report| report.process.clone()).collect();
        self.since_ms = chosen.iter().map(|report| report.since_ms).min();
        self.failures = chosen.iter().fold(0, |sum, report| sum.saturating_add(report.failures));
        let Some(telling) = chosen.iter().max_by_key(|report| report.failures) else { return };
        if !telling.failing_shards.is_empty() {
            // The time of the report is that of the shards that work.
            self.since_ms = None;
        } else if standing == Standing::Failing {
            self.detail = Some(failures_text(self.failures, telling.detail.as_deref()));
            return;
        }
        if standing.is_fault() || telling.failures > 0 {
            self.detail = detail_of(telling);
        }
    }

    fn describe_job(&mut self, job: &JobStatus) {
        let last = job.runs.first();
        let ended =
            Vec::from_iter(job.runs.iter().filter(|run| run.outcome != RunOutcome::Running));
        self.failures = job.failures_in_a_row();
        self.processes.extend(last.map(|run| run.process.clone()));
        self.since_ms = last.map(|run| unix_ms(run.started));
        let failed = &ended[..self.failures as usize];
        // A failure has told the application. A run that was dropped has left its slot half done.
        let is_dropped = job.is_interrupted();
        self.is_one_run = self.failures < FAILING_AFTER;
        self.standing = match last.map(|run| &run.outcome) {
            _ if job.is_suspended => Standing::Suspended,
            _ if self.failures >= FAILING_AFTER || is_dropped => Standing::Failing,
            Some(RunOutcome::Running) => Standing::Running,
            _ => Standing::Scheduled,
        };
        let (Some(newest), Some(oldest)) = (failed.first(), failed.last()) else { return };
        let error = outcome(newest).1.unwrap_or("its process has stopped during the run");
        let mut detail = failures_text(self.failures, Some(error));
        if is_dropped {
            let name = argument(&self.name);
            detail += &format!("; `quorate jobs {name} --run-now` runs it again");
        }
        self.detail = Some(detail);
        if self.standing == Standing::Failing {
            self.since_ms = Some(unix_ms(oldest.started));
        }
    }

    pub(crate) fn process_text(&self) -> Option<String> {
        self.process_text_with(String::clone)
    }

    pub(crate) fn process_text_with(&self, name: impl Fn(&String) -> String) -> Option<String> {
        let named =
            Vec::from_iter(self.processes.iter().take(PROCESSES_NAMED).map(name)).join(", ");
        match self.processes.len() {
            0 => None,
            1..=PROCESSES_NAMED => Some(named),
            count => Some(format!("{named} and {} more", count - PROCESSES_NAMED)),
        }
    }

    pub(super) fn sentence(&self) -> String {
        let what = match self.kind {
            WorkKind::Election => "work of the election",
            WorkKind::Shards => "set of shards",
            other => other.name(),
        };
        let place = self.process_text().map(|text| format!(" in {text}")).unwrap_or_default();
        let detail = self.detail.as_ref().map(|text| format!(": {text}")).unwrap_or_default();
        format!("the {what} {:?} is {}{place}{detail}", self.name, self.standing.word())
    }
}

/// Why one process does not do the work, or how its last attempt has failed.
pub(super) fn detail_of(report: &WorkReport) -> Option<String> {
    let error = report.detail.as_deref();
    let text = match report.state {
        WorkState::Frozen => "a deadlock or a blocking call holds its thread: restart the process",
        WorkState::Overdue => {
            "a run keeps later slots from starting: if it hangs, restart the process"
        }
        WorkState::Blocked | WorkState::Waiting => error?,
        _ if !report.failing_shards.is_empty() => {
            let shards = Vec::from_iter(report.failing_shards.iter().map(u32::to_string));
            let noun = if shards.len() == 1 { "shard" } else { "shards" };
            let failures = failures_text(report.failures, error);
            return Some(format!("{noun} {}: {failures}", shards.join(", ")));
        }
        _ if report.failures > 0 || report.state == WorkState::Failing => {
            return Some(failures_text(report.failures, error));
        }
        _ => return Some(format!("an earlier attempt has failed: {}", error?)),
    };
    Some(text.to_owned())
}

/// A report is updated rarely, and a job keeps only its last runs. So the number is a lower bound.
fn failures_text(failures: u32, error: Option<&str>) -> String {
    let error = error.unwrap_or("unknown");
    match failures {
        0 => error.to_owned(),
        1 => format!("the last attempt has failed: {error}"),
        _ => {
            format!("at least {} in a row, the last: {error}", counted(failures.into(), "failure"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// `states` has a word for each of the processes a, b, …. A `!` gives it a failing shard.
    fn judged(kind: WorkKind, states: &str, holders: &str) -> ServiceWork {
        let report = |(state, process): (&str, char)| {
            let is_failing = state == "failing" || state.ends_with('!');
            let report = json!({
                "name": "relay",
                "kind": kind,
                "process": process,
                "state": state.trim_end_matches('!'),
                "since_ms": 7,
                "failures": if is_failing { 2 } else { 0 },
                "detail": is_failing.then_some("no database"),
                "failing_shards": Vec::from_iter(state.ends_with('!').then_some(5)),
            });
            serde_json::from_value(report).unwrap()
        };
        let reports = states.split(' ').zip('a'..).map(report).collect();
        let holders = holders.split_whitespace().map(str::to_owned).collect();
        ServiceWork::judge("relay".to_owned(), kind, reports, holders, None)
    }

    #[test]
    fn an_election_is_at_fault_only_without_a_process_that_can_work() {
        for (states, leader, word) in [
            ("running failing frozen blocked", "", "running"),
            ("standby standby", "", "standby"),
            ("standby standby", "a", "standby"),
            ("failing standby", "", "standby"),
            ("blocked failing", "old", "not reporting"),
            ("failing standby", "a", "failing"),
            ("failing failing", "", "failing"),
            ("standby frozen", "b", "frozen"),
            ("blocked blocked", "", "blocked"),
            ("waiting", "", "waiting"),
        ] {
            assert_eq!(
                judged(WorkKind::Election, states, leader).standing.word(),
                word,
                "{states}"
            );
        }
        assert_eq!(
            judged(WorkKind::Election, "failing failing", "b").sentence(),
            "the work of the election \"relay\" is failing in a, b: at least 4 failures in a row, \
             the last: no database"
        );
    }

    #[test]
    fn a_process_that_has_ended_does_no_work_and_hides_no_fault() {
        for (kind, states, word, processes) in [
            (WorkKind::Election, "running standby", "silent", "a"),
            (WorkKind::Election, "standby running", "running", "b"),
            (WorkKind::Election, "failing", "failing", "a"),
            (WorkKind::Shards, "running running", "running", "b"),
            (WorkKind::Shards, "running", "silent", "a"),
        ] {
            let work = judged(kind, states, "").without(|report| report.process == "a");
            assert_eq!((work.standing.word(), &*work.processes.join(" ")), (word, processes));
        }
    }

    #[test]
    fn shards_are_at_fault_if_a_process_keeps_some_without_progress() {
        for (states, taking_part, word) in [
            ("running failing", "a b", "running"),
            ("running frozen", "a", "running"),
            ("blocked", "old", "not reporting"),
            ("running frozen", "a b", "frozen"),
            ("running running!", "a b", "failing"),
            ("failing failing", "", "failing"),
        ] {
            let work = judged(WorkKind::Shards, states, taking_part);
            assert_eq!(work.standing.word(), word, "{states}");
        }
        let sentence = judged(WorkKind::Shards, "running running!", "a b").sentence();
        assert!(sentence.contains("is failing in b: shard 5: at least 2 failures"), "{sentence}");
    }
}
