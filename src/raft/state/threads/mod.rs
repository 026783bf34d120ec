//! The two threads that change the state. The apply thread applies committed entries to the memtable, in memory. For a
//! flush it *freezes* the memtable (stops changing it) and begins a new one. The flush thread writes the frozen
//! memtable into the LMDB tables.
//!
//! ```text
//! apply thread   batch batch batch … freeze ─┐ batch batch batch … │ waits if the next memtable is full
//!                └ each published, answered  │                     ▲
//! flush thread   ····························└ flush ──────────────┘ other jobs: compaction, callbacks …
//! ```
//!
//! The apply thread does not wait for the disk, with one exception: if a memtable is full before the previous one is
//! flushed, the batches stay in the queue, and openraft waits to submit more. This backpressure bounds the memory.
//!
//! Invariants
//! - Only one memtable is flushed at a time. The next memtable is frozen only after that flush is done.
//! - Defragmentation replaces the tables between two flushes, and no snapshot is installed meanwhile.
//! - A callback that waits for a flush runs after it, on the flush thread. After a failure all callbacks run at once
//!   and get the fault.
//! - The threads do not keep a reference to the [`State`]; each job carries its own. The threads end only when the
//!   state is dropped, so a permanent reference would keep both the state and the threads alive for ever.

use super::defragment_error::DefragmentError;
use super::draft::Loaded;
use super::{QUEUE_UNITS, State};
use crate::api::Applied;
use crate::error::{Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb::{DirectoryLock, Inbox};
use crate::logging::{Library, quiet};
use crate::mvcc::{self, Core, RecentFlushes, Store, View};
use crate::raft::{ApplyResult, Types};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::metrics::names::{Count, Timed};
use crate::telemetry::trace::PortableSpan;
use crate::util::poison::IgnorePoison;
use openraft::storage::ApplyResponder;
use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

/// The size at which a memtable is flushed, in bytes. LMDB keeps the memory for the pages of its largest flush.
pub(crate) const FLUSH_BYTES: usize = 16 << 20;

/// How many entries are applied at once, before the size of the memtable is checked.
const GROUP_ENTRIES: usize = 256;
/// A group of this size takes no further batch. Otherwise a backlog would make the memtable far exceed `FLUSH_BYTES`.
const GROUP_BYTES: usize = 1 << 20;

/// A job of the apply thread.
pub(super) enum ApplyJob {
    Apply(ApplyBatch),
    /// Runs a callback after all entries that were submitted before are applied.
    Look(Arc<State>, StateCallback),
    /// Runs a callback on the flush thread, after all entries that were submitted before are flushed.
    Flush(Arc<State>, StateCallback),
    /// Reports that the flush thread has ended a flush. The `u64` is `Applier::generation` as of the flush's start.
    Flushed(Arc<State>, u64, RecentFlushes),
    /// Replaces the state with a loaded snapshot.
    Swap(Arc<State>, Box<Loaded>, oneshot::Sender<Result<(), Fault>>),
    /// Replaces the tables with their defragmented copy.
    SwitchTables(Arc<State>, DefragmentedTables, SwitchReply),
    /// Reports that the flush thread has replaced the tables with their copy, or the error that prevented it.
    TablesSwitched(Arc<State>, Result<Store, DefragmentError>, SwitchReply),
}

/// A defragmented copy of the tables.
pub(super) struct DefragmentedTables {
    /// The tables that were copied.
    pub(super) source: Store,
    /// Called by the flush thread: completes the copy, makes it current and returns it.
    pub(super) take_place: TablesCallback,
}

/// A callback that runs on the flush thread and returns the new tables.
pub(super) type TablesCallback =
    Box<dyn FnOnce(&Arc<State>) -> Result<Store, DefragmentError> + Send>;

/// Reports to the defragmentation that its copy has replaced the tables, or the error that prevented this.
pub(super) type SwitchReply = oneshot::Sender<Result<(), DefragmentError>>;

/// A job of the flush thread.
pub(super) enum FlushJob {
    Flush(Arc<State>, Box<mvcc::Flush>, u64),
    Run(Arc<State>, StateCallback),
    /// Releases the lock of the data directory after the last write to it.
    Free(Arc<DirectoryLock>),
}

/// A callback that runs on the apply thread or on the flush thread.
pub(super) type StateCallback = Box<dyn FnOnce(&Arc<State>) + Send>;

/// The log index of an entry that was proposed on this member, and the channel for its result.
pub(crate) type Responder = (u64, ApplyResponder<Types>);

/// Committed entries, with their responders in the same order.
pub(super) struct ApplyBatch {
    pub(super) state: Arc<State>,
    pub(super) entries: Vec<mvcc::CommittedEntry>,
    pub(super) responders: Vec<Responder>,
    /// The size of all entries. If a batch is split, its first part keeps the whole size.
    pub(super) bytes: usize,
    /// Reserves the batch's space in the queue. If a batch is split, its last part keeps the permit.
    pub(super) permit: Option<OwnedSemaphorePermit>,
}

impl ApplyJob {
    fn state(&self) -> &Arc<State> {
        match self {
            Self::Apply(batch) => &batch.state,
            Self::Look(state, _)
            | Self::Flush(state, _)
            | Self::Flushed(state, ..)
            | Self::Swap(state, ..)
            | Self::SwitchTables(state, ..)
            | Self::TablesSwitched(state, ..) => state,
        }
    }
}

impl ApplyBatch {
    /// Keeps the first `count` entries, and returns the remaining ones, with their responders, as a new batch.
    fn split_off(&mut self, count: usize) -> Self {
        let entries = self.entries.split_off(count);
        let kept = self.responders.partition_point(|(index, _)| *index < entries[0].position.index);
        let (responders, permit) = (self.responders.split_off(kept), self.permit.take());
        Self { state: Arc::clone(&self.state), entries, responders, bytes: 0, permit }
    }
}

/// The methods that send jobs to the apply thread and the flush thread.
impl State {
    /// Opens a view of the state once all entries that were submitted before this call are applied.
    pub(crate) async fn view_in_order(self: &Arc<Self>) -> Result<View, Fault> {
        self.in_order(|state| state.view()).await
    }

    /// Runs `work` on the apply thread, after all entries that were submitted before are applied.
    pub(crate) async fn in_order<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Arc<Self>) -> Result<T, Fault> + Send + 'static,
    ) -> Result<T, Fault> {
        let (done, result) = oneshot::channel();
        let work = |state: &Arc<Self>| state.check().and_then(|()| work(state));
        self.send(ApplyJob::Look(Arc::clone(self), replying(done, work)))?;
        result.await.unwrap_or_else(|_| Err(self.cause()))
    }

    /// A view of the tables, after all entries that were submitted before are flushed and synced to the disk.
    pub(crate) fn durable_view(
        self: &Arc<Self>,
    ) -> impl Future<Output = Result<View, Fault>> + Send + use<> {
        self.when_flushed(|state| state.sync_tables())
    }

    /// Syncs the tables and returns a view of them, without the entries that are only in the memtable. Unlike
    /// [`Self::durable_view`] this does not wait for a flush, which would wait until the log is on the disk.
    pub(crate) async fn durable_now(self: &Arc<Self>) -> Result<View, Fault> {
        let (done, result) = oneshot::channel();
        let work = |state: &Arc<Self>| state.check().and_then(|()| state.sync_tables());
        self.send_to_disk(FlushJob::Run(Arc::clone(self), replying(done, work)))?;
        result.await.unwrap_or_else(|_| Err(self.cause()))
    }

    fn sync_tables(&self) -> Result<View, Fault> {
        let store = self.store()?;
        if mutant(Mutant::PurgePastDurableState) {
            return store.view();
        }
        store.force_sync()?;
        store.view()
    }

    /// A view of the tables, after all entries that were submitted before are flushed.
    pub(crate) fn flushed_view(
        self: &Arc<Self>,
    ) -> impl Future<Output = Result<View, Fault>> + Send + use<> {
        self.when_flushed(|state| state.store()?.view())
    }

    /// Waits until all entries that were submitted before are flushed.
    pub(crate) fn flush(
        self: &Arc<Self>,
    ) -> impl Future<Output = Result<(), Fault>> + Send + use<> {
        self.when_flushed(|_| Ok(()))
    }

    /// Runs `work` on the flush thread, after all entries that were submitted before this call are flushed. The job is
    /// sent at once; the future only waits for the result.
    pub(super) fn when_flushed<T, W>(
        self: &Arc<Self>,
        work: W,
    ) -> impl Future<Output = Result<T, Fault>> + Send + use<T, W>
    where
        T: Send + 'static,
        W: FnOnce(&Arc<Self>) -> Result<T, Fault> + Send + 'static,
    {
        let (done, result) = oneshot::channel();
        let work = |state: &Arc<Self>| state.check().and_then(|()| work(state));
        let sent = self.send(ApplyJob::Flush(Arc::clone(self), replying(done, work)));
        let state = Arc::clone(self);
        async move {
            sent?;
            result.await.unwrap_or_else(|_| Err(state.cause()))
        }
    }

    /// Queues committed entries, which are applied in the order of the calls. Waits while the queue is full.
    ///
    /// # Errors
    /// If the apply thread has ended, after a panic or the shutdown. After other failures of this member the entries
    /// are queued, but not applied.
    ///
    /// # Cancel safety
    /// If the future is dropped, no entry was queued.
    pub(crate) async fn submit(
        self: &Arc<Self>,
        entries: Vec<mvcc::CommittedEntry>,
        responders: Vec<Responder>,
        bytes: usize,
    ) -> Result<(), Fault> {
        let units = u32::try_from(bytes / 1024 + 1).unwrap_or(u32::MAX).min(QUEUE_UNITS);
        let permit = Arc::clone(&self.queue_permits).acquire_many_owned(units).await;
        let (state, permit) = (Arc::clone(self), Some(permit.map_err(|_| self.cause())?));
        self.send(ApplyJob::Apply(ApplyBatch { state, entries, responders, bytes, permit }))
    }

    /// Ends the tracing spans after all entries that were submitted before are applied.
    pub(crate) fn end_when_applied(self: &Arc<Self>, spans: Vec<PortableSpan>) {
        if !spans.is_empty() {
            // If the apply thread has ended, the spans end at once.
            let _ = self.send(ApplyJob::Look(Arc::clone(self), Box::new(|_| drop(spans))));
        }
    }

    pub(super) fn send(&self, work: ApplyJob) -> Result<(), Fault> {
        match self.applier.lock().ignore_poison().as_ref() {
            Some(applier) => applier.send(work),
            None => Err(Fault::from_reason(Reason::Closed)),
        }
    }

    pub(super) fn send_to_disk(&self, job: FlushJob) -> Result<(), Fault> {
        match self.flusher.lock().ignore_poison().as_ref() {
            Some(flusher) => flusher.send(job),
            None => Err(Fault::from_reason(Reason::Closed)),
        }
    }
}

