//! `config`: reads and changes a shared configuration, and goes back to an earlier value.
//!
//! The command line has neither the application's type nor its check. So it never writes to the history, which is in
//! `quorate/config/<escaped key>/<revision>`: the application's processes add a value there once they have accepted it.

use crate::anchor::locate::required_group;
use crate::anchor::replace::{self, Replacing};
use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::interrupt::until_interrupted;
use crate::output::{Output, Table};
use crate::{escape, input, keys, syntax, typed};
use quorate::auth::recipe_prefix;
use quorate::{Client, Compare, ErrorKind, KeyRange, KeyValue, Op, Reason, Revision, limits};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: Action,
    /// The prefix that the application gives to `Client::namespace`
    #[arg(long, global = true, value_name = "PREFIX")]
    namespace: Option<OsString>,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Print the stored value
    Get(Key),
    /// Store a JSON value. The command line cannot run the application's check
    Set(Set),
    /// List the last values that the application has accepted, the newest first
    History(Key),
    /// Store a value of the history again
    Rollback(Rollback),
}

#[derive(Debug, clap::Args)]
struct Key {
    /// The key that the application gives to `Client::config_with`
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    key: String,
}

#[derive(Debug, clap::Args)]
struct Set {
    #[command(flatten)]
    key: Key,
    /// The value, as JSON; - is the standard input [default: -]
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Read the value from this file
    #[arg(long, conflicts_with = "value")]
    file: Option<PathBuf>,
    /// Store it only if the last write of the key was at this revision; 0 if it must not exist
    #[arg(long, value_name = "REVISION", value_parser = typed::number)]
    if_revision: Option<u64>,
    #[command(flatten)]
    replacing: Replacing,
}

#[derive(Debug, clap::Args)]
struct Rollback {
    #[command(flatten)]
    key: Key,
    /// A revision that `config history` lists
    #[arg(value_parser = typed::number)]
    revision: u64,
    #[command(flatten)]
    replacing: Replacing,
}

impl Args {
    fn replacing(&self) -> Option<&Replacing> {
        match &self.action {
            Action::Set(Set { replacing, .. }) | Action::Rollback(Rollback { replacing, .. }) => {
                Some(replacing)
            }
            Action::Get(_) | Action::History(_) => None,
        }
    }

    pub(crate) fn only_reads(&self) -> bool {
        self.replacing().is_none()
    }

    pub(crate) fn takes_over(&self) -> bool {
        self.replacing().is_some_and(|it| it.take_over)
    }
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let prefix = args.namespace.as_deref().unwrap_or_default().as_encoded_bytes();
    let connect = async || Ok::<_, Failure>(connection.connect().await?.namespace(prefix));
    let revision = match args.action {
        Action::Get(Key { key }) => return get(&connect().await?, &key, out).await,
        Action::History(Key { key }) => return history(&connect().await?, &key, out).await,
        Action::Set(Set { key: Key { key }, value, file, if_revision, replacing }) => {
            // A missing endpoint is reported before the operator has typed a value.
            if connection.unserved().is_none() {
                connection.endpoints()?;
            }
            let value = match value.filter(|it| it != "-") {
                Some(value) => value.into_encoded_bytes(),
                None => read_value(file.as_deref().unwrap_or(Path::new("-")), out)?,
            };
            let put = Op::put(&key, clean_json(&value)?);
            let write = async |client: Client| {
                let compares =
                    Vec::from_iter(if_revision.map(|it| Compare::mod_revision(&key).equals(it)));
                Ok(keys::write_if(&client.namespace(prefix), key.as_bytes(), compares, put.clone())
                    .await?
                    .0)
            };
            save(&replacing, connection, out, write).await?
        }
        Action::Rollback(Rollback { key: Key { key }, revision, replacing }) => {
            let write = async |client: Client| {
                roll_back(&client.namespace(prefix), &key, revision.into()).await
            };
            save(&replacing, connection, out, write).await?
        }
    };
    out.note(
        "the command line cannot run the application's check: `quorate config history KEY` lists the value once \
         a process has accepted it",
    );
    out.either(format!("written at revision {revision}"), &json!({ "revision": revision }))
}

