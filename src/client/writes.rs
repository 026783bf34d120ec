//! Requests that change the state: puts, deletes, transactions and compaction.
//!
//! Each of them is one entry in the log. A conditional write is sent as a transaction, so that its condition is checked
//! when it is applied.

use super::Client;
use super::answers::{malformed, single_result};
use super::recipe_keys::{has_wide_delete, join_deletes, spare_recipes};
use super::sender::{Freshness, request};
use crate::api::{Applied, Command};
use crate::error::{Error, Result};
use crate::types::{
    Compare, Consistency, DeleteOp, Expiry, KeyRange, KeyValue, LeaseId, Op, OpKind, OpResult,
    PutOp, Revision, TxnOp, TxnOutcome,
};
use bytes::Bytes;
use std::time::Duration;

/// # Writing keys
impl Client {
    /// Writes a key, and returns the revision of the write.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let first = client.put("greeting", "hello").await?;
    /// let (second, prev) = client.put("greeting", "goodbye").prev().await?;
    /// assert!(second > first);
    /// assert_eq!(prev.map(|kv| kv.mod_revision), Some(first));
    /// # Ok(()) }
    /// ```
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Put<'_> {
        Put { client: self, op: put_op(key.as_ref(), value.into()), timeout: None }
    }

    /// Writes a key if it does not exist. Returns the revision of the write, or `None` if the key exists.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// assert!(client.put_if_absent("owner", "me").await?.is_some());
    /// assert!(client.put_if_absent("owner", "you").await?.is_none());
    /// # Ok(()) }
    /// ```
    pub fn put_if_absent(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> PutIf<'_> {
        let key = key.as_ref();
        let op = put_op(key, value.into());
        PutIf { client: self, when: Compare::absent(key), op, timeout: None }
    }

    /// Writes a key if its last write was at `revision`. Returns the new revision, or `None` if the key has been
    /// written or deleted since. Revision 0 stands for a key that does not exist.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let first = client.put("counter", "7").await?;
    /// assert!(client.update_if("counter", first, "8").await?.is_some());
    /// assert!(client.update_if("counter", first, "9").await?.is_none()); // it was written since
    /// # Ok(()) }
    /// ```
    pub fn update_if(
        &self,
        key: impl AsRef<[u8]>,
        revision: Revision,
        value: impl Into<Bytes>,
    ) -> PutIf<'_> {
        let key = key.as_ref();
        let when = Compare::mod_revision(key).equals(revision);
        PutIf { client: self, when, op: put_op(key, value.into()), timeout: None }
    }

    /// Deletes a key or all keys of a range, and returns how many were deleted.
    ///
    /// Locks, counters and the other recipes keep their keys below `quorate/`. A range deletes
    /// these keys only if it begins with `quorate/` itself, or is [`KeyRange::all`]. For example,
    /// deleting the prefix `q` frees no lock.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// # use quorate::KeyRange;
    /// client.put("tmp/1", "").await?;
    /// client.put("greeting", "hello").await?;
    /// assert_eq!(client.delete(KeyRange::prefix("tmp/")).await?, 1);
    /// let gone = client.delete("greeting").prev().await?;
    /// assert_eq!(gone[0].value, "hello");
    /// # Ok(()) }
    /// ```
    pub fn delete(&self, range: impl Into<KeyRange>) -> Delete<'_> {
        let op = DeleteOp { range: range.into(), prev: false };
        Delete { client: self, op, timeout: None }
    }

    /// Deletes a key if its last write was at `revision`, and returns whether it was deleted.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let written = client.put("job", "sweep").await?;
    /// assert!(client.delete_if("job", written).await?);
    /// assert!(!client.delete_if("job", written).await?);
    /// # Ok(()) }
    /// ```
    pub fn delete_if(&self, key: impl AsRef<[u8]>, revision: Revision) -> DeleteIf<'_> {
        DeleteIf {
            client: self,
            key: Bytes::copy_from_slice(key.as_ref()),
            revision,
            timeout: None,
        }
    }

    /// Removes the history before `revision`, which can then be neither read nor watched. The current values of all
    /// keys remain.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// use quorate::ErrorKind;
    ///
    /// let first = client.put("greeting", "hello").await?;
    /// let second = client.put("greeting", "goodbye").await?;
    /// client.compact(second).await?;
    /// let gone = client.get("greeting").at(first).await.unwrap_err();
    /// assert_eq!(gone.kind(), ErrorKind::Compacted);
    /// # Ok(()) }
    /// ```
    pub fn compact(&self, revision: Revision) -> Compact<'_> {
        Compact { client: self, revision, timeout: None }
    }

    /// Builds a transaction. If all its conditions hold, the operations of [`then`](Txn::then) are carried out, and
    /// otherwise those of [`otherwise`](Txn::otherwise). The whole transaction is atomic.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// use quorate::{Compare, Op};
    ///
    /// client.put("from", "7").await?;
    /// let outcome = client
    ///     .txn()
    ///     .when(Compare::value("from").equals("7"))
    ///     .then(Op::put("from", "6"))
    ///     .then(Op::put("to", "1"))
    ///     .otherwise(Op::get("from"))
    ///     .await?;
    /// assert!(outcome.succeeded);
    /// # Ok(()) }
    /// ```
    pub fn txn(&self) -> Txn<'_> {
        let fresh = Freshness::default();
        Txn { client: self, op: TxnOp::default(), fresh, timeout: None, spares_recipes: true }
    }
}

