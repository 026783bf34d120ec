//! The nine tables of a state, and the encoding of their keys.
//!
//! ```text
//! latest      user key             -> Image         the current state of each key
//! gone        user key             -> Tombstone     the last change of each deleted key, until it is compacted
//! val         position             -> LargeValue    values that are too long for an Image
//! ev          position             -> KeyChange     history: each change with the state that it replaced
//! kidx        esc(key) ++ position -> nothing       history by key: every 64th change of each key
//! lease       lease id             -> LeaseRow
//! lease_keys  lease id ++ user key -> nothing       the keys of each lease
//!             0 ++ deadline ++ key -> nothing       the keys that have a deadline
//! dedup       client id            -> ClientRow     kept answers to recent requests
//! meta        head, membership, format              counters, settings, members
//!             policy, tokens                        users and roles; hashes of tokens
//!             deferred                              from where `latest` may lag behind `ev`
//! ```
//!
//! Integers in keys are big-endian, so that LMDB sorts them by value. A position is a revision (`u64`) and the number
//! of the change in it (`u32`).
//!
//! User keys vary in length, so `kidx` escapes them (`esc`). Otherwise the rows of the keys `a` and `a\0` could be
//! interleaved, because the position that is appended to `a` can also begin with a zero byte. In an escaped key each
//! byte `00` becomes `00 FF`, and `00 01` marks the end. No escaped key is a prefix of another one, and escaped keys
//! sort like the original ones:
//!
//! ```text
//! a      61 00 01            a\0    61 00 FF 00 01            ab     61 62 00 01
//! ```
//!
//! Invariants
//! - `ev` and `val` grow only at their end, so that LMDB fills their pages and does not write them again.
//! - An empty state is created with the row `format`. Opening a state checks this row before any other row is read.

use super::dedup::ClientRow;
use super::head::Head;
use super::policy::PolicyRow;
use super::records::{
    COUNT_MAX, DeferredSince, Format, Image, KeyChange, LargeValue, LeaseRow, Lifetime,
    MembershipRow, MetaRow, Table, TableRow, Tombstone, content,
};
use super::tokens::TokenRow;
use crate::api::Position;
use crate::api::level::Level;
use crate::error::Fault;
use crate::lmdb;
use crate::types::{LeaseId, Moment, Revision, limits};
use bytes::Bytes;
use heed::types::Bytes as Raw;
use heed::{CommitOrAbort, PutFlags, RoTxn, RwTxn};
use std::ops::Bound;

/// The LMDB handle of one table, whose keys and rows are plain bytes.
type RawTable = heed::Database<'static, Raw, Raw>;

/// The open tables of an environment. They must not be used after the environment is closed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Tables([RawTable; Table::ALL.len()]);

/// The key and the bytes of a row, *unchecked*: the checksum of the row has not been verified.
pub(super) type RawRow<'txn> = (&'txn [u8], &'txn [u8]);

/// The rows of a range of a table, in order.
pub(super) type RawRows<'txn> = heed::RoRange<'txn, Raw, Raw>;
pub(super) type ReversedRows<'txn> = heed::RoRevRange<'txn, Raw, Raw>;

impl Tables {
    /// The number of tables.
    pub(super) const COUNT: u32 = Table::ALL.len() as u32;

    /// Opens the tables of a state. Creates an empty state if the environment has none.
    pub(super) fn open(env: &lmdb::Env) -> Result<Self, Fault> {
        let tables = Self::open_or_make(env, check_format)?;
        tables.make_empty_state(env)?;
        Ok(tables)
    }

    /// Creates the tables in a new environment, without any row.
    pub(super) fn make(env: &lmdb::Env) -> Result<Self, Fault> {
        Self::open_or_make(env, |_| {
            Err(Fault::corrupt("the new environment already contains a state"))
        })
    }

