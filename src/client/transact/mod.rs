//! A transaction as a closure: the closure reads and writes, and the client commits the writes if nothing that the closure
//! has read has changed.
//!
//! ```text
//! run the closure ── first read: linearizable, returns revision R; later reads: at R; writes: into a buffer
//!   ▲     │
//!   │     ▼
//!   │  commit: one transaction ── when the reads are unchanged (`read_set`) and the required conditions hold,
//!   │     │                       then the buffered writes (`write_set`)
//!   └─────┴── after a conflict, or if R was compacted: pause, and begin again with an empty buffer
//! ```
//!
//! Calls of one process that read and write the same key take turns (`local_callers`). A call knows
//! its key only after the first run. If others come first then, it runs again in its turn.
//!
//! Invariants
//! - The closure sees the state of one revision, with its own writes on top.
//! - The closure runs again only if no commit was sent, or the group has answered that it has
//!   changed nothing.
//! - After a failed read nothing is committed, even if the closure has ignored the error.

mod read_set;
mod typed;
mod write_set;

use super::answers::{malformed, single_result, with_total_wait};
use super::pages::Pages;
use super::recipe_keys::deleted_parts;
use super::sender::{Freshness, RequestSender};
use super::{Client, Commit, KeyTurn};
use crate::api;
use crate::error::{DefaultsTo, Error, ErrorKind, Reason, Result, WorkError};
use crate::types::{
    Compare, Consistency, Expiry, GetOp, KeyRange, KeyValue, LeaseId, OpKind, OpResult, RangeOp,
    Revision, Shows, TxnOp, limits,
};
use crate::util::backoff::Backoff;
use bytes::Bytes;
use read_set::{ReadSet, Seen};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;
use tokio::time::Instant;
use write_set::{BufferedExpiry, WriteSet};

