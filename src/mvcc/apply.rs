//! Applies committed log entries to the state in memory.
//!
//! ```text
//! entry ──▶ plan ─▶ check ─▶ changes ──▶ the active memtable ──▶ a StateVersion for readers
//!           │ Txn (a plain put needs no plan and no check)       │ head: log position, revision, hash, …
//!           │ Grant Revoke Expire LeaseTick (lease.rs)           │ membership
//!           │ ExpireKeys               (deadlines.rs)
//!           │ Compact HistoryTick      (compact.rs)
//!           └ a request that was already applied gets its kept answer (dedup.rs)
//! ```
//!
//! Applying does not write to the disk: it collects the changes in memory, in the *memtable*. [`Core::freeze`] hands
//! over the memtable as a [`Flush`], which another thread writes to the LMDB tables in one transaction. After a crash
//! the tables hold the state as of the last flush, and the member applies the later log entries again.
//!
//! The *head* holds the counters and settings of the state. A *kept answer* is the stored result of a request, which
//! the client gets again if it retries the request.
//!
//! Invariants
//! - The result depends only on the state and the entry: not on a clock, on random numbers or on the order of a hash
//!   map.
//! - A command creates one revision if it changes a key, and none otherwise. An `Expire` command creates one revision
//!   for each ended lease that has keys.
//! - While authentication is on, a write is decided here and in this order: the owner of its client id, its kept answer,
//!   its caller's rights, the command. So a retry of a write that was applied before a revocation gets its result.
//! - A key changes at most once per revision.
//! - A rejected command changes only the answers that are kept for its client.
//! - After an `Err(Fault)` the changes of the failed call never become visible to readers and are never flushed.

use super::auth::{AuthState, PolicyRecord};
use super::batch::{Batch, HashCheckpoint, LeaseChange};
use super::dedup::{Clients, Outcome};
use super::deferred::DeferredRows;
use super::head::Head;
use super::memtable::{Memtable, MemtableChange, Memtables, RecentFlushes};
use super::plan::{LeaseKeyCounts, Plan, PlanStep, check_budget};
use super::policy::PolicyState;
use super::read::{OpError, Reader, ScanLimit, split_rejection};
use super::records::{
    FIRST_SEQUENCE, Image, LeaseRow, Lifetime, LogPosition, MembershipRow, StoredValue,
    next_sequence,
};
use super::rights::{NO_OWNER, client_owner};
use super::store::{Flush, StateVersion, Store};
use super::tables::Tables;
use crate::api::auth::{Caller, PolicyChange};
use crate::api::level::Level;
use crate::api::{
    Applied, Command, CommandKind, DeadlineUse, EncodedProposal, Position, check_txn,
};
use crate::error::{Fault, PolicyRefusal, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb::{ReadAhead, ReadTxn};
use crate::types::{
    DeleteOp, KeyRange, LeaseId, Moment, OpResult, PutOp, Revision, TxnOp, TxnOutcome,
};
use crate::util::erased::Gather;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::Arc;

/// A committed entry of the log.
#[derive(Clone, Debug)]
pub(crate) struct CommittedEntry {
    pub(crate) position: LogPosition,
    pub(crate) body: EntryBody,
}

impl CommittedEntry {
    /// Whether the entry can change many more keys than its size suggests: it deletes a key range, or ends leases and
    /// so deletes their keys.
    pub(crate) fn is_wide(&self) -> bool {
        matches!(&self.body, EntryBody::Command(proposal) if proposal.summary.is_wide)
    }

    /// Whether nobody waits until an anchor has the entry's changes. The only commands of the leader
    /// that change keys are expiries.
    fn is_unsaved(&self) -> bool {
        let EntryBody::Command(proposal) = &self.body else { return false };
        proposal.flags.is_unsaved || proposal.summary.kind == CommandKind::OfLeader
    }
}

/// The payload of a [`CommittedEntry`].
#[derive(Clone, Debug)]
pub(crate) enum EntryBody {
    /// The empty entry that a new leader writes first.
    Blank,
    Command(EncodedProposal),
    /// The members of the group, encoded by the consensus layer.
    Membership(Bytes),
}

/// The number of log entries between two hash checkpoints. Members compare their checkpoints to detect divergence. A
/// checkpoint is cheap, because it hashes only about 100 bytes.
pub(crate) const HASH_CHECKPOINT_INTERVAL: u64 = 16;

/// The state machine: the flushed tables plus the newer changes in memory. The thread that applies entries owns it.
pub(crate) struct Core {
    store: Store,
    head: Head,
    membership: Option<MembershipRow>,
    active: Arc<Memtable>,
    /// The memtable that is being flushed.
    frozen: Option<Arc<Memtable>>,
    /// A read cache of the changes that were flushed recently.
    recent: RecentFlushes,
    clients: Clients,
    lease_keys: LeaseKeyCounts,
    /// No key has an earlier deadline, see [`deadlines`](super::deadlines). `None` if no key has one.
    next_deadline: Option<Moment>,
    /// The value of `head` (the state's counters and settings) at the last call of [`Core::freeze`].
    frozen_at: Head,
    auth: AuthState,
    /// The value of `auth` at the last call of [`Core::freeze`].
    frozen_auth: AuthState,
}

impl std::fmt::Debug for Core {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Core").field(&self.head).finish()
    }
}

