//! Decides whether a value of a configuration is good: it decodes, and it passes the application's checks.

use crate::client::{Codec, Edit};
use crate::error::{Reason, Result};
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

const QUICK_BYTES_MAX: usize = 4096;
/// Each process has the default in its report, and reports count towards an anchor's size.
const REPORTED_DEFAULT_BYTES_MAX: usize = 16 << 10;

/// A good value.
pub(super) struct Decoded<T> {
    pub(super) value: T,
    /// The stored fields that the type does not know, if there are any.
    pub(super) unknown: Option<String>,
}

/// A check of the application. The error is its explanation.
pub(super) type ValueCheck<T> = Box<dyn Fn(&T) -> Result<(), String> + Send + Sync>;

type Encoder<T> = fn(&T, Option<&Edit<'_>>) -> Result<Bytes>;
type Decoder<T> = fn(&[u8], &[u8]) -> Result<(T, Vec<String>)>;

pub(super) struct ValueRules<T> {
    pub(super) key: String,
    checks: Vec<ValueCheck<T>>,
    denies_unknown_fields: bool,
    /// These four need `T: DeserializeOwned`, a bound that `Config::set` lacks and must not gain.
    encoder: Encoder<T>,
    begin_edit: fn(&[u8]) -> Edit<'_>,
    find_unknown: fn(&[u8]) -> Vec<String>,
    decoder: Decoder<T>,
}

impl<T> ValueRules<T> {
    pub(super) fn new(key: String, checks: Vec<ValueCheck<T>>, denies_unknown_fields: bool) -> Self
    where
        T: Serialize + DeserializeOwned,
    {
        Self {
            key,
            checks,
            denies_unknown_fields,
            encoder: |value, edit| match edit {
                Some(edit) => edit.encode(value),
                None => Codec::Json.encode_readable(value),
            },
            begin_edit: |stored| Edit::of_stored::<T>(Codec::Json, stored),
            find_unknown: |stored| Codec::Json.unknown_fields::<T>(stored),
            decoder: |key, stored| Codec::Json.decode_with_ignored(key, stored),
        }
    }

    /// Whether `decode_stored` can take long enough to delay the renewal of sessions.
    pub(super) fn is_slow_for(&self, stored: &[u8]) -> bool {
        !self.checks.is_empty() || self.denies_unknown_fields || stored.len() > QUICK_BYTES_MAX
    }

    pub(super) fn decode_good(&self, stored: &[u8]) -> Result<T> {
        self.decode_stored(stored).map(|it| it.value)
    }

    pub(super) fn ignored_in(&self, stored: &[u8]) -> Option<String> {
        listed(&(self.decoder)(b"", stored).ok()?.1)
    }

    fn unknown_in(&self, stored: &[u8]) -> Option<String> {
        listed(&(self.find_unknown)(stored))
    }

    /// Decodes and checks a stored value.
    pub(super) fn decode_stored(&self, stored: &[u8]) -> Result<Decoded<T>> {
        let (value, ignored) = (self.decoder)(self.key.as_bytes(), stored)?;
        if self.denies_unknown_fields
            && let Some(fields) = self.unknown_in(stored)
        {
            let key = self.key.escape_debug();
            let detail =
                format!("the value of {key} has unknown fields: correct or remove {fields}");
            return Err(Reason::ValueRefused { detail }.into());
        }
        self.run_checks(&value, "the value")?;
        Ok(Decoded { value, unknown: listed(&ignored) })
    }

    pub(super) fn encode(&self, value: &T) -> Result<Bytes> {
        (self.encoder)(value, None)
    }

    pub(super) fn reported_default(&self, default: &T) -> Option<String> {
        let json =
            self.encode(default).ok().filter(|json| json.len() <= REPORTED_DEFAULT_BYTES_MAX)?;
        String::from_utf8(json.into()).ok()
    }

    /// Encodes a value for a write. The checks get the decoded form, as they do in a reader: it differs from `value` if
    /// the type skips or normalizes a field.
    pub(super) fn to_stored(&self, value: &T) -> Result<(Bytes, T)> {
        let stored = self.encode(value)?;
        let (decoded, _) = (self.decoder)(self.key.as_bytes(), &stored)?;
        self.run_checks(&decoded, "the value")?;
        Ok((stored, decoded))
    }

    /// Encodes the result of an edit. Without a stored value there is no `edit`.
    pub(super) fn encode_edit(&self, value: &T, edit: Option<&Edit<'_>>) -> Result<Bytes> {
        (self.encoder)(value, edit)
    }

    /// Encodes a value with the unknown data of `old`, which need not be a good value.
    pub(super) fn encode_over(&self, value: &T, old: Option<&[u8]>) -> Result<Bytes> {
        let Some(old) = old else { return self.encode(value) };
        // The program has asked for a value without such fields, and would refuse its own write.
        if self.denies_unknown_fields
            && let Some(fields) = self.unknown_in(old)
        {
            let key = &self.key;
            tracing::warn!(key, fields, "a write drops unknown fields of a configuration");
            return self.encode(value);
        }
        self.encode_edit(value, Some(&(self.begin_edit)(old)))
    }

    /// `what` names the value in the error.
    pub(super) fn run_checks(&self, value: &T, what: &str) -> Result<()> {
        guarded(|| self.checks.iter().try_for_each(|check| check(value))).map_err(|why| {
            let detail = format!("{what} of {} fails its check: {why}", self.key.escape_debug());
            Reason::ValueRefused { detail }.into()
        })
    }
}

/// Calls a function of the application, and turns its error or its panic into text. An operator's value can cause the
/// panic, which would otherwise end the task that keeps the value current.
pub(super) fn guarded<U, E: Display>(call: impl FnOnce() -> Result<U, E>) -> Result<U, String> {
    catch_unwind(AssertUnwindSafe(|| call().map_err(|error| format!("{error:#}"))))
        .unwrap_or_else(|_| Err("the function has panicked".to_owned()))
}

fn listed(fields: &[String]) -> Option<String> {
    (!fields.is_empty()).then(|| format!("{:.500}", fields.join(", ")))
}
