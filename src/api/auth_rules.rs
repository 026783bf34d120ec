//! Validates requests and changes about users and roles. No rule reads the stored policy.
//!
//! The state machine repeats [`check_change`], so that function must give the same result in all versions. The key sets
//! of issuers are checked only by [`check_keys`], before the log: a later version may support more kinds of keys.

use super::auth::{AuthRequest, LoginRequest, PolicyChange};
use super::key_set;
use crate::codec::layout::Layout;
use crate::error::{PolicyRefusal, Reason};
use crate::types::{AccessRole, Issuer, KeyRange, Permission, Policy, ROOT, Secret, User, limits};
use crate::util::erased::sort_by;

/// The longest certificate name, subject, issuer, audience or claim, in bytes.
const LONG_NAME_BYTES_MAX: usize = 2048;
/// The longest hash of a password, in bytes.
const HASH_BYTES_MAX: usize = 128;

fn bad(detail: String) -> Reason {
    Reason::BadOption { detail }
}

pub(super) fn check_request(request: &AuthRequest) -> Result<(), Reason> {
    match request {
        AuthRequest::Login(LoginRequest::Password { user, password }) => {
            check_length("user name", user, limits::NAME_BYTES_MAX)?;
            check_length("password", &password.0, limits::PASSWORD_BYTES_MAX)
        }
        AuthRequest::Login(LoginRequest::Token(token)) => {
            check_length("token", &token.0, limits::TOKEN_BYTES_MAX)
        }
        AuthRequest::User(name) => check_name("user", name),
        AuthRequest::Role(name) => check_name("role", name),
        AuthRequest::HashPassword(new) => check_new_password(new),
        AuthRequest::ChangePassword { old, new } => {
            check_length("password", &old.0, limits::PASSWORD_BYTES_MAX)?;
            check_new_password(new)
        }
        AuthRequest::Login(LoginRequest::Replica)
        | AuthRequest::Status
        | AuthRequest::Policy
        | AuthRequest::Token => Ok(()),
    }
}

fn check_new_password(Secret(password): &Secret) -> Result<(), Reason> {
    match password.is_empty() {
        true => Err(bad("the password is empty: choose one".to_owned())),
        false => check_length("password", password, limits::PASSWORD_BYTES_MAX),
    }
}

/// The error does not contain `text`, which can be a secret.
fn check_length(what: &str, text: &str, limit: usize) -> Result<(), Reason> {
    match text.len() <= limit {
        true => Ok(()),
        false => Err(bad(format!("the {what} is longer than the {limit} bytes allowed"))),
    }
}

fn check_name(of: &str, name: &str) -> Result<(), Reason> {
    check_text(&format!("{of} name"), name, limits::NAME_BYTES_MAX)
}

/// Refuses text that would look like other text in a list or a log.
fn check_text(what: &str, text: &str, limit: usize) -> Result<(), Reason> {
    check_length(what, text, limit)?;
    if text.is_empty() {
        return Err(bad(format!("the {what} is empty")));
    }
    let is_hidden = |it: char| it.is_ascii_control() || it == '\u{feff}';
    match text.trim_ascii() != text || text.contains(is_hidden) {
        true => Err(bad(format!(
            "the {what} {text:?} has a control character, or white space at an end: remove it"
        ))),
        false => Ok(()),
    }
}

pub(super) fn check_change(change: &PolicyChange) -> Result<(), Reason> {
    if change.to_bytes().len() > limits::POLICY_BYTES_MAX {
        return Err(PolicyRefusal::TooLarge.into());
    }
    let check_hash = |hash: &super::auth::PasswordHash| match hash.0.len() <= HASH_BYTES_MAX {
        true => Ok(()),
        false => Err(Reason::Malformed { what: "hash of a password".to_owned() }),
    };
    match change {
        PolicyChange::Enable | PolicyChange::Disable => Ok(()),
        PolicyChange::Apply(policy) | PolicyChange::Protect { initial: policy, .. } => {
            check_policy(policy)
        }
        PolicyChange::AddUser { user, password } => {
            check_user(user).and(password.iter().try_for_each(check_hash))
        }
        PolicyChange::UpdateUser(user) => check_user(user),
        PolicyChange::RemoveUser(user) => check_name("user", user),
        PolicyChange::SetPassword { user, password } => {
            check_name("user", user).and(check_hash(password))
        }
        PolicyChange::ChangePassword { password, .. } => check_hash(password),
        PolicyChange::GrantRole { user, role } | PolicyChange::RevokeRole { user, role } => {
            check_name("user", user).and(check_name("role", role))
        }
        PolicyChange::AddRole(role) => check_role(role),
        PolicyChange::RemoveRole(role) | PolicyChange::Revoke { role, .. } => {
            check_name("role", role)
        }
        PolicyChange::Grant { role, permission } => {
            check_name("role", role).and(check_permission(permission))
        }
        PolicyChange::SetIssuer(issuer) => check_issuer(issuer),
        PolicyChange::SetTokenIdle { seconds } => check_idle(*seconds),
    }
}

