//! The formats of the record, of the saved state, and of the changes that follow the saved state.
//!
//! ```text
//! record        {"format":1,"checksum":<crc32c of the compact JSON of "record">,"record":{…}}
//!               and, unless they are empty, "notes":[<crc32c of the record and the notes>,{…}]
//!               and "waiting":[<crc32c of the record and the addresses>,[…]]
//!               and "timeline":[<crc32c of the record and the stamp>,{…}]
//! saved state   "QANC" ++ format: u8 ++ group name ++ position ++ data ++ crc32c
//! change        "QCHG" ++ format: u8 ++ position before ++ position after ++ changed rows ++ crc32c
//! ```
//!
//! The data is an excerpt (`src/mvcc/excerpt/`), which has no history. In format 2 of a saved state
//! or a change, the data or the rows are [sealed](super::sealing).
//!
//! Invariant: an object that cannot be decoded is an error, and never counts as missing.

use crate::api::locate::{GroupOrigin, LastEntry, Presence};
use crate::codec::layout::{Layout, layout};
use crate::fault::{Mutant, mutant};
use crate::types::{LostWrites, StoreTimeline};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use std::time::Duration;

/// The leader renews the permit at least this often in one permit.
pub(crate) const PERIODS: u32 = 6;
/// A longer permit is renewed as often as this one.
pub(crate) const PERMIT_DEFAULT: Duration = Duration::from_secs(30);
/// Notes and waiting addresses keep the record below this size.
const RECORD_BYTES_MAX: usize = 2048;
/// The room that the longest notes take in the record.
const NOTES_BYTES_MAX: usize = 128;
/// Each address of a dead replica slows the probes of the others down.
const WAITING_MAX: usize = 7;
const RECORD_FORMAT: u8 = 1;
const SAVED_STATE_MAGIC: &[u8; 4] = b"QANC";
const CHANGE_MAGIC: &[u8; 4] = b"QCHG";
/// The magic bytes with which an anchor's encrypted saved state and its encrypted changes begin.
pub const SEALED_PREFIXES: [&[u8; 5]; 2] = [b"QANC\x02", b"QCHG\x02"];

/// The format of a saved state or a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoredForm {
    Plain = 1,
    Sealed = 2,
}

/// Why the anchor could not be used. The text names the next step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum AnchorError {
    /// The store may work again by itself.
    Away(String),
    /// Only an operator can remove the cause.
    Refused(String),
    DamagedSavedState,
    DamagedRecord,
    /// The data is intact, and none of this process's secrets opens it.
    OtherSecret,
}

/// Names the only group that may serve.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AnchorRecord {
    pub(crate) name: String,
    /// A random number that each write replaces, unless it only records a save or adds notes.
    pub(crate) nonce: u64,
    pub(crate) phase: RecordPhase,
    /// `None` in a blank record.
    pub(crate) group: Option<RecordedGroup>,
    /// All permits end within this time after the write.
    pub(crate) permit_ms: u32,
    /// The group's revision at the write.
    pub(crate) revision: u64,
    /// The addresses of the members.
    pub(crate) members: Vec<String>,
    /// Data at this position, or at a later one, has all saved writes.
    pub(crate) saved: Option<DataPosition>,
    pub(crate) lost: Option<LostWrites>,
    #[serde(skip)]
    pub(crate) notes: RecordNotes,
    /// The addresses of replicas that have data, have no leader, and are not in `members`. The
    /// latest comes first. Like notes, they hold only for the nonce. They stand beside the notes,
    /// because version 0.1.5 would take a new field there for damage, and ignore all notes. A
    /// closed record has its last members here, for the case that it turns out to be stale.
    #[serde(skip)]
    pub(crate) waiting: Vec<String>,
    /// The timeline on which the nonce was written. It stands beside the notes too.
    #[serde(skip)]
    pub(crate) stamp: Option<StoreTimeline>,
    /// The timeline on which this process has read the record. It is not stored.
    #[serde(skip)]
    pub(crate) read_on: Option<StoreTimeline>,
}

/// What version 0.1.4 adds to a record. Notes hold only for the record's nonce, and no guarantee
/// needs them. Version 0.1.3 ignores them, and drops them with its next write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordNotes {
    /// Set if the writer renews more often than [`PERIODS`] times in the record's permit.
    pub(crate) period_ms: Option<u32>,
    /// For how long replicas have waited for the permit of this nonce to expire.
    pub(crate) watched_ms: u32,
    /// Whether an operator has said that no group runs.
    pub(crate) is_wait_ended: bool,
    /// Whether a replica reaches the store, but not the group.
    pub(crate) has_cut_off_replica: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RecordPhase {
    /// A replica has found no record. A group with a permit may exist nevertheless.
    #[default]
    Blank,
    /// The group has never had a permit.
    Claimed,
    Serving,
    /// The group has ended for good, and the saved state has all its writes.
    Closed,
}

