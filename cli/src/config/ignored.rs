//! Finds the fields that a write adds, and that no process knows.
//!
//! A report has the paths of the ignored fields as the library writes them: with `*` for a key
//! that may be secret, and without the variants of enums. So this looks each path up in the value.

use super::document::Document;
use quorate::recipes::config::ConfigUse;
use std::collections::BTreeSet;

/// A report cuts each name, and the whole list, after this many characters.
const NAME_CHARS_MAX: usize = 40;
const LIST_CHARS_MAX: usize = 500;

/// The names that lead to a field. All items of a list have one place, because they can move.
type Place<'a> = Vec<&'a str>;

/// The paths of the fields of `new` that all of `reports` ignore, and that `old` lacks. `before`
/// has the reports from before the write.
pub(super) fn added(
    old: Option<&Document>,
    new: &Document,
    before: &[ConfigUse],
    reports: &[ConfigUse],
) -> Vec<String> {
    let lists = BTreeSet::from_iter(reports.iter().map(|report| &report.unknown_fields));
    let ignored = Vec::from_iter(lists.iter().map(|list| places(new, list)));
    // A field of a value that all processes have refused is still new to them.
    let was_refused = !before.is_empty() && before.iter().all(|report| report.refused.is_some());
    let earlier: BTreeSet<_> = match old {
        _ if was_refused => {
            before.iter().flat_map(|one| places(new, &one.unknown_fields)).collect()
        }
        Some(old) => lists.iter().flat_map(|list| places(old, list)).collect(),
        None => BTreeSet::new(),
    };
    // An older release can ignore the whole object around the field.
    let all_ignore = |place: &&Place<'_>| {
        ignored.iter().all(|own| (1..=place.len()).any(|count| own.contains(&place[..count])))
    };
    let added = ignored.iter().flatten().filter(|place| !earlier.contains(*place));
    Vec::from_iter(BTreeSet::from_iter(added.filter(all_ignore).map(|place| place.join("."))))
}

fn places<'a>(value: &'a Document, list: &Option<String>) -> BTreeSet<Place<'a>> {
    let mut found = BTreeSet::new();
    let Some(list) = list else { return found };
    let mut paths = Vec::from_iter(list.split(", "));
    if list.chars().count() >= LIST_CHARS_MAX {
        paths.pop();
    }
    for path in BTreeSet::from_iter(paths) {
        find(value, path, &mut Vec::new(), &mut found);
    }
    found
}

fn find<'a>(value: &'a Document, path: &str, at: &mut Place<'a>, found: &mut BTreeSet<Place<'a>>) {
    let step = path.split_once('.');
    match value {
        Document::Scalar(_) => {}
        Document::List(items) => {
            if let Some((index, rest)) = step
                && index.parse::<usize>().is_ok()
            {
                items.iter().for_each(|item| find(item, rest, at, found));
            }
        }
        Document::Object(fields) => {
            for (name, part) in fields {
                at.push(name);
                match step {
                    _ if is_last_step(name, path) => _ = found.insert(at.clone()),
                    Some((first, rest)) if first == inner_step(name) => find(part, rest, at, found),
                    // Reported paths leave out variants, and a single field may be a variant.
                    _ if fields.len() == 1 => find(part, path, at, found),
                    _ => {}
                }
                at.pop();
            }
        }
    }
}

fn is_last_step(name: &str, path: &str) -> bool {
    String::from_iter(name.chars().take(NAME_CHARS_MAX)).escape_debug().eq(path.chars())
}

fn inner_step(name: &str) -> &str {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphabetic() || b"_-".contains(&byte));
    if is_plain && name.len() <= NAME_CHARS_MAX { name } else { "*" }
}