    /// Opens all tables in one transaction. If the row `format` exists, calls `check` on it before any table is
    /// created.
    fn open_or_make(
        env: &lmdb::Env,
        check: impl FnOnce(&[u8]) -> Result<(), Fault>,
    ) -> Result<Self, Fault> {
        let key_bytes_max = env.max_key_size();
        if key_bytes_max < TABLE_KEY_BYTES_MAX {
            return Err(Fault::format(format!(
                "the environment supports keys of {key_bytes_max} bytes, but {} are needed",
                TABLE_KEY_BYTES_MAX
            )));
        }
        let is_new = !lmdb::has_tables(env);
        let opened = env.create_databases_and_commit(env.write_txn()?, |opener, txn| {
            let meta = opener.open_database::<Raw, Raw>(txn, Some(Table::Meta.name()))?;
            if let Some(meta) = meta
                && let Some(row) = meta.get(txn, Format::KEY)?
            {
                check(row)?;
            }
            let mut rows = Vec::with_capacity(Table::ALL.len());
            for table in Table::ALL {
                rows.push(match opener.open_database::<Raw, Raw>(txn, Some(table.name()))? {
                    Some(there) => there,
                    None if is_new => {
                        opener.create_database::<Raw, Raw>(txn, Some(table.name()))?
                    }
                    None => {
                        return Err(
                            Fault::damaged(format!("table {} is missing", table.name())).into()
                        );
                    }
                });
            }
            let rows: [_; Table::ALL.len()] =
                rows.try_into().expect("one was opened for each table");
            Ok::<_, lmdb::Failure>(CommitOrAbort::<_, ()>::Commit(rows))
        });
        let opened = opened.map_err(|failure| failure.into_fault(env))?;
        Ok(Self(opened.unwrap_commit()))
    }

    /// Writes the rows `format` and `head` of an empty state, unless they exist. If they are missing although some
    /// table has rows, they must have been lost, and the call fails.
    fn make_empty_state(&self, env: &lmdb::Env) -> Result<(), Fault> {
        let mut txn = env.write_txn()?;
        if self.find_meta::<Format>(&txn)?.is_some() {
            self.meta::<Head>(&txn)?;
            return Ok(());
        }
        for table in Table::ALL {
            if !self.rows(table).is_empty(&txn)? {
                return Err(Table::Meta.missing(Format::KEY));
            }
        }
        self.put_meta(&mut txn, &Format::of(Level::FIRST))?;
        self.put_meta(&mut txn, &Head::empty())?;
        txn.commit().map_err(lmdb::failed(env))?;
        Ok(())
    }

    fn rows(&self, table: Table) -> &RawTable {
        &self.0[table as usize - 1]
    }

