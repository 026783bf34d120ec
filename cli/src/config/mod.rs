//! `config`: reads and changes a shared configuration, and goes back to an earlier value.
//!
//! The command line has neither the application's type nor its check. So it never adds to the
//! history, which is in `quorate/config/<escaped key>/<revision>`: the application's processes add
//! a value there once they have accepted it.

mod changes;
mod document;
mod from_toml;
mod from_yaml;
mod ignored;
mod judging;
mod source;
pub(crate) mod status;
mod yaml_scalar;

use crate::anchor::locate::required_group;
use crate::anchor::replace::{self, Replacing};
use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::interrupt::until_interrupted;
use crate::lifetime::Lifetime;
use crate::output::{Output, Table, moment};
use crate::{escape, keys, typed};
use changes::FieldChange;
use document::Document;
use judging::{Judging, Waiting};
use quorate::auth::recipe_prefix;
use quorate::{Client, Compare, ErrorKind, KeyRange, KeyValue, Op, Reason, Revision};
use serde_json::{Value, json};
use source::Format;
use std::collections::HashSet;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

/// How many changed fields a write names.
const CHANGES_NAMED_MAX: usize = 20;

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
    /// Print the stored value, or else the default that the processes report
    Get(Key),
    /// Store a value of JSON, TOML or YAML. If the service refuses it, put the earlier one back
    Set(Set),
    /// Show which value each process uses, or why it refuses the stored one
    Status {
        /// Only this key
        #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
        key: Option<String>,
    },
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
    /// The value; - is the standard input [default: -]
    #[arg(allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Read the value from this file
    #[arg(long, conflicts_with = "value")]
    file: Option<PathBuf>,
    /// The format of the value, which is stored as JSON [default: by the file's ending, or json]
    #[arg(long, ignore_case = true)]
    format: Option<Format>,
    /// Only show what would change, with the old and the new values
    #[arg(long)]
    dry_run: bool,
    /// Store it only if the last write of the key was at this revision; 0 if it must not exist
    #[arg(long, value_name = "REVISION", value_parser = typed::number)]
    if_revision: Option<u64>,
    /// Also store it if no process follows the key or the anchor is empty, so that a new service
    /// starts with this value. Set QUORATE_PERMIT as for the replicas: 30s by default
    #[arg(long)]
    create: bool,
    #[command(flatten)]
    lifetime: Lifetime,
    #[command(flatten)]
    waiting: Waiting,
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
    lifetime: Lifetime,
    #[command(flatten)]
    waiting: Waiting,
    #[command(flatten)]
    replacing: Replacing,
}

impl Args {
    fn replacing(&self) -> Option<&Replacing> {
        match &self.action {
            Action::Set(Set { dry_run: true, .. }) => None,
            Action::Set(Set { replacing, .. }) | Action::Rollback(Rollback { replacing, .. }) => {
                Some(replacing)
            }
            Action::Get(_) | Action::History(_) | Action::Status { .. } => None,
        }
    }

    pub(crate) fn can_read_saved_state(&self) -> bool {
        // The saved state can have the reports of processes that have ended.
        self.replacing().is_none() && !matches!(self.action, Action::Status { .. })
    }

    pub(crate) fn may_create(&self) -> bool {
        matches!(self.action, Action::Set(Set { create: true, .. }))
    }

