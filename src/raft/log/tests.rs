//! Tests of the log beyond openraft's conformance suite: reopening, crashes, the order of the writer thread's jobs, and
//! when callbacks are called.

use super::*;
use crate::mvcc::LogPosition;
use crate::raft::EntryPayload;
use crate::raft::Types;
use crate::raft::format::log_id;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use openraft::type_config::TypeConfigExt;
use openraft::vote::RaftLeaderId;
use tempfile::TempDir;

/// Lets tests simulate the disk that the writer thread uses: block writes, make them fail, or cut the power.
pub(crate) mod seam {
    use crate::error::Fault;
    use std::collections::BTreeMap;
    use std::path::{Path, PathBuf};
    use std::sync::{Arc, Condvar, LazyLock, Mutex};

    #[derive(Clone, Copy, Debug, Default, PartialEq)]
    pub(crate) enum Disk {
        #[default]
        Works,
        /// Writes wait until the disk works again.
        Holds,
        /// Each write takes this long.
        Slow(std::time::Duration),
        /// Each write fails with a disk error.
        Fails,
        /// The power is lost: all further writes fail.
        Crashed,
    }

    #[derive(Default)]
    pub(crate) struct Seam {
        disk: Mutex<Disk>,
        changed: Condvar,
        interruption: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    }

    static SEAMS: LazyLock<Mutex<BTreeMap<PathBuf, Arc<Seam>>>> = LazyLock::new(Mutex::default);

    /// The test controls for the disk of the log in `dir`.
    pub(crate) fn of(dir: &Path) -> Arc<Seam> {
        let dir = dir.canonicalize().unwrap();
        SEAMS.lock().unwrap().entry(dir).or_default().clone()
    }

    impl Seam {
        pub(crate) fn set(&self, disk: Disk) {
            *self.disk.lock().unwrap() = disk;
            self.changed.notify_all();
        }

        /// Runs `with` in the middle of the next read from the disk.
        pub(crate) fn interrupt_read(&self, with: impl FnOnce() + Send + 'static) {
            *self.interruption.lock().unwrap() = Some(Box::new(with));
        }
    }

    /// Called by a reader after it has located the entries, and before it reads them from the disk.
    pub(in super::super) fn before_read(dir: &Path) {
        let Some(seam) = find(dir) else { return };
        let interruption = seam.interruption.lock().unwrap().take();
        if let Some(interruption) = interruption {
            interruption();
        }
    }

    fn find(dir: &Path) -> Option<Arc<Seam>> {
        let dir = dir.canonicalize().ok()?;
        SEAMS.lock().unwrap().get(&dir).cloned()
    }

    /// Called by the writer thread before it writes a batch.
    pub(in super::super) fn before_write(dir: &Path) -> Result<(), Fault> {
        let Some(seam) = find(dir) else { return Ok(()) };
        let disk = seam.disk.lock().unwrap();
        let disk = seam.changed.wait_while(disk, |disk| *disk == Disk::Holds).unwrap();
        match *disk {
            Disk::Works | Disk::Holds => Ok(()),
            Disk::Slow(time) => {
                drop(disk);
                #[expect(clippy::disallowed_methods, reason = "a slow disk is what this is about")]
                std::thread::sleep(time);
                Ok(())
            }
            Disk::Fails => Err(Fault::disk("a test", std::io::Error::other("the disk fails"))),
            Disk::Crashed => Err(Fault::disk("a test", std::io::Error::other("the power is gone"))),
        }
    }
}

const SEGMENT: u64 = 64 << 10;

fn at(term: u64, index: u64) -> LogId {
    log_id(LogPosition { term, node: 1, index })
}

fn blanks(term: u64, indexes: Range<u64>) -> Vec<Entry> {
    let blank = |index| Entry::new(at(term, index), EntryPayload::Blank);
    indexes.map(blank).collect()
}

fn ids(entries: &[Entry]) -> Vec<(u64, u64)> {
    entries.iter().map(|e| (e.log_id.committed_leader_id().term, e.log_id.index)).collect()
}

fn vote(term: u64) -> Vote {
    Vote { leader_id: RaftLeaderId::new(term, 1), committed: true }
}

