//! Changes of the membership. The leader decides on them, and the log replicates them.
//!
//! ```text
//! join ──▶ learner: one entry ──▶ follows the log, or gets a snapshot ──▶ has caught up?
//!                                                                            │ promote, or replace
//!                                           joint consensus of the old ◀─────┘
//!                                           and the new voters ──▶ the new voters ──▶ done
//!                                                      │ if the leader fails here, the next one finishes (reconcile)
//! ```
//!
//! Invariants
//! - A member becomes a voter only after it has caught up. A replacement removes the old voter and adds the new one in
//!   the same change, so the number of working voters never drops in between.
//! - Only one change runs at a time. A change applies only to the membership that the leader has checked it against: if
//!   another membership entry was appended meanwhile, the change fails.
//! - A change is refused if the voters that answer would not be a majority after it. Otherwise the group could commit
//!   the change, and then be unable to commit any further entry.
//! - A repeated request succeeds if its change has already happened, except for a replacement that names no new member.
//! - A member's id is assigned when the member is added ([`id_after`]), and is never reused. A removed member learns of
//!   its removal from any member that it calls, and stops.
//!
//! Among fixed members, a learner that never catches up stays until a client removes it, and does not affect any quorum.
//! If it does not answer, the leader logs that, and `Client::members` shows it.

use super::{reachable, solo};
use crate::api::level::{Level, Levels};
use crate::api::{Join, MembershipChange, Response, address};
use crate::codec;
use crate::error::{Error, Fault, Reason};
use crate::fault::{Mutant, mutant};
use crate::member::local_member::LocalMember;
use crate::raft::Types;
use crate::raft::calls::{self, Trigger};
use crate::raft::config::Timing;
use crate::raft::identity::{BootstrapRecord, id_after};
use crate::raft::state::state_machine::Raft;
use crate::raft::{Membership, Peer, StoredMembership};
use crate::types::{Member, NodeId};
use crate::util::erased::Gather;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use openraft::raft::Precondition;
use openraft::{ChangeMembers, Instant as _, RaftMetrics};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A learner can become a voter only if it lacks at most this many entries. The limit is not zero, because in a busy
/// group about this many entries are always in transit.
const LAG_MAX: u64 = 1000;

/// How long `check_address` waits for a member that has never answered this leader. This must be shorter than the
/// timeout of the joining node's request, which waits for the check.
const FIRST_ANSWER_LIMIT: Duration = Duration::from_secs(2);

/// The first pause between two heartbeats that `check_quorum` triggers. Later pauses are longer.
const QUORUM_POLL: Duration = Duration::from_millis(20);

/// The steps that a requested change needs.
#[derive(Debug, PartialEq, Eq)]
enum Plan {
    /// Changes the voters to `voters`. `new` is the added voter, if there is one.
    Vote { voters: BTreeSet<u64>, new: Option<u64> },
    /// Removes a learner.
    Forget(u64),
    /// No step is needed, because the change has already happened.
    Done,
}

/// What openraft reports: the membership, and on the leader how far each member has got.
pub(crate) type RaftProgress = RaftMetrics<Types>;

pub(crate) fn metrics(raft: &Raft) -> RaftProgress {
    raft.metrics().borrow_watched().clone()
}

/// Confirms with a quorum that this member is the leader, and returns the read index. A follower can get a read index
/// too, from its leader, so this function also checks the id of the confirmed leader.
async fn confirm(local: &LocalMember) -> Result<u64, Error> {
    let confirmed = local.read_index.confirm().await?;
    match confirmed.node == local.identity.node {
        true => Ok(confirmed.index),
        false => Err(Reason::LeaderChanged.into()),
    }
}

/// The current membership, if it is committed and no change is in progress.
pub(crate) fn settled(metrics: &RaftProgress) -> Result<Arc<StoredMembership>, Error> {
    let members = &metrics.membership_config;
    let is_settled = members.log_id() == metrics.committed_membership_config.log_id()
        && members.log_id().is_some()
        && members.membership().get_joint_config().len() == 1;
    if is_settled { Ok(Arc::clone(members)) } else { Err(Reason::MembersAreChanging.into()) }
}

// ------------------------------------------------------------------------------------------------------------- joining