/// # Optimistic transactions
impl Client {
    /// Runs a closure as a serializable transaction, and runs it again after a conflict with another write. Use it if a
    /// write depends on several keys or on a whole range. Returns the result of the closure, and [on
    /// request](Commit::with_revision) the revision of the commit.
    ///
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// # let node = quorate::Node::builder(dir.path()).solo().await?;
    /// # let client = node.client();
    /// use quorate::KeyRange;
    ///
    /// let is_booked = client
    ///     .transact(async |tx| {
    ///         let is_free = tx.count(KeyRange::prefix("seats/")).await? < 10;
    ///         if is_free {
    ///             tx.put("seats/ada", "taken"); // never the eleventh, however many clients book at once
    ///         }
    ///         Ok(is_free)
    ///     })
    ///     .await?;
    /// assert!(is_booked);
    /// # Ok(()) }
    /// ```
    ///
    /// # Guarantees
    ///
    /// - All reads see one revision, and the closure's own writes. That revision includes every write that was
    ///   acknowledged before the call.
    /// - The writes are applied together, at most once, and only if every key and range that the closure has read is still
    ///   as it was. A key that has entered or left a range is a change too, unless the closure has
    ///   only counted the range and the count is the same. So transactions are strictly
    ///   serializable.
    /// - After such a change, or after a compaction of its revision, a new clone of the closure runs, until the timeout of
    ///   the client. So the closure must have no effects other than through its [`Transaction`]. It can borrow, also inside
    ///   `tokio::spawn`, but not mutably: return what it has found out.
    /// - Calls of one process that read and write the same key take turns, in the order in which
    ///   their first runs end. A call that has to wait for its turn runs its closure again. A run
    ///   that takes a quarter of the timeout, or is no longer polled, loses its turn.
    /// - A closure that only reads writes nothing to the log, and has no limit on its reads unless it
    ///   [requires](Transaction::require) a condition.
    ///
    /// # Limits
    ///
    /// The commit is one transaction, with at most [128](limits::TXN_OPERATIONS_MAX) comparisons and as many operations.
    ///
    /// | the closure | comparisons | operations |
    /// |---|---|---|
    /// | reads a key, or requires a condition | 1 | |
    /// | reads or counts a range | at most 2 | 1 for all ranges |
    /// | puts a key, or deletes a key or range | | 1 |
    /// | puts a key into a range that it has deleted | | at most 2 |
    ///
    /// Each key of a range counts up to twice towards [`READ_KEYS_MAX`](limits::READ_KEYS_MAX).
    ///
    /// # Errors
    ///
    /// Nothing was written, unless [`may_have_applied`](Error::may_have_applied) is true. In that case the writes of the
    /// closure's last run may have been applied.
    ///
    /// - The error of the closure, which can be [any error](crate::Work).
    /// - The error of a read, even if the closure has ignored it.
    /// - [`ConditionFailed`](Reason::ConditionFailed) if a [required](Transaction::require) condition is false.
    /// - [`TooManyOperations`](Reason::TooManyOperations) beyond the limits above, and the other errors of a
    ///   [transaction](Self::txn).
    /// - [`DeadlinePassed`](Reason::DeadlinePassed) if every run has conflicted with another write, or the closure has
    ///   taken longer than the timeout. The client does not interrupt the closure.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped after the closure has returned, its writes may still be applied, together and at most once.
    // The bound `AsyncFnMut` would look more natural. But with it the compiler cannot prove that the future is `Send` if
    // the closure borrows anything, so that most calls inside `tokio::spawn` would not compile.
    pub fn transact<T, E: Into<WorkError>>(
        &self,
        work: impl AsyncFnOnce(&mut Transaction) -> Result<T, E> + Clone,
    ) -> Commit<impl Future<Output = Result<(T, Revision)>> + DefaultsTo<WorkError>, E> {
        Commit::new(async move {
            let (sender, mut backoff) = (self.sender(), Backoff::contention());
            sender.await_first_group(None).await?;
            let deadline = Instant::now() + sender.timeout();
            let mut turn = KeyTurn::new(self);
            let mut runs = 0;
            let mut longest = Duration::ZERO;
            loop {
                turn.take().await?;
                runs += 1;
                let (began, mut tx) = (Instant::now(), Transaction::new(self.clone(), deadline));
                let run = Box::pin(work.clone()(&mut tx));
                let result = turn.during(run).await.map_err(Error::of_closure);
                let (cause, pause) = match tx.finish(result, &mut turn).await? {
                    Attempt::Committed(value, revision) => return Ok((value, revision)),
                    Attempt::Queued => (CONFLICT, Duration::ZERO),
                    Attempt::Repeat(cause) if turn.has_key() => (cause, turn.note_loss()),
                    // No line limits the number of these calls that race.
                    Attempt::Repeat(cause) => (cause, turn.note_loss().max(backoff.next())),
                };
                longest = longest.max(began.elapsed());
                // If the deadline passed during the next commit, its outcome would be unknown. So a run begins only if it
                // has as much time as the last one took, and enough for a commit that is slower than that one.
                let needed = began.elapsed().max(sender.timeout() / 20);
                if Instant::now() + pause + needed >= deadline {
                    return Err(gave_up(sender.timeout(), runs, longest, cause));
                }
                turn.pause(pause).await;
            }
        })
    }
}

