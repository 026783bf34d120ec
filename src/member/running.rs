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

use super::addresses::replaced::stop_when_replaced;
use super::addresses::tasks::{Announcer, record_addresses};
use super::admission::Admission;
use super::backup::client_backups::ClientBackups;
use super::backup::dropped_writes::DroppedWrites;
use super::bootstrap::BootstrapState;
use super::context::MemberContext;
use super::credentials::{AuthContext, AuthOptions};
use super::deadlines::manage_deadlines;
use super::deployment::Deployment;
use super::elections::early_elections;
use super::integrity::compare::{Comparison, compare, mark_damaged};
use super::integrity::contradiction::Contradiction;
use super::integrity::lost_files;
use super::integrity::repair;
use super::leases::expiry;
use super::local_member::LocalMember;
use super::membership::tasks::{leave, reconcile};
use super::monitor::Monitor;
use super::observation::event_log::EventLog;
use super::observation::load::Loads;
use super::observation::profiles::Profiles;
use super::observation::revision_times::RevisionTimes;
use super::observation::slow_requests::SlowRequests;
use super::observation::vitals::Vitals;
use super::observation::{Observation, introductions};
use super::raise_level;
use super::requests::auth::protecting::keep_protected;
use super::requests::auth::token_ticks::manage_tokens;
use super::space::flushes;
use super::space::full_leader::hand_over_when_full;
use super::space::history::{compact_history, forget_clients};
use super::space::history_size::limit_history;
use super::space::log_limits::bound_log;
use super::space::quota::{Space, compact_for_space, watch_space};
use crate::error::{Error, Fault, Reason};
use crate::logging::{Library, quietly};
use crate::raft::cadence::Cadence;
use crate::raft::calls;
use crate::raft::config::{History, Quota, Retention, Timing, config};
use crate::raft::group_clock::GroupClock;
use crate::raft::group_level::{GroupLevel, LevelOption};
use crate::raft::identity::Identity;
use crate::raft::leadership::read_index::{ReadIndexContext, ReadIndexQueue, answer_read_index};
use crate::raft::leadership::tracker::{LeaderTracker, follow_leadership};
use crate::raft::log::LogStore;
use crate::raft::rate_limit::RateLimiter;
use crate::raft::replication::addresses::Addresses;
use crate::raft::replication::connection_log::ConnectionLog;
use crate::raft::replication::network::{Network, SnapshotSource};
use crate::raft::replication::process_exits::ProcessExits;
use crate::raft::replication::refusals::Refusals;
use crate::raft::runtime::Panic;
use crate::raft::state::State;
use crate::raft::state::compaction::compact_in_steps;
use crate::raft::state::defragmentation::defragment_when_needed;
use crate::raft::state::full_scan::scan_periodically;
use crate::raft::state::state_machine::{Raft, StateMachine};
use crate::types::MemberProfile;
use crate::util::backoff::random;
use crate::util::erased::{Gather, Tasks};
use crate::wire::{ClientSlots, Security, Traffic};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{Fatal, InitializeError, RaftError};
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

/// The maximum number of concurrent long reads (reads of ranges or of many keys). Each of them occupies a thread.
const LONG_READS_MAX: usize = 8;
/// How long the other founders of `form` leave the first election to the first founder.
const HEAD_START: Duration = Duration::from_secs(5);

/// A running member. Dropping it ends its tasks.
#[derive(Debug)]
pub(crate) struct RaftMember {
    pub(crate) context: Arc<MemberContext>,
    log: LogStore,
    tasks: Tasks,
}

/// The storage and the settings from which `RaftMember::start` builds a running member.
#[derive(Debug)]
pub(crate) struct MemberParts {
    pub(crate) identity: Identity,
    pub(crate) timing: Timing,
    pub(crate) quota: Quota,
    pub(crate) history: History,
    pub(crate) retention: Retention,
    /// The maximum bytes per second for sending snapshots.
    pub(crate) snapshot_rate: NonZeroU64,
    /// Whether the operator has chosen that rate, which then limits the backups of clients too.
    pub(crate) is_rate_fixed: bool,
    pub(crate) log: LogStore,
    pub(crate) state: Arc<State>,
    pub(crate) bootstrap: BootstrapState,
    pub(crate) addresses: Addresses,
    /// The addresses of other members that the application has passed, or that a replica has looked up.
    pub(crate) seeds: Vec<String>,
    /// `None` for a fixed member.
    pub(crate) deployment: Option<Arc<dyn Deployment>>,
    pub(crate) security: Security,
    pub(crate) auth: AuthOptions,
    /// Whether the node has opened a port.
    pub(crate) listens: bool,
    pub(crate) level: LevelOption,
    pub(crate) exits: ProcessExits,
    pub(crate) traffic: Traffic,
    pub(crate) client_slots: ClientSlots,
    /// The directory of the log, if it is not in the data directory.
    pub(crate) log_dir: Option<PathBuf>,
    /// A request that takes at least this long is logged as slow.
    pub(crate) slow_request: Duration,
    /// The display name and the client addresses of this member. `profile.id` is ignored.
    pub(crate) profile: MemberProfile,
}