/// Returns a callback that runs `work` and sends the result to `done`.
pub(super) fn replying<T: Send + 'static>(
    done: oneshot::Sender<Result<T, Fault>>,
    work: impl FnOnce(&Arc<State>) -> Result<T, Fault> + Send + 'static,
) -> StateCallback {
    Box::new(move |state| drop(done.send(work(state))))
}

/// The data that only the apply thread uses: the memtable (in `core`) and the pending jobs.
pub(super) struct Applier {
    core: Core,
    /// Counts the installed snapshots. Each flush carries this number, so that the apply thread can ignore a finished
    /// flush whose tables a snapshot has replaced meanwhile.
    generation: u64,
    queue: VecDeque<ApplyJob>,
    /// Callbacks that wait for the next flush.
    waiting: Vec<(Arc<State>, StateCallback)>,
    switch: TableSwitch,
}

/// The progress of replacing the tables with their defragmented copy.
enum TableSwitch {
    No,
    /// The copy replaces the tables after the current flush.
    Soon(Box<DefragmentedTables>, SwitchReply),
    /// The flush thread is replacing the tables.
    Now,
}

impl Applier {
    pub(super) fn new(core: Core) -> Self {
        Self {
            core,
            generation: 0,
            queue: VecDeque::new(),
            waiting: Vec::new(),
            switch: TableSwitch::No,
        }
    }

