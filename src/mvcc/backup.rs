//! Backups: the state of a group in a file that can be read without the group.
//!
//! A backup is a [snapshot](super::snapshot) after a header that identifies the group:
//!
//! ```text
//! backup    "QBKP" ++ version: u8 ++ group: u128 ++ name length: u32 ++ name ++ crc32c of everything before: u32
//!           ++ snapshot: "QSNP" …, up to its trailer, and nothing after it
//! ```
//!
//! It has no history, which a restore would drop. Backups of releases up to 0.2.0 have one.
//!
//! Version 2 has [`BackupOrigin::confirmed`] as a `u64` after the name. A backup without that
//! revision is written as version 1, so that all releases can read it. A backup with it is *stale*:
//! the group may have acknowledged writes that it lacks. Versions 3 and 4 have the fields of 1 and 2,
//! and stand for [`BackupOrigin::is_replaced`].
//!
//! [`BackupReader`] produces a backup from a [`View`]. [`BackupVerifier`] checks one that arrives in pieces of any
//! size, and trusts nothing in it. The reader passes its own output to a verifier, so that damaged rows are noticed
//! when the backup is taken and not only when it is restored.
//!
//! The verifier also checks that [the rows match each other](super::totals). Whether the named leases exist is checked
//! only when the backup is restored.
//!
//! Invariants
//! - The error for a damaged backup contains the byte offset of the damage, and the row if it is known.
//! - A verifier holds only the current piece, the header and one row in memory.

use super::head::Head;
use super::records::{MembershipRow, Table};
use super::snapshot::{SnapshotParser, SnapshotReader, SnapshotRefusal, SnapshotRow};
use super::store::Store;
use super::totals::StreamTotals;
use super::view::View;
use crate::api::level::Level;
use crate::codec::layout::{Input, Layout, Malformed};
use crate::error::{Fault, Reason};
use crate::types::{BackupInfo, Revision};
use bytes::{Bytes, BytesMut};

const MAGIC: &[u8; 4] = b"QBKP";
const VERSION: u8 = 1;
const VERSION_WITH_TAIL: u8 = 2;
const VERSION_REPLACING: u8 = 3;
const VERSION_REPLACING_WITH_TAIL: u8 = 4;
/// The size of the fields before the name: magic, version, group, and the length of the name.
const FIXED_BYTES: usize = MAGIC.len() + 1 + 16 + 4;
/// The maximum length of a group name. Groups with a longer name cannot be created.
const NAME_BYTES_MAX: usize = 1 << 20;
const SUM_BYTES: usize = 4;

/// The group that a backup comes from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct BackupOrigin {
    pub(crate) group: u128,
    pub(crate) name: String,
    /// Set if the group may have given the revisions after this one to other writes than those in
    /// the backup. A restore gives the keys of those writes new revisions.
    pub(crate) confirmed: Option<Revision>,
    /// Whether an operator has given the group up, so that one which is restored from this backup replaces it.
    pub(crate) is_replaced: bool,
}

impl BackupOrigin {
    pub(crate) fn new(group: u128, name: String) -> Self {
        Self { group, name, confirmed: None, is_replaced: false }
    }

    /// For the backup of `info`, which is not stale: the size of its header, and the header that
    /// makes it stale. All its revisions are confirmed, so a restore gives the same state.
    pub(crate) fn stale_header(info: &BackupInfo) -> Result<(usize, Bytes), Fault> {
        let old = Self::new(info.group, info.group_name.clone());
        Ok((old.header()?.len(), Self { confirmed: Some(info.revision), ..old }.header()?))
    }

    pub(super) fn header(&self) -> Result<Bytes, Fault> {
        if self.name.len() > NAME_BYTES_MAX {
            let detail = "the name of the group is too long for a backup".to_owned();
            return Err(Fault::from_reason(Reason::BadOption { detail }));
        }
        let mut header = MAGIC.to_vec();
        let version = match (self.is_replaced, self.confirmed) {
            (false, None) => VERSION,
            (false, Some(_)) => VERSION_WITH_TAIL,
            (true, None) => VERSION_REPLACING,
            (true, Some(_)) => VERSION_REPLACING_WITH_TAIL,
        };
        version.write(&mut header);
        self.group.write(&mut header);
        self.name.write(&mut header);
        self.confirmed.iter().for_each(|it| it.get().write(&mut header));
        crc32c::crc32c(&header).write(&mut header);
        Ok(header.into())
    }
}

/// Reads a state as a backup. The reader holds a [`View`], which keeps LMDB from reusing freed pages, so writes make
/// the LMDB file grow until the reader is dropped.
#[derive(Debug)]
pub(crate) struct BackupReader {
    header: Option<Bytes>,
    rows: SnapshotReader,
    verifier: BackupVerifier,
}

