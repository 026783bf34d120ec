//! Stores the Raft log and the vote, in files that are separate from the applied state.
//!
//! One writer thread takes all queued jobs as one batch, writes the batch, syncs it once, and only then reports the
//! jobs as done. Entries can be read from memory as soon as they are appended, so replication and apply never wait for
//! this member's disk.
//!
//! ```text
//! append ─┬─▶ tail in memory ◀── readers (replication, apply)
//!         └─▶ queue ─▶ writer ─▶ disk: the newest segment ─▶ sync ─▶ IOFlushed, when_flushed
//!                      {vote, append, truncate, purge, committed}
//!
//! writer   the thread              segment   a file of batches           record   the items of a batch
//! disk     all files               block     a sector of a file          index    the position of each entry
//! storage  openraft's traits
//! ```
//!
//! Invariants
//! - Votes, appends, truncations and purges reach the disk in the order in which they were submitted. Raft relies on
//!   this order: if a vote and an append were swapped, a crash between the two writes could lose committed entries.
//! - A job is reported as durable only after an fsync has completed for that job and for all earlier jobs.
//! - A failed write is never retried, and every job after it fails too: the node must stop.
//! - `tail`, the entries in memory, is always a suffix of the log, and holds every entry that is not on the disk yet.
//! - If an entry was truncated and replaced, [`LogStore::when_flushed`] waits for the replacement, even if the disk
//!   still has the old entry at that index.

mod block;
mod disk;
#[cfg(any(test, feature = "fuzz"))]
#[path = "../../tooling/fuzz/log.rs"]
pub(crate) mod fuzz;
mod index;
mod read_batch;
mod record;
mod segment;
mod storage;
#[cfg(test)]
pub(crate) mod tests;
mod writer;

use super::format::{entry_bytes, memory_bytes};
use super::{Entry, LogId, Vote};
use crate::api::level::Level;
use crate::error::Fault;
use crate::fault::{Failpoint, failpoint};
use crate::lmdb::Worker;
use crate::telemetry::metrics::Metrics;
use crate::telemetry::trace::Timeline;
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use disk::{Disk, OpenedLog, StoredValues};
use futures::future::BoxFuture;
use index::{IndexChange, LogIndex};
use read_batch::ReadBatch;
pub(crate) use record::Meta;
use segment::Segment;
use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::mem;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak, mpsc};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use writer::LogJob;

/// How many bytes of durable entries stay in memory for replication and apply.
const TAIL_BYTES_KEPT: usize = 8 << 20;
/// How long durable entries stay in memory within that size. Followers need an entry only for a
/// moment, and the memory of a member with few writes would otherwise grow for hours.
const TAIL_TIME_KEPT: Duration = Duration::from_secs(10);
/// How many bytes of entries may wait for the disk. At this limit `append` waits, so that a stalled disk does not fill
/// the memory.
const STAGED_BYTES_MAX: usize = 64 << 20;
/// The maximum total size of the entries in one message to a follower, in bytes.
const READ_BYTES_MAX: usize = 1 << 20;

/// The log of one member. Clones share the same log.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    dir: PathBuf,
    shared: Arc<Mutex<SharedLog>>,
    writer: Worker<LogJob>,
    flushed: watch::Receiver<Flushed>,
    ended: Arc<Mutex<mpsc::Receiver<!>>>,
    /// The highest format level found in the log when it was opened. The level is the version of the data formats that
    /// the members may use, and is raised by a log entry.
    level: Level,
}

/// The writer's progress: the number of the last append that is on the disk, and the fault if a write has failed.
#[derive(Clone, Debug, Default)]
struct Flushed {
    job: u64,
    failed: Option<Fault>,
}

/// A callback for entries: called with `Ok` when they are on the disk, or with the fault if a write has failed.
type Waiter = Box<dyn FnOnce(Result<(), Fault>) + Send>;

