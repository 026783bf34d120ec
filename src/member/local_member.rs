//! The core of a running member, shared by most of its tasks. It holds openraft, the applied state, the
//! connection to the leader, and the fault that has stopped the member, if any.
//!
//! Only what several features need belongs here. A part that a single feature uses (leases or backups, for example) is
//! passed to that feature's tasks as a separate argument.

use super::bootstrap::BootstrapState;
use super::deployment::Deployment;
use crate::api::auth::Caller;
use crate::api::founding::is_needed;
use crate::api::member_leases::MemberLeases;
use crate::api::{Command, EncodedProposal, Proposal};
use crate::error::{Error, Reason};
use crate::mvcc::StateVersion;
use crate::raft::cadence::Cadence;
use crate::raft::calls;
use crate::raft::config::Timing;
use crate::raft::group_clock::GroupClock;
use crate::raft::group_level::GroupLevel;
use crate::raft::identity::{FOUNDERS_MAX, Identity, is_removed};
use crate::raft::leadership::read_index::ReadIndexQueue;
use crate::raft::leadership::tracker::LeaderTracker;
use crate::raft::log::LogHealth;
use crate::raft::replication::addresses::Addresses;
use crate::raft::replication::network::client;
use crate::raft::replication::spare_connections::SpareConnections;
use crate::raft::runtime::Panic;
use crate::raft::state::state_machine::Raft;
use crate::raft::state::unsaved::Sessions;
use crate::raft::state::{State, StateProgress};
use crate::raft::{Membership, Peer, StoredMembership, ended};
use crate::types::LeaseId;
use crate::wire::{PeerClient, PeerKind, Security};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// A flush of the state to LMDB counts as stalled after this many heartbeats. The limit is high because a large flush
/// can take seconds even on a healthy disk. A member whose tasks have not run for this long counts as dead.
pub(super) const LONG_HEARTBEATS: u32 = 50;

/// This member as a participant in Raft.
#[derive(Debug)]
pub(crate) struct LocalMember {
    pub(crate) identity: Identity,
    /// A random number that identifies this start of the member.
    pub(crate) process: u64,
    pub(crate) bootstrap: BootstrapState,
    pub(crate) addresses: Addresses,
    /// `None` for a fixed member.
    pub(crate) deployment: Option<Arc<dyn Deployment>>,
    pub(crate) timing: Timing,
    pub(crate) cadence: Cadence,
    pub(crate) level: GroupLevel,
    pub(crate) clock: Arc<GroupClock>,
    pub(crate) security: Security,
    pub(crate) raft: Raft,
    pub(crate) disk: LogHealth,
    pub(crate) state: Arc<State>,
    pub(crate) leader: Arc<LeaderTracker>,
    pub(crate) read_index: ReadIndexQueue,
    pub(crate) spares: SpareConnections,
    /// The fault that has stopped this member.
    pub(crate) failed: watch::Receiver<Option<Error>>,
    /// Whether requests have stopped waiting, see [`Self::end_waits`].
    pub(crate) waits_ended: watch::Sender<bool>,
    /// The panic of openraft, if there was one.
    pub(crate) panic: Panic,
}

impl LocalMember {
    /// The newest membership that this member knows, committed or not.
    pub(crate) fn membership(&self) -> Membership {
        self.raft.server_metrics().borrow_watched().membership_config.membership().clone()
    }

    /// The voters of [`Self::membership`]: one set, or two during a change.
    pub(crate) fn voter_sets(&self) -> Vec<Vec<u64>> {
        let members = self.membership();
        members.get_joint_config().iter().map(|set| set.iter().copied().collect()).collect()
    }

    /// The log index of [`Self::membership`].
    pub(crate) fn membership_index(&self) -> Option<u64> {
        self.raft.server_metrics().borrow_watched().membership_config.log_id().map(|id| id.index)
    }

    /// The newest membership that is known to be committed.
    pub(crate) fn committed(&self) -> Arc<StoredMembership> {
        Arc::clone(&self.raft.metrics().borrow_watched().committed_membership_config)
    }

