//! **At most one client at a time believes that it holds a lock or leads, and a former holder cannot write with its
//! token.** Clocks may run at different rates, and members may be paused for any time, because a client checks its
//! session before it acts.

use super::agreement::Truth;
use super::replay::text;
use crate::book::{Act, Pages};
use crate::work::FENCED;
use quorate::Event;
use std::collections::BTreeMap;

pub fn check(pages: &Pages, truth: &Truth, violations: &mut Vec<String>) {
    check_keys_outlive_holders(pages, truth, violations);
    let mut newest: BTreeMap<&str, &Act> = BTreeMap::new();
    for act in &pages.acts {
        let newest = newest.entry(&act.what).or_insert(act);
        if act.token < newest.token {
            violations
                .push(format!("fencing: {act:?} acted after {newest:?}, which has a newer token"));
        }
        if act.token == newest.token && act.who != newest.who {
            violations
                .push(format!("fencing: two holders with the same token: {act:?} and {newest:?}"));
        }
        if act.token > newest.token {
            *newest = act;
        }
    }
    let mut written: BTreeMap<String, u64> = BTreeMap::new();
    for (revision, changes) in &truth.history {
        for event in &changes.events {
            let Event::Put { kv, .. } = event else { continue };
            let (key, value) = (text(&kv.key), text(&kv.value));
            if !key.starts_with(FENCED) {
                continue;
            }
            let token: u64 = value.parse().unwrap_or(0);
            let highest = written.entry(key.clone()).or_insert(token);
            if token < *highest {
                violations.push(format!(
                    "fencing: token {token} wrote {key} at revision {revision}, after token {highest}"
                ));
            }
            *highest = (*highest).max(token);
        }
    }
}

/// A holder stops before the group deletes its key, whether or not another client waits for the lock.
fn check_keys_outlive_holders(pages: &Pages, truth: &Truth, violations: &mut Vec<String>) {
    // A token is the revision at which the key of the holder was created.
    let (mut tokens, mut deleted) = (BTreeMap::new(), BTreeMap::new());
    for (revision, changes) in &truth.history {
        for event in &changes.events {
            if let Event::Put { kv, .. } = event {
                tokens.insert(&kv.key, kv.create_revision.get());
            } else if let Some(token) = tokens.remove(event.key()) {
                deleted.insert(token, pages.seen_at(*revision));
            }
        }
    }
    let late = pages.acts.iter().find_map(|act| {
        let deleted = (*deleted.get(&act.token)?)?;
        (act.at > deleted)
            .then(|| format!("fencing: {act:?} acted after its key was deleted at {deleted:?}"))
    });
    violations.extend(late);
}