impl Debug for SharedLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("last", &self.last).finish_non_exhaustive()
    }
}

/// Reports failures and timings of the log's writes. Holding it does not keep the log open.
#[derive(Clone, Debug)]
pub(crate) struct LogHealth {
    flushed: watch::Receiver<Flushed>,
    shared: Weak<Mutex<SharedLog>>,
}

impl LogHealth {
    /// The fault that stopped the log, if there is one.
    pub(crate) fn fault(&self) -> Option<Fault> {
        self.flushed.borrow().failed.clone()
    }

    /// For how long the writer thread has been writing its current batch. `None` if it is idle.
    pub(crate) fn writing_for(&self) -> Option<Duration> {
        self.read(|shared| shared.writing_since).map(|since| since.elapsed())
    }

    /// When the entry at `index` was synced, if that was recently.
    pub(crate) fn synced_at(&self, index: u64) -> Option<Instant> {
        self.read(|shared| shared.synced.time_of(index))
    }

    fn read<T>(&self, read: impl FnOnce(&SharedLog) -> Option<T>) -> Option<T> {
        let shared = self.shared.upgrade()?;
        let shared = shared.lock().ignore_poison();
        read(&shared)
    }
}

/// The log as openraft has submitted it, including the changes that are not on the disk yet.
#[derive(Default)]
struct SharedLog {
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// A new commit index that the writer thread has not received yet. It is sent along with the next job, because a
    /// separate job would wake that thread needlessly.
    unsent_commit: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
    tail: VecDeque<Entry>,
    tail_bytes: usize,
    /// The time and the first index of an earlier append. The entries below that index are older.
    age_mark: Option<(Instant, u64)>,
    /// The number of the last submitted job.
    submitted: u64,
    /// Appends that are not on the disk yet, in order.
    pending: VecDeque<Pending>,
    staged_bytes: usize,
    /// The longest time that an append has waited for the disk, since `slowest_flush` was last called.
    slowest: Duration,
    /// When the writer thread began its current batch.
    writing_since: Option<Instant>,
    synced: Timeline,
    metrics: Metrics,
    /// Callbacks, each with the number of the append that it waits for.
    waiting: Vec<(u64, Waiter)>,
    failed: Option<Fault>,
    /// Whether the member is being shut down.
    is_closing: bool,
    /// Whether files that hold only purged entries wait for their removal.
    has_purged_files: bool,
    /// The positions of the entries that are on the disk.
    index: LogIndex,
    values: StoredValues,
}

#[derive(Debug)]
struct Pending {
    indexes: Range<u64>,
    job: u64,
    bytes: usize,
    since: Instant,
}

impl LogStore {
    /// Opens the log in `dir`, or creates an empty one, in files of about `segment_bytes`. The caller must hold the
    /// lock of the data directory.
    pub(crate) fn open(dir: &Path, segment_bytes: u64) -> Result<Self, Fault> {
        let (disk, found) = Disk::open(dir, segment_bytes)?;
        let level = found.level;
        let shared = Arc::new(Mutex::new(SharedLog::of(found)?));
        let (sender, flushed) = watch::channel(Flushed::default());
        let (alive, ended) = mpsc::channel();
        let writer = writer::writer(disk, Arc::clone(&shared), sender, alive);
        let writer = Worker::spawn("quorate-log", writer)?;
        let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        Ok(Self {
            inner: Arc::new(Inner {
                dir,
                shared,
                writer,
                flushed,
                ended: Arc::new(Mutex::new(ended)),
                level,
            }),
        })
    }

    /// The fault to return if a job got no answer: that of the failed write, or else why the writer thread has ended.
    fn cause(&self) -> Fault {
        let failed = self.inner.flushed.borrow().failed.clone();
        failed.unwrap_or_else(|| self.inner.writer.cause())
    }

