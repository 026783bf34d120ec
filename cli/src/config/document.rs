//! JSON with its fields in their order and its numbers as written. `serde_json::Value` sorts the
//! fields, and the feature that stops this would reach each program that links the library.

use crate::escape;
use quorate::{Codec, limits};
use serde_json::Value;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::fmt;

/// No write can hold a longer JSON text.
pub(super) const BYTES_MAX: usize = limits::REQUEST_BYTES_MAX;
/// `serde_json` reads this many nested lists and objects.
pub(super) const DEPTH_MAX: usize = 127;

#[derive(Debug)]
pub(super) enum Document {
    /// The JSON of a text, a number, a boolean or `null`.
    Scalar(String),
    List(Vec<Document>),
    Object(Vec<(String, Document)>),
}

impl Document {
    /// Bytes that are not JSON count as one text.
    pub(super) fn of_stored(bytes: &[u8]) -> Self {
        let json = match Codec::Json.decode::<Value>(b"", bytes) {
            Ok(value) => {
                quorate::text::decode(bytes).map_or_else(|_| value.to_string(), String::from)
            }
            Err(_) => quoted(&escape::bytes(bytes)),
        };
        Self::parse(json.trim())
    }

    fn parse(json: &str) -> Self {
        match json.bytes().next() {
            Some(b'[') => Self::List(items(json).into_iter().map(Self::parse).collect()),
            Some(b'{') => {
                let each = fields(json).into_iter().map(|(name, part)| (name, Self::parse(part)));
                Self::Object(each.collect())
            }
            // A text has several spellings.
            _ => match json.starts_with('"').then(|| serde_json::from_str::<String>(json)) {
                Some(Ok(text)) => Self::Scalar(quoted(&text)),
                _ => Self::Scalar(json.to_owned()),
            },
        }
    }
}

impl fmt::Display for Document {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&match self {
            Self::Scalar(json) => json.clone(),
            Self::List(items) => list(items.iter().map(Self::to_string)),
            Self::Object(fields) => {
                object(fields.iter().map(|(name, part)| (name, part.to_string())))
            }
        })
    }
}

/// The names and the JSON of an object's fields. Of two with one name, the later counts.
pub(super) fn fields(json: &str) -> Vec<(String, &str)> {
    let named: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap_or_default();
    let mut fields = Vec::from_iter(named.into_iter().map(|(name, part)| (name, part.get())));
    // Each part is a slice of `json`.
    fields.sort_by_key(|(_, part)| part.as_ptr());
    fields
}

pub(super) fn items(json: &str) -> Vec<&str> {
    let items: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
    items.into_iter().map(RawValue::get).collect()
}

pub(super) fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

pub(super) fn list(items: impl IntoIterator<Item = String>) -> String {
    format!("[{}]", Vec::from_iter(items).join(","))
}

pub(super) fn object(fields: impl IntoIterator<Item = (impl AsRef<str>, String)>) -> String {
    let each = fields.into_iter().map(|(name, json)| format!("{}:{json}", quoted(name.as_ref())));
    format!("{{{}}}", Vec::from_iter(each).join(","))
}

/// Whether a reader of this JSON number gets neither infinity nor a zero that was not written.
pub(super) fn is_in_range(number: &str) -> bool {
    let digits = number.split(['e', 'E']).next().unwrap_or(number);
    let is_zero = || digits.bytes().all(|byte| b"-0.".contains(&byte));
    number.parse::<f64>().is_ok_and(|read| read.is_finite() && (read != 0.0 || is_zero()))
}

// Causes of a refusal, which follow the words "line 7".

pub(super) const NOT_FINITE: &str = "has inf or nan, and JSON has no inf and no nan: give a number";
pub(super) const OUT_OF_RANGE: &str = "has a number that is out of range: quote it if it is a text";

pub(super) fn too_large() -> String {
    format!("takes the value beyond the {BYTES_MAX} bytes of JSON that are allowed: split it")
}

pub(super) fn too_deep() -> String {
    format!("nests more than {DEPTH_MAX} lists and maps, which no process can read")
}
