//! Damages files on the disk, as a failing disk would.

use std::fs::{self, File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// The files of the log and of the state in a data directory.
pub(crate) fn files(dir: &Path) -> [PathBuf; 2] {
    [log_file(dir), state_file(dir)]
}

/// The file with the first writes of a new group. It begins with the entry that raises the level.
pub(crate) fn log_file(dir: &Path) -> PathBuf {
    dir.join("raft/log-00000002")
}

/// The file of the current state.
pub(crate) fn state_file(dir: &Path) -> PathBuf {
    let current = fs::read_to_string(dir.join("CURRENT")).unwrap();
    // The name is followed by a checksum.
    let name = current.split(' ').next().unwrap();
    dir.join(name).join("data.mdb")
}

/// Flips a bit `skip` bytes after the start of each occurrence of `known`. Returns the number of occurrences.
///
/// LMDB copies pages before it changes them, so old pages may contain the bytes too.
pub(crate) fn flip(file: &Path, known: &[u8], skip: usize) -> usize {
    let places = find(file, known);
    places.iter().for_each(|at| flip_at(file, at + skip));
    places.len()
}

/// The positions of `known` in the file.
pub(crate) fn find(file: &Path, known: &[u8]) -> Vec<usize> {
    let bytes = fs::read(file).unwrap();
    bytes
        .windows(known.len())
        .enumerate()
        .filter(|(_, it)| *it == known)
        .map(|(at, _)| at)
        .collect()
}

/// Flips a bit of one byte. A node that has the file open sees the change at once, because it reads through the same
/// page cache.
pub(crate) fn flip_at(file: &Path, at: usize) {
    flip_bit(file, at, 6);
}

pub(crate) fn flip_bit(file: &Path, at: usize, bit: usize) {
    let file: File = OpenOptions::new().read(true).write(true).open(file).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, at as u64).unwrap();
    file.write_all_at(&[byte[0] ^ 1 << bit], at as u64).unwrap();
}

/// Copies a directory and its contents.
pub(crate) fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let from = entry.unwrap().path();
        let to = to.join(from.file_name().unwrap());
        if from.is_dir() {
            copy(&from, &to);
        } else {
            fs::copy(&from, &to).unwrap();
        }
    }
}