    /// Drops this handle, then waits until all clones are dropped and the writer thread has ended, so that the
    /// directory can be opened again. Returns whether that happened within `limit`.
    pub(crate) fn close(self, limit: Duration) -> bool {
        let ended = Arc::clone(&self.inner.ended);
        drop(self);
        let ended = ended.lock().ignore_poison();
        ended.recv_timeout(limit) == Err(mpsc::RecvTimeoutError::Disconnected)
    }

    /// The highest format level found in the log when it was opened. The level is the version of the data formats that
    /// the members may use, and is raised by a log entry.
    pub(crate) fn level(&self) -> Level {
        self.inner.level
    }

    #[cfg(feature = "testing")]
    pub(crate) fn handles(&self) -> usize {
        Arc::strong_count(&self.inner)
    }

    pub(crate) fn health(&self) -> LogHealth {
        LogHealth {
            flushed: self.inner.flushed.clone(),
            shared: Arc::downgrade(&self.inner.shared),
        }
    }

    /// From now on, records the time of each sync in `metrics`.
    pub(crate) fn measure_with(&self, metrics: Metrics) {
        self.shared().metrics = metrics;
    }

    /// The directory of the log's files.
    pub(crate) fn dir(&self) -> &Path {
        &self.inner.dir
    }

    /// The longest time that an append has waited for the disk since this function was last called. An append that
    /// still waits counts too.
    pub(crate) fn slowest_flush(&self) -> Duration {
        let mut shared = self.shared();
        let waits = shared.pending.front().map_or(Duration::ZERO, |append| append.since.elapsed());
        mem::take(&mut shared.slowest).max(waits)
    }

    /// Whether the log has never held an entry or a vote.
    pub(crate) fn is_pristine(&self) -> bool {
        let shared = self.shared();
        shared.last.is_none() && shared.vote.is_none()
    }

    /// The last saved vote.
    pub(crate) fn vote(&self) -> Option<Vote> {
        self.shared().vote
    }

    /// The last log id that is known to be committed.
    pub(crate) fn committed(&self) -> Option<LogId> {
        self.shared().committed
    }

    /// The last purged log id, and the last log id.
    pub(crate) fn ends(&self) -> (Option<LogId>, Option<LogId>) {
        let shared = self.shared();
        (shared.purged, shared.last)
    }

    /// The log id at `index`, if the log has that entry or if it is the last purged one.
    pub(crate) fn id_at(&self, index: u64) -> Result<Option<LogId>, Fault> {
        let (purged, _) = self.ends();
        if let Some(purged) = purged.filter(|purged| purged.index == index) {
            return Ok(Some(purged));
        }
        let Some(end) = index.checked_add(1) else { return Ok(None) };
        Ok(self.read(index, end, usize::MAX)?.first().map(|entry| entry.log_id))
    }

    /// Reads a value that the log stores beside its entries, such as this member's identity.
    pub(crate) fn read_meta(&self, name: Meta) -> Option<Bytes> {
        self.shared().values.get(&name).cloned()
    }

