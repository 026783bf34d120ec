//! The task of a replica. It probes the others, passes what it has observed to the [state
//! machine](super::machine), and carries out the steps that it gets back.
//!
//! | file | what it does |
//! |---|---|
//! | [`asking`] | sends the requests of a probe |
//! | [`following`] | joins a group, or connects to it |
//! | [`founding`] | founds a group, and claims the anchor's record for it |
//! | [`new_group`] | checks the options before a first founding |
//! | [`first_data`] | refuses data that does not fit into an empty anchor |
//! | [`own_member`] | starts and stops the member, and moves its files |
//! | [`disk_fault`] | goes on without a member after a fault of the disk |
//! | [`other_voter`] | wakes the driver when the other one of two voters falls silent |
//! | [`leaving`] | shuts the replica down, and closes the anchor's record |
//!
//! The state machine keeps all timers that decide something. The driver only sleeps, limits its
//! waits, and reads the monotonic clock in [`now`].

mod asking;
mod disk_fault;
mod first_data;
mod following;
mod founding;
mod leaving;
mod new_group;
mod other_voter;
mod own_member;

use super::directory_note::NoteWriter;
use super::locate_port::LocatePort;
use super::log::ReplicaLog;
use super::machine::ReplicaMachine;
use super::machine::observed::{Observed, RolloutState, ServedBy};
use super::machine::readiness::PortChecks;
use super::machine::steps::{Conclusion, ReplicaStep};
use super::peers::Peers;
use super::probe::Probe;
use super::saved_keys::complete_saved_state;
use super::shared::ReplicaShared;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::AnchorError;
use crate::anchor::rules::AnchorRules;
use crate::api::founding::EarlierRevisions;
use crate::api::locate::{GroupOrigin, Presence};
use crate::client::relay::RelayRoute;
use crate::client::runtime::RuntimeHandle;
use crate::error::{Reason, Result};
use crate::member::addresses::locator::Locator;
use crate::member::context::MemberContext;
use crate::node::{Node, NodeOptions};
use crate::replica::autopilot::manager::replica_presence;
use crate::replica::roster::{LostMajority, Roster};
use crate::telemetry::metrics::Metrics;
use crate::types::{GroupEvent, Problem};
use crate::util::erased::Tasks;
use futures::future::OptionFuture;
use futures::{FutureExt, select_biased};
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// A change of the leader interrupts at most this many probes in a row. A leader that has lost its
/// majority appears and disappears again and again, and a slow probe would otherwise never end.
const INTERRUPTIONS_MAX: u32 = 3;

fn now() -> Instant {
    Instant::now()
}

pub(super) struct ReplicaDriver {
    options: NodeOptions,
    peers: Peers,
    shared: Arc<ReplicaShared>,
    roster: Arc<Roster>,
    clients: RuntimeHandle,
    machine: ReplicaMachine,
    locator: Locator,
    log: ReplicaLog,
    /// When the latest probe has begun.
    asked: Instant,
    /// Except during a change of its role or after a fault of its disk, a replica has either a
    /// member or a port that answers only `Locate`.
    node: Option<Node>,
    port: Option<LocatePort>,
    /// The task that passes the member's events on.
    forwarding: Tasks,
    /// Set if the directory has a restored backup, and no member.
    restored: Option<EarlierRevisions>,
    /// Whether the start has found that the directory's data fits into the empty anchor.
    has_measured_first_data: bool,
    /// After a fault: ends when the member has stopped, and the disk has passed its test.
    disk_test: Tasks,
    note: NoteWriter,
    /// At most one write of the file that says that the anchor has had data.
    marking: Tasks,
}

impl ReplicaDriver {
    pub(super) fn new(
        options: NodeOptions,
        peers: Peers,
        shared: &Arc<ReplicaShared>,
        roster: &Arc<Roster>,
        clients: RuntimeHandle,
    ) -> Self {
        Self {
            machine: ReplicaMachine::default(),
            locator: Locator::new(options.security(), options.timing()),
            log: ReplicaLog::new(&options, shared, roster),
            note: NoteWriter::new(options.dir(), options.store_checksum()),
            asked: now(),
            options,
            peers,
            shared: Arc::clone(shared),
            roster: Arc::clone(roster),
            clients,
            node: None,
            port: None,
            forwarding: Tasks::default(),
            restored: None,
            has_measured_first_data: false,
            disk_test: Tasks::default(),
            marking: Tasks::default(),
        }
    }

    /// Runs the replica until it is shut down or fails, and releases its port and its directory.
    pub(super) async fn run(mut self) -> Result<()> {
        let outcome = self.serve().await;
        let error = outcome.clone().err().unwrap_or_else(|| Reason::Closed.into());
        self.set_route(RelayRoute::Ended(error));
        self.set_cut_off(false);
        self.set_disk_fault(None);
        let closed = self.stop_member().await;
        outcome.and(closed)
    }

