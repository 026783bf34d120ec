//! Views: reads of one version of the state.
//!
//! A [`View`] consists of a [`StateVersion`], whose memtables hold the unflushed changes, and a read transaction of
//! LMDB for the flushed data. It sees one complete state, whatever is applied meanwhile, and can be sent to another
//! thread. A snapshot and its log position come from the same view, so they always match.
//!
//! ```text
//! apply ──▶ 41 ──▶ 42 ──▶ 43 ──▶ …
//!                  ▲
//!                  View: revision 42, its data, its log position, its members
//! ```
//!
//! While a view exists, LMDB cannot reuse the pages of its transaction, and the file grows. Drop each view soon. The
//! number of simultaneous views is limited, so callers must also limit the number of requests that hold a view.

use super::auth::AuthState;
use super::deadlines::PassedDeadlines;
use super::deferred::DeferredRows;
use super::events::Events;
use super::head::{Head, LeaseTime};
use super::plan::{Plan, PlanStep, check_budget};
use super::policy::PolicyState;
#[cfg(any(test, feature = "fuzz"))]
use super::read::Lease;
use super::read::{OpError, Reader, ScanLimit, StoredLease, key_value, split_rejection};
use super::records::{DeferredSince, LogPosition, StoredValue};
use super::rights::Rights;
use super::store::{StateVersion, Store, ViewPermit};
use super::tokens::TokenRow;
use crate::api::level::Level;
use crate::api::{Cursor, check_txn};
use crate::error::{Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb::OwnedReadTxn;
use crate::types::{
    GetOp, KeyValue, LeaseId, Moment, Op, OpKind, OpResult, Revision, TxnOp, TxnOutcome,
};
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// A consistent read of the state: one version's unflushed changes, and an LMDB read transaction for the rest.
pub(crate) struct View {
    version: Arc<StateVersion>,
    deferred: Arc<DeferredRows>,
    txn: OwnedReadTxn,
    _permit: ViewPermit,
}

impl std::fmt::Debug for View {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("View").field("head", self.head()).finish_non_exhaustive()
    }
}

impl View {
    /// Opens a view of the version that `newest` returns, or of a later version. If too many views are open, fails with
    /// [`Reason::TooManyRequests`], which does not mean that the data is damaged.
    pub(crate) fn open(
        mut newest: impl FnMut() -> Result<Arc<StateVersion>, Fault>,
    ) -> Result<Self, Fault> {
        loop {
            // Get the version before beginning the read transaction. In the opposite order, a change that is flushed
            // between the two steps could be missing from both the transaction and the version's memtables.
            let version = newest()?;
            let store = version.store.clone();
            let permit = store.permit()?;
            let deferred = store.pending.deferred.load_full();
            if mutant(Mutant::ViewAfterTransaction) {
                let txn = store.env.clone().static_read_txn()?;
                failpoint(Failpoint::ViewBegins);
                let version = newest()?;
                if Self::is_ahead(&store, &txn, &version)? {
                    continue;
                }
                return Ok(Self { version, deferred, txn, _permit: permit });
            }
            failpoint(Failpoint::ViewBegins);
            let txn = store.env.clone().static_read_txn()?;
            if !Self::is_ahead(&store, &txn, &version)? {
                return Ok(Self { version, deferred, txn, _permit: permit });
            }
        }
    }

    /// Whether `txn` sees entries that `version` has not applied.
    fn is_ahead(store: &Store, txn: &OwnedReadTxn, version: &StateVersion) -> Result<bool, Fault> {
        let flushed = store.newest.of(&store.env, txn, store.tables)?;
        Ok(flushed.applied.map(|at| at.index) > version.head.applied.map(|at| at.index))
    }

    /// Whether the view contains only flushed data.
    pub(super) fn is_flushed(&self) -> bool {
        self.version.memtables().is_empty()
    }

    /// The LMDB tables that the view reads.
    pub(crate) fn store(&self) -> Store {
        self.version.store.clone()
    }

    /// The newest revision.
    pub(crate) fn revision(&self) -> Revision {
        self.head().revision
    }

    /// The oldest revision that can be read and watched; 0 before the first compaction.
    pub(crate) fn compact_revision(&self) -> Revision {
        self.head().compact_revision
    }

