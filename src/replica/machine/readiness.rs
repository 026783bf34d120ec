//! When a replica is ready: when a rolling update may go on, and when its start may return.
//!
//! ```text
//! Holds ── no group seems to work ──▶ Released
//!   │   ◀── a group works ─────────     │
//!   └─────────▶ Joined ◀────────────────┘   for the rest of the process
//! ```
//!
//! - The readiness probe fails in [`Holds`], and after the replica has ended. It also fails from
//!   the join on, until the group's data [fits into its anchor](of_size).
//! - The call that starts the replica returns when a member serves the client: at [`Joined`], while
//!   it [lacks its store](MemberReadiness::LacksStore), or [without a
//!   leader](serves_without_leader). It also returns if the replica has a member when its patience
//!   ends.
//! - `Replica::health` and `Replica::ready` do not use these states. They tell whether a request
//!   could be served now.
//!
//! | new state | when | see |
//! |---|---|---|
//! | `Joined` | the replica has no member, because the leader needs none or its disk has failed, and remote members have served it a linearizable read | `Following::Connect` |
//! | `Joined` | the own member has caught up, and the leader does not keep it waiting for a vote | [`is_awaiting_vote`], [`may_use_member`], [`of_member`] |
//! | `Released` | without a list: the record has missed a renewal, no leader answers, and the anchor has every write that the record counts as saved | [`by_record`] |
//! | `Released` | without a list: this process has never read the record, and its member serves the client and has used this store before | [`by_record`] |
//! | `Holds` | without a list: a group renews the record | [`by_record`] |
//! | `Released` | with a list, if the replica [may go without a group](may_release): for 25 heartbeats, the list has had this replica and at least `expect` addresses. Each other one has answered without a member of a working group, refuses connections, or is silent after a replica has seen it refuse | [`PortChecks`] |
//! | `Holds` | with a list: for 25 heartbeats, a group has had a leader | [`PortChecks`] |
//!
//! Invariant: these states never decide whether a replica founds a group. `Released` does not prove
//! that the old group has stopped, because a firewall can make the port of a running member refuse
//! connections.

use super::directory::has_foreign_directory;
use super::observed::RolloutState::{Holds, Joined, Released};
use super::observed::{Observed, ServedBy};
use super::phases::{Unserved, note_condition, take_turn};
use super::steps::{Conclusion, ReplicaStep};
use crate::anchor::objects::{DataPosition, RecordPhase};
use crate::anchor::rules::{AnchorRules, DataOrigin};
use crate::api::locate::{Instruction, Presence};
use crate::types::{AnchorStatus, AnchorUsage, Problem};
use crate::util::vec_map::VecMap;
use crate::wire::PortState;
use std::time::Duration;
use tokio::time::Instant;

/// For how long after its last refusal a silent address counts as deleted: twice as long as
/// Kubernetes caches DNS.
const DELETED_FOR: Duration = Duration::from_secs(60);

/// A rollout must not stop a voter before this new replica has taken a vote that is vacant. The
/// leader says so by its latest instruction, `Join` or `Wait`.
pub(super) fn is_awaiting_vote(seen: &Observed<'_>, instruction: Option<Instruction>) -> bool {
    let is_told_to_wait = matches!(instruction, Some(Instruction::Join | Instruction::Wait));
    is_told_to_wait && !seen.own.leads() && !seen.has_started
}

/// Whether the application may read from the member of a replica with an anchor. It would otherwise
/// open its configurations from a foreign or outdated directory. In an outage, no check is
/// possible.
pub(super) fn may_use_member(seen: &Observed<'_>, rules: &AnchorRules) -> bool {
    let cannot_check = seen.record_error.is_some() || seen.probe.unanchored_leader().is_some();
    if seen.own.member.is_none() || seen.has_joined() || cannot_check {
        return true;
    }
    let (Some(record), Some(group)) = (rules.record(), seen.own.group) else { return false };
    if record.phase == RecordPhase::Blank {
        let counts = rules.origin(group.into()) == DataOrigin::Counts;
        return counts && !has_foreign_directory(seen, rules);
    }
    let has_saved_writes = match seen.own.leader() {
        // A leader compares its log with the record before it takes a permit.
        Some(_) => !rules.permit_left(seen.now, group.id).is_zero(),
        None => DataPosition::of(&seen.own) >= record.saved,
    };
    record.names(group.id) && has_saved_writes
}