    /// The bytes of a row. Does not verify the checksum.
    pub(super) fn raw<'txn>(
        &self,
        txn: &'txn RoTxn<'_>,
        table: Table,
        key: &[u8],
    ) -> Result<Option<&'txn [u8]>, Fault> {
        Ok(self.rows(table).get(txn, key)?)
    }

    /// The rows between two keys. Does not verify their checksums.
    pub(super) fn range<'txn>(
        &self,
        txn: &'txn RoTxn<'_>,
        table: Table,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
    ) -> Result<RawRows<'txn>, Fault> {
        // LMDB cannot search for an empty key. No key is lower, so the range begins at the first row.
        let start = match start {
            Bound::Included([]) => Bound::Unbounded,
            start => start,
        };
        Ok(self.rows(table).range(txn, &(start, end))?)
    }

    /// Like [`range`](Self::range), from the last row backwards.
    pub(super) fn reverse_range<'txn>(
        &self,
        txn: &'txn RoTxn<'_>,
        table: Table,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
    ) -> Result<ReversedRows<'txn>, Fault> {
        Ok(self.rows(table).rev_range(txn, &bounds)?)
    }

    /// The first row at or after a key. Does not verify its checksum.
    pub(super) fn seek<'txn>(
        &self,
        txn: &'txn RoTxn<'_>,
        table: Table,
        key: &[u8],
    ) -> Result<Option<RawRow<'txn>>, Fault> {
        Ok(self.rows(table).get_greater_than_or_equal_to(txn, key)?)
    }

    /// The last key of a table. Does not verify the checksum of its row.
    pub(super) fn last<'txn>(
        &self,
        txn: &'txn RoTxn<'_>,
        table: Table,
    ) -> Result<Option<&'txn [u8]>, Fault> {
        Ok(self.rows(table).last(txn)?.map(|(key, _)| key))
    }

    /// The number of rows in a table.
    pub(super) fn count(&self, txn: &RoTxn<'_>, table: Table) -> Result<u64, Fault> {
        Ok(self.rows(table).len(txn)?)
    }

    /// The size of the pages of a table.
    pub(super) fn bytes(&self, txn: &RoTxn<'_>, table: Table) -> Result<u64, Fault> {
        let stat = self.rows(table).stat(txn)?;
        let pages = stat.branch_pages + stat.leaf_pages + stat.overflow_pages;
        Ok(pages as u64 * u64::from(stat.page_size))
    }

    /// The row under a key.
    pub(super) fn find<R: TableRow>(
        &self,
        txn: &RoTxn<'_>,
        key: &[u8],
    ) -> Result<Option<R>, Fault> {
        let row = self.raw(txn, R::TABLE, key)?;
        row.map(|row| R::decode(key, row)).transpose()
    }

    /// The earliest deadline of a key.
    pub(super) fn first_deadline(&self, txn: &RoTxn<'_>) -> Result<Option<Moment>, Fault> {
        let Some((row_key, _)) = self.seek(txn, Table::Attachments, &OF_DEADLINES)? else {
            return Ok(None);
        };
        match parse_attachment_key(row_key) {
            Some((Lifetime::Until(deadline), _)) => Ok(Some(deadline)),
            Some(_) => Ok(None),
            None => Err(Table::Attachments.corrupt(row_key)),
        }
    }

    /// All registered clients with their ids.
    pub(super) fn clients<'txn>(
        &self,
        txn: &'txn RoTxn<'_>,
    ) -> Result<impl Iterator<Item = Result<(u64, ClientRow), Fault>> + use<'txn>, Fault> {
        let rows = self.range(txn, Table::Dedup, Bound::Unbounded, Bound::Unbounded)?;
        Ok(rows.map(|row| {
            let (key, row) = row?;
            check_row(Table::Dedup, key, row)?;
            let id = parse_client_key(key).ok_or_else(|| Table::Dedup.corrupt(key))?;
            Ok((id, ClientRow::decode(key, row)?))
        }))
    }

    /// Reads the change of `key` at position `at`. Fails if the row is missing or belongs to another key.
    pub(super) fn change(
        &self,
        txn: &RoTxn<'_>,
        read_ahead: &lmdb::ReadAhead,
        key: &[u8],
        at: Position,
    ) -> Result<KeyChange, Fault> {
        let row_key = position_key(at);
        let row = self.raw(txn, Table::Events, &row_key)?;
        let row = row.ok_or_else(|| Table::Events.missing(&row_key))?;
        read_ahead.fetch(row);
        let change = KeyChange::decode(&row_key, row)?;
        if change.key == key { Ok(change) } else { Err(Table::History.corrupt(key)) }
    }

    /// Reads from `val` the value of the put at position `at`. Fails if the row is missing or belongs to another key.
    pub(super) fn large_value(
        &self,
        txn: &RoTxn<'_>,
        read_ahead: &lmdb::ReadAhead,
        key: &[u8],
        at: Position,
    ) -> Result<Bytes, Fault> {
        let row_key = position_key(at);
        let row = self.raw(txn, Table::Values, &row_key)?;
        let row = row.ok_or_else(|| Table::Values.missing(&row_key))?;
        read_ahead.fetch(row);
        match LargeValue::peek(content(Table::Values, &row_key, row)?) {
            Some((its, value)) if its == key => Ok(Bytes::copy_from_slice(value)),
            _ => Err(Table::Values.corrupt(&row_key)),
        }
    }

    /// A row of `meta`, if it exists.
    pub(super) fn find_meta<R: MetaRow>(&self, txn: &RoTxn<'_>) -> Result<Option<R>, Fault> {
        self.find(txn, R::KEY)
    }

    /// Reads a required row of the table `meta`. A missing row is a fault.
    pub(super) fn meta<R: MetaRow>(&self, txn: &RoTxn<'_>) -> Result<R, Fault> {
        self.find(txn, R::KEY)?.ok_or_else(|| R::TABLE.missing(R::KEY))
    }

    /// Writes a row of `meta`.
    pub(super) fn put_meta<R: MetaRow>(
        &self,
        txn: &mut RwTxn<'_>,
        record: &R,
    ) -> Result<(), Fault> {
        self.put(txn, R::KEY, record)
    }

    /// Writes a row, replacing any existing row with the same key.
    pub(super) fn put<R: TableRow>(
        &self,
        txn: &mut RwTxn<'_>,
        key: &[u8],
        record: &R,
    ) -> Result<(), Fault> {
        record.with_encoded(key, |row| self.put_raw(txn, R::TABLE, key, row))
    }

    /// Writes an already encoded row, replacing any existing row with the same key.
    pub(super) fn put_raw(
        &self,
        txn: &mut RwTxn<'_>,
        table: Table,
        key: &[u8],
        row: &[u8],
    ) -> Result<(), Fault> {
        Ok(self.rows(table).put(txn, key, row)?)
    }

    /// Appends a row to its table. `key` must be higher than all keys in the table.
    pub(super) fn append<R: TableRow>(
        &self,
        txn: &mut RwTxn<'_>,
        key: &[u8],
        record: &R,
    ) -> Result<(), Fault> {
        record.with_encoded(key, |row| self.append_raw(txn, R::TABLE, key, row))
    }

    /// Appends an already encoded row to `table`. `key` must be higher than all keys in the table.
    pub(super) fn append_raw(
        &self,
        txn: &mut RwTxn<'_>,
        table: Table,
        key: &[u8],
        row: &[u8],
    ) -> Result<(), Fault> {
        match self.rows(table).put_with_flags(txn, PutFlags::APPEND, key, row) {
            // The table already has a row with this key or a higher one. Report it as damage: a flush appends only
            // revisions that are newer than the tables, so no such row can exist in intact tables.
            Err(heed::Error::Mdb(heed::MdbError::KeyExist)) => Err(table.corrupt(key)),
            written => Ok(written?),
        }
    }

    /// Deletes a row if it exists.
    pub(super) fn remove_if_exists(
        &self,
        txn: &mut RwTxn<'_>,
        table: Table,
        key: &[u8],
    ) -> Result<(), Fault> {
        self.rows(table).delete(txn, key)?;
        Ok(())
    }

    /// Deletes the rows before the key `end`, and returns their number.
    pub(super) fn remove_below(
        &self,
        txn: &mut RwTxn<'_>,
        table: Table,
        end: &[u8],
    ) -> Result<usize, Fault> {
        Ok(self.rows(table).delete_range(txn, &(Bound::Unbounded, Bound::Excluded(end)))?)
    }

    /// Deletes a row. A missing row is a fault.
    pub(super) fn remove(
        &self,
        txn: &mut RwTxn<'_>,
        table: Table,
        key: &[u8],
    ) -> Result<(), Fault> {
        if self.rows(table).delete(txn, key)? { Ok(()) } else { Err(table.missing(key)) }
    }
}

