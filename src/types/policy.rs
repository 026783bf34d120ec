//! The policy of a group: its users, roles and token issuers.

use super::Permission;
use serde::{Deserialize, Serialize};

/// The name of the role that allows everything, and of the user that must have it while authentication is on.
pub const ROOT: &str = "root";

/// The access-control policy of a group: its users, roles and token issuers. It has no passwords, so it can be kept in
/// a file, in any format of serde. [`Auth::apply`](crate::auth::Auth::apply) puts it in force.
///
/// ```
/// use quorate::KeyRange;
/// use quorate::auth::{AccessRole, Permission, Policy, User};
///
/// let billing = AccessRole::new("billing")
///     .allow(Permission::read_write(KeyRange::prefix("billing/")))
///     .allow(Permission::lock("nightly"));
/// let policy = Policy::new().role(billing).user(User::root()).user(User::new("billing").role("billing"));
/// assert_eq!(policy.users.len(), 2);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Policy {
    /// The role of callers that are not known as a user. Without one, the group refuses them.
    pub anonymous_role: Option<String>,
    /// A [token](crate::auth::Auth::token) ends when it has not been used for this many seconds, or up to half as long
    /// again. The default is 300.
    pub token_idle_seconds: u32,
    /// The users.
    pub users: Vec<User>,
    /// The roles. The role `root` need not be listed.
    pub roles: Vec<AccessRole>,
    /// The issuers whose JSON Web Tokens the group accepts.
    pub issuers: Vec<Issuer>,
}

/// A user, and the ways in which a caller proves to be that user.
///
/// A certificate whose common name is the name of the user does, unless the user
/// [has certificate names](crate::_docs::auth#strict-identities).
///
/// ```
/// let user = quorate::auth::User::new("billing").role("billing").certificate_name("spiffe://example.org/billing");
/// assert_eq!(user.roles, ["billing"]);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct User {
    /// The name. Letter case matters.
    pub name: String,
    /// The names of the user's roles.
    #[serde(default)]
    pub roles: Vec<String>,
    /// A certificate with one of these URI or DNS names among its alternative names identifies the user.
    #[serde(default)]
    pub certificate_names: Vec<String>,
    /// A JSON Web Token for one of these subjects identifies the user.
    #[serde(default)]
    pub subjects: Vec<Subject>,
    /// Whether the user has a password. The group reports this, and ignores it in a change.
    #[serde(default)]
    pub has_password: bool,
}

/// The name under which a token issuer knows a user.
///
/// ```
/// let user = quorate::auth::User::new("billing").subject("https://kubernetes.default.svc", "system:serviceaccount:shop:billing");
/// assert_eq!(user.subjects[0].issuer, "https://kubernetes.default.svc");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Subject {
    /// The [name](Issuer::name) of an issuer of the policy.
    pub issuer: String,
    /// The value of the issuer's [user claim](Issuer::user_claim).
    pub name: String,
}

/// A named set of permissions.
///
/// ```
/// use quorate::auth::{AccessRole, Permission};
/// assert_eq!(AccessRole::new("dashboard").allow(Permission::Monitor).permissions.len(), 1);
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct AccessRole {
    /// The name. Letter case matters.
    pub name: String,
    /// What the role allows.
    #[serde(default)]
    pub permissions: Vec<Permission>,
}

/// An issuer of JSON Web Tokens, such as an OpenID Connect provider or the API server of Kubernetes.
///
/// ```
/// # let jwks = "";
/// let issuer = quorate::auth::Issuer::new("https://login.example.org", "quorate", jwks).user_claim("email");
/// assert_eq!(issuer.audience, "quorate");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Issuer {
    /// The value of the claim `iss` in its tokens.
    pub name: String,
    /// A token is accepted only if its claim `aud` contains this value.
    pub audience: String,
    /// The issuer's public keys, as the text of a JSON Web Key Set. The members never fetch keys. Keys may be RSA,
    /// P-256, P-384 or Ed25519.
    pub keys: String,
    /// The claim that holds the name of a [`Subject`]. The default is `sub`.
    #[serde(default = "default_user_claim")]
    pub user_claim: String,
}

fn default_user_claim() -> String {
    "sub".to_owned()
}

/// The authentication status of a group: whether it is on, and as which user the caller is known.
///
/// ```
/// # async fn f(client: quorate::Client) -> quorate::Result<()> {
/// if !client.auth().status().await?.is_enabled {
///     eprintln!("every client may do everything");
/// }
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AuthStatus {
    /// Whether the group checks permissions.
    pub is_enabled: bool,
    /// The number of changes of the policy so far.
    pub revision: u64,
    /// The caller's user. `None` for a member, and for an anonymous caller.
    pub user: Option<String>,
    /// Whether the caller is a member, which may do everything.
    pub is_member: bool,
}

impl Default for Policy {
    fn default() -> Self {
        Self {
            anonymous_role: None,
            token_idle_seconds: 300,
            users: Vec::new(),
            roles: Vec::new(),
            issuers: Vec::new(),
        }
    }
}

impl Policy {
    /// A policy without users, roles and issuers.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a user.
    #[must_use]
    pub fn user(mut self, user: User) -> Self {
        self.users.push(user);
        self
    }

    /// Adds a role.
    #[must_use]
    pub fn role(mut self, role: AccessRole) -> Self {
        self.roles.push(role);
        self
    }

    /// Adds an issuer of JSON Web Tokens.
    #[must_use]
    pub fn issuer(mut self, issuer: Issuer) -> Self {
        self.issuers.push(issuer);
        self
    }

    /// Gives a role to all callers that are not known as a user.
    #[must_use]
    pub fn anonymous_role(mut self, role: impl Into<String>) -> Self {
        self.anonymous_role = Some(role.into());
        self
    }
}

impl User {
    /// A user without roles.
    pub fn new(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            roles: Vec::new(),
            certificate_names: Vec::new(),
            subjects: Vec::new(),
            has_password: false,
        }
    }

    /// The user `root` with the role `root`.
    #[must_use]
    pub fn root() -> Self {
        Self::new(ROOT).role(ROOT)
    }

    /// Adds a role.
    #[must_use]
    pub fn role(mut self, role: impl Into<String>) -> Self {
        self.roles.push(role.into());
        self
    }

    /// Adds a URI or DNS name of a certificate, such as a SPIFFE id.
    #[must_use]
    pub fn certificate_name(mut self, name: impl Into<String>) -> Self {
        self.certificate_names.push(name.into());
        self
    }

    /// Adds the name under which an issuer of the policy knows this user.
    #[must_use]
    pub fn subject(mut self, issuer: impl Into<String>, name: impl Into<String>) -> Self {
        self.subjects.push(Subject { issuer: issuer.into(), name: name.into() });
        self
    }
}

impl AccessRole {
    /// A role that allows nothing.
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), permissions: Vec::new() }
    }

    /// Adds a permission.
    #[must_use]
    pub fn allow(mut self, permission: Permission) -> Self {
        self.permissions.push(permission);
        self
    }
}

impl Issuer {
    /// The issuer whose tokens have `name` in the claim `iss`. `keys` is the text of its JSON Web Key Set.
    pub fn new(
        name: impl Into<String>,
        audience: impl Into<String>,
        keys: impl Into<String>,
    ) -> Self {
        let (name, audience, keys) = (name.into(), audience.into(), keys.into());
        Self { name, audience, keys, user_claim: default_user_claim() }
    }

    /// Sets the claim that names the user.
    #[must_use]
    pub fn user_claim(mut self, claim: impl Into<String>) -> Self {
        self.user_claim = claim.into();
        self
    }
}
