//! The leader's task that compacts history because of its size, before that can fill the quota.
//!
//! | history is compacted | although it is younger than |
//! |---|---|
//! | when the state passes three quarters of the quota, or seven eighths with an option for the history | any limit |
//! | without such an option, also when it is larger than both the data and 256 MiB | an hour, but not ten minutes |
//!
//! The *data* is all that a compaction would not free. When the data alone comes near the quota,
//! the history keeps half of the rest, because watches and transactions need some.
//!
//! The leader learns the sizes from the rows of the history. It reads each row once, and only while
//! the state is large enough for a limit to apply.

use super::quota::{CHECK_EVERY, Space};
use crate::api::Command;
use crate::error::Fault;
use crate::mvcc::HistoryPiece;
use crate::raft::config::History;
use crate::raft::run_blocking;
use crate::raft::state::State;
use crate::types::Revision;
use futures::future::BoxFuture;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// The default history may have this many bytes, however little data there is.
const BYTES_ALLOWED: u64 = 256 << 20;
/// The default history is kept for this long, however large it is, unless the quota needs the space.
const AGE_MIN: Duration = Duration::from_secs(600);
/// How often a member notes its newest revision, to tell the age of revisions.
const MARK_EVERY: Duration = Duration::from_secs(5);
/// The history is measured in pieces of this part of the quota, or of [`BYTES_ALLOWED`].
const PIECES: u64 = 128;
/// The most pieces that are measured in one read transaction, which keeps pages from being reused.
const PIECES_AT_ONCE: usize = 32;

/// Keeps the history within its limits while this member leads.
pub(crate) fn limit_history(space: Arc<Space>, history: History) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if history == History::All {
            return;
        }
        let (local, state) = (&space.local, &space.local.state);
        let limits =
            HistoryLimits { quota: space.quota.0, is_bounded: history == History::Bounded };
        let (mut ages, mut sizes) = (RevisionAges::default(), HistorySizes::default());
        loop {
            local.cadence.next(CHECK_EVERY).await;
            let Ok(version) = state.version() else { return };
            ages.note(version.revision(), Instant::now());
            let (compacted, newest) = (version.compact_revision(), version.revision());
            drop(version);
            if !local.leader.current().is_me || !limits.may_apply(state.used()) {
                space.is_quota_of_data.store(false, Ordering::Relaxed);
                sizes = HistorySizes::default();
                continue;
            }
            match sizes.measure(state, limits.piece_bytes()).await {
                Ok(()) => {}
                Err(fault) => {
                    state.fail(fault);
                    continue;
                }
            }
            let is_all_removed = sizes.first_stored >= newest && compacted == newest;
            let is_of_data = sizes.data() >= limits.quota - limits.quota / 64 || is_all_removed;
            space.is_quota_of_data.store(is_of_data, Ordering::Relaxed);
            let first_kept = limits.first_kept(&sizes, compacted, ages.old_enough).min(newest);
            if first_kept > compacted {
                local.propose(Command::Compact(first_kept)).await;
            }
        }
    })
}

#[derive(Clone, Copy)]
struct HistoryLimits {
    quota: u64,
    /// Whether the history has no option, and so has a limit of its own.
    is_bounded: bool,
}

impl HistoryLimits {
    /// The size of the state above which history gives way, whatever its age.
    fn state_max(self) -> u64 {
        if self.is_bounded { self.quota / 4 * 3 } else { self.quota / 8 * 7 }
    }

    fn may_apply(self, used: u64) -> bool {
        used > self.state_max() || (self.is_bounded && used > BYTES_ALLOWED)
    }

    fn piece_bytes(self) -> u64 {
        self.quota.min(BYTES_ALLOWED) / PIECES
    }

    /// The revision up to which to compact. Those up to `old_enough` are [`AGE_MIN`] old.
    fn first_kept(
        self,
        sizes: &HistorySizes,
        compacted: Revision,
        old_enough: Revision,
    ) -> Revision {
        let data = sizes.data();
        let rest = self.quota.saturating_sub(data) / 2;
        let for_quota = sizes.cut(compacted, self.state_max().saturating_sub(data).max(rest));
        if !self.is_bounded {
            return for_quota;
        }
        let for_size = sizes.cut(compacted, data.max(BYTES_ALLOWED)).min(old_enough);
        // Each compaction costs a flush. So if the age holds it back, wait for a tenth.
        let is_worth_it = sizes.bytes_from(for_size) <= sizes.bytes_from(compacted) / 10 * 9;
        if is_worth_it { for_size.max(for_quota) } else { for_quota }
    }
}

/// The sizes in the tables, as last measured.
#[derive(Default)]
struct HistorySizes {
    /// All history that has rows, compacted or not. The oldest piece comes first.
    pieces: VecDeque<HistoryPiece>,
    first_stored: Revision,
    used: u64,
}

