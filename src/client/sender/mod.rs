//! Sends the requests of a client to the group, and retries them until their deadline.
//!
//! The *service* answers the requests. It is a member in this process, or an RPC *stub* that calls remote members.
//!
//! ```text
//! put, txn ────▶ propose ─────────┬─▶ call ──▶ service ──▶ answers in time       → the answer
//! query ───────▶ call_with_retry ─┘    │          └──────▶ deadline passes first → `DeadlinePassed`; a write may have happened
//!                                      └ request breaks a rule ──────────────────→ the `Reason`; nothing was sent
//! ```
//!
//! Every request reaches the service through [`RequestSender::call`], which checks the request and enforces its
//! deadline. Concurrent small writes share a call for their first attempt ([`batches`]). After a failed attempt, [`retry`]
//! decides what follows, and the loops here carry that out.
//!
//! Invariants
//! - No call takes longer than its timeout. The stub of a remote member ends the call itself. A call to a member in
//!   this process is dropped at the deadline. Under `App`, a request without its own timeout first waits until the
//!   service has a group ([`first_group`]).
//! - Timers belong to the client's runtime, so the application can await a request on any executor. Once that runtime
//!   has ended, every request fails with [`Reason::Closed`] at once.
//! - Retries are limited to a fraction of the requests, so that clients do not overload a group that is in trouble.
//! - A client never reads an older state than it has seen: each serializable read carries the newest revision known to
//!   the client.
//! - A write is applied once, no matter how often it is sent. [`retry`] explains how.

mod batches;
mod builders;
mod first_group;
mod lease_fallback;
mod local_states;
mod queries;
mod registration;
mod retry;
mod shared_leases;

pub(crate) use crate::wire::Service;
pub(super) use builders::request;
pub(super) use local_states::{LocalStates, RequestRules};
pub(crate) use retry::CallTarget;
pub(super) use retry::{ATTEMPT_MIN, resends_membership_change};

use super::answers::{is_closed_without_cause, malformed, unexpected, with_total_wait};
use super::namespace::Namespace;
use super::outage::{Diagnosis, explained};
use super::recipe_keys::check_names;
use super::request_ids::{RequestId, RequestIds};
use super::runtime::RuntimeHandle;
use crate::api::auth::Caller;
use crate::api::{
    self, Applied, Call, Command, EncodedProposal, Request, RequestOrigin, Response, WriteFlags,
};
use crate::error::{Error, Reason, Result};
use crate::types::{Consistency, OpKind, PutOp, Revision, TxnOp, TxnOutcome, limits};
use crate::util::backoff::Backoff;
use crate::wire::{BatchLimits, Batcher};
use futures::future::{BoxFuture, Shared};
use futures::{FutureExt, select_biased};
use retry::{
    FailedAttempt, FailedIn, WriteDecision, WriteRetry, attempt_timeout, resends_idempotent_write,
};
use shared_leases::SharedLeases;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tower::ServiceExt;
use tower::retry::budget::{Budget, TpsBudget};
use tracing::{Instrument, Span};

/// The timeout of a request if the application sets none.
pub(crate) const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// The retry budget allows one retry for every five requests of the last ten seconds, plus ten retries a second.
const BUDGET_TIME: Duration = Duration::from_secs(10);
const BUDGET_PER_SECOND: u32 = 10;
const BUDGET_PART: f32 = 0.2;

/// A write is batched only if it has this much time left, because a batch times out at its earliest deadline.
const BATCH_TIME_MIN: Duration = Duration::from_secs(1);
/// Two batches may be in flight at once, so that the Raft leader's disk is not idle between them.
const BATCH_LIMITS: BatchLimits = BatchLimits {
    calls: 2,
    slow: Duration::from_millis(20),
    slow_calls: 16,
    parts: limits::BATCH_MAX,
};

/// Completes when a group first serves the process. Fails if the service stops before that.
pub(crate) type FirstGroup = Shared<BoxFuture<'static, Result<()>>>;

/// Sends requests to one service. Clones share the newest revision seen, the request ids and the retry budget.
#[derive(Clone)]
pub(crate) struct RequestSender(Arc<SenderParts>);