    async fn serve(&mut self) -> Result<()> {
        let opened = self.open_at_start().boxed().await;
        self.outlast_disk_fault(opened).await?;
        self.check_unused_anchor().boxed().await?;
        self.shared.has_opened.send_replace(true);
        let mut stops = self.shared.stops.subscribe();
        let mut interruptions = 0;
        while !*stops.borrow_and_update() {
            self.check_member().await?;
            self.try_disk_again().boxed().await;
            // A new leader needs this member's report at once.
            let member = if interruptions < INTERRUPTIONS_MAX { self.member() } else { None };
            let mut leadership = member.as_ref().map(|member| member.leader.changes());
            let member = self.anchor().and(member).map(|member| Arc::downgrade(&member));
            let mut silence = other_voter::until_silent(member).boxed().fuse();
            let mut interruption = async || {
                let changed = leadership.as_mut().map(|changes| changes.changed().boxed().fuse());
                select_biased! {
                    _ = stops.changed().fuse() => {}
                    _ = OptionFuture::from(changed) => {}
                    () = &mut silence => {}
                }
            };
            let probe = select_biased! {
                probe = self.ask().boxed().fuse() => probe,
                () = interruption().fuse() => {
                    interruptions += 1;
                    continue;
                }
            };
            interruptions = 0;
            self.after_probe(&probe).boxed().await?;
            let pause = self.consult(&probe, |machine, seen, rules| machine.pause(seen, rules));
            select_biased! {
                () = interruption().fuse() => {}
                () = self.roster.prompted.notified().fuse() => {}
                () = sleep(pause).fuse() => {}
            }
        }
        match self.leave().boxed().await {
            Ok(()) => self.note.clear(self.options.timing().heartbeat).await,
            Err(error) => _ = self.shared.kept_vote.set(error),
        }
        Ok(())
    }

    async fn after_probe(&mut self, probe: &Probe) -> Result<()> {
        self.check_member().await?;
        let steps = self.decide(probe);
        // This follows the decision, so that it knows each read of the anchor that has made the
        // replica ready.
        self.check_first_data_at_start().await?;
        let taken = self.take_all(steps, probe).await;
        self.outlast_disk_fault(taken).await?;
        if let Some(member) = self.member()
            && self.anchor().is_some()
            && self.shared.has_settled()
        {
            self.note.update(member.identity.incarnation, &self.clients);
        }
        self.remember_saved_data();
        // Without a list, a replica gets a group whatever the old processes do.
        if self.options.has_list() {
            let are_needed = PortChecks::are_needed(&self.observe(probe));
            let ports = if are_needed { Some(self.port_states(probe).await) } else { None };
            let steps = self.machine.ports.next(&self.observe(probe), ports.as_ref());
            self.take_all(steps, probe).await?;
        }
        Ok(())
    }

