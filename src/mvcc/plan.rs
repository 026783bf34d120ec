//! Plans a transaction and checks it before its first operation runs.
//!
//! All comparisons, including those of nested transactions, see the state before the transaction. The branches to take
//! are therefore known before the first operation runs, and all reasons for a rejection can be checked first: an
//! unknown lease, a put that keeps the old value (`ignore_value`) of a missing key, a compacted revision, an answer
//! that is too large. A rejected transaction has changed nothing.
//!
//! ```text
//! TxnOp ── Plan::resolve: compare ──▶ Plan ── check, check_budget, LeaseKeyCounts::check ──▶ run
//! ```
//!
//! A put with `ignore_value` requires that its key exists. It is enough to look for the key in the state before the
//! transaction. No earlier operation can have created or deleted the key, because a transaction may change each key
//! only once ([`check_txn`](crate::api::check_txn)).
//!
//! The size of the answer depends on the state when the log entry is applied, so it cannot be checked when the request
//! arrives. `check_budget` computes an upper bound, in which each operation counts as follows:
//!
//! ```text
//! get; put or delete with prev     the current entry, or the one that the transaction has put
//! range                            the current page, and the entries that the transaction has put into the range
//!   after a change                 also as many further entries as deletes can have moved into the page
//! ```
//!
//! Invariant: the result depends only on the state and the transaction, so that all members accept or reject the same
//! transactions.

use super::read::{OpError, Reader, ScanLimit, Scanned};
use super::records::Image;
use crate::api::level::Level;
use crate::error::{Fault, Reason};
use crate::types::{
    Compare, DeleteOp, GetOp, KeyRange, LeaseId, Op, OpKind, Operand, PutOp, RangeOp, Relation,
    Revision, Shows, TxnOp, limits,
};
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// The operations that a transaction will run: those of the branches that its comparisons have selected.
pub(super) struct Plan<'op> {
    /// Whether all comparisons held.
    pub(super) succeeded: bool,
    pub(super) steps: Vec<PlanStep<'op>>,
}