/// Opens an empty log in a new directory.
pub(crate) fn empty_log(segment_bytes: u64) -> (TempDir, LogStore) {
    let dir = tempfile::tempdir().unwrap();
    let log = LogStore::open(dir.path(), segment_bytes).unwrap();
    (dir, log)
}

fn close(log: LogStore) {
    assert!(log.close(Duration::from_secs(10)), "a handle leaked");
}

/// Closes every handle and opens the directory again.
fn reopen(log: LogStore, dir: &TempDir) -> LogStore {
    close(log);
    LogStore::open(dir.path(), SEGMENT).unwrap()
}

/// Loses all writes that have not reached the disk, and opens the directory again.
fn crash(log: LogStore, dir: &TempDir) -> LogStore {
    let seam = seam::of(dir.path());
    seam.set(seam::Disk::Crashed);
    close(log);
    seam.set(seam::Disk::Works);
    LogStore::open(dir.path(), SEGMENT).unwrap()
}

/// Waits until an entry is on the disk.
async fn flushed(log: &LogStore, index: u64) -> Result<(), Fault> {
    let (done, flushed) = oneshot::channel();
    log.when_flushed(index, |written| drop(done.send(written)));
    flushed.await.unwrap()
}

type Answer = oneshot::Receiver<io::Result<()>>;

async fn append(log: &mut LogStore, entries: Vec<Entry>) -> Answer {
    let (sender, answer) = Types::oneshot();
    log.append(entries, IOFlushed::signal(sender)).await.unwrap();
    answer
}

async fn all(log: &mut LogStore) -> Vec<(u64, u64)> {
    ids(&log.try_get_log_entries(..).await.unwrap())
}

#[tokio::test]
async fn vote_entries_purge_and_commit_index_survive_reopening() {
    let (dir, mut log) = empty_log(SEGMENT);
    log.save_vote(&vote(3)).await.unwrap();
    append(&mut log, blanks(1, 0..10)).await.await.unwrap().unwrap();
    log.truncate_after(Some(at(1, 6))).await.unwrap();
    append(&mut log, blanks(2, 7..9)).await.await.unwrap().unwrap();
    log.purge(at(1, 3)).await.unwrap();
    log.save_committed(Some(at(2, 7))).await.unwrap();
    log.flush().await.unwrap();

    let mut log = reopen(log, &dir);
    assert_eq!(log.read_vote().await.unwrap(), Some(vote(3)));
    assert_eq!(log.read_committed().await.unwrap(), Some(at(2, 7)));
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(at(1, 3)), Some(at(2, 8))));
    assert_eq!(all(&mut log).await, [(1, 4), (1, 5), (1, 6), (2, 7), (2, 8)]);
}

#[tokio::test]
async fn entries_are_readable_at_once_and_acknowledged_after_the_fsync() {
    let (dir, mut log) = empty_log(SEGMENT);
    let seam = seam::of(dir.path());
    seam.set(seam::Disk::Holds);
    let mut answer = append(&mut log, blanks(1, 0..3)).await;
    assert_eq!(all(&mut log).await.len(), 3);
    let gate = flushed(&log, 2);
    tokio::pin!(gate);
    assert!(futures::poll!(&mut gate).is_pending());
    assert!(answer.try_recv().is_err(), "nothing is on the disk");

    seam.set(seam::Disk::Works);
    answer.await.unwrap().unwrap();
    gate.await.unwrap();
}

#[tokio::test]
async fn a_crash_loses_only_entries_that_were_not_acknowledged() {
    let (dir, mut log) = empty_log(SEGMENT);
    log.save_vote(&vote(1)).await.unwrap();
    append(&mut log, blanks(1, 0..3)).await.await.unwrap().unwrap();
    seam::of(dir.path()).set(seam::Disk::Holds);
    let lost = append(&mut log, blanks(1, 3..5)).await;
    log.truncate_after(Some(at(1, 3))).await.unwrap();

    let mut log = crash(log, &dir);
    assert!(!matches!(lost.await, Ok(Ok(()))), "it was never on the disk");
    assert_eq!(all(&mut log).await, [(1, 0), (1, 1), (1, 2)]);
    assert_eq!(log.read_vote().await.unwrap(), Some(vote(1)));
}

