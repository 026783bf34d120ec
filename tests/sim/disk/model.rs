//! The contents of a disk, and what would be left of them after a power loss. This module accesses no files.
//!
//! ```text
//! write, rename, unlink, … ──▶ now         what reads return
//!                          └─▶ unsynced    how to undo each change, in order; a sync drops those
//!                                          of its file or directory
//! power loss ──▶ image: now, without the unsynced changes, except for a random selection
//! ```
//!
//! Each unsynced write is kept, lost, or torn at a sector. Changes of names are kept up to a random point, because a
//! file system writes them in order.
//!
//! Invariants
//! - data that was written before the start of a successful sync is in the image, unless another sync failed in
//!   between: then the data counts as written and can be read, but later syncs do not write it;
//! - the image is a consistent state of one moment, across the names and contents of all files.

use crate::dice::Dice;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// A write reaches the disk completely, or up to a multiple of this size.
const SECTOR: usize = 512;

/// Files and directories, by path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Image {
    pub files: BTreeMap<PathBuf, Vec<u8>>,
    pub dirs: BTreeSet<PathBuf>,
}

/// A change of a disk.
#[derive(Clone, Debug)]
pub enum Change {
    MakeDirectory(PathBuf),
    /// Creates an empty file, or truncates an existing one.
    Create(PathBuf),
    Write {
        path: PathBuf,
        at: usize,
        bytes: Vec<u8>,
        /// Whether the data was on the disk when the write returned.
        is_durable: bool,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
    },
    /// Removes a file, or an empty directory.
    Remove(PathBuf),
    /// Everything that was written to the file, or named in the directory, up to the change `begun` is on the disk.
    Sync {
        path: PathBuf,
        begun: u64,
    },
    /// A sync that failed: nothing up to `begun` was written.
    SyncFailed {
        path: PathBuf,
        begun: u64,
    },
}

/// How much unsynced data a power loss keeps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// All of it is lost.
    All,
    /// Nothing is lost.
    Nothing,
    /// This percentage of the writes is kept, some of them torn.
    Some(u64),
}

/// Counts of lost changes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Lost {
    pub writes: u64,
    pub torn: u64,
    pub names: u64,
}

/// The disk of one member.
#[derive(Clone, Debug, Default)]
pub struct Model {
    now: Image,
    /// The number of changes so far.
    changes: u64,
    written: BTreeMap<PathBuf, Vec<Write>>,
    named: Vec<Naming>,
}

#[derive(Clone, Debug)]
struct Write {
    number: u64,
    at: usize,
    /// The previous contents, as far as the file had any there.
    before: Vec<u8>,
    length_before: usize,
    after: Vec<u8>,
    /// Set after a failed sync: no later sync writes this data.
    is_forgotten: bool,
}

/// A change of names, and how to undo it.
#[derive(Clone, Debug)]
struct Naming {
    number: u64,
    dir: PathBuf,
    undo: Undo,
}

#[derive(Clone, Debug)]
enum Undo {
    Forget(PathBuf),
    RestoreFile(PathBuf, Old),
    RestoreDirectory(PathBuf),
    /// Gives the file its old name again, and restores the file that it had replaced.
    Rename {
        from: PathBuf,
        to: PathBuf,
        replaced: Option<Old>,
    },
}

/// A file without a name, with its unsynced writes.
#[derive(Clone, Debug)]
struct Old {
    content: Vec<u8>,
    written: Vec<Write>,
}

impl Model {
    /// A disk with these contents, all synced.
    pub fn new(now: Image) -> Self {
        Self { now, ..Self::default() }
    }

    /// The current contents, as reads return them.
    pub fn now(&self) -> &Image {
        &self.now
    }

    /// The number of the last change, which is what a sync that starts now covers.
    pub fn last(&self) -> u64 {
        self.changes
    }

