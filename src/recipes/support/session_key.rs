//! A key under the lease of a session, whose existence grants something: a lock, a permit, a shard, or a run of a job.
//!
//! Invariants
//! - The key ends in a [`KeySuffix`], so no other holder writes it, and `Client::force_out` recognizes it.
//! - Creating the key is idempotent. After a lost answer the write is repeated, and the key keeps the create revision of
//!   the first attempt. That revision is the fencing token.
//! - Dropping a [`SessionKey`] deletes the key in the background. If an attempt to write the key was not answered, the
//!   client looks for the key for a while: that write may be applied late, and its key would block other processes.

use crate::client::Client;
use crate::client::{KeySuffix, Session, Task};
use crate::error::{Error, Reason, Result};
use crate::recipes::support::retry::report_retry;
use crate::types::OpKind;
use crate::types::{Compare, FencingToken, KeyRange, KeyValue, Op, OpResult, Revision, TxnOutcome};
use crate::util::backoff::Backoff;
use bytes::Bytes;
use futures::future::select;
use futures::{FutureExt, select_biased};
use std::future::{Future, IntoFuture, pending};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The transaction that inserts an entry also reads the queue, up to this many entries. Every
/// member does that read on the thread that applies the log, so the read has to be short.
const READ_ON_INSERT_MAX: u32 = 32;
/// How long the result of finished work waits for the deletion of its key. A healthy group needs
/// milliseconds, so the caller finds the lock free. In an outage the caller still gets its result.
const RELEASE_WAIT_MAX: Duration = Duration::from_millis(500);

/// The type is not `Clone`, because its destructor deletes the key.
#[derive(Debug)]
pub(crate) struct SessionKey {
    session: Session,
    key: Bytes,
    /// A second key that is created and deleted together with `key`.
    note: Option<Bytes>,
    /// The key's unique last part (lease id and number); `None` once `release` has freed it for reuse by the session.
    suffix: Option<KeySuffix>,
    /// The revision that created the key; `None` until it is known.
    created: Option<Revision>,
    /// True if an attempt to write the key was not answered, so that the group may still apply it.
    in_doubt: bool,
    /// Whether `drop` has nothing to delete: the key does not exist, or its background deletion was already requested.
    removed: AtomicBool,
    /// The error to report to the holder once another client has taken the key away, for example by deleting it.
    taken: watch::Sender<Option<Error>>,
    /// The task that watches the key, and sets `taken`.
    key_watch: Option<Task>,
    is_unsaved: bool,
    awaits_answers: bool,
}

impl SessionKey {
    /// Chooses a key below `prefix`. The caller has to write it.
    pub(crate) fn new(session: &Session, prefix: &str) -> Self {
        let suffix = session.key_suffix();
        let key = Bytes::from(format!("{prefix}{suffix}"));
        // `in_doubt` starts as true, because the caller may drop the future while the first write is still in flight.
        let removed = AtomicBool::new(false);
        let (session, suffix, taken) = (session.clone(), Some(suffix), watch::Sender::new(None));
        Self {
            session,
            key,
            note: None,
            suffix,
            created: None,
            in_doubt: true,
            removed,
            taken,
            key_watch: None,
            is_unsaved: false,
            awaits_answers: false,
        }
    }

    /// Makes no transaction of this key wait for an anchor. The caller waits where it has to.
    pub(crate) fn unsaved(mut self) -> Self {
        self.is_unsaved = true;
        self
    }

    /// Makes [`insert`](Self::insert) wait for the answer to an attempt even if the session is lost
    /// meanwhile. That is for a caller that has to undo the other writes of the transaction.
    pub(crate) fn awaiting_answers(mut self) -> Self {
        self.awaits_answers = true;
        self
    }

    pub(crate) fn session(&self) -> &Session {
        &self.session
    }

    pub(crate) fn key(&self) -> &Bytes {
        &self.key
    }

    /// If the conditions hold, creates a key below `prefix`. Otherwise returns `None`. Retries for as long as the session
    /// is alive.
    pub(crate) async fn create(
        session: &Session,
        (prefix, value): (&str, Bytes),
        conditions: &[Compare],
    ) -> Result<Option<Self>> {
        let mut key = Self::new(session, prefix);
        _ = key.insert(conditions, vec![key.put(value)]).await?;
        Ok(key.created.is_some().then_some(key))
    }

