//! Physical compaction: removes compacted history from the tables in small steps, with a pause after each.
//!
//! The steps run on the flush thread, which also flushes (writes) applied entries into the LMDB tables.
//!
//! ```text
//! step ─ pause ──────── step ─ pause ──────── …       one transaction each; flushes run in between
//! ```
//!
//! Each step syncs the disk, which delays writes, and all members compact at the same time. The pauses limit that
//! delay: without them the group's slowest writes take three times as long (measured with `quorate-bench calm`).
//!
//! Freeing the space is not urgent until the storage quota is near. But the removal must keep up with the writes: if
//! a new compaction arrives before the rows of the previous one are removed, the pauses get shorter, down to zero.
//!
//! In a large table, the cost of each row falls with the number of rows that are removed together. So while the group
//! writes fast, the member first collects about as many compacted changes as it has keys.
//!
//! Nothing is removed during a [defragmentation](super::defragmentation), whose copy catches up from the history.
//!
//! No progress is stored. Compacted history is at the front of the tables, so a restarted member looks for it there.
//!
//! A flush waits for the current step, and writes may wait for that flush. So the steps are sized by their duration: a
//! row can cost a microsecond in memory, or a millisecond if its page has to be read.

use super::State;
use super::threads::{FlushJob, replying};
use crate::error::Fault;
use crate::fault::{Failpoint, failpoint};
use crate::mvcc::Store;
use crate::tuning::tuning;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// The intended duration of a step.
const STEP: Duration = Duration::from_millis(10);
/// The same if there are no pauses. Larger steps need fewer syncs, and so free the space sooner.
const HURRIED_STEP: Duration = Duration::from_millis(500);
/// The largest step removes this many times as many rows as the smallest.
const ROWS_SPAN: usize = 16;
/// A group writes fast if it creates this many revisions in a second.
const BUSY_REVISIONS: u64 = 1000;
/// The length of a pause, as a multiple of the duration of the step before it.
const RESTS: u32 = 8;

/// The size of the steps and the length of the pauses.
#[derive(Debug)]
struct StepSize {
    rows: usize,
    rests: u32,
}

impl StepSize {
    fn new() -> Self {
        Self { rows: tuning().compaction_rows_min, rests: RESTS }
    }

    /// Returns the pause after a step that took `took`, and sizes the next step so that it takes about `STEP`.
    ///
    /// `is_waited_for` means that writes need the space; it turns the pauses off.
    fn after(&mut self, took: Duration, is_waited_for: bool) -> Duration {
        if is_waited_for {
            self.rests = 0;
        }
        let intended = if self.rests == 0 { HURRIED_STEP } else { STEP };
        let factor = intended.as_secs_f64() / took.as_secs_f64().max(1e-6);
        let rows = (self.rows as f64 * factor.clamp(0.5, 2.0)) as usize;
        let rows_min = tuning().compaction_rows_min;
        self.rows = rows.clamp(rows_min, rows_min * ROWS_SPAN);
        took * self.rests
    }

    /// Makes the next step the smallest one, because earlier steps say nothing about its cost.
    fn start_small(&mut self) {
        self.rows = tuning().compaction_rows_min;
    }

    /// Halves the pauses. Called when a new compaction arrives before the rows of the previous one are removed.
    fn hurry(&mut self) {
        self.rests /= 2;
    }
}

/// The background task that removes compacted history.
pub(crate) fn compact_in_steps(state: Arc<State>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut requests = state.compaction.requested.subscribe();
        loop {
            let mut requested = *requests.borrow_and_update();
            let mut step_size = StepSize::new();
            let stage = || state.store().map(|store| store.sweep_stage()).ok();
            loop {
                while is_worth_waiting(&state).await {}
                // This cannot fail, because `state` has the sender.
                _ = state.is_copying.subscribe().wait_for(|is_copying| !is_copying).await;
                let stage_before = stage();
                // An error needs no report here: the operation that failed has already reported its
                // fault.
                let Ok((is_done, took)) = state.compact_step(step_size.rows).await else { return };
                if is_done {
                    break;
                }
                if requests.has_changed().unwrap_or(false) {
                    requested = *requests.borrow_and_update();
                    step_size.hurry();
                }
                let is_waited_for = state.is_space_scarce.load(Ordering::Relaxed);
                let pause = step_size.after(took, is_waited_for);
                // Listing a value takes a small part of a page, and deleting it can take a whole one.
                if stage() != stage_before {
                    step_size.start_small();
                }
                sleep(pause).await;
            }
            // `Release`: a thread that sees the new `completed` also sees the sizes of the tables
            // after the last step.
            state.compaction.completed.store(requested, Ordering::Release);
            if requests.changed().await.is_err() {
                return;
            }
        }
    })
}

