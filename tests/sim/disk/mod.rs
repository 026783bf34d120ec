//! A simulated disk that loses unsynced data when the power fails.
//!
//! The files are real, in a directory in memory. For each member there is also a [`model`] of its disk, which gets
//! every change and knows what was synced. At a power loss the model computes what is left.
//!
//! ```text
//! write, rename, … ──▶ the file, and the model      sync ──▶ only the model
//! power loss ──▶ image, from the model ──▶ the directory, once the member has ended
//! recording ──▶ each change with its time ──▶ journal, from which a power loss at any moment can be replayed
//! ```
//!
//! After a power loss the member's threads still exist for a moment and may write. These writes are ignored.
//!
//! Invariants
//! - a sync guarantees nothing before it returns;
//! - a write to a file that was opened with `O_DSYNC` is on the disk when it returns.

pub mod model;

use crate::book::Book;
use crate::dice::Dice;
use crate::history::Moment;
use model::{Change, Image, Loss, Lost, Model};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::ffi::c_int;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The longest duration of a sync in microseconds while a group is recorded: long enough for other threads to make
/// progress.
const RECORDED_SYNC: u64 = 2000;
/// One of this many syncs takes this many times as long.
const SLOW_SYNC: u64 = 30;

static ON: AtomicBool = AtomicBool::new(false);
static DISK: Mutex<Option<Disk>> = Mutex::new(None);

thread_local! {
    /// Set while this thread accesses files for the simulation itself and not for a member.
    static UNTRACKED: Cell<bool> = const { Cell::new(false) };
}

struct Disk {
    root: PathBuf,
    /// The open files of the simulated disk.
    open: BTreeMap<c_int, Open>,
    members: BTreeMap<PathBuf, Member>,
    dice: Dice,
    /// The recorded changes, with times of this event log.
    journal: Option<(Book, Vec<Entry>)>,
}

/// A change of a member's disk, with its time.
#[derive(Clone, Debug)]
pub struct Entry {
    pub at: Moment,
    pub member: PathBuf,
    pub change: Change,
}

struct Open {
    path: PathBuf,
    is_durable: bool,
    /// The position of the next write without an explicit offset.
    at: usize,
}

/// The disk of one member.
#[derive(Default)]
struct Member {
    model: Model,
    /// The contents of the disk since the power loss or the end of the process.
    image: Option<Image>,
    /// The process was killed, and unsynced data is still in memory.
    is_killed: bool,
    trouble: Trouble,
    failing: Option<Failing>,
    counts: Counts,
}

/// The current faults of a member's disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trouble {
    /// The duration of a sync.
    pub sync_takes: Duration,
    /// If set, every write fails with this error.
    pub writes_fail: Option<c_int>,
    /// If set, every sync fails with this error.
    pub syncs_fail: Option<c_int>,
}

/// A disk that fails at a given change.
#[derive(Clone, Copy, Debug)]
pub struct Failing {
    /// The number of changes and syncs before the failure.
    pub after: u64,
    pub error: c_int,
    /// Whether only one change fails, or all later ones too.
    pub is_once: bool,
}

/// Statistics of a disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    pub syncs: u64,
    pub lost: Lost,
}

/// The result of a sync.
pub enum Synced {
    Elsewhere,
    Here,
    Failed(c_int),
}

fn disk() -> MutexGuard<'static, Option<Disk>> {
    DISK.lock().unwrap_or_else(PoisonError::into_inner)
}

fn with<T>(work: impl FnOnce(&mut Disk) -> T) -> Option<T> {
    disk().as_mut().map(work)
}

fn untracked<T>(work: impl FnOnce() -> io::Result<T>) -> T {
    UNTRACKED.set(true);
    let done = work().expect("the directory of the simulation cannot be read or written");
    UNTRACKED.set(false);
    done
}

/// Makes `root` the simulated disk, with a directory for each member.
pub fn take_over(root: &Path, dice: Dice) {
    let root = root.to_owned();
    let (open, members) = (BTreeMap::new(), BTreeMap::new());
    *disk() = Some(Disk { root, open, members, dice, journal: None });
    ON.store(true, Ordering::SeqCst);
}