    /// Stores a value beside the log's entries, and returns when the value is on the disk.
    pub(crate) fn write_meta(&self, name: Meta, value: Bytes) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let (done, written) = oneshot::channel();
            self.submit(&mut self.shared(), |_| LogJob::Value { name, value, done })?;
            written.await.unwrap_or_else(|_| Err(self.cause()))
        })
    }

    /// Keeps `what` alive until the writer thread ends. Used for the lock of the data directory: if the lock were
    /// released earlier, another process could open the log while this thread still writes to it.
    pub(crate) fn hold(&self, what: Arc<dyn Send + Sync>) -> Result<(), Fault> {
        self.submit(&mut self.shared(), |_| LogJob::Hold { what }).map(drop)
    }

    /// The index of the last entry that is on the disk together with all entries before it.
    #[cfg(feature = "sim")]
    pub(crate) fn durable(&self) -> Option<u64> {
        let shared = self.shared();
        let last = shared.last.map(|id| id.index);
        let staged = shared.pending.iter().find(|append| !append.indexes.is_empty());
        staged.map_or(last, |staged| staged.indexes.start.checked_sub(1))
    }

    /// The size of the log on the disk, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.shared().index.bytes()
    }

    /// Removes all entries, also committed ones, and continues after the committed entry `after`, which can have a
    /// lower index than the purged ones. The vote stays. This is atomic and durable. Call it only before Raft starts.
    pub(crate) async fn restart_after(&self, after: LogId) -> Result<(), Fault> {
        {
            let mut shared = self.shared();
            shared.truncate_tail(None);
            shared.purge_tail(after);
            shared.committed = Some(after);
            self.submit(&mut shared, |_| LogJob::Restart { after })?;
        }
        self.flush().await
    }

    /// Waits until all jobs submitted before, including truncations, are on the disk.
    pub(crate) fn flush(&self) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(async move {
            let (done, written) = oneshot::channel();
            self.submit(&mut self.shared(), |_| LogJob::Barrier { done })?;
            written.await.unwrap_or_else(|_| Err(self.cause()))
        })
    }

    /// Waits until the files are gone whose purge is on the disk. Each batch removes one of them, so
    /// an idle log would keep them without this call.
    pub(crate) async fn remove_purged_files(&self) -> Result<(), Fault> {
        while self.shared().has_purged_files {
            self.flush().await?;
        }
        Ok(())
    }

    /// Calls `then` once the entry that is now at `index`, and all entries before it, are on the disk. Entries that a
    /// snapshot has replaced count as durable. If there is nothing to wait for, `then` runs at once; otherwise it runs
    /// later on the writer thread.
    pub(crate) fn when_flushed(
        &self,
        index: u64,
        then: impl FnOnce(Result<(), Fault>) + Send + 'static,
    ) {
        let mut shared = self.shared();
        let pending = shared.pending.iter().find(|append| append.indexes.contains(&index));
        let done = match (&shared.failed, pending.map(|append| append.job)) {
            (Some(fault), _) => Err(fault.clone()),
            (None, None) => Ok(()),
            (None, Some(job)) => {
                shared.waiting.push((job, Box::new(then)));
                return;
            }
        };
        drop(shared);
        then(done);
    }

    /// Waits until `condition` holds or the log fails. `condition` is checked after each write, and gets the job number
    /// of the last append that is on the disk.
    async fn wait_until(&self, condition: impl Fn(u64, &SharedLog) -> bool) -> Result<(), Fault> {
        let mut flushed = self.inner.flushed.clone();
        loop {
            let now = flushed.borrow_and_update().clone();
            if let Some(fault) = now.failed {
                return Err(fault);
            }
            if condition(now.job, &self.shared()) {
                return Ok(());
            }
            if flushed.changed().await.is_err() {
                return Err(self.cause());
            }
        }
    }

    fn shared(&self) -> MutexGuard<'_, SharedLog> {
        // Ignore poisoning: no code panics while it holds this lock, and even a panic would leave the data consistent.
        self.inner.shared.lock().ignore_poison()
    }

    /// Gives a job the next number and queues it. Both happen under the lock of `shared`, so jobs are queued in the
    /// order of their numbers.
    fn submit(
        &self,
        shared: &mut SharedLog,
        job: impl FnOnce(u64) -> LogJob,
    ) -> Result<u64, Fault> {
        if let Some(committed) = shared.unsent_commit.take() {
            self.inner.writer.send(LogJob::Committed { committed })?;
        }
        shared.submitted += 1;
        self.inner.writer.send(job(shared.submitted))?;
        Ok(shared.submitted)
    }

    /// Reads the entries in `start..end`, and stops before their total size exceeds `bytes_max`. The first entry is
    /// returned even if it is larger.
    fn read(&self, start: u64, end: u64, bytes_max: usize) -> Result<Vec<Entry>, Fault> {
        let mut batch = ReadBatch::new(bytes_max);
        let (on_disk, in_memory) = {
            let shared = self.shared();
            let start = start.max(shared.purged.map_or(0, |id| id.index + 1));
            let start = start.max(shared.index.first());
            let end = end.min(shared.last.map_or(0, |id| id.index + 1));
            let memory = shared.tail_start().clamp(start, end.max(start));
            let skipped = usize::try_from(memory - shared.tail_start().min(memory));
            let in_memory = shared.tail.iter().skip(skipped.unwrap_or(usize::MAX));
            let in_memory = in_memory.take(end.saturating_sub(memory) as usize);
            // Look up the positions of the entries before the tail, which are read from the disk. The lock is held
            // until the tail is copied too, and each position keeps its file open. So a concurrent truncation or purge
            // cannot leave a gap between the entries from the disk and those from memory.
            let on_disk = shared.index.find(start, memory, bytes_max)?;
            // If `bytes_max` has cut the entries from the disk short, leave the tail out, or the result would have a
            // gap.
            let follows = on_disk.len() as u64 == memory.saturating_sub(start);
            // Clone only the entries that fit into `bytes_max`: the tail is read repeatedly for a lagging follower.
            let sizes = in_memory
                .clone()
                .scan(0, |sum, it| Some(mem::replace(sum, *sum + entry_bytes(it))));
            let count = sizes.take_while(|before| follows && *before <= bytes_max).count();
            (on_disk, in_memory.take(count).cloned().collect::<Vec<_>>())
        };
        failpoint(Failpoint::LogRead);
        #[cfg(test)]
        tests::seam::before_read(&self.inner.dir);
        disk::read(&on_disk, |entry| batch.take(entry))?;
        Ok(batch.followed_by(in_memory))
    }
}

