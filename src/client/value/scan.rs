//! Checks a value before it is stored, to find data that would not survive encoding and decoding.
//!
//! The *format* is JSON or bincode. A *part* is the value itself or anything nested in it, such as a field or an item.
//! A *finding* is a part that the format may lose. The *shape* of a part is a hash of its structure: of the types and
//! lengths of everything in it, and of its field names and map keys.
//!
//! ```text
//! Limits { rate: f64::NAN }  ─ scan ─▶ LossyPart { path: "rate", loss: NotANumber }     JSON writes `null`
//! ```
//!
//! The scan is a serde serializer, so it sees the same parts as the format does. Whether a finding is really lost
//! depends on how the type deserializes it: some types read `null` as NaN. So the caller decodes the encoded value and
//! scans the result too. A finding that is missing from this second scan was lost.
//!
//! Invariants
//! - Paths consist of field names and indexes. They never contain a key or other data of the value, which may be
//!   secret.
//! - Two values that differ only in the order of a set or map have the same shape and the same findings.

use super::loss::Loss;
use super::outline::{Form, PartKind, kind_of_collection, kind_of_tuple};
use crate::codec::{Stack, TOO_DEEP};
use serde::Serialize;
use serde::ser;
use std::any::type_name;
use std::fmt::{self, Write};

/// The maximum nesting depth of lists and objects that `serde_json` can read.
pub(super) const JSON_DEPTH_MAX: usize = 127;
/// The scan records the path for only this many findings, because an error message names only one finding.
const PATHS_MAX: usize = 8;
/// The struct and the field as which serde_json passes the text of a `RawValue`.
const RAW_VALUE: &str = "$serde_json::private::RawValue";

/// Whether the program has enabled the feature `arbitrary_precision` of serde_json. With that feature a `Number` holds
/// a `String`, so `needs_drop` is true for it.
///
/// The feature matters because a type that inspects the data, such as an untagged enum, then sees a map instead of a
/// float.
pub(super) const NUMBERS_ARE_TEXT: bool = std::mem::needs_drop::<serde_json::Number>();

/// The result of a scan.
#[derive(Debug)]
pub(super) struct Scan {
    is_json: bool,
    /// A hash of the structure of the whole value. If the hash differs after a round trip, bincode may have read a
    /// field from the wrong position.
    pub(super) shape: u64,
    pub(super) findings: Vec<LossyPart>,
    path: Vec<PathSegment>,
    /// The number of lists and objects that contain the current part.
    depth: usize,
    stack: Stack,
    /// The [outline](super::outline), which only an edit asks for.
    forms: Option<Vec<Form>>,
}

/// A *finding*: a field or item of a value that may be changed or lost when the value is encoded and decoded.
#[derive(Clone, Debug)]
pub(super) struct LossyPart {
    /// A hash of the field names and map keys that lead to the part. It is used to find the same part in the scan of
    /// the value that was read back.
    part_id: u64,
    pub(super) loss: Loss,
    pub(super) path: String,
}

#[derive(Clone, Copy, Debug)]
enum PathSegment {
    Field(&'static str),
    Item(usize),
}

/// Why the scan of a value failed. Such a value cannot be stored.
#[derive(Debug)]
pub(super) enum ScanError {
    Cause(&'static str),
    /// An error message from serde or from the `Serialize` implementation of the application's type.
    Custom(String),
}

impl Scan {
    fn new(is_json: bool, stack: usize, forms: Option<Vec<Form>>) -> Self {
        let stack = Stack::up_to(stack);
        Self { is_json, shape: 0, findings: Vec::new(), path: Vec::new(), depth: 0, stack, forms }
    }

    /// The forms of the lists and objects in the JSON of a value.
    pub(super) fn forms_of<T: Serialize>(value: &T, stack: usize) -> Option<Vec<Form>> {
        let mut scan = Self::new(true, stack, Some(Vec::new()));
        scan.part(0, Role::Value, value).ok()?;
        scan.forms
    }

    /// Scans a value, using at most `stack` bytes of the stack. An error comes with the path of the part that failed.
    pub(super) fn of<T: Serialize + ?Sized>(
        is_json: bool,
        value: &T,
        stack: usize,
    ) -> Result<Self, (ScanError, String)> {
        let mut scan = Self::new(is_json, stack, None);
        match scan.part(0, Role::Value, value) {
            Ok(shape) => {
                scan.shape = shape;
                Ok(scan)
            }
            Err(error) => Err((error, scan.path())),
        }
    }

