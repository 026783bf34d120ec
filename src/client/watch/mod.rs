//! A watch yields all changes of a range from a given revision on, in order and without a gap.
//!
//! ```text
//! history   … 41  42  43  44  45 …
//!                  └───────────────▶ client.watch(range).from(42)
//! recv()          42      44         (43 changed other keys)
//! position()      42   43    45      all changes below were delivered: resume here
//! ```
//!
//! Invariants
//! - A watch yields changes in the order of revisions, yields each of them once, and leaves out no change that matches.
//!   All changes of one revision come together.
//! - A new watch that begins at the `position()` of an old watch continues where the old watch stopped, on any member.
//! - A watch survives an outage of the group. It ends only if history was compacted beyond its position, if the client
//!   or its node was shut down, or if the serving member refuses the watch permanently, because that member has failed
//!   or was removed from the group.
//!
//! One background task receives the changes for all watches of a client (`watch/multiplexer.rs`). A slow watch delays
//! neither that task nor other watches.

mod buffer;
mod existing;
pub(super) mod handle;
mod messages;
mod multiplexer;
mod prompts;
pub(super) mod staleness;

use super::Client;
use crate::api;
use crate::error::{Error, Result};
use crate::types::{Changes, KeyRange, Revision};
use buffer::WatchBuffer;
use existing::{ListedRange, UnreceivedEntries};
use futures::future::{BoxFuture, poll_fn};
use futures::{FutureExt, Stream, select_biased};
use messages::{WatchId, WatchPlan};
use std::future::IntoFuture;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// # Watches
impl Client {
    /// Watches a key or a range of keys, from now on or from any revision that is still in the history.
    ///
    /// A client can have a million watches, and the bounds of their ranges can take 64 MiB in total. Beyond that,
    /// opening a watch fails with [`TooManyRequests`](crate::Reason::TooManyRequests).
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// use quorate::KeyRange;
    ///
    /// client.put("jobs/1", "sweep the floor").await?;
    /// let mut watch = client.watch(KeyRange::prefix("jobs/")).with_existing().await?;
    /// assert_eq!(watch.recv().await?.events[0].key(), "jobs/1");
    ///
    /// client.put("jobs/2", "wipe the table").await?;
    /// assert_eq!(watch.recv().await?.events[0].key(), "jobs/2");
    /// # Ok(()) }
    /// ```
    pub fn watch(&self, range: impl Into<KeyRange>) -> WatchBuilder<'_> {
        WatchBuilder::new(self, range.into())
    }
}

/// A request that opens a [`Watch`]. Returned by [`Client::watch`].
///
/// By default the watch sees all writes that are answered after it was opened. Use [`from`](Self::from) or
/// [`with_existing`](Self::with_existing) to begin earlier.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// client.put("jobs/1", "sweep").await?;
/// let page = client.range("jobs/".."jobs0").await?;
/// let mut watch = client.watch("jobs/".."jobs0").from(page.revision.next()).prev().await?;
///
/// client.delete("jobs/1").await?;
/// let changes = watch.recv().await?;
/// assert!(changes.revision > page.revision);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct WatchBuilder<'a> {
    client: &'a Client,
    start: Start,
    plan: WatchPlan,
    timeout: Option<Duration>,
}

#[derive(Debug)]
enum Start {
    Now,
    At(Revision),
    Existing,
}

impl<'a> WatchBuilder<'a> {
    pub(super) fn new(client: &'a Client, range: KeyRange) -> Self {
        let plan = WatchPlan { range, puts: true, deletes: true, prev: false };
        Self { client, start: Start::Now, plan, timeout: None }
    }

    /// Begins at `revision`. If that revision is in the future, the watch sees no changes before it.
    pub fn from(mut self, revision: Revision) -> Self {
        self.start = Start::At(revision.max(Revision::from(1)));
        self
    }

    /// Yields the existing entries first, as puts, and then all changes after that, without gap or overlap.
    ///
    /// The existing entries are grouped by the revision of their last write, the oldest first. Replaces
    /// [`from`](Self::from).
    ///
    /// Of a range above 4 MiB, the watch holds only the keys in memory, and fetches the values as they are received.
    /// If the history is compacted meanwhile, an entry that has changed again comes only as that later change.
    pub fn with_existing(mut self) -> Self {
        self.start = Start::Existing;
        self
    }

    /// Adds the previous entry of the key to each event.
    pub fn prev(mut self) -> Self {
        self.plan.prev = true;
        self
    }

    /// Leaves out deletions. Replaces [`deletes_only`](Self::deletes_only).
    pub fn puts_only(mut self) -> Self {
        (self.plan.puts, self.plan.deletes) = (true, false);
        self
    }

