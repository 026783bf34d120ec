//! Makes the JSON that `page.js` shows.
//!
//! Ids and fencing tokens are strings, because JavaScript rounds numbers above 2^53. Times are ages in milliseconds, so
//! the clocks of the members and of the browser do not have to agree.

use super::history::{self, Entry, History};
use super::holdings::{Contender, Leases, Queues, Reading};
use super::survey::{CHART_SPAN, Contact, MemberState, Survey};
use super::text;
use super::verdict::{self, Level};
use crate::holders;
use crate::names::Names;
use crate::replicas;
use quorate::admin::{Role, SessionOwner, Status};
use quorate::{GroupEvent, LeaderLoss, LeaseId, NodeId};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

pub(super) fn view(
    survey: &Survey,
    history: &History,
    queues: &Reading<Queues>,
    leases: &Reading<Leases>,
    [shards, jobs, configs, work]: &[Reading<Value>; 4],
    now: Instant,
) -> Value {
    let (members, leader, roster) = (survey.members(now), survey.leader(), survey.roster.as_ref());
    let source = survey.source().map(|(_, status)| status);
    let work_fault = work.last.as_ref().and_then(|(rows, _)| rows["headline"].as_str());
    let (level, text) = match (verdict::verdict(survey, &members), work_fault) {
        // A group that does not serve is the cause, and its last reports are outdated.
        ((Level::Good | Level::Warning, _), Some(fault)) => (Level::Bad, fault.to_owned()),
        (of_group, _) => of_group,
    };
    let alarms = verdict::alarms(&members).into_iter().map(|(alarm, by)| {
        json!({ "level": verdict::level_of(alarm), "text": alarm.to_string(), "by": text::members(by) })
    });
    let strays = survey.stray_endpoints().into_iter();
    let rates = survey.rates.iter().map(|(at, rate)| json!([ms(now - *at), rate.round()]));
    let no_source = source.is_none().then_some("no member answers");
    let no_leader = no_source.or(leader.is_none().then_some("only a leader can list them"));
    let last_queues = queues.last.as_ref().map(|(queues, _)| queues);
    let names = survey.names();
    let group_name = survey.group_name.as_ref().filter(|(group, name)| {
        !name.is_empty() && roster.is_some_and(|roster| roster.group == *group)
    });
    let autopilot = survey.current_autopilot(now).map(replicas::describe).unwrap_or_default();
    let room =
        source.map(|it| match survey.current_autopilot(now).and(survey.anchor_usage.as_ref()) {
            Some(usage) => json!({ "used": usage.bytes, "quota": usage.bytes_max, "of": null }),
            None => json!({ "used": it.bytes_in_use, "quota": it.quota, "of": it.id.to_string() }),
        });
    json!({
        "autopilot": list(autopilot.iter().map(|line| json!(text::clauses(line)))),
        "verdict": { "level": level, "text": text },
        "group": roster.map(|roster| format!("{:032x}", roster.group)),
        "group_name": group_name.map(|(_, name)| text::printable(name.as_bytes())),
        "has_auth": survey.has_auth,
        "leader": leader.map(|(id, term)| {
            json!({ "id": id.to_string(), "name": name(id, &names), "term": term })
        }),
        "revision": source.map(|status| status.revision),
        "room": room,
        "members": list(members.iter().map(|it| member(it, leader.map(|(id, _)| id), &names))),
        "strays": list(strays.map(|(address, why)| json!({ "address": address, "why": why }))),
        "requests": { "span_ms": ms(CHART_SPAN), "points": list(rates) },
        "alarms": list(alarms),
        "queues": reading(queues, no_source, now, |it| queue_list(it, roster, &names)),
        "leases": reading(leases, no_leader, now, |it| lease_list(it, last_queues, roster, &names)),
        "work": reading(work, no_leader.and(Some("the work waits for the group")), now, Value::clone),
        "shards": reading(shards, no_leader, now, Value::clone),
        "jobs": reading(jobs, no_leader, now, Value::clone),
        "configs": reading(configs, no_leader, now, Value::clone),
        "events": list(history.entries(now).map(|(age_ms, entry)| event(age_ms, entry))),
    })
}

fn name(id: NodeId, names: &Names) -> Option<String> {
    names.get(id).map(|name| text::printable(name.as_bytes()))
}

