//! `auth export` and `auth apply`: the policy as a file of TOML or JSON.

use super::changes;
use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::output::Output;
use crate::paths::file;
use crate::syntax;
use crate::{escape, input};
use quorate::auth::Policy;
use quorate::{Node, limits};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use toml::de::{DeTable, DeValue};

/// The text of a policy is longer than its stored form.
const FILE_BYTES_MAX: usize = 16 * limits::POLICY_BYTES_MAX;

#[derive(Debug, clap::Args)]
pub(crate) struct Apply {
    /// A file of TOML or JSON, as `quorate auth export` writes it; - is the standard input
    #[arg(value_parser = file())]
    file: PathBuf,
    /// Check the file and print the changes, but do not make them
    #[arg(long)]
    dry_run: bool,
}

pub(super) fn export(policy: &Policy, out: Output) -> Result<(), Failure> {
    if out.is_json() {
        return out.json(&json!(policy));
    }
    let text = to_toml(policy).map_err(|error| Failure::new(Exit::Failed, error.to_string()))?;
    // After `issuers = []`, TOML would refuse an `[[issuers]]` that the operator adds.
    let is_empty_list =
        |line: &&str| ["users = []\n", "roles = []\n", "issuers = []\n"].contains(line);
    out.raw(text.split_inclusive('\n').filter(|line| !is_empty_list(line)).collect::<String>())
}

/// The crate `toml` escapes only the control characters of ASCII. A string with another unsafe
/// character gets its JSON form, which is valid TOML too.
fn to_toml(policy: &Policy) -> Result<String, Box<dyn std::error::Error>> {
    let mut text = toml::to_string_pretty(policy)?;
    let mut open: Vec<_> = DeTable::parse(&text)?.into_inner().into_iter().map(|it| it.1).collect();
    let mut replacements = BTreeMap::new();
    while let Some(value) = open.pop() {
        let span = value.span();
        match value.into_inner() {
            DeValue::Table(table) => open.extend(table.into_iter().map(|it| it.1)),
            DeValue::Array(items) => open.extend(items),
            DeValue::String(it) if it.contains(|char| char > '~' && escape::is_unsafe(char)) => {
                replacements.insert((span.start, span.end), escape::json(&json!(it)));
            }
            _ => {}
        }
    }
    drop(open);
    for ((start, end), escaped) in replacements.into_iter().rev() {
        text.replace_range(start..end, &escaped);
    }
    Ok(text)
}

pub(super) async fn apply(
    Apply { file, dry_run }: Apply,
    connection: &Connection,
    out: Output,
) -> Result<(), Failure> {
    let wanted = read(&file)?;
    let auth = connection.connect().await?.auth();
    let before = auth.policy().await?;
    let after = if dry_run {
        rehearse(wanted, auth.status().await?.is_enabled).await?
    } else {
        auth.apply(wanted.clone()).await?;
        // The group sorts and merges what a file lists. But the new policy can deny this command the read.
        auth.policy().await.unwrap_or(wanted)
    };
    changes::print(&changes::between(&before, &after), dry_run, out)
}

/// Applies the policy to a temporary group in this process, and returns it as that group has stored it. So a dry run
/// has the same checks as a real one.
async fn rehearse(policy: Policy, is_enabled: bool) -> Result<Policy, Failure> {
    let dir = crate::anchor::copy::private_directory()
        .map_err(|failure| failure.context("a dry run needs a temporary directory"))?;
    let node = Node::builder(dir.path()).solo().await?;
    let auth = node.client().auth();
    let stored = async {
        if is_enabled {
            auth.add_user(quorate::auth::User::root()).await?;
            auth.enable().await?;
        }
        auth.apply(policy).await?;
        auth.policy().await
    };
    let stored = stored.await;
    node.shutdown().await?;
    Ok(stored?)
}

pub(crate) fn read(file: &Path) -> Result<Policy, Failure> {
    let text = input::text(file, "policy", FILE_BYTES_MAX)?;
    parse(&text).map_err(|cause| input::unreadable(file, "policy", cause))
}

fn parse(text: &str) -> Result<Policy, String> {
    // Otherwise the line ends of a file would change the keys of an issuer, which can span lines.
    let text = text.replace("\r\n", "\n");
    let (policy, is_empty) = if syntax::is_json(&text) {
        syntax::check_json(&text)?;
        let policy = serde_json::from_str(&text).map_err(|error| error.to_string())?;
        (policy, !text.contains(':'))
    } else {
        let table = syntax::parse_toml(&text)?;
        let policy = toml::from_str(&text).map_err(|error| describe(&error, &text))?;
        (policy, table.is_empty())
    };
    // A failed command in front of a pipe or a redirection must not remove all users.
    match is_empty {
        true => Err("it is empty. To remove all users and roles, write `users = []`".to_owned()),
        false => Ok(policy),
    }
}

/// The error's own text quotes the line, which can have a password that does not belong there.
fn describe(error: &toml::de::Error, text: &str) -> String {
    let before = error.span().and_then(|span| text.get(..span.start));
    let line = before.map(|before| format!("line {}: ", before.matches('\n').count() + 1));
    line.unwrap_or_default() + error.message().trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_without_any_field_is_refused() {
        for text in ["", " \r\n", "# users\n", "{}", " { }\n"] {
            assert!(parse(text).unwrap_err().contains("empty"), "{text:?}");
        }
        assert_eq!(parse("users = []"), Ok(Policy::new()));
    }

    #[test]
    fn an_export_escapes_unsafe_characters_and_reads_as_the_same_policy() {
        let user = quorate::auth::User::new("a\u{9b}31m\u{202e}b").role("\\\"\u{202e}").role("c");
        let policy = Policy::new().user(user);
        let text = to_toml(&policy).unwrap();
        assert!(text.is_ascii(), "{text:?}");
        assert_eq!(parse(&text), Ok(policy));
    }

    #[test]
    fn an_error_names_the_line_and_not_its_value() {
        let error = parse("[[users]]\r\nname = 'a'\r\npassword = 'hunter2'\r\n").unwrap_err();
        assert!(error.starts_with("line 3: unknown field `password`"), "{error}");
        assert!(!error.contains("hunter2"), "{error}");
    }
}
