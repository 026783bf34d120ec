//! Requests that only read: keys, ranges, and the status of a member.
//!
//! Reads do not enter the log. The application chooses how fresh an answer must be. An answer is never older than the
//! newest revision that the client has already seen.

use super::Client;
use super::answers::{malformed, single_result, unexpected};
use super::pages::{BEGUN_ANEW_MAX, Pages};
use super::sender::{Freshness, request};
use crate::api::{Request, Response};
use crate::error::{ErrorKind, Result};
use crate::types::{
    Consistency, GetOp, KeyRange, KeyValue, OpKind, OpResult, Page, RangeOp, Revision, Shows,
    SortBy, Status, TxnOp,
};
use bytes::Bytes;
use futures::stream::BoxStream;
use std::sync::Arc;
use std::time::Duration;

/// Adds the methods `consistency` and `min_revision` to a type of read request.
macro_rules! read {
    ($name:ident) => {
        impl $name<'_> {
            /// Sets how fresh the answer must be. The default is [`Consistency::Linearizable`].
            pub fn consistency(mut self, consistency: Consistency) -> Self {
                self.fresh.consistency = consistency;
                self
            }

            /// Makes the answering member wait until it has applied `revision`. This works with every consistency
            /// level.
            pub fn min_revision(mut self, revision: Revision) -> Self {
                self.fresh.revision_min = Some(revision);
                self
            }
        }
    };
}

/// # Reading keys
impl Client {
    /// Reads a key.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let written = client.put("greeting", "hello").await?;
    /// let kv = client.get("greeting").await?.expect("it was just written");
    /// assert_eq!((&kv.value[..], kv.mod_revision), (&b"hello"[..], written));
    /// assert_eq!(client.get("nothing").await?, None);
    /// # Ok(()) }
    /// ```
    pub fn get(&self, key: impl AsRef<[u8]>) -> Get<'_> {
        let op = GetOp { key: Bytes::copy_from_slice(key.as_ref()), at: None };
        Get { client: self, op, fresh: Freshness::default(), timeout: None }
    }

    /// Reads a range of keys.
    ///
    /// The [`Page`] has all entries up to the [limit](RangeRead::limit), at one revision.
    /// [`stream`](RangeRead::stream) reads a range that is too large for the memory.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// use quorate::{KeyRange, SortBy};
    ///
    /// client.put("jobs/b", "").await?;
    /// client.put("jobs/a", "").await?;
    /// let jobs = KeyRange::prefix("jobs/");
    /// let newest = client.range(jobs).sort(SortBy::CreateRevision).descending().limit(1).await?;
    /// assert_eq!((newest.entries[0].key.as_ref(), newest.count), (&b"jobs/a"[..], 2));
    /// # Ok(()) }
    /// ```
    pub fn range(&self, range: impl Into<KeyRange>) -> RangeRead<'_> {
        let op = RangeOp::new(range.into());
        RangeRead {
            client: self,
            op,
            counts_rest: false,
            fresh: Freshness::default(),
            timeout: None,
        }
    }
}

/// A request that reads a key. Returned by [`Client::get`].
///
/// Returns `None` if the key does not exist.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::Consistency;
///
/// let first = client.put("greeting", "hello").await?;
/// client.put("greeting", "goodbye").await?;
/// let before = client.get("greeting").at(first).await?;
/// assert_eq!(before.expect("it existed then").value, "hello");
/// // Perhaps old on another member, but never older than what this client has seen.
/// let quick = client.get("greeting").consistency(Consistency::Serializable).await?;
/// assert_eq!(quick.expect("it exists").value, "goodbye");
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Get<'a> {
    client: &'a Client,
    op: GetOp,
    fresh: Freshness,
    timeout: Option<Duration>,
}
request!(Get -> Option<KeyValue>);
read!(Get);

