//! Keeps a replica from founding a first group with options that only an existing group may have,
//! such as a weak secret.

use super::ReplicaDriver;
use crate::anchor::AnchorSlot;
use crate::error::Result;

impl ReplicaDriver {
    /// Call this before founding a group that has no predecessor.
    pub(in crate::replica) fn check_new_group(&self) -> Result<()> {
        // A replica that has served only replaces its group, and a restored backup is a recovery.
        if self.shared.has_been_ready() || self.restored.is_some() {
            return Ok(());
        }
        self.options.check_new_group()
    }

    /// Fails at the start if the anchor is unused. The check at the claim would come a permit later.
    pub(super) async fn check_unused_anchor(&self) -> Result<()> {
        let (Some(anchor), Err(refusal)) = (self.anchor(), self.check_new_group()) else {
            return Ok(());
        };
        // The peers, or this replica's directory, may have the group.
        let has_had_data = anchor.rules().has_had_data;
        if self.options.has_list() || self.node.is_some() || has_had_data {
            return Ok(());
        }
        // An error of the store leaves the decision to the claim.
        let Ok(record) = anchor.fetch_record().await else { return Ok(()) };
        if record.is_some_and(|(record, _)| record.group.is_some() || !record.waiting.is_empty()) {
            return Ok(());
        }
        match anchor.fetch(AnchorSlot::Backup).await {
            Ok(None) => Err(refusal),
            Ok(Some(_)) | Err(_) => Ok(()),
        }
    }
}