pub fn is_on() -> bool {
    ON.load(Ordering::SeqCst) && !UNTRACKED.get()
}

/// Records every change from now on.
pub fn record(book: Book) {
    with(|disk| disk.journal = Some((book, Vec::new())));
}

/// Ends the recording, and returns the changes in order.
pub fn recorded() -> Vec<Entry> {
    with(|disk| disk.journal.take().map(|(_, entries)| entries)).flatten().unwrap_or_default()
}

/// Sets the faults of the disk of the member in `dir`.
pub fn trouble(dir: &Path, trouble: Trouble) {
    with(|disk| disk.members.entry(dir.to_owned()).or_default().trouble = trouble);
}

/// Makes the disk of the member in `dir` fail at a later change.
pub fn fail(dir: &Path, failing: Failing) {
    with(|disk| disk.members.entry(dir.to_owned()).or_default().failing = Some(failing));
}

/// Ends that failure. Returns whether it has happened.
pub fn heal(dir: &Path) -> bool {
    let failing = with(|disk| disk.members.get_mut(dir)?.failing.take());
    failing.flatten().is_none_or(|failing| failing.after == 0 && !failing.is_once)
}

pub fn counts(dir: &Path) -> Counts {
    with(|disk| disk.members.get(dir).map(|it| it.counts)).flatten().unwrap_or_default()
}

/// Cuts the power of the member in `dir`.
pub fn lose_power(dir: &Path) {
    with(|disk| {
        // Decide only now how much unsynced data this disk keeps.
        let loss = match *disk.dice.pick(&[0, 0, 50, 90, 100]) {
            0 => Loss::All,
            keep => Loss::Some(keep),
        };
        let member = disk.members.entry(dir.to_owned()).or_default();
        if member.image.is_none() {
            let lost = &mut member.counts.lost;
            member.image = Some(member.model.image(loss, &mut disk.dice, lost));
        }
    });
}

/// Notes that the process of the member in `dir` was killed. Its machine still runs, so unsynced data is not lost.
pub fn killed(dir: &Path) {
    with(|disk| {
        let member = disk.members.entry(dir.to_owned()).or_default();
        if member.image.is_none() {
            member.image = Some(member.model.now().clone());
            member.is_killed = true;
        }
    });
}

/// Deletes the disk of a member that has ended.
pub fn wipe(dir: &Path) {
    with(|disk| disk.members.remove(dir));
    // The member may not have created its directory yet.
    untracked(|| if dir.exists() { fs::remove_dir_all(dir) } else { Ok(()) });
}

/// Replaces the disk of a member that does not run.
pub fn replace(dir: &Path, image: Image) {
    with(|disk| disk.members.entry(dir.to_owned()).or_default().image = Some(image));
    restore(dir);
}

/// Sets the disk of a member to the state at which its process was killed. Its machine still runs.
pub fn replace_killed(dir: &Path, model: Model) {
    with(|disk| {
        let member = disk.members.entry(dir.to_owned()).or_default();
        member.image = Some(model.now().clone());
        member.model = model;
        member.is_killed = true;
    });
    restore(dir);
}

/// Writes the contents of the simulated disk to the member's directory, once no thread has it open.
pub fn restore(dir: &Path) {
    let image = with(|disk| {
        disk.open.retain(|_, open| !open.path.starts_with(dir));
        let member = disk.members.get_mut(dir)?;
        let image = member.image.take()?;
        if !std::mem::take(&mut member.is_killed) {
            member.model = Model::new(image.clone());
        }
        Some(image)
    });
    if let Some(image) = image.flatten() {
        untracked(|| image.write(dir));
    }
}

/// Whether the model of a disk matches its files.
pub fn is_right(dir: &Path) -> bool {
    let files = untracked(|| Image::read(dir));
    with(|disk| {
        let member = disk.members.get(dir);
        member.is_none_or(|it| it.image.is_some() || it.model.now().files == files.files)
    })
    .unwrap_or(true)
}

impl Member {
    /// The error with which a write fails now, if any.
    fn may_write(&mut self) -> Result<(), c_int> {
        let fails = self.failing_now().or(self.trouble.writes_fail);
        fails.map_or(Ok(()), Err)
    }

