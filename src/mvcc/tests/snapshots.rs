//! Tests for snapshots: loading a snapshot reproduces the original state, and the loader refuses a damaged snapshot.

use super::kit::{Lab, MAP_BYTES, body, cursor, rows, show_changes, single};
use crate::api::Command;
use crate::lmdb::Sync;
use crate::mvcc::records::{LargeValue, Table, TableRow};
use crate::mvcc::snapshot::{ANOTHER_VERSION, LoadError, SnapshotLoader, SnapshotReader};
use crate::mvcc::totals::StreamTotals;
use crate::mvcc::{EntryBody, Store, View};
use crate::types::{LeaseId, Op, Revision};
use bytes::Bytes;
use proptest::prelude::*;
use std::path::Path;
use std::sync::OnceLock;
use tempfile::TempDir;

/// A state with small and large values, deleted keys, a lease, members, and a partly compacted history.
fn lab() -> Lab {
    let mut lab = Lab::new();
    let lease = lab.grant();
    let large = |fill: u8| Bytes::from(vec![fill; 3000]);
    for round in 0..6u8 {
        lab.run(Op::put("large", large(round))).unwrap();
        lab.run(Op::put(format!("k{round}"), vec![round; 10]).lease(lease)).unwrap();
        lab.run(Op::put([b'z', 0, round], large(round)).lease(lease)).unwrap();
    }
    lab.run(Op::delete("k1".."k3")).unwrap();
    lab.run(Op::put("old", large(77))).unwrap();
    lab.run(Op::delete("large")).unwrap();
    let members = lab.entry(EntryBody::Membership(Bytes::from_static(b"one, two and three")));
    lab.store().apply(&[members]).unwrap();
    lab.apply(Command::Compact(Revision::from(14))).unwrap();
    lab
}

pub(super) fn stream(view: View, bytes_max: usize) -> Vec<Bytes> {
    let mut reader = SnapshotReader::new(view);
    std::iter::from_fn(|| reader.next_chunk(bytes_max).unwrap()).collect()
}

fn load(dir: &Path, chunks: &[Bytes]) -> Result<Store, LoadError> {
    let mut loader = SnapshotLoader::new_with(dir, MAP_BYTES, Sync::Never)?;
    chunks.iter().try_for_each(|chunk| loader.push(chunk))?;
    loader.finish()
}

/// Loads a snapshot of `view`, in chunks of `bytes_max` bytes, into a new directory.
pub(super) fn copy(view: View, bytes_max: usize) -> (TempDir, Store) {
    let dir = tempfile::tempdir().unwrap();
    let store = load(dir.path(), &stream(view, bytes_max)).unwrap();
    (dir, store)
}

fn load_in_new_directory(chunks: &[Bytes]) -> Result<(), LoadError> {
    let dir = tempfile::tempdir().unwrap();
    load(dir.path(), chunks).map(|_| ())
}

#[test]
fn a_loaded_snapshot_equals_the_original_state() {
    let lab = lab();
    for bytes_max in [1, 7, 1000, 1 << 20] {
        let chunks = stream(lab.view(), bytes_max);
        assert!(chunks.iter().rev().skip(1).all(|chunk| chunk.len() == bytes_max));
        let dir = tempfile::tempdir().unwrap();
        let store = load(dir.path(), &chunks).unwrap();
        let (old, new) = (lab.view(), store.view().unwrap());
        new.verify().unwrap();
        assert_eq!(new.hash(), old.hash());
        assert_eq!((new.applied(), new.revision()), (old.applied(), old.revision()));
        assert_eq!(new.compact_revision(), old.compact_revision());
        assert_eq!(new.membership().unwrap(), old.membership().unwrap());
        assert_eq!(new.leases().unwrap(), old.leases().unwrap());
        let lease = LeaseId::from(1);
        assert_eq!(new.lease(lease).unwrap(), old.lease(lease).unwrap());
        let events = |view: &View| {
            let events = view.events(&cursor(.., 14), view.revision(), usize::MAX);
            show_changes(&events.unwrap().unwrap().changes)
        };
        assert_eq!(events(&new), events(&old));
        for at in 14..=old.revision().get() {
            let op = super::kit::txn([], [Op::range(..).at(Revision::from(at))], []);
            assert_eq!(new.query(&op).unwrap(), old.query(&op).unwrap());
        }
        assert_eq!(stream(new, 1 << 20), stream(old, 1 << 20), "and it streams the same");
    }
}

