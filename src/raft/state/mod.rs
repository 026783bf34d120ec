//! The applied state of a member: keys, leases and history. The apply thread applies committed entries to the memtable,
//! in memory. The flush thread writes (flushes) the memtable into the LMDB tables on the disk.
//!
//! ```text
//! state machine ── batches of entries ──▶ queue ─▶ apply thread: memtable ─▶ StateVersion ─▶ responses, watches
//!      ▲ waits while the queue is full                    │ freezes the memtable
//!                                                         ▼
//!                                                    flush thread: LMDB tables
//! ```
//!
//! Readers see an applied entry at once, through the newest [`StateVersion`]. The entry is already durable in the logs
//! of a majority, so it can be flushed later. The apply thread starts a flush
//! - when the memtable has [`FLUSH_BYTES`](threads::FLUSH_BYTES), or a timer of the member asks for a flush;
//! - when a snapshot, a backup or the shutdown needs all applied entries in the tables.
//!
//! | file | what it does |
//! |---|---|
//! | [`state_machine`] | takes committed entries and snapshots from openraft |
//! | [`threads`] | the apply thread and the flush thread |
//! | [`watches`] | wakes the watches that a write concerns |
//! | [`journal`] | notes what the anchor has to save |
//! | [`unsaved`] | holds readers back until the anchor has saved what they would see |
//! | [`compaction`] | removes compacted history from the tables |
//! | [`defragmentation`], [`defragment_error`] | replace the tables with a smaller copy |
//! | [`draft`], [`files`] | build a new state beside the current one, and switch to it |
//! | [`hash_checkpoints`] | the hashes of the state at certain log indexes, and the rule that finds a diverged member |
//! | [`full_scan`] | reads all rows of this member once a day |
//! | [`damage`] | decides whether damaged rows stop the member |
//! | [`repair_sources`] | sends this member's state to a member that repairs its own |
//! | [`running_backups`] | cancels backups that make the state's file grow too much |
//!
//! Invariants
//! - Entries are applied in the order in which they were submitted, and other jobs of the apply thread keep their place
//!   in this order.
//! - An entry is visible to every reader before its response is sent and before watches are woken.
//! - A reader never waits for the apply thread, the flush thread or the disk.
//! - If the memtable is full while the previous one is still being flushed, the apply thread waits.
//! - The tables never contain an entry that this member's log does not have on the disk.
//! - Defragmentation replaces the tables with a smaller copy between two flushes. Readers get the copy with the next
//!   `StateVersion`.
//! - After a failure nothing more is applied, and the cause is stored before any waiting caller gets an error.
//! - The queue holds at most [`QUEUE_UNITS`] kilobytes of entries, or one batch that is larger than that.

pub(crate) mod compaction;
mod damage;
mod defragment_error;
pub(crate) mod defragmentation;
pub(crate) mod draft;
mod files;
pub(crate) mod full_scan;
pub(crate) mod hash_checkpoints;
pub(crate) mod journal;
mod repair_sources;
pub(crate) mod running_backups;
pub(crate) mod state_machine;
#[cfg(test)]
pub(crate) mod tests;
mod threads;
pub(crate) mod unsaved;
pub(crate) mod watches;

use super::LogId;
use super::format::log_id;
use super::identity::Base;
use super::lessor::Lessor;
use super::log::LogStore;
use super::rate_limit::{CountGuard, TransferCounter, TransferLimit};
use crate::error::{Error, ErrorKind, Fault, Reason};
use crate::fault::{Failpoint, Mutant, failpoint, mutant};
use crate::lmdb::{self, DirectoryLock, ScanMarker, Worker};
use crate::mvcc::{
    Core, Generations, HashCheckpoint, SnapshotReader, StateVersion, Store, VERIFIED_BYTES, View,
};
use crate::telemetry::metrics::Metrics;
use crate::telemetry::trace::Timeline;
use crate::types::{Moment, Revision};
use crate::util::backoff::random;
use crate::util::poison::IgnorePoison;
use arc_swap::ArcSwapOption;
use bytes::Bytes;
use draft::{Draft, DraftDirectory, Loaded};
use hash_checkpoints::{HashCheckpoints, HashReport};
use repair_sources::RepairSources;
use running_backups::Backups;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;
#[cfg(feature = "bench")]
pub(crate) use threads::FLUSH_BYTES;
pub(crate) use threads::Responder;
use threads::{Applier, ApplyJob, FlushJob, flush, replying};
use tokio::sync::{Notify, Semaphore, oneshot, watch};
use tokio::time::Instant;
use watches::{WatchRegistry, WatchStreams, WatchedState};