/// Makes a write, and waits until it is saved. Changes the anchor itself if no member serves.
async fn save(
    flags: &Replacing,
    connection: &Connection,
    out: Output,
    write: impl AsyncFn(Client) -> Result<Revision, Failure>,
) -> Result<Revision, Failure> {
    let group = match connection.unserved() {
        Some(unserved) => {
            out.note(format!("{}: the command changes the anchor's backup", unserved.cause));
            unserved.group.clone()
        }
        None if flags.take_over && connection.has_endpoints() => {
            let text =
                "--take-over changes QUORATE_ANCHOR, and the endpoints may be of another group";
            return Err(Failure::usage(text).hint("remove --endpoints and QUORATE_ENDPOINTS"));
        }
        None if flags.take_over => required_group(connection).await?,
        None => {
            let client = connection.connect().await?;
            return client.saving(write(client.clone())).await;
        }
    };
    until_interrupted(replace::change(&group, flags, connection, out, write)).await
}

async fn roll_back(client: &Client, key: &str, revision: Revision) -> Result<Revision, Failure> {
    let Some(copy) = copy_of(client, key, revision).await? else {
        let error = quorate::Error::from(Reason::NotInHistory { revision });
        return Err(Failure::from(error).hint("`quorate config history KEY` shows them"));
    };
    Ok(client.put(key, copy.value).await?)
}

/// The history's copy of the value of `revision`. A write of the same bytes shares the copy before
/// it, which is found until the group compacts that write.
async fn copy_of(
    client: &Client,
    key: &str,
    revision: Revision,
) -> Result<Option<KeyValue>, Failure> {
    if let Some(copy) = client.get(copy_key(key, revision)).await? {
        return Ok(Some(copy));
    }
    let written = match client.get(key).at(revision).await {
        Err(error) if error.is_retryable() => return Err(error.into()),
        read => read.ok().flatten().filter(|it| it.mod_revision == revision),
    };
    let (copies, _) = client.range(copies(key)).read_all().await?;
    let before =
        copies.into_iter().rfind(|it| revision_of(key, it).is_some_and(|it| it < revision));
    Ok(before.filter(|copy| written.is_some_and(|it| it.value == copy.value)))
}

async fn get(client: &Client, key: &str, out: Output) -> Result<(), Failure> {
    let entry = client.get(key).await?.ok_or_else(|| no_key(key))?;
    let is_accepted = match is_accepted(client, key, &entry).await {
        // The user may read only the key, or the key is too long to have a history.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => None,
        Err(error) if matches!(error.reason(), Reason::KeyTooLong { .. }) => None,
        read => read?,
    };
    if is_accepted == Some(false) {
        note_not_accepted(entry.mod_revision, out);
    }
    if out.is_json() {
        let mut object = json!({ "revision": entry.mod_revision, "is_accepted": is_accepted });
        escape::set_bytes(&mut object, "value", &entry.value);
        return out.json(&object);
    }
    match str::from_utf8(&entry.value) {
        _ if !io::stdout().is_terminal() => out.raw(&entry.value),
        Ok(text) => text.lines().try_for_each(|line| out.line(line.replace('\t', "    "))),
        Err(_) => out.line(escape::bytes(&entry.value)),
    }
}

/// Whether the history has the stored value; `None` if it is empty. A write of the same bytes gets
/// no copy of its own.
pub(crate) async fn is_accepted(
    client: &Client,
    key: &str,
    entry: &KeyValue,
) -> quorate::Result<Option<bool>> {
    let (all, _) = client.range(copies(key)).keys_only().read_all().await?;
    let is_older = |it: &&KeyValue| revision_of(key, it).is_some_and(|it| it <= entry.mod_revision);
    let Some(newest) = all.iter().rfind(is_older) else {
        return Ok((!all.is_empty()).then_some(false));
    };
    if newest.key == copy_key(key, entry.mod_revision) {
        return Ok(Some(true));
    }
    // `entry` may have been read without its value.
    let stored = client.get(key).await?.map(|it| it.value);
    Ok(Some(client.get(&newest.key).await?.map(|it| it.value) == stored))
}