    pub fn carry_out(&mut self, change: &Change) {
        self.changes += 1;
        match change {
            Change::MakeDirectory(path) => {
                self.now.dirs.insert(path.clone());
                self.note(path, Undo::Forget(path.clone()));
            }
            Change::Create(path) => self.create(path),
            Change::Write { path, at, bytes, is_durable } => {
                self.write(path, *at, bytes, *is_durable);
            }
            Change::Rename { from, to } => self.rename(from, to),
            Change::Remove(path) => self.remove(path),
            Change::Sync { path, begun } => {
                if let Some(writes) = self.written.get_mut(path) {
                    writes.retain(|write| write.number > *begun || write.is_forgotten);
                }
                self.named.retain(|naming| naming.dir != *path || naming.number > *begun);
            }
            Change::SyncFailed { path, begun } => {
                let writes = self.written.get_mut(path).into_iter().flatten();
                let begun = writes.filter(|write| write.number <= *begun);
                begun.for_each(|write| write.is_forgotten = true);
            }
        }
    }

    fn note(&mut self, path: &Path, undo: Undo) {
        let dir = path.parent().unwrap_or(path).to_owned();
        self.named.push(Naming { number: self.changes, dir, undo });
    }

    fn create(&mut self, path: &Path) {
        let undo = match self.take(path) {
            Some(old) => Undo::RestoreFile(path.to_owned(), old),
            None => Undo::Forget(path.to_owned()),
        };
        self.now.files.insert(path.to_owned(), Vec::new());
        self.note(path, undo);
    }

    /// Removes a file from its name, and returns it.
    fn take(&mut self, path: &Path) -> Option<Old> {
        let written = self.written.remove(path).unwrap_or_default();
        self.now.files.remove(path).map(|content| Old { content, written })
    }

    fn write(&mut self, path: &Path, at: usize, bytes: &[u8], is_durable: bool) {
        // A process may still write to a removed file, but no process can read it by its name.
        let Some(file) = self.now.files.get_mut(path) else { return };
        let (length_before, end) = (file.len(), at + bytes.len());
        if !is_durable {
            let before = file[at.min(length_before)..end.min(length_before)].to_vec();
            let (number, after) = (self.changes, bytes.to_vec());
            let writes = self.written.entry(path.to_owned()).or_default();
            // A new write to the same place makes the pages dirty again, so the next sync writes them.
            let overlaps = |write: &&mut Write| write.at < end && at < write.at + write.after.len();
            writes.iter_mut().filter(overlaps).for_each(|write| write.is_forgotten = false);
            let is_forgotten = false;
            writes.push(Write { number, at, before, length_before, after, is_forgotten });
        }
        file.resize(length_before.max(end), 0);
        file[at..end].copy_from_slice(bytes);
    }

    fn rename(&mut self, from: &Path, to: &Path) {
        let Some(Old { content, written }) = self.take(from) else { return };
        let replaced = self.take(to);
        self.now.files.insert(to.to_owned(), content);
        self.written.insert(to.to_owned(), written);
        self.note(to, Undo::Rename { from: from.to_owned(), to: to.to_owned(), replaced });
    }

    fn remove(&mut self, path: &Path) {
        if let Some(old) = self.take(path) {
            self.note(path, Undo::RestoreFile(path.to_owned(), old));
        } else if self.now.dirs.remove(path) {
            self.note(path, Undo::RestoreDirectory(path.to_owned()));
        }
    }

    /// The contents after a power loss at this moment.
    pub fn image(&self, loss: Loss, dice: &mut Dice, lost: &mut Lost) -> Image {
        let mut image = self.now.clone();
        for (path, writes) in &self.written {
            if let Some(content) = image.files.get_mut(path) {
                forget(content, writes, loss, dice, lost);
            }
        }
        let kept = match loss {
            Loss::All => 0,
            Loss::Nothing => self.named.len(),
            Loss::Some(_) => dice.roll(self.named.len() as u64 + 1) as usize,
        };
        for naming in self.named[kept..].iter().rev() {
            lost.names += 1;
            naming.undo.carry_out(&mut image, &mut |old| {
                let mut content = old.content.clone();
                forget(&mut content, &old.written, loss, dice, lost);
                content
            });
        }
        image
    }
}