/// The end of one run of the closure, unless the call ends with an error.
enum Attempt<T> {
    Committed(T, Revision),
    /// Nothing was written, for the given cause, and another run may succeed.
    Repeat(&'static str),
    /// Nothing was sent, because other calls of this process come first.
    Queued,
}

const CONFLICT: &str =
    "other clients have changed what it had read: read fewer keys, or take a lock around it";
const COMPACTION: &str = "the revision of its reads was compacted: keep more history";

/// `longest` is the time of the slowest run. A conflict is to be expected after a slow run, and is
/// then not the cause.
fn gave_up(waited: Duration, runs: u32, longest: Duration, cause: &str) -> Error {
    let text = if runs == 1 || longest > waited / 3 {
        format!(
            "the transaction has written nothing within its timeout of {waited:?}: one run took \
             {longest:.1?}, and left no time to repeat it. The group was unavailable, or the \
             closure is slow: call again, or raise the timeout"
        )
    } else {
        format!(
            "the transaction has written nothing in {runs} runs within its timeout of {waited:?}, \
             because {cause}"
        )
    };
    Error::new(Reason::DeadlinePassed { waited }).worded(text)
}

/// An optimistic transaction: the reads and buffered writes of one run of the closure of
/// [`Client::transact`].
///
/// A write only enters a buffer, and later reads see it. In an entry that comes from the buffer, the revisions and the
/// version are 0, and a time to live is no deadline yet, because the group assigns these at the commit.
///
/// A [`Map`](crate::Map) reads and writes typed values with [`get_in`](crate::Map::get_in) and its neighbours.
///
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = quorate::Node::builder(dir.path()).solo().await?;
/// # let client = node.client();
/// use quorate::{KeyRange, client::Transaction};
///
/// async fn start_next_job(tx: &mut Transaction) -> quorate::Result<()> {
///     if let Some(job) = tx.range(KeyRange::prefix("waiting/")).await?.first() {
///         tx.delete(&job.key);
///         tx.put("running", job.value.clone());
///     }
///     Ok(())
/// }
///
/// client.put("waiting/1", "sweep").await?;
/// client.transact(start_next_job).await?;
/// assert_eq!(client.get("running").await?.expect("it was moved").value, "sweep");
/// # Ok(()) }
/// ```
pub struct Transaction {
    client: Client,
    deadline: Instant,
    /// The revision of all reads. The first read sets it.
    revision: Option<Revision>,
    reads: ReadSet,
    writes: WriteSet,
    conditions: Vec<Compare>,
    /// The entries that maps have read. A map's write of such a key is an edit.
    typed_reads: BTreeMap<Bytes, KeyValue>,
    /// The first error of a read or of a delete. It prevents the commit.
    failure: Option<Error>,
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl Transaction {
    /// Reads a key. Returns `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// As for [`Client::get`]. Return the error from the closure: this run can no longer commit.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<KeyValue>> {
        let key = Bytes::copy_from_slice(key.as_ref());
        if let Some(written) = self.writes.get(&key) {
            return Ok(written);
        }
        self.get_stored(key).await
    }

    /// Reads a key as it is without the closure's writes.
    async fn get_stored(&mut self, key: Bytes) -> Result<Option<KeyValue>> {
        let read = self.read_key(key.clone()).await;
        let found = self.note(read)?;
        self.reads.add_key(key, found.as_ref());
        Ok(found)
    }

    /// Reads all entries of a range into memory, in key order.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn range(&mut self, range: impl Into<KeyRange>) -> Result<Vec<KeyValue>> {
        self.read_range(range.into(), Seen::Entries).await
    }

