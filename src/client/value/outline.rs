//! What the JSON of a value does not show: whether a list is a `Vec`, a set or a tuple, and which
//! Rust type each object is.
//!
//! The [scan](super::scan) records a [`Form`] for each list and object, in the order in which they
//! begin in the JSON text. serde has no notion of a set or a tag, so both are recognized by the
//! name of their Rust type. A collection with another name counts as ordered. That can make an
//! edit fail beside unknown data, but never makes it store a wrong value.

use std::any::type_name;

/// How the parts of a list or an object are identified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PartKind {
    Scalar,
    /// Items whose order matters, as in a `Vec`.
    List,
    /// Items that differ from each other, in an order that need not be the stored one.
    BTreeSet,
    HashSet,
    /// Items that are told apart by their place, like the fields of a struct.
    Tuple,
    Struct,
    /// A struct with `#[serde(flatten)]`, which serde writes as a map of unknown length.
    Flattened,
    /// Entries whose order may matter.
    Map,
    HashMap,
    /// The text of a `RawValue`. Its own lists and objects have no form.
    Raw,
}

impl PartKind {
    pub(super) fn is_set(self) -> bool {
        matches!(self, Self::BTreeSet | Self::HashSet)
    }

    pub(super) fn has_random_order(self) -> bool {
        matches!(self, Self::HashSet | Self::HashMap)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Form {
    pub(super) kind: PartKind,
    /// The name of the struct or enum, or that of the map's Rust type.
    pub(super) type_name: &'static str,
    /// The indexes of the fields that may be the tag of an enum.
    pub(super) tags: Vec<usize>,
    /// The fields that `skip_serializing_if` has left out. serde does not tell those of `Flattened`.
    pub(super) skipped: Vec<&'static str>,
    /// The indexes of the fields that are an `Option`.
    pub(super) optional: Vec<usize>,
}

impl Form {
    pub(super) const fn plain(kind: PartKind) -> Self {
        Self { kind, type_name: "", tags: Vec::new(), skipped: Vec::new(), optional: Vec::new() }
    }

    pub(super) fn note_field(&mut self, index: usize, type_name: &str) {
        if (index == 0 || self.kind == PartKind::Flattened) && is_type_of_tag(type_name) {
            self.tags.push(index);
        } else if last_segment(type_name) == "Option" {
            self.optional.push(index);
        }
    }
}

/// The JSON of a value, and the forms of its lists and objects.
pub(super) struct Outlined {
    pub(super) json: String,
    pub(super) forms: Vec<Form>,
}

/// The kind of a collection of the Rust type `name`, or `other` if its order may matter.
pub(super) fn kind_of_collection(name: &str, other: PartKind) -> PartKind {
    match (other, last_segment(name)) {
        (PartKind::List, "BTreeSet") => PartKind::BTreeSet,
        (PartKind::List, "HashSet") => PartKind::HashSet,
        (PartKind::Map, "HashMap") => PartKind::HashMap,
        _ => other,
    }
}

/// serde writes an array as a tuple. But its items can move, like those of a list.
pub(super) fn kind_of_tuple(name: &str) -> PartKind {
    if name.trim_start_matches('&').starts_with('[') { PartKind::List } else { PartKind::Tuple }
}

/// Whether derived code writes tags with this Rust type. A field of a struct is never a bare `str`.
fn is_type_of_tag(name: &str) -> bool {
    name == type_name::<str>() || last_segment(name) == "AdjacentlyTaggedEnumVariant"
}

/// Turns `&std::collections::HashSet<u8>` into `HashSet`.
fn last_segment(name: &str) -> &str {
    let path = name.split_once('<').map_or(name, |(path, _)| path);
    path.rsplit_once("::").map_or(path, |(_, last)| last)
}