impl BackupReader {
    /// Creates a reader. The view must have no changes that are only in memory and not yet flushed to disk.
    pub(crate) fn new(view: View, origin: &BackupOrigin) -> Result<Self, Fault> {
        let (header, rows) = (Some(origin.header()?), SnapshotReader::without_history(view));
        Ok(Self { header, rows, verifier: BackupVerifier::new() })
    }

    /// The store (the state on disk) from which the backup is read.
    pub(crate) fn store(&self) -> Store {
        self.rows.store()
    }

    /// The next piece of the backup, of about `bytes_max` bytes. `None` at the end.
    pub(crate) fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Fault> {
        let chunk = match self.header.take() {
            Some(header) => Some(header),
            None => self.rows.next_chunk(bytes_max)?,
        };
        if let Some(chunk) = &chunk {
            self.verifier.push(chunk, |_| Ok(())).map_err(of_this_member)?;
        }
        Ok(chunk)
    }

    /// Checks that the backup is complete and correct, and returns its description.
    pub(crate) fn finish(self) -> Result<BackupInfo, Fault> {
        self.verifier.finish().map(|found| found.info).map_err(of_this_member)
    }
}

/// Converts a `BackupDamaged` error to one that reports this member's state as damaged. The rows of the backup were
/// just read from the member's disk, so the damage is there.
fn of_this_member(fault: Fault) -> Fault {
    match fault.reason() {
        Reason::BackupDamaged { detail, .. } => Fault::damaged(detail.clone()),
        _ => fault,
    }
}

/// The description and the metadata of a backup that has passed all checks.
#[derive(Clone, Debug)]
pub(super) struct VerifiedBackup {
    pub(super) info: BackupInfo,
    pub(super) head: Head,
    pub(super) confirmed: Option<Revision>,
    pub(super) membership: Option<MembershipRow>,
}

/// Checks a backup that arrives in pieces.
#[derive(Debug)]
pub(crate) struct BackupVerifier {
    /// Buffers the received bytes until the header is complete.
    header: BytesMut,
    origin: Option<BackupOrigin>,
    rows: SnapshotParser,
    totals: StreamTotals,
    bytes: u64,
}

impl BackupVerifier {
    pub(crate) fn new() -> Self {
        let (header, origin, totals) = (BytesMut::new(), None, StreamTotals::new());
        Self { header, origin, rows: SnapshotParser::new(), totals, bytes: 0 }
    }

    /// Adds the next bytes, and calls `visit` for each row that is now complete.
    pub(super) fn push(
        &mut self,
        chunk: &[u8],
        mut visit: impl FnMut(&SnapshotRow) -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        self.bytes += chunk.len() as u64;
        if self.origin.is_some() {
            self.rows.push(chunk);
        } else {
            self.header.extend_from_slice(chunk);
            self.read_header()?;
        }
        while let Some(row) = self.rows.next().map_err(|refused| self.refusal(refused))? {
            let row_id = (row.table, row.key.clone());
            let counted = self.totals.count(row.table, &row.key, &row.row);
            counted.map_err(|what| self.refusal(self.rows.damaged(what, Some(row_id))))?;
            visit(&row)?;
        }
        Ok(())
    }

    /// Checks the next bytes of the backup, and discards their rows.
    pub(crate) fn inspect(&mut self, chunk: &[u8]) -> Result<(), Fault> {
        self.push(chunk, |_| Ok(()))
    }

    /// The group that a restore of this backup replaces, if the header has arrived and names one.
    pub(super) fn replaced_group(&self) -> Option<u128> {
        self.origin.as_ref().filter(|origin| origin.is_replaced).map(|origin| origin.group)
    }

    /// Ends the verification. Returns the description of the backup, or an error if it is incomplete or damaged.
    pub(crate) fn info(self) -> Result<BackupInfo, Fault> {
        self.finish().map(|found| found.info)
    }

    /// Like [`Self::info`], and also returns whether the backup is stale.
    pub(crate) fn info_with_staleness(self) -> Result<(BackupInfo, bool), Fault> {
        self.finish().map(|found| (found.info, found.confirmed.is_some()))
    }

    /// Like [`Self::info`], but returns the format level of the state.
    pub(crate) fn level(self) -> Result<Level, Fault> {
        self.finish().map(|found| found.head.level)
    }

