//! The part of this process that takes part in the group: a replica, a node or a remote client.

use crate::backoff::Backoff;
use crate::client::{Client, ClientBuilder};
use crate::error::{Error, Reason, Result};
use crate::logging::{Awaited, LoggedCondition};
use crate::node::{GroupEvents, Node, NodeOptions, Replica, StartMode};
use crate::recipes::config::SavedKeysReader;
use crate::types::{Health, Status};
use futures::future::BoxFuture;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How long a founder without its data asks to join, before it checks that the group still exists.
const JOIN_TIME: Duration = Duration::from_secs(8);
/// How often a client checks that its group was not replaced, after which it has to start again.
const GROUP_CHECK_EVERY: Duration = Duration::from_secs(30);
/// How long a client that stops waits for the group to end its sessions.
pub(super) const RELEASE_TIME: Duration = Duration::from_secs(2);

pub(super) enum Participant {
    Replica(Box<Replica>),
    /// Each call of `Node::client` makes another client, with its own sessions. So one is kept.
    Node(Box<Node>, Client),
    /// Has the id of the group too.
    Remote(Client, u128),
}

impl Participant {
    /// A fixed member and a remote client can wait for other processes, and tell `awaited` so.
    pub(super) fn start(mode: StartMode, awaited: &Awaited) -> BoxFuture<'_, Result<Self>> {
        Box::pin(async move {
            let node = match mode {
                StartMode::Replica(options) => {
                    return options.open_replica().await.map(Box::new).map(Self::Replica);
                }
                StartMode::TestReplica(open) => return open.await.map(Box::new).map(Self::Replica),
                StartMode::Remote(builder) => return connect(&builder, awaited).await,
                StartMode::Solo(options) => options.start().await?,
                StartMode::Member(options) => start_member(&options, awaited).await?,
            };
            let client = node.client();
            Ok(Self::Node(Box::new(node), client))
        })
    }

    pub(super) fn client(&self) -> Client {
        match self {
            Self::Replica(replica) => replica.client(),
            Self::Node(_, client) | Self::Remote(client, _) => client.clone(),
        }
    }

    pub(super) fn group(&self) -> u128 {
        match self {
            Self::Remote(_, group) => *group,
            _ => self.status().map_or(0, |it| it.group),
        }
    }

    pub(super) fn health(&self) -> Option<Health> {
        match self {
            Self::Replica(replica) => Some(replica.health()),
            Self::Node(node, _) => Some(node.health()),
            Self::Remote(..) => None,
        }
    }

    pub(super) fn status(&self) -> Option<Status> {
        match self {
            Self::Replica(replica) => replica.status(),
            Self::Node(node, _) => Some(node.status()),
            Self::Remote(..) => None,
        }
    }

    pub(super) fn events(&self) -> GroupEvents {
        match self {
            Self::Replica(replica) => replica.events(),
            Self::Node(node, _) => node.events(),
            Self::Remote(..) => GroupEvents::of(None),
        }
    }

    /// Whether a group or an anchor can tell this process its configurations.
    pub(super) fn can_read_configs(&self) -> bool {
        !matches!(self, Self::Replica(replica) if !replica.has_joined() && !replica.relies_on_anchor())
    }

    pub(super) fn follows_crash(&self) -> bool {
        matches!(self, Self::Replica(replica) if replica.follows_crash())
    }

    /// The address under which the group lists this process, whenever it is a member.
    pub(super) fn member_address(&self) -> Option<String> {
        if let Self::Replica(replica) = self {
            return replica.address();
        }
        let Status { id, members, .. } = self.status()?;
        members.into_iter().find(|it| it.0 == id).map(|it| it.1)
    }

    pub(super) fn saved_keys(&self) -> Option<SavedKeysReader> {
        let Self::Replica(replica) = self else { return None };
        Some(SavedKeysReader {
            read: Box::new(replica.saved_keys()?),
            changes: replica.newer_backups()?,
        })
    }

    /// Why a rolling update has to wait for this process, if it does.
    pub(super) fn unreadiness(&self) -> Option<String> {
        if let Self::Replica(replica) = self {
            let awaited = replica.rollout_waits_for()?;
            return Some(format!("not ready; the replica waits for its peers: for {awaited}"));
        }
        let health = self.health()?;
        if !health.is_ready {
            return Some(health.to_string());
        }
        // If a learner counted as ready, the update could stop one of the two voters that are left.
        let Status { id, voters, .. } = self.status()?;
        let advice = "make it a voter with `quorate replace` or `quorate promote`";
        (!voters.contains(&id)).then(|| format!("not ready: member {id} is a learner; {advice}"))
    }

    /// Without `has_patience_limit`, a replica looks for its group for ever.
    pub(super) fn failed(&self, has_patience_limit: bool) -> BoxFuture<'_, Error> {
        Box::pin(async move {
            match self {
                Self::Replica(replica) => match replica.started().await {
                    // A process that has been ready serves requests, so it outlasts its patience.
                    Err(error) if has_patience_limit && !replica.has_been_ready() => error,
                    _ => replica.failed().await,
                },
                Self::Node(node, _) => match node.ready().await {
                    Ok(()) => node.failed().await,
                    Err(error) => error,
                },
                Self::Remote(client, _) => loop {
                    sleep(GROUP_CHECK_EVERY).await;
                    match client.status().await {
                        Err(error) if *error.reason() == Reason::GroupMismatch => return error,
                        _ => {}
                    }
                },
            }
        })
    }

    pub(super) fn begin_drain(&self) {
        if let Self::Replica(replica) = self {
            replica.begin_drain();
        }
    }

    pub(super) fn shutdown(self) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            match self {
                Self::Replica(replica) => replica.shutdown().await,
                Self::Node(node, _) => node.shutdown().await,
                Self::Remote(client, _) => {
                    client.sender().runtime().end_sessions(RELEASE_TIME).await;
                    Ok(())
                }
            }
        })
    }
}

