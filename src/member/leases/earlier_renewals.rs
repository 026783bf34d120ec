//! Finds the latest time at which an earlier leader may have renewed a lease. A *session* is a lease that a client
//! keeps renewing. A new leader counts the time to live of sessions from that latest time, and not from its election.
//!
//! A leader acknowledges a renewal only after a quorum has confirmed its leadership. The new leader asks each member of
//! a quorum when that member last heard from an earlier leader. At least one of these members also confirmed the last
//! renewal, and a member that has voted in the new term no longer confirms an earlier leader. So the last renewal
//! happened no later than the most recent time that these members report.
//!
//! For example, the old leader's host is cut off, and the new leader learns that the members of a quorum last heard
//! from the old leader 1.1 s ago. A session with a time to live of 5 s then ends 3.9 s later, unless it is renewed.
//!
//! So if a client is cut off together with the old leader, its sessions end after their time to live. If the new leader
//! restarted their time to live instead, they could last twice as long.
//!
//! The new leader shortens sessions only after an election of normal length. A longer time without a leader means that
//! the group had no majority, so running clients could not renew either. Each session then keeps its full time to live,
//! so that its client can replace the session's keys before they expire.

use crate::codec::layout::Layout;
use crate::fault::{Mutant, mutant};
use crate::member::local_member::LocalMember;
use crate::raft::replication::network::{method, read_answer};
use crate::util::erased::Unordered;
use futures::future::BoxFuture;
use futures::stream::StreamExt;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// If the group had no leader for more than this many heartbeats, that counts as an outage, and sessions are not
/// shortened. A normal election after the leader has fallen silent takes five to ten heartbeats.
pub(super) const ELECTION_HEARTBEATS: u32 = 15;

/// Moves the deadlines of sessions earlier, to one time to live after the last moment at which an earlier leader could
/// have renewed them. Call this only after a quorum has confirmed this member as the leader of `term`.
pub(super) fn shorten_sessions(local: &LocalMember, term: u64) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let unrenewed_for = unrenewed_for(local, term).await;
        if mutant(Mutant::EarlierRenewalsIgnored) {
            local.state.lessor.shorten_sessions(term, Duration::MAX, local.sessions());
            return;
        }
        if unrenewed_for > local.timing.heartbeat * ELECTION_HEARTBEATS {
            return;
        }
        local.state.lessor.shorten_sessions(term, unrenewed_for, local.sessions());
    })
}

/// Returns for how long no leader of a term before `term` can have renewed a lease. Asks the other voters, and waits
/// until those that have answered form a quorum with this member. Returns zero if the answers take longer than an
/// election timeout.
async fn unrenewed_for(local: &LocalMember, term: u64) -> Duration {
    let members = local.membership();
    // During joint consensus a quorum needs majorities of two sets of voters. Return zero, which is always safe.
    let [voters] = &members.get_joint_config()[..] else { return Duration::ZERO };
    let (own, timing) = (local.identity, local.timing);
    let mut shortest = local.leader.earlier_silent_for(term);
    let mut missing = voters.len() / 2 + usize::from(!voters.contains(&own.node));
    let until = Instant::now() + timing.election_max();
    let others = members.nodes().filter(|(node, _)| **node != own.node && voters.contains(node));
    let mut asked: Unordered<'_, _> = others
        .map(|(node, peer)| {
            let mut peer = local.peer_client(*node, peer);
            async move {
                let answer = peer.call(method::LAST_LEADER, term.to_bytes(), timing.election_max());
                answer.await.and_then(read_answer::<Duration>)
            }
        })
        .collect();
    while missing > 0 {
        match timeout_at(until, asked.next()).await {
            Ok(Some(Ok(silence))) => {
                shortest = shortest.min(silence);
                missing -= 1;
            }
            Ok(Some(Err(_))) => {}
            Ok(None) | Err(_) => return Duration::ZERO,
        }
    }
    shortest
}
