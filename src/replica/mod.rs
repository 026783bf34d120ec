//! A *replica*: one of the identical processes of a service, usually pods, which run a *group* (a
//! Raft cluster) among themselves. A replica is a voter, a learner or only a client, as the Raft
//! leader decides ([`crate::replica::autopilot`]). The application has one client throughout.
//!
//! One state machine decides what the replica does, and one driver does it. Begin with [`machine`].
//!
//! # What prevents split brain
//!
//! While a majority of the voters runs, Raft does. The risk comes when pods lose their disks, and
//! the replicas that are left have to *found* (bootstrap) a new group although the old one may only
//! be cut off from them.
//!
//! - **With an anchor** (an external store), a group serves only while it holds a *permit* (a
//!   lease) from that store: 30 s by default. [`renewal`] renews it only for a leader with a
//!   majority. A replica founds a new group only after the permit has expired or the old group has
//!   provably stopped, and only if it wins a compare-and-swap in the store.
//!   [`crate::anchor::rules`] has the rules and an example.
//! - **Without an anchor**, the replicas rely on their list of peers. They found a group by
//!   themselves only if every listed address answers, and none has a member with data. If such a
//!   member is left, the group stays down until an operator asserts that the lost voters are gone.
//!   [`machine::founding`] has the rules, and `docs/replicas.md` says what the list must guarantee.
//!
//! # Files
//!
//! | file | what it does |
//! |---|---|
//! | [`machine`] | decides when to found, join, serve and leave, without I/O and without a clock |
//! | [`driver`] | the task that observes, asks the other replicas, and carries the steps out |
//! | [`probe`] | the answers to one probe of the other replicas, and what follows from them |
//! | [`renewal`] | the task that reads the anchor's record, and renews the permit |
//! | [`deployment`] | the hooks of the replica's member, which lead to the next three |
//! | [`autopilot`] | on the Raft leader: keeps the wanted voters and learners |
//! | [`saving`] | on the Raft leader: saves writes in the anchor, and keeps within the permit |
//! | [`protection`] | on the Raft leader: tells the replicas that authentication is on |
//! | [`roster`] | what the replica knows about itself and about the others |
//! | [`member_files`] | turns the files of a stopped member into the first state of a new group |
//! | [`stored_group`] | for tools: reads an anchor, and replaces its data |
//! | [`options`], [`from_options`] | the options |
//! | [`peers`] | the lookup of the peers |
//! | [`shared`] | what the driver shares with the application |
//! | [`log`], [`awaited`] | what the replica tells its operator |
//! | [`locate_port`] | the port of a replica that is not a member |
//! | [`directory_note`] | what a process leaves for the next one on its directory |
//! | [`saved_keys`] | reads the keys in the anchor's saved state |
//!
//! Invariant: a replica deletes the files of its member at once only if they have no write, or if
//! the group has removed the member and a majority has answered since. It sets all others aside.

mod autopilot;
mod awaited;
mod deployment;
mod directory_note;
mod driver;
mod from_options;
mod locate_port;
mod log;
mod machine;
mod member_files;
mod options;
mod peers;
mod probe;
mod protection;
mod renewal;
mod roster;
mod saved_keys;
mod saving;
mod shared;
mod stored_group;

#[cfg(test)]
pub(crate) use member_files::ReplicaFiles;
pub use options::Autopilot;
pub use stored_group::{AnchorContents, AnchorDraft, RecordInfo, StoredGroup, Takeover};

use crate::api::address;
use crate::client::Client;
use crate::client::group_events::GroupEvents;
use crate::client::relay::{self, RelayRoute};
use crate::client::runtime::{ForkSafe, RuntimeHandle};
use crate::error::{Error, Fault, Reason, Result};
use crate::node::{
    Authenticator, NodeBuilder, NodeOptions, PrivateRuntime, StartReporter, TIMEOUT,
};
use crate::replica::autopilot::manager::is_last;
use crate::replica::roster::Roster;
use crate::types::{BackupInfo, GroupEvent, Health, NodeId, Problem, Status};
use driver::ReplicaDriver;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use machine::observed::{RolloutState, SETTLED_HEARTBEATS};
use peers::Peers;
use shared::ReplicaShared;
use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWrite;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

/// The longest wait of the destructor for the removal of the member.
const DROP_WITHIN: Duration = Duration::from_secs(2);