    /// Leaves out puts. Replaces [`puts_only`](Self::puts_only).
    pub fn deletes_only(mut self) -> Self {
        (self.plan.puts, self.plan.deletes) = (false, true);
        self
    }

    /// Sets how long opening the watch may take. Opening reads the current revision or the existing entries. With
    /// [`from`](Self::from) it reads nothing, so the timeout has no effect.
    pub fn timeout(mut self, wait: Duration) -> Self {
        self.timeout = Some(wait);
        self
    }

    async fn open(self) -> Result<Watch> {
        let Self { client, start, plan, timeout } = self;
        api::check_range(&plan.range)?;
        // Add the key prefix of the client's namespace. `poll_recv` removes it from the keys of the changes.
        let plan = WatchPlan { range: client.sender().namespace().range(plan.range), ..plan };
        // Check the range again with the prefix. The client registers many watches in one call, and one invalid range
        // would make the member refuse all of them.
        api::check_range(&plan.range)?;
        let root = client.root();
        let (existing, next) = match start {
            Start::At(revision) => (None, revision),
            // Get the current revision with a linearizable read. A lagging member's own revision may be old, and the
            // watch would then begin in the past.
            Start::Now => (None, client.sender().revision(timeout).await?.next()),
            Start::Existing => {
                client.sender().await_first_group(timeout).await?;
                let mut read = root.range(plan.range.clone());
                if let Some(wait) = timeout {
                    read = read.timeout(wait);
                }
                if plan.puts {
                    let (range, revision) = read.pages().collect::<ListedRange>().await?;
                    let existing = UnreceivedEntries::new(root.clone(), range, revision).await?;
                    (Some(Box::new(existing)), revision.next())
                } else {
                    (None, read.keys_only().limit(1).await?.revision.next())
                }
            }
        };
        let buffer = Arc::new(WatchBuffer::new(next));
        let range_bytes = plan.range.bytes();
        let id = client.multiplexer().open(buffer.clone(), plan)?;
        Ok(Watch { client: client.clone(), id, range_bytes, existing, buffer, ended: false })
    }
}

impl<'a> IntoFuture for WatchBuilder<'a> {
    type Output = Result<Watch>;
    type IntoFuture = BoxFuture<'a, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.open())
    }
}

/// A stream of all changes of a key or range, one revision at a time. Returned by
/// [`Client::watch`].
///
/// A watch is also a [`Stream`], which ends after its first error. A slow application loses no changes: the watch
/// buffers a limited amount, and fetches the rest from the history later. Falling behind causes an error only if
/// history is compacted beyond the position of the watch.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::{Event, KeyRange};
///
/// let mut watch = client.watch(KeyRange::prefix("jobs/")).await?;
/// client.put("jobs/1", "sweep").await?;
/// client.delete("jobs/1").await?;
/// let (put, deleted) = (watch.recv().await?, watch.recv().await?);
/// assert!(put.revision < deleted.revision);
/// assert!(matches!(deleted.events[0], Event::Delete { .. }));
///
/// client.compact(deleted.revision).await?;
/// let mut late = client.watch(KeyRange::prefix("jobs/")).from(put.revision).await?;
/// let error = late.recv().await.unwrap_err(); // read the range anew, and watch from there
/// assert_eq!(error.kind(), quorate::ErrorKind::Compacted);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a watch that is dropped sees nothing"]
pub struct Watch {
    client: Client,
    id: WatchId,
    range_bytes: usize,
    /// What comes before the changes in `buffer`.
    existing: Option<Box<UnreceivedEntries>>,
    buffer: Arc<WatchBuffer>,
    /// Whether the [`Stream`] has yielded an error, after which it yields only `None`.
    ended: bool,
}

impl Watch {
    /// Waits for the next revision that changes the range, and returns its changes.
    ///
    /// # Errors
    ///
    /// All errors are final: further calls return the same error. During an outage the watch waits, and returns no
    /// error.
    ///
    /// - [`Compacted`](crate::ErrorKind::Compacted) if history was compacted beyond the position of the watch. Read the
    ///   range again, and watch from the revision after that read.
    /// - [`Closed`](crate::ErrorKind::Closed) if the node or client was shut down.
    /// - The member's own error, if the member that the client uses has failed or was removed from the group
    ///   ([`MemberRemoved`](crate::Reason::MemberRemoved)). The watch also fails if the client has only one endpoint
    ///   and is refused there, for example because of an expired certificate. To continue, open a watch from
    ///   [`position`](Self::position), either through another member or after the problem is solved.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses no changes. The next call returns them.
    pub async fn recv(&mut self) -> Result<Changes> {
        poll_fn(|context| self.poll_recv(context)).await
    }

