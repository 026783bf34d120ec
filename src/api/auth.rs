//! The requests, commands and answers about users and roles, and the caller that a log entry names. Level 3 adds them.
//!
//! ```text
//! client ── Login, HashPassword, reads of the policy ──▶ the first member answers
//!        └─ Propose(PolicyChange) ─────────────────────▶ the log; every member checks the caller when it applies it
//! member ── Propose(TokenChange) ──────────────────────▶ the log
//! ```
//!
//! Invariants
//! - No command contains a password or a token. A member hashes both before they reach the log.
//! - `Debug` shows no password, token or hash.
//! - Never change or reuse the number of a variant: other versions and stored logs depend on it.

use crate::codec::layout::layout;
use crate::error::{LoginRefusal, MissingRight, PolicyRefusal};
use crate::types::{
    Access, AccessRole, AuthStatus, Issuer, Permission, Policy, RecipeUse, Secret, Subject, User,
};
use bytes::Bytes;
use std::fmt;

/// The sender of a request, as the first member has verified it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Caller {
    /// A member, or a client in a member's process. It may do everything.
    Member,
    /// A caller without a user. `is_local` as for `User`.
    Anonymous { is_local: bool },
    User {
        /// The id of the user. Ids are never reused.
        id: u64,
        proof: Proof,
        /// Whether a member's process makes the request for the user. It then uses the client id of that member.
        is_local: bool,
    },
}

/// How a user was recognized. The number is the revision of the policy that set the user's password, or that last took
/// a name from the user. A later change of that kind ends the login, and no other change does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Proof {
    /// By the password, or by a token that was given for it.
    Password(u64),
    /// By a name in a certificate, or in a JSON Web Token.
    Name(u64),
}

impl Caller {
    /// A caller whose credentials were wrong while authentication was off. No user has this id, so the caller has to
    /// log in again once authentication is on.
    pub(crate) const UNVERIFIED: Self =
        Self::User { id: 0, proof: Proof::Password(0), is_local: false };

    /// The same caller, for requests that a member's process makes in its name.
    pub(crate) fn local(self) -> Self {
        match self {
            Self::Member => self,
            Self::Anonymous { .. } => Self::Anonymous { is_local: true },
            Self::User { id, proof, .. } => Self::User { id, proof, is_local: true },
        }
    }

    /// Whether the request uses the client id of a member.
    pub(crate) fn is_local(self) -> bool {
        match self {
            Self::Member => true,
            Self::Anonymous { is_local } | Self::User { is_local, .. } => is_local,
        }
    }
}

/// The credentials in a request to log in.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum LoginRequest {
    Password {
        user: String,
        password: Secret,
    },
    Token(Secret),
    /// The caller is a replica that is not a member. With TLS, it must have shown a member's certificate.
    Replica,
}

/// A request about users and roles that the first member answers.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum AuthRequest {
    /// Sets the user for all later calls of this connection.
    Login(LoginRequest),
    Status,
    Policy,
    User(String),
    Role(String),
    /// Asks for the hash of a new password, to put it into a [`PolicyChange`].
    HashPassword(Secret),
    /// Changes the password of the caller's own user.
    ChangePassword {
        old: Secret,
        new: Secret,
    },
    /// Asks for a new token for the caller's user.
    Token,
}

/// The answer to an [`AuthRequest`].
#[derive(Clone, Debug)]
pub(crate) enum AuthResponse {
    Done,
    Status(AuthStatus),
    Policy(Policy),
    User(User),
    Role(AccessRole),
    Hash(PasswordHash),
    Token(Secret),
}

/// The salted hash of a password. Only `member::credentials::passwords` knows its parts.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct PasswordHash(pub(crate) Bytes);

/// The SHA-256 of a token, in two halves.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TokenDigest(pub(crate) (u128, u128));

/// A change of the policy. It needs the role `root`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum PolicyChange {
    Enable,
    Disable,
    /// Replaces all users, roles and issuers. Users that stay keep their ids and passwords.
    Apply(Policy),
    AddUser {
        user: User,
        password: Option<PasswordHash>,
    },
    /// Replaces the roles, certificate names and subjects of a user.
    UpdateUser(User),
    RemoveUser(String),
    SetPassword {
        user: String,
        password: PasswordHash,
    },
    /// Like `SetPassword`, but only if `caller` is still logged in. A member proposes it for a user that has shown the
    /// old password.
    ChangePassword {
        caller: Caller,
        password: PasswordHash,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    AddRole(AccessRole),
    RemoveRole(String),
    Grant {
        role: String,
        permission: Permission,
    },
    Revoke {
        role: String,
        permission: Permission,
    },
    SetIssuer(Issuer),
    SetTokenIdle {
        seconds: u32,
    },
    /// Switches authentication on, unless the policy has changed since `revision`. A group that has
    /// never had a policy gets `initial`. The user `root` is added if necessary. Needs level 4.
    Protect {
        revision: u64,
        initial: Policy,
    },
}

/// A change of the tokens. Only members propose it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum TokenChange {
    /// Adds a token that stands for `caller`.
    Add { digest: TokenDigest, caller: Caller },
    /// A member has seen these tokens in use.
    Used(Vec<TokenDigest>),
}

/// The leader proposes this many `TokenTick` commands during the idle time of tokens.
pub(crate) const TOKEN_TICKS: u32 = 4;

impl fmt::Debug for PasswordHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hash)")
    }
}

