//! Tests of how the apply thread groups entries.

use super::*;
use crate::api::Command;
use crate::mvcc::{CommittedEntry, EntryBody, LogPosition};
use crate::types::{LeaseId, Op, OpKind, TxnOp};

#[test]
fn an_entry_that_can_change_any_number_of_keys_is_the_last_of_its_apply_batch() {
    let entry = |command: Command| {
        let position = LogPosition { term: 1, node: 1, index: 1 };
        CommittedEntry { position, body: EntryBody::Command(command.into()) }
    };
    let one = |op: Op| entry(Command::Txn(TxnOp::single(op.0)));
    let put = || one(Op::put("k", "v"));
    let nested = TxnOp { otherwise: vec![Op::delete("a".."b")], ..TxnOp::default() };
    let leases = vec![LeaseId::from(1)];
    let wide = [
        one(Op::delete("a".."b")),
        one(Op(OpKind::Txn(nested))),
        entry(Command::Revoke(LeaseId::from(1))),
        entry(Command::Expire { deciding_term: 1, leases }),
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
