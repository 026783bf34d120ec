//! Tests of the applied state: when entries become visible, when they are flushed, and what happens after a failure.
//!
//! The apply thread applies entries to the memtable, in memory. The flush thread writes (flushes) the memtable into the
//! LMDB tables.

use super::compaction::compact_in_steps;
use super::draft::CLOSING;
use super::state_machine::copy;
use super::threads::{ApplyBatch, FLUSH_BYTES};
use super::*;
use crate::api::Command;
use crate::mvcc;
use crate::mvcc::{EntryBody, Generations};
use crate::types::TxnOutcome;
use crate::types::{Op, OpResult, TxnOp};
use futures::FutureExt;
use std::pin::pin;
use std::sync::mpsc;
use tempfile::TempDir;

/// The entry with this index, written by node 1 in term 1.
pub(crate) fn entry_with(index: u64, body: EntryBody) -> mvcc::CommittedEntry {
    mvcc::CommittedEntry { position: mvcc::LogPosition { term: 1, node: 1, index }, body }
}

pub(super) fn entry_of(index: u64, command: Command) -> mvcc::CommittedEntry {
    entry_with(index, EntryBody::Command(command.into()))
}

/// An entry whose transaction has only the operation `op`.
pub(crate) fn op_entry(index: u64, op: Op) -> mvcc::CommittedEntry {
    entry_of(index, Command::Txn(TxnOp::single(op.0)))
}

fn entry(index: u64) -> mvcc::CommittedEntry {
    op_entry(index, Op::put(format!("k{index}"), "v"))
}

/// Opens an empty state in a new directory.
pub(crate) fn empty_state() -> (TempDir, Arc<State>) {
    let dir = tempfile::tempdir().unwrap();
    let state = State::open_unsynced(dir.path());
    (dir, state)
}

impl State {
    /// Opens a state that does not sync its LMDB commits, to speed up tests.
    pub(crate) fn open_unsynced(dir: &Path) -> Arc<Self> {
        let open =
            |dir: &Path, map_bytes| Store::open_with(dir, map_bytes, crate::lmdb::Sync::Never);
        Self::open_with(dir, 256 << 20, open).unwrap()
    }

    /// Submits entries, and blocks until they are applied.
    pub(crate) fn apply_for_test(self: &Arc<Self>, entries: &[mvcc::CommittedEntry]) {
        let (state, entries) = (Arc::clone(self), entries.to_vec());
        let batch = ApplyBatch { state, entries, responders: Vec::new(), bytes: 0, permit: None };
        self.send(ApplyJob::Apply(batch)).unwrap();
        let (done, applied) = std::sync::mpsc::channel();
        let tell = move |_: &Arc<Self>| done.send(()).unwrap();
        self.send(ApplyJob::Look(Arc::clone(self), Box::new(tell))).unwrap();
        applied.recv().unwrap();
        self.check().unwrap();
    }

    /// Applies and flushes `times` blank entries, one by one. If a reader keeps LMDB from reusing pages, the file grows
    /// each time.
    pub(crate) fn rewrite_for_test(self: &Arc<Self>, times: u64) {
        let next = self.progress().applied.map_or(0, |index| index + 1);
        for index in next..next + times {
            self.apply_for_test(&[entry_with(index, EntryBody::Blank)]);
            let (done, flushed) = mpsc::channel();
            let tell = move |_: &Arc<Self>| done.send(()).unwrap();
            self.send(ApplyJob::Flush(Arc::clone(self), Box::new(tell))).unwrap();
            flushed.recv().unwrap();
        }
    }
}

/// Blocks the thread to which `send` passes its callback, until the returned sender is dropped.
fn hold(send: impl FnOnce(threads::StateCallback)) -> mpsc::Sender<()> {
    let ((held, free), (inside, is_inside)) = (mpsc::channel(), mpsc::channel());
    let wait = move |_: &Arc<State>| {
        inside.send(()).unwrap();
        let _ = free.recv();
    };
    send(Box::new(wait));
    is_inside.recv().unwrap();
    held
}

/// Blocks the apply thread.
pub(super) fn hold_applying(state: &Arc<State>) -> mpsc::Sender<()> {
    hold(|wait| state.send(ApplyJob::Look(Arc::clone(state), wait)).unwrap())
}

/// Blocks the flush thread.
pub(super) fn hold_flushing(state: &Arc<State>) -> mpsc::Sender<()> {
    hold(|wait| state.send_to_disk(FlushJob::Run(Arc::clone(state), wait)).unwrap())
}

