//! A typed map: keys with a common prefix, and values of one type.
//!
//! By default values are stored as JSON. Operators can read and edit them, and a type can get a new field without
//! rewriting the stored values.
//!
//! ```text
//! client.map::<Flag>("flags/").put("dark-mode", &Flag { on: true })
//!        key    flags/dark-mode
//!        value  {"on":true}
//! ```

use super::answers::with_total_wait;
use super::value::{Codec, Edit, wrong_type};
use super::{Client, Commit, KeyTurn};
use crate::error::{DefaultsTo, Error, Reason, Result, WorkError};
use crate::types::{Compare, Consistency, Expiry, KeyRange, KeyValue, LeaseId, Op, Revision};
use bytes::Bytes;
use futures::TryFutureExt;
use serde::{Serialize, de::DeserializeOwned};
use std::fmt;
use std::marker::PhantomData;
use std::slice::from_ref;
use std::time::{Duration, SystemTime};
use tokio::time::Instant;

/// A typed table: the keys with a common prefix, whose values all have the type `T`. Returned by
/// [`Client::map`].
///
/// Values are stored as JSON, unless another [codec](Self::codec) is set. A write fails if the value could not be read
/// back unchanged, for example an infinite number in JSON. See [`Codec`] for what each codec can store.
/// [The typed store](crate::_docs::maps) shows pages, expiry, changes, mirrors and indexes.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Flag {
///     on: bool,
/// }
///
/// let flags = client.map::<Flag>("flags/");
/// flags.put("dark-mode", &Flag { on: true }).await?;
/// flags.update("dark-mode", |flag| flag.map(|flag| Flag { on: !flag.on })).await?;
/// assert!(flags.get("dark-mode").await?.is_some_and(|flag| !flag.on));
///
/// for (name, flag) in flags.entries().await? {
///     println!("{name}: {}", flag.on);
/// }
/// assert!(flags.delete("dark-mode").await?);
/// # Ok(()) }
/// ```
///
/// # Methods by task
///
/// | task | methods |
/// |---|---|
/// | read | [`get`](Self::get), [`entry`](Self::entry), [`entries`](Self::entries), [`range`](Self::range) |
/// | write or delete | [`put`](Self::put), [`delete`](Self::delete) |
/// | read, change and write atomically | [`update`](Self::update), [`try_update`](Self::try_update) |
/// | write under a condition | [`put_if_absent`](Self::put_if_absent), [`update_if`](Self::update_if), [`delete_if`](Self::delete_if) |
/// | let entries expire | [`put_with_ttl`](Self::put_with_ttl), [`put_with_expiry`](Self::put_with_expiry), [`put_leased`](Self::put_leased), [`set_ttl`](Self::set_ttl), [`set_expiry`](Self::set_expiry), [`time_to_live`](Self::time_to_live) |
/// | set options | [`codec`](Self::codec), [`ttl`](Self::ttl), [`drop_unknown_fields`](Self::drop_unknown_fields) |
/// | take part in a transaction | [`get_in`](Self::get_in), [`entries_in`](Self::entries_in), [`put_in`](Self::put_in), [`set_ttl_in`](Self::set_ttl_in), [`set_expiry_in`](Self::set_expiry_in), [`delete_in`](Self::delete_in) |
/// | follow changes | [`watch`](Self::watch) |
/// | cache all entries in memory | [`mirror`](Self::mirror), [`mirror_with`](Self::mirror_with) |
pub struct Map<T> {
    pub(super) client: Client,
    pub(super) prefix: Bytes,
    codec: Codec,
    keeps_unknown_fields: bool,
    ttl: Option<Duration>,
    _of: PhantomData<fn() -> T>,
}

/// An entry of a [`Map`], with the revision of its last write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MapEntry<T> {
    /// The key, without the prefix of the map.
    pub key: String,
    /// The value.
    pub value: T,
    /// The revision of the last write. It serves as an ETag: [`Map::update_if`] and
    /// [`Map::delete_if`] change the entry only while it has this revision.
    pub revision: Revision,
    /// The [deadline](Expiry) of the key. serde leaves this field out.
    #[serde(skip)]
    pub expires_at: Option<SystemTime>,
}

