//! The buffer of one watch: changes that have arrived and that the application has not received yet.
//!
//! The *multiplexer* is the background task that fills the buffers of all watches of a client.
//!
//! ```text
//! multiplexer ── fill ──▶ [ 41 ][ 44 ][ 45 ] ── poll_take ──▶ Watch::recv
//!                           └ position: 41                     next: 46, or later if the stream has advanced
//! ```
//!
//! Invariants
//! - Every change before `next` is in the buffer, was received, or did not match.
//! - A full buffer is *paused*: it gets no more changes until it is empty (backpressure). The multiplexer adds all
//!   changes from one answer of the member at once, so a buffer can exceed [`BUFFER_BYTES_MAX`] by at most one answer.
//! - Positions never decrease.
//!
//! A *cursor* is the range and position from which the member sends changes to a watch. The member serves all cursors
//! of a client on one *stream*, and each answer is a *step*. While the cursor of a watch is on the stream, each step
//! advances the position of the watch, even if nothing matches. The multiplexer records that advance once for all
//! buffers, as the [`Progress`] of the stream.

use crate::api::Position;
use crate::error::{Error, Result};
use crate::types::{Changes, Event, KeyValue, Revision};
use crate::util::poison::IgnorePoison;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};

/// A buffer with this many bytes is paused until it is empty.
pub(super) const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// The estimated memory overhead of one event, in addition to the bytes of its keys and values.
const EVENT_BYTES: usize = 128;

/// The progress of the client's stream. `step` counts the member's answers. A watch on the stream that got no changes
/// in the latest answer already has all its changes up to and including `revision`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    pub(super) step: u64,
    pub(super) revision: Revision,
}

/// The changes of one revision. One revision can have a hundred thousand events, so buffers share them instead of
/// copying them.
#[derive(Clone, Debug)]
pub(super) struct QueuedChanges {
    changes: Arc<Changes>,
    bytes: usize,
}

impl QueuedChanges {
    pub(super) fn new(changes: Arc<Changes>) -> Self {
        let bytes = memory_of(&changes);
        Self { changes, bytes }
    }

    pub(super) fn revision(&self) -> Revision {
        self.changes.revision
    }
}

/// The queue of changes that the multiplexer task has fetched for one watch, and the position to continue from.
#[derive(Debug)]
pub(super) struct WatchBuffer {
    state: Mutex<BufferState>,
}

#[derive(Debug)]
struct BufferState {
    queue: VecDeque<QueuedChanges>,
    bytes: usize,
    /// Every matching change before this position is in the queue, or was received.
    next: Position,
    /// The step (answer of the member) as of which `next` is valid; `None` while the cursor is off the stream. Steps
    /// without changes for this watch do not update `next`, so `cursor_position` also uses the stream's `Progress`.
    step: Option<u64>,
    /// Whether the buffer became full and has not been drained yet. Meanwhile the member sends no changes for it.
    paused: bool,
    end: Option<Error>,
    waker: Option<Waker>,
}

impl WatchBuffer {
    /// Creates an empty buffer for the changes from `next` on.
    pub(super) fn new(next: Revision) -> Self {
        let state = BufferState {
            paused: false,
            queue: VecDeque::new(),
            bytes: 0,
            next: Position::start_of(next),
            step: None,
            end: None,
            waker: None,
        };
        Self { state: Mutex::new(state) }
    }

