//! Tests with damaged data on disk: a damaged row leads to a fault, and never to a wrong answer or a panic.

use super::kit::{Lab, cursor, is_thorough, rows, txn};
use crate::api::Command;
use crate::api::level::Level;
use crate::error::{Error, ErrorKind, Fault, Reason};
use crate::mvcc::records::{Format, MetaRow, Table, TableRow};
use crate::mvcc::{FullScan, SnapshotReader, Store, View};
use crate::types::{LeaseId, Op, OpKind, OpResult, Page, RangeOp, Revision, Shows};
use bytes::Bytes;
use std::fs;

fn write(store: &Store, table: Table, key: &[u8], row: &[u8]) {
    let mut txn = store.env.write_txn().unwrap();
    store.tables.put_raw(&mut txn, table, key, row).unwrap();
    txn.commit().unwrap();
}

fn remove(store: &Store, table: Table, key: &[u8]) {
    let mut txn = store.env.write_txn().unwrap();
    store.tables.remove(&mut txn, table, key).unwrap();
    txn.commit().unwrap();
}

/// Runs reads of all kinds. Returns the result of each read as text, or its `ErrorKind` if the read failed.
fn answers(view: &View) -> Vec<Result<String, ErrorKind>> {
    let mut all = Vec::new();
    let mut answer = |found: Result<String, Fault>| {
        all.push(found.map_err(|fault| Error::from(fault).kind()));
    };
    for at in [None, Some(2), Some(3), Some(5), Some(6)] {
        for op in [Op::range(..), Op::get("a"), Op::get("b"), Op::get("a\0")] {
            let op = at.map_or(op.clone(), |at: u64| op.at(Revision::from(at)));
            answer(view.query(&txn([], [op], [])).map(|found| format!("{found:?}")));
        }
    }
    for (range, from) in [(.., 0), (.., 4)] {
        let events = view.events(&cursor(range, from), view.revision(), usize::MAX);
        answer(events.map(|events| format!("{events:?}")));
    }
    answer(view.events(&cursor("a", 0), view.revision(), 10).map(|events| format!("{events:?}")));
    answer(view.lease(LeaseId::from(1)).map(|lease| format!("{lease:?}")));
    answer(view.leases().map(|leases| format!("{leases:?}")));
    answer(view.recompute_hash().map(|hash| format!("{hash}")));
    all
}

#[test]
fn after_a_bit_flip_in_a_row_each_read_either_fails_or_returns_the_right_answer() {
    let lab = Lab::with_all_kinds_of_rows(1000);
    let store = lab.store();
    let right = answers(&lab.view());
    assert!(right.iter().all(Result::is_ok));
    let step = if is_thorough() { 1 } else { 3 };
    for (number, (table, key, row)) in rows(store).into_iter().enumerate() {
        for at in (number % step..row.len()).step_by(step) {
            let mut damaged = row.clone();
            damaged[at] ^= 1 << (at % 8);
            write(store, table, &key, &damaged);
            // Opening a view reads rows of the table `meta`, and fails if the damaged row is among them.
            if let Ok(view) = store.view() {
                let kinds = answers(&view);
                for (answer, right) in kinds.iter().zip(&right) {
                    let is_fault = *answer == Err(ErrorKind::Storage);
                    assert!(is_fault || answer == right, "{table:?} {at}: {answer:?}");
                }
                let verified = view.verify().map_err(|fault| Error::from(fault).kind());
                assert_eq!(verified, Err(ErrorKind::Storage), "{table:?} {at}");
            }
        }
        write(store, table, &key, &row);
    }
    assert_eq!(answers(&lab.view()), right);
    lab.view().verify().unwrap();
}

