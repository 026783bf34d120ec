//! The content of the tables' rows, their encoding, and what they add to the hash of the state.
//!
//! LMDB has no checksums, so each row contains one. It covers the table, the key and the content. A row that is damaged
//! or stored under another key is reported as a [`Fault`] and never returned.
//!
//! ```text
//! row        version: u8 ++ content ++ crc32c(table: u8 ++ key ++ version ++ content): u32
//!
//! Image      create_revision: u64 ++ modified: position ++ version: u64 ++ lease: u64 (0: none) ++ sequence: u8
//!            ++ length: u32 ++ value if length ≤ 64, else its digest: u128, and the value is in `val` under `modified`
//!            If the key has a deadline, that takes the place of the lease, and `sequence` has its highest bit set
//! KeyChange  1 ++ key ++ Image ++ 1 ++ replaced: Image               a put of an existing key
//!            1 ++ key ++ Image ++ 0 ++ deleted_at: Option<position>  a put of a new key, and its last delete if known
//!            2 ++ key ++ sequence: u8 ++ replaced: Image             a delete
//!            3 ++ key length: u32, which is 0                        marks the revision of a restored state
//! Tombstone  at: position ++ sequence: u8                            the last delete of a missing key
//! ```
//!
//! A *position* is a revision and the number of a change within it. The changes of a key form a chain. Each change
//! contains the position of the previous change, and the table `latest` (for a deleted key, `gone`) has the position of
//! the newest change. Changes get *sequence numbers* along the chain, modulo [`SEQUENCE_COUNT`]. Those with sequence 0
//! are also in the index table `kidx`, so that a search in a long chain needs few steps.
//!
//! A [restored](super::restore) state has keys but no history. Each readable revision must have a row in the history,
//! so the restore writes a *marker* row for the revision of the restored state. Compaction deletes the marker like a
//! change.
//!
//! The rows of `kidx` and `lease_keys` are empty and have no checksum. They are checked against the rows that they
//! refer to.
//!
//! To add a field to a row type, append it in a new row version. The tests contain the bytes of each version.

use super::hash;
use crate::api::Position;
use crate::api::level::Level;
use crate::codec::buffers::with_scratch;
use crate::codec::layout::{Input, Layout, Malformed, layout, write_length};
use crate::error::Fault;
use crate::types::{LeaseId, Moment, PutDeadline, PutOp, Revision};
use bytes::Bytes;
use std::time::Duration;

/// The version byte of a row, unless it is `HEAD_WITH_LEVEL`, `WITH_OWNER` or `WITH_DEADLINE`.
pub(super) const VERSION: u8 = 1;
/// The row key of the [head](super::head) in the table `meta`. The head holds the state's counters and settings.
pub(super) const HEAD_KEY: &[u8] = b"head";
/// The version byte of the head row from format level 2 on. The *format level* of a group says which formats its
/// members may use. A head row of this version has the level as an additional field, and from level 3 on it can
/// end with the clock of the leases.
pub(super) const HEAD_WITH_LEVEL: u8 = 2;
/// The version byte of the row of a lease or a client that has an owner. The owner is an additional last field.
const WITH_OWNER: u8 = 2;
/// The version byte of the row of a lease that also stores [`LeaseRow::grant`] and [`LeaseRow::deadline`].
const WITH_DEADLINE: u8 = 3;

/// The version byte of the row of a lease or a client.
pub(super) fn version_with(owner: u64) -> u8 {
    if owner == 0 { VERSION } else { WITH_OWNER }
}

/// Appends the owner of a lease or a client. Writes nothing if there is none, so that older versions can read the row.
pub(super) fn write_owner(owner: u64, out: &mut Vec<u8>) {
    if owner != 0 {
        owner.write(out);
    }
}

pub(super) fn read_owner(input: &mut Input) -> Result<u64, Malformed> {
    match input.remaining() {
        0 => Ok(0),
        _ => Some(u64::read(input)?).filter(|owner| *owner != 0).ok_or(Malformed),
    }
}
/// Sequence numbers wrap around at this value, so `kidx` indexes every 64th change of a key.
pub(super) const SEQUENCE_COUNT: u8 = 64;
/// The sequence number of the first change of a key.
pub(super) const FIRST_SEQUENCE: u8 = 1;

