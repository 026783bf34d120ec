//! Requests about users and roles.

use super::Client;
use super::answers::{malformed, unexpected};
use crate::api::auth::{AuthRequest, AuthResponse, PasswordHash, PolicyChange};
use crate::api::{Command, Request, Response, check_keys};
use crate::error::{Error, Reason, Result};
use crate::types::{AccessRole, AuthStatus, Issuer, Permission, Policy, Secret, User};
use std::sync::Arc;

/// A handle that reads and changes the users, roles and token issuers of a group, which make up its
/// [`Policy`]. Returned by [`Client::auth`].
///
/// A change is one log entry, and is in force for every write after it. While authentication is on, all methods need
/// the role `root`, unless they say otherwise. While it is off, every client may call them.
///
/// # Errors
///
/// - [`Reason::PolicyRefused`] if a change does not fit the present policy, and [`Reason::BadOption`] if it is invalid.
/// - [`Reason::Unauthenticated`] if a password or a token is involved, and the member lacks the feature `auth`.
///
/// # Cancel safety
///
/// If the future of a change is dropped, the change may still happen.
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// use quorate::auth::{AccessRole, Permission, User};
///
/// let auth = client.auth();
/// auth.add_role(AccessRole::new("reports").allow(Permission::lock("nightly"))).await?;
/// auth.add_user(User::new("reports").role("reports")).await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug)]
pub struct Auth {
    pub(crate) client: Client,
}

impl Auth {
    /// Tells whether authentication is on, and how the group knows this client. Every client may ask.
    pub async fn status(&self) -> Result<AuthStatus> {
        match self.ask(AuthRequest::Status).await? {
            AuthResponse::Status(status) => Ok(status),
            _ => Err(malformed("status of authentication")),
        }
    }

    /// Switches authentication on. The policy needs the [user `root`](User::root). Running watches of clients without
    /// the right to read end at once.
    ///
    /// Replicas answer after ten heartbeats, so that those without the group's data know of the
    /// change too. A timeout of less than forty heartbeats can shorten that wait.
    pub async fn enable(&self) -> Result<()> {
        self.change(PolicyChange::Enable).await
    }

    /// Switches authentication off, so that every client may do everything. The policy stays, and all tokens end.
    pub async fn disable(&self) -> Result<()> {
        self.change(PolicyChange::Disable).await
    }

    /// Returns all users, roles and issuers, each sorted by name.
    pub async fn policy(&self) -> Result<Policy> {
        match self.ask(AuthRequest::Policy).await? {
            AuthResponse::Policy(policy) => Ok(policy),
            _ => Err(malformed("policy")),
        }
    }

    /// Replaces the whole policy in one step: **users, roles and issuers that `policy` lacks are removed.** Users that
    /// stay keep their passwords and logins. Authentication stays on or off. Applying the same policy again has no
    /// effect.
    pub async fn apply(&self, policy: Policy) -> Result<()> {
        self.change(PolicyChange::Apply(policy)).await
    }

    /// Returns one user. Every user may read itself.
    pub async fn user(&self, name: impl Into<String>) -> Result<User> {
        let name = name.into();
        match self.ask(AuthRequest::User(name.clone())).await {
            Ok(AuthResponse::User(user)) => Ok(user),
            Ok(_) => Err(malformed("user")),
            Err(error) => Err(naming(error, &format_args!("read user {name:?}"))),
        }
    }

    /// Adds a user without a password.
    pub async fn add_user(&self, user: User) -> Result<()> {
        self.change(PolicyChange::AddUser { user, password: None }).await
    }

    /// Adds a user with a password, in one step.
    pub async fn add_user_with_password(
        &self,
        user: User,
        password: impl Into<String>,
    ) -> Result<()> {
        let password = Some(self.hash(password.into()).await?);
        self.change(PolicyChange::AddUser { user, password }).await
    }

    /// Replaces the roles, certificate names and subjects of a user. Its password stays.
    pub async fn update_user(&self, user: User) -> Result<()> {
        self.change(PolicyChange::UpdateUser(user)).await
    }

    /// Removes a user, and ends its logins, tokens and watches. Its sessions end after their time to live.
    pub async fn remove_user(&self, name: impl Into<String>) -> Result<()> {
        self.change(PolicyChange::RemoveUser(name.into())).await
    }

    /// Sets the password of a user, and ends the logins and tokens that were given for the old one.
    pub async fn set_password(
        &self,
        user: impl Into<String>,
        password: impl Into<String>,
    ) -> Result<()> {
        let (user, password) = (user.into(), self.hash(password.into()).await?);
        self.change(PolicyChange::SetPassword { user, password }).await
    }