/// A range read that does not ask for the key count stops at the end of its page. The test damages a later row, so a
/// read that goes further fails.
#[test]
fn a_range_read_without_a_key_count_stops_scanning_at_the_end_of_its_page() {
    let mut lab = Lab::new();
    for number in 10..99 {
        lab.put(&format!("k{number}"), "v");
    }
    let before = Revision::from(lab.put("k10", "w") - 1);
    write(lab.store(), Table::Latest, b"k98", b"no row");
    let page = |shows: Shows| {
        let Op(OpKind::Range(op)) = Op::range(..).limit(10).at(before) else { panic!("a range") };
        let op = Op(OpKind::Range(RangeOp { shows, ..op }));
        lab.view().query(&txn([], [op], []))
    };
    assert!(page(Shows::Both).is_err());
    let found = page(Shows::Entries).unwrap().unwrap().results.remove(0);
    let OpResult::Range(Page { entries, more, count, .. }) = found else { panic!("a page") };
    assert_eq!((entries.len(), more, count), (10, true, 0));
}

#[test]
fn verification_detects_a_missing_row_and_a_row_under_the_wrong_key() {
    let lab = Lab::with_all_kinds_of_rows(1000);
    let store = lab.store();
    let all = rows(store);
    for (table, key, row) in &all {
        remove(store, *table, key);
        let found = store.view().and_then(|view| view.verify());
        assert!(found.is_err(), "{table:?} {}", key.escape_ascii());
        write(store, *table, key, row);
        let Some((_, other, _)) = all.iter().find(|row| row.0 == *table && row.1 != *key) else {
            continue;
        };
        if !row.is_empty() {
            write(store, *table, other, row);
            let found = store.view().and_then(|view| view.verify());
            assert!(found.is_err(), "{table:?} {}", key.escape_ascii());
            let restored = &all.iter().find(|row| row.0 == *table && row.1 == *other).unwrap().2;
            write(store, *table, other, restored);
        }
    }
    lab.view().verify().unwrap();
}

#[test]
fn a_watch_reports_a_missing_event_as_a_fault() {
    let lab = Lab::with_all_kinds_of_rows(1000);
    for lost in [2, 4, 7] {
        let key = crate::mvcc::tables::position_key(crate::api::Position::start_of(lost.into()));
        let (_, _, row) = rows(lab.store())
            .into_iter()
            .find(|row| row.1 == key && row.0 == Table::Events)
            .unwrap();
        remove(lab.store(), Table::Events, &key);
        let view = lab.view();
        let fault = view.events(&cursor(.., 0), view.revision(), usize::MAX).unwrap_err();
        assert_eq!(Error::from(fault).kind(), ErrorKind::Storage);
        write(lab.store(), Table::Events, &key, &row);
    }
}

#[test]
fn a_write_that_reads_a_damaged_row_fails() {
    let mut lab = Lab::with_all_kinds_of_rows(1000);
    let (table, key, row) = rows(lab.store()).remove(0);
    assert_eq!((table, &key[..]), (Table::Latest, &b"a"[..]));
    write(lab.store(), table, &key, &row[1..]);
    let before = lab.view().applied();
    for op in [Op::put("a", "9"), Op::delete(..), Op::put("a", "").ignore_value()] {
        let entry = lab.entry(super::kit::body(Command::Txn(txn([], [op], []))));
        let fault = lab.store().apply(&[entry]).unwrap_err();
        assert!(matches!(Error::from(fault).reason(), Reason::Corrupt { .. }));
        lab.index -= 1;
    }
    assert_eq!(lab.view().applied(), before, "nothing was committed");
}

#[test]
fn reading_a_value_that_was_damaged_in_the_data_file_fails_as_corrupt() {
    for marker in [&b"a small value that stands in a leaf"[..], &[0xA7; 5000]] {
        let mut lab = Lab::new();
        lab.run(Op::put("a", Bytes::from_static(marker))).unwrap();
        let dir = lab.close();
        let path = dir.path().join("data.mdb");
        let mut bytes = fs::read(&path).unwrap();
        let length = marker.len().min(100);
        let is_marker = |at: &usize| bytes[*at..].starts_with(&marker[..length]);
        let offsets: Vec<_> = (0..bytes.len()).filter(is_marker).collect();
        assert!(!offsets.is_empty());
        offsets.iter().for_each(|at| bytes[at + 17] ^= 0x10);
        fs::write(&path, bytes).unwrap();
        let store = super::kit::open(dir.path(), super::kit::MAP_BYTES);
        let found = store.view().unwrap().query(&txn([], [Op::get("a")], []));
        assert!(matches!(Error::from(found.unwrap_err()).reason(), Reason::Corrupt { .. }));
    }
}