/// The sequence number after `sequence`.
pub(super) fn next_sequence(sequence: u8) -> u8 {
    (sequence + 1) % SEQUENCE_COUNT
}

/// The longest value that is stored inline. An inline value is stored up to three times: in `latest`, in its change,
/// and in the next change as the replaced value. A longer value is stored once, in `val`.
pub(super) const INLINE_BYTES_MAX: usize = 64;

/// The highest plausible value of a counter. No group reaches it. A row with a higher value is refused, because the
/// counter could overflow when it is increased.
pub(super) const COUNT_MAX: u64 = 1 << 62;

/// Identifies a table. The discriminants are part of checksums and snapshots, so they must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(super) enum Table {
    Latest = 1,
    Tombstones = 2,
    Values = 3,
    Events = 4,
    History = 5,
    Leases = 6,
    Attachments = 7,
    Dedup = 8,
    Meta = 9,
}

impl Table {
    /// All tables, in the order of a snapshot.
    pub(super) const ALL: [Self; 9] = [
        Self::Latest,
        Self::Tombstones,
        Self::Values,
        Self::Events,
        Self::History,
        Self::Leases,
        Self::Attachments,
        Self::Dedup,
        Self::Meta,
    ];

    /// The name of this table's database in the LMDB environment.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Latest => "latest",
            Self::Tombstones => "gone",
            Self::Values => "val",
            Self::Events => "ev",
            Self::History => "kidx",
            Self::Leases => "lease",
            Self::Attachments => "lease_keys",
            Self::Dedup => "dedup",
            Self::Meta => "meta",
        }
    }

    /// The fault for a damaged row.
    pub(super) fn corrupt(self, key: &[u8]) -> Fault {
        Fault::damaged(format!("table {}: the row {} is damaged", self.name(), key.escape_ascii()))
    }

    /// The fault for a missing row that another row refers to.
    pub(super) fn missing(self, key: &[u8]) -> Fault {
        Fault::damaged(format!("table {}: the row {} is missing", self.name(), key.escape_ascii()))
    }
}

/// A type that is stored as a row of a table.
pub(super) trait TableRow: Layout {
    const TABLE: Table;

    /// The version of the encoded row.
    fn version(&self) -> u8 {
        VERSION
    }

    /// Encodes the row for `key`.
    #[cfg(any(test, feature = "fuzz"))]
    fn encode(&self, key: &[u8]) -> Vec<u8> {
        self.with_encoded(key, <[u8]>::to_vec)
    }

    /// Encodes the row for `key` into a reused buffer, and calls `work` with the encoded bytes.
    fn with_encoded<T>(&self, key: &[u8], work: impl FnOnce(&[u8]) -> T) -> T {
        with_scratch(|bytes| {
            // The checksum covers the table and the key too. One call for all bytes is faster than three.
            bytes.push(Self::TABLE as u8);
            bytes.extend_from_slice(key);
            bytes.push(self.version());
            self.write(bytes);
            crc32c::crc32c(bytes).write(bytes);
            work(&bytes[1 + key.len()..])
        })
    }

    /// Checks and decodes the row under `key`.
    fn decode(key: &[u8], row: &[u8]) -> Result<Self, Fault> {
        Self::decode_content(key, content(Self::TABLE, key, row)?)
    }

    /// Decodes a row that has passed [`check_row`](super::tables::check_row), without copying it.
    fn decode_checked(key: &[u8], row: &Bytes) -> Result<Self, Fault> {
        let content = row.get(1..row.len().saturating_sub(size_of::<u32>()));
        let record = content.and_then(|content| Self::from_bytes(row.slice_ref(content)).ok());
        record.ok_or_else(|| Self::TABLE.corrupt(key))
    }

    /// Decodes the content of a row whose checksum was checked.
    fn decode_content(key: &[u8], content: &[u8]) -> Result<Self, Fault> {
        let record = Self::from_bytes(Bytes::copy_from_slice(content));
        record.map_err(|Malformed| Self::TABLE.corrupt(key))
    }
}

