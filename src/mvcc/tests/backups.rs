//! Backup tests: a damaged backup is refused, and a restored state has the keys of the backup and no history.

use super::kit::{Lab, MAP_BYTES, body, cursor, page, rows, show, show_changes, single};
use super::snapshots;
use crate::api::level::Level;
use crate::api::{Command, Position};
use crate::error::{Error, ErrorKind, Fault, Reason};
use crate::lmdb::Sync;
use crate::mvcc::backup::{BackupOrigin, BackupReader, BackupVerifier};
use crate::mvcc::fuzz::{rows_of, stream_of_rows};
use crate::mvcc::head::Head;
use crate::mvcc::records::{Format, KeyChange, LargeValue, MetaRow, Table, TableRow};
use crate::mvcc::restore::Restorer;
use crate::mvcc::{CommittedEntry, EntryBody, LogPosition, Store, View, tables};
use crate::types::{BackupInfo, LeaseId, Op, Revision};
use bytes::Bytes;
use proptest::prelude::*;
use std::path::Path;
use std::sync::OnceLock;
use tempfile::TempDir;

const GAP: u64 = 1000;

fn origin() -> BackupOrigin {
    BackupOrigin::new(0x11, "jobs".into())
}

/// A state with keys, leases, members, current and replaced large values, and a partly compacted history.
fn lab() -> Lab {
    let mut lab = Lab::new();
    let lease = lab.grant();
    lab.grant();
    let large = |fill: u8| Bytes::from(vec![fill; 300]);
    lab.run(Op::put("a", large(1))).unwrap();
    lab.run(Op::put("a", large(2)).lease(lease)).unwrap();
    lab.run(Op::put("b", large(3)).lease(lease)).unwrap();
    lab.put("b", "4");
    lab.put("gone", "5");
    lab.run(Op::delete("gone")).unwrap();
    lab.run(Op::put([b'z', 0], large(6))).unwrap();
    lab.put("last", "7");
    let members = lab.entry(EntryBody::Membership(Bytes::from_static(b"one, two and three")));
    lab.store().apply(&[members]).unwrap();
    lab.apply(Command::Compact(Revision::from(4))).unwrap();
    lab
}

pub(super) fn backup(view: View) -> (Vec<u8>, BackupInfo) {
    let mut reader = BackupReader::new(view, &origin()).unwrap();
    let mut bytes = Vec::new();
    while let Some(chunk) = reader.next_chunk(100).unwrap() {
        bytes.extend_from_slice(&chunk);
    }
    (bytes, reader.finish().unwrap())
}

/// A backup of [`lab`] with its history, as releases up to 0.2.0 wrote it. It is created only once.
fn whole() -> &'static [u8] {
    static WHOLE: OnceLock<Vec<u8>> = OnceLock::new();
    WHOLE.get_or_init(|| {
        let rows = snapshots::stream(lab().view(), 1 << 20).concat();
        [&origin().header().unwrap()[..], &rows].concat()
    })
}

fn inspect(bytes: &[u8], cut: usize) -> Result<BackupInfo, Fault> {
    let mut verifier = BackupVerifier::new();
    bytes.chunks(cut).try_for_each(|chunk| verifier.inspect(chunk))?;
    verifier.info()
}

fn restore_in(dir: &Path, bytes: &[u8], cut: usize, gap: u64) -> Result<Store, Fault> {
    let mut restorer = Restorer::new_with(dir, MAP_BYTES, gap, Sync::Never)?;
    bytes.chunks(cut).try_for_each(|chunk| restorer.push(chunk))?;
    restorer.finish().map(|(store, _)| store)
}

pub(super) fn restore(bytes: &[u8], gap: u64) -> Result<(TempDir, Store), Fault> {
    let dir = tempfile::tempdir().unwrap();
    let store = restore_in(dir.path(), bytes, bytes.len(), gap)?;
    Ok((dir, store))
}

