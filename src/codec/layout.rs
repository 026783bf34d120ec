//! The binary format of log entries, table rows and requests.
//!
//! ```text
//! u8 u16 u32 u64 u128   big-endian                 Bytes, String   u32 length ++ bytes
//! bool                  one byte, 0 or 1           Vec<T>          u32 count ++ items
//! Option<T>             one byte, 0 or 1 ++ T      Duration        u64 milliseconds
//! struct                fields in order            enum            u8 number ++ fields
//! ```
//!
//! The macro [`layout!`](crate::codec::layout::layout) implements encoding and decoding from one list of fields or
//! variants. The numbers of variants are part of the formats on disk and on the wire, so never change or reuse one.
//!
//! Invariants
//! - Decoding never panics, and allocates memory only in proportion to the input, whatever lengths the input claims.
//! - The depth of nested values is limited ([`DEPTH_MAX`]), so that invalid bytes cannot overflow the stack.
//! - Byte strings are decoded as slices of the input, without a copy.

use bytes::{Buf, Bytes};
use std::sync::Arc;
use std::time::Duration;

/// The maximum nesting depth of lists and enums. It must suffice for transactions, which are the deepest values: they
/// nest up to `limits::TXN_DEPTH_MAX` times, and each nested transaction adds one list and one enum.
const DEPTH_MAX: u32 = 64;

/// The error for bytes that cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

impl std::fmt::Display for Malformed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("malformed bytes")
    }
}

impl std::error::Error for Malformed {}

/// The bytes that remain to be decoded.
#[derive(Clone, Debug)]
pub(crate) struct Input {
    bytes: Bytes,
    depth: u32,
}

impl Input {
    pub(crate) fn new(bytes: Bytes) -> Self {
        Self { bytes, depth: 0 }
    }

    /// The number of remaining bytes.
    pub(crate) fn remaining(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the remaining bytes without consuming them.
    pub(crate) fn peek(&self) -> &[u8] {
        &self.bytes
    }

    /// Takes the next `length` bytes. They share memory with the input.
    pub(crate) fn take(&mut self, length: usize) -> Result<Bytes, Malformed> {
        if length > self.bytes.len() {
            return Err(Malformed);
        }
        Ok(self.bytes.split_to(length))
    }

    /// Takes all remaining bytes.
    pub(crate) fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.bytes)
    }

    /// Runs `read` one nesting level deeper. Fails if the depth would exceed `DEPTH_MAX`.
    pub(crate) fn nested<T>(
        &mut self,
        read: impl FnOnce(&mut Self) -> Result<T, Malformed>,
    ) -> Result<T, Malformed> {
        if self.depth == DEPTH_MAX {
            return Err(Malformed);
        }
        self.depth += 1;
        let read = read(self);
        self.depth -= 1;
        read
    }
}

/// A type that can be encoded in the binary format of log entries, table rows and requests.
pub(crate) trait Layout: Sized {
    /// Appends the encoded value to `out`.
    fn write(&self, out: &mut Vec<u8>);

    /// Decodes a value from the beginning of `input`.
    fn read(input: &mut Input) -> Result<Self, Malformed>;

    /// The size of the encoded value, for allocating a buffer. Types that are rarely encoded only estimate it.
    fn size_hint(&self) -> usize {
        32
    }

    /// Encodes the value into a new buffer.
    fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.size_hint());
        self.write(&mut out);
        out.into()
    }

    /// Decodes a value from all of `bytes`.
    fn from_bytes(bytes: Bytes) -> Result<Self, Malformed> {
        let mut input = Input::new(bytes);
        let record = Self::read(&mut input)?;
        if input.remaining() == 0 { Ok(record) } else { Err(Malformed) }
    }
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl Layout for $type {
            #[inline]
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.to_be_bytes());
            }
            fn size_hint(&self) -> usize {
                size_of::<$type>()
            }
            #[inline]
            fn read(input: &mut Input) -> Result<Self, Malformed> {
                // Read directly from the buffer. `Input::take` would be slower, because it creates a reference-counted
                // slice.
                let number = Self::from_be_bytes(*input.peek().first_chunk().ok_or(Malformed)?);
                input.bytes.advance(size_of::<$type>());
                Ok(number)
            }
        }
    )*};
}
numbers!(u8, u16, u32, u64, u128);

/// Appends a length or a count to `out`, as a `u32`.
pub(crate) fn write_length(length: usize, out: &mut Vec<u8>) {
    u32::try_from(length).expect("limits keep every length below 4 GiB").write(out);
}