impl RaftMember {
    #[cfg(feature = "sim")]
    pub(crate) fn peek(&self) -> super::peek::Peek {
        self.context.peek(&self.log)
    }

    /// Starts the member on the current runtime.
    pub(crate) fn start(parts: MemberParts) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let MemberParts { identity, timing, quota, history, retention, snapshot_rate, .. } =
                parts;
            let MemberParts { log, state, bootstrap, security, level, exits, .. } = parts;
            let is_rate_fixed = parts.is_rate_fixed;
            let MemberParts {
                traffic,
                slow_request,
                log_dir,
                profile,
                addresses,
                seeds,
                deployment,
                ..
            } = parts;
            let presence = deployment.as_ref().map(|deployment| deployment.presence());
            let mut name =
                presence.as_ref().map_or_else(|| bootstrap.name(), |own| own.name.clone());
            if name.is_empty() {
                name = format!("{:032x}", identity.group);
            }
            state.metrics.register(&name, identity.node);
            log.measure_with(state.metrics.clone());
            let level = GroupLevel::new(Arc::clone(&state), level);
            let last = log.ends().1.map(|last| last.index);
            bootstrap.store_first_entry(&log).await?;
            let awaits_first_founder = bootstrap.is_later_founder() && log.vote().is_none();
            let refusals = Refusals::default();
            let rate_limiter = RateLimiter::new(snapshot_rate);
            let source = SnapshotSource {
                rate_limiter: rate_limiter.clone(),
                is_rate_fixed,
                state: Arc::clone(&state),
            };
            let connection_log = ConnectionLog::new(identity.node, timing, state.metrics.clone());
            let panic = Panic::default();
            let observers = (refusals.clone(), connection_log.clone(), level.clone());
            let network = Network::new(
                identity,
                timing,
                (security.clone(), addresses.clone()),
                observers,
                source,
            );
            let group_commit = network.group_commit();
            let reversions = network.reversions.clone();
            let spares = network.spares.clone();
            let machine = StateMachine::new(Arc::clone(&state), Some(log.clone()));
            machine.close_gap_in_log().await?;
            let followers = machine.followers.clone();
            let config = Arc::new(config(timing, retention));
            let raft = Box::pin(Raft::new(identity.node, config, network, log.clone(), machine));
            let raft = quietly(Library::Openraft, panic.noted(raft)).await;
            let raft = raft.map_err(|error| {
                let refused = match error {
                    RaftError::APIError(config) => Some(Fault::assertion(config.to_string())),
                    RaftError::Fatal(fatal) => crate::raft::refused_to_start(&fatal, &panic),
                };
                refused.map_or_else(|| Error::from(Reason::Closed), Error::from)
            })?;
            // Hold elections back until the check below has shown that this member's directory is
            // not a copy. Wait for one answer of openraft, after which its metrics have the
            // membership.
            raft.runtime_config().elect(false);
            reversions.follow(raft.server_metrics());
            if retention.waits_for_members {
                followers.follow(&raft);
            }
            let _ = calls::current_vote(&raft).await;
            let (read_index, waiting) = ReadIndexQueue::new();
            let leader =
                Arc::new(LeaderTracker::new(identity, timing, security.clone(), addresses.clone()));
            let (failed, failures) = watch::channel(None);
            let profiles =
                Arc::new(Profiles::new(MemberProfile { id: identity.node.into(), ..profile }));
            let local = Arc::new(LocalMember {
                identity,
                process: presence.map_or_else(random, |own| own.process),
                bootstrap,
                addresses,
                deployment,
                timing,
                cadence: Cadence::new(),
                level,
                clock: Arc::new(GroupClock::new(identity.node)),
                security,
                raft,
                disk: log.health(),
                state,
                leader,
                read_index,
                spares,
                failed: failures,
                waits_ended: watch::Sender::new(false),
                panic,
            });
            let mut announcer = Announcer::new(Arc::clone(&local), seeds.clone());
            if let Err(error) = announcer.check_start().await {
                calls::shutdown(&local.raft).await;
                return Err(error);
            }
            let mut tasks = Tasks::default();
            if awaits_first_founder {
                // Replicas abandon a founding without a leader, so they must elect well before that.
                let head_start =
                    if local.manages_members() { timing.patience() } else { HEAD_START };
                tasks.spawn(allow_elections_after(head_start, local.raft.clone()));
            } else {
                local.raft.runtime_config().elect(true);
            }
            let context = Arc::new(MemberContext {
                local: Arc::clone(&local),
                renewals: Default::default(),
                admission: Admission::new(),
                group_commit,
                long_reads: Arc::new(Semaphore::new(LONG_READS_MAX)),
                refusals: refusals.clone(),
                rate_limiter,
                is_rate_fixed,
                space: Arc::new(Space::new(Arc::clone(&local), quota, history, log_dir.clone())),
                comparison: Arc::new(Comparison::new(Arc::clone(&local), quota)),
                contradiction: Contradiction::default(),
                dropped_writes: DroppedWrites::default(),
                client_backups: ClientBackups::default(),
                auth: AuthContext::new(parts.auth, parts.listens && local.security.allows_plain()),
                observation: Observation {
                    vitals: Vitals::new(),
                    loads: Arc::new(Loads::new(parts.client_slots)),
                    events: EventLog::new(),
                    revision_times: RevisionTimes::new(timing.patience()),
                    slow_requests: SlowRequests::new(slow_request),
                    connection_log: connection_log.clone(),
                    profiles: Arc::clone(&profiles),
                },
            });
            let (leader, raft) = (Arc::clone(&local.leader), local.raft.clone());
            let stopped = Box::new(move || local.stopped());
            let read_index_context = ReadIndexContext {
                timing,
                leader: Arc::clone(&leader),
                raft: raft.clone(),
                clock: Arc::clone(&context.clock),
                stopped,
            };
            let local = || Arc::clone(&context.local);
            let (state, space) = (|| Arc::clone(&context.state), || Arc::clone(&context.space));
            tasks.spawn(answer_read_index(read_index_context, waiting));
            tasks.spawn(context.group_commit.clone().run(raft.clone()));
            tasks.spawn(follow_leadership(leader, raft));
            if !profiles.own.is_empty() {
                tasks.spawn(introductions::introduce(local(), profiles));
            }
            tasks.spawn(Arc::clone(&context.observation.loads).ask_others(local()));
            tasks.spawn(early_elections::elect_early(local(), exits));
            tasks.spawn(expiry::manage_leases(local()));
            tasks.spawn(expiry::expire(local()));
            tasks.spawn(manage_deadlines(local()));
            tasks.spawn(flushes::flush_in_time(space()));
            let starting = state();
            tasks.spawn(async move { starting.started(last).await });
            tasks.spawn(compact_in_steps(state()));
            tasks.spawn(defragment_when_needed(state(), context.cadence));
            tasks.spawn(compact_history(local(), history));
            tasks.spawn(limit_history(space(), history));
            tasks.spawn(forget_clients(local()));
            tasks.spawn(manage_tokens(Arc::clone(&context)).map(drop));
            if context.deployment.is_some() || context.auth.options.is_required {
                tasks.spawn(keep_protected(Arc::clone(&context)));
            }
            tasks.spawn(watch_space(space()));
            tasks.spawn(hand_over_when_full(space()));
            tasks.spawn(compact_for_space(space(), history));
            tasks.spawn(compare(Arc::clone(&context.comparison), refusals.clone(), connection_log));
            tasks.spawn(context.contradiction.clone().stop_when_found(local()));
            tasks.spawn(context.dropped_writes.clone().watch_files(local()));
            tasks.spawn(scan_periodically(state(), identity.node));
            tasks.spawn(raise_level::raise_level(local()));
            tasks.spawn(reconcile(local(), refusals.clone()));
            tasks.spawn(announcer.run());
            tasks.spawn(record_addresses(local()));
            match &context.deployment {
                Some(deployment) => tasks.spawn(Arc::clone(deployment).run(Arc::clone(&context))),
                None => tasks.spawn(stop_when_replaced(
                    local(),
                    refusals.clone(),
                    seeds,
                    last.is_some(),
                )),
            };
            tasks.spawn(leave(local(), refusals));
            tasks.spawn(watch_health(local(), failed));
            tasks.spawn(lost_files::watch_files(state(), log.clone(), log_dir, context.cadence));
            tasks.spawn(bound_log(space(), log.clone(), retention));
            tasks.spawn(Monitor::new(Arc::clone(&context), log.clone(), traffic).run());
            Ok(Self { context, log, tasks })
        })
    }

    /// Initializes Raft with the founders of the group as its first members. Repeated calls have no effect, and all
    /// members may call this at the same time.
    pub(crate) async fn initialize(
        &self,
        members: impl Iterator<Item = (u64, crate::raft::Peer)>,
    ) -> Result<(), Error> {
        let members: BTreeMap<_, _> = members.gather();
        match calls::initialize(&self.context.raft, members).await {
            // `NotAllowed` means that Raft was initialized before.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(RaftError::APIError(error)) => Err(Fault::assertion(error.to_string()).into()),
            Err(RaftError::Fatal(_)) => Err(self.context.stopped()),
        }
    }

    /// Waits until this member leads. Use this only in a group of one member, where no other member can be elected.
    pub(crate) fn leads(&self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let (mut leadership, mut failed) = (self.context.leader.changes(), self.failed());
            let leads = select_biased! {
                leads = leadership.wait_for(|leadership| leadership.is_me).fuse() => leads.is_ok(),
                _ = failed.wait_for(Option::is_some).fuse() => false,
            };
            if leads { Ok(()) } else { Err(self.context.stopped()) }
        })
    }

    /// A watch channel that holds `None` while the member works, and the error once the member has failed.
    pub(crate) fn failed(&self) -> watch::Receiver<Option<Error>> {
        self.context.failed.clone()
    }

    /// Ends openraft and all tasks. The data files stay open until their last reader is dropped. This function waits at
    /// most `grace` for each of three steps: the shutdown of openraft, the sync of the log, and the flush of the state.
    pub(crate) fn stop(mut self, grace: Duration) -> BoxFuture<'static, (LogStore, Arc<State>)> {
        Box::pin(async move {
            self.log.begin_closing();
            let _ = timeout(grace, calls::shutdown(&self.context.raft)).await;
            self.tasks.shutdown().await;
            // Sync the log and flush the state, so that the next start need not apply the latest
            // entries again. Ignore errors: a fault of the disk was already reported.
            let _ = timeout(grace, self.log.flush()).await;
            let _ = timeout(grace, self.context.state.flush()).await;
            (self.log.clone(), Arc::clone(&self.context.state))
        })
    }
}

