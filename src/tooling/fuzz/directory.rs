//! Provides a temporary directory for the fuzz targets that need a disk. Each thread has one directory for all its
//! runs.

use std::cell::OnceCell;
use std::fs;
use std::path::{Path, PathBuf};

/// A temporary directory. It is removed at the end of its thread, but remains if the process is killed.
struct Directory(PathBuf);

impl Directory {
    fn create() -> Self {
        let thread = std::thread::current();
        let name = format!("quorate-fuzz-{}-{:?}", std::process::id(), thread.id());
        let path = std::env::temp_dir().join(name);
        fs::create_dir_all(&path).expect("the directory for temporary files can be written");
        Self(path)
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        // Ignore errors: at worst a temporary directory remains.
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Calls `run` with the directory of this thread and with `input`.
pub(super) fn in_directory(run: fn(&Path, &[u8]), input: &[u8]) {
    thread_local! {
        static DIRECTORY: OnceCell<Directory> = const { OnceCell::new() };
    }
    DIRECTORY.with(|dir| run(&dir.get_or_init(Directory::create).0, input));
}