#[test]
fn opening_a_state_with_a_newer_schema_or_an_invalid_data_file_fails() {
    let lab = Lab::with_all_kinds_of_rows(1000);
    let newest = Format::of(Level::NEWEST);
    let newer = Format { schema: newest.schema + 1, ..newest };
    write(lab.store(), Table::Meta, Format::KEY, &newer.encode(Format::KEY));
    let before = rows(lab.store());
    let dir = lab.close();
    let fault = Store::open(dir.path(), super::kit::MAP_BYTES).unwrap_err();
    assert!(matches!(Error::from(fault).reason(), Reason::UnreadableFormat { .. }));

    let directory_text = dir.path().join("data.mdb");
    fs::write(&directory_text, b"not an environment").unwrap();
    let fault = Store::open(dir.path(), super::kit::MAP_BYTES).unwrap_err();
    assert_eq!(Error::from(fault).kind(), ErrorKind::Storage);
    assert!(!before.is_empty());
}

#[test]
fn reading_a_row_of_a_newer_version_fails_as_an_unreadable_format() {
    let lab = Lab::with_all_kinds_of_rows(1000);
    let (table, key, row) = rows(lab.store()).remove(0);
    let content = &row[1..row.len() - 4];
    let newer = [&[2][..], content].concat();
    let sum = crc32c::crc32c_append(crc32c::crc32c(&[table as u8]), &key);
    let sum = crc32c::crc32c_append(sum, &newer);
    write(lab.store(), table, &key, &[&newer[..], &sum.to_be_bytes()].concat());
    let fault = lab.view().query(&txn([], [Op::get("a")], [])).unwrap_err();
    assert!(matches!(Error::from(fault).reason(), Reason::UnreadableFormat { .. }));
}

#[test]
fn a_full_lmdb_map_is_a_storage_fault_and_the_last_flush_stays_intact() {
    let mut lab = Lab::with_map(1 << 20);
    let mut committed = lab.view().hash();
    let fault = loop {
        let put = Command::Txn(txn([], [Op::put(lab.index.to_string(), vec![1; 40_000])], []));
        let entry = lab.entry(super::kit::body(put));
        match lab.store().apply(&[entry]) {
            Ok(_) => committed = lab.view().hash(),
            Err(fault) => break fault,
        }
    };
    assert_eq!(Error::from(fault).kind(), ErrorKind::Storage);
    let view = lab.view();
    assert_eq!(view.hash(), committed);
    assert_eq!(view.applied().unwrap().index, lab.index - 1);
    view.verify().unwrap();
}

/// The bytes of an LMDB file, with methods that find and damage its pages. `lmdb/audit.rs` describes their layout.
struct Pages(Vec<u8>);

impl Pages {
    const BYTES: usize = 4096;
    const BRANCH: u16 = 1;
    const LEAF: u16 = 2;

    #[expect(clippy::host_endian_bytes, reason = "LMDB's files are in the byte order of the host")]
    fn short(&self, at: usize) -> usize {
        u16::from_ne_bytes([self.0[at], self.0[at + 1]]).into()
    }

    /// The file offsets of all pages of type `kind` (`BRANCH` or `LEAF`) that contain a key with `prefix`.
    fn with(&self, kind: u16, prefix: &[u8]) -> Vec<usize> {
        let pages = (2..self.0.len() / Self::BYTES).map(|page| page * Self::BYTES);
        let is_kind = |at: &usize| self.short(at + 10) == usize::from(kind);
        let holds = |at: &usize| {
            self.0[*at..at + Self::BYTES].windows(prefix.len()).any(|window| window == prefix)
        };
        pages.filter(is_kind).filter(holds).collect()
    }