impl<T> Clone for Map<T> {
    fn clone(&self) -> Self {
        let (client, prefix) = (self.client.clone(), self.prefix.clone());
        Self { client, prefix, ..*self }
    }
}

impl<T> fmt::Debug for Map<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Map").field("prefix", &self.prefix).finish_non_exhaustive()
    }
}

/// # Typed maps
impl Client {
    /// Returns a typed map of the keys that begin with `prefix`. Its values have the type `T`.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let ports = client.map::<u16>("ports/");
    /// ports.put("http", &80).await?;
    /// assert_eq!(client.get("ports/http").await?.expect("it is there").value, "80");
    /// # Ok(()) }
    /// ```
    pub fn map<T>(&self, prefix: impl AsRef<[u8]>) -> Map<T> {
        let prefix = Bytes::copy_from_slice(prefix.as_ref());
        Map {
            client: self.clone(),
            prefix,
            codec: Codec::default(),
            keeps_unknown_fields: true,
            ttl: None,
            _of: PhantomData,
        }
    }
}

/// # Reading and writing entries
impl<T: Serialize + DeserializeOwned + Send> Map<T> {
    /// Reads the value of a key. Returns `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// [`WrongType`](crate::Reason::WrongType) if the stored value is not a valid `T`. That applies to all reads of a
    /// map.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn get(&self, key: &str) -> Result<Option<T>> {
        let found = self.client.get(self.key(key)).await?;
        found.map(|kv| self.decode_entry(&kv)).transpose()
    }

    /// Reads the value of a key like [`get`](Self::get), together with the revision of its last
    /// write.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn entry(&self, key: &str) -> Result<Option<MapEntry<T>>> {
        let found = self.client.get(self.key(key)).await?;
        found.map(|kv| self.entry_of(&kv)).transpose()
    }

    /// Reads the time until a key expires. Returns `None` if the key does not exist, or never
    /// expires. This takes two requests: [`entry`](Self::entry) gives the deadline with one.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn time_to_live(&self, key: &str) -> Result<Option<Duration>> {
        let Some(found) = self.client.get(self.key(key)).await? else { return Ok(None) };
        if let Some(deadline) = found.expires_at {
            let now = self.client.group_time().await?;
            return Ok(Some(deadline.duration_since(now).unwrap_or_default()));
        }
        let Some(lease) = found.lease else { return Ok(None) };
        let status = self.client.lease_time_to_live(lease).without_keys().await?;
        // The lease may have ended since the read.
        Ok(Some(status.map_or(Duration::ZERO, |status| status.remaining)))
    }

    /// Replaces the whole entry, and returns the revision of the write. The key then has the map's
    /// [time to live](Self::ttl), or none. [`update`](Self::update) keeps the expiry, and the
    /// fields that `T` does not know.
    ///
    /// # Errors
    ///
    /// [`WrongType`](crate::Reason::WrongType) if the value could not be read back: the client encodes it, decodes it
    /// again, and refuses it if that fails or a part of the value is missing. In that case nothing is written. Every
    /// method that writes a value makes this check.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    pub async fn put(&self, key: &str, value: &T) -> Result<Revision> {
        let put = self.client.put(self.key(key), self.codec.encode_readable(value)?);
        put.expiry(self.default_expiry()).await
    }

    /// Writes an entry like [`put`](Self::put) if the key does not exist, and otherwise returns
    /// `None`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    pub async fn put_if_absent(&self, key: &str, value: &T) -> Result<Option<Revision>> {
        let put = self.client.put_if_absent(self.key(key), self.codec.encode_readable(value)?);
        put.expiry(self.default_expiry()).await
    }

    /// Writes a value if the entry's last write was at `revision`, which is a compare-and-swap. Like
    /// [`update`](Self::update), it keeps the expiry and the fields that `T` does not know. Returns the new revision,
    /// or `None` if the entry has been written or deleted since. Revision 0 stands for a key that does not exist.
    /// Unlike `update`, it also writes a value that is unchanged.
    ///
    /// ```
    /// # async fn f(seats: quorate::Map<u32>) -> quorate::Result<()> {
    /// if let Some(entry) = seats.entry("row 7").await? {
    ///     let is_written = seats.update_if("row 7", entry.revision, &12).await?.is_some();
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`get`](Self::get) and [`put`](Self::put), and `WrongType` as for `update`.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    pub async fn update_if(
        &self,
        key: &str,
        revision: Revision,
        value: &T,
    ) -> Result<Option<Revision>> {
        let key = self.key(key);
        let found = self.client.get(&key).await?;
        if found.as_ref().map_or(0.into(), |kv| kv.mod_revision) != revision {
            return Ok(None);
        }
        let (_, edit) = self.begin_edit(found.as_ref())?.unzip();
        let value = self.encode_edit(edit.as_ref(), value)?;
        self.put_over(&key, found.as_ref(), value).await
    }

    fn begin_edit<'a>(&self, found: Option<&'a KeyValue>) -> Result<Option<(T, Edit<'a>)>> {
        let Some(kv) = found else { return Ok(None) };
        let old = self.codec.decode(&kv.key, &kv.value)?;
        let edit = Edit::of_read(self.codec, &kv.value, &old);
        Ok(Some((old, edit.keep_unknown(self.keeps_unknown_fields))))
    }

    fn encode_edit(&self, edit: Option<&Edit<'_>>, value: &T) -> Result<Bytes> {
        edit.map_or_else(|| self.codec.encode_readable(value), |edit| edit.encode(value))
    }

    /// The request that writes `value` if the key is still as it was `found`.
    fn put_over(&self, key: &[u8], found: Option<&KeyValue>, value: Bytes) -> super::PutIf<'_> {
        match found {
            Some(kv) => self.client.update_if(key, kv.mod_revision, value).expiry(Expiry::Keep),
            None => self.client.put_if_absent(key, value).expiry(self.default_expiry()),
        }
    }

    /// Writes a value, and attaches its key to a lease. The key is deleted when the lease ends.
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
    /// # let session = client.session(std::time::Duration::from_secs(10)).await?;
    /// let addresses = client.map::<String>("workers/");
    /// addresses.put_leased("7", &"10.0.0.7:80".to_owned(), session.lease_id()).await?;
    /// session.close().await?;
    /// assert_eq!(addresses.get("7").await?, None);
    /// # Ok(()) }
    /// ```
    pub async fn put_leased(&self, key: &str, value: &T, lease: LeaseId) -> Result<Revision> {
        let (key, value) = (self.key(key), self.codec.encode_readable(value)?);
        self.client.put(key, value).lease(lease).await
    }

    /// Writes a value that the group deletes after `time`. [`update`](Self::update) does not change that time.
    ///
    /// # Errors
    ///
    /// Those of [`put`](Self::put) and of [`Put::ttl`](super::Put::ttl), which also has the guarantees.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// let codes = client.map::<u32>("login-codes/");
    /// codes.put_with_ttl("ada", &492_817, std::time::Duration::from_secs(600)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn put_with_ttl(&self, key: &str, value: &T, time: Duration) -> Result<Revision> {
        self.put_with_expiry(key, value, time).await
    }

    /// Like [`put_with_ttl`](Self::put_with_ttl), and also takes a moment, or keeps the key's deadline.
    ///
    /// # Errors
    ///
    /// Those of [`put`](Self::put) and of [`Put::expiry`](super::Put::expiry).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the write may still happen.
    pub async fn put_with_expiry(
        &self,
        key: &str,
        value: &T,
        expiry: impl Into<Expiry>,
    ) -> Result<Revision> {
        self.client.put(self.key(key), self.codec.encode_readable(value)?).expiry(expiry).await
    }

    /// Changes a value atomically: reads it, passes it to `edit`, and writes the result if the key has not been written
    /// meanwhile. Otherwise it tries again with the new value, until the timeout of the client. Returns the value that
    /// was written.
    ///
    /// `edit` gets `None` if the key does not exist, and returns `None` to delete it. It may be called several times,
    /// so it must not have side effects. The callers of one key in one process take turns, in the
    /// order of their calls. A call that is no longer polled loses its turn after 50 ms.
    ///
    /// After `Ok`, a read returns what it would after a `put` of the result. The key keeps its expiry, and stored data
    /// that `T` does not know, such as a field that a newer release has added, stays in the struct or list item that
    /// has it. [The manual](crate::_docs::maps#what-an-edit-keeps) has the rules.
    ///
    /// If `edit` leaves the value unchanged, and the stored JSON has all its fields, nothing is
    /// written: the entry keeps its revision, and no watch sees a change. With an anchor, the call
    /// still waits until that entry is saved.
    ///
    /// # Errors
    ///
    /// [`WrongType`](crate::Reason::WrongType) as for `get` and `put`, or if it is unclear where
    /// the data that `T` does not know belongs after the edit. Nothing is written then.
    ///
    /// [`DeadlinePassed`](crate::Reason::DeadlinePassed) if every attempt conflicted with another write to the key.
    /// After any error for which [`may_have_applied`](crate::Error::may_have_applied) is true, the last result of
    /// `edit` may have been written.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the last result of `edit` may still be written, at most once.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let counters = client.map::<u64>("counters/");
    /// let count = counters.update("visits", |count| Some(count.unwrap_or(0) + 1)).await?;
    /// assert_eq!(count, Some(1));
    /// # Ok(()) }
    /// ```
    pub fn update(
        &self,
        key: &str,
        mut edit: impl FnMut(Option<T>) -> Option<T> + Send,
    ) -> Commit<impl Future<Output = Result<(Option<T>, Revision)>>> {
        Commit::new(self.edit(key, move |old| Ok(edit(old))))
    }

    /// Changes a value like [`update`](Self::update), with an `edit` that can fail with [any
    /// error](crate::Work). If it fails, nothing is written.
    ///
    /// # Cancel safety
    ///
    /// As for `update`.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// let seats = client.map::<u32>("seats/");
    /// let take_one = |free: Option<u32>| free.unwrap_or(0).checked_sub(1).ok_or("sold out");
    /// seats.try_update("row 7", |free| Ok(Some(take_one(free)?))).await?;
    /// # Ok(()) }
    /// ```
    pub fn try_update<E: Into<WorkError>>(
        &self,
        key: &str,
        mut edit: impl FnMut(Option<T>) -> Result<Option<T>, E> + Send,
    ) -> Commit<impl Future<Output = Result<(Option<T>, Revision)>> + DefaultsTo<WorkError>, E>
    {
        Commit::new(self.edit(key, move |old| edit(old).map_err(Error::of_closure)))
    }

    async fn edit(
        &self,
        key: &str,
        mut edit: impl FnMut(Option<T>) -> Result<Option<T>> + Send,
    ) -> Result<(Option<T>, Revision)> {
        let key = self.key(key);
        self.client.sender().await_first_group(None).await?;
        let (began, all) = (Instant::now(), self.client.sender().timeout());
        let of_all = |error| with_total_wait(error, all);
        let mut turn = KeyTurn::of_key(&self.client, &key);
        loop {
            turn.take().await?;
            let left = || all.saturating_sub(began.elapsed());
            // Updates of one key share a save only if each builds on the unsaved value of the one
            // before. A write checks that value, and waits for its save. Any other outcome needs a
            // linearizable read.
            let is_tentative = turn.follows_open_write();
            let consistency =
                if is_tentative { Consistency::Serializable } else { Consistency::Linearizable };
            let read =
                self.client.get(&key).consistency(consistency).timeout(left()).with_revision();
            let (found, read_at) = turn.during(read).await.map_err(of_all)?;
            let edited = self.begin_edit(found.as_ref()).and_then(|begun| {
                let (old, stored) = begun.unzip();
                Ok((edit(old)?, stored))
            });
            let (new, stored) = match edited {
                Err(_) if is_tentative => continue,
                edited => edited?,
            };
            if left().is_zero() {
                return Err(Error::new(Reason::DeadlinePassed { waited: all }));
            }
            let value =
                new.as_ref().map(|new| self.encode_edit(stored.as_ref(), new)).transpose()?;
            let seen = found.as_ref().map_or(0.into(), |kv| kv.mod_revision);
            if found.as_ref().is_some_and(|kv| Some(&kv.value) == value.as_ref()) {
                if is_tentative {
                    continue;
                }
                turn.end();
                if self.client.is_read_saved(read_at, left()).await.map_err(of_all)? {
                    return Ok((new, seen));
                }
                continue;
            }
            let put = value.map(|value| self.put_over(&key, found.as_ref(), value));
            let is_unchanged = Compare::mod_revision(&key[..]).equals(seen);
            let write = async {
                let Some(put) = put else {
                    // This also deletes an absent key. That may be absent through a delete that the
                    // anchor lacks, and only the answer to a write waits for that save.
                    let delete = self.client.txn().when(is_unchanged.clone());
                    let outcome = delete.then(Op::delete(&key[..])).timeout(left()).await?;
                    return Ok(outcome.succeeded.then_some(outcome.revision));
                };
                put.timeout(left()).await
            };
            let written =
                turn.during_write(from_ref(&is_unchanged), write).await.map_err(of_all)?;
            if let Some(revision) = written {
                return Ok((new, revision));
            }
            let pause = turn.note_loss();
            if left() <= pause {
                return Err(Error::new(Reason::DeadlinePassed { waited: all }));
            }
            turn.pause(pause).await;
        }
    }

    /// Deletes a key, and returns whether it existed.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the key may still be deleted.
    pub fn delete(&self, key: &str) -> Commit<impl Future<Output = Result<(bool, Revision)>>> {
        let delete = self.client.delete(self.key(key)).with_revision();
        Commit::new(delete.map_ok(|(count, revision)| (count > 0, revision)))
    }

    /// Deletes an entry if its last write was at `revision`, and returns whether it was deleted.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the key may still be deleted.
    pub fn delete_if(
        &self,
        key: &str,
        revision: Revision,
    ) -> Commit<impl Future<Output = Result<(bool, Revision)>>> {
        Commit::new(self.client.delete_if(self.key(key), revision).with_revision())
    }

    /// Reads all keys and values at one revision, in key order. The keys are returned without the
    /// prefix.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn entries(&self) -> Result<Vec<(String, T)>> {
        let (entries, _) = self.client.range(KeyRange::prefix(&self.prefix)).read_all().await?;
        entries.iter().map(|kv| self.entry_of(kv).map(|entry| (entry.key, entry.value))).collect()
    }
}

