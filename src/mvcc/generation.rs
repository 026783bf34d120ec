//! Manages the directories that hold the states (LMDB environments) of a node, and the file that names the current
//! state.
//!
//! A state is never replaced in place. LMDB can close an environment only after its last reader has ended, and loading
//! a snapshot must not change the state that it replaces. Each state therefore has a numbered directory, and a small
//! file names the current one.
//!
//! ```text
//! CURRENT          "state-000007 checksum"    replaced atomically
//! state-000007/    the current state
//! state-000008/    a draft: a snapshot that is being loaded, or a defragmented copy. It is deleted after a crash
//! RESTORING        a backup is being restored here. Until this file is removed, the other files are incomplete
//! UNTRUSTED        the current state must not be opened. Another one has to replace it first
//! ```
//!
//! Invariants
//! - A state is complete and durable before `CURRENT` names it. `CURRENT` has a checksum, because a starting node
//!   deletes all states but the named one: with a damaged name it would delete the current state.
//! - A process never gives a new state a number that it has already used or found in the same data directory. A node
//!   can still be deleting a state minutes after its shutdown. If a new node in the same process and directory reused
//!   the number, the old node would delete the new node's state.
//! - Only one draft at a time is *published* (made the current state). The code that uses this module must ensure this.
//! - A directory with states but without `CURRENT` is refused, and so is one whose `CURRENT` names a missing state. If
//!   the node started with an empty state instead, the member would lack entries that it has acknowledged to its group.
//! - `RESTORING` exists before the first restored file and is removed when all of them are durable. A node refuses a
//!   directory that contains `RESTORING`.
//! - `UNTRUSTED` is removed only after `CURRENT` names another state.

use crate::error::{Fault, Reason};
use crate::fault::{Failpoint, failpoint};
use crate::lmdb;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

const CURRENT: &str = "CURRENT";
const PREFIX: &str = "state-";
const FIRST: u64 = 1;
/// The directory number of a restored state. It is not 1, so that losing a restored state is reported as an error. A
/// missing state 1 is tolerated, because a new node can crash between writing `CURRENT` and creating that state.
const RESTORED: u64 = FIRST + 1;
const MARK: &str = "RESTORING";
const UNTRUSTED: &str = "UNTRUSTED";
/// The suffix of a temporary file. To replace a file atomically, the temporary file is written and then renamed.
const DRAFT: &str = "draft";
/// The name of the Raft log's directory, or of a file that points to a log stored elsewhere. Another module creates it.
const LOG: &str = "raft";
/// Other names that belong to the Raft log. The operator renames `raft` to `raft.move` to ask the node to move the log.
/// If the user has configured a separate directory for the log, the log is in its subdirectory `raft-log`.
const OTHER_LOGS: [&str; 2] = ["raft.move", "raft-log"];

/// The highest state number that this process has used in each data directory. A new node must not reuse a number while
/// a stopped node may still be deleting the state with that number. This module cannot tell when the deletion ends, so
/// it never removes an entry from this map. The entries are small.
static GIVEN: Mutex<VecMap<PathBuf, Arc<AtomicU64>>> = Mutex::new(VecMap::new());

/// Returns the counter with the highest state number that this process has used in a directory. The counter is raised
/// to at least `found`, the highest number among the states that are in the directory now.
fn numbers_above(dir: &Path, found: u64) -> Result<Arc<AtomicU64>, Fault> {
    let cannot = lmdb::cannot("open", dir);
    let real = dir.canonicalize().map_err(cannot)?;
    let mut given = GIVEN.lock().ignore_poison();
    let highest = given.get_or_default(real);
    highest.fetch_max(found, Ordering::SeqCst);
    Ok(Arc::clone(highest))
}

/// The numbered state directories in a node's data directory, and which of them is the current one.
#[derive(Debug)]
pub(crate) struct Generations {
    dir: PathBuf,
    current: AtomicU64,
    /// The highest state number that this process has used in the data directory.
    highest: Arc<AtomicU64>,
    /// Whether there may be states that are older than the current one.
    has_older: AtomicBool,
}

/// A draft that can become the current state with one rename.
#[derive(Debug)]
#[must_use = "the draft is not the current state until it is published"]
pub(crate) struct PreparedState<'a> {
    generations: &'a Generations,
    number: u64,
    current: lmdb::FileDraft,
}