/// One of the identical processes of a service, which form a group and manage its members by
/// themselves. Returned by [`NodeBuilder::autopilot`].
///
/// Call [`shutdown`](Self::shutdown) when the process is told to stop.
/// Dropping a replica ends its sessions, and blocks for up to two more seconds to give its vote
/// back. Unlike `shutdown`, it does not wait for another replica to copy the data.
///
/// ```no_run
/// # async fn f() -> quorate::Result<()> {
/// use quorate::{Autopilot, Node};
///
/// let builder = Node::builder("data").listen("0.0.0.0:7401").group_name("billing").plaintext();
/// let replica = builder.autopilot(Autopilot::dns("billing-peers:7401", 3)).await?;
/// replica.client().put("greeting", "hello").await?;
/// replica.shutdown().await
/// # }
/// ```
pub struct Replica(ForkSafe<ReplicaParts>);

struct ReplicaParts {
    shared: Arc<ReplicaShared>,
    roster: Arc<Roster>,
    client: Client,
    clients: RuntimeHandle,
    patience: Duration,
    /// How long the destructor waits for the group to remove the member.
    drop_within: Duration,
    is_directory_durable: bool,
    task: JoinSet<Result<()>>,
    runtime: PrivateRuntime,
}

impl NodeBuilder {
    /// Starts one of the identical replicas of a service. The replicas find each other, found one group, and replace its
    /// members by themselves. [Replicas](crate::_docs::replicas) says what that guarantees.
    ///
    /// The builder needs [`listen`](Self::listen) and [`group_name`](Self::group_name). A replica that listens on
    /// `0.0.0.0` finds its own address by itself. The directory may be empty, or hold a member of the
    /// group.
    ///
    /// The call returns when the replica is ready. It also returns if the directory holds a member
    /// whose group has had no Raft leader for five seconds, or if a member is still catching up
    /// after [`patience`](Self::patience).
    ///
    /// # Errors
    ///
    /// - [`Reason::BadOption`] or [`Reason::BadAddress`] at once, if an option is missing or invalid.
    /// - [`Reason::FoundersDiffer`] if the peers belong to a group with another name, or if replicas that would found
    ///   the group differ in `expect`, `voters` or `heartbeat`. [`Reason::TimingDiffers`] if the group has another
    ///   heartbeat.
    /// - [`Reason::BadMembers`] if the directory is a copy of the directory of a running member.
    /// - [`Reason::Unreachable`], with what the replica has waited for, if it has no group after
    ///   [`patience`](Self::patience).
    /// - If the directory is in use, damaged or has another format, or the replica cannot listen on its address.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future is the same as dropping the replica.
    pub async fn autopilot(self, autopilot: Autopilot) -> Result<Replica> {
        Replica::start(autopilot.added_to(self), |replica| replica.started().boxed()).await
    }

    /// Starts a replica like [`autopilot`](Self::autopilot), but returns as soon as the directory
    /// and the port are open. The application can then answer probes with
    /// [`Replica::rollout_waits_for`], and can shut the replica down in order, while the replica
    /// looks for its group. Requests wait for the group until their timeout.
    ///
    /// # Errors
    ///
    /// As for `autopilot`, if an option, the directory or the port is at fault.
    /// [`Replica::started`] returns the other errors.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future is the same as dropping the replica.
    ///
    /// ```no_run
    /// # async fn f(builder: quorate::NodeBuilder) -> quorate::Result<()> {
    /// let replica = builder.open_replica(quorate::Autopilot::dns("billing-peers:7401", 3)).await?;
    /// // Serve the probes from here on.
    /// replica.started().await?;
    /// # Ok(()) }
    /// ```
    pub async fn open_replica(self, autopilot: Autopilot) -> Result<Replica> {
        Replica::start(autopilot.added_to(self), |replica| replica.opened().boxed()).await
    }
}

