//! A test state that flushes applied entries to disk only from time to time, as a real member does.

use super::kit::{MAP_BYTES, open};
use super::snapshots;
use crate::mvcc::fuzz::tape::Tape;
use crate::mvcc::{CommittedEntry, Core, Flush, RecentFlushes, ReplayStep, Store, View};
use std::sync::Arc;

/// A state machine whose tables on disk can lag behind the entries that it has applied in memory.
pub(super) struct Lazy {
    dir: tempfile::TempDir,
    pub(super) core: Core,
    flush: Option<Flush>,
    /// The read cache of recently flushed changes.
    recent: RecentFlushes,
    /// The copy of a running defragmentation.
    copy: Option<(tempfile::TempDir, Store)>,
}

impl Lazy {
    pub(super) fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let core = Core::new(open(dir.path(), MAP_BYTES), 7).unwrap();
        Self { dir, core, flush: None, recent: RecentFlushes::default(), copy: None }
    }

    pub(super) fn view(&self) -> View {
        let version = Arc::new(self.core.state_version());
        View::open(|| Ok(Arc::clone(&version))).unwrap()
    }

    /// Uses the random bytes of `tape` to pick one background action of a member: begin a flush of the changes in
    /// memory, write the flush to disk, end the flush, compact, defragment, or crash and reapply the unflushed entries of `log`.
    pub(super) fn step(&mut self, tape: &mut Tape<'_>, log: &[CommittedEntry]) {
        match tape.below(8) {
            0 if !self.core.is_flushing() => self.flush = self.core.freeze(),
            1 | 2 => self.write(),
            3 if self.flush.is_none() => self.flushed(),
            4 if self.copy.is_none() => {
                self.core.store().compact_step(1 + tape.below(4)).unwrap();
            }
            5 if tape.once_in(4) => self.reopen(log),
            5 => drop(self.core.store().write_deferred().unwrap()),
            6 | 7 => self.defragment(tape),
            _ => {}
        }
    }

    /// Begins a copy, replays a few changes on it, or switches to it.
    fn defragment(&mut self, tape: &mut Tape<'_>) {
        let source = self.core.store().clone();
        let Some((_, copy)) = &self.copy else {
            self.copy = tape.once_in(3).then(|| snapshots::copy(source.view().unwrap(), 1 << 20));
            return;
        };
        let step = ReplayStep { bytes_max: 1 + 500 * tape.below(4), seed: 9 };
        let replayed = copy.replay_step(&source, step).unwrap();
        if replayed.is_complete && !self.core.is_flushing() && tape.once_in(2) {
            assert!(copy.has_state_of(&source).unwrap());
            let (dir, copy) = self.copy.take().unwrap();
            copy.view().unwrap().verify().unwrap();
            self.core.move_to(copy).unwrap();
            self.dir = dir;
        }
    }

    pub(super) fn reopen(&mut self, log: &[CommittedEntry]) {
        let dir = std::mem::replace(&mut self.dir, tempfile::tempdir().unwrap());
        *self = Self { dir, ..Self::new() };
        let store = open(self.dir.path(), MAP_BYTES);
        self.core = Core::new(store, 8).unwrap();
        let applied = self.core.state_version().applied().map_or(0, |at| at.index);
        self.core.apply(&log[applied as usize..]).unwrap();
    }

    pub(super) fn settle(&mut self) {
        self.write();
        self.flushed();
        self.flush = self.core.freeze();
        self.write();
        self.flushed();
    }

    pub(super) fn write(&mut self) {
        if let Some(mut flush) = self.flush.take() {
            flush.write().unwrap();
            self.recent = flush.take_recent();
        }
    }

    pub(super) fn flushed(&mut self) {
        drop(self.core.flushed(self.recent.clone()));
    }
}
