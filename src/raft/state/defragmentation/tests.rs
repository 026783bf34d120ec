//! Tests that defragmentation loses nothing, whatever happens while it runs.
//!
//! Defragmentation copies the LMDB tables into a new file, and then replaces the tables with the copy. A flush writes
//! applied entries from memory into the tables.

use super::*;
use crate::api::Command;
use crate::mvcc::{self, Generations};
use crate::raft::state::state_machine::copy;
use crate::raft::state::tests::{
    damage, empty_state, entry_of, hold_applying, hold_flushing, op_entry,
};
use crate::tuning::Tuning;
use crate::types::{Changes, Op, Revision, TxnOp};
use bytes::Bytes;
use futures::FutureExt;
use std::future::poll_fn;
use std::num::NonZeroU64;
use std::path::Path;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

impl State {
    /// Simulates a defragmentation in progress until the guard is dropped.
    pub(crate) fn pretend_to_defragment(self: &Arc<Self>) -> impl Sized + use<> {
        CopyGuard::begin(self)
    }
}

const LONG: Duration = Duration::from_secs(20);
const SHIPPED: DefragmentTuning = Tuning::SHIPPED.defragmentation;

/// Defragments files of any size, without a rate limit.
const FAST: DefragmentLimits = DefragmentLimits::new(DefragmentTuning {
    free_bytes: 0,
    piece_bytes: 64 << 10,
    replay_bytes: 64 << 10,
    bytes_per_second: NonZeroU64::new(1 << 40).unwrap(),
    ..SHIPPED
});

/// Generates the log entry at an index. The entries put small and large values, delete keys, and compact the history.
/// By entry 1999 they have removed most of the rows that they wrote.
fn nth(index: u64) -> mvcc::CommittedEntry {
    let dice = index.wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(23);
    match index {
        1900 => return op_entry(index, Op::delete("k".."l")),
        1999 => return entry_of(index, Command::Compact(Revision::from(1600))),
        _ => {}
    }
    let key = format!("k{:03}", dice % 400);
    let value = |bytes: u64| Bytes::from(vec![dice as u8; bytes as usize]);
    let op = match (dice >> 16) % 8 {
        0 => Op::put(key, value(20_000)),
        1..=4 => Op::put(key, value(dice % 2000)),
        5 => Op::delete(key),
        6 => Op::delete(format!("k{:02}", dice % 40)..format!("k{:02}", dice % 40 + 1)),
        _ if index > 300 => return entry_of(index, Command::Compact(Revision::from(index / 3))),
        _ => Op::put(key, "v"),
    };
    op_entry(index, op)
}

/// Applies the entries that `nth` generates for `indexes`.
fn apply(state: &Arc<State>, indexes: std::ops::Range<u64>) {
    let entries: Vec<_> = indexes.map(nth).collect();
    state.apply_for_test(&entries);
}

/// Like `apply`, and then flushes the entries into the tables.
async fn apply_and_flush(state: &Arc<State>, indexes: std::ops::Range<u64>) {
    apply(state, indexes);
    state.flush().await.unwrap();
}

/// A state at entry 1999, in a new directory. Most pages of its file are free.
async fn with_free_pages() -> (tempfile::TempDir, Arc<State>) {
    let (dir, state) = empty_state();
    for part in 0..20 {
        apply_and_flush(&state, part * 100..part * 100 + 100).await;
    }
    while !state.compact_step(1000).await.unwrap().0 {}
    assert!(FAST.are_passed(state.store().unwrap().free().unwrap()));
    (dir, state)
}

/// The content of a state that has applied the entries before `upto` and was never defragmented.
async fn expected(upto: u64) -> Content {
    let (_dir, state) = empty_state();
    apply_and_flush(&state, 0..upto).await;
    content(&state)
}

/// What the tests compare between two states: the hash, the position in the log, and the whole history.
type Content = (u128, String, Vec<Changes>);

