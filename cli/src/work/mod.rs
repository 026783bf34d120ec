//! `work`: shows for each election, job and set of shards of a service where it runs, or why it
//! does not. `health`, `elections` and the page use the same verdicts.
//!
//! The processes report their own states. The keys of the recipe add which process has the work,
//! because a process can have work without the right to report it.

pub(crate) mod facts;
mod verdict;
pub(crate) mod view;

pub(crate) use facts::WorkFacts;
pub(crate) use verdict::{ServiceWork, Standing};
pub(crate) use view::WorkView;

use crate::checkup::facts::Facts;
use crate::checkup::{Checkup, Scope};
use crate::connection::Connection;
use crate::failure::{Exit, Failure, is_denial};
use crate::jobs::unix_ms;
use crate::output::{Output, Table, or_dash, rounded};
use quorate::Client;
use quorate::recipes::work_reports::WorkKind;
use serde_json::{Value, json};
use std::time::{Duration, SystemTime};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Show each process of the work with this name [default: one row for each piece of work]
    name: Option<String>,
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let Checkup { facts, verdict, .. } =
        Checkup::once(connection, Scope::Work(args.name.as_deref())).await?;
    let read = facts.work.ok_or_else(|| {
        let cause = verdict.texts().first().copied().unwrap_or_default();
        Failure::new(Exit::Unavailable, cause)
            .hint("work waits for the group: see `quorate health`")
    });
    read?.map_err(|error| match is_denial(&error) {
        true => Failure::new(Exit::Denied, "this user may not read the reports on work")
            .hint("root can run `quorate role grant ROLE monitor`"),
        false => Failure::from(error),
    })?;
    for stray in facts.strays.iter().filter(|stray| stray.is_of_other_group) {
        out.note(format!("warning: the endpoint {}", stray.text));
    }
    let view = verdict.work;
    if view.all.is_empty() {
        let text = match &args.name {
            Some(name) => format!("no process reports work with the name {name:?}"),
            None => "no process reports work".to_owned(),
        };
        let hint = "only a running `App` does: for other processes, see \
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
        let reports =
            view.all.iter().flat_map(|work| work.reports.iter().map(move |one| (work, one)));
        for (work, report) in reports {
            table.row([
                report.process.clone(),
                report.kind.name().to_owned(),
                work.standing_of(report).word().to_owned(),
                or_dash(report.failing_shards.is_empty().then(|| age(report.since_ms))),
                or_dash(verdict::detail_of(report)),
            ]);
        }
        out.line("")?;
        table.print(out)?;
    }
    for address in &view.silent_members {
        out.line(format!(
            "the member at {address} is not reporting: it has no work, or is starting or down"
        ))?;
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
    let Ok(work) = WorkFacts::read(client, name).await else { return };
    let mut view = WorkView::of(&work, &Facts::default());
    view.all.retain(|work| work.kind == WorkKind::Election);
    for fault in view.faults() {
        out.note(fault.text);
    }
}