/// Fails if the row `format` names a format that this program does not support. Runs before any write to the tables.
fn check_format(row: &[u8]) -> Result<(), Fault> {
    Format::decode(Format::KEY, row)?.check()
}

/// Converts a range of user keys to the bounds for a scan of `latest` or `gone`.
pub(super) fn bounds(range: &crate::types::KeyRange) -> (Bound<&[u8]>, Bound<&[u8]>) {
    let end = range.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&**end));
    (Bound::Included(&*range.start), end)
}

/// The length of an encoded [`Position`].
pub(super) const POSITION_BYTES: usize = 12;

/// The longest key of a table: the longest escaped user key with its end marker and a position.
pub(super) const TABLE_KEY_BYTES_MAX: usize =
    limits::ESCAPED_KEY_BYTES_MAX + END.len() + POSITION_BYTES;

/// Marks the end of an escaped key. The marker sorts before an escaped zero byte, so that a key sorts before the longer
/// keys of which it is a prefix.
const END: [u8; 2] = [0, 1];
/// The byte that escaping inserts after each zero byte of a key, to tell that zero byte from the start of `END`.
const ZERO: u8 = 0xff;

/// Encodes a position as a row key. A change in `ev` and its large value in `val` have the same row key.
pub(super) fn position_key(position: Position) -> [u8; POSITION_BYTES] {
    let mut bytes = [0; POSITION_BYTES];
    bytes[..8].copy_from_slice(&position.revision.get().to_be_bytes());
    bytes[8..].copy_from_slice(&position.sub.to_be_bytes());
    bytes
}