    /// The last applied log entry.
    pub(crate) fn applied(&self) -> Option<LogPosition> {
        self.head().applied
    }

    /// The encoded membership of the group, and the position of the log entry that set it.
    pub(crate) fn membership(&self) -> Option<(LogPosition, Bytes)> {
        self.version.membership()
    }

    pub(crate) fn policy(&self) -> &PolicyState {
        self.version.policy()
    }

    /// Checks a caller's right to use a lease. Returns `false` if the lease does not exist.
    pub(crate) fn require_lease(
        &self,
        rights: &Rights<'_>,
        id: LeaseId,
    ) -> Result<Result<bool, Reason>, Fault> {
        rights.require_lease(&self.reader(), id)
    }

    /// The number of keys.
    #[cfg(test)]
    pub(crate) fn keys(&self) -> u64 {
        self.head().keys
    }

    /// Carries out a read-only transaction.
    pub(crate) fn query(&self, txn: &TxnOp) -> Result<Result<TxnOutcome, Reason>, Fault> {
        split_rejection(self.try_query(txn))
    }

    fn try_query(&self, txn: &TxnOp) -> Result<TxnOutcome, OpError> {
        if !txn.is_read_only() {
            return Err(Reason::BadOption { detail: "a query cannot write".into() }.into());
        }
        check_txn(txn)?;
        let state = self.reader();
        let scan_limit = ScanLimit::for_read();
        let plan = Plan::resolve(txn, &state, &scan_limit)?;
        plan.check(&state)?;
        check_budget(&plan, &state, &scan_limit, Level::NEWEST)?;
        Ok(state.run(&plan)?)
    }

    /// Whether the result of `txn` can depend on a key whose deadline is at or before `time`.
    pub(crate) fn sees_overdue(&self, txn: &TxnOp, time: Moment) -> Result<bool, Fault> {
        match PassedDeadlines::between(self.version.next_deadline, time) {
            Some(passed) => self.reader().sees_overdue(txn, passed),
            None => Ok(false),
        }
    }

    /// Reads the next events of a watch, from the cursor up to and including revision `upto`. See [`Events`].
    pub(crate) fn events(
        &self,
        cursor: &Cursor,
        upto: Revision,
        bytes_max: usize,
    ) -> Result<Result<Events, Reason>, Fault> {
        split_rejection(self.reader().events(cursor, upto, bytes_max))
    }

    /// A lease with its keys.
    #[cfg(any(test, feature = "fuzz"))]
    pub(crate) fn lease(&self, id: LeaseId) -> Result<Option<Lease>, Fault> {
        self.reader().lease_with_keys(id)
    }

    pub(crate) fn has_lease(&self, id: LeaseId) -> Result<bool, Fault> {
        Ok(self.reader().lease(id)?.is_some())
    }

    /// The keys of a lease, or `None` if their total size exceeds `bytes_max`. The size of a key is its length plus
    /// [`LISTED_KEY_BYTES`](super::LISTED_KEY_BYTES).
    pub(crate) fn lease_keys_within(
        &self,
        id: LeaseId,
        bytes_max: usize,
    ) -> Result<Option<Vec<Bytes>>, Fault> {
        self.reader().lease_keys_within(id, bytes_max)
    }

    /// All leases with their time to live, in ascending order of ids.
    pub(crate) fn leases(&self) -> Result<Vec<(LeaseId, Duration)>, Fault> {
        Ok(self.stored_leases()?.iter().map(|lease| (lease.id, lease.ttl)).collect())
    }

    /// Like [`Self::leases`], with the logged deadlines.
    pub(crate) fn stored_leases(&self) -> Result<Vec<StoredLease>, Fault> {
        self.reader().leases()
    }

    /// The logged clock of the leases.
    pub(crate) fn lease_time(&self) -> LeaseTime {
        self.head().lease_time
    }

    /// The hash of the whole state, which members compare to detect that their states have diverged.
    pub(crate) fn hash(&self) -> u128 {
        self.head().state_hash()
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        let head = self.head();
        Reader {
            memtables: self.version.memtables(),
            recent: &self.version.recent,
            deferred: &self.deferred,
            txn: &self.txn,
            tables: self.version.store.tables,
            read_ahead: self.version.store.read_ahead(),
            reads_regions: true,
            revision: head.revision,
            compact_revision: head.compact_revision,
        }
    }

