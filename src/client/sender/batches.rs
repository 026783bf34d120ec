//! Sends concurrent small writes together in one call (a batch). Only the first attempt of a write is batched.
//!
//! A batched write has no timer of its own. Its call ends at the earliest deadline of the batch, so no write waits
//! beyond its deadline. If the call fails, each caller retries its write in calls of its own.

use super::{PendingWrite, RequestSender, time_left};
use crate::api::{Applied, EncodedProposal};
use crate::error::Error;
use crate::wire::{BatchOutcome, BatchSender, Batcher};
use futures::future::BoxFuture;
use std::ops::RangeInclusive;
use tokio::time::Instant;

impl RequestSender {
    /// The batcher that may take `write`. `None` if the write must go alone.
    pub(super) fn batcher_for(&self, write: &PendingWrite) -> Option<&Batcher<Self>> {
        // One write can make its whole batch fail, and only a write with a request id is always safe to retry.
        if write.id.is_none() || !write.proposal.is_small() {
            return None;
        }
        let [saved, unsaved] = self.0.writes.batchers.as_ref()?;
        Some(if self.0.flags.is_unsaved { unsaved } else { saved })
    }
}

impl BatchSender for RequestSender {
    type Request = EncodedProposal;
    type Answer = Applied;

    fn size(proposal: &EncodedProposal) -> (usize, usize) {
        (1, proposal.call_bytes())
    }

    fn send(
        &self,
        proposals: Vec<EncodedProposal>,
        deadlines: RangeInclusive<Instant>,
    ) -> BoxFuture<'_, Vec<BatchOutcome<Applied>>> {
        Box::pin(async move {
            let count = proposals.len();
            match self.propose_all(proposals, Some(time_left(*deadlines.start()))).await {
                Ok(outcomes) => outcomes.into_iter().map(Some).collect(),
                Err(error) if error.may_have_applied() || error.is_retryable_soon() => {
                    vec![Some(Err(error)); count]
                }
                // One invalid write can fail the whole call. `None` tells each caller to resend its write unbatched.
                Err(_) => vec![None; count],
            }
        })
    }

    fn closed(&self) -> Error {
        self.0.runtime.closed().unknown_outcome()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::{Call, Command};
    use crate::client::runtime::RuntimeHandle;
    use crate::client::sender::{BATCH_TIME_MIN, CallTarget, Service, SharedWrites};
    use crate::error::Reason;
    use tokio::runtime::Handle;

    #[tokio::test(start_paused = true)]
    async fn a_batch_uses_its_earliest_deadline_and_is_split_only_after_a_permanent_refusal() {
        for (error, is_passed_on) in [
            (Error::new(Reason::TtlTooLarge), false),
            (Error::new(Reason::NoLeader), true),
            (Error::new(Reason::Malformed { what: "answer".into() }).unknown_outcome(), true),
        ] {
            let answer = error.clone();
            let service = Service::new(tower::service_fn(move |call: Call| {
                assert_eq!(call.timeout, BATCH_TIME_MIN);
                std::future::ready(Err(answer.clone()))
            }));
            let runtime = RuntimeHandle::new(Handle::current());
            let writes = SharedWrites::batching(service, &runtime, CallTarget::Remote);
            let batcher = &writes.batchers.as_ref().unwrap()[0];
            let write = |part| {
                batcher.submit(
                    Command::Revoke(7.into()).into(),
                    Instant::now() + BATCH_TIME_MIN * part,
                )
            };
            for outcome in futures::future::join_all([2, 1].map(write)).await {
                let reason = outcome.map(|outcome| outcome.unwrap_err().reason().clone());
                assert_eq!(reason.as_ref(), is_passed_on.then_some(error.reason()));
            }
        }
    }
}
