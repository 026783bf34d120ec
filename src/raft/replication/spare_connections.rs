//! Lets a candidate reuse its connections: from the pre-vote for the vote, and from the vote for its work as leader.
//!
//! openraft asks for a new connection for each pre-vote, for each vote, and for the messages of the new leader. A
//! handshake takes three round trips, and more with TLS. Without reuse, an election between distant members would take
//! so long that clients would lose their sessions, which only a leader can renew.

use crate::poison::IgnorePoison;
use crate::raft::Peer;
use crate::wire::PeerClient;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of spare connections per member: a new leader needs two, for entries and for heartbeats.
const PER_MEMBER: usize = 2;

/// Connections to members that have just answered a request for a vote. Clones share them.
#[derive(Clone, Debug)]
pub(super) struct SpareConnections {
    /// A connection idle for this long is not used: the network may have dropped it without notice. It stays open until
    /// the next election, or until the other member closes it as idle.
    age_max: Duration,
    spares: Arc<Mutex<Vec<Spare>>>,
}

#[derive(Debug)]
struct Spare {
    target: (u64, Peer),
    answered: Instant,
    client: PeerClient,
}

impl SpareConnections {
    pub(super) fn new(age_max: Duration) -> Self {
        Self { age_max, spares: Arc::default() }
    }

    /// Closes the connections that are too old, and returns the others.
    fn fresh(&self) -> MutexGuard<'_, Vec<Spare>> {
        let mut spares = self.spares.lock().ignore_poison();
        spares.retain(|spare| spare.answered.elapsed() < self.age_max);
        spares
    }

    pub(super) fn put(&self, target: (u64, Peer), client: PeerClient) {
        let mut spares = self.fresh();
        if spares.iter().filter(|spare| spare.target == target).count() < PER_MEMBER {
            spares.push(Spare { target, answered: Instant::now(), client });
        }
    }

    pub(super) fn take(&self, id: u64, peer: &Peer) -> Option<PeerClient> {
        let mut spares = self.fresh();
        let at = spares.iter().position(|spare| spare.target.0 == id && spare.target.1 == *peer)?;
        Some(spares.remove(at).client)
    }
}