/// A group. A recovered group is greater than its predecessors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct RecordedGroup {
    pub(crate) first_revision: u64,
    #[serde(serialize_with = "write_id", deserialize_with = "read_id")]
    pub(crate) id: u128,
}

/// The last log entry in a member's data or in a saved state. Newer data has the greater position.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct DataPosition {
    pub(crate) group: RecordedGroup,
    term: u64,
    leader: u64,
    index: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedState {
    pub(crate) name: String,
    pub(crate) position: DataPosition,
    pub(crate) data: Bytes,
}

/// The rows outside sessions that have changed between two positions in the log of one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AnchorChange {
    pub(crate) from: DataPosition,
    pub(crate) to: DataPosition,
    pub(crate) rows: Bytes,
}

layout!(struct AnchorChange { from, to, rows });
layout!(struct RecordedGroup { first_revision, id });
layout!(struct DataPosition { group, term, leader, index });
layout!(struct SavedState { name, position, data });

#[derive(Deserialize)]
struct FormatOnly {
    format: u64,
}

#[derive(Deserialize)]
struct SealedRecord {
    checksum: u32,
    record: AnchorRecord,
}

#[derive(Deserialize)]
struct SealedNotes {
    notes: (u32, RecordNotes),
}

#[derive(Deserialize)]
struct SealedWaiting {
    waiting: (u32, Vec<String>),
}

#[derive(Deserialize)]
struct SealedStamp {
    timeline: (u32, StoreTimeline),
}

/// The checksum and the JSON of a field that stands beside the record.
fn beside_record(field: &impl Serialize, of_record: u32) -> (u32, String) {
    let json = serde_json::to_string(field).expect("the field has no map");
    (crc32c::crc32c_append(of_record, json.as_bytes()), json)
}

impl AnchorRecord {
    pub(crate) fn names(&self, group: u128) -> bool {
        self.group.is_some_and(|named| named.id == group)
    }

    pub(crate) fn is_open_for(&self, group: u128) -> bool {
        self.names(group) && self.phase != RecordPhase::Closed
    }