    /// Handles the jobs in order, until the `State` closes the channel of `inbox`.
    pub(super) fn run(mut self, inbox: &Inbox<ApplyJob>) {
        while let Some(work) = self.next(inbox) {
            match work {
                ApplyJob::Apply(batch) => {
                    let state = Arc::clone(&batch.state);
                    self.queue.push_front(ApplyJob::Apply(batch));
                    // Keep the batches outside of the closure, so that a panic stores its fault before it drops their
                    // responders. Dropping a responder wakes the waiting caller, which must then find the fault.
                    let mut batches = self.take_batches();
                    unless_it_panics(&state, || self.apply(&state, &mut batches));
                }
                ApplyJob::Look(state, look) => unless_it_panics(&state, || look(&state)),
                ApplyJob::Flush(state, run) => {
                    self.waiting.push((Arc::clone(&state), run));
                    unless_it_panics(&state, || self.freeze(&state));
                }
                ApplyJob::Swap(state, loaded, done) => {
                    unless_it_panics(&state, || self.swap(&state, *loaded, done));
                }
                ApplyJob::SwitchTables(state, copy, answer) => {
                    self.switch = TableSwitch::Soon(Box::new(copy), answer);
                    self.begin_switch(&state);
                }
                ApplyJob::Flushed(..) | ApplyJob::TablesSwitched(..) => self.heard(work),
            }
        }
    }

