//! Logs lost sessions, and names their metric.

use crate::error::Error;
use crate::types::LeaseId;
use crate::util::metrics::Metric;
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

/// Each session registers the counter when it opens, so that it exists before the first loss.
pub(super) const LOSSES: Metric = Metric {
    name: "quorate_sessions_lost_total",
    meaning: "Sessions that were not renewed in time, or whose lease the group has ended",
};
