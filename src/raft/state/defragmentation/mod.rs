//! Defragmentation: replaces the file of the tables with a smaller copy, while reads and writes go on.
//!
//! The tables hold the applied state in LMDB. Applied entries first change the memtable, in memory. A *flush* writes
//! the memtable into the tables, on the flush thread.
//!
//! LMDB reuses free pages, but never returns them to the file system. So the member copies all rows into a new file
//! when most of a large file is free, or when half-empty pages use up the storage quota.
//!
//! Flushes go on while it copies. The member then replays their changes from the history of the tables, until the copy
//! has almost caught up. Flushes pause only for the last step: the member replays the remaining changes, and writes the
//! copy's name into the file `CURRENT`, which names the state in use.
//!
//! ```text
//! tables    T ──── flush 1 ── flush 2 ── … ── flush n │
//!           │         └── their history ──────┐       │
//! copy      rows of T ─▶ verified ─▶ 1 ─▶ 2 ─▶ … ─▶ n ─▶ synced ─▶ current ── flush n+1 ── …
//!           └ in chunks, at a limited rate            └ flushes pause, applying and reading go on
//! ```
//!
//! Let T be the tables when the defragmentation begins. Replaying the later changes on a copy of T gives the same rows
//! as the tables have, except for compacted history that was not copied. The member checks that
//! - the copied rows have the hash that is stored in T;
//! - the replayed changes follow each other without a gap;
//! - in the end both files have the same number of rows and the same newest change.
//!
//! Readers switch to the copy with the next published version of the state, as after a snapshot. The old file is
//! removed when its last reader has ended.
//!
//! If anything fails before `CURRENT` names the copy, only the copy is lost.
//!
//! Invariants
//! - No change is missing in the copy: compaction waits from T on. If space is scarce and compaction would free
//!   much of it, the member aborts the defragmentation.
//! - No flush is in progress when the tables are replaced, so the memtable continues on top of the copy.
//! - The copy is on the disk before `CURRENT` names it, because the log may be purged up to the copy's last entry.
//! - The copy has no entry that the log lacks after a crash: each flush waits until the log has its entries on the
//!   disk.
//! - If replacing `CURRENT` fails, it may name either file, and the member stops.
//! - Writes never wait for the copy to catch up. If they are faster, or the old file grows too much because
//!   the copy's read keeps its pages from being reused, the member aborts the defragmentation.

use super::State;
use super::defragment_error::DefragmentError;
use super::draft::{Draft, DraftDirectory, Loaded};
use super::threads::{ApplyJob, DefragmentedTables, FlushJob, replying};
use crate::error::{Error, Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb::ScanMarker;
use crate::mvcc::{
    Generations, LoadError, ReplayStep, SnapshotLoader, SnapshotReader, Store, View,
};
use crate::raft::cadence::Cadence;
use crate::raft::rate_limit::RateLimiter;
use crate::raft::{random_part_of, run_blocking};
use crate::tuning::{DefragmentTuning, tuning};
use crate::util::backoff::random;
use futures::future::BoxFuture;
use held_history::HeldHistory;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

mod held_history;
#[cfg(test)]
mod tests;

/// How many chunks are copied between two checks of the disk space.
const SPACE_CHECK_PIECES: usize = 64;
/// The copy pauses only while it has copied this many times as much as the tables have grown meanwhile.
const LEAD_MIN: u64 = 4;

/// The tuning of defragmentation, and the limits of the machine, which unit tests replace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DefragmentLimits {
    pub(super) tuning: DefragmentTuning,
    /// The size of the copy's LMDB memory map; `None` for the same size as that of the tables.
    pub(super) map_bytes: Option<usize>,
    /// Returns the free bytes of the disk, if they are known.
    disk_left: fn(&Generations) -> Option<u64>,
}

impl DefragmentLimits {
    const fn new(tuning: DefragmentTuning) -> Self {
        Self { tuning, map_bytes: None, disk_left: Generations::free_bytes }
    }