/// # Options
impl<T> Map<T> {
    /// Sets how values are stored. All programs that use the prefix must set the same codec.
    ///
    /// ```
    /// # fn f(client: &quorate::Client) {
    /// let positions = client.map::<(f64, f64)>("positions/").codec(quorate::Codec::Bincode);
    /// # let _ = positions; }
    /// ```
    #[must_use]
    pub fn codec(self, codec: Codec) -> Self {
        Self { codec, ..self }
    }

    /// Returns a map whose entries expire: each key that it creates or [puts](Self::put) gets this
    /// time to live in the same write. An edit of an existing key keeps that key's expiry.
    /// [`Put::ttl`](super::Put::ttl) has the guarantees and the errors.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// let attempts = client.map::<u32>("logins/").ttl(std::time::Duration::from_secs(60));
    /// let in_this_minute = attempts.update("ada", |count| Some(count.unwrap_or(0) + 1)).await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn ttl(&self, time: impl Into<Option<Duration>>) -> Self {
        Self { ttl: time.into(), ..self.clone() }
    }

    /// Returns a map whose edits, such as [`update`](Self::update), drop the stored fields that `T`
    /// does not know. By default an edit keeps them. The key keeps its expiry either way. Use it
    /// for a migration that removes a field.
    #[must_use]
    pub fn drop_unknown_fields(self) -> Self {
        Self { keeps_unknown_fields: false, ..self }
    }

    /// The client, the prefix and the codec of the map.
    pub(crate) fn parts(&self) -> (&Client, &[u8], Codec) {
        (&self.client, &self.prefix, self.codec)
    }

    pub(super) fn default_expiry(&self) -> Expiry {
        self.ttl.map_or(Expiry::Never, Expiry::After)
    }

    pub(super) fn key(&self, key: &str) -> Vec<u8> {
        [&self.prefix, key.as_bytes()].concat()
    }

    /// The key without the prefix. A key that is not UTF-8 is escaped, as in `\xff`. So it can get
    /// the same name as a key with these four characters.
    pub(crate) fn name_of(&self, key: &[u8]) -> String {
        let rest = &key[self.prefix.len().min(key.len())..];
        match str::from_utf8(rest) {
            Ok(name) => name.to_owned(),
            Err(_) => rest.escape_ascii().to_string(),
        }
    }
}