/// Adds a joining node as a learner, or returns its id if it was added before. Call this only on the leader.
pub(crate) fn admit<'a>(
    local: &'a LocalMember,
    join: &'a Join,
) -> BoxFuture<'a, Result<Response, Error>> {
    Box::pin(async move {
        let founding = local.bootstrap.founding().ok_or_else(|| Error::from(Reason::Starting))?;
        check(&founding, local.timing, join)?;
        // Apply all committed entries first. One of them may raise the group's format level (the
        // version of its log and message formats), which the joining node has to support.
        local.applied(confirm(local).await?).await?;
        let settled = settled(&metrics(&local.raft))?;
        let node = match known(settled.membership(), join)? {
            Some(node) => node,
            None => {
                // A simulated leader of an older version has to reach a newer joiner too.
                let levels = Levels { highest: Level::NEWEST, ..local.level.accepted() };
                check_own_address(local, settled.membership())?;
                let is_free = check_address(local, settled.membership(), join);
                let is_reached = reachable::check(local.identity, &local.security, levels, join);
                let (is_free, is_reached) = futures::join!(is_free, is_reached);
                is_free.and(is_reached)?;
                add_learner(local, &settled, join).await?
            }
        };
        Ok(Response::Join { node: node.into(), bootstrap: codec::encode(&founding).into() })
    })
}

/// Refuses a joining node whose group name or heartbeat differs from the group's.
fn check(founding: &BootstrapRecord, timing: Timing, join: &Join) -> Result<(), Error> {
    let differ = |detail: String| Err(Reason::FoundersDiffer { detail }.into());
    if !join.name.is_empty() && join.name != founding.name {
        return differ(format!("the group is named {:?}, not {:?}", founding.name, join.name));
    }
    if join.heartbeat != timing.heartbeat {
        return Err(Reason::TimingDiffers.into());
    }
    Ok(())
}

/// Refuses a joining node if it could not reach this leader, which was started with `solo` and has no address.
fn check_own_address(local: &LocalMember, members: &Membership) -> Result<(), Error> {
    let recorded = members.get_node(&local.identity.node);
    if local.addresses.own().is_some() || recorded.is_some_and(|peer| !peer.address.is_empty()) {
        return Ok(());
    }
    let detail = "the group's only member was started with solo(), and does not know at which address others reach \
                  it: start it again with advertise()";
    Err(Reason::FoundersDiffer { detail: detail.to_owned() }.into())
}

/// This member's entry with its present address, if `members` has another address for it.
pub(crate) fn own_entry(local: &LocalMember, members: &Membership) -> Option<Peer> {
    let (address, recorded) = (local.addresses.own()?, members.get_node(&local.identity.node)?);
    (!address::is_same(&address, &recorded.address)).then_some(Peer { address, ..*recorded })
}

/// Returns the id of the joining node if it is a member already. A node repeats its request if the answer was lost.
fn known(members: &Membership, join: &Join) -> Result<Option<u64>, Error> {
    let Some((node, peer)) = members.nodes().find(|(_, it)| it.incarnation == join.incarnation)
    else {
        return Ok(None);
    };
    if address::is_same(&peer.address, &join.address) {
        return Ok(Some(*node));
    }
    let (was, is) = (&peer.address, &join.address);
    let detail = format!(
        "the directory at {is} is member {node} at {was} already: if that is wrong, remove member {node} first"
    );
    Err(Reason::BadMembers { detail }.into())
}

/// Refuses a joining node if an existing member answers at the same address. Messages for the new node would reach that
/// member instead, so the new node would wait for ever.
///
/// If that member is silent, the node may join, because it may be that member's replacement. As in [`check_quorum`],
/// only answers after the start of this check count, so that a node can take over the address of a member that has just
/// stopped.
async fn check_address(
    local: &LocalMember,
    members: &Membership,
    join: &Join,
) -> Result<(), Error> {
    let there = members.nodes().filter(|(_, it)| address::is_same(&it.address, &join.address));
    let there: Vec<u64> = there.map(|(node, _)| *node).collect();
    let asked = Instant::now();
    // A running member answers a new leader within two heartbeats. So a member that has not answered at all after three
    // heartbeats counts as stopped.
    let first_answer_limit = (local.timing.heartbeat * 3).min(FIRST_ANSWER_LIMIT);
    loop {
        let (metrics, so_far) = (metrics(&local.raft), asked.elapsed());
        let silent_for = |node: &u64| lag(local.identity.node, &metrics, *node).1;
        let answers = |node: &&u64| {
            **node == local.identity.node || silent_for(node).is_some_and(|it| it < so_far)
        };
        if let Some(node) = there.iter().find(answers) {
            let address = &join.address;
            let detail = format!(
                "member {node} is at {address} and answers: give this node an address of its own with listen() or \
                 advertise()"
            );
            return Err(Reason::BadMembers { detail }.into());
        }
        let is_gone = |node: &u64| match silent_for(node) {
            Some(silent_for) => !is_alive(local, Some(silent_for)),
            None => so_far > first_answer_limit,
        };
        if there.iter().all(is_gone) {
            return Ok(());
        }
        sleep(local.timing.heartbeat / 4).await;
    }
}