    fn replay_step(&self) -> ReplayStep {
        ReplayStep { bytes_max: self.tuning.replay_bytes, seed: random() }
    }

    /// Whether a file should be defragmented, given its size (`bytes`) and its unused bytes (`free`).
    fn are_passed(&self, (bytes, free): (u64, u64)) -> bool {
        free > self.tuning.free_bytes
            && u128::from(free) * 100 > u128::from(bytes) * u128::from(self.tuning.free_percent)
    }
}

/// The size of the file before and after a defragmentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Defragmented {
    pub(crate) before: u64,
    pub(crate) after: u64,
}

impl Defragmented {
    /// Whether the file has become at least an eighth smaller. Otherwise the pause before the next defragmentation gets
    /// longer.
    fn has_helped(&self) -> bool {
        self.after <= self.before / 8 * 7
    }
}

/// While this guard exists, compaction waits, so that the history has all changes that the copy lacks.
#[derive(Debug)]
struct CopyGuard(Arc<State>);

impl CopyGuard {
    fn begin(state: &Arc<State>) -> Self {
        state.is_copying.send_replace(true);
        Self(Arc::clone(state))
    }
}

impl Drop for CopyGuard {
    fn drop(&mut self) {
        self.0.is_copying.send_replace(false);
    }
}

/// Damaged rows abort the defragmentation, but do not stop the member. `defragment_when_needed` then requests a check
/// of all rows, which decides whether the member has to stop.
const DAMAGED: DefragmentError = DefragmentError::Differs("rows are damaged");

/// A defragmentation in progress: the reader of the current tables, and the new state into which their rows are
/// written.
struct Copying {
    _walk: ScanMarker,
    reader: SnapshotReader,
    draft: Draft,
}

impl Copying {
    /// Copies the next chunk and returns its size, which is 0 after the last one.
    fn step(mut self, state: &State, bytes_max: usize) -> Result<(Self, usize), DefragmentError> {
        let chunk =
            self.reader.next_chunk(bytes_max).map_err(|fault| match fault.is_of_tables() {
                true => DAMAGED,
                false => ended(state, fault),
            })?;
        failpoint(Failpoint::DefragmentCopies);
        let Some(chunk) = chunk else { return Ok((self, 0)) };
        match self.draft.push(&chunk) {
            Ok(()) => Ok((self, chunk.len())),
            // The chunk was just read from the tables, so a malformed chunk means that the tables are damaged.
            Err(LoadError::Malformed(_)) => Err(DAMAGED),
            Err(LoadError::Fault(fault)) => Err(DefragmentError::Disk(fault)),
        }
    }
}

/// Stops the member. Use this for a fault that affects the current state, and not only the copy.
fn ended(state: &State, fault: Fault) -> DefragmentError {
    state.fail(fault);
    DefragmentError::Ended
}

/// Called by the flush thread: writes the last changes to the copy, and makes the copy the current state.
fn take_place(
    state: &State,
    source: &Store,
    copy: Loaded,
    step: ReplayStep,
) -> Result<Store, DefragmentError> {
    let Loaded { store, dir } = copy;
    state.check().map_err(|_| DefragmentError::Ended)?;
    failpoint(Failpoint::DefragmentSwitches);
    // If the defragmentation was dropped, the history is no longer kept for it.
    if !state.is_defragmenting() {
        return Err(DefragmentError::Ended);
    }
    while !store.replay_step(source, step).map_err(aborted)?.is_complete {}
    sync_copy(&store)?;
    failpoint(Failpoint::DefragmentSynced);
    // The comparison reads both files, so damage that it finds may be in the copy. `elsewhere` marks the fault as not
    // coming from the current tables, so that the member does not repair tables that may be intact.
    let is_same = store.has_state_of(source);
    let mut is_same = is_same.map_err(|fault| ended(state, fault.elsewhere()))?;
    if mutant(Mutant::DefragmentLosesFlush) {
        is_same = true;
    }
    if !is_same {
        return Err(DefragmentError::Differs("their numbers of rows or newest changes differ"));
    }
    let _mine = state.lock_for_change().map_err(|fault| ended(state, fault))?;
    let prepared = state.generations.prepare(&dir.path).map_err(DefragmentError::Disk)?;
    failpoint(Failpoint::DefragmentAnnounced);
    // Keep the copy's directory: even if `publish` fails, `CURRENT` may already name the copy.
    dir.keep();
    prepared.publish().map_err(|fault| ended(state, fault))?;
    failpoint(Failpoint::DefragmentPublished);
    Ok(store)
}

