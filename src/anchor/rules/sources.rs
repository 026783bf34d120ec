//! The data with which a recovered group may begin.

use super::{AnchorRules, ClaimReason, ClaimSource};
use crate::anchor::objects::{AnchorError, AnchorRecord, DataPosition};
use crate::api::founding::{LeaseDeadlines, Tail};
use crate::fault::{Mutant, mutant};

impl AnchorRules {
    /// Fails if the anchor is empty, although the record or this replica's directory shows that the
    /// group has had data. Call it only if the replica has no data either.
    pub(crate) fn check_empty_start(&self) -> Result<(), AnchorError> {
        self.record().map_or(Ok(()), check_empty_anchor)?;
        let is_blank = self.record().is_some_and(|record| record.group.is_none());
        // A first founder that has crashed before its first save has retired files too.
        let has_had_data = self.has_had_data || (self.has_retired_files && is_blank);
        if !has_had_data || self.is_adopting {
            return Ok(());
        }
        let text = "this replica has had data, but the anchor is empty, as after a dropped table \
                    or with a wrong address: correct the address, restore the store, or start a \
                    replica that still has its data. A directory retired-<time> in a replica's \
                    data directory may have the data: see \"Data is missing\" in the manual. To go \
                    on without it, run `quorate anchor accept-loss`";
        Err(AnchorError::Refused(text.to_owned()))
    }

    /// Whether data of `group`, or of a restored directory for `None`, would be the first data of
    /// the anchor.
    pub(crate) fn is_new_to_anchor(&self, group: Option<u128>) -> bool {
        let Some(seen) = &self.seen else { return false };
        let is_empty = seen.saved_state == Some(None) && seen.record.saved.is_none();
        is_empty && !group.is_some_and(|group| seen.record.names(group))
    }

    /// Whether the anchor has no saved state, and no group renews the record and could write one.
    pub(crate) fn is_left_empty(&self) -> bool {
        self.current().is_some_and(|seen| seen.saved_state == Some(None) && seen.is_unrenewed())
    }
}

/// For an anchor without a saved state: fails if the group of `record` has had data nevertheless.
pub(crate) fn check_empty_anchor(record: &AnchorRecord) -> Result<(), AnchorError> {
    if !record.has_unsaved_origin() {
        return Ok(());
    }
    let text = "the anchor's group has had data, but has not saved it: start the replica that \
                still has its directory, or restore a backup. A directory retired-<time> there may \
                have the data: see \"Data is missing\" in the manual. To go on without it, run \
                `quorate anchor accept-loss`";
    Err(AnchorError::Refused(text.to_owned()))
}

/// Rule 4: chooses the newer of the claimant's own data and the saved state. The saved state has to
/// be read after `record`. Fails if both lack a saved write.
pub(crate) fn choose_source(
    record: &AnchorRecord,
    own: Option<DataPosition>,
    saved_state: Result<Option<DataPosition>, AnchorError>,
) -> Result<ClaimSource, AnchorError> {
    if mutant(Mutant::ClaimsWithOlderData) {
        // Any data of the claimant wins, however old.
        if own.is_some() {
            return Ok(ClaimSource::OwnData);
        }
    }
    let has_saved_writes = record.saved.is_some() && own >= record.saved;
    let saved_state = match saved_state {
        Err(AnchorError::DamagedSavedState) if has_saved_writes => None,
        saved_state => saved_state?,
    };
    if own.max(saved_state) < record.saved {
        let text = "the anchor's saved state is missing, or lacks saved writes: put it back, \
                    start a replica that still has its directory, or go on without those writes \
                    with `quorate anchor accept-loss`. After a shutdown, a replica's directory \
                    retired-<time> may have them: see \"Data is missing\" in the manual";
        return Err(AnchorError::Refused(text.to_owned()));
    }
    Ok(match saved_state {
        _ if own > saved_state => ClaimSource::OwnData,
        Some(_) => ClaimSource::SavedState,
        None => ClaimSource::Empty,
    })
}

/// What a recovered group does with the tail of the claimant's log, which belongs to `group`.
///
/// The tail is the entries that the claimant does not know to be committed. Under rule 4, a later
/// leader may have acknowledged other writes with the same revisions, so the recovered group drops
/// the tail and reports the loss. It keeps the entries up to `saved`, because a leader saves only
/// committed entries. If the claimant knows of commits up to 90, its log ends at 100 and 95 is
/// saved, it keeps the entries up to 95. [`choose_source`] refuses data that lacks the saved
/// position.
pub(crate) fn tail(reason: ClaimReason, saved: Option<DataPosition>, group: u128) -> Tail {
    match reason {
        ClaimReason::Expired => Tail::DropAfter(saved.and_then(|saved| saved.entry_of(group))),
        ClaimReason::NeededVoter | ClaimReason::Closed => Tail::Keep,
    }
}

/// What a recovered group does with the deadlines of leases, if [`choose_source`] has accepted its
/// data.
pub(crate) fn lease_deadlines(reason: ClaimReason, record: &AnchorRecord) -> LeaseDeadlines {
    match reason {
        ClaimReason::NeededVoter | ClaimReason::Closed => LeaseDeadlines::Keep,
        ClaimReason::Expired if record.saved.is_some() => LeaseDeadlines::KeepIfSaved,
        // The record was deleted, so nothing shows that the data has the latest save.
        ClaimReason::Expired => LeaseDeadlines::Restart,
    }
}
