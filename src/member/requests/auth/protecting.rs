//! Keeps a protected service from coming back open in a new group.
//!
//! While authentication is off, a member is *closed to clients* in these cases. It then serves only members.
//!
//! | case | what switches authentication on |
//! |---|---|
//! | an initial policy, in a group that has never had a policy | any such member |
//! | a replica has known an earlier group with authentication | the leader |
//! | `require_auth` | an operator |
//!
//! Each replica reports whether its service is protected. A replica with a leader takes the
//! leader's report. Before that, a replica that has no policy of its own takes any such report.
//! The leader answers `Enable` only after the replicas have had the time to take its report.

use super::token_ticks::propose_as_member;
use crate::api::auth::PolicyChange;
use crate::api::{Command, CommandKind};
use crate::error::{Error, Reason};
use crate::logging::LoggedCondition;
use crate::member::context::MemberContext;
use crate::member::requests::forwarding::Attempt;
use crate::member::requests::gateway::Gateway;
use crate::raft::Payload;
use crate::replica::roster::REPORT_HEARTBEATS;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// A new group needs a few seconds to reach the format level of `PolicyChange::Protect`.
const ATTEMPT_TIME: Duration = Duration::from_secs(5);

/// A replica asks the leader within one interval of its reports. The second interval leaves time
/// for [`keep_protected`], and for a replica that has to find a new leader first.
const SPREADING_HEARTBEATS: u32 = 2 * REPORT_HEARTBEATS;

/// On the leader of replicas: delays the answers to `batch` if it has switched authentication
/// on. A client replica has no log, and would refound an open group if it had not heard of it.
///
/// The leader waits for a time, and not for confirmations: a new leader does not know the
/// client replicas, and a dead one must not make the call fail.
pub(crate) async fn spread_protection(
    gateway: &Gateway,
    batch: &[&Payload],
    answers: &mut [Attempt],
    deadline: Instant,
) {
    let Some(roster) = &gateway.context.roster else { return };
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

/// Runs until the member stops.
pub(crate) fn keep_protected(context: Arc<MemberContext>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut closed = LoggedCondition::new(ATTEMPT_TIME);
        loop {
            context.cadence.next(context.timing.heartbeat).await;
            let failure = protect(&context, Instant::now() + ATTEMPT_TIME).await.err();
            let Ok(version) = context.state.version() else { return };
            let is_on = version.policy().is_enabled();
            if context.auth.was_on.fetch_or(is_on, Ordering::Relaxed) || is_on {
                context.roster.iter().for_each(|roster| roster.set_protected(is_on));
            }
            match context.closure(version.policy()).filter(|_| context.known_leader().is_some()) {
                Some(reason) if closed.holds().is_some() => {
                    let cause = failure.unwrap_or(reason.into());
                    tracing::warn!(%cause, "authentication is off, so this member serves no client");
                }
                Some(_) => {}
                None => drop(closed.ends()),
            }
        }
    })
}

/// Switches authentication on, if that is this member's duty.
pub(super) fn protect(
    context: &Arc<MemberContext>,
    deadline: Instant,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let initial = &context.auth.options.initial_policy;
        let due_at = || {
            let version = context.state.version().ok()?;
            let policy = version.policy();
            let is_due = context.awaits_protection(policy)
                && (initial.is_some() || context.leader.current().is_me);
            is_due.then_some(policy.revision())
        };
        if due_at().is_none() {
            return Ok(());
        }
        let left = || deadline.saturating_duration_since(Instant::now());
        tokio::time::timeout(left(), context.catch_up()).await.map_err(|_| Reason::NoLeader)??;
        let Some(revision) = due_at() else { return Ok(()) };
        let change =
            PolicyChange::Protect { revision, initial: initial.clone().unwrap_or_default() };
        propose_as_member(context, Command::Policy(Box::new(change)), left()).await?;
        if initial.is_none() {
            tracing::warn!(
                "an earlier group had authentication, so it is switched on in this one: apply the \
                 policy again with a member's certificate or the secret, or set policy_file"
            );
        }
        Ok(())
    })
}
