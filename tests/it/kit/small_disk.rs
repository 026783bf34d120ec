//! Runs a test in a process of its own, on a disk of a few MiB that the test can fill.
//!
//! ```text
//! test ── [`enter`] ──▶ unshare: a user and a mount namespace ─▶ mount: a file system in memory ─▶ the same test again
//!      ◀── exit status: if a signal kills the process, only this test fails
//! ```
//!
//! Only that process sees the mount, and it is removed with the process. This needs no rights if the system allows
//! users to create namespaces. A test that uses it has `#[needs(mount_namespaces)]`.

use super::alone::run;
use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::Command;

const PLACE: &str = "QUORATE_TEST_SMALL_DISK";
/// Mounts the disk, and then runs the program in the remaining arguments.
const MOUNT: &str = r#"mount -t tmpfs -o "size=$1" quorate "$2" && shift 2 && exec "$@""#;
/// The process is killed after so many seconds.
const SECONDS: &str = "240";

/// Returns the disk if this is the process on the small disk. Otherwise runs the test in such a process, checks that it
/// has passed, and returns nothing.
pub(crate) fn enter(test: &str, size: &str) -> Option<Disk> {
    if let Some(place) = std::env::var_os(PLACE) {
        return Some(Disk(place.into()));
    }
    let place = tempfile::tempdir().unwrap();
    let mut command = Command::new("unshare");
    command.args(["--map-root-user", "--mount", "timeout", "--signal=KILL", SECONDS]);
    command.args(["sh", "-c", MOUNT, "sh", size]).arg(place.path());
    command.arg(std::env::current_exe().unwrap());
    run(command.env(PLACE, place.path()), test);
    None
}

/// A small disk.
pub(crate) struct Disk(PathBuf);

impl Disk {
    /// The path of a directory on the disk. It is not created.
    pub(crate) fn dir(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Fills the disk, except for `left` bytes.
    pub(crate) fn fill_but(&self, left: usize) {
        let filler = self.0.join("filler");
        let mut file = File::create(&filler).unwrap();
        let piece = [1; 4096];
        let mut written = 0;
        while file.write_all(&piece).is_ok() {
            written += piece.len();
        }
        file.set_len(written.saturating_sub(left) as u64).unwrap();
    }

    /// Frees the space that was filled.
    pub(crate) fn free(&self) {
        fs::remove_file(self.0.join("filler")).unwrap();
    }
}
