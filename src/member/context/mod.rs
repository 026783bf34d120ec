//! The context of a running member: its [`LocalMember`], and the state of each subject.
//! [`status`] computes the status and the health from it. [`client_refusal`] says whether it serves
//! clients.

mod client_refusal;
mod status;

use super::admission::Admission;
use super::backup::client_backups::ClientBackups;
use super::backup::dropped_writes::DroppedWrites;
use super::credentials::AuthContext;
use super::integrity::compare::Comparison;
use super::integrity::contradiction::Contradiction;
use super::leases::gathered::RenewalSender;
use super::local_member::LocalMember;
use super::observation::Observation;
use super::space::quota::Space;
use crate::error::Error;
use crate::raft::rate_limit::RateLimiter;
use crate::raft::replication::group_commit::GroupCommit;
use crate::raft::replication::refusals::Refusals;
use crate::wire::Batcher;
use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use tokio::sync::Semaphore;

/// The parts of a running member. It dereferences to the `LocalMember`, which nearly every handler uses.
#[derive(Debug)]
pub(crate) struct MemberContext {
    pub(crate) local: Arc<LocalMember>,
    pub(crate) admission: Admission,
    pub(crate) group_commit: GroupCommit,
    /// Limits how many long reads (of ranges or of many keys) run at a time for remote clients.
    pub(crate) long_reads: Arc<Semaphore>,
    /// Created by the first renewal that waits for others.
    pub(crate) renewals: OnceLock<Batcher<RenewalSender>>,
    pub(crate) refusals: Refusals,
    /// Limits the rate at which snapshots are sent to all other members together.
    pub(crate) rate_limiter: RateLimiter,
    /// Whether the application has set that rate. It then also limits the backups of clients.
    pub(crate) is_rate_fixed: bool,
    pub(crate) space: Arc<Space>,
    pub(crate) comparison: Arc<Comparison>,
    pub(crate) contradiction: Contradiction,
    pub(crate) dropped_writes: DroppedWrites,
    pub(crate) client_backups: ClientBackups,
    pub(crate) observation: Observation,
    pub(crate) auth: AuthContext,
}

impl Deref for MemberContext {
    type Target = LocalMember;

    fn deref(&self) -> &LocalMember {
        &self.local
    }
}

impl MemberContext {
    /// If so many voters refuse this member (e.g. for a wrong group id) that the rest are not a majority, their error.
    pub(crate) fn refused(&self) -> Option<Error> {
        self.refusals.by_too_many(&self.membership().voter_ids().collect())
    }
}
