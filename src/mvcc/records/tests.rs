//! The encoded bytes of each row type. Existing groups have them on disk, so they must not change.

use super::*;
use crate::api::HISTORY_TICKS;
use crate::mvcc::dedup::ClientRow;
use crate::mvcc::head::{Head, TickRevisions};
use crate::mvcc::tables::check_row;

const POSITION: Position = Position { revision: Revision::FIRST, sub: 2 };
const LOG: LogPosition = LogPosition { term: 3, node: 1, index: 258 };

fn image(value: &'static [u8]) -> Image {
    Image {
        create_revision: Revision::from(1),
        modified: POSITION,
        version: 4,
        lifetime: Lifetime::Lease(7.into()),
        sequence: 5,
        value: StoredValue::of(&Bytes::from_static(value)),
    }
}

const IMAGE: &[u8] = &[
    0, 0, 0, 0, 0, 0, 0, 1, // create_revision
    0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2, // modified
    0, 0, 0, 0, 0, 0, 0, 4, // version
    0, 0, 0, 0, 0, 0, 0, 7, // lease
    5, // sequence
    0, 0, 0, 2, b'v', b'w', // value
];

/// Checks that `record` is encoded as a version byte, `content` and a checksum, and that decoding returns `record`.
fn golden<R: TableRow + PartialEq + std::fmt::Debug>(record: &R, content: &[u8]) {
    let mut row = vec![1];
    row.extend(content);
    let covered = [&[R::TABLE as u8], &b"key"[..], &row].concat();
    row.extend(crc32c::crc32c(&covered).to_be_bytes());
    assert_eq!(record.encode(b"key").escape_ascii().to_string(), row.escape_ascii().to_string());
    assert_eq!(&R::decode(b"key", &row).unwrap(), record);
    assert!(R::decode(b"kez", &row).is_err(), "another key");
    let longer = { [&row[..row.len() - 4], &[0], &row[row.len() - 4..]].concat() };
    assert!(R::decode(b"key", &longer).is_err() && R::decode(b"key", &[]).is_err());
}

#[test]
fn the_checksum_is_crc32c() {
    assert_eq!(crc32c::crc32c(b"123456789"), 0xe306_9283);
    assert_eq!(Table::ALL.map(|table| table as u8), [1, 2, 3, 4, 5, 6, 7, 8, 9]);
    let encoded = Format::of(Level::FIRST).encode(Format::KEY);
    assert_eq!(encoded, [1, 0, 4, 0, 1, 35, 210, 71, 225]);
}

#[test]
fn the_encoding_of_the_stored_state_of_a_key_does_not_change() {
    golden(&image(b"vw"), IMAGE);
    let plain = Image {
        lifetime: Lifetime::Permanent,
        value: StoredValue::Inline(Bytes::new()),
        ..image(b"")
    };
    let golden_plain = [&IMAGE[..28], &[0; 8], &[5], &[0; 4]].concat();
    golden(&plain, &golden_plain);
    let lifetime = Lifetime::Until(Moment::from_millis(7).unwrap());
    golden(&Image { lifetime, ..image(b"vw") }, &[&IMAGE[..36], &[0x85], &IMAGE[37..]].concat());
}

#[test]
fn a_value_longer_than_64_bytes_is_stored_in_a_separate_row() {
    let long = Image { value: StoredValue::of(&Bytes::from(vec![9; 65])), ..image(b"") };
    let digest = hash::digest(&[9; 65]).to_be_bytes();
    golden(&long, &[&IMAGE[..37], &[0, 0, 0, 65], &digest].concat());
    let longest_inline = StoredValue::of(&Bytes::from(vec![9; 64]));
    assert!(matches!(longest_inline, StoredValue::Inline(_)));
    let row = LargeValue { key: "k".into(), value: "long".into() };
    golden(&row, &[0, 0, 0, 1, b'k', 0, 0, 0, 4, b'l', b'o', b'n', b'g']);
}

#[test]
fn the_encoding_of_history_rows_and_tombstones_does_not_change() {
    let key = Bytes::from_static(b"k");
    let head = |number: u8| vec![number, 0, 0, 0, 1, b'k'];
    let (new, prev) = (Some(image(b"vw")), Some(image(b"vw")));
    let created = KeyChange { key: key.clone(), new, prev: None, deleted_at: None, sequence: 5 };
    golden(&created, &[&head(1), IMAGE, &[0, 0]].concat());
    let position = [0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 2];
    let again = KeyChange { deleted_at: Some(POSITION), ..created.clone() };
    golden(&again, &[&head(1), IMAGE, &[0, 1], &position].concat());
    let changed = KeyChange { prev: prev.clone(), ..created };
    golden(&changed, &[&head(1), IMAGE, &[1], IMAGE].concat());
    let deleted = KeyChange { key, new: None, prev, deleted_at: None, sequence: 6 };
    let bytes = [&head(2), &[6][..], IMAGE].concat();
    golden(&deleted, &bytes);
    golden(&KeyChange::restore(), &[3, 0, 0, 0, 0]);
    assert!(KeyChange::from_bytes(Bytes::from_static(&[3, 0, 0, 0, 1, b'k'])).is_err());
    golden(&Tombstone { at: POSITION, sequence: 7 }, &[&position[..], &[7]].concat());
    assert_eq!(KeyChange::peek(&bytes), Some((&b"k"[..], false)));
    assert_eq!(KeyChange::peek(&[1, 0, 0, 0, 9, b'k']), None);
}

