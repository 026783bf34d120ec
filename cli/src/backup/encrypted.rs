//! Decrypts the file in which a command has kept an anchor's old saved state.

use crate::anchor::copy::private_file;
use crate::anchor::locate::anchor_options;
use crate::connection::Connection;
use crate::failure::Failure;
use quorate::anchor::SEALED_PREFIXES;
use std::fs::{self, File};
use std::io::Read;
use std::path::Path;
use tempfile::TempPath;

/// The first bytes of such a file.
pub(super) const PREFIX: &[u8; 5] = SEALED_PREFIXES[0];

/// Returns a temporary backup with the data of `file`, if that is encrypted.
pub(super) fn decrypt(file: &Path, connection: &Connection) -> Result<Option<TempPath>, Failure> {
    let mut head = [0; PREFIX.len()];
    // A named pipe can be read only once. The reader of backups reports a file that is unreadable.
    let has_head =
        file.is_file() && File::open(file).and_then(|mut file| file.read_exact(&mut head)).is_ok();
    if !has_head || head != *PREFIX {
        return Ok(None);
    }
    private_file(&anchor_options(connection)?.open_kept_copy(&fs::read(file)?)?).map(Some)
}
