//! Finds the fields of stored JSON that a type does not know, and copies them into a new value.
//!
//! A *round trip* decodes the JSON as the type, and encodes the result. A field that is missing
//! afterwards is a *suspect*: it is unknown, or the type has an `alias` or `skip_serializing_if`.
//! To decide that, the value of the suspect is replaced by [`PROBE`], which only an ignored field
//! can have without an effect. A hook in the deserializer would miss all fields below `flatten`
//! and in internally tagged enums, because serde buffers those.
//!
//! Each value is a slice of the JSON text. So long numbers and the order of fields stay unchanged.

use serde_json::value::RawValue;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Hardly any type accepts this value.
const PROBE: &str = r#"[{"?":[0.5,"?"]},true,"?",[[]]]"#;
/// The probes of one value stop when they have decoded this many bytes.
const PROBED_BYTES_MAX: usize = 16 << 20;
const NAME_CHARS_MAX: usize = 40;

/// Returns `None` if the type refuses the JSON.
pub(super) type RoundTrip<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum JsonStep {
    Field(String),
    Item(usize),
}

struct Suspect<'a> {
    name: String,
    /// The path of the object that has the field.
    parent: String,
    value: &'a str,
}

pub(super) struct UnknownFields<'a> {
    stored: &'a str,
    /// The result of the round trip of `stored`.
    known: String,
    round_trip: RoundTrip<'a>,
    /// The path of each unknown field, by the position of its value in `stored`.
    paths: BTreeMap<usize, String>,
    /// The paths of the suspects that were left when the probes stopped, and for each whether
    /// the type reads a field of its name somewhere.
    undecided: Vec<(String, bool)>,
}

/// A field of the stored value, and the object of the new value that gets it.
struct Addition<'a> {
    object: &'a str,
    name: String,
    value: &'a str,
}

impl<'a> UnknownFields<'a> {
    /// Returns `None` if the type refuses `stored`.
    pub(super) fn find(stored: &'a str, round_trip: RoundTrip<'a>) -> Option<Self> {
        let known = round_trip(stored)?;
        let mut groups = VecDeque::from([suspects(stored, &known, "")]);
        let mut paths = BTreeMap::new();
        let mut read_names = BTreeSet::new();
        let mut probes_left = PROBED_BYTES_MAX / stored.len().max(1);
        while probes_left > 0
            && let Some(mut group) = groups.pop_front()
        {
            if group.is_empty() {
                continue;
            }
            probes_left -= 1;
            let probed = replace(stored, group.iter().map(|it| (it.value, PROBE.to_owned())));
            if round_trip(&probed).is_some_and(|it| size(&it) == size(&known)) {
                paths.extend(group.iter().map(|it| (position(stored, it.value), it.path())));
            } else if let [only] = &group[..] {
                groups.push_back(suspects(only.value, "", &inner_path(&only.parent, &only.name)));
            } else {
                if group.iter().all(|it| it.name == group[0].name) {
                    read_names.insert(group[0].name.clone());
                }
                groups.extend([second_half(&mut group), group]);
            }
        }
        let undecided =
            groups.iter().flatten().map(|it| (it.path(), read_names.contains(&it.name))).collect();
        Some(Self { stored, known, round_trip, paths, undecided })
    }

    /// Includes the undecided suspects, unless the type reads a field of that name.
    pub(super) fn into_paths(self) -> Vec<String> {
        let likely =
            self.undecided.into_iter().filter_map(|(path, is_read)| (!is_read).then_some(path));
        self.paths.into_values().chain(likely).collect()
    }

    /// Returns `new` with the unknown fields, if it gets any, and the paths of those that it lacks.
    pub(super) fn add_to(mut self, new: &'a str) -> (Option<String>, Vec<String>) {
        let mut additions = Vec::new();
        self.collect_additions(self.stored, &self.known, new, &mut additions);
        // A field can have a meaning in the new value, for example in another variant of an enum.
        let ignores_them = |merged: &String| {
            UnknownFields::find(merged, self.round_trip)
                .is_some_and(|it| it.paths.len() == additions.len())
        };
        let merged = (!additions.is_empty()).then(|| with_additions(new, &additions));
        let merged = merged.filter(ignores_them);
        for added in additions.iter().filter(|_| merged.is_some()) {
            self.paths.remove(&position(self.stored, added.value));
        }
        let undecided = self.undecided.into_iter().map(|(path, _)| path);
        (merged, self.paths.into_values().chain(undecided).collect())
    }

    /// The three texts are the same part of the stored value, its round trip, and the new value.
    fn collect_additions(
        &self,
        old: &'a str,
        known: &str,
        new: &'a str,
        all: &mut Vec<Addition<'a>>,
    ) {
        let start = position(self.stored, old);
        if self.paths.range(start..start + old.len()).next().is_none() {
            return;
        }
        let known_parts = parts(known);
        let new_parts = parts(new);
        let items = LazyCell::new(|| matching_items(&known_parts, &new_parts));
        for (step, value) in parts(old) {
            let known = known_parts.get(&step).copied().unwrap_or_default();
            let successor = match step {
                JsonStep::Field(_) => new_parts.get(&step),
                JsonStep::Item(_) => items.get(&step).filter(|_| is_same_item(value, known)),
            };
            let is_unknown = self.paths.contains_key(&position(self.stored, value));
            match (step, successor) {
                (JsonStep::Field(name), None) if is_unknown && new.starts_with('{') => {
                    all.push(Addition { object: new, name, value });
                }
                (_, Some(new)) if !is_unknown => self.collect_additions(value, known, new, all),
                _ => {}
            }
        }
    }
}

