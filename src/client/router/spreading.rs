//! Moves a client from a member with many clients to a member with fewer, such as one that has just restarted.
//!
//! The answer to the router's regular check has the numbers of connections of the members. The client picks one of the
//! other members at random, and moves with a probability that grows with the difference. Thousands of clients decide
//! independently, and would otherwise all move to the emptiest member at once.
//!
//! Invariants
//! - The client leaves its member only after the other member has served a linearizable read over the new connection.
//! - A client whose endpoint is not an advertised address connects only to its configured endpoints: they may be
//!   encrypting tunnels. A load balancer or a name with several addresses then chooses the member.
//! - A client stays unless its calls are quiet (`wire/rpc/sharing`), because a backup cannot continue at another member. It also stays
//!   with `detect_exits`, because closing a connection then puts its sessions at risk.

use super::Inner;
use super::endpoints::{KnownEndpoint, REFRESH_TIMEOUT, check_quorum, log_switch, request_load};
use crate::api::MemberLoad;
use crate::backoff::{Backoff, random};
use crate::erased::boxed;
use crate::types::NodeId;
use std::sync::Weak;
use std::time::Duration;
use tokio::time::Instant;

/// The first and the longest pause after an attempt that has not reached an emptier member.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// When a client may next try to move.
pub(super) struct Spreading {
    backoff: Backoff,
    next_attempt: Instant,
}

impl Spreading {
    pub(super) fn new() -> Self {
        Self { backoff: Backoff::new(PAUSE_MIN, PAUSE_MAX), next_attempt: Instant::now() }
    }

    /// Decides whether to leave the endpoint `from`, which has reported `load`, and does so.
    #[boxed]
    pub(super) async fn consider(&mut self, router: &Weak<Inner>, from: &str, load: &MemberLoad) {
        let member = choose(load, random).filter(|_| self.next_attempt <= Instant::now());
        let Some(to) = member.and_then(|it| router.upgrade()?.endpoint_towards(from, it)) else {
            return;
        };
        match request_load(&to.stub, REFRESH_TIMEOUT).await {
            Some(other)
                if load.others.iter().any(|(id, _)| *id == other.id)
                    && is_emptier(other.connections, load.connections)
                    && check_quorum(&to.stub).await.is_ok() =>
            {
                self.backoff.reset();
                if let Some(inner) = router.upgrade() {
                    inner.move_to(from, to);
                }
            }
            _ => self.next_attempt = Instant::now() + self.backoff.next(),
        }
    }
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

impl Inner {
    fn may_move(&self, from: &KnownEndpoint) -> bool {
        self.renewals.is_none() && from.stub.is_quiet()
    }

    /// Returns the endpoint to try: the address of `member`, or a random configured endpoint if `from` is not an
    /// advertised address. `None` if this client has to stay at `from`.
    fn endpoint_towards(&self, from: &str, member: NodeId) -> Option<KnownEndpoint> {
        let is_advertised = self.is_advertised(from);
        let endpoints = self.endpoints();
        let address = match is_advertised {
            true => &endpoints.members.iter().find(|(id, _)| *id == member)?.1,
            false => &self.configured[(random() as usize).checked_rem(self.configured.len())?],
        };
        let is_allowed = endpoints.all.iter().any(|it| it.address == *address);
        (is_allowed && self.may_move(&endpoints.all[endpoints.current]))
            .then(|| self.endpoint(address))
    }

    /// Switches requests and watches to `to`, unless the client has to stay.
    /// The old connections close when their calls have ended.
    pub(super) fn move_to(&self, from: &str, to: KnownEndpoint) {
        let mut endpoints = self.endpoints();
        let (old, address) = (endpoints.current, to.address.clone());
        let Some(new) = endpoints.all.iter().position(|it| it.address == address) else { return };
        if endpoints.all[old].address != from || !self.may_move(&endpoints.all[old]) {
            return;
        }
        let left = std::mem::replace(&mut endpoints.all[old], self.endpoint(from));
        endpoints.all[new] = to;
        endpoints.current = new;
        drop(endpoints);
        log_switch(from, &address, &"it has fewer clients, or the watches");
        match old == new {
            true => left.stub.close_follows(),
            false => self.move_watches_to(&address),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::hash::{DefaultHasher, Hasher};

    /// Lets an eighth of the clients decide in each of 60 rounds, by the numbers at the start of the round. Returns
    /// how many clients have moved.
    fn spread(counts: &mut [u64]) -> u64 {
        let (mut hasher, mut moves) = (DefaultHasher::new(), 0);
        let mut random = || {
            hasher.write_u8(1);
            hasher.finish()
        };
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
                for to in (0..connections / 8).filter_map(|_| choose(&load, &mut random)) {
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
