//! The changes that this member has applied, but must not show yet, because the anchor (external
//! store) may lack them. The loss of all replicas would take such a change back.
//!
//! ```text
//! apply thread ── notes each change ──▶ UnsavedChanges ◀── the leader's saver, or on a follower
//!                                           ▲               its question to the leader, releases them
//!                 reads and watches wait ───┘
//! ```
//!
//! Keys of sessions, writes of `Client::unsaved` and expiries are exempt, and are not noted. A
//! revision is *settled* if all changes up to it are saved or exempt.
//!
//! The notes are only in memory. So after a start or a snapshot, a member has a *gap*: it does not
//! know which of the earlier changes are unsaved. A follower asks the leader for them, and a leader
//! waits for its first save.
//!
//! Invariants
//! - A change is noted before it is visible. So a reader first reads, and then asks about its keys.
//! - A change is released only when it is settled. Each member can tell that to any other, because
//!   a committed change stays committed, and a save stays in the anchor.

use crate::api::level::Level;
use crate::api::{Cursor, SavesAnswer, SavesQuestion};
use crate::fault::{Mutant, mutant};
use crate::mvcc::{Batch, LogPosition, StateVersion};
use crate::types::{KeyRange, LeaseId, OpKind, OpResult, Revision, TxnOp, TxnOutcome};
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use std::cell::LazyCell;
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use tokio::sync::watch;

/// With more notes than this, the member replaces them by a gap. Only a follower that gets entries
/// from its leader, but no answers, can collect so many.
const CHANGES_MAX: usize = 1 << 20;
/// The most bytes with which a member lists its notes for another one.
const LISTED_BYTES_MAX: usize = 1 << 20;

/// Returns a predicate for the sessions of the present members.
pub(crate) type Sessions = Box<dyn Fn() -> Box<dyn Fn(LeaseId) -> bool> + Send>;

/// Stays empty unless the group has an anchor.
pub(crate) struct UnsavedChanges {
    notes: Mutex<UnsavedNotes>,
    /// Spares readers the lock while there is neither a note nor a gap.
    is_empty: AtomicBool,
    /// Counts how often notes were released, a gap began or ended, or the failure changed.
    releases: watch::Sender<u64>,
    additions: watch::Sender<()>,
}

struct UnsavedNotes {
    /// `None` without an anchor.
    sessions: Option<Sessions>,
    newest: AppliedPoint,
    /// The state up to which the changes are unknown.
    gap: Option<AppliedPoint>,
    /// In the order of their revisions.
    changes: VecDeque<UnsavedChange>,
    by_key: BTreeSet<(Bytes, Revision)>,
    /// What the leader has reported. It can be ahead of this member.
    reported_settled: Revision,
    /// Why the leader cannot save.
    failure: Option<String>,
}

/// The state after a batch of entries.
#[derive(Clone, Copy)]
struct AppliedPoint {
    revision: Revision,
    position: Option<LogPosition>,
    level: Level,
}

struct UnsavedChange {
    revision: Revision,
    key: Bytes,
    /// A save that reaches this entry has the change.
    position: Option<LogPosition>,
}

/// Whether a reader waits for the changes in a gap, any of which may concern its keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InGap {
    Wait,
    GoOn,
}

impl fmt::Debug for UnsavedChanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnsavedChanges").finish_non_exhaustive()
    }
}

impl AppliedPoint {
    fn of(version: &StateVersion) -> Self {
        Self { revision: version.revision(), position: version.applied(), level: version.level() }
    }
}

/// For the apply thread.
impl UnsavedChanges {
    pub(super) fn new(version: &StateVersion) -> Self {
        let notes = UnsavedNotes {
            sessions: None,
            newest: AppliedPoint::of(version),
            gap: None,
            changes: VecDeque::new(),
            by_key: BTreeSet::new(),
            reported_settled: Revision::from(0),
            failure: None,
        };
        Self {
            notes: Mutex::new(notes),
            is_empty: AtomicBool::new(true),
            releases: watch::Sender::new(0),
            additions: watch::Sender::new(()),
        }
    }