    /// The error of the next change or sync, for a disk that fails at a given change.
    fn failing_now(&mut self) -> Option<c_int> {
        let failing = self.failing.as_mut()?;
        if failing.after > 0 {
            failing.after -= 1;
            return None;
        }
        let error = failing.error;
        if failing.is_once {
            self.failing = None;
        }
        Some(error)
    }
}

impl Disk {
    /// The directory and disk of the member that owns a path, unless the member has lost its power.
    fn member_of(&mut self, path: &Path) -> Option<(PathBuf, &mut Member)> {
        let inside = path.strip_prefix(&self.root).ok()?;
        let dir = self.root.join(inside.components().next()?);
        let member = self.members.entry(dir.clone()).or_default();
        member.image.is_none().then_some((dir, member))
    }

    /// Applies a change to the model of the member in `dir`.
    fn note(&mut self, dir: PathBuf, change: Change) {
        self.members.entry(dir.clone()).or_default().model.carry_out(&change);
        if let Some((book, entries)) = &mut self.journal {
            entries.push(Entry { at: book.stamp(), member: dir, change });
        }
    }

    /// The same for the member that owns the path.
    fn note_at(&mut self, path: &Path, change: Change) {
        if let Some((dir, _)) = self.member_of(path) {
            self.note(dir, change);
        }
    }
}

/// The change that opening a file will make, or the error with which it fails.
pub fn before_open(path: &Path, flags: c_int) -> Result<Option<Change>, c_int> {
    if flags & (libc::O_CREAT | libc::O_TRUNC) == 0 || is_lock(path) {
        return Ok(None);
    }
    with(|disk| {
        let Some((_, member)) = disk.member_of(path) else { return Ok(None) };
        match member.model.now().files.get(path) {
            Some(content) if flags & libc::O_TRUNC == 0 || content.is_empty() => return Ok(None),
            None if flags & libc::O_CREAT == 0 => return Ok(None),
            Some(_) => {}
            None => member.may_write()?,
        }
        Ok(Some(Change::Create(path.to_owned())))
    })
    .unwrap_or(Ok(None))
}

pub fn opened(file: c_int, path: &Path, flags: c_int, change: Option<Change>) {
    with(|disk| {
        disk.open.remove(&file);
        if let Some(change) = change {
            disk.note_at(path, change);
        }
        if path.starts_with(&disk.root) && !is_lock(path) {
            let (path, is_durable) = (path.to_owned(), flags & libc::O_DSYNC != 0);
            disk.open.insert(file, Open { path, is_durable, at: 0 });
        }
    });
}

/// Sets the position of writes without an explicit offset.
pub fn stands(file: c_int, at: usize) {
    with(|disk| disk.open.get_mut(&file).map(|open| open.at = at));
}

pub fn closed(file: c_int) {
    with(|disk| disk.open.remove(&file));
}

/// Calls `write`, unless the disk fails.
pub fn write(
    file: c_int,
    bytes: &[u8],
    at: Option<i64>,
    write: impl Fn() -> isize,
) -> Result<isize, c_int> {
    let open = with(|disk| {
        let open = disk.open.get(&file)?;
        Some((open.path.clone(), open.is_durable, at.map_or(open.at, |at| at as usize)))
    });
    let Some((path, is_durable, place)) = open.flatten() else { return Ok(write()) };
    with(|disk| {
        let Some((_, member)) = disk.member_of(&path) else { return Ok(()) };
        let syncs_fail = member.trouble.syncs_fail.filter(|_| is_durable);
        member.may_write()?;
        syncs_fail.map_or(Ok(()), Err)
    })
    .unwrap_or(Ok(()))?;
    let written = write();
    with(|disk| {
        let bytes = bytes[..written.max(0) as usize].to_vec();
        if let Some(open) = disk.open.get_mut(&file).filter(|_| at.is_none()) {
            open.at += bytes.len();
        }
        let change = Change::Write { path: path.clone(), at: place, bytes, is_durable };
        disk.note_at(&path, change);
    });
    Ok(written)
}

fn recorded_sync(dice: &mut Dice) -> u64 {
    let is_slow = dice.roll(SLOW_SYNC) == 0;
    dice.roll(RECORDED_SYNC) * if is_slow { SLOW_SYNC } else { 1 }
}