#[tokio::test]
async fn after_a_crash_the_log_never_has_a_write_without_all_earlier_writes() {
    // Crash after each number of written jobs. The disk must never hold a job without all earlier jobs.
    for written in 0..6 {
        let (dir, mut log) = empty_log(SEGMENT);
        for step in 0..6 {
            if step == written {
                log.flush().await.unwrap();
                seam::of(dir.path()).set(seam::Disk::Holds);
            }
            match step {
                0 => drop(append(&mut log, blanks(1, 0..4)).await),
                // Poll only once, which queues the vote. Awaiting it would hang while the disk is stalled.
                1 | 4 => drop(futures::poll!(std::pin::pin!(log.save_vote(&vote(step))))),
                2 => log.truncate_after(Some(at(1, 1))).await.unwrap(),
                3 => drop(append(&mut log, blanks(2, 2..3)).await),
                _ => log.purge(at(1, 0)).await.unwrap(),
            }
        }
        let mut log = crash(log, &dir);
        let entries = match written {
            0 => vec![],
            1 | 2 => vec![(1, 0), (1, 1), (1, 2), (1, 3)],
            3 => vec![(1, 0), (1, 1)],
            4 | 5 => vec![(1, 0), (1, 1), (2, 2)],
            _ => unreachable!(),
        };
        assert_eq!(all(&mut log).await, entries, "after {written} jobs");
        let voted = match written {
            0 | 1 => None,
            2..=4 => Some(vote(1)),
            _ => Some(vote(4)),
        };
        assert_eq!(log.read_vote().await.unwrap(), voted, "after {written} jobs");
    }
}

#[tokio::test]
async fn when_flushed_waits_for_the_replacement_of_a_truncated_entry() {
    let (dir, mut log) = empty_log(SEGMENT);
    append(&mut log, blanks(3, 0..9)).await.await.unwrap().unwrap();
    seam::of(dir.path()).set(seam::Disk::Holds);
    log.truncate_after(Some(at(3, 4))).await.unwrap();
    // The disk still has the old entry at index 5, whose term is even higher than that of its replacement.
    let _answer = append(&mut log, blanks(2, 5..6)).await;
    assert!(futures::poll!(std::pin::pin!(flushed(&log, 5))).is_pending());
    assert!(futures::poll!(std::pin::pin!(flushed(&log, 4))).is_ready());
    seam::of(dir.path()).set(seam::Disk::Works);
    flushed(&log, 5).await.unwrap();
}

#[tokio::test]
async fn after_a_failed_write_all_later_jobs_fail_even_if_the_disk_recovers() {
    let (dir, mut log) = empty_log(SEGMENT);
    seam::of(dir.path()).set(seam::Disk::Fails);
    let error = append(&mut log, blanks(1, 0..1)).await.await.unwrap().unwrap_err();
    assert!(error.to_string().contains("the disk fails"), "{error}");
    seam::of(dir.path()).set(seam::Disk::Works);
    assert!(log.save_vote(&vote(1)).await.is_err());
    let error = flushed(&log, 0).await.unwrap_err();
    assert!(error.to_string().contains("the disk fails"), "{error}");
}

#[tokio::test]
async fn appends_that_queue_up_during_a_slow_write_share_one_fsync() {
    let (dir, mut log) = empty_log(SEGMENT);
    let seam = seam::of(dir.path());
    let blocks = |log: &LogStore| log.bytes() / block::BLOCK_BYTES as u64;
    seam.set(seam::Disk::Holds);
    let before = blocks(&log);
    let mut answers = Vec::new();
    for index in 0..100 {
        answers.push(append(&mut log, blanks(1, index..index + 1)).await);
    }
    seam.set(seam::Disk::Works);
    for answer in answers {
        answer.await.unwrap().unwrap();
    }
    let all = block::count(99 * 40) as u64;
    assert!(
        blocks(&log) - before <= 1 + all,
        "one batch for the first append, and one for all others"
    );
}

