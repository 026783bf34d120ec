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
        format!("line {} is not TOML: {}", index + 1, error.message())
    })
}
