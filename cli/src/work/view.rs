//! Sorts the reports by their work, and judges each piece.

use super::facts::WorkFacts;
use super::verdict::ServiceWork;
use crate::checkup::facts::Facts;
use crate::checkup::finding::Finding;
use quorate::recipes::work_reports::{WorkKind, WorkReport};
use std::collections::{BTreeMap, BTreeSet};

/// How many pieces of work `health` names.
const NAMED_MAX: usize = 10;

/// The work that the processes of a service report.
#[derive(Debug, Default)]
pub(crate) struct WorkView {
    /// In the order of the names, but work that does not run comes first.
    pub(crate) all: Vec<ServiceWork>,
    /// The addresses of the members without a report, if the service runs in the members.
    pub(crate) silent_members: Vec<String>,
}

impl WorkView {
    pub(crate) fn of(work: &WorkFacts, group: &Facts) -> Self {
        let reporting = BTreeSet::from_iter(work.reports.iter().flat_map(|one| &one.member));
        let members = group.members.iter().map(|member| &member.address);
        // A solo member has no address.
        let members = members.filter(|address| !address.is_empty());
        let silent =
            members.filter(|address| !reporting.is_empty() && !reporting.contains(address));
        let is_lost = |report: &WorkReport| {
            report.lease.is_some_and(|lease| work.unrenewed.contains(&lease))
                || report.member.as_ref().is_some_and(|address| group.has_lost(address))
        };
        let mut by_work = BTreeMap::<_, Vec<_>>::new();
        for report in &work.reports {
            by_work.entry((report.name.clone(), report.kind)).or_default().push(report.clone());
        }
        // If all processes have ended, only the records of jobs show that. Beside processes that
        // run, a job without a report is retired, like that of a deleted tenant.
        if work.reports.is_empty() {
            by_work
                .extend(work.jobs.keys().map(|name| ((name.clone(), WorkKind::Job), Vec::new())));
        }
        let mut all = Vec::new();
        for (id, reports) in by_work {
            let holders = work.holders.get(&id).cloned().unwrap_or_default();
            let (name, kind) = id;
            // One overwritten key must not hide the other work. The processes report that error.
            let job = work.jobs.get(&name).and_then(|job| job.as_ref().ok());
            let job = job.filter(|_| kind == WorkKind::Job);
            if reports.is_empty() {
                all.extend(
                    job.and_then(|job| ServiceWork::of_unreported_job(name, job, work.read_at)),
                );
            } else {
                all.push(ServiceWork::judge(name, kind, reports, holders, job).without(is_lost));
            }
        }
        all.sort_by_key(|work| (!work.is_urgent(), !work.standing.is_fault()));
        Self { all, silent_members: silent.cloned().collect() }
    }

    /// A finding for each piece of work that does not run.
    pub(crate) fn faults(&self) -> Vec<Finding> {
        let finding =
            |work: &&ServiceWork| Finding { is_urgent: work.is_urgent(), text: work.sentence() };
        let faulty = Vec::from_iter(self.all.iter().filter(|work| work.standing.is_fault()));
        let mut lines = Vec::from_iter(faulty.iter().take(NAMED_MAX).map(finding));
        if faulty.len() > NAMED_MAX {
            let more = faulty.len() - NAMED_MAX;
            let text = format!("{more} more pieces of work do not run: see `quorate work`");
            lines.push(Finding { is_urgent: faulty[NAMED_MAX].is_urgent(), text });
        }
        lines
    }
}
