//! Verifies passwords and tokens.

use crate::api::auth::{Caller, LoginRequest};
use crate::error::{Error, LoginRefusal, Reason};
use crate::member::context::MemberContext;
use crate::member::credentials::proof::Verified;
use futures::future::BoxFuture;
use tokio::time::Instant;

/// Verifies a password or a token. While authentication is off, wrong credentials give [`Caller::UNVERIFIED`].
pub(crate) fn verify<'a>(
    context: &'a MemberContext,
    request: &'a LoginRequest,
    deadline: Instant,
) -> BoxFuture<'a, Result<Verified, Error>> {
    Box::pin(async move {
        let before = context.version()?;
        let (is_enabled, revision) = (before.policy().is_enabled(), before.policy().revision());
        drop(before);
        let is_refused =
            |it: &Result<_, Error>| it.as_ref().is_err_and(|it| it.reason().is_denial());
        let mut verified = attempt(context, request, deadline).await;
        if is_refused(&verified) && !is_enabled {
            return Ok(Verified::of(Caller::UNVERIFIED));
        }
        let mut is_unsure = false;
        // The user or the token may be newer than this member's state. Hash a password again only
        // if the policy has changed.
        if is_refused(&verified) {
            // Also without a majority, this member may have applied a change while the first
            // attempt was slowed down.
            let is_current = context.catch_up_if_possible(deadline).await?;
            if is_current && matches!(request, LoginRequest::Token(_))
                || context.version()?.policy().revision() != revision
            {
                verified = attempt(context, request, deadline).await;
            }
            is_unsure = !is_current && !context.health().is_ready;
        }
        let (audit, node) = (&context.auth.audit, context.identity.node);
        let (claimed, with) = match request {
            LoginRequest::Password { user, .. } => (Some(&user[..]), "password"),
            LoginRequest::Token(_) | LoginRequest::Replica => (None, "JSON Web Token"),
        };
        match &verified {
            // The login that has produced the token is in the audit log already.
            Ok(Verified { token: Some(digest), .. }) => context.auth.used_tokens.note(*digest),
            // A client of etcd's API sends its token with each call.
            Ok(_) if matches!(request, LoginRequest::Token(it) if !audit.is_new_token(&it.0)) => {}
            Ok(Verified { caller, .. }) => {
                if let Some(stored) = context.version()?.policy().user_of(*caller) {
                    audit.login(node, &stored.user.name, with);
                }
            }
            Err(error) if error.reason().is_denial() => audit.denial(node, "login", claimed, error),
            Err(_) => {}
        }
        // A member that has just started, or is cut off, may lack a new password. Let the client
        // ask another one.
        if is_unsure && is_refused(&verified) { Err(Reason::NoLeader.into()) } else { verified }
    })
}

#[cfg(feature = "auth")]
async fn attempt(
    context: &MemberContext,
    request: &LoginRequest,
    deadline: Instant,
) -> Result<Verified, Error> {
    match request {
        LoginRequest::Password { user, password } => {
            let (stored, is_enabled) = {
                let version = context.version()?;
                (version.policy().user(user).cloned(), version.policy().is_enabled())
            };
            let stored = stored.filter(|it| it.password.is_some());
            if stored.is_none() && !is_enabled {
                return Err(Reason::from(LoginRefusal::WrongPassword).into());
            }
            context
                .auth
                .passwords
                .verify(stored.as_ref(), password, deadline)
                .await
                .map(Verified::of)
        }
        // A JSON Web Token has three parts. The group's own tokens have one.
        LoginRequest::Token(token) if token.0.contains('.') => {
            let caller =
                crate::member::credentials::jwt::verify(context.version()?.policy(), token);
            Ok(Verified::of(
                caller.map_err(|detail| Reason::from(LoginRefusal::BadToken { detail }))?,
            ))
        }
        LoginRequest::Token(token) => {
            let refusal = |detail: &str| LoginRefusal::BadToken { detail: detail.to_owned() };
            let digest = crate::member::credentials::tokens::digest(token).ok_or_else(|| {
                Reason::from(refusal("it is neither a token of quorate nor a JSON Web Token"))
            })?;
            let caller = context.version()?.tokens().caller(digest).ok_or_else(|| {
                Reason::from(refusal("it has ended, or belongs to another group: log in again"))
            })?;
            Ok(Verified { caller, token: Some(digest) })
        }
        LoginRequest::Replica => Err(Reason::from(LoginRefusal::NoCredentials).into()),
    }
}

#[cfg(not(feature = "auth"))]
#[expect(clippy::unused_async, reason = "it replaces an asynchronous function")]
async fn attempt(_: &MemberContext, _: &LoginRequest, _: Instant) -> Result<Verified, Error> {
    Err(Reason::from(LoginRefusal::NotSupported).into())
}