/// The byte offset and the message of the error for a damaged backup.
fn refusal_of(refused: Result<BackupInfo, Fault>) -> (u64, String) {
    let error = Error::from(refused.expect_err("it was touched"));
    assert_eq!(error.kind(), ErrorKind::Storage, "{error}");
    match error.reason() {
        Reason::BackupDamaged { offset, detail } => {
            assert!(detail.contains(&format!("at byte {offset}")), "{detail}");
            (*offset, detail.clone())
        }
        other => panic!("{other:?}"),
    }
}

fn all_keys(view: &View) -> Vec<String> {
    page(view, Op::range(..)).unwrap().entries.iter().map(show).collect()
}

#[test]
fn a_backup_lacks_old_values_and_restores_to_the_same_state_as_one_with_history() {
    let lab = lab();
    let (bytes, info) = backup(lab.view());
    let has = |bytes: &[u8], part: &[u8]| bytes.windows(part.len()).any(|window| window == part);
    for old in [&[3; 300][..], b"gone"] {
        assert!(has(whole(), old) && !has(&bytes, old));
    }
    assert_eq!((info.revision, info.compact_revision), (lab.view().revision(), info.revision));
    let hash = |bytes| restore(bytes, GAP).unwrap().1.view().unwrap().hash();
    assert_eq!(hash(&bytes), hash(whole()));
}

#[test]
fn a_backup_with_history_consists_of_a_header_and_the_snapshot() {
    let (lab, bytes) = (lab(), whole());
    let mut golden = b"QBKP\x01".to_vec();
    golden.extend([0; 15]);
    golden.extend(b"\x11\x00\x00\x00\x04jobs");
    golden.extend(crc32c::crc32c(&golden).to_be_bytes());
    golden.extend(snapshots::stream(lab.view(), 1 << 20).concat());
    assert_eq!(bytes.escape_ascii().to_string(), golden.escape_ascii().to_string());
    let view = lab.view();
    let expected = BackupInfo {
        group_name: "jobs".into(),
        group: 0x11,
        revision: view.revision(),
        compact_revision: Revision::from(4),
        keys: 4,
        leases: 2,
        bytes: bytes.len() as u64,
        state_hash: view.hash(),
    };
    for cut in [1, 7, 1000, bytes.len()] {
        assert_eq!(inspect(bytes, cut).unwrap(), expected);
    }
}

#[test]
fn a_backup_with_a_flipped_bit_is_refused_with_the_offset_of_the_damage() {
    let header = whole().windows(4).position(|it| it == b"QSNP").unwrap();
    for at in 0..whole().len() {
        for bit in [0, 3, 7] {
            let mut bytes = whole().to_vec();
            bytes[at] ^= 1 << bit;
            if at == 4 || at == header + 4 {
                let error = Error::from(inspect(&bytes, 999).unwrap_err());
                assert!(matches!(error.reason(), Reason::UnreadableFormat { .. }), "{error}");
                continue;
            }
            let (offset, detail) = refusal_of(inspect(&bytes, 999));
            assert!(offset <= bytes.len() as u64, "{at}: {detail}");
            // The reported offset must not be after the flipped byte, except for two kinds of damage that are found
            // late. Damage in a row without a checksum is found at the end of the stream. A wrong length is found in
            // the next row or at the end of the stream.
            let is_late = [
                "the checksum",
                "too early",
                "within its header",
                "match each other",
                "unknown table",
            ];
            let is_late = is_late.iter().any(|late| detail.contains(late));
            assert!(is_late || offset <= at as u64, "{at}: {detail}");
        }
    }
}

#[test]
fn a_truncated_or_extended_backup_is_refused_with_the_offset_of_the_damage() {
    for length in 0..whole().len() {
        let (offset, _) = refusal_of(inspect(&whole()[..length], 999));
        assert_eq!(offset, length as u64);
    }
    let longer = [whole(), b"\0"].concat();
    assert_eq!(refusal_of(inspect(&longer, 999)).0, whole().len() as u64);
    assert!(restore(&longer, GAP).is_err());
    assert!(restore(&whole()[..whole().len() - 1], GAP).is_err());
}

