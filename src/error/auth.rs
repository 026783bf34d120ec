//! The details of errors about users and permissions, and their messages.

use crate::types::{LeaseId, Permission, limits};
use std::fmt;

/// The permission that a caller lacks for a call that was
/// [denied](super::Reason::PermissionDenied).
///
/// ```
/// use quorate::{Reason, auth::MissingRight};
///
/// fn needs_root(error: &quorate::Error) -> bool {
///     matches!(error.reason(), Reason::PermissionDenied { needs: MissingRight::Root, .. })
/// }
/// # let _ = needs_root;
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum MissingRight {
    /// This permission. For keys, it has the whole range of the operation that was denied.
    Permission(Box<Permission>),
    /// The right to use this lease. Its owner has that right, and a user that may write all its keys.
    Lease(LeaseId),
    /// Permission to read a key of this lease.
    LeaseKeys(LeaseId),
    /// The role `root`.
    Root,
    /// The answer to the write was lost, and the group has kept only the fact that the write was denied.
    NotKept,
}

/// The reason why a caller is [not authenticated](super::Reason::Unauthenticated).
///
/// ```
/// use quorate::{Reason, auth::LoginRefusal};
///
/// fn asks_again(error: &quorate::Error) -> bool {
///     *error.reason() == Reason::Unauthenticated { cause: LoginRefusal::WrongPassword }
/// }
/// # let _ = asks_again;
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LoginRefusal {
    /// The caller has shown no credentials, and the policy has no role for anonymous callers.
    NoCredentials,
    /// The user does not exist, has no password, or has another one.
    WrongPassword,
    /// The token is malformed, has expired, or comes from another group or from an unknown issuer.
    BadToken {
        /// What is wrong with it.
        detail: String,
    },
    /// The names in the caller's certificate identify no user, or several.
    BadCertificate {
        /// The names.
        detail: String,
    },
    /// Since the login, the user was removed, or the password or name by which it was known has changed. Also returned
    /// for credentials that were wrong while authentication was off.
    Ended,
    /// The member was compiled without the feature `auth`, and so checks neither passwords nor tokens.
    NotSupported,
}

/// The reason why the group has [refused](super::Reason::PolicyRefused) a request about its users
/// and roles.
///
/// ```
/// # async fn f(client: quorate::Client) {
/// use quorate::{Reason, auth::PolicyRefusal};
///
/// let error = client.auth().remove_user("unknown").await.unwrap_err();
/// assert_eq!(*error.reason(), Reason::PolicyRefused { cause: PolicyRefusal::UserNotFound });
/// # }
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PolicyRefusal {
    /// A user of this name exists already.
    UserExists,
    /// No user has this name.
    UserNotFound,
    /// A role of this name exists already.
    RoleExists,
    /// No role has this name.
    RoleNotFound,
    /// The policy has no issuer of this name.
    IssuerNotFound,
    /// The user does not have the role.
    RoleNotGranted,
    /// The role does not have the permission.
    PermissionNotGranted,
    /// Another user has the same certificate name or subject.
    NameTaken,
    /// Authentication cannot be switched on without the user `root`.
    NoRootUser,
    /// Authentication cannot be switched on unless the user `root` has the role `root`.
    NoRootRole,
    /// The change would remove the user `root` or its role while authentication is on.
    RootIsNeeded,
    /// Tokens exist only while authentication is on.
    NotEnabled,
    /// The request needs a caller that has logged in with a password.
    PasswordNeeded,
    /// The policy would exceed [`limits::POLICY_BYTES_MAX`].
    TooLarge,
    /// The change is not valid.
    Invalid,
}

/// The message of `Reason::PermissionDenied`.
pub(super) fn write_denial(
    f: &mut fmt::Formatter<'_>,
    user: Option<&str>,
    needs: &MissingRight,
) -> fmt::Result {
    match (user, needs) {
        (_, MissingRight::NotKept) => return f.write_str("permission denied"),
        (Some(user), _) => write!(f, "permission denied: user {user:?} ")?,
        (None, _) => f.write_str("permission denied: an anonymous caller ")?,
    }
    match needs {
        MissingRight::Permission(permission) => {
            write!(f, "lacks `{permission}`: grant that to one of its roles")
        }
        MissingRight::Lease(lease) => write!(
            f,
            "does not own lease {lease}, which has no keys or a key that it may not write: use a lease of its own"
        ),
        MissingRight::LeaseKeys(lease) => {
            write!(
                f,
                "may not read all keys of lease {lease}: ask without them, or for a list of leases grant `monitor`"
            )
        }
        MissingRight::Root | MissingRight::NotKept => f.write_str("lacks the role root"),
    }
}

impl fmt::Display for LoginRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoCredentials => f.write_str(
                "the group serves only its users: log in with a password or a token, or show a user's certificate",
            ),
            Self::WrongPassword => f.write_str("the user name or the password is wrong"),
            Self::BadToken { detail } => write!(f, "the token is refused: {detail}"),
            Self::BadCertificate { detail } => write!(f, "the certificate is refused: {detail}"),
            Self::Ended => f.write_str(
                "the login has ended, because the user was removed or its credentials have changed: log in again",
            ),
            Self::NotSupported => f.write_str(
                "the member checks no passwords and tokens: compile it with the feature `auth` of quorate, or use a \
                 certificate",
            ),
        }
    }
}

impl fmt::Display for PolicyRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::UserExists => "the user exists already",
            Self::UserNotFound => "the user does not exist: add it first",
            Self::RoleExists => "the role exists already",
            Self::RoleNotFound => "the role does not exist: add it first",
            Self::IssuerNotFound => "the issuer of a subject is not in the policy: add it first",
            Self::RoleNotGranted => "the user does not have the role",
            Self::PermissionNotGranted => "the role does not have the permission",
            Self::NameTaken => "another user has the same certificate name or subject",
            Self::NoRootUser => "authentication needs the user root: add it, with the role root",
            Self::NoRootRole => "the user root does not have the role root: grant it",
            Self::RootIsNeeded => {
                "the user root and its role root must stay while authentication is on"
            }
            Self::NotEnabled => "authentication is off",
            Self::PasswordNeeded => "this needs a login with a password",
            Self::TooLarge => {
                let limit = limits::POLICY_BYTES_MAX;
                return write!(
                    f,
                    "the policy would have more than {limit} bytes: remove some of it"
                );
            }
            Self::Invalid => "the change of the policy is not valid",
        })
    }
}