/// Lets a founder campaign once it has voted, or the first founder has missed its `head_start`.
/// An earlier campaign could depose the first leader right after its election.
async fn allow_elections_after(head_start: Duration, raft: Raft) {
    let mut metrics = raft.server_metrics();
    let has_voted = async {
        while metrics.borrow_watched().vote.leader_id.term == 0 {
            if metrics.changed().await.is_err() {
                return;
            }
        }
    };
    _ = timeout(head_start, has_voted).await;
    raft.runtime_config().elect(true);
}

/// Stops this member after its first fault, and publishes the fault.
async fn watch_health(local: Arc<LocalMember>, failed: watch::Sender<Option<Error>>) {
    let mut metrics = local.raft.metrics();
    let mut faults = local.state.fault();
    let mut ended = false;
    loop {
        faults.mark_unchanged();
        if let Some(error) = local.fault() {
            tracing::error!(node = local.identity.node, %error, "the node has failed");
            let is_replaced = mark_damaged(&local).await;
            let error = if is_replaced { repair::with_repair_advice(&error) } else { error };
            local.state.watches.end(error.clone());
            failed.send_replace(Some(error));
            // A member whose storage has failed must neither lead nor vote.
            calls::shutdown(&local.raft).await;
            return;
        }
        if ended {
            if local.raft.metrics().borrow_watched().running_state.is_err() {
                // openraft was shut down normally.
                return;
            }
            // openraft has ended without an error in its metrics, so it panicked. A no-op request returns the cause.
            let asked = calls::current_vote(&local.raft);
            let Err(end) = asked.await else { return };
            let Some(cause) = crate::raft::ended(&end, &local.panic) else { return };
            local.state.fail(cause);
            continue;
        }
        // If a channel has closed, run the loop once more to find the cause. Unless openraft panics, it records why it
        // has ended before it closes the metrics channel.
        ended = select_biased! {
            changed = metrics.changed().fuse() => changed.is_err(),
            changed = faults.changed().fuse() => changed.is_err(),
            () = local.panic.happened().fuse() => {
                if let Some(cause) = crate::raft::ended(&Fatal::Panicked, &local.panic) {
                    local.state.fail(cause);
                }
                false
            }
        };
    }
}
