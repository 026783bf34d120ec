//! The monitor task: once per heartbeat it inspects this member and reports what has changed. A change of the leader is
//! reported at once.
//!
//! ```text
//! leader, members ───────────────────┬─▶ events ─▶ Node::events, Client::recent_events
//! quota, disk, hashes, connections ──┴─▶ alarms ─▶ Status::alarms
//! health ──────────────────────────────▶ watches: whether their clients may be stale
//! status ──────────────────────────────▶ gauges
//! ```
//!
//! The task never waits for a disk write or for another member, so it keeps reporting if either hangs. It compares each
//! inspection with the previous one, and so misses a change that is undone in between.

use super::context::MemberContext;
use super::elections::hand_over::StallGuard;
use super::local_member::LocalMember;
use super::membership::solo::is_still_solo;
use super::space::log_limits::DiskSpeed;
use crate::logging::LoggedCondition;
use crate::raft::log::LogStore;
use crate::raft::state::hash_checkpoints::Verdict;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::names::{Count, Gauged, Labelled};
use crate::types::{Alarm, GroupEvent, Health, LeaderLoss, Problem, Role};
use crate::util::erased::Tasks;
use crate::util::vec_map::{VecMap, VecSet};
use crate::wire::Traffic;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::timeout_at;

/// An alarm is raised when the state's size reaches one of these percentages of the quota. The alarm is cleared only
/// when the size falls `QUOTA_MARGIN` percentage points below that threshold, so that it does not flap.
const QUOTA_MARKS: [u8; 2] = [80, 90];
const QUOTA_MARGIN: u8 = 2;
/// A new group switches authentication on within this time. `AuthIsOff` is raised only later.
const PROTECTING_TIME: Duration = Duration::from_secs(5);

/// The state of the monitor task: what it has reported so far.
pub(crate) struct Monitor {
    context: Arc<MemberContext>,
    log: LogStore,
    traffic: Traffic,
    /// The member id and the term of the last reported leader.
    leader: Option<(u64, u64)>,
    /// The last term for which the metric `LeaderChanges` was incremented.
    counted_term: u64,
    /// For each member, whether it is a voter, and its address. Empty until this member has learned a membership.
    members: VecMap<u64, (bool, String)>,
    has_failed: bool,
    was_ready: bool,
    was_behind: bool,
    /// The pending read-index request, if any. It checks whether a leader that fell silent still has a quorum.
    confirmation: Tasks,
    disk_speed: DiskSpeed,
    nearly_full: LoggedCondition,
}

impl Monitor {
    pub(crate) fn new(context: Arc<MemberContext>, log: LogStore, traffic: Traffic) -> Self {
        Self {
            context,
            log,
            traffic,
            leader: None,
            counted_term: 0,
            members: VecMap::new(),
            has_failed: false,
            was_ready: false,
            was_behind: false,
            confirmation: Tasks::default(),
            disk_speed: DiskSpeed::new(),
            nearly_full: LoggedCondition::new(Duration::ZERO),
        }
    }

