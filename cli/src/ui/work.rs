//! Reads the shards and configurations of a group, and makes their rows, and those of its work.
//!
//! Each read reports its cost, as those of `holdings.rs` do. The times of jobs count from 1970, because schedules follow
//! the wall clock.

use super::holdings::{BYTES_PER_COST, Costed, ROWS_MAX};
use super::text::printable;
use crate::config::status::KeyStatus;
use crate::output::millis;
use crate::work::{ServiceWork, Standing, WorkFacts, WorkView};
use crate::{escape, jobs, scan, shards};
use quorate::recipes::job::JobStatus;
use quorate::recipes::shards::ShardStatus;
use quorate::recipes::work_reports::WorkKind;
use quorate::{Client, ErrorKind, Reason};
use serde_json::{Value, json};

/// The cost of the request for one name, without its keys.
const COST_PER_NAME: u64 = 250;
/// A read takes no further name after this cost.
const COST_MAX: u64 = 200_000;
/// How many spans of shards a row shows.
const SPANS_MAX: usize = 8;

#[derive(Clone, Copy, Debug)]
pub(super) enum Work {
    Shards,
    Configs,
}

/// Reads the first sets of shards or configurations. That needs a majority.
pub(super) async fn read(client: &Client, work: Work) -> Costed<Value> {
    let kind = match work {
        Work::Shards => "shards",
        Work::Configs => "config",
    };
    let mut names = match (scan::recipe_names(client, kind, ROWS_MAX + 1).await, work) {
        // The user may lack the right. A high cost makes reads rare, since each denial is audited.
        (Err(error), Work::Configs) if error.kind() == ErrorKind::PermissionDenied => {
            return Ok((json!({ "listed": [], "is_complete": true }), COST_MAX));
        }
        (names, _) => names?,
    };
    if let Work::Configs = work {
        // A configuration with `keep(0)` has reports, but no history.
        names.extend(
            scan::recipe_names(client, "config-use", ROWS_MAX + 1).await.unwrap_or_default(),
        );
        names.sort();
        names.dedup();
    }
    let mut names = names.into_iter();
    let (mut listed, mut cost) = (Vec::new(), 0);
    for name in names.by_ref().take(ROWS_MAX) {
        let row = match work {
            Work::Shards => {
                client.admin().shard_status(&name).await.map(|it| it.as_ref().map(set_row))
            }
            Work::Configs => config_row(client, &name).await,
        };
        let row = match row {
            // One overwritten key must not hide the other names.
            Err(error) if matches!(error.reason(), Reason::WrongType { .. }) => {
                Some((json!({ "error": printable(error.to_string().as_bytes()) }), 0))
            }
            Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
            row => row?,
        };
        cost += COST_PER_NAME;
        if let Some((mut row, keys)) = row {
            row["name"] = printable(name.as_bytes()).into();
            listed.push(row);
            cost += keys as u64;
        }
        if cost > COST_MAX {
            break;
        }
    }
    Ok((json!({ "listed": listed, "is_complete": names.len() == 0 }), cost))
}

/// The rows of `quorate work`. `place` names the processes of a row.
pub(super) fn work_rows(view: &WorkView, place: impl Fn(&ServiceWork) -> String) -> Value {
    let shown = |text: &String| escape::text(text);
    let listed = view.all.iter().take(ROWS_MAX).map(|work| {
        json!({
            "name": printable(work.name.as_bytes()),
            "kind": work.kind,
            "state": work.standing.word(),
            "is_fault": work.standing.is_fault(),
            "process": place(work),
            "since_ms": work.since_ms,
            "detail": work.detail.as_ref().map(shown),
        })
    });
    json!({
        "listed": listed.collect::<Value>(),
        "is_complete": view.all.len() <= ROWS_MAX,
        "silent_members": view.silent_members.iter().take(ROWS_MAX).map(shown).collect::<Value>(),
    })
}

