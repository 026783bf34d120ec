//! The task that keeps the tokens in use, and ends the idle ones.
//!
//! Each member reports the tokens that its callers use, at most once per tick. The leader proposes a tick whenever it has
//! led for a quarter of the idle time.

use crate::api::auth::{TOKEN_TICKS, TokenChange};
use crate::api::{Call, Command, Request, Response};
use crate::error::{Error, Reason};
use crate::member::context::MemberContext;
use crate::member::requests::gateway::Gateway;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tower::Service;

/// The longest pause between two passes of the task's loop.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Proposes a command as this member, through the leader, and waits until it is applied there.
pub(super) fn propose_as_member(
    context: &Arc<MemberContext>,
    command: Command,
    timeout: Duration,
) -> BoxFuture<'_, Result<(), Error>> {
    Box::pin(async move {
        let request = Request::Propose { proposals: vec![command.into()], forwarded: false };
        match Gateway::new(Arc::clone(context)).call(Call { request, timeout }).await? {
            Response::Propose(outcomes) => outcomes.into_iter().try_for_each(|it| it.map(drop)),
            _ => Err(Reason::Malformed { what: "answer to a proposal".to_owned() }.into()),
        }
    })
}

/// Runs on every member until its state is closed.
pub(crate) fn manage_tokens(context: Arc<MemberContext>) -> BoxFuture<'static, Option<()>> {
    Box::pin(async move {
        // How long this member has led since the tick with the number `ticks`.
        let (mut led, mut ticks, mut pause) = (Duration::ZERO, 0, PAUSE_MAX);
        loop {
            let (before, began) = (context.leader.current(), Instant::now());
            context.cadence.next(pause).await;
            let used = context.auth.used_tokens.take();
            let version = context.state.version().ok()?;
            let (policy, tokens) = (version.policy(), version.tokens());
            #[cfg(feature = "auth")]
            context.auth.passwords.retain(|id| policy.has_user(id));
            if tokens.is_empty() || tokens.ticks() != ticks {
                (led, ticks) = (Duration::ZERO, tokens.ticks());
            } else if before.is_me && context.leader.current().has_lasted_since(&before) {
                led += pause.min(began.elapsed());
            }
            let interval = Duration::from_secs(policy.token_idle_seconds().into()) / TOKEN_TICKS;
            pause = if tokens.is_empty() { PAUSE_MAX } else { PAUSE_MAX.min(interval / 4) };
            let aged: Vec<_> = used.into_iter().filter(|it| tokens.has_aged(*it)).collect();
            drop(version);

            if !aged.is_empty() {
                let report = Command::Tokens(Box::new(TokenChange::Used(aged.clone())));
                if propose_as_member(&context, report, context.timing.patience()).await.is_err() {
                    aged.into_iter().for_each(|digest| context.auth.used_tokens.note(digest));
                }
            }
            // Catch up first: an earlier leader may have proposed a tick that this member has not
            // applied yet.
            if led >= interval
                && before.is_me
                && context.catch_up().await.is_ok()
                && context.state.version().ok()?.tokens().ticks() == ticks
            {
                context.propose(Command::TokenTick { deciding_term: before.term }).await;
                (led, ticks) = (Duration::ZERO, context.state.version().ok()?.tokens().ticks());
            }
        }
    })
}