impl PreparedState<'_> {
    /// Makes the draft the current state. After an error `CURRENT` may name the old state or the draft, so the caller
    /// must not write to either.
    pub(crate) fn publish(self) -> Result<(), Fault> {
        let Self { generations, number, current } = self;
        current.publish()?;
        generations.current.store(number, Ordering::SeqCst);
        generations.has_older.store(true, Ordering::SeqCst);
        Ok(())
    }
}

impl Generations {
    /// Finds the current state and deletes all others.
    pub(crate) fn open(dir: &Path) -> Result<Self, Fault> {
        lmdb::make_directory(dir)?;
        lmdb::sync_existing_names(dir)?;
        Self::check_restored(dir)?;
        let current = match read_current(dir)? {
            Some(current) => current,
            None => create_current(dir)?,
        };
        let highest = numbers(dir)?.last().copied().unwrap_or(current).max(current);
        let generations = Self {
            dir: dir.to_owned(),
            current: current.into(),
            highest: numbers_above(dir, highest)?,
            has_older: false.into(),
        };
        generations.check_current()?;
        generations.remove_others(|_| true)?;
        Ok(generations)
    }

    /// The directory of the current state, if that state exists. Changes nothing.
    pub(crate) fn find_current(dir: &Path) -> Result<Option<PathBuf>, Fault> {
        let current = read_current(dir)?.map(|number| dir.join(name(number)));
        Ok(current.filter(|state| state.join("data.mdb").exists()))
    }

    /// The names in a data directory that belong to its member, or to an interrupted restore. Changes nothing.
    pub(crate) fn files_of_member(dir: &Path) -> Result<Vec<String>, Fault> {
        let mut names = names(dir)?;
        names.retain(|name| is_of_member(name) || name == MARK);
        Ok(names)
    }

    /// Refuses a directory in which the restore of a backup was interrupted.
    pub(crate) fn check_restored(dir: &Path) -> Result<(), Fault> {
        let path = dir.join(MARK);
        match path.try_exists() {
            Ok(false) => Ok(()),
            Ok(true) => {
                let path = dir.display().to_string();
                Err(Fault::from_reason(Reason::RestoreInterrupted { path }))
            }
            Err(error) => Err(lmdb::cannot("read", &path)(error)),
        }
    }

    /// The size and the free space of the disk, if they are known.
    pub(crate) fn disk(&self) -> Option<lmdb::DiskSpace> {
        lmdb::disk_space(&self.dir)
    }

    /// The free space of the disk, if it is known.
    pub(crate) fn free_bytes(&self) -> Option<u64> {
        self.disk().map(|disk| disk.left)
    }

    /// The data directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The file `CURRENT`, as a handle with which a running node can notice that the file was deleted or moved.
    pub(crate) fn known_file(&self) -> lmdb::KnownFile {
        lmdb::KnownFile::any_at(&self.dir.join(CURRENT))
    }

    /// The directory of the current state.
    pub(crate) fn current(&self) -> PathBuf {
        self.path(self.number())
    }

    fn number(&self) -> u64 {
        self.current.load(Ordering::SeqCst)
    }

    /// The path for a new state. The directory does not exist yet.
    pub(crate) fn draft(&self) -> PathBuf {
        self.path(self.highest.fetch_add(1, Ordering::SeqCst) + 1)
    }

    /// Makes a draft the current state. The draft's content must be durable. If the call fails because the process has
    /// no free file descriptor, `CURRENT` is unchanged and the call can be repeated.
    pub(crate) fn publish(&self, draft: &Path) -> Result<(), Fault> {
        self.prepare(draft)?.publish()?;
        failpoint(Failpoint::SnapshotPublished);
        Ok(())
    }

