//! The records of the log: entries, truncations, and values such as the vote.
//!
//! ```text
//! record   length: u32 ++ what: u8 ++ content        the length is that of the content
//!          1 entry       as in `format.rs`
//!          2 truncate    from: u64                    removes the entries from this index on
//!          3 value       name: u8 ++ value            replaces the earlier value of that name
//!          4 begin       next: u64 ++ blocks: u32     the first record of a segment: the index of the next entry, and
//!                                                     how many blocks of the previous segment are valid
//! ```
//!
//! Records have no checksums of their own. A segment (a file of the log) stores them in blocks that have checksums.

use crate::codec::layout::{Input, Layout, Malformed};
use crate::raft::{Entry, LogId};
use bytes::Bytes;

/// The keys of the values that the log stores beside its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub(crate) enum Meta {
    Vote = 1,
    Committed = 2,
    Purged = 3,
    /// The incarnation: a random number that identifies this data directory, drawn when the directory was made.
    Identity = 4,
    /// The founding record, which lists the members that created the group. Only founding members store this value.
    Founding = 5,
    /// Stored by a member that joined the group later: its node id and address, and the group's founding record.
    Joined = 6,
}

impl Meta {
    pub(super) const ALL: [Self; 6] =
        [Self::Vote, Self::Committed, Self::Purged, Self::Identity, Self::Founding, Self::Joined];
}

const ENTRY: u8 = 1;
const TRUNCATE: u8 = 2;
const VALUE: u8 = 3;
const BEGIN: u8 = 4;

/// The size of a record's header, in bytes.
pub(super) const HEAD: usize = 4 + 1;

/// A parsed record.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum LogRecord {
    /// The log index of an entry, and the position of its bytes in the buffer that was parsed. The entry itself is
    /// parsed only when it is needed.
    Entry {
        index: u64,
        at: usize,
        length: usize,
    },
    Truncate {
        from: u64,
    },
    Value {
        name: Meta,
        value: Bytes,
    },
    Begin {
        next: u64,
        blocks: u32,
    },
}

/// Appends a record with the entry to `out`. Returns the byte offset and the length of the encoded entry.
pub(super) fn write_entry(entry: &Entry, out: &mut Vec<u8>) -> (usize, usize) {
    write(ENTRY, out, |out| entry.write(out))
}

pub(super) fn write_truncate(from: u64, out: &mut Vec<u8>) {
    write(TRUNCATE, out, |out| from.write(out));
}

pub(super) fn write_value(name: Meta, value: &[u8], out: &mut Vec<u8>) {
    write(VALUE, out, |out| {
        out.push(name as u8);
        out.extend_from_slice(value);
    });
}

pub(super) fn write_begin(next: u64, blocks: u32, out: &mut Vec<u8>) {
    write(BEGIN, out, |out| {
        next.write(out);
        blocks.write(out);
    });
}

fn write(what: u8, out: &mut Vec<u8>, content: impl FnOnce(&mut Vec<u8>)) -> (usize, usize) {
    let begin = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, what]);
    content(out);
    let at = begin + HEAD;
    let length = out.len() - at;
    let head = u32::try_from(length).expect("limits keep every length below 4 GiB");
    out[begin..begin + 4].copy_from_slice(&head.to_be_bytes());
    (at, length)
}

/// Parses the record at the byte offset `at`. Returns the record, and the offset of the next record.
pub(super) fn read(bytes: &Bytes, at: usize) -> Result<(LogRecord, usize), Malformed> {
    let mut input = Input::new(bytes.slice(at.min(bytes.len())..));
    let (length, what) = (u32::read(&mut input)? as usize, u8::read(&mut input)?);
    let content = input.take(length)?;
    let begin = at + HEAD;
    let record = match what {
        ENTRY => LogRecord::Entry { index: entry_index(content)?, at: begin, length },
        TRUNCATE => LogRecord::Truncate { from: u64::from_bytes(content)? },
        VALUE => {
            let mut content = Input::new(content);
            let number = u8::read(&mut content)?;
            let name = Meta::ALL.into_iter().find(|name| *name as u8 == number);
            LogRecord::Value { name: name.ok_or(Malformed)?, value: content.rest() }
        }
        BEGIN => {
            let (next, blocks) = Layout::from_bytes(content)?;
            LogRecord::Begin { next, blocks }
        }
        _ => return Err(Malformed),
    };
    Ok((record, begin + length))
}

/// Reads only the index of an entry. An entry begins with a format version and its log id.
fn entry_index(entry: Bytes) -> Result<u64, Malformed> {
    let mut input = Input::new(entry);
    let _version = u8::read(&mut input)?;
    Ok(LogId::read(&mut input)?.index)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::LogPosition;
    use crate::raft::EntryPayload;
    use crate::raft::format::log_id;

    #[test]
    fn each_kind_of_record_encodes_to_the_expected_bytes_and_is_read_back() {
        let mut out = Vec::new();
        let entry =
            Entry::new(log_id(LogPosition { term: 1, node: 2, index: 3 }), EntryPayload::Blank);
        assert_eq!(write_entry(&entry, &mut out), (5, 26));
        write_truncate(7, &mut out);
        write_value(Meta::Identity, b"me", &mut out);
        write_begin(9, 8, &mut out);
        let golden = [
            &[0, 0, 0, 26, 1, 1][..],
            &[0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 1],
            &[0, 0, 0, 8, 2, 0, 0, 0, 0, 0, 0, 0, 7],
            &[0, 0, 0, 3, 3, 4, b'm', b'e'],
            &[0, 0, 0, 12, 4, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 8],
        ];
        assert_eq!(out, golden.concat());

        let (bytes, mut at, mut records) = (Bytes::from(out), 0, Vec::new());
        while at < bytes.len() {
            let (record, next) = read(&bytes, at).unwrap();
            records.push(record);
            at = next;
        }
        let value = LogRecord::Value { name: Meta::Identity, value: Bytes::from_static(b"me") };
        assert_eq!(
            records,
            [
                LogRecord::Entry { index: 3, at: 5, length: 26 },
                LogRecord::Truncate { from: 7 },
                value,
                LogRecord::Begin { next: 9, blocks: 8 },
            ]
        );
    }

    #[test]
    fn malformed_records_are_rejected() {
        for bytes in [
            &[][..],
            &[0, 0, 0, 1, 2],
            &[0, 0, 0, 0, 9],
            &[0, 0, 0, 1, 3, 0],
            &[0, 0, 0, 7, 2, 0, 0, 0, 0, 0, 0, 0],
            &[255, 255, 255, 255, 1, 1],
        ] {
            assert!(read(&Bytes::copy_from_slice(bytes), 0).is_err(), "{bytes:?}");
        }
        assert!(read(&Bytes::new(), 9).is_err());
    }
}
