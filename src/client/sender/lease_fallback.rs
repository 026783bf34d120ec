//! Keeps a time to live working while the group is below the level of deadlines, as during a rolling
//! upgrade from 0.2. The write is refused there, and is sent again with its keys on
//! [shared leases](super::shared_leases).
//!
//! Invariant: the second form of the write has the request id of the first. An earlier attempt of the
//! first may still be on its way to a group that raises its level, and only one of them may apply.

use super::retry::{WriteRetry, attempt_timeout};
use super::shared_leases::FoundLease;
use super::{PendingWrite, RequestSender};
use crate::api::{Applied, Command, DeadlineUse, EncodedProposal};
use crate::error::{Error, MissingRight, Reason, Result};
use crate::types::{LeaseId, PutDeadline};
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use std::time::Duration;
use tokio::time::Instant;

impl RequestSender {
    /// Sends a write that the group has answered with `refusal` again, with a lease for each duration.
    pub(super) fn propose_on_leases(
        &self,
        mut write: PendingWrite,
        mut retry: WriteRetry,
        refusal: Error,
    ) -> BoxFuture<'_, Result<Applied>> {
        Box::pin(async move {
            let original = write.proposal.clone();
            let times = durations_in(&original);
            let mut denials = 0;
            loop {
                let leases = self.find_leases(&times, &write).await;
                // A grant with an unknown outcome has not written the key.
                let leases =
                    leases.map_err(|error| self.final_error(retry.give_up(&error), write.total))?;
                write.proposal = with_leases(&original, &leases);
                // Only this client's clock could turn a moment into the time of a lease.
                if write.proposal.summary.deadlines == DeadlineUse::Moments {
                    return Err(refusal);
                }
                let error = match self.send_until_answered(&mut write, &mut retry).await {
                    Err(error) if !error.may_have_applied() => error,
                    outcome => return outcome,
                };
                let refused = match *error.reason() {
                    Reason::LeaseNotFound { lease } | Reason::LeaseFull { lease, .. } => lease,
                    // The lease belongs to an earlier login of this client. A new lease belongs to the present one.
                    Reason::PermissionDenied { needs: MissingRight::Lease(lease), .. }
                        if denials < times.len() =>
                    {
                        denials += 1;
                        lease
                    }
                    _ => return Err(error),
                };
                // A transaction can also name leases of the application.
                if !leases.contains(&refused) {
                    return Err(error);
                }
                self.0.writes.leases.forget(refused);
                // The group has stored that refusal as the answer to the id.
                write.id = None;
                write.id = self.request_id(write.deadline, write.total).await?;
                retry = WriteRetry::new(self.0.target, write.total);
            }
        })
    }

    async fn find_leases(&self, times: &[Duration], write: &PendingWrite) -> Result<Vec<LeaseId>> {
        let mut leases = Vec::new();
        let mut last_error = None;
        for time in times {
            let found = select_biased! {
                found = self.find_lease(*time, write.total, &mut last_error).fuse() => Some(found?),
                () = self.sleep_until(write.deadline).fuse() => None,
            };
            leases.push(found.ok_or_else(|| last_error.take().unwrap_or(self.late(write.total)))?);
        }
        Ok(leases)
    }

    /// Returns a lease that lives at least `time` from now on. `total` is the timeout of the write.
    async fn find_lease(
        &self,
        time: Duration,
        total: Duration,
        last_error: &mut Option<Error>,
    ) -> Result<LeaseId> {
        let leases = &self.0.writes.leases;
        let mut has_set_floor = false;
        loop {
            let grant = match leases.find(self.0.caller, time, |ttl| self.clone().grant(ttl, total))
            {
                FoundLease::Granted(id) => return Ok(id),
                FoundLease::Pending(grant) => grant,
            };
            let error = match grant.clone().await {
                Ok(id) => return Ok(id),
                Err(error) => error,
            };
            leases.forget_grant(&grant);
            match *error.reason() {
                Reason::TtlTooSmall { floor } if !has_set_floor => {
                    leases.set_floor(floor);
                    has_set_floor = true;
                }
                Reason::LeaseExists { .. } => {}
                _ if error.is_retryable_soon() || error.reason().is_of_anchor() => {
                    *last_error = Some(error);
                    self.sleep(GRANT_PAUSE).await;
                }
                _ => return Err(error),
            }
        }
    }

    /// The grant has no request id, because the writes that wait for it may hold them all. If its answer
    /// is lost, an unused lease stays until it expires.
    fn grant(self, ttl: Duration, total: Duration) -> BoxFuture<'static, Result<LeaseId>> {
        Box::pin(async move {
            let id = self.0.runtime.next_plain_lease();
            let mut proposal = EncodedProposal::from(Command::Grant { id: Some(id), ttl });
            proposal.caller = self.0.caller;
            proposal.flags = self.0.flags;
            let total = attempt_timeout(total, total);
            let write =
                PendingWrite { proposal, id: None, total, deadline: Instant::now() + total };
            self.propose_alone(write, None).await.map(|_| id)
        })
    }
}

/// The pause after a grant that has failed.
const GRANT_PAUSE: Duration = Duration::from_millis(10);

fn durations_in(proposal: &EncodedProposal) -> Vec<Duration> {
    let mut times = Vec::new();
    proposal.with_edited_puts(&mut |put| {
        if let Some(PutDeadline::After(time)) = put.deadline {
            times.push(time);
        }
    });
    times
}

/// `leases` has one lease for each of the [durations](durations_in).
fn with_leases(proposal: &EncodedProposal, leases: &[LeaseId]) -> EncodedProposal {
    let mut leases = leases.iter().copied();
    proposal.with_edited_puts(&mut |put| {
        if put.deadline.take_if(|deadline| matches!(deadline, PutDeadline::After(_))).is_some() {
            put.lease = leases.next();
        }
    })
}
