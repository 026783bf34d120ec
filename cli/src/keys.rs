//! `get`, `put`, `delete`, `watch` and `compact`: the commands for keys.
//!
//! Keys and values are bytes, and are used exactly as they are given. Nothing is trimmed from them.

use crate::connection::Connection;
use crate::delete_in_pieces;
use crate::expiries::Expiries;
use crate::failure::{Exit, Failure};
use crate::ids::TypedLease;
use crate::lifetime::Lifetime;
use crate::output::{Output, Table, counted, millis, moment, or_dash, rounded};
use crate::survey::confirm_majority;
use crate::{escape, histories, hook, progress, typed};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::stream::{self, BoxStream, StreamExt};
use quorate::{
    Changes, Client, Compare, Consistency, Event, KeyRange, KeyValue, Op, OpResult, Reason,
    Revision, SortBy, limits,
};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{self, IsTerminal, Read};
use std::time::Duration;

/// How many entries are printed together. A range of any size needs the memory of only a few pages.
pub(crate) const ENTRIES_AT_ONCE: usize = 1000;
/// The first read of a range holds this many values in memory, whatever their size.
const FIRST_ENTRIES: u32 = 64;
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
        self.decode(&self.key)
    }

    fn decode(&self, key: &OsString) -> Result<Vec<u8>, Failure> {
        if !self.base64 {
            return Ok(key.as_encoded_bytes().to_vec());
        }
        let decoded = STANDARD.decode(key.to_string_lossy().trim());
        decoded.map_err(|error| Failure::usage(format!("the key is not in base64: {error}")))
    }

    fn range(&self, extent: &Extent) -> Result<KeyRange, Failure> {
        let end = extent.end.as_ref().map(|end| self.decode(end)).transpose()?;
        match (self.bytes()?, end) {
            (key, Some(end)) if key < end => Ok((key..end).into()),
            (_, Some(_)) => {
                Err(Failure::usage("a second key ends a range, so END has to come after KEY"))
            }
            (key, None) if extent.prefix => Ok(KeyRange::prefix(key)),
            (key, None) if extent.from_key => Ok((key..).into()),
            (key, None) if key.is_empty() => Err(quorate::Error::from(Reason::EmptyKey).into()),
            (key, None) => Ok(KeyRange::key(key)),
        }
    }
}

#[derive(Debug, clap::Args)]
#[group(id = "extent", multiple = false)]
struct Extent {
    /// All keys from KEY up to this one, which is left out
    end: Option<OsString>,
    /// All keys that begin with KEY; '' is the prefix of all keys
    #[arg(long)]
    prefix: bool,
    /// All keys from KEY on
    #[arg(long)]
    from_key: bool,
}

impl Extent {
    fn is_one_key(&self) -> bool {
        self.end.is_none() && !self.prefix && !self.from_key
    }
}

#[derive(Debug, clap::Args)]
#[group(id = "condition")]
struct Condition {
    /// Only if the key has this value
    #[arg(long, value_name = "VALUE", allow_negative_numbers = true)]
    if_value: Option<OsString>,
    /// Only if the key was last written at this revision, as `get` shows it
    #[arg(long, value_name = "REVISION", value_parser = typed::number)]
    if_revision: Option<u64>,
}

impl Condition {
    fn compares(self, key: &[u8]) -> Vec<Compare> {
        let value = self.if_value.map(|it| Compare::value(key).equals(it.into_encoded_bytes()));
        let revision = self.if_revision.map(|it| Compare::mod_revision(key).equals(it));
        value.into_iter().chain(revision).collect()
    }
}

