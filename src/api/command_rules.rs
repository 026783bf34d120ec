//! Validates commands and transactions. No rule reads the stored data, so all members come to the same result.

use super::command::Command;
use super::key::check_key;
use crate::error::Reason;
use crate::types::{
    KeyRange, Moment, Op, OpKind, Operand, PutDeadline, PutOp, RangeOp, TxnOp, limits,
};
use crate::util::erased::sort_by;
use bytes::Bytes;

pub(crate) fn check_command(command: &Command) -> Result<(), Reason> {
    match command {
        Command::Txn(txn) => check_txn(txn),
        Command::Grant { ttl, .. } if *ttl > limits::TTL_MAX => Err(Reason::TtlTooLarge),
        Command::Expire { leases, .. } => {
            within(leases.len(), limits::EXPIRE_LEASES_MAX, |actual, limit| {
                Reason::TooManyOperations { actual, limit }
            })
        }
        Command::Policy(change) => super::auth_rules::check_change(change),
        Command::Grant { .. }
        | Command::Tokens(_)
        | Command::TokenTick { .. }
        | Command::LeaseTick(_)
        | Command::ExpireKeys { .. }
        | Command::Revoke(_)
        | Command::Compact(_)
        | Command::Register
        | Command::HistoryTick { .. }
        | Command::ClientTick { .. }
        | Command::SpaceAlarm { .. }
        | Command::RaiseLevel { .. } => Ok(()),
    }
}

/// Checks the keys, ranges, sizes and number of operations of a transaction, and that it changes no key twice.
pub(crate) fn check_txn(txn: &TxnOp) -> Result<(), Reason> {
    let mut all = 0;
    let bytes = check_level(txn, limits::TXN_DEPTH_MAX, &mut all)?;
    within(all, limits::TXN_OPERATIONS_ALL_MAX, |actual, limit| Reason::TooManyOperations {
        actual,
        limit,
    })?;
    within(bytes, limits::REQUEST_BYTES_MAX, |actual, limit| Reason::RequestTooLarge {
        actual,
        limit,
    })?;
    let branches = [&txn.then, &txn.otherwise];
    branches.into_iter().filter(|ops| may_overlap(ops)).try_for_each(|ops| check_overlap(ops))
}

/// A quick test of whether `ops` could change a key twice. If they cannot, as with the frequent single put, `check_txn`
/// skips `check_overlap`.
fn may_overlap(ops: &[Op]) -> bool {
    let writes = ops.iter().filter(|op| matches!(op.0, OpKind::Put(_) | OpKind::Delete(_)));
    writes.count() > 1 || ops.iter().any(|op| matches!(op.0, OpKind::Txn(_)))
}

/// Checks a transaction and those nested in it, and returns their size in bytes. Adds the number of their comparisons
/// and operations to `all`.
///
/// `depth` is how many more levels of nesting are allowed.
fn check_level(txn: &TxnOp, depth: usize, all: &mut usize) -> Result<usize, Reason> {
    *all += txn.when.len() + txn.then.len() + txn.otherwise.len();
    within(longest_list(txn), limits::TXN_OPERATIONS_MAX, |actual, limit| {
        Reason::TooManyOperations { actual, limit }
    })?;
    let mut bytes = 0;
    for compare in &txn.when {
        check_range(&compare.range)?;
        bytes += KeyRange::bytes(&compare.range);
        if let Operand::Value(value) = &compare.operand {
            bytes += value.len();
        }
    }
    for op in txn.operations() {
        bytes += match &op.0 {
            OpKind::Put(put) => check_put(put)?,
            OpKind::Get(get) => {
                check_key(&get.key)?;
                get.key.len()
            }
            OpKind::Delete(delete) => {
                check_range(&delete.range)?;
                KeyRange::bytes(&delete.range)
            }
            OpKind::Range(RangeOp { range, .. }) => {
                check_range(range)?;
                KeyRange::bytes(range)
            }
            OpKind::Txn(_) if depth == 0 => {
                let limit = limits::TXN_DEPTH_MAX as u64;
                return Err(Reason::TooManyOperations { actual: limit + 1, limit });
            }
            OpKind::Txn(nested) => check_level(nested, depth - 1, all)?,
        };
    }
    Ok(bytes)
}