/// A request that writes a key. Returned by [`Client::put`].
///
/// Returns the revision of the write. The put replaces the whole entry: the key loses its lease or its
/// deadline, unless the request sets or [keeps](Expiry::Keep) one.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// let lease = client.lease_grant(std::time::Duration::from_secs(30)).await?;
/// client.put("worker/7", "here").lease(lease.id).await?;
/// client.put("worker/7", "still here").ignore_lease().await?;
/// client.put("worker/7", "").ignore_value().lease(lease.id).await?;
/// let kv = client.get("worker/7").await?.expect("it is there");
/// assert_eq!((kv.lease, &kv.value[..]), (Some(lease.id), &b"still here"[..]));
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Put<'a> {
    client: &'a Client,
    op: PutOp,
    timeout: Option<Duration>,
}
request!(Put -> Revision);

impl<'a> Put<'a> {
    /// Attaches the key to a lease. The key is deleted when the lease ends.
    pub fn lease(mut self, lease: LeaseId) -> Self {
        self.op.lease = Some(lease);
        self
    }

    /// Lets the group delete the key after `time`. Use it for a key that has to disappear although no process looks
    /// after it, such as a one-time code or a ban for two days.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// let two_days = std::time::Duration::from_secs(2 * 24 * 3600);
    /// client.put("banned/10.0.0.7", "too many logins").ttl(two_days).await?;
    /// assert!(client.get("banned/10.0.0.7").await?.is_some());
    /// # Ok(()) }
    /// ```
    ///
    /// The key gets a deadline: the [group's time](Client::group_time) when the Raft leader receives the write, plus
    /// `time`, rounded down to a millisecond. No linearizable read or transaction sees the key from then on. The
    /// deadline also passes while the group is down. [Keys that expire](crate::_docs::expiry) has the details.
    ///
    /// # Errors
    ///
    /// - [`BadOption`](crate::Reason::BadOption) if `time` is zero, or if the put also has a [`lease`](Self::lease) or
    ///   [`ignore_lease`](Self::ignore_lease).
    /// - [`TtlTooLarge`](crate::Reason::TtlTooLarge) if `time` is above [`limits::TTL_MAX`](crate::limits::TTL_MAX).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the key may still be written. It is never written without its time to live.
    pub fn ttl(self, time: Duration) -> Self {
        self.expiry(time)
    }