#[tokio::test(start_paused = true)]
async fn aged_entries_leave_the_memory_only_if_they_are_on_the_disk() {
    let mut log = SharedLog::default();
    for index in 0..=10 {
        log.stage(&[put(index, 10)], index).unwrap();
        log.settle(index);
        tokio::time::advance(TAIL_TIME_KEPT / 2).await;
    }
    assert_eq!(log.tail_start(), 8);

    // Entries 8 and 9 are replaced, and only the new entry 8 reaches the disk.
    tokio::time::advance(TAIL_TIME_KEPT).await;
    log.truncate_tail(Some(put(7, 10).log_id));
    log.stage(&[put(8, 10)], 11).unwrap();
    log.stage(&[put(9, 10)], 12).unwrap();
    log.settle(11);
    assert_eq!(log.tail_start(), 8);
}

#[tokio::test]
async fn old_entries_are_read_from_the_disk_in_bounded_batches() {
    let (_dir, mut log) = empty_log(4 << 20);
    for index in 0..100 {
        append(&mut log, vec![put(index, 300 << 10)]).await.await.unwrap().unwrap();
    }
    assert!(log.shared().tail_bytes <= TAIL_BYTES_KEPT + (1 << 20), "memory is bounded");
    assert_eq!(all(&mut log).await, (0..100).map(|index| (1, index)).collect::<Vec<_>>());
    for start in [0, 40, 60, 98] {
        let batch = ids(&log.limited_get_log_entries(start, 100).await.unwrap());
        let expected: Vec<_> = (start..100).take(3).map(|index| (1, index)).collect();
        assert_eq!(batch, expected);
    }
}

/// Overwrites the format number in the header of a log file, and updates the header's checksum.
pub(crate) fn set_format(file: &mut [u8], format: u16) {
    file[4..6].copy_from_slice(&format.to_be_bytes());
    let sum = crc32c::crc32c(&file[..10]);
    file[10..14].copy_from_slice(&sum.to_be_bytes());
}

#[tokio::test]
async fn opening_fails_if_a_bit_is_flipped_or_the_format_is_unsupported() {
    let (dir, mut log) = empty_log(SEGMENT);
    append(&mut log, blanks(1, 0..3)).await.await.unwrap().unwrap();
    close(log);
    let path = dir.path().join("log-00000001");
    let whole = std::fs::read(&path).unwrap();
    let used = whole.iter().rposition(|byte| *byte != 0).unwrap();
    for at in (0..used).step_by(41).chain([used, used + 1, whole.len() - 1]) {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        std::fs::write(&path, &bytes).unwrap();
        let fault = LogStore::open(dir.path(), SEGMENT).unwrap_err().to_string();
        assert!(fault.contains("log-00000001: byte"), "byte {at}: {fault}");
    }

    let mut newer = whole.clone();
    set_format(&mut newer, 99);
    std::fs::write(&path, &newer).unwrap();
    let fault = LogStore::open(dir.path(), SEGMENT).unwrap_err();
    assert!(fault.to_string().contains("format 99"), "{fault}");
    std::fs::write(&path, &whole).unwrap();
    std::fs::write(dir.path().join("data.mdb"), "").unwrap();
    let fault = LogStore::open(dir.path(), SEGMENT).unwrap_err();
    assert!(fault.to_string().contains("format 1"), "{fault}");
}

