//! Starts a node: opens its data directory, reads its identity or else founds or joins a group, and begins to serve.

use super::builder::{Entrance, ReplicaStart, Start};
use super::handler::NodeHandler;
use super::waiting::{StartReporter, report_until_ready};
use super::{Node, NodeOptions, PrivateRuntime, RunningNode, log_directory};
use crate::api::member_leases::MemberLeases;
use crate::api::{Join, address};
use crate::client::SharedWrites;
use crate::client::runtime::RuntimeHandle;
use crate::client::sender::{CallTarget, Service};
use crate::error::{Error, Fault, Reason, Result};
use crate::fault::{Failpoint, failpoint};
use crate::lmdb::{self, DirectoryLock};
use crate::logging::{Awaited, IF_NO_MAJORITY};
use crate::member;
use crate::member::addresses::replaced::check_not_replaced;
use crate::member::backup::dropped_writes;
use crate::member::bootstrap::join;
use crate::member::bootstrap::{BootstrapState, Founders, RestoredBase};
use crate::member::integrity::repair::{RepairClient, StateRepair, distrust_damaged};
use crate::member::requests::gateway::Gateway;
use crate::member::running::{MemberParts, RaftMember};
use crate::raft::directories::MemberDirectories;
use crate::raft::identity::{Base, BootstrapRecord, Identity, Records};
use crate::raft::log::LogStore;
use crate::raft::replication::addresses::Addresses;
use crate::raft::state::State;
use crate::tuning::tuning;
use crate::util::erased::Tasks;
use crate::util::vec_map::VecMap;
use crate::wire::limits::ServerLimits;
use crate::wire::{self, ClientSlots, Endpoint, Listener, RpcClient};
use futures::future::BoxFuture;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

/// How long a start waits for the lock of the directory. The threads of a node that has just ended may still hold it.
const LOCK_PATIENCE: Duration = Duration::from_secs(3);

/// The result of a start.
pub(crate) enum Opened<T> {
    Member(T),
    /// A replica has found no member in its directory. The directory may have a restored backup.
    Vacant(Option<Base>),
}

impl NodeOptions {
    pub(super) async fn start_member(mut self, start: Start) -> Result<Node> {
        self.settle()?;
        match self.open(start).await? {
            Opened::Member(node) => Ok(node),
            Opened::Vacant(_) => {
                Err(Fault::assertion("only a replica starts without a member").into())
            }
        }
    }

