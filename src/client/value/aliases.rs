//! Finds the name under which a type writes a field that is stored under another name.
//!
//! serde does not tell the aliases of a field, so this decodes changed copies of the stored value.
//! A key of a map counts too, if the type reads it as another key.

use super::parts::{DECODINGS_MAX, parts, position, unordered};
use super::two_names::entry;
use super::unknown::RoundTrip;
use std::collections::BTreeMap;

pub(super) struct AliasSearch<'a> {
    stored: &'a str,
    /// The round trip of `stored`.
    known: &'a str,
    round_trip: RoundTrip,
    answers: BTreeMap<[String; 2], bool>,
}

impl<'a> AliasSearch<'a> {
    pub(super) fn new(stored: &'a str, known: &'a str, round_trip: RoundTrip) -> Self {
        Self { stored, known, round_trip, answers: BTreeMap::new() }
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.answers.len() >= 4 * DECODINGS_MAX
    }

    /// Whether the type reads the field `name` of `object` as its field `own`. `object` is a slice
    /// of the stored text. The answer for two names holds for all objects.
    pub(super) fn is_alias(&mut self, object: &str, name: &str, own: &str) -> bool {
        let names = [name.to_owned(), own.to_owned()];
        if let Some(answer) = self.answers.get(&names) {
            return *answer;
        }
        if self.is_exhausted() {
            return false;
        }
        let meaning = unordered(self.known);
        let (head, rest) = self.stored.split_at(position(self.stored, object));
        let means_the_same_under = |names: &[&str]| {
            let mut fields = Vec::new();
            for (other, value) in parts(object) {
                let names = if other == name { names } else { &[other.as_str()] };
                fields.extend(names.iter().map(|name| entry(name, "", value)));
            }
            let changed = format!("{head}{{{}}}{}", fields.join(","), &rest[object.len()..]);
            (self.round_trip)(&changed).is_some_and(|back| unordered(&back) == meaning)
        };
        // The first test also passes if the value happens to be the default of `own`. But then
        // neither removing the field nor adding `own` beside it would change anything.
        let answer = means_the_same_under(&[own])
            && !(means_the_same_under(&[]) && means_the_same_under(&[name, own]));
        self.answers.insert(names, answer);
        answer
    }
}
