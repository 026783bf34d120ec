//! A *probe*: the `Locate` requests that a replica sends to its peers in one pass. This file has
//! their answers, and what a replica may conclude from them if it has found no Raft leader.

use crate::api::locate::{
    GroupOrigin, LastEntry, Located, MemberPresence, Presence, ReplicaOptions, ReplicaPresence,
};
use crate::error::{Error, Reason};
use crate::fault::{Mutant, mutant};
use crate::member::addresses::locator::Asked;
use crate::replica::roster::place::Place;
use crate::util::vec_map::VecMap;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

/// Replicas without data assume a session with this time to live. They cannot know the sessions
/// that were opened after their last report.
const UNKNOWN_SESSION: Duration = Duration::from_secs(30);
/// The most silent addresses that one message names.
const GAPS_MAX: usize = 5;

#[derive(Clone, Debug, Default)]
pub(crate) struct Answer {
    /// The address at which the node has answered.
    pub(super) address: String,
    pub(super) located: Located,
}

/// A replica of a lost group. The greatest one has the most recent log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Survivor {
    last_entry: Option<LastEntry>,
    pub(super) process: u64,
}

/// The answers of one probe.
#[derive(Debug, Default)]
pub(crate) struct Probe {
    /// The nodes with this replica's group name, by process. This replica is one if it is listed.
    pub(super) answers: VecMap<u64, Answer>,
    /// What keeps the probe from showing all replicas: a failed lookup, a silent address, or an
    /// unknown answer.
    pub(super) gaps: Vec<String>,
    /// Whether the asked addresses are not those of the list, for example after a failed lookup.
    pub(super) lacks_list: bool,
    /// Whether the probe has waited for all known addresses, so that silence means something.
    pub(super) has_asked_all: bool,
    /// The addresses whose request has failed. Each is also one of the gaps.
    pub(super) unanswered: Vec<String>,
    /// The number of addresses at which a node with another group name has answered.
    pub(super) foreign: usize,
    /// The refusal of a listed process whose version cannot talk to this one. It may have a group.
    pub(super) other_version: Option<Error>,
}

impl Probe {
    pub(super) fn new(name: &str, asked: Vec<Asked>, failure: Option<String>) -> Self {
        let lacks_list = failure.is_some();
        let mut probe = Self { gaps: Vec::from_iter(failure), lacks_list, ..Self::default() };
        for (address, answer) in asked {
            if mutant(Mutant::FoundsBesideSilent) {
                // A replica that does not answer is overlooked.
                if answer.is_err() {
                    continue;
                }
            }
            if mutant(Mutant::FoundsBesideMember) {
                // A member without a leader is overlooked.
                if let Ok(Located { callee, founding: None, .. }) = &answer
                    && callee.member.is_some()
                    && callee.leader().is_none()
                {
                    continue;
                }
            }
            match answer {
                Ok(located) if located.callee.name == name => {
                    probe.answers.insert(located.callee.process, Answer { address, located });
                }
                Ok(Located { callee, .. }) => {
                    probe.foreign += 1;
                    probe.gaps.push(format!(
                        "{address} belongs to the group {:?}, not to {name:?}",
                        callee.name
                    ));
                }
                Err(error) => {
                    probe.gaps.push(match error.reason() {
                        Reason::Unreachable { detail } => detail.clone(),
                        _ => format!("{address}: {error}"),
                    });
                    probe.unanswered.push(address);
                    if matches!(error.reason(), Reason::VersionsDiffer { .. }) {
                        probe.other_version = Some(error);
                    }
                }
            }
        }
        probe
    }

