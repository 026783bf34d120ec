//! Brings the owner keys of one process in line with its share of the plan.
//!
//! ```text
//! assigned ─▶ claim: create the owner key ─▶ the work runs ─▶ not assigned: ask it to stop ─▶ ended ─▶ delete the key
//!                ▲            │ the shard has an owner
//!                └────────────┘ its key is deleted
//! ```
//!
//! Invariants
//! - One write is in flight at a time, and no event is handled meanwhile. So the deletion of another owner's key is never
//!   handled before the answer to the claim that this key has made fail.
//! - Each claim has a new key, so a late claim or deletion cannot touch a key that is in use.

use super::keys::{ShardKeys, owner_prefix};
use super::shard::{ClaimedShard, Shard};
use crate::client::Session;
use crate::error::{Reason, Result};
use crate::fault::{Mutant, mutant};
use crate::recipes::support::range_mirror::{by_key, is_stored, number_after};
use crate::recipes::support::range_watch::RangeWatch;
use crate::recipes::support::retry::{report_retry, until_answered};
use crate::recipes::support::session_key::SessionKey;
use crate::types::{Changes, Compare, KeyRange, KeyValue, Op, OpResult, Revision};
use crate::util::backoff::Backoff;
use crate::util::erased::sort_by_key;
use bytes::Bytes;
use futures::channel::mpsc::{UnboundedReceiver, UnboundedSender};
use futures::{FutureExt, StreamExt, select_biased};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use tokio::sync::watch;

/// The shards in one transaction. A transaction and its nested ones may have 128 operations together.
const BATCH_MAX: usize = 120;

/// The channels to and from the work. Each has at most one element for a shard.
pub(super) struct WorkChannels {
    pub(super) claimed: UnboundedSender<ClaimedShard>,
    pub(super) ended: UnboundedReceiver<ClaimedShard>,
}

pub(super) struct ShardClaims<'a> {
    keys: &'a ShardKeys,
    count: u32,
    /// The key that lists this process.
    own: &'a SessionKey,
    /// The value of this process's owner keys.
    name: Bytes,
    assigned: BTreeSet<u32>,
    /// The assigned shards whose work does not run, and that are not known to have another owner.
    to_claim: BTreeSet<u32>,
    running: BTreeMap<u32, Arc<Shard>>,
    to_release: Vec<ClaimedShard>,
}

enum Input {
    Assigned,
    Drain,
    Ended(ClaimedShard),
    Deletions(Result<Changes>),
}

impl<'a> ShardClaims<'a> {
    pub(super) fn new(keys: &'a ShardKeys, count: u32, own: &'a SessionKey, name: Bytes) -> Self {
        let (assigned, to_claim, running, to_release) = Default::default();
        Self { keys, count, own, name, assigned, to_claim, running, to_release }
    }

    /// Follows `assigned`. When its sender is dropped, releases all shards and returns.
    pub(super) async fn follow(
        mut self,
        mut assigned: watch::Receiver<BTreeSet<u32>>,
        mut work: WorkChannels,
    ) -> Result<()> {
        let mut deletions = self.watch_from(self.own.created()).await?;
        let (mut is_draining, mut pauses) = (false, Backoff::outage());
        while !(is_draining && self.running.is_empty() && self.to_release.is_empty()) {
            let changed =
                async { if is_draining { pending().await } else { assigned.changed().await } };
            let next = async {
                select_biased! {
                    changed = changed.fuse() => changed.map_or(Input::Drain, |()| Input::Assigned),
                    shard = work.ended.select_next_some() => Input::Ended(shard),
                    changes = deletions.receive().fuse() => Input::Deletions(changes),
                }
            };
            // Take all inputs that are ready before a write, so that the write covers many shards.
            let is_idle = self.to_claim.is_empty() && self.to_release.is_empty();
            let input = if is_idle { Some(next.await) } else { next.now_or_never() };
            match input {
                Some(Input::Assigned) => {
                    let before = self.span();
                    self.assign(assigned.borrow_and_update().clone());
                    if self.span() != before {
                        deletions = self.watch_from(deletions.position()).await?;
                    }
                }
                Some(Input::Drain) => {
                    is_draining = true;
                    self.assign(BTreeSet::new());
                }
                Some(Input::Ended(shard)) => {
                    self.running.remove(&shard.0.index());
                    self.may_be_free(shard.0.index());
                    self.to_release.push(shard);
                }
                Some(Input::Deletions(Ok(changes))) => {
                    changes.events.iter().for_each(|it| self.note_deletion(it.key()))
                }
                Some(Input::Deletions(Err(error))) => {
                    let resumed =
                        self.session().unless_lost(Box::pin(deletions.resume(error))).await??;
                    resumed.into_iter().for_each(|(owners, _)| self.note_owners(owners));
                }
                None if !self.to_release.is_empty() => self.release().await,
                None => match self.claim(&work.claimed).await {
                    Ok(()) => pauses.reset(),
                    Err(error) if matches!(error.reason(), Reason::LeaseNotFound { .. }) => {
                        return Err(Reason::SessionLost.into());
                    }
                    Err(error)
                        if error.is_retryable_after_recovery() || error.may_have_applied() =>
                    {
                        report_retry(self.session().client(), &error);
                        self.session().client().sleep(pauses.next()).await
                    }
                    Err(error) => return Err(error),
                },
            }
        }
        Ok(())
    }

