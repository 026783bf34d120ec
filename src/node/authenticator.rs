//! Lets a server in this process, such as the one for etcd's protocol, make requests in the name of its own callers.

use super::{Node, TIMEOUT, member_client};
use crate::api::auth::Caller;
use crate::client::runtime::RuntimeHandle;
use crate::client::{Client, SharedWrites};
use crate::error::Result;
use crate::member::context::MemberContext;
use crate::member::credentials::proof::{CallerProof, Verified};
use crate::member::requests::auth::login;
use crate::member::requests::gateway::Gateway;
use crate::types::{Credentials, Permission};
use crate::wire::read_credentials;
use std::fmt;
use std::sync::Arc;
use tokio::time::Instant;

impl Node {
    /// Returns a handle that checks the credentials of other processes, and makes clients with only their rights.
    ///
    /// ```
    /// # async fn f(node: quorate::Node, header: String) -> quorate::Result<()> {
    /// let authenticator = node.authenticator();
    /// let login = authenticator.log_in(&quorate::auth::Credentials::token(header)).await?;
    /// authenticator.client_as(&login).get("billing/1").await?; // checked like the call of a remote client
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn authenticator(&self) -> Authenticator {
        let (context, writes) = (Arc::clone(self.shared()), Arc::clone(&self.writes));
        Authenticator { context, runtime: self.client_runtime.clone(), writes }
    }
}

/// A handle that checks credentials against the policy of a member's group. Returned by [`Node::authenticator`]. Cheap
/// to clone.
///
/// While authentication is off, every login succeeds and every right is given. A login with wrong credentials then ends
/// when authentication is switched on.
///
/// # Errors
///
/// [`Reason::Unauthenticated`](crate::Reason::Unauthenticated) for wrong credentials, and
/// [`Reason::PermissionDenied`](crate::Reason::PermissionDenied) for a missing right.
///
/// ```
/// # async fn f(node: quorate::Node) -> quorate::Result<()> {
/// use quorate::auth::{Login, Permission};
///
/// node.authenticator().require(&Login::anonymous(), Permission::Monitor).await?;
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Authenticator {
    context: Arc<MemberContext>,
    runtime: RuntimeHandle,
    writes: Arc<SharedWrites>,
}

/// The identity of a caller that an [`Authenticator`] has authenticated. Equal logins have the same rights, and can
/// share a client.
///
/// A login outlasts its token. It ends when its user is removed, or loses the password or name that it has shown.
///
/// ```
/// assert_eq!(quorate::auth::Login::anonymous(), quorate::auth::Login::anonymous());
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login(Verified);

impl Login {
    /// A caller that has shown no credentials.
    #[must_use]
    pub fn anonymous() -> Self {
        Self(Verified::of(Caller::Anonymous { is_local: false }))
    }
}

impl Authenticator {
    /// Whether authentication is on, according to the log entries that this member has applied. Never waits.
    ///
    /// Also `true` while the member [refuses all callers](crate::NodeBuilder::require_auth).
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.context.present_refusal().is_some()
            || self.context.state.version().is_ok_and(|version| version.policy().is_enabled())
    }

    /// Checks a password or a token. A token of the group is cheap to check, and counts as used.
    pub async fn log_in(&self, credentials: &Credentials) -> Result<Login> {
        self.inside(async |deadline| {
            let request = read_credentials(credentials).await?;
            login::verify(&self.context, &request, deadline).await.map(Login)
        })
        .await
    }

    /// Finds the user of a certificate in DER. **The application must have verified the certificate** in a TLS
    /// handshake. Needs the feature `tls`.
    #[cfg(feature = "tls")]
    pub async fn log_in_with_certificate(&self, verified: &[u8]) -> Result<Login> {
        let names = crate::wire::CertificateNames::read(verified);
        let proof = CallerProof::Certificate(names);
        let gateway = Gateway::as_caller(Arc::clone(&self.context), proof);
        let caller = self.inside(async |deadline| gateway.identify(deadline).await).await?;
        Ok(Login(Verified::of(caller)))
    }

    /// Returns a client of this member that has only the rights of `login`. Each such client has background tasks of its
    /// own for watches and sessions, so keep it while the login is in use.
    #[must_use]
    pub fn client_as(&self, login: &Login) -> Client {
        let caller = Some(login.0.caller.local());
        member_client(self.gateway(login), self.runtime.clone(), Arc::clone(&self.writes), caller)
    }

    /// Fails unless `login` has this permission. If the group has a majority, the answer follows the latest policy.
    pub async fn require(&self, login: &Login, permission: Permission) -> Result<()> {
        let gateway = self.gateway(login);
        self.inside(async |deadline| gateway.require(&permission, deadline).await).await
    }

    /// Fails unless `login` is a user, or the policy has a role for anonymous callers.
    pub async fn require_user(&self, login: &Login) -> Result<()> {
        let gateway = self.gateway(login);
        self.inside(async |deadline| gateway.require_user(deadline).await).await
    }

    fn gateway(&self, login: &Login) -> Gateway {
        Gateway::as_caller(Arc::clone(&self.context), CallerProof::Login(login.0))
    }

    /// Runs `work` with the node's timers, on any executor.
    async fn inside<T>(&self, work: impl AsyncFnOnce(Instant) -> Result<T>) -> Result<T> {
        let work = Box::pin(async { work(Instant::now() + TIMEOUT).await });
        self.runtime.poll_inside(work).await.unwrap_or_else(|| Err(self.runtime.closed()))
    }
}

impl fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authenticator").finish_non_exhaustive()
    }
}
