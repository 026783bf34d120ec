//! Answers "try again?" for an error.
//!
//! The answer depends on what the one who asks can do before the next attempt. The client only pauses within one call.
//! An application can wait longer. A recipe can also read again, or open a new session.
//!
//! | error                                   | [soon] | [retryable] | [after reread] | [after recovery] |
//! |-----------------------------------------|--------|-------------|----------------|------------------|
//! | no Raft leader, timeout, overload       | yes    | yes         | yes            | yes              |
//! | too many clients; write not saved yet   |        | yes         | yes            | yes              |
//! | compacted                               |        |             | yes            |                  |
//! | group is full; session is lost          |        |             |                | yes              |
//! | any other                               |        |             |                |                  |
//!
//! Some background tasks have no caller to whom they could return an error. They go on after *any* error, unless one of
//! these says otherwise:
//!
//! | error                                          | [lasting refusal] | [final on every member] |
//! |------------------------------------------------|-------------------|-------------------------|
//! | invalid input; client is closed                | yes               | yes                     |
//! | permission denied; unauthenticated             | yes               |                         |
//! | another group answers                          |                   | yes                     |
//! | any other, such as the failed disk of a member |                   |                         |
//!
//! None of them says whether a retry is *safe*. For a write, that depends on [`Error::may_have_applied`], as
//! `client/sender/retry.rs` explains.
//!
//! [soon]: Error::is_retryable_soon
//! [retryable]: Error::is_retryable
//! [after reread]: Error::is_retryable_after_reread
//! [after recovery]: Error::is_retryable_after_recovery
//! [lasting refusal]: Error::is_lasting_refusal
//! [final on every member]: Error::is_final_on_every_member

use super::{Error, ErrorKind, Reason};

impl Error {
    /// Whether the failure may be temporary, so that repeating the same call later may succeed.
    ///
    /// If the write [may have been applied](Self::may_have_applied), a second call could apply it twice.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self.kind(), ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded)
            || matches!(self.reason(), Reason::NotSaved { is_too_large: false, .. })
    }

    /// Whether the same request may succeed a moment later, within the timeout of one call.
    pub(crate) fn is_retryable_soon(&self) -> bool {
        self.is_retryable()
            && !matches!(self.reason(), Reason::TooManyClients { .. } | Reason::NotSaved { .. })
    }

    /// Whether a read or a watch may succeed if it starts again at the current revision. A compaction can remove the
    /// revision of a watch, or that of a read between two of its pages.
    pub(crate) fn is_retryable_after_reread(&self) -> bool {
        self.is_retryable() || self.kind() == ErrorKind::Compacted
    }

    /// Whether a recipe may succeed if it waits, and replaces a lost session. A full group gets space when keys are
    /// deleted or the history is compacted.
    pub(crate) fn is_retryable_after_recovery(&self) -> bool {
        self.is_retryable() || matches!(self.reason(), Reason::NoSpace | Reason::SessionLost)
    }

    /// Whether the request is refused until somebody corrects the call, the credentials or the policy, or for good.
    pub(crate) fn is_lasting_refusal(&self) -> bool {
        use ErrorKind::{Closed, InvalidInput, PermissionDenied, Unauthenticated};
        matches!(self.kind(), PermissionDenied | Unauthenticated | InvalidInput | Closed)
    }

    /// Whether a remote client would get this error from any member, at any later time.
    pub(crate) fn is_final_on_every_member(&self) -> bool {
        matches!(self.kind(), ErrorKind::Closed | ErrorKind::InvalidInput)
            || *self.reason() == Reason::GroupMismatch
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::LoginRefusal;

    #[test]
    fn the_answers_differ_as_the_tables_say() {
        let not_saved = |is_too_large| Reason::NotSaved {
            revision: 1.into(),
            is_too_large,
            cause: String::new(),
        };
        for (reason, expected) in [
            (Reason::NoLeader, "soon retryable reread recovery"),
            (Reason::ConnectionLost, "soon retryable reread recovery"),
            (Reason::TooManyRequests, "soon retryable reread recovery"),
            (Reason::TooManyClients { limit: 1 }, "retryable reread recovery"),
            (not_saved(false), "retryable reread recovery"),
            (not_saved(true), ""),
            (Reason::Compacted { at: 1.into() }, "reread"),
            (Reason::NoSpace, "recovery"),
            (Reason::SessionLost, "recovery"),
            (Reason::TooLargeToSave, ""),
            (Reason::EmptyKey, "refusal final"),
            (Reason::Closed, "refusal final"),
            (LoginRefusal::Ended.into(), "refusal"),
            (Reason::GroupMismatch, "final"),
            (Reason::DiskFailed { detail: String::new() }, ""),
        ] {
            let error = Error::new(reason);
            let answers = [
                error.is_retryable_soon().then_some("soon"),
                error.is_retryable().then_some("retryable"),
                error.is_retryable_after_reread().then_some("reread"),
                error.is_retryable_after_recovery().then_some("recovery"),
                error.is_lasting_refusal().then_some("refusal"),
                error.is_final_on_every_member().then_some("final"),
            ];
            let answers: Vec<_> = answers.into_iter().flatten().collect();
            assert_eq!(answers.join(" "), expected, "{error}");
        }
    }
}
