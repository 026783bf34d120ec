//! Runs the command of `watch -- COMMAND` for one change.

use crate::failure::{Exit, Failure};
use quorate::Revision;
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, ErrorKind, Seek, Write};
use std::os::unix::ffi::OsStrExt;
use tokio::process::Command;

/// Linux refuses to start a program with a variable of twice this size.
const VARIABLE_BYTES_MAX: usize = 64 * 1024;

pub(crate) struct Change<'a> {
    pub(crate) revision: Revision,
    pub(crate) kind: &'a str,
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
    /// Whether this is a key that existed when the watch began. Its revision may be compacted.
    pub(crate) is_existing: bool,
}

/// Unlike a pipe, a file gives the command the whole value even if a signal ends `watch`.
fn file_with(value: &[u8]) -> io::Result<File> {
    let mut file = tempfile::tempfile()?;
    file.write_all(value)?;
    file.rewind()?;
    Ok(file)
}

/// Waits for the end of the command.
pub(crate) async fn run(
    program: &OsStr,
    arguments: &[OsString],
    change: Change<'_>,
) -> Result<(), Failure> {
    let Change { revision, kind, key, value, is_existing } = change;
    let mut command = Command::new(program);
    command.args(arguments);
    command.env("QUORATE_WATCH_REVISION", revision.to_string()).env("QUORATE_WATCH_TYPE", kind);
    for (name, bytes) in [("QUORATE_WATCH_KEY", key), ("QUORATE_WATCH_VALUE", value)] {
        match bytes.len() <= VARIABLE_BYTES_MAX && !bytes.contains(&0) {
            true => command.env(name, OsStr::from_bytes(bytes)),
            false => command.env_remove(name),
        };
    }
    let advice = match is_existing {
        true => "--with-existing begins again with all keys".to_owned(),
        false => format!("--from {revision} continues with this change"),
    };
    let failure = |exit, text: String| Failure::new(exit, text).hint(&advice);
    let input = file_with(value).map_err(|error| {
        let text = format!("cannot write the value into a temporary file: {error}");
        failure(Exit::Failed, text).hint("TMPDIR chooses the directory of that file")
    })?;
    let mut child = command.stdin(input).spawn().map_err(|error| {
        let exit = if error.kind() == ErrorKind::NotFound {
            Exit::NoSuchCommand
        } else {
            Exit::NotExecutable
        };
        failure(exit, format!("cannot run {program:?}: {error}"))
    })?;
    let status = child.wait().await?;
    if status.success() {
        Ok(())
    } else {
        Err(failure(Exit::Failed, format!("{program:?} has ended with {status}")))
    }
}
