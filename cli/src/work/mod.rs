//! `work`: shows for each election, job and set of shards of a service where it runs, or why it
//! does not. `health`, `elections` and the page use the same verdicts.
//!
//! The processes report their own states. The keys of the recipe add which process has the work,
//! because a process can have work without the right to report it.

mod verdict;

pub(crate) use verdict::{ServiceWork, Standing};

use crate::connection::Connection;
use crate::failure::{Exit, Failure, is_denial};
use crate::jobs::unix_ms;
use crate::output::{Output, Table, or_dash, rounded};
use futures::{StreamExt, TryStreamExt, stream};
use quorate::auth::recipe_prefix;
use quorate::recipes::job::JobStatus;
use quorate::recipes::work_reports::{WorkKind, WorkReport, WorkState};
use quorate::{Client, KeyRange, Reason};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

const READS_AT_ONCE: usize = 16;
const MEMBERS_TRIED: usize = 2;
/// How many pieces of work `health` names.
const NAMED_MAX: usize = 10;
/// `monitor` does not include this right, because members of version 0.1.5 would not agree.
pub(crate) const TO_GRANT: &str =
    "root can allow it with `quorate role grant ROLE read prefix quorate/work-report/`";
const NOT_REPORTING: &str = "it has no work, or is starting or down";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Show each process of the work with this name [default: one row for each piece of work]
    name: Option<String>,
}

/// The work that the processes of a service report.
pub(crate) struct WorkView {
    /// In the order of the names, but work that does not run comes first.
    pub(crate) all: Vec<ServiceWork>,
    /// The addresses of the members without a report, if the service runs in the members.
    pub(crate) silent_members: Vec<String>,
}

impl WorkView {
    pub(crate) async fn read(client: &Client, name: Option<&str>) -> quorate::Result<Self> {
        let reports = client.work_reports(name).await?;
        let reporting = BTreeSet::from_iter(reports.iter().filter_map(|one| one.member.clone()));
        let mut silent_members = Vec::new();
        if !reporting.is_empty() {
            let members = client.status().await?.members.into_iter();
            silent_members.extend(members.map(|(_, address)| address));
            silent_members.retain(|address| !reporting.contains(address));
        }
        let mut by_work = BTreeMap::<_, Vec<_>>::new();
        for report in reports {
            by_work.entry((report.name.clone(), report.kind)).or_default().push(report);
        }
        let mut reads = Vec::new();
        for ((name, kind), reports) in by_work {
            reads.push(read_one(client, name, kind, reports));
        }
        let mut all: Vec<_> = stream::iter(reads).buffered(READS_AT_ONCE).try_collect().await?;
        all.sort_by_key(|work| !work.standing.is_fault());
        Ok(Self { all, silent_members })
    }

    /// A sentence for each piece of work that does not run.
    pub(crate) fn faults(&self) -> Vec<String> {
        let faulty = Vec::from_iter(self.all.iter().filter(|work| work.standing.is_fault()));
        let mut lines = Vec::from_iter(faulty.iter().take(NAMED_MAX).map(|work| work.sentence()));
        if faulty.len() > NAMED_MAX {
            let more = faulty.len() - NAMED_MAX;
            lines.push(format!("{more} more pieces of work do not run: see `quorate work`"));
        }
        lines
    }
}

async fn read_one(
    client: &Client,
    name: String,
    kind: WorkKind,
    mut reports: Vec<WorkReport>,
) -> quorate::Result<ServiceWork> {
    reports.sort_by(|one, other| one.process.cmp(&other.process));
    let is_running = reports.iter().any(|report| report.state == WorkState::Running);
    let mut job = None;
    let holders = match kind {
        // A service can have an election for each tenant, so the usual case needs no request.
        WorkKind::Election if is_running => Vec::new(),
        WorkKind::Election => {
            Vec::from_iter(client.election_leader(&name).await?.map(|leader| leader.name))
        }
        WorkKind::Job => {
            job = readable_job(client, &name).await?;
            Vec::new()
        }
        _ => shard_processes(client, &name).await?,
    };
    Ok(ServiceWork::judge(name, kind, reports, holders, job.as_ref()))
}

/// One overwritten key must not hide the other work. The processes report that error themselves.
async fn readable_job(client: &Client, name: &str) -> quorate::Result<Option<JobStatus>> {
    match client.job_status(name).await {
        Err(error) if matches!(error.reason(), Reason::WrongType { .. }) => Ok(None),
        read => read,
    }
}

