//! Moves a client from a member with many clients to a member with fewer, such as one that has just restarted.
//!
//! The answer to the router's regular check has the numbers of connections of the members. The client picks one of the
//! other members at random, and moves with a probability that grows with the difference. Thousands of clients decide
//! independently, and would otherwise all move to the emptiest member at once.
//!
//! The client decides, because only it knows whether it can reach the other member, and whether a
//! backup is running.
//!
//! Rejected designs
//! - The member closes connections. Calls in flight would have unknown outcomes, and a client with
//!   one endpoint would come back.
//! - A hash chooses each client's member. Small fleets would lose their nearest member.
//!
//! Invariants
//! - The client leaves its member only after the other member has served a linearizable read over the new connection.
//! - A client whose endpoint is not an advertised address connects only to its configured endpoints: they may be
//!   encrypting tunnels. A load balancer or a name with several addresses then chooses the member.
//! - A client stays unless its calls are quiet (`wire/rpc/sharing`), because a backup cannot
//!   continue at another member.

use super::events::EndpointLink;
use super::machine::{CheckStep, Routing};
use crate::api::MemberLoad;
use crate::types::NodeId;
use crate::util::backoff::Backoff;
use std::sync::Arc;
use std::time::Duration;

/// The first and the longest pause after an attempt that has not reached an emptier member.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The time that a member needs to admit one client of a failed member.
const RUSH_PER_CONNECTION: Duration = Duration::from_millis(1);
const RUSH_CONNECTIONS_MAX: u64 = 5000;

impl Routing {
    /// Takes the load of the current endpoint. If the client should move, asks the other member.
    pub(super) fn take_load(&mut self, own: Arc<MemberLoad>, may_move: bool) {
        // A member that has just restarted will soon have as many clients as the others.
        let most = own.others.iter().map(|it| it.1).fold(own.connections, u64::max);
        self.rush = RUSH_PER_CONNECTION * most.min(RUSH_CONNECTIONS_MAX) as u32;
        if may_move
            && self.spreading.next_attempt() <= self.cx.now
            && let Some(member) = choose(&own, || self.cx.random.next())
            && let Some(link) = self.link_towards(member)
        {
            let backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
            self.spreading.pause(self.cx.now, &mut self.cx.random, backoff);
            self.check(CheckStep::LoadOfEmptier(own), link);
        }
    }

    fn link_towards(&mut self, member: NodeId) -> Option<EndpointLink> {
        let configured = &self.endpoints.configured;
        let address = match self.endpoints.is_advertised(self.current.address()) {
            true => &self.endpoints.members.iter().find(|(id, _)| *id == member)?.1,
            false => &configured[(self.cx.random.next() as usize).checked_rem(configured.len())?],
        };
        self.endpoints.get(address).map(|_| EndpointLink::new(address))
    }
}

/// Whether a new connection has led to an emptier member. A load balancer may have chosen any.
pub(super) fn is_better(other: &MemberLoad, own: &MemberLoad) -> bool {
    own.others.iter().any(|it| it.0 == other.id) && is_emptier(other.connections, own.connections)
}

/// Whether `other` is less than four fifths of `own`. A smaller difference is not worth a new connection.
fn is_emptier(other: u64, own: u64) -> bool {
    other < own - own / 5
}

/// Returns the member to move to, or `None` if the client should stay.
fn choose(load: &MemberLoad, mut random: impl FnMut() -> u64) -> Option<NodeId> {
    let (member, other) = load.others[(random() as usize).checked_rem(load.others.len())?];
    (is_emptier(other, load.connections) && random() % load.connections >= other).then_some(member)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::backoff::SeededRandom;

    /// Lets an eighth of the clients decide in each of 60 rounds, by the numbers at the start of the round. Returns
    /// how many clients have moved.
    fn spread(counts: &mut [u64]) -> u64 {
        let mut random = SeededRandom::new(0);
        let mut moves = 0;
        for _ in 0..60 {
            let before: Vec<_> = (0..).map(NodeId::from).zip(counts.to_vec()).collect();
            for (own, &(id, connections)) in before.iter().enumerate() {
                let others = before.iter().copied().filter(|other| other.0 != id).collect();
                let members = Vec::new();
                let load = MemberLoad {
                    id,
                    connections,
                    has_room: true,
                    is_ready: true,
                    relays: false,
                    members,
                    others,
                };
                for to in (0..connections / 8).filter_map(|_| choose(&load, || random.next())) {
                    counts[own] -= 1;
                    counts[to.get() as usize] += 1;
                    moves += 1;
                }
            }
        }
        moves
    }

    #[test]
    fn clients_spread_within_a_minute_and_do_not_move_back_and_forth() {
        let one_empty = [vec![0], vec![500; 20]].concat();
        for (mut counts, moves_max) in
            [(vec![9000, 0, 0], 6100), (vec![4500, 4500, 0], 3000), (one_empty, 500), (vec![9], 0)]
        {
            let moves = spread(&mut counts);
            let (least, most) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
            assert!(most * 3 <= least * 4 && moves <= moves_max, "{counts:?} after {moves} moves");
        }
        assert_eq!(spread(&mut [3000, 3300, 3600]), 0);
    }
}
