//! Makes and checks the backups that an anchor keeps.

use crate::api::locate::LastEntry;
use crate::erased::boxed;
use crate::error::Error;
use crate::member::local_member::LocalMember;
use crate::mvcc::{BackupOrigin, BackupVerifier, Excerpt, LogPosition};
use crate::raft::format::position;
use crate::raft::{LogId, calls, run_blocking};
use crate::types::limits::ANCHOR_BYTES_MAX;

impl LocalMember {
    /// The data after all entries that are committed now, unless it is too large, and the last of
    /// those entries.
    #[boxed]
    pub(crate) async fn excerpt(&self) -> Result<(LastEntry, Option<Excerpt>), Error> {
        self.catch_up().await?;
        let origin = BackupOrigin::new(self.identity.group, self.bootstrap.name());
        let view = self.state.flushed_view().await.map_err(|fault| self.state.fail(fault))?;
        let last = last_entry(view.applied());
        let is_session = self.sessions();
        let read = move || view.excerpt(&origin, &is_session, ANCHOR_BYTES_MAX);
        Ok((last, run_blocking(read).await??))
    }

    /// Whether this member has `entry`. `None` if the member has failed.
    #[boxed]
    pub(crate) async fn has_entry(&self, entry: LastEntry) -> Option<bool> {
        let in_log = calls::log_id_at(&self.raft, entry.index).await.ok()?;
        Some(has_entry(entry, in_log, self.state.version().ok()?.applied()))
    }
}

/// Verifies that this version can restore `backup`, and returns its revision.
pub(crate) fn verified_revision(backup: &[u8]) -> Result<u64, Error> {
    let mut verifier = BackupVerifier::new();
    verifier.inspect(backup)?;
    Ok(verifier.info()?.revision.get())
}

/// Whether a member has `entry`, given the id that it has `in_log` at that index. A purged entry
/// cannot be compared, so it counts.
pub(super) fn has_entry(
    entry: LastEntry,
    in_log: Option<LogId>,
    applied: Option<LogPosition>,
) -> bool {
    match in_log {
        Some(id) => last_entry(Some(position(&id))) == entry,
        None => last_entry(applied).index >= entry.index,
    }
}

/// Converts an applied position. A state without one sorts before all others.
pub(crate) fn last_entry(applied: Option<LogPosition>) -> LastEntry {
    let (term, leader, index) = applied.map_or((0, 0, 0), |it| (it.term, it.node, it.index));
    LastEntry { term, leader, index }
}