impl Replica {
    /// Starts a replica, and returns it after `wait`. Boxes the future, so that its code is
    /// compiled once in this crate.
    fn start(
        options: NodeOptions,
        wait: fn(&Replica) -> BoxFuture<'_, Result<()>>,
    ) -> BoxFuture<'static, Result<Replica>> {
        Box::pin(async move {
            let replica = Self::spawn(options)?;
            if let Err(error) = wait(&replica).await {
                // Release the port and the directory before the caller gets the error.
                let _ = replica.shutdown().await;
                return Err(error);
            }
            Ok(replica)
        })
    }

    fn spawn(mut options: NodeOptions) -> Result<Self> {
        options.settle()?;
        options.check_replica()?;
        options::warn_of_placeholder(options.name());
        let anchor = options.link_anchor()?;
        let peers = Peers::new(&options, anchor.as_ref());
        let listen = options.listen_address();
        if options.advertise.is_some() || address::parse(listen).is_ok_and(|(_, port)| port == 0) {
            options.own_address()?;
        }
        let address = match options.own_address() {
            Err(_) if !options.has_list() => Some(crate::wire::default_address(listen)?),
            own => own.ok(),
        };
        let name = options.name().to_owned();
        let roster =
            Arc::new(Roster::new(name, address, options.announced(), options.host(), anchor));
        // The application may change its working directory before the replica starts a member.
        options.data_dir = std::path::absolute(options.dir()).ok().or(options.data_dir);
        options.log_dir = options.log_dir.map(|path| std::path::absolute(&path).unwrap_or(path));
        let runtime = PrivateRuntime::start()?;
        let shared = Arc::new(ReplicaShared::default());
        shared.awaited.set(format!("the replicas in {}", peers.source()));
        let clients = RuntimeHandle::of_replica(runtime.handle()).with_timer(runtime.timer());
        let diagnosed = Arc::clone(&roster);
        let no_permit = || Error::from(Reason::NoLeader).worded(Problem::NoPermit.to_string());
        let diagnosis = Arc::new(move || diagnosed.lacks_permit().then(no_permit));
        let service = relay::service(shared.route.subscribe());
        let client = Client::of_replica(service, clients.clone(), TIMEOUT, Some(diagnosis));
        clients.set_group(0);
        let is_directory_durable = options.durable_folder;
        let leave_within = roster.options.leave_within.min(DROP_WITHIN);
        let mut parts = ReplicaParts {
            shared: Arc::clone(&shared),
            roster: Arc::clone(&roster),
            client,
            clients: clients.clone(),
            patience: options.patience(),
            drop_within: if is_directory_durable { Duration::ZERO } else { leave_within },
            is_directory_durable,
            task: JoinSet::new(),
            runtime,
        };
        let driver = ReplicaDriver::new(options, peers, &shared, &roster, clients);
        parts.task.spawn_on(run(driver, shared, roster), &parts.runtime.handle());
        Ok(Self(ForkSafe::new(parts)))
    }

    async fn opened(&self) -> Result<()> {
        let mut has_opened = self.0.shared.has_opened.subscribe();
        let opened = async move { has_opened.wait_for(|is_set| *is_set).map(|_| Ok(())).await };
        self.unless_failed(opened).await
    }

    /// Waits until a replica from [`NodeBuilder::open_replica`] has started, which is when
    /// [`NodeBuilder::autopilot`] would return.
    ///
    /// # Errors
    ///
    /// As for `autopilot`. After [`Reason::Unreachable`] the replica still looks for its group.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again. Each call has the whole
    /// [`patience`](NodeBuilder::patience).
    pub async fn started(&self) -> Result<()> {
        let shared = Arc::clone(&self.0.shared);
        let patience = self.0.patience;
        let started = self.unless_failed(async move {
            let mut has_started = shared.has_started.subscribe();
            let mut renewed = shared.patience_renewed.subscribe();
            loop {
                select_biased! {
                    () = has_started.wait_for(|is_set| *is_set).map(drop) => return Ok(()),
                    _ = renewed.changed().fuse() => {}
                    () = sleep(patience).fuse() => break,
                }
            }
            if shared.member.borrow().is_none() {
                let detail =
                    format!("the replica has waited {patience:?} for {}", shared.awaited.get());
                return Err(Reason::Unreachable { detail }.into());
            }
            Ok(())
        });
        started.await
    }

    /// The replica's client. It is the same whether the replica is a member or not, and its sessions and watches go on
    /// when that changes. After a [refounding](GroupEvent::Refounded) it works with the new group, where a watch gets
    /// [`Reason::Compacted`].
    #[must_use]
    pub fn client(&self) -> Client {
        self.0.client.clone()
    }

    /// The id of this replica's member, or `None` while the replica is a client.
    #[must_use]
    pub fn member_id(&self) -> Option<NodeId> {
        self.0.shared.member.borrow().as_ref().map(|context| context.identity.node.into())
    }

    /// The status of this replica's member, or `None` while the replica is a client. Never waits.
    #[must_use]
    pub fn status(&self) -> Option<Status> {
        let member = self.0.shared.member.borrow().clone();
        member.map(|context| context.status())
    }

    /// The address at which others reach this replica. `None` while a replica that listens on
    /// `0.0.0.0` has not found its address.
    #[must_use]
    pub fn address(&self) -> Option<String> {
        self.0.roster.own().address.clone()
    }

    /// The interval of the Raft leader's [heartbeats](NodeBuilder::heartbeat).
    #[must_use]
    pub fn heartbeat(&self) -> Duration {
        self.0.roster.heartbeats(1)
    }

    /// The [authenticator](crate::Node::authenticator) of this replica's member, or `None` while
    /// the replica is a client. It ends with that [member](Self::member_id).
    #[must_use]
    pub fn authenticator(&self) -> Option<Authenticator> {
        self.0.shared.authenticator.borrow().clone()
    }

    /// Writes a backup of the group, from the replica's own member or from a remote one.
    ///
    /// # Errors
    ///
    /// As for [`Client::backup`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves an incomplete backup.
    pub async fn backup(&self, writer: impl AsyncWrite + Unpin + Send) -> Result<BackupInfo> {
        self.0.client.backup(writer).await
    }

    /// For a test: ends the replica's sessions, but keeps its vote, as a crash would.
    #[cfg(feature = "sim")]
    #[doc(hidden)]
    pub fn crash(mut self) {
        self.0.drop_within = Duration::ZERO;
    }

    /// Whether the replica's client can be served, and if not, why. Never waits. Use `is_alive` for
    /// a liveness probe, and [`rollout_waits_for`](Self::rollout_waits_for) for a readiness probe.
    #[must_use]
    pub fn health(&self) -> Health {
        let ReplicaParts { shared, roster, .. } = &*self.0;
        let route = self.route();
        let member = || shared.member.borrow().clone().filter(|member| member.failure().is_none());
        let mut problems = Vec::new();
        if let RelayRoute::Ended(cause) = &route {
            problems.push(Problem::Failed { cause: cause.to_string() });
        } else if matches!(route, RelayRoute::Remote(_))
            && roster.report().leaderless_for < roster.heartbeats(10)
        {
            problems.extend(roster.lacks_permit().then_some(Problem::NoPermit));
        } else if let Some(member) = member() {
            let mut health = member.health();
            // A new member serves the client only after it has got a vote that is vacant.
            if health.is_ready && !*shared.has_started.borrow() {
                health.is_ready = false;
                health.problems.push(Problem::Behind { entries: 0 });
            }
            return health;
        } else {
            let own = roster.own().clone();
            problems.push(Problem::NoLeader);
            problems.extend(
                own.lost_majority.map(|lost| Problem::MajorityLost { copies: lost.copies }),
            );
            problems.extend(own.is_cut_off.then_some(Problem::CutOff));
            let fault = shared.disk_fault.borrow().as_ref().map(Error::to_string);
            problems.extend(fault.map(|cause| Problem::Failed { cause }));
        }
        let is_alive = !matches!(route, RelayRoute::Ended(_));
        let is_ready = problems.is_empty();
        Health { is_alive, is_ready, has_leader: is_ready, behind: None, problems }
    }

    /// A forked child must not take the lock of the route, which a thread of its parent may hold.
    fn route(&self) -> RelayRoute {
        if self.0.clients.is_forked() {
            return RelayRoute::Ended(self.0.clients.closed());
        }
        self.0.shared.route.borrow().clone()
    }

    /// What a rolling update has to wait for before it stops another replica, or `None` if it may
    /// go on. Use it for the readiness probe, from [`NodeBuilder::open_replica`] on. Never waits.
    ///
    /// - The update waits until this replica has joined a group, or restarts as a voter of one.
    /// - With [`accept_data_loss`](Autopilot::accept_data_loss), it also goes on when the other
    ///   addresses have shown for five seconds that no member runs there.
    /// - With an anchor, it goes on when the record has missed a renewal, and no Raft leader
    ///   answers. It waits while the group that this replica has joined is too large for the
    ///   anchor.
    /// - After that, the result is `None` until the replica fails. So a lost majority does not
    ///   take the service out of its load balancer.
    ///
    /// ```
    /// fn readiness_probe(replica: &quorate::Replica) -> (u16, String) {
    ///     match replica.rollout_waits_for() {
    ///         Some(what) => (503, format!("waiting for {what}")),
    ///         None => (200, "ready".to_owned()),
    ///     }
    /// }
    /// ```
    #[must_use]
    pub fn rollout_waits_for(&self) -> Option<String> {
        if let RelayRoute::Ended(cause) = self.route() {
            return Some(format!("a restart of this process: {cause}"));
        }
        if let Some(usage) = &*self.0.shared.excess.borrow() {
            return Some(awaited::of_excess(usage));
        }
        self.0.shared.holds_rollout().then(|| self.0.shared.awaited.get())
    }

    /// Offers the vote to the replicas that stay, because this process may be killed before its
    /// shutdown. The client goes on. A replica with a durable directory returns, and keeps its
    /// vote.
    pub(crate) fn begin_drain(&self) {
        if !self.0.is_directory_durable {
            self.0.roster.begin_drain();
        }
    }

    /// Whether a working group has served this replica at some time, or the anchor has the saved
    /// data of any group that this replica can join.
    pub(crate) fn can_read_configs(&self) -> bool {
        let relies_on_anchor = self.0.roster.anchor.as_ref().is_some_and(|link| !link.is_adopting);
        self.0.shared.rollout() == RolloutState::Joined || relies_on_anchor
    }

    pub(crate) fn has_been_ready(&self) -> bool {
        self.0.shared.has_been_ready()
    }

    /// Whether the previous process on the directory has not shut down. It takes an anchor to know.
    pub(crate) fn follows_crash(&self) -> bool {
        self.0.roster.own().earlier_process.is_some()
    }

    pub(crate) fn newer_saved_states(&self) -> Option<watch::Receiver<()>> {
        Some(self.0.roster.anchor.as_ref()?.newer_saved_states.subscribe())
    }

    /// A function that reads the keys in the saved state, if the replica has an anchor.
    pub(crate) fn saved_keys(&self) -> Option<impl Fn() -> saved_keys::SavedKeysRead + use<>> {
        Some(saved_keys::reader(self.0.roster.anchor.clone()?, self.client()))
    }

    /// Subscribes to the events of this replica's member, whenever it has one, and to refoundings. The stream ends when
    /// the replica has ended.
    pub fn events(&self) -> GroupEvents {
        GroupEvents::of((!self.0.clients.is_forked()).then_some(&self.0.shared.events))
    }

    /// Waits until [`health`](Self::health) reports that the replica is ready. The call has no time limit.
    ///
    /// # Errors
    ///
    /// If the replica fails during the wait, the cause of that failure.
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn ready(&self) -> Result<()> {
        let pause = self.0.roster.heartbeats(1) / 4;
        while !self.health().is_ready {
            self.unless_failed(async move { sleep(pause).map(Ok).await }).await?;
        }
        Ok(())
    }

    /// Completes when the replica has failed, and returns the cause. End the process then. The
    /// removal of its member is no failure. Neither is a fault of its disk after the replica has
    /// been ready: it then works [as a client, without data](crate::admin::Alarm::NoCopy).
    ///
    /// # Cancel safety
    ///
    /// May be dropped and called again.
    pub async fn failed(&self) -> Error {
        let failed = self.unless_failed(std::future::pending()).await;
        failed.err().unwrap_or_else(|| Reason::Closed.into())
    }

    /// Runs `work` on the replica's runtime, until it completes or the replica ends.
    async fn unless_failed(
        &self,
        work: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<()> {
        if self.0.clients.is_forked() {
            return Err(self.0.clients.closed());
        }
        let mut route = self.0.shared.route.subscribe();
        let ended = async move {
            loop {
                if let RelayRoute::Ended(error) = &*route.borrow_and_update() {
                    return Err(error.clone());
                }
                route.changed().await.map_err(|_| Reason::Closed)?;
            }
        };
        let first = async {
            select_biased! { ended = ended.fuse() => ended, done = work.fuse() => done }
        };
        self.0.runtime.run(Box::pin(first)).await
    }

    /// Ends the replica's sessions, hands its Raft leadership and its vote to other replicas, and
    /// leaves the group. That waits for a replacement for up to
    /// [`leave_within`](Autopilot::leave_within). With
    /// [`durable_folder`](Autopilot::durable_folder) the replica stays a member.
    ///
    /// # Errors
    ///
    /// - [`Reason::DeadlinePassed`] if the replica has stopped without giving its vote back, so
    ///   that other members still count on it. The last replica of a group gets this error only
    ///   if it has an anchor, and could not leave all data there.
    /// - If the replica has failed before, the cause of that failure. Likewise the fault of its
    ///   disk, if it has neither the data nor a Raft leader.
    /// - The errors of [`Node::shutdown`](crate::Node::shutdown).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future is the same as dropping the replica.
    pub async fn shutdown(mut self) -> Result<()> {
        let clients = self.0.clients.clone();
        let patience = self.0.roster.heartbeats(10);
        let _ =
            self.unless_failed(async move { clients.end_sessions(patience).map(Ok).await }).await;
        if self.0.clients.is_forked() {
            return Err(self.0.clients.closed());
        }
        self.0.shared.stops.send_replace(true);
        let ended = tokio::task::coop::unconstrained(self.0.task.join_next()).await;
        self.0.clients.end();
        self.0.runtime.end().await;
        ended.and_then(Result::ok).unwrap_or_else(|| Err(Reason::Closed.into()))?;
        self.0.shared.kept_vote.get().cloned().map_or(Ok(()), Err)
    }
}

