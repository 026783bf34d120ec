//! Decides whether a scalar of YAML is a text, a number, a boolean or null, and writes its JSON.
//!
//! An error is a cause that follows the words "line 7". It repeats no value, which may be secret.

use super::document::{self, NOT_FINITE, OUT_OF_RANGE};
use serde_json::Value;

pub(super) const SPECIAL_SPACE: &str = "has a special space: type a plain one, or quote the text";
const AMBIGUOUS_WORD: &str = "has a word that is ambiguous in YAML: write true or false for a \
                              switch, or a text in quotes";
const LEADING_ZERO: &str = "has a number that is ambiguous in YAML: write it without a leading \
                            zero, or as a text in quotes";
const SWITCH_WORDS: [&str; 8] = ["true", "false", "yes", "no", "y", "n", "on", "off"];

/// YAML reads such a character as a letter.
pub(super) fn is_special_space(char: char) -> bool {
    (char.is_whitespace() && !char.is_ascii()) || char == '\u{200b}'
}

/// Whether the text would be an item or a field if a plain space followed its `-` or `:`.
pub(super) fn has_space_after_sign(text: &str) -> bool {
    let after_name = text.split_once(':').filter(|(name, _)| !name.contains([' ', '"', '\'', '#']));
    let mut rests = text.strip_prefix('-').into_iter().chain(after_name.map(|(_, rest)| rest));
    rests.any(|rest| rest.starts_with(is_special_space))
}

/// A scalar without quotes and without a tag.
pub(super) fn plain(text: &str) -> Result<String, &'static str> {
    if !text.is_ascii() && is_text_by_special_space(text) {
        return Err(SPECIAL_SPACE);
    }
    Ok(typed(text)?.unwrap_or_else(|| document::quoted(text)))
}

/// Whether a special space makes a text of what looks like another value, or like a comment.
fn is_text_by_special_space(text: &str) -> bool {
    let is_space = |char| char == ' ' || is_special_space(char);
    let (head, comment) = text.split_once('#').unwrap_or((text, ""));
    let word = head.trim_matches(is_space);
    let is_indented = text.starts_with(is_special_space);
    (word != head && typed(word) != Ok(None))
        || (is_indented && (word.starts_with(['"', '\'', '[', '{']) || word.starts_with("- ")))
        || (head.ends_with(is_special_space) && comment.starts_with(' '))
}

/// `None` for a text. Refuses what YAML 1.1 and 1.2 read differently, because only the application
/// knows which type it needs.
fn typed(text: &str) -> Result<Option<String>, &'static str> {
    match text {
        _ if text.starts_with(|first| matches!(first, '0'..='9' | '+' | '-' | '.')) => number(text),
        _ if is_null(text) => Ok(Some("null".to_owned())),
        "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => Ok(Some(text.to_lowercase())),
        _ if SWITCH_WORDS.iter().any(|word| text.eq_ignore_ascii_case(word)) => Err(AMBIGUOUS_WORD),
        _ => Ok(None),
    }
}

pub(super) fn is_null(text: &str) -> bool {
    matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// A decimal number keeps its digits. It only gains those that JSON needs, as in `0.5` for `.5`.
fn number(text: &str) -> Result<Option<String>, &'static str> {
    let sign = if text.starts_with('-') { "-" } else { "" };
    let unsigned = text.trim_prefix(['+', '-']);
    if matches!(unsigned, ".inf" | ".Inf" | ".INF") || matches!(text, ".nan" | ".NaN" | ".NAN") {
        return Err(NOT_FINITE);
    }
    if unsigned.ends_with(char::is_alphabetic) || text.parse::<f64>().is_err() {
        return Ok(spelt_integer(sign, unsigned));
    }
    let (whole, rest) = unsigned.split_at(unsigned.find(['.', 'e', 'E']).unwrap_or(unsigned.len()));
    let whole_zeros = whole.len().saturating_sub(whole.trim_start_matches('0').len().max(1));
    let json = match (whole, rest.as_bytes()) {
        // Both versions of YAML read a number with a point as a decimal one.
        (_, [b'.', ..]) if whole.len() > 1 && whole.starts_with('0') => {
            return number(&format!("{sign}{}", &unsigned[whole_zeros..]));
        }
        _ if whole.len() > 1 && whole.starts_with('0') => return Err(LEADING_ZERO),
        // serde_json reads `-0` as a float.
        ("0", []) => "0".to_owned(),
        ("", _) => format!("{sign}0{rest}"),
        (_, [b'.'] | [b'.', b'e' | b'E', ..]) => format!("{sign}{whole}.0{}", &rest[1..]),
        _ => text.trim_start_matches('+').to_owned(),
    };
    if document::is_in_range(&json) { Ok(Some(json)) } else { Err(OUT_OF_RANGE) }
}

/// An integer of 64 bits with a radix or with underscores. A longer one is an id, and stays a text.
fn spelt_integer(sign: &str, unsigned: &str) -> Option<String> {
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ if unsigned.starts_with('0') => return None,
        _ => (10, unsigned),
    };
    let is_group = |group: &str| !group.is_empty() && group.chars().all(|one| one.is_digit(radix));
    if !digits.split('_').all(is_group) {
        return None;
    }
    let number = i128::from_str_radix(&format!("{sign}{}", digits.replace('_', "")), radix).ok()?;
    (i64::MIN.into()..=u64::MAX.into()).contains(&number).then(|| number.to_string())
}

/// A scalar with a tag of the standard, such as `!!str`. `kind` is the tag without the `!!`.
pub(super) fn tagged(kind: &str, text: &str) -> Result<String, &'static str> {
    let json = match kind {
        "str" | "timestamp" => Some(document::quoted(text)),
        "null" => Some("null".to_owned()),
        "bool" => typed(text)?.filter(|json| json == "true" || json == "false"),
        "int" => number(text)?.filter(|json| !json.contains(['.', 'e', 'E'])),
        "float" => number(text)?.map(|json| match json.contains(['.', 'e', 'E']) {
            true => json,
            false => json + ".0",
        }),
        "binary" => {
            let yaml = format!("!!binary {}", document::quoted(text));
            let decoded = serde_saphyr::from_str::<Value>(&yaml);
            Some(
                decoded.map_err(|_| "has `!!binary` data that is not UTF-8 in base64")?.to_string(),
            )
        }
        _ => None,
    };
    json.ok_or("has a value that does not fit its tag")
}
