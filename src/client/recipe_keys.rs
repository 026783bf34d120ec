//! Protects the keys of recipes from wide deletes, and explains a name that is too long for them.

use crate::error::{Error, Reason, Result};
use crate::types::{
    DeleteOp, KeyRange, Op, OpKind, OpResult, TxnOp, TxnOutcome, limits, recipe_of, shown_name,
};
use bytes::Bytes;

/// The bounds of the keys of all recipes.
const FIRST: &[u8] = b"quorate/";
const END: &[u8] = b"quorate0";

/// Whether `range` runs into the keys of recipes without naming them, as the prefix `q` does.
fn runs_into_recipes(range: &KeyRange) -> bool {
    range.start < FIRST && range.contains(FIRST) && *range != KeyRange::all()
}

/// The parts of `range` that a delete removes.
pub(super) fn deleted_parts(range: KeyRange) -> Vec<KeyRange> {
    if !runs_into_recipes(&range) {
        return vec![range];
    }
    let before = KeyRange { start: range.start, end: Some(Bytes::from_static(FIRST)) };
    let after = KeyRange { start: Bytes::from_static(END), end: range.end };
    if after.is_empty() { vec![before] } else { vec![before, after] }
}

pub(super) fn has_wide_delete(txn: &TxnOp) -> bool {
    txn.operations().any(|op| match &op.0 {
        OpKind::Txn(nested) => has_wide_delete(nested),
        OpKind::Delete(delete) => runs_into_recipes(&delete.range),
        _ => false,
    })
}

/// Replaces each wide delete by those of its parts, in a nested transaction if there are two.
pub(super) fn spare_recipes(txn: &mut TxnOp) {
    for Op(op) in txn.then.iter_mut().chain(&mut txn.otherwise) {
        match op {
            OpKind::Txn(nested) => spare_recipes(nested),
            OpKind::Delete(DeleteOp { range, prev }) => {
                let delete = |range| Op(OpKind::Delete(DeleteOp { range, prev: *prev }));
                let parts = Vec::from_iter(deleted_parts(range.clone()).into_iter().map(delete));
                *op = match <[Op; 1]>::try_from(parts) {
                    Ok([only]) => only.0,
                    Err(both) => Op::txn([], both, []).0,
                };
            }
            _ => {}
        }
    }
}

/// Gives each delete of `asked` one result again, after [`spare_recipes`].
pub(super) fn join_deletes(asked: &TxnOp, outcome: &mut TxnOutcome) {
    let ops = if outcome.succeeded { &asked.then } else { &asked.otherwise };
    for (op, result) in ops.iter().zip(&mut outcome.results) {
        let OpResult::Txn(nested) = result else { continue };
        if let OpKind::Txn(asked) = &op.0 {
            join_deletes(asked, nested);
            continue;
        }
        let mut sum = 0;
        let mut all = Vec::new();
        for part in &mut nested.results {
            if let OpResult::Deleted { count, prev } = part {
                sum += *count;
                all.append(prev);
            }
        }
        *result = OpResult::Deleted { count: sum, prev: all };
    }
}

/// Refuses a recipe's key that is too long in the words of the application, which knows only the
/// name. `namespace` is the length of the prefix that each key gets.
pub(super) fn check_names(txn: &TxnOp, namespace: usize) -> Result<()> {
    for compare in &txn.when {
        check_name(&compare.range.start, namespace)?;
    }
    txn.operations().try_for_each(|op| match &op.0 {
        OpKind::Put(put) => check_name(&put.key, namespace),
        OpKind::Get(get) => check_name(&get.key, namespace),
        OpKind::Range(read) => check_name(&read.range.start, namespace),
        OpKind::Delete(delete) => check_name(&delete.range.start, namespace),
        OpKind::Txn(nested) => check_names(nested, namespace),
    })
}

fn check_name(key: &[u8], namespace: usize) -> Result<()> {
    let actual = namespace + key.len();
    // The next page of a range starts at the last key, followed by a zero byte.
    if actual <= limits::KEY_BYTES_MAX || key.ends_with(&[0]) {
        return Ok(());
    }
    let Some((kind, name)) = recipe_of(key) else { return Ok(()) };
    let limit = limits::KEY_BYTES_MAX;
    let reason = Reason::KeyTooLong { actual: actual as u64, limit: limit as u64 };
    Err(Error::new(reason).worded(format!(
        "the name {:?} has {} bytes, and is too long for its {kind} key, in which each byte other \
         than a letter, a digit and `-_.` takes three of {limit}: shorten it, or use its hash",
        shown_name(&name),
        name.len(),
    )))
}
