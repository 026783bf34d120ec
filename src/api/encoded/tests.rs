//! Tests that the short cuts for a plain put agree with the general encoding.

use super::*;
use crate::types::{Compare, Op};
use proptest::collection::vec;
use proptest::prelude::*;

fn single(op: Op) -> Command {
    Command::Txn(TxnOp::single(op.0))
}

fn origins() -> impl Strategy<Value = Option<RequestOrigin>> {
    proptest::option::of(any::<(u64, u64, u64, bool)>().prop_map(
        |(client, sequence, lowest_outstanding, again)| RequestOrigin {
            client,
            sequence,
            lowest_outstanding,
            again,
        },
    ))
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_plain_put_has_the_bytes_of_its_transaction(
        key in vec(0u8..3, 0..4), value in vec(any::<u8>(), 0..40), first in origins(), origin in origins(),
    ) {
        let op = Op::put(&key, value);
        let OpKind::Put(put) = &op.0 else { unreachable!() };
        let general = EncodedProposal::from(Proposal { origin, command: single(op.clone()) });
        prop_assert_eq!(general.origin(), origin);
        let is_valid = crate::api::check_command(&single(op.clone())).is_ok();
        prop_assert_eq!(general.plain_put(), is_valid.then(|| put.clone()));
        let short = EncodedProposal::of_plain_put(put).map(|it| it.with_origin(first).with_origin(origin));
        prop_assert_eq!(short, is_valid.then_some(general));
    }

    /// A member must accept and refuse the same bytes, whether or not it takes the short cut.
    #[test]
    fn changed_bytes_of_a_put_are_read_as_a_proposal_reads_them(
        origin in origins(), changes in vec((any::<prop::sample::Index>(), 0u8..4), 0..3), is_cut: bool,
    ) {
        let mut bytes = Proposal { origin, command: single(Op::put("k", "v")) }.to_bytes().to_vec();
        for (at, byte) in changes {
            *at.get_mut(&mut bytes) = byte;
        }
        bytes.truncate(bytes.len() - usize::from(is_cut));
        let bytes = Bytes::from(bytes);
        let (encoded, decoded) = (EncodedProposal::from_bytes(bytes.clone()), Proposal::from_bytes(bytes));
        prop_assert_eq!(encoded.is_ok(), decoded.is_ok());
        if let (Ok(encoded), Ok(decoded)) = (encoded, decoded) {
            prop_assert_eq!(encoded.origin(), decoded.origin);
            let put = encoded.plain_put().map(|put| single(Op(OpKind::Put(put))));
            prop_assert!(put.is_none_or(|put| put == decoded.command));
            prop_assert_eq!(encoded.summary, EncodedProposal::from(decoded).summary);
        }
    }
}

#[test]
fn a_plain_put_is_read_without_an_allocation() {
    let put = EncodedProposal::of_client(single(Op::put("k", "v")));
    let received = put.bytes().clone();
    let allocations = allocation_counter::measure(|| {
        let put = EncodedProposal::from_bytes(received).unwrap().plain_put().unwrap();
        assert_eq!((&put.key[..], &put.value[..]), (&b"k"[..], &b"v"[..]));
    });
    assert_eq!(allocations.count_total, 0);
}

#[test]
fn a_new_origin_does_not_change_a_clone_that_was_sent() {
    let origin = |again| Some(RequestOrigin { again, ..PLACEHOLDER });
    let sent = EncodedProposal::of_client(Command::Register).with_origin(origin(false));
    let retry = sent.clone().with_origin(origin(true));
    assert_eq!((sent.origin(), retry.origin()), (origin(false), origin(true)));
}

#[test]
fn only_a_small_command_with_a_bounded_answer_is_small() {
    let is_small = |op: Op| EncodedProposal::from(single(op)).is_small();
    let keys = |limit| Op::range("a".."b").keys_only().limit(limit);
    assert!(is_small(Op::put("k", "v")) && is_small(Op::put("k", "v").lease(7.into())));
    assert!(is_small(Op::delete("k")) && is_small(Op::range("a".."b").count_only()));
    assert!(is_small(keys(32)) && !is_small(keys(0)) && !is_small(keys(u32::MAX)));
    assert!(!is_small(Op::txn([], [keys(32)], [keys(32)])));
    assert!(!is_small(Op::range("a".."b").limit(1)) && !is_small(Op::get("k")));
    assert!(!is_small(Op::put("k", "v").prev()) && !is_small(Op::delete("k").prev()));
    assert!(!is_small(Op::txn([Compare::exists("k")], [], [Op::get("k")])));
    assert!(!is_small(Op::put("k", vec![0; SMALL_BYTES])));
    assert!(!EncodedProposal::from(Command::Compact(1.into())).is_small());
    assert!(EncodedProposal::from(single(keys(32))).call_bytes() > 32 * limits::KEY_BYTES_MAX);
}

/// A valid command of a client in the leader's process is first decoded when it is applied, and must not fail then.
#[test]
fn only_a_command_within_the_rules_is_valid_and_it_can_be_decoded() {
    let nested = |depth| (0..depth).fold(Op::put("k", "v"), |op, _| Op::txn([], [op], []));
    let puts = |keys: &[String]| {
        let then = keys.iter().map(|key| Op::put(key, "v")).collect();
        Command::Txn(TxnOp { then, ..TxnOp::default() })
    };
    let keys: Vec<_> = (0..=limits::TXN_OPERATIONS_MAX).map(|key| key.to_string()).collect();
    for (command, is_valid) in [
        (single(nested(limits::TXN_DEPTH_MAX)), true),
        (single(nested(limits::TXN_DEPTH_MAX + 1)), false),
        (puts(&keys[1..]), true),
        (puts(&keys), false),
        (puts(&["k".to_owned(), "k".to_owned()]), false),
        (single(Op::put("", "v")), false),
        (Command::Grant { id: None, ttl: limits::TTL_MAX }, true),
    ] {
        let proposal = EncodedProposal::from(command.clone());
        assert_eq!(proposal.summary.is_valid, is_valid, "{command:?}");
        assert!(!is_valid || proposal.command() == Ok(command));
    }
}