    /// Prepares the publication of a draft, so that only one rename is left. After an error `CURRENT` is unchanged.
    pub(crate) fn prepare(&self, draft: &Path) -> Result<PreparedState<'_>, Fault> {
        let number = draft.file_name().and_then(|name| parse(&name.to_string_lossy()));
        let is_draft = |number: &u64| self.path(*number) == draft && *number > self.number();
        let number = number.filter(is_draft).ok_or_else(|| {
            Fault::assertion(format!("{} is no draft of this node", draft.display()))
        })?;
        lmdb::sync_directory(draft)?;
        lmdb::sync_directory(&self.dir)?;
        let content = current_content(number);
        let current = lmdb::FileDraft::write(&self.dir.join(CURRENT), content.as_bytes())?;
        Ok(PreparedState { generations: self, number, current })
    }

    /// Marks the current state as untrusted, with a note for the next start. Another state must replace it before
    /// [`trust`](Self::trust) removes the mark.
    pub(crate) fn distrust(&self, note: &[u8]) -> Result<(), Fault> {
        lmdb::replace_file(&self.dir.join(UNTRUSTED), note)
    }

    /// The note that `distrust` has stored in the file `UNTRUSTED`. `None` if the state is not marked as untrusted.
    pub(crate) fn untrusted(dir: &Path) -> Result<Option<Vec<u8>>, Fault> {
        let path = dir.join(UNTRUSTED);
        match fs::read(&path) {
            Ok(note) => Ok(Some(note)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(lmdb::cannot("read", &path)(error)),
        }
    }

    /// Whether the current state is marked as untrusted.
    pub(crate) fn is_distrusted(&self) -> Result<bool, Fault> {
        Self::untrusted(&self.dir).map(|note| note.is_some())
    }

    /// Removes the file `UNTRUSTED` after another state was published. If the node crashes before the removal, the next
    /// start replaces the state again.
    pub(crate) fn trust(&self) -> Result<(), Fault> {
        remove_file(&self.dir, UNTRUSTED)
    }

    /// Deletes the closed states that are older than the current one, and returns whether it deleted any. It leaves a
    /// state for a later call if the state is still open, or if the process has no free file descriptor.
    pub(crate) fn remove_older(&self) -> Result<bool, Fault> {
        if !self.has_older.swap(false, Ordering::SeqCst) {
            return Ok(false);
        }
        let (current, mut is_left, mut any) = (self.number(), false, false);
        let removed = self.remove_others(|number| {
            let is_open = number < current && !lmdb::is_closed(&self.path(number));
            let is_over = number < current && !is_open;
            (is_left, any) = (is_left || is_open, any || is_over);
            is_over
        });
        self.has_older.fetch_or(is_left || removed.is_err(), Ordering::SeqCst);
        match removed {
            Err(fault) if lmdb::lacks_descriptors(&fault) => Ok(false),
            removed => removed.map(|()| any),
        }
    }

    fn path(&self, number: u64) -> PathBuf {
        self.dir.join(name(number))
    }

    /// Checks that the current state exists. Only state 1 of a new node may be missing, and only if the data directory
    /// has no other state.
    fn check_current(&self) -> Result<(), Fault> {
        let path = self.current();
        let is_alone = || Ok::<_, Fault>(numbers(&self.dir)?.iter().all(|it| *it == FIRST));
        if path.join("data.mdb").exists() || self.number() == FIRST && is_alone()? {
            return Ok(());
        }
        Err(Fault::corrupt(format!("{CURRENT} names {}, which does not exist", path.display())))
    }

    fn remove_others(&self, mut which: impl FnMut(u64) -> bool) -> Result<(), Fault> {
        for number in numbers(&self.dir)? {
            if number != self.number() && which(number) {
                remove(&self.path(number))?;
            }
        }
        Ok(())
    }
}

/// Deletes a state. Another thread may delete it at the same time.
fn remove(path: &Path) -> Result<(), Fault> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(lmdb::cannot("remove", path)(error))
        }
        _ => Ok(()),
    }
}

/// A data directory into which a backup is being restored. The caller has locked it.
#[derive(Debug)]
pub(crate) struct RestoreDirectory(PathBuf);

impl RestoreDirectory {
    /// Begins a restore. Fails if the directory has a member's data. First deletes any files of an interrupted restore.
    pub(crate) fn begin(dir: &Path) -> Result<Self, Fault> {
        let names = names(dir)?;
        let began = names.iter().any(|name| name == MARK);
        let is_in_the_way = |name: &&String| is_of_member(name) && !(began && is_restored(name));
        if let Some(name) = names.iter().filter(is_in_the_way).min() {
            return Err(Fault::not_empty(dir, name));
        }
        let restoring = Self(dir.to_owned());
        if began {
            restoring.clear()?;
        } else {
            lmdb::replace_file(&dir.join(MARK), b"a backup is being restored here")?;
        }
        Ok(restoring)
    }

