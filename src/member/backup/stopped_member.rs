//! Makes a backup from the directory of a stopped member. This is for a group that has lost its majority.
//!
//! The state's LMDB tables lack the last log entries: those that were applied but not flushed, and those that the
//! member did not know to be committed. The backup needs them all, because a leader may have acknowledged them to
//! clients. So they are applied to a *draft*, a temporary copy of the tables, and the backup is read from the draft.
//! The caller's [`Tail`] says what becomes of the entries that are not known to be committed.
//!
//! ```text
//! tables ── copy of the file ──▶ draft ──▶ BackupReader ─▶ chunks
//! log ── all later entries ─▶ Core ─▶ ┘ flushes
//! ```
//!
//! Invariants
//! - No entry is applied to the member's own tables. If the old group recovers, its leader may replace uncommitted
//!   entries, and a state that had applied them would diverge from the group's state.
//! - The draft never becomes the member's state. It is deleted after the backup, or, after a crash, when the member
//!   next starts.
//! - Nothing is created in a directory that lacks the log or the state.
//! - All functions block, and need no runtime.

use super::recovery::RecoveryPurpose;
use crate::api::founding::Tail;
use crate::api::founding::is_needed;
use crate::api::locate::LastEntry;
use crate::error::{Error, Fault, Reason};
use crate::fault::{Mutant, mutant};
use crate::lmdb::{DirectoryLock, MAP_STEP};
use crate::mvcc::{
    BackupOrigin, BackupReader, Core, Generations, LogPosition, RecentFlushes, Store, View,
};
use crate::raft::config::Retention;
use crate::raft::directories::{MemberDirectories, refusal};
use crate::raft::format::{entry_bytes, log_id, position};
use crate::raft::identity::{Base, Records};
use crate::raft::log::LogStore;
use crate::raft::state::state_machine::{applied, plain};
use crate::raft::{Entry, LogId};
use crate::types::{BackupInfo, Revision};
use crate::util::backoff::random;
use bytes::Bytes;
use futures::FutureExt;
use openraft::storage::RaftLogReader;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// The applied changes are flushed to the temporary copy of the tables when they take this many bytes of memory.
const FLUSH_BYTES: usize = 16 << 20;
/// The timeout for closing the log or the tables. Closing waits until nothing else uses them, and nothing should.
const CLOSE_LIMIT: Duration = Duration::from_secs(10);
/// The number of attempts to lock a directory, and the pause between attempts. Retries are needed because the threads
/// of a node that has just stopped may still hold the lock.
const LOCK_TRIES: u32 = 200;
const LOCK_PAUSE: Duration = Duration::from_millis(5);

/// The log and the state's LMDB tables of a stopped member, opened for a backup.
#[derive(Debug)]
pub(crate) struct StoppedMember {
    dir: PathBuf,
    generations: Generations,
    store: Store,
    /// The log holds the locks of the data directory and the log directory until it is closed.
    log: LogStore,
    map_bytes: usize,
}

impl StoppedMember {
    /// Locks and opens the directories. `map_bytes` is the least address space to reserve for the tables.
    pub(crate) fn open(
        dir: &Path,
        log_dir: Option<&Path>,
        map_bytes: usize,
    ) -> Result<Self, Fault> {
        let dirs = MemberDirectories::new(dir, log_dir)?;
        // Check that the directory holds a member before locking it, because locking would create a missing directory
        // and a lock file. Check again under the locks, when nothing can change.
        find_files(dir, &dirs)?;
        let locks = (lock(dir)?, dirs.log_dir().map(lock).transpose()?);
        let files = find_files(dir, &dirs)?;
        if Generations::untrusted(dir)?.is_some() {
            return Err(Fault::corrupt(format!(
                "{} has the mark UNTRUSTED, because its state is damaged or differs from the group's: use the directory of \
                 another member, or a backup",
                dir.display()
            )));
        }
        let log = LogStore::open(&files, Retention::default().segment_bytes())?;
        log.hold(Arc::new(locks))?;
        let opened = Self::with_open_log(dir, log.clone(), map_bytes);
        if opened.is_err() {
            // This releases the directories before the caller gets the error.
            log.close(CLOSE_LIMIT);
        }
        opened
    }

