//! The errors of etcd's protocol. Clients recognize them by their text, so each text is exactly etcd's.

use quorate::auth::{LoginRefusal, PolicyRefusal};
use quorate::{Error, ErrorKind, Reason};
use tonic::{Code, Status};

pub(crate) fn etcd_error(code: Code, text: &str) -> Status {
    Status::new(code, format!("etcdserver: {text}"))
}

pub(crate) fn empty_key() -> Status {
    etcd_error(Code::InvalidArgument, "key is not provided")
}

pub(crate) fn too_large() -> Status {
    etcd_error(Code::InvalidArgument, "request is too large")
}

pub(crate) fn too_many_operations() -> Status {
    etcd_error(Code::InvalidArgument, "too many operations in txn request")
}

pub(crate) fn too_many_requests() -> Status {
    etcd_error(Code::ResourceExhausted, "too many requests")
}

pub(crate) fn compacted() -> Status {
    etcd_error(Code::OutOfRange, "mvcc: required revision has been compacted")
}

pub(crate) fn no_leader() -> Status {
    etcd_error(Code::Unavailable, "no leader")
}

pub(crate) fn stopped() -> Status {
    etcd_error(Code::Unavailable, "server stopped")
}

pub(crate) fn member_not_found() -> Status {
    etcd_error(Code::NotFound, "member not found")
}

pub(crate) fn empty_user() -> Status {
    etcd_error(Code::InvalidArgument, "user name is empty")
}

pub(crate) fn wrong_password() -> Status {
    etcd_error(Code::InvalidArgument, "authentication failed, invalid user ID or password")
}

pub(crate) fn not_enabled() -> Status {
    etcd_error(Code::FailedPrecondition, "authentication is not enabled")
}

pub(crate) fn invalid_management() -> Status {
    etcd_error(Code::InvalidArgument, "invalid auth management")
}

fn denied() -> Status {
    etcd_error(Code::PermissionDenied, "permission denied")
}

pub(crate) fn no_request() -> Status {
    Status::invalid_argument("the call has no request")
}

/// The error for a result of quorate whose kind does not fit the request.
pub(crate) fn unexpected_result() -> Status {
    Status::internal("quorate: the result does not fit the request")
}

/// Converts an error of quorate. If etcd has no such error, the status has quorate's text.
pub(crate) fn to_status(error: Error) -> Status {
    use Code::{
        FailedPrecondition, InvalidArgument, NotFound, OutOfRange, ResourceExhausted, Unavailable,
    };
    let (code, text) = match error.reason() {
        Reason::NotSaved { is_too_large: true, .. } => {
            return Status::new(ResourceExhausted, format!("quorate: {error}"));
        }
        // If a write may have been applied, report a timeout, whatever the cause. After "no leader", some clients
        // assume that the write was not applied, and send it again.
        _ if error.may_have_applied() && error.kind() != ErrorKind::Conflict => {
            (Unavailable, "request timed out")
        }
        Reason::EmptyKey => return empty_key(),
        Reason::KeyNotFound => (InvalidArgument, "key not found"),
        Reason::ValueProvided => (InvalidArgument, "value is provided"),
        Reason::LeaseProvided => (InvalidArgument, "lease is provided"),
        Reason::TooManyOperations { .. } => return too_many_operations(),
        Reason::DuplicateKey => (InvalidArgument, "duplicate key given in txn request"),
        Reason::KeyTooLong { .. }
        | Reason::ValueTooLarge { .. }
        | Reason::RequestTooLarge { .. } => {
            return too_large();
        }
        Reason::Compacted { .. } => return compacted(),
        Reason::FutureRevision { .. } => {
            (OutOfRange, "mvcc: required revision is a future revision")
        }
        Reason::NoSpace | Reason::TooLargeToSave => {
            (ResourceExhausted, "mvcc: database space exceeded")
        }
        Reason::TooManyRequests | Reason::TooManyOutstanding { .. } => return too_many_requests(),
        Reason::LeaseNotFound { .. } => (NotFound, "requested lease not found"),
        Reason::LeaseExists { .. } => (FailedPrecondition, "lease already exists"),
        Reason::TtlTooLarge => (OutOfRange, "too large lease TTL"),
        Reason::MemberNotFound { .. } => return member_not_found(),
        Reason::NotCaughtUp { .. } => {
            (FailedPrecondition, "can only promote a learner member which is in sync with leader")
        }
        Reason::QuorumAtRisk { .. } => {
            (FailedPrecondition, "re-configuration failed due to not enough started members")
        }
        Reason::NoLeader | Reason::NotLeader { .. } => return no_leader(),
        Reason::LeaderChanged => (Unavailable, "leader changed"),
        Reason::DeadlinePassed { .. } => (Unavailable, "request timed out"),
        Reason::Closed | Reason::MemberRemoved { .. } => return stopped(),
        Reason::PermissionDenied { .. } => return denied(),
        Reason::Unauthenticated { cause } => match cause {
            LoginRefusal::NoCredentials => return empty_user(),
            LoginRefusal::WrongPassword => return wrong_password(),
            // etcd takes any common name for a user, which then has no rights.
            LoginRefusal::BadCertificate { .. } => return denied(),
            // After this text, clients log in again.
            _ => (Code::Unauthenticated, "invalid auth token"),
        },
        Reason::PolicyRefused { cause } => match cause {
            PolicyRefusal::UserExists => (FailedPrecondition, "user name already exists"),
            PolicyRefusal::UserNotFound => (FailedPrecondition, "user name not found"),
            PolicyRefusal::RoleExists => (FailedPrecondition, "role name already exists"),
            PolicyRefusal::RoleNotFound => (FailedPrecondition, "role name not found"),
            PolicyRefusal::RoleNotGranted => {
                (FailedPrecondition, "role is not granted to the user")
            }
            PolicyRefusal::PermissionNotGranted => {
                (FailedPrecondition, "permission is not granted to the role")
            }
            PolicyRefusal::NoRootUser => (FailedPrecondition, "root user does not exist"),
            PolicyRefusal::NoRootRole => (FailedPrecondition, "root user does not have root role"),
            PolicyRefusal::RootIsNeeded => return invalid_management(),
            PolicyRefusal::NotEnabled => return not_enabled(),
            _ => return Status::invalid_argument(format!("quorate: {error}")),
        },
        _ => return Status::new(code_of(error.kind()), format!("quorate: {error}")),
    };
    etcd_error(code, text)
}

fn code_of(kind: ErrorKind) -> Code {
    match kind {
        ErrorKind::InvalidInput => Code::InvalidArgument,
        ErrorKind::NotFound | ErrorKind::LeaseExpired => Code::NotFound,
        ErrorKind::Conflict => Code::Aborted,
        ErrorKind::Overloaded | ErrorKind::NoSpace => Code::ResourceExhausted,
        // With this code a client tries another member.
        _ => Code::Unavailable,
    }
}
