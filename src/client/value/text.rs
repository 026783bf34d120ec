//! Converts stored JSON to UTF-8, and writes the error texts for values that cannot be stored or read.
//!
//! Invariant: an error text never reveals the content of a value, which may be secret. The text can contain names of
//! types, fields and variants, because these belong to the program.

use super::parts::part_at;
use serde_json::error::Category;
use std::borrow::Cow;

/// Converts stored JSON to UTF-8 without a byte order mark. Editors on Windows write that mark, and `>` in PowerShell
/// writes UTF-16.
pub(super) fn to_utf8(stored: &[u8]) -> Cow<'_, [u8]> {
    let marked: Cow<'_, [u8]> = match stored {
        [0xef, 0xbb, 0xbf, rest @ ..] => return Cow::Borrowed(rest),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => stored.into(),
        // A stored value may be UTF-16 without a mark. JSON begins with ASCII, and has no zero
        // bytes.
        [1..=0x7f, 0, 1..=0xff, 0, ..] => [&[0xff, 0xfe], stored].concat().into(),
        [0, 1..=0x7f, 0, 1..=0xff, ..] => [&[0xfe, 0xff], stored].concat().into(),
        // serde_json checks UTF-8 itself.
        _ => return Cow::Borrowed(stored),
    };
    match crate::util::text::decode(&marked) {
        Ok(text) => Cow::Owned(text.into_owned().into_bytes()),
        Err(_) => Cow::Borrowed(stored),
    }
}

/// Describes why JSON could not be read.
pub(super) fn describe_json_error(json: &[u8], error: &serde_json::Error) -> String {
    let Ok(json) = std::str::from_utf8(json) else {
        return "it is not UTF-8: save it in that encoding".to_owned();
    };
    if json.trim_ascii().is_empty() {
        return "it is empty; expected JSON".to_owned();
    }
    let (line, column) = (error.line(), error.column());
    let location =
        if line == 0 { String::new() } else { format!(" at line {line} column {column}") };
    let text = error.to_string();
    let text = text.trim_suffix(&location);
    if error.classify() == Category::Data {
        // serde_json stops at the first type mismatch. If the rest is not even valid JSON, report the syntax error
        // instead.
        return match serde_json::from_str::<serde::de::IgnoredAny>(json) {
            Err(syntax) => describe_json_error(json.as_bytes(), &syntax),
            Ok(_) => {
                // An unknown field is no part of the program, and a missing one is in the text.
                let field = field_at(json, line, column).filter(|_| !text.contains(" field `"));
                let field = field.map(|it| format!(", in `{it}`")).unwrap_or_default();
                let advice = match text.starts_with("duplicate field") {
                    true => {
                        ". After a rename it may stand under its old and its new name: keep one"
                    }
                    false => "",
                };
                redact(text) + &location + &field + advice
            }
        };
    }
    // serde_json's texts for syntax errors are constants, so they contain no data of the value.
    let found = match text {
        "trailing comma" => "a comma follows the last item",
        "invalid escape" => "a backslash in a text has to be doubled",
        "trailing characters" => "something follows after the end of the value",
        "recursion limit exceeded" => return format!("it nests too deep to be read{location}"),
        _ if error.is_eof() => "it ends before the value is complete",
        _ if text.starts_with("control character") => {
            "a text has a line break, a tab or the like in it"
        }
        _ => text,
    };
    format!("it is not JSON: {found}{location}")
}

/// The path of the innermost field at this position of valid JSON.
fn field_at(json: &str, line: usize, column: usize) -> Option<String> {
    let at = json.lines().nth(line.checked_sub(1)?)?.get(column..)?;
    let (mut path, _) = part_at(json, at)?;
    path.pop().map(|_| path)
}

/// Removes the content of a stored value from `text`, an error from serde or from the application's
/// type.
pub(super) fn redact(text: &str) -> String {
    // serde's messages have the form `<found value>, expected <type>`. Split at the last ", expected ", because the
    // found value may contain these words too.
    let expected = text.rsplit_once(", expected ").map(|(_, expected)| expected);
    let expected = expected.map_or(String::new(), |expected| format!(", expected {expected}"));
    for kind in ["invalid type: ", "invalid value: "] {
        if let Some(found) = text.strip_prefix(kind).filter(|_| !expected.is_empty()) {
            return format!("{kind}{}{expected}", kind_of(found));
        }
    }
    for (kind, follows) in
        [("unknown variant", " `"), ("unknown field", " `"), ("invalid length", " ")]
    {
        if text.strip_prefix(kind).is_some_and(|rest| rest.starts_with(follows)) {
            return format!("{kind}{expected}");
        }
    }
    if SERDE_TEXTS.iter().any(|start| text.starts_with(start)) {
        return text.to_owned();
    }
    "the type refuses it, with a text that is left out here because it may repeat the value"
        .to_owned()
}

/// Returns `text`, the error message of a failed serialization, if it is one of serde's own messages. Any other message
/// may contain data of the value, so a generic message is returned instead.
pub(super) fn describe_write_error(text: &str) -> &str {
    if SERDE_TEXTS.iter().any(|start| text.starts_with(start)) {
        return text;
    }
    "its `Serialize` refuses it, with a text that is left out here because it may repeat the value"
}

/// The prefixes of serde's error texts that are safe to show: they name types, fields and variants, but no data.
const SERDE_TEXTS: &[&str] = &[
    "missing field `",
    "duplicate field `",
    "data did not match any variant of untagged enum ",
    "no variant of enum ",
    "can only flatten structs and maps",
    "cannot serialize tagged newtype variant ",
    "the enum variant ",
    "key must be a string",
    "float key must be finite",
    "path contains invalid UTF-8 characters",
    "lock poison error",
    "already mutably borrowed",
    "SystemTime must be later than UNIX_EPOCH",
    "overflow deserializing Duration",
    "overflow deserializing SystemTime epoch offset",
];

/// Returns the type of the value that serde has found, without its content. `found` is a part of serde's message, such
/// as `string "abc"`.
fn kind_of(found: &str) -> &'static str {
    let nouns = [
        ("boolean", "a boolean"),
        ("integer", "an integer"),
        ("floating point", "a number with a fraction"),
        ("character", "a character"),
        ("string", "a string"),
        ("byte array", "bytes"),
        ("null", "null"),
        ("unit", "null"),
        ("Option", "an option"),
        ("sequence", "a list"),
        ("map", "an object"),
    ];
    let noun = nouns.iter().find(|(start, _)| found.starts_with(start));
    noun.map_or("another value", |(_, noun)| noun)
}