async fn add_learner(
    local: &LocalMember,
    settled: &StoredMembership,
    join: &Join,
) -> Result<u64, Error> {
    let at = settled.log_id().ok_or_else(|| Error::from(Reason::MembersAreChanging))?;
    let node = id_after(at.index);
    let peer = Peer { address: join.address.clone(), incarnation: join.incarnation };
    // Record this leader's address too if it is missing or outdated. The new member needs it to forward requests.
    let own = own_entry(local, settled.membership()).map(|own| (local.identity.node, own));
    let change = ChangeMembers::SetNodes(own.into_iter().chain([(node, peer)]).gather());
    propose(local, change, settled).await?;
    let address = &join.address;
    match local.manages_members() {
        true => tracing::info!(node, address, "a replica has joined the group"),
        false => tracing::info!(node, address, "a member has joined, as a learner"),
    }
    Ok(node)
}

// ------------------------------------------------------------------------------------------------- changing the voters

/// Promotes, removes or replaces a member. Call this only on the leader.
pub(crate) fn change(
    local: &LocalMember,
    change: MembershipChange,
) -> BoxFuture<'_, Result<Response, Error>> {
    Box::pin(async move {
        confirm(local).await?;
        let settled = settled(&metrics(&local.raft))?;
        let founders =
            local.bootstrap.founding().map_or(0, |founding| founding.founders.len() as u64);
        let next = settled.log_id().map_or(0, |at| id_after(at.index));
        // True for any id that a member has ever had. If such an id is not in the membership, the
        // member was removed.
        let was_assigned =
            |node: u64| (1..=founders).contains(&node) || (id_after(0)..next).contains(&node);
        let asked = describe(&change);
        let change = match plan(settled.membership(), change, was_assigned)? {
            Plan::Done => return Ok(Response::ChangeMembers),
            Plan::Forget(node) => ChangeMembers::RemoveNodes([node].into()),
            Plan::Vote { voters, new } => {
                if let Some(new) = new {
                    solo::check_none(local, settled.membership()).await?;
                    check_caught_up(local, new)?;
                }
                check_quorum(local, &voters).await?;
                if voters.len() % 2 == 0 {
                    tracing::warn!(
                        voters = voters.len(),
                        "an even number of voters tolerates no more failures than one voter less"
                    );
                }
                ChangeMembers::ReplaceAllVoters(voters)
            }
        };
        tracing::info!("the leader {asked}, on request");
        propose(local, change, &settled).await?;
        Ok(Response::ChangeMembers)
    })
}

fn describe(change: &MembershipChange) -> String {
    match change {
        MembershipChange::Promote(node) => format!("promotes member {node}"),
        MembershipChange::Remove(node) => format!("removes member {node}"),
        MembershipChange::Replace { old, .. } => format!("replaces member {old}"),
    }
}

/// Replaces the voters of `members`, and keeps former voters as learners. Call this only on the leader, and only with
/// new voters that have caught up.
pub(crate) fn set_voters<'a>(
    local: &'a LocalMember,
    voters: BTreeSet<u64>,
    members: &'a StoredMembership,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        check_quorum(local, &voters).await?;
        propose_retaining(local, ChangeMembers::ReplaceAllVoters(voters), true, members).await
    })
}