impl Get<'_> {
    /// Reads the key as it was at `revision`.
    pub fn at(mut self, revision: Revision) -> Self {
        self.op.at = Some(revision);
        self
    }

    async fn send(self) -> Result<Option<KeyValue>> {
        Ok(self.with_revision().await?.0)
    }

    /// Also returns the revision of the state that was read.
    pub(crate) async fn with_revision(self) -> Result<(Option<KeyValue>, Revision)> {
        let txn = TxnOp::single(OpKind::Get(self.op));
        match single_result(self.client.sender().query(txn, self.fresh, self.timeout).await?)? {
            (revision, OpResult::Get(found)) => Ok((found, revision)),
            _ => Err(malformed("outcome of a get")),
        }
    }
}

/// A request that reads a range of keys. Returned by [`Client::range`].
///
/// Returns a [`Page`] with all entries, or with as many as the [limit](Self::limit) allows. Its
/// field [`more`](Page::more) tells whether the limit has left any out.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::KeyRange;
///
/// let ann = client.put("users/ann", "1").await?;
/// let bob = client.put("users/bob", "2").await?;
/// let users = KeyRange::prefix("users/");
///
/// let names = client.range(users.clone()).keys_only().await?;
/// assert!(names.entries.iter().all(|kv| kv.value.is_empty()));
/// let number = client.range(users.clone()).count_only().await?;
/// assert_eq!((number.count, number.entries.len()), (2, 0));
/// let newer = client.range(users.clone()).min_mod_revision(bob).await?;
/// assert_eq!(newer.entries[0].key, "users/bob");
/// let first = client.range(users).at(ann).await?;
/// assert_eq!((first.count, first.more), (1, false));
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct RangeRead<'a> {
    client: &'a Client,
    op: RangeOp,
    counts_rest: bool,
    fresh: Freshness,
    timeout: Option<Duration>,
}
request!(RangeRead -> Page);
read!(RangeRead);

