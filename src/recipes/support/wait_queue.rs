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
//! - an entry is a [`SessionKey`]: it keeps its position after a lost answer, and dropping it deletes its key;
//! - when its predecessor is deleted, a contender reads the queue again before it counts as the head. Its own key may
//!   have expired while it waited, or the predecessor may have left while older entries are still in the queue.
//!
//! Many waiters for one lock in one process share a mirror of the queue instead (`shared_queue`).
//!
//! An entry can have a *note*: a second key with the same last part and lease, below a separate prefix. One transaction
//! writes both keys, and the contender deletes both. Elections keep priorities in notes.
//!
//! A contender at the head watches its own key ([`Session::key_lost`]), so that it learns if another client
//! deletes the key or revokes the lease.

use super::retry::until_answered;
use super::session_key::{SessionKey, existing, first_entries};
use super::shared_queue::{Admits, LocalWaiter};
use crate::client::Session;
use crate::error::{ErrorKind, Reason, Result};
use crate::fault::{Mutant, mutant};
use crate::types::{
    Compare, Consistency, KeyRange, KeyValue, Op, OpResult, Revision, SortBy, recipe_prefix,
};
use bytes::Bytes;
use std::collections::BTreeSet;

/// From this many waiters of one lock on, a process keeps a mirror of the queue for them. Each read
/// of a predecessor scans the whole queue, whereas a mirror costs an event for each change.
const MIRROR_FROM_WAITERS: usize = 8;

#[derive(Clone, Debug)]
pub(crate) struct WaitQueue {
    prefix: String,
    /// The prefix of the notes, if the queue has any.
    notes: Option<String>,
}

impl WaitQueue {
    pub(crate) fn new(kind: &str, name: &str) -> Self {
        Self { prefix: recipe_prefix(kind, name), notes: None }
    }

    pub(crate) fn with_notes(self, kind: &str, name: &str) -> Self {
        Self { notes: Some(recipe_prefix(kind, name)), ..self }
    }

    /// The key range of the notes, or `None` if the queue has none.
    pub(crate) fn notes(&self) -> Option<KeyRange> {
        self.notes.as_ref().map(KeyRange::prefix)
    }

    /// The key of the entry that a note belongs to.
    pub(crate) fn entry_of(&self, note: &[u8]) -> Bytes {
        let suffix = note.get(self.notes.as_ref().map_or(0, String::len)..).unwrap_or_default();
        [self.prefix.as_bytes(), suffix].concat().into()
    }

    /// The key range that contains all entries of this queue.
    pub(crate) fn keys(&self) -> KeyRange {
        KeyRange::prefix(&self.prefix)
    }

    /// The operation that reads the entry at the head.
    pub(crate) fn head(&self) -> Op {
        Op::range(self.keys()).sort(SortBy::CreateRevision).limit(1)
    }

    /// Inserts an entry with this value at the end of the queue, and waits until the entry is at the head.
    pub(crate) async fn wait_for_head(
        &self,
        session: &Session,
        value: Bytes,
    ) -> Result<SessionKey> {
        Ok(self.wait_with_note(session, value, None).await?.0)
    }

    /// Like `wait_for_head`, for an entry that may have a note. Also returns the notes that the queue had when the entry
    /// reached the head, which costs no further request. There are no notes if the queue was empty, or the user may not read them.
    pub(crate) async fn wait_with_note(
        &self,
        session: &Session,
        value: Bytes,
        note: Option<Bytes>,
    ) -> Result<(SessionKey, Vec<KeyValue>)> {
        let mut entry = SessionKey::new(session, &self.prefix);
        let mut then = vec![entry.put(value), first_entries(&self.prefix, u32::MAX)];
        if let Some((prefix, note)) = self.notes.as_ref().zip(note) {
            let key = Bytes::from([prefix.as_bytes(), &entry.key()[self.prefix.len()..]].concat());
            then.push(entry.put_note(key, note));
        }
        let outcome = entry.insert(&[], then).await?;
        let mut notes = NoteRead { range: self.notes(), found: Vec::new() };
        // `None` if the queue is too long for that read.
        let predecessor = match outcome.results.get(1) {
            Some(OpResult::Range(all)) if !all.more => {
                let others = all.entries.iter().filter(|kv| kv.key != entry.key());
                let last = others.max_by_key(|kv| kv.create_revision);
                Some(last.map(|kv| (kv.key.clone(), outcome.revision)))
            }
            _ => None,
        };
        if predecessor != Some(None) {
            Box::pin(self.wait_behind(&entry, predecessor.flatten(), &mut notes)).await?;
        }
        Ok((entry.watched()?, notes.found))
    }

