//! Fuzzes snapshot streams.
//!
//! If the loader refuses a stream, it must report the stream as malformed, and never a fault of the receiving member. A
//! loaded state must pass all checks and accept further commands. It must also survive a round trip: writing a snapshot
//! of it, loading that, and writing a snapshot again gives the same bytes.

use super::super::dedup::ClientRow;
use super::super::head::Head;
use super::super::records::{
    Image, LeaseRow, MembershipRow, MetaRow, Table, TableRow, encode_content,
};
use super::super::snapshot::{LoadError, SnapshotLoader, SnapshotReader, TRAILER};
use super::super::{CommittedEntry, EntryBody, LogPosition, Store, View, tables};
use super::{MAP_BYTES, close, emptied, view};
use crate::api::Command;
use crate::lmdb::Sync;
use crate::types::{KeyRange, Op, TxnOp};
use bytes::Bytes;
use std::path::Path;

/// Loads the input as a snapshot stream. The first input byte selects whether to correct the stream's checksums first,
/// and into how many pieces to split the stream.
pub(crate) fn snapshot(dir: &Path, input: &[u8]) {
    let Some((how, stream)) = input.split_first() else { return };
    let stream = if how & 1 == 1 { repaired(stream) } else { stream.to_vec() };
    // Split the stream into only a few pieces, because loading each piece takes one LMDB transaction.
    let cut = (stream.len() / (1 + usize::from(how >> 1) % 8)).max(1);
    match load(dir, &stream, cut) {
        Ok(store) => {
            check(&store);
            let again = read(view(&store));
            close(store);
            let loaded = load(dir, &again, again.len()).expect("what was streamed is taken");
            assert!(read(view(&loaded)) == again, "a state streams the same again");
            apply_more(&loaded);
            close(loaded);
        }
        Err(LoadError::Malformed(_)) => {}
        Err(LoadError::Fault(fault)) => panic!("a stream is no fault of this member: {fault}"),
    }
}

fn load(dir: &Path, stream: &[u8], cut: usize) -> Result<Store, LoadError> {
    let dir = emptied(dir);
    let mut loader = SnapshotLoader::new_with(&dir, MAP_BYTES, Sync::Never)?;
    for piece in stream.chunks(cut.max(1)) {
        loader.push(&Bytes::copy_from_slice(piece))?;
        loader.load()?;
    }
    loader.finish()
}

fn read(view: View) -> Vec<u8> {
    let mut reader = SnapshotReader::new(view);
    let mut stream = Vec::new();
    while let Some(piece) = reader.next_chunk(1000).expect("a state that was taken is whole") {
        stream.extend_from_slice(&piece);
    }
    stream
}

pub(super) fn check(store: &Store) {
    let view = view(store);
    view.verify().expect("a state that was taken is whole");
    let everything = TxnOp::single(Op::range(KeyRange::all()).0);
    _ = view.query(&everything).expect("each row can be read").expect("it only reads");
    view.leases().expect("each lease can be read");
}

/// Applies typical commands to a loaded state, and checks that the state is still valid afterwards.
pub(super) fn apply_more(store: &Store) {
    let last = view(store).applied();
    let revision = view(store).revision();
    let put = Op::put("next", vec![1; 300]);
    let txns = [put, Op::delete(KeyRange::all())].map(|op| Command::Txn(TxnOp::single(op.0)));
    let ttl = std::time::Duration::from_secs(9);
    let commands =
        txns.into_iter().chain([Command::Grant { id: None, ttl }, Command::Compact(revision)]);
    for (command, index) in commands.zip(last.map_or(1, |last| last.index + 1)..) {
        let position = LogPosition { term: 1, node: 1, index };
        let body = EntryBody::Command(command.into());
        store.apply(&[CommittedEntry { position, body }]).expect("a state that was taken goes on");
    }
    while !store.compact_step(100).expect("history that was taken can be forgotten") {}
    view(store).verify().expect("a state that went on is whole");
}

/// Splits a snapshot stream into its rows without checking them. Each item is (table number, key, encoded row).
pub(in crate::mvcc) fn rows(stream: &[u8]) -> Vec<(u8, Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let mut rest = stream.get(5..).unwrap_or_default();
    while let Some((&[table, high, low], after)) = rest.split_first_chunk() {
        if table == TRAILER {
            break;
        }
        let length = usize::from(u16::from_be_bytes([high, low]));
        let Some((key, after)) = after.split_at_checked(length) else { break };
        let Some((length, after)) = after.split_first_chunk() else { break };
        let length = u32::from_be_bytes(*length) as usize;
        let Some((row, after)) = after.split_at_checked(length) else { break };
        rows.push((table, key.to_vec(), row.to_vec()));
        rest = after;
    }
    rows
}

/// Recomputes the checksums of a fuzzed stream, and the state hash and key count in its `Head` row, so that the stream
/// gets past these checks of the loader.
pub(in crate::mvcc) fn repaired(stream: &[u8]) -> Vec<u8> {
    let mut rows = rows(stream);
    let (mut keys, mut sum) = (0, 0u128);
    for (number, key, row) in &mut rows {
        let Some(table) = Table::ALL.into_iter().find(|table| *table as u8 == *number) else {
            continue;
        };
        if let Some((version_and_content, _)) = row.split_last_chunk::<4>() {
            let content = version_and_content.split_first().map_or(&[][..], |(_, content)| content);
            *row = encode_content(table, key, content);
        }
        let (added, counted) = worth(table, key, row).unwrap_or((0, 0));
        sum = sum.wrapping_add(added);
        keys += counted;
    }
    for (number, key, row) in &mut rows {
        if *number == Table::Meta as u8
            && key == Head::KEY
            && let Ok(head) = Head::decode(key, row)
        {
            *row = Head { keys, rows_hash: sum, ..head }.encode(key);
        }
    }
    written(&rows)
}