/// Tries without a limit, because a restart of this process would not bring the group back.
async fn connect(builder: &ClientBuilder, awaited: &Awaited) -> Result<Participant> {
    awaited.set("the client is waiting for the group".to_owned());
    let mut pauses = Backoff::outage();
    let mut waiting = LoggedCondition::new(Duration::ZERO);
    loop {
        let attempt = async {
            let client = builder.clone().connect().await?;
            let group = client.status().await?.group;
            Ok::<_, Error>(Participant::Remote(client, group))
        };
        let error = match attempt.await {
            Err(error) if error.is_retryable() => error,
            connected => return connected,
        };
        if waiting.holds().is_some() {
            tracing::warn!(%error, "waiting for the group: start it, or correct QUORATE_ENDPOINTS");
        }
        sleep(pauses.next()).await;
    }
}

/// Starts a fixed member. A founder that has lost its data folder joins as a new member.
async fn start_member(options: &NodeOptions, awaited: &Awaited) -> Result<Node> {
    let began = Instant::now();
    let patience = options.builder()?.patience;
    loop {
        let what = "it opens its data, or waits for the other founders or for a repair";
        awaited.set(format!("the member is starting: {what}"));
        match options.start().await {
            Err(error)
                if matches!(error.reason(), Reason::IncarnationRefused { .. })
                    && !options.form.is_empty() => {}
            started => return started,
        }
        tracing::warn!("this founder has lost its data, so it joins as a new member");
        awaited.set("the member has lost its data, and is joining again".to_owned());
        // The other founders may lose their data too, and then wait for this one in `form`. So
        // return to `form` if the group has no leader, or cannot reach this node.
        let may_pass =
            |it: &Reason| matches!(it, Reason::Unreachable { .. } | Reason::BadAddress { .. });
        match options.builder()?.patience(JOIN_TIME.min(patience)).join(&options.form).await {
            Err(error) if may_pass(error.reason()) && began.elapsed() < patience => {}
            joined => return joined,
        }
    }
}