/// Undoes all writes, and repeats a random selection of them.
fn forget(content: &mut Vec<u8>, writes: &[Write], loss: Loss, dice: &mut Dice, lost: &mut Lost) {
    for write in writes.iter().rev() {
        let end = write.at + write.after.len();
        if content.len() <= end {
            content.truncate(write.length_before.max(write.at));
            content.resize(write.length_before, 0);
        } else {
            // A later part of the file is kept.
            content[write.length_before.clamp(write.at, end)..end].fill(0);
        }
        content[write.at.min(write.length_before)..][..write.before.len()]
            .copy_from_slice(&write.before);
    }
    for write in writes {
        let keep = match loss {
            Loss::All => 0,
            Loss::Nothing => 100,
            Loss::Some(keep) => keep,
        };
        if !dice.percent(keep) {
            lost.writes += 1;
            continue;
        }
        let sectors = write.after.len().div_ceil(SECTOR) as u64;
        let is_torn = loss != Loss::Nothing && dice.percent(20);
        lost.torn += u64::from(is_torn);
        let length = if is_torn { dice.roll(sectors) as usize * SECTOR } else { write.after.len() };
        let end = write.at + length;
        if content.len() < end {
            content.resize(end, 0);
        }
        content[write.at..end].copy_from_slice(&write.after[..length]);
    }
}