/// Submits the entries as one batch, and waits until they are applied.
pub(super) async fn submit_entries(state: &Arc<State>, entries: Vec<mvcc::CommittedEntry>) {
    let last = entries.last().unwrap().position.index;
    state.submit(entries, Vec::new(), 100).await.unwrap();
    state.progress_changes().wait_for(|head| head.applied == Some(last)).await.unwrap();
}

async fn submit(state: &Arc<State>, indexes: std::ops::Range<u64>) {
    submit_entries(state, indexes.map(entry).collect()).await;
}

/// The index of the last entry that was flushed into the tables.
pub(super) fn last_flushed(state: &State) -> Option<u64> {
    state.store().unwrap().view().unwrap().applied().map(|at| at.index)
}

/// Simulates damage on the disk: flips one bit of `value` in the LMDB file of an open state.
pub(crate) fn damage(dir: &Path, value: &[u8]) {
    use std::os::unix::fs::FileExt;
    let path = dir.join("state-000001/data.mdb");
    let bytes = std::fs::read(&path).unwrap();
    let at = bytes.windows(value.len()).position(|window| window == value).expect("it is there");
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[value[0] ^ 1], at as u64).unwrap();
}

fn commits(state: &State) -> usize {
    state.store().unwrap().commits()
}

fn read(state: &State, op: Op) -> TxnOutcome {
    state.read(&TxnOp::single(op.0)).unwrap().unwrap()
}

/// Readers see applied entries without a flush. A flush costs a sync of the disk, so it must not follow every entry.
#[tokio::test]
async fn applied_entries_are_visible_at_once_and_flushed_on_request() {
    let (_dir, state) = empty_state();
    state.flush().await.unwrap();
    let before = commits(&state);
    for index in 0..5 {
        submit(&state, index..index + 1).await;
    }
    let look = || {
        let got = read(&state, Op::get("k3"));
        assert!(matches!(&got.results[..], [OpResult::Get(Some(kv))] if kv.value == "v"));
        assert_eq!(got.revision, Revision::from(6));
        assert_eq!(state.read(&TxnOp::default()).unwrap().unwrap().revision, got.revision);
        let page = read(&state, Op::range("k".."l"));
        assert!(matches!(&page.results[..], [OpResult::Range(page)] if page.count == 5));
        assert_eq!(state.summary().0, state.progress());
        state.summary().1
    };
    let hash = look();
    assert_eq!(commits(&state), before);
    assert_eq!(last_flushed(&state), None);
    state.flush().await.unwrap();
    assert_eq!(commits(&state) - before, 1, "one flush for all entries");
    assert_eq!(look(), hash);
    let view = state.durable_view().await.unwrap();
    assert_eq!(view.applied().map(|at| at.index), Some(4));
    assert_eq!(view.recompute_hash().unwrap(), hash);
    assert_eq!(commits(&state) - before, 1, "nothing new to flush");
}

#[tokio::test]
async fn entries_are_applied_and_read_during_a_slow_flush() {
    let (_dir, state) = empty_state();
    submit(&state, 0..10).await;
    let held = hold_flushing(&state);
    let mut settled = pin!(state.flush());
    assert!(futures::poll!(&mut settled).is_pending());
    for index in 10..20 {
        submit(&state, index..index + 1).await;
        let page = read(&state, Op::range("k".."l").limit(1));
        assert!(matches!(&page.results[..], [OpResult::Range(page)] if page.count == index + 1));
    }
    assert!(futures::poll!(&mut settled).is_pending());
    drop(held);
    settled.await.unwrap();
    assert!(last_flushed(&state) >= Some(9));
    state.flush().await.unwrap();
    let view = state.store().unwrap().view().unwrap();
    assert_eq!(view.applied().map(|at| at.index), Some(19));
    view.verify().unwrap();
}