    pub(crate) fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut leadership = self.context.leader.changes();
            let mut stall_guard = StallGuard::default();
            loop {
                self.look();
                stall_guard.check(&self.context).await;
                let next = self.context.cadence.next_at(self.context.timing.heartbeat);
                while let Ok(Ok(())) = timeout_at(next, leadership.changed()).await {
                    self.report_members();
                    self.report_leader();
                }
            }
        })
    }

    fn report(&self, event: GroupEvent) {
        self.context.observation.events.push(event);
    }

    /// A member counts as behind at the second inspection, because each one is for a moment when it starts.
    fn note_behind(&mut self, problems: &[Problem]) {
        let lacks_entries = |problem: &Problem| {
            matches!(problem, Problem::Behind { entries: 1.. } | Problem::ReceivingSnapshot)
        };
        let is_behind = !self.context.leader.current().is_me && problems.iter().any(lacks_entries);
        let has_lasted = std::mem::replace(&mut self.was_behind, is_behind) && is_behind;
        let published = &self.context.observation.vitals.is_behind;
        published.send_if_modified(|before| std::mem::replace(before, has_lasted) != has_lasted);
    }

    fn look(&mut self) {
        self.context.observation.vitals.note_monitored();
        self.check_leader();
        self.report_members();
        self.report_leader();
        self.report_alarms();
        if let Some(error) = self.context.failure().filter(|_| !self.has_failed) {
            self.has_failed = true;
            self.report(GroupEvent::Failed { cause: error.to_string() });
        }
        // While this member is not ready, its watches are *stale*: they may lack committed changes. Mark them as stale
        // only if the member was not ready at the previous inspection either. Otherwise each short election would wake
        // all watching clients twice: to set the mark, and to clear it.
        let Health { is_ready, problems, .. } = self.context.health();
        self.note_behind(&problems);
        let was_ready = std::mem::replace(&mut self.was_ready, is_ready);
        if is_ready == was_ready || is_ready {
            self.context.state.watches.set_stale(!is_ready);
        }
        self.context.observation.revision_times.note(self.context.progress().revision, is_ready);
        self.context.client_backups.drop_idle();
        self.context.observation.slow_requests.log_queued();
        if Metrics::ARE_ON {
            self.set_gauges();
            self.count_watches();
        }
    }

    /// If the leader falls silent, marks it as unconfirmed, and requests read indexes until a quorum confirms it.
    /// Otherwise this member would count as ready when it hears again from a leader that has lost its majority.
    fn check_leader(&mut self) {
        let leadership = self.context.leader.current();
        let Some(leader) = leadership.leader.filter(|_| !leadership.is_me) else { return };
        if self.context.leader.is_silent(leader) {
            self.context.observation.vitals.doubt(leadership.term);
        }
        while self.confirmation.try_join_next().is_some() {}
        if self.confirmation.is_empty()
            && self.context.observation.vitals.doubted_since(leadership.term).is_some()
        {
            let context = Arc::clone(&self.context);
            self.confirmation.spawn(async move {
                if context.read_index.confirm().await.is_ok() {
                    context.observation.vitals.end_doubt(leadership.term);
                }
            });
        }
    }

    fn report_leader(&mut self) {
        let (context, now) = (&self.context, self.context.known_leader());
        let before = std::mem::replace(&mut self.leader, now);
        if before == now {
            return;
        }
        // Report no `LeaderLost` if this member has failed: the leader may still be leading the others.
        if let Some((leader, term)) = before.filter(|_| context.failure().is_none()) {
            let cause = cause_of_loss(context, leader, term);
            self.report(GroupEvent::LeaderLost { leader: leader.into(), cause });
        }
        if let Some((leader, term)) = now {
            self.report(GroupEvent::LeaderFound { leader: leader.into(), term });
            if std::mem::replace(&mut self.counted_term, term) != term {
                context.state.metrics.count(Count::LeaderChanges, 1);
            }
        }
    }

    /// Reports committed changes of the membership. Uncommitted changes are ignored: a later leader could undo them.
    fn report_members(&mut self) {
        let (committed, newest) = (self.context.committed(), self.context.membership());
        // A new group has no committed membership yet, so use the newest membership, which lists the founding members.
        // Otherwise a node that joins within the first heartbeat would be mistaken for a founder, and not be reported.
        let membership =
            if committed.log_id().is_some() { committed.membership() } else { &newest };
        // During joint consensus use the old set of voters, so that a promotion is reported only when it is complete.
        let is_voter = |id: &u64| match &membership.get_joint_config()[..] {
            [old, ..] => old.contains(id),
            [] => false,
        };
        let now = membership.nodes().map(|(id, peer)| (*id, (is_voter(id), peer.address.clone())));
        let before = std::mem::replace(&mut self.members, now.collect());
        // Report nothing while this member catches up after its start: the changes that it replays are old.
        if before.is_empty() || !self.context.observation.vitals.has_caught_up() {
            return;
        }
        for (id, peer) in membership.nodes() {
            let (member, address) = ((*id).into(), || peer.address.clone());
            match before.get(id) {
                None => self.report(GroupEvent::MemberJoined { member, address: address() }),
                Some((_, old)) if *old != peer.address => {
                    self.report(GroupEvent::MemberMoved { member, address: address() });
                }
                Some(_) => {}
            }
            match (before.get(id).is_some_and(|(was_voter, _)| *was_voter), is_voter(id)) {
                (false, true) => self.report(GroupEvent::MemberPromoted { member }),
                (true, false) => self.report(GroupEvent::MemberDemoted { member }),
                _ => {}
            }
        }
        for id in before.keys().filter(|id| !self.members.contains_key(id)) {
            self.context.observation.connection_log.forget(*id);
            self.context.local.level.note(*id, None);
            self.context.refusals.forget(*id);
            self.report(GroupEvent::MemberRemoved { member: (*id).into() });
        }
    }

    fn report_alarms(&mut self) {
        let before = self.context.observation.events.alarms();
        let now = self.alarms(&before);
        let (context, metrics) = (&self.context, &self.context.state.metrics);
        let all: VecSet<Alarm> = before.iter().chain(now.iter()).copied().collect();
        for alarm in all {
            if before.contains(&alarm) == now.contains(&alarm) {
                continue;
            }
            self.report(match now.contains(&alarm) {
                true => GroupEvent::AlarmRaised { alarm },
                false => GroupEvent::AlarmCleared { alarm },
            });
            let raised = now.iter().filter(|other| other.name() == alarm.name()).count();
            metrics.labelled(Labelled::Alarms { name: alarm.name(), raised });
        }
        // Log only these three alarms here. The others are logged by the code that detects their conditions.
        for alarm in now.iter().filter(|alarm| !before.contains(alarm)) {
            if matches!(alarm, Alarm::StillSolo | Alarm::WrongClock { .. }) {
                tracing::warn!(node = context.identity.node, "{alarm}");
            }
        }
        if !now.iter().any(|alarm| matches!(alarm, Alarm::QuotaNearlyUsed { .. })) {
            self.nearly_full.ends();
        } else if self.nearly_full.holds().is_some() {
            let (node, used, quota) =
                (context.identity.node, context.state.used(), context.space.quota.0);
            tracing::warn!(node, used, quota, "most of the quota is used");
        }
    }

    /// The alarms whose conditions hold now. `before` is the result of the previous call.
    fn alarms(&mut self, before: &VecSet<Alarm>) -> VecSet<Alarm> {
        let context = &self.context;
        let has_auth = context.state.version().is_ok_and(|it| it.policy().is_enabled());
        let flags = [
            (Alarm::AuthWithoutTls, has_auth && context.auth.accepts_plain),
            (
                Alarm::AuthIsOff,
                context.present_refusal().is_some()
                    && context.leader.changed_at().elapsed() > PROTECTING_TIME,
            ),
            (Alarm::WeakSecret, context.security.secret_weakness().is_some()),
            (Alarm::StillSolo, is_still_solo(context)),
            (Alarm::WritesDropped, context.dropped_writes.are_kept()),
            (Alarm::NoSpace, context.space.is_short_of_room()),
            (Alarm::QuotasDiffer, context.comparison.quotas_differ.load(Ordering::Relaxed)),
            (Alarm::DiskNearlyFull, context.space.is_disk_short()),
            (Alarm::SlowDisk, self.disk_speed.check(context, &self.log)),
        ];
        let mut alarms: VecSet<Alarm> =
            flags.into_iter().filter(|(_, holds)| *holds).map(|(alarm, _)| alarm).collect();
        if let Some(deployment) = &context.deployment {
            alarms.extend(deployment.alarms(context.leader.current().is_me));
        }
        for percent in QUOTA_MARKS {
            let alarm = Alarm::QuotaNearlyUsed { percent };
            let mark = if before.contains(&alarm) { percent - QUOTA_MARGIN } else { percent };
            if context.state.used() >= context.space.quota.0 / 100 * u64::from(mark) {
                alarms.insert(alarm);
            }
        }
        let has_deadlines = context.state.next_deadline().is_some();
        let wrong_clocks = context.clock.wrong_clocks(&context.voter_sets(), has_deadlines);
        alarms.extend(wrong_clocks.into_iter().map(|id| Alarm::WrongClock { member: id.into() }));
        let is_member = |id: &u64| self.members.contains_key(id);
        let verdict = context.comparison.verdict.borrow().clone();
        match verdict {
            Verdict::Undecided { .. } => drop(alarms.insert(Alarm::StatesDiffer)),
            Verdict::Others { nodes, .. } => {
                let diverged = nodes.into_iter().filter(is_member);
                alarms.extend(diverged.map(|id| Alarm::Diverged { member: id.into() }));
            }
            Verdict::Unknown | Verdict::Equal | Verdict::OwnFault { .. } => {}
        }
        let unreachable =
            context.observation.connection_log.unreachable().into_iter().filter(is_member);
        alarms.extend(unreachable.map(|id| Alarm::Unreachable { member: id.into() }));
        alarms
    }

    fn count_watches(&self) {
        let (watches, metrics) = (self.context.state.watches.load(), &self.context.state.metrics);
        metrics.set(Gauged::Watches, watches.all);
        metrics.set(Gauged::WatchesBehind, watches.behind);
        metrics.set(Gauged::WatchLag, watches.lag);
    }

    fn set_gauges(&self) {
        let (status, metrics) = (self.context.status(), &self.context.state.metrics);
        let health = status.health.as_ref();
        let is_lost = |problem: &Problem| matches!(problem, Problem::MajorityLost { .. });
        for (gauge, value) in [
            (Gauged::HasLeader, status.leader.is_some().into()),
            (Gauged::IsLeader, (status.role == Some(Role::Leader)).into()),
            (Gauged::IsLearner, (status.role == Some(Role::Learner)).into()),
            (Gauged::IsReady, health.is_some_and(|health| health.is_ready).into()),
            (Gauged::Term, status.term),
            (Gauged::Voters, status.voters.len() as u64),
            (Gauged::Quorum, status.quorum.into()),
            (Gauged::Behind, health.and_then(|health| health.behind).unwrap_or(0)),
            (Gauged::Revision, status.revision.get()),
            (Gauged::CompactRevision, status.compact_revision.get()),
            (Gauged::StateSize, status.bytes_on_disk),
            (Gauged::StateInUse, status.bytes_in_use),
            (Gauged::Quota, status.quota),
            (Gauged::LogSize, self.log.bytes()),
            (Gauged::ClientConnections, self.context.observation.loads.slots.used() as u64),
            (Gauged::MajorityLost, health.is_some_and(|it| it.problems.iter().any(is_lost)).into()),
        ] {
            metrics.set(gauge, value);
        }
        match &self.context.deployment {
            Some(deployment) => deployment.set_gauges(&self.context),
            None => Gauged::OF_DEPLOYMENT.into_iter().for_each(|gauge| metrics.set(gauge, 0)),
        }
        metrics.count_up_to(Count::Committed, status.committed_index.unwrap_or(0));
        metrics.count_up_to(Count::Applied, status.applied_index.unwrap_or(0));
        let (received, sent) = self.traffic.take();
        metrics.count(Count::ClientReceived, received);
        metrics.count(Count::ClientSent, sent);
    }
}

