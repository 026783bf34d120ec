//! Classifies request errors: whether the endpoint is at fault, and whether the failure is temporary or permanent.

use crate::error::{Error, Reason};
use crate::util::erased::sort_by_key;

/// Whether the error may be specific to the endpoint that was asked, so that another endpoint may succeed.
pub(super) fn is_endpoint_failure(error: &Error) -> bool {
    match error.reason() {
        Reason::NoLeader
        | Reason::NotLeader { .. }
        | Reason::Unreachable { .. }
        | Reason::Starting
        | Reason::DeadlinePassed { .. }
        | Reason::ConnectionLost
        | Reason::TooManyRequests
        | Reason::Closed => true,
        reason => is_permanent(reason),
    }
}

/// Whether the request might have succeeded with a longer timeout.
pub(super) fn may_need_more_time(reason: &Reason) -> bool {
    // Waiting longer helps if a connection is still being established, an election is running, or the member is busy.
    matches!(
        reason,
        Reason::DeadlinePassed { .. }
            | Reason::Unreachable { .. }
            | Reason::NoLeader
            | Reason::NotLeader { .. }
            | Reason::TooManyRequests
    )
}

/// Whether no member serves the endpoint any more.
pub(super) fn is_gone(reason: &Reason) -> bool {
    matches!(reason, Reason::Unreachable { .. } | Reason::ConnectionLost | Reason::Starting)
        || is_permanent(reason)
}

/// Whether an endpoint that failed for this reason will keep failing for a long time. Other endpoints may still work.
pub(super) fn is_permanent(reason: &Reason) -> bool {
    matches!(
        reason,
        Reason::GroupMismatch
            | Reason::NodeMismatch { .. }
            | Reason::IncarnationRefused { .. }
            | Reason::MemberRemoved { .. }
            | Reason::TimingDiffers
            | Reason::VersionsDiffer { .. }
            | Reason::Malformed { .. }
            | Reason::Unrecognized { .. }
            | Reason::PlaintextRefused { .. }
            | Reason::Untrusted { .. }
            | Reason::DiskFailed { .. }
            | Reason::Corrupt { .. }
            | Reason::UnreadableFormat { .. }
            | Reason::StateDiffers { .. }
            | Reason::AssertionFailed { .. }
    )
}

/// Formats the failures of endpoints for use in an error message. Endpoints that have failed in the same way are listed
/// together.
pub(crate) fn describe_failures(mut failures: Vec<(&str, &Error)>) -> String {
    sort_by_key(&mut failures, |(address, _)| *address);
    let mut groups: Vec<(Vec<&str>, String)> = Vec::new();
    for (address, error) in failures {
        // The error may come from another request, so leave out its timeout and whether it may have been applied.
        let text = match error.reason() {
            Reason::DeadlinePassed { .. } => "no answer".to_owned(),
            Reason::Unreachable { detail } => detail.clone(),
            _ => error.clone().unknown_outcome_if(false).to_string(),
        };
        let text = text.replacen(&format!("{address}: "), "", 1);
        match groups.iter_mut().find(|(_, same)| *same == text) {
            Some((addresses, _)) => addresses.push(address),
            None => groups.push((vec![address], text)),
        }
    }
    let each = groups.iter().map(|(addresses, text)| format!("{}: {text}", addresses.join(", ")));
    each.collect::<Vec<_>>().join("; ")
}
