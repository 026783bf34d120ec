//! `shards`: lists the sets of shards, shows the owners of one set, and finds the owner of a key.
//!
//! A set can have 65,536 owner keys. The list has the member count them, and only a command with a name reads them.

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::{Output, Table, or_dash};
use crate::{queues, scan};
use quorate::auth::recipe_prefix;
use quorate::recipes::shards::{ShardStatus, shard_of};
use quorate::{Client, KeyRange, Op, OpResult, limits};
use serde_json::{Value, json};
use std::collections::HashSet;
use std::ffi::OsString;

#[derive(Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Args {
    #[command(flatten)]
    selection: queues::Args,
    /// Show only the shard of this key, and its owner
    #[arg(long, value_name = "KEY", requires = "name")]
    owner_of: Option<OsString>,
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let client = args.selection.connect(connection).await?;
    let Some(name) = &args.selection.name else { return list(&client, out).await };
    let status = client.admin().shard_status(name).await?.ok_or_else(|| {
        Failure::new(Exit::NotFound, format!("there are no shards with the name {name:?}"))
            .hint("`quorate shards` lists the names")
    })?;
    match args.owner_of {
        Some(key) => show_owner(&status, shard_of(key.as_encoded_bytes(), status.count), out),
        None => show(name, &status, out),
    }
}

async fn list(client: &Client, out: Output) -> Result<(), Failure> {
    let (mut table, mut sets) = (Table::new(&["NAME", "SHARDS", "OWNED", "PROCESSES"]), Vec::new());
    for name in scan::recipe_names(client, "shards", usize::MAX).await? {
        let keys = recipe_prefix("shards", &name);
        let count = |part| Op::range(KeyRange::prefix(format!("{keys}{part}"))).count_only();
        let read = client.txn().then(Op::get(format!("{keys}owner/count")));
        let read = read.then(count("owner/")).then(count("plan/process/")).await?;
        let [OpResult::Get(Some(count)), OpResult::Range(owners), OpResult::Range(processes)] =
            &read.results[..]
        else {
            continue;
        };
        let count = serde_json::from_slice::<u32>(&count.value).ok();
        // `owner/count` is not the key of an owner.
        let (owned, processes) = (owners.count.saturating_sub(1), processes.count);
        sets.push(json!({ "name": name, "count": count, "owned": owned, "processes": processes }));
        table.row([name, or_dash(count), owned.to_string(), processes.to_string()]);
    }
    if out.is_json() { out.json(&json!({ "shards": sets })) } else { table.print(out) }
}

fn show(name: &str, status: &ShardStatus, out: Output) -> Result<(), Failure> {
    let unowned = unowned(status);
    if out.is_json() {
        let owners = status.processes.iter().map(|it| {
            let shards =
                it.shards.iter().map(|(index, token)| json!({ "shard": index, "token": token }));
            json!({
                "name": it.name,
                "lease": it.lease.map(|lease| lease.to_string()),
                "weight": it.weight,
                "shards": shards.collect::<Value>(),
            })
        });
        let (owners, count) = (owners.collect::<Value>(), status.count);
        return out
            .json(&json!({ "name": name, "count": count, "owners": owners, "unowned": unowned }));
    }
    let mut table = Table::new(&["OWNER", "LEASE", "WEIGHT", "COUNT", "SHARDS"]);
    for it in &status.processes {
        let weight = if it.weight == 0 { "drains".to_owned() } else { it.weight.to_string() };
        let (count, shards) = (it.shards.len().to_string(), spans(it.shards.keys()).join(","));
        table.row([it.name.clone(), or_dash(it.lease), weight, count, shards]);
    }
    if !unowned.is_empty() {
        table.row(["(no owner)", "-", "-", &unowned.len().to_string(), &spans(&unowned).join(",")]);
    }
    table.print(out)
}

fn show_owner(status: &ShardStatus, shard: u32, out: Output) -> Result<(), Failure> {
    let found = status.processes.iter().find_map(|it| Some((it, it.shards.get(&shard)?)));
    let Some((owner, token)) = found else {
        let text = format!("the key belongs to shard {shard}, which has no owner now");
        return Err(Failure::new(Exit::NotFound, text));
    };
    let lease = owner.lease.map(|lease| lease.to_string());
    if out.is_json() {
        return out
            .json(&json!({ "shard": shard, "token": token, "lease": lease, "owner": owner.name }));
    }
    let mut table = Table::new(&["SHARD", "TOKEN", "LEASE", "OWNER"]);
    table.row([shard.to_string(), token.to_string(), or_dash(lease), owner.name.clone()]);
    table.print(out)
}

/// The shards that no process owns.
pub(crate) fn unowned(status: &ShardStatus) -> Vec<u32> {
    let owned: HashSet<_> = status.processes.iter().flat_map(|it| it.shards.keys()).collect();
    (0..status.count.min(limits::SHARDS_MAX)).filter(|index| !owned.contains(index)).collect()
}

/// Joins ascending numbers that follow each other: `0-3`, `7`.
pub(crate) fn spans<'a>(numbers: impl IntoIterator<Item = &'a u32>) -> Vec<String> {
    let numbers: Vec<u32> = numbers.into_iter().copied().collect();
    let text = |span: &[u32]| match span {
        [first, .., last] => format!("{first}-{last}"),
        _ => span[0].to_string(),
    };
    numbers.chunk_by(|a, b| a + 1 == *b).map(text).collect()
}