    pub(super) fn head(&self) -> &Head {
        &self.version.head
    }
}

/// [`read_if`] for a caller that may read everything.
#[cfg(any(test, feature = "bench"))]
pub(crate) fn read(
    newest: impl FnMut() -> Result<Arc<StateVersion>, Fault>,
    txn: &TxnOp,
) -> Result<Result<TxnOutcome, Reason>, Fault> {
    let outcome = read_if(newest, txn, None, |_| Ok(()))?;
    Ok(outcome.map(|outcome| outcome.expect("without a time, no key is overdue")))
}

/// Runs a read-only transaction on the version that `newest` returns, or on a later version, if `allows` accepts the
/// policy of that version. A read of a single key is answered from memory if possible, without an LMDB transaction.
///
/// The outcome is `None` if it would depend on a key whose deadline is at or before `time`.
pub(crate) fn read_if(
    mut newest: impl FnMut() -> Result<Arc<StateVersion>, Fault>,
    txn: &TxnOp,
    time: Option<Moment>,
    allows: impl Fn(&PolicyState) -> Result<(), Reason>,
) -> Result<Result<Option<TxnOutcome>, Reason>, Fault> {
    let version = newest()?;
    if let Some(outcome) = version.outcome(txn) {
        let is_overdue = match (&outcome.results[..], time) {
            ([OpResult::Get(Some(entry))], Some(time)) => {
                entry.expires_at.is_some_and(|deadline| deadline <= time.system_time())
            }
            _ => false,
        };
        return Ok(allows(version.policy()).map(|()| (!is_overdue).then_some(outcome)));
    }
    drop(version);
    let view = View::open(newest)?;
    if let Err(denial) = allows(view.policy()) {
        return Ok(Err(denial));
    }
    if let Some(time) = time
        && view.sees_overdue(txn, time)?
    {
        return Ok(Ok(None));
    }
    Ok(view.query(txn)?.map(Some))
}

/// If `txn` has no conditions and only reads the current value of one key, returns that `Get` operation.
fn single_get(txn: &TxnOp) -> Option<&GetOp> {
    match (&txn.when[..], &txn.then[..]) {
        ([], [Op(OpKind::Get(get))]) if get.at.is_none() => Some(get),
        _ => None,
    }
}

impl StateVersion {
    /// The result of a transaction, if the data in memory is enough to compute it.
    fn outcome(&self, txn: &TxnOp) -> Option<TxnOutcome> {
        let results = match single_get(txn) {
            Some(get) => vec![OpResult::Get(self.peek(&get.key)?)],
            None if *txn == TxnOp::default() => Vec::new(),
            None => return None,
        };
        Some(TxnOutcome { succeeded: true, revision: self.revision(), results })
    }

    /// The LMDB tables that hold the flushed data of this version.
    pub(crate) fn store(&self) -> Store {
        self.store.clone()
    }

    /// The newest revision.
    pub(crate) fn revision(&self) -> Revision {
        self.head.revision
    }

    /// The oldest revision that can be read and watched; 0 before the first compaction.
    pub(crate) fn compact_revision(&self) -> Revision {
        self.head.compact_revision
    }

    /// The encoded membership of the group, and the position of the log entry that set it.
    pub(crate) fn membership(&self) -> Option<(LogPosition, Bytes)> {
        self.membership.as_ref().map(|row| (row.position, row.members.clone()))
    }

    pub(crate) fn policy(&self) -> &PolicyState {
        &self.auth.policy
    }

    pub(crate) fn tokens(&self) -> &TokenRow {
        &self.auth.tokens
    }

    /// The approximate size in bytes of the changes that are not flushed to the LMDB tables yet.
    pub(crate) fn bytes_ahead(&self) -> u64 {
        self.memtables().bytes() as u64
    }

    /// The group's format level: a number that says which formats of log entries, rows and messages members may use.
    pub(crate) fn level(&self) -> Level {
        self.head.level
    }

