//! `status`, `health` and `events`: the commands that show how a group is, also without a majority.

use crate::anchor::usage_json;
use crate::checkup::verdict::{Health, STARTING, is_starting};
use crate::checkup::{Checkup, Scope};
use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::names::{self, Names};
use crate::output::{Output, Table, hex, millis, or_dash, rounded};
use crate::replicas;
use crate::survey::{Row, Survey};
use indicatif::HumanBytes;
use quorate::GroupEvent;
use quorate::admin::{AnchorStatus, AnchorUsage, AutopilotStatus, RecentEvent, Status};
use serde_json::{Value, json};
use std::time::SystemTime;

/// How many of the Raft leader's latest decisions `status` shows.
const DECISIONS_SHOWN: usize = 3;

pub(crate) async fn status(connection: &Connection, out: Output) -> Result<(), Failure> {
    let Checkup { survey, facts, verdict } = Checkup::once(connection, Scope::All).await?;
    let wait = &facts.wait;
    let survey = survey.map_err(|failure| match wait {
        Some(wait) if wait.is_certain => Failure::new(Exit::Unavailable, &wait.text),
        Some(wait) => failure.hint(&wait.text),
        None if is_starting(&failure) => failure.hint(STARTING),
        None => failure,
    })?;
    let names = Names::of(survey.answers().map(|answer| &answer.status));
    let group_name = match survey.answers().next() {
        Some(answer) => names::of_group(&answer.client).await,
        None => None,
    };
    let autopilot = match facts.autopilot.clone() {
        Some(status) => Some((status, decisions(&survey).await)),
        None => None,
    };
    let anchor = &facts.anchor;
    let usage = anchor.as_ref().and_then(|it| it.usage.as_ref());
    if out.is_json() {
        let members = survey.rows.iter().map(|row| {
            let mut member = member_json(row);
            member["name"] = json!(names.get(row.id));
            member
        });
        return out.json(&json!({
            "group": hex(survey.newest.group),
            "group_name": group_name,
            "leader": survey.leader(),
            "voters": survey.newest.voters,
            "quorum": survey.newest.quorum,
            "members": members.collect::<Vec<_>>(),
            "stray_endpoints": Vec::from_iter(survey.stray_endpoints.iter().map(|one| &one.text)),
            "is_majority_lost": facts.is_majority_lost(),
            "health": verdict.health.word(),
            "problems": verdict.texts(),
            "autopilot": autopilot.as_ref().map(autopilot_json),
            "anchor": anchor.as_ref().map(anchor_json),
            "wait_left_ms": wait.as_ref().map(|wait| millis(wait.left)),
        }));
    }
    let mut header = vec![
        "ID", "ADDRESS", "ROLE", "STATE", "TERM", "APPLIED", "REVISION", "IN USE", "QUOTA",
        "VERSION",
    ];
    // The name comes last, so that scripts find the other columns where they have always been.
    let columns = header.len();
    header.extend((!names.is_empty()).then_some("NAME"));
    let mut table = Table::new(&header);
    for row in &survey.rows {
        let mut cells = vec![row.id.to_string(), row.address.clone()];
        cells.extend(match &row.answer {
            Ok(answer) => member_cells(&answer.status, usage),
            Err(_) => vec!["-".to_owned(), "no answer".to_owned()],
        });
        if !names.is_empty() {
            cells.resize(columns, String::new());
            cells.push(or_dash(names.get(row.id)));
        }
        table.row(cells);
    }
    table.print(out)?;
    out.line("")?;
    let named = group_name.map(|name| format!("; the group is named \"{name}\""));
    out.line(summary(&survey) + &named.unwrap_or_default())?;
    if let Some((status, decisions)) = &autopilot {
        replicas::describe(status)
            .iter()
            .try_for_each(|line| out.line(format!("autopilot: {line}")))?;
        for it in decisions {
            out.line(format!("decided {} ago: {}", rounded(it.age), it.event))?;
        }
    }
    out.line(format!("health: {}", verdict.health.word()))?;
    let notes = verdict.notes.iter().map(String::as_str);
    verdict.texts().into_iter().chain(notes).try_for_each(|line| out.line(line))
}

/// The latest decisions of the leader of a group of replicas, oldest first.
async fn decisions(survey: &Survey) -> Vec<RecentEvent> {
    let Some(asked) = survey.nearest_to_leader() else { return Vec::new() };
    let mut decisions = asked.client.recent_events().await.unwrap_or_default();
    decisions.retain(|it| matches!(it.event, GroupEvent::Decided { .. }));
    decisions.drain(..decisions.len().saturating_sub(DECISIONS_SHOWN));
    decisions
}

/// The text has these figures in the leader's summary.
fn anchor_json(status: &AnchorStatus) -> Value {
    json!({
        "permit_ms": millis(status.permit),
        "permit_left_ms": millis(status.permit_left),
        "backup_age_ms": status.backup_age.map(millis),
        "lost": status.lost,
        "error": status.error,
        "usage": status.usage.as_ref().map(usage_json),
    })
}

