//! What is known about the members of a group, from the answers at their addresses.
//!
//! Invariants
//! - An answer belongs to the member whose id it contains, not to the member that should be at the address. A new
//!   member can take over the address of a lost one, and one member can answer at several addresses.
//! - The list of members never goes back to that of a member that lags, and it stays when no member answers.
//! - Only answers of one group count. Another group takes its place only when it answers at a configured endpoint, and
//!   all addresses of the first group have failed.

use crate::failure::Failure;
use crate::names::Names;
use quorate::NodeId;
use quorate::admin::{AnchorUsage, AutopilotStatus, Member, Status};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// The number of advertised addresses that are asked.
const MEMBERS_MAX: usize = 64;
/// For how long the leader's list of members, and a rate of requests, count as current.
const CURRENT_FOR: Duration = Duration::from_secs(3);
/// Two answers that are closer than this give no reliable rate.
const RATE_INTERVAL_MIN: Duration = Duration::from_millis(500);
/// The time that the chart of requests covers.
pub(super) const CHART_SPAN: Duration = Duration::from_secs(120);

#[derive(Debug, Default)]
pub(super) struct Survey {
    pub(super) endpoints: Vec<String>,
    /// The most advanced status so far. It names the group and its members.
    pub(super) roster: Option<Status>,
    /// The id and the name of the group that has last told its name.
    pub(super) group_name: Option<(u128, String)>,
    /// Whether authentication is on, as the group has last told.
    pub(super) has_auth: Option<bool>,
    /// Why the member that has answered last refuses the user of the page.
    pub(super) denial: Option<Failure>,
    /// The latest outcome at each address.
    outcomes: BTreeMap<String, Outcome>,
    /// The members as the leader sees them, and the time of that answer.
    leaders_list: Option<(Vec<Member>, Instant)>,
    /// What the leader of a group of replicas aims for, and the time of that answer.
    pub(super) autopilot: Option<(AutopilotStatus, Instant)>,
    /// It is as old as `autopilot`.
    pub(super) anchor_usage: Option<AnchorUsage>,
    counters: BTreeMap<NodeId, Counter>,
    /// Requests a second of all members together, oldest first.
    pub(super) rates: VecDeque<(Instant, f64)>,
}

#[derive(Debug)]
enum Outcome {
    Answer { status: Box<Status>, at: Instant },
    Failure { why: String, since: Instant },
}

/// The last value of [`Status::requests`] of a member, and the rate up to it.
#[derive(Debug)]
struct Counter {
    requests: u64,
    at: Instant,
    rate: Option<f64>,
}

/// A member of the roster.
#[derive(Debug)]
pub(super) struct MemberState<'a> {
    pub(super) id: NodeId,
    pub(super) address: &'a str,
    pub(super) is_voter: bool,
    pub(super) contact: Contact<'a>,
    /// How many log entries the member lacks.
    pub(super) behind: Option<u64>,
    pub(super) rate: Option<f64>,
}

/// Whether a member answers.
#[derive(Debug)]
pub(super) enum Contact<'a> {
    /// The first request has not ended yet.
    Pending,
    Answers(&'a Status),
    /// The member answers the leader, but this process cannot reach it.
    OnlyLeader {
        why: String,
    },
    Silent {
        why: String,
    },
}

impl Survey {
    pub(super) fn new(endpoints: Vec<String>) -> Self {
        Self { endpoints, ..Self::default() }
    }

    /// The addresses to ask: the configured ones, and those that the members advertise.
    pub(super) fn addresses(&self) -> Vec<String> {
        let members = self.roster.iter().flat_map(|it| &it.members).take(MEMBERS_MAX);
        let advertised = members.map(|(_, address)| address).filter(|it| !it.is_empty());
        let mut addresses: Vec<String> = self.endpoints.iter().chain(advertised).cloned().collect();
        addresses.sort();
        addresses.dedup();
        addresses
    }

