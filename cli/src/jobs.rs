//! `jobs`: lists the jobs with their last and next runs, and shows or controls one job.

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::{Output, Table, millis, or_dash, rounded};
use crate::queues;
use quorate::Client;
use quorate::recipes::job::{JobStatus, MissedSlots, RunOutcome, RunRecord};
use serde_json::{Value, json};
use std::fmt::Write;
use std::time::{SystemTime, UNIX_EPOCH};

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Args {
    #[command(flatten)]
    job: queues::Args,
    /// Ask for one run beside the schedule, also of a suspended job
    #[arg(long, requires = "name", group = "control")]
    run_now: bool,
    /// Let no slot start. A run that has begun goes on
    #[arg(long, requires = "name", group = "control")]
    suspend: bool,
    /// End a suspension, whose slots count as missed
    #[arg(long, requires = "name", group = "control")]
    resume: bool,
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let client = args.job.connect(connection).await?;
    let Some(name) = &args.job.name else { return list(&client, out).await };
    let (exists, done, text) = match args {
        Args { run_now: true, .. } => {
            (client.run_job_now(name).await?, "requested", "runs as soon as a process is free")
        }
        Args { suspend: true, .. } => {
            (client.suspend_job(name).await?, "suspended", "is suspended")
        }
        Args { resume: true, .. } => {
            (client.resume_job(name).await?, "resumed", "follows its schedule")
        }
        _ => return show(&client, name, out).await,
    };
    if !exists {
        return Err(no_job(name));
    }
    out.either(format!("the job {name:?} {text}"), &json!({ done: name }))
}

fn no_job(name: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("there is no job {name:?}"))
        .hint("`quorate jobs` lists the names")
}

fn next_run(job: &JobStatus) -> String {
    match job {
        JobStatus { is_requested: true, .. } => "requested".to_owned(),
        JobStatus { is_suspended: true, .. } => "suspended".to_owned(),
        _ => or_dash(job.next.and_then(utc)),
    }
}

async fn show(client: &Client, name: &str, out: Output) -> Result<(), Failure> {
    let job = client.job_status(name).await?.ok_or_else(|| no_job(name))?;
    if out.is_json() {
        let mut object = job_json(name, &job);
        object["runs"] = job.runs.iter().map(run_json).collect();
        return out.json(&object);
    }
    out.line(format!("schedule: {}", job.schedule))?;
    out.line(format!("next run: {}", next_run(&job)))?;
    if let Some(lease) = job.lease {
        out.line(format!("runs now under lease {lease}"))?;
    }
    out.line("")?;
    let mut table = Table::new(&["SLOT", "ATTEMPT", "STARTED", "TOOK", "PROCESS", "OUTCOME"]);
    let mut missed = job.missed.iter().peekable();
    for run in &job.runs {
        while let Some(slots) = missed.next_if(|slots| slots.first > run.slot) {
            table.row(missed_row(slots));
        }
        let (word, error) = outcome(run);
        table.row([
            or_dash(utc(run.slot)),
            run.attempt.to_string(),
            or_dash(utc(run.started)),
            or_dash(run.took.map(rounded)),
            run.process.clone(),
            error.map_or(word.to_owned(), |error| format!("{word}: {error}")),
        ]);
    }
    missed.for_each(|slots| table.row(missed_row(slots)));
    table.print(out)
}

fn missed_row(slots: &MissedSlots) -> [String; 6] {
    let outcome = match slots.count {
        1 => "missed".to_owned(),
        count => format!("missed: {count} slots, up to {}", or_dash(utc(slots.last))),
    };
    let dash = || "-".to_owned();
    [or_dash(utc(slots.first)), dash(), dash(), dash(), dash(), outcome]
}

async fn list(client: &Client, out: Output) -> Result<(), Failure> {
    let mut table =
        Table::new(&["NAME", "SCHEDULE", "NEXT", "LAST", "OUTCOME", "PROCESS", "MISSED"]);
    let mut jobs = Vec::new();
    for (name, job) in client.admin().job_statuses().await? {
        let job = match job {
            Ok(job) => job,
            Err(error) => {
                out.note(format!("the job {name:?} is left out: {error}"));
                continue;
            }
        };
        jobs.push(job_json(&name, &job));
        let last = job.runs.first();
        table.row([
            name,
            job.schedule.clone(),
            next_run(&job),
            or_dash(last.and_then(|run| utc(run.started))),
            or_dash(last.map(|run| outcome(run).0)),
            or_dash(last.map(|run| &run.process)),
            job.missed.iter().map(|slots| slots.count).sum::<u64>().to_string(),
        ]);
    }
    if out.is_json() { out.json(&json!({ "jobs": jobs })) } else { table.print(out) }
}

fn job_json(name: &str, job: &JobStatus) -> Value {
    json!({
        "name": name,
        "schedule": job.schedule,
        "is_suspended": job.is_suspended,
        "is_requested": job.is_requested,
        "next_ms": job.next.map(unix_ms),
        "lease": job.lease.map(|lease| lease.to_string()),
        "last": job.runs.first().map(run_json),
        "missed": job.missed.iter().map(missed_json).collect::<Value>(),
    })
}

fn missed_json(slots: &MissedSlots) -> Value {
    let [first, last] = [slots.first, slots.last].map(unix_ms);
    json!({ "first_ms": first, "last_ms": last, "count": slots.count })
}

fn run_json(run: &RunRecord) -> Value {
    let (outcome, error) = outcome(run);
    json!({
        "slot_ms": unix_ms(run.slot),
        "attempt": run.attempt,
        "process": run.process,
        "started_ms": unix_ms(run.started),
        "took_ms": run.took.map(millis),
        "outcome": outcome,
        "error": error,
    })
}

/// The outcome as one word, and the error of a failed run.
pub(crate) fn outcome(run: &RunRecord) -> (&'static str, Option<&str>) {
    match &run.outcome {
        RunOutcome::Running => ("running", None),
        RunOutcome::Succeeded => ("succeeded", None),
        RunOutcome::Failed(error) => ("failed", Some(error)),
        RunOutcome::Interrupted => ("interrupted", None),
        _ => ("unknown", None),
    }
}

pub(crate) fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, millis)
}

/// `None` after the year 9999, which RFC 3339 cannot write.
fn utc(time: SystemTime) -> Option<String> {
    let mut text = String::new();
    write!(text, "{}", humantime::format_rfc3339_seconds(time)).ok()?;
    Some(text)
}
