//! What the page knows: the last checkup, the last lists, and what it remembers of earlier ones.

use super::history::History;
use super::holdings::{Leases, Queues, Reading};
use super::moves::Moves;
use super::rates::Rates;
use super::text::printable;
use super::work;
use crate::checkup::Checkup;
use crate::checkup::facts::Facts;
use crate::failure::Failure;
use crate::survey::{Answer, Survey};
use crate::work::ServiceWork;
use quorate::NodeId;
use quorate::admin::Status;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

pub(super) struct Shown {
    /// The last checkup, and when it has begun.
    pub(super) checked: Option<(Result<Checkup, Failure>, Instant)>,
    /// The status that names the group and its members. It stays when no member answers.
    pub(super) roster: Option<Status>,
    pub(super) group_name: Option<String>,
    pub(super) has_auth: Option<bool>,
    /// Why the member that has answered last refuses the user of the page.
    pub(super) denial: Option<quorate::Error>,
    /// The process that runs each member. The name outlasts the reports of a process that has
    /// ended.
    pub(super) processes: BTreeMap<NodeId, String>,
    pub(super) rates: Rates,
    pub(super) history: History,
    pub(super) moves: Moves,
    pub(super) queues: Reading<Queues>,
    pub(super) leases: Reading<Leases>,
    /// One for each kind of [`Work`](work::Work).
    pub(super) lists: [Reading<Value>; 2],
    /// These two come from the checkup.
    pub(super) work: Reading<Value>,
    pub(super) jobs: Reading<Value>,
}

impl Shown {
    pub(super) fn new() -> Self {
        Self {
            checked: None,
            roster: None,
            group_name: None,
            has_auth: None,
            denial: None,
            processes: BTreeMap::new(),
            rates: Rates::default(),
            history: History::new(),
            moves: Moves::default(),
            queues: Reading::new(),
            leases: Reading::new(),
            lists: [Reading::new(), Reading::new()],
            work: Reading::new(),
            jobs: Reading::new(),
        }
    }

    pub(super) fn checkup(&self) -> Option<&Checkup> {
        self.checked.as_ref()?.0.as_ref().ok()
    }

    pub(super) fn survey(&self) -> Option<&Survey> {
        self.checkup()?.survey.as_ref().ok()
    }

    /// The member to read from.
    pub(super) fn source(&self) -> Option<&Answer> {
        self.survey()?.nearest_to_leader()
    }

    /// The moves stay, because the work of a service goes on in a recovered group.
    pub(super) fn forget_group(&mut self) {
        *self = Self { moves: std::mem::take(&mut self.moves), ..Self::new() };
    }

    /// Forgets the answers, so that they are not shown as current after the monitor has slept.
    pub(super) fn pause(&mut self, now: Instant) {
        self.checked = None;
        self.work = Reading::new();
        self.rates.pause();
        self.queues.abort(now);
        self.leases.abort(now);
        self.lists.iter_mut().for_each(|list| list.abort(now));
    }

    pub(super) fn take(&mut self, checkup: Result<Checkup, Failure>, began: Instant) {
        // An old list would show the work of a process that has ended as running.
        self.work = Reading::new();
        self.work.error = Some("the work waits for the group".to_owned());
        if let Ok(checkup) = &checkup {
            self.remember(checkup, began);
        }
        self.checked = Some((checkup, began));
    }

    fn remember(&mut self, Checkup { survey, facts, verdict }: &Checkup, began: Instant) {
        self.rates.count(facts.statuses(), began);
        let Ok(survey) = survey else { return };
        self.roster = Some(survey.newest.clone());
        self.note_processes(facts);
        let processes = &self.processes;
        let place = |work: &ServiceWork| {
            let name = |process: &String| {
                // Ids rise, so a process that has started again is the last member of its name.
                let member = processes.iter().rfind(|(_, name)| *name == process);
                let member = member.map(|(id, _)| format!(" (member {id})")).unwrap_or_default();
                printable(process.as_bytes()) + &member
            };
            work.process_text_with(name).unwrap_or_default()
        };
        let now = Instant::now();
        match &facts.work {
            Some(Ok(read)) => {
                self.moves.note(&verdict.work.all, place, now);
                self.work.finish(Ok((work::work_rows(&verdict.work, place), 0)), now);
                self.jobs.finish(Ok((work::job_rows(read, &verdict.work), 0)), now);
            }
            Some(Err(error)) => self.work.error = Some(Failure::from(error.clone()).to_string()),
            None => {}
        }
    }

    fn note_processes(&mut self, facts: &Facts) {
        let of_work = facts.work.iter().flatten().flat_map(|work| &work.reports);
        let of_configs = facts.uses.iter().flatten().flat_map(BTreeMap::values).flatten();
        let reporting = of_work.map(|report| (&report.member, &report.process));
        let reporting = reporting.chain(of_configs.map(|report| (&report.member, &report.process)));
        let reporting = BTreeSet::from_iter(reporting);
        self.processes.retain(|id, _| facts.members.iter().any(|member| member.id == *id));
        for member in &facts.members {
            let own =
                reporting.iter().find(|(address, _)| address.as_ref() == Some(&member.address));
            self.processes.extend(own.map(|(_, process)| (member.id, (*process).clone())));
        }
    }
}