pub fn sync(file: c_int) -> Synced {
    let found = with(|disk| {
        let path = disk.open.get(&file)?.path.clone();
        let recorded = disk.journal.is_some().then(|| recorded_sync(&mut disk.dice));
        if path == disk.root {
            // A sync of the root, which contains the directories of all members.
            for dir in disk.members.keys().cloned().collect::<Vec<_>>() {
                let begun = disk.members[&dir].model.last();
                disk.note(dir, Change::Sync { path: path.clone(), begun });
            }
            return Some((path, None));
        }
        let Some((_, member)) = disk.member_of(&path) else { return Some((path, None)) };
        member.counts.syncs += 1;
        let fails = member.failing_now().or(member.trouble.syncs_fail);
        let trouble = Trouble { syncs_fail: fails, ..member.trouble };
        let begun = (trouble, member.model.last(), recorded);
        Some((path, Some(begun)))
    });
    let Some((path, begun)) = found.flatten() else { return Synced::Elsewhere };
    let Some((trouble, begun, recorded)) = begun else {
        let is_root = with(|disk| disk.root == path) == Some(true);
        return if is_root { Synced::Here } else { Synced::Failed(libc::EIO) };
    };
    // Only syncs of the log and of LMDB take time. A thread that replaces a small file may hold a lock that the thread
    // of the simulation needs.
    if is_data(&path) && !trouble.sync_takes.is_zero() {
        quorate::sim::stall(trouble.sync_takes);
    }
    if let Some(micros) = recorded {
        std::thread::sleep(Duration::from_micros(micros));
    }
    if let Some(error) = trouble.syncs_fail {
        with(|disk| disk.note_at(&path, Change::SyncFailed { path: path.clone(), begun }));
        return Synced::Failed(error);
    }
    let synced = with(|disk| {
        let (dir, _) = disk.member_of(&path)?;
        disk.note(dir, Change::Sync { path, begun });
        Some(())
    });
    if synced.flatten().is_some() { Synced::Here } else { Synced::Failed(libc::EIO) }
}

fn is_data(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    name == "data.mdb" || name.starts_with("log-")
}

pub fn before_rename(from: &Path, to: &Path) -> Result<(), c_int> {
    with(|disk| {
        let Some((dir, member)) = disk.member_of(to) else { return Ok(()) };
        member.may_write()?;
        disk.note(dir, Change::Rename { from: from.to_owned(), to: to.to_owned() });
        // Open files keep their contents under the new name.
        for open in disk.open.values_mut().filter(|open| open.path == from) {
            open.path = to.to_owned();
        }
        Ok(())
    })
    .unwrap_or(Ok(()))
}

pub fn before_unlink(path: &Path) {
    if !is_lock(path) {
        with(|disk| disk.note_at(path, Change::Remove(path.to_owned())));
    }
}

pub fn made_directory(path: &Path) {
    with(|disk| disk.note_at(path, Change::MakeDirectory(path.to_owned())));
}

/// LMDB's table of readers and the lock file of the directory have no meaning after a restart.
fn is_lock(path: &Path) -> bool {
    path.ends_with("lock.mdb") || path.ends_with("LOCK")
}

impl Image {
    fn read(dir: &Path) -> io::Result<Self> {
        let mut image = Self::default();
        if dir.is_dir() {
            image.add(dir)?;
        }
        Ok(image)
    }

    fn add(&mut self, dir: &Path) -> io::Result<()> {
        self.dirs.insert(dir.to_owned());
        for entry in fs::read_dir(dir)? {
            let path = entry?.path();
            if path.is_dir() {
                self.add(&path)?;
            } else if !is_lock(&path) {
                self.files.insert(path.clone(), fs::read(&path)?);
            }
        }
        Ok(())
    }

    fn write(&self, dir: &Path) -> io::Result<()> {
        if dir.exists() {
            fs::remove_dir_all(dir)?;
        }
        for dir in &self.dirs {
            fs::create_dir_all(dir)?;
        }
        for (path, content) in &self.files {
            fs::create_dir_all(path.parent().unwrap_or(dir))?;
            fs::write(path, content)?;
        }
        Ok(())
    }
}
