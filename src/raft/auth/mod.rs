//! Recognizes callers, and checks their rights before a member answers them. `mvcc::auth` has the policy and the rules.
//!
//! ```text
//! certificate, or Login ─▶ the caller of the connection ─┬─ write ─▶ named in the log entry; apply decides
//!                                                        ├─ read, watch ─▶ the policy of the version that is read
//!                                                        └─ other calls ─▶ the first member decides, and forwards
//! ```
//!
//! | file | |
//! |---|---|
//! | [`checks`] | the rule for each request, and the checks in the gateway |
//! | [`writes`] | names the caller in each proposal, and refuses forbidden writes before the log |
//! | [`requests`] | answers the requests about users and roles |
//! | [`login`], `passwords`, `jwt` | verify credentials. The last two need the feature `auth` |
//! | [`proof`] | how a gateway knows its caller |
//! | [`tokens`], [`token_ticks`] | the group's own tokens, and the task that ends idle ones |
//! | [`audit`] | the audit log |
//!
//! Invariants
//! - No check depends on the mark `forwarded`, which any caller can set.
//! - A member that lags catches up before it denies, if the group has a majority. Without one, it uses its last policy.
//! - A change of the members or of the leader is checked by a policy that a quorum has confirmed since the call began.
//! - While authentication is off, a write is not changed, and its log entry is that of level 1.

pub(crate) mod audit;
pub(crate) mod checks;
#[cfg(feature = "auth")]
mod jwt;
pub(crate) mod login;
#[cfg(feature = "auth")]
mod passwords;
pub(crate) mod proof;
mod requests;
pub(crate) mod token_ticks;
pub(crate) mod tokens;
pub(crate) mod writes;

/// The state of a member for recognizing callers.
#[derive(Debug, Default)]
pub(crate) struct AuthContext {
    /// Whether this member listens, and accepts connections without TLS. Any caller can then pose as a member.
    pub(crate) accepts_plain: bool,
    pub(crate) audit: audit::AuditLog,
    #[cfg(feature = "auth")]
    passwords: passwords::Passwords,
    used_tokens: tokens::UsedTokens,
}

impl AuthContext {
    pub(crate) fn new(accepts_plain: bool) -> Self {
        Self { accepts_plain, ..Self::default() }
    }
}
