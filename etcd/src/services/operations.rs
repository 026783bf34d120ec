//! Translates the ranges, comparisons and operations of etcd's requests into those of quorate.

use super::numbers::{lease, revision};
use crate::errors::{empty_key, etcd_error, too_many_operations};
use crate::messages::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::messages::range_request::{SortOrder, SortTarget};
use crate::messages::request_op::Request;
use crate::messages::{self, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use bytes::Bytes;
use quorate::limits::{ESCAPED_KEY_BYTES_MAX, KEY_BYTES_MAX, RESERVED_FIRST_BYTE};
use quorate::{Comparand, Compare, KeyRange, Op, SortBy};
use tonic::{Code, Status};

/// A valid range that never has a key, because no key begins with a zero byte.
pub(super) fn no_keys() -> KeyRange {
    (b"\0a"..b"\0b").into()
}

/// Whether quorate can store this key.
fn is_storable(key: &[u8]) -> bool {
    let zeros = key.iter().filter(|byte| **byte == 0).count();
    key.first().is_some_and(|first| *first != RESERVED_FIRST_BYTE)
        && key.len() <= KEY_BYTES_MAX
        && key.len() + zeros <= ESCAPED_KEY_BYTES_MAX
}

/// Converts etcd's pair of `key` and `range_end`: an empty end means one key, and a zero byte all keys from `key` on.
///
/// If no stored key can lie in a range, for example because its end is below its start, etcd returns nothing, but
/// quorate returns an error. So such a range is replaced by [`no_keys`].
pub(super) fn key_range(key: &[u8], end: &[u8]) -> KeyRange {
    // quorate refuses a bound with more than `KEY_BYTES_MAX + 1` bytes, so a longer one is shortened. No stored key
    // lies between the long bound and the short one, so the range keeps its keys.
    let bound = |bound: &[u8]| match bound.len() > KEY_BYTES_MAX {
        true => [&bound[..KEY_BYTES_MAX], &[0]].concat(),
        false => bound.to_vec(),
    };
    match end {
        [] if is_storable(key) => KeyRange::key(key),
        [] => no_keys(),
        [0] => (bound(key)..).into(),
        _ => match (bound(key), bound(end)) {
            (start, end) if end <= start => no_keys(),
            (start, end) if end.strip_suffix(&[0]) == Some(&start) && !is_storable(&start) => {
                no_keys()
            }
            (start, end) => (start..end).into(),
        },
    }
}

fn checked_range(key: &[u8], end: &[u8]) -> Result<KeyRange, Status> {
    if key.is_empty() { Err(empty_key()) } else { Ok(key_range(key, end)) }
}

/// The limit of a range read, where 0 stands for none.
pub(super) fn limit(request: &RangeRequest) -> u32 {
    u32::try_from(request.limit.max(0)).unwrap_or(u32::MAX)
}

/// The order of a range read, and whether it is descending.
pub(super) fn order(request: &RangeRequest) -> (SortBy, bool) {
    let by = match request.sort_target() {
        SortTarget::Key => SortBy::Key,
        SortTarget::Version => SortBy::Version,
        SortTarget::Create => SortBy::CreateRevision,
        SortTarget::Mod => SortBy::ModRevision,
        SortTarget::Value => SortBy::Value,
    };
    (by, request.sort_order() == SortOrder::Descend)
}

/// Applies the order, the filters and `keys_only` of a `RangeRequest` to an `Op` or a `RangeRead`, which have the same
/// methods. A negative upper bound becomes 0, which no key passes, as in etcd.
macro_rules! with_range_options {
    ($read:expr, $request:expr) => {{
        let (by, is_descending) = $crate::services::operations::order($request);
        let mut read = $read.sort(by);
        let bound = |number: i64| {
            (number != 0).then(|| quorate::Revision::from(number.max(0).cast_unsigned()))
        };
        if is_descending {
            read = read.descending();
        }
        if $request.keys_only {
            read = read.keys_only();
        }
        if let Some(revision) = bound($request.min_mod_revision) {
            read = read.min_mod_revision(revision);
        }
        if let Some(revision) = bound($request.max_mod_revision) {
            read = read.max_mod_revision(revision);
        }
        if let Some(revision) = bound($request.min_create_revision) {
            read = read.min_create_revision(revision);
        }
        if let Some(revision) = bound($request.max_create_revision) {
            read = read.max_create_revision(revision);
        }
        read
    }};
}
pub(super) use with_range_options;

pub(super) fn range(request: &RangeRequest) -> Result<Op, Status> {
    if SortOrder::try_from(request.sort_order).is_err()
        || SortTarget::try_from(request.sort_target).is_err()
    {
        return Err(etcd_error(Code::InvalidArgument, "invalid sort option"));
    }
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    let is_plain = filters == [0; 4] && !request.keys_only && !request.count_only;
    // A member answers a get faster than a range of one key.
    let op = if request.range_end.is_empty() && is_plain && is_storable(&request.key) {
        Op::get(&request.key)
    } else {
        let op = Op::range(checked_range(&request.key, &request.range_end)?).limit(limit(request));
        with_range_options!(if request.count_only { op.count_only() } else { op }, request)
    };
    Ok(match revision(request.revision) {
        Some(revision) => op.at(revision),
        None => op,
    })
}

pub(super) fn put(request: &PutRequest) -> Result<Op, Status> {
    let invalid = |text| Err(etcd_error(Code::InvalidArgument, text));
    // quorate makes these checks too, but only after the whole request is translated. Making them here keeps the order
    // of errors in a transaction with several faults: etcd reports the first one.
    match request {
        _ if request.key.is_empty() => return Err(empty_key()),
        _ if request.ignore_value && !request.value.is_empty() => {
            return invalid("value is provided");
        }
        _ if request.ignore_lease && request.lease != 0 => return invalid("lease is provided"),
        _ => {}
    }
    let mut op = Op::put(&request.key, request.value.clone());
    if request.lease != 0 {
        op = op.lease(lease(request.lease));
    } else if !request.ignore_lease {
        // etcd's clients cannot see a deadline, so their edits must not remove it.
        op = op.keep_deadline();
    }
    if request.ignore_value {
        op = op.ignore_value();
    }
    if request.ignore_lease {
        op = op.ignore_lease();
    }
    Ok(if request.prev_kv { op.prev() } else { op })
}

pub(super) fn delete(request: &DeleteRangeRequest) -> Result<Op, Status> {
    let op = Op::delete(checked_range(&request.key, &request.range_end)?);
    Ok(if request.prev_kv { op.prev() } else { op })
}

/// The comparisons and the two branches of a transaction.
pub(super) type TxnParts = (Vec<Compare>, Vec<Op>, Vec<Op>);

/// `budget` is the most items that each of the three lists may have. A nested transaction gets what the longest list of
/// its parent leaves.
pub(super) fn txn(request: &TxnRequest, budget: usize) -> Result<TxnParts, Status> {
    let longest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let budget = budget.checked_sub(longest).ok_or_else(too_many_operations)?;
    let when = request.compare.iter().map(compare).collect::<Result<_, _>>()?;
    let branch =
        |ops: &[RequestOp]| ops.iter().map(|op| operation(op, budget)).collect::<Result<_, _>>();
    Ok((when, branch(&request.success)?, branch(&request.failure)?))
}

fn operation(op: &RequestOp, budget: usize) -> Result<Op, Status> {
    match &op.request {
        Some(Request::RequestRange(request)) => range(request),
        Some(Request::RequestPut(request)) => put(request),
        Some(Request::RequestDeleteRange(request)) => delete(request),
        Some(Request::RequestTxn(request)) => {
            txn(request, budget).map(|(when, then, otherwise)| Op::txn(when, then, otherwise))
        }
        // This is etcd's answer to an operation without content.
        None => Err(etcd_error(Code::InvalidArgument, "key not found")),
    }
}

fn compare(compare: &messages::Compare) -> Result<Compare, Status> {
    let keys = checked_range(&compare.key, &compare.range_end)?;
    let unknown =
        |_| Status::invalid_argument("quorate: a comparison has an unknown target or result");
    let target = CompareTarget::try_from(compare.target).map_err(unknown)?;
    let relation = CompareResult::try_from(compare.result).map_err(unknown)?;
    // As in etcd, an operand that belongs to another target counts as 0, or as the empty value.
    let number = match (target, &compare.target_union) {
        (CompareTarget::Version, Some(TargetUnion::Version(number)))
        | (CompareTarget::Create, Some(TargetUnion::CreateRevision(number)))
        | (CompareTarget::Mod, Some(TargetUnion::ModRevision(number)))
        | (CompareTarget::Lease, Some(TargetUnion::Lease(number))) => *number,
        _ => 0,
    };
    let unsigned = number.cast_unsigned();
    Ok(match (target, &compare.target_union) {
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => {
            relate(Compare::value(keys), relation, value.clone())
        }
        (CompareTarget::Value, _) => relate(Compare::value(keys), relation, Bytes::new()),
        (CompareTarget::Lease, _) => relate(Compare::lease(keys), relation, unsigned),
        // quorate cannot compare with a negative number. Every version and revision is above it, so the result is
        // known.
        _ if number < 0 => {
            constant(matches!(relation, CompareResult::Greater | CompareResult::NotEqual))
        }
        (CompareTarget::Version, _) => relate(Compare::version(keys), relation, unsigned),
        (CompareTarget::Create, _) => relate(Compare::create_revision(keys), relation, unsigned),
        (CompareTarget::Mod, _) => relate(Compare::mod_revision(keys), relation, unsigned),
    })
}

fn relate<T>(comparand: Comparand<T>, relation: CompareResult, operand: impl Into<T>) -> Compare {
    match relation {
        CompareResult::Equal => comparand.equals(operand),
        CompareResult::NotEqual => comparand.differs(operand),
        CompareResult::Greater => comparand.above(operand),
        CompareResult::Less => comparand.below(operand),
    }
}

/// A comparison whose result is always `holds`.
fn constant(holds: bool) -> Compare {
    if holds { Compare::absent(no_keys()) } else { Compare::exists(no_keys()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bound_that_is_longer_than_any_key_keeps_each_key_on_its_side() {
        let longest = vec![b'k'; KEY_BYTES_MAX];
        let longer = [&longest[..], b"zz"].concat();
        assert!(key_range(b"a", &longer).contains(&longest));
        assert!(
            !key_range(&longer, &[0]).contains(&longest) && key_range(&longer, &[0]).contains(b"l")
        );
        assert_eq!(key_range(&longer, b""), no_keys());
        assert_eq!(key_range(b"\0k", b"\0k\0"), no_keys());
        assert!(key_range(b"\0", b"\0").contains(b"\x01"));
    }
}
