//! The data that a released version leaves for later ones, and what a client finds in it.
//!
//! The program that makes the data and the test that opens it with the current version share this file.

use quorate::{Client, Event, KeyRange, LeaseStatus, Node, NodeBuilder, Result, Revision};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

/// The addresses of the group of three. Its directories name them, so they are the same for every version.
pub(crate) const ADDRESSES: [&str; 3] = ["127.0.0.1:7811", "127.0.0.1:7812", "127.0.0.1:7813"];

/// A key that tests write after they have read the data. It does not belong to the contents.
pub(crate) const AFTER: &str = "after";

/// Everything that a client finds in a group. Keys and values are hexadecimal numbers.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Contents {
    pub(crate) revision: u64,
    pub(crate) keys: BTreeMap<String, Entry>,
    pub(crate) events: Vec<Change>,
    /// The leases with their keys.
    pub(crate) leases: Vec<String>,
}

/// The value of a key, its create and mod revisions, its version, and whether it has a lease.
pub(crate) type Entry = (String, u64, u64, u64, bool);

/// The revision of an event, the key, its value unless it was deleted, and its previous value.
type Change = (u64, String, Option<String>, Option<String>);

impl Contents {
    /// Reads the current state and the whole history.
    pub(crate) async fn read(client: &Client) -> Result<Self> {
        let (mut revision, keys) = read_keys(client).await?;
        let mut events = read_events(client, revision).await?;
        let all = events.len();
        events.retain(|(_, key, ..)| *key != hex(AFTER.as_bytes()));
        // These events are the newest ones, each with a revision of its own.
        revision -= (all - events.len()) as u64;
        Ok(Self { revision, keys, events, leases: read_leases(client).await? })
    }
}

/// The revision of the state, and all keys.
pub(crate) async fn read_keys(client: &Client) -> Result<(u64, BTreeMap<String, Entry>)> {
    let page = client.range(KeyRange::all()).await?;
    assert!(!page.more, "the keys fit into one page");
    let entries = page.entries.iter().filter(|kv| kv.key != AFTER);
    let keys = entries.map(|kv| {
        let (created, changed) = (kv.create_revision.get(), kv.mod_revision.get());
        (hex(&kv.key), (hex(&kv.value), created, changed, kv.version, kv.lease.is_some()))
    });
    Ok((page.revision.get(), keys.collect()))
}

async fn read_events(client: &Client, newest: u64) -> Result<Vec<Change>> {
    // A group begins at revision 1, or with a history that is compacted up to the clock.
    let first = client.status().await?.compact_revision.max(Revision::from(1));
    let mut watch = client.watch(KeyRange::all()).from(first.next()).prev().await?;
    let (mut events, mut seen) = (Vec::new(), 0);
    while seen < newest {
        let changes = watch.recv().await?;
        seen = changes.revision.get();
        for event in &changes.events {
            let (value, prev) = match event {
                Event::Put { kv, prev } => (Some(hex(&kv.value)), prev),
                Event::Delete { prev, .. } => (None, prev),
                _ => panic!("an event of an unknown kind: {event:?}"),
            };
            let prev = prev.as_ref().map(|prev| hex(&prev.value));
            events.push((seen, hex(event.key()), value, prev));
        }
    }
    Ok(events)
}

pub(crate) async fn read_leases(client: &Client) -> Result<Vec<String>> {
    let leases = client.lease_list().await?;
    let text = |lease: &LeaseStatus| format!("{:?} {:?}", lease.id, lease.keys);
    let mut leases: Vec<String> = leases.iter().map(text).collect();
    leases.sort();
    Ok(leases)
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Starts the group of one in its directory.
pub(crate) async fn start_solo(dir: &Path) -> Result<Node> {
    Node::builder(dir.join("solo")).keep_all_history().solo().await
}

/// Starts the group of one whose log is in a directory of its own.
pub(crate) async fn start_with_log_dir(dir: &Path) -> Result<Node> {
    let builder = Node::builder(dir.join("log-dir/data")).log_dir(dir.join("log-dir/log"));
    builder.keep_all_history().solo().await
}

/// The member at `position` of the group of three in the directory `group`.
pub(crate) fn member_of(group: &Path, position: usize) -> NodeBuilder {
    let builder = Node::builder(group.join((position + 1).to_string()));
    builder.listen(ADDRESSES[position]).keep_all_history()
}

/// Starts a group of three. `member` returns the builder for a position.
pub(crate) async fn start_three(member: impl Fn(usize) -> NodeBuilder) -> Result<Vec<Node>> {
    let start = |position| member(position).form(ADDRESSES);
    // Together, because founders wait for each other.
    let (first, second, third) = tokio::try_join!(start(0), start(1), start(2))?;
    let nodes = vec![first, second, third];
    for node in &nodes {
        node.ready().await?;
    }
    Ok(nodes)
}
