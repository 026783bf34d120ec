//! Encodes a value that replaces a stored one, for `Map::update` and all other edits.
//!
//! The contract: the type reads the result as it would read the value after a `put`. Stored data
//! that the type cannot read stays with its owner, or the edit fails.
//!
//! ```text
//! reading   what has the type read from each stored part?     with `probes` and `pairing`
//! merge     the new value, with the unknown data put back     with `origins`
//! check     does the type read that as the new value?
//! ```
//!
//! A value that the type has read without a loss needs none of these steps.

use super::merge::Merge;
use super::outline::Outlined;
use super::parts::part_at;
use super::probes::{EditRefusal, Probes, Rewrite};
use super::reading::StoredReading;
use super::scan::Scan;
use super::tree::{JsonPart, TreeParser};
use super::two_names::unmarked;
use super::unknown::lost_fields;
use super::{Codec, READ_STACK_MAX, from_json_with_two_names, serialized};
use crate::error::{Error, Result};
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use std::cell::Cell;

const WAYS_ON: &str = "Let the type keep what it does not know, in a map with `#[serde(flatten)]`, or \
    drop that data with `Map::drop_unknown_fields` or `Config::replace`";
const CHANGED_MEANING: &str = "with the stored data that the type does not know, the new value would \
    be read as another one";
const UNREADABLE: &str = "the stored value cannot be read, and has a part that the new value lacks";

/// A stored value that is about to be edited.
pub(crate) struct Edit<'a> {
    codec: Codec,
    stored: &'a [u8],
    known: Known,
    keeps_unknown: bool,
}

/// What the type writes for the value that it has read.
enum Known {
    /// The stored bytes.
    Stored,
    Json(Outlined),
    Bincode(Vec<u8>),
    /// The stored bytes are not a value of the type.
    Nothing,
}

impl<'a> Edit<'a> {
    /// `read` was decoded from `stored`. Pass the very value that the program edits, because a second
    /// decoding can differ in its defaults and in the order of its hash maps.
    pub(crate) fn of_read<T: Serialize>(codec: Codec, stored: &'a [u8], read: &T) -> Self {
        let known = match serialized(codec, read) {
            Some(bytes) if bytes == stored => Known::Stored,
            Some(bytes) if codec == Codec::Bincode => Known::Bincode(bytes),
            Some(bytes) => outlined(read, bytes).map_or(Known::Nothing, Known::Json),
            None => Known::Nothing,
        };
        Self { codec, stored, known, keeps_unknown: true }
    }

    /// For bytes that need not be a `T`.
    pub(crate) fn of_stored<T: Serialize + DeserializeOwned>(
        codec: Codec,
        stored: &'a [u8],
    ) -> Self {
        match codec.read::<T>(stored, READ_STACK_MAX, None) {
            Ok(read) => Self::of_read(codec, stored, &read),
            Err(_) => Self { codec, stored, known: Known::Nothing, keeps_unknown: true },
        }
    }

    pub(crate) fn keep_unknown(self, keeps_unknown: bool) -> Self {
        Self { keeps_unknown, ..self }
    }

    /// Returns the bytes to store. They are the stored ones if `value` is unchanged, and these have
    /// all of its fields.
    ///
    /// # Errors
    ///
    /// As for [`Codec::encode_readable`], and if keeping the unknown data would take a guess.
    pub(crate) fn encode<T: Serialize + DeserializeOwned>(&self, value: &T) -> Result<Bytes> {
        let codec = self.codec;
        let new = codec.encode_readable(value)?;
        let rewritten;
        let known = match &self.known {
            Known::Json(known) => known,
            // The program may have rebuilt a hash map or set, and so changed only its order.
            Known::Stored if codec == Codec::Json && may_be_reordered(self.stored, &new, value) => {
                rewritten = codec.json_text(self.stored).and_then(|text| rewrite::<T>(&text).ok());
                let Some(known) = &rewritten else { return Ok(new) };
                known
            }
            Known::Bincode(known) if *known == new => {
                return Ok(Bytes::copy_from_slice(self.stored));
            }
            Known::Nothing if self.keeps_unknown => return self.over_unreadable::<T>(new),
            Known::Stored | Known::Bincode(_) | Known::Nothing => return Ok(new),
        };
        let (Some(mut stored), Some(outlined)) =
            (codec.json_text(self.stored), outlined(value, new.to_vec()))
        else {
            let why = "the stored value is not UTF-8";
            return if self.keeps_unknown { Err(refusal::<T>("", why)) } else { Ok(new) };
        };
        // Of a field with two names, only the one that counts is written back.
        if stored.contains('\t') {
            let (_, resolved) = from_json_with_two_names::<T>(stored.as_bytes(), None);
            stored = String::from_utf8_lossy(&resolved).into_owned();
        }
        match edited(&stored, known, &outlined, self.keeps_unknown, rewrite::<T>) {
            Ok(Some(text)) => Ok(text.into()),
            Ok(None) => Ok(Bytes::copy_from_slice(self.stored)),
            Err((path, why)) => Err(refusal::<T>(&path, why)),
        }
    }

