//! Reads the entries of a [`Map`] in pages or as a stream, forwards or backwards from any key.

use super::map::{Map, MapEntry};
use crate::client::RangeRead;
use crate::client::pages::first_after;
use crate::error::{Error, Reason, Result};
use crate::types::{Consistency, KeyRange, Revision};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A request that reads a range of the entries of a [`Map`]. Returned by [`Map::range`].
///
/// Await it for one [`MapPage`], or call [`stream`](Self::stream) for all entries. A page costs
/// only its own entries, wherever it begins.
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// let ports = client.map::<u16>("ports/");
/// let first = ports.range().limit(100).await?;
/// if let Some(last) = &first.next {
///     let second = ports.range().after(last.as_str()).limit(100).await?;
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct MapRange<'a, T> {
    map: &'a Map<T>,
    prefix: String,
    start: Option<Start>,
    is_descending: bool,
    limit: Option<u32>,
    at: Option<Revision>,
    consistency: Consistency,
}

#[derive(Debug)]
struct Start {
    /// With the prefix of the map.
    key: Vec<u8>,
    is_included: bool,
}

/// A page of the entries of a [`Map`], read at one revision. Returned by [`MapRange`].
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct MapPage<T> {
    /// The entries, in the requested order.
    pub entries: Vec<MapEntry<T>>,
    /// The keys of this page whose values are no `T`, as when a newer release has written a new
    /// variant. They count towards the limit, and serde leaves them out.
    #[serde(skip)]
    pub unreadable: Vec<(String, Error)>,
    /// If further entries follow, pass this key to [`after`](MapRange::after).
    pub next: Option<String>,
    /// Pass this to [`at`](MapRange::at) to read the further pages from the same state.
    pub revision: Revision,
}

/// # Pages and ranges
impl<T> Map<T> {
    /// Reads entries in the order of their keys. [`MapRange`] has an example.
    pub fn range(&self) -> MapRange<'_, T> {
        MapRange {
            map: self,
            prefix: String::new(),
            start: None,
            is_descending: false,
            limit: None,
            at: None,
            consistency: Consistency::default(),
        }
    }
}

impl<'a, T> MapRange<'a, T> {
    /// Begins with the entry that follows `key` in the direction of the read. The key need not
    /// exist. `None` begins with the first entry.
    pub fn after<'k>(mut self, key: impl Into<Option<&'k str>>) -> Self {
        self.start = key.into().map(|key| Start { key: self.map.key(key), is_included: false });
        self
    }

    /// Like [`after`](Self::after), but includes `key` itself.
    pub fn from(mut self, key: &str) -> Self {
        self.start = Some(Start { key: self.map.key(key), is_included: true });
        self
    }

    /// Reads only the keys that begin with `prefix`, which follows the prefix of the map.
    pub fn prefix(mut self, prefix: &str) -> Self {
        prefix.clone_into(&mut self.prefix);
        self
    }

    /// Reads backwards, from the last key.
    pub fn descending(mut self) -> Self {
        self.is_descending = true;
        self
    }

    /// Returns at most this many entries. Zero is an error. A page also ends at
    /// [`PAGE_BYTES_MAX`](crate::limits::PAGE_BYTES_MAX).
    pub fn limit(mut self, entries: u32) -> Self {
        self.limit = Some(entries);
        self
    }

    /// Reads the entries as they were at `revision`.
    pub fn at(mut self, revision: Revision) -> Self {
        self.at = Some(revision);
        self
    }

    /// Sets how fresh the answer must be. The default is [`Consistency::Linearizable`].
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// `None` if no key can match. A member would refuse such a range.
    fn read(&self) -> Result<Option<RangeRead<'a>>> {
        // For the member zero means no limit, so a handler's `?limit=0` would return the whole map.
        if self.limit == Some(0) {
            let detail = "the limit of a page is 0: ask for at least one entry".to_owned();
            return Err(Reason::BadOption { detail }.into());
        }
        let mut keys = KeyRange::prefix(self.map.key(&self.prefix));
        if let Some(Start { key, is_included }) = &self.start {
            // A range includes its start and excludes its end.
            let is_above_key = *is_included == self.is_descending;
            let bound = if is_above_key { first_after(key) } else { key.clone().into() };
            if self.is_descending {
                keys.end = keys.end.into_iter().chain([bound]).min();
            } else {
                keys.start = keys.start.max(bound);
            }
        }
        if keys.is_empty() {
            return Ok(None);
        }
        let mut read = self.map.client.range(keys);
        if self.is_descending {
            read = read.descending();
        }
        if let Some(revision) = self.at {
            read = read.at(revision);
        }
        Ok(Some(read.limit(self.limit.unwrap_or(0)).consistency(self.consistency)))
    }
}

impl<T: DeserializeOwned + Send + 'static> MapRange<'_, T> {
    /// Returns all entries as they were at one revision, and holds one page in memory at a time.
    ///
    /// An entry that is no `T` yields [`WrongType`](crate::Reason::WrongType), and the stream goes
    /// on. It ends after any other error, as [`RangeRead::stream`] does.
    #[must_use = "a stream does nothing until it is polled"]
    pub fn stream(self) -> BoxStream<'static, Result<MapEntry<T>>> {
        let map = self.map.clone();
        match self.read() {
            Ok(Some(read)) => read.stream().map(move |kv| map.entry_of(&kv?)).boxed(),
            Ok(None) => stream::empty().boxed(),
            Err(error) => stream::iter([Err(error)]).boxed(),
        }
    }
}

impl<T: DeserializeOwned> MapRange<'_, T> {
    async fn page(mut self) -> Result<MapPage<T>> {
        let map = self.map;
        let (mut entries, mut unreadable, mut next) = (Vec::new(), Vec::new(), None);
        while let Some(read) = self.read()? {
            let page = read.await?;
            self.at.get_or_insert(page.revision);
            for kv in &page.entries {
                match map.entry_of(kv) {
                    Ok(entry) => entries.push(entry),
                    Err(error) => {
                        map.client
                            .warn("a page of a map lacks an entry that cannot be read", &error);
                        unreadable.push((map.name_of(&kv.key), error));
                    }
                }
            }
            let (true, Some(last)) = (page.more, page.entries.last()) else { break };
            if let Ok(name) = str::from_utf8(&last.key[map.prefix.len()..]) {
                next = Some(name.to_owned());
                break;
            }
            // No text names this key, so the page goes on to the next one. This key was unreadable,
            // so the page still has no more entries than its limit.
            self.start = Some(Start { key: last.key.to_vec(), is_included: false });
            self.limit = Some(1);
        }
        let revision = match self.at {
            Some(revision) => revision,
            None => map.client.txn().consistency(self.consistency).await?.revision,
        };
        Ok(MapPage { entries, unreadable, next, revision })
    }
}

impl<'a, T: DeserializeOwned + Send> IntoFuture for MapRange<'a, T> {
    type Output = Result<MapPage<T>>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.page())
    }
}