impl<T: DeserializeOwned> Map<T> {
    pub(super) fn entry_of(&self, kv: &KeyValue) -> Result<MapEntry<T>> {
        let key = String::from_utf8(kv.key[self.prefix.len()..].to_vec())
            .map_err(|error| wrong_type(&kv.key, &error))?;
        Ok(MapEntry {
            key,
            value: self.decode_entry(kv)?,
            revision: kv.mod_revision,
            expires_at: kv.expires_at,
        })
    }

    /// `put` does not read the stored value, so the read before it has to warn.
    pub(super) fn decode_entry(&self, kv: &KeyValue) -> Result<T> {
        let message = "an entry has unknown fields, which `put` drops and `update` keeps";
        if !self.client.sender().runtime().warnings().may_search(
            message,
            &self.prefix,
            kv.value.len(),
        ) {
            return self.codec.decode(&kv.key, &kv.value);
        }
        let (value, ignored) = self.codec.decode_with_ignored(&kv.key, &kv.value)?;
        if !ignored.is_empty() {
            let detail = format!("{}: {:.500}", kv.key.escape_ascii(), ignored.join(", "));
            self.client.sender().runtime().warnings().warn_about(message, &self.prefix, &detail);
        }
        Ok(value)
    }

    /// Encodes a value that replaces `stored`, if there is such an entry.
    pub(super) fn encode_over(&self, value: &T, stored: Option<&[u8]>) -> Result<Bytes>
    where
        T: Serialize,
    {
        let Some(stored) = stored else { return self.codec.encode_readable(value) };
        let edit = Edit::of_stored::<T>(self.codec, stored);
        edit.keep_unknown(self.keeps_unknown_fields).encode(value)
    }
}

