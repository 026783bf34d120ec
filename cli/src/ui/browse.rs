//! Answers the page's questions for a list of keys, and for one value.
//!
//! Each question is a bounded read from one member, with the rights of the command's user. A key is percent-encoded in
//! both directions, because it need not be UTF-8.

use super::text::printable;
use crate::holders::unescape;
use crate::output::moment;
use crate::{escape, scan};
use quorate::Consistency::Serializable;
use quorate::auth::{Access, Permission};
use quorate::{Client, ErrorKind, KeyRange, KeyValue, Result};
use serde_json::{Value, json};

const KEYS_MAX: usize = 100;
/// How much of a value the page shows.
const VALUE_BYTES_MAX: usize = 64 * 1024;

/// `query` has either `key`, or `prefix` and the key `from` which the list continues.
pub(super) async fn answer(client: &Client, query: &str) -> Result<Value> {
    let parameter = |name| {
        query.split('&').find_map(|it| it.strip_prefix(name)).map(|it| unescape(it.as_bytes()))
    };
    if let Some(key) = parameter("key=") {
        let entry = client.get(key).consistency(Serializable).await?;
        return Ok(entry.map_or(json!({ "error": "this key was deleted" }), |it| value(&it)));
    }
    let wanted = KeyRange::prefix(parameter("prefix=").unwrap_or_default());
    let from = parameter("from=").unwrap_or_default();
    let (entries, is_limited) = match list(client, &wanted, &from, &[KeyRange::all()]).await {
        Err(denial) if denial.kind() == ErrorKind::PermissionDenied => {
            let granted = granted(client).await?;
            if granted.iter().all(|range| overlap(range, &wanted, &[]).is_none()) {
                return Err(denial);
            }
            (list(client, &wanted, &from, &granted).await?, true)
        }
        entries => (entries?, false),
    };
    let listed = entries.iter().take(KEYS_MAX).map(|entry| {
        json!({
            "id": encoded(&entry.key),
            "key": printable(&entry.key),
            "revision": entry.mod_revision.to_string(),
            "lease": entry.lease.map(|lease| lease.to_string()),
            "expires_at": entry.expires_at.map(moment),
        })
    });
    let next = entries.get(KEYS_MAX).map(|entry| encoded(&entry.key));
    Ok(json!({ "listed": listed.collect::<Value>(), "next": next, "is_limited": is_limited }))
}

/// Reads one key more than the page lists. `allowed` is sorted by start, and its ranges can overlap.
async fn list(
    client: &Client,
    wanted: &KeyRange,
    from: &[u8],
    allowed: &[KeyRange],
) -> Result<Vec<KeyValue>> {
    let mut entries: Vec<KeyValue> = Vec::new();
    for range in allowed {
        let from = entries.last().map_or(from.to_vec(), |last| [&last.key[..], b"\0"].concat());
        let Some(range) = overlap(range, wanted, &from) else { continue };
        let missing = (KEYS_MAX + 1 - entries.len()) as u32;
        entries.extend(scan::first_keys(client, range, missing, Serializable).await?.entries);
        if entries.len() > KEYS_MAX {
            break;
        }
    }
    Ok(entries)
}

/// The keys from `from` on that are in both ranges.
fn overlap(one: &KeyRange, other: &KeyRange, from: &[u8]) -> Option<KeyRange> {
    let start = one.start().max(other.start()).max(from);
    match one.end().into_iter().chain(other.end()).min() {
        Some(end) => (start < end).then(|| (start..end).into()),
        None => Some((start..).into()),
    }
}

/// The ranges that the roles of the user may read, sorted by start. The group refuses a range that is only partly
/// readable, so the list asks for each part.
async fn granted(client: &Client) -> Result<Vec<KeyRange>> {
    let (auth, mut ranges) = (client.auth(), Vec::new());
    let Some(user) = auth.status().await?.user else { return Ok(ranges) };
    for role in auth.user(user).await?.roles {
        let permissions = auth.role(role).await?.permissions;
        let keys = permissions.iter().flat_map(Permission::keys);
        ranges.extend(keys.filter(|(_, access)| *access != Access::Write).map(|(range, _)| range));
    }
    ranges.sort_by(|a, b| a.start().cmp(b.start()));
    Ok(ranges)
}

fn value(entry: &KeyValue) -> Value {
    let shown = &entry.value[..entry.value.len().min(VALUE_BYTES_MAX)];
    let lines: Vec<_> = shown.split(|byte| *byte == b'\n').map(as_stored).collect();
    json!({
        "key": as_stored(&entry.key),
        "value": lines.join("\n"),
        "size": entry.value.len(),
        "shown": shown.len(),
        "created": entry.create_revision.to_string(),
        "revision": entry.mod_revision.to_string(),
        "version": entry.version,
    })
}

/// Text stays as it is, so that an operator can copy it. Other bytes need escapes.
fn as_stored(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) => Vec::from_iter(text.split('\t').map(escape::text)).join("\t"),
        Err(_) => escape::bytes(bytes),
    }
}

fn encoded(key: &[u8]) -> String {
    percent_encoding::percent_encode(key, percent_encoding::NON_ALPHANUMERIC).to_string()
}
