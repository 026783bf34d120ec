//! Decides about *loose* identities: those that the policy does not clearly allow.
//!
//! Version 0.1.2 has accepted them, so an upgrade that refused them could lock callers out.

use crate::logging::LoggedCondition;
use crate::poison::IgnorePoison;
use std::sync::Mutex;
use std::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct Strictness {
    is_strict: bool,
    /// Set by the first loose identity that the member accepts.
    warnings: Mutex<Option<LoggedCondition>>,
}

impl Strictness {
    pub(crate) fn new(is_strict: bool) -> Self {
        Self { is_strict, ..Self::default() }
    }

    /// Whether the member accepts a loose identity. If so, logs `cause`, and raises the alarm.
    pub(crate) fn tolerates(&self, cause: &str) -> bool {
        if self.is_strict {
            return false;
        }
        let mut warnings = self.warnings.lock().ignore_poison();
        if warnings.get_or_insert_with(|| LoggedCondition::new(Duration::ZERO)).holds().is_some() {
            tracing::warn!(cause, "accepting a caller that strict_identities would refuse");
        }
        true
    }

    pub(crate) fn has_tolerated(&self) -> bool {
        self.warnings.lock().ignore_poison().is_some()
    }
}
