//! The options of a replica that its decisions depend on.

use crate::api::locate::ReplicaOptions;
use crate::fault::{Bug, bug};
use crate::replica::round::Round;
use std::time::Duration;

/// For how many heartbeats the answers have to be the same before a replica acts on them: 5 s by
/// default. A group that has a majority has elected a leader by then.
pub(crate) const SETTLED_HEARTBEATS: u32 = 25;

#[derive(Clone, Debug)]
pub(crate) struct CourseOptions {
    pub(crate) replica: ReplicaOptions,
    pub(crate) is_folder_durable: bool,
    /// Whether the replica has a list of peers. With an anchor, it is then adopting that anchor.
    pub(crate) has_list: bool,
    /// The name of that list, for messages.
    pub(crate) source: String,
}

impl CourseOptions {
    pub(super) fn heartbeats(&self, count: u32) -> Duration {
        self.replica.heartbeat * count
    }

    pub(super) fn settled(&self) -> Duration {
        self.heartbeats(SETTLED_HEARTBEATS)
    }

    /// Whether as many replicas have answered as it takes to found a group.
    pub(super) fn is_enough(&self, round: &Round) -> bool {
        round.answers.len() >= self.replica.expect as usize || bug(Bug::FoundsWithTooFew)
    }
}