/// Fails if an issuer in the change has no usable key, or a faulty one.
pub(crate) fn check_keys(change: &PolicyChange) -> Result<(), Reason> {
    let issuers = match change {
        PolicyChange::Apply(policy) => &policy.issuers[..],
        PolicyChange::SetIssuer(issuer) => std::slice::from_ref(issuer),
        _ => &[],
    };
    issuers.iter().try_for_each(|Issuer { name, keys, .. }| match key_set::check(keys) {
        Ok(()) => Ok(()),
        Err(cause) => Err(bad(format!("the keys of issuer {name:?} {cause}"))),
    })
}

fn check_idle(seconds: u32) -> Result<(), Reason> {
    match seconds {
        0 => Err(bad("the idle time of tokens is at least one second".to_owned())),
        _ => Ok(()),
    }
}

fn check_user(user: &User) -> Result<(), Reason> {
    check_name("user", &user.name)?;
    user.roles.iter().try_for_each(|role| check_name("role", role))?;
    for name in &user.certificate_names {
        check_text("certificate name", name, LONG_NAME_BYTES_MAX)?;
    }
    user.subjects.iter().try_for_each(|it| check_text("subject", &it.name, LONG_NAME_BYTES_MAX))
}

fn check_role(role: &AccessRole) -> Result<(), Reason> {
    check_name("role", &role.name)?;
    role.permissions.iter().try_for_each(check_permission)
}

fn check_permission(permission: &Permission) -> Result<(), Reason> {
    permission.keys().iter().try_for_each(|(range, _)| check_permitted_range(range))
}

fn check_permitted_range(range: &KeyRange) -> Result<(), Reason> {
    let longest = range.start().len().max(range.end().map_or(0, <[u8]>::len));
    if longest > limits::KEY_BYTES_MAX + 1 {
        let (actual, limit) = (longest as u64, limits::KEY_BYTES_MAX as u64);
        return Err(Reason::KeyTooLong { actual, limit });
    }
    match range.as_key() {
        Some(key) if key.is_empty() => Err(Reason::EmptyKey),
        _ if range.is_empty() => Err(Reason::EmptyRange),
        _ => Ok(()),
    }
}

fn check_issuer(issuer: &Issuer) -> Result<(), Reason> {
    check_text("issuer name", &issuer.name, LONG_NAME_BYTES_MAX)?;
    check_text("audience", &issuer.audience, LONG_NAME_BYTES_MAX)?;
    check_text("user claim", &issuer.user_claim, LONG_NAME_BYTES_MAX)
}

fn check_policy(policy: &Policy) -> Result<(), Reason> {
    let Policy { anonymous_role, token_idle_seconds, users, roles, issuers } = policy;
    check_idle(*token_idle_seconds)?;
    users.iter().try_for_each(check_user)?;
    issuers.iter().try_for_each(check_issuer)?;
    for role in roles {
        check_role(role).map_err(|reason| bad(format!("role {:?}: {reason}", role.name)))?;
    }
    distinct("user", users.iter().map(|it| &it.name).collect())?;
    let roles = distinct("role", roles.iter().map(|it| &it.name).collect())?;
    let issuers = distinct("issuer", issuers.iter().map(|it| &it.name).collect())?;
    let names = users.iter().flat_map(|it| &it.certificate_names);
    distinct("certificate name", names.map(|name| canonical_certificate_name(name)).collect())?;
    let subjects = || users.iter().flat_map(|it| &it.subjects);
    distinct("subject", subjects().map(|it| (&it.issuer, &it.name)).collect())?;

    let mut granted = users.iter().flat_map(|it| &it.roles).chain(anonymous_role);
    if let Some(role) = granted.find(|role| *role != ROOT && roles.binary_search(role).is_err()) {
        return Err(bad(format!("the role {role:?} is granted, but not in the policy: add it")));
    }
    match subjects().find(|it| issuers.binary_search(&&it.issuer).is_err()) {
        Some(it) => Err(bad(format!("the issuer {:?} is not in the policy: add it", it.issuer))),
        None => Ok(()),
    }
}

/// Returns the names in order. Fails if one occurs twice.
fn distinct<T: Ord + std::fmt::Debug>(what: &str, mut all: Vec<T>) -> Result<Vec<T>, Reason> {
    sort_by(&mut all, Ord::cmp);
    match all.windows(2).find(|pair| pair[0] == pair[1]) {
        Some([name, _]) => {
            Err(bad(format!("the {what} {name:?} is in the policy twice: remove one")))
        }
        _ => Ok(all),
    }
}

/// The form in which certificate names are compared. Letter case matters only in the path of a URI.
pub(crate) fn canonical_certificate_name(name: &str) -> String {
    let path = match name.find("://") {
        Some(scheme) => name[scheme + 3..].find('/').map(|at| scheme + 3 + at),
        None => name.find(':'),
    };
    let (host, path) = name.split_at(path.unwrap_or(name.len()));
    host.to_ascii_lowercase() + path
}
