//! How a follower learns from its leader which changes the anchor has, so that it may show them.

use crate::codec::layout::layout;
use crate::types::Revision;
use bytes::Bytes;

/// The leader answers as soon as it has news: `revision` is settled, it can close the follower's
/// gap, or its saves have begun or ceased to fail. `raft/state/unsaved.rs` explains the terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SavesQuestion {
    /// The end of the follower's gap, or else its oldest unsaved change.
    pub(crate) revision: Revision,
    pub(crate) has_gap: bool,
    pub(crate) knows_failure: bool,
}
layout!(struct SavesQuestion { revision, has_gap, knows_failure });

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavesAnswer {
    /// All changes up to this revision are saved, or need not be.
    pub(crate) settled: Revision,
    /// For a follower with a gap: all unsaved changes in it, oldest first.
    pub(crate) unsaved: Option<Vec<(Revision, Bytes)>>,
    /// Why the leader cannot save.
    pub(crate) failure: Option<String>,
}
layout!(struct SavesAnswer { settled, unsaved, failure });