    /// Whether a member was removed, according to the newest committed membership that this member knows.
    pub(crate) fn is_removed(&self, node: u64) -> bool {
        let members = self.committed();
        let was_assigned = node > FOUNDERS_MAX as u64 || self.bootstrap.incarnation(node).is_some();
        let at = members.log_id().as_ref().filter(|_| was_assigned);
        at.is_some_and(|at| is_removed(node, members.membership(), at.index))
    }

    /// Returns a predicate: is a lease the *session* (auto-renewed lease) of a current member or of a remote client?
    pub(crate) fn sessions(&self) -> impl Fn(LeaseId) -> bool + use<> {
        sessions_of(self.identity, &self.membership())
    }

    /// Returns a function that does what [`Self::sessions`] does, and does not keep this member alive.
    pub(crate) fn current_sessions(&self) -> Sessions {
        let identity = self.identity;
        let metrics = self.raft.server_metrics();
        Box::new(move || {
            Box::new(sessions_of(identity, metrics.borrow_watched().membership_config.membership()))
        })
    }

    /// Whether this member may serve clients as the leader. A fixed member always may.
    pub(crate) fn may_serve(&self) -> bool {
        self.deployment.as_ref().is_none_or(|deployment| deployment.may_serve(self.identity.group))
    }

    /// Whether the addresses of this member and of its seeds are discovered, and not configured.
    pub(crate) fn discovers_addresses(&self) -> bool {
        self.deployment.is_some()
    }

    /// Whether the group promotes and replaces its members by itself, without an operator.
    pub(crate) fn manages_members(&self) -> bool {
        self.deployment.is_some()
    }

    /// Whether the process goes on after the end of this member, as a client or as another member.
    pub(crate) fn is_outlived_by_process(&self) -> bool {
        self.deployment.is_some()
    }

    /// Whether this member has asked for its own removal.
    pub(crate) fn is_leaving(&self) -> bool {
        let report = self.deployment.as_ref().and_then(|deployment| deployment.presence().replica);
        report.is_some_and(|report| report.leaving_for.is_some())
    }

    /// A client for Raft messages to another member, with a connection of its own.
    pub(crate) fn peer_client(&self, node: u64, peer: &Peer) -> PeerClient {
        let (own, level) = (self.identity, self.level.clone());
        let endpoint = (own, move || level.endpoint(own));
        let peer = Peer { address: self.addresses.of(peer), ..*peer };
        client(PeerKind::Raft, endpoint, self.timing, self.security.clone(), (node, &peer))
    }

    pub(crate) fn progress(&self) -> StateProgress {
        self.state.progress()
    }

    /// Whether this member has applied an entry of `term` or later, and so all entries of earlier terms.
    pub(crate) fn has_applied_term(&self, term: u64) -> bool {
        self.state
            .version()
            .is_ok_and(|version| version.applied().is_some_and(|at| at.term >= term))
    }

    /// Waits until this member has applied the log up to `index`.
    pub(crate) async fn applied(&self, index: u64) -> Result<(), Error> {
        self.reached(|progress| progress.applied >= Some(index)).await
    }

    /// Fails the requests that wait for a leader or for entries, now and later. Call this when no further entry will
    /// arrive: such requests would delay the shutdown until their deadlines, and their clients could ask another member.
    pub(crate) fn end_waits(&self) {
        self.waits_ended.send_replace(true);
    }

    /// Waits until `has_reached` returns true for this member's applied index and revision, or until the member ends.
    pub(crate) async fn reached(
        &self,
        has_reached: impl Fn(&StateProgress) -> bool + Sync,
    ) -> Result<(), Error> {
        if has_reached(&self.progress()) { Ok(()) } else { self.wait_for(&has_reached).await }
    }