fn sync_copy(copy: &Store) -> Result<(), DefragmentError> {
    if mutant(Mutant::DefragmentNotSynced) {
        return Ok(());
    }
    copy.force_sync().map_err(DefragmentError::Disk)
}

/// The error for a fault that ends only the copy.
fn aborted(fault: Fault) -> DefragmentError {
    if fault.is_of_tables() { DAMAGED } else { DefragmentError::Disk(fault) }
}

/// The background task that defragments the file when needed, and removes old files when their last reader has ended.
pub(crate) fn defragment_when_needed(
    state: Arc<State>,
    cadence: Cadence,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let limits = DefragmentLimits::new(tuning().defragmentation);
        let mut when = Schedule::new(&limits);
        loop {
            cadence.next(limits.tuning.look_every).await;
            state.remove_older().await;
            let Ok(store) = state.check().and_then(|()| state.store()) else { return };
            let free = store.free();
            drop(store);
            let is_worth_it = free.is_ok_and(|free| limits.are_passed(free));
            if !when.is_it(Instant::now(), is_worth_it || state.has_deleted_in_vain()) {
                continue;
            }
            let defragmented = state.defragment(&limits).await;
            when.has_ended(
                Instant::now(),
                defragmented.as_ref().is_ok_and(Defragmented::has_helped),
            );
            match defragmented {
                Ok(Defragmented { before, after }) => {
                    tracing::info!(before, after, "the file of the state was defragmented")
                }
                Err(DefragmentError::Ended) => return,
                Err(why @ DefragmentError::Differs(_)) => {
                    tracing::error!(%why, "the file of the state is not defragmented again before the next start");
                    state.request_scan();
                    return state.remove_older_only(&limits).await;
                }
                Err(why) => tracing::warn!(%why, "the file of the state was not defragmented"),
            }
        }
    })
}

/// Decides when a defragmentation begins. Each member adds a random delay, so that the members are not all busy with a
/// defragmentation at once: they apply the same writes, so their files need a defragmentation at the same time.
#[derive(Debug)]
struct Schedule {
    tuning: DefragmentTuning,
    rest: Duration,
    /// The earliest time of the next defragmentation: after the pause that follows the previous one, plus the random
    /// delay.
    due: Option<Instant>,
}

impl Schedule {
    fn new(limits: &DefragmentLimits) -> Self {
        Self { tuning: limits.tuning, rest: limits.tuning.rest, due: None }
    }

    /// Whether a defragmentation should begin now. `are_passed` tells whether the file has enough unused space to be
    /// worth it.
    fn is_it(&mut self, now: Instant, are_passed: bool) -> bool {
        if !are_passed {
            // Forget a due time that has passed, so that the next defragmentation gets a new random delay. Otherwise
            // all members would begin it at once.
            self.due = self.due.filter(|due| now < *due);
            return false;
        }
        now >= *self.due.get_or_insert_with(|| now + random_part_of(self.rest))
    }

    /// Schedules the next defragmentation when one has ended. `is_made` is false if it was aborted or has saved little
    /// space; the pause then doubles.
    fn has_ended(&mut self, now: Instant, is_made: bool) {
        let DefragmentTuning { rest, rest_max, .. } = self.tuning;
        self.rest = if is_made { rest } else { (self.rest * 2).min(rest_max) };
        self.due = Some(now + self.rest + random_part_of(self.rest));
    }
}

