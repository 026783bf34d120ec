//! `status`, `health` and `events`: the commands that show how a group is, also without a majority.

mod rollout;

use crate::anchor::locate::recorded_wait;
use crate::anchor::usage_json;
use crate::anchor::wait::PermitWait;
use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::names::{self, Names};
use crate::output::{Output, Table, hex, millis, or_dash, rounded};
use crate::progress;
use crate::replicas::{self, MAJORITY_LOST, has_lost_majority};
use crate::resilience::{WITHOUT_ANCHOR, WITHOUT_MAJORITY};
use crate::survey::{Answer, Row, Survey, confirm_majority};
use futures::future::{join_all, select_ok};
use indicatif::HumanBytes;
use quorate::admin::{Alarm, AnchorStatus, AnchorUsage, AutopilotStatus, RecentEvent, Status};
use quorate::{GroupEvent, NodeId, Problem, Reason};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::SystemTime;

/// How many of the leader's latest decisions `status` shows.
const DECISIONS_SHOWN: usize = 3;
/// The next step for a group that has a leader, and no permit from its anchor.
const WITHOUT_PERMIT: &str =
    "check that the leader can read and write the anchor's store: its log has the cause";
const ONLY_JOINER: &str = "the group may work: try again, or give the address of another member";
/// The next step if an endpoint is starting, and the command knows no anchor that says why.
const STARTING: &str = "the log of a starting process says what it waits for. Replicas with an \
    anchor wait for one permit at a first start: with their QUORATE_ANCHOR, this command says for \
    how long";