impl Core {
    /// Creates a `Core` that starts from the state in the tables of `store`. The seed randomizes the hash table of the
    /// memtable, so that clients cannot choose keys that collide.
    pub(crate) fn new(store: Store, seed: u64) -> Result<Self, Fault> {
        let (head, membership) = store.read_head()?;
        let txn = store.writers_txn()?;
        let clients = Clients::read(store.tables.clients(&txn)?, &head)?;
        let mut auth = AuthState::read(store.tables, &txn)?;
        if mutant(Mutant::StalePolicyAfterSnapshot) {
            auth.policy = Arc::new(PolicyState::new(auth.policy.row().clone().disabled()));
        }
        let next_deadline = store.tables.first_deadline(&txn)?;
        drop(txn);
        Ok(Self {
            store,
            head,
            membership,
            active: Arc::new(Memtable::new(seed, 0)),
            frozen: None,
            recent: RecentFlushes::default(),
            clients,
            lease_keys: LeaseKeyCounts::default(),
            next_deadline,
            frozen_at: head,
            frozen_auth: auth.clone(),
            auth,
        })
    }

    /// Applies the entries that follow the last applied one. After an `Err` the `Core` must be dropped.
    pub(crate) fn apply<'a>(
        &mut self,
        entries: impl IntoIterator<Item = &'a CommittedEntry, IntoIter: Clone>,
    ) -> Result<Batch, Fault> {
        let deferred = self.store.pending.deferred.load_full();
        let (txn, entries) = (self.store.writers_txn()?, entries.into_iter());
        let first_change = self.active.changes.len();
        let before = self.head;
        let old_policy = Arc::clone(&self.auth.policy);
        let mut writer = Writer {
            txn: &txn,
            tables: self.store.tables,
            read_ahead: self.store.read_ahead(),
            active: &self.active,
            frozen: self.frozen.as_ref(),
            recent: &self.recent,
            deferred: &deferred,
            clients: &mut self.clients,
            lease_keys: &mut self.lease_keys,
            next_deadline: &mut self.next_deadline,
            head: &mut self.head,
            membership: &mut self.membership,
            auth: &mut self.auth,
            policy_changes: Vec::new(),
            changes: 0,
            leases: Vec::new(),
            lease_rows: Vec::new(),
            postpones_deadline: false,
            compacted: None,
        };
        let mut outcomes = Vec::with_capacity(entries.clone().count());
        let mut checkpoints = Vec::new();
        let mut unsaved_revisions = Vec::new();
        for entry in entries {
            let first = writer.head.revision.get() + 1;
            outcomes.push(writer.entry(entry)?);
            if entry.is_unsaved() && writer.head.revision.get() >= first {
                unsaved_revisions.push(first..writer.head.revision.get() + 1);
            }
            // Take checkpoints at fixed log indexes and not at the end of a batch. Members compare their checkpoints,
            // and each member splits the log into batches differently.
            checkpoints.extend(writer.checkpoint(entry.position.index));
        }
        assert_eq!(writer.changes, 0, "each command must end its revision");
        let Writer { leases, lease_rows, postpones_deadline, compacted, policy_changes, .. } =
            writer;
        self.clients.settle(&mut self.head);
        let changes = (Arc::clone(&self.active), first_change..self.active.changes.len());
        let Head { revision, lease_time, level, .. } = self.head;
        let is_policy_new = !Arc::ptr_eq(&old_policy, &self.auth.policy);
        Ok(Batch {
            outcomes,
            revision,
            changes,
            leases,
            lease_time,
            compacted,
            checkpoints,
            policy_changes,
            policy: is_policy_new.then(|| [old_policy, Arc::clone(&self.auth.policy)]),
            lease_rows,
            postpones_deadline,
            head: self.head,
            is_head_needed: level != before.level || lease_time.ticks != before.lease_time.ticks,
            unsaved_revisions,
        })
    }

    /// Returns a read-only view of the state as of the last applied entry.
    pub(crate) fn state_version(&self) -> StateVersion {
        let (head, membership) = (self.head, self.membership.clone());
        let (frozen, recent) = (self.frozen.clone(), self.recent.clone());
        let meta = (head, membership, self.auth.clone(), self.next_deadline);
        StateVersion::new(self.store.clone(), meta, &self.active, frozen, recent)
    }

    /// The approximate size of the active memtable.
    pub(crate) fn bytes(&self) -> usize {
        self.active.bytes()
    }

    /// Adds `bytes`, the size of the log entries that are applied next, to the size of the active memtable. The entries
    /// count in full, because the keys and values in the memtable are slices that keep their whole log entry in memory.
    pub(crate) fn charge(&self, bytes: usize) {
        self.active.add_bytes(bytes);
    }

    /// Whether a flush has begun and [`Core::flushed`] was not called yet.
    pub(crate) fn is_flushing(&self) -> bool {
        self.frozen.is_some()
    }

    /// Freezes the active memtable and returns the flush that writes it to the tables. Returns `None` if nothing was
    /// applied since the last call. Panics if another flush has not finished.
    pub(crate) fn freeze(&mut self) -> Option<Flush> {
        assert!(self.frozen.is_none(), "the previous flush has not finished");
        if self.head == self.frozen_at {
            return None;
        }
        let from = std::mem::replace(&mut self.frozen_at, self.head);
        let next = Arc::new(self.active.successor());
        let frozen = std::mem::replace(&mut self.active, next);
        self.frozen = Some(Arc::clone(&frozen));
        let (head, membership) = (self.head, self.membership.clone());
        let (store, recent) = (self.store.clone(), self.recent.clone());
        let clients = self.clients.take_changed();
        let from_auth = std::mem::replace(&mut self.frozen_auth, self.auth.clone());
        let auth = (from_auth, self.auth.clone());
        Some(Flush { store, from, head, membership, auth, memtable: frozen, clients, recent })
    }

    /// The tables to which the memtables are flushed.
    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    /// Switches to `copy`, a copy of the tables. It must contain everything up to the last flush and no more, because
    /// the active memtable holds exactly the changes since then. Panics if a flush has not finished.
    pub(crate) fn move_to(&mut self, copy: Store) -> Result<(), Fault> {
        assert!(self.frozen.is_none(), "a flush to the old tables has not finished");
        let (head, _) = copy.read_head()?;
        if head != self.frozen_at {
            return Err(Fault::assertion("the copy of the tables is at another log position"));
        }
        self.store = copy;
        Ok(())
    }

    /// Ends a flush after the frozen memtable was written to the tables. `recent` is the updated cache of flushed
    /// changes, from [`Flush::take_recent`]. Returns the memtables that the `Core` no longer needs: dropping them is
    /// slow, so the caller can do that on another thread.
    pub(crate) fn flushed(&mut self, recent: RecentFlushes) -> impl Send + use<> {
        if self.active.is_empty() {
            // No writes came during the flush. To free memory, switch to a memtable with a small hash table.
            self.active = Arc::new(self.active.successor());
        }
        (self.frozen.take(), std::mem::replace(&mut self.recent, recent))
    }
}

