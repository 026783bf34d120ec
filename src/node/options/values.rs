//! Parses option values in the various spellings that people use, and formats them in one canonical spelling.
//!
//! A *reader* is a function that parses one kind of value. Its error is the rest of a sentence that begins with the
//! name of the option, such as `is "abc", which is not a count: write a whole number, such as 20000`.
//!
//! `humantime` reads durations, and `bytesize` reads sizes. The readers refuse what those crates
//! would have to guess, such as the unit `M`.

use crate::api::address;
use bytesize::ByteSize;
use std::path::PathBuf;
use std::time::Duration;

/// An error message quotes at most this many characters of a value.
const QUOTED_MAX: usize = 200;
pub(super) const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];
/// The word for `Duration::MAX`.
const NEVER: &str = "never";

/// The value of an option as it is written in a variable or a file, before it is parsed.
#[derive(Clone, Debug)]
pub(super) enum OptionValue {
    Text(String),
    Switch(bool),
    Count(u64),
    List(Vec<String>),
}

impl OptionValue {
    /// Whether the value counts as unset.
    pub(super) fn is_blank(&self) -> bool {
        match self {
            Self::Text(text) => trim(text).is_empty(),
            Self::List(items) => items.iter().all(|item| trim(item).is_empty()),
            Self::Switch(_) | Self::Count(_) => false,
        }
    }

    /// The value as a string, without the spaces around it.
    pub(super) fn text(&self) -> String {
        match self {
            Self::Text(text) => trim(text).to_owned(),
            Self::Switch(is_on) => is_on.to_string(),
            Self::Count(count) => count.to_string(),
            Self::List(items) => items.join(","),
        }
    }

    /// The value in quotes for an error message, cut to `QUOTED_MAX` characters.
    pub(super) fn quoted(&self) -> String {
        let text = self.text();
        // An `=` may belong to a second setting on the same line, whose value may be a secret.
        let shown: String = text.chars().take_while(|char| *char != '=').take(QUOTED_MAX).collect();
        if shown.len() < text.len() { format!("{shown:?}…") } else { format!("{shown:?}") }
    }

    /// Fails if a loader of variables has left quotes or further lines in the value. They would
    /// become a part of a path or a secret. The error hides the value, which may hold a secret.
    pub(super) fn check_loaded(&self) -> Result<(), String> {
        let items = match self {
            Self::Text(text) => std::slice::from_ref(text),
            Self::List(items) => items,
            Self::Switch(_) | Self::Count(_) => return Ok(()),
        };
        for item in items.iter().map(|item| trim(item)) {
            if item.lines().any(|line| line.contains('\r')) {
                let why = "has a carriage return in it, so the next lines have become a part of \
                    the value: save the file with LF or CRLF at the ends of its lines";
                return Err(why.to_owned());
            }
            if item.starts_with(QUOTES) || item.ends_with(QUOTES) {
                let why = "begins or ends with a quote, which has become a part of the value: \
                    write the value without quotes, because `docker --env-file` and similar tools \
                    keep them";
                return Err(why.to_owned());
            }
        }
        Ok(())
    }

    fn is_not(&self, what: &str, accepted: &str) -> String {
        format!("is {}, which is not {what}: write {accepted}", self.quoted())
    }

    pub(super) fn is_ambiguous(&self, why: &str) -> String {
        format!("is {}, which is ambiguous: {why}", self.quoted())
    }
}

/// Removes white space and byte order marks from both ends.
pub(super) fn trim(text: &str) -> &str {
    text.trim_matches(|char: char| char.is_whitespace() || char == '\u{feff}')
}

pub(super) fn text(value: &OptionValue) -> Result<String, String> {
    match value {
        // As a text, `log_dir: false` would create a directory named `false`.
        OptionValue::Switch(_) | OptionValue::List(_) => {
            Err(value.is_not("a text", "one text in quotes"))
        }
        OptionValue::Text(_) | OptionValue::Count(_) => Ok(value.text()),
    }
}

pub(super) fn path(value: &OptionValue) -> Result<PathBuf, String> {
    let written = value.text();
    if written.contains("-----BEGIN") || written.contains('\n') {
        // The value may be a private key, so the error does not quote it.
        return Err("has the content of a file: write the path of the file".to_owned());
    }
    if written == "~" || written.starts_with("~/") {
        return Err(value.is_ambiguous("only a shell replaces ~, so write the whole path"));
    }
    text(value).map(PathBuf::from)
}

pub(super) fn address(value: &OptionValue) -> Result<String, String> {
    // Do not quote the value here: it may be a URL with a password. The parser's error quotes it without the password.
    address::parse_one(&value.text()).map_err(|why| format!("is not valid: {why}"))
}

pub(super) fn addresses(value: &OptionValue) -> Result<Vec<String>, String> {
    let parsed = match value {
        OptionValue::List(items) => address::parse_list(items),
        _ => address::parse_list(&[value.text()]),
    };
    parsed.map_err(|why| format!("is not valid: {why}"))
}

/// Includes quotes, which a variable has around the items of a list in JSON.
fn separates_items(char: char) -> bool {
    char.is_whitespace() || QUOTES.contains(&char) || ",;".contains(char)
}

pub(super) fn names(value: &OptionValue) -> Result<Vec<String>, String> {
    let is_between = |char: char| separates_items(char) || "[]".contains(char);
    let text = value.text();
    let names = text.split(is_between).map(trim).filter(|name| !name.is_empty());
    let names: Vec<String> = names.map(str::to_owned).collect();
    if names.is_empty() || matches!(value, OptionValue::Switch(_) | OptionValue::Count(_)) {
        return Err(value.is_not("a list of names", "them like a.example.com,b.example.com"));
    }
    Ok(names)
}

