//! A caller's own connection to the leader, for its watches while this member is [behind](super::behind).
//! The leader keeps the watch streams of only one client for each connection.

use crate::raft::leadership::tracker::{LeaderTracker, LeadershipTerm};
use crate::util::poison::IgnorePoison;
use crate::wire::RpcClient;
use std::sync::{Arc, Mutex};

/// Holds the address of the connection too.
#[derive(Debug, Default)]
pub(super) struct LeaderConnection(Mutex<Option<(Arc<str>, RpcClient)>>);

impl LeaderConnection {
    /// The connection to the leader of `leadership`, if that is another member.
    pub(super) fn to(
        &self,
        tracker: &LeaderTracker,
        leadership: &LeadershipTerm,
    ) -> Option<RpcClient> {
        let address = leadership.address.as_ref().filter(|_| !leadership.is_me)?;
        let mut connection = self.0.lock().ignore_poison();
        connection.take_if(|(connected, _)| connected != address);
        let connect = || (Arc::clone(address), tracker.new_client(address.to_string()));
        Some(connection.get_or_insert_with(connect).1.clone())
    }

    /// Ends the caller's streams at the leader.
    pub(super) fn close(&self) {
        self.0.lock().ignore_poison().take();
    }
}
