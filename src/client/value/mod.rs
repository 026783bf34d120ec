//! Converts typed values to the bytes that are stored, and back.
//!
//! | | readable and editable by hand | new fields in a type | size |
//! |---|---|---|---|
//! | [`Codec::Json`] | yes | yes, with a default | each value contains the field names |
//! | [`Codec::Bincode`] | no | no: use another key | only the values |

mod edit;
mod loss;
mod merge;
mod origins;
mod outline;
mod pairing;
mod parts;
mod probes;
mod read_back;
mod reading;
mod scan;
mod text;
mod tree;
mod two_names;
mod unknown;

use crate::codec::{self, GuardedWriter, TOO_DEEP, Unfit};
use crate::error::{Error, Reason, Result};
use crate::types::read_in_any_form;
use bytes::Bytes;
use loss::Loss;
use parts::DECODINGS_MAX;
use scan::{NUMBERS_ARE_TEXT, Scan, ScanError};
use serde::{Serialize, de::DeserializeOwned};
use std::any::type_name;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub(crate) use edit::Edit;

/// The serialization format of typed values.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::Codec;
///
/// let points = client.map::<(u32, u32)>("points/");
/// points.put("a", &(3, 4)).await?;
/// assert_eq!(client.get("points/a").await?.expect("it is there").value, "[3,4]");
///
/// let small = client.map::<(u32, u32)>("small/").codec(Codec::Bincode);
/// small.put("a", &(3, 4)).await?;
/// assert_eq!(client.get("small/a").await?.expect("it is there").value, &[3, 4][..]);
/// # Ok(()) }
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Codec {
    /// JSON, which operators can read and edit. A type can get a new field if the field has a default, which is used
    /// for values stored without it. Reads also accept text with a byte order mark, and UTF-16.
    ///
    /// JSON has no NaN and no infinity, it has a single `null` for `None` and `Some(None)`, and its keys are text. A
    /// write fails if the value would lose something, or if it is nested deeper than 127 levels.
    /// It also fails if the type would read other fields back than it has written. The order of
    /// sets and maps may change, and a type may normalize what it reads, as by trimming a text.
    /// Two variants of an untagged enum that write the same JSON cannot be told apart.
    ///
    /// An error never has the text of a type's own `Deserialize`, which could repeat a secret. To
    /// tell an operator why a configuration is refused, check it with `validate`.
    #[default]
    Json,
    /// bincode 2 in its standard configuration. It is compact, but only programs can read it. The type must not change:
    /// a value of another version of the type causes an error, or is even read as a wrong value.
    ///
    /// Some types cannot be used. These are types that leave out fields (`skip_serializing_if`), and types that look at
    /// the data to decide what it is: `flatten`, untagged and internally tagged enums, and `serde_json::Value`. Writing
    /// their values fails. It also fails for values that are nested so deep that they could overflow the stack.
    Bincode,
}

/// The error message for a value that changes in a bincode round trip.
const READ_AS_ANOTHER_VALUE: &str = "it would come back as another value: bincode finds fields and variants by their order, \
     so the type has to read exactly what it writes: remove `skip_serializing`, `skip_deserializing` and skipped variants, \
     or use `Codec::Json`";

/// The maximum number of stack bytes that decoding a value may use. Threads have 2 MiB by default.
const READ_STACK_MAX: usize = 1536 * 1024;
/// The stack limit, in bytes, for encoding a bincode value and for decoding it again as a check. It is below
/// `READ_STACK_MAX`, so that a stored value is also readable by another build of the program that needs more stack.
/// JSON needs no such margin, because its nesting is limited to 127 levels.
const WRITE_STACK_MAX: usize = 512 * 1024;

/// Receives the name and the path of each field that a type ignores.
type IgnoredFields<'a> = Option<&'a mut Vec<(String, String)>>;

impl Codec {
    /// Encodes a value whose type may not implement `Deserialize`, so the value cannot be read back to check that
    /// nothing is lost. The only loss that this function detects is that JSON writes NaN and infinity as `null`.
    ///
    /// # Errors
    ///
    /// [`WrongType`](Reason::WrongType) if the value cannot be stored.
    pub(crate) fn encode<T: Serialize>(self, value: &T) -> Result<Bytes> {
        let (bytes, scan) = self.write(value)?;
        match scan.findings.iter().find(|finding| finding.loss.is_certain()) {
            Some(finding) => Err(self.refuse::<T>(&finding.path, finding.loss.text())),
            None => Ok(bytes),
        }
    }