    /// Returns the first finding that is not in `again`, the scan of the value that was read back.
    pub(super) fn first_lost_in(&self, again: &Self) -> Option<&LossyPart> {
        let of = |finding: &LossyPart| (finding.part_id, finding.loss);
        let mut kept: Vec<_> = again.findings.iter().map(of).collect();
        kept.sort_unstable();
        self.findings.iter().find(|finding| kept.binary_search(&of(finding)).is_err())
    }

    fn part<T: Serialize + ?Sized>(
        &mut self,
        part_id: u64,
        role: Role,
        value: &T,
    ) -> Result<u64, ScanError> {
        if self.stack.is_used_up() {
            return Err(ScanError::Cause(TOO_DEEP));
        }
        value.serialize(Scanner { scan: self, part_id, role, type_name: type_name::<T>() })
    }

    #[inline]
    fn kind_of(&self, collection: &str, other: PartKind) -> PartKind {
        if self.forms.is_some() { kind_of_collection(collection, other) } else { other }
    }

    fn report(&mut self, part_id: u64, loss: Loss) {
        let path = if self.findings.len() < PATHS_MAX { self.path() } else { String::new() };
        self.findings.push(LossyPart { part_id, loss, path });
    }

    fn path(&self) -> String {
        let mut path = String::new();
        for segment in &self.path {
            let written = match segment {
                PathSegment::Field(name) if path.is_empty() => write!(path, "{name}"),
                PathSegment::Field(name) => write!(path, ".{name}"),
                PathSegment::Item(index) => write!(path, "[{index}]"),
            };
            written.expect("a string takes all text");
        }
        path
    }
}

/// The role of a part within its parent: a map key, the content of a `Some`, or any other value.
#[derive(Clone, Copy, PartialEq)]
enum Role {
    Value,
    /// The content of a `Some`. `is_unit` is true if the content has a zero-sized type, such as `()`.
    InSome {
        is_unit: bool,
    },
    Key,
}

/// The serde serializer that scans one part. Its output is the shape of the part (the hash of its structure). For a map
/// key the output is the hash of the key's text.
struct Scanner<'a> {
    scan: &'a mut Scan,
    part_id: u64,
    role: Role,
    type_name: &'static str,
}

/// Scans the children of a list, map or struct, and combines their shapes.
struct Parts<'a> {
    scan: &'a mut Scan,
    part_id: u64,
    shape: u64,
    count: usize,
    depth: usize,
    key: u64,
    /// Hashes of the keys of a JSON map. If two are equal, JSON would lose an entry.
    keys: Vec<u64>,
    /// The index in [`Scan::forms`].
    form: usize,
}

#[inline]
fn mix(one: u64, other: u64) -> u64 {
    let mixed = (one.rotate_left(5) ^ other).wrapping_mul(0x517c_c1b7_2722_0a95);
    mixed ^ (mixed >> 32)
}

#[inline]
fn mix_text(one: u64, text: &str) -> u64 {
    text.bytes().fold(mix(one, text.len() as u64), |sum, byte| mix(sum, byte.into()))
}

impl<'a> Scanner<'a> {
    fn is_json(&self) -> bool {
        self.scan.is_json
    }

    /// Scans a part that has no children. `bytes` is its size in bincode.
    fn scalar(self, bytes: usize, value: impl fmt::Display) -> Result<u64, ScanError> {
        match self.role {
            Role::Key => Ok(mix_text(0, &value.to_string())),
            Role::Value | Role::InSome { .. } => Ok(mix(1, bytes as u64)),
        }
    }

    /// Scans an integer whose type has at least 16 bits. Its size in bincode depends on its value (varint encoding).
    fn integer(self, value: impl fmt::Display, unsigned: u128) -> Result<u64, ScanError> {
        let bytes = match unsigned {
            0..=250 => 1,
            251..=0xffff => 3,
            0x1_0000..=0xffff_ffff => 5,
            0x1_0000_0000..=0xffff_ffff_ffff_ffff => 9,
            _ => 17,
        };
        self.scalar(bytes, value)
    }

