//! On the Raft leader: makes sure that all replicas learn when authentication is switched on.
//! [`protecting`](crate::member::requests::auth::protecting) has the rules that rely on this.

use super::roster::{REPORT_HEARTBEATS, Roster};
use crate::api::auth::PolicyChange;
use crate::api::{Command, CommandKind};
use crate::error::{Error, Reason};
use crate::member::requests::forwarding::Attempt;
use crate::member::requests::gateway::Gateway;
use crate::raft::Payload;
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::Instant;

/// A replica asks the leader within one interval of its reports. The second interval leaves time
/// for `keep_protected`, and for a replica that has to find a new leader first.
const SPREADING_HEARTBEATS: u32 = 2 * REPORT_HEARTBEATS;

/// Delays the answers to `batch` if it has switched authentication
/// on. A client replica has no log, and would refound an open group if it had not heard of it.
///
/// The leader waits for a time, and not for confirmations: a new leader does not know the
/// client replicas, and a dead one must not make the call fail.
pub(super) async fn spread_protection(
    gateway: &Gateway,
    roster: &Roster,
    batch: &[&Payload],
    answers: &mut [Attempt],
    deadline: Instant,
) {
    let mut waited = None;
    for (payload, answer) in batch.iter().zip(answers) {
        if !is_enable(payload) || !is_in_force(answer) {
            continue;
        }
        if waited.is_none() {
            waited =
                Some(serve_for(gateway, roster.heartbeats(SPREADING_HEARTBEATS), deadline).await);
        }
        if let Some(Err(error)) = &waited {
            *answer = Attempt::Answered(Err(error.clone().unknown_outcome()));
        }
    }
}

/// Waits for `time`, as far as the deadline allows. Fails if the group was lost meanwhile.
fn serve_for(
    gateway: &Gateway,
    time: Duration,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let left = deadline.saturating_duration_since(Instant::now());
        tokio::time::sleep(time.min(left / 4 * 3)).await;
        gateway.confirm_leader(deadline).await.map(drop)
    })
}

fn is_in_force(answer: &Attempt) -> bool {
    let Attempt::Answered(outcome) = answer else { return false };
    outcome.as_ref().err().is_none_or(|it| matches!(it.reason(), Reason::NotSaved { .. }))
}

fn is_enable(Payload { proposal, .. }: &Payload) -> bool {
    proposal.summary.kind == CommandKind::Auth
        && matches!(proposal.command(), Ok(Command::Policy(it)) if matches!(*it, PolicyChange::Enable))
}
