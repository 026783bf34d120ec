//! The task of a replica. It asks the others in rounds, passes each round to the
//! [`Course`], and takes the steps that it gets back.
//!
//! | file | what it does |
//! |---|---|
//! | [`asking`], [`contacts`] | choose the replicas to ask, and ask them |
//! | [`founding`] | founds a group |
//! | [`claiming`] | claims or closes the record of an anchor |
//! | [`own_member`] | starts and stops the member, and leaves a group |
//! | [`without_copy`] | goes on without a member after a fault of the disk |
//! | [`restarting`] | reads and writes the note for the next process |
//! | [`own_folder`] | has the state of those two |
//! | [`other_voter`] | notices a silent voter |
//! | [`leaving`] | shuts the replica down |
//! | [`awaited`] | explains a slow start |
//! | [`probing`] | finds out whether a rollout has to wait |

mod asking;
mod awaited;
mod claiming;
mod contacts;
mod founding;
mod leaving;
mod other_voter;
mod own_folder;
mod own_member;
mod probing;
mod restarting;
mod without_copy;

use super::course::steps::{
    Conclusion, Departure, Following, LeaderContact, Observed, PilotStep, ServedBy,
};
use super::course::{Course, CourseOptions};
use super::options::Autopilot;
use super::rollout::{RolloutCheck, RolloutState};
use super::round::Round;
use super::route::{self, CallRoute};
use super::vacancy::Vacancy;
use crate::api::founding::EarlierRevisions;
use crate::api::locate::{GroupOrigin, Presence};
use crate::api::{Call, Query, Request};
use crate::client::runtime::RuntimeHandle;
use crate::client::{Lookup, connect_router};
use crate::erased::Tasks;
use crate::error::{Error, ErrorKind, Fault, Reason, Result};
use crate::logging::{Awaited, LoggedCondition};
use crate::member::addresses::locator::Locator;
use crate::member::autopilot::manager::replica_presence;
use crate::member::context::MemberContext;
use crate::member::observation::event_log::EventLog;
use crate::member::requests::gateway::Gateway;
use crate::member::roster::Roster;
use crate::node::{Authenticator, Node};
use crate::node::{Entrance, NodeBuilder};
use crate::raft::folders::retire::Disposal;
use crate::telemetry::meters::Meters;
use crate::types::{Alarm, Consistency, GroupEvent, Problem, TxnOp};
use crate::wire::limits::OPENING_TIME;
use contacts::Contacts;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::future::{pending, ready};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tower::ServiceExt;

/// A replica that is leaving, or whose member is catching up, asks the leader this many times per heartbeat.
const URGENT_ROUNDS: u32 = 8;
/// A change of the leader interrupts at most this many rounds in a row. A leader that has lost its majority appears and
/// disappears again and again, and a slow round would otherwise never end.
const INTERRUPTIONS_MAX: u32 = 3;

/// What the task shares with the `Replica` that the application holds.
#[derive(Debug)]
pub(super) struct PilotShared {
    pub(super) roster: Arc<Roster>,
    pub(super) route: watch::Sender<CallRoute>,
    pub(super) member: watch::Sender<Option<Arc<MemberContext>>>,
    pub(super) authenticator: watch::Sender<Option<Authenticator>>,
    /// Set when the folder and the port are open.
    pub(super) has_opened: watch::Sender<bool>,
    /// Set when the start may return.
    pub(super) has_started: watch::Sender<bool>,
    /// Set when the application shuts the replica down.
    pub(super) stops: watch::Sender<bool>,
    /// The error for a shutdown that has not given the vote back.
    pub(super) kept_vote: OnceLock<Error>,
    /// Why the replica has no copy, if its disk is the cause.
    pub(super) disk_fault: watch::Sender<Option<String>>,
    pub(super) rollout: RolloutCheck,
    pub(super) events: EventLog,
    pub(super) awaited: Awaited,
    /// Each notification gives a start that waits for a group its whole `patience` again.
    pub(super) patience_renewed: watch::Sender<()>,
}

impl PilotShared {
    fn renew_patience(&self) {
        self.patience_renewed.send_replace(());
    }
}