    fn lock(&self) -> MutexGuard<'_, BufferState> {
        lock(&self.state)
    }

    /// Takes the changes of the next revision without waiting for the lock. Returns `None` if the buffer is locked or
    /// empty. Also returns `None` instead of emptying a paused buffer, because only [`poll_take`](Self::poll_take) can
    /// tell its caller that the buffer must be filled again.
    pub(super) fn try_take(&self) -> Option<Changes> {
        let mut state = self.state.try_lock().ok()?;
        if state.paused && state.queue.len() == 1 {
            return None;
        }
        let queued = state.queue.pop_front()?;
        state.bytes -= queued.bytes;
        drop(state);
        Some(Arc::unwrap_or_clone(queued.changes))
    }

    /// Takes the changes of the next revision. The returned `bool` is true if this has emptied a paused buffer: the
    /// caller must then ask the multiplexer to fill the buffer again.
    pub(super) fn poll_take(&self, context: &Context<'_>) -> Poll<Result<(Changes, bool)>> {
        let mut state = self.lock();
        let Some(queued) = state.queue.pop_front() else {
            if let Some(error) = &state.end {
                return Poll::Ready(Err(error.clone()));
            }
            let old = state.waker.replace(context.waker().clone());
            // Release the lock before dropping the old waker, whose destructor can run any code of the executor.
            drop(state);
            drop(old);
            return Poll::Pending;
        };
        state.bytes -= queued.bytes;
        let resume = state.paused && state.queue.is_empty();
        state.paused &= !resume;
        drop(state);
        Poll::Ready(Ok((Arc::unwrap_or_clone(queued.changes), resume)))
    }

    /// The first revision that the application has not received yet.
    pub(super) fn position(&self, progress: Progress) -> Revision {
        let state = self.lock();
        match state.queue.front() {
            Some(queued) => queued.revision(),
            None => state.cursor_position(progress).revision,
        }
    }

    /// The revision up to which all changes have arrived, or the error that has ended the watch.
    pub(super) fn arrived(&self, progress: Progress) -> Result<Revision> {
        let state = self.lock();
        let next = state.cursor_position(progress).revision.get();
        state.end.clone().map_or(Ok(Revision::from(next.saturating_sub(1))), Err)
    }

    /// The position from which a cursor would continue to fill this buffer.
    pub(super) fn cursor_position(&self, progress: Progress) -> Position {
        self.lock().cursor_position(progress)
    }

    pub(super) fn is_paused(&self) -> bool {
        self.lock().paused
    }

    /// Advances the position to `next`. The caller knows that the skipped history has no changes for this watch.
    pub(super) fn advance(&self, next: Position) {
        let mut state = self.lock();
        state.next = state.next.max(next);
    }

    /// Records that the cursor is on the stream since `step`. Later steps advance the position.
    pub(super) fn join_stream(&self, step: u64) {
        self.lock().step = Some(step);
    }

    #[cfg(test)]
    pub(super) fn held(&self) -> (usize, usize) {
        let state = self.lock();
        (state.queue.len(), state.bytes)
    }

    /// Appends the complete revisions that arrived in `step`, and advances the position to `next`. Returns `false` if
    /// the buffer is now full.
    pub(super) fn fill(
        &self,
        complete: impl Iterator<Item = QueuedChanges>,
        next: Position,
        step: u64,
    ) -> bool {
        let mut state = self.lock();
        let before = state.queue.len();
        // Skip revisions without events. They occur when the member splits a large revision over several steps, and
        // none of the parts has an event for this watch.
        for queued in complete.filter(|queued| !queued.changes.events.is_empty()) {
            state.bytes += queued.bytes;
            state.queue.push_back(queued);
        }
        let has_changes = state.queue.len() > before;
        state.next = state.next.max(next);
        state.paused = state.bytes >= BUFFER_BYTES_MAX;
        state.step = (!state.paused).then_some(step);
        let has_space = !state.paused;
        let waker = if has_changes { state.waker.take() } else { None };
        drop(state);
        waker.into_iter().for_each(Waker::wake);
        has_space
    }

    /// Records that the cursor leaves the stream, so that later steps do not advance the position. Returns the
    /// position.
    pub(super) fn leave_stream(&self, progress: Progress) -> Position {
        let mut state = self.lock();
        state.next = state.cursor_position(progress);
        state.step = None;
        state.next
    }

    pub(super) fn has_ended(&self) -> bool {
        self.lock().end.is_some()
    }

    /// Ends the watch with an error. The application can still receive what is in the buffer.
    pub(super) fn end(&self, error: Error, progress: Progress) {
        let mut state = self.lock();
        state.next = state.cursor_position(progress);
        state.step = None;
        state.end.get_or_insert(error);
        let waker = state.waker.take();
        drop(state);
        waker.into_iter().for_each(Waker::wake);
    }
}

impl BufferState {
    fn cursor_position(&self, progress: Progress) -> Position {
        match self.step {
            Some(step) if step < progress.step => {
                self.next.max(Position::start_of(progress.revision.next()))
            }
            _ => self.next,
        }
    }
}

/// The approximate memory usage of the changes, in bytes.
pub(super) fn memory_of(changes: &Changes) -> usize {
    let of = |kv: &KeyValue| kv.key.len() + kv.value.len();
    let of_event = |event: &Event| match event {
        Event::Put { kv, prev } => of(kv) + prev.as_ref().map_or(0, of),
        Event::Delete { key, prev, .. } => key.len() + prev.as_ref().map_or(0, of),
    };
    changes.events.iter().map(|event| EVENT_BYTES + of_event(event)).sum()
}

/// Locks a mutex, and ignores poisoning: no code that runs under these locks can panic in the middle of an update.
pub(super) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().ignore_poison()
}
