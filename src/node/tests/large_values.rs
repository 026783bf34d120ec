//! Tests of values that are as large as a request allows, and of range reads that return such values.

use super::*;
use crate::types::{OpResult, SortBy, limits};

fn largest(byte: u8) -> Bytes {
    vec![byte; limits::REQUEST_BYTES_MAX - 2].into()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_accepts_maximum_size_values_and_flags_truncated_range_results() {
    let group = Group::start(3, HEARTBEAT * 5).await;
    let follower = group.node((group.leader().await + 1) % 3).client();
    let remote = Client::connect(group.addresses.clone()).await.unwrap();
    let mut watch = remote.watch("k0").prev().await.unwrap();
    let mut revisions = Vec::new();
    for (key, byte) in [("k0", 9), ("k0", 0), ("k1", 1), ("k2", 2)] {
        revisions.push(follower.put(key, largest(byte)).timeout(LONG).await.unwrap());
    }
    assert_eq!(watch.recv().await.unwrap().revision, revisions[0]);
    assert_eq!(watch.recv().await.unwrap().revision, revisions[1]);

    let range = || Op::range(KeyRange::prefix("k"));
    let newest = range().sort(SortBy::ModRevision).descending().max_mod_revision(revisions[2]);
    let txn = remote.txn().then(Op::put("other", "v")).then(newest.limit(1));
    let outcome = txn.then(Op::txn([], [range()], [])).timeout(LONG).await.unwrap();
    let [_, OpResult::Range(limited), OpResult::Txn(nested)] = &outcome.results[..] else {
        panic!()
    };
    let [OpResult::Range(whole)] = &nested.results[..] else { panic!() };
    assert!(limited.more && !limited.is_cut_off && limited.entries[0].value == largest(1));
    assert!(whole.more && whole.is_cut_off && whole.entries.len() == 2);
    assert_eq!(remote.range(KeyRange::prefix("k")).timeout(LONG).await.unwrap().entries.len(), 3);

    let mut backup = Vec::new();
    remote.backup(&mut backup).await.unwrap();
    let file = group.dir.path().join("backup");
    std::fs::write(&file, backup).unwrap();
    assert_eq!(Backup::inspect(&file).await.unwrap().keys, 4);
}