#[derive(Clone)]
struct SenderParts {
    service: Service,
    runtime: RuntimeHandle,
    /// The timeout of requests that set none.
    timeout: Duration,
    /// The newest revision that this client has seen.
    revision_seen: Arc<AtomicU64>,
    writes: Arc<SharedWrites>,
    target: CallTarget,
    namespace: Namespace,
    retry_budget: Arc<TpsBudget>,
    diagnosis: Option<Diagnosis>,
    first_group: Option<FirstGroup>,
    /// Set if a node makes the requests for a user. Each write names it, because all clients of the node share batches.
    caller: Option<Caller>,
    flags: WriteFlags,
}

/// What the writes of a client share. Each remote client has its own instance; all clients of a node share one.
#[derive(Default)]
pub(crate) struct SharedWrites {
    request_ids: RequestIds,
    /// A call is answered as a whole. So writes that wait for an anchor share the first batcher,
    /// and the others the second.
    batchers: Option<[Batcher<RequestSender>; 2]>,
    leases: SharedLeases,
    local_states: LocalStates,
}

impl SharedWrites {
    /// Creates the shared state with a batcher, which sends small writes to `service` in batches.
    pub(crate) fn batching(
        service: Service,
        runtime: &RuntimeHandle,
        target: CallTarget,
    ) -> Arc<Self> {
        let sender = RequestSender::new(service, runtime.clone(), TIMEOUT_DEFAULT, Arc::default());
        let sender = sender.with(|parts| parts.target = target);
        let batcher = |sender| Batcher::new(sender, BATCH_LIMITS, runtime.tokio().clone());
        Arc::new(Self { batchers: Some([sender.clone(), sender].map(batcher)), ..Self::default() })
    }

    /// Stops batching, and waits until all queued writes have reached the service.
    pub(crate) fn drain(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            for batcher in self.batchers.iter().flatten() {
                batcher.drain().await;
            }
        })
    }
}

/// A write in progress: the encoded proposal, its request id (once assigned) and its deadline.
struct PendingWrite {
    proposal: EncodedProposal,
    id: Option<RequestId>,
    /// The whole timeout of the write. It ends at `deadline`.
    total: Duration,
    deadline: Instant,
}

impl PendingWrite {
    fn time_left(&self) -> Duration {
        time_left(self.deadline)
    }
}

/// How fresh the answer of a read must be.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Freshness {
    pub(crate) consistency: Consistency,
    pub(crate) revision_min: Option<Revision>,
}

impl fmt::Debug for RequestSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RequestSender").field("timeout", &self.0.timeout).finish_non_exhaustive()
    }
}

impl RequestSender {
    pub(crate) fn new(
        service: Service,
        runtime: RuntimeHandle,
        timeout: Duration,
        writes: Arc<SharedWrites>,
    ) -> Self {
        let retry_budget = TpsBudget::new(BUDGET_TIME, BUDGET_PER_SECOND, BUDGET_PART);
        Self(Arc::new(SenderParts {
            service,
            runtime,
            timeout: timeout.min(limits::CALL_TIMEOUT_MAX),
            revision_seen: Arc::default(),
            writes,
            target: CallTarget::Local,
            namespace: Namespace::default(),
            retry_budget: Arc::new(retry_budget),
            diagnosis: None,
            first_group: None,
            caller: None,
            flags: WriteFlags::NONE,
        }))
    }

    fn with(mut self, change: impl FnOnce(&mut SenderParts)) -> Self {
        change(Arc::make_mut(&mut self.0));
        self
    }

    /// Marks the service as the stub of a remote member.
    pub(super) fn remote(self) -> Self {
        self.with(|parts| parts.target = CallTarget::Remote)
    }

    pub(super) fn writing_as(&self, caller: Caller) -> Self {
        self.clone().with(|it| it.caller = Some(caller))
    }

    /// Returns a sender whose writes have the flags that `change` leaves.
    pub(super) fn flagged(&self, change: impl FnOnce(&mut WriteFlags)) -> Self {
        self.clone().with(|it| change(&mut it.flags))
    }

