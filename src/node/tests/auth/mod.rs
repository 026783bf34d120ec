//! Tests of users and roles in a running group with TLS.

mod each_call;
mod group_secret;
mod identities;
mod logins;
mod protecting;
mod rotation;
mod running;
mod secrets;

use super::*;
use crate::client::ClientBuilder;
use crate::client::auth::Auth;
use crate::error::{LoginRefusal, MissingRight};
use crate::types::{AccessRole, Credentials, Issuer, Permission, Policy, User};
use crate::wire::Tls;
use crate::wire::tests::authority::{Authority, MEMBER};

const PASSWORD: &str = "correct horse battery";

/// A group with TLS that also accepts clients without a certificate.
struct Protected {
    group: Group,
    authority: Authority,
}

/// `ann` may use the keys below `a/` and the lock `nightly`, and `bob` the keys below `b/`.
fn policy() -> Policy {
    let own = |name: &str| Permission::read_write(KeyRange::prefix(format!("{}/", &name[..1])));
    Policy::new()
        .user(User::root())
        .role(AccessRole::new("ann").allow(own("ann")).allow(Permission::lock("nightly")))
        .role(AccessRole::new("bob").allow(own("bob")))
        .user(User::new("ann").role("ann"))
        .user(User::new("bob").role("bob"))
}

impl Protected {
    /// Starts a group that has the policy and the password of `ann`, with authentication still off.
    async fn prepared(members: usize, policy: Policy) -> Self {
        Self::prepared_with(members, policy, |builder| builder).await
    }

    async fn prepared_with(
        members: usize,
        policy: Policy,
        option: fn(NodeBuilder) -> NodeBuilder,
    ) -> Self {
        let authority = Authority::new();
        let tls = authority.as_new("member", &[MEMBER]).anonymous_clients();
        let options = move |_, builder| option(builder).map_size(64 << 20).tls(tls.clone());
        let it = Self { group: Group::start_with(members, options).await, authority };
        it.auth().apply(policy).await.unwrap();
        it.auth().set_password("ann", PASSWORD).await.unwrap();
        it
    }

    async fn start(members: usize, policy: Policy) -> Self {
        let it = Self::prepared(members, policy).await;
        it.auth().enable().await.unwrap();
        it
    }

    /// Restarts all members with a further option.
    async fn restart_with(&mut self, option: fn(NodeBuilder) -> NodeBuilder) {
        self.group.shutdown().await;
        let before = std::mem::replace(&mut self.group.options, Box::new(|_, it| it));
        self.group.options = Box::new(move |index, it| option(before(index, it)));
        self.group.start_all().await;
    }

    fn trusted(&self) -> Client {
        self.group.running().next().unwrap().client()
    }

    fn auth(&self) -> Auth {
        self.trusted().auth()
    }

    /// A client of only this member.
    async fn connect(&self, member: usize, tls: Tls, login: Option<Credentials>) -> Result<Client> {
        let builder = Client::builder().endpoints([&self.group.addresses[member]]).only_endpoints();
        login.into_iter().fold(builder.tls(tls), ClientBuilder::credentials).connect().await
    }

    async fn log_in(&self, member: usize, login: Credentials) -> Result<Client> {
        self.connect(member, self.authority.anonymous(), Some(login)).await
    }

    async fn ann(&self, member: usize) -> Client {
        self.log_in(member, Credentials::password("ann", PASSWORD)).await.unwrap()
    }

    /// A client whose certificate has the common name `user`.
    async fn by_certificate(&self, member: usize, user: &str) -> Client {
        self.connect(member, self.authority.as_named(user, Some(user), &[]), None).await.unwrap()
    }
}

#[track_caller]
fn assert_denied<T: fmt::Debug>(result: Result<T>) {
    let error = result.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{error}");
    assert!(!error.is_retryable() && !error.may_have_applied(), "{error}");
}

#[track_caller]
fn refusal<T: fmt::Debug>(result: Result<T>) -> LoginRefusal {
    match result.unwrap_err().reason() {
        Reason::Unauthenticated { cause } => cause.clone(),
        other => panic!("{other:?}"),
    }
}