    /// Encodes a value, and reads it back to check that nothing is lost. [`Map`](crate::Map) uses this method.
    ///
    /// # Errors
    ///
    /// [`WrongType`](Reason::WrongType) if the value cannot be stored, or would be read back as a different value.
    ///
    /// ```
    /// use quorate::Codec;
    ///
    /// let stored = Codec::Json.encode_readable(&0.5)?;
    /// assert_eq!(Codec::Json.decode::<f64>(b"ratio", &stored)?, 0.5);
    /// assert!(Codec::Json.encode_readable(&f64::NAN).is_err());
    /// # Ok::<(), quorate::Error>(())
    /// ```
    pub fn encode_readable<T: Serialize + DeserializeOwned>(self, value: &T) -> Result<Bytes> {
        let (bytes, scan) = self.write(value)?;
        let read = |bytes: &[u8]| -> Result<T> {
            self.read(bytes, self.write_stack_max(), None)
                .map_err(|why| self.unreadable::<T>(&scan, &why))
        };
        let again = read(&bytes)?;
        if self == Self::Json && scan.findings.is_empty() {
            return self.unless_changed(bytes, &again);
        }
        let read_back_scan = self.scan(&again)?;
        if let Some(finding) = scan.first_lost_in(&read_back_scan) {
            return Err(self.refuse::<T>(&finding.path, finding.loss.text()));
        }
        if self == Self::Json {
            return self.unless_changed(bytes, &again);
        }
        if scan.shape == read_back_scan.shape {
            return Ok(bytes);
        }
        // The value that was read back has another shape: its parts differ in type or length. There are two possible
        // reasons:
        //
        // - The type normalizes what it reads, for example by trimming strings. That is allowed.
        // - The type does not read the same fields that it writes, so bincode has read a field from the position of
        //   another.
        //
        // A second round trip tells the cases apart: a normalized value stays the same, and a misread value changes
        // again.
        let settled = read(&self.write(&again)?.0).and_then(|third| self.scan(&third));
        match (settled, scan.findings.first()) {
            (Ok(settled), _) if settled.shape == read_back_scan.shape => Ok(bytes),
            (_, Some(finding)) => Err(self.refuse::<T>(&finding.path, finding.loss.text())),
            _ => Err(self.refuse::<T>("", READ_AS_ANOTHER_VALUE)),
        }
    }

    /// Returns `json`, unless `again`, the value that was read from it, has lost or gained a part.
    fn unless_changed<T: Serialize + DeserializeOwned>(
        self,
        json: Bytes,
        again: &T,
    ) -> Result<Bytes> {
        if let (Ok(written), Some(back)) = (str::from_utf8(&json), to_json(again))
            && let Some((path, why)) = read_back::changed_part(written, &back, round_trip::<T>)
        {
            return Err(self.refuse::<T>(&path, why));
        }
        Ok(json)
    }

    /// Decodes the value that is stored under `key`.
    ///
    /// # Errors
    ///
    /// [`WrongType`](Reason::WrongType) if the value is not a `T`, or its decoding panics. The error names `key`, and
    /// contains no data of the value.
    pub fn decode<T: DeserializeOwned>(self, key: &[u8], value: &[u8]) -> Result<T> {
        self.read(value, READ_STACK_MAX, None).map_err(|why| wrong_type(key, &why))
    }

    /// Like [`decode`](Self::decode), and also returns the paths of the fields that `T` ignores,
    /// such as `limits.burts`. Keys of maps above a field can appear as `*`.
    ///
    /// serde cannot tell that with bincode, in a struct with `flatten`, in untagged and internally
    /// tagged enums, and in a type that first reads a `serde_json::Value`.
    ///
    /// # Errors
    ///
    /// As for `decode`.
    pub(crate) fn decode_with_ignored<T: DeserializeOwned>(
        self,
        key: &[u8],
        value: &[u8],
    ) -> Result<(T, Vec<String>)> {
        let mut ignored = Vec::new();
        let read = self.read(value, READ_STACK_MAX, Some(&mut ignored));
        Ok((read.map_err(|it| wrong_type(key, &it))?, ignored.into_iter().map(|it| it.1).collect()))
    }

    /// The paths of all fields in `stored` that `T` ignores, also where
    /// [serde cannot tell](Self::decode_with_ignored). There are none if `stored` is no `T`.
    ///
    /// This is for a strict check, and is slow. For each field that `T` does not write back, it
    /// decodes `stored` with that field repeated.
    pub(crate) fn unknown_fields<T: Serialize + DeserializeOwned>(
        self,
        stored: &[u8],
    ) -> Vec<String> {
        let text = self.json_text(stored).unwrap_or_default();
        let unread = unknown::unread_fields(&text, round_trip::<T>);
        let unread = Vec::from_iter(unread.into_iter().map(|field| field.path));
        let listed = BTreeSet::from_iter(unread.iter().cloned());
        let mut paths = self.decode_with_ignored::<T>(b"", stored).map_or(Vec::new(), |it| it.1);
        paths.retain(|it| !listed.contains(it));
        [paths, unread].concat()
    }

