//! `locks` and `elections`: list the holders and the waiters.
//!
//! A lock or an election is a queue of keys, `quorate/<kind>/<escaped name>/<contender>`. The key with the smallest
//! create revision is the holder, and that revision is its fencing token. A candidate with a priority has a second key,
//! `quorate/election-priority/<escaped name>/<contender>`.
//!
//! The keys are read in pages, all at one revision. The queues are printed in parts.

use crate::connection::Connection;
use crate::escape;
use crate::failure::Failure;
use crate::holders::held::{Head, Held, Timeline};
use crate::holders::unescape;
use crate::output::{Output, Table, millis, or_dash};
use crate::ui::text::printable;
use futures::TryStreamExt;
use quorate::auth::recipe_prefix;
use quorate::{Client, ErrorKind, KeyRange, KeyValue, Revision};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::ffi::OsString;

/// The table is printed in parts of about this many rows.
const ROWS_AT_ONCE: usize = 1000;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Only the one with this name [default: all]
    pub(crate) name: Option<String>,
    /// The prefix that the application gives to `Client::namespace`
    #[arg(long, value_name = "PREFIX")]
    namespace: Option<OsString>,
}

impl Args {
    /// Returns a client for the namespace.
    pub(crate) async fn connect(&self, connection: &Connection) -> Result<Client, Failure> {
        let namespace = self.namespace.as_deref().unwrap_or_default();
        Ok(connection.connect().await?.namespace(namespace.as_encoded_bytes()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Lock,
    Election,
}

impl Kind {
    /// The kind in the keys, the state of the first contender, and the JSON field that has it.
    fn words(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Lock => ("lock", "holds", "holder"),
            Self::Election => ("election", "leads", "leader"),
        }
    }
}

/// The priorities of candidates, each by `<escaped name>/<contender>`.
type Priorities = HashMap<Vec<u8>, u32>;

pub(crate) async fn list(
    kind: Kind,
    args: Args,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let client = args.connect(connection).await?;
    let (word, name) = (kind.words().0, args.name.as_deref());
    let revision = client.range(keys(word, name)).count_only().await?.revision;
    let priorities = match kind {
        Kind::Election => read_priorities(&client, name, revision, out).await?,
        Kind::Lock => None,
    };
    let mut timeline = Timeline::read(&client, &client.status().await?, revision).await;
    let mut listing = Listing::begin(kind, priorities, revision, out)?;
    let mut entries = client.range(keys(word, name)).at(revision).stream();
    let mut queue: Vec<KeyValue> = Vec::new();
    while let Some(entry) = entries.try_next().await? {
        let Some(name) = escaped_name(&entry) else { continue };
        if queue.first().is_some_and(|first| escaped_name(first) != Some(name)) {
            listing.add(std::mem::take(&mut queue));
            if listing.unprinted_rows >= ROWS_AT_ONCE {
                listing.print(&client, &mut timeline).await?;
            }
        }
        queue.push(entry);
    }
    listing.add(queue);
    listing.print(&client, &mut timeline).await?;
    if out.is_json() { out.raw("]}\n") } else { Ok(()) }
}

fn keys(kind: &str, name: Option<&str>) -> KeyRange {
    KeyRange::prefix(name.map_or(format!("quorate/{kind}/"), |name| recipe_prefix(kind, name)))
}

/// What follows `quorate/<kind>/` in a key.
fn after_kind(entry: &KeyValue) -> &[u8] {
    entry.key.splitn(3, |byte| *byte == b'/').nth(2).unwrap_or_default()
}

/// `None` for a key that belongs to no queue.
fn escaped_name(entry: &KeyValue) -> Option<&[u8]> {
    let rest = after_kind(entry);
    Some(&rest[..rest.iter().position(|byte| *byte == b'/')?])
}

/// `None` if the user may not read them.
async fn read_priorities(
    client: &Client,
    name: Option<&str>,
    revision: Revision,
    out: Output,
) -> Result<Option<Priorities>, Failure> {
    let entries = match client.range(keys("election-priority", name)).at(revision).read_all().await
    {
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            out.note("the priorities are left out, because this user may not read them");
            return Ok(None);
        }
        read => read?.0,
    };
    let priorities = entries.iter().filter_map(|entry| {
        Some((after_kind(entry).to_vec(), str::from_utf8(&entry.value).ok()?.parse().ok()?))
    });
    Ok(Some(priorities.collect()))
}

struct Listing {
    kind: Kind,
    priorities: Option<Priorities>,
    out: Output,
    table: Table,
    /// Each queue is in the order of arrival, and has a holder.
    unprinted: Vec<Vec<KeyValue>>,
    unprinted_rows: usize,
    /// What precedes the next queue in JSON.
    comma: &'static str,
}

impl Listing {
    fn begin(
        kind: Kind,
        priorities: Option<Priorities>,
        revision: Revision,
        out: Output,
    ) -> Result<Self, Failure> {
        if out.is_json() {
            out.raw(format!(r#"{{"revision":{revision},"{}s":["#, kind.words().0))?;
        }
        let table = Table::new(match kind {
            Kind::Lock => &["NAME", "STATE", "TOKEN", "LEASE", "HOLDER", "HELD"],
            Kind::Election => &["NAME", "STATE", "TOKEN", "LEASE", "PRIORITY", "CANDIDATE", "HELD"],
        });
        Ok(Self {
            kind,
            priorities,
            out,
            table,
            unprinted: Vec::new(),
            unprinted_rows: 0,
            comma: "",
        })
    }

    fn add(&mut self, mut queue: Vec<KeyValue>) {
        if !queue.is_empty() {
            queue.sort_by_key(|entry| entry.create_revision);
            self.unprinted_rows += queue.len();
            self.unprinted.push(queue);
        }
    }

    async fn print(&mut self, client: &Client, timeline: &mut Timeline) -> Result<(), Failure> {
        let queues = std::mem::take(&mut self.unprinted);
        self.unprinted_rows = 0;
        let head = |holder: &KeyValue| {
            let name = escaped_name(holder).unwrap_or_default();
            let prefix = [b"quorate/", self.kind.words().0.as_bytes(), b"/", name, b"/"].concat();
            Head { queue: KeyRange::prefix(prefix), created: holder.create_revision }
        };
        let heads: Vec<_> = queues.iter().map(|queue| head(&queue[0])).collect();
        for (queue, held) in queues.iter().zip(timeline.held(client, &heads).await) {
            self.write(queue, held)?;
        }
        if self.out.is_json() { Ok(()) } else { self.table.print(self.out) }
    }

    fn write(&mut self, queue: &[KeyValue], held: Option<Held>) -> Result<(), Failure> {
        let Some((first, waiters)) = queue.split_first() else { return Ok(()) };
        let name = unescape(escaped_name(first).unwrap_or_default());
        let (_, first_state, first_field) = self.kind.words();
        if self.out.is_json() {
            let waiters: Vec<_> = waiters.iter().map(|it| self.contender_json(it)).collect();
            let mut object = json!({ first_field: self.contender_json(first), "waiters": waiters });
            escape::set_bytes(&mut object, "name", &name);
            object["held_ms"] = json!(held.map(|held| millis(held.time)));
            object["is_held_lower_bound"] = json!(held.map(|held| held.is_lower_bound));
            let comma = std::mem::replace(&mut self.comma, ",");
            return self.out.raw(format!("{comma}{}", escape::json(&object)));
        }
        for (position, entry) in queue.iter().enumerate() {
            let state = if position == 0 { first_state } else { "waits" };
            let token = entry.create_revision.to_string();
            let mut row = vec![escape::bytes(&name), state.to_owned(), token, or_dash(entry.lease)];
            if self.kind == Kind::Election {
                row.push(or_dash(self.priority(entry)));
            }
            row.push(or_dash((!entry.value.is_empty()).then(|| printable(&entry.value))));
            row.push(or_dash(if position == 0 { held } else { None }));
            self.table.row(row);
        }
        Ok(())
    }

    /// A candidate that has set no priority has 0.
    fn priority(&self, entry: &KeyValue) -> Option<u32> {
        Some(self.priorities.as_ref()?.get(after_kind(entry)).copied().unwrap_or(0))
    }

    fn contender_json(&self, entry: &KeyValue) -> Value {
        let lease = entry.lease.map(|lease| lease.to_string());
        let mut object = json!({ "token": entry.create_revision, "lease": lease });
        escape::set_bytes(&mut object, "value", &entry.value);
        if self.kind == Kind::Election {
            object["priority"] = json!(self.priority(entry));
        }
        object
    }
}