/// Checks the checksum and the version of a row and returns its content.
pub(super) fn content<'row>(
    table: Table,
    key: &[u8],
    row: &'row [u8],
) -> Result<&'row [u8], Fault> {
    let (body, sum) = row.split_last_chunk::<4>().ok_or_else(|| table.corrupt(key))?;
    if u32::from_be_bytes(*sum) != checksum(table, key, body) {
        return Err(table.corrupt(key));
    }
    match body.split_first() {
        Some((&VERSION, content)) => Ok(content),
        Some((&HEAD_WITH_LEVEL, content)) if table == Table::Meta && key == HEAD_KEY => Ok(content),
        Some((&WITH_OWNER, content)) if matches!(table, Table::Leases | Table::Dedup) => {
            Ok(content)
        }
        Some((&WITH_DEADLINE, content)) if table == Table::Leases => Ok(content),
        Some((version, _)) => Err(Fault::format(format!(
            "table {}: a row has version {version}, which this version of quorate does not support: use a newer one",
            table.name()
        ))),
        None => Err(table.corrupt(key)),
    }
}

/// Wraps arbitrary content in a valid version byte and checksum, for fuzz tests.
#[cfg(any(test, feature = "fuzz"))]
pub(super) fn encode_content(table: Table, key: &[u8], content: &[u8]) -> Vec<u8> {
    let mut row = [&[VERSION], content].concat();
    checksum(table, key, &row).write(&mut row);
    row
}

fn checksum(table: Table, key: &[u8], body: &[u8]) -> u32 {
    let sum = crc32c::crc32c(&[table as u8]);
    crc32c::crc32c_append(crc32c::crc32c_append(sum, key), body)
}

/// The state of a key after a put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Image {
    pub(super) create_revision: Revision,
    /// The position of the put.
    pub(super) modified: Position,
    pub(super) version: u64,
    pub(super) lifetime: Lifetime,
    /// The sequence number of the put in the chain of the key's changes, modulo [`SEQUENCE_COUNT`].
    pub(super) sequence: u8,
    pub(super) value: StoredValue,
}

/// What ends a key, apart from a delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lifetime {
    Permanent,
    Lease(LeaseId),
    Until(Moment),
}

/// The bit in the encoded `sequence` of an [`Image`] that says that its key has a deadline.
const HAS_DEADLINE: u8 = 0x80;

impl Lifetime {
    /// That of the key after `put`, if it had `before`.
    pub(super) fn after(put: &PutOp, before: Self) -> Self {
        match (put.lease, put.deadline) {
            _ if put.ignore_lease => before,
            (Some(lease), _) => Self::Lease(lease),
            (None, Some(PutDeadline::At(deadline))) => Self::Until(deadline),
            // Apply rejects durations. Only the leader's estimate of a write's size meets them.
            (None, Some(PutDeadline::After(_))) => Self::Until(Moment::MAX),
            (None, Some(PutDeadline::Keep)) if matches!(before, Self::Until(_)) => before,
            (None, Some(PutDeadline::Keep) | None) => Self::Permanent,
        }
    }

    /// A missing key counts as permanent: neither has a row in `lease_keys`.
    pub(super) fn of(image: Option<&Image>) -> Self {
        image.map_or(Self::Permanent, |image| image.lifetime)
    }

    pub(super) fn lease(self) -> Option<LeaseId> {
        match self {
            Self::Lease(lease) => Some(lease),
            Self::Permanent | Self::Until(_) => None,
        }
    }
}

impl Image {
    pub(super) fn lease(&self) -> Option<LeaseId> {
        self.lifetime.lease()
    }

    pub(super) fn deadline(&self) -> Option<Moment> {
        match self.lifetime {
            Lifetime::Until(deadline) => Some(deadline),
            Lifetime::Permanent | Lifetime::Lease(_) => None,
        }
    }
}

/// The value of an [`Image`], or a reference to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StoredValue {
    Inline(Bytes),
    /// The value is in the table `val`, under the position of the put. `digest` is the hash of the value. It serves to
    /// detect a wrong value in `val`, and to update the hash of the state without reading the value.
    Large {
        length: u32,
        /// A byte array, because the alignment of a `u128` would make each change that is held in memory larger.
        digest: [u8; 16],
    },
}

impl StoredValue {
    /// Stores short values inline and long ones by reference.
    pub(super) fn of(value: &Bytes) -> Self {
        if value.len() <= INLINE_BYTES_MAX {
            return Self::Inline(value.clone());
        }
        let length = u32::try_from(value.len()).expect("limits keep values below 4 GiB");
        Self::Large { length, digest: hash::digest(value).to_be_bytes() }
    }