    /// Handles a message of the flush thread at once, and queues any other job.
    fn heard(&mut self, work: ApplyJob) {
        match work {
            ApplyJob::Flushed(state, generation, recent) => {
                self.flushed(&state, generation, recent)
            }
            ApplyJob::TablesSwitched(state, result, answer) => {
                unless_it_panics(&state, || self.end_switch(&state, result, answer));
            }
            work => self.queue.push_back(work),
        }
    }

    /// Returns the next job. Messages of the flush thread are handled first, because the other jobs may wait for them.
    fn next(&mut self, inbox: &Inbox<ApplyJob>) -> Option<ApplyJob> {
        loop {
            let next = self.queue.front().filter(|next| !self.has_to_wait(next));
            if next.is_some() {
                return self.queue.pop_front();
            }
            for work in inbox.next()? {
                self.heard(work);
            }
        }
    }

    /// Whether the next job has to wait for the flush thread.
    fn has_to_wait(&self, next: &ApplyJob) -> bool {
        let is_full = self.is_busy() && self.core.bytes() >= FLUSH_BYTES;
        let is_switching = matches!(self.switch, TableSwitch::Now);
        let is_swap = matches!(next, ApplyJob::Swap(..));
        (is_full || (is_swap && is_switching)) && next.state().check().is_ok()
    }

    /// Whether the flush thread is writing or replacing the tables.
    fn is_busy(&self) -> bool {
        self.core.is_flushing() || matches!(self.switch, TableSwitch::Now)
    }

    /// Takes batches from the front of the queue, as many as are applied at once.
    fn take_batches(&mut self) -> Vec<ApplyBatch> {
        let (mut batches, mut left, mut bytes) = (Vec::new(), GROUP_ENTRIES, 0);
        while left > 0 && bytes < GROUP_BYTES {
            match self.queue.pop_front() {
                Some(ApplyJob::Apply(mut batch)) => {
                    let count;
                    (count, left) = fill(&batch.entries, left);
                    if batch.entries.len() > count {
                        self.queue.push_front(ApplyJob::Apply(batch.split_off(count)));
                    }
                    bytes += batch.bytes;
                    batches.push(batch);
                }
                Some(other) => {
                    self.queue.push_front(other);
                    break;
                }
                None => break,
            }
        }
        batches
    }