/// Reads a list of addresses or URLs, and keeps them as they are written.
pub(super) fn urls(value: &OptionValue) -> Result<Vec<String>, String> {
    let text = value.text();
    // Strip brackets only around the whole text, where they mark a list. An IPv6 address like `[::1]:80` keeps its own.
    let list = text.strip_circumfix('[', ']').unwrap_or(&text);
    let urls: Vec<String> =
        list.split(separates_items).filter(|url| !url.is_empty()).map(str::to_owned).collect();
    if urls.is_empty() || matches!(value, OptionValue::Switch(_) | OptionValue::Count(_)) {
        return Err(value.is_not("a list of addresses", "them like https://a.example.com:2379"));
    }
    Ok(urls)
}

pub(super) fn switch(value: &OptionValue) -> Result<bool, String> {
    match value.text().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "1" => Ok(true),
        "false" | "no" | "off" | "0" => Ok(false),
        _ => Err(value.is_not("a switch", "true or false (or yes, no, on, off, 1, 0)")),
    }
}

pub(super) fn count(value: &OptionValue) -> Result<u64, String> {
    let parsed = value.text().replace('_', "").parse();
    parsed.map_err(|_| value.is_not("a count", "a whole number, such as 20000"))
}

pub(super) fn duration(value: &OptionValue) -> Result<Duration, String> {
    let text = value.text().replace('_', "");
    if text.eq_ignore_ascii_case(NEVER) || text.eq_ignore_ascii_case("off") {
        return Ok(Duration::MAX);
    }
    // humantime reads `0` without a unit, but `0` can also mean "no limit".
    if text.chars().all(is_of_number) {
        return Err(value.is_ambiguous(&format!("add a unit, such as {text}ms or {text}s")));
    }
    let wrong = || value.is_not("a duration", "it like 200ms, 1.5s, 5m, 1h30m or 7d");
    // humantime gets one number at a time. It would read `1 5s` as 15s, and it panics at a sum
    // just above `Duration::MAX`.
    let chars: Vec<char> = text.chars().collect();
    let mut sum = Duration::ZERO;
    for term in chars.chunk_by(|last, next| is_of_number(*last) || !is_of_number(*next)) {
        let term = String::from_iter(term);
        if term.trim_start_matches(is_of_number).trim() == "M" {
            let why = "M can mean minutes or months, so write min, or a number of days";
            return Err(value.is_ambiguous(why));
        }
        let part = humantime::parse_duration(&term.to_ascii_lowercase()).map_err(|_| wrong())?;
        sum = sum.checked_add(part).ok_or_else(wrong)?;
    }
    Ok(sum)
}

fn is_of_number(char: char) -> bool {
    char.is_ascii_digit() || char == '.'
}

pub(super) fn size(value: &OptionValue) -> Result<u64, String> {
    size_in(&value.text(), value)
}

/// Reads a rate in bytes per second. It is written like a size, and may end with `/s`.
pub(super) fn rate(value: &OptionValue) -> Result<u64, String> {
    let text = value.text();
    size_in(text.strip_suffix("/s").or(text.strip_suffix("/S")).unwrap_or(&text), value)
}

fn size_in(text: &str, value: &OptionValue) -> Result<u64, String> {
    let text = text.replace('_', "");
    if let Ok(bytes) = text.parse() {
        return Ok(bytes);
    }
    let wrong = || value.is_not("a size", "it like 512MiB, 1.5GiB or 8GB, or as a number of bytes");
    let ByteSize(bytes) = text.parse().map_err(|_| wrong())?;
    // bytesize turns each larger size into this one.
    if bytes == u64::MAX {
        return Err(wrong());
    }
    // bytesize reads `8G` as 8GB, but Docker and systemd read it as 8GiB.
    if text.to_ascii_uppercase().ends_with(['K', 'M', 'G', 'T', 'P', 'E']) {
        let why = format!("write {text}iB for powers of 1024, or {text}B for powers of 1000");
        return Err(value.is_ambiguous(&why));
    }
    Ok(bytes)
}

/// The value of an option that is a secret, or can contain a password. `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct SecretText(pub(super) String);

impl From<&str> for SecretText {
    fn from(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl std::fmt::Debug for SecretText {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretText(..)")
    }
}

pub(super) fn hidden(value: &OptionValue) -> Result<SecretText, String> {
    text(value).map(SecretText).map_err(|_| "is not one text: correct it".to_owned())
}

pub(super) fn write_hidden(text: Option<SecretText>) -> Option<OptionValue> {
    write_text(text.map(|it| it.0))
}

pub(super) fn write_text(text: Option<String>) -> Option<OptionValue> {
    text.map(OptionValue::Text)
}

pub(super) fn write_path(path: Option<PathBuf>) -> Option<OptionValue> {
    path.map(|path| OptionValue::Text(path.display().to_string()))
}

pub(super) fn write_list(items: Vec<String>) -> Option<OptionValue> {
    (!items.is_empty()).then_some(OptionValue::List(items))
}

pub(super) fn write_flag(is_set: bool) -> Option<OptionValue> {
    is_set.then_some(OptionValue::Switch(true))
}

pub(super) fn write_count(count: Option<u64>) -> Option<OptionValue> {
    count.map(OptionValue::Count)
}

pub(super) fn write_duration(duration: Option<Duration>) -> Option<OptionValue> {
    match duration? {
        Duration::MAX => Some(OptionValue::Text(NEVER.to_owned())),
        finite => write_finite_duration(Some(finite)),
    }
}

/// Like [`write_duration`], but writes `Duration::MAX` as a number, for an option that refuses the word `never`.
pub(super) fn write_finite_duration(duration: Option<Duration>) -> Option<OptionValue> {
    Some(OptionValue::Text(humantime::format_duration(duration?).to_string()))
}
