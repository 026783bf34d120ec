//! The task that tells the other members this member's [profile](MemberProfile), and learns the profiles that they know.
//!
//! A member without a profile does not run the task. It learns the profiles of the others from their introductions, which
//! they repeat.

use crate::api::{Call, Request, Response};
use crate::raft::context::MemberContext;
use crate::types::MemberProfile;
use crate::wire::{Endpoint, RpcClient};
use futures::future::{join_all, pending};
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::time::{Instant, sleep};

/// How often an introduction is repeated, in heartbeats: every 5 s with the default.
const REPEAT_HEARTBEATS: u32 = 25;

/// The connection to another member, and when the next introduction to it is due.
struct Recipient {
    client: RpcClient,
    due: Instant,
}

pub(crate) async fn introduce(context: Arc<MemberContext>) {
    let own = Endpoint::new(context.identity.group, context.identity.node);
    let mut recipients = BTreeMap::new();
    loop {
        let (members, now) = (context.membership(), Instant::now());
        recipients.retain(|id, _| members.get_node(id).is_some());
        for (id, peer) in members.nodes().filter(|(id, _)| **id != context.identity.node) {
            recipients.entry(*id).or_insert_with(|| {
                let (security, runtime) = (context.security.clone(), context.runtime.clone());
                let client = RpcClient::new(peer.address.clone(), own, security, runtime);
                Recipient { client, due: now }
            });
        }
        let due = recipients.iter_mut().filter(|(_, recipient)| recipient.due <= now);
        join_all(due.map(|(id, recipient)| introduce_to(&context, *id, recipient))).await;
        sleep(context.timing.heartbeat).await;
    }
}

async fn introduce_to(context: &MemberContext, id: u64, recipient: &mut Recipient) {
    let profile = &context.profiles.own;
    let request = Request::Introduce(Box::new(profile.clone()));
    let call = Call { request, timeout: context.timing.election_max() };
    match recipient.client.call_until(call, pending()).await {
        Ok(Response::Profiles(known)) => {
            // The recipient ignores the profile as long as its membership lacks this member.
            let has_learned = known.contains(profile);
            let members = context.membership();
            let learn = |known: MemberProfile| context.profiles.learn(id.into(), known, &members);
            known.into_iter().filter(|known| known.check().is_ok()).for_each(learn);
            if !has_learned {
                return;
            }
        }
        Err(error) if error.is_retryable() => return,
        // The recipient runs a version that does not know the request, or it refuses this member.
        Ok(_) | Err(_) => {}
    }
    recipient.due = Instant::now() + context.timing.heartbeat * REPEAT_HEARTBEATS;
}