/// Makes one write if all comparisons of `key` hold.
pub(crate) async fn write_if(
    client: &Client,
    key: &[u8],
    compares: Vec<Compare>,
    write: Op,
) -> Result<(Revision, Option<OpResult>), Failure> {
    let mut txn = client.txn().then(write);
    // A write without a condition must not need the permission to read.
    if !compares.is_empty() {
        txn = txn.otherwise(Op::range(key).keys_only());
    }
    let mut outcome = compares.into_iter().fold(txn, |txn, it| txn.when(it)).await?;
    let found = match outcome.results.pop() {
        result if outcome.succeeded => return Ok((outcome.revision, result)),
        Some(OpResult::Range(page)) if !page.entries.is_empty() => {
            format!("was last written at revision {}", page.entries[0].mod_revision)
        }
        _ => "does not exist".to_owned(),
    };
    let text = format!("the condition does not hold, so nothing was changed: the key {found}");
    Err(Failure::new(Exit::ConditionFailed, text))
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum SortField {
    Key,
    Value,
    Create,
    Modify,
    Version,
}

impl From<SortField> for SortBy {
    fn from(field: SortField) -> Self {
        match field {
            SortField::Key => Self::Key,
            SortField::Value => Self::Value,
            SortField::Create => Self::CreateRevision,
            SortField::Modify => Self::ModRevision,
            SortField::Version => Self::Version,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Direction {
    #[value(alias = "asc", alias = "ascending")]
    Ascend,
    #[value(alias = "desc", alias = "descending")]
    Descend,
}

pub(crate) fn revision(text: &str) -> Result<Revision, String> {
    match typed::number(text)? {
        0 => Err("0 is no revision; leave the flag out for the current one".to_owned()),
        number => Ok(number.into()),
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Get {
    #[command(flatten)]
    key: Key,
    #[command(flatten)]
    extent: Extent,
    /// Sort the keys by this, before the limit applies
    #[arg(long, value_name = "FIELD", default_value = "key", ignore_case = true)]
    sort_by: SortField,
    /// The direction of the order
    #[arg(long, default_value = "ascend", ignore_case = true)]
    order: Direction,
    /// Read the state of this past revision
    #[arg(long, alias = "rev", value_parser = revision)]
    revision: Option<Revision>,
    /// Print at most this many keys
    #[arg(long, value_name = "KEYS", value_parser = clap::value_parser!(u32).range(1..))]
    limit: Option<u32>,
    /// Print only the keys
    #[arg(long, group = "part")]
    keys_only: bool,
    /// Print only the number of keys
    #[arg(long, alias = "count-only", group = "part", conflicts_with = "limit")]
    count: bool,
    /// Print only the value, byte for byte unless the output is a terminal
    #[arg(long, group = "part", conflicts_with = "extent")]
    value_only: bool,
    /// Print only the values, each followed by a line break
    #[arg(long, group = "part")]
    print_value_only: bool,
    /// Read what one member has applied: needs no majority, and may be stale
    #[arg(long)]
    serializable: bool,
    /// etcdctl's spelling: s is --serializable
    #[arg(long, value_parser = ["l", "s"], conflicts_with = "serializable")]
    consistency: Option<String>,
}

impl Get {
    pub(crate) fn is_serializable(&self) -> bool {
        self.serializable || self.consistency.as_deref() == Some("s")
    }
}

pub(crate) async fn get(args: Get, connection: &Connection, out: Output) -> Result<(), Failure> {
    if (args.value_only || args.print_value_only) && out.is_json() {
        return Err(Failure::usage("printing only values and --json exclude each other"));
    }
    let range = args.key.range(&args.extent)?;
    let client = connection.connect().await?;
    let read = |at: Option<Revision>| {
        let mut read = client.range(range.clone()).sort(args.sort_by.into());
        if args.is_serializable() {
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
    let is_descending = args.order == Direction::Descend;
    let ordered = |at| if is_descending { read(at).descending() } else { read(at) };
    let first = ordered(args.revision);
    let first = match args.count {
        true => first.count_only().await?,
        false => {
            let limit = args.limit.unwrap_or(FIRST_ENTRIES).min(ENTRIES_AT_ONCE as u32);
            first.limit(limit).with_count().await?
        }
    };
    let (revision, count) = (args.revision.unwrap_or(first.revision), first.count);
    if args.count {
        return out.either(count, &json!({ "revision": revision, "count": count }));
    }
    if args.extent.is_one_key() && first.entries.is_empty() {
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
        (true, None) => ordered(Some(revision)).stream(),
        (true, Some(limit)) if limit as usize > first.entries.len() => {
            ordered(Some(revision)).limit(limit).stream()
        }
        _ => stream::iter(first.entries).map(Ok).boxed(),
    };
    let has_times = out.is_json() || !(args.keys_only || args.print_value_only);
    let expiries = Expiries::new((has_times && !args.is_serializable()).then_some(&client));
    print_entries(entries, expiries, &args, revision, count, out).await
}

async fn print_entries(
    entries: BoxStream<'static, quorate::Result<KeyValue>>,
    mut expiries: Expiries<'_>,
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
    let mut table = match args.keys_only || args.print_value_only {
        true => Table::default(),
        false => Table::new(&["KEY", "REVISION", "LEASE", "EXPIRES", "VALUE"]),
    };
    if out.is_json() {
        out.raw(format!(r#"{{"revision":{revision},"count":{count},"entries":["#))?;
    }
    let (mut parts, mut comma) = (entries.ready_chunks(ENTRIES_AT_ONCE), "");
    while let Some(part) = parts.next().await {
        bar.iter().for_each(|bar| bar.inc(part.len() as u64));
        let mut text = String::new();
        expiries.fetch(part.iter().flatten()).await;
        for entry in part {
            let entry = entry?;
            let left = expiries.of(&entry);
            if out.is_json() {
                text += std::mem::replace(&mut comma, ",");
                let mut object = entry_json(&entry, !args.keys_only);
                object["remaining_ms"] = left.map(millis).into();
                text += &escape::json(&object);
            } else if args.print_value_only {
                match io::stdout().is_terminal() {
                    true => out.line(escape::bytes(&entry.value))?,
                    false => out.raw([&entry.value[..], b"\n"].concat())?,
                }
            } else if args.keys_only {
                table.row([escape::bytes(&entry.key)]);
            } else {
                let (key, value) = (escape::bytes(&entry.key), escape::bytes(&entry.value));
                // Without spaces, a script can still split the line into its columns.
                let left = left.map(|left| rounded(left).replace(' ', ""));
                let unknown = entry.expires_at.map(moment).or(entry.lease.map(|_| "?".to_owned()));
                let expires = or_dash(left.or(unknown));
                table.row([
                    key,
                    entry.mod_revision.to_string(),
                    or_dash(entry.lease),
                    expires,
                    value,
                ]);
            }
        }
        if out.is_json() { out.raw(text)? } else { table.print(out)? }
    }
    if out.is_json() { out.raw("]}\n") } else { table.print(out) }
}

pub(crate) fn entry_json(entry: &KeyValue, has_value: bool) -> Value {
    let mut object = json!({
        "create_revision": entry.create_revision,
        "mod_revision": entry.mod_revision,
        "version": entry.version,
        "lease": entry.lease.map(|lease| lease.to_string()),
        "expires_at": entry.expires_at.map(moment),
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
    #[arg(conflicts_with = "lifetime")]
    lease: Option<TypedLease>,
    #[command(flatten)]
    lifetime: Lifetime,
    /// Only if the key does not exist
    #[arg(long, conflicts_with_all = ["condition", "keep_ttl"])]
    if_absent: bool,
    #[command(flatten)]
    condition: Condition,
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
    let lease = match &args.lease {
        Some(typed) => Some(typed.resolve(&client).await?),
        None => None,
    };
    if lease.is_none() && !args.if_absent {
        args.lifetime.check(&client, &key).await?;
    }
    let put = match lease {
        Some(lease) => Op::put(&key, value).lease(lease),
        None => args.lifetime.applied_to(Op::put(&key, value)),
    };
    let mut compares = args.condition.compares(&key);
    compares.extend(args.if_absent.then(|| Compare::absent(&key[..])));
    let written = write_if(&client, &key, compares, put).await;
    let (revision, _) = written.map_err(|failure| args.lifetime.explain(failure))?;
    let text = format!("written at revision {revision}{}", args.lifetime.summary(&client).await);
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
#[command(mut_group("condition", |it| it.conflicts_with("extent")))]
pub(crate) struct Delete {
    #[command(flatten)]
    key: Key,
    #[command(flatten)]
    extent: Extent,
    #[command(flatten)]
    condition: Condition,
    /// Confirm that a whole range is deleted, with END or --from-key
    #[arg(long, requires = "extent")]
    range: bool,
    /// Allow an empty KEY, which can delete every key, also those of locks and elections
    #[arg(long, requires = "extent")]
    all: bool,
}

pub(crate) async fn delete(
    args: Delete,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let range = args.key.range(&args.extent)?;
    if args.extent.from_key && !args.range {
        return Err(Failure::usage(
            "all keys from KEY on would be deleted, whatever their prefix: add --range if you mean that",
        ));
    }
    if args.extent.end.is_some() && !args.range {
        return Err(Failure::usage(
            "all keys from the first key up to the second would be deleted: add --range if you mean that",
        ));
    }
    let key = args.key.bytes()?;
    // A shell variable that is not set makes an empty key.
    if key.is_empty() && !args.all {
        return Err(Failure::usage(
            "KEY is empty, so every key could be deleted: add --all if you mean that",
        ));
    }
    let (client, compares) = (connection.connect().await?, args.condition.compares(&key));
    let deleted = if args.extent.is_one_key() {
        match write_if(&client, &key, compares, Op::delete(range)).await? {
            (_, Some(OpResult::Deleted { count, .. })) => count,
            _ => 0,
        }
    } else {
        match client.delete(range.clone()).await {
            Err(error) if matches!(error.reason(), Reason::TooManyKeys { .. }) => {
                out.note("the range is too large for one transaction, so it is deleted in pieces");
                delete_in_pieces::run(&client, &range).await?
            }
            deleted => deleted?,
        }
    };
    if args.extent.end.is_none() && !args.extent.from_key {
        histories::delete(&client, &key, args.extent.prefix, out).await?;
    }
    out.either(format!("deleted {}", counted(deleted, "key")), &json!({ "deleted": deleted }))
}

#[derive(Debug, clap::Args)]
pub(crate) struct Watch {
    /// The key
    #[arg(required_unless_present = "command")]
    key: Option<OsString>,
    /// KEY is in base64, as JSON shows a key that is not UTF-8
    #[arg(long)]
    base64: bool,
    #[command(flatten)]
    extent: Extent,
    /// Begin at this revision [default: the next one]
    #[arg(long, alias = "rev", value_name = "REVISION", value_parser = revision)]
    from: Option<Revision>,
    /// Begin with the keys that exist, each as a put
    #[arg(long, conflicts_with = "from")]
    with_existing: bool,
    /// Run this for each change. It gets the value as its input, and QUORATE_WATCH_KEY, QUORATE_WATCH_VALUE,
    /// QUORATE_WATCH_TYPE and QUORATE_WATCH_REVISION
    #[arg(last = true)]
    command: Vec<OsString>,
}

pub(crate) async fn watch(
    mut args: Watch,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let key = match args.key {
        Some(key) => key,
        // `watch -- -a` names a key that begins with a hyphen.
        None if args.command.len() == 1 => args.command.remove(0),
        None => return Err(Failure::usage("the key is missing: write `watch KEY -- COMMAND`")),
    };
    let range = Key { key, base64: args.base64 }.range(&args.extent)?;
    let client = connection.connect().await?;
    let mut watch = match args.from {
        Some(revision) => client.watch(range).from(revision).await?,
        None if args.with_existing => client.watch(range).with_existing().await?,
        None => client.watch(range).await?,
    };
    out.note(format!("watching from revision {}", args.from.unwrap_or(watch.position())));
    let existed_at = match args.with_existing {
        true => confirm_majority(&client).await?,
        false => Revision::from(0),
    };
    let (mut table, mut was_stale) = (Table::default(), false);
    loop {
        if let Ok(changes) = tokio::time::timeout(STALE_CHECK, watch.recv()).await {
            report(&changes?, &args.command, existed_at, &mut table, out).await?;
        }
        match (std::mem::replace(&mut was_stale, watch.is_stale()), was_stale) {
            (false, true) => out.note("the watch may be stale: it reaches no member with a leader"),
            (true, false) => out.note("the watch is current again, and has missed nothing"),
            _ => {}
        }
    }
}

/// Runs the command for each change, or prints the changes if there is no command.
async fn report(
    changes: &Changes,
    command: &[OsString],
    existed_at: Revision,
    table: &mut Table,
    out: Output,
) -> Result<(), Failure> {
    for event in &changes.events {
        let (kind, entry) = match event {
            Event::Put { kv, .. } => ("put", Some(kv)),
            Event::Delete { .. } => ("delete", None),
            _ => ("other", None),
        };
        if let [program, arguments @ ..] = command {
            let value = entry.map_or(&[][..], |entry| &entry.value);
            let revision = changes.revision;
            let is_existing = entry.is_some() && revision <= existed_at;
            let change = hook::Change { revision, kind, key: event.key(), value, is_existing };
            hook::run(program, arguments, change).await?;
        } else if out.is_json() {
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

#[derive(Debug, clap::Args)]
pub(crate) struct Compact {
    /// The oldest revision that can still be read afterwards. `status` shows the current one
    #[arg(value_parser = typed::number)]
    revision: u64,
}

pub(crate) async fn compact(
    Compact { revision }: Compact,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    if revision == 0 {
        return Err(Failure::usage("0 is no revision: `quorate status` shows the current one"));
    }
    connection.connect().await?.compact(revision.into()).await?;
    out.either(
        format!("the history before revision {revision} is removed"),
        &json!({ "compacted": revision }),
    )
}