#[test]
fn the_error_for_a_damaged_backup_names_the_table_and_the_row() {
    let at = whole().windows(4).position(|it| it == b"last").unwrap();
    let mut bytes = whole().to_vec();
    bytes[at + 8] ^= 1;
    let (offset, detail) = refusal_of(inspect(&bytes, 999));
    assert_eq!(offset, at as u64 - 3);
    let text =
        format!("a row of the snapshot is damaged: at byte {offset}, in table latest, row last");
    assert_eq!(detail, text);
}

#[test]
fn a_backup_of_another_version_is_refused_as_unreadable_and_not_as_damaged() {
    for bytes in [&b"QBKP\x05"[..], b"QBKP\x00anything"] {
        let error = Error::from(inspect(bytes, 999).unwrap_err());
        assert!(matches!(error.reason(), Reason::UnreadableFormat { .. }), "{error}");
    }
    // Two more cases, both with correct checksums: a row of a newer version, and a format row with a newer schema.
    let header = whole().windows(4).position(|it| it == b"QSNP").unwrap();
    let (head, stream) = whole().split_at(header);
    for name in [&b"last"[..], b"format"] {
        let mut all = rows_of(stream);
        let (table, key, row) = all.iter_mut().find(|row| row.1 == name).unwrap();
        let newer: Vec<u8> = if name == b"last" {
            [&[2], &row[1..row.len() - 4]].concat()
        } else {
            vec![1, 0, 99, 0, 1]
        };
        let sum = crc32c::crc32c(&[&[*table], &key[..], &newer].concat());
        *row = [&newer[..], &sum.to_be_bytes()].concat();
        let error = Error::from(inspect(&[head, &stream_of_rows(&all)].concat(), 999).unwrap_err());
        assert!(matches!(error.reason(), Reason::UnreadableFormat { .. }), "{error}");
    }
    for bytes in [&b"QSNP\x04"[..], b"Q\0", b"", b"QBKP", &[0; 1000]] {
        refusal_of(inspect(bytes, 999));
    }
}

#[test]
fn a_wrong_length_reserves_no_memory() {
    let mut bytes = whole()[..21].to_vec();
    bytes.extend(u32::MAX.to_be_bytes());
    assert_eq!(refusal_of(inspect(&bytes, 999)).0, 21);
    let header = whole().windows(4).position(|it| it == b"QSNP").unwrap();
    let row = [&whole()[..header + 5], b"\x01\x00\x01k\xff\xff\xff\xff"].concat();
    assert_eq!(refusal_of(inspect(&row, 999)).0, header as u64 + 5);
    let name = BackupOrigin::new(1, "x".repeat((1 << 20) + 1));
    let refused = BackupReader::new(lab().view(), &name).unwrap_err();
    assert!(matches!(refused.reason(), Reason::BadOption { .. }), "{refused}");
}

/// The test leaves out one row at a time. All checksums stay correct, so the verifier can notice the loss only by
/// comparing the rows with each other.
#[test]
fn a_backup_with_a_missing_row_is_refused_despite_correct_checksums() {
    let header = whole().windows(4).position(|it| it == b"QSNP").unwrap();
    let (head, stream) = whole().split_at(header);
    let all = rows_of(stream);
    assert_eq!([head, &stream_of_rows(&all)].concat(), whole());
    for left_out in 0..all.len() {
        let (number, ..) = all[left_out];
        // Skip these two tables: they only index the history, and the verifier does not compare them with other rows.
        if number == Table::Tombstones as u8 || number == Table::History as u8 {
            continue;
        }
        let mut rest = all.clone();
        rest.remove(left_out);
        let bytes = [head, &stream_of_rows(&rest)].concat();
        let is_members = all[left_out].1 == b"membership";
        assert!(inspect(&bytes, 999).is_err(), "{number} {is_members}");
        assert!(restore(&bytes, GAP).is_err());
    }
}

