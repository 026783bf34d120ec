//! The status and the health of a member, computed from the member's components each time a caller asks.

use super::MemberContext;
use crate::member::local_member::LONG_HEARTBEATS;
use crate::types::{Alarm, Health, NodeId, Problem, Revision, Role, Status};
use openraft::async_runtime::WatchReceiver;

impl MemberContext {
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
        // Hide alarms about removed members. The periodic monitor task clears them only at its next run.
        let is_current = |alarm: &Alarm| match alarm {
            Alarm::Unreachable { member }
            | Alarm::Diverged { member }
            | Alarm::WrongClock { member } => membership.get_node(&member.get()).is_some(),
            _ => true,
        };
        let profiles = self.observation.profiles.of(&membership);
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
            quota: self.space.quota.0,
            is_short_of_room: self.space.is_short_of_room(),
            members: members.collect(),
            states_differ_at: self.comparison.states_differ_at(),
            format_level: self.level.current().get(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            role: Some(role),
            voters: membership.voter_ids().map(NodeId::from).collect(),
            quorum: u32::try_from(new_voters / 2 + 1).unwrap_or(u32::MAX),
            last_index: last_index.max(progress.applied),
            committed_index,
            compact_revision: compacted.unwrap_or(Revision::from(0)),
            requests: self.observation.vitals.requests(),
            alarms: self.observation.events.alarms().into_iter().filter(is_current).collect(),
            health: Some(self.health()),
            profiles: profiles.into_iter().filter(|it| !it.is_empty()).collect(),
        }
    }

    /// The id and the term of the leader, as this member reports them. `None` after this member has failed, because it
    /// then receives no more messages. Also `None` if the leader counts as lost: it fell silent, and has stayed
    /// [in doubt](crate::member::observation::vitals::Vitals::doubt) because no quorum has confirmed it since.
    pub(crate) fn known_leader(&self) -> Option<(u64, u64)> {
        let (leadership, vitals) = (self.leader.current(), &self.observation.vitals);
        let is_lost = vitals.is_leader_lost(leadership.term, self.leader.changed_at(), self.timing);
        let leader = leadership.leader.filter(|_| !is_lost && self.failed.borrow().is_none());
        leader.map(|leader| (leader, leadership.term))
    }

    /// The highest log index that this member knows to be committed. Its own log may end before that index.
    fn committed_index(&self) -> Option<u64> {
        let own = self.raft.metrics().borrow_watched().local_committed.map(|id| id.index);
        own.max(self.observation.vitals.committed())
    }

    /// Whether this member can serve requests. Returns at once, even while the disk or the member's runtime hangs: this
    /// function makes no system call except to read the clock, and its locks are never held during I/O.
    pub(crate) fn health(&self) -> Health {
        let (term, timing) = (self.known_leader().map(|(_, term)| term), self.timing);
        let vitals = &self.observation.vitals;
        let position = self.state.version().ok().and_then(|version| version.applied());
        let (has_leader, applied) = (term.is_some(), position.map(|position| position.index));
        // A new leader knows the commit index only after it has committed an entry of its own term. Until this member
        // has applied such an entry, `committed` below may be too low.
        let knows_committed = position.map(|position| position.term) >= term;
        let committed = self.committed_index().max(applied).unwrap_or(0);
        let entries = applied.map_or(committed.saturating_add(1), |index| committed - index);
        let (failure, blocked) = (self.failure(), vitals.unmonitored_for());
        let is_alive = failure.is_none() && blocked < timing.heartbeat * LONG_HEARTBEATS;
        let mut problems = Vec::new();
        if let Some(error) = failure {
            problems.push(Problem::Failed { cause: error.to_string() });
        } else if !has_leader {
            problems.push(Problem::NoLeader);
        } else if !vitals.is_current(applied, knows_committed.then_some(committed), timing) {
            // Report `ReceivingSnapshot` only if the member is also behind. `is_receiving` alone is not enough, because
            // it stays true for minutes after the sender has abandoned a transfer.
            problems.push(match self.state.is_receiving() {
                true => Problem::ReceivingSnapshot,
                false => Problem::Behind { entries },
            });
        }
        if let Some(deployment) = &self.deployment {
            deployment.add_problems(self.identity.group, has_leader, &mut problems);
        }
        problems.extend(self.disk_stall().map(|lasted| Problem::DiskStalled { lasted }));
        if blocked > timing.patience() {
            problems.push(Problem::Blocked { lasted: blocked });
        }
        let behind = has_leader.then_some(entries);
        Health { is_alive, is_ready: problems.is_empty(), has_leader, behind, problems }
    }
}
