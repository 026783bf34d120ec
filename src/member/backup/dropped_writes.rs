//! Keeps the state of a member that differs from its group, as a backup in the data directory. It may
//! have the only copy of acknowledged writes, and the repair is about to replace it.
//!
//! The alarm `WritesDropped` lasts while such a file is there, also over restarts. So only an operator
//! ends it, by moving or deleting the file.

use super::stopped_member::{StoppedMember, send_backup};
use crate::api::founding::Tail;
use crate::error::{Fault, Reason};
use crate::lmdb;
use crate::member::local_member::LocalMember;
use crate::raft::directories::private::DROPPED;
use crate::raft::identity::wall_clock;
use crate::raft::log::LogStore;
use crate::raft::run_blocking;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::cell::OnceCell;
use std::fs;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const CHUNK_BYTES: usize = 512 << 10;
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// Writes the closed state in the locked directory `dir`, with its `log` applied, to a new file there. Blocks.
pub(crate) fn keep(dir: &Path, log: &LogStore, map_bytes: usize) -> Result<(), Fault> {
    let draft = dir.join(DROPPED).with_extension("draft");
    if let Err(fault) = write(&draft, dir, log, map_bytes) {
        _ = fs::remove_file(&draft);
        // Such a state can never be read, and must not hold its repair up. A full disk can be mended.
        if matches!(fault.reason(), Reason::Corrupt { .. } | Reason::AssertionFailed { .. }) {
            tracing::error!(error = %fault, "the state that differs is damaged, and is not kept");
            return Ok(());
        }
        return Err(fault);
    }
    let file = dir.join(format!("{DROPPED}-{}.backup", wall_clock()));
    fs::rename(&draft, &file).map_err(lmdb::cannot("write", &file))?;
    lmdb::sync_directory(dir)
}

fn write(path: &Path, dir: &Path, log: &LogStore, map_bytes: usize) -> Result<(), Fault> {
    let cannot = lmdb::cannot("write", path);
    let (file, failure) = (lmdb::create_file(path).map_err(cannot)?, OnceCell::new());
    let send = |chunk: Bytes| (&file).write_all(&chunk).map_err(|error| failure.set(error)).is_ok();
    let member = StoppedMember::with_open_log(dir, log.clone(), map_bytes)?;
    let sent = member.read_and_close_state(Tail::Renumber, &|| true, |view, origin| {
        send_backup(view, origin, CHUNK_BYTES, &send)
    });
    if let Some(error) = failure.into_inner() {
        return Err(cannot(error));
    }
    sent?;
    lmdb::sync_file(&file).map_err(cannot)
}

/// Whether the data directory of the running member has a file of [`keep`].
#[derive(Clone, Debug, Default)]
pub(crate) struct DroppedWrites(Arc<AtomicBool>);

impl DroppedWrites {
    pub(crate) fn are_kept(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// The task ends when no such file is left, because only a start makes one.
    pub(crate) fn watch_files(self, local: Arc<LocalMember>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let dir = local.state.dir().to_owned();
                match run_blocking(move || kept_files(&dir)).await {
                    Ok(Ok(files)) if files.is_empty() => break,
                    Ok(Ok(files)) if !self.0.swap(true, Ordering::Relaxed) => tracing::error!(
                        node = local.identity.node,
                        ?files,
                        "this member has had writes that the group lacks, and has kept its earlier \
                         state. Read it with `quorate restore`, and move it out of the data \
                         directory to end the alarm"
                    ),
                    // A directory that cannot be listed now leaves the alarm as it is.
                    Ok(_) | Err(_) => {}
                }
                local.cadence.next(CHECK_EVERY).await;
            }
            self.0.store(false, Ordering::Relaxed);
        })
    }
}

fn kept_files(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    let is_kept = |entry: &fs::DirEntry| {
        let name = entry.file_name();
        let time = name.to_str().and_then(|name| {
            name.strip_prefix(DROPPED)?.strip_prefix('-')?.strip_suffix(".backup")
        });
        time.is_some_and(|time| time.parse::<u64>().is_ok())
    };
    Ok(fs::read_dir(dir)?.flatten().filter(is_kept).map(|entry| entry.path()).collect())
}