/// Returns the amounts that a row adds to the state's hash and to the state's key count, or `None` if it adds nothing.
fn worth(table: Table, key: &[u8], row: &[u8]) -> Option<(u128, u64)> {
    let hash = match table {
        Table::Latest => Image::decode(key, row).ok()?.hash(key),
        Table::Leases => LeaseRow::decode(key, row).ok()?.hash(tables::parse_lease_key(key)?),
        Table::Meta if key == MembershipRow::KEY => MembershipRow::decode(key, row).ok()?.hash(),
        Table::Meta
        | Table::Tombstones
        | Table::Values
        | Table::Events
        | Table::History
        | Table::Attachments => return None,
        Table::Dedup => ClientRow::decode(key, row).ok()?.hash(tables::parse_client_key(key)?),
    };
    Some((hash, u64::from(table == Table::Latest)))
}

pub(in crate::mvcc) fn written(rows: &[(u8, Vec<u8>, Vec<u8>)]) -> Vec<u8> {
    let mut stream = b"QSNP\x04".to_vec();
    for (table, key, row) in rows {
        stream.push(*table);
        stream.extend_from_slice(&(key.len() as u16).to_be_bytes());
        stream.extend_from_slice(key);
        stream.extend_from_slice(&(row.len() as u32).to_be_bytes());
        stream.extend_from_slice(row);
    }
    stream.push(TRAILER);
    stream.extend_from_slice(&(rows.len() as u64).to_be_bytes());
    let sum = crc32c::crc32c(&stream);
    stream.extend_from_slice(&sum.to_be_bytes());
    stream
}

/// A snapshot stream of a state with small and large values, a deleted key, a lease, members and compacted history.
#[cfg(test)]
pub(super) fn stream_of_everything() -> Vec<u8> {
    let mut lab = crate::mvcc::tests::kit::Lab::with_all_kinds_of_rows(300);
    lab.apply(Command::Compact(4.into())).unwrap();
    read(lab.view())
}

/// The snapshot stream of a state with one key of the given version. `edit` can change the counters in its `Head` row.
#[cfg(test)]
fn stream_of(version: u64, edit: impl FnOnce(&mut Head)) -> Vec<u8> {
    use super::super::records::{Format, KeyChange, Lifetime, StoredValue};
    use crate::api::Position;
    let mut head = Head { revision: 2.into(), ..Head::empty() };
    edit(&mut head);
    let (key, at) = (Bytes::from_static(b"next"), Position::start_of(head.revision));
    let image = Image {
        create_revision: head.revision,
        modified: at,
        version,
        lifetime: Lifetime::Permanent,
        sequence: 1,
        value: StoredValue::Inline(Bytes::new()),
    };
    let new = Some(image.clone());
    let change = KeyChange { key: key.clone(), new, prev: None, deleted_at: None, sequence: 1 };
    let position = tables::position_key(at).to_vec();
    let row = |table: Table, key: Vec<u8>, row: Vec<u8>| (table as u8, key, row);
    repaired(&written(&[
        row(Table::Latest, key.to_vec(), image.encode(&key)),
        row(Table::Events, position.clone(), change.encode(&position)),
        row(
            Table::Meta,
            Format::KEY.to_vec(),
            Format::of(crate::api::level::Level::FIRST).encode(Format::KEY),
        ),
        row(Table::Meta, Head::KEY.to_vec(), head.encode(Head::KEY)),
    ]))
}

#[cfg(test)]
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let (whole, empty) = (stream_of_everything(), read(crate::mvcc::tests::kit::Lab::new().view()));
    let seed = |how: u8, name: &str, bytes: &[u8]| (name.to_owned(), [&[how], bytes].concat());
    let end = u64::MAX;
    let revision = |head: &mut Head| {
        (head.revision, head.compact_revision) = (end.into(), end.into());
    };
    let applied = |head: &mut Head| {
        head.applied = Some(LogPosition { term: 1, node: 1, index: end });
    };
    let all = rows(&whole);
    let mut swapped = all.clone();
    swapped.swap(0, 1);
    let mut lacking = all.clone();
    lacking.remove(all.len() / 2);
    vec![
        seed(0, "whole", &whole),
        seed(1, "whole-repaired", &whole),
        seed(7, "whole-in-pieces", &whole),
        seed(0, "empty", &empty),
        seed(1, "empty-repaired", &empty),
        seed(0, "cut-off", &whole[..whole.len() - 1]),
        seed(1, "rows-out-of-order", &written(&swapped)),
        seed(1, "a-row-is-missing", &written(&lacking)),
        seed(0, "one-key", &stream_of(1, |_| {})),
        seed(0, "version-at-its-end", &stream_of(end, |_| {})),
        seed(0, "revision-at-its-end", &stream_of(1, revision)),
        seed(0, "applied-at-its-end", &stream_of(1, applied)),
        seed(0, "leases-at-their-end", &stream_of(1, |head| head.lease_chosen = end)),
        seed(0, "compacted-in-the-future", &stream_of(1, |head| head.compact_revision = 99.into())),
        seed(0, "a-newer-version", b"QSNP\x04"),
        seed(0, "a-wild-length", b"QSNP\x03\x01\x00\x01k\xff\xff\xff\xff"),
    ]
}
