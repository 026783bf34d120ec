//! A JSON text as a tree of slices, with hashes that compare two parts in constant time.

use super::outline::{Form, PartKind};
use super::parts::{items, parts};
use super::scan::JSON_DEPTH_MAX;
use super::two_names::mark_before;
use std::collections::HashMap;
use std::hash::{BuildHasher, Hash, RandomState};

static STORED_OBJECT: Form = Form::plain(PartKind::Map);
static STORED_LIST: Form = Form::plain(PartKind::List);

/// A value, or a field or an item in it.
pub(super) struct JsonPart<'a> {
    pub(super) text: &'a str,
    /// The name of a field. Items have none.
    pub(super) name: Box<str>,
    /// The place among the children of the parent.
    pub(super) index: usize,
    pub(super) children: Box<[JsonPart<'a>]>,
    /// Stored text has no forms, so each of its lists is a `List`, and each object a `Map`.
    pub(super) kind: PartKind,
    pub(super) may_be_tag: bool,
    /// As in [`Form`].
    skipped: &'a [&'static str],
    pub(super) is_optional: bool,
    /// Whether it stands for a field that the type has not written.
    pub(super) is_stand_in: bool,
    /// The hash of [`Form::type_name`].
    pub(super) type_id: u64,
    /// Equal for the same data in any order and spelling. It tells whether a read has lost data,
    /// and never whether two values are equal: `[1,2]` and `[2,1]` have the same content.
    /// The [mark](super::two_names) of a field counts as data, so that an edit does not drop it.
    pub(super) content: u64,
    /// Equal for equal values. Only the order of sets and of objects does not count.
    pub(super) value: u64,
    /// Like `value`, but each order counts that is not the random one of a hash map or set.
    pub(super) ordered: u64,
}

/// Parses the texts of one edit. Its key is random, so no stored value can aim at a collision.
#[derive(Default)]
pub(super) struct TreeParser(RandomState);

impl TreeParser {
    /// `json` is valid, and has no white space around it.
    pub(super) fn parse<'a>(&self, json: &'a str, forms: &'a [Form]) -> JsonPart<'a> {
        self.part(json, &mut forms.iter(), 0)
    }

    /// An empty object, an empty list and a null, each of which can stand for a skipped field.
    pub(super) fn stand_ins(&self) -> [JsonPart<'static>; 3] {
        [("{}", PartKind::Struct), ("[]", PartKind::List), ("null", PartKind::Scalar)]
            .map(|(text, kind)| JsonPart { kind, is_stand_in: true, ..self.parse(text, &[]) })
    }

    pub(super) fn hash(&self, value: impl Hash) -> u64 {
        self.0.hash_one(value)
    }

