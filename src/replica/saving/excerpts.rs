//! Makes and checks the data of an anchor's saved state, which has the format of a backup.

use crate::anchor::objects::{AnchorError, DataPosition};
use crate::api::level::Level;
use crate::api::locate::LastEntry;
use crate::error::{Error, Fault};
use crate::member::backup::stopped_member::{has_entry, last_entry};
use crate::member::local_member::LocalMember;
pub(crate) use crate::mvcc::{BackupOrigin, ChangedRows, Excerpt, ExcerptOptions, keys_of_backup};
use crate::mvcc::{BackupVerifier, LogPosition, View};
use crate::raft::{calls, run_blocking};
use crate::types::{AnchorUsage, BackupInfo};
use futures::future::BoxFuture;

impl LocalMember {
    /// The data after all entries that are committed now, and the last of those entries.
    pub(in crate::replica) async fn excerpt(
        &self,
        bytes_max: usize,
    ) -> Result<(LastEntry, Excerpt), Error> {
        let origin = BackupOrigin::new(self.identity.group, self.bootstrap.name());
        self.excerpt_for(origin, bytes_max).await
    }

    /// The same, labelled as data of the group `origin`.
    pub(in crate::replica) fn excerpt_for(
        &self,
        origin: BackupOrigin,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<(LastEntry, Excerpt), Error>> {
        Box::pin(async move {
            self.catch_up().await?;
            self.read_whole_state(bytes_max, move |view, options| view.excerpt(&origin, options))
                .await
        })
    }

    /// The size of [`Self::excerpt`].
    pub(in crate::replica) async fn usage(
        &self,
        bytes_max: usize,
    ) -> Result<(LastEntry, AnchorUsage), Error> {
        self.catch_up().await?;
        self.applied_usage(bytes_max).await
    }

    /// The same for the entries that this member has applied. It needs no leader.
    pub(in crate::replica) async fn applied_usage(
        &self,
        bytes_max: usize,
    ) -> Result<(LastEntry, AnchorUsage), Error> {
        self.read_whole_state(bytes_max, View::usage).await
    }

    fn read_whole_state<T: Send + 'static>(
        &self,
        bytes_max: usize,
        read: impl FnOnce(&View, &ExcerptOptions<'_>) -> Result<T, Fault> + Send + 'static,
    ) -> BoxFuture<'_, Result<(LastEntry, T), Error>> {
        Box::pin(async move {
            let view = self.state.flushed_view().await.map_err(|fault| self.state.fail(fault))?;
            let last = last_entry(view.applied());
            let sessions = self.sessions();
            let read = move || read(&view, &ExcerptOptions { is_session: &sessions, bytes_max });
            Ok((last, run_blocking(read).await??))
        })
    }

    pub(in crate::replica) fn position_of(&self, entry: LogPosition) -> DataPosition {
        DataPosition::new(self.origin(), last_entry(Some(entry)))
    }

    /// On the leader: the position that a save has to reach to have all changes outside sessions.
    /// `None` if each save of this leadership has them.
    pub(in crate::replica) fn needed_position(&self) -> Option<DataPosition> {
        self.state.journal.needed().map(|entry| self.position_of(entry))
    }

    /// Whether this member has `entry`. `None` if the member has failed.
    pub(in crate::replica) fn has_entry(&self, entry: LastEntry) -> BoxFuture<'_, Option<bool>> {
        Box::pin(async move {
            let in_log = calls::log_id_at(&self.raft, entry.index).await.ok()?;
            Some(has_entry(entry, in_log, self.state.version().ok()?.applied()))
        })
    }
}

/// Verifies that this version can restore `backup`. The checksum of the anchor's object was right,
/// so an error means that a newer version has written it.
pub(crate) fn verified(backup: &[u8]) -> Result<BackupInfo, AnchorError> {
    let mut verifier = BackupVerifier::new();
    verifier.inspect(backup).and_then(|()| verifier.info()).map_err(|error| {
        AnchorError::Refused(format!(
            "this version of quorate cannot restore the anchor's saved state: {error}. Run the \
             version that has written it"
        ))
    })
}

/// Whether the group of `backup` has answered each write only when its anchor had it.
pub(crate) fn has_saved_writes(backup: &[u8]) -> bool {
    let mut verifier = BackupVerifier::new();
    let level = verifier.inspect(backup).and_then(|()| verifier.level());
    level.is_ok_and(|level| level >= Level::SAVED_WRITES)
}