/// The size of the queue of entries that wait to be applied, in kilobytes.
const QUEUE_UNITS: u32 = 16 << 10;

/// How far this member has applied the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StateProgress {
    pub(crate) revision: Revision,
    /// The log index that was applied last.
    pub(crate) applied: Option<u64>,
}

/// Tells the compaction task that the tables may still contain rows of compacted history, which it must remove.
#[derive(Debug)]
struct CompactionSignal {
    /// Counts the requests to remove compacted history. It begins at 1, so that the compaction task checks the tables
    /// once after each start.
    requested: watch::Sender<u64>,
    /// The value of `requested` up to which all compacted history is removed.
    completed: AtomicU64,
}

impl Default for CompactionSignal {
    fn default() -> Self {
        Self { requested: watch::Sender::new(1), completed: AtomicU64::new(0) }
    }
}

impl CompactionSignal {
    /// Asks the compaction task to check the tables for compacted history, as after the flush of a compaction.
    fn note(&self) {
        self.requested.send_modify(|times| *times += 1);
    }

    /// Whether the tables may contain history to remove.
    fn is_any(&self) -> bool {
        *self.requested.borrow() != self.completed.load(Ordering::Acquire)
    }
}

/// The applied state. The apply thread changes it, and any number of readers share it.
#[derive(Debug)]
pub(crate) struct State {
    /// The newest version of the state. `None` after the shutdown, so that a client that outlives the node does not
    /// keep the data directory open.
    version: ArcSwapOption<StateVersion>,
    generations: Generations,
    /// Whether a defragmentation runs. Compaction waits meanwhile.
    is_copying: watch::Sender<bool>,
    /// Counts snapshots that are being received or installed.
    receiving: TransferCounter,
    compaction: CompactionSignal,
    /// Wakes the task that checks all rows, when another member or a defragmentation has found signs of damaged rows.
    pub(super) scan_requested: Notify,
    map_bytes: usize,
    /// The apply thread and the flush thread.
    applier: Mutex<Option<Worker<ApplyJob>>>,
    flusher: Mutex<Option<Worker<FlushJob>>>,
    /// Keeps a marker file on the disk until the entries that were in the log at startup are applied and flushed. If a
    /// damaged LMDB page crashes the process meanwhile, the restarted node finds the marker and checks all pages first.
    /// Without the marker, it would apply the same entries, read the same page, and crash again.
    starting: Mutex<Option<ScanMarker>>,
    /// The lock of the data directory. It is held until this state is closed, so that no other node opens the
    /// directory.
    held: Mutex<Option<Arc<DirectoryLock>>>,
    /// The log that the applied entries come from. They are flushed into the tables only after the log has them on the
    /// disk.
    log: Mutex<Option<LogStore>>,
    /// One permit for each free kilobyte of the apply thread's queue.
    queue_permits: Arc<Semaphore>,
    /// How many bytes of the LMDB file are in use, and how many are in free pages.
    used: AtomicU64,
    free: AtomicU64,
    /// The size limit of the Raft log, in bytes. While a snapshot is being sent, a log within this limit is not purged,
    /// because the receiver will need the entries after the snapshot. A larger log is purged anyway.
    pub(crate) log_bytes_max: AtomicU64,
    /// While the log exceeds `log_bytes_max`: the index up to which it is purged, even if a follower still needs the
    /// entries. Otherwise 0.
    pub(crate) log_cut: AtomicU64,
    /// Whether writes are refused for lack of space, or soon will be. Compaction then makes no pauses between its steps.
    pub(crate) is_space_scarce: AtomicBool,
    /// The disk space that a test simulates.
    #[cfg(test)]
    pub(crate) pretended: Mutex<Option<lmdb::DiskSpace>>,
    progress: watch::Sender<StateProgress>,
    /// Signals a change of [`Self::next_deadline`], which is far rarer than one of `progress`.
    next_deadline_changed: watch::Sender<()>,
    pub(crate) watches: Arc<WatchRegistry>,
    pub(crate) lessor: Lessor,
    pub(crate) journal: journal::Journal,
    pub(crate) unsaved: unsaved::UnsavedChanges,
    /// The snapshots of this state that other members are fetching for a repair.
    pub(crate) repair_sources: RepairSources,
    pub(crate) backups: Backups,
    /// The hashes of the state at earlier log indexes, which members compare to detect a diverged state.
    hash_checkpoints: Mutex<HashCheckpoints>,
    pub(crate) sending: TransferCounter,
    pub(crate) metrics: Metrics,
    /// Set to cancel the Raft calls of a stopped member. Their tasks keep the log open.
    pub(crate) have_calls_ended: watch::Sender<bool>,
    /// The times at which recent log entries were committed, for the log of slow requests.
    committed: Mutex<Timeline>,
    /// When the flush thread began its current flush.
    flushing_since: Mutex<Option<Instant>>,
    fault: watch::Sender<Option<Error>>,
    /// This member's first fault. The field `fault` publishes it as an `Error`, which has fewer details.
    first: OnceLock<Fault>,
    /// The log index of the latest installed snapshot.
    #[cfg(feature = "sim")]
    installed: AtomicU64,
}