impl Layout for bool {
    fn size_hint(&self) -> usize {
        1
    }
    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(*self));
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        match u8::read(input)? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(Malformed),
        }
    }
}

impl Layout for Bytes {
    fn size_hint(&self) -> usize {
        4 + self.len()
    }
    fn write(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        out.extend_from_slice(self);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let length = u32::read(input)?;
        input.take(length as usize)
    }
}

// Strings are in hundreds of rare messages, and in no frequent one.
impl Layout for String {
    #[inline(never)]
    fn write(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        out.extend_from_slice(self.as_bytes());
    }
    #[inline(never)]
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let bytes = Bytes::read(input)?;
        Self::from_utf8(bytes.into()).map_err(|_| Malformed)
    }
}

impl Layout for Duration {
    fn write(&self, out: &mut Vec<u8>) {
        u64::try_from(self.as_millis()).unwrap_or(u64::MAX).write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        u64::read(input).map(Self::from_millis)
    }
}

impl<T: Layout> Layout for Option<T> {
    fn size_hint(&self) -> usize {
        1 + self.as_ref().map_or(0, T::size_hint)
    }
    fn write(&self, out: &mut Vec<u8>) {
        self.is_some().write(out);
        if let Some(value) = self {
            value.write(out);
        }
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        bool::read(input)?.then(|| T::read(input)).transpose()
    }
}

impl<T: Layout> Layout for Arc<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.as_ref().write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        T::read(input).map(Self::new)
    }
}

impl<T: Layout> Layout for Box<T> {
    fn write(&self, out: &mut Vec<u8>) {
        self.as_ref().write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        T::read(input).map(Self::new)
    }
}

impl<T: Layout, E: Layout> Layout for Result<T, E> {
    fn size_hint(&self) -> usize {
        1 + self.as_ref().map_or_else(E::size_hint, T::size_hint)
    }
    fn write(&self, out: &mut Vec<u8>) {
        self.is_ok().write(out);
        match self {
            Ok(value) => value.write(out),
            Err(error) => error.write(out),
        }
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Ok(if bool::read(input)? { Ok(T::read(input)?) } else { Err(E::read(input)?) })
    }
}

/// Decodes a list of at most `count_max` items. A decoded item can take far more memory than its encoding, so use this
/// function for lists from untrusted sources.
pub(crate) fn read_list<T: Layout>(
    input: &mut Input,
    count_max: usize,
) -> Result<Vec<T>, Malformed> {
    let count = u32::from_be_bytes(*input.peek().first_chunk().ok_or(Malformed)?) as usize;
    if count <= count_max { Vec::read(input) } else { Err(Malformed) }
}

impl<T: Layout> Layout for Vec<T> {
    fn size_hint(&self) -> usize {
        4 + self.iter().map(T::size_hint).sum::<usize>()
    }
    fn write(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        for item in self {
            item.write(out);
        }
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        let count = u32::read(input)? as usize;
        // Do not trust the count. Each item has at least one byte, so refuse a count above the number of remaining
        // bytes. Do not preallocate even for a lower count, for two reasons: a decoded item can be larger than its
        // encoding, and in nested lists every level could claim that count. So grow the vector as items are decoded.
        if count > input.remaining() {
            return Err(Malformed);
        }
        input.nested(|input| {
            let mut items = Self::new();
            for left in (1..=count).rev() {
                if items.len() == items.capacity() {
                    items.reserve_exact(left.min(items.len().max(4)));
                }
                items.push(T::read(input)?);
            }
            Ok(items)
        })
    }
}

impl<A: Layout, B: Layout> Layout for (A, B) {
    fn size_hint(&self) -> usize {
        self.0.size_hint() + self.1.size_hint()
    }
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write(out);
        self.1.write(out);
    }
    fn read(input: &mut Input) -> Result<Self, Malformed> {
        Ok((A::read(input)?, B::read(input)?))
    }
}

