//! Tests of how the apply thread groups entries.

use super::*;
use crate::api::Command;
use crate::raft::state::tests::{entry_of, op_entry};
use crate::types::{LeaseId, Op, OpKind, TxnOp};

#[test]
fn an_entry_that_can_change_any_number_of_keys_is_the_last_of_its_apply_batch() {
    let one = |op: Op| op_entry(1, op);
    let put = || one(Op::put("k", "v"));
    let nested = TxnOp { otherwise: vec![Op::delete("a".."b")], ..TxnOp::default() };
    let leases = vec![LeaseId::from(1)];
    let wide = [
        one(Op::delete("a".."b")),
        one(Op(OpKind::Txn(nested))),
        entry_of(1, Command::Revoke(LeaseId::from(1))),
        entry_of(1, Command::Expire { deciding_term: 1, leases }),
    ];
    for wide in wide {
        let entries = [put(), wide, put(), put()];
        assert_eq!(fill(&entries, 100), (2, 0));
        assert_eq!(fill(&entries, 1), (1, 0));
        assert_eq!(fill(&entries[2..], 100), (2, 98));
        assert_eq!(fill(&[], 100), (0, 100));
    }
    assert_eq!(fill(&[one(Op::delete("k")), one(Op::range(..)), put()], 3), (3, 0));
}
