//! [`Config`], through which the application reads and writes a configuration.

use super::history::ValueHistory;
use super::local::{ConfigMetrics, LocalValue, ValueOrigin};
use super::rules::ValueRules;
use crate::client::{Client, Codec, Edit, KeyTurn, PutIf};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{Compare, Expiry, KeyValue, Revision};
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::time::Instant;

/// A shared configuration: a value that every process reads locally, and that any process can change. Made by
/// [`Client::config_with`](crate::Client::config_with) or [`Client::config`](crate::Client::config).
///
/// All clones share one copy and one watch, which end when the last clone is dropped.
///
/// The value is stored as [JSON](crate::Codec::Json). An operator may also store it with a byte order mark or as
/// UTF-16, as editors on Windows do. Writing a value that JSON cannot represent, such as an infinite number, fails.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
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
    pub(super) local: LocalValue<T>,
    pub(super) rules: Arc<ValueRules<T>>,
    pub(super) history: Arc<ValueHistory>,
    pub(super) metrics: ConfigMetrics,
    pub(super) default: Arc<T>,
    /// What [`Self::with_expiry`] has set.
    pub(super) expiry: Option<Expiry>,
}

/// An entry in the history of a configuration's valid values. [`Config::history`] has an example.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConfigVersion<T> {
    /// The revision at which the value was written, for [`Config::rollback`]. 0 for the default.
    pub revision: Revision,
    /// The value.
    pub value: T,
}

impl<T> Clone for Config<T> {
    fn clone(&self) -> Self {
        let (rules, history) = (self.rules.clone(), self.history.clone());
        Self {
            local: self.local.clone(),
            rules,
            history,
            metrics: self.metrics.clone(),
            default: self.default.clone(),
            expiry: self.expiry,
        }
    }
}

impl<T> fmt::Debug for Config<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("key", &self.rules.key)
            .field("revision", &self.revision())
            .finish_non_exhaustive()
    }
}

impl<T> Config<T> {
    /// The current value. Does not wait.
    #[must_use]
    pub fn get(&self) -> Arc<T> {
        self.local.current().0
    }

    /// The current value with the revision at which it was written, for [`set_if`](Self::set_if). With separate calls
    /// of [`get`](Self::get) and [`revision`](Self::revision), the value could change in between.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let limit = client.config("limit", 100u32).await?;
    /// let (value, revision) = limit.current();
    /// assert_eq!((*value, revision), (100, limit.revision()));
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn current(&self) -> (Arc<T>, Revision) {
        self.local.current()
    }

    /// The revision at which the current value was written; 0 if the value does not come from the key, but is the
    /// `default` that was passed to `Client::config`.
    #[must_use]
    pub fn revision(&self) -> Revision {
        self.local.revision()
    }

    /// Why the stored value does not decode or fails the check; `None` if it is good.
    #[must_use]
    pub fn last_error(&self) -> Option<Error> {
        self.local.last_error()
    }

