//! Rule 9 of the [rules](crate::anchor::rules): the swap of the record that makes a save count, and
//! the reading of a saved state together with the changes that follow it.
//!
//! ```text
//! whole save   write the saved state ─▶ swap the record, and drop all changes
//! append                                swap the record, and store one change
//! rewrite      write the saved state ─▶ swap the record, and replace all changes by one
//! reader       read the record ─▶ read the changes ─▶ read the saved state ─▶ merge
//! ```
//!
//! A claim swaps the record too. So it fails unless it has read all saves, and no save of the old
//! group follows it. That needs no clock.

use super::AnchorLink;
use crate::anchor::AnchorSlot;
use crate::anchor::keys::AnchorKeys;
use crate::anchor::objects::{
    AnchorChange, AnchorError, AnchorRecord, DataPosition, SavedState, StoredForm,
};
use crate::anchor::step_limit::STEP_BYTES;
use crate::fault::{Mutant, mutant};
use crate::mvcc::merge_changes;
use crate::util::erased::sort_by_key;
use crate::util::poison::IgnorePoison;
use futures::future::BoxFuture;
use tokio::time::{Instant, sleep};

/// What a change counts at least towards the store's limit, which so bounds their number.
pub(crate) const CHANGE_BYTES_MIN: usize = 512;
/// A renewal of the permit waits for an append, because both swap the record. An append of this size
/// ends within three steps, which are half a permit. The leader saves larger changes with the whole
/// state, beside which renewals go on.
pub(crate) const CHANGE_BYTES_MAX: usize = 2 * STEP_BYTES;
/// How often a save tries to swap the record while other processes write it.
const SWAPS_MAX: u32 = 4;
/// How often an interrupted leader looks whether the other process has made its swap.
const LOOKS_MAX: u32 = 25;

/// A save that waits for its swap of the record.
pub(crate) struct RecordedSave {
    pub(crate) position: DataPosition,
    /// The position that the record has to count as saved so far. `None` after a whole save.
    pub(crate) after: Option<DataPosition>,
    /// The number and the bytes of the change. A whole save has 0, and no bytes.
    pub(crate) number: u32,
    pub(crate) change: Vec<u8>,
}

impl RecordedSave {
    fn check(&self, record: &AnchorRecord) -> Result<(), AnchorError> {
        let away = |text: &str| Err(AnchorError::Away(text.to_owned()));
        if mutant(Mutant::SaveIgnoresRecord) {
            return Ok(());
        }
        if !record.is_open_for(self.position.group.id) {
            return away("the anchor's record does not name this group now");
        }
        let Some(after) = self.after else {
            if mutant(Mutant::LaggingSaverDropsChanges) {
                return Ok(());
            }
            // Only the changes have the later writes, so they must not be dropped.
            let is_behind = record.saved > Some(self.position);
            return if is_behind { away("another replica has saved more") } else { Ok(()) };
        };
        if mutant(Mutant::AppendFollowsAnySave) {
            return Ok(());
        }
        // After the save of another replica, the number of the change may be in use.
        if record.saved == Some(after) { Ok(()) } else { away("another replica has saved since") }
    }
}

impl AnchorLink {
    /// Makes `save` count. Returns whether the next save may be an append.
    pub(crate) async fn record_save(&self, save: &RecordedSave) -> Result<bool, AnchorError> {
        for _ in 0..SWAPS_MAX {
            let turn = self.record_turn.lock().await;
            let known = self.written.lock().ignore_poison().take();
            let (old, version) = match known {
                Some(known) => known,
                None => self.fetch_record().await?.unwrap_or_default(),
            };
            // A renewal replaces a missing record.
            save.check(&old).inspect_err(|_| self.prompted.notify_one())?;
            // The nonce stays, because a save gives no permit.
            let new = AnchorRecord { saved: Some(save.position), ..old.clone() };
            let call = match self.changes_bytes_max {
                0 => self.store.swap(AnchorSlot::Record, Some(version), new.encode()),
                _ => self.store.append(version, new.encode(), save.number, save.change.clone()),
            };
            match self.call_write(call, &new, save.change.len()).await {
                Ok(true) => return Ok(true),
                Ok(false) => drop(turn),
                // Only the answer may be lost. But an earlier leader may have written the same
                // record with other numbers of changes, so no append may follow.
                Err(error @ AnchorError::Away(_)) => {
                    return match self.fetch_record().await {
                        Ok(Some((found, _))) if found == new => Ok(false),
                        _ => Err(error),
                    };
                }
                Err(error) => return Err(error),
            }
            self.give_way(&old).await?;
        }
        Err(AnchorError::Away("other processes keep writing the anchor's record".to_owned()))
    }