/// After 25 heartbeats without a leader the application gets its member: for its health, above all.
pub(super) fn serves_without_leader(seen: &Observed<'_>) -> bool {
    let is_useful = match seen.own.anchor() {
        Some(_) => seen.served_by.is_none(),
        None => seen.served_by != Some(ServedBy::RemoteMembers) && !seen.own.is_blank(),
    };
    is_useful && seen.leaderless_for() >= seen.settled()
}

/// The answer to [`ReplicaStep::ServeIfCaughtUp`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemberReadiness {
    Unusable,
    /// The member serves, but the rollout waits: the address of the store may be wrong.
    LacksStore,
    Ready,
}

/// How far a member is whose health has these `problems`.
pub(crate) fn of_member(
    seen: &Observed<'_>,
    rules: Option<&AnchorRules>,
    problems: &[Problem],
) -> MemberReadiness {
    // A member without a permit still serves serializable reads, as of a configuration.
    let is_harmless = |problem: &Problem| matches!(problem, Problem::NoPermit | Problem::CutOff);
    if seen.state.leaving_since.is_some() || !problems.iter().all(is_harmless) {
        MemberReadiness::Unusable
    } else if rules.is_some_and(|rules| rules.record().is_none()) && !seen.knows_store {
        MemberReadiness::LacksStore
    } else {
        MemberReadiness::Ready
    }
}

/// The rule for a replica that has an anchor, no list, and no serving group.
pub(super) fn by_record(
    unserved: &mut Unserved,
    seen: &Observed<'_>,
    rules: &AnchorRules,
) -> Option<ReplicaStep> {
    let holds = seen.rollout == Holds;
    if rules.current().is_none() {
        let has_only_own_data = rules.record().is_none() && seen.served_by.is_some();
        let releases = holds && seen.knows_store && has_only_own_data;
        return releases.then_some(ReplicaStep::SetRollout(Released));
    }
    // The rollout would delete a process whose group this replica cannot see.
    if unserved.is_abandoned && seen.probe.other_version.is_none() {
        // If the anchor has lost writes that the record counts as saved, the rollout could delete
        // the last directory that has them.
        let is_due = holds && take_turn(&mut unserved.next_release, seen.now, rules.period());
        return is_due.then_some(ReplicaStep::ReleaseIfSaved);
    }
    (unserved.is_renewed && seen.rollout == Released).then_some(ReplicaStep::SetRollout(Holds))
}

/// Whether a replica with a list may let a rollout go on although no group serves it. A refused
/// connection does not show that an address has no data: its process may have crashed, may use
/// another port, or may run behind a firewall.
fn may_release(seen: &Observed<'_>) -> bool {
    if seen.accepts_data_loss {
        return true;
    }
    let Some(member) = &seen.own.member else { return false };
    // A voter has the data itself, and durable directories outlast the rollout.
    let is_voter = member.voters.iter().flatten().any(|id| *id == member.id);
    seen.is_directory_durable || (is_voter && !member.is_blank)
}

/// Whether `accept_data_loss` could end the wait of a replica that has no leader.
pub(crate) fn needs_consent(seen: &Observed<'_>) -> bool {
    let probe = seen.probe;
    // A process of another version runs, and may have the group.
    let shows_member =
        seen.others().any(|node| node.member.is_some()) || probe.other_version.is_some();
    seen.has_list && !may_release(seen) && !shows_member && !probe.unanswered.is_empty()
}

/// What the leader's report on the anchor means for a replica that joins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum DataSize {
    /// The leader has yet to measure the data.
    Unknown,
    NoObstacle,
    TooLarge(AnchorUsage),
}

/// A group's data can exceed the anchor's size, for example if 0.1.5 has written it. The anchor then
/// lacks that data, so a rollout has to stop while the old replicas still have it.
pub(crate) fn of_size(status: Option<&AnchorStatus>) -> DataSize {
    let Some(status) = status else { return DataSize::NoObstacle };
    match &status.usage {
        Some(usage) if !usage.fits() => DataSize::TooLarge(usage.clone()),
        Some(_) => DataSize::NoObstacle,
        // A leader measures only with a permit, and an outage of the store must hold no rollout.
        None if status.permit_left.is_zero() || status.error.is_some() => DataSize::NoObstacle,
        None if status.backup_age.is_some() => DataSize::NoObstacle,
        None => DataSize::Unknown,
    }
}