    pub(super) fn first_gaps(&self) -> String {
        self.gaps[..self.gaps.len().min(GAPS_MAX)].join("; ")
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Presence> + Clone {
        self.answers.values().map(|answer| &answer.located.callee)
    }

    pub(super) fn reports(&self) -> impl Iterator<Item = &ReplicaPresence> + Clone {
        self.nodes().filter_map(|node| node.replica.as_ref())
    }

    /// A leader that has no anchor, and so needs no permit.
    pub(super) fn unanchored_leader(&self) -> Option<&Presence> {
        self.nodes().find(|node| node.leads() && node.anchor().is_none())
    }

    /// The processes that have answered, if every listed address has answered and the replica `own` is listed.
    pub(super) fn complete(&self, own: u64) -> Option<BTreeSet<u64>> {
        (self.gaps.is_empty() && self.answers.contains_key(&own))
            .then(|| self.answers.keys().copied().collect())
    }

    /// Whether all that have answered are replicas that know their addresses and have no group.
    pub(super) fn has_no_group(&self) -> bool {
        self.nodes()
            .all(|node| node.group.is_none() && node.replica.is_some() && !node.address.is_empty())
    }

    /// Fails if a replica would found another kind of group than this one.
    pub(super) fn check_options(&self, own: &ReplicaOptions) -> Result<(), Error> {
        let show = |&ReplicaOptions { expect, voters, heartbeat, .. }: &ReplicaOptions| {
            format!("expect {expect}, voters {voters} and heartbeat {heartbeat:?}")
        };
        let own = show(own);
        for Presence { address, replica, .. } in self.nodes() {
            let Some(its) = replica.as_ref().map(|report| show(&report.options)) else { continue };
            if its != own {
                let detail = format!(
                    "the replica at {address} has {its}, and this one has {own}: give all replicas \
                     the same options"
                );
                return Err(Reason::FoundersDiffer { detail }.into());
            }
        }
        Ok(())
    }

    /// The process that founds the group: the one with the newest restored backup, or else the lowest.
    pub(super) fn first_founder(&self) -> Option<u64> {
        let restored = |node: &Presence| node.replica.as_ref().map(|report| report.restored);
        Some(self.nodes().max_by_key(|node| (restored(node), Reverse(node.process)))?.process)
    }

    /// Chooses `count` founders in as many zones and hosts as possible, beginning with the process
    /// `first`.
    pub(super) fn founders(&self, first: u64, count: usize) -> Vec<&Presence> {
        let place = |node: &&Presence| Place::of(node.replica.as_ref());
        let (mut chosen, mut others): (Vec<_>, Vec<_>) =
            self.nodes().partition(|node| node.process == first);
        while chosen.len() < count {
            let taken: Vec<Place> = chosen.iter().map(place).collect();
            let crowd = |at: &usize| place(&others[*at]).neighbours(&taken);
            let Some(next) = (0..others.len()).min_by_key(crowd) else { break };
            chosen.push(others.remove(next));
        }
        chosen
    }

    /// The median of the replicas' wall clocks, which one wrong clock among three does not affect.
    pub(super) fn clock(&self) -> u64 {
        let mut clocks: Vec<u64> = self.reports().map(|report| report.clock).collect();
        clocks.sort_unstable();
        clocks.get(clocks.len() / 2).copied().unwrap_or_default()
    }

    /// The best survivor of `group`. That is a client replica if no member has answered.
    pub(super) fn survivor(&self, group: GroupOrigin) -> Option<Survivor> {
        let ours = self.nodes().filter(|node| node.is_in(group.id) && node.replica.is_some());
        let last_entry = |node: &Presence| node.member.as_ref()?.last_entry;
        ours.map(|node| Survivor { last_entry: last_entry(node), process: node.process }).max()
    }

    /// If no majority of the voters of `group` has answered, the number of its members that have
    /// the data.
    pub(super) fn lost_majority(&self, group: GroupOrigin) -> Option<u32> {
        let can_elect = self.has_voters(group, |running, all| running * 2 > all);
        let copies = self.members(group).filter(|member| member.last_entry.is_some());
        (!can_elect).then(|| copies.count() as u32)
    }

    /// Whether half of the voters of `group` have answered. Each majority includes one of them, so
    /// the newest log has every acknowledged write.
    pub(super) fn has_every_write(&self, group: GroupOrigin) -> bool {
        self.has_voters(group, |running, all| running * 2 >= all)
    }

    fn members(&self, group: GroupOrigin) -> impl Iterator<Item = &MemberPresence> {
        self.nodes().filter(move |node| node.is_in(group.id)).flat_map(|node| &node.member)
    }

    /// Whether `are_enough(running, all)` holds for each set of voters in the newest log of
    /// `group`.
    fn has_voters(&self, group: GroupOrigin, are_enough: fn(usize, usize) -> bool) -> bool {
        let runs = |id: &&u64| self.members(group).any(|own| own.id == **id && !own.has_failed);
        let holds =
            |voters: &Vec<u64>| are_enough(voters.iter().filter(runs).count(), voters.len());
        let copies = self.members(group).filter(|member| member.last_entry.is_some());
        let newest = copies.max_by_key(|member| member.last_entry);
        newest.is_some_and(|member| member.voters.iter().all(holds))
    }

    /// For how long sessions can run after the loss of all data of `group`.
    pub(super) fn session_wait(&self, group: GroupOrigin) -> Duration {
        let known = self.reports_of(group).map(|report| report.details.longest_session);
        known.fold(UNKNOWN_SESSION, Duration::max)
    }

    fn reports_of(&self, group: GroupOrigin) -> impl Iterator<Item = &ReplicaPresence> {
        self.nodes().filter(move |node| node.is_in(group.id)).flat_map(|node| &node.replica)
    }

    /// A group that has a member, and that a refounding has made from `group`.
    pub(super) fn recovered_group_of(&self, group: GroupOrigin) -> Option<GroupOrigin> {
        let members = self.nodes().filter(|node| node.member.is_some());
        members.filter_map(|node| node.group).find(|its| its.replaces(group))
    }

    /// Whether an operator has told a replica of `group` to found it again.
    pub(super) fn is_told_to_refound(&self, group: GroupOrigin) -> bool {
        self.reports_of(group).any(|report| report.is_told_to_refound)
    }
}
