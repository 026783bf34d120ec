//! Forwards requests from a follower to the Raft leader, and paces the retries while no leader answers.
//!
//! Writes use [`Gateway::forward`], which makes one attempt. All other requests for the leader are idempotent, and use
//! [`Gateway::on_leader`], which repeats them even if their outcome is unknown.
//!
//! [`RpcClient`] sends the small proposals of many callers in one call, because on both the follower and the leader,
//! the overhead of a call is about as large as the cost of one write.
//!
//! Invariants
//! - A forwarded request is not forwarded again.
//! - If the leader has certainly not appended a proposal, the result is [`Attempt::NotAppended`], and the gateway tries
//!   again when it knows the next leader.
//! - If a proposal was sent and not answered, its outcome is unknown. The gateway never sends it a second time.

use super::gateway::Gateway;
use crate::api::{Applied, Call, Request, Response};
use crate::error::{Error, Reason};
use crate::fault::{Failpoint, failpoint};
use crate::raft::Payload;
use crate::raft::leadership::tracker::LeadershipTerm;
use crate::types::NodeId;
use crate::wire::RpcClient;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// The shortest and the longest pause before the next attempt of a request.
const RETRY_MIN: Duration = Duration::from_millis(1);
const RETRY_MAX: Duration = Duration::from_millis(25);

/// The result of one attempt to have a proposal appended.
#[derive(Debug)]
pub(crate) enum Attempt {
    /// The final outcome for the client, which may be that the outcome is unknown.
    Answered(Result<Applied, Error>),
    /// The proposal is certainly in no log, so it can be tried again.
    NotAppended(Error),
}

impl Attempt {
    pub(super) fn is_answered(&self) -> bool {
        matches!(self, Self::Answered(_))
    }
}

impl Gateway {
    /// Sends proposals to the gateway of the leader in one call, and returns the result of each. Stops waiting when
    /// another member becomes the leader.
    ///
    /// # Cancel safety
    /// If this is dropped before the proposals were sent, they are never sent.
    pub(super) async fn forward(
        &self,
        leadership: &LeadershipTerm,
        batch: &[&Payload],
        forwarded: bool,
        deadline: Instant,
    ) -> Vec<Attempt> {
        let leader = match self.client_of_leader(leadership, forwarded) {
            Ok(leader) => leader,
            Err(reason) => return not_appended(batch, reason),
        };
        let proposals = batch.iter().map(|payload| payload.proposal.clone()).collect();
        let started = Instant::now();
        let timeout = deadline.saturating_duration_since(started);
        let request = Request::Propose { proposals, forwarded: true };
        failpoint(Failpoint::ForwardProposals);
        let call = Call { request, timeout };
        let answer =
            leader.call_until(call, self.context.leader.wait_until_replaced(leadership)).await;
        failpoint(Failpoint::ForwardAnswered);
        let tried = attempts_in(answer, batch, started, deadline);
        tried.into_iter().map(|attempt| self.convert_forwarded(attempt)).collect()
    }

    /// Turns the leader's error for a forwarded write into the error for this member's client.
    fn convert_forwarded(&self, tried: Attempt) -> Attempt {
        match tried {
            Attempt::Answered(Err(error)) => {
                classify(Err(self.context.leader.convert_leader_error(error)))
            }
            tried => tried,
        }
    }

    /// On a follower: the client through which to forward a request.
    fn client_of_leader(
        &self,
        leadership: &LeadershipTerm,
        forwarded: bool,
    ) -> Result<RpcClient, Reason> {
        let client = self.context.leader.client(leadership).ok_or(Reason::NoLeader)?;
        // Members that take each other for the leader would pass the request back and forth.
        if forwarded {
            return Err(Reason::NotLeader { leader: leadership.leader.map(NodeId::from) });
        }
        Ok(client)
    }