    /// The revision from which another watch would continue: all changes before it were received.
    ///
    /// The position advances even if nothing in the range changes, and never decreases. While a watch is still yielding
    /// [existing entries](WatchBuilder::with_existing), the position is the revision of the next such entry. That
    /// revision may have been compacted.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let mut watch = client.watch("jobs/".."jobs0").await?;
    /// client.put("jobs/1", "sweep").await?;
    /// let seen = watch.recv().await?.revision;
    /// let resumed = client.watch("jobs/".."jobs0").from(watch.position()).await?;
    /// assert!(resumed.position() > seen);
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn position(&self) -> Revision {
        let existing = self.existing.as_ref().and_then(|existing| existing.position());
        existing.unwrap_or_else(|| self.client.multiplexer().position(&self.buffer))
    }

    /// Requests a progress report from the member. Returns the revision up to which this watch has all its changes.
    /// [`recv`](Self::recv) returns them without waiting, and [`position`](Self::position) is then past that revision.
    ///
    /// Without this call, the position of a watch on a quiet range can lag for many seconds. The call takes one round
    /// trip, and advances all watches of the client. The result is the member's current revision, unless a watch is
    /// still catching up with history or existing entries, or this watch's buffer is full. In that case receive the
    /// changes, and call again. A watch that begins at a future revision returns the revision before its start.
    ///
    /// The future does not borrow the watch, so that the application can receive changes meanwhile.
    ///
    /// # Errors
    ///
    /// [`Timeout`](crate::ErrorKind::Timeout) if the member does not answer within the timeout of the client. The watch
    /// stays open in that case. If the watch has already ended, the call returns the error that ended it.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let watch = client.watch("quiet").await?;
    /// let written = client.put("another key", "v").await?;
    /// assert!(watch.progress().await? >= written);
    /// assert!(watch.position() > written);
    /// # Ok(()) }
    /// ```
    pub fn progress(&self) -> impl Future<Output = Result<Revision>> + Send + use<> {
        let (client, buffer) = (self.client.clone(), Arc::clone(&self.buffer));
        let failure = self.failure().cloned();
        let unfetched = self.existing.as_ref().and_then(|existing| existing.unfetched());
        async move {
            failure.map_or(Ok(()), Err)?;
            let (sender, waited) = (client.sender(), client.sender().timeout());
            if sender.has_ended() {
                return Err(sender.closed());
            }
            let arrived = select_biased! {
                arrived = client.multiplexer().prompt(&buffer).fuse() => arrived?,
                () = sender.sleep(waited).fuse() => return Err(sender.late(waited)),
            };
            Ok(unfetched.map_or(arrived, |next| next.get().saturating_sub(1).into()))
        }
    }

    /// Whether the group may have committed changes that cannot reach this watch at the moment. During an outage
    /// [`recv`](Self::recv) just waits, so use this method to tell an outage from a quiet range. It never blocks.
    ///
    /// A watch is stale while its member is not [ready](crate::Health::is_ready), while the client cannot reach a
    /// member, and after the watch has ended. The [page on health](crate::_docs::health) says how soon the client
    /// notices each case. Only a linearizable read proves that data is current.
    ///
    /// ```
    /// # async fn f(mut watch: quorate::Watch) -> quorate::Result<()> {
    /// match tokio::time::timeout(std::time::Duration::from_secs(5), watch.recv()).await {
    ///     Ok(changes) => println!("{:?}", changes?),
    ///     Err(_) if watch.is_stale() => println!("the group is not reached"),
    ///     Err(_) => println!("nothing has changed"),
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn is_stale(&self) -> bool {
        self.client.has_stale_watches() || self.buffer.has_ended() || self.failure().is_some()
    }

    /// The error that has ended the watch before its last existing entry.
    fn failure(&self) -> Option<&Error> {
        self.existing.as_ref()?.failure()
    }

    /// How many changes are buffered, and about how many bytes they take.
    #[cfg(test)]
    fn held(&self) -> (usize, usize) {
        self.buffer.held()
    }

    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<Changes, Error>> {
        if let Some(existing) = &mut self.existing {
            if let Some(changes) = ready!(existing.poll_next(context))? {
                return Poll::Ready(Ok(self.client.sender().namespace().changes(changes)));
            }
            self.existing = None;
        }
        let taken = self.client.multiplexer().poll_take(self.id, &self.buffer, context);
        taken.map_ok(|changes| {
            // The task that has fetched the changes may belong to another client.
            self.client.sender().observe_revision(changes.revision);
            self.client.sender().namespace().changes(changes)
        })
    }
}

impl Stream for Watch {
    type Item = Result<Changes>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.ended {
            return Poll::Ready(None);
        }
        let item = self.poll_recv(context);
        self.ended = matches!(item, Poll::Ready(Err(_)));
        item.map(Some)
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.client.multiplexer().close(self.id, self.range_bytes);
    }
}

#[cfg(test)]
mod tests;