    /// Like [`create`](Self::create), for an entry of the queue below `prefix`. Also tells whether
    /// the transaction has found at most `room` entries there, with the new one.
    pub(crate) async fn enqueue(
        session: &Session,
        (prefix, value): (&str, Bytes),
        conditions: &[Compare],
        room: u32,
    ) -> Result<Option<(Self, bool)>> {
        let mut key = Self::new(session, prefix);
        let read = (room > 0).then(|| first_entries(prefix, room));
        let then = [key.put(value)].into_iter().chain(read).collect();
        let outcome = key.insert(conditions, then).await?;
        let has_room = matches!(outcome.results.get(1), Some(OpResult::Range(all)) if !all.more);
        Ok(key.created.is_some().then_some((key, has_room)))
    }

    /// The operation that writes the key.
    pub(crate) fn put(&self, value: Bytes) -> Op {
        Op::put(&self.key, value).lease(self.session.lease_id())
    }

    /// The operation that writes a second key, which is later deleted together with this one.
    pub(crate) fn put_note(&mut self, key: Bytes, value: Bytes) -> Op {
        Op::put(self.note.insert(key), value).lease(self.session.lease_id())
    }

    /// Records the outcome of the caller's only attempt to write the key: its revision, or `None` if it had no effect.
    pub(crate) fn set_created(&mut self, created: Option<Revision>) {
        (self.created, self.in_doubt) = (created, false);
        self.removed.store(created.is_none(), Ordering::Relaxed);
    }

    /// Records that a transaction has deleted the key.
    pub(crate) fn set_removed(&self) {
        self.removed.store(!self.in_doubt, Ordering::Relaxed);
    }

    /// Makes the key count as [lost](Self::lost) from now on, without deleting it.
    pub(crate) fn set_lost(&self) {
        self.taken.send_modify(|taken| *taken = taken.take().or(Some(Reason::SessionLost.into())));
    }

    /// Makes the key count as lost, and deletes it in the background.
    pub(crate) fn give_up(&self) {
        // In a forked child, a thread of the parent may have held the lock of `taken`.
        if !self.session.client().is_forked() {
            self.set_lost();
            self.remove_later();
        }
    }

    /// Starts the watch that tells the holder if another client takes the key away. Fails if the session has expired by
    /// the local clock, because the process may have been paused since its last answer from the group.
    pub(crate) fn watched(mut self) -> Result<Self> {
        self.watch().map(|()| self)
    }

    /// Like [`watched`](Self::watched), for a caller that needs the key after a failure.
    pub(crate) fn watch(&mut self) -> Result<()> {
        if !self.session.is_alive() {
            return Err(loss_of(&self.session));
        }
        let key_lost = self.session.key_lost(&self.key, self.created);
        let taken = self.taken.clone();
        let task = async move { drop(taken.send_replace(Some(key_lost.await))) };
        self.key_watch = Some(self.session.client().spawn(task));
        Ok(())
    }

    /// Completes when the session is lost, or another client has taken the key away, for example by deleting it.
    pub(crate) async fn lost(&self) {
        select(pin!(self.session.lost()), pin!(self.until_taken())).await;
    }

    /// Like [`Self::lost`], but the future borrows nothing, and does not keep the session alive.
    pub(crate) fn lost_owned(&self) -> impl Future<Output = ()> + Send + use<> {
        let (lost, mut taken) = (self.session.lost_owned(), self.taken.subscribe());
        async move {
            let taken = async { drop(taken.wait_for(Option::is_some).await) };
            select(pin!(lost), pin!(taken)).await;
        }
    }

    /// Whether the key is not [lost](Self::lost) at this moment.
    pub(crate) fn is_held(&self) -> bool {
        self.session.is_alive() && self.taken.borrow().is_none()
    }

    /// Runs the application's `work` until it ends or the key is [lost](Self::lost). The error says whether the work
    /// has begun.
    pub(crate) async fn run<F: Future>(&self, work: F) -> Result<F::Output> {
        if !self.is_held() {
            return Err(self.loss());
        }
        self.unless_lost(work).await.map_err(Error::unknown_outcome)
    }

    /// Like [`run`](Self::run), but the error does not say that anything may have been applied.
    pub(crate) async fn unless_lost<F: Future>(&self, work: F) -> Result<F::Output> {
        select_biased! {
            error = self.until_taken().fuse() => Err(error),
            // Check again: the key may have been deleted or taken over during the last poll of `work`.
            ran = self.session.unless_lost(work).fuse() => ran.and_then(|it| self.taken().map_or(Ok(it), Err)),
        }
    }

    fn taken(&self) -> Option<Error> {
        self.taken.borrow().clone()
    }

