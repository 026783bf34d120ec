//! Splits a JSON text into slices, so that long numbers and the order of fields stay unchanged.

use serde_json::value::RawValue;
use std::collections::BTreeMap;

pub(super) const NAME_CHARS_MAX: usize = 40;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum JsonStep {
    Field(String),
    Item(usize),
}

/// Shows only a name that looks like that of a field, because the key of a map may be secret.
pub(super) fn inner_path(parent: &str, name: &str) -> String {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphabetic() || b"_-".contains(&it));
    format!("{parent}{}.", if is_plain && name.len() <= NAME_CHARS_MAX { name } else { "*" })
}

/// The fields of an object, or the items of a list.
pub(super) fn parts(json: &str) -> BTreeMap<JsonStep, &str> {
    if json.starts_with('{') {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap_or_default();
        fields.into_iter().map(|(name, it)| (JsonStep::Field(name), it.get())).collect()
    } else if json.starts_with('[') {
        let items: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
        items.into_iter().enumerate().map(|(at, it)| (JsonStep::Item(at), it.get())).collect()
    } else {
        BTreeMap::new()
    }
}

/// The parts that contain or touch the start of the slice `at`, the outermost first.
pub(super) fn parts_around<'a>(json: &'a str, at: &str) -> Vec<(JsonStep, &'a str)> {
    let has = |it: &str| it.as_ptr() <= at.as_ptr() && position(it, at) <= it.len();
    let inner = |outer| parts(outer).into_iter().find(|it| has(it.1));
    let all = std::iter::successors(inner(json.trim_ascii()), |it| inner(it.1));
    all.take(super::scan::JSON_DEPTH_MAX).collect()
}

/// `part` is a slice of `whole`.
pub(super) fn position(whole: &str, part: &str) -> usize {
    part.as_ptr().addr() - whole.as_ptr().addr()
}
