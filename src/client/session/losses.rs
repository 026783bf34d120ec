//! Logs lost sessions, and counts them for the recorder of the `metrics` facade.

use crate::error::Error;
use crate::types::LeaseId;
use tracing::field::display;

/// Why a session has ended although the application still used it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LossCause {
    /// No renewal has succeeded in time.
    Deadline,
    /// The group has ended the lease, or an operator is about to.
    Group,
    /// The client cannot queue the deletion of another key, and lets the lease expire instead.
    TooManyKeys,
}

impl LossCause {
    /// `error` is the last error of the session.
    pub(super) fn log(self, lease: LeaseId, error: Option<Error>) {
        match (self, error.map(display)) {
            (Self::Deadline, Some(error)) => {
                tracing::warn!(%lease, error, "a session is lost: its lease could not be renewed");
            }
            (Self::Deadline, None) => tracing::warn!(
                %lease,
                "a session is lost: this process did not run in time to renew its lease, \
                 or to receive the answer"
            ),
            (Self::Group, cause) => {
                tracing::warn!(%lease, cause, "a session is lost: the group has ended its lease");
            }
            (Self::TooManyKeys, _) => {
                tracing::warn!(%lease, "a session is ended: it has too many keys to delete");
            }
        }
    }
}

/// The counter of lost sessions. Each session registers it when it opens, so that the series exists before the first loss.
#[derive(Debug)]
pub(super) struct LossCounter {
    #[cfg(feature = "metrics")]
    handle: metrics::Counter,
}

impl LossCounter {
    pub(super) fn new() -> Self {
        Self {
            #[cfg(feature = "metrics")]
            handle: {
                const NAME: &str = "quorate_sessions_lost_total";
                metrics::describe_counter!(
                    NAME,
                    "Sessions that were not renewed in time, or whose lease the group has ended"
                );
                metrics::counter!(target: "quorate", NAME)
            },
        }
    }

    pub(super) fn increment(&self) {
        #[cfg(feature = "metrics")]
        self.handle.increment(1);
    }
}