    /// `None` unless `stored` may be JSON.
    fn json_text(self, stored: &[u8]) -> Option<String> {
        if self != Self::Json || stored.is_empty() {
            return None;
        }
        Some(str::from_utf8(text::to_utf8(stored).trim_ascii()).ok()?.to_owned())
    }

    fn write<T: Serialize>(self, value: &T) -> Result<(Bytes, Scan)> {
        // Encode first, and then scan for parts that the format would lose. The order matters: both steps serialize the
        // value, and some values, such as an iterator, yield their content only the first time.
        let written = self.written(value);
        // If encoding and scanning both fail, return the scan's error, because it has the path of the failing field.
        let scan = self.scan(value)?;
        Ok((written.map_err(|why| self.refuse::<T>("", &why))?.into(), scan))
    }

    /// Returns the encoded value, or an error message. The message contains no data of the value, which may be secret.
    fn written<T: Serialize>(self, value: &T) -> Result<Vec<u8>, String> {
        match self {
            Self::Json => {
                let mut writer = GuardedWriter::new(self.write_stack_max());
                match serde_json::to_writer(&mut writer, value) {
                    Ok(()) => Ok(writer.bytes),
                    Err(error) if error.is_io() => Err(TOO_DEEP.to_owned()),
                    Err(error) => Err(text::describe_write_error(&error.to_string()).to_owned()),
                }
            }
            Self::Bincode => {
                codec::encode_value(value, self.write_stack_max()).map_err(|unfit| match unfit {
                    Unfit::Cause(cause) => cause.to_owned(),
                    Unfit::Custom(text) => text::describe_write_error(&text).to_owned(),
                })
            }
        }
    }

    fn write_stack_max(self) -> usize {
        match self {
            Self::Json => READ_STACK_MAX,
            Self::Bincode => WRITE_STACK_MAX,
        }
    }

    fn scan<T: Serialize>(self, value: &T) -> Result<Scan> {
        Scan::of(self == Self::Json, value, self.write_stack_max()).map_err(|(error, path)| {
            match error {
                ScanError::Cause(cause) => self.refuse::<T>("", cause),
                ScanError::Custom(text) => {
                    self.refuse::<T>(&path, text::describe_write_error(&text))
                }
            }
        })
    }

