//! Keeps a value readable in which a renamed field has both of its names.
//!
//! A write can add a field beside an unknown one that is its new name. The next release would
//! refuse such a value, because it has that field twice. So white space before each added value
//! tells a reader which of two names counts. All other readers ignore it.

use super::parts::{DECODINGS_MAX, parts, position};
use super::scan::JSON_DEPTH_MAX;
use std::collections::BTreeSet;

/// The caller has changed the added field, so it counts.
pub(super) const CHANGED: &str = "\t";
/// The added field has the default of a missing field, so the other name counts.
/// It neither begins nor ends with a tab, because version 0.1.4 would take that for `CHANGED`.
pub(super) const UNCHANGED: &str = " \t ";

/// `value` is that of a field in `json`.
pub(super) fn mark_before(json: &str, value: &str) -> &'static str {
    let head = &json[..position(json, value)];
    let marks = |mark: &&str| head.strip_suffix(mark).is_some_and(|head| head.ends_with(':'));
    [CHANGED, UNCHANGED].into_iter().find(marks).unwrap_or("")
}

/// Without the marks, a field with two names is an error. No text in JSON contains a tab.
pub(super) fn unmarked(json: &str) -> String {
    json.replace('\t', "")
}

/// If a field has two names, and one has a mark, removes the outdated one from all objects.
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

/// Gives `choose` the name and the mark of each marked field beside a field `name`. If only `name`
/// has a mark, each other field gets the opposite one. Removes the field that `choose` returns.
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
    if let Some((_, value)) = fields.iter().find(|field| field.0 == name) {
        let opposite = match mark_before(json, value) {
            CHANGED => UNCHANGED,
            UNCHANGED => CHANGED,
            _ => "",
        };
        let marks = fields.iter().map(|(other, value)| match mark_before(json, value) {
            "" => (other, opposite),
            mark => (other, mark),
        });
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
    duplicate_in(&error.to_string())
}

pub(super) fn duplicate_in(message: &str) -> Option<String> {
    Some(message.strip_prefix("duplicate field `")?.split('`').next()?.to_owned())
}

pub(super) fn entry(name: &str, mark: &str, value: &str) -> String {
    format!("{}:{mark}{value}", serde_json::Value::from(name))
}
