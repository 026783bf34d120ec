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

use super::aliases::AliasSearch;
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
struct Merge<'a, 'text> {
    attempt: Attempt,
    overwrite: Overwrite,
    /// For the name of each field that the round trip lacks: the least rule that keeps it.
    lost: &'a BTreeMap<&'a str, Kept>,
    /// The end of each part of the stored text that the result has, by its address.
    copied: BTreeMap<usize, usize>,
    ignored: &'a BTreeSet<String>,
    aliases: &'a mut AliasSearch<'text>,
    /// Whether the result depends on a guess of which item the program has removed from a list.
    has_guessed: bool,
}

/// Returns the text to store, and the paths of the stored fields that it drops. `ignored` has the
/// names of the fields that serde has reported as unknown. Returns `None` if it would have to
/// guess.
pub(super) fn merge(
    [stored, known, new]: [&str; 3],
    ignored: &BTreeSet<String>,
    overwrite: Overwrite,
    round_trip: RoundTrip,
) -> Option<(String, Vec<String>)> {
    if stored == known {
        return Some((new.to_owned(), Vec::new()));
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
    let mut aliases = AliasSearch::new(stored, known, round_trip);
    let (mut text, mut copied) = (new.to_owned(), BTreeMap::new());
    for attempt in ATTEMPTS {
        let mut merge = Merge {
            attempt,
            overwrite,
            lost: &lost,
            copied: BTreeMap::new(),
            ignored,
            aliases: &mut aliases,
            has_guessed: false,
        };
        let merged = merge.value(stored, known, new);
        if merged == new || meaning(&unmarked(&merged)) == wanted {
            if merge.has_guessed {
                return None;
            }
            (text, copied) = (merged, merge.copied);
            break;
        }
    }
    let is_dropped = |field: &&LostField<'_>| {
        let at = field.value.as_ptr().addr();
        let is_copied = copied.range(..=at).next_back().is_some_and(|(_, end)| at < *end);
        // The value of an alias lives on under the field's own name.
        !is_copied && rule(field) != Kept::Aliases
    };
    Some((text, fields.iter().filter(is_dropped).map(|field| field.path.clone()).collect()))
}

impl Merge<'_, '_> {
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

    /// The names under which the type writes the fields of `object` that have an alias there. An
    /// edit keeps the stored name, because an older release may read only that.
    fn own_names(
        &mut self,
        object: &str,
        known: &BTreeMap<String, &str>,
    ) -> BTreeMap<String, String> {
        let mut names = BTreeMap::new();
        if self.overwrite != Overwrite::Changes {
            return names;
        }
        let stored = parts_by_name(object);
        let mut gained = Vec::from_iter(known.iter().filter(|(own, _)| !stored.contains_key(*own)));
        for (name, value) in &stored {
            if known.contains_key(name)
                || self.ignored.contains(name)
                || self.aliases.is_exhausted()
            {
                continue;
            }
            // Each test decodes the whole value, so the likely names come first.
            gained.sort_by_key(|(_, read)| *read != value);
            if let Some(at) =
                gained.iter().position(|(own, _)| self.aliases.is_alias(object, name, own))
            {
                self.copy(value);
                names.insert(name.clone(), gained.remove(at).0.clone());
            }
        }
        names
    }

    fn object(&mut self, stored: &str, known: &str, new: &str) -> String {
        let (all, known, mut missing) = (parts(stored), parts_by_name(known), parts_by_name(new));
        let own_names = self.own_names(stored, &known);
        let fields = Vec::from_iter(all.iter().map(|(name, value)| {
            let own = own_names.get(name).unwrap_or(name);
            (name, own, *value, missing.remove(own))
        }));
        let is_changed = |name: &str, value: &str| {
            known.get(name).is_none_or(|read| *read != value && unordered(read) != unordered(value))
        };
        // Unlike for the mark, a list in another order is a change that has to be stored.
        let differs = |name: &str, value: &str| known.get(name) != Some(&value);
        let mut adds_all = self.attempt.adds_missing || self.overwrite == Overwrite::AllFields;
        let adds_any = missing.iter().any(|(name, value)| adds_all || differs(name, value));
        let mut merged = Vec::new();
        let mut has_unknown = false;
        for (name, own, value, new) in fields {
            let mark = mark_before(stored, value);
            if let Some(new) = new {
                let mark = if mark == UNCHANGED && is_changed(own, new) { CHANGED } else { mark };
                let known = known.get(own).unwrap_or(&"");
                merged.push(entry(name, mark, &self.value(value, known, new)));
                continue;
            }
            // The program has removed a field that it has read.
            if known.contains_key(own) {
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
        if self.overwrite == Overwrite::Changes {
            self.has_guessed |= is_guess(&stored, &sources, [&known, &new], &taken);
            // A set reads several unknown variants as one item. They stay as long as that does.
            let is_read_exactly = |at: usize| sources[at].is_some_and(|it| stored[it] == known[at]);
            if (0..known.len()).all(|at| taken.contains(&at) || is_read_exactly(at)) {
                let paired = BTreeSet::from_iter(sources.iter().flatten().copied());
                let seen = BTreeSet::from_iter(known.iter().copied());
                for (at, item) in stored.iter().enumerate() {
                    if !paired.contains(&at) && !seen.contains(item) {
                        merged.push(self.copy(item).to_owned());
                    }
                }
            }
        }
        format!("[{}]", merged.join(","))
    }
}

/// Whether other stored items would stay if the lists were matched from their ends. `taken` has the
/// items of `known` that stay.
fn is_guess(
    stored: &[&str],
    sources: &[Option<usize>],
    [known, new]: [&[&str]; 2],
    taken: &BTreeSet<usize>,
) -> bool {
    if taken.len() == known.len() {
        return false;
    }
    let [reversed_new, reversed_known] =
        [new, known].map(|it| Vec::from_iter(it.iter().rev().copied()));
    let backwards = matching_items(&reversed_new, &reversed_known).into_iter().flatten();
    let text = |at: usize| sources[at].map(|source| stored[source]);
    let one = BTreeSet::from_iter(taken.iter().copied().map(text));
    one != BTreeSet::from_iter(backwards.map(|at| text(known.len() - 1 - at)))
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
