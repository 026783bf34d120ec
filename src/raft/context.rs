//! The context of a running member: what its tasks and its request handlers share.

use super::backup::client_backups::ClientBackups;
use super::bootstrap::BootstrapState;
use super::bootstrap::identity::Identity;
use super::config::{Quota, Timing};
use super::exits::connections::ClientExits;
use super::exits::processes::ProcessExits;
use super::integrity::hash_checkpoints::Verdict;
use super::leadership::tracker::LeaderTracker;
use super::levels::group_level::GroupLevel;
use super::log::LogHealth;
use super::observation::connection_log::ConnectionLog;
use super::observation::event_log::EventLog;
use super::observation::profiles::Profiles;
use super::observation::slow_requests::SlowRequests;
use super::observation::vitals::Vitals;
use super::replication::network::Refusals;
use super::replication::rate_limit::RateLimiter;
use super::requests::forwarding::Admission;
use super::requests::group_commit::GroupCommit;
use super::requests::read_index::ReadIndexQueue;
use super::runtime::Panic;
use super::state::state_machine::Raft;
use super::state::{State, StateProgress};
use super::{Membership, ended};
use crate::api::member_leases::MemberLeases;
use crate::error::{Error, Reason};
use crate::types::{Alarm, Health, LeaseId, NodeId, Problem, Revision, Role, Status};
use crate::wire::Security;
use futures::future::{Either, select};
use openraft::async_runtime::WatchReceiver;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

/// A flush of the tables counts as stalled after this many heartbeats. The limit is high because a large flush can take
/// seconds even on a healthy disk. A member whose tasks have not run for this long counts as dead.
const LONG_HEARTBEATS: u32 = 50;

/// The parts of a running member.
#[derive(Debug)]
pub(crate) struct MemberContext {
    pub(crate) identity: Identity,
    pub(crate) timing: Timing,
    pub(crate) quota: Quota,
    pub(crate) raft: Raft,
    pub(crate) state: Arc<State>,
    pub(crate) read_index: ReadIndexQueue,
    pub(crate) bootstrap: BootstrapState,
    pub(crate) admission: Admission,
    pub(crate) group_commit: GroupCommit,
    /// Limits how many long reads (of ranges or of many keys) run at a time for remote clients.
    pub(crate) long_reads: Arc<Semaphore>,
    pub(crate) disk: LogHealth,
    pub(crate) is_disk_short: AtomicBool,
    pub(crate) leader: Arc<LeaderTracker>,
    pub(crate) refusals: Refusals,
    /// Limits the rate at which snapshots are sent to all other members together.
    pub(crate) rate_limiter: RateLimiter,
    /// The latest result of comparing the state with those of the other members.
    pub(crate) compared: watch::Sender<Verdict>,
    /// The fault that has stopped this member.
    pub(crate) failed: watch::Receiver<Option<Error>>,
    pub(crate) security: Security,
    pub(crate) runtime: Handle,
    pub(crate) connection_log: ConnectionLog,
    pub(crate) level: GroupLevel,
    pub(crate) exits: ProcessExits,
    pub(crate) client_exits: ClientExits,
    /// The panic of openraft, if there was one.
    pub(crate) panic: Panic,
    /// Whether another member has reported a different quota.
    pub(crate) quotas_differ: AtomicBool,
    /// The folder of the log, if it is not in the data folder.
    pub(crate) log_dir: Option<PathBuf>,
    pub(crate) vitals: Vitals,
    pub(crate) events: EventLog,
    pub(crate) slow_requests: SlowRequests,
    pub(crate) client_backups: ClientBackups,
    pub(crate) profiles: Profiles,
}

impl MemberContext {
    /// The newest membership that this member knows, committed or not.
    pub(crate) fn membership(&self) -> Membership {
        self.raft.server_metrics().borrow_watched().membership_config.membership().clone()
    }

    /// Returns a function that tells whether a lease is a session, of a current member or of a remote client.
    pub(crate) fn sessions(&self) -> impl Fn(LeaseId) -> bool + use<> {
        let group = self.identity.group;
        let mut all = vec![MemberLeases::of_remote_clients(group)];
        all.extend(self.membership().nodes().map(|(node, _)| MemberLeases::new(group, *node)));
        // A member that has just started may not know the membership yet.
        all.push(MemberLeases::new(group, self.identity.node));
        move |lease| all.iter().any(|leases| leases.contains(lease))
    }

    pub(crate) fn progress(&self) -> StateProgress {
        self.state.progress()
    }

    /// The log index up to which the log is purged.
    #[cfg(test)]
    pub(crate) fn purged(&self) -> Option<u64> {
        self.raft.metrics().borrow_watched().purged.map(|id| id.index)
    }