/// If a later sweep would be cheaper: waits a second, and returns whether the group has written fast meanwhile.
async fn is_worth_waiting(state: &State) -> bool {
    let is_too_small = state.store().and_then(|store| store.is_sweep_too_small());
    if !is_too_small.unwrap_or(false) || state.is_space_scarce.load(Ordering::Relaxed) {
        return false;
    }
    let before = state.progress().revision;
    sleep(Duration::from_secs(1)).await;
    state.progress().revision.get().saturating_sub(before.get()) >= BUSY_REVISIONS
}

impl State {
    /// Writes some deferred rows to their table. Returns whether none are left, and how long that took.
    pub(crate) async fn write_deferred(self: &Arc<Self>) -> Result<(bool, Duration), Fault> {
        self.run_step(Store::write_deferred).await
    }

    /// Removes up to `rows` rows of compacted history on the flush thread. Returns whether none are left, and how long
    /// the step took.
    pub(super) async fn compact_step(
        self: &Arc<Self>,
        rows: usize,
    ) -> Result<(bool, Duration), Fault> {
        let state = Arc::clone(self);
        self.run_step(move |store| {
            // A defragmentation begins on this thread too, perhaps while this step has waited.
            if state.is_defragmenting() {
                return Ok(false);
            }
            failpoint(Failpoint::CompactStep);
            let is_done = store.compact_step(rows)?;
            if is_done {
                failpoint(Failpoint::CompactStepDone);
            }
            Ok(is_done)
        })
        .await
    }

    /// Runs `write` on the flush thread, and returns its result with its duration.
    async fn run_step(
        self: &Arc<Self>,
        write: impl FnOnce(&Store) -> Result<bool, Fault> + Send + 'static,
    ) -> Result<(bool, Duration), Fault> {
        let (done, result) = oneshot::channel();
        let step = move |state: &Arc<Self>| {
            // After a failed write nothing more may be written.
            let store = state.check().and_then(|()| state.store())?;
            let begun = Instant::now();
            let stepped = write(&store).and_then(|is_done| state.measure().map(|()| is_done));
            let is_done = stepped.inspect_err(|fault| drop(state.fail(fault.clone())))?;
            Ok((is_done, begun.elapsed()))
        };
        self.send_to_disk(FlushJob::Run(Arc::clone(self), replying(done, step)))?;
        result.await.unwrap_or_else(|_| Err(self.cause()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_steps_adapt_to_disk_speed_and_pauses_shrink_when_behind_or_out_of_space() {
        let mut step_size = StepSize::new();
        // `row` is the time that the disk takes for each row.
        let ten_steps = |step_size: &mut StepSize, row: Duration| {
            for _ in 0..10 {
                let took = row * u32::try_from(step_size.rows).unwrap();
                assert_eq!(step_size.after(took, false), took * RESTS);
            }
        };
        ten_steps(&mut step_size, Duration::from_micros(10));
        assert_eq!(step_size.rows, 1000);
        ten_steps(&mut step_size, Duration::from_millis(1));
        assert_eq!(step_size.rows, 500, "compaction goes on, however slow the disk is");
        ten_steps(&mut step_size, Duration::ZERO);
        assert_eq!(step_size.rows, 8000);
        (0..3).for_each(|_| step_size.hurry());
        assert_eq!(step_size.after(STEP, false), STEP);
        // Without pauses the steps grow, so that each sync of a slow disk frees the most space.
        let slow = Duration::from_millis(50);
        let mut waited_for = StepSize::new();
        ten_steps(&mut waited_for, Duration::from_millis(1));
        for (step_size, is_waited_for) in [(&mut step_size, false), (&mut waited_for, true)] {
            step_size.hurry();
            (0..10).for_each(|_| assert_eq!(step_size.after(slow, is_waited_for), Duration::ZERO));
            assert_eq!(step_size.rows, 8000, "the largest step");
        }
    }

    #[test]
    fn steps_without_pauses_stay_short_if_each_row_has_to_be_read_from_the_disk() {
        let mut step_size = StepSize::new();
        (0..10).for_each(|_| _ = step_size.after(Duration::ZERO, true));
        step_size.start_small();
        for _ in 0..10 {
            let took = Duration::from_micros(500) * u32::try_from(step_size.rows).unwrap();
            assert!(took <= HURRIED_STEP, "{took:?}");
            step_size.after(took, true);
        }
        assert_eq!(step_size.rows, 1000);
    }
}
