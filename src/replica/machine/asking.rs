//! Which replicas a replica asks in a probe, and how often.
//!
//! A service can have hundreds of replicas. If each of them asked all others whenever the leader is
//! lost, their connections would disturb the election. So a replica asks the leader first, a client
//! replica then the members, and only then all listed replicas, which is a *search*.

use super::ReplicaMachine;
use super::observed::{
    Observed, SILENT_HEARTBEATS, ServedBy, has_permit, is_leader_for, is_named, is_of_group,
};
use crate::anchor::rules::AnchorRules;
use crate::api::locate::Presence;
use crate::fault::{Mutant, mutant};
use crate::member::addresses::locator::Asked;
use crate::replica::peers::Listed;
use crate::replica::probe::Probe;
use crate::replica::roster::{REPORT_HEARTBEATS, SEARCH_HEARTBEATS};
use crate::util::erased::sort_by_key;
use std::time::Duration;
use tokio::time::Instant;

/// A replica that leaves, or whose member catches up, asks the leader this often in a heartbeat.
pub(crate) const URGENT_PROBES: u32 = 8;
/// A replica that is no member searches so rarely that it sends this many requests in a heartbeat.
const REQUESTS_PER_HEARTBEAT: usize = 5;

/// The parts of a probe, in their order. The probe ends with the first part that finds a leader.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct ProbePlan {
    pub(crate) reads_record: bool,
    pub(crate) leader: Option<String>,
    pub(crate) asks_members: bool,
    pub(crate) searches: bool,
}

/// The requests of one search.
#[derive(Debug)]
pub(crate) struct Search {
    pub(crate) own: Presence,
    /// The listed addresses, and then those of unlisted members.
    pub(crate) addresses: Vec<String>,
    listed_count: usize,
    lookup_failure: Option<String>,
    known_leader: Option<String>,
    /// Whether the replica looks for its own address in the answers.
    pub(crate) seeks_address: bool,
    needs_all: bool,
    needs_permit: bool,
}

impl ReplicaMachine {
    /// The time until the next probe.
    pub(crate) fn pause(&self, seen: &Observed<'_>, rules: Option<&AnchorRules>) -> Duration {
        let heartbeat = seen.options.heartbeat;
        let is_leaderless = seen.state.leaderless_since.is_some();
        let knows_group = self.leader.is_some() || seen.own.group.is_some();
        let catches_up = seen.own.member.is_some() && seen.served_by != Some(ServedBy::OwnMember);
        // Such a group has a leader, but one of its replicas has to claim when the wait ends.
        let awaits_recovered_group = rules
            .zip(seen.own.group)
            .is_some_and(|(rules, own)| rules.forbids_resuming(seen.now, own.id));
        let is_urgent =
            awaits_recovered_group || misses_other_voter(seen) || self.disk.is_suspect(seen);
        if (is_leaderless && knows_group) || is_urgent {
            heartbeat
        } else if is_leaderless {
            self.search_pause(seen)
        } else if catches_up && !self.doubts_group(seen, rules) {
            heartbeat / URGENT_PROBES
        } else if !seen.has_started {
            heartbeat
        } else {
            heartbeat * REPORT_HEARTBEATS
        }
    }

    fn search_pause(&self, seen: &Observed<'_>) -> Duration {
        seen.heartbeats(self.listed.len().div_ceil(REQUESTS_PER_HEARTBEAT).max(1) as u32)
    }

    pub(crate) fn plan_probe(&self, seen: &Observed<'_>, rules: Option<&AnchorRules>) -> ProbePlan {
        let own = &seen.own;
        let search = ProbePlan { searches: true, ..ProbePlan::default() };
        if misses_other_voter(seen) {
            // A claim needs a record that was read, and a leader has only written it.
            return ProbePlan { reads_record: seen.state.leaderless_since.is_none(), ..search };
        }
        if self.seeks_address(seen) || self.doubts_group(seen, rules) || self.disk.is_suspect(seen)
        {
            return search;
        }
        if own.leads() {
            if mutant(Mutant::SplitBrainIsNotSought) {
                return ProbePlan::default();
            }
            // A leader searches now and then, to notice split brain.
            let every = seen.heartbeats(SEARCH_HEARTBEATS);
            let searches = self.searched.is_none_or(|at| seen.now - at >= every);
            return ProbePlan { searches, ..search };
        }
        let leader = own.leader().map(|(_, address)| address).or(self.leader.as_ref()).cloned();
        ProbePlan { leader, asks_members: own.member.is_none() && own.group.is_some(), ..search }
    }

    /// Whether a client replica can stop asking the members after the answer of `node`.
    pub(crate) fn is_news(&self, own: &Presence, node: &Presence) -> bool {
        let is_recovered_group =
            node.group.zip(own.group).is_some_and(|(its, own)| its.replaces(own));
        (is_recovered_group && node.member.is_some())
            || shows_leader(own, self.leader.as_ref(), node)
    }