    /// The length of the value.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Inline(value) => value.len(),
            Self::Large { length, .. } => *length as usize,
        }
    }
}

impl TableRow for Image {
    const TABLE: Table = Table::Latest;
}

impl Layout for Image {
    fn write(&self, out: &mut Vec<u8>) {
        self.create_revision.write(out);
        self.modified.write(out);
        self.version.write(out);
        match self.lifetime {
            Lifetime::Permanent => (0_u64, self.sequence).write(out),
            Lifetime::Lease(lease) => (lease, self.sequence).write(out),
            Lifetime::Until(deadline) => (deadline, self.sequence | HAS_DEADLINE).write(out),
        }
        write_length(self.value.len(), out);
        match &self.value {
            StoredValue::Inline(value) => out.extend_from_slice(value),
            StoredValue::Large { digest, .. } => out.extend_from_slice(digest),
        }
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let create_revision = Revision::read(input)?;
        let modified = Position::read(input)?;
        let version = u64::read(input)?;
        let (number, marked) = <(u64, u8)>::read(input)?;
        let sequence = marked & !HAS_DEADLINE;
        if sequence >= SEQUENCE_COUNT {
            return Err(Malformed);
        }
        let lifetime = match number {
            _ if marked != sequence => {
                Lifetime::Until(Moment::from_millis(number).ok_or(Malformed)?)
            }
            0 => Lifetime::Permanent,
            lease => Lifetime::Lease(lease.into()),
        };
        Ok(Self {
            create_revision,
            modified,
            version,
            lifetime,
            sequence,
            value: match u32::read(input)? {
                length if length as usize <= INLINE_BYTES_MAX => {
                    StoredValue::Inline(input.take(length as usize)?)
                }
                length => StoredValue::Large { length, digest: u128::read(input)?.to_be_bytes() },
            },
        })
    }
}

fn read_sequence(input: &mut Input) -> Result<u8, Malformed> {
    let sequence = u8::read(input)?;
    if sequence < SEQUENCE_COUNT { Ok(sequence) } else { Err(Malformed) }
}

/// One change of a key, with the state that it replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyChange {
    pub(super) key: Bytes,
    /// The new state. `None` for a delete.
    pub(super) new: Option<Image>,
    pub(super) prev: Option<Image>,
    /// The position of the earlier delete, if this change recreates a deleted key and the delete was not compacted.
    pub(super) deleted_at: Option<Position>,
    /// The sequence number of this change in the chain of the key's changes, modulo [`SEQUENCE_COUNT`].
    pub(super) sequence: u8,
}

const PUT: u8 = 1;
const DELETE: u8 = 2;
const RESTORE: u8 = 3;

impl KeyChange {
    /// The marker row that a restore from a backup writes as the first row of the history. It changes no key.
    pub(super) fn restore() -> Self {
        Self {
            key: Bytes::new(),
            new: None,
            prev: None,
            deleted_at: None,
            sequence: FIRST_SEQUENCE,
        }
    }

    /// Whether this is the marker of a restored state and not a change of a key.
    pub(super) fn is_restore(&self) -> bool {
        self.new.is_none() && self.prev.is_none()
    }

    /// The position of the previous change of the key. Compaction may have deleted the row at that position.
    pub(super) fn before(&self) -> Option<Position> {
        self.prev.as_ref().map(|prev| prev.modified).or(self.deleted_at)
    }

    /// The position of the large value that this change has replaced.
    pub(super) fn replaced_value(&self) -> Option<Position> {
        let prev = self.prev.as_ref()?;
        matches!(prev.value, StoredValue::Large { .. }).then_some(prev.modified)
    }

    /// Reads only the key of a change, and whether the change is a put, so that a watch can skip most rows without
    /// decoding them. The marker of a restored state has an empty key.
    pub(super) fn peek(content: &[u8]) -> Option<(&[u8], bool)> {
        let (number, rest) = content.split_first()?;
        let (key, _) = split_prefixed(rest)?;
        Some((key, *number == PUT))
    }
}

impl TableRow for KeyChange {
    const TABLE: Table = Table::Events;
}

