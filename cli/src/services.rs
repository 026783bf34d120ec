//! `services`: lists the registered services, or the instances of one.

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::{Output, Table, or_dash};
use crate::{escape, queues, scan};
use quorate::auth::recipe_prefix;
use quorate::{Client, KeyRange, Op, OpResult};
use serde_json::json;
use std::collections::BTreeSet;

/// The kinds in the keys of an instance that serves, and of one that does not.
const KINDS: [&str; 2] = ["service", "service-down"];

pub(crate) async fn run(
    args: queues::Args,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let client = args.connect(connection).await?;
    match &args.name {
        Some(name) => show(&client, name, out).await,
        None => list(&client, out).await,
    }
}

async fn list(client: &Client, out: Output) -> Result<(), Failure> {
    let mut names = BTreeSet::new();
    for kind in KINDS {
        names.extend(scan::recipe_names(client, kind, usize::MAX).await?);
    }
    let (mut table, mut services) = (Table::new(&["NAME", "SERVING", "DOWN"]), Vec::new());
    for name in names {
        let count = |kind| Op::range(KeyRange::prefix(recipe_prefix(kind, &name))).count_only();
        let read = client.txn().then(count(KINDS[0])).then(count(KINDS[1])).await?;
        let [OpResult::Range(serving), OpResult::Range(down)] = &read.results[..] else { continue };
        services.push(json!({ "name": name, "serving": serving.count, "down": down.count }));
        table.row([name, serving.count.to_string(), down.count.to_string()]);
    }
    if out.is_json() { out.json(&json!({ "services": services })) } else { table.print(out) }
}

async fn show(client: &Client, name: &str, out: Output) -> Result<(), Failure> {
    let prefixes = KINDS.map(|kind| recipe_prefix(kind, name));
    let (serving, revision) = client.range(KeyRange::prefix(&prefixes[0])).read_all().await?;
    // At another revision, an instance that has moved would be missing, or be listed twice.
    let (down, _) = client.range(KeyRange::prefix(&prefixes[1])).at(revision).read_all().await?;
    if serving.is_empty() && down.is_empty() {
        let text = format!("no instance of the service {name:?} is registered");
        return Err(Failure::new(Exit::NotFound, text).hint("`quorate services` lists the names"));
    }
    let mut table = Table::new(&["INSTANCE", "STATE", "LEASE", "DESCRIPTION"]);
    let mut instances = Vec::new();
    for (state, prefix, entries) in
        [("serving", &prefixes[0], serving), ("down", &prefixes[1], down)]
    {
        for entry in entries {
            let id = escape::bytes(&entry.key[prefix.len()..]);
            let lease = entry.lease.map(|lease| lease.to_string());
            let mut instance = json!({ "id": id, "state": state, "lease": lease });
            escape::set_bytes(&mut instance, "value", &entry.value);
            instances.push(instance);
            table.row([id, state.to_owned(), or_dash(lease), escape::bytes(&entry.value)]);
        }
    }
    if out.is_json() {
        return out.json(&json!({ "name": name, "instances": instances }));
    }
    table.print(out)
}
