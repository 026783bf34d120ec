//! Finds the password for a new connection. Files are read each time, because passwords rotate.

use super::parameters::Parameters;
use crate::invalid;
use quorate::text;
use std::io;
use std::path::PathBuf;

/// Blocks. `login` has the host, the port, the database and the user.
pub(super) fn find(parameters: &Parameters, login: [&str; 4]) -> io::Result<Option<Vec<u8>>> {
    if let Some(password) = of_password_file(parameters)? {
        return Ok(Some(password));
    }
    if let Some(password) = parameters.bytes("password") {
        return Ok(Some(password.to_vec()));
    }
    // As in libpq, this file may be missing, because the server may need no password.
    let in_home = || Some(std::env::home_dir()?.join(".pgpass"));
    let path = parameters.text("passfile").map(PathBuf::from).or_else(in_home);
    let text = match path.map(text::read) {
        Some(Ok(text)) => text,
        // The file in the home directory may serve only other programs, so it causes no error.
        Some(Err(error))
            if error.kind() == io::ErrorKind::InvalidData && parameters.has("passfile") =>
        {
            return Err(invalid(format!("cannot read passfile: {error}")));
        }
        _ => return Ok(None),
    };
    let mut lines = text.lines().map(fields);
    let fits = |line: &Vec<String>| {
        line.len() > login.len() && line.iter().zip(login).all(|(it, own)| it == "*" || it == own)
    };
    Ok(lines.find(fits).map(|mut it| it.swap_remove(login.len()).into()))
}

/// Blocks.
pub(super) fn of_password_file(parameters: &Parameters) -> io::Result<Option<Vec<u8>>> {
    let parse = |bytes: &[u8]| Ok(text::decode(bytes)?.trim_end_matches(['\r', '\n']).into());
    read_file(parameters, "password_file", parse)
}

/// Blocks. Parses the file that the parameter `name` names.
pub(super) fn read_file<T>(
    parameters: &Parameters,
    name: &str,
    parse: fn(&[u8]) -> io::Result<T>,
) -> io::Result<Option<T>> {
    let Some(path) = parameters.text(name) else { return Ok(None) };
    let parsed = text::read_bytes(path).and_then(|bytes| parse(&bytes));
    parsed.map(Some).map_err(|error| invalid(format!("cannot read {name}: {error}")))
}

/// Splits a line of libpq's password file at each colon without a backslash.
fn fields(line: &str) -> Vec<String> {
    let mut fields = Vec::new();
    let mut field = String::new();
    let mut characters = line.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => field.extend(characters.next()),
            ':' => fields.push(std::mem::take(&mut field)),
            other => field.push(other),
        }
    }
    fields.push(field);
    fields
}