/// Decodes a key of `ev` or `val`.
pub(super) fn parse_position_key(bytes: &[u8]) -> Option<Position> {
    let bytes: [u8; POSITION_BYTES] = bytes.try_into().ok()?;
    let (revision, sub) = bytes.split_first_chunk::<8>()?;
    let sub = sub.try_into().ok()?;
    Some(Position {
        revision: Revision::from(u64::from_be_bytes(*revision)),
        sub: u32::from_be_bytes(sub),
    })
}

/// The key in `kidx` for the change of a user key at a position.
pub(super) fn history_key(key: &[u8], at: Position) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(key.len() + END.len() + POSITION_BYTES);
    escape(key, &mut bytes);
    bytes.extend_from_slice(&position_key(at));
    bytes
}

/// Decodes a key of `kidx`.
pub(super) fn parse_history_key(bytes: &[u8]) -> Option<(Vec<u8>, Position)> {
    let (escaped, position) = bytes.split_at_checked(bytes.len().checked_sub(POSITION_BYTES)?)?;
    Some((unescape(escaped)?, parse_position_key(position)?))
}

/// The key in `lease_keys` for a user key. `None` if the key is permanent, and so has no row there.
pub(super) fn attachment_key(lifetime: Lifetime, key: &[u8]) -> Option<Vec<u8>> {
    match lifetime {
        Lifetime::Permanent => None,
        Lifetime::Lease(lease) => Some([&lease_key(lease), key].concat()),
        Lifetime::Until(deadline) => Some(deadline_key(deadline, key)),
    }
}

/// The keys of `lease_keys` that index deadlines begin with this id, which no lease has.
const OF_DEADLINES: [u8; 8] = 0_u64.to_be_bytes();
/// The lowest key of `lease_keys` after them.
pub(super) const AFTER_DEADLINES: [u8; 8] = 1_u64.to_be_bytes();

pub(super) fn deadline_key(deadline: Moment, key: &[u8]) -> Vec<u8> {
    [&OF_DEADLINES, &deadline.millis().to_be_bytes(), key].concat()
}

/// Decodes a key of `lease_keys`. `None` if it is not that of a deadline.
pub(super) fn parse_deadline_key(bytes: &[u8]) -> Option<(Moment, &[u8])> {
    let (deadline, key) = bytes.strip_prefix(&OF_DEADLINES)?.split_first_chunk::<8>()?;
    Some((Moment::from_millis(u64::from_be_bytes(*deadline))?, key))
}

/// Decodes a key of `lease_keys`.
pub(super) fn parse_attachment_key(bytes: &[u8]) -> Option<(Lifetime, &[u8])> {
    match bytes.split_first_chunk::<8>()? {
        (&OF_DEADLINES, _) => {
            parse_deadline_key(bytes).map(|(deadline, key)| (Lifetime::Until(deadline), key))
        }
        (lease, key) => Some((Lifetime::Lease(u64::from_be_bytes(*lease).into()), key)),
    }
}

/// The row key of a client in the table `dedup`.
pub(super) fn client_key(id: u64) -> [u8; 8] {
    id.to_be_bytes()
}

/// Decodes a key of `dedup`.
pub(super) fn parse_client_key(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.try_into().ok()?))
}

/// The row key of a lease in the table `lease`.
pub(super) fn lease_key(id: LeaseId) -> [u8; 8] {
    id.get().to_be_bytes()
}

/// Decodes a key of `lease`.
pub(super) fn parse_lease_key(bytes: &[u8]) -> Option<LeaseId> {
    Some(LeaseId::from(u64::from_be_bytes(bytes.try_into().ok()?)))
}

fn escape(key: &[u8], out: &mut Vec<u8>) {
    for byte in key {
        out.push(*byte);
        if *byte == 0 {
            out.push(ZERO);
        }
    }
    out.extend_from_slice(&END);
}