    /// Call [`settle`](Self::settle) first.
    pub(crate) fn open(self, start: Start) -> BoxFuture<'static, Result<Opened<Node>>> {
        Box::pin(async move {
            let mut runtime = PrivateRuntime::start()?;
            let awaited = Awaited::default();
            awaited.set(self.own_files());
            let reporter = StartReporter::start(awaited.clone(), std::time::Duration::ZERO);
            let started = runtime.run(self.clone().run(start, awaited)).await;
            drop(reporter);
            match started {
                Ok(Opened::Vacant(restored)) => {
                    runtime.end().await;
                    Ok(Opened::Vacant(restored))
                }
                Ok(Opened::Member(running)) => {
                    let Identity { group, node, .. } = running.member.context.identity;
                    let leases = MemberLeases::new(group, node);
                    let client_runtime = RuntimeHandle::of_member(runtime.handle(), leases)
                        .with_timer(runtime.timer());
                    client_runtime
                        .metric_store()
                        .include(running.member.context.state.metrics.store());
                    let batches = Gateway::for_batches(Arc::clone(&running.member.context));
                    let writes = SharedWrites::batching(
                        Service::new(batches),
                        &client_runtime,
                        CallTarget::Local,
                    );
                    let mut node = Node { running: Some(running), client_runtime, writes, runtime };
                    node.start_session_tasks();
                    Ok(Opened::Member(node))
                }
                Err(error) => {
                    // Release the port and the directory before the caller gets the error.
                    runtime.end().await;
                    Err(error)
                }
            }
        })
    }

    /// The text that completes the log message "the start waits for …" while the node opens and checks its own files.
    fn own_files(&self) -> String {
        let log = self.log_dir.as_ref().map(|it| format!(" and {}", it.display()));
        format!(
            "its files in {}{}, which it locks, reads and checks. If they are not large, check the disk",
            self.dir().display(),
            log.unwrap_or_default()
        )
    }

    /// Starts the node after its options were checked. Runs on the node's own runtime.
    fn run(
        mut self,
        start: Start,
        awaited: Awaited,
    ) -> BoxFuture<'static, Result<Opened<RunningNode>>> {
        Box::pin(async move {
            // The order matters. Lock the directory before anything in it is changed, and read the
            // identity of the member before any connection is answered.
            let dirs = MemberDirectories::new(self.dir(), self.log_dir.as_deref())?;
            // Check that the data directory and the log directory belong together before locking.
            // Locking creates a missing directory, and a refused start must change nothing.
            dirs.check()?;
            let lock = Arc::new(lock_directory(self.dir()).await?);
            failpoint(Failpoint::StartLocked);
            member::backup::running_member::check_restored(self.dir())?;
            // Make the path absolute, because the application may change its working directory
            // while the node runs.
            self.data_dir = std::path::absolute(self.dir()).ok().or(self.data_dir);
            let listener = self.bind(&awaited).await?;
            awaited.set(self.own_files());
            let map_bytes = self.map_bytes();
            let log = self.open_log(&dirs, &lock, map_bytes).await?;
            failpoint(Failpoint::StartLogOpen);
            if let Start::Replica(replica) = &start {
                store_entrance(replica, &log).await?;
            }
            let found = Records::find(&log)?;
            if let Some(founding) = found.as_ref().and_then(|records| records.founding.as_ref()) {
                check_not_replaced(self.dir(), founding.group)?;
            }
            self.set_first_revision(found.as_ref(), &log, map_bytes)?;
            // Do not open a state that is marked as damaged or diverged. The repair below replaces
            // it with the state of another member, once this member knows its id.
            let mut repair = StateRepair::find(self.dir(), map_bytes)?;
            if let Some(repair) = &mut repair {
                repair.keep_state(|| dropped_writes::keep(self.dir(), &log, map_bytes))?;
            }
            let open = || self.open_state(map_bytes, &log);
            let mut state = match repair {
                Some(_) => None,
                None => match open() {
                    Ok(state) => Some(state),
                    Err(fault) => {
                        return Err(distrust_damaged(self.dir(), map_bytes, &log, fault).await);
                    }
                },
            };
            let mut records = Records::open(&log).await?;
            let base = state.as_ref().and_then(|state| state.base());
            let founds = matches!(start, Start::Solo | Start::Form(_));
            let restored = self.check_first_state(&mut state, &records, founds, map_bytes)?;
            let handler = NodeHandler::new(records.incarnation);
            let rpc_connections = self.max_client_connections();
            let limits = ServerLimits { rpc_connections, ..ServerLimits::default() };
            let server = listener.map(|it| wire::serve_with(it, Arc::new(handler.clone()), limits));
            let (solo, forms) = (matches!(start, Start::Solo), matches!(start, Start::Form(_)));
            let (mut seeds, mut deployment, addresses) = (Vec::new(), None, Addresses::default());
            // With port 0 the system has chosen the port.
            let bound = server.as_ref().map(|server| server.local_address().to_string());
            addresses.set_own(
                self.own_address().ok().or(bound.filter(|it| address::check_reachable(it).is_ok())),
            );
            let founders = match start {
                Start::Solo => Founders::alone(self.name()),
                Start::Form(founders) => {
                    seeds.clone_from(&founders.addresses);
                    founders
                }
                Start::Replica(replica) => {
                    let own = replica.deployment.presence();
                    if let (Entrance::Join(leader), None) = (replica.entrance, &records.founding) {
                        // The leader has answered under this replica's group name. The group itself
                        // may have none.
                        let mut unnamed = self.clone();
                        unnamed.group_name = None;
                        let group = own.group.map(|group| group.id);
                        unnamed
                            .request_join(
                                &mut records,
                                &log,
                                base,
                                (&[leader], group),
                                &own.address,
                                &awaited,
                            )
                            .await?;
                    }
                    let Some(founding) = &records.founding else {
                        if let Some(state) = &state {
                            state.close(tuning().shutdown_grace);
                        }
                        log.close(tuning().shutdown_grace);
                        return Ok(Opened::Vacant(base));
                    };
                    if !founding.name.is_empty() {
                        founding.check_name(self.name())?;
                    }
                    addresses.set_own(Some(own.address.clone()).filter(|it| !it.is_empty()));
                    (seeds, deployment) = (replica.seeds, Some(replica.deployment));
                    Founders::of(founding, own.address)
                }
                Start::Join { seeds: given, own } => {
                    if records.founding.is_none() {
                        self.request_join(&mut records, &log, base, (&given, None), &own, &awaited)
                            .await?;
                    }
                    let founding = records.founding.as_ref();
                    let unknown = || Fault::assertion("a member that has joined knows the group");
                    seeds = given;
                    self.founders_of(founding.ok_or_else(unknown)?, own)?
                }
            };
            // An empty state that this founder has made from its record is no restored backup. The
            // founders that still lack the record would refuse it as one.
            let is_made = restored.is_none() && records.first_revision().is_some();
            let own_base = if is_made { None } else { base };
            let mut founders = founders.on(own_base, restored.clone(), self.code.first_revision);
            founders.refusal = self.check_new_group().err();
            let bootstrap = BootstrapState::new(founders, records);
            handler.begin_bootstrap(bootstrap.clone());
            let identity = match bootstrap.identity().filter(|_| deployment.is_some()) {
                Some(identity) => identity,
                None => self.identify(&bootstrap, &log, solo, &awaited).await?,
            };
            let records = bootstrap.records();
            if let Some(open) = state.take_if(|_| {
                base.is_none() && log.is_pristine() && records.first_revision().is_some()
            }) {
                // The group has just been founded. Only a closed state can be given its first
                // revision.
                open.close(tuning().shutdown_grace);
                self.set_first_revision(Some(&records), &log, map_bytes)?;
            }
            if let Some((restored, first)) = restored.zip(records.first_state()) {
                restored.begin_with(first)?;
            }
            failpoint(Failpoint::StartFounded);
            if let Some(repair) = repair {
                let (timing, security) = (self.timing(), self.security());
                let requester = RepairClient {
                    identity,
                    timing,
                    security,
                    seeds: seeds.clone(),
                    awaited: awaited.clone(),
                };
                repair.run(&log, &requester, bootstrap.members(), self.patience()).await?;
            }
            awaited.set(self.own_files());
            let state = match state {
                Some(state) => state,
                None => open()?,
            };
            state.hold(Arc::clone(&lock));
            let parts = MemberParts {
                identity,
                timing: self.timing(),
                quota: self.quota().within(state.map_bytes()?)?,
                history: self.history(),
                retention: self.retention(),
                client_slots: server.as_ref().map_or(ClientSlots::new(0), |it| it.clients.clone()),
                snapshot_rate: self.snapshot_rate(),
                is_rate_fixed: self.snapshot_rate.is_some(),
                log,
                state,
                bootstrap: bootstrap.clone(),
                addresses,
                seeds,
                deployment,
                security: self.security(),
                auth: self.auth(),
                listens: self.listen.is_some(),
                level: self.level(),
                exits: handler.exits.clone(),
                traffic: handler.traffic.clone(),
                log_dir: dirs.log_dir().map(Path::to_owned),
                slow_request: self.slow_request(),
                profile: self.profile(),
            };
            let member = RaftMember::start(parts).await?;
            handler.begin_serving(Arc::clone(&member.context));
            failpoint(Failpoint::StartServes);
            if bootstrap.initializes() {
                member.initialize(bootstrap.members()).await?;
            }
            let members = member.context.membership();
            if forms && members.nodes().count() == 1 {
                bootstrap.check_alone()?;
            }
            if solo {
                if members.nodes().nth(1).is_some() && server.is_none() {
                    let detail = "other members have joined this group, and must reach this one: start it with listen()";
                    return Err(Reason::FoundersDiffer { detail: detail.to_owned() }.into());
                }
                if members.voter_ids().all(|voter| voter == identity.node) {
                    member.leads().await?;
                }
            }
            lock.note_place(self.dir());
            let mut session_tasks = Tasks::default();
            session_tasks.spawn(report_until_ready(Arc::clone(&member.context)));
            Ok(Opened::Member(RunningNode { member, server, handler, lock, session_tasks }))
        })
    }

    /// Fails if a state without an applied entry does not lead to the first state of its group. If
    /// it is restored, and may have to be renumbered, closes it and returns its description.
    fn check_first_state(
        &self,
        state: &mut Option<Arc<State>>,
        records: &Records,
        founds: bool,
        map_bytes: usize,
    ) -> Result<Option<Arc<RestoredBase>>, Fault> {
        let Some(open) = state.as_ref().filter(|state| state.progress().applied.is_none()) else {
            return Ok(None);
        };
        let base = open.base();
        let first = records.first_state();
        // A replica without a record renumbers its state itself, before it stores one.
        let may_renumber = if records.founding.is_some() { first != base } else { founds };
        let Some(base) = base.filter(|_| may_renumber) else {
            return records.check_base(base).map(|()| None);
        };
        open.close(tuning().shutdown_grace);
        *state = None;
        let restored = RestoredBase::read(self.dir(), map_bytes, base)?;
        if !first.is_some_and(|first| restored.leads_to(first)) {
            records.check_base(Some(base))?;
        }
        Ok(Some(Arc::new(restored)))
    }

    /// Gives the closed state of a founder its first revision, if the group begins with an empty state at a later one
    /// than 1. The log is pristine until that is done, because Raft starts afterwards.
    fn set_first_revision(
        &self,
        records: Option<&Records>,
        log: &LogStore,
        map_bytes: usize,
    ) -> Result<(), Fault> {
        match records.and_then(Records::first_revision).filter(|_| log.is_pristine()) {
            Some(first) => member::bootstrap::set_first_revision(self.dir(), map_bytes, first),
            None => Ok(()),
        }
    }

    /// Opens the log, which is in the data directory or in a separate log directory. The log keeps the locks of both
    /// directories until it is closed.
    async fn open_log(
        &mut self,
        dirs: &MemberDirectories,
        lock: &Arc<DirectoryLock>,
        map_bytes: usize,
    ) -> Result<LogStore> {
        let own_lock = match dirs.log_dir() {
            Some(log_dir) => {
                dirs.check_log_is_not_lost(map_bytes)?;
                Some(lock_directory(log_dir).await?)
            }
            None => None,
        };
        let files = dirs.prepare()?.unwrap_or_else(|| log_directory(self.dir()));
        let segment_bytes = self.retention().segment_bytes();
        let log = LogStore::open(&files, segment_bytes)?;
        log.hold(Arc::new((Arc::clone(lock), own_lock)))?;
        dirs.count_start()?;
        // Limit the log to an eighth of the disk that holds the log directory. The limit that the running member
        // computes considers only the disk that holds the state, which may be larger.
        if let Some(disk) = dirs.log_dir().and_then(lmdb::disk_space) {
            self.code.retention.bytes =
                self.retention().bytes.min((disk.all / 8).max(2 * segment_bytes));
        }
        Ok(log)
    }

    /// Opens the state. Fails if the state has applied entries but the Raft log was lost.
    fn open_state(&self, map_bytes: usize, log: &LogStore) -> Result<Arc<State>, Fault> {
        let state = State::open(self.dir(), map_bytes)?;
        if log.is_pristine() && state.progress_changes().borrow().applied.is_some() {
            // Refuse to start. With an empty log, this node would create a second group with the same data, or return
            // to its group as a member that has forgotten its votes.
            let dir = self.dir().display();
            let lost = format!("{dir} has a state, and has lost the log that led to it");
            return Err(Fault::corrupt(lost));
        }
        self.level().check(state.version()?.level().max(log.level()))?;
        failpoint(Failpoint::StartStateOpen);
        Ok(state)
    }

    async fn bind(&self, awaited: &Awaited) -> Result<Option<Listener>> {
        let Some(address) = &self.listen else { return Ok(None) };
        awaited.set(format!(
            "the lookup of {address}, on which it is to listen. Check the name servers of this host, or listen on an IP address"
        ));
        let listener = wire::bind(address, self.security()).await?;
        self.check_advertised().await?;
        Ok(Some(listener))
    }

    /// Fails if the advertised address has the version of IP on which the node does not listen.
    pub(crate) async fn check_advertised(&self) -> Result<()> {
        let (Some(_), Ok(advertised)) = (&self.advertise, self.own_address()) else {
            return Ok(());
        };
        wire::check_advertised(self.listen_address(), &advertised).await
    }

    /// Asks the members at the addresses `seeds` to add this node to the group, and stores the assigned member id. Fails
    /// if the group does not have the id `group`, if one is given.
    fn request_join<'a>(
        &'a self,
        records: &'a mut Records,
        log: &'a LogStore,
        base: Option<Base>,
        (seeds, group): (&'a [String], Option<u128>),
        own: &'a str,
        awaited: &'a Awaited,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if base.is_some() || !log.is_pristine() {
                let dir = self.dir().display();
                let detail =
                    format!("{dir} has a state of its own: a node joins with an empty directory");
                return Err(Reason::BadMembers { detail }.into());
            }
            let join = Join {
                address: own.to_owned(),
                incarnation: records.incarnation,
                name: self.name().to_owned(),
                heartbeat: self.timing().heartbeat,
            };
            // Only a replica knows its group before it joins.
            let advice = if group.is_some() { "The replica tries again" } else { IF_NO_MAJORITY };
            let joined =
                join::ask(seeds, &join, &self.security(), self.patience(), awaited, advice).await?;
            if group.is_some_and(|group| group != joined.founding.group) {
                return Err(Reason::GroupMismatch.into());
            }
            Ok(records.join(log, joined).await?)
        })
    }

    /// The group's founders as recorded in the data directory, for a node that was started with `join`. Fails if the
    /// builder names another group.
    fn founders_of(&self, founding: &BootstrapRecord, own: String) -> Result<Founders> {
        if !self.name().is_empty() && self.name() != founding.name {
            let detail = format!("the group is named {:?}, not {:?}", founding.name, self.name());
            return Err(Reason::FoundersDiffer { detail }.into());
        }
        Ok(Founders::of(founding, own))
    }

    /// Returns this member's identity. Reads it from the data directory, or founds the group if that has not happened
    /// yet.
    fn identify<'a>(
        &'a self,
        bootstrap: &'a BootstrapState,
        log: &'a LogStore,
        solo: bool,
        awaited: &'a Awaited,
    ) -> BoxFuture<'a, Result<Identity>> {
        Box::pin(async move {
            if let Some(identity) = bootstrap.known(log)? {
                return Ok(identity);
            }
            let log_founded =
                |_: &Identity| bootstrap.founding().iter().for_each(BootstrapRecord::log_founded);
            if solo {
                return bootstrap.found_alone(log).await.inspect(log_founded);
            }
            let unknown = Endpoint::client();
            let client = |address: &String| {
                let client =
                    RpcClient::new(address.clone(), unknown, self.security(), Handle::current());
                (address.clone(), client)
            };
            let clients: VecMap<String, RpcClient> = bootstrap.others().map(client).collect();
            bootstrap.found(log, clients, self.patience(), awaited).await.inspect(log_founded)
        })
    }
}

