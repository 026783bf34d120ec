//! Sums up the state of a group in one line. The line names the worst finding, and claims only what the answers show.

use super::survey::{Contact, MemberState, Survey};
use super::text;
use crate::replicas::{MAJORITY_LOST, has_lost_majority};
use quorate::NodeId;
use quorate::admin::{Alarm, Status};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

pub(super) const DENIED: &str = "the page needs a user with the permission `monitor`";

/// How urgent a finding is. The page chooses a colour by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Level {
    Neutral,
    Good,
    Warning,
    Bad,
}

pub(super) fn verdict(survey: &Survey, members: &[MemberState<'_>]) -> (Level, String) {
    if let Some(denial) = &survey.denial {
        return (Level::Bad, format!("Not allowed: {DENIED}: {denial}."));
    }
    let asking = || (Level::Neutral, "Asking the members…".to_owned());
    match survey.leader() {
        Some((leader, _)) => match findings(leader, members) {
            Some(finding) => finding,
            None if members.iter().any(|it| matches!(it.contact, Contact::Pending)) => asking(),
            None => (Level::Good, without_findings(leader, members)),
        },
        None if survey.is_pending() => asking(),
        None => (Level::Bad, without_leader(members)),
    }
}

/// The alarms of the members that answer, each with the members that have raised it.
pub(super) fn alarms(members: &[MemberState<'_>]) -> BTreeMap<Alarm, BTreeSet<NodeId>> {
    let mut alarms = BTreeMap::<_, BTreeSet<_>>::new();
    for status in members.iter().filter_map(status_of) {
        let is_quota = |alarm: &&Alarm| matches!(alarm, Alarm::QuotaNearlyUsed { .. });
        let highest_quota = status.alarms.iter().filter(is_quota).max();
        let others = status.alarms.iter().filter(|alarm| !is_quota(alarm));
        for alarm in others.chain(highest_quota).copied() {
            alarms.entry(alarm).or_default().insert(status.id);
        }
    }
    alarms
}

pub(super) fn level_of(alarm: Alarm) -> Level {
    match alarm {
        Alarm::NoSpace | Alarm::StatesDiffer | Alarm::TwoGroups | Alarm::NotSaved => Level::Bad,
        _ => Level::Warning,
    }
}

fn without_leader(members: &[MemberState<'_>]) -> String {
    let voters = members.iter().filter(|member| member.is_voter);
    let (all, answering) = (voters.clone().count(), voters.filter_map(status_of).count());
    let needed = all / 2 + 1;
    if members.iter().all(|member| status_of(member).is_none()) {
        "No member answers: the group is not running, or cannot be reached from here.".to_owned()
    } else if members.iter().filter_map(status_of).any(has_lost_majority) {
        format!("No majority: {MAJORITY_LOST}.")
    } else if answering < needed {
        let verb = if answering == 1 { "answers" } else { "answer" };
        format!("No majority: {answering} of {all} voters {verb}, and a write needs {needed}.")
    } else {
        "No leader: an election is running, or the members cannot reach each other.".to_owned()
    }
}

/// The worst finding about a group that has a leader.
fn findings(leader: NodeId, members: &[MemberState<'_>]) -> Option<(Level, String)> {
    let alarms = alarms(members);
    if let Some(alarm) = alarms.keys().rfind(|alarm| level_of(**alarm) == Level::Bad) {
        return Some((Level::Bad, format!("The group needs help: {alarm}.")));
    }
    let is_silent = |member: &MemberState<'_>| matches!(member.contact, Contact::Silent { .. });
    let is_unready = |member: &MemberState<'_>| {
        status_of(member).and_then(|it| it.health.as_ref()).is_some_and(|it| !it.is_ready)
    };
    let voters = members.iter().filter(|member| member.is_voter);
    let working = voters.clone().filter(|it| !is_silent(it) && !is_unready(it)).count();
    let needed = voters.count() / 2 + 1;
    let faults = [
        clause(members, is_silent, ["does not answer", "do not answer"]),
        clause(members, is_unready, ["is not ready", "are not ready"]),
    ];
    let faults = faults.into_iter().flatten().collect::<Vec<_>>().join(", and ");
    if faults.is_empty() {
        let alarm = alarms.keys().next()?;
        return Some((Level::Warning, format!("The group works, but has an alarm: {alarm}.")));
    }
    // Members go on naming a leader for ten heartbeats after it has hung or lost its majority.
    let has_leader_fault =
        members.iter().any(|it| it.id == leader && (is_silent(it) || is_unready(it)));
    if working < needed || has_leader_fault {
        return Some((Level::Bad, format!("Writes may fail: {faults}.")));
    }
    let margin = if working == needed { " One more failure can stop it." } else { "" };
    Some((Level::Warning, format!("The group works, but {faults}.{margin}")))
}

/// Names the members that have a fault, with the verb for one or for several. `None` if no member has it.
fn clause(
    members: &[MemberState<'_>],
    has_fault: impl Fn(&MemberState<'_>) -> bool,
    verbs: [&str; 2],
) -> Option<String> {
    let ids: Vec<_> = members.iter().filter(|it| has_fault(it)).map(|it| it.id).collect();
    let verb = verbs[usize::from(ids.len() > 1)];
    (!ids.is_empty()).then(|| format!("{} {verb}", text::members(ids)))
}

fn without_findings(leader: NodeId, members: &[MemberState<'_>]) -> String {
    let unreached = members.iter().filter(|it| status_of(it).is_none()).map(|it| it.id);
    match (unreached.clone().count(), members.len()) {
        (0, 1) => "The group is healthy: its only member is ready.".to_owned(),
        (0, all) => {
            format!(
                "The group is healthy: all {all} members are ready, and member {leader} is Raft's leader."
            )
        }
        _ => format!(
            "The group works, and member {leader} is Raft's leader. This machine cannot reach {}.",
            text::members(unreached)
        ),
    }
}

fn status_of<'a>(member: &MemberState<'a>) -> Option<&'a Status> {
    match member.contact {
        Contact::Answers(status) => Some(status),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::survey::tests::survey;
    use super::*;
    use tokio::time::Instant;

    #[track_caller]
    fn check(survey: &Survey, level: Level, words: &str) {
        let said = verdict(survey, &survey.members(Instant::now()));
        assert!(said.0 == level && said.1.contains(words), "{said:?}");
    }

    #[test]
    fn the_verdict_follows_the_members_that_answer() {
        check(&Survey::new(vec!["1".to_owned()]), Level::Neutral, "Asking");
        check(&survey(&[1, 2, 3], |_| ()), Level::Good, "all 3 members are ready");
        check(&survey(&[1, 2], |_| ()), Level::Warning, "member 3 does not answer. One more");
        check(&survey(&[2, 3], |_| ()), Level::Bad, "Writes may fail: member 1 does not answer");
        check(&survey(&[1], |_| ()), Level::Bad, "members 2 and 3 do not answer");
        check(&survey(&[1], |it| it.leader = None), Level::Bad, "No majority: 1 of 3 voters");
        check(&survey(&[1, 2], |it| it.leader = None), Level::Bad, "No leader");
        check(&survey(&[], |_| ()), Level::Bad, "No member answers");
    }

    #[test]
    fn a_group_with_an_alarm_or_an_unready_member_is_not_healthy() {
        let all = |change: fn(&mut Status)| survey(&[1, 2, 3], change);
        let nearly_full =
            all(|it| it.alarms = [80, 90].map(|percent| Alarm::QuotaNearlyUsed { percent }).into());
        check(&nearly_full, Level::Warning, "90 % of the quota");
        check(&all(|it| it.alarms = vec![Alarm::NoSpace]), Level::Bad, "need space are refused");
        check(&all(|it| it.alarms = vec![Alarm::StatesDiffer]), Level::Bad, "different states");
        let unready = all(|it| it.health.as_mut().unwrap().is_ready = it.id.get() != 2);
        check(&unready, Level::Warning, "member 2 is not ready");
    }
}
