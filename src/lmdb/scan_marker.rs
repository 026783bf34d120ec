//! The marker file `WALK` tells a starting node to check every page of LMDB's file, because the previous process may
//! have crashed on a damaged page.
//!
//! LMDB trusts the pages of its file, so reading a damaged page can kill the process. A starting node therefore checks
//! the pages first. For a large file the check takes long, so it runs only if the marker asks for it.
//!
//! The marker comes from the *full scan*, in which a running node reads every page through LMDB. The scan creates the
//! marker before it begins, and removes the marker when it ends. If the process dies in between, the next start finds
//! the marker.
//!
//! Sending a snapshot and writing a backup read all pages too, but they do not set the marker. Both take long, so a
//! leader may be killed during one of them for an unrelated reason. The marker would then delay its restart with a
//! check of the whole file, just when another member needs its snapshot. The daily full scan finds a damaged page
//! anyway.

use super::audit;
use super::errors::cannot;
use crate::error::Fault;
use crate::util::poison::IgnorePoison;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

/// The name of the marker file.
pub(super) const WALK: &str = "WALK";

// The length of the marker file encodes one of the three states below. Changing the length needs no disk space.

/// A full scan is running.
const SCANNING: u64 = 0;
/// A starting node is checking all pages, because the previous process ended during a full scan.
const CHECKING: u64 = 1;
/// A starting node has checked all pages, and has found a damaged page.
const DAMAGED: u64 = 2;

/// Checks the pages of a file before LMDB maps it. If the marker says that a page may be damaged, the check covers
/// every page of a file of any size.
pub(super) fn check_pages(dir: &Path, file: &Path) -> Result<(), Fault> {
    let marker = dir.join(WALK);
    let mark = |length| File::options().write(true).open(&marker).and_then(|it| it.set_len(length));
    let marked = fs::metadata(&marker).ok().map(|found| found.len());
    let is_suspect = matches!(marked, Some(SCANNING | DAMAGED));
    if marked == Some(SCANNING) {
        // The check of all pages can take so long that an operator kills the process. In that case the next start finds
        // `CHECKING`, and skips the long check.
        let _ = mark(CHECKING);
    }
    let depth = if is_suspect { audit::Depth::All } else { audit::Depth::Small };
    let checked = audit::audit(file, depth);
    match &checked {
        Err(audit::Finding::Wrong(_)) if is_suspect => drop(mark(DAMAGED)),
        Err(audit::Finding::Io(_)) if is_suspect => drop(mark(SCANNING)),
        _ => drop(fs::remove_file(&marker)),
    }
    checked.map_err(|finding| match finding {
        audit::Finding::Wrong(what) => Fault::damaged(format!("{}: {what}", file.display())),
        audit::Finding::Io(error) => cannot("open", file)(error),
    })
}

/// A guard that keeps the marker file in place while a full scan runs. Several scans may run at once; the last one to
/// end removes the marker.
#[derive(Debug)]
pub(crate) struct ScanMarker {
    file: PathBuf,
    running: ScanCount,
}

/// The number of full scans of an environment that are running.
pub(crate) type ScanCount = Arc<Mutex<usize>>;

/// Creates the marker file before a scan of all pages, so that a crash during the scan is noticed at the next start.
pub(crate) fn mark_full_scan<T>(env: &heed::Env<T>, running: &ScanCount) -> ScanMarker {
    let file = env.path().join(WALK);
    let mut count = running.lock().ignore_poison();
    if *count == 0 {
        // Ignore a failed write: the scan then runs without a marker, and if the process dies during the scan, the next
        // start does not check all pages.
        let _ = super::modes::create_file(&file);
    }
    *count += 1;
    ScanMarker { file, running: Arc::clone(running) }
}

impl Drop for ScanMarker {
    fn drop(&mut self) {
        // Hold the lock until the marker is removed. Otherwise this thread could remove the marker that a new scan has
        // just set.
        let mut count = self.running.lock().ignore_poison();
        *count -= 1;
        if *count == 0 {
            let _ = fs::remove_file(&self.file);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{DATA, Options, Sync, close, open};
    use super::*;
    use std::os::unix::fs::FileExt;
    use std::time::Duration;

    const SMALL: Options =
        Options { map_bytes: 16 << 20, tables: 1, readers: 8, sync: Sync::LastCommitMayBeLost };

    /// Without the check of all pages, a damaged page could kill the process again after each start.
    #[test]
    fn a_crash_during_a_full_scan_makes_the_next_start_check_all_pages() {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { map_bytes: 512 << 20, ..SMALL };
        let env = open(dir.path(), options).unwrap();
        let made = env.create_databases_and_commit(env.write_txn().unwrap(), |opener, txn| {
            let table: heed::Database<'_, heed::types::Bytes, heed::types::Bytes> =
                opener.create_database(txn, Some("t"))?;
            table.put(txn, b"a key", b"a value")?;
            Ok::<_, heed::Error>(heed::CommitOrAbort::<_, ()>::Commit(()))
        });
        made.unwrap();
        let running = ScanCount::default();
        let (one, other) = (mark_full_scan(&env, &running), mark_full_scan(&env, &running));
        drop(one);
        assert!(dir.path().join(WALK).exists(), "the other scan is running");
        drop(other);
        assert!(!dir.path().join(WALK).exists());
        assert!(close(env, Duration::from_secs(5)));
        // Make the file so large that `open` checks its pages only if the marker is set.
        let path = dir.path().join(DATA);
        File::options().write(true).open(&path).unwrap().set_len(300 << 20).unwrap();
        let file = File::options().read(true).write(true).open(&path).unwrap();
        let mut whole = vec![0; 1 << 16];
        file.read_exact_at(&mut whole, 0).unwrap();
        let at = whole.windows(5).position(|window| window == b"a key").unwrap();
        // Damage the field of the page head that says where the page's free space begins.
        let at = at / 4096 * 4096 + 12;
        file.write_all_at(&[whole[at] ^ 0x80], at as u64).unwrap();
        let env = open(dir.path(), options).unwrap();
        let _crashed = std::mem::ManuallyDrop::new(mark_full_scan(&env, &running));
        assert!(close(env, Duration::from_secs(5)));
        for _ in 0..2 {
            assert!(open(dir.path(), options).unwrap_err().is_of_tables());
        }
        // If a process was killed during the full check, the next start does not repeat it.
        fs::write(dir.path().join(WALK), [0]).unwrap();
        assert!(close(open(dir.path(), options).unwrap(), Duration::from_secs(5)));
        fs::write(dir.path().join(WALK), []).unwrap();
        file.write_all_at(&whole[at..=at], at as u64).unwrap();
        open(dir.path(), options).unwrap();
        assert!(!dir.path().join(WALK).exists(), "an undamaged file needs no marker");
    }
}