/// Applies the entries of one call of `Core::apply` to the active memtable.
pub(super) struct Writer<'core> {
    txn: &'core ReadTxn<'core>,
    tables: Tables,
    read_ahead: &'core ReadAhead,
    pub(super) active: &'core Memtable,
    frozen: Option<&'core Arc<Memtable>>,
    recent: &'core RecentFlushes,
    deferred: &'core DeferredRows,
    clients: &'core mut Clients,
    pub(super) lease_keys: &'core mut LeaseKeyCounts,
    pub(super) next_deadline: &'core mut Option<Moment>,
    pub(super) head: &'core mut Head,
    membership: &'core mut Option<MembershipRow>,
    auth: &'core mut AuthState,
    policy_changes: Vec<PolicyRecord>,
    /// The number of changes in the revision that is being created.
    changes: u32,
    pub(super) leases: Vec<LeaseChange>,
    pub(super) lease_rows: Vec<(LeaseId, Option<LeaseRow>)>,
    pub(super) postpones_deadline: bool,
    pub(super) compacted: Option<Revision>,
}

impl<'core> Writer<'core> {
    fn entry(&mut self, entry: &CommittedEntry) -> Result<Option<Outcome>, Fault> {
        failpoint(Failpoint::MvccEntry);
        let position = entry.position;
        check_order(self.head.applied, position)?;
        self.head.applied = Some(position);
        match &entry.body {
            EntryBody::Blank => Ok(None),
            EntryBody::Membership(members) => {
                self.membership(MembershipRow { position, members: members.clone() });
                Ok(None)
            }
            EntryBody::Command(proposal) => self.command_once(proposal, position.term).map(Some),
        }
    }

