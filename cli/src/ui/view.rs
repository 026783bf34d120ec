//! Makes the JSON that `page.js` shows.
//!
//! Ids and fencing tokens are strings, because JavaScript rounds numbers above 2^53. Times are ages in milliseconds, so
//! the clocks of the members and of the browser do not have to agree.

use super::history::{self, Entry};
use super::holdings::{Contender, Leases, Queues, Reading};
use super::rates::CHART_SPAN;
use super::shown::Shown;
use super::text;
use crate::checkup::Checkup;
use crate::checkup::facts::{Facts, MemberFacts};
use crate::checkup::verdict::{self, Health};
use crate::failure::Failure;
use crate::names::Names;
use crate::{escape, holders, replicas};
use quorate::admin::{Role, SessionOwner, Status};
use quorate::{GroupEvent, LeaderLoss, LeaseId, NodeId};
use serde::Serialize;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

pub(super) const DENIED: &str = "the page needs a user with the permission `monitor`";
/// The characters of a finding in the first line. The list below it has the whole text.
const HEADLINE_CHARS_MAX: usize = 200;
/// An older verdict is not shown as good. A checkup takes this long only if the group is in
/// trouble.
const HEALTHY_FOR: Duration = Duration::from_secs(6);
/// If the Raft leader has heard a member after this process has found it silent, the member runs.
const HEARD_WITHIN: Duration = Duration::from_millis(300);

/// How urgent a line is. The page chooses a colour by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum Level {
    Neutral,
    Good,
    Warning,
    Bad,
}

impl Level {
    fn of_fault(is_urgent: bool) -> Self {
        if is_urgent { Self::Bad } else { Self::Warning }
    }
}

pub(super) fn view(shown: &Shown, now: Instant) -> Value {
    let Shown { queues, leases, work, jobs, lists: [shards, configs], .. } = shown;
    let unknown = Facts::default();
    let facts = shown.checkup().map_or(&unknown, |checkup| &checkup.facts);
    let roster = shown.roster.as_ref();
    let source = shown.source().map(|answer| &answer.status);
    let names = Names::of(roster.into_iter().chain(facts.statuses()));
    let (level, text) = headline(shown, now);
    let rates = shown.rates.points.iter().map(|(at, rate)| json!([ms(now - *at), rate.round()]));
    let no_source = source.is_none().then_some("no member answers");
    let no_leader = no_source.or(facts.leader.is_none().then_some("only a leader can list them"));
    let last_queues = queues.last.as_ref().map(|(queues, _)| queues);
    let group_name = shown.group_name.as_ref().filter(|name| !name.is_empty());
    let autopilot = facts.autopilot.as_ref().map(replicas::describe).unwrap_or_default();
    let room = source.map(|it| match facts.anchor.as_ref().and_then(|it| it.usage.as_ref()) {
        Some(usage) => json!({ "used": usage.bytes, "quota": usage.bytes_max, "of": null }),
        None => json!({ "used": it.bytes_in_use, "quota": it.quota, "of": it.id.to_string() }),
    });
    let term = facts.statuses().filter(|it| it.leader.is_some()).map(|it| it.term).max();
    json!({
        "autopilot": list(autopilot.iter().map(|line| json!(text::clauses(line)))),
        "verdict": { "level": level, "text": text },
        "problems": shown.checkup().map_or(json!([]), |checkup| problems(checkup, &text)),
        "group": roster.map(|roster| format!("{:032x}", roster.group)),
        "group_name": group_name.map(|name| text::printable(name.as_bytes())),
        "has_auth": shown.has_auth,
        "leader": facts.leader.map(|id| {
            json!({ "id": id.to_string(), "name": name(id, &names), "term": term })
        }),
        "revision": source.map(|status| status.revision),
        "room": room,
        "members": members(shown, facts, &names),
        "requests": { "span_ms": ms(CHART_SPAN), "points": list(rates) },
        "queues": reading(queues, no_source, now, |it| queue_list(it, roster, &names)),
        "leases": reading(leases, no_leader, now, |it| lease_list(it, last_queues, roster, &names)),
        "work": reading(work, None, now, Value::clone),
        "shards": reading(shards, no_leader, now, Value::clone),
        "jobs": reading(jobs, no_leader, now, Value::clone),
        "configs": reading(configs, no_leader, now, Value::clone),
        "events": events(shown, now),
    })
}