    fn session(&self) -> &'a Session {
        self.own.session()
    }

    fn assign(&mut self, assigned: BTreeSet<u32>) {
        self.to_claim.retain(|it| assigned.contains(it));
        let added = assigned.difference(&self.assigned);
        self.to_claim.extend(added.filter(|it| !self.running.contains_key(it)));
        let moving = self.running.values().filter(|it| !assigned.contains(&it.index()));
        moving.for_each(|shard| shard.request_stop());
        self.assigned = assigned;
    }

    fn may_be_free(&mut self, index: u32) {
        if self.assigned.contains(&index) && !self.running.contains_key(&index) {
            self.to_claim.insert(index);
        }
    }

    fn note_deletion(&mut self, key: &Bytes) {
        let Some(index) = number_after(&self.keys.owners, key) else { return };
        if let Some(shard) = self.running.get(&index)
            && shard.key.key() == key
        {
            shard.key.set_lost();
            return;
        }
        if mutant(Mutant::FreedShardIsNotClaimed) {
            return;
        }
        self.may_be_free(index);
    }

    /// The owner keys from the lowest to the highest shard that is assigned or runs. It grows only in `assign`.
    fn span(&self) -> KeyRange {
        let all = self.assigned.iter().chain(self.running.keys());
        let key = |index: u32| self.keys.owners.clone() + &owner_prefix(index);
        match all.clone().min().zip(all.max()) {
            Some((first, last)) => (key(*first)..key(last + 1)).into(),
            None => KeyRange::key(&self.keys.owners),
        }
    }

    /// Watches only the deletions in the span. Otherwise each process would get events for each move of each shard.
    async fn watch_from(&self, revision: Revision) -> Result<RangeWatch> {
        let client = self.session().client();
        let watch = || RangeWatch::for_caller(client, vec![self.span()], revision).of_deletions();
        until_answered(self.session(), watch).await
    }

    /// Makes up for the deletions that a compaction has removed, from a new read of the span.
    fn note_owners(&mut self, owners: Vec<KeyValue>) {
        let owners = by_key(owners);
        let deleted = self.running.values().filter(|it| !is_stored(&it.key, &owners));
        deleted.for_each(|shard| shard.key.set_lost());
        self.assigned.clone().into_iter().for_each(|index| self.may_be_free(index));
    }

    /// Claims one batch of shards, and starts the work for those that had no owner.
    async fn claim(&mut self, claimed: &UnboundedSender<ClaimedShard>) -> Result<()> {
        let client = self.session().client().for_sessions();
        let mut txn = client.txn().when(self.own.held());
        let mut batch = Vec::new();
        for &index in self.to_claim.iter().take(BATCH_MAX) {
            let prefix = self.keys.owners.clone() + &owner_prefix(index);
            let key = SessionKey::new(self.session(), &prefix);
            let mut conditions = vec![Compare::absent(KeyRange::prefix(prefix))];
            if mutant(Mutant::ShardFollowsPlanAlone) {
                conditions.clear();
            }
            txn = txn.then(Op::txn(conditions, [key.put(self.name.clone())], []));
            batch.push((index, key));
        }
        // After an unknown outcome, the destructors of the keys delete them in the background.
        let outcome = txn.await.inspect_err(|error| {
            if !error.may_have_applied() {
                batch.iter_mut().for_each(|(_, key)| key.set_created(None));
            }
        })?;
        for (position, (index, mut key)) in batch.into_iter().enumerate() {
            let is_ours =
                matches!(outcome.results.get(position), Some(OpResult::Txn(it)) if it.succeeded);
            key.set_created(is_ours.then_some(outcome.revision));
            self.to_claim.remove(&index);
            if is_ours {
                let shard = Arc::new(Shard::new(key, index, self.count));
                self.running.insert(index, Arc::clone(&shard));
                drop(claimed.unbounded_send(ClaimedShard(shard)));
            }
        }
        Ok(())
    }

    /// Deletes one batch of owner keys. After an error, the destructors of the shards delete them in the background.
    async fn release(&mut self) {
        // Adjacent shards tend to go to one process, which can then claim them in one transaction.
        sort_by_key(&mut self.to_release, |it| Reverse(it.0.index()));
        let batch = self.to_release.split_off(self.to_release.len().saturating_sub(BATCH_MAX));
        let client = self.session().client().for_sessions();
        let txn = client.txn();
        if batch.iter().fold(txn, |txn, it| txn.then(Op::delete(it.0.key.key()))).await.is_ok() {
            batch.iter().for_each(|it| it.0.key.set_removed());
        }
    }
}
