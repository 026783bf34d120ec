//! Reads text files, and asks for passwords on the terminal. No error contains what was read.

use crate::failure::Failure;
use quorate::limits;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::path::Path;

const SIGINT: i32 = 2;
/// The largest write fits into this much text, even if JSON escapes each byte with six.
pub(crate) const JSON_BYTES_MAX: usize = 7 * limits::REQUEST_BYTES_MAX;

/// How messages name a file. `-` is the standard input.
pub(crate) fn name_of(path: &Path) -> String {
    if is_standard_input(path) { "the standard input".into() } else { path.display().to_string() }
}

pub(crate) fn is_standard_input(path: &Path) -> bool {
    path == Path::new("-")
}

/// Reads a whole file. `what` names the content in errors.
pub(crate) fn bytes(path: &Path, what: &str, bytes_max: usize) -> Result<Vec<u8>, Failure> {
    let (mut bytes, most) = (Vec::new(), bytes_max as u64 + 1);
    let read = match is_standard_input(path) {
        true => io::stdin().take(most).read_to_end(&mut bytes),
        false => File::open(path).and_then(|file| file.take(most).read_to_end(&mut bytes)),
    };
    if read.map_err(|error| unreadable(path, what, error))? > bytes_max {
        return Err(unreadable(path, what, format!("it has more than {bytes_max} bytes")));
    }
    Ok(bytes)
}

/// Reads a whole file as text.
pub(crate) fn text(path: &Path, what: &str, bytes_max: usize) -> Result<String, Failure> {
    match quorate::text::decode(&bytes(path, what, bytes_max)?) {
        Ok(text) => Ok(text.into_owned()),
        Err(cause) => Err(unreadable(path, what, cause)),
    }
}

pub(crate) fn unreadable(path: &Path, what: &str, cause: impl std::fmt::Display) -> Failure {
    Failure::usage(format!("cannot read the {what} from {}: {cause}", name_of(path)))
}

/// Reads a password or a token by the library's rules, so that one file can set a password and log in with it.
pub(crate) fn secret(path: &Path, what: &str) -> Result<String, Failure> {
    match text(path, what, 2 * limits::TOKEN_BYTES_MAX)?.trim_end_matches(['\r', '\n']) {
        "" => Err(unreadable(path, what, "it is empty")),
        secret => Ok(secret.to_owned()),
    }
}

/// Asks for a password without showing it. `otherwise` is the next step if there is no terminal.
pub(crate) fn password(prompt: &str, otherwise: &str) -> Result<String, Failure> {
    let no_terminal =
        || Failure::usage("there is no terminal to ask for the password").hint(otherwise);
    // A script whose streams are all redirected must not wait for a person.
    if !io::stdin().is_terminal() && !io::stderr().is_terminal() {
        return Err(no_terminal());
    }
    let empty = || Failure::usage("no password was typed").hint(otherwise);
    match rpassword::prompt_password(crate::escape::text(prompt)) {
        Ok(password) if password.is_empty() => Err(empty()),
        Ok(password) => Ok(password),
        Err(error) => Err(match error.kind() {
            io::ErrorKind::Interrupted => Failure::of_signal(SIGINT),
            io::ErrorKind::UnexpectedEof => empty(),
            _ => no_terminal(),
        }),
    }
}
