//! The task of a replica: asks the others in rounds ([`asking`]), and follows the leader's instructions. [`leaderless`]
//! has what it does without a leader, [`lost_group`] what it does without a majority, and
//! [`leaving`] its shutdown. [`awaited`] explains a slow start, and [`probing`] decides whether a
//! rollout has to wait. With an anchor, [`anchored`] and [`claiming`] replace the rules for
//! founding and for a lost majority.

mod anchored;
mod asking;
mod awaited;
mod claiming;
mod leaderless;
mod leaving;
mod lost_group;
mod probing;

use super::list_history::ListHistory;
use super::options::Autopilot;
use super::rollout::RolloutCheck;
use super::round::Round;
use super::route::CallRoute;
use super::vacancy::Vacancy;
use crate::anchor::objects::AnchorError;
use crate::api::locate::{GroupOrigin, Instruction, LastEntry, Located, Presence};
use crate::api::{Call, Query, Request};
use crate::client::runtime::RuntimeHandle;
use crate::client::{Lookup, connect_router};
use crate::erased::{Tasks, boxed};
use crate::error::{Error, ErrorKind, Fault, Reason, Result};
use crate::logging::{Awaited, LoggedCondition};
use crate::member::addresses::locator::Locator;
use crate::member::autopilot::manager::replica_presence;
use crate::member::backup::in_place::{self, ReplicaFiles};
use crate::member::context::MemberContext;
use crate::member::observation::event_log::EventLog;
use crate::member::requests::gateway::Gateway;
use crate::member::roster::Roster;
use crate::node::builder::{Entrance, NodeBuilder, ReplicaStart, Start};
use crate::node::start::{Opened, lock_folder};
use crate::node::{Authenticator, Node, map_size};
use crate::raft::folders::MemberFolders;
use crate::raft::folders::retire::{self, Disposal};
use crate::raft::identity::{Base, BootstrapRecord, Founder, random_incarnation, wall_clock};
use crate::raft::run_blocking;
use crate::types::{Consistency, GroupEvent, Problem, TxnOp};
use crate::wire::Service;
use futures::{FutureExt, select_biased};
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tower::ServiceExt;

/// A replica that is leaving, or whose member is catching up, asks the leader this many times per heartbeat.
const URGENT_ROUNDS: u32 = 8;
/// A change of the leader interrupts at most this many rounds in a row. A leader that has lost its majority appears and
/// disappears again and again, and a slow round would otherwise never end.
const INTERRUPTIONS_MAX: u32 = 3;
/// For how many heartbeats the answers have to be the same before a replica acts on them: 5 s by
/// default. A group that has a majority has elected a leader by then.
pub(super) const SETTLED_HEARTBEATS: u32 = 25;
/// The time limit for joining and for connecting, in heartbeats. A later round tries again.
const ATTEMPT_HEARTBEATS: u32 = 25;
/// How many retired folders a replica with an anchor keeps. Each successor group adds one.
const RETIRED_MAX: usize = 3;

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
    locator: Locator,
    /// Except during a change of its role, a replica has either a member or a vacancy.
    node: Option<Node>,
    vacancy: Option<Vacancy>,
    /// The task that passes the member's events on.
    forwarding: Tasks,
    /// The restored backup in the folder, if the replica is not a member.
    restored: Option<Base>,
    /// The addresses of the latest lookup.
    listed: Vec<String>,
    list_history: ListHistory,
    /// When each address has last refused a connection, as long as the replica has not joined.
    refused: BTreeMap<String, Instant>,
    /// Set while this replica's address is a guess: when the list has last lacked this replica.
    guessed_at: Option<Instant>,
    /// The addresses of the members according to the latest answer of a member.
    members: Vec<String>,
    /// The address of the leader according to the latest round.
    leader: Option<String>,
    /// Whether the leader's latest instruction keeps the start from returning.
    is_told_to_wait: bool,
    /// When this replica has last asked all listed replicas.
    searched: Option<Instant>,
    /// The processes of the latest rounds, if those were complete and equal, and when the first of them ended.
    unchanged: Option<(BTreeSet<u64>, Instant)>,
    /// The last entry and the process of the best survivor in recent rounds without a leader, and when it last answered.
    best_survivor: Option<((Option<LastEntry>, u64), Instant)>,
    /// Since when the answers of all listed replicas have shown that the majority is lost.
    lost_since: Option<Instant>,
    /// When a round with the whole list has last shown that the majority is lost.
    loss_seen: Option<Instant>,
    /// The listed addresses whose latest answer since `lost_since` came from no member, and when.
    without_member: BTreeMap<String, Instant>,
    /// The group that the application has used, from when the replica forgets it until it has a
    /// group again.
    forgotten: Option<GroupOrigin>,
    /// Since when only nodes of other groups have answered.
    foreign_since: Option<Instant>,
    /// Why and when the latest claim of the anchor's record has failed.
    claim_failure: Option<(AnchorError, Instant)>,
    majority_lost: LoggedCondition,
    sessions_awaited: LoggedCondition,
    two_groups: LoggedCondition,
    failing: LoggedCondition,
}