    pub(crate) fn takes_over(&self) -> bool {
        self.replacing().is_some_and(|it| it.take_over)
    }
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let prefix = args.namespace.as_deref().unwrap_or_default().as_encoded_bytes();
    let connect = async || Ok::<_, Failure>(connection.connect().await?.namespace(prefix));
    let may_create = args.may_create();
    let target = |key, lifetime, replacing, waiting| WriteTarget {
        prefix,
        key,
        lifetime,
        replacing,
        may_create,
        waiting,
    };
    match &args.action {
        Action::Get(Key { key }) => get(&connect().await?, key, out).await,
        Action::History(Key { key }) => history(&connect().await?, key, out).await,
        Action::Status { key } => {
            if let Some(unserved) = connection.unserved() {
                return Err(Failure::new(Exit::Unavailable, unserved.cause.to_string()));
            }
            status::show(&connect().await?, key.clone(), out).await
        }
        Action::Set(set @ Set { key: Key { key }, .. }) => {
            // A missing endpoint is reported before the operator has typed a value.
            if connection.unserved().is_none() {
                connection.endpoints()?;
            }
            let value = set.json(out)?;
            if set.dry_run {
                return show_changes(&connect().await?, set, &value, out).await;
            }
            let write = async |client: Client| {
                set.lifetime.check_setting(&client, key).await?;
                // The user may lack the right to read.
                let changes = changes_to(&client, key, &value).await.ok();
                let put = set.lifetime.applied_to(Op::put(key, value.clone()));
                let written = keys::write_if(&client, key.as_bytes(), set.compares(), put).await;
                Ok((written.map_err(|failure| set.lifetime.explain(failure))?.0, changes))
            };
            target(key, &set.lifetime, &set.replacing, &set.waiting)
                .write(connection, out, write)
                .await
        }
        Action::Rollback(Rollback { key: Key { key }, revision, lifetime, replacing, waiting }) => {
            let write = async |client: Client| {
                Ok((roll_back(&client, key, (*revision).into(), lifetime).await?, None))
            };
            target(key, lifetime, replacing, waiting).write(connection, out, write).await
        }
    }
}

impl Set {
    fn json(&self, out: Output) -> Result<String, Failure> {
        let path = self.file.as_deref().unwrap_or(Path::new("-"));
        let value = match self.value.clone().filter(|it| it != "-") {
            Some(value) => value.into_encoded_bytes(),
            None => source::read_value(path, out)?,
        };
        source::to_json(&value, self.format.or(Format::of_file(path)))
    }

    fn compares(&self) -> Vec<Compare> {
        Vec::from_iter(self.if_revision.map(|it| Compare::mod_revision(&self.key.key).equals(it)))
    }
}

async fn changes_to(client: &Client, key: &str, new: &str) -> quorate::Result<Vec<FieldChange>> {
    let old = match client.get(key).await? {
        Some(entry) => Some(entry.value.to_vec()),
        None => reported_defaults(client, key).await?.into_iter().next().map(String::into_bytes),
    };
    let old = old.map(|json| Document::of_stored(&json));
    Ok(changes::between(old.as_ref(), Some(&Document::of_stored(new.as_bytes()))))
}

async fn show_changes(client: &Client, set: &Set, new: &str, out: Output) -> Result<(), Failure> {
    let key = &set.key.key;
    set.lifetime.check_setting(client, key).await?;
    note_expiry(&set.lifetime, out);
    // With a read in place of the write, this only checks the condition.
    keys::write_if(client, key.as_bytes(), set.compares(), Op::range(key).keys_only()).await?;
    let changes = changes_to(client, key, new).await?;
    if out.is_json() {
        return out.json(&json!({ "changes": changes }));
    }
    changes.iter().try_for_each(|it| out.line(it.with_values()))?;
    out.note(if changes.is_empty() { "no field would change" } else { "nothing was written" });
    Ok(())
}

/// The revision of a write, and its changes if they are known.
type Written = (Revision, Option<Vec<FieldChange>>);

/// The options that `set` and `rollback` share.
struct WriteTarget<'a> {
    prefix: &'a [u8],
    key: &'a String,
    lifetime: &'a Lifetime,
    replacing: &'a Replacing,
    may_create: bool,
    waiting: &'a Waiting,
}