fn longest_list(txn: &TxnOp) -> usize {
    txn.when.len().max(txn.then.len()).max(txn.otherwise.len())
}

fn check_put(put: &PutOp) -> Result<usize, Reason> {
    check_key(&put.key)?;
    if put.ignore_value && !put.value.is_empty() {
        return Err(Reason::ValueProvided);
    }
    if put.ignore_lease && put.lease.is_some() {
        return Err(Reason::LeaseProvided);
    }
    if let Some(deadline) = put.deadline {
        if put.ignore_lease || put.lease.is_some() {
            let detail = "a key has a deadline or a lease: leave out `lease`, `ignore_lease` and \
                          `Expiry::Keep`, or the new deadline";
            return Err(Reason::BadOption { detail: detail.to_owned() });
        }
        check_deadline(deadline)?;
    }
    within(put.value.len(), limits::REQUEST_BYTES_MAX, |actual, limit| Reason::ValueTooLarge {
        actual,
        limit,
    })?;
    Ok(put.key.len() + put.value.len())
}

/// Refuses a deadline that no key can have.
pub(crate) fn check_deadline(deadline: PutDeadline) -> Result<(), Reason> {
    match deadline {
        PutDeadline::After(time) if time.is_zero() => {
            let detail = "the time to live of a key is zero: set a longer one, or delete the key";
            Err(Reason::BadOption { detail: detail.to_owned() })
        }
        PutDeadline::After(time) if time > limits::TTL_MAX => Err(Reason::TtlTooLarge),
        PutDeadline::At(Moment::MAX) => Err(Reason::TtlTooLarge),
        PutDeadline::After(_) | PutDeadline::At(_) | PutDeadline::Keep => Ok(()),
    }
}

/// Checks a range. A range of a single key must name a valid key. The bounds of other ranges need not be valid keys:
/// the range of all keys starts at the empty string, for example.
pub(crate) fn check_range(range: &KeyRange) -> Result<(), Reason> {
    if let Some(key) = range.as_key() {
        return check_key(key);
    }
    if range.is_empty() {
        return Err(Reason::EmptyRange);
    }
    let longest = range.start.len().max(range.end.as_ref().map_or(0, Bytes::len));
    // Allow one byte more than the longest key. The end of a range is exclusive, so a range whose last key is `k` ends
    // at `k` followed by a zero byte.
    within(longest, limits::KEY_BYTES_MAX + 1, |actual, limit| Reason::KeyTooLong { actual, limit })
}

pub(super) fn within(
    actual: usize,
    limit: usize,
    reason: impl FnOnce(u64, u64) -> Reason,
) -> Result<(), Reason> {
    if actual <= limit { Ok(()) } else { Err(reason(actual as u64, limit as u64)) }
}

/// Refuses operations that could change a key twice: two puts, or a put and a delete in either order.
///
/// Deletes may overlap, because the second delete finds the keys already gone. The two branches of a nested transaction
/// may change the same key, because only one of them is carried out. So a write is compared here only with the writes
/// of other items of `ops`, and each branch is checked by itself.
fn check_overlap(ops: &[Op]) -> Result<(), Reason> {
    let mut writes = Writes::default();
    for (item, op) in ops.iter().enumerate() {
        writes.add(op, item);
        if let OpKind::Txn(nested) = &op.0 {
            check_overlap(&nested.then)?;
            check_overlap(&nested.otherwise)?;
        }
    }
    if writes.overlap() { Err(Reason::DuplicateKey) } else { Ok(()) }
}