/// The rule for a replica with a list. An address that refuses connections runs no member there.
///
/// A silent address changes nothing. It may have a working group, so it cannot release the rollout.
/// It may also be the cached address of the pod that the rollout has just ended, so it must not
/// make a ready process unready.
///
/// For a while a DNS cache lacks each new replica, and still has that *deleted* address. Each step
/// of the rollout would wait for the cache. So a new replica also relies on an earlier one, which
/// has seen the deleted address refuse connections.
#[derive(Debug, Default)]
pub(crate) struct PortChecks {
    /// When each address has last refused a connection, while the rollout is released.
    refused: VecMap<String, Instant>,
    /// Since when each probe has spoken against the present state.
    contradicted_since: Option<Instant>,
    /// The most replicas that have answered in one probe.
    replicas_max: usize,
}

impl PortChecks {
    /// Whether the driver has to connect to the addresses that have not answered: the lookup has
    /// succeeded, and no answer shows a member or a foreign node that this replica has to wait for.
    pub(crate) fn are_needed(seen: &Observed<'_>) -> bool {
        let probe = seen.probe;
        // A member that has restarted belongs to its group already, also without a majority.
        let has_lost_majority = seen.own.member.is_some() && seen.state.lost_majority.is_some();
        let is_awaited = |node: &Presence| {
            node.member.is_some() && !(has_lost_majority && node.group == seen.own.group)
        };
        let are_gaps_silent = probe.gaps.len() == probe.unanswered.len();
        let is_open = !seen.has_joined() && may_release(seen);
        is_open && are_gaps_silent && !probe.nodes().any(is_awaited)
    }

    /// The steps after a probe. `ports` has the result of each connection, if they were needed.
    pub(crate) fn next(
        &mut self,
        seen: &Observed<'_>,
        ports: Option<&VecMap<String, PortState>>,
    ) -> Vec<ReplicaStep> {
        let probe = seen.probe;
        let is_released = seen.rollout == Released;
        self.refused.retain(|_, at| is_released && seen.now - *at < DELETED_FOR);
        let deleted = ports.map(|ports| self.note_ports(seen.now, ports));
        // A port that accepts connections may have a member with other certificates.
        let explains = |deleted: &Vec<String>| {
            let is_empty = |(address, state): (&String, &PortState)| match state {
                PortState::Refuses => true,
                PortState::Silent => deleted.contains(address),
                PortState::Accepts => false,
            };
            ports.is_some_and(|ports| ports.iter().all(is_empty))
        };
        // A list that lacks this replica, or is too short for a founding, may lack members too.
        let is_list_whole = probe.answers.contains_key(&seen.own.process)
            && probe.answers.len() + probe.unanswered.len() >= seen.options.expect as usize;
        let proof = deleted.filter(|deleted| is_list_whole && explains(deleted));
        let mut reported = probe.reports().filter_map(|report| report.details.deleted.as_ref());
        let shown = if probe.nodes().any(|node| node.leader().is_some()) {
            Holds
        } else if proof.is_some() || reported.any(explains) {
            Released
        } else {
            seen.rollout
        };
        let shared_proof = if is_released { proof } else { None };
        let mut steps = vec![ReplicaStep::Report(Conclusion::Deleted(shared_proof))];
        if seen.rollout == Joined {
            return steps;
        }
        // No group can be founded until the rollout has replaced each old process. So whenever more
        // replicas answer than before, the start gets its whole patience again.
        if is_released && probe.answers.len() > self.replicas_max {
            steps.push(ReplicaStep::RenewPatience);
        }
        self.replicas_max = self.replicas_max.max(probe.answers.len());
        note_condition(&mut self.contradicted_since, shown != seen.rollout, seen.now);
        if self.contradicted_since.take_if(|since| seen.now - *since >= seen.settled()).is_some() {
            steps.push(ReplicaStep::SetRollout(shown));
        }
        steps
    }

    /// Returns the addresses that have refused connections earlier, and not now.
    fn note_ports(&mut self, now: Instant, ports: &VecMap<String, PortState>) -> Vec<String> {
        for (address, state) in ports.iter() {
            match state {
                PortState::Refuses => _ = self.refused.insert(address.clone(), now),
                PortState::Accepts => _ = self.refused.remove(address),
                PortState::Silent => {}
            }
        }
        let earlier = self.refused.iter().filter(|(_, at)| **at < now);
        earlier.map(|(address, _)| address.clone()).collect()
    }
}
