//! Reads the beginning of a range without counting it, and finds the names of recipes with such reads.

use crate::holders::unescape;
use quorate::auth::recipe_prefix;
use quorate::{Client, Consistency, KeyRange, Op, OpResult, Page, Reason, Result};

/// The keys in one read of [`recipe_names`]. The next read skips the remaining keys of the last name.
const PAGE_KEYS: u32 = 256;

/// The first keys of a range, without their values. The member visits no further key.
pub(crate) async fn first_keys(
    client: &Client,
    range: KeyRange,
    limit: u32,
    consistency: Consistency,
) -> Result<Page> {
    let read = Op::range(range).keys_only().limit(limit).without_count();
    match client.txn().consistency(consistency).then(read).await?.results.pop() {
        Some(OpResult::Range(page)) => Ok(page),
        _ => Err(Reason::Malformed { what: "outcome of a range read".to_owned() }.into()),
    }
}

/// The first `most` names that have keys below `quorate/<kind>/`.
pub(crate) async fn recipe_names(client: &Client, kind: &str, most: usize) -> Result<Vec<String>> {
    let prefix = format!("quorate/{kind}/").into_bytes();
    let (mut start, end, mut names) = (prefix.clone(), after_prefix(&prefix), Vec::new());
    loop {
        let range = KeyRange::from(&start..&end);
        let page = first_keys(client, range, PAGE_KEYS, Consistency::Linearizable).await?;
        for entry in &page.entries {
            if entry.key < start {
                continue;
            }
            let rest = entry.key.get(prefix.len()..).unwrap_or_default();
            let Some(length) = rest.iter().position(|byte| *byte == b'/') else {
                start = [&entry.key[..], b"\0"].concat();
                continue;
            };
            let keys = &entry.key[..=prefix.len() + length];
            // Another program can have written a key that no name leads to.
            let name = String::from_utf8(unescape(&rest[..length])).ok();
            names.extend(name.filter(|name| recipe_prefix(kind, name).as_bytes() == keys));
            start = after_prefix(keys);
        }
        if !page.more || names.len() >= most {
            names.truncate(most);
            return Ok(names);
        }
    }
}

/// The first key after all keys with a prefix that ends with a slash.
pub(crate) fn after_prefix(prefix: &[u8]) -> Vec<u8> {
    [&prefix[..prefix.len() - 1], &[b'/' + 1]].concat()
}
