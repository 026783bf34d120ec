//! An excerpt with its changes has the data of the state, and its size follows from the writes.

use super::kit::{Lab, txn};
use crate::api::Command;
use crate::mvcc::{
    BackupOrigin, ChangedRows, Excerpt, ExcerptOptions, keys_of_backup, merge_changes,
};
use crate::types::{KeyValue, LeaseId, Op};
use proptest::prelude::*;
use std::time::Duration;

const PLAIN: u64 = 1;
const SESSION: u64 = 2;
const KEYS: [&str; 4] = ["a", "b", "a long key/b", "quorate/shards/s/plan/shards"];

fn is_session(lease: LeaseId) -> bool {
    lease.get() == SESSION
}

fn excerpt(lab: &Lab) -> Excerpt {
    let options = ExcerptOptions { is_session: &is_session, bytes_max: 1 << 20 };
    lab.view().excerpt(&BackupOrigin::new(1, "g".into()), &options).unwrap()
}

fn keys_outside_sessions(backup: &[u8]) -> Vec<KeyValue> {
    let keys = keys_of_backup(backup).unwrap().1.into_values();
    keys.filter(|entry| !entry.lease.is_some_and(is_session)).collect()
}

fn any_op() -> impl Strategy<Value = Op> {
    let lengths = proptest::sample::select(vec![0, 64, 65, 300]);
    (0..KEYS.len(), lengths, 0..4_u64).prop_map(|(key, length, kind)| match kind {
        0 => Op::put(KEYS[key], vec![7; length]),
        PLAIN | SESSION => Op::put(KEYS[key], vec![8; length]).lease(LeaseId::from(kind)),
        _ => Op::delete(KEYS[key]),
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(30))]

    #[test]
    fn changes_and_sizes_match_the_state_after_random_writes(
        saves in proptest::collection::vec(proptest::collection::vec(any_op(), 1..6), 1..5),
        revoked in PLAIN..=SESSION,
    ) {
        let mut lab = Lab::new();
        let ttl = Duration::from_secs(60);
        lab.batch([PLAIN, SESSION].map(|id| Command::Grant { id: Some(id.into()), ttl }));
        lab.run(Op::put("b", "").lease(LeaseId::from(SESSION))).unwrap();
        let first = excerpt(&lab);
        let mut used = first.usage.bytes as i64;
        let mut changes = Vec::new();
        for ops in saves {
            let mut rows = ChangedRows::default();
            for op in ops {
                let write = txn([], [op], []);
                let expected = lab.view().reach_of(&write, &is_session).unwrap().growth;
                let effect = lab.batch([Command::Txn(write)]).effect_on_anchor(&is_session, Some(&mut rows));
                prop_assert_eq!(effect.growth, expected);
                prop_assert!(!effect.is_needed || effect.of_sessions.is_empty());
                used += effect.growth;
            }
            changes.push(rows.encode());
            prop_assert_eq!(used, excerpt(&lab).usage.bytes as i64);
        }
        let mut rows = ChangedRows::default();
        let revoke = lab.batch([Command::Revoke(revoked.into())]);
        prop_assert_eq!(revoke.effect_on_anchor(&is_session, Some(&mut rows)).is_needed, revoked == PLAIN);
        changes.push(rows.encode());

        let merged = merge_changes(&first.bytes.unwrap(), &changes).unwrap();
        let whole = excerpt(&lab).bytes.unwrap();
        prop_assert_eq!(keys_outside_sessions(&merged), keys_outside_sessions(&whole));
        prop_assert_eq!(keys_of_backup(&merged).unwrap().0, lab.view().revision());
    }
}