    fn part<'a>(
        &self,
        text: &'a str,
        forms: &mut std::slice::Iter<'a, Form>,
        depth: usize,
    ) -> JsonPart<'a> {
        let is_object = text.starts_with('{');
        // serde_json does not limit the depth of a field that the type ignores.
        if !(is_object || text.starts_with('[')) || depth > JSON_DEPTH_MAX {
            return self.scalar(text);
        }
        let (form, forms) = match forms.next() {
            Some(form) if form.kind != PartKind::Raw => (form, forms),
            _ => (if is_object { &STORED_OBJECT } else { &STORED_LIST }, &mut [].iter()),
        };
        let texts = match is_object {
            true => parts(text),
            false => Vec::from_iter(items(text).into_iter().map(|item| (String::new(), item))),
        };
        let mut children = Vec::with_capacity(texts.len());
        for (index, (name, text)) in texts.into_iter().enumerate() {
            let (name, may_be_tag) = (name.into(), form.tags.binary_search(&index).is_ok());
            let is_optional = form.optional.binary_search(&index).is_ok();
            let child = self.part(text, forms, depth + 1);
            children.push(JsonPart { name, index, may_be_tag, is_optional, ..child });
        }
        self.container(text, form, children.into())
    }

    fn container<'a>(
        &self,
        text: &'a str,
        form: &'a Form,
        children: Box<[JsonPart<'a>]>,
    ) -> JsonPart<'a> {
        let is_object = text.starts_with('{');
        // A sum does not depend on the order, unless each term includes its index.
        let sum = |start: u64, has_order: bool, hash_of: fn(&JsonPart<'_>) -> u64| {
            let term = |child: &JsonPart<'_>| {
                self.hash((has_order.then_some(child.index), &child.name, hash_of(child)))
            };
            children.iter().map(term).fold(start, u64::wrapping_add)
        };
        let Form { kind, type_name, .. } = *form;
        let has_marks =
            is_object && children.iter().any(|field| !mark_before(text, field.text).is_empty());
        let type_id = self.hash((is_object, type_name.trim_start_matches('&')));
        JsonPart {
            text,
            name: Box::default(),
            index: 0,
            kind,
            may_be_tag: false,
            skipped: &form.skipped,
            is_optional: false,
            is_stand_in: false,
            type_id,
            content: sum(self.hash((is_object, has_marks)), false, |child| child.content),
            value: sum(type_id, !is_object && !kind.is_set(), |child| child.value),
            ordered: sum(type_id, !kind.has_random_order(), |child| child.ordered),
            children,
        }
    }

    fn scalar<'a>(&self, text: &'a str) -> JsonPart<'a> {
        let value = self.hash(text);
        let content = match text.as_bytes() {
            [b'-' | b'0'..=b'9', ..] => self.hash(decimal(text)),
            // Other languages write `é` as an escape.
            [b'"', rest @ ..] if rest.contains(&b'\\') => serde_json::from_str::<String>(text)
                .map_or(value, |plain| self.hash(serde_json::Value::from(plain).to_string())),
            _ => value,
        };
        JsonPart {
            text,
            name: Box::default(),
            index: 0,
            children: Box::default(),
            kind: PartKind::Scalar,
            may_be_tag: false,
            skipped: &[],
            is_optional: false,
            is_stand_in: false,
            type_id: 0,
            content,
            value,
            ordered: value,
        }
    }
}

/// The sign, the significant digits and the exponent of a number. `1500`, `1500.0` and `1.5e3` have
/// the same. No float is involved, because it would hide the digits that a type loses.
fn decimal(number: &str) -> (bool, String, i64) {
    let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [whole.trim_start_matches('-'), fraction].concat();
    let digits = all.trim_matches('0');
    if digits.is_empty() {
        return (false, String::new(), 0);
    }
    let zeros = all.len() - all.trim_end_matches('0').len();
    let shift = zeros as i64 - fraction.len() as i64;
    let exponent = exponent.parse().unwrap_or(i64::MAX).saturating_add(shift);
    (whole.starts_with('-'), digits.to_owned(), exponent)
}

impl<'a> JsonPart<'a> {
    /// Identifies a part among those of its text.
    pub(super) fn address(&self) -> usize {
        self.text.as_ptr().addr()
    }

    pub(super) fn is_object(&self) -> bool {
        self.kind != PartKind::Scalar && self.text.starts_with('{')
    }

    /// Whether both parts are objects, or both are lists.
    pub(super) fn is_like(&self, other: &JsonPart<'_>) -> bool {
        ![self.kind, other.kind].contains(&PartKind::Scalar)
            && self.is_object() == other.is_object()
    }

    pub(super) fn fields(&self) -> HashMap<&str, &JsonPart<'a>> {
        HashMap::from_iter(self.children.iter().map(|field| (&*field.name, field)))
    }

    /// Whether this object is known to have a field of this name that it has not written.
    pub(super) fn skips(&self, name: &str) -> bool {
        self.is_stand_in || self.skipped.contains(&name)
    }

    /// The fields that may say which variant of an enum this object is.
    pub(super) fn tags(&self) -> impl Iterator<Item = &JsonPart<'a>> {
        self.children.iter().filter(|field| field.may_be_tag)
    }

    /// Adds `step` to the count of this part's `value`, and to those of all parts in it.
    pub(super) fn count_values(&self, step: isize, counts: &mut HashMap<u64, isize>) {
        *counts.entry(self.value).or_default() += step;
        self.children.iter().for_each(|child| child.count_values(step, counts));
    }
}