impl RangeRead<'_> {
    /// Reads the range as it was at `revision`.
    pub fn at(mut self, revision: Revision) -> Self {
        self.op.at = Some(revision);
        self
    }

    /// Returns at most `entries` entries. Zero means no limit.
    ///
    /// A read in the order of keys ends with its page, however large the range is. Its
    /// [`count`](Page::count) is then the number of its entries, unless you ask
    /// [`with_count`](Self::with_count).
    pub fn limit(mut self, entries: u32) -> Self {
        self.op.limit = entries;
        self
    }

    /// Returns entries without their values.
    pub fn keys_only(mut self) -> Self {
        self.op.keys_only = true;
        self
    }

    /// Returns only the number of entries.
    pub fn count_only(mut self) -> Self {
        self.op.shows = Shows::Count;
        self
    }

    /// Also counts the keys beyond the [limit](Self::limit). The member then scans the whole range.
    pub fn with_count(mut self) -> Self {
        self.counts_rest = true;
        self
    }

    /// Sets the order of the entries. The default is the order of keys.
    pub fn sort(mut self, by: SortBy) -> Self {
        self.op.sort = by;
        self
    }

    /// Returns the entries in descending order.
    pub fn descending(mut self) -> Self {
        self.op.descending = true;
        self
    }

    /// Returns only entries whose last write was at `revision` or later.
    pub fn min_mod_revision(mut self, revision: Revision) -> Self {
        self.op.mod_revision_min = Some(revision);
        self
    }

    /// Returns only entries whose last write was at `revision` or earlier.
    pub fn max_mod_revision(mut self, revision: Revision) -> Self {
        self.op.mod_revision_max = Some(revision);
        self
    }

    /// Returns only entries whose key was created at `revision` or later.
    pub fn min_create_revision(mut self, revision: Revision) -> Self {
        self.op.create_revision_min = Some(revision);
        self
    }

    /// Returns only entries whose key was created at `revision` or earlier.
    pub fn max_create_revision(mut self, revision: Revision) -> Self {
        self.op.create_revision_max = Some(revision);
        self
    }

    /// Returns a stream of all entries as they were at one revision.
    ///
    /// The stream reads one page at a time, and holds only that page in memory. `timeout` applies to each page, and
    /// `limit` to the whole stream. With a sort order other than by key, the stream first reads all entries into
    /// memory, and `timeout`, if it was set, applies to that whole read.
    ///
    /// The stream ends after its first error. It fails with [`Compacted`](crate::ErrorKind::Compacted) if its revision
    /// is compacted before it has read everything.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// use futures::TryStreamExt;
    /// use quorate::KeyRange;
    ///
    /// client.put("users/ann", "1").await?;
    /// client.put("users/bob", "2").await?;
    /// let mut users = client.range(KeyRange::prefix("users/")).stream();
    /// while let Some(user) = users.try_next().await? {
    ///     println!("{:?}", user.key);
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use = "a stream does nothing until it is polled"]
    pub fn stream(self) -> BoxStream<'static, Result<KeyValue>> {
        self.pages().entries()
    }

    /// Reads all entries into memory, and also returns the revision of the read. A watch from the next revision yields
    /// all later changes. `timeout`, if it was set, applies to the whole read.
    ///
    /// # Errors
    ///
    /// The same as for one page. After a compaction between two pages, the read restarts a few times before it fails.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future changes nothing.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// let (jobs, revision) = client.range("jobs/".."jobs0").read_all().await?;
    /// let later = client.watch("jobs/".."jobs0").from(revision.next()).await?;
    /// # Ok(()) }
    /// ```
    pub async fn read_all(self) -> Result<(Vec<KeyValue>, Revision)> {
        self.pages().read_all().await
    }

    pub(crate) fn pages(self) -> Pages {
        Pages::new(self.client.sender().clone(), self.op, self.fresh, self.timeout)
    }

    async fn send(mut self) -> Result<Page> {
        let RangeOp { limit, sort, shows, .. } = self.op;
        let ends_early =
            limit > 0 && sort == SortBy::Key && shows == Shows::Both && !self.counts_rest;
        if ends_early {
            self.op.shows = Shows::Entries;
        }
        let mut page = self.read_page().await?;
        if ends_early {
            page.count = page.entries.len() as u64;
        }
        Ok(page)
    }

    async fn read_page(&self) -> Result<Page> {
        let sender = self.client.sender();
        let mut begun_anew = 0;
        loop {
            let txn = TxnOp::single(OpKind::Range(self.op.clone()));
            let (_, result) = single_result(sender.query(txn, self.fresh, self.timeout).await?)?;
            let OpResult::Range(mut page) = result else {
                return Err(malformed("outcome of a range read"));
            };
            page.mark_cut_off(self.op.limit);
            if !page.is_cut_off || self.op.shows == Shows::Count {
                return Ok(page);
            }
            let may_begin_anew = self.op.at.is_none() && begun_anew < BEGUN_ANEW_MAX;
            match Box::pin(Pages::complete(sender, self.op.clone(), &mut page, self.timeout)).await
            {
                Err(error) if error.kind() == ErrorKind::Compacted && may_begin_anew => {}
                completed => return completed.map(|()| page),
            }
            begun_anew += 1;
        }
    }
}

/// A request that reads the status of a member. Returned by [`Client::status`].
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// let healthy = client.status().timeout(std::time::Duration::from_secs(1)).await.is_ok();
/// assert!(healthy);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct StatusRead<'a> {
    pub(super) client: &'a Client,
    pub(super) timeout: Option<Duration>,
}
request!(StatusRead -> Status);

impl StatusRead<'_> {
    async fn send(self) -> Result<Status> {
        match self.client.sender().call_with_retry(Request::Status, self.timeout).await? {
            Response::Status(status) => {
                self.client.sender().observe_revision(status.revision);
                Ok(Arc::unwrap_or_clone(status))
            }
            other => Err(unexpected(&other)),
        }
    }
}
