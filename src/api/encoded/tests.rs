//! Tests that the fast paths for a plain put (one put without lease or options) agree with the general encoding.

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
    fn the_fast_path_encodes_a_plain_put_like_the_general_path(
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

    /// `EncodedProposal`, with its fast path for plain puts, must accept and refuse the same bytes as `Proposal`.
    #[test]
    fn the_fast_path_decodes_a_corrupted_put_like_the_general_path(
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
fn replacing_the_origin_of_a_proposal_leaves_its_clones_unchanged() {
    let origin = |again| Some(RequestOrigin { again, ..PLACEHOLDER });
    let sent = EncodedProposal::of_client(Command::Register).with_origin(origin(false));
    let retry = sent.clone().with_origin(origin(true));
    assert_eq!((sent.origin(), retry.origin()), (origin(false), origin(true)));
}

#[test]
fn only_a_small_command_with_a_bounded_answer_can_be_batched() {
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

/// If the client is in the leader's process, its command is first decoded when it is applied, which must not fail.
#[test]
fn only_commands_that_pass_validation_are_marked_valid_and_all_of_them_decode() {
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
