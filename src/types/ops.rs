//! The operations of a transaction, and their results.
//!
//! The client sends even a plain put, get, delete or range read as a transaction with one operation.

use super::{
    Compare, Expiry, KeyRange, KeyValue, LeaseId, Moment, Page, PutDeadline, Revision, SortBy,
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// One operation of a transaction.
///
/// Options are set with builder methods. An option that does not apply to the kind of operation is ignored.
///
/// ```
/// # use quorate::{KeyRange, LeaseId, Op};
/// let claim = Op::put("owner", "node-1").lease(LeaseId::from(7)).prev();
/// let clean = Op::delete(KeyRange::prefix("tmp/"));
/// let look = Op::range(KeyRange::prefix("jobs/")).limit(10);
/// # let _ = (claim, clean, look);
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "an operation does nothing outside a transaction"]
pub struct Op(pub(crate) OpKind);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum OpKind {
    Put(PutOp),
    Get(GetOp),
    Delete(DeleteOp),
    Range(RangeOp),
    Txn(TxnOp),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PutOp {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
    pub(crate) lease: Option<LeaseId>,
    /// A valid put has at most one of `lease`, `deadline` and `ignore_lease`.
    pub(crate) deadline: Option<PutDeadline>,
    /// Keep the value that the key has.
    pub(crate) ignore_value: bool,
    /// Keep the lease or the deadline that the key has.
    pub(crate) ignore_lease: bool,
    pub(crate) prev: bool,
}

impl PutOp {
    /// A put without a lease and without options.
    pub(crate) fn new(key: Bytes, value: Bytes) -> Self {
        Self {
            key,
            value,
            lease: None,
            deadline: None,
            ignore_value: false,
            ignore_lease: false,
            prev: false,
        }
    }

