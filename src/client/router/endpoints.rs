//! The endpoints of a remote client and their recent failures. The error of a failed request is built from them.

use super::events::{EndpointLink, Uptime};
use super::failures::{describe_failures, is_permanent};
use crate::client::outage::{no_leader, unreached};
use crate::error::{Error, Reason};
use crate::types::{NodeId, Status};
use std::time::Duration;

/// The maximum number of endpoints that the router takes from one list of members.
pub(super) const MEMBERS_MAX: usize = 64;
/// How long the router avoids a failed endpoint, provided that other endpoints are available.
const AVOIDED_FOR: Duration = Duration::from_secs(5);
/// For how long the failure of an endpoint is reported in errors.
const REPORTED_FOR: Duration = Duration::from_secs(60);
/// For how long request errors report "no leader" after a member has said so. During an outage a check
/// asks the member again within this time.
const LEADERLESS_FOR: Duration = Duration::from_secs(15);
/// The client's group counts as replaced if only another group has answered at its endpoints for this long. One such
/// answer proves nothing: while a member restarts, its address can be reassigned to a member of another group.
const REPLACED_AFTER: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct Endpoints {
    all: Vec<KnownEndpoint>,
    pub(super) configured: Vec<String>,
    /// Whether the addresses that the members advertise become endpoints too.
    pub(super) uses_members: bool,
    /// The members with the addresses that they advertise. Any other endpoint may be a proxy.
    pub(super) members: Vec<(NodeId, String)>,
    /// Set if the latest status or error that mentioned the Raft leader said that there is none.
    leaderless_at: Option<Uptime>,
    /// The members that the latest status has called unreachable, if it named no Raft leader.
    unreached: Vec<(NodeId, String)>,
    /// When another group first answered at an endpoint. Each status of the own group clears it.
    another_group_since: Option<Uptime>,
    /// True while no advertised address is configured or has answered. The client then uses only
    /// configured endpoints, because its sessions could expire while it tries the others.
    pub(super) is_behind_proxy: bool,
}

#[derive(Debug)]
pub(super) struct KnownEndpoint {
    pub(super) link: EndpointLink,
    pub(super) failed: Option<(Uptime, Error)>,
}

impl KnownEndpoint {
    pub(super) fn address(&self) -> &str {
        self.link.address()
    }

    pub(super) fn failure(&self, now: Uptime) -> Option<&Error> {
        self.failed.as_ref().filter(|(at, _)| now - *at < REPORTED_FOR).map(|(_, error)| error)
    }

    pub(super) fn is_avoided(&self, now: Uptime) -> bool {
        self.failed.as_ref().is_some_and(|(at, _)| now - *at < AVOIDED_FOR)
    }

    /// Whether a race skips the endpoint: a member with a failed disk still sends its status. A
    /// removal does not count, because the endpoint may be the name of all replicas.
    pub(super) fn is_broken(&self, now: Uptime) -> bool {
        let lasts = |it: &Reason| is_permanent(it) && !matches!(it, Reason::MemberRemoved { .. });
        self.is_avoided(now) && self.failure(now).is_some_and(|it| lasts(it.reason()))
    }

    fn is_unreachable(&self, now: Uptime) -> bool {
        self.failure(now).is_some_and(|it| matches!(it.reason(), Reason::Unreachable { .. }))
    }

    /// Whether the endpoint is unreachable, or is a node that is not a member.
    fn has_no_member(&self, now: Uptime) -> bool {
        self.is_unreachable(now) || self.failure(now).map(Error::reason) == Some(&Reason::Starting)
    }

    fn is_of_another_group(&self) -> bool {
        self.failed.as_ref().is_some_and(|(_, error)| *error.reason() == Reason::GroupMismatch)
    }
}

impl Endpoints {
    pub(crate) fn new(configured: Vec<String>, uses_members: bool) -> Self {
        Self { configured, uses_members, ..Self::default() }
    }

    pub(super) fn get(&self, address: &str) -> Option<&KnownEndpoint> {
        self.all.iter().find(|it| it.address() == address)
    }

    /// Returns the endpoint with this address, and adds it first if necessary.
    pub(super) fn entry(&mut self, address: &str) -> &mut KnownEndpoint {
        let at = self.all.iter().position(|it| it.address() == address).unwrap_or_else(|| {
            self.all.push(KnownEndpoint { link: EndpointLink::new(address), failed: None });
            self.all.len() - 1
        });
        &mut self.all[at]
    }

    pub(super) fn is_advertised(&self, address: &str) -> bool {
        self.members.iter().any(|(_, advertised)| advertised == address)
    }

    pub(super) fn is_configured(&self, address: &str) -> bool {
        self.configured.iter().any(|it| it == address)
    }

    fn has_configured_member(&self) -> bool {
        self.configured.iter().any(|it| self.is_advertised(it))
    }

    pub(super) fn suspect_proxy(&mut self) {
        self.is_behind_proxy =
            self.uses_members && !self.configured.is_empty() && !self.has_configured_member();
    }

    /// The endpoints that the router may switch to.
    pub(super) fn usable(&self) -> impl Iterator<Item = &KnownEndpoint> + Clone {
        self.all.iter().filter(|it| !self.is_behind_proxy || self.is_configured(it.address()))
    }

