//! Splits a JSON text into slices, so that long numbers and the order of fields stay unchanged.

use crate::erased::sort_by_key;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

pub(super) const NAME_CHARS_MAX: usize = 40;

/// The fields of an object by name, or the items of a list by index, in the order of the text.
pub(super) fn parts(json: &str) -> Vec<(String, &str)> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap_or_default();
    let items: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
    let items = items.into_iter().enumerate().map(|(at, it)| (at.to_string(), it));
    let mut all = Vec::from_iter(items.chain(fields).map(|(name, it)| (name, it.get())));
    sort_by_key(&mut all, |it| it.1.as_ptr());
    all
}

/// Shows only an index, or a name that looks like that of a field. The key of a map may be secret.
pub(super) fn inner_path(parent: &str, name: &str, is_item: bool) -> String {
    let is_plain =
        is_item || name.bytes().all(|it| it.is_ascii_alphabetic() || b"_-".contains(&it));
    format!("{parent}{}.", if is_plain && name.len() <= NAME_CHARS_MAX { name } else { "*" })
}

/// The innermost part that contains or touches the start of the slice `at`, with its path.
pub(super) fn part_at<'a>(json: &'a str, at: &str) -> Option<(String, &'a str)> {
    let has = |it: &str| it.as_ptr() <= at.as_ptr() && position(it, at) <= it.len();
    let all = std::iter::successors(Some((String::new(), json.trim_ascii())), |(path, outer)| {
        let (name, inner) = parts(outer).into_iter().find(|it| has(it.1))?;
        Some((inner_path(path, &name, outer.starts_with('[')), inner))
    });
    all.take(super::scan::JSON_DEPTH_MAX).last()
}

/// `part` is a slice of `whole`.
pub(super) fn position(whole: &str, part: &str) -> usize {
    part.as_ptr().addr() - whole.as_ptr().addr()
}