#[test]
fn the_encoding_of_leases_and_meta_rows_does_not_change() {
    let lease = LeaseRow { ttl: Duration::from_secs(1), ..LeaseRow::default() };
    golden(&lease, &[0, 0, 0, 0, 0, 0, 0x03, 0xe8]);
    let long = LeaseRow { grant: 2, deadline: Some(Duration::from_millis(3)), ..lease };
    let (row, number) = (long.encode(b"k"), u64::to_be_bytes);
    let fields = [&[3][..], &number(1000), &number(0), &number(2), &[1], &number(3)].concat();
    assert_eq!((&row[..row.len() - 4], LeaseRow::decode(b"k", &row).unwrap()), (&fields[..], long));
    golden(&Format { schema: 1, codec: 2 }, &[0, 1, 0, 2]);
    let log = [0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 1, 2];
    let membership = MembershipRow { position: LOG, members: "m".into() };
    golden(&membership, &[&log[..], &[0, 0, 0, 1, b'm']].concat());
    let head = Head {
        applied: Some(LOG),
        revision: Revision::from(5),
        compact_revision: Revision::from(4),
        keys: 3,
        lease_chosen: 2,
        client_chosen: 8,
        clients: 7,
        client_ticks: 6,
        history_ticks: TickRevisions([5, 5, 4, 1, 0, 0, 0, 0, 0, 0]),
        is_short_of_room: true,
        rows_hash: 1,
        level: Level::FIRST,
        lease_time: crate::mvcc::LeaseTime::default(),
    };
    assert!(head.is_possible());
    let numbers = [5u64, 4, 3, 2, 8, 7, 6, 5, 5, 4, 1, 0, 0, 0, 0, 0, 0];
    let numbers = numbers.map(u64::to_be_bytes).concat();
    golden(&head, &[&[1], &log[..], &numbers, &[1], &1u128.to_be_bytes()].concat());
    // The format level says which formats a group may use. From level 2 on, the head row has version byte 2 and ends
    // with the level.
    let risen = Head { level: Level::new(2), ..head };
    let (old, new) = (head.encode(Head::KEY), risen.encode(Head::KEY));
    assert_eq!(new[..new.len() - 4], [&[2], &old[1..old.len() - 4], &[0, 2]].concat());
    assert_eq!(Head::decode(Head::KEY, &new).unwrap(), risen);
    assert_ne!(head.state_hash(), risen.state_hash());
    let lease_time = crate::mvcc::LeaseTime { time: Duration::from_millis(1), ticks: 2, grants: 3 };
    let timed = Head { level: Level::new(3), lease_time, ..head };
    assert!(timed.to_bytes().ends_with(&[&[0, 3][..], &[1, 2, 3].map(number).concat()].concat()));
    assert_eq!(Head::decode(Head::KEY, &timed.encode(Head::KEY)).unwrap(), timed);
    assert_ne!(timed.state_hash(), Head { level: Level::new(3), ..head }.state_hash());
    for history_ticks in [[6; HISTORY_TICKS], [4, 5, 0, 0, 0, 0, 0, 0, 0, 0]] {
        assert!(!Head { history_ticks: TickRevisions(history_ticks), ..head }.is_possible());
    }
    assert!(!Head { clients: 9, ..head }.is_possible());
    assert!(!Head { level: Level::new(u16::MAX), ..head }.is_possible());
    let answers = vec![(2, Bytes::from_static(b"x")), (3, Bytes::new())];
    let row = ClientRow { lowest_outstanding: 2, active_tick: 1, answers, owner: 0 };
    assert!(row.is_possible());
    let answers =
        [0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 1, b'x', 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0];
    let numbers = [2u64, 1].map(u64::to_be_bytes).concat();
    golden(&row, &[&numbers[..], &answers].concat());
    assert!(
        !ClientRow { lowest_outstanding: 3, ..row.clone() }.is_possible(),
        "an answer below the lowest_outstanding"
    );
    let twice = [row.answers[0].clone(), row.answers[0].clone()].into();
    assert!(!ClientRow { answers: twice, ..row }.is_possible());
}

#[test]
fn rows_with_an_invalid_key_or_content_fail_the_row_check() {
    for (table, key, row) in [
        (Table::History, &b"short"[..], &[][..]),
        (Table::History, b"k\0\x01\0\0\0\0\0\0\0\x02\0\0\0\0", b"content"),
        (Table::Attachments, b"short", &[]),
        (Table::Dedup, b"anything", &[]),
        (Table::Meta, b"unknown", &[]),
    ] {
        assert!(check_row(table, key, row).is_err(), "{table:?}");
    }
    let displaced = image(b"").encode(b"k");
    assert!(check_row(Table::Latest, b"k", &displaced).is_ok());
    assert!(check_row(Table::Latest, b"l", &displaced).is_err());
    let wrong_key = LeaseRow::default().encode(b"short");
    assert!(check_row(Table::Leases, b"short", &wrong_key).is_err());
}