    /// Why this copy of the value gets no more updates; `None` while it is kept current. This is the error that
    /// [`changed`](Self::changed) returns. To get the current value again, open it with a new client.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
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
        self.local.ended()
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
        self.local.is_stale()
    }

    /// Waits until the value has changed since the last call on this clone, or since the clone was made. Returns the
    /// new value. Several changes may be reported as one. A stored value that is refused is not reported.
    ///
    /// Writing the same bytes again is no change, so `changed` keeps waiting. There is one exception, so that `set`
    /// followed by `changed` returns: a clone's first `changed` also reports that clone's own write.
    ///
    /// # Errors
    ///
    /// The value does not change any more after an error:
    ///
    /// - [`Closed`](crate::ErrorKind::Closed) if the node or client was shut down;
    /// - the cause, if the node in this process has failed or was removed from the group;
    /// - [`GroupMismatch`](Reason::GroupMismatch) if another group now answers at the endpoints.
    ///
    /// Other failures may be transient, so the client retries and does not return them.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no change.
    pub async fn changed(&mut self) -> Result<Arc<T>> {
        self.local.changed().await
    }

    /// Lists the last valid values, the newest first, for example to see what the value was before a harmful change.
    /// The default comes last, until the history is full.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let limit = client.config_with("limit", 100u32).await?;
    /// limit.set(&200).await?;
    /// let history = limit.history().await?;
    /// assert_eq!((history[0].value, history[1].value), (200, 100));
    /// # Ok(()) }
    /// ```
    ///
    /// A value is good if it decodes and passes the check. Processes that use
    /// [`config_with`](crate::Client::config_with) add each such value: the process that has called [`set`](Self::set)
    /// at once, and otherwise a reader within about two seconds. A value is missing if it was replaced while no process
    /// ran that may write the history. The result leaves out values that fail the check of this process.
    ///
    /// # Errors
    ///
    /// The error of the group if it does not answer in time, or if the user
    /// [may not read](crate::_docs::configuration#permissions) the history.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect on the value.
    pub async fn history(&self) -> Result<Vec<ConfigVersion<T>>> {
        // Without the value in use, the second entry would be the value before the previous one.
        self.history.append_now().await;
        let mut history_entries = self.history.all_entries().await?;
        // A history from version 0.1.5 begins with an entry for the default.
        if self.history.has_room(history_entries.len())
            && let Ok(default) = self.rules.encode(&self.default)
            && history_entries.last().is_none_or(|(_, oldest)| *oldest != default)
        {
            history_entries.push((0.into(), default));
        }
        let good = history_entries.into_iter().filter_map(|(revision, stored)| {
            Some(ConfigVersion { revision, value: self.rules.decode_good(&stored).ok()? })
        });
        Ok(good.collect())
    }

    /// Rolls the configuration back to an earlier value. Writes the value that has this revision in the
    /// [history](Self::history) again, byte for byte, and returns the revision of the new write. This also replaces a
    /// refused value, and brings a deleted key back.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let limit = client.config_with("limit", 100u32).await?;
    /// limit.set(&1).await?; // a mistake
    /// limit.rollback(limit.history().await?[1].revision).await?;
    /// assert_eq!(client.get("limit").await?.expect("it is there").value, "100");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// The error of the group, or one of these, after which the value is unchanged:
    ///
    /// - [`NotInHistory`](Reason::NotInHistory) if the history has no value of this revision;
    /// - [`ValueRefused`](Reason::ValueRefused) if the value fails the check of this process, and
    ///   [`WrongType`](Reason::WrongType) if it does not decode. Another release may have accepted it;
    /// - [`KeyExpires`](Reason::KeyExpires) as for [`set`](Self::set).
    ///
    /// [`NotSaved`](Reason::NotSaved) if the value is in force, but the group's anchor lacks it.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    pub async fn rollback(&self, revision: Revision) -> Result<Revision> {
        self.history.append_now().await;
        let stored = match revision.get() {
            0 => Some(self.rules.encode(&self.default)?),
            _ => self.history.value_of(revision).await?,
        };
        let stored = stored.ok_or(Reason::NotInHistory { revision })?;
        let value = self.rules.decode_good(&stored)?;
        self.overwrite(stored, value).await
    }

    /// Stores these bytes of `value`, whatever the key has.
    async fn overwrite(&self, stored: Bytes, value: T) -> Result<Revision> {
        let client = self.local.client.with_reserve();
        client.sender().await_first_group(None).await?;
        let mut writer = ConditionalWriter::new(&client, &self.rules.key);
        loop {
            let (old, _) = writer.read().await?;
            let expiry = self.expiry_over(old.as_ref())?;
            if let Some(written) = writer.write(old.as_ref(), stored.clone(), expiry).await? {
                return self.finish_write(old, written, &stored, value).await;
            }
        }
    }

    /// Puts a write of this process into effect, and into the history at once. If this process is a
    /// tool that ends now, no other process might be there to add the value to the history.
    async fn finish_write(
        &self,
        old: Option<KeyValue>,
        revision: Revision,
        stored: &[u8],
        value: T,
    ) -> Result<Revision> {
        self.history.remember(revision, old.map_or(revision, |it| it.create_revision), stored);
        if let Some(updater) = self.local.updater.upgrade() {
            let mut origin = ValueOrigin::of_write(revision, stored, revision);
            origin.unknown_fields = self.rules.ignored_in(stored);
            updater.take_effect(Arc::new(value), origin);
        }
        self.local.has_written.store(true, Ordering::Relaxed);
        self.history.note_own_write(revision).await;
        self.history.append_now().await;
        // The writes of the history do not wait for the anchor themselves.
        self.local.client.saved(revision).await?;
        Ok(revision)
    }

    /// Whether each write since `revision` has stored the same bytes again. That is no conflict: a
    /// caller that waits for `changed` before its next attempt would wait for ever.
    async fn is_rewrite_of(&self, revision: Revision, entry: Option<&KeyValue>) -> Result<bool> {
        let Some(entry) = entry else { return Ok(false) };
        let mut written = entry.mod_revision;
        while written > revision {
            match self.local.client.get(&self.rules.key).at((written.get() - 1).into()).await {
                Ok(Some(before))
                    if before.value == entry.value && before.mod_revision < written =>
                {
                    written = before.mod_revision
                }
                Err(error) if error.is_retryable() => return Err(error),
                Err(error) if error.kind() == ErrorKind::Compacted => {
                    return Ok(self.local.has_used_since(revision, &entry.value));
                }
                _ => return Ok(false),
            }
        }
        Ok(written == revision)
    }

    /// Returns `false` if the anchor cannot confirm the revision, as after a recovery.
    async fn is_saved(&self, revision: Revision) -> Result<bool> {
        match self.local.client.saved(revision).await {
            Err(error) if error.kind() == ErrorKind::NotSaved => Err(error),
            saved => Ok(saved.is_ok()),
        }
    }
}

