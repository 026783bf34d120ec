//! `import`: writes the keys of a file of JSON Lines.
//!
//! ```text
//! the input ─▶ first pass: checks and copies each line ─▶ second pass: writes batches, in order
//! ```
//!
//! The copy lets both passes see the same lines, also those of a pipe, and keeps the values out of memory.

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::input::{self, JSON_BYTES_MAX};
use crate::moved_recipes::{RecipeKey, RecipeNeeds};
use crate::output::{Output, counted};
use crate::{escape, paths, progress, syntax, typed};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate::{Client, Expiry, Op, Reason, limits};
use serde::Deserialize;
use serde_json::json;
use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, IsTerminal, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

const FORM: &str = r#"each line has one object like {"key":"a","value":"1"}"#;
const OF_CONSUL: &str = "this is an export of Consul, whose values are in base64. Convert it with \
    `jq -c '.[] | {key, value_base64: (.value // \"\")}'`";
const OF_ETCDCTL: &str = "this is the JSON of etcdctl, whose keys and values are in base64. \
    Convert it with `jq -c '.kvs[] | select(.lease | not) | \
    {key_base64: .key, value_base64: (.value // \"\")}'`";
/// An input in UTF-16 is decoded as a whole.
const UTF16_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A file as `export` prints it; - is the standard input
    #[arg(default_value = "-", value_parser = paths::file())]
    file: PathBuf,
    /// Only check the form of the file. This needs no group
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Also import ids and barriers that this group could repeat, and tasks over others
    /// with their id
    #[arg(long)]
    force: bool,
}

/// Other fields are refused: a `ttl` would be lost, and the JSON of etcdctl has base64 in `key`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    value_base64: Option<String>,
    expires_at: Option<String>,
}

struct Record {
    line: u64,
    key: Vec<u8>,
    value: Vec<u8>,
    deadline: Option<SystemTime>,
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    if input::is_standard_input(&args.file) && io::stdin().is_terminal() {
        out.note("type the lines, and end them with Ctrl-D");
    }
    let source = open(&args.file)?;
    let copy = tempfile::tempfile().map_err(not_copied)?;
    let mut needs = RecipeNeeds::default();
    let (count, has_deadlines) = check(source, &copy, &mut needs)
        .map_err(|it| it.context(input::name_of(&args.file)).hint("nothing was written"))?;
    // A command that fails in front of the pipe leaves the input empty.
    if count == 0 && input::is_standard_input(&args.file) {
        return Err(Failure::usage("the standard input has no keys")
            .hint("check the command that writes it, or name a file"));
    }
    if count == 0 {
        out.note(
            "the input has no keys: if an export has made it, check that the export has succeeded",
        );
    }
    if args.dry_run {
        let keys = counted(count, "key");
        needs.note_unchecked(out);
        return out.either(format!("would import {keys}"), &json!({ "would_import": count }));
    }
    let client = connection.connect().await?;
    if !args.force {
        needs.check(&client, out).await?;
    }
    let now = if has_deadlines { Some(client.group_time().await?) } else { None };
    let written = write(&client, &copy, count, now).await?;
    if written < count {
        out.note(format!("left out {} whose deadline has passed", counted(count - written, "key")));
    }
    out.either(format!("imported {}", counted(written, "key")), &json!({ "imported": written }))
}

/// Returns the input in UTF-8.
fn open(path: &Path) -> Result<Box<dyn Read>, Failure> {
    let unreadable = |error: io::Error| input::unreadable(path, "keys", error);
    let mut source: Box<dyn Read> = match input::is_standard_input(path) {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(path).map_err(unreadable)?),
    };
    let mut head = Vec::new();
    source.by_ref().take(2).read_to_end(&mut head).map_err(unreadable)?;
    // The keys may not fit into the memory, so UTF-8 is decoded later, a line at a time.
    if matches!(head[..], [0xff, 0xfe] | [0xfe, 0xff]) {
        source.by_ref().take(UTF16_BYTES_MAX as u64).read_to_end(&mut head).map_err(unreadable)?;
        if head.len() > UTF16_BYTES_MAX {
            let cause =
                format!("it has more than {UTF16_BYTES_MAX} bytes of UTF-16: save it as UTF-8");
            return Err(input::unreadable(path, "keys", cause));
        }
        head = quorate::text::decode(&head).map_err(unreadable)?.into_owned().into_bytes();
    }
    Ok(Box::new(io::Cursor::new(head).chain(source)))
}

