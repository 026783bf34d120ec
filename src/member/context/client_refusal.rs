//! Whether a member refuses clients because authentication is off.
//! `requests::auth::protecting` lists the cases.

use super::MemberContext;
use crate::error::{Error, Reason};
use crate::mvcc::PolicyState;
use futures::future::BoxFuture;
use std::sync::atomic::Ordering;
use tokio::time::{Instant, timeout};

impl MemberContext {
    /// The error for a caller that is not a member, if this member has to refuse all such callers.
    pub(crate) fn client_refusal(&self, policy: &PolicyState) -> Option<Reason> {
        if self.awaits_protection(policy) {
            return Some(Reason::Starting);
        }
        let detail = "this member requires authentication, which is off: run `quorate auth enable` \
                      with a member's certificate or the group's secret";
        let is_closed = self.auth.options.is_required && !policy.is_enabled();
        is_closed.then(|| Reason::Untrusted { detail: detail.to_owned() })
    }

    /// The same under the newest policy. Most members answer without reading their state.
    pub(crate) fn present_refusal(&self) -> Option<Reason> {
        let may_be_closed = self.auth.options.is_required || self.inherits_protection();
        may_be_closed.then(|| self.client_refusal(self.state.version().ok()?.policy()))?
    }

    /// Like `catch_up_if_possible`. First waits for a group that is about to switch
    /// authentication on.
    pub(crate) fn catch_up_with_policy(
        &self,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async move {
            // Leave half of the time for the request, or for another member.
            let half = deadline.saturating_duration_since(Instant::now()) / 2;
            let _ =
                timeout(half, self.reached(|_| self.present_refusal() != Some(Reason::Starting)))
                    .await;
            self.catch_up_if_possible(deadline).await
        })
    }

    /// Whether the group is about to switch authentication on by itself.
    pub(crate) fn awaits_protection(&self, policy: &PolicyState) -> bool {
        let needs_policy = self.auth.options.initial_policy.is_some() && policy.revision() == 0;
        !policy.is_enabled() && (needs_policy || self.inherits_protection())
    }

    /// Once this member has seen authentication on, only an administrator can have switched it off.
    fn inherits_protection(&self) -> bool {
        self.deployment
            .as_ref()
            .is_some_and(|deployment| deployment.protection().load(Ordering::Relaxed))
            && !self.auth.was_on.load(Ordering::Relaxed)
    }
}
