//! The credentials by which a member recognizes a caller.
//!
//! | file | what it does |
//! |---|---|
//! | `passwords`, `jwt` | verify passwords and JSON Web Tokens. They need the feature `auth` |
//! | [`tokens`] | the group's own tokens |
//! | [`proof`] | how a gateway knows its caller |

#[cfg(feature = "auth")]
pub(super) mod jwt;
#[cfg(feature = "auth")]
mod passwords;
pub(crate) mod proof;
pub(crate) mod tokens;

use crate::telemetry::audit::AuditLog;

/// The state of a member for recognizing callers.
#[derive(Debug, Default)]
pub(crate) struct AuthContext {
    /// Whether this member listens, and accepts connections without TLS. Any caller can then pose as a member.
    pub(crate) accepts_plain: bool,
    pub(crate) audit: AuditLog,
    #[cfg(feature = "auth")]
    pub(super) passwords: passwords::Passwords,
    pub(super) used_tokens: tokens::UsedTokens,
}

impl AuthContext {
    pub(crate) fn new(accepts_plain: bool) -> Self {
        Self { accepts_plain, ..Self::default() }
    }
}