    /// Lets the key expire after a duration or at a moment, or keeps the deadline that it has. [`Expiry`] has an example.
    ///
    /// # Errors
    ///
    /// Those of [`ttl`](Self::ttl). For a moment, also [`DeadlinesNotSupported`](crate::Reason::DeadlinesNotSupported)
    /// until a rolling upgrade from 0.2 is complete.
    pub fn expiry(mut self, expiry: impl Into<Expiry>) -> Self {
        self.op.set_expiry(expiry.into());
        self
    }

    /// Keeps the current value of the key. The key must exist, and the value of the request must be empty.
    pub fn ignore_value(mut self) -> Self {
        self.op.ignore_value = true;
        self
    }

    /// Keeps the current lease or deadline of the key. The key must exist, and the request must set neither.
    pub fn ignore_lease(mut self) -> Self {
        self.op.ignore_lease = true;
        self
    }

    /// Also returns the previous entry of the key.
    pub fn prev(self) -> PutPrev<'a> {
        let Self { client, op, timeout } = self;
        PutPrev { client, op: PutOp { prev: true, ..op }, timeout }
    }

    fn send(self) -> impl Future<Output = Result<Revision>> + Send + 'a {
        self.client.sender().put(self.op, self.timeout)
    }
}

/// A request that writes a key, and also returns its previous entry. Returned by [`Put::prev`].
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// let (_, before) = client.put("greeting", "hello").prev().await?;
/// assert_eq!(before, None);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct PutPrev<'a> {
    client: &'a Client,
    op: PutOp,
    timeout: Option<Duration>,
}
request!(PutPrev -> (Revision, Option<KeyValue>));

impl PutPrev<'_> {
    async fn send(self) -> Result<(Revision, Option<KeyValue>)> {
        match write(self.client, OpKind::Put(self.op), self.timeout).await? {
            (revision, OpResult::Put { prev }) => Ok((revision, prev)),
            _ => Err(malformed("outcome of a put").unknown_outcome()),
        }
    }
}

/// A request that writes a key under a condition, which is a compare-and-swap. Returned by
/// [`Client::put_if_absent`] and [`Client::update_if`].
///
/// Returns the revision of the write, or `None` if the condition did not hold.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// # let session = client.session(std::time::Duration::from_secs(10)).await?;
/// let mine = client.put_if_absent("owner", "me").lease(session.lease_id()).await?;
/// assert!(mine.is_some());
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct PutIf<'a> {
    client: &'a Client,
    when: Compare,
    op: PutOp,
    timeout: Option<Duration>,
}
request!(PutIf -> Option<Revision>);

impl PutIf<'_> {
    /// Attaches the key to a lease. The key is deleted when the lease ends.
    pub fn lease(mut self, lease: LeaseId) -> Self {
        self.op.lease = Some(lease);
        self
    }

    /// Lets the group delete the key after `time`, with the guarantees and errors of [`Put::ttl`]. If the condition does
    /// not hold, the key keeps the time that it has.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// let hour = std::time::Duration::from_secs(3600);
    /// let is_new = client.put_if_absent("seen/order-17", "").ttl(hour).await?.is_some();
    /// # let _ = is_new; Ok(()) }
    /// ```
    pub fn ttl(self, time: Duration) -> Self {
        self.expiry(time)
    }

    /// Sets or keeps the deadline of the key, as [`Put::expiry`] does.
    pub fn expiry(mut self, expiry: impl Into<Expiry>) -> Self {
        self.op.set_expiry(expiry.into());
        self
    }

    /// Keeps the current lease or deadline of the key. The key must exist.
    pub fn ignore_lease(mut self) -> Self {
        self.op.ignore_lease = true;
        self
    }

    async fn send(self) -> Result<Option<Revision>> {
        let then = vec![Op(OpKind::Put(self.op))];
        let txn = TxnOp { when: vec![self.when], then, otherwise: Vec::new() };
        let outcome = self.client.sender().txn(txn, Freshness::default(), self.timeout).await?;
        Ok(outcome.succeeded.then_some(outcome.revision))
    }
}

