//! A first-come, first-served queue of the contenders for a lock or a leadership. Locks and elections are built on it.
//!
//! Each contender puts a key, its *entry*, below the prefix of the queue, under the lease of its session. The key with
//! the lowest create revision is at the head: its contender has the lock, or leads. Each other contender watches its
//! *predecessor*, the key right before its own, so that a deletion wakes one contender and not all of them.
//!
//! ```text
//! quorate/lock/nightly/00000000000000a7-0   created 41   ◀ head: token 41
//! quorate/lock/nightly/00000000000000b2-0   created 44     waits for …a7-0
//! quorate/lock/nightly/00000000000000a7-1   created 52     waits for …b2-0
//!              └ name  └ lease         └ number: one session may have several entries
//! ```
//!
//! Invariants
//! - inserting an entry is idempotent: no other entry has its key, which is written only if it does not exist. After a
//!   lost answer the insertion is repeated, and the entry keeps the position that the first attempt gave it;
//! - when its predecessor is deleted, a contender reads the queue again before it counts as the head. Its own key may
//!   have expired while it waited, or the predecessor may have left while older entries are still in the queue;
//! - dropping an entry deletes its key in the background. If an attempt to write the key was not answered, the client
//!   repeats the deletion for a while: that write may be applied late, and its key would block the queue.
//!
//! An entry can have a *note*: a second key with the same last part and lease, below a separate prefix. One transaction
//! writes both keys, and the contender deletes both. Elections keep priorities in notes.
//!
//! A contender at the head watches its own key ([`Session::key_lost`]), so that it learns if another client
//! deletes the key or revokes the lease.

use super::backoff::RetryPauses;
use crate::client::{KeySuffix, Session, Task};
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::fault::{Bug, bug};
use crate::types::{
    Compare, Consistency, FencingToken, KeyRange, KeyValue, Op, OpResult, Revision, SortBy,
    TxnOutcome, recipe_prefix,
};
use bytes::Bytes;
use futures::future::select;
use futures::{FutureExt, select_biased};
use std::collections::BTreeSet;
use std::future::{Future, IntoFuture, pending};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The transaction that inserts an entry also reads the queue, up to this many entries, to find the predecessor. Every
/// member does that read on the thread that applies the log, so the read has to be short. If the queue is longer, a
/// separate read finds the predecessor.
const READ_ON_INSERT_MAX: u32 = 32;

#[derive(Clone, Debug)]
pub(super) struct WaitQueue {
    prefix: String,
    /// The prefix of the notes, if the queue has any.
    notes: Option<String>,
}

impl WaitQueue {
    pub(super) fn new(kind: &str, name: &str) -> Self {
        Self { prefix: recipe_prefix(kind, name), notes: None }
    }

    pub(super) fn with_notes(self, kind: &str, name: &str) -> Self {
        Self { notes: Some(recipe_prefix(kind, name)), ..self }
    }

    /// The key range of the notes, or `None` if the queue has none.
    pub(super) fn notes(&self) -> Option<KeyRange> {
        self.notes.as_ref().map(KeyRange::prefix)
    }

    /// The key of the entry that a note belongs to.
    pub(super) fn entry_of(&self, note: &[u8]) -> Bytes {
        let suffix = note.get(self.notes.as_ref().map_or(0, String::len)..).unwrap_or_default();
        [self.prefix.as_bytes(), suffix].concat().into()
    }

    /// The key range that contains all entries of this queue.
    pub(super) fn keys(&self) -> KeyRange {
        KeyRange::prefix(&self.prefix)
    }

    /// The operation that reads the entry at the head.
    pub(super) fn head(&self) -> Op {
        Op::range(self.keys()).sort(SortBy::CreateRevision).limit(1)
    }

    /// Inserts an entry with this value at the end of the queue, and waits until the entry is at the head.
    pub(super) async fn wait_for_head(
        &self,
        session: &Session,
        value: Bytes,
    ) -> Result<QueueEntry> {
        Ok(self.wait_with_note(session, value, None).await?.0)
    }

