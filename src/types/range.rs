//! Ranges of keys.
//!
//! Every request specifies its keys as a half-open interval. Keys are ordered byte by byte:
//!
//! ```text
//! key "a"       a ≤ … < a\0          prefix "a"      a ≤ … < b          all       "" ≤ …
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::ops::{Range, RangeFrom, RangeFull};

/// A half-open range of keys. Keys are ordered byte by byte.
///
/// A string or byte slice converts into the range of that one key. The Rust ranges `"a".."b"` and `"a"..` convert into
/// key ranges with those bounds.
///
/// ```
/// # use quorate::KeyRange;
/// let jobs = KeyRange::prefix("jobs/");
/// assert!(jobs.contains(b"jobs/7") && !jobs.contains(b"jobs"));
/// assert!(KeyRange::from("a".."c").contains(b"bzz"));
/// assert_eq!(KeyRange::from("a"), KeyRange::key("a"));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct KeyRange {
    pub(crate) start: Bytes,
    /// The exclusive upper bound; `None` if the range has no upper bound.
    pub(crate) end: Option<Bytes>,
}

impl KeyRange {
    /// All keys.
    #[must_use]
    pub fn all() -> Self {
        Self { start: Bytes::new(), end: None }
    }

    /// A single key.
    #[must_use]
    pub fn key(key: impl AsRef<[u8]>) -> Self {
        let key = key.as_ref();
        // The next possible key after k is k followed by a zero byte. Both bounds share one allocation.
        let mut both = Vec::with_capacity(key.len() * 2 + 1);
        both.extend_from_slice(key);
        both.extend_from_slice(key);
        both.push(0);
        let both = Bytes::from(both);
        Self { start: both.slice(..key.len()), end: Some(both.slice(key.len()..)) }
    }

    /// All keys that begin with `prefix`. The empty prefix matches all keys.
    #[must_use]
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Self {
        let prefix = prefix.as_ref();
        let last = prefix.iter().rposition(|byte| *byte != u8::MAX);
        let end = last.map(|last| {
            let mut end = prefix[..=last].to_vec();
            end[last] += 1;
            Bytes::from(end)
        });
        Self { start: Bytes::copy_from_slice(prefix), end }
    }

    /// Whether `key` lies in the range.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && self.end.as_ref().is_none_or(|end| key < end)
    }

    /// The lowest key of the range.
    #[must_use]
    pub fn start(&self) -> &[u8] {
        &self.start
    }

    /// The lowest key above the range. `None` if the range has no upper bound.
    #[must_use]
    pub fn end(&self) -> Option<&[u8]> {
        self.end.as_deref()
    }

    /// The total length in bytes of the start key and the end key.
    pub(crate) fn bytes(&self) -> usize {
        self.start.len() + self.end.as_ref().map_or(0, Bytes::len)
    }

    /// If this is the range of a single key, returns that key.
    pub(crate) fn as_key(&self) -> Option<&Bytes> {
        let end = self.end.as_ref()?;
        let (zero, stem) = end.split_last()?;
        (*zero == 0 && stem == self.start).then_some(&self.start)
    }

    /// Whether the range cannot hold any key.
    pub(crate) fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    /// Whether a key can lie in both ranges.
    #[cfg(test)]
    pub(crate) fn overlaps(&self, other: &Self) -> bool {
        self.end.as_ref().is_none_or(|end| other.start < end)
            && other.end.as_ref().is_none_or(|end| self.start < end)
    }
}

macro_rules! one_key {
    ($($type:ty),*) => {$(
        impl From<$type> for KeyRange {
            fn from(key: $type) -> Self {
                Self::key(key)
            }
        }
    )*};
}
one_key!(&str, String, &String, &[u8], Vec<u8>, Bytes, &Bytes);

impl<const N: usize> From<&[u8; N]> for KeyRange {
    fn from(key: &[u8; N]) -> Self {
        Self::key(key)
    }
}

impl<K: AsRef<[u8]>> From<Range<K>> for KeyRange {
    fn from(range: Range<K>) -> Self {
        let end = Some(Bytes::copy_from_slice(range.end.as_ref()));
        Self { start: Bytes::copy_from_slice(range.start.as_ref()), end }
    }
}

impl<K: AsRef<[u8]>> From<RangeFrom<K>> for KeyRange {
    fn from(range: RangeFrom<K>) -> Self {
        Self { start: Bytes::copy_from_slice(range.start.as_ref()), end: None }
    }
}

impl From<RangeFull> for KeyRange {
    fn from(_: RangeFull) -> Self {
        Self::all()
    }
}