    async fn until_taken(&self) -> Error {
        // `wait_for` fails only if the channel's sender is dropped, and `self` owns that sender.
        let _ = self.taken.subscribe().wait_for(Option::is_some).await;
        self.loss()
    }

    /// Why the key is lost. If the session is lost too, its error names the cause of the key's deletion.
    fn loss(&self) -> Error {
        match self.taken() {
            Some(error) if self.session.is_alive() => error,
            _ => loss_of(&self.session),
        }
    }

    pub(crate) fn token(&self) -> FencingToken {
        FencingToken::from(self.created().get())
    }

    /// The condition that the key still exists.
    pub(crate) fn held(&self) -> Compare {
        Compare::create_revision(&self.key).equals(self.created())
    }

    /// The client for a transaction that has `ops` beside the key's own. If they write something that
    /// outlives the session, it waits for an anchor, and leaves the anchor's reserve alone.
    fn client_for(&self, ops: &[Op]) -> Client {
        let is_of_session = |op: &Op| match &op.0 {
            OpKind::Put(put) => put.lease == Some(self.session.lease_id()),
            OpKind::Get(_) | OpKind::Range(_) => true,
            OpKind::Delete(_) | OpKind::Txn(_) => false,
        };
        let client = self.session.client();
        if self.is_unsaved || ops.iter().all(is_of_session) {
            client.for_sessions()
        } else {
            client.clone()
        }
    }

    /// Replaces the value of the key.
    pub(crate) async fn set_value(&self, value: Bytes) -> Result<()> {
        // Keep the key's current lease: `Client::force_out` may have attached the key to another lease to evict us.
        let put = Op::put(&self.key, value).ignore_lease();
        let done = self.client_for(&[]).txn().when(self.held()).then(put).await?;
        if done.succeeded { Ok(()) } else { Err(Reason::SessionLost.into()) }
    }

    /// Deletes the key. Fails if the key no longer exists, or another client has taken it away.
    pub(crate) async fn remove(&self) -> Result<()> {
        // Read `taken` before deleting the key, because the key's watch also sets `taken` for our own deletion.
        let taken = self.taken();
        match self.remove_with(Vec::new()).await {
            Err(error) if *error.reason() != Reason::SessionLost => Err(error),
            removed => taken.map_or(removed, Err),
        }
    }

    /// Deletes the key, and runs `also` in the same transaction. If the key is gone, fails with `SessionLost` instead.
    pub(crate) async fn remove_with(&self, also: Vec<Op>) -> Result<()> {
        let client = self.client_for(&also);
        let mut txn = client.txn().when(self.held()).then(Op::delete(&self.key));
        if let Some(note) = &self.note {
            // Delete the note also if another client has deleted the key.
            txn = txn.then(Op::delete(note)).otherwise(Op::delete(note));
        }
        let done = also.into_iter().fold(txn, |txn, op| txn.then(op)).await?;
        self.set_removed();
        if done.succeeded { Ok(()) } else { Err(Reason::SessionLost.into()) }
    }

    /// Like [`Self::remove`], but also lets the session reuse the key. If each contender had a new key, a busy lock would
    /// leave a tombstone for each contender, and each insertion would have to scan past the recent tombstones.
    pub(crate) async fn release(mut self) -> Result<()> {
        self.remove().await?;
        if let Some(suffix) = self.suffix.take().filter(|_| !self.in_doubt) {
            suffix.reuse();
        }
        Ok(())
    }

    /// Deletes the key after work under it has ended. It has no result, because the work's result stands whatever becomes
    /// of the deletion. After a failure, or after [`RELEASE_WAIT_MAX`], the deletion goes on in the background.
    pub(crate) async fn remove_after_work(&self) {
        within_a_moment(self.session.client(), self.remove()).await;
        self.remove_later();
    }

    /// Like [`Self::remove_after_work`], but also lets the session [reuse](Self::release) the key.
    pub(crate) async fn release_after_work(self) {
        let client = self.session.client().clone();
        within_a_moment(&client, self.release()).await;
    }

    /// Removes the key in the background.
    pub(crate) fn remove_later(&self) {
        if !self.removed.swap(true, Ordering::Relaxed) {
            // If an unanswered write may still create the key again, delete the key whatever its create revision is.
            // That is safe, because such a key is never used again.
            let created = self.created.filter(|_| !self.in_doubt);
            for key in [&self.key].into_iter().chain(&self.note) {
                self.session.delete_in_background(key, created);
            }
        }
    }

