//! Judges a service by its [`Facts`]. This sends no request.

use super::facts::{Facts, MemberFacts};
use super::finding::Finding;
use crate::failure::{Failure, is_denial};
use crate::output::counted;
use crate::replicas::MAJORITY_LOST;
use crate::resilience::{Roster, WITHOUT_ANCHOR, WITHOUT_MAJORITY};
use crate::ui::text;
use crate::work::view::WorkView;
use quorate::admin::{Alarm, Status};
use quorate::recipes::config::ConfigUse;
use quorate::{NodeId, Problem, Reason};
use std::collections::{BTreeMap, BTreeSet};

/// How many configurations the verdict names.
const NAMED_MAX: usize = 10;
/// About what a lease takes of the quota: its row, and the unused part of LMDB's pages.
const STORED_LEASE_BYTES: u64 = 64;
/// So many leases are named whatever their share, because the count may end there.
const MANY_LEASES: u64 = 250_000;
/// The next step for a group that has a leader, and no permit from its anchor.
const WITHOUT_PERMIT: &str =
    "check that the leader can read and write the anchor's store: its log has the cause";
const ONLY_JOINER: &str = "the group may work: try again, or give the address of another member";
/// The next step if an endpoint is starting, and the command knows no anchor that says why.
pub(crate) const STARTING: &str = "the log of a starting process says what it waits for. Replicas \
    with an anchor wait for one permit at a first start: with their QUORATE_ANCHOR, this command \
    says for how long";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    Healthy,
    /// The group serves, and there is a finding.
    Degraded,
    Unavailable,
}

#[derive(Debug)]
pub(crate) struct Verdict {
    pub(crate) health: Health,
    /// The urgent ones come first.
    pub(crate) findings: Vec<Finding>,
    /// What the operator should know, and is no fault of the service.
    pub(crate) notes: Vec<String>,
    /// The next step for a group that does not serve.
    pub(crate) advice: Option<&'static str>,
    pub(crate) work: WorkView,
}

impl Health {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        }
    }
}

impl Verdict {
    pub(crate) fn of(facts: &Facts) -> Self {
        let mut verdict = Self {
            health: Health::Healthy,
            findings: Vec::new(),
            notes: Vec::new(),
            advice: None,
            work: WorkView::default(),
        };
        let serves = facts.no_answer.is_none() && facts.failed_read.is_none();
        if !serves {
            verdict.judge_outage(facts);
        }
        verdict.judge_reports(facts);
        verdict.judge_members(facts, serves);
        if serves && facts.is_fixed {
            verdict.judge_fixed_voters(facts);
        }
        verdict.findings.sort_by_key(|finding| !finding.is_urgent);
        if !serves {
            verdict.health = Health::Unavailable;
        } else if !verdict.findings.is_empty() {
            verdict.health = Health::Degraded;
        }
        verdict
    }

    pub(crate) fn texts(&self) -> Vec<&str> {
        self.findings.iter().map(|finding| finding.text.as_str()).collect()
    }

    fn find(&mut self, is_urgent: bool, text: String) {
        self.findings.push(Finding { is_urgent, text });
    }

    fn judge_outage(&mut self, facts: &Facts) {
        let is_waiting = facts.wait.as_ref().is_some_and(|wait| wait.is_certain);
        // That no member answers is no further problem while the replicas wait.
        if let Some(failure) = facts.no_answer.as_ref().filter(|_| !is_waiting) {
            self.find(true, failure.to_string());
        }
        let voters = facts.members.iter().filter(|member| member.is_voter);
        let answering = voters.clone().filter(|member| member.status.is_ok()).count();
        let all = voters.count();
        let needed = all / 2 + 1;
        if answering < needed && facts.no_answer.is_none() && !facts.has_only_joiner {
            let verb = if answering == 1 { "answers" } else { "answer" };
            let text = format!("{answering} of {all} voters {verb}, and a write needs {needed}");
            self.find(true, text);
        }
        if let Some(why) = &facts.failed_read {
            self.find(true, why.clone());
        }
        match &facts.wait {
            Some(wait) => self.find(true, wait.text.clone()),
            None => self.advice = next_step(facts),
        }
    }