    /// A random endpoint that is not avoided, or else the one with the oldest failure. If clients
    /// took the next in the list, a rolling restart would leave all of them at one member.
    pub(super) fn other(&self, now: Uptime, address: &str, random: u64) -> Option<EndpointLink> {
        let others = self.usable().filter(|it| it.address() != address);
        let mut fresh = others.clone().filter(|it| !it.is_avoided(now));
        let other = match (random as usize).checked_rem(fresh.clone().count()) {
            Some(at) => fresh.nth(at),
            None => others.min_by_key(|it| it.failed.as_ref().map(|(at, _)| *at)),
        };
        other.map(|it| it.link.clone())
    }

    /// Takes the members from `status`. Only a list that is up to date removes endpoints: a member
    /// that has missed changes may list only former members.
    pub(super) fn update(&mut self, now: Uptime, status: &Status, is_latest: bool, current: &str) {
        // The address of a member that does not listen is empty.
        let members = status.members.iter().filter(|(_, address)| !address.is_empty());
        self.members = members.take(MEMBERS_MAX).cloned().collect();
        self.another_group_since = None;
        self.leaderless_at = status.leader.is_none().then_some(now);
        self.unreached = self.leaderless_at.map(|_| unreached(status)).unwrap_or_default();
        let members = self.members.iter().filter(|_| self.uses_members).map(|it| &it.1);
        let wanted: Vec<_> = members.chain(&self.configured).cloned().collect();
        let before = std::mem::take(&mut self.all);
        wanted.iter().for_each(|address| _ = self.entry(address));
        for (at, known) in before.into_iter().enumerate() {
            let link = known.link.clone();
            let is_wanted = link.address() == current || self.get(link.address()).is_some();
            if is_wanted || (!is_latest && at < MEMBERS_MAX) {
                *self.entry(link.address()) = known;
            }
        }
    }

    pub(super) fn note_failure(&mut self, now: Uptime, address: &str, error: &Error) {
        match error.reason() {
            Reason::GroupMismatch => _ = self.another_group_since.get_or_insert(now),
            Reason::NoLeader => self.leaderless_at = Some(now),
            _ => {}
        }
        if self.get(address).is_some() {
            self.entry(address).failed = Some((now, error.clone()));
        }
    }

    fn failures(&self, now: Uptime) -> Vec<(&str, &Error)> {
        self.all.iter().filter_map(|it| Some((it.address(), it.failure(now)?))).collect()
    }

    /// A non-retryable error if another group has replaced the client's group, as after a restore from a backup.
    fn replacement(&self, now: Uptime) -> Option<Error> {
        let mut usable = self.usable();
        let other = usable.clone().find(|it| it.is_of_another_group())?;
        // If any configured address is a member's, a foreign group at a non-member address may just mean a stale entry.
        let is_evidence = |it: &KnownEndpoint| {
            it.is_of_another_group()
                && (self.is_advertised(it.address()) || !self.has_configured_member())
        };
        let has_lasted = usable.clone().any(is_evidence)
            && self.another_group_since.is_some_and(|it| now - it >= REPLACED_AFTER);
        usable.all(|it| it.is_of_another_group() || (has_lasted && it.has_no_member(now))).then(
            || {
                Error::new(Reason::GroupMismatch).worded(format!(
                    "{} belongs to another group, and no member of this client's group answers: \
                 if the group was replaced, connect again",
                    other.address()
                ))
            },
        )
    }

    /// Turns the failure of one endpoint into the error that the router returns for the request. If other endpoints can
    /// still answer, the error is retryable, and lists the recent failures of all endpoints.
    pub(super) fn explain(&self, now: Uptime, address: &str, error: Error) -> Error {
        if let Some(replaced) = self.replacement(now) {
            return replaced.unknown_outcome_if(error.may_have_applied());
        }
        if self.all.iter().all(|it| it.address() == address) {
            return error;
        }
        let mut failures = self.failures(now);
        failures.retain(|(at, _)| *at != address);
        let is_named = matches!(error.reason(), Reason::Unreachable { .. } | Reason::Closed);
        if is_named || is_permanent(error.reason()) {
            failures.push((address, &error));
            return unreachable(failures).unknown_outcome_if(error.may_have_applied());
        }
        // This endpoint has answered or may still answer, so return its error, with unreachable endpoints as the cause.
        failures.retain(|(_, other)| matches!(other.reason(), Reason::Unreachable { .. }));
        if failures.is_empty() { error } else { error.because(unreachable(failures)) }
    }

    /// Why the group is unavailable, as far as the recent answers and failures show.
    pub(super) fn outage(&self, now: Uptime) -> Option<Error> {
        let is_leaderless = self.leaderless_at.is_some_and(|at| now - at < LEADERLESS_FOR);
        if !is_leaderless || self.usable().all(|it| it.is_unreachable(now)) {
            let failures = self.failures(now);
            return (!failures.is_empty()).then(|| unreachable(failures));
        }
        let is_missing = |member: &&(NodeId, String)| {
            self.unreached.contains(member)
                || self.get(&member.1).is_some_and(|it| it.is_unreachable(now))
        };
        let missing: Vec<_> = self.members.iter().filter(is_missing).cloned().collect();
        Some(no_leader(&missing))
    }
}

fn unreachable(failures: Vec<(&str, &Error)>) -> Error {
    Reason::Unreachable { detail: describe_failures(failures) }.into()
}