/// # Temporary values
impl<T> Config<T> {
    /// Returns a handle whose writes give the value this expiry. When the value expires, its key is
    /// deleted, and the default is in force again.
    ///
    /// ```
    /// # async fn f(limit: quorate::recipes::Config<u32>) -> quorate::Result<()> {
    /// use quorate::Expiry;
    ///
    /// limit.with_expiry(std::time::Duration::from_secs(3600)).set(&5000).await?;
    /// limit.with_expiry(Expiry::Keep).set(&4000).await?; // it ends at the same moment
    /// limit.with_expiry(Expiry::Never).set(&3000).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// Without it, [`update`](Self::update) keeps the deadline of the stored value. The calls that
    /// store a whole value fail with [`KeyExpires`](Reason::KeyExpires) if the stored one expires,
    /// because either choice could be wrong. If the key is not set, `Keep` means `Never`.
    #[must_use]
    pub fn with_expiry(&self, expiry: impl Into<Expiry>) -> Self {
        Self { expiry: Some(expiry.into()), ..self.clone() }
    }

    /// The expiry of a whole value that replaces `old`.
    fn expiry_over(&self, old: Option<&KeyValue>) -> Result<Expiry> {
        match self.expiry {
            Some(expiry) => Ok(expiry),
            None if old.is_some_and(expires) => Err(Reason::KeyExpires.into()),
            None => Ok(Expiry::Never),
        }
    }
}

