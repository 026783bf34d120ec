//! Errors: each reason with its fields, and what it tells a program to do next.

use quorate::{Error, ErrorKind, LeaseId, NodeId, Reason, Result, Revision};
use std::num::ParseIntError;
use std::time::Duration;

/// Every reason, in the kind that programs have matched it by.
fn reasons() -> Vec<(ErrorKind, Vec<Reason>)> {
    let detail = || "text".to_owned();
    let (actual, limit, behind) = (2u64, 1u64, Some(2u64));
    let (node, lease, revision) = (NodeId::from(7), LeaseId::from(7), Revision::from(7));
    vec![
        (
            ErrorKind::InvalidInput,
            vec![
                Reason::EmptyKey,
                Reason::KeyTooLong { actual, limit },
                Reason::ReservedKey,
                Reason::EmptyRange,
                Reason::ValueTooLarge { actual, limit },
                Reason::RequestTooLarge { actual, limit },
                Reason::TooManyKeys { limit },
                Reason::TooManyKeysRead { limit },
                Reason::TooManyOperations { actual, limit },
                Reason::DuplicateKey,
                Reason::ValueProvided,
                Reason::LeaseProvided,
                Reason::TtlTooSmall { floor: Duration::from_secs(1) },
                Reason::TtlTooLarge,
                Reason::BadAddress { detail: detail() },
                Reason::BadMembers { detail: detail() },
                Reason::BadOption { detail: detail() },
                Reason::PlaintextRefused { address: detail() },
                Reason::LeaseFull { lease, limit },
                Reason::ResultTooLarge { limit },
                Reason::AnswerNotKept { revision },
                Reason::QuorumAtRisk { detail: detail() },
                Reason::FolderNotEmpty { path: detail() },
            ],
        ),
        (
            ErrorKind::NotFound,
            vec![
                Reason::KeyNotFound,
                Reason::LeaseNotFound { lease },
                Reason::MemberNotFound { node },
            ],
        ),
        (ErrorKind::Conflict, vec![Reason::LeaseExists { lease }, Reason::AlreadyAnswered]),
        (
            ErrorKind::Compacted,
            vec![Reason::Compacted { at: revision }, Reason::FutureRevision { current: revision }],
        ),
        (ErrorKind::LeaseExpired, vec![Reason::SessionLost]),
        (
            ErrorKind::Overloaded,
            vec![
                Reason::TooManyRequests,
                Reason::TooManyOutstanding { limit },
                Reason::TooManyClients { limit },
            ],
        ),
        (ErrorKind::NoSpace, vec![Reason::NoSpace]),
        (
            ErrorKind::Unavailable,
            vec![
                Reason::NoLeader,
                Reason::NotLeader { leader: Some(node) },
                Reason::LeaderChanged,
                Reason::Unreachable { detail: detail() },
                Reason::Starting,
                Reason::NotCaughtUp { node, behind },
                Reason::MembersAreChanging,
                Reason::TransferTooSlow { bytes: 2u64, took: Duration::from_secs(1) },
                Reason::Unrecognized { text: detail() },
            ],
        ),
        (
            ErrorKind::Timeout,
            vec![
                Reason::ClientForgotten,
                Reason::DeadlinePassed { waited: Duration::from_secs(1) },
                Reason::ConnectionLost,
            ],
        ),
        (
            ErrorKind::WrongGroup,
            vec![
                Reason::GroupMismatch,
                Reason::NodeMismatch { actual: node, expected: node },
                Reason::IncarnationRefused { node },
                Reason::MemberRemoved { node },
                Reason::FoundersDiffer { detail: detail() },
                Reason::TimingDiffers,
                Reason::NoCommonVersion,
                Reason::Malformed { what: detail() },
            ],
        ),
        (ErrorKind::Unauthenticated, vec![Reason::Untrusted { detail: detail() }]),
        (ErrorKind::Codec, vec![Reason::WrongType { detail: detail() }]),
        (
            ErrorKind::Storage,
            vec![
                Reason::DiskFailed { detail: detail() },
                Reason::Corrupt { detail: detail() },
                Reason::UnreadableFormat { detail: detail() },
                Reason::AlreadyOpen { path: detail() },
                Reason::BackupDamaged { offset: 2u64, detail: detail() },
                Reason::RestoreInterrupted { path: detail() },
                Reason::StateDiffers { index: 2u64, own: 2u128, others: 3u128 },
                Reason::AssertionFailed { detail: detail() },
            ],
        ),
        (ErrorKind::Closed, vec![Reason::Closed]),
        (ErrorKind::Work, vec![Reason::WorkFailed]),
    ]
}

/// What a program does after an error.
#[derive(Debug, PartialEq)]
enum Next {
    CallAgain,
    OpenSession,
    GiveUp,
}

fn next(error: &Error) -> Next {
    match error.kind() {
        ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded => Next::CallAgain,
        ErrorKind::LeaseExpired => Next::OpenSession,
        _ => Next::GiveUp,
    }
}

#[test]
fn each_error_reason_has_its_expected_kind_and_retryability() {
    for (kind, reasons) in reasons() {
        for reason in reasons {
            let error = Error::from(reason.clone());
            assert_eq!(error.kind(), kind, "{reason:?}");
            assert_eq!(error.is_retryable(), next(&error) == Next::CallAgain, "{reason:?}");
            assert!(!error.may_have_applied(), "{reason:?}");
            assert_eq!((error.reason(), error.to_string()), (&reason, reason.to_string()));
        }
    }
}

#[test]
fn the_question_mark_converts_a_reason_to_an_error_and_an_error_to_a_box() {
    fn limit(reason: Reason) -> Result<u64> {
        match reason {
            Reason::KeyTooLong { actual, limit } if actual > limit => Ok(limit),
            other => Err(other)?,
        }
    }
    fn boxed() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        limit(Reason::Closed)?;
        Ok(())
    }
    fn parsed(text: &str) -> Result<u16, ParseIntError> {
        text.parse()
    }
    assert_eq!(limit(Reason::KeyTooLong { actual: 2, limit: 1 }).unwrap(), 1);
    let error = boxed().unwrap_err();
    assert!(error.source().is_none());
    assert_eq!(error.downcast_ref::<Error>().unwrap().reason(), &Reason::Closed);
    assert_eq!(parsed("7401"), Ok(7401));
}