    fn observe<'a>(&self, probe: &'a Probe) -> Observed<'a> {
        let served_by = match *self.shared.route.borrow() {
            RelayRoute::Member(_) => Some(ServedBy::OwnMember),
            RelayRoute::Remote(_) => Some(ServedBy::RemoteMembers),
            RelayRoute::None | RelayRoute::Ended(_) => None,
        };
        let member = self.node.as_ref().map(Node::shared);
        let state = self.roster.own().clone();
        Observed {
            now: now(),
            asked: self.asked,
            probe,
            options: self.roster.options.clone(),
            has_list: self.options.has_list(),
            list_name: self.peers.source(),
            is_directory_durable: self.options.durable_folder,
            accepts_data_loss: self.options.accept_data_loss,
            own: self.presence(),
            state,
            revision: member.map_or(0, |member| member.progress().revision.get()),
            served_by,
            has_started: *self.shared.has_started.borrow(),
            rollout: self.shared.rollout(),
            has_been_ready: self.shared.has_been_ready(),
            knows_store: self.note.knows_store,
            silent_for: self
                .anchor()
                .and(member)
                .and_then(|member| member.silence_of_other_voter())
                .unwrap_or_default(),
            stalled_for: member.and_then(|member| member.disk_stall()),
            leads_with_full_disk: member.is_some_and(|member| {
                member.space.is_disk_short() && member.leader.current().is_me
            }),
            is_stopping: *self.shared.stops.borrow(),
            record_error: self.anchor().and_then(AnchorLink::record_error),
        }
    }

    /// Puts a `question` to the state machine, with the present state and the anchor's rules.
    fn consult<T>(
        &self,
        probe: &Probe,
        question: impl FnOnce(&ReplicaMachine, &Observed<'_>, Option<&AnchorRules>) -> T,
    ) -> T {
        let seen = self.observe(probe);
        question(&self.machine, &seen, self.anchor().map(AnchorLink::rules).as_deref())
    }

    /// Records what the probe shows, and returns the steps that follow.
    fn decide(&mut self, probe: &Probe) -> Vec<ReplicaStep> {
        let group = self.group();
        for node in probe.nodes() {
            self.roster.compare_timelines(node);
            // A member has the policy itself, which can be newer than the reports of others.
            if self.node.is_none() {
                self.roster.learn_protection(node);
            }
            // Without a list, another group can only be at an address that has passed to it.
            if self.options.has_list() || node.group == group {
                self.roster.look_for_split_brain(node);
            }
        }
        let seen = self.observe(probe);
        let anchor = self.roster.anchor.as_deref();
        if let Some(anchor) = anchor {
            let leader = probe.unanchored_leader().map(|leader| leader.address.clone());
            anchor.troubles().unanchored_leader = leader;
        }
        let steps = self.machine.next(&seen, anchor.map(AnchorLink::rules).as_deref_mut());
        self.set_cut_off(self.machine.is_cut_off());
        self.log.alarms(&seen, self.machine.is_cut_off());
        steps
    }

    async fn take_all(&mut self, steps: Vec<ReplicaStep>, probe: &Probe) -> Result<()> {
        for step in steps {
            self.take(step, probe).boxed().await?;
        }
        Ok(())
    }

    async fn take(&mut self, step: ReplicaStep, probe: &Probe) -> Result<()> {
        let anchor = self.roster.anchor.clone();
        match (step, anchor) {
            (ReplicaStep::Found(reason), _) => self.try_founding(reason, probe).boxed().await?,
            (ReplicaStep::Enter(group), _) => self.enter(group).await?,
            (ReplicaStep::Follow(leader, following), _) => self.follow(&leader, following).await?,
            (ReplicaStep::LeaveGroup(why), _) => self.leave_group(why).boxed().await?,
            (ReplicaStep::ServeWithoutLeader, _) => self.serve_by_member(),
            (ReplicaStep::ServeIfCaughtUp, _) => self.serve_if_caught_up(probe).await,
            (ReplicaStep::SetRollout(state), _) => self.shared.set_rollout(state),
            (ReplicaStep::GiveUpDisk(why), _) => self.give_up_bad_disk(why).await,
            (ReplicaStep::Wait(awaiting), _) => {
                self.log.waits(awaiting, &self.observe(probe), &self.machine);
            }
            (ReplicaStep::RenewPatience, _) => self.shared.patience_renewed.send_replace(()),
            (ReplicaStep::Report(conclusion), _) => self.report(conclusion),
            (ReplicaStep::Fail(error), _) => return Err(error),
            // The remaining steps use the anchor.
            (_, None) => {}
            (ReplicaStep::ReadRecord, Some(anchor)) => anchor.prompted.notify_one(),
            (ReplicaStep::FollowSavedState, Some(anchor)) => {
                anchor.newer_saved_states.send_replace(())
            }
            (ReplicaStep::WriteNotes(swap), Some(anchor)) => {
                if let Err(error) = anchor.write_notes(&swap).await {
                    self.check_start(&anchor.explain(error))?;
                }
            }
            (ReplicaStep::ReleaseIfSaved, Some(anchor)) => {
                if complete_saved_state(&anchor).boxed().await.is_some() {
                    self.shared.set_rollout(RolloutState::Released);
                }
            }
        }
        Ok(())
    }

    fn report(&mut self, conclusion: Conclusion) {
        self.log.concluded(&conclusion);
        match conclusion {
            Conclusion::Leader(details) => self.roster.note_leader(details.as_ref()),
            Conclusion::NoLeader => self.roster.set_leaderless(true),
            Conclusion::Majority => self.roster.set_lost_majority(None),
            Conclusion::NoMajority { copies, obstacle } => {
                let no_copies = (copies == 0).then(|| Problem::MajorityLost { copies }.to_string());
                let obstacle = obstacle.or(no_copies);
                self.roster.set_lost_majority(Some(LostMajority { copies, obstacle }));
            }
            Conclusion::Deleted(addresses) => self.roster.own().deleted = addresses,
        }
    }

    /// Fails if the store's `error` has to end the start.
    fn check_start(&self, error: &AnchorError) -> Result<()> {
        self.observe(&Probe::default()).start_error(error).map_or(Ok(()), Err)
    }

    fn set_cut_off(&self, is_cut_off: bool) {
        if std::mem::replace(&mut self.roster.own().is_cut_off, is_cut_off) != is_cut_off {
            let store = self.clients.metric_store();
            Metrics::set_replica_alarm(store, &self.roster.name, "cut_off", is_cut_off);
        }
    }

    /// Tells the application if `group` replaces one that the replica has given up.
    fn set_group(&mut self, group: Option<GroupOrigin>) -> Result<()> {
        self.clients.set_group(group.map_or(0, |group| group.id));
        self.roster.set_group(group);
        if let Some(new) = group
            && self.machine.note_group(new)?
        {
            self.shared.events.push(GroupEvent::Refounded { group: new.id });
        }
        Ok(())
    }

    fn set_route(&self, route: RelayRoute) {
        self.shared.route.send_replace(route);
    }

    fn anchor(&self) -> Option<&AnchorLink> {
        self.roster.anchor.as_deref()
    }

    fn member(&self) -> Option<Arc<MemberContext>> {
        self.node.as_ref().map(|node| Arc::clone(node.shared()))
    }

    fn presence(&self) -> Presence {
        self.member().map_or_else(|| self.roster.presence(), |member| replica_presence(&member))
    }

    fn group(&self) -> Option<GroupOrigin> {
        self.roster.own().group
    }
}