    fn signed(self, value: i128) -> Result<u64, ScanError> {
        // Compute the unsigned number that bincode writes. Its zigzag encoding maps 0, -1, 1, -2 to 0, 1, 2, 3.
        let unsigned = value.unsigned_abs().saturating_mul(2) - u128::from(value < 0);
        self.integer(value, unsigned)
    }

    fn report_long_integer(&mut self) {
        if self.is_json() && self.role != Role::Key {
            self.scan.report(self.part_id, Loss::LongInteger);
        }
    }

    fn float(self, value: f64, bytes: usize) -> Result<u64, ScanError> {
        // Do not report map keys: serde_json itself refuses a key that is NaN or infinite.
        if self.is_json() && self.role != Role::Key && (NUMBERS_ARE_TEXT || !value.is_finite()) {
            let loss = match value {
                _ if value.is_finite() => Loss::Float,
                _ if value.is_nan() => Loss::NotANumber,
                _ if value > 0.0 => Loss::Infinite,
                _ => Loss::NegativeInfinite,
            };
            self.scan.report(self.part_id, loss);
        }
        self.scalar(bytes, value)
    }

    /// Scans a part that JSON writes as `null`. Reports it if it is inside a `Some`, which may decode as `None`.
    fn null(self, is_in_some: bool) -> Result<u64, ScanError> {
        if self.is_json() && is_in_some {
            self.scan.report(self.part_id, Loss::SomeNull);
        }
        Ok(2)
    }

    /// Records that a list or an object begins.
    #[inline]
    fn open(&mut self, kind: PartKind, type_name: &'static str) {
        if let Some(forms) = &mut self.scan.forms {
            forms.push(Form { type_name, ..Form::plain(kind) });
        }
    }

    fn list(mut self, shape: u64, kind: PartKind) -> Result<Parts<'a>, ScanError> {
        self.open(kind, "");
        self.parts(shape, 1)
    }

    fn map(mut self, kind: PartKind) -> Result<Parts<'a>, ScanError> {
        self.open(kind, self.type_name);
        self.parts(8, 1)
    }

    /// The children belong to the form that was opened last.
    #[inline]
    fn parts(self, shape: u64, depth: usize) -> Result<Parts<'a>, ScanError> {
        let form = self.scan.forms.as_ref().map_or(0, |forms| forms.len().saturating_sub(1));
        self.scan.depth += depth;
        if self.is_json() && self.scan.depth > JSON_DEPTH_MAX {
            return Err(ScanError::Cause(TOO_DEEP));
        }
        let Self { scan, part_id, .. } = self;
        Ok(Parts { scan, part_id, shape, count: 0, depth, key: 0, keys: Vec::new(), form })
    }
}

impl Parts<'_> {
    fn part<T: Serialize + ?Sized>(
        &mut self,
        segment: PathSegment,
        part_id: u64,
        value: &T,
    ) -> Result<u64, ScanError> {
        self.scan.path.push(segment);
        let shape = self.scan.part(part_id, Role::Value, value)?;
        self.scan.path.pop();
        self.count += 1;
        Ok(shape)
    }

    /// Scans one item of a list, set or tuple. The shapes of the items are added up, so that their order does not
    /// matter: a set can be read back in another order.
    fn item<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), ScanError> {
        let shape = self.part(PathSegment::Item(self.count), mix(self.part_id, 3), value)?;
        self.shape = self.shape.wrapping_add(mix(shape, 3));
        Ok(())
    }

    fn field<T: Serialize + ?Sized>(
        &mut self,
        name: &'static str,
        value: &T,
    ) -> Result<(), ScanError> {
        self.note_field(type_name::<T>());
        let name_hash = mix_text(0, name);
        let shape = self.part(PathSegment::Field(name), mix(self.part_id, name_hash), value)?;
        self.shape = mix(mix(self.shape, name_hash), shape);
        Ok(())
    }

    /// Records whether the next field, which has this Rust type, is an `Option` or may be a tag.
    #[inline]
    fn note_field(&mut self, type_name: &str) {
        let form = self.scan.forms.as_mut().and_then(|forms| forms.get_mut(self.form));
        // serde_json's private structs have no form of their own.
        if let Some(form) = form
            && self.depth > 0
        {
            form.note_field(self.count, type_name);
        }
    }

    fn skip(&mut self, name: &'static str) {
        if let Some(form) = self.scan.forms.as_mut().and_then(|forms| forms.get_mut(self.form)) {
            form.skipped.push(name);
        }
        if !self.scan.is_json {
            self.scan.path.push(PathSegment::Field(name));
            self.scan.report(mix(self.part_id, mix_text(0, name)), Loss::LeftOut);
            self.scan.path.pop();
        }
    }

    #[inline]
    fn close(mut self) -> Result<u64, ScanError> {
        self.scan.depth -= self.depth;
        self.keys.sort_unstable();
        if self.keys.windows(2).any(|two| two[0] == two[1]) {
            self.scan.report(self.part_id, Loss::SameKey);
        }
        Ok(mix(self.shape, self.count as u64))
    }
}