fn unescape(escaped: &[u8]) -> Option<Vec<u8>> {
    let mut key = Vec::with_capacity(escaped.len());
    let mut bytes = escaped.strip_suffix(&END)?.iter();
    while let Some(byte) = bytes.next() {
        if *byte == 0 && bytes.next() != Some(&ZERO) {
            return None;
        }
        key.push(*byte);
    }
    Some(key)
}

/// Checks a row of any table without looking at other rows.
pub(super) fn check_row(table: Table, key: &[u8], row: &[u8]) -> Result<(), Fault> {
    let legal = |is_legal: bool| if is_legal { Ok(()) } else { Err(table.corrupt(key)) };
    match table {
        Table::Latest => legal(Image::decode(key, row)?.version <= COUNT_MAX),
        Table::Tombstones => Tombstone::decode(key, row).map(|_| ()),
        Table::Values => {
            legal(parse_position_key(key).is_some())?;
            legal(LargeValue::peek(content(table, key, row)?).is_some())
        }
        Table::Events => {
            legal(parse_position_key(key).is_some())?;
            KeyChange::decode(key, row).map(|_| ())
        }
        Table::History => legal(parse_history_key(key).is_some() && row.is_empty()),
        Table::Leases => {
            legal(parse_lease_key(key).is_some())?;
            LeaseRow::decode(key, row).map(|_| ())
        }
        Table::Attachments => legal(parse_attachment_key(key).is_some() && row.is_empty()),
        Table::Dedup => {
            legal(parse_client_key(key).is_some())?;
            legal(ClientRow::decode(key, row)?.is_possible())
        }
        Table::Meta => match key {
            Head::KEY => legal(Head::decode(key, row)?.is_possible()),
            MembershipRow::KEY => MembershipRow::decode(key, row).map(|_| ()),
            Format::KEY => check_format(row),
            DeferredSince::KEY => DeferredSince::decode(key, row).map(|_| ()),
            PolicyRow::KEY => legal(PolicyRow::decode(key, row)?.is_possible()),
            TokenRow::KEY => TokenRow::decode(key, row).map(|_| ()),
            _ => legal(false),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    #[test]
    fn the_encoding_of_keys_does_not_change() {
        let at = Position { revision: Revision::from(258), sub: 3 };
        assert_eq!(position_key(at), [0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 3]);
        assert_eq!(
            history_key(b"a\0b", at),
            [b'a', 0, 0xff, b'b', 0, 1, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 3]
        );
        let leased = attachment_key(Lifetime::Lease(7.into()), b"k");
        assert_eq!(leased.unwrap(), [0, 0, 0, 0, 0, 0, 0, 7, b'k']);
        let expiring = attachment_key(Lifetime::Until(Moment::from_millis(258).unwrap()), b"k");
        assert_eq!(expiring.unwrap(), [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, b'k']);
    }

    #[test]
    fn decoding_a_malformed_row_key_returns_none() {
        assert_eq!(parse_position_key(&[0; 11]), None);
        assert_eq!(parse_history_key(&[0; 11]), None);
        assert_eq!(parse_history_key(&[0; 14]), None);
        assert_eq!(unescape(b"a\0\0\0\x01"), None);
        assert_eq!(parse_attachment_key(&[0; 7]), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn history_keys_sort_by_key_then_position(
            a in vec(prop_oneof![Just(0u8), Just(1), Just(255), Just(b'a')], 1..6),
            b in vec(prop_oneof![Just(0u8), Just(1), Just(255), Just(b'a')], 1..6),
            (revision, sub) in (any::<u64>(), any::<u32>()),
            (other_revision, other_sub) in (any::<u64>(), any::<u32>()),
        ) {
            let here = Position { revision: Revision::from(revision), sub };
            let there = Position { revision: Revision::from(other_revision), sub: other_sub };
            let order = (&a, here).cmp(&(&b, there));
            prop_assert_eq!(history_key(&a, here).cmp(&history_key(&b, there)), order);
            prop_assert_eq!(parse_history_key(&history_key(&a, here)), Some((a.clone(), here)));
        }
    }
}
