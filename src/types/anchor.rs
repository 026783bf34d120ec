//! What the leader of a group with an anchor reports about it.

use super::Revision;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::time::Duration;

/// The [anchor](crate::_docs::anchor) of a group, as its leader sees it. Returned by
/// [`Client::anchor_status`](crate::Client::anchor_status). The `Display` form is a sentence.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AnchorStatus {
    /// The whole length of a permit.
    pub permit: Duration,
    /// How long the group may go on serving without the store.
    pub permit_left: Duration,
    /// The time since the leader has last found all data in the backup, apart from sessions. It is
    /// normally below one permit. `None` before this leader's first backup.
    pub backup_age: Option<Duration>,
    /// The latest recovery that may have lost writes.
    pub lost: Option<LostWrites>,
    /// Why the leader's latest use of the anchor has failed, with the next step.
    pub error: Option<String>,
}

/// The revisions that a recovery has skipped. Any write with such a revision is lost. None of them
/// was [saved](crate::Client::saved), unless the anchor was deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LostWrites {
    /// The last revision that was kept; 0 if no data was left.
    pub after: Revision,
    /// The revision at which the group went on.
    pub before: Revision,
}

impl fmt::Display for AnchorStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let left = self.permit_left.as_secs();
        write!(f, "the anchor's permit has {left} of {} s left, ", self.permit.as_secs())?;
        match self.backup_age {
            Some(age) => write!(f, "and its backup is {} s old", age.as_secs())?,
            None => f.write_str("and this leader has written no backup")?,
        }
        self.error.iter().try_for_each(|error| write!(f, "; {error}"))
    }
}

impl fmt::Display for LostWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { after, before } = self;
        write!(f, "a recovery has lost any writes between the revisions {after} and {before}")
    }
}
