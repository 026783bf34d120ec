//! The application's signal that says whether a candidate may stand. A dropped sender counts as `false` for ever.

use crate::error::{Reason, Result};
use std::future::pending;
use tokio::sync::watch;

/// Without a signal, the candidate is always eligible.
#[derive(Clone, Debug, Default)]
pub(super) struct Eligibility(Option<watch::Receiver<bool>>);

impl Eligibility {
    pub(super) fn new(health: watch::Receiver<bool>) -> Self {
        Self(Some(health))
    }

    /// Waits until the candidate is eligible. Fails if it never will be.
    pub(super) async fn until_eligible(&self) -> Result<()> {
        let Some(mut health) = self.0.clone() else { return Ok(()) };
        // `wait_for` accepts a last value of `true` even if the sender is gone. `has_changed` fails in that case.
        let is_healthy = health.wait_for(|is_healthy| *is_healthy).await.is_ok();
        if is_healthy && health.has_changed().is_ok() {
            return Ok(());
        }
        let detail = "the sender of the signal for `Election::eligible` was dropped, so the candidate cannot stand: \
                      keep the sender for as long as the campaign runs";
        Err(Reason::BadOption { detail: detail.to_owned() }.into())
    }

    pub(super) async fn until_ineligible(&self) {
        let Some(mut health) = self.0.clone() else { return pending().await };
        let _ = health.wait_for(|is_healthy| !*is_healthy).await;
    }
}