    /// Applies a command. If the client's request was applied before, returns the stored result instead.
    fn command_once(&mut self, proposal: &EncodedProposal, term: u64) -> Result<Outcome, Fault> {
        let caller = match proposal.caller {
            _ if !self.auth.policy.is_enabled() => Caller::Member,
            Some(caller) => caller,
            None if proposal.summary.kind == CommandKind::OfLeader => Caller::Member,
            None => return Ok(Err(Reason::CallerMissing)),
        };
        let Some(origin) = proposal.origin() else {
            return split_rejection(self.command(proposal, caller, term));
        };
        if let Some(answer) = self.clients.known_answer(self.head, &origin, client_owner(caller))? {
            return Ok(answer);
        }
        let outcome = split_rejection(self.command(proposal, caller, term))?;
        self.clients.keep(self.head, &origin, &outcome);
        Ok(outcome)
    }

    /// The hash of the state after the entry at `index`, or `None` if no checkpoint is due at this index.
    fn checkpoint(&mut self, index: u64) -> Option<HashCheckpoint> {
        index.is_multiple_of(HASH_CHECKPOINT_INTERVAL).then(|| {
            self.clients.settle(self.head);
            HashCheckpoint { index, hash: self.head.state_hash() }
        })
    }

    fn membership(&mut self, new: MembershipRow) {
        failpoint(Failpoint::MvccMembership);
        let head = &mut *self.head;
        if let Some(old) = self.membership {
            head.rows_hash = head.rows_hash.wrapping_sub(old.hash());
        }
        head.rows_hash = head.rows_hash.wrapping_add(new.hash());
        *self.membership = Some(new);
    }