    /// Applies batches, publishes the new version, and sends the responses.
    fn apply(&mut self, state: &Arc<State>, batches: &mut Vec<ApplyBatch>) {
        // Apply nothing after a failure: earlier entries may have been skipped, and later ones must not follow a gap.
        if let Err(fault) = state.check().and_then(|()| self.try_apply(state, batches)) {
            state.fail(fault);
            self.freeze(state);
        }
        batches.clear();
    }

    fn try_apply(&mut self, state: &Arc<State>, batches: &mut [ApplyBatch]) -> Result<(), Fault> {
        self.core.charge(batches.iter().map(|batch| batch.bytes).sum());
        failpoint(Failpoint::StateBegins);
        let entries = || batches.iter().flat_map(|batch| batch.entries.iter());
        let first = entries().next().map_or(0, |entry| entry.position.index);
        let mut batch = self.core.apply(entries())?;
        failpoint(Failpoint::StateApplied);
        state.lessor.note(&batch.leases, batch.lease_time);
        // Does nothing unless a deployment saves the changes of this leader.
        state.journal.note(&batch);
        count_leases(&state.metrics, &batch.leases, &batch.outcomes);
        state.hash_checkpoints().note(&batch.checkpoints);
        let version = self.core.state_version();
        state.unsaved.note(&batch, &version);
        state.show(version);
        failpoint(Failpoint::StatePublished);
        failpoint(Failpoint::WatchWake);
        state.watches.wake(batch.touched(), batch.revision);
        if !batch.policy_changes.is_empty() {
            batch.policy_changes.iter().for_each(crate::telemetry::audit::policy_changed);
            // A change of the policy touches no key, but can end any watch.
            state.watches.wake_all(batch.revision);
        }
        // Answer the last entry first. A caller that waits for several answers in order is then woken only once.
        let responders = batches.iter_mut().flat_map(|batch| batch.responders.drain(..)).rev();
        // Silence openraft, which would log a warning for each response that its proposer no longer waits for.
        quiet(Library::Openraft, || {
            for (index, responder) in responders {
                responder.send(batch.outcomes[(index - first) as usize].take());
            }
        });
        failpoint(Failpoint::StateAnswered);
        if batch.compacted.is_some() {
            self.waiting.push((Arc::clone(state), Box::new(|state| state.compaction.note())));
        }
        self.go_on(state);
        Ok(())
    }

    /// Freezes the memtable and sends it to the flush thread, followed by the callbacks that wait for this flush. Does
    /// nothing while the flush thread is busy. If this member has failed, sends only the callbacks.
    fn freeze(&mut self, state: &Arc<State>) {
        let is_well = state.check().is_ok();
        if is_well && self.is_busy() {
            return;
        }
        let flush = if is_well { self.core.freeze() } else { None };
        if mutant(Mutant::MemtableDroppedEarly) {
            drop(self.core.flushed(RecentFlushes::default()));
            state.show(self.core.state_version());
        }
        let index = flush.as_ref().and_then(mvcc::Flush::index);
        let flush =
            flush.map(|it| FlushJob::Flush(Arc::clone(state), Box::new(it), self.generation));
        let runs = self.waiting.drain(..).map(|(state, run)| FlushJob::Run(state, run));
        let jobs: Vec<_> = flush.into_iter().chain(runs).collect();
        failpoint(Failpoint::FlushFrozen);
        let (to, generation) = (Arc::clone(state), self.generation);
        let send = move |durable: Result<(), Fault>| match durable {
            // If the flush thread has ended, the jobs are dropped with their reply channels, and the waiting callers
            // learn that the state is closed.
            Ok(()) => jobs.into_iter().for_each(|job| drop(to.send_to_disk(job))),
            Err(fault) => not_flushed(&to, generation, fault),
        };
        match index {
            Some(index) => state.when_durable(index, send),
            None => send(Ok(())),
        }
    }