#[test]
fn a_snapshot_is_the_same_before_and_after_compacted_rows_are_deleted() {
    let lab = lab();
    let before = stream(lab.view(), 4096);
    for rows_max in [1, 2, 5, 100] {
        lab.store().compact_step(rows_max).unwrap();
        lab.view().verify().unwrap();
        assert!(stream(lab.view(), 4096) == before, "after {rows_max} more rows");
    }
}

#[test]
fn a_snapshot_has_no_dead_value_in_whatever_order_the_values_were_replaced() {
    let mut lab = Lab::new();
    for step in [1, 7, 19, 11] {
        for number in
            (0..30).map(|number| number * step % 30).filter(|number| number % 5 != step % 5)
        {
            lab.run(Op::put(format!("k{number}"), vec![step as u8; 100])).unwrap();
        }
    }
    lab.apply(Command::Compact(Revision::from(80))).unwrap();
    let before = stream(lab.view(), 4096);
    while !lab.store().compact_step(3).unwrap() {
        assert!(stream(lab.view(), 4096) == before);
    }
    assert!(stream(lab.view(), 4096) == before);
}

#[test]
fn a_loaded_store_continues_from_the_log_position_of_the_snapshot() {
    let mut lab = lab();
    let (_dir, store) = copy(lab.view(), 4096);
    let entry = lab.entry(body(single(Op::put("next", vec![1; 500]))));
    let there = lab.store().apply(std::slice::from_ref(&entry)).unwrap();
    let here = store.apply(&[entry]).unwrap();
    assert_eq!(*here.outcomes, *there.outcomes);
    assert_eq!(store.view().unwrap().hash(), lab.view().hash());
    store.view().unwrap().verify().unwrap();
}

#[test]
fn a_snapshot_of_an_empty_state_can_be_loaded() {
    let lab = Lab::new();
    let (_dir, store) = copy(lab.view(), 100);
    assert_eq!(store.view().unwrap().applied(), None);
    assert_eq!(store.view().unwrap().revision(), Revision::FIRST);
}

#[test]
fn a_snapshot_of_a_newer_version_is_refused_as_bad_input_and_not_as_a_local_fault() {
    let refused = load_in_new_directory(&[Bytes::from_static(b"QSNP\x05")]);
    assert!(matches!(refused, Err(LoadError::Malformed(ANOTHER_VERSION))), "{refused:?}");
}

#[test]
fn the_encoding_of_a_snapshot_does_not_change() {
    let chunks = stream(Lab::new().view(), 1 << 20);
    let mut golden = b"QSNP\x04".to_vec();
    golden.extend(b"\x09\x00\x06format\x00\x00\x00\x09\x01\x00\x04\x00\x01");
    golden.extend(crc32c::crc32c(b"\x09format\x01\x00\x04\x00\x01").to_be_bytes());
    let mut head = vec![1, 0]; // version, nothing applied
    head.extend([0, 0, 0, 0, 0, 0, 0, 1]); // revision
    // compact revision, keys, last lease id, last client id, clients, client ticks, history ticks, space alarm, hash
    head.extend([0; 8 + 8 + 8 + 3 * 8 + 80 + 1 + 16]);
    let sum = crc32c::crc32c_append(crc32c::crc32c(b"\x09head"), &head);
    golden.extend(b"\x09\x00\x04head\x00\x00\x00\x9f");
    golden.extend(head);
    golden.extend(sum.to_be_bytes());
    golden.extend(b"\xff\x00\x00\x00\x00\x00\x00\x00\x02");
    golden.extend(crc32c::crc32c(&golden).to_be_bytes());
    assert_eq!(chunks.concat().escape_ascii().to_string(), golden.escape_ascii().to_string());
}

#[test]
fn the_loader_refuses_a_used_directory_and_a_half_loaded_directory_cannot_be_opened() {
    let lab = lab();
    let chunks = stream(lab.view(), 1000);
    let dir = lab.close();
    assert!(matches!(load(dir.path(), &chunks), Err(LoadError::Fault(_))));

    let dir = tempfile::tempdir().unwrap();
    let mut loader = SnapshotLoader::new_with(dir.path(), MAP_BYTES, Sync::Never).unwrap();
    loader.push(&chunks[..chunks.len() / 2].concat().into()).unwrap();
    loader.load().unwrap();
    drop(loader);
    let fault = Store::open_with(dir.path(), MAP_BYTES, Sync::Never).unwrap_err();
    assert!(fault.to_string().contains("format is missing"), "{fault}");
}