impl State {
    /// Opens the current state in `dir`, or creates an empty one.
    pub(crate) fn open(dir: &Path, map_bytes: usize) -> Result<Arc<Self>, Fault> {
        Self::open_with(dir, map_bytes, Store::open)
    }

    /// Like [`Self::open`], but opens the tables with `open`.
    fn open_with(
        dir: &Path,
        map_bytes: usize,
        open: impl FnOnce(&Path, usize) -> Result<Store, Fault>,
    ) -> Result<Arc<Self>, Fault> {
        let generations = Generations::open(dir)?;
        let store = open(&generations.current(), map_bytes)?;
        let starting = store.walk();
        // Make the tables durable now: after a crash of the process, their last flush may be in the page cache only.
        // From here on, the log may be purged up to their last entry, and could no longer restore that flush.
        store.commit_again()?;
        store.force_sync()?;
        let is_verified = store.bytes()? <= VERIFIED_BYTES;
        if is_verified {
            store.view()?.verify()?;
        }
        // Keep the marker file (see the field `starting`) only if the tables were too large to verify. Otherwise
        // `verify` has just read all pages, so none of them can crash the process.
        let starting = (!is_verified).then_some(starting);
        let (used, (_, free)) = (store.bytes_in_use()?, store.free()?);
        // A client that knew the seed of the memtable could choose keys that collide.
        let core = Core::new(store, random())?;
        let version = core.state_version();
        let progress = StateProgress::of(&version);
        let applier = Applier::new(core);
        Ok(Arc::new(Self {
            unsaved: unsaved::UnsavedChanges::new(&version),
            next_deadline_changed: watch::Sender::new(()),
            version: ArcSwapOption::from_pointee(version),
            generations,
            is_copying: watch::Sender::new(false),
            receiving: TransferCounter::default(),
            compaction: CompactionSignal::default(),
            scan_requested: Notify::new(),
            map_bytes,
            applier: Mutex::new(Some(Worker::spawn_with("quorate-state", |inbox| {
                applier.run(inbox)
            })?)),
            flusher: Mutex::new(Some(Worker::spawn("quorate-flush", flush)?)),
            starting: Mutex::new(starting),
            held: Mutex::new(None),
            log: Mutex::new(None),
            queue_permits: Arc::new(Semaphore::new(QUEUE_UNITS as usize)),
            used: AtomicU64::new(used),
            free: AtomicU64::new(free),
            log_bytes_max: AtomicU64::new(0),
            log_cut: AtomicU64::new(0),
            is_space_scarce: AtomicBool::new(false),
            #[cfg(test)]
            pretended: Mutex::default(),
            progress: watch::Sender::new(progress),
            watches: Arc::new(WatchRegistry::new(progress.revision)),
            lessor: Lessor::default(),
            journal: journal::Journal::default(),
            repair_sources: RepairSources::default(),
            backups: Backups::default(),
            hash_checkpoints: Mutex::default(),
            sending: TransferCounter::default(),
            metrics: Metrics::default(),
            have_calls_ended: watch::Sender::new(false),
            committed: Mutex::default(),
            flushing_since: Mutex::default(),
            fault: watch::Sender::new(None),
            first: OnceLock::new(),
            #[cfg(feature = "sim")]
            installed: 0.into(),
        }))
    }