impl Layout for KeyChange {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(match (&self.new, &self.prev) {
            (Some(_), _) => PUT,
            (None, Some(_)) => DELETE,
            (None, None) => RESTORE,
        });
        self.key.write(out);
        match (&self.new, &self.prev) {
            (Some(new), prev) => {
                new.write(out);
                prev.write(out);
                if prev.is_none() {
                    self.deleted_at.write(out);
                }
            }
            (None, Some(prev)) => {
                self.sequence.write(out);
                prev.write(out);
            }
            (None, None) => assert!(self.key.is_empty(), "a delete must replace a state"),
        }
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let number = u8::read(input)?;
        let key = Bytes::read(input)?;
        match number {
            PUT => {
                let (new, prev) = (Image::read(input)?, Option::<Image>::read(input)?);
                let deleted_at = if prev.is_none() { Option::read(input)? } else { None };
                Ok(Self { key, sequence: new.sequence, new: Some(new), prev, deleted_at })
            }
            DELETE => {
                let sequence = read_sequence(input)?;
                Ok(Self {
                    key,
                    sequence,
                    new: None,
                    prev: Some(Image::read(input)?),
                    deleted_at: None,
                })
            }
            RESTORE if key.is_empty() => Ok(Self::restore()),
            _ => Err(Malformed),
        }
    }
}

/// Refers to the change that deleted a key. Compaction deletes the tombstone together with that change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Tombstone {
    pub(super) at: Position,
    pub(super) sequence: u8,
}

impl Layout for Tombstone {
    fn write(&self, out: &mut Vec<u8>) {
        self.at.write(out);
        self.sequence.write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Ok(Self { at: Position::read(input)?, sequence: read_sequence(input)? })
    }
}

impl TableRow for Tombstone {
    const TABLE: Table = Table::Tombstones;
}

/// A value that is too long to be stored inline in its `Image`. The row also contains the user key that the value was
/// put under, so that a read notices a value of another key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LargeValue {
    pub(super) key: Bytes,
    pub(super) value: Bytes,
}
layout!(struct LargeValue { key, value });

impl LargeValue {
    /// Borrows the user key and the value from the content of a row. Decoding the row would copy both.
    pub(super) fn peek(content: &[u8]) -> Option<(&[u8], &[u8])> {
        let (key, rest) = split_prefixed(content)?;
        let (value, rest) = split_prefixed(rest)?;
        rest.is_empty().then_some((key, value))
    }
}

/// Reads a field with a `u32` length prefix. Returns the field and the remaining bytes.
fn split_prefixed(content: &[u8]) -> Option<(&[u8], &[u8])> {
    let (length, rest) = content.split_first_chunk::<4>()?;
    rest.split_at_checked(u32::from_be_bytes(*length) as usize)
}

impl TableRow for LargeValue {
    const TABLE: Table = Table::Values;
}

/// The stored form of a lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LeaseRow {
    pub(super) ttl: Duration,
    /// The id of the user that has granted the lease. 1 stands for a member, 2 for an anonymous caller, and 0 for
    /// no owner, because authentication was off.
    pub(super) owner: u64,
    /// The group's count of grants after this one; 0 if the group was below [`Level::LEASE_TICKS`]. With this number,
    /// apply ignores a deadline that the leader has proposed for an earlier lease with the same id.
    pub(super) grant: u64,
    /// A time on the clock of the leases. No acknowledged renewal lasts beyond it. Only long leases have one.
    pub(super) deadline: Option<Duration>,
}

impl LeaseRow {
    /// Whether the row needs none of the fields that older versions cannot read.
    fn is_short(&self) -> bool {
        self.grant == 0 && self.deadline.is_none()
    }
}

impl Layout for LeaseRow {
    fn write(&self, out: &mut Vec<u8>) {
        self.ttl.write(out);
        match self.is_short() {
            true => write_owner(self.owner, out),
            false => (self.owner, (self.grant, self.deadline)).write(out),
        }
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let ttl = Layout::read(input)?;
        if input.remaining() <= size_of::<u64>() {
            return Ok(Self { ttl, owner: read_owner(input)?, ..Self::default() });
        }
        let (owner, (grant, deadline)) = Layout::read(input)?;
        Some(Self { ttl, owner, grant, deadline }).filter(|it| !it.is_short()).ok_or(Malformed)
    }
}

impl TableRow for LeaseRow {
    const TABLE: Table = Table::Leases;

    fn version(&self) -> u8 {
        if self.is_short() { version_with(self.owner) } else { WITH_DEADLINE }
    }
}

