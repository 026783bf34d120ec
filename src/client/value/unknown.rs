//! Names the fields of stored JSON that a type does not know, and copies them into a new value.
//!
//! serde reports the fields that a type ignores, except in parts that it buffers first. Those are
//! the parts below `flatten`, and untagged and internally tagged enums.
//!
//! A *round trip* decodes the JSON as the type, and encodes the result.

use super::parts::{NAME_CHARS_MAX, inner_path, parts, position};
use super::scan::JSON_DEPTH_MAX;
use crate::erased::{Gather, sort_by_key};
use serde_ignored::Path;
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// How often one value is decoded again for a strict check, or for fields with two names.
pub(super) const DECODINGS_MAX: usize = 64;

// A write can add a field beside an unknown one that is its new name. The next release would refuse
// such a value, because it has that field twice. So white space before each added value tells a
// reader which of two names counts. All other readers ignore it.

/// The caller has changed the added field, so it counts.
const CHANGED: &str = "\t";
/// The added field has the default of a missing field, so the other name counts.
/// It neither begins nor ends with a tab, because version 0.1.4 would take that for `CHANGED`.
const UNCHANGED: &str = " \t ";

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

/// The paths of the lost fields that the type does not read, also in buffered parts. serde refuses
/// the repetition of a field that it reads.
pub(super) fn unread_fields(stored: &str, round_trip: fn(&str) -> Option<String>) -> Vec<String> {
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
    lost.into_iter().map(|it| it.path).collect()
}

/// Returns `new` with fields of `stored`, each as often as `copies` says for its name and value.
/// The three texts are the same part of the stored value, its round trip, and the new value.
pub(super) fn merge(texts: [&str; 3], copies: &mut dyn FnMut(&str, &str) -> usize) -> String {
    let [stored, known, new] = texts;
    if stored == known || stored.get(..1) != new.get(..1) || !new.starts_with(['[', '{']) {
        return new.to_owned();
    }
    let mut merged = Vec::new();
    if stored.starts_with('[') {
        let [old, known, new] = texts.map(|it| Vec::from_iter(parts(it).iter().map(|it| it.1)));
        for (earlier, item) in matching_items(&new, &known).into_iter().zip(new) {
            let texts = earlier.and_then(|at| Some([*old.get(at)?, known[at], item]));
            let texts = texts.filter(|[old, known, _]| is_same_item(old, known));
            merged.push(merge(texts.unwrap_or([item; 3]), copies));
        }
        return format!("[{}]", merged.join(","));
    }
    let [known, mut added] = [known, new].map(parts_by_name);
    let mut has_unknown = false;
    for (name, value) in parts(stored) {
        if let Some(new) = added.remove(&name) {
            let known = known.get(&name).unwrap_or(&value);
            let mark = match mark_before(stored, value) {
                UNCHANGED if unordered(known) != unordered(new) => CHANGED,
                mark => mark,
            };
            merged.push(entry(&name, mark, &merge([value, known, new], copies)));
        } else if !known.contains_key(&name) {
            let count = copies(&name, value);
            has_unknown |= count > 0;
            merged.extend(std::iter::repeat_n(
                entry(&name, mark_before(stored, value), value),
                count,
            ));
        }
    }
    for (name, value) in added {
        let mark = match known.get(&name) {
            _ if !has_unknown => "",
            Some(read) if unordered(read) == unordered(value) => UNCHANGED,
            _ => CHANGED,
        };
        merged.push(entry(&name, mark, value));
    }
    format!("{{{}}}", merged.join(","))
}

/// `value` is that of a field in `json`.
fn mark_before(json: &str, value: &str) -> &'static str {
    let head = &json[..position(json, value)];
    let marks = |mark: &&str| head.strip_suffix(mark).is_some_and(|head| head.ends_with(':'));
    [CHANGED, UNCHANGED].into_iter().find(marks).unwrap_or("")
}

/// Without the marks, a field with two names is an error. No text in JSON contains a tab.
pub(super) fn unmarked(json: &str) -> String {
    json.replace('\t', "")
}