/// The state of the task.
pub(super) struct Pilot {
    builder: NodeBuilder,
    autopilot: Autopilot,
    shared: Arc<PilotShared>,
    roster: Arc<Roster>,
    clients: RuntimeHandle,
    course: Course,
    contacts: Contacts,
    /// Except during a change of its role or after a fault of its disk,
    /// a replica has either a member or a vacancy.
    node: Option<Node>,
    vacancy: Option<Vacancy>,
    /// The task that passes the member's events on.
    forwarding: Tasks,
    /// Set if the folder has a restored backup, and no member.
    restored: Option<EarlierRevisions>,
    disk: own_folder::OwnDisk,
    notes: own_folder::OwnNotes,
    logged: PilotConditions,
}

/// The lasting conditions that the pilot logs.
struct PilotConditions {
    majority_lost: LoggedCondition,
    waiting: LoggedCondition,
    two_groups: LoggedCondition,
    failing: LoggedCondition,
    cut_off: LoggedCondition,
    stores_differ: LoggedCondition,
    no_copy: LoggedCondition,
}

impl Pilot {
    pub(super) fn new(
        builder: NodeBuilder,
        autopilot: Autopilot,
        shared: Arc<PilotShared>,
        clients: RuntimeHandle,
    ) -> Self {
        Self {
            course: Course::new(CourseOptions {
                replica: shared.roster.options.clone(),
                is_folder_durable: autopilot.is_folder_durable,
                has_list: autopilot.has_list(),
                source: autopilot.source(),
            }),
            contacts: Contacts::new(Locator::new(builder.security.clone(), builder.timing)),
            logged: PilotConditions {
                majority_lost: LoggedCondition::new(Duration::ZERO),
                waiting: LoggedCondition::new(Duration::ZERO),
                cut_off: LoggedCondition::new(Duration::ZERO),
                stores_differ: LoggedCondition::new(Duration::ZERO),
                no_copy: LoggedCondition::new(Duration::ZERO),
                two_groups: LoggedCondition::new(Duration::ZERO),
                failing: LoggedCondition::new(builder.timing.patience()),
            },
            roster: Arc::clone(&shared.roster),
            builder,
            autopilot,
            shared,
            clients,
            node: None,
            vacancy: None,
            forwarding: Tasks::default(),
            restored: None,
            disk: Default::default(),
            notes: Default::default(),
        }
    }

