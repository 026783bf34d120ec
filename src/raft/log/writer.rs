//! The thread that writes the log.
//!
//! ```text
//! queue   append append vote truncate append │ …
//!         └────── one batch, one sync ───────┘   then all their callers are answered, in order
//! ```
//!
//! No caller waits for three kinds of jobs: saving the commit index, purging and truncating. These jobs trigger no
//! sync. They stay queued, in order, and are written together with the next job that a caller waits for.

use super::disk::{Disk, Writing};
use super::record::Meta;
use super::{Flushed, LogStore, SharedLog};
use crate::codec::layout::Layout;
use crate::error::Fault;
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb::KnownFile;
use crate::logging::{Library, quiet};
use crate::raft::{Entry, LogId, Types, Vote};
use crate::telemetry::metrics::names::Timed;
use crate::telemetry::trace::PortableSpan;
use crate::util::poison::IgnorePoison;
use bytes::Bytes;
use openraft::storage::IOFlushed;
use std::mem;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, MutexGuard, mpsc};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// How many jobs without a waiting caller may be queued before they are written anyway.
const DEFERRED_MAX: usize = 1024;
/// The approximate maximum size of a batch, in bytes.
const BATCH_BYTES: usize = 8 << 20;

/// A job for the writer thread.
pub(super) enum LogJob {
    Vote {
        vote: Vote,
        done: oneshot::Sender<Result<(), Fault>>,
    },
    Append {
        job: u64,
        /// The commit index, if it has changed since the previous job.
        committed: Option<LogId>,
        entries: Vec<Entry>,
        flushed: IOFlushed<Types>,
        /// The tracing spans of the entries whose requests are traced. They end when the job is dropped.
        _spans: Vec<PortableSpan>,
    },
    Truncate {
        from: u64,
    },
    Purge {
        upto: LogId,
    },
    /// Removes all entries, and continues after `after`. It is one job, so that one batch has all its records.
    Restart {
        after: LogId,
    },
    Committed {
        committed: LogId,
    },
    Value {
        name: Meta,
        value: Bytes,
        done: oneshot::Sender<Result<(), Fault>>,
    },
    Barrier {
        done: oneshot::Sender<Result<(), Fault>>,
    },
    /// A value to keep alive until this thread ends, such as a lock.
    Hold {
        what: Arc<dyn Send + Sync>,
    },
}

impl LogJob {
    /// Whether the job can wait for a later sync, because no caller waits for it.
    fn is_deferrable(&self) -> bool {
        matches!(
            self,
            Self::Truncate { .. }
                | Self::Purge { .. }
                | Self::Restart { .. }
                | Self::Committed { .. }
                | Self::Hold { .. }
        )
    }

    fn write(&self, writing: &mut Writing) {
        match self {
            Self::Vote { vote, .. } => writing.value(Meta::Vote, vote.to_bytes()),
            Self::Append { committed, entries, .. } => {
                committed
                    .iter()
                    .for_each(|&committed| Self::Committed { committed }.write(writing));
                writing.entries(entries);
            }
            Self::Truncate { from } => writing.truncate(*from),
            Self::Purge { upto } => writing.purge(upto),
            Self::Restart { after } => {
                writing.truncate(0);
                writing.purge(after);
                writing.value(Meta::Committed, after.to_bytes());
            }
            Self::Committed { committed } => writing.value(Meta::Committed, committed.to_bytes()),
            Self::Value { name, value, .. } => writing.value(*name, value.clone()),
            Self::Barrier { .. } | Self::Hold { .. } => {}
        }
        failpoint(match self {
            Self::Vote { .. } => Failpoint::LogWritesVote,
            Self::Append { .. } => Failpoint::LogWritesEntries,
            Self::Truncate { .. } => Failpoint::LogWritesTruncation,
            Self::Purge { .. } | Self::Restart { .. } => Failpoint::LogWritesPurge,
            Self::Committed { .. } => Failpoint::LogWritesCommitted,
            Self::Value { .. } | Self::Barrier { .. } | Self::Hold { .. } => {
                Failpoint::LogWritesRecord
            }
        });
    }
}

impl LogStore {
    /// From now on, a write fails instead of waiting for a free file descriptor, so that it cannot delay the shutdown.
    pub(crate) fn begin_closing(&self) {
        self.shared().is_closing = true;
    }

    /// The files that the log uses. The writer thread takes a file off this list before it removes the file.
    pub(crate) fn known_files(&self) -> Vec<KnownFile> {
        self.shared().index.known_files()
    }
}

/// The writer thread drops this sender when it ends. `LogStore::close` waits for the channel to disconnect.
pub(super) type Alive = mpsc::Sender<!>;

/// Values that live until the writer thread ends. The fields are dropped in the order of their declaration.
struct Held {
    what: Vec<Arc<dyn Send + Sync>>,
    _alive: Alive,
}

impl Held {
    /// Adds a value. This is a method so that the closure in `writer` captures the whole struct. If it captured only
    /// `self.what`, then `_alive` would be dropped before the thread ends.
    fn keep(&mut self, what: Arc<dyn Send + Sync>) {
        self.what.push(what);
    }
}

