//! Lets a candidate reuse its connections: from the pre-vote for the vote, and from the vote for its work as leader.
//!
//! openraft asks for a new connection for each pre-vote, for each vote, and for the messages of the new leader. A
//! handshake takes three round trips, and more with TLS. Without reuse, an election between distant members would take
//! so long that clients would lose their sessions, which only a leader can renew.
//!
//! A candidate repeats its pre-vote many times in a heartbeat. If each one opened a connection
//! while the earlier ones still wait for theirs, the handshakes would slow a busy voter down.

use crate::raft::Peer;
use crate::util::poison::IgnorePoison;
use crate::util::vec_map::VecMap;
use crate::wire::PeerClient;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of spare connections per member: a new leader needs two, for entries and for heartbeats.
const PER_MEMBER: usize = 2;

/// Connections to members that have just answered a request for a vote, or are about to get the
/// leadership. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct SpareConnections {
    /// A connection idle for this long is not used: the network may have dropped it without notice. It stays open until
    /// the next election, or until the other member closes it as idle.
    age_max: Duration,
    spares: Arc<Mutex<Vec<Spare>>>,
    /// For each member: when the latest unanswered pre-vote has begun to connect to it.
    dials: Arc<Mutex<VecMap<u64, Instant>>>,
}

/// A pre-vote that opens a connection, until it has ended.
pub(super) struct PreVoteDial {
    connections: SpareConnections,
    member: u64,
    began: Instant,
}

impl Drop for PreVoteDial {
    fn drop(&mut self) {
        let mut dials = self.connections.dials.lock().ignore_poison();
        if dials.get(&self.member) == Some(&self.began) {
            dials.remove(&self.member);
        }
    }
}

#[derive(Debug)]
struct Spare {
    target: (u64, Peer),
    answered: Instant,
    client: PeerClient,
}

impl SpareConnections {
    pub(super) fn new(age_max: Duration) -> Self {
        Self { age_max, spares: Arc::default(), dials: Arc::default() }
    }

    /// Returns `None` if another pre-vote has begun to connect to `member` less than `pause` ago,
    /// and has not ended.
    pub(super) fn begin_dial(&self, member: u64, pause: Duration) -> Option<PreVoteDial> {
        let mut dials = self.dials.lock().ignore_poison();
        if dials.get(&member).is_some_and(|began| began.elapsed() < pause) {
            return None;
        }
        let began = Instant::now();
        dials.insert(member, began);
        Some(PreVoteDial { connections: self.clone(), member, began })
    }

    /// Closes the connections that are too old, and returns the others.
    fn fresh(&self) -> MutexGuard<'_, Vec<Spare>> {
        let mut spares = self.spares.lock().ignore_poison();
        spares.retain(|spare| spare.answered.elapsed() < self.age_max);
        spares
    }

    pub(crate) fn put(&self, target: (u64, Peer), client: PeerClient) {
        let mut spares = self.fresh();
        if spares.iter().filter(|spare| spare.target == target).count() < PER_MEMBER {
            spares.push(Spare { target, answered: Instant::now(), client });
        }
    }

    /// A new leader takes its connection for entries first, and so commits without a handshake.
    /// But if connections are slow to open, an open one is left for the heartbeats: the leader
    /// would lose its lease while it waits for the other one.
    pub(super) fn take(&self, id: u64, peer: &Peer) -> Option<PeerClient> {
        let mut spares = self.fresh();
        let is_to_member = |spare: &Spare| spare.target.0 == id && spare.target.1 == *peer;
        let mut at = spares.iter().position(is_to_member)?;
        if spares[at].client.was_slow_to_open() {
            at = spares.iter().rposition(is_to_member)?;
        }
        Some(spares.remove(at).client)
    }
}
