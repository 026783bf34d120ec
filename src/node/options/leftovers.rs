//! Finds *leftovers* in paths and names: text that a shell would have removed or expanded, but that other tools leave
//! in an environment variable. `docker --env-file` keeps a comment after a value, and systemd does not expand `$HOME`.
//!
//! A number or an address with a leftover does not parse. But any text is a valid path or name, so a member would start
//! in a new, empty directory, or found a group under a name that can never be changed.
//!
//! The check runs before a start, not when the options are read, because the program may expand variables in between.
//!
//! Invariant: if a member's directories already exist, leftovers in their paths or in its names
//! cause only a warning. Quotes around a path or a group name are always refused.

use super::values::QUOTES;
use super::{NodeOptions, bad_option, fields};
use crate::error::Result;
use std::path::Path;

/// A data directory holds a member, or a restored backup, if it has one of these entries.
const OF_DATA_DIRECTORY: &[&str] = &["raft", "raft.move", "CURRENT"];
/// A log directory belongs to a member if it has this entry.
const OF_LOG_DIRECTORY: &[&str] = &["OWNER"];
/// Words that a person or a template writes for "not set".
const UNSET: [&str; 8] = ["none", "null", "nil", "undefined", "<no value>", "off", "no", "false"];

const COMMENT: &str = "a comment has become a part of the value, so move it to a line of its own";
const VARIABLE: &str = "a variable in it was not replaced, so write the value itself";
const QUOTE: &str = "a quote has become a part of the value, so remove it";

impl NodeOptions {
    /// Fails if an option contains a leftover. Only warns if the value may already be in use.
    pub(super) fn check_leftovers(&self) -> Result<()> {
        let is_member = has_any(self.data_dir.as_deref(), OF_DATA_DIRECTORY);
        // A member that ran with the value `"data"` has its files in `data`. So whatever the
        // directory `"data"` holds, it is not that member.
        for field in ["data_dir", "log_dir", "group_name"] {
            self.report(field, in_quotes, false)?;
        }
        self.report("data_dir", in_path, is_member)?;
        self.report("log_dir", in_path, has_any(self.log_dir.as_deref(), OF_LOG_DIRECTORY))?;
        // A group keeps its name, so a joining node may need an odd one.
        self.report("group_name", in_text, is_member || !self.join.is_empty())?;
        // A display name like `rack #2` may be intended.
        self.report("display_name", in_text, true)?;
        self.report("member_names", in_text, is_member)?;
        self.report("client_addresses", in_text, is_member)
    }

    fn report(
        &self,
        field: &str,
        find: fn(&str) -> Option<&'static str>,
        is_accepted: bool,
    ) -> Result<()> {
        let Some(value) = fields::get(self, field) else { return Ok(()) };
        let Some(why) = find(&value.text()) else { return Ok(()) };
        let option = self.describe(field);
        if !is_accepted {
            return Err(bad_option(format!("{option}, which is ambiguous: {why}")));
        }
        tracing::warn!("{option}, which looks like a mistake, and is used as it is written");
        Ok(())
    }
}

fn has_any(dir: Option<&Path>, names: &[&str]) -> bool {
    let Some(dir) = dir else { return false };
    names.iter().any(|name| dir.join(name).symlink_metadata().is_ok())
}

fn in_quotes(text: &str) -> Option<&'static str> {
    (text.starts_with(QUOTES) && text.ends_with(QUOTES)).then_some(QUOTE)
}

fn in_path(text: &str) -> Option<&'static str> {
    if text.starts_with('~') {
        return Some("only a shell replaces ~, so write the whole path");
    }
    if UNSET.iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Some("leave the value empty to unset the option, or put ./ before the path");
    }
    // systemd writes `%h`, and Windows `%HOME%`. The `%2F` in a build server's directory is
    // intended.
    if has_variable(text, '%') {
        return Some(VARIABLE);
    }
    in_text(text)
}

/// Describes the leftover in `text`, and says how to remove it. Commas join the items of a list.
fn in_text(text: &str) -> Option<&'static str> {
    let has = |marks: &[&str]| marks.iter().any(|mark| text.contains(mark));
    if text.starts_with('#') || has(&[" #", "\t#", ",#", " ;", " //", ",//"]) {
        Some(COMMENT)
    } else if has(&["${", "$(", "`", "{{"]) || has_variable(text, '$') {
        Some(VARIABLE)
    } else if text.contains(char::is_control) || (has(&[" "]) && has(&["="])) {
        Some("it has a control character or a second setting, so give each setting its own line")
    } else if text.contains(crate::util::text::is_invisible) {
        Some("it has an invisible character, so type the value anew")
    } else if has(&["\"", "“", "”"]) || text.starts_with('\'') || text.ends_with('\'') {
        Some(QUOTE)
    } else if text.ends_with([';', ',', '\\']) {
        Some("a separator has become the end of the value, so remove it")
    } else {
        None
    }
}

fn has_variable(text: &str, mark: char) -> bool {
    let begins_name = |char: char| char.is_ascii_alphabetic() || char == '_';
    text.split(mark).skip(1).any(|rest| rest.starts_with(begins_name))
}