fn member(member: &MemberState<'_>, leader: Option<NodeId>, names: &Names) -> Value {
    let (level, health, why, status) = match &member.contact {
        Contact::Pending => (Level::Neutral, "asking…", None, None),
        Contact::Silent { why } => (Level::Bad, "does not answer", Some(why.clone()), None),
        Contact::OnlyLeader { why } => {
            (Level::Neutral, "reached only by the group", Some(why.clone()), None)
        }
        Contact::Answers(status) => match &status.health {
            Some(health) if !health.is_ready => {
                let problems: Vec<_> = health.problems.iter().map(ToString::to_string).collect();
                let level = if health.is_alive { Level::Warning } else { Level::Bad };
                (level, "not ready", Some(problems.join("; ")), Some(status))
            }
            _ => (Level::Good, "ready", None, Some(status)),
        },
    };
    let is_silent = matches!(member.contact, Contact::Silent { .. });
    let role = match status.and_then(|status| status.role) {
        _ if leader == Some(member.id) && !is_silent => "leader".to_owned(),
        // Another member knows a leader of a later term.
        Some(Role::Leader) => "former leader".to_owned(),
        Some(role) => role.to_string(),
        None => if member.is_voter { "voter" } else { "learner" }.to_owned(),
    };
    json!({
        "id": member.id.to_string(),
        "name": name(member.id, names),
        "address": member.address,
        "role": role,
        "level": level,
        "health": health,
        "why": why,
        "version": status.map(|status| &status.version),
        "used": status.map(|status| status.bytes_in_use),
        "behind": member.behind,
        "rate": member.rate.map(f64::round),
    })
}

/// The last result of a read with its age. `obstacle` says why the read cannot be repeated now.
fn reading<T>(
    reading: &Reading<T>,
    obstacle: Option<&str>,
    now: Instant,
    show: impl FnOnce(&T) -> Value,
) -> Value {
    json!({
        "last": reading.last.as_ref().map(|(value, _)| show(value)),
        "age_ms": reading.last.as_ref().map(|(_, at)| ms(now - *at)),
        "pause_ms": ms(reading.pause),
        "error": obstacle.or(reading.error.as_deref()),
    })
}

fn queue_list(queues: &Queues, roster: Option<&Status>, names: &Names) -> Value {
    let contender = |it: &Contender| {
        // The value of the key is the name of the contender. If there is one, leave out "remote client".
        let owner = it.lease.and_then(|lease| owner(lease, roster));
        let owner =
            owner.filter(|owner| it.value.is_empty() || *owner != SessionOwner::RemoteClient);
        json!({
            "lease": it.lease.map(|lease| lease.to_string()),
            "owner": holders::process(&[], owner, names),
            "token": it.token.to_string(),
            "value": it.value,
        })
    };
    let listed = queues.listed.iter().map(|it| {
        let first = list(it.first.iter().map(contender));
        let held = it.held.map(|held| json!({ "ms": ms(held.time), "is_lower_bound": held.is_lower_bound }));
        json!({ "kind": it.kind, "name": it.name, "length": it.length, "first": first, "held": held })
    });
    json!({
        "listed": list(listed),
        "contenders": queues.contenders,
        "is_complete": queues.is_complete,
        "leaderless_source": queues.leaderless_source.map(|id| id.to_string()),
    })
}

fn lease_list(
    leases: &Leases,
    queues: Option<&Queues>,
    roster: Option<&Status>,
    names: &Names,
) -> Value {
    let listed = leases.listed.iter().map(|lease| {
        let contenders = queues.iter().flat_map(|queues| &queues.listed).flat_map(|it| &it.first);
        let mut holders = Vec::new();
        for contender in contenders.filter(|it| it.lease == Some(lease.id)) {
            holders::add_name(&mut holders, contender.value.clone());
        }
        let held = queues.iter().flat_map(|queues| &queues.listed).filter(|queue| {
            queue.first.first().is_some_and(|holder| holder.lease == Some(lease.id))
        });
        json!({
            "id": lease.id.to_string(),
            "owner": holders::process(&holders, owner(lease.id, roster), names),
            "ttl_ms": ms(lease.ttl),
            "remaining_ms": ms(lease.remaining),
            "holds": list(held.map(|queue| json!(queue.name))),
        })
    });
    json!({ "listed": list(listed), "count": leases.count })
}

fn owner(lease: LeaseId, roster: Option<&Status>) -> Option<SessionOwner> {
    roster?.session_owner(lease)
}

fn event(age_ms: i64, entry: &Entry) -> Value {
    let level = match &entry.event {
        GroupEvent::LeaderLost { cause: LeaderLoss::HandedOver, .. } => Level::Neutral,
        GroupEvent::LeaderLost { .. } | GroupEvent::Refounded { .. } => Level::Warning,
        GroupEvent::AlarmRaised { alarm } => verdict::level_of(*alarm),
        GroupEvent::Failed { .. } => Level::Bad,
        GroupEvent::LeaderFound { .. } | GroupEvent::AlarmCleared { .. } => Level::Good,
        _ => Level::Neutral,
    };
    let members = text::members(entry.seen_by.keys().copied());
    let relation = if history::is_about_reporter(&entry.event) { "on" } else { "seen by" };
    let (text, by) = (entry.event.to_string(), format!("{relation} {members}"));
    json!({ "age_ms": age_ms, "level": level, "text": text, "by": by })
}

fn list(values: impl Iterator<Item = Value>) -> Value {
    values.collect()
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