    /// The program may overwrite what it has a value for. Any other field may be of a newer release.
    fn over_unreadable<T>(&self, new: Bytes) -> Result<Bytes> {
        let stored = self.codec.json_text(self.stored).unwrap_or_default();
        let lost = lost_fields(&stored, str::from_utf8(&new).unwrap_or_default(), "");
        match lost.iter().find(|field| field.value != "null") {
            Some(field) => Err(refusal::<T>(&field.path, UNREADABLE)),
            None => Ok(new),
        }
    }
}

fn refusal<T>(path: &str, why: &str) -> Error {
    Codec::Json.refuse::<T>(path, &format!("{why}. Nothing is written. {WAYS_ON}"))
}

/// A quick test that passes if `new`, the JSON of `value`, differs from `stored` only in the order of
/// its hash maps and sets.
fn may_be_reordered<T: Serialize>(stored: &[u8], new: &[u8], value: &T) -> bool {
    let sum = |text: &[u8]| text.iter().map(|byte| u64::from(*byte).pow(2)).sum::<u64>();
    if stored.len() != new.len() || stored == new || sum(stored) != sum(new) {
        return false;
    }
    let forms = Scan::forms_of(value, READ_STACK_MAX).unwrap_or_default();
    forms.iter().any(|form| form.kind.has_random_order())
}

fn outlined<T: Serialize>(value: &T, json: Vec<u8>) -> Option<Outlined> {
    let forms = Scan::forms_of(value, READ_STACK_MAX)?;
    Some(Outlined { json: String::from_utf8(json).ok()?, forms })
}

fn rewrite<T: Serialize + DeserializeOwned>(json: &str) -> Result<Outlined, String> {
    let read = Codec::Json.read::<T>(json.as_bytes(), READ_STACK_MAX, None)?;
    serialized(Codec::Json, &read).and_then(|json| outlined(&read, json)).ok_or_else(String::new)
}

/// Returns the text to store, or `None` if the stored one stays. An error has a path and a cause.
fn edited(
    stored: &str,
    known: &Outlined,
    new: &Outlined,
    keeps_unknown: bool,
    rewrite: Rewrite,
) -> Result<Option<String>, (String, &'static str)> {
    let parser = &TreeParser::default();
    let stored = &parser.parse(stored, &[]);
    let [known, new] = &[known, new].map(|value| parser.parse(&value.json, &value.forms));
    let is_unchanged = known.text == new.text || known.ordered == new.ordered;
    if stored.content == known.content {
        return Ok((!is_unchanged).then(|| new.text.to_owned()));
    }
    if !keeps_unknown {
        return Ok(Some(new.text.to_owned()));
    }
    let explain = |refusal: EditRefusal<'_>| {
        let (path, _) = part_at(stored.text, refusal.part).unwrap_or_default();
        (path.trim_suffix('.').to_owned(), refusal.why)
    };
    let stand_ins = &parser.stand_ins();
    let probes = Probes { parser, rewrite, stored, known, stand_ins, spent: Cell::default() };
    let reading = StoredReading::new(probes).map_err(explain)?;
    let mut merge = Merge::new(&reading);
    let merged = merge.run(new).map_err(explain)?;
    if is_unchanged && !merge.has_added_field {
        return Ok(None);
    }
    if reads_as(&merged, new, merge.has_stored_text_in_list, &reading.probes) {
        return Ok(Some(merged));
    }
    // Without unknown data, only a spelling is lost.
    match reading.has_unknown(stored, known).map_err(explain)? {
        true => Err((String::new(), CHANGED_MEANING)),
        false => Ok(Some(new.text.to_owned())),
    }
}

/// Whether the type reads `merged` as it reads `new`.
///
/// The order in lists comes from `new`, and is compared only if `checks_order`. So a collection with
/// a random order and an unfamiliar name does not fail each edit of its entry.
fn reads_as(merged: &str, new: &JsonPart<'_>, checks_order: bool, probes: &Probes<'_>) -> bool {
    let hash_of = |json: &str| {
        let read = (probes.rewrite)(json).ok()?;
        let read = probes.parser.parse(&read.json, &read.forms);
        Some(if checks_order { read.value } else { read.content })
    };
    if merged == new.text {
        return true;
    }
    // Without the marks, a field with two names is an error, which the merge must not produce.
    let Some(read) = hash_of(&unmarked(merged)) else { return false };
    read == if checks_order { new.value } else { new.content } || Some(read) == hash_of(new.text)
}

#[cfg(test)]
mod tests;
