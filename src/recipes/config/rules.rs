//! Decides whether a value of a configuration is good: it decodes, and it passes the application's checks.

use crate::client::Codec;
use crate::error::{Reason, Result};
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// A check of the application. The error is its explanation.
pub(super) type ValueCheck<T> = Box<dyn Fn(&T) -> Result<(), String> + Send + Sync>;

pub(super) struct ValueRules<T> {
    pub(super) key: String,
    checks: Vec<ValueCheck<T>>,
    /// These two need `T: DeserializeOwned`, a bound that `Config::set` lacks and must not gain.
    encoder: fn(&T) -> Result<Bytes>,
    decoder: fn(&[u8], &[u8]) -> Result<T>,
}

impl<T> ValueRules<T> {
    pub(super) fn new(key: String, checks: Vec<ValueCheck<T>>) -> Self
    where
        T: Serialize + DeserializeOwned,
    {
        Self {
            key,
            checks,
            encoder: |value| Codec::Json.encode_readable(value),
            decoder: |key, stored| Codec::Json.decode(key, stored),
        }
    }

    pub(super) fn has_checks(&self) -> bool {
        !self.checks.is_empty()
    }

    /// Decodes and checks a stored value.
    pub(super) fn decode_good(&self, stored: &[u8]) -> Result<T> {
        let value = (self.decoder)(self.key.as_bytes(), stored)?;
        self.run_checks(&value, "the value")?;
        Ok(value)
    }

    /// Encodes a value for a write. The checks get the decoded form, as they do in a reader: it differs from `value` if
    /// the type skips or normalizes a field.
    pub(super) fn to_stored(&self, value: &T) -> Result<Bytes> {
        let stored = (self.encoder)(value)?;
        if self.has_checks() {
            self.decode_good(&stored)?;
        }
        Ok(stored)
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
