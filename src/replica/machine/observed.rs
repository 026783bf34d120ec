//! The input of the state machine: what the driver has observed, and plain questions about it.

use crate::anchor::objects::{AnchorError, AnchorRecord};
use crate::api::founding::is_needed;
use crate::api::locate::{GroupOrigin, Presence, ReplicaOptions};
use crate::error::{Error, Reason};
use crate::fault::{Mutant, mutant};
use crate::replica::probe::{Answer, Probe};
use crate::replica::roster::OwnState;
use std::time::Duration;
use tokio::time::Instant;

/// For how many heartbeats the answers have to be the same before a replica acts on them: 5 s by
/// default. A group that has a majority has elected a leader by then.
pub(crate) const SETTLED_HEARTBEATS: u32 = 25;
/// After this many heartbeats, one voter of two counts the other one as silent.
pub(crate) const SILENT_HEARTBEATS: u32 = 4;

/// The options and the state of the replica at one moment.
#[derive(Clone, Debug)]
pub(crate) struct Observed<'a> {
    pub(crate) now: Instant,
    /// When the latest probe has begun.
    pub(crate) asked: Instant,
    pub(crate) probe: &'a Probe,
    pub(crate) options: ReplicaOptions,
    /// Whether the replica has a list of peers. With an anchor, it is then adopting that anchor.
    pub(crate) has_list: bool,
    /// The name of that list, for messages.
    pub(crate) list_name: String,
    pub(crate) is_directory_durable: bool,
    pub(crate) accepts_data_loss: bool,
    /// What this replica answers to the others.
    pub(crate) own: Presence,
    pub(crate) state: OwnState,
    /// The revision of the replica's member, or 0.
    pub(crate) revision: u64,
    /// Where the calls of the application's client go.
    pub(crate) served_by: Option<ServedBy>,
    /// Whether the start has returned, or may return.
    pub(crate) has_started: bool,
    pub(crate) rollout: RolloutState,
    /// Whether the process has passed a readiness probe, or has reached `Joined`.
    pub(crate) has_been_ready: bool,
    /// Whether an earlier process of the replica's member has reached the same store.
    pub(crate) knows_store: bool,
    /// For one voter of two with an anchor: for how long it has not heard the other one.
    pub(crate) silent_for: Duration,
    /// Set while a write of the member does not return.
    pub(crate) stalled_for: Option<Duration>,
    pub(crate) leads_with_full_disk: bool,
    pub(crate) is_stopping: bool,
    /// Why the latest read or renewal of the anchor's record has failed.
    pub(crate) record_error: Option<AnchorError>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ServedBy {
    OwnMember,
    RemoteMembers,
}

/// Whether a rolling update has to wait for this replica. [`super::readiness`] has the rules.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RolloutState {
    /// A group may be working that the replica has not joined.
    #[default]
    Holds,
    /// The replica has no working group, and holding the rollout would not help.
    Released,
    /// A working group has served the replica.
    Joined,
}

impl Observed<'_> {
    pub(super) fn heartbeats(&self, count: u32) -> Duration {
        self.options.heartbeat * count
    }

    pub(crate) fn settled(&self) -> Duration {
        self.heartbeats(SETTLED_HEARTBEATS)
    }

    pub(super) fn has_joined(&self) -> bool {
        self.rollout == RolloutState::Joined
    }

    /// Whether the replica has no member because of its disk.
    pub(super) fn has_no_copy(&self) -> bool {
        self.own.member.is_none() && self.state.has_no_copy
    }

    pub(crate) fn leaderless_for(&self) -> Duration {
        self.state.leaderless_since.map_or(Duration::ZERO, |since| self.now - since)
    }

    /// Whether as many replicas have answered as it takes to found a group.
    pub(super) fn are_enough_listed(&self) -> bool {
        if mutant(Mutant::FoundsWithTooFew) {
            return true;
        }
        self.probe.answers.len() >= self.options.expect as usize
    }

    /// Ends a start whose `error` needs an operator, and so halts its rollout.
    pub(crate) fn start_error(&self, error: &AnchorError) -> Option<Error> {
        if self.has_started || self.has_been_ready || matches!(error, AnchorError::Away(_)) {
            return None;
        }
        Some(Reason::BadOption { detail: error.to_string() }.into())
    }

    /// The other processes that have answered.
    pub(super) fn others(&self) -> impl Iterator<Item = &Presence> + Clone {
        self.probe.nodes().filter(|node| node.process != self.own.process)
    }

    /// The answer of this replica's leader.
    pub(super) fn leader(&self) -> Option<&Answer> {
        self.probe.answers.values().find(|answer| is_leader_for(&self.own, &answer.located.callee))
    }

    /// The answers of the probe, and this replica's own state, also if it is not listed.
    pub(super) fn with_own(&self) -> Probe {
        let mut known = Probe { answers: self.probe.answers.clone(), ..Probe::default() };
        known.answers.get_or_default(self.own.process).located.callee = self.own.clone();
        known
    }

    /// Whether every majority needs the replica's member, and no majority has answered. Only a
    /// probe that has asked all replicas shows that. A leader usually asks none, so just after a
    /// hand-over its empty probe would look like a dead voter.
    pub(super) fn lacks_other_voter(&self) -> bool {
        let (Some(member), Some(group)) = (&self.own.member, self.own.group) else { return false };
        self.probe.has_asked_all
            && !self.others().any(|node| is_leader_for(&self.own, node))
            && is_needed(member.id, &member.voters)
            && self.with_own().lost_majority(group).is_some()
    }

    /// The serving leader of the record's group, if this replica has yet to read a write of it.
    pub(super) fn leader_to_join(&self, record: Option<&AnchorRecord>) -> Option<&Presence> {
        let record = record?;
        let mut strangers = self.probe.nodes().filter(|node| node.group != self.own.group);
        strangers.find(|node| has_permit(record, node) && !leads_with_same_store(record, node))
    }
}

/// Whether `node` is in the group of `own`, or in any group of that name if `own` has none yet.
pub(super) fn is_of_group(own: &Presence, node: &Presence) -> bool {
    node.name == own.name && own.group.is_none_or(|group| node.is_in(group.id))
}

pub(crate) fn is_leader_for(own: &Presence, node: &Presence) -> bool {
    node.leads() && is_of_group(own, node)
}

pub(super) fn is_named(record: &AnchorRecord, group: Option<GroupOrigin>) -> bool {
    group.is_some_and(|group| record.names(group.id))
}

/// Whether `node` leads the group that `record` names, and uses the same store. A leader tells a
/// joiner only new nonces, which a clone of the store lacks.
pub(super) fn leads_with_same_store(record: &AnchorRecord, node: &Presence) -> bool {
    let knows_nonce = node.anchor().is_some_and(|report| report.nonces.contains(&record.nonce));
    node.leads() && knows_nonce && is_named(record, node.group)
}

/// Whether `node` leads the group that `record` names, with a permit from any store.
pub(super) fn has_permit(record: &AnchorRecord, node: &Presence) -> bool {
    let has_time_left = node.anchor().is_some_and(|report| !report.permit_left.is_zero());
    node.leads() && has_time_left && is_named(record, node.group)
}
