//! The group's own tokens: their form, and the task that keeps those in use and ends the idle ones.
//!
//! A token is 32 random bytes in base64url. Each member reports the tokens that its callers use, at most once per tick.
//! The leader proposes a tick whenever it has led for a quarter of the idle time.

use crate::api::auth::{TOKEN_TICKS, TokenChange, TokenDigest};
use crate::api::{Call, Command, Request, Response};
use crate::error::{Error, Reason};
use crate::poison::IgnorePoison;
use crate::raft::context::MemberContext;
use crate::raft::requests::gateway::Gateway;
#[cfg(feature = "auth")]
use crate::types::Secret;
#[cfg(feature = "auth")]
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;
use tower::Service;

/// The longest pause between two rounds of the task.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The tokens that callers of this member have used since its last report.
#[derive(Debug, Default)]
pub(super) struct UsedTokens(Mutex<BTreeSet<TokenDigest>>);

impl UsedTokens {
    pub(super) fn note(&self, digest: TokenDigest) {
        self.0.lock().ignore_poison().insert(digest);
    }
}

#[cfg(feature = "auth")]
pub(super) fn new_token() -> Result<(Secret, TokenDigest), Error> {
    let bytes = super::passwords::random::<32>()?;
    Ok((Secret(URL_SAFE_NO_PAD.encode(bytes)), sha256(&bytes)))
}

/// `None` if the text does not have the form of a token.
#[cfg(feature = "auth")]
pub(crate) fn digest(token: &Secret) -> Option<TokenDigest> {
    URL_SAFE_NO_PAD.decode(&token.0).ok().filter(|bytes| bytes.len() == 32).map(|it| sha256(&it))
}

#[cfg(feature = "auth")]
fn sha256(bytes: &[u8]) -> TokenDigest {
    let digest = ring::digest::digest(&ring::digest::SHA256, bytes);
    let (halves, _) = digest.as_ref().as_chunks::<16>();
    TokenDigest((u128::from_be_bytes(halves[0]), u128::from_be_bytes(halves[1])))
}

/// Proposes a command as this member, through the leader, and waits until it is applied there.
pub(super) async fn propose_as_member(
    context: &Arc<MemberContext>,
    command: Command,
    timeout: Duration,
) -> Result<(), Error> {
    let request = Request::Propose { proposals: vec![command.into()], forwarded: false };
    match Gateway::new(Arc::clone(context)).call(Call { request, timeout }).await? {
        Response::Propose(outcomes) => outcomes.into_iter().try_for_each(|it| it.map(drop)),
        _ => Err(Reason::Malformed { what: "answer to a proposal".to_owned() }.into()),
    }
}

/// Runs on every member until its state is closed.
pub(crate) async fn manage_tokens(context: Arc<MemberContext>) -> Option<()> {
    // How long this member has led since the tick with the number `ticks`.
    let (mut led, mut ticks, mut pause) = (Duration::ZERO, 0, PAUSE_MAX);
    loop {
        let before = context.leader.current();
        sleep(pause).await;
        let used = std::mem::take(&mut *context.auth.used_tokens.0.lock().ignore_poison());
        let version = context.state.version().ok()?;
        let (policy, tokens) = (version.policy(), version.tokens());
        #[cfg(feature = "auth")]
        context.auth.passwords.retain(|id| policy.has_user(id));
        if tokens.is_empty() || tokens.ticks() != ticks {
            (led, ticks) = (Duration::ZERO, tokens.ticks());
        } else if before.is_me && context.leader.current().has_lasted_since(&before) {
            led += pause;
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
        // Catch up first: an earlier leader may have proposed a tick that this member has not applied yet.
        if led >= interval
            && before.is_me
            && context.catch_up().await.is_ok()
            && context.state.version().ok()?.tokens().ticks() == ticks
        {
            context.propose(Command::TokenTick { deciding_term: before.term }).await;
            (led, ticks) = (Duration::ZERO, context.state.version().ok()?.tokens().ticks());
        }
    }
}