    /// Waits until `entry` is at the head. `known` is its predecessor, if that has been read.
    async fn wait_behind(
        &self,
        entry: &SessionKey,
        mut known: Option<(Bytes, Revision)>,
        notes: &mut NoteRead,
    ) -> Result<()> {
        let waiter = LocalWaiter::new(entry.session().client(), &self.prefix, Admits::Oldest(1));
        loop {
            if self.notes.is_none() && waiter.count() >= MIRROR_FROM_WAITERS {
                return waiter.until_admitted(entry).await;
            }
            if known.is_none() {
                known = self.predecessor(entry, notes).await?;
            }
            let Some((key, revision)) = known.take() else { return Ok(()) };
            wait_until_deleted(entry.session(), &key, revision).await?;
            if mutant(Mutant::LockWithoutRecheck) {
                return Ok(());
            }
        }
    }

    /// Whether the queue has an entry with one of these keys. Retries for as long as the session of `own` is alive.
    pub(crate) async fn has_any(&self, own: &SessionKey, keys: &BTreeSet<Bytes>) -> Result<bool> {
        let (client, all) = (own.session().client(), Op::range(self.keys()).keys_only());
        let outcome =
            until_answered(own.session(), || client.txn().then(all.clone()).into_future()).await?;
        let Some(OpResult::Range(all)) = outcome.results.first() else { return Ok(false) };
        Ok(all.entries.iter().any(|it| keys.contains(&it.key)))
    }

    /// Inserts an entry and returns it if the queue is empty. Otherwise returns `None`.
    pub(crate) async fn insert_if_empty(
        &self,
        session: &Session,
        value: Bytes,
    ) -> Result<Option<SessionKey>> {
        session.wait_for_deletions(&self.prefix).await?;
        let is_empty = [Compare::absent(self.keys())];
        let entry = SessionKey::create(session, (&self.prefix, value), &is_empty).await?;
        entry.map(SessionKey::watched).transpose()
    }

    /// The key of the entry right before `entry`, and the revision of the read; `None` if `entry` is at the head.
    ///
    /// The read is only serializable: any member may answer once it has applied the newest revision that this client
    /// has seen. That is safe, because new entries always go behind `entry`: a stale answer may name a deleted
    /// predecessor, but never misses an existing one. A stale answer may also hide that the lease of `entry` has
    /// expired, so `wait_for_head` finally checks the session's deadline in `watched`.
    async fn predecessor(
        &self,
        entry: &SessionKey,
        notes: &mut NoteRead,
    ) -> Result<Option<(Bytes, Revision)>> {
        let created = entry.created();
        let newest = Op::range(self.keys()).sort(SortBy::CreateRevision).descending().limit(1);
        let before = newest.keys_only().max_create_revision(created.get().saturating_sub(1).into());
        let client = entry.session().client();
        let outcome = loop {
            let read = until_answered(entry.session(), || {
                let both = client.txn().then(Op::get(entry.key())).then(before.clone());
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
        if own.create_revision != created || own.lease != Some(entry.session().lease_id()) {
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

/// Waits until a key that existed at `revision` is deleted. After a compaction this may return while the key still
/// exists, so read the queue again afterwards.
async fn wait_until_deleted(session: &Session, key: &Bytes, revision: Revision) -> Result<()> {
    let watch = session.client().watch(key).from(revision.next()).deletes_only();
    match session.unless_lost(async { watch.await?.recv().await }).await? {
        Err(error) if error.kind() != ErrorKind::Compacted => Err(error),
        _ => Ok(()),
    }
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
