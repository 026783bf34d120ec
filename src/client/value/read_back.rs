//! Finds a part of a JSON value that would come back changed.
//!
//! It compares the encoding of the value with that of the value that was read back. A difference
//! alone proves nothing, because a type may *normalize* what it reads, as by trimming a text. So
//! for a field that differs, it tests whether the type looks at that field at all.

use super::parts::{inner_path, items, paired_items, parts, parts_by_name, position, unordered};
use super::probes::NONSENSE;
use super::two_names::entry;
use super::unknown::RoundTrip;
use std::collections::BTreeSet;

/// Each test decodes the whole value, so only this many fields are tested.
const TESTS_MAX: usize = 16;

const IGNORED: &str = "the type does not read this field, so the value would come back changed: \
    read and write it under one name, or put the larger variant first in an untagged enum";
const ADDED: &str = "the value lacks this field and would come back with it: let \
    `skip_serializing_if` match the field's default, or give an untagged enum a tag";
const ROUNDED: &str = "it is an integer, and would come back as a float: put the variant with the \
    integer first in an untagged enum";

/// The path of a part, and why it changes.
type ChangedPart = (String, &'static str);

struct Comparison<'a> {
    written: &'a str,
    back: &'a str,
    /// `back`, apart from order.
    meaning: String,
    round_trip: RoundTrip,
    tested: BTreeSet<String>,
}

/// `back` is the round trip of `written`.
pub(super) fn changed_part(
    written: &str,
    back: &str,
    round_trip: RoundTrip,
) -> Option<ChangedPart> {
    if written == back {
        return None;
    }
    let meaning = unordered(back);
    if unordered(written) == meaning {
        return None;
    }
    let mut comparison = Comparison { written, back, meaning, round_trip, tested: BTreeSet::new() };
    let (mut path, why) = comparison.part(written, back, "")?;
    path.pop();
    Some((path, why))
}

impl Comparison<'_> {
    fn part(&mut self, written: &str, back: &str, path: &str) -> Option<ChangedPart> {
        if written == back {
            return None;
        }
        if written.starts_with('{') {
            return self.object(written, back, path);
        }
        let is_float = back.contains(['.', 'e']) && back.parse::<f64>().is_ok();
        if is_float && written.parse::<i128>().is_ok() {
            return Some((path.to_owned(), ROUNDED));
        }
        let (written, back) = (items(written), items(back));
        paired_items(&written, &back).into_iter().enumerate().find_map(|(at, other)| {
            self.part(written[at], back[other?], &inner_path(path, &at.to_string(), true))
        })
    }

    fn object(&mut self, written: &str, back: &str, path: &str) -> Option<ChangedPart> {
        let mut back = parts_by_name(back);
        for (name, value) in parts(written) {
            let other = back.remove(&name).unwrap_or("");
            if value == other || unordered(value) == unordered(other) {
                continue;
            }
            let path = inner_path(path, &name, false);
            if self.may_test(&name) && self.is_ignored(value) {
                return Some((path, IGNORED));
            }
            if let Some(changed) = self.part(value, other, &path) {
                return Some(changed);
            }
        }
        let (name, _) =
            back.iter().find(|(name, value)| self.may_test(name) && self.is_added(name, value))?;
        Some((inner_path(path, name, false), ADDED))
    }

    fn may_test(&mut self, name: &str) -> bool {
        self.tested.len() < TESTS_MAX && self.tested.insert(name.to_owned())
    }

    /// `value` is a slice of `self.written`.
    fn is_ignored(&self, value: &str) -> bool {
        let (head, rest) = self.written.split_at(position(self.written, value));
        self.means_the_same(&format!("{head}{NONSENSE}{}", &rest[value.len()..]))
    }

    /// Whether a struct has gained this field. `value` is a slice of `self.back`.
    fn is_added(&self, name: &str, value: &str) -> bool {
        // In a set, the item with this field may only have moved.
        let count = |json: &str| json.matches(&entry(name, "", "")).count();
        // A map may add or rename keys when it is read. Unlike a struct, it accepts a key twice.
        let (head, rest) = self.back.split_at(position(self.back, value) + value.len());
        count(self.back) > count(self.written)
            && !self.means_the_same(&format!("{head},{}{rest}", entry(name, "", value)))
    }

    fn means_the_same(&self, json: &str) -> bool {
        (self.round_trip)(json).is_some_and(|back| unordered(&back) == self.meaning)
    }
}