/// The marker file `WALK` makes the next start check all LMDB pages. It must exist until the entries that were in the
/// log at startup are applied: if applying them crashes the process on a damaged page, every restart would otherwise
/// crash in the same way. A small state needs no marker, because all its pages are read when it is opened.
#[tokio::test]
async fn the_page_scan_marker_stays_until_the_log_found_at_startup_is_applied() {
    let (dir, state) = empty_state();
    let walk = dir.path().join("state-000001/WALK");
    assert!(!walk.exists());
    for index in 0..40 {
        let put = Op::put(format!("k{index}"), vec![7; 1 << 20]);
        state.apply_for_test(&[op_entry(index, put)]);
    }
    state.flush().await.unwrap();
    assert!(state.close(CLOSING));
    let state = State::open_unsynced(dir.path());
    let scan_in_progress = state.store().unwrap().walk();
    let mut started = pin!(state.started(Some(43)));
    submit(&state, 40..43).await;
    assert!(futures::poll!(&mut started).is_pending());
    drop(scan_in_progress);
    assert!(walk.exists());
    submit(&state, 43..44).await;
    started.await;
    assert!(!walk.exists(), "the log is applied");
    assert!(state.close(CLOSING));

    let state = State::open_unsynced(dir.path());
    assert!(walk.exists());
    assert!(state.close(CLOSING));
    assert!(!walk.exists(), "an orderly end removes the marker");
}

/// Opening a small state verifies all its rows. A child process truncates the memory-mapped file just before that, and
/// is killed when it reads a missing page. The marker file `WALK` must be left behind.
#[test]
fn a_crash_while_a_start_verifies_makes_the_next_start_scan_all_pages() {
    const DIES_IN: &str = "QUORATE_DIES_IN";
    if let Some(dir) = std::env::var_os(DIES_IN) {
        let open = |dir: &Path, map_bytes| {
            let store = Store::open_with(dir, map_bytes, lmdb::Sync::Never)?;
            let path = dir.join("data.mdb");
            let bytes = std::fs::read(&path).unwrap();
            let value = bytes.windows(1000).position(|window| window == [7; 1000]).unwrap();
            let file = std::fs::File::options().write(true).open(path).unwrap();
            file.set_len((value as u64 + (500 << 10)).next_multiple_of(64 << 10)).unwrap();
            Ok(store)
        };
        drop(State::open_with(Path::new(&dir), 256 << 20, open));
        return;
    }
    let (dir, state) = empty_state();
    // Create free pages for the small rows, so that the large value below ends up at the end of the file.
    state.rewrite_for_test(20);
    state.apply_for_test(&[op_entry(20, Op::put("k", vec![7; 1 << 20]))]);
    state.rewrite_for_test(1);
    assert!(state.close(CLOSING));
    let name =
        "raft::state::tests::a_crash_while_a_start_verifies_makes_the_next_start_scan_all_pages";
    let mut child = std::process::Command::new(std::env::current_exe().unwrap());
    let ended = child.args(["--exact", name]).env(DIES_IN, dir.path()).output().unwrap();
    assert_eq!(ended.status.code(), None, "the process was not killed: {ended:?}");
    assert!(dir.path().join("state-000001/WALK").exists());
}

/// A full memtable is flushed without a request, and the apply thread waits if the disk does not keep up.
#[tokio::test]
async fn memory_is_bounded_however_slow_the_disk_is() {
    let (_dir, state) = empty_state();
    let value = Bytes::from(vec![7; 1 << 20]);
    let large = |index| op_entry(index, Op::put("k", value.clone()));
    // `most` is how many entries of 1 MiB fit into two memtables. A memtable exceeds
    // `FLUSH_BYTES` by one entry at most, even if the apply thread finds a full queue.
    let most = 2 * ((FLUSH_BYTES >> 20) as u64 + 1);
    const ENTRIES: u64 = 170;
    assert!(most + (u64::from(QUEUE_UNITS) >> 10) < ENTRIES);
    let held = hold_flushing(&state);
    let handing_in = async {
        for index in 0..ENTRIES {
            state.submit(vec![large(index)], Vec::new(), value.len()).await.unwrap();
        }
    };
    let full = async {
        // Wait until both memtables and the queue are full.
        let all = 2 * (FLUSH_BYTES >> 20) as u64;
        state.progress_changes().wait_for(|head| head.applied >= Some(all - 1)).await.unwrap();
        while state.queue_permits.available_permits() > value.len() / 1024 {
            tokio::task::yield_now().await;
        }
        assert!(state.progress().applied < Some(most), "{:?}", state.progress());
        drop(held);
    };
    futures::future::join(handing_in, full).await;
    state.progress_changes().wait_for(|head| head.applied == Some(ENTRIES - 1)).await.unwrap();
    state.flush().await.unwrap();
    state.store().unwrap().view().unwrap().verify().unwrap();
}