    /// If the record has only a new version, another process has interrupted this leader. Waits a
    /// moment for the swap of that process.
    async fn give_way(&self, old: &AnchorRecord) -> Result<(), AnchorError> {
        let time = self.short_pause();
        let end = Instant::now() + time;
        while Instant::now() < end && self.fetch_record().await?.is_some_and(|(now, _)| now == *old)
        {
            sleep(time / LOOKS_MAX).await;
        }
        Ok(())
    }

    /// The saved state with the changes that follow it. If the caller has read the record before,
    /// the result has all that this record counts as saved, unless the store has lost it.
    pub(crate) fn read_saved_state(
        &self,
    ) -> BoxFuture<'_, Result<Option<SavedState>, AnchorError>> {
        Box::pin(async move {
            // In the other order, a whole save could drop the changes of the saved state that was
            // read.
            let mut early = None;
            if mutant(Mutant::SavedStateIsReadFirst) {
                early = Some(self.read_saved_state_alone().await?);
            }
            let changes = self.read_changes().await?;
            let saved_state = match early {
                Some(saved_state) => saved_state,
                None => self.read_saved_state_alone().await?,
            };
            saved_state.map(|saved_state| merged(saved_state, changes, &self.keys)).transpose()
        })
    }

    pub(crate) async fn count_changes(&self) -> Result<usize, AnchorError> {
        self.call(self.store.count_changes()).await
    }

    async fn read_changes(&self) -> Result<Vec<(AnchorChange, StoredForm)>, AnchorError> {
        if self.changes_bytes_max == 0 {
            return Ok(Vec::new());
        }
        let stored = self.transfer(self.store.read_changes(), self.changes_bytes_max).await?;
        let decoded = stored.iter().map(|bytes| AnchorChange::decode(bytes));
        // The data then ends before a damaged change, and the record shows that it lacks writes.
        decoded.filter(|change| *change != Err(AnchorError::DamagedSavedState)).collect()
    }
}

/// Adds the `changes` that follow `saved_state` without a gap. The others are older, or of other
/// groups.
fn merged(
    saved_state: SavedState,
    mut changes: Vec<(AnchorChange, StoredForm)>,
    keys: &AnchorKeys,
) -> Result<SavedState, AnchorError> {
    sort_by_key(&mut changes, |(change, _)| change.from);
    let mut position = saved_state.position;
    let mut rows = Vec::new();
    for (change, form) in changes {
        // Only these are opened, because the others may be sealed for an earlier secret.
        if change.from.group == position.group && (change.from..change.to).contains(&position) {
            let change = match keys.open_change(change, form) {
                Err(AnchorError::DamagedSavedState) => continue,
                opened => opened?,
            };
            position = change.to;
            rows.push(change.rows);
        }
    }
    if rows.is_empty() {
        return Ok(saved_state);
    }
    // All checksums were right, so an error means that a newer version has written them.
    let data = merge_changes(&saved_state.data, &rows).map_err(|fault| {
        AnchorError::Refused(format!(
            "this version of quorate cannot read the anchor's changes: {}. Run the version that \
             has written them",
            fault.reason()
        ))
    })?;
    Ok(SavedState { position, data, ..saved_state })
}
