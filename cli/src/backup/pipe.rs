//! Passes a backup through the standard streams. A temporary file lets it be verified first.

use super::encrypted;
use crate::connection::Connection;
use crate::failure::Failure;
use crate::input;
use crate::output::Output;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::Path;
use tempfile::{NamedTempFile, TempPath};

/// The first bytes of each backup.
const MAGIC: &[u8] = b"QBKP";

pub(super) fn check_output(out: Output) -> Result<(), Failure> {
    if out.is_json() || io::stdout().is_terminal() {
        let text = "with -, the backup is the standard output: use a pipe, and leave out --json";
        return Err(Failure::usage(text));
    }
    Ok(())
}

pub(super) fn send(file: &Path, out: Output) -> Result<(), Failure> {
    let mut file = BufReader::with_capacity(1 << 20, File::open(file)?);
    loop {
        let part = file.fill_buf()?;
        if part.is_empty() {
            return Ok(());
        }
        out.raw(part)?;
        let sent = part.len();
        file.consume(sent);
    }
}

/// Returns a temporary file with the backup, if `name` is the standard input or is encrypted.
pub(super) fn receive(name: &Path, connection: &Connection) -> Result<Option<TempPath>, Failure> {
    let copy = copy_input(name)?;
    Ok(encrypted::decrypt(copy.as_deref().unwrap_or(name), connection)?.or(copy))
}

/// Copies the standard input into a file, if `name` stands for it.
fn copy_input(name: &Path) -> Result<Option<TempPath>, Failure> {
    if !input::is_standard_input(name) {
        return Ok(None);
    }
    let mut head = Vec::new();
    if !io::stdin().is_terminal() {
        io::stdin().take(MAGIC.len() as u64).read_to_end(&mut head)?;
    }
    // Any other input may have no end.
    if head != MAGIC && head != encrypted::PREFIX[..MAGIC.len()] {
        return Err(Failure::usage("the standard input is no backup")
            .hint("check the command that writes it, and unpack a compressed one"));
    }
    let copy = || -> io::Result<TempPath> {
        let mut file = NamedTempFile::with_prefix(".quorate-backup-")?;
        io::copy(&mut head.as_slice().chain(io::stdin()), &mut file)?;
        Ok(file.into_temp_path())
    };
    copy().map(Some).map_err(|error| {
        let failure = Failure::from(error).context("cannot copy the backup into a temporary file");
        failure.hint("TMPDIR chooses its directory")
    })
}