impl SharedLog {
    fn of(found: OpenedLog) -> Result<Self, Fault> {
        Ok(Self {
            vote: found.value(Meta::Vote)?,
            committed: found.value(Meta::Committed)?,
            purged: found.value(Meta::Purged)?,
            last: found.last,
            index: found.index,
            values: found.values,
            ..Self::default()
        })
    }

    /// The index of the first entry in `tail`.
    fn tail_start(&self) -> u64 {
        let next = self.last.map_or(0, |id| id.index + 1);
        self.tail.front().map_or(next, |entry| entry.log_id.index)
    }

    /// Appends entries to the tail in memory, as pending until `job` is written. Fails if their indexes leave a gap.
    fn stage(&mut self, entries: &[Entry], job: u64) -> Result<(), Fault> {
        let Some(first) = entries.first() else { return Ok(()) };
        let mut bytes = 0;
        for entry in entries {
            let index = entry.log_id.index;
            match self.last {
                Some(last) if index != last.index + 1 => {
                    let last = last.index;
                    return Err(Fault::assertion(format!("entry {index} after entry {last}")));
                }
                // Let the first entry have any index in tests: openraft's conformance suite does not begin at index 0,
                // unlike openraft itself.
                None if cfg!(test) => self.index.begin(index),
                _ => {}
            }
            bytes += memory_bytes(entry);
            self.last = Some(entry.log_id);
            self.tail.push_back(entry.clone());
        }
        let indexes = first.log_id.index..first.log_id.index + entries.len() as u64;
        self.pending.push_back(Pending { indexes, job, bytes, since: Instant::now() });
        self.tail_bytes += bytes;
        self.staged_bytes += bytes;
        Ok(())
    }

