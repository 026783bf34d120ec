//! Keeps data that is too large out of an empty anchor, such as the directory of a solo run or a
//! restored backup. A group that began with it could never save.
//!
//! Data of the group in the record is not refused, and neither is that of a running group which
//! adopts the anchor. These groups have to serve, so that an operator can delete keys.

use super::ReplicaDriver;
use crate::anchor::link::AnchorLink;
use crate::anchor::objects::AnchorError;
use crate::error::{Reason, Result};
use crate::raft::run_blocking;
use futures::FutureExt;

impl ReplicaDriver {
    /// Ends a replica whose claim would be refused. The claim comes only after a permit, and by
    /// then a rollout would have deleted the old process.
    pub(super) async fn check_first_data_at_start(&mut self) -> Result<()> {
        let Some(anchor) = self.roster.anchor.clone() else { return Ok(()) };
        if self.has_measured_first_data || self.shared.has_been_ready() {
            return Ok(());
        }
        if !self.has_first_data(&anchor) {
            return Ok(());
        }
        match self.check_first_data(&anchor).boxed().await {
            Ok(()) => self.has_measured_first_data = true,
            Err(AnchorError::Refused(detail)) => return Err(Reason::BadOption { detail }.into()),
            // The member has failed, which the next probe handles.
            Err(_) => {}
        }
        Ok(())
    }

    fn has_first_data(&self, anchor: &AnchorLink) -> bool {
        let group = self.member().map(|member| member.identity.group);
        let has_data = group.is_some() || self.restored.is_some();
        has_data && !anchor.is_adopting && anchor.rules().is_new_to_anchor(group)
    }

    /// Fails if the replica's data would be the anchor's first, and does not fit.
    pub(super) async fn check_first_data(&self, anchor: &AnchorLink) -> Result<(), AnchorError> {
        if !self.has_first_data(anchor) {
            return Ok(());
        }
        let bytes_max = anchor.bytes_max;
        let files = self.files();
        let measure = async {
            match self.member() {
                Some(member) => Result::<_>::Ok(member.applied_usage(bytes_max).await?.1),
                None => Ok(run_blocking(move || files.restored_usage(bytes_max)).await??),
            }
        };
        let usage = measure.await.map_err(|error| {
            AnchorError::Away(format!("the replica cannot measure its data: {error}"))
        })?;
        if usage.fits() {
            return Ok(());
        }
        Err(AnchorError::Refused(format!(
            "the directory {} does not fit into the anchor: {usage}. No data was changed. Start \
             the service on that directory without the anchor, and delete keys, or use volumes in \
             place of the anchor",
            self.options.dir().display()
        )))
    }
}