    fn judge_reports(&mut self, facts: &Facts) {
        if let Some(Ok(uses)) = &facts.uses {
            let mut faults = uses.iter().filter_map(|(key, uses)| refusal(key, uses));
            self.findings.extend(faults.by_ref().take(NAMED_MAX));
            let others = Vec::from_iter(faults);
            if !others.is_empty() {
                let count = counted(others.len() as u64, "more configuration");
                let is_urgent = others.iter().any(|other| other.is_urgent);
                self.find(is_urgent, format!("processes refuse {count}"));
            }
        }
        if let Some(Ok(work)) = &facts.work {
            self.work = WorkView::of(work, facts);
            self.findings.extend(self.work.faults());
        }
        let work_error = facts.work.as_ref().and_then(|read| read.as_ref().err());
        let uses_error = facts.uses.as_ref().and_then(|read| read.as_ref().err());
        let errors = Vec::from_iter(work_error.into_iter().chain(uses_error));
        // The work may not run, so a read that fails is a finding.
        if let Some(error) = errors.iter().find(|error| !is_denial(error)) {
            self.find(false, format!("the reports of the processes cannot be read: {error}"));
        } else if !errors.is_empty() {
            let what = if work_error.is_some() { "work is" } else { "configurations are" };
            self.notes.push(format!(
                "the {what} not checked, because this user may not: root can allow it with \
                 `quorate role grant ROLE monitor`"
            ));
        }
    }

    /// Names the step that fixed members wait for. Replicas take it by themselves.
    fn judge_fixed_voters(&mut self, facts: &Facts) {
        let ids = |counts: fn(&MemberFacts) -> bool| -> BTreeSet<NodeId> {
            facts.members.iter().filter(|member| counts(member)).map(|member| member.id).collect()
        };
        let voters = ids(|member| member.is_voter);
        let has_two_voters = voters.len() == 2;
        let learners = ids(|member| !member.is_voter);
        let roster = Roster::of_fixed_members(voters, learners, ids(MemberFacts::is_lost));
        let step = roster.remedy();
        if has_two_voters {
            let text = format!("the group has two voters, and stops if either fails. {step}");
            return self.find(false, text);
        }
        let Some(learner) = roster.answering_learner() else { return };
        let text = format!("member {learner} is a learner, and has no vote. {step}");
        // Beside working voters, a learner may be meant to stay one, and only to serve clients.
        if roster.silent_voter().is_some() { self.find(false, text) } else { self.notes.push(text) }
    }

    fn judge_members(&mut self, facts: &Facts, serves: bool) {
        let passing = facts.members.iter().filter(|member| serves && is_passing(member, facts));
        let passing = BTreeSet::from_iter(passing.map(|member| member.id));
        let mut alarms = BTreeMap::<Alarm, Vec<NodeId>>::new();
        for MemberFacts { id, status, .. } in &facts.members {
            match status {
                _ if passing.contains(id) => {}
                Ok(status) => {
                    if let Some(health) = status.health.as_ref().filter(|own| !own.is_ready) {
                        self.find(false, format!("member {id} is {health}"));
                    }
                    for alarm in alarms_of(status, &passing) {
                        alarms.entry(alarm).or_default().push(*id);
                    }
                }
                Err(failure) => self.find(false, format!("member {id} does not answer: {failure}")),
            }
        }
        // Replicas that have left in order are in no row. With an anchor, fewer voters are enough.
        if let Some(plan) = &facts.autopilot
            && plan.summary.contains("start another replica")
        {
            self.find(false, plan.summary.clone());
        }
        let is_nearly_full = alarms.contains_key(&Alarm::AnchorNearlyFull);
        for (alarm, ids) in alarms {
            self.find(is_urgent(alarm), format!("alarm of {}: {alarm}", text::members(ids)));
        }
        let bytes_in_use = facts.statuses().map(|status| status.bytes_in_use).max().unwrap_or(0);
        if let Some(count) = facts.leases
            && (count * STORED_LEASE_BYTES > bytes_in_use / 10 || count >= MANY_LEASES)
        {
            let text = format!(
                "leases take room of the quota: the group has at least {count}. They stay until \
                 they expire or are revoked, also without keys; see `quorate leases`"
            );
            self.find(false, text);
        }
        // The anchor explains other findings. One failed call of its store is none by itself.
        if let Some(anchor) = &facts.anchor
            && !self.findings.is_empty()
            && (anchor.error.is_some() || is_nearly_full)
        {
            self.find(false, anchor.to_string());
        }
        for stray in &facts.strays {
            let text = format!("endpoint: {}", stray.text);
            // A list of endpoints outlasts a replacement. But a client could write to another
            // group.
            if stray.is_of_other_group { self.find(false, text) } else { self.notes.push(text) }
        }
    }
}

pub(crate) fn is_urgent(alarm: Alarm) -> bool {
    use Alarm::{Diverged, NoSpace, NotSaved, StatesDiffer, TwoGroups};
    matches!(alarm, NoSpace | StatesDiffer | Diverged { .. } | TwoGroups | NotSaved)
}

/// The library has this reason only as a part of the text of `Unreachable`.
pub(crate) fn is_starting(failure: &Failure) -> bool {
    failure.to_string().contains(&Reason::Starting.to_string())
}