impl Undo {
    /// `kept` returns what the disk has kept of a file.
    fn carry_out(&self, image: &mut Image, kept: &mut dyn FnMut(&Old) -> Vec<u8>) {
        match self {
            Self::Forget(path) => {
                image.files.retain(|file, _| !file.starts_with(path));
                image.dirs.retain(|dir| !dir.starts_with(path));
            }
            Self::RestoreFile(path, old) => {
                image.files.insert(path.clone(), kept(old));
            }
            Self::RestoreDirectory(path) => {
                image.dirs.insert(path.clone());
            }
            Self::Rename { from, to, replaced } => {
                if let Some(content) = image.files.remove(to) {
                    image.files.insert(from.clone(), content);
                }
                if let Some(old) = replaced {
                    image.files.insert(to.clone(), kept(old));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn path(name: &str) -> PathBuf {
        Path::new("/d").join(name)
    }

    fn write(name: &str, at: usize, bytes: &[u8]) -> Change {
        Change::Write { path: path(name), at, bytes: bytes.to_vec(), is_durable: false }
    }

    fn sync(model: &Model, name: &str) -> Change {
        Change::Sync { path: path(name), begun: model.last() }
    }

    /// A disk with the file `a`, whose contents and name are synced.
    fn with_a(bytes: &[u8]) -> Model {
        let files = BTreeMap::from([(path("a"), bytes.to_vec())]);
        Model::new(Image { files, dirs: BTreeSet::from([path("")]) })
    }

    fn after(model: &Model, loss: Loss, seed: u64) -> BTreeMap<PathBuf, Vec<u8>> {
        model.image(loss, &mut Dice::new(seed), &mut Lost::default()).files
    }

    #[test]
    fn a_power_loss_only_removes_unsynced_writes() {
        let mut model = with_a(b"0123");
        model.carry_out(&write("a", 1, b"ab"));
        model.carry_out(&sync(&model, "a"));
        model.carry_out(&write("a", 2, b"XYZ"));
        model.carry_out(&write("a", 0, b"W"));
        assert_eq!(model.now().files[&path("a")], b"WaXYZ");
        assert_eq!(after(&model, Loss::All, 0)[&path("a")], b"0ab3");
        assert_eq!(after(&model, Loss::Nothing, 0)[&path("a")], b"WaXYZ");
    }

    /// Linux behaves like this: after a failed sync the pages count as clean, and the data is only in memory.
    #[test]
    fn a_sync_does_not_write_the_data_of_an_earlier_failed_sync() {
        let mut model = with_a(b"0123");
        model.carry_out(&write("a", 2, b"abc"));
        let begun = model.last();
        model.carry_out(&Change::SyncFailed { path: path("a"), begun });
        model.carry_out(&write("a", 5, b"xy"));
        model.carry_out(&sync(&model, "a"));
        assert_eq!(model.now().files[&path("a")], b"01abcxy");
        assert_eq!(after(&model, Loss::All, 0)[&path("a")], b"0123\0xy");
        model.carry_out(&write("a", 2, b"abc"));
        model.carry_out(&sync(&model, "a"));
        assert_eq!(after(&model, Loss::All, 0)[&path("a")], b"01abcxy");
    }

    #[test]
    fn a_sync_does_not_persist_writes_made_after_it_started() {
        let mut model = with_a(b"");
        model.carry_out(&write("a", 0, b"1"));
        let begun = sync(&model, "a");
        model.carry_out(&write("a", 1, b"2"));
        model.carry_out(&begun);
        assert_eq!(after(&model, Loss::All, 0)[&path("a")], b"1");
        let durable =
            Change::Write { path: path("a"), at: 0, bytes: b"9".to_vec(), is_durable: true };
        model.carry_out(&durable);
        assert_eq!(after(&model, Loss::All, 0)[&path("a")], b"9");
    }

    #[test]
    fn a_power_loss_drops_unsynced_writes_independently_and_cuts_them_at_sector_boundaries() {
        let mut model = with_a(&[0; 3 * SECTOR]);
        model.carry_out(&write("a", 0, &[1; 2 * SECTOR]));
        model.carry_out(&write("a", 2 * SECTOR, &[2; SECTOR]));
        let mut seen = BTreeSet::new();
        for seed in 0..200 {
            let content = after(&model, Loss::Some(50), seed).remove(&path("a")).unwrap();
            let sectors = content.chunks(SECTOR).map(|sector| {
                assert!(sector.iter().all(|byte| *byte == sector[0]), "a sector is torn");
                sector[0]
            });
            seen.insert(sectors.collect::<Vec<u8>>());
        }
        let all = [[0, 0, 0], [0, 0, 2], [1, 0, 0], [1, 0, 2], [1, 1, 0], [1, 1, 2]];
        assert_eq!(seen, all.map(|sectors| sectors.to_vec()).into());
    }

    #[test]
    fn a_power_loss_undoes_an_unsynced_rename_and_restores_the_replaced_file() {
        let mut model = with_a(b"old");
        model.carry_out(&Change::Create(path("new")));
        model.carry_out(&write("new", 0, b"content"));
        model.carry_out(&sync(&model, "new"));
        model.carry_out(&Change::Rename { from: path("new"), to: path("a") });
        assert_eq!(model.now().files.len(), 1);
        let lost = after(&model, Loss::All, 0);
        assert_eq!(lost, BTreeMap::from([(path("a"), b"old".to_vec())]));
        model.carry_out(&sync(&model, ""));
        let kept = after(&model, Loss::All, 0);
        assert_eq!(kept, BTreeMap::from([(path("a"), b"content".to_vec())]));
    }

    #[test]
    fn a_power_loss_keeps_a_prefix_of_the_unsynced_file_creations_and_removals() {
        let mut model = with_a(b"");
        for name in ["b", "c"] {
            model.carry_out(&Change::Create(path(name)));
        }
        model.carry_out(&Change::Remove(path("a")));
        let mut seen = BTreeSet::new();
        for seed in 0..100 {
            let names = after(&model, Loss::Some(100), seed).into_keys();
            seen.insert(names.map(|it| it.file_name().unwrap().to_owned()).collect::<Vec<_>>());
        }
        let all = [vec!["a"], vec!["a", "b"], vec!["a", "b", "c"], vec!["b", "c"]];
        assert_eq!(seen, all.map(|names| names.into_iter().map(Into::into).collect()).into());
    }

    #[test]
    fn a_removed_file_that_reappears_after_a_power_loss_lacks_its_unsynced_writes() {
        let mut model = with_a(b"old");
        model.carry_out(&write("a", 0, b"new"));
        model.carry_out(&Change::Remove(path("a")));
        assert_eq!(after(&model, Loss::All, 0)[&path("a")], b"old");
        model.carry_out(&Change::Create(path("b")));
        model.carry_out(&Change::Rename { from: path("b"), to: path("a") });
        assert_eq!(after(&model, Loss::All, 0)[&path("a")], b"old");
    }

    /// A process that still has the file open may write to it.
    #[test]
    fn a_write_to_a_removed_file_does_not_restore_it() {
        let mut model = with_a(b"old");
        model.carry_out(&Change::Remove(path("a")));
        model.carry_out(&write("a", 0, b"more"));
        assert!(model.now().files.is_empty());
        assert_eq!(after(&model, Loss::All, 0)[&path("a")], b"old");
    }
}
