//! The credentials by which a member recognizes a caller.
//!
//! | file | what it does |
//! |---|---|
//! | `passwords`, `jwt` | verify passwords and JSON Web Tokens. They need the feature `auth` |
//! | [`tokens`] | the group's own tokens |
//! | [`proof`] | how a gateway knows its caller |

#[cfg(any(test, feature = "fuzz"))]
#[path = "../../tooling/fuzz/credentials.rs"]
pub(crate) mod fuzz;
#[cfg(feature = "auth")]
pub(super) mod jwt;
#[cfg(feature = "auth")]
mod passwords;
pub(crate) mod proof;
pub(crate) mod tokens;

use crate::telemetry::audit::AuditLog;
use crate::types::Policy;
use std::sync::atomic::AtomicBool;

/// `NodeBuilder` explains these options.
#[derive(Clone, Debug, Default)]
pub(crate) struct AuthOptions {
    pub(crate) initial_policy: Option<Policy>,
    pub(crate) is_required: bool,
}

/// The state of a member for recognizing callers.
#[derive(Debug, Default)]
pub(crate) struct AuthContext {
    pub(crate) options: AuthOptions,
    /// Whether this member has seen authentication on since its start.
    pub(super) was_on: AtomicBool,
    /// Whether this member listens, and accepts connections without TLS. Any caller can then pose as a member.
    pub(crate) accepts_plain: bool,
    pub(crate) audit: AuditLog,
    #[cfg(feature = "auth")]
    pub(super) passwords: passwords::Passwords,
    pub(super) used_tokens: tokens::UsedTokens,
}

impl AuthContext {
    pub(crate) fn new(options: AuthOptions, accepts_plain: bool) -> Self {
        Self { options, accepts_plain, ..Self::default() }
    }
}