/// A row of the table `meta`. The table has one row for each type that implements this trait.
pub(super) trait MetaRow: TableRow {
    const KEY: &'static [u8];
}

/// The members of the group, encoded by the consensus layer, and the log entry that contained them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct MembershipRow {
    pub(super) position: LogPosition,
    pub(super) members: Bytes,
}
layout!(struct MembershipRow { position, members });

impl TableRow for MembershipRow {
    const TABLE: Table = Table::Meta;
}

impl MetaRow for MembershipRow {
    const KEY: &'static [u8] = b"membership";
}

/// Exists while rows of `latest` are [deferred](super::deferred). All changes before the position are in that table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DeferredSince(pub(super) Position);

impl Layout for DeferredSince {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
    }

    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Position::read(input).map(Self)
    }
}

impl TableRow for DeferredSince {
    const TABLE: Table = Table::Meta;
}

impl MetaRow for DeferredSince {
    const KEY: &'static [u8] = b"deferred";
}

/// The format of the tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Format {
    /// The version of the schema: which tables there are, and what their rows mean.
    pub(super) schema: u16,
    /// The version of the encoding inside the rows.
    pub(super) codec: u16,
}
layout!(struct Format { schema, codec });

impl Format {
    /// The schema number at the first format level. A group raises its format level to enable newer formats. The schema
    /// number rises with it, so that a version of quorate that does not support the level refuses the state.
    const FIRST_SCHEMA: u16 = 4;

    /// The format of the tables in a group at the given format level.
    pub(super) const fn of(level: Level) -> Self {
        Self { schema: Self::FIRST_SCHEMA + level.get() - Level::FIRST.get(), codec: 1 }
    }

    /// Fails if this program does not support the format.
    pub(super) fn check(self) -> Result<(), Fault> {
        let (oldest, newest) = (Self::of(Level::FIRST), Self::of(Level::NEWEST));
        if self.codec == newest.codec && (oldest.schema..=newest.schema).contains(&self.schema) {
            return Ok(());
        }
        let Self { schema, codec } = self;
        Err(Fault::format(format!(
            "the state has schema {schema} and codec {codec}, and this version of quorate supports schema {} to {} and \
             codec {}: use the version that wrote it, or a newer one",
            oldest.schema, newest.schema, newest.codec
        )))
    }
}

impl TableRow for Format {
    const TABLE: Table = Table::Meta;
}

impl MetaRow for Format {
    const KEY: &'static [u8] = b"format";
}

/// Tag bytes, one for each kind of row. The input to a row's hash begins with its tag, so that rows of different kinds
/// never have the same input.
const HASHED_KEY: u8 = 1;
const HASHED_LEASE: u8 = 2;
pub(super) const HASHED_SETTINGS: u8 = 3;
const HASHED_MEMBERSHIP: u8 = 4;
pub(super) const HASHED_CLIENT: u8 = 5;
pub(super) const HASHED_ANSWER: u8 = 6;
pub(super) const HASHED_POLICY: u8 = 7;
pub(super) const HASHED_TOKEN: u8 = 8;

impl Image {
    /// The hash of `key` with this `Image`. The hash of the whole state is the sum of such hashes over all rows.
    pub(super) fn hash(&self, key: &[u8]) -> u128 {
        hash::of_row(HASHED_KEY, |bytes| {
            // Write the length first, so that the end of the key is unambiguous.
            write_length(key.len(), bytes);
            bytes.extend_from_slice(key);
            self.write(bytes);
        })
    }
}

impl LeaseRow {
    /// What the lease adds to the hash of the state.
    pub(super) fn hash(&self, id: LeaseId) -> u128 {
        hash::of_row(HASHED_LEASE, |bytes| (id, *self).write(bytes))
    }
}

impl MembershipRow {
    /// What the members add to the hash of the state.
    pub(super) fn hash(&self) -> u128 {
        hash::of_row(HASHED_MEMBERSHIP, |bytes| self.write(bytes))
    }
}

/// A position in the Raft log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogPosition {
    pub(crate) term: u64,
    /// The leader that proposed the entry.
    pub(crate) node: u64,
    pub(crate) index: u64,
}
layout!(struct LogPosition { term, node, index });

#[cfg(test)]
mod tests;
