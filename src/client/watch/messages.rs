//! The messages from the watches of a client to the background task that receives their changes.

use super::buffer::WatchBuffer;
use crate::types::KeyRange;
use std::sync::Arc;

/// Identifies a watch within its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct WatchId(pub(super) u64);

/// The range and options of a watch, which select the changes that it receives.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct WatchPlan {
    pub(super) range: KeyRange,
    pub(super) puts: bool,
    pub(super) deletes: bool,
    pub(super) prev: bool,
}

/// A message from a watch to the client's background task that fetches the changes for all watches.
#[derive(Debug)]
pub(super) enum Message {
    Open(WatchId, Arc<WatchBuffer>, WatchPlan),
    /// The buffer of the watch was full, and is empty now. The task has to ask the member for the changes of this watch
    /// again.
    Resume(WatchId),
    Close(WatchId),
    /// The application has asked for the progress of a watch.
    Prompt,
}