    /// Like `wait_for_head`, for an entry that may have a note. Also returns the notes that the queue had when the entry
    /// reached the head, which costs no further request. Returns none if the queue was empty, or the user may not read them.
    pub(super) async fn wait_with_note(
        &self,
        session: &Session,
        value: Bytes,
        note: Option<Bytes>,
    ) -> Result<(QueueEntry, Vec<KeyValue>)> {
        let mut entry = QueueEntry::new(session, &self.prefix);
        let first_entries =
            Op::range(self.keys()).limit(READ_ON_INSERT_MAX).keys_only().without_count();
        let mut then = vec![Op::put(&entry.key, value).lease(session.lease_id()), first_entries];
        if let Some((prefix, note)) = self.notes.as_ref().zip(note) {
            let key = Bytes::from([prefix.as_bytes(), &entry.key[self.prefix.len()..]].concat());
            then.push(Op::put(entry.note.insert(key), note).lease(session.lease_id()));
        }
        let outcome = entry.insert(None, then).await?;
        let mut notes = NoteRead { range: self.notes(), found: Vec::new() };
        entry.created = Some(match outcome.succeeded {
            true => outcome.revision,
            false => existing(outcome.results.first())?.create_revision,
        });
        let mut predecessor = match outcome.results.get(1) {
            Some(OpResult::Range(all)) if !all.more => {
                let others = all.entries.iter().filter(|kv| kv.key != entry.key);
                let last = others.max_by_key(|kv| kv.create_revision);
                last.map(|kv| (kv.key.clone(), outcome.revision))
            }
            _ => self.predecessor(&entry, &mut notes).await?,
        };
        while let Some((key, revision)) = predecessor {
            entry.wait_until_deleted(&key, revision).await?;
            predecessor = match bug(Bug::LockWithoutRecheck) {
                false => self.predecessor(&entry, &mut notes).await?,
                true => None,
            };
        }
        Ok((entry.at_head()?, notes.found))
    }

    /// Whether the queue has an entry with one of these keys. Retries for as long as the session of `own` is alive.
    pub(super) async fn has_any(&self, own: &QueueEntry, keys: &BTreeSet<Bytes>) -> Result<bool> {
        let (client, all) = (own.session.client(), Op::range(self.keys()).keys_only());
        let outcome =
            own.read_until_answered(|| client.txn().then(all.clone()).into_future()).await?;
        let Some(OpResult::Range(all)) = outcome.results.first() else { return Ok(false) };
        Ok(all.entries.iter().any(|it| keys.contains(&it.key)))
    }

    /// Inserts an entry and returns it if the queue is empty. Otherwise returns `None`.
    pub(super) async fn insert_if_empty(
        &self,
        session: &Session,
        value: Bytes,
    ) -> Result<Option<QueueEntry>> {
        let mut entry = QueueEntry::new(session, &self.prefix);
        let put = Op::put(&entry.key, value).lease(session.lease_id());
        let outcome = entry.insert(Some(Compare::absent(self.keys())), vec![put]).await?;
        if outcome.succeeded {
            entry.created = Some(outcome.revision);
            return entry.at_head().map(Some);
        }
        match existing(outcome.results.first()) {
            // An earlier attempt was applied, and its answer was lost.
            Ok(kv) => {
                entry.created = Some(kv.create_revision);
                entry.at_head().map(Some)
            }
            Err(_) => {
                // The key was not written, so `drop` has nothing to delete, unless an unanswered earlier attempt may
                // still write the key.
                entry.removed.store(!entry.in_doubt, Ordering::Relaxed);
                Ok(None)
            }
        }
    }

