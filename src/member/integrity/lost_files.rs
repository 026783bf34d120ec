//! Stops a member whose files were deleted, moved or replaced while it runs.
//!
//! The log itself checks its newest file after each sync, so it never acknowledges a write to a lost file. The task in
//! this module checks all files that a restart needs, even while the group is idle.
//!
//! Invariant: before the member deletes a file, it removes the file from its `known_files`. So if a file is found
//! missing and is still listed in `known_files` after that check, something other than the member has deleted it.

use crate::error::Fault;
use crate::lmdb::KnownFile;
use crate::raft::cadence::Cadence;
use crate::raft::directories::known_files;
use crate::raft::log::LogStore;
use crate::raft::run_blocking;
use crate::raft::state::State;
use futures::future::BoxFuture;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Checks the files every second, and fails the member if one is lost. `log_dir` is the separate log directory, if any.
pub(crate) fn watch_files(
    state: Arc<State>,
    log: LogStore,
    log_dir: Option<PathBuf>,
    cadence: Cadence,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        // A simulation uses a simulated disk, so skip the checks.
        if crate::util::world::is_simulated() {
            return;
        }
        // All calls of the file system run on a blocking thread, because the disk may stall.
        let data = state.dir().to_owned();
        let of_log_dir = move || log_dir.map(|log_dir| known_files(&data, &log_dir));
        let Ok(of_log_dir) = run_blocking(of_log_dir).await else { return };
        let list = || {
            let mut files = log.known_files();
            files.extend(state.known_files());
            files.extend(of_log_dir.iter().flatten().cloned());
            files
        };
        while state.check().is_ok() {
            let files = list();
            let Ok(lost) = run_blocking(move || lost_among(files)).await else { return };
            if let Some((_, fault)) = lost.into_iter().find(|(file, _)| list().contains(file)) {
                state.fail(fault);
            }
            cadence.next(CHECK_EVERY).await;
        }
    })
}

fn lost_among(files: Vec<KnownFile>) -> Vec<(KnownFile, Fault)> {
    files.into_iter().filter_map(|file| file.check().err().map(|fault| (file, fault))).collect()
}