    /// The addresses at which replicas with data may answer.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &String> {
        // A silent address would delay the claim that may follow a shutdown at once.
        let waiting = if self.phase == RecordPhase::Closed { &[][..] } else { &self.waiting };
        self.members.iter().chain(waiting)
    }

    /// Whether the store has failed over since the nonce was written, and may have lost later ones.
    pub(crate) fn is_stale(&self) -> bool {
        self.stamp.zip(self.read_on).is_some_and(|(stamp, read_on)| stamp != read_on)
    }

    /// Rule 16: this record as it counts on `timeline`. A stale one keeps nothing that would
    /// shorten the wait for a permit.
    pub(super) fn on_timeline(mut self, timeline: Option<StoreTimeline>) -> Self {
        self.read_on = timeline;
        let Some(timeline) = timeline else { return self };
        // The record is a blank, is from a dump, or its writer could not read the timeline.
        if self.stamp.is_none_or(|stamp| stamp.system != timeline.system) {
            self.stamp = Some(timeline);
        }
        if mutant(Mutant::StaleRecordIsTrusted) {
            self.stamp = Some(timeline);
        }
        if self.is_stale() {
            self.notes = RecordNotes { watched_ms: 0, is_wait_ended: false, ..self.notes };
            if self.phase == RecordPhase::Closed {
                self.phase = RecordPhase::Serving;
            }
        }
        self
    }

    /// This record with `address` among the waiting ones, in place of the oldest if there is no
    /// room. `None` if the address does not fit even alone.
    pub(crate) fn with_waiting(&self, address: &str) -> Option<Self> {
        let mut record = Self { notes: RecordNotes::default(), ..self.clone() };
        record.waiting.insert(0, address.to_owned());
        record.waiting.truncate(WAITING_MAX);
        while record.encode().len() + NOTES_BYTES_MAX >= RECORD_BYTES_MAX {
            record.waiting.pop()?;
        }
        if record.waiting.is_empty() {
            return None;
        }
        Some(Self { notes: self.notes, ..record })
    }

    /// The last saved entry, if it is in the log of `group`.
    pub(crate) fn saved_in(&self, group: u128) -> Option<LastEntry> {
        self.saved?.entry_of(group)
    }

    pub(crate) fn permit(&self) -> Duration {
        Duration::from_millis(self.permit_ms.into())
    }

    /// The interval at which a working leader renews this record.
    pub(crate) fn period(&self) -> Duration {
        self.notes.period_ms.map_or(self.permit() / PERIODS, |ms| Duration::from_millis(ms.into()))
    }

    /// Whether the group has never had a permit, and its claimant has waited out all earlier ones.
    pub(crate) fn has_only_dead_sessions(&self) -> bool {
        let has_waited = self.lost.map(|lost| lost.before.get()) == Some(self.revision);
        self.phase == RecordPhase::Claimed && has_waited
    }

    /// Whether the group, or a predecessor, has begun with data that no save has reached yet. Each
    /// claim after a wait notes the revision of its data in [`Self::lost`], and 0 if it has none.
    pub(crate) fn has_unsaved_origin(&self) -> bool {
        let has_begun_with_data = self.lost.is_some_and(|lost| lost.after.get() > 0);
        // A blank replaces a record that an operator may have deleted to accept a loss.
        has_begun_with_data && self.saved.is_none() && self.group.is_some()
    }

    fn json(&self) -> String {
        serde_json::to_string(self).expect("the record has no map")
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let json = self.json();
        let checksum = crc32c::crc32c(json.as_bytes());
        let mut notes = String::new();
        if self.notes != RecordNotes::default() {
            let (checksum, json) = beside_record(&self.notes, checksum);
            notes = format!(r#","notes":[{checksum},{json}]"#);
        }
        if !self.waiting.is_empty() {
            let (checksum, addresses) = beside_record(&self.waiting, checksum);
            notes += &format!(r#","waiting":[{checksum},{addresses}]"#);
        }
        if let Some(stamp) = &self.stamp {
            let (checksum, json) = beside_record(stamp, checksum);
            notes += &format!(r#","timeline":[{checksum},{json}]"#);
        }
        format!(r#"{{"format":{RECORD_FORMAT},"checksum":{checksum},"record":{json}{notes}}}"#)
            .into_bytes()
    }

    /// Fails unless the record is intact, and belongs to the group `name`.
    pub(super) fn decode(bytes: &[u8], name: &str) -> Result<Self, AnchorError> {
        let record = Self::decode_any(bytes)?;
        check_name("record", &record.name, name).map(|()| record)
    }

    pub(crate) fn decode_any(bytes: &[u8]) -> Result<Self, AnchorError> {
        if let Ok(FormatOnly { format }) = serde_json::from_slice(bytes) {
            check_format("record", format, RECORD_FORMAT)?;
        }
        let is_intact =
            |found: &SealedRecord| crc32c::crc32c(found.record.json().as_bytes()) == found.checksum;
        let sealed = serde_json::from_slice(bytes).ok().filter(is_intact);
        let SealedRecord { checksum, mut record } = sealed.ok_or(AnchorError::DamagedRecord)?;
        if let Ok(SealedNotes { notes: (expected, notes) }) = serde_json::from_slice(bytes)
            && beside_record(&notes, checksum).0 == expected
        {
            record.notes = notes;
        }
        if let Ok(SealedWaiting { waiting: (expected, addresses) }) = serde_json::from_slice(bytes)
            && beside_record(&addresses, checksum).0 == expected
        {
            record.waiting = addresses;
        }
        if let Ok(SealedStamp { timeline: (expected, stamp) }) = serde_json::from_slice(bytes)
            && beside_record(&stamp, checksum).0 == expected
        {
            record.stamp = Some(stamp);
        }
        Ok(record)
    }
}

impl SavedState {
    pub(super) fn encode(&self, form: StoredForm) -> Vec<u8> {
        frame(SAVED_STATE_MAGIC, form, self)
    }

    /// Fails unless the saved state is intact, and belongs to the group `name`.
    pub(crate) fn decode(bytes: &[u8], name: &str) -> Result<(Self, StoredForm), AnchorError> {
        let (saved_state, form) = unframe::<Self>(SAVED_STATE_MAGIC, bytes)?;
        check_name("saved state", &saved_state.name, name)?;
        Ok((saved_state, form))
    }

    pub(super) fn decode_any(bytes: &[u8]) -> Result<(Self, StoredForm), AnchorError> {
        unframe(SAVED_STATE_MAGIC, bytes)
    }
}

impl AnchorChange {
    pub(super) fn encode(&self, form: StoredForm) -> Vec<u8> {
        frame(CHANGE_MAGIC, form, self)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<(Self, StoredForm), AnchorError> {
        unframe(CHANGE_MAGIC, bytes)
    }
}

fn frame(magic: &[u8; 4], form: StoredForm, object: &impl Layout) -> Vec<u8> {
    let mut bytes = magic.to_vec();
    bytes.push(form as u8);
    object.write(&mut bytes);
    crc32c::crc32c(&bytes).write(&mut bytes);
    bytes
}

fn unframe<T: Layout>(magic: &[u8; 4], bytes: &[u8]) -> Result<(T, StoredForm), AnchorError> {
    let (checked, checksum) = bytes.split_last_chunk().ok_or(AnchorError::DamagedSavedState)?;
    let is_intact = crc32c::crc32c(checked).to_be_bytes() == *checksum;
    let (true, Some([format, body @ ..])) = (is_intact, checked.strip_prefix(magic)) else {
        return Err(AnchorError::DamagedSavedState);
    };
    check_format("saved state", (*format).into(), StoredForm::Sealed as u8)?;
    let is_sealed = *format == StoredForm::Sealed as u8;
    let object = T::from_bytes(Bytes::copy_from_slice(body));
    let form = if is_sealed { StoredForm::Sealed } else { StoredForm::Plain };
    Ok((object.map_err(|_| AnchorError::DamagedSavedState)?, form))
}

fn check_format(object: &str, format: u64, newest: u8) -> Result<(), AnchorError> {
    if format <= newest.into() {
        return Ok(());
    }
    Err(AnchorError::Refused(format!(
        "the anchor's {object} has format {format}, and this version of quorate knows only \
         {newest}: run the newer version that has written it"
    )))
}

fn check_name(object: &str, found: &str, own: &str) -> Result<(), AnchorError> {
    if found == own {
        return Ok(());
    }
    Err(AnchorError::Refused(format!(
        "the anchor's {object} belongs to the group {found:?}, not to {own:?}: give each service \
         an anchor of its own, or correct group_name"
    )))
}

fn write_id<S: Serializer>(id: &u128, out: S) -> Result<S::Ok, S::Error> {
    out.collect_str(&format_args!("{id:032x}"))
}

fn read_id<'de, D: Deserializer<'de>>(input: D) -> Result<u128, D::Error> {
    u128::from_str_radix(&String::deserialize(input)?, 16).map_err(serde::de::Error::custom)
}

impl From<GroupOrigin> for RecordedGroup {
    fn from(origin: GroupOrigin) -> Self {
        Self { first_revision: origin.revision, id: origin.id }
    }
}

impl From<RecordedGroup> for GroupOrigin {
    fn from(group: RecordedGroup) -> Self {
        Self { id: group.id, revision: group.first_revision }
    }
}

impl DataPosition {
    pub(crate) fn new(group: GroupOrigin, LastEntry { term, leader, index }: LastEntry) -> Self {
        Self { group: group.into(), term, leader, index }
    }

    pub(crate) fn index(self) -> u64 {
        self.index
    }

    /// The entry at this position, if that is in the log of `group`.
    pub(crate) fn entry_of(self, group: u128) -> Option<LastEntry> {
        let Self { term, leader, index, .. } = self;
        (self.group.id == group).then_some(LastEntry { term, leader, index })
    }

    /// The position of the data of `node`, if it has any.
    pub(crate) fn of(node: &Presence) -> Option<Self> {
        Some(Self::new(node.group?, node.member.as_ref()?.last_entry?))
    }
}

impl fmt::Display for AnchorError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Away(text) | Self::Refused(text) => f.write_str(text),
            Self::DamagedSavedState => f.write_str(
                "the anchor's saved state is damaged: start a replica that still has its \
                 directory, or restore a file with `quorate restore FILE --into-anchor`, or give \
                 up all data with `quorate anchor accept-loss`",
            ),
            Self::OtherSecret => f.write_str(
                "the anchor's saved state is encrypted, and this process has no secret that opens \
                 it: set QUORATE_SECRET, or with certificates QUORATE_ANCHOR_KEY, as the last \
                 replicas had it. After a change of the secret, list the old one too. If it is \
                 lost, add --secret-is-lost to `quorate restore FILE --into-anchor`, or to \
                 `quorate anchor accept-loss`, which gives up all data",
            ),
            Self::DamagedRecord => f.write_str(
                "the anchor's record is damaged: delete the record, which loses nothing, or go on \
                 from the saved state with `quorate anchor accept-loss`",
            ),
        }
    }
}

#[cfg(test)]
mod tests;