/// One operation of a plan. A nested transaction appears as the plan of its selected branch.
pub(super) enum PlanStep<'op> {
    Put(&'op PutOp),
    Get(&'op GetOp),
    Delete(&'op DeleteOp),
    Range(&'op RangeOp),
    Txn(Plan<'op>),
}

impl<'op> Plan<'op> {
    /// Evaluates the comparisons and selects the branches.
    pub(super) fn resolve(
        txn: &'op TxnOp,
        state: &Reader<'_>,
        scan_limit: &ScanLimit,
    ) -> Result<Self, OpError> {
        let mut succeeded = true;
        for compare in &txn.when {
            succeeded = succeeded && holds(compare, state, scan_limit)?;
        }
        let branch = if succeeded { &txn.then } else { &txn.otherwise };
        let steps = branch.iter().map(|op| PlanStep::resolve(op, state, scan_limit));
        Ok(Self { succeeded, steps: steps.collect::<Result<_, OpError>>()? })
    }

    /// Checks the conditions that depend on the state. Reports the first operation that cannot run.
    pub(super) fn check(&self, state: &Reader<'_>) -> Result<(), OpError> {
        self.steps.iter().try_for_each(|step| match step {
            PlanStep::Put(put) => check_put(put, state),
            PlanStep::Get(get) => Ok(state.check_revision(get.at)?),
            PlanStep::Range(range) => Ok(state.check_revision(range.at)?),
            PlanStep::Delete(_) => Ok(()),
            PlanStep::Txn(nested) => nested.check(state),
        })
    }
}

impl<'op> PlanStep<'op> {
    fn resolve(op: &'op Op, state: &Reader<'_>, scan_limit: &ScanLimit) -> Result<Self, OpError> {
        Ok(match &op.0 {
            OpKind::Put(put) => Self::Put(put),
            OpKind::Get(get) => Self::Get(get),
            OpKind::Delete(delete) => Self::Delete(delete),
            OpKind::Range(range) => Self::Range(range),
            OpKind::Txn(nested) => Self::Txn(Plan::resolve(nested, state, scan_limit)?),
        })
    }
}

fn check_put(put: &PutOp, state: &Reader<'_>) -> Result<(), OpError> {
    if let Some(lease) = put.lease
        && state.lease(lease)?.is_none()
    {
        return Err(Reason::LeaseNotFound { lease }.into());
    }
    let keeps = put.ignore_value || put.ignore_lease;
    if keeps && state.image(&put.key)?.is_none() {
        return Err(Reason::KeyNotFound.into());
    }
    Ok(())
}

/// Whether a comparison holds for all keys of its range. A range without keys is compared like a missing key.
fn holds(compare: &Compare, state: &Reader<'_>, scan_limit: &ScanLimit) -> Result<bool, OpError> {
    if let Operand::Count(wanted) = compare.operand {
        let count = count_up_to(&compare.range, wanted.saturating_add(1), state, scan_limit)?;
        return Ok(relates(compare.relation, &count, &wanted));
    }
    let is_of_value = matches!(compare.operand, Operand::Value(_));
    if let Some(key) = compare.range.as_key() {
        let image = state.image(key)?;
        if let Some(image) = image.as_ref().filter(|_| is_of_value) {
            let _ = scan_limit.value(image.value.len());
            scan_limit.check()?;
        }
        return Ok(key_holds(compare, key, image.as_ref(), state)?);
    }
    let (mut all, mut any) = (true, false);
    state.scan_within(&compare.range, None, scan_limit, &mut |key, found: Scanned<'_>| {
        any = true;
        let image = found.image(key)?;
        if is_of_value && scan_limit.value(image.value.len()).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        all = key_holds(compare, key, Some(&image), state)?;
        Ok(if all { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    scan_limit.check()?;
    if any { Ok(all) } else { Ok(key_holds(compare, &[], None, state)?) }
}

/// The number of keys in a range, or `most` if there are more.
fn count_up_to(
    range: &KeyRange,
    most: u64,
    state: &Reader<'_>,
    scan_limit: &ScanLimit,
) -> Result<u64, OpError> {
    let mut count = 0;
    state.scan_within(range, None, scan_limit, &mut |_, _| {
        count += 1;
        Ok(if count < most { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    scan_limit.check()?;
    Ok(count)
}

fn key_holds(
    compare: &Compare,
    key: &[u8],
    image: Option<&Image>,
    state: &Reader<'_>,
) -> Result<bool, Fault> {
    let number = |of: fn(&Image) -> u64| image.map_or(0, of);
    let (stored, wanted) = match &compare.operand {
        Operand::Value(wanted) => {
            // A missing key has no value, so no comparison of values holds.
            let Some(image) = image else { return Ok(false) };
            return Ok(relates(compare.relation, &state.value(key, image)?, wanted));
        }
        Operand::CreateRevision(wanted) => (number(|image| image.create_revision.get()), wanted),
        Operand::ModRevision(wanted) => (number(|image| image.modified.revision.get()), wanted),
        Operand::Version(wanted) => (number(|image| image.version), wanted),
        Operand::Lease(wanted) => (number(|image| image.lease().map_or(0, LeaseId::get)), wanted),
        Operand::Count(wanted) => (number(|_| 1), wanted),
    };
    Ok(relates(compare.relation, &stored, wanted))
}

fn relates<T: Ord>(relation: Relation, stored: &T, wanted: &T) -> bool {
    match relation {
        Relation::Equal => stored == wanted,
        Relation::NotEqual => stored != wanted,
        Relation::Less => stored < wanted,
        Relation::Greater => stored > wanted,
    }
}

/// The fixed number of bytes that each returned key-value pair adds to the estimated size of an answer, in addition to
/// the bytes of its key and value.
const ENTRY_BYTES: usize = 64;

/// Running totals for the operations checked so far: the size of their answer, and the keys they put and delete.
struct Budget<'a> {
    state: &'a Reader<'a>,
    scan_limit: &'a ScanLimit,
    /// The size limit of one stored value, in bytes. It depends on the format version that the group has enabled.
    value_bytes_max: usize,
    /// An upper bound for the size of the answer to the operations so far, in bytes.
    bytes: usize,
    /// The keys that the transaction has put, with the size of each entry.
    put: BTreeMap<&'a [u8], usize>,
    deleted: u64,
}

/// Rejects a plan whose answer would be too large, or that deletes too many keys.
pub(super) fn check_budget<'a>(
    plan: &'a Plan<'_>,
    state: &'a Reader<'a>,
    scan_limit: &'a ScanLimit,
    level: Level,
) -> Result<(), OpError> {
    match &plan.steps[..] {
        // A single key or a single page is always within the limits.
        [PlanStep::Get(_) | PlanStep::Put(_)] => Ok(()),
        [PlanStep::Range(_)] if scan_limit.is_unlimited() => Ok(()),
        // Fast path for locking (put, then read the first keys). `Budget` would scan at most `limit + 2` keys and pass.
        [PlanStep::Put(PutOp { prev: false, .. }), PlanStep::Range(range)]
            if range.is_first_keys() && scan_limit.allows(u64::from(range.limit) + 2) =>
        {
            Ok(())
        }
        _ => {
            let (value_bytes_max, put) = (level.value_bytes_max(), BTreeMap::new());
            Budget { state, scan_limit, value_bytes_max, bytes: 0, put, deleted: 0 }.take(plan)
        }
    }
}

impl<'a> Budget<'a> {
    fn take(&mut self, plan: &'a Plan<'_>) -> Result<(), OpError> {
        for step in &plan.steps {
            match step {
                PlanStep::Get(get) => self.get(&get.key, get.at)?,
                PlanStep::Put(put) => {
                    if put.prev {
                        self.get(&put.key, None)?;
                    }
                    let value = match put.ignore_value {
                        true => self.state.image(&put.key)?.map_or(0, |image| image.value.len()),
                        false => put.value.len(),
                    };
                    self.put.insert(&put.key, ENTRY_BYTES + put.key.len() + value);
                }
                PlanStep::Delete(delete) => self.delete(delete)?,
                PlanStep::Range(range) => self.bytes += self.page_bytes(range)?,
                PlanStep::Txn(nested) => self.take(nested)?,
            }
            self.check()?;
        }
        Ok(())
    }

    fn get(&mut self, key: &[u8], at: Option<Revision>) -> Result<(), Fault> {
        let image = match at.filter(|at| *at < self.state.revision) {
            Some(at) => self.state.image_at(key, at)?,
            None => self.state.image(key)?,
        };
        let now = image.map_or(0, |image| ENTRY_BYTES + key.len() + image.value.len());
        self.bytes += now.max(self.put.get(key).copied().unwrap_or(0));
        Ok(())
    }

    /// An upper bound for the size of the page of a range.
    fn page_bytes(&mut self, range: &RangeOp) -> Result<usize, OpError> {
        // The range operation will see the earlier writes of its transaction, which are not in `self.state` yet. Each
        // of these writes can delete a key of the page or move it back in the sort order, and then one more entry
        // enters the page. So raise the limit of the range by `moved`, the number of these writes.
        //
        // A range at an old revision sees none of these writes, so `moved` is 0. After the transaction's first write,
        // which begins a new revision, even the revision at which the transaction began counts as old.
        let changes = self.deleted + self.put.len() as u64;
        let now = self.state.revision;
        let state = Reader { revision: if changes > 0 { now.next() } else { now }, ..*self.state };
        let moved = if state.past(range.at).is_some() { 0 } else { changes };
        let moved = u32::try_from(moved).unwrap_or(u32::MAX);
        let limit = if range.limit == 0 { 0 } else { range.limit.saturating_add(moved) };
        let wide = RangeOp { limit, ..range.clone() };
        let (mut each, more) = state.page_sizes(&wide, self.scan_limit)?;
        self.scan_limit.check()?;
        let most = if range.limit == 0 { usize::MAX } else { range.limit as usize };
        if more && each.len() as u64 != u64::from(limit) && moved > 0 {
            // Earlier writes of this transaction can shift more entries into the page. `page_sizes` hit its byte limit
            // before it saw all such entries, so their sizes are unknown. Assume the maximum size for each entry.
            let largest = ENTRY_BYTES + limits::KEY_BYTES_MAX + self.value_bytes_max;
            return Ok(most.saturating_mul(largest).min(limits::PAGE_BYTES_MAX));
        }
        each.sort_unstable_by(|one, other| other.cmp(one));
        let there: usize = each.into_iter().take(most).sum();
        let own = self.put.iter().filter(|(key, _)| range.range.contains(key));
        let own = match (range.shows, range.keys_only) {
            (Shows::Count, _) => 0,
            (_, true) => own.map(|(key, _)| ENTRY_BYTES + key.len()).sum::<usize>(),
            _ => own.map(|(_, bytes)| bytes).sum::<usize>(),
        };
        Ok((there + own).min(limits::PAGE_BYTES_MAX))
    }

    fn delete(&mut self, delete: &DeleteOp) -> Result<(), OpError> {
        if delete.range.as_key().is_some() && !delete.prev {
            self.deleted += 1;
            return Ok(());
        }
        self.count(&delete.range, delete.prev)
    }

    fn count(&mut self, range: &KeyRange, prev: bool) -> Result<(), OpError> {
        let state = self.state;
        let mut visit = |key: &[u8], found: Scanned<'_>| {
            self.deleted += 1;
            if prev {
                self.bytes += ENTRY_BYTES + key.len() + found.image(key)?.value.len();
            }
            let goes_on = self.check().is_ok();
            Ok(if goes_on { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        };
        Ok(state.scan(range, None, &mut visit)?)
    }

    fn check(&self) -> Result<(), Reason> {
        if self.bytes > limits::ANSWER_BYTES_MAX {
            return Err(Reason::ResultTooLarge { limit: limits::ANSWER_BYTES_MAX as u64 });
        }
        let limit = limits::DELETED_KEYS_MAX;
        if self.deleted > limit { Err(Reason::TooManyKeys { limit }) } else { Ok(()) }
    }
}

/// Caches the number of keys of each lease, so that a transaction does not have to count them in the state. A lease
/// enters the cache when a transaction attaches a key to it.
#[derive(Debug, Default)]
pub(super) struct LeaseKeyCounts(BTreeMap<LeaseId, u64>);

impl LeaseKeyCounts {
    /// Updates the cached counts when the lease of a key changes. `None` stands for no lease.
    pub(super) fn moves(&mut self, from: Option<LeaseId>, to: Option<LeaseId>) {
        if let Some(count) = from.and_then(|from| self.0.get_mut(&from)) {
            // Saturate, because the count that was read from the table `lease_keys` can be too low if that table is
            // damaged.
            *count = count.saturating_sub(1);
        }
        if let Some(count) = to.and_then(|to| self.0.get_mut(&to)) {
            *count += 1;
        }
    }

    /// Drops the cached count of a lease that has ended.
    pub(super) fn remove(&mut self, lease: LeaseId) {
        self.0.remove(&lease);
    }

    /// Rejects a plan that attaches too many keys to a lease.
    pub(super) fn check(&mut self, plan: &Plan<'_>, state: &Reader<'_>) -> Result<(), OpError> {
        let mut more = BTreeMap::new();
        attaches(plan, state, &mut more)?;
        for (lease, more) in more {
            let limit = limits::LEASE_KEYS_MAX;
            if self.of(lease, state)? + more > limit {
                return Err(Reason::LeaseFull { lease, limit }.into());
            }
        }
        Ok(())
    }

    fn of(&mut self, lease: LeaseId, state: &Reader<'_>) -> Result<u64, Fault> {
        if let Some(count) = self.0.get(&lease) {
            return Ok(*count);
        }
        let mut count = 0;
        state.each_lease_key(lease, &mut |_| {
            count += 1;
            true
        })?;
        self.0.insert(lease, count);
        Ok(count)
    }
}

/// Adds to `more`, for each lease, the number of keys that the plan newly attaches to this lease.
fn attaches(
    plan: &Plan<'_>,
    state: &Reader<'_>,
    more: &mut BTreeMap<LeaseId, u64>,
) -> Result<(), Fault> {
    for step in &plan.steps {
        match step {
            PlanStep::Put(PutOp { key, lease: Some(lease), .. }) => {
                let before = state.image(key)?.and_then(|before| before.lease());
                if before != Some(*lease) {
                    *more.entry(*lease).or_default() += 1;
                }
            }
            PlanStep::Txn(nested) => attaches(nested, state, more)?,
            PlanStep::Put(_) | PlanStep::Get(_) | PlanStep::Delete(_) | PlanStep::Range(_) => {}
        }
    }
    Ok(())
}