fn content(state: &State) -> Content {
    let view = state.view().unwrap();
    let next = crate::api::Position::start_of(view.compact_revision());
    let range = crate::types::KeyRange::all();
    let cursor = crate::api::Cursor { range, next, puts: true, deletes: true, prev: true };
    let events = view.events(&cursor, view.revision(), usize::MAX).unwrap().unwrap();
    (view.hash(), format!("{:?}", state.progress()), events.changes)
}

fn files(dir: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(dir).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut states: Vec<_> = names.filter(|name| name.starts_with("state-")).collect();
    states.sort();
    states
}

/// Checks the whole state: in memory, in the tables, and after a restart.
async fn check(dir: &Path, state: Arc<State>, upto: u64) {
    let expected = expected(upto).await;
    assert_eq!(content(&state), expected);
    state.flush().await.unwrap();
    assert_eq!(content(&state), expected);
    state.store().unwrap().view().unwrap().verify().unwrap();
    assert!(state.close(Duration::from_secs(10)));
    let again = State::open_unsynced(dir);
    assert_eq!(content(&again), expected);
    again.store().unwrap().view().unwrap().verify().unwrap();
    assert_eq!(files(dir).len(), 1, "no old file is left");
}

#[tokio::test]
async fn defragmentation_shrinks_the_file_while_entries_are_applied() {
    let (dir, state) = with_free_pages().await;
    let reader = state.view().unwrap();
    let hash = reader.hash();

    let is_done = Arc::new(AtomicUsize::new(0));
    let (context, done) = (Arc::clone(&state), Arc::clone(&is_done));
    let writer = std::thread::spawn(move || {
        let mut index = 2000;
        // Stop before the new entries need all the space that was free.
        while done.load(Ordering::SeqCst) == 0 && index < 2400 {
            apply(&context, index..index + 10);
            let view = context.view().unwrap();
            assert!(view.applied().map(|at| at.index) >= Some(index + 9));
            index += 10;
        }
        index
    });
    let flushing = async {
        while is_done.load(Ordering::SeqCst) == 0 {
            state.flush().await.unwrap();
            tokio::task::yield_now().await;
        }
    };
    let defragmenting = async {
        let defragmented = state.defragment(&FAST).await;
        is_done.store(1, Ordering::SeqCst);
        defragmented.unwrap()
    };
    let (defragmented, ()) = futures::future::join(defragmenting, flushing).await;
    assert!(defragmented.after < defragmented.before / 2, "{defragmented:?}");
    assert_eq!(
        files(dir.path()),
        ["state-000001", "state-000002"],
        "the old file still has a reader"
    );
    assert!(!state.generations.remove_older().unwrap());
    assert_eq!((reader.hash(), reader.recompute_hash().unwrap()), (hash, hash));
    drop(reader);
    // Retry, because the flush thread may keep the old file open for a moment longer.
    while !state.generations.remove_older().unwrap() {
        tokio::task::yield_now().await;
    }
    assert_eq!(files(dir.path()), ["state-000002"]);
    assert!(state.store().unwrap().bytes().unwrap() < defragmented.before);
    let upto = writer.join().unwrap();
    check(dir.path(), state, upto).await;
}