    /// Checks the caller's rights to a command. Returns the owner of a lease or a client id that the command creates.
    fn authorize(&self, proposal: &EncodedProposal, caller: Caller) -> Result<u64, OpError> {
        let rights = self.auth.policy.rights(caller)?;
        rights.require_write(proposal)?;
        let is_revoke = proposal.summary.kind == CommandKind::Revoke;
        if !rights.is_root() && (is_revoke || proposal.summary.names_leases) {
            let leases = match proposal.command() {
                Ok(Command::Revoke(lease)) => [lease].gather(),
                Ok(Command::Txn(_)) => proposal.named_leases().gather(),
                _ => BTreeSet::new(),
            };
            for lease in leases {
                rights.require_lease(&self.reader(), lease)??;
            }
        }
        Ok(rights.owner)
    }

    fn change_policy(&mut self, caller: Caller, change: &PolicyChange) -> Result<(), Reason> {
        let record = self.auth.change_policy(self.head, caller, change)?;
        self.policy_changes.extend(record);
        Ok(())
    }

    fn command(
        &mut self,
        proposal: &EncodedProposal,
        caller: Caller,
        term: u64,
    ) -> Result<Applied, OpError> {
        let owner = match self.auth.policy.is_enabled() {
            true => self.authorize(proposal, caller)?,
            false => NO_OWNER,
        };
        // Use the replicated flag that the leader sets with a `SpaceAlarm` command, and not the free space of this
        // member's disk. Free space differs between members, but all of them must give the same answer.
        if self.head.is_short_of_room && proposal.summary.needs_space {
            return Err(Reason::NoSpace.into());
        }
        // The leader appends no such write. Do not rely on that: see `transaction`.
        let deadlines = proposal.summary.deadlines;
        if deadlines == DeadlineUse::Durations
            || (deadlines != DeadlineUse::None && self.head.level < Level::DEADLINES)
        {
            return Err(Reason::DeadlinesNotSupported.into());
        }
        // A plain put (one key, without a condition, lease or option) cannot be rejected, so skip the checks.
        if let Some(put) = proposal.plain_put() {
            self.put(&put)?;
            self.end_revision();
            return Ok(Applied::Put { revision: self.head.revision });
        }
        match &proposal.command().map_err(|_| Fault::format("a command cannot be decoded"))? {
            Command::Txn(txn) => self.transaction(txn, proposal.summary.is_valid).map(Applied::Txn),
            Command::Grant { id, ttl } => self.grant(*id, *ttl, owner),
            Command::Revoke(id) => self.revoke(*id),
            Command::Expire { deciding_term, leases } => self.expire(*deciding_term, term, leases),
            Command::ExpireKeys { time, keys_max } => self.expire_keys(*time, *keys_max),
            Command::LeaseTick(tick) => self.lease_tick(tick, term),
            Command::Compact(revision) => self.compact(*revision),
            Command::HistoryTick { deciding_term } => self.history_tick(*deciding_term, term),
            Command::Register => {
                let client = self.clients.register(self.head, owner)?;
                Ok(Applied::Registered { client, revision: self.head.revision })
            }
            Command::ClientTick { deciding_term } | Command::TokenTick { deciding_term }
                if *deciding_term != term =>
            {
                Err(Reason::LeaderChanged.into())
            }
            // The first member has refused these before the log. Do not rely on that: see `transaction`.
            Command::Policy(_) | Command::Tokens(_) | Command::TokenTick { .. }
                if self.head.level < Level::AUTH || !proposal.summary.is_valid =>
            {
                Err(Reason::from(PolicyRefusal::Invalid).into())
            }
            Command::Policy(change) => {
                self.change_policy(caller, change)?;
                Ok(Applied::Acknowledged { revision: self.head.revision })
            }
            Command::Tokens(change) => {
                self.auth.change_tokens(self.head, change)?;
                Ok(Applied::Acknowledged { revision: self.head.revision })
            }
            Command::TokenTick { .. } => {
                Arc::make_mut(&mut self.auth.tokens).tick(self.head);
                Ok(Applied::Acknowledged { revision: self.head.revision })
            }
            Command::ClientTick { .. } => {
                self.clients.tick(self.head);
                Ok(Applied::Acknowledged { revision: self.head.revision })
            }
            Command::SpaceAlarm { is_raised: is_short } => {
                self.head.is_short_of_room = *is_short;
                Ok(Applied::Acknowledged { revision: self.head.revision })
            }
            Command::RaiseLevel { level } => {
                if *level > Level::NEWEST {
                    let newest = Level::NEWEST;
                    return Err(OpError::Failed(Fault::format(format!(
                        "the group uses the formats of level {level} from here on, and this version of quorate \
                         supports them up to {newest}: start a newer version"
                    ))));
                }
                self.head.level = self.head.level.max(*level);
                Ok(Applied::Acknowledged { revision: self.head.revision })
            }
        }
    }