    fn notes(&self) -> MutexGuard<'_, UnsavedNotes> {
        self.notes.lock().ignore_poison()
    }

    /// Changes the notes, and wakes all who wait.
    fn change(&self, change: impl FnOnce(&mut UnsavedNotes)) {
        let mut notes = self.notes();
        change(&mut notes);
        self.is_empty.store(notes.is_empty(), Ordering::SeqCst);
        drop(notes);
        self.releases.send_modify(|count| *count += 1);
    }

    pub(super) fn note(&self, batch: &Batch, version: &StateVersion) {
        let mut notes = self.notes();
        let notes = &mut *notes;
        notes.newest = AppliedPoint::of(version);
        let Some(sessions) = &notes.sessions else { return };
        if notes.newest.level < Level::SAVED_READS {
            return;
        }
        let mut added = Vec::new();
        {
            let sessions = LazyCell::new(sessions);
            for (revision, key) in batch.changes_to_save(&|lease| sessions(lease)) {
                if revision > notes.reported_settled {
                    // The key is a slice of its log entry, and would keep all of that in memory.
                    let key = Bytes::copy_from_slice(key);
                    added.push(UnsavedChange { revision, key, position: notes.newest.position });
                }
            }
        }
        notes.by_key.extend(added.iter().map(|change| (change.key.clone(), change.revision)));
        notes.changes.extend(added);
        if notes.changes.len() > CHANGES_MAX {
            notes.begin_gap();
        }
        if !notes.is_empty() {
            self.is_empty.store(false, Ordering::SeqCst);
            self.additions.send_replace(());
        }
    }

    /// Call this before the state of a snapshot is visible.
    pub(super) fn note_snapshot(&self, version: &StateVersion) {
        self.change(|notes| {
            notes.newest = AppliedPoint::of(version);
            notes.begin_gap();
        });
    }
}

/// For readers.
impl UnsavedChanges {
    pub(crate) fn is_empty(&self) -> bool {
        self.is_empty.load(Ordering::SeqCst)
    }

    /// The revision that has to be settled before a caller may see this `outcome` of `txn`, if any.
    pub(crate) fn shown_by(
        &self,
        txn: &TxnOp,
        outcome: &TxnOutcome,
        in_gap: InGap,
    ) -> Option<Revision> {
        if self.is_empty() {
            return None;
        }
        if mutant(Mutant::ReadsShowUnsaved) {
            return None;
        }
        let notes = self.notes();
        let gap = match in_gap {
            InGap::Wait => notes.gap.map(|gap| gap.revision),
            InGap::GoOn => None,
        };
        let mut needed = None;
        each_read_range(txn, outcome, &mut |range, at| {
            let at = at.unwrap_or(outcome.revision);
            let shown = notes.revisions_in(range).filter(|revision| *revision <= at).max();
            needed = needed.max(shown).max(gap);
        });
        needed
    }

    /// The first revision that the watch with this cursor must not get yet.
    pub(super) fn first_held(&self, cursor: &Cursor) -> Option<Revision> {
        if self.is_empty() {
            return None;
        }
        if mutant(Mutant::WatchesShowUnsaved) {
            return None;
        }
        let notes = self.notes();
        // The previous value in an event can be from a change before the cursor.
        let from = if cursor.prev { Revision::from(0) } else { cursor.next.revision };
        if notes.gap.is_some_and(|gap| gap.revision >= from) {
            return Some(Revision::from(0));
        }
        notes.revisions_in(&cursor.range).filter(|revision| *revision >= from).min()
    }

    pub(crate) fn is_settled(&self, revision: Revision) -> bool {
        self.notes().settled() >= revision
    }

    /// Why the leader cannot save, as far as this member knows.
    pub(crate) fn failure(&self) -> Option<String> {
        self.notes().failure.clone()
    }

    /// A count that rises whenever a waiting reader may be able to go on.
    pub(crate) fn releases(&self) -> &watch::Sender<u64> {
        &self.releases
    }
}

/// For the deployment.
impl UnsavedChanges {
    /// Begins the notes. Call this before the member serves.
    pub(crate) fn begin(&self, sessions: Sessions) {
        self.change(|notes| {
            notes.sessions = Some(sessions);
            notes.begin_gap();
        });
    }

    /// Changes with each applied batch while anything is unsaved.
    pub(crate) fn additions(&self) -> watch::Receiver<()> {
        self.additions.subscribe()
    }

    /// The entry that a save has to reach to settle all changes.
    pub(crate) fn needed(&self) -> Option<LogPosition> {
        self.notes().changes.back()?.position
    }

    /// On the leader: the anchor has the entries up to `index`.
    pub(crate) fn note_saved(&self, index: u64) {
        let is_saved = |position: Option<LogPosition>| position.is_none_or(|at| at.index <= index);
        self.change(|notes| {
            notes.gap.take_if(|gap| is_saved(gap.position));
            notes.release_while(|change| is_saved(change.position));
            notes.failure = None;
        });
    }

    /// On the leader: a save has failed. Data that `is_too_large` can come only from 0.1.5, and no
    /// save would ever close its gap, so that not even locks would work.
    pub(crate) fn note_failure(&self, cause: String, is_too_large: bool) {
        self.change(|notes| {
            notes.failure = Some(cause);
            if is_too_large {
                notes.gap = None;
            }
        });
    }