    pub(super) fn finish(self) -> Result<VerifiedBackup, Fault> {
        if self.origin.is_none() {
            return Err(damaged("the backup ends within its header", self.bytes, None));
        }
        self.rows.finish().map_err(|refused| self.refusal(refused))?;
        let checked = self.totals.check();
        let head = checked.map_err(|what| self.refusal(self.rows.damaged(what, None)))?;
        let BackupOrigin { group, name, confirmed, .. } = self.origin.unwrap_or_default();
        let info = BackupInfo {
            group_name: name,
            group,
            revision: head.revision,
            compact_revision: head.compact_revision,
            keys: head.keys,
            leases: self.totals.leases,
            bytes: self.bytes,
            state_hash: head.state_hash(),
        };
        Ok(VerifiedBackup { info, head, confirmed, membership: self.totals.membership })
    }

    /// Parses the header when it is complete, and passes the remaining bytes on to the snapshot parser.
    fn read_header(&mut self) -> Result<(), Fault> {
        let there = self.header.len().min(MAGIC.len());
        if self.header[..there] != MAGIC[..there] {
            return Err(foreign(&self.header));
        }
        let Some(&version) = self.header.get(MAGIC.len()) else { return Ok(()) };
        if !(VERSION..=VERSION_REPLACING_WITH_TAIL).contains(&version) {
            return Err(Fault::format(format!(
                "the backup has version {version}, but this program supports only versions \
                 {VERSION} to {VERSION_REPLACING_WITH_TAIL}"
            )));
        }
        let Some((_, length)) =
            self.header.get(..FIXED_BYTES).and_then(<[u8]>::split_last_chunk::<4>)
        else {
            return Ok(());
        };
        let length = u32::from_be_bytes(*length) as usize;
        let offset = (FIXED_BYTES - size_of::<u32>()) as u64;
        if length > NAME_BYTES_MAX {
            return Err(damaged("the name of the group is too long", offset, None));
        }
        let header_end = header_bytes(length, has_tail(version));
        if self.header.len() < header_end + SUM_BYTES {
            return Ok(());
        }
        let header = self.header.split_to(header_end + SUM_BYTES).freeze();
        let origin = read_origin(&header, header_end);
        self.origin = Some(origin.map_err(|Malformed| damaged("the header is damaged", 0, None))?);
        self.rows.push(&std::mem::take(&mut self.header));
        Ok(())
    }

    /// Converts an error of the snapshot parser to a fault whose offset counts from the start of the backup.
    fn refusal(&self, refused: SnapshotRefusal) -> Fault {
        let header = self
            .origin
            .as_ref()
            .map_or(0, |it| header_bytes(it.name.len(), it.confirmed.is_some()));
        let begin = (header + SUM_BYTES) as u64;
        match refused {
            SnapshotRefusal::Version(text) => Fault::format(text),
            SnapshotRefusal::Damaged { what, offset, row } => {
                damaged(what, begin + offset, row.as_ref())
            }
        }
    }
}

fn has_tail(version: u8) -> bool {
    [VERSION_WITH_TAIL, VERSION_REPLACING_WITH_TAIL].contains(&version)
}

/// The size of a header without its checksum.
fn header_bytes(name_bytes: usize, has_tail: bool) -> usize {
    FIXED_BYTES + name_bytes + if has_tail { size_of::<u64>() } else { 0 }
}

fn read_origin(header: &Bytes, header_end: usize) -> Result<BackupOrigin, Malformed> {
    let mut input = Input::new(header.clone());
    input.take(MAGIC.len())?;
    let version = u8::read(&mut input)?;
    let (group, name) = (u128::read(&mut input)?, String::read(&mut input)?);
    let confirmed =
        has_tail(version).then(|| u64::read(&mut input).map(Revision::from)).transpose()?;
    let sum = u32::read(&mut input)?;
    if sum == crc32c::crc32c(&header[..header_end]) {
        Ok(BackupOrigin { group, name, confirmed, is_replaced: version >= VERSION_REPLACING })
    } else {
        Err(Malformed)
    }
}

fn damaged(what: &str, offset: u64, row: Option<&(Table, Bytes)>) -> Fault {
    let location =
        row.map(|(table, key)| format!(", in table {}, row {}", table.name(), key.escape_ascii()));
    let detail = format!("{what}: at byte {offset}{}", location.unwrap_or_default());
    Fault::from_reason(Reason::BackupDamaged { offset, detail })
}

/// The fault for a file that begins with `start`, which is not how a backup begins.
fn foreign(start: &[u8]) -> Fault {
    // etcd's snapshot is a file of bbolt, which has these bytes after the header of its first page.
    if start.get(16..20) != Some(&[0xed, 0xda, 0x0c, 0xed]) {
        return damaged("this is not a backup", 0, None);
    }
    let detail = "this is not a backup of quorate, but looks like a snapshot of etcd. To move its keys, run \
                  `etcdutl snapshot restore`, start etcd on that directory, and make a backup with \
                  `quorate-etcd copy --from URL --to FILE`";
    Fault::from_reason(Reason::BackupDamaged { offset: 0, detail: detail.to_owned() })
}