    pub(crate) fn is_created(&self) -> bool {
        self.created.is_some()
    }

    pub(crate) fn created(&self) -> Revision {
        // The application gets a guard only after `created` is set, so the fallback is never used. It is `u64::MAX` and
        // not 0 to be safe: a missing key has create revision 0, so with 0 `held()` would be true for a missing key.
        self.created.unwrap_or_else(|| Revision::from(u64::MAX))
    }

    /// Sends the transaction that creates the key, and retries until the group answers. If the conditions hold and the
    /// key does not exist, the transaction runs the operations in `then`, which write the key. Otherwise it reads the
    /// key.
    pub(crate) async fn insert(
        &mut self,
        conditions: &[Compare],
        then: Vec<Op>,
    ) -> Result<TxnOutcome> {
        // A full anchor must not keep a session from its key. No caller adds data in `then` that
        // grows with the number of calls.
        let client = self.client_for(&then).with_reserve();
        let mut pauses = Backoff::outage();
        let mut in_doubt = false;
        // Read the key without its value. The answer then has a known small size, so the client can batch the write.
        let own_key = Op::range(&self.key).keys_only().limit(1);
        loop {
            let conditions = conditions.iter().cloned().chain([Compare::absent(&self.key)]);
            let mut txn = conditions.fold(client.txn(), |txn, condition| txn.when(condition));
            for op in &then {
                txn = txn.then(op.clone());
            }
            let attempt = txn.otherwise(own_key.clone()).into_future();
            let outcome = if self.awaits_answers {
                attempt.await
            } else {
                self.session.unless_lost(attempt).await?
            };
            match outcome {
                Ok(outcome) => {
                    // If the key exists already, an earlier attempt was applied, and its answer was lost.
                    let earlier =
                        existing(outcome.results.first()).ok().map(|kv| kv.create_revision);
                    self.created = outcome.succeeded.then_some(outcome.revision).or(earlier);
                    self.in_doubt = in_doubt;
                    self.removed.store(self.created.is_none() && !in_doubt, Ordering::Relaxed);
                    return Ok(outcome);
                }
                Err(error) if matches!(error.reason(), Reason::LeaseNotFound { .. }) => {
                    self.session.revoke_after(Duration::ZERO);
                    return Err(Reason::SessionLost.into());
                }
                // Retry at once. The transaction was applied, but the group has not kept its answer. If the transaction
                // wrote the key, the next attempt reads that key.
                Err(error) if matches!(error.reason(), Reason::AnswerNotKept { .. }) => {}
                Err(error) if error.is_retryable() => {
                    report_retry(&client, &error);
                    in_doubt |= error.may_have_applied();
                    self.session.unless_lost(client.sleep(pauses.next())).await?;
                }
                Err(error) => {
                    // The error is permanent. `drop` has to delete the key only if this attempt or an earlier one may
                    // have been applied.
                    self.in_doubt = in_doubt | error.may_have_applied();
                    self.removed.store(!self.in_doubt, Ordering::Relaxed);
                    return Err(error);
                }
            }
        }
    }
}

impl Drop for SessionKey {
    fn drop(&mut self) {
        self.remove_later();
    }
}

async fn within_a_moment(client: &Client, deletion: impl Future<Output = Result<()>>) {
    select(pin!(deletion), pin!(client.sleep(RELEASE_WAIT_MAX))).await;
}

/// Reads up to `wanted` keys of the queue below `prefix`, in a transaction that inserts an entry.
pub(crate) fn first_entries(prefix: &str, wanted: u32) -> Op {
    let limit = wanted.min(READ_ON_INSERT_MAX);
    Op::range(KeyRange::prefix(prefix)).limit(limit).keys_only().without_count()
}

/// Returns the error that says why `session` is lost. [`Session::unless_lost`] fails at once with that error on a lost session.
pub(crate) fn loss_of(session: &Session) -> Error {
    let ran = session.unless_lost(pending::<()>()).now_or_never();
    ran.and_then(Result::err).unwrap_or_else(|| Reason::SessionLost.into())
}

/// Extracts a contender's own key-value from the result of reading it. The key is missing if its lease has ended or
/// another client has deleted it. Both cases are reported as `SessionLost`.
pub(crate) fn existing(result: Option<&OpResult>) -> Result<&KeyValue> {
    match result {
        Some(OpResult::Get(kv)) => kv.as_ref(),
        Some(OpResult::Range(page)) => page.entries.first(),
        _ => None,
    }
    .ok_or_else(|| Reason::SessionLost.into())
}
