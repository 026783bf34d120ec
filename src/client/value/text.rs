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
    let wide = |bytes: &[u8], high: usize| {
        let units =
            bytes.chunks_exact(2).map(|two| u16::from(two[high]) << 8 | u16::from(two[1 - high]));
        let text: Result<String, _> = char::decode_utf16(units).collect();
        text.ok().filter(|_| bytes.len().is_multiple_of(2)).map(String::into_bytes)
    };
    let decoded = match stored {
        [0xef, 0xbb, 0xbf, rest @ ..] => return Cow::Borrowed(rest),
        [0xff, 0xfe, rest @ ..] => wide(rest, 1),
        [0xfe, 0xff, rest @ ..] => wide(rest, 0),
        // UTF-16 without a mark can be recognized, because JSON begins with ASCII and contains no zero bytes.
        [1..=0x7f, 0, 1..=0xff, 0, ..] => wide(stored, 1),
        [0, 1..=0x7f, 0, 1..=0xff, ..] => wide(stored, 0),
        _ => None,
    };
    decoded.map_or(Cow::Borrowed(stored), Cow::Owned)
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
    let text = text.strip_suffix(&location).unwrap_or(&text);
    if error.classify() == Category::Data {
        // serde_json stops at the first type mismatch. If the rest is not even valid JSON, report the syntax error
        // instead.
        return match serde_json::from_str::<serde::de::IgnoredAny>(json) {
            Err(syntax) => describe_json_error(json.as_bytes(), &syntax),
            Ok(_) => {
                // An unknown field is no part of the program, and a missing one is in the text.
                let field = field_at(json, line, column).filter(|_| !text.contains(" field `"));
                let field = field.map(|it| format!(", in `{it}`")).unwrap_or_default();
                redact(text, |text| text.is_in_json(json)) + &location + &field
            }
        };
    }
    let text = pasted_character(json, line, column)
        .filter(|_| !error.is_eof() && text != "invalid escape")
        .unwrap_or(text);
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

/// Names the character at the position of a syntax error, if a reader would not see its fault.
fn pasted_character(json: &str, line: usize, column: usize) -> Option<&'static str> {
    let rest = json.lines().nth(line.checked_sub(1)?)?.get(column.checked_sub(1)?..)?;
    match rest.chars().next()? {
        first if first == '#' || rest.starts_with("//") || rest.starts_with("/*") => {
            Some("remove the comment")
        }
        '\'' | '\u{2018}'..='\u{201f}' => Some("type a straight double quote for the quote"),
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => Some("remove the invisible character"),
        first if first.is_whitespace() && !first.is_ascii() => {
            Some("type a plain space for the special space")
        }
        _ => None,
    }
}

/// Removes the content of a stored value from `text`, an error from serde or from the application's type. The callback
/// `has` returns whether a word or number of the error text occurs in the stored value.
pub(super) fn redact(text: &str, has: impl FnOnce(&ErrorText) -> bool) -> String {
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
    if text.len() <= CUSTOM_BYTES_MAX && !has(&ErrorText::by(text)) {
        return text.to_owned();
    }
    "the type refuses it, with a text that is left out here because it repeats a part of the value"
        .to_owned()
}

/// The length limit for an error message from the application's own `Deserialize`. `redact` replaces a longer message
/// with a generic message, without searching it for the content of the stored value.
const CUSTOM_BYTES_MAX: usize = 512;

/// The words and numbers of an error text. `redact` hides the text if one of them may come from the stored value.
pub(super) struct ErrorText {
    words: Vec<String>,
    numbers: Vec<f64>,
}

impl ErrorText {
    fn by(text: &str) -> Self {
        let words = text.split(|char: char| !char.is_alphanumeric());
        let words = words.filter(|word| word.chars().count() >= 3).map(str::to_lowercase).collect();
        let numbers =
            text.split(|char: char| !char.is_ascii_alphanumeric() && !"+-.".contains(char));
        let numbers = numbers.filter_map(|number| number.trim_end_matches('.').parse().ok());
        Self { words, numbers: numbers.collect() }
    }

    /// Whether a word or number of the error text may come from `stored`, a bincode value. Bincode bytes cannot be
    /// searched for a number, so this returns true for every error text that contains a number.
    pub(super) fn is_in_bytes(&self, stored: &[u8]) -> bool {
        !self.numbers.is_empty() || self.is_in_text(&String::from_utf8_lossy(stored), |_| true)
    }

    /// Whether a word or number of the error text occurs in a string or number of `json`.
    fn is_in_json(&self, json: &str) -> bool {
        let is_start = |char: char| char == '"' || char == '-' || char.is_ascii_digit();
        let mut rest = json;
        while let Some(start) = rest.find(is_start) {
            let (scalar, after) = rest[start..].split_at(scalar_length(&rest[start..]));
            rest = after;
            // In a JSON key, treat only words with digits as possibly secret. Most keys are field names, which are safe
            // to show in an error text.
            let is_key = rest.trim_start().starts_with(':');
            let is_found = match serde_json::from_str::<String>(scalar) {
                Ok(text) => {
                    self.is_in_text(&text, |word| !is_key || word.contains(char::is_numeric))
                }
                Err(_) => scalar.parse().is_ok_and(|number: f64| self.numbers.contains(&number)),
            };
            if is_found {
                return true;
            }
        }
        false
    }

    fn is_in_text(&self, text: &str, counts: impl Fn(&str) -> bool) -> bool {
        let text = text.to_lowercase();
        self.words.iter().any(|word| counts(word) && text.contains(word))
    }
}

/// The length of the string or number at the beginning of valid JSON.
fn scalar_length(json: &str) -> usize {
    let is_text = json.starts_with('"');
    let mut is_escaped = false;
    let end = json.char_indices().skip(1).find(|(_, char)| {
        let is_end = match is_text {
            true => *char == '"' && !is_escaped,
            false => !char.is_ascii_alphanumeric() && !"+-.".contains(*char),
        };
        is_escaped = *char == '\\' && !is_escaped;
        is_end
    });
    end.map_or(json.len(), |(at, _)| at + usize::from(is_text))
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