/// Stores the incarnation with which a replica founds or joins its group, and the founding record of a founder.
fn store_entrance<'a>(
    replica: &'a ReplicaStart,
    log: &'a LogStore,
) -> BoxFuture<'a, Result<(), Fault>> {
    Box::pin(async move {
        if matches!(replica.entrance, Entrance::Resume) {
            return Ok(());
        }
        let mut records = Records::open(log).await?;
        // An earlier attempt to join may have failed after it had stored the member's id.
        if records.founding.is_none() {
            records.set_incarnation(log, replica.deployment.presence().incarnation).await?;
            if let Entrance::Found(record) = &replica.entrance {
                records.found(log, record.clone()).await?;
                failpoint(Failpoint::FoundingStored);
            }
        }
        Ok(())
    })
}

/// Locks a directory. Retries for `LOCK_PATIENCE`, because the threads of a node that has just ended may hold the lock.
pub(crate) fn lock_directory(dir: &Path) -> BoxFuture<'_, Result<DirectoryLock>> {
    Box::pin(async move {
        let until = Instant::now() + LOCK_PATIENCE;
        loop {
            let error = match DirectoryLock::take(dir) {
                Ok(lock) => {
                    crate::raft::directories::private::tighten(dir);
                    return Ok(lock);
                }
                Err(fault) => Error::from(fault),
            };
            if !matches!(error.reason(), Reason::AlreadyOpen { .. }) || Instant::now() > until {
                return Err(advise_other_directory(error));
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
}

/// Names the setting if the process may not write the data directory.
fn advise_other_directory(error: Error) -> Error {
    use std::io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem};
    match error.underlying().and_then(|it| it.downcast_ref()).map(std::io::Error::kind) {
        Some(PermissionDenied | ReadOnlyFilesystem) => {
            let text = format!("{error}: choose a writable data directory (QUORATE_DATA_DIR)");
            error.worded(text)
        }
        _ => error,
    }
}