#[cfg(test)]
mod tests {
    use crate::client::Codec;
    use crate::client::fake::Fake;
    use crate::error::ErrorKind;
    use crate::types::LeaseId;
    use serde::{Deserialize, Serialize};

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Backend {
        #[serde(skip_serializing_if = "Option::is_none", default)]
        limit: Option<f64>,
        zones: Vec<u8>,
    }

    #[tokio::test(start_paused = true)]
    async fn map_writes_refuse_a_value_that_would_not_decode_to_the_same_value() {
        let fake = Fake::new();
        let client = fake.client();
        let infinite = || Backend { limit: Some(f64::INFINITY), zones: vec![] };
        let without = || Backend { limit: None, zones: vec![1, 9] };
        let before = fake.world().revision;
        let (json, bincode) = (client.map("a/"), client.map("b/").codec(Codec::Bincode));
        for (map, value) in [(&json, infinite as fn() -> Backend), (&bincode, without)] {
            for refused in [
                map.put("x", &value()).await.err(),
                map.put_leased("x", &value(), LeaseId::from(7)).await.err(),
                map.update("x", |_| Some(value())).await.err(),
            ] {
                let error = refused.expect("it is refused");
                assert_eq!(error.kind(), ErrorKind::Codec);
                assert!(error.to_string().contains("because of `limit`"), "{error}");
            }
        }
        assert_eq!(fake.world().revision, before, "nothing was written");
        for (map, value) in [(&json, without as fn() -> Backend), (&bincode, infinite)] {
            map.put("x", &value()).await.unwrap();
            assert_eq!(map.get("x").await.unwrap(), Some(value()));
        }
    }
}
