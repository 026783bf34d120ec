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
    /// The time since the leader has last found all data in the stored backup, apart from sessions.
    /// It is normally below one permit. `None` while the store has no backup of this leader.
    pub backup_age: Option<Duration>,
    /// The latest recovery that may have lost writes.
    pub lost: Option<LostWrites>,
    /// Why the leader's latest use of the anchor has failed, with the next step.
    pub error: Option<String>,
    /// `None` from a member before version 0.1.4. The field is never serialized.
    #[serde(skip)]
    pub usage: Option<AnchorUsage>,
}

/// How much of its anchor a group needs. The `Display` form is a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AnchorUsage {
    /// The size of the data without what [gives way](crate::_docs::anchor#the-size-of-the-backup).
    /// The count ends at four times the limit.
    pub bytes: u64,
    /// The limit of the store.
    pub bytes_max: u64,
    /// The prefixes whose keys take the most bytes, the largest first.
    pub largest: Vec<(String, u64)>,
}

impl AnchorUsage {
    /// Whether the data can be saved.
    #[must_use]
    pub fn fits(&self) -> bool {
        self.bytes <= self.bytes_max
    }

    /// The message for data that does not fit. Any user can get it, so it names no key.
    #[cfg(feature = "node")]
    pub(crate) fn excess(&self) -> String {
        format!(
            "the data takes at least {} KiB, and the anchor keeps {} KiB: delete keys, or use \
             volumes. `quorate status` names the largest prefixes",
            self.bytes.div_ceil(1024),
            self.bytes_max / 1024
        )
    }
}

impl fmt::Display for AnchorUsage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let used = self.bytes.div_ceil(1024);
        write!(f, "the data takes {used} of the anchor's {} KiB", self.bytes_max / 1024)?;
        self.largest.iter().enumerate().try_for_each(|(at, (prefix, bytes))| {
            let before = if at == 0 { ", most of it in" } else { "," };
            write!(f, "{before} {prefix:?} ({} KiB)", bytes.div_ceil(1024))
        })
    }
}

/// The revisions that a recovery has skipped. Any write with such a revision is lost. None of them
/// was [saved](crate::Client::saved), unless the store has lost it or an operator has replaced it.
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
            None => f.write_str("and the store has no backup of this leader")?,
        }
        self.usage.iter().try_for_each(|usage| write!(f, "; {usage}"))?;
        self.error.iter().try_for_each(|error| write!(f, "; {error}"))
    }
}

impl fmt::Display for LostWrites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { after, before } = self;
        write!(f, "a recovery has lost any writes between the revisions {after} and {before}")
    }
}