fn not_copied(error: io::Error) -> Failure {
    Failure::from(error)
        .context("cannot copy the input into a temporary file")
        .hint("TMPDIR chooses its directory")
}

/// Returns the number of keys, and whether any has a deadline. An input without an end fails at its first bad line.
fn check(source: impl Read, copy: &File, needs: &mut RecipeNeeds) -> Result<(u64, bool), Failure> {
    let bar = progress::bytes("checking");
    let mut records = Records::of(bar.wrap_read(source));
    let mut copy = BufWriter::new(copy);
    let mut lines = HashMap::new();
    let mut has_deadlines = false;
    while let Some(Record { line, key, value, deadline }) = records.next(&mut copy)? {
        has_deadlines |= deadline.is_some();
        needs.add(&key, &value);
        if let Some(first) = lines.get(&key) {
            let key = escape::bytes(&key);
            return Err(Failure::usage(format!(
                "line {line}: line {first} has the key \"{key}\" too: remove one of them"
            )));
        }
        lines.insert(key, line);
    }
    copy.rewind().map_err(not_copied)?;
    Ok((lines.len() as u64, has_deadlines))
}

/// Leaves out the keys that have expired by `now`, which would delete newer ones. Returns how many it has written.
async fn write(
    client: &Client,
    file: &File,
    count: u64,
    now: Option<SystemTime>,
) -> Result<u64, Failure> {
    let bar = progress::bar("importing");
    bar.set_length(count);
    let mut records = Records::of(file);
    let mut next_alive = || loop {
        match records.next(&mut io::sink())? {
            Some(record) if record.deadline.is_some() && record.deadline <= now => {}
            next => return Ok::<_, Failure>(next),
        }
    };
    let mut next = next_alive()?;
    while let Some(Record { line, .. }) = next {
        let (mut txn, mut keys, mut room) = (client.txn(), 0, limits::REQUEST_BYTES_MAX);
        while let Some(record) = next.take_if(|it| {
            keys < limits::TXN_OPERATIONS_MAX
                && it.bytes() <= room
                && (keys == 0 || !it.begins_batch())
        }) {
            (keys, room) = (keys + 1, room - record.bytes());
            let expiry = record.deadline.map_or(Expiry::Never, Expiry::At);
            txn = txn.then(Op::put(record.key, record.value).expiry(expiry));
            next = next_alive()?;
        }
        _ = txn.await.map_err(|error| stopped(error.into(), line, bar.position()))?;
        bar.inc(keys as u64);
    }
    Ok(bar.position())
}

fn stopped(mut failure: Failure, line: u64, written: u64) -> Failure {
    // The code for an unavailable group promises that nothing was changed.
    if written > 0 && failure.is(Exit::Unavailable) {
        failure = failure.with_exit(Exit::OutcomeUnknown);
    }
    failure
        .context(format!(
            "stopped at the batch from line {line} on, after writing {}",
            counted(written, "key")
        ))
        .hint("the import can be repeated")
}

struct Records<R> {
    reader: BufReader<R>,
    line: u64,
}

impl<R: Read> Records<R> {
    fn of(source: R) -> Self {
        Self { reader: BufReader::new(source), line: 0 }
    }

    /// Also writes the lines that it reads to `copy`.
    fn next(&mut self, copy: &mut impl Write) -> Result<Option<Record>, Failure> {
        loop {
            let mut bytes = Vec::new();
            if self.reader.by_ref().take(JSON_BYTES_MAX as u64 + 1).read_until(b'\n', &mut bytes)?
                == 0
            {
                return Ok(None);
            }
            self.line += 1;
            copy.write_all(&bytes).map_err(not_copied)?;
            match Record::parse(self.line, &bytes) {
                Ok(None) => {}
                parsed => {
                    return parsed.map_err(|why| {
                        // An export with indentation has its telling fields in the next lines.
                        if matches!(bytes.trim_ascii(), b"[" | b"{") {
                            _ = self.reader.by_ref().take(4096).read_to_end(&mut bytes);
                        }
                        let why = conversion_of(&bytes).map_or(why, str::to_owned);
                        Failure::usage(format!("line {}: {why}", self.line))
                    });
                }
            }
        }
    }
}