impl<T: Serialize> Config<T> {
    /// Stores the value, and returns the write's revision. [`get`](Self::get) then has the value, or
    /// a newer one. Other processes see it a moment later.
    ///
    /// This is [an edit](crate::_docs::maps#what-an-edit-keeps): it stores each field of `T`, and
    /// keeps the stored data that `T` does not know. [`replace`](Self::replace) drops that data.
    /// If the same bytes are stored already, it returns their revision. It writes them again only
    /// if the expiry changes, or if an [anchor](crate::_docs::anchor) cannot confirm that it has them.
    ///
    /// # Errors
    ///
    /// [`WrongType`](Reason::WrongType) if the JSON form of the value could not be decoded, as with an infinite
    /// number, or if unknown data cannot be kept; [`ValueRefused`](Reason::ValueRefused) if the value
    /// fails the check; [`DeadlinePassed`](Reason::DeadlinePassed) if other writes of the key
    /// outlast the timeout of the client; [`KeyExpires`](Reason::KeyExpires) if the stored value
    /// expires, unless the handle is from [`with_expiry`](Self::with_expiry). Nothing is stored then.
    /// [`NotSaved`](Reason::NotSaved) if the value is in force, but the group's anchor lacks it.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let mut limit = client.config("limit", 100u32).await?;
    /// limit.set(&200).await?;
    /// assert_eq!(*limit.changed().await?, 200);
    /// # Ok(()) }
    /// ```
    pub async fn set(&self, value: &T) -> Result<Revision> {
        let client = self.local.client.with_reserve();
        let key = &self.rules.key;
        let (_, decoded) = self.rules.to_stored(value)?;
        client.sender().await_first_group(None).await?;
        let mut writer = ConditionalWriter::new(&client, key);
        loop {
            let (old, _) = writer.read().await?;
            let stored = self.rules.encode_over(value, old.as_ref().map(|kv| &kv.value[..]))?;
            let seen = revision_of(old.as_ref());
            let expiry = self.expiry_over(old.as_ref())?;
            if old.as_ref().is_some_and(|kv| is_stored(kv, &stored, expiry)) {
                writer.turn.end();
                if self.is_saved(seen).await? {
                    return self.finish_write(old, seen, &stored, decoded).await;
                }
            }
            if let Some(written) = writer.write(old.as_ref(), stored.clone(), expiry).await? {
                return self.finish_write(old, written, &stored, decoded).await;
            }
        }
    }

    /// Changes a part of the value, and returns the value after that. No concurrent change is lost.
    ///
    /// ```
    /// # async fn f(limit: quorate::recipes::Config<u32>) -> quorate::Result<()> {
    /// let raised = limit.update(|limit| *limit += 10).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// `edit` gets the stored value, or the default if the key is not set. It runs again after a
    /// conflict. If it changes nothing, and the stored value has all fields of `T`, nothing is
    /// written. So an update of a key that is not set stores the whole value, even the default.
    /// A value that expires keeps its deadline.
    ///
    /// # Errors
    ///
    /// Those of [`set`](Self::set), except `KeyExpires`. `WrongType` or `ValueRefused` also if the stored value is
    /// refused: overwrite it with [`replace`](Self::replace).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    pub async fn update(&self, mut edit: impl FnMut(&mut T)) -> Result<T> {
        let client = self.local.client.with_reserve();
        let key = &self.rules.key;
        client.sender().await_first_group(None).await?;
        let mut writer = ConditionalWriter::new(&client, key);
        loop {
            let (old, read_at) = writer.read().await?;
            let before = old.as_ref().map(|kv| kv.value.clone());
            let mut value = match &before {
                Some(before) => self.rules.decode_good(before)?,
                None => self.rules.decode_good(&self.rules.encode(&self.default)?)?,
            };
            let begun = before.as_ref().map(|before| Edit::of_read(Codec::Json, before, &value));
            edit(&mut value);
            let stored = self.rules.encode_edit(&value, begun.as_ref())?;
            let expiry = self.expiry.unwrap_or(Expiry::Keep);
            if old.as_ref().is_some_and(|kv| is_stored(kv, &stored, expiry)) {
                writer.turn.end();
                if client.is_read_saved(read_at, client.sender().timeout()).await? {
                    return Ok(value);
                }
                writer.pause_after_conflict().await?;
                continue;
            }
            let decoded = self.rules.decode_good(&stored)?;
            if let Some(written) = writer.write(old.as_ref(), stored.clone(), expiry).await? {
                return self.finish_write(old, written, &stored, decoded).await.map(|_| value);
            }
        }
    }

    /// Stores the value like [`set`](Self::set), but drops the fields that `T` does not know.
    ///
    /// # Errors
    ///
    /// As for `set`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    pub async fn replace(&self, value: &T) -> Result<Revision> {
        let (stored, decoded) = self.rules.to_stored(value)?;
        self.overwrite(stored, decoded).await
    }

    /// Stores `value` like [`set`](Self::set), if the stored bytes have not changed since the write
    /// at `revision`. Returns whether `value` was stored.
    ///
    /// Use the revision that [`current`](Self::current) has returned together with the old value. With a newer revision
    /// you could overwrite a change that you have not seen.
    ///
    /// # Errors
    ///
    /// [`WrongType`](Reason::WrongType) or [`ValueRefused`](Reason::ValueRefused) if `value` or the stored value does not
    /// decode, or fails the check. For the stored value a retry cannot succeed: `current` returns the revision of the
    /// last known good value, not that of the key's last write. Overwrite the stored value with
    /// [`replace`](Self::replace). [`NotSaved`](Reason::NotSaved) if the value is in force, but the group's anchor
    /// lacks it. [`KeyExpires`](Reason::KeyExpires) as for `set`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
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
        let (client, key) = (&self.local.client, &self.rules.key);
        let (_, decoded) = self.rules.to_stored(value)?;
        loop {
            let old = client.get(key).await?;
            let seen = revision_of(old.as_ref());
            if seen != revision && !self.is_rewrite_of(revision, old.as_ref()).await? {
                if let Some(old) = old.filter(|_| self.last_error().is_some()) {
                    self.rules.decode_good(&old.value)?;
                }
                return Ok(false);
            }
            let stored = self.rules.encode_over(value, old.as_ref().map(|kv| &kv.value[..]))?;
            // If this fails, the other write may have stored the same bytes, so read again.
            let expiry = self.expiry_over(old.as_ref())?;
            if let Some(written) =
                put_over(&client.with_reserve(), key, old.as_ref(), stored.clone(), expiry).await?
            {
                return self.finish_write(old, written, &stored, decoded).await.map(|_| true);
            }
        }
    }
}

