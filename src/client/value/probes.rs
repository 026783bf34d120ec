//! Asks a type what it does with a part of the stored text, by decoding a changed copy of the text.
//!
//! serde tells neither the aliases of a field, nor which fields a tagged enum ignores, nor that a
//! variant stands for all unknown ones. So each of these is an experiment, a *probe*.

use super::outline::Outlined;
use super::parts::{DECODINGS_MAX, position};
use super::tree::{JsonPart, TreeParser};
use super::two_names::{duplicate_in, entry, unmarked};
use std::cell::Cell;
use std::collections::HashMap;

/// Beyond `DECODINGS_MAX` probes, an edit goes on until it has decoded this many bytes.
const PROBED_BYTES_MAX: usize = 4 << 20;
/// No variant has this name, and a type that trims a text or changes its case leaves the digits.
const NO_VARIANT: &str = r#""q7301946852""#;
const NO_VARIANT_DIGITS: &str = "7301946852";
/// A type that looks at a field either refuses this value, or reads another value from it.
pub(super) const NONSENSE: &str = r#"[{"":[null]},0.5]"#;

/// Decodes JSON as the type, and encodes the result. The error is that of the decoding.
pub(super) type Rewrite = fn(&str) -> Result<Outlined, String>;

/// Why an edit is refused, and the stored text of the part that is the cause.
pub(super) struct EditRefusal<'a> {
    pub(super) part: &'a str,
    pub(super) why: &'static str,
}

/// What a type does with a set of stored fields.
pub(super) enum FieldUse {
    /// It ignores all of them.
    Ignored,
    /// It reads one of them as its field of this name.
    ReadAs(String),
    /// It reads at least one of them.
    Read,
}

pub(super) struct Probes<'a> {
    pub(super) parser: &'a TreeParser,
    pub(super) rewrite: Rewrite,
    pub(super) stored: &'a JsonPart<'a>,
    /// What the type has read from `stored`.
    pub(super) known: &'a JsonPart<'a>,
    pub(super) stand_ins: &'a [JsonPart<'a>; 3],
    /// The number of probes so far, and of the bytes that they have decoded.
    pub(super) spent: Cell<(usize, usize)>,
}

type Probed<'a, T> = Result<T, EditRefusal<'a>>;

impl<'a> Probes<'a> {
    /// Repeats each field with a nonsensical value. Derived code refuses a field that it reads and
    /// meets twice, and its error has the field's own name.
    pub(super) fn use_of(&self, fields: &[&'a JsonPart<'a>]) -> Probed<'a, FieldUse> {
        let repeated = fields.iter().map(|field| {
            (&field.text[field.text.len()..], format!(",{}", entry(&field.name, "", NONSENSE)))
        });
        Ok(match self.read_with(Vec::from_iter(repeated))? {
            Ok(read) if self.is_unchanged(&read)? => FieldUse::Ignored,
            Ok(_) => FieldUse::Read,
            Err(error) => duplicate_in(&error).map_or(FieldUse::Read, FieldUse::ReadAs),
        })
    }

    /// Whether the type reads the same if each of these parts has the text `other`.
    pub(super) fn is_same_with(&self, parts: &[&'a JsonPart<'a>], other: &str) -> Probed<'a, bool> {
        let replaced = parts.iter().map(|part| (part.text, other.to_owned()));
        match self.read_with(Vec::from_iter(replaced))? {
            Ok(read) => self.is_unchanged(&read),
            Err(_) => Ok(false),
        }
    }

    /// The empty part that is like `part`.
    pub(super) fn stand_in_for(&self, part: &JsonPart<'_>) -> &'a JsonPart<'a> {
        let [object, list, null] = self.stand_ins;
        [object, list].into_iter().find(|empty| empty.is_like(part)).unwrap_or(null)
    }

    /// Whether the type reads the same if `field` of `object` has the name `other`.
    pub(super) fn is_alias(
        &self,
        object: &'a JsonPart<'a>,
        field: &JsonPart<'_>,
        other: &str,
    ) -> Probed<'a, bool> {
        let fields = Vec::from_iter(object.children.iter().map(|child| {
            entry(if child.index == field.index { other } else { &child.name }, "", child.text)
        }));
        let read = self.read_with(vec![(object.text, format!("{{{}}}", fields.join(",")))])?;
        Ok(read.is_ok_and(|read| self.content_of(&read) == self.known.content))
    }

    /// Whether the type reads this text as it would read any other that it does not know. That
    /// tells `#[serde(other)]` from a type that reads `"90s"` and writes `"1m 30s"`.
    pub(super) fn is_catch_all(&self, text: &'a JsonPart<'a>) -> Probed<'a, bool> {
        self.is_same_with(&[text], NO_VARIANT)
    }

    /// Whether the type keeps any text in this field. It does not if the field is a tag.
    pub(super) fn is_free_text(&self, field: &'a JsonPart<'a>) -> Probed<'a, bool> {
        let read = self.read_with(vec![(field.text, NO_VARIANT.to_owned())])?;
        Ok(read.is_ok_and(|read| read.json.contains(NO_VARIANT_DIGITS)))
    }

    /// How often each value occurs in what the type reads if `list` has only this item. There are none
    /// if the type refuses that list.
    pub(super) fn values_with_only(
        &self,
        list: &'a JsonPart<'a>,
        item: &JsonPart<'_>,
    ) -> Probed<'a, HashMap<u64, isize>> {
        let mut counts = HashMap::new();
        if let Ok(read) = self.read_with(vec![(list.text, format!("[{}]", item.text))])? {
            self.parser.parse(&read.json, &read.forms).count_values(1, &mut counts);
        }
        Ok(counts)
    }

    fn is_unchanged(&self, read: &Outlined) -> Probed<'a, bool> {
        if read.json == self.known.text || self.content_of(read) == self.known.content {
            return Ok(true);
        }
        // With a default such as the present time, any two reads differ. Then only their shapes can
        // be compared. That errs towards unknown data, which an edit keeps.
        let Ok(again) = self.read_with(vec![(&self.stored.text[..0], String::new())])? else {
            return Ok(true);
        };
        let size = |read: &Outlined| read.json.bytes().filter(|byte| b",[{".contains(byte)).count();
        Ok(self.content_of(&again) != self.known.content && size(read) == size(&again))
    }

    fn content_of(&self, read: &Outlined) -> u64 {
        self.parser.parse(&read.json, &[]).content
    }

    /// Decodes the stored text with these slices of it replaced.
    fn read_with(
        &self,
        mut changes: Vec<(&'a str, String)>,
    ) -> Probed<'a, Result<Outlined, String>> {
        let whole = self.stored.text;
        let (count, bytes) = self.spent.get();
        if count >= DECODINGS_MAX && bytes > PROBED_BYTES_MAX {
            let why = "so many stored parts differ from what this type writes that the edit cannot \
                tell which of them it knows. Split the value into several entries";
            return Err(EditRefusal { part: whole, why });
        }
        changes.sort_unstable_by_key(|(old, _)| old.as_ptr());
        let mut text = String::new();
        let mut copied = 0;
        for (old, new) in changes {
            let start = position(whole, old);
            text.extend([&whole[copied..start], &new]);
            copied = start + old.len();
        }
        text.push_str(&whole[copied..]);
        self.spent.set((count + 1, bytes + text.len()));
        Ok((self.rewrite)(&unmarked(&text)))
    }
}