    /// Removes the entries after `last` from memory.
    fn truncate_tail(&mut self, last: Option<LogId>) {
        let end = last.map_or(0, |id| id.index + 1);
        while self.tail.back().is_some_and(|entry| entry.log_id.index >= end) {
            self.tail_bytes -= self.tail.pop_back().as_ref().map_or(0, memory_bytes);
        }
        for append in &mut self.pending {
            // Lower `start` as well as `end`, because `settle` may drop from memory all entries below the `start` of
            // the first pending append. If `start` stayed above the truncation point, the entries appended next could
            // be dropped before they are on the disk.
            append.indexes.start = append.indexes.start.min(end);
            append.indexes.end = append.indexes.end.min(end);
        }
        if self.last.is_some_and(|last| last.index >= end) {
            self.last = last;
        }
    }

    /// Removes the entries up to `purged` from memory.
    fn purge_tail(&mut self, purged: LogId) {
        while self.tail.front().is_some_and(|entry| entry.log_id.index <= purged.index) {
            self.drop_oldest();
        }
        self.purged = Some(purged);
        if self.last.is_none_or(|last| last.index < purged.index) {
            self.last = Some(purged);
        }
    }

    /// Records that a batch is on the disk, together with all appends up to `job`. Returns the segments that no longer
    /// hold any entries of the log.
    fn written(
        &mut self,
        steps: Vec<IndexChange>,
        values: StoredValues,
        job: Option<u64>,
    ) -> Result<Vec<Arc<Segment>>, Fault> {
        for step in steps {
            if !self.index.take(step) {
                return Err(Fault::assertion("an entry was written out of order"));
            }
        }
        self.values.extend(values);
        if let Some(job) = job {
            self.settle(job);
        }
        Ok(self.index.release())
    }

    /// Records that all appends up to `job` are on the disk, and drops the oldest entries from memory if there are too
    /// many or they are too old.
    fn settle(&mut self, job: u64) {
        self.drop_aged();
        let written = self.pending.partition_point(|append| append.job <= job);
        let mut indexes = self.pending.range(..written).map(|append| append.indexes.clone());
        if let Some(last) = indexes.rfind(|indexes| !indexes.is_empty()) {
            self.synced.note(last.end - 1);
        }
        for append in self.pending.drain(..written) {
            self.staged_bytes -= append.bytes;
            self.slowest = self.slowest.max(append.since.elapsed());
        }
        let first_pending = self.pending.front().map_or(u64::MAX, |append| append.indexes.start);
        while self.tail_bytes > TAIL_BYTES_KEPT + self.staged_bytes
            && self.tail.front().is_some_and(|oldest| oldest.log_id.index < first_pending)
        {
            self.drop_oldest();
        }
    }

    /// If `age_mark` is [`TAIL_TIME_KEPT`] older than the first pending append, drops the entries
    /// below the mark from memory, and moves the mark to that append.
    fn drop_aged(&mut self) {
        let Some(append) = self.pending.front() else { return };
        let next_mark = (append.since, append.indexes.start);
        let (marked_at, marked) = *self.age_mark.get_or_insert(next_mark);
        if append.since < marked_at + TAIL_TIME_KEPT {
            return;
        }
        // After a truncation, entries below the mark may not be on the disk yet.
        let end = marked.min(append.indexes.start);
        while self.tail.front().is_some_and(|oldest| oldest.log_id.index < end) {
            self.drop_oldest();
        }
        self.age_mark = Some(next_mark);
    }

    /// Removes and returns the callbacks that can be called now: those for appends up to `job`, or all of them after a
    /// failure.
    fn take_waiters(&mut self, written: &Result<(), Fault>, job: u64) -> Vec<Waiter> {
        if let Err(fault) = written {
            self.failed = Some(fault.clone());
        }
        let all = written.is_err();
        self.waiting.extract_if(.., |(wanted, _)| all || *wanted <= job).map(|it| it.1).collect()
    }

    fn drop_oldest(&mut self) {
        self.tail_bytes -= self.tail.pop_front().as_ref().map_or(0, memory_bytes);
    }
}

/// Converts a fault into an I/O error for openraft, which stops for good when the log returns any error.
pub(super) fn io_error(fault: Fault) -> io::Error {
    io::Error::other(fault)
}
