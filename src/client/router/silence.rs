//! Takes reads and writes away from a member that has fallen silent, such as a paused process.
//!
//! Its connections stay open, so a call would wait for its whole timeout. But a slow call alone
//! proves nothing, because it may wait for an election. So the router *pings* the member: it asks
//! for the status, which a running member sends at once.
//!
//! ```text
//! a call is slow ─▶ ping ─ no byte arrives ─▶ search ─ another member ─▶ the call is abandoned
//! ```

use super::events::{Ask, AskPurpose, EndpointLink, Question, RouterAction};
use super::machine::Routing;
use crate::api::Response;
use crate::error::{Reason, Result};
use std::time::Duration;

/// The wait before a ping, and the shortest timeout of a ping. Both together stay below the second
/// in which the group replaces a silent Raft leader by default.
pub(super) const SLOW: Duration = Duration::from_millis(400);

impl Routing {
    /// A call over `link` has waited for a further [`SLOW`].
    pub(super) fn take_slow_call(&mut self, link: &EndpointLink) {
        let has_choice = self.endpoints.usable().any(|it| it.address() != link.address());
        if has_choice && self.next_ping <= self.cx.now {
            // A crowded member gets more time, because it may only be busy.
            let timeout = SLOW + self.rush;
            self.next_ping = self.cx.now + timeout;
            let link = link.clone();
            let ask = Ask { purpose: AskPurpose::Ping, link, question: Question::Status, timeout };
            self.cx.actions.push(RouterAction::Ask(ask));
        }
    }

    pub(super) fn take_ping(&mut self, link: &EndpointLink, answer: Result<Response>) {
        // Only a timeout shows silence. A broken connection also fails the slow call itself.
        if let Err(error) = answer
            && matches!(error.reason(), Reason::DeadlinePassed { .. })
        {
            // The search asks this endpoint first, so the client stays if all members are as slow.
            self.endpoints.note_failure(self.cx.now, link.address(), &error);
            self.wants_search |= !self.is_searching();
        }
    }
}