impl Pilot {
    pub(super) fn new(
        builder: NodeBuilder,
        autopilot: Autopilot,
        shared: Arc<PilotShared>,
        clients: RuntimeHandle,
    ) -> Self {
        Self {
            locator: Locator::new(builder.security.clone(), builder.timing),
            failing: LoggedCondition::new(builder.timing.patience()),
            roster: Arc::clone(&shared.roster),
            builder,
            autopilot,
            shared,
            clients,
            node: None,
            vacancy: None,
            forwarding: Tasks::default(),
            restored: None,
            listed: Vec::new(),
            list_history: ListHistory::default(),
            refused: BTreeMap::new(),
            guessed_at: None,
            members: Vec::new(),
            leader: None,
            is_told_to_wait: false,
            searched: None,
            unchanged: None,
            best_survivor: None,
            lost_since: None,
            loss_seen: None,
            without_member: BTreeMap::new(),
            forgotten: None,
            foreign_since: None,
            claim_failure: None,
            majority_lost: LoggedCondition::new(Duration::ZERO),
            sessions_awaited: LoggedCondition::new(Duration::ZERO),
            two_groups: LoggedCondition::new(Duration::ZERO),
        }
    }

    /// Runs the replica until it is shut down or fails, and releases its port and its folder.
    #[boxed]
    pub(super) async fn run(mut self) -> Result<()> {
        let outcome = self.serve().await;
        let error = outcome.clone().err().unwrap_or_else(|| Reason::Closed.into());
        self.shared.route.send_replace(CallRoute::Ended(error));
        let closed = self.release().await;
        outcome.and(closed)
    }