/// Recognizes the exports of other stores, whose values would otherwise be stored as base64.
fn conversion_of(input: &[u8]) -> Option<&'static str> {
    let input = String::from_utf8_lossy(input);
    let has = |field: &str| input.contains(&format!("\"{field}\":"));
    if has("flags") && has("key") {
        return Some(OF_CONSUL);
    }
    (has("header") || has("create_revision")).then_some(OF_ETCDCTL)
}

impl Record {
    /// `None` for an empty line.
    fn parse(line: u64, bytes: &[u8]) -> Result<Option<Self>, String> {
        if bytes.len() > JSON_BYTES_MAX {
            return Err(format!("it has more than {JSON_BYTES_MAX} bytes; {FORM}"));
        }
        // This also removes the byte order mark of each part of files that were joined.
        let text = quorate::text::decode(bytes).map_err(|cause| cause.to_string())?;
        let text = text.trim();
        match text.chars().next() {
            None => return Ok(None),
            Some('{') => {}
            Some(_) => return Err(format!("it is not a JSON object; {FORM}")),
        }
        let fields: Fields =
            serde_json::from_str(text).map_err(|error| match text.contains('\r') {
                true => {
                    "it ends with a carriage return alone: save the file with LF or CRLF".to_owned()
                }
                false => format!(
                    "{}; {FORM}",
                    syntax::check_json(text)
                        .err()
                        .unwrap_or(error.to_string())
                        .replace(" at line 1 column", " at column")
                ),
            })?;
        let key = field("key", fields.key, fields.key_base64)?;
        let value = field("value", fields.value, fields.value_base64)?;
        let deadline = fields.expires_at.as_deref().map(typed::moment).transpose();
        let deadline = deadline.map_err(|advice| format!("`expires_at` is wrong: {advice}"))?;
        let record = Self { line, key, value, deadline };
        match record.refusal() {
            Some(reason) => Err(quorate::Error::from(reason).to_string()),
            None => Ok(Some(record)),
        }
    }

    /// A job sorts the records of its runs by revision first, so one batch has to write them all.
    fn begins_batch(&self) -> bool {
        RecipeKey::of(&self.key).is_some_and(|it| it.kind == "job" && it.rest == "run/00")
    }

    fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }

    /// Why a group would refuse this put.
    fn refusal(&self) -> Option<Reason> {
        let above =
            |actual: usize, limit: usize| (actual > limit).then_some((actual as u64, limit as u64));
        let escaped = self.key.len() + self.key.iter().filter(|byte| **byte == 0).count();
        let long_key = above(self.key.len(), limits::KEY_BYTES_MAX)
            .or(above(escaped, limits::ESCAPED_KEY_BYTES_MAX));
        match (self.key.first(), long_key) {
            (None, _) => Some(Reason::EmptyKey),
            (Some(&limits::RESERVED_FIRST_BYTE), _) => Some(Reason::ReservedKey),
            (_, Some((actual, limit))) => Some(Reason::KeyTooLong { actual, limit }),
            _ => above(self.bytes(), limits::REQUEST_BYTES_MAX)
                .map(|(actual, limit)| Reason::RequestTooLarge { actual, limit }),
        }
    }
}

fn field(name: &str, text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(base64)) => BASE64_STANDARD
            .decode(base64)
            .map_err(|it| format!("`{name}_base64` is not base64: {it}")),
        (None, None) => Err(format!("`{name}` is missing; {FORM}")),
        (Some(_), Some(_)) => {
            Err(format!("it has both `{name}` and `{name}_base64`: remove one of them"))
        }
    }
}
