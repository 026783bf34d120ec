//! Tells clients how many connections this member and the others have, so that the clients can spread over the members.
//!
//! A member with many clients asks the other members for their numbers. The clients decide whether to move
//! (`client/router/spreading`).

use crate::api::{Call, MemberLoad, Request, Response};
use crate::member::local_member::LocalMember;
use crate::tuning::tuning;
use crate::types::NodeId;
use crate::util::erased::join_all;
use crate::util::poison::IgnorePoison;
use crate::wire::{ClientSlots, RpcClient};
use futures::future::BoxFuture;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::Instant;

/// The pause between two polls of the other members, and the timeout of a poll.
const PERIOD: Duration = Duration::from_secs(1);
/// A member that answers later than this is far away or busy, and gets no clients from this member.
const NEAR: Duration = Duration::from_millis(20);
/// For how long after the first relayed renewal the member reports it. Each client asks within this time.
const RELAYS_REPORTED_FOR: Duration = Duration::from_secs(60);

/// The connections of this member's clients, and those of the other members.
#[derive(Debug)]
pub(crate) struct Loads {
    pub(crate) slots: ClientSlots,
    others: Mutex<Vec<(NodeId, u64)>>,
}

impl Loads {
    pub(crate) fn new(slots: ClientSlots) -> Self {
        Self { slots, others: Mutex::default() }
    }

    pub(crate) fn is_crowded(&self) -> bool {
        self.slots.used() >= tuning().crowded_connections
    }

    pub(crate) fn report(&self, local: &LocalMember, is_ready: bool) -> MemberLoad {
        // Only a direct renewal resets this time, and the last client with a lease may have left.
        let relayed = local.leader.relayed_for();
        MemberLoad {
            id: local.identity.node.into(),
            connections: self.slots.used() as u64,
            has_room: self.slots.has_room(),
            is_ready,
            relays: !relayed.is_zero() && relayed < RELAYS_REPORTED_FOR,
            members: members(local),
            others: self.others.lock().ignore_poison().clone(),
        }
    }

    /// The task that asks the other members, learners included.
    pub(crate) fn ask_others(self: Arc<Self>, local: Arc<LocalMember>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // The task has its own connections. Its failed attempts would otherwise delay the
            // forwarding to a new leader.
            let mut asked: Vec<((NodeId, String), RpcClient)> = Vec::new();
            loop {
                local.cadence.next(PERIOD).await;
                let mut members = members(&local);
                let is_crowded = self.is_crowded();
                members.retain(|(id, _)| is_crowded && id.get() != local.identity.node);
                if !members.iter().eq(asked.iter().map(|(member, _)| member)) {
                    asked = members
                        .into_iter()
                        .map(|it| (it.clone(), local.leader.new_client(it.1)))
                        .collect();
                }
                let answers = join_all(asked.iter().map(|(_, client)| ask(client))).await;
                *self.others.lock().ignore_poison() = answers.into_iter().flatten().collect();
            }
        })
    }
}

fn members(local: &LocalMember) -> Vec<(NodeId, String)> {
    local.membership().nodes().map(|(id, peer)| ((*id).into(), peer.address.clone())).collect()
}

/// Returns the id of a member with its number of connections, if it can take more clients.
fn ask(client: &RpcClient) -> BoxFuture<'_, Option<(NodeId, u64)>> {
    Box::pin(async move {
        let (call, asked) = (Call { request: Request::Load, timeout: PERIOD }, Instant::now());
        let Ok(Response::Load(load)) = client.call(call).await else {
            return None;
        };
        (load.is_ready && load.has_room && asked.elapsed() <= NEAR)
            .then_some((load.id, load.connections))
    })
}