    async fn serve(&mut self) -> Result<()> {
        self.open().await?;
        self.shared.has_opened.send_replace(true);
        let (mut stops, mut interruptions) = (self.shared.stops.subscribe(), 0);
        while !*stops.borrow_and_update() {
            // A new leader needs this member's report at once.
            let context = self.context().filter(|_| interruptions < INTERRUPTIONS_MAX);
            let mut leadership = context.map(|context| context.leader.changes());
            let mut interruption = async || {
                let leadership = async {
                    match &mut leadership {
                        Some(changes) => drop(changes.changed().await),
                        None => pending().await,
                    }
                };
                select_biased! { _ = stops.changed().fuse() => {}, () = leadership.fuse() => {} }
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
            if let Some(error) =
                self.context().and_then(|it| it.failure()).filter(|it| !is_removal(it))
            {
                return Err(error);
            }
            // A member knows better: an administrator may have switched authentication off since.
            if self.node.is_none() {
                round.nodes().for_each(|node| self.roster.learn_protection(node));
            }
            match self.roster.anchor.clone() {
                None => self.act(&round).await?,
                Some(anchor) => {
                    if let Some(admitted) = self.obey_anchor(&anchor, &round, asked).await? {
                        self.act(&admitted).await?;
                    }
                }
            }
            self.report_replacement()?;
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
        if let Err(error) = self.leave().await {
            self.shared.kept_vote.get_or_init(|| error);
        }
        Ok(())
    }

    /// Starts the member that the folder holds, if there is one.
    async fn open(&mut self) -> Result<()> {
        let (data, log_dir) = (self.builder.folder.clone(), self.builder.log_dir.clone());
        let lock = lock_folder(&data).await?;
        let map_bytes = map_size::to_reserve(self.builder.map_bytes);
        let clock = self.autopilot.has_list().then(wall_clock);
        let cleared = run_blocking(move || {
            retire::complete(&data, log_dir.as_deref())?;
            drop(lock);
            MemberFolders::new(&data, log_dir.as_deref())?.check()?;
            in_place::clear_up(&data, map_bytes, clock)?;
            Ok::<_, Error>(retire::is_empty(&data)?)
        });
        if cleared.await?? {
            return self.vacate().await;
        }
        self.listed = self.look_up().await.0;
        self.start(Entrance::Resume).await
    }

    fn files(&self) -> ReplicaFiles {
        ReplicaFiles {
            data: self.builder.folder.clone(),
            log_dir: self.builder.log_dir.clone(),
            map_bytes: map_size::to_reserve(self.builder.map_bytes),
        }
    }

    async fn prune_retired(&self) {
        let ReplicaFiles { data, log_dir, .. } = self.files();
        let mut folders = log_dir.into_iter().chain([data]).filter(|it| it.exists());
        let prune = move || folders.try_for_each(|it| retire::keep_newest(&it, RETIRED_MAX));
        if let Ok(Err(fault)) = run_blocking(prune).await {
            tracing::warn!(error = %Error::from(fault), "retired folders cannot be deleted");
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

    fn set_group(&mut self, group: Option<GroupOrigin>) {
        self.best_survivor = None;
        self.lost_since = None;
        self.clients.set_group(group.map_or(0, |group| group.id));
        let mut own = self.roster.own();
        (own.group, own.majority_lost, own.told_to_refound) = (group, None, None);
    }

    fn is_served_by_member(&self) -> bool {
        matches!(*self.shared.route.borrow(), CallRoute::Member(_))
    }

    async fn act(&mut self, round: &Round) -> Result<()> {
        self.look_for_two_groups(round);
        let own = self.presence();
        if let Some(successor) = own.group.and_then(|group| round.successor_of(group)) {
            self.shared.route.send_replace(CallRoute::None);
            self.retire(Disposal::Keep).await?;
            self.leader = None;
            self.set_group(Some(successor));
            self.shared.events.push(GroupEvent::Refounded { group: successor.id });
            self.roster.prompted.notify_one();
            return self.vacate().await;
        }
        for founding in round.answers.values().filter_map(|(_, it)| it.founding.as_ref()) {
            if let Some(record) = BootstrapRecord::decode(founding)
                && record.id_by_incarnation(own.incarnation).is_some()
                && self.roster.commit_to(record.origin(), own.incarnation)
            {
                return self.start(Entrance::Found(record)).await;
            }
        }
        let leader = round.answers.values().find(|(_, it)| is_leader_for(&own, &it.callee));
        let named = || round.nodes().filter(|it| is_of_group(&own, it)).find_map(Presence::leader);
        self.leader = leader.map(|it| &it.0).or_else(|| named().map(|it| &it.1)).cloned();
        let names_members = |it: &Located| !it.members.is_empty() && is_of_group(&own, &it.callee);
        if let Some((_, it)) = leader.or(round.answers.values().find(|(_, it)| names_members(it))) {
            self.members = it.members.iter().map(|(_, address)| address.clone()).collect();
        }
        if leader.is_none() && own.leader().is_none() {
            return self.act_without_leader(round).await;
        }
        {
            let mut own = self.roster.own();
            (own.leaderless_since, own.majority_lost, own.told_to_refound) = (None, None, None);
        }
        (self.unchanged, self.best_survivor, self.foreign_since) = (None, None, None);
        self.lost_since = None;
        self.majority_lost.ends();
        self.sessions_awaited.ends();
        if let Some((address, located)) = leader.filter(|_| !own.leads()) {
            self.follow(address, located).await?;
        }
        let is_staying = self.roster.own().leaving_since.is_none();
        let may_start = !self.is_told_to_wait || own.leads() || *self.shared.has_started.borrow();
        // A member without a permit still serves serializable reads, as of a configuration.
        let has_joined =
            |it: &MemberContext| it.health().problems.iter().all(|it| *it == Problem::NoPermit);
        if self.context().is_some_and(|it| is_staying && may_start && has_joined(&it)) {
            match self.roster.anchor.as_ref().filter(|it| it.rules().record().is_none()) {
                // The member has resumed from its folder, and the store's address may be wrong.
                Some(anchor) => self.shared.awaited.set(self.awaited_of_anchor(anchor)),
                None => self.shared.rollout.note_joined(),
            }
            self.serve_by_member();
        }
        Ok(())
    }

    fn look_for_two_groups(&mut self, round: &Round) {
        round.nodes().for_each(|node| self.roster.look_for_two_groups(node));
        if !self.roster.report().sees_two_groups {
            self.two_groups.ends();
        } else if self.two_groups.holds().is_some() {
            tracing::error!(group = self.roster.name, "{}", crate::types::Alarm::TwoGroups);
        }
    }

    /// Does what the leader at `address` has answered.
    async fn follow(&mut self, address: &str, leader: &Located) -> Result<()> {
        if self.group().is_none() {
            let report = leader.callee.replica.as_ref();
            if report.is_some_and(|it| it.options.heartbeat != self.builder.timing.heartbeat) {
                return Err(Reason::TimingDiffers.into());
            }
            if report.is_some_and(|it| it.sees_two_groups) {
                self.shared
                    .awaited
                    .set(format!("one group to join: {}", crate::types::Alarm::TwoGroups));
                return Ok(());
            }
            self.set_group(leader.callee.group);
            self.report_replacement()?;
        }
        if let Some(report) = &leader.callee.replica {
            self.roster.note_leader(&report.details);
        }
        self.is_told_to_wait =
            matches!(leader.instruction, Some(Instruction::Join | Instruction::Wait));
        let attempt = match (leader.instruction, self.node.is_some()) {
            // Delete the files only after a majority has answered. That majority has every acknowledged write.
            (Some(Instruction::Stop), true) => match self.connect(address, leader).await {
                Ok(()) => {
                    self.retire(Disposal::Delete).await?;
                    self.roster.prompted.notify_one();
                    return self.vacate().await;
                }
                failed => failed,
            },
            (Some(Instruction::Leave), true) => {
                self.connect(address, leader).await.map(|()| self.roster.set_leaving(true))
            }
            (_, true) => Ok(()),
            (Some(Instruction::Join), false) => {
                if self.restored.is_some() {
                    self.retire(Disposal::Keep).await?;
                }
                self.shared.awaited.set(format!("the data of the group at {address}"));
                match self.start(Entrance::Join(address.to_owned())).await {
                    Err(error) if error.kind() != ErrorKind::Storage => {
                        self.vacate().await.map(|()| Err(error))?
                    }
                    joined => Ok(joined?),
                }
            }
            (Some(Instruction::Wait), false) if !*self.shared.has_started.borrow() => {
                self.shared.awaited.set(match self.presence().address.is_empty() {
                    true => format!(
                        "its own address to appear in {}. Without that, set advertise",
                        self.autopilot.source()
                    ),
                    false => {
                        "the group to have its voters, and enough copies of its data".to_owned()
                    }
                });
                Ok(())
            }
            (_, false) if matches!(*self.shared.route.borrow(), CallRoute::Remote(_)) => Ok(()),
            (_, false) => self.connect(address, leader).await,
        };
        match attempt {
            Ok(()) => drop(self.failing.ends()),
            Err(error) => {
                self.shared.awaited.set(format!("the group at {address}: {error}"));
                if self.failing.holds().is_some() {
                    tracing::warn!(%error, "the replica cannot join or reach its group, and tries again");
                }
            }
        }
        Ok(())
    }

    /// Sends the client's calls to remote members from now on. Fails unless the group serves a linearizable read.
    async fn connect(&self, address: &str, leader: &Located) -> Result<()> {
        let own = self.presence().member_id();
        let others =
            leader.members.iter().filter(|(id, _)| Some(*id) != own).map(|(_, it)| it.clone());
        let endpoints = others.chain([address.to_owned()]).collect();
        let (autopilot, listen) =
            (self.autopilot.clone(), self.builder.listen.clone().unwrap_or_default());
        let lookup: Lookup = Arc::new(move || {
            let (autopilot, listen) = (autopilot.clone(), listen.clone());
            async move { autopilot.look_up(&listen).await.addresses.into_iter().collect() }.boxed()
        });
        let (group, timeout) = (self.group().map_or(0, |it| it.id), self.builder.timing.patience());
        let members =
            connect_router(endpoints, group, self.builder.security.clone(), timeout, lookup)
                .await?;
        let read = Query {
            txn: TxnOp::default(),
            consistency: Consistency::Linearizable,
            revision_min: None,
        };
        members.clone().oneshot(Call { request: Request::Query(read), timeout }).await?;
        self.shared.route.send_replace(CallRoute::Remote(members));
        self.shared.rollout.note_joined();
        self.shared.has_started.send_replace(true);
        Ok(())
    }

    /// Sends the client's calls to this replica's own member from now on.
    fn serve_by_member(&self) {
        if let Some(context) = self.context().filter(|_| !self.is_served_by_member()) {
            self.shared.route.send_replace(CallRoute::Member(Service::new(Gateway::new(context))));
            self.shared.has_started.send_replace(true);
        }
    }

    /// Starts a member. If the folder holds none and `entrance` is `Resume`, opens a vacancy instead.
    async fn start(&mut self, entrance: Entrance) -> Result<()> {
        self.release().await?;
        let mut builder = self.builder.clone();
        if matches!(entrance, Entrance::Join(_)) {
            builder.patience = self.roster.heartbeats(ATTEMPT_HEARTBEATS);
        }
        let start =
            ReplicaStart { roster: Arc::clone(&self.roster), seeds: self.listed.clone(), entrance };
        let node = match builder.open(Start::Replica(start)).await? {
            Opened::Member(node) => node,
            Opened::Vacant(restored) => {
                self.restored = restored;
                return self.vacate().await;
            }
        };
        let (mut events, shared) = (node.events(), Arc::clone(&self.shared));
        self.forwarding.spawn(async move {
            while let Some(event) = events.recv().await {
                // The replica goes on if the group removes its member. It reports its own failure by itself.
                if !matches!(event, GroupEvent::Failed { .. }) {
                    shared.events.push(event);
                }
            }
        });
        self.set_group(Some(node.shared().origin()));
        self.shared.authenticator.send_replace(Some(node.authenticator()));
        self.shared.member.send_replace(Some(Arc::clone(node.shared())));
        (self.node, self.restored, self.searched, self.unchanged) = (Some(node), None, None, None);
        self.roster.own().leaderless_since = None;
        Ok(())
    }

    /// Closes the vacancy or stops the member, whichever the replica has.
    async fn release(&mut self) -> Result<()> {
        if let Some(vacancy) = self.vacancy.take() {
            vacancy.close().await;
        }
        let Some(node) = self.node.take() else { return Ok(()) };
        if self.is_served_by_member() {
            self.shared.route.send_replace(CallRoute::None);
        }
        self.shared.member.send_replace(None);
        self.shared.authenticator.send_replace(None);
        // The group has usually removed the member, so its waiting requests could not succeed.
        node.shared().end_waits();
        let closed = node.shutdown().await;
        let _ = timeout(self.builder.timing.patience(), self.forwarding.join_next()).await;
        for alarm in self.shared.events.alarms() {
            self.shared.events.push(GroupEvent::AlarmCleared { alarm });
        }
        self.roster.forget_reports();
        self.roster.set_leaving(false);
        closed
    }

    /// Stops the member, if there is one, and empties the folder.
    async fn retire(&mut self, disposal: Disposal) -> Result<()> {
        let has_data = self.node.is_some() || self.restored.take().is_some();
        self.release().await?;
        let (data, log_dir) = (self.builder.folder.clone(), self.builder.log_dir.clone());
        let (lock, disposal) =
            (lock_folder(&data).await?, if has_data { disposal } else { Disposal::Delete });
        let kept = run_blocking(move || {
            let _lock = lock;
            if !has_data {
                // Another replica may have taken the log folder since this one started.
                MemberFolders::new(&data, log_dir.as_deref())?.check()?;
            }
            retire::retire(&data, log_dir.as_deref(), disposal)
        });
        match kept.await?? {
            Some(_) if self.roster.anchor.is_some() => self.prune_retired().await,
            kept => log_kept(kept),
        }
        if has_data {
            self.roster.own().incarnation = random_incarnation();
        }
        Ok(())
    }

    /// Opens the port as a replica that is not a member.
    async fn vacate(&mut self) -> Result<()> {
        // A start that has failed ends its runtime, and so closes its port. A simulation has no such runtime.
        if crate::world::is_simulated() {
            sleep(Duration::from_millis(1)).await;
        }
        self.roster.own().restored = self.restored.map_or(0, |base| base.revision);
        self.vacancy = Some(Vacancy::open(&self.builder, &self.roster).await?);
        Ok(())
    }
}

/// Whether `node` is in the group of `own`, or in any group of that name if `own` has none yet.
fn is_of_group(own: &Presence, node: &Presence) -> bool {
    node.name == own.name && own.group.is_none_or(|group| node.is_in(group.id))
}

fn is_leader_for(own: &Presence, node: &Presence) -> bool {
    node.leads() && is_of_group(own, node)
}

fn is_removal(error: &Error) -> bool {
    matches!(error.reason(), Reason::MemberRemoved { .. })
}

fn founder(node: &Presence) -> Founder {
    Founder { address: node.address.clone(), incarnation: node.incarnation }
}

fn log_kept(folder: Option<std::path::PathBuf>) {
    if let Some(folder) = folder {
        tracing::warn!(
            folder = %folder.display(),
            "the replica's earlier data is set aside, and may have writes that its group lacks: delete the folder, or read it \
             with `quorate recover`"
        );
    }
}

/// The error of a task that has ended without a result.
pub(super) fn panicked(text: &str) -> Error {
    Fault::assertion(format!("the task of the replica has panicked: {text}")).into()
}
