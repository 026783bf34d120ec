//! Writes a value over stored JSON, and changes only what the program has changed.
//!
//! It compares three texts. Where `known` and `new` agree, the stored text stays. That keeps
//! unknown fields, a variant that the type reads through `#[serde(other)]`, and digits.
//!
//! ```text
//! stored   {"seats":1,"plan":"Enterprise","region":"north"}
//! known    {"seats":1,"plan":"Unknown"}                          the round trip of `stored`
//! new      {"seats":2,"plan":"Unknown"}
//! result   {"seats":2,"plan":"Enterprise","region":"north"}
//! ```
//!
//! Invariant: the type reads the result as it would read `new`. Each attempt is checked for that.

use super::parts::{items, matching_items, paired_items, parts, parts_by_name, unordered};
use super::two_names::{CHANGED, UNCHANGED, entry, mark_before, unmarked};
use super::unknown::{LostField, RoundTrip, lost_fields, unread_fields};
use std::collections::{BTreeMap, BTreeSet};

/// Which parts of a value a write stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overwrite {
    /// The parts that differ from the stored value, as the type reads that.
    Changes,
    /// Each field of the type. Only unknown fields stay.
    AllFields,
}

/// Which stored fields stay although the round trip lacks them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kept {
    None,
    Unknown,
    /// Also those whose value the round trip has under another name.
    Aliases,
    /// Also all others that the type reads and does not write.
    All,
}

#[derive(Clone, Copy)]
struct Attempt {
    kept: Kept,
    adds_missing: bool,
    follows_items: bool,
}

/// Each comment names the case for which the earlier attempts fail.
const ATTEMPTS: [Attempt; 5] = [
    Attempt { kept: Kept::Aliases, adds_missing: false, follows_items: true },
    // The value of an alias is read with a loss, and so is not recognized.
    Attempt { kept: Kept::All, adds_missing: false, follows_items: true },
    // The program has removed a field that is stored under an alias.
    Attempt { kept: Kept::Unknown, adds_missing: true, follows_items: true },
    // The round trip of a set has changed the order of its items.
    Attempt { kept: Kept::Unknown, adds_missing: true, follows_items: false },
    // An unknown field has a meaning in the new value, as in another variant of an enum.
    Attempt { kept: Kept::None, adds_missing: true, follows_items: false },
];

/// One attempt in progress.
struct Merge<'a> {
    attempt: Attempt,
    overwrite: Overwrite,
    /// For the name of each field that the round trip lacks: the least rule that keeps it.
    lost: &'a BTreeMap<&'a str, Kept>,
    /// The end of each part of the stored text that the result has, by its address.
    copied: BTreeMap<usize, usize>,
}

/// Returns the text to store, and the paths of the stored fields that it drops. `ignored` has the
/// names of the fields that serde has reported as unknown.
pub(super) fn merge(
    [stored, known, new]: [&str; 3],
    ignored: &BTreeSet<String>,
    overwrite: Overwrite,
    round_trip: RoundTrip,
) -> (String, Vec<String>) {
    if stored == known {
        return (new.to_owned(), Vec::new());
    }
    let fields = lost_fields(stored, known, "");
    let mut unknown = ignored.clone();
    // serde does not report a field in a part that it buffers, as below `flatten`.
    if fields.iter().any(|field| !ignored.contains(&field.name)) {
        unknown.extend(unread_fields(stored, round_trip).into_iter().map(|field| field.name));
    }
    let rule = |field: &LostField<'_>| match unknown.contains(&field.name) {
        true => Kept::Unknown,
        false if field.is_explained => Kept::Aliases,
        false => Kept::All,
    };
    let lost = BTreeMap::from_iter(fields.iter().map(|field| (field.name.as_str(), rule(field))));
    let meaning = |json: &str| round_trip(json).as_deref().map(unordered);
    let wanted = meaning(new);
    let merged = ATTEMPTS.into_iter().find_map(|attempt| {
        let mut merge = Merge { attempt, overwrite, lost: &lost, copied: BTreeMap::new() };
        let text = merge.value(stored, known, new);
        (text == new || meaning(&unmarked(&text)) == wanted).then_some((text, merge.copied))
    });
    let (text, copied) = merged.unwrap_or_else(|| (new.to_owned(), BTreeMap::new()));
    let is_dropped = |field: &&LostField<'_>| {
        let at = field.value.as_ptr().addr();
        let is_copied = copied.range(..=at).next_back().is_some_and(|(_, end)| at < *end);
        // The value of an alias lives on under the field's own name.
        !is_copied && rule(field) != Kept::Aliases
    };
    (text, fields.iter().filter(is_dropped).map(|field| field.path.clone()).collect())
}

