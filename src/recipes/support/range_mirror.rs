//! An untyped mirror of a key range: a local copy that a watch keeps current. It is for a recipe that waits under a
//! session until the range is in a certain state.
//!
//! Unlike a mirror it has no task, and opens its watch only when the recipe first has to wait. Each call fails when the
//! session is lost.
//!
//! Invariant: the entries are those of one revision. They may be stale, so a write that depends on them compares them.

use super::range_watch::{RangeUpdate, RangeWatch};
use super::retry::until_answered;
use super::session_key::SessionKey;
use crate::client::{Codec, Session};
use crate::error::Result;
use crate::types::{Compare, Event, KeyRange, KeyValue};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::ops::Bound;

pub(crate) struct RangeMirror {
    session: Session,
    entries: BTreeMap<Bytes, KeyValue>,
    watch: RangeWatch,
}

impl RangeMirror {
    pub(crate) async fn read(session: &Session, range: KeyRange) -> Result<Self> {
        let read = || session.client().range(range.clone()).read_all();
        let (entries, revision) = until_answered(session, read).await?;
        let watch = RangeWatch::for_caller(session.client(), vec![range], revision.next());
        Ok(Self { session: session.clone(), entries: by_key(entries), watch })
    }

    /// Waits for the next change, and applies it. After a compaction, there may have been none.
    ///
    /// Cancel safe: no change is lost if the future is dropped.
    pub(crate) async fn changed(&mut self) -> Result<()> {
        let changes = match self.session.unless_lost(Box::pin(self.watch.next())).await?? {
            RangeUpdate::Changes(changes) => changes,
            RangeUpdate::Reread(entries, _) => {
                self.entries = by_key(entries);
                return Ok(());
            }
        };
        for event in changes.events {
            match event {
                Event::Put { kv, .. } => self.entries.insert(kv.key.clone(), kv),
                Event::Delete { key, .. } => self.entries.remove(&key),
            };
        }
        Ok(())
    }

    pub(crate) fn get(&self, key: impl AsRef<[u8]>) -> Option<&KeyValue> {
        self.entries.get(key.as_ref())
    }

    /// The entries whose keys begin with `prefix`, in the order of their keys.
    pub(crate) fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a KeyValue> {
        let from =
            self.entries.range::<[u8], _>((Bound::Included(prefix.as_bytes()), Bound::Unbounded));
        from.map(|(_, kv)| kv).take_while(|kv| kv.key.starts_with(prefix.as_bytes()))
    }

    /// The condition that `key` is still as in this mirror.
    pub(crate) fn unchanged(&self, key: &str) -> Compare {
        Compare::mod_revision(key).equals(self.get(key).map_or(0, |kv| kv.mod_revision.get()))
    }
}

pub(crate) fn by_key(entries: Vec<KeyValue>) -> BTreeMap<Bytes, KeyValue> {
    entries.into_iter().map(|kv| (kv.key.clone(), kv)).collect()
}

/// Whether `entries` has `own`, under the lease of its session.
pub(crate) fn is_stored(own: &SessionKey, entries: &BTreeMap<Bytes, KeyValue>) -> bool {
    let stored = entries.get(own.key()).map(|kv| (kv.create_revision, kv.lease));
    stored == Some((own.created(), Some(own.session().lease_id())))
}

/// Decodes the JSON value of an entry.
pub(crate) fn from_json<T: DeserializeOwned>(kv: &KeyValue) -> Result<T> {
    Codec::Json.decode(&kv.key, &kv.value)
}

/// The decimal number that follows `prefix` in `key`, up to a slash or the end of the key.
pub(crate) fn number_after<T: std::str::FromStr>(prefix: &str, key: &[u8]) -> Option<T> {
    str::from_utf8(key).ok()?.strip_prefix(prefix)?.split('/').next()?.parse().ok()
}