    /// The key of the entry right before `entry`, and the revision of the read; `None` if `entry` is at the head.
    ///
    /// The read is only serializable: any member may answer once it has applied the newest revision that this client
    /// has seen. That is safe, because new entries always go behind `entry`: a stale answer may name a deleted
    /// predecessor, but never misses an existing one. A stale answer may also hide that the lease of `entry` has
    /// expired, so `wait_for_head` finally checks the session's deadline in `at_head`.
    async fn predecessor(
        &self,
        entry: &QueueEntry,
        notes: &mut NoteRead,
    ) -> Result<Option<(Bytes, Revision)>> {
        let created = entry.created();
        let newest = Op::range(self.keys()).sort(SortBy::CreateRevision).descending().limit(1);
        let before = newest.keys_only().max_create_revision(created.get().saturating_sub(1).into());
        let client = entry.session.client();
        let outcome = loop {
            let read = entry.read_until_answered(|| {
                let both = client.txn().then(Op::get(&entry.key)).then(before.clone());
                let all = notes.range.iter().fold(both, |txn, it| txn.then(Op::range(it.clone())));
                all.consistency(Consistency::Serializable).into_future()
            });
            match read.await {
                // The user may have rights for the entries only. It takes part without seeing the notes.
                Err(error)
                    if error.kind() == ErrorKind::PermissionDenied && notes.range.is_some() =>
                {
                    notes.range = None;
                }
                outcome => break outcome?,
            }
        };
        notes.found = match outcome.results.get(2) {
            Some(OpResult::Range(page)) => page.entries.clone(),
            _ => Vec::new(),
        };
        let own = existing(outcome.results.first())?;
        if own.create_revision != created || own.lease != Some(entry.session.lease_id()) {
            return Err(Reason::SessionLost.into());
        }
        let Some(OpResult::Range(before)) = outcome.results.get(1) else { return Ok(None) };
        Ok(before.entries.first().map(|kv| (kv.key.clone(), outcome.revision)))
    }
}

/// The notes that a contender reads together with its predecessor.
struct NoteRead {
    /// `None` if the queue has no notes, or the user may not read them.
    range: Option<KeyRange>,
    found: Vec<KeyValue>,
}

/// An entry in a [`WaitQueue`]. The queue returns the entry to a lock or election once the entry is at the head. The
/// type is not `Clone`, because its destructor removes the entry from the queue.
#[derive(Debug)]
pub(super) struct QueueEntry {
    session: Session,
    key: Bytes,
    /// The key of the entry's note. It has the same create revision as `key`.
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
    /// The task that watches the key while the entry is at the head, and sets `taken`.
    key_watch: Option<Task>,
}