    /// Opens the state in `dir`, even if it is marked as untrusted. The member's `log` holds the locks.
    pub(super) fn with_open_log(
        dir: &Path,
        log: LogStore,
        map_bytes: usize,
    ) -> Result<Self, Fault> {
        let generations = Generations::open(dir)?;
        let store = Store::open(&generations.current(), map_bytes)?;
        // Reserve at least twice the size of the member's file for the draft, which starts as a copy of it and grows.
        // The given `map_bytes` may be less than the member was configured with.
        let needed = store.bytes()?.saturating_mul(2).next_multiple_of(MAP_STEP as u64);
        let map_bytes = usize::try_from(needed).map_or(map_bytes, |needed| needed.max(map_bytes));
        Ok(Self { dir: dir.to_owned(), generations, store, log, map_bytes })
    }

    /// Passes the backup to `send` in pieces of about `chunk_bytes`, and releases the directories. Ends early when
    /// `go_on` or `send` returns false.
    pub(crate) fn back_up(
        self,
        purpose: RecoveryPurpose,
        chunk_bytes: usize,
        go_on: &dyn Fn() -> bool,
        send: &dyn Fn(Bytes) -> bool,
    ) -> Result<BackupInfo, Error> {
        let (dir, records) = (self.dir.clone(), Records::find(&self.log));
        self.read(Tail::Renumber, go_on, |view, origin| {
            let own = records?.and_then(|records| records.member_id());
            let is_replaced = purpose.replaces(&dir, &other_addresses(&view, own)?)?;
            send_backup(view, &BackupOrigin { is_replaced, ..origin.clone() }, chunk_bytes, send)
        })
    }

    /// Gives `work` the state after the log, as far as `tail` allows, and releases the directories.
    pub(crate) fn read<T>(
        self,
        tail: Tail,
        go_on: &dyn Fn() -> bool,
        work: impl FnOnce(View, &BackupOrigin) -> Result<T, Fault>,
    ) -> Result<T, Error> {
        let log = self.log.clone();
        let done = self.read_and_close_state(tail, go_on, work);
        log.close(CLOSE_LIMIT);
        Ok(done?)
    }

    /// Like [`Self::read`], but leaves the log open.
    pub(super) fn read_and_close_state<T>(
        self,
        tail: Tail,
        go_on: &dyn Fn() -> bool,
        work: impl FnOnce(View, &BackupOrigin) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let draft = self.generations.draft();
        let done = self.origin().and_then(|origin| {
            let (store, before_tail) = self.with_log(&draft, tail, go_on)?;
            let view = store.view()?;
            let mut is_doubtful = tail == Tail::Renumber && !self.is_needed(&view)?;
            if mutant(Mutant::TailKeepsRevisions) {
                is_doubtful = false;
            }
            let confirmed = before_tail.filter(|it| is_doubtful && *it < view.revision());
            work(view, &BackupOrigin { confirmed, ..origin })
        });
        // If the draft cannot be deleted now, the next start deletes it.
        let _ = fs::remove_dir_all(&draft);
        self.store.close(CLOSE_LIMIT);
        done
    }

    /// Whether every majority includes this member, so that its log has every acknowledged write.
    fn is_needed(&self, view: &View) -> Result<bool, Fault> {
        let voters = voters(view)?;
        let id = Records::find(&self.log)?.and_then(|it| it.member_id());
        Ok(id.is_some_and(|id| is_needed(id, &voters)))
    }

    pub(crate) fn has_entry(&self, entry: LastEntry) -> Result<bool, Fault> {
        Ok(has_entry(entry, self.log.id_at(entry.index)?, self.store.view()?.applied()))
    }