    fn transaction(&mut self, txn: &TxnOp, is_valid: bool) -> Result<TxnOutcome, OpError> {
        // Do not rely on the member that received the request: an invalid transaction would stop every member, also
        // after each restart. So validate it here, unless `check_txn` has already passed in this process (`is_valid`).
        if !is_valid {
            check_txn(txn)?;
        }
        let state = self.reader();
        let scan_limit = ScanLimit::for_write();
        let plan = Plan::resolve(txn, &state, &scan_limit)?;
        plan.check(&state)?;
        check_budget(&plan, &state, &scan_limit, self.head.level)?;
        self.lease_keys.check(&plan, &state)?;
        let outcome = self.run(&plan)?;
        self.end_revision();
        Ok(outcome)
    }

    /// Runs the operations of a transaction, depth first and in order. The caller has checked the plan, so no operation
    /// can be rejected any more. Only a fault of this member can stop the run.
    fn run(&mut self, plan: &Plan<'_>) -> Result<TxnOutcome, Fault> {
        let mut results = Vec::with_capacity(plan.steps.len());
        for step in &plan.steps {
            results.push(match step {
                PlanStep::Put(put) => self.put(put)?,
                PlanStep::Delete(delete) => self.delete(delete)?,
                PlanStep::Get(get) => OpResult::Get(self.reader().get(&get.key, get.at)?),
                PlanStep::Range(range) => OpResult::Range(self.reader().page(range)?),
                PlanStep::Txn(nested) => OpResult::Txn(self.run(nested)?),
            });
        }
        Ok(TxnOutcome { succeeded: plan.succeeded, revision: self.revision(), results })
    }

    fn put(&mut self, put: &PutOp) -> Result<OpResult, Fault> {
        let prev = self.reader().image(&put.key)?;
        let shown = prev.as_ref().filter(|_| put.prev);
        let shown =
            shown.map(|image| self.reader().key_value(put.key.clone(), image)).transpose()?;
        let value = if put.ignore_value {
            let kept =
                prev.as_ref().expect("the plan was checked: a key whose value is kept exists");
            let value = self.reader().value(&put.key, kept)?;
            // The value comes from the state and not from the log entry, so [`Core::charge`] has not counted it.
            self.active.add_bytes(value.len());
            value
        } else {
            put.value.clone()
        };
        let tombstone = if prev.is_none() { self.reader().tombstone(&put.key)? } else { None };
        let before = prev
            .as_ref()
            .map(|prev| prev.sequence)
            .or(tombstone.map(|tombstone| tombstone.sequence));
        let modified = self.position();
        let new = Image {
            create_revision: prev.as_ref().map_or(modified.revision, |prev| prev.create_revision),
            modified,
            version: prev.as_ref().map_or(0, |prev| prev.version) + 1,
            lifetime: Lifetime::after(put, Lifetime::of(prev.as_ref())),
            sequence: before.map_or(FIRST_SEQUENCE, next_sequence),
            value: StoredValue::of(&value),
        };
        let large = matches!(new.value, StoredValue::Large { .. }).then_some(value);
        let (sequence, deleted_at) = (new.sequence, tombstone.map(|tombstone| tombstone.at));
        self.change(
            put.key.clone(),
            MemtableChange { at: modified, new: Some(new), prev, deleted_at, sequence, large },
        );
        Ok(OpResult::Put { prev: shown })
    }