/// Resets the gauges and ends the event streams when the member ends. The process may keep running, and would otherwise
/// go on exporting the ended member as ready, or as the leader.
impl Drop for Monitor {
    fn drop(&mut self) {
        // Report membership changes since the last inspection, which would otherwise be lost.
        self.report_members();
        let metrics = &self.context.state.metrics;
        for gauge in [Gauged::HasLeader, Gauged::IsLeader, Gauged::IsReady, Gauged::MajorityLost] {
            metrics.set(gauge, 0);
        }
        // A replica lives on, as a client or as another member. Its old figures would distort those of the group.
        if self.context.is_outlived_by_process() {
            let of_member = [Gauged::Voters, Gauged::Quorum, Gauged::IsLearner];
            for gauge in of_member.into_iter().chain(Gauged::OF_DEPLOYMENT) {
                metrics.set(gauge, 0);
            }
        }
        // Clear the gauges of the alarms. If the member is started again in this process, its new monitor knows nothing
        // of these alarms, and would never clear them.
        for alarm in self.context.observation.events.alarms() {
            metrics.labelled(Labelled::Alarms { name: alarm.name(), raised: 0 });
        }
        // Report a failure that `look` has not seen yet, because the application may shut a failed node down at once.
        if let Some(error) = self.context.failure().filter(|_| !self.has_failed) {
            self.report(GroupEvent::Failed { cause: error.to_string() });
        }
        self.context.observation.events.close();
        self.context.observation.slow_requests.log_queued();
    }
}

/// Why `leader`, which has led in `term`, does not lead any more.
fn cause_of_loss(local: &LocalMember, leader: u64, term: u64) -> LeaderLoss {
    let is_own = leader == local.identity.node;
    let own_term = local.raft.server_metrics().borrow_watched().vote.leader_id.term;
    if local.leader.was_handed_over(term) {
        LeaderLoss::HandedOver
    } else if local.membership().get_node(&leader).is_none() {
        LeaderLoss::Removed
    } else if local.leader.was_unreachable(term) {
        LeaderLoss::ProcessEnded
    } else if !is_own && local.leader.is_silent(leader) {
        LeaderLoss::Silent
    } else if own_term == term {
        LeaderLoss::NoMajority
    } else {
        LeaderLoss::LaterTerm
    }
}
