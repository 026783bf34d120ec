//! `get`, `put`, `delete` and `watch`: the commands for keys.
//!
//! Keys and values are bytes, and are used exactly as they are given. Nothing is trimmed from them.

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::ids::TypedLease;
use crate::output::{Output, Table, counted, or_dash, rounded};
use crate::{escape, progress, typed};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::stream::{self, BoxStream, StreamExt};
use quorate::{Changes, Consistency, Event, KeyRange, KeyValue, Reason, Revision, limits};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};
use std::time::Duration;

/// How many entries are printed together. A range of any size needs the memory of only a few pages.
const ENTRIES_AT_ONCE: usize = 1000;
/// How often `watch` looks whether it is stale.
const STALE_CHECK: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
struct Key {
    /// The key
    key: OsString,
    /// KEY is in base64, as JSON shows a key that is not UTF-8
    #[arg(long)]
    base64: bool,
}

impl Key {
    fn bytes(&self) -> Result<Vec<u8>, Failure> {
        if !self.base64 {
            return Ok(self.key.as_encoded_bytes().to_vec());
        }
        let decoded = STANDARD.decode(typed::trim(&self.key.to_string_lossy()));
        decoded.map_err(|error| Failure::usage(format!("the key is not in base64: {error}")))
    }

    fn range(&self, is_prefix: bool) -> Result<KeyRange, Failure> {
        match self.bytes()? {
            key if is_prefix => Ok(KeyRange::prefix(key)),
            key if key.is_empty() => Err(quorate::Error::from(Reason::EmptyKey).into()),
            key => Ok(KeyRange::key(key)),
        }
    }
}