/// The attempts of one call to read the key, and to write it if it is unchanged.
struct ConditionalWriter<'a> {
    client: &'a Client,
    key: &'a str,
    turn: KeyTurn<'a>,
    first_conflict: Option<Instant>,
}

impl<'a> ConditionalWriter<'a> {
    fn new(client: &'a Client, key: &'a str) -> Self {
        Self { client, key, turn: KeyTurn::of_key(client, key.as_bytes()), first_conflict: None }
    }

    /// Returns the entry, and the revision of the read.
    async fn read(&mut self) -> Result<(Option<KeyValue>, Revision)> {
        self.turn.take().await?;
        self.turn.during(self.client.get(self.key).with_revision()).await
    }

    /// Returns `None` if the key is no longer `old`, and there is time for another attempt.
    async fn write(
        &mut self,
        old: Option<&KeyValue>,
        stored: Bytes,
        expiry: Expiry,
    ) -> Result<Option<Revision>> {
        let write = put_over(self.client, self.key, old, stored, expiry).into_future();
        let is_unchanged = [Compare::mod_revision(self.key).equals(revision_of(old))];
        if let Some(written) = self.turn.during_write(&is_unchanged, write).await? {
            self.turn.end();
            return Ok(Some(written));
        }
        self.pause_after_conflict().await.map(|()| None)
    }

    async fn pause_after_conflict(&mut self) -> Result<()> {
        let waited = self.first_conflict.get_or_insert_with(Instant::now).elapsed();
        if waited > self.client.sender().timeout() {
            return Err(Reason::DeadlinePassed { waited }.into());
        }
        let pause = self.turn.note_loss();
        self.turn.pause(pause).await;
        Ok(())
    }
}

/// The request that writes `stored` if the key still is `old`.
fn put_over<'a>(
    client: &'a Client,
    key: &str,
    old: Option<&KeyValue>,
    stored: Bytes,
    expiry: Expiry,
) -> PutIf<'a> {
    let put = client.update_if(key, revision_of(old), stored);
    // A missing key has nothing to keep.
    if old.is_none() && expiry == Expiry::Keep { put } else { put.expiry(expiry) }
}

/// A value that 0.2 has stored with a time to live has a lease.
fn expires(entry: &KeyValue) -> bool {
    entry.expires_at.is_some() || entry.lease.is_some()
}

/// Whether a write of `stored` with `expiry` would change nothing.
fn is_stored(entry: &KeyValue, stored: &[u8], expiry: Expiry) -> bool {
    entry.value == stored
        && (expiry == Expiry::Keep || (expiry == Expiry::Never && !expires(entry)))
}

fn revision_of(entry: Option<&KeyValue>) -> Revision {
    entry.map_or(0.into(), |it| it.mod_revision)
}