    /// Drops the flushed memtable, whose rows are in the tables now. After a failure the memtable is kept, because
    /// readers still need its rows.
    fn flushed(&mut self, state: &Arc<State>, generation: u64, recent: RecentFlushes) {
        if state.check().is_err() {
            self.switch = TableSwitch::No;
            return self.freeze(state);
        }
        if generation != self.generation {
            return;
        }
        let old = self.core.flushed(recent);
        state.show(self.core.state_version());
        failpoint(Failpoint::FlushPublished);
        // Freeing a large memtable takes time, so the flush thread does it.
        let _ = state.send_to_disk(FlushJob::Run(Arc::clone(state), Box::new(|_| drop(old))));
        self.begin_switch(state);
        self.go_on(state);
    }

    /// Starts the next flush if a callback waits for it or the memtable is full.
    fn go_on(&mut self, state: &Arc<State>) {
        if !self.waiting.is_empty() || self.core.bytes() >= FLUSH_BYTES {
            self.freeze(state);
        }
    }

    fn swap(
        &mut self,
        state: &Arc<State>,
        loaded: Loaded,
        done: oneshot::Sender<Result<(), Fault>>,
    ) {
        state.journal.note_gap();
        let swapped = state.publish(loaded).map(|core| {
            self.core = core;
            self.generation += 1;
            self.freeze(state);
        });
        // Let `begin_switch` reject a defragmented copy that is still waiting: it is a copy of the tables that the
        // snapshot has just replaced.
        self.begin_switch(state);
        // The caller may have stopped waiting.
        let _ = done.send(swapped);
    }

    /// Starts to replace the tables with a waiting copy, unless a flush is in progress.
    fn begin_switch(&mut self, state: &Arc<State>) {
        if self.core.is_flushing() {
            return;
        }
        let (copy, answer) = match std::mem::replace(&mut self.switch, TableSwitch::No) {
            TableSwitch::Soon(copy, answer) => (*copy, answer),
            other => return self.switch = other,
        };
        if !self.core.store().is(&copy.source) {
            // Removing the copy can take seconds, during which this thread would apply nothing.
            let remove = move |_: &Arc<State>| {
                drop(copy);
                let _ = answer.send(Err(DefragmentError::Snapshot));
            };
            let _ = state.send_to_disk(FlushJob::Run(Arc::clone(state), Box::new(remove)));
            return;
        }
        self.switch = TableSwitch::Now;
        let run = move |state: &Arc<State>| {
            let result = (copy.take_place)(state);
            // If the apply thread has ended, the next start opens whichever of the two files is current.
            let _ = state.send(ApplyJob::TablesSwitched(Arc::clone(state), result, answer));
        };
        if state.send_to_disk(FlushJob::Run(Arc::clone(state), Box::new(run))).is_err() {
            self.switch = TableSwitch::No;
        }
    }

    /// Handles the flush thread's `result` of replacing the tables. On success, the apply thread and the readers switch
    /// to the defragmented copy.
    fn end_switch(
        &mut self,
        state: &Arc<State>,
        result: Result<Store, DefragmentError>,
        answer: SwitchReply,
    ) {
        self.switch = TableSwitch::No;
        // If this member has failed, publish no new version: a batch of entries may be applied only in part.
        let result = result.and_then(|store| match state.check() {
            Ok(()) => Ok(store),
            Err(_) => Err(DefragmentError::Ended),
        });
        let moved = result.and_then(|store| {
            let moved = self.core.move_to(store).and_then(|()| {
                state.show(self.core.state_version());
                failpoint(Failpoint::DefragmentVisible);
                // Wake the compaction task: the copy can contain history that was already removed from the old tables.
                state.compaction.note();
                state.measure()
            });
            moved.map_err(|fault| {
                state.fail(fault);
                DefragmentError::Ended
            })
        });
        // The caller may have stopped waiting.
        let _ = answer.send(moved);
        self.go_on(state);
    }
}

