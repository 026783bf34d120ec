//! Explains a request that has failed because the group is unavailable.
//!
//! The error of the last attempt says little: that attempt may have gone to a dead member, or had almost no time left.
//! So the final error takes its cause from what the client knows of the whole group.

use crate::error::{Error, Reason};
use crate::types::{Alarm, NodeId, Status};
use std::sync::Arc;

/// A callback that returns why the group is unavailable, if the client knows that. It must not block.
pub(crate) type Diagnosis = Arc<dyn Fn() -> Option<Error> + Send + Sync>;

/// Attaches the outage's `cause` to a timeout error. Replaces a routing error with `cause` if the cause is `NoLeader`.
pub(super) fn explained(error: Error, cause: impl FnOnce() -> Option<Error>) -> Error {
    let is_timeout = match error.reason() {
        Reason::DeadlinePassed { .. } => true,
        Reason::NoLeader | Reason::NotLeader { .. } | Reason::Unreachable { .. } => false,
        _ => return error,
    };
    match cause() {
        Some(cause) if is_timeout => error.because(cause),
        Some(cause) if *cause.reason() == Reason::NoLeader => {
            cause.unknown_outcome_if(error.may_have_applied())
        }
        _ => error,
    }
}

/// The ids and addresses of the members that `status` reports as unreachable.
pub(crate) fn unreached(status: &Status) -> Vec<(NodeId, String)> {
    let is_unreached = |member| status.alarms.contains(&Alarm::Unreachable { member });
    status.members.iter().filter(|(id, _)| is_unreached(*id)).cloned().collect()
}

/// The error for a group without a Raft leader, with the ids and addresses of the `missing` members.
pub(crate) fn no_leader(missing: &[(NodeId, String)]) -> Error {
    let error = Error::new(Reason::NoLeader);
    let named: Vec<_> = missing.iter().map(|(id, address)| format!("{id} ({address})")).collect();
    let missing = match &named[..] {
        [] => return error,
        [one] => format!("member {one} is"),
        [first @ .., last] => format!("members {} and {last} are", first.join(", ")),
    };
    error.worded(format!("{}, and {missing} missing", Reason::NoLeader))
}