pub(super) fn job_rows(facts: &WorkFacts, view: &WorkView) -> Value {
    let row = |(name, job): (&String, &quorate::Result<JobStatus>)| {
        let mut row = match job {
            Ok(job) => job_row(job),
            Err(error) => json!({ "error": printable(error.to_string().as_bytes()) }),
        };
        let is_silent = |work: &ServiceWork| {
            work.standing == Standing::Silent && work.kind == WorkKind::Job && work.name == *name
        };
        if row["last"]["outcome"] == "running" && view.all.iter().any(is_silent) {
            row["last"]["outcome"] = Standing::Silent.word().into();
        }
        row["name"] = printable(name.as_bytes()).into();
        row
    };
    let listed: Value = facts.jobs.iter().take(ROWS_MAX).map(row).collect();
    json!({ "listed": listed, "is_complete": facts.jobs.len() <= ROWS_MAX })
}

/// Also returns the number of keys that were read.
fn set_row(status: &ShardStatus) -> (Value, usize) {
    let owners = status.processes.iter().take(ROWS_MAX).map(|it| {
        json!({
            "name": printable(it.name.as_bytes()),
            "weight": it.weight,
            "count": it.shards.len(),
            "shards": first_spans(it.shards.keys()),
        })
    });
    let unowned = shards::unowned(status);
    let row = json!({
        "count": status.count,
        "processes": status.processes.len(),
        "owners": owners.collect::<Value>(),
        "unowned": { "count": unowned.len(), "shards": first_spans(&unowned) },
    });
    (row, status.processes.iter().map(|it| 1 + it.shards.len()).sum())
}

fn first_spans<'a>(numbers: impl IntoIterator<Item = &'a u32>) -> String {
    let mut spans = shards::spans(numbers);
    if spans.len() > SPANS_MAX {
        spans.splice(SPANS_MAX.., ["…".to_owned()]);
    }
    spans.join(", ")
}

fn job_row(job: &JobStatus) -> Value {
    let last = job.runs.first().map(|run| {
        let (outcome, error) = jobs::outcome(run);
        json!({
            "process": printable(run.process.as_bytes()),
            "started_ms": jobs::unix_ms(run.started),
            "took_ms": run.took.map(millis),
            "outcome": outcome,
            "error": error.map(|error| printable(error.as_bytes())),
        })
    });
    let mark = if job.is_suspended { ", suspended" } else { "" };
    let schedule = printable(job.schedule.as_bytes()) + mark;
    let next = job.next.filter(|_| !job.is_suspended).map(jobs::unix_ms);
    json!({ "schedule": schedule, "next_ms": next, "last": last })
}

/// A value is in the history once a process has accepted it.
async fn config_row(client: &Client, key: &str) -> quorate::Result<Option<(Value, usize)>> {
    let stored = client.get(key).await?;
    let status = match KeyStatus::read(client, key).await {
        Err(error) if error.is_retryable() => return Err(error),
        status => status.ok(),
    };
    let all = status.as_ref().map(KeyStatus::processes).unwrap_or_default();
    let current = all.iter().filter(|it| it.state == "current").count();
    let defaults;
    let (revision, value, is_accepted) = match &stored {
        Some(stored) => {
            let is_accepted =
                current > 0 || crate::config::is_accepted(client, key, stored).await? == Some(true);
            (stored.mod_revision.to_string(), &stored.value[..], is_accepted)
        }
        None if all.is_empty() => return Ok(None),
        None => {
            defaults = crate::config::reported_defaults(client, key).await?;
            ("default".to_owned(), defaults.first().map_or(&[][..], String::as_bytes), true)
        }
    };
    let processes = all.iter().take(ROWS_MAX).map(|it| {
        json!({
            "name": printable(it.process.as_bytes()),
            "revision": it.revision.map(|it| it.to_string()),
            "state": it.state,
            "detail": it.detail.as_ref().map(|it| escape::text(it)),
        })
    });
    let row = json!({
        "revision": revision,
        "value": one_line(value),
        "is_accepted": is_accepted,
        "current": current,
        "count": all.len(),
        "processes": processes.collect::<Value>(),
    });
    Ok(Some((row, 2 + all.len() + value.len() / BYTES_PER_COST as usize)))
}

/// The start of a value, without the line breaks and the indentation of a file.
fn one_line(value: &[u8]) -> String {
    let lines = value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    printable(Vec::from_iter(lines).join(&b' ').trim_ascii())
}