impl Merge<'_> {
    fn value(&mut self, stored: &str, known: &str, new: &str) -> String {
        if known == new && self.overwrite == Overwrite::Changes {
            return self.copy(stored).to_owned();
        }
        let all_begin_with =
            |bracket| [stored, known, new].iter().all(|it| it.starts_with(bracket));
        if stored == known {
            new.to_owned()
        } else if all_begin_with('{') {
            self.object(stored, known, new)
        } else if all_begin_with('[') && self.attempt.follows_items {
            self.list(stored, known, new)
        } else {
            new.to_owned()
        }
    }

    fn copy<'s>(&mut self, part: &'s str) -> &'s str {
        self.copied.insert(part.as_ptr().addr(), part.as_ptr().addr() + part.len());
        part
    }

    fn object(&mut self, stored: &str, known: &str, new: &str) -> String {
        let (fields, known, mut missing) =
            (parts(stored), parts_by_name(known), parts_by_name(new));
        let fields =
            Vec::from_iter(fields.iter().map(|(name, it)| (name, *it, missing.remove(name))));
        let is_changed = |name: &str, value: &str| {
            known.get(name).is_none_or(|read| *read != value && unordered(read) != unordered(value))
        };
        // A list in another order counts as a change here, so that a reordered alias is rewritten.
        let differs = |name: &str, value: &str| known.get(name) != Some(&value);
        let mut adds_all = self.attempt.adds_missing || self.overwrite == Overwrite::AllFields;
        let adds_any = missing.iter().any(|(name, value)| adds_all || differs(name, value));
        let mut merged = Vec::new();
        let mut has_unknown = false;
        for (name, value, new) in fields {
            let mark = mark_before(stored, value);
            if let Some(new) = new {
                let mark = if mark == UNCHANGED && is_changed(name, new) { CHANGED } else { mark };
                let known = known.get(name).unwrap_or(&"");
                merged.push(entry(name, mark, &self.value(value, known, new)));
                continue;
            }
            // The program has removed a field that it has read.
            if known.contains_key(name) {
                continue;
            }
            let rule = self.lost.get(name.as_str()).copied().unwrap_or(Kept::Unknown);
            if rule > Kept::Unknown && adds_any {
                // An added field may be the new name of this one. Any other missing field may too.
                adds_all = true;
            } else if rule <= self.attempt.kept {
                has_unknown |= rule == Kept::Unknown;
                merged.push(entry(name, mark, self.copy(value)));
            }
        }
        for (name, value) in missing.iter().filter(|(name, it)| adds_all || differs(name, it)) {
            let mark = match has_unknown {
                false => "",
                true if is_changed(name, value) => CHANGED,
                true => UNCHANGED,
            };
            merged.push(entry(name, mark, value));
        }
        format!("{{{}}}", merged.join(","))
    }

    fn list(&mut self, stored: &str, known: &str, new: &str) -> String {
        let [stored, known, new] = [stored, known, new].map(items);
        let sources = paired_items(&known, &stored);
        let unchanged = matching_items(&new, &known);
        let taken = BTreeSet::from_iter(unchanged.iter().flatten().copied());
        let mut merged = Vec::new();
        for (at, item) in new.iter().enumerate() {
            let is_edited = self.overwrite == Overwrite::Changes
                && unchanged[at].is_none()
                && !taken.contains(&at)
                && known.get(at).is_some_and(|known| has_same_first_field(known, item));
            let earlier = if is_edited { Some(at) } else { unchanged[at] };
            merged.push(match earlier.and_then(|at| Some((stored[sources[at]?], known[at]))) {
                // With all fields from `new`, the final check would not notice a wrong source.
                Some((stored, known))
                    if self.overwrite == Overwrite::Changes || is_same_item(stored, known) =>
                {
                    self.value(stored, known, item)
                }
                _ => (*item).to_owned(),
            });
        }
        format!("[{}]", merged.join(","))
    }
}

/// Tells an edited item from a replacement, which must not get the unknown fields. The first field
/// is commonly the name or the id.
fn has_same_first_field(known: &str, new: &str) -> bool {
    let first = |json| parts(json).into_iter().next();
    first(known).is_some_and(|field| Some(field) == first(new))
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