/// Decides which steps a change needs with the current membership. `was_assigned` tells whether an id was ever
/// assigned.
fn plan(
    members: &Membership,
    change: MembershipChange,
    was_assigned: impl Fn(u64) -> bool,
) -> Result<Plan, Error> {
    let mut voters: BTreeSet<u64> = members.voter_ids().collect();
    let unknown = |node: u64| Err(Reason::MemberNotFound { node: node.into() }.into());
    let is_member = |node: u64| members.get_node(&node).is_some();
    match change {
        MembershipChange::Promote(node) => match node.get() {
            node if voters.contains(&node) => Ok(Plan::Done),
            node if is_member(node) => {
                voters.insert(node);
                Ok(Plan::Vote { voters, new: Some(node) })
            }
            node => unknown(node),
        },
        MembershipChange::Remove(node) => match node.get() {
            node if voters.remove(&node) => Ok(Plan::Vote { voters, new: None }),
            node if is_member(node) => Ok(Plan::Forget(node)),
            node if was_assigned(node) => Ok(Plan::Done),
            node => unknown(node),
        },
        MembershipChange::Replace { old, new } => {
            let old = old.get();
            let new = new.map(NodeId::get);
            if let Some(new) = new.filter(|new| !is_member(*new)) {
                return unknown(new);
            }
            if !is_member(old) {
                // A retry succeeds only if it names the new member. Otherwise `old` may merely have been removed.
                let is_done = was_assigned(old) && new.is_some_and(|new| voters.contains(&new));
                return if is_done { Ok(Plan::Done) } else { unknown(old) };
            }
            let new = new.map_or_else(|| only_learner(members), Ok)?;
            if old == new || !voters.remove(&old) {
                let detail =
                    format!("member {new} cannot replace member {old}, which is not another voter");
                return Err(Reason::BadMembers { detail }.into());
            }
            let new = voters.insert(new).then_some(new);
            Ok(Plan::Vote { voters, new })
        }
    }
}

/// Returns the id of the group's only learner, or fails. Used if a replacement does not name the new member.
fn only_learner(members: &Membership) -> Result<u64, Error> {
    let learners: Vec<u64> = members.non_write_voter_ids().collect();
    let detail = match learners[..] {
        [learner] => return Ok(learner),
        [] => "there is no learner to take its place: a node has to join first".to_owned(),
        _ => format!("several learners could take its place: name one of {learners:?}"),
    };
    Err(Reason::BadMembers { detail }.into())
}

/// How many entries a member lacks, and how long ago it has last answered, as far as the leader `own` knows.
pub(crate) fn lag(own: u64, metrics: &RaftProgress, node: u64) -> (Option<u64>, Option<Duration>) {
    if node == own {
        return (Some(0), Some(Duration::ZERO));
    }
    let heard = metrics.heartbeat.as_ref().and_then(|heard| heard.get(&node)?.as_ref());
    let silent_for = heard.map(|at| at.elapsed());
    let next = metrics.last_log_index.map_or(0, |last| last + 1);
    let matched = metrics.replication.as_ref().and_then(|matched| matched.get(&node).copied());
    let has = matched.map(|matched| matched.map_or(0, |id| id.index + 1));
    (has.filter(|_| silent_for.is_some()).map(|has| next.saturating_sub(has)), silent_for)
}

pub(crate) fn is_alive(local: &LocalMember, silent_for: Option<Duration>) -> bool {
    silent_for.is_some_and(|silent| silent < local.timing.patience())
}

/// Whether a member is receiving log entries, and lags behind by at most [`LAG_MAX`]. False, however small the lag, if
/// the member needs a snapshot: if it has no entries, or if its log ends before the leader's log begins.
pub(crate) fn follows(own: u64, metrics: &RaftProgress, node: u64) -> bool {
    if node == own {
        return true;
    }
    let matched = metrics.replication.as_ref().and_then(|matched| *matched.get(&node)?);
    let purged = metrics.purged.map(|id| id.index);
    let gets_entries = matched.is_some_and(|matched| Some(matched.index) >= purged);
    gets_entries && lag(own, metrics, node).0.is_some_and(|behind| behind <= LAG_MAX)
}

/// Refuses to promote a member that has not caught up.
fn check_caught_up(local: &LocalMember, node: u64) -> Result<(), Error> {
    let (own, metrics) = (local.identity.node, metrics(&local.raft));
    let (behind, silent_for) = lag(own, &metrics, node);
    let behind = behind.filter(|_| is_alive(local, silent_for));
    if behind.is_some() && follows(own, &metrics, node) {
        return Ok(());
    }
    Err(Reason::NotCaughtUp { node: node.into(), behind }.into())
}