    /// What this member knows about itself and its group.
    pub(crate) fn status(&self) -> Status {
        let leadership = self.leader.current();
        let membership = self.membership();
        let members = membership.nodes().map(|(id, peer)| ((*id).into(), peer.address.clone()));
        let (progress, state_hash) = self.state.summary();
        let (own, leader) = (self.identity.node, self.known_leader().map(|(leader, _)| leader));
        let role = match leader {
            Some(leader) if leader == own => Role::Leader,
            _ if !membership.voter_ids().any(|voter| voter == own) => Role::Learner,
            Some(_) => Role::Follower,
            None => Role::Candidate,
        };
        let new_voters = membership.get_joint_config().last().map_or(0, |voters| voters.len());
        let compacted = self.state.version().map(|version| version.compact_revision());
        // Read the indexes in this order, so that `applied_index <= committed_index` holds in the status.
        let committed_index = self.committed_index().max(progress.applied);
        let last_index = self.raft.metrics().borrow_watched().last_log_index;
        // The monitor task clears an alarm about a removed member only at its next heartbeat.
        let is_current = |alarm: &Alarm| match alarm {
            Alarm::Unreachable { member } | Alarm::Diverged { member } => {
                membership.get_node(&member.get()).is_some()
            }
            _ => true,
        };
        Status {
            id: NodeId::from(own),
            group: self.identity.group,
            leader: leader.map(NodeId::from),
            term: leadership.term,
            revision: progress.revision,
            applied_index: progress.applied,
            state_hash,
            bytes_in_use: self.state.used(),
            bytes_on_disk: self.state.store().and_then(|store| store.bytes()).unwrap_or(0),
            quota: self.quota.0,
            is_short_of_room: self.is_short_of_room(),
            members: members.collect(),
            states_differ_at: self.states_differ_at(),
            format_level: self.level.current().get(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: Some(role),
            voters: membership.voter_ids().map(NodeId::from).collect(),
            quorum: u32::try_from(new_voters / 2 + 1).unwrap_or(u32::MAX),
            last_index: last_index.max(progress.applied),
            committed_index,
            compact_revision: compacted.unwrap_or(Revision::from(0)),
            requests: self.vitals.requests(),
            alarms: self.events.alarms().into_iter().filter(is_current).collect(),
            health: Some(self.health()),
            profiles: self
                .profiles
                .of(&membership)
                .into_iter()
                .filter(|it| !it.is_empty())
                .collect(),
        }
    }

    /// The id and the term of the leader, as this member reports them. `None` after this member has failed, because it
    /// then receives no more messages. Also `None` if the leader is [in doubt](Vitals::doubt) and counts as lost.
    pub(crate) fn known_leader(&self) -> Option<(u64, u64)> {
        let leadership = self.leader.current();
        let is_lost =
            self.vitals.is_leader_lost(leadership.term, self.leader.changed_at(), self.timing);
        let leader = leadership.leader.filter(|_| !is_lost && self.failed.borrow().is_none());
        leader.map(|leader| (leader, leadership.term))
    }

    /// The error that has stopped this member, once it was published to the application.
    pub(crate) fn failure(&self) -> Option<Error> {
        self.failed.borrow().clone()
    }

    /// The highest log index that this member knows to be committed. Its own log may end before that index.
    fn committed_index(&self) -> Option<u64> {
        let own = self.raft.metrics().borrow_watched().local_committed.map(|id| id.index);
        own.max(self.vitals.committed())
    }

    /// If a running write to the disk takes so long that the disk counts as stalled, returns how long it has run.
    pub(crate) fn disk_stall(&self) -> Option<Duration> {
        let log = self.disk.writing_for().filter(|time| *time > self.timing.election_max());
        let long = self.timing.heartbeat * LONG_HEARTBEATS;
        log.max(self.state.flushing_for().filter(|time| *time > long))
    }

    /// Whether this member can serve requests. Returns at once, even while the disk or the member's runtime hangs: this
    /// function makes no system call except to read the clock, and its locks are never held during I/O.
    pub(crate) fn health(&self) -> Health {
        let (term, timing) = (self.known_leader().map(|(_, term)| term), self.timing);
        let position = self.state.version().ok().and_then(|version| version.applied());
        let (has_leader, applied) = (term.is_some(), position.map(|position| position.index));
        // A new leader knows the commit index only after it has committed an entry of its own term. Until this member
        // has applied such an entry, the index below may be too low.
        let knows_committed = position.map(|position| position.term) >= term;
        let committed = self.committed_index().max(applied).unwrap_or(0);
        let entries = applied.map_or(committed.saturating_add(1), |index| committed - index);
        let (failure, blocked) = (self.failure(), self.vitals.unmonitored_for());
        let is_alive = failure.is_none() && blocked < timing.heartbeat * LONG_HEARTBEATS;
        let mut problems = Vec::new();
        if let Some(error) = failure {
            problems.push(Problem::Failed { cause: error.to_string() });
        } else if !has_leader {
            problems.push(Problem::NoLeader);
        } else if !self.vitals.is_current(applied, knows_committed.then_some(committed), timing) {
            // Report `ReceivingSnapshot` only here, where the member is behind. `is_receiving` alone is not enough,
            // because it stays true for minutes after the sender has abandoned a transfer.
            problems.push(match self.state.is_receiving() {
                true => Problem::ReceivingSnapshot,
                false => Problem::Behind { entries },
            });
        }
        problems.extend(self.disk_stall().map(|lasted| Problem::DiskStalled { lasted }));
        if blocked > timing.patience() {
            problems.push(Problem::Blocked { lasted: blocked });
        }
        let behind = has_leader.then_some(entries);
        Health { is_alive, is_ready: problems.is_empty(), has_leader, behind, problems }
    }

    /// The log index at which the members have different states and no majority has the same one.
    pub(crate) fn states_differ_at(&self) -> Option<u64> {
        match *self.compared.borrow() {
            Verdict::Undecided { index } => Some(index),
            Verdict::Unknown
            | Verdict::Equal
            | Verdict::Others { .. }
            | Verdict::OwnFault { .. } => None,
        }
    }

    /// Whether this member refuses writes that need space. Every member does so while the *space alarm*, a flag in the
    /// replicated state, is raised. A leader whose quota or disk is exhausted refuses them even before it has raised
    /// the alarm.
    pub(crate) fn is_short_of_room(&self) -> bool {
        let Ok(version) = self.state.version() else { return false };
        // Only the space of the leader counts. Otherwise a follower without space could go on refusing writes that the
        // leader would accept.
        let used = self.state.used() + version.bytes_ahead();
        let is_full = || self.quota.is_short(used, false) || self.is_disk_short();
        version.is_short_of_room() || (self.leader.current().is_me && is_full())
    }

    /// Whether this member's disk was nearly full at the latest check.
    pub(crate) fn is_disk_short(&self) -> bool {
        self.is_disk_short.load(Ordering::Relaxed)
    }

    pub(crate) fn set_disk_short(&self, is_short: bool) {
        self.is_disk_short.store(is_short, Ordering::Relaxed);
    }

    /// The reason why a majority of the voters refuses this member, for example because it is of another group.
    pub(crate) fn refused(&self) -> Option<Error> {
        self.refusals.by_too_many(&self.membership().voter_ids().collect())
    }

    /// The error for callers after openraft has ended.
    pub(crate) fn stopped(&self) -> Error {
        self.fault().unwrap_or_else(|| Reason::Closed.into())
    }

    /// The fault of this member, if it has failed. Prefers a fault of the state or of the log to openraft's error,
    /// which has fewer details.
    pub(crate) fn fault(&self) -> Option<Error> {
        let fault = self.state.fault().borrow().clone();
        let fault = fault.or_else(|| self.disk.fault().map(Error::from));
        fault.or_else(|| self.end_of_raft())
    }

    /// The reason why openraft has ended, if that was a fault.
    fn end_of_raft(&self) -> Option<Error> {
        let state = self.raft.metrics().borrow_watched().running_state.clone();
        state.err().and_then(|end| ended(&end, &self.panic)).map(Error::from)
    }

    /// Waits until this member has applied the log up to `index`.
    pub(crate) async fn applied(&self, index: u64) -> Result<(), Error> {
        self.reached(|progress| progress.applied >= Some(index)).await
    }

    /// Waits until `has_reached` accepts the progress of this member, or until the member fails.
    pub(crate) async fn reached(
        &self,
        mut has_reached: impl FnMut(&StateProgress) -> bool,
    ) -> Result<(), Error> {
        if has_reached(&self.progress()) {
            return Ok(());
        }
        let (mut progress, mut failed) = (self.state.progress_changes(), self.failed.clone());
        let (reached, failed) =
            (pin!(progress.wait_for(has_reached)), pin!(failed.wait_for(Option::is_some)));
        match select(reached, failed).await {
            Either::Left((reached, _)) => reached.map(drop).map_err(|_| Reason::Closed.into()),
            Either::Right(_) => Err(self.stopped()),
        }
    }
}
