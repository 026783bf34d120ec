//! Why a command has failed: a message for the operator, and an exit code for scripts.

use quorate::auth::{LoginRefusal, MissingRight, Permission, PolicyRefusal};
use quorate::{ErrorKind, Reason};
use std::{fmt, io};

/// The exit codes of `quorate` itself. Scripts rely on the numbers, and docs/cli.md lists them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Exit {
    Failed = 1,
    Usage = 2,
    NotFound = 3,
    Unavailable = 4,
    OutcomeUnknown = 5,
    Refused = 6,
    Degraded = 7,
    Compacted = 8,
    NoSpace = 9,
    Denied = 10,
    ConditionFailed = 11,
    NotSaved = 12,
    NotTaken = 13,
    // `lock` and `elect` pass on the code of their command, so their own codes are ones that commands seldom use.
    SessionLost = 123,
    NotAcquired = 124,
    NotStarted = 125,
    NotExecutable = 126,
    NoSuchCommand = 127,
}

/// The result of a command that does not end with code 0, or that ends early.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    code: u8,
    /// Empty if there is nothing to report.
    message: String,
}

impl Failure {
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { code: exit as u8, message: message.into() }
    }

    /// An argument or a variable of the environment is wrong.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// Ends the process with `code`, without a message.
    pub(crate) fn silent(code: u8) -> Self {
        Self { code, message: String::new() }
    }

    /// Ends the process with the code that a shell reports after this signal.
    pub(crate) fn of_signal(signal: i32) -> Self {
        Self::silent(u8::try_from(128 + signal).unwrap_or(u8::MAX))
    }

    pub(crate) fn code(&self) -> u8 {
        self.code
    }

    pub(crate) fn is(&self, exit: Exit) -> bool {
        self.code == exit as u8
    }

    /// Replaces the exit code, and keeps the message.
    pub(crate) fn with_exit(self, exit: Exit) -> Self {
        Self { code: exit as u8, ..self }
    }

    /// Puts `what` in front of the message.
    pub(crate) fn context(self, what: impl fmt::Display) -> Self {
        Self { message: format!("{what}: {}", self.message), ..self }
    }

    /// Appends the next step to the message.
    pub(crate) fn hint(self, next: impl fmt::Display) -> Self {
        Self { message: format!("{}; {next}", self.message), ..self }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::new(Exit::Failed, error.to_string())
    }
}

/// Words in the library's messages, which name Rust methods and not flags, and the hint for each.
const HINTS: [(&str, &str); 5] = [
    ("or the group's secret", "the variable for the secret is QUORATE_SECRET"),
    ("feature `kubernetes`", "install this program with --features kubernetes"),
    ("CertificateRequired", "give this client a certificate with --cert and --key"),
    ("plaintext()", "the flag for plaintext() is --plaintext"),
    ("tls()", "the flags for tls() are --cacert, --cert and --key, or --secret-file"),
];

impl From<quorate::Error> for Failure {
    fn from(error: quorate::Error) -> Self {
        let text = error.to_string();
        let hints = HINTS.iter().filter(|(words, _)| text.contains(words));
        let hints = hints.map(|(_, hint)| (*hint).to_owned()).chain(next_step(error.reason()));
        hints.fold(Self::new(exit_of(&error), &text), Self::hint)
    }
}

/// Whether the group has refused the user or its rights. Another attempt would get the same answer.
pub(crate) fn is_denial(error: &quorate::Error) -> bool {
    matches!(error.reason(), Reason::PermissionDenied { .. } | Reason::Unauthenticated { .. })
}

/// The flags or the command that help after an error about users and roles.
fn next_step(reason: &Reason) -> Option<String> {
    let text = match reason {
        Reason::PermissionDenied { user: None, .. }
        | Reason::Unauthenticated {
            cause: LoginRefusal::NoCredentials | LoginRefusal::BadCertificate { .. },
        } => "log in with --user or --token-file, or give a user's certificate with --cert",
        Reason::PermissionDenied { needs: MissingRight::Permission(needed), .. } => {
            let grant = to_grant(needed);
            return Some(format!("root can do that with `quorate role grant ROLE {grant}`"));
        }
        Reason::PermissionDenied { needs: MissingRight::Root, .. } => "log in with --user root",
        Reason::Unauthenticated { cause: LoginRefusal::WrongPassword } => {
            "root can set a new password with `quorate user passwd NAME`"
        }
        Reason::PolicyRefused { cause } => match cause {
            PolicyRefusal::NoRootUser => "run `quorate user add root --role root`",
            PolicyRefusal::NoRootRole => "run `quorate user grant root root`",
            PolicyRefusal::UserNotFound => "`quorate user list` shows the users",
            PolicyRefusal::RoleNotFound => "`quorate role list` shows the roles",
            PolicyRefusal::PermissionNotGranted => "`quorate role show ROLE` shows what it has",
            PolicyRefusal::NotEnabled => "`quorate auth enable` switches it on",
            PolicyRefusal::PasswordNeeded => "log in with --user",
            _ => return None,
        },
        _ => return None,
    };
    Some(text.to_owned())
}

/// A denial names only the keys of one request. A lock or an election needs more, so the advice names the recipe.
fn to_grant(needed: &Permission) -> String {
    let recipe = needed.keys().first().and_then(|(range, _)| {
        let key = str::from_utf8(range.start()).ok()?.strip_prefix("quorate/")?;
        let (kind @ ("lock" | "election"), rest) = key.split_once('/')? else { return None };
        format!("{kind} {}", rest.split_once('/')?.0).parse::<Permission>().ok()
    });
    let words = recipe.as_ref().unwrap_or(needed).to_string();
    words.split(' ').map(crate::escape::argument).collect::<Vec<_>>().join(" ")
}

fn exit_of(error: &quorate::Error) -> Exit {
    match error.kind() {
        ErrorKind::NotSaved => Exit::NotSaved,
        _ if error.may_have_applied() => Exit::OutcomeUnknown,
        _ if error.is_retryable() => Exit::Unavailable,
        _ if matches!(error.reason(), Reason::QuorumAtRisk { .. }) => Exit::Refused,
        ErrorKind::InvalidInput => Exit::Usage,
        ErrorKind::NotFound => Exit::NotFound,
        ErrorKind::Unauthenticated | ErrorKind::WrongGroup => Exit::Refused,
        ErrorKind::Conflict if matches!(error.reason(), Reason::PolicyRefused { .. }) => {
            Exit::Refused
        }
        ErrorKind::PermissionDenied => Exit::Denied,
        ErrorKind::Compacted => Exit::Compacted,
        ErrorKind::NoSpace => Exit::NoSpace,
        _ => Exit::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_plain_text_names_the_flags() {
        let reason = Reason::PlaintextRefused { address: "a.example:7401".to_owned() };
        let text = Failure::from(quorate::Error::from(reason)).to_string();
        assert!(text.contains("--plaintext") && text.contains("--cacert"), "{text}");
    }
}