    fn wait_for<'a>(
        &'a self,
        has_reached: &'a (dyn Fn(&StateProgress) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (mut progress, mut failed) = (self.state.progress_changes(), self.failed.clone());
            let mut waits_ended = self.waits_ended.subscribe();
            select_biased! {
                reached = progress.wait_for(has_reached).fuse() => {
                    reached.map(drop).map_err(|_| Reason::Closed.into())
                }
                _ = failed.wait_for(Option::is_some).fuse() => Err(self.stopped()),
                _ = waits_ended.wait_for(|it| *it).fuse() => Err(self.stopped()),
            }
        })
    }

    /// Confirms the leader with a quorum, and waits until all entries that are committed now are applied here.
    pub(crate) fn catch_up(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { self.applied(self.read_index.confirm().await?.index).await })
    }

    /// Like [`Self::catch_up`], but returns `false` if no quorum confirms a leader soon. Fails if there is a quorum, and
    /// this member has not applied the committed entries by the deadline.
    pub(crate) fn catch_up_if_possible(
        &self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            let started = Instant::now();
            let soon =
                (self.timing.heartbeat * 3).min(deadline.saturating_duration_since(started) / 2);
            let Ok(Ok(position)) = timeout(soon, self.read_index.confirm()).await else {
                return Ok(false);
            };
            let applied = timeout_at(deadline, self.applied(position.index)).await;
            applied
                .map_err(|_| Reason::DeadlinePassed { waited: started.elapsed() })?
                .map(|()| true)
        })
    }

    /// The newest version of the state, for a request.
    pub(crate) fn version(&self) -> Result<Arc<StateVersion>, Error> {
        self.state.version().map_err(|fault| self.state.fail(fault))
    }

    /// Proposes a command for a background task of the leader. Errors are ignored, because the task checks again later.
    pub(crate) fn propose(&self, command: Command) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut proposal = EncodedProposal::from(command);
            let names_caller = self.state.version().is_ok_and(|it| it.policy().is_enabled());
            proposal.caller = names_caller.then_some(Caller::Member);
            let proposed = calls::client_write(&self.raft, proposal.into());
            let _ = timeout(self.timing.patience(), proposed).await;
        })
    }

    /// Proposes a command that only the leader may propose. Returns `true` if it has taken effect, and `false` if it has
    /// not or may have.
    pub(crate) fn apply(&self, command: Command) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let proposed = calls::client_write(&self.raft, Proposal::from(command).into());
            let answer = timeout(self.timing.patience(), proposed).await;
            matches!(&answer, Ok(Ok(written)) if matches!(written.data, Some(Ok(_))))
        })
    }

    /// For how long the other voter has been silent. `None` unless this member is one of two voters.
    pub(crate) fn silence_of_other_voter(&self) -> Option<Duration> {
        let members = self.membership();
        let is_in_each_majority = is_needed(self.identity.node, &self.voter_sets());
        if !is_in_each_majority || members.voter_ids().count() < 2 {
            return None;
        }
        Some(match self.leader.current() {
            now if now.is_me => self.leader.unanswered_for(&self.raft),
            now if now.leader.is_some() => self.leader.silent_for(),
            _ => self.leader.silent_for().min(self.leader.changed_at().elapsed()),
        })
    }

    /// If a running write to the disk takes so long that the disk counts as stalled, returns how long it has run.
    pub(crate) fn disk_stall(&self) -> Option<Duration> {
        let long = self.timing.heartbeat * LONG_HEARTBEATS;
        self.log_stall().max(self.state.flushing_for().filter(|time| *time > long))
    }

    /// Like [`Self::disk_stall`], for the log alone.
    pub(crate) fn log_stall(&self) -> Option<Duration> {
        self.disk.writing_for().filter(|time| *time > self.timing.election_max())
    }

    /// The error that has stopped this member. `None` until the error has been reported to the application.
    pub(crate) fn failure(&self) -> Option<Error> {
        self.failed.borrow().clone()
    }

    /// The error to give callers after openraft has ended: this member's fault if it has failed, otherwise `Closed`.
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
}

fn sessions_of(own: Identity, members: &Membership) -> impl Fn(LeaseId) -> bool + use<> {
    let mut all = vec![MemberLeases::of_remote_clients(own.group)];
    all.extend(members.nodes().map(|(node, _)| MemberLeases::new(own.group, *node)));
    // Always include this member's own sessions: right after its start, it may not know the membership yet.
    all.push(MemberLeases::new(own.group, own.node));
    move |lease| all.iter().any(|leases| leases.contains(lease))
}

#[cfg(test)]
mod tests {
    use super::*;

    impl LocalMember {
        /// The log index up to which the log is purged.
        pub(crate) fn purged(&self) -> Option<u64> {
            self.raft.metrics().borrow_watched().purged.map(|id| id.index)
        }
    }
}
