//! Shared configuration: a value that every process reads locally, and that any process or operator can change.
//!
//! ```text
//! api/limits = {"requests_per_second":100,"burst":20}      JSON, under a key of your choice
//!      └─ watch ─▶ decode ─ valid ───▶ the value ─▶ get() returns an Arc, without waiting
//!                         └ invalid ─▶ last_error(); the last valid value stays
//! ```
//!
//! Invariants
//! - `get()` always returns a value: the stored one, or the application's default if none is stored.
//! - A value that cannot be decoded never takes effect, and does not end the watch, even if the decoding panics.

use super::range_watch::{RangeUpdate, RangeWatch, end_of_copy, next_change, until_end};
use crate::client::{Client, Codec, Task};
use crate::error::{Error, Result};
use crate::types::{Event, KeyRange, KeyValue, Revision};
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use std::fmt;
use std::sync::Arc;
use tokio::sync::watch;

/// A value that every process reads locally, and that any process can change. Made by [`Client::config`].
///
/// All clones share one copy and one watch, which end when the last clone is dropped.
///
/// The value is stored as [JSON](crate::Codec::Json). An operator may also store it with a byte order mark or as
/// UTF-16, as editors on Windows do. Writing a value that JSON cannot represent, such as an infinite number, fails.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let folder = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(folder.path()).solo().await?;
/// # let client = node.client();
/// #[derive(Debug, serde::Serialize, serde::Deserialize)]
/// struct Limits {
///     requests_per_second: u32,
///     burst: u32,
/// }
///
/// let fallback = Limits { requests_per_second: 100, burst: 20 };
/// let mut limits = client.config("api/limits", fallback).await?;
/// assert_eq!(limits.get().requests_per_second, 100);
///
/// client.put("api/limits", r#"{"requests_per_second":250,"burst":20}"#).await?; // an operator
/// assert_eq!(limits.changed().await?.requests_per_second, 250);
///
/// client.put("api/limits", "250 I think").await?; // does not decode, so it has no effect
/// assert_eq!(limits.get().requests_per_second, 250);
/// # Ok(()) }
/// ```
pub struct Config<T> {
    client: Client,
    key: Bytes,
    state: watch::Receiver<State<T>>,
    /// Encodes a value, and checks that the result can be decoded. The check needs `T: DeserializeOwned`, a bound that
    /// `set` lacks. So [`Client::config`], which has the bound, creates this function pointer for `set` to call.
    encode: fn(&T) -> Result<Bytes>,
    /// Owns the task that updates the state.
    _task: Arc<Task>,
}

struct State<T> {
    value: Arc<T>,
    /// The revision at which the value was written; 0 if the value does not come from the key, but is the application's
    /// default.
    revision: Revision,
    last_error: Option<Error>,
    end: Option<Error>,
}

impl<T> Clone for Config<T> {
    fn clone(&self) -> Self {
        let mut state = self.state.clone();
        // A new clone reports only changes from now on.
        state.mark_unchanged();
        let (client, key) = (self.client.clone(), self.key.clone());
        Self { client, key, state, encode: self.encode, _task: self._task.clone() }
    }
}