/// LMDB keeps the memory for the pages of its largest flush.
#[tokio::test]
async fn a_backlog_does_not_make_a_flush_larger() {
    let (_dir, state) = empty_state();
    let (value, full) = (Bytes::from(vec![7; 1 << 20]), (FLUSH_BYTES >> 20) as u64);
    let submit = async |indexes: std::ops::Range<u64>| {
        for index in indexes {
            let entry = op_entry(index, Op::put("k", value.clone()));
            state.submit(vec![entry], Vec::new(), value.len()).await.unwrap();
        }
    };
    submit(0..full - 1).await;
    state.view_in_order().await.unwrap();
    let held = hold_applying(&state);
    submit(full - 1..full + 8).await;
    drop(held);
    while last_flushed(&state).is_none() {
        tokio::task::yield_now().await;
    }
    assert_eq!(last_flushed(&state), Some(full - 1));
}

/// A compaction starts a flush by itself, and the compacted history is then removed from the tables.
#[tokio::test]
async fn a_compaction_is_visible_at_once_and_reaches_the_tables_without_a_flush_request() {
    let (_dir, state) = empty_state();
    submit(&state, 0..5).await;
    state.flush().await.unwrap();
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(compact_in_steps(Arc::clone(&state)));
    let before = commits(&state);
    submit_entries(&state, vec![entry_of(5, Command::Compact(Revision::from(4)))]).await;
    assert_eq!(state.view().unwrap().compact_revision(), Revision::from(4));
    while commits(&state) < before + 2 {
        tokio::task::yield_now().await;
    }
    assert_eq!(state.store().unwrap().view().unwrap().compact_revision(), Revision::from(4));
}

/// Callers that wait for a flush get an error, whether they began to wait before or after the panic.
#[tokio::test]
async fn all_pending_and_later_flushes_fail_after_a_panic_of_the_flush_thread() {
    let (_dir, state) = empty_state();
    submit(&state, 0..1).await;
    let panics = state.when_flushed(|_| -> Result<(), Fault> { panic!("the disk is on fire") });
    let (one, other) = (state.flush(), state.flush());
    assert!(panics.await.is_err());
    for waiting in [one.boxed(), other.boxed(), state.flush().boxed(), state.flush().boxed()] {
        let answer = tokio::time::timeout(Duration::from_secs(20), waiting).await;
        answer.expect("it hangs").unwrap_err();
    }
    assert!(state.fault().borrow().as_ref().unwrap().to_string().contains("on fire"));
}

/// The test requests ten flushes while the flush thread is blocked. All requests after the first share one flush.
#[tokio::test]
async fn flush_requests_that_arrive_during_a_flush_are_served_by_one_further_flush() {
    let (_dir, state) = empty_state();
    submit(&state, 0..1).await;
    state.flush().await.unwrap();
    let before = commits(&state);
    let held = hold_flushing(&state);
    let mut waiting = vec![state.flush()];
    for index in 1..10 {
        submit(&state, index..index + 1).await;
        waiting.push(state.flush());
    }
    drop(held);
    for settled in waiting {
        settled.await.unwrap();
    }
    assert!(commits(&state) - before <= 2, "the first flush, and one for all others");
    assert_eq!(last_flushed(&state), Some(9));
}

/// A submitted batch can have more entries than the apply thread applies at once, so the thread has to split it.
#[tokio::test]
async fn a_batch_that_the_apply_thread_must_split_is_applied_completely() {
    let (_dir, state) = empty_state();
    submit(&state, 0..1000).await;
    state.flush().await.unwrap();
    let page = read(&state, Op::range("k".."l").limit(1));
    assert!(matches!(&page.results[..], [OpResult::Range(page)] if page.count == 1000));
}

#[tokio::test]
async fn a_job_on_the_apply_thread_sees_exactly_the_entries_submitted_before_it() {
    let (_dir, state) = empty_state();
    let held = hold_applying(&state);
    state.submit(vec![entry(0)], Vec::new(), 100).await.unwrap();
    let mut between = pin!(state.view_in_order());
    assert!(futures::poll!(&mut between).is_pending());
    state.submit(vec![entry(1)], Vec::new(), 100).await.unwrap();
    drop(held);
    assert_eq!(between.await.unwrap().applied().map(|at| at.index), Some(0));
    let after = state.view_in_order().await.unwrap();
    assert_eq!(after.applied().map(|at| at.index), Some(1));
}