/// If a field has two names, and the second has a mark, removes the outdated one from all objects.
/// `is_resolved` decodes a text, and returns whether that gets past the field `name`.
pub(super) fn without_outdated(
    json: &str,
    name: &str,
    is_resolved: &mut dyn FnMut(&str) -> bool,
) -> Option<String> {
    // The error has no position if serde buffers the object, so each marked name is tried.
    let mut marked = BTreeSet::new();
    remove_beside(json, name, 0, &mut |other, _| {
        marked.insert(other.to_owned());
        None
    });
    let second = marked.into_iter().take(DECODINGS_MAX).find(|second| {
        let mut only_second = |other: &str, _: &str| (other == second).then(|| second.clone());
        is_resolved(&remove_beside(json, name, 0, &mut only_second))
    })?;
    Some(remove_beside(json, name, 0, &mut |other, mark| match mark {
        _ if other != second => None,
        CHANGED => Some(name.to_owned()),
        _ => Some(second.clone()),
    }))
}

/// Gives `choose` the name and the mark of each marked field beside a field `name`. Removes the
/// field that it returns from that object.
fn remove_beside(
    json: &str,
    name: &str,
    depth: usize,
    choose: &mut dyn FnMut(&str, &str) -> Option<String>,
) -> String {
    let json = json.trim_ascii();
    if !json.starts_with(['[', '{']) || !json.contains('\t') || depth > JSON_DEPTH_MAX {
        return json.to_owned();
    }
    let mut fields = parts(json);
    if fields.iter().any(|field| field.0 == name) {
        let marks = fields.iter().map(|(other, value)| (other, mark_before(json, value)));
        let mut marked = marks.filter(|(other, mark)| *other != name && !mark.is_empty());
        let removed = marked.find_map(|(other, mark)| choose(other, mark));
        fields.retain(|field| Some(&field.0) != removed.as_ref());
    }
    let is_list = json.starts_with('[');
    let texts = Vec::from_iter(fields.iter().map(|(other, value)| {
        let inner = remove_beside(value, name, depth + 1, choose);
        if is_list { inner } else { entry(other, mark_before(json, value), &inner) }
    }));
    format!("{}{}{}", &json[..1], texts.join(","), &json[json.len() - 1..])
}

/// The field that a type has found twice.
pub(super) fn duplicate_of(error: &serde_json::Error) -> Option<String> {
    Some(error.to_string().strip_prefix("duplicate field `")?.split('`').next()?.to_owned())
}

fn parts_by_name(json: &str) -> BTreeMap<String, &str> {
    parts(json).gather()
}

fn field_path(parent: &str, name: &str) -> String {
    format!("{parent}{}", String::from_iter(name.chars().take(NAME_CHARS_MAX)).escape_debug())
}

fn entry(name: &str, mark: &str, value: &str) -> String {
    format!("{}:{mark}{value}", serde_json::Value::from(name))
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

/// For each item of the new list, the index of the equal old one. An edited item has none: it
/// cannot be told from a replacement, which must not get the unknown fields.
fn matching_items(new: &[&str], old: &[&str]) -> Vec<Option<usize>> {
    // Among equal items, prefer the one at the same index.
    let stays = |at: &usize| new.get(*at) == old.get(*at);
    let mut free = HashMap::<_, Vec<_>>::new();
    for at in (0..old.len()).rev().filter(|at| !stays(at)) {
        free.entry(unordered(old[at])).or_default().push(at);
    }
    let mut moved = |at: usize| free.get_mut(&unordered(new[at]))?.pop();
    (0..new.len()).map(|at| if stays(&at) { Some(at) } else { moved(at) }).collect()
}

/// A text that ignores the order of fields and items, which is random in a `HashMap` or `HashSet`.
pub(super) fn unordered(json: &str) -> String {
    fn text(value: &serde_json::Value) -> String {
        let fields = value.as_object().into_iter().flatten().map(|it| entry(it.0, "", &text(it.1)));
        let items = value.as_array().into_iter().flatten().map(text);
        let mut all = Vec::from_iter(items.chain(fields));
        all.sort();
        if all.is_empty() { value.to_string() } else { format!("({})", all.join(",")) }
    }
    serde_json::from_str(json).map_or_else(|_| json.to_owned(), |it| text(&it))
}

/// Whether two items agree in their simple fields. The round trip of a set changes the order.
fn is_same_item(stored: &str, known: &str) -> bool {
    let text = |json| serde_json::from_str::<String>(json).ok();
    let known = parts_by_name(known);
    parts(stored).iter().filter_map(|(step, it)| Some((*it, *known.get(step)?))).all(
        |(one, other)| text(one) == text(other) && one.parse::<f64>().ok() == other.parse().ok(),
    )
}

#[cfg(test)]
mod tests;
