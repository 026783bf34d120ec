//! Fuzzes the decoding of single rows, for each table of the state machine.

use super::super::dedup::ClientRow;
use super::super::head::Head;
use super::super::records::{
    DeferredSince, Format, Image, KeyChange, LargeValue, LeaseRow, MembershipRow, MetaRow, Table,
    TableRow, Tombstone, content, encode_content,
};
use super::super::tables::{self, check_row};

/// Decodes the input as one key and row of a table. Checks that a valid key or row encodes back to the same bytes.
pub(crate) fn tables(input: &[u8]) {
    let Some((&[table, how, high, low], rest)) = input.split_first_chunk() else { return };
    let Some(table) = Table::ALL.into_iter().find(|it| *it as u8 == table) else { return };
    let length = usize::from(u16::from_be_bytes([high, low])).min(rest.len());
    let (key, row) = rest.split_at(length);
    read_key(key);
    let row = if how == 1 { encode_content(table, key, row) } else { row.to_vec() };
    if table == Table::Events
        && let Ok(content) = content(table, key, &row)
    {
        peek(key, content);
    }
    if check_row(table, key, &row).is_ok() {
        round_trips(table, key, &row);
    }
}

fn read_key(key: &[u8]) {
    if let Some((user_key, at)) = tables::parse_history_key(key) {
        assert_eq!(tables::history_key(&user_key, at), key);
    }
    if let Some(at) = tables::parse_position_key(key) {
        assert_eq!(tables::position_key(at), key);
    }
    if let Some((lifetime, user_key)) = tables::parse_attachment_key(key) {
        assert_eq!(tables::attachment_key(lifetime, user_key).as_deref(), Some(key));
    }
    if let Some(lease) = tables::parse_lease_key(key) {
        assert_eq!(tables::lease_key(lease), key);
    }
}

/// Checks that `KeyChange::peek` and the complete decoder agree on the key, and on whether the change is a put.
fn peek(key: &[u8], content: &[u8]) {
    let peeked = KeyChange::peek(content);
    if let Ok(change) = KeyChange::decode_content(key, content) {
        assert_eq!(peeked, Some((&*change.key, change.new.is_some())));
    }
}

/// Checks that a valid row is encoded to the same bytes again.
fn round_trips(table: Table, key: &[u8], row: &[u8]) {
    let written = match table {
        Table::Latest => reencoded::<Image>(key, row),
        Table::Tombstones => reencoded::<Tombstone>(key, row),
        Table::Values => reencoded::<LargeValue>(key, row),
        Table::Events => reencoded::<KeyChange>(key, row),
        Table::Leases => reencoded::<LeaseRow>(key, row),
        Table::Meta if key == Head::KEY => reencoded::<Head>(key, row),
        Table::Meta if key == MembershipRow::KEY => reencoded::<MembershipRow>(key, row),
        Table::Meta if key == DeferredSince::KEY => reencoded::<DeferredSince>(key, row),
        Table::Meta => reencoded::<Format>(key, row),
        Table::Dedup => reencoded::<ClientRow>(key, row),
        Table::History | Table::Attachments => Vec::new(),
    };
    // The version byte only shuts older readers out. The content says which fields the row has.
    assert_eq!(
        content(table, key, &written).unwrap_or(&written),
        content(table, key, row).unwrap_or(row)
    );
}

fn reencoded<R: TableRow>(key: &[u8], row: &[u8]) -> Vec<u8> {
    R::decode(key, row).expect("it was checked").encode(key)
}

#[cfg(test)]
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let stream = super::snapshot::stream_of_everything();
    let rows = super::snapshot::rows(&stream);
    let mut all = Vec::new();
    for (number, (table, key, row)) in rows.iter().enumerate() {
        // Skip long rows, to keep the corpus small.
        if row.len() > 1000 {
            continue;
        }
        let head = |how: u8| {
            let length = (key.len() as u16).to_be_bytes();
            [&[*table, how][..], &length, key].concat()
        };
        let name = Table::ALL[usize::from(*table) - 1].name();
        all.push((format!("{name}-{number}"), [&head(0)[..], row].concat()));
        if let Ok(content) = content(Table::ALL[usize::from(*table) - 1], key, row) {
            let unsealed = [&head(1)[..], content].concat();
            all.push((format!("{name}-{number}-unsealed"), unsealed));
        }
    }
    all.push((
        "ev-of-a-wild-key".to_owned(),
        b"\x04\x01\0\x0c\0\0\0\0\0\0\0\x02\0\0\0\0\x01\xff\xff\xff\xff".to_vec(),
    ));
    all
}