    /// The path for the restored state. The directory does not exist yet.
    pub(crate) fn state(&self) -> PathBuf {
        self.0.join(name(RESTORED))
    }

    /// Completes the restore: writes `CURRENT` and removes `RESTORING`. The restored state must be durable and closed.
    pub(crate) fn publish(self) -> Result<(), Fault> {
        lmdb::sync_directory(&self.state())?;
        write_current(&self.0, RESTORED)?;
        self.remove_mark()
    }

    /// Cancels the restore and deletes its files. If this fails, `RESTORING` stays, so nodes still refuse the
    /// directory.
    pub(crate) fn abandon(self) {
        let _ = self.clear().and_then(|()| self.remove_mark());
    }

    /// Deletes all restored files but not the file `RESTORING`.
    fn clear(&self) -> Result<(), Fault> {
        for name in names(&self.0)?.iter().filter(|name| is_restored(name)) {
            let path = self.0.join(name);
            let removed =
                if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.map_err(lmdb::cannot("remove", &path))?;
        }
        lmdb::sync_directory(&self.0)
    }

    fn remove_mark(&self) -> Result<(), Fault> {
        remove_file(&self.0, MARK)
    }
}

/// Deletes a file durably.
fn remove_file(dir: &Path, name: &str) -> Result<(), Fault> {
    let path = dir.join(name);
    let tried = lmdb::cannot("remove", &path);
    fs::remove_file(&path).map_err(tried)?;
    lmdb::sync_directory(dir)
}

/// Whether a file or directory of this name is part of a member's data. A new member and a restore treat a data
/// directory without such names as empty. Except for `RESTORING` and `*.draft`, other names belong to the user or the
/// file system (`lost+found`, `.snapshot`), and this module never reads, changes or deletes them.
fn is_of_member(text: &str) -> bool {
    [CURRENT, UNTRUSTED, LOG].contains(&text) || OTHER_LOGS.contains(&text) || parse(text).is_some()
}

/// Whether a restore creates a file or directory with this name.
fn is_restored(text: &str) -> bool {
    text == name(RESTORED) || text == CURRENT || text == draft_of(CURRENT)
}

fn draft_of(name: &str) -> String {
    format!("{name}.{DRAFT}")
}

fn names(dir: &Path) -> Result<Vec<String>, Fault> {
    let tried = lmdb::cannot("read", dir);
    let entries = fs::read_dir(dir).map_err(tried)?;
    entries
        .map(|entry| Ok(entry.map_err(tried)?.file_name().to_string_lossy().into_owned()))
        .collect()
}

fn name(number: u64) -> String {
    format!("{PREFIX}{number:06}")
}

/// Parses the name of a state. The name must be exactly the one that [`name`] returns.
fn parse(text: &str) -> Option<u64> {
    let number = text.strip_prefix(PREFIX)?.parse().ok()?;
    (name(number) == text).then_some(number)
}

/// The content of `CURRENT` for a state.
fn current_content(number: u64) -> String {
    let name = name(number);
    format!("{name} {:08x}", crc32c::crc32c(name.as_bytes()))
}

fn parse_current(text: &str) -> Option<u64> {
    let (name, _checksum) = text.split_once(' ')?;
    parse(name).filter(|number| current_content(*number) == text)
}

fn read_current(dir: &Path) -> Result<Option<u64>, Fault> {
    let path = dir.join(CURRENT);
    match fs::read(&path) {
        Ok(text) => match parse_current(&String::from_utf8_lossy(&text)) {
            Some(number) => Ok(Some(number)),
            None => Err(Fault::corrupt(format!("{} names no state", path.display()))),
        },
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(lmdb::cannot("read", &path)(error)),
    }
}

fn write_current(dir: &Path, number: u64) -> Result<(), Fault> {
    lmdb::replace_file(&dir.join(CURRENT), current_content(number).as_bytes())
}

/// Writes `CURRENT` for a new node. It names the first state, which is created later.
fn create_current(dir: &Path) -> Result<u64, Fault> {
    if let Some(number) = numbers(dir)?.first() {
        return Err(Fault::corrupt(format!(
            "{} has {} and no {CURRENT} that names it",
            dir.display(),
            name(*number)
        )));
    }
    write_current(dir, FIRST)?;
    Ok(FIRST)
}