/// A function that edits a row of a backup in place. Its arguments are the table number, the key and the row's bytes.
type Edit<'a> = dyn FnMut(u8, &mut Vec<u8>, &mut Vec<u8>) + 'a;

/// A restore must refuse rows that no sequence of writes can create, even if their checksums are correct.
#[test]
fn a_restore_refuses_impossible_rows_even_if_their_checksums_are_correct() {
    let header = whole().windows(4).position(|it| it == b"QSNP").unwrap();
    let (head, stream) = whole().split_at(header);
    let edited = |edit: &mut Edit<'_>| {
        let mut all = rows_of(stream);
        all.iter_mut().for_each(|(table, key, row)| edit(*table, key, row));
        let repaired = crate::mvcc::fuzz::repaired(&stream_of_rows(&all));
        [head, &repaired].concat()
    };
    let whole = edited(&mut |_, _, _| {});
    restore(&whole, GAP).unwrap();
    // Edit the last key of the table, so that the rows stay sorted.
    let too_long = edited(&mut |table, key, _| {
        if table == Table::Latest as u8 && key.starts_with(b"z") {
            *key = vec![b'z'; 1025];
        }
    });
    let of_the_future = edited(&mut |table, key, row| {
        if table == Table::Latest as u8 && key == b"last" {
            // Set the second-highest byte of `create_revision`, which puts it far above the backup's revision.
            row[2] = 1;
        }
    });
    let empty_key = edited(&mut |table, _, row| {
        if table == Table::Values as u8 {
            *row = LargeValue { key: Bytes::new(), value: vec![1; 300].into() }.encode(b"");
        }
    });
    let no_lease = edited(&mut |table, key, _| {
        if table == Table::Leases as u8 && key.ends_with(&[1]) {
            key[0] = 0;
            key[7] = 0;
        }
    });
    for (what, bytes) in [
        ("a key that is too long", too_long),
        ("a revision of the future", of_the_future),
        ("a value of no key", empty_key),
        ("a lease that is not there", no_lease),
    ] {
        let refused = restore(&bytes, GAP).map(drop).unwrap_err();
        let is_told = matches!(refused.reason(), Reason::BackupDamaged { .. });
        assert!(is_told, "{what}: {refused}");
    }
}

#[test]
fn a_restored_state_has_current_keys_and_no_history() {
    let lab = lab();
    let old = lab.view();
    let (bytes, _) = backup(lab.view());
    let (_dir, store) = restore(&bytes, GAP).unwrap();
    let view = store.view().unwrap();
    view.verify().unwrap();
    let revision = old.revision().get() + GAP;
    assert_eq!(view.revision().get(), revision);
    assert_eq!((view.compact_revision(), view.applied()), (view.revision(), None));
    assert_eq!(view.membership(), None);
    assert_eq!(all_keys(&view), all_keys(&old), "with their revisions, versions and leases");
    assert_eq!(view.leases().unwrap(), old.leases().unwrap());
    let lease = LeaseId::from(1);
    assert_eq!(view.lease(lease).unwrap(), old.lease(lease).unwrap());

    // Expect exactly the rows kept from the backup, the marker row that begins the history, and the rows of `meta`.
    let values: Vec<_> =
        [3u64, 8].map(|at| tables::position_key(Position::start_of(at.into()))).into();
    let kept = |(table, key, _): &(Table, Vec<u8>, Vec<u8>)| match table {
        Table::Latest | Table::Leases | Table::Attachments => true,
        Table::Values => values.iter().any(|value| value[..] == key[..]),
        _ => false,
    };
    let mut expected: Vec<_> = rows(lab.store()).into_iter().filter(kept).collect();
    assert_eq!(expected.len(), 4 + 2 + 2 + 1);
    let at = tables::position_key(Position::start_of(revision.into())).to_vec();
    let head = Head {
        applied: None,
        revision: revision.into(),
        compact_revision: revision.into(),
        keys: 4,
        lease_chosen: 2 + GAP,
        client_chosen: GAP,
        rows_hash: view.head().rows_hash,
        ..Head::empty()
    };
    let encoded = KeyChange::restore().encode(&at);
    expected.push((Table::Events, at, encoded));
    let format = Format::of(Level::FIRST).encode(Format::KEY);
    expected.push((Table::Meta, Format::KEY.to_vec(), format));
    expected.push((Table::Meta, Head::KEY.to_vec(), head.encode(Head::KEY)));
    expected.sort();
    assert_eq!(rows(&store), expected);
}