fn revision(text: &str) -> Result<Revision, String> {
    match typed::number(text)? {
        0 => Err("revisions begin at 1; leave the flag out for the current one".to_owned()),
        number => Ok(number.into()),
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Get {
    #[command(flatten)]
    key: Key,
    /// Read all keys that begin with KEY; '' is the prefix of all keys
    #[arg(long)]
    prefix: bool,
    /// Read the state of this past revision
    #[arg(long, value_parser = revision)]
    revision: Option<Revision>,
    /// Print at most this many keys
    #[arg(long, value_name = "KEYS", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Print only the keys
    #[arg(long, group = "part")]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long, group = "part", conflicts_with = "limit")]
    count: bool,
    /// Print only the value, byte for byte unless the output is a terminal
    #[arg(long, group = "part", conflicts_with = "prefix")]
    value_only: bool,
    /// Read what one member has applied: needs no majority, and may be stale
    #[arg(long)]
    serializable: bool,
}

pub(crate) async fn get(args: Get, connection: &Connection, out: Output) -> Result<(), Failure> {
    if args.value_only && out.is_json() {
        return Err(Failure::usage("--value-only and --json exclude each other"));
    }
    let range = args.key.range(args.prefix)?;
    let client = connection.connect().await?;
    let read = |at: Option<Revision>| {
        let mut read = client.range(range.clone());
        if args.serializable {
            read = read.consistency(Consistency::Serializable);
        }
        if args.keys_only {
            read = read.keys_only();
        }
        match at {
            Some(at) => read.at(at),
            None => read,
        }
    };
    let first = read(args.revision);
    let first = match args.count {
        true => first.count_only().await?,
        false => first.limit(args.limit.unwrap_or(u32::MAX).min(ENTRIES_AT_ONCE as u32)).await?,
    };
    let (revision, count) = (args.revision.unwrap_or(first.revision), first.count);
    if args.count {
        return out.either(count, &json!({ "revision": revision, "count": count }));
    }
    if !args.prefix && first.entries.is_empty() {
        let key = escape::bytes(&args.key.bytes()?);
        return Err(Failure::new(Exit::NotFound, format!("there is no key \"{key}\"")));
    }
    if let (true, [entry]) = (args.value_only, &first.entries[..]) {
        return match io::stdout().is_terminal() {
            true => out.line(escape::bytes(&entry.value)),
            false => out.raw(&entry.value),
        };
    }
    let entries = match (first.more, args.limit) {
        (true, None) => read(Some(revision)).stream(),
        (true, Some(limit)) if limit as usize > first.entries.len() => {
            read(Some(revision)).limit(limit).stream()
        }
        _ => stream::iter(first.entries).map(Ok).boxed(),
    };
    print_entries(entries, &args, revision, count, out).await
}

async fn print_entries(
    entries: BoxStream<'static, quorate::Result<KeyValue>>,
    args: &Get,
    revision: Revision,
    count: u64,
    out: Output,
) -> Result<(), Failure> {
    // A bar would be mixed with the entries if both went to the terminal.
    let bar = (!io::stdout().is_terminal() && count > ENTRIES_AT_ONCE as u64).then(|| {
        let bar = progress::bar("reading");
        bar.set_length(args.limit.map_or(count, |limit| count.min(limit.into())));
        bar
    });
    let mut table = match args.keys_only {
        true => Table::default(),
        false => Table::new(&["KEY", "REVISION", "LEASE", "VALUE"]),
    };
    if out.is_json() {
        out.raw(format!(r#"{{"revision":{revision},"count":{count},"entries":["#))?;
    }
    let (mut parts, mut comma) = (entries.ready_chunks(ENTRIES_AT_ONCE), "");
    while let Some(part) = parts.next().await {
        bar.iter().for_each(|bar| bar.inc(part.len() as u64));
        let mut text = String::new();
        for entry in part {
            let entry = entry?;
            if out.is_json() {
                text += std::mem::replace(&mut comma, ",");
                text += &escape::json(&entry_json(&entry, !args.keys_only));
            } else if args.keys_only {
                table.row([escape::bytes(&entry.key)]);
            } else {
                let (key, value) = (escape::bytes(&entry.key), escape::bytes(&entry.value));
                table.row([key, entry.mod_revision.to_string(), or_dash(entry.lease), value]);
            }
        }
        if out.is_json() { out.raw(text)? } else { table.print(out)? }
    }
    if out.is_json() { out.raw("]}\n") } else { table.print(out) }
}

fn entry_json(entry: &KeyValue, has_value: bool) -> Value {
    let mut object = json!({
        "create_revision": entry.create_revision,
        "mod_revision": entry.mod_revision,
        "version": entry.version,
        "lease": entry.lease.map(|lease| lease.to_string()),
    });
    escape::set_bytes(&mut object, "key", &entry.key);
    if has_value {
        escape::set_bytes(&mut object, "value", &entry.value);
    }
    object
}

#[derive(Debug, clap::Args)]
pub(crate) struct Put {
    #[command(flatten)]
    key: Key,
    /// The value [default: the standard input, byte for byte]
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Attach the key to this lease
    #[arg(long, value_name = "ID", value_parser = TypedLease::parse, allow_negative_numbers = true)]
    lease: Option<TypedLease>,
    /// Attach the key to a new lease, so that it is deleted after this time
    #[arg(long, value_name = "TIME", value_parser = typed::duration, conflicts_with = "lease")]
    ttl: Option<Duration>,
}

pub(crate) async fn put(args: Put, connection: &Connection, out: Output) -> Result<(), Failure> {
    let key = args.key.bytes()?;
    // A missing endpoint is reported before the operator has typed a value.
    connection.endpoints()?;
    let value = match args.value {
        Some(value) => value.into_encoded_bytes(),
        None => read_value(out)?,
    };
    let client = connection.connect().await?;
    let granted = match args.ttl {
        Some(ttl) => Some(client.lease_grant(ttl).await?),
        None => None,
    };
    let lease = match &args.lease {
        Some(typed) => Some(typed.resolve(&client).await?),
        None => granted.map(|it| it.id),
    };
    let put = client.put(key, value);
    let written = match lease {
        Some(lease) => put.lease(lease).await,
        None => put.await,
    };
    if let (Err(error), Some(granted)) = (&written, granted)
        && !error.may_have_applied()
    {
        // If this fails too, the empty lease expires by itself.
        let _ = client.lease_revoke(granted.id).await;
    }
    let revision = written?;
    let mut text = format!("written at revision {revision}");
    if let Some(granted) = granted {
        text += &format!(", with lease {} for {}", granted.id, rounded(granted.ttl));
    }
    out.either(text, &json!({ "revision": revision, "lease": lease.map(|it| it.to_string()) }))
}

fn read_value(out: Output) -> Result<Vec<u8>, Failure> {
    if io::stdin().is_terminal() {
        out.note("type the value, and end it with Ctrl-D");
    }
    let (mut value, most) = (Vec::new(), limits::REQUEST_BYTES_MAX);
    let read = io::stdin().take(most as u64 + 1).read_to_end(&mut value);
    if read.map_err(|error| Failure::from(error).context("cannot read the value"))? > most {
        return Err(Failure::usage(format!("the value has more than the {most} bytes allowed")));
    }
    // A shell variable that is not set, or a failed command in front of the pipe, must not erase the value.
    if value.is_empty() {
        return Err(Failure::usage("the standard input is empty: give '' for an empty value"));
    }
    Ok(value)
}

#[derive(Debug, clap::Args)]
pub(crate) struct Delete {
    #[command(flatten)]
    key: Key,
    /// Delete all keys that begin with KEY, in one revision
    #[arg(long)]
    prefix: bool,
    /// Allow the empty prefix, which deletes every key, also those of locks and elections
    #[arg(long, requires = "prefix")]
    all: bool,
}

pub(crate) async fn delete(
    args: Delete,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let range = args.key.range(args.prefix)?;
    // A shell variable that is not set makes an empty prefix.
    if range == KeyRange::all() && !args.all {
        return Err(Failure::usage(
            "the prefix is empty, so every key would be deleted: add --all if you mean that",
        ));
    }
    let deleted = connection.connect().await?.delete(range).await?;
    out.either(format!("deleted {}", counted(deleted, "key")), &json!({ "deleted": deleted }))
}

#[derive(Debug, clap::Args)]
pub(crate) struct Watch {
    #[command(flatten)]
    key: Key,
    /// Watch all keys that begin with KEY; '' is the prefix of all keys
    #[arg(long)]
    prefix: bool,
    /// Begin at this revision [default: the next one]
    #[arg(long, value_name = "REVISION", value_parser = revision)]
    from: Option<Revision>,
}

pub(crate) async fn watch(
    args: Watch,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let range = args.key.range(args.prefix)?;
    let client = connection.connect().await?;
    let mut watch = match args.from {
        Some(revision) => client.watch(range).from(revision).await?,
        None => client.watch(range).await?,
    };
    out.note(format!("watching from revision {}", args.from.unwrap_or(watch.position())));
    let (mut table, mut was_stale) = (Table::default(), false);
    loop {
        if let Ok(changes) = tokio::time::timeout(STALE_CHECK, watch.recv()).await {
            print_changes(&changes?, &mut table, out)?;
        }
        match (std::mem::replace(&mut was_stale, watch.is_stale()), was_stale) {
            (false, true) => out.note("the watch may be stale: it reaches no member with a leader"),
            (true, false) => out.note("the watch is current again, and has missed nothing"),
            _ => {}
        }
    }
}

fn print_changes(changes: &Changes, table: &mut Table, out: Output) -> Result<(), Failure> {
    for event in &changes.events {
        let (kind, entry) = match event {
            Event::Put { kv, .. } => ("put", Some(kv)),
            Event::Delete { .. } => ("delete", None),
            _ => ("other", None),
        };
        if out.is_json() {
            let mut object = entry.map_or(json!({}), |entry| entry_json(entry, true));
            escape::set_bytes(&mut object, "key", event.key());
            (object["type"], object["revision"]) = (kind.into(), json!(changes.revision));
            out.json(&object)?;
        } else {
            let value = entry.map(|entry| escape::bytes(&entry.value)).unwrap_or_default();
            let key = escape::bytes(event.key());
            table.row([changes.revision.to_string(), format!("{kind:6}"), key, value]);
        }
    }
    table.print(out)
}
