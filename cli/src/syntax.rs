//! Explains syntax errors in JSON and TOML. No text here repeats a value, which may be secret.

use quorate::Codec;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::Value;
use std::collections::HashSet;
use std::fmt;

/// Whether a file is meant as JSON, and not as TOML.
pub(crate) fn is_json(text: &str) -> bool {
    let is_comment = |line: &str| line.starts_with('#') || line.starts_with("//");
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !is_comment(line));
    first.is_some_and(|line| line.starts_with('{') || line.starts_with("/*"))
}

pub(crate) fn check_json(text: &str) -> Result<(), String> {
    Codec::Json.decode::<Value>(b"", text.as_bytes()).map_err(|error| {
        let error = error.to_string();
        error.split_once("is not as expected: ").map_or(&*error, |(_, why)| why).to_owned()
    })?;
    match serde_json::from_str::<UniqueKeys>(text) {
        Err(error) if error.is_data() => {
            let (line, column) = (error.line(), error.column());
            Err(format!("a key is repeated at line {line} column {column}: remove one of the two"))
        }
        _ => Ok(()),
    }
}

/// Any JSON in which no object has a key twice. Readers differ in which of the two they take.
struct UniqueKeys;

impl<'de> Deserialize<'de> for UniqueKeys {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_any(Self)
    }
}

macro_rules! accept {
    ($($method:ident: $scalar:ty),*) => {$(
        fn $method<E>(self, _: $scalar) -> Result<Self, E> {
            Ok(self)
        }
    )*};
}

impl<'de> Visitor<'de> for UniqueKeys {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    accept!(visit_bool: bool, visit_i64: i64, visit_u64: u64, visit_f64: f64, visit_str: &str);

    fn visit_unit<E>(self) -> Result<Self, E> {
        Ok(self)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self, A::Error> {
        while items.next_element::<Self>()?.is_some() {}
        Ok(self)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<Self, A::Error> {
        let mut keys = HashSet::new();
        while let Some(key) = fields.next_key::<String>()? {
            if !keys.insert(key) {
                return Err(A::Error::custom("a key is repeated"));
            }
            fields.next_value::<Self>()?;
        }
        Ok(self)
    }
}

pub(crate) fn parse_toml(text: &str) -> Result<toml::Table, String> {
    text.parse().map_err(|error: toml::de::Error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        let index = before.filter(|byte| *byte == b'\n').count();
        format!("line {} is not TOML: {}", index + 1, error.message())
    })
}
