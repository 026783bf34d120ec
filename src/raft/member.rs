//! The running member: starts openraft and the tasks of the member, and ends them.
//!
//! ```text
//! openraft's metrics ─▶ leadership: leader and term ─┬─▶ gateway: where writes are sent
//!                                                    ├─▶ leases: a leadership term begins or ends
//!                                                    └─▶ the application: Node::status
//! ```
//!
//! The [`RaftMember`] owns all tasks. They run in the node's private runtime, so that the group does not lose its
//! leader if the application blocks its own executor.

use super::backup::client_backups::ClientBackups;
use super::bootstrap::BootstrapState;
use super::bootstrap::identity::{Identity, random_u64};
use super::config::{History, Quota, Retention, Timing, config};
use super::context::MemberContext;
use super::exits::connections::ClientExits;
use super::exits::member_sessions;
use super::exits::processes::ProcessExits;
use super::folders::lost_files;
use super::integrity::compare;
use super::integrity::full_scan::scan_periodically;
use super::integrity::hash_checkpoints::Verdict;
use super::integrity::repair;
use super::leadership::tracker::{LeaderTracker, follow_leadership};
use super::leadership::{early_elections, leader_tasks};
use super::levels::group_level::{GroupLevel, LevelOption};
use super::levels::raise_level;
use super::log::LogStore;
use super::membership::changes;
use super::observation::connection_log::ConnectionLog;
use super::observation::event_log::EventLog;
use super::observation::introductions;
use super::observation::monitor::Monitor;
use super::observation::profiles::Profiles;
use super::observation::slow_requests::SlowRequests;
use super::observation::vitals::Vitals;
use super::replication::network::{Network, Refusals, SnapshotSource};
use super::replication::rate_limit::RateLimiter;
use super::requests::forwarding::Admission;
use super::requests::read_index::{ReadIndexContext, ReadIndexQueue, answer_read_index};
use super::runtime::Panic;
use super::space::log_limits::bound_log;
use super::space::quota;
use super::state::State;
use super::state::compaction::compact_in_steps;
use super::state::defragmentation::defragment_when_needed;
use super::state::flushes;
use super::state::state_machine::{Raft, StateMachine};
use crate::error::{Error, Fault, Reason};
use crate::logging::{Library, quietly};
use crate::types::MemberProfile;
use crate::wire::{Security, Traffic};
use futures::future::{Either, select};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// If openraft's core processes no message for this number of heartbeats, it is probably waiting for the disk.
const WAITS_HEARTBEATS: u32 = if cfg!(test) { 20 } else { 600 };

/// The maximum number of long reads (of ranges or of many keys) at a time. Each uses a thread.
const LONG_READS_MAX: usize = 8;

/// A running member. Dropping it ends its tasks.
#[derive(Debug)]
pub(crate) struct RaftMember {
    pub(crate) context: Arc<MemberContext>,
    log: LogStore,
    tasks: JoinSet<()>,
}

/// The parts of a new member.
#[derive(Debug)]
pub(crate) struct MemberParts {
    pub(crate) identity: Identity,
    pub(crate) timing: Timing,
    pub(crate) quota: Quota,
    pub(crate) history: History,
    pub(crate) retention: Retention,
    /// The maximum bytes per second for sending snapshots.
    pub(crate) snapshot_rate: NonZeroU64,
    pub(crate) log: LogStore,
    pub(crate) state: Arc<State>,
    pub(crate) bootstrap: BootstrapState,
    pub(crate) security: Security,
    pub(crate) level: LevelOption,
    /// Whether to end sessions when their process seems to have ended.
    pub(crate) detects_exits: bool,
    pub(crate) exits: ProcessExits,
    pub(crate) traffic: Traffic,
    /// The folder of the log, if it is not in the data folder.
    pub(crate) log_dir: Option<PathBuf>,
    /// A request that takes at least this long is logged as slow.
    pub(crate) slow_request: Duration,
    /// The name and the client addresses of this member. The id in it is ignored.
    pub(crate) profile: MemberProfile,
}

impl RaftMember {
    #[cfg(feature = "sim")]
    pub(crate) fn peek(&self) -> super::peek::Peek {
        self.context.peek(&self.log)
    }