/// The old group may have renewed the lease after the backup, so its logged deadline must not hold in the new group.
#[test]
fn a_restore_sets_the_clock_of_the_leases_back_to_zero() {
    let (mut lab, time) = (lab(), std::time::Duration::from_secs(3600));
    lab.apply(Command::RaiseLevel { level: Level::LEASE_TICKS }).unwrap();
    let deadlines = vec![(lab.grant(), Some(time))];
    let tick =
        crate::api::LeaseTick { deciding_term: super::kit::TERM, time, grants: 1, deadlines };
    lab.apply(Command::LeaseTick(tick)).unwrap();
    let (_dir, store) = restore(&backup(lab.view()).0, GAP).unwrap();
    let view = store.view().unwrap();
    view.verify().unwrap();
    assert_eq!(view.lease_time(), crate::mvcc::LeaseTime { grants: 1, ..Default::default() });
    assert_eq!(view.stored_leases().unwrap(), lab.view().stored_leases().unwrap());
}

#[test]
fn restoring_a_backup_twice_with_the_same_revision_gap_gives_the_same_hash() {
    let hash = |cut: usize, gap: u64| {
        let dir = tempfile::tempdir().unwrap();
        restore_in(dir.path(), whole(), cut, gap).unwrap().view().unwrap().hash()
    };
    assert_eq!(hash(100, GAP), hash(whole().len(), GAP));
    assert_ne!(hash(1000, GAP), hash(1000, GAP + 1));
}

#[test]
fn a_restore_refuses_a_revision_gap_of_zero_or_too_close_to_the_maximum() {
    for gap in [0, 1 << 61, u64::MAX] {
        let refused = restore(whole(), gap).unwrap_err();
        assert!(matches!(refused.reason(), Reason::BadOption { .. }), "{refused}");
    }
    restore(whole(), 1).unwrap();
    restore(whole(), (1 << 61) - 100).unwrap();
}

fn apply(store: &Store, index: u64, command: Command) {
    let position = LogPosition { term: 1, node: 1, index };
    let batch = store.apply(&[CommittedEntry { position, body: body(command) }]).unwrap();
    batch.outcomes[0].as_ref().unwrap().as_ref().unwrap();
}