impl HistorySizes {
    /// Measures the revisions that were flushed since the last call.
    async fn measure(&mut self, state: &Arc<State>, piece_bytes: u64) -> Result<(), Fault> {
        loop {
            let (state, mut sizes) = (Arc::clone(state), std::mem::take(self));
            let step = move || sizes.step(&state, piece_bytes).map(|is_done| (sizes, is_done));
            // The call fails only if the runtime has ended.
            let Ok(stepped) = run_blocking(step).await else { return Ok(()) };
            let is_done;
            (*self, is_done) = stepped?;
            if is_done {
                return Ok(());
            }
        }
    }

    /// Returns whether all revisions in the tables are measured.
    fn step(&mut self, state: &State, piece_bytes: u64) -> Result<bool, Fault> {
        let store = state.store()?;
        let view = store.view()?;
        self.used = store.bytes_in_use()?;
        self.first_stored = view.first_stored_revision()?.unwrap_or(view.revision());
        while self.pieces.pop_front_if(|piece| piece.end <= self.first_stored).is_some() {}
        for _ in 0..PIECES_AT_ONCE {
            let start = self.pieces.back().map_or(self.first_stored, |last| last.end);
            let Some(mut piece) = view.history_piece(start, piece_bytes)? else { return Ok(true) };
            // Slow writes must not leave a piece for each check.
            if let Some(last) = self.pieces.pop_back_if(|last| last.bytes < piece_bytes) {
                piece.bytes += last.bytes;
            }
            self.pieces.push_back(piece);
        }
        Ok(false)
    }

    fn data(&self) -> u64 {
        self.used.saturating_sub(self.pieces.iter().map(|piece| piece.bytes).sum())
    }

    /// The size of the history that a compaction up to `first` leaves.
    fn bytes_from(&self, first: Revision) -> u64 {
        self.pieces.iter().filter(|piece| piece.end > first).map(|piece| piece.bytes).sum()
    }

    /// If the history has more than `bytes_max` bytes: the revision from which on it has at most
    /// nine tenths of that. Otherwise `compacted`.
    fn cut(&self, compacted: Revision, bytes_max: u64) -> Revision {
        let (mut first, mut bytes) = (compacted, self.bytes_from(compacted));
        if bytes <= bytes_max {
            return compacted;
        }
        for piece in self.pieces.iter().filter(|piece| piece.end > compacted) {
            (first, bytes) = (piece.end, bytes - piece.bytes);
            if bytes <= bytes_max / 10 * 9 {
                break;
            }
        }
        first
    }
}

/// Tells which revisions this process has known for [`AGE_MIN`].
#[derive(Default)]
struct RevisionAges {
    marks: VecDeque<(Instant, Revision)>,
    old_enough: Revision,
}

impl RevisionAges {
    fn note(&mut self, newest: Revision, now: Instant) {
        if self.marks.back().is_none_or(|(at, _)| now - *at >= MARK_EVERY) {
            self.marks.push_back((now, newest));
        }
        while let Some((_, revision)) = self.marks.pop_front_if(|(at, _)| now - *at >= AGE_MIN) {
            self.old_enough = revision;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn history_gives_way_to_its_own_limit_and_to_the_quota() {
        // The quota is 8,000 MiB, and each revision has one MiB.
        for (is_bounded, data, history, old_enough, kept) in [
            (true, 1, 256, 256, 256),
            (true, 1, 300, 300, 230),
            (true, 1000, 1000, 1000, 1000),
            (true, 1000, 1200, 1200, 899),
            (true, 1, 3000, 0, 3000),
            (true, 1, 3000, 100, 3000),
            (true, 1, 3000, 1000, 2000),
            (true, 1000, 5500, 0, 4500),
            (true, 7000, 900, 0, 450),
            (true, 8000, 10, 0, 0),
            (false, 1, 6500, 6500, 6500),
            (false, 1000, 6500, 0, 5400),
        ] {
            let pieces = (1..=history).map(|end| HistoryPiece { end: end.into(), bytes: 1 << 20 });
            let used = (data + history) << 20;
            let sizes = HistorySizes { pieces: pieces.collect(), first_stored: 0.into(), used };
            let limits = HistoryLimits { quota: 8000 << 20, is_bounded };
            let first = limits.first_kept(&sizes, 0.into(), old_enough.into());
            assert!((history - first.get()).abs_diff(kept) <= 1, "{data} {history}: {first}");
            assert!(first.get() == 0 || limits.may_apply(used));
        }
    }

    #[test]
    fn a_revision_is_old_enough_ten_minutes_after_it_was_noted() {
        let (mut ages, start) = (RevisionAges::default(), Instant::now());
        for second in 0..2000 {
            ages.note((second + 1).into(), start + Duration::from_secs(second));
            let expected = second.checked_sub(600).map_or(0, |noted| noted / 5 * 5 + 1);
            assert_eq!(ages.old_enough.get(), expected);
        }
    }
}