    pub(super) fn explaining(self, diagnosis: Option<Diagnosis>) -> Self {
        self.with(|it| it.diagnosis = diagnosis)
    }

    /// Turns the last attempt's error into the caller's: sets a timeout's duration to `total`, adds an outage's cause.
    pub(super) fn final_error(&self, error: Error, total: Duration) -> Error {
        explained(with_total_wait(error, total), || self.0.diagnosis.as_ref()?())
    }

    pub(crate) fn target(&self) -> CallTarget {
        self.0.target
    }

    /// Returns a sender that adds `prefix` to all keys.
    pub(super) fn within(&self, prefix: &[u8]) -> Self {
        self.clone().with(|it| it.namespace = it.namespace.within(prefix))
    }

    pub(super) fn namespace(&self) -> &Namespace {
        &self.0.namespace
    }

    pub(super) fn local_states(&self) -> &LocalStates {
        &self.0.writes.local_states
    }

    pub(super) fn request_rules(&self) -> RequestRules {
        (self.0.caller, self.0.flags, self.0.timeout)
    }

    pub(crate) fn runtime(&self) -> &RuntimeHandle {
        &self.0.runtime
    }

    /// The tokio runtime on which background tasks of this client run.
    pub(crate) fn tokio(&self) -> &Handle {
        self.0.runtime.tokio()
    }

    /// Whether the client's runtime has ended, so that the client can neither send requests nor renew leases.
    pub(crate) fn has_ended(&self) -> bool {
        self.0.runtime.has_ended()
    }

    /// Whether this process is a forked child of the process that created the client.
    pub(crate) fn is_forked(&self) -> bool {
        self.0.runtime.is_forked()
    }

    /// The error of requests after the runtime has ended, or in a forked process.
    pub(crate) fn closed(&self) -> Error {
        self.0.runtime.closed()
    }

    /// The error to return when a [`Self::sleep`] timer fires: `DeadlinePassed`, or `Closed` if the runtime has ended.
    pub(super) fn late(&self, waited: Duration) -> Error {
        if self.has_ended() { self.closed() } else { Reason::DeadlinePassed { waited }.into() }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.0.timeout
    }

    fn timeout_or_default(&self, timeout: Option<Duration>) -> Duration {
        timeout.unwrap_or(self.0.timeout).min(limits::CALL_TIMEOUT_MAX)
    }

    /// Carries out a transaction: through the log if it can change a key, and as a read otherwise.
    pub(crate) async fn txn(
        &self,
        txn: TxnOp,
        fresh: Freshness,
        timeout: Option<Duration>,
    ) -> Result<TxnOutcome> {
        if txn.is_read_only() {
            return self.query(txn, fresh, timeout).await;
        }
        self.write(txn, timeout).await
    }

    /// Carries out a transaction through the log.
    pub(crate) async fn write(&self, txn: TxnOp, timeout: Option<Duration>) -> Result<TxnOutcome> {
        check_names(&txn, self.0.namespace.bytes())?;
        let command = Command::Txn(self.0.namespace.txn(txn)?);
        match self.propose(command, timeout).await?.expanded() {
            Applied::Txn(outcome) => Ok(self.0.namespace.outcome(outcome)),
            _ => Err(malformed("outcome of a transaction").unknown_outcome()),
        }
    }