/// A watch from a revision before the restore gets an error. A watch from the first revision of the restored state gets
/// the later changes with their previous values.
#[test]
fn the_history_of_a_restored_state_begins_with_its_next_write() {
    let (_dir, store) = restore(whole(), GAP).unwrap();
    let base = store.view().unwrap().revision();
    let events = |range: Option<&str>, from: Revision| {
        let view = store.view().unwrap();
        let range = range.map_or(crate::types::KeyRange::all(), crate::types::KeyRange::key);
        let events = view.events(&cursor(range, from.get()), view.revision(), usize::MAX);
        events.unwrap().map(|events| show_changes(&events.changes))
    };
    let before = Revision::from(base.get() - 1);
    assert_eq!(events(None, before), Err(Reason::Compacted { at: base }));
    assert_eq!(events(Some("a"), Revision::from(5)), Err(Reason::Compacted { at: base }));
    assert_eq!(events(None, base), Ok(vec![]), "the mark is no event");
    assert_eq!(events(Some("a"), base), Ok(vec![]));

    apply(&store, 0, single(Op::put("b", "8")));
    apply(&store, 1, single(Op::delete("a")));
    apply(&store, 2, single(Op::put("gone", "9")));
    store.view().unwrap().verify().unwrap();
    let (one, three) = (base.next(), base.next().next().next());
    let seen = events(None, base).unwrap();
    assert_eq!(seen.len(), 3);
    assert_eq!(seen[0], format!("{one}: put b{{4,{one},3}}=8 was b{{4,5,2}}=4"));
    assert!(seen[1].contains("delete a was a{2,3,2}@1="), "{}", seen[1]);
    assert_eq!(seen[2], format!("{three}: put gone{{{three},{three},1}}=9"));
    assert_eq!(events(Some("b"), base).unwrap(), seen[..1]);
    assert_eq!(events(None, one).unwrap(), seen);
    let then = |at: Revision| {
        let found = page(&store.view().unwrap(), Op::range(..).at(at));
        found.map(|page| page.entries.iter().map(show).collect::<Vec<_>>())
    };
    assert_eq!(then(before), Err(Reason::Compacted { at: base }));
    assert_eq!(then(base), Ok(all_keys(&lab().view())));

    // A snapshot of a restored state includes the marker row that begins its history. Compaction deletes this row.
    let (_dir, loaded) = snapshots::copy(store.view().unwrap(), 500);
    assert_eq!(rows(&loaded), rows(&store));
    for store in [&store, &loaded] {
        apply(store, 3, Command::Compact(one.next()));
        while !store.compact_step(1).unwrap() {
            store.view().unwrap().verify().unwrap();
        }
        let events = rows(store).into_iter().filter(|row| row.0 == Table::Events);
        assert_eq!(events.count(), 2);
        store.view().unwrap().verify().unwrap();
    }
    snapshots::copy(store.view().unwrap(), 500).1.view().unwrap().verify().unwrap();
}

#[test]
fn backups_of_an_empty_state_and_of_a_restored_state_can_be_restored() {
    let (bytes, info) = backup(Lab::new().view());
    assert_eq!((info.revision, info.keys), (Revision::FIRST, 0));
    let (_dir, store) = restore(&bytes, GAP).unwrap();
    assert_eq!(store.view().unwrap().revision().get(), 1 + GAP);
    let (again, info) = backup(store.view().unwrap());
    assert_eq!(info.compact_revision.get(), 1 + GAP);
    let (_dir, store) = restore(&again, GAP).unwrap();
    let view = store.view().unwrap();
    view.verify().unwrap();
    assert_eq!(view.revision().get(), 1 + 2 * GAP);

    let (_dir, store) = restore(whole(), GAP).unwrap();
    let (again, _) = backup(store.view().unwrap());
    let (_dir, twice) = restore(&again, GAP).unwrap();
    assert_eq!(all_keys(&twice.view().unwrap()), all_keys(&lab().view()));
}

/// A restore begins the history with a marker row at the compact revision. The test writes a marker in two invalid
/// places: at revision 2, which is the first row but above the compact revision, and at revision 3, which is not the
/// first row.
#[test]
fn a_state_and_a_backup_are_refused_if_a_restore_marker_is_misplaced_in_the_history() {
    for revision in [2u64, 3] {
        let mut lab = Lab::new();
        lab.put("a", "1");
        lab.put("b", "2");
        let at = tables::position_key(Position::start_of(revision.into()));
        let mut txn = lab.store().env.write_txn().unwrap();
        lab.store().tables.put(&mut txn, &at, &KeyChange::restore()).unwrap();
        txn.commit().unwrap();
        assert!(lab.view().verify().is_err(), "{revision}");
        let rows = snapshots::stream(lab.view(), 1 << 20).concat();
        refusal_of(inspect(&[&origin().header().unwrap()[..], &rows].concat(), 100));
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200, failure_persistence: None, ..ProptestConfig::default()
    })]

    /// Runs the fuzz target `backup` on a backup with random bytes changed and its checksums corrected.
    #[test]
    fn restoring_a_randomly_edited_backup_with_correct_checksums_never_panics(
        edits in proptest::collection::vec((0..whole().len(), any::<u8>()), 1..4),
        how in any::<u8>(),
    ) {
        let mut input = [&[how | 1], whole()].concat();
        edits.into_iter().for_each(|(at, byte)| input[at + 1] = byte);
        let dir = tempfile::tempdir().unwrap();
        crate::mvcc::fuzz::backup(dir.path(), &input);
    }
}