fn autopilot_json((status, decisions): &(AutopilotStatus, Vec<RecentEvent>)) -> Value {
    let zones = status.zones.iter().map(|(id, zone)| json!({ "id": id, "zone": zone }));
    let decisions = decisions
        .iter()
        .map(|it| json!({ "age_ms": millis(it.age), "text": it.event.to_string() }));
    json!({
        "summary": status.summary,
        "voters_wanted": status.voters_wanted,
        "learners_wanted": status.learners_wanted,
        "clients": status.clients,
        "zones": zones.collect::<Vec<_>>(),
        "leaving": status.leaving,
        "decisions": decisions.collect::<Vec<_>>(),
    })
}

/// With an anchor, its limit takes the place of the quota, because the group reaches it first.
fn member_cells(status: &Status, usage: Option<&AnchorUsage>) -> Vec<String> {
    let state = status.health.as_ref().map(|it| if it.is_ready { "ready" } else { "not ready" });
    vec![
        or_dash(status.role),
        or_dash(state),
        status.term.to_string(),
        or_dash(status.applied_index),
        status.revision.to_string(),
        HumanBytes(usage.map_or(status.bytes_in_use, |it| it.bytes)).to_string(),
        HumanBytes(usage.map_or(status.quota, |it| it.bytes_max)).to_string(),
        status.version.clone(),
    ]
}

fn member_json(Row { id, address, answer }: &Row) -> Value {
    let status = match answer {
        Ok(answer) => &answer.status,
        Err(failure) => {
            let error = failure.to_string();
            return json!({ "id": id, "address": address, "answers": false, "error": error });
        }
    };
    let health = status.health.as_ref();
    let problems = health.iter().flat_map(|it| &it.problems).map(ToString::to_string);
    let alarms =
        status.alarms.iter().map(|it| json!({ "name": it.name(), "text": it.to_string() }));
    json!({
        "id": id,
        "address": address,
        "answers": true,
        "version": status.version,
        "format_level": status.format_level,
        "role": status.role,
        "leader": status.leader,
        "term": status.term,
        "last_index": status.last_index,
        "committed_index": status.committed_index,
        "applied_index": status.applied_index,
        "revision": status.revision,
        "compact_revision": status.compact_revision,
        "state_hash": hex(status.state_hash),
        "bytes_in_use": status.bytes_in_use,
        "bytes_on_disk": status.bytes_on_disk,
        "quota": status.quota,
        "requests": status.requests,
        "is_ready": health.map(|it| it.is_ready),
        "problems": problems.collect::<Vec<_>>(),
        "alarms": alarms.collect::<Vec<_>>(),
    })
}

fn summary(survey: &Survey) -> String {
    let Status { group, voters, quorum, .. } = &survey.newest;
    let leader = survey.leader().map_or("no leader".to_owned(), |id| format!("member {id} leads"));
    let line = format!("group {}: {leader}", hex(*group));
    let answering = survey.answers().filter(|it| voters.contains(&it.status.id)).count();
    format!("{line}; {answering} of {} voters answer, and a majority is {quorum}", voters.len())
}

pub(crate) async fn health(connection: &Connection, out: Output) -> Result<(), Failure> {
    let Checkup { facts, verdict, .. } = Checkup::once(connection, Scope::All).await?;
    let mut result = json!({ "health": verdict.health.word(), "problems": verdict.texts() });
    if let Some(wait) = &facts.wait {
        result["wait_left_ms"] = json!(millis(wait.left));
    }
    out.either(verdict.health.word(), &result)?;
    if !out.is_json() {
        verdict.texts().into_iter().try_for_each(|problem| out.line(problem))?;
    }
    verdict.notes.iter().for_each(|note| out.note(note));
    if let Some(advice) = verdict.advice {
        out.note(advice);
    }
    match verdict.health {
        Health::Healthy => Ok(()),
        Health::Degraded => Err(Failure::silent(Exit::Degraded as u8)),
        Health::Unavailable => Err(Failure::silent(Exit::Unavailable as u8)),
    }
}

pub(crate) async fn events(connection: &Connection, out: Output) -> Result<(), Failure> {
    let client = connection.connect().await?;
    let member = client.status().await?.id;
    let events = client.recent_events().await?;
    #[expect(
        clippy::disallowed_methods,
        reason = "the time is only shown, to compare it with logs"
    )]
    let now = SystemTime::now();
    let time = |age| {
        let time = now.checked_sub(age).filter(|time| *time >= SystemTime::UNIX_EPOCH);
        time.map(|time| humantime::format_rfc3339_millis(time).to_string())
    };
    if out.is_json() {
        let events = events.iter().map(|it| {
            json!({
                "number": it.number,
                "time": time(it.age),
                "age_ms": millis(it.age),
                "event": event_json(&it.event),
                "text": it.event.to_string(),
            })
        });
        return out.json(&json!({ "member": member, "events": events.collect::<Vec<_>>() }));
    }
    let mut table = Table::new(&["TIME", "AGO", &format!("EVENT, AS MEMBER {member} SAW IT")]);
    for it in &events {
        table.row([or_dash(time(it.age)), rounded(it.age), it.event.to_string()]);
    }
    table.print(out)
}

/// A `Value` cannot hold a number of 128 bits, so the id of a group is a string, as in the other commands.
fn event_json(event: &GroupEvent) -> Value {
    match event {
        GroupEvent::Refounded { group } => json!({ "refounded": { "group": hex(*group) } }),
        event => json!(event),
    }
}