    /// Whether a client replica that has asked the members in vain since `began` now searches.
    pub(crate) fn is_search_due(&self, seen: &Observed<'_>, began: Instant) -> bool {
        let is_member = |node: &Presence| node.member.is_some() && is_of_group(&seen.own, node);
        let since = if seen.probe.nodes().any(is_member) { Some(began) } else { self.searched };
        since.is_none_or(|at| seen.now - at >= self.search_pause(seen))
    }

    /// `peers` are the other members that the log of the own member names.
    pub(crate) fn plan_search(
        &mut self,
        seen: &Observed<'_>,
        rules: Option<&AnchorRules>,
        lookup: Listed,
        peers: Vec<String>,
    ) -> Search {
        self.listed = Vec::from_iter(lookup.addresses);
        match lookup.failure {
            Some(_) => add_missing(&mut self.listed, self.members.clone()),
            None => self.list_history.note(seen.now, &self.listed),
        }
        // Ask the members first, and the others in an order that differs between replicas.
        let first = seen.own.process as usize % self.listed.len().max(1);
        self.listed.rotate_left(first);
        sort_by_key(&mut self.listed, |address| !self.members.contains(address));
        // Members join without being listed, so a cached list can lack all of them.
        let mut addresses = self.listed.clone();
        add_missing(&mut addresses, self.members.clone());
        let needs_permit = self.doubts_group(seen, rules);
        if needs_permit {
            add_missing(&mut addresses, Vec::from_iter(self.leader.clone()));
        }
        // One voter of two ends its group unless the other answers, and the record can lack that
        // voter. A leaving member may have missed its removal, and only its log names the members
        // that have replaced the listed ones.
        if rules.is_some() || seen.is_stopping {
            add_missing(&mut addresses, peers);
        }
        let seeks_address = self.seeks_address(seen);
        Search {
            own: seen.own.clone(),
            addresses,
            listed_count: self.listed.len(),
            lookup_failure: lookup.failure,
            known_leader: self.leader.clone(),
            seeks_address,
            needs_all: seeks_address || self.disk.is_suspect(seen),
            needs_permit,
        }
    }

    /// Whether the replica's leader, if any, may be unable to serve.
    fn doubts_group(&self, seen: &Observed<'_>, rules: Option<&AnchorRules>) -> bool {
        let Some(rules) = rules else { return false };
        let is_replaced = rules.record().is_some_and(|record| !is_named(record, seen.own.group));
        (is_replaced || rules.is_overdue()) && !self.knows_unanchored_leader
    }

    /// Whether a replica that listens on all addresses of its host has to look for its own one.
    fn seeks_address(&self, seen: &Observed<'_>) -> bool {
        let every = seen.heartbeats(SEARCH_HEARTBEATS);
        let is_guess_old = self.address_guessed.is_some_and(|at| seen.now - at >= every);
        // A slow lookup must not delay the reports of a replica that leaves.
        seen.state.address.is_none() || (is_guess_old && seen.state.leaving_since.is_none())
    }
}

impl Search {
    /// Whether the search may end early, after the answer of `node`.
    pub(crate) fn is_ended_by(&self, node: &Presence, rules: Option<&AnchorRules>) -> bool {
        if self.needs_all {
            return false;
        }
        if self.needs_permit {
            return rules
                .and_then(AnchorRules::record)
                .is_some_and(|record| has_permit(record, node));
        }
        !self.own.leads() && shows_leader(&self.own, self.known_leader.as_ref(), node)
    }

    pub(crate) fn probe(&self, mut asked: Vec<Asked>) -> Probe {
        let own = &self.own;
        let has_asked_all = asked.len() == self.addresses.len();
        // An unlisted address counts only if another member still answers there.
        let is_other_member = |node: &Presence| {
            node.member.is_some() && node.name == own.name && node.process != own.process
        };
        asked.retain(|(address, answer)| {
            self.addresses[..self.listed_count].contains(address)
                || answer.as_ref().is_ok_and(|located| is_other_member(&located.callee))
        });
        let early_end = (!has_asked_all).then(|| "the leader was not reached yet".to_owned());
        let gap = self.lookup_failure.clone().or(early_end);
        Probe { has_asked_all, ..Probe::new(&own.name, asked, gap) }
    }
}

fn misses_other_voter(seen: &Observed<'_>) -> bool {
    seen.silent_for >= seen.heartbeats(SILENT_HEARTBEATS)
}

/// Whether `node` leads the group of `own`. For a replica that is no member, also whether `node`
/// names another leader than the `known` one.
fn shows_leader(own: &Presence, known: Option<&String>, node: &Presence) -> bool {
    let names_other = node.leader().is_some_and(|(_, address)| known != Some(address));
    is_leader_for(own, node) || (own.member.is_none() && is_of_group(own, node) && names_other)
}

fn add_missing(addresses: &mut Vec<String>, more: Vec<String>) {
    for address in more {
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
}