impl<T> fmt::Debug for Config<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("key", &self.key)
            .field("revision", &self.revision())
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Opens the shared value under `key`. If the key does not exist, `default` is stored there as JSON. From then on
    /// the stored value is used, even if a later release of your program has another `default`.
    ///
    /// If the stored value does not decode as a `T`, the key is left unchanged, this process uses `default`, and
    /// [`Config::last_error`] has the reason. The same happens if `default` cannot be stored because its JSON form
    /// could not be decoded, as with an infinite number.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or refuses a request;
    /// [`WrongType`](crate::Reason::WrongType) if `default` cannot be written as JSON at all.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, `default` may still be written.
    pub async fn config<T>(&self, key: impl AsRef<str>, default: T) -> Result<Config<T>>
    where
        T: Serialize + DeserializeOwned + Send + Sync + 'static,
    {
        let key = Bytes::copy_from_slice(key.as_ref().as_bytes());
        let encode = |value: &T| Codec::Json.encode_readable(value);
        let mut refused = None;
        if self.get(&key).await?.is_none() {
            match encode(&default) {
                Ok(value) => drop(self.put_if_absent(&key, value).await?),
                // JSON cannot represent `default` at all, for example because it is a map with structs as keys.
                Err(error) if !Codec::Json.can_write(&default) => return Err(error),
                Err(error) => refused = Some(error),
            }
        }
        let (range, entries, _) = RangeWatch::open(self, KeyRange::key(&key)).await?;
        let default = Arc::new(default);
        let mut first = State::fallback(&default);
        first.update(Stored::of(entries.first()), &default);
        if let (Some(error), true) = (refused, entries.is_empty()) {
            tracing::warn!(%error, "a default value cannot be stored, so only this process uses it");
            first.last_error = Some(error);
        }
        let (sender, state) = watch::channel(first);
        let updates = async move {
            let error = until_end(keep_current(range, default, &sender)).await;
            sender.send_modify(|state| state.end = Some(error));
        };
        let task = Arc::new(self.spawn(updates));
        Ok(Config { client: self.clone(), key, state, encode, _task: task })
    }
}

impl<T> Config<T> {
    /// The current value. Does not wait.
    #[must_use]
    pub fn get(&self) -> Arc<T> {
        self.state.borrow().value.clone()
    }

    /// The current value with the revision at which it was written, for [`set_if`](Self::set_if). With separate calls
    /// of [`get`](Self::get) and [`revision`](Self::revision), the value could change in between.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// let limit = client.config("limit", 100u32).await?;
    /// let (value, revision) = limit.current();
    /// assert_eq!((*value, revision), (100, limit.revision()));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn current(&self) -> (Arc<T>, Revision) {
        let state = self.state.borrow();
        (state.value.clone(), state.revision)
    }

    /// The revision at which the current value was written; 0 if the value does not come from the key, but is the
    /// `default` that was passed to `Client::config`.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.state.borrow().revision
    }

    /// Why the stored value could not be decoded, or the default could not be stored; `None` if there is no such error.
    #[must_use]
    pub fn last_error(&self) -> Option<Error> {
        self.state.borrow().last_error.clone()
    }

    /// Why this copy of the value gets no more updates; `None` while it is kept current. This is the error that
    /// [`changed`](Self::changed) returns. To get the current value again, open it with a new client.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// let mut limit = node.client().config("limit", 100u32).await?;
    /// assert!(limit.ended().is_none());
    ///
    /// node.shutdown().await?;
    /// limit.changed().await.unwrap_err();
    /// assert!(limit.ended().is_some());
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn ended(&self) -> Option<Error> {
        end_of_copy(&self.state, &self.client, |state| &state.end)
    }

    /// Whether the local value may be outdated. That is the case if the client reaches no member, if the member that
    /// serves it is not [ready](crate::Health::is_ready), or if the updates have [ended](Self::ended). This method
    /// never waits. The [page on health](crate::_docs::health) says how soon an outage is detected.
    ///
    /// ```
    /// # fn f(config: quorate::recipes::Config<u64>) {
    /// let status = if config.is_stale() { 503 } else { 200 };
    /// # }
    /// ```
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.ended().is_some() || self.client.has_stale_watches()
    }

    /// Waits until the value has changed since the last call on this clone, or since the clone was made. Returns the
    /// new value. Several changes may be reported as one. A stored value that does not decode is not reported.
    ///
    /// # Errors
    ///
    /// The value does not change any more after an error:
    ///
    /// - [`Closed`](crate::ErrorKind::Closed) if the node or client was shut down;
    /// - the cause, if the node in this process has failed or was removed from the group;
    /// - [`GroupMismatch`](crate::Reason::GroupMismatch) if another group now answers at the endpoints.
    ///
    /// Other failures may be transient, so the client retries and does not return them.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no change.
    pub async fn changed(&mut self) -> Result<Arc<T>> {
        next_change(&mut self.state, &self.client, |state| &state.end, |state| state.value.clone())
            .await
    }
}

