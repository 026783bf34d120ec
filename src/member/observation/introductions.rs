//! The task that *introduces* this member: sends its [profile](MemberProfile) (name and client addresses) to the other
//! members, and learns the profiles that they know.
//!
//! A member without a profile does not run the task. It learns the others' profiles from their repeated introductions.

use super::profiles::Profiles;
use crate::api::{Call, Request, Response};
use crate::member::local_member::LocalMember;
use crate::types::MemberProfile;
use crate::util::erased::join_all;
use crate::util::vec_map::VecMap;
use crate::wire::RpcClient;
use futures::future::BoxFuture;
use futures::future::pending;
use std::sync::Arc;
use tokio::time::Instant;

/// The time between two introductions to the same member, in heartbeats: 5 s with the default heartbeat interval.
const REPEAT_HEARTBEATS: u32 = 25;

/// The connection to another member, and when the next introduction to it is due.
struct Recipient {
    address: String,
    client: RpcClient,
    due: Instant,
}

pub(crate) fn introduce(
    local: Arc<LocalMember>,
    profiles: Arc<Profiles>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut recipients = VecMap::new();
        loop {
            let (members, now) = (local.membership(), Instant::now());
            recipients.retain(|id, it: &mut Recipient| {
                members.get_node(id).is_some_and(|peer| peer.address == it.address)
            });
            for (id, peer) in members.nodes().filter(|(id, _)| **id != local.identity.node) {
                recipients.get_or_insert_with(*id, || {
                    let client = local.leader.new_client(peer.address.clone());
                    Recipient { address: peer.address.clone(), client, due: now }
                });
            }
            let due = recipients.iter_mut().filter(|(_, recipient)| recipient.due <= now);
            join_all(due.map(|(id, recipient)| introduce_to(&local, &profiles, *id, recipient)))
                .await;
            local.cadence.next(local.timing.heartbeat).await;
        }
    })
}

fn introduce_to<'a>(
    local: &'a LocalMember,
    profiles: &'a Profiles,
    id: u64,
    recipient: &'a mut Recipient,
) -> BoxFuture<'a, ()> {
    Box::pin(async move {
        let profile = &profiles.own;
        let request = Request::Introduce(profile.clone().into());
        let call = Call { request, timeout: local.timing.election_max() };
        match recipient.client.call_until(call, pending()).await {
            Ok(Response::Profiles(known)) => {
                // The recipient ignores this member's profile until it knows of this member. In
                // that case, retry soon.
                let has_learned = known.contains(profile);
                let members = local.membership();
                let learn = |known: MemberProfile| profiles.learn(id.into(), known, &members);
                known.into_iter().filter(|known| known.check().is_ok()).for_each(learn);
                if !has_learned {
                    return;
                }
            }
            Err(error) if error.is_retryable() => return,
            // The recipient runs a version that does not know the request, or it refuses this
            // member.
            Ok(_) | Err(_) => {}
        }
        recipient.due = Instant::now() + local.timing.heartbeat * REPEAT_HEARTBEATS;
    })
}