    /// Returns the decoded value, or an error message. The message contains no data of the value, which may be secret.
    fn read<T>(self, stored: &[u8], stack: usize, ignored: IgnoredFields<'_>) -> Result<T, String>
    where
        T: DeserializeOwned,
    {
        let read = || match self {
            Self::Json => from_json(&text::to_utf8(stored), ignored),
            Self::Bincode => {
                read_in_any_form(|| codec::decode_value(stored, stack)).map_err(|unfit| match unfit
                {
                    Unfit::Cause(cause) => cause.to_owned(),
                    Unfit::Custom(text) => text::redact(&text),
                })
            }
        };
        // The application's `Deserialize` may panic on a value that an operator has stored. That must not end the task
        // that keeps a `Config` or a `Mirror` current.
        catch_unwind(AssertUnwindSafe(read))
            .unwrap_or_else(|_| Err(format!("decoding it as a {} has panicked", type_name::<T>())))
    }

    /// The error for a value that was written but could not be read back.
    fn unreadable<T>(self, scan: &Scan, why: &str) -> Error {
        let find = |is: fn(Loss) -> bool| scan.findings.iter().find(|finding| is(finding.loss));
        if let Some(finding) =
            find(|loss| loss.is_certain() || matches!(loss, Loss::SameKey | Loss::LeftOut))
        {
            return self.refuse::<T>(&finding.path, finding.loss.text());
        }
        // Report an integer of more than 64 bits only as a possible cause, because most types can decode such integers.
        let hint = find(|loss| loss == Loss::LongInteger)
            .map(|finding| format!("; is it `{}`, an integer of more than 64 bits?", finding.path));
        let hint = hint.unwrap_or_default();
        self.refuse::<T>("", &format!("it could not be read again: {why}{hint}"))
    }

    fn refuse<T>(self, path: &str, why: &str) -> Error {
        let type_name = type_name::<T>();
        let format = match self {
            Self::Json => "as JSON",
            Self::Bincode => "with bincode",
        };
        let part = if path.is_empty() { String::new() } else { format!(", because of `{path}`") };
        let detail = format!("a {type_name} cannot be stored {format}{part}: {why}");
        Error::new(Reason::WrongType { detail })
    }
}

/// The error has the position and the cause, and no part of the text.
pub(crate) fn check_json_syntax(json: &[u8]) -> Result<(), String> {
    Codec::Json.read::<serde::de::IgnoredAny>(json, READ_STACK_MAX, None).map(drop)
}

fn from_json<T: DeserializeOwned>(json: &[u8], ignored: IgnoredFields<'_>) -> Result<T, String> {
    let (read, json) = from_json_with_two_names(json, ignored);
    read.or_else(|error| {
        let again = if NUMBERS_ARE_TEXT { from_plain_numbers(&json, &error) } else { None };
        again.ok_or_else(|| text::describe_json_error(&json, &error))
    })
}

/// Also returns the text that it has decoded, which lacks the outdated names of renamed fields.
fn from_json_with_two_names<'a, T: DeserializeOwned>(
    json: &'a [u8],
    mut ignored: IgnoredFields<'_>,
) -> (serde_json::Result<T>, Cow<'a, [u8]>) {
    let mut decode = |json: &[u8]| {
        let Some((ignored, text)) = ignored.as_mut().zip(str::from_utf8(json).ok()) else {
            return serde_json::from_slice(json);
        };
        ignored.clear();
        let mut reader = serde_json::Deserializer::from_str(text);
        let note = |it: serde_ignored::Path<'_>| ignored.extend(unknown::ignored_field(&it));
        let read = serde_ignored::deserialize(&mut reader, note);
        // After an error the value may still be good: serde_ignored refuses floats as keys.
        read.and_then(|it| reader.end().map(|()| it)).or_else(|_| serde_json::from_str(text))
    };
    let mut read = decode(json);
    let mut json = Cow::from(json);
    for _ in 0..DECODINGS_MAX {
        let Some(name) = read.as_ref().err().and_then(two_names::duplicate_of) else { break };
        let Ok(text) = str::from_utf8(&json) else { break };
        let mut is_resolved = |text: &str| match decode(text.as_bytes()) {
            Ok(_) => true,
            Err(error) => two_names::duplicate_of(&error).is_some_and(|other| other != name),
        };
        let Some(newer) = two_names::without_outdated(text, &name, &mut is_resolved) else { break };
        json = newer.into_bytes().into();
        read = decode(&json);
    }
    (read, json)
}

fn round_trip<T: Serialize + DeserializeOwned>(json: &str) -> Option<String> {
    to_json(&Codec::Json.read::<T>(json.as_bytes(), READ_STACK_MAX, None).ok()?)
}

fn to_json<T: Serialize>(value: &T) -> Option<String> {
    String::from_utf8(serialized(Codec::Json, value)?).ok()
}

/// Encodes a value that was decoded from stored bytes, on which `Serialize` may fail or panic.
fn serialized<T: Serialize>(codec: Codec, value: &T) -> Option<Vec<u8>> {
    catch_unwind(AssertUnwindSafe(|| codec.written(value))).ok()?.ok()
}

/// Retries a failed decoding with all numbers converted to `u64`, `i64` or `f64`. With its feature
/// `arbitrary_precision` serde_json keeps numbers as text, which not every type can read.
fn from_plain_numbers<T: DeserializeOwned>(json: &[u8], error: &serde_json::Error) -> Option<T> {
    // Do not try again after a syntax error or a duplicate field, which converting the numbers cannot fix. The second
    // attempt would even accept a duplicate field, because a `Value` keeps only the last occurrence.
    if !error.is_data() || error.to_string().starts_with("duplicate field") {
        return None;
    }
    let mut value = serde_json::from_slice(json).ok()?;
    make_plain(&mut value);
    serde_json::from_value(value).ok()
}

fn make_plain(value: &mut serde_json::Value) {
    use serde_json::{Number, Value};
    match value {
        Value::Number(number) if !(number.is_u64() || number.is_i64()) => {
            if let Some(float) = number.as_f64().and_then(Number::from_f64) {
                *number = float;
            }
        }
        Value::Array(items) => items.iter_mut().for_each(make_plain),
        Value::Object(fields) => fields.values_mut().for_each(make_plain),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

pub(super) fn wrong_type(key: &[u8], why: &dyn std::fmt::Display) -> Error {
    let key = key.escape_ascii();
    Error::new(Reason::WrongType { detail: format!("the entry {key} is not as expected: {why}") })
}

#[cfg(test)]
mod tests;