/// Refuses the new `voters` unless a majority of them has caught up with the log and answers within
/// [`Timing::patience`]. Answers from before this check do not count, because the member may have stopped since. If the
/// new majority depended on that member, the group would wait for it for ever.
async fn check_quorum(local: &LocalMember, voters: &BTreeSet<u64>) -> Result<(), Error> {
    let (own, started) = (local.identity.node, Instant::now());
    loop {
        let (metrics, so_far) = (metrics(&local.raft), started.elapsed());
        let has_answered = |node: &&u64| {
            let silent_for = lag(own, &metrics, **node).1;
            let has = silent_for.is_some_and(|silent| silent < so_far);
            **node == own || (has && follows(own, &metrics, **node))
        };
        let alive = voters.iter().filter(has_answered).count();
        if alive * 2 > voters.len() {
            return Ok(());
        }
        if voters.is_empty() || so_far > local.timing.patience() {
            let detail = match voters.len() {
                0 => "the last voter of a group cannot be removed".to_owned(),
                all => format!(
                    "of the {all} members that would vote after the change {alive} answer and have most of the log, \
                     which is no majority"
                ),
            };
            return Err(Reason::QuorumAtRisk { detail }.into());
        }
        // Send a heartbeat now instead of waiting for the next one. Ignore an error: the proposal would fail too.
        let _ = calls::trigger(&local.raft, Trigger::Heartbeat).await;
        sleep(QUORUM_POLL.min(local.timing.heartbeat / 4).max(so_far / 4)).await;
    }
}

/// Removes a learner, unless the membership has changed since `settled`.
pub(crate) fn remove_learner<'a>(
    local: &'a LocalMember,
    node: u64,
    settled: &'a StoredMembership,
) -> BoxFuture<'a, Result<(), Error>> {
    propose(local, ChangeMembers::RemoveNodes([node].into()), settled)
}

/// Proposes a change of `members`, and waits until it is committed. A removed voter does not remain as a learner.
pub(crate) fn propose<'a>(
    local: &'a LocalMember,
    change: ChangeMembers<u64, Peer>,
    members: &'a StoredMembership,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move { propose_retaining(local, change, false, members).await })
}

fn propose_retaining<'a>(
    local: &'a LocalMember,
    change: ChangeMembers<u64, Peer>,
    retains_voters: bool,
    members: &'a StoredMembership,
) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let after =
            |last_membership_log_id| Precondition::LastMembershipLogId { last_membership_log_id };
        let explain = |error| match error {
            RaftError::APIError(error) => refused(local, &error),
            RaftError::Fatal(_) => local.stopped().unknown_outcome(),
        };
        let mut last = *members.log_id();
        if let Some(joint) = required_joint(members.membership(), &change) {
            let appended = calls::append_membership_if(&local.raft, joint, after(last));
            last = Some(appended.await.map_err(explain)?.log_id);
        }
        let changed = calls::change_membership_if(&local.raft, change, retains_voters, after(last));
        changed.await.map(drop).map_err(explain)
    })
}

/// The joint membership with which a change of the voters begins.
///
/// openraft skips that step if the old and new majorities intersect. One voter of two can then
/// miss a committed write. But a refounding and an anchor rely on half of the voters to have all.
fn required_joint(members: &Membership, change: &ChangeMembers<u64, Peer>) -> Option<Membership> {
    let ChangeMembers::ReplaceAllVoters(new) = change else { return None };
    let [old] = &members.get_joint_config()[..] else { return None };
    if mutant(Mutant::JointStepIsSkipped) {
        return None;
    }
    if old == new {
        return None;
    }
    let nodes: BTreeMap<_, _> = members.nodes().map(|(id, peer)| (*id, peer.clone())).gather();
    // If the new voters are invalid, openraft refuses the change itself.
    Membership::new(vec![old.clone(), new.clone()], nodes).ok()
}