/// The numbers of all states in a directory, in ascending order.
fn numbers(dir: &Path) -> Result<Vec<u64>, Fault> {
    let mut found: Vec<u64> = names(dir)?.iter().filter_map(|name| parse(name)).collect();
    found.sort_unstable();
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill(state: &Path) {
        fs::create_dir(state).unwrap();
        fs::write(state.join("data.mdb"), state.to_string_lossy().as_bytes()).unwrap();
    }

    #[test]
    fn after_a_restart_the_published_state_is_current_and_other_states_are_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let states = Generations::open(dir.path()).unwrap();
        assert_eq!(states.current(), dir.path().join("state-000001"));
        fill(&states.current());
        let (refused, loaded, late) = (states.draft(), states.draft(), states.draft());
        [&refused, &loaded, &late].into_iter().for_each(|draft| fill(draft));
        states.publish(&loaded).unwrap();
        assert_eq!(states.current(), loaded);
        assert!(states.remove_older().unwrap());
        assert!(!refused.exists() && loaded.exists() && late.exists());

        let states = Generations::open(dir.path()).unwrap();
        assert_eq!(states.current(), loaded);
        assert!(!late.exists());
        assert_eq!(states.draft(), dir.path().join("state-000005"), "a found number is not used");
        Generations::open(dir.path()).unwrap();
    }

    /// A node can delete its draft minutes after its shutdown, so a new node in the directory must not reuse the
    /// number.
    #[test]
    fn a_state_number_is_not_reused_when_one_process_reopens_the_directory() {
        let dir = tempfile::tempdir().unwrap();
        let mut given = std::collections::BTreeSet::new();
        // Both paths lead to the same directory.
        let names = [dir.path().to_owned(), dir.path().join("other/..")];
        fs::create_dir(dir.path().join("other")).unwrap();
        for life in 0..4 {
            let states = Generations::open(&names[life % 2]).unwrap();
            if life == 0 {
                fill(&states.current());
            }
            // Only the first draft gets a directory, which the next `Generations::open` finds and deletes. The second
            // draft leaves nothing on disk, but its number must not be used again either.
            let drafts = [states.draft(), states.draft()];
            fill(&drafts[0]);
            let fresh =
                drafts.iter().all(|draft| given.insert(draft.file_name().unwrap().to_owned()));
            assert!(fresh, "in life {life}: {drafts:?}");
        }
    }

    #[test]
    fn an_unpublished_draft_does_not_replace_the_current_state() {
        let dir = tempfile::tempdir().unwrap();
        let states = Generations::open(dir.path()).unwrap();
        fill(&states.current());
        let draft = states.draft();
        fill(&draft);
        fs::write(dir.path().join("CURRENT.draft"), "state-0000").unwrap();
        fs::create_dir(dir.path().join("state-7")).unwrap();
        let states = Generations::open(dir.path()).unwrap();
        assert!(states.current().join("data.mdb").exists() && !draft.exists());
        assert!(dir.path().join("state-7").exists(), "the name is not one of a state");
    }

    /// After a crash at any step, either the file `UNTRUSTED` still exists or the untrusted state has been replaced.
    #[test]
    fn the_untrusted_mark_survives_restarts_and_a_new_state_until_trust_is_called() {
        let dir = tempfile::tempdir().unwrap();
        let untrusted = || Generations::untrusted(dir.path()).unwrap();
        let states = Generations::open(dir.path()).unwrap();
        fill(&states.current());
        assert_eq!(untrusted(), None);
        states.distrust(b"why").unwrap();
        let draft = states.draft();
        fill(&draft);
        Generations::open(dir.path()).unwrap();
        assert_eq!(untrusted().as_deref(), Some(&b"why"[..]), "the draft was not named");
        fill(&draft);
        states.publish(&draft).unwrap();
        assert_eq!(
            untrusted().as_deref(),
            Some(&b"why"[..]),
            "it is named, and may go with the power"
        );
        let states = Generations::open(dir.path()).unwrap();
        assert_eq!(states.current(), draft);
        states.trust().unwrap();
        assert_eq!(untrusted(), None);
    }

    #[test]
    fn a_missing_or_wrong_current_file_is_refused_and_the_state_is_kept() {
        let dir = tempfile::tempdir().unwrap();
        let states = Generations::open(dir.path()).unwrap();
        let draft = states.draft();
        fill(&draft);
        states.publish(&draft).unwrap();
        assert!(states.publish(&draft).is_err(), "published twice");
        assert!(states.publish(Path::new("elsewhere/state-000009")).is_err());

        let current = dir.path().join(CURRENT);
        fs::write(&current, "state-2").unwrap();
        assert!(Generations::open(dir.path()).is_err());
        // A name without a checksum is a valid format, but this name is not that of the published state.
        fs::write(&current, "state-000001").unwrap();
        assert!(Generations::open(dir.path()).is_err());
        for at in 0..current_content(2).len() * 8 {
            let mut flipped = current_content(2).into_bytes();
            flipped[at / 8] ^= 1 << (at % 8);
            fs::write(&current, flipped).unwrap();
            assert!(Generations::open(dir.path()).is_err(), "bit {at}");
        }
        fs::write(&current, "state-000003").unwrap();
        assert!(Generations::open(dir.path()).is_err());
        fs::remove_file(&current).unwrap();
        assert!(Generations::open(dir.path()).is_err());
        assert!(draft.join("data.mdb").exists(), "and nothing is lost");
    }

    fn reason(result: Result<impl std::fmt::Debug, Fault>) -> Reason {
        result.unwrap_err().reason().clone()
    }

    /// After a crash at any step, a node refuses the directory, and a restore can start again.
    #[test]
    fn a_partly_restored_directory_is_refused_by_a_node() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().display().to_string();
        let interrupted = Reason::RestoreInterrupted { path };
        for steps in 0..4 {
            let restoring = RestoreDirectory::begin(dir.path()).unwrap();
            assert_eq!(names(dir.path()).unwrap(), [MARK], "what was left is gone");
            if steps > 0 {
                fill(&restoring.state());
            }
            if steps > 1 {
                fs::write(dir.path().join("CURRENT.draft"), "state-0").unwrap();
            }
            if steps > 2 {
                write_current(dir.path(), RESTORED).unwrap();
            }
            assert_eq!(reason(Generations::open(dir.path())), interrupted);
        }
        let restoring = RestoreDirectory::begin(dir.path()).unwrap();
        fill(&restoring.state());
        restoring.publish().unwrap();
        let states = Generations::open(dir.path()).unwrap();
        assert_eq!(states.current(), dir.path().join("state-000002"));
        fs::remove_dir_all(states.current()).unwrap();
        assert!(Generations::open(dir.path()).is_err(), "it is never made anew");
    }

    #[test]
    fn a_restore_refuses_a_directory_with_member_data_and_names_the_conflicting_file() {
        for name in ["state-000001", "state-000002", "CURRENT", "UNTRUSTED", "raft"] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join("LOCK"), "").unwrap();
            fs::write(dir.path().join(name), "of a member").unwrap();
            let path = dir.path().display().to_string();
            let refused = RestoreDirectory::begin(dir.path()).unwrap_err();
            assert_eq!(*refused.reason(), Reason::FolderNotEmpty { path }, "{name}");
            assert!(refused.to_string().ends_with(&format!(": {name} is in the way")), "{refused}");
            assert_eq!(fs::read(dir.path().join(name)).unwrap(), b"of a member");
            assert!(!dir.path().join(MARK).exists());
        }
    }

    #[test]
    fn a_repeated_restore_deletes_only_its_own_files() {
        let dir = tempfile::tempdir().unwrap();
        let mine = ["lost+found", "notes", "RESTORING2", "state-2", "state-000002.old"];
        mine.iter().for_each(|name| fs::write(dir.path().join(name), "mine").unwrap());
        fs::write(dir.path().join("RESTORING.draft"), "").unwrap();
        fill(&RestoreDirectory::begin(dir.path()).unwrap().state());
        let restoring = RestoreDirectory::begin(dir.path()).unwrap();
        assert!(!restoring.state().exists());
        fill(&restoring.state());
        fs::create_dir(dir.path().join(LOG)).unwrap();
        assert!(
            RestoreDirectory::begin(dir.path()).is_err(),
            "a member has begun to use the directory"
        );
        assert!(restoring.state().exists());
        fs::remove_dir(dir.path().join(LOG)).unwrap();
        restoring.abandon();
        let mut left = names(dir.path()).unwrap();
        left.sort_unstable();
        assert_eq!(left, ["RESTORING2", "lost+found", "notes", "state-000002.old", "state-2"]);
    }
}
