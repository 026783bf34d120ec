//! The rules for keys with a deadline, and the index that finds them in the order of their deadlines.
//!
//! The state machine reads no clock. The leader proposes `ExpireKeys` with the group's time, so all
//! members delete the same keys in the same revision. Between its deadline and that entry, a key is
//! *overdue*. Requests that would see such a key wait for the entry (`member/requests/deadlines.rs`).
//!
//! The index is a part of the table `lease_keys`, under the id 0, which no lease has:
//!
//! ```text
//! lease_keys  0 ++ 12:00:00.250 ++ b  →
//!             0 ++ 12:00:07.000 ++ a  →       ExpireKeys 12:00:01  deletes b
//! ```
//!
//! Invariants
//! - The index has exactly one row for each current key that has a deadline.
//! - No key has a deadline before `next_deadline`. That bound is not replicated, and no result
//!   depends on it. It spares scans the rows that the memtables have already deleted, and lets most
//!   requests skip the index. It may be too early, because only `ExpireKeys` raises it.

use super::apply::Writer;
use super::read::{OpError, Reader};
use super::records::Table;
use super::tables;
use crate::api::Applied;
use crate::error::Fault;
use crate::fault::{Failpoint, failpoint};
use crate::types::{KeyRange, Moment, OpKind, PutDeadline, TxnOp, limits};
use bytes::Bytes;
use std::ops::{Bound, ControlFlow};

/// How many rows one search for an overdue key in a range may read, from the index and from the range.
const SEARCHED_ROWS_MAX: usize = 256;

impl Writer<'_> {
    /// Deletes up to `keys_max` keys whose deadlines are at or before `time`, earliest first, in one revision.
    ///
    /// Unlike the expiry of a lease, this is valid in any term: a time that the group has reached
    /// stays reached, and a key that was written again is judged by its new deadline.
    pub(super) fn expire_keys(&mut self, time: Moment, keys_max: u32) -> Result<Applied, OpError> {
        failpoint(Failpoint::MvccExpire);
        let keys_max = u64::from(keys_max).min(limits::DELETED_KEYS_MAX);
        let mut due = Vec::new();
        if let Some(from) = self.next_deadline.take() {
            self.reader().each_deadline(from, &mut |deadline, key| {
                if deadline > time || due.len() as u64 == keys_max {
                    *self.next_deadline = Some(deadline);
                    return false;
                }
                due.push((deadline, Bytes::copy_from_slice(key)));
                true
            })?;
        }
        for (deadline, key) in due {
            let image = self.reader().image(&key)?;
            let image = image.filter(|image| image.deadline() == Some(deadline));
            let image = image.ok_or_else(|| Table::Attachments.corrupt(&key))?;
            self.remove(key, image);
        }
        self.end_revision();
        Ok(Applied::Acknowledged { revision: self.revision() })
    }
}

/// The deadlines that have passed, and that keys may still have.
#[derive(Clone, Copy)]
pub(super) struct PassedDeadlines {
    first: Moment,
    last: Moment,
}

impl PassedDeadlines {
    /// `None` if no key can be overdue at `time`.
    pub(super) fn between(next_deadline: Option<Moment>, time: Moment) -> Option<Self> {
        next_deadline.filter(|first| *first <= time).map(|first| Self { first, last: time })
    }
}

impl Reader<'_> {
    /// Visits the keys with a deadline at or after `from`, earliest first, until `visit` returns `false`.
    fn each_deadline(
        &self,
        from: Moment,
        visit: &mut dyn FnMut(Moment, &[u8]) -> bool,
    ) -> Result<(), Fault> {
        let start = tables::deadline_key(from, &[]);
        let bounds = (Bound::Included(&start[..]), Bound::Excluded(&tables::AFTER_DEADLINES[..]));
        self.each_attachment(bounds, &mut |row_key| {
            let parsed = tables::parse_deadline_key(row_key);
            let (deadline, key) = parsed.ok_or_else(|| Table::Attachments.corrupt(row_key))?;
            Ok(visit(deadline, key))
        })
    }

    /// Whether the result of `txn` can depend on an overdue key, in any of its branches.
    pub(super) fn sees_overdue(&self, txn: &TxnOp, passed: PassedDeadlines) -> Result<bool, Fault> {
        for compare in &txn.when {
            if self.has_overdue(&compare.range, passed)? {
                return Ok(true);
            }
        }
        for op in txn.operations() {
            let sees = match &op.0 {
                OpKind::Put(put) => {
                    let keeps_deadline = put.deadline == Some(PutDeadline::Keep);
                    let reads = put.prev || put.ignore_value || put.ignore_lease || keeps_deadline;
                    reads && self.is_overdue(&put.key, passed)?
                }
                // No expiry changes what a past revision had.
                OpKind::Get(get) => get.at.is_none() && self.is_overdue(&get.key, passed)?,
                OpKind::Range(read) => {
                    read.at.is_none() && self.has_overdue(&read.range, passed)?
                }
                OpKind::Delete(delete) => self.has_overdue(&delete.range, passed)?,
                OpKind::Txn(nested) => self.sees_overdue(nested, passed)?,
            };
            if sees {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn is_overdue(&self, key: &[u8], passed: PassedDeadlines) -> Result<bool, Fault> {
        let deadline = self.image(key)?.and_then(|image| image.deadline());
        Ok(deadline.is_some_and(|deadline| deadline <= passed.last))
    }

    /// Whether `range` has an overdue key. If there are many overdue keys and many keys in the range,
    /// the answer is `true` without a proof. That only makes the request wait for more expiries.
    fn has_overdue(&self, range: &KeyRange, passed: PassedDeadlines) -> Result<bool, Fault> {
        if let Some(key) = range.as_key() {
            return self.is_overdue(key, passed);
        }
        let mut is_found = false;
        let mut rows = 0;
        self.each_deadline(passed.first, &mut |deadline, key| {
            if deadline > passed.last {
                return false;
            }
            is_found = range.contains(key);
            rows += 1;
            !is_found && rows < SEARCHED_ROWS_MAX
        })?;
        if is_found || rows < SEARCHED_ROWS_MAX {
            return Ok(is_found);
        }
        // A small range, such as the queue of a lock, must not wait for a million unrelated keys.
        rows = 0;
        self.scan(range, None, &mut |key, row| {
            rows += 1;
            let deadline = row.image(key)?.deadline();
            is_found = rows > SEARCHED_ROWS_MAX || deadline.is_some_and(|at| at <= passed.last);
            Ok(if is_found { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        Ok(is_found)
    }
}
