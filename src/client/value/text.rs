//! Converts stored JSON to UTF-8, and writes the error texts for values that cannot be stored or read.
//!
//! Invariant: an error text never contains data of a value, which may be secret. It can contain names of types, fields
//! and variants, because these belong to the program.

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
    let (line, column) = (error.line(), error.column());
    let location =
        if line == 0 { String::new() } else { format!(" at line {line} column {column}") };
    let text = error.to_string();
    let text = text.strip_suffix(&location).unwrap_or(&text);
    if error.classify() == Category::Data {
        // serde_json stops at the first type mismatch. If the rest is not even valid JSON, report the syntax error
        // instead.
        let syntax = serde_json::from_slice::<serde::de::IgnoredAny>(json).err();
        return match (syntax, std::str::from_utf8(json)) {
            (Some(syntax), _) => describe_json_error(json, &syntax),
            (None, Ok(json)) => redact(text, |text| text.is_in_json(json)) + &location,
            (None, Err(_)) => "it is not UTF-8: save it in that encoding".to_owned(),
        };
    }
    if let Some(found) = name_other_content(json) {
        return format!("it {found}; expected JSON");
    }
    let found = match text {
        "trailing comma" => "a comma follows the last item, which JSON does not allow,",
        "invalid escape" => "a backslash in a text has to be doubled",
        "recursion limit exceeded" => "it nests too deep to be read",
        _ if error.is_eof() => "it ends before the value is complete",
        _ if text.starts_with("control character") => {
            "a text has a line break, a tab or the like in it"
        }
        _ => match name_wrong_syntax(json, line, column) {
            Some(found) => found,
            None if text == "trailing characters" => "something follows after the end of the value",
            None => text,
        },
    };
    format!("{found}{location}")
}

/// Removes the data of a stored value from `text`, an error text of serde or of the application's type. The callback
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

/// If an error text of the application's type is longer than this, `redact` replaces it by a generic text without
/// checking whether it contains data of the value.
const CUSTOM_BYTES_MAX: usize = 512;

/// The words and numbers of an error text, which may come from the value.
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
            // In a JSON key, only words with digits count as data of the value. Most keys are field names, which are
            // safe to show in an error text.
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

/// Names the kind of value that serde has found, without the value. `found` is a part of serde's message, such as
/// `string "abc"`.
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

/// Describes what the stored bytes are if they are recognizably not JSON, for example a gzip file or YAML.
fn name_other_content(stored: &[u8]) -> Option<&'static str> {
    let magic: &[(&[u8], &str)] = &[
        (b"\x1f\x8b", "is a gzip file"),
        (b"PK\x03\x04", "is a zip file"),
        (b"\x28\xb5\x2f\xfd", "is a zstd file"),
        (b"\xff\xfe", "is UTF-16 that is damaged: save it as UTF-8"),
        (b"\xfe\xff", "is UTF-16 that is damaged: save it as UTF-8"),
    ];
    if let Some((_, found)) = magic.iter().find(|(start, _)| stored.starts_with(start)) {
        return Some(found);
    }
    if stored.contains(&0) {
        return Some("has zero bytes");
    }
    let Ok(text) = std::str::from_utf8(stored) else {
        return Some("is not UTF-8: save it in that encoding");
    };
    let text = text.trim();
    if text.is_empty() {
        return Some(if stored.is_empty() { "is empty" } else { "has nothing but white space" });
    }
    let starts = [
        ("```", "begins with a Markdown code fence"),
        ("~~~", "begins with a Markdown code fence"),
        ("-----BEGIN ", "is a PEM file"),
        ("---", "looks like YAML"),
        ("%YAML", "looks like YAML"),
        ("<<<<<<<", "begins with the marker of a merge conflict"),
        ("<!doctype html", "is an HTML page"),
        ("<html", "is an HTML page"),
        ("<", "looks like XML"),
        ("//", "begins with a comment, which JSON does not have"),
        ("/*", "begins with a comment, which JSON does not have"),
        ("#", "begins with a comment, which JSON does not have"),
        (";", "begins with a comment, which JSON does not have"),
    ];
    let begins = |start: &str| {
        text.get(..start.len()).is_some_and(|found| found.eq_ignore_ascii_case(start))
    };
    if let Some((_, found)) = starts.iter().find(|(start, _)| begins(start)) {
        return Some(found);
    }
    name_text_format(text)
}

