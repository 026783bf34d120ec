//! The participants that run a member in this process: a replica, and a node.

use super::participant::{AnyParticipant, Participant};
use crate::client::Client;
use crate::client::group_events::GroupEvents;
use crate::client::relay::Relay;
use crate::error::{Error, Reason, Result};
use crate::logging::Awaited;
use crate::node::{Node, NodeOptions};
use crate::recipes::config::SavedKeysReader;
use crate::replica::Replica;
use crate::types::{Health, Status};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a founder without its data asks to join, before it checks that the group still exists.
const JOIN_TIME: Duration = Duration::from_secs(8);

struct OwnReplica(Replica);

/// A fixed member, or a process that is alone.
struct OwnNode {
    node: Node,
    /// Each call of `Node::client` makes another client, with its own sessions. So one is kept.
    client: Client,
}

pub(super) fn of_replica(replica: Replica) -> AnyParticipant {
    Arc::new(OwnReplica(replica))
}

pub(super) fn of_node(node: Node) -> AnyParticipant {
    Arc::new(OwnNode { client: node.client(), node })
}

#[cfg(feature = "sim")]
impl super::handle::App {
    pub(crate) fn with_replica<T>(&self, read: impl FnOnce(&Replica) -> T) -> Option<T> {
        let participant = self.0.participant.borrow();
        let participant: &dyn std::any::Any = participant.as_deref()?;
        Some(read(&participant.downcast_ref::<OwnReplica>()?.0))
    }
}

impl Participant for OwnReplica {
    fn client(&self) -> Client {
        self.0.client()
    }

    fn failed(&self, has_patience_limit: bool) -> BoxFuture<'_, Error> {
        Box::pin(async move {
            match self.0.started().await {
                // A process that has been ready serves requests, so it outlasts its patience.
                Err(error) if has_patience_limit && !self.0.has_been_ready() => error,
                _ => self.0.failed().await,
            }
        })
    }

    fn shutdown(self: Arc<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let Some(Self(replica)) = Arc::into_inner(self) else { return Ok(()) };
            replica.shutdown().await
        })
    }

    fn health(&self) -> Option<Health> {
        Some(self.0.health())
    }

    fn status(&self) -> Option<Status> {
        self.0.status()
    }

    fn events(&self) -> GroupEvents {
        self.0.events()
    }

    fn can_read_configs(&self) -> bool {
        self.0.can_read_configs()
    }

    fn follows_crash(&self) -> bool {
        self.0.follows_crash()
    }

    fn member_address(&self) -> Option<String> {
        self.0.address()
    }

    fn saved_keys(&self) -> Option<SavedKeysReader> {
        let read = Box::new(self.0.saved_keys()?);
        Some(SavedKeysReader { read, changes: self.0.newer_saved_states()? })
    }

    fn unreadiness(&self) -> Option<String> {
        let awaited = self.0.rollout_waits_for()?;
        Some(format!("not ready; the replica waits for its peers: for {awaited}"))
    }

    fn begin_drain(&self) {
        self.0.begin_drain();
    }
}

impl Participant for OwnNode {
    fn client(&self) -> Client {
        self.client.clone()
    }

    fn failed(&self, _: bool) -> BoxFuture<'_, Error> {
        Box::pin(async move {
            match self.node.ready().await {
                Ok(()) => self.node.failed().await,
                Err(error) => error,
            }
        })
    }

    fn shutdown(self: Arc<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let Some(own) = Arc::into_inner(self) else { return Ok(()) };
            own.node.shutdown().await
        })
    }

    /// The relay gets a client of its own. The watches of locks and elections then stay on the
    /// node's runtime, where a blocked application does not delay them.
    fn serve(&self, relay: &Relay) {
        relay.pass_to(&self.node.client(), self.group());
    }

    fn name(&self) -> String {
        format!("member-{}", self.node.id())
    }

    fn health(&self) -> Option<Health> {
        Some(self.node.health())
    }

    fn status(&self) -> Option<Status> {
        Some(self.node.status())
    }

    fn events(&self) -> GroupEvents {
        self.node.events()
    }

    fn member_address(&self) -> Option<String> {
        let Status { id, members, .. } = self.node.status();
        members.into_iter().find(|(member, _)| *member == id).map(|(_, address)| address)
    }

    fn unreadiness(&self) -> Option<String> {
        let health = self.node.health();
        if !health.is_ready {
            return Some(health.to_string());
        }
        // If a learner counted as ready, the update could stop one of the two voters that are left.
        let Status { id, voters, .. } = self.node.status();
        let advice = "make it a voter with `quorate replace` or `quorate promote`";
        (!voters.contains(&id)).then(|| format!("not ready: member {id} is a learner; {advice}"))
    }
}

/// Starts a fixed member. A founder that has lost its data directory joins as a new member.
pub(super) async fn start(options: &NodeOptions, awaited: &Awaited) -> Result<AnyParticipant> {
    let began = Instant::now();
    let patience = options.patience();
    loop {
        let what = "it opens its data, or waits for the other founders or for a repair";
        awaited.set(format!("the member is starting: {what}"));
        match options.start().await {
            Err(error)
                if matches!(error.reason(), Reason::IncarnationRefused { .. })
                    && !options.form.is_empty() => {}
            started => return started.map(of_node),
        }
        tracing::warn!("this founder has lost its data, so it joins as a new member");
        awaited.set("the member has lost its data, and is joining again".to_owned());
        // The other founders may lose their data too, and then wait for this one in `form`. So
        // return to `form` if the group has no leader, or cannot reach this node.
        let is_out_of_reach = |reason: &Reason| {
            matches!(reason, Reason::Unreachable { .. } | Reason::BadAddress { .. })
        };
        match options.builder()?.patience(JOIN_TIME.min(patience)).join(&options.form).await {
            Err(error) if is_out_of_reach(error.reason()) && began.elapsed() < patience => {}
            joined => return joined.map(of_node),
        }
    }
}