/// A request that deletes a key or range. Returned by [`Client::delete`].
///
/// Returns how many keys were deleted.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// let existed = client.delete("greeting").await? == 1;
/// assert!(!existed);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Delete<'a> {
    client: &'a Client,
    op: DeleteOp,
    timeout: Option<Duration>,
}
request!(Delete -> u64);

impl<'a> Delete<'a> {
    /// Returns the deleted entries instead of their number.
    pub fn prev(self) -> DeletePrev<'a> {
        let op = DeleteOp { prev: true, ..self.op };
        DeletePrev { client: self.client, op, timeout: self.timeout }
    }

    async fn send(self) -> Result<u64> {
        Ok(self.with_revision().await?.0)
    }

    /// Deletes the keys, and returns their number together with the revision from which on they are
    /// absent.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the keys may still be deleted.
    pub async fn with_revision(self) -> Result<(u64, Revision)> {
        match write(self.client, OpKind::Delete(self.op), self.timeout).await? {
            (revision, OpResult::Deleted { count, .. }) => Ok((count, revision)),
            _ => Err(malformed("outcome of a delete").unknown_outcome()),
        }
    }
}

/// A request that deletes a key or range, and returns the deleted entries in key order. Returned by [`Delete::prev`].
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// client.put("jobs/1", "sweep").await?;
/// for kv in client.delete("jobs/".."jobs0").prev().await? {
///     assert_eq!((kv.key, kv.value), ("jobs/1".into(), "sweep".into()));
/// }
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct DeletePrev<'a> {
    client: &'a Client,
    op: DeleteOp,
    timeout: Option<Duration>,
}
request!(DeletePrev -> Vec<KeyValue>);

impl DeletePrev<'_> {
    async fn send(self) -> Result<Vec<KeyValue>> {
        match write(self.client, OpKind::Delete(self.op), self.timeout).await? {
            (_, OpResult::Deleted { prev, .. }) => Ok(prev),
            _ => Err(malformed("outcome of a delete").unknown_outcome()),
        }
    }
}

/// A request that deletes a key if it has not been written since a given revision. Returned by [`Client::delete_if`].
///
/// Returns whether the key was deleted.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// let written = client.put("job", "sweep").await?;
/// client.put("job", "wipe").await?;
/// assert!(!client.delete_if("job", written).await?, "it was written since");
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct DeleteIf<'a> {
    client: &'a Client,
    key: Bytes,
    revision: Revision,
    timeout: Option<Duration>,
}
request!(DeleteIf -> bool);

impl DeleteIf<'_> {
    async fn send(self) -> Result<bool> {
        Ok(self.with_revision().await?.0)
    }

    /// Sends the request, and returns whether it has deleted the key, together with the revision
    /// after it.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the key may still be deleted.
    pub async fn with_revision(self) -> Result<(bool, Revision)> {
        let Self { client, key, revision, timeout } = self;
        // A missing key has the mod revision 0. Without `exists`, `delete_if` with revision 0 would report that it
        // has deleted a missing key.
        let txn = Txn { timeout, ..client.txn() }.when(Compare::exists(&key));
        let txn = txn.when(Compare::mod_revision(&key).equals(revision)).then(Op::delete(&key));
        let outcome = txn.send().await?;
        Ok((outcome.succeeded, outcome.revision))
    }
}

/// A request for an atomic if-then-else transaction, as in etcd. Returned by [`Client::txn`].
///
/// If there are no conditions, the operations of [`then`](Self::then) are carried out. A transaction that contains no
/// put or delete is served as a read, without an entry in the log. All changes of a transaction get the same revision,
/// and watches receive them together.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::Op;
///
/// client.put("a", "1").await?;
/// let both = client.txn().then(Op::get("a")).then(Op::get("b")).await?; // at the same revision
/// assert_eq!(both.results.len(), 2);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Txn<'a> {
    client: &'a Client,
    op: TxnOp,
    fresh: Freshness,
    timeout: Option<Duration>,
    spares_recipes: bool,
}
request!(Txn -> TxnOutcome);

