//! Interprets the answers to requests: whether they fit the request, and what an error says about a write.

use crate::api::Response;
use crate::error::{Error, ErrorKind, Reason, Result};
use crate::types::{OpResult, Revision, TxnOutcome};
use std::time::Duration;

/// Returns the revision and the only result of a one-operation transaction. Fails on any other number of results.
pub(super) fn single_result(mut outcome: TxnOutcome) -> Result<(Revision, OpResult)> {
    match (outcome.results.pop(), outcome.results.is_empty()) {
        (Some(result), true) => Ok((outcome.revision, result)),
        _ => Err(malformed("number of results")),
    }
}

/// The error for a response whose type or length does not match the request.
pub(crate) fn unexpected(response: &Response) -> Error {
    malformed(match response {
        Response::Propose(_) => "answer: unexpected or incomplete outcomes of proposals",
        Response::Query(_) => "answer: unexpected outcome of a query",
        Response::Queries(_) => "answer: unexpected outcomes of queries",
        Response::Watch(_) | Response::StaleWatch(_) => "answer: unexpected changes for watches",
        Response::KeepAlive(_) => "answer: unexpected or incomplete renewals of leases",
        Response::Leases { .. } => "answer: unexpected or incomplete list of leases",
        Response::ReadIndex(_) | Response::TimedReadIndex(..) => "answer: unexpected read index",
        Response::GroupTime(_) => "answer: unexpected time",
        Response::Status(_) => "answer: unexpected status",
        Response::Bootstrap(_) => "answer: unexpected answer of a founder",
        Response::Join { .. } => "answer: unexpected answer to a joining node",
        Response::Members(_) => "answer: unexpected list of members",
        Response::ChangeMembers => "answer: unexpected confirmation of a change of members",
        Response::MoveLeader => "answer: unexpected confirmation of a change of the leader",
        Response::Events(_) => "answer: unexpected list of events",
        Response::BackupChunk(_) | Response::BackupEnd(_) => "answer: unexpected part of a backup",
        Response::GroupName(_) => "answer: unexpected name of the group",
        #[cfg(feature = "node")]
        Response::Located(_) => "answer: unexpected presence of a node",
        Response::Autopilot(_) => "answer: unexpected status of the autopilot",
        Response::Anchor(_) => "answer: unexpected status of the anchor",
        Response::RevisionMarks(_) => "answer: unexpected ages of revisions",
        Response::Saves(_) => "answer: unexpected report on saves",
        Response::Load(_) => "answer: unexpected number of clients",
        Response::Refound => "answer: unexpected confirmation of a refounding",
        Response::Auth(_) => "answer: unexpected answer about users and roles",
        Response::Profiles(_) => "answer: unexpected profiles of members",
    })
}

pub(crate) fn malformed(what: &str) -> Error {
    Error::new(Reason::Malformed { what: what.to_owned() })
}

/// If the error is `DeadlinePassed`, replaces its duration, which covers only the last attempt, with `waited`, the
/// duration of the whole request.
pub(super) fn with_total_wait(error: Error, waited: Duration) -> Error {
    match error.reason() {
        Reason::DeadlinePassed { .. } => error.for_reason(Reason::DeadlinePassed { waited }),
        _ => error,
    }
}

/// A relay gives its `Closed` a source, by which `App::run` recognizes the stop of its service.
pub(super) fn is_closed_without_cause(error: &Error) -> bool {
    *error.reason() == Reason::Closed && std::error::Error::source(error).is_none()
}

/// Whether the state machine produced this error when it applied the write. If so, every retry of the write gets the
/// same error.
pub(super) fn is_result_of_apply(error: &Error) -> bool {
    match error.kind() {
        // Invalid input counts as a result of applying, except for these five reasons. They arise before the write is
        // applied, and may depend on the member that was asked.
        ErrorKind::InvalidInput => !matches!(
            error.reason(),
            Reason::PlaintextRefused { .. }
                | Reason::BadAddress { .. }
                | Reason::RequestTooLarge { .. }
                | Reason::TtlTooSmall { .. }
                | Reason::DeadlinesNotSupported
        ),
        ErrorKind::NotFound
        | ErrorKind::Compacted
        | ErrorKind::LeaseExpired
        | ErrorKind::PermissionDenied
        | ErrorKind::NoSpace => true,
        ErrorKind::NotSaved => false,
        ErrorKind::Conflict => *error.reason() != Reason::AlreadyAnswered,
        ErrorKind::Overloaded
        | ErrorKind::Unavailable
        | ErrorKind::Timeout
        | ErrorKind::WrongGroup
        | ErrorKind::Unauthenticated
        | ErrorKind::Codec
        | ErrorKind::Storage
        | ErrorKind::Work
        | ErrorKind::Closed => false,
    }
}

/// Sets the flag `may_have_applied` on the error `AnswerNotKept`, which means that the group has applied the write but
/// no longer has its answer.
pub(super) fn mark_lost_answer(error: Error) -> Error {
    match error.reason() {
        Reason::AnswerNotKept { .. } => error.unknown_outcome(),
        _ => error,
    }
}
