//! Makes and checks the backups that an anchor keeps.

use crate::api::locate::LastEntry;
use crate::erased::boxed;
use crate::error::Error;
use crate::member::local_member::LocalMember;
use crate::mvcc::{BackupOrigin, BackupVerifier, Excerpt, LogPosition};
use crate::raft::run_blocking;
use crate::types::limits::ANCHOR_BYTES_MAX;

impl LocalMember {
    /// The data after all entries that are committed now, unless it is too large, and the last of
    /// those entries.
    #[boxed]
    pub(crate) async fn excerpt(&self) -> Result<(LastEntry, Option<Excerpt>), Error> {
        self.catch_up().await?;
        let origin = BackupOrigin { group: self.identity.group, name: self.bootstrap.name() };
        let view = self.state.flushed_view().await.map_err(|fault| self.state.fail(fault))?;
        let last = last_entry(view.applied());
        let is_session = self.sessions();
        let read = move || view.excerpt(&origin, &is_session, ANCHOR_BYTES_MAX);
        Ok((last, run_blocking(read).await??))
    }
}

/// Verifies that this version can restore `backup`, and returns its revision.
pub(crate) fn verified_revision(backup: &[u8]) -> Result<u64, Error> {
    let mut verifier = BackupVerifier::new();
    verifier.inspect(backup)?;
    Ok(verifier.info()?.revision.get())
}

/// Converts an applied position. A state without one sorts before all others.
pub(crate) fn last_entry(applied: Option<LogPosition>) -> LastEntry {
    let (term, leader, index) = applied.map_or((0, 0, 0), |it| (it.term, it.node, it.index));
    LastEntry { term, leader, index }
}