/// Covers two special cases: a large value, which is stored in a separate table, and a key that is deleted in memory
/// but still in the tables.
#[tokio::test]
async fn a_read_returns_the_newest_value_before_and_after_a_flush() {
    let (_dir, state) = empty_state();
    let large = Bytes::from(vec![7; 100_000]);
    let ops = [
        Op::put("k", large.clone()),
        Op::put("k", "small"),
        Op::delete("a".."z"),
        Op::put("k", large.clone()),
    ];
    for (index, op) in ops.into_iter().enumerate() {
        submit_entries(&state, vec![op_entry(index as u64, op)]).await;
        let shown = read(&state, Op::get("k"));
        state.flush().await.unwrap();
        assert_eq!(read(&state, Op::get("k")), shown, "before a flush and after");
        let [OpResult::Get(kv)] = &shown.results[..] else { unreachable!() };
        let value = kv.as_ref().map(|kv| &kv.value[..]);
        let expected = [Some(&large[..]), Some(b"small"), None, Some(&large[..])];
        assert_eq!(value, expected[index]);
    }
}

/// If the start of a node is cancelled, its state is dropped without a call to `close`.
#[tokio::test]
async fn a_state_dropped_without_close_releases_its_tables_and_can_be_reopened() {
    let (dir, state) = empty_state();
    submit(&state, 0..5).await;
    state.flush().await.unwrap();
    let env = state.store().unwrap();
    drop(state);
    assert!(env.close(Duration::from_secs(10)), "the threads end and drop the tables");
    let again = State::open_unsynced(dir.path());
    assert_eq!(again.progress().applied, Some(4), "the flushed entries are there");
}

#[tokio::test]
async fn submitting_entries_waits_while_the_apply_queue_is_full() {
    let (_dir, state) = empty_state();
    let held = hold_applying(&state);
    let half = QUEUE_UNITS as usize * 1024 / 2;
    state.submit(vec![entry(0)], Vec::new(), half).await.unwrap();
    let mut next = pin!(state.submit(vec![entry(1)], Vec::new(), half));
    assert!(futures::poll!(&mut next).is_pending());
    drop(held);
    next.await.unwrap();
    // A batch that is larger than the queue is accepted when the queue is empty.
    state.submit(vec![entry(2)], Vec::new(), usize::MAX / 2).await.unwrap();
    state.progress_changes().wait_for(|head| head.applied == Some(2)).await.unwrap();
}

/// After an entry that cannot be applied, later entries must not be applied either.
#[tokio::test]
async fn after_an_entry_fails_to_apply_nothing_more_is_applied_or_flushed() {
    let (_dir, state) = empty_state();
    submit(&state, 3..4).await;
    state.submit(vec![entry(1)], Vec::new(), 100).await.unwrap();
    state.fault().wait_for(Option::is_some).await.unwrap();
    state.submit(vec![entry(4)], Vec::new(), 100).await.unwrap();
    assert!(state.flush().await.is_err() && state.view_in_order().await.is_err());
    assert_eq!(state.progress().applied, Some(3), "answered entries stay visible");
    assert_eq!(
        last_flushed(&state),
        None,
        "after a failure nothing is flushed; the log has the entries"
    );
}

/// A state in a new directory, and a loaded snapshot of it that can replace it.
fn state_and_loaded() -> (TempDir, Arc<State>, Loaded) {
    let (dir, state) = empty_state();
    state.apply_for_test(&[entry_with(0, EntryBody::Blank)]);
    let settled = futures::executor::block_on(state.durable_view()).unwrap();
    let loaded = copy(&state, settled).unwrap();
    (dir, state, loaded)
}

#[tokio::test]
async fn the_files_of_a_snapshot_are_kept_if_switching_to_it_fails() {
    let (dir, state, loaded) = state_and_loaded();
    let draft = loaded.dir.path.clone();
    // After a failed swap, the file `CURRENT` can name the old or the new state, so the new state must be kept. This
    // test makes the swap fail before `CURRENT` names the new state.
    let current = dir.path().join("CURRENT");
    std::fs::remove_file(&current).unwrap();
    std::fs::create_dir_all(current.join("in the way")).unwrap();
    state.swap(loaded).await.unwrap_err();
    assert!(draft.join("data.mdb").exists());
}

#[tokio::test]
async fn installing_a_snapshot_fails_after_the_state_is_shut_down() {
    let (dir, state, loaded) = state_and_loaded();
    state.abandon();
    state.swap(loaded).await.unwrap_err();
    assert!(state.view().is_err());
    let current = Generations::open(dir.path()).unwrap().current();
    assert!(Store::open(&current, 256 << 20).unwrap().close(Duration::from_secs(5)));
}