impl Txn<'_> {
    /// Adds a condition. All conditions must hold.
    pub fn when(mut self, condition: impl Into<Compare>) -> Self {
        self.op.when.push(condition.into());
        self
    }

    /// Adds an operation that is carried out if all conditions hold.
    pub fn then(mut self, op: Op) -> Self {
        self.op.then.push(op);
        self
    }

    /// Adds an operation that is carried out if a condition does not hold.
    pub fn otherwise(mut self, op: Op) -> Self {
        self.op.otherwise.push(op);
        self
    }

    /// Sets how fresh the answer must be if the transaction only reads. A transaction that writes always sees the
    /// newest state.
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.fresh.consistency = consistency;
        self
    }

    /// Lets each delete remove all keys of its range, also [those of recipes](Client::delete).
    pub fn delete_recipe_keys(mut self) -> Self {
        self.spares_recipes = false;
        self
    }

    async fn send(mut self) -> Result<TxnOutcome> {
        let is_wide = self.spares_recipes && has_wide_delete(&self.op);
        let asked = (is_wide || has_range(&self.op)).then(|| self.op.clone());
        if is_wide {
            spare_recipes(&mut self.op);
        }
        let mut outcome = self.client.sender().txn(self.op, self.fresh, self.timeout).await?;
        if let Some(asked) = asked {
            join_deletes(&asked, &mut outcome);
            mark_cut_off(&asked, &mut outcome);
        }
        Ok(outcome)
    }
}

fn has_range(txn: &TxnOp) -> bool {
    txn.operations().any(|op| match &op.0 {
        OpKind::Txn(nested) => has_range(nested),
        op => matches!(op, OpKind::Range(_)),
    })
}

/// Sets `is_cut_off` in each range result that the page size limit has truncated to fewer entries than `txn` asked for.
fn mark_cut_off(txn: &TxnOp, outcome: &mut TxnOutcome) {
    let ops = if outcome.succeeded { &txn.then } else { &txn.otherwise };
    for (op, result) in ops.iter().zip(&mut outcome.results) {
        match (&op.0, result) {
            (OpKind::Range(range), OpResult::Range(page)) => page.mark_cut_off(range.limit),
            (OpKind::Txn(nested), OpResult::Txn(outcome)) => mark_cut_off(nested, outcome),
            _ => {}
        }
    }
}

/// A request that compacts the history, which removes old revisions. Returned by
/// [`Client::compact`].
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// let now = client.put("greeting", "hello").await?;
/// client.compact(now).await?; // what is left of history begins here
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "a request does nothing until it is awaited"]
pub struct Compact<'a> {
    client: &'a Client,
    revision: Revision,
    timeout: Option<Duration>,
}
request!(Compact -> ());

impl Compact<'_> {
    async fn send(self) -> Result<()> {
        let command = Command::Compact(self.revision);
        match self.client.sender().propose(command, self.timeout).await? {
            Applied::Compacted { .. } => Ok(()),
            _ => Err(malformed("outcome of a compaction").unknown_outcome()),
        }
    }
}

fn put_op(key: &[u8], value: Bytes) -> PutOp {
    PutOp::new(Bytes::copy_from_slice(key), value)
}

/// Sends a write with a single operation.
async fn write(
    client: &Client,
    op: OpKind,
    timeout: Option<Duration>,
) -> Result<(Revision, OpResult)> {
    let outcome = Txn { op: TxnOp::single(op), timeout, ..client.txn() }.send().await?;
    single_result(outcome).map_err(Error::unknown_outcome)
}