impl State {
    /// Whether writes are rejected for lack of space although no compacted history is left to remove. Defragmenting may
    /// free space then. Deletions can leave pages half empty, because LMDB merges only pages that are nearly empty; the
    /// new file packs the rows into full pages.
    fn has_deleted_in_vain(&self) -> bool {
        !self.has_history_to_remove()
            && self.version().is_ok_and(|version| version.is_short_of_room())
    }

    /// Whether a defragmentation is in progress. If so, part of the used disk space will be free again soon.
    pub(crate) fn is_defragmenting(&self) -> bool {
        *self.is_copying.borrow()
    }

    /// Keeps removing replaced files, without defragmenting again, until this member ends.
    async fn remove_older_only(self: &Arc<Self>, limits: &DefragmentLimits) {
        while self.check().is_ok() {
            self.remove_older().await;
            sleep(limits.tuning.look_every).await;
        }
    }

    /// Replaces the tables with a copy.
    ///
    /// # Cancel safety
    /// If this is dropped, the old or the new file is the current one, and the other is removed.
    pub(crate) async fn defragment(
        self: &Arc<Self>,
        limits: &DefragmentLimits,
    ) -> Result<Defragmented, DefragmentError> {
        failpoint(Failpoint::DefragmentBegins);
        let (view, _running) = self.begin_copy().await?;
        let source = view.store();
        let before = source.bytes().map_err(DefragmentError::Disk)?;
        let mut copy = Some(self.copy(view, &source, limits).await?);
        failpoint(Failpoint::DefragmentCopied);
        let defragmented = self.switch(&mut copy, source, limits).await;
        drop_on_blocking_thread(copy).await;
        Ok(Defragmented { before, after: defragmented? })
    }

    /// Brings the copy up to date and replaces the tables with it. Returns the size of the copy. After an error `copy`
    /// may still contain the copy, for the caller to remove.
    async fn switch(
        self: &Arc<Self>,
        copy: &mut Option<Loaded>,
        source: Store,
        limits: &DefragmentLimits,
    ) -> Result<u64, DefragmentError> {
        // A copy that has to replay as much as the whole file holds would not be smaller.
        let bytes_max = source.bytes().map_err(DefragmentError::Disk)?;
        self.catch_up(copy, &source, limits, bytes_max).await?;
        if copy.as_ref().is_some_and(|copy| copy.store.map_bytes() < source.map_bytes()) {
            return Err(DefragmentError::NoAddressSpace);
        }
        let Some(copy) = copy.take() else { return Err(DefragmentError::Ended) };
        failpoint(Failpoint::DefragmentAsks);
        let store = copy.store.clone();
        let placed = self.put_in_place(source, copy, limits).await;
        // After a failure, `store` is the last handle of a removed file. Closing it frees all its blocks.
        on_blocking_thread(move || {
            placed.and_then(|()| store.bytes().map_err(DefragmentError::Disk))
        })
        .await
    }

    /// Opens a view of the tables and holds compaction back, with no flush or compaction in between.
    async fn begin_copy(self: &Arc<Self>) -> Result<(View, CopyGuard), DefragmentError> {
        let (done, result) = oneshot::channel();
        let begin = move |state: &Arc<Self>| {
            let view = state.check().and_then(|()| state.store())?.view()?;
            Ok((view, CopyGuard::begin(state)))
        };
        let sent = self.send_to_disk(FlushJob::Run(Arc::clone(self), replying(done, begin)));
        sent.map_err(|_| DefragmentError::Ended)?;
        // A fault stops the member, unless it only says that too many read transactions are open.
        let begun = result.await.map_err(|_| DefragmentError::Ended)?;
        begun.map_err(|fault| match fault.reason() {
            Reason::TooManyRequests => DefragmentError::Disk(fault),
            _ => ended(self, fault),
        })
    }