    /// Counts the keys of a range. A new value of a key is no conflict.
    ///
    /// # Errors
    ///
    /// As for [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn count(&mut self, range: impl Into<KeyRange>) -> Result<u64> {
        let range = range.into();
        if self.writes.touches(&range) {
            // The result depends on which of the written keys exist.
            return Ok(self.read_range(range, Seen::Keys).await?.len() as u64);
        }
        let read = self.read_count(range.clone()).await;
        let count = self.note(read)?;
        self.reads.add_range(&range, Seen::Count, count);
        Ok(count)
    }

    /// Writes a key at the commit, without a lease or a deadline. The last put or delete of a key counts.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) {
        self.writes.put(key.as_ref(), value.into(), BufferedExpiry::Never);
    }

    /// Writes a key at the commit, and attaches it to a lease. The commit fails if the lease has ended.
    pub fn put_leased(&mut self, key: impl AsRef<[u8]>, value: impl Into<Bytes>, lease: LeaseId) {
        self.writes.put(key.as_ref(), value.into(), BufferedExpiry::With(lease));
    }

    /// Lets a key expire `time` after the commit, or never if that is `None`. The value stays, and
    /// may be one that the closure has just put. Returns `false` if the key does not exist.
    ///
    /// ```
    /// # async fn f(client: quorate::Client) -> quorate::Result<()> {
    /// let hour = std::time::Duration::from_secs(3600);
    /// client
    ///     .transact(async |tx| {
    ///         tx.put("invitations/ada", "sent");
    ///         tx.set_ttl("invitations/ada", hour).await
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Those of [`get`](Self::get), and of [`Put::ttl`](super::Put::ttl), which has the guarantees.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn set_ttl(
        &mut self,
        key: impl AsRef<[u8]>,
        time: impl Into<Option<Duration>>,
    ) -> Result<bool> {
        self.set_expiry(key, time.into().map_or(Expiry::Never, Expiry::After)).await
    }

    /// Like [`set_ttl`](Self::set_ttl), and also takes a moment. With [`Expiry::Keep`], a key that the
    /// closure has [put](Self::put) keeps the deadline or the lease that it had before the transaction.
    ///
    /// # Errors
    ///
    /// Those of [`get`](Self::get), and of [`Put::expiry`](super::Put::expiry).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn set_expiry(
        &mut self,
        key: impl AsRef<[u8]>,
        expiry: impl Into<Expiry>,
    ) -> Result<bool> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let expiry = expiry.into();
        let stored =
            if expiry == Expiry::Keep { self.get_stored(key.clone()).await? } else { None };
        let expiry = self.note(BufferedExpiry::new(expiry, stored.as_ref()))?;
        let Some(entry) = self.get(key).await? else { return Ok(false) };
        self.writes.put(&entry.key, entry.value, expiry);
        Ok(true)
    }

    /// Deletes a key or all keys of a range at the commit, except those that the closure puts afterwards.
    /// It spares the keys of recipes as [`Client::delete`] does.
    pub fn delete(&mut self, range: impl Into<KeyRange>) {
        let range = range.into();
        if self.note(api::check_range(&range).map_err(Error::new)).is_ok() {
            deleted_parts(range).into_iter().for_each(|part| self.writes.delete(part));
        }
    }

    /// Commits only if `condition` holds at the commit, before the closure's writes. Otherwise the call fails with
    /// [`ConditionFailed`](Reason::ConditionFailed), and the closure does not run again.
    ///
    /// ```
    /// # async fn f(client: quorate::Client, session: quorate::Session) -> quorate::Result<()> {
    /// let lock = session.lock("billing").await?;
    /// client
    ///     .transact(async |tx| {
    ///         tx.require(lock.held());
    ///         tx.put("billing/last-run", "today");
    ///         Ok(())
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub fn require(&mut self, condition: impl Into<Compare>) {
        self.conditions.push(condition.into());
    }

    fn new(client: Client, deadline: Instant) -> Self {
        let (reads, writes, conditions, typed_reads) = Default::default();
        Self {
            client,
            deadline,
            revision: None,
            reads,
            writes,
            conditions,
            typed_reads,
            failure: None,
        }
    }

    fn sender(&self) -> &RequestSender {
        self.client.sender()
    }

    async fn read_key(&mut self, key: Bytes) -> Result<Option<KeyValue>> {
        let get = TxnOp::single(OpKind::Get(GetOp { key, at: self.revision }));
        let outcome = self.sender().query(get, self.freshness(), self.time_left()?).await?;
        let (revision, OpResult::Get(found)) = single_result(outcome)? else {
            return Err(malformed("outcome of a get"));
        };
        self.revision.get_or_insert(revision);
        Ok(found)
    }

    async fn read_count(&mut self, range: KeyRange) -> Result<u64> {
        let count = RangeOp { at: self.revision, shows: Shows::Count, ..RangeOp::new(range) };
        let count = TxnOp::single(OpKind::Range(count));
        let outcome = self.sender().query(count, self.freshness(), self.time_left()?).await?;
        let (revision, OpResult::Range(page)) = single_result(outcome)? else {
            return Err(malformed("outcome of a count"));
        };
        self.revision.get_or_insert(revision);
        Ok(page.count)
    }

    async fn read_range(&mut self, range: KeyRange, seen: Seen) -> Result<Vec<KeyValue>> {
        let keys_only = seen == Seen::Keys;
        let op = RangeOp { at: self.revision, keys_only, ..RangeOp::new(range.clone()) };
        let read = match self.time_left() {
            Ok(left) => {
                Pages::new(self.sender().clone(), op, self.freshness(), left).read_all().await
            }
            Err(late) => Err(late),
        };
        let (stored, revision) = self.note(read)?;
        self.revision.get_or_insert(revision);
        self.reads.add_range(&range, seen, stored.len() as u64);
        Ok(self.writes.apply_to(&range, stored))
    }

    /// A past revision is the same on every member, so only the first read needs a quorum.
    fn freshness(&self) -> Freshness {
        let consistency = match self.revision {
            Some(_) => Consistency::Serializable,
            None => Consistency::Linearizable,
        };
        Freshness { consistency, revision_min: self.revision }
    }

    /// The timeout of the next request. Fails after the deadline, because a commit without any time would have an unknown
    /// outcome.
    fn time_left(&self) -> Result<Option<Duration>> {
        let left = self.deadline.saturating_duration_since(Instant::now());
        if left.is_zero() {
            Err(self.sender().late(self.sender().timeout()))
        } else {
            Ok(Some(left))
        }
    }

    /// Keeps the first error, so that the call sees it however the closure wraps or ignores it.
    fn note<T>(&mut self, result: Result<T>) -> Result<T> {
        let result = result.map_err(|error| with_total_wait(error, self.sender().timeout()));
        if let Err(error) = &result {
            self.failure.get_or_insert_with(|| error.clone());
        }
        result
    }

    /// Commits, unless the closure or one of its reads has failed.
    async fn finish<T>(mut self, result: Result<T>, turn: &mut KeyTurn<'_>) -> Result<Attempt<T>> {
        let is_compacted = |error: &Error| error.kind() == ErrorKind::Compacted;
        let value = match (self.failure.take(), result) {
            (Some(error), _) if is_compacted(&error) => return Ok(Attempt::Repeat(COMPACTION)),
            (_, Err(error)) | (Some(error), _) => return Err(error),
            (None, Ok(value)) => value,
        };
        if let Some(key) = self.reads.contended_key(&self.writes, turn.has_lost())
            && !turn.try_take(key).await
        {
            return Ok(Attempt::Queued);
        }
        match self.commit(turn).await {
            Ok(Some(revision)) => Ok(Attempt::Committed(value, revision)),
            Ok(None) => Ok(Attempt::Repeat(CONFLICT)),
            Err(error) if is_compacted(&error) && !error.may_have_applied() => {
                Ok(Attempt::Repeat(COMPACTION))
            }
            Err(error) => Err(with_total_wait(error, self.sender().timeout())),
        }
    }

    /// Returns the revision of the commit, or `None` after a conflict.
    async fn commit(&self, turn: &mut KeyTurn<'_>) -> Result<Option<Revision>> {
        if self.writes.len() == 0 && self.conditions.is_empty() {
            // The reads are those of one revision, which was the newest at some moment of the call.
            return Ok(Some(self.revision.unwrap_or(0.into())));
        }
        let mut when = self.conditions.clone();
        let mut history_check = None;
        if let Some(revision) = self.revision {
            when.extend(self.reads.comparisons(revision));
            history_check = self.reads.history_check(revision);
        }
        let operations = self.writes.len() + usize::from(history_check.is_some());
        check_length(when.len(), "comparisons for its reads: read a range instead of its keys")?;
        check_length(operations, "operations for its writes: delete a range instead of its keys")?;
        let mut then = self.writes.operations();
        then.extend(history_check);
        let txn = TxnOp { when: when.clone(), then, otherwise: Vec::new() };
        let write = self.sender().txn(txn, Freshness::default(), self.time_left()?);
        let outcome = turn.during_write(&when, Box::pin(write)).await?;
        if outcome.succeeded {
            return Ok(Some(outcome.revision));
        }
        if self.conditions.is_empty() {
            return Ok(None);
        }
        // The answer does not say which comparison was false.
        let conditions = TxnOp { when: self.conditions.clone(), ..TxnOp::default() };
        let outcome =
            self.sender().txn(conditions, Freshness::default(), self.time_left()?).await?;
        if outcome.succeeded { Ok(None) } else { Err(Error::new(Reason::ConditionFailed)) }
    }
}

/// Refuses a list that is too long for a transaction. The usual error would not say how the closure has caused that.
fn check_length(actual: usize, what: &str) -> Result<()> {
    let (actual, limit) = (actual as u64, limits::TXN_OPERATIONS_MAX as u64);
    if actual <= limit {
        return Ok(());
    }
    Err(Error::new(Reason::TooManyOperations { actual, limit }).worded(format!(
        "the limit of a transaction is {limit}, and the closure needs {actual} {what}, or split the work"
    )))
}
