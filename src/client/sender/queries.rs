//! Sends reads, and other requests that are safe to repeat.

use super::retry::{CallTarget, ReadDecision, after_remote_read, attempt_timeout};
use super::{Freshness, RequestSender, time_left};
use crate::api::{Query, Request, Response};
use crate::client::answers::unexpected;
use crate::client::runtime::yield_now;
use crate::error::Result;
use crate::fault::{Mutant, mutant};
use crate::types::{Consistency, Revision, TxnOp, TxnOutcome};
use crate::util::backoff::Backoff;
use futures::future::BoxFuture;
use std::cell::Cell;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;
use tower::retry::budget::Budget;

/// A task that reads yields to its executor after this many reads, counted per thread. A member in this process answers
/// most reads at once, so a task that only reads would otherwise block other tasks, and not even notice its own
/// timeout.
const READS_BEFORE_YIELD: u32 = 64;

thread_local! {
    static READS: Cell<u32> = const { Cell::new(0) };
}

impl RequestSender {
    /// The service that takes this sender's calls.
    pub(crate) fn service(&self) -> super::Service {
        self.0.service.clone()
    }

    /// Sends a request that is safe to repeat. If the service is remote, the client retries after transient errors
    /// until the timeout.
    pub(in crate::client) async fn call_with_retry(
        &self,
        request: Request,
        timeout: Option<Duration>,
    ) -> Result<Response> {
        let total = self.timeout_or_default(timeout);
        let failure = |error| self.final_error(error, total);
        // A member in this process retries reads itself.
        if self.0.target == CallTarget::Local {
            return self.call(request, timeout).await.map_err(failure);
        }
        let mut deadline = Instant::now() + total;
        let mut backoff = Backoff::retry();
        self.0.retry_budget.deposit();
        // The attempts come before this wait, because a member answers some requests alone.
        let mut first_group = self.first_group(timeout);
        loop {
            let wait = attempt_timeout(total, time_left(deadline));
            let error = match self.call(request.clone(), Some(wait)).await {
                Ok(response) => return Ok(response),
                Err(error) => error,
            };
            let left = time_left(deadline);
            match after_remote_read(&error, &mut backoff, left, &*self.0.retry_budget) {
                ReadDecision::Retry { pause } => self.sleep(pause).await,
                ReadDecision::Fail => return Err(failure(error)),
                ReadDecision::OutOfTime => {
                    // The default timeout begins only when the process has its first group.
                    let Some(first_group) = first_group.take() else { return Err(failure(error)) };
                    first_group.await?;
                    deadline = Instant::now() + total;
                }
            }
        }
    }

    /// Runs a read-only transaction, without writing a log entry.
    pub(crate) async fn query(
        &self,
        txn: TxnOp,
        fresh: Freshness,
        timeout: Option<Duration>,
    ) -> Result<TxnOutcome> {
        let reads = READS.get().wrapping_add(1);
        READS.set(reads);
        if reads.is_multiple_of(READS_BEFORE_YIELD) {
            yield_now().await;
        }
        let Freshness { consistency, mut revision_min } = fresh;
        if consistency == Consistency::Serializable {
            // Members apply the log at different speeds. So the read demands the newest revision that the client has
            // seen. Otherwise a lagging member could return an older state than an earlier read did.
            let mut seen = self.0.revision_seen.load(Ordering::Relaxed);
            if mutant(Mutant::SeenRevisionNotSent) {
                seen = 0;
            }
            revision_min = revision_min.max((seen > 0).then(|| Revision::from(seen)));
        }
        crate::client::recipe_keys::check_names(&txn, self.0.namespace.bytes())?;
        let txn = self.0.namespace.txn(txn)?;
        let request = Request::Query(Query { txn, consistency, revision_min });
        match self.call_with_retry(request, timeout).await? {
            Response::Query(outcome) => {
                self.observe_revision(outcome.revision);
                Ok(self.0.namespace.outcome(outcome))
            }
            other => Err(unexpected(&other)),
        }
    }

    /// The current revision of the group, confirmed by a quorum.
    pub(crate) fn revision(&self, timeout: Option<Duration>) -> BoxFuture<'_, Result<Revision>> {
        Box::pin(async move {
            let outcome = self.query(TxnOp::default(), Freshness::default(), timeout).await?;
            Ok(outcome.revision)
        })
    }
}
