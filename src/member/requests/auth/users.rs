//! Answers the requests about users and roles. Changes of the policy are writes, and do not come here.

use super::login;
use crate::api::auth::{AuthRequest, AuthResponse, Caller, LoginRequest};
use crate::error::{Error, LoginRefusal, PolicyRefusal, Reason};
use crate::member::credentials::proof::{CallerProof, Verified};
use crate::member::requests::gateway::Gateway;
use crate::mvcc::{PolicyState, Rights};
use crate::types::AuthStatus;
use futures::future::BoxFuture;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

pub(crate) fn answer(
    gateway: &Gateway,
    request: AuthRequest,
    deadline: Instant,
) -> BoxFuture<'_, Result<AuthResponse, Error>> {
    Box::pin(async move {
        if let AuthRequest::Login(login) = &request {
            let verified = match login {
                // The handler of the connection has checked that the caller may act as a
                // member.
                LoginRequest::Replica => Verified::of(Caller::Member),
                _ => login::verify(&gateway.context, login, deadline).await?,
            };
            if let Some(proof) = gateway.caller.proof() {
                proof.store(Arc::new(CallerProof::Login(verified)));
            }
            return Ok(AuthResponse::Done);
        }
        if gateway.caller.is_remote_member() && matches!(request, AuthRequest::Status) {
            return confirmed_status(gateway, deadline).await;
        }
        gateway.context.catch_up_if_possible(deadline).await?;
        let version = gateway.context.version()?;
        let policy = version.policy();
        let rights = || gateway.rights(policy);
        Ok(match request {
            AuthRequest::Login(_) => AuthResponse::Done,
            AuthRequest::Status => AuthResponse::Status(auth_status(gateway, policy)),
            AuthRequest::Policy => {
                rights()?.require_root().map(|()| AuthResponse::Policy(policy.export()))?
            }
            AuthRequest::User(name) => {
                root_unless(&rights()?, |rights| rights.user() == Some(&name))?;
                let stored = policy.user(&name).ok_or(Reason::from(PolicyRefusal::UserNotFound))?;
                AuthResponse::User(stored.user.clone())
            }
            AuthRequest::Role(name) => {
                root_unless(&rights()?, |rights| rights.has_role(&name))?;
                let role = policy.role(&name).ok_or(Reason::from(PolicyRefusal::RoleNotFound))?;
                AuthResponse::Role(role.clone())
            }
            AuthRequest::HashPassword(_)
            | AuthRequest::ChangePassword { .. }
            | AuthRequest::Token => {
                match request {
                    AuthRequest::HashPassword(_) => rights()?.require_root()?,
                    AuthRequest::Token if !policy.is_enabled() => {
                        return Err(Reason::from(PolicyRefusal::NotEnabled).into());
                    }
                    _ => drop(rights()?),
                }
                let own = gateway.identity(policy).ok().and_then(|it| policy.user_of(it)).cloned();
                drop(version);
                answer_with_secrets(gateway, request, own, deadline).await?
            }
        })
    })
}

/// The status for a member, which skips the check of an operator's call if authentication is off. Fails without a
/// quorum, because a deposed leader may not know that authentication was switched on.
pub(super) fn confirmed_status(
    gateway: &Gateway,
    deadline: Instant,
) -> BoxFuture<'_, Result<AuthResponse, Error>> {
    Box::pin(async move {
        let started = Instant::now();
        let late = |_| Reason::DeadlinePassed { waited: started.elapsed() };
        timeout_at(deadline, gateway.context.catch_up()).await.map_err(late)??;
        Ok(AuthResponse::Status(auth_status(gateway, gateway.context.version()?.policy())))
    })
}

fn auth_status(gateway: &Gateway, policy: &PolicyState) -> AuthStatus {
    let caller = gateway.identity(policy).ok();
    AuthStatus {
        is_enabled: policy.is_enabled(),
        revision: policy.revision(),
        user: caller.and_then(|it| policy.user_of(it)).map(|it| it.user.name.clone()),
        is_member: caller == Some(Caller::Member),
    }
}

/// Answers a request that needs the feature `auth`. `own` is the caller's user.
#[cfg(feature = "auth")]
async fn answer_with_secrets(
    gateway: &Gateway,
    request: AuthRequest,
    own: Option<crate::mvcc::StoredUser>,
    deadline: Instant,
) -> Result<AuthResponse, Error> {
    use super::token_ticks::propose_as_member;
    use crate::api::Command;
    use crate::api::auth::{PolicyChange, Proof, TokenChange};
    use crate::member::credentials::tokens::new_token;

    let passwords = &gateway.context.auth.passwords;
    let left = || deadline.saturating_duration_since(Instant::now());
    let (command, response) = match request {
        AuthRequest::HashPassword(password) => {
            return passwords.hash(&password, deadline).await.map(AuthResponse::Hash);
        }
        AuthRequest::ChangePassword { old, new } => {
            let own = own.ok_or(Reason::from(LoginRefusal::NoCredentials))?;
            let caller = passwords.verify(Some(&own), &old, deadline).await?;
            let password = passwords.hash(&new, deadline).await?;
            let change = PolicyChange::ChangePassword { caller, password };
            (Command::Policy(Box::new(change)), AuthResponse::Done)
        }
        // Only a password gives a token. Otherwise a certificate or a token could be exchanged for one that outlasts it.
        _ => match gateway.caller.proof().map(|proof| CallerProof::clone(&proof.load())) {
            Some(CallerProof::Login(Verified {
                caller: caller @ Caller::User { proof: Proof::Password(_), .. },
                token: None,
            })) => {
                let (token, digest) = new_token()?;
                let change = TokenChange::Add { digest, caller };
                (Command::Tokens(Box::new(change)), AuthResponse::Token(token))
            }
            _ => return Err(Reason::from(PolicyRefusal::PasswordNeeded).into()),
        },
    };
    propose_as_member(&gateway.context, command, left()).await.map(|()| response)
}

#[cfg(not(feature = "auth"))]
#[expect(clippy::unused_async, reason = "it replaces an asynchronous function")]
async fn answer_with_secrets(
    _: &Gateway,
    _: AuthRequest,
    _: Option<crate::mvcc::StoredUser>,
    _: Instant,
) -> Result<AuthResponse, Error> {
    Err(Reason::from(LoginRefusal::NotSupported).into())
}

fn root_unless(rights: &Rights<'_>, is_own: impl Fn(&Rights<'_>) -> bool) -> Result<(), Reason> {
    if is_own(rights) { Ok(()) } else { rights.require_root() }
}