impl WriteTarget<'_> {
    async fn write(
        self,
        connection: &Connection,
        out: Output,
        write: impl AsyncFn(Client) -> Result<Written, Failure>,
    ) -> Result<(), Failure> {
        let Self { prefix, key, lifetime, replacing, may_create, waiting } = self;
        let mut judging = None;
        if !waiting.no_wait && !replacing.take_over && connection.unserved().is_none() {
            let client = connection.connect().await?.namespace(prefix);
            judging =
                Judging::prepare(client, key, waiting, may_create, connection.timeout()).await?;
        }
        // Without a process that follows it, a new key looks the same as a misspelt one.
        let changes_anchor = replacing.take_over || connection.unserved().is_some();
        let must_exist = changes_anchor && !may_create && !waiting.no_wait;
        let write = async |client: Client| {
            let client = client.namespace(prefix);
            let is_refused = must_exist && client.get(key).await?.is_none();
            // This write goes to a copy of the saved state, which a failure discards.
            let written = write(client).await?;
            if is_refused {
                let text = format!("{key} is not set, and no process can tell if it is a setting");
                let hint = "check the spelling and QUORATE_GROUP_NAME, or give --create";
                return Err(Failure::new(Exit::NotTaken, text).hint(hint));
            }
            Ok(written)
        };
        let (revision, changes) = save(replacing, may_create, connection, out, write).await?;
        changes.iter().for_each(|it| note_changes(it, out));
        note_expiry(lifetime, out);
        let text = format!("written at revision {revision}");
        let Some(judging) = judging else {
            if waiting.is_required() {
                return Err(judging::not_taken(revision, "no process has been running"));
            }
            out.note("the value is stored, and no process has confirmed it");
            return out.either(text, &json!({ "revision": revision, "taken_by": 0 }));
        };
        let count = judging.until_taken(revision, out).await?;
        let noun = if count == 1 { "process" } else { "processes" };
        let object = json!({ "revision": revision, "taken_by": count });
        out.either(format!("{text}, and taken by {count} {noun}"), &object)
    }
}

fn note_expiry(lifetime: &Lifetime, out: Output) {
    if let Some(effect) = lifetime.effect() {
        out.note(format!("the new value {effect}"));
    }
}

fn note_changes(changes: &[FieldChange], out: Output) {
    let named = Vec::from_iter(changes.iter().take(CHANGES_NAMED_MAX).map(FieldChange::summary));
    out.note(match changes.len() - named.len() {
        _ if named.is_empty() => "the write changes no field".to_owned(),
        0 => format!("the write {}", named.join(", ")),
        more => format!("the write {}, and {more} more", named.join(", ")),
    });
}

/// Makes a write, and waits until it is saved. Changes the anchor itself if no member serves.
async fn save(
    flags: &Replacing,
    may_create: bool,
    connection: &Connection,
    out: Output,
    write: impl AsyncFn(Client) -> Result<Written, Failure>,
) -> Result<Written, Failure> {
    let group = match connection.unserved() {
        Some(unserved) => {
            out.note(format!(
                "{}: the command tries to change the anchor's saved state",
                unserved.cause
            ));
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
            return write(client.with_reserve()).await;
        }
    };
    until_interrupted(replace::change(&group, flags, may_create, connection, out, write)).await
}

async fn roll_back(
    client: &Client,
    key: &str,
    revision: Revision,
    lifetime: &Lifetime,
) -> Result<Revision, Failure> {
    let Some(copy) = copy_of(client, key, revision).await? else {
        let error = quorate::Error::from(Reason::NotInHistory { revision });
        return Err(Failure::from(error).hint("`quorate config history KEY` shows them"));
    };
    lifetime.check_setting(client, key).await?;
    let written = client.txn().then(lifetime.applied_to(Op::put(key, copy.value))).await;
    Ok(written.map_err(|error| lifetime.explain(error.into()))?.revision)
}

