//! How a gateway knows its caller.

use crate::api::auth::{Caller, TokenDigest};
use crate::error::Reason;
use crate::mvcc::PolicyState;
use crate::raft::state::watches::RangeCheck;
use crate::types::Access;
use crate::wire::{CertificateNames, Shown};
use arc_swap::ArcSwap;
use std::sync::Arc;

/// A caller whose credentials were checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Verified {
    pub(crate) caller: Caller,
    /// The token of the group that the caller has shown. Each call of the caller counts as a use of it.
    pub(crate) token: Option<TokenDigest>,
}

/// How a gateway knows its caller.
#[derive(Clone, Debug)]
pub(crate) enum CallerProof {
    Login(Verified),
    /// The user is looked up for each call, so a change of the policy needs no new connection.
    Certificate(CertificateNames),
}

impl Verified {
    pub(crate) fn of(caller: Caller) -> Self {
        Self { caller, token: None }
    }
}

impl CallerProof {
    /// The caller of a new connection. `from` is the member id in its preamble, or 0.
    pub(crate) fn of_connection(shown: &Shown, from: u64) -> Self {
        Self::Login(Verified::of(match shown {
            Shown::ClientCertificate(names) => return Self::Certificate(names.clone()),
            Shown::MemberCertificate => Caller::Member,
            Shown::Plain if from != 0 => Caller::Member,
            Shown::Plain | Shown::Nothing => Caller::Anonymous { is_local: false },
        }))
    }

    pub(crate) fn caller(&self, policy: &PolicyState) -> Result<Caller, Reason> {
        match self {
            Self::Login(verified) => Ok(verified.caller),
            Self::Certificate(CertificateNames { common_name, alternative }) => {
                policy.caller_of_certificate(common_name.as_deref(), alternative)
            }
        }
    }
}

/// The check for the watches of a caller.
pub(crate) fn range_check(proof: Arc<ArcSwap<CallerProof>>) -> RangeCheck {
    RangeCheck(Box::new(move |policy, range| match policy.is_enabled() {
        true => policy
            .rights(proof.load().caller(policy)?)?
            .outside_log()
            .require_range(range, Access::Read),
        false => Ok(()),
    }))
}