#[tokio::test]
async fn append_blocks_when_too_many_bytes_are_waiting_for_a_stalled_disk() {
    let (dir, mut log) = empty_log(4 << 20);
    seam::of(dir.path()).set(seam::Disk::Holds);
    let mut taken = 0;
    for index in 0..1000 {
        let append = std::pin::pin!(log.append(vec![put(index, 1 << 20)], IOFlushed::noop()));
        if futures::poll!(append).is_pending() {
            break;
        }
        taken += 1 << 20;
    }
    assert!((STAGED_BYTES_MAX..STAGED_BYTES_MAX + (2 << 20)).contains(&taken), "{taken}");
    seam::of(dir.path()).set(seam::Disk::Works);
    log.flush().await.unwrap();
    assert!(log.shared().tail_bytes <= TAIL_BYTES_KEPT + (2 << 20), "the memory is released");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_read_returns_the_old_entries_if_the_log_is_truncated_or_purged_meanwhile() {
    let old: Vec<_> = (0..8).map(|index| (1, index)).collect();
    for cut in ["replaced", "truncated", "purged"] {
        let (dir, mut log) = empty_log(SEGMENT);
        append(&mut log, blanks(1, 0..6)).await.await.unwrap().unwrap();
        // After the reopening, memory holds only the entries that are appended from here on.
        let mut log = reopen(log, &dir);
        append(&mut log, blanks(1, 6..8)).await.await.unwrap().unwrap();
        let (mut other, runtime) = (log.clone(), tokio::runtime::Handle::current());
        let interrupt = async move {
            match cut {
                "purged" => other.purge(at(1, 3)).await.unwrap(),
                _ => other.truncate_after(Some(at(1, 3))).await.unwrap(),
            }
            if cut == "replaced" {
                append(&mut other, blanks(2, 4..6)).await.await.unwrap().unwrap();
            }
            other.flush().await.unwrap();
        };
        seam::of(dir.path()).interrupt_read(move || {
            std::thread::scope(|scope| {
                scope.spawn(|| runtime.block_on(interrupt)).join().unwrap();
            });
        });
        let reader = log.clone();
        let read = tokio::task::spawn_blocking(move || reader.read(0, 8, usize::MAX)).await;
        assert_eq!(ids(&read.unwrap().unwrap()), old, "while the log was {cut}");
    }
}

/// The names and contents of a log's files, oldest first.
fn files(dir: &TempDir) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let paths = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> =
        paths.map(|path| (path.clone(), std::fs::read(path).unwrap())).collect();
    files.sort();
    files
}

fn put(index: u64, bytes: usize) -> Entry {
    let put = crate::types::Op::put("k", vec![7; bytes]);
    let command = crate::api::Command::Txn(crate::types::TxnOp::single(put.0));
    let payload = EntryPayload::Normal(crate::api::Proposal::from(command).into());
    Entry::new(at(1, index), payload)
}

/// Simulates a power loss while a batch of several blocks is written. No matter which of its blocks reached the disk,
/// the batch was never acknowledged, so the log must open without it.
#[tokio::test]
async fn a_partly_written_last_batch_is_ignored_and_never_overwritten() {
    let (dir, mut log) = empty_log(SEGMENT);
    append(&mut log, blanks(1, 0..3)).await.await.unwrap().unwrap();
    let before = log.bytes() as usize;
    append(&mut log, vec![put(3, 2000)]).await.await.unwrap().unwrap();
    let after = log.bytes() as usize;
    close(log);
    let (path, whole) = files(&dir).pop().unwrap();
    let blocks = (after - before) / block::BLOCK_BYTES;
    assert_eq!(blocks, 5);
    for kept in 0..(1 << blocks) - 1 {
        std::fs::remove_dir_all(dir.path()).unwrap();
        std::fs::create_dir(dir.path()).unwrap();
        let mut torn = whole.clone();
        for block in (0..blocks).filter(|block| kept & 1 << block == 0) {
            let begin = before + block * block::BLOCK_BYTES;
            torn[begin..begin + block::BLOCK_BYTES].fill(0);
        }
        std::fs::write(&path, &torn).unwrap();
        let mut log = LogStore::open(dir.path(), SEGMENT).unwrap();
        assert_eq!(all(&mut log).await, [(1, 0), (1, 1), (1, 2)], "{kept:b}");
        append(&mut log, blanks(2, 3..5)).await.await.unwrap().unwrap();
        let mut log = reopen(log, &dir);
        assert_eq!(all(&mut log).await, [(1, 0), (1, 1), (1, 2), (2, 3), (2, 4)], "{kept:b}");
        close(log);
        assert!(kept == 0 || files(&dir)[0].1 == torn, "the torn batch is not overwritten");
    }
}

/// The test erases a block in the middle of the log. Later blocks exist, and they were written only after that block
/// was synced. So the log must report damage, and not treat the gap as an interrupted write.
#[tokio::test]
async fn opening_fails_if_a_written_block_is_missing() {
    let (dir, mut log) = empty_log(SEGMENT);
    for index in 0..5 {
        append(&mut log, blanks(1, index..index + 1)).await.await.unwrap().unwrap();
    }
    let used = log.bytes() as usize;
    close(log);
    let (path, whole) = files(&dir).pop().unwrap();
    for begin in (0..used - block::BLOCK_BYTES).step_by(block::BLOCK_BYTES) {
        let mut lost = whole.clone();
        lost[begin..begin + block::BLOCK_BYTES].fill(0);
        std::fs::write(&path, &lost).unwrap();
        let fault = LogStore::open(dir.path(), SEGMENT).unwrap_err().to_string();
        assert!(fault.contains(&format!("byte {begin}: ")), "{fault}");
    }
}