    /// Changes the password of this client's own user, which needs no role. A client that has logged in with the old
    /// password has to log in again.
    pub async fn change_password(
        &self,
        old: impl Into<String>,
        new: impl Into<String>,
    ) -> Result<()> {
        let request =
            AuthRequest::ChangePassword { old: Secret(old.into()), new: Secret(new.into()) };
        self.client.sender().await_first_group(None).await?;
        // Send it only once. After a lost answer, the old password would be wrong.
        self.client.sender().call(Request::Auth(Arc::new(request)), None).await.map(drop)
    }

    /// Returns a new token for this client's user, which must have logged in with its password. Every member accepts the
    /// token in place of that password, also after a restart. It ends when it has been
    /// [idle](Policy::token_idle_seconds), when the password changes, and when a backup is restored.
    pub async fn token(&self) -> Result<String> {
        match self.ask(AuthRequest::Token).await? {
            AuthResponse::Token(Secret(token)) => Ok(token),
            _ => Err(malformed("token")),
        }
    }

    /// Sets [`Policy::token_idle_seconds`].
    pub async fn set_token_idle(&self, seconds: u32) -> Result<()> {
        self.change(PolicyChange::SetTokenIdle { seconds }).await
    }

    /// Gives a role to a user.
    pub async fn grant_role(&self, user: impl Into<String>, role: impl Into<String>) -> Result<()> {
        self.change(PolicyChange::GrantRole { user: user.into(), role: role.into() }).await
    }

    /// Takes a role from a user.
    pub async fn revoke_role(
        &self,
        user: impl Into<String>,
        role: impl Into<String>,
    ) -> Result<()> {
        self.change(PolicyChange::RevokeRole { user: user.into(), role: role.into() }).await
    }

    /// Returns one role. Every user may read its own roles.
    pub async fn role(&self, name: impl Into<String>) -> Result<AccessRole> {
        let name = name.into();
        match self.ask(AuthRequest::Role(name.clone())).await {
            Ok(AuthResponse::Role(role)) => Ok(role),
            Ok(_) => Err(malformed("role")),
            Err(error) => Err(naming(error, &format_args!("read role {name:?}"))),
        }
    }

    /// Adds a role.
    pub async fn add_role(&self, role: AccessRole) -> Result<()> {
        self.change(PolicyChange::AddRole(role)).await
    }

    /// Removes a role, and takes it from all users.
    pub async fn remove_role(&self, name: impl Into<String>) -> Result<()> {
        self.change(PolicyChange::RemoveRole(name.into())).await
    }

    /// Adds a permission to a role. It replaces the role's permission for exactly the same range of keys.
    pub async fn grant(&self, role: impl Into<String>, permission: Permission) -> Result<()> {
        self.change(PolicyChange::Grant { role: role.into(), permission }).await
    }

    /// Takes a permission from a role. For keys, the range has to be exactly that of a grant, and the whole grant is
    /// removed, whatever its access. Watches that depended on it end at once.
    pub async fn revoke(&self, role: impl Into<String>, permission: Permission) -> Result<()> {
        self.change(PolicyChange::Revoke { role: role.into(), permission }).await
    }

    /// Adds an issuer, or replaces the one of the same name, for example after it has changed its keys. Running logins
    /// go on.
    pub async fn set_issuer(&self, issuer: Issuer) -> Result<()> {
        self.change(PolicyChange::SetIssuer(issuer)).await
    }

    async fn hash(&self, password: String) -> Result<PasswordHash> {
        match self.ask(AuthRequest::HashPassword(Secret(password))).await? {
            AuthResponse::Hash(hash) => Ok(hash),
            _ => Err(malformed("hash of a password")),
        }
    }

    async fn ask(&self, request: AuthRequest) -> Result<AuthResponse> {
        let request = Request::Auth(Arc::new(request));
        match self.client.sender().call_with_retry(request, None).await? {
            Response::Auth(response) => Ok(Arc::unwrap_or_clone(response)),
            other => Err(unexpected(&other)),
        }
    }

    async fn change(&self, change: PolicyChange) -> Result<()> {
        check_keys(&change)?;
        let what = change.to_string();
        let applied = self.client.sender().propose(Command::Policy(Box::new(change)), None).await;
        applied.map(drop).map_err(|error| naming(error, &what))
    }
}

/// Adds the names of users and roles to a refusal, which does not contain them.
fn naming(error: Error, what: &dyn std::fmt::Display) -> Error {
    match *error.reason() {
        Reason::PolicyRefused { cause } => error.worded(format!("cannot {what}: {cause}")),
        _ => error,
    }
}