/// The names of the processes that take part in a set. This leaves out the keys of the owners, of
/// which there can be 65,536.
async fn shard_processes(client: &Client, name: &str) -> quorate::Result<Vec<String>> {
    let processes = KeyRange::prefix(format!("{}plan/process/", recipe_prefix("shards", name)));
    let (entries, _) = client.range(processes).read_all().await?;
    let values = entries.iter().filter_map(|kv| serde_json::from_slice::<Value>(&kv.value).ok());
    Ok(values.filter_map(|value| Some(value["name"].as_str()?.to_owned())).collect())
}

/// The lines of `health` about work. Each of `clients` reaches one member, which may leave in a
/// rollout. If no read succeeds, that counts as a problem, because the work may not run.
pub(crate) async fn problems(clients: &[&Client], out: Output) -> Vec<String> {
    let mut failure = None;
    for client in clients.iter().take(MEMBERS_TRIED) {
        match WorkView::read(client, None).await {
            Ok(view) => return view.faults(),
            Err(error) if is_denial(&error) => {
                out.note(format!("the work is not checked, because this user may not: {TO_GRANT}"));
                return Vec::new();
            }
            Err(error) => failure = Some(format!("the reports on work cannot be read: {error}")),
        }
    }
    Vec::from_iter(failure)
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let client = connection.connect().await?;
    let view = WorkView::read(&client, args.name.as_deref()).await.map_err(|error| match error
        .is_retryable()
    {
        true => Failure::from(error).hint("work waits for the group: see `quorate health`"),
        false => Failure::from(error),
    })?;
    if view.all.is_empty() {
        let text = match &args.name {
            Some(name) => format!("no process reports work with the name {name:?}"),
            None => "no process reports work".to_owned(),
        };
        let hint = "only an `App` does: for other processes, see \
                    `quorate elections`, `jobs` and `shards`";
        return Err(Failure::new(Exit::NotFound, text).hint(hint));
    }
    if out.is_json() {
        let all = Vec::from_iter(view.all.iter().map(work_json));
        out.json(&json!({ "work": all, "members_not_reporting": view.silent_members }))?;
    } else {
        print_tables(&view, args.name.is_some(), out)?;
    }
    match view.all.iter().any(|work| work.standing.is_fault()) {
        true => Err(Failure::silent(Exit::Degraded as u8)),
        false => Ok(()),
    }
}

fn print_tables(view: &WorkView, has_processes: bool, out: Output) -> Result<(), Failure> {
    let mut table = Table::new(&["NAME", "KIND", "STATE", "FOR", "PROCESS", "DETAIL"]);
    for work in &view.all {
        table.row([
            work.name.clone(),
            work.kind.name().to_owned(),
            work.standing.word().to_owned(),
            or_dash(work.since_ms.map(age)),
            or_dash(work.process_text()),
            or_dash(work.detail.as_ref()),
        ]);
    }
    table.print(out)?;
    if has_processes {
        let mut table = Table::new(&["PROCESS", "KIND", "STATE", "FOR", "DETAIL"]);
        for report in view.all.iter().flat_map(|work| &work.reports) {
            table.row([
                report.process.clone(),
                report.kind.name().to_owned(),
                Standing::of(report).word().to_owned(),
                or_dash(report.failing_shards.is_empty().then(|| age(report.since_ms))),
                or_dash(verdict::detail_of(report)),
            ]);
        }
        out.line("")?;
        table.print(out)?;
    }
    for address in &view.silent_members {
        out.line(format!("the member at {address} is not reporting: {NOT_REPORTING}"))?;
    }
    Ok(())
}

/// A process whose clock is ahead of this one gives 0.
#[expect(clippy::disallowed_methods, reason = "reports have times of the wall clock")]
fn age(since_ms: u64) -> String {
    let seconds = unix_ms(SystemTime::now()).saturating_sub(since_ms) / 1000;
    rounded(Duration::from_secs(seconds)).replace("0ms", "0s")
}

fn work_json(work: &ServiceWork) -> Value {
    json!({
        "name": work.name,
        "kind": work.kind,
        "state": work.standing.word(),
        "is_degraded": work.standing.is_fault(),
        "processes": work.processes,
        "since_ms": work.since_ms,
        "failures": work.failures,
        "detail": work.detail,
        "reports": work.reports,
    })
}

/// Adds to the list of `elections` those whose work does not run. They may have no row in it.
pub(crate) async fn note_elections(client: &Client, name: Option<&str>, out: Output) {
    // The list needs fewer rights than the reports, and is complete without them.
    let Ok(mut view) = WorkView::read(client, name).await else { return };
    view.all.retain(|work| work.kind == WorkKind::Election);
    for fault in view.faults() {
        out.note(fault);
    }
}