    /// Puts a key. Returns the new revision.
    pub(crate) fn put(
        &self,
        put: PutOp,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Revision>> + Send {
        let plain =
            self.0.namespace.is_root().then(|| EncodedProposal::of_plain_put(&put)).flatten();
        let proposal = plain.map_or_else(
            || {
                let txn = TxnOp::single(OpKind::Put(put));
                check_names(&txn, self.0.namespace.bytes())?;
                encode(Command::Txn(self.0.namespace.txn(txn)?))
            },
            Ok,
        );
        self.propose_encoded(proposal, timeout).map(|applied| match applied? {
            Applied::Put { revision } => Ok(revision),
            Applied::Txn(outcome) if outcome.results.len() == 1 => Ok(outcome.revision),
            _ => Err(malformed("outcome of a put").unknown_outcome()),
        })
    }

    /// Proposes a command, and sends it again if its answer is lost. The group applies it once.
    ///
    /// # Errors
    /// The command [may have been applied](Error::may_have_applied) if
    /// - the deadline passed, or this client was shut down, before an attempt was answered;
    /// - an attempt was not answered, and the group has forgotten this client or refuses to register it;
    /// - the answer was lost, and the group has not kept it.
    pub(crate) fn propose(
        &self,
        command: Command,
        timeout: Option<Duration>,
    ) -> impl Future<Output = Result<Applied>> + Send {
        self.propose_encoded(encode(command), timeout)
    }

    /// Implements `propose`. Each write allocates this future, so it must stay small: the large inner futures that a
    /// batched write does not need are boxed.
    async fn propose_encoded(
        &self,
        proposal: Result<EncodedProposal>,
        timeout: Option<Duration>,
    ) -> Result<Applied> {
        let proposal = proposal?;
        self.await_first_group(timeout).await?;
        let total = self.timeout_or_default(timeout);
        let mut write =
            PendingWrite { proposal, id: None, total, deadline: Instant::now() + total };
        if self.has_ended() {
            return Err(self.closed());
        }
        self.0.retry_budget.deposit();
        write.id = match self.0.writes.request_ids.try_next(write.deadline) {
            None => self.request_id(write.deadline, total).await?,
            id => id,
        };
        let origin = write.id.as_ref().map(|id| id.origin(false));
        write.proposal = write.proposal.with_origin(origin);
        write.proposal.caller = self.0.caller;
        write.proposal.flags = self.0.flags;
        let Some(batcher) = self.batcher_for(&write) else {
            return self.propose_alone(write, None).await;
        };
        // The write counts as in flight until it ends, even if it goes alone.
        let (_in_flight, are_others_in_flight) = batcher.begin();
        let now = Instant::now();
        let wait = attempt_timeout(total, write.deadline.saturating_duration_since(now));
        if !are_others_in_flight || wait < BATCH_TIME_MIN {
            return self.propose_alone(write, None).await;
        }
        let answer = batcher.submit(write.proposal.clone(), now + wait);
        let batch_error = match answer.instrument(request_span("propose", wait, origin)).await {
            Some(Ok(applied)) => {
                self.observe_revision(applied.revision());
                return Ok(applied);
            }
            Some(Err(error)) => Some(error),
            None if write.time_left().is_zero() => {
                let late = Reason::DeadlinePassed { waited: total };
                return Err(self.final_error(late.into(), total));
            }
            // The write has had no effect, and no error of its own.
            None => None,
        };
        self.propose_alone(write, batch_error).await
    }

    /// Sends a write in calls of its own, until it is answered or [`WriteRetry`] gives up. `batch_error` is the error of
    /// its first attempt, if that was in a batch.
    fn propose_alone(
        &self,
        mut write: PendingWrite,
        batch_error: Option<Error>,
    ) -> BoxFuture<'_, Result<Applied>> {
        Box::pin(async move {
            let mut retry = WriteRetry::new(self.0.target, write.total);
            let attempts = async {
                if let Some(error) = batch_error {
                    self.prepare_retry(&mut write, &mut retry, error, FailedIn::Batch).await?;
                }
                self.send_until_answered(&mut write, &mut retry).await
            };
            match attempts.await {
                Err(refusal) if *refusal.reason() == Reason::DeadlinesNotSupported => {
                    self.propose_on_leases(write, retry, refusal).await
                }
                outcome => outcome,
            }
        })
    }

    async fn send_until_answered(
        &self,
        write: &mut PendingWrite,
        retry: &mut WriteRetry,
    ) -> Result<Applied> {
        loop {
            let origin = write.id.as_ref().map(|id| id.origin(retry.may_have_applied()));
            if origin != write.proposal.origin() {
                write.proposal = write.proposal.clone().with_origin(origin);
            }
            let wait = retry.attempt_timeout(write.id.is_some(), write.time_left());
            let answer = self.propose_one(write.proposal.clone(), wait).await;
            let (error, failed_in) = match answer {
                Ok(Ok(applied)) => return Ok(applied),
                Ok(Err(error)) => (error, FailedIn::Outcome),
                Err(error) => (error, FailedIn::Call),
            };
            self.prepare_retry(write, retry, error, failed_in).await?;
        }
    }