    /// Handles a request that only the leader answers: calls `as_leader` if this member leads, and otherwise sends
    /// `to_leader` to the leader.
    pub(crate) fn on_leader<'a>(
        &'a self,
        as_leader: &'a (dyn Fn() -> BoxFuture<'a, Result<Response, Error>> + Sync),
        to_leader: Request,
        forwarded: bool,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Response, Error>> {
        Box::pin(async move {
            let started = Instant::now();
            let mut is_unknown = false;
            loop {
                let leadership = self.context.leader.current();
                let answer = if leadership.is_me {
                    as_leader().await
                } else {
                    match self.client_of_leader(&leadership, forwarded) {
                        Ok(client) => {
                            failpoint(Failpoint::ForwardCall);
                            let timeout = deadline.saturating_duration_since(Instant::now());
                            let call = Call { request: to_leader.clone(), timeout };
                            let replaced = self.context.leader.wait_until_replaced(&leadership);
                            let answer = client.call_until(call, replaced).await;
                            answer.map_err(|error| self.context.leader.convert_leader_error(error))
                        }
                        Err(reason) => Err(reason.into()),
                    }
                };
                match answer {
                    // The deployment cannot save. Another leader would not help, so the client decides.
                    Err(error) if error.reason().is_of_anchor() => {
                        return Err(error);
                    }
                    // All requests that use `on_leader` are idempotent, so retry even if the
                    // outcome is unknown.
                    Err(error) if error.is_retryable() && !forwarded => {
                        is_unknown |= error.may_have_applied();
                        if !self.wait_for_change(&leadership, deadline).await {
                            let error = out_of_time(&error, started);
                            return Err(if is_unknown { error.unknown_outcome() } else { error });
                        }
                    }
                    // An earlier attempt may have succeeded, and this error may be a consequence of
                    // it.
                    Err(error) if is_unknown => return Err(error.unknown_outcome()),
                    answer => return answer,
                }
            }
        })
    }

    /// Waits before the retry of a request that has not reached a leader: until the leader changes, or for a short
    /// pause. Returns whether to retry: not after the deadline, nor during a shutdown.
    pub(super) fn wait_for_change<'a>(
        &'a self,
        before: &'a LeadershipTerm,
        deadline: Instant,
    ) -> BoxFuture<'a, bool> {
        Box::pin(async move {
            self.context.leader.request_probe();
            let deadline = self.before_answer(deadline);
            let mut changes = self.context.leader.changes();
            // Retry soon if the leader has just changed, because a new leader is ready after one
            // round trip to a quorum. The pause grows with the time since the change, so that a
            // long outage does not cause constant retries.
            let pause = self.context.leader.changed_at().elapsed().clamp(RETRY_MIN, RETRY_MAX);
            let retry_at = (Instant::now() + pause).min(deadline);
            let changed = changes.wait_for(|now| now != before && now.leader.is_some());
            let _ = timeout_at(retry_at, changed).await;
            Instant::now() < deadline && !*self.context.waits_ended.borrow()
        })
    }
}

/// Splits the leader's answer to a forwarded call into one result for each write of `batch`.
fn attempts_in(
    answer: Result<Response, Error>,
    batch: &[&Payload],
    started: Instant,
    deadline: Instant,
) -> Vec<Attempt> {
    match answer {
        Ok(Response::Propose(outcomes)) if outcomes.len() == batch.len() => {
            outcomes.into_iter().map(classify).collect()
        }
        Ok(_) => {
            let malformed = Error::from(Reason::Malformed { what: "answer of the leader".into() });
            let unknown = || Attempt::Answered(Err(malformed.clone().unknown_outcome()));
            batch.iter().map(|_| unknown()).collect()
        }
        Err(error) => {
            let attempt = || match classify(Err(error.clone())) {
                Attempt::NotAppended(_) if Instant::now() >= deadline => {
                    Attempt::NotAppended(late(started))
                }
                attempt => attempt,
            };
            batch.iter().map(|_| attempt()).collect()
        }
    }
}

/// The results for a batch of which no write has reached a log.
pub(super) fn not_appended(batch: &[&Payload], reason: Reason) -> Vec<Attempt> {
    let error = Error::from(reason);
    batch.iter().map(|_| Attempt::NotAppended(error.clone())).collect()
}

/// Decides from its outcome whether a proposal may be retried. The result is [`Attempt::NotAppended`] only if the error
/// proves that the leader has not appended the proposal.
fn classify(outcome: Result<Applied, Error>) -> Attempt {
    match outcome {
        Err(error) if error.may_have_applied() || error.reason().is_of_clients() => {
            Attempt::Answered(Err(error))
        }
        // The deployment cannot save. The client retries: waiting here would use up the admission limit, which the
        // writes of locks need too.
        Err(error) if error.reason().is_of_anchor() => Attempt::Answered(Err(error)),
        // The leader has stopped, or there was no connection: the proposal did not reach its log.
        Err(error) if error.is_retryable() => Attempt::NotAppended(error),
        outcome => Attempt::Answered(outcome),
    }
}

/// The error for a wait that began at `started`, and has lasted until the deadline.
pub(super) fn late(started: Instant) -> Error {
    Reason::DeadlinePassed { waited: started.elapsed() }.into()
}

/// The error for a request that has no time left for a retry. It keeps the cause of the last attempt's failure, such as
/// a missing leader, which tells the client more than a timeout does.
pub(super) fn out_of_time(error: &Error, started: Instant) -> Error {
    match error.reason() {
        Reason::NotLeader { .. } => Reason::NoLeader.into(),
        Reason::DeadlinePassed { .. } => late(started),
        _ => error.clone(),
    }
}