impl<T: Serialize> Config<T> {
    /// Stores the value, and returns the write's revision. Every process, including this one, sees it a moment later.
    ///
    /// # Errors
    ///
    /// [`WrongType`](crate::Reason::WrongType) if the JSON form of the value could not be decoded, as with an infinite
    /// number. Nothing is stored then.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// let mut limit = client.config("limit", 100u32).await?;
    /// limit.set(&200).await?;
    /// assert_eq!(*limit.changed().await?, 200);
    /// # Ok(()) }
    /// ```
    pub async fn set(&self, value: &T) -> Result<Revision> {
        let value = (self.encode)(value)?;
        self.client.put(&self.key, value).await
    }

    /// Stores `value` if the last write of the key was at `revision`. Returns whether `value` was stored.
    ///
    /// Use the revision that [`current`](Self::current) has returned together with the old value. With a newer revision
    /// you could overwrite a change that you have not seen.
    ///
    /// # Errors
    ///
    /// [`WrongType`](crate::Reason::WrongType) if `value` could not be read back from JSON, or if the stored value does
    /// not decode. In the second case a retry cannot succeed: `current` returns the revision of the last valid value,
    /// not that of the key's last write. Overwrite the stored value with [`set`](Self::set) instead.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let folder = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(folder.path()).solo().await?;
    /// # let client = node.client();
    /// let limit = client.config("limit", 100u32).await?;
    /// let (seen, revision) = limit.current();
    /// assert!(limit.set_if(&(*seen * 2), revision).await?);
    /// assert!(!limit.set_if(&(*seen * 3), revision).await?, "it was set since");
    /// # Ok(()) }
    /// ```
    pub async fn set_if(&self, value: &T, revision: Revision) -> Result<bool>
    where
        T: DeserializeOwned,
    {
        let value = (self.encode)(value)?;
        let is_written = self.client.update_if(&self.key, revision, value).await?.is_some();
        if !is_written
            && self.last_error().is_some()
            && let Some(stored) = self.client.get(&self.key).await?
        {
            Codec::Json.decode::<T>(&stored.key, &stored.value)?;
        }
        Ok(is_written)
    }
}

/// Applies each change of the key to the local value, until the watch fails permanently. Returns that error.
async fn keep_current<T: DeserializeOwned>(
    mut range: RangeWatch,
    default: Arc<T>,
    sender: &watch::Sender<State<T>>,
) -> Error {
    loop {
        let stored = match range.next().await {
            Ok(RangeUpdate::Reread(entries, _)) => Stored::of(entries.first()),
            Ok(RangeUpdate::Changes(changes)) => match changes.events.last() {
                Some(Event::Put { kv, .. }) => Stored::of(Some(kv)),
                Some(Event::Delete { .. }) => Stored::Absent,
                None => continue,
            },
            Err(error) => return error,
        };
        sender.send_if_modified(|state| state.update(stored, &default));
    }
}

/// The result of decoding the stored value. Decoding happens before `State` is locked, so that it does not block
/// readers.
enum Stored<T> {
    Valid(Arc<T>, Revision),
    Invalid(Error),
    Absent,
}

impl<T: DeserializeOwned> Stored<T> {
    fn of(stored: Option<&KeyValue>) -> Self {
        let Some(kv) = stored else { return Self::Absent };
        match Codec::Json.decode(&kv.key, &kv.value) {
            Ok(value) => Self::Valid(Arc::new(value), kv.mod_revision),
            Err(error) => Self::Invalid(error),
        }
    }
}

impl<T> State<T> {
    fn fallback(default: &Arc<T>) -> Self {
        Self { value: default.clone(), revision: Revision::from(0), last_error: None, end: None }
    }

    /// Updates the state from what is stored under the key. Returns whether the revision of the value in use has
    /// changed.
    fn update(&mut self, stored: Stored<T>, default: &Arc<T>) -> bool {
        let before = self.revision;
        match stored {
            Stored::Valid(value, revision) => {
                (self.value, self.revision, self.last_error) = (value, revision, None);
            }
            Stored::Invalid(error) => {
                tracing::warn!(%error, "a stored value cannot be decoded; the last valid one stays");
                self.last_error = Some(error);
            }
            Stored::Absent => *self = Self::fallback(default),
        }
        self.revision != before
    }
}

#[cfg(test)]
mod tests;