    /// Runs the replica until it is shut down or fails, and releases its port and its folder.
    pub(super) fn run(mut self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let outcome = self.serve().await;
            let error = outcome.clone().err().unwrap_or_else(|| Reason::Closed.into());
            self.shared.route.send_replace(CallRoute::Ended(error));
            self.set_cut_off(false);
            self.set_disk_fault(None);
            let closed = self.release().await;
            outcome.and(closed)
        })
    }

    async fn serve(&mut self) -> Result<()> {
        let opened = self.open_after_restart().await;
        self.outlast_disk_fault(opened).await?;
        self.shared.has_opened.send_replace(true);
        let (mut stops, mut interruptions) = (self.shared.stops.subscribe(), 0);
        while !*stops.borrow_and_update() {
            self.check_member().await?;
            self.try_disk_again().await;
            // A new leader needs this member's report at once.
            let context = self.context().filter(|_| interruptions < INTERRUPTIONS_MAX);
            let mut leadership = context.as_ref().map(|context| context.leader.changes());
            let mut silence =
                other_voter::until_silent(context.map(|it| Arc::downgrade(&it))).fuse();
            let mut interruption = async || {
                let leadership = async {
                    match &mut leadership {
                        Some(changes) => drop(changes.changed().await),
                        None => pending().await,
                    }
                };
                select_biased! {
                    _ = stops.changed().fuse() => {}
                    () = leadership.fuse() => {}
                    () = &mut silence => {}
                }
            };
            let asked = Instant::now();
            let round = select_biased! {
                round = self.ask().fuse() => round,
                () = interruption().fuse() => {
                    interruptions += 1;
                    continue;
                }
            };
            interruptions = 0;
            self.check_member().await?;
            let taken = self.take_steps(&round, asked).await;
            self.outlast_disk_fault(taken).await?;
            self.update_note();
            // Without a list, a replica gets a group whatever the old processes do.
            if self.autopilot.has_list() {
                self.check_rollout(&round).await;
            }
            select_biased! {
                () = interruption().fuse() => {}
                () = self.roster.prompted.notified().fuse() => {}
                () = sleep(self.pause()).fuse() => {}
            }
        }
        match self.leave().await {
            Ok(()) => self.clear_note().await,
            Err(error) => _ = self.shared.kept_vote.get_or_init(|| error),
        }
        Ok(())
    }

    async fn check_member(&mut self) -> Result<()> {
        let failure = self.context().and_then(|it| it.failure()).filter(|it| !is_removal(it));
        self.outlast_disk_fault(failure.map_or(Ok(()), Err)).await
    }

    async fn take_steps(&mut self, round: &Round, asked: Instant) -> Result<()> {
        let steps = self.decide(round, asked);
        let is_cut_off = self.course.is_cut_off();
        self.set_cut_off(is_cut_off);
        if !is_cut_off {
            self.logged.cut_off.ends();
        } else if self.logged.cut_off.holds().is_some() {
            let calls = round.first_gaps();
            tracing::error!(group = self.roster.name, calls, "{}", Problem::CutOff);
        }
        for step in steps {
            self.take(step, round).await?;
        }
        Ok(())
    }

    fn set_cut_off(&mut self, is_cut_off: bool) {
        if std::mem::replace(&mut self.roster.own().is_cut_off, is_cut_off) != is_cut_off {
            let store = self.clients.metric_store();
            Meters::set_replica_alarm(store, &self.roster.name, "cut_off", is_cut_off);
        }
    }

    fn context(&self) -> Option<Arc<MemberContext>> {
        self.node.as_ref().map(|node| Arc::clone(node.shared()))
    }

    fn presence(&self) -> Presence {
        self.context().map_or_else(|| self.roster.presence(), |context| replica_presence(&context))
    }

    fn group(&self) -> Option<GroupOrigin> {
        self.roster.own().group
    }

    /// Tells the application if `group` replaces one that the replica has given up.
    fn set_group(&mut self, group: Option<GroupOrigin>) -> Result<()> {
        self.clients.set_group(group.map_or(0, |group| group.id));
        let mut own = self.roster.own();
        own.group = group;
        own.majority_lost = None;
        own.told_to_refound = None;
        drop(own);
        if let Some(new) = group
            && self.course.note_group(new)?
        {
            self.shared.events.push(GroupEvent::Refounded { group: new.id });
        }
        Ok(())
    }

    fn is_served_by_member(&self) -> bool {
        matches!(*self.shared.route.borrow(), CallRoute::Member(_))
    }

    fn observe<'a>(&self, round: &'a Round, asked: Instant) -> Observed<'a> {
        let served_by = match *self.shared.route.borrow() {
            CallRoute::Member(_) => Some(ServedBy::OwnMember),
            CallRoute::Remote(_) => Some(ServedBy::RemoteMembers),
            CallRoute::None | CallRoute::Ended(_) => None,
        };
        let unanchored_caller = self.roster.own().unanchored_caller.clone();
        Observed {
            asked,
            now: Instant::now(),
            round,
            own: self.presence(),
            revision: self.context().map_or(0, |it| it.progress().revision.get()),
            served_by,
            has_started: *self.shared.has_started.borrow(),
            has_joined: self.shared.rollout.state() == RolloutState::Joined,
            is_released: self.shared.rollout.state() == RolloutState::Released,
            has_been_ready: self.shared.rollout.has_been_ready(),
            knows_store: self.notes.knows_store,
            silent_for: self.context().and_then(|it| other_voter::silence(&it)).unwrap_or_default(),
            stalled_for: self.context().and_then(|it| it.disk_stall()).unwrap_or_default(),
            full_for: self.disk.full_since.map_or(Duration::ZERO, |it| it.elapsed()),
            is_stopping: *self.shared.stops.borrow(),
            record_error: self.roster.anchor.as_ref().and_then(|it| it.record_error()),
            unanchored_caller,
        }
    }

    /// Records what a round that has begun at `asked` shows, and returns the steps that follow.
    fn decide(&mut self, round: &Round, asked: Instant) -> Vec<PilotStep> {
        // A member has the policy itself, which can be newer than the reports of other replicas.
        if self.node.is_none() {
            round.nodes().for_each(|node| self.roster.learn_protection(node));
        }
        self.look_for_two_groups(round);
        self.measure_full_disk();
        let seen = self.observe(round, asked);
        let Some(anchor) = &self.roster.anchor else { return self.course.next(&seen, None) };
        anchor.troubles().unanchored_leader =
            round.unanchored_leader().map(|it| it.address.clone());
        if !anchor.rules().stores_differ(seen.now) {
            self.logged.stores_differ.ends();
        } else if self.logged.stores_differ.holds().is_some() {
            tracing::error!(group = self.roster.name, "{}", Alarm::StoresDiffer);
        }
        self.course.next(&seen, Some(&mut anchor.rules()))
    }

    async fn take(&mut self, step: PilotStep, round: &Round) -> Result<()> {
        match step {
            PilotStep::Found(ground) => self.try_founding(ground, round).await?,
            PilotStep::Enter(group) => {
                self.set_group(Some(group))?;
                if self.restored.is_some() {
                    self.retire(Disposal::KeepForeign).await?;
                    self.vacate().await?;
                }
            }
            PilotStep::ReadRecord => {
                self.roster.anchor.iter().for_each(|it| it.prompted.notify_one())
            }
            PilotStep::WriteNotes(swap) => self.write_notes(&swap).await?,
            PilotStep::Release { checks_backup } => self.release_rollout(checks_backup).await,
            PilotStep::Hold => self.shared.rollout.set(RolloutState::Holds),
            PilotStep::FollowBackup => {
                self.roster.anchor.iter().for_each(|it| it.newer_backups.send_replace(()))
            }
            PilotStep::GiveUpCopy(why) => self.give_up_bad_disk(why).await,
            PilotStep::Follow(leader, following) => self.follow(&leader, following).await?,
            PilotStep::LeaveGroup(why) => self.leave_group(why).await?,
            PilotStep::ServeWithoutLeader => self.serve_by_member(),
            PilotStep::ServeIfCaughtUp => self.serve_if_caught_up(),
            PilotStep::Wait(awaiting) => self.explain(awaiting, round),
            PilotStep::RenewPatience => self.shared.renew_patience(),
            PilotStep::Report(finding) => self.report(finding),
            PilotStep::Fail(error) => return Err(error),
        }
        Ok(())
    }

    fn report(&mut self, finding: Conclusion) {
        match finding {
            Conclusion::Leader(details) => {
                details.iter().for_each(|it| self.roster.note_leader(it));
                self.logged.majority_lost.ends();
                self.logged.waiting.ends();
                let mut own = self.roster.own();
                own.leaderless_since = None;
                own.majority_lost = None;
                own.told_to_refound = None;
            }
            Conclusion::NoLeader => {
                self.roster.own().leaderless_since.get_or_insert_with(Instant::now);
            }
            Conclusion::Majority => self.roster.own().majority_lost = None,
            Conclusion::NoMajority { copies, obstacle } => self.report_loss(copies, obstacle),
        }
    }

    fn report_loss(&mut self, copies: u32, obstacle: Option<String>) {
        let problem = Problem::MajorityLost { copies };
        if self.logged.majority_lost.holds().is_some() {
            let but = obstacle.as_ref().map(|it| format!(". No refounding is possible now: {it}"));
            tracing::error!(group = self.roster.name, "{problem}{}", but.unwrap_or_default());
        }
        let mut own = self.roster.own();
        own.majority_lost = Some(copies);
        own.refounding_obstacle = obstacle.or((copies == 0).then(|| problem.to_string()));
    }

    fn serve_if_caught_up(&self) {
        let is_staying = self.roster.own().leaving_since.is_none();
        // A member without a permit still serves serializable reads, as of a configuration.
        let has_joined = |it: &MemberContext| {
            it.health().problems.iter().all(|it| matches!(it, Problem::NoPermit | Problem::CutOff))
        };
        if self.context().is_some_and(|it| is_staying && has_joined(&it)) {
            match self
                .roster
                .anchor
                .as_ref()
                .filter(|it| it.rules().record().is_none() && !self.notes.knows_store)
            {
                // The member has resumed from its folder, and the store's address may be wrong.
                Some(anchor) => self.shared.awaited.set(self.awaited_of_anchor(anchor)),
                None => self.shared.rollout.set(RolloutState::Joined),
            }
            self.serve_by_member();
        }
    }

    fn look_for_two_groups(&mut self, round: &Round) {
        // Without a list, another group can only be at an address that has passed to it.
        let counts = |it: &&Presence| self.autopilot.has_list() || it.group == self.group();
        round.nodes().filter(counts).for_each(|node| self.roster.look_for_two_groups(node));
        if !self.roster.report().sees_two_groups {
            self.logged.two_groups.ends();
        } else if self.logged.two_groups.holds().is_some() {
            tracing::error!(group = self.roster.name, "{}", Alarm::TwoGroups);
        }
    }

    /// Does what the leader has asked for. After a failure, a later round tries again.
    async fn follow(&mut self, leader: &LeaderContact, following: Following) -> Result<()> {
        let address = &leader.address;
        let attempt = match following {
            Following::Stay => Ok(()),
            Following::Connect => self.connect(leader).await,
            Following::AskForRemoval => {
                self.connect(leader).await.map(|()| self.roster.set_leaving(true))
            }
            // Delete the files only after a majority has answered. It has every acknowledged write.
            Following::DeleteMember => match self.connect(leader).await {
                Ok(()) => return self.leave_group(Departure::Removed).await,
                failed => failed,
            },
            Following::Join => {
                self.shared.awaited.set(format!("the data of the group at {address}"));
                match self.start(Entrance::Join(address.to_owned())).await {
                    Err(error) if error.kind() != ErrorKind::Storage => {
                        self.vacate().await.map(|()| Err(error))?
                    }
                    joined => Ok(joined?),
                }
            }
        };
        match attempt {
            Ok(()) => drop(self.logged.failing.ends()),
            Err(error) => {
                self.shared.awaited.set(format!("the group at {address}: {error}"));
                if self.logged.failing.holds().is_some() {
                    tracing::warn!(%error, "the replica cannot join or reach its group, and tries again");
                }
            }
        }
        Ok(())
    }

    /// Sends the client's calls to remote members from now on. Fails unless the group serves a linearizable read.
    async fn connect(&self, leader: &LeaderContact) -> Result<()> {
        let own = self.presence().member_id();
        let others =
            leader.members.iter().filter(|(id, _)| Some(*id) != own).map(|(_, it)| it.clone());
        let endpoints = others.chain([leader.address.clone()]).collect();
        let autopilot = self.autopilot.clone();
        let listen = self.builder.listen.clone().unwrap_or_default();
        let anchor = self.roster.anchor.clone().filter(|it| !it.is_adopting);
        let group = self.group().map_or(0, |it| it.id);
        let lookup: Lookup = Arc::new(move || {
            // The record of another group may be a copy, with the addresses of another service.
            if anchor
                .as_ref()
                .is_some_and(|it| it.rules().record().is_none_or(|it| !it.names(group)))
            {
                return ready(Vec::new()).boxed();
            }
            let autopilot = autopilot.clone();
            let listen = listen.clone();
            async move { autopilot.look_up(&listen).await.addresses.into_iter().collect() }.boxed()
        });
        let timeout = self.builder.timing.patience();
        let security = self.builder.security.clone();
        let members =
            connect_router(endpoints, group, security, timeout + OPENING_TIME, lookup).await?;
        let read = Query {
            txn: TxnOp::default(),
            consistency: Consistency::Linearizable,
            revision_min: None,
        };
        members.clone().oneshot(Call { request: Request::Query(read), timeout }).await?;
        self.shared.route.send_replace(CallRoute::Remote(members));
        self.shared.rollout.set(RolloutState::Joined);
        self.shared.has_started.send_replace(true);
        Ok(())
    }

    /// Sends the client's calls to this replica's own member from now on.
    fn serve_by_member(&self) {
        if let Some(context) = self.context().filter(|_| !self.is_served_by_member()) {
            self.shared.route.send_replace(route::to_member(Gateway::new(context)));
            self.shared.has_started.send_replace(true);
        }
    }
}

fn is_removal(error: &Error) -> bool {
    matches!(error.reason(), Reason::MemberRemoved { .. })
}

/// The error of a task that has ended without a result.
pub(super) fn panicked(text: &str) -> Error {
    Fault::assertion(format!("the task of the replica has panicked: {text}")).into()
}