impl fmt::Display for ScanError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cause(text) => f.write_str(text),
            Self::Custom(text) => f.write_str(text),
        }
    }
}

impl std::error::Error for ScanError {}

impl ser::Error for ScanError {
    fn custom<T: fmt::Display>(text: T) -> Self {
        Self::Custom(text.to_string())
    }
}

impl<'a> ser::Serializer for Scanner<'a> {
    type Ok = u64;
    type Error = ScanError;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    fn serialize_bool(self, value: bool) -> Result<u64, ScanError> {
        self.scalar(1, value)
    }

    fn serialize_i8(self, value: i8) -> Result<u64, ScanError> {
        self.scalar(1, value)
    }

    fn serialize_i16(self, value: i16) -> Result<u64, ScanError> {
        self.signed(value.into())
    }

    fn serialize_i32(self, value: i32) -> Result<u64, ScanError> {
        self.signed(value.into())
    }

    fn serialize_i64(self, value: i64) -> Result<u64, ScanError> {
        self.signed(value.into())
    }

    fn serialize_i128(mut self, value: i128) -> Result<u64, ScanError> {
        if i64::try_from(value).is_err() && u64::try_from(value).is_err() {
            self.report_long_integer();
        }
        self.signed(value)
    }

    fn serialize_u8(self, value: u8) -> Result<u64, ScanError> {
        self.scalar(1, value)
    }

    fn serialize_u16(self, value: u16) -> Result<u64, ScanError> {
        self.integer(value, value.into())
    }

    fn serialize_u32(self, value: u32) -> Result<u64, ScanError> {
        self.integer(value, value.into())
    }

    fn serialize_u64(self, value: u64) -> Result<u64, ScanError> {
        self.integer(value, value.into())
    }

    fn serialize_u128(mut self, value: u128) -> Result<u64, ScanError> {
        if u64::try_from(value).is_err() {
            self.report_long_integer();
        }
        self.integer(value, value)
    }

    fn serialize_f32(self, value: f32) -> Result<u64, ScanError> {
        self.float(value.into(), 4)
    }

    fn serialize_f64(self, value: f64) -> Result<u64, ScanError> {
        self.float(value, 8)
    }

    fn serialize_char(self, value: char) -> Result<u64, ScanError> {
        self.scalar(value.len_utf8(), value)
    }

    fn serialize_str(mut self, value: &str) -> Result<u64, ScanError> {
        if matches!(self.scan.path.last(), Some(PathSegment::Field(RAW_VALUE)))
            && value.starts_with(['[', '{'])
        {
            self.open(PartKind::Raw, "");
        }
        match self.role {
            Role::Key => Ok(mix_text(0, value)),
            Role::Value | Role::InSome { .. } => Ok(mix(4, value.len() as u64)),
        }
    }

    fn serialize_bytes(mut self, value: &[u8]) -> Result<u64, ScanError> {
        self.open(PartKind::List, "");
        Ok(mix(4, value.len() as u64))
    }