    /// The id and name of the member's group, for the backup's metadata. Fails if the member has never received the
    /// group's data.
    fn origin(&self) -> Result<BackupOrigin, Fault> {
        let dir = self.dir.display();
        let (view, records) = (self.store.view()?, Records::find(&self.log)?);
        if view.applied().is_some() && self.log.is_pristine() {
            return Err(Fault::corrupt(format!(
                "{dir} has a state, and has lost the log that led to it: use the directory of another member, or a backup"
            )));
        }
        let empty = || {
            refusal(format!(
                "{dir} has not received the data of a group yet: use the directory of another member"
            ))
        };
        let records = records.ok_or_else(empty)?;
        let founding = records.founding.as_ref().ok_or_else(empty)?;
        if view.applied().is_none() {
            let base = base_of(&view);
            records.check_base(base)?;
            // No entry has been applied. If the group was founded from a backup, the tables must hold that backup
            // (`base`), because the log does not contain its keys. A member that joined later lacks those keys until it
            // gets a snapshot. If the group was not founded from a backup, the log must have entries.
            if base != founding.base || base.is_none() && self.log.ends().1.is_none() {
                return Err(empty());
            }
        }
        Ok(BackupOrigin::new(founding.group, founding.name.clone()))
    }

    /// The indexes of the log entries that are not applied to the tables yet.
    fn missing_entries(&self) -> Result<Range<u64>, Fault> {
        let applied = self.store.view()?.applied().map(log_id);
        let (purged, last) = self.log.ends();
        let [first, start, end] =
            [purged, applied, last].map(|id| id.map_or(0, |id| id.index.saturating_add(1)));
        // If the log contains the last applied index, its log id must match the state's. The log may lack that index if
        // the member stopped right after installing a snapshot.
        let in_log = applied.map(|applied| self.log.id_at(applied.index)).transpose()?.flatten();
        if start < first || in_log.is_some_and(|id| Some(id) != applied) {
            return Err(Fault::corrupt(format!(
                "the log of {} does not continue its state at entry {start}: use the directory of another member, or a backup",
                self.dir.display()
            )));
        }
        Ok(start..end)
    }

    /// Returns tables in which the log is applied: the member's own tables if they lack no entry, and otherwise
    /// an updated copy in the directory `draft`. `tail` can end the log early. Also returns the
    /// revision before the first applied entry that was not known to be committed.
    fn with_log(
        &self,
        draft: &Path,
        tail: Tail,
        go_on: &dyn Fn() -> bool,
    ) -> Result<(Store, Option<Revision>), Fault> {
        let mut missing = self.missing_entries()?;
        if missing.is_empty() {
            return Ok((self.store.clone(), None));
        }
        let mut core = Core::new(self.store.copy_to(draft, self.map_bytes)?, random())?;
        let committed = self.log.committed();
        let mut before_tail = None;
        'log: while !missing.is_empty() {
            go_on().then_some(()).ok_or_else(cancelled)?;
            for entry in self.read_entries(&missing)? {
                if Some(entry.log_id) > committed
                    && !tail.takes(last_entry(Some(position(&entry.log_id))))
                {
                    break 'log;
                }
                if Some(entry.log_id) > committed && before_tail.is_none() {
                    flush(&mut core)?;
                    before_tail = Some(core.store().view()?.revision());
                }
                // Check the memory use after each entry, because even a small entry can delete a range of many keys.
                core.charge(entry_bytes(&entry));
                core.apply(&[plain(&entry)])?;
                if core.bytes() >= FLUSH_BYTES {
                    flush(&mut core)?;
                }
                missing.start += 1;
            }
        }
        flush(&mut core)?;
        Ok((core.store().clone(), before_tail))
    }

    /// Reads log entries from the start of `range`: about a mebibyte of them, but at least one entry.
    fn read_entries(&self, range: &Range<u64>) -> Result<Vec<Entry>, Fault> {
        // The log reads without waiting, so the future is ready at once.
        let read = self.log.clone().limited_get_log_entries(range.start, range.end).now_or_never();
        match read {
            Some(Ok(entries)) if !entries.is_empty() => Ok(entries),
            Some(Err(error)) => Err(error
                .downcast()
                .unwrap_or_else(|error| Fault::disk("cannot read the log", error))),
            _ => Err(Fault::corrupt(format!("the log lacks entry {}", range.start))),
        }
    }
}

