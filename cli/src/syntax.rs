//! Explains syntax errors in JSON and TOML. No text here repeats a value, which may be secret.

use quorate::Codec;
use serde_json::Value;

/// Whether a file is meant as JSON, and not as TOML.
pub(crate) fn is_json(text: &str) -> bool {
    let is_comment = |line: &str| line.starts_with('#') || line.starts_with("//");
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !is_comment(line));
    first.is_some_and(|line| line.starts_with('{') || line.starts_with("/*"))
}

pub(crate) fn check_json(text: &str) -> Result<(), String> {
    Codec::Json.decode::<Value>(b"", text.as_bytes()).map(drop).map_err(|error| {
        let error = error.to_string();
        error.split_once("is not as expected: ").map_or(&*error, |(_, why)| why).to_owned()
    })
}

pub(crate) fn parse_toml(text: &str) -> Result<toml::Table, String> {
    text.parse().map_err(|error: toml::de::Error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let index = before.filter(|byte| *byte == b'\n').count();
        let cause = text.lines().nth(index).and_then(pasted_text).unwrap_or(error.message());
        format!("line {} is not TOML: {cause}", index + 1)
    })
}

/// Finds what a web page or another format has left in a line, outside of strings and comments.
fn pasted_text(line: &str) -> Option<&'static str> {
    let unquoted: String = line.split(['"', '\'']).step_by(2).collect();
    let code = unquoted.split('#').next()?;
    let special = code.chars().find_map(|char| match char {
        '\u{2018}'..='\u{201f}' => Some("it has typographic quotes: type straight ones"),
        '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => {
            Some("it has an invisible character: type the line again")
        }
        _ if char.is_whitespace() && !char.is_ascii() => {
            Some("it has a no-break or other special space: type a plain one")
        }
        _ => None,
    });
    let has_comment = code.split_whitespace().any(|it| it.starts_with("//") || it.starts_with(';'));
    special.or(has_comment.then_some("a comment begins with `#`"))
}