/// Leaves out the alarms about `passing` members, and the lower of two about the quota.
fn alarms_of(status: &Status, passing: &BTreeSet<NodeId>) -> Vec<Alarm> {
    let is_quota = |alarm: &&Alarm| matches!(alarm, Alarm::QuotaNearlyUsed { .. });
    let highest = status.alarms.iter().filter(is_quota).max();
    let counts = |alarm: &&Alarm| match alarm {
        Alarm::Unreachable { member } => !passing.contains(member),
        _ => !is_quota(alarm),
    };
    status.alarms.iter().filter(counts).chain(highest).copied().collect()
}

/// Whether a replica is not ready or does not answer only because it joins, leaves, or is replaced.
fn is_passing(member: &MemberFacts, facts: &Facts) -> bool {
    // A fixed member has to return, because none takes its place.
    let Some(plan) = &facts.autopilot else { return false };
    if member.is_ready() {
        return false;
    }
    if !member.is_voter && plan.leaving.contains(&member.id) {
        return true;
    }
    let Ok(status) = &member.status else {
        // Ids rise, so a higher one has joined later. The leader removes the lost member a minute
        // later.
        let has_successor = facts.members.iter().any(|one| one.id > member.id && one.is_ready());
        let voters = facts.members.iter().filter(|one| one.is_voter).count();
        return !member.is_voter && (has_successor || voters >= plan.voters_wanted as usize);
    };
    let is_normal = |problem: &Problem| match problem {
        Problem::Behind { .. } | Problem::NoPermit => true,
        Problem::NoLeader | Problem::ReceivingSnapshot => !member.is_voter,
        _ => false,
    };
    let mut problems = status.health.iter().flat_map(|health| &health.problems);
    member.is_young && status.alarms.is_empty() && problems.all(is_normal)
}

/// The finding if the configuration keeps a process from working, or if no process takes it.
fn refusal(key: &str, uses: &[ConfigUse]) -> Option<Finding> {
    let all = uses.len();
    let blocked = uses.iter().filter(|report| report.is_blocked).count();
    let fault = match blocked {
        // While a release takes the value, a refusal by another one is part of a rollout.
        0 if uses.iter().any(|report| report.refused.is_none()) => return None,
        0 => format!("all processes refuse the stored value of the configuration {key:?}"),
        _ => format!(
            "{blocked} of {all} processes do no work, because they refuse the configuration {key:?}"
        ),
    };
    let reason = uses.iter().find_map(|report| report.refused.as_ref());
    let reason = reason.map(|refusal| format!(": {}", refusal.reason)).unwrap_or_default();
    let text = format!("{fault}{reason}; see `quorate config status`");
    Some(Finding { is_urgent: blocked == all, text })
}