/// The flush thread of a dropped node still finishes its jobs. No other node may open the directory until they are
/// done.
#[tokio::test]
async fn a_dropped_node_keeps_its_directory_locked_until_the_flush_thread_is_done() {
    let (dir, state) = empty_state();
    state.hold(Arc::new(DirectoryLock::take(dir.path()).unwrap()));
    let flushes = hold_flushing(&state);
    state.abandon();
    DirectoryLock::take(dir.path()).unwrap_err();
    drop(flushes);
    while DirectoryLock::take(dir.path()).is_err() {
        tokio::task::yield_now().await;
    }
}

/// The threads of a dropped node still finish their jobs. Another node may have opened the directory meanwhile, so
/// those jobs must not change which state the file `CURRENT` names.
#[tokio::test]
async fn a_queued_snapshot_is_not_installed_after_its_node_is_dropped() {
    let (dir, state, loaded) = state_and_loaded();
    state.hold(Arc::new(DirectoryLock::take(dir.path()).unwrap()));
    let current = || std::fs::read_to_string(dir.path().join("CURRENT")).unwrap();
    let before = current();
    let held = hold_applying(&state);
    let mut swap = pin!(state.swap(loaded));
    assert!(swap.as_mut().now_or_never().is_none());
    DirectoryLock::take(dir.path()).unwrap_err();
    state.abandon();
    while DirectoryLock::take(dir.path()).is_err() {
        tokio::task::yield_now().await;
    }
    drop(held);
    let error = swap.await.unwrap_err();
    assert_eq!(*error.reason(), Reason::Closed);
    assert_eq!(current(), before);
}

/// Members apply the same entries in different batches. They must still record their hashes at the same log indexes, or
/// they could not compare them.
#[tokio::test]
async fn state_hashes_are_recorded_at_the_same_indexes_however_entries_are_batched() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [state, other] = dirs.each_ref().map(|dir| State::open_unsynced(dir.path()));
    submit(&state, 0..40).await;
    let report = state.report();
    let indexes: Vec<u64> = report.checkpoints.iter().map(|mark| mark.index).collect();
    assert_eq!(indexes, [0, 0, 16, 32, 39], "index 0 is a checkpoint and the first entry");
    for index in 0..40 {
        submit(&other, index..index + 1).await;
        if index == 16 {
            assert_eq!(report.checkpoints[2], HashCheckpoint { index, hash: other.summary().1 });
        }
    }
    assert_eq!(other.report(), report);
}

/// Hash checkpoints are the hashes of a state at earlier log indexes. When a snapshot replaces the state, they describe
/// the old state, and must be dropped.
#[tokio::test]
async fn installing_a_snapshot_drops_the_recorded_hashes_of_the_old_state() {
    let dirs = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
    let [state, source] = dirs.each_ref().map(|dir| State::open_unsynced(dir.path()));
    submit(&state, 0..40).await;
    submit(&source, 0..50).await;
    let loaded = copy(&state, source.durable_view().await.unwrap()).unwrap();
    state.swap(loaded).await.unwrap();
    let (head, hash) = source.summary();
    assert_eq!(state.report().checkpoints, [HashCheckpoint { index: head.applied.unwrap(), hash }]);
    submit(&state, 50..65).await;
    let indexes: Vec<u64> = state.report().checkpoints.iter().map(|mark| mark.index).collect();
    assert_eq!(indexes, [64, 64]);
}

/// `StateDiffers` makes reads fail. After a fault such as a disk error, the applied entries can still be read.
#[tokio::test]
async fn a_state_that_differs_from_the_group_is_not_readable() {
    let (_dir, state) = empty_state();
    submit(&state, 0..5).await;
    state.fail(Fault::from_reason(Reason::StateDiffers { index: 4, own: 1, others: 2 }));
    let refused = [
        state.read(&TxnOp::default()).map(drop).unwrap_err(),
        state.read(&TxnOp::single(Op::get("k1").0)).map(drop).unwrap_err(),
        state.view().map(drop).unwrap_err(),
        state.flushed_view().await.map(drop).unwrap_err(),
        state.begin_repair_source(2, 7).await.unwrap_err(),
    ];
    for fault in refused {
        assert!(matches!(fault.reason(), Reason::StateDiffers { .. }), "{fault}");
    }
    assert!(state.close(Duration::from_secs(10)));
}
