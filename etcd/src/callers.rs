//! Finds the caller of each call, and applies the call's rule.
//!
//! A token in the headers names the caller. Without one, the client certificate of the connection does. Without both, the
//! caller is anonymous.
//!
//! Invariants
//! - A handler gets only a client with the caller's rights, also while authentication is off. So switching it on ends the
//!   running watches of callers without the right to read.
//! - A token is checked once, when the call begins. So a stream outlives its token.

use crate::connection::Connection;
use crate::errors::to_status;
use http::HeaderMap;
use quorate::auth::{Credentials, Login, Permission};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tonic::Status;

/// How many logins of one connection keep their clients between calls.
const RECENT_MAX: usize = 8;

/// What a call needs while authentication is on.
#[derive(Debug)]
pub(crate) enum Rule {
    /// Nothing. The call ignores its token, which may be a stale one.
    Open,
    /// A user, or the role for anonymous callers.
    AnyUser,
    /// The same, and the rights that the caller's client checks for each key, lease or change of the policy.
    ByClient,
    /// Read on the range of each watch. As in etcd, a refusal answers the watch, and does not end the stream.
    EachWatch,
    /// This permission.
    Needs(Permission),
    /// The role `root`, because the call can give a certificate all rights of a member.
    Root,
}

/// The token in the headers of a gRPC or JSON request.
pub(crate) fn token_of(headers: &HeaderMap) -> Option<Credentials> {
    let values = ["token", "authorization", "grpc-metadata-token"].into_iter();
    let token = values.filter_map(|name| headers.get(name)).find(|value| !value.is_empty())?;
    Some(Credentials::token(String::from_utf8_lossy(token.as_bytes())))
}

/// The callers of one connection.
#[derive(Debug)]
pub(crate) struct Callers {
    pub(crate) anonymous: Arc<Connection>,
    /// The client's certificate, which the TLS handshake has verified.
    certificate: Option<CertificateDer<'static>>,
    /// The newest one is first.
    recent: Mutex<VecDeque<Arc<Connection>>>,
}

impl Callers {
    pub(crate) fn new(anonymous: Connection, certificate: Option<CertificateDer<'static>>) -> Self {
        Self { anonymous: Arc::new(anonymous), certificate, recent: Mutex::default() }
    }

    /// Returns the connection as the caller of one call uses it, unless `rule` refuses the caller.
    pub(crate) async fn admit(
        &self,
        rule: &Rule,
        token: Option<Credentials>,
    ) -> Result<Arc<Connection>, Status> {
        let is_anonymous = token.is_none() && self.certificate.is_none();
        let is_unchecked = match rule {
            Rule::Open => true,
            Rule::Needs(_) | Rule::Root => false,
            _ => is_anonymous && !self.anonymous.shared.authenticator.is_enabled(),
        };
        match is_unchecked {
            true => Ok(Arc::clone(&self.anonymous)),
            // The box keeps the future of an unchecked call small.
            false => Box::pin(self.check(rule, token)).await,
        }
    }

    async fn check(
        &self,
        rule: &Rule,
        token: Option<Credentials>,
    ) -> Result<Arc<Connection>, Status> {
        let connection = match (self.log_in(token).await.map_err(to_status), rule) {
            (Ok(login), _) => self.connection_of(login),
            (Err(refusal), Rule::EachWatch) => Arc::new(self.anonymous.with_login(Err(refusal))),
            (Err(refusal), _) => return Err(refusal),
        };
        match rule {
            Rule::Open | Rule::EachWatch => {}
            Rule::AnyUser | Rule::ByClient => connection.require_user().await?,
            Rule::Needs(permission) => connection.require(permission.clone()).await?,
            // Only root may read the whole policy.
            Rule::Root => drop(connection.client.auth().policy().await.map_err(to_status)?),
        }
        Ok(connection)
    }

    async fn log_in(&self, token: Option<Credentials>) -> quorate::Result<Login> {
        let authenticator = &self.anonymous.shared.authenticator;
        match (token, &self.certificate) {
            (Some(token), _) => {
                // Another member may have given out the token before this one knows that authentication is on. Asking
                // for the status makes this member catch up.
                if !authenticator.is_enabled() {
                    self.anonymous.client.auth().status().await?;
                }
                authenticator.log_in(&token).await
            }
            // As in etcd, a certificate names a user only with `--client-cert-auth`.
            (None, Some(certificate)) if self.anonymous.shared.has_client_cert_auth => {
                match authenticator.log_in_with_certificate(certificate).await {
                    Err(_) if !authenticator.is_enabled() => Ok(Login::anonymous()),
                    login => login,
                }
            }
            (None, _) => Ok(Login::anonymous()),
        }
    }

    fn connection_of(&self, login: Login) -> Arc<Connection> {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        let mut known = std::iter::once(&self.anonymous).chain(recent.iter());
        if let Some(known) = known.find(|it| it.login.as_ref().is_ok_and(|it| *it == login)) {
            return Arc::clone(known);
        }
        let connection = Arc::new(self.anonymous.with_login(Ok(login)));
        recent.truncate(RECENT_MAX - 1);
        recent.push_front(Arc::clone(&connection));
        connection
    }
}
