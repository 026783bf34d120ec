//! Forwards proposals from a follower to the leader. A member's *gateway* is its handler of client requests.
//!
//! [`RpcClient`] sends the small proposals of many callers in one call, because on both the follower and the leader,
//! the overhead of a call is about as large as the cost of one write.
//!
//! Invariants
//! - If the leader has certainly not appended a proposal, the result is [`Attempt::NotAppended`], and the gateway tries
//!   again when it knows the next leader.
//! - If a proposal was sent and not answered, its outcome is unknown. The gateway never sends it a second time.

use crate::api::{Applied, Call, Request, Response};
use crate::error::{Error, Reason};
use crate::fault::{Point, point};
use crate::raft::Payload;
use crate::raft::leadership::tracker::{LeaderTracker, LeadershipTerm};
use crate::wire::RpcClient;
use tokio::time::Instant;

/// The result of one attempt to have a proposal appended.
#[derive(Debug)]
pub(crate) enum Attempt {
    Answered(Result<Applied, Error>),
    /// The proposal is certainly in no log, so it can be tried again.
    NotAppended(Error),
}

/// Sends proposals to the gateway of the leader in one call, and returns the result of each. Stops waiting when another
/// member becomes the leader.
///
/// # Cancel safety
/// If this is dropped before the proposals were sent, they are never sent.
pub(crate) async fn forward(
    tracker: &LeaderTracker,
    (leadership, leader): (&LeadershipTerm, &RpcClient),
    batch: &[&Payload],
    deadline: Instant,
) -> Vec<Attempt> {
    let proposals = batch.iter().map(|payload| payload.proposal.clone()).collect();
    let started = Instant::now();
    let timeout = deadline.saturating_duration_since(started);
    let request = Request::Propose { proposals, forwarded: true };
    point(Point::ForwardProposals);
    let call = Call { request, timeout };
    let answer = leader.call_until(call, tracker.wait_until_replaced(leadership)).await;
    point(Point::ForwardAnswered);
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
                    let waited = started.elapsed();
                    Attempt::NotAppended(Reason::DeadlinePassed { waited }.into())
                }
                attempt => attempt,
            };
            batch.iter().map(|_| attempt()).collect()
        }
    }
}

/// Decides from its outcome whether a proposal may be retried. The result is [`Attempt::NotAppended`] only if the error
/// proves that the leader has not appended the proposal.
pub(crate) fn classify(outcome: Result<Applied, Error>) -> Attempt {
    match outcome {
        Err(error) if error.may_have_applied() || error.reason().is_of_clients() => {
            Attempt::Answered(Err(error))
        }
        // The client repeats this write. Here it would take capacity from locks while it waits.
        Err(error) if error.reason().is_of_anchor() => Attempt::Answered(Err(error)),
        // The leader has stopped, or there was no connection: the proposal did not reach its log.
        Err(error) if error.is_retryable() => Attempt::NotAppended(error),
        outcome => Attempt::Answered(outcome),
    }
}