/// Turns openraft's error for a membership change into the client's error. The outcome is unknown, because the first of
/// the change's two steps, the joint membership, may have been committed.
fn refused(local: &LocalMember, error: &ClientWriteError<Types>) -> Error {
    let reason = match error {
        ClientWriteError::ForwardToLeader(forward) => {
            return local.leader.not_leader(forward).unknown_outcome();
        }
        ClientWriteError::LogEntryDiscarded(_) => Reason::LeaderChanged,
        ClientWriteError::PreconditionFailed(_) => Reason::MembersAreChanging,
        ClientWriteError::ChangeMembershipError(error) => match error {
            ChangeMembershipError::InProgress(_)
            | ChangeMembershipError::UncommittedLeaderLog(_) => Reason::MembersAreChanging,
            ChangeMembershipError::LearnerNotFound(learner) => {
                Reason::MemberNotFound { node: learner.node_id.into() }
            }
            other => return Error::from(Fault::assertion(other.to_string())),
        },
    };
    Error::from(reason).unknown_outcome()
}

// ------------------------------------------------------------------------------------------------- listing the members

/// Lists the members, each with its role, its lag and the time since its last answer. Call this only on the leader.
pub(crate) fn list(local: &LocalMember) -> BoxFuture<'_, Result<Response, Error>> {
    Box::pin(async move {
        confirm(local).await?;
        let metrics = metrics(&local.raft);
        let members = metrics.membership_config.membership();
        let voters: BTreeSet<u64> = members.voter_ids().collect();
        let member = |(node, peer): (&u64, &Peer)| {
            let (behind, silent_for) = lag(local.identity.node, &metrics, *node);
            Member {
                id: NodeId::from(*node),
                address: peer.address.clone(),
                is_voter: voters.contains(node),
                is_leader: *node == local.identity.node,
                behind,
                silent_for,
            }
        };
        Ok(Response::Members(members.nodes().map(member).collect()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::LogPosition;
    use crate::raft::format::log_id;
    use openraft::metrics::SerdeInstant;
    use tokio::time::timeout;

    impl LocalMember {
        fn is_joint(members: &StoredMembership) -> bool {
            members.membership().get_joint_config().len() > 1
        }

        /// Begins a change of the voters, and drops its future before the joint membership (step 1 of 2) is committed.
        pub(crate) async fn begin_change_for_test(&self, voters: [u64; 3]) {
            let mut change = std::pin::pin!(self.raft.change_membership(voters, false));
            while !Self::is_joint(&metrics(&self.raft).membership_config) {
                let ended = timeout(Duration::from_millis(10), change.as_mut()).await;
                assert!(ended.is_err(), "the group has agreed");
            }
        }

        /// Waits until the joint membership, the first step of a change of the voters, is committed.
        pub(crate) async fn has_begun_change_for_test(&self) {
            while !Self::is_joint(&metrics(&self.raft).committed_membership_config) {
                sleep(Duration::from_millis(10)).await;
            }
        }
    }

    /// A membership with the voters 1 to 3 and these learners.
    fn members(learners: &[u64]) -> Membership {
        let peer = |id: u64| Peer { address: format!("{id}:1"), incarnation: id };
        let nodes: BTreeMap<u64, Peer> =
            [1, 2, 3].iter().chain(learners).map(|id| (*id, peer(*id))).collect();
        Membership::new(vec![[1, 2, 3].into()], nodes).unwrap()
    }

    fn planned(members: &Membership, change: MembershipChange) -> Result<Plan, Reason> {
        let was_assigned = |node: u64| (1..=4).contains(&node) || (1024..1050).contains(&node);
        plan(members, change, was_assigned).map_err(|error| error.reason().clone())
    }

    fn vote(voters: &[u64], new: Option<u64>) -> Result<Plan, Reason> {
        Ok(Plan::Vote { voters: voters.iter().copied().collect(), new })
    }

    #[test]
    fn a_replacement_removes_the_old_voter_and_adds_the_new_one_at_once() {
        let replace = |old: u64, new: Option<u64>| MembershipChange::Replace {
            old: old.into(),
            new: new.map(Into::into),
        };
        let one = members(&[1030]);
        assert_eq!(planned(&one, replace(2, Some(1030))), vote(&[1, 3, 1030], Some(1030)));
        assert_eq!(planned(&one, replace(2, None)), vote(&[1, 3, 1030], Some(1030)));
        assert_eq!(planned(&one, replace(2, Some(3))), vote(&[1, 3], None));
        let two = members(&[1030, 1040]);
        assert!(matches!(planned(&two, replace(2, None)), Err(Reason::BadMembers { .. })));
        assert!(matches!(planned(&members(&[]), replace(2, None)), Err(Reason::BadMembers { .. })));
        assert!(matches!(planned(&one, replace(1030, Some(1030))), Err(Reason::BadMembers { .. })));
        let unknown = |node: u64| Err(Reason::MemberNotFound { node: node.into() });
        assert_eq!(planned(&one, replace(99, None)), unknown(99));
        assert_eq!(planned(&one, replace(2, Some(1041))), unknown(1041));
        // A repeated request: 4 was removed, and 3 is a voter.
        assert_eq!(planned(&one, replace(4, Some(3))), Ok(Plan::Done));
        assert_eq!(
            planned(&one, replace(4, None)),
            unknown(4),
            "this cannot be told from a plain removal"
        );
        assert_eq!(planned(&one, replace(4, Some(1030))), unknown(4));
    }

    #[test]
    fn repeating_a_promotion_or_removal_succeeds_but_an_unknown_member_id_fails() {
        let one = members(&[1030]);
        let promote = |node: u64| planned(&one, MembershipChange::Promote(node.into()));
        let remove = |node: u64| planned(&one, MembershipChange::Remove(node.into()));
        assert_eq!(promote(1030), vote(&[1, 2, 3, 1030], Some(1030)));
        assert_eq!(promote(3), Ok(Plan::Done));
        assert_eq!(promote(1031), Err(Reason::MemberNotFound { node: 1031.into() }));
        assert_eq!(remove(3), vote(&[1, 2], None));
        assert_eq!(remove(1030), Ok(Plan::Forget(1030)));
        assert_eq!(remove(1031), Ok(Plan::Done));
        assert_eq!(remove(99), Err(Reason::MemberNotFound { node: 99.into() }));
        assert_eq!(remove(2000), Err(Reason::MemberNotFound { node: 2000.into() }));
    }

    /// Calls `follows` for a member that has the entries up to `matched`. The leader's log ends before the index
    /// `length`, and is purged up to `purged`.
    fn follows_with(matched: Option<u64>, purged: Option<u64>, length: u64) -> bool {
        let id = |index| log_id(LogPosition { term: 1, node: 1, index });
        let mut metrics = RaftMetrics::new_initial(1);
        metrics.last_log_index = length.checked_sub(1);
        metrics.purged = purged.map(id);
        metrics.replication = Some(BTreeMap::from([(1030, matched.map(id))]));
        let now = SerdeInstant::new(openraft::alias::InstantOf::<Types>::now());
        metrics.heartbeat = Some(BTreeMap::from([(1030, Some(now))]));
        follows(1, &metrics, 1030)
    }

    /// A member without entries can seem to have caught up: it answers heartbeats, and its lag is small if the leader's
    /// log is short. But it may still be waiting for a snapshot.
    #[test]
    fn a_member_without_log_entries_has_not_caught_up() {
        assert!(!follows_with(None, None, 1));
        assert!(!follows_with(None, None, 10));
        assert!(!follows_with(None, Some(5), 10));
        assert!(!follows_with(Some(4), Some(5), 10), "its log ends before the leader's begins");
        assert!(follows_with(Some(5), Some(5), 10));
        assert!(follows_with(Some(0), None, 10));
    }

    #[test]
    fn a_member_that_lags_too_far_behind_has_not_caught_up() {
        assert!(follows_with(Some(9), None, 10 + LAG_MAX));
        assert!(!follows_with(Some(9), None, 11 + LAG_MAX));
        let metrics = RaftMetrics::new_initial(1);
        assert!(follows(1, &metrics, 1), "the leader itself");
        assert!(!follows(1, &metrics, 1030), "it has never answered");
    }

    #[test]
    fn a_repeated_join_request_returns_the_same_id() {
        let one = members(&[1030]);
        let join = |address: &str, incarnation: u64| Join {
            address: address.to_owned(),
            incarnation,
            name: String::new(),
            heartbeat: Duration::from_millis(200),
        };
        assert_eq!(known(&one, &join("1030:1", 1030)).unwrap(), Some(1030));
        assert_eq!(known(&one, &join("1030:1", 7)).unwrap(), None, "the directory was wiped");
        let copied = known(&one, &join("other:1", 1030)).unwrap_err();
        assert!(matches!(copied.reason(), Reason::BadMembers { .. }));
    }
}