/// Some entries are flushed while the rows are copied, and some are applied but not flushed when the tables are
/// replaced.
#[tokio::test]
async fn entries_that_are_applied_during_defragmentation_are_kept() {
    let (dir, state) = with_free_pages().await;
    for round in 0..3 {
        let from = 2000 + round * 300;
        state.flush().await.unwrap();
        let (view, running) = state.begin_copy().await.unwrap();
        let source = view.store();
        for part in 0..3 {
            apply_and_flush(&state, from + part * 50..from + part * 50 + 50).await;
        }
        let mut copy = Some(state.copy(view, &source, &FAST).await.unwrap());
        assert_eq!(
            copy.as_ref().unwrap().view().unwrap().applied().map(|at| at.index),
            Some(from - 1)
        );
        state.catch_up(&mut copy, &source, &FAST, u64::MAX).await.unwrap();
        assert_eq!(copy.as_ref().unwrap().view().unwrap().hash(), source.view().unwrap().hash());
        apply_and_flush(&state, from + 150..from + 200).await;
        // These entries are flushed only after the tables are replaced.
        apply(&state, from + 200..from + 300);
        state.put_in_place(source, copy.take().unwrap(), &FAST).await.unwrap();
        drop(running);
        assert_eq!(content(&state), expected(from + 300).await);
        let tables = state.store().unwrap().view().unwrap();
        assert!(tables.applied().map(|at| at.index) >= Some(from + 199));
        assert_eq!(tables.recompute_hash().unwrap(), tables.hash(), "rows and position differ");
    }
    check(dir.path(), state, 2900).await;
}

/// While the copy replaces the tables, flushes wait, but the apply thread goes on.
#[tokio::test]
async fn entries_are_still_applied_while_the_defragmented_copy_replaces_the_tables() {
    let (dir, state) = with_free_pages().await;
    let (view, _running) = state.begin_copy().await.unwrap();
    let source = view.store();
    let copy = state.copy(view, &source, &FAST).await.unwrap();
    let blocked = hold_flushing(&state);
    let mut switch = Box::pin(state.put_in_place(source.clone(), copy, &FAST));
    assert!(futures::poll!(&mut switch).is_pending());
    apply(&state, 2000..2100);
    let mut settled = pin!(state.flush());
    assert!(futures::poll!(&mut settled).is_pending());
    apply(&state, 2100..2200);
    assert_eq!(content(&state), expected(2200).await);
    assert!(state.store().unwrap().is(&source));
    drop(blocked);
    switch.await.unwrap();
    settled.await.unwrap();
    assert!(!state.store().unwrap().is(&source));
    drop(source);
    check(dir.path(), state, 2200).await;
}

#[tokio::test]
async fn a_copy_that_cannot_follow_the_writes_is_given_up() {
    let (dir, state) = with_free_pages().await;
    let (view, running) = state.begin_copy().await.unwrap();
    let source = view.store();
    apply_and_flush(&state, 2000..2200).await;
    let mut copy = Some(state.copy(view, &source, &FAST).await.unwrap());
    let caught_up = state.catch_up(&mut copy, &source, &FAST, 100_000).await;
    assert!(matches!(caught_up, Err(DefragmentError::Overtaken)), "{caught_up:?}");
    drop((running, source, copy));
    assert_eq!(files(dir.path()), ["state-000001"]);
    state.defragment(&FAST).await.unwrap();
    check(dir.path(), state, 2200).await;
}

#[tokio::test]
async fn a_copy_does_not_pause_while_the_tables_grow_fast() {
    let (dir, state) = with_free_pages().await;
    let (view, running) = state.begin_copy().await.unwrap();
    let tuning = DefragmentTuning { bytes_per_second: NonZeroU64::MIN, ..FAST.tuning };
    let (source, slow) = (view.store(), DefragmentLimits::new(tuning));
    let mut copy = Box::pin(state.copy(view, &source, &slow));
    assert!(futures::poll!(&mut copy).is_pending());
    apply_and_flush(&state, 2000..2400).await;
    let copy = tokio::time::timeout(LONG, copy).await.unwrap();
    state.switch(&mut Some(copy.unwrap()), source, &FAST).await.unwrap();
    drop(running);
    check(dir.path(), state, 2400).await;
}

/// Applies `ops` from the index `first` on, compacts all history, and returns the next index.
async fn write_and_compact(state: &Arc<State>, first: u64, ops: Vec<Op>) -> u64 {
    let next = first + ops.len() as u64;
    state.apply_for_test(&Vec::from_iter((first..).zip(ops).map(|(at, op)| op_entry(at, op))));
    state.apply_for_test(&[entry_of(next, Command::Compact(state.progress().revision))]);
    state.flush().await.unwrap();
    next + 1
}

