//! Provides a temporary folder for the fuzz targets that need a disk. Each thread has one folder for all its runs.

use std::cell::OnceCell;
use std::fs;
use std::path::{Path, PathBuf};

/// A temporary folder. It is removed at the end of its thread, but remains if the process is killed.
struct Folder(PathBuf);

impl Folder {
    fn create() -> Self {
        let thread = std::thread::current();
        let name = format!("quorate-fuzz-{}-{:?}", std::process::id(), thread.id());
        let path = std::env::temp_dir().join(name);
        fs::create_dir_all(&path).expect("the folder for temporary files can be written");
        Self(path)
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        // Ignore errors: at worst a temporary folder remains.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Calls `run` with the folder of this thread and with `input`.
pub(super) fn in_folder(run: fn(&Path, &[u8]), input: &[u8]) {
    thread_local! {
        static FOLDER: OnceCell<Folder> = const { OnceCell::new() };
    }
    FOLDER.with(|folder| run(&folder.get_or_init(Folder::create).0, input));
}