async fn history(client: &Client, key: &str, out: Output) -> Result<(), Failure> {
    let (entries, read_at) = client.range(copies(key)).read_all().await?;
    let stored = client.get(key).at(read_at).await?;
    let current = stored.as_ref().map(|entry| entry.mod_revision);
    let mut versions: Vec<_> =
        entries.iter().filter_map(|it| Some((revision_of(key, it)?, &it.value))).collect();
    versions.dedup_by_key(|it| it.1);
    versions.reverse();
    let in_use =
        versions.first().filter(|it| stored.is_some_and(|kv| kv.value == it.1)).map(|it| it.0);
    match current {
        None if versions.is_empty() => return Err(no_key(key)),
        None => out.note("the key is deleted, so the processes use their defaults"),
        Some(_) if versions.is_empty() => out.note(
            "the history is empty: a process writes it if it uses `Client::config_with`, and accepts the value",
        ),
        Some(current) if in_use.is_none() => {
            note_not_accepted(current, out);
        }
        Some(_) => {}
    }
    if out.is_json() {
        let each = versions.iter().map(|(revision, value)| {
            // Scripts look for `current_revision` among the versions.
            let revision = current.filter(|_| in_use == Some(*revision)).unwrap_or(*revision);
            let mut object = json!({ "revision": revision });
            escape::set_bytes(&mut object, "value", value);
            object
        });
        let versions: Vec<Value> = each.collect();
        return out.json(&json!({ "current_revision": current, "versions": versions }));
    }
    let mut table = Table::new(&["REVISION", "CURRENT", "VALUE"]);
    for (revision, value) in versions {
        let mark = if in_use == Some(revision) { "yes" } else { "-" };
        table.row([revision.to_string(), mark.to_owned(), one_line(value)]);
    }
    table.print(out)
}

fn note_not_accepted(revision: Revision, out: Output) {
    out.note(format!(
        "the stored value, of revision {revision}, is not in the history: the processes refuse it, or none has \
         recorded it yet"
    ));
}

fn no_key(key: &str) -> Failure {
    Failure::new(Exit::NotFound, format!("there is no key \"{}\"", escape::bytes(key.as_bytes())))
}

fn copies(key: &str) -> KeyRange {
    KeyRange::prefix(recipe_prefix("config", key))
}

fn copy_key(key: &str, revision: Revision) -> String {
    format!("{}{:020}", recipe_prefix("config", key), revision.get())
}

/// The revision of the value in a copy; `None` for a key that the library does not take for a copy.
fn revision_of(key: &str, copy: &KeyValue) -> Option<Revision> {
    let digits = str::from_utf8(&copy.key).ok()?.rsplit('/').next()?;
    let revision = Revision::from(digits.parse::<u64>().ok()?);
    (revision < copy.mod_revision && copy.key == copy_key(key, revision)).then_some(revision)
}

/// Removes the line breaks and the indentation of JSON. No text in JSON contains a line break, so none is changed.
fn one_line(value: &[u8]) -> String {
    match input::to_text(value) {
        Some(text) => text.lines().map(str::trim).collect::<Vec<_>>().join(" "),
        None => escape::bytes(value),
    }
}

fn read_value(path: &Path, out: Output) -> Result<Vec<u8>, Failure> {
    if input::is_standard_input(path) && io::stdin().is_terminal() {
        out.note("type the value, and end it with Ctrl-D");
    }
    // UTF-16 needs up to twice the bytes of what is stored.
    input::bytes(path, "value", 2 * limits::REQUEST_BYTES_MAX)
}

/// Checks that a value is JSON. Returns it in UTF-8, without a byte order mark, carriage returns and space around it.
/// The rest stays as it was typed: to parse and print it would reorder the fields, and round long numbers.
fn clean_json(value: &[u8]) -> Result<String, Failure> {
    let refuse = |why: &str| Failure::usage(format!("the value is not stored, because {why}"));
    let text =
        input::to_text(value).ok_or_else(|| refuse("it is not UTF-8: save it in that encoding"))?;
    syntax::check_json(&text).map_err(|why| refuse(&why))?;
    Ok(text.trim_start_matches('\u{feff}').trim().replace("\r\n", "\n"))
}