    /// Records an answer that has arrived at the time `at`. Returns whether it is from the group that is shown.
    pub(super) fn answered(&mut self, address: &str, status: Status, at: Instant) -> bool {
        let answer = Outcome::Answer { status: Box::new(status.clone()), at };
        self.outcomes.insert(address.to_owned(), answer);
        let is_newer = match &self.roster {
            Some(roster) if roster.group == status.group => {
                status.applied_index >= roster.applied_index
            }
            Some(_) if !self.is_replaced_at(address) => return false,
            _ => {
                (self.leaders_list, self.autopilot, self.counters, self.rates) = Default::default();
                true
            }
        };
        self.count_requests(&status, at);
        if is_newer {
            self.roster = Some(status);
            let addresses = self.addresses();
            self.outcomes.retain(|address, _| addresses.contains(address));
        }
        true
    }

    /// Records the failure of a request that was sent at the time `sent`.
    pub(super) fn failed(&mut self, address: &str, why: String, sent: Instant) {
        let since = match self.outcomes.get(address) {
            Some(Outcome::Failure { since, .. }) => *since,
            _ => sent,
        };
        self.outcomes.insert(address.to_owned(), Outcome::Failure { why, since });
    }

    pub(super) fn leader_listed(&mut self, members: Vec<Member>, at: Instant) {
        self.leaders_list = Some((members, at));
    }

    pub(super) fn current_autopilot(&self, now: Instant) -> Option<&AutopilotStatus> {
        self.autopilot.as_ref().filter(|(_, at)| now - *at <= CURRENT_FOR).map(|(status, _)| status)
    }

    /// Forgets all answers, so that they are not shown as current after a pause.
    pub(super) fn forget_answers(&mut self) {
        (self.outcomes, self.leaders_list, self.counters) = Default::default();
    }

    /// Adds a point to the chart, if the rate of any member is known.
    pub(super) fn sample_rate(&mut self, now: Instant) {
        let rates = self.members(now).into_iter().filter_map(|member| member.rate);
        self.rates.extend(rates.reduce(|a, b| a + b).map(|rate| (now, rate)));
        self.rates.retain(|(at, _)| now - *at <= CHART_SPAN);
    }

    /// The leader with the highest term that an answering member knows, and that term.
    pub(super) fn leader(&self) -> Option<(NodeId, u64)> {
        let known = self.answers().filter_map(|(_, it, _)| Some((it.leader?, it.term)));
        known.max_by_key(|(_, term)| *term)
    }

    /// The member to read from, and its address: the leader, or else the most advanced member. Members that know a
    /// leader come before those that do not.
    pub(super) fn source(&self) -> Option<(&str, &Status)> {
        let leader = self.leader().map(|(id, _)| id);
        let rank = |it: &Status| (Some(it.id) == leader, it.leader.is_some(), it.applied_index);
        let best = self.answers().max_by_key(|(_, status, _)| rank(status));
        best.map(|(address, status, _)| (address, status))
    }