pub(crate) async fn status(connection: &Connection, out: Output) -> Result<(), Failure> {
    let survey = take_survey(connection).await;
    let wait = permit_wait(connection, &survey).await;
    let survey = survey.map_err(|failure| match &wait {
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
    let autopilot = autopilot(&survey).await;
    let anchor = anchor(&survey).await;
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
            "stray_endpoints": survey.stray_endpoints,
            "is_majority_lost": is_majority_lost(&survey),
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
    let mut lines = problems(&survey, &BTreeSet::new());
    lines.extend(wait.map(|wait| wait.text));
    lines.iter().try_for_each(|line| out.line(line))
}

/// For a group of replicas: what the leader aims for, and its latest decisions, oldest first.
async fn autopilot(survey: &Survey) -> Option<(AutopilotStatus, Vec<RecentEvent>)> {
    let asked = nearest_to_leader(survey)?;
    let status = replicas::autopilot(&asked.client).await?;
    let mut decisions = asked.client.recent_events().await.unwrap_or_default();
    decisions.retain(|it| matches!(it.event, GroupEvent::Decided { .. }));
    decisions.drain(..decisions.len().saturating_sub(DECISIONS_SHOWN));
    Some((status, decisions))
}

async fn anchor(survey: &Survey) -> Option<AnchorStatus> {
    replicas::anchor(&nearest_to_leader(survey)?.client).await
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

/// If this host does not reach the leader, another member forwards a request.
fn nearest_to_leader(survey: &Survey) -> Option<&Answer> {
    let leader = survey.leader()?;
    survey.answers().max_by_key(|it| (it.status.id == leader, it.status.leader.is_some()))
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

fn is_majority_lost(survey: &Survey) -> bool {
    survey.leader().is_none() && survey.answers().any(|it| has_lost_majority(&it.status))
}

fn lacks_permit(survey: &Survey) -> bool {
    let health = nearest_to_leader(survey).and_then(|it| it.status.health.as_ref());
    health.is_some_and(|it| it.problems.contains(&Problem::NoPermit))
}

async fn take_survey(connection: &Connection) -> Result<Survey, Failure> {
    let _spinner = progress::spinner("asking the members");
    Survey::take_settled(connection).await
}

/// The library has this reason only as a part of the text of `Unreachable`.
fn is_starting(failure: &Failure) -> bool {
    failure.to_string().contains(&Reason::Starting.to_string())
}

/// The wait of the replicas for a permit, if the survey has found no leader.
async fn permit_wait(
    connection: &Connection,
    survey: &Result<Survey, Failure>,
) -> Option<PermitWait> {
    match survey {
        Ok(survey) if survey.leader().is_none() && !survey.has_only_joiner() => {
            recorded_wait(connection, Some(survey.newest.group)).await
        }
        // With a wrong or malformed secret, the command has learnt nothing about the majority.
        Err(failure) if failure.to_string().to_lowercase().contains("secret") => None,
        Err(failure) if failure.is(Exit::Unavailable) => recorded_wait(connection, None).await,
        _ => None,
    }
}

/// The next step for a group that does not serve. It names `recover` or `refound` only if the
/// members are known to have no anchor.
async fn next_step(survey: &Survey) -> &'static str {
    if survey.has_only_joiner() {
        return ONLY_JOINER;
    }
    if is_majority_lost(survey) {
        return MAJORITY_LOST;
    }
    if lacks_permit(survey) {
        return WITHOUT_PERMIT;
    }
    let lack_anchor =
        join_all(survey.answers().map(|answer| replicas::lacks_anchor(&answer.client))).await;
    let may_have_anchor = lack_anchor.is_empty() || lack_anchor.contains(&false);
    if may_have_anchor { WITHOUT_MAJORITY } else { WITHOUT_ANCHOR }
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

/// One line for each thing that needs the attention of the operator. The members in `passing` join
/// or leave in order.
fn problems(survey: &Survey, passing: &BTreeSet<NodeId>) -> Vec<String> {
    let counts = |alarm: &&Alarm| !matches!(alarm, Alarm::Unreachable { member } if passing.contains(member));
    let mut lines = Vec::new();
    for Row { id, answer, .. } in survey.rows.iter().filter(|row| !passing.contains(&row.id)) {
        match answer {
            Ok(Answer { status, .. }) => {
                let unready = status.health.iter().filter(|health| !health.is_ready);
                lines.extend(unready.map(|health| format!("member {id} is {health}")));
                let alarms = status.alarms.iter().filter(counts);
                lines.extend(alarms.map(|alarm| format!("alarm of member {id}: {alarm}")));
            }
            Err(failure) => lines.push(format!("member {id} does not answer: {failure}")),
        }
    }
    lines.extend(survey.stray_endpoints.iter().map(|text| format!("endpoint: {text}")));
    lines
}

pub(crate) async fn health(connection: &Connection, out: Output) -> Result<(), Failure> {
    let survey = take_survey(connection).await;
    let wait = permit_wait(connection, &survey).await;
    let mut advice = connection.unserved().is_none().then_some(WITHOUT_MAJORITY);
    let (has_majority, mut problems) = match survey {
        Ok(survey) => {
            let failed_read = read_through_any(&survey).await.err();
            let mut passing = BTreeSet::new();
            if failed_read.is_some() {
                advice = Some(next_step(&survey).await);
            } else if let Some(leader) = nearest_to_leader(&survey) {
                passing = rollout::passing_members(&survey, leader).await;
            }
            let mut problems = problems(&survey, &passing);
            if !problems.is_empty() {
                let has_trouble = |it: &AnchorStatus| {
                    it.error.is_some()
                        || survey
                            .answers()
                            .any(|it| it.status.alarms.contains(&Alarm::AnchorNearlyFull))
                };
                problems.extend(anchor(&survey).await.filter(has_trouble).map(|it| it.to_string()));
            }
            let led = survey.answers().find(|it| it.status.leader == Some(it.status.id));
            if let Some(leader) = led.or(survey.answers().next()).filter(|_| failed_read.is_none())
            {
                // A user that may only monitor the group cannot read the reports.
                problems.extend(
                    crate::config::status::blocking(&leader.client).await.unwrap_or_default(),
                );
                let others = survey.answers().filter(|other| other.status.id != leader.status.id);
                let clients =
                    Vec::from_iter([leader].into_iter().chain(others).map(|one| &one.client));
                problems.extend(crate::work::problems(&clients, out).await);
            }
            (failed_read.is_none(), failed_read.into_iter().chain(problems).collect())
        }
        // That no member answers is no further problem while the replicas wait.
        Err(_) if wait.as_ref().is_some_and(|wait| wait.is_certain) => (false, Vec::new()),
        Err(failure) if failure.is(Exit::Unavailable) => {
            if is_starting(&failure) {
                advice = Some(STARTING);
            }
            (false, vec![failure.to_string()])
        }
        Err(failure) => return Err(failure),
    };
    if let Some(wait) = &wait {
        problems.push(wait.text.clone());
        advice = None;
    }
    let (verdict, exit) = match (has_majority, problems.is_empty()) {
        (true, true) => ("healthy", None),
        (true, false) => ("degraded", Some(Exit::Degraded)),
        (false, _) => ("unavailable", Some(Exit::Unavailable)),
    };
    let mut result = json!({ "health": verdict, "problems": problems });
    if let Some(wait) = wait {
        result["wait_left_ms"] = json!(millis(wait.left));
    }
    out.either(verdict, &result)?;
    if !out.is_json() {
        problems.iter().try_for_each(|problem| out.line(problem))?;
    }
    if !has_majority && let Some(advice) = advice {
        out.note(advice);
    }
    exit.map_or(Ok(()), |exit| Err(Failure::silent(exit as u8)))
}

/// A member reports its leader for some heartbeats after the majority is lost, so only a read proves a majority.
async fn read_through_any(survey: &Survey) -> Result<(), String> {
    let _spinner = progress::spinner("reading through a majority");
    let led = survey.answers().filter(|answer| answer.status.leader.is_some());
    let reads: Vec<_> = led.map(|answer| Box::pin(confirm_majority(&answer.client))).collect();
    if reads.is_empty() {
        return Err("no member that answers knows a leader".to_owned());
    }
    select_ok(reads).await.map(drop).map_err(|error| format!("a linearizable read fails: {error}"))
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
