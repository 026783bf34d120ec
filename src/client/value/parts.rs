//! Splits a JSON text into slices, so that long numbers and the order of fields stay unchanged.

use crate::util::erased::{Gather, sort_by_key};
use serde_json::value::RawValue;
use std::collections::{BTreeMap, BTreeSet, HashMap};

pub(super) const NAME_CHARS_MAX: usize = 40;
/// How often one value is decoded again for a strict check, or for fields with two names.
pub(super) const DECODINGS_MAX: usize = 64;

/// The fields of an object by name, or the items of a list by index, in the order of the text.
pub(super) fn parts(json: &str) -> Vec<(String, &str)> {
    let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap_or_default();
    let items: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
    let items = items.into_iter().enumerate().map(|(at, it)| (at.to_string(), it));
    let mut all = Vec::from_iter(items.chain(fields).map(|(name, it)| (name, it.get())));
    sort_by_key(&mut all, |it| it.1.as_ptr());
    all
}

pub(super) fn parts_by_name(json: &str) -> BTreeMap<String, &str> {
    parts(json).gather()
}

/// The items of a list. Any other value has none.
pub(super) fn items(json: &str) -> Vec<&str> {
    let items: Vec<&RawValue> = serde_json::from_str(json).unwrap_or_default();
    items.into_iter().map(RawValue::get).collect()
}

/// For each item of `new`, the index of an equal item of `old`.
pub(super) fn matching_items(new: &[&str], old: &[&str]) -> Vec<Option<usize>> {
    // Among equal items, prefer the one in the same place. If the length has changed, that is the
    // same distance from the start or from the end, as far as the lists agree there.
    let mut matches = vec![None; new.len()];
    if new.len() == old.len() {
        (0..new.len()).filter(|at| new[*at] == old[*at]).for_each(|at| matches[at] = Some(at));
    } else {
        let head = new.iter().zip(old).take_while(|(new, old)| new == old).count();
        let tail = (head..new.len()).rev().zip((head..old.len()).rev());
        let tail = tail.take_while(|(one, other)| new[*one] == old[*other]);
        (0..head).zip(0..).chain(tail).for_each(|(at, other)| matches[at] = Some(other));
    }
    let taken = BTreeSet::from_iter(matches.iter().flatten().copied());
    let mut free = HashMap::<_, Vec<_>>::new();
    for at in (0..old.len()).rev().filter(|at| !taken.contains(at)) {
        free.entry(unordered(old[at])).or_default().push(at);
    }
    let mut moved = |at: usize| free.get_mut(&unordered(new[at]))?.pop();
    (0..new.len()).map(|at| matches[at].or_else(|| moved(at))).collect()
}

/// Like [`matching_items`], but also pairs the other items, in their order.
pub(super) fn paired_items(new: &[&str], old: &[&str]) -> Vec<Option<usize>> {
    let equal = matching_items(new, old);
    let taken = BTreeSet::from_iter(equal.iter().flatten().copied());
    let mut free = (0..old.len()).filter(|at| !taken.contains(at));
    equal.into_iter().map(|at| at.or_else(|| free.next())).collect()
}

/// A text that ignores the order of fields and items, which is random in a `HashMap` or `HashSet`.
pub(super) fn unordered(json: &str) -> String {
    fn text(value: &serde_json::Value) -> String {
        let fields =
            value.as_object().into_iter().flatten().map(|it| format!("{:?}:{}", it.0, text(it.1)));
        let items = value.as_array().into_iter().flatten().map(text);
        let mut all = Vec::from_iter(items.chain(fields));
        all.sort();
        if all.is_empty() { value.to_string() } else { format!("({})", all.join(",")) }
    }
    serde_json::from_str(json).map_or_else(|_| json.to_owned(), |it| text(&it))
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