/// A log that is purged regularly keeps a constant number of files, reuses old ones, and can be opened again at any
/// time.
#[tokio::test]
async fn a_regularly_purged_log_reuses_its_files_and_keeps_at_most_three() {
    let (dir, mut log) = empty_log(SEGMENT);
    log.save_vote(&vote(7)).await.unwrap();
    for index in 0..1000 {
        append(&mut log, vec![put(index, 300)]).await.await.unwrap().unwrap();
        if index % 10 == 9 {
            log.purge(at(1, index - 5)).await.unwrap();
        }
        if index % 250 == 249 {
            // Flush the purge to the disk. Otherwise the writer thread would defer it until the next synced write.
            log.flush().await.unwrap();
            log = reopen(log, &dir);
            let kept: Vec<_> = (index - 4..=index).map(|index| (1, index)).collect();
            assert_eq!(all(&mut log).await, kept);
            assert_eq!(log.read_vote().await.unwrap(), Some(vote(7)));
        }
        assert!(
            files(&dir).len() <= 3,
            "at most the newest file, one older file, and one for reuse"
        );
    }
    assert!(log.bytes() <= 2 * SEGMENT);
    assert!(files(&dir)[0].0 > dir.path().join("log-00000006"), "{:?}", files(&dir)[0].0);
}

#[tokio::test]
async fn an_append_after_a_large_purge_waits_for_the_removal_of_only_one_file() {
    let (dir, mut log) = empty_log(16 << 10);
    for index in 0..200 {
        append(&mut log, vec![put(index, 1000)]).await.await.unwrap().unwrap();
    }
    let before = files(&dir).len();
    assert!(before > 10, "{before} files");

    log.purge(at(1, 198)).await.unwrap();
    append(&mut log, vec![put(200, 10)]).await.await.unwrap().unwrap();
    assert!(files(&dir).len() >= before - 1);

    log.remove_purged_files().await.unwrap();
    assert!(files(&dir).len() <= 3, "the newest file, one older file, and one for reuse");
    log = reopen(log, &dir);
    assert_eq!(all(&mut log).await, [(1, 199), (1, 200)]);
}

/// Tries two cases: the oldest file is deleted, or the second oldest.
#[tokio::test]
async fn opening_fails_if_a_file_is_missing() {
    for missing in 0..2 {
        let (dir, mut log) = empty_log(16 << 10);
        for index in 0..80 {
            append(&mut log, vec![put(index, 300)]).await.await.unwrap().unwrap();
        }
        close(log);
        let files = files(&dir);
        assert!(files.len() > 2);
        std::fs::remove_file(&files[missing].0).unwrap();
        let fault = LogStore::open(dir.path(), 16 << 10).unwrap_err().to_string();
        assert!(fault.contains("missing") || fault.contains("lacks entry 0"), "{fault}");
    }
}

/// If the next entry on the disk exceeds the size limit of a read, the read must end there, even if a later, small
/// entry from memory would still fit.
#[tokio::test]
async fn a_size_limited_read_skips_no_entry_between_disk_and_memory() {
    let (dir, mut log) = empty_log(SEGMENT);
    let large = |index| put(index, READ_BYTES_MAX / 3);
    append(&mut log, (0..6).map(large).collect()).await.await.unwrap().unwrap();
    // After the reopening, the earlier entries are on the disk only.
    let mut log = reopen(log, &dir);
    append(&mut log, blanks(1, 6..9)).await.await.unwrap().unwrap();
    for first in 0..9 {
        let found = log.limited_get_log_entries(first, 9).await.unwrap();
        let expected: Vec<_> = (first..9).map(|index| (1, index)).take(found.len()).collect();
        assert!(!found.is_empty());
        assert_eq!(ids(&found), expected);
    }
}
