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
//! | [`rules`] | says which right each request needs |
//! | [`checks`] | checks the caller's rights, and records denials in the audit log |
//! | [`writes`] | names the caller in each proposal, and refuses forbidden writes before the log |
//! | [`users`] | answers the requests about users and roles |
//! | [`login`] | verifies [credentials](crate::member::credentials) |
//! | [`protecting`] | switches authentication on in a new group of a protected service |
//! | [`token_ticks`] | the task that ends idle tokens |
//!
//! Invariants
//! - No check depends on the mark `forwarded`, which any caller can set.
//! - A member that lags catches up before it denies, if the group has a majority. Without one, it uses its last policy.
//! - A change of the members or of the leader is checked by a policy that a quorum has confirmed since the call began.
//! - While authentication is off, a write is not changed, and its log entry names no caller.

mod checks;
pub(crate) mod login;
pub(crate) mod protecting;
pub(crate) mod rules;
pub(crate) mod token_ticks;
pub(super) mod users;
pub(super) mod writes;
