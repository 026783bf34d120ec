//! The context of a running member: what its tasks and its request handlers share.

use super::client_exits::ClientExits;
use super::config::{Quota, Timing};
use super::connection_log::ConnectionLog;
use super::forwarding::Admission;
use super::group_level::GroupLevel;
use super::leadership::LeaderTracker;
use super::network::Refusals;
use super::process_exits::ProcessExits;
use super::read_index::ReadIndexQueue;
use super::runtime::Panic;
use super::state_machine::Raft;
use crate::error::{Error, Reason};
use crate::raft::bootstrap::BootstrapState;
use crate::raft::bootstrap::identity::Identity;
use crate::raft::log::Health;
use crate::raft::state::hash_checkpoints::Verdict;
use crate::raft::state::rate_limit::RateLimiter;
use crate::raft::state::{State, StateProgress};
use crate::raft::{Membership, ended};
use crate::types::{NodeId, Status};
use crate::wire::Security;
use futures::future::{Either, select};
use openraft::async_runtime::WatchReceiver;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};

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
    /// Limits how many long reads (of ranges or of many keys) run at a time for remote clients.
    pub(crate) long_reads: Arc<Semaphore>,
    pub(crate) disk: Health,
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
}

impl MemberContext {
    /// The newest membership that this member knows, committed or not.
    pub(crate) fn membership(&self) -> Membership {
        self.raft.server_metrics().borrow_watched().membership_config.membership().clone()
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
        let members = self.membership();
        let members = members.nodes().map(|(id, peer)| ((*id).into(), peer.address.clone()));
        let (progress, state_hash) = self.state.summary();
        Status {
            id: NodeId::from(self.identity.node),
            group: self.identity.group,
            // A failed member receives no more messages, so it cannot know the current leader.
            leader: leadership.leader.filter(|_| self.failed.borrow().is_none()).map(NodeId::from),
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
        }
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

    /// Whether writes that need space are refused. They are while the *space alarm*, a flag in the replicated state, is
    /// raised. A leader whose quota or disk is exhausted refuses them even before it has raised the alarm.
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