/// The snapshot of the state that [`lab`] builds. It is created only once.
fn whole() -> &'static [u8] {
    static WHOLE: OnceLock<Vec<u8>> = OnceLock::new();
    WHOLE.get_or_init(|| stream(lab().view(), 1 << 20).concat())
}

fn refused(bytes: impl Into<Vec<u8>>) -> bool {
    load_in_new_directory(&[Bytes::from(bytes.into())]).is_err()
}

#[test]
fn a_snapshot_that_is_truncated_or_has_trailing_bytes_is_refused() {
    assert!(!refused(whole()));
    for length in (0..whole().len()).step_by(97).chain([whole().len() - 1]) {
        assert!(refused(&whole()[..length]), "{length} bytes");
    }
    assert!(refused([whole(), b"\0"].concat()));
    assert!(refused([whole(), whole()].concat()));
}

#[test]
fn a_snapshot_with_reordered_repeated_or_missing_chunks_is_refused() {
    let chunks = stream(lab().view(), 500);
    assert!(load_in_new_directory(&chunks).is_ok());
    for at in 0..chunks.len() - 1 {
        let mut swapped = chunks.clone();
        swapped.swap(at, at + 1);
        assert!(swapped == chunks || load_in_new_directory(&swapped).is_err(), "swapped at {at}");
        let mut doubled = chunks.clone();
        doubled.insert(at, chunks[at].clone());
        assert!(load_in_new_directory(&doubled).is_err(), "doubled at {at}");
        let mut missing = chunks.clone();
        missing.remove(at);
        assert!(load_in_new_directory(&missing).is_err(), "missing at {at}");
    }
}

#[test]
fn the_totals_of_a_stream_show_a_missing_row_and_a_wrong_value() {
    let mut lab = lab();
    (0..64).for_each(|_| drop(lab.run(Op::put("indexed", "")).unwrap()));
    let (_dir, store) = copy(lab.view(), 4096);
    let all = rows(&store);
    assert!(all.iter().any(|(table, ..)| *table == Table::History));
    let is_accepted = |rows: &[(Table, Vec<u8>, Vec<u8>)]| {
        let mut totals = StreamTotals::new();
        for (table, key, row) in rows {
            totals.count(*table, key, &row.clone().into()).unwrap();
        }
        totals.check().is_ok() && totals.is_history_indexed()
    };
    assert!(is_accepted(&all));
    for (index, (table, key, row)) in all.iter().enumerate() {
        let mut changed = all.clone();
        if *table == Table::Values {
            let right = LargeValue::decode(key, row).unwrap();
            let wrong =
                LargeValue { value: right.value.iter().map(|byte| !byte).collect(), ..right };
            changed[index].2 = wrong.with_encoded(key, <[u8]>::to_vec);
            assert!(!is_accepted(&changed), "with another {}", key.escape_ascii());
        }
        if [Table::Latest, Table::Values, Table::History, Table::Attachments].contains(table) {
            changed.remove(index);
            assert!(!is_accepted(&changed), "without {}", key.escape_ascii());
        }
    }
}

#[test]
fn a_wrong_length_reserves_no_memory() {
    let dir = tempfile::tempdir().unwrap();
    let mut loader = SnapshotLoader::new_with(dir.path(), MAP_BYTES, Sync::Never).unwrap();
    loader.push(&Bytes::from_static(b"QSNP\x04\x01\x00\x01k\xff\xff\xff\xff")).unwrap();
    assert!(matches!(loader.load(), Err(LoadError::Malformed("a row that is too long"))));
    assert!(loader.push(&Bytes::from_static(b"more")).is_ok());
    assert!(loader.finish().is_err(), "and after an error nothing is believed");
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 300, failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn a_snapshot_with_a_changed_byte_is_refused(at in 0..whole().len(), change in 1..=255u8) {
        let mut bytes = whole().to_vec();
        bytes[at] ^= change;
        prop_assert!(refused(bytes));
    }

    #[test]
    fn random_bytes_after_a_header_are_refused(rest in proptest::collection::vec(any::<u8>(), 0..200)) {
        prop_assert!(refused([&b"QSNP\x04"[..], &rest].concat()));
    }
}