impl fmt::Debug for TokenDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(hash)")
    }
}

/// Describes the change for the audit log and for errors.
impl fmt::Display for PolicyChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Enable => f.write_str("switch authentication on"),
            Self::Protect { .. } => f.write_str("switch authentication on in a new group"),
            Self::Disable => f.write_str("switch authentication off"),
            Self::Apply(Policy { users, roles, issuers, .. }) => {
                let (users, roles, issuers) = (users.len(), roles.len(), issuers.len());
                write!(f, "apply a policy with {users} users, {roles} roles and {issuers} issuers")
            }
            Self::AddUser { user, .. } => {
                write!(f, "add user {:?} with the roles {:?}", user.name, user.roles)
            }
            Self::UpdateUser(user) => {
                write!(f, "update user {:?} with the roles {:?}", user.name, user.roles)
            }
            Self::RemoveUser(user) => write!(f, "remove user {user:?}"),
            Self::SetPassword { user, .. } => write!(f, "set the password of user {user:?}"),
            Self::ChangePassword { .. } => f.write_str("change the own password"),
            Self::GrantRole { user, role } => write!(f, "grant role {role:?} to user {user:?}"),
            Self::RevokeRole { user, role } => write!(f, "revoke role {role:?} from user {user:?}"),
            Self::AddRole(AccessRole { name, permissions }) => {
                write!(f, "add role {name:?} with {} permissions", permissions.len())
            }
            Self::RemoveRole(role) => write!(f, "remove role {role:?}"),
            Self::Grant { role, permission } => write!(f, "grant `{permission}` to role {role:?}"),
            Self::Revoke { role, permission } => {
                write!(f, "revoke `{permission}` from role {role:?}")
            }
            Self::SetIssuer(issuer) => write!(f, "set issuer {:?}", issuer.name),
            Self::SetTokenIdle { seconds } => {
                write!(f, "set the idle time of tokens to {seconds} s")
            }
        }
    }
}

layout!(enum Caller { 1 => Member, 2 => Anonymous { is_local }, 3 => User { id, proof, is_local } });
layout!(enum Proof { 1 => Password(revision), 2 => Name(revision) });
layout!(struct Secret(text));
layout!(struct PasswordHash(bytes));
layout!(struct TokenDigest(halves));
layout!(enum LoginRequest { 1 => Password { user, password }, 2 => Token(token), 3 => Replica });
layout!(enum AuthRequest {
    1 => Login(login), 2 => Status, 3 => Policy, 4 => User(name), 5 => Role(name), 6 => HashPassword(password),
    7 => ChangePassword { old, new }, 8 => Token,
});
layout!(enum AuthResponse {
    1 => Done, 2 => Status(status), 3 => Policy(policy), 4 => User(user), 5 => Role(role), 6 => Hash(hash),
    7 => Token(token),
});
layout!(enum PolicyChange {
    1 => Enable, 2 => Disable, 3 => Apply(policy), 4 => AddUser { user, password }, 5 => UpdateUser(user),
    6 => RemoveUser(user), 7 => SetPassword { user, password }, 8 => ChangePassword { caller, password },
    9 => GrantRole { user, role }, 10 => RevokeRole { user, role }, 11 => AddRole(role), 12 => RemoveRole(role),
    13 => Grant { role, permission }, 14 => Revoke { role, permission }, 15 => SetIssuer(issuer),
    16 => SetTokenIdle { seconds }, 17 => Protect { revision, initial },
});
layout!(enum TokenChange { 1 => Add { digest, caller }, 2 => Used(digests) });

layout!(enum Access { 1 => Read, 2 => Write, 3 => ReadWrite });
layout!(enum RecipeUse {
    1 => Lock, 2 => Election, 3 => Observe, 4 => Register, 5 => Discover, 6 => Shards, 7 => Route, 8 => Job,
    9 => Semaphore, 10 => RwLock, 11 => Barrier, 12 => Counter, 13 => Ids, 14 => WorkerId, 15 => Queue
});
layout!(enum Permission {
    1 => Keys { range, access }, 2 => Recipe { usage, name, namespace }, 3 => Monitor, 4 => Operate, 5 => Backup,
});
layout!(struct Subject { issuer, name });
layout!(struct User { name, roles, certificate_names, subjects, has_password });
layout!(struct AccessRole { name, permissions });
layout!(struct Issuer { name, audience, keys, user_claim });
layout!(struct Policy { anonymous_role, token_idle_seconds, users, roles, issuers });
layout!(struct AuthStatus { is_enabled, revision, user, is_member });

layout!(enum MissingRight {
    1 => Permission(permission), 2 => Lease(lease), 3 => LeaseKeys(lease), 4 => Root, 5 => NotKept,
});
layout!(enum LoginRefusal {
    1 => NoCredentials, 2 => WrongPassword, 3 => BadToken { detail }, 4 => BadCertificate { detail }, 5 => Ended,
    6 => NotSupported,
});
layout!(enum PolicyRefusal {
    1 => UserExists, 2 => UserNotFound, 3 => RoleExists, 4 => RoleNotFound, 5 => IssuerNotFound, 6 => RoleNotGranted,
    7 => PermissionNotGranted, 8 => NameTaken, 9 => NoRootUser, 10 => NoRootRole, 11 => RootIsNeeded,
    12 => NotEnabled, 13 => PasswordNeeded, 14 => TooLarge, 15 => Invalid,
});