    /// A moment before which no key expires. `None` if no key has a deadline.
    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        self.next_deadline
    }

    /// Whether the group has run out of space, and so rejects commands that need more.
    pub(crate) fn is_short_of_room(&self) -> bool {
        self.head.is_short_of_room
    }

    /// Whether there is history that must be compacted once it is old enough. The age of history is counted in
    /// `HistoryTick` commands, which the leader proposes at regular intervals while this function returns `true`.
    pub(crate) fn has_aging_history(&self) -> bool {
        let Head { revision, compact_revision, history_ticks, .. } = &self.head;
        let is_compacted = compact_revision == revision && history_ticks.are_all(*revision);
        *revision != Revision::FIRST && !is_compacted
    }

    /// An opaque value that changes when a `HistoryTick` has an effect. A member compares the value with an earlier one
    /// to notice that a tick was applied. A `Compact` command changes the value only if it makes `has_aging_history`
    /// false.
    pub(crate) fn history_ticks(&self) -> impl PartialEq + use<> {
        (self.head.history_ticks, self.has_aging_history())
    }

    /// The number of applied `ClientTick` commands. The leader proposes them at intervals to expire idle clients.
    pub(crate) fn client_ticks(&self) -> u64 {
        self.head.client_ticks
    }

    /// Whether any client has registered a client id, by which the group recognizes its retried writes.
    pub(crate) fn has_clients(&self) -> bool {
        self.head.clients > 0
    }

    /// The last applied log entry.
    pub(crate) fn applied(&self) -> Option<LogPosition> {
        self.head.applied
    }

    /// The hash of the whole state, which members compare to detect that their states have diverged.
    pub(crate) fn hash(&self) -> u128 {
        self.head.state_hash()
    }

    /// The current entry of a key, if it is in memory. `Some(None)` means that the key does not exist.
    fn peek(&self, key: &Bytes) -> Option<Option<KeyValue>> {
        let step =
            self.memtables().newest_change(key).or_else(|| self.recent.newest_change(key))?;
        let Some(image) = &step.new else { return Some(None) };
        let value = match (&image.value, &step.large) {
            (StoredValue::Inline(value), _) | (_, Some(value)) => value.clone(),
            (StoredValue::Large { .. }, None) => return None,
        };
        Some(Some(key_value(key.clone(), image, value)))
    }
}

impl Store {
    /// A view of the flushed state.
    pub(crate) fn view(&self) -> Result<View, Fault> {
        loop {
            let view = View::open(|| {
                let (tables, txn) = (self.tables, self.writers_txn()?);
                let (head, membership) = (tables.meta(&txn)?, tables.find_meta(&txn)?);
                let auth = AuthState::read(tables, &txn)?;
                let next = tables.first_deadline(&txn)?;
                Ok(Arc::new(StateVersion::flushed(self.clone(), head, membership, auth, next)))
            })?;
            // A flush publishes its deferred rows a moment after its commit. This view has no
            // memtable that would make up for older ones.
            let has_none =
                || self.tables.find_meta::<DeferredSince>(&view.txn).map(|row| row.is_none());
            let is_current = view.deferred.flushed == view.applied().map(|at| at.index);
            if is_current || (view.deferred.is_empty() && has_none()?) {
                return Ok(view);
            }
            let _no_commit_runs = self.pending.committing.lock().ignore_poison();
            if Arc::ptr_eq(&view.deferred, &self.pending.deferred.load()) {
                return Err(Fault::damaged("the deferred rows are not those of the tables"));
            }
        }
    }
}

impl Reader<'_> {
    /// Runs the plan of a read-only transaction. Panics if the plan contains a write.
    pub(super) fn run(&self, plan: &Plan<'_>) -> Result<TxnOutcome, Fault> {
        let results = plan.steps.iter().map(|step| match step {
            PlanStep::Get(get) => Ok(OpResult::Get(self.get(&get.key, get.at)?)),
            PlanStep::Range(range) => Ok(OpResult::Range(self.page(range)?)),
            PlanStep::Txn(nested) => Ok(OpResult::Txn(self.run(nested)?)),
            PlanStep::Put(_) | PlanStep::Delete(_) => {
                unreachable!("a query was checked to have no writes")
            }
        });
        let results = results.collect::<Result<_, Fault>>()?;
        Ok(TxnOutcome { succeeded: plan.succeeded, revision: self.revision, results })
    }
}