    /// Keeps the lock of the data directory for as long as this state can write to it.
    pub(crate) fn hold(&self, lock: Arc<DirectoryLock>) {
        *self.held.lock().ignore_poison() = Some(lock);
    }

    /// Sets the log that must have an entry on the disk before the entry is flushed into the tables.
    pub(crate) fn follow(&self, log: Option<LogStore>) {
        *self.log.lock().ignore_poison() = log;
    }

    /// Whether the log has lost an entry that follows `index`.
    pub(crate) fn is_log_purged_after(&self, index: u64) -> bool {
        let log = self.log.lock().ignore_poison().clone();
        log.and_then(|log| log.ends().0).is_some_and(|purged| purged.index > index)
    }

    /// Calls `then` when the log is on the disk up to `index`.
    fn when_durable(&self, index: u64, then: impl FnOnce(Result<(), Fault>) + Send + 'static) {
        if mutant(Mutant::StateAheadOfLog) {
            return then(Ok(()));
        }
        let log = self.log.lock().ignore_poison().clone();
        match log {
            Some(log) => log.when_flushed(index, then),
            None => then(Ok(())),
        }
    }

    /// The newest version of the state. Fails if the state is known to differ from the group's.
    pub(crate) fn version(&self) -> Result<Arc<StateVersion>, Fault> {
        if let Some(fault) = self.first.get().filter(|it| is_wrong(it)) {
            return Err(fault.clone());
        }
        self.version.load_full().ok_or_else(|| Fault::from_reason(Reason::Closed))
    }

    /// A view of the newest version.
    pub(crate) fn view(&self) -> Result<View, Fault> {
        View::open(|| self.version())
    }

    /// Creates an empty set of watch streams for one client.
    pub(crate) fn watch_streams(self: &Arc<Self>) -> WatchStreams {
        let state: Arc<dyn WatchedState> = Arc::<Self>::clone(self);
        WatchStreams::new(Arc::clone(&self.watches), state)
    }

    /// Runs the read-only transaction `txn` on the newest version of the state.
    #[cfg(test)]
    pub(crate) fn read(
        &self,
        txn: &crate::types::TxnOp,
    ) -> Result<Result<crate::types::TxnOutcome, Reason>, Fault> {
        crate::mvcc::read(|| self.version(), txn)
    }

