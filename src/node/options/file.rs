//! Reads and writes [`NodeOptions`] with serde, for configuration files.
//!
//! The traits are implemented by hand, because the error of a derived `Deserialize` for a wrong value would not name
//! the field.

use super::values::{OptionValue, trim};
use super::{NodeOptions, fields};
use crate::util::vec_map::VecSet;
use serde::de::{self, Deserialize, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::ser::{self, Serialize, SerializeStruct, Serializer};
use std::fmt;

const NAME: &str = "NodeOptions";

/// Writes only the options that are set, with units for durations, and sizes in bytes. Leaves
/// the secrets and the database's password out, because programs log their options.
impl Serialize for NodeOptions {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let paths = [&self.data_dir, &self.log_dir, &self.cacert, &self.cert, &self.key];
        if let Some(path) = paths.into_iter().flatten().find(|path| path.to_str().is_none()) {
            return Err(ser::Error::custom(format!("the path {path:?} is not UTF-8")));
        }
        let shown = |field: &str| match fields::get(self, field)? {
            OptionValue::Text(address) if field == "anchor" => {
                without_password(&address).map(OptionValue::Text)
            }
            _ if fields::HIDDEN.contains(&field) => None,
            value => Some(value),
        };
        let set = fields::NAMES.iter().filter_map(|field| Some((*field, shown(field)?)));
        let set: Vec<_> = set.collect();
        let mut written = serializer.serialize_struct(NAME, set.len())?;
        for (field, value) in set {
            match value {
                OptionValue::Text(text) => written.serialize_field(field, &text)?,
                OptionValue::Switch(is_on) => written.serialize_field(field, &is_on)?,
                OptionValue::Count(count) => written.serialize_field(field, &count)?,
                OptionValue::List(items) => written.serialize_field(field, &items)?,
            }
        }
        written.end()
    }
}

/// The address of a store. `None` unless it is clear that no part of a password is left.
fn without_password(address: &str) -> Option<String> {
    let letters = address.to_ascii_lowercase().replace([' ', '_', '-'], "");
    if letters.contains("password=") || letters.contains("pwd=") {
        return None;
    }
    let Some((before, server)) = address.rsplit_once('@') else { return Some(address.to_owned()) };
    let (scheme, login) = before.split_once("://")?;
    let Some((user, _)) = login.split_once(':') else { return Some(address.to_owned()) };
    // Otherwise the `@` may be in a parameter, and the colon before a port.
    if login.contains(['@', '/', '?']) {
        return None;
    }
    Some(format!("{scheme}://{user}@{server}"))
}

impl<'de> Deserialize<'de> for NodeOptions {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // With `#[serde(flatten)]`, serde passes on only the fields in this list.
        deserializer.deserialize_struct(NAME, fields::KNOWN, OptionsVisitor)
    }
}

struct OptionsVisitor;

impl<'de> Visitor<'de> for OptionsVisitor {
    type Value = NodeOptions;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a table with the options of a member")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<NodeOptions, A::Error> {
        let (mut options, mut seen) = (NodeOptions::default(), VecSet::new());
        while let Some(key) = map.next_key::<String>()? {
            let name = trim(&key).to_ascii_lowercase().replace('-', "_");
            let field = fields::KNOWN.iter().find(|field| **field == name);
            let field = *field.ok_or_else(|| de::Error::unknown_field(&key, fields::NAMES))?;
            if !seen.insert(field) {
                return Err(de::Error::duplicate_field(field));
            }
            let value = map.next_value_seed(ValueVisitor { field, is_in_list: false })?;
            fields::set(&mut options, field, &value).map_err(de::Error::custom)?;
        }
        options.check().map_err(de::Error::custom)?;
        Ok(options)
    }
}

/// Accepts a string, number, boolean or list for any field. The parser of the field (`fields::set`) checks the value
/// afterwards, and can give a better error message than serde.
#[derive(Clone, Copy)]
struct ValueVisitor {
    field: &'static str,
    is_in_list: bool,
}

impl<'de> DeserializeSeed<'de> for ValueVisitor {
    type Value = OptionValue;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<OptionValue, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueVisitor {
    type Value = OptionValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.is_in_list {
            true => write!(f, "a text in the list `{}`", self.field),
            false => write!(f, "a text, number, switch or list for `{}`", self.field),
        }
    }

    fn visit_str<E>(self, text: &str) -> Result<OptionValue, E> {
        Ok(OptionValue::Text(text.to_owned()))
    }

    fn visit_bool<E>(self, is_on: bool) -> Result<OptionValue, E> {
        Ok(OptionValue::Switch(is_on))
    }

    fn visit_u64<E>(self, count: u64) -> Result<OptionValue, E> {
        Ok(OptionValue::Count(count))
    }

    fn visit_i64<E>(self, number: i64) -> Result<OptionValue, E> {
        Ok(u64::try_from(number)
            .map_or_else(|_| OptionValue::Text(number.to_string()), OptionValue::Count))
    }

    fn visit_f64<E>(self, number: f64) -> Result<OptionValue, E> {
        Ok(OptionValue::Text(number.to_string()))
    }

    fn visit_unit<E>(self) -> Result<OptionValue, E> {
        if self.is_in_list {
            return Ok(OptionValue::Text(String::new()));
        }
        Ok(OptionValue::List(Vec::new()))
    }

    fn visit_none<E: de::Error>(self) -> Result<OptionValue, E> {
        self.visit_unit()
    }

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<OptionValue, D::Error> {
        self.deserialize(deserializer)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<OptionValue, A::Error> {
        let (of_item, mut items) = (Self { is_in_list: true, ..self }, Vec::new());
        while let Some(item) = list.next_element_seed(of_item)? {
            let OptionValue::Text(item) = item else {
                return Err(de::Error::invalid_type(
                    de::Unexpected::Other(&item.quoted()),
                    &of_item,
                ));
            };
            items.push(item);
        }
        Ok(OptionValue::List(items))
    }
}
