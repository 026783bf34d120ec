//! Follows the processes and the plan, reports this process's share, and writes the next plan when it is due.
//!
//! Every process runs a planner, and none is elected. The oldest process writes at once. Each younger one waits a little
//! longer, and then usually finds nothing to do. So a process that has died delays the plan by [`TURN`], and not until its
//! session ends.
//!
//! A process owns a shard only through an owner key of its own, so a wrong plan causes only delay.
//!
//! Rejected designs
//! - An elected coordinator. While it is dead and its session lasts, no shard could move.
//! - Rendezvous hashing. Its shares are uneven, and a rolling update can move a shard at each step.
//! - A label for the release of each process. Users would have to set it, and it would miss a
//!   restart of the same release.
//!
//! Invariant: a plan is written only if the plan that it follows is still the stored one.

use super::keys::{ProcessValue, ShardKeys};
use super::plan::{ShardPlan, Weights};
use crate::client::Codec;
use crate::error::Result;
use crate::recipes::support::range_mirror::{RangeMirror, from_json};
use crate::recipes::support::retry::report_retry;
use crate::recipes::support::session_key::SessionKey;
use crate::types::{KeyRange, KeyValue, Op, Revision};
use crate::util::backoff::Backoff;
use futures::channel::mpsc::UnboundedReceiver;
use futures::{FutureExt, StreamExt, select_biased};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long a process waits for each older process before it writes a plan itself.
const TURN: Duration = Duration::from_millis(100);
/// If processes keep joining and leaving, the planner balances after this many times `settle_after`. Otherwise one
/// process in a crash loop would prevent the first plan.
const SETTLE_TIMES_MAX: u32 = 5;
/// One plan passes on all shards that are reported within this time.
const PASSES_JOINED: Duration = Duration::from_secs(1);

pub(super) struct Planner<'a> {
    keys: &'a ShardKeys,
    count: u32,
    settle_after: Duration,
    /// The key that lists this process.
    own: &'a SessionKey,
    mirror: RangeMirror,
    live: Weights,
    /// `None` if no valid plan is stored.
    plan: Option<ShardPlan>,
    plan_revision: Option<Revision>,
    /// Whether this process has ever seen a live process that has a share. If not, all processes are starting.
    has_seen_owner: bool,
    /// When the present series of joins and leaves began, and when it counts as over.
    unsettled: (Instant, Instant),
    /// When the oldest process should next check the plan.
    due: Option<Instant>,
    to_pass_on: UnboundedReceiver<u32>,
    /// The shards from `to_pass_on` that no plan has passed on yet.
    unwanted: BTreeSet<u32>,
}

impl<'a> Planner<'a> {
    pub(super) async fn new(
        keys: &'a ShardKeys,
        count: u32,
        settle_after: Duration,
        own: &'a SessionKey,
        to_pass_on: UnboundedReceiver<u32>,
    ) -> Result<Self> {
        Ok(Self {
            keys,
            count,
            settle_after,
            own,
            mirror: RangeMirror::read(own.session(), KeyRange::prefix(&keys.planning)).await?,
            live: Weights::new(),
            plan: None,
            plan_revision: None,
            has_seen_owner: false,
            unsettled: (Instant::now(), Instant::now()),
            due: None,
            to_pass_on,
            unwanted: BTreeSet::new(),
        })
    }