    /// Returns the first fault of this member as an error, if it has failed.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        self.first.get().cloned().map_or(Ok(()), Err)
    }

    /// Waits until the entries up to `last`, the end of the log at startup, are applied and flushed. Then removes the
    /// marker file (see the field `starting`): a restart will not apply these entries again, so they cannot crash it.
    pub(crate) async fn started(self: &Arc<Self>, last: Option<u64>) {
        if self.starting.lock().ignore_poison().is_none() {
            // There is no marker to remove, so no flush is needed.
            return;
        }
        let is_applied =
            self.progress_changes().wait_for(|progress| progress.applied >= last).await.is_ok();
        if is_applied && self.flush().await.is_ok() {
            self.end_start();
        }
    }

    fn end_start(&self) {
        drop(self.starting.lock().ignore_poison().take());
    }

    /// The revision, the log index and the hash of the newest version, read together. The hash is 0 after the shutdown.
    pub(crate) fn summary(&self) -> (StateProgress, u128) {
        let version = self.version.load();
        version
            .as_ref()
            .map_or((self.progress(), 0), |version| (StateProgress::of(version), version.hash()))
    }

    /// The hashes of the state at earlier log indexes and at the current index, for the comparison with other members.
    pub(crate) fn report(&self) -> HashReport {
        let (progress, hash) = self.summary();
        let now = progress.applied.map(|index| HashCheckpoint { index, hash });
        self.hash_checkpoints().report(now)
    }

    fn hash_checkpoints(&self) -> MutexGuard<'_, HashCheckpoints> {
        self.hash_checkpoints.lock().ignore_poison()
    }

    /// Writes a file that marks the state as untrusted, and returns when the file is on the disk. At its next start the
    /// node then fetches the state of another member instead of opening its own.
    ///
    /// `content` is stored in the file, and includes the reason. An existing mark is overwritten only if `replaces` is
    /// true.
    pub(crate) async fn distrust(
        self: &Arc<Self>,
        content: Bytes,
        replaces: bool,
    ) -> Result<(), Fault> {
        let (done, result) = oneshot::channel();
        // Do not mark a closed state: the node may have ended while this job was queued, and another node may use the
        // directory now. Do mark a state that has failed but is still open.
        let mark = move |state: &Arc<Self>| {
            state.change_directory(|| {
                if !replaces && state.generations.is_distrusted()? {
                    return Ok(());
                }
                state.generations.distrust(&content)
            })
        };
        // Write the mark on the flush thread. That thread releases the directory's lock only after its queued jobs, so
        // the directory is still locked during the write.
        self.send_to_disk(FlushJob::Run(Arc::clone(self), replying(done, mark)))?;
        result.await.unwrap_or_else(|_| Err(self.cause()))
    }

    /// The revision and hash of this state, if it was restored from a backup and no entry was applied to it since.
    pub(crate) fn base(&self) -> Option<Base> {
        let (progress, hash) = self.summary();
        let is_base = progress.applied.is_none() && progress.revision > Revision::FIRST;
        is_base.then_some(Base { revision: progress.revision.get(), hash })
    }

    /// The log index of the last flushed entry.
    #[cfg(feature = "sim")]
    pub(crate) fn flushed(&self) -> Option<u64> {
        self.store().and_then(|store| store.view()).ok()?.applied().map(|at| at.index)
    }

    /// The log index of the latest snapshot whose installation has begun since the start.
    #[cfg(feature = "sim")]
    pub(crate) fn installed(&self) -> Option<u64> {
        let installed = self.installed.load(Ordering::Relaxed);
        (installed > 0).then_some(installed)
    }

    /// How far this member has applied the log.
    pub(crate) fn progress(&self) -> StateProgress {
        *self.progress.borrow()
    }

    /// Returns a receiver that is notified whenever this member's applied index or revision changes.
    pub(crate) fn progress_changes(&self) -> watch::Receiver<StateProgress> {
        self.progress.subscribe()
    }

    /// A moment before which no key expires. `None` if no key has a deadline.
    pub(crate) fn next_deadline(&self) -> Option<Moment> {
        self.version.load().as_ref()?.next_deadline()
    }

    pub(crate) fn next_deadline_changes(&self) -> watch::Receiver<()> {
        self.next_deadline_changed.subscribe()
    }

    /// Subscribes to the first fault that openraft does not report itself, such as a damaged row.
    pub(crate) fn fault(&self) -> watch::Receiver<Option<Error>> {
        self.fault.subscribe()
    }

    /// Converts a fault into an error, and stops the node if it is a storage fault. Other faults, such as too many
    /// concurrent readers or a read after the shutdown, leave the node running.
    pub(crate) fn fail(&self, fault: Fault) -> Error {
        let error = Error::from(fault.clone());
        if error.kind() == ErrorKind::Storage { self.end_with(fault) } else { error }
    }

    /// Stops the node, whatever the kind of `fault` is, and returns the fault as an error.
    pub(crate) fn end_with(&self, fault: Fault) -> Error {
        let error = Error::from(fault.clone());
        let _ = self.first.set(fault);
        self.fault.send_if_modified(|first| {
            let is_first = first.is_none();
            first.get_or_insert_with(|| error.clone());
            is_first
        });
        error
    }

    /// The fault to report when the apply thread or the flush thread has dropped a job without an answer.
    fn cause(&self) -> Fault {
        if let Some(first) = self.first.get() {
            return first.clone();
        }
        let applier = self.applier.lock().ignore_poison();
        applier.as_ref().map_or_else(|| Fault::from_reason(Reason::Closed), Worker::cause)
    }

    pub(crate) fn store(&self) -> Result<Store, Fault> {
        Ok(self.version()?.store())
    }

    /// Publishes a new version to all readers.
    fn show(&self, version: StateVersion) {
        let progress = StateProgress::of(&version);
        let version = Arc::new(version);
        if mutant(Mutant::AnsweredBeforeVisible) {
            self.tell(progress);
        }
        failpoint(Failpoint::StateBeforePublish);
        // After the shutdown the version stays `None`.
        let before = self.version.rcu(|now| now.as_ref().map(|_| Arc::clone(&version)));
        if before.is_some_and(|before| before.next_deadline() != version.next_deadline()) {
            self.next_deadline_changed.send_replace(());
        }
        self.tell(progress);
    }

    /// Publishes `progress`, which wakes the tasks that wait for entries to be applied.
    fn tell(&self, progress: StateProgress) {
        self.progress.send_if_modified(|now| {
            assert!(
                now.revision <= progress.revision,
                "revisions go forward: {progress:?} after {now:?}"
            );
            std::mem::replace(now, progress) != progress
        });
    }

    /// The size of LMDB's memory map in bytes, beyond which the tables cannot grow.
    pub(crate) fn map_bytes(&self) -> Result<u64, Fault> {
        Ok(self.store()?.map_bytes())
    }

    /// The total and free space of the disk that holds the tables, and the free bytes inside the tables' file. `None`
    /// if the disk space is unknown.
    pub(crate) fn disk(&self) -> Option<(lmdb::DiskSpace, u64)> {
        let free = self.free.load(Ordering::Relaxed);
        #[cfg(test)]
        if let Some(disk) = *self.pretended.lock().ignore_poison() {
            return Some((disk, free));
        }
        Some((self.generations.disk()?, free))
    }

    /// The bytes of the tables that are in use.
    pub(crate) fn used(&self) -> u64 {
        self.used.load(Ordering::Relaxed)
    }

    /// About how many bytes a copy of the tables would take: the size of their file without its free pages.
    pub(crate) fn bytes_of_rows(&self) -> u64 {
        let measured = self.store().and_then(|store| store.free());
        measured.map_or_else(|_| self.used(), |(bytes, free)| bytes - free)
    }

    /// By how many bytes the file of `store` may grow during a long read, such as a backup, which keeps LMDB from
    /// reusing pages. `bytes` is the file's current size. The limit is a quarter of the space that is left on the disk
    /// or in LMDB's memory map, whichever is less. The rest is for the log, and for growth during later long reads.
    pub(super) fn growth_max(&self, store: &Store, bytes: u64) -> u64 {
        let left = self.disk().map_or(u64::MAX, |(disk, _)| disk.left);
        left.min(store.map_bytes().saturating_sub(bytes)) / 4
    }

    /// The size limit for the file of `store` during a long read that begins now. Beyond it, the read is cancelled.
    pub(crate) fn file_max(&self, store: &Store) -> Result<u64, Fault> {
        let bytes = store.bytes()?;
        Ok(bytes.saturating_add(self.growth_max(store, bytes)))
    }

    /// Returns the limits on duration and file growth for a transfer of `reader` to another member that starts now.
    pub(super) fn transfer(&self, reader: &SnapshotReader) -> Result<TransferLimit, Fault> {
        Ok(TransferLimit::begin(self.file_max(&reader.store())?))
    }

    /// Updates `used` and `free` after the tables have changed.
    fn measure(&self) -> Result<(), Fault> {
        let store = self.store()?;
        self.used.store(store.bytes_in_use()?, Ordering::Relaxed);
        self.free.store(store.free()?.1, Ordering::Relaxed);
        Ok(())
    }

    /// Creates an empty state beside the current one, into which a snapshot is loaded.
    pub(crate) fn draft(&self) -> Result<Draft, Fault> {
        self.draft_in(self.begin_receiving())
    }

    /// Prepares to receive a snapshot: frees disk space by removing states that were replaced earlier. While the
    /// returned guard lives, a running defragmentation stops at its next step, and no new one begins.
    pub(crate) fn begin_receiving(&self) -> CountGuard {
        // Take the guard before the snapshot's directory is created: a defragmentation that creates its directory later
        // sees the guard and stops.
        let receiving = self.receiving.begin();
        if let Err(fault) = self.generations.remove_older() {
            let error = Error::from(fault);
            tracing::warn!(%error, "an older state cannot be removed");
        }
        receiving
    }

    pub(crate) fn draft_in(&self, receiving: CountGuard) -> Result<Draft, Fault> {
        let dir = DraftDirectory { path: self.generations.draft(), _receiving: Some(receiving) };
        Draft::new(dir, self.map_bytes)
    }

    /// Begins to send this state to member `to`, which repairs its own state with it. Returns the log id of the last
    /// applied entry, or `None` if nothing was applied yet.
    pub(crate) async fn begin_repair_source(
        self: &Arc<Self>,
        to: u64,
        transfer: u64,
    ) -> Result<Option<LogId>, Fault> {
        self.repair_sources.drop_of(to);
        let view = self.flushed_view().await?;
        let Some(at) = view.applied().map(log_id) else { return Ok(None) };
        let reader = SnapshotReader::new(view);
        let under_way = self.transfer(&reader)?;
        self.repair_sources.begin(to, transfer, reader, under_way, self.sending.begin())?;
        Ok(Some(at))
    }

    /// Whether a snapshot is being received, or has been received and is neither installed nor dropped yet.
    pub(crate) fn is_receiving(&self) -> bool {
        self.receiving.is_any()
    }

    /// For how long the flush thread has been writing its current flush. `None` if it is idle.
    pub(crate) fn flushing_for(&self) -> Option<Duration> {
        let since = *self.flushing_since.lock().ignore_poison();
        since.map(|since| since.elapsed())
    }

    /// Records that the entries up to `last` are committed now.
    pub(crate) fn note_committed(&self, last: u64) {
        self.committed.lock().ignore_poison().note(last);
    }

    /// When the entry at `index` was committed, if that was recently.
    pub(crate) fn committed_at(&self, index: u64) -> Option<Instant> {
        self.committed.lock().ignore_poison().time_of(index)
    }

    /// Whether the tables may still contain compacted history.
    pub(crate) fn has_history_to_remove(&self) -> bool {
        self.compaction.is_any()
    }

    /// Replaces the current state with a loaded snapshot, after the apply thread has run all earlier jobs.
    pub(crate) async fn swap(self: &Arc<Self>, loaded: Loaded) -> Result<(), Fault> {
        let (done, result) = oneshot::channel();
        self.send(ApplyJob::Swap(Arc::clone(self), Box::new(loaded), done))?;
        result.await.unwrap_or_else(|_| Err(self.cause()))
    }

    /// Called by the apply thread: makes a loaded snapshot the current state, visible to readers. Returns the state
    /// machine to which later entries are applied.
    fn publish(&self, loaded: Loaded) -> Result<Core, Fault> {
        self.check()?;
        let _mine = self.lock_for_change()?;
        let core = Core::new(loaded.store, random())?;
        #[cfg(feature = "sim")]
        let _ = self
            .installed
            .fetch_max(core.state_version().applied().map_or(0, |at| at.index), Ordering::Relaxed);
        // Even if `publish` fails, the directory may have become the current state, so it must not be removed here. The
        // next start removes the directory unless `CURRENT` names it.
        let dir = loaded.dir.keep();
        self.change_directory(|| self.check().and_then(|()| self.generations.publish(&dir)))?;
        let version = core.state_version();
        let revision = version.revision();
        self.hash_checkpoints().clear();
        self.unsaved.note_snapshot(&version);
        self.show(version);
        self.measure()?;
        failpoint(Failpoint::SnapshotSwapped);
        self.watches.wake_all(revision);
        Ok(core)
    }

    /// Ends the threads, then closes the tables. Returns whether the tables were closed within `limit`; a reader can
    /// keep them open for longer.
    pub(crate) fn close(&self, limit: Duration) -> bool {
        let (applier, flusher, store) = self.take_apart();
        // Join the apply thread first, because it sends jobs to the flush thread. The flush thread may then reply to an
        // apply thread that has already ended; those replies are dropped.
        applier.into_iter().for_each(Worker::join);
        flusher.into_iter().for_each(Worker::join);
        store.is_none_or(|store| store.close(limit))
    }

    /// Like [`Self::close`], but does not wait: the threads end after their last job, and the last reader closes the
    /// tables.
    pub(crate) fn abandon(&self) {
        drop(self.take_apart());
    }

    fn take_apart(&self) -> (Option<Worker<ApplyJob>>, Option<Worker<FlushJob>>, Option<Store>) {
        let applier = self.applier.lock().ignore_poison().take();
        let flusher = self.flusher.lock().ignore_poison().take();
        // Clear `self.log` only after the two lines above, when no job can be sent to either thread any more. With
        // `self.log` cleared, a new flush would not wait until the log has its entries on the disk.
        self.follow(None);
        self.repair_sources.close();
        self.backups.close();
        self.end_start();
        let version = self.version.swap(None);
        let held = self.held.lock().ignore_poison().take();
        if let Some((flusher, lock)) = flusher.as_ref().zip(held) {
            // Let the flush thread release the directory's lock after its queued jobs, which may still write. If the
            // lock were released here, another node could open the directory before those jobs are done.
            drop(flusher.send(FlushJob::Free(lock)));
        }
        (applier, flusher, version.map(|version| version.store()))
    }
}

impl WatchedState for State {
    fn view(&self) -> Result<View, Fault> {
        self.view()
    }

    fn fail(&self, fault: Fault) -> Error {
        self.fail(fault)
    }

    fn unsaved(&self) -> &unsaved::UnsavedChanges {
        &self.unsaved
    }
}

/// Whether a fault means that this state has diverged, or that the group has removed this member. After other faults
/// the state can still be read.
fn is_wrong(fault: &Fault) -> bool {
    matches!(fault.reason(), Reason::StateDiffers { .. } | Reason::MemberRemoved { .. })
}

impl StateProgress {
    fn of(version: &StateVersion) -> Self {
        let applied = version.applied().map(|at| at.index);
        Self { revision: version.revision(), applied }
    }
}
