//! Adapts a call to a member of the release before, which cannot decode a put with a deadline.

use super::encoded::DeadlineUse;
use super::level::Level;
use super::{Request, Response};
use crate::error::Reason;

/// The writes of a call that such a member can take. A call can carry the writes of many callers,
/// and the refusal of one must not fail the others.
pub(crate) struct ReducedCall {
    pub(crate) request: Request,
    /// The writes that are left out, by their ascending positions in the original call.
    refusals: Vec<(usize, Reason)>,
}

impl ReducedCall {
    /// `None` if a connection of this level can carry the request as it is.
    pub(crate) fn of(request: &Request, level: Level) -> Option<Self> {
        let Request::Propose { proposals, forwarded } = request else { return None };
        if level >= Level::DEADLINES
            || proposals.iter().all(|proposal| proposal.summary.deadlines == DeadlineUse::None)
        {
            return None;
        }
        let mut sent = Vec::new();
        let mut refusals = Vec::new();
        for (position, proposal) in proposals.iter().enumerate() {
            match proposal.without_deadlines() {
                Ok(proposal) => sent.push(proposal),
                Err(reason) => refusals.push((position, reason)),
            }
        }
        Some(Self {
            request: Request::Propose { proposals: sent, forwarded: *forwarded },
            refusals,
        })
    }

    /// Turns the member's response into that to the original call.
    pub(crate) fn complete(self, response: &mut Response) {
        let Response::Propose(outcomes) = response else { return };
        for (position, reason) in self.refusals {
            // If the member has sent too few outcomes, the caller finds that their number is wrong.
            outcomes.insert(position.min(outcomes.len()), Err(reason.into()));
        }
    }
}