    pub(super) fn members(&self, now: Instant) -> Vec<MemberState<'_>> {
        let Some(roster) = &self.roster else { return Vec::new() };
        let members = roster.members.iter().map(|(id, address)| {
            let listed = self.listed_by_leader(*id, now);
            let contact = self.contact(*id, address, listed);
            let (own_behind, rate) = match contact {
                Contact::Answers(status) => (
                    status.health.as_ref().and_then(|health| health.behind),
                    self.counters
                        .get(id)
                        .filter(|it| now - it.at <= CURRENT_FOR)
                        .and_then(|it| it.rate),
                ),
                _ => (None, None),
            };
            let is_voter = roster.voters.contains(id);
            // The leader knows what the log of the member lacks, and the member knows what it has not applied.
            let behind = listed.and_then(|(member, _)| member.behind).max(own_behind);
            MemberState { id: *id, address, is_voter, contact, behind, rate }
        });
        members.collect()
    }

    /// The names of the members, also of those that do not answer.
    pub(super) fn names(&self) -> Names {
        Names::of(self.roster.iter().chain(self.answers().map(|(_, status, _)| status)))
    }

    /// Whether a first request to some address has not ended yet.
    pub(super) fn is_pending(&self) -> bool {
        self.addresses().iter().any(|address| !self.outcomes.contains_key(address))
    }

    /// The configured endpoints that are not the address of a member and at which no member answers, with the reason.
    pub(super) fn stray_endpoints(&self) -> Vec<(&str, String)> {
        let members = || self.roster.iter().flat_map(|roster| &roster.members);
        let stray = self.endpoints.iter().filter(|endpoint| {
            members().all(|(_, address)| address != *endpoint)
                && self.answers().all(|(address, ..)| address != *endpoint)
        });
        stray.filter_map(|it| Some((it.as_str(), self.describe(self.outcomes.get(it)?)))).collect()
    }

    /// The answers of the members of the roster, with their addresses and times.
    fn answers(&self) -> impl Iterator<Item = (&str, &Status, Instant)> {
        self.outcomes.iter().filter_map(|(address, outcome)| {
            let (Outcome::Answer { status, at }, Some(roster)) = (outcome, &self.roster) else {
                return None;
            };
            let is_member = roster.members.iter().any(|(id, _)| *id == status.id);
            (status.group == roster.group && is_member).then_some((&**address, &**status, *at))
        })
    }

    /// Whether the group that answers at `address` takes the place of the group that is shown.
    fn is_replaced_at(&self, address: &str) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint == address)
            && !self.is_pending()
            && self.answers().next().is_none()
    }

    fn contact(
        &self,
        id: NodeId,
        address: &str,
        listed: Option<(&Member, Instant)>,
    ) -> Contact<'_> {
        let own = self.answers().filter(|(_, status, _)| status.id == id);
        if let Some((_, status, _)) = own.max_by_key(|(.., at)| *at) {
            return Contact::Answers(status);
        }
        let (why, since) = match self.outcomes.get(address) {
            Some(outcome @ Outcome::Failure { since, .. }) => {
                (self.describe(outcome), Some(*since))
            }
            Some(outcome) => (self.describe(outcome), None),
            None if address.is_empty() => ("it has no address".to_owned(), None),
            None => return Contact::Pending,
        };
        // A member that has just ended has also answered the leader a moment ago. So the leader must have heard from
        // the member well after the first request that has failed here.
        let is_heard = listed.is_some_and(|(member, at)| {
            let silent_for =
                if member.is_leader { Some(Duration::ZERO) } else { member.silent_for };
            silent_for.is_some_and(|silent_for| {
                silent_for < CURRENT_FOR
                    && since.is_none_or(|since| at > since + silent_for + Duration::from_secs(1))
            })
        });
        if is_heard { Contact::OnlyLeader { why } } else { Contact::Silent { why } }
    }

    /// Why an outcome is not the answer of the expected member.
    fn describe(&self, outcome: &Outcome) -> String {
        match outcome {
            Outcome::Failure { why, .. } => why.clone(),
            Outcome::Answer { status, .. } => match &self.roster {
                Some(roster) if roster.group != status.group => {
                    "a member of another group answers at this address".to_owned()
                }
                _ => format!("node {} answers at this address", status.id),
            },
        }
    }

    /// What the current leader has lately said about a member, and when.
    fn listed_by_leader(&self, id: NodeId, now: Instant) -> Option<(&Member, Instant)> {
        let ((members, at), (leader, _)) = (self.leaders_list.as_ref()?, self.leader()?);
        let is_current =
            now - *at <= CURRENT_FOR && members.iter().any(|it| it.is_leader && it.id == leader);
        members.iter().find(|it| it.id == id && is_current).map(|member| (member, *at))
    }

    fn count_requests(&mut self, status: &Status, at: Instant) {
        let before = self.counters.get(&status.id);
        if before.is_some_and(|it| at - it.at < RATE_INTERVAL_MIN) {
            return;
        }
        // A restart sets the counter back. That gives no rate.
        let rate = before.and_then(|before| {
            let requests = status.requests.checked_sub(before.requests)?;
            Some(requests as f64 / (at - before.at).as_secs_f64())
        });
        self.counters.insert(status.id, Counter { requests: status.requests, at, rate });
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use serde_json::json;

    /// The status of a ready member of a group of three that member 1 leads. Member 2 has the address "2".
    pub(in super::super) fn status(id: u64) -> Status {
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

    /// A survey in which the given members answer, after `change`, and the others do not.
    pub(in super::super) fn survey(answering: &[u64], change: impl Fn(&mut Status)) -> Survey {
        let mut survey = Survey::new(vec!["1".to_owned()]);
        for id in 1..=3 {
            let mut status = status(id);
            change(&mut status);
            match answering.contains(&id) {
                true => _ = survey.answered(&id.to_string(), status, Instant::now()),
                false => survey.failed(&id.to_string(), "refused".to_owned(), Instant::now()),
            }
        }
        survey
    }

    #[test]
    fn a_member_that_only_the_leader_reaches_is_not_silent() {
        let (mut survey, start) = (survey(&[1], |_| ()), Instant::now());
        let listed = |id: u64, silent_ms| {
            let silent_for = Duration::from_millis(silent_ms);
            json!({ "id": id, "address": "", "is_voter": true, "is_leader": id == 1, "silent_for": silent_for })
        };
        // Member 3 has last answered the leader when the request from here began to fail.
        let list = json!([listed(1, 0), listed(2, 100), listed(3, 2000)]);
        let now = start + Duration::from_secs(2);
        survey.leader_listed(serde_json::from_value(list).unwrap(), now);
        assert!(matches!(survey.members(now)[1].contact, Contact::OnlyLeader { .. }));
        assert!(matches!(survey.members(now)[2].contact, Contact::Silent { .. }));
        assert!(matches!(survey.members(now + CURRENT_FOR * 2)[1].contact, Contact::Silent { .. }));
    }

    #[test]
    fn a_new_node_at_the_address_of_a_lost_member_does_not_answer_for_it() {
        let mut survey = survey(&[1, 2], |_| ());
        survey.answered("3", status(4), Instant::now());
        let lost = &survey.members(Instant::now())[2].contact;
        assert!(matches!(lost, Contact::Silent { why } if why.contains("node 4")), "{lost:?}");
    }

    #[test]
    fn a_lagging_member_does_not_bring_old_members_back() {
        let mut survey =
            survey(&[1], |status| (status.applied_index, _) = (Some(20), status.members.pop()));
        survey.answered("2", status(2), Instant::now());
        assert_eq!(survey.addresses(), ["1", "2"]);
    }

    #[test]
    fn another_group_is_shown_only_when_the_first_one_is_gone() {
        let (mut survey, mut other) = (survey(&[1, 2], |_| ()), status(1));
        other.group = 8;
        assert!(!survey.answered("1", other.clone(), Instant::now()));
        survey.failed("2", "refused".to_owned(), Instant::now());
        assert!(!survey.answered("3", other.clone(), Instant::now()), "it is no endpoint");
        assert!(survey.answered("1", other, Instant::now()));
        assert_eq!(survey.roster.unwrap().group, 8);
    }

    #[test]
    fn a_counter_that_starts_again_gives_no_rate() {
        let (mut survey, start) = (survey(&[1], |_| ()), Instant::now());
        let mut rate_after = |seconds, requests| {
            let (mut status, at) = (status(1), start + Duration::from_secs(seconds));
            status.requests = requests;
            survey.answered("1", status, at);
            survey.members(at)[0].rate
        };
        rate_after(1, 100);
        assert_eq!(rate_after(3, 300), Some(100.0));
        assert_eq!(rate_after(4, 5), None);
        assert_eq!(rate_after(5, 15), Some(10.0));
    }
}