    pub(crate) fn set_expiry(&mut self, expiry: Expiry) {
        self.deadline = match expiry {
            Expiry::Never | Expiry::Keep => None,
            Expiry::After(time) => Some(PutDeadline::after(time)),
            Expiry::At(moment) => Some(PutDeadline::At(Moment::of(moment))),
        };
        self.ignore_lease |= expiry == Expiry::Keep;
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GetOp {
    pub(crate) key: Bytes,
    pub(crate) at: Option<Revision>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeleteOp {
    pub(crate) range: KeyRange,
    pub(crate) prev: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RangeOp {
    pub(crate) range: KeyRange,
    pub(crate) at: Option<Revision>,
    /// The maximum number of entries to return; 0 stands for no limit.
    pub(crate) limit: u32,
    pub(crate) keys_only: bool,
    pub(crate) shows: Shows,
    pub(crate) sort: SortBy,
    pub(crate) descending: bool,
    pub(crate) mod_revision_min: Option<Revision>,
    pub(crate) mod_revision_max: Option<Revision>,
    pub(crate) create_revision_min: Option<Revision>,
    pub(crate) create_revision_max: Option<Revision>,
}

/// What a range read returns. To count the keys, the member scans the whole range, even if it returns few entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shows {
    /// The entries, and the number of keys in the range.
    Both,
    /// Only the number of keys.
    Count,
    /// Only the entries; the count is 0.
    Entries,
}

impl RangeOp {
    pub(crate) fn new(range: KeyRange) -> Self {
        Self {
            range,
            at: None,
            limit: 0,
            keys_only: false,
            shows: Shows::Both,
            sort: SortBy::Key,
            descending: false,
            mod_revision_min: None,
            mod_revision_max: None,
            create_revision_min: None,
            create_revision_max: None,
        }
    }

    /// Whether the scan can stop after `limit` keys: the read has a limit, and no count, sort, filter or past revision.
    #[cfg(feature = "node")]
    pub(crate) fn is_first_keys(&self) -> bool {
        let Self { limit, keys_only, .. } = *self;
        let plain =
            Self { limit, keys_only, shows: Shows::Entries, ..Self::new(self.range.clone()) };
        limit > 0 && *self == plain
    }
}

/// A transaction. If all conditions in `when` hold, the `then` branch runs. If not, the `otherwise` branch runs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TxnOp {
    pub(crate) when: Vec<Compare>,
    pub(crate) then: Vec<Op>,
    pub(crate) otherwise: Vec<Op>,
}

impl Op {
    /// Writes a key.
    pub fn put(key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Self {
        Self(OpKind::Put(PutOp::new(Bytes::copy_from_slice(key.as_ref()), value.into())))
    }

    /// Reads a key. The read sees the writes of earlier operations in the transaction.
    pub fn get(key: impl AsRef<[u8]>) -> Self {
        Self(OpKind::Get(GetOp { key: Bytes::copy_from_slice(key.as_ref()), at: None }))
    }

    /// Deletes a key or range, as [`Client::delete`](crate::Client::delete) does.
    pub fn delete(range: impl Into<KeyRange>) -> Self {
        Self(OpKind::Delete(DeleteOp { range: range.into(), prev: false }))
    }

    /// Reads a range. The read sees the writes of earlier operations in the transaction.
    ///
    /// The result is one [`Page`]. If the entries do not fit into it, the transaction still succeeds, and the page
    /// [says so](Page::is_cut_off).
    pub fn range(range: impl Into<KeyRange>) -> Self {
        Self(OpKind::Range(RangeOp::new(range.into())))
    }

    /// Nests a transaction. Its comparisons do not see the writes of earlier operations: they see the state from before
    /// the outermost transaction.
    pub fn txn(
        when: impl IntoIterator<Item = Compare>,
        then: impl IntoIterator<Item = Op>,
        otherwise: impl IntoIterator<Item = Op>,
    ) -> Self {
        Self(OpKind::Txn(TxnOp {
            when: when.into_iter().collect(),
            then: then.into_iter().collect(),
            otherwise: otherwise.into_iter().collect(),
        }))
    }

    /// For a put: attaches the key to `lease`. A put without this option detaches the key from its current lease.
    pub fn lease(self, lease: LeaseId) -> Self {
        self.edit_put(|put| put.lease = Some(lease))
    }

    /// For a put: lets the key expire after `time`, as [`Put::ttl`](crate::client::Put::ttl) does.
    pub fn ttl(self, time: Duration) -> Self {
        self.expiry(time)
    }

    /// For a put: sets or keeps the deadline of the key, as [`Put::expiry`](crate::client::Put::expiry) does.
    pub fn expiry(self, expiry: impl Into<Expiry>) -> Self {
        self.edit_put(|put| put.set_expiry(expiry.into()))
    }

    /// For a put: keeps the deadline of the key, if the key exists and has one. Unlike with [`Expiry::Keep`], the put
    /// creates a missing key, and detaches the key from its lease. etcd's API uses this for a put without a lease.
    pub fn keep_deadline(self) -> Self {
        self.edit_put(|put| put.deadline = Some(PutDeadline::Keep))
    }

    /// For a put: keeps the current value of the key. The key must exist, and the given value must be empty.
    pub fn ignore_value(self) -> Self {
        self.edit_put(|put| put.ignore_value = true)
    }

    /// For a put: keeps the current lease or deadline of the key. The key must exist, and no other may be given.
    pub fn ignore_lease(self) -> Self {
        self.edit_put(|put| put.ignore_lease = true)
    }

    /// For a put or delete: also returns the affected keys with their previous values.
    pub fn prev(mut self) -> Self {
        match &mut self.0 {
            OpKind::Put(put) => put.prev = true,
            OpKind::Delete(delete) => delete.prev = true,
            OpKind::Get(_) | OpKind::Range(_) | OpKind::Txn(_) => {}
        }
        self
    }

    /// For a read: reads the state at `revision`.
    pub fn at(mut self, revision: Revision) -> Self {
        match &mut self.0 {
            OpKind::Get(get) => get.at = Some(revision),
            OpKind::Range(range) => range.at = Some(revision),
            OpKind::Put(_) | OpKind::Delete(_) | OpKind::Txn(_) => {}
        }
        self
    }

    /// For a range: returns at most this many entries; 0 stands for no limit.
    pub fn limit(self, entries: u32) -> Self {
        self.edit_range(|range| range.limit = entries)
    }

    /// For a range: returns keys with empty values.
    pub fn keys_only(self) -> Self {
        self.edit_range(|range| range.keys_only = true)
    }

    /// For a range: returns only the number of keys.
    pub fn count_only(self) -> Self {
        self.edit_range(|range| range.shows = Shows::Count)
    }

    /// For a range: does not count the keys, so [`Page::count`] is 0. A read in key order then stops scanning at its
    /// [limit](Self::limit), however large the range is. Overrides an earlier [`count_only`](Self::count_only).
    pub fn without_count(self) -> Self {
        self.edit_range(|range| range.shows = Shows::Entries)
    }

    /// For a range: sets the order of the entries. The default is the order of keys.
    ///
    /// ```
    /// use quorate::{KeyRange, Op, SortBy};
    /// let oldest = Op::range(KeyRange::prefix("queue/")).sort(SortBy::CreateRevision).limit(1);
    /// ```
    pub fn sort(self, by: SortBy) -> Self {
        self.edit_range(|range| range.sort = by)
    }

    /// For a range: returns the entries in descending order.
    pub fn descending(self) -> Self {
        self.edit_range(|range| range.descending = true)
    }

    /// For a range: returns only entries whose last write was at `revision` or later.
    pub fn min_mod_revision(self, revision: Revision) -> Self {
        self.edit_range(|range| range.mod_revision_min = Some(revision))
    }

    /// For a range: returns only entries whose last write was at `revision` or earlier.
    pub fn max_mod_revision(self, revision: Revision) -> Self {
        self.edit_range(|range| range.mod_revision_max = Some(revision))
    }

    /// For a range: returns only entries whose key was created at `revision` or later.
    pub fn min_create_revision(self, revision: Revision) -> Self {
        self.edit_range(|range| range.create_revision_min = Some(revision))
    }

    /// For a range: returns only entries whose key was created at `revision` or earlier.
    pub fn max_create_revision(self, revision: Revision) -> Self {
        self.edit_range(|range| range.create_revision_max = Some(revision))
    }

    fn edit_put(mut self, edit: impl FnOnce(&mut PutOp)) -> Self {
        if let OpKind::Put(put) = &mut self.0 {
            edit(put);
        }
        self
    }

    fn edit_range(mut self, edit: impl FnOnce(&mut RangeOp)) -> Self {
        if let OpKind::Range(range) = &mut self.0 {
            edit(range);
        }
        self
    }
}

/// The result of one operation of a transaction.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::{Op, OpResult};
///
/// client.put("greeting", "hello").await?;
/// let outcome = client.txn().then(Op::get("greeting")).then(Op::delete("greeting")).await?;
/// assert!(matches!(&outcome.results[0], OpResult::Get(Some(kv)) if kv.value == "hello"));
/// assert!(matches!(outcome.results[1], OpResult::Deleted { count: 1, .. }));
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum OpResult {
    /// The result of a put.
    Put {
        /// The key with its previous value, if the key existed and the put had the option `prev`.
        prev: Option<KeyValue>,
    },
    /// The result of a get: the key with its value, or `None` if the key does not exist.
    Get(Option<KeyValue>),
    /// The result of a delete.
    Deleted {
        /// How many keys were deleted.
        count: u64,
        /// The deleted keys with their last values, in key order, if the delete had the option `prev`.
        prev: Vec<KeyValue>,
    },
    /// The result of a range read.
    Range(Page),
    /// The result of a nested transaction.
    Txn(TxnOutcome),
}

/// The result of a transaction.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::{Compare, Op};
///
/// let claim = || client.txn().when(Compare::absent("owner")).then(Op::put("owner", "me"));
/// assert!(claim().await?.succeeded);
/// assert!(!claim().await?.succeeded, "it exists by now");
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[must_use = "check `succeeded`: a transaction whose condition does not hold also returns `Ok`"]
pub struct TxnOutcome {
    /// Whether all comparisons were true, so that the `then` branch ran and not the `otherwise` branch.
    pub succeeded: bool,
    /// The revision of the transaction; the current revision if it changed nothing.
    pub revision: Revision,
    /// The results of the branch that was carried out, one for each operation, in order.
    pub results: Vec<OpResult>,
}