/// Implements [`Layout`] for a struct from its fields, or for an enum from its variants and their numbers.
macro_rules! layout {
    // The field after `without` is not encoded, and is decoded as its default value.
    (struct $type:ident { $($field:ident),* $(,)? } $(without $skipped:ident)?) => {
        impl $crate::codec::layout::Layout for $type {
            fn write(&self, out: &mut Vec<u8>) {
                let Self { $($field,)* $($skipped: _)? } = self;
                $($crate::codec::layout::Layout::write($field, out);)*
            }
            fn size_hint(&self) -> usize {
                0 $(+ $crate::codec::layout::Layout::size_hint(&self.$field))*
            }
            fn read(
                input: &mut $crate::codec::layout::Input,
            ) -> Result<Self, $crate::codec::layout::Malformed> {
                Ok(Self {
                    $($field: $crate::codec::layout::Layout::read(input)?,)*
                    $($skipped: Default::default())?
                })
            }
        }
    };
    (struct $type:ident ($item:ident)) => {
        impl $crate::codec::layout::Layout for $type {
            fn write(&self, out: &mut Vec<u8>) {
                let Self($item) = self;
                $crate::codec::layout::Layout::write($item, out);
            }
            fn size_hint(&self) -> usize {
                $crate::codec::layout::Layout::size_hint(&self.0)
            }
            fn read(
                input: &mut $crate::codec::layout::Input,
            ) -> Result<Self, $crate::codec::layout::Malformed> {
                Ok(Self($crate::codec::layout::Layout::read(input)?))
            }
        }
    };
    (enum $type:ident {
        $($(#[$only:meta])? $number:literal => $variant:ident $(($($item:ident),*))? $({$($field:ident),*})?),* $(,)?
    }) => {
        impl $crate::codec::layout::Layout for $type {
            fn write(&self, out: &mut Vec<u8>) {
                match self {
                    $($(#[$only])? Self::$variant $(($($item),*))? $({$($field),*})? => {
                        out.push($number);
                        $($($crate::codec::layout::Layout::write($item, out);)*)?
                        $($($crate::codec::layout::Layout::write($field, out);)*)?
                    })*
                }
            }
            fn size_hint(&self) -> usize {
                match self {
                    $($(#[$only])? Self::$variant $(($($item),*))? $({$($field),*})? => {
                        1 $($(+ $crate::codec::layout::Layout::size_hint($item))*)?
                        $($(+ $crate::codec::layout::Layout::size_hint($field))*)?
                    })*
                }
            }
            fn read(
                input: &mut $crate::codec::layout::Input,
            ) -> Result<Self, $crate::codec::layout::Malformed> {
                let number = <u8 as $crate::codec::layout::Layout>::read(input)?;
                input.nested(|input| match number {
                    $($(#[$only])? $number => {
                        $($(let $item = $crate::codec::layout::Layout::read(input)?;)*)?
                        $($(let $field = $crate::codec::layout::Layout::read(input)?;)*)?
                        Ok(Self::$variant $(($($item),*))? $({$($field),*})?)
                    })*
                    _ => {
                        let _ = input;
                        Err($crate::codec::layout::Malformed)
                    }
                })
            }
        }
    };
}
pub(crate) use layout;

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq)]
    enum Shape {
        Point,
        Circle { radius: u32, name: String },
        Group(Vec<Shape>),
    }
    layout!(enum Shape { 1 => Point, 2 => Circle { radius, name }, 7 => Group(shapes) });

    #[test]
    fn a_value_is_encoded_to_the_expected_bytes_and_decoded_unchanged() {
        let shape =
            Shape::Group(vec![Shape::Point, Shape::Circle { radius: 258, name: "c".into() }]);
        let bytes = shape.to_bytes();
        assert_eq!(bytes[..], [7, 0, 0, 0, 2, 1, 2, 0, 0, 1, 2, 0, 0, 0, 1, b'c']);
        assert_eq!(Shape::from_bytes(bytes).unwrap(), shape);
        let nested = vec![(Shape::Point, Some(Bytes::from("key"))), (Shape::Group(vec![]), None)];
        assert_eq!(nested.size_hint(), nested.to_bytes().len());
    }

    #[test]
    fn decoding_fails_for_a_bad_count_an_unknown_variant_trailing_bytes_or_deep_nesting() {
        let huge_count = Bytes::from_static(&[7, 255, 255, 255, 255, 1]);
        assert_eq!(Shape::from_bytes(huge_count), Err(Malformed));
        let unknown_number = Bytes::from_static(&[9]);
        assert_eq!(Shape::from_bytes(unknown_number), Err(Malformed));
        let trailing = Bytes::from_static(&[1, 0]);
        assert_eq!(Shape::from_bytes(trailing), Err(Malformed));
        let very_deep = Bytes::from([7, 0, 0, 0, 1].repeat(100_000));
        assert_eq!(Shape::from_bytes(very_deep), Err(Malformed));
    }
}