impl QueueEntry {
    fn new(session: &Session, prefix: &str) -> Self {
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
        }
    }

    pub(super) fn session(&self) -> &Session {
        &self.session
    }

    /// Call this when the entry has reached the head: it starts the watch of the entry's key. Fails if the session has
    /// expired by the local clock, because the process may have been paused since it read the queue.
    fn at_head(mut self) -> Result<Self> {
        if !self.session.is_alive() {
            return Err(loss_of(&self.session));
        }
        let key_lost = self.session.key_lost(&self.key, self.created);
        let taken = self.taken.clone();
        let task = async move { drop(taken.send_replace(Some(key_lost.await))) };
        self.key_watch = Some(self.session.client().spawn(task));
        Ok(self)
    }

    /// Completes when the session is lost, or another client has taken the key away, for example by deleting it.
    pub(super) async fn lost(&self) {
        select(pin!(self.session.lost()), pin!(self.until_taken())).await;
    }

    /// Like [`Self::lost`], but the future borrows nothing, and does not keep the session alive.
    pub(super) fn lost_owned(&self) -> impl Future<Output = ()> + Send + use<> {
        let (lost, mut taken) = (self.session.lost_owned(), self.taken.subscribe());
        async move {
            let taken = async { drop(taken.wait_for(Option::is_some).await) };
            select(pin!(lost), pin!(taken)).await;
        }
    }

    /// Whether the entry is not [lost](Self::lost) at this moment.
    pub(super) fn is_held(&self) -> bool {
        self.session.is_alive() && self.taken.borrow().is_none()
    }

    /// Runs `work` until it ends or the entry is [lost](Self::lost).
    pub(super) async fn run<F: Future>(&self, work: F) -> Result<F::Output> {
        select_biased! {
            error = self.until_taken().fuse() => Err(error),
            // Check again: the key may have been deleted or taken over during the last poll of `work`.
            ran = self.session.run(work).fuse() => ran.and_then(|it| self.taken().map_or(Ok(it), Err)),
        }
    }

    fn taken(&self) -> Option<Error> {
        self.taken.borrow().clone()
    }

    async fn until_taken(&self) -> Error {
        // `wait_for` fails only if the channel's sender is dropped, and `self` owns that sender.
        let _ = self.taken.subscribe().wait_for(Option::is_some).await;
        // If the session is lost too, return the session's error: it names the cause of the key's deletion.
        self.taken().filter(|_| self.session.is_alive()).unwrap_or_else(|| loss_of(&self.session))
    }

    pub(super) fn token(&self) -> FencingToken {
        FencingToken::from(self.created().get())
    }

    /// The condition that this entry is still in the queue.
    pub(super) fn held(&self) -> Compare {
        Compare::create_revision(&self.key).equals(self.created())
    }

    /// Replaces the value of the entry.
    pub(super) async fn set_value(&self, value: Bytes) -> Result<()> {
        // Keep the key's current lease: `Client::force_out` may have attached the key to another lease to evict us.
        let put = Op::put(&self.key, value).ignore_lease();
        let done = self.session.client().txn().when(self.held()).then(put).await?;
        if done.succeeded { Ok(()) } else { Err(Reason::SessionLost.into()) }
    }

    /// Deletes the entry's key. Fails if the key no longer exists, or another client has taken it away.
    pub(super) async fn remove(&self) -> Result<()> {
        // Read `taken` before deleting the key, because the key's watch also sets `taken` for our own deletion.
        let taken = self.taken();
        let mut txn = self.session.client().txn().when(self.held()).then(Op::delete(&self.key));
        if let Some(note) = &self.note {
            // Delete the note also if another client has deleted the entry.
            txn = txn.then(Op::delete(note)).otherwise(Op::delete(note));
        }
        let done = txn.await?;
        self.removed.store(!self.in_doubt, Ordering::Relaxed);
        match taken {
            None if done.succeeded => Ok(()),
            taken => Err(taken.unwrap_or_else(|| Reason::SessionLost.into())),
        }
    }

    /// Like [`Self::remove`], but also lets the session reuse the key. If each entry had a new key, a busy lock would
    /// leave a tombstone for each entry, and each insertion would have to scan past the recent tombstones.
    pub(super) async fn release(mut self) -> Result<()> {
        self.remove().await?;
        if let Some(suffix) = self.suffix.take().filter(|_| !self.in_doubt) {
            suffix.reuse();
        }
        Ok(())
    }

    /// Removes the entry in the background.
    pub(super) fn remove_later(&self) {
        if !self.removed.swap(true, Ordering::Relaxed) {
            // If an unanswered write may still create the key again, delete the key whatever its create revision is.
            // That is safe, because the key of such an entry is never used again.
            let created = self.created.filter(|_| !self.in_doubt);
            for key in [&self.key].into_iter().chain(&self.note) {
                self.session.delete_in_background(key, created);
            }
        }
    }

    fn created(&self) -> Revision {
        // The queue returns an entry only after setting `created`, so the fallback is never used. It is `u64::MAX` and
        // not 0 to be safe: a missing key has create revision 0, so with 0 `held()` would be true for a missing key.
        self.created.unwrap_or_else(|| Revision::from(u64::MAX))
    }

    /// Sends the transaction that inserts this entry, and retries until the group answers. If `condition` holds and the
    /// key does not exist, the transaction runs the operations in `then`, which write the key. Otherwise it reads the
    /// key.
    async fn insert(&mut self, condition: Option<Compare>, then: Vec<Op>) -> Result<TxnOutcome> {
        let client = self.session.client().clone();
        let mut pauses = RetryPauses::new();
        let mut in_doubt = false;
        // Read the key without its value. The answer then has a known small size, so the client can batch the write.
        let own_key = Op::range(&self.key).keys_only().limit(1);
        loop {
            let conditions = condition.iter().cloned().chain([Compare::absent(&self.key)]);
            let mut txn = conditions.fold(client.txn(), |txn, condition| txn.when(condition));
            for op in &then {
                txn = txn.then(op.clone());
            }
            let outcome = self.session.run(txn.otherwise(own_key.clone()).into_future()).await?;
            match outcome {
                Ok(outcome) => {
                    self.in_doubt = in_doubt;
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
                    in_doubt |= error.may_have_applied();
                    self.session.run(pauses.wait(&client)).await?;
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

    /// Waits until a key that existed at `revision` is deleted. After a compaction this may return while the key still
    /// exists, so read the queue again afterwards.
    async fn wait_until_deleted(&self, key: &Bytes, revision: Revision) -> Result<()> {
        let client = self.session.client();
        let watch = client.watch(key).from(revision.next()).deletes_only();
        let deleted = async { watch.await?.recv().await };
        match self.session.run(deleted).await? {
            Ok(_) => Ok(()),
            // The watch may have missed the deletion, because that history was compacted. Return, so that
            // `wait_for_head` reads the queue again.
            Err(error) if error.kind() == ErrorKind::Compacted => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Repeats a read until it is answered or the session is lost.
    async fn read_until_answered<F>(&self, mut read: impl FnMut() -> F) -> Result<TxnOutcome>
    where
        F: Future<Output = Result<TxnOutcome>>,
    {
        let mut pauses = RetryPauses::new();
        loop {
            match self.session.run(read()).await? {
                Err(error) if error.is_retryable() => {
                    self.session.run(pauses.wait(self.session.client())).await?;
                }
                answer => return answer,
            }
        }
    }
}

impl Drop for QueueEntry {
    fn drop(&mut self) {
        self.remove_later();
    }
}

/// Returns the error that says why `session` is lost. [`Session::run`] fails at once with that error on a lost session.
pub(super) fn loss_of(session: &Session) -> Error {
    let ran = session.run(pending::<()>()).now_or_never();
    ran.and_then(Result::err).unwrap_or_else(|| Reason::SessionLost.into())
}

/// Extracts a contender's own key-value from the result of reading it. The key is missing if its lease has ended or
/// another client has deleted it. Both cases are reported as `SessionLost`.
fn existing(result: Option<&OpResult>) -> Result<&KeyValue> {
    match result {
        Some(OpResult::Get(kv)) => kv.as_ref(),
        Some(OpResult::Range(page)) => page.entries.first(),
        _ => None,
    }
    .ok_or_else(|| Reason::SessionLost.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn escaped_names_are_readable_and_their_queues_do_not_overlap() {
        assert_eq!(
            recipe_prefix("lock", "billing/nightly run"),
            "quorate/lock/billing%2Fnightly%20run/"
        );
        let (outer, inner) = (WaitQueue::new("lock", "a"), WaitQueue::new("lock", "a/b"));
        assert!(!outer.keys().overlaps(&inner.keys()));
        assert!(!outer.keys().overlaps(&WaitQueue::new("lock", "a%2Fb").keys()));
    }

    proptest! {
        #[test]
        fn different_names_never_share_a_queue(a: String, b: String) {
            let (left, right) = (WaitQueue::new("lock", &a).keys(), WaitQueue::new("lock", &b).keys());
            prop_assert_eq!(left.overlaps(&right), a == b);
        }
    }
}