/// The first line: the verdict of `health`, and its worst finding.
fn headline(shown: &Shown, now: Instant) -> (Level, String) {
    let asking = (Level::Neutral, "Asking the members…".to_owned());
    if let Some(denial) = &shown.denial {
        let denial = Failure::from(denial.clone());
        return (Level::Bad, format!("Not allowed: {DENIED}: {denial}."));
    }
    let (Checkup { facts, verdict, .. }, began) = match &shown.checked {
        None => return asking,
        Some((Err(failure), _)) => return (Level::Bad, format!("Not checked: {failure}.")),
        Some((Ok(checkup), began)) => (checkup, began),
    };
    let Some(first) = verdict.findings.first() else {
        if now - *began > HEALTHY_FOR {
            return asking;
        }
        let ready = facts.members.iter().filter(|member| member.is_ready()).count();
        let members = match facts.members.len() {
            1 => "its only member is ready".to_owned(),
            all if ready == all => format!("all {all} members are ready"),
            all => format!(
                "{ready} of {all} members are ready, and the others join, leave or are replaced"
            ),
        };
        return (Level::Good, format!("The group is healthy: {members}."));
    };
    let word = if verdict.health == Health::Unavailable { "Unavailable" } else { "Degraded" };
    let finding = escape::text(&first.text);
    let end = if finding.chars().count() > HEADLINE_CHARS_MAX { '…' } else { '.' };
    (Level::of_fault(first.is_urgent), format!("{word}: {finding:.HEADLINE_CHARS_MAX$}{end}"))
}

/// The lines of `health` that the first line lacks.
fn problems(Checkup { verdict, .. }: &Checkup, headline: &str) -> Value {
    let findings = verdict.findings.iter().map(|it| (Level::of_fault(it.is_urgent), &*it.text));
    let notes = verdict.advice.into_iter().chain(verdict.notes.iter().map(String::as_str));
    let lines = findings.chain(notes.map(|note| (Level::Neutral, note)));
    let lines = lines.map(|(level, text)| (level, escape::text(text)));
    let further = lines.filter(|(_, text)| !headline.contains(text));
    list(further.map(|(level, text)| json!({ "level": level, "text": text })))
}

fn name(id: NodeId, names: &Names) -> Option<String> {
    names.get(id).map(|name| text::printable(name.as_bytes()))
}

/// The list stays when no member answers.
fn members(shown: &Shown, facts: &Facts, names: &Names) -> Value {
    let (Some(roster), Some(failure)) = (&shown.roster, &facts.no_answer) else {
        return list(facts.members.iter().map(|one| member(one, shown, facts.leader, names)));
    };
    let silent = roster.members.iter().map(|(id, address)| MemberFacts {
        id: *id,
        address: address.clone(),
        is_voter: roster.voters.contains(id),
        status: Err(Failure::silent(failure.code())),
        listed: None,
        is_young: false,
    });
    list(silent.map(|one| member(&one, shown, None, names)))
}

fn member(member: &MemberFacts, shown: &Shown, leader: Option<NodeId>, names: &Names) -> Value {
    let status = member.status.as_ref().ok();
    let own_health = status.and_then(|status| status.health.as_ref());
    let is_heard = member.is_heard_within(HEARD_WITHIN);
    let (level, health, why) = match (&member.status, own_health) {
        (Err(why), _) if is_heard => (Level::Warning, "reached only by the group", why.to_string()),
        (Err(why), _) => (Level::Bad, "does not answer", why.to_string()),
        (_, Some(health)) if !health.is_ready => {
            let problems = Vec::from_iter(health.problems.iter().map(ToString::to_string));
            (Level::of_fault(!health.is_alive), "not ready", problems.join("; "))
        }
        _ => (Level::Good, "ready", String::new()),
    };
    let role = match status.and_then(|status| status.role) {
        _ if leader == Some(member.id) && (status.is_some() || is_heard) => "leader".to_owned(),
        // Another member knows a Raft leader of a later term.
        Some(Role::Leader) => "former leader".to_owned(),
        Some(role) => role.to_string(),
        None => if member.is_voter { "voter" } else { "learner" }.to_owned(),
    };
    // The leader knows what the log of the member lacks, and the member what it has not applied.
    let behind = member.listed.as_ref().and_then(|listed| listed.behind);
    json!({
        "id": member.id.to_string(),
        "name": name(member.id, names),
        "address": member.address,
        "process": shown.processes.get(&member.id).map(|name| text::printable(name.as_bytes())),
        "role": role,
        "level": level,
        "health": health,
        "why": why,
        "version": status.map(|status| &status.version),
        "used": status.map(|status| status.bytes_in_use),
        "behind": behind.max(own_health.and_then(|health| health.behind)),
        "rate": shown.rates.of(member.id).map(f64::round),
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

/// The events of the members and the moves of work, the newest first.
fn events(shown: &Shown, now: Instant) -> Value {
    let moves = shown.moves.events.iter().rev().map(|(at, text)| {
        let by = "seen by this page";
        json!({ "age_ms": ms(now - *at), "level": Level::Neutral, "text": text, "by": by })
    });
    let of_members = shown.history.entries(now).map(|(age_ms, entry)| event(age_ms, entry));
    let mut all = Vec::from_iter(moves.chain(of_members));
    all.sort_by_key(|event| event["age_ms"].as_i64());
    all.into()
}

fn event(age_ms: i64, entry: &Entry) -> Value {
    let level = match &entry.event {
        GroupEvent::LeaderLost { cause: LeaderLoss::HandedOver, .. } => Level::Neutral,
        GroupEvent::LeaderLost { .. } | GroupEvent::Refounded { .. } => Level::Warning,
        GroupEvent::AlarmRaised { alarm } => Level::of_fault(verdict::is_urgent(*alarm)),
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
