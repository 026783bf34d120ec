//! The tasks that announce this member's address, and that keep the address table and the membership in step.

use super::locator::{Asked, Locator};
use crate::api::address;
use crate::api::locate::{Locate, Located};
use crate::error::{Error, Fault, Reason};
use crate::member::local_member::LocalMember;
use crate::member::membership::changes::{self, metrics, settled};
use crate::raft::{Membership, Peer};
use crate::util::erased::Gather;
use futures::future::BoxFuture;
use futures::{FutureExt, select_biased};
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// An announced address is forgotten unless the member repeats it within this many heartbeats.
const ANNOUNCED_HEARTBEATS: u32 = 50;

/// Tells the other members this member's address, and learns theirs.
#[derive(Debug)]
pub(crate) struct Announcer {
    local: Arc<LocalMember>,
    locator: Locator,
    /// The addresses of members that the application has passed.
    seeds: Vec<String>,
    /// The addresses that the latest answers have named.
    learned: BTreeSet<String>,
}

impl Announcer {
    pub(crate) fn new(local: Arc<LocalMember>, seeds: Vec<String>) -> Self {
        let locator = Locator::new(local.security.clone(), local.timing);
        local.addresses.follow(&local.membership(), local.timing.heartbeat * ANNOUNCED_HEARTBEATS);
        Self { local, locator, seeds, learned: BTreeSet::new() }
    }

    /// Checks a member that may have moved, before it votes or asks for votes.
    ///
    /// # Errors
    /// If the directory is a copy of the directory of a running member, or if the seeds belong to another group.
    pub(crate) fn check_start(&mut self) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            // A replica that listens on all addresses does not know its own yet, so it may have
            // moved.
            let may_have_moved =
                self.local.discovers_addresses() && self.local.addresses.own().is_none();
            if !may_have_moved && !self.has_moved() {
                return Ok(());
            }
            let results = self.announce().await?;
            let answers =
                || results.iter().filter_map(|(at, it)| Some((at, &it.as_ref().ok()?.callee)));
            let group = self.local.identity.group;
            // The list of a replica is not the application's choice, and may briefly have addresses
            // of other services.
            if self.local.discovers_addresses() || answers().any(|(_, node)| node.is_in(group)) {
                return Ok(());
            }
            let Some((at, _)) = answers().find(|(at, _)| self.seeds.contains(at)) else {
                return Ok(());
            };
            let detail = format!(
                "{at} is a member of another group than this data directory: start this node with its own directory, or with the \
                 addresses of the directory's group"
            );
            Err(Reason::FoundersDiffer { detail }.into())
        })
    }

    /// Announces this member until the committed membership has its address. Also announces it while it knows no
    /// leader, because the others may have an address for it that its own log lacks.
    pub(crate) fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let timing = self.local.timing;
            let mut next_without_leader = Instant::now() + timing.patience();
            loop {
                if self.local.leader.current().leader.is_some() {
                    next_without_leader = Instant::now() + timing.patience();
                }
                if !self.has_moved() && Instant::now() < next_without_leader {
                    // Close the connections.
                    self.locator.ask(vec![], &mut |_| false).await;
                    self.local.cadence.next(timing.election_max()).await;
                    continue;
                }
                if let Err(error) = self.announce().await {
                    self.local.state.end_with(Fault::from_reason(error.reason().clone()));
                    return;
                }
                next_without_leader = Instant::now() + timing.patience();
                sleep(timing.heartbeat).await;
            }
        })
    }

    /// Whether this member's address differs from the one in its newest or in its committed membership.
    fn has_moved(&self) -> bool {
        let local = &self.local;
        let is_outdated = |members: &Membership| own_change(local, members).is_some();
        is_outdated(&local.membership()) || is_outdated(local.committed().membership())
    }

    /// Sends this member's presence to all known addresses, including its own previous one. Fails if a member answers
    /// that this member runs on a copied directory.
    async fn announce(&mut self) -> Result<Vec<Asked>, Error> {
        let (local, presence) = (&self.local, self.local.presence());
        let members = local.membership();
        let mut known: BTreeSet<String> = std::mem::take(&mut self.learned);
        known.extend(members.nodes().map(|(_, peer)| local.addresses.of(peer)));
        known.extend(self.seeds.iter().cloned());
        known.retain(|it| !it.is_empty() && !address::is_same(it, &presence.address));
        let requests = known.into_iter().map(|at| (at, Locate::of(presence.clone())));
        let learned = &mut self.learned;
        let mut arrived = |located: &Located| {
            local.note_address(&located.callee);
            if located.callee.is_in(local.identity.group) {
                learned.extend(located.members.iter().map(|(_, address)| address.clone()));
            }
            false
        };
        let results = self.locator.ask(requests.collect(), &mut arrived);
        let results = results.await;
        let errors = results.iter().filter_map(|(_, answer)| answer.as_ref().err());
        match errors.into_iter().find(|it| matches!(it.reason(), Reason::BadMembers { .. })) {
            Some(copied) => Err(copied.clone()),
            None => Ok(results),
        }
    }
}

/// This member's entry with its present address, if `members` has another address for it. The only member of a group
/// that was started with `solo` keeps its empty address until a node joins.
fn own_change(local: &LocalMember, members: &Membership) -> Option<Peer> {
    let is_solo = members.nodes().all(|(_, peer)| peer.address.is_empty());
    changes::own_entry(local, members).filter(|_| !is_solo || local.discovers_addresses())
}

/// Keeps the address table in step with the membership. On the leader, also commits announced addresses, so that
/// remote clients and restarted members know them.
pub(crate) fn record_addresses(local: Arc<LocalMember>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let timing = local.timing;
        let (mut membership, mut table) = (local.raft.server_metrics(), local.addresses.changes());
        loop {
            drop(membership.borrow_and_update());
            local.addresses.follow(&local.membership(), timing.heartbeat * ANNOUNCED_HEARTBEATS);
            table.mark_unchanged();
            let is_pending = local.leader.current().is_me && commit_moves(&local).await;
            let changed = async {
                select_biased! {
                    changed = membership.changed().fuse() => changed.is_ok(),
                    _ = table.changed().fuse() => true,
                }
            };
            let pause = if is_pending { timing.heartbeat / 4 } else { timing.election_max() };
            if timeout_at(local.cadence.next_at(pause), changed).await == Ok(false) {
                return;
            }
        }
    })
}

/// Proposes the new addresses of the members that answer there. Returns whether any member has a new address.
async fn commit_moves(local: &LocalMember) -> bool {
    let metrics = metrics(&local.raft);
    let members = metrics.membership_config.membership();
    let moved = |(id, peer): (&u64, &Peer)| match local.addresses.of(peer) {
        _ if *id == local.identity.node => Some((*id, own_change(local, members)?)),
        address if address::is_same(&address, &peer.address) => None,
        address => Some((*id, Peer { address, ..*peer })),
    };
    let mut moves: BTreeMap<u64, Peer> = members.nodes().filter_map(moved).gather();
    let has_moves = !moves.is_empty();
    moves.retain(|id, _| {
        changes::is_alive(local, changes::lag(local.identity.node, &metrics, *id).1)
    });
    if let (false, Ok(settled)) = (moves.is_empty(), settled(&metrics)) {
        let proposed = changes::propose(local, ChangeMembers::SetNodes(moves.clone()), &settled);
        if let Ok(Ok(())) = timeout(local.timing.patience(), proposed).await {
            for (member, Peer { address, .. }) in moves {
                tracing::info!(member, address, "a member has moved to another address");
            }
        }
    }
    has_moves
}