fn with_tail_after(confirmed: u64) -> Vec<u8> {
    let origin = BackupOrigin { confirmed: Some(confirmed.into()), ..origin() };
    let rows = whole().windows(4).position(|it| it == b"QSNP").unwrap();
    [&origin.header().unwrap()[..], &whole()[rows..]].concat()
}

#[test]
fn a_backup_with_a_tail_keeps_its_byte_encoding() {
    let bytes = with_tail_after(3);
    let header =
        [&b"QBKP\x02"[..], &0x11u128.to_be_bytes(), b"\0\0\0\x04jobs", &3u64.to_be_bytes()];
    assert!(bytes.starts_with(&header.concat()));
    assert_eq!(inspect(&bytes, 1).unwrap().state_hash, inspect(whole(), 1).unwrap().state_hash);
}

#[test]
fn a_backup_that_replaces_its_group_differs_only_in_its_version() {
    let rows = whole().windows(4).position(|bytes| bytes == b"QSNP").unwrap();
    for (confirmed, version) in [(None, 3), (Some(3.into()), 4)] {
        let plain = BackupOrigin { confirmed, ..origin() };
        let header = BackupOrigin { is_replaced: true, ..plain.clone() }.header().unwrap();
        let fields = 5..header.len() - 4;
        assert_eq!(header[4], version);
        assert_eq!(header[fields.clone()], plain.header().unwrap()[fields]);
        let mut verifier = BackupVerifier::new();
        verifier.inspect(&[&header[..], &whole()[rows..]].concat()).unwrap();
        assert_eq!(verifier.replaced_group(), Some(plain.group));
        assert_eq!(verifier.finish().unwrap().confirmed, confirmed);
    }
}

#[test]
fn unconfirmed_revisions_follow_the_first_revision_and_confirmed_ones_stay() {
    use crate::mvcc::{RestoreDirectory, RestoredState};
    let revisions_of_a = |store: Store| {
        let view = store.view().unwrap();
        view.verify().unwrap();
        let image = view.reader().image(b"a").unwrap().unwrap();
        backup(view);
        assert!(store.close(std::time::Duration::from_secs(10)));
        [image.create_revision.get(), image.modified.revision.get()]
    };
    // With a gap of 6, the large value of `a` moves to the position of another one.
    for gap in [1, 6, GAP] {
        let data = tempfile::tempdir().unwrap();
        let restoring = RestoreDirectory::begin(data.path()).unwrap();
        let dir = restoring.state();
        let store = restore_in(&dir, &with_tail_after(2), 999, gap).unwrap();
        assert_eq!(revisions_of_a(store), [2, 2 + gap]);
        if gap != GAP {
            continue;
        }
        RestoredState::note_backup(&dir, 9.into()).unwrap();
        restoring.publish().unwrap();
        let state = RestoredState::in_directory(data.path(), MAP_BYTES).unwrap();
        let earlier = state.earlier_revisions().unwrap().unwrap();
        assert_eq!([9, 500, 5000].map(|clock| earlier.first_revision(clock)), [1009, 500, 5000]);
        for first in [500, 495, 5000] {
            let expected = state.outline().unwrap().hash_at(first);
            assert_eq!(state.begin_at(first).unwrap(), expected);
            assert_eq!(revisions_of_a(Store::open(&dir, MAP_BYTES).unwrap()), [2, first - 7]);
        }
    }
}