    fn serialize_none(self) -> Result<u64, ScanError> {
        let is_in_some = matches!(self.role, Role::InSome { .. });
        self.null(is_in_some)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, ScanError> {
        let role = match self.role {
            Role::Key => Role::Key,
            _ => Role::InSome { is_unit: size_of_val(value) == 0 },
        };
        Ok(mix(5, self.scan.part(self.part_id, role, value)?))
    }

    fn serialize_unit(self) -> Result<u64, ScanError> {
        let is_in_some = self.role == Role::InSome { is_unit: true };
        self.null(is_in_some)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<u64, ScanError> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
    ) -> Result<u64, ScanError> {
        Ok(mix_text(0, variant))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<u64, ScanError> {
        self.scan.part(self.part_id, self.role, value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        mut self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<u64, ScanError> {
        self.open(PartKind::Struct, "");
        let mut parts = self.parts(0, 1)?;
        parts.field(variant, value)?;
        parts.close()
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'a>, ScanError> {
        self.list(6, PartKind::List)
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<u64, ScanError> {
        let kind = self.scan.kind_of(type_name::<I>(), PartKind::List);
        let mut parts = self.list(6, kind)?;
        items.into_iter().try_for_each(|item| parts.item(&item))?;
        parts.close()
    }

    fn collect_map<K: Serialize, V: Serialize, I>(self, entries: I) -> Result<u64, ScanError>
    where
        I: IntoIterator<Item = (K, V)>,
    {
        let kind = self.scan.kind_of(type_name::<I>(), PartKind::Map);
        let mut parts = self.map(kind)?;
        for (key, value) in entries {
            ser::SerializeMap::serialize_entry(&mut parts, &key, &value)?;
        }
        parts.close()
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<'a>, ScanError> {
        let kind = kind_of_tuple(self.type_name);
        self.list(7, kind)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Parts<'a>, ScanError> {
        self.list(7, PartKind::Tuple)
    }

    fn serialize_tuple_variant(
        mut self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, ScanError> {
        self.open(PartKind::Struct, "");
        self.open(PartKind::Tuple, "");
        self.parts(mix_text(7, variant), 2)
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Parts<'a>, ScanError> {
        self.map(if length.is_some() { PartKind::Map } else { PartKind::Flattened })
    }

    fn serialize_struct(mut self, name: &'static str, _: usize) -> Result<Parts<'a>, ScanError> {
        // Do not count serde_json's private wrappers of numbers and raw text as nesting: they do not appear in the
        // JSON.
        if name.starts_with("$serde_json::private::") {
            return self.parts(9, 0);
        }
        self.open(PartKind::Struct, name);
        self.parts(9, 1)
    }

    fn serialize_struct_variant(
        mut self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, ScanError> {
        self.open(PartKind::Struct, "");
        self.open(PartKind::Struct, variant);
        self.parts(mix_text(9, variant), 2)
    }

    fn is_human_readable(&self) -> bool {
        self.is_json()
    }
}

macro_rules! items {
    ($($kind:ident $method:ident),*) => {$(
        impl ser::$kind for Parts<'_> {
            type Ok = u64;
            type Error = ScanError;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), ScanError> {
                self.item(value)
            }

            fn end(self) -> Result<u64, ScanError> {
                self.close()
            }
        }
    )*};
}

items!(
    SerializeSeq serialize_element,
    SerializeTuple serialize_element,
    SerializeTupleStruct serialize_field,
    SerializeTupleVariant serialize_field
);

macro_rules! fields {
    ($($kind:ident),*) => {$(
        impl ser::$kind for Parts<'_> {
            type Ok = u64;
            type Error = ScanError;

            fn serialize_field<T: Serialize + ?Sized>(
                &mut self,
                name: &'static str,
                value: &T,
            ) -> Result<(), ScanError> {
                self.field(name, value)
            }

            fn skip_field(&mut self, name: &'static str) -> Result<(), ScanError> {
                self.skip(name);
                Ok(())
            }

            fn end(self) -> Result<u64, ScanError> {
                self.close()
            }
        }
    )*};
}

fields!(SerializeStruct, SerializeStructVariant);

impl ser::SerializeMap for Parts<'_> {
    type Ok = u64;
    type Error = ScanError;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), ScanError> {
        self.key = self.scan.part(self.part_id, Role::Key, key)?;
        if self.scan.is_json {
            self.keys.push(self.key);
        }
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), ScanError> {
        self.note_field(type_name::<T>());
        let shape = self.part(PathSegment::Item(self.count), mix(self.part_id, self.key), value)?;
        self.shape = self.shape.wrapping_add(mix(self.key, shape));
        Ok(())
    }

    fn end(self) -> Result<u64, ScanError> {
        self.close()
    }
}
