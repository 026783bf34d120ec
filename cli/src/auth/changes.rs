//! Compares two policies, and prints what the second one adds, changes and removes.

use crate::failure::Failure;
use crate::output::{Output, counted};
use quorate::auth::Policy;
use serde::Serialize;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

/// The difference in one user, role, issuer or setting.
#[derive(Debug, Serialize)]
pub(super) struct Change {
    /// `add`, `change` or `remove`.
    action: &'static str,
    kind: &'static str,
    name: String,
    added: Vec<String>,
    removed: Vec<String>,
}

/// For each kind and name, what the policy says about it. The order within a policy has no meaning.
type Facts<'a> = BTreeMap<(&'static str, &'a str), BTreeSet<String>>;

fn facts(policy: &Policy) -> Facts<'_> {
    let mut facts = Facts::new();
    for user in &policy.users {
        let roles = user.roles.iter().map(|it| format!("role {it}"));
        let names = user.certificate_names.iter().map(|it| format!("certificate name {it}"));
        let subjects =
            user.subjects.iter().map(|it| format!("subject {} of {}", it.name, it.issuer));
        facts.insert(("user", &user.name), roles.chain(names).chain(subjects).collect());
    }
    for role in &policy.roles {
        facts.insert(
            ("role", &role.name),
            role.permissions.iter().map(ToString::to_string).collect(),
        );
    }
    for issuer in &policy.issuers {
        // A key set is too long for a line.
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(&issuer.keys);
        let all = [
            format!("audience {}", issuer.audience),
            format!("user claim {}", issuer.user_claim),
            format!("keys with the hash {hash:016x}"),
        ];
        facts.insert(("issuer", &issuer.name), all.into());
    }
    facts.insert(("setting", "anonymous_role"), policy.anonymous_role.iter().cloned().collect());
    facts.insert(("setting", "token_idle_seconds"), [policy.token_idle_seconds.to_string()].into());
    facts
}

pub(super) fn between(before: &Policy, after: &Policy) -> Vec<Change> {
    let (before, after, none) = (facts(before), facts(after), BTreeSet::new());
    let all: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let change = |key: &(&'static str, &str)| {
        let (action, old, new) = match (before.get(key), after.get(key)) {
            (None, Some(new)) => ("add", &none, new),
            (Some(old), None) => ("remove", old, &none),
            (Some(old), Some(new)) if old != new => ("change", old, new),
            _ => return None,
        };
        let [added, removed] = [new - old, old - new].map(Vec::from_iter);
        Some(Change { action, kind: key.0, name: key.1.to_owned(), added, removed })
    };
    all.into_iter().filter_map(change).collect()
}

pub(super) fn print(changes: &[Change], is_dry_run: bool, out: Output) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(&json!({ "is_dry_run": is_dry_run, "changes": changes }));
    }
    for Change { action, kind, name, added, removed } in changes {
        out.line(format!("{action} {kind} {name}"))?;
        removed.iter().try_for_each(|fact| out.line(format!("  - {fact}")))?;
        added.iter().try_for_each(|fact| out.line(format!("  + {fact}")))?;
    }
    let count = counted(changes.len() as u64, "change");
    out.line(match is_dry_run {
        _ if changes.is_empty() => "no changes: the group has this policy already".to_owned(),
        true => format!("{count}, not applied because of --dry-run"),
        false => format!("applied {count}"),
    })
}