    /// What a follower has to ask its leader. `None` if all its changes are settled.
    pub(crate) fn question(&self) -> Option<SavesQuestion> {
        let notes = self.notes();
        let first = notes.changes.front().map(|change| change.revision);
        let revision = notes.gap.map(|gap| gap.revision).or(first)?;
        let knows_failure = notes.failure.is_some();
        Some(SavesQuestion { revision, has_gap: notes.gap.is_some(), knows_failure })
    }

    /// The answer to a follower, and whether that has news for it.
    pub(crate) fn answer(&self, question: SavesQuestion) -> (SavesAnswer, bool) {
        let notes = self.notes();
        let settled = notes.settled();
        let is_settled = settled >= question.revision;
        let lists = question.has_gap && !is_settled;
        let unsaved = if lists { notes.list_up_to(question.revision) } else { None };
        let is_failure_new = notes.failure.is_some() != question.knows_failure;
        let has_news = is_settled || unsaved.is_some() || is_failure_new;
        (SavesAnswer { settled, unsaved, failure: notes.failure.clone() }, has_news)
    }

    pub(crate) fn take_answer(&self, question: SavesQuestion, answer: SavesAnswer) {
        self.change(|notes| {
            let SavesAnswer { settled, unsaved, failure } = answer;
            // Another snapshot may have widened the gap since the question.
            if let Some(unsaved) = unsaved
                && let Some(gap) = notes.gap.take_if(|gap| gap.revision == question.revision)
            {
                for (revision, key) in unsaved.into_iter().rev() {
                    notes.by_key.insert((key.clone(), revision));
                    notes.changes.push_front(UnsavedChange {
                        revision,
                        key,
                        position: gap.position,
                    });
                }
            }
            notes.gap.take_if(|gap| gap.revision <= settled);
            notes.release_while(|change| change.revision <= settled);
            notes.reported_settled = notes.reported_settled.max(settled);
            notes.failure = failure;
        });
    }
}

impl UnsavedNotes {
    fn is_empty(&self) -> bool {
        self.gap.is_none() && self.changes.is_empty()
    }

    fn begin_gap(&mut self) {
        if self.sessions.is_some() && self.newest.level >= Level::SAVED_READS {
            self.gap = Some(self.newest);
            self.changes.clear();
            self.by_key.clear();
        }
    }

    fn release_while(&mut self, is_settled: impl Fn(&UnsavedChange) -> bool) {
        while let Some(change) = self.changes.pop_front_if(|change| is_settled(change)) {
            self.by_key.remove(&(change.key, change.revision));
        }
    }

    fn settled(&self) -> Revision {
        let own = match (self.gap, self.changes.front()) {
            (Some(_), _) => 0,
            (None, Some(first)) => first.revision.get() - 1,
            (None, None) => self.newest.revision.get(),
        };
        self.reported_settled.max(own.into())
    }

    fn revisions_in<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = Revision> + 'a {
        let from = self.by_key.range((range.start.clone(), Revision::from(0))..);
        from.take_while(|(key, _)| range.contains(key)).map(|(_, revision)| *revision)
    }

    /// The unsaved changes up to `last`. `None` if they are not all known, or are too many.
    fn list_up_to(&self, last: Revision) -> Option<Vec<(Revision, Bytes)>> {
        if self.gap.is_some() || self.newest.revision < last {
            return None;
        }
        let changes = self.changes.iter().take_while(|change| change.revision <= last);
        let bytes: usize = changes.clone().map(|change| 12 + change.key.len()).sum();
        let listed = changes.map(|change| (change.revision, change.key.clone()));
        (bytes <= LISTED_BYTES_MAX).then(|| listed.collect())
    }
}

/// Visits each range on which the outcome of a transaction depends, with the past revision at
/// which it was read, if any.
fn each_read_range(
    txn: &TxnOp,
    outcome: &TxnOutcome,
    visit: &mut dyn FnMut(&KeyRange, Option<Revision>),
) {
    txn.when.iter().for_each(|compare| visit(&compare.range, None));
    let branch = if outcome.succeeded { &txn.then } else { &txn.otherwise };
    for (op, result) in branch.iter().zip(&outcome.results) {
        match (&op.0, result) {
            (OpKind::Get(get), _) => visit(&KeyRange::key(&get.key), get.at),
            (OpKind::Range(range), _) => visit(&range.range, range.at),
            (OpKind::Delete(delete), _) => visit(&delete.range, None),
            (OpKind::Put(put), _) if put.prev || put.ignore_value || put.ignore_lease => {
                visit(&KeyRange::key(&put.key), None);
            }
            (OpKind::Txn(nested), OpResult::Txn(outcome)) => {
                each_read_range(nested, outcome, visit)
            }
            (OpKind::Put(_) | OpKind::Txn(_), _) => {}
        }
    }
}