    /// Carries out what `retry` decides after a failed attempt. Returns when the write is ready for its next attempt,
    /// or with the error for the caller.
    async fn prepare_retry(
        &self,
        write: &mut PendingWrite,
        retry: &mut WriteRetry,
        error: Error,
        failed_in: FailedIn,
    ) -> Result<()> {
        // Whatever becomes of this write, the next one must register the client again.
        if *error.reason() == Reason::ClientForgotten
            && let Some(id) = &write.id
        {
            id.forget_client();
        }
        let attempt = FailedAttempt { error, failed_in, has_id: write.id.is_some() };
        let decision = retry.after(&attempt, write.time_left(), &*self.0.retry_budget);
        let (pause, new_id) = match decision {
            WriteDecision::Retry { pause, new_id } => (pause, new_id),
            WriteDecision::Fail(error) => return Err(self.final_error(error, write.total)),
        };
        if new_id {
            write.id = None;
        }
        // Even a timer of zero would wait for the runtime's next tick.
        if !pause.is_zero() {
            self.sleep(pause).await;
        }
        if self.has_ended() {
            return Err(self.final_error(retry.give_up(&self.closed()), write.total));
        }
        // The application may have polled this future late. After the deadline, the group may have dropped the answer.
        if write.time_left().is_zero() {
            return Err(self.final_error(retry.give_up(&attempt.error), write.total));
        }
        if new_id {
            write.id = self.request_id(write.deadline, write.total).await?;
        }
        Ok(())
    }