/// The writes of a list of operations, nested ones too. Each has the index of the list's item that contains it.
#[derive(Default)]
struct Writes<'a> {
    puts: Vec<(&'a [u8], usize)>,
    deletes: Vec<(&'a KeyRange, usize)>,
}

impl<'a> Writes<'a> {
    fn add(&mut self, op: &'a Op, item: usize) {
        match &op.0 {
            OpKind::Put(put) => self.puts.push((&put.key, item)),
            OpKind::Delete(delete) => self.deletes.push((&delete.range, item)),
            OpKind::Get(_) | OpKind::Range(_) => {}
            OpKind::Txn(nested) => nested.operations().for_each(|op| self.add(op, item)),
        }
    }

    /// Whether one item puts a key that another item puts or deletes. There can be thousands of writes, so this does
    /// not compare each pair.
    fn overlap(self) -> bool {
        let Self { mut puts, deletes } = self;
        sort_by(&mut puts, Ord::cmp);
        // The positions of the puts that belong to another item than the put before them.
        let borders: Vec<_> = (1..puts.len()).filter(|&at| puts[at - 1].1 != puts[at].1).collect();
        let deletes_a_put = |&(range, item): &(&KeyRange, usize)| {
            // Find the first put of another item from the start of the range on.
            let mut first = puts.partition_point(|(key, _)| **key < range.start[..]);
            if puts.get(first).is_some_and(|put| put.1 == item) {
                let next = borders.get(borders.partition_point(|&at| at <= first));
                first = next.copied().unwrap_or(puts.len());
            }
            puts.get(first).is_some_and(|(key, _)| range.contains(key))
        };
        borders.iter().any(|&at| puts[at - 1].0 == puts[at].0) || deletes.iter().any(deletes_a_put)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    fn check_ops(ops: impl IntoIterator<Item = Op>) -> Result<(), Reason> {
        check_txn(&TxnOp { then: ops.into_iter().collect(), ..TxnOp::default() })
    }

    #[test]
    fn invalid_keys_and_ranges_are_refused() {
        assert_eq!(check_key(b""), Err(Reason::EmptyKey));
        assert_eq!(check_key(b"\0settings"), Err(Reason::ReservedKey));
        assert_eq!(check_key(&[b'k'; 1024]), Ok(()));
        assert!(matches!(check_key(&[b'k'; 1025]), Err(Reason::KeyTooLong { actual: 1025, .. })));
        let mut zeros = [0; 1024];
        zeros[0] = b'k';
        assert!(matches!(check_key(&zeros), Err(Reason::KeyTooLong { .. })));
        assert_eq!(check_range(&KeyRange::key("")), Err(Reason::EmptyKey));
        assert_eq!(check_range(&KeyRange::from("b".."a")), Err(Reason::EmptyRange));
        assert_eq!(check_range(&KeyRange::all()), Ok(()));
    }

    #[test]
    fn a_transaction_that_could_change_a_key_twice_is_refused() {
        let put = |key: &str| Op::put(key, "v");
        let twice = Err(Reason::DuplicateKey);
        assert_eq!(check_ops([put("k"), put("k")]), twice);
        assert_eq!(check_ops([put("k"), Op::delete(KeyRange::prefix("k"))]), twice);
        assert_eq!(check_ops([Op::delete("a"..), put("b")]), twice);
        assert_eq!(check_ops([put("k"), Op::txn([], [put("k")], [])]), twice);
        assert_eq!(check_ops([Op::txn([], [put("k")], []), Op::delete("k")]), twice);
        assert_eq!(check_ops([Op::txn([], [put("k")], [put("k")])]), Ok(()));
        assert_eq!(check_ops([Op::delete("a".."m"), Op::delete("k"..), put("a0/")]), twice);
        assert_eq!(check_ops([Op::delete("a".."m"), Op::delete("k".."z")]), Ok(()));
    }

    /// The check for keys that change twice must not compare every pair of operations. That would take minutes, and
    /// block a thread that serves other requests.
    #[test]
    fn a_transaction_with_thousands_of_nested_operations_is_checked_quickly() {
        let nested = |ops: Vec<Op>| -> Vec<Op> {
            ops.chunks(13).map(|some| Op::txn([], some.to_vec(), [])).collect()
        };
        let half = limits::TXN_OPERATIONS_ALL_MAX as u32 * 4 / 10;
        let many = |op: &dyn Fn(u32) -> Op| nested(nested((0..half).map(op).collect()));
        let deletes = many(&|number| Op::delete([&b"a"[..], &number.to_be_bytes()].concat()));
        let puts = many(&|number| Op::put([&b"b"[..], &number.to_be_bytes()].concat(), ""));
        let all = |puts: Vec<Op>| [deletes.clone(), puts].concat();
        assert_eq!(check_ops(all(puts.clone())), Ok(()));
        let twice = Op::put([&b"a"[..], &9u32.to_be_bytes()].concat(), "");
        assert_eq!(
            check_ops(all(puts[1..].iter().cloned().chain([twice]).collect())),
            Err(Reason::DuplicateKey)
        );
    }

    fn any_write() -> impl Strategy<Value = Op> {
        // With zero bytes, many keys are prefixes or direct successors of others.
        let key =
            || (1..5u8, vec(0..3u8, 0..3)).prop_map(|(first, rest)| [vec![first], rest].concat());
        let write = prop_oneof![
            12 => key().prop_map(|key| Op::put(key, "")),
            2 => key().prop_map(Op::delete),
            3 => key().prop_map(|key| Op::delete(KeyRange::prefix(key))),
            1 => key().prop_map(|key| Op::delete(key..)),
            1 => key().prop_map(|key| Op::delete(Vec::new()..key)),
        ];
        write.prop_recursive(3, 12, 3, |op| {
            (vec(op.clone(), 0..3), vec(op, 0..3))
                .prop_map(|(then, other)| Op::txn([], then, other))
        })
    }

    /// Tries each choice of branches, and compares each pair of the writes that would then be carried out.
    fn can_change_twice(done: &[&OpKind], ops: &[Op]) -> bool {
        let Some((Op(op), rest)) = ops.split_first() else { return false };
        if let OpKind::Txn(txn) = op {
            let takes = |branch: &[Op]| can_change_twice(done, &[branch, rest].concat());
            return takes(&txn.then) || takes(&txn.otherwise);
        }
        let conflicts = |before: &&OpKind| match (*before, op) {
            (OpKind::Put(one), OpKind::Put(other)) => one.key == other.key,
            (OpKind::Put(put), OpKind::Delete(delete))
            | (OpKind::Delete(delete), OpKind::Put(put)) => delete.range.contains(&put.key),
            _ => false,
        };
        done.iter().any(conflicts) || can_change_twice(&[done, &[op]].concat(), rest)
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 4096, ..ProptestConfig::default() })]

        #[test]
        fn a_transaction_is_refused_exactly_if_some_choice_of_branches_changes_a_key_twice(
            ops in vec(any_write(), 1..4),
        ) {
            let expected = can_change_twice(&[], &ops).then_some(Reason::DuplicateKey);
            prop_assert_eq!(check_ops(ops).err(), expected);
        }
    }

    #[test]
    fn a_nested_list_of_full_length_is_valid() {
        for (length, is_valid) in [(128, true), (129, false)] {
            let then = [Op::txn([], vec![Op::get("a"); length], [])].into_iter().collect();
            let command = Command::Txn(TxnOp { then, ..TxnOp::default() });
            assert_eq!(check_command(&command).is_ok(), is_valid);
        }
    }

    #[test]
    fn transactions_over_the_limits_are_refused() {
        let put = |index: usize| Op::put(format!("k{index}"), "v");
        assert_eq!(check_ops((0..128).map(put)), Ok(()));
        assert!(matches!(
            check_ops((0..129).map(put)),
            Err(Reason::TooManyOperations { actual: 129, limit: 128 })
        ));
        let value = vec![0; limits::VALUE_BYTES_MAX];
        let large = |key: &str| Op::put(key, value.clone());
        assert_eq!(check_ops([large("a")]), Ok(()));
        assert!(matches!(check_ops([large("a"), large("b")]), Err(Reason::RequestTooLarge { .. })));
        let deep = (0..=limits::TXN_DEPTH_MAX).fold(put(0), |op, _| Op::txn([], [op], []));
        assert!(matches!(check_ops([deep]), Err(Reason::TooManyOperations { .. })));
        // The total limit counts the comparisons and the operations of both branches.
        let limit = limits::TXN_OPERATIONS_ALL_MAX as u64;
        let reads = |count: usize| (0..count).map(|_| Op::get("k"));
        let nested = |_| Op::txn([crate::types::Compare::exists("k")], reads(31), reads(31));
        let all = || (0..limit / 64).map(nested);
        assert_eq!(check_ops(all()), Ok(()));
        assert_eq!(
            check_ops(all().chain([Op::get("k")])),
            Err(Reason::TooManyOperations { actual: limit + 1, limit })
        );
    }

    #[test]
    fn a_lease_with_too_long_a_ttl_is_refused() {
        let grant = |ttl| check_command(&Command::Grant { id: None, ttl });
        assert_eq!(grant(limits::TTL_MAX), Ok(()));
        assert_eq!(grant(std::time::Duration::MAX), Err(Reason::TtlTooLarge));
    }
}
