//! Checks that the rows of a snapshot or a backup match each other, while they pass by:
//! - the hashes of the rows add up to the hash in the *head*, the row with the counters of the state;
//! - each *large value* (a value with a row of its own) belongs to one current key or one change in the history;
//! - the leases and deadlines of the keys agree with the table `lease_keys`, which lists the keys by them;
//! - the index `kidx` has exactly the changes whose `sequence` is 0.
//!
//! Each reference between two tables adds a hash to a sum on one side, and subtracts it on the other. So the check needs
//! no memory and no lookup, which would wait for the disk each time if the state is larger than the memory.

use super::dedup::ClientRow;
use super::hash;
use super::head::Head;
use super::policy::PolicyRow;
use super::records::{
    Format, Image, KeyChange, LargeValue, LeaseRow, MembershipRow, MetaRow, StoredValue, Table,
    TableRow,
};
use super::tables;
use super::tokens::TokenRow;
use crate::api::{Position, check_key};
use crate::codec::layout::Layout;
use crate::error::Fault;
use crate::types::Revision;
use bytes::Bytes;

/// The sums and counters over all rows so far.
#[derive(Debug)]
pub(super) struct StreamTotals {
    rows_hash: u128,
    clients: u64,
    keys: u64,
    pub(super) leases: u64,
    /// The highest create or modification revision of the current keys.
    newest: Revision,
    /// The sum of the hashes of all large values that keys and changes refer to, minus the same sum for all stored
    /// large values. The result is 0 at the end if the two match.
    large: u128,
    /// The sum of the hashes of all (lease, key) pairs in the table `latest` (the current keys), minus the same sum for
    /// the table `lease_keys`. The result is 0 at the end if the two tables match.
    attached: u128,
    /// The sum of the hashes of the rows that `kidx` should have, minus the same sum for the rows that it has.
    indexed: u128,
    first_change: Option<Position>,
    last_change: Option<Position>,
    /// Whether the history begins with a restore marker: the row that a restore writes in place of the old history.
    is_restored: bool,
    format: Option<Format>,
    head: Option<Head>,
    pub(super) membership: Option<MembershipRow>,
}

impl StreamTotals {
    pub(super) fn new() -> Self {
        Self {
            rows_hash: 0,
            clients: 0,
            keys: 0,
            leases: 0,
            newest: Revision::FIRST,
            large: 0,
            attached: 0,
            indexed: 0,
            first_change: None,
            last_change: None,
            is_restored: false,
            format: None,
            head: None,
            membership: None,
        }
    }