/// Entries are applied in groups, and the current group has room for `left` more entries. Returns how many of `entries`
/// to add to the group, and how many more entries it can take after that.
///
/// A *wide* entry, which deletes a range or the keys of leases, is always the last of its group. It can change any
/// number of rows, and the memtable's size is checked only between groups. So many wide entries in one group could
/// exhaust the memory.
fn fill(entries: &[mvcc::CommittedEntry], left: usize) -> (usize, usize) {
    let count = entries.len().min(left);
    match entries[..count].iter().position(mvcc::CommittedEntry::is_wide) {
        Some(wide) => (wide + 1, 0),
        None => (count, left - count),
    }
}

/// Handles the jobs of the flush thread, in order.
pub(super) fn flush(jobs: Vec<FlushJob>) {
    for job in jobs {
        match job {
            FlushJob::Flush(state, mut flush, generation) => unless_it_panics(&state, || {
                let written = state
                    .check()
                    .and_then(|()| timed(&state, || flush.write().and_then(|()| state.measure())));
                match written {
                    Ok(()) => {
                        let recent = flush.take_recent();
                        drop(flush);
                        // Ignore a failed send: the apply thread has ended, and no longer needs the result.
                        drop(state.send(ApplyJob::Flushed(Arc::clone(&state), generation, recent)));
                    }
                    Err(fault) => not_flushed(&state, generation, fault),
                }
            }),
            FlushJob::Run(state, run) => unless_it_panics(&state, || run(&state)),
            FlushJob::Free(lock) => drop(lock),
        }
    }
}

/// Runs one flush, and publishes its start time while it runs, so that other threads can notice a stalled disk.
fn timed<T>(state: &State, flush: impl FnOnce() -> T) -> T {
    let set = |since| *state.flushing_since.lock().ignore_poison() = since;
    let began = Instant::now();
    set(Some(began));
    let flushed = flush();
    set(None);
    state.metrics.time(Timed::TableFlush, began.elapsed());
    flushed
}

/// Counts the leases that a batch has granted, revoked and expired.
fn count_leases(metrics: &Metrics, changes: &[mvcc::LeaseChange], outcomes: &[ApplyResult]) {
    if !Metrics::ARE_ON || changes.is_empty() {
        return;
    }
    let is_grant =
        |change: &&mvcc::LeaseChange| matches!(change, mvcc::LeaseChange::Granted { .. });
    let granted = changes.iter().filter(is_grant).count();
    let expired = outcomes.iter().map(|outcome| match outcome {
        Some(Ok(Applied::Expired { leases, .. })) => leases.len(),
        _ => 0,
    });
    let expired: usize = expired.sum();
    metrics.count(Count::LeasesGranted, granted as u64);
    metrics.count(Count::LeasesExpired, expired as u64);
    metrics.count(Count::LeasesRevoked, (changes.len() - granted).saturating_sub(expired) as u64);
}

/// Stores the fault of a failed flush. Then the apply thread passes the fault to the callbacks that wait for a flush.
fn not_flushed(state: &Arc<State>, generation: u64, fault: Fault) {
    state.fail(fault);
    // Ignore a failed send: if the apply thread has ended, no callback is waiting any more.
    let _ = state.send(ApplyJob::Flushed(Arc::clone(state), generation, RecentFlushes::default()));
}

/// Runs `work`. A panic ends the thread, but its cause is stored first, so that waiting callers get it.
fn unless_it_panics(state: &Arc<State>, work: impl FnOnce()) {
    if let Err(panic) = catch_unwind(AssertUnwindSafe(work)) {
        not_flushed(state, u64::MAX, Fault::assertion(crate::util::poison::panic_text(&*panic)));
        resume_unwind(panic);
    }
}

#[cfg(test)]
mod tests;
