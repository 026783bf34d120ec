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
use crate::api::Command;
use crate::api::auth::PolicyChange;
use crate::error::{Error, Reason};
use crate::logging::LoggedCondition;
use crate::member::context::MemberContext;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// A new group needs a few seconds to reach the format level of `PolicyChange::Protect`.
const ATTEMPT_TIME: Duration = Duration::from_secs(5);

/// Runs until the member stops.
pub(crate) fn keep_protected(context: Arc<MemberContext>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut closed = LoggedCondition::new(ATTEMPT_TIME);
        loop {
            context.cadence.next(context.timing.heartbeat).await;
            let failure = protect(&context, Instant::now() + ATTEMPT_TIME).await.err();
            let Ok(version) = context.state.version() else { return };
            let is_on = version.policy().is_enabled();
            let was_on = context.auth.was_on.fetch_or(is_on, Ordering::Relaxed);
            if (was_on || is_on)
                && let Some(deployment) = &context.deployment
            {
                deployment.protection().store(is_on, Ordering::Relaxed);
            }
            match context
                .client_refusal(version.policy())
                .filter(|_| context.known_leader().is_some())
            {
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