/// Returns the closure that the writer thread calls with each batch of jobs.
pub(super) fn writer(
    mut disk: Disk,
    shared: Arc<Mutex<SharedLog>>,
    flushed: watch::Sender<Flushed>,
    alive: Alive,
) -> impl FnMut(Vec<LogJob>) + Send {
    let mut queued: Vec<LogJob> = Vec::new();
    let mut failed: Option<Fault> = None;
    let mut held = Held { what: Vec::new(), _alive: alive };
    move |batch| {
        for job in batch {
            match job {
                LogJob::Hold { what } => held.keep(what),
                job => queued.push(job),
            }
        }
        if queued.len() < DEFERRED_MAX && queued.iter().all(LogJob::is_deferrable) {
            return;
        }
        failpoint(Failpoint::LogBatch);
        let mut jobs = mem::take(&mut queued);
        if mutant(Mutant::AcknowledgeBeforeSync) {
            acknowledge_too_early(&mut jobs);
        }
        let written = match &failed {
            Some(fault) => Err(fault.clone()),
            None => write(&mut disk, &shared, &jobs),
        };
        match &written {
            Ok(()) => {
                failpoint(Failpoint::LogSynced);
                if let Some(last) = last_append(&jobs) {
                    flushed.send_modify(|flushed| flushed.job = last);
                }
            }
            Err(fault) => {
                // A failed sync may have lost earlier writes as well, so no later write may succeed.
                failed = Some(fault.clone());
                flushed.send_modify(|flushed| flushed.failed = Some(fault.clone()));
            }
        }
        failpoint(Failpoint::LogSettled);
        let last = last_append(&jobs).unwrap_or(0);
        let waiters = lock(&shared).take_waiters(&written, last);
        waiters.into_iter().for_each(|waiter| waiter(written.clone()));
        quiet(Library::Openraft, || answer(jobs, &written));
        failpoint(Failpoint::LogAnswered);
    }
}

fn lock(shared: &Mutex<SharedLog>) -> MutexGuard<'_, SharedLog> {
    shared.lock().ignore_poison()
}

fn last_append(jobs: &[LogJob]) -> Option<u64> {
    jobs.iter().rev().find_map(|job| match job {
        LogJob::Append { job, .. } => Some(*job),
        _ => None,
    })
}

/// For the mutant [`Mutant::AcknowledgeBeforeSync`]: tells openraft that entries are durable before they are
/// written.
fn acknowledge_too_early(jobs: &mut [LogJob]) {
    for job in jobs {
        if let LogJob::Append { flushed, .. } = job {
            mem::replace(flushed, IOFlushed::noop()).io_completed(Ok(()));
        }
    }
}

/// Writes all jobs, and records the positions of their entries in the shared log. A panic counts as a failed write, so
/// that all callers get an answer.
fn write(disk: &mut Disk, shared: &Arc<Mutex<SharedLog>>, jobs: &[LogJob]) -> Result<(), Fault> {
    // If only this thread still holds the shared log, the node was dropped. Treat that like a shutdown.
    let is_closing = || lock(shared).is_closing || Arc::strong_count(shared) == 1;
    let write = || {
        let (mut writing, mut begin) = (Writing::default(), 0);
        for (end, job) in (1..).zip(jobs) {
            job.write(&mut writing);
            if writing.bytes() < BATCH_BYTES && end < jobs.len() {
                continue;
            }
            let values = writing.values().clone();
            timed(shared, || {
                let steps = disk.write(mem::take(&mut writing), is_closing)?;
                let released =
                    lock(shared).written(steps, values, last_append(&jobs[begin..end]))?;
                disk.release(released);
                // A purge can release dozens of files, on all members at once, and a busy disk takes
                // 100 ms to remove one. With more than one for each batch, the group would stop for
                // long enough to lose its leader and its sessions.
                let has_purged_files = disk.remove_oldest_released()?;
                lock(shared).has_purged_files = has_purged_files;
                Ok::<_, Fault>(())
            })?;
            begin = end;
        }
        Ok(())
    };
    catch_unwind(AssertUnwindSafe(write))
        .unwrap_or_else(|panic| Err(Fault::assertion(crate::util::poison::panic_text(&*panic))))
}

/// Runs one write to the disk, and publishes its start time while it runs, so that other threads can notice a stalled
/// disk.
fn timed<T>(shared: &Mutex<SharedLog>, write: impl FnOnce() -> T) -> T {
    let began = Instant::now();
    lock(shared).writing_since = Some(began);
    let written = write();
    let mut shared = lock(shared);
    shared.writing_since = None;
    shared.metrics.time(Timed::LogSync, began.elapsed());
    written
}

/// Reports the result of the write to the caller of each job. Calls only the newest `IOFlushed::Notify` callback,
/// because openraft concludes from that callback that all earlier appends are durable too.
fn answer(jobs: Vec<LogJob>, written: &Result<(), Fault>) {
    let io = || written.clone().map_err(super::io_error);
    let mut newest = None;
    for job in jobs {
        match job {
            LogJob::Append { flushed: flushed @ IOFlushed::Notify(_), .. } => {
                newest = Some(flushed)
            }
            LogJob::Append { flushed, .. } => flushed.io_completed(io()),
            LogJob::Vote { done, .. } | LogJob::Value { done, .. } | LogJob::Barrier { done } => {
                // The caller may have stopped waiting.
                let _ = done.send(written.clone());
            }
            LogJob::Truncate { .. }
            | LogJob::Purge { .. }
            | LogJob::Restart { .. }
            | LogJob::Committed { .. }
            | LogJob::Hold { .. } => {}
        }
    }
    if let Some(newest) = newest {
        newest.io_completed(io());
    }
}
