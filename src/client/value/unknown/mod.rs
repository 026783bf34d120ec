//! Names the fields of stored JSON that a type does not know.
//!
//! serde reports the fields that a type ignores, except in parts that it buffers first. Those are
//! the parts below `flatten`, and untagged and internally tagged enums.

use super::parts::{DECODINGS_MAX, NAME_CHARS_MAX, inner_path, parts_by_name, position, unordered};
use super::scan::JSON_DEPTH_MAX;
use super::two_names::entry;
use crate::util::erased::sort_by_key;
use serde_ignored::Path;
use std::collections::{BTreeSet, HashMap};

/// A *round trip* decodes JSON as the type, and encodes the result.
pub(super) type RoundTrip = fn(&str) -> Option<String>;

/// A field of the stored JSON that its round trip lacks.
pub(super) struct LostField<'a> {
    pub(super) name: String,
    pub(super) path: String,
    pub(super) value: &'a str,
    /// Whether the value is `null`, or the round trip has it under a new name.
    pub(super) is_explained: bool,
}

/// The name and the path of a field that serde has reported.
pub(super) fn ignored_field(path: &Path<'_>) -> Option<(String, String)> {
    fn prefix(path: &Path<'_>) -> String {
        match path {
            Path::Root => String::new(),
            Path::Seq { parent, index } => format!("{}{index}.", prefix(parent)),
            Path::Map { parent, key } => inner_path(&prefix(parent), key, false),
            Path::Some { parent } | Path::NewtypeStruct { parent } => prefix(parent),
            Path::NewtypeVariant { parent } => prefix(parent),
        }
    }
    let Path::Map { parent, key } = path else { return None };
    Some((key.clone(), field_path(&prefix(parent), key)))
}

/// The lost fields that the type does not read, also in buffered parts. serde refuses
/// the repetition of a field that it reads.
pub(super) fn unread_fields(stored: &str, round_trip: RoundTrip) -> Vec<LostField<'_>> {
    // Two round trips can differ in order, or in a default such as the present time.
    let size = |json: &str| json.bytes().filter(|it| b",[{".contains(it)).count();
    let Some(known) = round_trip(stored) else { return Vec::new() };
    let mut lost = lost_fields(stored, &known, "");
    let mut answers = HashMap::new();
    lost.retain(|&LostField { ref name, value, is_explained, .. }| {
        let (head, rest) = stored.split_at(position(stored, value) + value.len());
        let repeated = || round_trip(&format!("{head},{}{rest}", entry(name, "", value)));
        // A map can write a key in another form, as that of an address or an id.
        let is_key = is_explained && name.contains(char::is_numeric);
        let asks = !is_key && answers.len() < DECODINGS_MAX;
        *answers.entry((name.clone(), is_explained)).or_insert_with(|| match asks {
            true => repeated().is_some_and(|it| size(&it) == size(&known)),
            false => !is_explained,
        })
    });
    lost
}

fn field_path(parent: &str, name: &str) -> String {
    format!("{parent}{}", String::from_iter(name.chars().take(NAME_CHARS_MAX)).escape_debug())
}

pub(super) fn lost_fields<'a>(stored: &'a str, known: &str, path: &str) -> Vec<LostField<'a>> {
    let mut found = Vec::new();
    // serde_json does not limit the depth of what a type ignores.
    if stored == known || path.matches('.').count() > JSON_DEPTH_MAX {
        return found;
    }
    let (old, known) = (parts_by_name(stored), parts_by_name(known));
    let gained = known.iter().filter(|it| !old.contains_key(it.0)).map(|it| unordered(it.1));
    let gained = BTreeSet::from_iter(gained);
    let is_list = stored.starts_with('[');
    for (name, value) in old {
        if let Some(known) = known.get(&name).or(is_list.then_some(&"")) {
            found.extend(lost_fields(value, known, &inner_path(path, &name, is_list)));
        } else {
            let is_explained = value == "null" || gained.contains(&unordered(value));
            found.push(LostField { path: field_path(path, &name), name, value, is_explained });
        }
    }
    sort_by_key(&mut found, |it| it.value.as_ptr());
    found
}

#[cfg(test)]
mod tests;