    /// Copies a view into a new file and verifies it.
    async fn copy(
        self: &Arc<Self>,
        view: View,
        source: &Store,
        limits: &DefragmentLimits,
    ) -> Result<Loaded, DefragmentError> {
        let DefragmentTuning { piece_bytes, bytes_per_second, .. } = limits.tuning;
        let (bytes, free) = source.free().map_err(DefragmentError::Disk)?;
        self.check_disk_space(limits, bytes.saturating_sub(free))?;
        let (used_before, mut held) = (self.used(), HeldHistory::new());
        let file_max = self.file_max(source).map_err(DefragmentError::Disk)?;
        let dir = DraftDirectory { path: self.generations.draft(), _receiving: None };
        // The directories of states are numbered in ascending order, and a state can only replace one with a lower
        // number. So check for an incoming snapshot only now that the copy's directory has its number. A snapshot that
        // begins after this check gets a higher number, and can still be installed once the copy is current.
        self.check_copy(source)?;
        let map_bytes = limits.map_bytes.unwrap_or(self.map_bytes);
        let store = source.clone();
        let begin = move || {
            let loader =
                SnapshotLoader::new(&dir.path, map_bytes).map_err(DefragmentError::Disk)?;
            let draft = Draft { loader: loader.with_batch_bytes(piece_bytes), dir };
            Ok(Copying { _walk: store.walk(), reader: SnapshotReader::new(view), draft })
        };
        let mut copying = on_blocking_thread(begin).await?;
        let rate_limiter = RateLimiter::new(bytes_per_second);
        let mut copied = 0;
        for piece in 1.. {
            let state = Arc::clone(self);
            let (next, length) =
                on_blocking_thread(move || copying.step(&state, piece_bytes)).await?;
            copying = next;
            if length == 0 {
                break;
            }
            copied += length as u64;
            // Each pause adds to the changes that have to be replayed, and to the history that is held back.
            let is_far_ahead = self.used().saturating_sub(used_before) * LEAD_MIN <= copied;
            if is_far_ahead && !self.is_space_scarce.load(Ordering::Relaxed) {
                rate_limiter.after(length).await;
            }
            let check = async {
                self.check_copy(source)?;
                if source.bytes().map_err(DefragmentError::Disk)? > file_max {
                    return Err(DefragmentError::Overtaken);
                }
                if piece % SPACE_CHECK_PIECES == 0 {
                    self.check_disk_space(limits, 0)?;
                }
                self.check_history(source, &mut held).await
            };
            if let Err(why) = check.await {
                drop_on_blocking_thread(copying).await;
                return Err(why);
            }
        }
        let Copying { _walk, reader, draft } = copying;
        let finish = move || {
            // End the read transaction first: it keeps LMDB from reusing pages, and verifying the copy takes a while.
            drop((_walk, reader));
            Ok(draft.finish()?)
        };
        on_blocking_thread(finish).await
    }

    /// Fails if a copy of `source` can no longer replace the tables.
    fn check_copy(&self, source: &Store) -> Result<(), DefragmentError> {
        self.check().map_err(|_| DefragmentError::Ended)?;
        let now = self.store().map_err(|_| DefragmentError::Ended)?;
        if !now.is(source) || self.receiving.is_any() {
            return Err(DefragmentError::Snapshot);
        }
        Ok(())
    }

    /// Fails if the copy keeps compaction from freeing space that writes need.
    async fn check_history(
        &self,
        source: &Store,
        held: &mut HeldHistory,
    ) -> Result<(), DefragmentError> {
        if !self.is_space_scarce.load(Ordering::Relaxed) {
            return Ok(());
        }
        let compacted = self.version().map_err(|_| DefragmentError::Ended)?.compact_revision();
        let used = self.used();
        if held.is_outdated(compacted) {
            let (known, source) = (*held, source.clone());
            let measure =
                move || known.measured(&source.view().map_err(aborted)?, used).map_err(aborted);
            *held = on_blocking_thread(measure).await?;
        }
        if held.is_large(used) { Err(DefragmentError::CompactionNeeded) } else { Ok(()) }
    }