    /// Keeps `assigned` equal to this process's share of the plan, until an error.
    pub(super) async fn follow(mut self, assigned: &watch::Sender<BTreeSet<u32>>) -> Result<!> {
        let (client, id) = (self.own.session().client(), self.own.created().get());
        let mut pauses = Backoff::outage();
        loop {
            self.note_processes();
            if self.note_plan() {
                let share = self.plan.iter().flat_map(|plan| plan.shards_of(id));
                assigned.send_replace(share.copied().collect());
            }
            let has_owner = |plan: &ShardPlan| self.live.keys().any(|it| plan.has_process(*it));
            self.has_seen_owner |= self.plan.as_ref().is_some_and(has_owner);
            // If this process is not listed any more, the watch of its key ends this future.
            let Some(due) = self.due.filter(|_| self.live.contains_key(&id)) else {
                self.changed().await?;
                continue;
            };
            let delay = TURN * self.live.before(&id).count() as u32;
            select_biased! {
                changed = self.changed().fuse() => { changed?; continue }
                () = client.sleep((due + delay).saturating_duration_since(Instant::now())).fuse() => {}
            }
            let is_settled = Instant::now() >= self.unsettled.1 + delay;
            match self.write_next(is_settled).await {
                Ok(()) => {
                    (self.due, pauses) =
                        ((!is_settled).then_some(self.unsettled.1), Backoff::outage())
                }
                Err(error) if error.is_retryable_after_recovery() => {
                    report_retry(client, &error);
                    client.sleep(pauses.next()).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Waits for a change of the stored keys, or for a shard that should be passed on.
    async fn changed(&mut self) -> Result<()> {
        select_biased! {
            changed = self.mirror.changed().fuse() => changed,
            shard = self.to_pass_on.select_next_some() => {
                self.unwanted.insert(shard);
                self.due.get_or_insert(Instant::now() + PASSES_JOINED);
                Ok(())
            }
        }
    }

    fn note_processes(&mut self) {
        let with_weight = |kv: &KeyValue| {
            let id = kv.create_revision.get();
            let stored = || from_json(kv).map_or(1, |it: ProcessValue| it.weight.max(1));
            (id, self.live.get(&id).copied().unwrap_or_else(stored))
        };
        // A key without a lease belongs to no process, and would keep its shards without an owner for ever.
        let leased = self.mirror.below(&self.keys.processes).filter(|kv| kv.lease.is_some());
        let live: Weights = leased.map(with_weight).collect();
        if live != self.live {
            let now = Instant::now();
            let began = if now < self.unsettled.1 { self.unsettled.0 } else { now };
            let latest = began + self.settle_after * SETTLE_TIMES_MAX;
            self.unsettled = (began, latest.min(now + self.settle_after));
            (self.live, self.due) = (live, Some(self.due.map_or(now, |due| due.min(now))));
        }
    }

    /// Returns whether the stored plan has changed.
    fn note_plan(&mut self) -> bool {
        let stored = self.mirror.get(&self.keys.plan);
        let revision = stored.map(|kv| kv.mod_revision);
        if revision == self.plan_revision {
            return false;
        }
        let plan = stored.and_then(|kv| from_json::<ShardPlan>(kv).ok());
        self.plan = plan.filter(|plan| plan.is_whole(self.count));
        // Check the new plan too: its writer may not have seen the latest joins and leaves.
        (self.plan_revision, self.due) = (revision, Some(Instant::now()));
        true
    }

    /// Writes the next plan if it differs. If another process was faster, its plan arrives through the watch.
    async fn write_next(&mut self, is_settled: bool) -> Result<()> {
        let next = match &self.plan {
            Some(plan) if self.has_seen_owner => {
                let mut plan = plan.clone();
                plan.pass_on(self.own.created().get(), &self.unwanted, &self.live);
                plan.next(self.count, &self.live, is_settled)
            }
            _ if is_settled => ShardPlan::first(self.count, &self.live),
            // Wait for the other processes that are starting, or the first one would get all shards.
            _ => return Ok(()),
        };
        if self.plan.as_ref() != Some(&next) {
            let client = self.own.session().client().for_sessions();
            let txn = client.txn().when(self.own.held());
            let put = Op::put(&self.keys.plan, Codec::Json.encode(&next)?);
            if !txn.when(self.mirror.unchanged(&self.keys.plan)).then(put).await?.succeeded {
                return Ok(());
            }
        }
        self.unwanted.clear();
        Ok(())
    }
}
