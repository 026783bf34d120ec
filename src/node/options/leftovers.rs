//! Finds *leftovers* in paths and names: text that a shell would have removed or expanded, but that other tools leave
//! in an environment variable. `docker --env-file` keeps a comment after a value, and systemd does not expand `$HOME`.
//!
//! A number or an address with a leftover does not parse. But any text is a valid path or name, so a member would start
//! in a new, empty folder, or found a group under a name that can never be changed.
//!
//! The check runs before a start, not when the options are read, because the program may expand variables in between.
//!
//! Invariant: if a member's folders already exist, leftovers in their paths or in its names cause only a warning.

use super::{NodeOptions, bad_option};
use crate::error::Result;
use std::path::Path;

/// A data folder holds a member, or a restored backup, if it has one of these entries.
const OF_DATA_FOLDER: &[&str] = &["raft", "raft.move", "CURRENT"];
/// A log folder belongs to a member if it has this entry.
const OF_LOG_FOLDER: &[&str] = &["OWNER"];
/// Words that a person or a template writes for "not set".
const UNSET: [&str; 8] = ["none", "null", "nil", "undefined", "<no value>", "off", "no", "false"];

impl NodeOptions {
    /// Fails if an option contains a leftover. Only warns if the value may already be in use, as by an existing member.
    pub(super) fn check_leftovers(&self) -> Result<()> {
        let is_member = self.data_dir.as_ref().is_some_and(|it| has_any(it, OF_DATA_FOLDER));
        let has_log = self.log_dir.as_ref().is_some_and(|it| has_any(it, OF_LOG_FOLDER));
        for (field, folder, is_in_use) in
            [("data_dir", &self.data_dir, is_member), ("log_dir", &self.log_dir, has_log)]
        {
            self.report(field, folder.as_deref().and_then(in_path), is_in_use)?;
        }
        for (field, file) in [
            ("cacert", &self.cacert),
            ("cert", &self.cert),
            ("key", &self.key),
            ("secret_file", &self.secret_file),
            ("policy_file", &self.policy_file),
        ] {
            self.report(field, file.as_deref().filter(|it| !it.exists()).and_then(in_path), false)?;
        }
        // Only warn if the text may be intended: the name of an existing group, or a display name like `rack #2`.
        let is_named = is_member || !self.join.is_empty();
        self.report("group_name", self.group_name.as_deref().and_then(in_text), is_named)?;
        self.report("display_name", self.display_name.as_deref().and_then(in_text), true)?;
        for (field, list) in
            [("member_names", &self.member_names), ("client_addresses", &self.client_addresses)]
        {
            self.report(field, list.iter().find_map(|item| in_text(item)), is_member)?;
        }
        Ok(())
    }

    fn report(&self, field: &str, leftover: Option<&str>, is_accepted: bool) -> Result<()> {
        let Some(why) = leftover else { return Ok(()) };
        let option = self.describe(field);
        if !is_accepted {
            return Err(bad_option(format!("{option}, which is ambiguous: {why}")));
        }
        tracing::warn!("{option}, which looks like a mistake, and is used as it is written");
        Ok(())
    }
}

fn has_any(folder: &Path, names: &[&str]) -> bool {
    names.iter().any(|name| folder.join(name).symlink_metadata().is_ok())
}

/// Like [`in_text`], but also finds a leading `~`, and a path that is only a word for "not set".
fn in_path(path: &Path) -> Option<&'static str> {
    let text = path.to_string_lossy();
    if text.starts_with('~') {
        return Some("only a shell replaces ~, so write the whole path");
    }
    if UNSET.iter().any(|word| text.eq_ignore_ascii_case(word)) {
        return Some("leave the value empty to unset the option, or put ./ before the path");
    }
    in_text(&text)
}

/// If `text` has a leftover, returns the part of the error message that describes it and says how to fix it.
fn in_text(text: &str) -> Option<&'static str> {
    let later_words = || text.split_whitespace().skip(1);
    let is_comment = |word: &str| word.starts_with(['#', ';']) || word.starts_with("//");
    if text.starts_with('#') || later_words().any(is_comment) {
        Some("a comment has become a part of the value, so move it to a line of its own")
    } else if has_variable(text) {
        Some("a variable in it was not replaced, so write the value itself")
    } else if text.contains(char::is_control) || later_words().any(|word| word.contains('=')) {
        Some("it has a control character or a second setting, so give each setting its own line")
    } else if text.contains(['"', '“', '”']) || text.starts_with('\'') || text.ends_with('\'') {
        Some("a quote has become a part of the value, so remove it")
    } else if text.ends_with([';', ',', '\\']) {
        Some("a separator has become the end of the value, so remove it")
    } else {
        None
    }
}

/// Whether `text` has `$X`, `${X}`, `$(X)`, `` `x` ``, `{{x}}`, `%X%`, or a specifier of systemd such as `%h`.
fn has_variable(text: &str) -> bool {
    let begins_name = |char: char| char.is_ascii_alphabetic() || char == '_';
    let follows_dollar =
        |rest: &str| rest.starts_with(|char| begins_name(char) || char == '{' || char == '(');
    // Do not mistake the zone of an IPv6 address, as in `[fe80::1%eth0]`, for a variable.
    let follows_percent = |rest: &str| {
        let after =
            rest.trim_start_matches(|char: char| begins_name(char) || char.is_ascii_digit());
        rest.starts_with(begins_name) && (after.starts_with('%') || rest.len() - after.len() == 1)
    };
    text.contains('`')
        || text.contains("{{")
        || text.match_indices('$').any(|(at, _)| follows_dollar(&text[at + 1..]))
        || text.match_indices('%').any(|(at, _)| follows_percent(&text[at + 1..]))
}
