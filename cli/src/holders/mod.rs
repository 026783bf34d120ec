//! Finds the names of the processes that hold or await locks and elections.
//!
//! Each such process has a key `quorate/<kind>/<escaped name>/<lease>-<number>`, whose value is its name. The value of a
//! lock's key is empty if the process runs a version before 0.1.2.

pub(crate) mod held;

use crate::failure::is_denial;
use crate::names::Names;
use crate::ui::text::printable;
use futures::TryStreamExt;
use quorate::admin::SessionOwner;
use quorate::auth::recipe_prefix;
use quorate::{Client, KeyRange, KeyValue, LeaseId, LeaseStatus, Result, SortBy};
use std::collections::{BTreeMap, BTreeSet};

const LOCKS: &str = "quorate/lock/";
const ELECTIONS: &str = "quorate/election/";
/// How many names of one lease are kept. A session can take each of its locks under another name.
const NAMES_MAX: usize = 5;

/// The key of the holder of a lock.
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only `lock` uses it"))]
pub(crate) async fn of_lock(client: &Client, name: &str) -> Result<Option<KeyValue>> {
    head(client, KeyRange::prefix(recipe_prefix("lock", name))).await
}

/// The oldest key of a queue.
pub(crate) async fn head(client: &Client, queue: KeyRange) -> Result<Option<KeyValue>> {
    let head = client.range(queue).sort(SortBy::CreateRevision).limit(1).await?;
    Ok(head.entries.into_iter().next())
}

/// The names under which each lease holds or awaits something. The keys of `leases` tell which namespaces have locks.
/// Names that the user may not read are left out.
pub(crate) async fn by_lease(
    client: &Client,
    leases: &[LeaseStatus],
) -> Result<BTreeMap<LeaseId, Vec<String>>> {
    let mut prefixes = BTreeSet::new();
    for kind in [LOCKS, ELECTIONS].map(str::as_bytes) {
        prefixes.insert(kind);
        for key in leases.iter().flat_map(|lease| &lease.keys) {
            let at = key.windows(kind.len()).position(|part| part == kind);
            prefixes.extend(at.map(|at| &key[..at + kind.len()]));
        }
    }
    let mut names = BTreeMap::new();
    for prefix in prefixes {
        let mut entries = client.range(KeyRange::prefix(prefix)).stream();
        let if_denied = |error| if is_denial(&error) { Ok(None) } else { Err(error) };
        while let Some(entry) = entries.try_next().await.or_else(if_denied)? {
            if let Some(lease) = entry.lease {
                add_name(names.entry(lease).or_default(), printable(&entry.value));
            }
        }
    }
    Ok(names)
}

pub(crate) fn add_name(names: &mut Vec<String>, name: String) {
    if !name.is_empty() && !names.contains(&name) && names.len() < NAMES_MAX {
        names.push(name);
    }
}

/// Describes the process that has a session. `holders` are the names in its keys. `None` if nothing is known.
pub(crate) fn process(
    holders: &[String],
    owner: Option<SessionOwner>,
    members: &Names,
) -> Option<String> {
    let holders = (!holders.is_empty()).then(|| holders.join(", "));
    match owner {
        Some(SessionOwner::Member(id)) => {
            let name = holders.or(members.get(id).map(|name| printable(name.as_bytes())));
            Some(name.map_or(format!("member {id}"), |name| format!("member {id} ({name})")))
        }
        Some(SessionOwner::RemoteClient) => holders.or(Some("remote client".to_owned())),
        _ => holders,
    }
}

/// Turns each `%2F` back into its byte.
pub(crate) fn unescape(escaped: &[u8]) -> Vec<u8> {
    percent_encoding::percent_decode(escaped).collect()
}