impl Suspect<'_> {
    fn path(&self) -> String {
        let name: String = self.name.chars().take(NAME_CHARS_MAX).collect();
        format!("{}{}", self.parent, name.escape_debug())
    }
}

/// Shows only a name that looks like that of a field, because the key of a map may be secret.
fn inner_path(parent: &str, name: &str) -> String {
    let is_plain = name.bytes().all(|it| it.is_ascii_alphabetic() || b"_-".contains(&it));
    format!("{parent}{}.", if is_plain && name.len() <= NAME_CHARS_MAX { name } else { "*" })
}

/// The fields of an object, or the items of a list.
fn parts(json: &str) -> BTreeMap<JsonStep, &str> {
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

/// The paths of the fields that a write of `new` removes from `stored`.
pub(super) fn removed_fields(stored: &str, new: &str) -> Vec<String> {
    suspects(stored, new, "").iter().map(Suspect::path).collect()
}

/// The outermost fields of `stored` that `known` lacks.
fn suspects<'a>(stored: &'a str, known: &str, path: &str) -> Vec<Suspect<'a>> {
    let mut found = Vec::new();
    // serde_json does not limit the depth of what a type ignores.
    if stored == known || path.matches('.').count() > super::scan::JSON_DEPTH_MAX {
        return found;
    }
    let known_parts = parts(known);
    for (step, value) in parts(stored) {
        match (known_parts.get(&step), step) {
            (None, JsonStep::Field(name)) => {
                found.push(Suspect { name, parent: path.to_owned(), value })
            }
            (Some(known), JsonStep::Field(name)) => {
                found.extend(suspects(value, known, &inner_path(path, &name)))
            }
            (known, JsonStep::Item(at)) => {
                found.extend(suspects(value, known.unwrap_or(&""), &format!("{path}{at}.")))
            }
        }
    }
    found
}

/// Splits suspects between two names if possible: those with one name tend to have one answer.
fn second_half<'a>(group: &mut Vec<Suspect<'a>>) -> Vec<Suspect<'a>> {
    group.sort_by(|one, other| one.name.cmp(&other.name));
    let middle = group.len() / 2;
    let borders = (1..group.len()).filter(|at| group[at - 1].name != group[*at].name);
    group.split_off(borders.min_by_key(|at| at.abs_diff(middle)).unwrap_or(middle))
}

/// Counts the parts roughly. The texts of two round trips can differ in order, or in a default
/// such as the present time.
fn size(json: &str) -> usize {
    json.bytes().filter(|it| b",[{".contains(it)).count()
}

/// For each item of the old list, the equal item of the new list. An edited item has none: it
/// cannot be told from a replacement, which must not get the unknown fields.
fn matching_items<'s, 'a>(
    old: &'s BTreeMap<JsonStep, &str>,
    new: &BTreeMap<JsonStep, &'a str>,
) -> BTreeMap<&'s JsonStep, &'a str> {
    let mut matched = BTreeMap::new();
    let mut taken = BTreeSet::new();
    // Prefer the same text, and among equal items the one at the same index.
    for form in [str::to_owned, unordered] {
        for keeps_index in [true, false] {
            let mut free = BTreeMap::<_, Vec<_>>::new();
            for (step, item) in new.iter().rev().filter(|(step, _)| !taken.contains(step)) {
                free.entry((keeps_index.then_some(step), form(item))).or_default().push(step);
            }
            for (step, item) in old {
                if !matched.contains_key(step)
                    && let Some(equal) = free.get_mut(&(keeps_index.then_some(step), form(item)))
                    && let Some(successor) = equal.pop()
                {
                    taken.insert(successor);
                    matched.insert(step, new[successor]);
                }
            }
        }
    }
    matched
}

/// A text that ignores the order of fields and items, which is random in a `HashMap` or `HashSet`.
fn unordered(json: &str) -> String {
    let mut texts = Vec::from_iter(parts(json).into_iter().map(|(step, value)| match step {
        JsonStep::Field(name) => format!("{name:?}:{}", unordered(value)),
        JsonStep::Item(_) => unordered(value),
    }));
    texts.sort();
    if texts.is_empty() { json.to_owned() } else { format!("({})", texts.join(",")) }
}

/// Whether two items agree in their simple fields. The round trip of a set changes the order.
fn is_same_item(stored: &str, known: &str) -> bool {
    let text = |json| serde_json::from_str::<String>(json).ok();
    let known = parts(known);
    parts(stored).iter().filter_map(|(step, it)| Some((*it, *known.get(step)?))).all(
        |(one, other)| text(one) == text(other) && one.parse::<f64>().ok() == other.parse().ok(),
    )
}

fn with_additions(new: &str, additions: &[Addition<'_>]) -> String {
    let mut ends = BTreeMap::<usize, String>::new();
    for Addition { object, name, value } in additions {
        let end = ends.entry(position(new, object) + object.len() - 1).or_default();
        let comma = if end.is_empty() && *object == "{}" { "" } else { "," };
        *end += &format!("{comma}{}:{value}", serde_json::Value::from(&**name));
    }
    replace(new, ends.into_iter().map(|(at, fields)| (&new[at..at], fields)))
}

/// Replaces disjoint slices of `json`.
fn replace<'a>(json: &'a str, edits: impl Iterator<Item = (&'a str, String)>) -> String {
    let edits: BTreeMap<_, _> = edits.map(|it| (position(json, it.0), it)).collect();
    let mut result = String::new();
    let mut copied = 0;
    for (start, (old, new)) in edits {
        result += &json[copied..start];
        result += &new;
        copied = start + old.len();
    }
    result + &json[copied..]
}

/// `part` is a slice of `whole`.
fn position(whole: &str, part: &str) -> usize {
    part.as_ptr().addr() - whole.as_ptr().addr()
}