    /// Starts the member on the current runtime.
    pub(crate) async fn start(parts: MemberParts) -> Result<Self, Error> {
        let MemberParts { identity, timing, quota, history, retention, snapshot_rate, .. } = parts;
        let MemberParts { log, state, bootstrap, security, level, detects_exits, exits, .. } =
            parts;
        let MemberParts { traffic, slow_request, log_dir, profile, .. } = parts;
        let name = Some(bootstrap.name()).filter(|name| !name.is_empty());
        let name = name.unwrap_or_else(|| format!("{:032x}", identity.group));
        state.meters.register(&name, identity.node);
        log.measure_with(state.meters.clone());
        let level = GroupLevel::new(Arc::clone(&state), level);
        let last = log.ends().1.map(|last| last.index);
        let refusals = Refusals::default();
        let rate_limiter = RateLimiter::new(snapshot_rate);
        let source =
            SnapshotSource { rate_limiter: rate_limiter.clone(), state: Arc::clone(&state) };
        let connection_log = ConnectionLog::new(identity.node, timing, state.meters.clone());
        let panic = Panic::default();
        let observers = (refusals.clone(), connection_log.clone(), level.clone(), exits.clone());
        let network = Network::new(identity, timing, security.clone(), observers, source);
        let group_commit = network.group_commit();
        let machine = StateMachine::new(Arc::clone(&state), Some(log.clone()));
        let config = Arc::new(config(timing, retention));
        // Box this large future, to keep the future that the application awaits small. Without the box, each enclosing
        // future would reserve twice its size.
        let raft = Box::pin(Raft::new(identity.node, config, network, log.clone(), machine));
        let raft = quietly(Library::Openraft, panic.noted(raft)).await;
        let raft = raft.map_err(|fatal| {
            let refused = super::refused_to_start(&fatal, &panic);
            refused.map_or_else(|| Error::from(Reason::Closed), Error::from)
        })?;
        let (read_index, waiting) = ReadIndexQueue::new();
        let leader = Arc::new(LeaderTracker::new(identity, timing, security.clone()));
        let (failed, failures) = watch::channel(None);
        let context = Arc::new(MemberContext {
            identity,
            timing,
            quota,
            raft,
            state,
            read_index,
            bootstrap,
            admission: Admission::new(),
            group_commit,
            long_reads: Arc::new(Semaphore::new(LONG_READS_MAX)),
            disk: log.health(),
            is_disk_short: AtomicBool::new(false),
            leader,
            refusals,
            rate_limiter,
            compared: watch::Sender::new(Verdict::Unknown),
            failed: failures,
            security,
            runtime: Handle::current(),
            connection_log,
            level,
            exits,
            client_exits: ClientExits::new(random_u64()),
            panic,
            quotas_differ: AtomicBool::new(false),
            log_dir,
            vitals: Vitals::new(),
            events: EventLog::new(),
            slow_requests: SlowRequests::new(slow_request),
            client_backups: ClientBackups::default(),
            profiles: Profiles::new(MemberProfile { id: identity.node.into(), ..profile }),
        });
        let mut tasks = JoinSet::new();
        let (leader, raft) = (Arc::clone(&context.leader), context.raft.clone());
        let member = Arc::clone(&context);
        let stopped = Box::new(move || member.stopped());
        let read_index_context =
            ReadIndexContext { timing, leader: Arc::clone(&leader), raft: raft.clone(), stopped };
        tasks.spawn(answer_read_index(read_index_context, waiting));
        tasks.spawn(context.group_commit.clone().run(context.raft.clone()));
        tasks.spawn(follow_leadership(leader, raft));
        if detects_exits {
            tasks.spawn(member_sessions::watch_exits(Arc::clone(&context)));
            tasks.spawn(member_sessions::end_sessions(Arc::clone(&context)));
        } else {
            context.client_exits.turn_off();
        }
        if !context.profiles.own.is_empty() {
            tasks.spawn(introductions::introduce(Arc::clone(&context)));
        }
        tasks.spawn(early_elections::elect_early(Arc::clone(&context)));
        tasks.spawn(leader_tasks::manage_leases(Arc::clone(&context)));
        tasks.spawn(leader_tasks::expire(Arc::clone(&context)));
        tasks.spawn(flushes::flush_in_time(Arc::clone(&context)));
        let state = Arc::clone(&context.state);
        tasks.spawn(async move { state.started(last).await });
        tasks.spawn(compact_in_steps(Arc::clone(&context.state)));
        tasks.spawn(defragment_when_needed(Arc::clone(&context.state)));
        tasks.spawn(leader_tasks::forget(Arc::clone(&context), history));
        tasks.spawn(leader_tasks::forget_clients(Arc::clone(&context)));
        tasks.spawn(quota::watch_space(Arc::clone(&context)));
        tasks.spawn(quota::compact_for_space(Arc::clone(&context), history));
        tasks.spawn(compare::compare(Arc::clone(&context)));
        tasks.spawn(scan_periodically(Arc::clone(&context)));
        tasks.spawn(raise_level::raise_level(Arc::clone(&context)));
        tasks.spawn(changes::reconcile(Arc::clone(&context)));
        tasks.spawn(changes::leave(Arc::clone(&context)));
        tasks.spawn(watch_health(Arc::clone(&context), failed));
        tasks.spawn(lost_files::watch_files(Arc::clone(&context), log.clone()));
        tasks.spawn(bound_log(Arc::clone(&context), log.clone(), retention));
        tasks.spawn(stop_clock_while_core_waits(Arc::clone(&context)));
        tasks.spawn(Monitor::new(Arc::clone(&context), log.clone(), traffic).run());
        Ok(Self { context, log, tasks })
    }