/// Runs the replica's task, and reports its failure. The anchor and the function that lists the
/// peers are the application's code, and may panic.
async fn run(driver: ReplicaDriver, shared: Arc<ReplicaShared>, roster: Arc<Roster>) -> Result<()> {
    let report_start = async {
        let founding = roster.heartbeats(SETTLED_HEARTBEATS);
        let permit = roster.anchor.as_ref().map(|anchor| anchor.permit).unwrap_or_default();
        let reporter = StartReporter::start(shared.awaited.clone(), founding + permit);
        let _ = shared.has_started.subscribe().wait_for(|is_set| *is_set).await;
        drop(reporter);
        std::future::pending().await
    };
    let may_be_refused = driver.check_new_group().is_err();
    let renewals = async {
        // A refused replica must leave no blank record, which would tie the anchor to a wrong name.
        if may_be_refused {
            let _ = shared.has_opened.subscribe().wait_for(|is_set| *is_set).await;
        }
        renewal::run(&roster, shared.member.subscribe()).await
    };
    let replica = async {
        select_biased! {
            outcome = driver.run().boxed().fuse() => outcome,
            never = renewals.boxed().fuse() => never,
        }
    };
    let outcome = select_biased! {
        never = report_start.fuse() => never,
        outcome = AssertUnwindSafe(replica).catch_unwind().fuse() => outcome,
    };
    let outcome = outcome.unwrap_or_else(|panic| {
        let text = crate::util::poison::panic_text(&*panic);
        Err(Fault::assertion(format!("the task of the replica has panicked: {text}")).into())
    });
    if let Err(error) = &outcome {
        shared.route.send_replace(RelayRoute::Ended(error.clone()));
        shared.events.push(GroupEvent::Failed { cause: error.to_string() });
    }
    shared.events.close();
    outcome
}

/// Makes the member leave without a replacement. Returns when it has left, or when it cannot.
async fn leave_at_once(shared: Arc<ReplicaShared>, roster: Arc<Roster>) {
    roster.own().must_leave_now = true;
    shared.stops.send_replace(true);
    let is_needed = || match roster.anchor {
        // The last replica still has to close the record.
        Some(_) => !matches!(*shared.route.borrow(), RelayRoute::Ended(_)),
        None => shared.member.borrow().as_deref().is_some_and(|member| !is_last(member)),
    };
    while is_needed() && roster.own().lost_majority.is_none() {
        sleep(Duration::from_millis(5)).await;
    }
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica").field("member", &self.member_id()).finish_non_exhaustive()
    }
}

impl Drop for ReplicaParts {
    fn drop(&mut self) {
        self.runtime.end_sessions_blocking(&self.clients);
        if !self.drop_within.is_zero() && self.shared.member.borrow().is_some() {
            let leave = leave_at_once(Arc::clone(&self.shared), Arc::clone(&self.roster));
            self.runtime.block_on(leave.boxed(), self.drop_within);
        }
        self.clients.end();
        self.shared.events.close();
    }
}
