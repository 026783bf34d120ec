//! Reads and writes the saved state, without the changes that follow it.

use super::AnchorLink;
use crate::anchor::objects::{AnchorError, AnchorRecord, DataPosition, SavedState};
use crate::anchor::{AnchorSlot, SwapOutcome};
use crate::api::level::Level;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The saved state in the store, as a writer needs to know it.
#[derive(Default)]
pub(crate) struct FoundSavedState {
    /// `None` if the object is missing.
    pub(crate) version: Option<String>,
    /// `None` if the object is missing or damaged.
    pub(crate) position: Option<DataPosition>,
    /// Also `None` if the secrets of this process no longer open it.
    pub(crate) opened: Option<SavedState>,
}

impl AnchorLink {
    /// Fails if this replica has other secrets than the saved state needs. Its start then ends, and
    /// so does its rollout. It would otherwise show that only as the last replica that is left.
    pub(super) async fn check_keys(&self, record: &AnchorRecord) -> Result<(), AnchorError> {
        if !self.keys.needs_check(record.saved.is_some(), self.short_permit())? {
            return Ok(());
        }
        // A renewal may wait behind this read. A leader checks again before it writes.
        let has_permit = self.rules().has_any_permit(Instant::now());
        let limit = if has_permit { self.period } else { Duration::MAX };
        match timeout(limit, self.fetch_saved_state()).await {
            Ok(Err(AnchorError::OtherSecret)) => Err(AnchorError::OtherSecret),
            _ => Ok(()),
        }
    }

    pub(super) fn read_saved_state_alone(
        &self,
    ) -> BoxFuture<'_, Result<Option<SavedState>, AnchorError>> {
        Box::pin(async move {
            let found = self.fetch_saved_state().await?;
            match found {
                FoundSavedState { version: None, .. } | FoundSavedState { opened: Some(_), .. } => {
                }
                FoundSavedState { position: None, .. } => {
                    return Err(AnchorError::DamagedSavedState);
                }
                FoundSavedState { .. } => return Err(AnchorError::OtherSecret),
            }
            self.rules().note_saved_state(found.position.map(|position| position.group));
            Ok(found.opened)
        })
    }

    pub(crate) async fn saved_state_version(&self) -> Result<Option<String>, AnchorError> {
        self.call(self.store.read_version(AnchorSlot::Backup)).await
    }

    /// Fails for a saved state that this process may not replace.
    pub(crate) fn fetch_saved_state(&self) -> BoxFuture<'_, Result<FoundSavedState, AnchorError>> {
        Box::pin(async move {
            let Some(object) = self.fetch(AnchorSlot::Backup).await? else {
                self.keys.note_missing_saved_state();
                return Ok(FoundSavedState::default());
            };
            let damaged =
                FoundSavedState { version: Some(object.version), ..FoundSavedState::default() };
            let (stored, form) = match SavedState::decode(&object.bytes, &self.name) {
                Err(AnchorError::DamagedSavedState) => return Ok(damaged),
                decoded => decoded?,
            };
            let position = Some(stored.position);
            self.keys.refresh().await;
            match self.keys.open_saved_state(stored, form) {
                Ok(saved_state) => {
                    Ok(FoundSavedState { position, opened: Some(saved_state), ..damaged })
                }
                Err(AnchorError::DamagedSavedState) => Ok(damaged),
                Err(AnchorError::OtherSecret) if self.keys.may_replace_sealed() => {
                    Ok(FoundSavedState { position, ..damaged })
                }
                Err(error) => Err(error),
            }
        })
    }

    pub(crate) fn saved_state_at(&self, position: DataPosition, data: Bytes) -> SavedState {
        SavedState { name: self.name.clone(), position, data }
    }

    /// `level` is that of the data.
    pub(crate) async fn swap_saved_state(
        &self,
        version: Option<String>,
        new: &SavedState,
        level: Level,
    ) -> Result<SwapOutcome, AnchorError> {
        let (bytes, seal) = self.keys.seal_saved_state(new, level)?;
        let size = bytes.len();
        let outcome =
            self.transfer(self.store.swap(AnchorSlot::Backup, version, bytes), size).await?;
        if outcome.is_written() {
            self.keys.note_written(seal);
        }
        Ok(outcome)
    }

    /// Brings the saved state to at least the position of `new`. Never replaces a newer one. The
    /// final save of a closing group replaces one of the same position, which may lack the sessions.
    /// Returns the version of its write, if it has written and the store tells that.
    pub(crate) fn store_saved_state<'a>(
        &'a self,
        new: &'a SavedState,
        level: Level,
        is_last: bool,
    ) -> BoxFuture<'a, Result<Option<String>, AnchorError>> {
        Box::pin(async move {
            let FoundSavedState { version, position, opened } = self.fetch_saved_state().await?;
            if position.is_some_and(|old| old.group > new.position.group) {
                let text = "the anchor has the saved state of a later group, which may still run: \
                            if this lasts, check that no other environment uses this anchor";
                return Err(AnchorError::Refused(text.to_owned()));
            }
            if position > Some(new.position) {
                return Ok(None);
            }
            let saved_state = match opened.as_ref().filter(|old| old.position == new.position) {
                // The stored one may be the final save of a closed group, so only its seal may change.
                Some(old) if !is_last && self.keys.is_seal_outdated(level) => old,
                Some(_) if !is_last => return Ok(None),
                _ => new,
            };
            match self.swap_saved_state(version, saved_state, level).await? {
                SwapOutcome::Written(version) => Ok(version),
                SwapOutcome::Refused => {
                    Err(AnchorError::Away("another replica writes the saved state too".to_owned()))
                }
            }
        })
    }
}
