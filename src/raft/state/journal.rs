//! The Raft leader's notes on what it has applied since its last save in the anchor (external
//! store). The apply thread writes them, the saver takes the changed rows, and the gateway asks
//! what a write has to wait for.
//!
//! Invariants
//! - A batch is noted before its entries are visible or answered.
//! - The saver begins the notes before its first save, so that save has all earlier entries.

use crate::mvcc::{Batch, ChangedRows, LogPosition};
use crate::types::{LeaseId, Revision};
use crate::util::poison::IgnorePoison;
use std::collections::VecDeque;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};

/// How many of the latest revisions of sessions are known as such. The gateway asks at once.
const SESSION_REVISIONS_MAX: usize = 4096;

type IsSession = Box<dyn Fn(LeaseId) -> bool + Send>;

/// Empty unless this member leads a group with an anchor.
#[derive(Default)]
pub(crate) struct Journal {
    notes: Mutex<Option<JournalNotes>>,
    /// The growth of the writes that are admitted, and not applied yet.
    reserved: AtomicU64,
}

struct JournalNotes {
    is_session: IsSession,
    /// `None` if the next save has to write the whole state.
    rows: Option<ChangedRows>,
    rows_bytes_max: usize,
    /// The end of the last batch that has changed anything outside sessions.
    needed: Option<LogPosition>,
    /// The end of the last batch that has postponed the logged deadline of a lease.
    postponed: Option<LogPosition>,
    of_sessions: VecDeque<Revision>,
    /// The needed bytes of the state. `None` until the saver has measured them.
    used: Option<i64>,
    /// While the saver measures: the last index and the growth of each batch since it has begun.
    growths: Option<Vec<(u64, i64)>>,
}

/// Why the growth of a write is not admitted.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum NoRoom {
    Full,
    /// The state is not measured yet, or writes in flight may take the room.
    Unknown,
}

/// Counts the growth of a write until it is dropped.
#[derive(Debug)]
pub(crate) struct ReservedRoom<'a> {
    journal: &'a Journal,
    bytes: u64,
}

impl Drop for ReservedRoom<'_> {
    fn drop(&mut self) {
        self.journal.reserved.fetch_sub(self.bytes, Ordering::SeqCst);
    }
}

impl fmt::Debug for Journal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Journal").finish_non_exhaustive()
    }
}

impl Journal {
    fn notes(&self) -> MutexGuard<'_, Option<JournalNotes>> {
        self.notes.lock().ignore_poison()
    }

    fn with_notes<T>(&self, work: impl FnOnce(&mut JournalNotes) -> T) -> Option<T> {
        self.notes().as_mut().map(work)
    }

    /// Begins the notes. They keep up to `rows_bytes_max` of changed rows.
    pub(crate) fn begin(&self, is_session: IsSession, rows_bytes_max: usize) {
        *self.notes() = Some(JournalNotes {
            is_session,
            rows: None,
            rows_bytes_max,
            needed: None,
            postponed: None,
            of_sessions: VecDeque::new(),
            used: None,
            growths: None,
        });
    }

    pub(crate) fn end(&self) {
        *self.notes() = None;
    }

    /// Call this before the grant of a session, whose member may have joined since [`Self::begin`].
    pub(crate) fn set_sessions(&self, is_session: IsSession) {
        self.with_notes(|notes| notes.is_session = is_session);
    }

    pub(super) fn note(&self, batch: &Batch) {
        self.with_notes(|notes| {
            let effect = batch.effect_on_anchor(&notes.is_session, notes.rows.as_mut());
            notes.rows.take_if(|rows| rows.bytes() > notes.rows_bytes_max);
            let applied = batch.applied();
            if effect.is_needed {
                notes.needed = applied;
            }
            if batch.postpones_deadline {
                notes.postponed = applied;
            }
            notes.of_sessions.extend(effect.of_sessions);
            let excess = notes.of_sessions.len().saturating_sub(SESSION_REVISIONS_MAX);
            notes.of_sessions.drain(..excess);
            if let Some(used) = &mut notes.used {
                *used += effect.growth;
            }
            if let (Some(growths), Some(applied)) = (&mut notes.growths, applied) {
                growths.push((applied.index, effect.growth));
            }
        });
    }

    /// A snapshot has replaced the state, so the rows lack the changes in between.
    pub(super) fn note_gap(&self) {
        self.with_notes(|notes| notes.rows = None);
    }

    /// Call this before reading the state for a whole save.
    pub(crate) fn restart_rows(&self) {
        self.with_notes(|notes| notes.rows = (notes.rows_bytes_max > 0).then(ChangedRows::default));
    }

    /// Call this before reading the whole state, and [`Self::note_measured`] afterwards.
    pub(crate) fn begin_measuring(&self) {
        self.with_notes(|notes| notes.growths = Some(Vec::new()));
    }

    /// Takes the needed `bytes` of the state at the log index `at`.
    pub(crate) fn note_measured(&self, at: u64, bytes: u64) {
        self.with_notes(|notes| {
            let growths = notes.growths.take().unwrap_or_default();
            let later = growths.iter().filter(|(index, _)| *index > at).map(|(_, growth)| growth);
            notes.used = Some(bytes as i64 + later.sum::<i64>());
        });
    }

    /// The rows that have changed since the previous call, or since the start of a whole save.
    pub(crate) fn take_rows(&self) -> Option<ChangedRows> {
        self.with_notes(|notes| notes.rows.as_mut().map(std::mem::take))?
    }

    /// The position that a save has to reach to have all changes outside sessions. `None` if each
    /// save of this leadership has them.
    pub(crate) fn needed(&self) -> Option<LogPosition> {
        self.with_notes(|notes| notes.needed)?
    }

    /// Like [`Self::needed`], for the deadlines that renewals have postponed.
    pub(crate) fn postponed(&self) -> Option<LogPosition> {
        self.with_notes(|notes| notes.postponed)?
    }

    /// Whether `revision` is recent, and has changed only keys of sessions.
    pub(crate) fn is_of_sessions(&self, revision: Revision) -> bool {
        self.with_notes(|notes| notes.of_sessions.binary_search(&revision).is_ok()) == Some(true)
    }

    /// The needed bytes of the state, as far as they are known.
    pub(crate) fn used(&self) -> Option<u64> {
        self.with_notes(|notes| Some(notes.used?.max(0) as u64))?
    }

    /// Admits a write by which the needed bytes grow, if they stay within `limit`.
    pub(crate) fn reserve(&self, bytes: u64, limit: u64) -> Result<ReservedRoom<'_>, NoRoom> {
        // A write is counted as used before it is no longer reserved, so the lock makes this exact.
        let notes = self.notes();
        let used = notes.as_ref().and_then(|notes| notes.used).ok_or(NoRoom::Unknown)?;
        let wanted = used.max(0) as u64 + bytes;
        if wanted > limit {
            return Err(NoRoom::Full);
        }
        if wanted + self.reserved.load(Ordering::SeqCst) > limit {
            return Err(NoRoom::Unknown);
        }
        self.reserved.fetch_add(bytes, Ordering::SeqCst);
        Ok(ReservedRoom { journal: self, bytes })
    }
}