    /// Initializes Raft with the founders of the group as its first members. Repeated calls have no effect, and all
    /// members may call this at the same time.
    pub(crate) async fn initialize(
        &self,
        members: impl Iterator<Item = (u64, super::Peer)>,
    ) -> Result<(), Error> {
        let members: BTreeMap<_, _> = members.collect();
        match quietly(Library::Openraft, self.context.raft.initialize(members)).await {
            // `NotAllowed` means that Raft was initialized before.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(error))) => {
                Err(Fault::assertion(error.to_string()).into())
            }
            Err(RaftError::Fatal(_)) => Err(self.context.stopped()),
        }
    }

    /// Waits until this member leads. For a member that is the only one of its group.
    pub(crate) async fn leads(&self) -> Result<(), Error> {
        let (mut leadership, mut failed) = (self.context.leader.changes(), self.failed());
        let leads = pin!(leadership.wait_for(|leadership| leadership.is_me));
        let failed = pin!(failed.wait_for(Option::is_some));
        match select(leads, failed).await {
            Either::Left((Ok(_), _)) => Ok(()),
            Either::Left((Err(_), _)) | Either::Right(_) => Err(self.context.stopped()),
        }
    }

    /// A channel that holds the cause once the member has failed.
    pub(crate) fn failed(&self) -> watch::Receiver<Option<Error>> {
        self.context.failed.clone()
    }

    /// Ends openraft and all tasks. The data files stay open until their last reader is dropped. This function waits at
    /// most `grace` for each of three steps: the shutdown of openraft, the sync of the log, and the flush of the state.
    pub(crate) async fn stop(mut self, grace: Duration) -> (LogStore, Arc<State>) {
        self.log.begin_closing();
        // The shutdown fails only if openraft has panicked, in which case openraft has ended already.
        let _ = timeout(grace, quietly(Library::Openraft, self.context.raft.shutdown())).await;
        self.tasks.shutdown().await;
        // Sync the log and flush the state, so that the next start need not apply the latest entries again. Ignore
        // errors: a fault of the disk was already reported.
        let _ = timeout(grace, self.log.flush()).await;
        let _ = timeout(grace, self.context.state.flush()).await;
        (self.log.clone(), Arc::clone(&self.context.state))
    }
}

/// Stops openraft's clock while its core waits for a disk that does not answer.
///
/// This prevents a deadlock. The clock sends ticks to a bounded queue that only the core (openraft's main task) reads.
/// If the core stalls for most of an hour, the ticks fill the queue. The core also sends to this queue, so it would
/// then block for ever on its own send, even after the disk works again.
async fn stop_clock_while_core_waits(context: Arc<MemberContext>) {
    let patience = context.timing.heartbeat * WAITS_HEARTBEATS;
    let clock = context.raft.runtime_config();
    loop {
        tokio::time::sleep(patience).await;
        let asked = context.raft.with_raft_state(|_| ());
        let mut answer = pin!(quietly(Library::Openraft, asked));
        if timeout(patience, &mut answer).await.is_err() {
            clock.tick(false);
            let _ = answer.await;
            clock.tick(true);
        }
    }
}

/// Stops this member after its first fault, and publishes the fault.
async fn watch_health(context: Arc<MemberContext>, failed: watch::Sender<Option<Error>>) {
    let mut metrics = context.raft.metrics();
    let mut faults = context.state.fault();
    let mut ended = false;
    loop {
        faults.mark_unchanged();
        if let Some(error) = context.fault() {
            tracing::error!(node = context.identity.node, %error, "the node has failed");
            let is_replaced = compare::mark_damaged(&context).await;
            let error = if is_replaced { repair::with_repair_advice(&error) } else { error };
            context.state.watches.end(error.clone());
            failed.send_replace(Some(error));
            // A member whose storage has failed must neither lead nor vote.
            let _ = quietly(Library::Openraft, context.raft.shutdown()).await;
            return;
        }
        if ended {
            if context.raft.metrics().borrow_watched().running_state.is_err() {
                // openraft was shut down normally.
                return;
            }
            // openraft has panicked without recording a cause. A request to it returns the cause.
            let asked = quietly(Library::Openraft, context.raft.with_raft_state(|_| ()));
            let Err(end) = asked.await else { return };
            let Some(cause) = super::ended(&end, &context.panic) else { return };
            context.state.fail(cause);
            continue;
        }
        // If a channel has closed, run the loop once more to find the cause. Unless openraft panics, it records why it
        // has ended before it closes the metrics channel.
        let (metrics, faults) = (pin!(metrics.changed()), pin!(faults.changed()));
        ended = match select(metrics, faults).await {
            Either::Left((changed, _)) => changed.is_err(),
            Either::Right((changed, _)) => changed.is_err(),
        };
    }
}