/// It names `recover` or `refound` only if the members are known to have no anchor.
fn next_step(facts: &Facts) -> Option<&'static str> {
    let lacks_permit = |status: &Status| {
        status.leader.is_some()
            && status.health.as_ref().is_some_and(|own| own.problems.contains(&Problem::NoPermit))
    };
    Some(match &facts.no_answer {
        Some(failure) if is_starting(failure) => STARTING,
        Some(_) if facts.is_unserved => return None,
        _ if facts.has_only_joiner => ONLY_JOINER,
        _ if facts.is_majority_lost() => MAJORITY_LOST,
        _ if facts.statuses().any(lacks_permit) => WITHOUT_PERMIT,
        _ if facts.lacks_anchor => WITHOUT_ANCHOR,
        _ => WITHOUT_MAJORITY,
    })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::failure::Exit;
    use crate::survey::Stray;
    use serde_json::json;

    /// The status of a ready member of a group that member 1 leads.
    pub(crate) fn status(id: u64) -> Status {
        let health = json!({
            "is_alive": true, "is_ready": true, "has_leader": true, "behind": 0, "problems": [],
        });
        let status = json!({
            "id": id, "group": 7, "leader": 1, "term": 1, "revision": 1, "applied_index": 10,
            "state_hash": 0, "bytes_in_use": 1, "bytes_on_disk": 1, "quota": 10,
            "is_short_of_room": false, "members": [[1, "1"], [2, "2"], [3, "3"]],
            "voters": [1, 2, 3], "quorum": 2, "health": health,
        });
        serde_json::from_value(status).unwrap()
    }

    /// `members` has a letter for each id from 1: a `V`oter or a `L`earner, in lower case if it
    /// does not answer.
    fn group(members: &str) -> Facts {
        let member = |(letter, id): (char, u64)| MemberFacts {
            id: id.into(),
            address: id.to_string(),
            is_voter: letter.eq_ignore_ascii_case(&'v'),
            status: match letter.is_uppercase() {
                true => Ok(status(id)),
                false => Err(Failure::new(Exit::Unavailable, "refused")),
            },
            listed: None,
            is_young: false,
        };
        let members = members.chars().zip(1..).map(member).collect();
        Facts { members, leader: Some(1.into()), ..Facts::default() }
    }

    fn replicas(members: &str) -> Facts {
        let plan = json!({
            "voters_wanted": 3, "learners_wanted": 4, "clients": 0, "zones": [], "leaving": [],
            "summary": "",
        });
        Facts { autopilot: Some(serde_json::from_value(plan).unwrap()), ..group(members) }
    }

    #[track_caller]
    fn check(facts: &Facts, health: Health, words: &str) {
        let verdict = Verdict::of(facts);
        let first = verdict.texts().first().copied().unwrap_or_default();
        assert!(verdict.health == health && first.contains(words), "{verdict:?}");
    }

    #[test]
    fn the_verdict_follows_the_members_that_answer() {
        check(&group("VVV"), Health::Healthy, "");
        check(&group("VVv"), Health::Degraded, "member 3 does not answer");
        check(&group("VVVl"), Health::Degraded, "member 4 does not answer");
        let no_read = Some("no leader".to_owned());
        let minority = Facts { failed_read: no_read.clone(), ..group("Vvv") };
        check(&minority, Health::Unavailable, "1 of 3 voters answers, and a write needs 2");
        check(&Facts { failed_read: no_read, ..group("VVv") }, Health::Unavailable, "no leader");
    }

    #[test]
    fn fixed_members_get_the_step_that_they_wait_for() {
        let fixed = |members| Facts { is_fixed: true, ..group(members) };
        check(&fixed("VV"), Health::Degraded, "an empty directory and `join`");
        check(&fixed("VVL"), Health::Degraded, "`quorate promote 3`");
        let replacing = Verdict::of(&fixed("VVvL"));
        assert!(replacing.texts()[1].contains("`quorate replace 3 --with 4`"), "{replacing:?}");
        for (members, step) in [("VL", "`quorate promote 2`"), ("VVVL", "`quorate promote 4`")] {
            let verdict = Verdict::of(&fixed(members));
            assert!(verdict.health == Health::Healthy && verdict.notes[0].contains(step));
        }
        for facts in [fixed("V"), fixed("VVV"), replicas("VV")] {
            check(&facts, Health::Healthy, "");
        }
    }

    #[test]
    fn leases_are_named_if_they_take_a_tenth_of_the_data() {
        let with_leases = |count| {
            let mut facts = Facts { leases: Some(count), ..group("V") };
            facts.members[0].status.as_mut().unwrap().bytes_in_use = 1 << 20;
            facts
        };
        check(&with_leases(1000), Health::Healthy, "");
        check(&with_leases(2000), Health::Degraded, "at least 2000");
    }

    #[test]
    fn a_lost_replica_counts_until_another_has_taken_its_place() {
        check(&replicas("VVv"), Health::Degraded, "member 3");
        check(&replicas("VVlV"), Health::Healthy, "");
        check(&replicas("Vl"), Health::Degraded, "member 2");
        check(&replicas("VlL"), Health::Healthy, "");
        assert!(replicas("VlL").has_lost("2") && replicas("V").has_lost("2"));
        assert!(!replicas("VlL").has_lost("3") && !group("V").has_lost("2"));
    }

    #[test]
    fn too_few_replicas_are_a_fault_unless_an_anchor_makes_up_for_them() {
        for (end, health) in [
            (": start another replica", Health::Degraded),
            (", which is enough with an anchor", Health::Healthy),
        ] {
            let mut facts = replicas("V");
            facts.autopilot.as_mut().unwrap().summary = format!("1 of 3 wanted voters work{end}");
            check(&facts, health, "");
        }
    }

    #[test]
    fn the_most_urgent_finding_comes_first_and_members_share_an_alarm() {
        let mut facts = group("VVv");
        for status in facts.members.iter_mut().flat_map(|member| &mut member.status) {
            status.alarms = [80, 90].map(|percent| Alarm::QuotaNearlyUsed { percent }).into();
            status.alarms.push(Alarm::NoSpace);
        }
        check(&facts, Health::Degraded, "alarm of members 1 and 2: ");
        check(&facts, Health::Degraded, "need space are refused");
        let verdict = Verdict::of(&facts);
        assert!(verdict.findings.len() == 3 && verdict.texts()[2].contains("90 %"), "{verdict:?}");
    }

    #[test]
    fn an_endpoint_is_a_fault_only_if_another_group_answers_there() {
        for (is_of_other_group, health) in [(false, Health::Healthy), (true, Health::Degraded)] {
            let stray = Stray { text: String::new(), is_of_other_group };
            check(&Facts { strays: vec![stray], ..group("VVV") }, health, "");
        }
    }

    #[test]
    fn reports_that_cannot_be_read_are_not_healthy() {
        let work = Some(Err(Reason::NoLeader.into()));
        check(&Facts { work, ..group("VVV") }, Health::Degraded, "cannot be read");
    }
}
