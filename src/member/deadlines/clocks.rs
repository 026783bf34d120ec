//! The leader reads the wall clocks of all members, in rounds.

use crate::codec::layout::Layout;
use crate::member::local_member::LocalMember;
use crate::raft::group_clock::ClockReading;
use crate::raft::replication::network::{method, read_answer};
use crate::util::erased::Unordered;
use crate::util::vec_map::VecMap;
use crate::util::world::clock_settings;
use crate::wire::PeerClient;
use futures::StreamExt;
use futures::future::select;
use std::pin::pin;
use tokio::time::{Instant, sleep, timeout};

/// The time between two rounds while keys have deadlines, in heartbeats.
const ROUND_HEARTBEATS: u32 = 5;
/// While no key has one, a round is made only this many times less often. It then only has to
/// notice jumps, so that they do not count for the first key that gets a deadline.
const IDLE_PART: u32 = 30;

/// The connections to the other members, by their ids, with the addresses that they dial.
type Clients = VecMap<u64, (String, PeerClient)>;

/// Never returns.
pub(super) async fn read_clocks(local: &LocalMember, term: u64) {
    let period = local.timing.heartbeat * ROUND_HEARTBEATS;
    let mut clients = Clients::new();
    loop {
        // Requests wait while the time is unknown, so that round does not wait for a silent member.
        let is_urgent = local.clock.now(term).is_none();
        if !round(local, term, &mut clients, is_urgent).await {
            sleep(local.timing.heartbeat / 4).await;
            continue;
        }
        // The complete round that follows also gives the other members the new table.
        if is_urgent && local.clock.now(term).is_some() {
            continue;
        }
        let members = local.membership_index();
        let due = async {
            for _ in 0..IDLE_PART {
                local.cadence.next(period).await;
                if local.state.next_deadline().is_some() || local.membership_index() != members {
                    return;
                }
            }
        };
        select(pin!(due), pin!(local.clock.round_wanted.notified())).await;
    }
}

/// Returns whether a majority has answered.
async fn round(local: &LocalMember, term: u64, clients: &mut Clients, is_urgent: bool) -> bool {
    let members = local.membership();
    let voter_sets = local.voter_sets();
    // Learners are asked too, so that they have the table when they are promoted.
    let mut known = std::mem::take(clients);
    for (node, peer) in members.nodes().filter(|(node, _)| **node != local.identity.node) {
        let address = local.addresses.of(peer);
        let open = known.remove(node).filter(|(dialled, _)| *dialled == address);
        clients.insert(*node, open.unwrap_or_else(|| (address, local.peer_client(*node, peer))));
    }
    let settings = clock_settings();
    let mut asked: Unordered<'_, _> =
        clients.iter_mut().map(|(node, (_, client))| ask(local, *node, client)).collect();
    let mut readings = Vec::new();
    while !(is_urgent && local.clock.is_conclusive(&readings, &voter_sets))
        && let Some(reading) = asked.next().await
    {
        readings.extend(reading);
    }
    let is_member = |node| members.get_node(&node).is_some();
    settings == clock_settings() && local.clock.end_round(term, &readings, &voter_sets, &is_member)
}

async fn ask(local: &LocalMember, node: u64, client: &mut PeerClient) -> Option<ClockReading> {
    let limit = local.timing.patience();
    // Connect first, or the handshake would widen the bounds of the reading.
    timeout(limit, client.open()).await.ok()?.ok()?;
    let sent = Instant::now();
    let answer = client.call(method::CLOCK, local.clock.to_shared().to_bytes(), limit).await;
    Some(local.clock.reading(node, sent, answer.and_then(read_answer::<u64>).ok()?))
}