/// The addresses of all members but `own`.
fn other_addresses(view: &View, own: Option<u64>) -> Result<Vec<String>, Fault> {
    let (_, members) = applied(view)?;
    let others = members.membership().nodes().filter(|(id, _)| Some(**id) != own);
    Ok(others.map(|(_, peer)| peer.address.clone()).collect())
}

/// There are two sets of voters during joint consensus.
pub(crate) fn voters(view: &View) -> Result<Vec<Vec<u64>>, Fault> {
    let (_, members) = applied(view)?;
    let sets = members.membership().get_joint_config().iter();
    Ok(sets.map(|set| set.iter().copied().collect()).collect())
}

pub(crate) fn send_backup(
    view: View,
    origin: &BackupOrigin,
    chunk_bytes: usize,
    send: &dyn Fn(Bytes) -> bool,
) -> Result<BackupInfo, Fault> {
    let mut reader = BackupReader::new(view, origin)?;
    while let Some(chunk) = reader.next_chunk(chunk_bytes)? {
        send(chunk).then_some(()).ok_or_else(cancelled)?;
    }
    reader.finish()
}

/// The directory of the log's files. Fails unless the data directory has a log and a state.
fn find_files(dir: &Path, dirs: &MemberDirectories) -> Result<PathBuf, Fault> {
    let files = dirs.existing_files()?;
    let state = match dir.is_dir() {
        true => Generations::check_restored(dir).and_then(|()| Generations::find_current(dir))?,
        false => None,
    };
    let why = match (files, state) {
        (Some(files), Some(_)) => return Ok(files),
        (Some(_), None) => "it has a log and no state. Use the directory of another member",
        (None, Some(_)) => {
            "it has a state and no log, as after a restore. Use the backup, or the directory of another member"
        }
        (None, None) => "name the data directory of a member, which has `raft` and `CURRENT` in it",
    };
    Err(refusal(format!("{} holds no member: {why}", dir.display())))
}

fn lock(dir: &Path) -> Result<DirectoryLock, Fault> {
    for _ in 1..LOCK_TRIES {
        match DirectoryLock::take(dir) {
            Err(fault) if matches!(fault.reason(), Reason::AlreadyOpen { .. }) => {
                std::thread::park_timeout(LOCK_PAUSE);
            }
            taken => return taken,
        }
    }
    DirectoryLock::take(dir)
}

/// The revision and hash of the backup that `view` was restored from, or `None` if it was not restored. Call this only
/// for a state to which no log entry has been applied.
fn base_of(view: &View) -> Option<Base> {
    let revision = view.revision();
    (revision > Revision::FIRST).then(|| Base { revision: revision.get(), hash: view.hash() })
}

/// Writes the applied changes to the tables, and frees their memory.
fn flush(core: &mut Core) -> Result<(), Fault> {
    if let Some(flush) = core.freeze() {
        flush.write()?;
        drop(core.flushed(RecentFlushes::default()));
    }
    Ok(())
}

fn cancelled() -> Fault {
    Fault::from_reason(Reason::Closed)
}

/// Whether a member has `entry`, given the id that it has `in_log` at that index. A purged entry
/// cannot be compared, so it counts.
pub(crate) fn has_entry(
    entry: LastEntry,
    in_log: Option<LogId>,
    applied: Option<LogPosition>,
) -> bool {
    match in_log {
        Some(id) => last_entry(Some(position(&id))) == entry,
        None => last_entry(applied).index >= entry.index,
    }
}

/// Converts an applied position. A state without one sorts before all others.
pub(crate) fn last_entry(applied: Option<LogPosition>) -> LastEntry {
    let (term, leader, index) = applied.map_or((0, 0, 0), |it| (it.term, it.node, it.index));
    LastEntry { term, leader, index }
}