    /// Proposes a command that is harmless to apply more than once, and sends it again until it is answered. No attempt
    /// takes longer than `longest`.
    ///
    /// Also returns when the answered attempt was sent. If the command grants a lease, the group starts to count the
    /// time to live after that instant.
    pub(super) fn propose_idempotent(
        &self,
        proposal: EncodedProposal,
        timeout: Duration,
        longest: Duration,
    ) -> BoxFuture<'_, Result<(Applied, Instant)>> {
        Box::pin(async move {
            let proposal = proposal.with_flags(WriteFlags::OF_SESSION);
            let total = self.timeout_or_default(Some(timeout));
            let deadline = Instant::now() + total;
            let mut backoff = Backoff::retry();
            loop {
                let sent = Instant::now();
                let wait = attempt_timeout(total, time_left(deadline)).min(longest);
                let answer = self.propose_one(proposal.clone(), wait).await;
                let pause = backoff.next();
                let error = match answer.flatten() {
                    Ok(applied) => return Ok((applied, sent)),
                    Err(error) => error,
                };
                if !resends_idempotent_write(self.0.target, &error, pause, time_left(deadline)) {
                    return Err(self.final_error(error, total));
                }
                self.sleep(pause).await;
            }
        })
    }

    /// Sends one proposal once. The outer error means that the call failed; the inner result is the proposal's outcome.
    async fn propose_one(
        &self,
        proposal: EncodedProposal,
        timeout: Duration,
    ) -> Result<Result<Applied>> {
        let request = Request::Propose { proposals: vec![proposal], forwarded: false };
        let mut outcomes = self.outcomes(1, self.call(request, Some(timeout)).await?)?;
        outcomes.pop().ok_or_else(|| malformed("number of outcomes").unknown_outcome())
    }

    /// Sends several proposals in one call. Returns their outcomes in the same order.
    pub(crate) fn propose_all(
        &self,
        proposals: Vec<EncodedProposal>,
        timeout: Option<Duration>,
    ) -> BoxFuture<'_, Result<Vec<Result<Applied>>>> {
        Box::pin(async move {
            let expected = proposals.len();
            let request = Request::Propose { proposals, forwarded: false };
            self.outcomes(expected, self.call(request, timeout).await?)
        })
    }

    fn outcomes(&self, expected: usize, response: Response) -> Result<Vec<Result<Applied>>> {
        match response {
            Response::Propose(outcomes) if outcomes.len() == expected => {
                let newest = outcomes.iter().flatten().map(Applied::revision).max();
                newest.into_iter().for_each(|revision| self.observe_revision(revision));
                Ok(outcomes)
            }
            other => Err(unexpected(&other).unknown_outcome()),
        }
    }

    /// Sends a request once, and waits for its answer until the timeout.
    pub(crate) async fn call(
        &self,
        request: Request,
        timeout: Option<Duration>,
    ) -> Result<Response> {
        api::check_outgoing(&request)?;
        let timeout = self.timeout_or_default(timeout);
        let is_write = request.is_write();
        let has_effect = is_write || matches!(request, Request::MoveLeader { .. });
        if self.has_ended() {
            return Err(self.closed());
        }
        let span = request_span(request.name(), timeout, request.origin());
        let answer = self.0.service.clone().oneshot(Call { request, timeout });
        // The service is polled inside the runtime as well: a member in this process has timers of its own.
        let answer = self.0.runtime.poll_inside(async {
            if self.0.target == CallTarget::Remote {
                // No timer is needed: the stub itself ends the call at the deadline. It also knows whether the request
                // was sent, and so whether a write may have been applied.
                return answer.await;
            }
            // The `async` block creates the timer only when it is polled. A member in this process answers most reads
            // at the first poll, so they need no timer.
            let timer = async { tokio::time::sleep(timeout).await };
            select_biased! {
                answer = answer.fuse() => answer,
                // The member may already have proposed the request, so a write may have been applied.
                () = timer.fuse() => {
                    let late = Error::new(Reason::DeadlinePassed { waited: timeout });
                    Err(if is_write { late.unknown_outcome() } else { late })
                }
            }
        });
        let answer = answer.instrument(span.clone());
        let error = match answer.await {
            Some(Ok(response)) => return Ok(response),
            // For a remote client, `Closed` means that its own runtime has ended, and with it the connection. A remote
            // member that was shut down causes `Unreachable` instead.
            Some(Err(error))
                if self.0.target == CallTarget::Remote && is_closed_without_cause(&error) =>
            {
                match error.may_have_applied() {
                    true => self.closed().unknown_outcome(),
                    false => self.closed(),
                }
            }
            // Report this call's timeout instead of the member's own wait, and never mark a read as possibly applied.
            Some(Err(error)) => {
                let is_unknown = has_effect && error.may_have_applied();
                with_total_wait(error, timeout).unknown_outcome_if(is_unknown)
            }
            // The runtime ended while the request was in flight.
            None if is_write => self.closed().unknown_outcome(),
            None => self.closed(),
        };
        Err(log_failure(&span, error))
    }

    /// Records that this client has seen `revision`, so that later reads never return an older state.
    pub(crate) fn observe_revision(&self, revision: Revision) {
        self.0.revision_seen.fetch_max(revision.get(), Ordering::Relaxed);
    }

    /// Sleeps for `duration`, or until the client's runtime ends.
    pub(crate) async fn sleep(&self, duration: Duration) {
        self.0.runtime.sleep(duration).await;
    }

    /// Sleeps until `deadline`, or until the client's runtime ends.
    pub(crate) async fn sleep_until(&self, deadline: Instant) {
        self.0.runtime.sleep_until(deadline).await;
    }
}

/// Validates and encodes a command. An invalid write is refused here, before the client asks for a client id.
fn encode(command: Command) -> Result<EncodedProposal> {
    api::check_command(&command)?;
    Ok(EncodedProposal::of_client(command))
}

#[inline(never)]
fn log_failure(span: &Span, error: Error) -> Error {
    tracing::debug!(parent: span, %error, "a request failed");
    error
}

fn request_span(of: &str, timeout: Duration, write: Option<RequestOrigin>) -> Span {
    tracing::debug_span!("request", of, ?timeout, write = write.map(tracing::field::display))
}

fn time_left(deadline: Instant) -> Duration {
    deadline.saturating_duration_since(Instant::now())
}