#[tokio::test]
async fn compaction_waits_for_the_copy() {
    let (_dir, state) = with_free_pages().await;
    let (view, running) = state.begin_copy().await.unwrap();
    let source = view.store();
    let mut copy = Some(state.copy(view, &source, &FAST).await.unwrap());
    write_and_compact(&state, 2000, vec![Op::put("k", vec![7; 5000]); 3]).await;
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(crate::raft::state::compaction::compact_in_steps(Arc::clone(&state)));
    let used = state.used();
    assert!(!state.compact_step(1 << 20).await.unwrap().0);
    assert_eq!(state.used(), used);

    state.switch(&mut copy, source, &FAST).await.unwrap();
    let copied = state.used();
    drop(running);
    let is_compacted = async {
        while state.has_history_to_remove() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(LONG, is_compacted).await.expect("compaction goes on");
    assert!(state.used() < copied);
    state.store().unwrap().view().unwrap().verify().unwrap();
}

#[tokio::test]
async fn when_space_is_scarce_the_copy_gives_way_only_to_a_compaction_that_frees_much() {
    let (dir, state) = with_free_pages().await;
    let fill = (0..200).map(|number| Op::put(format!("m{number}"), vec![7; 10_000]));
    let next = write_and_compact(&state, 2000, fill.collect()).await;
    while !state.compact_step(1000).await.unwrap().0 {}
    state.is_space_scarce.store(true, Ordering::Relaxed);

    let next = write_and_compact(&state, next, vec![Op::put("k", "v"); 20]).await;
    state.defragment(&FAST).await.unwrap();

    let (view, running) = state.begin_copy().await.unwrap();
    let source = view.store();
    write_and_compact(&state, next, vec![Op::delete("m1".."m2"), Op::put("k", "v")]).await;
    let copied = state.copy(view, &source, &FAST).await;
    assert!(matches!(copied, Err(DefragmentError::CompactionNeeded)), "{copied:?}");
    drop((running, source));
    assert!(!files(dir.path()).contains(&"state-000003".to_owned()));
}

#[tokio::test]
async fn a_copy_is_given_up_before_its_read_makes_the_old_file_fill_the_disk() {
    let (_dir, state) = with_free_pages().await;
    let bytes = state.store().unwrap().bytes().unwrap();
    *state.pretended.lock().unwrap() = Some(crate::lmdb::DiskSpace { left: 1 << 20, all: 1 << 30 });
    let (view, _running) = state.begin_copy().await.unwrap();
    let (source, tuning) = (view.store(), DefragmentTuning { spare_bytes: 0, ..FAST.tuning });
    let limits = DefragmentLimits::new(tuning);
    let mut copy = Box::pin(state.copy(view, &source, &limits));
    assert!(futures::poll!(&mut copy).is_pending());
    let puts = vec![Op::put("k", vec![7; 500_000]); (bytes / 250_000 + 4) as usize];
    write_and_compact(&state, 2000, puts).await;
    let copied = copy.await;
    assert!(matches!(copied, Err(DefragmentError::Overtaken)), "{copied:?}");
}

#[tokio::test]
async fn a_full_disk_aborts_the_defragmentation_but_does_not_stop_the_member() {
    let (dir, state) = with_free_pages().await;
    // A file that cannot grow fails like a full disk, in the middle of a transaction.
    let full = DefragmentLimits { map_bytes: Some(256 << 10), ..FAST };
    let error = state.defragment(&full).await.unwrap_err();
    assert!(matches!(error, DefragmentError::Disk(_)), "{error}");
    assert_eq!(files(dir.path()), ["state-000001"]);
    assert!(state.check().is_ok());

    // Writing the copy's name to `CURRENT` needs disk space too. Make it fail with a directory at the temporary path.
    std::fs::create_dir(dir.path().join("CURRENT.draft")).unwrap();
    apply(&state, 2000..2100);
    let error = state.defragment(&FAST).await.unwrap_err();
    assert!(matches!(error, DefragmentError::Disk(_)), "{error}");
    assert_eq!(files(dir.path()), ["state-000001"]);
    std::fs::remove_dir(dir.path().join("CURRENT.draft")).unwrap();
    apply(&state, 2100..2200);
    state.defragment(&FAST).await.unwrap();
    check(dir.path(), state, 2200).await;
}

/// A copy that filled the disk would leave no space for the Raft log, which every write needs.
#[tokio::test]
async fn defragmentation_stops_when_the_free_disk_space_is_low() {
    let (dir, state) = with_free_pages().await;
    let (bytes, free) = state.store().unwrap().free().unwrap();
    assert!(SHIPPED.spare_bytes > 0 && bytes > free);

    // There is space for the log, but not for a copy as well.
    let scarce = DefragmentLimits { disk_left: |_| Some(SHIPPED.spare_bytes), ..FAST };
    let error = state.defragment(&scarce).await.unwrap_err();
    assert!(matches!(error, DefragmentError::NoDiskSpace), "{error}");
    assert_eq!(files(dir.path()), ["state-000001"]);

    // The disk gets full while the copy is written.
    let fills = |_: &Generations| {
        static CHECKS: AtomicUsize = AtomicUsize::new(0);
        let is_first = CHECKS.fetch_add(1, Ordering::SeqCst) == 0;
        Some(if is_first { u64::MAX } else { SHIPPED.spare_bytes - 1 })
    };
    let filled = DefragmentLimits {
        disk_left: fills,
        tuning: DefragmentTuning { piece_bytes: 1 << 10, ..FAST.tuning },
        ..FAST
    };
    let error = state.defragment(&filled).await.unwrap_err();
    assert!(matches!(error, DefragmentError::NoDiskSpace), "{error}");
    assert_eq!(files(dir.path()), ["state-000001"]);
    assert!(state.check().is_ok());

    // Defragmentation runs if the free space is unknown, or if no reserve is configured.
    state.defragment(&DefragmentLimits { disk_left: |_| None, ..FAST }).await.unwrap();
    apply(&state, 2000..2100);
    state
        .defragment(&DefragmentLimits {
            disk_left: |_| Some(0),
            tuning: DefragmentTuning { spare_bytes: 0, ..FAST.tuning },
            ..FAST
        })
        .await
        .unwrap();
    check(dir.path(), state, 2100).await;
}

/// After a failure, a batch of entries may be applied only in part, so readers must not get a new version of the state.
#[tokio::test]
async fn readers_keep_the_old_tables_if_the_member_fails_while_they_are_replaced() {
    let (dir, state) = with_free_pages().await;
    let (view, _running) = state.begin_copy().await.unwrap();
    let source = view.store();
    let copy = state.copy(view, &source, &FAST).await.unwrap();
    // Block each of the two threads in turn, so that the member fails after the flush thread has made the copy current,
    // but before the apply thread shows the copy to readers.
    let flush_blocked = hold_flushing(&state);
    let mut switch = Box::pin(state.put_in_place(source.clone(), copy, &FAST));
    assert!(futures::poll!(&mut switch).is_pending());
    state.in_order(|_| Ok(())).await.unwrap();
    let apply_blocked = hold_applying(&state);
    drop(flush_blocked);
    // When the next job runs, the flush thread has made the copy current and has replied.
    drop(hold_flushing(&state));
    let current = std::fs::read_to_string(dir.path().join("CURRENT")).unwrap();
    assert!(current.starts_with("state-000002 "), "{current}");

    state.fail(Fault::assertion("this failure is part of the test"));
    drop(apply_blocked);
    assert!(matches!(switch.await, Err(DefragmentError::Ended)));
    assert!(state.store().unwrap().is(&source), "the copy was published");
}

#[tokio::test]
async fn the_member_stops_if_switching_to_the_defragmented_copy_has_an_unknown_outcome() {
    let (dir, state) = with_free_pages().await;
    let current = dir.path().join("CURRENT");
    std::fs::remove_file(&current).unwrap();
    std::fs::create_dir_all(current.join("in the way")).unwrap();
    assert!(matches!(state.defragment(&FAST).await, Err(DefragmentError::Ended)));
    assert!(state.check().is_err() && state.flush().await.is_err());
    assert_eq!(files(dir.path()), ["state-000001", "state-000002"]);
}

#[tokio::test]
async fn defragmentation_is_aborted_if_a_snapshot_is_being_received_or_was_installed() {
    let (dir, state) = with_free_pages().await;

    // A snapshot is being received.
    let draft = state.draft().unwrap();
    assert!(matches!(state.defragment(&FAST).await, Err(DefragmentError::Snapshot)));
    drop(draft);

    // A snapshot is installed between the copy and the replacement of the tables.
    let (view, running) = state.begin_copy().await.unwrap();
    let source = view.store();
    let copied = state.copy(view, &source, &FAST).await.unwrap();
    let installed = copy(&state, state.durable_view().await.unwrap()).unwrap();
    state.swap(installed).await.unwrap();
    let refused = state.put_in_place(source.clone(), copied, &FAST).await;
    assert!(matches!(refused, Err(DefragmentError::Snapshot)), "{refused:?}");
    drop((running, source));
    assert!(state.store().unwrap().is(&state.view().unwrap().store()));

    // A snapshot is received but not installed yet, so defragmentation must refuse. The copy would get a higher
    // directory number than the snapshot. A state can only replace one with a lower number, so the snapshot could no
    // longer be installed.
    let installed = copy(&state, state.durable_view().await.unwrap()).unwrap();
    assert!(matches!(state.defragment(&FAST).await, Err(DefragmentError::Snapshot)));
    state.swap(installed).await.unwrap();
    apply(&state, 2000..2100);
    state.defragment(&FAST).await.unwrap();
    // A snapshot that is received after the defragmentation gets a higher directory number, and can be installed.
    let installed = copy(&state, state.durable_view().await.unwrap()).unwrap();
    state.swap(installed).await.unwrap();
    check(dir.path(), state, 2100).await;
}

#[tokio::test]
async fn the_apply_thread_leaves_the_removal_of_an_outdated_copy_to_the_flush_thread() {
    let (dir, state) = with_free_pages().await;
    let (view, running) = state.begin_copy().await.unwrap();
    let source = view.store();
    let copied = state.copy(view, &source, &FAST).await.unwrap();
    let copy_dir = copied.dir.path.clone();
    let installed = copy(&state, state.durable_view().await.unwrap()).unwrap();
    state.swap(installed).await.unwrap();

    let blocked = hold_flushing(&state);
    let mut switch = Box::pin(state.put_in_place(source, copied, &FAST));
    assert!(futures::poll!(&mut switch).is_pending());
    apply(&state, 2000..2100);
    assert!(copy_dir.exists());
    drop(blocked);
    assert!(matches!(switch.await, Err(DefragmentError::Snapshot)));
    assert!(!copy_dir.exists());
    drop(running);
    check(dir.path(), state, 2100).await;
}

#[tokio::test]
async fn a_copy_with_a_smaller_memory_map_is_removed() {
    let (dir, state) = with_free_pages().await;
    let smaller = DefragmentLimits { map_bytes: Some(128 << 20), ..FAST };
    assert!(matches!(state.defragment(&smaller).await, Err(DefragmentError::NoAddressSpace)));
    assert_eq!(files(dir.path()), ["state-000001"]);
    check(dir.path(), state, 2000).await;
}

/// A snapshot or backup that is being sent continues to read the old file.
#[tokio::test]
async fn defragmentation_does_not_change_a_snapshot_that_is_being_sent() {
    let (dir, state) = with_free_pages().await;
    let read = |reader: &mut SnapshotReader| {
        std::iter::from_fn(|| reader.next_chunk(1 << 20).unwrap()).flatten().collect::<Vec<u8>>()
    };
    let whole = read(&mut SnapshotReader::new(state.durable_view().await.unwrap()));
    let mut reader = SnapshotReader::new(state.durable_view().await.unwrap());
    let mut sent = reader.next_chunk(100_000).unwrap().unwrap().to_vec();
    state.defragment(&FAST).await.unwrap();
    apply_and_flush(&state, 2000..2100).await;
    sent.extend(read(&mut reader));
    assert!(sent == whole);
    drop(reader);
    check(dir.path(), state, 2100).await;
}

/// The test drops the future of the defragmentation after each possible number of polls. The state must stay complete,
/// in either the old file or the new one.
#[tokio::test]
async fn cancelling_a_defragmentation_at_any_step_loses_no_data() {
    let (dir, state) = with_free_pages().await;
    let coarse = DefragmentLimits {
        tuning: DefragmentTuning { piece_bytes: 1 << 20, ..FAST.tuning },
        ..FAST
    };
    let mut upto = 2000;
    for polls in 0.. {
        let mut defragmenting = Box::pin(state.defragment(&coarse));
        let mut polled = 0;
        let defragmented = poll_fn(|cx| {
            if polled == polls {
                return Poll::Ready(None);
            }
            polled += 1;
            defragmenting.poll_unpin(cx).map(Some)
        });
        let defragmented = defragmented.await;
        drop(defragmenting);
        assert!(!state.is_defragmenting());
        apply(&state, upto..upto + 10);
        upto += 10;
        if let Some(defragmented) = defragmented {
            defragmented.unwrap();
            break;
        }
        state.flush().await.unwrap();
    }
    assert!(upto > 2050, "there are too few steps: {upto}");
    check(dir.path(), state, upto).await;
}

/// The next start opens the old tables and ignores the unfinished copy.
#[tokio::test]
async fn the_old_tables_stay_in_use_if_the_member_stops_during_defragmentation() {
    let (dir, state) = with_free_pages().await;
    let (view, running) = state.begin_copy().await.unwrap();
    let source = view.store();
    let copied = state.copy(view, &source, &FAST).await.unwrap();
    state.abandon();
    let refused = state.put_in_place(source.clone(), copied, &FAST).await;
    assert!(matches!(refused, Err(DefragmentError::Ended)));
    drop((running, source, state));
    let generations = Generations::open(dir.path()).unwrap();
    assert_eq!(generations.current(), dir.path().join("state-000001"));
}

#[test]
fn only_large_and_mostly_free_files_are_defragmented() {
    let limits = DefragmentLimits::new(SHIPPED);
    assert!(!limits.are_passed((100 << 20, 60 << 20)));
    assert!(limits.are_passed((100 << 20, 65 << 20)));
    assert!(!limits.are_passed((200 << 20, 99 << 20)));
    assert!(!limits.are_passed((0, 0)) && limits.are_passed((u64::MAX, u64::MAX)));
}

/// Simulates 100 members whose files need a defragmentation at the same time. Returns how many members have begun after
/// a tenth of the longest random delay, and how many after the whole delay.
fn begun(members: &mut [Schedule], now: Instant) -> (usize, usize) {
    let rest = SHIPPED.rest;
    let begun = |members: &mut [Schedule], now: Instant| {
        members.iter_mut().map(|when| usize::from(when.is_it(now, true))).sum::<usize>()
    };
    assert_eq!(members.len(), 100);
    begun(members, now);
    (begun(members, now + rest / 10), begun(members, now + rest))
}

#[test]
fn members_that_need_defragmentation_together_begin_it_at_different_times() {
    let limits = DefragmentLimits::new(SHIPPED);
    let mut members: Vec<Schedule> = (0..100).map(|_| Schedule::new(&limits)).collect();
    let mut now = Instant::now();
    for round in 0..3 {
        let (early, all) = begun(&mut members, now);
        assert!(early < 50 && all == 100, "round {round}: {early} of {all}");
        now += SHIPPED.rest;
        members.iter_mut().for_each(|when| when.has_ended(now, true));
        // Simulate a month in which no file needs a defragmentation.
        for _ in 0..30 {
            now += Duration::from_secs(24 * 3600);
            assert!(members.iter_mut().all(|when| !when.is_it(now, false)));
        }
    }
}

#[test]
fn the_pause_between_defragmentations_doubles_after_each_failure() {
    let limits = DefragmentLimits::new(SHIPPED);
    let mut when = Schedule::new(&limits);
    let mut now = Instant::now();
    let mut rest = SHIPPED.rest;
    for _ in 0..20 {
        when.has_ended(now, false);
        rest = (rest * 2).min(SHIPPED.rest_max);
        // The pause must not be reset by a check that finds no need for a defragmentation.
        assert!(!when.is_it(now + rest / 2, false));
        assert!(!when.is_it(now + rest - Duration::from_millis(1), true));
        now += rest * 2;
        assert!(when.is_it(now, true));
    }
    assert_eq!(rest, SHIPPED.rest_max);
    when.has_ended(now, true);
    assert!(!when.is_it(now + SHIPPED.rest - Duration::from_millis(1), true));
    assert!(when.is_it(now + SHIPPED.rest * 2, true));
}

/// The test deletes every second key, so that all pages are half empty but no page is free.
#[tokio::test]
async fn defragmentation_frees_half_empty_pages_when_the_quota_is_used_up() {
    let (_dir, state) = empty_state();
    let keys = 4000;
    let put = |n: u64| Command::Txn(TxnOp::single(Op::put(format!("k{n:06}"), vec![7; 200]).0));
    let mut commands: Vec<_> = (0..keys).map(put).collect();
    let delete = |n: u64| Command::Txn(TxnOp::single(Op::delete(format!("k{:06}", n * 2)).0));
    commands.extend((0..keys / 2).map(delete));
    commands.push(Command::Compact(Revision::from(keys + keys / 2 + 1)));
    commands.push(Command::SpaceAlarm { is_raised: true });
    let entries: Vec<_> = (1..).zip(commands).map(|(index, it)| entry_of(index, it)).collect();
    for part in entries.chunks(500) {
        state.apply_for_test(part);
        state.flush().await.unwrap();
    }
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn(crate::raft::state::compaction::compact_in_steps(Arc::clone(&state)));
    let is_compacted = async {
        while state.has_history_to_remove() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(LONG, is_compacted).await.expect("the history is compacted");
    let before = state.used();
    assert!(state.has_deleted_in_vain());
    tasks.spawn(defragment_when_needed(Arc::clone(&state), Cadence::new()));
    let is_smaller = async {
        while state.used() > before / 10 * 7 {
            sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(LONG, is_smaller).await.expect("the used space shrinks");
    tasks.shutdown().await;
    state.store().unwrap().view().unwrap().verify().unwrap();
}

/// A defragmentation must not stop the member because of damaged rows. That is left to a separate check of all rows,
/// which stops the member only if the other voters are a majority.
#[tokio::test]
async fn damaged_rows_abort_the_defragmentation_but_do_not_stop_the_member() {
    let (dir, state) = with_free_pages().await;
    let value = vec![0xA7; 20_000];
    let put = Op::put("marked", Bytes::from(value.clone()));
    state.apply_for_test(&[op_entry(2000, put)]);
    state.flush().await.unwrap();
    damage(dir.path(), &value[..64]);
    let error = state.defragment(&FAST).await.unwrap_err();
    assert!(matches!(error, DefragmentError::Differs(_)), "{error}");
    state.check().unwrap();
}