    /// The file offset of an entry (a *node* in LMDB) of the page at offset `page`.
    fn node(&self, page: usize, number: usize) -> usize {
        page + self.short(page + 16 + 2 * number)
    }

    /// The damage (a file offset and the bytes to write there) that removes the last key of a leaf page.
    fn without_last_key(&self, leaf: usize) -> (usize, Vec<u8>) {
        (leaf + 12, vec![self.0[leaf + 12].wrapping_sub(2)])
    }

    /// The damage that raises the separator key of a branch page's second child, so that lookups miss the first keys of
    /// this child.
    fn with_late_key(&self, branch: usize) -> (usize, Vec<u8>) {
        let node = self.node(branch, 1);
        let end = node + 8 + self.short(node + 6);
        (end - 1, vec![self.0[end - 1] ^ 0x40])
    }

    /// The damage that makes the second child pointer of a branch page point to its first child.
    fn with_repeated_child(&self, branch: usize) -> (usize, Vec<u8>) {
        let [first, second] = [0, 1].map(|number| self.node(branch, number));
        (second, self.0[first..first + 6].to_vec())
    }
}

/// Takes the offset of a page and returns the damage for it: a file offset, and the bytes to write there.
type Damage = fn(&Pages, usize) -> (usize, Vec<u8>);

/// The test damages the file while it is open, so the check in `Store::open` cannot find the damage. All rows are still
/// in the file, but lookups miss some of them.
#[test]
fn a_full_scan_detects_a_damaged_lmdb_page_that_hides_keys_from_lookups() {
    use std::os::unix::fs::FileExt;
    let mut lab = Lab::new();
    let puts = (0..2000).map(|n| Command::Txn(txn([], [Op::put(format!("rot-{n:06}"), "v")], [])));
    lab.batch(puts);
    let path = lab.dir.path().join("data.mdb");
    let pages = Pages(fs::read(&path).unwrap());
    let file = fs::File::options().write(true).open(&path).unwrap();
    let all = |view: View| {
        let mut scan = FullScan::new(view);
        while scan.step(4096)? > 0 {}
        Ok::<_, Fault>(())
    };
    let there = || (0..2000).filter(|n| lab.get(&format!("rot-{n:06}")).is_some()).count();
    let prefix = b"rot-00";
    let damages: [(u16, Damage); 3] = [
        (Pages::LEAF, Pages::without_last_key),
        (Pages::BRANCH, Pages::with_late_key),
        (Pages::BRANCH, Pages::with_repeated_child),
    ];
    for (number, (kind, damage)) in damages.into_iter().enumerate() {
        let mut times = 0;
        for page in pages.with(kind, prefix) {
            if times == 3 && !is_thorough() {
                break;
            }
            let (at, other) = damage(&pages, page);
            file.write_all_at(&other, at as u64).unwrap();
            // The damaged page may be a free page with old content. Check the scan only if the damage hides a key.
            if there() < 2000 {
                let fault = all(lab.view()).unwrap_err();
                assert!(fault.is_of_tables(), "{fault:?}");
                let mut reader = SnapshotReader::new(lab.view());
                let sent = std::iter::from_fn(|| reader.next_chunk(4096).transpose());
                // Reading a snapshot must fail too, except with damage 1 (`with_late_key`): the snapshot reader scans
                // the rows in order, which does not use the separator keys.
                let is_whole = sent.collect::<Result<Vec<_>, _>>().is_ok();
                assert_eq!(is_whole, number == 1, "damage {number}");
                times += 1;
            }
            file.write_all_at(&pages.0[at..at + other.len()], at as u64).unwrap();
            all(lab.view()).unwrap();
        }
        assert!(times > 0, "nothing was hidden by damage {number}");
    }
}