/// The history entry for the value of `revision`. A write of the same bytes shares the entry before
/// it. The entry's key with `+` has the revision of the last such write.
async fn copy_of(
    client: &Client,
    key: &str,
    revision: Revision,
) -> Result<Option<KeyValue>, Failure> {
    if let Some(copy) = client.get(copy_key(key, revision)).await? {
        return Ok(Some(copy));
    }
    let (copies, _) = client.range(copies(key)).read_all().await?;
    let before =
        copies.into_iter().rfind(|it| revision_of(key, it).is_some_and(|it| it < revision));
    let Some(copy) = before else { return Ok(None) };
    let is_rewrite = match client.get(key).at(revision).await {
        Err(error) if error.is_retryable() => return Err(error.into()),
        Err(_) => {
            let last = client.get([&copy.key[..], b"+"].concat()).await?;
            last.and_then(|it| serde_json::from_slice(&it.value).ok()) >= Some(revision.get())
        }
        Ok(read) => read.is_some_and(|it| it.mod_revision == revision && it.value == copy.value),
    };
    Ok(is_rewrite.then_some(copy))
}

async fn get(client: &Client, key: &str, out: Output) -> Result<(), Failure> {
    let Some(entry) = client.get(key).await? else { return get_default(client, key, out).await };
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
        if let Some(deadline) = entry.expires_at {
            object["expires_at"] = moment(deadline).into();
        }
        escape::set_bytes(&mut object, "value", &entry.value);
        return out.json(&object);
    }
    if let Some(deadline) = entry.expires_at {
        out.note(format!(
            "the value expires at {}, and the default applies then",
            moment(deadline)
        ));
    }
    print_value(&entry.value, out)
}

async fn get_default(client: &Client, key: &str, out: Output) -> Result<(), Failure> {
    let defaults = reported_defaults(client, key).await?;
    let Some(default) = defaults.first() else {
        return Err(no_key(key).hint("no process reports a default for it"));
    };
    out.note(match defaults.len() {
        1 => "the key is not set: this is the default that the processes use".to_owned(),
        count => {
            format!("the key is not set, and the processes have {count} defaults: this is one")
        }
    });
    if out.is_json() {
        return out.json(&json!({ "revision": 0, "is_accepted": true, "value": default }));
    }
    print_value(default.as_bytes(), out)
}

/// The different defaults that processes use. Empty if the user may not read them.
pub(crate) async fn reported_defaults(client: &Client, key: &str) -> quorate::Result<Vec<String>> {
    let mut defaults = match client.admin().config_defaults(key).await {
        Err(error) if error.is_retryable() => return Err(error),
        read => read.unwrap_or_default(),
    };
    // Each process writes a map in an order of its own.
    let mut seen = HashSet::new();
    defaults.retain(|json| seen.insert(serde_json::from_str::<Value>(json).ok()));
    Ok(defaults)
}

fn print_value(value: &[u8], out: Output) -> Result<(), Failure> {
    match str::from_utf8(value) {
        _ if !io::stdout().is_terminal() => out.raw(value),
        Ok(text) => text.lines().try_for_each(|line| out.line(line.replace('\t', "    "))),
        Err(_) => out.line(escape::bytes(value)),
    }
}

/// Whether the history has the stored value; `None` if it is empty. A write of the same bytes gets
/// no history entry of its own.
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
        Some(_) if versions.len() == 1 => {
            out.note("to return to the default, delete the key with `quorate delete`");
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

/// The revision of the value in a history entry; `None` for a key that the library does not take for one.
fn revision_of(key: &str, copy: &KeyValue) -> Option<Revision> {
    let digits = str::from_utf8(&copy.key).ok()?.rsplit('/').next()?;
    let revision = Revision::from(digits.parse::<u64>().ok()?);
    (revision < copy.mod_revision && copy.key == copy_key(key, revision)).then_some(revision)
}

/// Removes the line breaks and the indentation of JSON. No text in JSON contains a line break, so none is changed.
fn one_line(value: &[u8]) -> String {
    match quorate::text::decode(value) {
        Ok(text) => text.lines().map(str::trim).collect::<Vec<_>>().join(" "),
        Err(_) => escape::bytes(value),
    }
}