    /// Adds a row to the sums and counters. The snapshot parser has already checked its checksum and content.
    pub(super) fn count(
        &mut self,
        table: Table,
        key: &[u8],
        row: &Bytes,
    ) -> Result<(), &'static str> {
        const WHAT: &str = "a row of the snapshot is damaged";
        // Refuse invalid keys. If such a key were restored, every member would fail to apply the key's next change.
        const KEY: &str = "a row with an invalid key";
        match table {
            Table::Latest => {
                let image = Image::decode_checked(key, row).map_err(|_| WHAT)?;
                check_key(key).map_err(|_| KEY)?;
                self.rows_hash = self.rows_hash.wrapping_add(image.hash(key));
                self.keys += 1;
                self.newest = self.newest.max(image.create_revision).max(image.modified.revision);
                self.large = self.large.wrapping_add(of_large(key, &image));
                if let Some(row_key) = tables::attachment_key(image.lifetime, key) {
                    self.attached = self.attached.wrapping_add(hash::digest(&row_key));
                }
            }
            Table::Values => {
                let at = tables::parse_position_key(key).ok_or(WHAT)?;
                let LargeValue { key, value } =
                    LargeValue::decode_checked(key, row).map_err(|_| WHAT)?;
                check_key(&key).map_err(|_| KEY)?;
                self.large = self.large.wrapping_sub(of_value(&key, at, &StoredValue::of(&value)));
            }
            Table::Events => self.change(key, row).ok_or(WHAT)?,
            Table::Leases => {
                let id = tables::parse_lease_key(key).ok_or(WHAT)?;
                let lease = LeaseRow::decode(key, row).map_err(|_| WHAT)?;
                self.rows_hash = self.rows_hash.wrapping_add(lease.hash(id));
                self.leases += 1;
            }
            Table::Attachments => self.attached = self.attached.wrapping_sub(hash::digest(key)),
            Table::Meta => self.meta(key, row).map_err(|_| WHAT)?,
            Table::Dedup => {
                let client = tables::parse_client_key(key).ok_or(WHAT)?;
                let row = ClientRow::decode(key, row).map_err(|_| WHAT)?;
                self.rows_hash = self.rows_hash.wrapping_add(row.hash(client));
                self.clients += 1;
            }
            Table::History => self.indexed = self.indexed.wrapping_sub(hash::digest(key)),
            Table::Tombstones => {}
        }
        Ok(())
    }

    /// Adds a row of the history. Returns `None` if the row is damaged or does not directly follow the previous change.
    fn change(&mut self, key: &[u8], row: &Bytes) -> Option<()> {
        let at = tables::parse_position_key(key)?;
        let change = KeyChange::decode_checked(key, row).ok()?;
        let is_restored = self.is_restored && self.last_change == self.first_change;
        let follows = match self.last_change {
            None => at.sub == 0,
            Some(_) if change.is_restore() => false,
            Some(last) if at.revision == last.revision => {
                at.sub == last.sub.checked_add(1)? && !is_restored
            }
            Some(last) => at == Position::start_of(last.revision.next()),
        };
        if !follows {
            return None;
        }
        self.is_restored |= change.is_restore();
        self.first_change.get_or_insert(at);
        self.last_change = Some(at);
        if change.sequence == 0 {
            let indexed = hash::digest(&tables::history_key(&change.key, at));
            self.indexed = self.indexed.wrapping_add(indexed);
        }
        if let Some(prev) = &change.prev {
            self.large = self.large.wrapping_add(of_large(&change.key, prev));
        }
        Some(())
    }

    fn meta(&mut self, key: &[u8], row: &[u8]) -> Result<(), Fault> {
        match key {
            Head::KEY => self.head = Some(Head::decode(key, row)?),
            MembershipRow::KEY => {
                let membership = MembershipRow::decode(key, row)?;
                self.rows_hash = self.rows_hash.wrapping_add(membership.hash());
                self.membership = Some(membership);
            }
            PolicyRow::KEY => {
                self.rows_hash = self.rows_hash.wrapping_add(PolicyRow::decode(key, row)?.hash());
            }
            TokenRow::KEY => {
                self.rows_hash = self.rows_hash.wrapping_add(TokenRow::decode(key, row)?.hash());
            }
            _ => self.format = Some(Format::decode(key, row)?),
        }
        Ok(())
    }

    /// Whether `kidx` matches the history. A restore drops both, and does not ask.
    pub(super) fn is_history_indexed(&self) -> bool {
        self.indexed == 0
    }

    /// Checks the sums and counters against each other and against the head. Returns the head.
    pub(super) fn check(&self) -> Result<Head, &'static str> {
        let head = self.head.ok_or("the backup has no head")?;
        self.format.ok_or("the backup has no format")?;
        let first = match self.is_restored {
            true => head.compact_revision,
            false => head.compact_revision.max(Revision::FIRST.next()),
        };
        let has_history = match (self.first_change, self.last_change) {
            (Some(begin), Some(end)) => begin.revision == first && end.revision == head.revision,
            _ => head.revision == Revision::FIRST,
        };
        // No key may have a revision above `head.revision`. New revisions continue from there, and must be higher than
        // the revisions of all existing keys.
        let is_present = self.newest <= head.revision;
        let sums = [head.rows_hash.wrapping_sub(self.rows_hash), self.large, self.attached];
        if has_history
            && is_present
            && head.keys == self.keys
            && head.clients == self.clients
            && sums == [0; 3]
        {
            return Ok(head);
        }
        Err("the rows do not match each other")
    }
}

/// The hash of the large value of a key's state, or 0 if the value is inline.
fn of_large(key: &[u8], image: &Image) -> u128 {
    match image.value {
        StoredValue::Large { .. } => of_value(key, image.modified, &image.value),
        StoredValue::Inline(_) => 0,
    }
}

/// Hashes a large value together with its key and `at`, the position in the history of the put that wrote it.
///
/// `value` is `Inline` only in a damaged stream whose table of large values contains a short value. No key or change
/// can refer to such a row, so its hash keeps `StreamTotals::large` from reaching 0 and the stream is refused.
fn of_value(key: &[u8], at: Position, value: &StoredValue) -> u128 {
    let digest = match value {
        StoredValue::Large { digest, .. } => u128::from_be_bytes(*digest),
        StoredValue::Inline(_) => 0,
    };
    hash::of_row(Table::Values as u8, |bytes| {
        bytes.extend_from_slice(&tables::position_key(at));
        (value.len() as u64).write(bytes);
        digest.write(bytes);
        bytes.extend_from_slice(key);
    })
}