    fn delete(&mut self, delete: &DeleteOp) -> Result<OpResult, Fault> {
        let found = self.find(&delete.range)?;
        let count = found.len() as u64;
        let mut prev = Vec::new();
        for (key, image) in found {
            if delete.prev {
                prev.push(self.reader().key_value(key.clone(), &image)?);
            }
            self.remove(key, image);
        }
        Ok(OpResult::Deleted { count, prev })
    }

    fn find(&self, range: &KeyRange) -> Result<Vec<(Bytes, Image)>, Fault> {
        if let Some(key) = range.as_key() {
            let image = self.reader().image(key)?;
            return Ok(image.map(|image| (key.clone(), image)).into_iter().collect());
        }
        let mut found = Vec::new();
        self.reader().scan(range, None, &mut |key, row| {
            found.push((Bytes::copy_from_slice(key), row.image(key)?));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    /// Deletes an existing key. `image` is its current state.
    pub(super) fn remove(&mut self, key: Bytes, image: Image) {
        let (at, sequence) = (self.position(), next_sequence(image.sequence));
        let change = MemtableChange {
            at,
            new: None,
            prev: Some(image),
            deleted_at: None,
            sequence,
            large: None,
        };
        self.change(key, change);
    }

    /// Adds one change to the memtable, and updates the state hash, the key count and the key's row in `lease_keys`.
    fn change(&mut self, key: Bytes, change: MemtableChange) {
        let head = &mut *self.head;
        if let Some(prev) = &change.prev {
            head.rows_hash = head.rows_hash.wrapping_sub(prev.hash(&key));
            head.keys -= 1;
        }
        if let Some(new) = &change.new {
            head.rows_hash = head.rows_hash.wrapping_add(new.hash(&key));
            head.keys += 1;
        }
        let [from, to] = [change.prev.as_ref(), change.new.as_ref()].map(Lifetime::of);
        if from.lease() != to.lease() {
            self.lease_keys.moves(from.lease(), to.lease());
        }
        if let Lifetime::Until(deadline) = to {
            *self.next_deadline =
                Some(self.next_deadline.map_or(deadline, |next| next.min(deadline)));
        }
        self.active.move_key(&key, from, to);
        self.active.put_change(key, change);
        failpoint(Failpoint::MvccChange);
        self.changes += 1;
    }

    pub(super) fn reader(&self) -> Reader<'core> {
        Reader {
            memtables: Memtables::of_writer(self.active, self.frozen),
            recent: self.recent,
            deferred: self.deferred,
            txn: self.txn,
            tables: self.tables,
            read_ahead: self.read_ahead,
            reads_regions: false,
            revision: self.revision(),
            compact_revision: self.head.compact_revision,
        }
    }

    /// The newest revision. A revision that is being created counts as soon as it has a change.
    pub(super) fn revision(&self) -> Revision {
        if self.changes == 0 { self.head.revision } else { self.head.revision.next() }
    }

    /// The position of the next change in the history: its revision, and its index within that revision.
    fn position(&self) -> Position {
        Position { revision: self.head.revision.next(), sub: self.changes }
    }

    /// Increments the state's revision if any key was changed since the last call.
    pub(super) fn end_revision(&mut self) {
        self.head.revision = self.revision();
        self.changes = 0;
    }
}

/// Refuses an entry that was applied before. Gaps between entries are checked by the Raft log and not here.
fn check_order(applied: Option<LogPosition>, next: LogPosition) -> Result<(), Fault> {
    match applied {
        Some(applied) if next.index <= applied.index => Err(Fault::assertion(format!(
            "log entry {} cannot be applied after entry {}",
            next.index, applied.index
        ))),
        _ => Ok(()),
    }
}

impl Store {
    /// Applies entries and flushes them at once. Tests compare the resulting state with one whose flushes are delayed.
    #[cfg(any(test, feature = "fuzz"))]
    pub(crate) fn apply(&self, entries: &[CommittedEntry]) -> Result<Batch, Fault> {
        let mut core = Core::new(self.clone(), 0)?;
        let batch = core.apply(entries)?;
        core.freeze().map_or(Ok(()), |flush| flush.write())?;
        Ok(batch)
    }
}