    /// Fails if writing `bytes` more would leave less disk space than `limits.tuning.spare_bytes`, the reserve for the log.
    fn check_disk_space(
        &self,
        limits: &DefragmentLimits,
        bytes: u64,
    ) -> Result<(), DefragmentError> {
        // Add a quarter as a margin, because the new file also has free pages, and grows in steps.
        let wanted = limits.tuning.spare_bytes.saturating_add(bytes).saturating_add(bytes / 4);
        match (limits.disk_left)(&self.generations) {
            Some(room) if room < wanted && limits.tuning.spare_bytes > 0 => {
                Err(DefragmentError::NoDiskSpace)
            }
            _ => Ok(()),
        }
    }

    /// Replays changes until the copy has reached the tables once. Gives up after `bytes_max`.
    async fn catch_up(
        self: &Arc<Self>,
        copy: &mut Option<Loaded>,
        source: &Store,
        limits: &DefragmentLimits,
        bytes_max: u64,
    ) -> Result<(), DefragmentError> {
        let (step, mut held, mut bytes) = (limits.replay_step(), HeldHistory::new(), 0);
        while let Some(loaded) = copy.take() {
            failpoint(Failpoint::DefragmentCatchesUp);
            let from = source.clone();
            let replay =
                move || Ok((loaded.store.replay_step(&from, step).map_err(aborted)?, loaded));
            let (replayed, loaded) = on_blocking_thread(replay).await?;
            *copy = Some(loaded);
            self.check_copy(source)?;
            if replayed.is_complete {
                break;
            }
            self.check_disk_space(limits, 0)?;
            self.check_history(source, &mut held).await?;
            bytes += replayed.bytes as u64;
            if bytes > bytes_max {
                return Err(DefragmentError::Overtaken);
            }
        }
        Ok(())
    }

    /// Asks the apply thread and the flush thread to replace the tables with the copy, and waits for the result.
    async fn put_in_place(
        self: &Arc<Self>,
        source: Store,
        copy: Loaded,
        limits: &DefragmentLimits,
    ) -> Result<(), DefragmentError> {
        let (done, result) = oneshot::channel();
        let (original, step) = (source.clone(), limits.replay_step());
        let take_place =
            Box::new(move |state: &Arc<Self>| take_place(state, &original, copy, step));
        let work = ApplyJob::SwitchTables(
            Arc::clone(self),
            DefragmentedTables { source, take_place },
            done,
        );
        self.send(work).map_err(|_| DefragmentError::Ended)?;
        result.await.map_err(|_| DefragmentError::Ended)?
    }

    /// Removes the files of replaced states that no reader has open any more.
    async fn remove_older(self: &Arc<Self>) {
        let state = Arc::clone(self);
        // If this fails, the files take up space until the next start removes them.
        let removed = run_blocking(move || state.generations.remove_older()).await;
        match removed {
            Ok(Ok(true)) => failpoint(Failpoint::DefragmentRemoved),
            Ok(Err(fault)) => {
                let error = Error::from(fault);
                tracing::warn!(%error, "the old file of the state was not removed");
            }
            Ok(Ok(false)) | Err(_) => {}
        }
    }
}

/// Runs disk work on a blocking thread.
async fn on_blocking_thread<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, DefragmentError> + Send + 'static,
) -> Result<T, DefragmentError> {
    run_blocking(work).await.map_err(|_| DefragmentError::Ended)?
}

/// Drops `old` on a blocking thread, because dropping a copy removes its files, which can take a while.
async fn drop_on_blocking_thread<T: Send + 'static>(old: T) {
    // If the runtime has ended, `old` was dropped with the closure.
    let _ = run_blocking(move || drop(old)).await;
}
