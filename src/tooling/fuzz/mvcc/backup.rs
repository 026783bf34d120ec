//! Fuzzes backup files.
//!
//! If the restore refuses a file, the error must say that the file is damaged or has an unsupported version, and never
//! that the disk has failed. A restored state must pass all checks and accept further commands.

use super::super::Store;
#[cfg(test)]
use super::super::backup::BackupOrigin;
use super::super::backup::BackupVerifier;
use super::super::restore::Restorer;
use super::snapshot::{apply_more, check, repaired};
use super::{MAP_BYTES, close, emptied};
use crate::error::{Fault, Reason};
use crate::lmdb::Sync;
use std::path::Path;

/// Verifies and restores the input as a backup file. The first input byte selects whether to correct the backup's
/// checksums first, and into how many pieces to split the backup.
pub(crate) fn backup(dir: &Path, input: &[u8]) {
    let Some((how, bytes)) = input.split_first() else { return };
    let bytes = if how & 1 == 1 { repaired_backup(bytes) } else { bytes.to_vec() };
    let cut = (bytes.len() / (1 + usize::from(how >> 1) % 8)).max(1);
    let inspected = inspect(&bytes, cut);
    match restore(dir, &bytes, cut) {
        Ok(store) => {
            let info = inspected.expect("what can be restored was looked at");
            assert_eq!(info.bytes, bytes.len() as u64);
            check(&store);
            apply_more(&store);
            close(store);
        }
        Err(fault) => assert!(is_refusal(&fault), "a backup is no fault of this member: {fault}"),
    }
}

fn inspect(bytes: &[u8], cut: usize) -> Result<crate::types::BackupInfo, Fault> {
    let mut verifier = BackupVerifier::new();
    let read = bytes.chunks(cut).try_for_each(|piece| verifier.inspect(piece));
    let inspected = read.and_then(|()| verifier.info());
    if let Err(fault) = &inspected {
        assert!(is_refusal(fault), "{fault}");
        if let Reason::BackupDamaged { offset, .. } = fault.reason() {
            assert!(*offset <= bytes.len() as u64, "{fault}");
        }
    }
    inspected
}

fn restore(dir: &Path, bytes: &[u8], cut: usize) -> Result<Store, Fault> {
    let mut restorer = Restorer::new_with(&emptied(dir), MAP_BYTES, 1000, Sync::Never)?;
    bytes.chunks(cut).try_for_each(|piece| restorer.push(piece))?;
    restorer.finish().map(|(store, _)| store)
}

/// Whether the fault blames the backup file and not this member. That includes `BadOption`: a restore adds an offset to
/// the revision of the backup, and reports `BadOption` if the sum is too large.
fn is_refusal(fault: &Fault) -> bool {
    let reason = fault.reason();
    matches!(
        reason,
        Reason::BackupDamaged { .. } | Reason::UnreadableFormat { .. } | Reason::BadOption { .. }
    )
}

/// Replaces the checksums of the header and the rows by correct ones.
fn repaired_backup(bytes: &[u8]) -> Vec<u8> {
    const LENGTH_AT: usize = 21;
    let length = bytes.get(LENGTH_AT..).and_then(<[u8]>::first_chunk);
    let length = length.map_or(0, |length| u32::from_be_bytes(*length) as usize);
    let Some((header, rest)) = bytes.split_at_checked((LENGTH_AT + 4).saturating_add(length))
    else {
        return bytes.to_vec();
    };
    let sum = crc32c::crc32c(header).to_be_bytes();
    [header, &sum, &repaired(rest.get(4..).unwrap_or_default())].concat()
}

#[cfg(test)]
pub(crate) fn seeds() -> Vec<(String, Vec<u8>)> {
    let stream = super::snapshot::stream_of_everything();
    let origin = BackupOrigin::new(1 << 100, "group".into());
    let header = origin.header().unwrap();
    let whole = [&header, &stream[..]].concat();
    let seed = |how: u8, name: &str, bytes: &[u8]| (name.to_owned(), [&[how], bytes].concat());
    vec![
        seed(0, "whole", &whole),
        seed(1, "whole-sealed", &whole),
        seed(7, "whole-in-pieces", &whole),
        seed(0, "cut-off", &whole[..whole.len() - 1]),
        seed(0, "header-cut-off", &header[..header.len() - 1]),
        seed(0, "no-header", &stream),
        seed(0, "a-newer-version", b"QBKP\x05"),
        seed(0, "a-wild-length", &[&header[..21], &[0xff; 40]].concat()),
    ]
}
