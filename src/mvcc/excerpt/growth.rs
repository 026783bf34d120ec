//! By how much a write lets the needed rows of an [excerpt](super) grow. The leader keeps its
//! anchor's quota with these sizes, without reading the whole state.

use super::row_bytes;
use super::selection::SpareKind;
use crate::error::Fault;
use crate::mvcc::policy::PolicyRow;
use crate::mvcc::records::{INLINE_BYTES_MAX, Image, Lifetime, MetaRow, TableRow};
use crate::mvcc::view::View;
use crate::types::{LeaseId, OpKind, TxnOp};

/// The row of a lease that has a deadline.
pub(crate) const LEASE_BYTES: i64 = 53;
/// The row of a key, without the key and its inline value or digest.
const IMAGE_BYTES: usize = 53;
const DIGEST_BYTES: usize = 16;
/// The row of a large value, without the key and the value.
const LARGE_VALUE_BYTES: usize = 32;
/// The row that attaches a key to its lease, without the key.
const ATTACHMENT_BYTES: usize = 15;
/// The row that indexes a key by its deadline, without the key.
const DEADLINE_BYTES: usize = 23;

/// What a transaction may do outside sessions, in any of its branches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TxnReach {
    /// The most by which the needed bytes grow.
    pub(crate) growth: i64,
    pub(crate) puts: bool,
    /// Whether it may put a key of a session.
    pub(crate) puts_in_session: bool,
    /// Whether it has a delete, or gives a key that had none to a session.
    pub(crate) deletes: bool,
}

/// What a key outside sessions adds to the needed bytes.
pub(super) fn needed_bytes(key: &[u8], value_bytes: usize, lifetime: Lifetime) -> i64 {
    if lifetime == Lifetime::Permanent && SpareKind::of(key).is_some() {
        return 0;
    }
    let value = match value_bytes {
        0..=INLINE_BYTES_MAX => value_bytes,
        _ => DIGEST_BYTES + LARGE_VALUE_BYTES + key.len() + value_bytes,
    };
    let attachment = match lifetime {
        Lifetime::Permanent => 0,
        Lifetime::Lease(_) => ATTACHMENT_BYTES + key.len(),
        Lifetime::Until(_) => DEADLINE_BYTES + key.len(),
    };
    (IMAGE_BYTES + key.len() + value + attachment) as i64
}

pub(super) fn policy_bytes(policy: &PolicyRow) -> i64 {
    policy.with_encoded(PolicyRow::KEY, |row| row_bytes(PolicyRow::KEY, row)) as i64
}

impl View {
    /// What `txn` would do if it were applied to this state. It counts no deletes of ranges.
    pub(crate) fn reach_of(
        &self,
        txn: &TxnOp,
        is_session: &dyn Fn(LeaseId) -> bool,
    ) -> Result<TxnReach, Fault> {
        let mut reach = TxnReach::default();
        reach.growth = self.growth_of(txn, is_session, &mut reach)?;
        Ok(reach)
    }

    fn growth_of(
        &self,
        txn: &TxnOp,
        is_session: &dyn Fn(LeaseId) -> bool,
        reach: &mut TxnReach,
    ) -> Result<i64, Fault> {
        let is_kept = |image: &&Image| !image.lease().is_some_and(is_session);
        let bytes = |key: &[u8], image: &Option<Image>| {
            let kept = image.as_ref().filter(is_kept);
            kept.map_or(0, |image| needed_bytes(key, image.value.len(), image.lifetime))
        };
        let mut growths = [0; 2];
        for (branch, growth) in [&txn.then, &txn.otherwise].into_iter().zip(&mut growths) {
            for op in branch {
                match &op.0 {
                    OpKind::Put(put) => {
                        let old = self.reader().image(&put.key)?;
                        *growth -= bytes(&put.key, &old);
                        let lifetime = Lifetime::after(put, Lifetime::of(old.as_ref()));
                        if lifetime.lease().is_some_and(is_session) {
                            reach.puts_in_session = true;
                            reach.deletes |= old.as_ref().filter(is_kept).is_some();
                            continue;
                        }
                        let value_bytes = match &old {
                            Some(old) if put.ignore_value => old.value.len(),
                            _ => put.value.len(),
                        };
                        reach.puts = true;
                        *growth += needed_bytes(&put.key, value_bytes, lifetime);
                    }
                    OpKind::Delete(delete) => {
                        reach.deletes = true;
                        if let Some(key) = delete.range.as_key() {
                            *growth -= bytes(key, &self.reader().image(key)?);
                        }
                    }
                    OpKind::Txn(nested) => *growth += self.growth_of(nested, is_session, reach)?,
                    OpKind::Get(_) | OpKind::Range(_) => {}
                }
            }
        }
        // Without a comparison, the second branch never runs.
        Ok(if txn.when.is_empty() { growths[0] } else { growths[0].max(growths[1]) })
    }
}