/// Recognizes TOML or YAML by the first line of `text`.
fn name_text_format(text: &str) -> Option<&'static str> {
    let (line, has_more) =
        text.split_once('\n').map_or((text, false), |(line, _)| (line.trim(), true));
    let is_name = |text: &str| {
        let text = text.trim();
        text.starts_with(|char: char| char.is_ascii_alphabetic() || char == '_')
            && text.chars().all(|char| char.is_ascii_alphanumeric() || "_-. ".contains(char))
    };
    let table = line.strip_prefix('[').and_then(|line| line.strip_suffix(']'));
    if has_more && table.is_some_and(|name| is_name(name.trim_matches(['[', ']']))) {
        return Some("looks like TOML");
    }
    if line.split_once('=').is_some_and(|(name, _)| is_name(name)) {
        return Some("looks like TOML");
    }
    let is_entry = line.split_once(':').is_some_and(|(name, value)| {
        is_name(name) && (value.is_empty() || value.starts_with(char::is_whitespace))
    });
    (is_entry || line.starts_with("- ")).then_some("looks like YAML")
}

fn is_literal(text: &str) -> bool {
    ["true", "false", "null"].contains(&text)
}

/// Names a common mistake at the position of a syntax error.
fn name_wrong_syntax(json: &[u8], line: usize, column: usize) -> Option<&'static str> {
    let text = std::str::from_utf8(json).ok()?;
    let line = text.split('\n').nth(line.checked_sub(1)?)?;
    // serde_json's column counts bytes from 1, and may lie after the error. Turn it into the index of a character in
    // the line.
    let mut at = column.saturating_sub(1).min(line.len());
    while !line.is_char_boundary(at) {
        at -= 1;
    }
    let is_of_word = |char: char| char.is_alphanumeric() || "_+-.".contains(char);
    let word = line[..at].trim_end_matches(is_of_word).len();
    let (before, rest) = (&line[..at], &line[word..]);
    let token = rest.split(|char| !is_of_word(char)).next().unwrap_or_default();
    let starts = [
        ("//", "a comment, which JSON does not have,"),
        ("/*", "a comment, which JSON does not have,"),
        ("#", "a comment, which JSON does not have,"),
        ("'", "a single quote, where JSON has double quotes,"),
        ("`", "a backquote, where JSON has double quotes,"),
        ("\u{201c}", "a typographic quote, where JSON has a plain one,"),
        ("\u{201d}", "a typographic quote, where JSON has a plain one,"),
        ("\u{201e}", "a typographic quote, where JSON has a plain one,"),
        ("\u{2018}", "a typographic quote, where JSON has a plain one,"),
        ("\u{2019}", "a typographic quote, where JSON has a plain one,"),
        ("\u{a0}", "a non-breaking space, which JSON does not allow,"),
        ("\u{feff}", "a byte order mark that is not at the beginning"),
        ("{{", "a placeholder of a template that was not filled in"),
        ("${", "a placeholder of a template that was not filled in"),
        ("<%", "a placeholder of a template that was not filled in"),
        ("<<<<<<<", "the marker of a merge conflict"),
        ("=======", "the marker of a merge conflict"),
        (">>>>>>>", "the marker of a merge conflict"),
    ];
    let found = starts.iter().find(|(start, _)| rest.starts_with(start));
    if let Some((_, found)) = found {
        return Some(found);
    }
    if before.ends_with('{') && rest.starts_with('{') {
        return Some("a placeholder of a template that was not filled in");
    }
    // If the token is valid JSON, the mistake is next to it, and this function cannot name it.
    if is_literal(token) || token.parse::<serde_json::Number>().is_ok() {
        return None;
    }
    match token.trim_start_matches(['+', '-']).to_ascii_lowercase().as_str() {
        "nan" | "inf" | "infinity" => Some("NaN or infinity, which JSON does not have,"),
        "none" | "nil" | "undefined" | "null" => Some("another word for null"),
        "true" | "false" => Some("a boolean that is not written in small letters"),
        _ if token.starts_with(|char: char| char.is_ascii_digit() || "+.-".contains(char)) => {
            Some("a number in a form that JSON does not have")
        }
        _ => token.starts_with(char::is_alphabetic).then_some("a word without double quotes"),
    }
}
